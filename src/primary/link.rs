//! One ordered connection to one primary, kept open for as long as the proxy runs.
//!
//! Everything queued since the last wake-up is written at once, in order, and the answers are counted in the same
//! order: on one primary, what was submitted first on a key takes effect first. What is written together is a batch;
//! the questions whose answers show whether the batch counts go behind its last operation.
//!
//! An operation ends in one of three ways. *Answered*: the server said what it did. *Silent*: the bytes left and no
//! usable answer came in time; it may have been done, and the connection keeps its place among the answers. *Unsent*:
//! the bytes never left, because there is no connection, the queue is full, or the round no longer wants it.
//!
//! A slow server keeps its connection, since a new one would lose the order; it is replaced only when nothing at all
//! has come for `silence_timeout_ms`, or when it breaks. The successor ends the former connection at the server, sends
//! the releases that are still pending, and only then takes new work.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::Interest;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::admission::{
    Admitted, RoleQuestion, ServerRuns, StaleConnections, admit, is_primary, other_role, unix_micros,
};
use super::control::Dialect;
use super::groups::{Groups, write_alone};
use super::inbox::{Backlog, Inbox};
use super::members::MarkerTask;
use super::operation::{Cancelled, Encoder, ScriptCall};
use super::pipeline::{Event, Pipeline, Queued};
use super::reason::{classify, own_words, unexpected};
use super::shared_members::SharedMembers;
use super::status::PrimaryState;
use super::window::{Answered, Window};
use super::wire::Wire;
use super::{Links, NoVoteReason, Operation, shared_members};
use crate::clock;
use crate::config::{Endpoint, Tcp};
use crate::counters::Counters;
use crate::entropy::{Entropy, SystemEntropy};
use crate::limits::{BATCH_BYTES, LEFT_AT_ONCE, RECONNECT_FIRST, RECONNECT_LONGEST};
use crate::lock::NodeId;
use crate::protocol::Answer;
use crate::protocol::encode_request;
use crate::telemetry::text;
use crate::tls::plain_hint;

/// What keeps one link.
pub(super) struct Link {
    settings: Settings,
    inbox: Arc<Inbox>,
    stale: StaleConnections,
    /// Set once, after the first try to connect.
    tried: watch::Sender<bool>,
    opened_before: bool,
}

impl Link {
    pub(super) fn new(settings: Settings, inbox: Arc<Inbox>, tried: watch::Sender<bool>) -> Self {
        Self { settings, inbox, stale: StaleConnections::default(), tried, opened_before: false }
    }

    /// Connects, serves until the connection is lost, and begins again, for ever.
    pub(super) async fn run(mut self) {
        let mut delay = RECONNECT_FIRST;
        loop {
            // A bug in the dialogue with one primary must not take the others' links with it.
            let lived = AssertUnwindSafe(self.live(&mut delay)).catch_unwind().await;
            let reason = lived.unwrap_or_else(|_| self.shut_after_panic());
            let wait = match reason {
                // It answers: look again as often as a voter is looked at.
                NoVoteReason::Replica | NoVoteReason::DuplicateOf(_) | NoVoteReason::OfAnotherSet(_) => {
                    self.settings.probe_interval
                }
                _ => jittered(delay),
            };
            tokio::time::sleep(wait).await;
            delay = (delay * 2).min(RECONNECT_LONGEST);
        }
    }

    /// Opens one connection and serves it until it is lost, for this reason.
    async fn live(&mut self, delay: &mut Duration) -> NoVoteReason {
        match self.open().await {
            Ok(admitted) => {
                if std::mem::replace(&mut self.opened_before, true) {
                    self.inbox.status.reconnects.increment();
                }
                tracing::info!(primary = %self.settings.endpoint.address, server = admitted.server, "connected");
                *delay = RECONNECT_FIRST;
                self.serve(admitted).await
            }
            Err(reason) => {
                self.shut(&reason);
                reason
            }
        }
    }

