//! Membership changes: planning the next change, and choosing between concurrent ones by Paxos. No I/O.
//!
//! All state is stored on the primaries, so a client that retries, on any proxy, continues where the last attempt
//! stopped. Each change must leave a quorum of voting members while the newcomer is quarantined. Only a set of one
//! cannot grow without a pause in service.
//!
//! Two concurrent changes must not both succeed: in a set of four, half could follow each. So a change is chosen by
//! single-decree Paxos before any member's record is updated. The proposer asks each member to *promise* to reject
//! lower ballots, adopts the accepted proposal with the highest ballot if there is one, and asks the members to
//! *accept* it. A proposal accepted by a majority is chosen, and no later ballot can choose another. A proposer that
//! crashes leaves nothing to clean up and blocks no other proposer.
//!
//! Each member's acceptor state is stored next to its record, under `redlock-proxy:change`:
//! `1 <generation> <promised> <accepted> <record>`. The last two fields are present only once a proposal was accepted.
//! The value is updated by compare-and-set, so the acceptor's rules are here and not in a script.
//!
//! Generations restart at 1 when a set is founded again, so a promise must not outlive its founding. It is deleted when
//! a primary without a marker is marked. A stored one may be older than that, so it is also
//! [checked](Promise::within) whenever it is read.
//!
//! If promises are lost and not refilled, two lists can get the same generation. The one on a quorum of members with
//! intact data wins. Two interleavings remain unsafe:
//!
//! - All primaries of an outdated list lose their data together, and a proxy that knows only that list founds a second
//!   set. It may restore that list for `members_memory_ms`.
//! - Two primaries are removed concurrently from a set of even size, and half of the primaries lose their data before
//!   the first removal takes effect.
//!
//! # Why a change keeps locks exclusive
//!
//! A change adds one member, removes one, or does both, and voids the rounds in flight. Every new quorum then has a
//! granter of each earlier validity, or has the added member. That member counts as having lost its data, and its
//! recovery begins only once the previous members can form no quorum.
//!
//! After two changes, quorums need not overlap. So the next change waits until no proxy can restore the previous list,
//! and that list's locks have expired or been copied. Until then, a refill reads enough members of both lists.
//!
//! # The waits
//!
//! Each proxy times these separately. The ten minutes are `members_memory_ms`.
//!
//! - An added member's first vote waits for its refill, or else `max_ttl_ms`.
//! - A one-step replacement's first vote waits for ten minutes, then its refill.
//! - So does the newest member's vote, if it lost its data before a running proxy saw it join.
//! - A change after an addition waits for ten minutes, and the new member's vote.
//! - A change after a removal waits for ten minutes or `max_ttl_ms`, whichever is longer.
//! - A change through a proxy that missed the previous change waits as after a removal, counted from that proxy's
//!   start.
//!
//! # The stored ballot
//!
//! A ballot is `<round>.<proposer>`, where the proposer is 16 hex digits. The accepted record has no `=`.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use super::record::{Members, Name};

/// The format version, which is the first field of a member's stored Paxos state.
const VERSION: &str = "1";

const DOWN: &str = "is down: `redlock-proxy primaries` shows why";
const UNFIT: &str = "is a replica, or belongs to another set";

/// One change to a set's membership: at most one member joins and at most one leaves. Any quorum before the change and
/// any quorum after it therefore share a primary, as long as the joining member does not vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum MemberChange {
    Add(Name),
    Remove(Name),
    Replace { going: Name, coming: Name },
}

impl MemberChange {
    /// Returns the next change from `members` towards the `wanted` names, or `None` if they are already equal.
    ///
    /// `votes` says whether a member currently votes. Members that do not vote leave first, and replacing one is
    /// preferred to adding a member next to it.
    pub fn next(members: &Members, wanted: &[Name], votes: impl Fn(&Name) -> bool) -> Option<Self> {
        let coming = wanted.iter().find(|name| !members.contains(name)).cloned();
        let leaving = || members.names().iter().filter(|name| !wanted.contains(name));
        let going = leaving().find(|name| !votes(name)).or_else(|| leaving().next()).cloned();
        match (coming, going) {
            // A sole member cannot be replaced directly: it has to stay until the newcomer has its locks.
            (Some(coming), Some(_)) if members.names().len() == 1 => Some(Self::Add(coming)),
            (Some(coming), Some(going)) => Some(Self::Replace { going, coming }),
            (Some(coming), None) => Some(Self::Add(coming)),
            (None, Some(going)) => Some(Self::Remove(going)),
            (None, None) => None,
        }
    }

