//! Failovers in which the old server keeps running: directed tests with one proxy, then random histories with two.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;
use crate::limits::FAILBACK_PAUSE;

impl World {
    /// Simulates another proxy recording, on the primary `index`, that `member` has a new incarnation.
    fn announce(&mut self, index: usize, member: &str) {
        self.vectors[index] = Some(format!("1 {member} 1.{:032x}", 7).into());
    }

    fn vector(&self, index: usize) -> Incarnations {
        self.vectors[index].as_deref().and_then(Incarnations::parse).unwrap_or_default()
    }

    fn end_refill(&mut self, index: usize) {
        self.markers[index] = Some(Marker { state: MarkerState::Sound, ..self.marker(index) }.encode());
    }

    /// Returns a test fixture in which a failover has replaced the first member's server, but that member's address
    /// still leads the proxy to the old server, even after reconnecting.
    fn with_superseded_server() -> Self {
        let mut world = Self::sound(3);
        world.announce(1, "a");
        assert_eq!(world.batch(1), Ok(()));
        assert_eq!(world.batch(0), Err(NoVoteReason::Replaced));
        assert_eq!(world.admit(0), Err(NoVoteReason::Superseded));
        world
    }

    /// Advances time until the proxy fails back to the first member's superseded server, and returns the seconds that
    /// took. Reconnects whenever the membership state machine asks for it.
    fn seconds_until_failback(&mut self) -> u64 {
        let mut seconds = 0;
        while self.marker(0).state == MarkerState::Sound {
            self.pass(Duration::from_secs(1));
            seconds += 1;
            (1..3).for_each(|index| drop(self.batch(index)));
            if self.batch(0) == Err(NoVoteReason::Replaced) {
                let _ = (self.admit(0), self.batch(0));
            }
        }
        seconds
    }
}

#[test]
fn rounds_that_counted_a_superseded_server_are_void() {
    let mut world = World::sound(3);
    let view = world.known.quorum().generation();
    world.announce(1, "a");
    assert_eq!(world.batch(1), Ok(()));
    assert!(view < world.known.oldest_valid_view());
    assert!(world.known.quorum().generation() >= world.known.oldest_valid_view());
}

#[test]
fn rounds_that_began_after_a_restart_stay_valid() {
    let mut world = World::sound(3);
    let before = world.known.quorum().generation();
    let _ = world.restart(0, None);
    let after = world.known.quorum().generation();
    world.live(2);
    assert_eq!(world.sources(0), Some((2, 2)));
    assert!(before < world.known.oldest_valid_view() && after >= world.known.oldest_valid_view());
}

#[test]
fn only_members_that_stored_the_announcement_are_sources() {
    let mut world = World::sound(3);
    world.flush(0);
    for _ in 0..4 {
        world.pass(Duration::from_millis(200));
        let _ = world.batch(0);
    }
    for (index, sources) in [(1, 0), (2, 1)] {
        assert_eq!(world.sources(0), Some((sources, 2)));
        assert_eq!(world.batch(index), Ok(()));
    }
    assert_eq!(world.sources(0), Some((2, 2)));
}

#[test]
fn a_refilled_member_inherits_the_other_entries() {
    let mut world = World::sound(3);
    for index in 0..3 {
        world.flush(index);
        world.live(2);
        world.end_refill(index);
        world.live(1);
    }
    assert_eq!(world.standings(), "vvv");
    assert!(names("abc").iter().all(|name| world.vector(0).of(name) > Incarnation::ORIGINAL));
    assert_eq!([world.vector(1), world.vector(2)], [world.vector(0), world.vector(0)]);
}

#[test]
fn a_superseded_server_is_left_alone_until_the_pause_ends() {
    let mut world = World::with_superseded_server();
    assert_eq!(world.seconds_until_failback(), FAILBACK_PAUSE.as_secs());
    world.live(1);
    assert_eq!((world.reason(0), world.sources(0)), (Some(QuarantineReason::FailedBack), Some((2, 2))));
    world.end_refill(0);
    world.live(1);
    assert_eq!(world.standings(), "vvv");
}

#[test]
fn the_pause_doubles_when_a_server_is_deposed_again() {
    let mut world = World::with_superseded_server();
    let first = world.seconds_until_failback();
    world.live(1);
    world.end_refill(0);
    world.live(1);
    world.vectors[1] = Some(format!("1 a 9.{:032x}", 7).into());
    assert_eq!(world.batch(1), Ok(()));
    assert_eq!(world.seconds_until_failback(), 2 * first);
}

