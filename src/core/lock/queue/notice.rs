//! The content of a `queue` notice, and its encoding.
//!
//! The text has four sections, separated by `;`. A section has rows, separated by `/`, and a row has hexadecimal
//! numbers, separated by `,`. Further sections and unknown flags are ignored.
//!
//! | section | row |
//! |---|---|
//! | header | flags, round trip in µs |
//! | listings, the sender's first | sender, time, count, and for each listed waiter: arrival, flags (1 shared, 2 lingering), owner or 0 |
//! | departures | owner, arrival, for how many ms the position is kept |
//! | sequence | the number of the notice among all of its sender |
//!
//! The header's flags, in decimal, are: 1, the lock is now held exclusively; 2, a roll call of the proxies ahead; 4, a
//! request for a summary; 8, the queue is a semaphore's; 16, the roll call is for all proxies; 32, a waiter was
//! granted; 64, the key's cooldown begins.

use alloc::vec::Vec;
use core::fmt;
use core::num::NonZeroU64;
use core::time::Duration;

use super::access::Access;
use crate::limits::{QUEUE_POSITION_TTL, ROUND_MAX_DURATION, WAITERS_LISTED};
use crate::lock::{Arrival, Permits};

/// A hash of a waiter's `OWNER` and keys, by which its retry is recognized.
pub type OwnerHash = NonZeroU64;

/// A waiter, as other proxies know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listed {
    pub arrival: Arrival,
    pub access: Access,
    pub owner: Option<OwnerHash>,
    /// Whether its wait has timed out, so that it may be gone.
    pub is_lingering: bool,
}

/// One proxy's queue for a lock. It replaces any listing with an earlier `time`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    pub sender: u64,
    pub time: Arrival,
    pub count: usize,
    /// The first waiters, in order. A proxy without a quorum lists none.
    pub first: Vec<Listed>,
}

/// A waiter with an owner has left its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Departure {
    pub owner: OwnerHash,
    pub arrival: Arrival,
    /// For how long a retry gets this arrival time. Zero if the waiter was served.
    pub kept_for: Duration,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are the independent flags of the header")]
pub struct QueueNotice {
    pub listing: Listing,
    pub round_trip: Duration,
    /// A waiter of the sender has just got the lock exclusively, so the next one need not try yet.
    pub is_held: bool,
    /// One has got the lock or a permit, in any mode.
    pub has_granted: bool,
    /// A waiter for several keys has kept the lock free in vain. Proxies of 0.9 ignore this.
    pub starts_cooldown: bool,
    pub is_semaphore: bool,
    pub roll_call: Option<RollCall>,
    /// The sender may have missed notices, and asks the first proxy for all listings and kept positions.
    pub wants_summary: bool,
    /// Other proxies' listings, in a summary.
    pub relayed: Vec<Listing>,
    pub departures: Vec<Departure>,
    pub sequence: u64,
}

/// The proxies that must answer a notice, or be passed over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RollCall {
    /// Those ahead of the sender's first waiter.
    Ahead,
    All,
}

impl QueueNotice {
    pub fn parse(text: &str) -> Option<Self> {
        let mut sections = text.split(';');
        let [flags, micros] = numbers(sections.next()?)?[..] else { return None };
        let mut listings = sections.next()?.split('/').map(parse_listing);
        let notice = Self {
            listing: listings.next()??,
            round_trip: Duration::from_micros(micros).min(ROUND_MAX_DURATION),
            is_held: flags & 1 != 0,
            has_granted: flags & 32 != 0,
            starts_cooldown: flags & 64 != 0,
            is_semaphore: flags & 8 != 0,
            roll_call: (flags & 2 != 0).then_some(if flags & 16 == 0 { RollCall::Ahead } else { RollCall::All }),
            wants_summary: flags & 4 != 0,
            relayed: listings.collect::<Option<_>>()?,
            departures: sections.next()?.split_terminator('/').map(parse_departure).collect::<Option<_>>()?,
            sequence: u64::from_str_radix(sections.next()?, 16).ok()?,
        };
        Some(if notice.is_semaphore { notice.of_semaphore() } else { notice })
    }

    /// Takes the waiters that are not readers to want a permit. Of how many does not matter to others.
    fn of_semaphore(mut self) -> Self {
        let waiters = self.relayed.iter_mut().chain([&mut self.listing]).flat_map(|listing| &mut listing.first);
        for waiter in waiters.filter(|it| it.access == Access::Exclusive) {
            waiter.access = Access::Permit(Permits::MAX);
        }
        self
    }
}

pub(super) fn numbers(row: &str) -> Option<Vec<u64>> {
    row.split(',').map(|digits| u64::from_str_radix(digits, 16).ok()).collect()
}

fn parse_listing(row: &str) -> Option<Listing> {
    let numbers = numbers(row)?;
    let (&[sender, time, count], waiters) = numbers.split_first_chunk()?;
    let (waiters, []) = waiters.as_chunks() else { return None };
    let listed = |&[arrival, kind, owner]: &[u64; 3]| Listed {
        arrival: Arrival(arrival),
        access: if kind & 1 == 0 { Access::Exclusive } else { Access::Shared },
        is_lingering: kind & 2 != 0,
        owner: NonZeroU64::new(owner),
    };
    // The clock must have room to advance, and counts to be added up.
    i64::try_from(time).ok()?;
    let count = u32::try_from(count).ok()? as usize;
    Some(Listing {
        sender,
        time: Arrival(time),
        count,
        first: waiters.iter().take(WAITERS_LISTED).map(listed).collect(),
    })
}

fn parse_departure(row: &str) -> Option<Departure> {
    let [owner, arrival, millis] = numbers(row)?[..] else { return None };
    let kept_for = Duration::from_millis(millis).min(QUEUE_POSITION_TTL);
    Some(Departure { owner: NonZeroU64::new(owner)?, arrival: Arrival(arrival), kept_for })
}

impl fmt::Display for QueueNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.is_held)
            | u8::from(self.roll_call.is_some()) << 1
            | u8::from(self.wants_summary) << 2
            | u8::from(self.is_semaphore) << 3
            | u8::from(self.roll_call == Some(RollCall::All)) << 4
            | u8::from(self.has_granted) << 5
            | u8::from(self.starts_cooldown) << 6;
        write!(f, "{flags:x},{:x};{}", self.round_trip.as_micros(), self.listing)?;
        self.relayed.iter().try_for_each(|listing| write!(f, "/{listing}"))?;
        f.write_str(";")?;
        self.departures.iter().try_for_each(|Departure { owner, arrival, kept_for }| {
            write!(f, "{owner:x},{:x},{:x}/", arrival.0, kept_for.as_micros().div_ceil(1_000))
        })?;
        write!(f, ";{:x}", self.sequence)
    }
}

impl fmt::Display for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x},{:x},{:x}", self.sender, self.time.0, self.count)?;
        self.first.iter().try_for_each(|Listed { arrival, access, owner, is_lingering }| {
            let flags = u8::from(*access == Access::Shared) | u8::from(*is_lingering) << 1;
            write!(f, ",{:x},{flags},{:x}", arrival.0, owner.map_or(0, NonZeroU64::get))
        })
    }
}
