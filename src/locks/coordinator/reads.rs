//! Sends the reads of a lock's records, and collects the replies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Coordinator;
use crate::clock::Clock;
use crate::limits::{PRIMARIES, READERS_LISTED};
use crate::lock::{Holder, InspectTally, InspectVote, Moment, NodeId, NodeSet, Quorum, Readers, ReadersVote, Resource};
use crate::primary::{Count, SingleRound, Voters, operation};

/// Collects the primaries' records of one lock.
pub(crate) struct Records {
    pub(crate) inspect: InspectTally,
    pub(crate) asked: Moment,
    /// When each member's reply was read.
    received: [Moment; PRIMARIES],
    clock: Clock,
    is_enough: IsEnough,
    voters: Voters,
    /// The members that count as silent.
    ignored: NodeSet,
}

impl Records {
    /// Returns each string that a member has shown, and when.
    pub(crate) fn shown(&self, quorum: Quorum) -> impl Iterator<Item = (&Bytes, Moment)> {
        quorum.nodes().filter_map(|node| match self.inspect.vote(node) {
            InspectVote::Held(Holder::Value(value), _) => Some((value, self.received[node.index()])),
            _ => None,
        })
    }
}

/// A predicate that returns true when a read needs no further replies.
pub(super) type IsEnough = fn(&InspectTally, Quorum) -> bool;

impl Count for Records {
    type Vote = InspectVote;

    fn count(&mut self, node: NodeId, vote: InspectVote, quorum: Quorum) -> bool {
        self.inspect.handle_vote(node, if self.ignored.contains(node) { InspectVote::Unknown } else { vote });
        self.received[node.index()] = self.clock.now();
        (self.is_enough)(&self.inspect, quorum)
    }

    fn voters(&self) -> Voters {
        self.voters
    }
}

/// Collects the primaries' lists of a shared lock's holders, by node.
struct ReaderLists(Vec<ReadersVote>, Voters);

impl Count for ReaderLists {
    type Vote = ReadersVote;

    fn count(&mut self, node: NodeId, vote: ReadersVote, quorum: Quorum) -> bool {
        self.0[node.index()] = vote;
        // Members that have lost their data agree that there are none, whatever a survivor has.
        self.1 != Voters::All && Readers::are_known(&self.0, quorum)
    }

    fn voters(&self) -> Voters {
        self.1
    }
}

impl Coordinator {
    /// Sends a read of the lock's record to all primaries, and returns the object that collects the replies. It has its
    /// result as soon as `is_enough` returns true.
    pub(crate) fn read_records(
        &self,
        resource: &Resource,
        is_enough: IsEnough,
        voters: Voters,
    ) -> Arc<SingleRound<Records>> {
        self.read_records_within(resource, is_enough, voters, NodeSet::EMPTY, self.rules.node_timeout)
    }

    pub(crate) fn read_records_within(
        &self,
        resource: &Resource,
        is_enough: IsEnough,
        voters: Voters,
        ignored: NodeSet,
        timeout: Duration,
    ) -> Arc<SingleRound<Records>> {
        let asked = self.clock.now();
        let records = |quorum| Records {
            inspect: InspectTally::new(quorum),
            asked,
            received: [asked; PRIMARIES],
            clock: self.clock,
            is_enough,
            voters,
            ignored,
        };
        self.submit_to_all(records, timeout, |ticket| operation::Inspect { resource: resource.clone(), ticket })
    }

    /// Returns the readers that one member stores, even if the others agree that there are none.
    pub(super) async fn readers_on(&self, node: NodeId, resource: &Resource) -> ReadersVote {
        let lists = ReaderLists(vec![ReadersVote::Unknown; PRIMARIES], Voters::Sound);
        let round = SingleRound::awaiting([node].into_iter().collect(), lists, self.quorum());
        let read = operation::InspectReaders { resource: resource.clone(), skipped: 0, ticket: round.ticket(node) };
        self.nodes[node.index()].submit(read.into(), self.rules.node_timeout);
        round.complete().await;
        round.with(|lists| lists.0[node.index()].clone())
    }

    /// Returns the readers that each node stores: those that expire last, in pages, until there are `wanted`.
    pub(super) async fn reader_lists(
        &self,
        resource: &Resource,
        voters: Voters,
        wanted: usize,
    ) -> (Vec<ReadersVote>, Quorum) {
        let (mut lists, quorum) = self.reader_page(resource, voters, 0).await;
        for skipped in (READERS_LISTED..wanted).step_by(READERS_LISTED) {
            if !lists.iter().any(|list| matches!(list, ReadersVote::Readers(count, _) if *count > skipped)) {
                break;
            }

            let (pages, _) = self.reader_page(resource, voters, skipped).await;
            lists.iter_mut().zip(pages).for_each(|(list, page)| append_page(list, page));
        }
        (lists, quorum)
    }

    async fn reader_page(&self, resource: &Resource, voters: Voters, skipped: usize) -> (Vec<ReadersVote>, Quorum) {
        let operation = |ticket| operation::InspectReaders { resource: resource.clone(), skipped, ticket };
        let unknown = |_| ReaderLists(vec![ReadersVote::Unknown; PRIMARIES], voters);
        let question = self.submit_to_all(unknown, self.rules.node_timeout, operation);
        (question.answer(|votes| votes.0.clone()).await, question.quorum)
    }
}

/// Adds a node's next page of readers to its list. A renewal between two pages makes them overlap.
fn append_page(list: &mut ReadersVote, page: ReadersVote) {
    match (list, page) {
        (ReadersVote::Readers(count, readers), ReadersVote::Readers(new_count, more)) => {
            *count = new_count;
            readers.extend(more);
            readers.sort_by(|(one, _), (other, _)| one.cmp(other));
            readers.dedup_by(|(one, _), (other, _)| one == other);
        }
        (list @ ReadersVote::Unknown, page) => *list = page,
        _ => {}
    }
}
