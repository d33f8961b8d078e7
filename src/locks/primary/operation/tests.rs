//! Tests of each operation's encoding in each dialect, and of the votes that its replies produce.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::*;
use crate::limits::HOLDER_BYTES;
use crate::lock::{
    AcquireVote, ExtendVote, Holder, Moment, NodeId, PermitsVote, ReleaseVote, Resource, TakeOverVote, Token, Ttl,
};
use crate::primary::link::control::{AcquireForm, DeleteForm, Dialect, ReadForm, ScriptForm};
use crate::primary::scripts::RELEASE;
use crate::primary::status::VoteCounts;
use crate::primary::{Ballot, NoVoteReason, Ticket, Vote};
use crate::protocol::Answer;

mod raise;
mod shared;

const MODERN: Dialect = Dialect {
    acquire: AcquireForm::SetNxGet,
    delete: DeleteForm::DelexIfeq,
    read_form: ReadForm::Mget,
    scripts: ScriptForm::Alone,
    has_shard_channels_only: false,
    is_parallel: false,
};
const VALKEY: Dialect = Dialect {
    acquire: AcquireForm::SetNxGet,
    delete: DeleteForm::Delifeq,
    read_form: ReadForm::Mget,
    scripts: ScriptForm::Alone,
    has_shard_channels_only: false,
    is_parallel: false,
};
const PLAIN: Dialect = Dialect {
    acquire: AcquireForm::SetNxThenGet,
    delete: DeleteForm::Script,
    read_form: ReadForm::Get,
    scripts: ScriptForm::Alone,
    has_shard_channels_only: false,
    is_parallel: false,
};

/// Completes the operation with these replies, which are on time and count as votes.
fn answered(operation: &mut Operation, dialect: Dialect, answers: impl IntoIterator<Item = Answer>) -> Completion {
    let mut answers: VecDeque<Answer> = answers.into_iter().collect();
    operation.exchange_mut().complete(Replies {
        maturity: crate::primary::members::Maturity::UNLIMITED,
        count: answers.len(),
        answers: &mut answers,
        dialect,
        discard_reason: None,
        late: None,
        oldest_valid_view: 0,
        votes: &VoteCounts::default(),
    })
}

fn replies(operation: &Operation, dialect: Dialect) -> usize {
    operation.exchange().reply_count(dialect)
}

/// Cancels the operation as if it had been sent and got no reply. Returns whether that cast its vote.
fn silent(operation: &mut Operation, reason: NoVoteReason) -> bool {
    operation.exchange_mut().cancel(Cancelled::Silent, reason)
}

/// A test double for the receiver of the primaries' votes, which records a single vote and its failure reason.
struct Recorder<V>(Mutex<Option<(V, Option<NoVoteReason>)>>);

/// A test double for a lock attempt that has already been abandoned, so that its requests must not be sent.
struct Closed;

impl Ballot<AcquireVote> for Closed {
    fn may_send(&self, _node: NodeId) -> bool {
        false
    }

    fn cast(&self, _node: NodeId, _vote: AcquireVote, _trouble: Option<NoVoteReason>) {}
}

impl<V: Send> Ballot<V> for Recorder<V> {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn cast(&self, _node: NodeId, vote: V, reason: Option<NoVoteReason>) {
        let before = self.0.lock().replace((vote, reason));
        assert!(before.is_none(), "a second vote was cast");
    }
}

fn recorder<V: Vote + Send + 'static>() -> (Arc<Recorder<V>>, Ticket<V>) {
    let recorder = Arc::new(Recorder(Mutex::new(None)));
    let ticket = Ticket::new(Arc::clone(&recorder) as Arc<dyn Ballot<V>>, node());
    (recorder, ticket)
}

fn node() -> NodeId {
    NodeId::new(0).expect("the first")
}

fn recorded<V>(recorder: &Recorder<V>) -> (V, Option<NoVoteReason>) {
    recorder.0.lock().take().expect("a vote was cast")
}

fn resource() -> Resource {
    Resource::new(Bytes::from_static(b"job"), 4_096).expect("a name")
}

fn token(text: &'static str) -> Token {
    Token::new(Bytes::from_static(text.as_bytes())).expect("a token")
}

fn ttl() -> Ttl {
    Ttl::from_millis(30_000).expect("in range")
}

fn acquire(ticket: Ticket<AcquireVote>) -> Operation {
    Acquire { resource: resource(), token: token("T1"), ttl: ttl(), raise: None, wants_ttl: false, ticket }.into()
}

