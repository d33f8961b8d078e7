//! REXTEND and RMEXTEND: a lock lives longer, and its record comes back where a primary has forgotten it.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::join_all;

use super::leases::BoundLock;
use super::retry::Settling;
use super::{Coordinator, NoQuorum, ValidityWindow};
use crate::clock::Clock;
use crate::counters::Counters;
use crate::lock::{
    AcquireVote, Confirmed, ExtendTally, ExtendVerdict, ExtendVote, Moment, NodeId, NodeSet, Quorum, Resource, Token,
    Ttl, Validity,
};
use crate::primary::{Ballot, Count, NoVoteReason, NoVoteReasons, Question, Ticket, operation};

/// The end of [`Coordinator::extend`].
#[derive(Debug)]
pub enum Extended {
    Extended(Extension),
    /// The token holds the lock no longer.
    Lost,
    NoQuorum(NoQuorum),
}

/// The end of [`Coordinator::extend_several`].
#[derive(Debug)]
pub enum ExtendedSeveral {
    Extended(Vec<Extension>),
    /// The token holds one of them no longer.
    Lost,
    NoQuorum(NoQuorum),
}

/// A lock that lives longer: its new validity, to be read when the reply is written.
pub struct Extension {
    coordinator: Arc<Coordinator>,
    round: Arc<Question<Extending>>,
    window: ValidityWindow,
    lease: Option<Arc<BoundLock>>,
}

impl Extension {
    /// Whether the lock was bound to a connection and has been lost since.
    pub fn is_lost(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.lock().lease.is_lost())
    }

    /// What the holder may count on at `now`; `None` when nothing is left.
    pub fn validity(&self, now: Moment) -> Option<Validity> {
        self.window.validity(now)
    }

    /// Nothing was left when the reply was to be written: the validity granted before stands.
    pub fn too_late(self) -> NoQuorum {
        self.coordinator.explain(self.round.report(), true)
    }
}

impl fmt::Debug for Extension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Extension({:?})", self.window)
    }
}

/// The votes of an extension, with the time that they have to come in.
pub(super) struct Extending {
    pub(super) votes: ExtendTally,
    pub(super) window: ValidityWindow,
    clock: Clock,
}

impl Extending {
    fn verdict(&mut self) -> Option<ExtendVerdict> {
        let ValidityWindow { started, ttl, drift } = self.window;
        self.votes.poll(self.clock.now(), started, ttl, drift)
    }
}

impl Count for Extending {
    type Vote = ExtendVote;

    fn count(&mut self, node: NodeId, vote: ExtendVote, _quorum: Quorum) -> bool {
        self.votes.handle_vote(node, vote);
        self.verdict().is_some()
    }

    fn is_overdue(&self) -> bool {
        self.window.is_overdue(self.clock.now())
    }
}

impl Question<Extending> {
    pub(super) fn verdict(&self) -> impl Future<Output = ExtendVerdict> {
        self.answer(|extending| extending.verdict().unwrap_or(ExtendVerdict::NoQuorum))
    }

    /// Who gave an answer that counts, and what was wrong with the others.
    pub(super) fn report(&self) -> (NodeSet, NoVoteReasons) {
        (self.with(|extending| extending.votes.answered()), self.reasons())
    }
}

