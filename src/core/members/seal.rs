//! The seal: a key that shows that a server has restarted with all its records. No I/O.
//!
//! The format is `1 <run> <epoch> <state> <stamp>`. The seal vouches for the data under the marker with that run and
//! epoch, or for none if the epoch is `-`. The stamp is the server's time, in milliseconds, when it was last seen sound.
//!
//! A server that syncs every write may always have a seal. One that writes a snapshot at shutdown may have one only while
//! the snapshot on its disk has none, or it would come back from a crash with an outdated seal.
//!
//! | state | meaning |
//! |---|---|
//! | `log` | The server syncs every write |
//! | `saved:<id>` | It saves only at shutdown. Its latest snapshot has this ID, and contains no valid seal |
//! | `loaded:log`, `loaded:saved` | It has restarted with a valid seal, and its settings have not been checked since |
//! | `void:<id>` | The proxy with this ID is replacing the snapshot. After a restart, this seal proves nothing |
//! | `void:18446744073709551615` | Void until another set on the same server has replaced the snapshot too |

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use super::marker::{Epoch, Marker, MarkerState, epoch, number};
use crate::limits::{SEAL_LAPSE_MS, SEAL_PATIENCE, SEAL_WAIT};
use crate::lock::Moment;

/// How a server keeps its data across a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Persistence {
    /// It syncs every write before it replies.
    Log,
    /// It writes a snapshot at shutdown, and at no other time.
    Snapshot,
}

/// What is known about the disk of a sealed server.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum SealState {
    /// The server syncs every write.
    Log,
    /// Its latest snapshot, which has this id, has no valid seal.
    Saved(Arc<str>),
    /// It has restarted with a valid seal, and nobody has checked its settings since.
    Loaded(Persistence),
    /// The proxy with this id is replacing the snapshot. This state is no evidence after a restart.
    Void(u64),
}

impl SealState {
    /// The snapshot has been replaced, but the seal stays void until another set on the server has replaced it too.
    /// Otherwise each set would save the other's seal, without end.
    pub const WAITING: Self = Self::Void(u64::MAX);
}

/// The parsed value of a seal.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Seal {
    pub run: Arc<str>,
    pub epoch: Option<Epoch>,
    pub state: SealState,
    pub stamp_ms: u64,
}

impl Seal {
    /// Parses a stored value. One of an unknown format counts as void, so that it is removed from the disk.
    pub fn parse(value: &[u8]) -> Self {
        let unknown = || Self { run: "-".into(), epoch: None, state: SealState::Void(0), stamp_ms: 0 };
        core::str::from_utf8(value).ok().and_then(Self::parse_known).unwrap_or_else(unknown)
    }

    fn parse_known(value: &str) -> Option<Self> {
        let mut words = value.strip_prefix("1 ")?.split(' ');
        let run = words.next()?.into();
        let epoch = epoch(words.next()?);
        let state = words.next()?;
        let state = match state.split_once(':').unwrap_or((state, "")) {
            ("log", "") => SealState::Log,
            ("saved", id) => SealState::Saved(id.into()),
            ("loaded", "log") => SealState::Loaded(Persistence::Log),
            ("loaded", "saved") => SealState::Loaded(Persistence::Snapshot),
            ("void", id) => SealState::Void(number(id)?),
            _ => return None,
        };
        Some(Self { run, epoch, state, stamp_ms: number(words.next()?)? })
    }

    /// Encodes all but the stamp, which the server appends.
    pub fn body(&self) -> String {
        let epoch = self.epoch.map_or("-".into(), |Epoch(epoch)| format!("{epoch:032x}"));
        format!("1 {} {epoch} {}", self.run, self.state)
    }

    /// Whether it was written for `marker`.
    pub fn vouches_for(&self, marker: &Marker) -> bool {
        self.run == marker.run && self.epoch == Some(marker.epoch)
    }

    /// Whether the disk of the server `run` has been dealt with since that server started.
    pub(super) fn is_checked(&self, run: &str) -> bool {
        *self.run == *run && matches!(self.state, SealState::Log | SealState::Saved(_) | SealState::Void(u64::MAX))
    }

    /// How the server kept its data when it got this seal.
    fn persistence(&self) -> Persistence {
        match self.state {
            SealState::Log => Persistence::Log,
            SealState::Saved(_) | SealState::Void(_) => Persistence::Snapshot,
            SealState::Loaded(persistence) => persistence,
        }
    }
}

impl fmt::Display for SealState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log => f.write_str("log"),
            Self::Saved(id) => write!(f, "saved:{id}"),
            Self::Loaded(Persistence::Log) => f.write_str("loaded:log"),
            Self::Loaded(Persistence::Snapshot) => f.write_str("loaded:saved"),
            Self::Void(id) => write!(f, "void:{id}"),
        }
    }
}

