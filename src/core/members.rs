//! The membership state machine: decides which primaries may vote, from everything this proxy has read. No I/O.
//!
//! The inputs are observations of a primary: its marker, the membership record stored next to it, its clock, and
//! whether it is reachable. The outputs are whether it [votes](Membership::votes) (or why not), [what to
//! write](Membership::task) on it, and the [quorum](Membership::quorum). Every write is a compare-and-set, so one of
//! several competing proxies wins and the others read its result. Proxies persist nothing. docs/safety.md describes
//! the failure that each rule prevents.
//!
//! `standing` has the states of a member, and their transitions.
//!
//! # Data loss
//!
//! A primary that restarts, is flushed, was a replica or has a clock step may have lost locks that are still held, and
//! could grant them again. The loss shows in its [`Marker`] or its clock. The primary is marked `forgot` under a new
//! epoch, and is *quarantined* until it has been [refilled](RefillOrder) or every lock that it may have lost has
//! expired. If the loss was a failover, the old server may still be running; `failover` keeps it from voting. `wait`
//! covers a set whose primaries are all quarantined, as those of a new set are, and `grace` lets holders keep their
//! locks meanwhile. `intact` recognizes restarts that lost nothing, and `clock_steps` the steps that need no quarantine.
//!
//! # Members
//!
//! Proxies configured with {a, b, c} and {a, d, e} could both grant the same lock. So each member stores a record that
//! lists all members ([`Members`]), and its votes count only while that is the newest record this proxy has read. Each
//! version of the record is a *generation*, and the member that a generation adds is its *newcomer*. The members choose
//! a [`MemberChange`] by Paxos ([`Promise`]). Every proxy that has read the new record then writes it on one member
//! after another ([`duty`]).
//!
//! A member that was replaced but left running still shows the previous record, so one witness is not enough to restore
//! the record on a member that has lost it. That requires a proxy that has seen a quorum vote under the record within
//! [`members_memory`](MemberRules::members_memory). Conversely, a generation is *over* once it has been unable to form
//! a quorum for that long. A newcomer that replaces a member waits for this, and so does the next change.
//!
//! # Names
//!
//! A member keeps the name under which the first proxy knew it, and its copy of the record shows that name. So a proxy
//! that reaches it through a tunnel can identify it, and restore the name after a data loss.

mod change;
mod clock_doubts;
mod clock_steps;
mod clock_watch;
mod eviction;
mod intact;
mod seal;
mod failover;
mod grace;
mod incarnations;
mod legacy;
mod location;
mod marker;
mod peer;
mod reason;
mod record;
mod refill;
mod server;
mod standing;
mod wait;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use bytes::Bytes;

pub use self::change::{BallotNumber, CandidateState, ChangeStep, MemberChange, Obstacle, Outbid, Promise};
pub use self::clock_doubts::{StepReport, StepSpan};
pub use self::clock_steps::StoredStep;
use self::clock_steps::ToleratedStep;
pub use self::clock_watch::ClockReading;
pub use self::eviction::Evictions;
pub use self::failover::sources_needed;
use self::failover::{LastVote, Superseded, Views};
pub use self::grace::Grace;
pub use self::incarnations::{Incarnation, Incarnations};
pub use self::legacy::Peers;
pub use self::location::{Aliases, Confirmation, Reached};
pub use self::marker::{Epoch, Marker, MarkerState, is_set_name};
use self::peer::KnownPrimary;
pub use self::reason::{
    BEGIN, BEGIN_NOW, Distrust, EvictionPolicy, NoVoteReason, OtherError, OtherKind, QuarantineReason,
};
pub use self::record::{Members, Name, is_member_name};
pub use self::refill::{RefillKind, RefillOrder};
pub use self::seal::{DiskReading, Persistence, Seal, SealState, SealStep};
pub use self::server::{ServerId, process_of};
use self::standing::Standing;
pub use self::wait::{SetWait, WaitCause, Waiver};
use crate::limits::MARKING_RETRY_DELAY;
use crate::lock::{Drift, Moment, NodeId, NodeSet, Quorum, SafetyBounds, Ttl};

/// The configuration settings that determine whether a primary may vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MemberRules {
    pub set: Arc<str>,
    /// The quorum of the configured primaries, which may differ from the members.
    pub quorum: Quorum,
    pub max_ttl: Ttl,
    /// Whether the operator has set `max_ttl`. A default applies to a new set, but never raises a stored value.
    pub is_max_ttl_explicit: bool,
    pub drift: Drift,
    pub node_timeout: Duration,
    pub probe_interval: Duration,
    pub silence_timeout: Duration,
    /// For how long after seeing a quorum vote under a record a proxy may restore it on a member.
    pub members_memory: Duration,
    /// Whether a new set skips its quarantine.
    pub at_once: bool,
    /// How long a server may still vote after Sentinel has replaced it, or its host name has moved. Zero without either.
    pub confirmation: Duration,
    /// Whether a member that restarts with a valid [`Seal`] is intact.
    pub trusts_disk: bool,
}

/// The result of one probe of a primary: its clock, and the bookkeeping keys that the proxy stores on it.
#[derive(Debug, Clone)]
pub struct Observation {
    /// The crash vector, or `None` if it is absent. It is read before the marker, so an intact marker proves that no
    /// data was lost before this read.
    pub incarnations: Option<Bytes>,
    pub marker: Option<Bytes>,
    /// The membership record, read after the marker. The outer `None` means that it was not requested.
    pub record: Option<Option<Bytes>>,
    pub clock: ClockReading,
}

/// The raw marker, membership record and crash vector of a primary. `None` is an absent key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Marks {
    pub marker: Option<Bytes>,
    pub members: Option<Bytes>,
    pub incarnations: Option<Bytes>,
}

