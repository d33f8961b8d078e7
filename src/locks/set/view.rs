//! The set as the coordinator sees it.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use super::waits::Reclaimed;
use crate::clock::Clock;
use crate::lock::{NodeId, NodeSet, Quorum, Ttl};
use crate::primary::NoVoteReason;
use crate::primary::members::{Maturity, Membership, Name, SetWait, WaitCause};
use crate::primary::shared_members::SharedMembers;

/// What concerns all primaries together. The default methods describe a [`FixedSet`].
pub trait LockSet: Debug + Send + Sync + 'static {
    /// The quorum of the current members; `None` if the configured one applies.
    fn quorum(&self) -> Option<Quorum> {
        None
    }

    /// The longest ttl of a record that members of any age grant.
    fn longest_short_ttl(&self) -> Ttl {
        Ttl::MAX
    }

    /// The ttls for which a quorum is old enough; `None` unless a quorum votes.
    fn maturity(&self) -> Option<Maturity> {
        Some(Maturity::UNLIMITED)
    }

    /// Why this member must not store a new lock with this long ttl, if it is too young.
    fn refusal_of(&self, _node: NodeId, _ttl: Ttl) -> Option<NoVoteReason> {
        None
    }

    /// The members whose lack of a record can show that it is a stray.
    fn complete_members(&self) -> NodeSet {
        NodeSet::ALL
    }

    /// The members that are missing from this proxy's configuration.
    fn not_configured(&self) -> Vec<String> {
        Vec::new()
    }

    /// How long grants are held back, because the clocks have stepped forward.
    fn grant_delay(&self) -> Option<Duration> {
        None
    }

    /// The set's wait, if it is new or has lost its data.
    fn wait(&self) -> Option<SetWait> {
        None
    }

    /// Whether this proxy reclaims locks.
    fn reclaims(&self) -> bool {
        false
    }

    /// Whether any member may be in its grace period.
    fn has_grace(&self) -> bool {
        false
    }

    /// Reports that a renewal needs the quarantined members.
    fn want_grace(&self) {}
}

/// Primaries that are trusted never to lose data, and whose members never change.
#[derive(Debug)]
pub struct FixedSet;

impl LockSet for FixedSet {}

#[derive(Debug)]
pub(super) struct TrackedSet {
    pub(super) members: Arc<SharedMembers>,
    pub(super) reclaimed: Arc<Reclaimed>,
    pub(super) clock: Clock,
}

impl LockSet for TrackedSet {
    fn quorum(&self) -> Option<Quorum> {
        Some(self.members.quorum())
    }

    fn longest_short_ttl(&self) -> Ttl {
        self.members.longest_short_ttl()
    }

    fn maturity(&self) -> Option<Maturity> {
        self.members.read(|known| known.maturity(self.clock.now()))
    }

    fn refusal_of(&self, node: NodeId, ttl: Ttl) -> Option<NoVoteReason> {
        self.members.read(|known| known.refusal_of(node, ttl, self.clock.now()))
    }

    fn complete_members(&self) -> NodeSet {
        self.members.read(Membership::complete_members)
    }

    fn not_configured(&self) -> Vec<String> {
        self.members.read(Membership::not_configured).iter().map(Name::to_string).collect()
    }

    fn grant_delay(&self) -> Option<Duration> {
        self.members.grant_delay()
    }

    fn wait(&self) -> Option<SetWait> {
        let mut wait = self.members.read(|known| known.wait(self.clock.now()))?;
        if let WaitCause::Grace(reclaimed) = &mut wait.cause {
            *reclaimed = self.reclaimed.get();
        }
        Some(wait)
    }

    fn reclaims(&self) -> bool {
        self.members.reclaims
    }

    fn has_grace(&self) -> bool {
        self.members.has_grace()
    }

    fn want_grace(&self) {
        self.members.change(Membership::want_grace);
    }
}
