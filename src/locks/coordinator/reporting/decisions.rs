//! Debug logging of decisions: one line per attempt, extension and release, with the verdict and each primary's vote,
//! and one line at the start and at the end of each wait.
//!
//! Nothing is collected unless debug logging is enabled. Tokens are secret and never logged; only their owner part is.

use std::fmt::Write;

use crate::coordinator::acquire::KeyAttempt;
use crate::coordinator::keeping::extend::Extending;
use crate::coordinator::waiting::Waited;

use crate::coordinator::{AcquireRequest, Coordinator, NoQuorum, ValidityWindow};
use crate::lock::{
    AcquireVerdict, ExtendVerdict, Moment, NodeId, NodeSet, ReleaseTally, ReleaseVerdict, Resource, Token,
};
use crate::log::text;
use crate::primary::{NoVoteReasons, SingleRound};

const LOG_TARGET: &str = "redlock_proxy::coordinator::decisions";

impl Coordinator {
    /// Logs the verdict of an attempt, one line per key.
    pub(crate) fn log_attempt<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a KeyAttempt>,
        token: &Token,
        verdict: AcquireVerdict,
    ) {
        if !tracing::enabled!(target: LOG_TARGET, tracing::Level::DEBUG) {
            return;
        }
        for key in keys {
            let round = &key.round;
            let owner = owner_of(token);
            let (_, reasons) = round.report();
            tracing::debug!(
                target: LOG_TARGET, key = text(key.resource.as_bytes()),
                owner,
                ttl_ms = round.window.ttl.as_millis(),
                verdict = match verdict {
                    AcquireVerdict::Granted if round.took_over() => "taken over",
                    AcquireVerdict::Granted => "granted",
                    AcquireVerdict::TooLate => "too late",
                    AcquireVerdict::Held => "held",
                    AcquireVerdict::NoQuorum => "no quorum",
                    AcquireVerdict::Split => "split",
                    AcquireVerdict::Abandoned => "abandoned",
                },
                elapsed_us = self.micros_since(round.window.started),
                votes = self.votes(&reasons, |node| round.vote_name(node)),
                "acquire"
            );
        }
    }

    /// Logs that a request was answered with the outcome of the last attempt made by the lock's wait queue, without an
    /// attempt of its own.
    pub(crate) fn log_queue_answer(&self, resources: &[Resource], failure: Option<&NoQuorum>) {
        if tracing::enabled!(target: LOG_TARGET, tracing::Level::DEBUG) {
            let verdict = if failure.is_some() { "no quorum" } else { "held" };
            let waiters = self.waiters_of(resources);
            tracing::debug!(target: LOG_TARGET, key = keys(resources), verdict, waiters, "acquire: answered by the wait queue");
        }
    }

    pub(crate) fn log_extension(
        &self,
        resource: &Resource,
        token: &Token,
        round: &SingleRound<Extending>,
        verdict: ExtendVerdict,
    ) {
        let verdict = match verdict {
            ExtendVerdict::Extended => "extended",
            ExtendVerdict::Lost => "lost",
            ExtendVerdict::NoQuorum => "no quorum",
        };
        if tracing::enabled!(target: LOG_TARGET, tracing::Level::DEBUG) {
            let ValidityWindow { started, ttl, .. } = round.with(|extending| extending.window);
            let votes = self.votes(&round.reasons(), |node| round.with(|extending| extending.votes.vote_name(node)));
            let key = text(resource.as_bytes());
            let owner = owner_of(token);
            let elapsed_us = self.micros_since(started);
            tracing::debug!(target: LOG_TARGET, key, owner, ttl_ms = ttl.as_millis(), verdict, elapsed_us, votes, "extend");
        }
    }

    pub(crate) fn log_release(
        &self,
        resource: &Resource,
        token: &Token,
        round: &SingleRound<ReleaseTally>,
        started: Moment,
        verdict: ReleaseVerdict,
    ) {
        let verdict = match verdict {
            ReleaseVerdict::Released => "released",
            ReleaseVerdict::NotHeld => "not held",
            ReleaseVerdict::NoQuorum => "no quorum",
        };
        if tracing::enabled!(target: LOG_TARGET, tracing::Level::DEBUG) {
            let votes = self.votes(&round.reasons(), |node| round.with(|release| release.vote_name(node)));
            let key = text(resource.as_bytes());
            let owner = owner_of(token);
            let elapsed_us = self.micros_since(started);
            tracing::debug!(target: LOG_TARGET, key, owner, verdict, elapsed_us, votes, "release");
        }
    }

    /// Logs that the records of a failed attempt or a lost lock are being deleted from the primaries in `targets`.
    pub(crate) fn log_withdrawal(&self, targets: NodeSet, resource: &Resource, token: &Token) {
        if !targets.is_empty() && tracing::enabled!(target: LOG_TARGET, tracing::Level::DEBUG) {
            let primaries: Vec<&str> = targets.iter().map(|node| self.nodes[node.index()].address()).collect();
            let key = text(resource.as_bytes());
            let owner = owner_of(token);
            tracing::debug!(target: LOG_TARGET, key, owner, primaries = primaries.join(", "), "withdraw");
        }
    }

    pub(crate) fn log_wait_begin(&self, request: &AcquireRequest) {
        if tracing::enabled!(target: LOG_TARGET, tracing::Level::DEBUG) {
            let key = keys(&request.resources);
            let waiters = self.waiters_of(&request.resources);
            let wait_ms = u64::try_from(request.wait.as_millis()).unwrap_or(u64::MAX);
            tracing::debug!(target: LOG_TARGET, key, waiters, wait_ms, "wait begins");
        }
    }

    pub(crate) fn log_wait_end(&self, request: &AcquireRequest, began: Moment, end: &Waited) {
        if tracing::enabled!(target: LOG_TARGET, tracing::Level::DEBUG) {
            let outcome = match end {
                Waited::Won(_) => "granted",
                Waited::Expired(_) => "time is up",
                Waited::Abandoned => "the client has left",
                Waited::Rejected(_) => "no place in the queue",
            };
            let key = keys(&request.resources);
            let waited_us = self.micros_since(began);
            tracing::debug!(target: LOG_TARGET, key, outcome, waited_us, "wait ends");
        }
    }

    fn waiters_of(&self, resources: &[Resource]) -> usize {
        resources.iter().map(|resource| self.waiters(resource)).max().unwrap_or(0)
    }

    fn micros_since(&self, started: Moment) -> u64 {
        u64::try_from(self.clock.now().since(started).as_micros()).unwrap_or(u64::MAX)
    }

    /// Formats each primary's vote for the log, as `ADDRESS vote, ADDRESS vote`. For a primary that did not vote, shows
    /// the reason instead.
    fn votes(&self, reasons: &NoVoteReasons, vote_name: impl Fn(NodeId) -> &'static str) -> String {
        let mut votes = String::new();
        for (id, node) in self.nodes(self.quorum()) {
            let separator = if votes.is_empty() { "" } else { ", " };
            // Writing to a string cannot fail.
            let _ = match &reasons[id.index()] {
                Some(reason) => write!(votes, "{separator}{} {reason}", node.address()),
                None => write!(votes, "{separator}{} {}", node.address(), vote_name(id)),
            };
        }
        votes
    }
}

/// Returns the `OWNER` name with which a token begins, or `None` if it has none. The rest of a token is random, and
/// does not identify its client.
fn owner_of(token: &Token) -> Option<String> {
    Token::owner_in(token.as_bytes()).map(text)
}

fn keys(resources: &[Resource]) -> String {
    resources.iter().map(|resource| text(resource.as_bytes())).collect::<Vec<_>>().join(", ")
}
