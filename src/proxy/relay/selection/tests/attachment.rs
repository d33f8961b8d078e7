use futures_util::FutureExt;

use super::*;

#[tokio::test]
async fn connections_to_the_previous_upstream_are_retired() {
    let all = Arc::new(Attachments::default());
    let (previous, current) = (all.attach(1), all.attach(2));
    assert!(previous.retired().now_or_never().is_none());
    assert_eq!(all.retire(2, UpstreamWrites::Unconfirmed), 1);
    previous.retired().await;
    assert!(current.retired().now_or_never().is_none());
    // Each connection is counted, and therefore logged, only once.
    assert_eq!(all.retire(2, UpstreamWrites::Unconfirmed), 0);
    drop((previous, current));
    assert!(all.states.is_empty());
}

#[tokio::test]
async fn connection_refused_a_write_is_retired_after_failover() {
    let all = Arc::new(Attachments::default());
    let (reader, writer) = (all.attach(1), all.attach(1));
    writer.on_readonly();
    all.check_requested().await;
    assert_eq!(all.retire(1, UpstreamWrites::Unconfirmed), 0);
    let waiting = tokio::spawn(async move { writer.retired().await });
    tokio::task::yield_now().await;
    assert_eq!(all.retire(1, UpstreamWrites::Accepted), 1);
    waiting.await.expect("it is woken");
    assert!(reader.retired().now_or_never().is_none());
}
