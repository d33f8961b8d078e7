//! The seam between the production coordinator and the production link. The checker observes operations here, and
//! canaries alter them or their votes.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redlock_locks::lock::{
    AcquireVote, ExtendVote, Holder, Moment, NodeId, PERMIT_PREFIX, Quorum, RaiseVote, RecordCheck, ReleaseVote,
    RepairStep, RepairVote, Resource, Token, Ttl,
};
use redlock_locks::primary::members::Grace;
use redlock_locks::primary::operation::{CounterRaise, ReclaimStep, Repair};
use redlock_locks::primary::{Ballot, LockNode, NoVoteReason, Operation, Ticket, Vote, WallClock};
use tokio::sync::Notify;

use super::adversary::scheduler::Target;
use super::canaries::Canary;
use super::checker::Claim;
use super::fences::Sent;
use super::network::{State, World};
use super::permits;

/// A simulated proxy's handle for one primary. It wraps the production handle, so that the simulation can check lock
/// operations and inject deliberate bugs into them.
pub(super) struct Node {
    production: Arc<dyn LockNode>,
    world: Arc<World>,
    link: usize,
    /// How many times the proxy had restarted when it created this handle for a primary. Once the proxy has restarted
    /// again, the handle ignores submitted operations.
    life: u64,
    /// The tokens whose acquire request this primary has answered. Filled only for the deliberate bug in which a proxy
    /// does not clean up a failed attempt on primaries that did not answer.
    answered: Arc<Mutex<HashSet<Token>>>,
}

/// Returns one handle per primary, through which this proxy submits lock operations.
pub(super) fn nodes(world: &Arc<World>, proxy: usize) -> Vec<Arc<dyn LockNode>> {
    world.with(|state| {
        let (first_link, life) = (state.proxies[proxy].first_link, state.trackers.lives[proxy]);
        let node = |(production, link)| {
            Arc::new(Node { production, world: Arc::clone(world), link, life, answered: Arc::default() }) as _
        };
        state.proxies[proxy].primaries.nodes().into_iter().zip(first_link..).map(node).collect()
    })
}

impl LockNode for Node {
    fn submit(&self, operation: Operation, timeout: Duration) {
        if matches!(&operation, Operation::Reclaim(it) if matches!(it.details.1, ReclaimStep::Create(_, None))) {
            // This is submitted while a reply is handled, so the world is locked already.
            return self.production.submit(operation, timeout);
        }
        let operation = self.world.with(|state| {
            let is_alive = state.trackers.lives[state.links[self.link].proxy] == self.life;
            is_alive.then(|| state.observe(self.link, &operation))?;
            state.before_request(self.link, Target::of(&operation), index_of(operation.resource().as_bytes()));
            // This tap is the last one added, so it sees a vote before a canary alters it.
            self.inject_bug(state, operation).map(|operation| state.observe_raise(self.link, operation))
        });
        if let Some(operation) = operation {
            self.production.submit(operation, timeout);
        }
    }

    fn wall_clock(&self, now: Moment) -> Option<WallClock> {
        let (clock, lag) =
            (self.production.wall_clock(now)?, self.world.with(|state| state.links[self.link].clock_lag));
        Some(WallClock { micros: clock.micros - lag, ..clock })
    }

    fn address(&self) -> &str {
        self.production.address()
    }

    fn name(&self) -> &str {
        self.production.name()
    }

    fn round_trip(&self) -> Option<Duration> {
        self.production.round_trip()
    }

    fn free_capacity(&self) -> Option<usize> {
        self.production.free_capacity()
    }

    fn window(&self) -> Option<usize> {
        self.production.window()
    }

    fn widen_window(&self, extra: usize) {
        self.production.widen_window(extra);
    }

    fn takes_repairs(&self) -> bool {
        self.production.takes_repairs()
    }

    fn silent_for(&self) -> Duration {
        self.production.silent_for()
    }

    fn notify_on_capacity(&self, on_room: Arc<Notify>) {
        self.production.notify_on_capacity(on_room);
    }

    fn quorum(&self) -> Option<Quorum> {
        self.production.quorum()
    }

    fn max_ttl(&self) -> Option<Ttl> {
        self.production.max_ttl()
    }

    fn grace(&self) -> Option<Grace> {
        self.production.grace()
    }

    fn has_grace(&self) -> bool {
        self.production.has_grace()
    }

    fn grant_delay(&self) -> Option<Duration> {
        self.production
            .grant_delay()
            .filter(|_| self.world.with(|state| state.plan.canary != Some(Canary::GrantNotHeldBack)))
    }

    fn reclaims(&self) -> bool {
        self.production.reclaims()
    }

