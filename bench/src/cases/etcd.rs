//! The proxy against etcd: lock and release, handovers of one lock, and the pause after a server is killed.
//!
//! One Go program (bench/etcd) drives both, with the same features: a fair queue and a fencing token. So it uses etcd's
//! own mutex, and `RLOCK … WAIT … FENCE`.

use std::path::Path;
use std::str::FromStr;
use std::thread;
use std::time::Duration;

use support::Feature;

use super::Plan;
use super::peers::{CONTENDING, PROXY, spans, table};
use crate::etcd::{Etcd, Storage};
use crate::numbers::grouped;
use crate::peers::{Keys, Peer};
use crate::results::{Section, markdown};
use crate::series::{Series, Spread};
use crate::stand::{Parts, Stand, Used};

const CASE: &str = "etcd";
/// How long a client locks while a server is killed. It must exceed an election, which takes one to two seconds.
const FAILURE_SPAN: Duration = Duration::from_secs(4);
/// For this long, a new proxy delays each `WAIT` to listen for other proxies' waiters.
const STARTUP: Duration = Duration::from_millis(1_250);
/// When the server is killed, from the start of `FAILURE_SPAN`.
const KILL_AFTER: Duration = Duration::from_millis(500);

/// Compares the proxy with an etcd cluster that has as many members as the proxy has primaries.
pub fn measure(parts: &Parts, plan: &Plan) -> Vec<Section> {
    let distinct = |what| (Keys::Distinct, what, &[1, 64][..]);
    let workloads = [distinct("Lock and release, distinct keys"), (Keys::Contended, "Handovers", &[CONTENDING])];
    let mut sections = rates(parts, plan, &workloads);
    if parts.kind.has(Feature::AppendOnlyFile) {
        let settings = [&parts.settings[..], &[("trust_disk".to_owned(), "on".to_owned())]].concat();
        let synced = Parts { storage: Storage::Disk, settings, ..parts.clone() };
        sections.extend(rates(&synced, plan, &[distinct("Lock and release, every write synced")]));
    }
    sections.push(failure(parts, plan));
    sections
}

/// Starts the Go program as a client of `service`, which is `etcd`, `proxy` or `unfenced-proxy`.
pub(super) fn driver(stand: &Stand, service: &str, ports: &[u16]) -> Peer {
    let run = Path::new(env!("CARGO_MANIFEST_DIR")).join("etcd/run");
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    let environment = [("SERVICE".to_owned(), service.to_owned()), ("PORTS".to_owned(), ports.join(" "))];
    Peer::start_with(stand, service, &run, &environment).unwrap_or_else(|reason| panic!("{service}: {reason}"))
}

fn rates(parts: &Parts, plan: &Plan, workloads: &[(Keys, &str, &[usize])]) -> Vec<Section> {
    let stand = Stand::start(parts);
    let mut proxy_driver = driver(&stand, PROXY, &[stand.proxy.port()]);
    let etcd = stand.wait(Etcd::start(parts.primaries, parts.storage));
    let mut etcd_driver = driver(&stand, CASE, &etcd.ports());
    let mut turn = 0;
    workloads
        .iter()
        .map(|&(keys, what, clients)| {
            let mut entrants = Vec::new();
            for &clients in clients {
                entrants.push((Series::new(CASE, PROXY, clients), (PROXY, clients)));
                entrants.push((Series::new(CASE, &etcd_driver.name, clients).against(PROXY, clients), (CASE, clients)));
            }
            let series = plan.take_turns(entrants, |&(service, clients)| {
                turn += 1;
                let (name, spans) = (format!("bench:etcd:{turn}:"), spans(plan, keys));
                let run = if service == PROXY {
                    proxy_driver.drive_on(&stand, keys, clients, spans, &name, || stand.used())
                } else {
                    let used = || Used { proxy: Duration::ZERO, primaries: etcd.used() };
                    etcd_driver.drive_on(&stand, keys, clients, spans, &name, used)
                };
                run.unwrap_or_else(|reason| panic!("{service}: {reason}"))
            });
            let text = table(&series, keys);
            Section { text, ..Section::titled(format!("etcd: {what}, {} servers", parts.primaries), series) }
        })
        .collect()
}

/// Measures the longest time without a grant when etcd's leader, or a primary, is killed. Each round has new servers.
fn failure(parts: &Parts, plan: &Plan) -> Section {
    let (mut of_proxy, mut of_etcd) = (Vec::new(), Vec::new());
    for round in 0..plan.rounds {
        eprintln!("round {} of {}: {CASE}, a server is killed", round + 1, plan.rounds);
        let mut stand = Stand::start(parts);
        let mut proxy_driver = driver(&stand, PROXY, &[stand.proxy.port()]);
        thread::sleep(STARTUP);
        // The stand is borrowed while the driver runs, so the primary that will be killed is moved out of it.
        let primary = stand.fleet.pop();
        of_proxy.push(longest_gap_ms(&stand, &mut proxy_driver, || drop(primary)));

        let mut etcd = stand.wait(Etcd::start(parts.primaries, parts.storage));
        let mut etcd_driver = driver(&stand, CASE, &etcd.ports());
        let leader = number(etcd_driver.ask(&stand, "leader", Duration::ZERO));
        of_etcd.push(longest_gap_ms(&stand, &mut etcd_driver, || etcd.kill(leader)));
    }
    let rows = [("proxy: a primary", of_proxy), ("etcd: the leader", of_etcd)].map(|(killed, gaps)| {
        let Spread { median, lowest, highest, .. } = Spread::of(gaps);
        vec![killed.to_owned(), grouped(median), format!("{} to {}", grouped(lowest), grouped(highest))]
    });
    let text = markdown(&["killed", "longest time without a grant, ms", "lowest to highest"], rows);
    Section { title: format!("etcd: One of {} servers is killed", parts.primaries), text, ..Section::default() }
}

/// Has `driver` lock in a loop, calls `kill` meanwhile, and returns the longest time without a grant.
fn longest_gap_ms(stand: &Stand, driver: &mut Peer, kill: impl FnOnce() + Send) -> f64 {
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(KILL_AFTER);
            kill();
        });
        let order = format!("gap {} bench:etcd:gap:", FAILURE_SPAN.as_millis());
        number::<f64>(driver.ask(stand, &order, FAILURE_SPAN)) / 1000.0
    })
}

/// Parses the driver's reply. Panics if it is an error.
fn number<T: FromStr>(answer: Result<String, String>) -> T {
    let answer = answer.unwrap_or_else(|reason| panic!("{reason}"));
    answer.parse().unwrap_or_else(|_| panic!("the driver answered {answer:?} instead of a number"))
}
