//! The cost of waiting: load on the primaries, hand-over latency, and the proxy's memory.

use std::time::Duration;
use tokio::time::Instant;

use support::{ByteClient, Fleet, Kind, Proxy, unique_key};

use super::{LONG, Pair, Watch, granted_in_turn, queued, release};
use crate::common::{LONGEST_TTL, Rig, granted, patient, settled, start};

/// Command counts, summed over all primaries.
#[derive(Debug, Clone, Copy)]
struct CommandCounts {
    set: u64,
    pttl: u64,
    delete: u64,
    publish: u64,
    get: u64,
    scan: u64,
}

async fn command_counts(fleet: &Fleet) -> CommandCounts {
    let mut sum = CommandCounts { set: 0, pttl: 0, delete: 0, publish: 0, get: 0, scan: 0 };
    for server in fleet.iter() {
        let commands = ["set", "pttl", "delifeq", "delex", "evalsha", "publish", "get", "time", "role", "scan"];
        let [set, pttl, delifeq, delex, evalsha, publish, get, time, probes, scan] = server.calls_of(commands).await;
        sum.set += set - probes;
        sum.pttl += pttl;
        sum.delete += delifeq + delex + evalsha;
        sum.publish += publish;
        sum.scan += scan;
        // Exclude the two GETs at the end of each batch, which follow a TIME, and the two of each probe.
        sum.get += get.saturating_sub(2 * time + 2 * probes);
    }
    sum
}

/// Queues `waiters` clients and serves them all. Returns the commands that the primaries received meanwhile, and the
/// elapsed time.
async fn serve(rig: &Rig, waiters: u64) -> (CommandCounts, Duration) {
    let mut watch = Watch::on(&rig.proxy).await;
    let key = unique_key("cost");
    let mut holder = rig.proxy.connect().await;
    let mut lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL]).await);
    let mut clients = Vec::new();
    for waiters_ahead in 0..waiters {
        clients.push(queued(&rig.proxy, &mut watch, waiters_ahead, &key, &[]).await);
    }
    settled(&rig.proxy).await;
    let (before, began) = (command_counts(&rig.fleet).await, Instant::now());
    release(&mut holder, &key, &lock).await;
    for client in &mut clients {
        lock = granted(&client.read_reply().await);
        release(client, &key, &lock).await;
    }
    settled(&rig.proxy).await;
    let (after, took) = (command_counts(&rig.fleet).await, began.elapsed());
    let command_counts = CommandCounts {
        set: after.set - before.set,
        pttl: after.pttl - before.pttl,
        delete: after.delete - before.delete,
        publish: after.publish - before.publish,
        get: after.get.saturating_sub(before.get),
        scan: after.scan - before.scan,
    };
    (command_counts, took)
}

#[apply(simulated)]
async fn primary_load_per_grant_is_independent_of_queue_length() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        for waiters in [10, 500] {
            let (command_counts, took) = serve(&rig, waiters).await;
            println!("{kind}, {waiters} waiters, three primaries, in {took:?}: {command_counts:?}");
            // Each grant costs one SET, one PTTL and one release. In addition, a held lock is polled at most every 50
            // ms, and each poll costs one SET, one PTTL, one withdrawal and one notice.
            let looks = u64::try_from(took.as_millis()).expect("short") / 50 + 2;
            let most = |each: u64| 3 * (each + looks);
            assert!(
                command_counts.set >= 3 * waiters && command_counts.set <= most(waiters),
                "{command_counts:?} in {took:?}"
            );
            // A new proxy scans the keys once, and reads the ttl of the lock that it finds.
            let ttl_reads = command_counts.set..=command_counts.set + command_counts.scan;
            assert!(ttl_reads.contains(&command_counts.pttl), "{command_counts:?}");
            assert!(command_counts.delete <= most(waiters + 1), "{command_counts:?} in {took:?}");
            assert!(command_counts.publish <= most(0), "{command_counts:?} in {took:?}");
            assert!(command_counts.get <= command_counts.delete, "{command_counts:?}: only releases may use scripts");
        }
    }
}

const PAUSE: Duration = Duration::from_millis(5);

fn median(mut durations: Vec<Duration>) -> Duration {
    durations.sort_unstable();
    durations[durations.len() / 2]
}

