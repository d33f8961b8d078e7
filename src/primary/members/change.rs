//! How the members change: which change comes next, and who of several operators has theirs. Pure.
//!
//! There is no state but what lies on the primaries. So a client that asks again, on any proxy, goes on where the last one
//! stopped. Each change must leave a quorum of members that vote while the newcomer waits for its own; only a set of one cannot
//! grow without a pause.
//!
//! Two that change a set at once must not both succeed: in a set of four, half could follow the one and half the other.
//! So a change is chosen before any member hears of it, as Paxos chooses a value: the proxy that drives a change asks each member
//! to *promise* that it listens to no lower ballot, takes up what the highest one has already proposed, and lets the
//! members *accept* it. What a majority has accepted is chosen, and no later ballot chooses anything else. Who dies on the way
//! leaves nothing that would have to be tidied up, and holds nobody up.
//!
//! What a member has promised and accepted stands beside its record, under `redlock-proxy:change`:
//! `1 <generation> <promised> <accepted> <record>`, the last two only behind a proposal. It is changed by compare-and-set, so
//! the rules are here and not in a script.
//!
//! Generations restart at 1 when a set is founded again, so a promise must not outlive its founding. It is deleted when a primary
//! without a marker is marked. Older versions left it behind, so it is also [checked](Promise::within) whenever it is read.

use std::fmt;

use bytes::Bytes;

use super::record::{Members, Name};

/// The version that stands first in a promise.
const VERSION: &str = "1";

/// What one generation changes: never more than one member comes, and never more than one goes. So any quorum before and
/// any quorum behind it share a primary that remembers, as long as who comes does not vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum MemberChange {
    Add(Name),
    Remove(Name),
    Replace { going: Name, coming: Name },
}

impl MemberChange {
    /// The next change on the way from `members` to the `wanted` names; `None` when these are the members. `votes` says of
    /// whom a vote can be had: who has none goes first, and its successor is worth more than one more beside it.
    pub fn next(members: &Members, wanted: &[Name], votes: impl Fn(&Name) -> bool) -> Option<Self> {
        let coming = wanted.iter().find(|name| !members.contains(name)).cloned();
        let leaving = || members.names().iter().filter(|name| !wanted.contains(name));
        let going = leaving().find(|name| !votes(name)).or_else(|| leaving().next()).cloned();
        match (coming, going) {
            // Who is alone has nobody to hand its memory to but who stands beside it.
            (Some(coming), Some(_)) if members.names().len() == 1 => Some(Self::Add(coming)),
            (Some(coming), Some(going)) => Some(Self::Replace { going, coming }),
            (Some(coming), None) => Some(Self::Add(coming)),
            (None, Some(going)) => Some(Self::Remove(going)),
            (None, None) => None,
        }
    }

    /// This change, and where it is a replacement its first half: the newcomer beside all others, who go later.
    pub fn ways(self) -> Vec<Self> {
        let half = match &self {
            Self::Replace { coming, .. } => Some(Self::Add(coming.clone())),
            Self::Add(_) | Self::Remove(_) => None,
        };
        std::iter::once(self).chain(half).collect()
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

/// What was found of a primary that is configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CandidateState {
    /// It cannot be reached.
    Away,
    /// It answers, and is no primary, or another set's.
    Unfit,
    /// It answers, and does not vote: it is none of the members, or waits.
    Silent,
    Votes,
}

/// What is to be done next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeStep {
    /// The members are those that are wanted, and vote.
    Done,
    /// Let the members choose this change; they are these then.
    Choose(MemberChange, Members),
    /// Ask again when these members vote.
    Wait(Vec<Name>),
    Blocked(Obstacle),
}

/// Why it cannot go on, until somebody does something about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// So many members vote here, and so many must.
    NoQuorum { voting: usize, needed: usize },
    /// The newcomer cannot be reached, or is none that could come.
    Newcomer(Name, CandidateState),
    /// No lock could be granted until the newcomer votes.
    Pause(MemberChange),
    /// More than nine members.
    TooMany,
}

