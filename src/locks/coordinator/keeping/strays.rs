//! Finds and deletes *strays*: the records of a lock that is not held. The core has [the rule](crate::lock::stray).
//!
//! A stray keeps the next holder off its member. While another member is down, it cannot be told from a race's winner. So
//! a record is followed from the first sign that it may outlast its lock:
//!
//! - It has refused a grant or a repair.
//! - A renewal or a take-over has written it, and has failed.
//! - [The check before a restart](super::restart) has found it.
//!
//! Strays come from a release that overtakes another proxy's `SET`, a renewal that meets the lock's expiry, a failed
//! take-over, or a member that runs a write late or whose clock steps back. The proxy reads such a record until a
//! quorum lacks it. After 1 s, those members get tombstones. After 5.5 s in which it was not prolonged, it is deleted.
//! That takes two round trips within 500 ms, so more distant members keep their strays until they expire.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::Entry;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::repair::{Repairable, complete_or, name};
use crate::coordinator::Coordinator;
use crate::limits::{REPAIR_DELAY, REPAIRS};
use crate::lock::stray::Suspicion;
use crate::lock::{
    AdoptedRecord, Holder, InspectTally, InspectVote, Moment, NodeSet, ReadersVote, RepairStep, RepairTally, Resource,
    SafetyBounds, Token,
};
use crate::primary::Voters;
use crate::set::refill::is_proxy_token;

impl Coordinator {
    /// Whether an earlier renewal has found this lock lost, and has left a stray that is still followed.
    pub(super) fn is_lost_stray(&self, resource: &Resource, token: &Token) -> bool {
        self.keeping.followed.get(&name(resource, token)).is_some_and(|is_lost| *is_lost)
    }
}

impl Repairable {
    /// Deletes this record in the background if it is a stray, or as soon as it becomes one.
    pub(crate) fn follow(self) {
        self.follow_as(false);
    }

    /// The same after a renewal has found the lock lost. Until the record is gone, further renewals get no round: each
    /// would prolong it, and so restart the wait.
    pub(super) fn follow_lost(self) {
        self.follow_as(true);
    }

    fn follow_as(self, is_lost: bool) {
        let followed = &self.coordinator.keeping.followed;
        if !is_stray_form(self.token.as_bytes()) || followed.len() >= REPAIRS {
            return;
        }
        let name = name(&self.resource, &self.token);
        match followed.entry(name.clone()) {
            Entry::Occupied(mut entry) => return *entry.get_mut() |= is_lost,
            Entry::Vacant(entry) => drop(entry.insert(is_lost)),
        }

        Arc::clone(&self.coordinator).spawn(async move {
            self.outwait_stray().await;
            self.coordinator.keeping.followed.remove(&name);
        });
    }

    /// Deletes the strays that keep this lock off the `occupied` members, and then repairs whoever holds it by then.
    pub(crate) fn clear_obstruction(self, occupied: NodeSet) {
        if !self.coordinator.keeping.obstructed.insert(self.resource.clone()) {
            return;
        }

        Arc::clone(&self.coordinator).spawn(async move {
            // Most are rivals' attempts, or records whose release is on its way.
            sleep(SafetyBounds::PROMPT).await;
            Box::pin(self.clear(occupied)).await;
        });
    }

    async fn clear(self, occupied: NodeSet) {
        let strays = self.occupants(occupied).await.into_iter().map(|token| Self { token, ..self.clone() });
        let are_gone = join_all(strays.map(async |stray| stray.outwait_stray().await)).await;
        self.coordinator.keeping.obstructed.remove(&self.resource);
        if !are_gone.contains(&true) {
            return;
        }

        let holder = self.read_holders().await.holder().and_then(|record| Token::of_record(record).ok());
        Self { token: holder.unwrap_or(self.token), ..self }.repair(occupied, None);
    }

    async fn read_holders(&self) -> InspectTally {
        self.take_bulk_turn(NodeSet::EMPTY).await;
        let read = self.coordinator.read_records(&self.resource, |seen, _| seen.is_complete(), Voters::Sound);
        read.answer(|records| records.inspect.clone()).await
    }

