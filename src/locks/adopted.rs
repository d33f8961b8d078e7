//! Runs lock code on an adopted key so that the key behaves like one key of one Redis server.
//!
//! The code is evaluated on the state of the key, which gives its replies and at most one change. If another client
//! changes the key first, the code is evaluated again. That happens only while it has certainly had no effect;
//! if that stays unknown, the reply is an error.
//!
//! | module | step |
//! |---|---|
//! | `take` | creates a grant, with one round of `SET … NX` as RLOCK does |
//! | `unconfirmed` | answers the rivals and readers of a new grant with few ballots |
//! | `renewing_take` | does the same for rivals whose refusal renews the lock |
//! | `proposal` | confirms, rewrites or releases a grant, with the two phases of Paxos |
//! | `ending` | deletes the records of a released grant, and leaves tombstones |
//! | `last_write` | skips the read if this proxy wrote the record, which it keeps in a `recent` cache |
//! | `patience` | waits for slow and absent primaries |
//! | `outage` | ends a wait that blocks other commands |
//! | `age` | tells whether a lock is older than a command that has waited |
//! | `doubt` | finds out whether a proposal without a verdict has taken effect |
//! | `minority` | serves a grant that may be held, although no quorum is known to have it |
//! | `polling` | lets the waiters for a hash lock share their reads |
//! | `watch` | tells the watchers of a free key that it was taken |
//! | `expiry` | makes the records outlive what the client was promised |
//! | `flags` | stores facts about a pattern that end by themselves |
//! | `key_queue` | serializes this proxy's proposals for one key |
//!
//! Each grant is a Paxos register, with the ballots in its record. An internal lock around each change would also
//! serialize them, but a proxy that dies while holding it leaves a partial write that the next one cannot order without
//! ballots.
//!
//! # Round trips
//!
//! An acquisition and a read take one round trip each. A reply may show only a state that a quorum has accepted, so the
//! first read after an acquisition also confirms it with a proposal. A renewal takes three: the read, the promises and
//! the accept. So does a release, or four if a primary lacks the record. The proxy that last wrote the record saves the
//! read.
//!
//! Under contention, a command is retried for two seconds, or four times `node_timeout_ms` if that is longer. The reply
//! is then `TRYAGAIN`, or a refusal for an acquisition that has lost to a holder. After 2^28 renewals the ballots run
//! out, and the reply is `TRYAGAIN` until the lock expires.
//!
//! An overwrite of the value is a proposal on the same grant. As a new grant, it could stop halfway and leave neither
//! on a quorum, while the first client still relies on its lock.
//!
//! # Other locks on an adopted key
//!
//! While an `RLOCK` holds the key, `GET` returns a digest of its token, `SET … XX` returns null, and other overwrites
//! are rejected. To hash commands, the key is a hash without the caller's field. `WATCH` misses an `RLOCK` that both
//! begins and ends before `EXEC`. A `SHARED` lock or a value of another type appears as an existing key that can be
//! neither renewed nor deleted. For a shared lock, `GET` returns `WRONGTYPE`.

mod age;
mod doubt;
mod ending;
mod expiry;
mod flags;
mod key_queue;
mod last_write;
mod minority;
mod outage;
mod patience;
mod polling;
mod proposal;
mod recent;
mod renewing_take;
mod take;
mod unconfirmed;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use redlock_core::adoption::{Acceptance, Evaluation, OnGrant, Reach};
use tokio::time::{sleep, timeout};

use self::age::AgeQueries;
use self::doubt::Doubt;
pub use self::expiry::AdoptedLock;
use self::expiry::{Prolonged, about_to_expire};
pub use self::flags::{FLAG_LABELS, Flag};
use self::key_queue::{KeyGuard, KeyQueues};
use self::last_write::LastWrite;
use self::minority::Candidates;
use self::outage::Outage;
use self::patience::Patience;
use self::polling::Polled;
use self::proposal::{Proposal, Proposed, Source};
use self::recent::Recent;
use self::take::TakeOutcome;
use self::unconfirmed::{Fallback, Rivalry};
use crate::adopt::{Consulted, CountChange, Evaluated, HeldKey, KeyChange, LockCode, Registration, shown};
use crate::backoff::Backoff;
use crate::coordinator::acquire::Decided;
use crate::coordinator::acquire::contest::{Contest, Rounds};
use crate::coordinator::reads::Records;
use crate::coordinator::reporting::holds::Releaser;
use crate::coordinator::retry::MembershipBackoff;
use crate::coordinator::{AcquireRequest, ClientPresence, Coordinator, NoQuorum};
use crate::limits::{ADOPTED_BACKOFF, ADOPTED_STALL_TIME, COUNT_CHANGE_TIME};
use crate::lock::{
    AdoptedRecord, Deadlines, GrantState, KeyState, Moment, NodeSet, Outlook, Owner, Reading, ReleaseVerdict, Resource,
    Revision, SafetyBounds, Token, Ttl,
};
use crate::primary::{NoVoteReason, SingleRound, Voters};
use crate::protocol::CommandError;

/// Serves adopted locks with a coordinator's rounds, reads and deletes.
pub struct AdoptedLocks {
    coordinator: Arc<Coordinator>,
    /// Serializes this proxy's proposals for one key.
    proposals: KeyQueues,
    /// Likewise for the confirmations among them, and their backoff.
    confirmations: KeyQueues,
    last_writes: Recent<LastWrite>,
    polled: Recent<Polled>,
    prolonged: Prolonged,
    age_queries: AgeQueries,
    outage: Outage,
}

