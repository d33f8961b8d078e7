//! A thousand session locks and ten jobs outlast a whole quarantine, with default settings, while rivals keep asking.

use std::process::Stdio;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::resp::encode_command;
use support::{Cluster, ClusterOptions, Fleet, Kind, Proxy, ProxyOptions, Sentinel, TIMEOUT, Value, eventually};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::lose;
use crate::common::{PROXY, start};

const SESSIONS: usize = 1_000;
const JOBS: usize = 10;
const QUARANTINE: Duration = Duration::from_secs(67);

/// They run side by side, since each mostly waits.
#[tokio::test]
async fn no_holder_loses_its_lock_and_no_rival_gets_one() {
    tokio::join!(
        Box::pin(all_restart()),
        Box::pin(two_masters_die()),
        Box::pin(slots_migrate()),
        Box::pin(a_shard_with_two_slots_dies())
    );
}

async fn all_restart() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    survives("restart", ProxyOptions::new(fleet.addresses()), lose(&mut fleet, 3)).await;
}

async fn two_masters_die() {
    let (mut masters, mut replicas) = tokio::join!(Fleet::start(Kind::Redis, 3), Fleet::start(Kind::Redis, 3));
    let (mut sentinels, mut primaries) = (Vec::new(), Vec::new());
    for ((master, replica), name) in masters.iter_mut().zip(replicas.iter_mut()).zip(["a", "b", "c"]) {
        master.config_set("repl-diskless-sync-delay", "0").await;
        replica.replicate(master).await;
        let sentinel = Sentinel::start(name, master, None).await;
        sentinel.command(&["SENTINEL", "SET", name, "down-after-milliseconds", "3000"]).await;
        sentinel.knows_replicas(1).await;
        primaries.push(format!("{{sentinels: ['{}'], service: {name}}}", sentinel.address()));
        sentinels.push(sentinel);
    }
    survives("Sentinel", ProxyOptions::new(primaries), async {
        masters[..2].iter_mut().for_each(support::Server::kill);
    })
    .await;
}

async fn slots_migrate() {
    let nodes = ClusterOptions { node_timeout: Duration::from_secs(15), ..ClusterOptions::default() };
    let cluster = Cluster::start_with(Kind::Valkey, 6, 0, nodes).await;
    let migrate = async |(slot, source, target): (&str, usize, usize)| {
        let reply = cluster[source]
            .command(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", cluster.id(target)])
            .await;
        assert_eq!(reply, Value::ok());
    };
    let fault = join_all([("2730", 1, 0), ("8192", 3, 2), ("13653", 5, 4)].map(&migrate));
    survives("atomic migration", ProxyOptions::cluster(cluster.seeds()), fault).await;
}

async fn a_shard_with_two_slots_dies() {
    let nodes = ClusterOptions { node_timeout: Duration::from_secs(3), ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(Kind::Redis, 3, 1, nodes).await;
    let options = ProxyOptions::cluster(cluster.seeds()).set("cluster_slots", "1,2,8192");
    survives("shard", options, async { cluster[0].kill() }).await;
}

async fn survives(name: &str, options: ProxyOptions, fault: impl Future) {
    let (proxy, other) = (start(options.clone()).await, start(options).await);
    let mut holder = proxy.connect().await;
    let mut grants = Vec::new();
    for first in (0..SESSIONS).step_by(50) {
        let request = |number| encode_command(&["RLOCK", &key(number), "30000", "SESSION", "FENCE", "WAIT", "20000"]);
        holder.send_raw((first..first + 50).flat_map(request).collect::<Vec<_>>()).await;
        grants.extend(holder.read_replies(50).await);
    }
    let jobs: Vec<Child> = (SESSIONS..SESSIONS + JOBS).map(|number| job(&proxy, number)).collect();
    eventually(async || proxy.counter("rlock_granted").await >= (SESSIONS + JOBS) as u64, "the jobs to start").await;
    crate::common::settled(&proxy).await;

    fault.await;
    let (mut rival, began) = (other.connect().await, Instant::now());
    let mut has_seen_grace = false;
    for number in (0..SESSIONS + JOBS).rev().cycle() {
        let reply = rival.call(&["RLOCK", &key(number), "30000"]).await;
        assert!(
            !matches!(reply, Value::Array(_)),
            "{name}: a rival has lock {number} after {:?}, and {} were reported lost\n{}",
            began.elapsed(),
            proxy.counter("session_lost").await,
            proxy.log(),
        );
        has_seen_grace |= format!("{reply:?}").contains("1010 held locks have been reclaimed");
        if has_seen_grace && proxy.counter("primaries_voting").await + other.counter("primaries_voting").await == 6 {
            break;
        }
        assert!(began.elapsed() < QUARANTINE + TIMEOUT, "{name}: {reply:?}\n{}", proxy.log());
        sleep(Duration::from_millis(40)).await;
    }

    assert_eq!(proxy.counter("session_lost").await, 0, "{name}: {}", proxy.log());
    for number in 0..SESSIONS + JOBS {
        // A busy proxy may refuse a read.
        let is_held = async || matches!(rival.call(&["RINSPECT", &key(number)]).await, found if !found.is_error() && found.field("state") == Some(&Value::bulk("held")));
        eventually(is_held, format_args!("{name}: lock {number} to be shown as held")).await;
    }
    for job in jobs {
        let output = job.wait_with_output().await.expect("it ends with its input");
        support::assert_no_panic(&output.stderr);
        assert!(output.status.success(), "{name}: {output:?}");
    }
    holder.call(&["RUNLOCK", &key(0), &grants[0].items()[0].text()]).await;
    let next = rival.call(&["RLOCK", &key(0), "30000", "FENCE", "WAIT", "10000"]).await;
    assert!(next.items()[2].integer() > grants[0].items()[2].integer(), "{name}");
}

fn key(number: usize) -> String {
    format!("job:{number}")
}

fn job(proxy: &Proxy, number: usize) -> Child {
    let mut run = Command::new(PROXY);
    run.args(["run", "--via", &proxy.address(), "--ttl", "30s", "--wait", "20s", &key(number), "--", "cat"]);
    run.stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("it starts")
}
