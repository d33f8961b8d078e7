//! The state machine of one established connection to a primary. No I/O.
//!
//! As in quinn-proto, a driver feeds it input and time, and polls it for output:
//!
//! | when | the driver calls |
//! |---|---|
//! | replies have arrived | [`Connection::handle_replies`] |
//! | the time from [`Connection::poll_timeout`] has come | [`Connection::handle_timeout`] |
//! | after either, and when [`Link::notified`] completes | [`Connection::poll_transmit`], if all earlier output is written |
//! | the socket does not accept all output | [`Connection::handle_blocked`] |
//! | the connection [is suspended](Connection::is_suspended), but a new one is answered | [`Connection::close`] |
//! | a call has failed, or the socket has | [`Connection::close`] |
//!
//! The output buffer belongs to the driver, so requests are encoded directly into the buffer that is written.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;

use super::groups::{Groups, write_alone};
use super::handshake::{RoleQuery, is_primary, lists_replicas, other_role, step_report, stored_step, unix_micros};
use super::inbox::Backlog;
use super::pipeline::{Event, Pipeline, Queued, earlier};
use super::stale::StaleConnections;
use super::window::{Answered, Window};
use super::{Link, Peer, Settings};
use crate::clock;
use crate::limits::{
    BATCH_BYTES, OPERATIONS_PER_YIELD, QUEUED_BATCHES, RECONNECT_FIRST, ROUND_MAX_DURATION, STALLED_SILENCE,
};
use crate::lock::{Moment, SafetyBounds};
use crate::log::text;
use crate::primary::eviction::{self, READ_COUNT, READ_POLICY};
use crate::primary::members::{Marker, MarkerTask, Membership, ServerId, process_of};
use crate::primary::operation::{Cancelled, Encoder, ScriptCall};
use crate::primary::own_keys::MOVABLE_KEY;
use crate::primary::reason::{classify, sanitized_text, unexpected};
use crate::primary::shared_members;
use crate::primary::status::PrimaryState;
use crate::primary::{LastError, NoVoteReason, Operation, QuarantineReason};
use crate::protocol::{Answer, encode_request};

const LOG_TARGET: &str = "redlock_proxy::primary::link::connection";

/// Stands in for a timer that is not needed.
const NEVER: Duration = Duration::from_hours(10 * 365 * 24);

/// The state machine, without I/O, of one connection to a primary: it builds pipelined batches of lock operations,
/// turns replies into votes, and enforces deadlines.
#[derive(Debug)]
pub struct Connection {
    link: Arc<Link>,
    peer: Peer,
    pipeline: Pipeline,
    /// The congestion window, which limits the number of operations in flight.
    window: Window,
    /// Operations taken from the link's submission queue and not yet written to the socket.
    backlog: Backlog,
    /// Operations held back while a batch is built, so that those with the same script can share one call. They are
    /// written before the batch ends.
    groups: Groups,
    /// Operations to resend with the script's source, because the server did not have the script.
    resend: Vec<Queued>,
    /// Lock releases that the server failed to execute. They are retried when the next periodic health probe is sent.
    refused: Vec<Operation>,
    /// When the last batch with operations was built.
    last_operations: Instant,
    /// When the operations that [wait for a larger batch](Self::has_queued_batches) are sent at the latest.
    paced_until: Option<Instant>,
    /// Whether the socket has not yet accepted all of the last batch.
    is_blocked: bool,
    /// Whether the connection only waits for a silent server's replies.
    is_suspended: bool,
    /// Start of the silence timeout: when data last arrived, or when a batch was written to an idle connection.
    last_activity: Instant,
    /// The usual round trip if it is over half the silence timeout, or else zero. It extends that timeout, which
    /// would otherwise suspend a slow link for part of every round trip.
    slowness: Duration,
    next_probe: Instant,
    /// When the last probe was sent, by the clock that keeps running while the machine is suspended.
    probed_at: Moment,
    /// The query that every batch needs once the server has had a replica. If it is demoted, it can have older data
    /// under the same marker. A cluster would redirect instead.
    role_check: Option<RoleQuery>,
    /// The voting state last reported for `INFO`: `Ok` if the primary votes, otherwise the reason why it does not.
    votes: Result<(), NoVoteReason>,
    /// When to check next whether the primary's marker must be written. `None` if no timer is needed, because only a
    /// change of the membership state can make a write necessary.
    marker_task_at: Option<Instant>,
    /// The server's error from the last failed write of the primary's marker, if any.
    marker_error: Option<Arc<str>>,
    /// Membership revision at the last marker check.
    revision: u64,
    /// Whether the batch being built writes the primary's marker or membership record, which the same batch must then
    /// read back.
    has_marked: bool,
}

