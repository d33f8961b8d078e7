//! Runs the requests of the production refill on model primaries.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use redlock_locks::lock::{FENCE_PREFIX, NodeId, Token};
use redlock_locks::primary::refill::{
    Edit, Peers, RefillError, RefillProgress, RefillScope, RefillSet, RefillStatus, Refilled, ScriptCalls, Stored,
};
use redlock_locks::primary::{Marker, MarkerState, NoVoteReason, RefillOrder};
use redlock_locks::protocol::Answer;

use super::adversary::scheduler::Target;
use super::canaries::Canary;
use super::history::Actor;
use super::network::{State, World};
use super::node::resource_of;
use super::primary::{Micros, Primary};

/// The kinds of request made by a refill, so that a scenario can pause at one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Scan,
    Read,
    Write,
    Mark,
}

/// Lets a test pause and observe one proxy's refills.
#[derive(Debug, Default)]
pub(super) struct Controls {
    /// If set, a refill pauses before any request of this kind.
    pub(super) stops_at: Mutex<Option<Step>>,
    pub(super) stops: AtomicU64,
    pub(super) marks: AtomicU64,
}

/// Gives one proxy's refill access to the simulated primaries. Real proxies let only one of them refill a primary; here
/// all proxies do so concurrently.
pub(super) struct RefillAccess {
    world: Arc<World>,
    first_link: usize,
    /// The names of all lock records, followed by the names of all fencing counters.
    names: Vec<Bytes>,
    refilled: NodeId,
    calls: ScriptCalls,
    controls: Arc<Controls>,
    canary: Option<Canary>,
}

impl RefillAccess {
    pub(super) fn new(
        world: &Arc<World>,
        proxy: usize,
        refilled: NodeId,
        scope: RefillScope,
        controls: Arc<Controls>,
    ) -> Self {
        let (first_link, plan) = world.with(|state| (state.proxies[proxy].first_link, state.plan));
        let (keys, canary) = (plan.all_keys(), plan.canary);
        let with_prefix =
            |prefix: &'static [u8]| (0..keys).map(move |key| [prefix, resource_of(key).as_bytes()].concat().into());
        let names = with_prefix(b"").chain(with_prefix(FENCE_PREFIX)).collect();
        Self { world: Arc::clone(world), first_link, names, refilled, calls: ScriptCalls::new(scope), controls, canary }
    }

    /// Simulates one round trip of a refill: applies `run` to `node`, then checks `node` for data loss. Waits first
    /// while the test has paused requests of the kind `step`.
    async fn ask<T>(
        &self,
        node: NodeId,
        (step, edits): (Step, &[(Bytes, Edit)]),
        run: impl FnOnce(&mut Primary, Micros) -> Option<T>,
    ) -> Refilled<T> {
        while *self.controls.stops_at.lock().expect("the mutex is not poisoned") == Some(step) {
            self.controls.stops.fetch_add(1, Relaxed);
            sleep(10).await;
        }
        let (link, asked) = (self.first_link + node.index(), self.world.now());
        let failed = || RefillError::Failed(node.index().to_string(), NoVoteReason::ConnectionLost);
        self.world.with(|state| state.before_request(link, Target::Refill, None));
        sleep(self.world.with(|state| one_way_delay(state, link, 0))).await;
        let ran = self.world.with(|state| {
            state.links[link].up()?;
            let primary = &mut state.primaries[node.index()];
            let ran = (!primary.is_replica).then(|| (run(primary, state.now), primary.seen(state.now)))?;
            if ran.0.is_some() {
                self.observe(state, node, step, edits);
            }
            Some(ran)
        });
        let (answer, seen) = ran.ok_or_else(failed)?;
        sleep(self.world.with(|state| one_way_delay(state, link, 1))).await;
        let counts =
            self.world.with(|state| state.links[link].run == seen.run && state.check_batch(link, asked, &seen));
        answer.filter(|_| counts || node == self.refilled).ok_or(RefillError::Changed)
    }

    /// Reports a request that has just run to the checkers.
    fn observe(&self, state: &mut State, node: NodeId, step: Step, edits: &[(Bytes, Edit)]) {
        let actor = Actor::Primary(node.index());
        for (name, edit) in edits {
            let (what, value) = match edit {
                Edit::Put(value, _) | Edit::PutReader(value, _) => ("refill: copied", Some(value)),
                Edit::Delete(value, _) | Edit::DeleteReader(value, _) => ("refill: deleted", Some(value)),
                Edit::Raise(..) | Edit::Promise(_) => ("refill: counter copied", None),
            };
            let token = value.and_then(|value| Token::new(value.clone()).ok());
            if let Some(token) = &token {
                state.checker.endings.written_unguarded(state.now, token);
            }
            state.checker.history.add(state.now, self.key(name), actor, what, token.as_ref(), None);
        }
        if step == Step::Mark {
            state.checker.history.add_event(state.now, actor, "is refilled", 0);
        }
        state.check_all_invariants("a step of a refill");
    }

