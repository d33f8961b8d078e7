//! The process tree of the command. The lock covers the command and all its descendants.
//!
//! A process can leave its parent, process group and session, through `&`, `nohup`, `setsid` or `sudo`. On Linux it
//! cannot escape its *subreaper*, which adopts all orphaned descendants. The process that starts the command is a
//! subreaper, so the whole tree has exited once it has no children left. On other systems the command's process group
//! approximates the tree.
//!
//! At a terminal the command stays in the process group of `run`, so that Ctrl-C, Ctrl-Z and terminal input work as
//! they would without `run`. Otherwise (cron, a service manager, a container) it gets its own group.
//!
//! A forwarded signal goes to the command alone, as `kill PID` would without `run`: a server decides itself when its
//! workers stop. Only a lost lock or a timeout signals the whole tree at once.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpgid, getpid, kill_process, kill_process_group, wait};

use super::RunEnd;
use super::nesting::JobLocks;
use super::processes::{Process, descendants, processes};
use crate::cli::exec;

/// Whether this system supports subreapers, so that orphaned descendants are reparented to this process.
const IS_SUBREAPER: bool = cfg!(target_os = "linux");

/// A state change of the process that runs the user's command, as `wait` reports it. Descendants of that process are
/// not covered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandChange {
    /// The user's command has exited with this status or signal. Its descendants may still be running.
    Ended(RunEnd),
    /// The user's command was suspended by this signal.
    Stopped(Signal),
}

/// The standard streams and process group with which `redlock-proxy run` starts the user's command.
#[derive(Debug)]
pub(super) struct CommandSetup {
    /// Standard input, output and error.
    pub(super) streams: [OwnedFd; 3],
    /// The process group that the user's command joins, or `None` to create a new one for it.
    pub(super) group: Option<Pid>,
}

/// The process of the user's command in `redlock-proxy run`, and all its descendants.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct CommandTree {
    process: Pid,
    group: Pid,
    has_own_group: bool,
    /// Whether the lock may be released while daemons of the user's command are still running (`--leave-daemons`). A
    /// daemon is an orphaned descendant that has also left the command's process group.
    ignores_daemons: bool,
    /// The process ID of the `--on-lost` shell command, if it has been started because the lock was lost.
    companion: Option<Pid>,
    has_ended: bool,
    /// Whether `wait` has reported that this process has no children left, which shows that the command's whole process
    /// tree has exited.
    is_childless: bool,
}

impl CommandTree {
    /// Starts the user's command `words`, with `variables` added to its environment. If `ignores_daemons` is set,
    /// orphans that leave its process group are not tracked as its descendants.
    ///
    /// Must be called on the main thread, because the command is killed when the calling thread exits. No other code
    /// may wait for children of this process, because the returned value reaps all of them.
    pub(super) fn start(
        words: &[OsString],
        variables: &JobLocks,
        setup: CommandSetup,
        ignores_daemons: bool,
    ) -> io::Result<Self> {
        adopt_orphans()?;
        let [input, output, errors] = setup.streams.map(Stdio::from);
        let mut command = exec::killed_with_parent(exec::Purpose::Command)?;
        variables.export(command.args(words));
        command.stdin(input).stdout(output).stderr(errors);
        command.process_group(setup.group.map_or(0, |group| group.as_raw_nonzero().get()));
        let process = id_of(&command.spawn()?)?;
        Ok(Self {
            process,
            group: setup.group.unwrap_or(process),
            has_own_group: setup.group.is_none(),
            ignores_daemons,
            companion: None,
            has_ended: false,
            is_childless: false,
        })
    }

    pub(super) fn process(&self) -> Pid {
        self.process
    }

    /// Stops the command's work without waiting for the process list, which is slow to read on a busy machine.
    pub(super) fn halt(&self) {
        // Once the command is reaped, its ID may be reused.
        if !self.has_ended {
            // SIGKILL would orphan its children in other groups, which would then pass for daemons.
            signal_with_group(self.process, if self.ignores_daemons { Signal::STOP } else { Signal::KILL });
        }
    }

    /// Starts `program` alongside the user's command. It is waited for and killed together with that command's
    /// descendants.
    pub(super) fn spawn_companion(&mut self, program: &mut std::process::Command) -> io::Result<()> {
        self.companion = Some(id_of(&program.process_group(0).spawn()?)?);
        self.is_childless = false;
        Ok(())
    }

    /// Sends a signal to the command's process, but not to its descendants. The exceptions are SIGTSTP and SIGCONT,
    /// which go to the whole process group if the command has a group of its own.
    pub(super) fn signal(&self, signal: Signal) {
        // It fails only for a process that has ended.
        let _ = if self.has_own_group && matches!(signal, Signal::TSTP | Signal::CONT) {
            kill_process_group(self.group, signal)
        } else {
            kill_process(self.process, signal)
        };
    }