    /// Nothing may wait for a link that has panicked, whatever it was about.
    fn shut_after_panic(&self) -> NoVoteReason {
        let reason = internal_error();
        // The same bug may be met again: then the rest is not done, but the inbox is shut before anything else.
        let _ = std::panic::catch_unwind(AssertUnwindSafe(|| self.shut(&reason)));
        reason
    }

    async fn open(&mut self) -> Result<Admitted, NoVoteReason> {
        let limit = self.settings.connect_timeout;
        match tokio::time::timeout(limit, admit(&self.settings, self.inbox.clock, &mut self.stale)).await {
            Ok(admitted) => admitted,
            Err(_) => Err(NoVoteReason::TimedOut(limit)),
        }
    }

    /// There is no connection: from here on nothing waits for one.
    fn shut(&self, reason: &NoVoteReason) {
        self.inbox.shut(reason);
        self.log_no_vote(reason);
        self.tried.send_replace(true);
        let Some(members) = &self.settings.members else { return };
        members.change(|known| {
            known.lost(self.settings.node);
            if *reason == NoVoteReason::Replica {
                known.is_replica(self.settings.node);
            }
        });
    }

    /// Logs and shows why there is no connection; once for as long as the reason stays the same.
    fn log_no_vote(&self, reason: &NoVoteReason) {
        let status = &self.inbox.status;
        status.set_error(reason.to_string());
        let state = PrimaryState::after(reason);
        if status.state() == state {
            tracing::debug!(primary = %self.settings.endpoint.address, %reason, "still does not vote");
        } else {
            let is_untried = status.state() == PrimaryState::Connecting && self.settings.endpoint.tls.is_none();
            let hint = plain_hint(&reason.to_string()).filter(|_| is_untried);
            tracing::warn!(primary = %self.settings.endpoint.address, %reason, hint, "this primary does not vote");
            status.set_state(state, self.inbox.clock.now());
        }
    }

    /// Serves one connection until it is lost, and settles what it leaves behind.
    async fn serve(&mut self, admitted: Admitted) -> NoVoteReason {
        let (client_id, run) = (admitted.client_id, admitted.run.clone());
        let mut connection = LinkConnection::new(&self.settings, &self.inbox, &self.tried, admitted);
        self.inbox.open();
        // What the connection has not finished must be seen to in any case.
        let ended = AssertUnwindSafe(connection.run()).catch_unwind().await;
        let reason = ended.unwrap_or_else(|_| internal_error());
        let left = connection.leave();
        if !left.pipeline.is_empty() {
            self.stale.add(client_id, &run);
        }
        self.shut(&reason);
        self.settle(left, &reason).await;
        reason
    }

    /// Casts the missing votes of a lost connection, and remembers its pending releases.
    async fn settle(&self, left: Unfinished, reason: &NoVoteReason) {
        let Unfinished { mut pipeline, mut queue, again, refused } = left;
        // Rounds that still wait for a vote get it at once; they are those of the last `node_timeout_ms`.
        let mut silent = pipeline.lose(reason);
        for queued in queue.take_awaited() {
            self.inbox.unsent(queued, reason.clone());
        }
        for mut queued in again {
            if queued.operation.exchange_mut().cancel(Cancelled::Silent, reason.clone()) {
                silent += 1;
                self.inbox.status.votes.add(Some(reason));
            }
            self.inbox.keep_pending(&queued.operation);
        }
        self.inbox.status.unknown.add(silent);
        let mut rests = Rests::default();
        for queued in queue {
            self.inbox.unsent(queued, reason.clone());
            rests.after_each().await;
        }
        for operation in pipeline.into_operations().chain(refused) {
            self.inbox.keep_pending(&operation);
            rests.after_each().await;
        }
        self.inbox.set_unanswered(0, 0);
    }
}

fn internal_error() -> NoVoteReason {
    NoVoteReason::Other("internal error".into())
}

