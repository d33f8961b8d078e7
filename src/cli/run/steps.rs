//! `redlock-proxy lock`, `extend` and `unlock`: a lock that outlives a process, as between the steps of a CI pipeline or
//! across a reboot.
//!
//! Each subcommand sends one request and exits. Nothing renews the lock in between, and the token that `lock` prints is
//! the only state.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use redis::{Cmd, Value};
use tokio::time::sleep;

use super::acquire::{Request, take};
use super::client::{
    ErrorClass, Failure, LockClient, ProxyAnswer, check_config, classify_error, open, rextend, runlock,
};
use super::options::{RequestArgs, SourceArgs, check_ttl};
use super::signals::{CommandSignals, Received, is_terminating};
use super::{LOST, RunEnd, end_by, print_message, stop_this_process};
use crate::backoff::Backoff;
use crate::cli::args::duration;
use crate::cli::{Exit, proxy};
use crate::entropy::{Entropy, SystemEntropy};
use crate::limits::{RUN_RETRY_FIRST, RUN_STEP_TIMEOUT};

/// The variable from which `extend` and `unlock` take the token if it is not an argument. `run` sets it too.
const TOKEN_VARIABLE: &str = "REDLOCK_TOKEN";

const LOCK_HELP: &str = "\
Nothing renews the lock: it ends after --ttl, unless `extend` or `unlock` is called with the token.

Exit status: 0 when the lock was acquired, 75 when another client holds it, 69 when no proxy answers or no quorum of \
primaries does, 64 when the options are invalid.

Example:
  token=$(redlock-proxy lock --wait 10m --ttl 1m deploy)
  redlock-proxy extend --ttl 1m deploy \"$token\"
  redlock-proxy unlock deploy \"$token\"";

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
    /// How long the lock lasts, at most the proxy's maximum ttl
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
    ttl: Duration,
    #[command(flatten)]
    request: RequestArgs,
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
    /// How long the lock lasts from now, at most the proxy's maximum ttl. A lock is never shortened
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
    ttl: Duration,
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
    /// Retry for up to this long if no proxy or no quorum of primaries answers [default: try each proxy once]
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
    let LockArgs { key, ttl, request: options, verbose, source } = args;
    let step = Step { name: "lock", key, source, verbose: *verbose, conflict_status: options.conflict_exit_code };
    step.run(async |client| {
        check_ttl(*ttl).map_err(Failure::Invalid)?;
        let request = Request { key, ttl: *ttl, options, names_holder: true };
        let held = take(client, &request, |text| print_message("lock", key, &text)).await?;
        let fence = held.fence.map(|fence| format!("{fence}\n")).unwrap_or_default();
        let mut stdout = io::stdout();
        if let Err(error) = write!(stdout, "{}\n{fence}", held.token).and_then(|()| stdout.flush()) {
            // Without its token, the lock could only expire.
            client.ask(&runlock(key, &held.token), RUN_STEP_TIMEOUT).await;
            return Err(Failure::Unavailable(format!("cannot print the token: {error}")));
        }
        let validity = held.until.since(client.now()).as_millis();
        Ok(format!("locked for {}", proxy::duration(u64::try_from(validity).unwrap_or(u64::MAX))))
    })
}

/// Runs `redlock-proxy extend`: makes a held lock last for `--ttl` from now.
pub(in crate::cli) fn extend(ExtendArgs { ttl, holder }: &ExtendArgs) -> ExitCode {
    holder.step("extend").run(async |client| {
        check_ttl(*ttl).map_err(Failure::Invalid)?;
        match holder.send(client, &rextend(&holder.key, &holder.token()?, *ttl)).await? {
            Value::Int(validity) => Ok(format!("locked for {}", proxy::duration(validity.unsigned_abs()))),
            Value::Nil => Err(not_held()),
            _ => Err(Failure::Unavailable("unexpected reply to REXTEND".to_owned())),
        }
    })
}

