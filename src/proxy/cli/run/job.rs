//! The job: the command and its descendants, supervised from their start until the last of them has exited.
//!
//! The job runs in the keeper rather than in `run`. So the keeper remains the subreaper of all these processes even if
//! `run` is killed, and supervision continues while `run` is suspended.

use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;

use redlock_core::backoff::Backoff;
use redlock_proxy_client::protocol::{JobStep, Moment, StopCause};
use rustix::process::{Pid, Signal};
use tokio::signal::unix::{Signal as Listener, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::command::{CommandChange, CommandSetup, CommandTree};
use super::keeper::{Order, Report};
use super::nesting::JobLocks;
use super::options::RunArgs;
use super::renewal::KeptLock;
use super::signals::{Sender, SignalHistory, is_shutdown, is_terminating};
use super::{LOST, RunEnd, TIMED_OUT};
use crate::cli::args::shown;
use crate::limits::{RUN_KILL_RETRY, RUN_POLL_INTERVAL, RUN_STRAGGLER_TIMEOUT};

/// Supervises the user's command of `redlock-proxy run`, and its descendants, while the lock is held.
pub(super) struct Job<'a> {
    run: &'a RunArgs,
    variables: JobLocks,
    command: CommandTree,
    /// A duplicate of the user's command's stderr. The `--on-lost` command writes its output there.
    errors: OwnedFd,
    lock: &'a mut KeptLock,
    orders: &'a mut mpsc::Receiver<Order>,
    reports: &'a mpsc::UnboundedSender<Report>,
    children: Listener,
    /// How and when the user's command exited, or `None` while it is running. Its descendants may still be running
    /// after that.
    ended: Option<(RunEnd, Moment)>,
    forwarded: SignalHistory,
    /// The command's orphaned descendants that have already been sent SIGTERM, so that each gets it only once per
    /// shutdown signal.
    terminated: Vec<Pid>,
    /// When SIGKILL was ordered for the command and all its descendants, or `None` if it has not been.
    killed: Option<Moment>,
    /// The backoff between repeated SIGKILLs to the user's command and its descendants. The signal is repeated in case
    /// a process was forked in the meantime.
    kill_backoff: Backoff,
    has_reported_stragglers: bool,
    /// Whether the parent process, `redlock-proxy run`, has exited.
    is_orphaned: bool,
}

impl<'a> Job<'a> {
    /// Starts the user's command under the lock. Must be called on the main thread, because the command is killed when
    /// the thread that started it exits: see [`crate::cli::exec`].
    pub(super) fn start(
        run: &'a RunArgs,
        setup: CommandSetup,
        lock: &'a mut KeptLock,
        orders: &'a mut mpsc::Receiver<Order>,
        reports: &'a mpsc::UnboundedSender<Report>,
    ) -> io::Result<Self> {
        let errors = setup.streams[2].try_clone()?;
        let children = signal(SignalKind::child())?;
        let variables = JobLocks::of(&run.key, lock);
        let command = CommandTree::start(&run.command, &variables, setup, run.leave_daemons)?;
        Ok(Self {
            run,
            variables,
            command,
            errors,
            lock,
            orders,
            reports,
            children,
            ended: None,
            forwarded: SignalHistory::default(),
            terminated: Vec::new(),
            killed: None,
            kill_backoff: Backoff::between(RUN_KILL_RETRY, RUN_STRAGGLER_TIMEOUT),
            has_reported_stragglers: false,
            is_orphaned: false,
        })
    }

    /// Supervises the user's command until it and all its descendants have exited, and terminates them if the lock is
    /// lost or `--timeout` expires. Returns how `run` must exit.
    pub(super) async fn follow(mut self) -> RunEnd {
        self.report(Report::Started { process: self.command.process() });
        loop {
            self.poll_command();
            let now = Moment::now();
            if let Some((end, _)) = self.ended
                && self.command.is_over()
            {
                return match self.lock.end_job() {
                    Some(StopCause::Lock) => LOST,
                    Some(StopCause::Time) => TIMED_OUT,
                    None => end,
                };
            }
            while let Some(step) = self.lock.poll() {
                match step {
                    JobStep::Terminate(cause) => self.terminate(cause),
                    JobStep::Kill => self.kill(),
                    JobStep::Ready | JobStep::GiveUp => {}
                }
            }
            self.stop_leftovers();
            self.report_stragglers(now);
            // An orphan appears without a signal to this process.
            let mut pause = RUN_POLL_INTERVAL;
            if self.killed.is_some() {
                self.command.signal_all(Signal::KILL);
                // Back off: a process may belong to another user, or be stuck in the kernel.
                pause = self.kill_backoff.next_delay();
            }
            tokio::select! {
                biased;
                () = self.lock.wait() => {}
                order = self.orders.recv(), if !self.is_orphaned => self.handle_order(order),
                _ = self.children.recv() => {}
                () = sleep(pause) => {}
            }
        }
    }

