//! Tests the congestion window against a simulated primary that executes operations serially, at a known cost each.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use proptest::prelude::*;

use super::*;

const SECOND: u64 = 1_000_000;

/// The load that one simulated proxy puts on a primary, and its network conditions. All times are in microseconds.
#[derive(Clone, Copy)]
struct Load {
    /// The network round-trip time to the primary, without queueing, in microseconds.
    path_rtt: u64,
    /// Number of closed-loop clients: each sends its next request as soon as it has a reply.
    clients: usize,
    from: u64,
    /// How long the simulated proxy takes to read a reply that has arrived, in microseconds.
    late: u64,
    /// Whether the simulated batches report the primary's clock, so that one-way delay is measured instead of RTT.
    has_clock: bool,
    /// Maps the simulated time to how far the primary's clock has drifted from the proxy's, both in microseconds.
    drift: fn(u64) -> i64,
    /// Until this simulated time, in microseconds, only one of the proxy's clients sends requests.
    quiet_until: u64,
}

/// A proxy's completed operations and longest RTT, for each second.
struct Served {
    operations: Vec<usize>,
    longest: Vec<u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Ask(usize),
    /// A batch reaches the primary: proxy, number of operations, time of the write, operations in flight at that time.
    Arrival(usize, usize, u64, usize),
    /// The proxy reads a batch's replies: proxy, number of operations, time of the write, operations in flight at that
    /// time, and the primary's clock reading.
    Answer(usize, usize, u64, usize, u64),
}

/// Simulates `proxies` that share one primary for `seconds`, with an operation timeout of 500 ms, and returns each
/// proxy's throughput and latency. `cost` is the service time of an operation and `detour` is extra network delay per
/// round trip; both are functions of time, in microseconds.
fn serve(proxies: &[Load], seconds: usize, cost: impl Fn(u64) -> u64, detour: impl Fn(u64) -> u64) -> Vec<Served> {
    serve_within(Duration::from_millis(500), proxies, seconds, cost, detour)
}

/// Simulates `proxies` that share one primary, as `serve` does, but with the given operation timeout.
fn serve_within(
    timeout: Duration,
    proxies: &[Load],
    seconds: usize,
    cost: impl Fn(u64) -> u64,
    detour: impl Fn(u64) -> u64,
) -> Vec<Served> {
    let start = Instant::now();
    let at = |micros: u64| start + Duration::from_micros(micros);
    let mut windows: Vec<_> = proxies.iter().map(|load| (Window::new(65_536, at(load.from)), 0)).collect();
    let served = || Served { operations: vec![0; seconds], longest: vec![0; seconds] };
    let mut all: Vec<Served> = proxies.iter().map(|_| served()).collect();
    let mut events: BinaryHeap<_> =
        proxies.iter().enumerate().map(|(of, load)| Reverse((load.from, Event::Ask(of)))).collect();
    let (mut idle_from, mut arrived, mut answered) = (0, vec![0; proxies.len()], vec![0; proxies.len()]);
    while let Some(Reverse((now, event))) = events.pop() {
        let Some(second) = usize::try_from(now / SECOND).ok().filter(|second| *second < seconds) else { break };
        match event {
            Event::Ask(of) => {
                let (window, unanswered) = &mut windows[of];
                let one_way = u64::midpoint(proxies[of].path_rtt, detour(now));
                if now == proxies[of].from {
                    // The link's first probe.
                    events.push(Reverse((now + one_way, Event::Arrival(of, 0, now, 0))));
                    continue;
                }
                window.record_timeout(timeout);
                let clients = if now < proxies[of].quiet_until { 1 } else { proxies[of].clients };
                loop {
                    let written = window.allowed(clients - *unanswered, *unanswered, at(now));
                    if written == 0 {
                        break;
                    }
                    *unanswered += written;
                    // A connection delivers in order.
                    arrived[of] = arrived[of].max(now + one_way);
                    events.push(Reverse((arrived[of], Event::Arrival(of, written, now, *unanswered))));
                }
            }
            Event::Arrival(of, count, written, in_flight) => {
                idle_from = idle_from.max(now) + 20 + cost(now) * count as u64;
                answered[of] = answered[of].max(idle_from + u64::midpoint(proxies[of].path_rtt, detour(now)));
                let read = answered[of] + proxies[of].late;
                events.push(Reverse((read, Event::Answer(of, count, written, in_flight, idle_from))));
            }
            Event::Answer(of, count, written, in_flight, clock) => {
                let (window, unanswered) = &mut windows[of];
                *unanswered -= count;
                let delay = i64::try_from(7_000 + clock - written).expect("small");
                let one_way_delay = proxies[of].has_clock.then(|| delay + (proxies[of].drift)(clock));
                window.answered(Answered { written: at(written), in_flight, one_way_delay }, at(now));
                window.clock(1_700_000_000 * SECOND + now, at(now));
                let served = &mut all[of];
                served.operations[second] += count;
                served.longest[second] = served.longest[second].max(now - written);
                events.push(Reverse((now, Event::Ask(of))));
            }
        }
    }
    all
}

