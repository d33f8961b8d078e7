//! Contention between proxies at three sites, against etcd behind the same delays.

mod queue;
mod races;

use std::time::{Duration, Instant};

use serde_json::Value;
use support::{ByteClient, Delays, Fleet, Proxy, ProxyOptions, RoundTrips, Sites, unique_key};

use self::queue::Queue;
use self::races::Races;
use super::Plan;
use super::etcd::driver;
use crate::etcd::Etcd;
use crate::numbers::median;
use crate::peers::Peer;
use crate::results::{Section, markdown};
use crate::stand::{Parts, Stand, as_shipped};

/// The number of waiters that take turns, and of etcd's clients.
const CLIENTS: usize = 12;
/// The number of sites. Each has a primary, a proxy and an etcd member.
const SITES: usize = 3;
const ROUND_TRIP_MS: u64 = 20;
/// The Go program's name for the proxy with plain locks.
const PLAIN: &str = "unfenced-proxy";

/// Measures etcd and the proxies once.
pub fn measure(parts: &Parts, plan: &Plan) -> Section {
    assert_eq!(parts.primaries, SITES, "each of three sites has one primary");
    let stand = &Stand::start(parts);
    let round_trip = stand.wait(ping(stand));
    let workloads = Workloads { stand, span: plan.span, round_trip };
    let services = [workloads.on_etcd(), workloads.on_proxies(parts)];

    let etcd_rate = services[0].queue.rate();
    let races = services.iter().map(|Service { name, racers, races, .. }| {
        races.row(&format!("{ROUND_TRIP_MS} ms, {name}{racers}"), round_trip)
    });
    let queues = services
        .iter()
        .map(|Service { name, queue, .. }| queue.row(&format!("{ROUND_TRIP_MS} ms, {name}"), round_trip, etcd_rate));
    let text = format!(
        "Races for a free lock. Times are medians, and R is the round trip as measured:\n\n{}\n\
         {CLIENTS} waiters that hold for 20 ms:\n\n{}",
        markdown(&races::HEADINGS, races),
        markdown(&queue::HEADINGS, queues),
    );
    let failures = services.iter().filter_map(|Service { name, races, queue, .. }| {
        let first = races.failures.first().or(queue.error.as_ref())?;
        Some(format!("- **Failures** with {name}; the first: {first}\n"))
    });
    let title = format!("Contention between three sites, {}", super::primaries(stand));
    Section { title, text, failures: failures.collect(), ..Section::default() }
}

/// The results of etcd or of the proxies.
struct Service {
    name: String,
    /// Follows the name in the table of races.
    racers: String,
    races: Races,
    queue: Queue,
}

struct Workloads<'a> {
    stand: &'a Stand,
    span: Duration,
    /// As measured.
    round_trip: Duration,
}

impl Workloads<'_> {
    fn on_etcd(&self) -> Service {
        eprintln!("sites: etcd");
        let etcd = self.stand.wait(Etcd::start_at_sites(SITES, ROUND_TRIP_MS));
        let driver = &mut driver(self.stand, "etcd", &etcd.ports());
        assert_eq!(driver.ask(self.stand, "lead", Duration::ZERO), Ok(etcd.ports()[0].to_string()));
        let queue = self.queue(driver);
        let races = self.races(driver, CLIENTS);
        Service { name: driver.name.clone(), racers: format!(", {CLIENTS} clients"), races, queue }
    }

    fn on_proxies(&self, parts: &Parts) -> Service {
        eprintln!("sites: proxies");
        let fleet = self.stand.wait(Fleet::start(parts.kind, SITES));
        let mut sites = Sites::new(fleet, &RoundTrips::uniform(ROUND_TRIP_MS));
        let configure = |options: ProxyOptions| {
            parts.settings.iter().fold(as_shipped(options), |options, (key, value)| options.set(key, value))
        };
        self.stand.wait(sites.add_proxies(&parts.proxy, SITES, configure));
        let proxy_ports: Vec<_> = sites.proxies.iter().map(Proxy::port).collect();
        let driver = &mut driver(self.stand, PLAIN, &proxy_ports);
        let races = self.races(driver, SITES);
        let queue = self.queue(driver);
        Service { name: format!("{SITES} proxies"), racers: String::new(), races, queue }
    }

    /// Runs few races, one at a time, so that they do not compete for the CPU.
    fn races(&self, driver: &mut Peer, clients: usize) -> Races {
        let count = self.span.as_millis().div_ceil(20 + 2 * self.round_trip.as_millis() + clients as u128);
        Races::of(&self.ask(driver, &format!("race {clients} {count}"), self.span))
    }

    fn queue(&self, driver: &mut Peer) -> Queue {
        Queue::of(&self.ask(driver, &format!("queue {CLIENTS} {}", 2 * self.span.as_millis()), 2 * self.span))
    }

    fn ask(&self, driver: &mut Peer, order: &str, span: Duration) -> Vec<Value> {
        let answer = driver.ask(self.stand, &format!("{order} {}:", unique_key("bench:sites")), span);
        let answer = answer.unwrap_or_else(|reason| panic!("{reason}"));
        serde_json::from_str(&answer).unwrap_or_else(|_| panic!("`{order}`: {answer}"))
    }
}

/// Returns the median time of a PING between two sites.
async fn ping(stand: &Stand) -> Duration {
    let delays = Delays::start();
    let port = delays.route(stand.fleet[0].port(), Duration::from_millis(ROUND_TRIP_MS));
    let mut client = ByteClient::connect(format!("127.0.0.1:{port}")).await;
    let mut times = Vec::new();
    for _ in 0..9 {
        let sent = Instant::now();
        client.call(&["PING"]).await;
        times.push(sent.elapsed().as_secs_f64());
    }
    Duration::from_secs_f64(median(times))
}

/// Parses a time in the Go program's reply.
fn microseconds(value: &Value) -> Duration {
    Duration::from_micros(value.as_u64().expect("a number of microseconds"))
}

#[cfg(test)]
mod tests;
