//! Model checks of shadows: exhaustive searches of the design, and shortest counterexamples for deviations.

use model::membership::explore;
use model::shadows::Way::{Direct, Proxy, Unadoptable, Unshadowed};
use model::shadows::{Client, Fault, ONE_HOLDER, ShadowRules, Shadows, Way};

const fn client(ways: &'static [Way]) -> Client {
    Client { database: 0, ways }
}

const BALANCED: Client = client(&[Proxy(0), Proxy(1)]);
const ADOPTING: Client = client(&[Proxy(0)]);

const BESIDE_A_DIRECT_CLIENT: Shadows = Shadows {
    rules: ShadowRules::Design,
    clients: &[ADOPTING, client(&[Proxy(0), Direct])],
    members: 1,
    commands: 4,
    ticks: 2,
    faults: &[],
    is_bare_del: false,
    is_moving: false,
};

const QUORUMS: Shadows = Shadows { members: 3, commands: 3, ..BESIDE_A_DIRECT_CLIENT };

const CUT_OFF: Shadows = Shadows { clients: &[ADOPTING, client(&[Unadoptable])], faults: &[Fault::CutOff], ..QUORUMS };

const REFILLED: Shadows = Shadows { commands: 2, ticks: 3, faults: &[Fault::CutOff, Fault::Refill], ..CUT_OFF };

const MOVING_WHILE_CUT_OFF: Shadows = Shadows {
    clients: &[ADOPTING, ADOPTING],
    commands: 3,
    ticks: 3,
    faults: &[Fault::CutOff],
    is_moving: true,
    ..BESIDE_A_DIRECT_CLIENT
};

const ROLL_CALL: Shadows = Shadows {
    clients: &[BALANCED, ADOPTING],
    faults: &[Fault::Absence],
    is_bare_del: true,
    is_moving: true,
    ..BESIDE_A_DIRECT_CLIENT
};

const TWO_DATABASES: Shadows =
    Shadows { clients: &[ADOPTING, ADOPTING, Client { database: 1, ..ADOPTING }], ticks: 0, ..BESIDE_A_DIRECT_CLIENT };

#[track_caller]
fn holds(shadows: Shadows) {
    let result = explore(shadows);
    println!("{result}");
    assert!(result.broken.is_empty() && result.missing.is_empty(), "{shadows:?}: {result}");
}

#[track_caller]
fn breaks(rules: ShadowRules, shadows: Shadows) {
    let result = explore(Shadows { rules, ..shadows });
    println!("{rules:?}: {result}");
    assert!(matches!(result.broken[..], [(ONE_HOLDER, _)]), "{rules:?}: {result}");
}

#[test]
fn a_shadow_excludes_direct_clients() {
    holds(BESIDE_A_DIRECT_CLIENT);
    holds(QUORUMS);
    breaks(ShadowRules::NoEntry, BESIDE_A_DIRECT_CLIENT);
    breaks(ShadowRules::ReleaseDeletesShadow, BESIDE_A_DIRECT_CLIENT);
}

#[test]
fn marks_on_a_quorum_exclude_a_proxy_that_is_cut_off() {
    holds(CUT_OFF);
    breaks(ShadowRules::MarkCountsReplies, CUT_OFF);
}

#[test]
fn a_refill_must_copy_the_marks() {
    holds(REFILLED);
    breaks(ShadowRules::RefillSkipsMarks, REFILLED);
}

#[test]
fn a_lock_from_before_the_switch_stays_marked() {
    holds(MOVING_WHILE_CUT_OFF);
    holds(Shadows { members: 3, commands: 2, ..MOVING_WHILE_CUT_OFF });
    breaks(ShadowRules::NoMarkAtSwitch, MOVING_WHILE_CUT_OFF);
    breaks(ShadowRules::NoMarkAtRenewal, MOVING_WHILE_CUT_OFF);
}

#[test]
fn no_proxy_may_relay_after_the_roll_call() {
    let cut_off = Shadows { commands: 3, faults: &[Fault::Absence, Fault::CutOff], is_bare_del: false, ..ROLL_CALL };
    holds(ROLL_CALL);
    holds(cut_off);
    for rules in [ShadowRules::RelaysUntilSwitch, ShadowRules::ResumesAfterTimeout, ShadowRules::AbsenteeRelays] {
        breaks(rules, cut_off);
    }
}

#[test]
fn a_pattern_is_adopted_in_one_database() {
    holds(TWO_DATABASES);
    breaks(ShadowRules::EveryDatabase, TWO_DATABASES);
}

#[test]
fn beside_a_proxy_without_shadows_no_lock_begins_upstream() {
    const MIXED: Client = client(&[Proxy(0), Unshadowed]);
    const OTHER_DATABASE: Client = Client { database: 1, ..MIXED };
    const UNADOPTABLE: &[Client] = &[client(&[Unshadowed]), client(&[Unadoptable])];

    holds(Shadows { clients: &[MIXED, MIXED], is_moving: false, ..MOVING_WHILE_CUT_OFF });
    breaks(ShadowRules::Design, Shadows { clients: UNADOPTABLE, ..QUORUMS });

    let other_database = Shadows { clients: &[OTHER_DATABASE, OTHER_DATABASE], ..TWO_DATABASES };
    breaks(ShadowRules::Design, other_database);
    holds(Shadows { rules: ShadowRules::EveryDatabase, ..other_database });
}