impl Connection {
    /// Creates the state machine for a newly opened connection to a primary, after its handshake. From now on, `link`
    /// accepts operations instead of failing them.
    pub fn new(link: Arc<Link>, peer: Peer, now: Instant) -> Self {
        let inbox = &link.inbox;
        let moment = link.inbox.clock.now();
        inbox.status.read_clock(peer.time, moment.before(peer.round_trip.unwrap_or_default()), moment);
        if let Some(round_trip) = peer.round_trip {
            inbox.status.measure(round_trip);
        }
        inbox.status.set_server(peer.server.clone());
        if let Some(policy) = peer.evictions.policy {
            inbox
                .status
                .set_error(LastError::Note(format!("may evict keys, and drops live locks when it does: {policy}")));
        }
        let mut connection = Self {
            pipeline: Pipeline::new(peer.dialect).counting(&inbox.status.votes),
            window: Window::new(inbox.capacity, now),
            backlog: Backlog::default(),
            groups: Groups::default(),
            resend: Vec::new(),
            refused: Vec::new(),
            last_operations: now,
            paced_until: None,
            is_blocked: false,
            is_suspended: false,
            last_activity: now,
            slowness: Duration::ZERO,
            next_probe: now,
            probed_at: moment,
            role_check: None,
            votes: Err(NoVoteReason::NotConnected),
            marker_task_at: Some(now),
            marker_error: None,
            revision: 0,
            has_marked: false,

            link,
            peer,
        };
        // Another thread may submit operations as soon as it sees the status.
        connection.link.inbox.open();
        connection.report_status();
        connection
    }

    /// Encodes the next batch, if there is one, into `output`, which must be empty. Returns `true` if another batch can
    /// follow immediately.
    ///
    /// A batch contains, in order: operations to resend with their script's source; the periodic role check; either
    /// releases left undelivered by previous connections or queued operations; and the reads of the clock and the
    /// marker, which show whether the batch's votes count.
    pub fn poll_transmit(&mut self, now: Instant, output: &mut BytesMut) -> bool {
        debug_assert!(output.is_empty(), "a batch is built only after the previous one is written");
        self.is_blocked = false;
        self.paced_until = None;
        if self.is_suspended {
            return false;
        }
        let was_idle = self.pipeline.is_empty();
        for queued in std::mem::take(&mut self.resend) {
            self.encode(queued, ScriptCall::Source, output);
            self.pipeline.barrier(output);
        }
        // Timers stand still while the machine is suspended, but no vote may precede the read of a stored clock step.
        let moment = self.link.inbox.clock.now();
        let has_gap = moment.since(self.probed_at) > self.link.settings.probe_interval + SafetyBounds::PROMPT;
        let probes = self.next_probe <= now || has_gap;
        if probes {
            self.probed_at = moment;
            for release in std::mem::take(&mut self.refused) {
                self.link.inbox.keep_pending(&release);
            }
            self.next_probe = now + self.link.settings.probe_interval;
            encode_request(self.peer.role_query.words(), output);
            self.pipeline.push_probe(now);
            encode_request(&[b"SET", &self.link.settings.keys.trial, b"0", b"XX"], output);
            self.pipeline.push_trial();
            self.probe_other_proxies(output);
            self.pipeline.barrier(output);
        }
        let has_operations = self.backlog.len() > 0 || self.link.inbox.has_work();
        let may_continue = has_operations && self.encode_operations(now, output);
        self.run_marker_task(probes, now, output);
        self.end_batch(probes, now, output);
        if was_idle && !output.is_empty() {
            self.last_activity = now;
        }
        self.shed_if_stalled(now);
        self.publish_load();
        if !may_continue {
            return false;
        }
        let waiting = self.backlog.len() + usize::from(self.link.inbox.has_capacity_for_pending());
        self.window.allowed_with(self.link.inbox.extra(), waiting, self.pipeline.len(), now) > 0
    }

