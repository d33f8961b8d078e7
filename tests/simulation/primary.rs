//! A model primary: a server process with its keys and its own clock, which drifts within the allowance.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use redlock_locks::lock::Token;
use redlock_locks::primary::members::{Marks, Members};
use redlock_locks::primary::refill::{Edit, RefillError, RefillScope, Refilled, ScriptCalls, Stored};
use redlock_locks::primary::{Marker, MarkerState};
use redlock_locks::protocol::Answer;

use super::canaries::Canary;
use super::failover::Successor;
use super::lua;
use super::memory::Memory;
use super::node::resource_of;
use super::resp::{self, Command};

/// Microseconds since the simulation began, on the clock that the proxies read.
pub(super) type Micros = u64;

/// The data with which a simulated server restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestartFrom {
    Empty,
    Snapshot,
    /// Everything that it had: it syncs every write, or has saved at its shutdown.
    Disk,
}

/// A server's identity, role, clock and bookkeeping keys, as a proxy reads them in a handshake or a refill.
#[derive(Debug, Clone)]
pub(super) struct Seen {
    /// The Redis `run_id` of the server process, which changes at every restart.
    pub(super) run: Arc<str>,
    pub(super) marker: Option<Bytes>,
    pub(super) members: Option<Bytes>,
    pub(super) incarnations: Option<Bytes>,
    pub(super) seal: Option<Bytes>,
    /// The server's wall-clock time.
    pub(super) micros: Micros,
    pub(super) is_replica: bool,
}

#[derive(Debug)]
pub(super) struct Primary {
    number: usize,
    memory: Memory,
    /// The data that the server last saved, which a restart can load; `None` if it has never saved.
    snapshot: Option<Memory>,
    /// Number of saves that it reports.
    pub(super) saves: u64,
    /// Number of times that the server has restarted.
    restarts: u32,
    pub(super) is_replica: bool,
    /// When the primary last lost lock records, or got deleted ones back from a snapshot or another server; `None` if
    /// never.
    pub(super) lost_data_at: Option<Micros>,
    /// When a proxy last marked it as having lost data.
    pub(super) marked_at: Option<Micros>,
    /// When it last entered a grace period although it may have its data. Its releases then count as forgotten.
    pub(super) distrusted_at: Option<Micros>,
    /// When it was last seen in quarantine after a long time without faults.
    pub(super) calm_at: Option<Micros>,
    /// The primary's wall-clock time at the start of the simulation, plus all jumps of that clock since.
    offset: Micros,
    /// How far this primary's clock has been stepped backward.
    pub(super) set_back: Micros,
    /// The rate of this primary's clock, in microseconds per second of the proxies' clock.
    rate: u64,
    canary: Option<Canary>,
}

static CALLS: LazyLock<ScriptCalls> = LazyLock::new(|| ScriptCalls::new(RefillScope::Proven));

const SECOND: u64 = 1_000_000;
/// Unix time when a simulation begins.
const EPOCH: Micros = 1_763_765_000 * SECOND;

impl Primary {
    /// Creates a primary whose clock runs fast by `parts_per_million`, or slow if that is negative.
    pub(super) fn new(
        number: usize,
        keys: usize,
        offset: Micros,
        parts_per_million: i64,
        canary: Option<Canary>,
    ) -> Self {
        Self {
            number,
            memory: Memory::empty(keys),
            snapshot: None,
            saves: 0,
            restarts: 0,
            is_replica: false,
            lost_data_at: None,
            distrusted_at: None,
            marked_at: None,
            calm_at: None,
            offset: EPOCH + offset,
            set_back: 0,
            rate: SECOND.checked_add_signed(parts_per_million).expect("a rate near one"),
            canary,
        }
    }

    /// Runs a command or a script.
    pub(super) fn execute(&mut self, now: Micros, command: &Command<'_>) -> Answer {
        self.memory.with(self.clock(now), |store| match command {
            Command::Plain(words) => store.run(words),
            Command::Script { script, key_count, words } => lua::run(store, script, self.canary, *key_count, words),
        })
    }

