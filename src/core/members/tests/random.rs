//! Randomized tests of the membership state machine: replies of several links arrive in any order, and primaries lose
//! data, restart and copy each other's records, while two proxies know them by different names.

use std::collections::VecDeque;

use super::*;

const RUN: &str = "run";
const LINKS: usize = 4;

/// A test fixture: three simulated primaries with their markers and membership records, and one proxy with several
/// connections to each.
struct Wires {
    state: Membership,
    pairs: [MemberKeys; 3],
    links: Vec<Link>,
    now: u64,
    random: u64,
}

/// A connection, with the batches that the server has yet to run and the replies that the proxy has yet to read.
#[derive(Default)]
struct Link {
    is_admitted: bool,
    /// The partial result of a connection's first probe: the marker has been read, and the membership record is read in
    /// a later step.
    half: Option<Observation>,
    sent: VecDeque<Batch>,
    answered: VecDeque<Observation>,
    next_probe: u64,
}

struct Batch {
    task: MarkerTask,
    asked: Moment,
    asks_record: bool,
}

impl Wires {
    fn new(seed: u64) -> Self {
        let state = Membership::new(MemberRules { at_once: true, ..rules(3) }, names("abc")).expect("three names");
        let links = (0..3 * LINKS).map(|_| Link::default()).collect();
        Self { state, pairs: Default::default(), links, now: 1_000_000, random: seed }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % limit
    }

    /// Advances one random simulated connection: it sends a batch, its server runs a batch, or it reads a reply.
    fn step(&mut self) {
        self.now += 10 + self.below(100);
        let link = usize::try_from(self.below(self.links.len() as u64)).expect("few links");
        match self.below(3) {
            0 => self.send(link),
            1 => self.serve(link),
            _ => self.hear(link),
        }
    }

    fn send(&mut self, link: usize) {
        let (node, asked) = (NodeId::new(link % 3).expect("an index below three"), Moment::from_micros(self.now));
        let Link { is_admitted, half, sent, answered, next_probe } = &mut self.links[link];
        if half.is_some() || !sent.is_empty() || !answered.is_empty() {
            return;
        }
        let task =
            if *is_admitted { self.state.task(node, asked, Epoch(self.now.into())) } else { MarkerTask::Nothing };
        let writes = matches!(task, MarkerTask::Write { .. });
        if !writes && task != MarkerTask::Probe && *is_admitted && *next_probe > self.now {
            return;
        }
        *next_probe = self.now + 1_000_000;
        let asks_record = !*is_admitted || writes || self.state.must_read_record(node);
        sent.push_back(Batch { task, asked, asks_record });
    }

    fn serve(&mut self, link: usize) {
        let pair = &mut self.pairs[link % 3];
        if let Some(observation) = self.links[link].half.take() {
            self.links[link].answered.push_back(Observation { record: Some(pair.members.clone()), ..observation });
            return;
        }
        let Some(Batch { task, asked, asks_record }) = self.links[link].sent.pop_front() else { return };
        if let MarkerTask::Write { found, written } = task
            && found == *pair
        {
            *pair = written;
        }
        let micros = 1_700_000_000_000_000 + self.now;
        let clock = ClockReading { micros, asked, answered: asked };
        let observation = Observation {
            incarnations: pair.incarnations.clone(),
            marker: pair.marker.clone(),
            record: asks_record.then(|| pair.members.clone()),
            clock,
        };
        if self.links[link].is_admitted {
            self.links[link].answered.push_back(observation);
        } else {
            self.links[link].half = Some(observation);
        }
    }

    fn hear(&mut self, link: usize) {
        let Some(mut observation) = self.links[link].answered.pop_front() else { return };
        let node = NodeId::new(link % 3).expect("an index below three");
        observation.clock.answered = Moment::from_micros(self.now);
        if std::mem::replace(&mut self.links[link].is_admitted, true) {
            let _ = self.state.end_batch(node, RUN, &observation);
        } else {
            let _ = self.state.admitted(node, RUN, &observation);
        }
        if self.state.needs_recheck(node, &observation) {
            self.links[link].next_probe = self.now;
        }
    }

    fn voters(&self) -> usize {
        let nodes = (0..3).filter_map(NodeId::new);
        let now = Moment::from_micros(self.now);
        nodes.filter(|node| self.state.votes(*node, now).is_ok()).count()
    }
}

#[test]
fn a_new_set_begins_in_any_order_of_replies() {
    for seed in 0..500 {
        let mut world = Wires::new(seed);
        let began = world.now;
        while world.voters() < 3 {
            world.step();
            let (state, now) = (&world.state, Moment::from_micros(world.now));
            let is_calm = |node| state.is_beginning(node) || state.votes(node, now).is_ok();
            assert!((0..3).map(node).all(is_calm), "seed {seed}: there is nothing to warn of");
            assert!(world.now - began < 500_000, "seed {seed}: {:?}", world.pairs);
        }
    }
}

const PRIMARIES: usize = 4;
const TTL_MS: u64 = 1_000;

struct Server {
    pair: MemberKeys,
    run: u64,
}

struct Proxy {
    state: Membership,
    /// For each primary, the run id of the process that the link is connected to.
    links: [Option<u64>; PRIMARIES],
}