    /// Exchanges what other proxies know, and this one cannot see. It precedes the batch's operations, to which it applies.
    fn probe_other_proxies(&mut self, output: &mut BytesMut) {
        let Settings { members: Some(members), keys, node, .. } = &self.link.settings else { return };

        if members.read(|known| known.may_have_missed_step(*node, self.link.inbox.clock.now())) {
            encode_request(&[b"GET", &keys.step], output);
            encode_request(&[b"GET", &keys.step_report], output);
            self.pipeline.push_stored_step();
            self.pipeline.barrier(output);
            encode_request(&[b"PTTL", &keys.step], output);
            self.pipeline.push_read();
        }
        encode_request(&[b"GET", &keys.step_report], output);
        self.pipeline.push_step_report();

        if members.follows_moves {
            encode_request(&[b"SET", &keys.full(MOVABLE_KEY), b"1", b"NX"], output);
        } else {
            encode_request(&[b"GET", &keys.full(MOVABLE_KEY)], output);
        }
        self.pipeline.push_movable();
    }

    /// Handles a full socket send buffer: moves newly submitted operations to this connection's backlog, where they can
    /// time out. Call it instead of [`poll_transmit`](Self::poll_transmit) for as long as unwritten output remains.
    pub fn handle_blocked(&mut self) {
        self.is_blocked = true;
        self.backlog.fill(|queue| self.link.inbox.take_queued(queue));
        self.shed_if_stalled(clock::instant());
        self.publish_load();
    }

    /// While the other primaries keep granting, their rounds would pile up here, and slow down every client.
    fn shed_if_stalled(&mut self, now: Instant) {
        if self.backlog.len() > 0 && !self.pipeline.is_empty() && self.last_activity + STALLED_SILENCE <= now {
            self.backlog.shed().into_iter().for_each(|queued| self.link.inbox.timed_out(queued));
        }
    }

    /// Processes the replies that have arrived from the primary. `next` decodes one reply from the caller's read
    /// buffer, or returns `None` if more bytes are needed. After an error the connection must be closed.
    pub fn handle_replies(
        &mut self,
        now: Instant,
        mut next: impl FnMut() -> Result<Option<Answer>, NoVoteReason>,
    ) -> Result<(), NoVoteReason> {
        self.last_activity = now;
        if std::mem::take(&mut self.is_suspended) {
            self.link.inbox.open();
            self.report_status();
        }
        clock::read_once(|| {
            while let Some(answer) = next()? {
                match self.pipeline.answered(answer) {
                    Ok(false) => {}
                    Ok(true) => self.settle_batch()?,
                    Err(Answer::Error(error)) => return Err(classify(&error)),
                    Err(_) => return Err(NoVoteReason::Other("an answer to nothing that was asked".into())),
                }
            }
            Ok(())
        })?;
        self.publish_load();
        Ok(())
    }

    /// Casts a failure vote for each operation whose deadline has passed. [Suspends](Self::is_suspended) the connection
    /// if the server has sent nothing for the silence timeout.
    pub fn handle_timeout(&mut self, now: Instant) {
        let inbox = &self.link.inbox;
        inbox.status.unknown.add(self.pipeline.sweep(now, self.link.settings.fair_timeout));
        // Operations whose deadline passed in the backlog were never sent.
        self.backlog.take_due(now).into_iter().for_each(|queued| inbox.timed_out(queued));
        if self.silence_deadline().is_some_and(|deadline| deadline <= now) {
            self.suspend();
        }
        self.publish_load();
    }

    /// Whether the server is silent. The primary then counts as down and gets no new operations, but replies to those in
    /// flight still count, and the first ends the suspension. The driver closes the connection if a new one works.
    pub fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    fn suspend(&mut self) {
        let Link { settings, inbox, .. } = &*self.link;
        let reason = settings.locator.report_failure(NoVoteReason::TimedOut(settings.silence_timeout));
        self.link.disconnect(&reason);
        // Pending releases are sent first afterwards, so no operation that they could overtake may stay queued.
        std::mem::take(&mut self.backlog).into_iter().for_each(|queued| inbox.unsent(queued, reason.clone()));
        self.votes = Err(reason);
        self.is_suspended = true;
    }

