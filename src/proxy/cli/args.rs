//! The command-line arguments.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser, Subcommand, value_parser};
use jiff::{Span, SpanRelativeTo, Timestamp};
use redlock_locks::set::health::Cause;

pub use super::breaking::BreakArgs;
pub use super::history::HistoryArgs;
pub use super::locks::LocksArgs;
pub use super::run::{ExtendArgs, InspectArgs, LockArgs, RunArgs, UnlockArgs};
use crate::config::{Address, Flag, Sources, URL_VARIABLE};
use crate::limits::{LISTEN_DEFAULT, PRIMARIES};

const AFTER_HELP: &str = "\
Every key of the configuration file can also be set by --set KEY=VALUE, or by the environment variable \
REDLOCK_PROXY_<KEY>: upper case, `.` written as `__`, lists separated by commas. \
Flags override variables, which override the file. `redlock-proxy check --primary localhost:6379` shows all keys.";

const PRIMARY_HELP: &str = "A primary: host:port, redis://[user:password@]host[:port][/db], unix:/path or \"{sentinels: [...], service: NAME}\"; repeat for each primary, or separate them with commas";
const CLUSTER_HELP: &str =
    "A node of a Redis Cluster that stores the locks, in place of --primary: host:port or a URL; may be repeated";
const UPSTREAM_HELP: &str =
    "The server to which all other commands are relayed, in the syntax of --primary [default: none, serve only locks]";
pub(super) const VIA_HELP: &str = "The proxy to use: host:port, redis://[user:password@]host[:port] or unix:/path. If several are \
    given, one that works is used [default: $REDLOCK_PROXY_URL, or 127.0.0.1:6379]";

/// A Redis-protocol proxy that adds Redlock semantics: RLOCK, RUNLOCK and REXTEND over a quorum of independent primaries.
#[derive(Debug, Parser)]
#[command(name = "redlock-proxy", version, about, after_help = AFTER_HELP)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct Arguments {
    /// The proxy's configuration.
    #[command(flatten)]
    pub settings: SettingsArgs,
    /// The subcommand; without one, the proxy runs.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the effective configuration, and where each value comes from
    Check(SettingsArgs),
    /// Check that a running proxy responds
    Ping(PingArgs),
    /// Show the state of the primaries, and whether it is safe to restart one
    Primaries(PrimariesArgs),
    /// List held locks and their holders
    Locks(LocksArgs),
    /// Forcibly release a lock, after showing its holder and asking for confirmation
    Break(BreakArgs),
    /// Find an application's own locks, and move them to the primaries while it runs
    #[command(subcommand)]
    Adopt(AdoptAction),
    /// Run a command under a lock, so that it runs on one host at a time
    Run(RunArgs),
    /// Take a lock that outlives this process, and print its token
    Lock(LockArgs),
    /// Extend a lock, given its token
    Extend(ExtendArgs),
    /// Release a lock, given its token
    Unlock(UnlockArgs),
    /// Show whether a lock is held and when its job last succeeded; exit with 75 if it is held
    Inspect(InspectArgs),
    /// Show who held a lock, from the proxies' logs
    History(HistoryArgs),
    /// Run the proxy with temporary local primaries and an upstream, to try it out
    Dev(DevArgs),
    /// Print a shell completion script: `source <(redlock-proxy completions bash)`
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write the manual pages to a directory
    #[command(hide = true)]
    ManualPages {
        /// The output directory
        folder: PathBuf,
    },
    /// Execute a server for `dev`, with a parent-death signal
    #[command(hide = true)]
    ExecPrimary(ExecArgs),
    /// Execute the command of `run`, with a parent-death signal
    #[command(hide = true)]
    ExecCommand(ExecArgs),
    /// Hold the lock for `run`, which sends instructions on standard input
    #[command(hide = true)]
    KeepLock,
    /// Terminate by the given signal
    #[command(hide = true)]
    EndBySignal {
        /// The signal's number
        signal: i32,
    },
}

/// The flags that make up a configuration.
#[derive(Debug, Default, Args)]
pub struct SettingsArgs {
    /// The configuration file (YAML)
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The listen addresses.
    #[arg(
        long,
        value_name = "ADDR",
        help = "Address to listen on: host:port, [ipv6]:port or unix:/path; may be repeated"
    )]
    pub listen: Vec<String>,
    /// The primaries.
    #[arg(long = "primary", value_name = "ADDR", help = PRIMARY_HELP)]
    pub primaries: Vec<String>,
    /// The seed addresses of a Redis Cluster.
    #[arg(long, value_name = "ADDR", help = CLUSTER_HELP)]
    pub cluster: Vec<String>,
    /// The upstream.
    #[arg(long, value_name = "ADDR", help = UPSTREAM_HELP)]
    pub upstream: Option<String>,
    /// Log level: error, warn, info, debug, trace, off, or a tracing filter
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Log format: text or json
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// Set any configuration key; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    pub set: Vec<(String, String)>,
}

