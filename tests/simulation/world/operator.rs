//! What an operator does through the proxies, by the manual's procedures.

use std::sync::Arc;

use redlock_locks::coordinator::ClientPresence;
use redlock_locks::lock::Ttl;
use redlock_locks::set::{Applied, Primaries};
use redlock_locks::settings::Quarantine;

use super::{Proxy, World, sleep, with};
use crate::history::note;
use crate::hosts::{Hosts, PROXIES};
use crate::oracles::Key;
use crate::schedule::{How, Ms};

/// Long enough for seals, and for a proxy's first second.
const WARM_UP: Ms = 4_000;

pub(super) fn all(world: &World, wanted: impl Fn(&super::Process) -> bool) -> Vec<(Proxy, Arc<Primaries>)> {
    let processes = world.processes.iter().filter(|process| wanted(process));
    processes.filter_map(|process| process.connect().zip(process.primaries().cloned())).collect()
}

/// Runs `primaries begin --now` for each new set. Returns whether all members then vote.
pub(super) async fn begin_sets() -> bool {
    for _ in 0..50 {
        sleep(200).await;
        if with(|world| {
            world.processes.iter().all(|it| it.primaries().is_some_and(|it| it.voting() == world.setup.members))
        }) {
            sleep(WARM_UP).await;
            return true;
        }
        for (_, primaries) in with(|world| all(world, |_| true)) {
            let plan = primaries.begin_now(None).await;
            let omits_member = matches!(&plan, Applied::PlannedNow(it, _) if it.start.as_ref().is_some_and(|it| !it.without.is_empty()));
            if let Some(code) = plan.confirmation().filter(|_| !omits_member) {
                primaries.begin_now(Some(&code)).await;
            }
        }
    }
    false
}

pub(super) fn begin(world: &World, proxies: Hosts) {
    for (_, primaries) in all(world, |process| proxies.has(process.host)) {
        let outcome = primaries.begin(primaries.begin(None).confirmation().as_deref());
        note(None, || format!("begin: {outcome}"));
    }
}

pub(crate) fn begin_now(world: &mut World, proxies: Hosts) {
    world.note_waiver();
    for (proxy, primaries) in all(world, |process| proxies.has(process.host)) {
        let confirmed = async move {
            let code = primaries.begin_now(None).await.confirmation()?;
            Some(primaries.begin_now(Some(&code)).await)
        };
        tokio::spawn(async move {
            if let Some(Some(outcome)) = proxy.run(confirmed).await {
                note(None, || format!("begin --now: {outcome}"));
                with(|world| world.verdict.count("ended waits"));
            }
        });
    }
}

pub(super) fn raise_max_ttl(world: &mut World, by: Ms) {
    world.max_ttl += by;
    for process in 0..world.processes.len() {
        let delay = world.random.between(0, 500);
        tokio::spawn(async move {
            sleep(delay).await;
            while with(|world| world.processes[process].is_serving() && reload(world, process).is_none()) {
                sleep(100).await;
            }
        });
    }
}

pub(super) fn lower_max_ttl(world: &mut World, proxies: Hosts, to: Ms) {
    world.lowered_max_ttl = Some(to);
    let mut reloaded = all(world, |process| proxies.has(process.host));
    for (_, primaries) in &reloaded {
        primaries.set_max_ttl(Ttl::clamped(to), true);
    }

    let Some((proxy, primaries)) = reloaded.pop() else { return };
    tokio::spawn(async move {
        let outcome = proxy.run(primaries.lower_max_ttl()).await;
        note(None, || format!("lower-max-ttl: {outcome:?}"));
    });
}

fn reload(world: &World, process: usize) -> Option<()> {
    let (process, max_ttl) = (&world.processes[process], Ttl::clamped(world.max_ttl));
    process.connect()?.coordinator.allow_ttl(max_ttl);
    process.primaries().map(|primaries| primaries.set_max_ttl(max_ttl, true))
}

/// The manual allows one change at a time, and none with `quarantine: off`.
pub(super) fn change_members(world: &mut World, members: Hosts, proxies: Hosts) {
    let is_barred = world.setup.proxies.iter().any(|it| it.quarantine == Quarantine::Off);
    if is_barred || world.truth.sets.iter().any(|set| set.is_changing) {
        return;
    }
    world.configured = members;
    (proxies & world.up).iter().for_each(|proxy| world.stop(proxy, How::Clean, 0));
    for (number, set) in world.truth.sets.iter_mut().enumerate() {
        set.is_changing = true;
        tokio::spawn(apply(number, members));
    }
}

/// If the new list alone cannot agree on the change, the operator finally configures the present members too.
fn add_present_members(world: &mut World, set: usize) {
    let all = world.configured | world.truth.sets[set].listed;
    if world.healed_at.saturating_add(5_000) < world.now && std::mem::replace(&mut world.configured, all) != all {
        (PROXIES & world.up).iter().for_each(|proxy| world.stop(proxy, How::Clean, 0));
    }
}

pub(super) async fn apply(set: usize, members: Hosts) {
    let mut shown = "";
    loop {
        sleep(1_000).await;
        let mut proxies = with(|world| all(world, |it| it.settings.set == set && it.configured == world.configured));
        let Some((proxy, primaries)) = proxies.pop() else { continue };
        let leaving = |world: &mut World| {
            (world.configured & !members).iter().map(|it| world.member_name(it)).collect::<Vec<_>>()
        };
        let Some(outcome) = proxy.run(primaries.apply(&with(leaving))).await else { continue };
        if std::mem::replace(&mut shown, outcome.state()) != outcome.state() {
            note(None, || format!("apply: {outcome}"));
        }
        match outcome {
            Applied::Done => return with(|world| world.truth.sets[set].is_changing = false),
            Applied::Blocked(_) => with(|world| add_present_members(world, set)),
            _ => {}
        }
    }
}

pub(crate) fn break_lock(world: &mut World, lock: usize) {
    let key = Key::of(lock);
    let Some(proxy) = world.ledger.locks.get(&key).and_then(|it| world.proxies(it.set).pop()) else { return };
    tokio::spawn(async move {
        let is_target = |record: &[u8]| {
            with(|world| world.ledger.note_break(key, record));
            true
        };
        proxy
            .run(Arc::clone(&proxy.coordinator).break_lock(key.resource(), is_target, &ClientPresence::default()))
            .await;
    });
}