/// Lets others go on while much is done one after the other.
#[derive(Debug, Default)]
struct Rests {
    done: usize,
}

impl Rests {
    async fn after_each(&mut self) {
        self.done += 1;
        if self.done.is_multiple_of(LEFT_AT_ONCE) {
            yield_now().await;
        }
    }
}

/// Between half of `delay` and all of it: proxies that lost a primary together do not come back together.
pub(super) fn jittered(delay: Duration) -> Duration {
    let half = delay / 2;
    let range_micros = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
    half + Duration::from_micros(SystemEntropy.jitter() % range_micros.saturating_add(1))
}

// One connection to a primary while it lives: when it is written, read and looked after, and what goes out.

/// One connection while it lives.
struct LinkConnection<'a> {
    settings: &'a Settings,
    inbox: &'a Inbox,
    /// Set when the first commands need not wait for the link any more.
    tried: &'a watch::Sender<bool>,
    wire: Wire,
    /// The process at the other end.
    run: String,
    dialect: Dialect,
    role_question: RoleQuestion,
    pipeline: Pipeline,
    /// How many operations may be unanswered.
    window: Window,
    /// Taken from the inbox and not yet written.
    queue: Backlog,
    /// Taken from the queue, and written before the batch ends.
    groups: Groups,
    /// Operations whose script the server did not know.
    again: Vec<Queued>,
    /// Releases that the server could not carry out; tried again with the next probe.
    refused: Vec<Operation>,
    /// When the last answer came, or the first of the unanswered was written.
    heard: Instant,
    next_probe: Instant,
    /// Whether the primary votes, as was shown last.
    votes: Result<(), NoVoteReason>,
    /// When there may be something to do about its marker; `None`: not before something happens.
    marker_task_at: Option<Instant>,
    /// Why the marker could not be written when that was tried last.
    unmarked: Option<Arc<str>>,
    /// The revision of what is known of the members when it was last asked whether there is something to do.
    revision: u64,
    /// Marker or record are written in the batch that is being gathered.
    has_marked: bool,
}

/// What a connection leaves behind.
struct Unfinished {
    pipeline: Pipeline,
    queue: Backlog,
    again: Vec<Queued>,
    refused: Vec<Operation>,
}

impl<'a> LinkConnection<'a> {
    fn new(settings: &'a Settings, inbox: &'a Inbox, tried: &'a watch::Sender<bool>, admitted: Admitted) -> Self {
        let Admitted { wire, client_id: _, run, dialect, time, server, eviction, role_question } = admitted;
        let (now, moment) = (Instant::now(), inbox.clock.now());
        let status = &inbox.status;
        status.read_clock(time, moment, moment);
        status.set_server(server);
        if let Some(policy) = eviction {
            status.set_error(format!("may evict keys, and drops live locks when it does: {policy}"));
        }
        let mut connection = Self {
            settings,
            inbox,
            tried,
            wire,
            run,
            dialect,
            role_question,
            pipeline: Pipeline::new(dialect).counting(&inbox.status.votes),
            window: Window::new(inbox.capacity, now),
            queue: Backlog::default(),
            groups: Groups::default(),
            again: Vec::new(),
            refused: Vec::new(),
            heard: now,
            next_probe: now,
            votes: Err(NoVoteReason::NotConnected),
            marker_task_at: Some(now),
            unmarked: None,
            revision: 0,
            has_marked: false,
        };
        connection.report_status();
        connection
    }

    fn leave(self) -> Unfinished {
        let Self { pipeline, queue, groups, mut again, refused, .. } = self;
        // Only a panic leaves any.
        again.extend(groups.into_operations());
        Unfinished { pipeline, queue, again, refused }
    }

