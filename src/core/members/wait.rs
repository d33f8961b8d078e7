//! The wait of a set whose primaries are quarantined together, because they are new or have all lost their data.
//!
//! No primary is left to refill the others from, so the set grants nothing until every lost short lock has expired. This
//! module reports that wait, and has the two ways to shorten it:
//!
//! - Proxies store a [`Checkpoint`] of the time waited, from which a restarted proxy continues. The time is measured on
//!   the proxies' monotonic clocks, so time without a running proxy does not count. The primaries' clocks could measure
//!   that time too, but they are often stepped just after the reboot that lost the data.
//! - An operator who knows that no lock is held ends the wait with a [`Waiver`].

use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use super::incarnations::Checkpoint;
use super::peer::KnownPrimary;
use super::standing::Event;
use super::{BEGIN_NOW, Epoch, FreshStart, MemberKeys, Membership, NoFreshStart, NoVoteReason};
use crate::limits::{CHECKPOINT_INTERVAL, WAIVER_TIMEOUT};
use crate::lock::{Moment, NodeSet};

/// Why and for how long a set grants no lock although a quorum of its primaries is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetWait {
    pub cause: WaitCause,
    /// The time until a quorum of the primaries votes.
    pub left: Duration,
}

impl SetWait {
    /// Whether the set is known to have been in use.
    pub fn follows_loss(self) -> bool {
        matches!(self.cause, WaitCause::DataLoss | WaitCause::Grace(_))
    }
}

/// Why no primary of a set votes yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitCause {
    /// This proxy has never seen a primary vote: the set is new, or lost its data before the proxy started.
    NewSet,
    /// The set appears new and this proxy has `new_set: at_once`, but another proxy had used the primaries before.
    AtOnceTooLate,
    /// The set was in use, and its primaries may have lost locks.
    DataLoss,
    /// After a data loss, holders have reclaimed at least this many locks. `None` if the count could not be read.
    Grace(Option<u64>),
}

/// Formats the wait as one sentence for logs, errors and health checks, which ends with the command that ends the wait.
impl fmt::Display for SetWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.left.as_millis().div_ceil(1_000);
        match self.cause {
            WaitCause::Grace(reclaimed) => {
                write!(f, "grace period after a data loss: new locks wait for {seconds} s, and ")?;
                return match reclaimed {
                    Some(count) => write!(f, "{count} held locks have been reclaimed"),
                    None => f.write_str("an unknown number of held locks have been reclaimed"),
                };
            }
            WaitCause::DataLoss => write!(f, "data loss: no lock is granted for {seconds} s, until lost locks expire")?,
            WaitCause::NewSet | WaitCause::AtOnceTooLate => write!(
                f,
                "new set: as expected, no lock is granted for {seconds} s, in case the primaries have just lost their data"
            )?,
        }
        if self.cause == WaitCause::AtOnceTooLate {
            f.write_str(" (new_set=at_once came too late: it applies only to primaries that no proxy has used)")?;
        }
        write!(f, "; if no lock is held, end the wait with `{BEGIN_NOW}`")
    }
}

/// A plan for ending the current quarantines on an operator's word that no lock is held (`RPRIMARIES BEGIN NOW`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiver {
    /// The restart that the set needs first, if it is stuck.
    pub start: Option<FreshStart>,
    /// The epoch of each primary, or `None` if this proxy has never seen the set in use. With these, a plan that was
    /// made before a further loss differs from the current one.
    pub losses: Option<Vec<Epoch>>,
    /// Whether a quorum votes already, so that the plan only ends the wait for long locks.
    pub is_for_long_locks: bool,
}

impl Membership {
    /// Returns the wait of the whole set, or `None` if a primary votes or if waiting alone will not yield a quorum.
    pub fn wait(&self, now: Moment) -> Option<SetWait> {
        if self.peers.iter().any(|peer| peer.is_reached.is_none())
            || self.lacks_a_founding_member()
            || self.is_restoring(now)
        {
            return None;
        }

        let quorum = self.quorum();
        let mut lefts = Vec::new();
        let mut is_new = true;
        for node in quorum.nodes().filter(|node| self.peers[node.index()].is_reachable_and_read()) {
            match self.votes(node, now) {
                Ok(()) if self.peers[node.index()].refuses_writes => {}
                Ok(()) if self.has_lost_majority() => lefts.push(Duration::ZERO),
                Ok(()) => return None,
                Err(NoVoteReason::Quarantined(_, left)) if !self.is_beginning(node) => {
                    lefts.push(left);
                    is_new &= self.is_in_first_wait(&self.peers[node.index()]);
                }
                Err(_) => {}
            }
        }

        lefts.sort_unstable();
        let cause = match (is_new, self.rules.at_once) {
            _ if self.has_seen_sound && self.marked_for_grace().next().is_some() => WaitCause::Grace(None),
            (false, _) => WaitCause::DataLoss,
            (true, true) => WaitCause::AtOnceTooLate,
            (true, false) => WaitCause::NewSet,
        };
        Some(SetWait { cause, left: *lefts.get(quorum.needed() - 1)? })
    }

    /// Whether the primary's quarantine began while the set appeared new. It only decides how the wait is reported.
    pub(super) fn is_in_first_wait(&self, peer: &KnownPrimary) -> bool {
        let began = peer.epoch.map(|(_, since)| since).filter(|_| peer.standing.is_recovering());
        !self.has_seen_sound || began.zip(self.first_sound_at).is_some_and(|(began, first_sound)| began < first_sound)
    }

    /// Whether a new set cannot start, because a member that may lack its membership record is not connected.
    fn lacks_a_founding_member(&self) -> bool {
        !self.has_begun() && self.missing().next().is_some()
    }

