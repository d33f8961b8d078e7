//! Injects the planned faults.

use std::collections::HashMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use support::{Direction, Fault, Proxy, Relay, Server, ServerOptions, Value};
use tokio::sync::MutexGuard;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::holders::{Holders, MANY_LOCKS};
use crate::inspectors;
use crate::plan::{Kind, PRIMARIES, PROXIES, PlannedFault, Target};
use crate::record::Record;
use crate::replacement;
use crate::rig::{Rig, check_for_panic};

/// Injects each of `faults` at its planned time. Returns when all have ended and the network is restored; the proxies
/// may still be recovering.
pub(crate) async fn inject(rig: &Arc<Rig>, record: &Arc<Record>, faults: Vec<PlannedFault>) {
    if let Some(sentinels) = &rig.sentinels {
        return crate::sentinels::fail_over_all(rig, record, sentinels, faults).await;
    }
    if let Some(cluster) = &rig.cluster {
        return crate::cluster::inject_all(rig, record, &mut *cluster.lock().await, faults).await;
    }
    let began = Instant::now();
    let (mut running, mut kinds) = (JoinSet::new(), HashMap::new());
    for fault in faults {
        let (rig, record, kind) = (Arc::clone(rig), Arc::clone(record), fault.kind);
        let task = running.spawn(async move {
            sleep_until(began + fault.at).await;
            inject_one(&rig, &record, fault).await;
        });
        kinds.insert(task.id(), kind);
    }
    while let Some(ended) = running.join_next().await {
        ended.unwrap_or_else(|error| panic!("cannot inject the fault {:?}: {error}", kinds[&error.id()]));
    }
    let reset =
        PlannedFault::unplanned(Kind::Reset, &(0..PRIMARIES).collect::<Vec<_>>(), &(0..PROXIES).collect::<Vec<_>>());
    let index = record.fault_started(reset);
    rig.heal();
    record.fault_ended(index);
}

/// Injects one fault, and records its start and end.
async fn inject_one(rig: &Rig, record: &Arc<Record>, fault: PlannedFault) {
    let fault_index;
    // Lock the targets in index order, so that two faults with common targets cannot deadlock.
    match fault.kind.target() {
        Target::Primaries => {
            let mut servers = Vec::new();
            let indexes: Vec<usize> = fault.primaries.iter().map(|primary| rig.server_index(*primary)).collect();
            for index in &indexes {
                servers.push(rig.servers[*index].lock().await);
            }
            if fault.kind == Kind::Replaced {
                // Replacements that take longer than planned must not add up to a majority.
                let _permits = rig.replacements.acquire_many(u32::try_from(indexes.len()).expect("few")).await;
                fault_index = record.fault_started(fault.clone());
                let pairs = indexes.into_iter().zip(&mut servers);
                join_all(pairs.map(|(index, server)| replacement::replace(rig, &fault, index, server))).await;
            } else {
                fault_index = record.fault_started(fault.clone());
                fault_servers(rig, record, &fault, &mut servers).await;
            }
        }
        Target::Links if fault.kind == Kind::SlowForMinutes => {
            let holders = Holders::take(rig, record, MANY_LOCKS).await;
            holders.await_repairs(rig, record).await;
            fault_index = record.fault_started(fault.clone());
            fault_links(rig, &fault).await;
            holders.release_and_judge(record, "one primary was slow").await;
        }
        Target::Links => {
            fault_index = record.fault_started(fault.clone());
            fault_links(rig, &fault).await;
        }
        Target::Inspectors => {
            fault_index = record.fault_started(fault.clone());
            inspectors::ask(rig, record, &fault).await;
        }
        Target::Proxies => {
            let mut proxies = Vec::new();
            for proxy in &fault.proxies {
                proxies.push(rig.proxies[*proxy].lock().await);
            }
            fault_index = record.fault_started(fault.clone());
            fault_proxies(rig, record, &fault, &mut proxies).await;
        }
        Target::Set => unreachable!("membership changes are not injected here"),
    }
    record.fault_ended(fault_index);
}

