//! Schedules a session's lock commands, runs them through the coordinator, and turns their outcomes into replies.

use std::borrow::Cow;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::Either;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redlock_core::lock::{Moment, Resource, Ttl, Validity, record_of};
use redlock_locks::coordinator::{
    AcquireRequest, Acquired, ClientPresence, Coordinator, Extended, ExtendedSeveral, Extension, Grant, LockSession,
    NoQuorum, Released, ReleasedSeveral, ReserveError, Retry, Within,
};
use redlock_metrics::latency::{Durations, Histogram};
use redlock_resp::Reply;

use super::operators::{apply_primaries, break_lock, listing};
use super::reply_queue::{ReplyId, Settled, Timed, Turn};
use super::session_locks::{LockOp, LockSlots};
use super::{Service, operators};
use crate::command::{LockCommand, Options, Rbreak, Resources, Rextend, Rlock, Rmextend, Rmlock, Rmunlock, Runlock};
use crate::config::User;
use crate::interception::{Caller, Changed, Effect, Interception, Outcome};
use crate::local::Connection;
use crate::relay::client::UpstreamLink;

/// A lock command that has been read and has not started.
#[derive(Debug)]
pub(super) struct QueuedCommand {
    pub(super) reply: ReplyId,
    pub(super) command: LockCommand,
    /// When the request was read, for the latency metrics. `None` if the command had to wait for another on the same
    /// key, since its duration then does not measure the proxy's speed.
    pub(super) read_at: Option<Moment>,
}

/// The future of a lock command with `WAIT`, which may block until its lock is free.
pub(super) type WaitingCommand = Pin<Box<dyn Future<Output = CompletedCommand> + Send>>;

/// A lock command that has completed.
#[derive(Debug)]
pub(super) struct CompletedCommand {
    pub(super) reply: ReplyId,
    /// The command's keys.
    pub(super) resources: Resources,
    /// Which later commands this one held back: all of them if it had `WAIT`, and otherwise those on its keys.
    pub(super) blocking: Blocking,
    /// Whether the command was an acquire, an extend or a release.
    pub(super) op: LockOp,
    /// The histogram that records the command's duration, and the start time. `None` if the command is not timed,
    /// or has recorded its duration itself.
    pub(super) timer: Option<Timer>,
    pub(super) settled: Settled<LockReply>,
}

/// What is needed to record a lock command's duration: a function that selects its histogram, and the time at which its
/// request was read.
type Timer = (fn(&Durations) -> &Histogram, Moment);

/// Returns the histogram and start time for recording the command's duration, or `None` if it is not timed. Only
/// acquisitions, extensions and releases are timed, and only if they did not have to wait for another command on the
/// same key (`read_at` is then `None`).
fn timer(command: &LockCommand, read_at: Option<Moment>) -> Option<Timer> {
    if command.waits() {
        Some((|durations| &durations.wait_duration, read_at?))
    } else {
        timer_of(LockOp::of(command), read_at)
    }
}

fn timer_of(op: LockOp, read_at: Option<Moment>) -> Option<Timer> {
    let histogram: fn(&Durations) -> &Histogram = match op {
        LockOp::Acquire => |durations| &durations.rlock_duration,
        LockOp::Extend => |durations| &durations.rextend_duration,
        LockOp::Release => |durations| &durations.runlock_duration,
        LockOp::Nothing => return None,
    };
    Some((histogram, read_at?))
}

/// The outcome of a command that acquired, extended or otherwise changed a lock. Its reply depends on how long the lock
/// remains valid, so it is built only when it is written.
#[derive(Debug)]
pub(super) enum LockReply {
    Granted { grant: Grant, read_at: Option<Moment> },
    Extended(Extension),
    ExtendedSeveral(Vec<Extension>),
    Intercepted(Box<dyn Changed>),
}