    pub fn coming(&self) -> Option<&Name> {
        match self {
            Self::Add(coming) | Self::Replace { coming, .. } => Some(coming),
            Self::Remove(_) => None,
        }
    }

    pub fn going(&self) -> Option<&Name> {
        match self {
            Self::Remove(going) | Self::Replace { going, .. } => Some(going),
            Self::Add(_) => None,
        }
    }
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(coming) => write!(f, "add {coming}"),
            Self::Remove(going) => write!(f, "remove {going}"),
            Self::Replace { going, coming } => write!(f, "replace {going} by {coming}"),
        }
    }
}

/// The observed state of a configured primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CandidateState {
    Unreachable,
    /// The primary is reachable but cannot become a member, because it is a replica or belongs to another set.
    Unfit,
    /// The primary is reachable but does not vote: it is not a member, or is still waiting, for example in quarantine.
    Silent,
    Votes,
}

/// The next step of a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeStep {
    /// The membership change is complete: the set has the wanted members, and all of them vote.
    Done,
    /// Propose this change, which results in these members.
    Choose(MemberChange, Members),
    /// Wait until these members vote, and then plan the next step.
    Wait(Vec<Name>),
    Blocked(Obstacle),
}

/// Why a membership change cannot continue without an operator's intervention.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("only {voting} members vote, and {needed} must: start them, or wait until they vote again")]
    NoQuorum { voting: usize, needed: usize },
    #[error("{0} {why}", why = if *.1 == CandidateState::Unreachable { DOWN } else { UNFIT })]
    Newcomer(Name, CandidateState),
    #[error("to {0} now would stop all locks until the newcomer votes: first replace who does not vote")]
    Pause(MemberChange),
    #[error("a set has nine members at most")]
    TooMany,
}

impl ChangeStep {
    /// Returns the next step from `members` towards the `wanted` names. `state` returns the observed state of a
    /// primary, or `None` if it is not configured.
    pub fn next(members: &Members, wanted: &[Name], state: impl Fn(&Name) -> Option<CandidateState>) -> Self {
        let votes = |name: &Name| state(name) == Some(CandidateState::Votes);
        let Some(change) = MemberChange::next(members, wanted, votes) else {
            let silent: Vec<Name> = members.names().iter().filter(|name| !votes(name)).cloned().collect();
            return if silent.is_empty() { Self::Done } else { Self::Wait(silent) };
        };

        // One newcomer at a time, since it only helps once it votes. Do not wait for one that is no longer wanted.
        let waiting = members.names().iter().find(|name| {
            members.is_newcomer(name) && wanted.contains(name) && state(name) == Some(CandidateState::Silent)
        });
        if let Some(newcomer) = waiting {
            return Self::Wait(vec![newcomer.clone()]);
        }

        let (voting, needed) = (members.names().iter().filter(|name| votes(name)).count(), members.quorum().needed());
        if voting < needed {
            return Self::Blocked(Obstacle::NoQuorum { voting, needed });
        }

        let found = change.coming().map(|name| (name, state(name).unwrap_or(CandidateState::Unreachable)));
        if let Some((name, state @ (CandidateState::Unreachable | CandidateState::Unfit))) = found {
            return Self::Blocked(Obstacle::Newcomer(name.clone(), state));
        }

        let keeps_quorum =
            |next: &Members| next.names().iter().filter(|name| votes(name)).count() >= next.quorum().needed();
        // A replacement may begin with the addition alone.
        let addition = change.going().and(change.coming()).cloned().map(MemberChange::Add);
        let mut alternatives = [Some(change.clone()), addition];
        if change.going().is_some_and(votes) {
            // Prefer adding first, so that the outgoing member keeps voting until its successor does.
            alternatives.reverse();
        }

        let made: Vec<_> =
            alternatives.into_iter().flatten().filter_map(|it| members.after(&it).map(|next| (it, next))).collect();
        let chosen =
            made.iter().find(|(_, next)| keeps_quorum(next)).or(made.first().filter(|_| members.names().len() == 1));
        match (chosen, made.first()) {
            (Some((change, next)), _) => Self::Choose(change.clone(), next.clone()),
            (None, Some((change, _))) => Self::Blocked(Obstacle::Pause(change.clone())),
            (None, None) => Self::Blocked(Obstacle::TooMany),
        }
    }
}

/// A Paxos ballot number. `driver` is the proposer's random id, which makes ballots unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BallotNumber {
    pub round: u32,
    pub driver: u64,
}

impl BallotNumber {
    /// Returns a Paxos ballot of the same proposer that is higher than both this one and `other`.
    #[must_use]
    pub fn above(self, other: Self) -> Self {
        Self { round: self.round.max(other.round).saturating_add(1), ..self }
    }

