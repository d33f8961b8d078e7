//! Notices a server that answers, but refuses writes. Every probe includes a write that changes nothing.
//!
//! Such a primary is reported as down. Its links stay open, since a full server can still extend and release locks.

use parking_lot::Mutex;

use crate::lock::Moment;
use crate::primary::NoVoteReason;
use crate::primary::discovery::locator::Locator;
use crate::primary::members::OtherKind;
use crate::primary::reason::classify;
use crate::protocol::Answer;

const LOG_TARGET: &str = "redlock_proxy::primary::writes";

/// Why and since when a primary refuses writes.
#[derive(Debug, Default)]
pub(crate) struct WriteRefusal(Mutex<Option<(String, Moment)>>);

impl WriteRefusal {
    pub(crate) fn get(&self) -> Option<(String, Moment)> {
        self.0.lock().clone()
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Handles the reply to a probe's write.
    pub(crate) fn record(&self, reply: &Answer, primary: &Locator, now: Moment) {
        let reason = if let Answer::Error(error) = reply { describe(&classify(error)) } else { None };
        let mut refusal = self.0.lock();
        if refusal.as_ref().map(|(known, _)| known) == reason.as_ref() {
            return;
        }
        if let Some(reason) = &reason {
            tracing::warn!(target: LOG_TARGET, %primary, %reason, "this primary does not vote");
        } else {
            tracing::info!(target: LOG_TARGET, %primary, "accepts writes again");
        }
        *refusal = reason.map(|reason| (reason, now));
    }
}

/// Returns `None` for an error that reads get too, and that the link reports by itself.
pub(crate) fn describe(reason: &NoVoteReason) -> Option<String> {
    let remedy = match reason {
        NoVoteReason::OutOfMemory => {
            "raise its maxmemory, or move other data away. Each name that was locked with FENCE keeps a key for fence_retention_ms"
        }
        NoVoteReason::Other(error) => match error.kind {
            OtherKind::TooFewReplicas => "restore its replicas, or set min-replicas-to-write to 0",
            OtherKind::CannotSave => "repair its disk, or disable persistence",
            OtherKind::Forbidden => "correct its ACL",
            _ => "check its log",
        },
        NoVoteReason::ReadOnly => "check its log",
        _ => return None,
    };
    let reason = reason.to_string();
    let first_sentence = reason.split(". ").next().unwrap_or_default().trim_end_matches('.');
    Some(format!("refuses writes: {first_sentence}: {remedy}"))
}
