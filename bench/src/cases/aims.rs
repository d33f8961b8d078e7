//! The proxy's performance targets, as ratios within one run: against the fastest library and an earlier build.

use std::path::Path;

use super::Plan;
use crate::connections::Connections;
use crate::load::Pace;
use crate::pairs::Verb;
use crate::peers::{Keys, Peer};
use crate::results::Section;
use crate::series::{Run, Series};
use crate::stand::{Parts, Stand};

const FORMER: &str = "former proxy";

/// The way in which a benchmark client takes its locks: through the proxy over TCP or a Unix socket, or with a Redlock
/// library.
#[derive(Clone, Copy)]
enum Locker<'a> {
    Tcp(&'a Stand),
    Unix,
    Library,
}

/// Benchmarks uncontended locks through the proxy against the `rslock` library and, if given, the earlier proxy build
/// at `former`. Configurations that are compared run back to back.
pub fn measure(parts: &Parts, plan: &Plan, former: Option<&Path>) -> Section {
    let stand = &Stand::start(parts);
    let former = former.map(|proxy| Stand::start(&Parts { proxy: proxy.to_owned(), ..parts.clone() }));
    let mut library = Peer::start_one(stand, "rslock").unwrap_or_else(|reason| panic!("{reason}"));
    let of = |by: &str, clients| Series::new("aims", by, clients);
    let mut entrants = vec![
        (of("proxy, Unix socket / rslock", 64).against(&library.name, 64), Locker::Unix),
        (of(&library.name, 64), Locker::Library),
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
    let (series, failed) = plan.try_turns(entrants.collect(), |&(locker, on)| match locker {
        Locker::Tcp(stand) => Ok(stand.pairs(on, Verb::Plain, &load)),
        Locker::Unix => Ok(stand.local_pairs(on, &load)),
        Locker::Library => library
            .drive(stand, Keys::Distinct, on.count, [load.warm_up, load.span], "bench:aims:")
            .map(|run| Run { unfairness: None, ..run }),
    });
    Section::of(format!("Side by side, distinct keys, {} primaries", stand.fleet.len()), "other", series)
        .without(&failed)
}
