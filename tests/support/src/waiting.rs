//! Polling for conditions, and unique key names.
//!
//! A test with a fixed sleep is either slow or flaky. Tests poll a condition instead, and time out only if something
//! hangs.

use std::fmt::Display;
use std::process;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::simulated;

/// Timeout for every wait in this crate. It only detects hangs; tests never assert it as a bound.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Polling interval: short compared with a lock operation of the proxy, but long enough not to be a busy loop on two
/// cores.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls `condition` every few milliseconds until it is true. Panics after [`TIMEOUT`], with `what` in the message.
#[track_caller]
pub fn eventually<C>(condition: C, what: impl Display) -> impl Future<Output = ()>
where
    C: AsyncFnMut() -> bool,
{
    let caller = std::panic::Location::caller();
    wait_for(condition, move || format!("{what} (awaited at {caller})"))
}

async fn wait_for<C: AsyncFnMut() -> bool>(mut condition: C, what: impl FnOnce() -> String) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < TIMEOUT, "gave up after {TIMEOUT:?}: {}", what());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a key that no other test in any process uses: `prefix:<process>:<number>`.
pub fn unique_key(prefix: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    if let Some(number) = simulated::draw() {
        return format!("{prefix}:0:{number}");
    }
    format!("{prefix}:{}:{}", process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}
