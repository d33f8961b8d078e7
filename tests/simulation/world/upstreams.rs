//! The two upstreams, and the whole proxies in front of them.
//!
//! The first upstream has a replica, to which its address moves in a failover.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use redlock_proxy::cli::Exit;
use redlock_proxy::server::Started;

use super::monitors::REPLICATION_LAG;
use super::network::{floating_ip, ip};
use super::whole_proxy::WholeProxy;
use super::{Machine, Process, Proxy, World};
use crate::history::note;
use crate::hosts::{FIRST_OTHER, Hosts, MEMBER_NAMES, U, V, twin};
use crate::oracles::Oracle;
use crate::schedule::{EVER, How, Old};
use crate::server::{Config, Eviction};

/// The settings of a whole proxy. All others have their defaults.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Front {
    /// 0 or 1.
    pub(crate) upstream: usize,
    pub(crate) adopt: &'static [&'static str],
    pub(crate) adopt_pending: &'static [&'static str],
    pub(crate) lacks_shadows: bool,
    pub(crate) shares_connections: bool,
}

pub(crate) fn upstream_address(upstream: usize) -> SocketAddr {
    ([Ipv4Addr::new(10, 0, 2, 1), Ipv4Addr::new(10, 0, 2, 2)][upstream], 6_379).into()
}

impl Process {
    /// Returns where a whole proxy listens.
    pub(crate) fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }
}

impl World {
    pub(super) fn start_upstreams(&mut self) {
        let Some(disk) = self.setup.upstream_disk else { return };
        for host in (U | U.standbys() | V).iter() {
            let server = &mut self.servers[host];
            server.file = Config::new(server.product, disk, Eviction::Never);
            server.users.add_applications();
            self.start(host);
        }

        self.network.ports.servers.extend((0..2).map(upstream_address).zip((U | V).iter()));
        self.follow_upstream();
    }

    pub(super) fn fail_over_upstream(&mut self, old: Old) {
        let previous = self.upstream;
        self.upstream = twin(previous);
        self.start(self.upstream);
        self.servers[self.upstream].master = None;
        self.network.ports.servers.insert(upstream_address(0), self.upstream);

        self.follow_upstream();
        if old == Old::Stops && self.up.has(previous) {
            self.stop(previous, How::Crash, EVER);
        }
    }

    /// The replica lags by the schedule's time scale, so that it loses the same writes in a replay.
    pub(super) fn replicate_upstream(&mut self) {
        let is_due = self.now.checked_sub(self.began).is_some_and(|time| time % REPLICATION_LAG < super::TICK);
        if self.setup.upstream_disk.is_some() && is_due {
            self.replicate(twin(self.upstream));
        }
    }

    fn follow_upstream(&mut self) {
        let master = (ip(self.upstream).to_string(), self.servers[self.upstream].run.clone());
        self.servers[twin(self.upstream)].master = Some(master);
    }

    pub(super) fn is_first_upstream(host: usize) -> bool {
        [FIRST_OTHER, twin(FIRST_OTHER)].contains(&host)
    }

    pub(super) fn start_whole_proxy(&self, front: Front, machine: &'static Machine, port: u16) -> WholeProxy {
        let primary = |member| format!("{{address: '{}:{port}', name: {}}}", floating_ip(member), MEMBER_NAMES[member]);
        let primaries: Vec<_> = self.configured.iter().map(primary).collect();
        let settings = [
            format!("listen={}:{port}", Ipv4Addr::LOCALHOST),
            format!("primaries=[{}]", primaries.join(", ")),
            format!("max_ttl_ms={}", self.max_ttl),
            format!("upstream={}", upstream_address(front.upstream)),
            format!("upstream_sharing={}", if front.shares_connections { "on" } else { "off" }),
            format!("adopt={:?}", front.adopt),
            format!("adopt_pending={:?}", front.adopt_pending),
            format!("adopt_shadows={}", !front.lacks_shadows),
        ];

        let arguments = settings.into_iter().flat_map(|setting| ["--set".into(), OsString::from(setting)]).collect();
        WholeProxy::start(machine, self.entropy(port.into()), arguments, Vec::new(), Some(self.processes.len()))
    }

    /// Lets the oracles and the engine's clients use the engine of a whole proxy.
    pub(super) fn attach(&mut self, process: usize, started: &Started) {
        let (primaries, adopted, counters) = started.engine();
        let proxy = Proxy::new(process, self.processes[process].machine, primaries, Arc::clone(adopted));
        self.processes[process].counters = Arc::clone(counters);
        self.processes[process].engine = Some((proxy, Arc::clone(primaries), tokio::task::JoinSet::new()));
    }

    /// Whether a client that knows the proxies' readiness would connect to this one.
    pub(crate) fn accepts_clients(&self, process: &Process) -> bool {
        process.is_serving() && self.network.ports.is_accepting(process.address())
    }

    pub(super) fn note_exit(&mut self, number: usize, exit: Exit) {
        let process = &mut self.processes[number];
        let (host, was_stopped) = (Hosts::one(process.host), !process.is_serving());
        note(None, || format!("{host:?} exits: {exit:?}"));
        process.stopped.get_or_insert(self.now);
        process.end();

        if !was_stopped {
            self.up = self.up & !host;
            self.judge(Oracle::Start, None, None, format_args!("{host:?} refuses to start"));
        }
    }
}
