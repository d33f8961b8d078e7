//! Isolation: lock latency while another client or the upstream misbehaves.
//!
//! Locks arrive at a fixed rate, so that a stall counts against every request that it delays. The locking clients
//! connect after the disturbance has started.

use std::fmt::Write as _;
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use support::{Server, ServerOptions, Value, eventually};

use super::Plan;
use crate::connections::Connections;
use crate::load::Pace;
use crate::pairs::Verb;
use crate::panics::caught;
use crate::results::Section;
use crate::series::Series;
use crate::stand::{Parts, Stand};
use crate::wire::put_command;

/// The name of this benchmark case in the results.
pub const CASE: &str = "trouble";
/// The number of locking clients, each with its own connection.
pub const CLIENTS: usize = 64;
/// The number of lock requests per second. It is low enough to be served without queueing even while another client or
/// the upstream misbehaves.
const PER_SECOND: u32 = 1_000;

/// The report's label for the baseline run, in which no client or server misbehaves.
pub const ALONE: &str = "proxy, no trouble";

/// The number of clients that send a command to the upstream server while it is suspended.
const UPSTREAM_CLIENTS: usize = 16;

/// The key of a value so large that a few copies fill every buffer on the way to a client that does not read.
const LONG_VALUE: &[u8] = b"bench:long";
const LONG_BYTES: usize = 100_000;

/// A way in which another client or the upstream server misbehaves while the benchmark measures lock latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// A client sends commands and reads no replies.
    StalledReader,
    /// The upstream accepts commands and never replies.
    SuspendedUpstream,
}

impl Trouble {
    /// All kinds of client or upstream misbehaviour that the benchmark injects.
    pub const ALL: [Self; 2] = [Self::StalledReader, Self::SuspendedUpstream];

    /// Returns the label of the report's row for this kind of misbehaviour.
    pub const fn by(self) -> &'static str {
        match self {
            Self::StalledReader => "proxy, a client reads nothing",
            Self::SuspendedUpstream => "proxy, the upstream stands still",
        }
    }
}

/// Measures lock latency at a fixed request rate, once with each kind of misbehaving client or upstream, and once
/// without any.
pub fn measure(parts: &Parts, plan: &Plan) -> Section {
    let mut setup = Setup::start(parts);
    let described = |by| Series::new(CASE, by, CLIENTS);
    let mut entrants = vec![(described(ALONE), None)];
    entrants.extend(Trouble::ALL.map(|trouble| (described(trouble.by()).against(ALONE, CLIENTS), Some(trouble))));
    let load = plan.load(Pace::Open(PER_SECOND.into()));
    let (series, failed) = plan.try_turns(entrants, |trouble| {
        let active = trouble.map(|trouble| setup.begin(trouble));
        let run = caught(|| setup.stand.pairs(Connections::of(CLIENTS), Verb::Plain, &load));
        if let Some(active) = active {
            setup.end(active);
        }
        run
    });
    let title = format!("Others' trouble, {PER_SECOND} locks due a second, {} primaries", parts.primaries);
    let mut section = Section::of(title, "none", series);
    for reason in failed {
        // Writing to a string cannot fail.
        let _ = writeln!(section.failures, "- **not measured**: {reason}");
    }
    section
}

/// The benchmark's processes: the primaries and the proxy, and the upstream server to which the proxy relays.
struct Setup {
    stand: Stand,
    upstream: Server,
}

/// A misbehaviour of a client or the upstream that the benchmark is currently injecting.
struct ActiveTrouble {
    trouble: Trouble,
    neighbour: Option<NoisyNeighbour>,
    /// The clients that are waiting for the upstream.
    _upstream_clients: Vec<TcpStream>,
}

