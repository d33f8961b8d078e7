//! Keeps a server that has been replaced from voting, even if it is still running.
//!
//! After a failover, the old server may keep serving open connections, so one member has two servers. The defence is
//! the *crash vector* of Michael, Ports, Sharma and Szekeres ("Recovering Shared Objects Without Stable Storage",
//! 2017):
//!
//! 1. Every data loss starts a new [`Incarnation`] of the member.
//! 2. Proxies *announce* it: they write the highest incarnations that they know on every member.
//! 3. A refill reads only from members that have stored the announcement, and needs a majority of all members. So every
//!    quorum that includes the old server also includes a member that knows that it is *superseded*.
//! 4. Every batch reads the vector after its operations. A superseded server does not vote, and a round that may
//!    already have counted its vote counts no further ones (see [`Views`]).
//! 5. A proxy that is connected to a superseded server reconnects. If the address still leads there after a pause, the
//!    server is treated as having lost its data, and returns as a new incarnation (a *failback*).
//!
//! That pause is 5 s. While proxies keep reaching different servers, it doubles with each failback, up to 11 minutes. A
//! proxy that has missed a failover may find the old server restarted, and make it the member again. Proxies that reach
//! the new server then fail back to that.
//!
//! Incarnations cannot stop a quorum of replaced servers, so a master under Sentinel needs a recent confirmation. A
//! Redis Cluster needs none: a master that is cut off stops serving after `cluster-node-timeout`, before which no
//! failover begins.

use bytes::Bytes;

use super::incarnations::Checkpoint;
use super::peer::KnownPrimary;
use super::standing::Event;
use super::{Incarnation, Incarnations, MarkerState, MemberKeys, Members, Membership, QuarantineReason};
use crate::limits::{ANNOUNCE_DELAY_MAX, FAILBACK_DOUBLINGS, FAILBACK_PAUSE};
use crate::lock::{Moment, NodeId, NodeSet};

/// One primary's crash vector, and what this proxy has done under that primary's incarnation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct KnownVector {
    /// As read together with the latest marker.
    pub(super) value: Option<Bytes>,
    /// Empty if the value is absent or invalid.
    pub(super) entries: Incarnations,
    pub(super) own: Incarnation,
    /// The latest checkpoint in any value, and when it was read.
    pub(super) checkpoint: Option<(Checkpoint, Moment)>,
    pub(super) announcement: Option<Announcement>,
    pub(super) last_vote: Option<LastVote>,
}

/// Numbers the *views*: periods that end when a primary stops voting or the membership changes. Each round belongs to
/// the view in which it started.
///
/// If a primary that stopped voting later turns out to be superseded, only the rounds of earlier views may have counted
/// its vote. Only those are invalidated, and they have usually finished by then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Views {
    pub(super) current: u32,
    /// Rounds of earlier views count no further votes.
    pub(super) oldest_valid: u32,
}

impl Views {
    pub(super) const FIRST: Self = Self { current: 1, oldest_valid: 1 };

    /// Ends `view`, unless it has already ended. Its rounds still count their votes.
    pub(super) fn end(&mut self, view: u32) {
        self.current = self.current.max(view.saturating_add(1));
    }

    /// Ends `view`, and stops the rounds that started in it or earlier from counting further votes.
    pub(super) fn void(&mut self, view: u32) {
        self.end(view);
        self.oldest_valid = self.oldest_valid.max(view.saturating_add(1));
    }
}

/// A primary's latest counted vote. If its incarnation turns out to be superseded, its view is voided.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct LastVote {
    pub(super) incarnation: Incarnation,
    pub(super) view: u32,
}

/// The progress of writing a primary's new incarnation on the other members.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Announcement {
    incarnation: Incarnation,
    /// The other members that were seen to have stored the new incarnation.
    stored_on: NodeSet,
    /// Until when the old server may have formed a quorum with a member that had not stored the announcement. The
    /// quarantine runs from then.
    pub(super) exposed_until: Option<Moment>,
}

/// What a proxy does when it is connected to a superseded server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Superseded {
    /// Reconnect, since the address probably leads to the replacement.
    Reconnecting { failback_at: Moment },
    /// The address still leads to this server: wait, then reconnect once more.
    Pausing { failback_at: Moment },
    /// It does so after the pause too: accept the server again, as one that has lost its data.
    FailingBack,
}

impl Superseded {
    pub(super) fn must_reconnect(self, now: Moment) -> bool {
        match self {
            Self::Reconnecting { .. } => true,
            Self::Pausing { failback_at } => now >= failback_at,
            Self::FailingBack => false,
        }
    }
}

impl KnownPrimary {
    /// Records a new connection to the same server as before.
    pub(super) fn reconnected(&mut self, now: Moment) {
        let Some(Superseded::Reconnecting { failback_at } | Superseded::Pausing { failback_at }) =
            self.standing.superseded()
        else {
            return;
        };

        if now < failback_at {
            self.apply(Event::Superseded(Superseded::Pausing { failback_at }));
        } else {
            self.apply(Event::Superseded(Superseded::FailingBack));
            self.server.failbacks = self.server.failbacks.saturating_add(1);
        }
    }

    /// Whether the server holds the member's data of an incarnation before the `latest`.
    fn is_superseded_by(&self, latest: Incarnation) -> bool {
        let is_member = self.marker_of_run().is_some() && self.carried().is_some();
        is_member && self.vector.own < latest && !self.lacks_incarnation()
    }

    /// Returns when to fail back to this server, which has just turned out to be superseded.
    fn failback_time(&self, now: Moment) -> Moment {
        // A restarted server is no older one: the proxy that marked it found no incarnations left.
        if self.reason == QuarantineReason::Restarted && self.standing.is_recovering() {
            return now;
        }

        // Exponential backoff, so that proxies that reach different servers switch the member ever less often.
        now.after(FAILBACK_PAUSE * (1 << self.server.failbacks.min(FAILBACK_DOUBLINGS)))
    }

