//! Statistics by lock name pattern (`metrics.lock_patterns`): hold times, wait times, refusals and expiries.
//!
//! The primaries do not store when a lock was granted, so the proxy keeps a table of the grants that it has made. An
//! entry is removed by a release through this proxy, which yields a hold time. An entry that outlives its ttl counts as
//! expired. That is also what a release through another proxy looks like, so each proxy counts the releases for which
//! it has no entry, and the sum over all proxies corrects the count of expiries.
//!
//! The table is on the hot path. It is keyed by a 64-bit hash and stores no names or tokens, so an entry needs no
//! allocation. It has no timers either: expired entries are swept when the metrics are read or the table is full.
//!
//! Each key of an `RMLOCK`, each reader and each permit counts as one lock. The table tracks about 100,000, in under 10
//! MB. The corrected count of expiries is too high while a lock that another proxy will release is still held, and too
//! low after a proxy's restart or with untracked grants.

use std::array;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::coordinator::AcquireRequest;
use crate::coordinator::acquire::Attempt;
use crate::counters::Counter;
use crate::latency::Histogram;
use crate::limits::{DONE_SUFFIX, LAST_SUFFIX, LOCK_PATTERNS, TRACKED_LOCKS, TRACKED_LOCKS_SWEEP_INTERVAL};
use crate::lock::{Moment, ReleaseVerdict, Resource, Token};
use crate::protocol::glob::PatternSet;

/// Number of parts of the table of grants. Each has its own mutex, so that worker threads rarely contend.
const SHARDS: usize = 16;

/// The statistics of all configured patterns, and the table of grants from which hold times are computed.
#[derive(Debug)]
pub struct LockStats {
    patterns: Box<[PatternStats]>,
    matcher: PatternSet,
    shards: [Mutex<Shard>; SHARDS],
}

/// The statistics of the locks whose names match one pattern, and no earlier one.
#[derive(Debug)]
pub struct PatternStats {
    pub pattern: String,
    /// The times from grant to release.
    pub hold: Histogram,
    /// The durations of commands with `WAIT`, whether or not they got the lock.
    pub wait: Histogram,
    pub granted: Counter,
    /// Number of requests that were refused because a lock was held.
    pub refused: Counter,
    /// Number of locks that reached the end of their ttl without a release through this proxy.
    pub expired: Counter,
    /// Number of releases of locks that were not in the table of grants, usually because another proxy granted them.
    pub unmatched_releases: Counter,
    /// Number of grants that did not fit into the table of grants.
    pub untracked: Counter,
}

/// The locks of one pattern that this proxy has granted, and has seen neither released nor expire.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HeldNow {
    pub count: u64,
    /// The age of the oldest of these locks, and of those that this proxy only extends.
    pub longest: Duration,
}

#[derive(Debug, Default)]
struct Shard {
    holds: HashMap<u64, Hold, BuildHasherDefault<IdentityHasher>>,
    /// When the shard was last swept to make room. `None` if it has never been full.
    swept_at: Option<Moment>,
}

/// One entry of the table of grants.
#[derive(Debug, Clone, Copy)]
struct Hold {
    /// The index of the pattern that the lock's name matches.
    pattern: usize,
    /// When the lock was granted or, if that was through another proxy, first extended through this one.
    since: Moment,
    is_granted_here: bool,
    expires_at: Moment,
}

impl LockStats {
    pub(super) fn new(patterns: &[String]) -> Self {
        let stats = |pattern: &String| PatternStats {
            pattern: pattern.clone(),
            hold: Histogram::default(),
            wait: Histogram::default(),
            granted: Counter::default(),
            refused: Counter::default(),
            expired: Counter::default(),
            unmatched_releases: Counter::default(),
            untracked: Counter::default(),
        };
        Self {
            patterns: patterns.iter().take(LOCK_PATTERNS).map(stats).collect(),
            matcher: patterns.iter().take(LOCK_PATTERNS).collect(),
            shards: array::from_fn(|_| Mutex::default()),
        }
    }

