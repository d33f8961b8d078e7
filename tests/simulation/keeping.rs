//! A holder that keeps renewing keeps its lock: every loss needs an [excuse](support::excuses).
//!
//! Two proxies in different zones race for every lock, with default timeouts. Each directed history also runs with the
//! [`Bug`] that it exists for, which the oracle must notice.

mod bugs;
mod holders;
mod stage;

use support::{Random, from_environment};

use self::bugs::Bug;
use self::holders::Kind;
use self::stage::{Fault, Group, History, Outcome};

const ALL: [usize; 3] = [0, 1, 2];

fn groups(kinds: &[Kind], count: usize, ttl_ms: u64) -> Vec<Group> {
    kinds.iter().map(|kind| Group { kind: *kind, count, ttl_ms, taken_ms: 0..ttl_ms / 3 }).collect()
}

/// Asserts that no lock is lost in `history`, and that some are with `bug`.
fn assert_kept_unless(bug: Bug, history: &History) -> Outcome {
    let outcome = history.run(None);
    assert!(outcome.held > 0 && outcome.lost == 0, "{outcome:?}");
    let broken = history.run(Some(bug));
    assert!(broken.lost > broken.excused, "{bug:?} goes unnoticed: {broken:?}");
    outcome
}

#[test]
fn raced_locks_survive_the_death_of_any_primary() {
    for (kind, victim) in Kind::ALL.into_iter().flat_map(|kind| ALL.map(|victim| (kind, victim))) {
        // Before the first renewal.
        let groups = vec![Group { kind, count: 40, ttl_ms: 6_000, taken_ms: 0..200 }];
        let faults = vec![(victim, 1_200..99_000, Fault::Dead)];
        assert_kept_unless(Bug::NoRepair, &History::new(groups, faults, 8_000));
    }
}

#[test]
fn locks_survive_outages_of_one_primary_after_another() {
    let faults =
        vec![(0, 2_000..6_000, Fault::Dead), (1, 9_000..13_000, Fault::Stalled), (2, 16_000..20_000, Fault::Dead)];
    assert_kept_unless(Bug::NoRepair, &History::new(groups(&Kind::ALL, 20, 3_000), faults, 21_000));
}

#[test]
fn late_replies_keep_a_lock() {
    for delay_ms in [600, 2_000] {
        let faults = ALL.map(|primary| (primary, 6_000..99_000, Fault::Slow(delay_ms))).into();
        assert_kept_unless(
            Bug::LateRepliesIgnored,
            &History::new(groups(&Kind::PATIENT, 1_000, 15_000), faults, 32_000),
        );
    }
}

#[test]
fn locks_survive_a_stall_that_ends_in_time() {
    let groups = Kind::PATIENT.map(|kind| Group { kind, count: 100, ttl_ms: 15_000, taken_ms: 0..200 }).into();
    let faults = ALL.map(|primary| (primary, 1_000..13_750, Fault::Stalled)).into();
    assert_kept_unless(Bug::Backoff, &History::new(groups, faults, 18_000));
}

#[test]
fn locks_that_could_not_be_renewed_are_refused() {
    // The primaries can renew 2,000 of these locks at the usual interval.
    let groups = vec![Group { kind: Kind::Session, count: 8_000, ttl_ms: 3_000, taken_ms: 0..10_000 }];
    let outcome =
        History { commands_per_second: Some(2_000), is_raced: false, ..History::new(groups, vec![], 20_000) }.run(None);
    assert!(outcome.lost == 0 && (1_000..2_000).contains(&outcome.held), "{outcome:?}");
}

#[test]
fn admitted_locks_are_kept_at_half_the_speed() {
    // An even ramp gives the least warning. The load then comes in waves, so the moment matters.
    for halved_ms in (8_500..12_000).step_by(1_000) {
        let groups = vec![Group { kind: Kind::Session, count: 3_000, ttl_ms: 3_000, taken_ms: 0..8_000 }];
        let faults = vec![(0, halved_ms..99_000, Fault::AllThrottled(500))];
        let history = History { commands_per_second: Some(1_000), ..History::new(groups, faults, halved_ms + 6_000) };
        let outcome = History { is_raced: false, ..history }.run(None);
        assert!(outcome.lost == 0 && outcome.held > 500, "halved after {halved_ms} ms: {outcome:?}");
    }
}

#[test]
fn distance_does_not_limit_the_number_of_locks() {
    let groups = vec![Group { kind: Kind::Session, count: 6_000, ttl_ms: 1_000, taken_ms: 0..5_000 }];
    let history = History { zone_us: 25_000, is_raced: false, ..History::new(groups, vec![], 6_500) };
    let outcome = assert_kept_unless(Bug::FixedWindow, &history);
    assert!(outcome.held > 3_000, "{outcome:?}");
}

