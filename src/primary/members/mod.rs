//! Who may vote: one state machine over all that a proxy has read of its primaries. Pure.
//!
//! Looks go in: a primary's marker, the record of the members beside it, its clock, whether it can be reached. Out come
//! whether it [votes](Membership::votes) and why not, [what is to be written](Membership::task) there, and the
//! [quorum](Membership::quorum). Every write is a compare-and-set, so of several proxies one wins and the others read what
//! it wrote. Proxies store nothing. docs/protocol.md has the history behind each rule.
//!
//! # Memory
//!
//! A primary that restarts, is flushed, was a replica or has its clock step may have forgotten locks that still live, and would
//! vote twice. The loss shows in its [`Marker`] or its clock. It is marked `forgot` under a new epoch, and is *quarantined*
//! until it has been [refilled](RefillOrder), or every lock that it may have forgotten has expired.
//!
//! # Members
//!
//! Proxies with the lists {a, b, c} and {a, d, e} would grant one lock twice. So each member carries a record of all
//! ([`Members`]), and counts only while that is the newest record which the proxy has read. A [`MemberChange`] is chosen by the
//! members ([`Promise`]) and then written on one after the other, by every proxy that has read it ([`duty`]).
//!
//! A member that was replaced and left running still shows the former record, so one witness is not enough to give a record
//! back to who has forgotten it. It takes a proxy that has seen a quorum vote by it within
//! [`members_memory`](MemberRules::members_memory). In turn a generation is *over* when it has been unable to make a quorum
//! for that long; a newcomer that replaces somebody waits for that, and so does the next change.
//!
//! # Names
//!
//! A member has the name by which the first proxy knew it, and shows it in its record. So a proxy that reaches it through a
//! tunnel knows who it is, and gives it that name again when it has forgotten.

mod change;
mod peer;
mod record;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::change::{BallotNumber, CandidateState, ChangeStep, MemberChange, Obstacle, Outbid, Promise};
use self::peer::KnownPrimary;
pub use self::record::{Members, Name};
use super::clock_watch::ClockReading;
use super::marker::{Epoch, Marker, MarkerState};
use super::reason::{NoVoteReason, QuarantineReason};
use crate::limits::{MARKING_REST, SECOND_LOOK};
use crate::lock::{Drift, Moment, NodeId, NodeSet, Quorum, Ttl};

/// What of the configuration decides whether a primary may vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MemberRules {
    pub set: Arc<str>,
    /// Of the configured primaries.
    pub quorum: Quorum,
    pub max_ttl: Ttl,
    pub drift: Drift,
    pub node_timeout: Duration,
    pub probe_interval: Duration,
    pub silence_timeout: Duration,
    /// For how long a quorum that was seen to vote by a record vouches for it.
    pub members_memory: Duration,
    /// A set that nobody has begun yet may vote at once.
    pub at_once: bool,
}

/// One look at a primary.
#[derive(Debug, Clone)]
pub struct Observation {
    /// The value under the marker's name.
    pub marker: Option<Bytes>,
    /// The value under the record's name, where that was asked for behind the marker.
    pub record: Option<Option<Bytes>>,
    pub clock: ClockReading,
}

/// A marker and a record, as they lie on a primary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Marks {
    pub marker: Option<Bytes>,
    pub members: Option<Bytes>,
}

/// What a link is to do about its primary's marker and record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MarkerTask {
    Nothing,
    /// Ask again then.
    At(Moment),
    /// Look now, without waiting for the next probe: another primary waits for what is seen here.
    Look,
    /// Replace both if they still are what was found, and read both again.
    Write {
        found: Marks,
        written: Marks,
    },
}

/// A primary that has forgotten, and from whom it may get the locks back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefillOrder {
    /// Its marker, which says `forgot`.
    pub marker: Marker,
    /// When this proxy first read that marker's epoch beside the record.
    pub since: Moment,
    /// The current members.
    pub members: Members,
    /// How long a quarantine lasts: no lock is granted for longer.
    pub quarantine: Duration,
    /// The other members that are connected and vote, each with the marker under which it does.
    pub sources: Vec<(NodeId, Marker)>,
    /// How many sources know every lock between them. With fewer the quarantine ends by time.
    pub needed: usize,
}

/// How a set that cannot go on by itself begins again, on an operator's word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreshStart {
    pub members: Members,
    /// Who cannot be asked, and might know better.
    pub without: Vec<Name>,
}

/// Why a set is not begun again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoFreshStart {
    /// A quorum votes, or will by itself.
    Needless,
    /// No primary can be reached, or some were not tried yet.
    Unreached,
}

/// What one proxy knows of all its primaries.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Membership {
    rules: MemberRules,
    /// In the order of configuration.
    peers: Vec<KnownPrimary>,
    newest: Option<Generation>,
    /// Another record of the newest generation by which somebody may count.
    rival: Option<Members>,
    /// How often a record has given way to its rival.
    reversals: u32,
    /// The longest ttl that was configured or read.
    longest: Ttl,
    /// Whether any primary was ever seen to be sound: else a new set looks just like one that has lost everything.
    has_seen_sound: bool,
    /// Markers that allow less than `max_ttl` are to allow that.
    is_raising: bool,
    /// A member waits for its record: looks from before this moment do not help it.
    wants_looks_since: Option<Moment>,
    quarantines: u64,
    has_changed: bool,
}

/// The newest record that a proxy has read, and how far the change to it has come.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Generation {
    members: Members,
    /// How many members the generation before had, if its record was read.
    former_size: Option<usize>,
    /// A sound member was seen to carry it: it is no mere proposal for a new set.
    is_established: bool,
    /// When a quorum voted by an earlier record, or an operator began the set: this generation was not over then.
    vouched_at: Option<Moment>,
    /// Its newcomer was seen with the record, so it has been let in before.
    is_newcomer_in: bool,
    /// When the newest look was begun that showed its newcomer without the record.
    newcomer_out_at: Option<Moment>,
    /// The generation before is over, and has made no quorum since this moment.
    former_stopped: Option<Moment>,
    /// The locks of former generations have ended, or lie on a quorum of this one.
    is_settled: bool,
}

