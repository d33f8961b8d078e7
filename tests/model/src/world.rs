//! The parameters of the main model: its bounds and its rules.

use clap::ValueEnum;
use redlock_locks::lock::{Drift, Moment, Owner, Quorum, Token, Ttl, Validity};

/// Maximum number of primaries that the model supports.
pub const PRIMARIES: usize = 4;
/// Maximum number of lock attempts that the model supports.
pub const ATTEMPTS: usize = 3;

/// The TTL of every modelled lock, in ticks of simulated time. It also serves as the proxy's maximum TTL.
pub const TTL: u8 = 3;
/// The length of a quarantine, in ticks: `max_ttl` plus the drift allowance.
const QUARANTINE: u8 = TTL + 1;

const TICK_MS: u64 = 1_000;
/// The clock drift allowance in parts per million: slightly more than a third, so a fast clock can shorten a three-tick
/// TTL by one tick.
const DRIFT_PPM: u32 = 334_000;

/// Maximum clock value that an attempt proposes as its first fencing number.
pub const LARGEST_CLOCK: u16 = 1_000;

/// The limits of a model checker run: the size of the system, and which operations and faults occur.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Number of primaries.
    pub primaries: usize,
    /// Number of attempts to acquire the lock, by different clients or successively by the same one.
    pub attempts: usize,
    /// Whether simulated time advances, so that locks can expire.
    pub time: bool,
    /// Whether clients may release their locks. A release may go through any proxy.
    pub releases: bool,
    /// If set, each granted lock may be extended once, with this TTL in ticks.
    pub extension: Option<u8>,
    /// Whether the first two lock attempts have the same `OWNER` and go through different proxies. If so, clients may
    /// also disconnect before their reply.
    pub owner: bool,
    /// How many times in one modelled history a primary may lose its data.
    pub losses: u8,
    /// Each attempt's clock value, which it proposes as its first fencing number, or `None` to disable fencing.
    pub clocks: Option<[u16; ATTEMPTS]>,
    /// Maximum number of times that a primary runs a `SET` but not the fencing counter update that follows it.
    pub lost_raises: u8,
}

impl Bounds {
    /// The smallest model: three primaries and two lock attempts. Time stands still, so locks never expire.
    pub const SMALLEST: Self = Self {
        primaries: 3,
        attempts: 2,
        time: false,
        releases: false,
        extension: None,
        owner: false,
        losses: 0,
        clocks: None,
        lost_raises: 0,
    };
}

/// Selects the lock protocol to model-check: the real one, or a variant with one deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Rules {
    /// The real protocol.
    Protocol,
    /// Deliberate bug: a primary that has lost its data votes again immediately.
    NoQuarantine,
    /// Deliberate bug: the quarantine after a data loss lasts one tick, so it ends before the lost locks expire.
    ShortQuarantine,
    /// Deliberate bug: half of the primaries count as a quorum.
    HalfIsQuorum,
    /// Deliberate bug: the validity is measured from the reply instead of from the request.
    NoElapsed,
    /// Deliberate bug: the validity has no allowance for clock drift.
    NoDrift,
    /// Deliberate bug: an extension overwrites a record's expiry even if the new one is earlier.
    ExtensionShortens,
    /// Deliberate bug: an extension creates the record on a primary that lacks it.
    ExtensionCreates,
    /// Deliberate bug: a fencing number needs only a majority of the primaries that granted the lock.
    MajorityOfGranters,
    /// Deliberate bug: a primary's acceptance of a fencing number counts even if it refused the lock.
    RefusersAccept,
    /// Deliberate bug: a failed attempt's records are deleted only from the primaries that replied with a grant.
    SilentKept,
    /// Deliberate bug: an attempt that replaced earlier records of the same `OWNER` and then failed deletes them,
    /// although the owner still relies on them.
    TakenOverWithdrawn,
    /// Deliberate bug: the delete that cleans up a failed attempt may overtake the `SET` that it undoes, as it could on
    /// a new connection while the previous connection's bytes are still in flight.
    NoKill,
}

