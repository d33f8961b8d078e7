//! The cost of members on a Redis Cluster: three slots on three shards against three standalone servers.

use std::iter;

use support::{Cluster, Proxy, ProxyOptions};

use super::Plan;
use crate::connections::Connections;
use crate::lines::Lines;
use crate::load::Pace;
use crate::pairs::{Pairs, Verb};
use crate::results::{Section, markdown};
use crate::series::{Run, Series};
use crate::stand::{self, Parts, Stand, TTL_MS, Used, as_shipped};

const SHARDS: usize = 3;
const STANDALONE: &str = "proxy, standalone servers";

/// The contestants.
#[derive(Clone, Copy)]
enum Primaries {
    Standalone,
    Cluster,
}

/// Measures pairs on distinct keys in a closed loop. Neither side has replicas.
pub fn measure(parts: &Parts, plan: &Plan) -> Section {
    let stand = Stand::start(&Parts { primaries: SHARDS, ..parts.clone() });
    let cluster = stand.wait(Cluster::start(parts.kind, SHARDS, 0));
    let options = as_shipped(ProxyOptions::cluster(cluster.seeds())).await_ready();
    let options = parts.settings.iter().fold(options, |options, (key, value)| options.set(key, value));
    let proxy = stand.wait(Proxy::start(&parts.proxy, options));

    let load = plan.load(Pace::Closed);
    let used = || Used {
        proxy: proxy.footprint().processor,
        primaries: (0..SHARDS).map(|node| cluster[node].footprint().processor).sum(),
    };
    let on_cluster = |connections: Connections| {
        let mut pairs = Pairs::new(connections.clients(), Verb::Plain, TTL_MS);
        let mut lines = Lines::connect(iter::repeat_n(proxy.address(), connections.count));
        let (measured, processor) = stand::measure(&mut pairs, &mut lines, &load, used);
        Run::new(&measured, &measured.latencies, processor)
    };
    let mut entrants = Vec::new();
    for connections in plan.connections() {
        let clients = connections.clients();
        let described = |by| Series::new("cluster", by, clients).on(connections);
        entrants.push((described(STANDALONE), (Primaries::Standalone, connections)));
        entrants.push((described("proxy, cluster").against(STANDALONE, clients), (Primaries::Cluster, connections)));
    }
    let series = plan.take_turns(entrants, |&(primaries, connections)| match primaries {
        Primaries::Standalone => stand.pairs(connections, Verb::Plain, &load),
        Primaries::Cluster => on_cluster(connections),
    });
    let per_primary = cpu_per_primary(&series);
    let mut section = Section::of(format!("A cluster of {SHARDS} shards, distinct keys"), "standalone", series);
    section.text.push_str(&per_primary);
    section
}

/// Formats the CPU time that a lock and its release cost one server, which bounds the throughput of a set.
fn cpu_per_primary(all: &[Series]) -> String {
    let row = |series: &Series| {
        let connections = series.connections.map_or_default(|connections| connections.to_string());
        let each = series.spread(|run| run.processor.primaries_us / SHARDS as f64).median;
        vec![series.by.clone(), connections, format!("{each:.1}")]
    };
    format!("\n{}", markdown(&["by", "connections", "CPU time of a pair on one primary, µs"], all.iter().map(row)))
}
