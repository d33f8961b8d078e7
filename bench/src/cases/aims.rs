//! The proxy's performance targets, as ratios within one run: against the fastest library and an earlier build.

use std::path::Path;

use super::Plan;
use crate::connections::Connections;
use crate::load::Pace;
use crate::pairs::Verb;
use crate::peers::{Keys, Peer};
use crate::results::{Section, markdown};
use crate::series::{Run, Series};
use crate::stand::{Parts, Stand};

const LIBRARY: &str = "rslock";
const FORMER: &str = "former proxy";

/// The way in which a benchmark client takes its locks.
#[derive(Clone, Copy)]
enum Locker<'a> {
    /// The load generator, with a connection for each client.
    Tcp(&'a Stand),
    Unix,
    Library,
    /// The library's program as a client of the proxy. Its clients share one connection.
    LibrarysProgram,
}

/// Benchmarks uncontended locks through the proxy against the `rslock` library and, if given, the earlier proxy build
/// at `former`. Configurations that are compared run back to back.
pub fn measure(parts: &Parts, plan: &Plan, former: Option<&Path>) -> Section {
    let stand = &Stand::start(parts);
    let former = former.map(|proxy| Stand::start(&Parts { proxy: proxy.to_owned(), ..parts.clone() }));
    let mut library = Peer::start_one(stand, LIBRARY).unwrap_or_else(|reason| panic!("{reason}"));
    let mut program = Peer::start_for_proxy(stand, LIBRARY).unwrap_or_else(|reason| panic!("{reason}"));

    let of = |by: &str, clients| Series::new("aims", by, clients);
    let same_program = |clients| of("proxy, same program / rslock", clients).against(&library.name, clients);
    let mut entrants = vec![
        (of(&library.name, 1), Locker::Library),
        (same_program(1), Locker::LibrarysProgram),
        (same_program(64), Locker::LibrarysProgram),
        (of(&library.name, 64), Locker::Library),
        (of("proxy, Unix socket / rslock", 64).against(&library.name, 64), Locker::Unix),
        (of("proxy / rslock", 64).against(&library.name, 64), Locker::Tcp(stand)),
        (of("proxy / itself with 64", 1000).against("proxy / rslock", 64), Locker::Tcp(stand)),
    ];
    if let Some(former) = &former {
        for clients in [64, 1] {
            entrants.push((of(FORMER, clients), Locker::Tcp(former)));
            entrants.push((of("proxy / former", clients).against(FORMER, clients), Locker::Tcp(stand)));
        }
    }
    let entrants = entrants.into_iter().map(|(series, locker)| {
        let on = Connections::of(series.clients);
        (series, (locker, on))
    });

    let load = plan.load(Pace::Closed);
    let drive = |peer: &mut Peer, clients| {
        let spans = [load.warm_up, load.span];
        let run = peer.drive_on(stand, Keys::Distinct, clients, spans, "bench:aims:", || stand.used())?;
        Ok(Run { unfairness: None, ..run })
    };
    let (series, failed) = plan.try_turns(entrants.collect(), |&(locker, on)| match locker {
        Locker::Tcp(stand) => Ok(stand.pairs(on, Verb::Plain, &load)),
        Locker::Unix => Ok(stand.local_pairs(on, &load)),
        Locker::Library => drive(&mut library, on.count),
        Locker::LibrarysProgram => drive(&mut program, on.count),
    });

    let title = format!("Side by side, distinct keys, {} primaries", stand.fleet.len());
    let mut section = Section::of(title, "other", series);
    section.text = format!("{}\n{}", section.text, limits(&section.series));
    section.without(&failed)
}

/// Formats a table that separates the two limits of a rate: CPU time and idle cores. The last column is the ratio of the
/// rates if both contestants kept the cores equally busy.
fn limits(all: &[Series]) -> String {
    let total_us = |run: &Run| run.processor.client_us + run.processor.proxy_us + run.processor.primaries_us;
    let busy_cores = |run: &Run| total_us(run) * run.per_second / 1e6;

    let rows = all.iter().map(|series| {
        vec![
            series.by.clone(),
            series.clients.to_string(),
            format!("{:.1}", series.spread(total_us).median),
            format!("{:.2}", series.spread(busy_cores).median),
            series.base(all).map_or_default(|other| other.ratios(series, total_us).to_string()),
        ]
    });
    markdown(&["by", "clients", "all processes, µs", "busy cores", "other's CPU time/own"], rows)
}
