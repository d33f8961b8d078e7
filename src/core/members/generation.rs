//! Follows the newest membership record, and decides when the one before it no longer matters.
//!
//! A data loss includes the record, and one loaded from disk is not trusted. A proxy may write back the record that it
//! knows only under one of these conditions:
//!
//! - Within the last `members_memory_ms`, it has seen a quorum vote under that record or an earlier one. It checks this
//!   after it has read the new marker, since it may have been suspended. It counts from the quorum's first reply, since
//!   that member may have moved on long before the last.
//! - Since the loss was recorded, it has seen a quorum of the other members vote under that record, or all of the
//!   others if they are fewer than a quorum.
//! - Since the loss was recorded, it has read all other members, and none has kept its data.
//!
//! One survivor is no proof. Let D replace C in {A, B, C}, and C keep running. Then A and B lose their data. One proxy
//! finds C as the survivor, and restores {A, B, C} on A. Another restores {A, B, D} on B. Both lists then have a
//! quorum.
//!
//! A generation of n members is *over* when n - quorum + 1 of them have stored the next for `members_memory_ms` plus
//! drift, with no data loss in between. No proxy then restores it, and too few primaries have it to form a quorum.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use super::peer::KnownPrimary;
use super::{Incarnations, Members, Membership};
use crate::lock::{Moment, NodeId};

/// The newest membership record this proxy has read, and the progress of the transition to it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Generation {
    pub(super) members: Members,
    /// Number of members before the last membership change, or `None` if this proxy never read that earlier record.
    pub(super) previous_size: Option<usize>,
    /// Whether a sound or intact member was seen with this record, so that it is more than a proposal.
    pub(super) is_established: bool,
    /// A time at which this membership was certainly not obsolete yet: when a quorum voted under an earlier membership
    /// record, or an operator restarted the set.
    pub(super) vouched_at: Option<Moment>,
    /// Whether the newcomer has been seen with this record, and so has been admitted.
    pub(super) is_newcomer_in: bool,
    /// Send time of the latest probe that found the newly added member still without this membership record.
    pub(super) newcomer_out_at: Option<Moment>,
    /// Since when the previous generation has been unable to form a quorum, once it is over.
    pub(super) previous_stopped: Option<Moment>,
    /// Whether all short locks of earlier generations have expired, or are on a quorum of this one.
    pub(super) is_settled: bool,
}

impl Membership {
    /// Switches to `members`, which Paxos has chosen, unless a record at least as new is known.
    pub fn adopt(&mut self, members: &Members, now: Moment) {
        if self.newest().is_some_and(|newest| newest.generation() < members.generation()) {
            self.set_current(members.clone());
            self.recompute(now);
        }
    }

    /// Returns the minimum time until the next membership change is allowed, or `None` if it is allowed now.
    pub fn next_change_in(&self, now: Moment) -> Option<Duration> {
        self.settling_left(now).max(self.partial_copies_left(now))
    }

    fn settling_left(&self, now: Moment) -> Option<Duration> {
        let newest = self.newest.as_ref().filter(|newest| !newest.is_settled)?;
        let since = newest.previous_stopped.or_else(|| self.previous_blocked_for(Duration::ZERO)).unwrap_or(now);
        let is_handed_over = newest.previous_stopped.is_none() && newest.newcomer_out_at >= Some(since);
        let wait = if is_handed_over { self.memory_wait() } else { self.memory_wait().max(self.quarantine()) };
        Some(since.after(wait).since(now))
    }

    /// Returns how much longer a newcomer that replaces a member must wait until the previous generation is over.
    pub fn newcomer_in(&self, now: Moment) -> Duration {
        let waits = |it: &Generation| it.members.has_newcomer() && !it.is_newcomer_in && !it.is_addition();
        if !self.newest.as_ref().is_some_and(|newest| waits(newest) && newest.previous_stopped.is_none()) {
            return Duration::ZERO;
        }
        self.previous_blocked_for(Duration::ZERO).unwrap_or(now).after(self.memory_wait()).since(now)
    }

    pub(super) fn read_record(&mut self, node: NodeId) {
        let peer = &self.peers[node.index()];
        let Some((read, own)) = peer.record().and_then(|kept| kept.parsed.clone()) else { return };
        let is_sound = peer.standing.is_voter();

        let is_newer = |newest: &Generation| match read.generation().cmp(&newest.members.generation()) {
            // Of two proposals for a new set, prefer the one that a sound member holds.
            Ordering::Equal => is_sound && !newest.is_established && read != newest.members,
            order => order.is_gt(),
        };
        if self.newest.as_ref().is_none_or(is_newer) {
            self.set_current(read.clone());
        }

        let Some(newest) = &mut self.newest else { return };
        if newest.members == read {
            newest.is_established |= is_sound;
            newest.is_newcomer_in |= read.is_newcomer(&own);
            // Share one allocation, for the fast path of `Members::is_same`.
            if let Some(stored) = self.peers[node.index()].observation.as_mut().and_then(|it| it.record.as_mut()) {
                stored.parsed = Some((newest.members.clone(), own));
            }
        } else if read.generation() == newest.members.generation() - 1 {
            newest.previous_size = Some(read.names().len());
        }
    }

