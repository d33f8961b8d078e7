//! Keeps each primary's [`Seal`] true: checks the server's settings and saves, stamps the seal, and replaces a snapshot
//! that has one. The core decides; this module asks and acts.
//!
//! Without `trust_disk`, it runs only while the primary has a seal, which another proxy or an earlier setting has left.
//!
//! Before a server with a snapshot votes, the proxy voids the seal, sends `SAVE`, and only then writes a new seal. It
//! repeats that after any other save. After `CONFIG SET appendonly no`, the deletion of the seal does not reach the
//! log. So the proxy also sends `BGREWRITEAOF`, and gives the member a new incarnation in case that fails.

mod settings;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use redis::InfoDict;
use tokio::time::{sleep, timeout};

use crate::clock::Clock;
use crate::limits::{RECONNECT_FIRST, REFILL_REPLY_BYTES, SEAL_INTERVAL_MAX, SEAL_SAVE_TIMEOUT};
use crate::primary::durability::Config;
use crate::primary::link::Settings;
use crate::primary::link::barrier::BARRIER;
use crate::primary::link::handshake::{run_of, unix_micros};
use crate::primary::link::wire::{Wire, accepted};
use crate::primary::members::{DiskReading, Persistence, Seal, SealState, SealStep};
use crate::primary::own_keys::{MARKER_KEY, SEAL_KEY};
use crate::primary::reason::unexpected;
use crate::primary::scripts::SEAL;
use crate::primary::shared_members::SharedMembers;
use crate::primary::{ClockReading, Marker, NoVoteReason};
use crate::protocol::{Answer, encode_request, info_field};
use crate::settings::PrimaryAddress;

const LOG_TARGET: &str = "redlock_proxy::primary::sealing";

/// Whether a restart of a primary would be trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskTrust {
    Trusted(Persistence),
    /// It would not, for this reason.
    Untrusted(String),
}

impl fmt::Display for DiskTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Trusted(Persistence::Log) => f.write_str("a restart would be trusted, even after a crash"),
            Self::Trusted(Persistence::Snapshot) => f.write_str("a clean restart would be trusted, but not a crash"),
            Self::Untrusted(why) => write!(f, "a restart would not be trusted: {why}"),
        }
    }
}

/// Maintains the seal of one primary.
#[derive(Debug)]
pub(super) struct Sealer {
    settings: Settings,
    members: Arc<SharedMembers>,
    clock: Clock,
    trusts_disk: bool,
    /// A random id by which this proxy recognizes a seal that it has voided.
    id: u64,
    trust: Mutex<DiskTrust>,
    /// Its own connection, since `SAVE` may take long. It is opened when it is needed.
    wire: Mutex<Option<Wire>>,
}

/// Whether a check has left the seal as it should be.
#[derive(Debug, PartialEq, Eq)]
enum Checked {
    Done,
    Again,
}

impl Sealer {
    pub(super) fn new(settings: &Settings, clock: Clock, trusts_disk: bool) -> Option<Self> {
        let id = settings.entropy.jitter();
        let trust = Mutex::new(DiskTrust::Untrusted("it has not been checked yet".to_owned()));
        let members = settings.members.clone()?;
        Some(Self { members, settings: settings.clone(), clock, trusts_disk, id, trust, wire: Mutex::default() })
    }

    /// Returns the finding of the latest check, or `None` without `trust_disk`.
    pub(super) fn trust(&self) -> Option<DiskTrust> {
        self.trusts_disk.then(|| self.trust.lock().clone())
    }

    /// Checks the seal periodically, and whenever the marker changes. Never returns.
    pub(super) async fn run(self: Arc<Self>) {
        let node = self.settings.node;
        let changed = self.members.subscribe();
        if !matches!(self.settings.locator.address, PrimaryAddress::Server(_)) {
            self.show(DiskTrust::Untrusted("it is behind Sentinel or in a cluster".to_owned()));
        }
        loop {
            let is_due =
                self.members.read(|known| known.epoch_of(node).is_some() && (self.may_seal() || known.has_seal(node)));
            if !is_due {
                *self.wire.lock() = None;
                changed.notified().await;
                continue;
            }
            let checked = self.check().await.unwrap_or_else(|reason| {
                self.show(DiskTrust::Untrusted(format!("its seal cannot be maintained: {reason}")));
                if reason == NoVoteReason::ConnectionLost { Checked::Again } else { Checked::Done }
            });
            sleep(RECONNECT_FIRST).await;
            if checked == Checked::Done {
                let interval = self.settings.probe_interval.min(SEAL_INTERVAL_MAX);
                let _ = timeout(interval.saturating_sub(RECONNECT_FIRST), changed.notified()).await;
            }
        }
    }

