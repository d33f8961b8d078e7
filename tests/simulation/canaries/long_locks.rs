//! A canary for each rule of long locks.

use redlock_locks::settings::Refill;

use super::Canary;
use crate::clients::{Client, Renewal};
use crate::directed::{HOLDER, ONCE};
use crate::hosts::{A, ABC, B, C, P0, P1};
use crate::oracles::Oracle::Exclusion;
use crate::schedule::Event::{self, Cut, Hold, Isolate, Reset, Run, Stop};
use crate::schedule::How::{Crash, Wipe};
use crate::schedule::{EVER, HOUR, Ms, Schedule};

const FREEZE: Client = Client { ttl: HOUR, is_long: true, ..HOLDER };

fn frozen<const N: usize>(length: Ms, events: [(Ms, Event); N]) -> Schedule {
    Schedule::new(length, [(0, Run(FREEZE))]).and(events).with(|it| it.max_ttl = 5_000)
}

#[test]
fn a_member_votes_only_for_ttls_below_its_age() {
    let lost = frozen(20_000, [(1_000, Stop(ABC, Wipe, 100))]);
    Canary::AgeIgnored.breaks(Exclusion, &lost);
}

#[test]
fn a_loss_makes_a_member_young_and_a_refill_no_older_than_its_sources() {
    let lost = frozen(20_000, [(1_000, Stop(ABC, Wipe, 100))]);
    Canary::LossKeepsAge.breaks(Exclusion, &lost);

    let refilled =
        Schedule { length: 40_000, ..lost }.and([(15_000, Stop(A, Wipe, 100)), (25_000, Stop(B, Wipe, 100))]);
    Canary::RefillMakesOld.breaks(Exclusion, &refilled);
}

#[test]
fn a_member_that_waits_out_its_quarantine_gets_the_survivors_long_locks() {
    // Without the foreign key, the member whose quarantine ends last could be refilled from the other two.
    let events = [(5_000, Event::Call(C, "SET session value PX 60000")), (6_000, Stop(A | B, Wipe, 100))];
    let world = Canary::NoPartialCopies.breaks(Exclusion, &frozen(20_000, events));
    assert_eq!((world.excused(Exclusion), world.storing_at(19_000)), (0, ABC));
}

/// The lock is on A and B. A forgets it while B is away, and a short lock's repair then meets the last copy. If that were
/// deleted, A would inherit the age of B and C without it.
#[test]
fn only_a_complete_member_shows_that_a_long_record_is_a_stray() {
    let short = Client { hold: (12_000, 12_000), renewal: Renewal::Plain, ..ONCE };
    let events = [
        (0, Cut(P0, C, 1_000)),
        (0, Reset(P0, C)),
        (5, Run(FREEZE)),
        (500, Stop(P0, Crash, 1_000)),
        (900, Isolate(B, 14_000)),
        (900, Cut(P1, B, 34_000)),
        (900, Stop(A, Wipe, 100)),
        (17_000, Run(short)),
    ];
    let schedule = Schedule::new(60_000, events).with(|it| (it.max_ttl, it.proxies[0].refill) = (5_000, Refill::Off));
    Canary::IncompleteMemberShowsStray.breaks(Exclusion, &schedule);
}

/// A patient proxy has A's vote, while A loses the record and votes for a rival. Only then does B run the request.
#[test]
fn a_round_counts_no_vote_after_max_ttl() {
    let events = [
        (0, Cut(P0, C, EVER)),
        (0, Cut(P1, B, EVER)),
        (0, Hold(P0, B, 4_500)),
        (5, Cut(P0, A, EVER)),
        (10, Stop(A, Crash, 50)),
        (4_000, Run(Client { proxy: 1, ..HOLDER })),
    ];
    let schedule = frozen(8_000, events).with(|it| {
        it.max_ttl = 1_000;
        (it.proxies[0].node_timeout, it.proxies[0].silence_timeout) = (5_000, 10_000);
    });
    Canary::LateVotesCounted.breaks(Exclusion, &schedule);
}
