//! Judges a world by its clients' requests and replies, against the promises of docs/guarantees.md.

use std::ops::RangeInclusive;

use super::client::{Hold, Kind, Reply, Request};
use super::setup::Setup;
use super::workload::LONG_WAIT;
use crate::history::seconds;
use crate::permits;
use crate::primary::Micros;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Oracle {
    /// Only readers hold a key together.
    Exclusion,
    /// No request gets an error, and no long wait expires.
    Served,
    /// A request gets null only if, at some moment while it ran, another client held the lock or was being granted it,
    /// an earlier waiter was queued for it, or lasting records blocked every quorum.
    TrueNull,
    /// No waiter is overtaken by a request that reached any proxy more than 50 ms + 2 R later.
    Order,
    /// A lock does not stay free for long while a client waits.
    Progress,
    /// A queue needs about one attempt for each grant.
    Attempts,
}

pub(super) struct Finding {
    pub(super) what: String,
    /// The part of the history that shows it.
    pub(super) period: RangeInclusive<Micros>,
}

/// Returns each oracle's first finding.
pub(super) fn judge(
    setup: &Setup,
    requests: &[Request],
    attempts: Option<usize>,
) -> impl Iterator<Item = (Oracle, Finding)> {
    let mut findings = vec![
        (Oracle::Exclusion, second_holder(requests)),
        (Oracle::Served, unserved(requests)),
        (Oracle::Progress, stall(setup, requests)),
    ];
    if !setup.has_faults {
        findings.push((Oracle::TrueNull, false_null(setup, requests)));
        findings.push((Oracle::Order, overtaking(setup, requests)));
        findings.push((Oracle::Attempts, attempts.and_then(|attempts| wasted_attempts(requests, attempts))));
    }
    findings.into_iter().filter_map(|(oracle, finding)| Some((oracle, finding?)))
}

fn second_holder(requests: &[Request]) -> Option<Finding> {
    grants(requests).find_map(|(first, hold)| {
        let (second, _) = grants(requests).find(|(second, other)| {
            first.conflicts_with(second)
                && intersect(&hold.keys, &other.keys)
                && (first.answered..hold.release_sent).contains(&second.answered)
        })?;
        Some(Finding { what: format!("{second} holds beside {first}"), period: hold.started..=second.answered })
    })
}

fn unserved(requests: &[Request]) -> Option<Finding> {
    let request = requests.iter().find(|request| match request.reply {
        Reply::Granted(_) => false,
        Reply::Null => request.wait == LONG_WAIT,
        Reply::Error(_) => true,
    })?;
    Some(Finding { what: format!("{request} was not served"), period: request.asked..=request.answered })
}

fn false_null(setup: &Setup, requests: &[Request]) -> Option<Finding> {
    let mut nulls = requests.iter().filter(|request| matches!(request.reply, Reply::Null));
    let null =
        nulls.find(|null| !(setup.is_blocked() || met_holder(null, requests) || met_waiter(setup, null, requests)))?;
    let period = null.asked.saturating_sub(setup.round_trip())..=null.answered;
    Some(Finding { what: format!("{null} met no holder and no earlier waiter"), period })
}

fn met_holder(null: &Request, requests: &[Request]) -> bool {
    let was_held = |key: usize| {
        grants(requests).any(|(rival, hold)| {
            null.conflicts_with(rival)
                && hold.keys.contains(&key)
                && null.ran_within(hold.started, hold.release_answered)
        })
    };
    if null.kind == Kind::Permit {
        (1..=permits::COUNT).all(|permit| was_held(permits::LOCK + permit))
    } else {
        null.keys.iter().copied().any(was_held)
    }
}

fn met_waiter(setup: &Setup, null: &Request, requests: &[Request]) -> bool {
    waiters(requests).any(|waiter| {
        // Order is defined only up to the tolerance, and other proxies learn of a departure a round trip later.
        !std::ptr::eq(waiter, null)
            && intersect(waiter.keys, null.keys)
            && waiter.asked <= null.asked + setup.tolerance()
            && null.ran_within(waiter.asked, waiter.answered + setup.round_trip())
    })
}

