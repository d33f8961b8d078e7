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
use tokio::sync::{mpsc, oneshot};

use super::acquire::Request;
use super::client::{Failure, LockClient, open};
use super::command::CommandSetup;
use super::done::{DueJob, Start, unrecorded};
use super::job::Job;
use super::nesting::enter;
use super::options::RunArgs;
use super::renewal::KeptLock;
use super::signals::{KeeperSignals, Sender};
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
    reports: mpsc::UnboundedSender<Report>,
    /// Completes when the background thread that sends status messages to the parent `run` process has written all of
    /// them.
    written: oneshot::Receiver<()>,
}

impl Keeper {
    fn new(run: RunArgs, times: JobTimes) -> Self {
        let (reports, written) = write_reports();
        Self { run, times, reports, written }
    }

    /// The main task of the child process of `redlock-proxy run`: acquires the lock, runs the user's command, releases
    /// the lock, and flushes its status messages to the parent. `streams` become the command's standard streams.
    async fn run(self, streams: [OwnedFd; 3]) {
        // A service manager signals all processes of a service, but the keeper must keep running until the command has
        // ended.
        let orders = without_unit_signals(read_orders(), KeeperSignals::listen());
        if let Err(failure) = self.serve(streams, orders).await {
            self.report(cannot_ask(failure).into());
        }
        // Flush the reports before exiting. The write fails rather than blocks if `run` has exited.
        drop(self.reports);
        let _ = self.written.await;
    }

    /// Acquires the lock, runs the user's command and gives the lock up. Fails only if no client can be created.
    async fn serve(&self, streams: [OwnedFd; 3], mut orders: mpsc::Receiver<Order>) -> Result<(), Failure> {
        let start = Start::now(&self.run);
        // The logger is never dropped, and must not keep the channel open.
        let reports = self.reports.downgrade();
        forward_notices(move |text| _ = reports.upgrade().map(|reports| reports.send(Report::Notice { text })));
        let (mut client, embedded) = open(&self.run.source).await?;

        let mut lock = KeptLock::new(self.reports.clone());
        let names_holder = self.run.verbose || streams[2].is_terminal();
        let admitted = tokio::select! {
            biased;
            // `run` exited before the job could start. Closing the connection withdraws any grant in flight.
            _ = orders.recv() => None,
            admitted = Box::pin(self.admit(&mut client, &mut lock, start, names_holder)) => Some(admitted),
        };
        match admitted {
            Some(Ok(due)) => Box::pin(self.hold(&mut client, &mut lock, due, streams, &mut orders)).await,
            Some(Err(failure)) => self.report(failure.into()),
            None => {}
        }
        drop(client);
        lock.release().await;

        // A failed request also has withdrawals and notices to deliver.
        if let Some(embedded) = embedded {
            embedded.stop().await;
        }
        self.report(Report::Released);
        Ok(())
    }

    /// Acquires the lock, and checks that the job is due.
    async fn admit(
        &self,
        client: &mut LockClient,
        lock: &mut KeptLock,
        start: Start,
        names_holder: bool,
    ) -> Result<Option<DueJob<'_>>, Failure> {
        let request = Request {
            key: &self.run.key,
            times: self.times,
            options: &self.run.request,
            takes_over: false,
            names_holder,
            is_direct: self.run.source.is_direct(),
        };
        let notify = |text| self.report(Report::Notice { text });
        Box::pin(enter(client, &request, self.run.inherit_permit, lock, notify)).await.map_err(cannot_ask)?;
        lock.renew_during(DueJob::check(client, &self.run, start, names_holder, notify)).await
    }

    /// Runs the job once `run` is ready for it, and records its end.
    async fn hold(
        &self,
        client: &mut LockClient,
        lock: &mut KeptLock,
        due: Option<DueJob<'_>>,
        streams: [OwnedFd; 3],
        orders: &mut mpsc::Receiver<Order>,
    ) {
        self.report(Report::Held { until: lock.until() });
        let Some(Order::Start { group }) = lock.renew_during(orders.recv()).await else { return };
        let report = self.work(lock, CommandSetup { streams, group }, orders).await;

        // This precedes the report, since in a container the keeper dies with `run`.
        if let (Some(due), Report::Ended(end)) = (due, &report) {
            let recorded = lock.while_valid(due.record(client, *end)).await;
            if let Err(text) = recorded.unwrap_or_else(|| Err(unrecorded(lock.error()))) {
                self.report(Report::Notice { text });
            }
        }
        self.report(report);
    }

    /// Runs the user's command until it and all its descendants have exited, and returns the outcome.
    async fn work(&self, lock: &mut KeptLock, setup: CommandSetup, orders: &mut mpsc::Receiver<Order>) -> Report {
        if !lock.start_job() {
            let text = format!("the lock cannot be kept, not starting the command: {}", lock.error());
            self.report(Report::Notice { text });
            return Report::Ended(LOST);
        }
        match Job::start(&self.run, setup, lock, orders, &self.reports) {
            Ok(job) => Report::Ended(job.follow().await),
            Err(error) => Report::Unavailable { reason: error.to_string() },
        }
    }

    fn report(&self, report: Report) {
        // The channel is closed once `run` is gone.
        let _ = self.reports.send(report);
    }
}

fn cannot_ask(failure: Failure) -> Failure {
    match failure {
        Failure::Lost(text) | Failure::Unavailable(text) => {
            Failure::Unavailable(format!("cannot ask for the lock: {text}"))
        }
        other => other,
    }
}

/// Passes `orders` on, except for the signals that systemd has sent to the job too.
fn without_unit_signals(mut orders: mpsc::Receiver<Order>, mut signals: KeeperSignals) -> mpsc::Receiver<Order> {
    let (sender, passed) = mpsc::channel(RUN_ORDERS);
    tokio::spawn(async move {
        while let Some(order) = orders.recv().await {
            if let Order::Signal { signal, sender: Sender::Systemd } = order
                && signals.is_for_whole_unit(signal).await
            {
                continue;
            }
            if sender.send(order).await.is_err() {
                return;
            }
        }
    });
    passed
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
    /// Forward this signal to the user's command, unless its sender has signalled that too.
    Signal { signal: Signal, sender: Sender },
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
    /// Another client holds the lock, and the time to wait for it is up. The text names the holder, if known.
    Refused { text: String },
    /// The job has run already.
    Done { text: String },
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
    /// The parent `redlock-proxy run` process may exit, because the lock has been released or is left to expire.
    Released,
}

impl From<Failure> for Report {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(text) => Self::Refused { text },
            Failure::Done(text) => Self::Done { text },
            Failure::Invalid(reason) => Self::Invalid { reason },
            Failure::Lost(reason) | Failure::Unavailable(reason) => Self::Unavailable { reason },
        }
    }
}

impl Order {
    pub(super) fn encode(self) -> String {
        match self {
            Self::Start { group } => format!("start {}\n", group.map_or(0, |group| group.as_raw_nonzero().get())),
            Self::Signal { signal, sender } => format!("signal {} {}\n", signal.as_raw(), sender as u8),
        }
    }

    pub(super) fn decode(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["start", group] => Some(Self::Start { group: Pid::from_raw(group.parse().ok()?) }),
            ["signal", signal, sender] => Some(Self::Signal {
                signal: Signal::from_named_raw(signal.parse().ok()?)?,
                sender: *[Sender::Terminal, Sender::Systemd, Sender::Other].get(sender.parse::<usize>().ok()?)?,
            }),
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
            Self::Done { text: refusal } => text("done", refusal),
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
            ["done", refusal] => Self::Done { text: text(refusal) },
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