fn extend(ticket: Ticket<ExtendVote>) -> Operation {
    Extend { resource: resource(), token: token("T1"), ttl: ttl(), ticket }.into()
}

fn take_over(ticket: Ticket<TakeOverVote>) -> Operation {
    let found = Bytes::from_static(b"T0");
    TakeOver { resource: resource(), found: found[..].into(), token: token("T1"), ttl: ttl(), raise: None, ticket }
        .into()
}

fn release(ticket: Option<Ticket<ReleaseVote>>) -> Operation {
    let until = Moment::from_micros(9);
    Release { resource: resource(), token: token("T1"), until, notice: None, successor: None, tombstone: None, ticket }
        .into()
}

fn sent(operation: &Operation, dialect: Dialect, call: ScriptCall) -> String {
    let mut out = BytesMut::new();
    operation.exchange().encode(&mut Encoder { dialect, call, prefix: b"p:", output: &mut out });
    String::from_utf8(out.to_vec()).expect("text")
}

/// Completes an acquire with the reply `first` to its `SET`. If `second` is given, the acquire uses a separate `GET`,
/// and `second` is the reply to that.
fn answered_by(operation: &mut Operation, first: Answer, second: Option<Answer>) -> Completion {
    let dialect = if second.is_some() { PLAIN } else { MODERN };
    answered(operation, dialect, [Some(first), second].into_iter().flatten())
}

fn error(text: &'static str) -> Answer {
    Answer::Error(Bytes::from_static(text.as_bytes()))
}

#[test]
fn acquire_is_one_set_with_get_where_supported() {
    let operation = acquire(recorder().1);
    assert_eq!(
        sent(&operation, MODERN, ScriptCall::Digest),
        "*7\r\n$3\r\nSET\r\n$5\r\np:job\r\n$2\r\nT1\r\n$2\r\nNX\r\n$2\r\nPX\r\n$5\r\n30000\r\n$3\r\nGET\r\n"
    );
    assert_eq!(
        sent(&operation, PLAIN, ScriptCall::Digest),
        "*6\r\n$3\r\nSET\r\n$5\r\np:job\r\n$2\r\nT1\r\n$2\r\nNX\r\n$2\r\nPX\r\n$5\r\n30000\r\n*2\r\n$3\r\nGET\r\n$5\r\np:job\r\n"
    );
    assert_eq!((replies(&operation, MODERN), replies(&operation, PLAIN)), (1, 2));
}

#[test]
fn release_uses_the_cheapest_form_that_the_server_supports() {
    let operation = release(None);
    assert_eq!(
        sent(&operation, MODERN, ScriptCall::Digest),
        "*4\r\n$5\r\nDELEX\r\n$5\r\np:job\r\n$4\r\nIFEQ\r\n$2\r\nT1\r\n"
    );
    assert_eq!(sent(&operation, VALKEY, ScriptCall::Digest), "*3\r\n$7\r\nDELIFEQ\r\n$5\r\np:job\r\n$2\r\nT1\r\n");
    let digest = RELEASE.digest();
    assert_eq!(
        sent(&operation, PLAIN, ScriptCall::Digest),
        format!("*5\r\n$7\r\nEVALSHA\r\n$40\r\n{digest}\r\n$1\r\n1\r\n$5\r\np:job\r\n$2\r\nT1\r\n")
    );
    let (source, length) = (RELEASE.source(), RELEASE.source().len());
    assert_eq!(
        sent(&operation, PLAIN, ScriptCall::Source),
        format!("*5\r\n$4\r\nEVAL\r\n${length}\r\n{source}\r\n$1\r\n1\r\n$5\r\np:job\r\n$2\r\nT1\r\n")
    );
}

#[test]
fn scripts_get_one_key_and_their_arguments_in_order() {
    let (extend, take_over) = (
        sent(&extend(recorder().1), MODERN, ScriptCall::Digest),
        sent(&take_over(recorder().1), MODERN, ScriptCall::Digest),
    );
    assert!(extend.starts_with("*6\r\n$7\r\nEVALSHA\r\n"), "{extend}");
    assert!(extend.ends_with("$1\r\n1\r\n$5\r\np:job\r\n$2\r\nT1\r\n$5\r\n30000\r\n"), "{extend}");
    assert!(take_over.starts_with("*7\r\n$7\r\nEVALSHA\r\n"), "{take_over}");
    assert!(take_over.ends_with("$1\r\n1\r\n$5\r\np:job\r\n$2\r\nT0\r\n$2\r\nT1\r\n$5\r\n30000\r\n"), "{take_over}");
}

