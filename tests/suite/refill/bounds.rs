//! A refill always ends, and its cost to the servers is bounded.

use futures_util::future::join_all;
use support::{Direction, Fleet, Kind, Proxy, Relay, Value};

use super::data::token;
use super::{HOUR, options, refilled, wait_for_status};
use crate::common::texts::reason;
use crate::common::{PROXY, granted, settled, start};

/// Lua script that adds `ARGV[1]` holders, each with a TTL of one hour, to the shared lock `KEYS[1]`.
const ADD_READERS: &str = "local ends = redis.call('time')[1] * 1000 + 3600000
    for i = 1, tonumber(ARGV[1]) do redis.call('zadd', KEYS[1], ends, string.format('%040d.shared', i)) end
    return redis.call('pexpire', KEYS[1], 3600000)";

#[tokio::test]
async fn many_readers_take_many_requests_and_few_connections() {
    join_all(Kind::all().iter().map(|kind| copies_many_readers(*kind))).await;
}

async fn copies_many_readers(kind: Kind) {
    const LOCKS: u64 = 8;
    let fleet = Fleet::start(kind, 3).await;
    let relay = Relay::start(fleet[0].address());
    let proxy = start(options(vec![relay.address(), fleet[1].address(), fleet[2].address()])).await;
    let keys: Vec<String> = (0..LOCKS).map(|number| format!("doc:{number}")).collect();
    for key in &keys {
        // The primary has stale readers, and each source has some that the other lacks.
        for (server, readers) in fleet.iter().zip(["1700", "1000", "1100"]) {
            assert_eq!(server.command(&["EVAL", ADD_READERS, "1", key, readers]).await, Value::Integer(1));
        }
        fleet[0].command(&["ZREMRANGEBYRANK", key, "0", "1049"]).await;
    }
    let connections = relay.accepted();
    let scripts = fleet[1].calls("eval").await;
    fleet[0].del("redlock-proxy:marker").await;
    refilled(&proxy).await;
    for key in &keys {
        assert_eq!(fleet[0].command(&["ZCARD", key]).await, Value::Integer(1_100), "{kind}");
    }
    assert!(fleet[1].calls("eval").await - scripts >= 2 * LOCKS, "{kind}: a script reads one such lock");
    assert!(relay.accepted() - connections <= 12, "{kind}: {} connections", relay.accepted() - connections);
}

#[tokio::test]
async fn a_large_foreign_value_is_not_read() {
    const BYTES: u64 = 4_000_000;
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let relay = Relay::start(fleet[2].address());
    let options = options(vec![fleet[0].address(), fleet[1].address(), relay.address()]);
    let proxy = start(options.clone()).await;
    fleet[2].command(&["SETRANGE", "cached", &BYTES.to_string(), "."]).await;
    fleet[2].command(&["PEXPIRE", "cached", HOUR]).await;
    fleet[0].flushall().await;
    wait_for_status(&proxy, reason::UNPROVEN_KEY).await;
    let _on = Proxy::start(PROXY, options.set("refill", "on")).await;
    refilled(&proxy).await;
    assert!(relay.bytes(Direction::ToClient) < BYTES, "{} bytes", relay.bytes(Direction::ToClient));
}

#[tokio::test]
async fn refused_attempts_on_a_source_do_not_delay_a_refill() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses())).await;
    let lock = granted(&proxy.command(&["RLOCK", "job", HOUR]).await);
    settled(&proxy).await;
    // The lock is on a bare quorum, and the third primary always has some polling client's record.
    let mut third = fleet[2].connect().await;
    third.call(&["SET", "job", &token(None), "PX", HOUR]).await;
    fleet[0].flushall().await;
    let poll = async {
        loop {
            third.call(&["SET", "job", &token(None), "PX", HOUR]).await;
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = refilled(&proxy) => assert_eq!(fleet[0].get("job").await, Some(lock.token)),
        () = poll => {}
    }
}

#[tokio::test]
async fn a_proxy_that_cannot_refill_releases_the_claim() {
    let mut fleet = Fleet::start(Kind::Redis, 3).await;
    for server in fleet.iter() {
        server.command(&["ACL", "SETUSER", "narrow", "on", ">secret", "~*", "&*", "+@all", "-scan"]).await;
    }
    let addresses = fleet.addresses().iter().map(|address| format!("redis://narrow:secret@{address}")).collect();
    let narrow = start(options(addresses)).await;
    fleet[0].flushall().await;
    wait_for_status(&narrow, "NOPERM").await;
    let _other = Proxy::start(PROXY, options(fleet.addresses())).await;
    refilled(&narrow).await;
}
