//! The simulation's implementation of `LockNode`, through which the production coordinator reaches the model primaries.

use std::sync::Arc;
use std::time::Duration;

use redlock_proxy::lock::{Moment, PERMIT_PREFIX, RaiseVote, Resource, Token};
use redlock_proxy::primary::operation::{
    Acquire, Announce, CounterRaise, Extend, Inspect, Raise, Release, Revise, TakeOver,
};
use redlock_proxy::primary::{LockNode, Operation, Ticket, WallClock};

use super::ballot::Ballot;
use super::checker::Claim;
use super::network::{State, World};
use super::permits;
use super::primary::Work;

/// A proxy's end of a link, to which its coordinator submits operations.
pub(super) struct Node {
    world: Arc<World>,
    link: usize,
    address: String,
    /// The incarnation of the proxy that owns this node. After a restart, the old node ignores submissions.
    life: u64,
}

impl Node {
    pub(super) fn new(world: Arc<World>, link: usize) -> Self {
        let life = world.with(|state| state.trackers.lives[state.links[link].proxy]);
        Self { world, link, address: format!("primary-{link}:6379"), life }
    }

    fn is_alive(&self, state: &State) -> bool {
        state.trackers.lives[state.links[self.link].proxy] == self.life
    }
}

impl LockNode for Node {
    fn address(&self) -> &str {
        &self.address
    }

    fn wall_clock(&self, _now: Moment) -> Option<WallClock> {
        self.world.with(|state| if self.is_alive(state) { state.wall_clock_of(self.link) } else { None })
    }

    fn submit(&self, operation: Operation, timeout: Duration) {
        self.world.with(|state| {
            if !self.is_alive(state) {
                return;
            }
            state.submit(self.link, operation, timeout);
        });
    }
}

/// Conversion of submitted operations to simulated requests.
impl State {
    /// Splits an operation into its request, optional raise and ballot, and reports it to the checker.
    pub(super) fn receive(&mut self, link: usize, operation: Operation) -> (Work, Option<Work>, Option<Ballot>) {
        let (proxy, node) = (self.links[link].proxy, self.links[link].node);
        self.look_at_session(proxy, &operation);
        match operation {
            Operation::Acquire(Acquire { resource, token, ttl, raise, ticket, .. }) => {
                self.checker.attempted(proxy, &token);
                let key = key_of(&resource);
                let (raise, behind) = self.take_apart(key, &token, raise);
                let work = Work::Acquire { key, token, ttl_ms: ttl.as_millis() };
                (work, raise, Some(Ballot::Acquire(ticket, behind)))
            }
            Operation::Inspect(Inspect { resource, ticket }) => {
                (Work::Look { key: key_of(&resource) }, None, Some(Ballot::Look(ticket)))
            }
            Operation::TakeOver(TakeOver { resource, found, token, ttl, raise, ticket }) => {
                self.checker.take_over_asked(node, &token);
                let key = key_of(&resource);
                let (raise, behind) = self.take_apart(key, &token, raise);
                let work = Work::TakeOver { key, found: found.to_vec().into(), token, ttl_ms: ttl.as_millis() };
                (work, raise, Some(Ballot::TakeOver(ticket, behind)))
            }
            Operation::Revise(Revise { resource, revision, ticket }) => {
                (Work::Revise { key: key_of(&resource), revision }, None, Some(Ballot::TakeOver(ticket, None)))
            }
            Operation::Raise(Raise { resource, token, raise }) => {
                let CounterRaise { number, reads_record, ticket, .. } = *raise;
                let key = key_of(&resource);
                if let Some(what) = self.fences.drawn_anew(&token, number) {
                    self.checker.violate(Claim::FenceStep, key, what);
                }
                (Work::Raise { key, token, number, looks: reads_record }, None, Some(Ballot::Raise(ticket)))
            }
            Operation::Extend(Extend { resource, token, ttl, ticket }) => {
                let work = Work::Extend { key: key_of(&resource), token, ttl_ms: ttl.as_millis() };
                (work, None, Some(Ballot::Extend(ticket)))
            }
            Operation::Release(Release { resource, token, until, notice, ticket }) => {
                let notice = notice.map(|notice| notice.to_vec().into());
                let work = Work::Release { key: key_of(&resource), token, until, notice };
                (work, None, ticket.map(Ballot::Release))
            }
            Operation::InspectPermits(inspect) => {
                let (permits, ticket) = inspect.into_parts();
                let permits = permits.map(|permit| key_of(&permit)).collect();
                (Work::LookAtPermits { key: permits::LOCK, permits }, None, Some(Ballot::Permits(ticket)))
            }
            Operation::InspectReaders(_) | Operation::Negotiate(_) => {
                unreachable!("no client of the simulation asks who holds a lock, and its members stay")
            }
            Operation::Announce(Announce { resource, notice }) => {
                (Work::Announce { key: key_of(&resource), notice }, None, None)
            }
        }
    }

    /// Splits the raise that follows a request into its message and the ticket for its vote.
    fn take_apart(
        &mut self,
        key: usize,
        token: &Token,
        raise: Option<Box<CounterRaise>>,
    ) -> (Option<Work>, Option<Ticket<RaiseVote>>) {
        let Some(raise) = raise else { return (None, None) };
        let CounterRaise { number, reads_record, ticket, .. } = *raise;
        self.fences.begun(token);
        (Some(Work::Raise { key, token: token.clone(), number, looks: reads_record }), Some(ticket))
    }
}

/// Returns the resource for a key index: `lock-<index>`, or a permit of the lock `permits::LOCK`.
pub(super) fn resource_of(key: usize) -> Resource {
    if let Some(permit) = key.checked_sub(permits::LOCK + 1) {
        return resource_of(permits::LOCK).permit(permit.try_into().expect("few"));
    }
    Resource::new(format!("lock-{key}").into_bytes(), 64).expect("a short name")
}

pub(super) fn key_of(resource: &Resource) -> usize {
    let name = resource.as_bytes();
    let permit = name.strip_prefix(PERMIT_PREFIX);
    let digits =
        permit.or_else(|| name.strip_prefix(b"lock-")).and_then(|rest| rest.split(|byte| *byte == b':').next());
    let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
    let number: usize = digits.and_then(|digits| digits.parse().ok()).expect("a name that resource_of made");
    if permit.is_some() { permits::LOCK + 1 + number } else { number }
}
