//! Runs generated worlds on all cores, and sums up what they have shown.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use support::from_environment;

use crate::generator::{generate, generate_mixed, generate_small, generate_with_upstream, is_routine};
use crate::hosts::B;
use crate::oracles::Verdict;
use crate::report::explain;
use crate::schedule::{Event, Schedule};
use crate::world::run;
use crate::{history, transitions};

const WORLDS: u64 = 1_000;
/// What must happen in so many worlds, or they prove nothing. These are about half of the usual counts.
const ENOUGH: &[(&str, u64)] = &[
    ("grants", 30_000),
    ("renewals", 20_000),
    ("releases", 25_000),
    ("true nulls", 12_000),
    ("nulls for another kind", 500),
    ("grants in order", 6_000),
    ("waits with a reason", 2_000),
    ("fencing tokens compared", 3_000),
    ("readers side by side", 3_000),
    ("grants to programs", 500),
    ("take-overs", 500),
    ("refills", 250),
    ("trusted restarts", 100),
    ("grace periods", 400),
    ("reclaim", 500),
    ("repair", 200),
    ("rescue", 10),
    ("re-entries", 500),
    ("renewals after expiry", 80),
    ("long grants", 1_000),
    ("long renewals", 100),
    ("rivals with a lost lock's ttl", 100),
    ("routine failures", 300),
    ("routine replies", 50_000),
];
const ENOUGH_WITH_UPSTREAM: &[(&str, u64)] = &[
    ("grants to workers", 8_000),
    ("direct grants", 1_800),
    ("renewals of workers", 3_500),
    ("data commands", 40_000),
    ("calm lock commands", 50_000),
];

/// Returns a seed's world, if it has one of this kind.
type Generator = fn(u64) -> Option<Schedule>;

/// Returns the seeds to run: `REDLOCK_SEEDS` of them, from `REDLOCK_SEED` on.
pub(crate) fn seeds(usual: u64) -> Range<u64> {
    let first = from_environment("REDLOCK_SEED");
    let count = from_environment("REDLOCK_SEEDS").unwrap_or(if first.is_some() { 1 } else { usual });
    first.unwrap_or(0)..first.unwrap_or(0) + count
}

fn verdict(seed: u64, schedule: &Schedule) -> Verdict {
    let mut verdict = run(schedule).verdict;
    verdict.transitions = transitions::take();
    for violation in &verdict.violations {
        println!("seed {seed}: {}", violation.to_string().lines().next().unwrap_or_default());
    }
    verdict
}

fn verdicts(generator: Generator) -> BTreeMap<u64, Verdict> {
    let seeds = Mutex::new(seeds(WORLDS));
    let next = || seeds.lock().expect("no world runs under the lock").next();
    let judge = |seed| Some((seed, verdict(seed, &generator(seed)?)));
    let work = || std::iter::from_fn(next).filter_map(judge).collect::<Vec<_>>();
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..std::thread::available_parallelism().map_or(1, usize::from)).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("no world panics")).collect()
    })
}

/// Runs the worlds, and panics at the first violation. Returns their verdicts.
fn check_worlds(generator: Generator) -> Vec<Verdict> {
    let (verdicts, mut total) = (verdicts(generator), Verdict::default());
    for verdict in verdicts.values() {
        verdict.counts.iter().for_each(|(what, count)| *total.counts.entry(what).or_default() += count);
        verdict.excuses.iter().for_each(|(what, count)| *total.excuses.entry(*what).or_default() += count);
    }
    println!("{} worlds: {:?}", verdicts.len(), total.counts);
    for ((oracle, excuse), count) in &total.excuses {
        println!("excused {count:>7} times: {oracle:?}, {excuse:?}");
    }

    for (seed, verdict) in &verdicts {
        if let Some(violation) = verdict.violations.iter().min_by_key(|it| it.oracle) {
            let again = format!("REDLOCK_SEED={seed} cargo test --package simulation random_worlds");
            println!("{}", explain(&generator(*seed).expect("it has run"), violation));
            panic!("{violation}\nagain: {again}");
        }
    }
    verdicts.into_values().collect()
}

