//! Draws faults, and what operators do.

use support::Random;

use super::weighted;
use crate::hosts::{FIRST_PROXY, Hosts, MASTERS, NONE, SENTINELS};
use crate::schedule::{Discovery, EVER, Event, How, Ms, Old, Setup};
use crate::server::{Disk, Eviction, Product};

/// Returns an event, and may add others around it.
pub(super) type Trouble = fn(&mut Troubles) -> Event;

/// Returns each trouble with its weight, which is higher if the deployment has a feature that it concerns.
fn all(setup: &Setup) -> [(usize, Trouble); 26] {
    let finds_by = |discovery| usize::from(setup.discovery.contains(&discovery));
    let (names, monitors) = (finds_by(Discovery::Name), finds_by(Discovery::Sentinel) + finds_by(Discovery::Cluster));
    let (disks, evicts) = (usize::from(setup.proxies[0].trust_disk), usize::from(setup.eviction != Eviction::Never));
    [
        (10, |it| Event::Stop(it.members(), it.how(), it.time())),
        (5, |it| Event::Stop(it.proxies(), it.how(), it.time())),
        (4, |it| Event::Freeze(it.proxies(), it.time())),
        (3 * monitors, |it| Event::Stop(it.some(SENTINELS | it.members.standbys()), How::Crash, it.time())),
        (4, |it| Event::Stop(it.proxies, it.how(), it.random.between(5_000, 30_000))),
        (3 + 12 * disks, Troubles::stop_everything),
        (2, Troubles::rolling_restart),
        (6, |it| Event::Isolate(it.one(it.members | it.proxies), 2 * it.time())),
        (3, |it| Event::Cut(it.proxies(), it.members(), it.time())),
        (2 + 8 * monitors, Troubles::partition),
        (2, Troubles::delay),
        (4, Troubles::strike),
        (1, |it| Event::Slow(it.proxies(), it.members(), it.random.pick(&[100, 600, 2_000]), it.time())),
        (1, |it| Event::Throttle(it.random.pick(&[3_000, 20_000]))),
        (2 * names, |it| Event::NameServerDown(it.time())),
        (1, |it| Event::DenyNotices(it.proxies(), it.time())),
        (2, |it| Event::Call(it.members(), "FLUSHALL")),
        (1 + 3 * disks, |it| {
            Event::Call(it.members(), it.random.pick(&["BGSAVE", "BGSAVE", "CONFIG RESETSTAT", "SCRIPT FLUSH"]))
        }),
        (1 + 7 * disks, |it| Event::Call(it.members(), it.random.pick(&it.changes))),
        (1 + 2 * disks, |it| Event::FillDisk(it.members(), it.random.pick(&[20_000, EVER]))),
        (1 + 8 * evicts, |it| Event::FillMemory(it.members(), it.time())),
        (6, |it| Event::Step(it.members(), it.random.pick(&[-3_000, 300, 900, 1_500, 8_000, 20_000, 3_600_000]))),
        (2 + 4 * names, Troubles::failover),
        (3, |it| Event::RaiseMaxTtl(it.random.between(1, 5_000))),
        (2, Troubles::change_members),
        (1, |it| Event::Break(10 * it.random.below(3))),
    ]
}

/// Returns the troubles that are one failure, or one step of an operator's procedure.
fn single() -> [(usize, Trouble); 16] {
    [
        (8, |it| Event::Stop(it.member(), it.how(), it.outage())),
        (2, |it| Event::Call(it.member(), "FLUSHALL")),
        (3, |it| Event::Isolate(it.member(), it.outage())),
        (3, |it| Event::Cut(it.proxies(), it.member(), it.outage())),
        (2, |it| Event::Slow(it.proxies, it.member(), it.random.pick(&[100, 600, 2_000]), it.outage())),
        (1, |it| Event::FillMemory(it.member(), it.outage())),
        (1, |it| Event::RefuseWrites(it.member(), it.outage())),
        (2, |it| Event::Failover(it.member(), it.random.pick(&[Old::Stops, Old::Follows]))),
        (2, |it| Event::Step(it.member(), it.random.pick(&[-3_000, 300, 1_500, 20_000, 3_600_000]))),
        (3, |it| Event::Stop(it.proxy(), it.how(), it.outage())),
        (3, |it| Event::Freeze(it.proxy(), it.outage())),
        (2, |it| Event::Pause(it.proxy(), it.outage())),
        (2, |it| Event::Isolate(it.proxy(), it.outage())),
        (2, |it| Event::Stop(it.member() | it.proxy(), it.how(), it.outage())),
        (1, |it| Event::Isolate(it.member() | it.proxy(), it.outage())),
        (1, |it| Event::RaiseMaxTtl(it.random.between(1, 5_000))),
    ]
}

