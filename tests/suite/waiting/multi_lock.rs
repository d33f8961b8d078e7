//! RMLOCK with WAIT, and WAIT combined with other options.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use support::{Fleet, Kind, Value, unique_key};
use tokio::task::JoinSet;

use super::{LONG, Pair, queued, release};
use crate::common::{LONGEST_TTL, Lock, granted, no_primary_holds, patient, quit, start};

#[apply(simulated)]
async fn rmlock_wait_is_granted_when_all_locks_are_free() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let mut watches = pair.watches().await;
        let keys = [unique_key("several"), unique_key("several")];
        let mut holders = [pair.proxies[0].connect().await, pair.proxies[1].connect().await];
        let mut held = Vec::new();
        for (holder, key) in holders.iter_mut().zip(&keys) {
            held.push(granted(&holder.call(&["RLOCK", key, LONGEST_TTL]).await));
        }
        let mut client = pair.proxies[0].connect().await;
        client.send(&["RMLOCK", "2", &keys[0], &keys[1], LONGEST_TTL, "WAIT", LONG]).await;
        watches[0].until("waiters", 1).await;
        assert_eq!(watches[0].counter("lines").await, 2);
        // A later client for one of the keys gets it after one turn at most, since the other stays held.
        let mut later = queued(&pair.proxies[0], &mut watches[0], 1, &keys[0], &[]).await;
        release(&mut holders[0], &keys[0], &held[0]).await;
        let lock = granted(&later.read_reply().await);
        release(&mut holders[1], &keys[1], &held[1]).await;
        release(&mut later, &keys[0], &lock).await;
        let both = granted(&client.read_reply().await);
        assert_eq!(client.call(&["RMUNLOCK", "2", &keys[0], &keys[1], &both.token]).await, Value::Integer(2));
        assert_eq!(watches[0].counter("lines").await, 0);
        no_primary_holds(pair.fleet, &keys[1]).await;
    }
}

/// Clients that wait with RMLOCK for overlapping keys, in any order and through two proxies, cannot deadlock: no client
/// holds one lock while it waits for another.
#[apply(simulated)]
async fn overlapping_waits_never_deadlock() {
    const CLIENTS: usize = 6;
    const ROUNDS: usize = 10;
    let pair = Pair::start(Kind::any()).await;
    let keys: [String; 3] = std::array::from_fn(|_| unique_key("overlap"));
    let (served, mut clients) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for number in 0..CLIENTS {
        let mut client = pair.proxies[number % 2].connect().await;
        let (keys, served) = (keys.clone(), Arc::clone(&served));
        clients.spawn(async move {
            for round in 0..ROUNDS {
                let pair = [&keys[(number + round) % 3], &keys[(number + 2 * round + 1 + number % 2) % 3]];
                let several: &[&String] = if pair[0] == pair[1] { &pair[..1] } else { &pair };
                let count = several.len().to_string();
                let names: Vec<&str> = several.iter().map(|key| key.as_str()).collect();
                let command = [&["RMLOCK", &count][..], &names, &[LONGEST_TTL, "WAIT", LONG]].concat();
                client.send(&command).await;
                let lock = super::granted_in_turn(&mut client, || served.load(Ordering::SeqCst)).await;
                served.fetch_add(1, Ordering::SeqCst);
                let command = [&["RMUNLOCK", &count][..], &names, &[&lock.token]].concat();
                assert_eq!(client.call(&command).await.integer().to_string(), count);
            }
        });
    }
    while let Some(client) = clients.join_next().await {
        client.expect("every client is served");
    }
    for key in &keys {
        no_primary_holds(pair.fleet, key).await;
    }
}

/// The primaries deny the proxy one of the keys.
#[apply(simulated)]
async fn rmlock_waiter_that_fails_on_one_key_leaves_the_other_to_others() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    for server in fleet.iter() {
        let user = ["ACL", "SETUSER", "proxy", "on", ">secret", "~redlock-proxy:*", "~open", "&*", "+@all"];
        assert_eq!(server.command(&user).await, Value::ok());
    }
    let proxy = start(patient(fleet.iter().map(|server| format!("redis://proxy:secret@{}", server.address())))).await;

    let reply = proxy.command(&["RMLOCK", "2", "open", "denied", LONGEST_TTL, "WAIT", LONG]).await;
    assert!(reply.is_error_with("NOQUORUM"), "{reply:?}");
    granted(&proxy.command(&["RLOCK", "open", LONGEST_TTL, "WAIT", LONG]).await);
}

