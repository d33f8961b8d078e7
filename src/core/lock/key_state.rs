//! What a read of all primaries proves about the key of an adopted lock.
//!
//! Records add up only if they belong to one grant. Equal values do not: the attempts of two rivals may both use the
//! value `1`.
//!
//! | condition, the first that fits | state |
//! |---|---|
//! | one grant, one token, or keys that are no single holder's lie on a quorum | that holder |
//! | no holder can be on a quorum, whatever the missing answers are | free |
//! | otherwise | none: the read is inconclusive |

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::acquire::Holder;
use super::adopted_record::{AdoptedRecord, KEY_BLOCKER};
use super::inspect::{InspectTally, InspectVote};
use super::tally::{NodeId, NodeSet, Quorum};

/// Who holds the key of an adopted lock, according to a quorum. A time to live of `None` means that the key has no
/// expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyState {
    Free,
    /// The key is held as an adopted lock.
    Adopted(GrantState),
    /// The key holds this token, with this time to live. It was taken by RLOCK, or by a Redlock library that writes to
    /// the primaries directly.
    Token(Bytes, Option<Duration>),
    /// The key holds a shared lock or is of another Redis type, and has this time to live.
    Foreign(Option<Duration>),
}

/// The records that one acquisition of an adopted lock has on the primaries, at least a quorum of them. Each record is
/// a Paxos acceptor's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantState {
    quorum: Quorum,
    /// The lock's record with the highest accepted Paxos ballot among the primaries. In a tie, a record that is not
    /// marked as released wins, so that the real record beats the placeholder that reserved the key for it. After that,
    /// the lowest promised ballot wins.
    latest: AdoptedRecord,
    replicas: Vec<Replica>,
}

/// One primary's record of an adopted lock, with its remaining time to live.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Replica {
    node: NodeId,
    record: AdoptedRecord,
    left: Option<Duration>,
}

impl KeyState {
    /// Derives the key's state from the primaries' replies in `inspect`. Returns `None` while they are inconclusive.
    ///
    /// Lock code acts on the result as on one server's key, so it must hold whatever the missing replies are. A key that
    /// is wrongly free tells a holder that its lock is lost. One that is wrongly held shows the value of an attempt that
    /// may still fail.
    pub fn of(inspect: &InspectTally, quorum: Quorum) -> Option<Self> {
        let mut replicas = Vec::new();
        let mut tokens = Vec::new();
        let mut foreign = Vec::new();
        for node in quorum.nodes() {
            match inspect.vote(node) {
                InspectVote::Held(Holder::Value(bytes), left) => match AdoptedRecord::parse(bytes) {
                    Some(record) => replicas.push(Replica { node, record, left: *left }),
                    None => tokens.push(bytes),
                },
                InspectVote::Held(_, left) => foreign.push(*left),
                // A quarantined member may have lost the holder's record, so it proves no more than a silent one.
                InspectVote::Free | InspectVote::Quarantined | InspectVote::Unknown => {}
            }
        }

        // Any two quorums overlap, and a member stores one value. So at most one holder is on a quorum, and no missing
        // reply can show another. A blocker is no vote for any of them.
        if let Some(state) = replicas.iter().find_map(|one| GrantState::of(&one.record, &replicas, quorum)) {
            return Some(Self::Adopted(state));
        }
        if let Some(token) = inspect.holder().filter(|holder| tokens.iter().any(|token| token == holder)) {
            return Some(Self::Token(Bytes::copy_from_slice(token), inspect.remaining()));
        }
        // The read does not tell readers apart. But these members refuse an adopted lock in any case.
        if foreign.len() >= quorum.needed() {
            return Some(Self::Foreign(left_on_quorum(foreign, quorum)));
        }

        // That no holder is visible on a quorum does not make the key free: its other records may be on the silent
        // members. Each possible holder must be missing from so many members that the rest are no quorum. Among tokens
        // and foreign keys, it is enough to rule out the most frequent. With none, this rules out an unseen holder.
        let most_tokens = tokens.iter().map(|one| tokens.iter().filter(|other| *other == one).count()).max();
        // A refill has written a key blocker in place of any holder's record, so that member does not count as lacking it.
        let blocked = replicas.iter().filter(|one| one.record.as_bytes() == KEY_BLOCKER.as_bytes()).count();
        let may_be_one_holders = most_tokens.unwrap_or(0).max(foreign.len()) + blocked;
        // `denying` also allows for a removed member that may have been a granter. The records of one adopted grant differ
        // in their ballots, and its blocker stands for it, so each grant is ruled out by its ID.
        let is_free = inspect.answered().len() >= may_be_one_holders + quorum.denying()
            && replicas.iter().all(|one| Self::rules_out(inspect, quorum, &one.record));
        is_free.then_some(Self::Free)
    }

