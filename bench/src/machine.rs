//! The environment of a measurement, which is needed to interpret its numbers.

use std::fs;
use std::process::Stdio;

use support::Server;

use crate::programs::output;

/// The environment of a benchmark run, for the report: the Git commit, the hardware, the kernel and the Redis server's
/// version.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    commit: String,
    cores: usize,
    processor: String,
    kernel: String,
    server: String,
    /// The load average at the start; above 0, other processes were running.
    load: String,
}

/// Returns the uncommitted changes, except to the report, which one run after another updates.
pub async fn uncommitted_changes() -> String {
    let status = ["-C", env!("CARGO_MANIFEST_DIR"), "status", "--porcelain", "--", ":/", ":!REPORT.md"];
    output("git", &status, Stdio::null()).await
}

impl Machine {
    /// Collects the Git commit, this machine's CPU, kernel and load, and the version of `server`, for the benchmark
    /// report.
    pub async fn observed(server: &Server) -> Self {
        let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpus.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(": ")?.1));
        let folder = env!("CARGO_MANIFEST_DIR");
        let commit = output("git", &["-C", folder, "describe", "--always"], Stdio::null()).await;
        Self {
            commit: commit.trim().to_owned() + if uncommitted_changes().await.is_empty() { "" } else { "-dirty" },
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            processor: model.unwrap_or("?").to_owned(),
            kernel: fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned(),
            server: version(server).await,
            load: load(),
        }
    }

    /// Formats the commit, server version, hardware and load as one line of the benchmark report.
    pub fn line(&self) -> String {
        let Self { commit, cores, processor, kernel, server, load } = self;
        format!("commit {commit}, {server}, {cores} cores ({processor}), Linux {kernel}, load {load} when it began")
    }
}

/// Returns the server's product name and version. The Dragonfly and Valkey fields of `INFO` take precedence, because
/// those servers also report a `redis_version`.
async fn version(server: &Server) -> String {
    for field in ["dragonfly_version", "valkey_version"] {
        if let Some(version) = server.info(field).await.filter(|version| !version.is_empty()) {
            return format!("{} {}", server.kind(), version.trim_start_matches("df-"));
        }
    }
    format!("{} {}", server.kind(), server.info("redis_version").await.unwrap_or_default())
}

/// The load average of the last minute.
pub fn load() -> String {
    let averages = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    averages.split(' ').next().unwrap_or("?").to_owned()
}
