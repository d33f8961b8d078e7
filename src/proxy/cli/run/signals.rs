//! The signals that `run` receives on behalf of its command: where they came from, and which of them request a stop.
//!
//! A forwarded signal goes to the command only, and the lock stays held meanwhile.
//!
//! - SIGTERM, SIGINT, SIGQUIT: once the command has exited, each descendant gets SIGTERM as it is orphaned.
//! - SIGHUP, SIGUSR1, SIGUSR2, SIGALRM: the same, if the signal kills the command.
//! - SIGWINCH, SIGTSTP, SIGCONT: without a terminal, SIGTSTP and SIGCONT go to the command's process group.
//!
//! By default, systemd stops a unit by signalling each of its processes. `run` then forwards nothing, since programs such
//! as Terraform take a second signal as the order to quit at once.
//!
//! At a terminal, Ctrl-C terminates the remaining processes once the command has exited. At a terminal on macOS, `run`
//! does not forward SIGINT, SIGQUIT, SIGTSTP or SIGWINCH: use the keys, or SIGTERM.

use std::collections::VecDeque;
use std::io;
use std::process::Command;

use rustix::process::Signal;
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::siginfo::{Cause, Origin};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal as Listener, SignalKind, signal};
use tokio::time::timeout;

use super::RunEnd;
use crate::limits::RUN_UNIT_SIGNAL_DELAY;

/// Signals whose default action terminates a process.
const TERMINATING: [Signal; 7] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM];
/// The non-terminating signals that `redlock-proxy run` forwards to the user's command. SIGTSTP (Ctrl-Z) is among them,
/// because `run` suspends itself only after the command has been suspended.
const OTHERS: [Signal; 3] = [Signal::TSTP, Signal::CONT, Signal::WINCH];
/// Signals that ask for a shutdown. The rest of [`TERMINATING`] usually mean "reload" or "reopen the logs".
const SHUTDOWN: [Signal; 3] = [Signal::TERM, Signal::INT, Signal::QUIT];
/// Signals that a terminal sends to its whole foreground process group. SIGHUP goes to the session leader only.
const FROM_TERMINAL: [Signal; 4] = [Signal::INT, Signal::QUIT, Signal::TSTP, Signal::WINCH];

/// A stream of the signals that `redlock-proxy run` receives. Unlike tokio's signal listeners, it reports who
/// has sent a signal.
pub(super) struct CommandSignals {
    delivery: SignalDelivery<UnixStream, WithOrigin>,
    received: VecDeque<Received>,
}

/// A signal that was received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Received {
    /// A signal to forward to the user's command.
    Signal { signal: Signal, sender: Sender },
    /// SIGCHLD arrived: a child process has exited or been suspended.
    Child,
}

/// Where a signal has come from, which shows who else has received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    /// The terminal signals every process in the process group of `run`.
    Terminal,
    /// systemd signals either `run` or all processes of its unit.
    Systemd,
    Other,
}

impl CommandSignals {
    /// Installs handlers, except for signals that this process ignores, as under `nohup`. The command inherits those as
    /// ignored.
    pub(super) fn listen() -> io::Result<Self> {
        let (read, write) = std::os::unix::net::UnixStream::pair()?;
        read.set_nonblocking(true)?;
        let signals = not_ignored(TERMINATING.into_iter().chain(OTHERS)).chain([Signal::CHILD]).map(Signal::as_raw);
        let delivery = SignalDelivery::with_pipe(UnixStream::from_std(read)?, write, WithOrigin::default(), signals)?;
        Ok(Self { delivery, received: VecDeque::new() })
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Received {
        loop {
            if let Some(event) = self.received.pop_front() {
                return event;
            }
            // The byte is only a wake-up, and the write end stays open as long as `delivery` exists.
            let _ = self.delivery.get_read_mut().read_u8().await;
            let mut pending: Vec<Origin> = self.delivery.pending().collect();
            // The order within a batch is lost. Like the kernel, let SIGCONT cancel a pending stop.
            if pending.iter().any(|origin| origin.signal == Signal::CONT.as_raw()) {
                pending.retain(|origin| origin.signal != Signal::TSTP.as_raw());
            }
            self.received.extend(pending.iter().filter_map(classify));
        }
    }
}

fn classify(origin: &Origin) -> Option<Received> {
    let signal = Signal::from_named_raw(origin.signal)?;
    if signal == Signal::CHILD {
        return Some(Received::Child);
    }

    // With `ProtectProc`, a unit sees only its own user's processes.
    let is_systemd = |id| std::fs::read(format!("/proc/{id}/comm")).map_or(id == 1, |name| name == b"systemd\n");
    let sender = match origin.cause {
        Cause::Sent(_) if origin.process.is_some_and(|process| is_systemd(process.pid)) => Sender::Systemd,
        Cause::Sent(_) => Sender::Other,
        _ if FROM_TERMINAL.contains(&signal) => Sender::Terminal,
        _ => Sender::Other,
    };
    Some(Received::Signal { signal, sender })
}

/// The terminating signals that were forwarded to the user's command. They show whether the command was asked to stop,
/// or exited by itself.
#[derive(Debug, Default)]
pub(super) struct SignalHistory(Vec<Signal>);

impl SignalHistory {
    pub(super) fn record(&mut self, signal: Signal) {
        if is_terminating(signal) && !self.0.contains(&signal) {
            self.0.push(signal);
        }
    }

