//! Worlds in which a primary is replaced, and the old server lives on.
//!
//! The primary's address leads to a new server, which is empty or a lagging copy. Open connections stay with the old
//! server, and some proxies keep reaching it when they redial. Sometimes the address later leads back to the old one.
//!
//! No refill runs here, so the quarantine ends by time. That is safe only if the new incarnation has been announced by
//! then. So one member is replaced, and no new fault begins while one of its servers is quarantined: those that have
//! already begun end before the quarantine does.

use std::sync::Arc;
use std::time::Duration;

use redlock_locks::primary::{Marker, MarkerState};
use support::{Random, from_environment};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checker::Claim;
use super::client::{Client, Ownership};
use super::history::Actor;
use super::memory_loss::MemoryLoss;
use super::network::State;
use super::plan::{ORDINARY, Pace, Plan};
use super::primary::Micros;
use super::{all_vote_again, begin, on_a_paused_clock, take_through_every_proxy};

/// The simulated length of a failover test. It covers the new server's quarantine, the delay before the old server may
/// be used again, and that one's quarantine.
const DURATION: Micros = 14_000_000;

/// The data with which a server starts when it replaces a primary in a simulated failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Successor {
    Empty,
    /// The new server starts with the old server's latest snapshot, so it lacks recent writes.
    LaggingCopy,
}

impl State {
    /// Starts a server to replace the server `old`, and returns its index. Proxies do not reach it until they are
    /// redirected.
    pub(super) fn start_successor(&mut self, old: usize, data: Successor) -> usize {
        let new = self.primaries.len();
        self.primaries.push(self.primaries[old].successor(new, self.now, data));
        self.health.push(super::network::Health::default());
        self.checker.history.add_event(self.now, Actor::Primary(new), "replaces", old as u64);
        self.fences().counters_lost(self.now);
        new
    }

    /// Makes the link's future connections go to `server`, as after a DNS change. An open connection stays with its
    /// server.
    pub(super) fn redirect(&mut self, link: usize, server: usize) {
        self.links[link].primary = server;
        self.checker.history.add_event(self.now, Actor::Proxy(self.links[link].proxy), "now dials", server as u64);
    }

    /// Whether no server that a proxy dials or is connected to is quarantined, according to the status key that the
    /// proxies store on it.
    fn is_none_quarantined(&self) -> bool {
        let connected = self.links.iter().filter_map(|link| Some(self.connections[link.connection()?].server));
        connected.chain(self.links.iter().map(|link| link.primary)).all(|server| {
            let marker = self.primaries[server].marks().marker.as_deref().and_then(Marker::parse);
            self.primaries[server].is_marked() && marker.is_some_and(|marker| marker.state == MarkerState::Sound)
        })
    }
}

/// Simulates a failover under load with this seed. Returns the number of grants, or the violated guarantee with a
/// description.
async fn world(seed: u64) -> Result<u64, (Claim, String)> {
    let plan = Plan::new(seed, None);
    let pace = Pace { shared: plan.pace.shared, retry_us: 200_000, ..ORDINARY };
    // Lost requests leave many locks with a bare quorum, which a second server can then split.
    let plan = Plan { pace, memory_loss: Some(MemoryLoss::Steps), probe_interval: 400_000, lost_acquires: 20, ..plan };
    let (mut random, counters) = (Random::stream(seed, 3), Arc::default());
    let (around, _driver) = begin(&plan, &mut random, &counters);
    let world = &around.world;
    world.with(|state| state.memory_loss = None);
    let mut clients = JoinSet::new();
    for number in 0..plan.clients {
        let (ownership, stream) = (Ownership::owned_if(random.percent(50)), Random::stream(seed, 100 + number as u64));
        clients.spawn(Client::new(number, ownership, stream, Arc::clone(&around)).live(DURATION));
    }
    let old = random.below(plan.total);
    let links: Vec<usize> = (0..plan.proxies).map(|proxy| proxy * plan.total + old).collect();
    let (mut current, fails_back_at) = (old, random.percent(30).then(|| random.between(10, 40)));
    for turn in 0..DURATION / 200_000 {
        sleep(Duration::from_millis(200)).await;
        world.with(|state| match turn {
            2 => state.primaries[old].save(),
            4 => {
                current = state.start_successor(old, random.pick(&[Successor::Empty, Successor::LaggingCopy]));
                for (proxy, link) in links.iter().enumerate() {
                    if proxy == 0 || random.percent(60) {
                        state.redirect(*link, current);
                    }
                }
                state.lose(links[0]);
            }
            _ if Some(turn) == fails_back_at => {
                current = old;
                for link in &links {
                    state.redirect(*link, old);
                }
            }
            _ if state.is_none_quarantined() => state.inject_fault(),
            _ => {}
        });
        if world.is_over() {
            break;
        }
    }
    if !world.is_over() {
        // The other server is finally shut down.
        world.with(|state| {
            state.heal();
            state.plan.lost_acquires = 0;
            for link in links {
                state.redirect(link, current);
                state.lose(link);
            }
        });
        clients.join_all().await;
        // The remaining server may first have to wait out the pause before a failback.
        sleep(Duration::from_secs(10)).await;
        if all_vote_again(&plan, &around).await {
            take_through_every_proxy(&plan, &around, 1_000, plan.keys).await;
        }
    }
    world.with(|state| match state.checker.violation.take() {
        Some(broken) => {
            let shown = from_environment("REDLOCK_SEED").map_or(150, |_| usize::MAX);
            Err((
                broken.claim,
                format!("{}\n{}\n{plan:?}", state.checker.history.of_key(broken.key, shown), broken.what),
            ))
        }
        None => Ok(counters.rlock_granted.value()),
    })
}

#[test]
fn a_replaced_server_that_lives_on_holds_no_lock_twice() {
    let usual = 0..from_environment("REDLOCK_SEEDS").unwrap_or(1_000).div_ceil(50);
    let seeds = from_environment("REDLOCK_SEED").map_or(usual, |seed| seed..seed + 1);
    let run = |seed| {
        on_a_paused_clock(world(seed)).unwrap_or_else(|(claim, what)| {
            panic!("{claim:?}: {what}\nagain: REDLOCK_SEED={seed} cargo test --package simulation failover")
        })
    };
    let grants: u64 = seeds.clone().map(run).sum();
    println!("{grants} grants in the worlds {seeds:?}");
    assert!(grants >= 10 * (seeds.end - seeds.start), "only {grants} grants");
}
