//! The keeper: the child process of `run` that acquires the lock, runs the command, and renews and releases the lock.
//!
//! It is a separate process in its own process group, so renewals continue when `run` and the command are suspended (by
//! Ctrl-Z or a debugger): a suspended command still holds its lock when it resumes. The keeper also outlives a `run`
//! that is killed. It then kills the command's remaining processes, and only afterwards gives up the lock. It exits
//! once the command has ended and the lock has been given up.
//!
//! The two processes exchange one-line messages (`Order` and `Report`) over a socket that is the keeper's standard
//! input and output. `run` first sends its standard streams, for the command to use, and then its own command line.
//! That way the options are defined only once, and no password appears in the process list that was not already there.
//!
//! # Timing
//!
//! Times count from when the last successful request was sent. After a long wait, `run` renews the lock before it
//! starts the job.
//!
//! - The renewal comes after a third of the ttl, or halfway to SIGTERM or through a cut validity if that is sooner.
//! - Retries go to each proxy at least 24 times per ttl, and per minute. A late reply to any of them counts. A proxy that
//!   confirms receipt, and is waiting for its primaries, gets half of the remaining time, at most a minute.
//! - SIGTERM comes `--grace` before SIGKILL.
//! - SIGKILL comes 200 ms before the validity ends, or a tenth of the ttl if that is less.
//!
//! A reply has the validity that is left, so slow primaries shorten it by their delay. `run` keeps its lock while that
//! delay is below 5 s, and below a third of the time to SIGTERM.
//!
//! A waiting `run` probes its proxy on a second connection, also through a balancer, and leaves a failed one within a
//! third of the ttl, at most 10 s.

use std::ffi::OsString;
use std::io;
use std::io::{BufRead, IoSlice, IoSliceMut, IsTerminal as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::Parser as _;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use redlock_proxy_client::protocol::{JobTimes, Moment};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use rustix::process::{Pid, Signal};
use tokio::signal::unix::Signal as Listener;
use tokio::sync::{mpsc, oneshot};

use super::acquire::Request;
use super::client::{Failure, LockClient, now, open};
use super::command::CommandSetup;
use super::job::Job;
use super::nesting::enter;
use super::options::RunArgs;
use super::renewal::KeptLock;
use super::signals::ignore_termination;
use super::{LOST, RunEnd};
use crate::cli::Exit;
use crate::cli::args::{Arguments, Command};
use crate::limits::RUN_ORDERS;
use crate::telemetry::forward_notices;

/// The entry point of the keeper. Reads the standard streams, the command line and then the orders of `run` from the
/// socket that is its standard input.
pub(in crate::cli) fn keep() -> Exit {
    let Ok(streams) = receive_streams(std::io::stdin()) else { return Exit::Usage };
    let mut first = String::new();
    if std::io::stdin().lock().read_line(&mut first).is_err() {
        return Exit::Usage;
    }
    let arguments = decode_arguments(first.trim_end_matches('\n'));
    let Ok(Arguments { command: Some(Command::Run(run)), .. }) = Arguments::try_parse_from(arguments) else {
        return Exit::Usage;
    };
    let Ok(times) = run.times() else { return Exit::Usage };
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            runtime.block_on(Keeper::new(run, times).run(streams));
            // Do not wait for a thread that may still be blocked reading orders.
            runtime.shutdown_background();
            Exit::Done
        }
        Err(_) => Exit::Unavailable,
    }
}

struct Keeper {
    run: RunArgs,
    times: JobTimes,
    orders: mpsc::Receiver<Order>,
    reports: mpsc::UnboundedSender<Report>,
    /// Completes when the background thread that sends status messages to the parent `run` process has written all of
    /// them.
    written: oneshot::Receiver<()>,
}

impl Keeper {
    fn new(run: RunArgs, times: JobTimes) -> Self {
        let (reports, written) = write_reports();
        Self { run, times, orders: read_orders(), reports, written }
    }

