//! Hash locks: re-entrant locks with one field and a count.

use std::time::Duration;

use futures_util::future::join_all;
use support::{ByteClient, Feature, Fleet, Kind, LockState, Proxy, Random, Value, eventually, unique_key};

use super::{Front, adopting, lock, take, with_drawn_settings, with_long_locks};
use crate::common::{former, from_environment, patient, settled, start, timed, voters};

mod resends;
mod watchdog;

/// Enters the lock with the field `ARGV[1]` for `ARGV[2]` ms and returns nil, or returns the holder's ttl.
pub(super) const ENTER: &str = "if redis.call('exists', KEYS[1]) > redis.call('hexists', KEYS[1], ARGV[1]) then \
     return redis.call('pttl', KEYS[1]) end \
     redis.call('hincrby', KEYS[1], ARGV[1], 1) redis.call('pexpire', KEYS[1], ARGV[2])";

/// Leaves the lock and returns the remaining count, or nil if the caller does not hold it. `KEYS[2]` is an optional latch.
pub(super) const LEAVE: &str = "local lock, latch = unpack(KEYS) local known = latch and redis.call('get', latch) \
     if known then return tonumber(known) elseif redis.call('hexists', lock, ARGV[1]) == 0 then return nil end \
     local count = redis.call('hincrby', lock, ARGV[1], -1) \
     if count == 0 then redis.call('del', lock) else redis.call('pexpire', lock, 50000) end \
     if latch then redis.call('set', latch, count, 'px', 9000) end return count";

async fn enter(proxy: &Proxy, key: &str, field: &str) -> Value {
    proxy.command(&["EVAL", ENTER, "1", key, field, "50000"]).await
}

async fn leave(proxy: &Proxy, key: &str, field: &str) -> Value {
    proxy.command(&["EVAL", LEAVE, "1", key, field]).await
}

/// Commands for the differential test. `K` is the key, `F` a field and `N` a number.
const COMMANDS: [&str; 27] = [
    "HINCRBY K F N",
    "HINCRBY K F N",
    "HINCRBY K F x",
    "HSET K F N",
    "HSET K F N F N",
    "HSET K F",
    "HMSET K F N",
    "HSETNX K F N",
    "HDEL K F",
    "HDEL K other F",
    "HEXISTS K F",
    "HEXISTS K other",
    "HGET K F",
    "HGET K other",
    "HLEN K",
    "TYPE K",
    "GET K",
    "MGET K",
    "STRLEN K",
    "GETRANGE K 0 -1",
    "GETDEL K",
    "GETEX K EX 50",
    "SETNX K N",
    "SET K N XX EX 50",
    "SET K N EX 50 GET",
    "EXISTS K",
    "DEL K",
];

/// Runs a command and gives the key an expiry, in one script. Errors are reduced to their code.
async fn run_with_expiry(client: &mut ByteClient, key: &str, words: &[&str]) -> Value {
    const SCRIPT: &str = "local reply = redis.pcall(unpack(ARGV)) redis.call('expire', KEYS[1], 50) \
         return type(reply) == 'table' and reply.err and reply.err:sub(1, 3) or reply";
    client.call(&[&["EVAL", SCRIPT, "1", key], words].concat()).await
}

#[tokio::test]
async fn random_commands_on_a_hash_are_answered_as_one_server_would() {
    join_all(LockState::ALL.map(compare_random_commands)).await;
}

async fn compare_random_commands(state: LockState) {
    let (_primaries, _upstream, proxy) = with_drawn_settings(Kind::any(), state, 0).await;
    let reference = Fleet::start(Kind::any().or_redis_for(Feature::ReferenceReplies), 1).await;
    let (mut direct, mut adopted) = (reference[0].connect().await, proxy.connect().await);
    let mut random = Random::stream(from_environment("REDLOCK_SEED").unwrap_or(0), 0);
    for field in ["me", "", "a\n1,2=3\0"] {
        let (key, mut said) = (lock(), Vec::new());
        for _ in 0..if state == LockState::Adopted { 200 } else { 40 } {
            let number = random.pick(&["1", "-1", "0", "7", "9223372036854775807"]);
            let words = random.pick(&COMMANDS).split(' ').map(|word| match word {
                "K" => key.as_str(),
                "F" => field,
                "N" => number,
                word => word,
            });
            let words: Vec<&str> = words.collect();
            said.push(words.join(" "));
            let expected = run_with_expiry(&mut direct, &key, &words).await;
            assert_eq!(run_with_expiry(&mut adopted, &key, &words).await, expected, "{state:?}: {said:#?}");
        }
    }
    assert_eq!(proxy.counter("adopted_commands").await == 0, state.is_on_upstream(), "{state:?}");
    assert_eq!(proxy.counter("adopted_refused").await, 0, "{state:?}");
}

