//! The rate and latency of handovers when all clients queue for one key.
//!
//! The floor is one bare client that releases and retakes the lock, which is a handover without a queue. Latency runs
//! from sending the release to reading the next grant.

use std::path::Path;

use super::Plan;
use crate::connections::Connections;
use crate::load::Pace;
use crate::results::Section;
use crate::series::{FLOOR, Run, Series};
use crate::stand::{Parts, Stand, TTL_MS};
use crate::waiters::Waiters;

const FORMER: &str = "former proxy, WAIT";

/// Benchmarks the handover of a single contended lock, once for each number of competing clients in `waiters`.
/// `former` is an earlier build to compare with.
pub fn measure(parts: &Parts, plan: &Plan, waiters: &[usize], former: Option<&Path>) -> Section {
    let stand = &Stand::start(parts);
    let former = former.map(|proxy| Stand::start(&Parts { proxy: proxy.to_owned(), ..parts.clone() }));
    let described = |by, clients| Series::new("contended", by, clients);
    let mut entrants = vec![(described(FLOOR, 1), None)];
    for &clients in waiters {
        let series = described("proxy, WAIT", clients);
        let series = if former.is_some() { series.against(FORMER, clients) } else { series.against(FLOOR, 1) };
        entrants.extend(former.as_ref().map(|former| (described(FORMER, clients), Some((former, clients)))));
        entrants.push((series, Some((stand, clients))));
    }
    let series = plan.take_turns(entrants, |waiters| match *waiters {
        None => stand.floor(Connections::of(1), &plan.load(Pace::Closed)),
        Some((stand, clients)) => measure_handovers(stand, plan, clients),
    });
    let base = if former.is_some() { "former" } else { FLOOR };
    Section::of(format!("Hand-overs of one lock, {} primaries", stand.fleet.len()), base, series)
}

fn measure_handovers(stand: &Stand, plan: &Plan, clients: usize) -> Run {
    let mut waiters = Waiters::new(clients, "bench:contended", TTL_MS);
    let mut lines = stand.lines(clients);
    let (measured, processor) = stand.measure(&mut waiters, &mut lines, &plan.load(Pace::Closed));
    Run::new(&measured, waiters.hand_overs(), processor).with_unfairness(waiters.unfairness())
}