    async fn run(&mut self) -> NoVoteReason {
        let timer = sleep_until(self.next_wake());
        tokio::pin!(timer);
        loop {
            let more = match self.write() {
                Ok(more) => more,
                Err(reason) => return reason,
            };
            let wake = self.next_wake();
            if wake < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(wake);
            }
            let blocked = !self.wire.output.is_empty();
            let interest = if blocked { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
            let going = tokio::select! {
                ready = self.wire.ready(interest) => ready.map_err(|_| NoVoteReason::ConnectionLost).and_then(|()| self.read().map(drop)),
                () = self.inbox.filled() => {
                    // Everybody who is ready goes first: what they have for the server goes with the same write.
                    yield_now().await;
                    Ok(())
                }
                () = &mut timer => self.look_at_the_clock().await,
                // Others have a turn between two batches.
                () = yield_now(), if more => Ok(()),
            };
            if let Err(reason) = going {
                return reason;
            }
        }
    }

    /// Writes what is left of a batch, or the next one. True when there is more that the socket may have room for.
    fn write(&mut self) -> Result<bool, NoVoteReason> {
        let mut more = true;
        if self.wire.output.is_empty() {
            let idle = self.pipeline.is_empty();
            more = self.gather();
            if self.wire.output.is_empty() {
                return Ok(more);
            }
            if idle {
                self.heard = Instant::now();
            }
        }
        self.wire.write()?;
        if self.wire.output.is_empty() {
            return Ok(more);
        }
        // What is queued meanwhile waits, and its votes are cast in time by the clock.
        self.queue.fill(|queue| self.inbox.take_queued(queue));
        self.count();
        Ok(false)
    }

    /// Encodes one batch: scripts to be sent again, then the probe, then releases pending from former connections, or what is
    /// queued; and behind all of it, the questions whose answers show whether the batch counts. True when there is more.
    fn gather(&mut self) -> bool {
        for queued in std::mem::take(&mut self.again) {
            self.encode(queued, ScriptCall::Source);
        }
        let now = Instant::now();
        let probes = self.next_probe <= now;
        if probes {
            for release in std::mem::take(&mut self.refused) {
                self.inbox.keep_pending(&release);
            }
        }
        if probes {
            self.next_probe = now + self.settings.probe_interval;
            encode_request(self.role_question.words(), &mut self.wire.output);
            self.pipeline.push_probe(now);
        }
        let (window, unanswered) = (&mut self.window, self.pipeline.len());
        let former = self.inbox.take_earlier_releases(|waiting| window.allowed(waiting, unanswered, now));
        if let Some(former) = former {
            for release in former {
                self.encode(Queued::unawaited(release.into_operation()), ScriptCall::Digest);
            }
            // What is new waits, and its votes are cast in time by the clock.
            self.queue.fill(|queue| self.inbox.take_queued(queue));
        } else {
            self.gather_queued(now);
        }
        self.run_marker_task(probes, now);
        self.end_batch(probes, now);
        self.count();
        let waiting = self.queue.len() + usize::from(self.inbox.has_room_for_pending());
        self.window.allowed(waiting, self.pipeline.len(), now) > 0
    }

    /// Encodes what is queued, as much as the window allows and fits into one batch.
    fn gather_queued(&mut self, now: Instant) {
        let shortest = if self.queue.has_first() {
            self.queue.fill(|queue| self.inbox.take_queued(queue))
        } else {
            self.queue.fill(|queue| self.inbox.take(queue))
        };
        self.window.awaited_for(shortest.unwrap_or(Duration::MAX));
        let waiting = self.queue.len();
        let allowed = self.window.allowed(waiting, self.pipeline.len(), now);
        // Where something has to wait, the primary's time is not spent on beginning what cannot be answered in time.
        let mut answered = now;
        if allowed < waiting {
            self.queue.sort();
            answered += self.window.queue();
        }
        let most = self.pipeline.len() + allowed;
        let (dialect, prefix) = (self.dialect, &self.settings.key_prefix);
        let mut out = Encoder { dialect, call: ScriptCall::Digest, prefix, output: &mut self.wire.output };
        while self.pipeline.len() + self.groups.len() < most && out.output.len() < BATCH_BYTES {
            let Some(queued) = self.queue.next() else { break };
            if queued.is_due(if queued.operation.exchange().goes_first() { now } else { answered }) {
                // A release stays pending, and comes back with the next batch.
                self.inbox.timed_out(queued);
            } else if queued.operation.exchange().may_send() {
                self.groups.add(queued, now, &mut out, &mut self.pipeline);
            } else {
                self.inbox.unsent(queued, NoVoteReason::NotConnected);
            }
        }
        self.groups.flush(&mut out, &mut self.pipeline);
    }

