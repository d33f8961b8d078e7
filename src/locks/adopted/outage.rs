//! Keeps a command that waits for a quorum from blocking its connection, which may be a whole process's only one.
//!
//! Such a command *yields*: it fails early. If it is a release, it goes on in the background.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join;
use parking_lot::Mutex;
use tokio::time::sleep;
use xxhash_rust::xxh64::xxh64;

use super::AdoptedLocks;
use super::Execution;
use crate::adopt::KeyChange;
use crate::coordinator::ClientPresence;
use crate::coordinator::acquire::hints::{HashCache, hash_keys};
use crate::coordinator::stalls::HEARTBEAT;
use crate::limits::{ADOPTED_STALL_TIME, BACKGROUND_RELEASE_BYTES, RECONNECT_MAX};
use crate::lock::{AdoptedRecord, Moment, Outlook};

#[derive(Default)]
pub(super) struct Outage {
    since: Mutex<Option<Moment>>,
    /// The acquisitions that have failed in it.
    failed_takes: HashCache,
    /// The memory of the releases in the background.
    background_bytes: AtomicUsize,
}

impl AdoptedLocks {
    /// Notices stalls of this process and of the quorum, and answers the proxies that have had one. Never returns.
    pub async fn watch_for_stalls(self: Arc<Self>) {
        let heartbeat = async {
            loop {
                self.coordinator.stalls().beat(self.coordinator.clock().now());
                self.check_outage();
                sleep(HEARTBEAT).await;
            }
        };
        join(heartbeat, self.answer_proxies()).await;
    }

    /// Returns since when too few primaries have been voting. It is as exact as it is called often.
    fn check_outage(&self) -> Option<Moment> {
        let quorum = self.coordinator.quorum();
        let voting = self.coordinator.nodes(quorum).filter(|(_, node)| node.round_trip().is_some()).count();
        let mut since = self.outage.since.lock();
        *since = (voting < quorum.needed()).then(|| since.unwrap_or_else(|| self.coordinator.clock().now()));
        *since
    }
}

impl Execution<'_> {
    /// Remembers a failed acquisition, since Redlock libraries follow it with a release.
    pub(super) fn note_failed_take(&self) {
        if let Some(outage) = self.locks.check_outage()
            && let Ok(KeyChange::Take(value, _)) = self.evaluate(None).map(|on_free| on_free.change)
        {
            self.locks.outage.failed_takes.insert(self.hash_take(&value, outage));
            self.client.pipeline.failed_take.store(self.hash_take(b"", outage), Ordering::Relaxed);
        }
    }

    /// Returns whether the command has yielded, and so must stop waiting for a quorum.
    pub(super) fn try_yield(&self) -> bool {
        if self.patience.precedence.is_answered() {
            return false;
        }

        let outage = self.locks.check_outage();
        if outage.is_some_and(|outage| self.releases_failed_take(outage)) {
            // Another proxy may have granted the same value. That is rare, so other releases come first.
            if !self.releases_any_holder() {
                self.release_in_background(BACKGROUND_RELEASE_BYTES / 2);
            }
            return true;
        }

        let since = outage.map_or(self.patience.began, |outage| outage.min(self.patience.began));
        let has_backlog = self.client.pipeline.has_backlog.load(Ordering::Relaxed);
        let blocks_others = has_backlog && self.coordinator.clock().now().since(since) >= ADOPTED_STALL_TIME;
        if blocks_others {
            self.release_in_background(BACKGROUND_RELEASE_BYTES);
        }
        blocks_others
    }

    fn releases_failed_take(&self, outage: Moment) -> bool {
        if self.doubt.is_some() || self.targets().next().is_some() {
            return false;
        }

        if self.releases_any_holder() {
            return self.client.pipeline.failed_take.load(Ordering::Relaxed) == self.hash_take(b"", outage);
        }

        let has_failed = |value: &[u8]| self.locks.outage.failed_takes.contains(self.hash_take(value, outage));
        self.code.arguments().any(|value| has_failed(value) && self.change_of(value) == KeyChange::Release)
    }

    fn releases_any_holder(&self) -> bool {
        self.change_of(b"") == KeyChange::Release
    }

    /// Whether the command releases its caller's lock, and may do so at any later time.
    fn is_plain_release(&self) -> bool {
        let known = self.targets().map(AdoptedRecord::value);
        let mut values = known.chain(self.code.arguments()).chain([&b""[..]]);
        let leaves_free_key = self.evaluate(None).is_ok_and(|on_free| on_free.change == KeyChange::Nothing);
        leaves_free_key && !self.code.counts() && values.any(|value| self.change_of(value) == KeyChange::Release)
    }

    /// Continues a release without its client, unless all such releases would then take more than `limit` bytes.
    fn release_in_background(&self, limit: usize) {
        if !self.is_plain_release() {
            return;
        }

        let locks = Arc::clone(self.locks);
        let code = self.code.clone();
        let max_ttl = self.max_ttl;
        let patience = self.patience.after_reply();
        let client = ClientPresence::default();
        if self.client.has_left() {
            client.leave();
        }

        let release = async move {
            let mut execution = Execution::new(&locks, &code, max_ttl, &client, patience);
            execution.releases = true;
            let horizon = execution.horizon(Outlook::Outage);
            while locks.check_outage().is_some() {
                if locks.is_past(Some(horizon)) || locks.coordinator.queues().is_closed() {
                    return;
                }
                sleep(RECONNECT_MAX).await;
            }

            execution.note_delay();
            if let Ok(served) = Box::pin(execution.run(None)).await {
                locks.coordinator.counters().adopted_writes_failed.add(served.evaluated.deferred.len() as u64);
            }
        };

        let locks = Arc::clone(self.locks);
        let size = size_of_val(&release) + self.code.size();
        let fits = self.locks.outage.background_bytes.fetch_add(size, Ordering::Relaxed) + size <= limit;
        tokio::spawn(self.coordinator.clock().host(async move {
            if fits {
                release.await;
            }
            locks.outage.background_bytes.fetch_sub(size, Ordering::Relaxed);
        }));
    }

    fn hash_take(&self, value: &[u8], outage: Moment) -> u64 {
        xxh64(value, hash_keys([&self.code.resource]) ^ outage.as_micros())
    }
}
