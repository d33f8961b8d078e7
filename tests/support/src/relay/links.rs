//! State shared between the `Relay` handle and its connection tasks.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::pump::End;
use super::{Connection, Direction, Fault};
use crate::waiting::TIMEOUT;

/// The state that the fault-injecting TCP relay shares with its tasks: the current faults, the signals that close
/// connections, and every connection accepted so far.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) target: Mutex<String>,
    pub(super) seed: u64,
    /// The delay in each direction, in addition to any fault.
    pub(super) latency: Duration,
    /// If `Some`, the relay silently discards all data on new connections from this address.
    pub(super) swallowed_source: Mutex<Option<IpAddr>>,
    /// The bytes at which the relay starts to hold requests.
    pub(super) trap: Mutex<Option<Vec<u8>>>,
    faults: [watch::Sender<Fault>; 2],
    half_closes: [watch::Sender<u64>; 2],
    /// Broadcasts `(id, end)`: every connection with an ID up to `id` must close or reset, as `end` specifies.
    pub(super) ends: watch::Sender<(u64, End)>,
    links: Mutex<Vec<Arc<Link>>>,
    /// Notified whenever a connection ends.
    pub(super) ended: Condvar,
}

impl Shared {
    pub(super) fn new(target: String, seed: u64, latency: Duration) -> Self {
        Self {
            target: target.into(),
            seed,
            latency,
            swallowed_source: Mutex::default(),
            trap: Mutex::default(),
            faults: [watch::Sender::default(), watch::Sender::default()],
            half_closes: [watch::Sender::default(), watch::Sender::default()],
            ends: watch::Sender::new((0, End::Close)),
            links: Mutex::default(),
            ended: Condvar::new(),
        }
    }

    pub(super) fn fault(&self, direction: Direction) -> &watch::Sender<Fault> {
        &self.faults[direction as usize]
    }

    /// Starts to hold requests if `request` contains the trap.
    pub(super) fn check_trap(&self, request: &[u8]) {
        let mut trap = self.trap.lock().expect("the mutex is not poisoned");
        if trap.take_if(|trap| request.windows(trap.len()).any(|bytes| bytes == *trap)).is_some() {
            self.fault(Direction::ToServer).send_replace(Fault::Hold);
        }
    }

    pub(super) fn half_close(&self, direction: Direction) -> &watch::Sender<u64> {
        &self.half_closes[direction as usize]
    }

    pub(super) fn links(&self) -> MutexGuard<'_, Vec<Arc<Link>>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a newly accepted connection. Returns its state, and its receivers for the close and reset signals sent
    /// from now on.
    pub(super) fn register(&self, source: IpAddr) -> (Arc<Link>, Signals) {
        let mut links = self.links();
        let link = Arc::new(Link::new(links.len() as u64 + 1, source));
        let is_swallowed = *self.swallowed_source.lock().expect("the mutex is not poisoned") == Some(source);
        link.swallowed.store(is_swallowed, Ordering::Release);
        links.push(Arc::clone(&link));
        let half_closes = Direction::BOTH.map(|direction| self.half_close(direction).subscribe());
        (link, Signals { half_closes, ends: self.ends.subscribe() })
    }

    /// Blocks until `condition` holds, rechecking it whenever a connection ends.
    pub(super) fn wait_until(&self, what: &str, condition: impl Fn(&[Arc<Link>]) -> bool) {
        let waiting = self.ended.wait_timeout_while(self.links(), TIMEOUT, |links| !condition(links));
        let (_links, waited) = waiting.unwrap_or_else(PoisonError::into_inner);
        assert!(!waited.timed_out(), "the relay gave up waiting for {what}");
    }
}

/// The receivers through which one relayed connection is told to half-close, close or reset. Injected faults such as
/// delays use another channel.
pub(super) struct Signals {
    pub(super) half_closes: [watch::Receiver<u64>; 2],
    pub(super) ends: watch::Receiver<(u64, End)>,
}

/// The state and byte counters of one connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: u64,
    pub(super) source: IpAddr,
    opened: Instant,
    pub(super) open: AtomicBool,
    /// Whether all data read on this connection is discarded, regardless of the relay's faults.
    pub(super) swallowed: AtomicBool,
    delivered: [AtomicU64; 2],
    read: [AtomicU64; 2],
}

impl Link {
    pub(super) fn new(id: u64, source: IpAddr) -> Self {
        let (delivered, read) = Default::default();
        Self { id, source, opened: Instant::now(), open: true.into(), swallowed: false.into(), delivered, read }
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    pub(super) fn delivered(&self, direction: Direction) -> &AtomicU64 {
        &self.delivered[direction as usize]
    }

    pub(super) fn read(&self, direction: Direction) -> &AtomicU64 {
        &self.read[direction as usize]
    }

    pub(super) fn describe(&self) -> Connection {
        Connection {
            id: self.id,
            opened: self.opened,
            is_open: self.is_open(),
            bytes_to_server: self.delivered(Direction::ToServer).load(Ordering::Relaxed),
            bytes_to_client: self.delivered(Direction::ToClient).load(Ordering::Relaxed),
        }
    }
}
