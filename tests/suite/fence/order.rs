//! Fencing numbers increase over many grants through three proxies, while servers and links fail.
//!
//! `REDLOCK_FENCE_GRANTS` sets the number of grants per server kind, and `REDLOCK_SEED` the random seed:
//!
//! ```console
//! $ REDLOCK_FENCE_GRANTS=100000 cargo test --test suite fence::order -- --nocapture
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use support::{Fleet, Kind, Proxy, ProxyOptions, Relay, TIMEOUT, eventually, unique_key};
use tokio::task::JoinSet;

use super::faults::{self, PRIMARIES, PROBED_EVERY, Tally, persistent};
use super::work::{PROXIES, Work};
use crate::common::{from_environment, relays, settled, start};

/// How many fenced locks the test has granted on each kind of server, by default.
const GRANTS: u64 = 1_000;
const CLIENTS: u64 = 32;
const KEYS: usize = 16;

/// Starts a proxy that reaches its primaries through `links`. Its timeouts are short, so it drops silent connections
/// and reconnects quickly.
async fn proxy(links: &[Relay]) -> Proxy {
    let probed_every = u64::try_from(PROBED_EVERY.as_millis()).expect("short");
    let impatient = [
        ("node_timeout_ms", 100),
        ("silence_timeout_ms", 1_000),
        ("connect_timeout_ms", 1_000),
        ("probe_interval_ms", probed_every),
    ];
    // Quarantine can be off: the primaries sync every write to disk before they reply, so a restart loses nothing.
    start(ProxyOptions::new(links.iter().map(Relay::address)).set_all(&impatient).set("quarantine", "off")).await
}

/// Waits until there have been `grants` grants. Panics if progress stalls.
async fn until_granted(work: &Work, grants: usize) {
    let (mut last, mut since) = (0, Instant::now());
    while work.granted() < grants {
        tokio::time::sleep(Duration::from_millis(20)).await;
        if work.granted() > last {
            (last, since) = (work.granted(), Instant::now());
        }
        assert!(since.elapsed() < TIMEOUT, "no grant for {TIMEOUT:?}, after {last}");
    }
}

/// Asserts that every lock can be taken through every proxy once fault injection has ended. These grants are added to
/// the history whose fencing order the test checks.
async fn every_key_is_free_in_the_end(work: &Work) {
    for key in 0..KEYS {
        for proxy in 0..PROXIES {
            let passed = async || work.lock_and_release(proxy, key).await;
            eventually(passed, format_args!("{} to be free for proxy {proxy}", work.keys[key])).await;
        }
    }
    for proxy in &work.proxies {
        settled(proxy).await;
        assert!(!proxy.log().contains("panicked"), "{}", proxy.log());
    }
}

async fn total(work: &Work, counter: &str) -> u64 {
    let mut total = 0;
    for proxy in &work.proxies {
        total += proxy.counter(counter).await;
    }
    total
}

async fn numbers_rise(kind: Kind, grants: u64, seed: u64) {
    let mut fleet = Fleet::start_with(kind, PRIMARIES, persistent(kind)).await;
    let links = [relays(&fleet), relays(&fleet), relays(&fleet)];
    let proxies = [proxy(&links[0]).await, proxy(&links[1]).await, proxy(&links[2]).await];
    let keys = (0..KEYS).map(|_| unique_key("numbered")).collect();
    let work = Arc::new(Work::new(proxies, keys, seed));
    let began = Instant::now();
    let mut clients: JoinSet<()> = (0..CLIENTS).map(|number| Arc::clone(&work).run_client(number)).collect();
    let grants = usize::try_from(grants).expect("the count fits");
    let enough = async {
        until_granted(&work, grants).await;
        work.end();
    };
    let ((), mut faults, cuts) =
        tokio::join!(enough, faults::inject_server_faults(&mut fleet, &work, seed), faults::cut(&links, &work, seed));
    while let Some(ended) = clients.join_next().await {
        ended.expect("no client fails");
    }
    let (took, (refused, unsettled)) = (began.elapsed(), work.failed_attempts());
    every_key_is_free_in_the_end(&work).await;
    work.ends(&fleet).await;
    faults.extend(cuts);
    report(kind, seed, &work, took, (refused, unsettled), &faults).await;
    work.history(|history| {
        history.assert_exclusive();
        history.assert_fences_rise();
    });
    assert!(total(&work, "fences_issued").await >= work.granted() as u64);
    // If no grant needed a second round, the faults had no effect.
    assert!(total(&work, "fences_second_round").await > 0);
}

async fn report(
    kind: Kind,
    seed: u64,
    work: &Work,
    took: Duration,
    (refused, unsettled): (usize, usize),
    faults: &Tally,
) {
    let grants = work.granted();
    println!("{kind}, seed {seed}: {grants} grants of {KEYS} locks to {CLIENTS} clients in {took:?}");
    println!("  failed: {refused} refused, {unsettled} without a quorum");
    println!("  faults: {faults:?}");
    for counter in [
        "fences_second_round",
        "rlock_taken_over",
        "rlock_split_retries",
        "rlock_noquorum",
        "rlock_too_late",
        "rlock_abandoned",
        "wait_granted",
        "late_grants_undone",
    ] {
        println!("  {counter}: {}", total(work, counter).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fence_numbers_rise_while_primaries_and_links_fail() {
    let grants = from_environment("REDLOCK_FENCE_GRANTS").unwrap_or(GRANTS);
    let seed = from_environment("REDLOCK_SEED").unwrap_or(1);
    for &kind in Kind::all() {
        numbers_rise(kind, grants, seed).await;
    }
}
