//! System calls of a running process, counted by `strace`.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

/// A timeout that only guards against hangs.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An `strace` process that is counting the system calls of another process.
pub struct Trace {
    strace: Child,
    summary: NamedTempFile,
}

impl Trace {
    /// Starts tracing all threads of this process.
    ///
    /// # Errors
    /// Says why the process cannot be traced.
    pub fn of(process: u32) -> Result<Self, String> {
        let summary = NamedTempFile::new().expect("a temporary file can be made");
        let mut command = Command::new("strace");
        command.args(["-f", "-q", "-c", "-p", &process.to_string(), "-o"]).arg(summary.path());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let strace = command.spawn().map_err(|error| format!("cannot run strace: {error}"))?;
        let mut trace = Self { strace, summary };
        let began = Instant::now();
        while !is_traced(process) {
            let ended = trace.strace.try_wait().map_err(|error| error.to_string())?;
            if let Some(status) = ended {
                return Err(format!("strace may not attach ({status})"));
            }
            if began.elapsed() > TIMEOUT {
                return Err("strace does not start".into());
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(trace)
    }

    /// Ends the trace, and returns the count of each system call.
    ///
    /// # Errors
    /// Says what strace has printed instead.
    pub fn end(mut self) -> Result<BTreeMap<String, u64>, String> {
        kill_process(Pid::from_child(&self.strace), Signal::INT)
            .map_err(|error| format!("strace has exited: {error}"))?;
        self.strace.wait().map_err(|error| error.to_string())?;
        let summary = fs::read_to_string(self.summary.path()).map_err(|error| error.to_string())?;
        let calls = calls_of(&summary);
        if calls.is_empty() { Err(format!("strace counts nothing: {summary}")) } else { Ok(calls) }
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        // Detaching lets the traced process continue. The error means that strace has already exited.
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}

/// Returns whether every thread is traced.
fn is_traced(process: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return false };
    threads.flatten().all(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        status.lines().any(|line| line.strip_prefix("TracerPid:").is_some_and(|pid| pid.trim() != "0"))
    })
}

/// Parses strace's summary, whose columns are: share of time, seconds, µs per call, calls, optional errors, name.
fn calls_of(summary: &str) -> BTreeMap<String, u64> {
    let calls = summary.lines().filter_map(|line| {
        let cells: Vec<&str> = line.split_whitespace().collect();
        let name = cells.last().filter(|name| **name != "total" && cells.len() >= 5)?;
        Some(((*name).to_owned(), cells[3].parse().ok()?))
    });
    calls.collect()
}