    /// The main task of the child process of `redlock-proxy run`: acquires the lock, runs the user's command, releases
    /// the lock, and flushes its status messages to the parent. `streams` become the command's standard streams.
    async fn run(mut self, streams: [OwnedFd; 3]) {
        // A service manager signals all processes of a service, but the keeper must keep running until the command has
        // ended.
        let terminate = ignore_termination();
        if let Err(report) = self.serve(streams, terminate).await {
            self.report(report);
        }
        // Flush the reports before exiting. The write fails rather than blocks if `run` has exited.
        drop(self.reports);
        let _ = self.written.await;
    }

    /// Acquires the lock, runs the user's command and gives the lock up. `terminate` receives this process's SIGTERM.
    /// If no client can be created, the error is the report that tells the parent process why.
    async fn serve(&mut self, streams: [OwnedFd; 3], terminate: Option<Listener>) -> Result<(), Report> {
        // The logger is never dropped, and must not keep the channel open.
        let reports = self.reports.downgrade();
        forward_notices(move |text| _ = reports.upgrade().map(|reports| reports.send(Report::Notice { text })));
        let (client, embedded) = open(&self.run.source).await?;
        if let Err(failure) = Box::pin(self.hold(client, streams, terminate)).await {
            self.report(failure.into());
        }
        // A failed request also has withdrawals and notices to deliver.
        if let Some(embedded) = embedded {
            embedded.stop().await;
        }
        self.report(Report::Released);
        Ok(())
    }

    async fn hold(
        &mut self,
        mut client: LockClient,
        streams: [OwnedFd; 3],
        terminate: Option<Listener>,
    ) -> Result<(), Failure> {
        let names_holder = self.run.verbose || streams[2].is_terminal();
        let request = Request {
            key: &self.run.key,
            times: self.times,
            options: &self.run.request,
            takes_over: false,
            names_holder,
            is_direct: self.run.source.is_direct(),
        };
        let notify = |text| _ = self.reports.send(Report::Notice { text });
        let mut lock = KeptLock::new(self.reports.clone());
        tokio::select! {
            biased;
            // `run` exited before the lock was acquired. Closing the connection withdraws any grant in flight.
            _ = self.orders.recv() => return Ok(()),
            entered = enter(&mut client, &request, self.run.inherit_permit, &mut lock, notify) => entered?,
        }

        // Read the clock before `run` learns of the lock, so that the hold never ends later here than it does in `run`.
        let held_since = now();
        self.report(Report::Held { until: lock.until() });

        if let Some(Order::Start { group }) = lock.renew_during(self.orders.recv()).await {
            let report = self.work(&mut lock, CommandSetup { streams, group }, held_since).await;
            self.report(report);
        }
        lock.release_turn().await;

        // `run` may want to keep the lock for longer than the command.
        while !matches!(lock.renew_during(self.orders.recv()).await, Some(Order::Release) | None) {}
        lock.release(terminate).await;
        Ok(())
    }

    /// Runs the user's command until it and all its descendants have exited, and returns the outcome.
    async fn work(&mut self, lock: &mut KeptLock, setup: CommandSetup, held_since: Moment) -> Report {
        if !lock.start_job() {
            let text = format!("the lock cannot be kept, not starting the command: {}", lock.error());
            self.report(Report::Notice { text });
            return Report::Ended(LOST);
        }
        match Job::start(&self.run, setup, lock, &mut self.orders, &self.reports) {
            Ok(job) => Report::Ended(job.follow(held_since).await),
            Err(error) => Report::Unavailable { reason: error.to_string() },
        }
    }

    fn report(&self, report: Report) {
        // The channel is closed once `run` is gone.
        let _ = self.reports.send(report);
    }
}

/// Spawns a thread that reads the parent `run` process's instructions from standard input, and returns the channel on
/// which they arrive. The channel closes at EOF.
fn read_orders() -> mpsc::Receiver<Order> {
    let (sender, orders) = mpsc::channel(RUN_ORDERS);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if Order::decode(&line).is_some_and(|order| sender.blocking_send(order).is_err()) {
                return;
            }
        }
    });
    orders
}

