//! RMLOCK, RMUNLOCK and RMEXTEND take, release and extend several locks as one.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use support::{ByteClient, Fault, Kind, Value, eventually, unique_key};

use crate::common::texts::error;
use crate::common::{
    Random, Rig, every_primary_holds, every_rig, granted, no_primary_holds, occupy, patient, reasons, resp3, start,
    with_usage,
};

/// Returns `count` unique keys.
fn keys(count: usize) -> Vec<String> {
    (0..count).map(|_| unique_key("several")).collect()
}

/// Sends the multi-key command `verb` with the number of keys, the `keys` and then the remaining arguments, and returns
/// the reply.
async fn call(client: &mut ByteClient, verb: &str, keys: &[String], rest: &[&str]) -> Value {
    let count = keys.len().to_string();
    let mut words = vec![verb, &count];
    words.extend(keys.iter().map(String::as_str));
    words.extend(rest);
    client.call(&words).await
}

#[apply(simulated)]
async fn several_locks_are_taken_extended_and_released_with_one_token() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let keys = keys(8);
        let lock = granted(&call(&mut client, "RMLOCK", &keys, &["30000"]).await);
        assert!((1..=30_000 - 302).contains(&lock.validity), "{lock:?}");
        for key in &keys {
            every_primary_holds(rig.fleet, key, &lock.token).await;
        }
        let extended = call(&mut client, "RMEXTEND", &keys, &[&lock.token, "50000"]).await.integer();
        assert!((30_001..=50_000 - 502).contains(&extended), "{extended}");
        // After one key is lost, RMEXTEND fails and RMUNLOCK counts the remaining keys.
        assert_eq!(client.call(&["RUNLOCK", &keys[3], &lock.token]).await, Value::Integer(1));
        assert_eq!(call(&mut client, "RMEXTEND", &keys, &[&lock.token, "50000"]).await, Value::NullBulk);
        assert_eq!(call(&mut client, "RMUNLOCK", &keys, &[&lock.token]).await, Value::Integer(7));
        assert_eq!(call(&mut client, "RMUNLOCK", &keys, &[&lock.token]).await, Value::Integer(0));
        for key in &keys {
            no_primary_holds(rig.fleet, key).await;
        }
    }
}

#[apply(simulated)]
async fn rmlock_nulls_and_errors_are_those_of_rlock() {
    let rig = Rig::shared(Kind::any(), 3).await;
    let keys = keys(2);
    let mut holder = rig.proxy.connect().await;
    granted(&call(&mut holder, "RMLOCK", &keys, &["30000"]).await);
    let mut client = rig.proxy.connect().await;
    assert_eq!(call(&mut client, "RMLOCK", &keys, &["30000"]).await, Value::NullArray);
    let mut client = resp3(&rig.proxy).await;
    assert_eq!(call(&mut client, "RMLOCK", &keys, &["30000"]).await, Value::Null);
    for (words, text) in [
        (&["RMLOCK", "1", "a"][..], error::arity("rmlock").as_str()),
        (&["RMLOCK", "0", "a", "1000"], "ERR numkeys should be greater than 0"),
        (&["RMLOCK", "x", "a", "1000"], "ERR numkeys should be greater than 0"),
        (&["RMLOCK", "9", "a", "1000"], "ERR Number of keys can't be greater than number of args"),
        (&["RMLOCK", "2", "a", "a", "1000"], "ERR a key is named twice"),
        (&["RMLOCK", "2", "a", "b", "3"], &error::invalid_ttl("rmlock", 4, error::LONGEST)),
        (&["RMLOCK", "1", "a", "1000", "FENCE"], error::SYNTAX),
        (&["RMUNLOCK", "1", "a", "t", "more"], &error::arity("rmunlock")),
        (&["RMEXTEND", "1", "a", "t", "x"], error::NOT_AN_INTEGER),
    ] {
        assert_eq!(client.call(words).await, Value::Error(with_usage(words[0], text)), "{words:?}");
    }
    let many: Vec<String> = (0..65).map(|index| format!("k{index}")).collect();
    let refused = call(&mut client, "RMLOCK", &many, &["1000"]).await;
    assert_eq!(refused, Value::Error("ERR too many keys: at most 64".to_owned()));
}

