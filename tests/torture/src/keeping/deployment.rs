//! Three members and two proxies with default settings, and the faults that each topology can have.

use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use support::excuses::Impairment;
use support::{Cluster, ClusterOptions, Fleet, Proxy, ProxyOptions, Relay, Server, ServerOptions, eventually};
use tokio::time::sleep;

use crate::run::RunOptions;
use crate::sentinels::{self, Sentinels};

pub(super) const MEMBERS: usize = 3;
const PROXIES: usize = 2;
/// The default slots of three members.
const SLOTS: [u16; MEMBERS] = [2_730, 8_192, 13_653];
/// How long after its server's return a member may take to be refilled.
const REFILL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Topology {
    /// Standalone servers in three zones
    Servers,
    /// Masters with replicas, under Sentinel
    Sentinel,
    /// Slots of a Redis Cluster
    Cluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// One member's server is killed, and restarts empty. If it has a replica, that takes over.
    Killed,
    /// One member's server is frozen, for long enough to cause a failover.
    Frozen,
    /// The servers of a majority are frozen, too briefly for a failover.
    MajorityFrozen,
    MajoritySlow,
    /// All traffic of some members is held up.
    Partitioned,
}

enum Members {
    Servers(Fleet),
    Sentinel(Fleet, Sentinels),
    Cluster(Box<Cluster>),
}

pub(super) struct Deployment {
    members: Members,
    /// For each proxy, its relays to the standalone servers or to the sentinels.
    relays: Vec<Vec<Relay>>,
    pub(super) proxies: Vec<Proxy>,
    _upstream: Server,
}

impl Deployment {
    pub(super) async fn start(run: &RunOptions, topology: Topology) -> Self {
        let members = Members::start(run.kind, topology).await;
        let upstream = Server::start(run.kind, ServerOptions::default()).await;
        let mut relays = Vec::new();
        let mut proxies = Vec::new();
        for _ in 0..PROXIES {
            let (options, own) = members.connect(run.seed);
            let options = options.set("upstream", upstream.address()).set("adopt", "lock:*");
            let options = run.settings.iter().fold(options, |options, (key, value)| options.set(key, value));
            proxies.push(Proxy::start(&run.proxy, options).await);
            relays.push(own);
        }
        let deployment = Self { members, relays, proxies, _upstream: upstream };
        deployment.recover().await;
        deployment
    }

    /// Injects a random fault and ends it. Returns what the oracle must know, in times since `began`.
    pub(super) async fn inject(&mut self, random: &mut StdRng, began: Instant) -> (Fault, Vec<Impairment>) {
        use Fault::{Frozen, Killed, MajorityFrozen, MajoritySlow, Partitioned};
        let fails_over = !matches!(self.members, Members::Servers(_));
        let faults = [Killed, Frozen, MajorityFrozen, MajoritySlow, Partitioned];
        let fault = *faults[..if fails_over { 3 } else { faults.len() }].choose(random).expect("there are some");
        let (counts, lengths_ms) = match fault {
            Killed | Frozen => (1..=1, 5_000..8_000),
            MajorityFrozen if fails_over => (2..=MEMBERS, 500..900),
            MajorityFrozen | MajoritySlow => (2..=MEMBERS, 1_000..12_000),
            Partitioned => (1..=MEMBERS, 1_000..8_000),
        };
        let first = random.random_range(0..MEMBERS);
        let affected: Vec<usize> = (0..random.random_range(counts)).map(|offset| (first + offset) % MEMBERS).collect();
        let delay = (fault == MajoritySlow).then(|| Duration::from_millis(random.random_range(300..2_200)));
        let mut servers = Vec::new();
        for member in &affected {
            servers.push(self.members.master_of(*member).await);
        }

        let start = began.elapsed();
        for server in &servers {
            match fault {
                Killed => self.members.server(*server).kill(),
                Frozen | MajorityFrozen => self.members.server(*server).pause(),
                MajoritySlow | Partitioned => {
                    let traffic = delay.map_or(support::Fault::Stall, |delay| support::Fault::latency(delay / 2));
                    self.relays.iter().for_each(|relays| relays[*server].set_both(traffic));
                }
            }
        }
        sleep(Duration::from_millis(random.random_range(lengths_ms))).await;
        for server in servers {
            match fault {
                Killed => self.members.server(server).restart().await,
                Frozen | MajorityFrozen => self.members.server(server).resume(),
                MajoritySlow | Partitioned => {}
            }
        }
        let loses_data = fault == Killed || fault == Frozen && fails_over;
        let during = start..began.elapsed() + if loses_data { REFILL } else { Duration::ZERO };
        self.recover().await;
        (fault, affected.into_iter().map(|member| Impairment { member, during: during.clone(), delay }).collect())
    }

