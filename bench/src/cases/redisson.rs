//! Redisson's `RLock` through the proxy, against Redisson on one server and against its Redlock on the same primaries.

use std::time::Duration;

use super::Plan;
use crate::peers::{Keys, Peer};
use crate::results::Section;
use crate::series::Series;
use crate::stand::{Parts, Stand, Used};

const CASE: &str = "redisson";
const CONTESTANTS: [&str; 3] = ["its Redlock", "through the proxy", "one server"];

/// A JVM needs this long to compile its hot code.
const JVM_WARM_UP: Duration = Duration::from_secs(10);

/// Benchmarks pairs of lock and unlock on distinct keys, by 1 and by 64 threads.
pub fn measure(parts: &Parts, plan: &Plan) -> Section {
    let upstream = Stand::start(&Parts { primaries: 1, ..parts.clone() });
    let adopting = [("upstream", upstream.fleet[0].address()), ("adopt", "lock:*".to_owned())];
    let settings = parts.settings.iter().cloned().chain(adopting.map(|(key, value)| (key.to_owned(), value)));
    let stand = Stand::start(&Parts { settings: settings.collect(), ..parts.clone() });
    let title = format!("Redisson's RLock, distinct keys, {} primaries", stand.fleet.len());
    let servers = [stand.primary_ports(), vec![stand.proxy.port()], upstream.primary_ports()];
    let warmed_up = |ports: &Vec<u16>| {
        let mut peer = Peer::start_on(&stand, CASE, ports)?;
        peer.drive(&stand, Keys::Distinct, 16, [JVM_WARM_UP, plan.span], "lock:warm:").map(|_| peer)
    };
    let mut peers = match servers.iter().map(warmed_up).collect::<Result<Vec<Peer>, String>>() {
        Ok(peers) => peers,
        Err(reason) => return Section::titled(title, Vec::new()).without(&[reason]),
    };
    let entrant = |clients, index: usize| {
        let series = Series::new(CASE, CONTESTANTS[index], clients);
        (if index == 0 { series } else { series.against(CONTESTANTS[0], clients) }, (clients, index))
    };
    let entrants = [1, 64].into_iter().flat_map(|clients| [0, 1, 2].map(|index| entrant(clients, index))).collect();
    let used = || Used { primaries: stand.used().primaries + upstream.used().primaries, ..stand.used() };
    let (series, failed) = plan.try_turns(entrants, |&(clients, index)| {
        let spans = super::peers::spans(plan, Keys::Distinct);
        peers[index].drive_on(&stand, Keys::Distinct, clients, spans, &format!("lock:{index}:"), used)
    });
    Section::of(format!("{title} ({})", peers[0].name), "its Redlock", series).without(&failed)
}
