//! Files that operators provide: decoding their text, and reloading those that are replaced while the proxy runs.
//!
//! Certificates and password files are polled, because Kubernetes, Vault and similar tools replace them without sending
//! a signal, often by switching a symbolic link, which a watch on the file itself would miss.

mod text;

use std::fmt;
use std::sync::{Arc, Weak};

use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

pub(crate) use self::text::read_bounded;
pub use self::text::{
    affects_layout, describe_invisible, escape_layout, is_invisible, parse_boolean, quote, read_text,
};
use crate::limits::FILES_POLL_INTERVAL;

/// A value that is loaded from files, and can be loaded again while it is in use.
pub trait Reloadable: fmt::Debug + Send + Sync {
    /// Reads the files again, and logs a change or a failure. After a failure, the previous value stays in effect.
    fn reload(&self, when: When);
}

/// The condition under which files are reloaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// The files are reloaded only if they have changed.
    Changed,
    /// The files are reloaded even if they appear unchanged.
    Always,
}

/// The values whose files are polled. The references are weak, so that polling ends when a value is no longer in use.
pub type Watched = Vec<Weak<dyn Reloadable>>;

/// Runs forever, polling the files of `watched` and reloading those that have changed. Reloads all of them when
/// `reload_requested` is notified.
pub async fn reload_loop(watched: watch::Receiver<Watched>, reload_requested: Arc<Notify>) {
    loop {
        let when = tokio::select! {
            biased;
            () = reload_requested.notified() => When::Always,
            () = sleep(FILES_POLL_INTERVAL) => When::Changed,
        };
        let all: Vec<_> = watched.borrow().iter().filter_map(Weak::upgrade).collect();
        for one in all {
            // A slow file system must not stall the runtime. The join fails when the runtime shuts down.
            let _ = spawn_blocking(move || one.reload(when)).await;
        }
    }
}

#[cfg(test)]
mod tests;