#[apply(simulated)]
async fn rmlock_owner_takes_over_past_the_queues() {
    let pair = Pair::start(Kind::any()).await;
    let [mut watch, _] = pair.watches().await;
    let keys = [unique_key("own"), unique_key("own")];
    let command = ["RMLOCK", "2", &keys[0], &keys[1], LONGEST_TTL, "OWNER", "me", "TAKEOVER"];
    let mut owner = pair.proxies[0].connect().await;
    let first = granted(&owner.call(&command).await);
    let mut waiting = queued(&pair.proxies[0], &mut watch, 0, &keys[1], &[]).await;
    let second = granted(&owner.call(&command).await);
    let third = granted(&owner.call(&[&command[..], &["WAIT", LONG]].concat()).await);
    assert!(first.token != second.token && second.token != third.token);
    let stranger = ["RMLOCK", "2", &keys[0], &keys[1], LONGEST_TTL, "OWNER", "you", "TAKEOVER"];
    assert!(pair.proxies[0].command(&stranger).await.is_null());
    assert_eq!(owner.call(&["RMUNLOCK", "2", &keys[0], &keys[1], &third.token]).await, Value::Integer(2));
    assert!(Lock::of(&waiting.read_reply().await).is_some());
}

#[apply(simulated)]
async fn waiter_gets_its_fence_number() {
    let pair = Pair::start(Kind::any()).await;
    let [mut watch, _] = pair.watches().await;
    let key = unique_key("fenced");
    let mut holder = pair.proxies[1].connect().await;
    let first = holder.call(&["RLOCK", &key, LONGEST_TTL, "FENCE"]).await;
    let mut waiter = queued(&pair.proxies[0], &mut watch, 0, &key, &["FENCE"]).await;
    let token = first.items()[0].text();
    assert_eq!(holder.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
    let second = waiter.read_reply().await;
    assert!(first.items()[2].integer() < second.items()[2].integer(), "{first:?} {second:?}");
}

/// A session lock granted after a wait is bound to its connection like any other, and passes to the next waiter on
/// QUIT.
#[apply(simulated)]
async fn session_lock_goes_to_the_next_waiter_on_quit() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let mut watches = pair.watches().await;
        let key = unique_key("session");
        let mut first = pair.proxies[0].connect().await;
        let lock = granted(&first.call(&["RLOCK", &key, LONGEST_TTL, "SESSION", "WAIT", LONG]).await);
        let mut second = queued(&pair.proxies[0], &mut watches[0], 0, &key, &["SESSION"]).await;
        quit(first).await;
        let next = granted(&second.read_reply().await);
        assert_ne!(lock.token, next.token);
        let mut elsewhere = queued(&pair.proxies[1], &mut watches[1], 0, &key, &[]).await;
        quit(second).await;
        let last = granted(&elsewhere.read_reply().await);
        release(&mut elsewhere, &key, &last).await;
    }
}

#[apply(simulated)]
async fn rinspect_shows_the_number_of_waiters() {
    let pair = Pair::start(Kind::any()).await;
    let mut watches = pair.watches().await;
    let key = unique_key("looked-at");
    granted(&pair.proxies[0].command(&["RLOCK", &key, LONGEST_TTL]).await);
    let waiters = async |proxy: usize| {
        let looked = pair.proxies[proxy].command(&["RINSPECT", &key]).await;
        let place = looked.items().iter().position(|item| *item == Value::bulk("waiters")).expect("it is shown");
        looked.items()[place + 1].integer()
    };
    assert_eq!(waiters(0).await, 0);
    let _first = queued(&pair.proxies[0], &mut watches[0], 0, &key, &[]).await;
    let _second = queued(&pair.proxies[0], &mut watches[0], 1, &key, &[]).await;
    let _elsewhere = queued(&pair.proxies[1], &mut watches[1], 0, &key, &[]).await;
    assert_eq!((waiters(0).await, waiters(1).await), (2, 1));
}