    /// Counts the locks that have expired by `now`. Returns each pattern's statistics and the locks that are still held.
    pub fn collect(&self, now: Moment) -> Vec<(&PatternStats, HeldNow)> {
        let mut all: Vec<_> = self.patterns.iter().map(|stats| (stats, HeldNow::default())).collect();
        for shard in &self.shards {
            let mut shard = shard.lock();
            self.sweep(&mut shard, now);
            for hold in shard.holds.values() {
                let (_, held) = &mut all[hold.pattern];
                held.count += u64::from(hold.is_granted_here);
                held.longest = held.longest.max(now.since(hold.since));
            }
        }
        all
    }

    /// Records the locks that `attempt` has acquired for `request`.
    pub(crate) fn on_grant(&self, request: &AcquireRequest, attempt: &Attempt) {
        for key in attempt.keys() {
            let replaced = if request.successor().is_some() { key.round.replaced() } else { Vec::new() };
            let started = key.round.window.started;
            let ttl = Duration::from_millis(key.round.window.ttl.as_millis());
            self.insert(&key.resource, attempt.token.as_bytes(), started, started.after(ttl), &replaced);
        }
    }

    /// Adds a grant to the table. `replaced` has the previous tokens of the same `OWNER` if the grant is a take-over,
    /// which continues the hold of the earlier grant.
    fn insert(&self, resource: &Resource, token: &[u8], now: Moment, expires_at: Moment, replaced: &[Bytes]) {
        let Some(pattern) = self.pattern_of(resource) else { return };
        let stats = &self.patterns[pattern];
        stats.granted.increment();
        let earlier = replaced.iter().filter_map(|previous| self.remove(resource.as_bytes(), previous));
        let earliest = earlier.filter(|hold| hold.is_granted_here).map(|hold| hold.since).min();
        if earliest.is_none() && !replaced.is_empty() {
            // The proxy that made the earlier grant will count it as expired.
            stats.unmatched_releases.increment();
        }
        let hold = Hold { pattern, since: earliest.unwrap_or(now), is_granted_here: true, expires_at };
        if !self.track(key_of(resource.as_bytes(), token), hold, now) {
            stats.untracked.increment();
        }
    }

    /// Adds an entry to the table. Returns false if that is full.
    fn track(&self, key: u64, hold: Hold, now: Moment) -> bool {
        let mut shard = self.shard(key);
        let has_room = shard.holds.len() < TRACKED_LOCKS / SHARDS || self.make_room(&mut shard, now);
        if has_room {
            shard.holds.insert(key, hold);
        }
        has_room
    }

    /// Forgets a grant that was never delivered to its client.
    pub(crate) fn on_withdrawal(&self, resource: &Resource, token: &[u8]) {
        self.remove(resource.as_bytes(), token);
    }

    /// Records that the lock named `resource` on the primaries now lasts at least until `until`.
    pub(super) fn on_extension(&self, resource: &[u8], token: &[u8], now: Moment, until: Moment) {
        let key = key_of(resource, token);
        if let Some(hold) = self.shard(key).holds.get_mut(&key) {
            hold.expires_at = hold.expires_at.max(until);
            return;
        }
        // A hung job outlives the proxy that granted its lock.
        if let Some(pattern) = Resource::of_record(resource, usize::MAX).ok().and_then(|name| self.pattern_of(&name)) {
            self.track(key, Hold { pattern, since: now, is_granted_here: false, expires_at: until }, now);
        }
    }

    /// Records a release at `now`. One that reached no quorum ends the hold too, since its deletes are retried.
    pub(super) fn on_release(&self, resource: &Resource, token: &[u8], verdict: ReleaseVerdict, now: Moment) {
        match (self.remove(resource.as_bytes(), token).filter(|hold| hold.is_granted_here), verdict) {
            (Some(hold), ReleaseVerdict::NotHeld) => self.patterns[hold.pattern].expired.increment(),
            (Some(hold), _) => self.patterns[hold.pattern].hold.record(now.since(hold.since)),
            (None, ReleaseVerdict::Released) => {
                if let Some(pattern) = self.pattern_of(resource) {
                    self.patterns[pattern].unmatched_releases.increment();
                }
            }
            (None, _) => {}
        }
    }

