//! Mutual exclusion of adopted locks, across clients, proxies and ways of locking.

use std::time::Duration;
use tokio::time::Instant;

use support::{Direction, Fault, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually, shared};

use super::{Front, adopting, digest, lock, release, take};
use crate::common::{Lock, PROXY, granted, no_primary_holds, relays, voters};

#[apply(simulated)]
async fn the_lock_is_on_the_primaries_and_outlasts_its_shadow() {
    for &kind in Kind::all() {
        let Front { primaries, upstream, proxy } = Front::start(kind).await;
        let key = lock();
        assert_eq!(take(&proxy, &key, "me").await, Value::ok());
        eventually(async || primaries.holding(&key).await == 3, "all to hold it").await;
        assert!(upstream.get(&key).await.is_some_and(|shadow| shadow.starts_with("redlock-proxy:shadow ")));
        let record = primaries[0].get(&key).await.expect("a record");
        let digits = record.strip_prefix("me:").expect("the record starts with the value");
        assert!(digits.len() == 40 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()), "{record}");
        // Flushing the upstream does not affect the lock.
        upstream.command(&["FLUSHALL"]).await;
        assert!(take(&proxy, &key, "you").await.is_null());
        assert_eq!(release(&proxy, &key, "you").await, Value::Integer(0));
        assert_eq!(release(&proxy, &key, "me").await, Value::Integer(1));
        no_primary_holds(primaries, &key).await;
    }
}

#[apply(simulated)]
async fn rlock_and_adopted_locks_exclude_each_other() {
    let Front { primaries, proxy, upstream: _upstream } = Front::start(Kind::any()).await;
    let key = lock();
    take(&proxy, &key, "me").await;
    for owner in [&[][..], &["OWNER", "me", "TAKEOVER"], &["OWNER", "you", "TAKEOVER"]] {
        let rlock = [&["RLOCK", &key, "50000"][..], owner].concat();
        assert_eq!(Lock::of(&proxy.command(&rlock).await), None, "{owner:?}");
    }
    let shown = format!("{:?}", proxy.command(&["RINSPECT", &key]).await);
    assert!(!shown.contains("me"), "{shown}");
    assert_eq!(proxy.command(&["DEL", &key]).await, Value::Integer(1));

    let held = granted(&proxy.command(&["RLOCK", &key, "50000", "OWNER", "me", "TAKEOVER"]).await);
    assert!(take(&proxy, &key, "me").await.is_null());
    assert_eq!(release(&proxy, &key, "me").await, Value::Integer(0));
    // The token can release the lock, so GET returns only the digest that RINSPECT shows.
    let shown = proxy.command(&["GET", &key]).await.text();
    assert!(shown.len() == 12 && !held.token.contains(&shown), "{shown}");
    assert_eq!(proxy.command(&["UNLINK", &key]).await, Value::Integer(1));
    no_primary_holds(primaries, &key).await;
}

/// A key that is not a string, as Redisson's locks and the proxy's shared locks are, counts as a held lock, and `GET`
/// fails with `WRONGTYPE`.
#[apply(simulated)]
async fn a_key_of_another_type_is_taken_and_has_no_value() {
    let Front { primaries, proxy, upstream: _upstream } = Front::start(Kind::any()).await;
    let key = lock();
    for primary in primaries.iter() {
        primary.command(&["ZADD", &key, "1", "one", "1", "two"]).await;
        primary.command(&["PEXPIRE", &key, "50000"]).await;
    }
    assert!(take(&proxy, &key, "me").await.is_null());
    assert_eq!(release(&proxy, &key, "me").await, Value::Integer(0));
    assert_eq!(proxy.command(&["EXISTS", &key]).await, Value::Integer(1));
    assert!(proxy.command(&["GET", &key]).await.is_error_with("WRONGTYPE"));
    let copy = ["EVAL", "return tostring(redis.call('get', KEYS[1]))", "1", &key];
    assert!(proxy.command(&copy).await.is_error_with("WRONGTYPE"));
    assert!(proxy.command(&["PTTL", &key]).await.integer() > 0);
    for command in [&["DEL", &key][..], &["DELIFEQ", &key, "me"], &["PEXPIRE", &key, "9"]] {
        assert_eq!(proxy.command(command).await, Value::Integer(0), "{command:?}");
    }
    assert_eq!(primaries.holding(&key).await, 3);
}

#[apply(simulated)]
async fn a_shared_lock_is_held_until_its_last_holder_leaves() {
    let Front { proxy, upstream: _upstream, .. } = Front::start(Kind::any()).await;
    let key = lock();
    let rlock = ["RLOCK", &key, "50000", "SHARED"];
    let readers = [granted(&proxy.command(&rlock).await), granted(&proxy.command(&rlock).await)];
    for reader in readers {
        assert!(take(&proxy, &key, "me").await.is_null());
        assert_eq!(release(&proxy, &key, "me").await, Value::Integer(0));
        assert_eq!(proxy.command(&["EXISTS", &key]).await, Value::Integer(1));
        assert_eq!(proxy.command(&["RUNLOCK", &key, &reader.token]).await, Value::Integer(1));
    }
    assert_eq!(take(&proxy, &key, "me").await, Value::ok());
    assert_eq!(Lock::of(&proxy.command(&rlock).await), None);
}