    fn parse(word: &str) -> Option<Self> {
        let (round, driver) = word.split_once('.')?;
        Some(Self { round: round.parse().ok()?, driver: u64::from_str_radix(driver, 16).ok()? })
    }
}

impl fmt::Display for BallotNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:016x}", self.round, self.driver)
    }
}

/// A member's Paxos acceptor state for the next membership change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Promise {
    generation: u64,
    promised: BallotNumber,
    accepted: Option<(BallotNumber, Members)>,
}

/// A member's rejection of a Paxos request, because it has already promised this ballot, which takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outbid(pub BallotNumber);

impl Promise {
    /// Parses a stored value. Returns `None` if no proxy of this version could have written it.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let text = core::str::from_utf8(value).ok()?;
        let mut words = text.splitn(5, ' ');
        let is_known_version = words.next()? == VERSION;
        let generation = words.next()?.parse().ok()?;
        let promised = BallotNumber::parse(words.next()?)?;
        let accepted = match (words.next(), words.next()) {
            (None, None) => None,
            (ballot, members) => Some((BallotNumber::parse(ballot?)?, Members::parse(members?.as_bytes())?)),
        };
        let promise = Self { generation, promised, accepted };
        (is_known_version && promise.encode() == value).then_some(promise)
    }

    /// Encodes the value that is stored on the member.
    pub fn encode(&self) -> Bytes {
        let Self { generation, promised, accepted } = self;
        let mut value = format!("{VERSION} {generation} {promised}").into_bytes();
        if let Some((ballot, members)) = accepted {
            value.extend_from_slice(format!(" {ballot} ").as_bytes());
            value.extend_from_slice(&members.encode());
        }
        value.into()
    }

    /// Drops the parts of a member's stored Paxos state that are left over from an earlier set on the same servers.
    /// `current` is the present membership. Returns `None` if nothing remains.
    ///
    /// Only the next membership is ever negotiated, and only with a single change, so anything else is a leftover. The
    /// promised ballot is kept when its proposal is dropped, since a proposer of the current set may have raised it.
    pub fn within(self, current: &Members) -> Option<Self> {
        match self.generation.saturating_sub(current.generation()) {
            0 => Some(self),
            1 => Some(Self { accepted: self.accepted.filter(|(_, next)| current.leads_to(next)), ..self }),
            _ => None,
        }
    }

    /// Paxos phase 1: returns the state that follows `found` when a member promises `ballot` for `generation`.
    pub fn after(found: Option<&Self>, generation: u64, ballot: BallotNumber) -> Result<Self, Outbid> {
        match found.filter(|found| found.generation >= generation) {
            None => Ok(Self { generation, promised: ballot, accepted: None }),
            Some(found) if found.generation == generation && found.promised <= ballot => {
                Ok(Self { promised: ballot, ..found.clone() })
            }
            Some(found) => Err(Outbid(found.promised)),
        }
    }

    /// Paxos phase 2: returns the state that follows `found` when a member accepts `members` under `ballot`.
    pub fn accepting(found: Option<&Self>, members: &Members, ballot: BallotNumber) -> Result<Self, Outbid> {
        let promise = Self::after(found, members.generation(), ballot)?;
        Ok(Self { accepted: Some((ballot, members.clone())), ..promise })
    }

    /// Merges the other members' states for one that has lost its own: the highest ballots of the newest generation.
    pub fn merged(promises: impl IntoIterator<Item = Self>) -> Option<Self> {
        promises.into_iter().reduce(|one, other| {
            if one.generation != other.generation {
                return core::cmp::max_by_key(one, other, |promise| promise.generation);
            }
            let accepted = one.accepted.into_iter().chain(other.accepted).max_by_key(|(ballot, _)| *ballot);
            Self { generation: one.generation, promised: one.promised.max(other.promised), accepted }
        })
    }

    pub fn accepted(&self) -> Option<&(BallotNumber, Members)> {
        self.accepted.as_ref()
    }

    /// Given the promises of a majority, returns the value that must be proposed: the accepted one with the highest
    /// ballot, since it may have been chosen. Returns `None` if the proposer is free to choose.
    pub fn proposed<'a>(promises: impl IntoIterator<Item = &'a Self>) -> Option<&'a Members> {
        let accepted = promises.into_iter().filter_map(Self::accepted);
        accepted.max_by_key(|(ballot, _)| *ballot).map(|(_, members)| members)
    }
}

#[cfg(test)]
mod tests;
