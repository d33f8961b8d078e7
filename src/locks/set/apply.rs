//! The commands that change the membership.
//!
//! - `RPRIMARIES APPLY` makes the configured primaries the members of the set, one change at a time.
//! - `RPRIMARIES BEGIN` restarts a set that cannot recover by itself.
//! - `RPRIMARIES BEGIN NOW` also ends the quarantines and makes the members old, on the operator's word that no lost lock is held.
//! - `RPRIMARIES LOWER` lowers the stored `max_ttl_ms` to this proxy's setting.
//!
//! Each call performs the next step, or reports what it is waiting for. All progress is stored on the primaries, so the
//! next call continues from there, through any proxy. [`ChangeStep`] plans the steps, and [`Promise`] decides between
//! concurrent changes.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::POLL_INTERVAL;
use crate::limits::{PRIMARIES, REFILL_WAIT_MS_DEFAULT, ROUND_MAX_DURATION, WAIVER_TIMEOUT};
use crate::lock::{Moment, NodeId, Quorum, Resource, Ttl};
use crate::primary::members::{
    BEGIN, BEGIN_NOW, BallotNumber, CandidateState, ChangeStep, Excess, FreshStart, Members, Membership, Name,
    NoFreshStart, Obstacle, Outbid, Promise, Waiver,
};
use crate::primary::operation::{Negotiate, PaxosStateVote};
use crate::primary::shared_members::SharedMembers;
use crate::primary::{Count, LockNode as _, PrimaryState, SingleRound};
use crate::set::Primaries;

const LOG_TARGET: &str = "redlock_proxy::primary::apply";

/// Maximum number of Paxos ballots tried for one membership change when another proposer competes.
const TRIES: u32 = 8;
/// Maximum number of compare-and-set attempts per member in one Paxos phase.
const CAS_ATTEMPTS: usize = 4;
/// Why a set cannot be started while the proxy has no usable connection to a primary.
const NO_PRIMARY: &str = "no primary can be used yet: `redlock-proxy primaries` shows why";
const NEEDLESS: &str = "there is nothing to begin: a quorum of the members votes, or will by itself";

/// The outcome of `RPRIMARIES APPLY` or `RPRIMARIES BEGIN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Applied {
    /// The configured primaries are exactly the members, and all of them vote.
    Done,
    /// The change is agreed. A newcomer gets its record after `wait`, and votes at most `quarantine` after that.
    Changed { before: Members, after: Members, wait: Duration, quarantine: Duration },
    /// `RPRIMARIES BEGIN` awaits confirmation of this plan, after which no lock would be granted for this long.
    Planned(FreshStart, Duration),
    /// The set is restarting with these members, and grants locks after this delay.
    Begun(Members, Duration),
    /// `RPRIMARIES BEGIN NOW` awaits confirmation of this plan for ending the quarantines.
    /// With the number of reclaimed locks, if it is known.
    PlannedNow(Waiver, Option<u64>),
    /// `RPRIMARIES BEGIN NOW` has ended the quarantines, and a quorum votes.
    BegunNow,
    /// `RPRIMARIES BEGIN NOW` has nothing to do, because a quorum votes for every ttl already.
    Granting,
    /// `max_ttl_ms`, which is stored in the marker on each primary, is being raised to this value.
    Raising(Ttl),
    /// The stored `max_ttl_ms` is being lowered.
    Lowering(Excess),
    /// The stored `max_ttl_ms` does not exceed this proxy's setting.
    Lowered,
    /// The membership change cannot continue until these members vote, which takes at most this long.
    Waiting(Vec<Name>, Duration),
    /// The next change must wait this long, until the previous generation and its locks are over.
    Settling(Duration),
    /// The membership change cannot continue, for this reason.
    Blocked(String),
}

impl Applied {
    /// For a plan, returns the code that an operator passes to `RPRIMARIES BEGIN` to confirm exactly it.
    pub fn confirmation(&self) -> Option<String> {
        let (start, scope) = match self {
            Self::Planned(start, _) => (Some(start), String::new()),
            Self::PlannedNow(Waiver { start, losses, is_for_long_locks }, _) => {
                (start.as_ref(), format!("now {losses:?} {is_for_long_locks}"))
            }
            _ => return None,
        };
        let mut digest = Sha256::new_with_prefix(scope);
        if let Some(start) = start {
            digest = digest.chain_update(start.members.encode()).chain_update(listed(&start.without));
        }
        Some(format!("{:08x}", u32::from_be_bytes(*digest.finalize().first_chunk()?)))
    }