    /// Restores the zones' latency, and waits until every member votes.
    async fn recover(&self) {
        for (proxy, relays) in self.relays.iter().enumerate() {
            for (zone, relay) in relays.iter().enumerate() {
                relay.set_both(if zone == proxy {
                    support::Fault::Forward
                } else {
                    support::Fault::latency(Duration::from_millis(1))
                });
            }
        }
        for proxy in &self.proxies {
            eventually(async || proxy.counter("primaries_voting").await == MEMBERS as u64, "every member to vote")
                .await;
        }
    }
}

impl Members {
    async fn start(kind: support::Kind, topology: Topology) -> Self {
        if topology == Topology::Cluster {
            let options = ClusterOptions { node_timeout: Duration::from_secs(2), ..ClusterOptions::default() };
            return Self::Cluster(Box::new(Cluster::start_with(kind, MEMBERS, 1, options).await));
        }
        let mut fleet = Fleet::start(kind, MEMBERS).await;
        if topology == Topology::Servers {
            return Self::Servers(fleet);
        }
        let sentinels = Sentinels::start(&mut fleet).await;
        Self::Sentinel(fleet, sentinels)
    }

    fn connect(&self, seed: u64) -> (ProxyOptions, Vec<Relay>) {
        match self {
            Self::Servers(fleet) => {
                let relays: Vec<Relay> = fleet.addresses().into_iter().map(Relay::start).collect();
                (ProxyOptions::new(relays.iter().map(Relay::address)), relays)
            }
            Self::Sentinel(_, sentinels) => {
                let relays = sentinels.relays(seed);
                (
                    ProxyOptions::default()
                        .set("new_set", "at_once")
                        .set("primaries", sentinels::primaries(&relays, MEMBERS)),
                    relays,
                )
            }
            Self::Cluster(cluster) => (ProxyOptions::cluster(cluster.seeds()), Vec::new()),
        }
    }

    /// Waits until the member could fail over, and returns the number of its server.
    async fn master_of(&mut self, member: usize) -> usize {
        match self {
            Self::Servers(_) => member,
            Self::Sentinel(fleet, sentinels) => {
                let mut master = None;
                let is_stable = async || {
                    master = sentinels.stable_master(member).await;
                    master.is_some()
                };
                eventually(is_stable, "the sentinels to agree").await;
                if master == Some(fleet[member].address()) { member } else { MEMBERS + member }
            }
            Self::Cluster(cluster) => {
                cluster.wait_stable().await;
                // Otherwise the failure of one shard would be a fault of all members. A restart resets it.
                for node in 0..2 * MEMBERS {
                    cluster[node].config_set("cluster-require-full-coverage", "no").await;
                }
                cluster.master_of(SLOTS[member]).await
            }
        }
    }

    fn server(&mut self, number: usize) -> &mut Server {
        match self {
            Self::Sentinel(_, sentinels) if number >= MEMBERS => sentinels.replicas[number - MEMBERS].get_mut(),
            Self::Servers(fleet) | Self::Sentinel(fleet, _) => &mut fleet[number],
            Self::Cluster(cluster) => &mut cluster[number],
        }
    }
}
