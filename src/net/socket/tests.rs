use std::time::Duration;

use super::*;
use crate::{Address, Listener};

fn anywhere() -> Address {
    Address::Tcp { host: "127.0.0.1".into(), port: 0 }
}

async fn connected(listener: &Listener) -> (Socket, TcpStream) {
    let Ok(Address::Tcp { host, port }) = listener.local_address() else { panic!("a TCP listener") };
    let (client, accepted) = tokio::join!(TcpStream::connect((host, port)), listener.accept());
    (accepted.expect("a client connects").0, client.expect("the listener accepts"))
}

#[tokio::test]
async fn keepalive_and_user_timeout_are_set_as_configured() {
    let listener = Listener::bind(&anywhere()).await.expect("a free port");
    let (socket, _client) = connected(&listener).await;
    let tcp = Tcp {
        keepalive_idle: Duration::from_secs(11),
        keepalive_interval: Duration::from_secs(7),
        keepalive_probes: 5,
        user_timeout: Some(Duration::from_millis(1_500)),
    };
    socket.configure(&tcp).expect("an open socket accepts options");
    socket.limit_unacknowledged(&tcp).expect("an open socket accepts options");

    let Socket::Tcp(stream) = &socket else { panic!("a TCP socket") };
    let options = SockRef::from(stream);
    assert!(stream.nodelay().expect("an option"));
    assert!(options.keepalive().expect("an option"));
    assert_eq!(options.tcp_keepalive_time().expect("an option"), Duration::from_secs(11));
    assert_eq!(options.tcp_keepalive_interval().expect("an option"), Duration::from_secs(7));
    assert_eq!(options.tcp_keepalive_retries().expect("an option"), 5);
    #[cfg(target_os = "linux")]
    assert_eq!(options.tcp_user_timeout().expect("an option"), Some(Duration::from_millis(1_500)));
}

#[tokio::test]
async fn a_reset_after_eof_is_reported_by_take_error() {
    let listener = Listener::bind(&anywhere()).await.expect("a free port");
    let (mut socket, client) = connected(&listener).await;
    drop(client);
    socket.ready(Interest::READABLE).await.expect("EOF");
    assert_eq!(socket.try_read(&mut BytesMut::new()).expect("EOF"), 0);
    assert!(socket.take_error().expect("an open socket").is_none());

    socket.try_write(b"to nobody").expect("the kernel has not seen the reset yet");
    let _ = socket.shutdown_write();
    socket.ready(Interest::ERROR).await.expect("an event");
    assert!(socket.take_error().expect("an open socket").is_some());
}