impl Timed for LockReply {
    fn reply(&self, now: Moment) -> Option<Reply> {
        match self {
            Self::Granted { grant, .. } => {
                let token = grant.resource().client_token(grant.token());
                grant.validity(now).map(|validity| Rlock::granted(&token, validity, grant.fence()))
            }
            Self::Extended(extension) if extension.is_lost() => Some(Rextend::lost()),
            Self::Extended(extension) => extension.validity(now).map(Rextend::extended),
            Self::ExtendedSeveral(extensions) if extensions.iter().any(Extension::is_lost) => Some(Rextend::lost()),
            Self::ExtendedSeveral(extensions) => {
                smallest(extensions.iter().map(|extension| extension.validity(now))).map(Rextend::extended)
            }
            Self::Intercepted(changed) => changed.is_whole(now).then(|| changed.reply()),
        }
    }

    fn is_stale(&self, now: Moment) -> bool {
        matches!(self, Self::Intercepted(changed) if !changed.is_whole(now))
    }

    fn too_late(self) -> Reply {
        no_quorum_reply(match self {
            Self::Intercepted(changed) => return changed.too_late(),
            Self::Granted { grant, .. } => grant.too_late(),
            Self::Extended(extension) => extension.too_late(),
            // The reason given for the first extension applies to all of them.
            Self::ExtendedSeveral(extensions) => match extensions.into_iter().next() {
                Some(extension) => extension.too_late(),
                None => return Rextend::lost(),
            },
        })
    }
}

impl LockReply {
    /// Returns how long after `now` the lock that this reply grants or extends remains valid, or `None` if it does not.
    /// For an intercepted command, returns the longest requested ttl.
    pub(super) fn validity(&self, now: Moment) -> Option<Duration> {
        let validity = match self {
            Self::Granted { grant, .. } => grant.validity(now),
            Self::Extended(extension) => extension.validity(now),
            Self::ExtendedSeveral(extensions) => extensions.first()?.validity(now),
            Self::Intercepted(changed) => return changed.effects().into_iter().filter_map(Effect::ttl).max(),
        };
        validity.map(|validity| Duration::from_millis(validity.as_millis()))
    }

    /// Returns the locks that this reply grants. The caller must mark each as delivered, or drop it to release it.
    pub(super) fn into_grants(self) -> impl Iterator<Item = Grant> {
        let (one, several) = match self {
            Self::Granted { grant, .. } => (Some(grant), Vec::new()),
            Self::Extended(_) | Self::ExtendedSeveral(_) => (None, Vec::new()),
            Self::Intercepted(changed) => (None, changed.into_grants()),
        };
        one.into_iter().chain(several)
    }
}

impl QueuedCommand {
    /// Returns a future that runs a lock command with WAIT to completion. The future is kept as small as possible,
    /// since many clients may wait for a long time.
    pub(super) fn wait_in_queue(
        self,
        service: &Arc<Service>,
        connection: &Connection,
        presence: &Arc<ClientPresence>,
        lock_session: Option<Arc<LockSession>>,
        link: Option<UpstreamLink>,
    ) -> WaitingCommand {
        if link.is_some() {
            return Box::pin(self.execute(service, connection, presence, lock_session, None, link));
        }

        let Self { reply, command, read_at } = self;
        let timer = timer(&command, read_at);
        let LockCommand::Rlock(Rlock { resource, ttl, options }) = command else {
            let queued = Self { reply, command, read_at };
            return Box::pin(queued.execute(service, connection, presence, lock_session, None, None));
        };
        let resources = Resources::One(resource.clone());
        let completed = move |settled| CompletedCommand {
            reply,
            resources,
            blocking: Blocking::All,
            op: LockOp::Acquire,
            timer,
            settled,
        };
        let slots = match LockSlots::reserve(&service.coordinator, lock_session.as_ref(), options.session, 1) {
            Ok(slots) => slots,
            Err(error) => return Box::pin(ready(completed(unreserved(error)))),
        };
        let request = AcquireRequest::new(Resources::One(resource), ttl, options);
        // An `async` block would store the inner future twice: once as a capture and once while awaiting it.
        let ended = Arc::clone(&service.coordinator).acquire_in_queue(request, Arc::clone(presence));
        Box::pin(ended.map(move |ended| {
            completed(acquired(ended, |grant| LockReply::Granted { grant: slots.bind(grant), read_at }))
        }))
    }

