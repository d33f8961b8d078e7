//! Gives the harness of the real tests this world's sockets, and starts its servers and proxies here.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::BoxFuture;
use support::simulated::{Acceptor, Program, Signal, Simulator, Stream};

use super::whole_proxy::WholeProxy;
use super::{EPOCH, WORLD, World, ports, try_with, with};
use crate::hosts::{APPLICATIONS, Host, OTHER_SERVERS};
use crate::schedule::{EVER, How, Ms};
use crate::server::{Config, Disk, Eviction, Product, Server};

/// Dropping it ends the world, and restores the real sockets and processes.
pub(super) struct Installed;

pub(super) fn install() -> Installed {
    redlock_locks::net::simulated::install(Some(&ports::ForProxies));
    support::simulated::install(Some(&ForHarness));
    Installed
}

impl Drop for Installed {
    fn drop(&mut self) {
        drop(WORLD.take());
        redlock_locks::net::simulated::install(None);
        support::simulated::install(None);
    }
}

struct ForHarness;

impl Simulator for ForHarness {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(ports::connect(APPLICATIONS, address))
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Acceptor>> {
        Ok(Box::new(ports::listen(address, false)?))
    }

    fn spawn(&self, command: &Command) -> Box<dyn Program> {
        let program = PathBuf::from(command.get_program());
        match program.file_name().and_then(|name| name.to_str()) {
            Some("redis-server") => Box::new(with(|world| world.spawn_server(Product::Redis7, command))),
            Some("valkey-server") => Box::new(with(|world| world.spawn_server(Product::Valkey9, command))),
            Some("redlock-proxy") => Box::new(with(|world| world.spawn_proxy(command))),
            _ => panic!("{} is not simulated", program.display()),
        }
    }

    fn unix_time(&self) -> Duration {
        Duration::from_micros(EPOCH) + Duration::from_millis(super::now())
    }
}

impl World {
    fn spawn_proxy(&mut self, command: &Command) -> WholeProxy {
        let arguments = command.get_args().map(ToOwned::to_owned).collect();
        let environment = command.get_envs().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
        let stream = self.random.bits();
        WholeProxy::start(
            self.new_machine(APPLICATIONS, 0),
            self.entropy(stream),
            arguments,
            environment.collect(),
            None,
        )
    }

    fn spawn_server(&mut self, product: Product, command: &Command) -> ServerRun {
        let folder = command.get_current_dir().expect("a server has a folder").to_owned();
        assert!(command.get_envs().len() == 0, "a simulated server has no environment");
        let host = self.host_for(folder, product);
        let arguments: Vec<_> = command.get_args().map(|word| word.to_str().expect("ASCII")).collect();
        for option in arguments.chunks(2) {
            let server = &mut self.servers[host];
            match *option {
                ["--port", port] => {
                    self.network
                        .ports
                        .servers
                        .insert((Ipv4Addr::LOCALHOST, port.parse().expect("a port")).into(), host);
                }
                ["--requirepass", password] => server.users.require_password(password.as_bytes()),
                ["--maxclients", count] => server.max_clients = Some(count.parse().expect("a number")),
                ["--appendonly", "yes"] => server.file = Config::new(product, Disk::Log, Eviction::Never),
                ["--shutdown-on-sigterm", "save"] => {
                    server.file = Config::new(product, Disk::Shutdown, Eviction::Never);
                }
                ["--save", ""]
                | ["--appendonly", "no"]
                | ["--appendfsync", "always"]
                | ["--bind", "127.0.0.1"]
                | ["--dir" | "--repl-diskless-sync-delay" | "--proto-max-bulk-len", _] => {}
                _ => panic!("the simulated server does not know {option:?}"),
            }
        }
        self.start(host);
        ServerRun { host, exit: OnceLock::new() }
    }

    /// Returns the host that has had `folder` before, or else one that nothing can return to.
    fn host_for(&mut self, folder: PathBuf, product: Product) -> Host {
        if let Some((host, _)) = self.folders.iter().find(|(_, own)| **own == folder) {
            return *host;
        }

        let is_free = |host: &Host| !self.up.has(*host) && self.folders.get(host).is_none_or(|it| !it.exists());
        let host = OTHER_SERVERS.iter().find(is_free).expect("a host is free for another server");
        self.network.ports.servers.retain(|_, other| *other != host);
        self.servers[host] = Server::plain(product, EPOCH);
        self.folders.insert(host, folder);
        host
    }
}

/// One run of a server.
#[derive(Debug)]
struct ServerRun {
    host: Host,
    exit: OnceLock<ExitStatus>,
}

impl Program for ServerRun {
    fn signal(&self, signal: Signal) {
        if self.exit.get().is_some() || std::thread::panicking() {
            return;
        }

        let stop = |world: &mut World, how, status| {
            world.stop(self.host, how, EVER);
            self.exit.get_or_init(|| ExitStatus::from_raw(status));
        };
        try_with(|world| match signal {
            Signal::STOP => world.conditions[self.host].frozen_until = Ms::MAX,
            Signal::CONT => world.thaw_server(self.host),
            Signal::TERM => stop(world, How::Clean, 0),
            _ => stop(world, How::Crash, signal.as_raw()),
        });
    }

    fn exit_status(&self) -> Option<ExitStatus> {
        self.exit.get().copied()
    }

    fn follow_log(&self, _: Box<dyn Fn(String) + Send + Sync>) {
        unreachable!("the harness reads only a proxy's log");
    }
}