/// The result of successfully running an application's command, transaction or script on an adopted lock.
pub struct Served {
    pub evaluated: Evaluated,
    /// The lock that the command acquired or renewed, or `None` if it did neither.
    pub lock: Option<AdoptedLock>,
    /// The ID of the grant that the command has taken, changed or released, if that is known.
    pub grant: Option<Bytes>,
}

/// Why a command, transaction or script on an adopted lock failed instead of producing its normal reply.
#[derive(Debug)]
pub enum Unserved {
    Refused(CommandError),
    /// The primaries reached no quorum, so the command may or may not have changed the key.
    NoQuorum(NoQuorum),
    /// Like `NoQuorum`, but the command may have changed the count of a hash lock, and would change it again if resent.
    Unrepeatable(NoQuorum),
    /// The primaries reached no quorum, and the command has certainly had no effect.
    NotRun(NoQuorum),
    /// The command failed without changing the key, and the client may retry it. The text gives the reason.
    Later(&'static str),
    /// The transaction was aborted because the lock key has changed since WATCH.
    Aborted,
    /// The code has had no effect, because it needs this greater [reach](LockCode::reach).
    Needs(Reach),
}

impl From<CommandError> for Unserved {
    fn from(error: CommandError) -> Self {
        Self::Refused(error)
    }
}

impl From<NoQuorum> for Unserved {
    fn from(reason: NoQuorum) -> Self {
        Self::NoQuorum(reason)
    }
}

const OVERDUE: Unserved = Unserved::Later("the command was not run, because its client may have given up by now");
const OUTDATED: Unserved = Unserved::Later("the command was not run, because the lock may have a new holder by now");
const CONTENDED: Unserved = Unserved::Later("this lock is contended, and the command was not run in time");

/// The result of one try at running a command on an adopted lock. `Ok(None)` means that it had no effect, and the key
/// must be read again.
type Tried = Result<Option<Served>, Unserved>;

impl AdoptedLocks {
    pub fn new(coordinator: &Arc<Coordinator>) -> Arc<Self> {
        let locks = Arc::new(Self {
            coordinator: Arc::clone(coordinator),
            proposals: KeyQueues::default(),
            confirmations: KeyQueues::default(),
            last_writes: Recent::default(),
            polled: Recent::default(),
            prolonged: Prolonged::default(),
            age_queries: AgeQueries::default(),
            outage: Outage::default(),
        });
        coordinator.repair_through(Arc::<Self>::downgrade(&locks));
        locks
    }

    pub fn coordinator(&self) -> &Arc<Coordinator> {
        &self.coordinator
    }

    /// Runs an application's command, transaction or script on an adopted lock, with the replies that a single Redis
    /// server would give. It is refused if it requests a ttl above `max_ttl`.
    pub async fn serve(
        self: &Arc<Self>,
        code: &LockCode,
        max_ttl: Ttl,
        client: &Arc<ClientPresence>,
    ) -> Result<Served, Unserved> {
        let (patience, last_write) = self.begin_command(code, client).await;
        let is_holders = AtomicBool::new(false);
        let mut execution = Execution::new(self, code, max_ttl, client, patience);
        execution.is_holders = Some(&is_holders);
        execution.held_back = last_write.as_ref().map(|last| last.record.clone());
        let rescue = OptionFuture::from(code.counts().then(|| Box::pin(self.rescue_early(code, &is_holders))));
        let served = tokio::select! {
            biased;
            served = execution.run(last_write) => served,
            Some(never) = rescue => match never {},
        };
        let served = served.or_else(|error| execution.refuse_loser(error));
        execution.note_end(&served, client);

        let served = execution.doubt.take().map_or(served, |doubt| Err(doubt.proposal.reason.into()));
        if served.is_err() && code.name == "watch" {
            // The client may have pipelined its transaction already.
            code.watch.iter().for_each(|watch| watch.mark_changed());
        }

        match served {
            Err(Unserved::NoQuorum(reason)) if execution.count_change == Some(CountChange::Unlatched) => {
                Err(Unserved::Unrepeatable(reason))
            }
            served => served,
        }
    }

    fn is_past(&self, deadline: Option<Moment>) -> bool {
        deadline.is_some_and(|deadline| self.coordinator.clock().now() > deadline)
    }

    /// Reads the key on all primaries. Returns once the replies determine its state, or every primary has replied or
    /// timed out.
    async fn read_key(&self, resource: &Resource) -> Arc<SingleRound<Records>> {
        let read = self.submit_read(resource, NodeSet::EMPTY);
        self.await_verdict(&read, None).await;
        read
    }

    fn submit_read(&self, resource: &Resource, ignored: NodeSet) -> Arc<SingleRound<Records>> {
        self.coordinator.read_records_within(
            resource,
            KeyState::is_conclusive,
            Voters::Sound,
            ignored,
            self.coordinator.late_timeout(),
        )
    }

