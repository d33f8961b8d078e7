//! The requests in flight on a link, in write order. Matches replies to requests and enforces their deadlines. No I/O.

use std::collections::VecDeque;
use std::iter;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::vec::Drain;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::barrier::BARRIER;
use super::control::Dialect;
use super::groups::{self, Calls};
use crate::limits::HOLDER_BYTES;
use crate::lock::Moment;
use crate::primary::members::Maturity;
use crate::primary::operation::{Cancelled, Completion, Replies};
use crate::primary::status::VoteCounts;
use crate::primary::{NoVoteReason, Operation};
use crate::protocol::{Answer, encode_request};

/// A submitted operation and the deadline for its vote.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) operation: Operation,
    /// When the operation times out. `None` if it has already timed out, or if no caller waits for its result.
    pub(crate) deadline: Option<Instant>,
    /// The timeout from which `deadline` was computed.
    pub(crate) timeout: Duration,
}

impl Queued {
    /// Wraps an operation without a deadline, because no caller waits for its result; for example, a retried release.
    pub(crate) fn unawaited(operation: Operation) -> Self {
        Self { operation, deadline: None, timeout: Duration::ZERO }
    }

    /// Returns how soon the operation should be answered. It may wait for much longer than that.
    pub(crate) fn urgency(&self) -> Duration {
        match &self.operation {
            Operation::Acquire(acquire) => acquire.ttl.latency_target(self.timeout),
            Operation::Extend(extend) => extend.ttl.latency_target(self.timeout),
            _ => self.timeout,
        }
    }

    /// Returns whether the deadline has passed.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}

/// A request that was written and awaits its replies.
#[derive(Debug)]
enum Written {
    Operation(Queued),
    /// A header for the requests that follow it in the batch, which share one or more Lua script calls, as divided
    /// by `calls`. Each request also sent `before` commands of its own ahead of those calls, and `after` behind them.
    Group {
        calls: Calls,
        before: usize,
        after: usize,
    },
    /// A header for this many operations of two commands each. All their first commands precede all their second ones.
    Split(usize),
    /// The request is the periodic health probe, which queries the server's role. Holds the time when it was sent.
    Probe(Instant),
    /// The role query that ends a batch.
    Role,
    /// A probe's write.
    Trial,
    /// A probe's read of the report on a clock step.
    StepReport,
    /// A probe's three reads of the step itself.
    StoredStep,
    /// A probe's read or write of the sign that the members can move.
    Movable,
    /// A write of the marker.
    Marking,
}

// An operation is moved about a dozen times. Up to this size, a move is inlined rather than a call to `memcpy`.
const _: () = assert!(size_of::<Written>() <= 128);

/// Requests that were written to a primary together, as one pipelined batch.
#[derive(Debug, Default)]
struct Batch {
    /// The requests, without the reads that end the batch. Those replies are found by their position.
    written: VecDeque<Written>,
    /// The number of replies expected, without those to barriers.
    replies: usize,
    /// For each unanswered barrier, the number of other replies that precede it.
    barriers: VecDeque<usize>,
    /// When the batch was written, and the number of operations in flight at that time.
    written_at: Option<(Instant, usize)>,
    /// A lower bound on the deadlines of this batch's operations that have not timed out yet, or `None` if none has a
    /// deadline.
    earliest: Option<Instant>,
    /// The position of the reply to [`Written::Role`].
    role: Option<usize>,
    /// The positions of the replies to `INFO`.
    infos: Range<usize>,
    /// The position of the reply to `TIME`, and when it was sent. Only the other [`TailAnswers`] can follow it.
    clock: Option<(usize, Moment)>,
    has_query: bool,
}

/// The replies to the reads of the clock and the marker that end a batch. They show whether the batch's votes count.
#[derive(Debug)]
pub(crate) struct TailAnswers<'a> {
    /// The server's reply to `TIME`.
    pub(crate) clock: &'a Answer,
    pub(crate) asked: Moment,
    pub(crate) incarnations: &'a Answer,
    pub(crate) marker: &'a Answer,
    /// The reply to the read of the membership record, or `None` if the batch did not read it.
    pub(crate) members: Option<&'a Answer>,
}

