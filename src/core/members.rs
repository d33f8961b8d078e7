//! The membership state machine: decides which primaries may vote, from everything this proxy has read. No I/O.
//!
//! The inputs are observations of a primary: its marker, the membership record stored next to it, its clock, and
//! whether it is reachable. The outputs are whether it [votes](Membership::votes) (or why not), [what to
//! write](Membership::task) on it, and the [quorum](Membership::quorum). Every write is a compare-and-set, so one of
//! several competing proxies wins and the others read its result. Proxies persist nothing. docs/design.md describes
//! the failure that each rule prevents.
//!
//! `standing` has the states of a member, and their transitions.
//!
//! # Data loss
//!
//! A primary that restarts, is flushed, was a replica or has a clock step may have lost locks that are still held, and
//! could grant them again. The loss shows in its [`Marker`] or its clock. The primary is marked `forgot` under a new
//! epoch, and is *quarantined* until it has been [refilled](RefillOrder) or every short lock that it may have lost has
//! expired; `age` covers the long ones. If the loss was a failover, the old server may still be running; `failover` keeps it from voting. `wait`
//! covers a set whose primaries are all quarantined, as those of a new set are, and `grace` lets holders keep their
//! locks meanwhile. `intact` recognizes restarts that lost nothing, and `clock_steps` the steps that need no quarantine.
//!
//! # Members
//!
//! Proxies configured with {a, b, c} and {a, d, e} could both grant the same lock. So each member stores a record that
//! lists all members ([`Members`]), and its votes count only while that is the newest record this proxy has read. Each
//! version of the record is a *generation*, and the member that a generation adds is its *newcomer*. The members choose
//! a [`MemberChange`] by Paxos ([`Promise`]). Every proxy that has read the new record then writes it on one member
//! after another ([`duty()`]).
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
//!
//! A stored name is trusted only while the marker has the server's current run ID. A new server that was loaded from a
//! member's snapshot has that name too, and both would vote.
//!
//! # How a set begins
//!
//! When all configured primaries are reachable and none has a marker, they become a new set. It needs all of them, or
//! proxies configured with {a, b, c} and {a, d, e} would each start a set while a is unreachable. The record is written
//! first to the primary with the lowest run ID, so that all proxies start with the same one. A new set is quarantined,
//! because uptime does not tell it from one that was flushed.

mod age;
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
mod unrecorded;
mod location;
mod marker;
mod max_ttl;
mod partial_copy;
mod peer;
mod reason;
mod record;
mod refill;
mod server;
mod standing;
mod wait;
mod duty;
mod fresh_start;
mod generation;
mod loss;
mod tasks;
mod votes;

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

pub use self::age::{Maturity, Youth};
pub use self::change::{BallotNumber, CandidateState, ChangeStep, MemberChange, Obstacle, Outbid, Promise};
pub use self::clock_doubts::{StepReport, StepSpan};
pub use self::clock_steps::StoredStep;
use self::clock_steps::ToleratedStep;
pub use self::clock_watch::ClockReading;
pub use self::duty::{Duty, Memory, Newest, Support, duty};
pub use self::eviction::Evictions;
use self::failover::Views;
pub use self::failover::sources_needed;
pub use self::fresh_start::{FreshStart, NoFreshStart};
use self::generation::Generation;
pub use self::grace::Grace;
pub use self::incarnations::{Incarnation, Incarnations};
pub use self::location::{Aliases, Confirmation, Reached};
pub use self::marker::{Epoch, Marker, MarkerState, is_set_name};
pub use self::max_ttl::Excess;
pub use self::partial_copy::PartialCopy;
use self::peer::KnownPrimary;
pub use self::reason::{
    BEGIN, BEGIN_NOW, Distrust, EvictionPolicy, NoVoteReason, OtherError, OtherKind, QuarantineReason,
};
pub use self::record::{Members, Name, is_member_name};
pub use self::refill::{RefillKind, RefillOrder};
pub use self::seal::{DiskReading, Persistence, Seal, SealState, SealStep};
pub use self::server::{ServerId, process_of};
use self::standing::Event;
pub use self::tasks::{MarkerTask, MemberKeys};
pub use self::wait::{SetWait, WaitCause, Waiver};
use crate::limits::{NAME_MOVE_TIME, SENTINEL_CONFIRMATION};
use crate::lock::{Drift, Moment, NodeId, Quorum, SafetyBounds, Ttl};

/// The configuration settings that determine whether a primary may vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent settings")]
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
    /// Whether this proxy copies records between the members.
    pub refills: bool,
}