/// A configuration to model-check: the bounds of the search, and the variant of the protocol.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// The size of the modelled system, and which operations and faults occur.
    pub bounds: Bounds,
    /// Selects the real protocol or one deliberate bug.
    pub rules: Rules,
}

impl World {
    /// Returns the `OWNER` option of the lock attempt with this index, or `None` if it has none.
    pub(crate) fn owner(&self, attempt: usize) -> Option<Owner> {
        let name = (self.bounds.owner && attempt < 2).then_some(b"owner".as_slice())?;
        Owner::new(name).ok()
    }

    /// Returns whether two attempts have the same owner.
    pub(crate) fn has_same_owner(&self, attempt: usize, other: usize) -> bool {
        attempt == other || self.bounds.owner && attempt < 2 && other < 2
    }

    /// Returns the token of an attempt.
    pub(crate) fn token(&self, attempt: usize) -> Token {
        let random = [u8::try_from(attempt).expect("few attempts"); 20];
        Token::sign(self.owner(attempt).as_ref(), random)
    }

    /// Returns the quorum for lock operations.
    pub(crate) fn quorum(&self) -> Quorum {
        let total = self.bounds.primaries;
        let majority = Quorum::majority(total).expect("one to four primaries");
        match self.rules {
            Rules::HalfIsQuorum => unsound(total / 2, total),
            _ => majority,
        }
    }

    /// Returns the quorum that must accept a fencing number.
    pub(crate) fn acceptances(&self) -> Quorum {
        let needed = self.quorum().needed();
        match self.rules {
            Rules::MajorityOfGranters => unsound(needed / 2 + 1, self.bounds.primaries),
            _ => self.quorum(),
        }
    }

    /// Returns the clock drift allowance.
    pub(crate) fn drift(&self) -> Drift {
        match self.rules {
            Rules::NoDrift => Drift::unsound_none(),
            _ => Drift::from_parts_per_million(DRIFT_PPM),
        }
    }

    /// Returns the length of a quarantine, in ticks.
    pub(crate) fn quarantine(&self) -> u8 {
        match self.rules {
            Rules::NoQuarantine => 0,
            Rules::ShortQuarantine => 1,
            _ => QUARANTINE,
        }
    }

    /// Returns the `now` to pass to the lock state machines, `elapsed` ticks after a request was sent to the primaries.
    pub(crate) fn moment(&self, elapsed: u8) -> Moment {
        let ticks = if self.rules == Rules::NoElapsed { 0 } else { u64::from(elapsed) };
        Moment::from_micros(ticks * TICK_MS * 1_000)
    }

    /// Returns for how many ticks, including the current one, a lock with this `ttl` is still valid if it was requested
    /// `elapsed` ticks ago.
    pub(crate) fn certainty(&self, elapsed: u8, ttl: u8) -> u8 {
        let validity = Validity::at(self.moment(elapsed), Moment::from_micros(0), ttl_of(ttl), self.drift());
        let ticks = validity.map_or(0, |validity| validity.as_millis().div_ceil(TICK_MS));
        u8::try_from(ticks).expect("no longer than the ttl")
    }
}

fn unsound(needed: usize, total: usize) -> Quorum {
    let small = |count| u8::try_from(count).expect("a small set");
    Quorum::unsound(small(needed), small(total))
}

/// Converts model ticks to a `Ttl`.
pub(crate) fn ttl_of(ticks: u8) -> Ttl {
    Ttl::from_millis(u64::from(ticks) * TICK_MS).expect("some seconds")
}

/// Returns the minimum lifetime in ticks of a record with this TTL, which is its lifetime on the fastest clock allowed.
pub(crate) fn min_lifetime(ttl: u8) -> u8 {
    let millis = u64::from(ttl) * (TICK_MS - u64::from(DRIFT_PPM) / 1_000);
    u8::try_from(millis.div_ceil(TICK_MS)).expect("no longer than the ttl")
}