/// What goes in.
impl Membership {
    /// `names`: of the configured primaries, in their order. `None` unless these are 1 to 9 different ones.
    pub fn new(rules: MemberRules, names: Vec<Name>) -> Option<Self> {
        Members::first(names.iter().cloned())?;
        Some(Self {
            peers: names.into_iter().map(|name| KnownPrimary::new(name, rules.drift)).collect(),
            longest: rules.max_ttl,
            rules,
            newest: None,
            rival: None,
            reversals: 0,
            has_seen_sound: false,
            is_raising: false,
            wants_looks_since: None,
            quarantines: 0,
            has_changed: false,
        })
    }

    /// A link to this primary has been opened: to the process `run`, where it found this. Returns whether it votes.
    pub fn admitted(&mut self, node: NodeId, run: &str, look: &Observation) -> Result<(), NoVoteReason> {
        self.peers[node.index()].meet(run);
        self.look(node, look);
        self.votes(node, look.clock.answered)
    }

    /// The tail of a batch that was sent to the process `run`. Returns whether the answers of the batch count: they do when
    /// the primary votes, and the batch was written after its marker had first been read. Else a part of it may have run on
    /// another memory, before a refill, or under other members.
    pub fn tail(&mut self, node: NodeId, run: &str, look: &Observation) -> Result<(), NoVoteReason> {
        let ClockReading { asked, answered, .. } = look.clock;
        let peer = &self.peers[node.index()];
        if peer.run.as_deref() != Some(run) {
            return Err(NoVoteReason::ConnectionLost);
        }
        let (before, epoch) = (self.votes(node, answered), peer.epoch);
        self.look(node, look);
        self.votes(node, answered)?;
        let peer = &self.peers[node.index()];
        let is_whole = peer.sight.as_ref().is_some_and(|sight| sight.value == look.marker && asked >= sight.first);
        match before {
            Ok(()) if is_whole && peer.epoch == epoch => Ok(()),
            // Its quarantine has just ended; the next batch counts.
            Err(NoVoteReason::Quarantined(reason, _)) => Err(NoVoteReason::Quarantined(reason, Duration::ZERO)),
            _ => Err(NoVoteReason::MembersChanged),
        }
    }

    /// A link to this primary has been lost, or could not be opened.
    pub fn lost(&mut self, node: NodeId) {
        let peer = &mut self.peers[node.index()];
        peer.is_busy = false;
        self.has_changed |= peer.is_reached.replace(false) != Some(false);
    }

    /// The server says that it is a replica: what it remembers becomes another's.
    pub fn is_replica(&mut self, node: NodeId) {
        self.peers[node.index()].become_replica();
        self.has_changed = true;
    }

    /// The members have chosen these to come next.
    pub fn adopt(&mut self, members: &Members, now: Moment) {
        if self.newest().is_some_and(|newest| newest.generation() < members.generation()) {
            self.go_by(members.clone());
            self.reconsider(now);
        }
    }

    /// An operator vouches that nobody grants locks by other members than these.
    pub fn begin(&mut self, start: FreshStart, now: Moment) {
        self.go_by(start.members).vouched_at = Some(now);
        self.reconsider(now);
    }

    /// Lets the markers of all members allow what is configured. `None` when they do.
    pub fn raise_max_ttl(&mut self) -> Option<Ttl> {
        self.is_raising = self.max_ttl_limit() < self.rules.max_ttl;
        self.has_changed |= self.is_raising;
        self.is_raising.then_some(self.rules.max_ttl)
    }

    fn look(&mut self, node: NodeId, look: &Observation) {
        let ClockReading { answered: now, .. } = look.clock;
        let (rules, newest, peer) = (&self.rules, self.newest.as_ref(), &mut self.peers[node.index()]);
        let (name, epoch, was_half_marked) = (peer.name.clone(), peer.epoch, peer.is_half_marked());
        // What was to be done there meanwhile has waited for this answer.
        self.has_changed |= peer.is_busy;
        let is_news = peer.look(look, |marker, beside| {
            // Where no record says more, the set has the configured size. A member gets its marker before its record.
            let is_named = marker.state == MarkerState::Forgot && newest.is_some_and(|it| it.members.contains(&name));
            let fits = beside.map_or(is_named, |members| members.fit(marker));
            marker.set == rules.set && (fits || marker.needs_record || marker.total == rules.quorum.total())
        });
        if is_news {
            let peer = &self.peers[node.index()];
            if let Some(marker) = peer.marker() {
                let is_loss = marker.state == MarkerState::Forgot && peer.epoch != epoch && !was_half_marked;
                self.quarantines += u64::from(is_loss && !self.is_beginning(node));
                self.longest = self.longest.max(marker.max_ttl);
            }
            self.has_seen_sound |= peer.memory(now) == Memory::Sound;
            self.read_record(node);
            self.reconsider(now);
        }
        self.judge_steps(now);
        self.note_vote(node);
        self.watch_former_generation(now);
    }

    /// Goes by the record at this primary if it is the newest.
    fn read_record(&mut self, node: NodeId) {
        let peer = &self.peers[node.index()];
        let Some((read, own)) = peer.record().and_then(|kept| kept.parsed.clone()) else { return };
        let is_sound = peer.is_marked(MarkerState::Sound);
        let is_newer = |newest: &Generation| match read.generation().cmp(&newest.members.generation()) {
            // Of two proposals the one counts that has become a set.
            Ordering::Equal => is_sound && !newest.is_established && read != newest.members,
            order => order.is_gt(),
        };
        if self.newest.as_ref().is_none_or(is_newer) {
            self.go_by(read.clone());
        }
        let Some(newest) = &mut self.newest else { return };
        if newest.members == read {
            newest.is_established |= is_sound;
            newest.is_newcomer_in |= read.is_newcomer(&own);
        } else if read.generation() == newest.members.generation() - 1 {
            newest.former_size = Some(read.names().len());
        }
    }