    /// Returns whether the operator has confirmed this plan. Fails if `confirmation` is the code of another plan.
    fn is_confirmed(&self, confirmation: Option<&str>) -> Result<bool, String> {
        if confirmation.is_some() && confirmation != self.confirmation().as_deref() {
            return Err("this does not confirm what would be done now: ask for the plan again".to_owned());
        }
        Ok(confirmation.is_some())
    }

    /// The outcome as one machine-readable word.
    pub const fn state(&self) -> &'static str {
        match self {
            Self::Done | Self::Granting | Self::Lowered => "done",
            Self::Lowering(_) => "lowering",
            Self::Changed { .. } => "changed",
            Self::Planned(..) | Self::PlannedNow(..) => "planned",
            Self::Begun(..) | Self::BegunNow => "begun",
            Self::Raising(_) => "raising",
            Self::Waiting(..) | Self::Settling(_) => "waiting",
            Self::Blocked(_) => "blocked",
        }
    }
}

/// The outcome as a message for operators.
impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("the configured primaries are the members of the set"),
            Self::Changed { before, after, wait, quarantine } => {
                let coming = after.names().iter().filter(|name| !before.contains(name)).map(|name| format!("+{name}"));
                let going = before.names().iter().filter(|name| !after.contains(name)).map(|name| format!("-{name}"));
                let changes: Vec<String> = coming.chain(going).collect();
                write!(f, "{}: the members are {after} now", changes.join(" "))?;
                let Some(newcomer) = after.names().iter().find(|name| after.is_newcomer(name)) else { return Ok(()) };
                write!(f, "; {newcomer} votes in ")?;
                let refill_wait = Duration::from_millis(REFILL_WAIT_MS_DEFAULT);
                if *quarantine > refill_wait {
                    write!(f, "about {} s if it can be refilled, else in ", seconds(*wait + refill_wait) + 1)?;
                }
                let pause = if before.names().len() == 1 { ", and no lock is granted until then" } else { "" };
                write!(f, "{} s{pause}", seconds(*wait + *quarantine))
            }
            Self::Planned(start, pause) => {
                let members = &start.members;
                let pause = seconds(*pause);
                write!(f, "the set would begin again with the members {members}, and grant no lock for {pause} s. ")?;
                write_restart_risk(f, start)
            }
            Self::PlannedNow(Waiver { is_for_long_locks: true, .. }, _) => f.write_str(
                "the set would grant locks of any ttl immediately. It is young: if its primaries have lost a long lock that a \
                 client still holds, that lock can get a second holder",
            ),
            Self::PlannedNow(Waiver { start, losses, .. }, reclaimed) => {
                f.write_str("the set would grant locks immediately. ")?;
                if losses.is_some() {
                    f.write_str("The set was in use, and may have lost locks. ")?;
                    match reclaimed {
                        Some(count) => write!(f, "{count} have been seen being renewed since. ")?,
                        None => f.write_str("It is unknown how many are still being renewed. ")?,
                    }
                }
                f.write_str("The locks that a primary still has are kept. If a client still holds another, it can get a second holder")?;
                let Some(start) = start else { return Ok(()) };
                write!(f, ". The set would begin again with the members {}. ", start.members)?;
                write_restart_risk(f, start)
            }
            Self::BegunNow => f.write_str("the set has begun, and grants locks"),
            Self::Granting => f.write_str("the set grants locks already"),
            Self::Begun(members, pause) => {
                let pause = seconds(*pause);
                write!(f, "the set has begun again with the members {members}: locks are granted in {pause} s")
            }
            Self::Raising(max_ttl) => write!(f, "max_ttl_ms is raised to {}", max_ttl.as_millis()),
            Self::Lowering(excess) => excess.fmt(f),
            Self::Lowered => f.write_str("the primaries store no higher max_ttl_ms than this proxy's"),
            Self::Waiting(names, left) => {
                write!(f, "{} must vote first", listed(names))?;
                if left.is_zero() { Ok(()) } else { write!(f, ": in {} s at the latest", seconds(*left)) }
            }
            Self::Settling(left) => {
                let left = seconds(*left);
                write!(f, "the members and the locks from before the last change must be over first: in {left} s")
            }
            Self::Blocked(reason) => f.write_str(reason),
        }
    }
}

/// Writes which members a restart of the set leaves out, and what the restart risks.
fn write_restart_risk(f: &mut fmt::Formatter<'_>, start: &FreshStart) -> fmt::Result {
    if !start.without.is_empty() {
        write!(f, "It would do without {}. ", listed(&start.without))?;
    }
    f.write_str("If any proxy still grants locks by other primaries, or does so later, locks will have two holders")
}