    /// Returns the error for a round that is no longer awaited.
    fn explain_round<C: patience::Answers>(&self, round: &SingleRound<C>) -> NoQuorum {
        let answered = round.with(C::answered);
        let mut reasons = round.reasons();
        for node in round.quorum.nodes().filter(|node| !answered.contains(*node)) {
            reasons[node.index()].get_or_insert(NoVoteReason::TimedOut(self.coordinator.rules().node_timeout));
        }
        self.coordinator.explain((answered, reasons))
    }
}

/// The state of one command, transaction or script on an adopted lock, kept across its retries.
struct Execution<'a> {
    locks: &'a Arc<AdoptedLocks>,
    coordinator: &'a Arc<Coordinator>,
    code: &'a LockCode,
    max_ttl: Ttl,
    client: &'a ClientPresence,
    deadlines: Deadlines,
    patience: Patience,
    /// Tells the early rescue that the command has met a grant whose count it would change.
    is_holders: Option<&'a AtomicBool>,
    doubt: Option<Box<Doubt>>,
    /// The grant whose delay after a clock step this proxy has waited out.
    held_back: Option<AdoptedRecord>,
    /// Set if the latest try changes the count of a hash lock.
    count_change: Option<CountChange>,
    backoff: Backoff,
    membership_backoff: MembershipBackoff,
    /// The distinct lock records read while waiting for another proxy's write to finish, and when the newest of them
    /// was first seen. Used to detect that the writer has stalled. `None` until the command has had to wait.
    obstacle: Option<(Vec<Bytes>, Moment)>,
    candidates: Candidates,
    /// The members that have the grant, but refuse writes. They count as silent, which leaves it on a [`minority`].
    read_only: NodeSet,
    /// The guard of this proxy's mutex for the lock key, or `None` while it is not held. It is taken before the first
    /// Paxos proposal, so that this proxy's clients do not preempt each other's proposals.
    guard: Option<KeyGuard<'a>>,
    /// `Some` once the command's WATCH of a free key has been recorded on a quorum, so that a later acquisition is
    /// detected. Holds the registration, and the primaries that stored it.
    registered: Option<(Registration, NodeSet)>,
    taking: Taking,
    /// Whether the command releases the lock, in which case it is retried even after its client has disconnected.
    releases: bool,
}

/// What a command has found out in its attempts to take the lock.
#[derive(Default)]
struct Taking {
    /// The precomputed reply to give if the lock turns out to be held. `None` unless the command, like `SET NX`,
    /// depends on nothing but the key's existence.
    refusal: Option<Evaluated>,
    fallback: Option<Box<Fallback>>,
    rivalry: Rivalry,
    /// The race for the key, after a split vote.
    contest: Option<Box<Contest>>,
    has_attempted: bool,
    /// Whether only its reach has kept it from an attempt.
    is_deferred: bool,
    /// Whether a [renewing take](renewing_take) has left the holder time for its release.
    has_yielded: bool,
}

fn evaluation_of(on_grant: &Result<Option<Evaluated>, Unserved>) -> Evaluation {
    match on_grant {
        Ok(None) => Evaluation::Postponed,
        Err(Unserved::Needs(_)) => Evaluation::LacksReach,
        Err(_) => Evaluation::Fails,
        Ok(Some(evaluated)) => match evaluated.change {
            KeyChange::Nothing | KeyChange::Take(..) | KeyChange::Touch => Evaluation::Unchanged,
            KeyChange::Overwrite(_, None) => Evaluation::KeepsExpiry,
            KeyChange::Renew(_) | KeyChange::Overwrite(..) | KeyChange::Release => Evaluation::Changes,
        },
    }
}

fn acceptance_of(state: &GrantState) -> Acceptance {
    match state.latest().accepted() {
        _ if state.is_chosen() => Acceptance::Chosen,
        0 => Acceptance::Taking,
        _ => Acceptance::Proposed,
    }
}

impl Taking {
    fn has_tried(&self) -> bool {
        self.has_attempted || self.is_deferred
    }
}

impl<'a> Execution<'a> {
    fn new(
        locks: &'a Arc<AdoptedLocks>,
        code: &'a LockCode,
        max_ttl: Ttl,
        client: &'a ClientPresence,
        patience: Patience,
    ) -> Self {
        Self {
            locks,
            coordinator: &locks.coordinator,
            code,
            max_ttl,
            client,
            deadlines: Deadlines::new(code.dequeued.unwrap_or(patience.began), patience.began, locks.contention_time()),
            patience,
            is_holders: None,
            doubt: None,
            held_back: None,
            count_change: None,
            backoff: Backoff::new(ADOPTED_BACKOFF),
            membership_backoff: MembershipBackoff::default(),
            obstacle: None,
            candidates: Candidates::default(),
            read_only: NodeSet::EMPTY,
            guard: None,
            registered: None,
            taking: Taking::default(),
            releases: false,
        }
    }

    async fn run(&mut self, last_write: Option<LastWrite>) -> Result<Served, Unserved> {
        let mut began = self.coordinator.clock().now();
        let mut tried = self.try_shortcuts(last_write).await;
        let mut has_read = false;
        loop {
            match tried {
                Ok(Some(served)) => {
                    if self.taking.has_tried() && served.evaluated.change == KeyChange::Nothing {
                        self.count_refusal();
                    }
                    return Ok(served);
                }
                Ok(None) => {
                    self.note_duration(began);
                    if has_read && self.is_out_of_time() {
                        return Err(CONTENDED);
                    }
                }
                Err(Unserved::NotRun(reason)) if Box::pin(self.wait_for_quorum(&reason)).await => {}
                Err(error) => return Err(error),
            }
            began = self.coordinator.clock().now();
            tried = Box::pin(self.read_and_try()).await;
            has_read = true;
        }
    }