impl MemberRules {
    /// Whether `marker` is this set's. `beside` is the membership record that its server stores, and `listing` the newest one if
    /// that lists the server.
    fn is_own_marker(&self, marker: &Marker, beside: Option<&Members>, listing: Option<&Members>) -> bool {
        let fits_record = match (beside, listing) {
            (Some(members), _) => members.fit(marker),
            // A member gets its marker before its record, and may evict the record.
            (None, Some(members)) => marker.state == MarkerState::Forgot || members.fit(marker),
            (None, None) => false,
        };

        // Unless a record says otherwise, the set has the configured size.
        marker.set == self.set && (fits_record || marker.needs_record || marker.total == self.quorum.total())
    }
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
    /// The largest `max_ttl` that the operator has set since all members last voted.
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

    /// Records that a link to this primary was lost or could not be opened.
    pub fn lost(&mut self, node: NodeId) {
        let peer = &mut self.peers[node.index()];
        peer.is_busy = false;
        peer.waived_at = None;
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

    /// Records that another proxy finds the members by Sentinel or host name, and so may count a replaced server's votes.
    pub fn allow_for_moves(&mut self) {
        let confirmation = SENTINEL_CONFIRMATION.max(NAME_MOVE_TIME);
        self.has_changed |= core::mem::replace(&mut self.rules.confirmation, confirmation) != confirmation;
    }

    fn record_probe(&mut self, node: NodeId, probe: &Observation) {
        let now = probe.clock.answered;
        self.note_gap(node, now);
        self.observe(node, probe);

        self.revise_clock_steps(node, probe.clock);
        self.classify_clock_steps(now);
        self.note_vote(node);
        if self.rules.trusts_disk {
            self.note_sound(node, probe.clock);
            self.note_outage(now);
        }
        self.watch_previous_generation(now);
    }

    /// Hands a probe to its primary, and draws the conclusions for the set if it shows anything new.
    fn observe(&mut self, node: NodeId, probe: &Observation) {
        let peer = &mut self.peers[node.index()];
        let epoch = peer.epoch;
        let was_new = !self.has_seen_sound && peer.standing.is_recovering();
        let expects_epoch = peer.expects_new_epoch();
        // This primary's task was on hold until this reply.
        self.has_changed |= peer.is_busy;

        let newest = self.newest.as_ref().map(|it| &it.members);
        let listing = |name: &Name| newest.filter(|members| members.contains(name));
        if !peer.observe(probe, |name, marker, beside| self.rules.is_own_marker(marker, beside, listing(name))) {
            return;
        }

        let peer = &self.peers[node.index()];
        if let Some(marker) = peer.marker() {
            let is_loss = marker.state == MarkerState::Forgot && peer.epoch != epoch && !expects_epoch;
            self.quarantines += u64::from(is_loss && !self.is_beginning(node));
            self.stored_max_ttl = self.stored_max_ttl.max(Some(marker.max_ttl));
        }
        if was_new && peer.standing.is_voter() {
            self.first_sound_at = Some(probe.clock.answered);
        }
        self.has_seen_sound |= peer.shows_earlier_use();

        self.read_record(node);
        self.recompute(probe.clock.answered);
    }

    /// Must follow every probe that has shown something new.
    fn recompute(&mut self, now: Moment) {
        self.has_changed = true;
        self.assign_names();
        self.compare_incarnations(now);
        self.resolve_conflicting_records();
        // Resolving a conflict may have switched to another record, whose holders' vectors have not been read yet.
        self.compare_incarnations(now);
        self.weigh_seals();

        self.note_outage(now);

        let is_proposed = |peer: &KnownPrimary| peer.standing.is_recovering() && self.holds_newest(peer);
        if self.is_founder() && self.peers.iter().all(is_proposed) && self.has_begun() {
            // All primaries were empty and now hold the proposed record, so none can have lost a lock.
            self.peers.iter_mut().for_each(|peer| peer.apply(Event::Waived));
        }
        self.apply_waivers(now);
        self.forget_higher_max_ttl();

        let waits = self.members().any(|peer| peer.is_reachable_and_read() && !self.holds_newest(peer));
        self.wants_probes_since = waits.then_some(now);
    }
}

/// What is known about the set.
impl Membership {
    fn quarantine_left(&self, peer: &KnownPrimary, now: Moment) -> Duration {
        self.quarantine().saturating_sub(peer.waited(now))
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

    /// Returns the epoch of a reachable primary, if its marker was written to the running process.
    pub fn epoch_of(&self, node: NodeId) -> Option<Epoch> {
        let peer = &self.peers[node.index()];
        peer.own_marker().filter(|_| peer.is_reachable_and_read()).map(|marker| marker.epoch)
    }

    /// The length of a quarantine, counted from when the data loss was first seen. A refill ends it earlier.
    pub fn quarantine(&self) -> Duration {
        self.bounds().quarantine(self.largest_max_ttl()) + self.bounds().outlast(self.rules.confirmation)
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
        self.peers[node.index()].standing.is_waived() || (self.is_founder() && self.missing().next().is_none())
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
        let votes = |peer: &&KnownPrimary| peer.standing.is_voter() && peer.held() == Some(members);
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

#[cfg(test)]
mod tests;
