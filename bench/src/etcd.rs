//! A cluster of etcd members on loopback ports, with default settings.
//!
//! The members keep their data on a file system in memory, because the primaries write nothing to disk either.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use support::free_port;
use support::programs::Listening;
use tempfile::TempDir;

/// A running etcd cluster.
pub struct Etcd {
    members: Vec<Listening>,
    _data: TempDir,
}

impl Etcd {
    /// Starts `count` members of the `etcd` on PATH. They may not have elected a leader yet.
    pub async fn start(count: usize) -> Self {
        let data = TempDir::new_in("/dev/shm").expect("a temporary folder can be made in /dev/shm");
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let peer_urls: Vec<String> = (0..count).map(|_| url(free_port())).collect();
        let cluster: Vec<String> = peer_urls.iter().enumerate().map(|(index, url)| format!("m{index}={url}")).collect();
        let mut members = Vec::new();
        for (index, peer_url) in peer_urls.iter().enumerate() {
            let arguments = |port| {
                vec![
                    format!("--name=m{index}"),
                    format!("--data-dir={}/m{index}", data.path().display()),
                    format!("--listen-client-urls={}", url(port)),
                    format!("--advertise-client-urls={}", url(port)),
                    format!("--listen-peer-urls={peer_url}"),
                    format!("--initial-advertise-peer-urls={peer_url}"),
                    format!("--initial-cluster={}", cluster.join(",")),
                ]
            };
            let member = Listening::try_start(Path::new("etcd"), arguments, Stdio::null()).await;
            members.push(member.unwrap_or_else(|reason| panic!("{reason}; `make bench` installs etcd")));
        }
        Self { members, _data: data }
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
