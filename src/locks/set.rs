//! Manages the set of primaries: starts their links, refills and seals them, changes the members, and checks their health.
//!
//! Everything that is sent to one server goes through [`primary`](crate::primary), which does not know this module.

mod apply;
mod checks;
mod key_scan;
mod listener;
mod patterns;
pub mod refill;
mod returns;
mod sealing;
mod view;
mod waits;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, pending};
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::task::JoinSet;
use xxhash_rust::xxh64::xxh64;

pub use self::apply::Applied;
pub use self::checks::health;
use self::checks::rehearsal::Rehearsals;
pub use self::key_scan::{ScannedKeys, escaped};
pub use self::listener::NoticeListeners;
use self::refill::servers::refiller;
use self::refill::veto::publish_off;
use self::refill::{RefillStatus, Refiller};
pub use self::sealing::DiskTrust;
use self::sealing::Sealer;
use self::view::TrackedSet;
pub use self::view::{FixedSet, LockSet};
use self::waits::Reclaimed;
use crate::clock::Clock;
use crate::counters::Counters;
use crate::entropy::Entropy;
use crate::limits::UNUSUAL_TTL_MS;
use crate::lock::{Moment, Quorum, Resource, Ttl};
use crate::primary::discovery::cluster::search::Search;
use crate::primary::discovery::locator::Locator;
use crate::primary::discovery::{cluster, names, sentinel};
use crate::primary::link::Settings;
use crate::primary::link::driver::Driver;
use crate::primary::link::handshake::ServerRuns;
use crate::primary::link::inbox::Inbox;
use crate::primary::link::pipeline::Queued;
use crate::primary::link::shard::shard_of;
use crate::primary::members::{Grace, Membership};
use crate::primary::own_keys::OwnKeys;
use crate::primary::shared_members::SharedMembers;
use crate::primary::status::Status;
use crate::primary::{
    LastError, Link, Links, LockNode, MaxTtl, NoVoteReason, Operation, OtherSlots, PrimaryState, QuarantineReason,
    SlotOwner, VOTES, WallClock,
};
use crate::settings::{PrimariesConfig, Quarantine, Refill};

/// How often a task that waits for the primaries checks on them.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// All primaries of the set. Dropping this value closes the connections to them.
#[derive(Debug)]
pub struct Primaries {
    all: Vec<Arc<Primary>>,
    set: Arc<dyn LockSet>,
    reclaimed: Arc<Reclaimed>,
    /// The connection settings of each primary.
    servers: Arc<[Settings]>,
    max_ttl_limit: MaxTtl,
    node_timeout: Duration,
    refusal: Arc<SetOnce<OtherSlots>>,
    configured_quorum: Quorum,
    rehearsals: Rehearsals,
    /// The background tasks that run the links and the refills.
    tasks: JoinSet<()>,
}

/// The handle through which the coordinator submits operations to one primary.
#[derive(Debug)]
pub struct Primary {
    settings: Settings,
    /// One operation queue for each link that this primary may have, including links that are not in use.
    inboxes: Vec<Arc<Inbox>>,
    /// For each link, whether its first connection attempt has ended.
    tried: Vec<watch::Receiver<bool>>,
    refiller: Option<Refiller>,
    sealer: Option<Arc<Sealer>>,
}

