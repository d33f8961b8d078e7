//! Clients that alternately lock and release through the proxy.

use crate::lines::{Lines, RequestTag};
use crate::load::{Progress, Work};
use crate::wire::{Grant, Reply, command_prefix, put_command};

/// The kind of lock to request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// The benchmark clients lock with `RLOCK`, without options.
    Plain,
    /// The benchmark clients lock with `SET … NX` and release with a compare-and-delete script. Their keys begin with
    /// `lock:`, so a proxy with `adopt: lock:*` serves them from the primaries.
    Adopted,
    /// The benchmark clients lock with `SET … NX` and release with a compare-and-delete script, on keys that the proxy
    /// only relays to the upstream.
    Relayed,
}

/// A benchmark workload in which each simulated client repeatedly locks and releases its own key through the proxy.
/// Clients are assigned to the connections round-robin.
#[derive(Debug)]
pub struct Pairs {
    clients: Vec<Client>,
    verb: Verb,
    ttl_ms: i64,
}

#[derive(Debug)]
struct Client {
    /// The RESP encoding of the command that acquires this client's lock.
    lock: Vec<u8>,
    /// The RESP encoding of the command that releases this client's lock, without its last argument, the token.
    release: Vec<u8>,
}

/// The step of a client's operation that requests the lock.
pub(crate) const LOCK: u32 = 0;
const RELEASE: u32 = 1;

/// The value of the `SET … NX` locks.
const VALUE: &[u8] = b"0123456789abcdef0123456789abcdef";
const COMPARE_AND_DELETE: &[u8] = b"return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";

impl Pairs {
    /// Creates this many clients, each with its own key.
    pub fn new(clients: usize, verb: Verb, ttl_ms: u32) -> Self {
        let ttl = ttl_ms.to_string();
        let client = |client| {
            let key = format!("{}:{client}:0", if verb == Verb::Adopted { "lock" } else { "proxy" });
            let (key, ttl) = (key.as_bytes(), ttl.as_bytes());
            let (lock, release) = match verb {
                Verb::Plain => (vec![b"RLOCK", key, ttl], vec![b"RUNLOCK", key]),
                Verb::Adopted | Verb::Relayed => {
                    (vec![b"SET", key, VALUE, b"NX", b"PX", ttl], vec![b"EVAL", COMPARE_AND_DELETE, b"1", key])
                }
            };
            let mut command = Vec::new();
            put_command(&mut command, &lock);
            Client { lock: command, release: command_prefix(release.len() + 1, &release) }
        };
        Self { clients: (0..clients).map(client).collect(), verb, ttl_ms: ttl_ms.into() }
    }

    /// Returns whether the grant has a token, validity left, and no fencing token.
    fn is_good(&self, grant: &Grant<'_>) -> bool {
        grant.fence.is_none() && grant.token.len() == 40 && (1..=self.ttl_ms).contains(&grant.validity_ms)
    }
}

impl Work for Pairs {
    fn clients(&self) -> usize {
        self.clients.len()
    }

    fn begin(&mut self, client: usize, lines: &mut Lines) {
        lines.send_encoded(client % lines.count(), RequestTag { client, step: LOCK }, &self.clients[client].lock);
    }

    fn answered(&mut self, ask: RequestTag, reply: Reply<'_>, lines: &mut Lines) -> Progress {
        let RequestTag { client, step } = ask;
        let token = match (step, self.verb) {
            (RELEASE, _) => None,
            (_, Verb::Adopted | Verb::Relayed) => (reply == Reply::Status(b"OK")).then_some(VALUE),
            (_, Verb::Plain) => reply.grant().filter(|grant| self.is_good(grant)).map(|grant| grant.token),
        };
        match (step, token) {
            (LOCK, Some(token)) => {
                let ask = RequestTag { client, step: RELEASE };
                lines.send_with_prefix(client % lines.count(), ask, &self.clients[client].release, token);
                Progress::Pending
            }
            (RELEASE, _) if reply == Reply::Integer(1) => Progress::Done,
            (LOCK, _) => Progress::Failed(format!("a lock is answered {reply:?}")),
            _ => Progress::Failed(format!("a release is answered {reply:?}")),
        }
    }
}

#[cfg(test)]
mod tests;
