//! A model of one proxy's link to one primary.
//!
//! Operations are sent in order over one connection at a time. A connection that stays silent is dropped and reopened.
//! Withdrawals stay pending until they are answered.
//!
//! A new connection first kills the previous ones that were lost with commands in flight (the production
//! [`StaleConnections`] tracks them). It then sends the pending withdrawals, and then new work.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redlock_proxy::lock::{AcquireVote, Moment, NodeId, RaiseVote, TakeOverVote};
use redlock_proxy::primary::{NoVoteReason, Operation, StaleConnections, WallClock};

use super::ballot::Ballot;
use super::canaries::Canary;
use super::fences;
use super::network::{Event, Request, State};
use super::primary::{Answer, Micros, Seen, Work};

/// Placeholder that matches no connection ID.
const NOBODY: i64 = -1;

#[derive(Debug)]
pub(super) struct Item {
    pub(super) number: u64,
    pub(super) work: Work,
    /// The raise pipelined directly after `work`. `answer` holds the reply to `work` until the raise's reply arrives.
    raise: Option<Work>,
    answer: Option<Answer>,
    /// When the request was sent.
    asked: Micros,
    /// `None` if no caller is waiting for the reply, or the wait has timed out.
    pub(super) ballot: Option<Ballot>,
}

impl Item {
    pub(super) fn is_owed(&self) -> bool {
        matches!(self.work, Work::Release { .. })
    }
}

/// A request in flight.
#[derive(Debug)]
pub(super) enum Sent {
    Item(Box<Item>),
    /// A probe or marker write, with the time it was sent.
    Look(Micros),
}

