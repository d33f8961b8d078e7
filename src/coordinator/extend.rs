//! REXTEND and RMEXTEND: extend a lock, and restore its record on primaries that have lost it.
//!
//! A primary that restarts empty may not vote until every lock that it may have lost has expired. A lock that keeps
//! being extended never expires, so unless its record is restored, the restart of another primary would take the lock
//! from its holder. A successful extension therefore sets the record again on each quarantined primary that reported it
//! absent in that same round.
//!
//! Restoring must not undo a release. A release through this proxy first removes the extension from `Restoring`, so it
//! either prevents the restore or is queued after it. A lock released through another proxy can reappear only on the
//! quarantined primary, where it expires with its ttl.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::join_all;

use super::leases::BoundLock;
use super::retry::MembershipBackoff;
use super::{Coordinator, NoQuorum, ValidityWindow};
use crate::clock::Clock;
use crate::counters::Counters;
use crate::lock::{
    AcquireVote, Confirmed, ExtendTally, ExtendVerdict, ExtendVote, Moment, NodeId, NodeSet, Quorum, Resource, Token,
    Ttl, Validity,
};
use crate::primary::{Ballot, Count, NoVoteReason, NoVoteReasons, SingleRound, Ticket, operation};

/// The result of [`Coordinator::extend`].
#[derive(Debug)]
pub enum Extended {
    Extended(Extension),
    /// The token no longer holds the lock.
    Lost,
    NoQuorum(NoQuorum),
}

/// The result of [`Coordinator::extend_several`].
#[derive(Debug)]
pub enum ExtendedSeveral {
    Extended(Vec<Extension>),
    /// The token no longer holds at least one of the locks.
    Lost,
    NoQuorum(NoQuorum),
}

/// A successful extension of a lock's ttl. The remaining validity is computed only when the reply is written.
pub struct Extension {
    coordinator: Arc<Coordinator>,
    round: Arc<SingleRound<Extending>>,
    window: ValidityWindow,
    lease: Option<Arc<BoundLock>>,
}

impl Extension {
    /// Returns whether the extended lock is a session lock that has been lost since the extension.
    pub fn is_lost(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.lock().lease.is_lost())
    }

    /// Returns the validity remaining at `now`, or `None` if it has expired.
    pub fn validity(&self, now: Moment) -> Option<Validity> {
        self.window.validity(now)
    }

    /// Returns the error for an extension whose validity expired before the reply could be written. The lock is still
    /// valid for as long as it was before the extension.
    pub fn too_late(self) -> NoQuorum {
        self.coordinator.explain_too_late(self.round.report())
    }
}

impl fmt::Debug for Extension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Extension({:?})", self.window)
    }
}

/// The votes on one extension of a lock, with the start time and ttl that determine whether they arrive in time.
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

impl SingleRound<Extending> {
    pub(super) fn verdict(&self) -> impl Future<Output = ExtendVerdict> {
        self.answer(|extending| extending.verdict().unwrap_or(ExtendVerdict::NoQuorum))
    }

    /// Returns the primaries that gave a usable reply, and the reasons why the others did not.
    pub(super) fn report(&self) -> (NodeSet, NoVoteReasons) {
        (self.with(|extending| extending.votes.answered()), self.reasons())
    }
}

