//! For each canary, a schedule that passes without it, and in which a given oracle catches it.
//!
//! Those that cost time and not safety are beside the [directed](crate::directed) tests that they belong to.

use redlock_locks::settings::{Quarantine, Refill};

use super::Canary;
use crate::clients::{Client, Ending, Kind, Renewal};
use crate::directed::{HOLDER, ONCE, SESSION, expect, play, rival, story, without};
use crate::hosts::{A, ABC, B, C, D, Hosts, MASTERS, P0, P1, PROXIES, SENTINELS};
use crate::oracles::Oracle::{self, Cleanup, Deadline, Exclusion, Fencing, Finality, Keeping, Order, Pauses};
use crate::schedule::Event::{
    self, Before, Call, ChangeMembers, Clog, Cut, Failover, FillMemory, Hold, Isolate, RaiseMaxTtl, Reset, Run, Step,
    Stop,
};
use crate::schedule::How::{Clean, Crash, Wipe};
use crate::schedule::{Discovery, EVER, Ms, Old, Schedule};
use crate::server::{Disk, Eviction, Product};
use crate::world::{World, run};

const OWNER: Client = Client { owner: Some(1), ..HOLDER };
const FENCED: Client = Client { kind: Kind::Fenced, ..ONCE };
const FLUSH: &str = "FLUSHALL";
/// A fencing counter that is a day ahead of the clocks.
pub(crate) const COUNTER_AHEAD: &str = "SET redlock-proxy:fence:lock#0 1763865000000000 PX 86400000";

impl Canary {
    pub(crate) fn run(self, schedule: &Schedule) -> World {
        run(&schedule.clone().with(|it| it.canary = Some(self)))
    }

    pub(crate) fn is_caught(self, oracle: Oracle, schedule: &Schedule) -> bool {
        self.run(schedule).verdict.violations.iter().any(|violation| violation.oracle == oracle)
    }

    /// Returns the world without the canary.
    #[track_caller]
    pub(crate) fn breaks(self, oracle: Oracle, schedule: &Schedule) -> World {
        let unnoticed = || story(&schedule.clone().with(|it| it.canary = Some(self)));
        assert!(self.is_caught(oracle, schedule), "{oracle:?} does not notice {self:?}\n{}", unnoticed());
        play(schedule)
    }

    /// Likewise, for the first of some generated schedules in which it is caught.
    #[track_caller]
    pub(crate) fn breaks_one_of(self, oracle: Oracle, schedule: impl Fn(u64) -> Schedule) {
        let seed = (0..400).find(|seed| self.is_caught(oracle, &schedule(*seed)));
        play(&schedule(seed.unwrap_or_else(|| panic!("{oracle:?} does not notice {self:?}"))));
    }
}

fn short<const N: usize>(events: [(Ms, Event); N]) -> Schedule {
    Schedule::new(12_000, events).with(|it| it.max_ttl = 20_000)
}

/// The lock is on A and B, and its proxy cannot repair it.
fn on_two<const N: usize>(holder: Client, events: [(Ms, Event); N]) -> Schedule {
    short([(0, Cut(P0, C, EVER)), (0, Run(holder))]).and(events)
}

fn holding(time: Ms, client: Client) -> Client {
    Client { hold: (time, time), ..client }
}

#[test]
fn a_quorum_is_a_majority_of_distinct_servers() {
    Canary::QuorumOfHalf.breaks(
        Exclusion,
        &short([(0, Cut(P0, C | D, 5_000)), (0, Cut(P1, A | B, 5_000)), (0, Run(HOLDER)), rival(100)])
            .with(|it| it.members = 4)
            .with_settings(|it| it.quarantine = Quarantine::Off),
    );
    let schedule = short([(0, Run(holding(1_500, ONCE))), (100, Call(C, "DEL lock#0"))])
        .with_settings(|it| it.quarantine = Quarantine::Off);
    Canary::OneServerVotesTwice.breaks(Exclusion, &schedule);
}

