//! Tests which requests a batch produces, in which order, and which operation gets which reply. The scripts themselves
//! are tested in `tests/suite/groups.rs`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::lock::{FenceNumber, Moment, NodeId, Token, Ttl};
use crate::primary::link::control::{AcquireForm, DeleteForm, ReadForm};
use crate::primary::link::pipeline::Event;
use crate::primary::operation::{Acquire, CounterRaise, Extend, Inspect, InspectPermits, ReadWatch, Release};
use crate::primary::{Ballot, NoVoteReason, Ticket, Vote};

const DIALECT: Dialect = Dialect {
    acquire: AcquireForm::SetNxGet,
    delete: DeleteForm::Script,
    read_form: ReadForm::Mget,
    scripts: ScriptForm::Grouped,
    has_shard_channels_only: false,
    is_parallel: false,
};
const BY_THREAD: Dialect = Dialect { scripts: ScriptForm::GroupedByThread(4), ..DIALECT };
const PARALLEL: Dialect = Dialect { delete: DeleteForm::DelexIfeq, is_parallel: true, ..BY_THREAD };

#[derive(Debug, Clone, Copy)]
enum Ask {
    Take,
    TakeFenced,
    TakeFencedAsOwner,
    TakeShared,
    Release,
    ReleaseShared,
    Extend,
    ReleasePermit,
    LookAtPermits,
    Look,
    ReadWatch,
}

/// A test double for the receiver of the primaries' votes, which records each vote as text.
#[derive(Default)]
struct Votes(Mutex<Vec<String>>);

impl<V: std::fmt::Debug> Ballot<V> for Votes {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn cast(&self, _node: NodeId, vote: V, _reason: Option<NoVoteReason>) {
        self.0.lock().push(format!("{vote:?}"));
    }
}

/// The encoding and reply matching of one connection, without a server.
struct Connection {
    dialect: Dialect,
    groups: Groups,
    pipeline: Pipeline,
    votes: Arc<Votes>,
}

impl Connection {
    fn new(dialect: Dialect) -> Self {
        Self { dialect, groups: Groups::default(), pipeline: Pipeline::new(dialect), votes: Arc::default() }
    }

    fn ticket<V: Vote + std::fmt::Debug>(&self) -> Ticket<V> {
        Ticket::new(Arc::clone(&self.votes) as Arc<dyn Ballot<V>>, NodeId::new(0).expect("the first"))
    }

    /// Builds a lock operation of the given kind on `key`. Its token encodes `index`, its position in the batch, so
    /// that the test can check the order of requests.
    fn operation(&self, ask: Ask, key: u16, index: usize) -> Operation {
        let resource = Resource::new(format!("k{key}"), 64).expect("a name");
        let ending = if matches!(ask, Ask::TakeShared | Ask::ReleaseShared) { ".shared" } else { "" };
        let token = Token::new(Bytes::from(format!("{index:040}{ending}"))).expect("a token");
        let ttl = Ttl::from_millis(30_000).expect("in range");
        match ask {
            Ask::Take | Ask::TakeFenced | Ask::TakeFencedAsOwner | Ask::TakeShared => {
                let reads_record = matches!(ask, Ask::TakeFencedAsOwner);
                let (number, retention) = (FenceNumber::SMALLEST, Duration::from_secs(1));
                let raise = || Box::new(CounterRaise { number, retention, reads_record, ticket: self.ticket() });
                let raise = matches!(ask, Ask::TakeFenced | Ask::TakeFencedAsOwner).then(raise);
                Acquire { resource, token, ttl, raise, wants_ttl: false, ticket: self.ticket() }.into()
            }
            Ask::Release | Ask::ReleaseShared | Ask::ReleasePermit => {
                let resource = if matches!(ask, Ask::ReleasePermit) { resource.permit(1) } else { resource };
                Release {
                    resource,
                    token,
                    until: Moment::from_micros(1),
                    notice: None,
                    successor: None,
                    tombstone: None,
                    ticket: Some(self.ticket()),
                }
                .into()
            }
            Ask::LookAtPermits => InspectPermits::new(resource, 0..2, self.ticket()).into(),
            Ask::Look => Inspect { resource, ticket: self.ticket() }.into(),
            Ask::ReadWatch => ReadWatch { resource, ticket: self.ticket() }.into(),
            Ask::Extend => Extend { resource, token, ttl, ticket: self.ticket() }.into(),
        }
    }