    /// Runs the lock command to completion. Not cancel safe: a lock that it acquires on the primaries would remain
    /// after the client has disconnected, so the future must not be dropped once polled.
    ///
    /// The futures of the most frequent commands are kept small; the others are boxed.
    pub(super) fn execute(
        self,
        service: &Arc<Service>,
        connection: &Connection,
        presence: &Arc<ClientPresence>,
        lock_session: Option<Arc<LockSession>>,
        turn: Option<Turn>,
        link: Option<UpstreamLink>,
    ) -> impl Future<Output = CompletedCommand> + Send + use<> {
        let Self { reply, command, read_at } = self;
        let resources = command.resources();
        let blocking = Blocking::of(&command);
        let timer = timer(&command, read_at);
        let op = LockOp::of(&command);
        let coordinator = Arc::clone(&service.coordinator);
        let settled = match command {
            LockCommand::Rlock(command) if command.options.session.is_none() && link.is_none() => {
                Either::Left(Either::Left(acquire_unbound(command, read_at, coordinator, Arc::clone(presence))))
            }
            LockCommand::Runlock(command) => Either::Left(Either::Right(release(command, coordinator, lock_session))),
            command => {
                let presence = Arc::clone(presence);
                // Box each future separately: a common one would be as large as the largest.
                let run: Pin<Box<dyn Future<Output = Settled<LockReply>> + Send>> = match command {
                    LockCommand::Rlock(Rlock { resource, ttl, options }) if link.is_none() => Box::pin(acquire(
                        (Resources::One(resource), ttl, options),
                        read_at,
                        coordinator,
                        presence,
                        lock_session,
                        None,
                    )),
                    LockCommand::Rextend(command) => Box::pin(extend(command, coordinator, presence, lock_session)),
                    command => {
                        let user = connection.user().filter(|_| connection.has_users()).cloned();
                        let service = Arc::clone(service);
                        match link {
                            Some(link) if op != LockOp::Acquire => Box::pin(run_intercepted(
                                command,
                                read_at,
                                service,
                                Caller { presence, link, user, turn },
                            )),
                            link => Box::pin(run(command, read_at, service, user, presence, lock_session, link)),
                        }
                    }
                };
                Either::Right(run)
            }
        };
        settled.map(move |settled| CompletedCommand { reply, resources, blocking, op, timer, settled })
    }
}

/// Runs an `RLOCK` without `SESSION`.
fn acquire_unbound(
    Rlock { resource, ttl, options }: Rlock,
    read_at: Option<Moment>,
    coordinator: Arc<Coordinator>,
    presence: Arc<ClientPresence>,
) -> impl Future<Output = Settled<LockReply>> + Send {
    let request = AcquireRequest::new(Resources::One(resource), ttl, options);
    let granted = move |grant| LockReply::Granted { grant, read_at };
    coordinator.acquire(request, presence).map(move |ended| acquired(ended, granted))
}

/// Runs an RLOCK or RMLOCK with any options. `via` is set if the interception handles it.
async fn acquire(
    (resources, ttl, options): (Resources, Ttl, Options),
    read_at: Option<Moment>,
    coordinator: Arc<Coordinator>,
    presence: Arc<ClientPresence>,
    lock_session: Option<Arc<LockSession>>,
    via: Option<(&dyn Interception, &UpstreamLink)>,
) -> Settled<LockReply> {
    // Reserve only now, when the command starts: an earlier release in the pipeline may have freed a slot.
    let slots = match LockSlots::reserve(&coordinator, lock_session.as_ref(), options.session, resources.len()) {
        Ok(slots) => slots,
        Err(error) => return unreserved(error),
    };

    let request = AcquireRequest::new(resources, ttl, options);
    let ended = match via {
        None => coordinator.acquire(request, presence).await,
        Some((interception, link)) => match interception.acquire(request, link, &presence).await {
            Ok(ended) => ended,
            Err(reply) => return Settled::Reply(reply),
        },
    };
    acquired(ended, |grant| LockReply::Granted { grant: slots.bind(grant), read_at })
}

fn release(
    Runlock { resource, token }: Runlock,
    coordinator: Arc<Coordinator>,
    lock_session: Option<Arc<LockSession>>,
) -> impl Future<Output = Settled<LockReply>> + Send {
    let (resource, token) = record_of(resource, token);
    coordinator.release_on(lock_session, resource, token).map(|ended| {
        Settled::Reply(match ended {
            Released::Released => Runlock::released(),
            Released::NotHeld => Runlock::not_held(),
            Released::NoQuorum(reason) => no_quorum_reply(reason),
        })
    })
}

