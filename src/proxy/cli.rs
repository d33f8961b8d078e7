//! The command line: parses the arguments, runs a subcommand and returns its exit code.
//!
//! stdout carries only the requested output (`check`'s YAML, `ping`'s reply, help); everything else goes to stderr.
//! Exit codes follow `sysexits.h`, so that a service manager can distinguish an invalid configuration, which a restart
//! cannot fix, from an address in use, which it may.

pub mod args;
pub mod dev;
mod adopt;
mod breaking;
mod check;
mod completions;
mod exec;
mod failover;
mod history;
mod locks;
mod own_proxy;
mod ping;
mod primaries;
mod proxy;
mod run;

use std::ffi::OsString;
use std::fmt::Display;
use std::io::Write as _;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, Parser as _};
use redlock_net::files::escape_layout;

use self::args::{Arguments, Command};
use crate::config::Secret;

/// The process's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The subcommand succeeded.
    Done = 0,
    /// The condition that the subcommand checks, such as "another primary may be restarted", does not hold, or did not
    /// hold before the timeout.
    NotYet = 1,
    /// The command line is invalid.
    Usage = 64,
    /// An address cannot be bound, or no server responds at it.
    Unavailable = 69,
    /// The configuration is invalid.
    Configuration = 78,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// Parses the command line. Prints help, the version and usage errors.
///
/// # Errors
///
/// Returns the exit code if there is nothing to run.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Arguments, Exit> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    Arguments::try_parse_from(&arguments).map_err(|error| {
        let error = without_hidden(error);
        // A write error is ignored: there is nowhere left to report it.
        let _ = match redacted(&error, &arguments) {
            Some(message) => std::io::stderr().write_all(message.as_bytes()),
            None => error.print(),
        };
        if error.use_stderr() { Exit::Usage } else { Exit::Done }
    })
}

/// Returns the text of a usage error with the rejected argument redacted, if that argument may contain a password or be
/// the rest of one that the shell split at a space. Returns `None` if the error is safe to print as it is.
fn redacted(error: &clap::Error, arguments: &[OsString]) -> Option<String> {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand | ErrorKind::ArgumentConflict => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let ContextValue::String(word) = error.get(context)? else { return None };
    let mut earlier = arguments.iter().map(|argument| argument.to_string_lossy()).take_while(|other| other != word);
    let is_stray = context != ContextKind::InvalidValue && !word.starts_with('-');
    let follows_secret = is_stray && earlier.any(|other| other.contains("password") || other.contains("://"));
    (follows_secret || Secret::redact(word) != word).then(|| {
        let quotes = [("'", "'"), ("`", "`"), ("'-- ", "'")];
        quotes.iter().fold(error.to_string(), |message, (open, close)| {
            message.replace(&format!("{open}{word}{close}"), &format!("{open}{}{close}", Secret::REDACTED))
        })
    })
}

/// Removes hidden subcommands from the "did you mean" suggestions of a usage error, since they are for internal use.
fn without_hidden(mut error: clap::Error) -> clap::Error {
    let names = match error.remove(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::Strings(names)) => names,
        Some(ContextValue::String(name)) => vec![name],
        _ => return error,
    };
    let command = Arguments::command();
    let is_listed = |name: &String| command.find_subcommand(name).is_some_and(|found| !found.is_hide_set());
    let names: Vec<String> = names.into_iter().filter(is_listed).collect();
    if !names.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
    }
    error
}

/// Runs a subcommand.
pub fn run(command: Command) -> ExitCode {
    match command {
        Command::Check(settings) => check::run(settings).into(),
        Command::Ping(ping) => ping::run(&ping).into(),
        Command::Primaries(primaries) => primaries::run(&primaries).into(),
        Command::Locks(locks) => locks::list(&locks).into(),
        Command::Break(lock) => breaking::break_lock(&lock).into(),
        Command::Adopt(action) => adopt::run(&action).into(),
        Command::Dev(dev) => dev::run(dev),
        Command::Run(command) => run::run(&command),
        Command::Lock(lock) => run::lock(&lock),
        Command::Extend(lock) => run::extend(&lock),
        Command::Unlock(lock) => run::unlock(&lock),
        Command::Inspect(lock) => run::inspect(&lock),
        Command::History(history) => history::run(&history).into(),
        Command::Completions { shell } => completions::complete(shell).into(),
        Command::ManualPages { folder } => completions::manual(&folder).into(),
        Command::ExecPrimary(primary) => dev::exec(&primary),
        Command::ExecCommand(command) => run::exec_command(&command),
        Command::KeepLock => run::keep().into(),
        Command::EndBySignal { signal } => run::end_by_signal(signal),
    }
}

/// Prints to stdout. Write errors are ignored, since the reader may have closed the pipe on purpose.
fn print(text: &str) {
    let mut stdout = std::io::stdout().lock();
    let _ = stdout.write_all(escape_layout(text).as_bytes()).and_then(|()| stdout.flush());
}

/// Prints a line to stderr. Write errors are ignored: a full disk must not end a job or change an exit status.
pub fn log(line: impl Display) {
    let _ = std::io::stderr().write_all(escape_layout(&format!("{line}\n")).as_bytes());
}

#[cfg(test)]
mod tests;