/// Returns the load of a proxy with this many clients and a short network round trip to the primary.
fn near(clients: usize) -> Load {
    Load { path_rtt: 100, clients, from: 0, late: 0, has_clock: true, drift: |_| 0, quiet_until: 0 }
}

fn same(value: u64) -> impl Fn(u64) -> u64 {
    move |_| value
}

#[test]
fn a_primary_is_kept_busy_and_answers_quickly() {
    // Between 1,000 and 100,000 operations a second.
    for (cost, has_clock) in [10, 20, 100, 400, 1_000].into_iter().flat_map(|cost| [(cost, true), (cost, false)]) {
        let proxy = Load { has_clock, ..near(3_000) };
        let [served] = &serve(&[proxy], 6, same(cost), same(0))[..] else { panic!("one proxy") };
        let best = usize::try_from(SECOND / cost).expect("few");
        assert!(served.operations[1..].iter().all(|count| *count > best * 9 / 10), "{cost}: {:?}", served.operations);
        assert!(served.longest[1..].iter().all(|micros| *micros < 50_000 + 60 * cost), "{cost}: {:?}", served.longest);
    }
}

#[test]
fn short_timeouts_keep_the_queue_short() {
    // A tenth of a ttl of 40 ms.
    let timeout = Duration::from_millis(4);
    for cost in [20, 100, 400] {
        let [served] = &serve_within(timeout, &[near(3_000)], 6, same(cost), same(0))[..] else { panic!("one proxy") };
        let best = usize::try_from(SECOND / cost).expect("few");
        assert!(served.operations[1..].iter().all(|count| *count > best * 8 / 10), "{cost}: {:?}", served.operations);
        assert!(served.longest[1..].iter().all(|micros| *micros < 6_000), "{cost}: {:?}", served.longest);
    }
}

#[test]
fn few_clients_are_never_throttled() {
    for clients in [1, 4, 64] {
        let [served] = &serve(&[near(clients)], 4, same(10), same(0))[..] else { panic!("one proxy") };
        let alone = 100 + 20 + 10 * clients as u64;
        assert!(served.longest.iter().all(|micros| *micros <= alone), "{clients}: {:?}", served.longest);
    }
}

#[test]
fn a_distant_primary_is_kept_busy() {
    let [served] = &serve(&[Load { path_rtt: 80_000, ..near(30_000) }], 40, same(20), same(0))[..] else {
        panic!("one proxy")
    };
    assert!(served.operations[3..].iter().all(|count| *count > 40_000), "{:?}", served.operations);
    assert!(served.longest[3..].iter().all(|micros| *micros < 200_000), "{:?}", served.longest);
}

#[test]
fn proxies_on_one_primary_share_it() {
    for (count, cost) in [(3, 400), (3, 20), (10, 100)] {
        let served = serve(&vec![near(3_000); count], 12, same(cost), same(0));
        let fair = usize::try_from(SECOND / cost).expect("few") / count;
        for served in &served {
            let sum: usize = served.operations[4..].iter().sum();
            assert!(sum > fair * 8 / 3, "{count} proxies, {cost}: {:?}", served.operations);
            assert!(
                served.longest[2..].iter().all(|micros| *micros < 150_000),
                "{count}, {cost}: {:?}",
                served.longest
            );
        }
    }
}