#[test]
fn a_validity_allows_for_the_elapsed_time_and_for_drift() {
    Canary::ValidityWithoutElapsed.breaks(Exclusion, &short([(0, Hold(ABC, P0, 400)), (0, Run(HOLDER))]));
    let fast = short([(0, Run(HOLDER))]).with(|it| it.clock_rate = (1_009, 1_009));
    Canary::NoDrift.breaks(Exclusion, &fast);
}

/// The withdrawal of a failed attempt arrives after the next one has been granted elsewhere.
#[test]
fn every_attempt_has_its_own_token() {
    let late = |client| short([(0, Hold(P0, A | B, 800)), (0, Run(client))]);
    Canary::BareValue.breaks(Exclusion, &late(ONCE).and([(600, Run(Client { proxy: 1, ..HOLDER }))]));
    Canary::TokenReused.breaks_one_of(Exclusion, |seed| late(Client { seed, patience: Some(100), ..OWNER }));
}

#[test]
fn a_withdrawal_reaches_silent_primaries_and_follows_its_acquire() {
    Canary::WithdrawalSkippedForSilent.breaks(Cleanup, &short([(0, Hold(A | B, P0, 800)), (0, Run(ONCE))]));
    // An acquire with FENCE is held back for its group, and releases go first if there is a backlog.
    for (client, locks) in [(FENCED, 2), (ONCE, 300)] {
        let clients = (0..locks).map(|lock| (lock as Ms, Run(Client { lock, ..client })));
        Canary::ReleaseOvertakesAcquire.breaks(Cleanup, &short([(0, Clog(P0, C, 400))]).and(clients));
    }
}

#[test]
fn all_previous_connections_are_killed() {
    let stale = short([(0, Hold(P0, C, 3_000)), (0, Run(holding(50, ONCE))), (10, Reset(P0, C))]);
    Canary::NoKill.breaks(Cleanup, &stale);
    Canary::OnlyTheLastKilled.breaks(Cleanup, &stale.and([(10, Before("CLIENT", C, 0, vec![Reset(P0, C)]))]));
}

#[test]
fn a_killed_connection_is_waited_for() {
    let stale = short([(0, Before("SET", C, 3_000, Vec::new())), (0, Run(holding(50, ONCE))), (10, Reset(P0, C))]);
    Canary::KillTrusted.breaks(Cleanup, &on_dragonfly(stale));
}

#[test]
fn the_marker_is_read_after_its_batch_on_dragonfly() {
    let flush = |member| (100, Before("SET", member, 10, vec![Call(member, FLUSH)]));
    let rival = (100, Run(Client { proxy: 1, ..ONCE }));
    Canary::NoBarriers.breaks(Exclusion, &on_dragonfly(short([(0, Run(HOLDER)), flush(A), flush(B), rival])));
}

/// The other lock's batch fills the socket, so the acquire and its release share the next one.
#[test]
fn a_release_follows_its_acquire_on_dragonfly() {
    let other = Client { lock: 1, kind: Kind::Shared, ..HOLDER };
    let clogged = short([(0, Clog(P0, C, 30)), (0, Run(other)), (1, Run(holding(0, ONCE)))]);
    let late = [(0, Before("SET", C, 10, Vec::new()))];
    Canary::NoBarriers.breaks(Cleanup, &on_dragonfly(clogged.and(late)));
}

fn on_dragonfly(schedule: Schedule) -> Schedule {
    schedule.with(|it| it.products.fill(Product::Dragonfly(1)))
}

#[test]
fn only_a_sound_members_answer_shows_that_a_lock_is_absent() {
    let renewing = Client { ttl: 9_000, renewal: Renewal::Plain, ..HOLDER };
    Canary::UnsentCountedAsAbsent.breaks(Keeping, &short([(0, Run(renewing)), (100, Cut(P0, A | B, 4_000))]));
    Canary::AbsenceCountedInQuarantine.breaks(Keeping, &short([(0, Run(renewing)), (100, Call(A | B, FLUSH))]));
}

