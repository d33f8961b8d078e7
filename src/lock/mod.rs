//! The core: what a lock is and when it is held.
//!
//! Pure in the strict sense. Nothing here reads a clock, draws a random number, does I/O or logs; votes and the time
//! are arguments. That is what lets the tests run every vote in every order, and the simulation run the code that
//! production runs.

mod acquire;
mod adopted_record;
mod extend;
mod fence;
mod forecast;
mod inspect;
mod lease;
mod name;
mod key_state;
mod permit;
mod release;
mod shared;
mod tally;
mod time;

pub use self::acquire::{AcquireStep, AcquireTally, AcquireVerdict, AcquireVote, Holder, TakeOverVote};
pub use self::adopted_record::{AdoptedRecord, FORMAT, Revision, STATE_DIGITS};
pub use self::extend::{ExtendTally, ExtendVerdict, ExtendVote};
pub use self::fence::{CounterBefore, Fence, FenceNumber, FenceStep, RaiseVote};
pub use self::forecast::Forecast;
pub use self::inspect::{InspectTally, InspectVote, LockMode, LockState};
pub use self::key_state::{GrantState, KeyState};
pub use self::lease::{Confirmed, Lease, LeaseRules, LeaseStep};
pub use self::name::{FENCE_PREFIX, NameError, Owner, Packed, RESERVED_PREFIX, Resource, Token};
pub use self::permit::{PERMIT_PREFIX, PermitChoice, Permits, PermitsSeen, PermitsVote, record_of};
pub use self::release::{ReleaseTally, ReleaseVerdict, ReleaseVote};
pub use self::shared::{Readers, ReadersVote};
pub use self::tally::{NodeId, NodeSet, Quorum};
pub use self::time::{Drift, Moment, Ttl, Validity};

#[cfg(test)]
mod purity_tests;
#[cfg(test)]
mod walk_tests;