    /// Runs a command as a client that bypasses the proxies would.
    pub(super) fn call(&mut self, now: Micros, words: &[&[u8]]) -> Answer {
        self.execute(now, &Command::Plain(words.to_vec()))
    }

    /// Returns the reply to `TIME`.
    pub(super) fn time(&self, now: Micros) -> Micros {
        if self.canary == Some(Canary::ClockStepIgnored) { EPOCH + now } else { self.clock(now) }
    }

    /// Returns the primary's wall-clock time.
    pub(super) fn wall_clock(&self, now: Micros) -> Micros {
        self.clock(now)
    }

    /// Runs the script with which a refill reads these keys.
    pub(super) fn refill_read(&mut self, now: Micros, names: &[Bytes]) -> Vec<Stored> {
        let Answer::Array(pairs) = self.execute_encoded(now, &CALLS.read(names)) else { panic!("the read has failed") };
        pairs.chunks(2).map(|pair| ScriptCalls::parse_read(&pair[0], pair[1].clone()).expect("well-formed")).collect()
    }

    /// Runs the script with which a refill writes. Returns `None` if the marker differs.
    pub(super) fn refill_write(
        &mut self,
        now: Micros,
        calls: &ScriptCalls,
        marker: &Marker,
        edits: &[(Bytes, Edit)],
    ) -> Option<Refilled<()>> {
        let (call, names) = calls.write(marker, edits);
        match self.execute_encoded(now, &call) {
            Answer::Null => None,
            Answer::Bulk(outcomes) if outcomes.ends_with(b"x") => {
                Some(Err(RefillError::UnprovenKey(self.number.to_string(), names[outcomes.len() - 1].clone())))
            }
            Answer::Bulk(_) => Some(Ok(())),
            other => panic!("the write has failed: {other:?}"),
        }
    }

    /// Runs the script that completes a refill. Returns `None` if the marker differs, or this server is a replica.
    pub(super) fn refill_finish(&mut self, now: Micros, marker: &Marker) -> Option<()> {
        (!self.is_replica && self.execute_encoded(now, &CALLS.finish(marker)) != Answer::Null).then_some(())
    }

    pub(super) fn execute_encoded(&mut self, now: Micros, call: &[u8]) -> Answer {
        self.execute(now, &resp::decode(call).expect("a whole command").0)
    }

    /// Returns the tokens of the key's unexpired records.
    pub(super) fn holders(&self, key: usize, now: Micros) -> impl Iterator<Item = &Token> {
        self.memory.records[key].unexpired(self.clock_ms(now))
    }

    /// Sets a lock's key, as a client that bypasses the proxies would.
    pub(super) fn occupy(&mut self, now: Micros, key: usize, value: &[u8], ttl_ms: Option<u64>) {
        let (name, ttl) = (resource_of(key), ttl_ms.unwrap_or_default().to_string());
        let words = [b"SET", name.as_bytes(), value, b"PX", ttl.as_bytes()];
        self.call(now, if ttl_ms.is_some() { &words } else { &words[..3] });
    }

    /// Deletes a lock's key, as a client that bypasses the proxies would.
    pub(super) fn vacate(&mut self, now: Micros, key: usize) {
        self.call(now, &[b"DEL", resource_of(key).as_bytes()]);
    }

    /// Returns when the key will be free if left alone. The time is in the past if it is already free.
    pub(super) fn free_at(&self, key: usize) -> Micros {
        (self.memory.records[key].end_ms * 1_000).saturating_sub(self.offset) * SECOND / self.rate
    }

    /// Returns the run id of the current process.
    pub(super) fn run(&self) -> Arc<str> {
        let restarts = if self.canary == Some(Canary::RunIgnored) { 0 } else { self.restarts };
        format!("{:x}{restarts:04x}", self.number).into()
    }

    pub(super) fn expire_marker(&mut self, now: Micros) {
        self.memory.with(self.clock(now), |_| ());
    }

    pub(super) fn marks(&self) -> &Marks {
        &self.memory.marks
    }

