//! The kinds of server that tests run against, and how to find their binaries.

use std::collections::HashMap;
use std::env;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock, PoisonError};

use super::ServerOptions;
use crate::process::on_path;

/// A Redis-compatible server that supports the commands that locks need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// `redis-server`, from PATH.
    Redis,
    /// `valkey-server`, from PATH or from the directory where `make setup` installs it.
    Valkey,
    /// The Dragonfly server. No package registry has it, so `REDLOCK_TEST_SERVER` must name the binary.
    Dragonfly,
}

impl Kind {
    /// Returns the server products on which to run a test that must pass on all of them: Redis and Valkey, or only the
    /// one that `REDLOCK_TEST_SERVER` names.
    pub fn all() -> &'static [Kind] {
        static ALL: OnceLock<Vec<Kind>> = OnceLock::new();
        ALL.get_or_init(|| named().map_or_else(|| vec![Kind::Redis, Kind::Valkey], |named| vec![named.kind]))
    }

    /// Returns the server product (Redis, Valkey or Dragonfly) for a test that needs to run on only one.
    pub fn any() -> Kind {
        Self::all()[0]
    }

    /// Returns the eviction policy that a server reports if it was started with [`ServerOptions::evicts`].
    pub fn eviction_policy(self) -> &'static str {
        if self == Kind::Dragonfly { "cache" } else { "allkeys-lru" }
    }

    /// Returns the path of the server binary. If it is missing, panics with instructions, because a skipped test proves
    /// nothing.
    pub(crate) fn binary(self) -> PathBuf {
        static FOUND: OnceLock<Mutex<HashMap<Kind, PathBuf>>> = OnceLock::new();
        let mut found = FOUND.get_or_init(Mutex::default).lock().unwrap_or_else(PoisonError::into_inner);
        found.entry(self).or_insert_with(|| self.find()).clone()
    }

    fn find(self) -> PathBuf {
        if let Some(named) = named().filter(|named| named.kind == self) {
            return named.binary.clone();
        }
        let found = match self {
            Kind::Redis => on_path("redis-server"),
            Kind::Valkey => on_path("valkey-server")
                .or_else(|| Some(cache()?.join("bin/valkey-server")).filter(|file| file.is_file())),
            Kind::Dragonfly => panic!("no Dragonfly to test on: name its program in REDLOCK_TEST_SERVER"),
        };
        found.unwrap_or_else(|| panic!("no {self} server on PATH or in the cache: run `make setup`"))
    }

    /// Returns the arguments for a server on `port` without persistence. On all three kinds, later arguments override
    /// earlier ones.
    pub(super) fn arguments(self, port: u16, folder: &Path, options: &ServerOptions) -> Vec<OsString> {
        let port = port.to_string();
        let mut arguments: Vec<OsString> = match self {
            Kind::Redis | Kind::Valkey => {
                // Sync replicas immediately. By default a master first waits several seconds for more replicas.
                let fixed =
                    ["--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0"];
                let mut arguments: Vec<OsString> = fixed.iter().map(OsString::from).collect();
                arguments.extend(["--port".into(), port.into(), "--dir".into(), folder.into()]);
                arguments
            }
            Kind::Dragonfly => {
                // The version check would connect to the internet. CPU affinity would pin all servers to the same core.
                let fixed = [
                    "--bind=127.0.0.1",
                    "--proactor_threads=1",
                    "--proactor_affinity_mode=off",
                    "--maxmemory=512mb",
                    "--dbfilename=",
                    "--logtostderr",
                    "--version_check=false",
                ];
                let mut arguments: Vec<OsString> = fixed.iter().map(OsString::from).collect();
                let mut dir = OsString::from("--dir=");
                dir.push(folder);
                arguments.extend([format!("--port={port}").into(), dir]);
                arguments
            }
        };
        let mut option = |name: &str, value: &str| match self {
            Kind::Redis | Kind::Valkey => arguments.extend([format!("--{name}").into(), value.into()]),
            Kind::Dragonfly => arguments.push(format!("--{name}={value}").into()),
        };
        if let Some(clients) = options.max_clients {
            option("maxclients", &clients.to_string());
        }
        if let Some(password) = &options.password {
            option("requirepass", password);
        }
        let max_bulk_bytes = options.max_bulk_bytes.unwrap_or(512 << 20).to_string();
        option(if self == Kind::Dragonfly { "max_bulk_len" } else { "proto-max-bulk-len" }, &max_bulk_bytes);
        match self {
            _ if !options.evicts => {}
            Kind::Dragonfly => option("cache_mode", "true"),
            Kind::Redis | Kind::Valkey => {
                option("maxmemory", "100mb");
                option("maxmemory-policy", self.eviction_policy());
            }
        }
        arguments.extend(options.arguments.iter().map(OsString::from));
        if named().is_some_and(|named| named.kind == self) {
            let more = env::var("REDLOCK_TEST_SERVER_ARGUMENTS").unwrap_or_default();
            arguments.extend(more.split_whitespace().map(OsString::from));
        }
        arguments
    }
}

