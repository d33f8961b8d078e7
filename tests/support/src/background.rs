//! Runs the task of a relay or a mock server, which must keep running while a test blocks.
//!
//! A test may block its only thread on a child process, pause tokio's clock, or shut down its runtime while another
//! runtime still uses a relay. The task therefore has a runtime and a thread of its own, on the real clock. In a
//! simulation nothing blocks, so it runs on the test's runtime.

use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};

use crate::simulated::simulator;
use crate::sockets::{Acceptor, Stream, listen_on_free_port};

/// A handle for spawning tasks. They end when their [`Background`] is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    runtime: Handle,
    stopped: watch::Receiver<()>,
}

impl Tasks {
    pub(crate) fn spawn(&self, task: impl Future + Send + 'static) {
        let mut stopped = self.stopped.clone();
        self.runtime.spawn(async move {
            tokio::select! {
                biased;
                _ = stopped.changed() => {}
                _ = task => {}
            }
        });
    }
}

/// Dropping it cancels all its tasks, and joins their thread.
#[derive(Debug)]
pub(crate) struct Background {
    pub(crate) tasks: Tasks,
    _running: watch::Sender<()>,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Background {
    pub(crate) fn start(name: &str) -> Self {
        let (running, stopped) = watch::channel(());
        if simulator().is_some() {
            return Self { tasks: Tasks { runtime: Handle::current(), stopped }, _running: running, thread: None };
        }

        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be made");
        let tasks = Tasks { runtime: runtime.handle().clone(), stopped };
        let (stop, stopped) = oneshot::channel::<()>();
        let run = move || _ = runtime.block_on(stopped);
        let thread = thread::Builder::new().name(name.into()).spawn(run).expect("a thread can be started");
        Self { tasks, _running: running, thread: Some((stop, thread)) }
    }

    /// Opens a free loopback port for the tasks.
    pub(crate) fn listen(&self) -> (u16, Box<dyn Acceptor>) {
        let _runtime = self.tasks.runtime.enter();
        listen_on_free_port()
    }

    /// Runs the task that `serve` returns for each connection to a free loopback port, and returns that port.
    pub(crate) fn serve<F>(&self, mut serve: impl FnMut(Stream) -> F + Send + 'static) -> u16
    where
        F: Future + Send + 'static,
    {
        let ((port, listener), tasks) = (self.listen(), self.tasks.clone());
        self.tasks.spawn(async move {
            loop {
                if let Ok((stream, _)) = listener.accept().await {
                    tasks.spawn(serve(stream));
                }
            }
        });
        port
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // A panic on that thread has already been printed, and a second panic in a destructor would abort.
            let _ = thread.join();
        }
    }
}