/// A primary restarts, and the third member is told of that late. Until then, that member can grant locks together with
/// the primary's old server. So the quarantine must be counted from when that member is told.
#[test]
fn quarantine_runs_from_the_announcement_to_a_late_member() {
    let mut world = World::sound(3);
    world.known.lost(node(2));
    let _ = world.restart(0, None);
    world.live(50);
    let _ = world.admit(2);
    world.live(60);
    assert_eq!(world.standings(), "qvv");
    world.live(3);
    assert_eq!(world.standings(), "vvv");
}

/// A simulated Redis server process. Its lock records never expire and are never released.
#[derive(Default)]
struct Server {
    marks: MemberKeys,
    records: BTreeSet<usize>,
}

/// A connection to one server, with the requests that it has yet to run and the replies that the proxy has yet to read.
#[derive(Default)]
struct Connection {
    server: Option<usize>,
    requests: VecDeque<(Moment, MarkerTask, Option<usize>)>,
    replies: VecDeque<(Observation, Option<usize>)>,
}

struct Proxy {
    state: Membership,
    /// The server to which each member's address leads for this proxy.
    addresses: Vec<usize>,
    connections: Vec<Connection>,
    /// For each lock that this simulated proxy has tried to acquire: the view in which the attempt started, and the
    /// votes that it has won.
    rounds: BTreeMap<usize, (u32, usize)>,
}

/// Two proxies that race for the same locks while servers are replaced.
struct Race {
    servers: Vec<Server>,
    proxies: Vec<Proxy>,
    /// The lock that both proxies try to acquire next.
    lock: usize,
    checks_views: bool,
    refills: usize,
    now: u64,
    random: u64,
}

