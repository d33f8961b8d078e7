mod distribution;

use futures_util::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use super::*;
use crate::relay::tests::upstreams;

/// Creates a shared connection whose server never reads. Returns the handle of its only client, and the server's
/// socket.
fn shared_for(lifetime: Duration) -> (ConnectionShare, UnixStream) {
    let (upstreams, (proxy_side, server_side)) = (upstreams(1, None, 0), UnixStream::pair().expect("two sockets"));
    let settings = SharedSettings {
        options: ConnectOptions::default(),
        database_after_script: None,
        stall_timeout: lifetime,
        lifetime,
    };
    let (_, share) =
        SharedConnection::begin(Socket::Unix(proxy_side), upstreams.attachments.attach(0), settings, upstreams);
    (share.expect("a new connection accepts a client"), server_side)
}

/// A client that waits to write must not be woken by replies that it has not read. Its session would busy-loop, and
/// starve all other tasks on a single worker.
#[tokio::test]
async fn unread_replies_do_not_wake_a_blocked_writer() {
    let (share, _server) = shared_for(Duration::from_secs(300));
    while share.try_write(b"*1\r\n$4\r\nPING\r\n").is_ok() {}
    share.inbox.deliver(b"+PONG\r\n");
    assert!(share.ready(Interest::WRITABLE).now_or_never().is_none());
    assert!(share.ready(Interest::READABLE).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn expired_connection_closes_after_its_clients_leave() {
    let (began, lifetime) = (Instant::now(), Duration::from_secs(300));
    let (share, mut server) = shared_for(lifetime);
    share.ready(Interest::READABLE).await;
    assert!(share.is_draining() && !share.inbox.has_ended() && began.elapsed() >= lifetime);
    drop(share);
    assert_eq!(server.read(&mut [0]).await.expect("EOF"), 0);
}

#[test]
fn requests_are_counted() {
    assert_eq!(count_requests(b"*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n"), Some(3));
    assert_eq!(count_requests(b"*1\r\n$4\r\nPING\r\nPING\r\n"), None);
}