/// What a link must do next to maintain its primary's marker and membership record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MarkerTask {
    Nothing,
    /// Nothing to do now: call `Membership::task` again at this time.
    At(Moment),
    /// Probe the primary now, because a decision about it or another needs a fresh result.
    Probe,
    /// Compare-and-set, and read the keys back.
    Write {
        found: Marks,
        written: Marks,
    },
}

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

/// The state machine that decides which primaries may vote, from everything that this proxy has read from them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Membership {
    rules: MemberRules,
    /// The state of each configured primary, in configuration order.
    peers: Vec<KnownPrimary>,
    newest: Option<Generation>,
    /// Another record of the newest generation. Other proxies may be counting votes under it.
    rival: Option<Members>,
    /// For each member, the latest incarnation that any member has reported.
    incarnations: Incarnations,
    views: Views,
    /// The largest `max_ttl` that the operator has set since this proxy started.
    explicit_max_ttl: Option<Ttl>,
    stored_max_ttl: Option<Ttl>,
    /// Whether any primary has shown that the set was in use. Until then, a new set is indistinguishable from one that lost
    /// all data.
    has_seen_sound: bool,
    /// When the first member ended the quarantine of a new set, if this proxy saw that. The others follow it shortly.
    first_sound_at: Option<Moment>,
    /// Set while a reachable member lacks the newest membership record. Every primary whose latest probe was sent
    /// before this time is probed again, because the record may be written on that member only with fresh evidence that
    /// it is not obsolete.
    wants_probes_since: Option<Moment>,
    /// The recent clock steps by which grants are held back, oldest first.
    tolerated: Vec<ToleratedStep>,
    quarantines: u64,
    has_changed: bool,
}

/// The newest membership record this proxy has read, and the progress of the transition to it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Generation {
    members: Members,
    /// Number of members before the last membership change, or `None` if this proxy never read that earlier record.
    previous_size: Option<usize>,
    /// Whether a sound or intact member was seen with this record, so that it is more than a proposal.
    is_established: bool,
    /// A time at which this membership was certainly not obsolete yet: when a quorum voted under an earlier membership
    /// record, or an operator restarted the set.
    vouched_at: Option<Moment>,
    /// Whether the newcomer has been seen with this record, and so has been admitted.
    is_newcomer_in: bool,
    /// Send time of the latest probe that found the newly added member still without this membership record.
    newcomer_out_at: Option<Moment>,
    /// Since when the previous generation has been unable to form a quorum, once it is over.
    previous_stopped: Option<Moment>,
    /// Whether all locks of earlier generations have expired, or are on a quorum of this one.
    is_settled: bool,
}

/// Inputs: the observations and events that update the membership state.
impl Membership {
    /// Takes the `names` of the configured primaries, in order. Returns `None` unless there are 1 to 9 distinct names.
    pub fn new(rules: MemberRules, names: Vec<Name>) -> Option<Self> {
        Members::first(names.iter().cloned())?;
        Some(Self {
            peers: names.into_iter().map(|name| KnownPrimary::new(name, rules.drift)).collect(),
            explicit_max_ttl: rules.is_max_ttl_explicit.then_some(rules.max_ttl),
            stored_max_ttl: None,
            rules,
            newest: None,
            rival: None,
            incarnations: Incarnations::default(),
            views: Views::FIRST,
            has_seen_sound: false,
            first_sound_at: None,
            wants_probes_since: None,
            tolerated: Vec::new(),
            quarantines: 0,
            has_changed: false,
        })
    }