    /// Encodes one batch and returns the arguments of each request.
    fn write(&mut self, batch: &[(Ask, u16)], now: Instant) -> Vec<Vec<String>> {
        let mut output = BytesMut::new();
        let mut out = Encoder { dialect: self.dialect, call: ScriptCall::Digest, prefix: b"", output: &mut output };
        for (index, &(ask, key)) in batch.iter().enumerate() {
            let queued = Queued::unawaited(self.operation(ask, key, index));
            self.groups.add(queued, now, &mut out, &mut self.pipeline);
        }
        self.groups.flush(&mut out, &mut self.pipeline);
        self.pipeline.end_batch(now);
        let (mut rest, mut requests) = (&output[..], Vec::new());
        while !rest.is_empty() {
            let (words, length) = support::resp::parse_command(rest).expect("a request").expect("a whole one");
            requests.push(words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect());
            rest = &rest[length..];
        }
        requests
    }

    /// Encodes one batch and returns the command name of each request, with the number of keys for a script call.
    fn calls(&mut self, batch: &[(Ask, u16)], now: Instant) -> Vec<String> {
        let call = |words: Vec<String>| match words[0].as_str() {
            "EVAL" | "EVALSHA" => format!("{} {}", words[0], words[2]),
            other => other.to_owned(),
        };
        self.write(batch, now).into_iter().map(call).collect()
    }

    /// Passes `answers` to the pipeline as the replies to its oldest batch. Returns the pipeline's events, and the
    /// votes that were cast, as text.
    fn answer(&mut self, answers: Vec<Answer>) -> (Vec<Event>, Vec<String>) {
        let ends: Vec<bool> =
            answers.into_iter().map(|answer| self.pipeline.answered(answer).expect("asked")).collect();
        assert_eq!(ends.iter().position(|is_last| *is_last), Some(ends.len() - 1));
        let events = std::iter::from_fn(|| self.pipeline.settle(None, 0, Instant::now())).collect();
        (events, std::mem::take(&mut self.votes.0.lock()))
    }
}

fn bulk(text: &'static str) -> Answer {
    Answer::Bulk(Bytes::from_static(text.as_bytes()))
}

const MIXED: [(Ask, u16); 5] =
    [(Ask::Release, 1), (Ask::Take, 2), (Ask::Release, 3), (Ask::TakeShared, 4), (Ask::Release, 5)];

#[test]
fn calls_of_a_script_are_grouped_and_send_its_source_once() {
    let (mut connection, now) = (Connection::new(DIALECT), Instant::now());
    assert_eq!(connection.calls(&MIXED, now), ["SET", "EVAL 3", "EVALSHA 1"]);
    assert_eq!(connection.calls(&MIXED, now), ["SET", "EVALSHA 3", "EVALSHA 1"]);
}

#[test]
fn nothing_is_held_back_when_grouping_is_off() {
    let mut connection = Connection::new(Dialect { scripts: ScriptForm::Alone, ..DIALECT });
    let alone = "EVALSHA 1";
    assert_eq!(connection.calls(&MIXED, Instant::now()), [alone, "SET", alone, alone, alone]);
}

#[test]
fn permit_inspection_overtakes_no_release_of_a_permit() {
    let batch = [(Ask::ReleasePermit, 1), (Ask::ReleasePermit, 2), (Ask::LookAtPermits, 3), (Ask::LookAtPermits, 2)];
    assert_eq!(Connection::new(DIALECT).calls(&batch, Instant::now()), ["EVALSHA 2", "EVALSHA 2", "MGET", "MGET"]);
}

#[test]
fn each_operation_gets_its_own_answers() {
    let mut connection = Connection::new(DIALECT);
    let batch = [(Ask::TakeFenced, 1), (Ask::Release, 2), (Ask::TakeFenced, 3), (Ask::Release, 4)];
    assert_eq!(connection.calls(&batch, Instant::now()), ["SET", "SET", "EVAL 2", "EVAL 2"]);
    let counters = Answer::Array(vec![Answer::Null, bulk("7")]);
    let deleted = Answer::Array(vec![Answer::Integer(0), Answer::Integer(1)]);
    let (_, votes) = connection.answer(vec![Answer::Null, bulk("other"), counters, deleted]);
    let seven = format!("Raised({:?}, Kept)", FenceNumber::new(7));
    assert_eq!(votes, ["Raised(None, Kept)", "Granted", &seven, "Held(Value(b\"other\"))", "Lacking", "Deleted"]);
    assert_eq!((connection.pipeline.is_empty(), connection.pipeline.len()), (true, 0));
}

