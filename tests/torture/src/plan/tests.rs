use std::collections::BTreeMap;

use super::*;

const LENGTH: Duration = Duration::from_secs(45);
const QUARANTINE: Duration = Duration::from_millis(2_600);
const MARKING: Duration = Duration::from_millis(1_500);
const TIMINGS: Timings = Timings { length: LENGTH, quarantine: QUARANTINE, marking: MARKING };

/// Returns sample fault schedules, one per phase, for many seeds.
fn phases() -> impl Iterator<Item = Vec<PlannedFault>> {
    let deals = [FaultMix::Clockless, FaultMix::Alternately, FaultMix::OnlyClocks];
    (0..20 * PROXIES as u64)
        .map(move |seed| phase(seed, seed / 3, deals[usize::try_from(seed % 3).expect("few")], &TIMINGS))
}

/// Returns sample fault schedules that include jumps of the primaries' clocks.
fn phases_of_clocks() -> impl Iterator<Item = Vec<PlannedFault>> {
    (0..50).map(|seed| phase(seed, 1, FaultMix::Alternately, &TIMINGS))
}

fn kinds(phase: &[PlannedFault]) -> BTreeMap<Kind, usize> {
    let mut counts = BTreeMap::new();
    for fault in phase {
        *counts.entry(fault.kind).or_default() += 1;
    }
    counts
}

fn is_step(fault: &PlannedFault) -> bool {
    fault.kind.target() == Target::Clocks
}

#[test]
fn fault_phase_is_a_function_of_seed_and_number() {
    let shown = |seed, number| phase(seed, number, FaultMix::Alternately, &TIMINGS);
    assert_eq!(shown(7, 1), shown(7, 1));
    assert_ne!(shown(7, 1), shown(7, 2));
    assert_ne!(shown(7, 1), shown(8, 1));
}

#[test]
fn every_fault_comes_about_equally_often_in_every_phase() {
    for (fault_mix, number) in
        [(FaultMix::Clockless, 1), (FaultMix::Alternately, 0), (FaultMix::Alternately, 1), (FaultMix::OnlyClocks, 0)]
    {
        for seed in 0..50 {
            let counts = kinds(&phase(seed, number, fault_mix, &TIMINGS));
            let included = Kind::ALL.into_iter().filter(|kind| fault_mix.includes(*kind, number));
            assert!(included.eq(counts.keys().copied()), "{fault_mix:?} {number}: {counts:?}");
            let (least, most) = (counts.values().min(), counts.values().max());
            assert!(most <= least.map(|least| least + 2).as_ref(), "{counts:?}");
        }
    }
}

#[test]
fn fault_phase_has_clock_steps_or_other_memory_losses() {
    let has = |fault_mix: FaultMix, number, wanted: fn(Kind) -> bool| {
        phase(7, number, fault_mix, &TIMINGS).iter().any(|fault| wanted(fault.kind))
    };
    let is_step = |kind: Kind| kind.target() == Target::Clocks;
    for (fault_mix, number, steps, loses, other) in [
        (FaultMix::Clockless, 0, false, true, true),
        (FaultMix::Clockless, 1, false, true, true),
        (FaultMix::Alternately, 0, false, true, true),
        (FaultMix::Alternately, 1, true, false, true),
        (FaultMix::OnlyClocks, 0, true, false, false),
    ] {
        assert_eq!(has(fault_mix, number, is_step), steps, "{fault_mix:?} {number}");
        assert_eq!(fault_mix.moves_clocks(number), steps);
        assert_eq!(has(fault_mix, number, Kind::loses_counters), loses, "{fault_mix:?} {number}");
        assert_eq!(has(fault_mix, number, |kind| !kind.loses_data()), other, "{fault_mix:?} {number}");
    }
}

#[test]
fn only_a_minority_of_clocks_steps_at_a_time() {
    let (mut small, mut large) = (0, 0);
    for fault in phases_of_clocks().flatten().filter(is_step) {
        assert!(!fault.wide && fault.primaries.len() <= MINORITY, "{fault:?}");
        let seconds = fault.seconds();
        if fault.kind == Kind::ClockBack {
            assert!((2..=5).contains(&seconds), "{seconds}");
        } else {
            assert!((1..=3_600).contains(&seconds), "{seconds}");
            small += usize::from(seconds < 10);
            large += usize::from(seconds > 600);
        }
    }
    assert!(small > 20 && large > 20, "{small}, {large}");
}

