//! Decides whether a primary's replies count as votes, and explains why they do not.

use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use super::failover::LastVote;
use super::peer::KnownPrimary;
use super::standing::Standing;
use super::{Membership, Memory, NoVoteReason, Observation, QuarantineReason};
use crate::lock::{Moment, NodeId, NodeSet, Quorum};

impl Membership {
    /// Records the probe that ends each batch of lock requests to a primary. `run` is the Redis run id of the server
    /// that executed the batch.
    ///
    /// Returns `Ok` if the batch's replies count as votes: the primary may vote, and the batch was sent after this
    /// proxy first read that marker. Otherwise part of the batch may have run before a data loss, before a refill, or
    /// under a different membership.
    pub fn end_batch(&mut self, node: NodeId, run: &str, probe: &Observation) -> Result<(), NoVoteReason> {
        let counts = self.check_batch(node, run, probe);
        let peer = &mut self.peers[node.index()];
        debug_assert!(
            counts.is_err() || peer.vector.own >= self.incarnations.of(&peer.name),
            "invariant 19: a superseded server does not vote"
        );

        match counts {
            Ok(()) | Err(NoVoteReason::InGrace(..)) => {
                peer.vector.last_vote = Some(LastVote { incarnation: peer.vector.own, view: self.views.current });
                // Every other server of this member is superseded.
                peer.server.loss_elsewhere = None;
            }
            Err(_) => self.end_view_of(node),
        }
        counts
    }

    fn check_batch(&mut self, node: NodeId, run: &str, probe: &Observation) -> Result<(), NoVoteReason> {
        let now = probe.clock.answered;
        let peer = &self.peers[node.index()];
        if peer.run.as_deref() != Some(run) {
            return Err(NoVoteReason::ConnectionLost);
        }
        if peer.server.confirmed_until.is_some_and(|until| until <= now) {
            return Err(NoVoteReason::Unconfirmed);
        }

        let before = self.votes(node, now);
        let epoch = peer.epoch;
        self.record_probe(node, probe);

        let peer = &self.peers[node.index()];
        if peer.standing.superseded().is_some_and(|superseded| superseded.must_reconnect(now)) {
            return Err(NoVoteReason::Replaced);
        }

        let is_whole = peer.epoch == epoch && peer.has_kept_marker_through(probe);
        match (before, self.votes(node, now)) {
            (Ok(()), Ok(())) if is_whole => Ok(()),
            (_, Err(NoVoteReason::Quarantined(reason, left))) if is_whole && self.grace(node, now).is_some() => {
                Err(NoVoteReason::InGrace(reason, left))
            }
            (_, Err(reason)) => Err(reason),
            // The quarantine has just ended; the next batch counts.
            (Err(NoVoteReason::Quarantined(reason, _)), Ok(())) => {
                Err(NoVoteReason::Quarantined(reason, Duration::ZERO))
            }
            (_, Ok(())) => Err(NoVoteReason::MembersChanged),
        }
    }

    /// Returns whether the primary votes at `now`, or the reason why it does not.
    pub fn votes(&self, node: NodeId, now: Moment) -> Result<(), NoVoteReason> {
        let peer = &self.peers[node.index()];
        if matches!(self.member_standing(peer, now), Standing::Sound(_)) {
            return Ok(());
        }
        Err(self.permanent_no_vote_reason(peer, now).unwrap_or_else(|| self.temporary_no_vote_reason(peer, now)))
    }

    /// Returns the members that are reachable and sound.
    pub fn reachable_voters(&self) -> NodeSet {
        let is_voter =
            |peer: &KnownPrimary| peer.is_reachable_and_read() && matches!(peer.standing, Standing::Sound(_));
        self.quorum().nodes().filter(|node| is_voter(&self.peers[node.index()])).collect()
    }

