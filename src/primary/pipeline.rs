//! What was written to a link and not yet answered, in order. Pure.

use std::collections::VecDeque;
use std::iter;
use std::sync::Arc;
use std::time::Duration;
use std::vec::Drain;

use bytes::Bytes;
use tokio::time::Instant;

use super::control::Dialect;
use super::operation::{Cancelled, Completion, Replies};
use super::status::VoteCounts;
use super::{NoVoteReason, Operation, groups};
use crate::limits::HOLDER_BYTES;
use crate::lock::Moment;
use crate::protocol::Answer;

/// An operation on its way, and how long somebody waits for its vote.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) operation: Operation,
    /// When the vote is cast without an answer; `None` once it has been, or when nobody waits for it.
    pub(super) deadline: Option<Instant>,
    /// How long that was from the beginning.
    pub(super) timeout: Duration,
}

impl Queued {
    /// An operation for whose vote nobody waits.
    pub(super) fn unawaited(operation: Operation) -> Self {
        Self { operation, deadline: None, timeout: Duration::ZERO }
    }

    /// Whether somebody has waited for the vote long enough.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}

/// Something that was written.
#[derive(Debug)]
enum Written {
    Operation(Queued),
    /// So many `operations` follow that make one call, each behind so many commands of its own.
    Group {
        operations: usize,
        before: usize,
    },
    /// The question for the server's role, and when it was asked.
    Probe(Instant),
    /// A marker that is to be replaced.
    Marking,
    /// The question for its clock, and when it was asked.
    Clock(Moment),
    /// The question for its marker.
    Marker,
    /// The question for the record of the members, behind one for the clock.
    Members,
}

// An operation is moved a dozen times on its way. Up to this size a move is no call of `memcpy`.
const _: () = assert!(size_of::<Written>() <= 128);

/// What was written together.
#[derive(Debug, Default)]
struct Batch {
    written: VecDeque<Written>,
    /// How many answers there are to all of it.
    replies: usize,
    /// When it was written, and how many operations were unanswered then.
    written_at: Option<(Instant, usize)>,
    /// No deadline of those that are still waited for lies before this.
    earliest: Option<Instant>,
}

/// What a whole batch of answers says about itself.
#[derive(Debug)]
pub(super) struct TailAnswers<'a> {
    /// What the server's clock showed, which was asked at this moment.
    pub(super) clock: &'a Answer,
    pub(super) asked: Moment,
    pub(super) marker: &'a Answer,
    /// The record of the members, where it was asked for.
    pub(super) members: Option<&'a Answer>,
}

/// What an answer led to.
#[derive(Debug)]
pub(super) enum Event {
    /// An operation has been answered; whether it was a release, which is pending no longer.
    Answered { release: bool },
    /// A record was set whose attempt had been given up.
    LateGrant,
    /// To be sent again, with the script's source.
    SendSource(Queued),
    /// A release that the server could not carry out.
    Repeat(Operation),
    /// The call for a group of operations was refused.
    GroupRefused,
    /// The answer to a probe, which took this long.
    Probed(Answer, Duration),
    /// What the server's clock shows, which was asked at this moment.
    Clock(Answer, Moment),
    /// The marker could not be replaced.
    NotMarked(Bytes),
    /// Nothing of consequence.
    Noted,
}

/// The operations and probes that a link has written and the server has not answered.
///
/// A batch's answers are held until the last of them has come, since it may be the one by which the others count.
#[derive(Debug)]
pub(super) struct Pipeline {
    dialect: Dialect,
    /// The batches that have been written, of which the first is being answered. Each is allocated on its own: a server that
    /// answers nothing for a while lets many grow, and none has to be moved for that.
    batches: VecDeque<Batch>,
    /// The batch that is being gathered.
    open: Batch,
    /// The memory of the last batch that was settled, for the next.
    spare: VecDeque<Written>,
    /// For the votes of so many batches, the first ones, nobody waits any more.
    given_up: usize,
    /// How many operations have been written.
    operations: usize,
    /// What has come of the first batch's answers.
    answers: VecDeque<Answer>,
    /// The earliest of all batches.
    earliest: Option<Instant>,
    votes: Arc<VoteCounts>,
}

