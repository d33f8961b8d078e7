//! Clients whose commands the proxy only relays.

use crate::lines::{Lines, RequestTag};
use crate::load::{Progress, Work};
use crate::wire::{Reply, put_command};

const VALUE: &[u8] = b"0123456789abcdef";

/// The Redis command that the clients of the relay benchmark send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// Each benchmark client sends `SET` with a 16-byte value.
    Set,
    /// Each benchmark client sends `GET` for the key that an earlier `SET` run has written.
    Get,
    /// Each benchmark client sends one of `SET`, `GETRANGE`, `EXISTS` and `ECHO`, chosen by its index.
    Mixed,
}

/// A benchmark workload of ordinary Redis commands, which the proxy only relays. Each simulated client has its own key,
/// and clients are assigned to the connections round-robin.
#[derive(Debug)]
pub struct Relayed {
    /// Each client's request and expected reply.
    exchanges: Vec<(Vec<u8>, Reply<'static>)>,
    /// Whether an operation is two consecutive requests, like a lock and its release.
    is_paired: bool,
}

impl Relayed {
    /// Creates this many clients that send `command`.
    pub fn new(clients: usize, command: Command) -> Self {
        let exchange = |client: usize| {
            let key = &format!("relayed:{client}:0").into_bytes();
            let missing = [key, &b":missing"[..]].concat();
            let (words, expected): (&[&[u8]], _) = match (command, client % 4) {
                (Command::Set, _) | (Command::Mixed, 0) => (&[b"SET", key, VALUE], Reply::Status(b"OK")),
                (Command::Get, _) => (&[b"GET", key], Reply::Bulk(VALUE)),
                (Command::Mixed, 1) => (&[b"GETRANGE", &missing, b"0", b"9"], Reply::Bulk(b"")),
                (Command::Mixed, 2) => (&[b"EXISTS", &missing], Reply::Integer(0)),
                (Command::Mixed, _) => (&[b"ECHO", VALUE], Reply::Bulk(VALUE)),
            };
            let mut written = Vec::new();
            put_command(&mut written, words);
            (written, expected)
        };
        Self { exchanges: (0..clients).map(exchange).collect(), is_paired: false }
    }

    /// Creates clients whose operation is two consecutive `SET`s.
    pub fn pairs(clients: usize) -> Self {
        Self { is_paired: true, ..Self::new(clients, Command::Set) }
    }

    fn send(&self, tag: RequestTag, lines: &mut Lines) {
        lines.send_encoded(tag.client % lines.count(), tag, &self.exchanges[tag.client].0);
    }
}

impl Work for Relayed {
    fn clients(&self) -> usize {
        self.exchanges.len()
    }

    fn begin(&mut self, client: usize, lines: &mut Lines) {
        self.send(RequestTag { client, step: 0 }, lines);
    }

    fn answered(&mut self, ask: RequestTag, reply: Reply<'_>, lines: &mut Lines) -> Progress {
        if reply != self.exchanges[ask.client].1 {
            Progress::Failed(format!("it is answered {reply:?}"))
        } else if self.is_paired && ask.step == 0 {
            self.send(RequestTag { step: 1, ..ask }, lines);
            Progress::Pending
        } else {
            Progress::Done
        }
    }
}

#[cfg(test)]
mod tests;