impl Coordinator {
    /// Lets the lock live for at least `ttl` from now, if `token` holds it.
    pub async fn extend(self: Arc<Self>, resource: Resource, token: Token, ttl: Ttl) -> Extended {
        let lease = self.leases.find(&resource, &token);
        if let Some(lease) = &lease {
            lease.lock().lease.used();
        }
        if lease.as_ref().is_some_and(|lease| self.is_lost(lease)) {
            self.counters.rextend_lost.increment();
            return Extended::Lost;
        }
        let restore = self.may_restore(&resource, &token);
        let mut settling = Settling::default();
        let (window, round, verdict) = loop {
            let window = self.window(self.clock.now(), ttl);
            let round = self.submit_extension(&resource, &token, window);
            let verdict = round.verdict().await;
            self.log_extension(&resource, &token, &round, verdict);
            let is_passing = verdict == ExtendVerdict::NoQuorum && self.explain(round.report(), false).is_passing();
            if !is_passing || !settling.pause().await {
                break (window, round, verdict);
            }
        };
        match verdict {
            ExtendVerdict::Extended => {
                let asked = Confirmed { started: window.started, ttl };
                if lease.as_ref().is_some_and(|lease| self.extended_bound(lease, asked)) {
                    self.counters.rextend_lost.increment();
                    return Extended::Lost;
                }
                self.counters.rextend_extended.increment();
                if let Some(restore) = restore {
                    restore.when_complete(Arc::clone(&round), asked);
                }
                Extended::Extended(Extension { coordinator: self, round, window, lease })
            }
            ExtendVerdict::NoQuorum if !lease.as_ref().is_some_and(|lease| self.is_lost(lease)) => {
                self.counters.rextend_noquorum.increment();
                let too_late = window.validity(self.clock.now()).is_none();
                Extended::NoQuorum(self.explain(round.report(), too_late))
            }
            ExtendVerdict::Lost | ExtendVerdict::NoQuorum => {
                self.counters.rextend_lost.increment();
                if let Some(lease) = lease {
                    self.lose_bound(&lease);
                }
                Extended::Lost
            }
        }
    }

    /// Lets all these locks live for at least `ttl` from now, where `token` holds them.
    pub async fn extend_several(
        self: Arc<Self>,
        resources: Arc<[Resource]>,
        token: Token,
        ttl: Ttl,
    ) -> ExtendedSeveral {
        let extensions =
            resources.iter().map(|resource| Arc::clone(&self).extend(resource.clone(), token.clone(), ttl));
        let (mut extended, mut is_lost, mut unsettled) = (Vec::new(), false, None);
        for outcome in join_all(extensions).await {
            match outcome {
                Extended::Extended(extension) => extended.push(extension),
                Extended::Lost => is_lost = true,
                Extended::NoQuorum(reason) => unsettled = unsettled.or(Some(reason)),
            }
        }
        match unsettled {
            _ if is_lost => ExtendedSeveral::Lost,
            Some(reason) => ExtendedSeveral::NoQuorum(reason),
            None => ExtendedSeveral::Extended(extended),
        }
    }

    /// Asks all to let the record live longer.
    pub(super) fn submit_extension(
        &self,
        resource: &Resource,
        token: &Token,
        window: ValidityWindow,
    ) -> Arc<Question<Extending>> {
        let (ttl, timeout) = (window.ttl, window.ttl.node_timeout(self.rules.node_timeout));
        let extending = |quorum| Extending { votes: ExtendTally::new(quorum), window, clock: self.clock };
        self.ask_all(extending, timeout, |ticket| operation::Extend {
            resource: resource.clone(),
            token: token.clone(),
            ttl,
            ticket,
        })
    }
}

// Records that come back on a primary that has forgotten them, when a client extends its lock.
//
// A primary that starts again empty is kept from voting until every lock that it may have forgotten has ended. A lock that is
// extended does not end: unless its record comes back meanwhile, the next restart takes the lock from its holder. So an
// extension that was won sets the record again where a quarantined primary has said, in that very round, that it has none.
//
// That must not undo a release. One through this proxy is queued behind the record, or keeps it from being set: whoever
// releases takes the extension off the list first. What another proxy has released could come back on the quarantined primary
// alone, and ends there with its ttl.

/// The extensions under way after which records may be set again; each with a number of its own.
#[derive(Debug, Default)]
pub(super) struct Restoring {
    latest: AtomicU64,
    extensions: Mutex<HashMap<(Resource, Token), u64>>,
}

/// One of them. Off the list when this is dropped.
pub(super) struct Restore {
    coordinator: Arc<Coordinator>,
    name: (Resource, Token),
    number: u64,
}