    /// Does what there is to be done about the primary's marker and the record of the members.
    fn run_marker_task(&mut self, probes: bool, now: Instant) {
        let Some(members) = self.settings.members.as_deref() else { return };
        let revision = members.revision();
        let has_news = std::mem::replace(&mut self.revision, revision) != revision;
        if self.votes.is_ok() && !has_news && !probes {
            return;
        }
        if self.votes.is_err() && has_news {
            // Another link may have read what lets the primary vote.
            self.report_status();
        }
        let moment = self.inbox.clock.now();
        self.marker_task_at = match members.task(self.settings.node, moment) {
            MarkerTask::Nothing => None,
            MarkerTask::At(at) => Some(now + at.since(moment)),
            MarkerTask::Look => {
                self.next_probe = now;
                None
            }
            MarkerTask::Write { found, written } => {
                if self.unmarked.is_none() {
                    let [marker, record] =
                        [&written.marker, &written.members].map(|value| text(value.as_deref().unwrap_or_default()));
                    tracing::debug!(primary = %self.settings.endpoint.address, marker, members = record, "marking");
                }
                members.encode_marking(&found, &written, &mut self.wire.output);
                self.pipeline.push_marking();
                self.has_marked = true;
                None
            }
        };
    }

    /// Puts the questions behind a batch whose answers show whether it counts; behind a probe at least that for the clock.
    fn end_batch(&mut self, probes: bool, now: Instant) {
        if !self.pipeline.is_gathering() {
            return;
        }
        let asked = self.inbox.clock.now();
        if let Some(members) = &self.settings.members {
            self.wire.output.extend_from_slice(members.encoded_tail());
            self.pipeline.push_clock(asked);
            self.pipeline.push_marker();
            // What was written is read again in the same batch.
            let has_marked = std::mem::take(&mut self.has_marked);
            if let Some(tail) = members.encoded_members_tail(self.settings.node, has_marked) {
                self.wire.output.extend_from_slice(tail);
                self.pipeline.push_members();
            }
        } else if probes {
            encode_request(&[b"TIME"], &mut self.wire.output);
            self.pipeline.push_clock(asked);
        }
        self.pipeline.end_batch(now);
    }

    /// Reports to the inbox what it does not see itself, so that its capacity holds.
    fn count(&mut self) {
        let unfinished = self.again.len() + self.refused.len();
        self.inbox.set_waits_since((!self.pipeline.is_empty()).then_some(self.heard));
        let unanswered = self.pipeline.len() + self.queue.len() + unfinished;
        if self.inbox.set_unanswered(unanswered, self.window.size() + unfinished) {
            // What nobody has begun because of it would have been written.
            self.window.limited(self.heard);
        }
    }

    fn encode(&mut self, queued: Queued, call: ScriptCall) {
        let prefix = &self.settings.key_prefix;
        let mut encoder = Encoder { dialect: self.dialect, call, prefix, output: &mut self.wire.output };
        write_alone(queued, &mut encoder, &mut self.pipeline);
    }

