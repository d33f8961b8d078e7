//! Replaces the harness's sockets and processes on one thread, so that a test runs in the simulation without a change.

use std::cell::Cell;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use rustix::process::Signal;

pub use crate::sockets::{Acceptor, Duplex, Stream};

/// Stands in for the operating system.
pub trait Simulator: Sync {
    /// Opens a TCP connection.
    fn connect(&self, address: SocketAddr) -> Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

    /// Opens a TCP port.
    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Acceptor>>;

    /// Starts a server or a proxy. Panics if the program or one of its arguments is not simulated.
    fn spawn(&self, command: &Command) -> Box<dyn Program>;

    /// Returns the time since the Unix epoch.
    fn unix_time(&self) -> Duration;
}

/// Stands in for a child process.
pub trait Program: Debug + Send + Sync {
    /// Sends a signal. `KILL`, `STOP` and `CONT` take effect before this returns.
    fn signal(&self, signal: Signal);

    /// Returns `None` while it runs.
    fn exit_status(&self) -> Option<ExitStatus>;

    /// Passes each line of its log to `reader`.
    fn follow_log(&self, reader: Box<dyn Fn(String) + Send + Sync>);
}

#[derive(Clone, Copy)]
struct Installed {
    simulator: &'static dyn Simulator,
    world: u64,
    /// How many numbers have been drawn.
    drawn: u16,
}

thread_local! {
    static INSTALLED: Cell<Option<Installed>> = const { Cell::new(None) };
}

/// Sends this thread's later sockets and processes to `simulator`, as a new world. `None` restores the real ones.
pub fn install(simulator: Option<&'static dyn Simulator>) {
    static WORLDS: AtomicU64 = AtomicU64::new(0);
    let world = WORLDS.fetch_add(1, Ordering::Relaxed);
    INSTALLED.set(simulator.map(|simulator| Installed { simulator, world, drawn: 0 }));
}

/// Identifies this thread's simulated world, if it has one. Tests can share servers only if this is the same.
pub fn world() -> Option<u64> {
    INSTALLED.get().map(|installed| installed.world)
}

/// Returns the time since the Unix epoch, on the servers' clock.
pub fn unix_time() -> Duration {
    simulator().map_or_else(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(), Simulator::unix_time)
}

pub(crate) fn simulator() -> Option<&'static dyn Simulator> {
    INSTALLED.get().map(|installed| installed.simulator)
}

/// Returns a number that is new in this thread's world, and the same in every run.
pub(crate) fn draw() -> Option<u16> {
    let installed = INSTALLED.get()?;
    INSTALLED.set(Some(Installed { drawn: installed.drawn + 1, ..installed }));
    Some(installed.drawn)
}
