//! Checks that every held lock is on all members before a primary is restarted.
//!
//! It repairs those that are not, since their own proxy may have died, and their next renewal may be minutes away. It also
//! deletes [strays](super::strays), and waits for the records that will outlast their locks.
//!
//! A record may outlast its lock by a second plus three times the drift of `max_ttl_ms`, which copies may add. A stray
//! may keep a newer lock off its member, so after waiting for one, the check reads all keys again, for up to 15 s.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::sleep;

use super::repair::Repairable;
use crate::coordinator::Coordinator;
use crate::limits::{CHECKED_LOCKS, REPAIR_DELAY, RESCUE_TIME};
use crate::lock::stray::{Suspicion, has_missed_extension, outlasts_lock};
use crate::lock::{ExtendVote, Moment, NodeId, NodeSet, Quorum, RepairTally, Resource, SafetyBounds, Token, Ttl};
use crate::log::text;
use crate::primary::operation::{Extend, Successor};
use crate::primary::{Count, SingleRound, Voters};
use crate::set::Primaries;
use crate::set::health::{Cause, Obstacle};

const LOG_TARGET: &str = "redlock_proxy::coordinator::restart";
const LOGGED_LOCKS: usize = 10;
const PAUSE: Duration = REPAIR_DELAY.saturating_mul(3);
/// For how long scans are repeated. Copies outlast their originals, so many expiring locks leave strays all the time.
const RESCAN_TIME: Duration = SafetyBounds::ROUND.saturating_mul(3);
/// Each copy of a record adds the drift to its ttl. A rolling restart makes copies of copies.
const COPIES: u32 = 3;

/// A lock that is on some members only, or lasts longer on some.
struct Uneven {
    lock: Repairable,
    suspicion: Option<Suspicion>,
    /// When its record expires, if that is a stray or will be one.
    stray_left: Option<Duration>,
    /// Whether an operator has asked for the check.
    is_requested: bool,
}

/// The tally of an extension that grants nothing.
struct Unheeded;

impl Count for Unheeded {
    type Vote = ExtendVote;

    fn count(&mut self, _node: NodeId, _vote: ExtendVote, _quorum: Quorum) -> bool {
        false
    }
}

impl Coordinator {
    /// `RPRIMARIES CHECK`: returns the obstacles to a restart.
    pub async fn check_restart(self: &Arc<Self>, primaries: &Primaries) -> Vec<Obstacle> {
        let mut last_scan = None;
        loop {
            let (obstacles, has_awaited_stray) = self.scan_and_repair(primaries).await;
            let now = self.clock.now();

            // Meanwhile, strays may have kept locks that are newer than the scan off their members.
            let is_stale = has_awaited_stray && obstacles.iter().all(|obstacle| obstacle.cause != Cause::Unrepaired);
            if !is_stale || now > *last_scan.get_or_insert(now.after(RESCAN_TIME)) {
                return obstacles;
            }
        }
    }

    /// Also returns whether it has found a stray in two reads.
    async fn scan_and_repair(self: &Arc<Self>, primaries: &Primaries) -> (Vec<Obstacle>, bool) {
        let obstacles = primaries.rehearse().await;
        let locks = self.uneven(primaries.uneven_records(), true);
        if locks.is_empty() || obstacles.iter().any(|obstacle| obstacle.cause == Cause::FewVotes) {
            return (obstacles, false);
        }

        let (locks, has_awaited_stray) = self.even_out(locks).await;
        let mut obstacles = primaries.judge(false).obstacles;
        let (strays, locks): (Vec<_>, Vec<_>) = locks.into_iter().partition(|lock| lock.stray_left.is_some());
        obstacles.extend(report_locks(&locks).into_iter().chain(report_strays(&strays)));
        (obstacles, has_awaited_stray)
    }

