//! Drives lock operations over the primaries: asks all at once, waits for the verdict, cleans up.
//!
//! The decisions are `lock`'s; the bytes are `primary`'s. What is here is the order of things: an attempt is made with
//! a token of its own, the verdict leaves with the vote that decides it, and whatever was not won is withdrawn from
//! every primary that may hold it, by the drop of a value, so that no way out can forget it.
//!
//! `acquire`, `extend`, `release` and `inspect` are the commands. Who wants to wait stands in `wait_queues`, of which only the
//! heads make attempts (`waiting`); `notices` is what proxies tell each other about them.

mod adopted;
mod notices;
mod client_presence;
mod decisions;
mod extend;
mod gate;
mod inspect;
mod leases;
mod queue_order;
mod acquire;
mod no_quorum;
mod permits;
mod wait_queues;
mod retry;
mod round;
mod waiting;
mod release;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

pub use self::acquire::{AcquireRequest, Acquired, Grant};
use self::adopted::KeyQueues;
pub use self::adopted::{AdoptedLock, Served, Unserved};
pub use self::client_presence::ClientPresence;
use self::extend::Restoring;
pub use self::extend::{Extended, ExtendedSeveral, Extension};
use self::gate::Gate;
pub use self::inspect::{Inspection, LockHolder};
use self::leases::Leases;
pub use self::leases::{LockSession, LockSlot, Loss};
pub use self::no_quorum::NoQuorum;
pub use self::queue_order::QueueLimits;
pub use self::release::{Released, ReleasedSeveral};
pub use self::retry::Backoff;
pub use self::round::ValidityWindow;
use self::wait_queues::WaitQueues;
use crate::clock::{self, Clock};
use crate::config::{Limits, SessionConfig};
use crate::counters::Counters;
use crate::entropy::Entropy;
use crate::limits::QUEUES_LOOKED_AT;
use crate::lock::{Drift, LeaseRules, Moment, NodeId, Quorum, Resource, Token, Ttl};
use crate::primary::{Count, LockNode, Operation, Question, Ticket};

/// Lock operations over one set of primaries.
pub struct Coordinator {
    nodes: Box<[Arc<dyn LockNode>]>,
    rules: Rules,
    /// [`Rules::longest`], which every release needs.
    longest: Duration,
    clock: Clock,
    entropy: Arc<dyn Entropy>,
    counters: Arc<Counters>,
    queues: WaitQueues,
    adopted_queues: KeyQueues,
    gate: Gate,
    leases: Leases,
    restoring: Restoring,
    session_room: SessionRoom,
    /// When somebody may look through all permits of a lock again; held by who does.
    permit_searches: tokio::sync::Mutex<Instant>,
}

impl Coordinator {
    /// `nodes` are in the order of configuration, as many as `rules.quorum` counts.
    pub fn new(
        nodes: Vec<Arc<dyn LockNode>>,
        rules: Rules,
        clock: Clock,
        entropy: Arc<dyn Entropy>,
        counters: Arc<Counters>,
    ) -> Arc<Self> {
        // A proxy that only relays has none, and asks for no lock.
        assert!(
            nodes.is_empty() || nodes.len() == rules.quorum.total(),
            "one node for each primary that the quorum counts"
        );
        let queues = WaitQueues::new(rules.queues, rules.quorum, clock, Arc::clone(&counters));
        let gate = Gate::new(&nodes, Arc::clone(&counters));
        let (leases, restoring) = (Leases::default(), Restoring::default());
        let (session_room, permit_searches) =
            (SessionRoom::new(&rules.sessions), tokio::sync::Mutex::new(Instant::now()));
        Arc::new(Self {
            nodes: nodes.into(),
            rules,
            longest: rules.longest(),
            clock,
            entropy,
            counters,
            queues,
            adopted_queues: KeyQueues::default(),
            gate,
            leases,
            restoring,
            session_room,
            permit_searches,
        })
    }

    /// False where the proxy only relays.
    pub fn has_primaries(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub fn clock(&self) -> Clock {
        self.clock
    }

    /// Puts one question to all primaries.
    fn ask_all<C: Count, O: Into<Operation>>(
        &self,
        count: impl FnOnce(Quorum) -> C,
        timeout: Duration,
        operation: impl Fn(Ticket<C::Vote>) -> O,
    ) -> Arc<Question<C>> {
        let quorum = self.quorum();
        let question = Question::new(count(quorum), quorum);
        clock::read_once(|| {
            for (id, node) in self.nodes(quorum) {
                node.submit(operation(question.ticket(id)).into(), timeout);
            }
        });
        question
    }

    /// Has one primary do something for a lock of this ttl, which bounds how long the answer is waited for.
    fn submit(&self, node: NodeId, operation: impl Into<Operation>, ttl: Ttl) {
        self.nodes[node.index()].submit(operation.into(), ttl.node_timeout(self.rules.node_timeout));
    }

    fn window(&self, started: Moment, ttl: Ttl) -> ValidityWindow {
        ValidityWindow { started, ttl, drift: self.rules.drift }
    }

    fn lease_rules(&self) -> LeaseRules {
        let SessionRules { max_lifetime, client_silence, .. } = self.rules.sessions;
        LeaseRules { drift: self.rules.drift, max_lifetime, client_silence, longest: self.longest }
    }

    /// The quorum by which a round that begins now is to count, to its end.
    fn quorum(&self) -> Quorum {
        self.nodes.first().and_then(|node| node.quorum()).unwrap_or(self.rules.quorum)
    }

    /// The primaries that take part in a round of this quorum.
    fn nodes(&self, quorum: Quorum) -> impl Iterator<Item = (NodeId, &Arc<dyn LockNode>)> {
        quorum.nodes().filter_map(|id| Some((id, self.nodes.get(id.index())?)))
    }
}

// What rounds go by.

/// The numbers that rounds go by; keys of the same names in the configuration.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    pub quorum: Quorum,
    pub drift: Drift,
    pub max_ttl: Ttl,
    pub attempts: u32,
    pub retry_delay: Duration,
    pub node_timeout: Duration,
    /// How long a fencing counter is kept that is not used.
    pub fence_retention: Duration,
    pub queues: QueueLimits,
    /// Random, so that this proxy's notices can be distinguished from those of others.
    pub sender: u64,
    pub sessions: SessionRules,
}

