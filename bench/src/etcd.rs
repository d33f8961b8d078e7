//! A cluster of etcd members on loopback ports, with default settings.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use support::programs::Listening;
use support::{Delays, free_port};
use tempfile::TempDir;

/// Where servers keep their data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// Primaries write nothing, and etcd writes to a file system in memory.
    Memory,
    /// Both sync every write to the disk of the temporary folder.
    Disk,
}

/// A running etcd cluster.
pub struct Etcd {
    members: Vec<Listening>,
    /// Of every member, running or not.
    addresses: Vec<Ports>,
    data: TempDir,
    _delays: Delays,
}

struct Ports {
    client: u16,
    peer: u16,
    /// Where the other members reach `peer`.
    advertised: u16,
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

impl Etcd {
    /// Starts `count` members of the `etcd` on PATH. They may not have elected a leader yet.
    pub async fn start(count: usize, storage: Storage) -> Self {
        Self::start_behind(count, 0, storage).await
    }

    /// Starts `count` members, with this round trip between any two.
    pub async fn start_at_sites(count: usize, round_trip_ms: u64) -> Self {
        Self::start_behind(count, round_trip_ms, Storage::Memory).await
    }

    async fn start_behind(count: usize, round_trip_ms: u64, storage: Storage) -> Self {
        let data = if storage == Storage::Memory { TempDir::new_in("/dev/shm") } else { TempDir::new() };
        let data = data.expect("a temporary folder can be made");
        let delays = Delays::start();
        let ports = |_| {
            let peer = free_port();
            Ports { client: free_port(), peer, advertised: delays.route(peer, Duration::from_millis(round_trip_ms)) }
        };
        let addresses = (0..count).map(ports).collect();
        let mut etcd = Self { members: Vec::new(), addresses, data, _delays: delays };
        for index in 0..count {
            etcd.start_member(index).await;
        }
        etcd
    }

    /// Starts a member, with the data that it had.
    pub async fn start_member(&mut self, index: usize) {
        let cluster: Vec<_> = self
            .addresses
            .iter()
            .enumerate()
            .map(|(index, ports)| format!("m{index}={}", url(ports.advertised)))
            .collect();
        let Ports { client, peer, advertised } = self.addresses[index];
        let arguments = |port| {
            vec![
                format!("--name=m{index}"),
                format!("--data-dir={}/m{index}", self.data.path().display()),
                format!("--listen-client-urls={}", url(port)),
                format!("--advertise-client-urls={}", url(port)),
                format!("--listen-peer-urls={}", url(peer)),
                format!("--initial-advertise-peer-urls={}", url(advertised)),
                format!("--initial-cluster={}", cluster.join(",")),
            ]
        };
        let member = Listening::try_start_at(client, Path::new("etcd"), arguments, Stdio::null()).await;
        self.members.push(member.unwrap_or_else(|reason| panic!("{reason}; `make bench` installs etcd")));
    }

    /// Sends SIGKILL to a member.
    pub fn kill_member(&mut self, index: usize) {
        self.kill(self.addresses[index].client);
    }

    /// Returns a member, which must be running.
    pub fn member(&self, index: usize) -> &Listening {
        self.members.iter().find(|member| member.port() == self.addresses[index].client).expect("it is running")
    }

    /// Returns the running members.
    pub fn members(&self) -> &[Listening] {
        &self.members
    }

    /// Returns the client ports of the running members.
    pub fn ports(&self) -> Vec<u16> {
        self.members.iter().map(Listening::port).collect()
    }

    /// Returns the CPU time that the running members have used so far.
    pub fn used(&self) -> Duration {
        self.members.iter().map(|member| member.footprint().processor).sum()
    }

    /// Sends SIGKILL to the member with this client port.
    pub fn kill(&mut self, port: u16) {
        self.members.retain(|member| member.port() != port);
    }
}