fn listed(names: &[Name]) -> String {
    names.iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}

fn seconds(time: Duration) -> u128 {
    time.as_millis().div_ceil(1_000)
}

/// Why a Paxos round failed.
#[derive(Debug)]
enum NoAgreement {
    Outbid(BallotNumber),
    /// The Paxos phase failed because fewer than a quorum of the members accepted it.
    Silence,
}

impl Primaries {
    /// Performs the next step of the membership change that makes the set's members match the configured primaries.
    /// Primaries whose name or address is in `without` are to be left out of the set.
    pub async fn apply(&self, without: &[String]) -> Applied {
        self.next_step(without).await.unwrap_or_else(Applied::Blocked)
    }

    /// `RPRIMARIES BEGIN`: restarts a stuck set. Without `confirmation` it
    /// only returns the plan; given that plan's [confirmation](Applied::confirmation) code, it executes the plan.
    pub fn begin(&self, confirmation: Option<&str>) -> Applied {
        self.with_members(|known| {
            let start = known.fresh_start(self.now()).map_err(|refusal| match (refusal, known.waiver(self.now())) {
                (NoFreshStart::Needless, Ok(_)) => {
                    format!("{NEEDLESS}. If no lock is held, end the wait with `{BEGIN_NOW}`")
                }
                (NoFreshStart::Needless, Err(_)) => NEEDLESS.to_owned(),
                (NoFreshStart::Unreached, _) => NO_PRIMARY.to_owned(),
            })?;
            let plan = Applied::Planned(start.clone(), known.quarantine());
            if !plan.is_confirmed(confirmation)? {
                return Ok(plan);
            }
            known.begin(start.clone(), self.now());
            Ok(Applied::Begun(start.members, known.quarantine()))
        })
    }

    /// `RPRIMARIES LOWER`: takes the first step of lowering `max_ttl_ms`. The proxies take the second by themselves.
    pub async fn lower_max_ttl(&self) -> Applied {
        let begun = self.with_members(|known| match known.max_ttl_excess(self.now()) {
            None => Ok(Applied::Lowered),
            Some(excess) if excess.is_lowering || known.lower_max_ttl() => Ok(Applied::Lowering(excess)),
            Some(_) => Err("all members must vote first: see `redlock-proxy primaries`".to_owned()),
        });
        if !matches!(begun, Applied::Lowering(Excess { is_lowering: false, .. })) {
            return begun;
        }

        // A proxy with the higher setting raises it again after its next probe, which this one sees at the probe after that.
        let probe_interval = self.servers[0].probe_interval;
        tokio::time::sleep((3 * probe_interval).min(ROUND_MAX_DURATION)).await;
        self.with_members(|known| match known.max_ttl_excess(self.now()) {
            None => Ok(Applied::Lowered),
            Some(excess) if excess.is_lowering => Ok(Applied::Lowering(excess)),
            Some(_) => {
                Err("the primaries have not kept the lower value: set max_ttl_ms on every proxy and `run --primary` \
                            job first, and repeat the command"
                    .to_owned())
            }
        })
    }

    fn with_members(&self, step: impl FnOnce(&mut Membership) -> Result<Applied, String>) -> Applied {
        self.shared().and_then(|shared| shared.change(step)).unwrap_or_else(Applied::Blocked)
    }