/// A primary's state and statistics at one moment, for display.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PrimarySnapshot {
    pub address: String,
    /// The address of its current server, which Sentinel or a cluster may have named.
    pub current_address: Option<String>,
    /// The primary's hash slot, if it is on a Redis Cluster.
    pub slot: Option<u16>,
    /// The shard and node that own the primary's hash slot; `None` until the cluster has been reached.
    pub slot_owner: Option<SlotOwner>,
    pub state: PrimaryState,
    /// When the primary entered its current state.
    pub since: Moment,
    /// The server's name and version, as last reported.
    pub server: Option<String>,
    /// A voter's clock minus the lower median of all voters' clocks.
    pub clock_offset_ms: Option<i64>,
    /// How much longer the primary is quarantined; zero if it is not.
    pub quarantine: Duration,
    /// The status of the primary's refill; `None` if there is nothing to refill.
    pub refill: Option<RefillStatus>,
    pub is_in_grace: bool,
    /// Whether a restart would be trusted; `None` without `trust_disk`.
    pub disk: Option<DiskTrust>,
    /// Whether a silent replica may block its writes for long, as of the last `RPRIMARIES CHECK`.
    pub may_block: bool,
    /// Whether its replies count, even if it refuses writes.
    pub is_readable: bool,
    /// The most recent error on the connection to this primary, if any.
    pub last_error: Option<LastError>,
    /// The `max_ttl_ms` recorded in the marker on this primary; `None` if it has no marker.
    pub max_ttl: Option<Ttl>,
    /// The median of the latest round trips, on its slowest link.
    pub round_trip: Duration,
    pub operations: u64,
    /// The operations that were sent, but got no usable reply in time.
    pub unknown: u64,
    pub unsent: u64,
    pub reconnects: u64,
    /// The operations that are queued or in flight.
    pub queue: usize,
    /// By outcome, in the order of [`VOTES`].
    pub votes: [u64; VOTES.len()],
}

impl Primaries {
    /// Creates the configured primaries and spawns the tasks that connect to them. Returns without waiting for the
    /// connections.
    pub fn connect(
        config: &PrimariesConfig,
        clock: Clock,
        entropy: &Arc<dyn Entropy>,
        counters: &Arc<Counters>,
    ) -> Self {
        let (mut primaries, links) = Self::new(config, clock, entropy, counters);
        for index in 0..config.max_links() {
            // Every round goes to all primaries, so their links share a task that is woken once for all of them.
            let drive = |of_primary: &Vec<Arc<Link>>| Driver::new(Arc::clone(&of_primary[index])).run(index);
            primaries.tasks.spawn(clock.host(run_together(links.iter().map(drive).collect())));
        }
        for primary in &primaries.all {
            primaries.tasks.spawn(clock.host(Arc::clone(primary).keep_refilled()));
            primaries.tasks.extend(primary.sealer.clone().map(|sealer| clock.host(sealer.run())));
        }
        let search =
            (config.quarantine == Quarantine::Auto).then(|| Search::new(config, Arc::clone(&primaries.refusal)));
        let follower = cluster::Follower::new(primaries.servers.iter().map(|settings| &settings.locator), search);
        primaries.tasks.extend(follower.map(|follower| clock.host(follower.run())));
        for settings in primaries.servers.iter() {
            primaries.tasks.spawn(clock.host(sentinel::follow(settings.clone(), clock)));
            primaries.tasks.spawn(clock.host(names::follow(settings.clone())));
            if let Some(members) = settings.members.clone().filter(|_| config.refill == Refill::Off) {
                primaries.tasks.spawn(clock.host(publish_off(settings.clone(), members)));
            }
        }
        primaries
    }

    /// Creates the primaries and the links of each, without starting any task.
    fn new(
        config: &PrimariesConfig,
        clock: Clock,
        entropy: &Arc<dyn Entropy>,
        counters: &Arc<Counters>,
    ) -> (Self, Vec<Vec<Arc<Link>>>) {
        let members = (config.quarantine == Quarantine::Auto && !config.primaries.is_empty())
            .then(|| Arc::new(SharedMembers::new(config, Arc::clone(counters))));
        let max_ttl_limit =
            members.as_ref().map_or_else(|| MaxTtl::new(config.clone()), |members| members.max_ttl_limit.clone());
        let servers = settings(config, members.as_ref(), entropy, counters);
        let capacity = config.operations_per_primary.div_ceil(config.links_per_primary.max(1));
        let mut all = Vec::new();
        let mut links = Vec::new();
        let inbox = |_| Arc::new(Inbox::new(capacity, Arc::new(Status::new(clock.now())), clock, Arc::clone(counters)));
        let inboxes: Vec<Vec<_>> = servers.iter().map(|_| (0..config.max_links()).map(inbox).collect()).collect();
        let first_inboxes: Vec<_> = inboxes.iter().map(|inboxes| Arc::clone(&inboxes[0])).collect();
        let refiller_of = |node| Some(refiller(config, node, members.clone()?, clock, &servers, &first_inboxes));
        let rehearsals = Rehearsals::new(config.quorum.nodes().next().and_then(refiller_of));
        for (settings, inboxes) in servers.iter().cloned().zip(inboxes) {
            let link = |inbox: &Arc<Inbox>| {
                members.as_ref().inspect(|members| members.wakes(inbox.wake()));
                let (sender, tried) = watch::channel(false);
                (Arc::new(Link::new(settings.clone(), Arc::clone(inbox), sender)), tried)
            };
            let (own_links, tried) = inboxes.iter().map(link).unzip();
            links.push(own_links);
            let refiller = refiller_of(settings.node);
            let sealer = Sealer::new(&settings, clock, config.trust_disk).map(Arc::new);
            all.push(Arc::new(Primary { settings, inboxes, tried, refiller, sealer }));
        }

        let reclaimed = Arc::default();
        let set: Arc<dyn LockSet> = match members {
            Some(members) => Arc::new(TrackedSet { members, reclaimed: Arc::clone(&reclaimed), clock }),
            None => Arc::new(FixedSet),
        };
        let &PrimariesConfig { node_timeout, quorum: configured_quorum, .. } = config;
        let (refusal, tasks) = Default::default();
        let primaries = Self {
            all,
            set,
            reclaimed,
            servers,
            max_ttl_limit,
            node_timeout,
            refusal,
            configured_quorum,
            rehearsals,
            tasks,
        };
        (primaries, links)
    }

