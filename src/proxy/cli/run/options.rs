//! The options of `run` and their validation: consistent durations, and where to acquire the lock.

use std::ffi::OsString;
use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use redlock_proxy_client::Lock;
use redlock_proxy_client::protocol::JobTimes;

use super::RunEnd;
use crate::cli::args::{SettingsArgs, VIA_HELP, duration, key_and_value, named_proxies, shown};
use crate::limits::{PERMITS, RUN_GRACE_DEFAULT, RUN_LONGEST_TTL, RUN_MIN_TTL, RUN_TTL_DEFAULT};

const USAGE: &str = "\
redlock-proxy run [OPTIONS] <KEY> -- <COMMAND>...
       redlock-proxy run [OPTIONS] -- <-KEY> <COMMAND>...    (if the name begins with a dash)";

const AFTER_HELP: &str = "\
The command's environment has REDLOCK_KEY, REDLOCK_TOKEN and, with --fence, REDLOCK_FENCE. Signals are forwarded to it. \
A nested `run` of the same lock runs under the outer one's lock, and takes turns with its siblings; with --permits, it takes a permit of its own.

Exit status: the command's own, and 128 + N when signal N ended it; 75 when another client holds the lock or the job has \
run already, 69 when no proxy answers or no quorum of primaries does, 70 when the lock was lost and the command was terminated, 124 when --timeout expired, 64 when the \
options are invalid; 126 or 127 if the command cannot be run.

Examples:
  redlock-proxy run backup -- pg_dump -f app.sql app
  redlock-proxy run --once-per 1d --wait 1h --timeout 20m report -- ./report    # from cron on every host: once a day, not once per host
  redlock-proxy run --wait 30m --timeout 20m deploy -- ./deploy    # one after the other";

/// The arguments of `redlock-proxy run`.
#[derive(Debug, Args)]
#[command(override_usage = USAGE, after_help = AFTER_HELP)]
pub struct RunArgs {
    /// The lock's name
    #[arg(value_name = "KEY")]
    pub key: String,
    /// The command to run while the lock is held, and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub command: Vec<OsString>,

    /// How long the lock lasts if `run` dies; it is renewed while the command runs
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
    pub ttl: Duration,
    /// The kind of lock, and what to do if it is held.
    #[command(flatten)]
    pub request: RequestArgs,
    /// Inside a job that holds one of these permits, run under that permit instead of taking another. Jobs that share a
    /// permit count as one
    #[arg(long, requires = "permits")]
    pub inherit_permit: bool,
    /// Skip the job if it has succeeded in this period. TIME is the interval of the schedule, such as 1d. With --wait,
    /// take over if another host's job fails
    #[arg(long, value_name = "TIME", value_parser = period, conflicts_with_all = ["hold", "shared", "permits"])]
    pub once_per: Option<Duration>,
    /// Keep out other jobs with --hold for this long from the start, even if the command exits sooner
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub hold: Option<Duration>,
    /// The longest that --hold lasts if the command fails, so that the job can be repeated
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1m", requires = "hold")]
    pub hold_on_failure: Duration,
    /// Time between SIGTERM and SIGKILL when the command must end because its lock cannot be kept
    /// [default: 10s, at most a third of --ttl]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub grace: Option<Duration>,
    /// Terminate the command after this long, as on a lost lock, and exit with status 124
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// Release the lock without waiting for daemons: orphaned processes of the command that have left its
    /// process group
    #[arg(long)]
    pub leave_daemons: bool,
    /// Run with `sh -c` when the lock cannot be kept, to send an alert or stop work outside the command's process tree
    #[arg(long, value_name = "COMMAND")]
    pub on_lost: Option<OsString>,
    /// A file that exists while `run` waits for the lock, so that a readiness probe can accept a standby
    #[arg(long, value_name = "FILE")]
    pub waiting_file: Option<PathBuf>,
    /// Print the lock's status, and the holder of a lock that is taken, to stderr even if it is not a terminal
    #[arg(long, short)]
    pub verbose: bool,
    /// Where to take the lock.
    #[command(flatten)]
    pub source: SourceArgs,
}

/// The options with which `run` and `lock` request a lock.
#[derive(Debug, Clone, Args)]
pub struct RequestArgs {
    /// Wait up to this long if another client holds the lock [default: do not wait]
    #[arg(long, short, value_name = "TIME", value_parser = duration)]
    pub wait: Option<Duration>,
    /// Requests a fencing token.
    #[arg(
        long,
        help = "Request a fencing token: `run` passes it in REDLOCK_FENCE, and `lock` prints it on a second line"
    )]
    pub fence: bool,
    /// Take a shared lock, which other jobs with `--shared` may hold at the same time.
    #[arg(long, conflicts_with_all = ["fence", "permits"], help = "Take a shared lock: jobs with --shared may overlap, and a job without it runs alone")]
    pub shared: bool,
    /// Allow this many concurrent jobs instead of one. All must pass the same number.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(PERMITS)), conflicts_with = "fence", help = "Allow this many concurrent jobs instead of one: 1 to 1024. All must pass the same number")]
    pub permits: Option<u16>,
    /// The owner that RINSPECT shows [default: HOST:PID]. By itself it is only a label: two jobs with the same
    /// name still exclude each other
    #[arg(long, value_name = "NAME")]
    pub owner: Option<String>,
    /// Why the lock is taken. Whoever is refused sees this, and so does `locks`
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Exit status when another client holds the lock
    #[arg(long, short = 'E', value_name = "STATUS", default_value_t = 75)]
    pub conflict_exit_code: u8,
}

