//! Generates shell completions and manual pages for packaging, both from the `clap` definition of the command line.

use std::io;
use std::path::Path;

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;

use super::args::Arguments;
use super::{Exit, log, print};

/// Prints the completion script for `shell`.
pub(super) fn complete(shell: Shell) -> Exit {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut listed(), "redlock-proxy", &mut script);
    print(&String::from_utf8_lossy(&script));
    Exit::Done
}

/// Writes the manual pages for the program and each subcommand into `folder`.
pub(super) fn manual(folder: &Path) -> Exit {
    match std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(listed(), folder)) {
        Ok(()) => Exit::Done,
        Err(error) => write_error(folder, &error),
    }
}

fn write_error(folder: &Path, error: &io::Error) -> Exit {
    log(format_args!("cannot write to {}: {error}", folder.display()));
    Exit::Unavailable
}

/// Returns the command-line definition without the hidden, internal subcommands.
fn listed() -> Command {
    let all = Arguments::command();
    Command::new("redlock-proxy")
        .version(env!("CARGO_PKG_VERSION"))
        .about(all.get_about().cloned().unwrap_or_default())
        .after_help(all.get_after_help().cloned().unwrap_or_default())
        .disable_help_subcommand(true)
        .args(all.get_arguments().cloned())
        .subcommands(all.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).cloned())
}

#[cfg(test)]
mod tests;
