//! Keeping the proxy's own commands from a client's `MONITOR`.
//!
//! Sharing takes commands that no client has sent: `INFO` and `ECHO` to see a restart, `SELECT` and the like whenever a client
//! moves. A program that watches its own commands would find those between them. So each is [noted](note_own) before it is sent,
//! as the line that it will make, and a [`MonitorFilter`] leaves out one such line for each note.
//!
//! What is not recognised for certain is shown: where the server sees another address than ours, or none, and where a monitor is so
//! far behind that notes were dropped. Nobody waits for a monitor.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::OnceLock;

use bytes::Bytes;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::broadcast::{self, Receiver, Sender};

use crate::limits::MONITOR_NOTES;
use crate::net::{Peer, Socket};

/// One for the process, as the addresses are that tell connections apart. Empty until a client monitors.
static NOTES: OnceLock<Sender<Bytes>> = OnceLock::new();

/// Servers hide what follows it, each in its own way, and no password is to be kept here.
const AUTH: &[u8] = b" \"AUTH\"";

/// The proxy is about to send these `words` over this `socket`, on its own account.
pub(super) fn note_own(socket: &Socket, words: &[impl AsRef<[u8]>]) {
    note_own_from(|| address_of(socket), words);
}

/// The same for a connection with this `address`, which is asked for only while somebody monitors.
pub(super) fn note_own_from(address: impl FnOnce() -> Option<SocketAddr>, words: &[impl AsRef<[u8]>]) {
    if let Some(notes) = NOTES.get().filter(|notes| notes.receiver_count() > 0)
        && let Some(address) = address()
    {
        // It fails when the last monitor has just gone.
        let _ = notes.send(note(address, words));
    }
}

/// Our end of a connection, by which `MONITOR` names it. Those of a Unix socket all look alike there.
pub(super) fn address_of(socket: &Socket) -> Option<SocketAddr> {
    match socket.local_address() {
        Ok(Peer::Tcp(address)) => Some(address),
        _ => None,
    }
}

/// Which lines of one `MONITOR` are about the proxy's own commands.
#[derive(Debug)]
pub struct MonitorFilter {
    notes: Receiver<Bytes>,
    /// How often each line is still to come.
    expected: HashMap<Bytes, usize>,
}

impl MonitorFilter {
    /// It knows of what is sent from now on.
    pub(super) fn new() -> Self {
        let notes = NOTES.get_or_init(|| broadcast::channel(MONITOR_NOTES).0).subscribe();
        Self { notes, expected: HashMap::new() }
    }

    /// Whether this whole `reply` is to be left out.
    pub fn hides(&mut self, reply: &[u8]) -> bool {
        self.take_notes();
        let Some(line) = noted_part(reply) else { return false };
        match self.expected.get_mut(line) {
            None => return false,
            Some(times @ 2..) => *times -= 1,
            Some(_) => drop(self.expected.remove(line)),
        }
        true
    }

    fn take_notes(&mut self) {
        while !self.notes.is_empty() {
            match self.notes.try_recv() {
                Ok(note) => {
                    if self.expected.len() >= MONITOR_NOTES {
                        // Commands that the server refuses make no line, and their notes would gather.
                        self.expected.clear();
                    }
                    *self.expected.entry(note).or_default() += 1;
                }
                Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }
}

/// The [noted part](noted_part) of the line that these words make. Words that a server escapes make another, which is shown.
fn note(address: SocketAddr, words: &[impl AsRef<[u8]>]) -> Bytes {
    let mut line = format!("{address}]").into_bytes();
    for word in words {
        line.extend([b" \"", word.as_ref(), b"\""].concat());
        if line.ends_with(AUTH) {
            break;
        }
    }
    line.into()
}

/// Of `+1700000000.123456 [0 10.0.0.1:50000] "SELECT" "2"`, all from the address on.
fn noted_part(reply: &[u8]) -> Option<&[u8]> {
    let line = reply.strip_prefix(b"+")?.strip_suffix(b"\r\n")?.splitn(3, |byte| *byte == b' ').nth(2)?;
    let (address, words) = line.split_at(line.iter().position(|byte| *byte == b' ')?);
    if words.starts_with(AUTH) { line.get(..address.len() + AUTH.len()) } else { Some(line) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_is_left_out_for_each_note_and_only_of_that_connection() {
        let mut filter = MonitorFilter::new();
        let commands: [&[&str]; 3] = [&["SELECT", "2"], &["SELECT", "2"], &["AUTH", "user", "secret"]];
        for words in commands {
            note_own_from(|| "[::1]:7".parse().ok(), words);
        }
        for (line, is_hidden) in [
            (r#"[0 [::1]:70] "SELECT" "2""#, false),
            (r#"[0 lua] "SELECT" "2""#, false),
            (r#"[0 [::1]:7] "SELECT" "3""#, false),
            (r#"[0 [::1]:7] "SELECT" "2""#, true),
            (r#"[2 [::1]:7] "SELECT" "2""#, true),
            (r#"[2 [::1]:7] "SELECT" "2""#, false),
            (r#"[0 [::1]:7] "AUTH" "(redacted)" "(redacted)""#, true),
            (r#"[0 [::1]:7] "AUTH" "(redacted)" "(redacted)""#, false),
            ("", false),
        ] {
            assert_eq!(filter.hides(format!("+1.5 {line}\r\n").as_bytes()), is_hidden, "{line}");
        }
    }
}
