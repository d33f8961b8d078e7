use futures_util::FutureExt;

use super::*;

#[tokio::test]
async fn begun_resolves_for_early_and_late_waiters() {
    let drain = Drain::default();
    let early = drain.begun();
    let waiting = tokio::spawn(drain.begun());
    assert!(!drain.has_begun());
    assert!(drain.begun().now_or_never().is_none());
    drain.begin();
    assert!(drain.has_begun());
    early.await;
    waiting.await.expect("no panic");
    drain.begun().await;
}