    /// Whether the primary's marker records a data loss for which its crash vector has no incarnation yet.
    fn lacks_incarnation(&self) -> bool {
        self.marker_of_run()
            .is_some_and(|marker| marker.state == MarkerState::Forgot && !self.vector.own.began_with(marker.epoch))
    }
}

impl Membership {
    /// Returns the oldest view whose rounds may count further votes. The result rises when the membership changes, or
    /// when a server that has voted turns out to be superseded.
    pub fn oldest_valid_view(&self) -> u32 {
        self.views.oldest_valid
    }

    /// Merges the members' crash vectors, flags the superseded servers, and invalidates the rounds in flight that may
    /// have counted their votes.
    pub(super) fn compare_incarnations(&mut self, now: Moment) {
        for index in 0..self.peers.len() {
            if self.holds_newest(&self.peers[index]) {
                self.incarnations.merge(&self.peers[index].vector.entries);
            }
        }

        for peer in &mut self.peers {
            let latest = self.incarnations.of(&peer.name);
            peer.vector.own = peer.vector.entries.of(&peer.name);
            if let Some(vote) = peer.vector.last_vote.take_if(|vote| vote.incarnation < latest) {
                self.views.void(vote.view);
            }

            if !peer.is_superseded_by(latest) {
                peer.apply(Event::Current(peer.written_phase()));
            } else if peer.standing.superseded().is_none() {
                peer.apply(Event::Superseded(Superseded::Reconnecting { failback_at: peer.failback_time(now) }));
            }
        }

        for index in 0..self.peers.len() {
            self.peers[index].vector.announcement = self.announcement(&self.peers[index], now);
        }
    }

    /// Returns the updated progress of announcing a primary's new incarnation, or `None` if that has not started.
    fn announcement(&self, peer: &KnownPrimary, now: Moment) -> Option<Announcement> {
        let previous = peer.vector.announcement.filter(|it| it.incarnation == peer.vector.own);
        let Some(members) = self.newest().filter(|_| peer.standing.is_recovering() && !peer.lacks_incarnation()) else {
            return previous;
        };

        let mut next = previous.unwrap_or(Announcement { incarnation: peer.vector.own, ..Announcement::default() });
        let was_incomplete = next.stored_on.len() < sources_needed(members);
        for node in members.names().iter().filter(|name| **name != peer.name).filter_map(|name| self.node_of(name)) {
            let other = &self.peers[node.index()];
            let has_just_stored = self.has_stored(node, peer) && !next.stored_on.contains(node);
            if has_just_stored {
                next.stored_on.insert(node);
            }

            // Until now, the old server could form a quorum with this voter.
            if was_incomplete && other.standing.is_voter() && (has_just_stored || previous.is_none()) {
                next.exposed_until = Some(now);
            }
        }
        Some(next)
    }

    /// Returns whether the member `node` has stored the current incarnation of `peer`, or a later one.
    pub(super) fn has_stored(&self, node: NodeId, peer: &KnownPrimary) -> bool {
        let member = &self.peers[node.index()];
        self.holds_newest(member) && member.vector.entries.of(&peer.name) >= peer.vector.own
    }

    /// Returns whether the primary's crash vector is up to date: it has an entry for the primary's own latest data
    /// loss, and the latest entry that this proxy knows for every other member.
    pub(super) fn has_current_incarnations(&self, peer: &KnownPrimary) -> bool {
        let mut others = self.newest().into_iter().flat_map(Members::names).filter(|name| **name != peer.name);
        !peer.lacks_incarnation() && others.all(|name| peer.vector.entries.of(name) >= self.incarnations.of(name))
    }

    pub(super) fn knows_all_losses(&self, peer: &KnownPrimary) -> bool {
        peer.is_reachable_and_read() && self.holds_newest(peer) && self.has_current_incarnations(peer)
    }

    /// Returns the write that brings a member's crash vector up to date, and when it is due.
    pub(super) fn incarnations_write(&self, peer: &KnownPrimary, found: &MemberKeys) -> Option<(MemberKeys, Moment)> {
        let members = self.newest().filter(|_| self.is_undisputed_member(peer) && peer.standing.loss().is_none())?;
        let (epoch, since) = peer.epoch?;

        // A set that skips the initial quarantine has no earlier servers.
        let is_starting = self.is_founder() || peer.standing.is_waived();
        // A later incarnation on the other members refutes a seal that is left on the disk.
        let is_withdrawn = peer.disk.withdrawn == Some(peer.vector.own);
        if is_starting || self.has_current_incarnations(peer) && !is_withdrawn {
            return None;
        }

        let (mut vector, mut due) = (self.incarnations.clone(), since);
        if peer.lacks_incarnation() || is_withdrawn {
            vector.raise(&peer.name, vector.of(&peer.name).next(epoch));
            // The delay lets the rounds that counted the lost data finish, which the announcement would void. It also
            // lets a proxy that has just started read the other members' vectors first.
            due = since.after((2 * self.rules.node_timeout).min(ANNOUNCE_DELAY_MAX));
        }
        Some((MemberKeys { incarnations: Some(vector.encode(members)), ..found.clone() }, due))
    }
}

/// The number of other members that must store a primary's new incarnation, and that its refill must read: a majority
/// of all members, so that every quorum includes one of them. A set of two has only one other member.
pub fn sources_needed(members: &Members) -> usize {
    let total = members.names().len();
    (total / 2 + 1).min(total - 1).max(members.quorum().blocking())
}
