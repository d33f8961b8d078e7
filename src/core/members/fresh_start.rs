//! Restarts a stuck set at an operator's request.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::peer::KnownPrimary;
use super::{Members, Membership, Name};
use crate::lock::Moment;

/// A plan for restarting, at an operator's request (`RPRIMARIES BEGIN`), a stuck set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreshStart {
    pub members: Members,
    /// Previous members that are unreachable or left out of the restarted set, and may hold a newer membership record.
    pub without: Vec<Name>,
}

/// Why a set cannot be restarted with `RPRIMARIES BEGIN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoFreshStart {
    /// No restart is needed: a quorum of primaries is voting, or will vote without intervention.
    Needless,
    /// The set cannot be restarted yet: no primary is reachable, or the proxy has not tried to connect to all of them.
    Unreached,
}

impl Membership {
    /// Plans the restart of a stuck set (`RPRIMARIES BEGIN`).
    pub fn fresh_start(&self, now: Moment) -> Result<FreshStart, NoFreshStart> {
        if self.peers.iter().any(|peer| peer.is_reached.is_none()) {
            return Err(NoFreshStart::Unreached);
        }
        let previous = self.newest_or_configured();
        let needed = self.quorum().needed();
        let here = || self.peers.iter().filter(|peer| peer.is_reachable_and_read());
        let is_kept_out = |peer: &KnownPrimary| {
            previous.is_newcomer(&peer.name)
                && !self.admits_newcomer(peer)
                && self.reachable_continuing_members().count() < previous.quorum().blocking()
        };

        let coming = here().filter(|peer| self.permanent_no_vote_reason(peer, now).is_none() && !is_kept_out(peer));
        if coming.count() >= needed { Err(NoFreshStart::Needless) } else { self.restart_plan() }
    }

    /// Plans a restart of the set. The members stay the same if a quorum of them is reachable; otherwise the reachable
    /// primaries become the members.
    pub(super) fn restart_plan(&self) -> Result<FreshStart, NoFreshStart> {
        let previous = self.newest_or_configured();
        let needed = self.quorum().needed();
        let here: BTreeSet<&Name> =
            self.peers.iter().filter(|peer| peer.is_reachable_and_read()).map(|peer| &peer.name).collect();

        let keeps = previous.names().iter().filter(|name| here.contains(name)).count() >= needed;
        let names = if keeps { previous.names().to_vec() } else { here.iter().copied().cloned().collect() };
        let members = previous.restarted_with(names).ok_or(NoFreshStart::Unreached)?;

        let known: BTreeSet<&Name> = self.rival.iter().chain([&previous]).flat_map(Members::names).collect();
        let without =
            known.into_iter().filter(|name| !here.contains(name) || !members.contains(name)).cloned().collect();
        Ok(FreshStart { members, without })
    }

    /// Restarts a stuck set with the members in `start` (`RPRIMARIES BEGIN`). The operator guarantees that no proxy
    /// grants locks under any other membership.
    pub fn begin(&mut self, start: FreshStart, now: Moment) {
        self.set_current(start.members).vouched_at = Some(now);
        self.recompute(now);
    }
}
