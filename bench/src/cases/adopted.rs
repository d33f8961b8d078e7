//! What lock code costs on adopted keys, against RLOCK and against a former build.

use std::path::Path;

use super::Plan;
use crate::connections::Connections;
use crate::load::Pace;
use crate::pairs::Verb;
use crate::results::Section;
use crate::series::Series;
use crate::stand::{Parts, Stand};

const RLOCK: &str = "proxy, RLOCK";

/// Benchmarks adopted locks (`SET … NX` and a compare-and-delete script) against `RLOCK`. If `former` is the path of an
/// earlier proxy build, also compares with that build, both for these locks and for ones that are only relayed to the
/// upstream.
pub fn measure(parts: &Parts, plan: &Plan, former: Option<&Path>) -> Section {
    // Its only primary is the upstream of the others.
    let upstream = Stand::start(&Parts { primaries: 1, ..parts.clone() });
    let adopting = [("upstream", upstream.fleet[0].address()), ("adopt", "lock:*".to_owned())];
    let start = |proxy: &Path| {
        let settings =
            parts.settings.iter().cloned().chain(adopting.clone().map(|(key, value)| (key.to_owned(), value)));
        Stand::start(&Parts { proxy: proxy.to_owned(), settings: settings.collect(), ..parts.clone() })
    };
    let (stand, former) = (start(&parts.proxy), former.map(start));
    let mut entrants = Vec::new();
    for clients in [1, 64] {
        let of = |by: &str| Series::new("adopted", by, clients);
        entrants.push((of(RLOCK), (&stand, Verb::Plain, clients)));
        entrants.push((of("adopted / RLOCK").against(RLOCK, clients), (&stand, Verb::Adopted, clients)));
        let Some(former) = &former else { continue };
        for (name, verb) in [("adopted", Verb::Adopted), ("relayed", Verb::Relayed)] {
            let before = format!("former, {name}");
            entrants.push((of(&before), (former, verb, clients)));
            entrants.push((of(&format!("{name} / former")).against(&before, clients), (&stand, verb, clients)));
        }
    }
    let load = plan.load(Pace::Closed);
    let series =
        plan.take_turns(entrants, |&(stand, verb, clients)| stand.pairs(Connections::of(clients), verb, &load));
    Section::of(format!("Adopted locks, distinct keys, {} primaries", stand.fleet.len()), "other", series)
}