#[test]
fn acquire_reply_is_a_grant_a_holder_or_an_error() {
    let value = |bytes: &'static [u8]| AcquireVote::Held(Holder::Value(Bytes::from_static(bytes)));
    let unknown = || AcquireVote::Held(Holder::Unknown);
    let bulk = |bytes: &'static [u8]| Answer::Bulk(Bytes::from_static(bytes));
    let ok = || Answer::Status(Bytes::from_static(b"OK"));
    for (first, second, vote) in [
        (Answer::Null, None, AcquireVote::Granted),
        (bulk(b"x"), None, value(b"x")),
        (Answer::Bulk(vec![0; HOLDER_BYTES + 1].into()), None, unknown()),
        (Answer::Oversized, None, unknown()),
        (error("WRONGTYPE Operation against a key"), None, AcquireVote::Held(Holder::Shared)),
        // Without GET.
        (ok(), Some(bulk(b"T1")), AcquireVote::Granted),
        (Answer::Null, Some(bulk(b"x")), value(b"x")),
        (Answer::Null, Some(Answer::Null), unknown()),
        (Answer::Null, Some(error("WRONGTYPE Operation against a key")), AcquireVote::Held(Holder::Shared)),
        (Answer::Null, Some(error("LOADING")), unknown()),
    ] {
        let (votes, ticket) = recorder();
        let mut operation = acquire(ticket);
        assert!(matches!(answered_by(&mut operation, first, second), Completion::Done));
        assert_eq!(recorded(&votes), (vote, None));
    }
    for (answer, text) in [
        (error("OOM command not allowed"), "out of memory"),
        (error("ERR Out of memory"), "out of memory"),
        (error("READONLY You can't write"), "read-only"),
        (error("LOADING Redis is loading"), "loading"),
        (error("BUSY Redis is busy"), "busy"),
        (error("ERR max number of clients reached"), "too many clients"),
        (Answer::Integer(1), "an answer of an unexpected type"),
    ] {
        let (votes, ticket) = recorder();
        let mut operation = acquire(ticket);
        assert!(matches!(answered(&mut operation, MODERN, [answer]), Completion::Done));
        let (vote, reason) = recorded(&votes);
        assert_eq!((vote, reason.map(|t| t.to_string())), (AcquireVote::Silent, Some(text.to_owned())));
    }
}

#[test]
fn script_reply_is_a_count_a_wrong_type_or_an_error() {
    for (answer, vote) in [
        (Answer::Integer(1), ExtendVote::Extended),
        (Answer::Integer(0), ExtendVote::Lacking),
        (error("ERR Error running script (call to 6a): @user_script:2: -WRONGTYPE Operation"), ExtendVote::Lacking),
        (error("ERR Error running script (call to 6a): @user_script:2: -OOM command"), ExtendVote::Unknown),
        (error("READONLY You can't write"), ExtendVote::Unknown),
        (Answer::Null, ExtendVote::Unknown),
    ] {
        let (votes, ticket) = recorder();
        let mut operation = extend(ticket);
        assert!(matches!(answered(&mut operation, MODERN, [answer]), Completion::Done));
        assert_eq!(recorded(&votes).0, vote);
    }
}

#[test]
fn noscript_sends_the_source_before_any_vote() {
    let (votes, ticket) = recorder();
    let mut operation = take_over(ticket);
    assert!(matches!(
        answered(&mut operation, MODERN, [error("NOSCRIPT No matching script. Please use EVAL.")]),
        Completion::SendSource
    ));
    assert!(matches!(answered(&mut operation, MODERN, [Answer::Integer(1)]), Completion::Done));
    assert_eq!(recorded(&votes), (TakeOverVote::TakenOver, None));
}

#[test]
fn noscript_ends_a_take_over_whose_attempt_is_over() {
    struct Over(Recorder<TakeOverVote>);
    impl Ballot<TakeOverVote> for Over {
        fn may_send(&self, _node: NodeId) -> bool {
            false
        }
        fn cast(&self, node: NodeId, vote: TakeOverVote, reason: Option<NoVoteReason>) {
            self.0.cast(node, vote, reason);
        }
    }
    let over = Arc::new(Over(Recorder(Mutex::new(None))));
    let mut operation = take_over(Ticket::new(Arc::clone(&over) as Arc<dyn Ballot<TakeOverVote>>, node()));
    let forgotten = error("NOSCRIPT No matching script. Please use EVAL.");
    assert_eq!(answered(&mut operation, MODERN, [forgotten]), Completion::Done);
    assert_eq!(recorded(&over.0).0, TakeOverVote::Unsent);
}

