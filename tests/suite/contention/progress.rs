//! Waiters and repairs make progress: beside an older proxy, without notices, with slow primaries, and among rivals.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use support::{Fault, Fleet, Kind, Proxy, ProxyOptions, Relay, Value, eventually, run_program, unique_key};
use tokio::time::{sleep, timeout};

use super::{Contender, FENCED, PERMIT, PLAIN, SEVERAL, SHARED, one_site, patiently, sites, words};
use crate::common::{LONGEST_TTL, PROXY, former, patient, relays, start, take};

/// Returns whether a waiter gets a lock that three workers at another proxy keep busy.
async fn gets_a_turn((busy, stream): (&Proxy, &str), (other, form): (&Proxy, &str)) -> bool {
    let (key, turns) = (unique_key("busy"), Cell::new(0));
    let work = async || {
        loop {
            let holder = Contender::holder(busy, stream, &key).await;
            let turn = turns.get() + 1;
            turns.set(turn);
            sleep(Duration::from_millis(40)).await;
            if stream == SHARED {
                // The lock is never free, unless the proxy holds the next reader back.
                let next = eventually(async || turns.get() > turn, "the next reader");
                let _ = timeout(Duration::from_millis(300), next).await;
            }
            holder.release().await;
        }
    };
    let wait = async {
        eventually(async || turns.get() >= 3, "the workers to take turns").await;
        let reply = other.command(&words(&format!("{form} WAIT 25000"), &key)).await;
        assert!(!reply.is_error(), "{reply:?}");
        !reply.is_null()
    };
    tokio::select! {
        _ = join_all([work(), work(), work()]) => unreachable!("the workers never stop"),
        is_granted = wait => is_granted,
    }
}

async fn assert_no_waiter_starves(proxies: &[Proxy]) {
    let pairs = [(PLAIN, PLAIN), (PLAIN, SHARED), (SHARED, PLAIN)];
    let cases = [0, 1].into_iter().flat_map(|own| pairs.map(|(stream, form)| (own, stream, form)));
    let starved = cases.map(async |(own, stream, form)| {
        let is_served = gets_a_turn((&proxies[1 - own], stream), (&proxies[own], form)).await;
        (!is_served).then(|| format!("{form} at proxy {own} behind {stream}"))
    });
    let starved: Vec<_> = join_all(starved).await.into_iter().flatten().collect();
    assert!(starved.is_empty(), "starved: {starved:#?}");
}

#[tokio::test]
async fn no_waiter_starves_during_an_upgrade() {
    let mut sites = one_site().await;
    sites.add_proxies(former(), 1, patiently).await;
    sites.add_proxies(PROXY, 1, patiently).await;
    assert_no_waiter_starves(&sites.proxies).await;
}

/// Runs two proxies, each as a user with all rights and then one more ACL rule.
async fn assert_no_waiter_starves_with(rules: [&str; 2]) {
    let (fleet, mut proxies) = (Fleet::start(Kind::any(), 3).await, Vec::new());
    for (user, rule) in ["first", "second"].into_iter().zip(rules) {
        for server in fleet.iter() {
            let command = ["ACL", "SETUSER", user, "on", ">secret", "~*", "&*", "+@all", rule];
            assert_eq!(server.command(&command).await, Value::ok());
        }
        let primaries = fleet.iter().map(|server| format!("redis://{user}:secret@{}", server.address()));
        proxies.push(start(patient(primaries)).await);
    }
    assert_no_waiter_starves(&proxies).await;
}

#[tokio::test]
async fn no_waiter_starves_if_one_proxy_cannot_publish() {
    assert_no_waiter_starves_with(["-publish", "+publish"]).await;
}

#[tokio::test]
async fn no_waiter_starves_if_one_proxy_cannot_subscribe() {
    assert_no_waiter_starves_with(["-subscribe", "+subscribe"]).await;
}

