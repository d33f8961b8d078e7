//! Runs lock operations against the primaries: sends each request to all of them concurrently, waits for the verdict,
//! and cleans up.
//!
//! The `lock` module counts the votes and the `primary` module does the I/O; this module sequences them. Each attempt
//! has its own token, and its verdict is returned as soon as the deciding vote arrives. An attempt that is not granted
//! is withdrawn from every primary that may hold its token. A `Drop` implementation does that, so no code path can skip
//! it.
//!
//! `acquire`, `extend`, `release` and `inspect` implement the commands. Clients that wait for a lock join its
//! queue, which spans all proxies (`waiting`). `keeping` keeps held locks alive.
//!
//! An uncontended `RLOCK`, `RMLOCK`, extension or release takes one round trip to the primaries, as does `RINSPECT` of
//! an exclusive lock. `PERMITS` takes two, or up to three with `OWNER`, and a take-over three. If the fastest primaries
//! disagree, a request waits for the others, for up to `node_timeout_ms`.

pub(crate) mod acquire;
mod admission;
mod client_presence;
pub(crate) mod deletes;
mod inspect;
pub(crate) mod keeping;
mod long_locks;
mod notices;
pub(crate) mod reads;
mod release;
pub(crate) mod reporting;
mod request;
pub(crate) mod retry;
pub(crate) mod stalls;
mod stragglers;
pub(crate) mod tombstones;
mod waiting;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::time::Instant;

use self::acquire::hints::Hints;
pub use self::acquire::round::ValidityWindow;
pub use self::acquire::{Acquired, Grant};
use self::admission::Admission;
pub use self::client_presence::{ClientPresence, Identify, Identity};
pub use self::inspect::{Inspection, LockHolder};
use self::keeping::Keeping;
pub use self::keeping::extend::{Extended, ExtendedSeveral, Extension, Retry, Within};
pub use self::keeping::leases::{LockSession, LockSlot, Loss, ReserveError};
use self::keeping::repair::Confirm;
pub use self::release::{Released, ReleasedSeveral};
use self::reporting::Reporting;
pub use self::reporting::grants::{KnownGrant, grant_id};
pub use self::reporting::history::{LOG_TARGET as HISTORY_TARGET, hold_id};
pub use self::reporting::lock_stats::{HeldNow, LockStats, PatternStats};
pub use self::reporting::no_quorum::NoQuorum;
pub use self::request::{AcquireRequest, Binding, Options, Resources};
use self::stalls::Stalls;
use self::stragglers::Stragglers;
use self::tombstones::Collectable;
use self::waiting::queues::WaitQueues;
use self::waiting::writer_sign::WriterSigns;
use crate::clock::{self, Clock};
use crate::counters::Counters;
use crate::entropy::Entropy;
use crate::limits::ATTEMPTS_DEFAULT;
pub use crate::lock::queue::QueueLimits;
use crate::lock::{Drift, LeaseRules, NodeId, Quorum, SafetyBounds, Ttl};
use crate::primary::{Count, LockNode, Operation, SingleRound, Ticket, WallClock};
use crate::set::LockSet;
use crate::settings::{LockLimits, SessionConfig};

/// Runs lock operations (acquire, extend, release, inspect) against one set of primaries.
pub struct Coordinator {
    set: Arc<dyn LockSet>,
    nodes: Box<[Arc<dyn LockNode>]>,
    rules: Rules,
    /// The largest `max_ttl_ms` that has been configured since the proxy started.
    max_ttl_ms: AtomicU64,
    /// The result of [`Rules::longest`] for `max_ttl_ms`, in milliseconds.
    longest_ms: AtomicU64,
    clock: Clock,
    entropy: Arc<dyn Entropy>,
    counters: Arc<Counters>,
    queues: WaitQueues,
    admission: Admission,
    /// Set if the proxy serves adopted locks.
    confirmer: OnceLock<Weak<dyn Confirm>>,
    keeping: Keeping,
    reporting: Reporting,
    stalls: Stalls,
    stragglers: Stragglers,
    collectable: Collectable,
    /// Allows only one scan of all permits of a semaphore at a time. The value is the earliest time for the next read,
    /// which limits the rate of scans.
    permit_scans: tokio::sync::Mutex<Instant>,
    hints: Arc<Hints>,
    signs: WriterSigns,
    /// Where other proxies' messages about adoption go, with their senders.
    inboxes: parking_lot::Mutex<Vec<notices::Inbox>>,
}

