//! What happens to a deployment: partitions, data losses, and changes of the members and of `max_ttl_ms`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use redlock_locks::lock::{NodeId, Ttl};
use redlock_locks::primary::members::{CandidateState, ChangeStep, Name};
use support::Random;
use tokio::time::{sleep, timeout};

use super::deployment::Deployment;
use super::scheduler::{Delay, Scheduler};
use crate::history::Actor;
use crate::network::State;
use crate::primary::{Micros, RestartFrom};
use crate::proxy::NAMES;

/// An undisturbed time in which a proxy can notice a loss and read the other members.
const CALM: Micros = 5_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    Partition,
    MinorityLoss,
    MajorityLoss,
    MemberChange,
    Raise,
}

impl Trouble {
    pub(super) const ALL: [Self; 5] =
        [Self::Partition, Self::MinorityLoss, Self::MajorityLoss, Self::MemberChange, Self::Raise];

    /// Causes this trouble again and again, at random times and during delays.
    pub(super) async fn recur(self, deployment: Arc<Deployment>, mut random: Random) {
        let ttl = deployment.plan.pace.longest_ttl_ms() * 1_000;
        // A loss must leave time for its quarantine.
        let is_loss = matches!(self, Self::MinorityLoss | Self::MajorityLoss);
        let interval = ttl * if is_loss { 4 } else { random.pick(&[1, 1, 3]) };
        sleep(Duration::from_micros(random.between(0, ttl))).await;
        loop {
            let pause = Duration::from_micros(random.between(0, interval / 2));
            if timeout(pause, deployment.struck.notified()).await.is_ok() {
                let delay = deployment.world.with(|state| state.scheduler.as_mut().map(Scheduler::near_a_bound));
                sleep(Duration::from_micros(random.between(0, delay.unwrap_or(0)))).await;
            }
            match self {
                Self::Partition => deployment.world.with(|state| {
                    let lasts = random.between(0, 2 * ttl);
                    state.delay(random.below(state.links.len()), Delay::Partition, lasts);
                    state.disturbed_until(state.now + lasts);
                }),
                Self::MinorityLoss => lose_data(&deployment, 1, &mut random).await,
                Self::MajorityLoss => {
                    let total = deployment.plan.total;
                    lose_data(&deployment, random.pick(&[total / 2 + 1, total]), &mut random).await;
                }
                Self::MemberChange => deployment.world.with(|state| change_members(state, &mut random)),
                Self::Raise => raise_max_ttl(&deployment, &mut random).await,
            }
            sleep(Duration::from_micros(random.between(0, interval))).await;
        }
    }
}

async fn lose_data(deployment: &Deployment, count: usize, random: &mut Random) {
    let (first, apart_ms) = (random.below(deployment.plan.total), random.pick(&[0, 0, 1_000]));
    for primary in (first..first + count).map(|number| number % deployment.plan.total) {
        deployment.world.with(|state| {
            let has_disk = state.plan.disk.is_some();
            match random.below(4) {
                _ if has_disk && random.percent(60) => state.restart_cleanly(primary, random.pick(&[0, 0, 900_000])),
                1 | 2 if has_disk => state.restart_after_a_crash(primary),
                0 => state.restart(primary, RestartFrom::Empty),
                1 => state.restart(primary, RestartFrom::Snapshot),
                _ => state.flush_all(primary),
            }
            // A link may notice a restart only by its silence.
            let links = 0..state.links.len();
            let severed = |link: &usize| state.links[*link].up().is_some_and(|it| state.connections[it].severed);
            let silence = links.filter(severed).map(|link| state.links[link].silence_timeout).max();
            state.disturbed_until(state.now + 2 * silence.unwrap_or(0));
            let saved = random.below(state.primaries.len());
            // A proxy needs time to notice an operator's save, which the adversary may not leave it.
            if !has_disk {
                state.primaries[saved].save();
            }
        });
        sleep(Duration::from_millis(random.between(0, apart_ms))).await;
    }
}

/// Removes a member, or adds the removed one again. Only the first proxy does, which stands in for Paxos.
fn change_members(state: &mut State, random: &mut Random) {
    let all: Vec<Name> = NAMES[..state.plan.total].iter().filter_map(|name| Name::new(name)).collect();
    let changed = state.with_members(0, |known, _, now| {
        let members = known.newest().filter(|_| known.next_change_in(now).is_none())?;
        let mut wanted = all.clone();
        if members.names().len() == all.len() {
            wanted.remove(random.below(all.len()));
        }
        let candidate = |name: &Name| {
            let votes = known.votes(NodeId::new(all.iter().position(|it| it == name)?)?, now).is_ok();
            Some(if votes { CandidateState::Votes } else { CandidateState::Silent })
        };
        let ChangeStep::Choose(_, next) = ChangeStep::next(members, &wanted, candidate) else { return None };
        known.adopt(&next, now);
        Some(wanted.len() as u64)
    });
    if let Some(count) = changed.flatten() {
        state.checker.history.add_event(state.now, Actor::Proxy(0), "changes the members to", count);
        state.disturbed_until(state.now);
    }
}

/// Raises `max_ttl_ms` on one proxy after another.
async fn raise_max_ttl(deployment: &Deployment, random: &mut Random) {
    let max_ttl_ms = deployment.max_ttl_ms.load(Ordering::Relaxed) + random.between(1, 1_000);
    for (number, proxy) in deployment.proxies.iter().enumerate() {
        proxy.allow_ttl(Ttl::clamped(max_ttl_ms));
        deployment.world.with(|state| {
            let link = state.proxies[number].first_link;
            state.with_members(link, |known, _, _| known.set_max_ttl(Ttl::clamped(max_ttl_ms), true));
            state.checker.history.add_event(state.now, Actor::Proxy(number), "raises max_ttl_ms to", max_ttl_ms);
            state.disturbed_until(state.now);
        });
        sleep(Duration::from_millis(random.between(0, 2_000))).await;
    }
    deployment.max_ttl_ms.store(max_ttl_ms, Ordering::Relaxed);
}

/// Notes the quarantined primaries for which there has been time to fetch the other members' fencing counters.
pub(super) fn note_calm(state: &mut State) {
    let now = state.now;
    if state.scheduler.as_ref().is_some_and(|scheduler| scheduler.calm_from + CALM < now) {
        let waiting = state.primaries.iter_mut().filter(|primary| !primary.may_vote() && primary.members().is_some());
        waiting.for_each(|primary| primary.calm_at = Some(now));
    }
}