    fn silence_deadline(&self) -> Option<Instant> {
        let is_waiting = !self.pipeline.is_empty() && !self.is_suspended;
        is_waiting.then(|| self.last_activity + self.link.settings.silence_timeout + self.slowness)
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next. An earlier call is harmless.
    pub fn poll_timeout(&self) -> Instant {
        if self.is_suspended {
            return self.pipeline.earliest_deadline().unwrap_or(self.last_activity + NEVER);
        }
        let silence = self.silence_deadline();
        // While the socket is full, no batch can be written, but queued operations can still time out.
        let batch = earlier(Some(self.next_probe), self.paced_until).filter(|_| !self.is_blocked);
        let marker_task = self.marker_task_at.filter(|_| !self.is_blocked && self.votes.is_err());
        let deadline = earlier(self.backlog.earliest_deadline(), self.pipeline.earliest_deadline());
        earlier(earlier(silence, deadline), earlier(batch, marker_task)).unwrap_or(self.next_probe)
    }

    /// Ends the connection: makes the link reject operations, and casts a failure vote for each one that a lock command
    /// still waits for. Returns the remaining operations, for the caller to clean up.
    ///
    /// If requests are unanswered, the server may still run them, so the connection is added to `stale`, the list of
    /// connections to kill after reconnecting.
    pub fn close(self, reason: &NoVoteReason, stale: &mut StaleConnections) -> Leftovers {
        let Self { link, peer, mut pipeline, mut backlog, groups, resend, refused, .. } = self;
        if !pipeline.is_empty() {
            stale.add(peer.client_id, process_of(&peer.run));
        }
        link.settings.record_loss(ServerId::Run(peer.run.into()), reason);
        link.disconnect(reason);
        let mut silent = pipeline.lose(reason);
        for queued in backlog.take_awaited() {
            link.inbox.unsent(queued, reason.clone());
        }
        // `groups` is empty unless a panic interrupted a batch.
        for mut queued in resend.into_iter().chain(groups.into_operations()) {
            if queued.operation.exchange_mut().cancel(Cancelled::Silent, reason.clone()) {
                silent += 1;
                link.inbox.status.votes.add(Some(reason));
            }
            link.inbox.keep_pending(&queued.operation);
        }
        link.inbox.status.unknown.add(silent);
        let written = Box::new(pipeline.into_operations().chain(refused));
        Leftovers { link, reason: reason.clone(), unsent: backlog.into_iter(), written }
    }
}

/// The methods that build the next pipelined batch of commands for the primary.
impl Connection {
    /// Encodes the releases that previous connections left undelivered, or else queued operations. Returns `false` if
    /// the next batch has to wait for a reply.
    fn encode_operations(&mut self, now: Instant, output: &mut BytesMut) -> bool {
        // The wait is bounded, since a path that has become longer looks like a queue too.
        let next_batch = self.last_operations + self.window.batch_interval();
        if now < next_batch && self.has_queued_batches(now) {
            self.paced_until = Some(next_batch);
            self.backlog.fill(|queue| self.link.inbox.take_queued(queue));
            return false;
        }

        let window = &mut self.window;
        let in_flight = self.pipeline.len();
        let undelivered = self.link.inbox.take_earlier_releases(|count| window.allowed(count, in_flight, now));
        // Nothing may pass those releases, so only a reply can make room for another batch.
        let awaits_room = undelivered.as_ref().is_some_and(Vec::is_empty);
        if let Some(releases) = undelivered {
            for release in releases {
                self.encode(Queued::unawaited(release.into_operation()), ScriptCall::Digest, output);
            }
            // New operations wait in the backlog, where the timer enforces their deadlines.
            self.backlog.fill(|queue| self.link.inbox.take_queued(queue));
        } else {
            self.encode_queued(now, output);
        }

        if self.pipeline.len() > in_flight {
            self.last_operations = now;
        }
        !awaits_room
    }

    /// Whether operations should wait a little, so that more of them share a batch.
    ///
    /// A parallel server spends its time on batches, not on operations: each barrier waits for its threads. It also holds
    /// replies back while it has more to run. So on a busy machine, a stream of small batches would pass for silence.
    fn has_queued_batches(&self, now: Instant) -> bool {
        if !self.peer.dialect.is_parallel || self.pipeline.batch_count() < QUEUED_BATCHES {
            return false;
        }

        // On a long path, many batches are in flight without a queue.
        self.pipeline.written_at().is_some_and(|(written, _)| now - written > self.window.prompt_rtt())
    }

