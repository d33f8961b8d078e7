//! The core of the Redlock algorithm: lock names, validity, quorums, and one state machine per operation.
//!
//! The module is sans-I/O. It reads no clock, generates no random numbers, does no I/O and does not log; votes and the
//! current time are passed as arguments. This lets the tests deliver every vote in every order, and lets the simulation
//! run the same code as production.

mod acquire;
mod adopted_record;
mod arrival;
pub(crate) mod bounds;
mod deadlines;
mod deletion;
mod entry;
mod extend;
mod fence;
mod forecast;
mod inspect;
mod kind;
mod lease;
mod name;
mod key_state;
mod permit;
mod precedence;
pub mod queue;
mod race;
mod reading;
mod release;
pub mod renewal;
mod renewal_load;
mod repair;

mod shared;
pub mod stray;
mod tally;
mod time;
mod watch;

pub use self::acquire::{AcquireStep, AcquireTally, AcquireVerdict, AcquireVote, Holder, TakeOverVote};
pub use self::adopted_record::{AdoptedRecord, FORMAT, KEY_BLOCKER, Revision, STATE_DIGITS};
pub use self::arrival::{Arrival, ArrivalClock};
pub use self::bounds::SafetyBounds;
pub use self::deadlines::{Deadlines, Outlook};
pub use self::deletion::{DeleteReason, Premature, Sighting};
pub use self::entry::Sharer;
pub use self::extend::{ExtendTally, ExtendVerdict, ExtendVote};
pub use self::fence::{CounterBefore, Fence, FenceNumber, FenceStep, RaiseVote, RecordCheck};
pub use self::forecast::Forecast;
pub use self::inspect::{InspectTally, InspectVote, LockMode, LockState};
pub use self::key_state::{GrantState, KeyState};
pub use self::kind::LockKind;
pub use self::lease::{Confirmed, Lease, LeaseRules, LeaseStep};
pub use self::name::{FENCE_PREFIX, NameError, Owner, Packed, RESERVED_PREFIX, Resource, Token, fingerprint};
pub use self::permit::{PERMIT_PREFIX, PermitChoice, Permits, PermitsSeen, PermitsVote, record_of};
pub use self::precedence::{Intent, Permission, Precedence, Target};
pub use self::race::{Found, Race, RaceStep, RaceView, Rival};
pub use self::reading::Reading;
pub use self::release::{ReleaseTally, ReleaseVerdict, ReleaseVote};
pub use self::renewal_load::RenewalLoad;
pub use self::repair::{RepairStep, RepairTally, RepairVote};
pub use self::shared::{Readers, ReadersVote};
pub use self::tally::{NodeId, NodeSet, Quorum};
pub use self::time::{Drift, Moment, Ttl, Validity};
pub use self::watch::{WatchCounter, WatchTally, WatchVote};

#[cfg(test)]
mod tests_support;
