//! A lock script's signal to waiters reaches the upstream after the lock has changed. Its other writes are refused.

use support::resp::encode_command;
use support::{ByteClient, Kind, Proxy, Server, ServerOptions, Value, eventually, shared};

use crate::adopt::{Front, adopting, lock, take, without_shadows};
use crate::common::texts::error;
use crate::common::{PROXY, voters};

/// A Lua script that releases a lock and wakes a waiting client.
const WAKE: &str = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
                    redis.call('rpush', KEYS[2], 1) redis.call('ltrim', KEYS[2], 0, 0) return redis.call('del', KEYS[1])";

/// A Lua script that saves data if its lock is still held.
const SAVE: &str = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end redis.call('incr', KEYS[2]) return 1";

/// Runs `script` with two keys: a lock that is held, and the ordinary key `other`. Returns three replies: the script's,
/// that of the command `read`, and that of `EXISTS` on the lock.
async fn outcome(client: &mut ByteClient, script: &str, read: &str) -> Vec<Value> {
    let key = lock();
    client.call(&["DEL", "other"]).await;
    assert_eq!(client.call(&["SET", &key, "me", "NX", "EX", "50"]).await, Value::ok());
    let read: Vec<&str> = read.split(' ').collect();
    // Pipelined: the writes come before the client's next command.
    let commands = [&["EVAL", script, "2", &key, "other", "me"][..], &read, &["EXISTS", &key]];
    client.send_raw(commands.map(encode_command).concat()).await;
    client.read_replies(3).await
}

#[tokio::test]
async fn signals_match_a_single_server() {
    for (&kind, sharing) in Kind::all().iter().cycle().zip(["off", "on"]) {
        let upstream = Server::start(kind, ServerOptions::default()).await;
        let options = adopting(shared(kind, 3).await.addresses(), &upstream).set("upstream_sharing", sharing);
        let proxy = Proxy::start(PROXY, options).await;
        voters(&proxy, 3).await;
        let (mut direct, mut adopted) = (upstream.connect().await, proxy.connect().await);
        adopted.call(&["SELECT", "1"]).await;
        for (writes, read) in [
            ("W('lpush', O, 1) W('lpush', O, 'free') W('ltrim', O, 0, 0) W('del', KEYS[1])", "LRANGE other 0 -1"),
            ("W('del', KEYS[1], O) W('rpush', O, 1) W('pexpire', O, 50000)", "PERSIST other"),
            ("W('unlink', O, KEYS[1]) W('rpush', O, 1) do return {err = 'LATE x'} end W('del', O)", "LLEN other"),
        ] {
            let script = format!("local W, O = redis.call, KEYS[2] {writes} return 1");
            let expected = outcome(&mut direct, &script, read).await;
            assert_eq!(outcome(&mut adopted, &script, read).await, expected, "{kind}, sharing {sharing}: {writes}");
        }
        assert_eq!(proxy.counter("adopted_writes_failed").await, 0);
    }
}

#[tokio::test]
async fn pipelined_releases_each_wake_a_waiter_after_the_lock() {
    let Front { upstream, proxy, .. } = Front::start(Kind::any()).await;
    let keys: Vec<String> = (0..20).map(|_| lock()).collect();
    for key in &keys {
        assert_eq!(take(&proxy, key, "me").await, Value::ok());
    }
    // This client has no connection to the upstream yet, and leaves as soon as it has its replies.
    let mut client = proxy.connect().await;
    let releases = keys.iter().flat_map(|key| encode_command(&["EVAL", WAKE, "2", key, &format!("wake:{key}"), "me"]));
    client.send_raw(releases.collect::<Vec<u8>>()).await;
    let release = async move { client.read_replies(20).await };
    let wait = async {
        for key in &keys {
            assert_eq!(upstream.command(&["BLPOP", &format!("wake:{key}"), "0"]).await.items()[1], Value::bulk("1"));
            assert_eq!(take(&proxy, key, "you").await, Value::ok());
        }
    };
    assert_eq!(tokio::join!(release, wait).0, vec![Value::Integer(1); 20]);
}

#[tokio::test]
async fn a_refused_script_changes_neither_key() {
    let (Front { upstream, proxy, .. }, key, second) = (Front::start(Kind::any()).await, lock(), lock());
    assert_eq!(take(&proxy, &key, "me").await, Value::ok());
    let uses_reply = "redis.call('del', KEYS[1]) redis.call('incr', 'n') return redis.call('lpush', KEYS[2], 1)";
    let mut client = proxy.connect().await;
    for (script, other) in [(uses_reply, "wake"), (WAKE, &second)] {
        assert!(client.call(&["EVAL", script, "2", &key, other, "me"]).await.is_error_with("REFUSED script"));
    }
    assert_eq!(client.call(&["GET", &key]).await, Value::bulk("me"));
    assert_eq!(upstream.command(&["KEYS", "*"]).await.items(), [Value::bulk(key)]);
}

#[tokio::test]
async fn a_failed_write_is_reported_and_the_lock_released() {
    let ((_primaries, mut upstream, proxy), key) = (without_shadows(Kind::any()).await, lock());
    upstream.command(&["SET", "wake", "not a list"]).await;
    for (failures, logged) in [(2, "WRONGTYPE"), (4, "was not sent")] {
        assert_eq!(take(&proxy, &key, "me").await, Value::ok());
        let mut client = proxy.connect().await;
        assert_eq!(client.call(&["EVAL", WAKE, "2", &key, "wake", "me"]).await, Value::Integer(1));
        proxy.wait_for_log(logged).await;
        eventually(async || proxy.counter("adopted_writes_failed").await == failures, "it to be counted").await;
        upstream.kill();
    }
}

#[tokio::test]
async fn waking_does_not_wait_for_the_upstream() {
    let ((_primaries, mut upstream, proxy), key) = (without_shadows(Kind::any()).await, lock());
    let mut holder = proxy.connect().await;
    holder.call(&["GET", "state"]).await;
    assert_eq!(holder.call(&["SET", &key, "me", "NX", "EX", "50"]).await, Value::ok());

    upstream.pause();
    assert_eq!(holder.call(&["EVAL", WAKE, "2", &key, "wake", "me"]).await, Value::Integer(1));
    upstream.resume();
    assert_eq!(upstream.command(&["BLPOP", "wake", "0"]).await.items()[1], Value::bulk("1"));
}

#[tokio::test]
async fn a_script_that_saves_data_is_refused_before_anything_changes() {
    const TAKE: &str = "redis.call('set', KEYS[1], 'me', 'nx', 'px', 50000) redis.call('incr', KEYS[2])";
    const FINISH: &str = "redis.call('rpush', KEYS[2], ARGV[1]) return redis.call('del', KEYS[1])";
    let Front { upstream, proxy, .. } = Front::start(Kind::any()).await;
    let [held, free] = [lock(), lock()];
    assert_eq!(take(&proxy, &held, "me").await, Value::ok());

    for (script, key) in [(SAVE, &held), (FINISH, &held), (TAKE, &free)] {
        let reply = proxy.command(&["EVAL", script, "2", key, "state", "me"]).await;
        assert!(reply.is_error_with(error::REFUSED) && reply.text().ends_with(error::WRITE_SEPARATELY), "{reply:?}");
    }
    assert_eq!(proxy.command(&["EXISTS", &free]).await, Value::Integer(0));
    assert_eq!(proxy.command(&["GET", &held]).await, Value::bulk("me"));
    assert!(!upstream.exists("state").await);
    proxy.wait_for_log("lock code is refused: save data").await;
}
