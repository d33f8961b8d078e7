//! Clients whose commands the proxy only relays.

use support::{Server, Value};

use crate::lines::{Lines, RequestTag};
use crate::load::{Progress, Work};
use crate::wire::{Reply, put_command};

const VALUE: &[u8] = b"0123456789abcdef";

/// A benchmark workload of `GET`s, which the proxy only relays. Each simulated client has its own key, and clients are
/// assigned to the connections round-robin.
#[derive(Debug)]
pub struct Relayed {
    /// Each client's request.
    requests: Vec<Vec<u8>>,
}

fn key(client: usize) -> Vec<u8> {
    format!("relayed:{client}:0").into_bytes()
}

impl Relayed {
    /// Writes the values that this many clients expect to read.
    pub async fn store(server: &Server, clients: usize) {
        let mut connection = server.connect().await;
        for client in 0..clients {
            assert_eq!(connection.call(&[&b"SET"[..], &key(client), VALUE]).await, Value::ok());
        }
    }

    /// Creates this many clients.
    pub fn new(clients: usize) -> Self {
        let request = |client| {
            let mut written = Vec::new();
            put_command(&mut written, &[b"GET", &key(client)]);
            written
        };
        Self { requests: (0..clients).map(request).collect() }
    }
}

impl Work for Relayed {
    fn clients(&self) -> usize {
        self.requests.len()
    }

    fn begin(&mut self, client: usize, lines: &mut Lines) {
        lines.send_encoded(client % lines.count(), RequestTag { client, step: 0 }, &self.requests[client]);
    }

    fn answered(&mut self, _: RequestTag, reply: Reply<'_>, _: &mut Lines) -> Progress {
        if reply == Reply::Bulk(VALUE) { Progress::Done } else { Progress::Failed(format!("it is answered {reply:?}")) }
    }
}

#[cfg(test)]
mod tests;
