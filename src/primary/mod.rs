//! The primaries: one ordered connection to each (or a few, by the key), and what is known of it.
//!
//! A [`Primary`] is the coordinator's `LockNode`. Its operations go to a link's inbox and from there, in order, over
//! the wire; see `link`. Before a connection counts, `admission` asks who is at the other end, and
//! `control` what it can do; `dialect` is the answer. Nothing here decides about locks.

mod admission;
mod apply;
mod clock_watch;
mod control;
mod groups;
mod inbox;
mod key_scan;
mod link;
mod listener;
mod marker;
pub mod members;
pub mod operation;
mod pipeline;
mod reason;
pub mod refill;
mod refill_scope;
mod refill_veto;
mod refill_wire;
mod shared_members;
mod status;
mod vote;
mod window;
mod wire;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::task::JoinSet;

use self::admission::ServerRuns;
pub use self::admission::StaleConnections;
pub use self::apply::Applied;
pub use self::clock_watch::ClockReading;
pub(crate) use self::control::connect_multiplexed;
use self::inbox::Inbox;
pub use self::key_scan::{KeyScan, ScannedKeys};
use self::link::{Link, Settings};
pub use self::listener::{NoticeListeners, NoticeReceiver};
pub use self::marker::{Epoch, Marker, MarkerState};
pub use self::members::{Observation, RefillOrder};
pub use self::operation::{Notice, NoticeKind, Operation};
pub use self::reason::{NoVoteReason, QuarantineReason};
use self::refill::{RefillStatus, Refiller};
use self::refill_veto::publish_off;
use self::refill_wire::{RefillWire, refiller};
pub use self::shared_members::MaxTtl;
use self::shared_members::SharedMembers;
use self::status::Status;
pub use self::status::{PrimaryState, VOTES};
pub use self::vote::{Ballot, Ticket, Vote};
pub(crate) use self::vote::{Count, NO_REASONS, NoVoteReasons, Question, Watched};
pub use self::window::{Answered, Window};
use crate::clock::Clock;
use crate::config::{Config, Quarantine, Refill};
use crate::counters::Counters;
use crate::limits::LINKS_TO_THREADS;
use crate::lock::{Moment, NodeId, Quorum, Resource, Ttl};

/// How often a drain looks whether every release has been answered.
const DRAIN_LOOK: Duration = Duration::from_millis(5);

/// All primaries of the set. Their links live as long as this does.
#[derive(Debug)]
pub struct Primaries {
    all: Vec<Arc<Primary>>,
    /// Of each primary's links, whether they have tried to connect.
    tried: Vec<Vec<watch::Receiver<bool>>>,
    max_ttl_limit: MaxTtl,
    node_timeout: Duration,
    _lanes: JoinSet<()>,
}

/// One primary, as the coordinator submits to it.
#[derive(Debug)]
pub struct Primary {
    address: Arc<str>,
    node: NodeId,
    /// One for each link that there may be.
    inboxes: Vec<Arc<Inbox>>,
    links: Arc<Links>,
    members: Option<Arc<SharedMembers>>,
    refiller: Option<Refiller<RefillWire>>,
}

/// What is shown of a primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrimarySnapshot {
    pub address: String,
    pub state: PrimaryState,
    /// Since when.
    pub since: Moment,
    /// The server's name and version, as it said last.
    pub server: Option<String>,
    /// Its clock less the lower median of all that vote.
    pub clock_offset_ms: Option<i64>,
    /// For how long it is not to vote yet; zero when it is not quarantined.
    pub quarantine: Duration,
    /// How the refill goes that ends the quarantine sooner.
    pub refill: Option<RefillStatus>,
    /// What was wrong with it last.
    pub last_error: Option<String>,
    /// The longest ttl that its marker allows; `None` where there is none.
    pub max_ttl: Option<Ttl>,
    /// Median of the latest round trips.
    pub round_trip: Duration,
    /// Operations submitted since start.
    pub operations: u64,
    /// Of these, how many left and got no usable answer in time.
    pub unknown: u64,
    /// Of these, how many never left.
    pub unsent: u64,
    /// Connections opened after the first of each link.
    pub reconnects: u64,
    /// Queued and unanswered operations.
    pub queue: usize,
    /// What became of its votes, as [`VOTES`] names it.
    pub votes: [u64; VOTES.len()],
}

