//! Keeps overlapping readers from starving a writer whose notices do not reach their proxies.
//!
//! No pause of a queue frees such a lock, so the writer holds a *sign*: an internal lock that stands for the *kept out*
//! notice. Proxies look for it after a sample of their shared grants, and admit no new readers while it exists.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::sleep;

use crate::coordinator::acquire::{Attempt, AttemptOptions};
use crate::coordinator::{AcquireRequest, Coordinator, Resources};
use crate::limits::QUEUE_RETRY_MAX;
use crate::lock::{Moment, Resource, Ttl};
use crate::primary::{Notice, NoticeKind, Voters};

use super::outsiders::CURRENT_PROXIES;

/// How long readers must block a writer before it puts up a sign.
pub(super) const SIGN_DELAY: Duration = QUEUE_RETRY_MAX;
/// The writer renews its sign with each poll.
const SIGN_TTL_MS: u64 = 3_000;
/// The pause between a proxy's samples, and between its reads of a sign that it has found.
const READ_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct WriterSigns {
    next_sample_micros: AtomicU64,
    /// The locks whose sign is being read.
    watched: Mutex<HashSet<Resource>>,
}

impl WriterSigns {
    pub(crate) fn new(now: Moment) -> Self {
        Self { next_sample_micros: now.after(SIGN_DELAY).as_micros().into(), watched: Mutex::default() }
    }

    fn watched(&self) -> MutexGuard<'_, HashSet<Resource>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Coordinator {
    /// Stores a sign for each lock, unless another writer has. Dropping the attempt removes them.
    pub(super) fn put_up_signs(self: &Arc<Self>, locks: &Resources) -> Vec<Attempt> {
        let ttl = Ttl::clamped(SIGN_TTL_MS).min(self.rules.max_ttl);
        let sign = |lock: &Resource| AcquireRequest::plain(lock.writer_sign(), ttl);
        locks.iter().map(|lock| self.start_attempt(&sign(lock), AttemptOptions::default())).collect()
    }

    /// Looks for signs in the background, if it is time for a sample. Readers were granted `locks` at `now`.
    pub(crate) fn sample_signs<'a>(self: &Arc<Self>, locks: impl Iterator<Item = &'a Resource>, now: Moment) {
        let next = &self.signs.next_sample_micros;
        if now.as_micros() >= next.load(Ordering::Relaxed) {
            next.store(now.after(READ_INTERVAL).as_micros(), Ordering::Relaxed);
            for lock in locks.filter(|lock| self.signs.watched().insert((*lock).clone())) {
                tokio::spawn(self.clock.host(Arc::clone(self).watch_sign(lock.clone())));
            }
        }
    }

    async fn watch_sign(self: Arc<Self>, lock: Resource) {
        let report = |kind| {
            let notice = Notice { kind, sender: CURRENT_PROXIES, resource: lock.clone() };
            self.rules.quorum.nodes().for_each(|node| self.queues.on_remote_notice(notice.clone(), node));
        };
        let mut was_found = false;
        loop {
            let read =
                self.read_records(&lock.writer_sign(), |seen, it| seen.answered().len() >= it.needed(), Voters::Sound);
            if read.answer(|records| records.inspect.values().is_empty()).await {
                break;
            }
            was_found = true;
            report(NoticeKind::KeptOut);
            sleep(READ_INTERVAL).await;
        }
        if was_found {
            report(NoticeKind::LetIn);
        }
        self.signs.watched().remove(&lock);
    }
}
