//! PERMITS: a semaphore that never has more holders than permits, and refuses only when all are taken.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use support::{Direction, Fault, Fleet, Kind, Relay, Value, eventually, shared, unique_key};
use tokio::task::JoinSet;

use crate::common::{LONGEST_TTL, Rig, SESSION_TTL, every_rig, granted, occupy, patient, relays, resp3, start};

/// Returns the Redis key that stores permit `number` of the semaphore `key`.
fn record(key: &str, number: usize) -> String {
    format!("redlock-proxy:permit:{number}:{key}")
}

/// Returns the permit number at the end of a token.
fn number(token: &str) -> usize {
    token.rsplit_once('.').and_then(|(_, number)| number.parse().ok()).unwrap_or_else(|| panic!("no permit: {token}"))
}

#[apply(simulated)]
async fn permits_are_granted_until_none_is_free() {
    for rig in every_rig().await {
        let (mut client, key) = (rig.proxy.connect().await, unique_key("permits"));
        let rlock = ["RLOCK", &key, LONGEST_TTL, "PERMITS", "3"];
        let mut held = Vec::new();
        for _ in 0..3 {
            held.push(granted(&client.call(&rlock).await));
        }
        let mut numbers: Vec<usize> = held.iter().map(|lock| number(&lock.token)).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, [0, 1, 2]);
        assert!(client.call(&rlock).await.is_null());

        let first = held.remove(0);
        assert!(matches!(client.call(&["REXTEND", &key, &first.token, LONGEST_TTL]).await, Value::Integer(1..)));
        // In one pipeline, the release frees a permit for the next command.
        client.send(&["RUNLOCK", &key, &first.token]).await;
        client.send(&rlock).await;
        assert_eq!(client.read_reply().await, Value::Integer(1));
        let again = granted(&client.read_reply().await);
        assert_eq!(number(&again.token), number(&first.token));
        assert_eq!(client.call(&["RUNLOCK", &key, &first.token]).await, Value::Integer(0));
        assert!(client.call(&["REXTEND", &key, &first.token, LONGEST_TTL]).await.is_null());
        for lock in held.iter().chain([&again]) {
            assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        }
    }
}

#[apply(simulated)]
async fn free_semaphore_is_not_read_and_full_one_is_not_written() {
    let rig = Rig::direct(Kind::any(), 1, &[]).await;
    let mut client = rig.proxy.connect().await;
    let rlock = ["RLOCK", "exports", LONGEST_TTL, "PERMITS", "5"];
    let calls = async || {
        let [reads, writes, probes] = rig.fleet[0].calls_of(["mget", "set", "role"]).await;
        [reads, writes - probes]
    };
    let [reads, writes] = calls().await;
    for _ in 0..10 {
        let lock = granted(&client.call(&rlock).await);
        assert_eq!(client.call(&["RUNLOCK", "exports", &lock.token]).await, Value::Integer(1));
    }
    assert_eq!(calls().await, [reads + 1, writes + 10]);

    // Other clients take all permits but one. The proxy's first guess may be wrong, but it finds the free one.
    for number in 0..4 {
        occupy(&rig.fleet[0], &record("exports", number), "another").await;
    }
    assert_eq!(number(&granted(&client.call(&rlock).await).token), 4);
    assert!(client.call(&rlock).await.is_null());
    let [reads, writes] = calls().await;
    for _ in 0..10 {
        assert!(client.call(&rlock).await.is_null());
    }
    assert_eq!(calls().await, [reads + 10, writes]);
}

#[apply(simulated)]
async fn a_new_owner_reads_no_permits_and_may_take_its_own_over_later() {
    let rig = Rig::direct(Kind::any(), 1, &[]).await;
    let mut client = rig.proxy.connect().await;
    let rlock = |owner| ["RLOCK", "exports", LONGEST_TTL, "OWNER", owner, "PERMITS", "1000"];
    let reads = rig.fleet[0].calls("mget").await;
    for _ in 0..10 {
        let lock = granted(&client.call(&rlock("passing")).await);
        assert_eq!(client.call(&["RUNLOCK", "exports", &lock.token]).await, Value::Integer(1));
    }
    assert_eq!(rig.fleet[0].calls("mget").await, reads + 1);

    let first = granted(&client.call(&rlock("staying")).await);
    let second = granted(&client.call(&[&rlock("staying")[..], &["TAKEOVER"]].concat()).await);
    assert_eq!(number(&first.token), number(&second.token));
    assert_eq!(client.call(&["RUNLOCK", "exports", &first.token]).await, Value::Integer(0));
}