    /// Does the same for the long locks alone, and returns whether nothing is left to do.
    pub(super) async fn even_out_long_locks(self: &Arc<Self>, primaries: &Primaries) -> bool {
        let Some(records) = primaries.uneven_long_locks().await else { return false };
        let (locks, has_awaited_stray) = self.even_out(self.uneven(records, false)).await;
        locks.is_empty() && !has_awaited_stray
    }

    fn uneven(self: &Arc<Self>, records: Vec<(Resource, Token)>, is_requested: bool) -> Vec<Uneven> {
        let uneven = |(resource, token)| Uneven {
            lock: Repairable { coordinator: Arc::clone(self), resource, token },
            suspicion: None,
            stray_left: None,
            is_requested,
        };
        records.into_iter().map(uneven).collect()
    }

    /// Returns the locks that are still uneven, and whether it has found a stray in two reads.
    async fn even_out(&self, mut locks: Vec<Uneven>) -> (Vec<Uneven>, bool) {
        let mut give_up = None;
        let mut has_awaited_stray = false;
        while !locks.is_empty() && give_up.is_none_or(|at| self.clock.now() < at) {
            // Most were only taken or released during the scan, or are being repaired already.
            sleep(PAUSE).await;
            let began = self.clock.now();
            let checks = stream::iter(locks).map(Uneven::check).buffered(CHECKED_LOCKS);
            locks = checks.filter_map(std::future::ready).collect().await;
            has_awaited_stray |= locks.iter().any(|lock| lock.suspicion.as_ref().is_some_and(|it| it.since() < began));

            // A stray may be in the way of a repair.
            give_up.get_or_insert(self.clock.now().after(SafetyBounds::ROUND + RESCUE_TIME));
        }
        (locks, has_awaited_stray)
    }
}

impl Uneven {
    /// Reads the lock, and starts what it needs. Returns `None` once nothing is left to do.
    async fn check(mut self) -> Option<Self> {
        self.lock.take_bulk_turn(self.lock.coordinator.quorum().nodes().collect()).await;
        let asked = self.lock.coordinator.clock.now();
        let read = self.lock.read();
        read.complete().await;

        let found = read.with(RepairTally::clone);
        if found.stray_in().is_some_and(|lock_left| !lock_left.is_zero()) {
            // Shortening that record is unsafe, since a renewal may rely on it.
            self.lock.clone().follow();
        }
        self.extend_short_records(&found);
        self.stray_left = found.longest().filter(|_| self.is_leftover(&found));

        let is_missing = found.is_obstructed() || !found.vacant().is_empty();
        if !is_missing || found.keeping(Duration::ZERO).is_empty() {
            // The read may have timed out on the very member that lacks the lock.
            let nodes = &self.lock.coordinator.nodes;
            let is_unproven = found.unknown().iter().any(|node| nodes[node.index()].takes_repairs());
            return (is_unproven || self.stray_left.is_some()).then_some(self);
        }
        if found.may_be_held_for().is_none() {
            return self.check_stray(&found, asked).await;
        }

        // Anything less than a quorum may be a stray's read during its owner's next grant.
        if found.held_for().is_some() {
            self.suspicion = None;
            self.lock.clone().repair(found.vacant(), None);
        } else if self.is_requested || found.unknown().is_empty() {
            self.lock.clone().rescue();
        } else {
            // A release that has missed a member leaves the same records.
            return None;
        }
        Some(self)
    }

    /// Repeats a long extension on the members that have missed it. An adopted lock may have been shortened instead.
    fn extend_short_records(&self, found: &RepairTally) {
        let Repairable { coordinator, resource, token } = &self.lock;
        let Some(lock_left) = found.held_for().filter(|_| Token::value_in(token.as_bytes()).is_none()) else { return };
        let is_short = |left| has_missed_extension(left, lock_left, coordinator.longest_short_record());
        let nodes: NodeSet = found.quorum().nodes().filter(|node| found.left_on(*node).is_some_and(is_short)).collect();

        let ttl = Ttl::clamped(lock_left.as_millis().try_into().unwrap_or(u64::MAX));
        let round = SingleRound::awaiting(nodes, Unheeded, found.quorum());
        for node in nodes.iter() {
            let extend = Extend { resource: resource.clone(), token: token.clone(), ttl, ticket: round.ticket(node) };
            coordinator.nodes[node.index()].submit(extend.into(), SafetyBounds::ROUND);
        }
    }

