use std::collections::BTreeMap;

use super::*;

const LENGTH: Duration = Duration::from_secs(45);
const QUARANTINE: Duration = Duration::from_millis(2_600);
const TIMINGS: Timings = Timings { length: LENGTH, quarantine: QUARANTINE };

/// Returns sample fault schedules, one per phase, for many seeds.
fn phases() -> impl Iterator<Item = Vec<PlannedFault>> {
    (0..20 * PROXIES as u64).map(|seed| phase(seed, seed / 3, FaultMix::All, &TIMINGS))
}

fn kinds(phase: &[PlannedFault]) -> BTreeMap<Kind, usize> {
    let mut counts = BTreeMap::new();
    for fault in phase {
        *counts.entry(fault.kind).or_default() += 1;
    }
    counts
}

#[test]
fn fault_phase_is_a_function_of_seed_and_number() {
    let shown = |seed, number| phase(seed, number, FaultMix::All, &TIMINGS);
    assert_eq!(shown(7, 1), shown(7, 1));
    assert_ne!(shown(7, 1), shown(7, 2));
    assert_ne!(shown(7, 1), shown(8, 1));
}

#[test]
fn every_fault_comes_about_equally_often_in_every_phase() {
    for number in [0, 1] {
        for seed in 0..50 {
            let counts = kinds(&phase(seed, number, FaultMix::All, &TIMINGS));
            assert!(Kind::ALL.iter().eq(counts.keys()), "{number}: {counts:?}");
            let (least, most) = (counts.values().min(), counts.values().max());
            assert!(most <= least.map(|least| least + 2).as_ref(), "{counts:?}");
        }
    }
}

#[test]
fn short_fault_phase_has_most_kinds_of_faults() {
    let timings = Timings { length: Duration::from_secs(18), ..TIMINGS };
    for seed in 0..50 {
        let kinds = kinds(&phase(seed, 0, FaultMix::All, &timings));
        assert!(kinds.len() >= 14, "seed {seed}: {kinds:?}");
    }
}

#[test]
fn one_primary_is_slow_for_a_whole_phase_now_and_then() {
    let slow: Vec<u64> = (0..10).filter(|number| FaultMix::All.is_slow(*number)).collect();
    assert_eq!(slow, [2, 7]);
    let mut struck = [0; PRIMARIES];
    for seed in 0..50 {
        let faults = phase(seed, 2, FaultMix::All, &TIMINGS);
        assert_eq!(kinds(&faults), BTreeMap::from([(Kind::Inspectors, 1), (Kind::SlowForMinutes, 1)]));
        assert!(faults[0].lasts + 3 * RECOVERY_TIME > LENGTH, "{faults:?}");
        let [primary] = faults[0].primaries[..] else { panic!("one: {faults:?}") };
        struck[primary] += 1;
    }
    assert!(struck.iter().all(|count| *count > 0), "{struck:?}");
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
                    let aftermath = if earlier.kind.loses_data() { QUARANTINE } else { RECOVERY_TIME };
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
        assert_eq!(fault.proxies.is_empty(), fault.kind.target() == Target::Primaries);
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