    /// Whether the replies in `inspect` prove that the acquisition to which `record` belongs is not stored on a quorum.
    pub fn rules_out(inspect: &InspectTally, quorum: Quorum, record: &AdoptedRecord) -> bool {
        Self::lacking(inspect, quorum, record).len() >= quorum.denying()
    }

    /// Returns the latest record of each acquisition that may be held, and its time to live.
    ///
    /// The members that have it or lack it must be a quorum, so that one of them has taken part in any chosen proposal.
    /// A member with a blocker may have forgotten one.
    pub fn candidates(inspect: &InspectTally, quorum: Quorum) -> Vec<(AdoptedRecord, Duration)> {
        let stored = |node| match inspect.vote(node) {
            InspectVote::Held(Holder::Value(bytes), Some(left)) => Some((AdoptedRecord::parse(bytes)?, *left)),
            _ => None,
        };
        let mut records: Vec<_> = quorum.nodes().filter_map(stored).collect();
        records.retain(|(record, _)| !record.is_blocker());
        records.sort_by_key(|(record, left)| (record.grant().to_vec(), recency(record), *left));

        let grants = records.chunk_by(|(one, _), (other, _)| one.grant() == other.grant());
        let candidate = |replicas: &[(AdoptedRecord, Duration)]| {
            let latest = replicas.last()?;
            let lacking = Self::lacking(inspect, quorum, &latest.0).len();
            let may_be_held = lacking < quorum.denying() && replicas.len() + lacking >= quorum.needed();
            may_be_held.then(|| latest.clone())
        };
        grants.filter_map(candidate).collect()
    }

    /// Returns the members that are known to lack the acquisition to which `record` belongs.
    pub fn lacking(inspect: &InspectTally, quorum: Quorum, record: &AdoptedRecord) -> NodeSet {
        let may_be_same =
            |other: AdoptedRecord| other.grant() == record.grant() || other.as_bytes() == KEY_BLOCKER.as_bytes();
        let lacks = |node: &NodeId| match inspect.vote(*node) {
            InspectVote::Held(Holder::Value(bytes), _) => !AdoptedRecord::parse(bytes).is_some_and(may_be_same),
            InspectVote::Held(..) | InspectVote::Free => true,
            InspectVote::Quarantined | InspectVote::Unknown => false,
        };
        quorum.nodes().filter(lacks).collect()
    }

    /// Whether the replies in `inspect` already determine the key's state. While the primaries' records of one
    /// acquisition differ, the remaining replies are worth waiting for, since one more may show that a quorum agrees.
    pub fn is_conclusive(inspect: &InspectTally, quorum: Quorum) -> bool {
        match Self::of(inspect, quorum) {
            Some(Self::Adopted(state)) => state.latest_count() >= quorum.needed(),
            state => state.is_some(),
        }
    }
}

impl GrantState {
    /// Returns the state in which every member has `record`, for a proposal whose promise will verify that.
    pub fn assumed(record: &AdoptedRecord, left: Duration, quorum: Quorum) -> Self {
        let replicas = quorum.nodes().map(|node| Replica { node, record: record.clone(), left: Some(left) }).collect();
        Self { quorum, latest: record.clone(), replicas }
    }

    /// Collects from `all` the records of the same acquisition as `record`. Returns `None` if they are fewer than a
    /// quorum.
    fn of(record: &AdoptedRecord, all: &[Replica], quorum: Quorum) -> Option<Self> {
        let is_of_grant = |other: &&Replica| other.record.grant() == record.grant() && !other.record.is_blocker();
        let replicas: Vec<_> = all.iter().filter(is_of_grant).cloned().collect();
        let records = replicas.iter().map(|replica| &replica.record);
        let latest = records.max_by_key(|record| recency(record))?.clone();
        (replicas.len() >= quorum.needed()).then_some(Self { quorum, latest, replicas })
    }

