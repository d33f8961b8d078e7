//! Faults of a real Redis Cluster whose slots are the members, under the usual clients and checks.
//!
//! The cluster has three shards with one replica each, and also stores an application's keys ([`data`]). One shard is
//! affected at a time, and the next fault waits until its member votes again. So no lock may be lost, and NOQUORUM is
//! a violation, with the exceptions in [`availability`].
//!
//! The first proxy connects to the addresses that the nodes announce. The second has its own relays, through
//! `cluster_address_map`, so that a partition can leave it alone with one master.

use std::time::Duration;

use support::{Cluster, ClusterOptions, Fault, ProxyOptions, Relay, Value, tag_for};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use crate::holders::{FEW_LOCKS, Holders};
use crate::plan::{Kind, PlannedFault};
use crate::record::Record;
use crate::rig::Rig;

mod availability;
mod data;
use availability::Observed;

/// The three Redis Cluster hash slots that serve as the primaries. They are near the start of each shard's range,
/// because `redis-cli` moves the lowest slots first, and on Valkey takes minutes to reach the proxy's default slots.
pub(crate) const SLOTS: [u16; 3] = [50, 5511, 10972];
pub(crate) const PROXIES: usize = 2;
/// The index of the proxy that an injected network partition isolates together with one of the cluster's masters.
pub(crate) const ISOLATED_PROXY: usize = 1;
/// The proxy settings for a run on a Redis Cluster, which the command line can override. `refill=on` makes the test add
/// locks of 20 s, which survive several faults only if each primary that loses data is refilled.
pub(crate) const SETTINGS: [(&str, &str); 1] = [("refill", "on")];

/// How long a primary (one hash slot of the cluster) may take to vote again after the cluster has become stable.
const VOTES_WITHIN: Duration = Duration::from_secs(60);
/// The number of hash slots that a resharding moves from one shard. They include the slot that serves as a primary.
const RESHARD_SLOTS: usize = 100;
/// The timeout for one resharding with `redis-cli`. On a busy machine, Valkey can take a third of a second for each
/// slot.
const RESHARD_TIMEOUT: Duration = Duration::from_secs(300);

/// Starts the Redis Cluster, and fills it with application keys that the proxies must leave unchanged.
pub(crate) async fn start(kind: support::Kind) -> Cluster {
    let options = ClusterOptions { node_timeout: Duration::from_secs(2), behind_relays: true, ..Default::default() };
    let cluster = Cluster::start_with(kind, SLOTS.len(), 1, options).await;
    data::write(&cluster).await;
    cluster
}

/// Adds the cluster's address and hash slots to the `options` of the proxy with the index `proxy`. Also returns the
/// fault-injecting TCP relays through which that proxy reaches the nodes, indexed by node. Only `ISOLATED_PROXY` has
/// any.
pub(crate) fn connect(cluster: &Cluster, proxy: usize, options: ProxyOptions) -> (ProxyOptions, Vec<Relay>) {
    let options = options.set("cluster_slots", format!("{SLOTS:?}"));
    if proxy != ISOLATED_PROXY {
        return (options.set("cluster", cluster.address(0)), Vec::new());
    }
    let relays: Vec<Relay> = cluster.reachable().map(|node| Relay::start(cluster[node].address())).collect();
    let entry = |node: usize| format!("'{}': '{}'", cluster.address(node), relays[node].address());
    let map = format!("{{{}}}", cluster.reachable().map(entry).collect::<Vec<_>>().join(", "));
    let seeds: Vec<String> = relays.iter().map(Relay::address).collect();
    (options.set("cluster", format!("{seeds:?}")).set("cluster_address_map", map), relays)
}

/// Injects the faults one after the other, while session locks are held throughout.
pub(crate) async fn inject_all(rig: &Rig, record: &Record, cluster: &mut Cluster, faults: Vec<PlannedFault>) {
    let holders = Holders::take(rig, record, FEW_LOCKS).await;
    let all = async {
        for fault in faults {
            if let Err(violation) = Box::pin(inject_and_judge(rig, record, cluster, fault)).await {
                return record.report_violation(format!("{violation}:\n{}", rig.describe_primaries().await));
            }
        }
    };
    all.await;
    holders.release_and_judge(record, "shards failed and slots moved").await;
    data::check(cluster, record).await;
}

async fn inject_and_judge(
    rig: &Rig,
    record: &Record,
    cluster: &mut Cluster,
    fault: PlannedFault,
) -> Result<(), String> {
    cluster.wait_stable().await;
    // With `yes`, the default, all shards refuse commands from the failure of a master until the promotion.
    let full_coverage = if fault.detail.is_multiple_of(2) { "yes" } else { "no" };
    for node in cluster.reachable().collect::<Vec<_>>() {
        cluster[node].config_set("cluster-require-full-coverage", full_coverage).await;
    }
    let mut unaffected = Vec::new();
    for member in (0..SLOTS.len()).filter(|member| !fault.primaries.contains(member)) {
        unaffected.push(cluster[cluster.master_of(SLOTS[member]).await].address());
    }
    let index = record.fault_started(fault.clone());
    let (result, observed) = Observed::during(record, &unaffected, inject(rig, cluster, &fault)).await;
    record.fault_ended(index);
    let summary = observed.judge(record, &fault);
    println!("  members {:?}, {}, full coverage {full_coverage}: {summary}", fault.primaries, fault.kind.name());
    result
}

