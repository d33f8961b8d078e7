//! A fault-injecting TCP proxy, similar to Toxiproxy.
//!
//! The relay sits between the proxy and a primary, or between a client and the proxy. It forwards bytes until a fault
//! is set, then discards, holds, delays, throttles or truncates them in one or both directions. A fault applies to all
//! connections, starting with the next byte. A test can thus lose a reply but not its command, which no signal to a
//! server can achieve.
//!
//! The relay works on bytes, not packets, so discarded data has already been acknowledged to the sender. Packet loss
//! that lasts until TCP times out is a different fault. The relay can cut a command or a reply in the middle.
//!
//! It runs in the `background`. Its methods take effect before they return. Random
//! values derive from the seed, the connection ID and the direction, so a run is reproducible up to the timing of the
//! two endpoints.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::io::{AsyncWriteExt, split};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

use crate::background::{Background, Tasks};
use crate::simulated::simulator;
use crate::sockets::{self, Acceptor, Stream};
use crate::waiting::{TIMEOUT, eventually};

mod links;
mod pump;
mod split;
use links::{Link, Shared, Signals};
use pump::{End, Pump};
pub use split::Cuts;

/// A direction of data flow through the relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    /// Data flows from the relay's client to the target server, as commands do.
    ToServer,
    /// Data flows from the target server to the relay's client, as replies do.
    ToClient,
}

impl Direction {
    /// Both directions.
    pub const BOTH: [Direction; 2] = [Direction::ToServer, Direction::ToClient];
}

/// How the fault-injecting TCP relay treats the bytes that flow in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// The relay forwards data and EOF unchanged.
    #[default]
    Forward,
    /// The relay reads and discards data and EOF. Data that it had buffered or delayed is discarded too.
    BlackHole,
    /// The relay reads and buffers data without forwarding it. Setting another fault later delivers it in one burst,
    /// except for `BlackHole`, which discards it.
    Hold,
    /// The relay stops reading, so the sender sees backpressure once the kernel's buffers are full.
    Stall,
    /// Delay each chunk by `latency` plus a random fraction of `jitter`, preserving order.
    Delay {
        /// The minimum delay that the relay adds to each chunk of data.
        latency: Duration,
        /// The maximum random delay that the relay adds on top of the fixed latency.
        jitter: Duration,
    },
    /// Forward data in chunks of `bytes`, one per `pause`. The rate holds on a busy machine: late chunks catch up.
    Drip {
        /// Number of bytes that the relay forwards at a time; at least 1.
        bytes: usize,
        /// The pause between two chunks of data that the relay forwards.
        pause: Duration,
    },
    /// The relay forwards each chunk of commands in pieces, as TCP may.
    Split {
        /// Where the pieces end.
        cuts: Cuts,
        /// The pause between two pieces of a chunk.
        pause: Duration,
    },
    /// The relay forwards `after` more bytes on each connection, then closes both of its sides.
    Truncate {
        /// Number of bytes to forward before closing.
        after: u64,
    },
}

impl Fault {
    /// A delay without jitter.
    pub fn latency(latency: Duration) -> Self {
        Self::Delay { latency, jitter: Duration::ZERO }
    }
}

/// A snapshot of one connection through the relay, open or closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connection {
    /// Sequence number in order of acceptance, starting at 1.
    pub id: u64,
    /// When the relay accepted the connection.
    pub opened: Instant,
    /// Whether the connection is still open.
    pub is_open: bool,
    /// Number of bytes that the relay has delivered to the target server on this connection.
    pub bytes_to_server: u64,
    /// Number of bytes that the relay has delivered to the client on this connection.
    pub bytes_to_client: u64,
}

/// A running TCP proxy that injects network faults. Dropping it closes its port and all its connections.
#[derive(Debug)]
pub struct Relay {
    port: u16,
    shared: Arc<Shared>,
    listening: UnboundedSender<Listening>,
    _background: Background,
}

impl Relay {
    /// Starts a relay to `target` (`host:port`) on a free port.
    pub fn start(target: impl Into<String>) -> Self {
        Self::start_seeded(target, 0)
    }

    /// Like `start`, with a seed for the jitter.
    pub fn start_seeded(target: impl Into<String>, seed: u64) -> Self {
        Self::start_distant(target, seed, Duration::ZERO)
    }

