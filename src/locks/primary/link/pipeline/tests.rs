//! Tests that replies are matched to their requests in order, however many replies each request has.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::*;
use crate::lock::{AcquireVote, ExtendVote, FenceNumber, NodeId, RaiseVote, Resource, Token, Ttl};
use crate::primary::link::control::{AcquireForm, DeleteForm, ReadForm, ScriptForm};
use crate::primary::operation::{Acquire, CounterRaise, Extend};
use crate::primary::{Ballot, QuarantineReason, Ticket, Vote};

const DIALECT: Dialect = Dialect {
    acquire: AcquireForm::SetNxGet,
    delete: DeleteForm::DelexIfeq,
    read_form: ReadForm::Mget,
    scripts: ScriptForm::Alone,
    has_shard_channels_only: false,
    is_parallel: false,
};
const NODE_TIMEOUT: Duration = Duration::from_millis(50);

/// A test double for the receiver of the primaries' votes, which records each vote as text.
#[derive(Default)]
struct Votes(Mutex<Vec<String>>);

impl<V: Vote + std::fmt::Debug> Ballot<V> for Votes {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn cast(&self, node: NodeId, vote: V, _trouble: Option<NoVoteReason>) {
        self.0.lock().push(format!("{} {vote:?}", node.index()));
    }
}

impl Votes {
    fn ticket<V: Vote + std::fmt::Debug>(self: &Arc<Self>, node: usize) -> Ticket<V> {
        Ticket::new(Arc::clone(self) as Arc<dyn Ballot<V>>, NodeId::new(node).expect("below nine"))
    }