fn inspect_permits(numbers: Range<u16>, ticket: Ticket<PermitsVote>) -> Operation {
    InspectPermits::new(resource(), numbers, ticket).into()
}

#[test]
fn permits_are_read_with_one_mget_where_allowed() {
    let operation = inspect_permits(9..11, recorder().1);
    let [nine, ten] = ["p:redlock-proxy:permit:9:job", "p:redlock-proxy:permit:10:job"]
        .map(|key| format!("${}\r\n{key}\r\n", key.len()));
    assert_eq!(sent(&operation, MODERN, ScriptCall::Digest), format!("*3\r\n$4\r\nMGET\r\n{nine}{ten}"));
    let get = "*2\r\n$3\r\nGET\r\n";
    assert_eq!(sent(&operation, PLAIN, ScriptCall::Digest), format!("{get}{nine}{get}{ten}"));
    assert_eq!((replies(&operation, MODERN), replies(&operation, PLAIN)), (1, 2));
}

#[test]
fn permits_are_parsed_from_mget_and_get_replies() {
    let bulk = |text: &'static str| Answer::Bulk(Bytes::from_static(text.as_bytes()));
    let holders = || PermitsVote::Holders(vec![Some(Bytes::from_static(b"T0")), None]);
    for (dialect, answers, vote) in [
        (MODERN, vec![Answer::Array(vec![bulk("T0"), Answer::Null])], holders()),
        (PLAIN, vec![bulk("T0"), Answer::Null], holders()),
        (PLAIN, vec![bulk("T0"), error("LOADING")], PermitsVote::Unknown),
        (MODERN, vec![Answer::Array(vec![bulk("T0")])], PermitsVote::Unknown),
        (MODERN, vec![error("LOADING")], PermitsVote::Unknown),
    ] {
        let (votes, ticket) = recorder();
        assert_eq!(answered(&mut inspect_permits(0..2, ticket), dialect, answers), Completion::Done);
        assert_eq!(recorded(&votes).0, vote);
    }
}

#[test]
fn oversized_mget_reply_falls_back_to_single_gets() {
    let (votes, ticket) = recorder();
    let mut operation = inspect_permits(0..2, ticket);
    assert_eq!(answered(&mut operation, MODERN, [Answer::Oversized]), Completion::SendSource);
    assert_eq!(replies(&operation, MODERN), 2);
    assert_eq!(answered(&mut operation, MODERN, [Answer::Oversized, Answer::Null]), Completion::Done);
    assert_eq!(recorded(&votes).0, PermitsVote::Holders(vec![Some(Bytes::new()), None]));
}

#[test]
fn release_refused_by_the_server_is_repeated() {
    for (answer, vote, repeats) in [
        (Answer::Integer(1), ReleaseVote::Deleted, false),
        (Answer::Integer(0), ReleaseVote::Lacking, false),
        (error("WRONGTYPE Operation against a key"), ReleaseVote::Lacking, false),
        (error("BUSY Redis is busy"), ReleaseVote::Unknown, true),
        (error("ERR unknown command 'DELEX'"), ReleaseVote::Unknown, true),
    ] {
        let (votes, ticket) = recorder();
        let mut operation = release(Some(ticket));
        let settled = answered(&mut operation, MODERN, [answer]);
        assert_eq!(matches!(settled, Completion::Repeat), repeats);
        assert_eq!(recorded(&votes).0, vote);
    }
    assert!(matches!(answered(&mut release(None), MODERN, [error("BUSY")]), Completion::Repeat));
}

#[test]
fn reply_after_time_out_changes_no_vote() {
    let (votes, ticket) = recorder();
    let mut operation = acquire(ticket);
    assert!(silent(&mut operation, NoVoteReason::ConnectionLost));
    assert!(!silent(&mut operation, NoVoteReason::ConnectionLost));
    assert_eq!(recorded(&votes), (AcquireVote::Silent, Some(NoVoteReason::ConnectionLost)));
    assert!(
        matches!(answered(&mut operation, MODERN, [Answer::Null]), Completion::Done),
        "the attempt was won all the same"
    );

    let mut operation = acquire(Ticket::new(Arc::new(Closed), NodeId::new(0).expect("the first")));
    assert!(silent(&mut operation, NoVoteReason::ConnectionLost));
    assert!(matches!(answered(&mut operation, MODERN, [Answer::Null]), Completion::LateGrant));
}