    fn want_grace(&self) {
        self.production.want_grace();
    }
}

impl Node {
    /// Alters `operation` if the simulation run has a deliberate bug enabled, and drops the configured percentage of
    /// acquire requests. Returns `None` if the operation is dropped.
    fn inject_bug(&self, state: &mut State, operation: Operation) -> Option<Operation> {
        let (node, is_down) = (state.links[self.link].node, state.links[self.link].up().is_none());
        let (proxy, loss) = (state.links[self.link].proxy, state.plan.lost_acquires);
        if loss > 0 && matches!(operation, Operation::Acquire(_)) && state.random.percent(loss.into()) {
            return None;
        }
        if matches!(&operation, Operation::Repair(repair) if Token::value_in(repair.token.as_bytes()).is_some()) {
            state.plan.repairs_adopted.then_some(())?;
        }
        let Some(canary) = state.plan.canary else { return Some(operation) };
        Some(match (canary, operation) {
            // The link compares names to keep a lock's operations in order. The server takes both names for one key.
            (Canary::ReleaseOvertakesAcquire, Operation::Release(mut release)) => {
                let alias = format!("lock-0{}", key_of(&release.resource));
                release.resource = Resource::new(alias, 64).expect("a short name");
                release.into()
            }
            (Canary::WithdrawalSkippedForSilent, Operation::Acquire(mut acquire)) => {
                let (answered, token) = (Arc::clone(&self.answered), acquire.token.clone());
                acquire.ticket = tap(acquire.ticket, node, move |vote, reason| {
                    lock(&answered).extend(reason.is_none().then(|| token.clone()));
                    (vote, reason)
                });
                acquire.into()
            }
            (Canary::WithdrawalSkippedForSilent, Operation::Release(release))
                if release.ticket.is_none() && !lock(&self.answered).contains(&release.token) =>
            {
                return None;
            }
            (Canary::UnsentCountedAsAbsent, Operation::Extend(mut extend)) if is_down => {
                extend.ticket = tap(extend.ticket, node, |_, _| (ExtendVote::Lacking, None));
                extend.into()
            }
            (Canary::UnsentCountedAsAbsent, Operation::Release(mut release)) if is_down => {
                release.ticket = release.ticket.map(|ticket| tap(ticket, node, |_, _| (ReleaseVote::Lacking, None)));
                release.into()
            }
            // For this purpose a refusal is equivalent to a request that was never executed.
            (Canary::PutBackWhereSilent, Operation::Acquire(mut acquire)) => {
                acquire.ticket = replace(acquire.ticket, node, AcquireVote::Silent, AcquireVote::Held(Holder::Unknown));
                acquire.into()
            }
            (Canary::AbsenceCountedInQuarantine, Operation::Extend(mut extend)) => {
                extend.ticket = replace(extend.ticket, node, ExtendVote::LackingInQuarantine, ExtendVote::Lacking);
                extend.into()
            }
            (Canary::FenceStepAtEveryRepetition, Operation::Raise(mut raise)) => {
                let outrun = RaiseVote::Raised(Some(raise.raise.number), RecordCheck::Lost);
                raise.raise.ticket = replace(raise.raise.ticket, node, RaiseVote::Silent, outrun);
                raise.into()
            }
            (Canary::SlowReleaseBarsNothing, Operation::Release(release))
                if release.ticket.is_none() && state.checker.is_released_through(proxy, &release.token) =>
            {
                return None;
            }
            (Canary::SlowReleaseBarsNothing, Operation::Repair(bar)) if matches!(bar.step, RepairStep::Bar { .. }) => {
                bar.ticket.answer(RepairVote::Vacant);
                return None;
            }
            (Canary::TakeOverRevokesNothing, Operation::Repair(repair)) if repair.step == RepairStep::Revoke => {
                Repair { step: RepairStep::Read, ..repair }.into()
            }
            (_, operation) => operation,
        })
    }
}

impl State {
    /// Reports an operation that a proxy submits on `link` to the checkers of the lock guarantees.
    fn observe(&mut self, link: usize, operation: &Operation) {
        let (proxy, node) = (self.links[link].proxy, self.links[link].node);
        self.check_session_operation(proxy, operation);
        match operation {
            Operation::Acquire(acquire) => self.checker.attempted(proxy, &acquire.token),
            Operation::TakeOver(take_over) => self.checker.take_over_asked(node, &take_over.token),
            // A raise that does not read the record is not for a fencing token.
            Operation::Raise(raise) if raise.raise.reads_record => {
                let changed = self.fences().raised_again(&raise.token, raise.raise.number);
                if let Some(what) = changed {
                    self.checker.violate(Claim::FenceStep, key_of(&raise.resource), what);
                }
            }
            _ => {}
        }
    }