    fn may_seal(&self) -> bool {
        self.trusts_disk && matches!(self.settings.locator.address, PrimaryAddress::Server(_))
    }

    async fn check(&self) -> Result<Checked, NoVoteReason> {
        let Some(reading) = self.read().await? else { return Ok(Checked::Done) };
        let found = reading.seal.as_ref().map_or_default(Seal::body);
        let node = self.settings.node;
        let now = self.clock.now();
        let step = self.members.change(|known| known.seal_step(node, &reading, self.may_seal(), self.id, now));
        let (expected, new) = match step {
            None => return Ok(Checked::Again),
            Some(SealStep::Nothing) => return Ok(Checked::Done),
            Some(SealStep::Write(state)) => (found, Some(state)),
            Some(SealStep::Delete) => (found, None),
            Some(SealStep::Save { reseals }) => {
                let (expected, state) = self.save(&reading).await?;
                (expected, reseals.then_some(state))
            }
        };
        let new = new.map(|state| reading.seal_in(state));
        let is_written = self.write(&reading, &expected, new.as_ref()).await?;
        if let Some((seal, persistence)) = new.as_ref().zip(reading.persistence) {
            self.show(match seal.epoch {
                None => DiskTrust::Untrusted("it has lost data, and must vote again first".to_owned()),
                Some(_) if seal.state == SealState::WAITING => DiskTrust::Untrusted("others keep saving it".to_owned()),
                Some(_) => DiskTrust::Trusted(persistence),
            });
        }
        // The membership state learns of a change from the next read.
        let is_same = new.map(|seal| seal.body()) == reading.seal.map(|seal| seal.body());
        Ok(if is_same && is_written { Checked::Done } else { Checked::Again })
    }

    /// Replaces or deletes the seal. Returns whether it still was the `expected` one.
    async fn write(&self, reading: &DiskReading, expected: &str, new: Option<&Seal>) -> Result<bool, NoVoteReason> {
        let new = new.map_or_default(Seal::body);
        let mut commands = self.call([&reading.marker.to_string(), expected, &new, &reading.now_ms.to_string()]);
        if reading.has_stranded_seal() {
            // This replaces the log even while it is switched off.
            encode_request(&[b"BGREWRITEAOF"], &mut commands);
        }
        let count = 1 + usize::from(reading.has_stranded_seal());
        let mut answers = self.exchange(commands, count, self.timeout()).await?.into_iter().map(accepted);
        let is_written = answers.next().transpose()? == Some(Answer::Integer(1));
        if let Some(Err(reason)) = answers.next() {
            tracing::warn!(target: LOG_TARGET, primary = %self.settings.locator, %reason, "its disabled log may still have a seal: run BGREWRITEAOF on it before it restarts");
        }
        Ok(is_written)
    }