async fn extend(
    Rextend { resource, token, ttl, within, wait, session }: Rextend,
    coordinator: Arc<Coordinator>,
    client: Arc<ClientPresence>,
    lock_session: Option<Arc<LockSession>>,
) -> Settled<LockReply> {
    let (resource, token) = record_of(resource, token);
    let retry = retry(within, wait, &coordinator, &client);
    let (shared, name, secret) = (Arc::clone(&coordinator), resource.clone(), token.clone());
    let extended = match lock_session.clone().zip(session) {
        None => shared.extend_on(lock_session, name, secret, ttl, retry).await,
        Some(target) => match Box::pin(shared.resume(name, secret, ttl, retry, target)).await {
            Ok(extended) => extended,
            Err(error) => return unreserved(error),
        },
    };
    match extended {
        Extended::Extended(extension) => {
            coordinator.note_renewer(&resource, &token, ttl, &client);
            Settled::Timed(LockReply::Extended(extension))
        }
        Extended::Lost => Settled::Reply(Rextend::lost()),
        Extended::NoQuorum(reason) => Settled::Reply(no_quorum_reply(reason)),
    }
}

async fn extend_several(
    Rmextend { resources, token, ttl, within, wait }: Rmextend,
    coordinator: Arc<Coordinator>,
    client: Arc<ClientPresence>,
    lock_session: Option<Arc<LockSession>>,
) -> Settled<LockReply> {
    let retry = retry(within, wait, &coordinator, &client);
    match Arc::clone(&coordinator).extend_several(lock_session, resources.clone(), token.clone(), ttl, retry).await {
        ExtendedSeveral::Extended(extensions) => {
            for resource in resources.iter() {
                coordinator.note_renewer(resource, &token, ttl, &client);
            }
            Settled::Timed(LockReply::ExtendedSeveral(extensions))
        }
        ExtendedSeveral::Lost => Settled::Reply(Rextend::lost()),
        ExtendedSeveral::NoQuorum(reason) => Settled::Reply(no_quorum_reply(reason)),
    }
}

/// Converts an extension's `WITHIN` or `WAIT` to a deadline.
fn retry(
    within: Option<Duration>,
    wait: Option<Duration>,
    coordinator: &Coordinator,
    client: &Arc<ClientPresence>,
) -> Retry {
    let limit = |time| Within { deadline: coordinator.clock().now().after(time), client: Arc::clone(client) };
    match (within, wait) {
        (Some(validity), _) => Retry::Within(limit(validity)),
        (None, Some(timeout)) => Retry::Wait(limit(timeout)),
        (None, None) => Retry::Briefly,
    }
}

/// Runs any lock command. `user` is the client's user, or `None` if no `users` are configured.
async fn run(
    command: LockCommand,
    read_at: Option<Moment>,
    service: Arc<Service>,
    user: Option<Arc<User>>,
    presence: Arc<ClientPresence>,
    lock_session: Option<Arc<LockSession>>,
    link: Option<UpstreamLink>,
) -> Settled<LockReply> {
    let coordinator = Arc::clone(&service.coordinator);
    let user = user.as_deref();
    let via = link.as_ref().map(|link| (&*service.interception, link));
    match command {
        LockCommand::Rlock(Rlock { resource, ttl, options }) => {
            let request = (Resources::One(resource), ttl, options);
            acquire(request, read_at, coordinator, presence, lock_session, via).await
        }
        LockCommand::Runlock(command) => release(command, coordinator, lock_session).await,
        LockCommand::Rextend(command) => extend(command, coordinator, presence, lock_session).await,
        LockCommand::Rmlock(Rmlock { resources, ttl, options }) => {
            let request = (Resources::Several(resources), ttl, options);
            acquire(request, read_at, coordinator, presence, lock_session, via).await
        }
        LockCommand::Rmunlock(Rmunlock { resources, token }) => {
            Settled::Reply(match coordinator.release_several(lock_session, resources, token).await {
                ReleasedSeveral::Released(count) => Rmunlock::released(count),
                ReleasedSeveral::NoQuorum(reason) => no_quorum_reply(reason),
            })
        }
        LockCommand::Rmextend(command) => extend_several(command, coordinator, presence, lock_session).await,
        LockCommand::Rinspect(command) => Settled::Reply(operators::inspect(command, &service, &presence).await),
        LockCommand::Rlocks(command) => Settled::Reply(listing::list(command, user, &service, &presence).await),
        LockCommand::Rbreak(_) if !service.rbreak => Settled::Reply(Rbreak::disabled()),
        LockCommand::Rbreak(command) => Settled::Reply(break_lock(command, user, coordinator, &presence).await),
        LockCommand::CheckPrimaries => Settled::Reply(operators::check_primaries(&service).await),
        LockCommand::ApplyPrimaries(command) => {
            Settled::Reply(apply_primaries(&command, user, &service, &presence).await)
        }
        // The session answers RPRIMARIES from local state, and the interception handles the rest.
        _ => Settled::Reply(Reply::NullArray),
    }
}

