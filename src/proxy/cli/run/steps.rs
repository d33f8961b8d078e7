//! `redlock-proxy lock`, `extend` and `unlock`: a lock that outlives a process, as between the steps of a CI pipeline or
//! across a reboot.
//!
//! Each subcommand gets its reply and exits. Nothing renews the lock in between, and the token that `lock` prints is
//! the only state. So `lock` and `extend` succeed only with the whole ttl.
//!
//! `unlock` also exits with 70 when its own retry finds the lock already released.

use std::cell::Cell;
use std::io::{
    Write as _, {self},
};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use redlock_proxy_client::protocol::{Command, JobTimes, Moment, Value};
use redlock_proxy_client::{Error, Lock};

use super::acquire::{Request, take};
use super::client::{Failure, LockClient, now, open};
use super::embedded::check_config;
use super::liveness::probe;
use super::long_ttl::{FIRST_TTL, extend_fully, seems_cut};
use super::nesting::{TOKEN_VARIABLE, token_in};
use super::options::{RequestArgs, SourceArgs, check_ttl};
use super::signals::{CommandSignals, Received, is_terminating};
use super::{LOST, RunEnd, end_by, print_message, stop_this_process};
use crate::cli::args::duration;
use crate::cli::{Exit, log, proxy};
use crate::limits::RUN_STEP_TIMEOUT;
use crate::telemetry::forward_notices;

const LOCK_HELP: &str = "\
Nothing renews the lock: it ends after --ttl, unless `extend` or `unlock` is called with the token.

Exit status: 0 when the lock was acquired, 75 when another client holds it, 69 when no proxy answers or no quorum of \
primaries does, 64 when the options are invalid.

Example:
  token=$(redlock-proxy lock --wait 10m --ttl 1m deploy)
  redlock-proxy extend --ttl 1m deploy \"$token\"
  redlock-proxy unlock deploy \"$token\"
  redlock-proxy lock --ttl 3d --reason \"release freeze, ask ops\" deploy > token";

const HOLDER_HELP: &str = "\
Exit status: 0 on success, 70 when the token does not hold the lock, 69 when no proxy answers or no quorum of primaries \
does, 64 when the options are invalid.";

/// The arguments of `redlock-proxy lock`.
#[derive(Debug, Args)]
#[command(after_help = LOCK_HELP)]
pub struct LockArgs {
    /// The lock's name
    #[arg(value_name = "KEY")]
    key: String,
    /// How long the lock lasts, at most 31 days
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
    ttl: Duration,
    #[command(flatten)]
    request: RequestArgs,
    /// If an earlier `lock --take-over` with the same --owner and --reason holds the lock, take it over with a new token instead of
    /// waiting. This makes a step safe to retry. The owner must be unique to the pipeline or host
    #[arg(long, requires = "owner", conflicts_with = "shared")]
    take_over: bool,
    /// Print to stderr how long the lock is valid
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    source: SourceArgs,
}

/// The arguments of `redlock-proxy extend`.
#[derive(Debug, Args)]
#[command(after_help = HOLDER_HELP)]
pub struct ExtendArgs {
    /// How long the lock lasts from now, at most 31 days. A lock is never shortened
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
    ttl: Duration,
    /// The lock's remaining validity. `extend` tries for that long, and keeps the lock even if most primaries have lost
    /// their data. Compute it for each call: a value that is too high can give the lock two holders
    #[arg(long, value_name = "TIME", value_parser = duration)]
    within: Option<Duration>,
    #[command(flatten)]
    holder: HolderArgs,
}

/// The arguments of `redlock-proxy unlock`.
#[derive(Debug, Args)]
#[command(after_help = HOLDER_HELP)]
pub struct UnlockArgs {
    #[command(flatten)]
    holder: HolderArgs,
}

