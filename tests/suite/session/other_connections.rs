//! Any client that knows the token can extend and release a session lock, from another connection or through another
//! proxy. A client with the same owner name can take the lock over after a proxy has died.

use support::{Kind, Proxy, Value, eventually, unique_key};

use crate::common::{
    LONGEST_TTL, Rig, SESSION_TTL, bind, bound, counted, every_primary_holds, granted, no_primary_holds, none_bound,
    outlive, patient, start,
};

#[apply(simulated)]
async fn another_connection_releases_a_sessions_lock() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("other");
    let mut client = rig.proxy.connect().await;
    let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &[]).await;
    assert_eq!(rig.proxy.command(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    no_primary_holds(&rig.fleet, &key).await;
    assert_eq!(rig.proxy.counter("session_locks").await, 0);
    let renewals = rig.proxy.counter("session_renewals").await;
    outlive(&rig.fleet[0], SESSION_TTL).await;
    assert_eq!(rig.proxy.counter("session_renewals").await, renewals);
    assert_eq!(rig.proxy.counter("session_lost").await, 0, "it was given back");
    assert!(client.call(&["REXTEND", &key, &lock.token, SESSION_TTL]).await.is_null());
}

#[apply(simulated)]
async fn release_through_another_proxy_ends_the_session_lock() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        let other = start(patient(rig.fleet.addresses())).await;
        let key = unique_key("proxy");
        let mut client = rig.proxy.connect().await;
        let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &[]).await;
        assert!(other.command(&["REXTEND", &key, &lock.token, LONGEST_TTL]).await.integer() > 50_000);
        assert_eq!(other.command(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        no_primary_holds(&rig.fleet, &key).await;
        counted(&rig.proxy, "session_lost", 1).await;
        assert_eq!(rig.proxy.counter("rextend_records_restored").await, 0);
        no_primary_holds(&rig.fleet, &key).await;
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(0));
        assert!(client.call(&["REXTEND", &key, &lock.token, SESSION_TTL]).await.is_null());
    }
}

async fn taken_over(previous: &Proxy, proxy: &Proxy, rig: &Rig, key: &str) {
    let mut client = previous.connect().await;
    let lock = bind(&mut client, &rig.fleet, key, LONGEST_TTL, &["OWNER", "me", "TAKEOVER"]).await;
    previous.kill();
    client.expect_closed().await;
    // Other owners are refused. The same owner gets the lock immediately, without it ever being free.
    assert!(proxy.command(&["RLOCK", key, LONGEST_TTL, "OWNER", "another", "TAKEOVER"]).await.is_null());
    let mut client = proxy.connect().await;
    let newer = granted(&client.call(&["RLOCK", key, SESSION_TTL, "SESSION", "OWNER", "me", "TAKEOVER"]).await);
    assert_ne!(newer.token, lock.token);
    assert!(client.call(&["REXTEND", key, &newer.token, SESSION_TTL]).await.integer() > 0);
    assert!(proxy.command(&["RLOCK", key, LONGEST_TTL]).await.is_null());
    assert_eq!(client.call(&["RUNLOCK", key, &newer.token]).await, Value::Integer(1));
}

#[apply(simulated)]
async fn session_lock_moves_to_another_proxy_after_a_kill() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        let previous = start(patient(rig.fleet.addresses())).await;
        taken_over(&previous, &rig.proxy, &rig, &unique_key("killed")).await;
    }
}

/// A client reconnects and requests its session lock again with the same `OWNER`, while its old connection lingers
/// half-dead. The old connection loses the lock, so closing it releases nothing.
#[apply(simulated)]
async fn take_over_ends_the_previous_session_lock() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("former");
    let mut previous = rig.proxy.connect().await;
    let lock = bind(&mut previous, &rig.fleet, &key, SESSION_TTL, &["OWNER", "me", "TAKEOVER"]).await;
    let mut client = rig.proxy.connect().await;
    let newer = granted(&client.call(&["RLOCK", &key, SESSION_TTL, "SESSION", "OWNER", "me", "TAKEOVER"]).await);
    counted(&rig.proxy, "session_lost", 1).await;
    assert!(previous.call(&["REXTEND", &key, &lock.token, SESSION_TTL]).await.is_null());
    drop(previous);
    outlive(&rig.fleet[0], SESSION_TTL).await;
    let quorum = async || {
        let values = rig.fleet.get(&key).await;
        values.iter().filter(|value| value.as_ref() == Some(&newer.token)).count() >= 2
    };
    eventually(quorum, "the newer lock to be kept").await;
    bound(&rig.proxy, 1).await;
    drop(client);
    none_bound(&rig.proxy).await;
}

#[apply(simulated)]
async fn a_lock_is_held_while_its_token_is_handed_to_another_process() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("handed");
    let mut client = rig.proxy.connect().await;
    let lock = bind(&mut client, &rig.fleet, &key, LONGEST_TTL, &[]).await;
    let mut successor = rig.proxy.connect().await;
    assert!(successor.call(&["REXTEND", &key, &lock.token, LONGEST_TTL]).await.integer() > 50_000);
    // Disconnect with a reset, which stops renewal but does not release the lock.
    client.reset();
    none_bound(&rig.proxy).await;
    every_primary_holds(&rig.fleet, &key, &lock.token).await;
    assert_eq!(successor.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
}
