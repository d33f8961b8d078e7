//! Reports the wait of a set that is new or has lost its data, and the locks that are reclaimed meanwhile.

use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::members::SetWait;
use super::operation::{Query, count_key};
use super::{LockNode, Primaries, Primary};
use crate::limits::{GRACE_COUNT_INTERVAL, LOSS_LOG_INTERVAL};
use crate::protocol::{Answer, encode_request, parse_integer};

impl Primaries {
    /// Returns why and for how long the whole set grants no lock, if that will end by itself.
    pub fn wait(&self) -> Option<SetWait> {
        self.all.first()?.wait()
    }

    /// Logs each wait, and keeps the count of reclaimed locks current.
    pub async fn report_waits(self: Arc<Self>) {
        let Ok(shared) = self.shared() else { return };
        let changed = Arc::new(Notify::new());
        shared.wakes(Arc::clone(&changed));
        let mut logged = None;
        loop {
            let counts = join_all(self.all.iter().map(|primary| self.read_reclaimed(primary))).await;
            shared.reclaimed.store(counts.into_iter().flatten().max().unwrap_or(0), Ordering::Relaxed);
            logged = match (self.wait(), logged) {
                (None, _) => None,
                (Some(wait), Some((cause, quiet_until)))
                    if wait.cause == cause
                        || (discriminant(&wait.cause) == discriminant(&cause) && Instant::now() < quiet_until) =>
                {
                    logged
                }
                (Some(wait), _) => {
                    tracing::warn!("{wait}");
                    Some((wait.cause, Instant::now() + LOSS_LOG_INTERVAL))
                }
            };
            if shared.has_grace() { sleep(GRACE_COUNT_INTERVAL).await } else { changed.notified().await }
        }
    }

    async fn read_reclaimed(&self, primary: &Primary) -> Option<u64> {
        let mut get = BytesMut::new();
        encode_request(&[b"GET", &[&primary.key_prefix[..], &count_key(&primary.grace()?)].concat()], &mut get);
        let (query, outcome) = Query::new(&get, 1);
        primary.submit(query.into(), self.node_timeout);
        let Answer::Bulk(count) = outcome.await.ok()?.ok()?.0.pop()? else { return None };
        parse_integer(&count)?.try_into().ok()
    }
}
