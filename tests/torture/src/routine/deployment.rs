//! The servers, proxies and network of one round. Each member has a site, and proxy n is at site n, wrapping around.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use support::{Proxy, ProxyOptions, Relay, Server, ServerOptions, free_port};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::balancer::Balancer;
use super::bypass::BYPASSED;
use super::journal::Journal;
use super::plan::{LONG_TTL, Round};
use super::tap::{Tap, Target};
use crate::run::RunOptions;
use crate::stepping::SteppingClock;

/// The locks that begin on the upstream, until the operator moves them.
const MOVING: &str = "moving:*";
/// Only guards against a subcommand that hangs.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(90);
const LOGGED_LINES: usize = 30;

pub(super) struct Member {
    pub(super) server: Server,
    pub(super) clock: SteppingClock,
    /// One from each proxy, and a last one from `run --primary`.
    pub(super) routes: Vec<Relay>,
    /// It has no delay and no faults, and follows a failover.
    pub(super) probe_route: Relay,
}

pub(super) struct Deployment<'a> {
    pub(super) run: &'a RunOptions,
    pub(super) round: &'a Round,
    pub(super) journal: &'a Arc<Journal>,
    pub(super) proxies: Vec<Proxy>,
    pub(super) proxy_clocks: Vec<SteppingClock>,
    /// Programs reach each proxy through its tap.
    taps: Vec<Tap>,
    admin_ports: Vec<u16>,
    /// With the tap in front of it. It starts after the proxies.
    balancer: Option<(Arc<Balancer>, Tap)>,
    pub(super) members: Vec<Member>,
    pub(super) upstream: Server,
    pub(super) max_ttl: Duration,
    pub(super) has_moved: bool,
    /// Those of the current event.
    pub(super) scenes: JoinSet<()>,
}

impl<'a> Deployment<'a> {
    pub(super) async fn start(run: &'a RunOptions, round: &'a Round, journal: &'a Arc<Journal>) -> Self {
        let upstream = Server::start(run.kind, ServerOptions::default()).await;
        let mut deployment = Self {
            run,
            round,
            journal,
            proxies: Vec::new(),
            proxy_clocks: (0..round.proxies).map(|_| SteppingClock::new()).collect(),
            taps: Vec::new(),
            admin_ports: (0..round.proxies).map(|_| free_port()).collect(),
            balancer: None,
            members: Vec::new(),
            upstream,
            max_ttl: 2 * LONG_TTL,
            has_moved: false,
            scenes: JoinSet::new(),
        };
        for _ in 0..round.members {
            deployment.add_server().await;
        }

        for index in 0..round.proxies {
            let options = deployment.options(index).set("new_set", "at_once").await_ready();
            let proxy = Proxy::start(&run.proxy, options).await;
            deployment.taps.push(Tap::start(Target::Proxy(index, proxy.address()), journal).await);
            deployment.proxies.push(proxy);
        }
        deployment.wait_for_primaries(round.proxies - 1, Duration::ZERO).await.expect("a new set becomes ready");
        deployment.configure_jobs();
        deployment.start_balancer().await;
        deployment
    }

    async fn start_balancer(&mut self) {
        let proxies: Vec<_> = self.proxies.iter().map(Proxy::address).zip(self.admin_ports.clone()).collect();
        let balancer = Arc::new(Balancer::start(&proxies).await);
        let tap = Tap::start(Target::Balancer(Arc::clone(&balancer)), self.journal).await;
        self.balancer = Some((balancer, tap));
    }

    pub(super) fn balancer(&self) -> Arc<Balancer> {
        Arc::clone(&self.balancer.as_ref().expect("it has started").0)
    }

    /// Returns the balancer's address for a program.
    pub(super) fn tapped_balancer(&self) -> SocketAddr {
        self.balancer.as_ref().expect("it has started").1.address
    }

    /// Starts a server at a new site. Proxies list it from their next start.
    pub(super) async fn add_server(&mut self) {
        let (server, clock) = SteppingClock::start(self.run.kind, ServerOptions::default()).await;
        let route = |proxy| {
            let is_local = self.site_of(proxy) == self.members.len();
            let round_trip = if is_local { Duration::ZERO } else { self.round.distance };
            Relay::start_distant(server.address(), self.round.seed, round_trip)
        };
        let routes = (0..=self.round.proxies).map(route).collect();
        let probe_route = Relay::start(server.address());
        self.members.push(Member { server, clock, routes, probe_route });
    }