    /// From now on this is the newest record.
    fn go_by(&mut self, members: Members) -> &mut Generation {
        let (vouched_at, generation) = (self.quorum_seen_at(), members.generation());
        let former_size = self.newest.as_ref().and_then(|former| match generation - former.members.generation() {
            0 => former.former_size,
            1 => Some(former.members.names().len()),
            _ => None,
        });
        if generation > 1 {
            self.reversals += u32::from(self.newest().is_some_and(|former| former.generation() == generation));
            self.peers.iter_mut().for_each(|peer| peer.voted_at = None);
        }
        let carriers = || self.peers.iter().filter(|peer| peer.held() == Some(&members));
        self.newest.insert(Generation {
            former_size,
            is_established: carriers().any(|peer| peer.is_marked(MarkerState::Sound)),
            vouched_at,
            is_newcomer_in: carriers().any(|peer| members.is_newcomer(&peer.name)),
            newcomer_out_at: None,
            former_stopped: None,
            is_settled: generation == 1,
            members,
        })
    }

    /// Draws what follows for all from something new.
    fn reconsider(&mut self, now: Moment) {
        self.name_all();
        self.settle_rivals();
        let is_proposed = |peer: &KnownPrimary| peer.is_marked(MarkerState::Forgot) && self.holds_newest(peer);
        if self.is_founder() && self.peers.iter().all(is_proposed) && self.has_begun() {
            // All were blank, and carry the record that was proposed: no lock can have been forgotten there.
            self.peers.iter_mut().for_each(|peer| peer.begins_with = peer.epoch.map(|(epoch, _)| epoch));
        }
        let waits = self.members().any(|peer| peer.is_here() && !self.holds_newest(peer));
        self.wants_looks_since = waits.then_some(now);
        self.is_raising = self.is_raising && self.max_ttl_limit() < self.rules.max_ttl;
        self.has_changed = true;
    }

    /// Gives each primary the name that it shows, unless another one shows the same.
    fn name_all(&mut self) {
        for place in 0..self.peers.len() {
            let peer = &self.peers[place];
            let name = if self.shows_anothers_name(peer) { Some(&peer.certain_name) } else { peer.shown_name() };
            if let Some(name) = name.cloned() {
                self.peers[place].name = name;
            }
        }
        if self.peers.iter().all(|peer| peer.record().is_some() && !self.shows_anothers_name(peer)) {
            self.peers.iter_mut().for_each(|peer| peer.certain_name = peer.name.clone());
        }
    }

    /// Two changes get one generation when members have forgotten what they had promised. The record that a quorum of sound
    /// members carries is right. Two *first* records are two sets, between which only an operator can decide.
    fn settle_rivals(&mut self) {
        let Some(newest) = self.newest().cloned() else { return };
        let sound = self.peers.iter().filter(|peer| peer.is_marked(MarkerState::Sound)).filter_map(KnownPrimary::held);
        let claims: Vec<Members> = sound.filter(|it| it.generation() == newest.generation()).cloned().collect();
        self.rival = claims.iter().find(|claim| **claim != newest).cloned();
        let mut confirmed: Vec<Members> = claims.into_iter().filter(|claim| self.is_confirmed(claim)).collect();
        confirmed.dedup();
        if let ([right], 2..) = (confirmed.as_slice(), newest.generation()) {
            self.rival = None;
            if *right != newest {
                self.go_by(right.clone());
            }
        }
    }

    /// Steps of clocks are judged when every other primary has been looked at since: those of a minority are losses; if more
    /// have stepped, it is a clock that they share, or the proxy's own, and this proxy alone counts none of them for as long
    /// as a loss would last.
    fn judge_steps(&mut self, now: Moment) {
        let is_ripe = |since: Moment| {
            // Those that are away as well: where all links were lost together, it was the proxy that slept.
            let mut others = self.peers.iter().filter(|peer| peer.run.is_some() && peer.step.is_none());
            now >= self.judged_at(since) || others.all(|peer| peer.clock_read >= Some(since))
        };
        let steps = || self.peers.iter().filter_map(|peer| peer.step);
        if !steps().any(is_ripe) {
            return;
        }
        let ahead = self.peers.iter().filter(|peer| peer.is_clock_ahead()).count();
        let (is_loss, until) = (ahead < self.rules.quorum.blocking(), now.after(self.quarantine()));
        for peer in self.peers.iter_mut().filter(|peer| peer.step.is_some()) {
            peer.step = None;
            if is_loss {
                peer.lose_by_step();
            } else {
                peer.discounted = Some(until);
                self.quarantines += 1;
            }
        }
        self.has_changed = true;
    }

    /// When a step that was seen then is judged at the latest.
    fn judged_at(&self, since: Moment) -> Moment {
        since.after(self.rules.probe_interval + self.rules.silence_timeout)
    }

    /// Remembers that the primary votes by the newest record, or that it is the newcomer and lacks it.
    fn note_vote(&mut self, node: NodeId) {
        let peer = &self.peers[node.index()];
        let asked = peer.sight.as_ref().map(|sight| sight.asked);
        let is_first = self.newest().is_none_or(|members| members.generation() == 1);
        if self.holds_newest(peer) || (is_first && peer.is_unrecorded_voter()) {
            if peer.is_marked(MarkerState::Sound) {
                self.peers[node.index()].voted_at = asked;
            }
        } else if let Some(newest) =
            self.newest.as_mut().filter(|it| it.members.is_newcomer(&peer.name) && peer.is_here())
        {
            newest.newcomer_out_at = asked;
        }
        // Links that wait for this look are to ask again.
        if let Some(since) = self.wants_looks_since
            && self.peers.iter().all(|peer| !peer.is_here() || peer.was_read_since(since))
        {
            (self.wants_looks_since, self.has_changed) = (None, true);
        }
    }