    /// Encodes as many queued operations into `output` as the congestion window and the batch size limit allow.
    fn encode_queued(&mut self, now: Instant, output: &mut BytesMut) {
        let inbox = &self.link.inbox;
        let shortest = if self.backlog.has_priority_work() {
            self.backlog.fill(|queue| inbox.take_queued(queue))
        } else {
            self.backlog.fill(|queue| inbox.take(queue))
        };
        if let Some(shortest) = shortest {
            self.window.record_timeout(shortest);
        }
        let waiting = self.backlog.len();
        let allowed = self.window.allowed_with(inbox.extra(), waiting, self.pipeline.len(), now);
        // Under congestion, shed new work that would miss its deadline, rather than spend the primary's time on it.
        let mut answered = now;
        if allowed < waiting {
            self.backlog.sort();
            answered += self.window.target_delay();
        }
        let limit = self.pipeline.len() + allowed;
        let dialect = self.peer.dialect;
        let prefix = &self.link.settings.keys.prefix;
        let mut out = Encoder { dialect, call: ScriptCall::Digest, prefix, output };
        while self.pipeline.len() + self.groups.len() < limit && out.output.len() < BATCH_BYTES {
            let Some(queued) = self.backlog.next() else { break };
            if queued.is_due(if queued.operation.exchange().has_priority() { now } else { answered }) {
                // A release stays pending and is queued again with the next batch.
                inbox.timed_out(queued);
            } else if queued.operation.exchange().may_send() {
                self.groups.add(queued, now, &mut out, &mut self.pipeline);
            } else {
                inbox.unsent(queued, NoVoteReason::NotConnected);
            }
        }
        self.groups.flush(&mut out, &mut self.pipeline);
        debug_assert!(self.pipeline.len() <= limit, "a batch exceeds the congestion window");
    }

    fn encode(&mut self, queued: Queued, call: ScriptCall, output: &mut BytesMut) {
        let mut encoder = Encoder { dialect: self.peer.dialect, call, prefix: &self.link.settings.keys.prefix, output };
        write_alone(queued, &mut encoder, &mut self.pipeline);
    }

    /// Does what the membership state machine requires for this primary: appends a write of the marker and membership
    /// record to `output`, makes the next health probe due now, or sets a timer to check again.
    ///
    /// Does nothing while the primary votes and the membership state is unchanged, unless `probes` says that this batch
    /// contains the periodic health probe.
    fn run_marker_task(&mut self, probes: bool, now: Instant, output: &mut BytesMut) {
        let Some(revision) = self.link.settings.members.as_ref().map(|members| members.revision()) else { return };
        if matches!(self.votes, Err(NoVoteReason::ClusterDown | NoVoteReason::Unconfirmed)) {
            self.marker_task_at = None;
            return;
        }
        let has_changed = std::mem::replace(&mut self.revision, revision) != revision;
        if self.votes.is_ok() && !has_changed && !probes {
            return;
        }
        if self.votes.is_err() && has_changed {
            // A reply on another link may have made this primary eligible to vote.
            self.report_status();
        }
        let Link { settings, inbox, .. } = &*self.link;
        let Some(members) = &settings.members else { return };
        let moment = inbox.clock.now();
        let (task, carries_seal) = members.task(settings.node, moment, &*settings.entropy);
        if let Some(step) = members.change(|known| known.step_to_store(settings.node, moment))
            && let Some(clock) = inbox.status.wall_clock(moment)
        {
            settings.keys.encode_step(step, clock, output);
            self.pipeline.push_marking();
        }
        if let Some(span) = members.change(|known| known.step_to_refute(settings.node)) {
            tracing::info!(target: LOG_TARGET, primary = %settings.locator, "refuting another proxy's report of a clock step");
            settings.keys.encode_refutation(span, output);
            self.pipeline.push_marking();
        }
        self.marker_task_at = match task {
            MarkerTask::Nothing => None,
            MarkerTask::At(at) => Some(now + at.since(moment)),
            MarkerTask::Probe => {
                self.next_probe = now;
                None
            }
            MarkerTask::Write { found, written } => {
                if self.marker_error.is_none() {
                    let [marker, record] =
                        [&written.marker, &written.members].map(|value| text(value.as_deref().unwrap_or_default()));
                    tracing::debug!(target: LOG_TARGET, primary = %settings.locator, marker, members = record, "marking");
                }
                let is_grace = written.marker.as_deref().and_then(Marker::parse).is_some_and(|it| it.is_in_grace);
                if is_grace && members.reclaims && members.read(Membership::has_lost_majority) {
                    settings.keys.encode_grace_needed(output);
                    self.pipeline.push_marking();
                }
                settings.keys.encode_marking(&found, &written, carries_seal, output);
                self.pipeline.push_marking();
                self.has_marked = true;
                None
            }
        };
    }

