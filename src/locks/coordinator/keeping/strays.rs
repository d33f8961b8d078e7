//! Deletes *strays*: the records of a lock that is not held, as when a renewal has met its expiry, or a delayed `SET` has
//! followed its release.
//!
//! A stray keeps the next holder off its member. While another member is down, it cannot be told from a race's winner.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::repair::Repairable;
use crate::coordinator::deletes::WakeWaiters;
use crate::limits::REPAIR_DELAY;
use crate::lock::{
    AdoptedRecord, DeleteReason, Holder, InspectVote, Moment, NodeSet, Quorum, ReadersVote, RepairTally, SafetyBounds,
    Token,
};
use crate::primary::Voters;
use crate::set::refill::is_proxy_token;

/// Since when a record has been too rare to be held, and in which view.
#[derive(Debug, Clone, Copy)]
pub(super) struct Suspicion {
    pub(super) since: Moment,
    quorum: Quorum,
}

impl Repairable {
    /// Takes a read, sent at `asked`, that shows this record too rarely. Returns whether its attempt had ended by then.
    pub(super) fn has_outlasted_attempts(&self, first: &mut Option<Suspicion>, quorum: Quorum, asked: Moment) -> bool {
        first.take_if(|first| first.quorum != quorum);
        let first = first.get_or_insert(Suspicion { since: self.coordinator.clock.now(), quorum });
        asked.since(first.since) > self.coordinator.rules.bounds().outlast(SafetyBounds::ROUND)
    }

    /// Deletes a record that [has outlasted attempts](Self::has_outlasted_attempts), and returns whether it did.
    ///
    /// A holder's granters keep its record, and every quorum has one of them. So no client relies on one that a quorum lacks.
    pub(super) fn delete_stray(&self, found: &RepairTally, quorum: Quorum) -> bool {
        let is_stray = found.lacking().len() >= quorum.needed();
        if is_stray {
            let nodes = found.keeping(Duration::ZERO).iter();
            let lock = (&self.resource, &self.token);
            self.coordinator.submit_releases(nodes, lock, DeleteReason::NoValidityLeft, WakeWaiters::No);
        }
        is_stray
    }

    /// Deletes the strays that keep this lock off the `occupied` members, and then repairs it. That may outlast this holder,
    /// and then helps the next.
    pub(super) fn clear_obstruction(self, occupied: NodeSet) {
        let coordinator = Arc::clone(&self.coordinator);
        if !coordinator.keeping.obstructed.insert(self.resource.clone()) {
            return;
        }

        tokio::spawn(coordinator.clock.host(async move {
            let strays = self.occupants(occupied).await.into_iter().map(|token| Self { token, ..self.clone() });
            let deleted = join_all(strays.map(Self::outwait_stray)).await;

            self.coordinator.keeping.obstructed.remove(&self.resource);
            if deleted.contains(&true) {
                self.repair(occupied, None);
            }
        }));
    }

    /// Returns the records on these members that a proxy has written for another holder.
    async fn occupants(&self, nodes: NodeSet) -> Vec<Token> {
        let Self { coordinator, resource, token } = self;
        self.take_bulk_turn(nodes).await;
        let read = coordinator.read_records(resource, |seen, _| seen.is_complete(), Voters::Sound);
        let seen = read.answer(|records| records.inspect.clone()).await;

        let mut records = Vec::new();
        for node in nodes.iter() {
            match seen.vote(node) {
                InspectVote::Held(Holder::Value(record), Some(_)) if is_stray_form(record) => {
                    records.push(record.clone());
                }
                InspectVote::Held(Holder::Shared, _) => {
                    if let ReadersVote::Readers(_, readers) = coordinator.readers_on(node, resource).await {
                        records.extend(readers.into_iter().map(|(reader, _)| reader));
                    }
                }
                _ => {}
            }
        }

        records.sort_unstable();
        records.dedup();
        records.retain(|record| Token::grant_in(record) != Token::grant_in(token.as_bytes()));
        records.iter().filter_map(|record| Token::of_record(record).ok()).collect()
    }

    /// Returns whether this record has turned out to be a stray, and is deleted.
    async fn outwait_stray(self) -> bool {
        let mut first = None;
        loop {
            self.take_bulk_turn(NodeSet::EMPTY).await;
            let asked = self.coordinator.clock.now();
            let read = self.read();
            read.complete().await;

            let found = read.with(RepairTally::clone);
            if found.keeping(Duration::ZERO).is_empty() || found.lacking().len() < read.quorum.needed() {
                return false;
            }
            if self.has_outlasted_attempts(&mut first, read.quorum, asked) {
                return self.delete_stray(&found, read.quorum);
            }
            sleep(self.coordinator.rules.bounds().outlast(SafetyBounds::ROUND) + REPAIR_DELAY).await;
        }
    }
}

/// A Redlock library's attempt has no time limit, and a blocker stands for a lock that may be held.
fn is_stray_form(record: &Bytes) -> bool {
    is_proxy_token(record) && !AdoptedRecord::parse(record).is_some_and(|record| record.is_blocker())
}
