//! A new proxy takes over the address of an old one without any connection being refused or reset.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use support::{ByteClient, Kind, Proxy, ProxyOptions, Value, free_port, shared};

use crate::common::texts::logged;
use crate::common::{PROXY, ended, patient};

async fn options() -> ProxyOptions {
    patient(shared(Kind::any(), 3).await.addresses())
}

/// Connects, sends PING and disconnects in a loop until `stop` is set. Returns the number of iterations. Panics if a
/// connection is refused, reset or not answered.
async fn ping_loop(address: String, stop: Arc<AtomicBool>) -> u64 {
    let mut visits = 0;
    while !stop.load(Ordering::Relaxed) {
        let mut client = ByteClient::connect(&address).await;
        assert_eq!(client.call(&["PING"]).await, Value::simple("PONG"));
        visits += 1;
    }
    visits
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_port_is_handed_over_without_losing_a_connection() {
    let options = options().await.set("reuse_port", true).set("shutdown_grace_ms", 2_000);
    let mut proxy = Proxy::start(PROXY, options.clone()).await;
    let stop = Arc::new(AtomicBool::new(false));
    let visitors: Vec<_> = (0..8).map(|_| tokio::spawn(ping_loop(proxy.address(), Arc::clone(&stop)))).collect();
    for _ in 0..3 {
        let next = Proxy::start_at(PROXY, proxy.port(), options.clone()).await;
        proxy.terminate();
        ended(&proxy).await;
        proxy = next;
    }
    stop.store(true, Ordering::Relaxed);
    for visitor in visitors {
        assert!(visitor.await.expect("never refused, reset or left without an answer") > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_drain_does_not_delay_the_port_handover() {
    let options = options().await.set("shutdown_grace_ms", 600_000);
    let proxy = Proxy::start(PROXY, options.clone().await_ready()).await;
    let key = support::unique_key("handover");
    let mut holder = proxy.connect().await;
    let lock = crate::common::granted(&holder.call(&["RLOCK", &key, "60000", "SESSION"]).await);
    proxy.terminate();
    proxy.wait_for_log(logged::SHUTTING_DOWN).await;

    // Even without `reuse_port`, the old proxy frees the port immediately.
    let next = Proxy::start_at(PROXY, proxy.port(), options.await_ready()).await;
    assert!(next.command(&["RLOCK", &key, "60000"]).await.is_null());
    assert_eq!(holder.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inherited_socket_keeps_connections_between_two_proxies() {
    let socket = Arc::new(TcpListener::bind(("127.0.0.1", free_port())).expect("a free port"));
    let address = socket.local_addr().expect("the socket is bound");
    let options = options().await.activated_by(&socket);
    for _ in 0..2 {
        let mut early = ByteClient::connect(address.to_string()).await;
        early.send(&["PING"]).await;
        let proxy = Proxy::start_at(PROXY, address.port(), options.clone()).await;
        assert_eq!(early.read_reply().await, Value::simple("PONG"));
        drop(early);
        proxy.terminate();
        ended(&proxy).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inherited_socket_serves_only_the_address_that_names_it() {
    let socket = Arc::new(TcpListener::bind(("127.0.0.1", free_port())).expect("a free port"));
    let port = socket.local_addr().expect("the socket is bound").port();
    let options = options().await.activated_by(&socket);
    let named = Proxy::start_at(PROXY, port, options.clone().set("listen", format!("localhost:{port}"))).await;
    assert_eq!(named.command(&["PING"]).await, Value::simple("PONG"));

    let elsewhere = options.set("listen", format!("127.0.0.1:{}", free_port()));
    let (status, log) = Proxy::fails(PROXY, port, &elsewhere).await;
    assert_eq!(status.code(), Some(69));
    let expected =
        format!("socket 1 (redlock), handed over by LISTEN_FDS, listens on 127.0.0.1:{port}, which `listen`");
    assert!(log.contains(&expected), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_held_by_another_process_fails_startup() {
    let taken = TcpListener::bind(("127.0.0.1", free_port())).expect("a free port");
    let port = taken.local_addr().expect("the socket is bound").port();
    for shared in [false, true] {
        let (status, log) = Proxy::fails(PROXY, port, &options().await.set("reuse_port", shared)).await;
        assert_eq!(status.code(), Some(69));
        assert!(log.contains(&format!("cannot listen on 127.0.0.1:{port}: Address already in use")), "{log}");
    }
}
