//! Runs external programs: clients that run to completion, such as redis-cli or a script, and servers that listen until
//! they are dropped.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Instant;

use tokio::process::Command;
use tokio::time::timeout;

use crate::ports::free_port;
use crate::process::{self, Footprint, Process, on_path};
use crate::waiting::{POLL_INTERVAL, TIMEOUT};

/// Runs `redis-cli` against a port of 127.0.0.1 with these arguments; panics when it hangs or is not installed.
pub async fn redis_cli(port: u16, arguments: &[&str]) -> Output {
    let port = port.to_string();
    let mut all = vec!["-h", "127.0.0.1", "-p", &port];
    all.extend_from_slice(arguments);
    run_program("redis-cli", &all, &[]).await
}

/// Runs a program to completion with no stdin and with extra environment variables. The program is looked up in PATH
/// unless its name contains a slash. Panics if it hangs or is not installed.
pub async fn run_program<A: AsRef<OsStr>>(program: &str, arguments: &[A], environment: &[(&str, &str)]) -> Output {
    let path = if program.contains('/') { Some(Path::new(program).to_owned()) } else { on_path(program) };
    let path = path.unwrap_or_else(|| panic!("{program} is not on PATH: run `make setup`"));
    // Use `kill_on_drop` instead of a parent-death signal: the child is forked by the current thread, which may be
    // short-lived.
    let mut command = Command::new(path);
    command.args(arguments).envs(environment.iter().copied()).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(TIMEOUT, command.output()).await;
    let output = output
        .unwrap_or_else(|_| panic!("{program} has not exited after {TIMEOUT:?}"))
        .unwrap_or_else(|error| panic!("cannot run {program}: {error}"));

    assert_no_panic(&output.stderr);
    output
}

/// A program that listens on a port of 127.0.0.1 until this value is dropped. For Redis servers and the proxy, use
/// [`Server`](crate::Server) and [`Proxy`](crate::Proxy).
#[derive(Debug)]
pub struct Listening {
    port: u16,
    process: Process,
}

impl Listening {
    /// Starts a program on a free port and waits until it listens. `arguments` builds the command line for that port.
    pub async fn start(program: &Path, arguments: impl Fn(u16) -> Vec<String>) -> Self {
        let started = Self::try_start(program, arguments, Stdio::inherit()).await;
        started.unwrap_or_else(|reason| panic!("{reason}"))
    }

    /// Like `start`, for a program whose failure should not fail the caller. Its stderr is redirected to `errors`.
    ///
    /// # Errors
    /// Fails if the program exits or does not listen in time.
    pub async fn try_start(
        program: &Path,
        arguments: impl Fn(u16) -> Vec<String>,
        errors: Stdio,
    ) -> Result<Self, String> {
        Self::try_start_at(free_port(), program, arguments, errors).await
    }

    /// Like [`try_start`](Self::try_start), on a given port.
    pub async fn try_start_at(
        port: u16,
        program: &Path,
        arguments: impl Fn(u16) -> Vec<String>,
        errors: Stdio,
    ) -> Result<Self, String> {
        let mut command = process::command(program);
        command.args(arguments(port)).stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors);
        let process = Process::spawn(format!("{} on port {port}", program.display()), command);
        let started = Instant::now();
        while !process.listens_on(port) {
            if process.exit_status().is_some() {
                return Err(format!("{} exited before it listened", process.name()));
            }
            if started.elapsed() >= TIMEOUT {
                return Err(format!("{} does not listen after {TIMEOUT:?}", process.name()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Self { port, process })
    }

    /// Returns the port that the program listens on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the program's resource usage.
    pub fn footprint(&self) -> Footprint {
        self.process.footprint()
    }

    /// Sends SIGTERM, and waits for the process to exit.
    pub async fn shut_down(&self) {
        self.process.signal(rustix::process::Signal::TERM);
        crate::eventually(async || self.process.exit_status().is_some(), "the program to exit").await;
    }

    /// Stops the process with SIGSTOP.
    pub fn pause(&self) {
        self.process.pause();
    }

    /// Lets a paused process continue.
    pub fn resume(&self) {
        self.process.resume();
    }
}

/// Creates the executable file `path` with `text`.
///
/// Another process writes it. If this one did, a child that another thread forks meanwhile would inherit the open
/// descriptor, and executing the file would fail with `ETXTBSY`.
pub fn write_script(path: &Path, text: &str) {
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", r#"printf %s "$1" > "$0" && chmod 755 "$0""#]).arg(path).arg(text);
    assert!(shell.status().expect("sh runs").success(), "{} cannot be written", path.display());
}

/// Fails the test if a program's `output` reports a panic.
#[track_caller]
pub fn assert_no_panic(output: &[u8]) {
    let output = String::from_utf8_lossy(output);
    assert!(!output.contains(" panicked"), "the proxy has reported a panic: {output}");
}
