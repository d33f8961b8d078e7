//! Redlock libraries and the proxy on the same primaries, with distinct keys and with one contended key.
//!
//! The proxy is driven by each library's own program, through the Redis client that the library uses.
//!
//! Each library waits in its own way, and the proxy's clients use WAIT. Latency runs from requesting the lock to having
//! released it, including the wait. For the contended key, only grants to a different client count, because a polling
//! client often reacquires the lock that it has just released.

use std::time::Duration;

use super::Plan;
use crate::load::Pace;
use crate::numbers::grouped;
use crate::peers::{self, Keys, Peer};
use crate::results::{Section, markdown};
use crate::series::{Run, Series};
use crate::stand::Stand;

/// The name of the benchmark case that compares Redlock libraries with the proxy while each client locks its own key.
pub const DISTINCT: &str = "peers";
/// The name of the benchmark case that compares Redlock libraries with the proxy while all clients compete for one key.
pub const CONTENDED: &str = "peers, contended";
/// The label of the proxy's rows in the benchmark report.
pub const PROXY: &str = "proxy";

/// The number of clients that contend for the key.
pub const CONTENDING: usize = 64;
const CLIENTS: [usize; 2] = [1, 64];

/// Minimum duration of a contended run. In a shorter one, polling clients get few locks or none.
const SHORTEST_CONTENDED: Duration = Duration::from_secs(1);

/// Benchmarks the proxy and every available Redlock library. Returns one report section for uncontended locks and one
/// for a contended lock.
pub fn measure(stand: &Stand, plan: &Plan) -> Vec<Section> {
    let (mut peers, missing) = peers::start(stand);
    let primaries = stand.fleet.len();
    let mut turn = 0;
    [(Keys::Distinct, DISTINCT, &CLIENTS[..]), (Keys::Contended, CONTENDED, &[CONTENDING])]
        .map(|(keys, case, clients)| {
            let entrants = entrants(&peers, case, clients);
            let (series, failed) = plan.try_turns(entrants, |&(clients, pair, side)| {
                turn += 1;
                let name = format!("bench:peers:{turn}:");
                peers[pair][side].drive_on(stand, keys, clients, spans(plan, keys), &name, || stand.used())
            });
            let what =
                if keys == Keys::Distinct { "Lock and release, distinct keys" } else { "Hand-overs of one lock" };
            let mut section = Section::titled(format!("Redlock libraries: {what}, {primaries} primaries"), series);
            section.text = table(&section.series, keys);
            // A library's failures are shown in the table, but do not fail the benchmark.
            let of_proxy: Vec<Series> =
                section.series.iter().filter(|one| one.by.starts_with(PROXY)).cloned().collect();
            section.failures = Section::titled(String::new(), of_proxy).failures;
            section.without(&[&missing[..], &failed].concat())
        })
        .into()
}

/// Returns an empty series for each contestant, with its number of clients and its indexes in `peers`.
fn entrants(peers: &[[Peer; 2]], case: &'static str, clients: &[usize]) -> Vec<(Series, (usize, usize, usize))> {
    let mut entrants = Vec::new();
    for &clients in clients {
        for (pair, [proxy, library]) in peers.iter().enumerate() {
            entrants.push((Series::new(case, &proxy.name, clients), (clients, pair, 0)));
            entrants
                .push((Series::new(case, &library.name, clients).against(&proxy.name, clients), (clients, pair, 1)));
        }
    }
    entrants
}

/// Returns the warm-up and measurement durations.
pub(super) fn spans(plan: &Plan, keys: Keys) -> [Duration; 2] {
    let load = plan.load(Pace::Closed);
    let span = if keys == Keys::Contended { load.span.max(SHORTEST_CONTENDED) } else { load.span };
    [load.warm_up, span]
}

/// Formats `all` as a table that compares each series with the proxy's.
pub(super) fn table(all: &[Series], keys: Keys) -> String {
    let mut headings = vec![
        "by",
        "clients",
        if keys == Keys::Contended { "hand-overs a second" } else { "a second" },
        "lowest to highest",
        "rate of proxy/it",
        "p50, µs",
        "p50 of it/proxy",
        "p99, µs",
        "p99 of it/proxy",
        "p99.9, µs",
        "client, µs",
        "proxy, µs",
        "primaries, µs",
        "failed",
    ];
    headings.extend((keys == Keys::Contended).then_some("most/least grants"));
    let rows = all.iter().map(|series| {
        let rate = series.spread(|run| run.per_second);
        let middle = |figure: fn(&Run) -> f64| grouped(series.spread(figure).median);
        let each = |figure: fn(&Run) -> f64| format!("{:.1}", series.spread(figure).median);
        let proxy = series.base(all);
        let to_proxy =
            |figure: fn(&Run) -> f64| proxy.map_or_else(String::new, |proxy| series.ratios(proxy, figure).to_string());
        let failed: u64 = series.runs.iter().map(|run| run.failures).sum();
        let mut cells = vec![
            series.by.clone(),
            series.clients.to_string(),
            grouped(rate.median),
            format!("{} to {}", grouped(rate.lowest), grouped(rate.highest)),
            proxy.map_or_else(String::new, |proxy| proxy.ratios(series, |run| run.per_second).to_string()),
            middle(|run| run.p50_us),
            to_proxy(|run| run.p50_us),
            middle(|run| run.p99_us),
            to_proxy(|run| run.p99_us),
            middle(|run| run.p999_us),
            each(|run| run.processor.client_us),
            each(|run| run.processor.proxy_us),
            each(|run| run.processor.primaries_us),
            failed.to_string(),
        ];
        let unfairness = series.unfairness().map_or_default(|spread| spread.to_string());
        cells.extend((keys == Keys::Contended).then_some(unfairness));
        cells
    });
    markdown(&headings, rows)
}