impl Restoring {
    /// The lock is being released: its record comes back nowhere.
    pub(super) fn forget(&self, resource: &Resource, token: &Token) {
        // None was ever begun: as long as all primaries vote there is nothing to look for.
        if self.latest.load(Ordering::Acquire) > 0 {
            let mut extensions = self.lock();
            if !extensions.is_empty() {
                extensions.remove(&(resource.clone(), token.clone()));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(Resource, Token), u64>> {
        self.extensions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Coordinator {
    /// Sets a record again on these primaries. The caller keeps every release of it waiting meanwhile, so that it goes behind.
    pub(super) fn put_back(&self, record: &(Resource, Token), nodes: NodeSet, ttl: Ttl, held: Option<Arc<BoundLock>>) {
        let ballot: Arc<dyn Ballot<AcquireVote>> = Arc::new(PutBack { held, counters: Arc::clone(&self.counters) });
        for node in nodes.iter() {
            let ((resource, token), ticket) = (record.clone(), Ticket::new(Arc::clone(&ballot), node));
            self.submit(node, operation::Acquire { resource, token, ttl, asks_ttl: false, raise: None, ticket }, ttl);
        }
    }

    /// An extension is about to begin. `None` while every primary votes: then none has forgotten anything.
    pub(super) fn may_restore(self: &Arc<Self>, resource: &Resource, token: &Token) -> Option<Restore> {
        let now = self.clock.now();
        if self.nodes.iter().all(|node| node.wall_clock(now).is_some_and(|clock| clock.votes)) {
            return None;
        }
        let number = self.restoring.latest.fetch_add(1, Ordering::AcqRel) + 1;
        // Copied out of the read buffer: a primary that is silent lets it wait.
        let name = (resource.clone(), token.clone());
        self.restoring.lock().insert(name.clone(), number);
        Some(Restore { coordinator: Arc::clone(self), name, number })
    }
}

impl Restore {
    /// The extension was won: sets the record again where it was forgotten, once every primary has been heard of.
    pub(super) fn when_complete(self, round: Arc<Question<Extending>>, asked: Confirmed) {
        tokio::spawn(async move {
            round.complete().await;
            self.restore(&round, asked);
        });
    }

    fn restore(&self, round: &Question<Extending>, asked: Confirmed) {
        let Self { coordinator, name, number } = self;
        let forgot = round.with(|extending| extending.votes.forgot());
        let Some(ttl) = left(asked, coordinator.clock.now()).filter(|_| !forgot.is_empty()) else { return };
        // Held until all is queued, so that a release goes behind it.
        let extensions = coordinator.restoring.lock();
        if extensions.get(name) == Some(number) {
            coordinator.put_back(name, forgot, ttl, None);
        }
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        let mut extensions = self.coordinator.restoring.lock();
        if extensions.get(&self.name) == Some(&self.number) {
            extensions.remove(&self.name);
        }
    }
}

/// For how long the record is to live: no longer than those that were extended.
fn left(asked: Confirmed, now: Moment) -> Option<Ttl> {
    let elapsed_ms = u64::try_from(now.since(asked.started).as_millis()).unwrap_or(u64::MAX);
    Ttl::from_millis(asked.ttl.as_millis().saturating_sub(elapsed_ms))
}

/// Receives the answers to a record that is put back, which belong to no round.
struct PutBack {
    /// The lock, where it is bound to a connection: its next renewal may try again.
    held: Option<Arc<BoundLock>>,
    counters: Arc<Counters>,
}

impl Ballot<AcquireVote> for PutBack {
    /// Always: a release goes behind it.
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    /// A release may have gone behind it by then.
    fn may_repeat(&self, _node: NodeId) -> bool {
        false
    }

    fn cast(&self, node: NodeId, vote: AcquireVote, _trouble: Option<NoVoteReason>) {
        // Where the primary was silent it may have run, so it is not repeated.
        if let (Some(held), AcquireVote::Held(_) | AcquireVote::Unsent) = (&self.held, vote) {
            held.refused_at([node].into_iter().collect());
        }
    }

    fn report_set(&self, _node: NodeId) {
        self.counters.rextend_records_restored.increment();
    }
}