/// Spawns a thread that writes reports to standard output, which is a socket to the parent `run` process. A suspended
/// parent does not read them, and a blocked write must not hold up lock renewals. Returns the sender for reports, and a
/// receiver that completes when the thread has finished.
fn write_reports() -> (mpsc::UnboundedSender<Report>, oneshot::Receiver<()>) {
    #[expect(clippy::disallowed_methods, reason = "grows by only one short report per renewal while `run` is stopped")]
    let (reports, mut queue) = mpsc::unbounded_channel::<Report>();
    let (written, all_written) = oneshot::channel();
    std::thread::spawn(move || {
        let mut output = std::io::stdout().lock();
        while let Some(report) = queue.blocking_recv() {
            if output.write_all(report.encode().as_bytes()).and_then(|()| output.flush()).is_err() {
                break;
            }
        }
        drop(written);
    });
    (reports, all_written)
}

/// Returns the arguments that start this executable as the keeper.
pub(super) fn arguments() -> [OsString; 1] {
    ["keep-lock".into()]
}

/// A message from `run` to the keeper.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// Start the user's command in the process group `group`, or in a new group if that is `None`.
    Start { group: Option<Pid> },
    /// Forward this signal to the user's command. `from_terminal` is true if the terminal sent it, so that the whole
    /// process group of `run` has already received it.
    Signal { signal: Signal, from_terminal: bool },
    /// Tells the keeper that the lock is no longer needed.
    Release,
}

/// A message from the keeper to `run`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Report {
    /// The lock was acquired, and is guaranteed to be valid until this time.
    Held { until: Moment },
    /// The lock was renewed, and is now guaranteed to be valid until this time.
    Renewed { until: Moment },
    /// A renewal of the lock failed for this reason, and will be retried.
    RenewalFailed { reason: String },
    /// The lock that `redlock-proxy run` held is lost: it has expired, was released, or has another holder.
    Lost,
    /// Another client holds the lock, and the time to wait for it is up. The text names the holder, if known.
    Refused { text: String },
    /// No proxy could serve the request for the lock, or the command could not be started.
    Unavailable { reason: String },
    /// The request is invalid: a proxy address is malformed, or the proxy rejects the key or the durations.
    Invalid { reason: String },
    /// A message that `run` must show to the user.
    Notice { text: String },
    /// The user's command has been started as this process.
    Started { process: Pid },
    /// The user's command was suspended by a job control signal, such as Ctrl-Z.
    Stopped,
    /// The user's command has exited, but some of its descendants are still running.
    CommandExited,
    /// The user's command and all its descendants have exited. The lock has not been released yet.
    Ended(RunEnd),
    /// The parent `redlock-proxy run` process may exit, because the lock has been released, has been extended to the
    /// end of `--hold`, or is left to expire.
    Released,
}

impl From<Failure> for Report {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(text) => Self::Refused { text },
            Failure::Invalid(reason) => Self::Invalid { reason },
            Failure::Lost(reason) | Failure::Unavailable(reason) => Self::Unavailable { reason },
        }
    }
}

impl Order {
    pub(super) fn encode(self) -> String {
        match self {
            Self::Start { group } => format!("start {}\n", group.map_or(0, |group| group.as_raw_nonzero().get())),
            Self::Signal { signal, from_terminal } => {
                format!("signal {} {}\n", signal.as_raw(), u8::from(from_terminal))
            }
            Self::Release => "release\n".to_owned(),
        }
    }

    pub(super) fn decode(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["start", group] => Some(Self::Start { group: Pid::from_raw(group.parse().ok()?) }),
            ["signal", signal, terminal] => Some(Self::Signal {
                signal: Signal::from_named_raw(signal.parse().ok()?)?,
                from_terminal: terminal == "1",
            }),
            ["release"] => Some(Self::Release),
            _ => None,
        }
    }
}