/// Returns commands that change the servers' settings.
fn changes(setup: &Setup) -> [&'static str; 3] {
    let policy = match setup.eviction {
        Eviction::Never => "CONFIG SET maxmemory-policy allkeys-lru",
        _ => "CONFIG SET maxmemory-policy noeviction",
    };
    match (setup.products[0], setup.disks[0]) {
        (Product::Dragonfly(_), Disk::Periodic) => ["CONFIG SET snapshot_cron ''"; 3],
        (Product::Dragonfly(_), _) => ["CONFIG SET snapshot_cron '* * * * *'"; 3],
        (_, Disk::Log) => [policy, "CONFIG SET appendonly no", "CONFIG SET appendonly no"],
        (_, Disk::Periodic) => [policy, "CONFIG SET appendonly yes", "CONFIG SET save ''"],
        _ => [policy, "CONFIG SET appendonly yes", "CONFIG SET save '5 1'"],
    }
}

/// The requests that a strike aims at.
const TARGETS: &str = "SET SET raise take_over extend release DELEX DELIFEQ accept repair repair repair_read reclaim \
    mark mark SCAN MGET refill_write refill_finish seal SAVE negotiate CLIENT";

pub(super) struct Troubles {
    pub(super) events: Vec<(Ms, Event)>,
    all: Vec<(usize, Trouble)>,
    changes: [&'static str; 3],
    random: Random,
    members: Hosts,
    proxies: Hosts,
    max_ttl: Ms,
    /// The time of the trouble that is being drawn.
    at: Ms,
}

impl Troubles {
    pub(super) fn new(setup: &Setup, mut random: Random) -> Self {
        let (members, proxies) =
            (Hosts::range(0..setup.members), Hosts::range(FIRST_PROXY..FIRST_PROXY + setup.proxies.len()));
        let events =
            setup.late.iter().map(|proxy| (random.between(0, 30_000), Event::Start(Hosts::one(proxy)))).collect();
        Self {
            events,
            all: if setup.is_routine { single().into() } else { all(setup).into() },
            changes: changes(setup),
            random,
            members,
            proxies,
            max_ttl: setup.max_ttl,
            at: 0,
        }
    }

    pub(super) fn draw(&mut self) -> Trouble {
        weighted(&mut self.random, &self.all)
    }

    pub(super) fn add(&mut self, at: Ms, trouble: Trouble) {
        self.at = at;
        let event = trouble(self);
        self.later(0, event);
    }

    fn later(&mut self, delay: Ms, event: Event) {
        self.events.push((self.at + delay, event));
    }

    fn one(&mut self, hosts: Hosts) -> Hosts {
        hosts.iter().skip(self.random.below(hosts.count().max(1))).take(1).collect()
    }

    /// Returns one, all but one, or all.
    fn some(&mut self, hosts: Hosts) -> Hosts {
        let one = self.one(hosts);
        self.random.pick(&[one, hosts, if one == hosts { one } else { hosts & !one }])
    }

    fn member(&mut self) -> Hosts {
        self.one(self.members)
    }

    fn proxy(&mut self) -> Hosts {
        self.one(self.proxies)
    }

    fn members(&mut self) -> Hosts {
        self.some(self.members)
    }

    fn proxies(&mut self) -> Hosts {
        self.some(self.proxies)
    }

    fn how(&mut self) -> How {
        weighted(&mut self.random, &[(4, How::Clean), (2, How::Crash), (1, How::PowerLoss), (2, How::Wipe)])
    }