impl Sent {
    fn item(&mut self) -> Option<&mut Item> {
        match self {
            Self::Item(item) => Some(item),
            Self::Look(_) => None,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Phase {
    Down,
    /// The handshake was sent on this connection at this time.
    Greeting(usize, Micros),
    /// Killing a previous connection, whose ID is the second field.
    Killing(usize, i64),
    Up(usize),
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) proxy: usize,
    /// The model primary at the other end.
    pub(super) primary: usize,
    pub(super) node: NodeId,
    pub(super) phase: Phase,
    /// Operations not yet sent, in order of submission.
    pub(super) queue: VecDeque<Item>,
    /// Requests in flight, in the order they were sent.
    pub(super) sent: VecDeque<Sent>,
    /// Whether a flush is scheduled.
    pub(super) flushing: bool,
    /// Start of the silence timer: the last reply, or the first request after an idle period.
    pub(super) quiet_since: Micros,
    /// Whether a silence check is scheduled.
    pub(super) listening: bool,
    pub(super) stale: StaleConnections,
    numbers: u64,
    /// The last reading of the primary's clock, and the simulation time at which it was taken.
    pub(super) clock_seen: Option<(Micros, Micros)>,
    /// The run ID of the primary's process. `marker_read` is the marker last read from it.
    pub(super) run: Arc<str>,
    pub(super) marker_read: Option<Bytes>,
}

impl Link {
    /// Creates a disconnected link. An [`Event::Open`] connects it.
    pub(super) fn new(proxy: usize, primary: usize, node: NodeId) -> Self {
        Self {
            proxy,
            primary,
            node,
            phase: Phase::Down,
            queue: VecDeque::new(),
            sent: VecDeque::new(),
            flushing: false,
            quiet_since: 0,
            listening: false,
            stale: StaleConnections::default(),
            numbers: 0,
            clock_seen: None,
            run: "".into(),
            marker_read: None,
        }
    }

    pub(super) fn connection(&self) -> Option<usize> {
        match self.phase {
            Phase::Down => None,
            Phase::Greeting(connection, _) | Phase::Killing(connection, _) | Phase::Up(connection) => Some(connection),
        }
    }

    /// Discards the queue and the stale connections, as a proxy restart does.
    pub(super) fn begin_anew(&mut self) {
        self.queue.clear();
        self.stale = StaleConnections::default();
    }

    /// Returns the connection if the link is ready to send.
    pub(super) fn up(&self) -> Option<usize> {
        if let Phase::Up(connection) = self.phase { Some(connection) } else { None }
    }

    pub(super) fn is_at_rest(&self) -> bool {
        let is_look = |sent: &Sent| matches!(sent, Sent::Look(_));
        self.up().is_some() && self.sent.iter().all(is_look) && self.queue.is_empty()
    }

    /// Returns whether a reply is outstanding.
    pub(super) fn is_owed(&self) -> bool {
        match self.phase {
            Phase::Down => false,
            Phase::Greeting(..) | Phase::Killing(..) => true,
            Phase::Up(_) => !self.sent.is_empty(),
        }
    }
}

/// The link operations that the coordinator and the network call.
impl State {
    pub(super) fn submit(&mut self, link: usize, operation: Operation, timeout: Duration) {
        let (work, raise, ballot) = self.receive(link, operation);
        let canary = self.canary;
        let this = &mut self.links[link];
        this.numbers += 1;
        let item = Item { number: this.numbers, work, raise, answer: None, asked: 0, ballot };
        if !matches!(this.phase, Phase::Up(_)) {
            self.incidents.unsent += u64::from(item.ballot.is_some());
            self.refuse(link, item);
            return;
        }
        if canary == Some(Canary::WithdrawalSkippedForSilent) && item.ballot.is_none() && self.unanswered(link, &item) {
            return;
        }
        if item.ballot.is_some() {
            let at = self.now + u64::try_from(timeout.as_micros()).expect("a short time");
            self.schedule(at, Event::TimeOut { link, item: item.number });
        }
        self.links[link].queue.push_back(item);
        self.flush_soon(link);
    }

    /// Estimates the primary's clock from its last reading and the time elapsed since.
    pub(super) fn wall_clock_of(&mut self, link: usize) -> Option<WallClock> {
        let (shown, at) = self.links[link].clock_seen?;
        let votes = self.links[link].up().is_some() && self.is_sound(link);
        Some(WallClock { micros: shown + (self.now - at), votes })
    }

    /// Fails an operation because the link is down. Only releases stay queued.
    pub(super) fn refuse(&mut self, link: usize, mut item: Item) {
        if let Some(ballot) = item.ballot.take() {
            ballot.unsent(NoVoteReason::NotConnected, self.canary);
        }
        if item.is_owed() {
            self.links[link].queue.push_back(item);
        }
    }

    /// Returns whether the SET that `withdrawal` undoes is still in flight.
    fn unanswered(&self, link: usize, withdrawal: &Item) -> bool {
        let Work::Release { token: withdrawn, .. } = &withdrawal.work else { return false };
        let is_its_set = |sent: &Sent| match sent {
            Sent::Item(item) => matches!(&item.work, Work::Acquire { token, .. } if token == withdrawn),
            Sent::Look(_) => false,
        };
        self.links[link].sent.iter().any(is_its_set)
    }

    fn flush_soon(&mut self, link: usize) {
        let this = &mut self.links[link];
        if matches!(this.phase, Phase::Up(_)) && !this.flushing {
            this.flushing = true;
            let at = self.now + self.random.pick(&[0, 50, 500]);
            self.schedule(at, Event::Flush { link });
        }
    }

    /// Sends the queued operations.
    pub(super) fn flush(&mut self, link: usize) {
        self.links[link].flushing = false;
        let Phase::Up(connection) = self.links[link].phase else { return };
        while let Some(mut item) = self.links[link].queue.pop_front() {
            let wanted = match (&item.work, &item.ballot) {
                (Work::Release { until, .. }, _) => *until > Moment::from_micros(self.now),
                (Work::Announce { .. }, _) => true,
                (_, ballot) => ballot.as_ref().is_some_and(Ballot::may_send),
            };
            if wanted {
                self.send(connection, Request::Work(item.work.clone()));
                if let Some(raise) = &item.raise {
                    self.send(connection, Request::Work(raise.clone()));
                }
                item.asked = self.now;
                self.expect(link, Sent::Item(Box::new(item)));
            } else if let Some(ballot) = item.ballot.take() {
                ballot.unsent(NoVoteReason::NotConnected, self.canary);
            }
        }
        self.listen_on(link, connection);
    }

    fn expect(&mut self, link: usize, sent: Sent) {
        let this = &mut self.links[link];
        if this.sent.is_empty() {
            this.quiet_since = self.now;
        }
        this.sent.push_back(sent);
    }

    /// Sends a probe or a marker write.
    pub(super) fn send_look(&mut self, link: usize, request: Request) {
        let connection = self.links[link].up().expect("the link is up");
        self.send(connection, request);
        self.expect(link, Sent::Look(self.now));
        self.listen_on(link, connection);
    }

    pub(super) fn timed_out(&mut self, link: usize, number: u64) {
        let reason = || NoVoteReason::TimedOut(Duration::from_millis(1));
        let this = &mut self.links[link];
        if let Some(item) = this.sent.iter_mut().filter_map(Sent::item).find(|item| item.number == number) {
            if let Some(ballot) = item.ballot.take() {
                self.incidents.timed_out += 1;
                fences::silent(ballot, &item.work, reason(), self.canary);
            }
        } else if let Some(place) = this.queue.iter().position(|item| item.number == number) {
            let ballot = this.queue[place].ballot.take();
            if !this.queue[place].is_owed() {
                this.queue.remove(place);
            }
            if let Some(ballot) = ballot {
                self.incidents.unsent += 1;
                ballot.unsent(reason(), self.canary);
            }
        }
    }

    /// Handles a reply from a primary.
    pub(super) fn answered(&mut self, connection: usize, answer: Answer, seen: &Seen) {
        if self.connections[connection].given_up {
            return;
        }
        let link = self.connections[connection].link;
        let this = &mut self.links[link];
        this.quiet_since = self.now;
        if seen.is_replica {
            return self.finds_a_replica(link);
        }
        match (this.phase, answer) {
            (Phase::Greeting(_, asked), Answer::Hello) => {
                self.links[link].phase = Phase::Killing(connection, NOBODY);
                self.admit(link, asked, seen);
                self.succeed(link, connection);
            }
            (Phase::Killing(_, id), Answer::Killed(ended)) => {
                this.stale.killed(id, Some(ended));
                self.succeed(link, connection);
            }
            (Phase::Up(_), answer) => match this.sent.pop_front().expect("an answer to something that was sent") {
                Sent::Look(asked) => drop(self.check_batch(link, asked, seen, true)),
                Sent::Item(mut item) if item.raise.is_some() && item.answer.is_none() => {
                    item.answer = Some(answer);
                    this.sent.push_front(Sent::Item(item));
                }
                Sent::Item(item) => {
                    let wrong = self.check_batch(link, item.asked, seen, false);
                    self.deliver(*item, answer, wrong);
                }
            },
            (phase, answer) => unreachable!("{answer:?} in {phase:?}"),
        }
    }

    /// Casts the votes of an operation once all its replies have arrived.
    fn deliver(&mut self, item: Item, last: Answer, wrong: Option<NoVoteReason>) {
        let Some(mut ballot) = item.ballot else { return };
        let mut raised = |raise: &Work, granted: bool, answer: &Answer| match &wrong {
            None => self.fences.raise_answered(raise, granted, answer),
            Some(_) => RaiseVote::Silent,
        };
        let answer = match (&item.raise, item.answer) {
            (Some(raise), Some(first)) => {
                ballot.raised(raised(raise, is_grant(&first), &last));
                first
            }
            _ if matches!(last, Answer::Raise(_)) => Answer::Raise(raised(&item.work, true, &last)),
            _ => last,
        };
        let wrong = self.wrong_with(&answer, wrong);
        ballot.answer(answer, wrong.as_ref());
    }
}

/// Returns whether the primary set or took over the record.
pub(super) fn is_grant(answer: &Answer) -> bool {
    matches!(answer, Answer::Acquire(AcquireVote::Granted, _) | Answer::TakeOver(TakeOverVote::TakenOver))
}