    /// Like `start_seeded`, over a route whose round trip remains when the relay is healed.
    pub fn start_distant(target: impl Into<String>, seed: u64, round_trip: Duration) -> Self {
        let background = Background::start("relay");
        let shared = Arc::new(Shared::new(target.into(), seed, round_trip / 2));
        let (port, listener) = background.listen();
        #[expect(clippy::disallowed_methods, reason = "a test sends only a few requests, and must not block")]
        let (listening, requests) = unbounded_channel();
        background.tasks.spawn(run(Arc::clone(&shared), port, listener, requests, background.tasks.clone()));
        Self { port, shared, listening, _background: background }
    }

    /// Returns the relay's port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Sends new connections to another target, as after a DNS change. Open connections are unaffected.
    pub fn redirect(&self, target: String) {
        *self.shared.target.lock().expect("the mutex is not poisoned") = target;
    }

    /// Returns `127.0.0.1:port`, the address to connect to instead of the target.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Sets the fault for one direction of all current and future connections, starting with the next byte.
    pub fn set(&self, direction: Direction, fault: Fault) {
        self.shared.fault(direction).send_replace(fault);
    }

    /// Sets the fault for both directions.
    pub fn set_both(&self, fault: Fault) {
        for direction in Direction::BOTH {
            self.set(direction, fault);
        }
    }

    /// Sets [`Fault::Hold`] for requests, starting with the first chunk that contains `trap`.
    pub fn hold_from(&self, trap: impl AsRef<[u8]>) {
        *self.shared.trap.lock().expect("the mutex is not poisoned") = Some(trap.as_ref().to_vec());
    }

    /// Waits until the relay holds requests.
    pub async fn holding(&self) {
        eventually(async || *self.shared.fault(Direction::ToServer).borrow() == Fault::Hold, "a held request").await;
    }

    /// Clears all faults and accepts connections again. Held data is delivered; discarded data stays lost.
    pub fn heal(&self) {
        self.set_both(Fault::Forward);
        self.accept();
    }

    /// Closes both sides of every connection with FIN, discarding held data. New connections are unaffected.
    pub fn cut(&self) {
        self.end_all(End::Close);
    }

    /// Resets both sides of every connection with RST, discarding held data. New connections are unaffected.
    pub fn reset(&self) {
        self.end_all(End::Reset);
    }

    /// Discards all further data and EOF on connection `id`, in both directions. Other connections are unaffected.
    pub fn swallow(&self, id: u64) {
        let links = self.shared.links();
        let link = links.iter().find(|link| link.id == id);
        link.expect("a connection of this relay").swallowed.store(true, Ordering::Release);
    }

    /// Silently discards all further data and EOF on every current and future connection from the address `source`.
    /// With `None`, new connections are forwarded again, but those already affected keep discarding, as if they had
    /// timed out unnoticed.
    pub fn swallow_from(&self, source: Option<IpAddr>) {
        let links = self.shared.links();
        *self.shared.swallowed_source.lock().expect("the mutex is not poisoned") = source;
        for link in links.iter().filter(|link| Some(link.source) == source) {
            link.swallowed.store(true, Ordering::Release);
        }
    }

    /// Half-closes all current connections in one direction, as if the sender had done so. The other direction stays
    /// open.
    pub fn half_close(&self, direction: Direction) {
        // Hold the lock, so that a connection is either registered before the signal and receives it, or registered
        // after it.
        let _links = self.shared.links();
        self.shared.half_close(direction).send_modify(|count| *count += 1);
    }

    /// Closes the listening port, so new connections are refused. Open connections are unaffected.
    pub fn refuse(&self) {
        self.set_port_state(PortState::Closed);
    }

    /// Reopens the listening port.
    pub fn accept(&self) {
        self.set_port_state(PortState::Open);
    }

    /// Returns all connections so far, in order of acceptance.
    pub fn connections(&self) -> Vec<Connection> {
        self.shared.links().iter().map(|link| link.describe()).collect()
    }

    /// Returns the number of connections accepted so far.
    pub fn accepted(&self) -> usize {
        self.shared.links().len()
    }

    /// Returns the number of open connections.
    pub fn open(&self) -> usize {
        self.connections().iter().filter(|connection| connection.is_open).count()
    }

    /// Bytes delivered in this direction, over all connections.
    pub fn bytes(&self, direction: Direction) -> u64 {
        self.shared.links().iter().map(|link| link.delivered(direction).load(Ordering::Relaxed)).sum()
    }

    /// Bytes read from the sender in this direction, whether or not they were delivered.
    pub fn bytes_read(&self, direction: Direction) -> u64 {
        self.shared.links().iter().map(|link| link.read(direction).load(Ordering::Relaxed)).sum()
    }