    async fn look_at_the_clock(&mut self) -> Result<(), NoVoteReason> {
        // This process may have stood still, and the answers lie in the sockets. The runtime asks for them while a task yields,
        // not before the timers.
        yield_now().await;
        while self.read()? {}
        let now = Instant::now();
        self.inbox.status.unknown.add(self.pipeline.sweep(now));
        if !self.pipeline.is_empty() && now.duration_since(self.heard) >= self.settings.silence_timeout {
            return Err(NoVoteReason::TimedOut(self.settings.silence_timeout));
        }
        // What waits for the socket to have room has not left when its time is over.
        self.queue.take_due(now).into_iter().for_each(|queued| self.inbox.timed_out(queued));
        self.count();
        Ok(())
    }

    /// When the clock must be looked at next.
    fn next_wake(&self) -> Instant {
        let blocked = !self.wire.output.is_empty();
        let silence = (!self.pipeline.is_empty()).then(|| self.heard + self.settings.silence_timeout);
        // While the socket has no room, the probe cannot be written and what is queued can run out of time.
        let probe = (!blocked).then_some(self.next_probe);
        let marker_task = self.marker_task_at.filter(|_| !blocked && self.votes.is_err());
        [silence, probe, marker_task, self.queue.earliest_deadline(), self.pipeline.earliest_deadline()]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(self.next_probe)
    }
}

// What comes back on a connection to a primary: whether a batch counts, the votes cast, and what the log says of it.