    /// Ends the batch with reads of the primary's clock and marker, which show whether the batch's votes count. If
    /// membership is not tracked, only the clock is read, and only if the batch contains the periodic probe (`probes`).
    fn end_batch(&mut self, probes: bool, now: Instant, output: &mut BytesMut) {
        if !self.pipeline.has_open_batch() {
            return;
        }

        self.pipeline.barrier(output);
        if let Some(query) = self.role_check {
            encode_request(query.words(), output);
            self.pipeline.push_role();
        }

        let asked = self.link.inbox.clock.now();
        let Settings { node, keys, members, .. } = &self.link.settings;
        if let Some(members) = members {
            if (probes || self.peer.evictions.policy.is_some()) && self.peer.evictions.is_watched() {
                let reads: &[_] = if probes { &[READ_POLICY, READ_COUNT] } else { &[READ_COUNT] };
                for read in reads {
                    encode_request(read, output);
                }
                self.pipeline.push_infos(reads.len());
            }

            output.extend_from_slice(&keys.read_clock_and_vector);
            self.pipeline.push_clock(asked);
            self.pipeline.push_read();
            self.pipeline.barrier(output);
            output.extend_from_slice(&keys.read_marker);
            self.pipeline.push_read();

            // A marker or record that was just written is read back in the same batch.
            if std::mem::take(&mut self.has_marked) || members.read(|known| known.must_read_record(*node)) {
                self.pipeline.barrier(output);
                encode_request(&[b"GET", &keys.members], output);
                self.pipeline.push_read();
            }
        } else if probes {
            encode_request(&[b"TIME"], output);
            self.pipeline.push_clock(asked);
        }
        self.pipeline.end_batch(now);
    }

    /// Reports the number of unfinished operations and the congestion window to the link's submission queue, which uses
    /// them to limit new operations.
    fn publish_load(&mut self) {
        let inbox = &self.link.inbox;
        let unfinished = self.resend.len() + self.refused.len();
        inbox.set_waits_since((!self.pipeline.is_empty()).then_some(self.last_activity));
        let unanswered = self.pipeline.len() + self.backlog.len() + unfinished;
        if inbox.set_unanswered(unanswered, self.window.size() + unfinished) {
            // Callers held operations back because the window was full, so the window was the limiting factor.
            self.window.limited(self.last_activity);
        }
    }
}

fn check_role(role: &Answer) -> Result<(), NoVoteReason> {
    match role {
        _ if is_primary(role) => Ok(()),
        // The server may still be a primary: report its error rather than a wrong role.
        Answer::Error(error) => Err(classify(error)),
        _ => Err(other_role(role)),
    }
}

/// The methods that turn the primary's replies into votes on lock operations.
impl Connection {
    /// Handles a batch whose replies have all arrived: checks that the primary has not lost data or its right to vote,
    /// and casts each operation's vote. After an error the connection must be closed.
    fn settle_batch(&mut self) -> Result<(), NoVoteReason> {
        let now = self.last_activity;
        let (time, asked) = self.pipeline.clock().unzip();
        let micros = time.and_then(unix_micros);
        if let Some((written, in_flight)) = self.pipeline.written_at() {
            // Without membership only probes read the clock, and the window must not mix delays with round trips.
            let reading = micros.zip(asked).filter(|_| self.link.settings.members.is_some());
            let one_way_delay = reading
                .and_then(|(shown, asked)| Some(i64::try_from(shown).ok()? - i64::try_from(asked.as_micros()).ok()?));
            self.window.answered(Answered { written, in_flight, one_way_delay }, now);
        }
        let discard_reason = self.check_batch(micros)?;
        let Link { settings, inbox, .. } = &*self.link;
        let mut oldest_valid_view = settings.members.as_ref().map_or(0, |members| members.oldest_valid_view());
        while let Some(event) = self.pipeline.settle(discard_reason.as_ref(), oldest_valid_view, now) {
            match event {
                Event::Answered { release: true } => inbox.settled(),
                Event::Answered { release: false } | Event::Noted => {}
                Event::LateGrant => settings.counters.late_grants_undone.increment(),
                Event::SendSource(queued) => self.resend.push(queued),
                Event::GroupRefused => self.groups.refused(now),
                Event::Repeat(release) => self.refused.push(release),
                Event::Probed(role, round_trip) => {
                    check_role(&role)?;
                    if lists_replicas(&role) && settings.locator.slot_owner().is_none() {
                        self.role_check = Some(self.peer.role_query);
                    }
                    inbox.status.measure(round_trip);
                    let usual = inbox.status.round_trip().min(round_trip).min(ROUND_MAX_DURATION);
                    self.slowness = if usual > settings.silence_timeout / 2 { usual } else { Duration::ZERO };
                }
                Event::Tried(reply) => {
                    settings.write_refusal.record(&reply, &settings.locator, inbox.clock.now());
                    let refuses = settings.write_refusal.get().is_some();
                    self.link.with_members(|known| known.set_refuses_writes(settings.node, refuses));
                }
                Event::Movable => _ = self.link.with_members(Membership::allow_for_moves),
                Event::StoredStep(replies) => {
                    if let (Some(members), Some(step)) = (&settings.members, stored_step(&replies)) {
                        members.change(|known| known.observe_stored_step(settings.node, step, inbox.clock.now()));
                        oldest_valid_view = members.oldest_valid_view();
                    }
                }
                Event::StepReport(reply) => {
                    self.link.with_members(|known| {
                        known.observe_step_report(settings.node, step_report(&reply), inbox.clock.now());
                    });
                }
                Event::NotMarked(error) => {
                    let reason = sanitized_text(&error);
                    inbox.status.set_error(LastError::Note(format!("the marker cannot be written: {reason}")));
                    // The write is retried with each probe, so log only when the reason changes.
                    if self.marker_error.as_ref() != Some(&reason) {
                        tracing::warn!(target: LOG_TARGET, primary = %settings.locator, %reason, "the marker cannot be written");
                    }
                    self.marker_error = Some(reason);
                }
            }
        }
        if let Some(asked) = asked {
            let micros = micros.ok_or_else(unexpected)?;
            inbox.status.read_clock(micros, asked, inbox.clock.now());
            self.window.clock(micros, now);
        }
        Ok(())
    }

