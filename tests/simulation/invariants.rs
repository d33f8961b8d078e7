//! The invariants of the primaries' contents, checked after every command that a primary runs.
//!
//! The [checker](super::checker) judges replies, so it sees a fault only if a client happens to meet it. These checks
//! ask what a client *could* get now:
//!
//! - While a client may rely on a lock, no rival can get a quorum. Readers and permits are locks like any other here.
//! - A token whose release answered 1 is never on a quorum again, nor is a token that it took over.
//! - No quorum can issue a lower fencing token than the last, unless the counters that knew it are out of reach.

use std::collections::HashMap;

use redlock_locks::lock::{AdoptedRecord, KEY_BLOCKER, Token};
use redlock_locks::primary::members::Members;

use super::checker::Claim;
use super::history::label;
use super::network::State;
use super::primary::{Micros, Primary};

/// Identifies a grant, whatever the ballots in its record.
type GrantId = Box<[u8]>;

fn id(token: &Token) -> GrantId {
    Token::grant_in(token.as_bytes()).into()
}

/// The grants that have ended, and what may excuse their records.
#[derive(Debug, Default)]
pub(super) struct Endings {
    grants: HashMap<GrantId, Ending>,
}

#[derive(Debug, Default)]
struct Ending {
    /// When its release, or the take-over that replaced it, was requested.
    began: Option<Micros>,
    /// Whether a release has answered 1.
    is_final: bool,
    /// The grants that it took over.
    replaced: Vec<GrantId>,
    /// When its `SET` or a refill last wrote it.
    written: Micros,
}

impl Endings {
    pub(super) fn release_asked(&mut self, now: Micros, token: &Token) {
        self.grants.entry(id(token)).or_default().began.get_or_insert(now);
    }

    /// Records that `token`, which was requested at `asked`, has taken `previous` over.
    pub(super) fn replaced(&mut self, asked: Micros, previous: &Token, token: &Token) {
        self.release_asked(asked, previous);
        self.grants.entry(id(token)).or_default().replaced.push(id(previous));
    }

    pub(super) fn released(&mut self, token: &Token) {
        let mut open = vec![id(token)];
        while let Some(grant) = open.pop() {
            let ending = self.grants.entry(grant).or_default();
            ending.is_final = true;
            open.append(&mut ending.replaced);
        }
    }

    /// Records one of the two writes that no proxy can guard, as docs/protocol.md explains: a `SET` that the network
    /// has delayed, and a refill's copy of a record that a release has missed.
    pub(super) fn written_unguarded(&mut self, now: Micros, token: &Token) {
        self.grants.entry(id(token)).or_default().written = now;
    }

    /// Whether `token` must not be on a quorum, given the time of the last data loss.
    fn is_gone(&self, token: &Token, lost_at: Option<Micros>) -> bool {
        let ending = self.grants.get(Token::grant_in(token.as_bytes()));
        ending.is_some_and(|it| it.is_final && it.began > lost_at.max(Some(it.written)))
    }
}

/// The last fencing token of a lock.
#[derive(Debug, Clone)]
pub(super) struct Issued {
    number: u64,
    asked: Micros,
    /// The voting primaries whose counters had reached it at the grant.
    known_to: Vec<usize>,
}

impl State {
    pub(super) fn fence_issued(&mut self, key: usize, number: u64, asked: Micros) {
        let knows = |primary: &Primary| primary.may_vote() && primary.counter(key) >= number;
        let known_to = (0..self.primaries.len()).filter(|it| knows(&self.primaries[*it])).collect();
        self.issued[key] = Some(Issued { number, asked, known_to });
    }

    pub(super) fn check_all_invariants(&mut self, step: &str) {
        (0..self.plan.all_keys()).for_each(|key| self.check_invariants(key, step));
    }

    /// Checks the lock with this index. `step` describes what has just happened.
    pub(super) fn check_invariants(&mut self, key: usize, step: &str) {
        if !self.checks_invariants || self.checker.violation.is_some() {
            return;
        }
        let broken = self.unprotected(key).or_else(|| self.revived(key)).or_else(|| self.fence_forgotten(key));
        if let Some((claim, what)) = broken {
            self.checker.violate(claim, key, format!("after `{step}`, {what}"));
        }
    }

