//! The canaries that alter operations and votes between the coordinator and the links.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use redlock_locks::lock::{
    AcquireVote, ExtendVote, FenceNumber, Holder, Moment, NodeId, NodeSet, Quorum, RaiseVote, RecordCheck, ReleaseVote,
    RepairStep, RepairVote, Resource, Token, Ttl,
};
use redlock_locks::primary::members::{Grace, Maturity, SetWait};
use redlock_locks::primary::operation::{CounterRaise, Repair};
use redlock_locks::primary::{Ballot, LockNode, NoVoteReason, Operation, Ticket, Vote, WallClock};
use redlock_locks::set::LockSet;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Canary;

struct Faulty {
    inner: Arc<dyn LockNode>,
    id: NodeId,
    canary: Canary,
    /// Shared by the nodes of one proxy.
    notes: Arc<Mutex<Notes>>,
}

#[derive(Default)]
struct Notes {
    answered: HashSet<(usize, Token)>,
    released: HashSet<(usize, Token)>,
    /// How many primaries have accepted each fencing token.
    accepted: HashMap<FenceNumber, usize>,
    /// For each primary and lock, when its backoff ends and how long it was.
    backoffs: HashMap<(usize, Resource), (Instant, Duration)>,
    acquires: usize,
}

/// Returns `nodes` as they are if there is no canary.
pub(crate) fn wrap(canary: Option<Canary>, nodes: Vec<Arc<dyn LockNode>>) -> Vec<Arc<dyn LockNode>> {
    let (Some(canary), shared) = (canary, Arc::default()) else { return nodes };
    let faulty = |(inner, id)| Arc::new(Faulty { inner, id, canary, notes: Arc::clone(&shared) }) as _;
    nodes.into_iter().zip((0..).map_while(NodeId::new)).map(faulty).collect()
}

pub(crate) fn wrap_set(canary: Option<Canary>, inner: Arc<dyn LockSet>) -> Arc<dyn LockSet> {
    let Some(canary) = canary else { return inner };
    Arc::new(FaultySet { canary, inner })
}

#[derive(Debug)]
struct FaultySet {
    canary: Canary,
    inner: Arc<dyn LockSet>,
}

macro_rules! unchanged {
    ($(fn $method:ident($($argument:ident: $type:ty),*) $(-> $output:ty)?;)*) => {
        $(fn $method(&self, $($argument: $type),*) $(-> $output)? {
            self.inner.$method($($argument),*)
        })*
    };
}

impl LockSet for FaultySet {
    unchanged! {
        fn has_grace() -> bool;
        fn reclaims() -> bool;
        fn want_grace();
        fn wait() -> Option<SetWait>;
        fn quorum() -> Option<Quorum>;
        fn not_configured() -> Vec<String>;
    }

    fn grant_delay(&self) -> Option<Duration> {
        self.inner.grant_delay().filter(|_| self.canary != Canary::GrantNotHeldBack)
    }

    /// This is also the limit of a long lock's round.
    fn longest_short_ttl(&self) -> Ttl {
        if self.canary == Canary::LateVotesCounted { Ttl::clamped(60_000) } else { self.inner.longest_short_ttl() }
    }

    fn maturity(&self) -> Option<Maturity> {
        if self.canary == Canary::AgeIgnored { Some(Maturity::UNLIMITED) } else { self.inner.maturity() }
    }

    fn refusal_of(&self, node: NodeId, ttl: Ttl) -> Option<NoVoteReason> {
        self.inner.refusal_of(node, ttl).filter(|_| self.canary != Canary::AgeIgnored)
    }

    fn complete_members(&self) -> NodeSet {
        if self.canary == Canary::IncompleteMemberShowsStray { NodeSet::ALL } else { self.inner.complete_members() }
    }
}

impl LockNode for Faulty {
    unchanged! {
        fn address() -> &str;
        fn name() -> &str;
        fn set_id() -> u32;
        fn round_trip() -> Option<Duration>;
        fn last_round_trip() -> Duration;
        fn shortest_round_trip() -> Duration;
        fn free_capacity() -> Option<usize>;
        fn grace() -> Option<Grace>;
        fn widen_window(extra: usize);
        fn refuses_writes() -> bool;
        fn silent_for() -> Duration;
        fn notify_on_capacity(notify: Arc<Notify>);
        fn wall_clock(now: Moment) -> Option<WallClock>;
        fn last_error() -> Option<String>;
    }

    fn submit(&self, operation: Operation, timeout: Duration) {
        let limit = if self.canary == Canary::LateRepliesIgnored { Duration::from_millis(500) } else { timeout };
        if !self.drops(&operation)
            && let Some(operation) = self.alter(operation)
        {
            self.inner.submit(operation, timeout.min(limit));
        }
    }

    fn takes_repairs(&self) -> bool {
        self.canary != Canary::NoRepair && self.inner.takes_repairs()
    }

    fn is_being_refilled(&self) -> bool {
        self.canary != Canary::NoRepair && self.inner.is_being_refilled()
    }

