//! By default a refill touches only keys that it can show to be locks.

use futures_util::future::join_all;
use redlock_core::lock::{Owner, Token};
use redlock_locks::entropy::{Entropy as _, SystemEntropy};
use support::{Fleet, Kind, Proxy, Server, ServerOptions, Value};

use super::{DAY, HOUR, options, refilled, wait_for_status};
use crate::common::texts::reason;
use crate::common::{PROXY, former, granted, settled, start, voters};

const SHA1: &str = "da39a3ee5e6b4b0d3255bfef95601890afd80709";

pub(super) fn token(owner: Option<&Owner>) -> String {
    String::from_utf8(Token::sign(owner, SystemEntropy.token_bytes()).as_bytes().to_vec()).expect("ASCII")
}

/// Returns the test cases: each is the commands that create a key named `data`, holding application data that is not a
/// lock.
fn kinds_of_data() -> Vec<String> {
    vec![
        format!("SET data 829104 PX {HOUR}"),
        format!("SET data main:{SHA1} EX 31536000"),
        format!("SET data {} PX {HOUR}", "long".repeat(2_000)),
        "SET data for-ever".to_owned(),
        "HSET data 1 paid".to_owned(),
        format!("HSET data 1 paid;PEXPIRE data {HOUR}"),
        format!("ZADD data 7 player;PEXPIRE data {HOUR}"),
    ]
}

async fn create(server: &Server, commands: &str) {
    for command in commands.split(';') {
        assert!(!server.command(&command.split(' ').collect::<Vec<_>>()).await.is_error(), "{command}");
    }
}

#[tokio::test]
async fn expiring_data_stops_a_refill_before_its_first_write() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let founder = start(options(fleet.addresses())).await;
    granted(&founder.command(&["RLOCK", "job", HOUR]).await);
    settled(&founder).await;
    drop(founder);
    for (commands, index) in kinds_of_data().iter().flat_map(|commands| [(commands, 0), (commands, 2)]) {
        fleet[0].flushall().await;
        create(&fleet[index], commands).await;
        fleet[index].command(&["PEXPIRE", "data", DAY, "NX"]).await;
        let proxy = Proxy::start(PROXY, options(fleet.addresses())).await;
        wait_for_status(&proxy, &format!("{} {}", fleet[index].address(), reason::UNPROVEN_KEY)).await;
        proxy.wait_for_log("set refill: on if all keys are locks key=data").await;
        drop(proxy);
        assert!(fleet[index].del("data").await && !fleet[0].exists("data").await, "{commands}");
        assert!(!fleet[0].exists("job").await, "{commands}");
    }
}

#[tokio::test]
async fn a_digest_on_the_refilled_primary_is_kept() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses())).await;
    create(&fleet[0], &format!("SET digest {SHA1} PX {HOUR}")).await;
    fleet[0].del("redlock-proxy:marker").await;
    refilled(&proxy).await;
    assert_eq!(fleet.get("digest").await, [Some(SHA1.to_owned()), None, None]);
}

#[tokio::test]
async fn beside_data_the_quarantine_ends_by_time() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses()).set("max_ttl_ms", 2_000).set("node_timeout_ms", 1_000)).await;
    create(&fleet[0], &format!("SET digest {SHA1} PX {DAY};HSET orders 1 paid")).await;
    // To the proxy this is a restart with all data.
    fleet[0].del("redlock-proxy:marker").await;
    refilled(&proxy).await;
    assert_eq!(fleet[0].get("digest").await.as_deref(), Some(SHA1));
    assert_eq!((fleet[0].pttl("orders").await, proxy.counter("refills").await), (-1, 0));
}

#[tokio::test]
async fn data_that_appears_just_before_a_copy_is_not_replaced() {
    let shared = format!("ZADD data 9000000000000 {}.shared;PEXPIRE data {HOUR}", token(None));
    let locks = [format!("SET data {} PX {HOUR}", token(None)), shared];
    let cases = Kind::all().iter().flat_map(|kind| locks.iter().map(move |lock| (*kind, lock)));
    join_all(cases.map(|(kind, lock)| keeps_late_data(kind, lock))).await;
}

