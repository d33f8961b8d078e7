//! The proxy's performance targets, as ratios within one run: against the fastest library, the floor and an earlier
//! build.

use std::path::Path;

use super::{Plan, relay};
use crate::connections::Connections;
use crate::front::{Front, Route};
use crate::load::Pace;
use crate::pairs::Verb;
use crate::peers::{Keys, Peer};
use crate::relayed::Relayed;
use crate::results::Section;
use crate::series::{FLOOR, Run, Series};
use crate::stand::{Parts, Stand};

const SPLICE: &str = "splice, two SETs";
const FORMER: &str = "former proxy";

/// The way in which a benchmark client takes its locks: through the proxy over TCP or a Unix socket, with a Redlock
/// library, or with bare commands to the primaries.
#[derive(Clone, Copy)]
enum Locker<'a> {
    Tcp(&'a Stand),
    Unix,
    Library,
    Floor,
    /// No lock: two `SET`s to one server through the splice baseline, which cost only the hop.
    Splice,
}

/// Benchmarks uncontended locks through the proxy against the `rslock` library, bare commands to the primaries and, if
/// given, the earlier proxy build at `former`. Configurations that are compared run back to back.
pub fn measure(parts: &Parts, plan: &Plan, former: Option<&Path>) -> Section {
    let stand = &Stand::start(parts);
    let former = former.map(|proxy| Stand::start(&Parts { proxy: proxy.to_owned(), ..parts.clone() }));
    let front = Front::start(parts.kind, &parts.proxy);
    let mut library = Peer::start_one(stand, "rslock").unwrap_or_else(|reason| panic!("{reason}"));
    let of = |by: &str, clients| Series::new("aims", by, clients);
    let mut entrants = vec![
        (of("proxy, Unix socket / rslock", 64).against(&library.name, 64), Locker::Unix),
        (of(&library.name, 64), Locker::Library),
        (of("proxy / rslock", 64).against(&library.name, 64), Locker::Tcp(stand)),
        (of("proxy / itself with 64", 1000).against("proxy / rslock", 64), Locker::Tcp(stand)),
        (of(FLOOR, 64), Locker::Floor),
        (of("proxy / floor", 64).against(FLOOR, 64), Locker::Tcp(stand)),
        (of(SPLICE, 64), Locker::Splice),
        (of("proxy / splice", 64).against(SPLICE, 64), Locker::Tcp(stand)),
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
        Locker::Floor => Ok(stand.floor(on, &load)),
        Locker::Splice => Ok(relay::run(&front, Route::Splice, on, Relayed::pairs(on.count), &load)),
    });
    Section::of(format!("Side by side, distinct keys, {} primaries", stand.fleet.len()), "other", series)
        .without(&failed)
}
