//! Registers the watchers of a free key, and notifies them of its next grant. [`WatchCounter`] explains the counters.
//!
//! No grant is missed. A watcher raises its number on a quorum, and then reads the key as free on those same primaries.
//! A later grant needs one of them, where its `SET` comes after the number.

use std::sync::Arc;
use std::time::Duration;

use super::AdoptedLocks;
use super::Unserved;
use crate::adopt::Registration;
use crate::clock::Clock;
use crate::coordinator::NoQuorum;
use crate::coordinator::retry::MembershipBackoff;
use crate::limits::ROUND_MAX_DURATION;
use crate::lock::{
    AdoptedRecord, FenceNumber, KeyState, Moment, NodeId, NodeSet, Quorum, RaiseVote, Resource, Token, WatchCounter,
    WatchTally, WatchVote,
};
use crate::primary::{Count, SingleRound, operation};

/// Whether a lock was still held when the clients that WATCH its key were to be notified of its acquisition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Notified {
    Done,
    /// The watching clients were not notified, because the lock has already ended: it expired, or another proxy
    /// notified them and released it.
    GrantIsGone,
}

impl Count for WatchTally {
    type Vote = WatchVote;

    fn count(&mut self, node: NodeId, vote: WatchVote, quorum: Quorum) -> bool {
        self.handle_vote(node, vote);
        self.answered().len() >= quorum.needed()
    }
}

/// Tracks which primaries have raised one of a key's WATCH counters.
pub(super) struct RaiseTally {
    raised: NodeSet,
    started: Moment,
    clock: Clock,
}

impl Count for RaiseTally {
    type Vote = RaiseVote;

    fn count(&mut self, node: NodeId, vote: RaiseVote, quorum: Quorum) -> bool {
        if matches!(vote, RaiseVote::Raised(..)) {
            self.raised.insert(node);
        }
        self.raised.len() >= quorum.needed()
    }

    fn is_overdue(&self) -> bool {
        self.clock.now() > self.started.after(ROUND_MAX_DURATION)
    }
}

impl AdoptedLocks {
    /// Records a WATCH of a free key on a quorum, by raising the key's `watched` counter, so that whoever locks the key
    /// later notices the WATCH. Returns the registration and the primaries that stored it. Only their replies may then
    /// be used to conclude that the key is free.
    pub(super) async fn register_watcher(&self, resource: &Resource) -> Result<(Registration, NodeSet), Unserved> {
        let counters = self.read_counters(resource).await?;
        let clock_micros = self.coordinator.wall_clock_ms().unwrap_or(0).saturating_mul(1_000);
        let number = counters.next_number(clock_micros).ok_or(Unserved::Later("the primaries' clocks are wrong"))?;
        // The counters last this long, and so does the quarantine of a primary that has lost them.
        let until = self.coordinator.clock().now().after(self.coordinator.max_ttl());
        let raised = self.raise_counter(WatchCounter::Watched, resource, number).await?;
        Ok((Registration { number, until }, raised))
    }

    /// Fails if the key's WATCH `counters` show that it has been locked since `watcher` was registered, or if that
    /// registration is older than `max_ttl_ms`, after which the counters may have expired.
    pub(super) fn check_registration(&self, watcher: Registration, counters: &WatchTally) -> Result<(), Unserved> {
        if counters.has_changed(watcher.number) {
            Err(Unserved::Aborted)
        } else if self.coordinator.clock().now() > watcher.until {
            Err(Unserved::Later("the WATCH of a free lock lasts for max_ttl_ms; watch it again"))
        } else {
            Ok(())
        }
    }

    /// Marks the key as modified for the clients that WATCH it, after it was locked with `record`. `counters` are the
    /// key's WATCH counters, read after the lock reached a quorum. The caller must not roll the lock back afterwards,
    /// since a watcher may have seen the change.
    pub(super) async fn notify_of_grant(
        &self,
        resource: &Resource,
        record: &AdoptedRecord,
        counters: &WatchTally,
    ) -> Result<Notified, NoQuorum> {
        let Some(number) = counters.unnotified(self.coordinator.quorum()) else { return Ok(Notified::Done) };
        // The number may be that of a watcher that came after the grant had ended.
        let read = self.read_key(resource).await;
        match read.with(|records| KeyState::of(&records.inspect, read.quorum)) {
            Some(KeyState::Adopted(state)) if state.latest().grant() == record.grant() => {
                if state.latest().accepted() == 0 {
                    self.raise_counter(WatchCounter::Changed, resource, number).await?;
                }
                Ok(Notified::Done)
            }
            Some(_) => Ok(Notified::GrantIsGone),
            None => Err(self.explain_round(&read)),
        }
    }

    pub(super) fn submit_counter_read(&self, resource: &Resource) -> Arc<SingleRound<WatchTally>> {
        let read = |ticket| operation::ReadWatch { resource: resource.clone(), ticket };
        self.coordinator.submit_to_all(|_| WatchTally::default(), self.coordinator.late_timeout(), read)
    }

    /// Reads the key's two WATCH counters, `watched` and `changed`, from a quorum.
    pub(super) async fn read_counters(&self, resource: &Resource) -> Result<WatchTally, NoQuorum> {
        let mut membership_backoff = MembershipBackoff::default();
        loop {
            let read = self.submit_counter_read(resource);
            let counters = read.answer(|counters| counters.clone()).await;
            if counters.answered().len() >= read.quorum.needed() {
                return Ok(counters);
            }
            let reason = self.coordinator.explain((counters.answered(), read.reasons()));
            if !(reason.is_transient() && membership_backoff.pause().await) {
                return Err(reason);
            }
        }
    }

    /// Raises one of the key's WATCH counters to `number` on a quorum, and returns the primaries that confirmed it.
    pub(super) async fn raise_counter(
        &self,
        counter: WatchCounter,
        resource: &Resource,
        number: FenceNumber,
    ) -> Result<NodeSet, NoQuorum> {
        self.raise_counter_for(counter, resource, number, self.coordinator.longest_short_record()).await
    }

    pub(super) async fn raise_counter_for(
        &self,
        counter: WatchCounter,
        resource: &Resource,
        number: FenceNumber,
        retention: Duration,
    ) -> Result<NodeSet, NoQuorum> {
        let resource = counter.of(resource);
        let mut membership_backoff = MembershipBackoff::default();
        // No record is read, so any token will do.
        let token = Token::sign(None, Default::default());
        loop {
            let votes = |_| RaiseTally {
                raised: NodeSet::EMPTY,
                started: self.coordinator.clock().now(),
                clock: self.coordinator.clock(),
            };
            let round =
                self.coordinator.submit_to_all(votes, self.coordinator.late_timeout(), |ticket| operation::Raise {
                    resource: resource.clone(),
                    token: token.clone(),
                    raise: operation::CounterRaise { number, retention, reads_record: false, ticket }.into(),
                });
            let raised = round.answer(|votes| votes.raised).await;
            if raised.len() >= round.quorum.needed() {
                return Ok(raised);
            }
            let reason = self.coordinator.explain((raised, round.reasons()));
            if !(reason.is_transient() && membership_backoff.pause().await) {
                return Err(reason);
            }
        }
    }
}