#[test]
fn no_expiry_is_shortened() {
    Canary::ExtendWithoutGreaterThan
        .breaks_one_of(Exclusion, |seed| short([(0, Run(Client { seed, is_erratic: true, ..HOLDER }))]));
    let reader = Client { kind: Kind::Shared, ..HOLDER };
    Canary::SharedEndOfTheLast
        .breaks(Exclusion, &short([(0, Run(reader)), (100, Run(Client { ttl: 1_000, ..reader }))]));
}

/// An abandoned take-over arrives after the owner's next one, which has then been released.
#[test]
fn a_take_over_compares_the_whole_token() {
    let delayed = [A, B, C].map(|member| (90, Before("take_over", member, 2_000, vec![])));
    let renewing = Client { proxy: 1, ttl: 6_000, renewal: Renewal::Plain, ..OWNER };
    let events = [
        (0, Run(Client { ending: Ending::Close, ..holding(0, OWNER) })),
        (100, Run(OWNER)),
        (700, Stop(P0, Crash, EVER)),
        (800, Run(renewing)),
    ];
    Canary::SigningByPrefix.breaks(Keeping, &short(events).and(delayed));
}

#[test]
fn a_lock_is_deleted_only_when_its_holder_asks() {
    for ending in [Ending::Undelivered, Ending::Unread] {
        let late = short([
            (0, Run(OWNER)),
            (100, Run(Client { proxy: 1, ending, renewal: Renewal::Session, ..OWNER })),
            rival(200),
        ]);
        expect(&late, |world| world.granted_at(1).is_some() && world.granted_at(2).is_none());
        assert!(ending == Ending::Unread || Canary::TakeOverWithdrawnWhereSigned.is_caught(Exclusion, &late));
    }
    Canary::ReleasedAtTheEndOfTheStream
        .breaks(Exclusion, &short([(0, Run(Client { ending: Ending::Close, ..holding(100, SESSION) }))]));
    // A failed take-over leaves the session one record, and has one itself.
    let events = [
        (100, Cut(P1, C, EVER)),
        (100, Before("take_over", B, EVER, vec![])),
        (200, Run(Client { proxy: 1, ..OWNER })),
    ];
    let session = Client { ttl: 9_000, owner: Some(1), ..SESSION };
    Canary::LostSessionLockDeleted
        .breaks(Exclusion, &short([(0, Run(session)), (50, Call(C, "DEL lock#0"))]).and(events));
}

/// The release deletes the lock on A. It reaches B only after a repair of A, and never reaches C.
#[test]
fn a_repair_does_not_undo_a_release() {
    let released_at = |time, client| Run(Client { ending: Ending::ReleaseAt(1), ..holding(time, client) });
    let silent = [(0, Cut(P1, C, EVER)), (0, Hold(A, P0, 550)), (0, released_at(520, ONCE)), (500, Hold(P1, B, 400))];
    Canary::PutBackWhereSilent.breaks(Finality, &short(silent));
    let slow =
        [(0, Cut(P1, C, EVER)), (0, released_at(2_900, Client { ttl: 9_000, ..SESSION })), (2_800, Hold(P1, B, 2_000))];
    let patient = short(slow).with(|it| (it.proxies[1].node_timeout, it.proxies[1].silence_timeout) = (3_000, 6_000));
    Canary::SlowReleaseBarsNothing.breaks(Finality, &patient);
}

/// The repair's write to C is held up until the lock has been taken over and released, both of which miss A.
#[test]
fn a_take_over_revokes_the_repairs_of_the_previous_token() {
    let events = [
        (0, Run(Client { ttl: 9_000, owner: Some(1), ..SESSION })),
        (100, Call(C, "DEL lock#0")),
        (100, Cut(P1, A, EVER)),
        (3_800, Before("repair", C, 600, vec![Run(Client { proxy: 1, ..holding(10, OWNER) })])),
    ];
    Canary::TakeOverRevokesNothing.breaks(Finality, &short(events));
}