impl Pipeline {
    pub(super) fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            batches: VecDeque::new(),
            open: Batch::default(),
            spare: VecDeque::new(),
            given_up: 0,
            operations: 0,
            answers: VecDeque::new(),
            earliest: None,
            votes: Arc::default(),
        }
    }

    /// Has its votes counted here.
    pub(super) fn counting(self, votes: &Arc<VoteCounts>) -> Self {
        Self { votes: Arc::clone(votes), ..self }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.open.written.is_empty()
    }

    /// How many operations are unanswered.
    pub(super) fn len(&self) -> usize {
        self.operations
    }

    #[inline]
    pub(super) fn push(&mut self, queued: Queued) {
        self.note_operations(1, queued.operation.exchange().reply_count(self.dialect), queued.deadline);
        self.open.written.push_back(Written::Operation(queued));
    }

    /// Operations of one kind, whose last replies come together in one.
    pub(super) fn push_group(&mut self, group: Drain<'_, Queued>) {
        let Some(first) = group.as_slice().first() else { return };
        let (operations, before) = (group.len(), first.operation.exchange().reply_count(self.dialect) - 1);
        self.put(Written::Group { operations, before }, 1);
        let earliest = group.as_slice().iter().filter_map(|queued| queued.deadline).min();
        self.note_operations(operations, operations * before, earliest);
        self.open.written.extend(group.map(Written::Operation));
    }

    #[inline]
    fn note_operations(&mut self, operations: usize, replies: usize, earliest: Option<Instant>) {
        self.earliest = earlier(self.earliest, earliest);
        self.open.earliest = earlier(self.open.earliest, earliest);
        self.operations += operations;
        self.open.replies += replies;
    }

    /// The question for the role.
    pub(super) fn push_probe(&mut self, now: Instant) {
        self.put(Written::Probe(now), 1);
    }

    /// A marker to be replaced.
    pub(super) fn push_marking(&mut self) {
        self.put(Written::Marking, 1);
    }

    /// The question for the clock.
    pub(super) fn push_clock(&mut self, moment: Moment) {
        self.put(Written::Clock(moment), 1);
    }

    /// The question for the marker, behind that for the clock.
    pub(super) fn push_marker(&mut self) {
        self.put(Written::Marker, 1);
    }

    /// The question for the members, behind that for the marker.
    pub(super) fn push_members(&mut self) {
        self.put(Written::Members, 2);
    }

    /// What has been pushed since the last batch is one.
    pub(super) fn end_batch(&mut self, now: Instant) {
        if self.is_gathering() {
            self.open.written_at = Some((now, self.operations));
            let next = Batch { written: std::mem::take(&mut self.spare), ..Batch::default() };
            self.batches.push_back(std::mem::replace(&mut self.open, next));
        }
    }

    /// Whether something was pushed that belongs to no batch yet.
    pub(super) fn is_gathering(&self) -> bool {
        !self.open.written.is_empty()
    }

    fn put(&mut self, written: Written, replies: usize) {
        self.open.written.push_back(written);
        self.open.replies += replies;
    }

    /// When the next vote may have to be cast without an answer.
    pub(super) fn earliest_deadline(&self) -> Option<Instant> {
        self.earliest
    }

    /// Keeps the next answer. True when it is the last of a batch, which is to be [settled](Self::settle) then; an error
    /// when nothing was asked.
    pub(super) fn answered(&mut self, answer: Answer) -> Result<bool, Answer> {
        let Some(batch) = self.batches.front() else { return Err(answer) };
        // No holder, and not worth the memory until the batch is settled.
        let is_long = matches!(&answer, Answer::Bulk(value) if value.len() > HOLDER_BYTES);
        self.answers.push_back(if is_long { Answer::Oversized } else { answer });
        Ok(self.answers.len() == batch.replies)
    }

    /// When the batch whose answers have come was written, and how many operations were unanswered then.
    pub(super) fn written_at(&self) -> Option<(Instant, usize)> {
        self.batches.front()?.written_at
    }

    /// What the batch whose answers have come says about them; `None` when it was not asked for that.
    pub(super) fn tail(&self) -> Option<TailAnswers<'_>> {
        let mut last = self.batches.front()?.written.iter().rev().peekable();
        let mut answers = self.answers.iter().rev();
        let members = if matches!(last.peek(), Some(Written::Members)) {
            last.next();
            let members = answers.next();
            answers.next();
            members
        } else {
            None
        };
        match (last.next()?, last.next()?) {
            (Written::Marker, Written::Clock(asked)) => {
                let (marker, clock) = (answers.next()?, answers.next()?);
                Some(TailAnswers { clock, asked: *asked, marker, members })
            }
            _ => None,
        }
    }

    /// What the next thing of the batch whose answers have come led to; `None` at its end. Votes count unless
    /// something is said to be wrong with the whole batch, and only in rounds of this generation of members.
    pub(super) fn settle(&mut self, wrong: Option<&NoVoteReason>, generation: u32, now: Instant) -> Option<Event> {
        let Some(written) = self.batches.front_mut()?.written.pop_front() else {
            self.spare = self.batches.pop_front()?.written;
            self.given_up = self.given_up.saturating_sub(1);
            return None;
        };
        let mut answer = || self.answers.pop_front().unwrap_or(Answer::Null);
        Some(match written {
            Written::Probe(asked) => Event::Probed(answer(), now - asked),
            Written::Clock(asked) => Event::Clock(answer(), asked),
            Written::Marking => match answer() {
                Answer::Error(error) => Event::NotMarked(error),
                _ => Event::Noted,
            },
            Written::Marker => {
                answer();
                Event::Noted
            }
            Written::Members => {
                answer();
                answer();
                Event::Noted
            }
            Written::Group { operations, before } => self.ungroup(operations, before),
            Written::Operation(queued) => {
                self.operations -= 1;
                self.settle_operation(queued, wrong, generation, now)
            }
        })
    }

    /// Puts the answers to a group as they would have come if each of its operations had gone alone.
    fn ungroup(&mut self, operations: usize, before: usize) -> Event {
        let mut own: Vec<Answer> = self.answers.drain(..self.answers.len().min(operations * before)).collect();
        let (shares, event) = match groups::shares(self.answers.pop_front().unwrap_or(Answer::Null), operations) {
            Ok(shares) => (shares, Event::Noted),
            Err(errors) => (errors, Event::GroupRefused),
        };
        for share in shares.into_iter().rev() {
            self.answers.push_front(share);
            iter::from_fn(|| own.pop()).take(before).for_each(|answer| self.answers.push_front(answer));
        }
        event
    }

    fn settle_operation(
        &mut self,
        mut queued: Queued,
        wrong: Option<&NoVoteReason>,
        generation: u32,
        now: Instant,
    ) -> Event {
        let count = queued.operation.exchange().reply_count(self.dialect).min(self.answers.len());
        let late = queued.is_due(now).then_some(queued.timeout);
        let rest = self.answers.len() - count;
        let replies = Replies {
            answers: &mut self.answers,
            count,
            dialect: self.dialect,
            discounted: wrong,
            late,
            generation,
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

    /// Casts the votes whose time is over as silent; what was written keeps its place. Returns how many there were.
    pub(super) fn sweep(&mut self, now: Instant) -> u64 {
        self.give_up(|deadline| deadline <= now, |queued| NoVoteReason::TimedOut(queued.timeout))
    }

    /// The connection is lost: votes that are still awaited are cast as silent. Returns how many there were.
    pub(super) fn lose(&mut self, reason: &NoVoteReason) -> u64 {
        self.give_up(|_| true, |_| reason.clone())
    }

    /// Casts the votes of which the deadline `is_due` as silent. A server that answers nothing leaves much unanswered: only
    /// batches in which somebody may be due are looked through.
    fn give_up(&mut self, is_due: impl Fn(Instant) -> bool, reason: impl Fn(&Queued) -> NoVoteReason) -> u64 {
        let mut silent = 0;
        self.earliest = None;
        for batch in self.batches.range_mut(self.given_up..).chain(iter::once(&mut self.open)) {
            if batch.earliest.is_some_and(&is_due) {
                batch.earliest = None;
                for written in &mut batch.written {
                    let Written::Operation(queued) = written else { continue };
                    if queued.deadline.is_some_and(&is_due) {
                        queued.deadline = None;
                        let reason = reason(queued);
                        if queued.operation.exchange_mut().cancel(Cancelled::Silent, reason.clone()) {
                            silent += 1;
                            self.votes.add(Some(&reason));
                        }
                    }
                    batch.earliest = earlier(batch.earliest, queued.deadline);
                }
            }
            self.earliest = earlier(self.earliest, batch.earliest);
        }
        self.given_up += self.batches.range(self.given_up..).take_while(|batch| batch.earliest.is_none()).count();
        silent
    }

    /// The operations that were written and not answered.
    pub(super) fn into_operations(self) -> impl Iterator<Item = Operation> {
        let batches = self.batches.into_iter().chain(iter::once(self.open));
        batches.flat_map(|batch| batch.written).filter_map(|written| match written {
            Written::Operation(queued) => Some(queued.operation),
            _ => None,
        })
    }
}

/// The earlier of two deadlines that may not exist.
pub(super) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