/// Runs `redlock-proxy unlock`: releases a held lock.
pub(in crate::cli) fn unlock(UnlockArgs { holder }: &UnlockArgs) -> ExitCode {
    holder.step("unlock").run(async |client| {
        match holder.send(client, &runlock(&holder.key, &holder.token()?)).await? {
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
    fn step(&self, name: &'static str) -> Step<'_> {
        Step { name, key: &self.key, source: &self.source, verbose: self.verbose, conflict_status: 0 }
    }

    /// Returns the token from the argument or the environment. It may be the whole output of `lock`, with its line ends
    /// and its fencing token.
    fn token(&self) -> Result<String, Failure> {
        let given = self.token.clone().or_else(|| std::env::var(TOKEN_VARIABLE).ok()).unwrap_or_default();
        let token = given.lines().next().map(str::trim_end).filter(|token| !token.is_empty());
        token.map(str::to_owned).ok_or_else(|| {
            let remedy = "pass what `lock` printed, after the lock's name or in";
            Failure::Invalid(format!("the token is missing (is a variable unset?): {remedy} {TOKEN_VARIABLE}"))
        })
    }

    /// Sends `command` until a proxy decides it. Tries every proxy once, and then retries with backoff for up to
    /// `--wait`.
    async fn send(&self, client: &mut LockClient, command: &Cmd) -> Result<Value, Failure> {
        let deadline = client.now().after(self.wait.unwrap_or_default());
        let mut backoff = Backoff::new(RUN_RETRY_FIRST);
        let mut tries = 0;
        loop {
            let reason = match client.ask(command, RUN_STEP_TIMEOUT).await {
                ProxyAnswer::Value(value) => return Ok(value),
                ProxyAnswer::NoReply(reason) => reason,
                ProxyAnswer::Error(words) => match classify_error(&words) {
                    ErrorClass::Invalid(reason) => return Err(Failure::Invalid(reason)),
                    ErrorClass::Fatal(reason) => return Err(Failure::Unavailable(reason)),
                    ErrorClass::Retry | ErrorClass::WaitAtMost(_) => {
                        client.fail_over();
                        words
                    }
                },
            };
            tries += 1;
            if tries >= client.count() {
                let left = deadline.since(client.now());
                if left.is_zero() {
                    return Err(Failure::Unavailable(reason));
                }
                sleep(backoff.next_with_full_jitter(SystemEntropy.jitter()).min(left)).await;
            }
        }
    }
}

/// One call of `lock`, `extend` or `unlock`: what is needed to connect, and to report the outcome.
struct Step<'a> {
    name: &'static str,
    key: &'a str,
    source: &'a SourceArgs,
    verbose: bool,
    /// The exit status if another client holds the lock.
    conflict_status: u8,
}

impl Step<'_> {
    /// Calls `action` with a client, and reports its outcome. On success, `action` returns the text for `--verbose`.
    fn run(&self, action: impl AsyncFnOnce(&mut LockClient) -> Result<String, Failure>) -> ExitCode {
        if self.key.is_empty() {
            eprintln!("redlock-proxy {}: the lock's name is empty (is a variable unset?)", self.name);
            return Exit::Usage.into();
        }
        if let Err(problems) = check_config(self.source) {
            eprintln!("{problems}");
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
        let (mut client, embedded) = match open(self.source).await {
            Ok(opened) => opened,
            Err(failure) => return Ok(self.report(Err(failure))),
        };
        let end = tokio::select! {
            biased;
            outcome = action(&mut client) => self.report(outcome),
            signal = terminating_signal(&mut signals) => RunEnd::Signal(signal),
        };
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
            Err(Failure::Refused(text)) => (text, RunEnd::Status(self.conflict_status)),
            Err(Failure::Lost(text)) => (text, LOST),
            Err(Failure::Unavailable(text)) => (text, Exit::Unavailable.into()),
            Err(Failure::Invalid(text)) => (text, Exit::Usage.into()),
        };
        print_message(self.name, self.key, &text);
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