#[test]
fn proxy_joining_under_load_causes_no_starvation() {
    let later = Load { from: 2_300_000, ..near(3_000) };
    let served = serve(&[near(3_000), later], 12, same(20), same(0));
    for served in &served {
        assert!(
            served.operations[4..].chunks(2).all(|two| two.iter().sum::<usize>() > 5_000),
            "{:?}",
            served.operations
        );
    }
}

#[test]
fn window_adapts_to_a_changed_path_rtt() {
    for (before, after) in [(0, 5_000), (0, 60_000), (60_000, 0)] {
        let detour = |now| if now < 3_400_000 { before } else { after };
        let [served] = &serve(&[near(6_000)], 24, same(20), detour)[..] else { panic!("one proxy") };
        assert!(served.operations[20..].iter().all(|count| *count > 40_000), "{after}: {:?}", served.operations);
    }
}

#[test]
fn throughput_recovers_after_a_primary_stalls() {
    let cost = |now| if (3_500_000..3_502_000).contains(&now) { 15_000 } else { 20 };
    let [served] = &serve(&[near(3_000)], 10, cost, same(0))[..] else { panic!("one proxy") };
    assert!(served.operations[3..6].iter().any(|count| *count < 30_000), "{:?}", served.operations);
    assert!(served.operations[8..].iter().all(|count| *count > 45_000), "{:?}", served.operations);
}

#[test]
fn random_jitter_costs_little_throughput() {
    // Each batch takes up to 20 ms longer, whatever its size, as on an overloaded machine.
    let late = |now: u64| now.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    let [served] = &serve(&[near(3_000)], 10, same(100), |now| late(now) % 20_000)[..] else { panic!("one proxy") };
    assert!(served.operations[2..].iter().all(|count| *count > 5_000), "{:?}", served.operations);
}

#[test]
fn late_reads_are_not_mistaken_for_a_slow_primary() {
    // With a read delay of 100 ms, each client can get at most ten replies a second.
    let proxy = Load { late: 100_000, ..near(3_000) };
    let [served] = &serve(&[proxy], 10, same(10), same(0))[..] else { panic!("one proxy") };
    assert!(served.operations[3..].iter().all(|count| *count > 22_000), "{:?}", served.operations);
}

/// The primary's clock shows no queue, but each operation in flight delays all replies.
#[test]
fn delay_that_grows_with_the_window_stays_bounded() {
    for (timeout_ms, ceiling_ms, cost) in [(100, 40, 20), (500, 42, 20), (500, 42, 150), (6_000, 250, 900)] {
        let (ceiling, cost) = (Duration::from_millis(ceiling_ms), Duration::from_micros(cost));
        let (mut now, path) = (Instant::now(), Duration::from_micros(100));
        let mut window = Window::new(65_536, now);
        window.record_timeout(Duration::from_millis(timeout_ms));
        window.answered(Answered { written: now, in_flight: 0, one_way_delay: Some(0) }, now + path);
        for _ in 0..100 {
            let (written, mut in_flight) = (now + path, 0);
            while let count @ 1.. = window.allowed(100_000, in_flight, written) {
                in_flight += count;
            }
            let took = cost * u32::try_from(in_flight).expect("few");
            // Slow start can double the window once more.
            assert!(took <= ceiling * 21 / 10, "{cost:?}: {in_flight} operations in flight");
            now = written + path + took;
            window.answered(Answered { written, in_flight, one_way_delay: Some(0) }, now);
        }
        assert!(cost * u32::try_from(window.size()).expect("few") > ceiling / 2, "{cost:?}: {window:?}");
    }
}

#[test]
fn window_shrinks_when_the_primary_slows_down() {
    let cost = |now| if (3_400_000..6_000_000).contains(&now) { 400 } else { 20 };
    let [served] = &serve(&[near(3_000)], 10, cost, same(0))[..] else { panic!("one proxy") };
    assert!(served.longest[5] < 200_000, "{:?}", served.longest);
    assert!(served.operations[7..].iter().all(|count| *count > 45_000), "{:?}", served.operations);
}

/// Returns how many microseconds a clock is ahead at the time `now`, if it runs 1% fast for the first ten seconds and
/// correctly afterwards.
fn early_gain(now: u64) -> i64 {
    i64::try_from(now.min(10 * SECOND) / 100).expect("small")
}