    /// Plans to end the current quarantines. While a quorum votes, it can only make the members old.
    pub fn waiver(&self, now: Moment) -> Result<Waiver, NoFreshStart> {
        let quorum = self.quorum();
        let connected = quorum.nodes().filter(|node| self.peers[node.index()].is_reachable_and_read());
        let is_for_long_locks = connected.filter(|node| self.votes(*node, now).is_ok()).count() >= quorum.needed();
        if is_for_long_locks && !self.is_young(now) {
            return Err(NoFreshStart::Needless);
        }

        let start = match self.fresh_start(now) {
            _ if is_for_long_locks => None,
            Err(NoFreshStart::Needless) if self.lacks_a_founding_member() => Some(self.restart_plan()?),
            Err(NoFreshStart::Needless) => None,
            start => Some(start?),
        };
        let epochs = || self.peers.iter().filter_map(|peer| Some(peer.epoch?.0)).collect();
        Ok(Waiver { start, losses: self.has_seen_sound.then(epochs), is_for_long_locks })
    }

    /// Ends the quarantines of the connected primaries, and makes them old. The operator guarantees that no lost lock is held
    /// at `now`.
    pub fn waive(&mut self, waiver: Waiver, now: Moment) {
        for peer in self.peers.iter_mut().filter(|peer| peer.is_reachable_and_read()) {
            peer.age.waived = peer.marker().map(|marker| (marker.epoch, now));
            if !waiver.is_for_long_locks {
                peer.waived_at = Some(now);
                peer.clock.ignored_until = None;
                peer.copies.failed = NodeSet::EMPTY;
            }
            if peer.clock.ignored_until <= Some(now) {
                peer.age.stepped_at = None;
            }
        }
        match waiver.start {
            Some(start) => self.begin(start, now),
            None => self.recompute(now),
        }
    }

    /// Binds each primary's pending waiver to the data loss that its marker records, so that it covers no later loss.
    pub(super) fn apply_waivers(&mut self, now: Moment) {
        for index in 0..self.peers.len() {
            let peer = &self.peers[index];
            let Some(waived_at) = peer.waived_at else { continue };

            if self.has_waiver_lapsed(peer, waived_at, now) {
                self.peers[index].waived_at = None;
            } else if self.may_waive(peer) {
                self.peers[index].waived_at = None;
                self.peers[index].apply(Event::Waived);
            }
        }
    }

    /// Whether a lock may have been granted with the primary's vote since the operator's statement.
    fn has_waiver_lapsed(&self, peer: &KnownPrimary, waived_at: Moment, now: Moment) -> bool {
        let votes = peer.standing.is_voter() && (self.newest.is_none() || self.holds_newest(peer));
        let predecessor_voted = peer.vector.announcement.is_some_and(|it| it.exposed_until > Some(waived_at));
        votes || predecessor_voted || now.since(waived_at) > WAIVER_TIMEOUT
    }

    /// The loss must be marked and announced first, which keeps a replaced server from voting.
    fn may_waive(&self, peer: &KnownPrimary) -> bool {
        let is_member = self.rival.is_none() && (self.newest.is_none() || self.holds_newest(peer));
        let mut holders = self.members().filter(|other| other.is_reachable_and_read() && self.holds_newest(other));
        let is_announced = holders.all(|other| self.has_current_incarnations(other));

        peer.standing.quarantine().is_some() && is_member && is_announced && self.has_begun()
    }

    /// Returns the write of the primary's next checkpoint, and when it is due.
    ///
    /// Checkpoints are written only while every member is quarantined and has stored every loss. Until then a replaced
    /// server may still form a quorum, which restarts the quarantine, and the next proxy could not know of that.
    pub(super) fn checkpoint_write(
        &self,
        peer: &KnownPrimary,
        found: &MemberKeys,
        now: Moment,
    ) -> Option<(MemberKeys, Moment)> {
        let is_waiting = |peer: &KnownPrimary| peer.standing.quarantine().is_some() && self.knows_all_losses(peer);
        let members = self.newest().filter(|_| is_waiting(peer))?;
        if self.members().filter(|other| is_waiting(other)).count() < members.names().len() {
            return None;
        }

        let checkpoint = Checkpoint { epoch: peer.epoch?.0, waited: peer.waited(now) };
        let stored = peer.own_checkpoint().map_or(Duration::ZERO, |(stored, _)| stored.waited);
        let due = now.after((stored + CHECKPOINT_INTERVAL).saturating_sub(checkpoint.waited));
        let incarnations = Some(checkpoint.append_to(&peer.vector.entries.encode(members)));
        Some((MemberKeys { incarnations, ..found.clone() }, due))
    }
}

impl KnownPrimary {
    /// Returns how much of the primary's quarantine has passed; zero unless its marker records a data loss.
    pub(super) fn waited(&self, now: Moment) -> Duration {
        let Some((_, since)) = self.epoch.filter(|_| self.standing.is_recovering()) else {
            return Duration::ZERO;
        };

        let inherited = self.own_checkpoint().map(|(stored, read_at)| stored.waited + now.since(read_at));
        let waited = now.since(since).max(inherited.unwrap_or_default());

        // The quarantine begins only when a replaced server has stopped voting.
        let exposed_until = self.vector.announcement.and_then(|announcement| announcement.exposed_until);
        exposed_until.map_or(waited, |until| waited.min(now.since(until)))
    }

    /// Returns the checkpoint of the primary's current quarantine, and when it was read.
    fn own_checkpoint(&self) -> Option<(Checkpoint, Moment)> {
        self.vector.checkpoint.filter(|(stored, _)| self.epoch.is_some_and(|(epoch, _)| epoch == stored.epoch))
    }
}