    /// Returns a handle for submitting lock operations to each primary, in configuration order.
    pub fn nodes(&self) -> Vec<Arc<dyn LockNode>> {
        self.all.iter().map(|primary| Arc::clone(primary) as Arc<dyn LockNode>).collect()
    }

    pub fn set(&self) -> Arc<dyn LockSet> {
        Arc::clone(&self.set)
    }

    pub fn snapshot(&self) -> Vec<PrimarySnapshot> {
        let now = self.all.first().map(|primary| primary.now());
        let voting = |now| self.all.iter().filter_map(move |primary| primary.voting_clock(now));
        let median = now.and_then(|now| WallClock::lower_median(voting(now)));
        let absent = self.set.not_configured().into_iter().map(|address| PrimarySnapshot {
            address,
            state: PrimaryState::NotConfigured,
            since: now.unwrap_or_default(),
            last_error: Some(LastError::Note("a member of the set that this proxy is not configured with".to_owned())),
            ..PrimarySnapshot::default()
        });
        self.all.iter().map(|primary| primary.snapshot(median)).chain(absent).collect()
    }

    /// Returns the quorum of the set's current members; `None` if membership is not tracked, in which case the
    /// configured quorum applies.
    pub fn quorum(&self) -> Option<Quorum> {
        self.set.quorum()
    }

    /// Returns a shared handle to the limits on ttls.
    pub fn max_ttl_limit(&self) -> MaxTtl {
        self.max_ttl_limit.clone()
    }

    /// Changes `max_ttl_ms`. A lower value is in force immediately, and a higher one once every primary has stored it.
    pub fn set_max_ttl(&self, max_ttl: Ttl, is_explicit: bool) {
        self.max_ttl_limit.set_explicit(is_explicit.then_some(max_ttl));
        match self.shared() {
            Ok(shared) => shared.change(|known| known.set_max_ttl(max_ttl, is_explicit)),
            Err(_) => self.max_ttl_limit.set(max_ttl),
        }
    }