    /// Takes note when the generation before the newest is over, and when its locks need no more care.
    fn watch_former_generation(&mut self, now: Moment) {
        let Some(newest) = self.newest.as_ref().filter(|newest| !newest.is_settled) else { return };
        let Some(stopped) = newest.former_stopped.or_else(|| self.former_blocked_for(self.memory_wait())) else {
            return;
        };
        let newcomer = self.members().find(|peer| newest.members.is_newcomer(&peer.name));
        let votes = newcomer.is_some_and(|peer| self.holds_newest(peer) && peer.is_marked(MarkerState::Sound));
        // A newcomer that got its record behind the former members' last grant knows all their locks when it votes.
        let is_settled = (votes && newest.newcomer_out_at >= Some(stopped)) || now >= stopped.after(self.quarantine());
        if let Some(newest) = &mut self.newest {
            self.has_changed |= newest.former_stopped.replace(stopped).is_none();
            newest.is_settled = is_settled;
        }
    }
}

/// What comes out: who votes.
impl Membership {
    /// Whether the primary votes as of `now`, or why not.
    pub fn votes(&self, node: NodeId, now: Moment) -> Result<(), NoVoteReason> {
        let peer = &self.peers[node.index()];
        if self.rival.is_none() && peer.memory(now) == Memory::Sound && self.holds_newest(peer) {
            return Ok(());
        }
        Err(self.why_outside(peer, now).unwrap_or_else(|| self.why_waiting(peer, now)))
    }

