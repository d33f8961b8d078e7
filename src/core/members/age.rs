//! A member's *age*: the time for which it has had every record that it should have.
//!
//! A quarantine outlasts only the locks of up to `max_ttl_ms`. A *long lock* has a larger ttl, and pauses for that ttl
//! instead: a member votes for it only if its age is at least that ttl, plus drift.
//!
//! | event | the age becomes |
//! |---|---|
//! | a data loss, or a majority's large clock step | zero |
//! | a refill | that of its youngest source |
//! | a restart with all records | what it was |
//! | an operator's statement that no lost lock is held | unlimited |
//!
//! So while a lock is valid, each of its granters has its record, or is younger than the lock.
//!
//! A member is *complete* if it has every long lock that it should have, and that some other member still has. Only then does
//! its lack of a record show that the record is a stray. Otherwise the deletion could remove a lock's last copy from an old
//! member, whose age a refill would pass on. [Partial copies](super::partial_copy) make a member complete.
//!
//! The age is stored after the member's crash vector, so every batch reads it, and it changes atomically with the marker. It
//! counts by the member's clock, and only under the epoch that it names. A member without one is as an
//! earlier release has left it, which granted no long locks: it is new, and complete.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use bytes::Bytes;

use super::incarnations::AGE;
use super::marker::{epoch, number};
use super::peer::KnownPrimary;
use super::standing::Standing;
use super::{
    BEGIN_NOW, Epoch, Evictions, Marker, MarkerState, MemberKeys, Members, Membership, NoVoteReason, RefillKind,
    RefillOrder,
};
use crate::limits::{MAX_LONG_TTL_MS, RECORD_MS, STEP_REFUTATION_TIME, WAIVER_TIMEOUT};
use crate::lock::{Drift, Moment, NodeId, NodeSet, Ttl};

/// The age from which on no lost lock can be left.
const OLD: Duration = Duration::from_millis(RECORD_MS);

/// A member's age at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Age {
    pub(super) time: Duration,
    pub(super) is_complete: bool,
}

impl Age {
    pub(super) fn is_old(self) -> bool {
        self.time >= OLD
    }

    /// Whether it is older by more than the members' clocks, and the moments of their losses, explain.
    pub(super) fn exceeds(self, other: Self, drift: Drift, quarantine: Duration) -> bool {
        !other.is_old() && self.time > other.time + 2 * drift.during(other.time) + quarantine
    }

    pub(super) fn after(self, elapsed: Duration) -> Self {
        Self { time: (self.time + elapsed).min(OLD), ..self }
    }
}

/// An age as it is stored: `<since>.<epoch>`, followed by ` partial <since>` unless the member is complete. The times are Unix
/// milliseconds by the member's clock, and 0 stands for an unlimited age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct StoredAge {
    since_ms: u64,
    epoch: Epoch,
    partial_since_ms: Option<u64>,
}

impl StoredAge {
    /// Parses the age at the end of a stored crash vector, if there is a valid one.
    pub(super) fn parse(vector: &[u8]) -> Option<Self> {
        let (since, rest) = str::from_utf8(vector).ok()?.split_once(AGE)?.1.split_once('.')?;
        let (loss, partial_since_ms) = match rest.split_once(" partial ") {
            Some((loss, since)) => (loss, Some(number(since)?)),
            None => (rest, None),
        };
        Some(Self { since_ms: number(since)?, epoch: epoch(loss)?, partial_since_ms })
    }

    fn new(age: Age, epoch: Epoch, clock_ms: u64) -> Self {
        let age_ms = u64::try_from(age.time.as_millis()).unwrap_or(u64::MAX);
        let since_ms = if age.is_old() { 0 } else { clock_ms.saturating_sub(age_ms).max(1) };
        Self { since_ms, epoch, partial_since_ms: (!age.is_complete).then_some(clock_ms) }
    }

    fn at(self, clock_ms: u64) -> Age {
        let time = if self.since_ms == 0 { RECORD_MS } else { clock_ms.saturating_sub(self.since_ms).min(RECORD_MS) };
        let is_complete = self.partial_since_ms.is_none_or(|since| clock_ms.saturating_sub(since) >= RECORD_MS);
        Age { time: Duration::from_millis(time), is_complete }
    }