#[test]
fn a_release_in_a_grace_period_outlasts_it() {
    let holder = Client { ttl: 18_000, ending: Ending::ReleaseAt(1), ..holding(7_000, SESSION) };
    let events = [(0, Run(holder)), (100, Call(ABC, FLUSH)), (7_500, RaiseMaxTtl(1_000))];
    Canary::TombstoneIgnored.breaks(Finality, &Schedule::new(25_000, events).and([(0, Event::DenyNotices(P0, EVER))]));
}

#[test]
fn waiters_go_first_and_end_on_time() {
    let polling = Client { repeats: 2_000, ..ONCE };
    let events = [
        (0, Call(ABC, "SET lock#0 library PX 5000")),
        (10, Run(Client { wait: 9_000, ..ONCE })),
        (2_900, Run(polling)),
    ];
    Canary::NewcomersPassTheLine.breaks(Order, &Schedule::new(4_500, events).and([(3_000, Call(ABC, "DEL lock#0"))]));
    Canary::WaitsASecondLonger.breaks(Deadline, &short([(0, Run(HOLDER)), (10, Run(Client { wait: 500, ..ONCE }))]));
}

/// Of five members, A, B and C have the last fencing token. C, D and E grant next.
#[test]
fn a_quorum_accepts_a_fencing_token() {
    let events = [
        (0, Call(ABC, COUNTER_AHEAD)),
        (0, Cut(P0, MASTERS & !ABC, EVER)),
        (0, Cut(P1, A | B, EVER)),
        (0, Run(FENCED)),
    ];
    let next = [(100, Hold(C, P1, 50)), (100, Run(Client { proxy: 1, ..FENCED }))];
    Canary::MajorityOfGrantersForTheFence.breaks(Fencing, &short(events).and(next).with(|it| it.members = 5));
}

/// B refuses an attempt, but accepts its fencing token. It reaches A and C after a later grant has come and gone.
#[test]
fn only_granters_accept_a_fencing_token() {
    let other = Client { proxy: 1, ..FENCED };
    let delays = [(0, Cut(P1, C, EVER)), (0, Hold(P0, C, 300)), (0, Hold(P0, A, 310))];
    Canary::RaiseCountedOnRefusers
        .breaks(Fencing, &short(delays).and([(0, Run(holding(30, other))), (10, Run(FENCED)), (200, Run(other))]));
}

/// Between an attempt's `SET` and its raise, a retry takes the lock over.
#[test]
fn a_fencing_token_counts_only_while_the_record_is_there() {
    let (owned, delayed) =
        (Client { owner: Some(1), ..FENCED }, [A, B, C].map(|member| (0, Before("raise", member, 200, vec![]))));
    Canary::NoLookBehindTheRaise
        .breaks(Fencing, &short(delayed).and([(0, Run(owned)), (50, Run(Client { proxy: 1, ..holding(500, owned) }))]));
}

#[test]
fn a_silent_primary_does_not_raise_the_fencing_token() {
    let schedule = short([
        (0, Call(ABC, COUNTER_AHEAD)),
        (0, Run(FENCED)),
        (2, Before("raise", A, 700, vec![])),
        (2, Before("raise", B, 700, vec![])),
    ]);
    let has_run_away =
        |world: &World| world.granted_at(0).is_some() && world.ledger.grants[0].fence > Some(1_763_865_000_001_000);
    assert!(has_run_away(&Canary::FenceStepAtEveryRepetition.run(&schedule)) && !has_run_away(&play(&schedule)));
}

#[test]
fn a_quarantine_without_a_refill_copies_the_fencing_counters() {
    let events = [(0, Call(ABC, COUNTER_AHEAD)), (0, Run(FENCED)), (100, Call(A | B, FLUSH))];
    let schedule = Schedule::new(16_000, events).and(without(C, 15_000, FENCED)).with(|it| it.max_ttl = 10_000);
    Canary::CountersNotCopied.breaks(Fencing, &schedule);
}