    /// Waits for as long as a raised `max_ttl_ms` is being stored on the primaries.
    pub async fn max_ttl_stored(&self) {
        while self.shared().is_ok_and(|shared| shared.read(Membership::is_raising)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// How many primaries may vote now.
    pub fn voting(&self) -> usize {
        self.all.iter().filter(|primary| primary.shown_state() == PrimaryState::Up).count()
    }

    /// Returns unused names, of which every link to every primary carries one.
    pub fn names_for_all_links(&self) -> Vec<Resource> {
        let mut names = Vec::new();
        for primary in &self.all {
            for inbox in primary.inboxes() {
                let is_carried = |name: &Resource| std::ptr::eq(primary.inbox(name), &raw const **inbox);
                if !names.iter().any(is_carried) {
                    let mut unused = (0..u16::MAX).map(|n| Resource::reserved(format!("trial:{n}").as_bytes()));
                    names.extend(unused.find(is_carried));
                }
            }
        }
        names
    }

    /// Completes if the set turns out to be in other slots of the cluster. No primary is used then.
    pub async fn refusal(&self) -> OtherSlots {
        self.refusal.wait().await.clone()
    }

    /// Waits until every link has tried to connect once.
    pub async fn settled(&self) {
        for primary in &self.all {
            for (index, tried) in primary.tried.iter().enumerate() {
                // The first link's attempt determines how many links are in use.
                if index < primary.settings.links.in_use() {
                    // An error means that the link's task has ended, so there is nothing to wait for.
                    let _ = tried.clone().wait_for(|tried| *tried).await;
                }
            }
        }
    }

    /// Waits until the primaries have answered all sent operations and all lock releases that await a retry. This
    /// includes waiting for unreachable primaries, which may come back.
    pub async fn drained(&self) {
        while !self.all.iter().flat_map(|primary| &primary.inboxes).all(|inbox| inbox.is_drained()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the refills that can succeed have ended.
    pub async fn refilled(&self) {
        while self.all.iter().any(|primary| primary.awaits_refill()) && self.judge(false).ready {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn settings(
    config: &PrimariesConfig,
    members: Option<&Arc<SharedMembers>>,
    entropy: &Arc<dyn Entropy>,
    counters: &Arc<Counters>,
) -> Arc<[Settings]> {
    let addresses: Arc<[Arc<str>]> = config.primaries.iter().map(|primary| primary.to_string().into()).collect();
    let server_runs = Arc::new(ServerRuns::new(addresses.len()));
    let of_primary = |(node, primary)| Settings {
        node,
        locator: Arc::new(Locator::new(primary, config)),
        addresses: Arc::clone(&addresses),
        keys: Arc::new(OwnKeys::new(&config.key_prefix, primary.slot())),
        set_id: (xxh64(config.set_name.as_bytes(), primary.database().into()) >> 32) as u32,
        connect_timeout: config.connect_timeout,
        silence_timeout: config.silence_timeout,
        fair_timeout: config.node_timeout.min(Duration::from_millis(UNUSUAL_TTL_MS)),
        probe_interval: config.probe_interval,
        tcp: config.tcp,
        reply_nesting: config.reply_nesting,
        evictions: config.evictions,
        counters: Arc::clone(counters),
        entropy: Arc::clone(entropy),
        server_runs: Arc::clone(&server_runs),
        links: Arc::new(Links::new(config.links_per_primary)),
        members: members.cloned(),
        surveys: Arc::default(),
        logged: Arc::default(),
        write_refusal: Arc::default(),
        durability: Arc::default(),
        may_block: Arc::default(),
    };
    config.quorum.nodes().zip(&config.primaries).map(of_primary).collect()
}

impl Primary {
    async fn keep_refilled(self: Arc<Self>) {
        if let Some(refiller) = &self.refiller {
            refiller.run().await;
        }
    }

    /// Keeps attempts off a primary that [refuses](Membership::refuses_attempts) them.
    #[cold]
    fn submit_unless_refused(&self, members: &SharedMembers, operation: Operation, timeout: Duration) {
        let inbox = self.inbox(operation.resource());
        let refusal = || members.read(|known| known.refuses_attempts(self.settings.node, inbox.clock.now()));
        match matches!(operation, Operation::Acquire(_) | Operation::TakeOver(_)).then(refusal).flatten() {
            Some(reason) => inbox.unsent(Queued::unawaited(operation), reason),
            None => inbox.submit(operation, timeout),
        }
    }

    /// Returns the operation queue of each link to this primary that is in use.
    fn inboxes(&self) -> &[Arc<Inbox>] {
        self.inboxes.get(..self.settings.links.in_use()).unwrap_or(&self.inboxes)
    }

    /// Returns the operation queue of the link that carries this lock. A key always maps to the same link, which keeps
    /// its operations in order.
    #[inline]
    fn inbox(&self, resource: &Resource) -> &Inbox {
        match self.inboxes() {
            [only] => only,
            // If the server has as many threads as there are links, each link serves one thread.
            several => &several[shard_of(&[&self.settings.keys.prefix, resource.as_bytes()], several.len())],
        }
    }

    /// `Up` if every link is up, otherwise the state of the first link that is not.
    fn state(&self) -> PrimaryState {
        self.representative().state()
    }

    /// The state that operators see.
    fn shown_state(&self) -> PrimaryState {
        if self.refuses_writes() { PrimaryState::Down } else { self.state() }
    }

    /// Whether it has lost its data, and nothing is known to prevent its refill.
    fn awaits_refill(&self) -> bool {
        self.quarantine().is_some_and(|(reason, _)| reason != QuarantineReason::NewMember)
            && !matches!(self.refill_status(), Some(RefillStatus::Blocked(_)))
    }

    fn quarantine(&self) -> Option<(QuarantineReason, Duration)> {
        let members = self.settings.members.as_ref().filter(|_| self.shown_state() == PrimaryState::Quarantined)?;
        let votes = members.read(|known| known.votes(self.settings.node, self.now()));
        if let Err(NoVoteReason::Quarantined(reason, left)) = votes { Some((reason, left)) } else { None }
    }

    fn refill_status(&self) -> Option<RefillStatus> {
        self.refiller.as_ref()?.set.status()
    }

    fn now(&self) -> Moment {
        self.inboxes[0].clock.now()
    }

    /// Returns the connection status to show for this primary, which may have several connections: that of the first
    /// one that is not up, or of the first one if all are up.
    fn representative(&self) -> &Status {
        let mut statuses = self.inboxes().iter().map(|inbox| &inbox.status);
        statuses.find(|status| status.state() != PrimaryState::Up).unwrap_or(&self.inboxes[0].status)
    }

    fn voting_clock(&self, now: Moment) -> Option<WallClock> {
        self.wall_clock(now).filter(|clock| clock.votes)
    }

    /// Collects this primary's state and statistics for display. Its clock offset is measured against `median`, the
    /// lower median of the voting primaries' clocks in microseconds.
    fn snapshot(&self, median: Option<u64>) -> PrimarySnapshot {
        let statuses = || self.inboxes().iter().map(|inbox| &inbox.status);
        let refusal = self.settings.write_refusal.get();
        let shown = self.representative();
        let now = self.now();
        let (state, since) = refusal.as_ref().map_or(shown.state_since(), |(_, since)| (PrimaryState::Down, *since));
        PrimarySnapshot {
            address: self.address().to_owned(),
            current_address: self.settings.locator.current().address().map(ToString::to_string),
            slot: self.settings.locator.address.slot(),
            slot_owner: self.settings.locator.slot_owner(),
            state,
            since,
            server: shown.server(),
            clock_offset_ms: self.voting_clock(now).zip(median).map(|(clock, median)| offset_ms(clock.micros, median)),
            quarantine: self.quarantine().map_or(Duration::ZERO, |(_, left)| left),
            refill: self.refill_status().filter(|_| state == PrimaryState::Quarantined),
            is_in_grace: self.grace().is_some(),
            disk: self.sealer.as_ref().and_then(|sealer| sealer.trust()),
            may_block: self.settings.may_block.load(Ordering::Relaxed),
            is_readable: self.state() == PrimaryState::Up,
            last_error: refusal.map(|(reason, _)| LastError::Note(reason)).or_else(|| shown.last_error()),
            max_ttl: self
                .settings
                .members
                .as_ref()
                .and_then(|it| it.read(|known| known.max_ttl_of(self.settings.node))),
            round_trip: statuses().map(|status| status.round_trip()).max().unwrap_or_default(),
            operations: statuses().map(|status| status.operations.value()).sum(),
            unknown: statuses().map(|status| status.unknown.value()).sum(),
            unsent: statuses().map(|status| status.unsent.value()).sum(),
            reconnects: statuses().map(|status| status.reconnects.value()).sum(),
            queue: self.inboxes.iter().map(|inbox| inbox.len()).sum(),
            votes: std::array::from_fn(|index| statuses().map(|status| status.votes.values()[index]).sum()),
        }
    }
}

/// Returns `micros - other`, the difference between two clock readings in microseconds, as whole milliseconds.
fn offset_ms(micros: u64, other: u64) -> i64 {
    let ahead = (i128::from(micros) - i128::from(other)) / 1_000;
    i64::try_from(ahead).unwrap_or(i64::MAX)
}

impl LockNode for Primary {
    fn address(&self) -> &str {
        &self.settings.addresses[self.settings.node.index()]
    }

    fn name(&self) -> &str {
        self.settings.locator.address.name().unwrap_or(self.address())
    }

    fn set_id(&self) -> u32 {
        self.settings.set_id
    }

    fn round_trip(&self) -> Option<Duration> {
        (self.state() == PrimaryState::Up).then(|| self.inboxes[0].status.current_round_trip())
    }

    fn last_round_trip(&self) -> Duration {
        self.inboxes[0].status.last_round_trip()
    }

    fn shortest_round_trip(&self) -> Duration {
        self.inboxes[0].status.shortest_round_trip()
    }

    fn submit(&self, operation: Operation, timeout: Duration) {
        if let Some(members) = self.settings.members.as_ref().filter(|members| members.may_refuse_attempts()) {
            return self.submit_unless_refused(members, operation, timeout);
        }
        self.inbox(operation.resource()).submit(operation, timeout);
    }

    fn grace(&self) -> Option<Grace> {
        let members = self.settings.members.as_ref().filter(|members| members.has_grace())?;
        members.read(|known| known.grace(self.settings.node, self.now()))
    }

    /// Returns how many more operations fit into the congestion windows of all connections to this primary, or `None`
    /// while it does not vote. The free slots are summed, because an operation waits at a full connection only for as
    /// long as the others have capacity.
    fn free_capacity(&self) -> Option<usize> {
        if self.inboxes().iter().any(|inbox| inbox.status.state() != PrimaryState::Up) {
            return None;
        }
        let sum = || self.inboxes().iter().filter_map(|inbox| inbox.free_slots()).reduce(isize::saturating_add);
        let mut free = sum()?;
        if free <= 0 {
            self.inboxes().iter().for_each(|inbox| inbox.await_capacity());
            // Check again: capacity may have been freed before the notification was requested.
            free = sum()?;
        }
        Some(usize::try_from(free).unwrap_or(0))
    }

    fn is_backlogged(&self) -> bool {
        self.inboxes().iter().any(|inbox| inbox.len() > 2 * inbox.window() + inbox.extra())
    }

    fn window(&self) -> Option<usize> {
        (self.state() == PrimaryState::Up || self.grace().is_some())
            .then(|| self.inboxes().iter().map(|inbox| inbox.window()).sum())
    }

    fn widen_window(&self, extra: usize) {
        self.inboxes().iter().for_each(|inbox| inbox.widen_window(extra));
    }

    fn takes_repairs(&self) -> bool {
        matches!(self.state(), PrimaryState::Up | PrimaryState::Quarantined) && !self.is_being_refilled()
    }

    fn is_being_refilled(&self) -> bool {
        self.state() == PrimaryState::Quarantined && matches!(self.refill_status(), Some(RefillStatus::Running(_)))
    }

    fn refuses_writes(&self) -> bool {
        self.settings.write_refusal.get().is_some()
    }

    fn silent_for(&self) -> Duration {
        self.inboxes().iter().map(|inbox| inbox.silent_for()).max().unwrap_or_default()
    }

    fn notify_on_capacity(&self, on_room: Arc<Notify>) {
        self.inboxes.iter().for_each(|inbox| inbox.notify_on_capacity(Arc::clone(&on_room)));
    }

    fn last_error(&self) -> Option<String> {
        Some(self.representative().last_error()?.to_string())
    }

    fn wall_clock(&self, now: Moment) -> Option<WallClock> {
        let mut clocks = self.inboxes.iter().filter_map(|inbox| inbox.status.wall_clock(now));
        let first = clocks.next()?;
        Some(std::iter::once(first).chain(clocks).find(|clock| clock.votes).unwrap_or(first))
    }
}

/// Runs the futures in one task, and polls only those that were woken.
async fn run_together(futures: Vec<impl Future<Output = ()>>) {
    let count = futures.len();
    let set: FuturesUnordered<_> = futures.into_iter().map(Either::Left).collect();
    // The set yields whenever it has polled all its futures, which makes tokio wake an idle worker. Links are usually
    // ready together, so it gets one more future, which never is.
    set.push(Either::Right(pending()));
    set.take(count).collect::<()>().await;
}