impl Report {
    pub(super) fn encode(&self) -> String {
        let text = |name: &str, text: &str| format!("{name} {}\n", escaped(text.as_bytes()));
        match self {
            Self::Held { until } => format!("held {}\n", until.as_micros()),
            Self::Renewed { until } => format!("renewed {}\n", until.as_micros()),
            Self::RenewalFailed { reason } => text("troubled", reason),
            Self::Lost => "lost\n".to_owned(),
            Self::Refused { text: refusal } => text("refused", refusal),
            Self::Unavailable { reason } => text("unavailable", reason),
            Self::Invalid { reason } => text("wrong", reason),
            Self::Notice { text: notice } => text("notice", notice),
            Self::Started { process } => format!("started {}\n", process.as_raw_nonzero()),
            Self::Stopped => "stopped\n".to_owned(),
            Self::CommandExited => "left\n".to_owned(),
            Self::Ended(RunEnd::Status(status)) => format!("ended status {status}\n"),
            Self::Ended(RunEnd::Signal(signal)) => format!("ended signal {signal}\n"),
            Self::Released => "released\n".to_owned(),
        }
    }

    pub(super) fn decode(line: &str) -> Option<Self> {
        let moment = |text: &str| text.parse().ok().map(Moment::from_micros);
        let text = |text: &str| String::from_utf8_lossy(&unescaped(text)).into_owned();
        let words: Vec<&str> = line.split(' ').collect();
        Some(match words[..] {
            ["held", until] => Self::Held { until: moment(until)? },
            ["renewed", until] => Self::Renewed { until: moment(until)? },
            ["troubled", reason] => Self::RenewalFailed { reason: text(reason) },
            ["lost"] => Self::Lost,
            ["refused", refusal] => Self::Refused { text: text(refusal) },
            ["unavailable", reason] => Self::Unavailable { reason: text(reason) },
            ["wrong", reason] => Self::Invalid { reason: text(reason) },
            ["notice", notice] => Self::Notice { text: text(notice) },
            ["started", process] => Self::Started { process: Pid::from_raw(process.parse().ok()?)? },
            ["stopped"] => Self::Stopped,
            ["left"] => Self::CommandExited,
            ["ended", "status", status] => Self::Ended(RunEnd::Status(status.parse().ok()?)),
            ["ended", "signal", signal] => Self::Ended(RunEnd::Signal(signal.parse().ok()?)),
            ["released"] => Self::Released,
            _ => return None,
        })
    }
}

/// Sends this process's standard input, output and error over a Unix socket (`SCM_RIGHTS`).
pub(super) fn send_streams(socket: impl AsFd) -> io::Result<()> {
    let (input, output, errors) = (io::stdin(), io::stdout(), io::stderr());
    let streams = [input.as_fd(), output.as_fd(), errors.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&streams));
    sendmsg(socket, &[IoSlice::new(b"\n")], &mut control, SendFlags::empty())?;
    Ok(())
}

/// Receives the descriptors sent by [`send_streams`], and marks them close-on-exec so that children do not inherit them
/// by accident.
pub(super) fn receive_streams(socket: impl AsFd) -> io::Result<[OwnedFd; 3]> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;
    let mut streams = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            streams.extend(received);
        }
    }
    for stream in &streams {
        fcntl_setfd(stream, FdFlags::CLOEXEC)?;
    }
    streams.try_into().map_err(|_| io::Error::other("three streams were expected"))
}

/// Encodes a command line as a single line of text.
pub(super) fn encode_arguments(arguments: impl IntoIterator<Item = OsString>) -> String {
    let words: Vec<String> = arguments.into_iter().map(|word| format!("={}", escaped(word.as_bytes()))).collect();
    words.join(" ") + "\n"
}

/// Decodes a line produced by `encode_arguments`.
pub(super) fn decode_arguments(line: &str) -> Vec<OsString> {
    line.split(' ').map(|word| OsString::from_vec(unescaped(word.strip_prefix('=').unwrap_or(word)))).collect()
}

fn escaped(bytes: &[u8]) -> String {
    percent_encode(bytes, NON_ALPHANUMERIC).to_string()
}

fn unescaped(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

#[cfg(test)]
mod tests;
