//! Starts child programs that are killed when their parent dies, even if it dies from SIGKILL.
//!
//! On Linux a process can request a signal on its parent's death (`PR_SET_PDEATHSIG`), and the request survives `exec`.
//! So each program is started through a hidden subcommand of this binary, which makes the request and then executes the
//! program. That avoids unsafe code between `fork` and `exec`. On other systems the program is started without this
//! guarantee.
//!
//! Linux sends the signal when the *thread* that started the child exits, so start children on the main thread.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use super::args::ExecArgs;

/// The role of a child program, which selects the hidden subcommand that starts it: `exec-primary` or `exec-command`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A Redis-compatible server that `redlock-proxy dev` starts.
    Primary,
    /// The user's command, which `redlock-proxy run` runs under a lock.
    Command,
}

/// Returns a command that runs this executable, even if a package manager has since replaced the file.
pub(super) fn this_program() -> io::Result<Command> {
    let path = std::env::current_exe()?;
    let running = Path::new("/proc/self/exe");
    let mut command = Command::new(if path.exists() || !running.exists() { &path } else { running });
    command.arg0(&path);
    Ok(command)
}

/// Returns a wrapper command whose program is killed when this process dies. The caller appends the program and its
/// arguments.
pub(super) fn killed_with_parent(purpose: Purpose) -> io::Result<Command> {
    let mut command = this_program()?;
    command.arg(match purpose {
        Purpose::Primary => "exec-primary",
        Purpose::Command => "exec-command",
    });
    // An argument rather than a variable, so that the program's environment is left alone.
    command.args(["--parent", &std::process::id().to_string(), "--"]);
    Ok(command)
}

/// Requests SIGKILL on the parent's death, then replaces this process with the program. Returns only on failure.
pub(super) fn exec(args: &ExecArgs) -> io::Error {
    if let Err(error) = die_with_parent(args.parent) {
        return error;
    }
    Command::new(args.program()).args(args.command.iter().skip(1)).exec()
}

#[cfg(target_os = "linux")]
fn die_with_parent(parent: u32) -> io::Result<()> {
    use rustix::process::{Signal, set_parent_process_death_signal};

    set_parent_process_death_signal(Some(Signal::KILL))?;
    // If the parent died before that call, no signal will come, and this process has been reparented.
    if std::os::unix::process::parent_id() != parent {
        return Err(io::Error::other("the parent process has exited"));
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
fn die_with_parent(_parent: u32) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests;