impl SettingsArgs {
    /// Returns the configuration sources: these flags, which override the given environment.
    pub fn sources(self, environment: impl IntoIterator<Item = (OsString, OsString)>) -> Sources {
        let flag =
            |name: &str, key: &str, value| Flag { name: name.to_owned(), key: key.to_owned(), value, entry: false };
        let list_entry = |name: &str, key: &str, value| Flag { entry: true, ..flag(name, key, value) };
        let mut flags: Vec<Flag> = Vec::new();
        flags.extend(self.listen.into_iter().map(|value| list_entry("--listen", "listen", value)));
        flags.extend(self.primaries.into_iter().map(|value| list_entry("--primary", "primaries", value)));
        flags.extend(self.cluster.into_iter().map(|value| list_entry("--cluster", "cluster", value)));
        flags.extend(self.upstream.map(|value| flag("--upstream", "upstream", value)));
        flags.extend(self.log_level.map(|value| flag("--log-level", "log.level", value)));
        flags.extend(self.log_format.map(|value| flag("--log-format", "log.format", value)));
        flags.extend(self.set.into_iter().map(|(key, value)| flag(&format!("--set {key}"), &key, value)));
        Sources { file: self.config, environment: environment.into_iter().collect(), flags }
    }
}

pub(super) fn key_and_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE, as in max_ttl_ms=30000".to_owned()),
    }
}

/// Selects the proxies to connect to, with the same syntax in every subcommand.
#[derive(Debug, Clone, Default, Args)]
pub struct ProxiesArgs {
    /// Proxy addresses given as positional arguments.
    #[arg(value_name = "ADDR", value_delimiter = ',', help = "The same as --via", conflicts_with_all = ["via", "config"])]
    pub addresses: Vec<String>,
    /// Proxy addresses given with `--via`.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help = VIA_HELP)]
    pub via: Vec<String>,
    /// Use the proxy on this host that runs with this configuration file, and its password
    #[arg(long, value_name = "FILE", conflicts_with = "via")]
    pub config: Option<PathBuf>,
}

impl ProxiesArgs {
    /// Returns the addresses of the proxies to connect to: those on the command line, else those in
    /// `REDLOCK_PROXY_URL`, else the default local address.
    pub(super) fn named(&self) -> Vec<String> {
        let named = [&self.addresses[..], &self.via].concat();
        named_proxies(&named, std::env::var(URL_VARIABLE).ok())
    }
}

/// Returns `named` or, if it is empty, the addresses in `url` (the value of `REDLOCK_PROXY_URL`), or else the default
/// local address.
pub(super) fn named_proxies(named: &[String], url: Option<String>) -> Vec<String> {
    if !named.is_empty() {
        return named.to_vec();
    }
    let url = url.filter(|url| !url.trim().is_empty()).unwrap_or_else(|| LISTEN_DEFAULT.to_owned());
    url.split(',').map(str::to_owned).collect()
}

/// The arguments of `redlock-proxy ping`.
#[derive(Debug, Args)]
pub struct PingArgs {
    /// The proxies to connect to.
    #[command(flatten)]
    pub proxies: ProxiesArgs,
    /// Also check that a quorum of primaries can vote; exit with 69 if not
    #[arg(long)]
    pub ready: bool,
    /// Also check that the upstream responds; exit with 69 if not
    #[arg(long)]
    pub upstream: bool,
}

/// The arguments of `redlock-proxy primaries`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct PrimariesArgs {
    /// The action; without one, the primaries are listed.
    #[command(subcommand)]
    pub action: Option<PrimariesAction>,
    /// The proxies to connect to.
    #[command(flatten)]
    pub proxies: ProxiesArgs,
    /// Wait up to TIME (30s, 5m) until it is safe to restart a primary; exit with 1 on timeout
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub wait: Option<Duration>,
    /// Allow the restart despite this obstacle. May be repeated, or given in `REDLOCK_ACCEPT`
    #[arg(long, value_name = "CAUSE", value_delimiter = ',', value_parser = ACCEPTABLE)]
    pub accept: Vec<String>,
}

