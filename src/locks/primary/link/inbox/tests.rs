//! Tests how an open, a full and a shut inbox handle operations.

mod backlog;

use std::assert_matches;

use bytes::Bytes;
use futures_util::FutureExt;

use super::*;
use crate::lock::{AcquireVote, Moment, NodeId, Resource, Token, Ttl};
use crate::primary::operation::{Acquire, Release};
use crate::primary::{Ballot, Ticket, Vote};

/// A test double for the receiver of the primaries' votes. For each vote it records the reason for the failure, or
/// `None` if there was none. Its first vote decides it.
#[derive(Default)]
struct Recorder(Mutex<Vec<Option<NoVoteReason>>>);

impl<V: Vote + Send> Ballot<V> for Recorder {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn is_decided(&self) -> bool {
        !self.reasons().is_empty()
    }

    fn cast(&self, _node: NodeId, _vote: V, reason: Option<NoVoteReason>) {
        self.0.lock().push(reason);
    }
}

impl Recorder {
    fn ticket<V: Vote + Send + 'static>(self: &Arc<Self>) -> Ticket<V> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<V>>, NodeId::new(0).expect("the first"))
    }

    fn reasons(&self) -> Vec<Option<NoVoteReason>> {
        self.0.lock().clone()
    }
}

const TIMEOUT: Duration = Duration::from_secs(60);

fn inbox(capacity: usize) -> Inbox {
    Inbox::new(capacity, Arc::new(Status::new(Moment::from_micros(0))), Clock::runtime(), Arc::default())
}

fn resource() -> Resource {
    Resource::new(Bytes::from_static(b"job"), 4_096).expect("a name")
}

fn token() -> Token {
    Token::new(Bytes::from_static(b"T1")).expect("a token")
}

fn acquire(round: &Arc<Recorder>) -> Operation {
    let ttl = Ttl::from_millis(30_000).expect("in range");
    Acquire {
        resource: resource(),
        token: token(),
        ttl,
        raise: None,
        wants_ttl: false,
        ticket: round.ticket::<AcquireVote>(),
    }
    .into()
}

fn release(inbox: &Inbox, round: Option<&Arc<Recorder>>) -> Operation {
    let until = inbox.clock.now().after(TIMEOUT);
    Release {
        resource: resource(),
        token: token(),
        until,
        notice: None,
        successor: None,
        tombstone: None,
        ticket: round.map(Recorder::ticket),
    }
    .into()
}

/// Returns an inbox that accepts operations, and has no undelivered releases from previous connections.
fn opened(capacity: usize) -> Inbox {
    let inbox = inbox(capacity);
    inbox.open();
    assert_matches!(written(&inbox)[..], []);
    inbox
}

/// Takes the operations that the link would write, and returns their kinds in order.
fn written(inbox: &Inbox) -> Vec<&'static str> {
    let earlier = std::iter::from_fn(|| inbox.take_earlier_releases(|count| count));
    let mut queue: VecDeque<Queued> =
        earlier.flatten().map(|release| Queued::unawaited(release.into_operation())).collect();
    inbox.take(&mut queue);
    let name = |queued: &Queued| match queued.operation {
        Operation::Release(_) => "release",
        _ => "acquire",
    };
    queue.iter().map(name).collect()
}

#[tokio::test]
async fn release_at_full_inbox_follows_the_acquire_it_undoes() {
    let (inbox, round) = (opened(1), Arc::new(Recorder::default()));
    inbox.submit(acquire(&round), TIMEOUT);
    inbox.submit(release(&inbox, Some(&round)), TIMEOUT);
    assert_eq!(round.reasons(), [Some(NoVoteReason::Overloaded)], "the round gets its vote immediately");
    assert_eq!(written(&inbox), ["acquire"]);
    inbox.set_unanswered(0, inbox.capacity);
    assert_eq!(written(&inbox), ["release"]);
}

#[tokio::test]
async fn releases_from_previous_connections_precede_new_work() {
    let (inbox, round) = (inbox(8), Arc::new(Recorder::default()));
    inbox.submit(release(&inbox, None), TIMEOUT);
    inbox.open();
    inbox.submit(acquire(&round), TIMEOUT);
    assert_eq!(written(&inbox), ["release", "acquire"]);
}

#[tokio::test]
async fn pending_releases_are_taken_in_parts_and_stay_counted() {
    let count = 2 * PENDING_RELEASE_BATCH + 1;
    let inbox = inbox(4 * PENDING_RELEASE_BATCH);
    (0..count).for_each(|_| inbox.submit(release(&inbox, None), TIMEOUT));
    inbox.open();
    let parts: Vec<usize> =
        std::iter::from_fn(|| inbox.take_earlier_releases(|count| count).map(|part| part.len())).collect();
    assert_eq!(parts, [PENDING_RELEASE_BATCH, PENDING_RELEASE_BATCH, 1]);
    assert_eq!(inbox.len(), count);
    assert!(!inbox.is_drained(), "the releases are still unanswered");
    // Releases that become pending while the connection is open.
    (0..count).for_each(|_| inbox.keep_pending(&release(&inbox, None)));
    assert_eq!(written(&inbox).len(), PENDING_RELEASE_BATCH);
    assert_eq!(inbox.len(), count + PENDING_RELEASE_BATCH);
    assert!(inbox.has_capacity_for_pending(), "the link has capacity for more releases");
    inbox.set_unanswered(4 * PENDING_RELEASE_BATCH, inbox.capacity);
    assert!(!inbox.has_capacity_for_pending(), "the link has no capacity left");
}