/// The outcome of one answered request, for the link to act on.
#[derive(Debug)]
pub(crate) enum Event {
    /// An operation has completed. `release` is `true` if it was a lock release, which then needs no further retry.
    Answered {
        release: bool,
    },
    /// The primary set a lock record for an attempt that had already been abandoned.
    LateGrant,
    /// The server did not have this operation's Lua script (`NOSCRIPT`), so the operation must be resent with the
    /// script's source.
    SendSource(Queued),
    /// The server failed to execute this release, so it must be retried.
    Repeat(Operation),
    /// The server rejected a script call that combined several operations.
    GroupRefused,
    /// The reply to the periodic query for the server's role, and its round-trip time.
    Probed(Answer, Duration),
    /// The reply to a probe's write.
    Tried(Answer),
    /// The reply to a probe's read of the report on a clock step.
    StepReport(Answer),
    StoredStep(Box<[Answer; 3]>),
    /// Another proxy has stored that the members can move.
    Movable,
    /// The primary rejected the write of its marker with this error.
    NotMarked(Bytes),
    /// The reply has been processed, and requires no further action from the connection.
    Noted,
}

/// The operations and probes that a link has written and the server has not answered.
///
/// A batch's replies are buffered until all have arrived, because the last ones decide whether the others count.
#[derive(Debug)]
pub(crate) struct Pipeline {
    /// The ttls for which the primary is old enough, as of the batch that is being settled.
    pub(crate) maturity: Maturity,
    dialect: Dialect,
    /// The written batches, oldest first. Each has its own allocation, so no operations are copied when a stalled
    /// server makes this queue grow.
    batches: VecDeque<Batch>,
    /// The batch of requests for the primary that is still being built, and has not been written yet.
    open: Batch,
    /// The emptied buffer of the last completed batch, kept to reuse its allocation.
    spare: VecDeque<Written>,
    /// Number of batches at the front of the queue in which every operation has already timed out or has no deadline.
    /// Searches for expired deadlines skip them.
    expired_batches: usize,
    /// Number of operations in flight.
    operations: usize,
    /// The replies received so far for the oldest batch of requests in flight. They are buffered until the batch is
    /// fully answered.
    answers: VecDeque<Answer>,
    /// A lower bound on the deadlines of all operations in flight; `None` if none has a deadline.
    earliest: Option<Instant>,
    votes: Arc<VoteCounts>,
}

impl Pipeline {
    pub(crate) fn new(dialect: Dialect) -> Self {
        Self {
            maturity: Maturity::UNLIMITED,
            dialect,
            batches: VecDeque::new(),
            open: Batch::default(),
            spare: VecDeque::new(),
            expired_batches: 0,
            operations: 0,
            answers: VecDeque::new(),
            earliest: None,
            votes: Arc::default(),
        }
    }

    /// Returns this pipeline, set up to count each of the primary's votes by outcome in the metrics `votes`.
    pub(crate) fn counting(self, votes: &Arc<VoteCounts>) -> Self {
        Self { votes: Arc::clone(votes), ..self }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.open.written.is_empty()
    }

    /// Returns the number of operations in flight.
    pub(crate) fn len(&self) -> usize {
        self.operations
    }

    /// Returns the number of batches in flight.
    pub(crate) fn batch_count(&self) -> usize {
        self.batches.len()
    }

    #[inline]
    pub(crate) fn push(&mut self, queued: Queued) {
        self.note_operations(1, queued.operation.exchange().reply_count(self.dialect), queued.deadline);
        self.open.has_query |= matches!(queued.operation, Operation::Query(_));
        self.open.written.push_back(Written::Operation(queued));
    }

    /// Records that operations of one kind were written with shared script `calls`. An operation may also have sent
    /// commands of its own before those calls, and sent `after` behind them.
    pub(crate) fn push_group(&mut self, group: Drain<'_, Queued>, calls: Calls, after: usize) {
        let Some(first) = group.as_slice().first() else { return };
        let operations = group.len();
        let before = first.operation.exchange().reply_count(self.dialect) - 1 - after;
        self.put(Written::Group { calls, before, after }, calls.ranges().count());
        let earliest = group.as_slice().iter().filter_map(|queued| queued.deadline).min();
        self.note_operations(operations, operations * (before + after), earliest);
        self.open.written.extend(group.map(Written::Operation));
    }

    /// Records that the first commands of these operations were written, then a barrier, and then their second commands.
    pub(crate) fn push_split(&mut self, split: Drain<'_, Queued>) {
        let operations = split.len();
        self.open.barriers.push_back(self.open.replies + operations);
        self.put(Written::Split(operations), 0);
        let earliest = split.as_slice().iter().filter_map(|queued| queued.deadline).min();
        self.note_operations(operations, 2 * operations, earliest);
        self.open.written.extend(split.map(Written::Operation));
    }