    fn encode(self) -> String {
        let partial = self.partial_since_ms.map_or_default(|since| format!(" partial {since}"));
        format!("{AGE}{}.{:032x}{partial}", self.since_ms, self.epoch.0)
    }
}

/// What this proxy knows about one primary's age.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct KnownAge {
    /// As read together with the latest marker.
    stored: Option<StoredAge>,
    /// When a majority's large clock step was seen, until a new age shows it.
    pub(super) stepped_at: Option<Moment>,
    /// The epoch under which an operator has stated that no lost lock is held, and when.
    pub(super) waived: Option<(Epoch, Moment)>,
}

impl KnownPrimary {
    /// Takes the age from a crash vector that has changed.
    pub(super) fn read_age(&mut self, vector: Option<&[u8]>) {
        let stored = vector.and_then(StoredAge::parse);
        let [before, after] = [self.age.stored, stored].map(|age| age.map(|it| it.since_ms));
        // A step may be inherited before the first age is read.
        if before.is_some() && before != after {
            self.age.stepped_at = None;
            self.age.waived = None;
        }
        self.age.stored = stored;
    }

    fn stored_age(&self) -> Option<StoredAge> {
        // A proxy that begins to watch evictions tags the epoch, although nothing was lost.
        let epoch = Evictions::watched(self.marker()?.epoch);
        self.age.stored.filter(|stored| Evictions::watched(stored.epoch) == epoch)
    }

    /// Returns the age as of the latest probe. It is zero unless the member is sound.
    pub(super) fn age(&self) -> Age {
        let is_valid = matches!(self.standing, Standing::Sound(_)) && self.age.stepped_at.is_none();
        let age = self.stored_age().map_or_else(|| self.unstored_age(), |stored| stored.at(self.clock.shown_ms));
        if is_valid { age } else { Age::default() }
    }

    fn unstored_age(&self) -> Age {
        Age { time: Duration::ZERO, is_complete: self.age.stored.is_none() }
    }

    /// Returns an upper bound of its clock, so that an age which is stored from it is not overstated.
    fn clock_ms(&self, now: Moment) -> u64 {
        let elapsed = now.since(self.clock.read_at.unwrap_or(now));
        self.clock.shown_ms + u64::try_from(elapsed.as_millis()).unwrap_or(0)
    }
}

/// The ttls for which a member, or a quorum, is old enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Maturity {
    /// The longest ttl that a quarantine outlasts.
    short: Ttl,
    age: Duration,
    drift: Drift,
}

impl Maturity {
    /// That of primaries which are trusted never to lose data.
    pub const UNLIMITED: Self = Self { short: Ttl::MAX, age: OLD, drift: Drift::from_parts_per_million(0) };

    /// Returns how much older it must be for `ttl`, or `None` if it is old enough.
    #[inline]
    pub fn wait_for(self, ttl: Ttl) -> Option<Duration> {
        if ttl <= self.short || self.age >= OLD {
            return None;
        }
        let needed = Duration::from_millis(ttl.as_millis() + self.drift.of(ttl));
        Some(needed.saturating_sub(self.age)).filter(|left| !left.is_zero())
    }

    /// Returns the longest ttl up to `ttl` for which it is old enough.
    pub fn cut(self, ttl: Ttl) -> Ttl {
        let age_ms = u64::try_from(self.age.as_millis()).unwrap_or(u64::MAX);
        self.wait_for(ttl).map_or(ttl, |_| Ttl::clamped(self.drift.left_of(age_ms, 0)).max(self.short))
    }

    /// Returns why `ttl` is not granted yet, if that is so.
    pub fn youth(self, ttl: Ttl) -> Option<Youth> {
        Some(Youth { ttl, left: self.wait_for(ttl)?, longest: self.cut(ttl) })
    }
}

/// The refusal of a long ttl by a set that is too young for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Youth {
    pub ttl: Ttl,
    /// The time until that ttl is granted.
    pub left: Duration,
    /// The longest ttl that is granted now.
    pub longest: Ttl,
}