#[test]
fn owners_read_their_records_after_the_shared_raise() {
    let mut connection = Connection::new(DIALECT);
    let batch = [(Ask::TakeFencedAsOwner, 1), (Ask::TakeFencedAsOwner, 2), (Ask::Release, 3)];
    assert_eq!(connection.calls(&batch, Instant::now()), ["SET", "SET", "EVAL 2", "GET", "GET", "EVALSHA 1"]);

    let counters = Answer::Array(vec![Answer::Null, bulk("7")]);
    let own = Answer::Bulk(format!("{:040}", 0).into());
    let answers = vec![Answer::Null, Answer::Null, counters, own, bulk("a successor"), Answer::Integer(1)];
    let lost = format!("Raised({:?}, Lost)", FenceNumber::new(7));
    assert_eq!(connection.answer(answers).1, ["Raised(None, Kept)", "Granted", &lost, "Granted", "Deleted"]);
}

#[test]
fn a_barrier_separates_only_operations_on_one_lock() {
    let mut connection = Connection::new(PARALLEL);
    let batch = [(Ask::Take, 1), (Ask::Take, 2), (Ask::Release, 3), (Ask::Release, 1), (Ask::Release, 2)];
    let calls = ["SET", "SET", "DELEX", "CLIENT", "DELEX", "DELEX", "CLIENT"];
    assert_eq!(connection.calls(&batch, Instant::now()), calls);

    let answers = [Answer::Null, Answer::Null].into_iter().chain([0, 77, 0, 1, 77].map(Answer::Integer));
    assert_eq!(connection.answer(answers.collect()).1, ["Granted", "Granted", "Lacking", "Lacking", "Deleted"]);
}

#[test]
fn inspections_share_the_barrier_between_value_and_ttl() {
    let mut connection = Connection::new(PARALLEL);
    let batch = [(Ask::Look, 1), (Ask::Take, 2), (Ask::Look, 3)];
    assert_eq!(connection.calls(&batch, Instant::now()), ["SET", "GET", "GET", "CLIENT", "PTTL", "PTTL", "CLIENT"]);

    let answers = [Answer::Null, bulk("one"), bulk("three")].into_iter().chain([77, 1, 3, 77].map(Answer::Integer));
    let votes = ["Granted", "Held(Value(b\"one\"), Some(1ms))", "Held(Value(b\"three\"), Some(3ms))"];
    assert_eq!(connection.answer(answers.collect()).1, votes);
}

#[test]
fn adopted_takes_share_the_barrier_before_their_watch_reads() {
    let batch = [(Ask::Take, 1), (Ask::ReadWatch, 1), (Ask::Take, 2), (Ask::ReadWatch, 2), (Ask::Release, 2)];
    let calls = ["SET", "SET", "CLIENT", "GET", "GET", "GET", "GET", "CLIENT", "DELEX", "CLIENT"];
    assert_eq!(Connection::new(PARALLEL).calls(&batch, Instant::now()), calls);
}

#[test]
fn each_call_has_the_keys_of_one_thread() {
    let batch: Vec<_> = (0..20).flat_map(|key| [(Ask::TakeFenced, key), (Ask::TakeShared, 20 + key)]).collect();
    let requests = Connection::new(BY_THREAD).write(&batch, Instant::now());
    let (sets, calls) = requests.split_at(20);
    assert!(sets.iter().all(|words| words[0] == "SET"), "{requests:?}");
    let threads = calls.iter().map(|words| {
        let keys = &words[3..3 + words[2].parse::<usize>().expect("the number of keys")];
        let mut threads: Vec<usize> = keys.iter().map(|key| shard_of(&[key.as_bytes()], 4)).collect();
        threads.dedup();
        threads
    });
    assert_eq!(threads.collect::<Vec<_>>(), [[0], [1], [2], [3], [0], [1], [2], [3]]);
}

#[test]
fn rejected_call_of_one_thread_does_not_affect_the_others() {
    let mut connection = Connection::new(BY_THREAD);
    let batch: Vec<_> = (0..20).map(|key| (Ask::TakeFenced, key)).collect();
    let requests = connection.write(&batch, Instant::now());
    // Each lock's holder and fencing counter is the number in its name. The second call is rejected.
    let number = |key: &String| key.rsplit('k').next().expect("a number").to_owned();
    let value = |key| Answer::Bulk(Bytes::from(format!("1{}", number(key))));
    let (mut answers, mut expected): (Vec<_>, _) = (requests[..20].iter().map(|set| value(&set[1])).collect(), vec![]);
    for (call, words) in requests[20..].iter().enumerate() {
        let keys = &words[3..3 + words[2].parse::<usize>().expect("the number of keys")];
        let refusal = Answer::Error(Bytes::from_static(b"NOPERM not that key"));
        answers.push(if call == 1 { refusal } else { Answer::Array(keys.iter().map(value).collect()) });
        for number in keys.iter().map(|key| format!("1{}", number(key))) {
            let raised = format!("Raised({:?}, Kept)", FenceNumber::new(number.parse().expect("digits")));
            expected
                .extend([if call == 1 { "Silent".to_owned() } else { raised }, format!("Held(Value(b\"{number}\"))")]);
        }
    }
    let (events, votes) = connection.answer(answers);
    assert!(matches!(events[0], Event::GroupRefused), "{events:?}");
    assert_eq!(votes, expected);
}