    /// The record with the highest accepted Paxos ballot, on which the next proposal must build.
    pub const fn latest(&self) -> &AdoptedRecord {
        &self.latest
    }

    /// Returns the quorum that applied when the lock's records were read: the number of votes needed, and the primaries
    /// that were queried.
    pub const fn quorum(&self) -> Quorum {
        self.quorum
    }

    /// Whether a quorum has accepted the latest record (it is chosen, in Paxos terms). Only then may a reply to a
    /// client depend on it: until then the acquisition can be undone by deleting its records, or a later proposal can
    /// replace this one.
    pub fn is_chosen(&self) -> bool {
        self.latest.accepted() > 0 && self.latest_count() >= self.quorum.needed()
    }

    /// Whether no Paxos proposal for this lock is in flight: a quorum stores the latest record, with no higher ballot
    /// promised. A new proposal then preempts no other.
    pub fn is_idle(&self) -> bool {
        let equal = self.replicas.iter().filter(|replica| replica.record == self.latest).count();
        self.latest.promised() == self.latest.accepted() && equal >= self.quorum.needed()
    }

    /// Whether the lock may have been released: at least one primary's record is marked as released.
    pub fn shows_release(&self) -> bool {
        self.replicas.iter().any(|replica| replica.record.is_released())
    }

    /// Returns the values that a proposal in flight may yet put in place of the latest.
    pub fn other_values(&self) -> impl Iterator<Item = &[u8]> {
        self.replicas.iter().map(|replica| replica.record.value()).filter(|value| *value != self.latest.value())
    }

    /// Whether every member has a record of this acquisition, so that no delayed `SET` can still create one.
    pub fn is_everywhere(&self) -> bool {
        self.replicas.len() == self.quorum.total()
    }

    /// The time to live of the record's latest version, or `None` if it has no expiry. Once a quorum has accepted that
    /// version, this is how long a quorum keeps it. Until then it is the longest time that any primary shows, so that
    /// confirming the version never shortens the holder's lock.
    pub fn left(&self) -> Option<Duration> {
        let replicas = self.replicas.iter().filter(|replica| replica.record.version() == self.latest.version());
        let times = replicas.map(|replica| replica.left);
        if self.is_chosen() { left_on_quorum(times.collect(), self.quorum) } else { times.flatten().max() }
    }

    /// How long a quorum keeps a record of any version, or `None` if they have no expiry.
    pub fn kept_for(&self) -> Option<Duration> {
        left_on_quorum(self.replicas.iter().map(|replica| replica.left).collect(), self.quorum)
    }

    /// The Paxos ballot for the next proposal, high enough to preempt one in flight. Returns `None` if all ballot
    /// numbers are used up.
    pub fn next_ballot(&self) -> Option<u32> {
        let records = self.quorum.nodes().map(|node| self.expected_on(node));
        records.max_by_key(|record| record.promised())?.next_ballot()
    }

    /// The record that the next Paxos promise, a compare-and-set, expects to find on `node`. While no proposal is in
    /// flight, that is the latest record on every primary, so that neither of two concurrent proposers overwrites the
    /// other's promise.
    pub fn expected_on(&self, node: NodeId) -> &AdoptedRecord {
        let replica = self.replicas.iter().find(|replica| replica.node == node).filter(|_| !self.is_idle());
        replica.map_or(&self.latest, |replica| &replica.record)
    }

    /// Whether `node` has the latest version's value and expiry.
    pub fn is_current_on(&self, node: NodeId) -> bool {
        self.expected_on(node).version() == self.latest.version()
    }

    fn latest_count(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.record.accepted() == self.latest.accepted()).count()
    }
}

/// The order by which one record of a grant is its [latest](GrantState::latest).
fn recency(record: &AdoptedRecord) -> impl Ord + use<> {
    (record.accepted(), !record.is_released(), core::cmp::Reverse(record.promised()))
}

/// Given a key's time to live on each primary, returns how long a quorum will keep it. `None` means no expiry.
fn left_on_quorum(mut times: Vec<Option<Duration>>, quorum: Quorum) -> Option<Duration> {
    times.sort_unstable_by_key(|left| core::cmp::Reverse(left.unwrap_or(Duration::MAX)));
    times.get(quorum.needed() - 1).copied().flatten()
}

#[cfg(test)]
mod tests;