/// The options that select the proxies or the primaries for `run`, `lock`, `extend` and `unlock`.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// The proxies to connect to.
    #[arg(long, help = VIA_HELP, value_name = "ADDR", value_delimiter = ',', conflicts_with_all = ["primaries", "cluster", "config", "set"])]
    pub via: Vec<String>,
    /// Connect directly to the primaries, without a proxy; repeat for each primary's address
    #[arg(long = "primary", value_name = "ADDR")]
    pub primaries: Vec<String>,
    /// Connect directly to the Redis Cluster that has a node at this address, without a proxy; may be repeated
    #[arg(long, value_name = "ADDR")]
    pub cluster: Vec<String>,
    /// Work without a proxy, with the primaries and settings of a proxy's configuration file
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// With --primary, --cluster or --config: set any configuration key
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    pub set: Vec<(String, String)>,
}

/// Where `redlock-proxy run` acquires its lock: through a running proxy, or directly from the primaries.
#[derive(Debug)]
pub(super) enum Source {
    /// The lock is acquired through whichever of the proxies at these addresses responds.
    Proxies(Vec<String>),
    /// The lock is acquired directly from the primaries in these settings, through an in-process proxy that runs as
    /// long as the lock is held.
    Primaries(Box<SettingsArgs>),
}

impl RunArgs {
    /// Fails with a message if the lock name is empty or missing, as happens when a script passes an unset shell
    /// variable. `line` is the whole command line.
    pub(super) fn check_key(&self, line: &[OsString]) -> Result<(), String> {
        // The command is always the tail of the line. If the word two places before it is `--`, the word in between was
        // parsed as the key, although it is the command's name. A key that begins with a dash has no other place to go.
        let follows_separator = line.iter().rev().nth(self.command.len() + 1).is_some_and(|word| word == "--");
        let problem = if follows_separator && !self.key.starts_with('-') {
            "missing before `--`"
        } else if self.key.is_empty() {
            "empty"
        } else {
            return Ok(());
        };
        Err(format!(
            "the lock's name is {problem} (is a variable unset?): write `run [OPTIONS] KEY -- COMMAND`, or, for a name \
             that begins with a dash, `run [OPTIONS] -- -KEY COMMAND`"
        ))
    }

    /// Returns for how long after its start `--hold` keeps other jobs out, if the job ends with `end`.
    pub(super) fn hold_for(&self, end: RunEnd) -> Duration {
        let hold = self.hold.unwrap_or_default();
        if end == RunEnd::Status(0) { hold } else { hold.min(self.hold_on_failure) }
    }

    /// Returns the `--ttl`, `--grace` and `--timeout` durations with defaults applied. Fails with a message if they
    /// leave no time to renew the lock.
    pub(super) fn times(&self) -> Result<JobTimes, String> {
        let ttl = self.ttl;
        check_ttl(ttl)?;
        let grace = self.grace.unwrap_or(RUN_GRACE_DEFAULT.min(ttl / 3));
        if grace > ttl / 2 {
            return Err(format!(
                "--grace {} leaves no time to renew a lock of --ttl {}: at most {}, or a longer --ttl",
                shown(grace),
                shown(ttl),
                shown(ttl / 2)
            ));
        }
        Ok(JobTimes { ttl, grace, limit: self.timeout })
    }
}

fn period(text: &str) -> Result<Duration, String> {
    let period = duration(text)?;
    if (RUN_MIN_TTL..=RUN_LONGEST_TTL).contains(&period) {
        Ok(period)
    } else {
        Err(format!("a period is from {} to {}", shown(RUN_MIN_TTL), shown(RUN_LONGEST_TTL)))
    }
}

impl RequestArgs {
    /// Whether the request waits for a lock that is held.
    pub(super) fn waits(&self) -> bool {
        self.wait.is_some_and(|wait| !wait.is_zero())
    }

    /// Returns a lock of the requested kind, without a fencing token.
    pub(super) fn lock(&self, key: &str) -> Lock {
        match self.permits {
            Some(total) => Lock::new(key).permits(total),
            None if self.shared => Lock::new(key).shared(),
            None => Lock::new(key),
        }
    }

    /// Returns `--owner`, or its default.
    pub(super) fn label(&self) -> String {
        let host = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        // The parent is `run` itself for its keeper, and the script that goes on to hold the lock for `lock`.
        self.owner.clone().unwrap_or_else(|| format!("{}:{}", host(), parent_id()))
    }
}

/// Fails with a message if `--ttl` is too short to be useful.
pub(super) fn check_ttl(ttl: Duration) -> Result<(), String> {
    if ttl < RUN_MIN_TTL {
        return Err(format!("--ttl {}: at least {}, or a busy machine loses the lock", shown(ttl), shown(RUN_MIN_TTL)));
    }
    Ok(())
}

impl SourceArgs {
    /// Whether the lock is acquired through an in-process proxy.
    pub(super) fn is_direct(&self) -> bool {
        !self.primaries.is_empty() || !self.cluster.is_empty() || self.config.is_some()
    }

    /// Returns where to acquire the lock. `url` is the value of `REDLOCK_PROXY_URL`.
    pub(super) fn resolve(&self, url: Option<String>) -> Source {
        if self.is_direct() {
            let (config, primaries, set) = (self.config.clone(), self.primaries.clone(), self.set.clone());
            let settings =
                SettingsArgs { config, primaries, cluster: self.cluster.clone(), set, ..SettingsArgs::default() };
            return Source::Primaries(Box::new(settings));
        }
        Source::Proxies(named_proxies(&self.via, url))
    }
}

const _: () = assert!(RUN_TTL_DEFAULT.as_secs() == 30, "what --ttl says is its default");

#[cfg(test)]
mod tests;
