//! A model primary: the effects of a real one's commands and scripts on a few keys, with its own clock.
//!
//! The clock drifts within the allowance and has millisecond resolution, so a record may expire up to a millisecond
//! early, as on a real server.

use std::sync::Arc;

use bytes::Bytes;
use redlock_locks::lock::{AdoptedRecord, FenceNumber, Holder, KEY_BLOCKER, RepairStep, Revision, Token};
use redlock_locks::primary::members::{Marks, Members};
use redlock_locks::primary::refill::{Edit, Stored};
use redlock_locks::primary::{Marker, MarkerState};
use redlock_locks::protocol::Answer;

use super::canaries::Canary;
use super::failover::Successor;
use super::reclaim::{Notes, ReclaimCall};
use super::record::Slot;
use super::repair::{Guards, RepairCall};
use super::resp::{digits, error};

/// Microseconds since the simulation began, on the clock that the proxies read.
pub(super) type Micros = u64;

/// The data with which a simulated server restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestartFrom {
    Empty,
    Snapshot,
}

/// A Redis command or Lua script that a simulated primary runs on one lock.
#[derive(Debug, Clone)]
pub(super) enum Work {
    SetNx {
        token: Token,
        ttl_ms: u64,
    },
    /// `SET … NX GET`, whose reply is the previous value.
    SetNxGet {
        token: Token,
        ttl_ms: u64,
    },
    TakeShared {
        token: Token,
        ttl_ms: u64,
    },
    Get,
    Ttl,
    TakeOver {
        found: Bytes,
        token: Token,
        ttl_ms: u64,
    },
    Revise(Revision),
    Repair(RepairCall),
    Reclaim(ReclaimCall),
    Extend {
        token: Token,
        ttl_ms: u64,
    },
    Release {
        token: Token,
    },
    GetCounter,
    /// Raises the lock's fencing counter.
    Raise {
        number: FenceNumber,
    },
}

impl Work {
    pub(super) fn token(&self) -> Option<&Token> {
        match self {
            Self::SetNx { token, .. }
            | Self::SetNxGet { token, .. }
            | Self::TakeShared { token, .. }
            | Self::TakeOver { token, .. }
            | Self::Extend { token, .. }
            | Self::Repair(RepairCall { token, .. })
            | Self::Reclaim(ReclaimCall { token, .. })
            | Self::Release { token } => Some(token),
            Self::Get | Self::Ttl | Self::GetCounter | Self::Revise(_) | Self::Raise { .. } => None,
        }
    }

    /// Whether this command may allocate memory, so that a server that is out of memory may refuse it.
    pub(super) fn allocates(&self) -> bool {
        !matches!(
            self,
            Self::Repair(RepairCall { step: RepairStep::Revoke, .. })
                | Self::Get
                | Self::Ttl
                | Self::GetCounter
                | Self::Extend { .. }
                | Self::Release { .. }
        )
    }
}

/// The result of running a command or script ([`Work`]) on a simulated primary.
pub(super) struct Done {
    pub(super) answer: Answer,
    /// A short description of the command and its result, for the simulation's event log.
    pub(super) what: &'static str,
    /// Whether the command stored the caller's token, either in a free key or in place of the same owner's previous
    /// token.
    pub(super) is_grant: bool,
}

impl Done {
    fn new(answer: Answer, what: &'static str) -> Self {
        Self { answer, what, is_grant: false }
    }

    fn grant(answer: Answer, what: &'static str) -> Self {
        Self { answer, what, is_grant: true }
    }
}

const YES: Answer = Answer::Integer(1);
const NO: Answer = Answer::Integer(0);

/// A server's identity, role, clock and bookkeeping keys, as a proxy reads them in a handshake or a refill.
#[derive(Debug, Clone)]
pub(super) struct Seen {
    /// The Redis `run_id` of the server process, which changes at every restart.
    pub(super) run: Arc<str>,
    pub(super) marker: Option<Bytes>,
    pub(super) members: Option<Bytes>,
    pub(super) incarnations: Option<Bytes>,
    /// The server's wall-clock time.
    pub(super) micros: Micros,
    pub(super) is_replica: bool,
}

/// A simulated primary's keys, which a restart loses unless they were saved in a snapshot.
#[derive(Debug, Clone)]
struct Memory {
    records: Vec<Slot>,
    /// The fencing counters of the keys.
    counters: Vec<Option<FenceNumber>>,
    marks: Marks,
    guards: Guards,
    notes: Notes,
}