/// If one key of an RMLOCK is held by another client, the refused request must not keep any of its other keys.
#[apply(simulated)]
async fn rmlock_keeps_none_when_one_is_held() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let keys = keys(5);
        // Another client holds the middle key on a bare quorum.
        for server in rig.fleet.iter().take(rig.fleet.len() / 2 + 1) {
            occupy(server, &keys[2], "somebody").await;
        }
        assert_eq!(call(&mut client, "RMLOCK", &keys, &["30000"]).await, Value::NullArray);
        for (index, key) in keys.iter().enumerate().filter(|(index, _)| *index != 2) {
            no_primary_holds(rig.fleet, key).await;
            granted(&client.call(&["RLOCK", key, "30000", "OWNER", &index.to_string(), "TAKEOVER"]).await);
        }
        for server in rig.fleet.iter() {
            server.del(&keys[2]).await;
        }
    }
}

#[apply(simulated)]
async fn rmlock_without_a_quorum_keeps_none() {
    let rig = Rig::shared_relayed(Kind::any(), 3, &[("node_timeout_ms", 200)]).await;
    rig.settled().await;
    let mut client = rig.proxy.connect().await;
    let keys = keys(3);
    rig.relays[..2].iter().for_each(|relay| relay.set_both(Fault::BlackHole));
    let (head, list) = reasons(&call(&mut client, "RMLOCK", &keys, &["30000"]).await);
    assert_eq!(head, error::no_quorum(1, 3, 2));
    assert_eq!(list.len(), 2, "{list:?}");
    assert!(call(&mut client, "RMUNLOCK", &keys, &["t"]).await.is_error_with("NOQUORUM"));
    assert!(call(&mut client, "RMEXTEND", &keys, &["t", "1000"]).await.is_error_with("NOQUORUM"));
    rig.relays.iter().for_each(support::Relay::heal);
    for key in &keys {
        no_primary_holds(rig.fleet, key).await;
    }
}

#[apply(simulated)]
async fn rmlock_owner_takes_over_all_or_keeps_its_locks() {
    let rig = Rig::shared(Kind::any(), 3).await;
    let mut client = rig.proxy.connect().await;
    let keys = keys(3);
    let first = granted(&call(&mut client, "RMLOCK", &keys, &["30000", "OWNER", "me", "TAKEOVER"]).await);
    let second = granted(&call(&mut client, "RMLOCK", &keys, &["30000", "OWNER", "me", "TAKEOVER"]).await);
    assert_ne!(first.token, second.token);
    assert_eq!(call(&mut client, "RMUNLOCK", &keys, &[&first.token]).await, Value::Integer(0));

    // Another client holds the additional key, so nothing is taken over and the owner keeps its locks.
    let further = unique_key("several");
    granted(&client.call(&["RLOCK", &further, "30000"]).await);
    let wanted = [&keys[..], std::slice::from_ref(&further)].concat();
    assert_eq!(call(&mut client, "RMLOCK", &wanted, &["30000", "OWNER", "me", "TAKEOVER"]).await, Value::NullArray);
    assert_eq!(call(&mut client, "RMUNLOCK", &keys, &[&second.token]).await, Value::Integer(3));
}

#[apply(simulated)]
async fn several_locks_cost_one_round_trip() {
    let rig = Rig::relayed(Kind::any(), 3, &[]).await;
    rig.settled().await;
    let mut client = rig.proxy.connect().await;
    let keys = keys(64);
    let before = writes(&rig).await;
    let lock = granted(&call(&mut client, "RMLOCK", &keys, &["30000"]).await);
    for key in &keys {
        every_primary_holds(&rig.fleet, key, &lock.token).await;
    }
    let after = writes(&rig).await;
    assert!(before.iter().zip(&after).all(|(before, after)| after - before == 64), "{before:?} {after:?}");
    assert_eq!(call(&mut client, "RMUNLOCK", &keys, &[&lock.token]).await, Value::Integer(64));
}