impl PrimarySnapshot {
    /// A member of the set of which this proxy knows nothing but the name.
    fn not_configured(name: String, now: Option<Moment>) -> Self {
        Self {
            address: name,
            state: PrimaryState::NotConfigured,
            since: now.unwrap_or(Moment::from_micros(0)),
            server: None,
            clock_offset_ms: None,
            quarantine: Duration::ZERO,
            refill: None,
            last_error: Some("a member of the set that this proxy is not configured with".to_owned()),
            max_ttl: None,
            round_trip: Duration::ZERO,
            operations: 0,
            unknown: 0,
            unsent: 0,
            reconnects: 0,
            queue: 0,
            votes: [0; VOTES.len()],
        }
    }
}

impl Primaries {
    /// Starts the links; they connect in the background.
    pub fn connect(config: &Config, clock: Clock, counters: &Arc<Counters>) -> Self {
        let addresses: Arc<[Arc<str>]> =
            config.primaries.iter().map(|endpoint| endpoint.address.to_string().into()).collect();
        let server_runs = Arc::new(ServerRuns::new(addresses.len()));
        let members = (config.quarantine == Quarantine::Auto && !addresses.is_empty())
            .then(|| Arc::new(SharedMembers::new(config, Arc::clone(counters))));
        let max_ttl_limit =
            members.as_ref().map_or_else(|| MaxTtl::new(config.max_ttl), |members| members.max_ttl_limit());
        // What is asked of one primary is asked of all: their links share a task, which is woken once for all of them.
        let lanes: Vec<_> = (0..config.most_links()).map(|_| FuturesUnordered::new()).collect();
        let mut tried = Vec::new();
        let mut primaries = Vec::new();
        let servers: Arc<[Settings]> = config
            .quorum
            .nodes()
            .zip(&config.primaries)
            .map(|(node, endpoint)| Settings {
                node,
                endpoint: endpoint.clone(),
                addresses: Arc::clone(&addresses),
                key_prefix: config.key_prefix.clone(),
                connect_timeout: config.connect_timeout,
                silence_timeout: config.silence_timeout,
                probe_interval: config.probe_interval,
                tcp: config.tcp,
                reply_nesting: config.limits.reply_nesting,
                counters: Arc::clone(counters),
                server_runs: Arc::clone(&server_runs),
                links: Arc::new(Links::new(config.links_per_primary)),
                members: members.clone(),
            })
            .collect();
        for settings in servers.iter() {
            let (node, links) = (settings.node, Arc::clone(&settings.links));
            let (mut inboxes, mut of_primary) = (Vec::new(), Vec::new());
            for (place, lane) in lanes.iter().enumerate() {
                let capacity = config.limits.operations_per_primary.div_ceil(config.links_per_primary.max(1));
                let inbox =
                    Arc::new(Inbox::new(capacity, Arc::new(Status::new(clock.now())), clock, Arc::clone(counters)));
                if let Some(members) = &members {
                    members.wakes(inbox.wake());
                }
                let (first_tried, first_try) = watch::channel(false);
                let (link, links) = (Link::new(settings.clone(), Arc::clone(&inbox), first_tried), Arc::clone(&links));
                lane.push(async move {
                    if links.uses(place).await {
                        link.run().await;
                    }
                });
                inboxes.push(inbox);
                of_primary.push(first_try);
            }
            tried.push(of_primary);
            let (address, members) = (Arc::clone(&addresses[node.index()]), members.clone());
            let refiller = members.clone().map(|members| refiller(config, node, members, clock, &servers));
            primaries.push(Arc::new(Primary { address, node, inboxes, links, members, refiller }));
        }
        let in_task = |mut lane: FuturesUnordered<_>| async move { while lane.next().await.is_some() {} };
        let mut lanes: JoinSet<()> = lanes.into_iter().map(in_task).collect();
        lanes.extend(primaries.iter().cloned().map(Primary::keep_refilled));
        if let Some(members) = members.filter(|_| config.refill == Refill::Off) {
            lanes.extend(servers.iter().map(|settings| publish_off(settings.clone(), Arc::clone(&members))));
        }
        Self { all: primaries, tried, max_ttl_limit, node_timeout: config.node_timeout, _lanes: lanes }
    }

