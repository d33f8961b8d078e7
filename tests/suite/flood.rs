//! Thousands of simultaneous clients, and clients that send but never read. Other clients are still served, and
//! afterwards the proxy has freed its resources.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redlock_proxy::limits::PIPELINE_DEPTH_DEFAULT;
use support::{ByteClient, Direction, Fault, Fleet, Kind, Proxy, Relay, Value, eventually, unique_key};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::common::{
    Bystander, HEAVY, LONGEST_TTL, Rig, granted, need_descriptors, patient, start, take_with_retries, voters,
    with_descriptors,
};

/// Number of simultaneous clients in the flood test: as many as fit within a limit of 20,000 descriptors per process.
const CLIENTS: usize = 9_000;
/// Number of concurrent connection attempts. Smaller than the listen backlog.
const AT_A_TIME: usize = 500;
/// Lock ttl in milliseconds. It must outlast the wait for a primary on a busy machine.
const TTL: u64 = 24_000;

/// Connects and requests a session lock. Returns the open connection and the reply.
async fn connect_and_lock(address: String, number: usize, prefix: String) -> std::io::Result<(ByteClient, Value)> {
    let mut client = ByteClient::try_connect(address).await?;
    let mut tries = 0..100;
    loop {
        client.try_send_raw(format!("RLOCK {prefix}{number} {TTL} SESSION\r\n")).await?;
        let reply = client.try_read_reply().await?;
        // On a slow machine, the other clients' renewals can use up all capacity for a while.
        if !reply.is_error_with("NOQUORUM") || tries.next().is_none() {
            return Ok((client, reply));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Disconnects in one of three ways: a close, a reset, or a close with unread replies to further commands.
async fn disconnect(mut client: ByteClient, number: usize, prefix: &str) {
    match number % 3 {
        0 => drop(client),
        1 => client.reset(),
        _ => drop(client.try_send_raw(format!("RLOCK {prefix}{number} {TTL} WAIT 1000\r\nPING\r\n")).await),
    }
}

/// Connects all clients, has each request a lock, and disconnects them. Returns the number of grants.
async fn lock_together(proxy: &Proxy, clients: usize, prefix: &str) -> usize {
    let mut here = Vec::with_capacity(clients);
    for first in (0..clients).step_by(AT_A_TIME) {
        let mut coming = JoinSet::new();
        for number in first..(first + AT_A_TIME).min(clients) {
            coming.spawn(connect_and_lock(proxy.address(), number, prefix.to_owned()));
        }
        here.extend(coming.join_all().await.into_iter().flatten());
    }
    if let Some((_, refusal)) = here.iter().find(|(_, reply)| !matches!(reply, Value::Array(_))) {
        println!("{} of {clients} were answered, one of them with {refusal:?}", here.len());
    }
    let granted = here.iter().filter(|(_, reply)| matches!(reply, Value::Array(_))).count();
    for (number, (client, _)) in here.into_iter().enumerate() {
        disconnect(client, number, prefix).await;
    }
    granted
}

/// Waits until the proxy's descriptor and client counts are back at their baseline, and the primaries have no lock
/// records.
async fn is_over(proxy: &Proxy, fleet: &Fleet, descriptors: usize, prefix: &str) {
    let back = async || proxy.footprint().descriptors <= descriptors;
    eventually(back, format_args!("only {descriptors} descriptors to be open")).await;
    // The one remaining client is the connection that sends INFO.
    eventually(async || proxy.counter("connected_clients").await == 1, "all to be gone").await;
    eventually(async || proxy.counter("session_locks").await == 0, "no lock to be bound").await;
    let left = async || {
        let mut left = 0;
        for server in fleet.iter() {
            left += server.command(&["KEYS", &format!("{prefix}*")]).await.items().len();
        }
        left == 0
    };
    eventually(left, "every lock to be released, or to have ended with its ttl").await;
}

#[tokio::test]
async fn thousands_of_short_lived_clients_leak_nothing() {
    let _alone = HEAVY.lock().await;
    need_descriptors(CLIENTS as u64 + 1_000);
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let before = proxy.footprint().descriptors;
    let bystander = Bystander::beside_overload(&proxy).await;
    for round in 0..2 {
        let prefix = format!("{}:", unique_key("flood"));
        let granted = lock_together(&proxy, CLIENTS, &prefix).await;
        assert_eq!(granted, CLIENTS, "round {round}");
        // Otherwise the next batch could exceed the connection limit.
        eventually(async || proxy.counter("connected_clients").await == 2, "all but two to be gone").await;
    }
    bystander.was_served().await;
    is_over(&proxy, &fleet, before, "flood").await;
    assert!(!proxy.log().contains("panicked"), "{}", proxy.log());
}

#[tokio::test]
async fn descriptor_exhaustion_rejects_clients_not_the_proxy() {
    need_descriptors(3_000);
    let (_folder, program) = with_descriptors(300);
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = Proxy::start(&program, patient(fleet.addresses()).await_ready()).await;
    voters(&proxy, 3).await;
    let (before, prefix) = (proxy.footprint().descriptors, unique_key("flood"));
    let granted = lock_together(&proxy, 2_000, &prefix).await;
    assert!((20..300).contains(&granted), "{granted} of 2,000 had a lock");
    is_over(&proxy, &fleet, before, &prefix).await;
    assert!(proxy.counter("rejected_connections").await > 0);
    assert!(!proxy.log().contains("panicked"), "{}", proxy.log());
}

/// Sends `command` repeatedly, up to `bytes` bytes, and never reads. Stops early if a write blocks for a second or the
/// peer closes. Returns the connection with its buffers still full.
async fn flood(address: String, command: String, bytes: usize) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("it accepts");
    let piece = command.repeat(64 * 1024 / command.len() + 1);
    for _ in 0..bytes / piece.len() {
        match timeout(Duration::from_secs(1), stream.write_all(piece.as_bytes())).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => break,
        }
    }
    stream
}

#[tokio::test]
async fn flooding_clients_use_bounded_memory_and_block_no_others() {
    const MIB: u64 = 1024 * 1024;
    let _alone = HEAVY.lock().await;
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(patient(fleet.addresses())).await;
    let bystander = Bystander::beside(&proxy).await;
    let (descriptors, memory) = (proxy.footprint().descriptors, proxy.footprint().resident_bytes);
    let mut floods = JoinSet::new();
    for number in 0..8 {
        let lock = format!("RLOCK flood:{number} 1000\r\n");
        let unknown = format!("RUNLOCK flood:{number} {}\r\n", "t".repeat(200));
        for command in ["PING\r\n".to_owned(), "COMMAND DOCS\r\n".to_owned(), lock, unknown] {
            floods.spawn(flood(proxy.address(), command, 32 * 1024 * 1024));
        }
    }
    let full = floods.join_all().await;
    // At worst, each of the 32 clients fills a buffer in each direction and the limit for the proxy's own replies.
    let taken = proxy.footprint().resident_bytes.saturating_sub(memory);
    assert!(taken < 32 * 8 * MIB, "{} MiB", taken / MIB);
    bystander.was_served().await;
    drop(full);
    // A connection stays open until the releases that it has accepted have run. Those of one lock run in sequence, so
    // a full pipeline takes as many round trips, which a busy machine stretches beyond any fixed timeout.
    let releases = async || proxy.counter("runlock_not_held").await + proxy.counter("runlock_noquorum").await;
    let is_back = || proxy.footprint().descriptors <= descriptors;
    let at_disconnect = releases().await;
    while !is_back() {
        let done = releases().await;
        assert!(done - at_disconnect <= 8 * 2 * PIPELINE_DEPTH_DEFAULT, "it still reads from clients that are gone");
        let advances = async || is_back() || releases().await > done;
        eventually(advances, format_args!("only {descriptors} descriptors to be open")).await;
    }
}

/// Throttles the traffic to each primary to a few tens of kilobytes per second, or about a hundred locks.
fn narrow(relays: &[Relay]) {
    let slowly = Fault::Drip { bytes: 100, pause: Duration::from_millis(2) };
    for relay in relays {
        relay.set(Direction::ToServer, slowly);
    }
}

/// More clients request locks than the primaries can answer within the proxy's timeout, and some must still be granted.
/// Without admission control, attempts that finish too late, and the deletion of their records, would saturate the
/// primaries for as long as the load lasts.
#[tokio::test]
async fn locks_are_still_granted_under_overload() {
    const CLIENTS: u64 = 200;
    // Each link has the narrow bandwidth to itself.
    let rig = Rig::relayed(Kind::any(), 3, &[("node_timeout_ms", 500), ("links_per_primary", 1)]).await;
    narrow(&rig.relays);
    // The numbers of grants and of refusals.
    let counts = Arc::new([const { AtomicU64::new(0) }; 2]);
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let (mut client, key, counts) = (rig.proxy.connect().await, unique_key("own"), Arc::clone(&counts));
        clients.spawn(async move {
            loop {
                let reply = client.call(&["RLOCK", &key, LONGEST_TTL]).await;
                let lock = matches!(reply, Value::Array(_)).then(|| granted(&reply));
                counts[usize::from(lock.is_none())].fetch_add(1, Ordering::Relaxed);
                match lock {
                    Some(lock) => drop(client.call(&["RUNLOCK", &key, &lock.token]).await),
                    None => tokio::time::sleep(Duration::from_millis(300)).await,
                }
            }
        });
    }
    let count = |which: usize| counts[which].load(Ordering::Relaxed);
    eventually(async || count(1) >= CLIENTS, "too many to ask").await;
    for _ in 0..5 {
        let enough = count(0) + 50;
        eventually(async || count(0) >= enough, "locks to be granted meanwhile").await;
    }
    assert!(rig.proxy.counter("busy_refused").await > 0);
    clients.shutdown().await;
    // The proxy may not have noticed yet that the clients are gone.
    take_with_retries(&rig.proxy, &unique_key("after"), LONGEST_TTL).await;
}

/// Many clients request locks with a TTL so short that it runs out before the primaries answer. Another client's
/// requests must still be granted.
#[tokio::test]
async fn storm_of_short_locks_does_not_starve_other_clients() {
    let rig = Rig::relayed(Kind::any(), 3, &[("node_timeout_ms", 2_000)]).await;
    narrow(&rig.relays);
    let (mut storm, key) = (JoinSet::new(), unique_key("storm"));
    for _ in 0..24 {
        let (mut client, key) = (rig.proxy.connect().await, key.clone());
        storm.spawn(async move {
            loop {
                client.call(&["RLOCK", &key, "40", "SHARED"]).await;
            }
        });
    }
    let mut other = rig.proxy.connect().await;
    for _ in 0..40 {
        granted(&other.call(&["RLOCK", &unique_key("other"), LONGEST_TTL]).await);
    }
    storm.shutdown().await;
    granted(&other.call(&["RLOCK", &unique_key("after"), LONGEST_TTL]).await);
}
