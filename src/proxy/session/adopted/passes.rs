//! Keeps a request that is relayed without the guard from running after the switch.
//!
//! As in Dekker's algorithm, each side announces itself and then checks the other. A session takes a *pass*, reads the
//! closing key and the switch on the upstream, and keeps the pass until its requests are answered. `adopt switch` sets the
//! closing key, has every proxy wait for its earlier passes, and only then sets the switch.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::limits::{SWITCH_CLOSING_TIME, SWITCH_DRAIN_TIME, SWITCH_POLL_INTERVAL};

/// Delays the switch of a pattern until it is dropped.
pub(in crate::session) struct Pass {
    pub(in crate::session) pattern: Bytes,
    _epoch: Arc<()>,
}

/// What becomes of a request that gets no pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::session) enum Fallback {
    Guard,
    Error,
}

/// The passes of one pattern. Each check begins a new epoch, so that it does not wait for later passes.
#[derive(Default)]
pub(super) struct Passes(Mutex<Epochs>);

#[derive(Default)]
struct Epochs {
    current: Arc<()>,
    earlier: Vec<Weak<()>>,
    checked_at: Option<Instant>,
    paused_until: Option<Instant>,
}

impl Passes {
    pub(super) fn issue(&self, pattern: &Bytes) -> Pass {
        Pass { pattern: pattern.clone(), _epoch: Arc::clone(&self.epochs().current) }
    }

    /// Whether the last check is so recent that the switch may follow it.
    pub(super) fn may_be_closing(&self) -> bool {
        self.epochs().checked_at.is_some_and(|at| at.elapsed() < SWITCH_CLOSING_TIME)
    }

    /// Delays the requests that could take a lock. 0.8's `adopt switch` follows a passed check without the closing key.
    pub(super) fn pause(&self) {
        self.epochs().paused_until = Some(Instant::now() + SWITCH_DRAIN_TIME);
    }

    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.epochs().paused_until
    }

    /// Waits for the passes that have been issued so far. Returns whether all were dropped in time.
    pub(super) async fn drain(&self) -> bool {
        let deadline = Instant::now() + SWITCH_DRAIN_TIME;
        self.epochs().advance();
        while self.epochs().has_earlier() {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(SWITCH_POLL_INTERVAL).await;
        }
        true
    }

    fn epochs(&self) -> MutexGuard<'_, Epochs> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Epochs {
    fn advance(&mut self) {
        self.earlier.push(Arc::downgrade(&std::mem::take(&mut self.current)));
        self.checked_at = Some(Instant::now());
    }

    fn has_earlier(&mut self) -> bool {
        self.earlier.retain(|epoch| epoch.strong_count() > 0);
        !self.earlier.is_empty()
    }
}