    /// The primaries in the order of configuration.
    pub fn nodes(&self) -> Vec<Arc<dyn LockNode>> {
        self.all.iter().map(|primary| Arc::clone(primary) as Arc<dyn LockNode>).collect()
    }

    pub fn snapshot(&self) -> Vec<PrimarySnapshot> {
        let now = self.all.first().map(|primary| primary.inboxes[0].clock.now());
        let voting = |now| self.all.iter().filter_map(move |primary| primary.voting_clock(now));
        let median = now.and_then(|now| WallClock::lower_median(voting(now)));
        let absent = self.all.first().map(|primary| primary.not_configured()).unwrap_or_default();
        let absent = absent.into_iter().map(|name| PrimarySnapshot::not_configured(name, now));
        self.all.iter().map(|primary| primary.snapshot(median)).chain(absent).collect()
    }

    /// How many of the members must agree; `None` where these are always the configured primaries.
    pub fn quorum(&self) -> Option<Quorum> {
        self.all.first()?.quorum()
    }

    /// The longest ttl that may be granted.
    pub fn max_ttl_limit(&self) -> MaxTtl {
        self.max_ttl_limit.clone()
    }

    /// How many primaries may vote now.
    pub fn voting(&self) -> usize {
        self.all.iter().filter(|primary| primary.state() == PrimaryState::Up).count()
    }

    /// Waits until every link has tried to connect once.
    pub async fn settled(&self) {
        for (primary, tried) in self.all.iter().zip(&self.tried) {
            for (place, tried) in tried.iter().enumerate() {
                // The first one's try shows how many there are.
                if place < primary.links.in_use() {
                    // An error means that the link's task is gone, and with it anything to wait for.
                    let _ = tried.clone().wait_for(|tried| *tried).await;
                }
            }
        }
    }

    /// Waits until everything sent has been answered, and every pending release, too. A primary that cannot be
    /// reached may come back.
    pub async fn drained(&self) {
        while !self.all.iter().flat_map(|primary| &primary.inboxes).all(|inbox| inbox.is_drained()) {
            tokio::time::sleep(DRAIN_LOOK).await;
        }
    }
}

impl Primary {
    async fn keep_refilled(self: Arc<Self>) {
        if let Some(refiller) = &self.refiller {
            refiller.run(self.node).await;
        }
    }

    /// Those of the links that are in use.
    fn inboxes(&self) -> &[Arc<Inbox>] {
        self.inboxes.get(..self.links.in_use()).unwrap_or(&self.inboxes)
    }

    /// A key always takes the same link.
    fn inbox(&self, resource: &Resource) -> &Inbox {
        match self.inboxes() {
            [only] => only,
            several => {
                let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(resource);
                let index = usize::try_from(hash % several.len() as u64).unwrap_or(0);
                &several[index]
            }
        }
    }

    /// Up when every link is, else what is wrong with the first that is not.
    fn state(&self) -> PrimaryState {
        self.representative().state()
    }

    fn quarantine(&self, state: PrimaryState, now: Moment) -> Duration {
        let members = self.members.as_ref().filter(|_| state == PrimaryState::Quarantined);
        match members.map(|members| members.read(|known| known.votes(self.node, now))) {
            Some(Err(NoVoteReason::Quarantined(_, left))) => left,
            _ => Duration::ZERO,
        }
    }

    /// The status that represents the primary: of the first link that is not up, else of the first.
    fn representative(&self) -> &Status {
        let mut statuses = self.inboxes().iter().map(|inbox| &inbox.status);
        statuses.find(|status| status.state() != PrimaryState::Up).unwrap_or(&self.inboxes[0].status)
    }

    fn voting_clock(&self, now: Moment) -> Option<WallClock> {
        self.wall_clock(now).filter(|clock| clock.votes)
    }