impl Setup {
    fn start(parts: &Parts) -> Self {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be started");
        let upstream = runtime.block_on(Server::start(parts.kind, ServerOptions::default()));
        let mut parts = parts.clone();
        parts.settings.push(("upstream".to_owned(), upstream.address()));
        let stand = Stand::start(&parts);
        let set = stand.wait(upstream.command(&[&b"SET"[..], LONG_VALUE, &vec![b'x'; LONG_BYTES][..]]));
        assert_eq!(set, Value::ok(), "the long value");
        Self { stand, upstream }
    }

    fn begin(&mut self, trouble: Trouble) -> ActiveTrouble {
        let address = self.stand.proxy.address();
        let neighbour = match trouble {
            Trouble::StalledReader => {
                Some(NoisyNeighbour::start(move |stopped| send_without_reading(&address, stopped)))
            }
            Trouble::SuspendedUpstream => {
                self.upstream.pause();
                None
            }
        };
        let upstream_clients = if neighbour.is_some() { 0 } else { UPSTREAM_CLIENTS };
        ActiveTrouble {
            trouble,
            neighbour,
            _upstream_clients: (0..upstream_clients).map(|_| self.send_to_upstream()).collect(),
        }
    }

    /// Stops the injected misbehaviour of a client or the upstream, and waits until the proxy can use its upstream
    /// again.
    fn end(&mut self, active: ActiveTrouble) {
        match active.trouble {
            Trouble::StalledReader => {}
            Trouble::SuspendedUpstream => self.upstream.resume(),
        }
        if let Some(neighbour) = active.neighbour {
            neighbour.stop();
        }
        let proxy = &self.stand.proxy;
        let is_up = async || proxy.info("upstream").await.as_deref() == Some("up");
        self.stand.wait(eventually(is_up, "the upstream to be back"));
    }

    /// Connects a client that sends a command to the upstream and does not read the reply.
    fn send_to_upstream(&self) -> TcpStream {
        let mut client = connect(&self.stand.proxy.address());
        let mut command = Vec::new();
        put_command(&mut command, &[b"GET", b"bench:wanted"]);
        client.write_all(&command).expect("the proxy takes a command");
        client
    }
}

/// A misbehaving client of the proxy, which runs on its own thread until it is stopped.
struct NoisyNeighbour {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl NoisyNeighbour {
    fn start(disturb: impl FnOnce(&Receiver<()>) + Send + 'static) -> Self {
        let (stop, stopped) = channel();
        Self { stop, thread: std::thread::spawn(move || disturb(&stopped)) }
    }

    fn stop(self) {
        drop(self.stop);
        self.thread.join().expect("the noisy client does not panic");
    }
}

/// Returns whether the stop signal arrives within the given time.
fn is_stopped(stopped: &Receiver<()>, within: Duration) -> bool {
    stopped.recv_timeout(within) != Err(RecvTimeoutError::Timeout)
}

fn connect(address: &str) -> TcpStream {
    TcpStream::connect(address).unwrap_or_else(|error| panic!("cannot connect to {address}: {error}"))
}

/// Acts as a misbehaving client: requests large values and locks from the proxy as fast as the socket accepts them, and
/// never reads a reply. Runs until `stopped` signals.
fn send_without_reading(address: &str, stopped: &Receiver<()>) {
    let mut commands = Vec::new();
    put_command(&mut commands, &[b"GET", LONG_VALUE]);
    put_command(&mut commands, &[b"RLOCK", b"unread", b"1000"]);
    let mut client = connect(address);
    client.set_nonblocking(true).expect("socket options can be set");
    let mut sent = 0;
    loop {
        let pause = match client.write(&commands[sent..]) {
            Ok(count) => {
                sent = (sent + count) % commands.len();
                Duration::ZERO
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Duration::from_millis(10),
            // Reconnect if the proxy closes the connection.
            Err(_) => {
                (client, sent) = (connect(address), 0);
                client.set_nonblocking(true).expect("socket options can be set");
                Duration::from_millis(10)
            }
        };
        if is_stopped(stopped, pause) {
            return;
        }
    }
}
