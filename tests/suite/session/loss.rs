//! A lost lock is logged without its token, and its records refuse rivals until they expire.
//! `traps/renewal.rs` checks that it stays lost.

use support::{Fleet, Kind, Proxy, ProxyOptions, Relay, eventually, unique_key};

use crate::common::texts::logged;
use crate::common::{Rig, SESSION_TTL, bind, counted, granted, occupy, outlive, patient, relays, start};

/// Its first renewal leaves most of the validity.
const LONG_TTL: &str = "30000";

#[apply(simulated)]
async fn session_lock_without_records_is_lost_at_next_renewal() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        let key = unique_key("gone");
        let mut client = rig.proxy.connect().await;
        let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &[]).await;
        assert!(rig.fleet[0].del(&key).await);
        occupy(&rig.fleet[1], &key, "somebody else").await;
        counted(&rig.proxy, "session_lost", 1).await;
        let lacking = async || rig.fleet[2].get(&key).await.is_none();
        eventually(lacking, "the last record to expire").await;
        assert_eq!(rig.fleet[1].get(&key).await.as_deref(), Some("somebody else"));
        assert_eq!(rig.proxy.counter("session_locks").await, 0);
        let line = rig.proxy.wait_for_log(logged::SESSION_LOCK_LOST).await;
        assert!(line.contains(&key) && !rig.proxy.log().contains(&lock.token), "{line}");
    }
}

fn options(fleet: &Fleet) -> ProxyOptions {
    patient(fleet.addresses()).set("node_timeout_ms", 1_000)
}

/// Waits for the loss of `job`, which the first primary never had. A rival must still be refused.
async fn is_lost_but_not_free(proxy: &Proxy, fleet: &Fleet) {
    counted(proxy, "session_lost", 1).await;
    fleet[0].del("job").await;
    // Longer than any delete would be postponed.
    outlive(&fleet[0], "2500").await;
    assert!(proxy.command(&["RLOCK", "job", LONG_TTL]).await.is_null());
}

#[apply(simulated)]
async fn a_lock_that_is_lost_with_a_removed_member_still_refuses_rivals() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet)).await;
    occupy(&fleet[0], "job", "a failed attempt").await;
    let mut holder = proxy.connect().await;
    granted(&holder.call(&["RLOCK", "job", LONG_TTL, "SESSION"]).await);
    let step = async || proxy.command(&["RPRIMARIES", "APPLY", "WITHOUT", &fleet[2].address()]).await.items()[0].text();
    eventually(async || matches!(&*step().await, "changed" | "done"), "the removal").await;
    is_lost_but_not_free(&proxy, &fleet).await;
}

#[apply(simulated)]
async fn a_lock_that_is_lost_to_a_failed_take_over_still_refuses_rivals() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (proxy, relays) = (start(options(&fleet)).await, relays(&fleet));
    let other = start(patient(relays.iter().map(Relay::address)).set("node_timeout_ms", 1_000)).await;
    occupy(&fleet[0], "job", "a failed attempt").await;
    let mut holder = proxy.connect().await;
    let lock = granted(&holder.call(&["RLOCK", "job", LONG_TTL, "OWNER", "me", "TAKEOVER", "SESSION"]).await);
    relays[2].hold_from(&lock.token);
    let retry = other.command(&["RLOCK", "job", LONG_TTL, "OWNER", "me", "TAKEOVER"]).await;
    assert!(retry.is_error() || retry.is_null(), "{retry:?}");
    is_lost_but_not_free(&proxy, &fleet).await;
}