/// Asserts that a refill does not overwrite application data written after the refill's last scan. The test pauses the
/// refill after that scan by making the other two primaries disagree about the key, so only the script that writes the
/// copy can notice the data. `lock` is the command that creates the lock to be copied.
async fn keeps_late_data(kind: Kind, lock: &str) {
    let mut fleet = Fleet::start(kind, 3).await;
    let proxy = start(options(fleet.addresses())).await;
    let rival = format!("SET data {} PX {HOUR}", token(None));
    create(&fleet[1], lock).await;
    create(&fleet[2], &rival).await;
    fleet[0].flushall().await;
    let kinds = kinds_of_data();
    for commands in [&format!("SET data {SHA1} PX {HOUR}"), &kinds[5], &kinds[6]] {
        create(&fleet[2], &rival).await;
        fleet[0].del("data").await;
        wait_for_status(&proxy, "agree on 1 more").await;
        create(&fleet[0], commands).await;
        let before = fleet[0].command(&["DUMP", "data"]).await;
        fleet[2].del("data").await;
        wait_for_status(&proxy, reason::UNPROVEN_KEY).await;
        assert_eq!(fleet[0].command(&["DUMP", "data"]).await, before, "{kind}: {commands}");
    }
}

#[tokio::test]
async fn all_of_the_proxys_own_locks_are_refilled_by_default() {
    join_all(Kind::all().iter().map(|kind| refills_own_locks(*kind))).await;
}

async fn refills_own_locks(kind: Kind) {
    let mut fleet = Fleet::start(kind, 3).await;
    let upstream = Server::start(kind, ServerOptions::default()).await;
    let proxy = start(options(fleet.addresses()).set("adopt", "adopted").set("upstream", upstream.address())).await;
    for lock in ["plain", "owned OWNER me", "fenced FENCE", "read SHARED", "read SHARED", "pool PERMITS 1"] {
        let words: Vec<&str> = lock.split(' ').collect();
        proxy.command(&[&["RLOCK", words[0], HOUR], &words[1..]].concat()).await.items();
    }
    assert_eq!(proxy.command(&["SET", "adopted", "its value", "NX", "PX", HOUR]).await, Value::ok());
    settled(&proxy).await;
    // A stored token may have no checksum. No lock needs a second source.
    create(&fleet[2], &format!("SET older {SHA1} PX {HOUR}")).await;
    for key in ["plain", "owned", "read"] {
        fleet[1].del(key).await;
    }
    // These names are disputed, so that the primary's stale records are replaced by the write script and not swept.
    let stale = [None, Owner::new("you").ok(), Owner::of_value("theirs").ok()].map(|owner| token(owner.as_ref()));
    create(&fleet[1], &format!("SET plain {0} PX {HOUR};SET owned {0} PX {HOUR};SET read {0} PX {HOUR}", stale[0]))
        .await;
    proxy.pause();
    fleet[0].flushall().await;
    create(&fleet[0], &format!("SET released {} PX {HOUR}", token(None))).await;
    proxy.resume();
    wait_for_status(&proxy, "agree on 3 more").await;
    for (key, stale) in ["plain", "owned", "read"].into_iter().zip(stale) {
        create(&fleet[0], &format!("SET {key} {stale} PX {HOUR}")).await;
        fleet[1].del(key).await;
    }
    refilled(&proxy).await;

    for key in
        ["plain", "owned", "fenced", "adopted", "older", "redlock-proxy:permit:0:pool", "redlock-proxy:fence:fenced"]
    {
        let found = fleet.get(key).await;
        assert!(found[0].is_some() && found[0] == found[2], "{kind}, {key}: {found:?}");
    }
    assert_eq!(fleet[0].command(&["ZCARD", "read"]).await, Value::Integer(2), "{kind}");
    assert!(!fleet[0].exists("released").await, "{kind}");
    // One is the flag for the adopted pattern's database.
    proxy.wait_for_log("written=10 deleted=1").await;
}

#[tokio::test]
async fn locks_from_before_an_upgrade_are_refilled_by_default() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let mut proxy = Proxy::start(former(), options(fleet.addresses())).await;
    voters(&proxy, 3).await;
    let lock = granted(&proxy.command(&["RLOCK", "job", HOUR, "OWNER", "me"]).await);
    settled(&proxy).await;
    proxy.upgrade(PROXY).await;
    fleet[0].flushall().await;
    refilled(&proxy).await;
    assert_eq!(fleet[0].get("job").await, Some(lock.token));
}
