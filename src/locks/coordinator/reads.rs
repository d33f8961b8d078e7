//! Sends the reads of a lock's records, and collects the replies.

use std::sync::Arc;
use std::time::Duration;

use super::Coordinator;
use crate::limits::PRIMARIES;
use crate::lock::{InspectTally, InspectVote, Moment, NodeId, NodeSet, Quorum, Readers, ReadersVote, Resource};
use crate::primary::{Count, SingleRound, Voters, operation};

/// Collects the primaries' records of one lock.
pub(super) struct Records {
    pub(super) inspect: InspectTally,
    pub(super) asked: Moment,
    is_enough: IsEnough,
    voters: Voters,
    /// The members that count as silent.
    ignored: NodeSet,
}

/// A predicate that returns true when a read needs no further replies.
pub(super) type IsEnough = fn(&InspectTally, Quorum) -> bool;

impl Count for Records {
    type Vote = InspectVote;

    fn count(&mut self, node: NodeId, vote: InspectVote, quorum: Quorum) -> bool {
        self.inspect.handle_vote(node, if self.ignored.contains(node) { InspectVote::Unknown } else { vote });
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
        Readers::are_known(&self.0, quorum)
    }

    fn voters(&self) -> Voters {
        self.1
    }
}

impl Coordinator {
    /// Sends a read of the lock's record to all primaries, and returns the object that collects the replies. It has its
    /// result as soon as `is_enough` returns true.
    pub(super) fn read_records(
        &self,
        resource: &Resource,
        is_enough: IsEnough,
        voters: Voters,
    ) -> Arc<SingleRound<Records>> {
        self.read_records_within(resource, is_enough, voters, NodeSet::EMPTY, self.rules.node_timeout)
    }

    pub(super) fn read_records_within(
        &self,
        resource: &Resource,
        is_enough: IsEnough,
        voters: Voters,
        ignored: NodeSet,
        timeout: Duration,
    ) -> Arc<SingleRound<Records>> {
        let records = |quorum| Records {
            inspect: InspectTally::new(quorum),
            asked: self.clock.now(),
            is_enough,
            voters,
            ignored,
        };
        self.submit_to_all(records, timeout, |ticket| operation::Inspect { resource: resource.clone(), ticket })
    }

    /// Returns the readers that each node stores.
    pub(super) async fn reader_lists(&self, resource: &Resource, voters: Voters) -> (Vec<ReadersVote>, Quorum) {
        let operation = |ticket| operation::InspectReaders { resource: resource.clone(), ticket };
        let unknown = |_| ReaderLists(vec![ReadersVote::Unknown; PRIMARIES], voters);
        let question = self.submit_to_all(unknown, self.rules.node_timeout, operation);
        (question.answer(|votes| votes.0.clone()).await, question.quorum)
    }
}
