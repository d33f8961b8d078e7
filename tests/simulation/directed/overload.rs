//! When clients request more than the primaries can serve, latency rises, but throughput stays and no held lock is lost.

use super::{ONCE, SESSION, play};
use crate::canaries::Canary;
use crate::clients::{Client, Kind, Renewal};
use crate::hosts::{ABC, C, PROXIES};
use crate::oracles::{Reply, Request};
use crate::schedule::Event::{self, Cut, Run, Slow, Throttle};
use crate::schedule::{EVER, Ms, Schedule};
use crate::server::Product;
use crate::world::World;

/// When the closed loop begins, and when the open loop follows it.
const START: Ms = 100;
const WARM: Ms = START + 2_000;
const HOLDERS: usize = 12;
const LAST: usize = 900_000;
const PLAIN: Client = Client { ttl: 30_000, ..ONCE };

/// The primaries run 3,000 commands a second. Half of the holders need several renewals a second.
fn throttled(proxies: usize, length: Ms, load: impl IntoIterator<Item = (Ms, Event)>) -> Schedule {
    let holder =
        |lock: usize| (0, Run(Client { lock, proxy: lock % proxies, ttl: [600, 10_000][lock % 2], ..SESSION }));
    let schedule = Schedule::new(length, [(0, Throttle(3_000))]).and((0..HOLDERS).map(holder)).and(load);
    schedule.with_proxies(proxies).with(|it| it.round_trip = (1, 1))
}

/// Returns the client with this number, who has locks of its own unless it is a reader.
fn nth(client: Client, proxies: usize, number: usize) -> Client {
    let lock = HOLDERS + if client.kind == Kind::Shared { 0 } else { 3 * number };
    Client { lock, proxy: number % proxies, owner: client.owner.and(Some(number)), ..client }
}

/// Returns the number of locks that were granted and then released in the second after `from`.
fn granted(world: &World, from: Ms) -> usize {
    let from = world.began + from;
    world
        .ledger
        .grants
        .iter()
        .filter(|it| !it.is_lost && it.ended.is_some_and(|at| (from..from + 1_000).contains(&at)))
        .count()
}

/// Enough clients in a closed loop to saturate the primaries, who take this many locks together.
fn closed_loop(client: Client, proxies: usize, locks: usize) -> impl Iterator<Item = (Ms, Event)> {
    // A semaphore that was just used skips the read of its permits, which those of the open loop cannot.
    let client = Client { repeats: locks / 60, stride: if client.kind == Kind::Permit { 180 } else { 0 }, ..client };
    (100_000..100_060).map(move |number| (START, Run(nth(client, proxies, number))))
}

/// Returns the most grants a second.
fn peak(client: Client, proxies: usize) -> usize {
    granted(&play(&throttled(proxies, WARM, closed_loop(client, proxies, usize::MAX))), WARM - 1_000)
}

/// After a closed loop, clients arrive at a multiple of the `peak` rate, whether or not earlier ones have been served.
/// Afterwards one more takes 20 locks.
fn open_loop(client: Client, proxies: usize, (times, peak): (usize, usize), seconds: usize) -> Schedule {
    let arrival = |number: usize| WARM + (number * 1_000 / (times * peak)) as Ms;
    let (count, last) = (times * peak * seconds, Client { repeats: 19, lock: LAST, ..PLAIN });
    let (load, after) = (
        (0..count).map(|number| (arrival(number), Run(nth(client, proxies, number)))),
        arrival(count) + client.wait + 1_500,
    );
    throttled(proxies, after + 500, closed_loop(client, proxies, 2 * peak - 120)).and(load).and([(after, Run(last))])
}

fn busy_refusals(world: &World) -> u64 {
    world.processes.iter().map(|process| process.counters.busy_refused.value()).sum()
}

/// Throughput stays at 80 % of the peak. Semaphores with a ttl of 300 ms on three proxies reach less in the first
/// second: each of their two round trips must fit into a timeout of 30 ms.
fn assert_served(client: Client, proxies: usize, times: usize, seconds: usize) {
    let peak = peak(client, proxies);
    let world = play(&open_loop(client, proxies, (times, peak), seconds));
    let rates: Vec<usize> = (0..seconds as Ms).map(|second| granted(&world, WARM + 1_000 * second)).collect();
    let (case, percent) = (
        format!("{} on {proxies}", Run(client)),
        if (client.kind, client.ttl, proxies) == (Kind::Permit, 300, 3) { 70 } else { 80 },
    );
    assert!(rates.iter().all(|rate| rate * 100 >= peak * percent), "{case}: {rates:?} of {peak}");
    assert!(
        busy_refusals(&world) > 0 && world.ledger.grants[..HOLDERS].iter().all(|it| it.released.is_some()),
        "{case}"
    );
    let is_prompt = |it: &&Request| it.client.lock == LAST && it.is_granted() && it.answered - it.asked < 10;
    assert_eq!(world.requests().filter(is_prompt).count(), 20, "{case}: after the load");
}