/// Runs a command that the interception handles, and records its duration. Whether a script acquires, extends or releases is known
/// only once it has run.
async fn run_intercepted(
    command: LockCommand,
    read_at: Option<Moment>,
    service: Arc<Service>,
    caller: Caller,
) -> Settled<LockReply> {
    let outcome = Arc::clone(&service.interception).run(command, caller).await;
    let (op, settled) = match outcome {
        Outcome::Reply(reply) => (LockOp::Nothing, Settled::Reply(reply)),
        // It is timed too, like an RLOCK.
        Outcome::NotTaken(reply) => (LockOp::Acquire, Settled::Reply(reply)),
        Outcome::Changed(changed) => {
            let op = match changed.effects().first() {
                Some(Effect::Took(_)) => LockOp::Acquire,
                Some(Effect::Extended(_)) => LockOp::Extend,
                Some(Effect::Released) => LockOp::Release,
                None => LockOp::Nothing,
            };
            (op, Settled::Timed(LockReply::Intercepted(changed)))
        }
    };

    if let Some((histogram, read_at)) = timer_of(op, read_at) {
        let now = service.clock.now();
        histogram(&service.counters.durations).record(now.since(read_at));
        if op == LockOp::Acquire && matches!(settled, Settled::Timed(_)) {
            service.latency.record(now.as_micros().saturating_sub(read_at.as_micros()), now);
        }
    }
    settled
}

/// Converts the outcome of an `RLOCK` or `RMLOCK` into its reply. If the lock was granted, `granted` builds the reply.
fn acquired<G>(acquired: Acquired<G>, granted: impl FnOnce(G) -> LockReply) -> Settled<LockReply> {
    match acquired {
        Acquired::Granted(grant) => Settled::Timed(granted(grant)),
        Acquired::Refused => Settled::Reply(Rlock::refused()),
        Acquired::NoQuorum(reason) => Settled::Reply(no_quorum_reply(reason)),
        Acquired::TooManyWaiters => Settled::Reply(Reply::Error("ERR max number of waiters reached".into())),
        Acquired::ShuttingDown => Settled::Reply(shutting_down()),
        Acquired::ClientLeft => {
            Settled::Reply(Reply::Error("ERR nobody waits for a client whose stream has ended".into()))
        }
        Acquired::WaitCancelled => Settled::Nothing,
    }
}

/// Returns the error reply to a request for a lock during a drain.
pub(super) fn shutting_down() -> Reply {
    Reply::Error("ERR the proxy is shutting down".into())
}

/// Returns the shortest of several locks' remaining validities, or `None` if there are none or any has run out (is
/// `None`).
fn smallest(mut validities: impl Iterator<Item = Option<Validity>>) -> Option<Validity> {
    let first = validities.next()??;
    validities.try_fold(first, |smallest, validity| validity.map(|validity| smallest.min(validity)))
}

fn unreserved(error: ReserveError) -> Settled<LockReply> {
    Settled::Reply(match error {
        ReserveError::Limit => Reply::Error("ERR max number of session locks reached".into()),
        ReserveError::ShuttingDown => shutting_down(),
        ReserveError::ReleaseOnClose => Reply::Error("ERR a lock cannot be resumed while session.release_on_close is set: take it again with RLOCK, its OWNER and TAKEOVER".into()),
        ReserveError::Busy(reason) => no_quorum_reply(reason),
    })
}