    /// Makes the server finish the batch's commands so far before it starts any later one. Writes a
    /// [barrier](super::barrier) to `output` if that takes one.
    #[inline]
    pub(crate) fn barrier(&mut self, output: &mut BytesMut) {
        if self.dialect.is_parallel && self.open.replies > self.open.barriers.back().map_or(0, |last| *last) {
            encode_request(BARRIER, output);
            self.open.barriers.push_back(self.open.replies);
        }
    }

    #[inline]
    fn note_operations(&mut self, operations: usize, replies: usize, earliest: Option<Instant>) {
        debug_assert!(self.open.clock.is_none(), "invariant 16: no operation follows the reads that end its batch");
        self.earliest = earlier(self.earliest, earliest);
        self.open.earliest = earlier(self.open.earliest, earliest);
        self.operations += operations;
        self.open.replies += replies;
    }

    /// Records that the current batch contains a query for the server's role, sent at `now`.
    pub(crate) fn push_probe(&mut self, now: Instant) {
        self.put(Written::Probe(now), 1);
    }

    pub(crate) fn push_role(&mut self) {
        self.open.role = Some(self.open.replies);
        self.put(Written::Role, 1);
    }

    /// Returns the reply to the role query that ends the oldest batch, which must be fully answered.
    pub(crate) fn role(&self) -> Option<&Answer> {
        self.answers.get(self.batches.front()?.role?)
    }

    pub(crate) fn push_step_report(&mut self) {
        self.put(Written::StepReport, 1);
    }

    /// Records the reads of a clock step and its report. The [read](Self::push_read) of its ttl must follow.
    pub(crate) fn push_stored_step(&mut self) {
        self.put(Written::StoredStep, 2);
    }

    pub(crate) fn push_movable(&mut self) {
        self.put(Written::Movable, 1);
    }

    pub(crate) fn push_trial(&mut self) {
        self.put(Written::Trial, 1);
    }

    /// Records that the current batch contains a write of the primary's marker.
    pub(crate) fn push_marking(&mut self) {
        self.put(Written::Marking, 1);
    }

    /// Records that the current batch continues with this many `INFO` commands.
    pub(crate) fn push_infos(&mut self, count: usize) {
        self.open.infos = self.open.replies..self.open.replies + count;
        self.open.replies += count;
    }

    /// Returns the replies to `INFO` in the oldest batch, which must be fully answered.
    pub(crate) fn infos(&self) -> impl DoubleEndedIterator<Item = &Answer> {
        self.batches.front().map_or(0..0, |batch| batch.infos.clone()).filter_map(|index| self.answers.get(index))
    }

    /// Records that the current batch contains a `TIME` command, sent at `moment`.
    pub(crate) fn push_clock(&mut self, moment: Moment) {
        self.open.clock = Some((self.open.replies, moment));
        self.open.replies += 1;
    }

    /// Records a read whose reply is found by its position. After `TIME`, those are the reads of the crash vector, the
    /// marker and perhaps the membership record.
    pub(crate) fn push_read(&mut self) {
        self.open.replies += 1;
    }

    /// Closes the batch that is being built, unless it is empty.
    pub(crate) fn end_batch(&mut self, now: Instant) {
        if self.has_open_batch() {
            self.open.written_at = Some((now, self.operations));
            let next = Batch { written: std::mem::take(&mut self.spare), ..Batch::default() };
            self.batches.push_back(std::mem::replace(&mut self.open, next));
        }
    }

    /// Returns whether requests have been added since the last batch was closed.
    pub(crate) fn has_open_batch(&self) -> bool {
        !self.open.written.is_empty()
    }

    fn put(&mut self, written: Written, replies: usize) {
        debug_assert!(self.open.clock.is_none(), "the reads of the clock and the marker come last");
        self.open.written.push_back(written);
        self.open.replies += replies;
    }

    /// Returns the earliest time at which a vote may time out.
    pub(crate) fn earliest_deadline(&self) -> Option<Instant> {
        self.earliest
    }