#[test]
fn a_member_that_has_lost_data_waits() {
    let flushed = on_two(HOLDER, [(100, Call(A, FLUSH)), rival(110)]);
    Canary::QuarantineOff.breaks(Exclusion, &flushed);
    Canary::MaxTtlNotWaitedOut.breaks(Exclusion, &flushed);
    Canary::NewSetToldByUptime.breaks(Exclusion, &short([(0, Run(HOLDER)), (100, Stop(ABC | PROXIES, Wipe, 100))]));
}

/// The second proxy is idle from just before the flush until a rival asks it.
#[test]
fn every_batch_compares_the_marker() {
    let other = |proxy| Run(Client { lock: 1, proxy, ..ONCE });
    let flushed = on_two(HOLDER, [(90, other(1)), (100, Call(A, FLUSH))]).with_settings(|it| it.probe_interval = 2_000);
    Canary::ProbesOnly.breaks(Exclusion, &flushed.clone().and([rival(110)]));
    Canary::ExistsInsteadOfGet.breaks(Exclusion, &flushed.and([(101, other(0)), rival(130)]));
}

#[test]
fn a_marker_from_a_snapshot_or_on_a_replaced_server_is_not_trusted() {
    let restarted = short([
        (0, Call(A, "BGSAVE")),
        (0, Cut(P0, C, EVER)),
        (5, Run(HOLDER)),
        (100, Stop(A, Crash, 100)),
        rival(700),
    ]);
    Canary::RunIgnored.breaks(Exclusion, &restarted);
    let replaced = [
        (1_500, Failover(A, Old::LivesOn)),
        (1_500, Reset(P0, A.standbys())),
        (4_500, Run(HOLDER)),
        (4_600, Call(C, "DEL lock#0")),
    ];
    Canary::IncarnationsHidden.breaks(Exclusion, &short(replaced));
}

#[test]
fn an_eviction_is_noticed() {
    let evictions = (100..110).map(|at| (at, FillMemory(A, 0)));
    let evicted = on_two(HOLDER, [rival(200)]).and(evictions).with(|it| it.eviction = Eviction::Volatile);
    Canary::EvictionsUncounted.breaks(Exclusion, &evicted);
}

/// All members are replaced. The first proxy still reaches the old servers, and none of the new ones.
#[test]
fn replaced_servers_stop_voting_when_their_location_is_outdated() {
    let cut_off = Cut(ABC, ABC.standbys() | SENTINELS | P1, EVER);
    for (discovery, failover) in [(Discovery::Sentinel, cut_off), (Discovery::Name, Failover(ABC, Old::LivesOn))] {
        let events = [(0, Run(SESSION)), (90, Cut(P0, ABC.standbys(), EVER)), (100, failover), rival(30_000)];
        let schedule = Schedule::new(31_000, events).with(|it| (it.max_ttl, it.hides_replicas) = (10_000, true));
        Canary::LocationKept.breaks(Exclusion, &schedule.with(|it| it.discovery.fill(discovery)));
    }
}

/// C has the short record of an attempt whose proxy has died, and B has the holder's. So the refill gives A a blocker.
#[test]
fn a_blocker_outlasts_the_records_that_it_stands_for() {
    let attempt =
        [(0, Cut(P1, A | B, 200)), (0, Run(Client { proxy: 1, ttl: 9_000, ..ONCE })), (50, Stop(P1, Crash, 200))];
    let events = [(50, Reset(P1, A | B)), (60, Run(HOLDER)), (300, Call(A, FLUSH)), rival(11_000)];
    Canary::BlockerExpiresEarly.breaks(Exclusion, &short(attempt).and(events));
}

/// The lock is on A and C. C leaves the set, and A loses its data.
#[test]
fn the_sources_of_a_refill_cover_the_previous_members() {
    let events = [(0, Run(HOLDER)), (100, Call(B, "DEL lock#0")), (1_000, ChangeMembers(A | B, P1))];
    Canary::PreviousMembersIgnored.breaks(Exclusion, &short(events).and([(5_000, Call(A, FLUSH)), rival(9_000)]));
}

