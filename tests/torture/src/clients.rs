//! The clients. Each repeats one kind of lock workload, through randomly chosen proxies.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::index;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use crate::line::Line;
use crate::record::Record;
use crate::recorder::Recorder;
use crate::score::Mode;

pub(crate) const CLIENTS: u64 = 64;
const KEYS: usize = 48;

/// Returns the name of one of the locks that all clients contend for. `number` is taken modulo the number of such
/// locks.
pub(crate) fn key(number: usize) -> String {
    format!("torture:{}", number % KEYS)
}

/// The longest ttl that the proxies grant. It is short because a primary that has lost data is quarantined for this
/// long, and must recover within one phase of the test.
pub(crate) const LONGEST_TTL: u64 = 2_500;
/// The longest ttl with `refill=on`, so that some locks last much longer than a refill takes.
pub(crate) const LONG_TTL: u64 = 20_000;
/// Number of locks that are acquired with `LONG_TTL`. Twice as many clients contend for them.
pub(crate) const LONG_KEYS: u64 = 8;
/// The range of ttls that clients request, in milliseconds.
const TTLS: std::ops::RangeInclusive<u64> = 800..=LONGEST_TTL;

/// The state that all clients share.
#[derive(Debug)]
pub(crate) struct ClientPool {
    pub(crate) record: Arc<Record>,
    pub(crate) addresses: Vec<String>,
    pub(crate) keys: Vec<String>,
    is_over: AtomicBool,
}

impl ClientPool {
    /// Spawns `count` clients, at most [`CLIENTS`], of the proxies at `addresses`. With `has_long_locks`, adds clients
    /// that hold locks with a long ttl. Returns the clients' shared state and their tasks.
    pub(crate) fn gather(
        record: &Arc<Record>,
        addresses: &[String],
        count: u64,
        has_long_locks: bool,
        (seed, round): (u64, u64),
    ) -> (Arc<Self>, JoinSet<()>) {
        let keys = (0..KEYS).map(key).collect();
        let is_over = AtomicBool::new(false);
        let addresses = addresses.to_vec();
        let pool = Arc::new(Self { record: Arc::clone(record), addresses, keys, is_over });
        let live = |number: u64| {
            let stream = (round * CLIENTS + number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            Client::new(Arc::clone(&pool), number, StdRng::seed_from_u64(seed ^ stream)).live(number)
        };
        let clients =
            (0..count).chain(CLIENTS..CLIENTS + if has_long_locks { 2 * LONG_KEYS } else { 0 }).map(live).collect();
        (pool, clients)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Tells the clients not to start any more operations.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// A test client that repeats one kind of lock workload through randomly chosen proxies.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) pool: Arc<ClientPool>,
    pub(crate) recorder: Recorder,
    pub(crate) random: StdRng,
    pub(crate) lines: Vec<Line>,
}

impl Client {
    fn new(pool: Arc<ClientPool>, number: u64, random: StdRng) -> Self {
        let mode = Mode::ALL[usize::try_from(number).expect("few") % Mode::ALL.len()];
        let mode = if number < CLIENTS || matches!(mode, Mode::Shared | Mode::Fence) { mode } else { Mode::Plain };
        let recorder = Recorder { record: Arc::clone(&pool.record), name: format!("client-{number}"), mode };
        let lines = pool.addresses.iter().enumerate().map(|(proxy, address)| Line::new(proxy, address)).collect();
        Self { pool, recorder, random, lines }
    }

    async fn live(mut self, number: u64) {
        let holds_long = number >= CLIENTS;
        self.pause(200).await;
        while !self.pool.is_over() {
            let succeeded = match self.recorder.mode {
                _ if holds_long => self.hold_for_long().await,
                Mode::Plain => self.run_plain().await,
                Mode::Owner => self.take_over().await,
                Mode::Wait => self.run_waiter().await,
                Mode::Session => self.run_session().await,
                Mode::Fence => self.take_numbers().await,
                Mode::Several => self.take_several().await,
                Mode::Shared => self.share().await,
                Mode::Permits => self.take_a_permit().await,
                Mode::LockCode => self.run_lock_code().await,
            };
            self.pause(if succeeded { 120 } else { 240 }).await;
        }
    }

    /// Sleeps for a random time of up to `milliseconds`.
    pub(crate) async fn pause(&mut self, milliseconds: u64) {
        let pause = self.random.random_range(0..=1_000 * milliseconds);
        tokio::time::sleep(Duration::from_micros(pause)).await;
    }

    /// Returns true with a probability of one in `times`.
    pub(crate) fn once_in(&mut self, times: u32) -> bool {
        self.random.random_ratio(1, times)
    }

    pub(crate) fn a_proxy(&mut self) -> usize {
        self.random.random_range(0..self.pool.addresses.len())
    }

    pub(crate) fn a_ttl(&mut self) -> u64 {
        self.random.random_range(TTLS)
    }

    /// Returns a new connection to a random proxy. It connects on first use.
    pub(crate) fn new_line(&mut self) -> Line {
        let proxy = self.a_proxy();
        Line::new(proxy, &self.pool.addresses[proxy])
    }

    pub(crate) fn keys(&mut self, count: usize) -> Vec<String> {
        let chosen = index::sample(&mut self.random, KEYS, count);
        chosen.iter().map(|index| self.pool.keys[index].clone()).collect()
    }
}
