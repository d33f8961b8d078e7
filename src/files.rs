//! Files that operators provide: decoding their text, and reloading those that are replaced while the proxy runs.
//!
//! Certificates and password files are polled, because Kubernetes, Vault and similar tools replace them without sending
//! a signal, often by switching a symbolic link, which a watch on the file itself would miss.

use std::fmt;
use std::sync::{Arc, Weak};

use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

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

/// Decodes a text file as editors, spreadsheets and shells save it: UTF-8 or UTF-16, with or without a byte-order mark.
/// The error has the line of the first invalid byte, if known, and a message with the fix.
pub fn decode(bytes: Vec<u8>) -> Result<String, (Option<usize>, String)> {
    match bytes.as_slice() {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err((None, "is UTF-32; save it as UTF-8".to_owned())),
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        // Without a byte-order mark, assume that the first character is ASCII. In UTF-16, one of its two bytes is zero.
        [1..=0x7f, 0, ..] => utf16(&bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => utf16(&bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] => utf8(text.to_vec()),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String, (Option<usize>, String)> {
    String::from_utf8(bytes).map_err(|error| {
        let before = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
        let line = before.filter(|&&byte| byte == b'\n').count() + 1;
        (Some(line), "is not UTF-8, perhaps an older encoding; save it as UTF-8".to_owned())
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, (Option<usize>, String)> {
    let (units, rest) = bytes.as_chunks::<2>();
    let text = if rest.is_empty() {
        String::from_utf16(&units.iter().copied().map(unit).collect::<Vec<_>>()).ok()
    } else {
        None
    };
    text.ok_or_else(|| (None, "looks like UTF-16 and is cut off or damaged; save it as UTF-8".to_owned()))
}

#[cfg(test)]
mod tests;