    fn window(&self) -> Option<usize> {
        match self.canary {
            Canary::FixedWindow => Some(128),
            Canary::FirstComeFirstServed => Some(1 << 20),
            _ => self.inner.window(),
        }
    }
}

impl Faulty {
    fn drops(&self, operation: &Operation) -> bool {
        let (mut notes, index, now) = (lock(&self.notes), self.id.index(), Instant::now());
        match (self.canary, operation) {
            (Canary::WithdrawalSkippedForSilent, Operation::Release(it)) => {
                it.ticket.is_none() && !notes.answered.contains(&(index, it.token.clone()))
            }
            (Canary::SlowReleaseBarsNothing, Operation::Release(it)) => {
                !notes.released.insert((index, it.token.clone()))
            }
            (Canary::AcquiresLost, Operation::Acquire(_)) => {
                notes.acquires += 1;
                notes.acquires % 10 < 7
            }
            (Canary::Backoff, Operation::Extend(it)) => {
                let (until, delay) =
                    notes.backoffs.entry((index, it.resource.clone())).or_insert((now, Duration::from_millis(500)));
                if *until <= now && self.inner.window().is_none() {
                    *delay *= 2;
                    *until = now + *delay;
                }
                now < *until
            }
            _ => false,
        }
    }

    fn alter(&self, operation: Operation) -> Option<Operation> {
        let (node, notes) = (self.id, Arc::clone(&self.notes));
        Some(match (self.canary, operation) {
            // The link compares names to keep a lock's operations in order. The server takes both names for one key.
            (Canary::ReleaseOvertakesAcquire, Operation::Release(mut release)) => {
                release.resource =
                    Resource::new([release.resource.as_bytes(), b"~"].concat(), 64).expect("a short name");
                release.into()
            }
            (Canary::WithdrawalSkippedForSilent, Operation::Acquire(mut acquire)) => {
                let token = acquire.token.clone();
                acquire.ticket = tap(acquire.ticket, node, move |vote, reason| {
                    lock(&notes).answered.extend(reason.is_none().then(|| (node.index(), token.clone())));
                    (vote, reason)
                });
                acquire.into()
            }
            (Canary::UnsentCountedAsAbsent, Operation::Extend(mut extend)) if self.inner.window().is_none() => {
                extend.ticket = tap(extend.ticket, node, |_, _| (ExtendVote::Lacking, None));
                extend.into()
            }
            (Canary::UnsentCountedAsAbsent, Operation::Release(mut release)) if self.inner.window().is_none() => {
                release.ticket = release.ticket.map(|ticket| tap(ticket, node, |_, _| (ReleaseVote::Lacking, None)));
                release.into()
            }
            // For this purpose a refusal is equivalent to a request that was never executed.
            (Canary::PutBackWhereSilent, Operation::Acquire(mut acquire)) => {
                acquire.ticket = replace(acquire.ticket, node, AcquireVote::Silent, AcquireVote::Held(Holder::Unknown));
                acquire.into()
            }
            (Canary::AgeIgnored, Operation::Acquire(mut acquire)) => {
                acquire.ticket = tap(acquire.ticket, node, |vote, reason| match reason {
                    Some(NoVoteReason::Young(_)) => (AcquireVote::Granted, None),
                    reason => (vote, reason),
                });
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
            (Canary::SlowReleaseBarsNothing, Operation::Repair(bar)) if matches!(bar.step, RepairStep::Bar { .. }) => {
                bar.ticket.answer(RepairVote::Vacant);
                return None;
            }
            (Canary::SlowReleaseBarsNothing, Operation::Release(mut release)) => {
                release.tombstone = None;
                release.into()
            }
            (Canary::TakeOverRevokesNothing, Operation::Repair(repair)) if repair.step == RepairStep::Revoke => {
                Repair { step: RepairStep::Read, ..repair }.into()
            }
            (_, Operation::Acquire(mut acquire)) => {
                acquire.raise = acquire.raise.map(|raise| self.miscount(*raise).into());
                acquire.into()
            }
            (_, Operation::Raise(mut raise)) => {
                *raise.raise = self.miscount(*raise.raise);
                raise.into()
            }
            (_, operation) => operation,
        })
    }

    /// Reports that a fencing token was accepted wherever the broken rule would have done without that.
    fn miscount(&self, mut raise: CounterRaise) -> CounterRaise {
        let (canary, number, notes) = (self.canary, raise.number, Arc::clone(&self.notes));
        raise.ticket = tap(raise.ticket, self.id, move |vote, reason| {
            let RaiseVote::Raised(before, _) = vote else { return (vote, reason) };
            let mut notes = lock(&notes);
            let accepted = notes.accepted.entry(number).or_default();
            *accepted += usize::from(before < Some(number));
            match (canary, *accepted) {
                (Canary::NoLookBehindTheRaise, _) => (RaiseVote::Raised(before, RecordCheck::Kept), reason),
                // Their schedules have three members and five.
                (Canary::RaiseCountedOnRefusers | Canary::MajorityOfGrantersForTheFence, 2..) => {
                    (RaiseVote::Raised(None, RecordCheck::Kept), reason)
                }
                _ => (vote, reason),
            }
        });
        raise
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("one thread")
}