    /// What keeps a primary from voting that no waiting mends.
    fn why_outside(&self, peer: &KnownPrimary, now: Moment) -> Option<NoVoteReason> {
        if let Some(sight) = peer.sight.as_ref().filter(|sight| sight.is_foreign) {
            let set = sight.marker.as_ref().map(|marker| format!("{}/{}", marker.set, marker.total));
            return Some(NoVoteReason::OfAnotherSet(set.as_deref().unwrap_or("unknown").into()));
        }
        let Some(members) = self.newest() else {
            let missing: Vec<&str> = self.missing().map(|peer| peer.name.as_str()).collect();
            return match (missing.is_empty(), self.is_new()) {
                (false, true) => Some(NoVoteReason::Unbegun(missing.join(" and ").into())),
                (false, false) if peer.shows(None) && !self.is_from_before() => Some(NoVoteReason::Unmarked),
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
            None => !peer.is_unrecorded_voter() && !self.is_witnessed(peer, now) && !self.expects_witnesses(),
            Some(_) => !self.has_begun() && self.quarantine_left(peer, now).is_zero(),
        };
        let is_read = |other: &KnownPrimary| other.is_here() || other.is_reached == Some(false);
        let has_read_all = self.wants_looks_since.is_none() && self.peers.iter().all(is_read);
        (is_stuck && has_read_all && peer.is_here()).then_some(NoVoteReason::Unwitnessed)
    }

    /// What a primary waits for that will vote by itself.
    fn why_waiting(&self, peer: &KnownPrimary, now: Moment) -> NoVoteReason {
        if let Some(until) = peer.discounted.filter(|until| now < *until) {
            return NoVoteReason::Quarantined(QuarantineReason::ClockStepped, until.since(now));
        }
        if let Some(loss) = peer.loss.map(|(loss, _)| loss).or(peer.step.map(|_| QuarantineReason::ClockStepped)) {
            return NoVoteReason::Quarantined(loss, self.quarantine());
        }
        let newest = self.newest.as_ref().filter(|newest| newest.members.is_newcomer(&peer.name));
        match newest {
            Some(newest) if !newest.is_newcomer_in => {
                NoVoteReason::Quarantined(QuarantineReason::NewMember, self.newcomer_in(now) + self.quarantine())
            }
            _ if peer.memory(now) == Memory::Sound => NoVoteReason::MembersUnknown,
            Some(_) if peer.voted_at.is_none() => {
                NoVoteReason::Quarantined(QuarantineReason::NewMember, self.quarantine_left(peer, now))
            }
            _ if self.has_seen_sound => NoVoteReason::Quarantined(peer.reason, self.quarantine_left(peer, now)),
            _ => NoVoteReason::Quarantined(QuarantineReason::NewSet, self.quarantine_left(peer, now)),
        }
    }

    fn quarantine_left(&self, peer: &KnownPrimary, now: Moment) -> Duration {
        let since = peer.epoch.filter(|_| peer.is_marked(MarkerState::Forgot)).map_or(now, |(_, since)| since);
        since.after(self.quarantine()).since(now)
    }

    /// What locks are decided by: the majority of the members, and those of them that are configured.
    pub fn quorum(&self) -> Quorum {
        let members = self.newest_or_configured();
        let nodes: NodeSet = members.names().iter().filter_map(|name| self.place_of(name)).collect();
        // Somebody must be asked, or nobody would say why there is no answer.
        let nodes = if nodes.is_empty() { NodeSet::from_bits(1) } else { nodes };
        // No round may add votes by a record to votes by its rival.
        let generation = u32::try_from(members.generation()).unwrap_or(u32::MAX).saturating_add(self.reversals);
        let more = self.rules.quorum.needed().saturating_sub(self.rules.quorum.total() / 2 + 1);
        Quorum::of_members(members.names().len(), more, nodes, generation)
            .expect("1 to 9 members, each configured once")
    }

    /// From whom the primary may be refilled. `None` unless it has its record and is marked as one that has forgotten, and
    /// while this proxy distrusts a clock, which may be its own.
    pub fn refill_order(&self, node: NodeId, now: Moment) -> Option<RefillOrder> {
        let (peer, newest) = (&self.peers[node.index()], self.newest.as_ref()?);
        let marker = peer.own_marker().filter(|marker| marker.state == MarkerState::Forgot)?.clone();
        let waits = peer.is_here() && peer.loss.is_none() && self.holds_newest(peer) && self.rival.is_none();
        if !waits || self.peers.iter().any(|peer| peer.is_clock_in_doubt(now)) {
            return None;
        }
        let source = |name: &Name| {
            let source = self.place_of(name).filter(|source| self.votes(*source, now).is_ok())?;
            let peer = &self.peers[source.index()];
            Some((source, peer.marker().filter(|_| peer.is_here())?.clone()))
        };
        let sources: Vec<_> = newest.members.names().iter().filter_map(source).collect();
        let mut needed = newest.members.quorum().blocking();
        if !newest.is_settled {
            // Locks of the former members are known to those of them that have stayed.
            let is_newcomer = |(source, _): &(NodeId, _)| newest.members.is_newcomer(&self.peers[source.index()].name);
            needed = needed.max(newest.former_blocking() + usize::from(sources.iter().any(is_newcomer)));
        }
        let (since, members) = (peer.record()?.since, newest.members.clone());
        Some(RefillOrder { marker, since, members, quarantine: self.quarantine(), sources, needed })
    }

    /// How the set could begin again. It keeps its members if a quorum of them is here; else they are who is here.
    pub fn fresh_start(&self, now: Moment) -> Result<FreshStart, NoFreshStart> {
        if self.peers.iter().any(|peer| peer.is_reached.is_none()) {
            return Err(NoFreshStart::Unreached);
        }
        let (former, needed) = (self.newest_or_configured(), self.quorum().needed());
        let here = || self.peers.iter().filter(|peer| peer.is_here());
        let is_kept_out = |peer: &KnownPrimary| {
            former.is_newcomer(&peer.name)
                && !self.admits_newcomer(peer)
                && self.stayers(true).count() < former.quorum().blocking()
        };
        if here().filter(|peer| self.why_outside(peer, now).is_none() && !is_kept_out(peer)).count() >= needed {
            return Err(NoFreshStart::Needless);
        }
        let here: BTreeSet<&Name> = here().map(|peer| &peer.name).collect();
        let keeps = former.names().iter().filter(|name| here.contains(name)).count() >= needed;
        let names = if keeps { former.names().to_vec() } else { here.iter().copied().cloned().collect() };
        let members = former.begun_again(names).ok_or(NoFreshStart::Unreached)?;
        let known: BTreeSet<&Name> = self.rival.iter().chain([&former]).flat_map(Members::names).collect();
        let without =
            known.into_iter().filter(|name| !here.contains(name) || !members.contains(name)).cloned().collect();
        Ok(FreshStart { members, without })
    }

    /// How long the next change has to wait at least; `None` when it need not.
    pub fn next_change_in(&self, now: Moment) -> Option<Duration> {
        let newest = self.newest.as_ref().filter(|newest| !newest.is_settled)?;
        let since = newest.former_stopped.or_else(|| self.former_blocked_for(Duration::ZERO)).unwrap_or(now);
        let is_handed_over = newest.former_stopped.is_none() && newest.newcomer_out_at >= Some(since);
        let wait = if is_handed_over { self.memory_wait() } else { self.memory_wait().max(self.quarantine()) };
        Some(since.after(wait).since(now))
    }

    /// How long the newcomer still waits for the generation before to be over.
    pub fn newcomer_in(&self, now: Moment) -> Duration {
        let waits = |it: &Generation| it.members.has_newcomer() && !it.is_newcomer_in && !it.is_addition();
        if !self.newest.as_ref().is_some_and(|newest| waits(newest) && newest.former_stopped.is_none()) {
            return Duration::ZERO;
        }
        self.former_blocked_for(Duration::ZERO).unwrap_or(now).after(self.memory_wait()).since(now)
    }

    /// The members as the newest record has them; `None` when none was read yet.
    pub fn newest(&self) -> Option<&Members> {
        self.newest.as_ref().map(|newest| &newest.members)
    }

    /// Another record of the newest generation by which somebody may count: while there is one, nobody votes.
    pub fn rival(&self) -> Option<&Members> {
        self.rival.as_ref()
    }

    /// By what name each configured primary is known, at its place.
    pub fn names(&self) -> Vec<Name> {
        self.peers.iter().map(|peer| peer.name.clone()).collect()
    }

    /// The members that are not configured.
    pub fn not_configured(&self) -> Vec<Name> {
        let members = self.newest().into_iter().flat_map(Members::names);
        members.filter(|name| self.place_of(name).is_none()).cloned().collect()
    }

    /// The longest ttl that may be granted: no member may be asked to remember longer than some proxy waits for it.
    pub fn max_ttl_limit(&self) -> Ttl {
        let members = self.peers.iter().filter(|peer| self.newest().is_none_or(|members| members.contains(&peer.name)));
        members.filter_map(KnownPrimary::marker).map(|marker| marker.max_ttl).fold(self.rules.max_ttl, Ttl::min)
    }

    /// The longest ttl that the primary's marker allows, where it was read.
    pub fn max_ttl_of(&self, node: NodeId) -> Option<Ttl> {
        self.peers[node.index()].marker().map(|marker| marker.max_ttl)
    }

    /// The epoch of the primary's marker, if it is reachable and this set has marked its current process.
    pub fn epoch_of(&self, node: NodeId) -> Option<Epoch> {
        let peer = &self.peers[node.index()];
        peer.own_marker().filter(|_| peer.is_here()).map(|marker| marker.epoch)
    }

    /// How long a primary is kept out from the first sight of its loss on, unless it is refilled.
    pub fn quarantine(&self) -> Duration {
        Duration::from_millis(self.longest.as_millis() + self.rules.drift.of(self.longest)) + self.rules.node_timeout
    }

    /// How often a primary has been quarantined.
    pub fn quarantines(&self) -> u64 {
        self.quarantines
    }

    /// Whether the primary is of a new set that may vote at once, and waits for nothing but a few round trips.
    pub fn is_beginning(&self, node: NodeId) -> bool {
        let peer = &self.peers[node.index()];
        let is_proposed =
            |marker: &Marker| Some(marker.epoch) == peer.begins_with && marker.state == MarkerState::Forgot;
        peer.own_marker().is_some_and(is_proposed) || (self.is_founder() && self.missing().next().is_none())
    }

    /// Whether, since this was asked last, something has changed for which all links should ask for their tasks.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Whether the record must be asked for with the next look. In steady state the marker vouches for the one that is known.
    pub fn must_read_record(&self, node: NodeId) -> bool {
        let peer = &self.peers[node.index()];
        // A name is corrected without a new epoch.
        peer.record().is_none_or(|kept| kept.value.is_none()) || self.shows_anothers_name(peer)
    }

    /// Whether this look has left something open: it showed another marker than is known and may be the older one, or the
    /// record beside a new marker was not read yet.
    pub fn must_look_again(&self, node: NodeId, look: &Observation) -> bool {
        let peer = &self.peers[node.index()];
        !peer.shows(look.marker.as_ref()) || peer.record().is_none()
    }
}

/// What comes out: what is to be written.
impl Membership {
    /// What is to be done at this primary now. `epoch` is random, for a new marker.
    pub fn task(&mut self, node: NodeId, now: Moment, epoch: Epoch) -> MarkerTask {
        self.judge_steps(now);
        let peer = &self.peers[node.index()];
        let (Some(sight), Some(kept), Some(run), false) = (&peer.sight, peer.record(), &peer.run, peer.is_busy) else {
            return MarkerTask::Nothing;
        };
        let found = Marks { marker: sight.value.clone(), members: kept.value.clone() };
        let (set, run, state) = (Arc::clone(&self.rules.set), Arc::clone(run), MarkerState::Forgot);
        let forgot = Marker { set, total: 0, max_ttl: self.longest, run, epoch, state, needs_record: false };
        let next = self.for_the_record(peer, &found, &forgot, now).map(|written| (written, now)).or_else(|| {
            let (marker, due) = self.for_the_memory(peer, forgot, now)?;
            let members = self.newest().map(|members| members.encode_for(&peer.name)).or(found.members.clone());
            Some((Marks { marker: Some(self.stamped(marker)), members }, due))
        });
        let is_stale = self.wants_looks_since.is_some_and(|since| sight.asked < since);
        let judged = peer.step.map(|since| self.judged_at(since)).or(peer.discounted.filter(|until| now < *until));
        let peer = &mut self.peers[node.index()];
        match next.map(|(written, due)| (written, due.max(peer.rests_until.unwrap_or(due)))) {
            Some((written, due)) if due <= now => {
                (peer.is_busy, peer.rests_until) = (true, Some(now.after(MARKING_REST)));
                MarkerTask::Write { found, written }
            }
            _ if is_stale => {
                peer.is_busy = true;
                MarkerTask::Look
            }
            next => next.map(|(_, due)| due).or(judged).map_or(MarkerTask::Nothing, MarkerTask::At),
        }
    }