/// Formats it as one sentence, which ends with the command that ends the wait.
impl fmt::Display for Youth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [ttl, longest] = [self.ttl, self.longest].map(Ttl::as_millis);
        let seconds = self.left.as_millis().div_ceil(1_000);
        write!(
            f,
            "young set: its primaries are new or may have lost long locks, so a ttl of {ttl} ms is not granted for {seconds} s, \
             and the longest now is {longest} ms; if no lost lock is still held, end the wait with `{BEGIN_NOW}`"
        )
    }
}

impl Membership {
    /// Returns the longest ttl of a record that a quarantine outlasts.
    pub fn longest_short_ttl(&self) -> Ttl {
        self.bounds().longest_short_record(self.max_ttl_limit())
    }

    /// Returns the ttls for which the primary's latest batch counts. `short` is [`Self::longest_short_ttl`].
    pub fn maturity_of(&self, node: NodeId, short: Ttl) -> Maturity {
        Maturity { short, age: self.peers[node.index()].age().time, drift: self.rules.drift }
    }

    /// Returns why the member must not store a new lock with this ttl, if it is too young.
    pub fn refusal_of(&self, node: NodeId, ttl: Ttl, now: Moment) -> Option<NoVoteReason> {
        let left = self.maturity_of(node, self.longest_short_ttl()).wait_for(ttl)?;
        Some(self.votes(node, now).err().unwrap_or(NoVoteReason::Young(left)))
    }

    /// Returns the ttls for which a quorum of the reachable voters is old enough, or `None` if those are too few anyway.
    pub fn maturity(&self, now: Moment) -> Option<Maturity> {
        let voters = self.members().filter(|peer| self.is_sound_source(peer, now));
        let age = nth_oldest(voters.map(KnownPrimary::age), self.quorum().needed())?;
        Some(Maturity { short: self.longest_short_ttl(), age: age.time, drift: self.rules.drift })
    }

    /// Whether a quorum votes, but not for every ttl.
    pub fn is_young(&self, now: Moment) -> bool {
        let longest = Ttl::clamped(*MAX_LONG_TTL_MS.end());
        self.maturity(now).is_some_and(|maturity| maturity.wait_for(longest).is_some())
    }

    /// Returns the members whose lack of a record can show that it is a stray.
    pub fn complete_members(&self) -> NodeSet {
        self.quorum().nodes().filter(|node| self.peers[node.index()].age().is_complete).collect()
    }

    /// Returns the text that follows the target's crash vector once it has been refilled, or has resumed.
    pub fn age_after_refill(&self, node: NodeId, order: &RefillOrder, now: Moment) -> String {
        let peer = &self.peers[node.index()];
        if order.kind == RefillKind::Resume {
            return peer.stored_age().map_or_default(StoredAge::encode);
        }

        let ages = || order.sources.iter().map(|(source, _)| self.peers[source.index()].age());
        let has_read_all = order.sources.len() + 1 == order.members.names().len();
        let age = Age {
            time: ages().map(|age| age.time).min().unwrap_or_default().max(peer.waited(now)),
            is_complete: has_read_all || ages().all(|age| age.is_complete),
        };
        StoredAge::new(age, order.marker.epoch, peer.clock_ms(now)).encode()
    }

    /// Returns the write that changes only a sound member's age, and when it is due.
    pub(super) fn age_write(
        &self,
        peer: &KnownPrimary,
        found: &MemberKeys,
        now: Moment,
    ) -> Option<(MemberKeys, Moment)> {
        let Standing::Sound(epoch) = peer.standing else { return None };
        let is_due = self.is_undisputed_member(peer) && Some(self.sound_age(peer, epoch, now)) != peer.stored_age();
        is_due.then(|| (found.clone(), now))
    }

    /// Adds the member's next age to a write. Every write passes through here.
    pub(super) fn with_age(&self, peer: &KnownPrimary, written: MemberKeys, now: Moment) -> MemberKeys {
        let marker = written.marker.as_deref().and_then(Marker::parse);
        let age = marker.and_then(|marker| self.next_age(peer, &marker, &written, now));

        let vector = written.incarnations.as_deref().map(|vector| str::from_utf8(vector).unwrap_or_default());
        let without_age = vector.map(|vector| vector.split_once(AGE).map_or(vector, |(before, _)| before));
        let incarnations = match (without_age, age) {
            (vector, Some(age)) => Some(Bytes::from(format!("{}{}", vector.unwrap_or("1"), age.encode()))),
            (vector, None) => vector.map(|vector| Bytes::copy_from_slice(vector.as_bytes())),
        };
        MemberKeys { incarnations, ..written }
    }