/// The arguments that `extend` and `unlock` have in common.
#[derive(Debug, Args)]
struct HolderArgs {
    /// The lock's name
    #[arg(value_name = "KEY")]
    key: String,
    #[arg(value_name = "TOKEN", help = "The token that `lock` printed [default: $REDLOCK_TOKEN]")]
    token: Option<String>,
    /// Retry for up to this long if no proxy or no quorum of primaries answers [default: 5s]
    #[arg(long, short, value_name = "TIME", value_parser = duration)]
    wait: Option<Duration>,
    /// Print the result to stderr
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    source: SourceArgs,
}

/// Runs `redlock-proxy lock`: acquires a lock and prints its token, followed by a line with the fencing token if one was
/// requested.
pub(in crate::cli) fn lock(args: &LockArgs) -> ExitCode {
    let LockArgs { key, ttl, request: options, take_over, verbose, source } = args;
    let step = Step::new("lock", key, source, *verbose, options.conflict_exit_code);
    step.run(async |client| {
        check_ttl(*ttl).map_err(Failure::Invalid)?;
        if *take_over && options.owner.as_deref() == Some("") {
            return Err(Failure::Invalid(
                "--owner is empty (is a variable unset?): --take-over needs a unique name".to_owned(),
            ));
        }
        // If the extension failed, the release would also end the lock that was taken over.
        let first_ttl = if *take_over { *ttl } else { FIRST_TTL.min(*ttl) };
        let times = JobTimes { ttl: first_ttl, grace: Duration::ZERO, limit: None };
        let request =
            Request { key, times, options, takes_over: *take_over, names_holder: true, is_direct: source.is_direct() };
        let held = take(client, &request, |text| print_message("lock", key, &text)).await?;
        let fence = held.fence().map_or_default(|fence| format!("{fence}\n"));
        let mut validity = held.holding.until().remaining();
        let (session, lock, token) = held.into_parts();
        *client = session;
        step.unprinted.set((!*take_over).then(|| (lock.clone(), token.clone())));

        if *ttl > times.ttl {
            validity = validity_in(&extend_fully(client, &lock, &token, *ttl).await?)?.ok_or_else(|| {
                Failure::Unavailable("the lock was granted, but was lost before it had the whole ttl".to_owned())
            })?;
        }

        let mut stdout = io::stdout();
        let printed = write!(stdout, "{token}\n{fence}").and_then(|()| stdout.flush());
        printed.map_err(|error| Failure::Unavailable(format!("cannot print the token: {error}")))?;
        step.unprinted.set(None);
        Ok(locked_for(validity))
    })
}

/// Runs `redlock-proxy extend`: makes a held lock last for `--ttl` from now.
pub(in crate::cli) fn extend(ExtendArgs { ttl, within, holder }: &ExtendArgs) -> ExitCode {
    let began = now();
    holder.run("extend", async |client| {
        check_ttl(*ttl).map_err(Failure::Invalid)?;
        let lock = &Lock::new(&holder.key);
        let token = &holder.token()?;
        let command = |within| Command::Extend { lock, token, ttl: *ttl, within };
        let reclaimed = match within {
            Some(within) => send_within(client, command, began.after(*within)).await?,
            None => None,
        };
        let answer = match reclaimed {
            Some((answer, elapsed)) => match validity_in(&answer)? {
                // An extension without `WITHIN` either has the whole ttl, or gets an error that explains the cut.
                Some(validity) if seems_cut(*ttl, validity, elapsed) => extend_fully(client, lock, token, *ttl).await?,
                _ => answer,
            },
            None => holder.send(client, command(None)).await?,
        };
        validity_in(&answer)?.map(locked_for).ok_or_else(not_held)
    })
}

/// Returns the validity in a reply to `REXTEND`, or `None` if the token does not hold the lock.
fn validity_in(reply: &Value) -> Result<Option<Duration>, Failure> {
    match reply {
        Value::Int(millis) => Ok(Some(Duration::from_millis(millis.unsigned_abs()))),
        Value::Nil => Ok(None),
        _ => Err(Failure::Unavailable("unexpected reply to REXTEND".to_owned())),
    }
}

