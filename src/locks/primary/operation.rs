//! The operations that the proxy runs on a primary, one per file.
//!
//! Each file defines its operation completely: the request's encoding, the number of replies, their meaning, and what
//! happens on cancellation. To add an operation, add a file and a line in the list below.

mod acquire;
mod announce;
mod collect;
mod exchange;
mod extend;
mod inspect;
mod inspect_permits;
mod inspect_readers;
mod keep_counter;
mod negotiate;
mod permit;
mod query;
mod raise;
mod read_watch;
mod reclaim;
mod release;
mod repair;
mod revise;
mod shared;
mod take_over;
mod tombstone;

pub use self::acquire::Acquire;
pub(crate) use self::announce::CHANNEL;
pub use self::announce::{Announce, Notice, NoticeKind};
pub use self::collect::Collect;
pub(crate) use self::exchange::{Cancelled, Completion, Encoder, Exchange, GroupPart, Replies, ScriptCall};
pub use self::extend::Extend;
pub use self::inspect::Inspect;
pub use self::inspect_permits::InspectPermits;
pub use self::inspect_readers::InspectReaders;
pub use self::keep_counter::KeepCounter;
pub use self::negotiate::{Negotiate, PaxosStateVote};
pub use self::query::Query;
pub use self::raise::{CounterRaise, Raise};
pub use self::read_watch::ReadWatch;
pub(crate) use self::reclaim::count_key;
pub use self::reclaim::{Reclaim, ReclaimStep};
pub(crate) use self::release::PendingRelease;
pub use self::release::{Release, Successor};
pub use self::repair::Repair;
pub use self::revise::Revise;
pub use self::take_over::TakeOver;
pub use self::tombstone::{Tombstone, TombstoneVote};
use super::scripts::{GroupScript, Script};
use crate::lock::Resource;

macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// An operation to run on a primary.
        #[derive(Debug)]
        pub enum Operation {
            $($(#[$doc])* $name($name),)*
        }

        $(impl From<$name> for Operation {
            fn from(operation: $name) -> Self {
                Self::$name(operation)
            }
        })*

        impl Operation {
            /// Returns the name of the lock that the operation acts on.
            pub fn resource(&self) -> &Resource {
                self.exchange().resource()
            }

            /// Returns the operation as a trait object that encodes its request and interprets the replies.
            pub(crate) fn exchange(&self) -> &dyn Exchange {
                match self {
                    $(Self::$name(operation) => operation,)*
                }
            }

            pub(crate) fn exchange_mut(&mut self) -> &mut dyn Exchange {
                match self {
                    $(Self::$name(operation) => operation,)*
                }
            }
        }

        /// Every script that an operation may call.
        pub(crate) fn scripts() -> impl Iterator<Item = &'static Script> {
            [$($name::scripts()),*].into_iter().flatten()
        }
    };
}

operations! {
    /// Sets the lock's key if it is absent, and otherwise returns the current holder.
    Acquire,
    /// Takes over the record of a previous attempt with the same `OWNER`.
    TakeOver,
    /// Writes a Paxos promise or accepted proposal to the record of an adopted lock.
    Revise,
    /// Reads the counters that implement `WATCH` for the key of an adopted lock.
    ReadWatch,
    /// Raises the fencing counter of a lock that was already granted.
    Raise,
    /// Prolongs the fencing counter of a long lock.
    KeepCounter,
    /// Reads the key's holder and remaining TTL.
    Inspect,
    /// Reads the holder of each permit of a semaphore.
    InspectPermits,
    /// Reads the holders of a shared lock.
    InspectReaders,
    /// Extends the record's TTL if it holds the token.
    Extend,
    /// Reads a held lock's record, or writes it where it is missing.
    Repair,
    /// Renews or releases a lock in a grace period.
    Reclaim,
    /// Deletes the record if it holds the token.
    Release,
    /// Reads a release's tombstone.
    Tombstone,
    /// Deletes the tombstones of complete releases.
    Collect,
    /// Publishes a notice to the other proxies.
    Announce,
    /// Updates, by compare-and-set, the primary's Paxos state for the next membership change.
    Negotiate,
    /// Carries commands that are not a vote.
    Query,
}

#[cfg(test)]
mod tests;