    pub(super) fn addresses(&self) -> Arc<[String]> {
        self.proxies.iter().map(Proxy::address).collect()
    }

    /// Returns the addresses of all proxies for a program, beginning with `first`.
    pub(super) fn tapped_addresses(&self, first: usize) -> Vec<String> {
        self.taps.iter().cycle().skip(first).take(self.taps.len()).map(|tap| tap.address.to_string()).collect()
    }

    pub(super) fn site_of(&self, proxy: usize) -> usize {
        proxy % self.round.members
    }

    /// Gives the current settings to all later `run --primary` jobs.
    pub(super) fn configure_jobs(&self) {
        let mut arguments = self.primaries(self.round.proxies);
        arguments.push(format!("--set=max_ttl_ms={}", self.max_ttl.as_millis()));
        self.journal.entries().direct_arguments = arguments;
    }

    /// Starts a proxy again, with the current settings.
    pub(super) async fn start_proxy(&mut self, index: usize) {
        let options = self.options(index);
        self.proxies[index].reconfigure(options);
        self.proxies[index].restart().await;
    }

    pub(super) fn check_proxies(&self) {
        for proxy in &self.proxies {
            let log = proxy.log();
            if proxy.exit_status().is_some() || log.contains("panicked") {
                let now = self.journal.now();
                self.journal.entries().refusals.push((now..now, format!("a proxy panicked or exited:\n{log}")));
            }
        }
    }

    pub(super) async fn wait_for_primaries(&self, via: usize, copying: Duration) -> Result<(), String> {
        let limit = format!("{}s", 30 + copying.as_secs());
        let waited = self.operate(via, &["primaries", "--wait", &limit]).await;
        waited.map_err(|output| format!("{output}\n{}", self.latest_logs()))
    }

    /// Any proxy may be the one that refills.
    fn latest_logs(&self) -> String {
        let mut lines = Vec::new();
        for (index, proxy) in self.proxies.iter().enumerate() {
            lines.extend(proxy.log().lines().rev().take(LOGGED_LINES).map(|line| format!("{line} (proxy {index})")));
        }
        // Each begins with its time.
        lines.sort_unstable();
        lines.join("\n")
    }

    /// Runs a subcommand against a proxy. The error has its output.
    pub(super) async fn operate(&self, via: usize, arguments: &[&str]) -> Result<(), String> {
        let title = format!("`{}` at proxy {via}", arguments.join(" "));
        let mut command = Command::new(&self.run.proxy);
        command.args(arguments).env("REDLOCK_PROXY_URL", self.proxies[via].address()).kill_on_drop(true);

        let output = timeout(OPERATOR_TIMEOUT, command.output()).await.map_err(|_| format!("{title} hangs"))?;
        let output = output.expect("the proxy's binary runs");
        if output.status.success() {
            return Ok(());
        }
        Err(format!("{title}:\n{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat())))
    }

    fn options(&self, proxy: usize) -> ProxyOptions {
        let options = self.primaries(proxy).into_iter().fold(ProxyOptions::default(), ProxyOptions::argument);
        let options = self.proxy_clocks[proxy]
            .drive(options)
            .set("admin.listen", format!("127.0.0.1:{}", self.admin_ports[proxy]))
            .set("upstream", self.upstream.address())
            .set("max_ttl_ms", self.max_ttl.as_millis());
        let options = if self.round.has_many_proxies() { options.set("worker_threads", 1) } else { options };
        let options = if self.has_moved {
            options.set("adopt", format!("adopted:*,{BYPASSED},{MOVING}"))
        } else {
            options.set("adopt", format!("adopted:*,{BYPASSED}")).set("adopt_pending", MOVING)
        };
        self.run.settings.iter().fold(options, |options, (key, value)| options.set(key, value))
    }

    fn primaries(&self, route: usize) -> Vec<String> {
        let flag = |member: &Member| {
            format!("--primary={{address: '{}', name: '{}'}}", member.routes[route].address(), member.name())
        };
        self.members.iter().map(flag).collect()
    }
}

impl Member {
    /// The same at all sites, and after a failover.
    pub(super) fn name(&self) -> String {
        self.routes[0].address()
    }
}