    /// What is to be written so that the primary has the newest record. `forgot` is a marker for it with a new epoch.
    fn for_the_record(&self, peer: &KnownPrimary, found: &Marks, forgot: &Marker, now: Moment) -> Option<Marks> {
        let record = || Some(self.newest_or_configured().encode_for(&peer.name));
        let marker = match self.duty(peer, now) {
            // Only the name that it shows is another's.
            Duty::Nothing if self.holds_newest(peer) && self.shows_anothers_name(peer) && found.members != record() => {
                found.marker.clone()?
            }
            Duty::Nothing => return None,
            Duty::Join => found.marker.clone()?,
            Duty::Follow => self.stamped(Marker { epoch: forgot.epoch, ..peer.marker()?.clone() }),
            // Nothing looks like nothing, however much has happened while a write was on its way. So it gets a marker first,
            // and the record from who still knows enough after having read that marker.
            Duty::Quarantine if *found == Marks::default() && !self.is_proposal() => {
                return Some(Marks { marker: Some(self.stamped(forgot.clone())), members: None });
            }
            Duty::Quarantine => self.stamped(forgot.clone()),
        };
        Some(Marks { marker: Some(marker), members: record() })
    }

    /// The next marker of a primary whose record is in order, and when it is due.
    fn for_the_memory(&self, peer: &KnownPrimary, forgot: Marker, now: Moment) -> Option<(Marker, Moment)> {
        if self.newest.is_some() {
            (self.rival.is_none() && self.holds_newest(peer)).then_some(())?;
        } else if peer.marker().is_none_or(|marker| marker.needs_record) {
            // Of a set from before there were records too few are left to write one: the others come back as they did then.
            let is_whole = !self.is_new() && !self.is_from_before() && self.peers.iter().all(KnownPrimary::is_here);
            return is_whole.then_some((forgot, peer.sight.as_ref()?.first.after(SECOND_LOOK)));
        }
        let Some(marker) = peer.own_marker().filter(|_| peer.loss.is_none()) else { return Some((forgot, now)) };
        if marker.state == MarkerState::Sound {
            let max_ttl = self.rules.max_ttl;
            return (self.is_raising && marker.max_ttl < max_ttl).then(|| (Marker { max_ttl, ..marker.clone() }, now));
        }
        let sound = Marker { state: MarkerState::Sound, ..marker.clone() };
        if peer.begins_with == Some(marker.epoch) {
            return Some((sound, now));
        }
        // A marker that was not read yet may say that locks live longer.
        let has_read_enough = self.peers.iter().filter(|peer| peer.epoch.is_some()).count() >= self.quorum().needed();
        let due = now.after(self.quarantine_left(peer, now)).max(peer.discounted.unwrap_or(now));
        (has_read_enough && peer.step.is_none() && self.has_begun()).then_some((sound, due))
    }

    /// A marker as the members have it: of their number, and in a version that says whether their record must be known.
    fn stamped(&self, marker: Marker) -> Bytes {
        let members = self.newest_or_configured();
        Marker { total: members.names().len(), needs_record: members.generation() > 1, ..marker }.encode()
    }

    fn duty(&self, peer: &KnownPrimary, now: Moment) -> Duty {
        let Some(newest) = &self.newest else { return self.first_duty(peer) };
        let members = &newest.members;
        if self.rival.is_some() || self.holds_newest(peer) || !members.contains(&peer.name) {
            return Duty::Nothing;
        }
        if self.is_proposal() && peer.is_unrecorded_voter() && self.is_from_before() {
            // A proxy that knows no records was as fast as the one that has proposed one.
            return Duty::Join;
        }
        let support = match (self.is_confirmed(members), newest.is_established) {
            (true, _) => Support::Quorum,
            (false, true) => Support::Somebody,
            (false, false) => Support::Nobody,
        };
        let (is_witnessed, admits_newcomer) = (self.is_witnessed(peer, now), self.admits_newcomer(peer));
        duty(&peer.name, peer.memory(now), peer.held(), Newest { members, support, is_witnessed, admits_newcomer })
    }

