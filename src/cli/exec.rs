//! Programs that end with the one that started them, also when that is killed.
//!
//! Linux can promise this: a process may ask for a signal at its parent's death, and the request survives exec. So each
//! program is started through a hidden subcommand of this very binary, which asks and then becomes the program; that
//! needs no unsafe code between fork and exec. Other systems have no such request.
//!
//! What Linux calls the parent's death is the death of the *thread* that started the child: start them on the main one.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use super::args::ExecArgs;

/// What such a program is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A server of `dev`.
    Primary,
    /// The command of `run`.
    Command,
}

/// This very program, also when a package manager has put another version in its place.
pub(super) fn this_program() -> io::Result<Command> {
    let path = std::env::current_exe()?;
    let running = Path::new("/proc/self/exe");
    let mut command = Command::new(if path.exists() || !running.exists() { &path } else { running });
    command.arg0(&path);
    Ok(command)
}

/// A command line that still lacks the program and its arguments.
pub(super) fn following_this_process(purpose: Purpose) -> io::Result<Command> {
    let mut command = this_program()?;
    command.arg(match purpose {
        Purpose::Primary => "exec-primary",
        Purpose::Command => "exec-command",
    });
    // An argument rather than a variable, so that the program's environment is left alone.
    command.args(["--parent", &std::process::id().to_string(), "--"]);
    Ok(command)
}

/// Asks to be killed when the parent dies, then becomes the program. Returns only when it cannot, with the reason.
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
    // A parent that died before that line sends nothing any more, and somebody else has adopted this process.
    if std::os::unix::process::parent_id() != parent {
        return Err(io::Error::other("the program that asked for it has ended"));
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn die_with_parent(_parent: u32) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_cannot_be_run_is_an_error_not_an_exit() {
        let parent = std::os::unix::process::parent_id();
        let error = exec(&ExecArgs { parent, command: vec!["/nowhere/redis-server".into()] });
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
