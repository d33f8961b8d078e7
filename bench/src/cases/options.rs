//! The cost of RLOCK's options: FENCE, SHARED and PERMITS against plain locks.

use super::Plan;
use crate::load::Pace;
use crate::pairs::Verb;
use crate::results::Section;
use crate::series::Series;
use crate::stand::Stand;

const PLAIN: &str = "proxy, plain";
const OPTIONS: [(&str, Verb); 3] =
    [("proxy, FENCE", Verb::Fence), ("proxy, SHARED", Verb::Shared), ("proxy, PERMITS 5", Verb::Permits)];

/// Benchmarks `RLOCK` with each of `FENCE`, `SHARED` and `PERMITS` against plain `RLOCK`, at full speed.
pub fn measure(stand: &Stand, plan: &Plan) -> Section {
    let mut entrants = Vec::new();
    for connections in plan.connections() {
        let clients = connections.clients();
        let described = |by| Series::new("options", by, clients).on(connections);
        entrants.push((described(PLAIN), (connections, Verb::Plain)));
        entrants.extend(OPTIONS.map(|(by, verb)| (described(by).against(PLAIN, clients), (connections, verb))));
    }
    let load = plan.load(Pace::Closed);
    let series = plan.take_turns(entrants, |&(connections, verb)| stand.pairs(connections, verb, &load));
    Section::of(format!("Options of RLOCK, distinct keys, {}", primaries(stand)), "plain", series)
}

/// Describes the primaries for a section's title. Dragonfly gets its own sections, one for each number of threads.
pub(super) fn primaries(stand: &Stand) -> String {
    let count = stand.fleet.len();
    match stand.wait(stand.fleet[0].info("thread_count")) {
        Some(threads) => format!("{count} {threads}-thread {} primaries", stand.fleet[0].kind()),
        None => format!("{count} primaries"),
    }
}