    /// No record was read anywhere. The first one is written at the same primary by all proxies, whatever they call it: so
    /// that of two lists, or of two names for one server, one is first, and the others read it.
    fn first_duty(&self, peer: &KnownPrimary) -> Duty {
        let is_first = |of: fn(&KnownPrimary) -> bool| {
            let first = self.peers.iter().filter(|other| other.is_here() && of(other)).min_by_key(|other| &other.run);
            first.is_some_and(|first| first.name == peer.name)
        };
        if self.peers.iter().any(|peer| peer.is_reached.is_none()) {
            Duty::Nothing
        } else if self.is_from_before() && is_first(KnownPrimary::is_unrecorded_voter) {
            Duty::Join
        } else if self.is_new() && self.peers.iter().all(KnownPrimary::is_here) && is_first(|_| true) {
            Duty::Quarantine
        } else {
            Duty::Nothing
        }
    }

    /// Whether the newest record may be given to a primary that has none: its generation was not over when the marker which
    /// lies there had been read. What was known before that does not count.
    fn is_witnessed(&self, peer: &KnownPrimary, now: Moment) -> bool {
        let (Some(members), Some(sight)) = (self.newest(), &peer.sight) else { return false };
        let (total, others) = (members.names().len(), || self.members().filter(|other| other.name != peer.name));
        let remembers =
            self.quorum_seen_at().is_some_and(|at| now.max(sight.first).since(at) < self.rules.members_memory);
        let seen = others().filter(|other| other.voted_at >= Some(sight.first)).count();
        // Where all members are there and all have forgotten, they begin together.
        let is_there =
            |other: &KnownPrimary| other.was_read_since(sight.first) || (self.is_proposal() && other.is_here());
        let forgotten = others().filter(|other| is_there(other) && !other.is_marked(MarkerState::Sound)).count();
        remembers || seen >= members.quorum().needed().min(total - 1) || forgotten == total - 1
    }

    /// Whether enough members are here with a record to be witnesses, once they have followed or their quarantine is over.
    fn expects_witnesses(&self) -> bool {
        let coming = self.members().filter(|peer| peer.is_here() && peer.held().is_some()).count();
        let needed = |members: &Members| members.quorum().needed().min(members.names().len() - 1);
        self.has_begun() && self.newest().is_some_and(|members| coming >= needed(members))
    }

    /// When the first member was read of the latest quorum that voted by the newest record, or by one before it.
    fn quorum_seen_at(&self) -> Option<Moment> {
        let newest = self.newest.as_ref()?;
        let mut votes: Vec<Moment> = self.members().filter_map(|peer| peer.voted_at).collect();
        votes.sort_unstable();
        votes.into_iter().nth_back(newest.members.quorum().needed() - 1).max(newest.vouched_at)
    }

    /// Whether the newcomer may have the record: one that is only added as soon as the former members can make no quorum, one
    /// that replaces somebody, or may do so, when they never will again.
    fn admits_newcomer(&self, newcomer: &KnownPrimary) -> bool {
        let Some(newest) = &self.newest else { return false };
        // A majority of them, so that of two changes with one generation only one gets its newcomer.
        let has_majority = self.stayers(true).count() >= newest.members.quorum().blocking();
        let is_blocked = self.former_blocked_for(Duration::ZERO).is_some_and(|since| newcomer.was_read_since(since));
        newest.is_newcomer_in || newest.former_stopped.is_some() || (newest.is_addition() && has_majority && is_blocked)
    }

    /// Since when so many former members have had the newest record that the others can make no quorum, if all of them were
    /// seen to have it, under the same epoch, `long` after that.
    fn former_blocked_for(&self, long: Duration) -> Option<Moment> {
        let needed = self.newest.as_ref()?.former_blocking();
        let spans = || self.stayers(false).filter_map(|peer| Some((peer.record()?.since, peer.sight.as_ref()?.asked)));
        let holds =
            |from: &Moment| spans().filter(|(since, until)| since <= from && until.since(*from) >= long).count();
        spans().map(|(since, _)| since).filter(|from| holds(from) >= needed).min()
    }

    /// How long it takes until nobody remembers a quorum any more: that one's clock may be slow, and this one's fast.
    fn memory_wait(&self) -> Duration {
        self.rules.members_memory + 2 * self.rules.drift.during(self.rules.members_memory)
    }
}

/// Who is who.
impl Membership {
    /// Where the primary of this name is configured. Of two entries that lead to one server, the one that is connected.
    fn place_of(&self, name: &Name) -> Option<NodeId> {
        let connected = self.peers.iter().position(|peer| peer.name == *name && peer.is_reached == Some(true));
        connected.or_else(|| self.peers.iter().position(|peer| peer.name == *name)).and_then(NodeId::new)
    }

    /// Those of these members that are configured, each once.
    fn peers_of<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = &'a KnownPrimary> {
        members.names().iter().filter_map(|name| Some(&self.peers[self.place_of(name)?.index()]))
    }

    /// The newest members that are configured.
    fn members(&self) -> impl Iterator<Item = &KnownPrimary> {
        self.newest().into_iter().flat_map(|members| self.peers_of(members))
    }

    /// The members of the generation before that have the newest record.
    fn stayers(&self, only_here: bool) -> impl Iterator<Item = &KnownPrimary> {
        let is_newcomer = |peer: &KnownPrimary| self.newest().is_some_and(|members| members.is_newcomer(&peer.name));
        self.members()
            .filter(move |peer| self.holds_newest(peer) && !is_newcomer(peer) && (peer.is_here() || !only_here))
    }