    /// Returns the records on these members that a proxy has written for another than the lock's holder.
    async fn occupants(&self, nodes: NodeSet) -> Vec<Token> {
        let Self { coordinator, resource, token } = self;
        let seen = self.read_holders().await;
        let quorum = coordinator.quorum();
        let is_shared = |node: &_| matches!(seen.vote(*node), InspectVote::Held(Holder::Shared, _));
        let has_readers = quorum.nodes().filter(is_shared).count() >= quorum.needed();

        let mut records: Vec<Bytes> = Vec::new();
        for node in nodes.iter() {
            match seen.vote(node) {
                InspectVote::Held(Holder::Value(record), Some(_)) if is_stray_form(record) => {
                    records.push(record.clone());
                }
                InspectVote::Held(Holder::Shared, _) if !has_readers => {
                    if let ReadersVote::Readers(_, readers) = coordinator.readers_on(node, resource).await {
                        records.extend(readers.into_iter().map(|(reader, _)| reader));
                    }
                }
                _ => {}
            }
        }

        let holders = [Some(token.as_bytes()), seen.holder()].map(|record| record.map(Token::grant_in));
        records.sort_unstable();
        records.dedup();
        records.retain(|record| !holders.contains(&Some(Token::grant_in(record))));
        records.iter().filter_map(|record| Token::of_record(record).ok()).collect()
    }

    /// Reads this record until it no longer outlasts its lock. Returns whether it ever did.
    async fn outwait_stray(&self) -> bool {
        let mut suspicion = None;
        // Boxed, since a followed lock may be held for hours.
        while let Some(pause) = Box::pin(self.read_stray(&mut suspicion)).await {
            sleep(pause.max(REPAIR_DELAY / 10)).await;
        }
        suspicion.is_some()
    }

    /// Returns the pause before the next read, if one is needed.
    async fn read_stray(&self, suspicion: &mut Option<Suspicion>) -> Option<Duration> {
        let coordinator = &self.coordinator;
        self.take_bulk_turn(NodeSet::EMPTY).await;
        let asked = coordinator.clock.now();
        let read = self.read();
        complete_or(&read, |found| found.stray_in().is_some()).await;

        let found = read.with(RepairTally::clone);
        let lock_left = found.stray_in().filter(|left| !left.is_zero() || self.is_lacked_by_quorum(&found))?;
        if self.pursue_stray(suspicion, &found, asked).await {
            return None;
        }
        Some(suspicion.as_ref()?.pause(lock_left, coordinator.clock.now(), coordinator.rules.bounds()))
    }

    /// Takes a read of this record that was sent at `asked`, and runs the steps that are due. Returns whether the record
    /// has been deleted.
    pub(super) async fn pursue_stray(
        &self,
        suspicion: &mut Option<Suspicion>,
        found: &RepairTally,
        asked: Moment,
    ) -> bool {
        let bounds = self.coordinator.rules.bounds();
        let now = self.coordinator.clock.now();
        suspicion.take_if(|suspicion| !suspicion.stands(found, now));
        let suspicion = suspicion.get_or_insert_with(|| Suspicion::new(found.clone(), asked, now));

        if found.stray_in() != Some(Duration::ZERO) || !self.is_lacked_by_quorum(found) || asked < suspicion.bar_at() {
            return false;
        }
        if asked < suspicion.delete_at(bounds) {
            suspicion.is_barred = suspicion.is_barred || self.bar(found).await;
            return false;
        }

        let id = self.new_id();
        let condemned = self.ask(found.keeping(Duration::ZERO), RepairStep::condemn(bounds), id).await;
        let nodes = condemned.keeping(Duration::ZERO);
        if !suspicion.stands(&condemned, self.coordinator.clock.now()) || !self.bar(found).await {
            return false;
        }
        let deleted = self.ask(nodes, RepairStep::Delete, id).await;
        deleted.keeping(Duration::ZERO) == found.keeping(Duration::ZERO)
    }

    /// Writes tombstones on the members that lacked the record. Returns whether a quorum has one, and still lacks it.
    async fn bar(&self, found: &RepairTally) -> bool {
        let life_ms = self.coordinator.tombstone_ttl(found.longest()).as_millis().cast_signed();

        let barred = self.ask(found.lacking(), RepairStep::Bar { life_ms }, 0).await;
        barred.quorum() == found.quorum() && self.is_lacked_by_quorum(&barred)
    }

    /// A member that is not complete may have lost a long lock, of which the record is the last copy.
    fn is_lacked_by_quorum(&self, found: &RepairTally) -> bool {
        found.lacking().intersection(self.coordinator.set.complete_members()).len() >= found.quorum().needed()
    }
}

/// A Redlock library's attempt has no time limit, and a blocker stands for a lock that may be held.
fn is_stray_form(record: &[u8]) -> bool {
    let is_blocker = AdoptedRecord::parse(&Bytes::copy_from_slice(record)).is_some_and(|record| record.is_blocker());
    is_proxy_token(record.strip_suffix(b".shared").unwrap_or(record)) && !is_blocker
}