    fn is_out_of_time(&self) -> bool {
        let is_racing = self.taking.has_attempted && !self.coordinator.rules().limits_attempts();
        self.deadlines.is_contended(self.coordinator.clock().now(), is_racing)
    }

    /// Tries the ways that need no read of the command's own. Returns `Ok(None)` once it may read.
    async fn try_shortcuts(&mut self, last_write: Option<LastWrite>) -> Tried {
        if self.code.watch.is_some() {
            return Ok(None);
        }
        if let Some(last) = last_write {
            let served = self.try_on_last_write(&last).await?;
            if served.is_some() || self.doubt.is_some() {
                return Ok(served);
            }
        }
        let served = self.try_without_reading().await?;
        if served.is_none() && self.code.is_read_only() {
            self.coordinator.admit_read(self.client, &self.code.resource).await.map_err(Unserved::NotRun)?;
        }
        Ok(served)
    }

    /// Fast path that skips the initial read of the key, for commands whose result does not depend on the key, and for
    /// acquires that will probably find it free. Returns `Ok(None)` if the key must be read.
    async fn try_without_reading(&mut self) -> Tried {
        let on_free = match self.evaluate(None) {
            Ok(evaluated) if evaluated.consulted == Consulted::Nothing => return Ok(unchanged(evaluated)),
            Ok(evaluated) => evaluated,
            // `SET … KEEPTTL` is rejected on a free key, but overwrites a held one.
            Err(error) if self.code.is_one_command() && !self.changes(b"") => return Err(error.into()),
            Err(_) => return Ok(None),
        };

        let KeyChange::Take(value, _) = &on_free.change else { return Ok(None) };
        if on_free.count_change.is_some()
            && let Some(served) = Box::pin(self.try_as_waiter()).await
        {
            return Ok(Some(served));
        }

        if self.code.reach < Reach::Begin {
            self.taking.is_deferred = true;
            return Ok(None);
        }
        let Ok(on_own) = self.evaluate(Some(&HeldKey::by_value(value.clone(), 0))) else { return Ok(None) };

        // Code that tells a renewal from a take is probably sent by the holder.
        if on_own.change != KeyChange::Nothing && on_own.replies != on_free.replies {
            return Ok(None);
        }
        if on_own.consulted <= Consulted::Existence && on_own.change == KeyChange::Nothing {
            self.taking.refusal = Some(on_own);
        }
        self.take(on_free).await
    }

    async fn read_and_try(&mut self) -> Tried {
        let resource = &self.code.resource;
        let read = self.read().await;
        let reading = self.reading_of(&read).await;
        if let Some(evaluated) = self.fall_back(&reading) {
            return Ok(unchanged(evaluated));
        }

        let (version, left) = match reading {
            Reading::Undecided => return self.wait_for_conclusion(&read, Vec::new()).await,
            Reading::OnMinority(grants) => return self.wait_for_conclusion(&read, grants).await,
            Reading::Released(record) => {
                let left = read.with(|records| KeyState::candidates(&records.inspect, read.quorum));
                let left = left.into_iter().find_map(|(it, left)| (it.grant() == record.grant()).then_some(left));
                self.locks.end_in_background(&self.locks.ending(resource, &record, left, false));
                return self.try_on_free().await;
            }
            Reading::Free => return self.try_on_free().await,
            Reading::Held(state) => return self.try_on_grant(&state, &read).await,
            Reading::HeldOtherwise(token, left) => (token, left),
        };

        self.check_doubt(None)?;
        self.check_watch(Some(&version))?;
        let evaluated = self.evaluate(Some(&HeldKey::by_record(&version, self.locks.usable_ms(left))))?;
        if evaluated.change == KeyChange::Release && !self.patience.precedence.may_delete(&version) {
            return Err(OUTDATED);
        }

        if evaluated.change == KeyChange::Release && !self.delete_token(&version).await? {
            return Ok(None);
        }
        Ok(unchanged(evaluated))
    }

    /// If the command is a WATCH that has just been recorded on the primaries, only those that stored it count.
    async fn reading_of(&mut self, read: &SingleRound<Records>) -> Reading {
        let deciding = self.registered.map_or(NodeSet::ALL, |(_, nodes)| nodes);
        let reading = |records: &Records| Reading::of(&records.inspect, read.quorum, deciding);
        if self.registered.is_some() && !read.with(reading).is_conclusive() {
            self.locks.await_rest(read, None).await;
        }

        let reading = read.with(reading);
        self.registered.take_if(|_| !reading.is_conclusive());
        reading
    }

