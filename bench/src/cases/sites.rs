//! Contention between proxies at three sites, against etcd behind the same delays.

mod queue;
mod races;
mod standby;

use std::time::{Duration, Instant};

use serde_json::Value;
use support::{ByteClient, Delays, Fleet, Proxy, ProxyOptions, RoundTrips, Sites, eventually, unique_key};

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
/// Bounds the requests of overlapping races, and with that the connections.
const MAX_IN_FLIGHT: usize = 600;
/// The Go program's name for the proxy with plain locks.
const PLAIN: &str = "unfenced-proxy";

/// Which deployments are measured.
#[derive(Debug, Clone, clap::Args)]
pub struct Selection {
    /// For `sites`: the round trips in ms between sites A and B, A and C, B and C, or one for all
    #[arg(long, value_delimiter = ',', default_value = "2,20,60,10/60/60", value_parser = layout)]
    round_trips: Vec<[u64; 3]>,
    /// For `sites`: the numbers of proxies
    #[arg(long, value_delimiter = ',', default_value = "3,12,100", value_parser = clap::value_parser!(u16).range(2..))]
    proxies: Vec<u16>,
    /// For `sites`: the races under each condition [default: 1000 per 1.5 --seconds; a tenth with over 12 proxies]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    races: Option<u32>,
}

fn layout(text: &str) -> Result<[u64; 3], &'static str> {
    let times: Result<Vec<u16>, _> = text.split('/').map(str::parse).collect();
    match times.unwrap_or_default().into_iter().map(u64::from).collect::<Vec<_>>()[..] {
        [all] => Ok([all; 3]),
        [ab, ac, bc] if 2 * ab.max(ac).max(bc) <= ab + ac + bc => Ok([ab, ac, bc]),
        _ => Err("not like 20 or 10/60/60, where none exceeds the sum of the others"),
    }
}

/// Measures each selected deployment once.
pub fn measure(parts: &Parts, plan: &Plan, selection: &Selection) -> Section {
    assert_eq!(parts.primaries, 3, "each of three sites has one primary");
    let stand = &Stand::start(parts);
    let mut tables = Tables::default();
    for &round_trips_ms in &selection.round_trips {
        let round_trip = stand.wait(ping(stand, round_trips_ms));
        let layout = Layout { stand, parts, span: plan.span, races: selection.races, round_trips_ms, round_trip };
        let etcd_rate = layout.measure_etcd(&mut tables);
        for &proxies in &selection.proxies {
            layout.measure_proxies(proxies.into(), etcd_rate, &mut tables);
        }
    }
    let text = format!(
        "Races for a free lock. A race fails unless it has one winner and no error. Times are medians, and R is the \
         longest round trip as measured:\n\n{}\n\
         {CLIENTS} waiters that hold for 20 ms:\n\n{}\n\
         One waiter on each proxy but the holder's:\n\n{}",
        markdown(&races::HEADINGS, tables.races),
        markdown(&queue::HEADINGS, tables.queues),
        markdown(&standby::HEADINGS, tables.standbys),
    );
    let title = format!("Contention between three sites, {}", super::primaries(stand));
    Section { title, text, failures: tables.failures.concat(), ..Section::default() }
}

#[derive(Default)]
struct Tables {
    races: Vec<Vec<String>>,
    queues: Vec<Vec<String>>,
    standbys: Vec<Vec<String>>,
    failures: Vec<String>,
}

impl Tables {
    fn add_races(&mut self, title: &str, round_trip: Duration, timed: &Races, counted: &[Races]) {
        self.races.push(races::row(title, round_trip, timed, counted));
        self.fail(title, counted.iter().chain([timed]).find_map(|races| races.failures.first()));
    }

    fn add_queue(&mut self, title: &str, round_trip: Duration, queue: &Queue, etcd_rate: f64) {
        self.queues.push(queue.row(title, round_trip, etcd_rate));
        self.fail(title, queue.error.as_ref());
    }

    fn fail(&mut self, title: &str, first: Option<&String>) {
        self.failures.extend(first.map(|first| format!("- **Failures** at {title}; the first: {first}\n")));
    }
}

/// The measurements with one set of delays.
struct Layout<'a> {
    stand: &'a Stand,
    parts: &'a Parts,
    span: Duration,
    races: Option<u32>,
    round_trips_ms: [u64; 3],
    /// The longest, as measured.
    round_trip: Duration,
}