    fn next_age(&self, peer: &KnownPrimary, marker: &Marker, written: &MemberKeys, now: Moment) -> Option<StoredAge> {
        let kept = peer.stored_age().map(|stored| StoredAge { epoch: marker.epoch, ..stored });
        let is_same_epoch = peer.marker().is_some_and(|found| found.epoch == marker.epoch);

        match (marker.state, peer.standing) {
            (MarkerState::Forgot, _) => kept.filter(|_| is_same_epoch || self.may_be_intact(peer)),
            (MarkerState::Sound, Standing::Sound(_)) => {
                let next = written.members.as_deref().and_then(Members::parse_kept).map(|(members, _)| members);
                let age = self.sound_age(peer, marker.epoch, now);
                Some(next.map_or(age, |next| age_after_change(peer, age, &next, now)))
            }
            (MarkerState::Sound, standing)
                if standing.is_waived() || standing.is_recovering() && !self.has_all_records(peer) =>
            {
                let waited = if standing.is_waived() { OLD } else { peer.waited(now) };
                let age = self.age_after_copies(peer, Age { time: waited, is_complete: false }, now);
                Some(StoredAge::new(age, marker.epoch, peer.clock_ms(now)))
            }
            (MarkerState::Sound, _) => kept,
        }
    }

    /// Returns the age that a sound member should store under `epoch`.
    fn sound_age(&self, peer: &KnownPrimary, epoch: Epoch, now: Moment) -> StoredAge {
        let new = |age| StoredAge::new(age, epoch, peer.clock_ms(now));
        let stored = peer.stored_age().map_or_else(|| new(peer.unstored_age()), |stored| StoredAge { epoch, ..stored });

        if let Some(stepped_at) = peer.age.stepped_at {
            // Another proxy may yet show that this one's own clock has stood still.
            let is_certain = now.since(stepped_at) >= STEP_REFUTATION_TIME || peer.clock.ignored_until <= Some(now);
            return if is_certain { new(Age::default()) } else { stored };
        }

        let is_waived = peer.age.waived.is_some_and(|(waived, at)| waived == epoch && now.since(at) <= WAIVER_TIMEOUT);
        if is_waived {
            let partial_since_ms = stored.partial_since_ms.filter(|_| self.rules.refills);
            return StoredAge { since_ms: 0, partial_since_ms, ..stored };
        }

        let age = peer.age();
        let copied = self.age_after_copies(peer, age, now);
        if copied.exceeds(age, self.rules.drift, self.quarantine()) {
            new(copied)
        } else if copied.is_complete && !age.is_complete {
            StoredAge { partial_since_ms: None, ..stored }
        } else {
            stored
        }
    }
}

/// A removal copies nothing. It can leave a lock on half of an even number of members, and then on less after the next one.
fn age_after_change(peer: &KnownPrimary, age: StoredAge, next: &Members, now: Moment) -> StoredAge {
    let is_removal = !next.has_newcomer() && peer.held().is_some_and(|held| held.generation() < next.generation());
    let clock_ms = peer.clock_ms(now);

    match age {
        _ if !is_removal => age,
        _ if next.names().len().is_multiple_of(2) => StoredAge { partial_since_ms: Some(clock_ms), ..age },
        _ if age.at(clock_ms).is_complete => age,
        _ => StoredAge::new(Age::default(), age.epoch, clock_ms),
    }
}

/// Returns the age that `count` of these members have at least.
pub(super) fn nth_oldest(ages: impl Iterator<Item = Age>, count: usize) -> Option<Age> {
    let mut ages: Vec<Age> = ages.collect();
    ages.sort_unstable_by_key(|age| age.time);
    ages.into_iter().nth_back(count.checked_sub(1)?)
}
