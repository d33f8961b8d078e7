use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use super::*;

/// Delivers `signals` at the given delays after an initial SIGTERM. Returns the delay and name of the first one that is
/// not ignored as a duplicate of that SIGTERM, or `None` if all are ignored.
async fn counted(signals: &[(Duration, &'static str)]) -> Option<(Duration, &'static str)> {
    let (began, mut signals) = (Instant::now(), signals.iter());
    let next = async || match signals.as_slice().first() {
        Some((after, signal)) => {
            sleep_until(began + *after).await;
            signals.next();
            *signal
        }
        None => std::future::pending().await,
    };
    let signal = timeout(Duration::from_secs(60), next_distinct_signal("SIGTERM", next)).await.ok()?;
    Some((began.elapsed(), signal))
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_signal_is_ignored() {
    let (at_once, later) = (Duration::from_millis(1), SIGNAL_DEBOUNCE + Duration::from_millis(5));
    assert_eq!(counted(&[(at_once, "SIGTERM")]).await, None);
    assert_eq!(counted(&[(at_once, "SIGTERM"), (later, "SIGTERM")]).await, Some((later, "SIGTERM")));
    assert_eq!(counted(&[(at_once, "SIGINT")]).await, Some((at_once, "SIGINT")));
}