    /// Counts a request for these locks that was refused because one of them was held.
    pub(crate) fn on_refusal(&self, resources: &[Resource]) {
        self.patterns_of(resources).for_each(|stats| stats.refused.increment());
    }

    /// Records how long a command with `WAIT` has waited for these locks.
    pub(crate) fn on_wait(&self, resources: &[Resource], waited: Duration) {
        self.patterns_of(resources).for_each(|stats| stats.wait.record(waited));
    }

    /// Returns the index of the first pattern that matches the name by which clients know the lock.
    fn pattern_of(&self, resource: &Resource) -> Option<usize> {
        let name = resource.lock_name();
        // The records that `run` leaves last for days and then expire, so they would raise the alerts.
        let is_record = [DONE_SUFFIX, LAST_SUFFIX].iter().any(|suffix| name.ends_with(suffix.as_bytes()));
        self.matcher.first_match(name).filter(|_| !is_record)
    }

    /// Returns the statistics of each pattern under which one of the locks is counted, without duplicates.
    fn patterns_of(&self, resources: &[Resource]) -> impl Iterator<Item = &PatternStats> {
        let mut is_matched = [false; LOCK_PATTERNS];
        resources.iter().filter_map(|resource| self.pattern_of(resource)).for_each(|index| is_matched[index] = true);
        self.patterns.iter().zip(is_matched).filter_map(|(stats, is_matched)| is_matched.then_some(stats))
    }

    fn remove(&self, resource: &[u8], token: &[u8]) -> Option<Hold> {
        let key = key_of(resource, token);
        self.shard(key).holds.remove(&key)
    }

    /// Sweeps a full shard, and returns whether it has room now. Sweeps are rate-limited, or every grant would scan a
    /// shard that is full of live locks.
    #[cold]
    fn make_room(&self, shard: &mut Shard, now: Moment) -> bool {
        if shard.swept_at.is_none_or(|at| now.since(at) >= TRACKED_LOCKS_SWEEP_INTERVAL) {
            shard.swept_at = Some(now);
            self.sweep(shard, now);
        }
        shard.holds.len() < TRACKED_LOCKS / SHARDS
    }

    fn sweep(&self, shard: &mut Shard, now: Moment) {
        for (_, hold) in shard.holds.extract_if(|_, hold| hold.expires_at <= now) {
            self.patterns[hold.pattern].expired.add(hold.is_granted_here.into());
        }
    }

    fn shard(&self, key: u64) -> MutexGuard<'_, Shard> {
        // A middle byte, because the hash map uses the lowest and the highest bits.
        let index = usize::from(key.to_le_bytes()[4]) % SHARDS;
        self.shards[index].lock()
    }
}

/// Hashes a lock's name and token to the key of its entry in the table of grants. The name is included because RMLOCK
/// uses one token for several locks.
///
/// `SipHash` would cost more than the rest of this module. It is not needed against collision attacks, because every
/// inserted key starts from a token's random digits, which no client chooses.
fn key_of(resource: &[u8], token: &[u8]) -> u64 {
    hash(hash(0, Token::grant_in(token)), resource)
}

/// Mixes `bytes` into `state`, eight at a time, by folded multiplication as in wyhash.
fn hash(state: u64, bytes: &[u8]) -> u64 {
    #[expect(clippy::cast_possible_truncation, reason = "the two halves of the product are folded together")]
    fn mix(state: u64, word: u64) -> u64 {
        let product = u128::from(state ^ word) * 0x9e37_79b9_7f4a_7c15;
        (product >> 64) as u64 ^ product as u64
    }
    let (words, rest) = bytes.as_chunks();
    let state = words.iter().fold(mix(state, bytes.len() as u64), |state, word| mix(state, u64::from_le_bytes(*word)));
    let short = || rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    mix(state, bytes.last_chunk().map_or_else(short, |last| u64::from_le_bytes(*last)))
}

/// A hasher for keys that are already hashes.
#[derive(Debug, Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = hash(self.0, bytes);
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}

#[cfg(test)]
mod tests;