    /// Checks the reads of the primary's clock and marker that end the answered batch. Returns `Ok(None)` if the
    /// batch's votes count, and `Ok(Some(reason))` if they do not. After an `Err` the connection must be closed.
    ///
    /// `micros` is the parsed reply to `TIME`.
    fn check_batch(&mut self, micros: Option<u64>) -> Result<Option<NoVoteReason>, NoVoteReason> {
        self.pipeline.role().map_or(Ok(()), check_role)?;
        let Link { settings, inbox, .. } = &*self.link;
        let Some(members) = &settings.members else { return Ok(None) };
        let answers = self.pipeline.tail();
        debug_assert!(answers.is_some(), "invariant 16: every batch ends by reading the clock and the marker");
        let Some(answers) = answers else { return Err(unexpected()) };
        let mut infos = self.pipeline.infos().rev();
        if let Some(count) = infos.next() {
            for policy in &mut infos {
                self.peer.evictions.policy = eviction::policy(eviction::text(policy)?);
            }
            self.peer.evictions.observe(eviction::count(eviction::text(count)?))?;
        }
        drop(infos);
        let observation = match shared_members::parse_observation(&answers, micros, inbox.clock.now()) {
            Ok(observation) => observation,
            Err(NoVoteReason::ClusterDown) => return Ok(Some(self.stand_by(NoVoteReason::ClusterDown))),
            Err(reason) => return Err(reason),
        };
        if self.peer.evictions.needs_handshake(&observation, &self.peer.run) {
            return Err(NoVoteReason::ConnectionLost);
        }
        let discard_reason = members.change(|known| {
            let counts = known.end_batch(settings.node, &self.peer.run, &observation);
            self.pipeline.maturity = known.maturity_of(settings.node, members.longest_short_ttl());
            counts.err()
        });
        match discard_reason {
            None if self.votes.is_ok() => return Ok(None),
            Some(NoVoteReason::Unconfirmed) => return Ok(Some(self.stand_by(NoVoteReason::Unconfirmed))),
            Some(reason @ (NoVoteReason::OfAnotherSet(_) | NoVoteReason::ConnectionLost | NoVoteReason::Replaced)) => {
                return Err(reason);
            }
            _ => {}
        }
        if members.read(|known| known.needs_recheck(settings.node, &observation)) {
            self.next_probe = self.last_activity;
        }
        self.report_status();
        Ok(discard_reason)
    }

