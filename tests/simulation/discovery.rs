//! Worlds in which discovery gives stale and differing answers after a failover.
//!
//! The old master has become a replica, and the new one has another time of day. Each lookup of each proxy returns either.
//! The new master loses no data, so it must be quarantined only once.

use std::sync::Arc;
use std::time::Duration;

use support::Random;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::client::{Client, Ownership};
use super::failover::Successor;
use super::memory_loss::MemoryLoss;
use super::plan::{ORDINARY, Pace, Plan};
use super::{all_vote_again, begin, on_a_paused_clock};

async fn world(seed: u64) {
    let plan = Plan::new(seed, None);
    let pace = Pace { shared: plan.pace.shared, retry_us: 200_000, ..ORDINARY };
    let plan = Plan { pace, memory_loss: Some(MemoryLoss::Steps), probe_interval: 200_000, ..plan };
    let mut random = Random::stream(seed, 3);
    let (around, _driver) = begin(&plan, &mut random, &Arc::default());
    let world = &around.world;
    world.with(|state| state.memory_loss = None);
    let client = |number| {
        Client::new(number, Ownership::owned_if(false), Random::stream(seed, 100 + number as u64), Arc::clone(&around))
    };
    let _clients: JoinSet<_> = (0..plan.clients).map(|number| client(number).live(8_000_000)).collect();
    sleep(Duration::from_millis(500)).await;

    let old = random.below(plan.total);
    let links: Vec<usize> = (0..plan.proxies).map(|proxy| proxy * plan.total + old).collect();
    let new = world.with(|state| {
        state.primaries[old].save();
        let new = state.start_successor(old, Successor::LaggingCopy);
        state.primaries[new].step(state.now, random.pick(&[0, 2_000_000]));
        state.primaries[old].is_replica = true;
        state.redirect(links[0], new);
        new
    });
    let marker =
        || world.with(|state| state.primaries[new].marks().marker.clone().filter(|_| state.primaries[new].is_marked()));
    let mut sound = None;
    for _ in 0..60 {
        sleep(Duration::from_millis(200)).await;
        sound = sound.or_else(|| marker().filter(|marker| marker.ends_with(b"sound")));
        if sound.is_some() {
            world.with(|state| {
                let link = random.pick(&links);
                state.redirect(link, random.pick(&[old, new]));
                state.lose(link);
            });
        }
    }
    world.with(|state| links.iter().for_each(|link| state.redirect(*link, new)));
    assert!(all_vote_again(&plan, &around).await && !world.is_over(), "seed {seed}");
    assert_eq!(marker(), sound, "seed {seed}");
}

#[test]
fn what_a_proxy_saw_on_one_server_is_not_held_against_another() {
    (0..12).for_each(|seed| on_a_paused_clock(world(seed)));
}