impl ChangeStep {
    /// What leads from `members` to the `wanted` names. `state` says what was found of a configured primary.
    pub fn next(members: &Members, wanted: &[Name], state: impl Fn(&Name) -> Option<CandidateState>) -> Self {
        let votes = |name: &Name| state(name) == Some(CandidateState::Votes);
        let Some(change) = MemberChange::next(members, wanted, votes) else { return Self::last(members, votes) };
        // One newcomer at a time: it is worth something when it votes. Who is not wanted any more is not waited for.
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
        let found = change.coming().map(|name| (name, state(name).unwrap_or(CandidateState::Away)));
        if let Some((name, state @ (CandidateState::Away | CandidateState::Unfit))) = found {
            return Self::Blocked(Obstacle::Newcomer(name.clone(), state));
        }
        let goes_on = |next: &Members| next.names().iter().filter(|name| votes(name)).count() >= next.quorum().needed();
        let mut ways = change.clone().ways();
        if change.going().is_some_and(votes) {
            // Who is replaced and still votes does so until its successor does.
            ways.reverse();
        }
        let made: Vec<_> = ways.into_iter().filter_map(|way| members.after(&way).map(|next| (way, next))).collect();
        let chosen =
            made.iter().find(|(_, next)| goes_on(next)).or(made.first().filter(|_| members.names().len() == 1));
        match (chosen, made.first()) {
            (Some((change, next)), _) => Self::Choose(change.clone(), next.clone()),
            (None, Some((change, _))) => Self::Blocked(Obstacle::Pause(change.clone())),
            (None, None) => Self::Blocked(Obstacle::TooMany),
        }
    }

    /// Nobody has to come or go.
    fn last(members: &Members, votes: impl Fn(&Name) -> bool) -> Self {
        let silent: Vec<Name> = members.names().iter().filter(|name| !votes(name)).cloned().collect();
        if silent.is_empty() { Self::Done } else { Self::Wait(silent) }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoQuorum { voting, needed } => {
                write!(f, "only {voting} members vote, and {needed} must: start them, or wait until they vote again")
            }
            Self::Newcomer(name, CandidateState::Away) => write!(f, "{name} cannot be reached: start it first"),
            Self::Newcomer(name, _) => write!(f, "{name} is a replica, or belongs to another set"),
            Self::Pause(change) => {
                write!(
                    f,
                    "to {change} now would stop all locks until the newcomer votes: first replace who does not vote"
                )
            }
            Self::TooMany => f.write_str("a set has nine members at most"),
        }
    }
}

/// One try at a change. No two are equal: the driver's own number is random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BallotNumber {
    pub round: u32,
    pub driver: u64,
}

impl BallotNumber {
    /// Of the same driver, and higher than what it has met.
    #[must_use]
    pub fn above(self, met: Self) -> Self {
        Self { round: self.round.max(met.round).saturating_add(1), ..self }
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

/// What one member has promised and accepted for the generation behind its own.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Promise {
    generation: u64,
    promised: BallotNumber,
    accepted: Option<(BallotNumber, Members)>,
}

/// The member listens to this higher ballot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outbid(pub BallotNumber);

impl Promise {
    /// `None` for what no proxy of this version has written.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let mut words = text.splitn(5, ' ');
        let is_ours = words.next()? == VERSION;
        let (generation, promised) = (words.next()?.parse().ok()?, BallotNumber::parse(words.next()?)?);
        let accepted = match (words.next(), words.next()) {
            (None, None) => None,
            (ballot, members) => Some((BallotNumber::parse(ballot?)?, Members::parse(members?.as_bytes())?)),
        };
        let promise = Self { generation, promised, accepted };
        (is_ours && promise.encode() == value).then_some(promise)
    }

    /// The value as it is kept on the member.
    pub fn encode(&self) -> Bytes {
        let Self { generation, promised, accepted } = self;
        let mut value = format!("{VERSION} {generation} {promised}").into_bytes();
        if let Some((ballot, members)) = accepted {
            value.extend_from_slice(format!(" {ballot} ").as_bytes());
            value.extend_from_slice(&members.encode());
        }
        value.into()
    }

