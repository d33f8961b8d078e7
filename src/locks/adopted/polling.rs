//! Lets the waiters for a hash lock share their reads.
//!
//! Each waiter retries every second. While one grant keeps refusing them, their attempts wait for the key's next read,
//! and those reads are paced. A read answers only the attempts that arrived before it was sent, so they stay linearizable.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use super::AdoptedLocks;
use super::recent::Entry;
use super::{Execution, Served, unchanged};
use crate::adopt::{Evaluated, KeyChange};
use crate::limits::{WAITER_READ_FRACTION, WAITER_READ_INTERVAL};
use crate::lock::{AdoptedRecord, GrantState, KeyState, Moment, Resource};

/// How long after its last refusal a grant counts as having waiters. Longer than their retry interval.
const MEMORY: Duration = Duration::from_secs(3);

/// A grant that has recently refused an attempt.
#[derive(Clone)]
pub(super) struct Polled {
    reads: Arc<SharedReads>,
    refused: Moment,
}

struct SharedReads {
    holder: AdoptedRecord,
    since: Moment,
    /// When the latest read was sent, and what it showed.
    latest: Mutex<(Moment, GrantState)>,
    /// Closed once the grant is no longer known to hold the lock.
    held: Semaphore,
}

impl Entry for Polled {
    fn record(&self) -> &AdoptedRecord {
        &self.reads.holder
    }

    fn expires(&self) -> Moment {
        self.refused.after(MEMORY)
    }
}

impl AdoptedLocks {
    /// Lets the attempts that wait for a shared read of `record`'s grant go ahead.
    pub(super) fn end_polling(&self, resource: &Resource, record: &AdoptedRecord) {
        if let Some(polled) = self.polled.remove(resource, record) {
            polled.reads.held.close();
        }
    }

    /// Returns the grant's state at some time after `arrived`, or `None` if it may have ended.
    async fn read_shared(&self, resource: &Resource, reads: &Arc<SharedReads>, arrived: Moment) -> Option<GrantState> {
        let mut latest = reads.latest.lock().await;
        if latest.0 <= arrived {
            // A lock that changes hands often is hardly delayed.
            let interval = (arrived.since(reads.since) / WAITER_READ_FRACTION).min(WAITER_READ_INTERVAL);
            let pause = latest.0.after(interval).since(self.coordinator.clock().now());
            if !pause.is_zero() {
                let _ = timeout(pause, reads.held.acquire()).await;
            }
            if reads.held.is_closed() {
                return None;
            }
            let read = self.read_key(resource).await;
            match read.with(|records| (records.asked, KeyState::of(&records.inspect, read.quorum))) {
                (asked, Some(KeyState::Adopted(state))) if state.latest().grant() == reads.holder.grant() => {
                    *latest = (asked, state);
                }
                _ => {
                    self.end_polling(resource, &reads.holder);
                    reads.held.close();
                    return None;
                }
            }
            self.polled.update(resource, &reads.holder, |polled| polled.refused = arrived);
        }
        Some(latest.1.clone())
    }
}

impl Execution<'_> {
    /// Notes that `state`, which was read at `asked`, has left the command without effect.
    pub(super) fn note_refusal(&self, state: &GrantState, asked: Moment) {
        let polled = &self.locks.polled;
        let resource = &self.code.resource;
        if !self.taking.has_tried() || !self.code.counts() {
            return;
        }

        if let Some(known) = polled.find(resource, asked).filter(|it| it.record().grant() == state.latest().grant()) {
            polled.update(resource, known.record(), |polled| polled.refused = asked);
        } else {
            let latest = Mutex::new((asked, state.clone()));
            let reads = SharedReads { holder: state.latest().clone(), since: asked, latest, held: Semaphore::new(0) };
            polled.insert(resource, Polled { reads: Arc::new(reads), refused: asked }, asked);
        }
    }

    /// Refuses an entry into a hash lock by a shared read. Returns `None` if it needs an attempt of its own.
    pub(super) async fn try_as_waiter(&mut self) -> Option<Served> {
        let coordinator = self.coordinator;
        let resource = &self.code.resource;
        let arrived = coordinator.clock().now();
        let polled = self.locks.polled.find(resource, arrived).filter(|it| !self.changes(it.record().value()))?;
        // Among short holds, a read would only delay the attempt.
        if polled.refused.since(polled.reads.since) < 4 * coordinator.round_trip() {
            return None;
        }

        let state = self.locks.read_shared(resource, &polled.reads, arrived).await?;
        let is_refusal = |evaluated: &Evaluated| state.is_chosen() && evaluated.change == KeyChange::Nothing;
        let evaluated =
            self.refusal_by_grant(&state).or_else(|| self.evaluate_grant(&state).ok()?.filter(is_refusal))?;
        self.taking.has_attempted = true;
        unchanged(evaluated)
    }
}