#[apply(simulated)]
async fn a_lock_can_be_requested_for_31_days() {
    let Front { proxy, upstream: _upstream, .. } = Front::start(Kind::any()).await;
    let key = lock();
    assert_eq!(proxy.command(&["SET", &key, "me", "NX", "PX", "60000"]).await, Value::ok());
    assert_eq!(proxy.command(&["PEXPIRE", &key, "2678400000"]).await, Value::Integer(1));
    let error = proxy.command(&["PEXPIRE", &key, "2678400001"]).await;
    assert!(
        matches!(&error, Value::Error(text) if text.contains("2678400000 milliseconds, by the proxy's max_long_ttl_ms")),
        "{error:?}"
    );
}

#[apply(simulated)]
async fn a_lock_lasts_as_long_as_reported_to_its_client() {
    let Front { proxy, upstream: _upstream, .. } = Front::start(Kind::any()).await;
    for _ in 0..3 {
        let (key, ttl) = (lock(), Duration::from_secs(2));
        let taking = async || proxy.command(&["SET", &key, "me", "NX", "PX", "2000"]).await == Value::ok();
        eventually(taking, "a free lock to be had").await;
        let told = Instant::now();
        // The next client acquires the lock, but not before the ttl has passed.
        eventually(async || take(&proxy, &key, "you").await == Value::ok(), "the lock to expire").await;
        assert!(told.elapsed() >= ttl, "after {:?}", told.elapsed());
    }
}

/// A client acquires a lock, and its connection breaks before it reads the reply. It retries with the same value
/// through another proxy, and is granted the lock. The first proxy's cleanup of the undelivered grant arrives after
/// that, and must not delete the new grant.
#[tokio::test]
async fn a_late_withdrawal_never_hits_the_same_value() {
    const HOLD: &str = "local found = redis.call('get', KEYS[1]) if found and found ~= ARGV[1] then return 0 end \
                        redis.call('set', KEYS[1], ARGV[1], 'PX', ARGV[2]) return 1";
    for &kind in Kind::all() {
        let (upstream, primaries) = (Server::start(kind, ServerOptions::default()).await, shared(kind, 3).await);
        let hold = format!("{} hold value ttl_ms -> 1 0", digest(&upstream, HOLD).await);
        let to_first = relays(primaries);
        let started = |addresses: Vec<String>| adopting(addresses, &upstream).set("adopt_scripts", &hold);
        let first = Proxy::start(PROXY, started(to_first.iter().map(Relay::address).collect())).await;
        let second = Proxy::start(PROXY, started(primaries.addresses())).await;
        for extends in [false, true] {
            voters(&first, 3).await;
            voters(&second, 3).await;
            // A pattern's first lock reads its flags, whose replies would be held back too.
            assert_eq!(take(&first, &lock(), "earlier").await, Value::ok());
            let (key, before) = (lock(), first.counter("withdrawals_sent").await);

            // The SETs arrive, but their replies are held back.
            for relay in &to_first {
                relay.set(Direction::ToClient, Fault::Hold);
            }
            let mut client = first.connect().await;
            client.send(&["SET", &key, "me", "NX", "PX", "50000"]).await;
            eventually(async || primaries.holding(&key).await == 3, "the first try to have set its records").await;
            // Hold the link before the client disconnects, because the withdrawals are sent immediately.
            for relay in &to_first {
                relay.set(Direction::ToServer, Fault::Hold);
            }
            client.reset();
            for relay in &to_first {
                relay.set(Direction::ToClient, Fault::Forward);
            }
            let withdrawn = async || first.counter("withdrawals_sent").await > before;
            eventually(withdrawn, "the first try to be withdrawn").await;

            assert!(take(&second, &key, "me").await.is_null(), "by NX the value is refused what it holds");
            let answer = if extends {
                second.command(&["PEXPIRE", &key, "50000"]).await
            } else {
                second.command(&["EVAL", HOLD, "1", &key, "me", "50000"]).await
            };
            assert_eq!(answer, Value::Integer(1));
            for relay in &to_first {
                relay.heal();
            }
            eventually(async || first.counter("withdrawals_pending").await == 0, "the withdrawals to be done").await;
            assert!(take(&second, &key, "you").await.is_null(), "extends: {extends}");
            assert_eq!(second.command(&["GET", &key]).await, Value::bulk("me"));
            assert_eq!(second.command(&["DEL", &key]).await, Value::Integer(1));
            no_primary_holds(primaries, &key).await;
        }
    }
}
