//! `redlock-proxy run KEY -- COMMAND`: runs a command while holding a lock, so that it runs on one host at a time.
//!
//! Two processes share the work. `run` is the one that the user started: it forwards signals, stops when the command
//! stops, and exits with the command's status. Its child, the [`keeper`], holds the lock and is the parent of the
//! command and the subreaper of all its descendants ([`command`]). So the lock is renewed, and the command is
//! terminated on time, even if `run` is suspended at a terminal or killed.
//!
//! Either process can kill the command without the other. Normally the keeper does; `run` does if the keeper has died
//! or stalled. So the command never runs past the lock's validity, unless both processes are suspended and the command
//! is not. Storage that must be safe even then needs a fencing token.
//!
//! The subcommands `lock`, `extend`, `unlock` ([`steps`]) and `inspect` share the options, the client and the exit
//! statuses of `run`.

mod acquire;
mod client;
mod command;
mod done;
mod embedded;
mod holder;
mod inspect;
mod job;
mod keeper;
mod last;
mod liveness;
mod long_ttl;
mod nesting;
mod options;
mod period;
mod processes;
mod record;
mod renewal;
mod signals;
mod steps;

use std::fs::File;
use std::io;
use std::io::IsTerminal as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use redlock_core::backoff::Backoff;
use redlock_proxy_client::protocol::{JobTimes, Moment};
use rustix::process::{Pid, Signal, WaitOptions, getpgrp, getpid, kill_process, wait};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{sleep, timeout};

use self::command::signal_with_group;
pub use self::inspect::InspectArgs;
pub(super) use self::inspect::inspect;
pub(super) use self::keeper::keep;
use self::keeper::{Order, Report, encode_arguments, send_streams};
pub use self::options::RunArgs;
use self::processes::{descendants, processes};
use self::signals::{CommandSignals, Received, is_terminating};
pub use self::steps::{ExtendArgs, LockArgs, UnlockArgs};
pub(super) use self::steps::{extend, lock, unlock};
use super::args::ExecArgs;
use super::{Exit, exec, log};
use crate::limits::{RUN_CATCH_UP, RUN_POLL_INTERVAL, RUN_RELEASE_TIMEOUT};

/// How the `redlock-proxy run` process exits: with a status code or by a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunEnd {
    Status(u8),
    /// `run` kills itself with this signal, because the signal killed the user's command, or arrived before the command
    /// had started.
    Signal(i32),
}

/// The exit status of `redlock-proxy run` when it terminated the user's command because the lock was lost
/// (`EX_SOFTWARE`).
const LOST: RunEnd = RunEnd::Status(70);
/// The exit status of `redlock-proxy run` when it terminated the user's command after `--timeout`. The `timeout`
/// utility uses the same status.
const TIMED_OUT: RunEnd = RunEnd::Status(124);

impl From<Exit> for RunEnd {
    fn from(exit: Exit) -> Self {
        Self::Status(exit as u8)
    }
}

