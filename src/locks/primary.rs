//! Talks to one primary: finds its server, keeps ordered connections to it, and turns its replies into votes.
//!
//! Operations are queued in a link's inbox and sent from there in order; see `link`. Before a connection's replies count,
//! `link::handshake` identifies the server and `control` detects its capabilities, which are stored as a `dialect`.
//! Nothing here decides the outcome of a lock command, or manages the set: a link reports what it reads to the core's
//! [`members`], and writes what that asks for.

pub(crate) mod discovery;
pub(crate) mod durability;
pub(crate) mod eviction;
pub(crate) mod link;
pub mod operation;
pub(crate) mod own_keys;
pub(crate) mod reason;
pub mod scripts;
pub(crate) mod shared_members;
pub(crate) mod status;
mod vote;
pub(crate) mod writes;

use std::sync::Arc;
use std::time::Duration;

pub use redlock_core::members;
use tokio::sync::{Notify, SetOnce};

pub use self::discovery::cluster::search::OtherSlots;
pub use self::discovery::locator::SlotOwner;
pub use self::link::connection::{Connection, Leftovers};
pub use self::link::stale::StaleConnections;
pub use self::link::{Link, Peer};
use self::members::Grace;
pub use self::members::{
    ClockReading, Epoch, EvictionPolicy, Marker, MarkerState, NoVoteReason, Observation, QuarantineReason, RefillOrder,
};
pub use self::operation::{Notice, NoticeKind, Operation};
pub use self::shared_members::MaxTtl;
pub use self::status::{LastError, PrimaryState, VOTES};
pub use self::vote::{Ballot, Ticket, Vote};
pub(crate) use self::vote::{Count, FollowUp, NO_REASONS, NoVoteReasons, SingleRound, Voters, Watched};
use crate::limits::{MULTITHREADED_SERVER_LINKS, PRIMARIES};
use crate::lock::{Moment, NodeId};

/// One independent server of the set, as the coordinator sees it.
///
/// The coordinator submits operations to it. Each carries a `Ticket` with which the node casts exactly one vote, from
/// whichever task receives the reply. The node is a `Primary`, except in tests, which wrap or replace it.
pub trait LockNode: Send + Sync + 'static {
    /// The primary's address, as shown in error messages.
    fn address(&self) -> &str;

    /// The name by which all proxies know this member.
    fn name(&self) -> &str;

    /// A hash of the set's name and database, which tells it from other sets on this server.
    fn set_id(&self) -> u32 {
        0
    }

    /// The usual round trip; `None` while the primary does not vote.
    fn round_trip(&self) -> Option<Duration>;

    /// The round trip of the last probe.
    fn last_round_trip(&self) -> Duration {
        Duration::ZERO
    }

    fn shortest_round_trip(&self) -> Duration {
        Duration::ZERO
    }

    /// Queues `operation` without blocking. Its vote is cast within `timeout`. Operations on the same resource take
    /// effect in submission order.
    fn submit(&self, operation: Operation, timeout: Duration);

    /// Number of further operations that the primary can accept without queueing them; `usize::MAX` if there is no
    /// limit. `None` while the primary does not vote, since its operations then fail immediately or do not count.
    fn free_capacity(&self) -> Option<usize>;

    /// Whether more operations wait for the congestion window than it holds.
    fn is_backlogged(&self) -> bool {
        false
    }

    /// The primary's grace period, if it votes for reclaims.
    fn grace(&self) -> Option<Grace>;

    /// The size of the congestion window; `None` while the primary does not vote.
    fn window(&self) -> Option<usize>;

    /// Allows `extra` operations in flight beyond the congestion window, without admitting more new work.
    fn widen_window(&self, extra: usize);

    /// Whether a missing record is worth writing now: the primary is connected, and no refill is about to write it.
    fn takes_repairs(&self) -> bool;

    fn is_being_refilled(&self) -> bool;

    fn refuses_writes(&self) -> bool {
        false
    }

    /// How long the primary has sent nothing while requests to it were outstanding.
    fn silent_for(&self) -> Duration;

    /// Registers a `Notify` that is signalled when a primary that had no [capacity](Self::free_capacity) for further
    /// operations may have some again, or has disconnected.
    fn notify_on_capacity(&self, notify: Arc<Notify>);

    /// The primary's estimated wall clock at `now`; `None` if its clock has never been read.
    fn wall_clock(&self, now: Moment) -> Option<WallClock>;

    /// The most recent error on the connection to this primary, if any.
    fn last_error(&self) -> Option<String>;
}

/// Receives the notices that proxies publish. Implemented by the coordinator.
pub trait NoticeReceiver: Send + Sync + 'static {
    /// Called for each notice received from the primary `node`, including those that this proxy published.
    fn on_notice(&self, notice: Notice, node: NodeId);

    /// Called when the Pub/Sub subscription to the primary `node` has been established.
    fn on_subscribed(&self, node: NodeId);

    /// Called when the Pub/Sub subscription to the primary `node` has been lost.
    fn on_unsubscribed(&self, node: NodeId);
}

/// A primary's clock, extrapolated from the last reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WallClock {
    /// Unix time in microseconds.
    pub micros: u64,
    /// Whether the primary that this clock reading comes from may currently vote on locks.
    pub votes: bool,
}

impl WallClock {
    /// The lower median, in microseconds, of the voting primaries' clocks, or of all clocks if none votes.
    pub fn lower_median(clocks: impl IntoIterator<Item = Self>) -> Option<u64> {
        // Every token is dated by this, so it must not allocate.
        let mut clocks = clocks.into_iter().fuse();
        let mut clocks: [Option<Self>; PRIMARIES] = std::array::from_fn(|_| clocks.next());
        clocks.sort_unstable_by_key(|clock| clock.map(|clock| clock.micros));

        let has_voter = clocks.iter().flatten().any(|clock| clock.votes);
        let counted = || clocks.iter().flatten().filter(|clock| clock.votes || !has_voter);
        counted().nth(counted().count().saturating_sub(1) / 2).map(|clock| clock.micros)
    }
}

/// The number of links to one primary: the configured number, or one that suits the server.
///
/// Most servers run all commands sequentially. Dragonfly runs different connections in parallel but one connection's
/// scripts one at a time, so a single link is a bottleneck for locks with a fencing token.
///
/// A lock's name selects its link, and that mapping must not change, or operations could be reordered. So the number is
/// fixed once, before the first link accepts work, even if a different server answers there later.
#[derive(Debug)]
pub(crate) struct Links {
    in_use: SetOnce<usize>,
}

impl Links {
    /// Fixes the number of connections to a primary at `configured`. If that is 0, the number is chosen later, from the
    /// server's thread count.
    pub(crate) fn new(configured: usize) -> Self {
        Self { in_use: if configured == 0 { SetOnce::new() } else { SetOnce::new_with(Some(configured)) } }
    }

    /// Fixes the number of connections to the primary from its server's thread count, unless the number is already
    /// fixed.
    fn settle(&self, threads: usize) {
        let _ = self.in_use.set(if threads > 1 { MULTITHREADED_SERVER_LINKS } else { 1 });
    }

    /// Number of connections to the primary that are in use; 1 until that number has been decided.
    pub(crate) fn in_use(&self) -> usize {
        self.in_use.get().copied().unwrap_or(1)
    }

    /// Returns whether the primary's connection number `index` is to be used, after waiting until the number of
    /// connections has been decided. Connection 0 is always used.
    async fn uses(&self, index: usize) -> bool {
        index == 0 || *self.in_use.wait().await > index
    }
}

#[cfg(test)]
mod tests;