    fn end_all(&self, end: End) {
        let ending = self.shared.links().len();
        self.shared.ends.send_replace((ending as u64, end));
        if simulator().is_some() {
            // Its tasks run before any time passes.
            return self.shared.links().iter().for_each(|link| link.open.store(false, Ordering::Release));
        }
        self.shared.wait_until("its connections to end", |links| links[..ending].iter().all(|link| !link.is_open()));
    }

    fn set_port_state(&self, wanted: PortState) {
        let (done, answered) = mpsc::channel();
        self.listening.send(Listening { wanted, done }).expect("the relay runs as long as it is owned");
        if simulator().is_none() {
            answered.recv_timeout(TIMEOUT).expect("the relay opens or closes its port");
        }
    }
}

/// Whether the relay's listening port accepts connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PortState {
    Open,
    Closed,
}

/// A request to open or close the listening port, with a channel for the acknowledgement.
#[derive(Debug)]
struct Listening {
    wanted: PortState,
    done: mpsc::Sender<()>,
}

/// Accepts connections and handles requests to open or close the port, until the runtime shuts down.
async fn run(
    shared: Arc<Shared>,
    port: u16,
    listener: Box<dyn Acceptor>,
    mut requests: UnboundedReceiver<Listening>,
    tasks: Tasks,
) {
    let mut listener = Some(listener);
    loop {
        tokio::select! {
            biased;
            request = requests.recv() => {
                let Some(Listening { wanted, done }) = request else { return };
                if wanted == PortState::Closed {
                    listener = None;
                } else if listener.is_none() {
                    listener = Some(bind_again(port).await);
                }
                // The requester may have timed out.
                let _ = done.send(());
            }
            accepted = accept_on(listener.as_deref()) => {
                if let Ok((client, peer)) = accepted {
                    let (link, signals) = shared.register(peer.ip());
                    tasks.spawn(carry(Arc::clone(&shared), link, client, signals));
                }
            }
        }
    }
}

async fn accept_on(listener: Option<&(dyn Acceptor + 'static)>) -> io::Result<(Stream, std::net::SocketAddr)> {
    match listener {
        Some(listener) => listener.accept().await,
        None => std::future::pending().await,
    }
}

async fn bind_again(port: u16) -> Box<dyn Acceptor> {
    let started = Instant::now();
    loop {
        match sockets::listen(port) {
            Ok(listener) => return listener,
            Err(error) => assert!(started.elapsed() < TIMEOUT, "the relay cannot have port {port} again: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Handles one connection from accept to close.
async fn carry(shared: Arc<Shared>, link: Arc<Link>, mut client: Stream, signals: Signals) {
    // Do not race the connect against the end signal: a cancelled connect gives no control over FIN or RST.
    let target = shared.target.lock().expect("the mutex is not poisoned").clone();
    let mut server = sockets::connect(&target).await.ok();
    let end = match &mut server {
        Some(server) => through(&shared, &link, &mut client, server, signals).await,
        // The client's connection has already been accepted, so an unreachable target shows as a reset.
        None => End::Reset,
    };
    for mut stream in [Some(client), server].into_iter().flatten() {
        match end {
            // Closing a socket with unread data would send RST. The call fails only if the connection has ended.
            End::Close => _ = stream.shutdown().await,
            End::Reset => stream.reset(),
        }
    }
    link.open.store(false, Ordering::Release);
    let _links = shared.links();
    shared.ended.notify_all();
}

/// Forwards data until both directions reach EOF, one of them fails, or the relay ends the connection.
async fn through(shared: &Shared, link: &Link, client: &mut Stream, server: &mut Stream, mut signals: Signals) -> End {
    let (from_client, to_client) = split(client);
    let (from_server, to_server) = split(server);
    let [to_server_half_closes, to_client_half_closes] = signals.half_closes;
    let to_server = Pump::new(shared, link, Direction::ToServer, to_server, to_server_half_closes);
    let to_client = Pump::new(shared, link, Direction::ToClient, to_client, to_client_half_closes);
    let told_to_end = async {
        let ended_by_test = signals.ends.wait_for(|(up_to, _)| *up_to >= link.id).await;
        ended_by_test.expect("the sender is in `shared`, which this task holds").1
    };
    tokio::select! {
        biased;
        end = told_to_end => end,
        // No error means that both directions reached EOF.
        ended = async { tokio::try_join!(to_server.run(from_client), to_client.run(from_server)) } => {
            ended.err().unwrap_or(End::Close)
        }
    }
}