/// A test double for the receiver of the primaries' votes, which records the remaining TTLs that they report for the
/// current holder's lock.
#[derive(Default)]
struct Reported(Mutex<Vec<Option<Duration>>>);

impl Ballot<AcquireVote> for Reported {
    fn may_send(&self, _node: NodeId) -> bool {
        true
    }

    fn cast(&self, _node: NodeId, _vote: AcquireVote, _trouble: Option<NoVoteReason>) {}

    fn report_ttl(&self, _node: NodeId, left: Option<Duration>) {
        self.0.lock().push(left);
    }
}

#[test]
fn queue_head_also_asks_for_the_remaining_ttl() {
    let reported = Arc::new(Reported::default());
    let asks = || {
        let ticket =
            Ticket::new(Arc::clone(&reported) as Arc<dyn Ballot<AcquireVote>>, NodeId::new(0).expect("the first"));
        Operation::from(Acquire {
            resource: resource(),
            token: token("T1"),
            ttl: ttl(),
            raise: None,
            wants_ttl: true,
            ticket,
        })
    };
    for (dialect, count) in [(MODERN, 2), (PLAIN, 3)] {
        let operation = asks();
        assert!(sent(&operation, dialect, ScriptCall::Digest).ends_with("*2\r\n$4\r\nPTTL\r\n$5\r\np:job\r\n"));
        assert_eq!(replies(&operation, dialect), count);
    }
    let held = || Answer::Bulk(Bytes::from_static(b"x"));
    answered(&mut asks(), MODERN, [held(), Answer::Integer(250)]);
    answered(&mut asks(), PLAIN, [Answer::Null, held(), Answer::Integer(0)]);
    answered(&mut asks(), MODERN, [held(), Answer::Integer(-1)]);
    answered(&mut asks(), MODERN, [held(), Answer::Integer(-2)]);
    answered(&mut asks(), MODERN, [error("BUSY"), error("BUSY")]);
    let millis = |millis| Some(Duration::from_millis(millis));
    assert_eq!(*reported.0.lock(), [millis(250), millis(0), None, millis(0), None]);
}

#[test]
fn notice_is_published_after_its_release() {
    let notice = || Bytes::from_static(b"1 released 00000000000000ab job");
    let publish =
        "*3\r\n$7\r\nPUBLISH\r\n$24\r\np:redlock-proxy:released\r\n$31\r\n1 released 00000000000000ab job\r\n";
    let until = Moment::from_micros(9);
    let released = |ticket| {
        Operation::from(Release {
            successor: None,
            tombstone: None,
            resource: resource(),
            token: token("T1"),
            until,
            notice: Some(notice()[..].into()),
            ticket,
        })
    };
    let silent = sent(&release(None), VALKEY, ScriptCall::Digest);
    assert_eq!(sent(&released(None), VALKEY, ScriptCall::Digest), format!("{silent}{publish}"));
    assert_eq!(replies(&released(None), VALKEY), 2);
    let (votes, ticket) = recorder();
    let heard_by = Answer::Integer(3);
    answered(&mut released(Some(ticket)), VALKEY, [Answer::Integer(1), heard_by]);
    assert_eq!(recorded(&votes), (ReleaseVote::Deleted, None));

    let mut announcement = Operation::from(Announce { resource: resource(), notice: notice() });
    assert_eq!(sent(&announcement, MODERN, ScriptCall::Digest), publish);
    assert!(matches!(answered(&mut announcement, MODERN, [error("NOPERM")]), Completion::Done));
}

#[test]
fn follow_up_needs_no_cached_script_and_is_never_resent() {
    let successor = Some(Box::new(Successor { token: token("T2"), ttl: Some(ttl()) }));
    let until = Moment::from_micros(9);
    let mut follow_up = Operation::from(Release {
        resource: resource(),
        token: token("T1"),
        until,
        notice: None,
        successor,
        tombstone: None,
        ticket: None,
    });
    assert!(sent(&follow_up, MODERN, ScriptCall::Digest).contains("\r\nEVAL\r\n"));
    assert!(matches!(answered(&mut follow_up, MODERN, [error("BUSY")]), Completion::Done));
}