/// Checks that no proxy fault is scheduled around a jump of a primary's clock. A proxy cannot detect the jump if it was
/// down before it, or starts before another proxy has recorded the jump on the primary.
#[test]
fn no_proxy_fault_overlaps_an_unmarked_clock_step() {
    for phase in phases_of_clocks() {
        for step in phase.iter().filter(|fault| is_step(fault)) {
            let (from, to) = (step.at, step.at + step.lasts + MARKING);
            for other in phase.iter().filter(|other| other.kind.target() == Target::Proxies) {
                assert!(other.at + other.lasts + RECONNECT_TIME <= from || other.at >= to, "{step:?}, {other:?}");
            }
            for other in phase.iter().filter(|other| is_step(other) && *other != step) {
                assert!(other.at >= to || other.at + other.lasts + MARKING <= from, "{step:?}, {other:?}");
            }
        }
    }
}

#[test]
fn clock_steps_overlap_no_other_fault_until_marked() {
    for phase in phases_of_clocks() {
        for (index, step) in phase.iter().enumerate().filter(|(_, fault)| is_step(fault)) {
            let marked = step.at + step.lasts + MARKING;
            let strikes_it =
                |other: &&PlannedFault| other.primaries.iter().any(|primary| step.primaries.contains(primary));
            for earlier in phase[..index].iter().filter(strikes_it) {
                let aftermath = match earlier.kind {
                    kind if kind.loses_data() => MARKING + QUARANTINE,
                    kind if kind.impairs() => RECOVERY_TIME,
                    _ => Duration::ZERO,
                };
                assert!(earlier.at + earlier.lasts + aftermath <= step.at, "{earlier:?}, {step:?}");
            }
            for later in phase[index + 1..].iter().filter(strikes_it) {
                assert!(later.at >= marked, "{step:?}, {later:?}");
            }
        }
    }
}

#[test]
fn short_fault_phase_has_most_kinds_of_faults() {
    let timings = Timings { length: Duration::from_secs(18), ..TIMINGS };
    for (fault_mix, number, least) in
        [(FaultMix::Clockless, 0, 14), (FaultMix::Alternately, 1, 14), (FaultMix::OnlyClocks, 0, 2)]
    {
        for seed in 0..50 {
            let kinds = kinds(&phase(seed, number, fault_mix, &timings));
            assert!(kinds.len() >= least, "{fault_mix:?}, seed {seed}: {kinds:?}");
        }
    }
}

#[test]
fn one_primary_is_slow_for_a_whole_phase_now_and_then() {
    for fault_mix in [FaultMix::Clockless, FaultMix::Alternately] {
        let slow: Vec<u64> = (0..10).filter(|number| fault_mix.is_slow(*number)).collect();
        assert_eq!(slow, [2, 7]);
        assert!(!slow.iter().any(|number| fault_mix.moves_clocks(*number)));
        let mut struck = [0; PRIMARIES];
        for seed in 0..50 {
            let faults = phase(seed, 2, fault_mix, &TIMINGS);
            assert_eq!(kinds(&faults), BTreeMap::from([(Kind::Inspectors, 1), (Kind::SlowForMinutes, 1)]));
            assert!(faults[0].lasts + 3 * RECOVERY_TIME > LENGTH, "{faults:?}");
            let [primary] = faults[0].primaries[..] else { panic!("one: {faults:?}") };
            struck[primary] += 1;
        }
        assert!(struck.iter().all(|count| *count > 0), "{struck:?}");
    }
}

#[test]
fn faults_come_in_order_and_end_with_their_phase() {
    for phase in phases() {
        assert!(phase.is_sorted_by_key(|fault| fault.at));
        assert!(phase.iter().all(|fault| fault.at + fault.lasts < LENGTH));
    }
}

#[test]
fn no_target_has_two_faults_at_once() {
    for phase in phases() {
        for (index, fault) in phase.iter().enumerate() {
            let still = phase[..index].iter().filter(|earlier| earlier.at + earlier.lasts > fault.at);
            for earlier in still {
                let is_struck = |primary: &usize| earlier.primaries.contains(primary);
                assert!(!fault.primaries.iter().any(is_struck), "{earlier:?}, {fault:?}");
                let [proxies, others] = [fault, earlier].map(|fault| match fault.kind.target() {
                    Target::Proxies => fault.proxies.as_slice(),
                    _ => &[],
                });
                assert!(!proxies.iter().any(|proxy| others.contains(proxy)), "{earlier:?}, {fault:?}");
            }
        }
    }
}