#[tokio::test]
async fn plain_commands_and_transactions_work_on_a_hash() {
    let (Front { proxy, upstream, .. }, key) = (Front::start(Kind::any()).await, lock());
    let mut client = proxy.connect().await;
    for command in [&["MULTI"][..], &["HINCRBY", &key, "me", "1"], &["EXPIRE", &key, "50"]] {
        client.call(command).await;
    }
    assert_eq!(client.call(&["EXEC"]).await, Value::Array(vec![Value::Integer(1); 2]));
    assert_eq!(client.call(&["HINCRBY", &key, "me", "1"]).await, Value::Integer(2));
    assert_eq!(client.call(&["HGET", &key, "me"]).await, Value::bulk("2"));
    assert!((1..=50).contains(&client.call(&["TTL", &key]).await.integer()));
    assert_eq!(upstream.command(&["HKEYS", &key]).await.items(), [Value::bulk("redlock-proxy:shadow")]);
    for (command, rule) in [
        (&["HSET", &key, "you", "1"][..], "it has one field"),
        (&["HSET", &key, "me", "yes"], "is an integer"),
        (&["HINCRBY", &lock(), "me", "1"], "sets an expiry"),
        (&["SET", &lock(), "\0hash\x001\nme", "EX", "50"], "reserves for hashes"),
    ] {
        let reply = client.call(command).await;
        assert!(reply.is_error() && reply.text().contains(rule), "{command:?}: {reply:?}");
    }
    assert_eq!(client.call(&["HDEL", &key, "me"]).await, Value::Integer(1));
    assert_eq!(take(&proxy, &key, "you").await, Value::ok());
}

#[tokio::test]
async fn a_count_change_is_no_overwrite() {
    let (Front { primaries, upstream, .. }, key) = (Front::start(Kind::any()).await, lock());
    let proxy = start(adopting(primaries.addresses(), &upstream).set("adopt_overwrite", false)).await;
    assert!(enter(&proxy, &key, "me").await.is_null() && enter(&proxy, &key, "me").await.is_null());
    assert!(proxy.command(&["SETEX", &key, "50", "you"]).await.is_error());
    assert_eq!([leave(&proxy, &key, "me").await, leave(&proxy, &key, "me").await], [1, 0].map(Value::Integer));
    assert_eq!(proxy.counter("adopted_overwritten").await, 0);
}

#[tokio::test]
async fn a_waiter_is_told_to_retry_within_a_second_whoever_holds_the_lock() {
    let Front { proxy, upstream: _upstream, .. } = Front::start(Kind::any()).await;
    let [hash, exclusive, shared] = [lock(), lock(), lock()];
    enter(&proxy, &hash, "me").await;
    proxy.command(&["RLOCK", &exclusive, "50000"]).await.items();
    proxy.command(&["RLOCK", &shared, "50000", "SHARED"]).await.items();
    for key in [&hash, &exclusive, &shared] {
        assert_eq!(enter(&proxy, key, "you").await, Value::Integer(1_000), "{key}");
        assert!(leave(&proxy, key, "you").await.is_null());
        assert!(proxy.command(&["EVAL", "return redis.call('pttl', KEYS[1])", "1", key]).await.integer() > 1_000);
    }
    assert!(proxy.command(&["RLOCK", &hash, "50000"]).await.is_null());
}

#[tokio::test]
async fn a_pattern_adopts_no_name_that_redisson_derives_from_a_lock() {
    let (Front { primaries, upstream, .. }, key) = (Front::start(Kind::any()).await, unique_key("order"));
    let proxy = start(adopting(primaries.addresses(), &upstream).set("adopt", "*lock*,redisson*")).await;
    for prefix in ["lock__channel:", "unlock_latch:", "lock_token:", "lock_queue:", "lock_timeout:", "rwlock:", "sc:"] {
        let derived = format!("redisson_{prefix}{{{key}}}:1");
        let script = "return redis.call('set', KEYS[2], 1)";
        assert_eq!(proxy.command(&["EVAL", script, "2", &key, &derived]).await, Value::ok(), "{derived}");
        assert_eq!(proxy.command(&["DEL", &derived]).await, Value::Integer(1), "{derived}");
    }
    assert_eq!(proxy.counter("adopted_commands").await, 0);
}