    /// Compares expiry times, so a record that will expire too early is found when it is written.
    fn unprotected(&self, key: usize) -> Option<(Claim, String)> {
        self.checker.reliances(self.now, key).find_map(|(token, until)| {
            let is_open = |primary: &Primary| !primary.holders(key, until - 1).any(|found| stands_for(found, token));
            let voters = self.quorum_of(is_open, Primary::may_vote)?;
            let left_us = until - self.now;
            let what = format!("a rival can get {voters:?} while {} is valid for {left_us} us", label(token));
            Some((Claim::Exclusion, what))
        })
    }

    fn revived(&self, key: usize) -> Option<(Claim, String)> {
        let lost_at = self.primaries.iter().filter_map(|it| it.lost_data_at.max(it.distrusted_at)).max();
        let records = self.primaries.iter().flat_map(|primary| primary.holders(key, self.now));
        records.filter(|token| self.checker.endings.is_gone(token, lost_at)).find_map(|token| {
            let has_it = |primary: &Primary| primary.holders(key, self.now).any(|found| is_live_copy(found, token));
            let holders = self.quorum_of(has_it, Primary::is_marked)?;
            Some((Claim::ReleasedIsGone, format!("{} is on {holders:?} although it was released", label(token))))
        })
    }

    fn fence_forgotten(&self, key: usize) -> Option<(Claim, String)> {
        let Issued { number, asked, ref known_to } = *self.issued[key].as_ref()?;
        let is_intact = |primary: &Primary| primary.lost_data_at < Some(asked);
        let knows = |primary: &Primary| primary.counter(key) >= number;
        let could_know = |primary: &Primary| is_intact(primary) || primary.calm_at > primary.lost_data_at;
        let behind = self.quorum_of(|primary| !knows(primary) && could_know(primary), Primary::may_vote)?;
        let members = self.primaries[behind[0]].members();
        let has_stayed = |it: &Primary| is_intact(it) && it.marked_at < Some(asked) && it.members() == members;
        let survivor =
            known_to.iter().find(|it| has_stayed(&self.primaries[**it]) && self.primaries[**it].may_vote())?;
        Some((Claim::FenceOrder, format!("{behind:?} vote without the fencing counter that {survivor} has")))
    }

    /// Returns primaries that `fit`, are `eligible`, and form a majority of the members that they all list.
    fn quorum_of(&self, fits: impl Fn(&Primary) -> bool, eligible: fn(&Primary) -> bool) -> Option<Vec<usize>> {
        // Every set here has at least two members, and this spares most steps the parsing below.
        self.primaries.iter().filter(|primary| fits(primary)).nth(1)?;
        let fitting = (0..self.primaries.len()).filter(|index| fits(&self.primaries[*index]));
        if self.plan.memory_loss.is_none() {
            return Some(fitting.collect::<Vec<_>>()).filter(|all| all.len() >= self.plan.quorum.needed());
        }
        let listed: Vec<(usize, Members)> = fitting
            .filter(|index| eligible(&self.primaries[*index]))
            .filter_map(|index| Some((index, self.primaries[index].members()?)))
            .collect();
        listed.iter().find_map(|(_, members)| {
            let same: Vec<usize> = listed.iter().filter(|it| it.1 == *members).map(|it| it.0).collect();
            (same.len() >= members.quorum().needed()).then_some(same)
        })
    }
}

/// Whether the record `found` refuses rivals on behalf of the holder of `token`. Another reader's record does not,
/// since that reader may leave at any time.
fn stands_for(found: &Token, token: &Token) -> bool {
    let owner = |token| Token::owner_in(Token::as_bytes(token)).filter(|_| !Token::is_shared(token));
    is_same_grant(found, token)
        || found.as_bytes() == KEY_BLOCKER.as_bytes()
        || owner(token).is_some() && owner(token) == owner(found)
}

fn is_live_copy(found: &Token, token: &Token) -> bool {
    is_same_grant(found, token) && !AdoptedRecord::marks_release(found.as_bytes())
}

fn is_same_grant(one: &Token, other: &Token) -> bool {
    Token::grant_in(one.as_bytes()) == Token::grant_in(other.as_bytes())
}