    /// Returns whether the command, which exited with `end`, was asked to stop: it was sent SIGTERM, SIGINT or SIGQUIT,
    /// or was killed by another forwarded signal. A signal that it survived, such as SIGHUP for a reload, does not
    /// count.
    pub(super) fn requested_stop(&self, end: RunEnd) -> bool {
        self.0.iter().any(|signal| is_shutdown(*signal) || end == RunEnd::Signal(signal.as_raw()))
    }
}

/// Returns whether `signal` is one of the forwarded signals whose default action terminates a process.
pub(super) fn is_terminating(signal: Signal) -> bool {
    TERMINATING.contains(&signal)
}

pub(super) fn is_shutdown(signal: Signal) -> bool {
    SHUTDOWN.contains(&signal)
}

/// The terminating signals that the keeper receives itself. They do not end it.
pub(super) struct KeeperSignals(Vec<(Signal, Listener)>);

impl KeeperSignals {
    /// Installs handlers, because children would inherit ignored signals. Signals that were ignored at startup, as under
    /// `nohup`, stay ignored.
    pub(super) fn listen() -> Self {
        let listen = |one: Signal| Some((one, signal(SignalKind::from_raw(one.as_raw())).ok()?));
        Self(not_ignored(TERMINATING).filter_map(listen).collect())
    }

    /// Returns whether a signal that systemd has sent to `run` reaches the keeper too, and so the whole job.
    pub(super) async fn is_for_whole_unit(&mut self, signal: Signal) -> bool {
        let Some((_, listener)) = self.0.iter_mut().find(|(one, _)| *one == signal) else { return false };
        timeout(RUN_UNIT_SIGNAL_DELAY, listener.recv()).await.is_ok()
    }
}

/// Returns those of `signals` that this process does not ignore, or all of them if that is unknown.
fn not_ignored(signals: impl IntoIterator<Item = Signal>) -> impl Iterator<Item = Signal> {
    let signals: Vec<Signal> = signals.into_iter().collect();
    let found = not_ignored_in_proc(&signals).or_else(|| not_ignored_in_shell(Command::new("/bin/sh"), &signals));
    found.unwrap_or(signals).into_iter()
}

fn not_ignored_in_proc(signals: &[Signal]) -> Option<Vec<Signal>> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    // Bit 0 is signal 1.
    let ignored = u64::from_str_radix(mask.trim(), 16).ok()?;
    Some(signals.iter().copied().filter(|signal| ignored & (1 << (signal.as_raw() - 1)) == 0).collect())
}

/// For systems without `/proc`, since `sigaction` is unsafe: a POSIX shell cannot trap a signal that it has inherited
/// as ignored.
fn not_ignored_in_shell(mut shell: Command, signals: &[Signal]) -> Option<Vec<Signal>> {
    const SCRIPT: &str = r#"for number do trap "echo $number" "$number"; kill "-$number" $$; done; exit 0"#;
    shell.env_clear().args(["-c", SCRIPT, "sh"]).args(signals.iter().map(|signal| signal.as_raw().to_string()));
    let output = shell.output().ok().filter(|output| output.status.success())?;
    String::from_utf8_lossy(&output.stdout).lines().map(|line| Signal::from_named_raw(line.parse().ok()?)).collect()
}

#[cfg(test)]
mod tests;