fn overtaking(setup: &Setup, requests: &[Request]) -> Option<Finding> {
    grants(requests).find_map(|(later, hold)| {
        let mut passed = waiters(requests).filter(|waiter| {
            later.conflicts_with(waiter)
                && later.asked > waiter.asked + setup.tolerance()
                && later.answered < waiter.wait_end()
        });
        // A waiter is not overtaken if a permit is left for it.
        let others = grants(requests)
            .filter(|(other, hold)| other.answered < later.answered && later.answered < hold.release_sent);
        let waiter = passed.nth(later.capacity().saturating_sub(1 + others.count()))?;
        let period = hold.started.saturating_sub(2 * setup.round_trip())..=later.answered;
        Some(Finding { what: format!("{later} overtook {waiter}"), period })
    })
}

/// Finds a long period without a successful attempt, in which a client waits and a permit or every lock is free. One
/// free key is not enough, because its first waiter may need another.
fn stall(setup: &Setup, requests: &[Request]) -> Option<Finding> {
    // Without faults, this allows for a split vote but not for polling.
    let limit = 12 * setup.round_trip() + if setup.has_faults { 3_000_000 } else { 100_000 };
    waiters(requests).find_map(|waiter| {
        let holds = || grants(requests).map(|(_, hold)| hold.started..hold.release_answered);
        let changes = holds().flat_map(|hold| [hold.start, hold.end]).chain([waiter.asked]);
        changes.filter(|from| (waiter.asked..waiter.wait_end()).contains(from)).find_map(|from| {
            let until =
                holds().map(|hold| hold.start).filter(|start| *start > from).fold(waiter.wait_end(), Micros::min);
            (until - from > limit && holds().filter(|hold| hold.contains(&from)).count() < waiter.capacity()).then(
                || Finding {
                    what: format!(
                        "the lock was free for {} from {}, beside {waiter}",
                        seconds(until - from),
                        seconds(from)
                    ),
                    period: from.saturating_sub(setup.round_trip())..=until,
                },
            )
        })
    })
}

/// Attempts and grants are both counted for each key.
fn wasted_attempts(requests: &[Request], attempts: usize) -> Option<Finding> {
    let granted: usize = grants(requests).map(|(_, hold)| hold.keys.len()).sum();
    let from = grants(requests).map(|(_, hold)| hold.release_sent).min()?;
    // A waiter that several holders block, on different keys or as readers, tries after the release of each.
    let has_joint_holders = requests.iter().any(|request| request.keys.len() > 1 || request.kind == Kind::Shared);
    (attempts > if has_joint_holders { 2 * granted } else { granted * 3 / 2 })
        .then(|| Finding { what: format!("{attempts} attempts for {granted} grants"), period: from..=Micros::MAX })
}

fn grants(requests: &[Request]) -> impl Iterator<Item = (&Request, &Hold)> {
    requests.iter().filter_map(|request| match &request.reply {
        Reply::Granted(hold) => Some((request, hold)),
        _ => None,
    })
}

fn waiters(requests: &[Request]) -> impl Iterator<Item = &Request> {
    requests.iter().filter(|request| request.wait > 0)
}

fn intersect(keys: &[usize], others: &[usize]) -> bool {
    keys.iter().any(|key| others.contains(key))
}

impl Request {
    fn capacity(&self) -> usize {
        if self.kind == Kind::Permit { permits::COUNT } else { 1 }
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        let are_readers = self.kind.lock_kind().is_shared() && other.kind.lock_kind().is_shared();
        !std::ptr::eq(self, other) && intersect(self.keys, other.keys) && !are_readers
    }

    fn ran_within(&self, from: Micros, until: Micros) -> bool {
        from <= self.answered && self.asked < until
    }

    /// A waiter leaves the queue at its deadline, even if its reply is still pending.
    fn wait_end(&self) -> Micros {
        self.answered.min(self.asked + self.wait)
    }
}
