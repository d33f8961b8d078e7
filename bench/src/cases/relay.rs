//! Relayed commands through the proxy, through a raw byte copy on the same runtime, and through other proxies.

use super::Plan;
use crate::connections::Connections;
use crate::front::{Front, Route};
use crate::lines::Lines;
use crate::load::{Load, Pace};
use crate::others;
use crate::relayed::Relayed;
use crate::results::Section;
use crate::series::{Run, Series};
use crate::stand::measure as measure_run;

/// The report's label for the baseline: a minimal TCP forwarder that copies bytes without parsing them.
pub const SPLICE: &str = "splice";
/// The report's label for a proxy with `upstream_sharing` enabled.
pub const SHARING: &str = "proxy, sharing";
/// The number of client connections in the relay benchmark. Each has one or sixteen requests in flight.
pub const COUNT: usize = 64;
const MANY: [Connections; 2] = [Connections { count: COUNT, depth: 1 }, Connections { count: COUNT, depth: 16 }];

/// Benchmarks `GET` at full speed through the proxy with and without sharing, a plain TCP forwarder and third-party
/// proxies.
pub fn measure(front: &Front, plan: &Plan) -> Section {
    // Skip the other proxies when `--only` is given for profiling.
    let (others, missing) = if plan.only.is_none() { others::start(front) } else { (Vec::new(), Vec::new()) };
    let mut routes = vec![(SPLICE, Route::Splice), ("proxy", Route::Proxy), (SHARING, Route::Sharing)];
    routes.extend(others.iter().map(|other| (other.name.as_str(), Route::Other(other))));
    let mut entrants = Vec::new();
    for connections in MANY {
        front.wait(Relayed::store(&front.upstream, connections.clients()));
        entrants.extend(routes.iter().map(|&(by, route)| {
            let series = Series::new("relay GET", by, connections.clients()).on(connections);
            let series = if by == SPLICE { series } else { series.against(SPLICE, connections.clients()) };
            (series, (connections, route))
        }));
    }
    let load = plan.load(Pace::Closed);
    let (series, failed) = plan.try_turns(entrants, |&(connections, route)| {
        let measure = || run(front, route, connections, &load);
        match route {
            Route::Other(other) => other.measured(measure),
            Route::Proxy | Route::Sharing | Route::Splice => Ok(measure()),
        }
    });
    Section::of("Relayed GET".to_owned(), SPLICE, series).without(&[missing, failed].concat())
}

/// Measures one run over `route`.
fn run(front: &Front, route: Route<'_>, connections: Connections, load: &Load) -> Run {
    let mut work = Relayed::new(connections.clients());
    let mut lines = Lines::connect(vec![front.address(route); connections.count]);
    let (measured, processor) = measure_run(&mut work, &mut lines, load, || front.used(route));
    Run::new(&measured, &measured.latencies, processor)
}