/// Counts each primary's `SET` commands, except the one in each probe.
async fn writes(rig: &Rig) -> Vec<u64> {
    let mut counts = Vec::new();
    for server in rig.fleet.iter() {
        let [writes, probes] = server.calls_of(["set", "role"]).await;
        counts.push(writes - probes);
    }
    counts
}

/// Sixteen clients lock random subsets of eight keys through two proxies. Checks that no key has two holders, that no
/// client waits forever, and that no records remain.
async fn overlapping_sets(options: &[&'static str]) {
    const CLIENTS: usize = 16;
    const ROUNDS: usize = 12;
    let rig = Rig::shared(Kind::any(), 3).await;
    let other = start(patient(rig.fleet.addresses())).await;
    let pool = keys(8);
    let held: Arc<Mutex<HashSet<String>>> = Arc::default();
    let mut clients = tokio::task::JoinSet::new();
    for number in 0..CLIENTS {
        let proxy = if number % 2 == 0 { &rig.proxy } else { &other };
        let (pool, held, mut client) = (pool.clone(), Arc::clone(&held), proxy.connect().await);
        let asked: Vec<&str> = [&["30000"], options].concat();
        clients.spawn(async move {
            let mut random = Random::new(number as u64 + 1);
            let mut rounds = 0;
            while rounds < ROUNDS {
                let wanted: Vec<String> = pool.iter().filter(|_| random.below(2) == 0).cloned().collect();
                if wanted.is_empty() {
                    continue;
                }
                let reply = call(&mut client, "RMLOCK", &wanted, &asked).await;
                if reply.is_null() {
                    assert!(asked.len() == 1, "the wait timed out, although no client holds a lock for long");
                    tokio::time::sleep(Duration::from_millis(1 + random.bits() % 8)).await;
                    continue;
                }
                let lock = granted(&reply);
                let take = |key: &String| held.lock().expect("no client panics here").insert(key.clone());
                assert!(wanted.iter().all(take), "another client holds a key of {wanted:?}");
                tokio::time::sleep(Duration::from_millis(random.bits() % 3)).await;
                held.lock().expect("no client panics here").retain(|key| !wanted.contains(key));
                let released = call(&mut client, "RMUNLOCK", &wanted, &[&lock.token]).await;
                // A key that was lost in the meantime would lower the count.
                assert_eq!(released, Value::Integer(i64::try_from(wanted.len()).expect("eight at most")));
                rounds += 1;
            }
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended.expect("no client fails");
    }
    for key in &pool {
        no_primary_holds(rig.fleet, key).await;
    }
}

#[apply(simulated)]
async fn overlapping_rmlocks_never_hold_a_part() {
    overlapping_sets(&[]).await;
}

#[apply(simulated)]
async fn overlapping_rmlock_waiters_never_deadlock() {
    overlapping_sets(&["WAIT", "600000"]).await;
}

#[apply(simulated)]
async fn rmlock_outcomes_are_counted() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let mut client = rig.proxy.connect().await;
    let keys = keys(2);
    let lock = granted(&call(&mut client, "RMLOCK", &keys, &["30000"]).await);
    call(&mut client, "RMLOCK", &keys, &["30000"]).await;
    call(&mut client, "RMUNLOCK", &keys, &[&lock.token]).await;
    for (field, count) in [("rmlock_granted", 1), ("rmlock_refused", 1), ("rmlock_noquorum", 0)] {
        eventually(async || rig.proxy.counter(field).await == count, format_args!("{field} to be {count}")).await;
    }
}