    /// Buffers the next reply. Returns `true` if it completes a batch, which must then be [settled](Self::settle), and
    /// an error if no request is in flight.
    pub(crate) fn answered(&mut self, answer: Answer) -> Result<bool, Answer> {
        let Some(batch) = self.batches.front_mut() else { return Err(answer) };

        let is_for_barrier = batch.barriers.pop_front_if(|preceding| *preceding == self.answers.len()).is_some();
        if !is_for_barrier {
            // A value this long cannot be a holder's token, so do not keep it in memory until the batch is settled.
            let is_long = matches!(&answer, Answer::Bulk(value) if value.len() > HOLDER_BYTES)
                && !batch.has_query
                && !batch.infos.contains(&self.answers.len());
            self.answers.push_back(if is_long { Answer::Oversized } else { answer });
        }
        Ok(self.answers.len() == batch.replies && batch.barriers.is_empty())
    }

    /// Returns when the oldest batch was written, and the number of operations in flight at that time.
    pub(crate) fn written_at(&self) -> Option<(Instant, usize)> {
        self.batches.front()?.written_at
    }

    /// Returns the oldest batch's reply to `TIME`, if it has one, and when the command was sent.
    pub(crate) fn clock(&self) -> Option<(&Answer, Moment)> {
        let (at, asked) = self.batches.front()?.clock?;
        Some((self.answers.get(at)?, asked))
    }

