//! The crash vector that every member stores under `redlock-proxy:incarnations`.
//!
//! The format is `1 <name> <counter>.<epoch> …`, with the names sorted. It lists the highest known incarnation of each
//! member that has ever lost data; the entry under a server's own name is that server's incarnation. A member without
//! an entry is in its original incarnation, which precedes all others. Between equal counters, the epoch breaks the tie.
//!
//! While the whole set is quarantined, a [`Checkpoint`] follows the entries: `+waited <milliseconds>.<epoch>`. The
//! member's [age](super::age) comes last, as `+waited since <time>.<epoch>`. The time is in Unix milliseconds by this
//! primary's clock, and 0 stands for an unlimited age. `partial <time>` follows while the member may lack long locks
//! that another has.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::fmt::Write as _;
use core::time::Duration;

use bytes::Bytes;

use super::marker::{Epoch, epoch, number};
use super::{Members, Name};

/// The format version, which is the first field of a crash vector.
const VERSION: &str = "1";
/// The text that precedes a checkpoint. No member's name starts with `+`.
const CHECKPOINT: &str = " +waited ";
/// The text that precedes an age.
pub(super) const AGE: &str = " +waited since ";

/// One lifetime of a member's data, from one data loss to the next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation {
    counter: u64,
    /// The epoch with which this incarnation began. It breaks the tie if two servers of one member were given the same
    /// counter.
    epoch: Epoch,
}

impl Incarnation {
    /// A member's incarnation before any data loss.
    pub const ORIGINAL: Self = Self { counter: 0, epoch: Epoch(0) };

    /// Returns the incarnation that follows the data loss marked with `epoch`.
    #[must_use]
    pub const fn next(self, epoch: Epoch) -> Self {
        Self { counter: self.counter.saturating_add(1), epoch }
    }

    /// Whether `other` may have followed from this incarnation.
    pub(super) const fn precedes(self, other: Self) -> bool {
        self.counter < other.counter
    }

    /// Whether this incarnation began with the data loss marked with `epoch`.
    pub fn began_with(self, epoch: Epoch) -> bool {
        self.counter > 0 && self.epoch == epoch
    }
}

/// The latest known incarnation of each member. An entry is only ever replaced by a later incarnation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Incarnations(BTreeMap<Name, Incarnation>);

impl Incarnations {
    /// Parses a stored value. Returns `None` if no proxy of this version could have written it.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut words = core::str::from_utf8(value).ok()?.split(CHECKPOINT).next()?.split(' ');
        (words.next()? == VERSION).then_some(())?;
        let mut parsed = Self::default();
        while let Some(name) = words.next() {
            let (counter, tie) = words.next()?.split_once('.')?;
            parsed.raise(&Name::new(name)?, Incarnation { counter: number(counter)?, epoch: epoch(tie)? });
        }
        Some(parsed)
    }

    /// Encodes the crash vector for the given `members` only. Entries of removed members are dropped, which bounds the
    /// value's size.
    pub fn encode(&self, members: &Members) -> Bytes {
        let mut text = String::from(VERSION);
        for (name, Incarnation { counter, epoch: Epoch(epoch) }) in &self.0 {
            if members.contains(name) {
                let _ = write!(text, " {name} {counter}.{epoch:032x}");
            }
        }
        text.into_bytes().into()
    }

    /// Returns the highest known incarnation of this member.
    pub fn of(&self, name: &Name) -> Incarnation {
        self.0.get(name).copied().unwrap_or(Incarnation::ORIGINAL)
    }

    /// Records an incarnation of this member, unless a later one is known.
    pub fn raise(&mut self, name: &Name, incarnation: Incarnation) {
        if incarnation > self.of(name) {
            self.0.insert(name.clone(), incarnation);
        }
    }

    /// Sets each member's incarnation to the later of its entries in `self` and `other`.
    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(name, incarnation)| self.raise(name, *incarnation));
    }
}

/// A lower bound on how long a primary has been quarantined, which proxies store on it for their successors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Checkpoint {
    /// The epoch of the data loss. The checkpoint counts for no other loss.
    pub(super) epoch: Epoch,
    pub(super) waited: Duration,
}

impl Checkpoint {
    /// Parses the checkpoint at the end of a stored crash vector, if there is a valid one.
    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        let (millis, loss) = core::str::from_utf8(value).ok()?.split_once(CHECKPOINT)?.1.split_once('.')?;
        Some(Self { epoch: epoch(loss.split(' ').next()?)?, waited: Duration::from_millis(number(millis)?) })
    }

    /// Returns the encoded crash vector `vector`, followed by this checkpoint.
    pub(super) fn append_to(self, vector: &[u8]) -> Bytes {
        let text = format!("{CHECKPOINT}{}.{:032x}", self.waited.as_millis(), self.epoch.0);
        [vector, text.as_bytes()].concat().into()
    }
}

#[cfg(test)]
mod tests;