#[test]
fn tenfold_load_keeps_throughput_and_held_locks() {
    for (times, proxies) in [(2, 1), (2, 3), (10, 1), (10, 3)] {
        assert_served(PLAIN, proxies, times, 3);
    }
}

#[test]
fn every_kind_of_lock_is_served_under_load() {
    let options = [
        Client { owner: Some(0), ..ONCE },
        Client { renewal: Renewal::Session, ..ONCE },
        Client { wait: 1_000, ..ONCE },
        Client { more_locks: 2, ..ONCE },
    ];
    for client in [Kind::Plain, Kind::Fenced, Kind::Shared, Kind::Permit]
        .map(|kind| Client { kind, ..ONCE })
        .into_iter()
        .chain(options)
    {
        for (ttl, proxies) in [(30_000, 1), (30_000, 3), (300, 1), (300, 3)] {
            assert_served(Client { ttl, ..client }, proxies, 5, 2);
        }
    }
}

#[test]
fn a_client_that_retries_without_a_pause_is_rejected_once_per_timeout() {
    let eager = Client { repeats: usize::MAX, ..PLAIN };
    let world = play(&throttled(1, START + 1_500, (0..2_000).map(|number| (START, Run(nth(eager, 1, number))))));
    assert!(busy_refusals(&world) > 2_000 && world.lost() == 0);
    for pair in world.ledger.locks.values().flat_map(|lock| lock.requests.windows(2)) {
        let [first, second] = [0, 1].map(|it| &world.ledger.requests[pair[it]]);
        if let (Reply::Error(_), Reply::Error(_)) = (&first.reply, &second.reply) {
            assert!(second.answered >= first.answered + 500, "{first:?}, {second:?}");
        }
    }
}

/// A repair costs its target twice as much as the others. If it fell behind, its copies would miss their renewals.
#[test]
fn a_busy_member_that_lacks_every_lock_gets_each_once() {
    const LOCKS: usize = 3_000;

    let holder = Client { ttl: 15_000, hold: (60_000, 60_000), ..SESSION };
    let holders = (0..LOCKS).map(|lock| (3_000 + (5_000 * lock / LOCKS) as Ms, Run(Client { lock, ..holder })));
    let world = play(&Schedule::new(75_000, [(0, Throttle(2_000)), (0, Cut(PROXIES, C, 8_000))]).and(holders));

    assert_eq!((world.held(), world.counted("repair")), (LOCKS, LOCKS as u64));
}

/// If the congestion window sees no queueing delay, its ceiling on the round trip still limits it. But if requests time
/// out below that ceiling, the primaries spend their time on those (congestion collapse).
#[test]
fn throughput_needs_the_window_or_its_ceiling() {
    let peak = peak(PLAIN, 1);
    let [usual, hasty] = [500, 20].map(|timeout| {
        let schedule = open_loop(PLAIN, 1, (5, peak), 3).with_settings(|it| it.node_timeout = timeout);
        granted(&Canary::QueueHiddenFromTheWindow.run(&schedule), WARM + 2_000)
    });
    assert!(usual * 2 >= peak && hasty * 10 < peak, "{usual} and {hasty} of {peak}");
}

/// Clients that arrive at this interval for three seconds, and lock on three Dragonflies.
fn arrivals_at_dragonflies(interval: usize) -> Schedule {
    let arrivals = (0..3_000).step_by(interval).enumerate().map(|(lock, at)| (at, Run(Client { lock, ..PLAIN })));
    Schedule::new(5_000, arrivals).with_proxies(1).with(|it| it.products.fill(Product::Dragonfly(1)))
}

/// A Dragonfly on a busy machine finishes 33 batches a second.
#[test]
fn slow_barriers_make_batches_larger_and_fail_no_request() {
    assert_eq!(play(&arrivals_at_dragonflies(5).with(|it| it.barrier_time = 15)).held(), 600);
}

#[test]
fn a_longer_path_to_dragonflies_fails_no_request() {
    assert_eq!(play(&arrivals_at_dragonflies(25).and([(500, Slow(PROXIES, ABC, 300, EVER))])).held(), 120);
}
