//! Shares [`Membership`] between a proxy's tasks: the state machine behind a mutex, lock-free copies of the results
//! that every command needs, and the parsing of its probes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::counters::Counters;
use crate::entropy::Entropy;
use crate::limits::{NAME_MOVE_TIME, SENTINEL_CONFIRMATION};
use crate::lock::{Moment, NodeId, NodeSet, Quorum, Ttl};
use crate::log::NOTICE;
use crate::net::names;
use crate::primary::NoVoteReason;
use crate::primary::link::pipeline::TailAnswers;
use crate::primary::members::{
    ClockReading, Epoch, Evictions, MarkerTask, MemberRules, Members, Membership, Name, Observation,
};
use crate::primary::reason::{classify, is_wrong_type, unexpected};
use crate::protocol::Answer;
use crate::settings::{EvictionCheck, NewSet, PrimariesConfig, PrimaryAddress, Refill};

const LOG_TARGET: &str = "redlock_proxy::primary::standing";

/// The limits on ttls, as shared and atomically updated values: `max_long_ttl_ms`, the `max_ttl_ms` in force, and the
/// configured one, which is higher until every primary has stored it.
#[derive(Debug, Clone)]
pub struct MaxTtl(Arc<MaxTtlMillis>);

#[derive(Debug)]
struct MaxTtlMillis {
    in_force: AtomicU64,
    /// The value that the operator has set, or 0.
    explicit: AtomicU64,
    long: AtomicU64,
}

impl MaxTtl {
    pub fn new(config: impl Into<PrimariesConfig>) -> Self {
        let config = config.into();
        let millis = config.max_ttl.as_millis();
        let explicit = if config.is_max_ttl_explicit { millis } else { 0 };
        let long = config.max_long_ttl.as_millis().into();
        Self(Arc::new(MaxTtlMillis { in_force: millis.into(), explicit: explicit.into(), long }))
    }

    /// Returns the longest ttl that a client may request.
    pub fn long(&self) -> Ttl {
        Ttl::clamped(self.0.long.load(Ordering::Relaxed))
    }

    pub fn set_long(&self, max_long_ttl: Ttl) {
        self.0.long.store(max_long_ttl.as_millis(), Ordering::Relaxed);
    }

    /// Returns the `max_ttl_ms` in force.
    pub fn ttl(&self) -> Ttl {
        Ttl::clamped(self.0.in_force.load(Ordering::Acquire))
    }

    /// Returns the limit that will be in force once the primaries have stored any raise.
    pub fn configured(&self) -> Ttl {
        Ttl::from_millis(self.0.explicit.load(Ordering::Relaxed)).unwrap_or_else(|| self.ttl())
    }

    pub(crate) fn set_explicit(&self, max_ttl: Option<Ttl>) {
        self.0.explicit.store(max_ttl.map_or(0, Ttl::as_millis), Ordering::Relaxed);
    }

    pub(crate) fn set(&self, max_ttl: Ttl) {
        self.0.in_force.store(max_ttl.as_millis(), Ordering::Release);
    }
}

/// The [`Membership`] that all links of a proxy share.
#[derive(Debug)]
pub(crate) struct SharedMembers {
    known: Mutex<Membership>,
    /// As last logged.
    standings: Mutex<Vec<&'static str>>,
    wakes: Mutex<Vec<Arc<Notify>>>,
    pub(crate) max_ttl_limit: MaxTtl,
    /// A copy of the current quorum that can be read without the mutex, encoded by [`Quorum::to_bits`].
    quorum: AtomicU64,
    oldest_valid_view: AtomicU32,
    /// A copy of [`Membership::longest_short_ttl`], in milliseconds.
    longest_short_ms: AtomicU64,
    /// The members that were last seen to vote, and the generation of their record.
    voters: Mutex<(NodeSet, u64)>,
    /// How often one has begun to vote, or the generation has changed.
    returns: AtomicU64,
    revision: AtomicU64,
    /// Whether any marker shows a grace period.
    has_grace: AtomicBool,
    /// Whether some primary may [refuse attempts](Membership::refuses_attempts).
    may_refuse_attempts: AtomicBool,
    /// A copy of [`Membership::grant_delay`], in microseconds.
    grant_delay_us: AtomicU64,
    /// Whether new markers get the tag that shows that evictions are watched.
    watches_evictions: bool,
    /// The setting `reclaim`.
    pub(crate) reclaims: bool,
    /// Whether this proxy finds a member by Sentinel or host name.
    pub(crate) follows_moves: bool,
    counters: Arc<Counters>,
}