fn check_counts(verdicts: &[Verdict], enough: &[(&str, u64)]) {
    let Range { start, end } = seeds(WORLDS);
    for (what, minimum) in enough {
        let count: u64 = verdicts.iter().filter_map(|verdict| verdict.counts.get(what)).sum();
        assert!(count >= (end - start) / WORLDS * minimum, "only {count} {what}");
    }
}

#[test]
fn random_worlds_keep_every_guarantee() {
    let generator = |seed| {
        let is_wanted = from_environment("REDLOCK_ROUTINE").is_none_or(|only| (only != 0) == is_routine(seed));
        let is_long = |(_, event): &(_, Event)| matches!(event, Event::Run(client) if client.is_long);
        let needs_long_locks = from_environment("REDLOCK_LONG").is_some();
        is_wanted.then(|| generate(seed)).filter(|it| !needs_long_locks || it.events.iter().any(is_long))
    };
    let verdicts = check_worlds(generator);
    if from_environment("REDLOCK_ROUTINE").or(from_environment("REDLOCK_LONG")).is_some() {
        return;
    }

    if verdicts.len() as u64 >= WORLDS {
        let is_reached = |transition: &_| verdicts.iter().any(|it| it.transitions.contains(transition));
        let missing: Vec<_> = transitions::documented().into_iter().filter(|it| !is_reached(it)).collect();
        assert!(missing.is_empty() && !transitions::documented().is_empty(), "no world has {missing:?}");
    }
    check_counts(&verdicts, ENOUGH);
}

#[test]
fn random_worlds_with_an_upstream_keep_every_guarantee() {
    check_counts(&check_worlds(generate_with_upstream), ENOUGH_WITH_UPSTREAM);
}

#[test]
fn worlds_with_rare_troubles_of_the_upstream_keep_every_guarantee() {
    for (seed, trouble) in [
        (1_079, "Redisson's watchdog renews a lock at maxmemory"),
        (1_499, "Redisson's watchdog renews a lock at maxmemory"),
        (103_585, "a renewal needs a new connection at maxclients"),
        (103_951, "a renewal goes to the previous master over an old connection"),
        (204_044, "a take over an old connection reaches the new master"),
        (205_384, "a guard is to be sent just as its session learns of a failover"),
    ] {
        let violations = run(&generate_with_upstream(seed).expect("it has one")).verdict.violations;
        assert!(violations.is_empty(), "seed {seed}, in which {trouble}: {violations:?}");
    }
}