#[tokio::test]
async fn a_relayed_hash_lock_is_reported_but_a_counter_is_not() {
    let (Front { proxy, upstream: _upstream, .. }, key) = (Front::start(Kind::any()).await, unique_key("order"));
    let counter = "redis.call('hincrby', KEYS[1], ARGV[1], 1) return redis.call('pexpire', KEYS[1], ARGV[2])";
    proxy.command(&["EVAL", counter, "1", &key, "me", "50000"]).await;
    assert_eq!(proxy.counter("unadopted_locks").await, 0);
    enter(&proxy, &key, "me").await;
    assert_eq!(proxy.counter("unadopted_locks").await, 1);
}

#[tokio::test]
async fn a_hash_lock_is_respected_and_refilled_during_an_upgrade() {
    let ((mut fleet, upstream, mut proxy), key) = (with_long_locks(Kind::any()).await, lock());
    assert!(enter(&proxy, &key, "me").await.is_null() && enter(&proxy, &key, "me").await.is_null());
    settled(&proxy).await;
    proxy.kill();
    let options = adopting(fleet.addresses(), &upstream);
    let older = Proxy::start(former(), options.set("max_ttl_ms", 86_400_000)).await;
    voters(&older, 3).await;
    fleet[0].flushall().await;
    eventually(async || older.counter("refills").await == 1, "the refill to end").await;
    voters(&older, 3).await;
    assert_eq!(fleet[0].get(&key).await, fleet[1].get(&key).await);
    assert!(take(&older, &key, "you").await.is_null() && !enter(&older, &key, "you").await.is_null());
    assert!(older.command(&["RLOCK", &key, "50000"]).await.is_null());
    proxy.restart().await;
    voters(&proxy, 3).await;
    assert_eq!(proxy.connect().await.call(&["HGET", &key, "me"]).await, Value::bulk("2"));
}

#[tokio::test]
async fn a_script_that_keeps_its_lock_in_a_hash_cannot_be_declared() {
    let undeclared = "while redis.call('hexists', KEYS[1], ARGV[1]) == 1 do end";
    let declared = "local lock = KEYS[1] return redis.call(\"HINCRBY\", lock, ARGV[1], 1)";
    let beside = "return redis.call('hset', KEYS[2], 'holder', ARGV[1])";
    let declarations =
        [declared, beside].map(|script| format!("{} hold value ttl_ms -> 1 0", sha1_smol::Sha1::from(script).digest()));
    let fleet = Fleet::start(Kind::any(), 2).await;
    let options = patient([fleet[0].address()]).set("upstream", fleet[1].address()).set("adopt", "lock:*");
    let proxy = start(options.set("adopt_scripts", declarations.join(","))).await;
    for script in [undeclared, declared] {
        assert!(proxy.command(&["EVAL", script, "1", "lock:a", "me", "30000"]).await.is_error(), "{script}");
    }
    proxy.wait_for_log("which no declaration can describe").await;
    assert!(!proxy.log().contains("adopt_scripts"), "{}", proxy.log());
    assert_eq!(proxy.command(&["EVAL", beside, "2", "lock:a", "statistics", "me", "30000"]).await, Value::Integer(1));
}

#[tokio::test]
async fn the_load_of_waiters_does_not_grow_with_their_number() {
    const WAITERS: u64 = 100;
    let ((fleet, upstream, proxy), key) = (with_long_locks(Kind::any()).await, lock());
    let other = start(adopting(fleet.addresses(), &upstream)).await;
    assert!(enter(&other, &key, "me").await.is_null());
    let mut waiters = join_all((0..WAITERS).map(|_| proxy.connect())).await;
    let attempt = ["EVAL", ENTER, "1", &key, "you", "50000"];
    // The pause between reads grows for two seconds.
    for _ in 0..10 {
        assert!(waiters[0].call(&attempt).await.integer() > 0);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    // If a member is silent for 100 ms, each attempt also reads for an early rescue. A wave without that must share its reads.
    let shares_reads = async || {
        let before = fleet[0].calls("pttl").await;
        let (replies, took) = timed(join_all(waiters.iter_mut().map(|it| it.call(&attempt)))).await;
        assert!(replies.iter().all(|it| it.integer() > 0));
        u128::from(fleet[0].calls("pttl").await - before) <= 2 + took.as_millis() / 90
    };
    eventually(shares_reads, "a wave of attempts with about ten reads a second").await;

    assert!(enter(&proxy, &key, "me").await.is_null());
    assert_eq!(other.command(&["DEL", &key]).await, Value::Integer(1));
    assert!(waiters[0].call(&attempt).await.is_null(), "no refusal rests on an earlier read");
}