    /// Returns a time near one on which the rules depend.
    fn time(&mut self) -> Ms {
        let bounds = [100, 500, 500, 1_000, 1_000, 2_000, 5_000, 10_000, 15_000, self.max_ttl / 3, self.max_ttl];
        self.random.pick(&bounds) * self.random.between(50, 130) / 100
    }

    /// Like `time`, but a routine world's heavy load is too costly to simulate for a whole ttl every time.
    fn outage(&mut self) -> Ms {
        weighted(&mut self.random, &[(4, 400), (4, 1_500), (6, 4_000), (1, 15_000)]) * self.random.between(50, 130)
            / 100
    }

    /// Everything stops in any order and with gaps, and starts again likewise.
    fn stop_everything(&mut self) -> Event {
        let hosts = self.members | self.random.pick(&[self.proxies, self.proxies, NONE]);
        let (gap, usual) = (self.random.pick(&[0, 500, 2_000, 2_000]), self.how());
        let (back, spread) = (gap + self.random.between(100, 2_000), self.random.pick(&[0, 0, 2_000]));
        for host in hosts.iter() {
            let (stops, how) = (self.random.between(0, gap), if self.random.percent(25) { self.how() } else { usual });
            let down = back + self.random.between(0, spread) - stops;
            self.later(stops, Event::Stop(Hosts::one(host), how, down));
        }
        self.at += back + spread;
        Event::Start(hosts)
    }

    fn rolling_restart(&mut self) -> Event {
        let (hosts, how, gap) =
            (self.random.pick(&[self.members, self.members, self.proxies]), self.how(), self.time());
        for host in hosts.iter() {
            self.later(0, Event::Stop(Hosts::one(host), how, 300));
            self.at += 300 + gap;
        }
        Event::Start(hosts)
    }

    /// A site is cut off.
    fn partition(&mut self) -> Event {
        let others = if self.random.percent(50) { NONE } else { self.some(SENTINELS) | self.members().standbys() };
        Event::Isolate(
            self.one(self.proxies) | self.members() | others,
            if self.random.percent(50) { EVER } else { self.time() },
        )
    }

    fn delay(&mut self) -> Event {
        let (proxies, members, time) = (self.proxies(), self.members(), self.time());
        if self.random.percent(40) {
            let delay = self.random.between(0, time);
            self.later(delay, Event::Reset(proxies, members));
        }
        match self.random.below(4) {
            0 => Event::Clog(proxies, members, time),
            1 => Event::Hold(members, proxies, time),
            _ => Event::Hold(proxies, members, time),
        }
    }

    /// Holds up one chosen request while other things happen, as in probabilistic concurrency testing (Burckhardt et
    /// al., ASPLOS 2010). So the one write of a repair is delayed as often as one of a thousand renewals.
    fn strike(&mut self) -> Event {
        let target = self.random.pick(&TARGETS.split(' ').collect::<Vec<_>>());
        let meanwhile = match self.random.below(4) {
            0 => vec![],
            1 => vec![self.delay()],
            _ => vec![self.draw()(self)],
        };
        Event::Before(target, self.members(), self.time(), meanwhile)
    }

    /// Open connections may stay with the previous server, and some proxies may be led back to it.
    fn failover(&mut self) -> Event {
        let (members, proxies, time) = (self.members(), self.one(self.proxies), self.time());
        match self.random.below(4) {
            0 => self.later(1, Event::Misroute(proxies, members, time)),
            1 | 2 => self.later(time, Event::Reset(proxies, members.standbys())),
            _ => {}
        }
        Event::Failover(members, self.random.pick(&[Old::Stops, Old::Follows, Old::LivesOn, Old::LivesOn]))
    }

    /// Adds a member, removes one, or does both.
    pub(super) fn change_members(&mut self) -> Event {
        let added = self.one(MASTERS & !self.members);
        let removed = if self.members.count() > 2 { self.one(self.members) } else { NONE };
        self.members =
            self.random.pick(&[self.members | added, self.members & !removed, (self.members | added) & !removed]);
        Event::ChangeMembers(self.members, self.proxies())
    }
}
