//! Applications whose locks are moving from an upstream to whole proxies, while those start, stop and change their patterns.
//!
//! At most one member fails, since one Redis has nothing like the loss of a quorum.

use support::Random;

use super::weighted;
use crate::clients::{Library, Route, Worker};
use crate::hosts::{Hosts, MEMBERS, U};
use crate::schedule::{Event, How, Ms, Old, Schedule, Setup};
use crate::server::{Disk, Product};
use crate::world::{Front, Settings};

const FIRST: &[&str] = &["lock:*"];
const SECOND: &[&str] = &["task:*"];
const BOTH: &[&str] = &["lock:*", "task:*"];
/// The ttl of Redisson's locks.
const WATCHDOG_TTL: Ms = 30_000;

type Events = Vec<(Ms, Event)>;

pub(super) fn schedule(seed: u64, random: &mut Random) -> Schedule {
    let usual = Front { adopt: FIRST, shares_connections: random.percent(30), ..Front::default() };
    let (count, differ) = (random.pick(&[1, 2, 2, 3]), random.percent(30));
    let front = |number| if differ && number > 0 { other_front(usual, random) } else { usual };
    let fronts: Vec<_> = (0..count).map(front).collect();

    let setup = Setup {
        seed,
        proxies: fronts.iter().map(|front| Settings { front: Some(*front), ..Settings::default() }).collect(),
        products: [random.pick(&[Product::Redis7, Product::Valkey9, Product::Dragonfly(4)]); MEMBERS],
        upstream_disk: Some(random.pick(&[Disk::Unused, Disk::Log])),
        round_trip: random.pick(&[(1, 1), (1, 4), (2, 20)]),
        jitter: random.pick(&[0, 1, 4]),
        ..Setup::default()
    };

    let span = random.pick(&[20_000, 40_000, 70_000, 70_000]);
    let mut events = Events::new();
    for _ in 0..random.pick(&[0, 1, 1, 2, 3]) {
        events.push((random.between(1_000, span / 3), upstream_fault(&fronts, random)));
    }

    // Rivals that have met before have left traces, such as a pattern's mark. Others first meet during a fault.
    let meeting = events.first().filter(|_| random.percent(50)).map_or(0, |(at, _)| *at);
    events.extend(workers(&fronts, meeting, span, random));
    for _ in 0..random.pick(&[0, 1, 1, 2, 4]) {
        events.extend(proxy_event(&fronts, random.between(1_000, span), random));
    }
    if random.percent(25) {
        events.push((random.between(1_000, span), member_fault(random)));
    }

    if !differ && random.percent(30) {
        finish_the_move(&mut events, &fronts, span, random);
    }

    events.sort_by_key(|(at, _)| *at);
    Schedule { setup, events, length: span }
}

/// Turns the shadows off, proxy by proxy. As that step requires, all locks of the pattern go through the proxies, and can be adopted.
fn finish_the_move(events: &mut Events, fronts: &[Front], span: Ms, random: &mut Random) {
    events.retain(|(_, event)| !matches!(event, Event::Reconfigure(..)));
    for (_, event) in events.iter_mut() {
        let Event::RunWorker(worker) = event else { continue };
        worker.database = 0;
        if worker.route == Route::Upstream {
            worker.route = Route::AnyProxy;
        }
        if worker.library == Library::SetThenExpire {
            worker.library = Library::Set;
        }
    }

    let mut at = random.between(0, span / 3);
    for (number, front) in fronts.iter().enumerate() {
        let proxy = Hosts::proxy(number);
        events.push((at, Event::Reconfigure(proxy, Front { lacks_shadows: true, ..*front })));
        events.push((at, Event::Stop(proxy, How::Clean, 300)));
        at += random.pick(&[1_000, 5_000]);
    }
}

/// A proxy of another application, or of another stage of the move.
fn other_front(usual: Front, random: &mut Random) -> Front {
    random.pick(&[
        Front { adopt: &[], ..usual },
        Front { adopt: &[], adopt_pending: FIRST, ..usual },
        Front { adopt: SECOND, ..usual },
        Front { adopt: BOTH, ..usual },
        Front { adopt: SECOND, upstream: 1, ..usual },
        usual,
    ])
}