    pub(super) fn seen(&self, now: Micros) -> Seen {
        let Marks { marker, members, incarnations } = self.memory.marks.clone();
        let seal = self.memory.seal.clone();
        Seen {
            run: self.run(),
            marker,
            members,
            incarnations,
            seal,
            micros: self.time(now),
            is_replica: self.is_replica,
        }
    }

    /// Takes a snapshot for a later restart.
    pub(super) fn save(&mut self) {
        self.snapshot = Some(self.memory.clone());
        self.saves += 1;
    }

    /// Restarts the server, empty or from the latest snapshot.
    pub(super) fn restart(&mut self, now: Micros, from: RestartFrom) {
        self.restarts += 1;
        self.is_replica = false;
        if from == RestartFrom::Disk {
            return self.save();
        }
        self.flush(now);
        if let Some(saved) = self.snapshot.clone().filter(|_| from == RestartFrom::Snapshot) {
            self.memory = saved;
        }
    }

    /// Returns a new server that replaces this one in a failover. It has the index `number`, the same clock, and the
    /// initial data that `data` selects.
    pub(super) fn successor(&self, number: usize, now: Micros, data: Successor) -> Self {
        let copy = self.snapshot.clone().filter(|_| data == Successor::LaggingCopy);
        let memory = copy.unwrap_or_else(|| Memory::empty(self.memory.records.len()));
        Self { number, memory, snapshot: None, restarts: 0, is_replica: false, lost_data_at: Some(now), ..*self }
    }

    pub(super) fn flush(&mut self, now: Micros) {
        self.memory = Memory::empty(self.memory.records.len());
        self.lost_data_at = Some(now);
    }

    /// Replaces the data with a copy of `other`'s. Each record keeps its remaining TTL: with absolute expiry times and
    /// clocks an hour apart, it could stay for an hour, which is safe but would outlast the simulation.
    pub(super) fn copy(&mut self, now: Micros, other: &Self) {
        let (here, there) = (self.clock_ms(now).cast_signed(), other.clock_ms(now).cast_signed());
        self.memory = other.memory.clone();
        self.memory.with(self.clock(now), |store| store.shift(|end_ms| here + (end_ms - there).max(0)));
        self.lost_data_at = Some(now);
    }

    /// Whether the marker exists and contains the server's current run id.
    pub(super) fn is_marked(&self) -> bool {
        let marker = self.memory.marks.marker.as_ref().and_then(|marker| Marker::parse(marker));
        marker.is_some_and(|marker| marker.run == self.run())
    }

    /// Whether a proxy could count its vote for a new lock. None does between a loss and its marking.
    pub(super) fn may_vote(&self) -> bool {
        let marker = self.memory.marks.marker.as_ref().and_then(|marker| Marker::parse(marker));
        let is_sound = marker.is_some_and(|marker| marker.state == MarkerState::Sound && marker.run == self.run());
        is_sound && !self.is_replica && self.lost_data_at <= self.marked_at
    }

    pub(super) fn members(&self) -> Option<Members> {
        Some(Members::parse_kept(self.memory.marks.members.as_ref()?)?.0)
    }

    /// Returns the lock's fencing counter, or 0 if it has none.
    pub(super) fn counter(&self, key: usize) -> u64 {
        self.memory.counters[key]
    }

    /// Steps the clock by `by` microseconds.
    pub(super) fn step(&mut self, now: Micros, by: i64) {
        self.offset = self.offset.checked_add_signed(by).expect("the time is in range");
        if by < 0 {
            self.set_back += by.unsigned_abs();
        } else {
            self.lost_data_at = Some(now);
        }
    }

    /// Lets the clock gain during a restart, which loses no record that `trust_disk` does not allow for.
    pub(super) fn gain(&mut self, by: Micros) {
        self.offset += by;
    }

    fn clock(&self, now: Micros) -> Micros {
        self.offset + now * self.rate / SECOND
    }

    fn clock_ms(&self, now: Micros) -> u64 {
        self.clock(now) / 1_000
    }
}