impl Rules {
    /// How long any record lives that is not renewed: `max_ttl_ms` and its drift, or what an adopted lock's has more.
    fn longest(&self) -> Duration {
        let plain = self.max_ttl.as_millis() + self.drift.of(self.max_ttl);
        Duration::from_millis(plain.max(self.longest_adopted_record(self.max_ttl).as_millis()))
    }

    /// How long the record of an adopted lock may live, whose client counts on `max_ttl` from the answer on, where another's
    /// counts on less than its record's life, from the question on.
    ///
    /// What comes on top is covered by a quarantine, since that lasts for `max_ttl`, its drift and `node_timeout`: a primary ran
    /// the SET, forgot it, and votes again when the client, whose answer came within `node_timeout`, has ended.
    fn longest_adopted_record(&self, max_ttl: Ttl) -> Ttl {
        let taking_ms = u64::try_from(self.node_timeout.as_millis()).unwrap_or(u64::MAX);
        Ttl::from_millis(self.drift.life_for(max_ttl.as_millis(), taking_ms)).unwrap_or(max_ttl)
    }
}

/// The numbers for locks that are bound to connections.
#[derive(Debug, Clone, Copy)]
pub struct SessionRules {
    /// How long one is renewed; `None`: as long as its connection lives.
    pub max_lifetime: Option<Duration>,
    /// How long its client may be silent before renewing pauses; `None`: for ever.
    pub client_silence: Option<Duration>,
    /// Whether the end of a client's stream releases its locks, as its goodbye does.
    pub release_on_close: bool,
    /// Most of them.
    pub most: usize,
    /// Most of one connection.
    pub most_of_connection: usize,
}

impl SessionRules {
    pub fn new(session: SessionConfig, limits: &Limits) -> Self {
        let SessionConfig { max_lifetime, client_silence, release_on_close } = session;
        let (most, most_of_connection) = (limits.session_locks, limits.session_locks_per_connection);
        Self { max_lifetime, client_silence, release_on_close, most, most_of_connection }
    }
}

// How many may wait, and how many locks may be bound to connections: what can change while they do.

/// Room for locks that are bound to connections.
#[derive(Debug)]
struct SessionRoom {
    most: AtomicUsize,
    most_of_connection: AtomicUsize,
}

impl SessionRoom {
    fn new(rules: &SessionRules) -> Self {
        Self { most: rules.most.into(), most_of_connection: rules.most_of_connection.into() }
    }

    /// In all.
    fn most(&self) -> usize {
        self.most.load(Ordering::Relaxed)
    }

    /// For one connection.
    fn most_of_connection(&self) -> usize {
        self.most_of_connection.load(Ordering::Relaxed)
    }
}

impl Coordinator {
    /// From now on there may be so many waiters and session locks. Those that there are stay.
    pub fn set_limits(&self, limits: &Limits) {
        self.queues.set_limits(QueueLimits { waiters: limits.waiters, waiters_per_key: limits.waiters_per_key });
        self.session_room.most.store(limits.session_locks, Ordering::Relaxed);
        self.session_room.most_of_connection.store(limits.session_locks_per_connection, Ordering::Relaxed);
    }
}

// What is held and waited for at this proxy, for those who look on.

/// A lock that is bound to a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundLockView {
    pub resource: Resource,
    pub token: Token,
    /// The number of the client whose connection it is.
    pub client: u64,
    /// The end of what was confirmed last; it is renewed long before.
    pub until: Moment,
}

impl Coordinator {
    /// The locks that most clients wait for, and how many do; at most so many. Among very many queues, not all are looked at:
    /// the waiters have to be served meanwhile.
    pub fn longest_queues(&self, most: usize) -> Vec<(Resource, usize)> {
        let mut queues = self.queues.longest(most, QUEUES_LOOKED_AT);
        queues.sort_unstable_by(|(one, few), (other, many)| many.cmp(few).then_with(|| one.cmp(other)));
        queues
    }

    /// Locks that are bound to connections, at most so many, by name.
    pub fn bound_locks(&self, most: usize) -> Vec<BoundLockView> {
        let mut locks = self.leases.some(most);
        locks.sort_unstable_by(|one, other| one.resource.cmp(&other.resource));
        locks
    }
}