#[test]
fn long_locks_do_not_displace_short_ones() {
    let short = Group { kind: Kind::Session, count: 20, ttl_ms: 600, taken_ms: 0..100 };
    let long = Group { kind: Kind::Session, count: 5_000, ttl_ms: 15_000, taken_ms: 200..700 };
    let faults = vec![(0, 2_000..99_000, Fault::AllThrottled(2_000))];
    assert_kept_unless(
        Bug::FirstComeFirstServed,
        &History { is_raced: false, ..History::new(vec![short, long], faults, 12_000) },
    );
}

#[test]
fn a_drop_in_capacity_loses_only_the_excess() {
    let groups = vec![Group { kind: Kind::Session, count: 6_000, ttl_ms: 3_000, taken_ms: 0..1_000 }];
    // Three commands end each batch, which leaves about 850 renewals a second: 1,700 locks at twice the usual interval.
    let faults = vec![(0, 2_000..99_000, Fault::AllThrottled(1_000))];
    let outcome = History { is_raced: false, ..History::new(groups, faults, 20_000) }.run(None);
    assert!(outcome.held == 6_000 && outcome.held - outcome.lost > 1_700, "{outcome:?}");
}

#[test]
fn random_faults_lose_no_lock_without_an_excuse() {
    let seeds = from_environment("REDLOCK_SEED")
        .map_or(0..from_environment("REDLOCK_SEEDS").unwrap_or(4), |seed| seed..seed + 1);
    let mut excused = 0;
    for seed in seeds.clone() {
        let outcome = random_history(seed).run(None);
        assert!(outcome.held >= 2_000 && outcome.lost == outcome.excused, "REDLOCK_SEED={seed}: {outcome:?}");
        excused += outcome.excused;
    }
    assert!(excused > 0 || seeds.count() == 1, "the faults are too mild to need the oracle");
}

fn random_history(seed: u64) -> History {
    let mut random = Random::stream(seed, 1);
    let ttls = [(20, 2_000), (50, 4_000), (150, 9_000), (800, 20_000)];
    let mut holders = groups(&Kind::ALL, 20, 5_000);
    holders.extend(ttls.into_iter().flat_map(|(count, ttl_ms)| groups(&Kind::PATIENT, count, ttl_ms)));
    let mut faults = Vec::new();
    let mut start = 8_000;
    while start < 30_000 {
        let mut end = start;
        for primary in ALL {
            let slow = Fault::Slow(random.between(50, 2_500));
            let from = start + random.between(0, 1_000);
            let during = from..from + random.between(100, 7_000);
            if random.percent(70) {
                end = end.max(during.end);
                faults.push((primary, during, random.pick(&[Fault::Dead, Fault::Stalled, slow])));
            }
        }
        // Enough for the last slow replies, one renewal and a repair.
        start = end + 7_000;
    }
    History { seed, ..History::new(holders, faults, start) }
}

#[test]
fn locks_outlast_the_quarantine_of_a_majority() {
    for lost in [&ALL[1..], &ALL] {
        let faults = lost.iter().map(|primary| (*primary, 6_000..7_000, Fault::Restarted)).collect();
        assert_kept_unless(Bug::NoGrace, &History::new(groups(&Kind::PATIENT, 15, 12_000), faults, 90_000));
    }
}

#[test]
fn repeated_losses_of_a_majority_lose_no_lock_that_could_be_reclaimed() {
    let (mut kept, mut excused) = (0, 0);
    for seed in 0..from_environment("REDLOCK_SEEDS").unwrap_or(6) {
        let mut random = Random::stream(seed, 1);
        let mut holders = groups(&Kind::ALL, 2, 6_000);
        holders.extend([10_000, 15_000, 30_000].into_iter().flat_map(|ttl_ms| groups(&Kind::PATIENT, 5, ttl_ms)));
        let (mut faults, mut start) = (Vec::new(), 12_000);
        for _ in 0..3 {
            let (spared, end) = (random.below(5), start + random.between(300, 3_000));
            let lost = ALL.into_iter().filter(|primary| *primary != spared);
            faults.extend(lost.map(|primary| (primary, start + random.between(0, 200)..end, Fault::Restarted)));
            start = end + random.between(6_000, 20_000);
        }
        let outcome = History { seed, ..History::new(holders, faults, start + 70_000) }.run(None);
        assert_eq!(outcome.lost, outcome.excused, "seed {seed}: {outcome:?}");
        kept += outcome.held - outcome.lost;
        excused += outcome.excused;
    }
    assert!(kept > excused && excused > 0, "{kept} kept, {excused} excused");
}