    /// Returns a reason that waiting will not resolve, if there is one.
    pub(super) fn permanent_no_vote_reason(&self, peer: &KnownPrimary, now: Moment) -> Option<NoVoteReason> {
        if let Some(observation) = peer.observation.as_ref().filter(|observation| observation.is_foreign) {
            let set = observation.marker.as_ref().map(|marker| format!("{}/{}", marker.set, marker.total));
            return Some(NoVoteReason::OfAnotherSet(set.as_deref().unwrap_or("unknown").into()));
        }
        if peer.standing.superseded().is_some() {
            return Some(NoVoteReason::Superseded);
        }

        let Some(members) = self.newest() else {
            let missing: Vec<&str> = self.missing().map(|peer| peer.name.as_str()).collect();
            return match (missing.is_empty(), self.is_new()) {
                (false, true) => Some(NoVoteReason::Unbegun(missing.join(" and ").into())),
                (false, false) if peer.shows(None) && !self.predates_records() => Some(NoVoteReason::Unmarked),
                _ => None,
            };
        };
        if let Some(rival) = &self.rival {
            return Some(NoVoteReason::Disputed(format!("{members} / {rival}").into()));
        }
        if !members.contains(&peer.name) {
            return Some(NoVoteReason::NoMember(members.to_string().into()));
        }

        let is_stuck = match peer.held() {
            None if self.may_be_intact(peer) => false,
            None => !peer.is_unrecorded_voter() && !self.is_witnessed(peer, now) && !self.expects_witnesses(),
            Some(_) => !self.has_begun() && self.quarantine_left(peer, now).is_zero(),
        };
        let is_read = |other: &KnownPrimary| other.is_reachable_and_read() || other.is_reached == Some(false);
        let has_read_all = self.wants_probes_since.is_none() && self.peers.iter().all(is_read);
        (is_stuck && has_read_all && peer.is_reachable_and_read()).then_some(NoVoteReason::Unwitnessed)
    }

    fn temporary_no_vote_reason(&self, peer: &KnownPrimary, now: Moment) -> NoVoteReason {
        if let Some(until) = peer.clock.ignored_until.filter(|until| now < *until) {
            return NoVoteReason::Quarantined(QuarantineReason::ClockStepped, until.since(now));
        }
        if let Some(loss) = peer.standing.loss() {
            return NoVoteReason::Quarantined(loss.reason, self.quarantine());
        }
        if peer.clock.step.is_some() {
            return NoVoteReason::Quarantined(QuarantineReason::ClockStepped, self.quarantine());
        }

        let left = self.quarantine_left(peer, now);
        let (reason, left) = match self.newest.as_ref().filter(|newest| newest.members.is_newcomer(&peer.name)) {
            Some(it) if !it.is_newcomer_in => (QuarantineReason::NewMember, self.newcomer_in(now) + self.quarantine()),
            _ if peer.memory(now) == Memory::Sound => return NoVoteReason::MembersUnknown,
            Some(_) if peer.voted_at.is_none() => (QuarantineReason::NewMember, left),
            _ if !self.is_in_first_wait(peer) => (self.reason_of(peer), left),
            _ => (QuarantineReason::NewSet, left),
        };
        NoVoteReason::Quarantined(reason, left)
    }

    /// Returns the quorum for lock operations: its size follows from the members, and its nodes are the members that
    /// this proxy has configured.
    pub fn quorum(&self) -> Quorum {
        let members = self.newest_or_configured();
        let nodes: NodeSet = members.names().iter().filter_map(|name| self.node_of(name)).collect();
        // A round needs at least one node, or no vote would report why it failed.
        let nodes = if nodes.is_empty() { NodeSet::from_bits(1) } else { nodes };
        let more = self.rules.quorum.needed().saturating_sub(self.rules.quorum.total() / 2 + 1);
        let quorum = Quorum::of_members(members.names().len(), more, nodes, self.views.current)
            .expect("1 to 9 members, each configured once");

        let follows_removal = members.generation() > 1 && !members.has_newcomer();
        if follows_removal { quorum.after_removal() } else { quorum }
    }
}