    async fn try_on_free(&mut self) -> Tried {
        let coordinator = self.coordinator;
        let resource = &self.code.resource;
        self.check_doubt(None)?;
        self.guard = None;
        coordinator.hints().note_free(std::slice::from_ref(resource));
        if self.taking.rivalry == Rivalry::MetHolder {
            self.taking.rivalry = Rivalry::Lost;
        }

        // Nothing is left to release, so a client that has left is no longer worth a retry.
        self.releases = false;
        if let Some(watch) = self.code.watch.as_ref().filter(|watch| self.code.name == "watch" && watch.is_new()) {
            let Some((registration, _)) = self.registered else {
                self.registered = Some(Box::pin(self.locks.register_watcher(resource)).await?);
                return Ok(None);
            };
            watch.register(registration);
        }

        self.check_watch(None)?;
        if let Some(watcher) = self.code.registration() {
            self.locks.check_registration(watcher, &Box::pin(self.locks.read_counters(resource)).await?)?;
        }
        let evaluated = self.evaluate(None)?;
        if matches!(evaluated.change, KeyChange::Take(..)) {
            if self.code.reach < Reach::Begin {
                return Err(Unserved::Needs(Reach::Begin));
            }
            self.join_race();
        }

        if self.taking.has_attempted && evaluated.change != KeyChange::Nothing {
            // The votes were split: rivals that retry at the same time split them again.
            self.back_off().await?;
        }
        if evaluated.change == KeyChange::Touch {
            self.taking.has_attempted = true;
            let request = self.locks.adopted_request(self.code, &Bytes::new(), None, self.max_ttl)?;
            let is_done = Box::pin(self.locks.touch_adopted(&request, self.client)).await?;
            return Ok(unchanged(evaluated).filter(|_| is_done));
        }
        self.take(evaluated).await
    }

    /// Tries to acquire the lock if `evaluated`, the result of running the command against a free key, sets the key.
    /// Otherwise returns that result as it is. Returns `Ok(None)` if the key must be read again.
    async fn take(&mut self, evaluated: Evaluated) -> Tried {
        let tried = self.race(evaluated).await;
        self.taking.contest.iter_mut().for_each(|contest| contest.leave());
        tried
    }

    async fn race(&mut self, mut evaluated: Evaluated) -> Tried {
        let mut has_turn = false;
        loop {
            let KeyChange::Take(value, asked_ms) = &evaluated.change else { return Ok(unchanged(evaluated)) };
            let mut request = self.locks.adopted_request(self.code, value, *asked_ms, self.max_ttl)?;
            request.start_by = self.start_by(evaluated.count_change)?;
            let is_first = !std::mem::replace(&mut self.taking.has_attempted, true);

            let mut split = None;
            if has_turn || !self.coordinator.meets_race(&request.acquire, self.client) {
                split = match self.locks.take_adopted(&request, is_first, self.client).await? {
                    TakeOutcome::Granted(lock) => {
                        let grant = lock.as_ref().map(|lock| Token::grant_in(lock.record().as_bytes()));
                        return Ok(Some(Served { grant: grant.map(Bytes::copy_from_slice), evaluated, lock }));
                    }
                    TakeOutcome::Held(holder) => {
                        return Ok(self.taking.refusal.take().or_else(|| self.lose_to(holder)).and_then(unchanged));
                    }
                    TakeOutcome::Lost => return Ok(None),
                    TakeOutcome::Split(rounds) => Some(rounds),
                };
            }
            if let Some(tried) = Box::pin(self.settle(&request.acquire, split.as_ref())).await {
                return tried;
            }

            has_turn = true;
            // The code may depend on the time.
            evaluated = self.evaluate(None)?;
        }
    }

    /// Waits after its own `split` vote, or another request's. Returns `None` when it is time for an attempt.
    async fn settle(&mut self, request: &AcquireRequest, split: Option<&Rounds>) -> Option<Tried> {
        let coordinator = self.coordinator;
        let began = split.map_or(coordinator.clock().now(), |rounds| rounds[0].window.started);
        let contest = self.taking.contest.get_or_insert_with(|| Box::new(Contest::new(began)));
        let settled = match split {
            Some(rounds) => coordinator.settle(contest, request, rounds, self.client).await,
            None => coordinator.follow(contest, request, self.client).await,
        };

        match settled {
            None => (coordinator.rules().limits_attempts() && self.locks.is_past(Some(self.deadlines.for_rivals())))
                .then_some(Ok(None)),
            Some(Decided::Unsettled(_, reason)) => Some(Err(Unserved::NotRun(reason))),
            Some(_) => {
                let holder = contest.holder.take();
                Some(Ok(self.lose_to(holder).and_then(unchanged)))
            }
        }
    }

    async fn try_on_grant(&mut self, state: &GrantState, read: &SingleRound<Records>) -> Tried {
        self.patience.first_held.get_or_insert_with(|| state.latest().clone());
        if let Some(refusal) = self.refusal_by_grant(state) {
            self.note_refusal(state, read.with(|records| records.asked));
            return Ok(unchanged(refusal));
        }

        self.check_doubt(Some(state.latest()))?;
        if let Some(doubt) = self.doubt.take_if(|doubt| doubt.is_decided_by(state)) {
            return Box::pin(self.resolve(*doubt, state.latest())).await;
        }
        if self.hold_back(state).await? {
            return Ok(None);
        }

        let mut on_grant = self.evaluate_grant(state);
        if let Ok(Some(evaluated)) = &on_grant
            && self.is_renewing_take(evaluated)
            && let Some(tried) = Box::pin(self.try_without_ballot(evaluated, state, read)).await
        {
            return tried;
        }

        if let Ok(Some(evaluated)) = &mut on_grant {
            self.keep_later_expiry(state, &mut evaluated.change).await;
        }

        let is_same_on_free = || on_grant.iter().flatten().any(|evaluated| self.is_same_on_free(evaluated));
        match OnGrant::decide(evaluation_of(&on_grant), acceptance_of(state), is_same_on_free) {
            OnGrant::Answer => {
                let evaluated = on_grant?;
                if state.is_chosen() {
                    self.note_refusal(state, read.with(|records| records.asked));
                }
                Ok(evaluated.and_then(unchanged))
            }
            OnGrant::Propose => {
                let Some(evaluated) = on_grant? else { return Ok(None) };
                let Some(proposal) = self.proposal_for(&evaluated.change, state)? else { return Ok(None) };
                if !self.is_meant_for(state.latest(), &evaluated.change).await {
                    return self.precede(state.latest());
                }
                self.propose(proposal, Some(evaluated), state, read).await
            }
            OnGrant::Confirm => self.propose(Proposal::Confirm, None, state, read).await,
        }
    }

