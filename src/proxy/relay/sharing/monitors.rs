//! Hides the proxy's own commands from a client's `MONITOR`.
//!
//! Sharing requires commands that no client has sent: `INFO` and `ECHO` to detect restarts, and `SELECT` and similar
//! whenever a client moves. An application that monitors its own commands would see these among them. So each is
//! [recorded](record_internal) before it is sent, in the form of the `MONITOR` line that it will produce, and a
//! [`MonitorFilter`] drops one matching line per recorded command.
//!
//! Lines that cannot be matched with certainty are shown. That happens if the server sees a different address than the
//! proxy's local one, or none, and if a monitor lags so much that recorded lines were dropped. A slow monitor never
//! blocks a sender.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::OnceLock;

use bytes::Bytes;
use redlock_net::{Peer, Socket};
use tokio::sync::broadcast::error::TryRecvError;
use tokio::sync::broadcast::{
    Receiver, Sender, {self},
};

use crate::limits::MONITOR_NOTES;

/// Broadcasts the `MONITOR` lines that the proxy's own commands will produce to the filters that hide those lines from
/// clients. It is process-wide, like the local addresses that identify connections, and is created on the first
/// `MONITOR`.
static INTERNAL_LINES: OnceLock<Sender<Bytes>> = OnceLock::new();

/// The `AUTH` command as it appears in a `MONITOR` line. Lines are recorded and compared only up to this word: servers
/// redact its arguments in different ways, and passwords must not be stored here.
const AUTH: &[u8] = b" \"AUTH\"";

/// Records that the proxy is about to send the command `words` over `socket` on its own behalf, so that it is hidden
/// from clients that run `MONITOR`.
pub(crate) fn record_internal(socket: &Socket, words: &[impl AsRef<[u8]>]) {
    record_internal_from(|| address_of(socket), words);
}

/// Records that the proxy is about to send the command `words` on its own behalf, so that it is hidden from clients
/// that run `MONITOR`. `address` returns the connection's local address, and is called only while a monitor is active.
pub(crate) fn record_internal_from(address: impl FnOnce() -> Option<SocketAddr>, words: &[impl AsRef<[u8]>]) {
    if let Some(internal_lines) = INTERNAL_LINES.get().filter(|internal_lines| internal_lines.receiver_count() > 0)
        && let Some(address) = address()
    {
        // Fails only if the last monitor has just disconnected.
        let _ = internal_lines.send(monitor_line(address, words));
    }
}

/// Returns the local address, by which `MONITOR` identifies the connection. Returns `None` for Unix sockets, which
/// `MONITOR` does not distinguish.
pub(crate) fn address_of(socket: &Socket) -> Option<SocketAddr> {
    match socket.local_address() {
        Ok(Peer::Tcp(address)) => Some(address),
        _ => None,
    }
}

/// Filters the proxy's own commands out of one client's `MONITOR` stream.
#[derive(Debug)]
pub struct MonitorFilter {
    internal_lines: Receiver<Bytes>,
    /// The `MONITOR` lines that the proxy's own commands will produce, each with the number of occurrences that are
    /// still to be hidden.
    expected: HashMap<Bytes, usize>,
}

impl MonitorFilter {
    /// Creates a filter that hides, from a client's `MONITOR` stream, the commands that the proxy sends on its own
    /// behalf from now on.
    pub(crate) fn new() -> Self {
        let internal_lines = INTERNAL_LINES.get_or_init(|| broadcast::channel(MONITOR_NOTES).0).subscribe();
        Self { internal_lines, expected: HashMap::new() }
    }

    /// Returns whether the complete `reply` is the `MONITOR` line of a command that the proxy sent on its own behalf,
    /// and so should be hidden from the client. Each such command hides only one line.
    pub fn hides(&mut self, reply: &[u8]) -> bool {
        self.receive_internal_lines();
        let Some(line) = comparable_part(reply) else { return false };
        match self.expected.get_mut(line) {
            None => return false,
            Some(times @ 2..) => *times -= 1,
            Some(_) => drop(self.expected.remove(line)),
        }
        true
    }

    fn receive_internal_lines(&mut self) {
        while !self.internal_lines.is_empty() {
            match self.internal_lines.try_recv() {
                Ok(line) => {
                    if self.expected.len() >= MONITOR_NOTES {
                        // Commands that the server refuses produce no line, so their entries would accumulate.
                        self.expected.clear();
                    }
                    *self.expected.entry(line).or_default() += 1;
                }
                Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }
}

/// Predicts the `MONITOR` line for the command `words` sent from `address`, [from the address onward](comparable_part).
/// Escaping is not reproduced, so a command with arguments that the server escapes does not match its prediction and is
/// not hidden.
fn monitor_line(address: SocketAddr, words: &[impl AsRef<[u8]>]) -> Bytes {
    let mut line = format!("{address}]").into_bytes();
    for word in words {
        line.extend([b" \"", word.as_ref(), b"\""].concat());
        if line.ends_with(AUTH) {
            break;
        }
    }
    line.into()
}

/// Returns the part of a `MONITOR` line that starts at the client address, without any arguments of `AUTH`. Returns
/// `None` unless `reply` is a line such as `+1700000000.123456 [0 10.0.0.1:50000] "SELECT" "2"`.
fn comparable_part(reply: &[u8]) -> Option<&[u8]> {
    let line = reply.strip_prefix(b"+")?.strip_suffix(b"\r\n")?.splitn(3, |byte| *byte == b' ').nth(2)?;
    let (address, words) = line.split_at(line.iter().position(|byte| *byte == b' ')?);
    if words.starts_with(AUTH) { line.get(..address.len() + AUTH.len()) } else { Some(line) }
}

#[cfg(test)]
mod tests;