    /// Reads the server, and reports its seal. Returns `None` if it has yet to be marked.
    async fn read(&self) -> Result<Option<DiskReading>, NoVoteReason> {
        let Settings { node, keys, .. } = &self.settings;
        let mut commands = BytesMut::new();
        let reads: [&[&[u8]]; _] =
            [&[b"GET", &keys.marker], BARRIER, &[b"TIME"], &[b"GET", &keys.seal], BARRIER, &[b"INFO", b"all"]];
        for read in reads {
            encode_request(read, &mut commands);
        }
        for pattern in settings::PATTERNS {
            encode_request(&[b"CONFIG", b"GET", pattern], &mut commands);
        }
        let asked = self.clock.now();
        let mut answers = self.exchange(commands, reads.len() + settings::PATTERNS.len(), self.timeout()).await?;
        let config = answers.split_off(reads.len());
        let answers = answers.into_iter().map(accepted).collect::<Result<Vec<_>, _>>()?;
        let [marker, _, time, seal, _, Answer::Bulk(info)] = &answers[..] else { return Err(unexpected()) };
        let run = run_of(&InfoDict::new(&String::from_utf8_lossy(info)))?;
        let marker = if let Answer::Bulk(marker) = marker { Marker::parse(marker) } else { None };
        let Some(marker) = marker.filter(|marker| crate::primary::members::process_of(&marker.run) == run) else {
            return Ok(None);
        };
        let clock =
            ClockReading { micros: unix_micros(time).ok_or_else(unexpected)?, asked, answered: self.clock.now() };
        let persistence = settings::persistence(info, &Config(&config), keys.ignores_slots());
        if let Err(why) = persistence {
            self.show(DiskTrust::Untrusted(why.to_owned()));
        }
        let reading = DiskReading {
            marker,
            seal: if let Answer::Bulk(seal) = seal { Some(Seal::parse(seal)) } else { None },
            persistence: persistence.ok(),
            save_id: settings::save_id(info),
            is_saving: settings::is_saving(info),
            lacks_log: info_field(info, "aof_enabled") == Some("0"),
            now_ms: clock.micros / 1_000,
        };
        self.members.change(|known| known.observe_disk(*node, &reading, clock));
        Ok(Some(reading))
    }

    /// Replaces the snapshot by one without a valid seal. Returns the seal that this leaves, and its next state.
    async fn save(&self, reading: &DiskReading) -> Result<(String, SealState), NoVoteReason> {
        let void = reading.seal_in(SealState::Void(self.id)).body();
        // Unconditional, since the `SAVE` behind it runs in any case.
        let mut commands = self.call(["", "", &void, "0"]);
        encode_request(&[b"SAVE"], &mut commands);
        encode_request(&[b"INFO", b"all"], &mut commands);
        let answers = self.exchange(commands, 3, SEAL_SAVE_TIMEOUT).await?;
        match answers.into_iter().map(accepted).collect::<Result<Vec<_>, _>>().as_deref() {
            Ok([voided, _, Answer::Bulk(info)]) => {
                let id = settings::save_id(info);
                let now = self.clock.now();
                let state = self.members.change(|known| known.record_save(self.settings.node, reading, id, now));
                Ok((if *voided == Answer::Integer(1) { void } else { String::new() }, state))
            }
            Ok(_) => Err(unexpected()),
            Err(reason) => {
                let has_collided = reason.to_string().contains("in progress");
                self.members.change(|known| known.record_failed_save(self.settings.node, reading, has_collided));
                Err(NoVoteReason::Other(format!("SAVE fails: {reason}").into()))
            }
        }
    }

    /// Sends `count` encoded commands, and returns their replies. Only a failure may lead the next call to another server.
    async fn exchange(&self, commands: BytesMut, count: usize, limit: Duration) -> Result<Vec<Answer>, NoVoteReason> {
        let exchange = async {
            let open = self.wire.lock().take();
            let mut wire = match open {
                Some(wire) => wire,
                None => Wire::connect(&self.settings).await?,
            };
            wire.limit_answers(REFILL_REPLY_BYTES);
            wire.output.extend_from_slice(&commands);
            let answers = wire.answers(count).await?;
            *self.wire.lock() = Some(wire);
            Ok(answers)
        };
        timeout(limit, exchange).await.unwrap_or(Err(NoVoteReason::TimedOut(limit)))
    }

    fn call(&self, arguments: [&str; 4]) -> BytesMut {
        self.settings.keys.call(&SEAL, &[MARKER_KEY, SEAL_KEY], &arguments)
    }

    fn timeout(&self) -> Duration {
        self.settings.connect_timeout + self.settings.silence_timeout
    }

    fn show(&self, trust: DiskTrust) {
        let mut shown = self.trust.lock();
        if *shown != trust && self.trusts_disk {
            tracing::info!(target: LOG_TARGET, primary = %self.settings.locator, "{trust}");
        }
        *shown = trust;
    }
}