/// A few groups, each of which competes for one lock. One worker of each starts before the `meeting`, and the others after it.
fn workers(fronts: &[Front], meeting: Ms, span: Ms, random: &mut Random) -> Events {
    let libraries = [(4, Library::Set), (3, Library::Redisson), (1, Library::SetThenExpire), (2, Library::Native)];
    let (mut events, have_all_moved) = (Vec::new(), random.percent(35));
    let database = random.pick(&[0, 0, 3]);
    for group in 0..random.pick(&[1, 2, 4, 6]) {
        let (library, upstream) = (weighted(random, &libraries), random.pick(fronts).upstream);
        let prefix = match library {
            Library::Native => "job:",
            _ if upstream == 1 || random.percent(15) => "task:",
            _ => "lock:",
        };
        let ttl = if library == Library::Redisson { WATCHDOG_TTL } else { random.pick(&[3_000, 10_000, 30_000]) };
        let common = Worker { upstream, prefix, lock: 10 * group, library, ttl, repeats: 1_000, ..Worker::default() };
        let common = Worker { database: if random.percent(10) { 5 } else { database }, ..common };

        let hold = random.pick(&[(0, 300), (0, 5_000), (0, span), (span, span)]);
        for number in 0..random.pick(&[1, 2, 2, 3]) {
            let is_direct = !have_all_moved && library != Library::Native && random.percent(35);
            let moved = [Route::Proxy(random.below(fronts.len())), Route::AnyProxy];
            let worker = Worker {
                seed: events.len() as u64,
                route: if is_direct { Route::Upstream } else { random.pick(&moved) },
                user: weighted(random, &[(6, None), (3, Some("app")), (1, Some("guest"))]),
                hold,
                pause: (0, random.pick(&[300, 1_500])),
                ..common
            };
            let distance = random.between(0, 1_000);
            events.push((
                if number == 0 { meeting.saturating_sub(distance) } else { meeting + distance },
                Event::RunWorker(worker),
            ));
        }
    }
    events
}

fn upstream_fault(fronts: &[Front], random: &mut Random) -> Event {
    let (lasts, proxy) = (random.pick(&[300, 1_500, 5_000, 35_000]), Hosts::proxy(random.below(fronts.len())));
    match random.below(10) {
        0 | 1 => Event::Freeze(U, lasts),
        2 => Event::Stop(U, random.pick(&[How::Clean, How::Crash]), lasts),
        3 => Event::Failover(U, random.pick(&[Old::Stops, Old::Follows])),
        4 => Event::Isolate(U, lasts),
        5 => Event::Cut(proxy, U, lasts),
        6 => Event::Reset(proxy, U),
        7 => Event::FillClients(U, lasts),
        _ => Event::FillMemory(U, random.pick(&[lasts, 35_000])),
    }
}

fn proxy_event(fronts: &[Front], at: Ms, random: &mut Random) -> Events {
    let number = random.below(fronts.len());
    let (proxy, lasts) = (Hosts::proxy(number), random.pick(&[0, 300, 3_000]));
    let restart = (at, Event::Stop(proxy, How::Clean, lasts));
    match random.below(8) {
        0..=2 => vec![restart],
        3 | 4 => vec![(at, Event::Reconfigure(proxy, other_front(fronts[0], random))), restart],
        5 => vec![(at, Event::Stop(proxy, How::Crash, lasts))],
        6 => vec![(at, Event::Freeze(proxy, lasts + 500))],
        _ => vec![(at, Event::Isolate(proxy, lasts + 500))],
    }
}

fn member_fault(random: &mut Random) -> Event {
    let (member, lasts) = (Hosts::one(random.below(3)), random.pick(&[300, 3_000, 20_000]));
    if random.percent(50) { Event::Stop(member, How::Crash, lasts) } else { Event::Isolate(member, lasts) }
}
