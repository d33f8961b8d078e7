//! A tokio runtime on a dedicated thread, for tasks that must keep running while a test blocks.
//!
//! A test may block its only thread on a child process, pause tokio's clock, or shut down its runtime while another
//! runtime still uses a relay. The relay and the scripted node therefore run outside the test's runtime, on the real
//! clock, and stop when their owner is dropped.

use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A current-thread runtime on its own thread. Dropping it cancels all its tasks and joins the thread.
#[derive(Debug)]
pub(crate) struct Background {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Background {
    pub(crate) fn start(name: &str) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be made");
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let run = move || {
            // Stop whether the sender sends or is dropped.
            let _ = runtime.block_on(stopped);
        };
        let thread = thread::Builder::new().name(name.into()).spawn(run).expect("a thread can be started");
        Self { handle, stop: Some(stop), thread: Some(thread) }
    }

    /// Returns the handle for spawning tasks on this runtime.
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic on that thread has already been printed, and a second panic in a destructor would abort.
            let _ = thread.join();
        }
    }
}