impl SharedMembers {
    pub(crate) fn new(config: &PrimariesConfig, counters: Arc<Counters>) -> Self {
        let votes_when_replaced = |primary: &PrimaryAddress| match primary {
            PrimaryAddress::Service { .. } => SENTINEL_CONFIRMATION,
            PrimaryAddress::Server(server) if names::movable(&server.address).is_some() => NAME_MOVE_TIME,
            PrimaryAddress::Server(_) | PrimaryAddress::Slot { .. } => Duration::ZERO,
        };
        let rules = MemberRules {
            set: config.set_name.as_str().into(),
            quorum: config.quorum,
            max_ttl: config.max_ttl,
            is_max_ttl_explicit: config.is_max_ttl_explicit,
            drift: config.drift,
            node_timeout: config.node_timeout,
            probe_interval: config.probe_interval,
            silence_timeout: config.silence_timeout,
            members_memory: config.members_memory,
            at_once: config.new_set == NewSet::AtOnce,
            confirmation: config.primaries.iter().map(votes_when_replaced).max().unwrap_or_default(),
            trusts_disk: config.trust_disk,
            refills: config.refill != Refill::Off,
        };
        let follows_moves = !rules.confirmation.is_zero();
        let name =
            |it: &PrimaryAddress| it.name().and_then(Name::new).unwrap_or_else(|| Name::of_address(&it.to_string()));
        let names = config.primaries.iter().map(name).collect();
        let known = Membership::new(rules, names).expect("1 to 9 primaries, each configured once");
        Self {
            max_ttl_limit: MaxTtl::new(config.clone()),
            quorum: AtomicU64::new(known.quorum().to_bits()),
            oldest_valid_view: AtomicU32::new(known.oldest_valid_view()),
            longest_short_ms: known.longest_short_ttl().as_millis().into(),
            voters: Mutex::default(),
            returns: 0.into(),
            revision: AtomicU64::new(1),
            has_grace: false.into(),
            may_refuse_attempts: false.into(),
            grant_delay_us: 0.into(),
            watches_evictions: config.evictions == EvictionCheck::Quarantine,
            reclaims: config.reclaim,
            follows_moves,
            standings: Mutex::new(known.standings().map(|(_, standing)| standing).collect()),
            known: Mutex::new(known),
            wakes: Mutex::default(),
            counters,
        }
    }

    /// Registers `wake` to be notified whenever the membership state changes.
    pub(crate) fn wakes(&self, wake: Arc<Notify>) {
        self.wakes.lock().push(wake);
    }

    pub(crate) fn subscribe(&self) -> Arc<Notify> {
        let changed = Arc::default();
        self.wakes(Arc::clone(&changed));
        changed
    }

    pub(crate) fn quorum(&self) -> Quorum {
        Quorum::from_bits(self.quorum.load(Ordering::Acquire))
    }

    /// Returns the oldest view whose rounds may count further votes; see [`Membership::oldest_valid_view`]. Call this
    /// after the check for data loss at the end of a batch, because a loss found there may raise it.
    pub(crate) fn oldest_valid_view(&self) -> u32 {
        self.oldest_valid_view.load(Ordering::Acquire)
    }

