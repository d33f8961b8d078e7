//! Keeps overlapping readers from starving a writer whose notices do not reach their proxies.
//!
//! No pause of a queue frees such a lock, so the writer holds a *sign*, which is an internal lock. Proxies look for it
//! after a sample of their shared grants, and admit no new readers while it exists.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::coordinator::acquire::{Attempt, AttemptOptions};
use crate::coordinator::{AcquireRequest, Coordinator};
use crate::limits::QUEUE_RETRY_MAX;
use crate::lock::{InspectTally, Moment, Quorum, Resource, Ttl};
use crate::primary::Voters;

/// The writer renews its sign every second.
const SIGN_TTL_MS: u64 = 3_000;
/// The pause between a proxy's samples, and between its reads of a sign that it has found.
const READ_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct WriterSigns {
    next_sample_micros: AtomicU64,
    /// The locks whose sign is being read.
    watched: Mutex<HashSet<Resource>>,
    /// This proxy's signs. Dropping the attempt removes one.
    own: Mutex<HashMap<Resource, Attempt>>,
}

impl WriterSigns {
    pub(crate) fn new(now: Moment) -> Self {
        Self {
            next_sample_micros: now.after(QUEUE_RETRY_MAX).as_micros().into(),
            watched: Mutex::default(),
            own: Mutex::default(),
        }
    }
}

impl Coordinator {
    /// Stores or renews the lock's sign, unless another writer has one or the primaries have no capacity.
    pub(super) fn put_up_sign(self: &Arc<Self>, lock: Resource) {
        if !self.can_admit_immediately() {
            return;
        }
        self.take_down_sign(&lock);

        let ttl = Ttl::clamped(SIGN_TTL_MS).min(self.rules.max_ttl);
        let sign = self.start_attempt(&AcquireRequest::plain(lock.writer_sign(), ttl), AttemptOptions::default());
        self.signs.own.lock().insert(lock, sign);
    }

    pub(super) fn take_down_sign(&self, lock: &Resource) {
        self.signs.own.lock().remove(lock);
    }

    /// Looks for signs in the background, if it is time for a sample. Readers were granted `locks` at `now`.
    pub(crate) fn sample_signs<'a>(self: &Arc<Self>, locks: impl Iterator<Item = &'a Resource>, now: Moment) {
        let next = &self.signs.next_sample_micros;
        if now.as_micros() >= next.load(Ordering::Relaxed) {
            next.store(now.after(READ_INTERVAL).as_micros(), Ordering::Relaxed);
            for lock in locks.filter(|lock| self.signs.watched.lock().insert((*lock).clone())) {
                tokio::spawn(self.clock.host(Arc::clone(self).watch_sign(lock.clone())));
            }
        }
    }

    async fn watch_sign(self: Arc<Self>, lock: Resource) {
        if self.has_sign(&lock).await {
            self.queues.change(|queues| queues.handle_sign_found(&lock));
            loop {
                sleep(READ_INTERVAL).await;
                if !self.has_sign(&lock).await {
                    break;
                }
            }
            self.queues.change(|queues| queues.handle_sign_gone(&lock));
        }
        self.signs.watched.lock().remove(&lock);
    }

    async fn has_sign(self: &Arc<Self>, lock: &Resource) -> bool {
        let read = self.read_records(&lock.writer_sign(), |seen, _| seen.is_agreement_settled(), Voters::Sound);
        !read.answer(|records| lacks_sign(&records.inspect, read.quorum)).await
    }
}

/// A refill may have copied a sign to a member that its writer's withdrawal leaves out.
fn lacks_sign(seen: &InspectTally, quorum: Quorum) -> bool {
    let signs = seen.values().len();
    signs == 0 || seen.answered().len() - signs >= quorum.needed()
}
