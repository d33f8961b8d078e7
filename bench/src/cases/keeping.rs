//! Whether holders keep their locks through troubles, and for how long no new one is granted: with the proxy, with
//! etcd and with a Redlock library.
//!
//! Each cell has three servers of its own with default settings, and one Go program (bench/etcd/holder) that holds locks.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use support::programs::Listening;
use support::{Fault, Fleet, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::etcd::{Etcd, Storage};
use crate::programs::go_build;
use crate::results::{Section, markdown};
use crate::stand::{Parts, as_shipped};

/// Longer than the holders' ttl of 15 s, so that a lock that is no longer renewed has expired.
const AFTERMATH: Duration = Duration::from_secs(20);
/// How long a restart keeps a server down.
const DOWNTIME: Duration = Duration::from_secs(1);
/// The pause between the steps of a rolling restart.
const STEP: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum Trouble {
    SlowNetwork,
    Stall { seconds: u64 },
    Kill { killed: usize, restarted: usize },
    ShutDown { count: usize },
    RollingRestart,
}

const TROUBLES: [(&str, Trouble); 9] = [
    ("a round trip to the servers takes 1 s", Trouble::SlowNetwork),
    ("all servers stall for 8 s", Trouble::Stall { seconds: 8 }),
    ("all servers stall for 12 s", Trouble::Stall { seconds: 12 }),
    ("one server is lost", Trouble::Kill { killed: 1, restarted: 0 }),
    ("two servers are lost", Trouble::Kill { killed: 2, restarted: 0 }),
    ("two servers stop cleanly, and return", Trouble::ShutDown { count: 2 }),
    ("all servers restart", Trouble::Kill { killed: 3, restarted: 3 }),
    ("all servers die, and two return", Trouble::Kill { killed: 3, restarted: 2 }),
    ("rolling restart of everything", Trouble::RollingRestart),
];

/// The proxy with `trust_disk`, on servers that sync every write. Dragonfly saves at shutdown instead.
const TRUSTING: &str = "proxy, trust_disk";
const SERVICES: [&str; 4] = ["proxy", TRUSTING, "etcd", "redsync"];

/// Counts the locks that are kept through each trouble.
pub fn measure(parts: &Parts) -> Section {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let holder = runtime.block_on(go_build("holder"));
    let mut rows = TROUBLES.map(|(name, _)| vec![name.to_owned()]);
    for service in SERVICES {
        let cells = TROUBLES.map(|(_, trouble)| Box::pin(kept(parts, &holder, service, trouble)));
        rows.iter_mut().zip(runtime.block_on(join_all(cells))).for_each(|(row, cell)| row.push(cell));
    }
    let text = markdown(&[&["trouble"][..], &SERVICES].concat(), rows);
    Section {
        title: "Locks kept through troubles, of 20; and the longest time without a grant".to_owned(),
        text,
        ..Section::default()
    }
}

async fn kept(parts: &Parts, holder: &Path, service: &str, trouble: Trouble) -> String {
    let mut servers = match service {
        "etcd" => Servers::Etcd(Etcd::start(3, Storage::Memory).await),
        TRUSTING => Servers::Redis(Fleet::start_with(parts.kind, 3, persistent(parts.kind)).await),
        _ => Servers::Redis(Fleet::start(parts.kind, 3).await),
    };
    let links: Vec<Relay> = servers.addresses().into_iter().map(Relay::start).collect();
    let (mut addresses, mut proxies): (Vec<_>, _) = (links.iter().map(Relay::address).collect(), Vec::new());
    let (trust_disk, service) = if service == TRUSTING { (true, "proxy") } else { (false, service) };
    if service == "proxy" {
        let options =
            as_shipped(ProxyOptions::new(&addresses)).set_all(trust_disk.then_some(("trust_disk", "on")).as_slice());
        for _ in 0..2 {
            proxies.push(Proxy::start(&parts.proxy, options.clone().await_ready()).await);
        }
        addresses = proxies.iter().map(Proxy::address).collect();
    }
    let mut command = Command::new(holder);
    command.arg(service).args(addresses).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut holder = command.spawn().expect("it has been built");
    let mut printed = BufReader::new(holder.stdout.take().expect("it is piped")).lines();
    let mut line = async || timeout(support::TIMEOUT, printed.next_line()).await.ok()?.ok()?;
    line().await.expect("the holder gets its locks");

    match trouble {
        Trouble::SlowNetwork => links.iter().for_each(|link| link.set_both(Fault::latency(Duration::from_millis(500)))),
        Trouble::Stall { seconds } => servers.stall(Duration::from_secs(seconds)).await,
        Trouble::Kill { killed, restarted } => {
            (0..killed).for_each(|index| servers.kill(index));
            sleep(DOWNTIME).await;
            for index in 0..restarted {
                servers.start(index).await;
            }
        }
        Trouble::ShutDown { count } => {
            servers.shut_down(count).await;
            sleep(DOWNTIME).await;
            for index in 0..count {
                servers.start(index).await;
            }
        }
        Trouble::RollingRestart => {
            for proxy in &mut proxies {
                proxy.upgrade(&parts.proxy).await;
                sleep(STEP).await;
            }
            for index in 0..3 {
                servers.kill(index);
                sleep(DOWNTIME).await;
                servers.start(index).await;
                sleep(STEP).await;
            }
        }
    }
    sleep(AFTERMATH).await;
    drop(holder.stdin.take());
    line().await.expect("the holder counts its locks")
}

fn persistent(kind: Kind) -> ServerOptions {
    if kind == Kind::Dragonfly { ServerOptions::saving_at_shutdown(kind) } else { ServerOptions::syncing() }
}

/// An etcd member restarts with its data, and a Redis server without, unless it is [`persistent`].
enum Servers {
    Etcd(Etcd),
    Redis(Fleet),
}

impl Servers {
    fn addresses(&self) -> Vec<String> {
        match self {
            Self::Etcd(etcd) => etcd.ports().iter().map(|port| format!("127.0.0.1:{port}")).collect(),
            Self::Redis(fleet) => fleet.addresses(),
        }
    }

    fn kill(&mut self, index: usize) {
        match self {
            Self::Etcd(etcd) => etcd.kill_member(index),
            Self::Redis(fleet) => fleet[index].kill(),
        }
    }

    async fn shut_down(&mut self, count: usize) {
        match self {
            Self::Etcd(etcd) => drop(join_all(etcd.members()[..count].iter().map(Listening::shut_down)).await),
            Self::Redis(fleet) => drop(join_all(fleet[..count].iter_mut().map(Server::shut_down)).await),
        }
        (0..count).for_each(|index| self.kill(index));
    }

    async fn start(&mut self, index: usize) {
        match self {
            Self::Etcd(etcd) => etcd.start_member(index).await,
            Self::Redis(fleet) => fleet[index].restart().await,
        }
    }

    async fn stall(&mut self, time: Duration) {
        match self {
            Self::Etcd(etcd) => etcd.members().iter().for_each(Listening::pause),
            Self::Redis(fleet) => fleet.iter_mut().for_each(Server::pause),
        }
        sleep(time).await;
        match self {
            Self::Etcd(etcd) => etcd.members().iter().for_each(Listening::resume),
            Self::Redis(fleet) => fleet.iter_mut().for_each(Server::resume),
        }
    }
}