/// Runs `redlock-proxy run`, which executes the user's command while holding a lock. Must be called on the main thread,
/// because a parent-death signal is tied to the thread that started the child: see [`super::exec`].
pub(super) fn run(run: &RunArgs) -> ExitCode {
    let line: Vec<_> = std::env::args_os().collect();
    let times = match run.check_key(&line).and_then(|()| run.times()) {
        Ok(times) => times,
        Err(reason) => {
            log(format_args!("redlock-proxy run: {reason}"));
            return Exit::Usage.into();
        }
    };
    if let Err(problems) = embedded::check_config(&run.source) {
        log(problems);
        return Exit::Configuration.into();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let end = runtime.and_then(|runtime| runtime.block_on(supervise(run, times)));
    match end {
        Ok(RunEnd::Status(status)) => ExitCode::from(status),
        Ok(RunEnd::Signal(signal)) => end_by(signal),
        Err(error) => {
            log(format_args!("redlock-proxy run: {error}"));
            Exit::Unavailable.into()
        }
    }
}

/// Prints a status message, but only with `--verbose` or on a terminal: cron should not send mail because a lock was
/// taken.
fn print_status(run: &RunArgs, text: &str) {
    if run.verbose || io::stderr().is_terminal() {
        print_error(run, text);
    }
}

fn print_error(run: &RunArgs, text: &str) {
    print_message("run", &run.key, text);
}

/// Prints a message of `subcommand` about the lock `key` to stderr.
fn print_message(subcommand: &str, key: &str, text: &str) {
    // Strip control characters, so that a key or a reply cannot break the line.
    let line: String = format!("{key}: {text}").chars().filter(|c| !c.is_control()).collect();
    log(format_args!("redlock-proxy {subcommand}: {line}"));
}

async fn supervise(run: &RunArgs, times: JobTimes) -> io::Result<RunEnd> {
    let mut signals = CommandSignals::listen()?;
    let waiting = match run.waiting_file.as_deref().map(WaitingFile::create).transpose() {
        Ok(waiting) => waiting,
        Err(error) => {
            print_error(run, &format!("--waiting-file: {error}"));
            return Ok(Exit::Usage.into());
        }
    };
    let mut keeper = KeeperProcess::start().await?;
    let acquired = await_lock(run, &mut keeper, &mut signals).await;
    drop(waiting);
    let until = match acquired {
        Ok(until) => until,
        Err(end) => {
            keeper.abandon().await;
            return Ok(end);
        }
    };
    // Check for a controlling terminal, since the standard streams may be redirected.
    let has_terminal = File::open("/dev/tty").is_ok();
    keeper.send(Order::Start { group: has_terminal.then(getpgrp) }).await;

    let mut supervision = Supervision {
        run,
        times,
        has_terminal,
        until,
        keeper,
        signals,
        command: None,
        has_command_ended: false,
        has_notice: false,
    };
    let end = supervision.follow().await;
    supervision.keeper.await_release().await;
    Ok(end)
}

/// Waits until the keeper has the lock, and returns the end of its validity. The error is how `run` must exit instead.
async fn await_lock(run: &RunArgs, keeper: &mut KeeperProcess, signals: &mut CommandSignals) -> Result<Moment, RunEnd> {
    loop {
        tokio::select! {
            event = signals.next() => match event {
                Received::Signal { signal, .. } if is_terminating(signal) => break Err(RunEnd::Signal(signal.as_raw())),
                Received::Signal { signal: Signal::TSTP, .. } => stop_this_process(),
                Received::Signal { .. } => {}
                Received::Child => reap(),
            },
            report = keeper.next() => match report {
                Some(Report::Held { until }) => break Ok(until),
                Some(Report::Notice { text }) => print_error(run, &text),
                Some(Report::Refused { text }) => {
                    let needs_own = run.request.permits.is_some() && !run.inherit_permit;
                    let advice = nesting::permit_advice(&run.key).filter(|_| needs_own);
                    // A job that has waited in vain is a failure, which somebody must be able to explain.
                    let print = if run.request.waits() { print_error } else { print_status };
                    print(run, &advice.map_or(text.clone(), |advice| format!("{text}; {advice}")));
                    break Err(RunEnd::Status(run.request.conflict_exit_code));
                }
                Some(Report::Done { text }) => {
                    print_status(run, &text);
                    break Err(RunEnd::Status(run.request.conflict_exit_code));
                }
                Some(Report::Invalid { reason }) => {
                    print_error(run, &reason);
                    break Err(Exit::Usage.into());
                }
                Some(Report::Unavailable { reason }) => {
                    print_error(run, &reason);
                    break Err(Exit::Unavailable.into());
                }
                Some(_) => {}
                None => {
                    log("redlock-proxy run: the process that renews the lock has exited");
                    break Err(Exit::Unavailable.into());
                }
            },
        }
    }
}

/// The file named by `--waiting-file`, which exists while `run` waits for the lock, for readiness probes. It is removed
/// on drop.
struct WaitingFile<'a>(&'a Path);

impl<'a> WaitingFile<'a> {
    fn create(path: &'a Path) -> io::Result<Self> {
        File::create(path)?;
        Ok(Self(path))
    }
}

impl Drop for WaitingFile<'_> {
    fn drop(&mut self) {
        // Another process may have removed it already.
        let _ = std::fs::remove_file(self.0);
    }
}

/// The state of `redlock-proxy run` while the user's command is running. The command's parent is the keeper.
struct Supervision<'a> {
    run: &'a RunArgs,
    times: JobTimes,
    has_terminal: bool,
    /// The time until which the lock is known to be held, according to its latest renewal.
    until: Moment,
    keeper: KeeperProcess,
    signals: CommandSignals,
    /// The command's process, until it has exited or been killed, after which its ID may be reused.
    command: Option<Pid>,
    /// Whether the user's command has exited, although some of its descendants are still running.
    has_command_ended: bool,
    /// Whether `run` has already printed a message to the user, such as why the command is being terminated. If so, it
    /// does not also report that the keeper is unresponsive.
    has_notice: bool,
}