    /// Returns the replies to the reads of the clock and the marker that end the oldest batch, which must be fully
    /// answered. Returns `None` if the batch did not end with those reads.
    pub(crate) fn tail(&self) -> Option<TailAnswers<'_>> {
        let (at, asked) = self.batches.front()?.clock?;
        let reply = |offset: usize| self.answers.get(at + offset);
        Some(TailAnswers { clock: reply(0)?, asked, incarnations: reply(1)?, marker: reply(2)?, members: reply(3) })
    }

    /// Processes the replies to the next request of the oldest batch, which must be fully answered. Returns the
    /// outcome, or `None` at the end of the batch.
    ///
    /// If `discard_reason` is set, none of the batch's votes count, for that reason. Nor does a vote whose round
    /// started before `oldest_valid_view`.
    pub(crate) fn settle(
        &mut self,
        discard_reason: Option<&NoVoteReason>,
        oldest_valid_view: u32,
        now: Instant,
    ) -> Option<Event> {
        let Some(written) = self.batches.front_mut()?.written.pop_front() else {
            let batch = self.batches.pop_front()?;
            debug_assert_eq!(
                self.answers.len(),
                batch.infos.len() + batch.clock.map_or(0, |(at, _)| batch.replies - at),
                "each reply belongs to exactly one request of its batch"
            );
            self.answers.clear();
            self.spare = batch.written;
            self.expired_batches = self.expired_batches.saturating_sub(1);
            return None;
        };
        let mut answer = || self.answers.pop_front().unwrap_or(Answer::Null);
        Some(match written {
            Written::Probe(asked) => Event::Probed(answer(), now - asked),
            Written::Role => {
                answer();
                Event::Noted
            }
            Written::Trial => Event::Tried(answer()),
            Written::StepReport => Event::StepReport(answer()),
            Written::StoredStep => Event::StoredStep(Box::new([answer(), answer(), answer()])),
            Written::Movable => match answer() {
                Answer::Bulk(_) => Event::Movable,
                _ => Event::Noted,
            },
            Written::Marking => match answer() {
                Answer::Error(error) => Event::NotMarked(error),
                _ => Event::Noted,
            },
            Written::Group { calls, before, after } => self.ungroup(calls, before, after),
            Written::Split(operations) => {
                self.unsplit(operations);
                Event::Noted
            }
            Written::Operation(queued) => {
                self.operations -= 1;
                self.settle_operation(queued, discard_reason, oldest_valid_view, now)
            }
        })
    }

    /// Rearranges the buffered replies to script `calls` that several operations share, as if each operation had been
    /// sent separately. Each sent `before` commands ahead of the calls, and `after` behind them. The event says whether
    /// the server rejected a call.
    fn ungroup(&mut self, calls: Calls, before: usize, after: usize) -> Event {
        let mut preceding = self.take_answers(calls.operations() * before);
        let mut shares = Vec::new();
        let mut event = Event::Noted;
        for call in calls.ranges() {
            let answer = self.answers.pop_front().unwrap_or(Answer::Null);
            let of_call = groups::shares(answer, call.len()).unwrap_or_else(|errors| {
                event = Event::GroupRefused;
                errors
            });
            if shares.is_empty() { shares = of_call } else { shares.extend(of_call) }
        }
        let mut following = self.take_answers(calls.operations() * after);

        for share in shares.into_iter().rev() {
            iter::from_fn(|| following.pop()).take(after).for_each(|answer| self.answers.push_front(answer));
            self.answers.push_front(share);
            iter::from_fn(|| preceding.pop()).take(before).for_each(|answer| self.answers.push_front(answer));
        }
        event
    }

    /// Puts the two buffered replies of each of these [split](Written::Split) operations next to each other.
    fn unsplit(&mut self, operations: usize) {
        let firsts = self.take_answers(operations);
        let seconds = self.take_answers(operations);
        for (first, second) in firsts.into_iter().zip(seconds).rev() {
            self.answers.push_front(second);
            self.answers.push_front(first);
        }
    }

    fn take_answers(&mut self, count: usize) -> Vec<Answer> {
        self.answers.drain(..self.answers.len().min(count)).collect()
    }

    fn settle_operation(
        &mut self,
        mut queued: Queued,
        discard_reason: Option<&NoVoteReason>,
        oldest_valid_view: u32,
        now: Instant,
    ) -> Event {
        let count = queued.operation.exchange().reply_count(self.dialect).min(self.answers.len());
        let late = queued.is_due(now).then_some(queued.timeout);
        let rest = self.answers.len() - count;
        let replies = Replies {
            answers: &mut self.answers,
            count,
            dialect: self.dialect,
            discard_reason,
            late,
            oldest_valid_view,
            maturity: self.maturity,
            votes: &self.votes,
        };
        let completion = queued.operation.exchange_mut().complete(replies);
        while self.answers.len() > rest {
            self.answers.pop_front();
        }
        match completion {
            Completion::Done => Event::Answered { release: matches!(queued.operation, Operation::Release(_)) },
            Completion::LateGrant => Event::LateGrant,
            Completion::SendSource => Event::SendSource(queued),
            Completion::Repeat => Event::Repeat(queued.operation),
        }
    }

    /// Casts a silent vote for each operation whose deadline has passed, and returns their number. The operations stay
    /// in the pipeline, because their replies may still arrive.
    ///
    /// Those that allowed less time than `fair_timeout` are not counted, since that is no fault of the primary.
    pub(crate) fn sweep(&mut self, now: Instant, fair_timeout: Duration) -> u64 {
        self.fail_where(|deadline| deadline <= now, |queued| NoVoteReason::TimedOut(queued.timeout), fair_timeout)
    }

    /// After the connection is lost, casts a silent vote for each operation that a lock command still waits for, and
    /// returns their number.
    pub(crate) fn lose(&mut self, reason: &NoVoteReason) -> u64 {
        self.fail_where(|_| true, |_| reason.clone(), Duration::ZERO)
    }

    /// Casts a silent vote for each operation whose deadline satisfies `is_due`, and returns their number. A stalled
    /// server leaves many operations in flight, so only batches that may contain such a deadline are scanned.
    fn fail_where(
        &mut self,
        is_due: impl Fn(Instant) -> bool,
        reason: impl Fn(&Queued) -> NoVoteReason,
        fair_timeout: Duration,
    ) -> u64 {
        let mut silent = 0;
        self.earliest = None;
        for batch in self.batches.range_mut(self.expired_batches..).chain(iter::once(&mut self.open)) {
            if batch.earliest.is_some_and(&is_due) {
                batch.earliest = None;
                for written in &mut batch.written {
                    let Written::Operation(queued) = written else { continue };
                    if queued.deadline.is_some_and(&is_due) {
                        queued.deadline = None;
                        let reason = reason(queued);
                        if queued.operation.exchange_mut().cancel(Cancelled::Silent, reason.clone()) {
                            silent += u64::from(queued.timeout >= fair_timeout);
                            self.votes.add(Some(&reason));
                        }
                    }
                    batch.earliest = earlier(batch.earliest, queued.deadline);
                }
            }
            self.earliest = earlier(self.earliest, batch.earliest);
        }
        self.expired_batches +=
            self.batches.range(self.expired_batches..).take_while(|batch| batch.earliest.is_none()).count();
        silent
    }

    /// The operations that were written and not answered.
    pub(crate) fn into_operations(self) -> impl Iterator<Item = Operation> {
        let batches = self.batches.into_iter().chain(iter::once(self.open));
        batches.flat_map(|batch| batch.written).filter_map(|written| match written {
            Written::Operation(queued) => Some(queued.operation),
            _ => None,
        })
    }
}

/// Returns the earlier of two optional deadlines.
pub(crate) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

#[cfg(test)]
mod tests;