    /// `median`: of the clocks of all that vote.
    fn snapshot(&self, median: Option<u64>) -> PrimarySnapshot {
        let statuses = || self.inboxes().iter().map(|inbox| &inbox.status);
        let (state, since) = self.representative().state_since();
        let now = self.inboxes[0].clock.now();
        PrimarySnapshot {
            address: self.address.to_string(),
            state,
            since,
            server: self.representative().server(),
            clock_offset_ms: self.voting_clock(now).zip(median).map(|(clock, median)| offset_ms(clock.micros, median)),
            quarantine: self.quarantine(state, now),
            refill: self
                .refiller
                .as_ref()
                .filter(|_| state == PrimaryState::Quarantined)
                .and_then(|refiller| refiller.set.status()),
            last_error: self.representative().last_error(),
            max_ttl: self.members.as_ref().and_then(|members| members.read(|known| known.max_ttl_of(self.node))),
            round_trip: statuses().map(|status| status.round_trip()).max().unwrap_or_default(),
            operations: statuses().map(|status| status.operations.value()).sum(),
            unknown: statuses().map(|status| status.unknown.value()).sum(),
            unsent: statuses().map(|status| status.unsent.value()).sum(),
            reconnects: statuses().map(|status| status.reconnects.value()).sum(),
            queue: self.inboxes.iter().map(|inbox| inbox.len()).sum(),
            votes: statuses()
                .map(|status| status.votes.values())
                .fold([0; VOTES.len()], |sum, votes| std::array::from_fn(|place| sum[place] + votes[place])),
        }
    }
}

/// How far one clock is ahead of the other, in whole milliseconds.
fn offset_ms(micros: u64, other: u64) -> i64 {
    let ahead = (i128::from(micros) - i128::from(other)) / 1_000;
    i64::try_from(ahead).unwrap_or(i64::MAX)
}

impl LockNode for Primary {
    fn address(&self) -> &str {
        &self.address
    }

    fn submit(&self, operation: Operation, timeout: Duration) {
        self.inbox(operation.resource()).submit(operation, timeout);
    }

    /// Of all links together: one that has none makes an operation wait for no longer than the others have room.
    fn room(&self) -> Option<usize> {
        if self.inboxes().iter().any(|inbox| inbox.status.state() != PrimaryState::Up) {
            return None;
        }
        let sum = || self.inboxes().iter().filter_map(|inbox| inbox.room()).reduce(isize::saturating_add);
        let mut room = sum()?;
        if room <= 0 {
            self.inboxes().iter().for_each(|inbox| inbox.await_room());
            // It may have come before anybody was to be told.
            room = sum()?;
        }
        Some(usize::try_from(room).unwrap_or(0))
    }

    fn silent_for(&self) -> Duration {
        self.inboxes().iter().map(|inbox| inbox.silent_for()).max().unwrap_or_default()
    }

    fn notify_of_room(&self, on_room: Arc<Notify>) {
        self.inboxes.iter().for_each(|inbox| inbox.notify_of_room(Arc::clone(&on_room)));
    }

    fn quorum(&self) -> Option<Quorum> {
        self.members.as_deref().map(SharedMembers::quorum)
    }

    fn last_error(&self) -> Option<String> {
        self.representative().last_error()
    }

    fn not_configured(&self) -> Vec<String> {
        let absent = self.members.iter().flat_map(|members| members.read(members::Membership::not_configured));
        absent.map(|name| name.to_string()).collect()
    }

    fn wall_clock(&self, now: Moment) -> Option<WallClock> {
        let mut clocks = self.inboxes.iter().filter_map(|inbox| inbox.status.wall_clock(now));
        let first = clocks.next()?;
        Some(std::iter::once(first).chain(clocks).find(|clock| clock.votes).unwrap_or(first))
    }
}

// A primary as the coordinator sees it.
//
// The coordinator hands a [`LockNode`] operations; each carries a [`Ticket`](super::Ticket) with which the node casts
// exactly one vote, from whatever task the reply arrives in. In production the node is a [`Primary`](super::Primary); in
// the simulation it is a model with a bad network.