impl Supervision<'_> {
    /// Forwards signals to the keeper and handles its reports, until the command and all its descendants have exited.
    /// Returns how `run` must exit.
    async fn follow(&mut self) -> RunEnd {
        // This process may have been suspended while the lock was renewed, so allow time to read reports before killing
        // anything.
        let first_backoff = Backoff::between(RUN_CATCH_UP, RUN_POLL_INTERVAL);
        let mut backoff = first_backoff.clone();
        let mut kill_at = None;
        loop {
            let now = Moment::now();
            // This deadline is only a fallback: the keeper kills the command earlier. The time for reports precedes it,
            // since a short ttl has a smaller margin than that.
            let left = self.until.before(self.times.margin() / 2 + RUN_CATCH_UP).since(now);
            let mut wake = now.after(left.min(RUN_POLL_INTERVAL));
            if left.is_zero() || self.keeper.has_ended {
                wake = *kill_at.get_or_insert_with(|| now.after(backoff.next_delay()));
                if now >= wake {
                    // Kill first: the message may block on a full pipe.
                    let has_survivors = self.kill_remaining();
                    if !self.has_notice {
                        self.report_keeper_failure("is unresponsive");
                    }
                    if !has_survivors {
                        return LOST;
                    }
                    // Back off: a process may belong to another user, or be stuck in the kernel.
                    wake = now.after(backoff.next_delay());
                    kill_at = Some(wake);
                }
            } else {
                backoff = first_backoff.clone();
                kill_at = None;
            }
            tokio::select! {
                biased;
                report = self.keeper.next(), if !self.keeper.has_ended => match report {
                    Some(report) => if let Some(end) = self.note(report) { return end },
                    None => self.report_keeper_failure("has exited"),
                },
                event = self.signals.next() => self.forward_signal(event).await,
                () = sleep(wake.since(now)) => {}
            }
        }
    }

    fn report_keeper_failure(&mut self, reason: &str) {
        let text = format!("the lock cannot be kept, ending the command: the process that renews the lock {reason}");
        self.note(Report::Notice { text });
    }

    async fn forward_signal(&mut self, event: Received) {
        let Received::Signal { signal, sender } = event else { return reap() };
        if self.has_command_ended && signal == Signal::TSTP {
            // `run` normally stops when the command does, but the command has already exited.
            return stop_this_process();
        }
        self.keeper.send(Order::Signal { signal, sender }).await;
    }

    /// Handles a report from the keeper. Returns how `run` must exit if the command and its descendants have exited or
    /// the command could not be started, and otherwise `None`.
    fn note(&mut self, report: Report) -> Option<RunEnd> {
        match report {
            Report::Renewed { until } => self.until = self.until.max(until),
            Report::RenewalFailed { reason } => {
                print_status(self.run, &format!("cannot renew the lock, trying again: {reason}"));
            }
            Report::Notice { text } => {
                self.has_notice = true;
                print_error(self.run, &text);
            }
            Report::Started { process } => self.command = Some(process),
            Report::CommandExited => {
                self.command = None;
                self.has_command_ended = true;
            }
            // Stop as well, so that the shell that runs this process in the foreground shows its prompt.
            Report::Stopped if self.has_terminal => stop_this_process(),
            Report::Ended(end) => return Some(end),
            Report::Unavailable { reason } => {
                print_error(self.run, &format!("cannot start the command: {reason}"));
                return Some(Exit::Unavailable.into());
            }
            _ => {}
        }
        None
    }

    /// Sends SIGKILL to the command and its descendants. This is the fallback for when the keeper has died or stalled.
    /// Returns whether any of them were still running.
    fn kill_remaining(&mut self) -> bool {
        // Reading the process list can take longer than the lock lasts.
        if let Some(command) = self.command.take() {
            signal_with_group(command, Signal::KILL);
        }

        reap();
        // If the keeper has died, its children have been reparented to this process.
        let keeper = self.keeper.process;
        let mut left = descendants(&processes(), getpid(), |process| self.keeper.preexisting.contains(&process.id));
        left.retain(|process| process.id != keeper && !process.has_ended);
        for process in &left {
            // This fails if the process has exited meanwhile.
            let _ = kill_process(process.id, Signal::KILL);
        }
        !left.is_empty()
    }
}