impl Coordinator {
    /// Extends the lock to at least `ttl` from now, if `token` holds it.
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
        let mut membership_backoff = MembershipBackoff::default();
        let (window, round, verdict) = loop {
            let window = self.window(self.clock.now(), ttl);
            let round = self.submit_extension(&resource, &token, window);
            let verdict = round.verdict().await;
            self.log_extension(&resource, &token, &round, verdict);
            let is_transient = verdict == ExtendVerdict::NoQuorum && self.explain(round.report()).is_transient();
            if !is_transient || !membership_backoff.pause().await {
                break (window, round, verdict);
            }
        };
        match verdict {
            ExtendVerdict::Extended => {
                let extension = Confirmed { started: window.started, ttl };
                if lease.as_ref().is_some_and(|lease| self.extended_bound(lease, extension)) {
                    self.counters.rextend_lost.increment();
                    return Extended::Lost;
                }
                self.counters.rextend_extended.increment();
                self.note_extension(resource.as_bytes(), token.as_bytes(), extension);
                if let Some(restore) = restore {
                    restore.when_complete(Arc::clone(&round), extension);
                }
                Extended::Extended(Extension { coordinator: self, round, window, lease })
            }
            ExtendVerdict::NoQuorum if !lease.as_ref().is_some_and(|lease| self.is_lost(lease)) => {
                self.counters.rextend_noquorum.increment();
                let too_late = window.validity(self.clock.now()).is_none();
                Extended::NoQuorum(if too_late {
                    self.explain_too_late(round.report())
                } else {
                    self.explain(round.report())
                })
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

    /// Extends each of these locks that `token` holds to at least `ttl` from now.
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

    /// Sends all primaries the request to extend the lock, and returns the object that collects their votes.
    pub(super) fn submit_extension(
        &self,
        resource: &Resource,
        token: &Token,
        window: ValidityWindow,
    ) -> Arc<SingleRound<Extending>> {
        let (ttl, timeout) = (window.ttl, window.ttl.node_timeout(self.rules.node_timeout));
        let extending = |quorum| Extending { votes: ExtendTally::new(quorum), window, clock: self.clock };
        self.submit_to_all(extending, timeout, |ticket| operation::Extend {
            resource: resource.clone(),
            token: token.clone(),
            ttl,
            ticket,
        })
    }
}

/// The extensions in flight that may afterwards rewrite their lock's record on primaries that lost it. Each has a
/// unique number. A release removes the entry, so that the record is not rewritten after it.
#[derive(Debug, Default)]
pub(super) struct Restoring {
    latest: AtomicU64,
    extensions: Mutex<HashMap<(Resource, Token), u64>>,
}

/// A guard that allows one extension of a lock to rewrite the lock's record on primaries that lost it, unless a release
/// comes first. Dropping it removes the extension's entry from `Restoring`.
pub(super) struct Restore {
    coordinator: Arc<Coordinator>,
    name: (Resource, Token),
    number: u64,
}

impl Restoring {
    /// Prevents pending extensions from rewriting this lock's record on primaries that lost it, because the lock is
    /// being released.
    pub(super) fn forget(&self, resource: &Resource, token: &Token) {
        // Fast path: no entry is ever added as long as all primaries vote.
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
    /// Writes a lock's record (key and token) again on the primaries in `nodes`, which lack it. `held` is the session
    /// lock, if it is one. The caller must block releases of the lock during the call, so that they are queued after
    /// these writes.
    pub(super) fn put_back(&self, record: &(Resource, Token), nodes: NodeSet, ttl: Ttl, held: Option<Arc<BoundLock>>) {
        let ballot: Arc<dyn Ballot<AcquireVote>> =
            Arc::new(RestoreBallot { held, counters: Arc::clone(&self.counters) });
        for node in nodes.iter() {
            let ((resource, token), ticket) = (record.clone(), Ticket::new(Arc::clone(&ballot), node));
            self.submit(node, operation::Acquire { resource, token, ttl, wants_ttl: false, raise: None, ticket }, ttl);
        }
    }

    /// Registers an extension that is about to start, so that it can later rewrite its record on primaries that lost
    /// it. Returns `None` if every primary may vote, since then none has lost any records.
    pub(super) fn may_restore(self: &Arc<Self>, resource: &Resource, token: &Token) -> Option<Restore> {
        let now = self.clock.now();
        if self.nodes.iter().all(|node| node.wall_clock(now).is_some_and(|clock| clock.votes)) {
            return None;
        }
        let number = self.restoring.latest.fetch_add(1, Ordering::AcqRel) + 1;
        // Owned by the guard, which may live until a silent primary times out.
        let name = (resource.clone(), token.clone());
        self.restoring.lock().insert(name.clone(), number);
        Some(Restore { coordinator: Arc::clone(self), name, number })
    }
}

impl Restore {
    /// Spawns a task that waits until every primary has answered the successful extension or timed out, and then
    /// rewrites the record on those that lost it.
    pub(super) fn when_complete(self, round: Arc<SingleRound<Extending>>, extension: Confirmed) {
        tokio::spawn(async move {
            round.complete().await;
            self.restore(&round, extension);
        });
    }

    fn restore(&self, round: &SingleRound<Extending>, extension: Confirmed) {
        let Self { coordinator, name, number } = self;
        let forgot = round.with(|extending| extending.votes.forgot());
        let Some(ttl) = left(extension, coordinator.clock.now()).filter(|_| !forgot.is_empty()) else { return };
        // Hold the mutex until all requests are queued, so that a release is queued after them.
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

/// Returns the remaining part of the extension's ttl, or `None` if it has run out. A record that is rewritten on a
/// primary gets this ttl, so that it does not outlive the extended ones.
fn left(extension: Confirmed, now: Moment) -> Option<Ttl> {
    let elapsed_ms = u64::try_from(now.since(extension.started).as_millis()).unwrap_or(u64::MAX);
    Ttl::from_millis(extension.ttl.as_millis().saturating_sub(elapsed_ms))
}

/// Receives the replies to the `SET` requests that rewrite a lock's record on primaries that lack it. They count
/// towards no quorum.
struct RestoreBallot {
    /// The session lock whose record is being rewritten, or `None` for an ordinary lock. If a primary refuses the
    /// write, the session lock's next renewal may retry it.
    held: Option<Arc<BoundLock>>,
    counters: Arc<Counters>,
}

impl Ballot<AcquireVote> for RestoreBallot {
    /// A request that restores a record may always be sent, because any release of the lock is queued after it.
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    /// A request that restores a record is never resent, because the lock may have been released in the meantime.
    fn may_repeat(&self, _node: NodeId) -> bool {
        false
    }

    fn cast(&self, node: NodeId, vote: AcquireVote, _reason: Option<NoVoteReason>) {
        // A silent primary may have executed the SET, so it is not marked for a retry.
        if let (Some(held), AcquireVote::Held(_) | AcquireVote::Unsent) = (&self.held, vote) {
            held.refused_at([node].into_iter().collect());
        }
    }

    fn report_set(&self, _node: NodeId) {
        self.counters.rextend_records_restored.increment();
    }
}