#[test]
fn clock_drift_before_a_burst_changes_nothing() {
    for (path_rtt, cost) in [(100, 20), (100, 400), (40_000, 20), (40_000, 400)] {
        let burst = |drift| {
            let proxy = Load { path_rtt, drift, quiet_until: 10 * SECOND + 100_000, ..near(3_000) };
            let served = serve(&[proxy], 12, same(cost), same(0)).remove(0);
            (served.operations[10..].iter().sum::<usize>(), served.longest[10].max(served.longest[11]))
        };
        let (operations, longest) = burst(|_| 0);
        for drifted in [burst(early_gain), burst(|now| -early_gain(now))] {
            let is_same = drifted.0 > operations * 9 / 10 && drifted.1 < longest * 11 / 10;
            assert!(is_same, "{path_rtt}, {cost}: {drifted:?} instead of {:?}", (operations, longest));
        }
    }
}

#[test]
fn late_answers_to_a_quiet_link_leave_room_for_a_burst() {
    let mut now = Instant::now();
    let mut window = Window::new(65_536, now);
    for took in [1, 100, 100, 1, 100, 100, 100].map(Duration::from_millis) {
        window.answered(Answered { written: now, in_flight: 1, one_way_delay: None }, now + took);
        now += took;
    }
    assert_eq!(window.size(), INITIAL_WINDOW);
}

/// Another client, such as a refill, keeps the primary busy for a second. A crowd of a hundred arrives meanwhile.
#[test]
fn a_distant_crowd_is_served_beside_a_foreign_queue() {
    let crowd = Load { path_rtt: 60_000, quiet_until: 2_100_000, ..near(100) };
    let queue = |now| if (2_100_000..4 * SECOND).contains(&now) { 50_000 } else { 0 };
    let served = serve(&[crowd], 4, same(20), queue).remove(0);
    // Without a window, each client would get nine replies a second.
    assert!(served.operations[3] > 700, "{:?}", served.operations);
}

#[test]
fn clock_drift_under_load_leaves_the_primary_busy() {
    for path_rtt in [100, 40_000] {
        for drift in [early_gain, |now| -early_gain(now)] {
            let served = serve(&[Load { path_rtt, drift, ..near(6_000) }], 10, same(20), same(0)).remove(0);
            assert!(served.operations[3..].iter().all(|count| *count > 40_000), "{path_rtt}: {:?}", served.operations);
            assert!(
                served.longest[3..].iter().all(|micros| *micros < path_rtt + 100_000),
                "{path_rtt}: {:?}",
                served.longest
            );
        }
    }
}

proptest! {
    #[test]
    fn window_always_allows_progress_and_stays_in_bounds(
        max_size in 1_usize..2_000,
        steps in prop::collection::vec((0_u64..3_000_000, 0_usize..3_000, 0_u64..5_000_000), 1..200),
    ) {
        let mut now = Instant::now();
        let mut window = Window::new(max_size, now);
        for (passed, count, took) in steps {
            let written = now;
            prop_assert!(window.allowed(count, 0, now) >= count.min(1), "an idle link must be able to write");
            let allowed = window.allowed(count, count, now);
            prop_assert!(allowed == 0 || count + allowed <= window.size());
            prop_assert!((MIN_WINDOW.min(max_size)..=max_size).contains(&window.size()));
            now += Duration::from_micros(took);
            window.answered(Answered { written, in_flight: count, one_way_delay: None }, now);
            window.clock(passed, now);
            now += Duration::from_micros(passed);
        }
    }

    #[test]
    fn a_window_does_not_shrink_while_answers_are_quick(steps in prop::collection::vec((0_usize..3_000, 0_u64..1_900), 1..200)) {
        let mut now = Instant::now();
        let mut window = Window::new(65_536, now);
        let first = Answered { written: now, in_flight: 0, one_way_delay: None };
        window.answered(first, now + Duration::from_micros(100));
        for (count, took) in steps {
            let (before, written) = (window.size(), now);
            window.allowed(count, 0, now);
            now += Duration::from_micros(took);
            window.answered(Answered { written, in_flight: count, one_way_delay: None }, now);
            prop_assert!(window.size() >= before);
        }
    }
}