impl Coordinator {
    /// Creates a coordinator. `nodes` must be in configuration order, and their number must match `rules.quorum`.
    pub fn new(
        set: Arc<dyn LockSet>,
        nodes: Vec<Arc<dyn LockNode>>,
        rules: Rules,
        clock: Clock,
        entropy: Arc<dyn Entropy>,
        counters: Arc<Counters>,
    ) -> Arc<Self> {
        // A relay-only proxy has no primaries and never requests a lock.
        assert!(
            nodes.is_empty() || nodes.len() == rules.quorum.total(),
            "one node for each primary that the quorum counts"
        );
        let admission = Admission::new(&nodes, Arc::clone(&counters));
        let permit_scans = tokio::sync::Mutex::new(Instant::now());
        Arc::new_cyclic(|coordinator| Self {
            set,
            nodes: nodes.into(),
            rules,
            max_ttl_ms: rules.max_ttl.as_millis().into(),
            longest_ms: rules.longest(rules.max_ttl).into(),
            clock,
            entropy,
            queues: WaitQueues::new(coordinator.clone(), &rules, clock, Arc::clone(&counters)),
            counters,
            admission,
            confirmer: OnceLock::new(),
            keeping: Keeping::new(&rules.sessions),
            reporting: Reporting::new(rules.sender),
            stalls: Stalls::default(),
            stragglers: Stragglers::default(),
            collectable: Collectable::default(),
            permit_scans,
            hints: Arc::default(),
            inboxes: parking_lot::Mutex::default(),
            signs: WriterSigns::new(clock.now()),
        })
    }

    /// Returns whether any primaries are configured. A proxy without them only relays commands, and serves no locks.
    pub fn has_primaries(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// Returns the Unix time in milliseconds according to the primaries' clocks (their lower median), or `None` if none
    /// has been read yet.
    pub fn wall_clock_ms(&self) -> Option<u64> {
        let now = self.clock.now();
        WallClock::lower_median(self.nodes.iter().filter_map(|node| node.wall_clock(now))).map(|micros| micros / 1_000)
    }

    /// Returns the largest `max_ttl_ms` that has been configured since the proxy started.
    pub(crate) fn max_ttl(&self) -> Duration {
        Duration::from_millis(self.max_ttl_ms.load(Ordering::Acquire))
    }

    pub(crate) fn node(&self, id: NodeId) -> &dyn LockNode {
        &*self.nodes[id.index()]
    }

    pub(crate) fn rules(&self) -> &Rules {
        &self.rules
    }

    pub(crate) fn set(&self) -> &dyn LockSet {
        &*self.set
    }

    pub fn entropy(&self) -> &Arc<dyn Entropy> {
        &self.entropy
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) fn hints(&self) -> &Hints {
        &self.hints
    }

    pub(crate) fn queues(&self) -> &WaitQueues {
        &self.queues
    }

    pub(crate) fn stalls(&self) -> &Stalls {
        &self.stalls
    }

    /// Has `confirmer` prepare the repairs of adopted locks.
    pub(crate) fn repair_through(&self, confirmer: Weak<dyn Confirm>) {
        self.confirmer.get_or_init(|| confirmer);
    }

    /// Sends one request to all primaries, and returns the round. `count` creates the tally for the votes, and
    /// `operation` builds each primary's request.
    pub(crate) fn submit_to_all<C: Count, O: Into<Operation>>(
        &self,
        count: impl FnOnce(Quorum) -> C,
        timeout: Duration,
        operation: impl Fn(Ticket<C::Vote>) -> O,
    ) -> Arc<SingleRound<C>> {
        let quorum = self.quorum();
        let question = SingleRound::new(count(quorum), quorum);
        clock::read_once(|| {
            for (id, node) in self.nodes(quorum) {
                node.submit(operation(question.ticket(id)).into(), timeout);
            }
        });
        question
    }

    /// Returns how long a request on an adopted lock waits for its vote.
    pub(crate) fn late_timeout(&self) -> Duration {
        self.rules.node_timeout.max(SafetyBounds::ROUND)
    }

    fn attempt_timeout(&self, ttl: Ttl) -> Duration {
        ttl.attempt_timeout(self.rules.node_timeout, self.rules.drift)
    }

    /// Returns how long the request's rounds wait for a vote. With WAIT, and for an adopted lock, late votes count.
    pub(crate) fn vote_timeout(&self, request: &AcquireRequest) -> Duration {
        let is_adopted = request.owner.as_ref().is_some_and(|owner| !owner.is_name());
        let timeout = if is_adopted { self.late_timeout() } else { self.rules.node_timeout.max(request.wait) };
        request.ttl.attempt_timeout(timeout, self.rules.drift)
    }

    fn lease_rules(&self) -> LeaseRules {
        let SessionRules { max_lifetime, client_silence, .. } = self.rules.sessions;
        LeaseRules { drift: self.rules.drift, max_lifetime, client_silence, longest: self.longest_short_record() }
    }

    /// Returns the maximum lifetime of a record that is written with a ttl of up to `max_ttl_ms`. A release retries its
    /// deletes on unreachable primaries for this long.
    pub(crate) fn longest_short_record(&self) -> Duration {
        Duration::from_millis(self.longest_ms.load(Ordering::Acquire))
    }

    /// Allows for short locks of up to `max_ttl` from now on. The allowance never shrinks, because longer locks may still be
    /// held.
    pub fn allow_ttl(&self, max_ttl: Ttl) {
        self.longest_ms.fetch_max(self.rules.longest(max_ttl), Ordering::Release);
        self.max_ttl_ms.fetch_max(max_ttl.as_millis(), Ordering::Release);
    }

    /// Returns the current quorum. An operation that has been sent to the primaries keeps the quorum that it started
    /// with.
    pub(crate) fn quorum(&self) -> Quorum {
        self.set.quorum().unwrap_or(self.rules.quorum)
    }

    /// Returns the primaries to which an operation with this quorum is sent: the members of the set that this proxy has
    /// configured.
    pub(crate) fn nodes(&self, quorum: Quorum) -> impl Iterator<Item = (NodeId, &Arc<dyn LockNode>)> {
        quorum.nodes().filter_map(|id| Some((id, self.nodes.get(id.index())?)))
    }
}

/// The coordinator's settings. Most correspond to configuration keys of the same name.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    pub quorum: Quorum,
    pub drift: Drift,
    pub max_ttl: Ttl,
    pub attempts: u32,
    pub retry_delay: Duration,
    pub node_timeout: Duration,
    /// How long the primaries keep a lock's fencing counter after it was last used.
    pub fence_retention: Duration,
    pub queues: QueueLimits,
    /// A random ID that distinguishes this proxy's notices from those of other proxies.
    pub sender: u64,
    pub sessions: SessionRules,
}