    /// `evaluated` is `None` for a confirmation.
    async fn propose(
        &mut self,
        proposal: Proposal,
        evaluated: Option<Evaluated>,
        state: &GrantState,
        read: &SingleRound<Records>,
    ) -> Tried {
        let start_by = if self.doubt.is_some() {
            None
        } else {
            self.releases = matches!(proposal, Proposal::Release);
            self.start_by(evaluated.as_ref().and_then(|evaluated| evaluated.count_change))?
        };

        if let Some(left) = about_to_expire(state) {
            // If the records expired between the two phases, the outcome would be unknown.
            sleep(left).await;
            return Ok(None);
        }

        if evaluated.is_none() && self.doubt.is_none() {
            return Box::pin(self.confirm(state, read)).await;
        }
        if !self.may_propose(state, read).await? {
            return Ok(None);
        }
        let proposed = self.locks.propose(&self.code.resource, state, Source::Read(read), proposal, start_by).await?;
        self.conclude(proposed, state.latest(), evaluated).await
    }

    /// Answers a command that may not change the grant of `record`. If it has read an earlier grant too, it takes effect
    /// between the two, when the key was free. So it does if that grant was requested after the command began.
    fn precede(&self, record: &AdoptedRecord) -> Tried {
        let is_earlier = |first: &AdoptedRecord| first.grant() != record.grant();
        let was_free = self.patience.first_held.as_ref().is_some_and(is_earlier)
            || self.patience.later_grant.as_ref().is_some_and(|later| later.grant() == record.grant());

        match self.evaluate(None) {
            Ok(on_free) if was_free && on_free.change == KeyChange::Nothing => Ok(unchanged(on_free)),
            _ => Err(OUTDATED),
        }
    }

    /// Whether the result, which must have no effect, is the same whether or not the take succeeds.
    fn is_same_on_free(&self, evaluated: &Evaluated) -> bool {
        let is_same = |on_free: Evaluated| on_free.change == KeyChange::Nothing && on_free.replies == evaluated.replies;
        evaluated.change == KeyChange::Nothing && self.evaluate(None).is_ok_and(is_same)
    }

    /// Fails if a proposal is in doubt and its grant has ended, so that nothing shows its effect any more.
    fn check_doubt(&self, current: Option<&AdoptedRecord>) -> Result<(), NoQuorum> {
        let has_ended = |doubt: &&Doubt| current.is_none_or(|record| record.grant() != doubt.previous.grant());
        self.doubt.as_deref().filter(has_ended).map_or(Ok(()), |doubt| Err(doubt.proposal.reason.clone()))
    }

    /// After a small clock step, waits as a new grant's own reply does, since the previous holder may still rely on the
    /// lock. Returns whether it has waited.
    async fn hold_back(&mut self, state: &GrantState) -> Result<bool, Unserved> {
        let coordinator = self.coordinator;
        let record = state.latest();
        let is_new = record.accepted() == 0 && self.held_back.as_ref().is_none_or(|it| it.grant() != record.grant());
        let Some(delay) = coordinator.set().grant_delay().filter(|_| is_new) else { return Ok(false) };
        match self.evaluate_grant(state).ok().flatten().map(|evaluated| evaluated.change) {
            // It lets no client rely on the lock.
            Some(KeyChange::Release) => return Ok(false),
            // The step has shortened the records, which must outlast the wait. This confirms nothing.
            Some(KeyChange::Renew(asked_ms) | KeyChange::Overwrite(_, Some(asked_ms))) => {
                let ttl = self.locks.expiry(self.code, Some(asked_ms), self.max_ttl)?.ttl;
                let revision = |_| Some(Revision::Prolong { record: record.clone(), ttl });
                self.locks.submit_revision(&self.code.resource, state.quorum(), coordinator.clock().now(), revision);
            }
            _ => {}
        }

        self.held_back = Some(record.clone());
        sleep(delay).await;
        Ok(true)
    }

    /// Takes the result of a proposal that built on `previous`. `evaluated` is `None` for a confirmation.
    async fn conclude(&mut self, proposed: Proposed, previous: &AdoptedRecord, evaluated: Option<Evaluated>) -> Tried {
        match proposed {
            Proposed::Unknown(proposal) => {
                self.doubt =
                    evaluated.map(|evaluated| Box::new(Doubt { proposal, previous: previous.clone(), evaluated }));
                self.pause().await.map(|()| None)
            }
            Proposed::Chosen(lock) => {
                let resource = &self.code.resource;
                let record = previous.as_bytes();
                if evaluated.as_ref().is_some_and(|evaluated| evaluated.change == KeyChange::Release) {
                    self.locks.last_writes.remove(resource, previous);
                    self.locks.end_polling(resource, previous);
                    self.coordinator.note_release(
                        resource,
                        record,
                        self.coordinator.clock().now(),
                        ReleaseVerdict::Released,
                        Releaser::LockCode(self.client),
                    );
                } else if let Some(lock) = &lock {
                    self.coordinator.note_rewrite(resource, (record, lock.record()), lock.confirmed(), self.client);
                }
                let grant = Some(Bytes::copy_from_slice(previous.grant()));
                Ok(evaluated.map(|evaluated| Served { evaluated, lock, grant }))
            }
            Proposed::Refused(members) => {
                self.read_only = members;
                self.guard = None;
                self.pause().await.map(|()| None)
            }
            Proposed::Lost if evaluated.is_none() || self.taking.has_yielded => self.give_way().await.map(|()| None),
            Proposed::Lost => self.pause().await.map(|()| None),
        }
    }