    /// Increases with each change of the membership state, so that links know when to recheck their tasks.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn longest_short_ttl(&self) -> Ttl {
        Ttl::clamped(self.longest_short_ms.load(Ordering::Acquire))
    }

    pub(crate) fn returns(&self) -> u64 {
        self.returns.load(Ordering::Relaxed)
    }

    fn count_returns(&self, known: &Membership) {
        let (voters, generation) = (known.reachable_voters(), known.newest().map_or(0, Members::generation));
        let (before, previous) = std::mem::replace(&mut *self.voters.lock(), (voters, generation));
        if !voters.without(before).is_empty() || generation != previous {
            self.returns.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn has_grace(&self) -> bool {
        self.has_grace.load(Ordering::Relaxed)
    }

    pub(crate) fn may_refuse_attempts(&self) -> bool {
        self.may_refuse_attempts.load(Ordering::Relaxed)
    }

    pub(crate) fn grant_delay(&self) -> Option<Duration> {
        Some(self.grant_delay_us.load(Ordering::Acquire)).filter(|micros| *micros > 0).map(Duration::from_micros)
    }

    /// Returns the [`Membership::task`], and whether a write carries the seal over.
    pub(crate) fn task(&self, node: NodeId, now: Moment, entropy: &dyn Entropy) -> (MarkerTask, bool) {
        let [bytes @ .., _, _, _, _] = entropy.token_bytes();
        let epoch = Epoch(u128::from_be_bytes(bytes));
        let epoch = if self.watches_evictions { Evictions::watched(epoch) } else { epoch };
        self.change(|known| (known.task(node, now, epoch), known.carries_seal(node)))
    }

    fn log_standings(&self, known: &Membership) {
        let mut logged = self.standings.lock();
        for (from, (member, to)) in logged.iter_mut().zip(known.standings()).filter(|(from, (_, to))| *from != to) {
            tracing::debug!(target: LOG_TARGET, %member, from, to, "new standing");
            *from = to;
        }
    }

    pub(crate) fn read<R>(&self, read: impl FnOnce(&Membership) -> R) -> R {
        read(&self.known.lock())
    }

    /// Runs `change`. If the state has changed, updates the lock-free copies, and then wakes the links.
    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut Membership) -> R) -> R {
        let mut known = self.known.lock();
        let before = known.quarantines();
        let stored = known.stored_max_ttl();
        let result = change(&mut known);
        if known.take_changed() {
            self.log_standings(&known);
            self.counters.quarantines.add(known.quarantines() - before);
            self.max_ttl_limit.set(known.max_ttl_limit());
            self.longest_short_ms.store(known.longest_short_ttl().as_millis(), Ordering::Release);
            self.count_returns(&known);
            if let Some((from, to)) = stored.zip(known.stored_max_ttl()).filter(|(from, to)| from != to) {
                let how = if from < to { "raised" } else { "lowered" };
                let [from, to] = [from, to].map(Ttl::as_millis);
                tracing::info!(target: NOTICE, "the set's max_ttl_ms is {how} from {from} to {to}");
            }
            self.quorum.store(known.quorum().to_bits(), Ordering::Release);
            self.oldest_valid_view.store(known.oldest_valid_view(), Ordering::Release);
            let has_grace = known.marked_for_grace().next().is_some();
            self.has_grace.store(has_grace, Ordering::Relaxed);
            self.may_refuse_attempts.store(has_grace || known.may_have_intact(), Ordering::Relaxed);
            let micros = u64::try_from(known.grant_delay().as_micros()).unwrap_or(u64::MAX);
            if self.grant_delay_us.swap(micros, Ordering::AcqRel) < micros {
                let [delay_ms, for_ms] = [known.grant_delay(), known.quarantine()].map(|time| time.as_millis());
                tracing::warn!(target: NOTICE, delay_ms, for_ms, "the primaries' clocks have stepped forward: grants are held back");
            }
            self.revision.fetch_add(1, Ordering::Release);
            drop(known);
            self.wakes.lock().iter().for_each(|wake| wake.notify_one());
        }
        result
    }
}

/// Parses the replies that end a batch, which arrived at `answered`. `micros` is the parsed reply to `TIME`.
pub(crate) fn parse_observation(
    answers: &TailAnswers<'_>,
    micros: Option<u64>,
    answered: Moment,
) -> Result<Observation, NoVoteReason> {
    let TailAnswers { clock, asked, incarnations, marker, members } = *answers;
    let micros = match clock {
        Answer::Error(error) => return Err(classify(error)),
        _ => micros.ok_or_else(unexpected)?,
    };
    let incarnations = value(incarnations)?;
    let marker = value(marker)?;
    let record = members.map(value).transpose()?;
    Ok(Observation { incarnations, marker, record, clock: ClockReading { micros, asked, answered } })
}

/// Parses the reply to a `GET` of one of the proxy's own keys.
fn value(answer: &Answer) -> Result<Option<Bytes>, NoVoteReason> {
    match answer {
        Answer::Null => Ok(None),
        Answer::Bulk(value) => Ok(Some(value.clone())),
        // A foreign value. The placeholder is not a valid marker, and no compare-and-set matches it.
        Answer::Oversized => Ok(Some(Bytes::from_static(b"?"))),
        // The crash vector of a cluster's slot is read together with other values, and comes first.
        Answer::Array(values) => values.first().ok_or_else(unexpected).and_then(value),
        Answer::Error(error) if is_wrong_type(error) => Ok(Some(Bytes::from_static(b"?"))),
        Answer::Error(error) => Err(classify(error)),
        _ => Err(unexpected()),
    }
}