    fn taken(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

fn job() -> (Resource, Token, Ttl) {
    let resource = Resource::new(Bytes::from_static(b"job"), 64).expect("a name");
    let token = Token::new(Bytes::from_static(b"T1")).expect("a token");
    (resource, token, Ttl::from_millis(30_000).expect("in range"))
}

/// Returns an acquire with a fencing token, which expects three replies and casts its vote for the primary `node`.
fn fenced(votes: &Arc<Votes>, node: usize) -> Queued {
    let (resource, token, ttl) = job();
    let (number, retention, ticket) = (FenceNumber::SMALLEST, Duration::from_secs(1), votes.ticket::<RaiseVote>(node));
    let raise = Some(Box::new(CounterRaise { number, retention, reads_record: true, ticket }));
    let ticket = votes.ticket::<AcquireVote>(node);
    queued(Acquire { resource, token, ttl, raise, wants_ttl: false, ticket })
}

/// Returns an operation that extends a lock, which expects one reply and casts its vote for the primary `node`.
fn extension(votes: &Arc<Votes>, node: usize) -> Queued {
    let (resource, token, ttl) = job();
    queued(Extend { resource, token, ttl, ticket: votes.ticket::<ExtendVote>(node) })
}

fn queued(operation: impl Into<Operation>) -> Queued {
    Queued { operation: operation.into(), deadline: Some(Instant::now() + NODE_TIMEOUT), timeout: NODE_TIMEOUT }
}

fn bulk() -> Answer {
    Answer::Bulk(Bytes::from_static(b"T1"))
}

/// Feeds the pipeline a reply that does not complete its batch.
fn partly(pipeline: &mut Pipeline, answer: Answer) {
    assert!(matches!(pipeline.answered(answer), Ok(false)));
}

/// Feeds the pipeline the reply that completes its batch, and returns the batch's events. If `discard_reason` is set,
/// the batch's votes must not count, for that reason.
fn wholly(pipeline: &mut Pipeline, answer: Answer, discard_reason: Option<&NoVoteReason>) -> Vec<Event> {
    assert!(matches!(pipeline.answered(answer), Ok(true)));
    std::iter::from_fn(|| pipeline.settle(discard_reason, 0, Instant::now())).collect()
}

#[tokio::test(start_paused = true)]
async fn votes_are_cast_once_the_whole_batch_is_answered() {
    let (votes, now) = (Arc::new(Votes::default()), Instant::now());
    let mut pipeline = Pipeline::new(DIALECT);
    pipeline.push_probe(now);
    pipeline.push(fenced(&votes, 0));
    pipeline.push(extension(&votes, 1));
    pipeline.push_clock(Moment::from_micros(7));
    (0..2).for_each(|_| pipeline.push_read());
    pipeline.end_batch(Instant::now());
    pipeline.push(fenced(&votes, 2));
    pipeline.end_batch(Instant::now());
    for answer in [Answer::Null, Answer::Null, Answer::Null, bulk(), Answer::Integer(1), Answer::Integer(9), bulk()] {
        partly(&mut pipeline, answer);
        assert_eq!((votes.taken(), pipeline.len()), (vec![], 3));
    }
    assert!(matches!(pipeline.answered(Answer::Null), Ok(true)));
    let tail = pipeline.tail().expect("the batch read the clock and the marker");
    assert!(
        matches!(tail, TailAnswers { clock: Answer::Integer(9), asked, incarnations: Answer::Bulk(_), marker: Answer::Null, members: None } if asked == Moment::from_micros(7))
    );
    let events: Vec<Event> = std::iter::from_fn(|| pipeline.settle(None, 0, now)).collect();
    assert!(matches!(
        events.as_slice(),
        [Event::Probed(Answer::Null, _), Event::Answered { release: false }, Event::Answered { release: false },]
    ));
    assert_eq!(votes.taken(), ["0 Raised(None, Kept)", "0 Granted", "1 Extended"]);
    partly(&mut pipeline, bulk());
    partly(&mut pipeline, Answer::Null);
    assert!(pipeline.tail().is_none());
    assert_eq!(wholly(&mut pipeline, Answer::Null, None).len(), 1);
    assert_eq!(votes.taken()[0], "2 Raised(None, Lost)");
    assert!(pipeline.is_empty());
    assert!(pipeline.answered(Answer::Null).is_err());
}

#[tokio::test(start_paused = true)]
async fn final_reads_are_found_and_end_with_their_batch() {
    let mut pipeline = Pipeline::new(DIALECT);
    pipeline.push_trial();
    pipeline.push_infos(1);
    pipeline.push_clock(Moment::from_micros(7));
    (0..3).for_each(|_| pipeline.push_read());
    pipeline.end_batch(Instant::now());
    pipeline.push_trial();
    pipeline.push_clock(Moment::from_micros(8));
    pipeline.end_batch(Instant::now());

    (0..5).for_each(|position| partly(&mut pipeline, Answer::Integer(position)));
    assert_eq!(pipeline.answered(bulk()), Ok(true));
    assert!(pipeline.infos().eq([&Answer::Integer(1)]));
    let tail = pipeline.tail().expect("the batch read the clock and the marker");
    assert_eq!([tail.clock, tail.incarnations, tail.marker], [2, 3, 4].map(Answer::Integer).each_ref());
    assert_eq!(tail.members, Some(&bulk()));
    while pipeline.settle(None, 0, Instant::now()).is_some() {}

    partly(&mut pipeline, Answer::Null);
    assert_eq!(pipeline.answered(bulk()), Ok(true));
    assert_eq!(pipeline.clock(), Some((&bulk(), Moment::from_micros(8))));
    assert!(pipeline.tail().is_none());
}

#[tokio::test(start_paused = true)]
async fn discounted_batch_has_no_votes() {
    let votes = Arc::new(Votes::default());
    let mut pipeline = Pipeline::new(DIALECT);
    let quarantined = |left| NoVoteReason::Quarantined(QuarantineReason::Flushed, left);
    // A quarantine with no time left may have ended before the operations were executed.
    for discard_reason in
        [quarantined(Duration::from_secs(1)), quarantined(Duration::ZERO), NoVoteReason::ConnectionLost]
    {
        pipeline.push(fenced(&votes, 0));
        pipeline.push(extension(&votes, 1));
        pipeline.push(extension(&votes, 2));
        pipeline.end_batch(Instant::now());
        for answer in [Answer::Null, Answer::Null, bulk(), Answer::Integer(1)] {
            partly(&mut pipeline, answer);
        }
        assert_eq!(wholly(&mut pipeline, Answer::Integer(0), Some(&discard_reason)).len(), 3);
        let absent =
            if discard_reason == quarantined(Duration::from_secs(1)) { "2 LackingInQuarantine" } else { "2 Unknown" };
        assert_eq!(votes.taken(), ["0 Silent", "0 Silent", "1 Unknown", absent], "{discard_reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn partly_answered_operation_times_out_and_keeps_its_place() {
    let votes = Arc::new(Votes::default());
    let mut pipeline = Pipeline::new(DIALECT);
    pipeline.push(fenced(&votes, 0));
    pipeline.end_batch(Instant::now());
    partly(&mut pipeline, Answer::Null);
    tokio::time::advance(NODE_TIMEOUT).await;
    assert_eq!(pipeline.sweep(Instant::now(), std::time::Duration::ZERO), 1);
    assert_eq!(votes.taken(), ["0 Silent", "0 Silent"]);
    pipeline.push(extension(&votes, 1));
    pipeline.end_batch(Instant::now());
    partly(&mut pipeline, Answer::Null);
    wholly(&mut pipeline, bulk(), None);
    assert_eq!(votes.taken(), Vec::<String>::new());
    wholly(&mut pipeline, Answer::Integer(0), None);
    assert_eq!(votes.taken(), ["1 Lacking"]);
}

#[tokio::test(start_paused = true)]
async fn partly_answered_operation_is_silent_on_connection_loss() {
    let votes = Arc::new(Votes::default());
    let mut pipeline = Pipeline::new(DIALECT);
    pipeline.push(extension(&votes, 2));
    pipeline.push(fenced(&votes, 0));
    pipeline.end_batch(Instant::now());
    pipeline.push(extension(&votes, 1));
    partly(&mut pipeline, Answer::Integer(1));
    partly(&mut pipeline, Answer::Null);
    let silent = pipeline.lose(&NoVoteReason::ConnectionLost);
    assert_eq!((pipeline.into_operations().count(), silent), (3, 3));
    assert_eq!(votes.taken(), ["2 Unknown", "0 Silent", "0 Silent", "1 Unknown"]);
}

#[tokio::test(start_paused = true)]
async fn votes_time_out_when_due_in_any_write_order() {
    let votes = Arc::new(Votes::default());
    let mut pipeline = Pipeline::new(DIALECT);
    let began = Instant::now();
    let extension = |node, after_ms| {
        let deadline = Some(began + Duration::from_millis(after_ms));
        Queued { deadline, ..extension(&votes, node) }
    };
    for batch in [[(0, 10), (1, 50)], [(2, 30), (3, 10)], [(4, 50), (5, 40)]] {
        for (node, after_ms) in batch {
            pipeline.push(extension(node, after_ms));
        }
        pipeline.end_batch(Instant::now());
    }
    pipeline.push(extension(6, 20));
    for (after_ms, expired_batches) in [(9, ""), (10, "03"), (25, "6"), (30, "2"), (45, "5"), (60, "14"), (70, "")] {
        let earliest = pipeline.earliest_deadline();
        let silent = pipeline.sweep(began + Duration::from_millis(after_ms), std::time::Duration::ZERO);
        let nodes: String = votes.taken().iter().filter_map(|vote| vote.chars().next()).collect();
        assert_eq!(nodes, expired_batches, "after {after_ms} ms");
        assert_eq!(silent, expired_batches.len() as u64);
        // A caller that sleeps until the earliest deadline misses no timeout.
        assert!(expired_batches.is_empty() || earliest.is_some_and(|at| at <= began + Duration::from_millis(after_ms)));
    }
    assert_eq!(pipeline.earliest_deadline(), None);
    // The timed-out operations keep their slots in the reply order.
    assert_eq!(pipeline.len(), 7);
}

#[tokio::test(start_paused = true)]
async fn refused_marker_is_reported() {
    let mut pipeline = Pipeline::new(DIALECT);
    for (answer, is_refused) in [(Answer::Integer(1), false), (Answer::Error(Bytes::from_static(b"OOM")), true)] {
        pipeline.push_marking();
        pipeline.end_batch(Instant::now());
        let events = wholly(&mut pipeline, answer, None);
        assert_eq!(matches!(events.as_slice(), [Event::NotMarked(_)]), is_refused);
    }
}

#[tokio::test(start_paused = true)]
async fn late_votes_count_unless_they_report_an_absent_key() {
    let votes = Arc::new(Votes::default());
    let mut pipeline = Pipeline::new(DIALECT);
    for node in 0..2 {
        pipeline.push(extension(&votes, node));
    }
    pipeline.push(fenced(&votes, 2));
    pipeline.end_batch(Instant::now());
    tokio::time::advance(NODE_TIMEOUT * 3).await;
    for answer in [Answer::Integer(1), Answer::Integer(0), Answer::Null, Answer::Null] {
        partly(&mut pipeline, answer);
    }
    wholly(&mut pipeline, Answer::Null, None);
    assert_eq!(votes.taken(), ["0 Extended", "1 Unknown", "2 Raised(None, Lost)", "2 Granted"]);
}
