//! Shows which requests of programs were at a proxy when it failed.
//!
//! A program chooses its proxy and retries by itself, so only the wire shows that. A tap forwards the connections to one
//! proxy or to the balancer, and pairs their requests with the replies. It resets those that reach no proxy.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use support::Value;
use support::resp::parse;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::balancer::Balancer;
use super::journal::{Cause, Journal};

pub(super) struct Tap {
    pub(super) address: SocketAddr,
    accepting: JoinHandle<()>,
}

#[derive(Clone)]
pub(super) enum Target {
    /// Its index and address.
    Proxy(usize, String),
    Balancer(Arc<Balancer>),
}

impl Tap {
    pub(super) async fn start(target: Target, journal: &Arc<Journal>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        let journal = Arc::clone(journal);
        let accepting = tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.expect("a connection can be accepted");
                tokio::spawn(target.clone().serve(client, Arc::clone(&journal)));
            }
        });
        Self { address, accepting }
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Target {
    async fn serve(self, client: TcpStream, journal: Arc<Journal>) {
        match self.connect().await {
            Some((proxy, server)) => {
                Connection { proxy, journal, pending: Mutex::default() }.carry(client, server).await;
            }
            None => drop(client.set_zero_linger()),
        }
    }

    async fn connect(&self) -> Option<(usize, TcpStream)> {
        match self {
            Self::Proxy(index, address) => Some((*index, TcpStream::connect(address).await.ok()?)),
            Self::Balancer(balancer) => {
                let dialed = Instant::now();
                let stream = TcpStream::connect(balancer.address()).await.ok()?;
                Some((balancer.proxy_of(&stream.local_addr().ok()?.to_string(), dialed).await?, stream))
            }
        }
    }
}

struct Connection {
    proxy: usize,
    journal: Arc<Journal>,
    /// The requests without a reply, and when each was sent.
    pending: Mutex<VecDeque<(Duration, Value)>>,
}

impl Connection {
    async fn carry(self, mut client: TcpStream, mut server: TcpStream) {
        // Socket options fail only on a connection that has ended.
        let _ = client.set_nodelay(true).and(server.set_nodelay(true));
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();

        let pending = || self.pending.lock().expect("no holder panics");
        let requests = forward(from_client, to_server, |request| pending().push_back((self.journal.now(), request)));
        let replies = forward(from_server, to_client, |reply| {
            if !matches!(reply, Value::Push(_))
                && let Some((sent, request)) = pending().pop_front()
            {
                // The program may have stopped waiting for an isolated proxy's reply.
                self.note(sent, &request, &[Cause::Isolation]);
            }
        });
        tokio::join!(requests, replies);

        for (sent, request) in pending().drain(..) {
            self.note(sent, &request, &[Cause::Isolation, Cause::Crash]);
        }
    }

    /// Records the request as stranded, if the proxy has failed for one of the `causes` since it was sent.
    fn note(&self, sent: Duration, request: &Value, causes: &[Cause]) {
        let Value::Array(words) = request else { return };
        let during = sent..self.journal.now();
        let mut entries = self.journal.entries();
        let has_failed = entries.outages_at(Some(self.proxy), during.clone()).any(|it| causes.contains(&it.cause));
        // A package renews in the background, and a renewal blocks no lock.
        if !has_failed || words[0].text().eq_ignore_ascii_case("REXTEND") {
            return;
        }

        for word in words {
            if let Some(lock) = entries.locks.get_mut(&word.text()) {
                lock.stranded.push((self.proxy, during.clone()));
            }
        }
    }
}

/// Copies one direction until it ends, and shows each message to `observe` first.
async fn forward(mut source: ReadHalf<'_>, mut sink: WriteHalf<'_>, observe: impl Fn(Value)) {
    let mut chunk = vec![0; 4096];
    let mut unparsed = Vec::new();
    while let Ok(count @ 1..) = source.read(&mut chunk).await {
        unparsed.extend_from_slice(&chunk[..count]);
        while let Some((message, length)) = parse(&unparsed).expect("both sides speak RESP") {
            unparsed.drain(..length);
            observe(message);
        }
        if sink.write_all(&chunk[..count]).await.is_err() {
            break;
        }
    }
    let _ = sink.shutdown().await;
}

#[cfg(test)]
mod tests;
