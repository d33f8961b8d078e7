//! Reports the wait of a set that is new or has lost its data, and the locks that are reclaimed meanwhile.

use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::BytesMut;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{Primaries, Primary};
use crate::limits::{GRACE_COUNT_INTERVAL, LOSS_LOG_INTERVAL, ROUND_MAX_DURATION};
use crate::primary::LockNode;
use crate::primary::members::SetWait;
use crate::primary::operation::{Query, count_key};
use crate::protocol::{Answer, encode_request, parse_integer};

const LOG_TARGET: &str = "redlock_proxy::primary::waits";

/// The number of locks that all proxies have reclaimed in the current grace period, as far as it has been read.
#[derive(Debug, Default)]
pub(crate) struct Reclaimed {
    highest: AtomicU64,
    /// Whether every primary in its grace period answered the last read.
    is_complete: AtomicBool,
}

impl Reclaimed {
    /// Returns a lower bound, or `None` rather than a zero that is not proven.
    pub(crate) fn get(&self) -> Option<u64> {
        Some(self.highest.load(Ordering::Relaxed))
            .filter(|count| *count > 0 || self.is_complete.load(Ordering::Relaxed))
    }
}

impl Primaries {
    /// Returns why and for how long the whole set grants no lock, if that will end by itself.
    pub fn wait(&self) -> Option<SetWait> {
        self.set.wait()
    }

    /// Logs each wait, and keeps the count of reclaimed locks current.
    pub async fn report_waits(self: Arc<Self>) {
        let Ok(shared) = self.shared() else { return };
        let changed = shared.subscribe();
        let mut logged = None;
        loop {
            self.count_reclaimed().await;
            logged = match (self.wait(), logged) {
                (None, _) => None,
                (Some(wait), Some((cause, quiet_until)))
                    if wait.cause == cause
                        || (discriminant(&wait.cause) == discriminant(&cause) && Instant::now() < quiet_until) =>
                {
                    logged
                }
                (Some(wait), _) => {
                    tracing::warn!(target: LOG_TARGET, "{wait}");
                    Some((wait.cause, Instant::now() + LOSS_LOG_INTERVAL))
                }
            };
            if shared.has_grace() { sleep(GRACE_COUNT_INTERVAL).await } else { changed.notified().await }
        }
    }

    pub(crate) async fn count_reclaimed(&self) {
        let Ok(shared) = self.shared() else { return };
        let Reclaimed { highest, is_complete } = &*self.reclaimed;
        let nodes: Vec<_> = shared.read(|known| known.marked_for_grace().collect());
        if nodes.is_empty() {
            highest.store(0, Ordering::Relaxed);
        }
        let read = async |primary| Some(highest.fetch_max(read_reclaimed(primary).await?, Ordering::Relaxed));
        let counts = join_all(nodes.iter().map(|node| read(&self.all[node.index()]))).await;
        is_complete.store(!counts.is_empty() && !counts.contains(&None), Ordering::Relaxed);
    }
}

/// Waits as long as a renewal does, since locks are being reclaimed even at a primary that is this slow.
async fn read_reclaimed(primary: &Primary) -> Option<u64> {
    let mut get = BytesMut::new();
    encode_request(&[b"GET", &primary.settings.keys.full(&count_key(&primary.grace()?))], &mut get);
    let (query, outcome) = Query::new(&get, 1);
    primary.submit(query.into(), ROUND_MAX_DURATION);
    match outcome.await.ok()?.ok()?.0.pop()? {
        Answer::Null => Some(0),
        Answer::Bulk(count) => parse_integer(&count)?.try_into().ok(),
        _ => None,
    }
}