    /// Returns whether the user's command is in the process group of `redlock-proxy run`, and so receives the
    /// terminal's signals directly.
    pub(super) fn shares_group(&self) -> bool {
        !self.has_own_group && getpgid(Some(self.process)) == Ok(self.group)
    }

    /// Sends `signal` to the user's command and all its descendants that are still running.
    pub(super) fn signal_all(&self, signal: Signal) {
        let running = self.running();
        // Signal the group in one call, so that a process being forked is not missed. Do so only while it has members,
        // because the ID of an empty group may have been reused.
        let has_group = self.has_own_group && running.iter().any(|process| self.is_in_group(process));
        if has_group {
            let _ = kill_process_group(self.group, signal);
        }
        for process in running.iter().filter(|process| !(has_group && self.is_in_group(process))) {
            let _ = kill_process(process.id, signal);
        }
    }

    /// Sends `signal` to each process of the command's tree whose parent has exited, unless it is in `skip`. Returns
    /// the IDs of all these orphans, including the skipped ones.
    pub(super) fn signal_orphans(&self, signal: Signal, skip: &[Pid]) -> Vec<Pid> {
        let running = self.running();
        let has_parent = |child: &Process| running.iter().any(|other| other.id.as_raw_nonzero().get() == child.parent);
        let orphans = running.iter().filter(|process| !has_parent(process) && Some(process.id) != self.companion);
        let orphans: Vec<Pid> = orphans.map(|process| process.id).collect();
        for orphan in orphans.iter().filter(|orphan| !skip.contains(orphan)) {
            let _ = kill_process(*orphan, signal);
        }
        orphans
    }

    fn is_in_group(&self, process: &Process) -> bool {
        process.group == self.group.as_raw_nonzero().get()
    }

    /// Returns those processes among the user's command and its descendants that have not exited.
    pub(super) fn running(&self) -> Vec<Process> {
        let (all, own) = (processes(), getpid());
        let is_daemon = |process: &Process| {
            self.ignores_daemons
                && process.parent == own.as_raw_nonzero().get()
                && process.id != self.process
                && Some(process.id) != self.companion
                && !self.is_in_group(process)
        };
        let mut running = descendants(&all, own, is_daemon);
        if !IS_SUBREAPER && self.has_own_group {
            let of_group = all.iter().filter(|process| self.is_in_group(process));
            let strays: Vec<Process> = of_group.filter(|process| !running.contains(process)).cloned().collect();
            running.extend(strays);
        }
        running.retain(|process| !process.has_ended);
        running
    }

    /// Returns whether the user's command and all its descendants have exited, as of the last call to
    /// [`change`](Self::change).
    pub(super) fn is_over(&self) -> bool {
        // Prefer `wait` to the process list: another user's process may be hidden from the list, but is still a child.
        let is_exact = IS_SUBREAPER && !self.ignores_daemons;
        self.has_ended && (self.is_childless || !is_exact && self.running().is_empty())
    }

    /// Returns the next exit or suspension of the user's command, or `None` if there is none yet. Does not block. Also
    /// reaps all other children, so that no zombies remain.
    pub(super) fn change(&mut self) -> Option<CommandChange> {
        loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((process, status))) if process == self.process => {
                    let change = change(status)?;
                    self.has_ended |= matches!(change, CommandChange::Ended(_));
                    return Some(change);
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return None,
                Err(_) => {
                    // Without a subreaper, other members of the command's group may still be running.
                    self.is_childless = IS_SUBREAPER || !self.has_own_group;
                    return None;
                }
            }
        }
    }
}

/// Sends `signal` to `process`, and to the process group that it has founded, if any.
pub(super) fn signal_with_group(process: Pid, signal: Signal) {
    // Either may be gone.
    let _ = kill_process_group(process, signal);
    let _ = kill_process(process, signal);
}

fn change(status: WaitStatus) -> Option<CommandChange> {
    if let Some(status) = status.exit_status() {
        return Some(CommandChange::Ended(RunEnd::Status(u8::try_from(status & 0xff).unwrap_or(u8::MAX))));
    }
    if let Some(signal) = status.terminating_signal() {
        return Some(CommandChange::Ended(RunEnd::Signal(signal)));
    }
    status.stopping_signal().and_then(Signal::from_named_raw).map(CommandChange::Stopped)
}

pub(super) fn id_of(child: &std::process::Child) -> io::Result<Pid> {
    let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    id.ok_or_else(|| io::Error::other("no process id"))
}

/// Makes this process a subreaper: its orphaned descendants become its children.
#[cfg(target_os = "linux")]
pub(super) fn adopt_orphans() -> io::Result<()> {
    Ok(rustix::process::set_child_subreaper(Some(getpid()))?)
}

#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(super) fn adopt_orphans() -> io::Result<()> {
    Ok(())
}