    /// Whether the record is a stray, or outlasts its short lock by more than a copy does. Nobody could wait for every long lock
    /// whose records drift apart. But if an adopted one was shortened, a refill would bring its previous ttl back.
    fn is_leftover(&self, found: &RepairTally) -> bool {
        let coordinator = &self.lock.coordinator;
        let of_copies = COPIES * coordinator.rules.bounds().drift.during(coordinator.longest_short_record());
        let lefts = found.longest().zip(found.stray_in());
        let short = coordinator.longest_short_record();
        let is_adopted = Token::value_in(self.lock.token.as_bytes()).is_some();
        let was_shortened = |longest, lock_left| is_adopted && has_missed_extension(lock_left, longest, short);
        let lefts = lefts.filter(|(longest, lock_left)| *lock_left <= short || was_shortened(*longest, *lock_left));
        lefts.is_some_and(|(longest, lock_left)| lock_left.is_zero() || outlasts_lock(longest, lock_left + of_copies))
    }

    async fn check_stray(mut self, found: &RepairTally, asked: Moment) -> Option<Self> {
        if self.lock.pursue_stray(&mut self.suspicion, found, asked).await {
            return None;
        }

        let bounds = self.lock.coordinator.rules.bounds();
        if self.suspicion.as_ref().is_some_and(|it| asked >= it.delete_at(bounds)) {
            self.complete_take_over(found.keeping(Duration::ZERO)).await;
        }
        Some(self)
    }

    /// Replaces the stray if its owner holds the lock with another token. A previous grant may rely on it, so it is not deleted.
    async fn complete_take_over(&self, nodes: NodeSet) {
        let Repairable { coordinator, resource, token } = &self.lock;
        let Some(owner) = Token::owner_in(token.as_bytes()).filter(|_| !token.is_shared()) else { return };
        let read = coordinator.read_records(resource, |seen, _| seen.is_settled(), Voters::Sound);
        let seen = read.answer(|records| records.inspect.clone()).await;
        let ttl = seen.remaining().and_then(|left| Ttl::from_millis(left.as_millis().try_into().ok()?));

        if let Some(Ok(holder)) = seen.holder().map(Token::of_record)
            && holder != *token
            && Token::owner_in(holder.as_bytes()) == Some(owner)
        {
            for node in nodes.iter() {
                coordinator.replace_token(node, (resource, token), Successor { token: holder.clone(), ttl });
            }
        }
    }
}

fn report_locks(locks: &[Uneven]) -> Option<Obstacle> {
    log_names(locks, "this lock is not on all members yet");

    let count = locks.len();
    let text = format!(
        "some held locks ({count}, named in the proxy's log) are not on all members; wait until they are repaired or released"
    );
    (count > 0).then(|| Cause::Unrepaired.because(text))
}

fn report_strays(strays: &[Uneven]) -> Option<Obstacle> {
    log_names(strays, "a record of this lock outlasts it");

    let count = strays.len();
    let seconds = strays.iter().filter_map(|stray| stray.stray_left).max()?.as_secs() + 1;
    Some(Cause::Unrepaired.because(format!(
        "some records ({count}, named in the proxy's log) outlast their locks; wait until those have ended and the records \
         are deleted, or until the last expires in {seconds} s"
    )))
}

/// Every user may read an obstacle, so only the log names the locks.
fn log_names(locks: &[Uneven], message: &str) {
    for Uneven { lock, .. } in locks.iter().take(LOGGED_LOCKS) {
        tracing::warn!(target: LOG_TARGET, key = text(lock.resource.lock_name()), "{message}");
    }
}
