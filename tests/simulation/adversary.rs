//! Worlds in which an adversary delays chosen messages, with realistic timeouts and ttls.
//!
//! The [`scheduler`] delays messages, the [`operator`] causes troubles, and [`holder`]s move between the differing
//! proxies of a [`deployment`]. The [invariants](super::invariants) are the oracle. No history is scripted.
//!
//! Each world draws only a few of the troubles, targets and habits (swarm testing: Groce et al., ISSTA 2012). With all
//! of them at once, no lock would live long enough for a deep fault.

mod deployment;
mod holder;
mod operator;
pub(super) mod scheduler;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use redlock_locks::lock::Quorum;
use redlock_locks::primary::members::Persistence;
use support::{Random, from_environment};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::deployment::Deployment;
use self::holder::{Holder, Kind};
use self::operator::{Trouble, note_calm};
use self::scheduler::Target;
use super::canaries::Canary;
use super::checker::Claim;
use super::history::History;
use super::memory_loss::MemoryLoss;
use super::node::lock;
use super::plan::{ORDINARY, Pace, Plan};
use super::{Broken, on_a_paused_clock, on_all_cores};

/// Number of worlds in an ordinary run.
const WORLDS: u64 = 2_000;
/// The length of a world, in multiples of its `max_ttl_ms`.
const TTLS: u64 = 6;
const HOLDERS: usize = 10;