impl Rules {
    /// Whether a split vote is refused after `attempts`, instead of being settled.
    pub(crate) fn limits_attempts(&self) -> bool {
        u64::from(self.attempts) < ATTEMPTS_DEFAULT
    }

    fn bounds(&self) -> SafetyBounds {
        SafetyBounds { node_timeout: self.node_timeout, drift: self.drift }
    }

    /// Returns the maximum lifetime in milliseconds of a short lock's record that is not renewed: `max_ttl` plus the allowance
    /// for clock drift, or the lifetime of the record of an adopted lock if that is longer.
    fn longest(&self, max_ttl: Ttl) -> u64 {
        let plain = max_ttl.as_millis() + self.drift.of(max_ttl);
        plain.max(self.bounds().longest_short_record(max_ttl).as_millis())
    }
}

/// Settings for session locks.
#[derive(Debug, Clone, Copy)]
pub struct SessionRules {
    /// Maximum total time for which a session lock is renewed. `None` renews it for as long as its connection is open.
    pub max_lifetime: Option<Duration>,
    /// How long a client may send nothing before the proxy pauses the renewal of its session locks. `None` means no
    /// limit.
    pub client_silence: Option<Duration>,
    /// Whether EOF on a client's connection releases its locks, as QUIT does.
    pub release_on_close: bool,
    /// Maximum number of session locks on this proxy.
    pub max: usize,
    /// Maximum number of session locks per connection.
    pub max_per_connection: usize,
}

impl SessionRules {
    pub fn new(session: SessionConfig, limits: impl Into<LockLimits>) -> Self {
        let limits = limits.into();
        let SessionConfig { max_lifetime, client_silence, release_on_close } = session;
        let max = limits.session_locks;
        let max_per_connection = limits.session_locks_per_connection;
        Self { max_lifetime, client_silence, release_on_close, max, max_per_connection }
    }
}

impl Coordinator {
    /// Updates the limits on waiters and session locks. Existing waiters and locks are not affected.
    pub fn set_limits(&self, limits: impl Into<LockLimits>) {
        let limits = limits.into();
        let waiters = QueueLimits { waiters: limits.waiters, waiters_per_key: limits.waiters_per_key };
        self.queues.change(|queues| queues.set_limits(waiters));
        self.limit_sessions(&limits);
    }
}