    /// The part of this promise that can belong to a set whose members are `current`; the rest is from an earlier founding.
    ///
    /// Only the next generation is ever negotiated, and only a single change is ever proposed. The promised ballot is kept
    /// when its proposal is dropped, since a driver of this founding may have raised it.
    pub fn within(self, current: &Members) -> Option<Self> {
        match self.generation.saturating_sub(current.generation()) {
            0 => Some(self),
            1 => Some(Self { accepted: self.accepted.filter(|(_, next)| current.leads_to(next)), ..self }),
            _ => None,
        }
    }

    /// What a member keeps that promises `ballot` for this generation, having kept `found`.
    pub fn after(found: Option<&Self>, generation: u64, ballot: BallotNumber) -> Result<Self, Outbid> {
        match found.filter(|found| found.generation >= generation) {
            None => Ok(Self { generation, promised: ballot, accepted: None }),
            Some(found) if found.generation == generation && found.promised <= ballot => {
                Ok(Self { promised: ballot, ..found.clone() })
            }
            Some(found) => Err(Outbid(found.promised)),
        }
    }

    /// What a member keeps that accepts these members, proposed by `ballot`, having kept `found`.
    pub fn accepting(found: Option<&Self>, members: &Members, ballot: BallotNumber) -> Result<Self, Outbid> {
        let promise = Self::after(found, members.generation(), ballot)?;
        Ok(Self { accepted: Some((ballot, members.clone())), ..promise })
    }

    /// What a member that has forgotten is to keep, given what the others keep: of the newest generation the highest promise,
    /// and the proposal of the highest ballot.
    pub fn merged(promises: impl IntoIterator<Item = Self>) -> Option<Self> {
        promises.into_iter().reduce(|one, other| {
            if one.generation != other.generation {
                return std::cmp::max_by_key(one, other, |promise| promise.generation);
            }
            let accepted = one.accepted.into_iter().chain(other.accepted).max_by_key(|(ballot, _)| *ballot);
            Self { generation: one.generation, promised: one.promised.max(other.promised), accepted }
        })
    }

    /// What has been accepted, and by which ballot.
    pub fn accepted(&self) -> Option<&(BallotNumber, Members)> {
        self.accepted.as_ref()
    }