#[tokio::test(start_paused = true)]
async fn expired_release_is_pending_no_longer() {
    let inbox = inbox(4 * PENDING_RELEASE_BATCH);
    let count = 2 * PENDING_RELEASE_BATCH;
    (0..count).for_each(|_| inbox.submit(release(&inbox, None), TIMEOUT));
    tokio::time::advance(TIMEOUT / 2).await;
    inbox.submit(release(&inbox, None), TIMEOUT);
    tokio::time::advance(TIMEOUT / 2).await;
    inbox.open();
    assert_eq!(inbox.take_earlier_releases(|count| count).map(|unexpired| unexpired.len()), Some(1));
    assert!(inbox.take_earlier_releases(|count| count).is_none());
    assert_eq!((inbox.counters.withdrawals_pending.value(), inbox.len()), (1, 1));
    // Likewise for releases that became pending later: expired ones do not delay a live one.
    let expired: Vec<Operation> = (0..count).map(|_| release(&inbox, None)).collect();
    tokio::time::advance(TIMEOUT).await;
    expired.iter().chain([&release(&inbox, None)]).for_each(|operation| inbox.keep_pending(operation));
    assert!(inbox.has_capacity_for_pending());
    assert_eq!(written(&inbox), ["release"]);
    assert!(!inbox.has_capacity_for_pending());
}

#[tokio::test]
async fn full_inbox_refuses_new_and_drops_oldest_release() {
    let (inbox, round) = (opened(2), Arc::new(Recorder::default()));
    for _ in 0..3 {
        inbox.submit(acquire(&round), TIMEOUT);
    }
    assert_eq!(round.reasons(), [Some(NoVoteReason::Overloaded)]);
    for _ in 0..10 {
        inbox.submit(release(&inbox, None), TIMEOUT);
    }
    assert_eq!(written(&inbox), ["acquire", "acquire"]);
    assert!(written(&inbox).is_empty(), "operations in flight leave no capacity for pending releases");
    inbox.set_unanswered(0, inbox.capacity);
    assert_eq!(written(&inbox), ["release", "release"]);
    assert_eq!(inbox.counters.withdrawals_pending.value(), 2, "a dropped release is no longer pending");
}

#[tokio::test]
async fn unanswered_operations_count_against_the_capacity() {
    let (inbox, round) = (inbox(2), Arc::new(Recorder::default()));
    inbox.open();
    inbox.set_unanswered(2, inbox.capacity);
    inbox.submit(acquire(&round), TIMEOUT);
    assert_eq!(round.reasons(), [Some(NoVoteReason::Overloaded)]);
    inbox.set_unanswered(1, inbox.capacity);
    inbox.submit(acquire(&round), TIMEOUT);
    assert_eq!(written(&inbox), ["acquire"]);
}

#[tokio::test]
async fn closed_inbox_keeps_releases_only() {
    let (inbox, round) = (inbox(8), Arc::new(Recorder::default()));
    inbox.submit(acquire(&round), TIMEOUT);
    inbox.submit(release(&inbox, Some(&round)), TIMEOUT);
    assert_eq!(round.reasons(), [Some(NoVoteReason::NotConnected), Some(NoVoteReason::NotConnected)]);
    inbox.open();
    inbox.submit(acquire(&round), TIMEOUT);
    inbox.submit(release(&inbox, Some(&round)), TIMEOUT);
    inbox.disconnect(&NoVoteReason::ConnectionLost);
    assert_eq!(round.reasons()[2..], [Some(NoVoteReason::ConnectionLost), Some(NoVoteReason::ConnectionLost)]);
    assert_eq!(written(&inbox), ["release", "release"]);
}

#[tokio::test]
async fn watcher_is_notified_when_the_window_has_a_free_slot() {
    let (inbox, round, on_room) = (inbox(8), Arc::new(Recorder::default()), Arc::new(Notify::new()));
    let was_notified = || on_room.notified().now_or_never().is_some();
    inbox.notify_on_capacity(Arc::clone(&on_room));
    assert_eq!(inbox.free_slots(), None, "there is no connection");
    inbox.open();
    assert!(!inbox.set_unanswered(0, 2));
    inbox.submit(acquire(&round), TIMEOUT);
    inbox.submit(acquire(&round), TIMEOUT);
    assert_eq!(inbox.free_slots(), Some(0), "queued operations use slots");
    inbox.submit(acquire(&round), TIMEOUT);
    assert_eq!(inbox.free_slots(), Some(-1), "an operation beyond the window is queued");
    inbox.await_capacity();
    assert_eq!(written(&inbox).len(), 3);
    assert!(!inbox.set_unanswered(2, 2) && !was_notified(), "operations in flight use slots");
    assert!(inbox.set_unanswered(1, 2) && was_notified());
    assert!(!inbox.set_unanswered(0, 2) && !was_notified(), "no caller waits for capacity any longer");
    inbox.await_capacity();
    inbox.disconnect(&NoVoteReason::ConnectionLost);
    assert!(was_notified(), "a disconnect wakes callers that wait for capacity");
}