/// Reaps exited children without blocking: the keeper and, when `run` is PID 1 of a container, any orphans.
fn reap() {
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

fn stop_this_process() {
    // Returns when the shell sends SIGCONT.
    let _ = kill_process(getpid(), Signal::STOP);
}

/// The handle through which `run` talks to the keeper.
struct KeeperProcess {
    process: Pid,
    orders: OwnedWriteHalf,
    reports: Lines<BufReader<OwnedReadHalf>>,
    /// Descendants that this process already had before it started the keeper process. They are not part of the user's
    /// command and must not be killed. They exist if a shell with children started `run` with `exec`.
    preexisting: Vec<Pid>,
    has_ended: bool,
}

impl KeeperProcess {
    async fn start() -> io::Result<Self> {
        // Become a subreaper, to inherit the command's descendants if the keeper dies.
        command::adopt_orphans()?;
        let has_children = !matches!(wait(WaitOptions::NOHANG), Err(rustix::io::Errno::CHILD));
        let preexisting = if has_children { descendants(&processes(), getpid(), |_| false) } else { Vec::new() };
        let (own, its) = UnixStream::pair()?;
        // The keeper does not inherit our standard streams. It receives them over the socket and closes them with the
        // command, so that a reader of our output sees EOF.
        let mut command = exec::this_program()?;
        command
            .args(keeper::arguments())
            .process_group(0)
            .stdin(OwnedFd::from(its.try_clone()?))
            .stdout(OwnedFd::from(its))
            .stderr(Stdio::null());
        let process = command::id_of(&command.spawn()?)?;
        drop(command);
        send_streams(&own)?;
        own.set_nonblocking(true)?;
        let (reports, mut orders) = tokio::net::UnixStream::from_std(own)?.into_split();
        orders.write_all(encode_arguments(std::env::args_os()).as_bytes()).await?;
        let preexisting = preexisting.into_iter().map(|process| process.id).collect();
        Ok(Self { process, orders, reports: BufReader::new(reports).lines(), preexisting, has_ended: false })
    }

    /// Returns the next message from the keeper process, which holds the lock, or `None` once that process has closed
    /// the socket. Cancel safe.
    async fn next(&mut self) -> Option<Report> {
        while let Ok(Some(line)) = self.reports.next_line().await {
            if let Some(report) = Report::decode(&line) {
                return Some(report);
            }
        }
        self.has_ended = true;
        None
    }

    async fn send(&mut self, order: Order) {
        // A dead keeper is detected when reading its reports.
        let _ = self.orders.write_all(order.encode().as_bytes()).await;
    }

    /// Ends the keeper's request for the lock, and gives it time to clean up: in a container, it dies with `run`.
    async fn abandon(mut self) {
        // The keeper may have exited already.
        let _ = self.orders.shutdown().await;
        self.await_release().await;
    }

    /// Waits up to `RUN_RELEASE_TIMEOUT` for the release. A keeper that needs longer finishes after `run` has exited.
    async fn await_release(&mut self) {
        let released = async { while !matches!(self.next().await, None | Some(Report::Released)) {} };
        let _ = timeout(RUN_RELEASE_TIMEOUT, released).await;
    }
}

/// Ends this process by `signal`, which a calling shell script checks for to detect Ctrl-C.
///
/// The installed handlers would catch the signal, so they are reset by executing the hidden `end-by-signal` subcommand.
fn end_by(signal: i32) -> ExitCode {
    if let Ok(mut program) = exec::this_program() {
        // Returns only when it fails.
        let _ = program.arg("end-by-signal").arg(signal.to_string()).exec();
    }
    status_of(signal)
}

/// Returns the exit status that a shell reports for a program killed by `signal`.
fn status_of(signal: i32) -> ExitCode {
    ExitCode::from(u8::try_from(128 + signal).unwrap_or(u8::MAX))
}

/// The hidden `end-by-signal` subcommand: sends `signal` to this process.
pub(super) fn end_by_signal(signal: i32) -> ExitCode {
    use rustix::process::{Resource, Rlimit, setrlimit};

    // The command may have dumped core; a second dump from this process would be useless.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    if let Some(signal) = Signal::from_named_raw(signal) {
        let _ = kill_process(getpid(), signal);
        // The signal may be delivered slightly later.
        std::thread::sleep(Duration::from_millis(100));
    }
    status_of(signal)
}

/// The hidden `exec-command` subcommand: replaces this process with the user's command of `redlock-proxy run`. Returns
/// only on failure, with the status that a shell would give (126 or 127).
pub(super) fn exec_command(command: &ExecArgs) -> ExitCode {
    let error = exec::exec(command);
    log(format_args!("redlock-proxy run: {}: {error}", command.program().display()));
    ExitCode::from(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 })
}