#[test]
fn a_clock_step_is_noticed() {
    let stepped = on_two(HOLDER, [(100, Step(A, 3_600_000))]);
    Canary::ClockStepIgnored.breaks(Exclusion, &stepped);
    Canary::StepMissedAcrossReconnect.breaks(Exclusion, &stepped.and([(100, Reset(PROXIES, A))]));
    Canary::GrantNotHeldBack
        .breaks(Exclusion, &short([(0, Run(Client { ttl: 5_000, ..HOLDER })), (100, Step(ABC, 1_000))]));
}

/// A member that has voted again has left a new incarnation on the others, by which most faults of `trust_disk` would
/// show. So these schedules keep the third member away, and restart the proxies.
fn sealed<const N: usize>(events: [(Ms, Event); N]) -> Schedule {
    Schedule::new(30_000, events).trusting(Disk::Shutdown).with(|it| it.max_ttl = 30_000)
}

fn crash_under_a_lock(members: Hosts, at: Ms) -> [(Ms, Event); 2] {
    [(at, Run(HOLDER)), (at + 10, Stop(members | PROXIES, Crash, 200))]
}

#[test]
fn no_snapshot_with_a_seal_is_on_the_disk_of_a_voter() {
    Canary::NoSaveBeforeVoting.breaks(
        Exclusion,
        &sealed([(0, Isolate(C, EVER)), (0, Stop(A | B, Clean, 200))]).and(crash_under_a_lock(A | B, 8_000)),
    );
    let periodic =
        sealed([(0, Call(ABC, "CONFIG SET save '5 1'")), (0, Isolate(C, EVER))]).and(crash_under_a_lock(A | B, 9_000));
    Canary::PeriodicSnapshotsSealed.breaks(Exclusion, &periodic.and([(8_990, Call(A | B, "BGSAVE"))]));
}

#[test]
fn nor_on_the_disk_of_a_member_in_its_grace_period() {
    let reclaimed = [
        (0, Run(Client { ttl: 12_000, ..SESSION })),
        (100, Isolate(C, 16_000)),
        (100, Reset(PROXIES, C)),
        (100, Stop(A, Clean, 200)),
        (100, Call(B, FLUSH)),
    ];
    Canary::NoSaveBeforeGrace.breaks(
        Exclusion,
        &sealed(reclaimed).and([(16_000, Isolate(B, 7_000)), (16_000, Stop(A | PROXIES, Crash, 200))]),
    );
}

/// The lock is on A and B. Then A is away, and B has lost it.
#[test]
fn the_sources_of_a_refill_are_an_intact_majority() {
    let lost =
        sealed([(0, Isolate(C, 8_000)), (3_000, Run(HOLDER)), (3_100, Call(B, FLUSH)), (6_000, Isolate(A, EVER))]);
    Canary::FewerSourcesThanAMajority.breaks(Exclusion, &lost);
    Canary::EveryCleanRestartIsIntact.breaks(Exclusion, &lost.and([(12_000, Stop(B, Clean, 200))]));
}

#[test]
fn a_trusted_restart_allows_for_clocks_that_have_gained() {
    let gained =
        |ttl| sealed([(0, Run(Client { ttl, ..HOLDER })), (10, Stop(ABC, Clean, 200)), (20, Step(ABC, 1_900))]);
    Canary::RecordsNotProlonged.breaks(Exclusion, &gained(10_000));
    Canary::TargetVotesAtOnce.breaks(Exclusion, &gained(2_000));
}

#[test]
fn a_trusted_restart_is_no_excuse_for_a_pause() {
    let restart = sealed([(1_000, Stop(ABC, Clean, 1_000))]);
    Canary::DiskNotTrusted.breaks(Pauses, &restart);
    expect(&restart.with_settings(|it| it.refill = Refill::Off), |world| world.recovered_at(0) > 30_000);
}