    /// Counts the primary as unreachable, for a `reason` that may last only a moment. The connection stays open, and votes
    /// count again from the first batch that succeeds.
    fn stand_by(&mut self, reason: NoVoteReason) -> NoVoteReason {
        let reason = self.link.settings.locator.report_failure(reason);
        self.link.with_members(|known| known.lost(self.link.settings.node));
        self.link.log_no_vote(&reason);
        self.link.tried.send_replace(true);
        self.votes = Err(reason.clone());
        self.next_probe = self.next_probe.min(self.last_activity + RECONNECT_FIRST);
        reason
    }

    /// Updates the primary's voting state in `INFO`, and logs it if it has changed.
    fn report_status(&mut self) {
        let Link { settings, inbox, tried, .. } = &*self.link;
        let status = &inbox.status;
        let now = inbox.clock.now();
        let address = &settings.locator;
        let (votes, is_beginning) = match &settings.members {
            Some(members) => members.read(|known| (known.votes(settings.node, now), known.is_beginning(settings.node))),
            None => (Ok(()), false),
        };
        if is_beginning && votes.is_err() {
            // A new set starts voting within a few round trips: do not warn, and let the first commands wait for it.
            self.votes = Err(NoVoteReason::MembersUnknown);
            return status.set_state(PrimaryState::Quarantined, now);
        }
        match (&votes, &self.votes) {
            (Err(NoVoteReason::Quarantined(reason, _)), Err(NoVoteReason::Quarantined(shown, _))) => {
                if reason != shown {
                    status.set_error(LastError::Quarantined(*reason));
                }
            }
            (votes, shown) if votes == shown => {}
            (Ok(()), _) => {
                self.marker_error = None;
                if settings.logged.is_new_state("votes") && status.state() == PrimaryState::Quarantined {
                    tracing::info!(target: LOG_TARGET, primary = %address, "votes");
                }
            }
            // A new set has forgotten nothing, and its wait is logged once for all primaries.
            (Err(NoVoteReason::Quarantined(reason @ QuarantineReason::NewSet, _)), _) => {
                status.set_error(LastError::Quarantined(*reason));
            }
            (Err(NoVoteReason::Quarantined(reason, left)), _) => {
                if settings.logged.is_new_state(reason.to_string()) {
                    let for_ms = left.as_millis();
                    tracing::warn!(target: LOG_TARGET, primary = %address, %reason, for_ms, "this primary is quarantined: it may have forgotten locks");
                }
                status.set_error(LastError::Quarantined(*reason));
            }
            (Err(NoVoteReason::MembersUnknown), _) => {}
            (Err(reason), _) => {
                if settings.logged.is_new_state(reason.to_string()) {
                    tracing::warn!(target: LOG_TARGET, primary = %address, %reason, "this primary does not vote");
                }
                status.set_error(LastError::NoVote(reason.clone()));
            }
        }
        status.set_state(votes.as_ref().err().map_or(PrimaryState::Up, PrimaryState::after), now);
        self.votes = votes;
        tried.send_if_modified(|tried| !std::mem::replace(tried, true));
    }
}

/// The unfinished operations of a closed connection to a primary, for which no caller waits any longer. The lock
/// releases among them must be kept for a retry. A stalled server leaves very many, so they are processed in chunks,
/// between which the task can yield.
#[must_use = "releases are lost unless they are settled"]
pub struct Leftovers {
    link: Arc<Link>,
    reason: NoVoteReason,
    unsent: Box<dyn Iterator<Item = Queued> + Send>,
    written: Box<dyn Iterator<Item = Operation> + Send>,
}

impl Leftovers {
    /// Discards the next chunk of a closed connection's unfinished operations, keeping the releases among them for a
    /// retry. Returns `true` if it must be called again.
    pub fn settle_chunk(&mut self) -> bool {
        let inbox = &self.link.inbox;
        for _ in 0..OPERATIONS_PER_YIELD {
            if let Some(queued) = self.unsent.next() {
                inbox.unsent(queued, self.reason.clone());
            } else if let Some(operation) = self.written.next() {
                inbox.keep_pending(&operation);
            } else {
                inbox.set_unanswered(0, 0);
                return false;
            }
        }
        true
    }
}
