//! The grants that a crowd gets through three proxies at three sites, against one server at the same distance.

mod workload;

use std::fmt::Write as _;
use std::time::Duration;

use support::{Delays, Fleet, Proxy, ProxyOptions, RoundTrips, Server, ServerOptions, Sites};

use self::workload::{Lock, Tally};
use super::Plan;
use crate::numbers::median;
use crate::results::{Section, markdown};
use crate::series::Spread;
use crate::stand::{Parts, Stand, as_shipped};

const ROUND_TRIP_MS: u64 = 20;

/// The title of each row, and its lock through the proxies. The one server always gets `SET … NX`.
const ROWS: [(&str, Lock); 2] = [("RLOCK, 30 pollers", Lock::Native), ("adopted SET NX, 30 pollers", Lock::SetNx)];

/// Measures each lock of `ROWS` through the proxies, in turns with the one server.
pub fn measure(parts: &Parts, plan: &Plan) -> Section {
    let stand = Stand::start(parts);
    let title = format!("A crowd at {ROUND_TRIP_MS} ms, {}", super::primaries(&stand));
    Section { title, ..stand.wait(compare(parts, plan)) }
}

async fn compare(parts: &Parts, plan: &Plan) -> Section {
    let server = Server::start(parts.kind, ServerOptions::default()).await;
    let delays = Delays::start();
    let distant_port = delays.route(server.port(), Duration::from_millis(ROUND_TRIP_MS));

    let headings = ["lock", "one server, grants a second", "proxy", "proxy/server", "errors"];
    let (sites, _upstream) = deploy(parts).await;

    let mut rows = Vec::new();
    let mut failures = String::new();
    for (title, lock) in ROWS {
        eprintln!("{title}");
        let entrants = [(Lock::SetNx, vec![distant_port]), (lock, sites.proxies.iter().map(Proxy::port).collect())];
        let tallies = take_turns(plan, &entrants).await;
        if let Some(error) = tallies.iter().flatten().find_map(|tally| tally.errors.first()) {
            // Writing to a string cannot fail.
            let _ = writeln!(failures, "- **Operations failed** in {title}; the first: {error}");
        }
        rows.push(row(title, &tallies[0], &tallies[1]));
    }
    Section { text: markdown(&headings, rows), failures, ..Section::default() }
}

/// Returns the sites and their upstream.
async fn deploy(parts: &Parts) -> (Sites, Server) {
    let upstream = Server::start(parts.kind, ServerOptions::default()).await;
    let mut sites = Sites::new(Fleet::start(parts.kind, 3).await, &RoundTrips::uniform(ROUND_TRIP_MS));
    let configure = |options: ProxyOptions| {
        let options = as_shipped(options).set("upstream", upstream.address()).set("adopt", "lock:*");
        parts.settings.iter().fold(options, |options, (key, value)| options.set(key, value))
    };
    sites.add_proxies(&parts.proxy, 3, configure).await;
    (sites, upstream)
}

/// Returns the rounds of each entrant.
async fn take_turns(plan: &Plan, entrants: &[(Lock, Vec<u16>)]) -> Vec<Vec<Tally>> {
    let mut tallies = vec![Vec::new(); entrants.len()];
    let mut order: Vec<_> = entrants.iter().zip(&mut tallies).collect();
    for _ in 0..plan.rounds {
        for ((lock, ports), rounds) in &mut order {
            rounds.push(lock.contend(ports, 4 * plan.span).await);
        }
        order.reverse();
    }
    tallies
}

fn row(title: &str, baseline: &[Tally], rounds: &[Tally]) -> Vec<String> {
    let rate = |rounds: &[Tally]| format!("{:.1}", median(rounds.iter().map(|tally| tally.per_second)));
    let ratio = Spread::of(rounds.iter().zip(baseline).map(|(tally, base)| tally.per_second / base.per_second));
    let errors: usize = rounds.iter().map(|tally| tally.errors.len()).sum();
    vec![title.to_owned(), rate(baseline), rate(rounds), ratio.to_string(), errors.to_string()]
}