    /// The configured primaries that cannot be reached.
    fn missing(&self) -> impl Iterator<Item = &KnownPrimary> {
        self.peers.iter().filter(|peer| peer.is_reached == Some(false))
    }

    /// The members, or who is to be one.
    fn newest_or_configured(&self) -> Members {
        // Two entries that lead to one server have one name between them.
        let configured = || Members::first(self.names().into_iter().collect::<BTreeSet<_>>());
        self.newest().cloned().or_else(configured).expect("1 to 9 different names")
    }

    /// Whether it is a member, and was given the newest record.
    fn holds_newest(&self, peer: &KnownPrimary) -> bool {
        self.newest().is_some_and(|members| peer.held() == Some(members) && members.contains(&peer.name))
    }

    /// Whether a quorum of these members is sound and has their record.
    fn is_confirmed(&self, members: &Members) -> bool {
        let votes = |peer: &&KnownPrimary| peer.is_marked(MarkerState::Sound) && peer.held() == Some(members);
        self.peers_of(members).filter(votes).count() >= members.quorum().needed()
    }

    /// Whether two servers show one name: one has a copy of the other's record, beside a marker that a proxy has written there
    /// which knows no records.
    fn shows_anothers_name(&self, peer: &KnownPrimary) -> bool {
        let Some(name) = peer.shown_name().filter(|_| peer.is_here()) else { return false };
        self.peers.iter().any(|other| other.shown_name() == Some(name) && other.is_here() && other.run != peer.run)
    }

    /// Whether nobody has a marker, as far as was seen.
    fn is_new(&self) -> bool {
        self.peers.iter().all(|peer| peer.sight.is_none() || peer.shows(None))
    }

    /// Whether a quorum votes that proxies have marked who know no records.
    fn is_from_before(&self) -> bool {
        self.peers.iter().filter(|peer| peer.is_unrecorded_voter()).count() > self.peers.len() / 2
    }

    /// Whether there is no record yet, or only a first one by which nobody was seen to vote.
    fn is_proposal(&self) -> bool {
        self.newest.as_ref().is_none_or(|newest| newest.members.generation() == 1 && !newest.is_established)
    }

    /// Whether quarantines may end. In a new set they may when all members have the record: else those of another list, of
    /// which one is away, could begin as well.
    fn has_begun(&self) -> bool {
        !self.is_proposal() || self.newest().is_none_or(|members| self.stayers(false).count() == members.names().len())
    }

    /// Whether this proxy has found only blank primaries, and may let them vote at once.
    fn is_founder(&self) -> bool {
        self.rules.at_once && self.is_proposal() && self.peers.iter().all(|peer| peer.was_blank != Some(false))
    }
}

impl Generation {
    /// Whether it is known that nobody has left. The record does not say.
    fn is_addition(&self) -> bool {
        self.former_size.is_some_and(|former| former < self.members.names().len())
    }

    /// Without how many of its members the generation before can make no quorum, at most.
    fn former_blocking(&self) -> usize {
        let size = self.members.names().len();
        let former = match (self.members.has_newcomer(), self.is_newcomer_in || self.is_addition()) {
            (false, _) => size + 1,
            // If the newcomer that was let in has replaced somebody, that generation is over already.
            (true, true) => size - 1,
            (true, false) => size,
        };
        former.div_ceil(2)
    }
}

/// What a primary's memory is worth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Memory {
    /// It has no marker of its own: it is new, has lost everything, or was filled from a disk or by another server.
    Blank,
    /// It may have forgotten locks that still live.
    Forgot,
    Sound,
}

/// Who was seen to vote by a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    Nobody,
    Somebody,
    Quorum,
}

/// The newest record that a proxy has read, and what it knows of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Newest<'a> {
    pub members: &'a Members,
    pub support: Support,
    /// Its generation is known not to be over: who has no record may be given this one.
    pub is_witnessed: bool,
    /// The generation before is far enough behind for the newcomer to come in.
    pub admits_newcomer: bool,
}

/// What is to be done about the record at a primary; always by compare-and-set against what was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Duty {
    Nothing,
    /// Write the record, and leave the marker: it is the set's first record, and says what has always been so.
    Join,
    /// Write the record with a new epoch; its memory is as good as before.
    Follow,
    /// Write the record with a new epoch, and a marker that says that it has forgotten.
    Quarantine,
}

/// What is to be done at the primary of this name, whose memory was given the record `held`.
pub fn duty(name: &Name, memory: Memory, held: Option<&Members>, newest: Newest<'_>) -> Duty {
    let Newest { members, support, is_witnessed, admits_newcomer } = newest;
    let (is_newcomer, is_first) = (members.is_newcomer(name), members.generation() == 1);
    if !members.contains(name) || held == Some(members) || (is_newcomer && !admits_newcomer) {
        return Duty::Nothing;
    }
    let only_if = |may: bool, duty| if may { duty } else { Duty::Nothing };
    let Some(held) = held else {
        return match memory {
            // Made sound by a proxy that knows no records.
            Memory::Sound if is_first => only_if(support != Support::Nobody, Duty::Join),
            Memory::Forgot if is_first => only_if(is_witnessed, Duty::Join),
            _ => only_if(is_witnessed, Duty::Quarantine),
        };
    };
    let has_stayed = held.generation() == members.generation() - 1 && held.contains(name) && !is_newcomer;
    match (held.generation().cmp(&members.generation()), memory) {
        (Ordering::Less, Memory::Sound) if has_stayed => Duty::Follow,
        // It has forgotten, or has missed a change, in which it may have gone and come again.
        (Ordering::Less, _) => Duty::Quarantine,
        // Another change with the same generation gives way to a quorum.
        (Ordering::Equal, Memory::Sound) => only_if(support == Support::Quorum && !is_first, Duty::Quarantine),
        // Another proposal gives way to a set that is none any more.
        (Ordering::Equal, _) => only_if(support != Support::Nobody, Duty::Quarantine),
        (Ordering::Greater, _) => Duty::Nothing,
    }
}

#[cfg(test)]
mod tests;