    fn poll_command(&mut self) {
        // Several SIGCHLD signals may be coalesced into one.
        while let Some(change) = self.command.change() {
            match change {
                CommandChange::Ended(end) => {
                    self.ended = Some((end, Moment::now()));
                    if self.command.is_over() {
                        return;
                    }
                    self.report(Report::CommandExited);
                }
                // `run` must stop too, so that the shell that runs it in the foreground shows its prompt.
                CommandChange::Stopped(Signal::TSTP | Signal::TTIN | Signal::TTOU) => self.report(Report::Stopped),
                CommandChange::Stopped(_) => {}
            }
        }
    }

    fn handle_order(&mut self, order: Option<Order>) {
        // The command may have exited since the last check.
        self.poll_command();
        match order {
            Some(Order::Signal { signal, sender }) => self.forward(signal, sender == Sender::Terminal),
            Some(Order::Start { .. }) => {}
            // `run` was killed. No process of the job may outlive the lock.
            None => {
                self.is_orphaned = true;
                self.kill();
            }
        }
    }

    fn forward(&mut self, signal: Signal, from_terminal: bool) {
        match (self.ended, from_terminal) {
            (None, true) if self.command.shares_group() => {}
            (None, _) => {
                self.command.signal(signal);
                self.forwarded.record(signal);
            }
            // Shells make their background jobs ignore Ctrl-C.
            (Some(_), true) if is_shutdown(signal) => self.command.signal_all(Signal::TERM),
            (Some(_), true) => {}
            (Some(_), false) if is_shutdown(signal) => {
                self.forwarded.record(signal);
                self.terminated.clear();
            }
            (Some(_), false) if is_terminating(signal) || signal == Signal::WINCH => {
                self.command.signal_orphans(signal, &[]);
            }
            (Some(_), false) => self.command.signal_all(signal),
        }
    }

    /// Once the command has exited after a shutdown signal, sends SIGTERM to its orphaned descendants. Each process
    /// gets it only after its parent has exited, so a server started by a shell can still drain its workers.
    fn stop_leftovers(&mut self) {
        if self.ended.is_some_and(|(end, _)| self.forwarded.requested_stop(end)) {
            self.terminated = self.command.signal_orphans(Signal::TERM, &self.terminated);
        }
    }

    fn kill(&mut self) {
        self.command.halt();
        self.killed = Some(Moment::now());
        self.has_reported_stragglers = false;
    }

    fn terminate(&mut self, cause: StopCause) {
        let reason = match cause {
            StopCause::Time => format!("it has run for {}, ending it", shown(self.run.timeout.unwrap_or_default())),
            StopCause::Lock => format!("the lock cannot be kept, ending the command: {}", self.lock.error()),
        };
        self.report(Report::Notice { text: reason });
        self.command.signal_all(Signal::TERM);
        // A stopped process handles SIGTERM only once it is continued.
        self.command.signal_all(Signal::CONT);
        if let Some(hook) = self.run.on_lost.as_ref().filter(|_| cause == StopCause::Lock)
            && let Err(error) = self.start_hook(hook)
        {
            self.report(Report::Notice { text: format!("--on-lost: {error}") });
        }
    }

    /// Starts the `--on-lost` hook with `sh -c`. It is tracked as part of the command's process tree, so it is killed
    /// with the command if it is still running by then.
    fn start_hook(&mut self, hook: &std::ffi::OsStr) -> io::Result<()> {
        let mut shell = std::process::Command::new("sh");
        // Without `--`, a hook that begins with `-` or `+` would be parsed as options of the shell.
        shell.args(["-c", "--"]).arg(hook);
        self.variables.export(&mut shell);
        shell.stdin(Stdio::null()).stdout(self.errors.try_clone()?).stderr(self.errors.try_clone()?);
        self.command.spawn_companion(&mut shell)
    }

    /// After `RUN_STRAGGLER_TIMEOUT`, tells the user which processes are still running: those that keep the lock held
    /// after the command has exited, or those that survive SIGKILL. Each of the two notices is sent once.
    fn report_stragglers(&mut self, now: Moment) {
        let (since, text, advice) = match (self.killed, self.ended) {
            (Some(since), _) => {
                (since, "cannot kill processes that belong to another user or are stuck in the kernel", "")
            }
            (None, Some((_, since))) => (
                since,
                "the command has ended, but the lock is kept until the processes that it started exit",
                "; use --leave-daemons to ignore daemons",
            ),
            (None, None) => return,
        };
        if self.has_reported_stragglers || now.since(since) < RUN_STRAGGLER_TIMEOUT {
            return;
        }
        self.has_reported_stragglers = true;
        let running = self.command.running();
        let names = running.iter().map(|process| format!("{} ({})", process.name, process.id.as_raw_nonzero()));
        let names: Vec<String> = names.take(5).collect();
        self.report(Report::Notice { text: format!("{text}: {}{advice}", names.join(", ")) });
    }

    fn report(&self, report: Report) {
        // The channel is closed once `run` is gone.
        let _ = self.reports.send(report);
    }
}
