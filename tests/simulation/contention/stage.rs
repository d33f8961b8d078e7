//! The running deployment of a [`Setup`], and what can happen to its proxies.

use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_locks::coordinator::{Coordinator, Rules};
use redlock_locks::limits::MAX_TTL_MS_DEFAULT;
use support::{Random, from_environment};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::client::Request;
use super::setup::{Death, Setup};
use crate::history::Actor;
use crate::network::{Event, State, World, drive};
use crate::node::{self, lock};
use crate::overload::SeededEntropy;
use crate::primary::Micros;
use crate::test_bed::{Proxies, wait};
use crate::{permits, start_proxies};

const NEVER: Micros = Micros::MAX / 2;

pub(super) struct Stage {
    pub(super) setup: Setup,
    pub(super) world: Arc<World>,
    pub(super) proxies: Proxies,
    /// The requests that have ended.
    pub(super) requests: Mutex<Vec<Request>>,
    /// For each proxy, breaks its clients' connections.
    pub(super) resets: Vec<Notify>,
    /// Each proxy's background work.
    tasks: Mutex<Vec<AbortHandle>>,
}

impl Stage {
    /// Returns once the proxies are connected, and have had time to detect a dead primary.
    pub(super) async fn start(setup: Setup) -> Arc<Self> {
        let plan = setup.plan;
        let mut random = Random::stream(plan.seed, 32);
        let world = start_proxies(&plan, &mut random, &Arc::default());
        let (proxies, tasks): (Vec<_>, _) = (0..plan.proxies).map(|proxy| coordinator(&setup, &world, proxy)).unzip();
        world.with(|state| {
            state.distance = state.links.iter().map(|link| setup.round_trips[link.proxy][link.primary] / 2).collect();
            state.primaries.iter_mut().for_each(|primary| primary.gain(random.between(0, setup.skew)));
            let listeners = state.links.iter().map(|link| (Arc::downgrade(&proxies[link.proxy]), link.node));
            state.register_listeners(listeners.collect(), plan.notice_loss);
            state.notices.is_logged = from_environment("REDLOCK_SEED").is_some();
            if let Some(primary) = setup.leftover {
                for key in (0..plan.all_keys()).filter(|key| *key != permits::LOCK) {
                    state.primaries[primary].occupy(state.now, key, &[b'0'; 40], Some(MAX_TTL_MS_DEFAULT));
                }
            }
        });
        tokio::spawn(drive(Arc::clone(&world)));
        // In its first 1.25 s a proxy may not have heard of a queue. `restart` covers that period.
        sleep(random.between(1_300_000, 2_300_000)).await;
        assert!(world.with(|state| state.all_vote()), "the proxies have not connected: {setup}");
        if let Some((primary, death)) = setup.dead {
            world.with(|state| kill(state, primary, death));
            sleep(plan.probe_interval + 2 * plan.silence_timeout).await;
        }
        Arc::new(Self {
            setup,
            world,
            resets: proxies.iter().map(|_| Notify::new()).collect(),
            proxies: Proxies::new(proxies.into_iter()),
            requests: Mutex::default(),
            tasks: Mutex::new(tasks),
        })
    }

    /// Shuts a proxy down gracefully, and starts it again. Clients reach it as soon as its links are up.
    pub(super) async fn restart(&self, proxy: usize) {
        self.log(Actor::Proxy(proxy), "closes its queues".to_owned());
        self.proxies.get(proxy).close_queues();
        sleep(2 * self.setup.round_trip()).await;
        self.world.with(|state| state.restart_proxy(proxy));
        let (coordinator, task) = coordinator(&self.setup, &self.world, proxy);
        std::mem::replace(&mut lock(&self.tasks)[proxy], task).abort();
        self.world.with(|state| {
            for link in links_of(state, proxy) {
                state.notices.replace(link, Arc::downgrade(&coordinator));
                state.schedule(state.now, Event::Open { link });
                if self.setup.live_primaries().any(|primary| primary == state.links[link].primary) {
                    state.schedule(state.now + 2 * state.distance[link], Event::Subscribe { link });
                }
            }
        });
        while self.world.with(|state| state.proxies[proxy].primaries.voting()) < self.setup.live_primaries().count() {
            sleep(5_000).await;
        }
        self.log(Actor::Proxy(proxy), "is ready".to_owned());
        self.proxies.replace(proxy, coordinator);
    }

    /// Cuts a proxy off from all but `kept` primaries. With none, it is dead as far as the other proxies can tell.
    pub(super) fn cut_off(&self, proxy: usize, kept: usize) {
        self.world.with(|state| {
            for link in links_of(state, proxy).skip(kept) {
                state.set_cut(link, true);
                state.schedule(state.now, Event::SubscriptionLost { link });
            }
        });
    }

    /// Returns how often each live primary has been asked to store a new record, on average.
    pub(super) fn attempts(&self) -> usize {
        let count = |state: &mut State| state.checker.history.events().filter(|what| what.starts_with("SET")).count();
        self.world.with(count) / self.setup.live_primaries().count()
    }

    pub(super) fn log(&self, actor: Actor, text: String) {
        self.world.with(|state| state.checker.history.add_text(state.now, actor, text));
    }
}

pub(super) async fn sleep(time: Micros) {
    wait(Duration::from_micros(time)).await;
}

fn coordinator(setup: &Setup, world: &Arc<World>, proxy: usize) -> (Arc<Coordinator>, AbortHandle) {
    let (bits, counters) = world.with(|state| (state.random.bits(), Arc::clone(&state.counters)));
    // Each start has a new ID. Its last byte names the proxy in the history.
    let mut rules = Rules { sender: bits << 8 | proxy as u64, ..setup.plan.rules(proxy) };
    if let Some(attempts) = setup.attempts {
        rules.attempts = attempts;
    }
    let entropy = Arc::new(SeededEntropy(AtomicU64::new(bits >> 1)));
    let coordinator = Coordinator::new(node::nodes(world, proxy), rules, world.clock(), entropy, counters);
    let task = tokio::spawn(Arc::clone(&coordinator).run_renewals());
    (coordinator, task.abort_handle())
}

fn links_of(state: &State, proxy: usize) -> Range<usize> {
    let first = state.proxies[proxy].first_link;
    first..first + state.plan.total
}

fn kill(state: &mut State, primary: usize, death: Death) {
    match death {
        Death::Silent => state.health[primary].stalled_until = NEVER,
        Death::Refusing => {
            state.health[primary].unreachable_until = NEVER;
            for link in 0..state.links.len() {
                if state.links[link].primary == primary {
                    state.set_cut(link, true);
                    state.schedule(state.now, Event::SubscriptionLost { link });
                }
            }
        }
    }
}
