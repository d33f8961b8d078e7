//! Finds and runs the programs.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use crate::stage::Environment;
use crate::{Failure, sharing};

/// The kind of a program in the interoperability tests, which determines how the test runner checks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The program tests a Redis client library against the proxy, and checks the results itself.
    Program,
    /// Likewise for a single-server lock library, in each state of a move.
    OwnLocks,
    /// An application that runs while its locks move.
    Moving,
    /// The program opens many connections to a proxy with `upstream_sharing`. The test runner checks that they need few
    /// upstream connections.
    Sharing,
    /// A program from `examples/`, of which two instances compete for locks through different proxies.
    Example,
    /// The program wraps a third-party Redlock library, and calls it as the commands on its standard input direct
    /// (tests/peers/README.md).
    Library,
    /// The program wraps a third-party lock library that is written for a single Redis server, so that the test runner
    /// can use that library through the proxy.
    OneServer,
    /// The program calls several versions of Redisson as the test runner directs.
    Redisson,
    /// A Spring Boot application, of which two instances increment a counter under a lock.
    SpringBoot,
    /// The program holds locks of several Java libraries while their servers stall.
    Stalls,
}

/// A client, lock library or example under test: a directory with an executable named `run`.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) run: PathBuf,
}

/// Where to search for programs: the directory, the depth below it, and their kind.
const SEARCH_PATHS: [(&str, usize, Kind); 5] = [
    ("tests/interop", 1, Kind::Program),
    ("tests/interop", 2, Kind::Program),
    ("tests/interop/locks", 2, Kind::OneServer),
    ("examples", 1, Kind::Example),
    ("tests/peers", 1, Kind::Library),
];

/// Returns the repository's test programs whose names contain an entry of `wanted`, sorted by name. If `wanted` is
/// empty, returns all of them.
pub(crate) fn find(root: &Path, wanted: &[String]) -> Vec<Program> {
    let mut programs = Vec::new();
    for (directory, levels, kind) in SEARCH_PATHS {
        let mut folders = vec![root.join(directory)];
        for _ in 0..levels {
            folders = folders.iter().flat_map(|folder| subfolders(folder)).collect();
        }
        for folder in folders {
            let run = folder.join("run");
            if run.is_file() {
                let name = folder.strip_prefix(root).expect("it was found below it").to_string_lossy();
                let name = name.trim_start_matches("tests/interop/").to_owned();
                let kind = match name.as_str() {
                    "redisson" => Kind::Redisson,
                    "redisson/spring-boot" => Kind::SpringBoot,
                    "stalls" => Kind::Stalls,
                    "moving" => Kind::Moving,
                    "laravel" | "phpredis-sessions" | "rueidislock" | "scripts" => Kind::OwnLocks,
                    name if name.starts_with("wake-lists/") => Kind::OwnLocks,
                    _ => kind,
                };
                programs.push(Program { name, kind, run });
            }
        }
    }
    programs.extend(sharing::CLIENTS.map(|client| Program {
        name: format!("sharing/{client}"),
        kind: Kind::Sharing,
        run: root.join("tests/interop").join(client).join("run"),
    }));
    programs.retain(|program| wanted.is_empty() || wanted.iter().any(|part| program.name.contains(part)));
    programs.sort_by(|one, other| one.name.cmp(&other.name));
    programs
}

fn subfolders(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = folder.read_dir() else { return Vec::new() };
    entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// Builds the command that runs a test program. The kernel kills that process when the thread that starts it exits.
pub(crate) fn command(program: &Program, environment: &Environment) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(&program.run);
    command.envs(environment.iter().map(|(name, value)| (name, value)));
    command.kill_on_drop(true);
    command
}

/// Runs a program, and returns its last line of output or the failure.
pub(crate) async fn run(program: &Program, environment: &Environment, patience: Duration) -> Result<String, Failure> {
    let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    let printed = || std::fs::read_to_string(file.path()).unwrap_or_default();
    let output = |file: &File| Stdio::from(file.try_clone().expect("a descriptor can be duplicated"));
    let mut command = command(program, environment);
    command.stdin(Stdio::null()).stdout(output(file.as_file())).stderr(output(file.as_file()));
    let ended = match tokio::time::timeout(patience, command.status()).await {
        Err(_) => Err(format!("has not exited after {patience:?}")),
        Ok(Err(error)) => Err(format!("cannot be run: {error}")),
        Ok(Ok(status)) if !status.success() => Err(format!("{status}")),
        Ok(Ok(_)) => Ok(()),
    };
    match ended {
        Ok(()) => Ok(printed().lines().last().unwrap_or_default().to_owned()),
        Err(what) => Err(Failure { what, output: printed() }),
    }
}