impl Race {
    fn new(seed: u64, total: usize) -> Self {
        let sound = World::sound(total);
        let server = |index: usize| {
            let marker = Marker { run: index.to_string().into(), ..sound.marker(index) }.encode();
            let marks = MemberKeys { marker: Some(marker), members: sound.records[index].clone(), incarnations: None };
            Server { marks, ..Server::default() }
        };
        let proxy = |_| Proxy {
            state: Membership::new(rules(total), sound.known.names()).expect("a small set"),
            addresses: (0..total).collect(),
            connections: (0..total).map(|_| Connection::default()).collect(),
            rounds: BTreeMap::new(),
        };
        let (servers, proxies) = ((0..total).map(server).collect(), (0..2).map(proxy).collect());
        Self { servers, proxies, lock: 0, checks_views: true, refills: 0, now: SECOND, random: seed }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).expect("31 bits") % limit
    }

    fn step(&mut self, proxy: usize) {
        self.now += 3_000;
        let member = self.below(self.proxies[proxy].addresses.len());
        match self.below(1_000) {
            0..3 => {
                self.proxies[proxy].addresses[member] = self.servers.len();
                self.servers.push(Server::default());
                self.proxies[proxy].disconnect(member);
            }
            3..6 => self.proxies[proxy].addresses[member] = self.proxies[1 - proxy].addresses[member],
            6..40 => self.acquire(proxy),
            40..140 => self.refill(proxy, member),
            140..300 => self.send(proxy, member, None),
            300..650 => self.serve(proxy, member),
            _ => self.receive(proxy, member),
        }
    }

    fn acquire(&mut self, proxy: usize) {
        self.lock += usize::from(self.proxies.iter().all(|proxy| proxy.rounds.contains_key(&self.lock)));
        let Proxy { state, rounds, addresses, .. } = &mut self.proxies[proxy];
        if let Entry::Vacant(round) = rounds.entry(self.lock) {
            round.insert((state.quorum().generation(), 0));
            (0..addresses.len()).for_each(|member| self.send(proxy, member, Some(self.lock)));
        }
    }

    fn observe(&self, server: usize, asked: Moment) -> Observation {
        let MemberKeys { marker, members, incarnations } = self.servers[server].marks.clone();
        let clock = ClockReading { micros: self.now, asked, answered: Moment::from_micros(self.now) };
        Observation { incarnations, marker, record: Some(members), clock }
    }

    fn send(&mut self, proxy: usize, member: usize, lock: Option<usize>) {
        let (now, server) = (Moment::from_micros(self.now), self.proxies[proxy].addresses[member]);
        let observation = self.observe(server, now);
        let Proxy { state, connections, .. } = &mut self.proxies[proxy];
        if connections[member].server.is_none() {
            connections[member].server = Some(server);
            let _ = state.admitted(node(member), &server.to_string(), &observation);
        }
        connections[member].requests.push_back((now, state.task(node(member), now, Epoch(self.now.into())), lock));
    }

    fn serve(&mut self, proxy: usize, member: usize) {
        let Connection { server: Some(server), ref mut requests, .. } = self.proxies[proxy].connections[member] else {
            return;
        };
        let Some((asked, task, lock)) = requests.pop_front() else { return };
        let granted = lock.filter(|lock| self.servers[server].records.insert(*lock));
        if let MarkerTask::Write { found, written } = task
            && found == self.servers[server].marks
        {
            self.servers[server].marks = written;
        }
        let observation = self.observe(server, asked);
        self.proxies[proxy].connections[member].replies.push_back((observation, granted));
    }

    fn receive(&mut self, proxy: usize, member: usize) {
        let proxy = &mut self.proxies[proxy];
        let Connection { server: Some(server), ref mut replies, .. } = proxy.connections[member] else { return };
        let Some((mut observation, granted)) = replies.pop_front() else { return };
        observation.clock.answered = Moment::from_micros(self.now);
        match (proxy.state.end_batch(node(member), &server.to_string(), &observation), granted) {
            (Err(NoVoteReason::Replaced), _) => proxy.disconnect(member),
            (Ok(()), Some(lock)) => {
                let (view, votes) = proxy.rounds.get_mut(&lock).expect("the round was started");
                *votes += usize::from(!self.checks_views || *view >= proxy.state.oldest_valid_view());
            }
            _ => {}
        }
    }

    /// Lets the simulated `proxy` refill `member` in one atomic step, if the proxy's membership state allows that and
    /// enough sources are available.
    fn refill(&mut self, proxy: usize, member: usize) {
        let Proxy { state, connections, .. } = &self.proxies[proxy];
        let order = state.refill_order(node(member), Moment::from_micros(self.now));
        let Some(order) = order.filter(|order| order.sources.len() >= order.needed) else { return };
        let server_of = |member: usize| connections[member].server.expect("the connection is open");
        let sources = order.sources[..order.needed].iter().map(|(source, _)| &self.servers[server_of(source.index())]);
        let records: Vec<usize> = sources.flat_map(|source| source.records.iter().copied()).collect();
        let target = &mut self.servers[server_of(member)];
        if target.marks.marker == Some(order.marker.encode()) {
            target.records.extend(records);
            target.marks.marker = Some(Marker { state: MarkerState::Sound, ..order.marker }.encode());
            self.refills += 1;
        }
    }

    /// Runs random events for less than a quarantine, in bursts during which only one proxy acts. Returns the locks
    /// that each of the two proxies was granted.
    fn run(&mut self) -> [BTreeSet<usize>; 2] {
        for _ in 0..40 {
            let (proxy, steps) = (self.below(2), self.below(300));
            (0..steps).for_each(|_| self.step(proxy));
        }
        let needed = self.proxies[0].state.quorum().needed();
        let granted = |proxy: &Proxy| {
            proxy.rounds.iter().filter(|(_, (_, votes))| *votes >= needed).map(|(lock, _)| *lock).collect()
        };
        [granted(&self.proxies[0]), granted(&self.proxies[1])]
    }
}

impl Proxy {
    fn disconnect(&mut self, member: usize) {
        self.connections[member] = Connection::default();
        self.state.lost(node(member));
    }
}

#[test]
fn random_failovers_grant_no_lock_twice() {
    let (mut grants, mut refills) = (0, 0);
    for seed in 0..150 {
        let mut race = Race::new(seed, [3, 3, 4, 5][usize::try_from(seed).expect("small") % 4]);
        let [first, second] = race.run();
        assert!(first.is_disjoint(&second), "seed {seed}");
        (grants, refills) = (grants + first.len() + second.len(), refills + race.refills);
    }
    assert!(grants > 300 && refills > 100, "{grants} grants, {refills} refills");
}

#[test]
fn ignoring_views_grants_a_lock_twice() {
    assert!((0..2_000).any(|seed| {
        let [first, second] = Race { checks_views: false, ..Race::new(seed, 3) }.run();
        !first.is_disjoint(&second)
    }));
}