#[apply(simulated)]
async fn no_waiter_starves_if_no_proxy_can_publish() {
    assert_no_waiter_starves_with(["-publish"; 2]).await;
}

#[apply(simulated)]
async fn no_waiter_starves_if_no_proxy_can_subscribe() {
    assert_no_waiter_starves_with(["-subscribe"; 2]).await;
}

#[tokio::test]
async fn a_wait_is_granted_with_a_round_trip_of_a_second() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let relays = relays(&fleet);
    let proxy = start(ProxyOptions::new(relays.iter().map(Relay::address))).await;
    for relay in &relays {
        relay.set_both(Fault::latency(Duration::from_millis(500)));
    }
    let wait = async |form| {
        let reply = proxy.command(&words(&format!("{form} WAIT 20000"), &unique_key("slow"))).await;
        assert!(matches!(reply, Value::Array(_)), "{form}: {reply:?}");
    };
    // `lock` begins without WAIT, so that it can name a holder.
    let lock = ["lock", "--via", &proxy.address(), "--wait", "20s", "job"];
    let (_, locked) =
        tokio::join!(join_all([PLAIN, SHARED, PERMIT, FENCED, SEVERAL].map(&wait)), run_program(PROXY, &lock, &[]));
    assert!(locked.status.success(), "{locked:?}");
}

#[apply(simulated)]
async fn a_waiter_whose_ttl_is_below_the_round_trip_fails_alone() {
    let sites = sites(2).await;
    let proxies = &sites.proxies;
    let holder = Contender::holder(&proxies[0], PLAIN, "job").await;
    let mut mistaken = proxies[0].connect().await;
    mistaken.send(&["RLOCK", "job", "10", "WAIT", LONGEST_TTL]).await;
    let mut next = Contender::waiter(&proxies[0], PLAIN, "job").await;

    holder.release().await;
    assert!(next.is_granted().await);
    next.release().await;
    assert!(mistaken.read_reply().await.is_error_with("NOQUORUM a ttl of 10 ms"));
    Contender::holder(&proxies[1], PLAIN, "job").await.release().await;
}

/// A refused attempt would occupy the primary that lacks the record for a round trip, and the next follows it at once.
async fn assert_repaired_among_rivals(rival_sites: [usize; 4]) {
    // A repair waits for twice `node_timeout_ms`, so that keeps its default.
    let (mut sites, refusals) = (sites(0).await, Cell::new(0));
    sites.add_proxies(PROXY, 3, |options| options).await;
    let mut holder = sites.proxies[0].connect().await;
    let token = take(&mut holder, &sites.fleet, "job", LONGEST_TTL).await.token;
    let poll = async |site: usize| {
        let mut rival = sites.proxies[site].connect().await;
        loop {
            assert_eq!(rival.call(&words(PLAIN, "job")).await, Value::NullArray);
            refusals.set(refusals.get() + 1);
            sleep(Duration::from_millis(refusals.get() % 20)).await;
        }
    };
    let repair = async {
        eventually(async || refusals.get() >= 8, "the rivals to poll").await;
        assert!(sites.fleet[2].del("job").await);
        let is_repaired = async || {
            holder.call(&["REXTEND", "job", &token, LONGEST_TTL]).await.integer();
            sleep(Duration::from_secs(1)).await;
            sites.fleet[2].get("job").await.as_ref() == Some(&token)
        };
        eventually(is_repaired, "the repair").await;
    };
    tokio::select! {
        _ = join_all(rival_sites.map(&poll)) => unreachable!("the rivals never stop"),
        () = repair => {}
    }
}

#[apply(simulated)]
async fn rivals_at_the_holders_proxy_do_not_prevent_a_repair() {
    assert_repaired_among_rivals([0; 4]).await;
}

#[apply(simulated)]
async fn rivals_at_other_proxies_do_not_prevent_a_repair() {
    assert_repaired_among_rivals([1, 2, 1, 2]).await;
}