impl Memory {
    fn empty(keys: usize) -> Self {
        Self {
            records: vec![Slot::default(); keys],
            counters: vec![None; keys],
            marks: Marks::default(),
            guards: Guards::default(),
            notes: Notes::new(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Primary {
    number: usize,
    memory: Memory,
    /// The data that the server last saved, which a restart can load; `None` if it has never saved.
    snapshot: Option<Memory>,
    /// Number of times that the server has restarted.
    restarts: u32,
    pub(super) is_replica: bool,
    /// When the primary last lost lock records, or got deleted ones back from a snapshot or another server; `None` if
    /// never.
    pub(super) lost_data_at: Option<Micros>,
    /// When a proxy last marked it as having lost data.
    pub(super) marked_at: Option<Micros>,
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
            restarts: 0,
            is_replica: false,
            lost_data_at: None,
            marked_at: None,
            calm_at: None,
            offset: EPOCH + offset,
            set_back: 0,
            rate: SECOND.checked_add_signed(parts_per_million).expect("a rate near one"),
            canary,
        }
    }

    /// Runs a command or script on the lock with this key index.
    pub(super) fn execute(&mut self, now: Micros, key: usize, work: &Work) -> Done {
        if key >= self.memory.records.len() {
            self.memory.records.resize(key + 1, Slot::default());
            self.memory.counters.resize(key + 1, None);
        }
        let clock_ms = self.clock_ms(now);
        match work {
            Work::SetNx { token, ttl_ms } | Work::SetNxGet { token, ttl_ms } | Work::TakeShared { token, ttl_ms } => {
                let expires_with_newest = self.canary == Some(Canary::SharedEndOfTheLast);
                match (self.slot(key, clock_ms).take(token, clock_ms + ttl_ms, expires_with_newest), work) {
                    (Ok(()), Work::SetNx { .. }) => Done::grant(Answer::Status("OK".into()), "SET NX: set"),
                    (Ok(()), Work::SetNxGet { .. }) => Done::grant(Answer::Null, "SET NX: set"),
                    (Ok(()), _) => Done::grant(YES, "SET NX: set"),
                    (Err(_), Work::SetNx { .. }) => Done::new(Answer::Null, "SET NX: held"),
                    (Err(holder), _) => Done::new(value_of(holder), "SET NX: held"),
                }
            }
            Work::Get => match self.slot(key, clock_ms).holder() {
                Some(Holder::Value(record))
                    if self.canary == Some(Canary::InventedHolder)
                        && AdoptedRecord::parse(&record).is_some_and(|record| record.accepted() == 0) =>
                {
                    Done::new(Answer::Bulk("stranger".into()), "GET: held")
                }
                Some(holder) => Done::new(value_of(holder), "GET: held"),
                None => Done::new(Answer::Null, "GET: free"),
            },
            Work::Ttl => {
                let left_ms = self.slot(key, clock_ms).end_ms().checked_sub(clock_ms).filter(|left| *left > 0);
                Done::new(Answer::Integer(left_ms.map_or(-2, u64::cast_signed)), "PTTL")
            }
            Work::TakeOver { found, token, ttl_ms } => self.take_over(key, found, token, *ttl_ms, clock_ms),
            Work::Repair(call) => {
                let Memory { records, guards, marks, .. } = &mut self.memory;
                records[key].sweep(clock_ms);
                let (reply, what) = call.run(&mut records[key], guards, marks.marker.as_ref(), clock_ms);
                Done::new(Answer::Integer(reply), what)
            }
            Work::Reclaim(call) => {
                let Memory { records, notes, guards, marks, .. } = &mut self.memory;
                records[key].sweep(clock_ms);
                let guards =
                    if self.canary == Some(Canary::TombstoneIgnored) { &mut Guards::default() } else { guards };
                let (reply, what) = call.run(&mut records[key], (notes, guards), marks.marker.as_ref(), clock_ms);
                Done::new(Answer::Integer(reply), what)
            }
            Work::Revise(revision) => self.revise(key, revision, clock_ms),
            Work::Extend { token, ttl_ms } => {
                let shortens = self.canary == Some(Canary::ExtendWithoutGreaterThan);
                let (slot, asked) = (self.slot(key, clock_ms), clock_ms + ttl_ms);
                if slot.exclusive().is_some_and(|record| record.value.as_bytes() == KEY_BLOCKER.as_bytes()) {
                    return Done::new(Answer::Integer(-1), "extension: blocked");
                }
                let Some(record) = slot.find(token) else { return Done::new(NO, "extension: lacking") };
                record.expires_ms = if shortens { asked } else { asked.max(record.expires_ms) };
                slot.set_end();
                Done::new(YES, "extension: extended")
            }
            Work::Release { token } if self.delete(key, token, clock_ms) => Done::new(YES, "release: deleted"),
            Work::Release { .. } => Done::new(NO, "release: lacking"),
            Work::GetCounter => Done::new(
                self.memory.counters[key].map_or(Answer::Null, |counter| digits(counter.value())),
                "GET: counter",
            ),
            Work::Raise { number } => {
                let before = self.memory.counters[key];
                self.memory.counters[key] = before.max(Some(*number));
                let what = if before < Some(*number) { "raise: accepted" } else { "raise: outrun" };
                Done::new(before.map_or(Answer::Null, |before| digits(before.value())), what)
            }
        }
    }

    fn take_over(&mut self, key: usize, found: &[u8], token: &Token, ttl_ms: u64, clock_ms: u64) -> Done {
        let by_prefix = self.canary == Some(Canary::SigningByPrefix);
        let matches = |value: &[u8]| value == found || by_prefix && owner_of(value) == owner_of(found);
        let slot = self.slot(key, clock_ms);
        let Some(record) = slot.exclusive().filter(|record| matches(record.value.as_bytes())) else {
            return Done::new(NO, "take-over: changed");
        };
        record.value = token.clone();
        record.expires_ms = record.expires_ms.max(clock_ms + ttl_ms);
        slot.set_end();
        Done::grant(YES, "take-over: done")
    }

    fn revise(&mut self, key: usize, revision: &Revision, clock_ms: u64) -> Done {
        let is_blind = self.canary == Some(Canary::CommitWithoutComparing);
        let slot = self.slot(key, clock_ms);
        let revised = slot.exclusive().and_then(|stored| match revision {
            Revision::Replace { record, .. } if is_blind => Some((record.clone(), stored.expires_ms - clock_ms)),
            _ => revision.apply(&adopted(&stored.value)?, stored.expires_ms - clock_ms),
        });
        let Some((record, left_ms)) = revised else {
            return Done::new(NO, "revision: rejected");
        };
        *slot = Slot::of(record.token(), clock_ms + left_ms);
        let what = match revision {
            Revision::Replace { found, record } if found.promised() > record.promised() => "promise: taken back",
            Revision::Replace { .. } => "promise: made",
            Revision::Accept { record, .. } if record.is_released() => "release: accepted",
            Revision::Accept { .. } => "proposal: accepted",
            Revision::Prolong { .. } => "version: prolonged",
        };
        Done::new(YES, what)
    }

    /// Deletes the lock record that equals `token`, and returns whether one was deleted. For an adopted lock, `token`
    /// may carry a "released" flag; it then matches any version of the record of the same acquisition.
    fn delete(&mut self, key: usize, token: &Token, clock_ms: u64) -> bool {
        let ignores_ballots = self.canary == Some(Canary::ConfirmedGrantWithdrawn);
        let slot = self.slot(key, clock_ms);
        let released =
            adopted(token).filter(|record| record.is_released() || ignores_ballots && record.promised() == 0);
        let stored = slot.exclusive().and_then(|stored| adopted(&stored.value));
        match released.zip(stored) {
            Some((released, stored)) if released.grant() == stored.grant() => slot.remove(&stored.token()),
            _ => slot.remove(token),
        }
    }

    /// Returns the reply to `TIME`.
    pub(super) fn time(&self, now: Micros) -> Micros {
        if self.canary == Some(Canary::ClockStepIgnored) { EPOCH + now } else { self.clock(now) }
    }

    /// Returns the primary's wall-clock time.
    pub(super) fn wall_clock(&self, now: Micros) -> Micros {
        self.clock(now)
    }

    /// Returns the contents of the lock with index `key`, or of its fencing counter if `is_counter`, for a refill.
    pub(super) fn stored(&mut self, now: Micros, (key, is_counter): (usize, bool)) -> Stored {
        if is_counter {
            let text = |number: FenceNumber| Stored::Text(number.value().to_string().into(), u64::MAX);
            return self.memory.counters[key].map_or(Stored::Nothing, text);
        }
        let clock_ms = self.clock_ms(now);
        self.slot(key, clock_ms).stored(clock_ms)
    }

    /// Applies `edit` to the key, as the refill script would.
    pub(super) fn edit(&mut self, now: Micros, key: usize, edit: &Edit) {
        let (clock_ms, token) = (self.clock_ms(now), |value: &Bytes| Token::new(value.clone()).expect("a token"));
        let slot = self.slot(key, clock_ms);
        match edit {
            Edit::Put(value, life_ms) | Edit::PutReader(value, life_ms) => slot.put(token(value), clock_ms + life_ms),
            Edit::Delete(value, _) | Edit::DeleteReader(value, _) => drop(slot.remove(&token(value))),
            Edit::Raise(number, _) => {
                self.memory.counters[key] = self.memory.counters[key].max(FenceNumber::new(*number));
            }
            Edit::Promise(_) => unreachable!("the members stay"),
        }
    }

    /// Returns the tokens of the key's unexpired records.
    pub(super) fn holders(&self, key: usize, now: Micros) -> impl Iterator<Item = &Token> {
        self.memory.records[key].tokens(self.clock_ms(now))
    }

    /// Sets the key without an expiry, as a client that bypasses the proxies would.
    pub(super) fn occupy(&mut self, key: usize, value: Token) {
        self.memory.records[key] = Slot::of(value, u64::MAX / 2_000_000);
    }

    /// Deletes the key, as a client that bypasses the proxies would.
    pub(super) fn vacate(&mut self, key: usize) {
        self.memory.records[key] = Slot::default();
    }

    /// Returns when the key will be free if left alone. The time is in the past if it is already free.
    pub(super) fn free_at(&self, key: usize) -> Micros {
        (self.memory.records[key].end_ms() * 1_000).saturating_sub(self.offset) * SECOND / self.rate
    }

    /// Returns the run id of the current process.
    pub(super) fn run(&self) -> Arc<str> {
        let restarts = if self.canary == Some(Canary::RunIgnored) { 0 } else { self.restarts };
        format!("{:x}{restarts:04x}", self.number).into()
    }

    pub(super) fn marks(&self) -> &Marks {
        &self.memory.marks
    }

    pub(super) fn seen(&self, now: Micros) -> Seen {
        let Marks { marker, members, incarnations } = self.memory.marks.clone();
        Seen { run: self.run(), marker, members, incarnations, micros: self.time(now), is_replica: self.is_replica }
    }

    /// Compare-and-set of the bookkeeping keys that the proxies store on this server. If all of them still equal
    /// `found`, stores those values of `written` that are `Some`. Returns whether they matched.
    pub(super) fn set_marks(&mut self, found: &Marks, written: Marks) -> bool {
        let stored = &mut self.memory.marks;
        let replaces = stored == found;
        if replaces {
            stored.marker = written.marker.or(stored.marker.take());
            stored.members = written.members.or(stored.members.take());
            stored.incarnations = written.incarnations.or(stored.incarnations.take());
        }
        replaces
    }

    /// Replaces the marker if it still equals `found` and this server is not a replica. Returns whether it was
    /// replaced.
    pub(super) fn mark(&mut self, found: Option<&Bytes>, marker: &Bytes) -> bool {
        let replaces = !self.is_replica && self.memory.marks.marker.as_ref() == found;
        if replaces {
            self.memory.marks.marker = Some(marker.clone());
        }
        replaces
    }

    /// Takes a snapshot for a later restart.
    pub(super) fn save(&mut self) {
        self.snapshot = Some(self.memory.clone());
    }

    /// Restarts the server, empty or from the latest snapshot.
    pub(super) fn restart(&mut self, now: Micros, from: RestartFrom) {
        self.restarts += 1;
        self.is_replica = false;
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
        let (here, there) = (self.clock_ms(now), other.clock_ms(now));
        self.memory = other.memory.clone();
        self.memory.records.iter_mut().for_each(|slot| slot.shift(|end_ms| here + end_ms.saturating_sub(there)));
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
        self.memory.counters[key].map_or(0, FenceNumber::value)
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

    fn clock(&self, now: Micros) -> Micros {
        self.offset + now * self.rate / SECOND
    }

    fn clock_ms(&self, now: Micros) -> u64 {
        self.clock(now) / 1_000
    }

    /// Returns the lock records stored under the key, after removing those that have expired by `clock_ms`.
    fn slot(&mut self, key: usize, clock_ms: u64) -> &mut Slot {
        let slot = &mut self.memory.records[key];
        slot.sweep(clock_ms);
        slot
    }
}

/// Returns the reply to `GET` on a key with this holder.
fn value_of(holder: Holder) -> Answer {
    match holder {
        Holder::Value(value) => Answer::Bulk(value),
        _ => error("WRONGTYPE Operation against a key holding the wrong kind of value"),
    }
}

fn adopted(token: &Token) -> Option<AdoptedRecord> {
    AdoptedRecord::parse(&Bytes::copy_from_slice(token.as_bytes()))
}

/// Returns the owner name in a token, which is the part before its last colon, or `None` if there is no colon.
fn owner_of(token: &[u8]) -> Option<&[u8]> {
    token.iter().rposition(|byte| *byte == b':').map(|colon| &token[..colon])
}
