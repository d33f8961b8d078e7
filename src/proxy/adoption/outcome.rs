//! What the code of one lock has done, and the replies for it.

use std::fmt::Display;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use bytes::Bytes;
use redlock_adopt::{CountChange, DeferredWrite, KeyChange, LockCode};
use redlock_core::adoption::Reach;
use redlock_locks::adopted::{AdoptedLock, AdoptedLocks, Served, Unserved};
use redlock_locks::coordinator::NoQuorum;
use redlock_resp::{Reply, ReplyScanner};

use super::Adoption;

/// The outcome of a request's commands on one adopted lock: their replies, and the change that they made.
#[derive(Debug)]
pub(super) struct KeyOutcome {
    /// One reply for each of the request's commands on this lock, or a single error reply that stands for all of them.
    pub(super) replies: Result<Vec<Reply>, Reply>,
    pub(super) change: KeyChange,
    /// Whether the client may resend the request although the change has been made.
    pub(super) is_repeatable: bool,
    pub(super) lock: Option<AdoptedLock>,
    pub(super) deferred: Vec<DeferredWrite>,
}

impl KeyOutcome {
    /// The outcome of code that has not changed the lock on the primaries.
    pub(super) fn unchanged(replies: Result<Vec<Reply>, Reply>) -> Self {
        Self { replies, change: KeyChange::Nothing, is_repeatable: true, lock: None, deferred: Vec::new() }
    }

    /// Keeps the whole ttl of a lock that was taken or renewed, until its reply can be written.
    pub(super) async fn keep_until(&mut self, turn: impl Future, locks: &Arc<AdoptedLocks>) {
        let Some(lock) = self.lock.take() else { return };
        match locks.prolong_until(lock, turn).await {
            Ok(lock) => self.lock = lock,
            Err(reason) => self.replies = Err(failure(reason, self.is_repeatable)),
        }
    }
}

/// Builds the error reply for a command that was not served. Client libraries resend it after `TRYAGAIN`, and report
/// `NOQUORUM` to the application.
pub(super) fn failure(reason: impl Display, may_be_resent: bool) -> Reply {
    let reason = reason.to_string();
    let text = if may_be_resent {
        format!("TRYAGAIN {reason}")
    } else {
        format!("NOQUORUM {}", reason.trim_start_matches("NOQUORUM "))
    };
    Reply::Error(text.into())
}

/// Counts the result of `code` on the primaries, and returns its outcome. If it has had no effect for lack of
/// reach, returns the reach that it needs.
pub(super) fn on_primaries(
    code: &LockCode,
    served: Result<Served, Unserved>,
    adoption: &Adoption,
) -> ControlFlow<KeyOutcome, Reach> {
    let counters = &adoption.counters;
    let no_quorum = |reason: NoQuorum, may_be_resent| {
        counters.adopted_noquorum.increment();
        failure(reason, may_be_resent)
    };

    let reply = match served {
        Ok(Served { evaluated, lock, .. }) => {
            counters.adopted_commands.increment();
            if evaluated.replaces_holder {
                adoption.report_overwrite(code.resource.as_bytes());
            }
            return Break(KeyOutcome {
                replies: Ok(evaluated.replies),
                change: evaluated.change,
                is_repeatable: evaluated.count_change != Some(CountChange::Unlatched),
                lock,
                deferred: evaluated.deferred,
            });
        }
        Err(Unserved::Needs(reach)) => return Continue(reach),
        Err(Unserved::Aborted) => {
            counters.adopted_commands.increment();
            Reply::NullArray
        }
        Err(Unserved::Refused(error)) => {
            let error = adoption.patterns.known().qualify(code.resource.as_bytes(), error);
            adoption.report_refused(None, code.name, code.resource.as_bytes(), &error);
            error.into()
        }
        Err(Unserved::NoQuorum(reason) | Unserved::NotRun(reason)) => no_quorum(reason, code.may_be_resent()),
        Err(Unserved::Unrepeatable(reason)) => no_quorum(reason, false),
        Err(Unserved::Later(reason)) => failure(reason, code.may_be_resent()),
    };
    Break(KeyOutcome::unchanged(Err(reply)))
}

/// Adds two integer replies. If either is an error, returns the first error instead.
pub(super) fn add(sum: Reply, next: Reply) -> Reply {
    match (sum, next) {
        (Reply::Integer(sum), Reply::Integer(next)) => Reply::Integer(sum + next),
        (Reply::Integer(_), error) | (error, _) => error,
    }
}

/// Splits an encoded RESP array into its encoded elements. Returns `None` if `reply` is not an array, is malformed, or
/// is nested deeper than `nesting`.
pub(super) fn elements_of(reply: &[u8], nesting: usize) -> Option<Vec<Bytes>> {
    let [b'*', b'0'..=b'9', ..] = reply else { return None };
    let mut rest = Bytes::copy_from_slice(reply.splitn(2, |byte| *byte == b'\n').nth(1)?);
    let mut scanner = ReplyScanner::new(nesting);
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let length = scanner.scan(&rest).ok()?.consumed;
        elements.push(rest.split_to(length));
    }
    Some(elements)
}