    /// `RPRIMARIES BEGIN NOW`: ends the quarantines that keep the set from granting locks, and restarts the set first
    /// if [`begin`](Self::begin) would. It takes a `confirmation` as `begin` does, and then waits until a quorum votes.
    pub async fn begin_now(&self, confirmation: Option<&str>) -> Applied {
        if confirmation.is_none() {
            self.count_reclaimed().await;
        }
        let waived = self.with_members(|known| {
            let waiver = match known.waiver(self.now()) {
                Ok(waiver) => waiver,
                Err(NoFreshStart::Needless) => return Ok(Applied::Granting),
                Err(NoFreshStart::Unreached) => return Err(NO_PRIMARY.to_owned()),
            };
            let founders = waiver.start.as_ref().map(|start| start.members.names().len());
            let configured = self.all.len();
            if let Some(founders) = founders.filter(|founders| waiver.losses.is_none() && 2 * founders <= configured) {
                return Err(format!(
                    "the set would have only {founders} of the {configured} configured primaries as members: start the \
                     others and repeat the command or, to do without them, run {BEGIN} first"
                ));
            }
            let plan = Applied::PlannedNow(waiver.clone(), self.reclaimed.get());
            if !plan.is_confirmed(confirmation)? {
                return Ok(plan);
            }
            known.waive(waiver, self.now());
            Ok(Applied::BegunNow)
        });
        if waived != Applied::BegunNow {
            return waived;
        }
        let deadline = self.now().after(WAIVER_TIMEOUT);
        let is_young = || self.shared().is_ok_and(|shared| shared.read(|known| known.is_young(self.now())));
        let has_quorum = || self.quorum().is_none_or(|quorum| self.voting() >= quorum.needed()) && !is_young();
        // A check of the set that follows must not find the last members still on their way.
        let is_joining = || self.all.iter().any(|primary| primary.shown_state() == PrimaryState::Quarantined);
        while !has_quorum() || (is_joining() && self.now() <= deadline) {
            if self.now() > deadline {
                let reason = "no quorum votes yet: see `redlock-proxy primaries`, and repeat the command";
                tracing::warn!(target: LOG_TARGET, "RPRIMARIES BEGIN NOW: {reason}");
                return Applied::Blocked(reason.to_owned());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Applied::BegunNow
    }

    pub(crate) fn shared(&self) -> Result<&SharedMembers, String> {
        let shared = self.all.first().and_then(|primary| primary.settings.members.as_deref());
        shared.ok_or_else(|| "`quarantine` is off: then the primaries do not know who belongs to the set".to_owned())
    }

    pub(crate) fn now(&self) -> Moment {
        self.all[0].now()
    }

    /// Returns the target membership: the configured primaries' `names`, except for those in `without`.
    fn wanted(&self, names: &[Name], without: &[String]) -> Result<Vec<Name>, String> {
        if let Some(twice) = names.iter().enumerate().find(|(index, name)| names[..*index].contains(name)) {
            return Err(format!("two entries of `primaries` lead to one server: {}", twice.1));
        }
        let mut wanted = names.to_vec();
        for word in without {
            let mut all = names.iter().zip(&self.all);
            let going = all.find(|(name, primary)| [name.as_str(), primary.address()].contains(&&**word));
            let (going, _) =
                going.ok_or_else(|| format!("{word:?} is none of the configured primaries: {}", listed(names)))?;
            wanted.retain(|name| name != going);
        }
        if wanted.is_empty() {
            Err("no primary would be left: a set has one member at least".to_owned())
        } else {
            Ok(wanted)
        }
    }

    /// The error says what blocks the change.
    async fn next_step(&self, without: &[String]) -> Result<Applied, String> {
        let shared = self.shared()?;
        let known = shared.read(Membership::clone);
        let members =
            known.newest().ok_or_else(|| format!("the set has not begun: start all primaries, or run {BEGIN}"))?;
        if let Some(rival) = known.rival() {
            return Err(format!("two sets claim these primaries: {members} / {rival}"));
        }
        let names = known.names();
        let candidate = |name: &Name| {
            let index = names.iter().position(|other| other == name)?;
            Some(match self.all[index].shown_state() {
                PrimaryState::Up => CandidateState::Votes,
                PrimaryState::Connecting | PrimaryState::Down => CandidateState::Unreachable,
                PrimaryState::Quarantined | PrimaryState::Outside | PrimaryState::NotConfigured => {
                    CandidateState::Silent
                }
                PrimaryState::Replica | PrimaryState::Duplicate | PrimaryState::Foreign | PrimaryState::Superseded => {
                    CandidateState::Unfit
                }
            })
        };
        match (ChangeStep::next(members, &self.wanted(&names, without)?, candidate), known.next_change_in(self.now())) {
            (ChangeStep::Choose(..), Some(left)) => Ok(Applied::Settling(left)),
            (ChangeStep::Choose(_, wanted), None) => {
                let after = self.choose(known.quorum(), members, wanted).await;
                let after = after.ok_or("the members did not agree in time: another change may be under way")?;
                let wait = shared.change(|known| {
                    known.adopt(&after, self.now());
                    known.newcomer_in(self.now())
                });
                Ok(Applied::Changed { before: members.clone(), after, wait, quarantine: known.quarantine() })
            }
            (ChangeStep::Wait(_), _) if known.fresh_start(self.now()).is_ok() => Err(format!(
                "the set is stuck: {}. Start the members that are down, or else run {BEGIN}",
                self.judge(false).without_quorum()
            )),
            (ChangeStep::Wait(names), _) => {
                // Nothing can be promised for a member that is down.
                let are_timed = names.iter().all(|name| candidate(name) == Some(CandidateState::Silent));
                let longest = self.snapshot().iter().map(|primary| primary.quarantine).max();
                Ok(Applied::Waiting(names, longest.filter(|_| are_timed).unwrap_or_default()))
            }
            (ChangeStep::Blocked(obstacle @ Obstacle::NoQuorum { .. }), _) => Err(format!(
                "{obstacle}. The members are {members}. If too many of them are gone for good, run {BEGIN}"
            )),
            (ChangeStep::Blocked(obstacle), _) => Err(obstacle.to_string()),
            (ChangeStep::Done, _) if known.is_raising() => Ok(Applied::Raising(self.max_ttl_limit.configured())),
            (ChangeStep::Done, _) => Ok(Applied::Done),
        }
    }

    /// Runs Paxos among the `current` members to agree on the next membership record. Returns `wanted`, or another
    /// proposer's record if that takes precedence. Returns `None` if no quorum agreed in time.
    async fn choose(&self, quorum: Quorum, current: &Members, wanted: Members) -> Option<Members> {
        let entropy = &self.servers[0].entropy;
        let mut number = BallotNumber { round: 1, driver: entropy.jitter() };
        for _ in 0..TRIES {
            let generation = wanted.generation();
            let began = self.now();
            let ballot = async {
                let promises = self.agree(quorum, current, |found| Promise::after(found, generation, number)).await?;
                let proposal = Promise::proposed(&promises).unwrap_or(&wanted).clone();
                self.agree(quorum, current, |found| Promise::accepting(found, &proposal, number)).await?;
                Ok(proposal)
            };
            match ballot.await {
                // A member that agreed longer ago may have lost its state, and been refilled before the sources had
                // stored theirs.
                Ok(chosen) => return (self.now().since(began) <= ROUND_MAX_DURATION).then_some(chosen),
                Err(NoAgreement::Silence) => return None,
                Err(NoAgreement::Outbid(met)) => {
                    number = number.above(met);
                    tokio::time::sleep(Duration::from_micros(1_000 + entropy.jitter() % 50_000)).await;
                }
            }
        }
        None
    }

    /// Runs one Paxos phase: replaces each member's state by the result of `rule`, using compare-and-set. Returns the
    /// new states once a quorum has stored them.
    async fn agree(
        &self,
        quorum: Quorum,
        current: &Members,
        rule: impl Fn(Option<&Promise>) -> Result<Promise, Outbid>,
    ) -> Result<Vec<Promise>, NoAgreement> {
        let mut found: [Bytes; PRIMARIES] = Default::default();
        let mut kept: [Option<Promise>; PRIMARIES] = Default::default();
        for _ in 0..CAS_ATTEMPTS {
            let mut asked = Vec::new();
            for node in quorum.nodes().filter(|node| kept[node.index()].is_none()) {
                let promise =
                    rule(Promise::parse(&found[node.index()]).and_then(|found| found.within(current)).as_ref());
                asked.push((node, promise.map_err(|Outbid(number)| NoAgreement::Outbid(number))?));
            }
            let silent = PaxosStateVotes(std::array::from_fn(|_| PaxosStateVote::Unknown));
            let round = SingleRound::awaiting(asked.iter().map(|(node, _)| *node).collect(), silent, quorum);
            for (node, promise) in &asked {
                let ticket = round.ticket(*node);
                let resource = Resource::of_change();
                let found = found[node.index()].clone();
                let negotiate = Negotiate { resource, found: found[..].into(), kept: promise.encode(), ticket };
                self.all[node.index()].submit(negotiate.into(), self.node_timeout);
            }
            let answers = round.answer(|votes| votes.0.clone()).await;
            for (node, promise) in asked {
                match &answers[node.index()] {
                    PaxosStateVote::Found(value) if *value == found[node.index()] => kept[node.index()] = Some(promise),
                    PaxosStateVote::Found(value) => found[node.index()].clone_from(value),
                    PaxosStateVote::Unknown => {}
                }
            }
            if kept.iter().flatten().count() >= quorum.needed() {
                return Ok(kept.into_iter().flatten().collect());
            }
        }
        Err(NoAgreement::Silence)
    }
}

/// Never declares a result early, so the caller waits for every member that was asked.
struct PaxosStateVotes([PaxosStateVote; PRIMARIES]);

impl Count for PaxosStateVotes {
    type Vote = PaxosStateVote;

    fn count(&mut self, node: NodeId, vote: PaxosStateVote, _quorum: Quorum) -> bool {
        self.0[node.index()] = vote;
        false
    }
}
