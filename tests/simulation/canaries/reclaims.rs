//! The schedules for the canaries of the grace period.

use super::Canary;
use crate::clients::{Client, Renewal};
use crate::directed::{HOLDER, ONCE, SESSION};
use crate::hosts::{A, ABC, B, C, P0, P1};
use crate::oracles::Oracle::Exclusion;
use crate::schedule::Event::{self, Before, Call, Cut, Isolate, Run, Stop};
use crate::schedule::How::Wipe;
use crate::schedule::{EVER, Ms, Schedule};

fn schedule<const N: usize>(events: [(Ms, Event); N]) -> Schedule {
    Schedule::new(40_000, events).with(|it| it.max_ttl = 20_000)
}

/// The holder is cut off until a rival has got its lock, and all members have restarted.
#[test]
fn a_reclaim_counts_only_within_the_previous_validity() {
    let holder = Client { ttl: 3_000, renewal: Renewal::Within, ..HOLDER };
    let events = [
        (0, Run(holder)),
        (100, Isolate(P0, 5_000)),
        (4_000, Run(Client { proxy: 1, ..HOLDER })),
        (4_100, Stop(ABC, Wipe, 100)),
    ];
    Canary::ValidityUnchecked.breaks(Exclusion, &schedule(events));
}

/// C votes for a rival, and loses that vote. The rival's request reaches B when the holder's record has expired there.
#[test]
fn a_grace_period_begins_only_when_no_lost_vote_counts() {
    let holder = [(0, Run(Client { ttl: 3_000, ..SESSION })), (100, Cut(P0, B, EVER)), (100, Call(C, "DEL lock#0"))];
    let rival =
        [(100, Cut(P1, A, EVER)), (100, Cut(P1, B, 3_500)), (110, Run(Client { proxy: 1, wait: 6_000, ..HOLDER }))];
    let loss = [(150, Cut(P1, C, EVER)), (160, Call(C, "FLUSHALL"))];
    Canary::GraceWithoutDelay.breaks(Exclusion, &schedule(holder).and(rival).and(loss));
}

#[test]
fn a_reclaimed_record_is_stored_and_its_loss_restarts_the_quarantine() {
    let reclaimed = schedule([(0, Run(SESSION)), (100, Stop(ABC, Wipe, 100))]);
    Canary::NothingStored.breaks(Exclusion, &reclaimed);
    Canary::QuarantineContinues.breaks(Exclusion, &reclaimed.and([(18_000, Stop(ABC, Wipe, 100))]));
}

/// A refill of B has read the previous holder's record by `at`. Its write arrives after the next holder's last reclaim.
fn overwritten(at: Ms) -> Schedule {
    schedule([
        (0, Run(Client { hold: (at, at), ..ONCE })),
        (100, Before("refill_write", B, 17_000, vec![])),
        (200, Stop(B, Wipe, 100)),
        (at + 100, Run(Client { proxy: 1, ..SESSION })),
        (at + 200, Isolate(C, EVER)),
        (at + 15_000, Isolate(P1, EVER)),
    ])
}

#[test]
fn no_refill_writes_in_a_grace_period() {
    Canary::RefillContinues.breaks(Exclusion, &overwritten(1_200));

    // This refill's first write is a sweep.
    let sweep = [(50, Before("refill_write", B, 0, vec![]))];
    let grace = [(0, Run(Client { lock: 1, proxy: 1, ..SESSION })), (100, Isolate(C, 10_000))];
    Canary::RefillBegins.breaks(Exclusion, &overwritten(11_200).and(sweep).and(grace));
}