impl Layout<'_> {
    /// Returns the waiters' grants per second.
    fn measure_etcd(&self, tables: &mut Tables) -> f64 {
        let etcd = self.stand.wait(Etcd::start_at_sites(self.round_trips_ms));
        let driver = &mut driver(self.stand, "etcd", &etcd.ports());
        let title = self.announce(&driver.name);
        assert_eq!(driver.ask(self.stand, "lead", Duration::ZERO), Ok(etcd.ports()[0].to_string()));
        let queue = self.queue(driver);
        tables.add_queue(&title, self.round_trip, &queue, queue.rate());
        let timed = self.timed_races(driver, CLIENTS);
        let counted = [self.counted_races(driver, CLIENTS)];
        tables.add_races(&format!("{title}, {CLIENTS} clients"), self.round_trip, &timed, &counted);
        queue.rate()
    }

    fn measure_proxies(&self, count: usize, etcd_rate: f64, tables: &mut Tables) {
        let Self { stand, parts, round_trip, .. } = *self;
        let title = self.announce(&format!("{count} proxies"));
        let mut sites = Sites::new(stand.wait(Fleet::start(parts.kind, 3)), &RoundTrips::triangle(self.round_trips_ms));
        let configure = |options: ProxyOptions| {
            parts.settings.iter().fold(as_shipped(options), |options, (key, value)| options.set(key, value))
        };
        stand.wait(sites.add_proxies(&parts.proxy, count, configure));
        let ports: Vec<_> = sites.proxies.iter().map(Proxy::port).collect();
        let plain = &mut driver(stand, PLAIN, &ports);
        if count > CLIENTS {
            match stand.wait(standby::row(&title, &sites, 2 * self.span)) {
                Ok(row) => tables.standbys.push(row),
                Err(error) => tables.fail(&title, Some(&error)),
            }
        }
        let timed = self.timed_races(plain, count);
        tables.add_queue(&title, round_trip, &self.queue(plain), etcd_rate);
        if count == CLIENTS {
            let fenced = self.queue(&mut driver(stand, "proxy", &ports));
            tables.add_queue(&format!("{title}, FENCE"), round_trip, &fenced, etcd_rate);
        }
        let healthy = self.counted_races(plain, count);
        let busy = races::on_busy_machine(|| self.counted_races(plain, count));
        sites.fleet[0].kill();
        for proxy in &sites.proxies {
            stand.wait(eventually(async || proxy.counter("primaries_voting").await == 2, "two primaries to vote"));
        }
        tables.add_races(&title, round_trip, &timed, &[healthy, busy, self.counted_races(plain, count)]);
    }

    /// Prints and returns the title of a row.
    fn announce(&self, service: &str) -> String {
        let [ab, ac, bc] = self.round_trips_ms;
        let times = if ab == ac && ab == bc { ab.to_string() } else { format!("{ab}/{ac}/{bc}") };
        eprintln!("sites: {times} ms, {service}");
        format!("{times} ms, {service}")
    }

    /// Runs few races, one at a time, so that they do not compete for the CPU.
    fn timed_races(&self, driver: &mut Peer, clients: usize) -> Races {
        let count = self.span.as_millis().div_ceil(20 + 2 * self.round_trip.as_millis() + clients as u128);
        Races::of(&self.ask(driver, &format!("race {clients} {count} 20000 1"), self.span))
    }

    /// Runs many races, at up to 4,000 requests a second.
    fn counted_races(&self, driver: &mut Peer, clients: usize) -> Races {
        let each = Duration::from_micros(if clients > CLIENTS { 15_000 } else { 1_500 });
        let count =
            self.races.unwrap_or((self.span.as_micros() / each.as_micros()).try_into().expect("at most an hour"));
        Races::of(&self.ask(
            driver,
            &format!("race {clients} {count} {} {}", 250 * clients, MAX_IN_FLIGHT.div_ceil(clients)),
            20 * each * count,
        ))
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

/// Returns the median time of a PING over the longest route.
async fn ping(stand: &Stand, round_trips_ms: [u64; 3]) -> Duration {
    let delays = Delays::start();
    let port = delays.route(stand.fleet[0].port(), RoundTrips::triangle(round_trips_ms).longest());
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
