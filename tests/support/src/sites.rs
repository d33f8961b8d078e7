//! A deployment across zones or regions: each site reaches each primary with a round-trip time of its own.

use std::path::Path;
use std::time::Duration;

use crate::delays::Delays;
use crate::proxy::{Proxy, ProxyOptions};
use crate::servers::Fleet;
use crate::waiting::eventually;

/// The round-trip time from each site (the outer index) to each primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoundTrips(pub Vec<Vec<Duration>>);

impl RoundTrips {
    /// Three equidistant sites with a primary each.
    pub fn uniform(round_trip_ms: u64) -> Self {
        let round_trip = |site, primary| Duration::from_millis(if site == primary { 0 } else { round_trip_ms });
        Self((0..3).map(|site| (0..3).map(|primary| round_trip(site, primary)).collect()).collect())
    }
}

/// Primaries, and proxies that reach them with delays. Site numbers wrap around, so proxy n is at site n.
#[derive(Debug)]
pub struct Sites {
    /// The proxies, in the order of their start.
    pub proxies: Vec<Proxy>,
    /// The primaries, which the harness reaches without delay.
    pub fleet: Fleet,
    ports: Vec<Vec<u16>>,
    /// One for each site, because a single thread falls behind the proxies on a busy machine.
    _delays: Vec<Delays>,
}

impl Sites {
    /// Opens the routes to `fleet`, and starts no proxy.
    pub fn new(fleet: Fleet, round_trips: &RoundTrips) -> Self {
        let delays: Vec<_> = round_trips.0.iter().map(|_| Delays::start()).collect();
        let routes = |(row, delays): (&Vec<Duration>, &Delays)| {
            assert_eq!(row.len(), fleet.len(), "a site needs a round trip for each primary");
            fleet.iter().zip(row).map(|(server, round_trip)| delays.route(server.port(), *round_trip)).collect()
        };
        let ports = round_trips.0.iter().zip(&delays).map(routes).collect();
        Self { proxies: Vec::new(), fleet, ports, _delays: delays }
    }

    /// Starts `count` more proxies, with the options that `configure` makes of their sites' [`options`](Self::options).
    /// Waits until all primaries vote at each.
    pub async fn add_proxies(
        &mut self,
        binary: impl AsRef<Path>,
        count: usize,
        configure: impl Fn(ProxyOptions) -> ProxyOptions,
    ) {
        for site in (self.proxies.len()..).take(count) {
            self.proxies.push(Proxy::start(&binary, configure(self.options(site))).await);
            // The first proxy founds the set alone.
            if site == 0 {
                self.wait_until_all_vote().await;
            }
        }
        self.wait_until_all_vote().await;
    }

    /// Waits until all primaries vote at every proxy.
    pub async fn wait_until_all_vote(&self) {
        for proxy in &self.proxies {
            let all_vote = async || proxy.counter("primaries_voting").await == self.fleet.len() as u64;
            eventually(all_vote, "all primaries to vote").await;
        }
    }

    /// Returns the default options of a proxy at `site`.
    pub fn options(&self, site: usize) -> ProxyOptions {
        ProxyOptions::new(self.primaries(site))
    }

    /// Returns the values of `--primary` at `site`. A primary has the same name at all sites.
    pub fn primaries(&self, site: usize) -> Vec<String> {
        let routes = self.ports(site).iter().zip(self.fleet.addresses());
        let flag = |(port, name): (&u16, String)| match format!("127.0.0.1:{port}") {
            address if address == name => address,
            address => format!("{{address: '{address}', name: '{name}'}}"),
        };
        routes.map(flag).collect()
    }

    /// Returns the ports on which `site` reaches the primaries.
    pub fn ports(&self, site: usize) -> &[u16] {
        &self.ports[site % self.ports.len()]
    }
}