impl LinkConnection<'_> {
    /// Reads what has arrived; true when there was something.
    fn read(&mut self) -> Result<bool, NoVoteReason> {
        if !self.wire.read()? {
            return Ok(false);
        }
        self.heard = Instant::now();
        clock::read_once(|| self.take_answers())?;
        self.count();
        Ok(true)
    }

    fn take_answers(&mut self) -> Result<(), NoVoteReason> {
        while let Some(answer) = self.wire.answer()? {
            match self.pipeline.answered(answer) {
                Ok(false) => {}
                Ok(true) => self.settle()?,
                Err(_) => return Err(NoVoteReason::Other("an answer to nothing that was asked".into())),
            }
        }
        Ok(())
    }

    /// All answers of a batch have come: decides whether they count, and casts the votes.
    fn settle(&mut self) -> Result<(), NoVoteReason> {
        if let Some((written, under_way)) = self.pipeline.written_at() {
            let reached = self.pipeline.tail().and_then(|tail| {
                let shown = i64::try_from(unix_micros(tail.clock)?).ok()?;
                Some(shown - i64::try_from(tail.asked.as_micros()).ok()?)
            });
            self.window.answered(Answered { written, under_way, reached }, self.heard);
        }
        let wrong = self.check_batch()?;
        let members = self.settings.members.as_deref();
        let generation = members.map_or(0, |members| members.quorum().generation());
        while let Some(event) = self.pipeline.settle(wrong.as_ref(), generation, self.heard) {
            match event {
                Event::Answered { release: true } => self.inbox.settled(),
                Event::Answered { release: false } | Event::Noted => {}
                Event::LateGrant => self.settings.counters.late_grants_undone.increment(),
                Event::SendSource(queued) => self.again.push(queued),
                Event::GroupRefused => self.groups.refused(self.heard),
                Event::Repeat(release) => self.refused.push(release),
                Event::Probed(role, round_trip) if is_primary(&role) => self.inbox.status.measure(round_trip),
                // It may well be a primary, and says what hinders it.
                Event::Probed(Answer::Error(error), _) => return Err(classify(&error)),
                Event::Probed(role, _) => return Err(other_role(&role)),
                Event::Clock(answer, asked) => {
                    let micros = unix_micros(&answer).ok_or_else(unexpected)?;
                    self.inbox.status.read_clock(micros, asked, self.inbox.clock.now());
                    self.window.clock(micros, self.heard);
                }
                Event::NotMarked(error) => {
                    let reason = own_words(&error);
                    self.inbox.status.set_error(format!("the marker cannot be written: {reason}"));
                    // Retried with each probe, logged once for as long as the reason stays the same.
                    if self.unmarked.as_ref() != Some(&reason) {
                        tracing::warn!(primary = %self.settings.endpoint.address, %reason, "the marker cannot be written");
                    }
                    self.unmarked = Some(reason);
                }
            }
        }
        Ok(())
    }

    /// What is wrong with the answers of the batch that has come back; nothing, when they count.
    fn check_batch(&mut self) -> Result<Option<NoVoteReason>, NoVoteReason> {
        let (Some(members), Some(answers)) = (self.settings.members.as_deref(), self.pipeline.tail()) else {
            return Ok(None);
        };
        let look = shared_members::look(&answers, self.inbox.clock.now())?;
        let node = self.settings.node;
        let wrong = members.change(|known| known.tail(node, &self.run, &look)).err();
        match wrong {
            None if self.votes.is_ok() => return Ok(None),
            Some(reason @ (NoVoteReason::OfAnotherSet(_) | NoVoteReason::ConnectionLost)) => return Err(reason),
            _ => self.report_status(),
        }
        if members.read(|known| known.must_look_again(node, &look)) {
            self.next_probe = self.heard;
        }
        Ok(wrong)
    }

    /// Logs whether the primary votes and shows it in INFO, where that has changed.
    fn report_status(&mut self) {
        let (status, now, address) = (&self.inbox.status, self.inbox.clock.now(), &self.settings.endpoint.address);
        let node = self.settings.node;
        let (votes, is_beginning) = match &self.settings.members {
            Some(members) => members.read(|known| (known.votes(node, now), known.is_beginning(node))),
            None => (Ok(()), false),
        };
        if is_beginning && votes.is_err() {
            // There is nothing to warn of, and the first commands wait the few round trips.
            self.votes = Err(NoVoteReason::MembersUnknown);
            return status.set_state(PrimaryState::Quarantined, now);
        }
        match (&votes, &self.votes) {
            (Err(NoVoteReason::Quarantined(reason, _)), Err(NoVoteReason::Quarantined(shown, _))) => {
                if reason != shown {
                    status.set_error(format!("quarantined: {reason}"));
                }
            }
            (votes, shown) if votes == shown => {}
            (Ok(()), _) => {
                self.unmarked = None;
                if status.state() == PrimaryState::Quarantined {
                    tracing::info!(primary = %address, "votes");
                }
            }
            (Err(NoVoteReason::Quarantined(reason, left)), _) => {
                let for_ms = left.as_millis();
                tracing::warn!(primary = %address, %reason, for_ms, "this primary is quarantined: it may have forgotten locks");
                status.set_error(format!("quarantined: {reason}"));
            }
            (Err(NoVoteReason::MembersUnknown), _) => {}
            (Err(reason), _) => {
                tracing::warn!(primary = %address, %reason, "this primary does not vote");
                status.set_error(reason.to_string());
            }
        }
        status.set_state(votes.as_ref().err().map_or(PrimaryState::Up, PrimaryState::after), now);
        self.votes = votes;
        self.tried.send_if_modified(|tried| !std::mem::replace(tried, true));
    }
}

// What one link is configured with.

/// The part of the configuration that concerns one primary, and what all primaries of the set share.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) node: NodeId,
    pub(super) endpoint: Endpoint,
    /// All primaries' addresses as texts, in the order of configuration.
    pub(super) addresses: Arc<[Arc<str>]>,
    pub(super) key_prefix: Bytes,
    pub(super) connect_timeout: Duration,
    pub(super) silence_timeout: Duration,
    pub(super) probe_interval: Duration,
    pub(super) tcp: Tcp,
    pub(super) reply_nesting: usize,
    pub(super) counters: Arc<Counters>,
    pub(super) server_runs: Arc<ServerRuns>,
    /// How many links this primary has.
    pub(super) links: Arc<Links>,
    /// Who may vote; `None`: every primary keeps its memory, whatever happens.
    pub(super) members: Option<Arc<SharedMembers>>,
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod tests;