fn no_quorum_reply(reason: NoQuorum) -> Reply {
    Reply::Error(Cow::Owned(reason.into_text()))
}

/// The futures of one client's in-flight lock commands.
///
/// Commands that do not wait run concurrently, and all have the future type `F`. A command that waits usually runs
/// alone and may sleep for an hour, so it is boxed and no larger than necessary.
pub(super) struct InFlight<F> {
    /// The future of the oldest lock command in flight. Most clients run one command at a time, which reuses this
    /// allocation and wakes the session's task directly.
    first: Option<Pin<Box<Option<F>>>>,
    /// The futures of the other lock commands in flight, if the client pipelines several.
    more: Option<FuturesUnordered<F>>,
    waiting: Option<WaitingCommand>,
}

impl<F: Future<Output = CompletedCommand>> InFlight<F> {
    pub(super) fn new() -> Self {
        Self { first: None, more: None, waiting: None }
    }

    /// Adds the future of a lock command without `WAIT`. Commands get their first poll in FIFO order.
    pub(super) fn push(&mut self, run: F) {
        let first = self.first.get_or_insert_with(|| Box::pin(None));
        if first.is_none() && self.more.as_ref().is_none_or(FuturesUnordered::is_empty) {
            first.set(Some(run));
        } else {
            self.more.get_or_insert_default().push(run);
        }
    }

    /// Adds the future of a lock command with `WAIT`. No later command starts until it has completed.
    pub(super) fn push_waiting(&mut self, waiting: WaitingCommand) {
        debug_assert!(self.waiting.is_none(), "a wait blocks later commands");
        self.waiting = Some(waiting);
    }

    /// Returns the result of a lock command that has completed, or `None` if none has. Does not block.
    pub(super) fn ended(&mut self) -> Option<CompletedCommand> {
        if self.is_empty() { None } else { self.next().now_or_never() }
    }

    fn is_empty(&self) -> bool {
        self.first.as_ref().is_none_or(|first| first.is_none())
            && self.more.as_ref().is_none_or(FuturesUnordered::is_empty)
            && self.waiting.is_none()
    }

    /// Waits for the next command to complete, or forever if none is in flight. Cancel safe.
    pub(super) fn next(&mut self) -> impl Future<Output = CompletedCommand> {
        poll_fn(|context| if self.is_empty() { Poll::Pending } else { self.poll(context) })
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<CompletedCommand> {
        if let Some(first) = &mut self.first
            && let Some(run) = first.as_mut().as_pin_mut()
            && let Poll::Ready(completed) = run.poll(context)
        {
            first.set(None);
            return Poll::Ready(completed);
        }
        if let Some(more) = &mut self.more
            && let Poll::Ready(Some(completed)) = more.poll_next_unpin(context)
        {
            return Poll::Ready(completed);
        }
        let Some(waiting) = &mut self.waiting else { return Poll::Pending };
        let ended = waiting.as_mut().poll(context);
        if ended.is_ready() {
            self.waiting = None;
        }
        ended
    }
}

/// Which later commands of the same connection a lock command holds back until it has completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blocking {
    /// The lock command holds back only later commands on one of its keys.
    SameKeys,
    /// The lock command has `WAIT`, and holds back all later commands.
    All,
}

impl Blocking {
    pub(super) fn of(command: &LockCommand) -> Self {
        if command.waits() { Self::All } else { Self::SameKeys }
    }
}