    /// Notes what the next try does to the count of a hash lock. If it changes it, returns the time by which the change
    /// must start, or fails if that has passed.
    fn start_by(&mut self, count_change: Option<CountChange>) -> Result<Option<Moment>, Unserved> {
        self.count_change = count_change;
        let deadline = count_change.map(|_| self.deadlines.for_counts());
        if self.locks.is_past(deadline) { Err(OVERDUE) } else { Ok(deadline) }
    }

    /// Counts an acquisition that was refused because the lock is held.
    fn count_refusal(&self) {
        self.coordinator.counters().rlock_refused.increment();
        if let Some(stats) = self.coordinator.stats() {
            stats.on_refusal(std::slice::from_ref(&self.code.resource));
        }
    }

    /// Returns the Paxos proposal that applies `change` to a held lock. Returns `None` if there is nothing to propose,
    /// or if the change keeps the expiry and no quorum has accepted the latest version yet.
    fn proposal_for(&self, change: &KeyChange, state: &GrantState) -> Result<Option<Proposal>, Unserved> {
        let (value, asked_ms) = match change {
            KeyChange::Renew(asked_ms) => (Bytes::copy_from_slice(state.latest().value()), Some(*asked_ms)),
            KeyChange::Overwrite(value, asked_ms) => {
                (Owner::of_value(value).map(|_| value.clone()).map_err(CommandError::from)?, *asked_ms)
            }
            KeyChange::Release => return Ok(Some(Proposal::Release)),
            KeyChange::Nothing | KeyChange::Take(..) | KeyChange::Touch => return Ok(None),
        };
        Ok(match asked_ms {
            Some(_) => Some(Proposal::Write(value, self.locks.expiry(self.code, asked_ms, self.max_ttl)?)),
            None => state.is_chosen().then_some(Proposal::WriteValue(value)),
        })
    }

    /// Evaluates the command against the latest record of a held adopted lock. Returns `Ok(None)` if Paxos must first
    /// get that record accepted by a quorum: it marks the lock as released, a proposal is in doubt, or the client uses
    /// WATCH and the record is not chosen yet.
    fn evaluate_grant(&self, state: &GrantState) -> Result<Option<Evaluated>, Unserved> {
        let latest = state.latest();
        if latest.is_released() || self.doubt.is_some() || self.code.watch.is_some() && !state.is_chosen() {
            return Ok(None);
        }
        if self.code.watch.is_some() {
            self.check_watch(Some(&latest.version_id()))?;
        }
        let held = HeldKey::by_value(Bytes::copy_from_slice(latest.value()), self.locks.shown_ms(state));
        let evaluated = self.evaluate(Some(&held))?;
        if let Some(is_holders) = self.is_holders.filter(|_| evaluated.count_change.is_some()) {
            is_holders.store(true, Ordering::Relaxed);
        }
        if evaluated.replaces_holder && self.code.protects_holder {
            return Err(CommandError::AdoptedHolder(shown(self.code.resource.as_bytes())).into());
        }
        if self.code.reach < Reach::Prolong
            && matches!(evaluated.change, KeyChange::Renew(_) | KeyChange::Overwrite(..))
        {
            return Err(Unserved::Needs(Reach::Prolong));
        }
        Ok(Some(evaluated))
    }

    /// Returns true if a Paxos proposal may start now: no other is in flight, or the other proposer has stalled.
    /// Otherwise waits and returns false, and the key must be read again.
    ///
    /// Safety does not depend on waiting. But a proposer that is preempted cannot tell whether its change was made, and
    /// has to answer with an error.
    async fn may_propose(&mut self, state: &GrantState, read: &SingleRound<Records>) -> Result<bool, Unserved> {
        if self.guard.is_none() {
            let queues = &self.locks.proposals;
            let resource = &self.code.resource;
            self.guard = queues.try_lock(resource);
            if self.guard.is_none() {
                // The command ahead may be waiting for slow primaries. In an outage, the next read lets this one yield.
                let left =
                    self.deadlines.for_rivals().max(self.horizon(Outlook::Stall)).since(self.coordinator.clock().now());
                self.guard = timeout(left.min(ADOPTED_STALL_TIME), queues.lock(resource)).await.ok();
                return if self.guard.is_none() && left <= ADOPTED_STALL_TIME { Err(CONTENDED) } else { Ok(false) };
            }
        }

        if !state.is_idle() && !self.releases {
            self.locks.rescue_from_read_only(&self.code.resource, state.latest(), read);
        }

        // With a long `node_timeout_ms`, the lock could expire during the wait.
        let limit = state.left().unwrap_or_default().max(SafetyBounds::PROMPT);
        if state.is_idle() || self.is_stalled(read, Some(state.latest()), limit) {
            return Ok(true);
        }
        self.pause().await.map(|()| false)
    }