#[test]
fn grouped_operation_times_out_at_its_own_deadline() {
    let (mut connection, now) = (Connection::new(DIALECT), Instant::now());
    let mut out = Encoder { dialect: DIALECT, call: ScriptCall::Digest, prefix: b"", output: &mut BytesMut::new() };
    for (key, timeout) in [(1, Duration::from_secs(2)), (2, Duration::from_secs(1))] {
        let operation = connection.operation(Ask::TakeShared, key, 0);
        let queued = Queued { operation, deadline: Some(now + timeout), timeout };
        connection.groups.add(queued, now, &mut out, &mut connection.pipeline);
    }
    connection.groups.flush(&mut out, &mut connection.pipeline);
    connection.pipeline.end_batch(now);
    let first = now + Duration::from_secs(1);
    assert_eq!(
        (connection.pipeline.earliest_deadline(), connection.pipeline.sweep(first, std::time::Duration::ZERO)),
        (Some(first), 1)
    );
    assert_eq!(connection.answer(vec![Answer::Array(vec![Answer::Integer(1); 2])]).1, ["Silent", "Granted"]);
}

#[test]
fn rejected_call_suspends_grouping_for_a_while() {
    let (mut connection, now) = (Connection::new(DIALECT), Instant::now());
    let batch = [(Ask::Release, 1), (Ask::Release, 2)];
    connection.write(&batch, now);
    let (events, votes) = connection.answer(vec![Answer::Error(Bytes::from_static(b"NOPERM not that key"))]);
    assert!(matches!(events[..], [Event::GroupRefused, Event::SendSource(_), Event::SendSource(_)]), "{events:?}");
    assert_eq!(votes, [""; 0]);
    connection.groups.refused(now);
    assert_eq!(connection.calls(&batch, now + GROUPS_COOLDOWN / 2), ["EVALSHA 1", "EVALSHA 1"]);
    assert_eq!(connection.calls(&batch, now + GROUPS_COOLDOWN), ["EVAL 2"]);
}

#[test]
fn malformed_group_reply_gives_silent_votes() {
    for answer in [Answer::Integer(1), Answer::Array(vec![Answer::Integer(1)]), Answer::Null, Answer::Oversized] {
        let mut connection = Connection::new(DIALECT);
        connection.write(&[(Ask::TakeShared, 1), (Ask::TakeShared, 2)], Instant::now());
        assert_eq!(connection.answer(vec![answer]).1, ["Silent", "Silent"]);
    }
}

fn any_ask() -> impl Strategy<Value = Ask> {
    prop::sample::select(
        &[
            Ask::Take,
            Ask::TakeFenced,
            Ask::TakeFencedAsOwner,
            Ask::TakeShared,
            Ask::Release,
            Ask::ReleaseShared,
            Ask::Extend,
        ][..],
    )
}

proptest! {
    #[test]
    fn operations_are_written_once_and_in_order_per_key(
        batch in prop_oneof![Just(4_u16), Just(60), Just(5_000)]
            .prop_flat_map(|keys| prop::collection::vec((any_ask(), 0..keys), 0..400)),
        dialect in prop::sample::select(&[DIALECT, BY_THREAD, PARALLEL][..]),
    ) {
        let mut connection = Connection::new(dialect);
        let mut last = HashMap::new();
        let mut written = Vec::new();
        // The requests of one step may run in any order.
        let mut step = 0;
        for words in connection.write(&batch, Instant::now()) {
            let is_ordered = usize::from(!dialect.is_parallel || matches!(&*words[0], "CLIENT" | "EVAL" | "EVALSHA"));
            let number = step + is_ordered;
            step = number + is_ordered;

            let tokens = words.iter().filter(|word| word.starts_with("0000000000") && word.len() >= 40);
            let indexes: Vec<usize> = tokens.map(|token| token[..40].parse().expect("digits")).collect();
            prop_assert!(indexes.len() <= GROUP_OPERATIONS);
            for &index in &indexes {
                let before = last.insert(batch[index].1, (number, index));
                prop_assert!(before.is_none_or(|before| before.0 < number && before.1 < index));
            }
            written.extend(indexes);
        }
        written.sort_unstable();
        prop_assert_eq!(written, (0..batch.len()).collect::<Vec<_>>());
        prop_assert_eq!((connection.pipeline.len(), connection.groups.len()), (batch.len(), 0));
    }
}