fn locked_for(validity: Duration) -> String {
    format!("locked for {}", proxy::duration(u64::try_from(validity.as_millis()).unwrap_or(u64::MAX)))
}

/// Retries an extension with `WITHIN` until the validity ends at `until`. Returns the reply and the time that its request
/// took, or `None` if only a plain extension can tell whether the lock is held.
async fn send_within<'a>(
    client: &mut LockClient,
    command: impl Fn(Option<Moment>) -> Command<'a>,
    until: Moment,
) -> Result<Option<(Value, Duration)>, Failure> {
    loop {
        let sent_at = now();
        if until.since(sent_at).as_millis() == 0 {
            return Ok(None);
        }
        // The rest of the validity is left for other proxies, in case this one hangs.
        let within = until.min(now().after(RUN_STEP_TIMEOUT / 2));
        match client.send(command(Some(within)), RUN_STEP_TIMEOUT).await {
            // A reclaim counts only within the previous validity.
            Ok(answer) => return Ok((now() < until).then_some((answer, now().since(sent_at)))),
            Err(error) => match client.fail_over(&error, until.since(now()).min(RUN_STEP_TIMEOUT / 2)).await {
                Err(Error::Unavailable(_)) => return Ok(None),
                other => other?,
            },
        }
    }
}

/// Runs `redlock-proxy unlock`: releases a held lock.
pub(in crate::cli) fn unlock(UnlockArgs { holder }: &UnlockArgs) -> ExitCode {
    holder.run("unlock", async |client| {
        let release = Command::Unlock { lock: &Lock::new(&holder.key), token: &holder.token()? };
        match holder.send(client, release).await? {
            Value::Int(0) => Err(not_held()),
            Value::Int(_) => Ok("released".to_owned()),
            _ => Err(Failure::Unavailable("unexpected reply to RUNLOCK".to_owned())),
        }
    })
}

fn not_held() -> Failure {
    Failure::Lost(
        "this token does not hold the lock: the lock was released or has expired, or the token is wrong".to_owned(),
    )
}

impl HolderArgs {
    fn run(
        &self,
        name: &'static str,
        action: impl AsyncFnOnce(&mut LockClient) -> Result<String, Failure>,
    ) -> ExitCode {
        let Self { key, source, verbose, .. } = self;
        Step::new(name, key, source, *verbose, 0).run(async |client| {
            if self.wait.is_some() {
                client.redials_until = None;
            }
            action(client).await
        })
    }

    /// Returns the token from the argument or the environment.
    fn token(&self) -> Result<String, Failure> {
        let given = self.token.clone().or_else(|| std::env::var(TOKEN_VARIABLE).ok()).unwrap_or_default();
        token_in(&given).map(str::to_owned).ok_or_else(|| {
            let remedy = "pass what `lock` printed, after the lock's name or in";
            Failure::Invalid(format!("the token is missing (is a variable unset?): {remedy} {TOKEN_VARIABLE}"))
        })
    }

    /// Sends `command` until a proxy decides it. Retries for up to `--wait`, or else for as long as a balancer needs.
    async fn send(&self, client: &mut LockClient, command: Command<'_>) -> Result<Value, Failure> {
        // Two connections share the timeout, since a balancer may send the first to a frozen proxy.
        if client.redials_until.is_some() && client.proxies.count() == 1 {
            while let Err(error) = probe(client, RUN_STEP_TIMEOUT / 2).await {
                client.fail_over(&error, Duration::ZERO).await?;
            }
        }
        Ok(client.request(command, RUN_STEP_TIMEOUT, now().after(self.wait.unwrap_or_default())).await?)
    }
}