    /// Records a new connection to the server `run`, and its first probe. Returns whether the primary votes.
    pub fn admitted(&mut self, node: NodeId, run: &str, probe: &Observation) -> Result<(), NoVoteReason> {
        self.peers[node.index()].meet(run);
        self.peers[node.index()].reconnected(probe.clock.answered);
        self.record_probe(node, probe);
        self.votes(node, probe.clock.answered)
    }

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
        let ClockReading { asked, answered, .. } = probe.clock;
        let peer = &self.peers[node.index()];
        if peer.run.as_deref() != Some(run) {
            return Err(NoVoteReason::ConnectionLost);
        }
        if peer.server.confirmed_until.is_some_and(|until| until <= answered) {
            return Err(NoVoteReason::Unconfirmed);
        }
        let (before, epoch) = (self.votes(node, answered), peer.epoch);
        self.record_probe(node, probe);
        let peer = &self.peers[node.index()];
        if peer.superseded().is_some_and(|superseded| superseded.must_reconnect(answered)) {
            return Err(NoVoteReason::Replaced);
        }
        let is_whole = peer.epoch == epoch
            && peer.observation.as_ref().is_some_and(|it| it.value == probe.marker && asked >= it.first);
        match self.votes(node, answered) {
            Err(NoVoteReason::Quarantined(reason, left)) if is_whole && self.grace(node, answered).is_some() => {
                return Err(NoVoteReason::InGrace(reason, left));
            }
            votes => votes?,
        }
        match before {
            Ok(()) if is_whole => Ok(()),
            // The quarantine has just ended; the next batch counts.
            Err(NoVoteReason::Quarantined(reason, _)) => Err(NoVoteReason::Quarantined(reason, Duration::ZERO)),
            _ => Err(NoVoteReason::MembersChanged),
        }
    }

    /// Records that a link to this primary was lost or could not be opened.
    pub fn lost(&mut self, node: NodeId) {
        let peer = &mut self.peers[node.index()];
        (peer.is_busy, peer.waived_at) = (false, None);
        self.has_changed |= peer.is_reached.replace(false) != Some(false);
        self.end_view_of(node);
    }

    /// Starts a new view if this primary, which has stopped voting, voted in the current one. If the primary's server
    /// later turns out to be superseded, only the rounds of earlier views must then be invalidated.
    fn end_view_of(&mut self, node: NodeId) {
        if let Some(vote) = self.peers[node.index()].vector.last_vote.filter(|vote| vote.view == self.views.current) {
            self.views.end(vote.view);
            self.has_changed = true;
        }
    }

    /// Switches to `members`, which Paxos has chosen, unless a record at least as new is known.
    pub fn adopt(&mut self, members: &Members, now: Moment) {
        if self.newest().is_some_and(|newest| newest.generation() < members.generation()) {
            self.set_current(members.clone());
            self.recompute(now);
        }
    }

    /// Restarts a stuck set with the members in `start` (`RPRIMARIES BEGIN`). The operator guarantees that no proxy
    /// grants locks under any other membership.
    pub fn begin(&mut self, start: FreshStart, now: Moment) {
        self.set_current(start.members).vouched_at = Some(now);
        self.recompute(now);
    }

    /// Changes this proxy's configured `max_ttl`. A higher explicit value is then written into the members' markers. A
    /// lower one shortens no quarantine, because longer locks may still be held.
    pub fn set_max_ttl(&mut self, max_ttl: Ttl, is_explicit: bool) {
        self.rules.max_ttl = max_ttl;
        self.rules.is_max_ttl_explicit = is_explicit;
        self.explicit_max_ttl = self.explicit_max_ttl.max(is_explicit.then_some(max_ttl));
        self.has_changed = true;
    }

    fn record_probe(&mut self, node: NodeId, probe: &Observation) {
        let ClockReading { answered: now, .. } = probe.clock;
        let (rules, newest, peer) = (&self.rules, self.newest.as_ref(), &mut self.peers[node.index()]);
        let (epoch, was_new) = (peer.epoch, !self.has_seen_sound && peer.is_marked(MarkerState::Forgot));
        // These get a new epoch without a further loss.
        let is_counted = peer.is_half_marked()
            || match peer.standing {
                Standing::Intact(_) | Standing::Grace(..) => true,
                Standing::Damaged(_) => peer.is_in_grace() || matches!(peer.loss, Some((QuarantineReason::Intact, _))),
                _ => false,
            };
        // This primary's task was on hold until this reply.
        self.has_changed |= peer.is_busy;
        let is_news = peer.observe(probe, |name, marker, beside| {
            // Unless a record says otherwise, the set has the configured size. A member gets its marker before its
            // record, and may evict the record.
            let named_in = newest.map(|it| &it.members).filter(|members| members.contains(name));
            let is_named = named_in.is_some_and(|members| marker.state == MarkerState::Forgot || members.fit(marker));
            let fits = beside.map_or(is_named, |members| members.fit(marker));
            marker.set == rules.set && (fits || marker.needs_record || marker.total == rules.quorum.total())
        });
        if is_news {
            self.update_standings();
            let peer = &self.peers[node.index()];
            if let Some(marker) = peer.marker() {
                let is_loss = marker.state == MarkerState::Forgot && peer.epoch != epoch && !is_counted;
                self.quarantines += u64::from(is_loss && !self.is_beginning(node));
                self.stored_max_ttl = self.stored_max_ttl.max(Some(marker.max_ttl));
            }
            if was_new && peer.is_marked(MarkerState::Sound) {
                self.first_sound_at = Some(now);
            }
            self.has_seen_sound |= peer.shows_earlier_use();
            self.read_record(node);
            self.recompute(now);
        }
        self.revise_clock_steps(node, probe.clock);
        self.classify_clock_steps(now);
        self.note_vote(node);
        if self.rules.trusts_disk {
            self.note_sound(node, probe.clock);
            self.note_outage(now);
        }
        self.watch_previous_generation(now);
    }

    fn read_record(&mut self, node: NodeId) {
        let peer = &self.peers[node.index()];
        let Some((read, own)) = peer.record().and_then(|kept| kept.parsed.clone()) else { return };
        let is_sound = peer.is_marked(MarkerState::Sound);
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

    fn set_current(&mut self, members: Members) -> &mut Generation {
        let (vouched_at, generation) = (self.quorum_seen_at(), members.generation());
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
            is_established: carriers().any(|peer| peer.is_marked(MarkerState::Sound)),
            vouched_at,
            is_newcomer_in: carriers().any(|peer| members.is_newcomer(&peer.name)),
            newcomer_out_at: None,
            previous_stopped: None,
            is_settled: generation == 1,
            members,
        })
    }

    /// Must follow every probe that has shown something new.
    fn recompute(&mut self, now: Moment) {
        self.assign_names();
        self.compare_incarnations(now);
        self.resolve_conflicting_records();
        // Resolving a conflict may have switched to another record, whose holders' vectors have not been read yet.
        self.compare_incarnations(now);
        self.weigh_seals();
        self.update_standings();
        self.note_outage(now);
        let is_proposed = |peer: &KnownPrimary| peer.is_marked(MarkerState::Forgot) && self.holds_newest(peer);
        if self.is_founder() && self.peers.iter().all(is_proposed) && self.has_begun() {
            // All primaries were empty and now hold the proposed record, so none can have lost a lock.
            self.peers.iter_mut().filter_map(KnownPrimary::quarantine_mut).for_each(|it| it.is_waived = true);
        }
        self.apply_waivers(now);
        let waits = self.members().any(|peer| peer.is_reachable_and_read() && !self.holds_newest(peer));
        self.wants_probes_since = waits.then_some(now);
    }

    /// Resolves a conflict between different membership records that both have the newest generation, which can arise
    /// when members lose their Paxos promises.
    ///
    /// The record held by a quorum of members with trusted data wins. Two different records of generation 1 are two
    /// different sets, and only an operator can choose between them.
    fn resolve_conflicting_records(&mut self) {
        let Some(newest) = self.newest().cloned() else { return };
        let sound = self.peers.iter().filter(|peer| peer.is_marked(MarkerState::Sound)).filter_map(KnownPrimary::held);
        let claims: Vec<Members> = sound.filter(|it| it.generation() == newest.generation()).cloned().collect();
        self.rival = claims.iter().find(|claim| **claim != newest).cloned();
        let mut confirmed: Vec<Members> = claims.into_iter().filter(|claim| self.is_confirmed(claim)).collect();
        confirmed.dedup();
        if let ([right], 2..) = (confirmed.as_slice(), newest.generation()) {
            self.rival = None;
            if *right != newest {
                self.set_current(right.clone());
            }
        }
    }

    /// Records when the primary was last seen voting or, for the newcomer, without the newest record.
    fn note_vote(&mut self, node: NodeId) {
        let peer = &self.peers[node.index()];
        let asked = peer.observation.as_ref().map(|observation| observation.asked);
        if self.holds_newest(peer) || self.votes_without_record(peer) {
            if peer.is_marked(MarkerState::Sound) {
                self.peers[node.index()].voted_at = asked;
            }
        } else if let Some(newest) =
            self.newest.as_mut().filter(|it| it.members.is_newcomer(&peer.name) && peer.is_reachable_and_read())
        {
            newest.newcomer_out_at = asked;
        }
        // Every reachable primary has been probed again, so waiting links must recheck their tasks.
        if let Some(since) = self.wants_probes_since
            && self.peers.iter().all(|peer| !peer.is_reachable_and_read() || peer.was_read_since(since))
        {
            (self.wants_probes_since, self.has_changed) = (None, true);
        }
    }

    /// Records when the previous generation is over, and when the newest is settled.
    fn watch_previous_generation(&mut self, now: Moment) {
        let Some(newest) = self.newest.as_ref().filter(|newest| !newest.is_settled) else { return };
        // A member that is probed late can prove an earlier time, from before an added member was admitted.
        let is_open = newest.previous_stopped.is_none() || newest.is_addition();
        let proven = is_open.then(|| self.previous_blocked_for(self.memory_wait())).flatten();
        let Some(stopped) = newest.previous_stopped.into_iter().chain(proven).min() else { return };
        let newcomer = self.members().find(|peer| newest.members.is_newcomer(&peer.name));
        let votes = newcomer.is_some_and(|peer| self.holds_newest(peer) && peer.is_marked(MarkerState::Sound));
        // A newcomer that got its record after the previous generation's last grant has all of that generation's locks
        // by the time it votes.
        let is_settled = (votes && newest.newcomer_out_at >= Some(stopped)) || now >= stopped.after(self.quarantine());
        if let Some(newest) = &mut self.newest {
            self.has_changed |= newest.previous_stopped.replace(stopped).is_none();
            newest.is_settled = is_settled;
        }
    }
}

