//! Child processes that never outlive the test process.
//!
//! A test process can end by a panic, by `process::exit` after the last test, or by SIGKILL from the test runner, and
//! destructors often do not run. Each child is therefore started through `setpriv --pdeathsig KILL`, so the kernel
//! kills it when its parent dies. For the kernel, the parent is the *thread* that forked. A test's thread ends with the
//! test, while a shared server must keep running, so all children are spawned by one thread that lives as long as the
//! process.
//!
//! Other systems have neither `setpriv` nor `/proc`, and use [`portable`] instead.

mod portable;

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use crate::simulated::{Program, simulator};
use crate::waiting::{POLL_INTERVAL, TIMEOUT};
use crate::wall_clock::clean_up_after;

/// Returns a command that runs `program` and is killed when the test process ends.
pub(crate) fn command(program: &Path) -> Command {
    static SETPRIV: OnceLock<PathBuf> = OnceLock::new();
    if simulator().is_some() {
        return Command::new(program);
    }
    if portable::is_selected() {
        return portable::command(program);
    }
    let setpriv = SETPRIV.get_or_init(|| {
        on_path("setpriv").unwrap_or_else(|| panic!("setpriv (Debian: util-linux) is not on PATH: run `make setup`"))
    });
    let mut command = Command::new(setpriv);
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Footprint {
    /// The process's resident memory, in bytes.
    pub resident_bytes: u64,
    /// Number of file descriptors that the process has open.
    pub descriptors: usize,
    /// User and system CPU time used so far, with a resolution of 10 ms.
    pub processor: Duration,
}

/// Returns whether the process with this ID exists, and has a thread that has not exited.
pub fn lives(process: &str) -> bool {
    let id: u32 = process.trim().parse().expect("a process id");
    if portable::is_selected() {
        return portable::state(id).is_some_and(|state| state != 'Z');
    }
    let threads = fs::read_dir(format!("/proc/{id}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X'])))
}

/// Searches PATH for `program`.
pub fn on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(program)).find(|file| file.is_file())
}

/// A child process, running or exited. Dropping it kills the process.
///
/// Signals are sent only until the child is reaped, because its PID may be reused after that.
#[derive(Debug)]
pub(crate) struct Process {
    name: String,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Real { id: u32, child: Mutex<Child> },
    Simulated(Box<dyn Program>),
}

impl Process {
    /// Starts `command` (made by [`command`]) from a thread that lives as long as the test process, because the kernel
    /// kills the child when the thread that spawned it exits.
    pub(crate) fn spawn(name: impl Into<String>, command: Command) -> Self {
        let name = name.into();
        if let Some(simulator) = simulator() {
            return Self { name, body: Body::Simulated(simulator.spawn(&command)) };
        }

        let (answer, answered) = mpsc::channel();
        spawner().send((command, answer)).expect("the spawning thread lives as long as the process");
        let child = answered.recv().expect("the spawning thread answers every order");
        let child = child.unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Self { name, body: Body::Real { id: child.id(), child: Mutex::new(child) } }
    }

    /// Returns the program's process ID. The `setpriv` wrapper that starts the program execs it, so both have the same
    /// ID.
    pub(crate) fn id(&self) -> u32 {
        let Body::Real { id, .. } = self.body else { panic!("{} is simulated", self.name) };
        id
    }

    pub(crate) fn simulated(&self) -> Option<&dyn Program> {
        if let Body::Simulated(program) = &self.body { Some(&**program) } else { None }
    }

    /// Returns the name used in error messages.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Locks the `Child`, for example to take its pipes.
    pub(crate) fn child(&self) -> MutexGuard<'_, Child> {
        let Body::Real { child, .. } = &self.body else { panic!("{} is simulated", self.name) };
        child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub(crate) fn exit_status(&self) -> Option<ExitStatus> {
        if let Some(program) = self.simulated() {
            return program.exit_status();
        }
        self.child().try_wait().unwrap_or_else(|error| panic!("cannot wait for {}: {error}", self.name))
    }

    /// Sends a signal, unless the process has exited.
    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(program) = self.simulated() {
            return program.signal(signal);
        }

        let mut child = self.child();
        if matches!(child.try_wait(), Ok(None)) {
            kill_process(Pid::from_child(&child), signal)
                .unwrap_or_else(|error| panic!("cannot send {signal:?} to {}: {error}", self.name));
        }
    }

    /// Sends SIGKILL and waits until the process has exited, which closes its sockets.
    pub(crate) fn kill(&self) {
        if let Some(program) = self.simulated() {
            return program.signal(Signal::KILL);
        }

        let mut child = self.child();
        if matches!(child.try_wait(), Ok(Some(_))) {
            return;
        }
        // An error means that the process has already exited.
        let _ = child.kill();
        let _ = child.wait();
        clean_up_after(self.id());
    }

    /// Sends SIGSTOP and waits until the process has stopped, since signals are delivered asynchronously.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
        let started = Instant::now();
        // The state is `t` if the process is being traced.
        while self.simulated().is_none() && !matches!(self.state(), Some('T' | 't')) {
            assert!(started.elapsed() < TIMEOUT, "{} does not stop", self.name);
            thread::sleep(Duration::from_micros(200));
        }
    }

    /// Sends SIGCONT.
    pub(crate) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Returns whether the process has neither exited nor been stopped.
    pub(crate) fn is_running(&self) -> bool {
        self.exit_status().is_none() && self.state() != Some('T')
    }

    /// Waits for the process to exit; panics if it is still running after [`TIMEOUT`].
    pub(crate) async fn wait_exit(&self) -> ExitStatus {
        let started = Instant::now();
        loop {
            if let Some(status) = self.exit_status() {
                return status;
            }
            assert!(started.elapsed() < TIMEOUT, "{} has not exited after {TIMEOUT:?}", self.name);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether this process listens on `port`. Connecting is not enough to tell: another process may own the
    /// port, while this one is about to fail to bind it.
    pub(crate) fn listens_on(&self, port: u16) -> bool {
        const LISTENING: &str = "0A";
        if let Some(program) = self.simulated() {
            // Nothing else has that port.
            return program.exit_status().is_none();
        }
        if portable::is_selected() {
            return portable::listens_on(self.id(), port);
        }
        // A process that has just ended has no descriptors to read.
        let Ok(descriptors) = fs::read_dir(format!("/proc/{}/fd", self.id())) else { return false };
        let inode = |target: PathBuf| Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned());
        let own: Vec<_> = descriptors.flatten().filter_map(|entry| inode(fs::read_link(entry.path()).ok()?)).collect();
        let suffix = format!(":{port:04X}");
        let is_own = |line: String| {
            // Number, local address, remote address, state, queues, timer, retransmits, user, timeout, inode.
            let fields: Vec<&str> = line.split_whitespace().collect();
            matches!(fields[..], [_, local, _, _, _, _, _, _, _, inode, ..]
                if local.ends_with(&suffix) && own.iter().any(|own| own == inode))
        };
        // Listeners come first, so stop after them. Beside a test with thousands of connections, reading the whole
        // table blocks the caller's runtime for seconds, in which its clients renew no lock.
        let sockets = BufReader::new(fs::File::open("/proc/net/tcp").expect("/proc is mounted"));
        let rows = sockets.lines().skip(1).map_while(Result::ok);
        !own.is_empty() && rows.take_while(|row| row.split_whitespace().nth(3) == Some(LISTENING)).any(is_own)
    }

    /// Returns the current resource usage; panics if the process has exited.
    pub(crate) fn footprint(&self) -> Footprint {
        if portable::is_selected() {
            return portable::footprint(self.id()).unwrap_or_else(|| panic!("{} has ended", self.name));
        }
        let gone = |error| panic!("{} cannot be measured: {error}", self.name);
        let status = fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap_or_else(gone);
        let resident = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
        let resident = resident.unwrap_or_else(|| panic!("{} has ended", self.name));
        let descriptors = fs::read_dir(format!("/proc/{}/fd", self.id()))
            .map_or_else(|error| panic!("{}: {error}", self.name), Iterator::count);
        // Fields 14 and 15 are user and system time in clock ticks. Linux reports 100 per second, regardless of its
        // internal tick rate.
        let ticks = |field: usize| self.stat()?.split(' ').nth(field - 3)?.parse::<u64>().ok();
        let ticks = ticks(14).zip(ticks(15)).unwrap_or_else(|| panic!("{} has ended", self.name));
        let processor = Duration::from_millis(10 * (ticks.0 + ticks.1));
        Footprint { resident_bytes: resident * 1024, descriptors, processor }
    }

    /// Returns the one-letter process state, such as `T` for stopped, or `None` if it cannot be read.
    fn state(&self) -> Option<char> {
        if portable::is_selected() { portable::state(self.id()) } else { self.stat()?.chars().next() }
    }

    /// Returns `/proc/<id>/stat` from the third field on. Splits at the last parenthesis, because the program name may
    /// contain parentheses.
    fn stat(&self) -> Option<String> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.id())).ok()?;
        Some(stat.rsplit_once(") ")?.1.to_owned())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

type SpawnRequest = (Command, mpsc::Sender<io::Result<Child>>);

fn spawner() -> &'static mpsc::Sender<SpawnRequest> {
    static SPAWNER: OnceLock<mpsc::Sender<SpawnRequest>> = OnceLock::new();
    SPAWNER.get_or_init(|| {
        let (orders, received) = mpsc::channel::<SpawnRequest>();
        let spawn_all = move || {
            for (mut command, answer) in received {
                // The requester may have panicked in the meantime. The `Child` is then dropped, and the child process
                // dies with this one.
                let _ = answer.send(command.spawn());
            }
        };
        thread::Builder::new().name("spawner".into()).spawn(spawn_all).expect("a thread can be started");
        orders
    })
}
