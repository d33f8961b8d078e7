//! Writes the client's warnings on a thread of their own.
//!
//! Logging can block for any time, as while the program holds the lock of standard output or error. On the client's
//! thread, that would stop all renewals and timers.

use std::sync::{OnceLock, mpsc};
use std::thread;

use tokio::sync::watch;

type Entry = Box<dyn FnOnce() + Send>;

/// Starts its thread with the first entry. Dropping it ends the thread after the last one.
#[derive(Default)]
pub(crate) struct Log {
    queue: OnceLock<mpsc::Sender<Entry>>,
    /// It has a receiver for each entry that is not written yet.
    pending: watch::Sender<()>,
}

impl Log {
    /// Queues `write`, without waiting for it.
    pub(crate) fn push(&self, write: impl FnOnce() + Send + 'static) {
        let pending = self.pending.subscribe();
        let entry = move || {
            write();
            drop(pending);
        };
        // Without the thread, warnings are dropped: locks work without them.
        let _ = self.queue.get_or_init(start_thread).send(Box::new(entry));
    }

    /// Waits until all entries are written.
    pub(crate) async fn flush(&self) {
        self.pending.closed().await;
    }
}

fn start_thread() -> mpsc::Sender<Entry> {
    let (queue, entries) = mpsc::channel::<Entry>();
    let _ = thread::Builder::new().name("redlock-log".to_owned()).spawn(move || {
        for write in entries {
            write();
        }
    });
    queue
}
