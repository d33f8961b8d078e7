//! The client's own thread, which runs all of its tasks, connections and timers.
//!
//! The caller's runtime cannot be trusted with them. One blocked worker can stop the timers of all workers, and a
//! connection works only while the runtime that has opened it is running.

use std::io;
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{Timeout, timeout};

use crate::Error;

/// Starts its thread on first use, so that a program may fork after it has created a client.
#[derive(Default)]
pub(crate) struct LazyRuntime(OnceLock<Runtime>);

impl LazyRuntime {
    pub(crate) fn get_or_start(&self) -> Result<&Runtime, Error> {
        if let Some(runtime) = self.get() {
            return Ok(runtime);
        }

        // If two callers race, the loser's thread ends immediately.
        match Runtime::start() {
            Ok(runtime) => Ok(self.0.get_or_init(|| runtime)),
            Err(error) => Err(Error::Unavailable(format!("the client cannot start its thread: {error}"))),
        }
    }

    pub(crate) fn get(&self) -> Option<&Runtime> {
        self.0.get()
    }
}

/// A single-threaded runtime. Dropping it ends the thread, without waiting for that.
pub(crate) struct Runtime {
    pub(crate) handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Runtime {
    fn start() -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (report, started) = mpsc::channel();

        // The thread builds the runtime, since tokio forbids dropping one in the caller's asynchronous context.
        thread::Builder::new().name("redlock-client".to_owned()).spawn(move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = report.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => _ = report.send(Err(error)),
            }
        })?;

        let handle = started.recv().map_err(io::Error::other)??;
        Ok(Self { handle, _stop: stop })
    }

    /// Limits a future of the caller, with a timer of this runtime. The caller's timers may be stalled, or paused by a
    /// test.
    pub(crate) fn timeout<F: Future>(&self, limit: Duration, future: F) -> Timeout<F> {
        let _context = self.handle.enter();
        timeout(limit, future)
    }
}
