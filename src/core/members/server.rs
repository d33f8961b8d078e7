//! Keeps what a proxy has learned about one server apart from the other servers to which an address may lead.

use alloc::sync::Arc;
use core::time::Duration;

use super::clock_doubts::Doubt;
use super::peer::KnownPrimary;
use super::standing::Event;
use super::{Membership, QuarantineReason};
use crate::lock::{Moment, NodeId};

/// The server on which something was seen.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ServerId {
    /// The server with this run id.
    Run(Arc<str>),
    /// Any server but the one with this run id. A Dragonfly replica shows only its master's.
    ReplicaOf(Arc<str>),
    /// It may have been any server.
    Unknown,
}

/// What this proxy knows about the succession of servers at one primary's address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct KnownServer {
    /// Why the next server that answers is quarantined, unless it has restarted.
    next_reason: Option<QuarantineReason>,
    /// A loss on another server than the current one, to which the address may lead again.
    pub(super) loss_elsewhere: Option<(ServerId, QuarantineReason)>,
    /// Whether this server process has had a marker of a grace period, which may have expired.
    pub(super) has_had_grace: bool,
    /// Whether the server has evidently replaced another that nothing keeps from voting.
    pub(super) has_unfenced_predecessor: bool,
    /// Under Sentinel, until when it cannot have been replaced unnoticed.
    pub(super) confirmed_until: Option<Moment>,
    /// Number of times this proxy has failed back to this server process.
    pub(super) failbacks: u8,
}

impl ServerId {
    fn may_be(&self, run: &str) -> bool {
        match self {
            Self::Run(own) => process_of(own) == process_of(run),
            Self::ReplicaOf(master) => **master != *process_of(run),
            Self::Unknown => true,
        }
    }
}

/// Returns a run id without the hash slot and eviction count that it has on a cluster.
pub fn process_of(run: &str) -> &str {
    run.split_once('/').map_or(run, |(process, _)| process)
}

impl Membership {
    /// Records that `server`, reached as this primary, has lost data in a way that its marker does not show.
    pub fn record_loss(&mut self, node: NodeId, server: ServerId, reason: QuarantineReason) {
        let peer = &mut self.peers[node.index()];
        if peer.run.as_ref().is_some_and(|run| server.may_be(run)) {
            peer.record_loss(reason);
        } else if reason.taints_marker() {
            peer.server.loss_elsewhere = Some((server, reason));
        }
        self.has_changed = true;
    }

    /// Notes why `node` has a new server. `cause` is what Sentinel or the cluster has shown. Otherwise a
    /// server that was already running when its predecessor last answered has taken over from it.
    pub fn explain_new_server(&mut self, node: NodeId, cause: Option<QuarantineReason>, uptime: Duration, now: Moment) {
        let peer = &mut self.peers[node.index()];
        // The uptime is a difference of whole seconds.
        let has_overlapped = peer.clock.read_at.is_some_and(|seen| uptime > now.since(seen) + Duration::from_secs(1));
        peer.server.has_unfenced_predecessor = has_overlapped && cause.is_none();
        peer.server.next_reason = cause.or(has_overlapped.then_some(QuarantineReason::FailedOver));
    }

    /// Records until when Sentinel's latest confirmation of `node` lasts. Later replies do not count.
    pub fn confirm_until(&mut self, node: NodeId, until: Moment) {
        self.peers[node.index()].server.confirmed_until = Some(until);
    }

    /// Notes that `node` may have evicted its marker, so that the lack of one does not show that it is unused.
    pub fn suspect_earlier_use(&mut self, node: NodeId) {
        self.peers[node.index()].was_blank = Some(false);
    }
}

impl KnownPrimary {
    /// Records that the server with this run id answers at the primary's address.
    pub(super) fn meet(&mut self, run: &str) {
        if self.run.as_deref() == Some(run) {
            return;
        }

        let previous = self.run.replace(run.into());
        self.observation = None;
        self.reason = self.server.next_reason.take().unwrap_or(QuarantineReason::Restarted);
        self.server.failbacks = 0;
        self.server.has_had_grace = false;

        let own_loss = self.server.loss_elsewhere.take_if(|(server, _)| server.may_be(run));
        let mut inherited_loss = self.standing.loss();
        if let Some(previous) = previous.filter(|previous| process_of(previous) != process_of(run)) {
            self.clock.watch.reset();
            self.clock.doubt.iter_mut().for_each(Doubt::make_irrefutable);
            // A tainted marker stays with its server.
            if let Some(loss) = inherited_loss.take_if(|loss| loss.taints_marker()) {
                self.reason = loss.reason;
                self.server.loss_elsewhere = Some((ServerId::Run(previous), loss.reason));
            }
        }

        self.apply(Event::NewServer(inherited_loss));
        if let Some((_, reason)) = own_loss {
            self.record_loss(reason);
        }
    }
}
