use super::super::tests_support::{Client, Proxy, eventually};

/// Returns a client that has taken over the lock `a` from an earlier client, with `SESSION`.
async fn taken_over(proxy: &Proxy) -> Client {
    let mut previous = proxy.connect().await;
    previous.send("RLOCK a 60000 OWNER me TAKEOVER\r\n").await;
    previous.expect("*2\r\n$43\r\nme:").await;
    let mut client = proxy.connect().await;
    client.send("RLOCK a 60000 OWNER me TAKEOVER SESSION\r\n").await;
    client.expect("*2\r\n$43\r\nme:").await;
    client
}

/// The records of a take-over must not be deleted from the primaries when its client sends `QUIT`. `QUIT` does not
/// prove that the client has read this grant, and the owner may instead be relying on another grant, requested later
/// but answered earlier, that depends on the same keys.
#[tokio::test]
async fn quit_keeps_the_records_of_a_take_over() {
    let proxy = Proxy::start(|_| {}).await;
    let mut client = taken_over(&proxy).await;
    client.send("QUIT\r\n").await;
    eventually("the session is over", || proxy.service.counters.session_released_on_close.value() == 1).await;
    let records = proxy.primaries.records("a");
    assert_eq!(records.len(), 3);
    assert_eq!(records[0], records[1]);
    assert_eq!(records[0], records[2]);
}

#[tokio::test]
async fn quit_releases_a_take_over_whose_token_was_used() {
    let proxy = Proxy::start(|_| {}).await;
    let mut client = taken_over(&proxy).await;
    let token = String::from_utf8(proxy.primaries.records("a")[0].to_vec()).expect("a name and digits");
    client.send(&format!("REXTEND a {token} 60000\r\nQUIT\r\n")).await;
    eventually("the session is over", || proxy.service.counters.session_released_on_close.value() == 1).await;
    assert_eq!(proxy.primaries.records("a").len(), 0);
}

/// A lock request from a client that has already disconnected must not take over the lock. Simulates a request that was
/// delayed in a load balancer and arrives together with its EOF.
#[tokio::test]
async fn request_of_a_disconnected_client_takes_nothing_over() {
    let proxy = Proxy::start(|_| {}).await;
    for (key, options) in [("a", ""), ("b", " SESSION"), ("c", " WAIT 60000")] {
        let mut previous = proxy.connect().await;
        previous.send(&format!("RLOCK {key} 60000 OWNER me TAKEOVER\r\n")).await;
        previous.expect("*2\r\n$43\r\nme:").await;
        drop(previous);
        let records = proxy.primaries.records(key);
        proxy.primaries.hold();
        let asked = proxy.primaries.log().len();
        let mut client = proxy.connect().await;
        client.send(&format!("RLOCK {key} 60000 OWNER me TAKEOVER{options}\r\n")).await;
        eventually("the request has reached the primaries", || proxy.primaries.log().len() > asked).await;
        client.half_close().await;
        // The proxy has had no chance to read the EOF yet.
        proxy.primaries.answer();
        drop(client);
        proxy.wait_until_no_clients().await;
        assert_eq!(proxy.primaries.records(key), records, "{options}");
    }
}

/// One task renews all session locks, so a panic while renewing one lock must not stop the renewal of the others.
#[tokio::test]
async fn panic_in_one_renewal_does_not_stop_the_others() {
    let proxy = Proxy::start(|_| {}).await;
    let mut clients = Vec::new();
    for key in ["a", "b"] {
        let mut client = proxy.connect().await;
        client.send(&format!("RLOCK {key} 3000 SESSION\r\n")).await;
        client.expect_grant().await;
        clients.push(client);
    }
    proxy.primaries.panic_once("a");
    let counters = &proxy.service.counters;
    eventually("the renewal has panicked", || !proxy.primaries.is_panic_pending()).await;
    let renewed = counters.session_renewals.value();
    eventually("both are renewed", || counters.session_renewals.value() >= renewed + 4).await;
    assert_eq!((counters.session_lost.value(), counters.session_locks.value()), (0, 2));
}