/// Injects one fault into the cluster and undoes it. Returns once the affected primaries vote again.
async fn inject(rig: &Rig, cluster: &mut Cluster, fault: &PlannedFault) -> Result<(), String> {
    let (member, began) = (fault.primaries[0], Instant::now());
    let slot = SLOTS[member];
    let master = cluster.master_of(slot).await;
    let await_promotion = async |cluster: &Cluster| {
        cluster.master_of(slot).await;
        sleep(fault.lasts).await;
    };
    match fault.kind {
        Kind::ShardKilled => {
            cluster[master].kill();
            await_promotion(cluster).await;
            cluster[master].restart().await;
        }
        Kind::ShardFrozen => {
            cluster[master].pause();
            await_promotion(cluster).await;
            cluster[master].resume();
        }
        Kind::ShardFailover => drop(cluster.fail_over(slot).await),
        Kind::ShardIsolated => {
            let relays = rig.relays[ISOLATED_PROXY].iter().enumerate();
            let cut: Vec<&Relay> = relays.filter(|(node, _)| *node != master).map(|(_, relay)| relay).collect();
            cluster.isolate(master);
            for relay in &cut {
                relay.set_both(Fault::BlackHole);
            }
            await_promotion(cluster).await;
            for relay in cut {
                relay.reset();
                relay.heal();
            }
            cluster.heal();
        }
        Kind::MigrationAbandoned => {
            let target = cluster.master_of(SLOTS[(member + 1) % SLOTS.len()]).await;
            let migration = cluster.begin_migration(slot, target).await;
            // Move every other key of the member. The marker stays, so the loss does not show in it. The application's
            // keys stay too, because the cluster itself would lose them.
            let (tag, mut is_selected) = (tag_for("redlock", slot), false);
            let select = |key: &str| {
                is_selected = !is_selected;
                is_selected && key.strip_prefix(&tag).is_some_and(|key| key != crate::rig::MARKER)
            };
            migration.move_keys(select).await;
            sleep(fault.lasts).await;
            migration.abandon().await;
        }
        Kind::Resharding => return grow_and_shrink(rig, cluster, &fault.primaries).await,
        other => unreachable!("{other:?} is not a fault of a cluster"),
    }
    wait_for_votes(rig, cluster, member, began).await
}

/// For each of the primaries in `members`, adds a shard to the cluster and moves hash slots there, including the slot
/// that stores that primary's locks. Then moves the slots back and removes the new shards.
async fn grow_and_shrink(rig: &Rig, cluster: &mut Cluster, members: &[usize]) -> Result<(), String> {
    let mut moves = Vec::new();
    for &member in members {
        let (old, new) = (cluster.master_of(SLOTS[member]).await, cluster.add_shard().await);
        reshard(rig, cluster, member, new).await?;
        moves.push((member, old, new));
    }
    for (member, old, new) in moves {
        reshard(rig, cluster, member, old).await?;
        cluster.remove_shard(new).await;
    }
    Ok(())
}

/// Moves the lowest hash slots of a shard to the node `target` with `redis-cli`, including the slot that serves as the
/// primary `member`. Then waits until that primary votes again.
async fn reshard(rig: &Rig, cluster: &Cluster, member: usize, target: usize) -> Result<(), String> {
    let (source, began) = (cluster.master_of(SLOTS[member]).await, Instant::now());
    let (address, from, to) = (cluster.address(source), cluster.id(source), cluster.id(target));
    let command = format!(
        "--cluster reshard {address} --cluster-from {from} --cluster-to {to} --cluster-slots {RESHARD_SLOTS} \
         --cluster-pipeline 100 --cluster-yes"
    );
    let output = Command::new("redis-cli").args(command.split(' ')).kill_on_drop(true).output();
    let output = timeout(RESHARD_TIMEOUT, output).await.expect("redis-cli exits").expect("redis-cli is installed");
    assert!(output.status.success(), "redis-cli {command}: {}", String::from_utf8_lossy(&output.stdout));
    cluster.wait_stable().await;
    assert_eq!(cluster.master_of(SLOTS[member]).await, target, "the member's slot is among those that have moved");
    wait_for_votes(rig, cluster, member, began).await
}

/// Waits until the cluster is stable, all primaries vote, and every proxy reports that the primary `member` has come up
/// since `began`, on the master that now owns its hash slot.
async fn wait_for_votes(rig: &Rig, cluster: &Cluster, member: usize, began: Instant) -> Result<(), String> {
    cluster.wait_stable().await;
    let (master, deadline) = (cluster.master_of(SLOTS[member]).await, Instant::now() + VOTES_WITHIN);
    for (number, proxy) in rig.proxies.iter().enumerate() {
        let addresses = [Some(cluster.address(master)), rig.relays[number].get(master).map(Relay::address)];
        loop {
            let elapsed = i64::try_from(began.elapsed().as_millis()).expect("minutes");
            let primaries = proxy.lock().await.command(&["RPRIMARIES"]).await;
            let field = |name| primaries.items()[member].field(name).expect("a documented field");
            let has_moved = addresses.iter().flatten().any(|address| *field("current_address") == Value::bulk(address));
            if has_moved
                && field("state").text() == "up"
                && field("since_ms").integer() < elapsed
                && rig.all_vote().await
            {
                break;
            }
            if Instant::now() > deadline {
                let address = cluster.address(master);
                return Err(format!("member {member} has not come up on {address} for proxy {number}: {primaries:?}"));
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(())
}