#[apply(simulated)]
async fn an_inspection_reads_permits_only_of_a_held_semaphore() {
    let rig = Rig::direct(Kind::any(), 1, &[]).await;
    let state = async |name: &str| rig.proxy.command(&["RINSPECT", name]).await.field("state").map(Value::text);
    granted(&rig.proxy.command(&["RLOCK", "exports", LONGEST_TTL, "PERMITS", "3"]).await);
    assert_eq!(state("exports").await.as_deref(), Some("held"));

    let reads = rig.fleet[0].calls("mget").await;
    assert_eq!(state("imports").await.as_deref(), Some("free"));
    assert_eq!(rig.fleet[0].calls("mget").await, reads);
}

#[apply(simulated)]
async fn clients_of_two_proxies_never_hold_more_than_permitted() {
    const PERMITS: usize = 3;
    let mut rig = Rig::direct(Kind::any(), 3, &[]).await;
    let other = start(patient(rig.fleet.addresses())).await;
    let (key, holders, turns) = (unique_key("permits"), Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let mut clients = JoinSet::new();
    for client in 0..16 {
        let mut client = if client % 2 == 0 { rig.proxy.connect().await } else { other.connect().await };
        let (key, holders, turns) = (key.clone(), Arc::clone(&holders), Arc::clone(&turns));
        clients.spawn(async move {
            for _ in 0..10 {
                let lock = granted(&client.call(&["RLOCK", &key, LONGEST_TTL, "PERMITS", "3", "WAIT", "60000"]).await);
                assert!(holders.fetch_add(1, Ordering::SeqCst) < PERMITS, "one more than permitted");
                tokio::time::sleep(Duration::from_millis(2)).await;
                holders.fetch_sub(1, Ordering::SeqCst);
                turns.fetch_add(1, Ordering::SeqCst);
                let released = client.call(&["RUNLOCK", &key, &lock.token]).await;
                // The killed primary may be one of the two that granted the lock.
                assert!(released == Value::Integer(1) || released.is_error_with("NOQUORUM"), "{released:?}");
            }
        });
    }
    eventually(async || turns.load(Ordering::SeqCst) > 40, "some to have had their turn").await;
    rig.fleet[0].kill();
    clients.join_all().await;
    assert_eq!(turns.load(Ordering::SeqCst), 160);
}

#[apply(simulated)]
async fn owner_retry_gets_the_same_permit() {
    let (rig, key) = (Rig::shared(Kind::any(), 3).await, unique_key("permits"));
    let mut client = rig.proxy.connect().await;
    let rlock = ["RLOCK", &key, LONGEST_TTL, "PERMITS", "9", "OWNER", "worker 7", "TAKEOVER"];
    let first = granted(&client.call(&rlock).await);
    let second = granted(&client.call(&rlock).await);
    assert_ne!(first.token, second.token);
    assert_eq!(number(&first.token), number(&second.token));
    assert_eq!(client.call(&["RUNLOCK", &key, &first.token]).await, Value::Integer(0));
    assert_eq!(client.call(&["RUNLOCK", &key, &second.token]).await, Value::Integer(1));
}

/// A client abandons a request for a semaphore permit while it is in flight, and retries with the same `OWNER` through
/// another proxy. It must end up with one permit, although each request alone would find a free one and another client
/// keeps taking and releasing one.
#[apply(simulated)]
async fn concurrent_requests_of_one_owner_hold_one_permit() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let ways = [relays(fleet), relays(fleet)];
        let delay = Fault::Delay { latency: Duration::from_millis(1), jitter: Duration::from_millis(3) };
        let mut clients = Vec::new();
        let mut proxies = Vec::new();
        for relays in &ways {
            let proxy = start(patient(relays.iter().map(Relay::address))).await;
            for relay in relays {
                relay.set(Direction::ToServer, delay);
            }
            clients.push(proxy.connect().await);
            proxies.push(proxy);
        }
        let (key, mut other) = (unique_key("permits"), proxies[0].connect().await);
        let (done, rlock) = (Cell::new(false), ["RLOCK", &key, LONGEST_TTL, "PERMITS", "4"]);
        let come_and_go = async {
            while !done.get() {
                let lock = granted(&other.call(&rlock).await);
                assert_eq!(other.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
            }
        };
        let ask_twice = async {
            let again = [&rlock[..], &["OWNER", "me", "TAKEOVER"]].concat();
            let [first, second] = &mut clients[..] else { unreachable!("there are two") };
            for round in 0..30 {
                let (one, two) = tokio::join!(first.call(&again), second.call(&again));
                let tokens = [granted(&one).token, granted(&two).token];
                let mut held = 0;
                for number in 0..4 {
                    let records = fleet.get(&record(&key, number)).await;
                    held += usize::from(records.iter().flatten().filter(|value| value.starts_with("me:")).count() > 1);
                }
                assert_eq!(held, 1, "{kind}, round {round}: {tokens:?}");
                // Only the later of the two grants is still valid.
                let mut released = 0;
                for token in &tokens {
                    released += first.call(&["RUNLOCK", &key, token]).await.integer();
                }
                assert_eq!(released, 1, "{kind}, round {round}: {tokens:?}");
            }
            done.set(true);
        };
        tokio::join!(come_and_go, ask_twice);
    }
}

