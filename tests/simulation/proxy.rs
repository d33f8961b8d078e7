//! Starts the simulated proxies' side of the primaries: the production [`Primaries`] and their links, without I/O.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_locks::clock::Clock;
use redlock_locks::entropy::Entropy;
use redlock_locks::lock::Ttl;
use redlock_locks::net::Endpoint;
use redlock_locks::primary::Primaries;
use redlock_locks::settings::{PrimariesConfig, PrimaryAddress, Quarantine};
use support::Random;
use tokio::task::JoinSet;

use super::canaries::Canary;
use super::disk::DiskAccess;
use super::driver::Link;
use super::network::{Event, State};
use super::plan::Plan;

/// The member names of the primaries, by index.
pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A simulated proxy's connections to the primaries, from one start of the proxy until it crashes.
#[derive(Debug)]
pub(super) struct Proxy {
    pub(super) primaries: Primaries,
    /// The index, in the simulation's list of all proxy-to-primary links, of this proxy's link to its first primary.
    /// Its other links follow in the order of its configuration, and then the second link to each primary, if any.
    pub(super) first_link: usize,
    /// One task per connection to a primary, which schedules a simulated write whenever the production code queues work
    /// on it. Also the tasks that maintain the seals.
    _wakers: JoinSet<()>,
}

/// A seeded source of epochs, the random IDs that a proxy writes to a primary to detect later data loss.
#[derive(Debug)]
struct Epochs(Mutex<Random>);

impl Entropy for Epochs {
    fn fill(&self, bytes: &mut [u8]) {
        let mut random = self.0.lock().expect("the mutex is not poisoned");
        bytes.chunks_mut(8).for_each(|part| part.copy_from_slice(&random.bits().to_le_bytes()[..part.len()]));
    }
}

/// Returns the configuration of a proxy that has the primaries with these indexes. No address is ever dialled.
pub(super) fn config(plan: &Plan, primaries: &[usize]) -> PrimariesConfig {
    let server: Endpoint = "127.0.0.1:1".parse().expect("an address");
    let endpoint =
        |primary: &usize| PrimaryAddress::Server(Endpoint { name: Some(NAMES[*primary].to_owned()), ..server.clone() });
    let defaults = PrimariesConfig::new(primaries.iter().map(endpoint).collect()).expect("the count is small");
    let is_checked = plan.memory_loss.is_some() && plan.canary != Some(Canary::QuarantineOff);
    PrimariesConfig {
        quorum: if primaries.len() == plan.total { plan.quorum } else { defaults.quorum },
        max_ttl: Ttl::from_millis(plan.pace.longest_ttl_ms()).expect("in range"),
        drift: plan.drift(),
        node_timeout: Duration::from_millis(plan.pace.node_timeout_ms),
        silence_timeout: Duration::from_micros(plan.silence_timeout),
        // Without checks for data loss, probes only cost time.
        probe_interval: Duration::from_micros(if is_checked { plan.probe_interval } else { 1_000_000 }),
        links_per_primary: 1,
        trust_disk: plan.disk.is_some(),
        quarantine: if is_checked { Quarantine::Auto } else { Quarantine::Off },
        ..defaults
    }
}

impl State {
    /// Starts a simulated proxy that connects, in the background, to the servers with the indexes in `primaries`.
    /// Returns the proxy's index.
    pub(super) fn start_proxy(&mut self, config: &PrimariesConfig, primaries: &[usize]) -> usize {
        let (number, first_link) = (self.proxies.len(), self.links.len());
        let (proxy, links) = self.boot(config, primaries, number, first_link);
        self.proxies.push(proxy);
        self.trackers.lives.push(0);
        for link in links {
            self.add_link(link);
        }
        number
    }

    /// Replaces the proxy with index `number` by a newly started one. Operations submitted to the old instance are
    /// never sent.
    pub(super) fn restart_proxy(&mut self, number: usize) {
        let first_link = self.proxies[number].first_link;
        (first_link..first_link + self.plan.total).for_each(|link| self.lose(link));
        let all = self.plan.configured(number);
        let (proxy, links) = self.boot(&config(&self.plan, &all), &all, number, first_link);
        let previous = std::mem::replace(&mut self.proxies[number], proxy);
        self.incidents.count_votes(&previous.primaries);
        self.links.splice(first_link..first_link + self.plan.total, links);
        self.trackers.lives[number] += 1;
    }

    fn boot(
        &mut self,
        config: &PrimariesConfig,
        primaries: &[usize],
        number: usize,
        first_link: usize,
    ) -> (Proxy, Vec<Link>) {
        let epochs: Arc<dyn Entropy> = Arc::new(Epochs(Mutex::new(Random::stream(self.random.bits(), 1))));
        let (handles, links) = Primaries::without_io(config, Clock::Runtime(self.began), &epochs, &self.counters);
        let mut wakers = JoinSet::new();
        let lanes = (0..config.max_links()).flat_map(|lane| config.quorum.nodes().map(move |node| (lane, node)));
        let links = lanes.zip(first_link..).map(|((lane, node), link)| {
            let production = Arc::clone(&links[node.index()][lane]);
            let (world, notified) = (self.world.clone(), Arc::clone(&production));
            wakers.spawn(async move {
                loop {
                    notified.notified().await;
                    let Some(world) = world.upgrade() else { return };
                    world.with(|state| state.flush_soon(link));
                }
            });
            Link::new(number, primaries[node.index()], node, production, config)
        });
        let links = links.collect();
        for (sealer, link) in handles.sealers().into_iter().zip(first_link..).filter(|_| self.plan.disk.is_some()) {
            let access = DiskAccess::new(self.world.clone(), link);
            wakers.spawn(async move { sealer.run(access).await });
        }
        (Proxy { primaries: handles, first_link, _wakers: wakers }, links)
    }

    fn add_link(&mut self, link: Link) {
        self.schedule(self.now, Event::Open { link: self.links.len() });
        self.links.push(link);
        self.faulty_until.push(0);
        self.slow.push(None);
        self.distance.push(self.random.between(100, self.longest_distance));
        self.notices.add_link();
    }
}