/// One of the possible draws, in which a canary is caught after fewer worlds.
#[derive(Clone, Copy)]
struct Focus(&'static [Trouble], Kind, Target);

fn run(seed: u64, canary: Option<Canary>, focus: Option<Focus>) -> Result<History, Box<Broken>> {
    let mut random = Random::stream(seed, 22);
    let total = random.pick(&[3, 3, 3, 4, 5]);
    let troubles: Vec<Trouble> = Trouble::ALL.into_iter().filter(|_| random.percent(40)).collect();
    let troubles = focus.map_or(troubles, |focus| focus.0.to_vec());
    // A grace period begins more than five seconds after the loss.
    let ttls: &[u64] =
        if troubles.contains(&Trouble::MajorityLoss) { &[3_000, 30_000, 30_000] } else { &[1_500, 3_000, 6_000] };
    let ttl_ms = random.pick(ttls);
    let disk = Random::stream(seed, 23).pick(&[None, None, None, Some(Persistence::Log), Some(Persistence::Snapshot)]);
    let plan = Plan {
        canary,
        total,
        quorum: Quorum::majority(total).expect("a small set"),
        more_keys: HOLDERS,
        pace: Pace { ttls_ms: [ttl_ms; 4], ..ORDINARY },
        memory_loss: Some(MemoryLoss::Steps),
        lost_acquires: random.pick(&[0, 30, 30]),
        repairs_adopted: true,
        disk: disk.filter(|_| canary.is_none()),
        ..Plan::new(seed, None)
    };
    on_a_paused_clock(async {
        let mut tasks = JoinSet::new();
        let deployment = Deployment::start(plan, &mut tasks);
        sleep(Duration::from_millis(100)).await;
        let mut kinds = [random.pick(&Kind::ALL), random.pick(&Kind::ALL)];
        if let Some(Focus(_, kind, target)) = focus {
            kinds = [kind; 2];
            deployment.world.with(|state| state.scheduler.as_mut().map(|scheduler| scheduler.aim_at(target)));
        }
        for number in 0..HOLDERS {
            tasks.spawn(Holder::new(&deployment, number, random.pick(&kinds)).live());
        }
        for trouble in troubles {
            tasks.spawn(trouble.recur(deployment.clone(), Random::new(random.bits())));
        }
        let world = &deployment.world;
        while world.now() < TTLS * ttl_ms * 1_000 && !world.is_over() {
            sleep(Duration::from_millis(500)).await;
            world.with(note_calm);
        }
        assert!(tasks.try_join_next().is_none(), "a task of world {seed} has panicked");
        world.with(|state| {
            let mut history = std::mem::take(&mut state.checker.history);
            let Some(violation) = state.checker.violation.take() else { return Ok(history) };
            history.truncate(violation.events);
            Err(Box::new(Broken { plan, violation, history, test: "adversary::no_" }))
        })
    })
}

#[test]
fn no_rival_can_get_a_held_lock() {
    let seeds = from_environment("REDLOCK_SEEDS").unwrap_or(WORLDS);
    let seeds = from_environment("REDLOCK_SEED").map_or(0..seeds, |seed| seed..seed + 1);
    let events = Mutex::new(BTreeMap::<&str, u64>::new());
    on_all_cores(seeds.clone(), |seed| {
        let history = run(seed, None, None)?;
        let mut events = lock(&events);
        history.events().for_each(|what| *events.entry(what).or_default() += 1);
        Ok(())
    });
    let (events, worlds) = (lock(&events), seeds.end - seeds.start);
    println!("{worlds} worlds: {events:#?}");
    // Guard against worlds in which too little happens. The minimums, per 100 worlds, are about half of the usual rates.
    let enough = [
        ("RLOCK granted, ms:", 1_500),
        ("RUNLOCK 1", 800),
        ("take-over: done", 500),
        ("proposal: accepted", 1_000),
        ("repair: written", 150),
        ("reclaim: stored", 400),
        ("reclaim: released", 50),
        ("is refilled", 30),
        ("starts from its disk", 20),
        ("changes the members to", 25),
        ("raises max_ttl_ms to", 100),
    ];
    for (what, minimum) in enough {
        let count = events.get(what).copied().unwrap_or(0);
        assert!(count >= worlds / 100 * minimum, "only {count} times `{what}` in {worlds} worlds");
    }
}

#[track_caller]
fn must_be_caught(canary: Canary, claim: Claim, focus: Option<Focus>) {
    // Only about one world in 3,000 catches this canary, and a change of the engine's timing moves it.
    let first = if canary == Canary::TakeOverRevokesNothing { 4_100 } else { 0 };
    let first = from_environment("REDLOCK_SEED").unwrap_or(first);
    let broken = (first..first + WORLDS).find_map(|seed| run(seed, Some(canary), focus).err());
    let broken = broken.unwrap_or_else(|| panic!("{canary:?} broke nothing in {WORLDS} worlds"));
    assert_eq!(broken.violation.claim, claim, "not by what {canary:?} breaks: {broken}");
    println!("{canary:?}, caught at seed {}: {broken}", broken.plan.seed);
}

#[test]
fn deleting_a_lost_session_lock_lets_a_rival_in() {
    must_be_caught(Canary::LostSessionLockDeleted, Claim::Exclusion, None);
}

#[test]
fn a_quarantine_without_the_counters_lowers_a_fencing_token() {
    must_be_caught(Canary::CountersNotCopied, Claim::FenceOrder, None);
}

#[test]
fn a_slow_release_in_one_round_is_undone_by_a_repair() {
    let focus = Focus(&[], Kind::Anonymous, Target::Release);
    must_be_caught(Canary::SlowReleaseBarsNothing, Claim::ReleasedIsGone, Some(focus));
}

#[test]
fn a_take_over_that_revokes_nothing_is_undone_by_a_repair() {
    let focus = Focus(&[], Kind::Owned, Target::Write);
    must_be_caught(Canary::TakeOverRevokesNothing, Claim::ReleasedIsGone, Some(focus));
}

#[test]
fn a_release_without_a_tombstone_is_undone_by_a_raise() {
    let focus = Focus(&[Trouble::MajorityLoss, Trouble::Raise], Kind::Anonymous, Target::Reclaim);
    must_be_caught(Canary::TombstoneIgnored, Claim::ReleasedIsGone, Some(focus));
}