    pub(super) fn set_current(&mut self, members: Members) -> &mut Generation {
        let vouched_at = self.quorum_seen_at();
        let generation = members.generation();
        let previous_size =
            self.newest.as_ref().and_then(|previous| match generation - previous.members.generation() {
                0 => previous.previous_size,
                1 => Some(previous.members.names().len()),
                _ => None,
            });

        if generation > 1 {
            // A round must not combine votes cast under different records.
            self.views.void(self.views.current);
            self.peers.iter_mut().for_each(|peer| peer.voted_at = None);
        } else {
            // Those of an earlier set on the same servers would supersede the members of this one.
            self.incarnations = Incarnations::default();
        }

        let carriers = || self.peers.iter().filter(|peer| peer.held() == Some(&members));
        self.newest.insert(Generation {
            previous_size,
            is_established: carriers().any(|peer| peer.standing.is_voter()),
            vouched_at,
            is_newcomer_in: carriers().any(|peer| members.is_newcomer(&peer.name)),
            newcomer_out_at: None,
            previous_stopped: None,
            is_settled: generation == 1,
            members,
        })
    }

    /// Resolves a conflict between different membership records that both have the newest generation, which can arise
    /// when members lose their Paxos promises.
    ///
    /// The record held by a quorum of members with trusted data wins. Two different records of generation 1 are two
    /// different sets, and only an operator can choose between them. But a proxy gives up a set that no member claims any
    /// longer, if it has never seen that set's quorum: it would not know of it after a restart either.
    pub(super) fn resolve_conflicting_records(&mut self) {
        let Some(newest) = self.newest().cloned() else { return };
        let sound = self.peers.iter().filter(|peer| peer.standing.is_voter()).filter_map(KnownPrimary::held);
        let claims: Vec<Members> = sound.filter(|it| it.generation() == newest.generation()).cloned().collect();
        self.rival = claims.iter().find(|claim| **claim != newest).cloned();
        let is_abandoned = !claims.contains(&newest) && self.quorum_seen_at().is_none();

        let mut confirmed: Vec<Members> = claims.into_iter().filter(|claim| self.is_confirmed(claim)).collect();
        confirmed.dedup();
        if let [right] = confirmed.as_slice()
            && (newest.generation() > 1 || is_abandoned)
        {
            self.rival = None;
            if *right != newest {
                self.set_current(right.clone());
            }
        }
    }

    /// Records when the previous generation is over, and when the newest is settled.
    pub(super) fn watch_previous_generation(&mut self, now: Moment) {
        let Some(newest) = self.newest.as_ref().filter(|newest| !newest.is_settled) else { return };

        // A member that is probed late can prove an earlier time, from before an added member was admitted.
        let is_open = newest.previous_stopped.is_none() || newest.is_addition();
        let proven = is_open.then(|| self.previous_blocked_for(self.memory_wait())).flatten();
        let Some(stopped) = newest.previous_stopped.into_iter().chain(proven).min() else { return };

        let newcomer = self.members().find(|peer| newest.members.is_newcomer(&peer.name));
        let votes = newcomer.is_some_and(|peer| self.holds_newest(peer) && peer.standing.is_voter());
        // A newcomer that got its record after the previous generation's last grant has all of that generation's locks
        // by the time it votes.
        let is_settled = (votes && newest.newcomer_out_at >= Some(stopped)) || now >= stopped.after(self.quarantine());

        if let Some(newest) = &mut self.newest {
            self.has_changed |= newest.previous_stopped.replace(stopped).is_none();
            newest.is_settled = is_settled;
        }
    }

    /// Whether the newcomer may get its record: as soon as the previous generation cannot form a quorum. If it may
    /// replace a member, that generation must be over, since a proxy may act on it until then.
    pub(super) fn admits_newcomer(&self, newcomer: &KnownPrimary) -> bool {
        let Some(newest) = &self.newest else { return false };
        if newest.is_newcomer_in || newest.previous_stopped.is_some() {
            return true;
        }

        // Require a majority, so that only one of two conflicting changes can admit its newcomer.
        let has_majority = self.reachable_continuing_members().count() >= newest.members.quorum().blocking();
        let is_blocked = self.previous_blocked_for(Duration::ZERO).is_some_and(|since| newcomer.was_read_since(since));
        newest.is_addition() && has_majority && is_blocked
    }

    /// Returns the time since which the previous membership has been unable to form a quorum, because too many of its
    /// members have moved to the newest membership record. Returns `None` unless each of them was seen to keep that
    /// record, without a data loss, for at least `duration` from that time.
    pub(super) fn previous_blocked_for(&self, duration: Duration) -> Option<Moment> {
        let needed = self.newest.as_ref()?.previous_blocking();
        let spans = || {
            self.continuing_members().filter_map(|peer| Some((peer.record()?.since, peer.observation.as_ref()?.asked)))
        };

        let holds =
            |from: &Moment| spans().filter(|(since, until)| since <= from && until.since(*from) >= duration).count();
        spans().map(|(since, _)| since).filter(|from| holds(from) >= needed).min()
    }

    /// Returns how long to wait until no proxy still acts on the previous membership.
    fn memory_wait(&self) -> Duration {
        self.bounds().outlast(self.rules.members_memory)
    }
}

impl Generation {
    /// Whether the last change is known to have removed no member. Only the previous record's size shows that.
    fn is_addition(&self) -> bool {
        self.previous_size.is_some_and(|previous| previous < self.members.names().len())
    }

    /// An upper bound on how many members of the previous membership must move to the new one before the rest cannot
    /// form a quorum.
    pub(super) fn previous_blocking(&self) -> usize {
        let size = self.members.names().len();
        let previous = match (self.members.has_newcomer(), self.is_newcomer_in || self.is_addition()) {
            (false, _) => size + 1,
            // If the admitted newcomer replaced a member, the previous generation is already over.
            (true, true) => size - 1,
            (true, false) => size,
        };
        previous.div_ceil(2)
    }
}
