//! `REXTEND … SESSION` moves a held lock to another connection or proxy.

use support::{ByteClient, Fleet, Kind, Proxy, Value, eventually};

use crate::common::{granted, patient, resp3, start};

const TTL: &str = "3000";

async fn two_proxies() -> (Fleet, Proxy, Proxy) {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let first = start(patient(fleet.addresses())).await;
    let second = start(patient(fleet.addresses())).await;
    (fleet, first, second)
}

async fn resume(client: &mut ByteClient, key: &str, token: &str) -> Value {
    client.call(&["REXTEND", key, token, TTL, "SESSION", "NOTIFY", "WITHIN", "2000"]).await
}

/// Waits until the proxy has renewed each of its locks for longer than the ttl.
async fn outlast_ttl(proxy: &Proxy) {
    let enough = proxy.counter("session_renewals").await + 4 * proxy.counter("session_locks").await;
    eventually(async || proxy.counter("session_renewals").await > enough, "the renewals").await;
}

fn push(words: [&str; 3]) -> Value {
    Value::Push(words.map(Value::bulk).to_vec())
}

#[apply(simulated)]
async fn every_kind_of_lock_is_resumed_when_its_proxy_announces_a_shutdown() {
    let (_fleet, first, second) = two_proxies().await;
    let mut holders = Vec::new();
    for mode in [&["FENCE"][..], &["SHARED"], &["PERMITS", "1"]] {
        let mut client = resp3(&first).await;
        let grant = client.call(&[&["RLOCK", mode[0], TTL, "SESSION", "NOTIFY"], mode].concat()).await;
        holders.push((client, mode[0], grant.items()[0].text()));
    }
    first.terminate();
    for (client, key, token) in &mut holders {
        assert_eq!(client.read_reply().await, push(["rlock-resume", key, token]));
        *client = resp3(&second).await;
        for _ in 0..3 {
            assert!(resume(client, key, token).await.integer() > 0);
        }
    }
    assert_eq!(second.counter("session_locks").await, 3);
    outlast_ttl(&second).await;
    for (client, key, token) in &mut holders {
        assert_eq!(client.call(&["RUNLOCK", key, token]).await, Value::Integer(1));
        assert!(resume(client, key, token).await.is_null());
    }
    assert_eq!(second.counter("session_locks").await, 0);
}

#[apply(simulated)]
async fn frozen_proxy_spares_a_lock_that_was_resumed_elsewhere() {
    let (_fleet, first, second) = two_proxies().await;
    let (mut old, mut new) = (resp3(&first).await, resp3(&second).await);
    let token = granted(&old.call(&["RLOCK", "job", TTL, "SESSION", "NOTIFY"]).await).token;
    first.pause();
    assert!(resume(&mut new, "job", &token).await.integer() > 0);
    outlast_ttl(&second).await;
    first.resume();
    assert_eq!(old.read_reply().await, push(["rlock-lost", "job", &token]));
    outlast_ttl(&second).await;
    assert_eq!(new.call(&["RUNLOCK", "job", &token]).await, Value::Integer(1));
}

#[apply(simulated)]
async fn lock_belongs_to_the_connection_that_resumed_it_last() {
    let (_fleet, proxy, other) = two_proxies().await;
    let token = granted(&other.command(&["RLOCK", "job", "60000"]).await).token;
    let (mut old, mut new) = (resp3(&proxy).await, resp3(&proxy).await);
    for client in [&mut old, &mut new] {
        assert!(resume(client, "job", &token).await.integer() > 0);
    }
    old.call(&["RESET"]).await;
    outlast_ttl(&proxy).await;
    assert_eq!(other.command(&["RUNLOCK", "job", &token]).await, Value::Integer(1));
    assert_eq!(new.read_reply().await, push(["rlock-lost", "job", &token]));
}

#[apply(simulated)]
async fn refused_resumption_says_why_and_keeps_the_lock() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses()).set("session.release_on_close", "true")).await;
    let mut holder = resp3(&proxy).await;
    let token = granted(&holder.call(&["RLOCK", "job", TTL, "SESSION"]).await).token;
    assert!(resume(&mut resp3(&proxy).await, "job", &token).await.is_error_with("ERR a lock cannot be resumed"));
    assert!(resume(&mut proxy.connect().await, "job", &token).await.is_error_with("ERR NOTIFY"));
    assert!(holder.call(&["REXTEND", "job", &token, "99", "SESSION"]).await.is_error());
    assert!(resume(&mut holder, "job", &token).await.integer() > 0);
}

#[apply(simulated)]
async fn a_late_resume_on_an_abandoned_connection_ends_no_renewals() {
    let (_fleet, proxy, _) = two_proxies().await;
    for (key, quits) in [("closed", false), ("quit", true)] {
        let (mut old, mut new) = (resp3(&proxy).await, resp3(&proxy).await);
        let token = granted(&old.call(&["RLOCK", key, TTL, "SESSION", "NOTIFY"]).await).token;
        for client in [&mut new, &mut old] {
            assert!(resume(client, key, &token).await.integer() > 0);
        }
        if quits {
            assert_eq!(old.call(&["QUIT"]).await, Value::ok());
        }
        drop(old);
        outlast_ttl(&proxy).await;
        assert_eq!(new.call(&["RUNLOCK", key, &token]).await, Value::Integer(1), "{key}");
    }
}

#[apply(simulated)]
async fn a_lapsed_session_is_lost_only_on_its_own_connection() {
    let (_fleet, first, second) = two_proxies().await;
    let (mut old, mut elsewhere) = (resp3(&first).await, resp3(&second).await);
    let token = granted(&old.call(&["RLOCK", "job", TTL, "SESSION", "NOTIFY"]).await).token;
    first.pause();
    assert!(resume(&mut elsewhere, "job", &token).await.integer() > 0);
    outlast_ttl(&second).await;
    first.resume();
    assert_eq!(old.read_reply().await, push(["rlock-lost", "job", &token]));
    assert!(old.call(&["REXTEND", "job", &token, TTL]).await.is_null());

    let mut new = resp3(&first).await;
    assert!(resume(&mut new, "job", &token).await.integer() > 0);
    assert_eq!(new.call(&["RUNLOCK", "job", &token]).await, Value::Integer(1));
}