/// A key of another type reads as a free permit and refuses the attempt, as if a rival had been faster.
#[apply(simulated)]
async fn a_request_that_loses_every_free_permit_starts_over() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    for server in fleet.iter() {
        for number in 0..4 {
            server.command(&["RPUSH", &record("exports", number), "rival"]).await;
        }
    }
    let votes = async || join_all(fleet.iter().map(|server| server.calls("get"))).await.into_iter().sum::<u64>();

    let before = votes().await;
    assert!(proxy.command(&["RLOCK", "exports", LONGEST_TTL, "PERMITS", "4"]).await.is_null());
    let cast = votes().await - before;
    assert!(cast >= 2 * 4 * 2, "two passes over four permits need a quorum each time, but there were {cast} votes");
}

#[apply(simulated)]
async fn session_permit_is_renewed_and_its_loss_names_lock_and_token() {
    let (rig, key) = (Rig::shared(Kind::any(), 3).await, unique_key("permits"));
    let mut client = resp3(&rig.proxy).await;
    let rlock = ["RLOCK", &key, SESSION_TTL, "PERMITS", "2", "SESSION", "NOTIFY"];
    let lock = granted(&client.call(&rlock).await);
    let record = record(&key, number(&lock.token));
    eventually(async || rig.fleet.holding(&record).await == 3, "every primary to hold it").await;
    tokio::time::sleep(Duration::from_millis(SESSION_TTL.parse::<u64>().expect("a number") * 4 / 3)).await;
    assert!(rig.fleet.holding(&record).await >= 2, "it is renewed");
    for server in rig.fleet.iter() {
        server.connect().await.call(&["DEL", &record]).await;
    }
    let loss = Value::Push(vec![Value::bulk("rlock-lost"), Value::bulk(&key), Value::bulk(&lock.token)]);
    assert_eq!(client.read_reply().await, loss);
}

#[apply(simulated)]
async fn lock_with_1024_permits_grants_distinct_ones() {
    let (rig, key) = (Rig::shared(Kind::any(), 3).await, unique_key("permits"));
    let mut client = rig.proxy.connect().await;
    let rlock = ["RLOCK", &key, LONGEST_TTL, "PERMITS", "1024"];
    let first = granted(&client.call(&rlock).await);
    let second = granted(&client.call(&rlock).await);
    assert_ne!(number(&first.token), number(&second.token));
    for lock in [first, second] {
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    }
}