/// Outputs: which primaries vote.
impl Membership {
    /// Returns whether the primary votes at `now`, or the reason why it does not.
    pub fn votes(&self, node: NodeId, now: Moment) -> Result<(), NoVoteReason> {
        let peer = &self.peers[node.index()];
        if matches!(self.member_standing(peer, now), Standing::Sound(_)) {
            return Ok(());
        }
        Err(self.permanent_no_vote_reason(peer, now).unwrap_or_else(|| self.temporary_no_vote_reason(peer, now)))
    }

    /// Returns a reason that waiting will not resolve, if there is one.
    fn permanent_no_vote_reason(&self, peer: &KnownPrimary, now: Moment) -> Option<NoVoteReason> {
        if let Some(observation) = peer.observation.as_ref().filter(|observation| observation.is_foreign) {
            let set = observation.marker.as_ref().map(|marker| format!("{}/{}", marker.set, marker.total));
            return Some(NoVoteReason::OfAnotherSet(set.as_deref().unwrap_or("unknown").into()));
        }
        if peer.superseded().is_some() {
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
        if let Some(loss) = peer.loss.map(|(loss, _)| loss).or(peer.clock.step.map(|_| QuarantineReason::ClockStepped))
        {
            return NoVoteReason::Quarantined(loss, self.quarantine());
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

    fn quarantine_left(&self, peer: &KnownPrimary, now: Moment) -> Duration {
        self.quarantine().saturating_sub(peer.waited(now))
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

    /// Plans the restart of a stuck set (`RPRIMARIES BEGIN`).
    pub fn fresh_start(&self, now: Moment) -> Result<FreshStart, NoFreshStart> {
        if self.peers.iter().any(|peer| peer.is_reached.is_none()) {
            return Err(NoFreshStart::Unreached);
        }
        let (previous, needed) = (self.newest_or_configured(), self.quorum().needed());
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
    fn restart_plan(&self) -> Result<FreshStart, NoFreshStart> {
        let (previous, needed) = (self.newest_or_configured(), self.quorum().needed());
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

    /// Returns the minimum time until the next membership change is allowed, or `None` if it is allowed now.
    pub fn next_change_in(&self, now: Moment) -> Option<Duration> {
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

    /// The members according to the newest record, or `None` if no record has been read yet.
    pub fn newest(&self) -> Option<&Members> {
        self.newest.as_ref().map(|newest| &newest.members)
    }

    pub fn set_name(&self) -> &Arc<str> {
        &self.rules.set
    }

    /// Another record of the newest generation. While one exists, no primary votes.
    pub fn rival(&self) -> Option<&Members> {
        self.rival.as_ref()
    }

    /// The member name of each configured primary, in configuration order.
    pub fn names(&self) -> Vec<Name> {
        self.peers.iter().map(|peer| peer.name.clone()).collect()
    }

    /// The members that are missing from this proxy's configuration.
    pub fn not_configured(&self) -> Vec<Name> {
        let members = self.newest().into_iter().flat_map(Members::names);
        members.filter(|name| self.node_of(name).is_none()).cloned().collect()
    }

    /// Returns the longest ttl that may be granted: the minimum of this proxy's `max_ttl` and the maximum ttls stored
    /// in the members' markers. Other proxies derive the length of a quarantine from the markers, so a longer lock
    /// could outlast one.
    pub fn max_ttl_limit(&self) -> Ttl {
        let members = self.peers.iter().filter(|peer| self.newest().is_none_or(|members| members.contains(&peer.name)));
        members.filter_map(KnownPrimary::marker).map(|marker| marker.max_ttl).fold(self.rules.max_ttl, Ttl::min)
    }

    /// Whether this proxy is writing its configured `max_ttl` into markers that have a lower one. It does so only while
    /// every member is connected: a member that it has not read does not limit the ttl, and could keep the lower value
    /// unnoticed.
    pub fn is_raising(&self) -> bool {
        let is_connected = |peer: &&KnownPrimary| peer.is_reached == Some(true) && peer.marker().is_some();
        self.rules.is_max_ttl_explicit
            && self.max_ttl_limit() < self.rules.max_ttl
            && self.newest().is_some_and(|members| self.members().filter(is_connected).count() == members.names().len())
    }

    /// Returns the largest `max_ttl` in any marker that has been read.
    pub fn stored_max_ttl(&self) -> Option<Ttl> {
        self.stored_max_ttl
    }

    /// Returns the longest ttl that a lock may have, which determines the length of a quarantine.
    fn longest(&self) -> Ttl {
        self.explicit_max_ttl.max(self.stored_max_ttl).unwrap_or(self.rules.max_ttl)
    }

    /// Returns the `max_ttl` in the primary's marker.
    pub fn max_ttl_of(&self, node: NodeId) -> Option<Ttl> {
        self.peers[node.index()].marker().map(|marker| marker.max_ttl)
    }

    /// Returns the epoch of a reachable primary, if its marker was written to the running process.
    pub fn epoch_of(&self, node: NodeId) -> Option<Epoch> {
        let peer = &self.peers[node.index()];
        peer.own_marker().filter(|_| peer.is_reachable_and_read()).map(|marker| marker.epoch)
    }

    /// The length of a quarantine, counted from when the data loss was first seen. A refill ends it earlier.
    pub fn quarantine(&self) -> Duration {
        self.bounds().quarantine(self.longest()) + self.bounds().outlast(self.rules.confirmation)
    }

    fn bounds(&self) -> SafetyBounds {
        SafetyBounds { node_timeout: self.rules.node_timeout, drift: self.rules.drift }
    }

    /// Number of times a primary has been quarantined.
    pub fn quarantines(&self) -> u64 {
        self.quarantines
    }

    /// Whether the primary skips its quarantine, because of `new_set: at_once` or a [`Waiver`], and will vote within a
    /// few round trips.
    pub fn is_beginning(&self, node: NodeId) -> bool {
        self.peers[node.index()].is_waived() || (self.is_founder() && self.missing().next().is_none())
    }

    /// Returns whether anything has changed since the last call. If so, each link must call `task` again.
    pub fn take_changed(&mut self) -> bool {
        core::mem::take(&mut self.has_changed)
    }

    /// Whether the next probe must also read the membership record. In steady state, an unchanged marker implies an
    /// unchanged record.
    pub fn must_read_record(&self, node: NodeId) -> bool {
        let peer = &self.peers[node.index()];
        // A duplicate name is corrected without a new epoch, so the marker would not show it.
        peer.record().is_none_or(|kept| kept.value.is_none()) || self.shows_anothers_name(peer)
    }

    /// Whether this probe was inconclusive: its marker may be outdated, or the record beside it is still unread.
    pub fn needs_recheck(&self, node: NodeId, probe: &Observation) -> bool {
        let peer = &self.peers[node.index()];
        !peer.shows(probe.marker.as_ref()) || peer.record().is_none()
    }
}

/// Outputs: what to write on the primaries.
impl Membership {
    /// Returns what the link to this primary must do next. `epoch` is random, and used if the marker needs a new one.
    pub fn task(&mut self, node: NodeId, now: Moment, epoch: Epoch) -> MarkerTask {
        self.classify_clock_steps(now);
        let peer = &self.peers[node.index()];
        let (Some(observation), Some(kept), Some(run), false) =
            (&peer.observation, peer.record(), &peer.run, peer.is_busy)
        else {
            return MarkerTask::Nothing;
        };
        if let Some(superseded) = peer.superseded().filter(|superseded| *superseded != Superseded::FailingBack) {
            // The reply to the probe closes the connection.
            let must_probe = superseded.must_reconnect(now);
            self.peers[node.index()].is_busy = must_probe;
            return if must_probe { MarkerTask::Probe } else { MarkerTask::Nothing };
        }
        let incarnations = peer.vector.value.clone();
        let found = Marks { marker: observation.value.clone(), members: kept.value.clone(), incarnations };
        let (set, run, state) = (Arc::clone(&self.rules.set), Arc::clone(run), MarkerState::Forgot);
        let max_ttl = self.longest();
        let forgot = Marker { set, total: 0, max_ttl, run, epoch, state, is_in_grace: false, needs_record: false };
        let next = self.restart_write(peer, &found, &forgot).or_else(|| self.record_write(peer, &found, &forgot, now));
        let next = next.map(|written| (written, now));
        let next = next.or_else(|| self.incarnations_write(peer, &found)).or_else(|| {
            let marking = self.marker_write(peer, forgot, now).map(|(marker, due)| {
                let members = self.newest().map(|members| members.encode_for(&peer.name)).or(found.members.clone());
                (Marks { marker: Some(self.encode_marker(marker)), members, ..found.clone() }, due)
            });
            let writes = [marking, self.grace_write(peer, &found, now), self.checkpoint_write(peer, &found, now)];
            writes.into_iter().flatten().min_by_key(|(_, due)| *due)
        });
        let is_stale = self.wants_probes_since.is_some_and(|since| observation.asked < since);
        let judged = peer.clock.step.map(|since| self.classification_deadline(since));
        let judged = judged.or(peer.clock.ignored_until.filter(|until| now < *until));
        let peer = &mut self.peers[node.index()];
        let renewal = peer.grace_renewal(now);
        match next.map(|(written, due)| (written, due.max(peer.next_write_at.unwrap_or(due)))) {
            Some((written, due)) if due <= now => {
                peer.next_write_at = Some(now.after(MARKING_RETRY_DELAY));
                peer.begin_write(now);
                MarkerTask::Write { found, written }
            }
            _ if renewal.is_some_and(|due| due <= now) => {
                peer.begin_write(now);
                MarkerTask::Write { written: found.clone(), found }
            }
            _ if is_stale => {
                peer.is_busy = true;
                MarkerTask::Probe
            }
            next => {
                let due = next.map(|(_, due)| due).or(judged).into_iter().chain(renewal).min();
                due.map_or(MarkerTask::Nothing, MarkerTask::At)
            }
        }
    }

    /// Returns the write that carries out the primary's [`Duty`]. `forgot` is the marker for a new quarantine.
    fn record_write(&self, peer: &KnownPrimary, found: &Marks, forgot: &Marker, now: Moment) -> Option<Marks> {
        let record = || Some(self.newest_or_configured().encode_for(&peer.name));
        let marker = match self.duty(peer, now) {
            // The record is current, but names another member as its owner.
            Duty::Nothing if self.holds_newest(peer) && self.shows_anothers_name(peer) && found.members != record() => {
                found.marker.clone()?
            }
            Duty::Nothing => return None,
            Duty::Join => found.marker.clone()?,
            Duty::Follow => self.encode_marker(Marker { epoch: forgot.epoch, ..peer.marker()?.clone() }),
            // Compare-and-set cannot tell one empty state from a later one (the ABA problem), however long the write
            // was in flight. So write only a marker first. The record follows from a proxy that can still vouch for it
            // after reading that marker.
            Duty::Quarantine if found.marker.is_none() && found.members.is_none() && !self.is_proposal() => {
                return Some(Marks { marker: Some(self.encode_marker(forgot.clone())), ..found.clone() });
            }
            Duty::Quarantine => self.encode_marker(forgot.clone()),
        };
        Some(Marks { marker: Some(marker), members: record(), ..found.clone() })
    }

    /// Returns the marker that records a loss, ends a quarantine or raises `max_ttl`, and when it is due.
    fn marker_write(&self, peer: &KnownPrimary, forgot: Marker, now: Moment) -> Option<(Marker, Moment)> {
        if self.newest.is_some() {
            self.is_undisputed_member(peer).then_some(())?;
        } else if peer.marker().is_none_or(|marker| marker.needs_record) {
            return Some((forgot, self.unrecorded_loss_due(peer)?));
        }
        let Some(marker) = peer.own_marker().filter(|_| peer.loss.is_none()) else { return Some((forgot, now)) };
        // A raise needs a new epoch: versions 0.1 and 0.2 take a marker's maximum ttl into account only with one.
        if marker.state == MarkerState::Sound {
            let must_raise = marker.max_ttl < self.rules.max_ttl && self.is_raising();
            let raised = || Marker { max_ttl: self.rules.max_ttl, epoch: forgot.epoch, ..marker.clone() };
            return must_raise.then(|| (raised(), now));
        }
        if marker.max_ttl < self.longest() {
            // The proxy that marked the loss may have missed a raise, and would end the quarantine too early.
            return Some((forgot, now));
        }
        let sound = Some(Marker { state: MarkerState::Sound, ..marker.clone() }).filter(|_| !peer.is_exposed())?;
        if peer.is_waived() {
            return Some((sound, now));
        }
        // A marker that has not been read since the loss may have a larger maximum ttl.
        let since = peer.epoch.map(|(_, since)| since);
        let is_read = |other: &&KnownPrimary| {
            other.name == peer.name || (other.epoch.is_some() && other.observation.as_ref().map(|it| it.asked) >= since)
        };
        let has_read_enough = self.peers.iter().filter(is_read).count() >= self.quorum().needed();
        let due = now.after(self.quarantine_left(peer, now)).max(peer.clock.ignored_until.unwrap_or(now));
        (has_read_enough && peer.clock.step.is_none() && self.has_begun()).then_some((sound, due))
    }

    /// Encodes `marker` with the size and the format version of the current members.
    fn encode_marker(&self, marker: Marker) -> Bytes {
        let members = self.newest_or_configured();
        Marker { total: members.names().len(), needs_record: members.generation() > 1, ..marker }.encode()
    }

    fn duty(&self, peer: &KnownPrimary, now: Moment) -> Duty {
        if self.joins_without_quarantine(peer) {
            return Duty::Join;
        }
        let Some(newest) = &self.newest else {
            let founds = self.is_new() && self.peers.iter().all(KnownPrimary::is_reachable_and_read);
            return if founds && self.gets_first_record(peer, |_| true) { Duty::Quarantine } else { Duty::Nothing };
        };
        let members = &newest.members;
        if self.rival.is_some() {
            return Duty::Nothing;
        }
        let support = match (self.is_confirmed(members), newest.is_established) {
            (true, _) => Support::Quorum,
            (false, true) => Support::Minority,
            (false, false) => Support::NoVoter,
        };
        let (is_witnessed, admits_newcomer) = (self.is_witnessed(peer, now), self.admits_newcomer(peer));
        duty(&peer.name, peer.memory(now), peer.held(), Newest { members, support, is_witnessed, admits_newcomer })
    }

    /// All proxies write the first record on the same server (the candidate with the lowest run id), whatever name they
    /// know it by. So if their lists or names differ, one proxy wins and the others read its record.
    fn gets_first_record(&self, peer: &KnownPrimary, is_candidate: fn(&KnownPrimary) -> bool) -> bool {
        let candidates = self.peers.iter().filter(|other| other.is_reachable_and_read() && is_candidate(other));
        self.peers.iter().all(|other| other.is_reached.is_some())
            && candidates.min_by_key(|other| &other.run).is_some_and(|first| first.name == peer.name)
    }

    /// Returns whether the newest membership record may be written on a primary that has none.
    ///
    /// This requires evidence that the record was not already obsolete when this proxy first read the primary's current
    /// marker. One of three things suffices: a quorum was seen voting within the last `members_memory`, enough other
    /// members have been seen voting since that read, or all members have lost their data.
    fn is_witnessed(&self, peer: &KnownPrimary, now: Moment) -> bool {
        let (Some(members), Some(observation)) = (self.newest(), &peer.observation) else { return false };
        let (total, others) = (members.names().len(), || self.members().filter(|other| other.name != peer.name));
        let remembers =
            self.quorum_seen_at().is_some_and(|at| now.max(observation.first).since(at) < self.rules.members_memory);
        let seen = others().filter(|other| other.voted_at >= Some(observation.first)).count();
        // If all members are reachable and all have lost their data, they restart together.
        let is_there = |other: &KnownPrimary| {
            other.was_read_since(observation.first) || (self.is_proposal() && other.is_reachable_and_read())
        };
        let forgotten = others().filter(|other| is_there(other) && !other.is_marked(MarkerState::Sound)).count();
        // Only its marker has expired, so the record is the one that it held.
        let has_kept_it = peer.server.has_had_grace && peer.shows(None) && peer.carried() == Some(members);
        has_kept_it || remembers || seen >= members.quorum().needed().min(total - 1) || forgotten == total - 1
    }

    /// Whether enough reachable members have a record to be witnesses, once they are up to date and sound.
    fn expects_witnesses(&self) -> bool {
        let coming = self.members().filter(|peer| peer.is_reachable_and_read() && peer.held().is_some()).count();
        let needed = |members: &Members| members.quorum().needed().min(members.names().len() - 1);
        self.has_begun() && self.newest().is_some_and(|members| coming >= needed(members))
    }

    /// When a quorum was last seen voting under any record, by the oldest probe in that quorum.
    fn quorum_seen_at(&self) -> Option<Moment> {
        let newest = self.newest.as_ref()?;
        let mut votes: Vec<Moment> = self.members().filter_map(|peer| peer.voted_at).collect();
        votes.sort_unstable();
        votes.into_iter().nth_back(newest.members.quorum().needed() - 1).max(newest.vouched_at)
    }

    /// Whether the newcomer may get its record: as soon as the previous generation cannot form a quorum. If it may
    /// replace a member, that generation must be over, since a proxy may act on it until then.
    fn admits_newcomer(&self, newcomer: &KnownPrimary) -> bool {
        let Some(newest) = &self.newest else { return false };
        // Require a majority, so that only one of two conflicting changes can admit its newcomer.
        let has_majority = self.reachable_continuing_members().count() >= newest.members.quorum().blocking();
        let is_blocked = self.previous_blocked_for(Duration::ZERO).is_some_and(|since| newcomer.was_read_since(since));
        newest.is_newcomer_in
            || newest.previous_stopped.is_some()
            || (newest.is_addition() && has_majority && is_blocked)
    }

    /// Returns the time since which the previous membership has been unable to form a quorum, because too many of its
    /// members have moved to the newest membership record. Returns `None` unless each of them was seen to keep that
    /// record, without a data loss, for at least `duration` from that time.
    fn previous_blocked_for(&self, duration: Duration) -> Option<Moment> {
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

/// Lookups and predicates.
impl Membership {
    /// If two entries lead to the same server, prefers the connected one.
    fn node_of(&self, name: &Name) -> Option<NodeId> {
        let connected = self.peers.iter().position(|peer| peer.name == *name && peer.is_reached == Some(true));
        connected.or_else(|| self.peers.iter().position(|peer| peer.name == *name)).and_then(NodeId::new)
    }

    /// The configured primaries that are in `members`, each once.
    fn peers_of<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = &'a KnownPrimary> {
        members.names().iter().filter_map(|name| Some(&self.peers[self.node_of(name)?.index()]))
    }

    /// Returns the configured primaries that the newest membership record lists.
    fn members(&self) -> impl Iterator<Item = &KnownPrimary> {
        self.newest().into_iter().flat_map(|members| self.peers_of(members))
    }

    /// The members other than the newcomer that hold the newest record.
    fn continuing_members(&self) -> impl Iterator<Item = &KnownPrimary> {
        let is_newcomer = |peer: &KnownPrimary| self.newest().is_some_and(|members| members.is_newcomer(&peer.name));
        self.members().filter(move |peer| self.holds_newest(peer) && !is_newcomer(peer))
    }

    fn reachable_continuing_members(&self) -> impl Iterator<Item = &KnownPrimary> {
        self.continuing_members().filter(|peer| peer.is_reachable_and_read())
    }

    /// The configured primaries that are unreachable.
    fn missing(&self) -> impl Iterator<Item = &KnownPrimary> {
        self.peers.iter().filter(|peer| peer.is_reached == Some(false))
    }

    fn newest_or_configured(&self) -> Members {
        // Two entries that lead to the same server have the same name, so deduplicate.
        let configured = || Members::first(self.names().into_iter().collect::<BTreeSet<_>>());
        self.newest().cloned().or_else(configured).expect("1 to 9 different names")
    }

    fn holds_newest(&self, peer: &KnownPrimary) -> bool {
        let holds = |members: &Members| peer.held().is_some_and(|held| held.is_same(members));
        self.newest().is_some_and(|members| holds(members) && members.contains(&peer.name))
    }

    /// Whether a quorum of `members` is marked `sound` and stores exactly this membership record.
    fn is_confirmed(&self, members: &Members) -> bool {
        let votes = |peer: &&KnownPrimary| peer.is_marked(MarkerState::Sound) && peer.held() == Some(members);
        self.peers_of(members).filter(votes).count() >= members.quorum().needed()
    }

    /// Returns whether the set appears to be new: none of the primaries read so far has a marker.
    fn is_new(&self) -> bool {
        self.peers.iter().all(|peer| peer.observation.is_none() || peer.shows(None))
    }

    /// Whether the set is still being founded: no member has been seen to vote under a record.
    fn is_proposal(&self) -> bool {
        self.newest.as_ref().is_none_or(|newest| newest.members.generation() == 1 && !newest.is_established)
    }

    /// Whether the set has started, so that quarantines may end. A new set starts only once all members hold its
    /// membership record: otherwise a set with a different, overlapping list could also start while a shared primary is
    /// unreachable.
    fn has_begun(&self) -> bool {
        !self.is_proposal()
            || self.newest().is_none_or(|members| self.continuing_members().count() == members.names().len())
    }

    /// Whether this proxy has found only empty primaries, and lets them skip the quarantine.
    fn is_founder(&self) -> bool {
        self.rules.at_once && self.is_proposal() && self.peers.iter().all(|peer| peer.was_blank != Some(false))
    }
}

impl Generation {
    /// Whether the last change is known to have removed no member. Only the previous record's size shows that.
    fn is_addition(&self) -> bool {
        self.previous_size.is_some_and(|previous| previous < self.members.names().len())
    }

    /// An upper bound on how many members of the previous membership must move to the new one before the rest cannot
    /// form a quorum.
    fn previous_blocking(&self) -> usize {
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

/// Whether a primary can be trusted to have all the locks that it granted, according to its marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Memory {
    /// The primary has no marker that was written for its current data: it is new, has lost all data, or loaded its
    /// data from disk or another server.
    Blank,
    /// The primary may have lost locks that are still held.
    Forgot,
    Sound,
}

/// How many members were seen voting under a membership record: none, a minority or a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    NoVoter,
    Minority,
    Quorum,
}

/// The newest record, and the evidence that decides whether it may be written on a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Newest<'a> {
    pub members: &'a Members,
    pub support: Support,
    /// Whether the membership record is known not to be obsolete, so that it may be written on a member that has none.
    pub is_witnessed: bool,
    /// Whether the previous generation has been unable to form a quorum for long enough.
    pub admits_newcomer: bool,
}

/// How to update a primary's membership record. Every write is a compare-and-set against the values last read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Duty {
    Nothing,
    /// Write the set's first record. It changes no membership, so the marker stays.
    Join,
    /// Write the record, with a new epoch so that proxies notice it. The primary stays sound.
    Follow,
    /// Write the membership record, and quarantine the primary: its marker gets a new epoch and the state `forgot`.
    Quarantine,
}

/// Decides how to update the membership record on the primary `name`. `memory` says how far its data is trusted, and
/// `held` is the record that it stores, unless that was loaded from disk or another server.
pub fn duty(name: &Name, memory: Memory, held: Option<&Members>, newest: Newest<'_>) -> Duty {
    let Newest { members, support, is_witnessed, admits_newcomer } = newest;
    let (is_newcomer, is_first) = (members.is_newcomer(name), members.generation() == 1);
    if !members.contains(name) || held == Some(members) || (is_newcomer && !admits_newcomer) {
        return Duty::Nothing;
    }
    let only_if = |may: bool, duty| if may { duty } else { Duty::Nothing };
    let Some(held) = held else {
        return match memory {
            // It was marked sound by a proxy that predates membership records.
            Memory::Sound if is_first => only_if(support != Support::NoVoter, Duty::Join),
            Memory::Forgot if is_first => only_if(is_witnessed, Duty::Join),
            _ => only_if(is_witnessed, Duty::Quarantine),
        };
    };
    let has_stayed = held.generation() == members.generation() - 1 && held.contains(name) && !is_newcomer;
    match (held.generation().cmp(&members.generation()), memory) {
        (Ordering::Less, Memory::Sound) if has_stayed => Duty::Follow,
        // It has lost data, or has missed a change and so may have been removed and added again.
        (Ordering::Less, _) => Duty::Quarantine,
        // A conflicting record of the same generation yields only to one that a quorum holds.
        (Ordering::Equal, Memory::Sound) => only_if(support == Support::Quorum && !is_first, Duty::Quarantine),
        // A competing proposal yields to a record under which a member already votes.
        (Ordering::Equal, _) => only_if(support != Support::NoVoter, Duty::Quarantine),
        (Ordering::Greater, _) => Duty::Nothing,
    }
}

#[cfg(test)]
mod tests;