async fn fault_servers(rig: &Rig, record: &Record, fault: &PlannedFault, servers: &mut [MutexGuard<'_, Server>]) {
    let lasts = fault.lasts;
    match fault.kind {
        Kind::KilledEmpty => {
            for server in &mut *servers {
                delete_snapshot(server).await;
                server.kill();
            }
            sleep(lasts).await;
            for server in servers {
                server.restart().await;
            }
        }
        Kind::KilledSnapshot => {
            for (server, primary) in servers.iter_mut().zip(&fault.primaries) {
                let index = record.fault_started(PlannedFault::unplanned(Kind::Saving, &[*primary], &[]));
                server.save().await;
                record.fault_ended(index);
            }
            // The server will lose the locks that are granted from here on.
            sleep(lasts).await;
            for server in &mut *servers {
                server.kill();
            }
            sleep(lasts / 4).await;
            for server in servers {
                server.restart().await;
            }
        }
        Kind::Stopped => {
            for server in &mut *servers {
                server.pause();
            }
            sleep(lasts).await;
            for server in servers {
                server.resume();
            }
        }
        Kind::Flushed => {
            for server in servers {
                server.flushall().await;
            }
        }
        Kind::ClientsPaused => {
            let milliseconds = u64::try_from(lasts.as_millis()).expect("short");
            for server in servers {
                server.client_pause(milliseconds).await;
            }
            sleep(lasts).await;
        }
        // Restarts flush the scripts of such a server too.
        Kind::ScriptsFlushed if !rig.kind.has(support::Feature::ScriptFlushUnderLoad) => {}
        Kind::ScriptsFlushed => {
            for server in servers {
                expect_ok(server, &["SCRIPT", "FLUSH"]).await;
            }
        }
        Kind::Replica => demote_for_a_while(rig, fault, servers).await,
        other => unreachable!("{other:?} is no fault of servers"),
    }
}

/// Makes `servers` replicas for the fault's duration, and then promotes them again.
async fn demote_for_a_while(rig: &Rig, fault: &PlannedFault, servers: &mut [MutexGuard<'_, Server>]) {
    // Dragonfly's `REPLICAOF` waits for the master, and fails or hangs if another fault has stopped it.
    let spare = match rig.kind {
        support::Kind::Dragonfly => Some(Server::start(rig.kind, ServerOptions::default()).await),
        _ => None,
    };
    for (server, number) in servers.iter().zip(&fault.primaries) {
        // Always replicate the next primary, so that copied data never returns to its source.
        let next = rig.port(rig.server_index((number + 1) % PRIMARIES));
        let port = spare.as_ref().map_or(next, Server::port).to_string();
        expect_ok(server, &["REPLICAOF", "127.0.0.1", &port]).await;
    }
    sleep(fault.lasts).await;
    for server in servers {
        server.promote().await;
    }
}

async fn expect_ok(server: &Server, command: &[&str]) {
    assert_eq!(server.command(command).await, Value::ok(), "{command:?}");
}

/// Deletes the snapshot that the server would load at startup. Dragonfly's consists of several files.
async fn delete_snapshot(server: &Server) {
    let folder = server.command(&["CONFIG", "GET", "dir"]).await.items()[1].text();
    for file in fs::read_dir(folder).expect("a server has a folder").flatten() {
        if file.file_name().to_string_lossy().starts_with("dump") {
            fs::remove_file(file.path()).expect("a snapshot can be deleted");
        }
    }
}

async fn fault_links(rig: &Rig, fault: &PlannedFault) {
    let among = |proxy: &usize| {
        fault.primaries.iter().map(|primary| &rig.relays[*proxy][rig.server_index(*primary)]).collect::<Vec<_>>()
    };
    let relays: Vec<&Relay> = fault.proxies.iter().flat_map(among).collect();
    let way = Direction::BOTH[usize::from(fault.detail.is_multiple_of(2))];
    let amount = fault.detail / 2;
    let [latency, jitter] = fault.delay().unwrap_or_default();
    for relay in &relays {
        match fault.kind {
            Kind::Slow => relay.set_both(Fault::Delay { latency, jitter }),
            Kind::OneWaySlow => relay.set(way, Fault::Delay { latency, jitter }),
            Kind::SlowForMinutes => relay.set(Direction::ToClient, Fault::Delay { latency, jitter }),
            Kind::CommandsLost => relay.set(Direction::ToServer, Fault::BlackHole),
            Kind::RepliesLost => relay.set(Direction::ToClient, Fault::BlackHole),
            Kind::CutOff => relay.set_both(Fault::BlackHole),
            Kind::Reset => relay.reset(),
            Kind::Refused => {
                relay.refuse();
                relay.reset();
            }
            Kind::HalfOpen => swallow(relay),
            Kind::HalfClosed => relay.half_close(way),
            Kind::Drip => {
                let pause = Duration::from_micros(500 + amount % 5_000);
                let bytes = 1 + usize::try_from(amount % 8).expect("few");
                relay.set_both(Fault::Drip { bytes, pause });
            }
            Kind::Truncated => relay.set(way, Fault::Truncate { after: amount % 400 }),
            Kind::HeldBack if amount.is_multiple_of(3) => relay.set_both(Fault::Hold),
            Kind::HeldBack => relay.set(way, Fault::Hold),
            other => unreachable!("{other:?} is no fault of links"),
        }
    }
    sleep(fault.lasts).await;
    for relay in relays {
        match fault.kind {
            // A stream that has lost bytes cannot be resumed.
            Kind::CommandsLost | Kind::RepliesLost | Kind::CutOff | Kind::Truncated => {
                relay.reset();
                relay.heal();
            }
            Kind::Reset | Kind::HalfOpen | Kind::HalfClosed => {}
            _ => relay.heal(),
        }
    }
}

/// Makes every open connection half-open: it drops all data, and neither end is notified.
fn swallow(relay: &Relay) {
    for connection in relay.connections().iter().filter(|connection| connection.is_open) {
        relay.swallow(connection.id);
    }
}

async fn fault_proxies(rig: &Rig, record: &Record, fault: &PlannedFault, proxies: &mut [MutexGuard<'_, Proxy>]) {
    if fault.kind == Kind::ProxyPaused {
        for proxy in &*proxies {
            proxy.pause();
        }
        sleep(fault.lasts).await;
        for proxy in proxies {
            proxy.resume();
        }
        return;
    }
    for (proxy, number) in proxies.iter().zip(&fault.proxies) {
        check_for_panic(record, *number, proxy);
        rig.collect_final_counters(*number, proxy).await;
        if fault.kind == Kind::ProxyKilled { proxy.kill() } else { proxy.terminate() }
    }
    for (proxy, number) in proxies.iter().zip(&fault.proxies) {
        let status = proxy.wait_exit().await;
        let log = proxy.log();
        if fault.kind == Kind::ProxyDrained && status.code() != Some(0) || log.contains("panicked") {
            record.report_violation(format!("proxy {number} was drained and ended badly ({status}):\n{log}"));
        }
    }
    sleep(fault.lasts).await;
    for proxy in proxies {
        proxy.restart().await;
    }
}