/// One reading of a server, from which [`next`](Self::next) decides what its seal needs.
#[derive(Debug, Clone)]
pub struct DiskReading {
    /// The server's marker, which was written to the running process.
    pub marker: Marker,
    pub seal: Option<Seal>,
    /// `None` if the server's settings rule a seal out.
    pub persistence: Option<Persistence>,
    /// Changes with every save, but also with a failed one and with a reset of the statistics. It begins with the Unix
    /// time of the last successful one, in seconds.
    pub save_id: Arc<str>,
    pub is_saving: bool,
    /// Whether the server shows that it writes no log.
    pub lacks_log: bool,
    /// The server's time.
    pub now_ms: u64,
}

/// What to do about a seal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SealStep {
    Nothing,
    /// Write the seal in this state, with a new stamp.
    Write(SealState),
    Delete,
    /// Void the seal, and `SAVE`. Then write a new one if `reseals`, and otherwise delete it.
    Save {
        reseals: bool,
    },
}

impl DiskReading {
    /// Returns the next step of a proxy with this setting of `trust_disk`.
    ///
    /// A server that restarts with a valid seal counts as having all its records. So no file that the server could load
    /// may have such a seal while it lacks a later write. A synced log never lacks one. A snapshot does from the moment
    /// of its save, unless that was the shutdown. So the seal may be in memory only while the snapshot on disk has none:
    /// a clean stop then saves it with all records, and a crash brings back a snapshot without it.
    pub fn next(&self, trusts_disk: bool) -> SealStep {
        let saved = SealState::Saved(Arc::clone(&self.save_id));

        // Neither of these needs a `SAVE`, whose failure would stop the member from voting. A stranded seal is in a log,
        // which the caller rewrites. A worthless one is no evidence, even if a restart loads it.
        if self.has_stranded_seal() || self.has_worthless_seal() {
            return SealStep::Delete;
        }

        // After a restart, or after any other client's save, the snapshot may contain the seal.
        let is_saved = self.is_saved();
        let may_be_on_disk =
            !is_saved && self.seal.as_ref().is_some_and(|it| it.persistence() == Persistence::Snapshot);

        // Another proxy may have `trust_disk` on, and shows that by stamping the seal.
        let is_kept = |seal: &Seal| seal.is_checked(&self.marker.run) && self.now_ms < seal.stamp_ms + SEAL_LAPSE_MS;

        match (self.persistence.filter(|_| trusts_disk), &self.seal) {
            // The snapshot has no valid seal, so the one in memory is safe. Its new stamp exposes a restored backup.
            (Some(Persistence::Snapshot), _) if is_saved => SealStep::Write(saved),
            // Nothing shows what the snapshot contains, so replace it before the server gets a seal.
            (Some(Persistence::Snapshot), _) => SealStep::Save { reseals: true },
            // A deletion would leave the seal in the snapshot, where another proxy could trust it after a crash. So
            // this applies without `trust_disk` too, and after the server's settings have changed.
            _ if may_be_on_disk => SealStep::Save { reseals: false },
            // The log has every write that was acknowledged, so a seal in it is never outdated.
            (Some(Persistence::Log), _) => SealStep::Write(SealState::Log),
            (None, None) => SealStep::Nothing,
            // That proxy checks the server's settings, and would only write the seal again.
            (None, Some(seal)) if !trusts_disk && is_kept(seal) => SealStep::Nothing,
            // The settings rule a seal out, or no proxy checks them any more. A later save could capture the seal.
            (None, Some(_)) => SealStep::Delete,
        }
    }

    /// Whether the seal shows that the snapshot has no valid one.
    pub fn is_saved(&self) -> bool {
        let second = |id: &str| id.split('.').find_map(number);
        let Some(seal) = self.seal.as_ref().filter(|seal| seal.run == self.marker.run) else { return false };
        let SealState::Saved(id) = &seal.state else { return seal.state == SealState::WAITING };
        // The id was still current at the stamp. If its second was over by then, a later snapshot has a later time.
        let is_past = |second: u64| second < seal.stamp_ms / 1_000 && seal.stamp_ms <= self.now_ms;
        *id == self.save_id || second(id).is_some_and(is_past) && second(id) == second(&self.save_id)
    }

    /// Whether the seal is in a log that the server has stopped writing, and that its deletion would not reach.
    pub fn has_stranded_seal(&self) -> bool {
        self.lacks_log && self.seal.as_ref().is_some_and(|seal| seal.persistence() == Persistence::Log)
    }

    /// Whether the snapshot may have this seal, but it is no evidence. The member may then vote even if `SAVE` fails.
    fn has_worthless_seal(&self) -> bool {
        self.seal.as_ref().is_some_and(|seal| match seal.state {
            SealState::Void(id) => id != 0 && seal.run != self.marker.run,
            SealState::Saved(_) => seal.epoch.is_none() && !self.is_saved(),
            SealState::Log | SealState::Loaded(_) => false,
        })
    }