/// Per-key FIFO queues that determine which lock commands of a connection may start.
///
/// Pipelined lock commands run concurrently; only those on the same key must take effect in request order. A command
/// joins the queues of all its keys atomically, in request order, and starts when it heads each of them. It delays no
/// commands on other keys, unless it waits for a lock: then it blocks all later commands until it has completed.
///
/// Does no I/O and covers only one connection. The primaries decide the order between connections.
#[derive(Debug)]
pub(super) struct KeyQueues<C> {
    /// Fast path: while a connection has only one lock command in flight, this is its key, and the per-key queues
    /// (`busy`) are not used. The key moves there when a second command arrives.
    alone: Option<Resource>,
    /// For each key that a lock command of this connection is using, the IDs of the later commands that wait for that
    /// key.
    busy: HashMap<Resource, VecDeque<u64>>,
    /// The lock commands that cannot start yet, by ID, each with the number of its keys that earlier commands are still
    /// using.
    waiting: HashMap<u64, (C, usize)>,
    /// The ID for the next command that is queued.
    next: u64,
    /// Whether one of the connection's lock commands with `WAIT` has not completed yet, so that all of its later
    /// commands are held back.
    is_blocked: bool,
    /// The commands that are held back by an earlier command with `WAIT`, in order: each with its keys, and whether it
    /// has `WAIT` itself.
    blocked: VecDeque<(Resources, Blocking, C)>,
}

impl<C> Default for KeyQueues<C> {
    fn default() -> Self {
        Self {
            alone: None,
            busy: HashMap::new(),
            waiting: HashMap::new(),
            next: 0,
            is_blocked: false,
            blocked: VecDeque::new(),
        }
    }
}

impl<C> KeyQueues<C> {
    /// Adds a lock command on the keys `resources`. Returns it if it may start immediately, and otherwise queues it.
    /// `blocking` says whether it holds back all later commands, as one with `WAIT` does, or only those on its keys.
    pub(super) fn enter(&mut self, resources: Resources, blocking: Blocking, command: C) -> Option<C> {
        if self.is_blocked {
            self.blocked.push_back((resources, blocking, command));
            return None;
        }
        self.is_blocked = blocking == Blocking::All;
        self.enter_queues(&resources, command)
    }

    /// Records that the lock command on the keys `resources` has completed. `blocking` must be the value with which it
    /// was added. Calls `start`, in order, for each queued command that may start now.
    pub(super) fn leave(&mut self, resources: &Resources, blocking: Blocking, mut start: impl FnMut(C)) {
        for resource in resources.iter() {
            if self.alone.take().is_some() {
                break;
            }
            let Entry::Occupied(mut waiting) = self.busy.entry(resource.clone()) else { continue };
            let Some(next) = waiting.get_mut().pop_front() else {
                waiting.remove();
                continue;
            };
            if let Some((_, missing)) = self.waiting.get_mut(&next) {
                *missing -= 1;
                if *missing == 0
                    && let Some((command, _)) = self.waiting.remove(&next)
                {
                    start(command);
                }
            }
        }
        if blocking == Blocking::All {
            self.is_blocked = false;
        }
        while !self.is_blocked
            && let Some((resources, blocking, command)) = self.blocked.pop_front()
        {
            self.is_blocked = blocking == Blocking::All;
            if let Some(command) = self.enter_queues(&resources, command) {
                start(command);
            }
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.busy.shrink_to_fit();
        self.waiting.shrink_to_fit();
        self.blocked.shrink_to_fit();
    }

    /// Returns the keys that the connection's commands use or are queued for.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Resource> {
        self.alone.iter().chain(self.busy.keys())
    }

    /// Returns the commands that may not start yet, in no particular order.
    pub(super) fn queued(&self) -> impl Iterator<Item = &C> {
        self.waiting.values().map(|(command, _)| command).chain(self.blocked.iter().map(|(.., command)| command))
    }

    fn enter_queues(&mut self, resources: &Resources, command: C) -> Option<C> {
        if let Some(resource) = self.alone.take() {
            self.busy.insert(resource, VecDeque::new());
        } else if let [resource] = &resources[..]
            && self.busy.is_empty()
        {
            self.alone = Some(resource.clone());
            return Some(command);
        }
        let mut missing = 0;
        for resource in resources.iter() {
            let wait = |waiting: &mut VecDeque<u64>| {
                waiting.push_back(self.next);
                missing += 1;
            };
            // An empty queue allocates nothing.
            self.busy.entry(resource.clone()).and_modify(wait).or_default();
        }
        if missing == 0 {
            return Some(command);
        }
        self.waiting.insert(self.next, (command, missing));
        self.next += 1;
        None
    }
}

#[cfg(test)]
mod tests;
