use std::sync::Arc;

use futures_util::FutureExt;

use super::*;

#[tokio::test]
async fn disconnect_cancels_current_and_later_waits() {
    let client = Arc::new(ClientPresence::default());
    let early = tokio::spawn({
        let client = Arc::clone(&client);
        async move { client.wait_cancelled().await }
    });
    tokio::task::yield_now().await;
    assert!(!client.has_left() && client.wait_cancelled().now_or_never().is_none());
    client.leave();
    early.await.expect("no panic");
    client.wait_cancelled().await;
    assert!(client.has_left() && client.is_wait_cancelled());
}

#[tokio::test]
async fn cancelling_a_wait_does_not_mark_the_client_as_gone() {
    let client = ClientPresence::default();
    client.cancel_wait();
    client.wait_cancelled().await;
    assert!(!client.has_left());
}
