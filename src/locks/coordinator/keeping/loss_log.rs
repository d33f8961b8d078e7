//! Logs lost session locks, and only counts them when very many are lost together.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::{LOSS_LOG_INTERVAL, LOSS_LOG_LINES};
use crate::log::text;

const LOG_TARGET: &str = "redlock_proxy::coordinator::loss_log";

/// The number of locks lost in the current interval, which the first loss starts.
#[derive(Debug, Default)]
pub(crate) struct LossLog(Arc<AtomicU64>);

/// Ends an interval when it is dropped, which a shutdown does too.
struct Summary(Arc<AtomicU64>);

impl LossLog {
    pub(crate) fn record(&self, key: &[u8], client: u64, reason: &str) {
        let earlier = self.0.fetch_add(1, Ordering::Relaxed);
        if earlier < LOSS_LOG_LINES {
            tracing::warn!(target: LOG_TARGET, key = text(key), client, reason, "session lock lost");
        }
        if earlier == 0 {
            let summary = Summary(Arc::clone(&self.0));
            tokio::spawn(async move {
                tokio::time::sleep(LOSS_LOG_INTERVAL).await;
                drop(summary);
            });
        }
    }
}

impl Drop for Summary {
    fn drop(&mut self) {
        if let locks @ 1.. = self.0.swap(0, Ordering::Relaxed).saturating_sub(LOSS_LOG_LINES) {
            tracing::warn!(target: LOG_TARGET, locks, "further session locks were lost");
        }
    }
}