    /// What must be proposed behind these promises of a majority: what the highest ballot has proposed before, since it may
    /// have been chosen. `None`: whatever one likes.
    pub fn proposed<'a>(promises: impl IntoIterator<Item = &'a Self>) -> Option<&'a Members> {
        let accepted = promises.into_iter().filter_map(Self::accepted);
        accepted.max_by_key(|(ballot, _)| *ballot).map(|(_, members)| members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<Name> {
        text.chars().map(|letter| Name::new(&letter.to_string()).expect("one word")).collect()
    }

    /// All changes on the way from one set to another, where these have a vote.
    fn changes(from: &str, to: &str, voting: &str) -> String {
        let mut members = Members::first(names(from)).expect("a set");
        let mut way = Vec::new();
        while let Some(change) = MemberChange::next(&members, &names(to), |name| voting.contains(name.as_str())) {
            let next = members.after(&change).expect("it can be made");
            assert!(members.leads_to(&next), "{change}");
            members = next;
            way.push(change.to_string());
            assert!(way.len() < 20, "no end: {way:?}");
        }
        assert_eq!(members.names(), Members::first(names(to)).expect("a set").names());
        way.join(", ")
    }

    #[test]
    fn one_member_changes_at_a_time_and_the_dead_go_first() {
        assert_eq!(changes("abc", "abc", "abc"), "");
        assert_eq!(changes("abc", "abd", "abc"), "replace c by d");
        assert_eq!(changes("abc", "abcde", "abc"), "add d, add e");
        assert_eq!(changes("abcde", "abc", "abcde"), "remove d, remove e");
        assert_eq!(changes("abcde", "abc", "abcd"), "remove e, remove d");
        assert_eq!(changes("abc", "ade", "ab"), "replace c by d, replace b by e");
        assert_eq!(changes("abc", "abde", "abc"), "replace c by d, add e");
        assert_eq!(changes("a", "b", "a"), "add b, remove a");
        assert_eq!(changes("ab", "cd", "ab"), "replace a by c, replace b by d");
    }

    #[test]
    fn every_set_can_become_every_other() {
        let all = "abcde";
        let subset = |mask: usize| -> String {
            all.chars().enumerate().filter(|(place, _)| mask >> place & 1 == 1).map(|(_, letter)| letter).collect()
        };
        for (from, to, voting) in (1..32).flat_map(|from| (1..32).map(move |to| (from, to, from ^ to & 0b1_0101))) {
            changes(&subset(from), &subset(to), &subset(voting));
        }
    }

    /// What `apply` does on the way, where the dead stay dead and newcomers vote when they have been waited for. Locks can be
    /// granted all the time.
    fn way(from: &str, to: &str, dead: &str) -> String {
        let mut members = Members::first(names(from)).expect("a set");
        let mut voting: Vec<Name> = names(from).into_iter().filter(|name| !dead.contains(name.as_str())).collect();
        let mut way = Vec::new();
        loop {
            assert!(way.len() < 30, "no end: {way:?}");
            let state = |name: &Name| {
                Some(match name {
                    name if dead.contains(name.as_str()) => CandidateState::Away,
                    name if voting.contains(name) => CandidateState::Votes,
                    _ => CandidateState::Silent,
                })
            };
            match ChangeStep::next(&members, &names(to), state) {
                ChangeStep::Choose(change, next) => {
                    way.push(change.to_string());
                    members = next;
                    voting.retain(|name| members.contains(name));
                    assert!(
                        members.names().len() == 2 && from.len() == 1 || voting.len() >= members.quorum().needed(),
                        "{from} {to} {dead}: {way:?}"
                    );
                }
                ChangeStep::Wait(waiting) => {
                    let alive: Vec<Name> = waiting.into_iter().filter(|name| !dead.contains(name.as_str())).collect();
                    if alive.is_empty() {
                        way.push("wait".to_owned());
                        return way.join(", ");
                    }
                    voting.extend(alive);
                }
                ChangeStep::Done => {
                    assert_eq!(members.names(), Members::first(names(to)).expect("a set").names());
                    return way.join(", ");
                }
                ChangeStep::Blocked(obstacle) => {
                    way.push(obstacle.to_string());
                    return way.join(", ");
                }
            }
        }
    }

    #[test]
    fn each_change_leaves_a_quorum_that_votes() {
        assert_eq!(way("abc", "abc", ""), "");
        assert_eq!(way("abc", "abd", "c"), "replace c by d");
        assert_eq!(way("abc", "abcde", ""), "add d, add e");
        assert_eq!(way("abc", "ade", ""), "add d, add e, remove b, remove c");
        assert_eq!(way("abc", "abd", ""), "add d, remove c");
        assert_eq!(way("abcde", "abc", ""), "remove d, remove e");
        // Replaced at once, the one that stays would be alone for a while.
        assert_eq!(way("ab", "ac", ""), "add c, remove b");
        assert_eq!(way("a", "abc", ""), "add b, add c");
    }

    #[test]
    fn what_cannot_go_on_says_why() {
        assert!(way("abc", "abcd", "c").contains("would stop all locks"));
        assert!(way("abc", "abd", "bc").starts_with("only 1 members vote, and 2 must"));
        assert!(way("abc", "abd", "cd").starts_with("d cannot be reached"));
        assert_eq!(way("abc", "abc", "c"), "wait");
    }

    #[test]
    fn apply_leads_from_every_set_to_every_other() {
        let subset = |mask: usize| -> String {
            "abcde".chars().enumerate().filter(|(place, _)| mask >> place & 1 == 1).map(|(_, letter)| letter).collect()
        };
        for (from, to) in (1..32).flat_map(|from| (1..32).map(move |to| (subset(from), subset(to)))) {
            let way = way(&from, &to, "");
            assert!(!way.contains("locks"), "{from} {to}: {way}");
        }
    }

    const LOW: BallotNumber = BallotNumber { round: 1, driver: 0xa };
    const HIGH: BallotNumber = BallotNumber { round: 1, driver: 0xb };

    fn members(text: &str) -> Members {
        Members::parse(text.as_bytes()).expect(text)
    }

    #[test]
    fn a_promise_is_one_line() {
        let promise = Promise::after(None, 2, LOW).expect("nothing is in its way");
        assert_eq!(promise.encode(), "1 2 1.000000000000000a");
        let accepted = Promise::accepting(Some(&promise), &members("1 2 a +b"), HIGH).expect("it is higher");
        assert_eq!(accepted.encode(), "1 2 1.000000000000000b 1.000000000000000b 1 2 a +b");
        for promise in [promise, accepted] {
            assert_eq!(Promise::parse(&promise.encode()), Some(promise));
        }
        for text in ["", "1 2", "2 2 1.000000000000000a", "1 2 1.a", "1 2 1.000000000000000a ", "1 2 x 1 2 a"] {
            assert_eq!(Promise::parse(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn merged_promises_keep_the_highest_of_each_part() {
        let accepted = Promise::accepting(None, &members("1 2 a +b"), LOW).expect("nothing is in its way");
        let promised = |generation| Promise::after(None, generation, HIGH).expect("nothing is in its way");
        assert_eq!(Promise::merged([promised(2), accepted.clone()]), Promise::after(Some(&accepted), 2, HIGH).ok());
        assert_eq!(Promise::merged([promised(3), accepted]), Some(promised(3)));
        assert_eq!(Promise::merged([]), None);
    }

    #[test]
    fn promises_of_an_earlier_founding_are_dropped() {
        let accepted = |text| Promise::accepting(None, &members(text), LOW).expect("nothing is in its way");
        let current = members("1 2 a b +c");
        for kept in ["1 2 a b +c", "1 3 a b", "1 3 a b c +d", "1 3 a c +d"] {
            assert_eq!(accepted(kept).within(&current), Some(accepted(kept)), "{kept}");
        }
        for foreign in ["1 3 a b c", "1 3 a b +c", "1 3 a", "1 3 a b d", "1 3 a b d +e", "1 3 a +d"] {
            assert_eq!(accepted(foreign).within(&current), Promise::after(None, 3, LOW).ok(), "{foreign}");
        }
        assert_eq!(accepted("1 4 a b").within(&current), None);
    }

    #[test]
    fn a_member_listens_to_no_lower_ballot() {
        let promise = Promise::after(None, 2, HIGH).expect("nothing is in its way");
        assert_eq!(Promise::after(Some(&promise), 2, LOW), Err(Outbid(HIGH)));
        assert_eq!(Promise::accepting(Some(&promise), &members("1 2 a"), LOW), Err(Outbid(HIGH)));
        assert!(Promise::after(Some(&promise), 2, LOW.above(HIGH)).is_ok());
        // What was promised for one generation says nothing of the next, but something of those before.
        assert!(Promise::after(Some(&promise), 3, LOW).is_ok());
        assert_eq!(Promise::after(Some(&promise), 1, HIGH), Err(Outbid(HIGH)));
    }

    #[test]
    fn what_may_have_been_chosen_is_proposed_again() {
        let accepted = |text, ballot| Promise::accepting(None, &members(text), ballot).expect("nothing is in its way");
        let (first, second) = (accepted("1 2 a +b", LOW), accepted("1 2 a +c", HIGH));
        let silent = Promise::after(None, 2, LOW).expect("nothing is in its way");
        assert_eq!(Promise::proposed([&silent]), None);
        assert_eq!(Promise::proposed([&first, &silent]), Some(&members("1 2 a +b")));
        assert_eq!(Promise::proposed([&first, &second, &silent]), Some(&members("1 2 a +c")));
        // A further promise keeps what was accepted before.
        let later = Promise::after(Some(&first), 2, HIGH.above(HIGH)).expect("it is higher");
        assert_eq!(Promise::proposed([&later]), Some(&members("1 2 a +b")));
    }
}
