//! Relayed commands through the proxy, through a raw byte copy on the same runtime, and through other proxies.

use super::Plan;
use crate::connections::Connections;
use crate::front::{Front, Route};
use crate::lines::Lines;
use crate::load::{Load, Pace};
use crate::others;
use crate::relayed::{Command, Relayed};
use crate::results::Section;
use crate::series::{Run, Series};
use crate::stand::measure as measure_run;

/// The report's label for the baseline: a minimal TCP forwarder that copies bytes without parsing them.
pub const SPLICE: &str = "splice";
/// The report's label for a proxy with the `adopt` setting, which has to match the keys of every request against
/// patterns.
pub const ADOPTING: &str = "proxy, adopt";
/// The report's label for a proxy with `upstream_sharing` enabled.
pub const SHARING: &str = "proxy, sharing";
/// The report's label for a direct connection to the Redis server, without a proxy.
const SERVER: &str = "server";
/// The number of client connections in the relay benchmark. Each has one or sixteen requests in flight.
pub const COUNT: usize = 64;
const MANY: [Connections; 2] = [Connections { count: COUNT, depth: 1 }, Connections { count: COUNT, depth: 16 }];
/// A single client without pipelining, which shows the latency that a proxy adds to one request.
const ALONE: [Connections; 1] = [Connections { count: 1, depth: 1 }];

/// Benchmarks `GET` and `SET` at full speed through the proxy in several configurations, a plain TCP forwarder and
/// third-party proxies.
pub fn measure(front: &Front, plan: &Plan) -> Vec<Section> {
    // Skip the other proxies when `--only` is given for profiling.
    let (others, missing) = if plan.only.is_none() { others::start(front) } else { (Vec::new(), Vec::new()) };
    let mut routes = vec![(SPLICE, Route::Splice), ("proxy", Route::Proxy), (SHARING, Route::Sharing)];
    routes.extend(others.iter().map(|other| (other.name.as_str(), Route::Other(other))));
    let with_adopt = vec![("proxy", Route::Proxy), (ADOPTING, Route::Adopting)];
    let alone: Vec<_> = std::iter::once((SERVER, Route::Server)).chain(routes.iter().copied()).collect();
    [
        ("Relayed SET", "relay SET", Command::Set, &routes, &MANY[..]),
        ("Relayed GET", "relay GET", Command::Get, &routes, &MANY[..]),
        ("Relayed SET, keys looked at and not", "adopt SET", Command::Set, &with_adopt, &MANY[..]),
        ("Relayed GET, keys looked at and not", "adopt GET", Command::Get, &with_adopt, &MANY[..]),
        ("One client's GET, relayed and not", "hop", Command::Get, &alone, &ALONE[..]),
    ]
    .map(|(title, case, command, routes, connections)| {
        let (series, failed) = of_command(front, plan, routes, case, command, connections);
        let section = Section::of(title.to_owned(), routes[0].0, series);
        section.without(&[&missing[..], &failed].concat())
    })
    .into()
}

/// Benchmarks `command` over each of the labelled `routes` to the server; the first is the baseline. Returns the
/// results, and an error message for each route that could not be measured.
fn of_command(
    front: &Front,
    plan: &Plan,
    routes: &[(&str, Route<'_>)],
    case: &'static str,
    command: Command,
    connections: &[Connections],
) -> (Vec<Series>, Vec<String>) {
    let base = routes[0].0;
    let mut entrants = Vec::new();
    for &connections in connections {
        entrants.extend(routes.iter().map(|&(by, route)| {
            let series = Series::new(case, by, connections.clients()).on(connections);
            let series = if by == base { series } else { series.against(base, connections.clients()) };
            (series, (connections, route))
        }));
    }
    let load = plan.load(Pace::Closed);
    plan.try_turns(entrants, |&(connections, route)| {
        let measure = || run(front, route, connections, Relayed::new(connections.clients(), command), &load);
        match route {
            Route::Other(other) => other.measured(measure),
            Route::Server | Route::Proxy | Route::Adopting | Route::Sharing | Route::Splice => Ok(measure()),
        }
    })
}

/// Measures one run of `work` over `route`.
pub(super) fn run(front: &Front, route: Route<'_>, connections: Connections, mut work: Relayed, load: &Load) -> Run {
    let mut lines = Lines::connect(vec![front.address(route); connections.count]);
    let (measured, processor) = measure_run(&mut work, &mut lines, load, || front.used(route));
    Run::new(&measured, &measured.latencies, processor)
}