    /// If `operation` raises a fencing counter, wraps it so that the checker sees the primary's answer. Returns other
    /// operations unchanged.
    fn observe_raise(&self, link: usize, operation: Operation) -> Operation {
        let observed = |token: &Token, sent, mut raise: Box<CounterRaise>| {
            let (fences, token, number) = (Arc::clone(&self.fences), token.clone(), raise.number);
            lock(&fences).begun(&token);
            raise.ticket = tap(raise.ticket, self.links[link].node, move |vote, reason| {
                (lock(&fences).raise_answered(&token, number, sent, vote), reason)
            });
            raise
        };
        let with_request = Sent::WithRequestTo(self.links[link].node.index());
        match operation {
            Operation::Acquire(mut acquire) => {
                acquire.raise = acquire.raise.map(|raise| observed(&acquire.token, with_request, raise));
                acquire.into()
            }
            Operation::TakeOver(mut take_over) => {
                take_over.raise = take_over.raise.map(|raise| observed(&take_over.token, with_request, raise));
                take_over.into()
            }
            Operation::Raise(mut raise) if raise.raise.reads_record => {
                raise.raise = observed(&raise.token, Sent::Alone, raise.raise);
                raise.into()
            }
            other => other,
        }
    }
}

/// A primary's vote, paired with `None` if it counts or with the reason why it does not.
type Cast<V> = (V, Option<NoVoteReason>);

/// Wraps `ticket`, so that the vote passes through `change` before it is cast.
fn tap<V: Vote + Send + 'static>(
    ticket: Ticket<V>,
    node: NodeId,
    change: impl Fn(V, Option<NoVoteReason>) -> Cast<V> + Send + Sync + 'static,
) -> Ticket<V> {
    Ticket::new(Arc::new(Tap { ticket: Mutex::new(ticket), change }), node)
}

/// Wraps `ticket`, so that a vote equal to `real` is cast as `instead`, and counts. Other votes pass unchanged.
fn replace<V>(ticket: Ticket<V>, node: NodeId, real: V, instead: V) -> Ticket<V>
where
    V: Vote + Clone + PartialEq + Send + Sync + 'static,
{
    tap(ticket, node, move |vote, reason| if vote == real { (instead.clone(), None) } else { (vote, reason) })
}

struct Tap<V: Vote, F> {
    ticket: Mutex<Ticket<V>>,
    change: F,
}

impl<V: Vote, F: Fn(V, Option<NoVoteReason>) -> Cast<V> + Send + Sync> Ballot<V> for Tap<V, F> {
    fn cast(&self, _node: NodeId, vote: V, reason: Option<NoVoteReason>) {
        let (vote, reason) = (self.change)(vote, reason);
        lock(&self.ticket).cast(vote, reason);
    }

    fn may_send(&self, _node: NodeId) -> bool {
        lock(&self.ticket).may_send()
    }

    fn may_repeat(&self, _node: NodeId) -> bool {
        lock(&self.ticket).may_repeat()
    }

    fn generation(&self) -> Option<u32> {
        lock(&self.ticket).generation()
    }

    fn report_ttl(&self, _node: NodeId, left: Option<Duration>) {
        lock(&self.ticket).report_ttl(left);
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the lock name for the simulation's key index: `lock-<index>`, except that the indexes after `permits::LOCK`
/// stand for the permits of that semaphore.
pub(super) fn resource_of(key: usize) -> Resource {
    if let Some(permit) = key.checked_sub(permits::LOCK + 1).filter(|permit| *permit < permits::COUNT) {
        return resource_of(permits::LOCK).permit(permit.try_into().expect("the count is small"));
    }
    Resource::new(format!("lock-{key}").into_bytes(), 64).expect("a short name")
}

pub(super) fn key_of(resource: &Resource) -> usize {
    index_of(resource.as_bytes()).expect("a name that resource_of made")
}

/// Returns the key index of a lock name such as `lock-2`, as the inverse of [`resource_of`], or `None` for any other
/// name. Leading zeros are ignored.
pub(super) fn index_of(name: &[u8]) -> Option<usize> {
    let name = std::str::from_utf8(name).ok()?;
    if let Some(digits) = name.strip_prefix("lock-") {
        return digits.parse().ok();
    }
    let (permit, _) = name.strip_prefix(std::str::from_utf8(PERMIT_PREFIX).ok()?)?.split_once(":lock-")?;
    Some(permits::LOCK + 1 + permit.parse::<usize>().ok()?)
}