/// One independent server of the set, as the coordinator sees it.
pub trait LockNode: Send + Sync + 'static {
    /// As error texts name it.
    fn address(&self) -> &str;

    /// Takes `operation` on; its ticket is cast after `timeout` at the latest. Never blocks. Operations on one resource
    /// take effect in the order in which they were submitted.
    fn submit(&self, operation: Operation, timeout: Duration);

    /// How many operations more it would take on without making them wait for those before; unlimited where nothing
    /// limits it. `None` while it has no say: whatever it is asked is answered at once, or counts for nothing.
    fn room(&self) -> Option<usize> {
        Some(usize::MAX)
    }

    /// For how long it has said nothing although something was asked.
    fn silent_for(&self) -> Duration {
        Duration::ZERO
    }

    /// `on_room` is notified when [`room`](Self::room) may say something else than the 0 that it has said last.
    fn notify_of_room(&self, _bell: Arc<Notify>) {}

    /// What its clock shows at `now`; `None` when it was never seen.
    fn wall_clock(&self, now: Moment) -> Option<WallClock>;

    /// The quorum by which its set decides now; `None` where that never changes.
    fn quorum(&self) -> Option<Quorum> {
        None
    }

    /// What is wrong with it, as far as that was seen.
    fn last_error(&self) -> Option<String> {
        None
    }

    /// The names of members of its set that are not configured here.
    fn not_configured(&self) -> Vec<String> {
        Vec::new()
    }
}

/// A primary's clock as it was last seen, carried on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WallClock {
    /// Unix time in microseconds.
    pub micros: u64,
    /// Whether the primary may vote.
    pub votes: bool,
}

impl WallClock {
    /// The lower median, in microseconds, of the clocks of primaries that may vote; where none may, of all.
    pub fn lower_median(clocks: impl IntoIterator<Item = Self>) -> Option<u64> {
        let mut clocks: Vec<Self> = clocks.into_iter().collect();
        if clocks.iter().any(|clock| clock.votes) {
            clocks.retain(|clock| clock.votes);
        }
        clocks.sort_unstable_by_key(|clock| clock.micros);
        clocks.get(clocks.len().saturating_sub(1) / 2).map(|clock| clock.micros)
    }
}

// How many links a primary has: as many as are configured, or as its server has a use for.
//
// Most servers run all commands one after the other. Dragonfly runs those of several connections beside each other, the scripts
// of one connection one by one: there one link is a bottleneck for locks with a fencing token.
//
// A lock's name decides which link is used, and it must stay the same one: what was submitted first takes effect first. So the
// number is settled once, before the first link takes any work, and holds whatever server is found there later.

/// How many links a primary has.
#[derive(Debug)]
struct Links {
    in_use: SetOnce<usize>,
}

impl Links {
    /// So many as configured; 0: that depends on the server.
    fn new(configured: usize) -> Self {
        Self { in_use: if configured == 0 { SetOnce::new() } else { SetOnce::new_with(Some(configured)) } }
    }

    /// The server runs commands on so many threads. What was settled before stays.
    fn settle(&self, threads: usize) {
        let _ = self.in_use.set(if threads > 1 { LINKS_TO_THREADS } else { 1 });
    }

    /// How many are in use; before that is settled the first.
    fn in_use(&self) -> usize {
        self.in_use.get().copied().unwrap_or(1)
    }

    /// Waits until it is known whether this one is in use, counted from 0. The first always is.
    async fn uses(&self, place: usize) -> bool {
        place == 0 || *self.in_use.wait().await > place
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_clock_is_of_voters_or_else_of_all() {
        let voter = |micros| WallClock { micros, votes: true };
        let other = |micros| WallClock { micros, votes: false };
        assert_eq!(WallClock::lower_median([]), None);
        assert_eq!(WallClock::lower_median([voter(7), other(900), voter(3), other(800), voter(5)]), Some(5));
        assert_eq!(WallClock::lower_median([voter(7), other(1), voter(3), voter(5), voter(4)]), Some(4));
        assert_eq!(WallClock::lower_median([other(900), other(700)]), Some(700));
    }
}

#[cfg(test)]
mod links_tests {
    use super::*;

    #[tokio::test]
    async fn the_number_is_settled_once() {
        let links = Links::new(0);
        assert_eq!(links.in_use(), 1);
        links.settle(2);
        links.settle(1);
        assert_eq!(links.in_use(), LINKS_TO_THREADS);
        assert!(links.uses(LINKS_TO_THREADS - 1).await && !links.uses(LINKS_TO_THREADS).await);

        let configured = Links::new(2);
        configured.settle(8);
        assert_eq!(configured.in_use(), 2);
        assert!(configured.uses(1).await && !configured.uses(2).await);
    }
}