    /// Backs off after a read that did not determine the key's state, and returns `Ok(None)` for a retry. Fails if a
    /// retry is unlikely to help: too few primaries replied, the records have stopped changing, or a membership change
    /// takes too long.
    async fn wait_for_conclusion(
        &mut self,
        read: &SingleRound<Records>,
        grants: Vec<(AdoptedRecord, Duration)>,
    ) -> Tried {
        let answered = read.with(|records| records.inspect.answered());
        if answered.len() < read.quorum.needed() && !self.read_only.is_empty() {
            self.read_only = NodeSet::EMPTY;
            return Ok(None);
        }

        let reason = self.locks.explain_round(read);
        if reason.is_transient() {
            return if self.membership_backoff.pause().await { Ok(None) } else { Err(Unserved::NotRun(reason)) };
        }
        if let Some(tried) = Box::pin(self.try_on_minority(read, grants)).await {
            return tried;
        }

        if answered.len() < read.quorum.needed() || self.is_stalled(read, None, Duration::MAX) {
            return Err(Unserved::NotRun(reason));
        }
        self.back_off().await.map(|()| None)
    }

    /// Returns whether the lock's records, as seen in `read` and earlier reads, have not changed for `node_timeout_ms`,
    /// or for `limit`. The proxy that was writing them has then given up or died. If there is a `holder`, its rivals'
    /// attempts do not count.
    fn is_stalled(&mut self, read: &SingleRound<Records>, holder: Option<&AdoptedRecord>, limit: Duration) -> bool {
        let mut records = read.with(|records| records.inspect.values());
        let now = self.coordinator.clock().now();
        records
            .retain(|record| holder.is_none_or(|holder| Token::grant_in(record) == Token::grant_in(holder.as_bytes())));

        let (known, since) = self.obstacle.get_or_insert_with(|| (Vec::new(), now));
        for record in records {
            if !known.contains(&record) {
                known.push(record);
                *since = now;
            }
        }
        // A count change must get its turn before its deadline.
        let longest = self.count_change.map_or(limit, |_| limit.min(COUNT_CHANGE_TIME / 2));
        now.since(*since) >= self.coordinator.rules().node_timeout.min(longest)
    }

    /// Deletes a lock that was acquired with RLOCK or by a Redlock library. Returns false if it was already gone.
    async fn delete_token(&self, token: &Bytes) -> Result<bool, Unserved> {
        let coordinator = self.coordinator;
        let resource = &self.code.resource;
        let token = Token::of_record(token).map_err(CommandError::from)?;
        coordinator.break_lease(resource, &token, "its key was deleted");
        let started = coordinator.clock().now();
        let (verdict, round) = coordinator.first_release_round(resource, &token, token.is_of_session()).await;
        coordinator.note_release(resource, token.as_bytes(), started, verdict, Releaser::Other(self.client));
        match verdict {
            ReleaseVerdict::Released => Ok(coordinator.make_final(resource, &token, started).await.map(|()| true)?),
            // Once it has deleted anything it must not run again, or it would meet the next holder.
            ReleaseVerdict::NotHeld => Ok(round.with(|release| !release.deleted().is_empty())),
            ReleaseVerdict::NoQuorum => Err(coordinator.explain(round.report()).into()),
        }
    }

    /// Passes the key's current version (`None` if it is free) to the client's WATCH, if any. Fails, aborting the
    /// transaction, if the key has changed since the WATCH.
    fn check_watch(&self, version: Option<&Bytes>) -> Result<(), Unserved> {
        self.code.watch.iter().for_each(|watch| watch.observe(version));
        if self.code.is_aborted() { Err(Unserved::Aborted) } else { Ok(()) }
    }

    fn evaluate(&self, held: Option<&HeldKey>) -> Result<Evaluated, CommandError> {
        self.code.evaluate(held, self.coordinator.wall_clock_ms())
    }

    /// Sleeps for a short random time, to let another proxy's Paxos proposal finish. The delay does not grow, or a busy
    /// proxy would starve the others.
    async fn pause(&self) -> Result<(), Unserved> {
        sleep(Backoff::new(ADOPTED_BACKOFF).next_with_full_jitter(self.coordinator.entropy().jitter())).await;
        self.check_client()
    }

    /// Backs off after a lost confirmation. Distant proposers each get their nearest member, and after a mere pause they would
    /// collide again. Any proposal that succeeds also confirms the grant.
    async fn give_way(&mut self) -> Result<(), Unserved> {
        self.guard = None;
        let spread = (4 * self.coordinator.round_trip()).clamp(ADOPTED_BACKOFF, SafetyBounds::PROMPT);
        sleep(Backoff::new(spread).next_with_full_jitter(self.coordinator.entropy().jitter())).await;
        self.check_client()
    }

    async fn back_off(&mut self) -> Result<(), Unserved> {
        sleep(self.backoff.next_with_full_jitter(self.coordinator.entropy().jitter())).await;
        self.check_client()
    }

    fn check_client(&self) -> Result<(), Unserved> {
        if self.client.has_left() && !self.releases { Err(Unserved::Later("the client has left")) } else { Ok(()) }
    }
}

/// Wraps the result of a command that neither acquired nor renewed a lock.
#[expect(clippy::unnecessary_wraps, reason = "it is the value of a `Tried`")]
fn unchanged(evaluated: Evaluated) -> Option<Served> {
    Some(Served { evaluated, lock: None, grant: None })
}
