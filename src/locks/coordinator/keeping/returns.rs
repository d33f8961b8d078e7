//! Evens out the long locks when a member votes again, or this proxy starts.
//!
//! A short lock that a member has missed is repaired by its next renewal, and a short leftover expires. A long one could stay
//! for days, so this runs the [check before a restart](super::restart) for those. It reads nothing while the voters stay the same.

use std::sync::Arc;

use tokio::time::{sleep, timeout};

use crate::backoff::Backoff;
use crate::coordinator::Coordinator;
use crate::limits::{EVENING_DELAY, PARTIAL_COPY_PAUSE_LONGEST};
use crate::set::Primaries;

impl Coordinator {
    /// Never returns, unless the members are not tracked.
    pub async fn keep_long_locks_even(self: Arc<Self>, primaries: Arc<Primaries>) {
        let Some(mut returns) = primaries.returns() else { return };
        loop {
            returns.next().await;

            let mut backoff = Backoff::between(EVENING_DELAY, PARTIAL_COPY_PAUSE_LONGEST);
            loop {
                // The releases that proxies have kept for the member go first, and members often return together.
                sleep(EVENING_DELAY).await;
                returns.catch_up();
                if Box::pin(self.even_out_long_locks(&primaries)).await {
                    break;
                }
                let _ = timeout(backoff.next_delay(), returns.next()).await;
            }
        }
    }
}