/// Returns the median latency of an uncontended RLOCK.
async fn uncontended(client: &mut ByteClient) -> Duration {
    let mut took = Vec::new();
    for _ in 0..200 {
        let key = unique_key("alone");
        // Pause as between hand-overs, since a task that has just run responds faster than one that must be woken.
        tokio::time::sleep(PAUSE).await;
        let began = Instant::now();
        let lock = granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await);
        took.push(began.elapsed());
        release(client, &key, &lock).await;
    }
    median(took)
}

/// Passes a lock back and forth between two clients. Returns the median time from sending the release to receiving the
/// grant.
async fn hand_overs(clients: &mut [ByteClient; 2], key: &str) -> Duration {
    let mut took = Vec::new();
    let mut lock = granted(&clients[0].call(&["RLOCK", key, LONGEST_TTL]).await);
    for turn in 0..300_usize {
        let [from, to] = if turn.is_multiple_of(2) { [0, 1] } else { [1, 0] };
        clients[to].send(&["RLOCK", key, LONGEST_TTL, "WAIT", LONG]).await;
        // Give the waiter time to be queued, refused once and put to sleep.
        tokio::time::sleep(PAUSE).await;
        let began = Instant::now();
        clients[from].send(&["RUNLOCK", key, &lock.token]).await;
        lock = granted_in_turn(&mut clients[to], || turn).await;
        took.push(began.elapsed());
        assert_eq!(clients[from].read_reply().await.integer(), 1);
    }
    release(&mut clients[0], key, &lock).await;
    median(took)
}

/// Measures how long a released lock takes to reach the next waiter, and how long an uncontended RLOCK takes. The
/// timings are printed but not asserted, because they depend on the machine's load.
#[apply(simulated)]
async fn a_hand_over_takes_about_as_long_as_an_uncontended_lock() {
    for &kind in Kind::all() {
        let pair = Pair::start(kind).await;
        let alone = uncontended(&mut pair.proxies[0].connect().await).await;
        for (what, other) in [("one proxy", 0), ("two proxies", 1)] {
            let mut clients = [pair.proxies[0].connect().await, pair.proxies[other].connect().await];
            let took = hand_overs(&mut clients, &unique_key("hand-over")).await;
            let ratio = took.as_secs_f64() / alone.as_secs_f64();
            println!("{kind}, {what}: {took:?} for a hand-over, {alone:?} for a free lock: {ratio:.2}");
        }
    }
}

/// Returns the bytes that an already connected client adds to the proxy's memory by waiting.
async fn memory_per_waiter(proxy: &Proxy, clients: usize, key: &str) -> u64 {
    let mut watch = Watch::on(proxy).await;
    let mut connected = Vec::new();
    for number in 0..clients {
        let mut client = proxy.connect().await;
        // Warm up with one complete wait, so that permanent per-connection allocations are not attributed to waiting.
        client.call(&["RLOCK", &format!("{key}:{number}"), "4", "WAIT", "1"]).await;
        connected.push(client);
    }
    watch.until("waiters", 0).await;
    let before = proxy.footprint().resident_bytes;
    for client in &mut connected {
        client.send(&["RLOCK", key, LONGEST_TTL, "WAIT", LONG]).await;
    }
    watch.until("waiters", clients as u64).await;
    proxy.footprint().resident_bytes.saturating_sub(before) / clients as u64
}

#[tokio::test]
async fn waiter_takes_little_memory() {
    const CLIENTS: usize = 4_000;
    let fleet = support::shared(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let key = unique_key("memory");
    // A session lock, so that it is renewed: queuing thousands of clients is slow on a busy machine.
    let mut holder = proxy.connect().await;
    let lock = granted(&holder.call(&["RLOCK", &key, LONGEST_TTL, "SESSION"]).await);
    let each = memory_per_waiter(&proxy, CLIENTS, &key).await;
    println!("{each} bytes for each of {CLIENTS} waiters, besides its connection");
    // The bound includes memory that the allocator retains. A read buffer or a task per waiter would far exceed it.
    assert!(each < 3 * 1024, "{each} bytes each");
    release(&mut holder, &key, &lock).await;
}