/// One call of `lock`, `extend`, `unlock` or `inspect`: what is needed to connect, and to report the outcome.
pub(super) struct Step<'a> {
    name: &'static str,
    key: &'a str,
    source: &'a SourceArgs,
    verbose: bool,
    /// The exit status if another client holds the lock.
    conflict_status: u8,
    /// A granted lock and its token, until that has been printed.
    unprinted: Cell<Option<(Lock, String)>>,
}

impl<'a> Step<'a> {
    pub(super) fn new(
        name: &'static str,
        key: &'a str,
        source: &'a SourceArgs,
        verbose: bool,
        conflict_status: u8,
    ) -> Self {
        Self { name, key, source, verbose, conflict_status, unprinted: Cell::default() }
    }

    /// Calls `action` with a client, and reports its outcome. On success, `action` returns the text for `--verbose`.
    pub(super) fn run(&self, action: impl AsyncFnOnce(&mut LockClient) -> Result<String, Failure>) -> ExitCode {
        if self.key.is_empty() {
            log(format_args!("redlock-proxy {}: the lock's name is empty (is a variable unset?)", self.name));
            return Exit::Usage.into();
        }
        if let Err(problems) = check_config(self.source) {
            log(problems);
            return Exit::Configuration.into();
        }
        let end = tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
            let end = runtime.block_on(self.perform(action));
            // Do not wait for a DNS lookup that may still be running, since it has no timeout.
            runtime.shutdown_background();
            end
        });
        match end.unwrap_or_else(|error| self.report(Err(Failure::Unavailable(error.to_string())))) {
            RunEnd::Status(status) => ExitCode::from(status),
            RunEnd::Signal(signal) => end_by(signal),
        }
    }

    async fn perform(
        &self,
        action: impl AsyncFnOnce(&mut LockClient) -> Result<String, Failure>,
    ) -> io::Result<RunEnd> {
        let mut signals = CommandSignals::listen()?;
        forward_notices(|text| log(format_args!("redlock-proxy: {text}")));
        let (mut client, embedded) = match open(self.source).await {
            Ok(opened) => opened,
            Err(failure) => return Ok(self.report(Err(failure))),
        };
        let end = tokio::select! {
            biased;
            outcome = action(&mut client) => self.report(outcome),
            signal = terminating_signal(&mut signals) => RunEnd::Signal(signal),
        };
        // Without its token, the lock could only expire.
        if let Some((lock, token)) = self.unprinted.take() {
            let _ = client.request(Command::Unlock { lock: &lock, token: &token }, RUN_STEP_TIMEOUT, now()).await;
        }
        // Closing the connection withdraws a grant in flight, which an in-process proxy finishes before it stops.
        drop(client);
        if let Some(embedded) = embedded {
            embedded.stop().await;
        }
        Ok(end)
    }

    /// Prints the outcome, and returns the exit status for it.
    fn report(&self, outcome: Result<String, Failure>) -> RunEnd {
        let (text, end) = match outcome {
            Ok(_) if !self.verbose => return Exit::Done.into(),
            Ok(text) => (text, Exit::Done.into()),
            Err(Failure::Refused(text) | Failure::Done(text)) => (text, RunEnd::Status(self.conflict_status)),
            Err(Failure::Lost(text)) => (text, LOST),
            Err(Failure::Unavailable(text)) => (text, Exit::Unavailable.into()),
            Err(Failure::Invalid(text)) => (text, Exit::Usage.into()),
        };
        if !text.is_empty() {
            print_message(self.name, self.key, &text);
        }
        end
    }
}

/// Waits for a signal that ends this process, and returns its number.
async fn terminating_signal(signals: &mut CommandSignals) -> i32 {
    loop {
        match signals.next().await {
            Received::Signal { signal, .. } if is_terminating(signal) => return signal.as_raw(),
            Received::Signal { signal: rustix::process::Signal::TSTP, .. } => stop_this_process(),
            Received::Signal { .. } | Received::Child => {}
        }
    }
}