    /// Returns the index of the lock whose record or fencing counter has this name.
    fn key(&self, name: &Bytes) -> usize {
        self.names.iter().position(|known| known == name).expect("it was scanned") % (self.names.len() / 2)
    }
}

impl RefillSet for RefillAccess {
    fn order(&self, node: NodeId) -> Option<RefillOrder> {
        let mut order = self.world.with(|state| state.refill_order(self.first_link + node.index()))?;
        match self.canary {
            Some(Canary::FewerSourcesThanAMajority) => order.needed = 1,
            Some(Canary::TargetVotesAtOnce) => {
                order.sources.iter_mut().for_each(|(_, marker)| marker.state = MarkerState::Sound);
            }
            _ => {}
        }
        Some(order)
    }

    fn counters_order(&self, node: NodeId) -> Option<RefillOrder> {
        let link = self.first_link + node.index();
        self.world.with(|state| {
            let order = state.with_members(link, |known, node, now| known.counters_order(node, now))?;
            order.filter(|_| state.plan.canary != Some(Canary::CountersNotCopied))
        })
    }

    async fn check_users(&self, _node: NodeId, _sources: &[NodeId]) -> Refilled<Peers> {
        Ok(Peers::Current)
    }

    async fn scan(&self, node: NodeId, cursor: u64) -> Refilled<(u64, Vec<Bytes>)> {
        let mut pages = self.names.chunks(5).skip(usize::try_from(cursor).expect("the count is small"));
        let (mut names, next) = (pages.next().expect("a page").to_vec(), pages.next().map_or(0, |_| cursor + 1));
        self.ask(node, (Step::Scan, &[]), |primary, now| {
            names.retain(|name| primary.call(now, &[b"PTTL", name]) != Answer::Integer(-2));
            Some((next, names))
        })
        .await
    }

    async fn read(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Stored>> {
        self.ask(node, (Step::Read, &[]), |primary, now| Some(primary.refill_read(now, names))).await
    }

    async fn strings(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Option<Bytes>>> {
        let string = |reply| if let Answer::Bulk(value) = reply { Some(value) } else { None };
        self.ask(node, (Step::Scan, &[]), |primary, now| {
            Some(names.iter().map(|name| string(primary.call(now, &[b"GET", name]))).collect())
        })
        .await
    }

    async fn write(&self, node: NodeId, marker: &Marker, edits: &[(Bytes, Edit)]) -> Refilled<()> {
        let mut edits = edits.to_vec();
        for (_, edit) in &mut edits {
            match (self.canary, edit) {
                (Some(Canary::CopyGetsNoExtraTime), Edit::Put(_, life_ms)) => *life_ms -= 2_000,
                // It has only the other fault.
                (Some(Canary::TargetVotesAtOnce), Edit::Put(_, life_ms)) => *life_ms += 2_000,
                _ => {}
            }
        }
        self.ask(node, (Step::Write, &edits), |primary, now| primary.refill_write(now, &self.calls, marker, &edits))
            .await?
    }

    async fn claim(&self, _: NodeId, _: &Marker, _: RefillProgress) -> Refilled<Option<RefillProgress>> {
        Ok(None)
    }

    async fn mark(&self, node: NodeId, marker: &Marker) -> Refilled<()> {
        self.ask(node, (Step::Mark, &[]), |primary, now| primary.refill_finish(now, marker)).await?;
        self.controls.marks.fetch_add(1, Relaxed);
        Ok(())
    }

    fn show(&self, _node: NodeId, _status: Option<RefillStatus>) {}
}

/// Returns the milliseconds that a request (`direction` 0) or a reply (1) takes. The adversary's delays apply too.
pub(super) fn one_way_delay(state: &mut State, link: usize, direction: usize) -> u64 {
    let longest = if state.has_faults && state.random.percent(10) { 300 } else { 3 };
    let connection = state.links[link].up().filter(|_| state.scheduler.is_some());
    let stopped_until = connection.map_or(0, |connection| state.connections[connection].stopped_until[direction]);
    state.random.between(0, longest) + stopped_until.saturating_sub(state.now) / 1_000
}

pub(super) async fn sleep(milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
}