/// The obstacles to a restart that an operator may accept.
pub(super) const ACCEPTABLE: [&str; 5] = [
    Cause::SharedHost.name(),
    Cause::NoRefill.name(),
    Cause::NoSync.name(),
    Cause::Unrepaired.name(),
    Cause::OtherProxy.name(),
];

/// The subcommands of `primaries`.
#[derive(Debug, Subcommand)]
pub enum PrimariesAction {
    /// Change the set's membership to match the proxy's configured primaries, one step at a time
    Apply {
        /// The proxies to connect to.
        #[command(flatten)]
        proxies: ProxiesArgs,
        /// A configured primary to remove, by address or name. It votes until its replacement does. May be repeated
        #[arg(long, value_name = "PRIMARY")]
        without: Vec<String>,
    },
    /// Start a new set (with --now), or recover one that has lost too much data to recover by itself. Shows the risks,
    /// and asks for confirmation
    Begin {
        /// The proxies to connect to.
        #[command(flatten)]
        proxies: ProxiesArgs,
        /// State that no lost lock is held, so that locks of any ttl are granted immediately
        #[arg(long)]
        now: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Lower the `max_ttl_ms` that the primaries store to the proxy's setting, once all proxies have that
    LowerMaxTtl(ProxiesArgs),
}

/// The subcommands of `adopt`.
#[derive(Debug, Subcommand)]
pub enum AdoptAction {
    /// List the locks that a proxy has relayed, the settings that would adopt them, and the adopted locks that live on the upstream
    List(ProxiesArgs),
}

/// Parses a duration such as `30s`, `10m`, `1h30m` or `500ms`. A bare number other than 0 is ambiguous: it means seconds
/// to `flock` and milliseconds to RLOCK.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let invalid = || format!("`{text}` is not a duration; write 500ms, 30s, 10m or 1h30m");
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    // The parser would read `1,000s` as one second.
    if text.contains(',') {
        return Err(invalid());
    }

    let time = text.trim().parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    let time = time.and_then(Duration::try_from).map_err(|_| invalid())?;

    // The commands take whole milliseconds.
    if time.subsec_nanos() % 1_000_000 != 0 {
        return Err(invalid());
    }
    Ok(time)
}

/// Formats a duration in the syntax that [`duration`] parses.
pub(super) fn shown(time: Duration) -> String {
    match time.as_millis() {
        ms if ms > 0 && ms % 86_400_000 == 0 => format!("{}d", ms / 86_400_000),
        ms if ms > 0 && ms % 3_600_000 == 0 => format!("{}h", ms / 3_600_000),
        ms if ms > 0 && ms % 60_000 == 0 => format!("{}m", ms / 60_000),
        ms if ms % 1_000 == 0 => format!("{}s", ms / 1_000),
        ms => format!("{ms}ms"),
    }
}

/// Formats a time for people, in UTC because the hosts' time zones may differ.
pub(super) fn shown_time(time: Timestamp) -> String {
    time.strftime("%F %T UTC").to_string()
}

/// The arguments of `redlock-proxy dev`.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Number of primaries to start
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u8).range(1..=MAX_PRIMARIES))]
    pub primaries: u8,
    /// The server to start [default: the first found of dragonfly, valkey-server, redis-server]
    #[arg(long, value_name = "PATH")]
    pub server: Option<PathBuf>,
    /// Address to listen on [default: 127.0.0.1:6379, or the next free port]
    #[arg(long, value_name = "ADDR")]
    pub listen: Option<Address>,
    /// Set any configuration key; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    pub set: Vec<(String, String)>,
}

#[expect(clippy::cast_possible_wrap, reason = "the limit is nine")]
const MAX_PRIMARIES: i64 = PRIMARIES as i64;

/// The arguments of the hidden subcommands `exec-primary` and `exec-command`, which execute a program so that it is
/// killed when its parent dies.
#[derive(Debug, Args)]
pub struct ExecArgs {
    /// The parent's process id
    #[arg(long)]
    pub parent: u32,
    /// The program to execute, and its arguments
    // Accepted only after `--`, where clap interprets nothing: not `-h`, and not another `--`.
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

impl ExecArgs {
    /// Returns the program to execute.
    pub(super) fn program(&self) -> &Path {
        self.command.first().map_or(Path::new(""), Path::new)
    }
}

#[cfg(test)]
mod tests;
