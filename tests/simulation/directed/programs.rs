//! Random programs on one adopted key, at a pace at which their commands collide.

use support::Random;
use support::linearizable::{Profile, Summary};

use super::{HOLDER, play};
use crate::canaries::Canary;
use crate::clients::{Client, Kind, Programs, Renewal};
use crate::generator::programs;
use crate::hosts::{ABC, Hosts, PROXIES};
use crate::oracles::Oracle;
use crate::schedule::Event::{Call, Cut, FillMemory, Hold, Reset, Run, RunPrograms, Stop};
use crate::schedule::{How, Schedule};
use crate::swarm::seeds;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
enum Faults {
    None,
    Delays,
    Network,
    DataLoss,
}

fn schedule(seed: u64, faults: Faults, profile: Option<Profile>) -> Schedule {
    let random = &mut Random::stream(seed, 3);
    let (max_delay, longest) = [(20, 0), (400, 40), (3_000, 400), (3_000, 400)][faults as usize];
    let (drawn, members, proxies) = (programs(max_delay, random), random.pick(&[3, 3, 5]), random.pick(&[1, 2, 2, 3]));
    let impatience = if faults == Faults::None { 0 } else { drawn.impatience };
    let mut events =
        vec![(0, RunPrograms(Programs { profile: profile.unwrap_or(drawn.profile), impatience, ..drawn }))];
    for _ in 0..if faults == Faults::None { 0 } else { 20 } {
        let (proxy, member, time) =
            (Hosts::proxy(random.below(proxies)), Hosts::one(random.below(members)), random.between(1, longest));
        let event = match random.below([0, 4, 10, 12][faults as usize]) {
            0 | 1 => Hold(proxy, member, time),
            2..=4 => Hold(member, proxy, time),
            5 | 6 => Reset(proxy, member),
            7 => Cut(proxy, member, time),
            8 | 9 => FillMemory(member, time),
            10 => Stop(proxy, How::Crash, time),
            _ => Call(member, "FLUSHALL"),
        };
        events.push((random.between(0, 2_000), event));
    }
    let timeout = random.pick(&[60, 110, 500]);
    Schedule::new(3_000, events).with_proxies(proxies).with_settings(|it| it.node_timeout = timeout).with(|it| {
        (it.seed, it.members, it.max_ttl, it.round_trip, it.jitter) = (seed, members, 2_000, (1, 4), 1);
    })
}

/// Failures are always linearizable, and so are refusals under contention: they alone must not pass the test.
#[test]
fn adopted_keys_are_linearizable() {
    for (faults, failed_percent) in
        [(Faults::None, 1), (Faults::Delays, 10), (Faults::Network, 50), (Faults::DataLoss, 70)]
    {
        let mut total = Summary::default();
        seeds(150).for_each(|seed| total += play(&schedule(seed, faults, None)).ledger.programs[0].2.summary());
        let is_busy = total.failed * 100 <= total.operations * failed_percent && total.grants * 25 >= total.operations;
        assert!(is_busy || seeds(150).count() < 100, "{faults:?}: {total:?}");
    }
}

/// Between distant sites, the lock often changes hands while a command competes for a ballot.
#[test]
fn rivals_alone_outdate_no_command() {
    for profile in Profile::all().filter(|profile| *profile != Profile::Mixed) {
        for seed in seeds(10) {
            let programs = Programs { profile, clients: 5, impatience: 0, ..programs(400, &mut Random::new(seed)) };
            let schedule = Schedule::new(20_000, [(0, RunPrograms(programs))]).with_proxies(3);
            let world = play(&schedule.with(|it| (it.seed, it.round_trip) = (seed, (2, 60))));
            assert_eq!(world.counted("outdated commands"), 0, "{profile:?}, seed {seed}");
        }
    }
}

#[test]
fn pollers_whose_refusal_renews_the_lock_fail_no_release() {
    for seed in seeds(20) {
        let drawn = programs(400, &mut Random::new(seed));
        let programs = Programs { profile: Profile::SetnxThenExpire, clients: 8, impatience: 0, ..drawn };
        let schedule = Schedule::new(20_000, [(0, RunPrograms(programs))]).with_proxies(3);
        let summary =
            play(&schedule.with(|it| (it.seed, it.round_trip) = (seed, (2, 60)))).ledger.programs[0].2.summary();
        assert!(summary.failed == 0 && summary.grants >= 10, "seed {seed}: {summary:?}");
    }
}

#[track_caller]
fn assert_caught(canary: Canary, faults: Faults, profile: Profile) {
    canary.breaks_one_of(Oracle::Linearizability, |seed| schedule(seed, faults, Some(profile)));
}

#[test]
fn a_command_that_has_failed_may_have_had_an_effect() {
    // A release fails after its effect only if a majority's replies are lost.
    let resets = || (1..10).map(|number| (150 * number, Reset(PROXIES, ABC)));
    Canary::RepeatedAfterAnEffect.breaks_one_of(Oracle::Linearizability, |seed| {
        schedule(seed, Faults::Delays, Some(Profile::RenewalBesideDelete)).and(resets())
    });

    assert_caught(Canary::ErrorMeansNoEffect, Faults::Network, Profile::EqualValues);
    assert_caught(Canary::ErrorMeansNoEffect, Faults::Network, Profile::Reentrant);
}

#[test]
fn equal_values_do_not_add_up() {
    assert_caught(Canary::EqualValuesAddUp, Faults::Delays, Profile::EqualValues);
}

#[test]
fn a_read_confirms_the_grant_that_it_shows() {
    assert_caught(Canary::InventedHolder, Faults::None, Profile::ValueReaders);
    assert_caught(Canary::ConfirmedGrantWithdrawn, Faults::Delays, Profile::ValueReaders);
}

/// A renewal's promises arrive after the lock has expired, and has a new holder.
#[test]
fn a_change_compares_the_record_that_it_has_read() {
    let adopted = Client { kind: Kind::Adopted, ttl: 600, renewal: Renewal::Plain, ..HOLDER };
    let delayed =
        (0..3).map(|member| (0, crate::schedule::Event::Before("take_over", Hosts::one(member), 800, vec![])));
    let schedule = Schedule::new(3_000, [(0, Run(adopted)), (800, Run(Client { proxy: 1, ..HOLDER }))]).and(delayed);
    Canary::CommitWithoutComparing.breaks(Oracle::Exclusion, &schedule);
}
