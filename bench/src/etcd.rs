//! A cluster of etcd members on loopback ports, with default settings.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use support::free_port;
use support::programs::Listening;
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
    /// The client port and the peer URL of every member, running or not.
    addresses: Vec<(u16, String)>,
    data: TempDir,
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

impl Etcd {
    /// Starts `count` members of the `etcd` on PATH. They may not have elected a leader yet.
    pub async fn start(count: usize, storage: Storage) -> Self {
        let data = if storage == Storage::Memory { TempDir::new_in("/dev/shm") } else { TempDir::new() };
        let data = data.expect("a temporary folder can be made");
        let addresses = (0..count).map(|_| (free_port(), url(free_port()))).collect();
        let mut etcd = Self { members: Vec::new(), addresses, data };
        for index in 0..count {
            etcd.start_member(index).await;
        }
        etcd
    }

    /// Starts a member, with the data that it had.
    pub async fn start_member(&mut self, index: usize) {
        let cluster: Vec<_> =
            self.addresses.iter().enumerate().map(|(index, (_, url))| format!("m{index}={url}")).collect();
        let (port, peer_url) = &self.addresses[index];
        let arguments = |port| {
            vec![
                format!("--name=m{index}"),
                format!("--data-dir={}/m{index}", self.data.path().display()),
                format!("--listen-client-urls={}", url(port)),
                format!("--advertise-client-urls={}", url(port)),
                format!("--listen-peer-urls={peer_url}"),
                format!("--initial-advertise-peer-urls={peer_url}"),
                format!("--initial-cluster={}", cluster.join(",")),
            ]
        };
        let member = Listening::try_start_at(*port, Path::new("etcd"), arguments, Stdio::null()).await;
        self.members.push(member.unwrap_or_else(|reason| panic!("{reason}; `make bench` installs etcd")));
    }

    /// Sends SIGKILL to a member.
    pub fn kill_member(&mut self, index: usize) {
        self.kill(self.addresses[index].0);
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
