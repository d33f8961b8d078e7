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

/// Benchmarks adopted locks (`SET … NX` and a compare-and-delete script) against `RLOCK`, without and with shadows. If
/// `former` is the path of an earlier proxy build, also compares with that build, both for these locks and for ones that
/// are only relayed to the upstream.
pub fn measure(parts: &Parts, plan: &Plan, former: Option<&Path>) -> Section {
    // Its only primary is the upstream of the others.
    let upstream = Stand::start(&Parts { primaries: 1, ..parts.clone() });
    let current = Stands::start(&parts.proxy, parts, &upstream);
    let former = former.map(|proxy| Stands::start(proxy, parts, &upstream));

    let mut entrants = Vec::new();
    for clients in [1, 64] {
        let of = |by: &str| Series::new("adopted", by, clients);
        entrants.push((of(RLOCK), (&current.unshadowed, Verb::Plain, clients)));
        for (name, stand, verb) in current.kinds().into_iter().filter(|(.., verb)| *verb == Verb::Adopted) {
            entrants.push((of(&format!("{name} / RLOCK")).against(RLOCK, clients), (stand, verb, clients)));
        }

        let Some(former) = &former else { continue };
        for ((name, stand, verb), (_, former, _)) in current.kinds().into_iter().zip(former.kinds()) {
            let before = format!("former, {name}");
            entrants.push((of(&before), (former, verb, clients)));
            entrants.push((of(&format!("{name} / former")).against(&before, clients), (stand, verb, clients)));
        }
    }

    let load = plan.load(Pace::Closed);
    let series =
        plan.take_turns(entrants, |&(stand, verb, clients)| stand.pairs(Connections::of(clients), verb, &load));
    Section::of(format!("Adopted locks, distinct keys, {} primaries", parts.primaries), "other", series)
}

/// One build of the proxy in both modes, each with primaries of its own.
struct Stands {
    unshadowed: Stand,
    shadowed: Stand,
}

impl Stands {
    fn start(proxy: &Path, parts: &Parts, upstream: &Stand) -> Self {
        let address = upstream.fleet[0].address();
        let start = |has_shadows: &str| {
            let adopting = [("upstream", address.as_str()), ("adopt", "lock:*"), ("adopt_shadows", has_shadows)];
            let adopting = adopting.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let settings = parts.settings.iter().cloned().chain(adopting).collect();
            Stand::start(&Parts { proxy: proxy.to_owned(), settings, ..parts.clone() })
        };
        Self { unshadowed: start("false"), shadowed: start("true") }
    }

    /// Returns each way of serving the lock code, with its name in the report.
    fn kinds(&self) -> [(&'static str, &Stand, Verb); 3] {
        [
            ("without shadows", &self.unshadowed, Verb::Adopted),
            ("with shadows", &self.shadowed, Verb::Adopted),
            ("relayed", &self.shadowed, Verb::Relayed),
        ]
    }
}