impl ServerOptions {
    /// Returns the options of a server that writes a snapshot at shutdown, and at no other time.
    pub fn saving_at_shutdown(kind: Kind) -> Self {
        Self::with_arguments(if kind == Kind::Dragonfly { "--dbfilename=dump" } else { "--shutdown-on-sigterm save" })
    }

    /// Returns the options of a server that treats a client's pipeline as Redis does. Since 2.1, Dragonfly by default reorders
    /// one that arrives in pieces, and stops reading it while a reply waits for the client.
    pub fn with_plain_pipelines(kind: Kind) -> Self {
        if kind == Kind::Dragonfly { Self::with_arguments("--enable_resp_io_loop_v2=false") } else { Self::default() }
    }

    /// Returns the options of a Redis or Valkey server that syncs every write.
    pub fn syncing() -> Self {
        Self::with_arguments("--appendonly yes --appendfsync always")
    }

    fn with_arguments(arguments: &str) -> Self {
        Self { arguments: arguments.split(' ').map(str::to_owned).collect(), ..Self::default() }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Redis => "Redis",
            Kind::Valkey => "Valkey",
            Kind::Dragonfly => "Dragonfly",
        })
    }
}

/// Maps `redis` and `valkey` to their binary names, and returns any other name or path unchanged.
fn program(name: OsString) -> PathBuf {
    match name.to_str() {
        Some("redis") => "redis-server".into(),
        Some("valkey") => "valkey-server".into(),
        _ => name.into(),
    }
}

/// The server binary that the environment variable `REDLOCK_TEST_SERVER` selects for the tests.
struct Named {
    kind: Kind,
    binary: PathBuf,
}

fn named() -> Option<&'static Named> {
    static NAMED: OnceLock<Option<Named>> = OnceLock::new();
    NAMED
        .get_or_init(|| {
            let binary = program(env::var_os("REDLOCK_TEST_SERVER").filter(|name| !name.is_empty())?);
            let output = Command::new(&binary).arg("--version").output().unwrap_or_else(|error| {
                panic!("REDLOCK_TEST_SERVER names {}, which does not run: {error}", binary.display())
            });
            let version = String::from_utf8_lossy(&output.stdout).into_owned();
            let kind = kind_of(&version).unwrap_or_else(|| {
                panic!("REDLOCK_TEST_SERVER names {}, none of Redis, Valkey, Dragonfly: {version}", binary.display())
            });
            Some(Named { kind, binary })
        })
        .as_ref()
}

/// Detects the kind of server from its `--version` output.
fn kind_of(version: &str) -> Option<Kind> {
    let version = version.to_ascii_lowercase();
    let named = [("dragonfly", Kind::Dragonfly), ("valkey server", Kind::Valkey), ("redis server", Kind::Redis)];
    named.into_iter().find(|(name, _)| version.contains(name)).map(|(_, kind)| kind)
}

/// Returns the directory where `make setup` stores its downloads.
fn cache() -> Option<PathBuf> {
    let named = env::var_os("REDLOCK_CACHE").filter(|folder| !folder.is_empty()).map(PathBuf::from);
    named.or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".cache/redlock-proxy")))
}

#[cfg(test)]
mod tests;
