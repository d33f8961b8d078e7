//! The command line: parses the arguments, runs a subcommand and returns its exit code.
//!
//! stdout carries only the requested output (`check`'s YAML, `ping`'s reply, help); everything else goes to stderr.
//! Exit codes follow `sysexits.h`, so that a service manager can distinguish an invalid configuration, which a restart
//! cannot fix, from an address in use, which it may.

pub mod args;
pub mod dev;
mod check;
mod completions;
mod exec;
mod locks;
mod ping;
mod primaries;
mod proxy;
mod run;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, Parser as _};

use self::args::{Arguments, Command};
use crate::config::Secret;

/// The process's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// The queried condition does not hold, or did not hold before the timeout.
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

/// The message without the rejected word, if that may hold a password or be the rest of one that the shell split at a
/// space.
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

/// Removes hidden subcommands from the error's suggestions, since they are for internal use.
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
        Command::Break(lock) => locks::break_lock(&lock).into(),
        Command::Dev(dev) => dev::run(dev),
        Command::Run(command) => run::run(&command),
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
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn hidden_subcommands_are_not_proposed() {
        let said = |word: &str| {
            let error = Arguments::try_parse_from(["redlock-proxy", word]).expect_err("no subcommand");
            without_hidden(error).to_string()
        };
        for (word, proposed) in [("lokcs", "locks"), ("primary", "primaries")] {
            assert!(said(word).contains(&format!("'{proposed}'")), "{}", said(word));
        }
        for word in ["exec", "exec-primar", "keep-loc", "end-by-signa"] {
            let said = said(word);
            assert!(said.contains("unrecognized subcommand") && !said.contains("similar"), "{said}");
        }
    }

    #[test]
    fn exec_passes_its_arguments_through_unchanged() {
        for first in ["--port", "-h", "--help", "--", "--parent", ""] {
            let words = ["/bin/redis-server", first, "1", "--", "-x", "--help"];
            let mut command = exec::following_this_process(exec::Purpose::Primary).expect("this program");
            command.args(words);
            let line = std::iter::once(command.get_program()).chain(command.get_args());
            let parsed = parse(line.map(OsString::from)).expect("right");
            let Some(Command::ExecPrimary(primary)) = parsed.command else { panic!("another command") };
            assert_eq!(primary.command, words);
        }
    }

    #[test]
    fn wait_duration_requires_a_unit() {
        let wait = |text: &str| {
            let line = ["redlock-proxy", "primaries", "--wait", text];
            match parse(line.map(OsString::from)).map(|arguments| arguments.command) {
                Ok(Some(Command::Primaries(primaries))) => primaries.wait.map(|wait| wait.as_millis()),
                _ => None,
            }
        };
        assert_eq!(
            ["5m", "30s", "500ms", "1h30m"].map(wait),
            [Some(300_000), Some(30_000), Some(500), Some(5_400_000)]
        );
        for wrong in ["5", "m", "-1s", "5 m", "99999999999999999999s", "18446744073709551615h"] {
            assert_eq!(wait(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn dev_starts_three_primaries_unless_told_otherwise() {
        let dev = |line: &[&str]| match parse([&["redlock-proxy", "dev"], line].concat().iter().map(OsString::from)) {
            Ok(Arguments { command: Some(Command::Dev(dev)), .. }) => Ok(dev),
            Ok(_) => panic!("another command"),
            Err(exit) => Err(exit),
        };
        let plain = dev(&[]).expect("right");
        assert_eq!((plain.primaries, plain.server, plain.listen), (3, None, None));
        let full = dev(&["--primaries", "5", "--server", "/x", "--listen", "127.0.0.1:0"]).expect("right");
        assert_eq!((full.primaries, full.server), (5, Some("/x".into())));
        assert_eq!(full.listen.map(|address| address.to_string()).as_deref(), Some("127.0.0.1:0"));
        for wrong in [["--primaries", "0"], ["--primaries", "10"], ["--listen", "nowhere"]] {
            assert_eq!(dev(&wrong).expect_err("wrong"), Exit::Usage, "{wrong:?}");
        }
    }
}