struct Faults {
    servers: [Server; PRIMARIES],
    proxies: [Proxy; 2],
    now: u64,
    random: u64,
    events: Vec<String>,
}

impl Proxy {
    fn new(list: &str) -> Self {
        let rules =
            MemberRules { max_ttl: Ttl::from_millis(TTL_MS).expect("in range"), at_once: true, ..rules(PRIMARIES) };
        let rules = MemberRules { members_memory: Duration::from_secs(20), ..rules };
        Self { state: Membership::new(rules, names(list)).expect("different names"), links: [None; PRIMARIES] }
    }
}

impl Faults {
    fn new(seed: u64) -> Self {
        let servers = std::array::from_fn(|index| Server { pair: MemberKeys::default(), run: 1 + index as u64 });
        let proxies = [Proxy::new("abcd"), Proxy::new("wxyz")];
        Self { servers, proxies, now: 1_000_000, random: seed, events: Vec::new() }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).expect("31 bits") % limit
    }

    /// Lets a random simulated proxy write the marker of a random primary, if a write is due, and then read it back.
    fn probe(&mut self) {
        self.now += 1_000 + self.below(20_000) as u64;
        let (proxy, index) = (self.below(2), self.below(PRIMARIES));
        let (server, proxy) = (&mut self.servers[index], &mut self.proxies[proxy]);
        let node = NodeId::new(index).expect("a small set");
        let (run, moment) = (format!("run{}", server.run), Moment::from_micros(self.now));
        let micros = 1_700_000_000_000_000 + self.now;
        let clock = ClockReading { micros, asked: moment, answered: moment };
        let is_new = proxy.links[index].replace(server.run) != Some(server.run);
        let mut asks = is_new || proxy.state.must_read_record(node);
        if !is_new && let MarkerTask::Write { found, written } = proxy.state.task(node, moment, Epoch(self.now.into()))
        {
            if found == server.pair {
                server.pair = written;
            }
            asks = true;
        }
        let observation = Observation {
            incarnations: server.pair.incarnations.clone(),
            marker: server.pair.marker.clone(),
            record: asks.then(|| server.pair.members.clone()),
            clock,
        };
        let _ = if is_new {
            proxy.state.admitted(node, &run, &observation)
        } else {
            proxy.state.end_batch(node, &run, &observation)
        };
    }

    fn fault(&mut self) {
        let index = self.below(PRIMARIES);
        let event = match self.below(6) {
            0 => {
                self.servers[index].pair = MemberKeys::default();
                "is flushed"
            }
            1 => {
                self.servers[index] = Server { pair: MemberKeys::default(), run: self.now };
                "restarts empty"
            }
            2 => {
                self.servers[index].run = self.now;
                "restarts"
            }
            3 => {
                self.servers[index].pair = self.servers[(index + 1) % PRIMARIES].pair.clone();
                let node = NodeId::new(index).expect("a small set");
                for proxy in self.proxies.iter_mut().filter(|proxy| proxy.links[index].is_some()) {
                    proxy.state.record_loss(node, ServerId::Unknown, QuarantineReason::RoleChanged);
                    proxy.state.lost(node);
                    proxy.links[index] = None;
                }
                "was a replica of its neighbour"
            }
            4 => {
                let proxy = self.below(2);
                self.proxies[proxy].state.lost(NodeId::new(index).expect("a small set"));
                self.proxies[proxy].links[index] = None;
                "cannot be reached for a moment"
            }
            _ => {
                // The first proxy keeps running, and still knows every member's name.
                self.proxies[1] = Proxy::new("wxyz");
                "sees the second proxy restart"
            }
        };
        self.events.push(format!("{}: primary {index} {event}", self.now));
    }

    fn voting(&self) -> [usize; 2] {
        let now = Moment::from_micros(self.now);
        self.proxies.each_ref().map(|proxy| {
            let nodes = (0..PRIMARIES).filter_map(NodeId::new);
            nodes.filter(|node| proxy.state.votes(*node, now).is_ok()).count()
        })
    }

    fn settle(&mut self, seed: u64) {
        for _ in 0..20_000 {
            self.probe();
            if self.voting() == [PRIMARIES; 2] {
                return;
            }
        }
        let pairs: Vec<_> = self.servers.iter().map(|server| (server.run, &server.pair)).collect();
        let names = self.proxies.each_ref().map(|proxy| proxy.state.names());
        panic!("seed {seed}: {:?} vote, by {names:?}: {pairs:#?}\n{}", self.voting(), self.events.join("\n"));
    }
}

#[test]
fn after_faults_every_primary_votes_for_every_proxy() {
    for seed in 0..300 {
        let mut world = Faults::new(seed);
        world.settle(seed);
        if seed % 2 == 1 {
            // Make one member the newcomer of the latest generation.
            let names = world.proxies[0].state.names();
            let [a, b, c, d] = [0, 1, 2, 3].map(|index| names[index].as_str());
            let record = format!("1 2 {a} {b} {c} +{d}");
            world.proxies[0].state.adopt(&members(&record), Moment::from_micros(world.now));
            world.settle(seed);
        }
        for _ in 0..8 {
            world.fault();
            for _ in 0..world.below(60) {
                world.probe();
            }
        }
        world.settle(seed);
    }
}
