//! Tests of taking over a listening address and handing it to a successor.

use super::*;

fn anywhere() -> Address {
    Address::Tcp { host: "127.0.0.1".into(), port: 0 }
}

async fn bind_shared(address: &Address) -> io::Result<Listener> {
    Listener::bind_with(address, BindOptions { reuse_port: true, only_v6: false }).await
}

#[tokio::test]
async fn a_stale_socket_file_is_replaced_but_a_live_one_is_not() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("proxy.sock");
    let address = Address::Unix(path.clone());
    // Closing a listener leaves its file behind, just as a killed process does.
    drop(std::os::unix::net::UnixListener::bind(&path).expect("a fresh name"));

    let first = Listener::bind(&address).await.expect("the address is free");
    let refused = Listener::bind(&address).await.expect_err("somebody listens there");
    assert_eq!(refused.kind(), ErrorKind::AddrInUse);
    assert!(path.exists());
    drop(first);
    assert!(!path.exists());
}

#[tokio::test]
async fn a_regular_file_is_never_removed() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("notes.txt");
    fs::write(&path, "important").expect("a writable folder");
    assert!(Listener::bind(&Address::Unix(path.clone())).await.is_err());
    assert_eq!(fs::read(&path).expect("still there"), b"important");
}

#[tokio::test]
async fn drop_keeps_the_socket_file_of_a_successor() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("proxy.sock");
    let first = Listener::bind(&Address::Unix(path.clone())).await.expect("a fresh name");
    fs::rename(&path, folder.path().join("moved.sock")).expect("a writable folder");
    let _second = Listener::bind(&Address::Unix(path.clone())).await.expect("a fresh name again");
    drop(first);
    assert!(path.exists());
}

#[tokio::test]
async fn shared_address_refuses_a_listener_that_does_not_share() {
    let folder = tempfile::tempdir().expect("a folder");
    for address in [anywhere(), Address::Unix(folder.path().join("proxy.sock"))] {
        let first = bind_shared(&address).await.expect("a free address");
        let address = first.local_address().expect("bound");
        let _second = bind_shared(&address).await.expect("the address is shared");
        let refused = Listener::bind(&address).await.expect_err("a listener without reuse_port is refused");
        assert_eq!(refused.kind(), ErrorKind::AddrInUse, "{address}");
    }
}

#[tokio::test]
async fn shared_socket_file_hands_new_connections_to_the_successor() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("proxy.sock");
    let address = Address::Unix(path.clone());
    let previous = bind_shared(&address).await.expect("a fresh name");
    let _before = UnixStream::connect(&path).await.expect("the listener accepts");
    let successor = bind_shared(&address).await.expect("the address is shared");
    let _behind = UnixStream::connect(&path).await.expect("the listener accepts");
    assert!(previous.stop_new_connections());
    for listener in [&previous, &successor] {
        listener.accept_waiting().expect("each listener has one client");
        assert_eq!(listener.accept_waiting().expect_err("one only").kind(), ErrorKind::WouldBlock);
    }
    drop(previous);
    UnixStream::connect(&path).await.expect("the socket file belongs to the new listener");
    assert_eq!(fs::read_dir(folder.path()).expect("readable").count(), 1);
}

#[cfg(any(target_os = "linux", target_os = "android"))]
#[tokio::test]
async fn pending_connections_are_accepted_after_a_listener_stops() {
    use std::time::Duration;

    use bytes::BytesMut;
    use tokio::io::Interest;
    use tokio::time::timeout;

    let previous = bind_shared(&anywhere()).await.expect("a free port");
    let address = previous.local_address().expect("bound");
    let Address::Tcp { host, port } = address.clone() else { panic!("a TCP listener") };
    let client = TcpStream::connect((host.as_str(), port)).await.expect("the listener accepts");
    assert!(previous.stop_new_connections());
    let newcomer = tokio::spawn(async move { TcpStream::connect((host.as_str(), port)).await });
    // The new connection is neither refused nor established.
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!newcomer.is_finished());

    let (mut accepted, _) = previous.accept_waiting().expect("the client that connected earlier");
    assert_eq!(previous.accept_waiting().expect_err("no other client is queued").kind(), ErrorKind::WouldBlock);
    client.try_write(b"hello").expect("the connection is open");
    accepted.ready(Interest::READABLE).await.expect("the client's data");
    assert_eq!(accepted.try_read(&mut BytesMut::with_capacity(16)).expect("the client's data"), 5);

    let successor = bind_shared(&address).await.expect("the address is shared");
    drop(previous);
    let (_socket, _) = timeout(Duration::from_secs(30), successor.accept()).await.expect("it comes").expect("a client");
    newcomer.await.expect("no panic").expect("the new client is not refused");
}