#[test]
fn majority_has_faults_only_now_and_then() {
    let (mut wide, mut all) = (0, 0);
    for phase in phases() {
        for (index, fault) in phase.iter().enumerate() {
            all += 1;
            if fault.wide {
                wide += 1;
                let affected = fault.primaries.len().max(fault.proxies.len());
                assert!(affected > MINORITY || fault.kind.target() == Target::Proxies && affected == 2, "{fault:?}");
                continue;
            }
            if !fault.kind.impairs() {
                continue;
            }
            let is_out = |primary: usize| {
                phase[..=index].iter().any(|earlier| {
                    let aftermath = match earlier.kind {
                        kind if kind.target() == Target::Clocks => MARKING + QUARANTINE,
                        kind if kind.loses_data() => QUARANTINE,
                        _ => RECOVERY_TIME,
                    };
                    let lasts = earlier.at + earlier.lasts + aftermath > fault.at;
                    lasts && earlier.kind.impairs() && earlier.primaries.contains(&primary)
                })
            };
            let out = (0..PRIMARIES).filter(|primary| is_out(*primary)).count();
            assert!(out <= MINORITY, "{fault:?}");
        }
    }
    assert!(wide * 16 > all && wide * 4 < all, "{wide} of {all}");
}

#[test]
fn only_the_witness_proxy_is_never_ended() {
    let mut ended = [0; PROXIES];
    let mut paused = [0; PROXIES];
    for fault in phases().flatten() {
        let of_kind = match fault.kind {
            Kind::ProxyKilled | Kind::ProxyDrained => &mut ended,
            Kind::ProxyPaused => &mut paused,
            _ => continue,
        };
        for proxy in &fault.proxies {
            of_kind[*proxy] += 1;
        }
    }
    assert_eq!(ended[LONG_LIVED_PROXY], 0);
    assert!(ended.iter().skip(LONG_LIVED_PROXY + 1).all(|count| *count > 10), "{ended:?}");
    assert!(paused.iter().all(|count| *count > 10), "{paused:?}");
}

#[test]
fn each_faulty_target_is_named_once() {
    for fault in phases().flatten() {
        for victims in [&fault.primaries, &fault.proxies] {
            assert!(victims.windows(2).all(|pair| pair[0] < pair[1]), "{fault:?}");
        }
        assert_eq!(fault.primaries.is_empty(), matches!(fault.kind.target(), Target::Proxies | Target::Inspectors));
        assert_eq!(fault.proxies.is_empty(), matches!(fault.kind.target(), Target::Primaries | Target::Clocks));
    }
}

#[test]
fn replacements_affect_only_a_minority() {
    let replacements = phase(7, 0, FaultMix::OnlyReplacements, &TIMINGS);
    assert_eq!(kinds(&replacements).into_keys().collect::<Vec<_>>(), [Kind::Replaced]);
    for fault in phases().flatten().chain(replacements).filter(|fault| fault.kind == Kind::Replaced) {
        assert!(fault.primaries.len() <= MINORITY, "{fault:?}");
    }
}

#[test]
fn sentinel_phases_have_every_failover_and_a_failback() {
    let [first, second] = [0, 1].map(|number| phase(7, number, FaultMix::OnlySentinels(21), &TIMINGS));
    assert_eq!((first.len(), second.len(), kinds(&second).len()), (11, 10, 3));
    assert_eq!(second[8].primaries, second[9].primaries);
}

#[test]
fn two_cluster_phases_have_every_fault_on_every_member() {
    let faults = [0, 1].map(|number| phase(7, number, FaultMix::OnlyCluster, &TIMINGS)).concat();
    assert_eq!(kinds(&faults).len(), 6);
    for kind in kinds(&faults).into_keys() {
        let of_kind = faults.iter().filter(|fault| fault.kind == kind);
        let members: std::collections::BTreeSet<_> = of_kind.flat_map(|fault| &fault.primaries).collect();
        assert_eq!(members.len(), if kind == Kind::Resharding { 2 } else { 3 }, "{kind:?}");
    }
}