#[test]
fn worlds_with_rare_interleavings_keep_every_guarantee() {
    for (seed, interleaving) in [
        (25_002_621, "other proxies keep granting permits that expire, while this one's first waiters disconnect"),
        (26_000_805, "a paused proxy corrects a waiter's arrival while a later request without WAIT is retried"),
        (20_271_888, "each time that a take reads the holder that has refused it, that has just been released"),
        (70_989, "a rival completes a release whose votes a raise of max_ttl_ms has voided"),
        (71_202, "a release overtakes the repair that a rival's confirmation has started"),
        (71_802, "a cut-off proxy lists a waiter whose owner has been served since"),
        (72_988, "without a quarantine, a flushed member's answer passes for proof of a release"),
        (73_638, "a dead proxy has left an owner's turn behind"),
        (76_470, "a repair writes the previous token during a take-over"),
        (79_344, "a granter of a take-over fails, and the third member has no record"),
        (90_657, "an RMLOCK has one key, and waits for a silent member's vote on the other"),
        (91_599, "a granter is removed, and the first reply to a read is that the key is free"),
        (91_626, "a waiter meets a dead proxy's turn in two attempts"),
        (107_577, "a frozen proxy has both the first waiter and the RMLOCK that holds the lock"),
        (127_269, "a proxy with a waiter calls the roll for a request that does not wait"),
        (133_767, "an adopted lock's release overtakes its repair, and a granter fails over"),
        (142_680, "a stray appears while a check before a restart waits for another"),
        (144_321, "a site fails soon after another member has been slow"),
        (146_319, "a cut-off site's SET arrives after its lock's release"),
        (149_502, "a proxy wakes with two requests, and the first one's client has left"),
        (185_028, "a release through a partly cut-off proxy races with a take-over's follow-up"),
        (185_676, "a rival confirms an adopted attempt whose deciding vote is lost"),
        (227_457, "an RLOCK and an RMLOCK are both favourites, and each attempt waits for a slow member"),
        (241_377, "a cut-off proxy's late notices list a writer that has left, for two keys"),
        (246_243, "a rival preempts an adopted release on one of a bare majority, and completes it"),
        (253_206, "an old snapshot brings back a refuted clock step"),
        (289_962, "the second scan before a restart waits for a stray too"),
        (302_520, "each attempt at an adopted lock, and its withdrawal, wait for a slow granter"),
        (315_087, "a cut-off site's take-over arrives after its lock's release"),
        (320_121, "a member is cut off between the two rounds of a take-over with WAIT"),
        (321_102, "a dead proxy has left both an owner's waiter and its turn behind"),
        (340_371, "a dead proxy has left a writer's sign behind"),
        (351_894, "a clock step has prolonged a crashed holder's record, and the next holder's granter fails"),
        (364_344, "a proxy's clock stands still between a grant and its reply"),
        (396_195, "a young proxy whose arrival clock lags serves an owner, and a refill copies a writer's sign"),
        (397_347, "two requests for surplus permits each leave the other's to the first waiter"),
        (398_094, "a waiter whose time is up moves to its owner's previous place"),
        (404_550, "a demoted granter has its new master's data before the next probe"),
        (406_614, "a proxy freezes before it reports that an owner has been served"),
        (425_004, "a paused proxy keeps a used place in the line of an RMLOCK's second key"),
        (425_301, "a cut-off proxy reports such a place late"),
        (446_484, "a stray's owner keeps taking the lock during the check before a restart"),
        (452_370, "a refill replaces a dead proxy's record with a blocker"),
        (465_450, "every split round of a contended adopted lock waits for a slow member"),
        (485_715, "a demoted granter denies an adopted lock before it has refused a write"),
        (9_900_337, "a proxy subscribes again while its probes have measured the outage"),
        (9_900_565, "a waiter's attempt awaits a silent member, although another has reconnected"),
        (9_901_333, "a proxy is still with the replaced servers just after its names have been corrected"),
    ] {
        let violations = run(&generate_small(seed)).verdict.violations;
        assert!(violations.is_empty(), "{interleaving}: {violations:?}");
    }
}

#[test]
fn large_worlds_with_rare_interleavings_keep_every_guarantee() {
    for (seed, interleaving) in [
        (10_100_426, "a renewal that has waited in a frozen proxy cannot reclaim its lock"),
        (10_100_701, "a failover leads a new proxy to a server of the previous set"),
        (10_101_248, "one of two members is flushed, and refills are off"),
        (20_000_532, "a paused proxy reads a request before the notices that show its lag"),
        (21_000_942, "a granter loses power while the release is on its way to the third member"),
        (22_001_003, "a resume completes after its connection has closed"),
        (22_001_835, "a line's head times out before any finding, and the next waiter sleeps on"),
        (22_004_943, "a lock is granted just after a proxy has resumed with a stale release"),
    ] {
        let violations = run(&generate_mixed(seed)).verdict.violations;
        assert!(violations.is_empty(), "{interleaving}: {violations:?}");
    }
}

/// Unlike other failed members, this one still shows its records. Few of the generated worlds have one.
#[test]
fn routine_worlds_survive_a_member_that_refuses_writes() {
    for seed in seeds(60).filter(|seed| is_routine(*seed)) {
        let mut schedule = generate_small(seed);
        for (_, event) in &mut schedule.events {
            if let Event::Alone(_, failure) = event {
                **failure = Event::RefuseWrites(B, 4_000);
            }
        }
        if let Some(violation) = run(&schedule).verdict.violations.first() {
            panic!("{}", explain(&schedule, violation));
        }
    }
}

#[test]
fn one_seed_gives_one_history() {
    // Worlds with an upstream are quick, and run much more code.
    for schedule in seeds(30).map(generate).chain(seeds(400).filter_map(generate_with_upstream)) {
        let ([first, second], seed) = ([(); 2].map(|()| history::record(|| run(&schedule)).1), schedule.setup.seed);
        assert_eq!(first.iter().zip(&second).find(|(one, other)| one != other), None, "seed {seed}");
        assert!(first.len() == second.len() && first.len() > 20, "seed {seed}");
    }
}
