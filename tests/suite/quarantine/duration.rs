//! Primaries enter and leave quarantine without operator action.

use std::time::Duration;

use support::{Fleet, Kind, Proxy, Value, eventually, unique_key};

use super::{MARKER, Quarantine, state};
use crate::common::texts::{error, reason};
use crate::common::{LONGEST_TTL, PROXY, every_primary_holds, granted, outlive, reasons, settled, start, voters};

/// The smallest allowed `max_ttl_ms`, so that a quarantine ends within a test.
const SHORT_TTL: &str = "1000";

#[apply(simulated)]
async fn quarantine_ends_when_every_lost_lock_has_expired() {
    for &kind in Kind::all() {
        let mut fleet = Fleet::start(kind, 3).await;
        let proxy = start(Quarantine::Auto.options(fleet.addresses()).set("max_ttl_ms", SHORT_TTL)).await;
        assert_eq!(proxy.counter("quarantines").await, 0, "a new set that may vote at once");
        fleet[0].flushall().await;
        // Make sure that the witness key's TTL starts after the data loss.
        outlive(&fleet[1], "1").await;
        let key = unique_key("witness");
        assert_eq!(fleet[1].command(&["SET", &key, "", "PX", SHORT_TTL]).await, Value::ok());
        voters(&proxy, 2).await;
        voters(&proxy, 3).await;
        assert!(!fleet[1].exists(&key).await, "{kind} votes before max_ttl_ms has passed");
        assert_eq!(proxy.counter("quarantines").await, 1);
        let marker = fleet[0].get(MARKER).await.expect("it is marked");
        assert!(marker.starts_with("1 main 3 1000 ") && marker.ends_with(" sound"), "{marker}");
        assert_eq!(fleet[0].pttl(MARKER).await, -1);
    }
}

#[apply(simulated)]
async fn quarantined_primary_gets_everything_and_has_no_vote() {
    for &kind in Kind::all() {
        let mut fleet = Fleet::start(kind, 3).await;
        let proxy = start(Quarantine::Auto.options(fleet.addresses())).await;
        fleet[0].flushall().await;
        voters(&proxy, 2).await;
        let key = unique_key("job");
        let lock = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        every_primary_holds(&fleet, &key, &lock.token).await;
        // With another primary down, the quarantined one does not complete a quorum.
        fleet[1].kill();
        eventually(async || state(&proxy, 1).await == "down", "it to be down").await;
        let (head, why) = reasons(&proxy.command(&["REXTEND", &key, &lock.token, LONGEST_TTL]).await);
        assert_eq!(head, error::no_quorum(1, 3, 2));
        assert!(why[0].1.starts_with("quarantined for ") && why[0].1.ends_with(" ms: flushed"), "{why:?}");
        let (head, _) = reasons(&proxy.command(&["RLOCK", &unique_key("other"), LONGEST_TTL]).await);
        assert_eq!(head, error::no_quorum(1, 3, 2));
        let (head, _) = reasons(&proxy.command(&["RUNLOCK", &key, &lock.token]).await);
        assert_eq!(head, error::no_quorum(1, 3, 2));
        eventually(async || !fleet[0].exists(&key).await, "the record to be deleted there, too").await;
    }
}

/// When the proxy renews a session lock, it also restores the lock's record on a primary that has lost its data.
#[apply(simulated)]
async fn session_renewal_restores_a_record_on_a_quarantined_primary() {
    for &kind in Kind::all() {
        let mut fleet = Fleet::start(kind, 3).await;
        let proxy = start(Quarantine::Auto.options(fleet.addresses())).await;
        let key = unique_key("job");
        let mut client = proxy.connect().await;
        let lock = granted(&client.call(&["RLOCK", &key, "3000", "SESSION"]).await);
        eventually(async || fleet.holding(&key).await == 3, "its records").await;
        fleet[0].flushall().await;
        let is_back = async || fleet[0].get(&key).await.as_deref() == Some(lock.token.as_str());
        eventually(is_back, "the record to be put back").await;
        eventually(async || proxy.counter("rextend_records_restored").await >= 1, "it to be counted").await;
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        settled(&proxy).await;
        assert_eq!(fleet.holding(&key).await, 0);
    }
}

/// REXTEND restores a lock's record on a primary that lost it in a flush.
#[apply(simulated)]
async fn rextend_restores_a_record_on_a_quarantined_primary() {
    for &kind in Kind::all() {
        let mut fleet = Fleet::start(kind, 3).await;
        let proxy = start(Quarantine::Auto.options(fleet.addresses())).await;
        let key = unique_key("job");
        let lock = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        every_primary_holds(&fleet, &key, &lock.token).await;
        fleet[0].flushall().await;
        let is_back = async || {
            let reply = proxy.command(&["REXTEND", &key, &lock.token, LONGEST_TTL]).await;
            assert!(matches!(reply, Value::Integer(1..)), "{kind}: {reply:?}");
            fleet[0].get(&key).await.as_deref() == Some(lock.token.as_str())
        };
        eventually(is_back, "the record to be put back").await;
        eventually(async || proxy.counter("rextend_records_restored").await >= 1, "it to be counted").await;
        assert_eq!(proxy.command(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        settled(&proxy).await;
        assert_eq!(fleet.holding(&key).await, 0, "{kind}");
    }
}

#[apply(simulated)]
async fn a_new_set_grants_its_first_lock_when_max_ttl_has_passed() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let options = Quarantine::Auto.options(fleet.addresses()).set("new_set", "wait").set("max_ttl_ms", 2_000);
    let proxy = Proxy::start(PROXY, options).await;
    let key = unique_key("job");
    let refused = proxy.command(&["RLOCK", &key, "2000"]).await;
    assert!(refused.is_error_with(&format!("NOQUORUM {}", reason::NEW_SET)), "{refused:?}");
    assert_eq!(proxy.info("ready").await.as_deref(), Some("0"));
    let witness = unique_key("witness");
    assert_eq!(fleet[0].command(&["SET", &witness, "", "PX", "1500"]).await, Value::ok());
    proxy.wait_ready().await;
    assert!(!fleet[0].exists(&witness).await);
    granted(&proxy.command(&["RLOCK", &key, "2000"]).await);
}

/// A new set of primaries grants no lock until all of them are reachable. The missing primary could also be configured
/// in another proxy, which could form a different set with it.
#[apply(simulated)]
async fn new_set_waits_for_a_primary_that_is_down() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    fleet[2].kill();
    let proxy = Proxy::start(PROXY, Quarantine::Auto.options(fleet.addresses()).set("max_ttl_ms", SHORT_TTL)).await;
    let waits = async || {
        let (head, why) = reasons(&proxy.command(&["RLOCK", &unique_key("job"), SHORT_TTL]).await);
        let reason = format!(
            "of a new set, which begins when {} can be used, or by redlock-proxy primaries begin",
            fleet[2].address()
        );
        head == error::no_quorum(0, 3, 2) && why[0].1 == reason
    };
    eventually(waits, "it to say for whom it waits").await;
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert!(waits().await && !fleet[0].exists(MARKER).await && !fleet[1].exists(MARKER).await);
    fleet[2].restart().await;
    voters(&proxy, 3).await;
    granted(&proxy.command(&["RLOCK", &unique_key("job"), SHORT_TTL]).await);
}