    /// Returns the seal in `state` for this reading. It vouches for a sound member, and goes on vouching for an intact one.
    pub fn seal_in(&self, state: SealState) -> Seal {
        let is_intact = self.seal.as_ref().is_some_and(|seal| seal.vouches_for(&self.marker)) && !self.is_misloaded();
        let epoch = (self.marker.state == MarkerState::Sound || is_intact).then_some(self.marker.epoch);
        Seal { run: Arc::clone(&self.marker.run), epoch, state, stamp_ms: 0 }
    }

    /// Whether the server has restarted with other settings than it was sealed with, and so may have loaded another file.
    pub fn is_misloaded(&self) -> bool {
        matches!(self.seal, Some(Seal { state: SealState::Loaded(before), .. }) if self.persistence != Some(before))
    }
}

/// What a proxy remembers of one server's saves between two readings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Saves {
    /// The id in a void seal, and since when this proxy has seen it.
    void: Option<(u64, Moment)>,
    /// The run and the id of the latest snapshot that is known to have no valid seal.
    clean: Option<(Arc<str>, Arc<str>)>,
    /// When that snapshot replaced another, until it has lasted for `SEAL_WAIT`.
    replaced_at: Option<Moment>,
    /// Since that snapshot.
    failed: u32,
}

impl Saves {
    /// Corrects the `step` that one reading calls for by the earlier ones. Returns `None` if it must wait.
    ///
    /// A step that relies on the snapshot's contents, or replaces them, waits while another save may change them.
    pub(super) fn next(&mut self, step: SealStep, reading: &DiskReading, proxy: u64, now: Moment) -> Option<SealStep> {
        if reading.is_saved() && !reading.is_saving {
            self.note_clean(reading, now);
        }
        let must_wait = self.awaits_another(reading, proxy, now);
        match step {
            // These steps claim nothing about the snapshot.
            SealStep::Nothing | SealStep::Write(SealState::Log) => Some(step),
            // Nor does this deletion: the seal is in a log, or is no evidence.
            SealStep::Delete if !reading.is_saved() => Some(step),
            // A save in progress may have captured the seal. If the seal were deleted now, nothing would show that the
            // snapshot must be replaced.
            _ if reading.is_saving || must_wait => None,
            // A full Dragonfly has refused the seal. The snapshot is known to have none, so another save is unnecessary.
            SealStep::Save { .. } if reading.seal.is_none() && self.is_clean(reading) => {
                Some(SealStep::Write(SealState::Saved(Arc::clone(&reading.save_id))))
            }
            _ => Some(step),
        }
    }

    pub(super) fn succeed(&mut self, reading: &DiskReading, save_id: Arc<str>, now: Moment) -> SealState {
        // Someone has answered the previous save with one of their own. A seal that vouched for nothing is gone by now.
        let is_contested =
            self.replaced_at.is_some() && matches!(reading.seal, None | Some(Seal { state: SealState::Saved(_), .. }));
        let saved = DiskReading { save_id, ..reading.clone() };
        self.note_clean(&saved, now);
        if is_contested { SealState::WAITING } else { SealState::Saved(saved.save_id) }
    }

    /// Returns whether the snapshot may have a seal, and cannot be replaced.
    pub(super) fn fail(&mut self, reading: &DiskReading, has_collided: bool) -> bool {
        self.failed += u32::from(reading.seal.is_some() && !has_collided);
        self.failed > 1 && reading.seal.is_some()
    }

    /// Whether another proxy has only just voided the seal. Interrupting each other, two might never finish.
    fn awaits_another(&mut self, reading: &DiskReading, proxy: u64, now: Moment) -> bool {
        let state = reading.seal.as_ref().filter(|seal| seal.run == reading.marker.run).map(|seal| &seal.state);
        self.void.take_if(|(id, _)| state != Some(&SealState::Void(*id)));
        let Some(&SealState::Void(id)) = state else { return false };
        let patience = if state == Some(&SealState::WAITING) { SEAL_WAIT } else { SEAL_PATIENCE };
        id != proxy && now < self.void.get_or_insert((id, now)).1.after(patience)
    }

    fn is_clean(&self, reading: &DiskReading) -> bool {
        self.clean.as_ref().is_some_and(|(run, id)| *run == reading.marker.run && *id == reading.save_id)
    }

    fn note_clean(&mut self, reading: &DiskReading, now: Moment) {
        if self.is_clean(reading) {
            self.replaced_at.take_if(|at| now.since(*at) >= SEAL_WAIT);
        } else {
            let previous = self.clean.replace((Arc::clone(&reading.marker.run), Arc::clone(&reading.save_id)));
            self.replaced_at = previous.filter(|(run, _)| *run == reading.marker.run).map(|_| now);
        }
        self.failed = 0;
    }
}

#[cfg(test)]
mod tests;
