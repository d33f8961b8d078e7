//! Tests of the encoding and replies of fencing counter raises, both after an acquire or take-over and on their own.

use std::time::Duration;

use super::*;
use crate::lock::{FenceNumber, RaiseVote, RecordCheck};
use crate::primary::scripts::RAISE;

const RETENTION: Duration = Duration::from_hours(7 * 24);

/// Whether raising the fencing counter is followed by a `GET` of the lock's key.
#[derive(Clone, Copy, PartialEq)]
enum ReadBack {
    Get,
    Skip,
}

fn raise(read_back: ReadBack, ticket: Ticket<RaiseVote>) -> CounterRaise {
    let number = FenceNumber::new(1_763_765_000_123_456).expect("in range");
    CounterRaise { number, retention: RETENTION, reads_record: read_back == ReadBack::Get, ticket }
}

fn fenced_acquire(read_back: ReadBack, raises: Ticket<RaiseVote>, ticket: Ticket<AcquireVote>) -> Operation {
    let raise = Some(Box::new(raise(read_back, raises)));
    Acquire { resource: resource(), token: token("T1"), ttl: ttl(), raise, wants_ttl: false, ticket }.into()
}

fn fenced_take_over(raises: Ticket<RaiseVote>, ticket: Ticket<TakeOverVote>) -> Operation {
    let (found, raise) = (Bytes::from_static(b"T0"), Some(Box::new(raise(ReadBack::Get, raises))));
    TakeOver { resource: resource(), found: found[..].into(), token: token("T1"), ttl: ttl(), raise, ticket }.into()
}

fn raise_alone(ticket: Ticket<RaiseVote>) -> Operation {
    Raise { resource: resource(), token: token("T1"), raise: Box::new(raise(ReadBack::Get, ticket)) }.into()
}

/// Returns the RESP request that raising a fencing counter is expected to send. The counter's key consists of the
/// configured prefix, the prefix of fencing counters, and the lock's name.
fn raise_sent(call: ScriptCall) -> String {
    let (command, script) = match call {
        ScriptCall::Digest => ("EVALSHA", RAISE.digest()),
        ScriptCall::Source => ("EVAL", RAISE.source()),
    };
    format!(
        "*6\r\n${}\r\n{command}\r\n${}\r\n{script}\r\n$1\r\n1\r\n$25\r\np:redlock-proxy:fence:job\r\n\
         $16\r\n1763765000123456\r\n$9\r\n604800000\r\n",
        command.len(),
        script.len()
    )
}

const GET: &str = "*2\r\n$3\r\nGET\r\n$5\r\np:job\r\n";

fn bulk(bytes: &'static [u8]) -> Answer {
    Answer::Bulk(Bytes::from_static(bytes))
}

fn forgotten() -> Answer {
    error("NOSCRIPT No matching script. Please use EVAL.")
}

#[test]
fn raise_directly_follows_its_acquire_or_take_over() {
    let plain = |dialect| sent(&acquire(recorder().1), dialect, ScriptCall::Digest);
    for dialect in [MODERN, PLAIN] {
        let without_get = fenced_acquire(ReadBack::Skip, recorder().1, recorder().1);
        let expected = plain(dialect) + &raise_sent(ScriptCall::Digest);
        assert_eq!(sent(&without_get, dialect, ScriptCall::Digest), expected);
        let with_get = fenced_acquire(ReadBack::Get, recorder().1, recorder().1);
        assert_eq!(sent(&with_get, dialect, ScriptCall::Digest), expected + GET);
        let set = replies(&acquire(recorder().1), dialect);
        assert_eq!((replies(&without_get, dialect), replies(&with_get, dialect)), (set + 1, set + 2));
    }
    for call in [ScriptCall::Digest, ScriptCall::Source] {
        let fenced = fenced_take_over(recorder().1, recorder().1);
        assert_eq!(sent(&fenced, MODERN, call), sent(&take_over(recorder().1), MODERN, call) + &raise_sent(call) + GET);
        assert_eq!(replies(&fenced, MODERN), 3);
    }
}

#[test]
fn standalone_raise_is_followed_by_a_get() {
    for call in [ScriptCall::Digest, ScriptCall::Source] {
        assert_eq!(sent(&raise_alone(recorder().1), PLAIN, call), raise_sent(call) + GET);
    }
    assert_eq!(replies(&raise_alone(recorder().1), MODERN), 2);
}

#[test]
fn lock_without_fence_sends_no_raise() {
    for operation in [acquire(recorder().1), take_over(recorder().1), extend(recorder().1), release(None)] {
        assert!(!sent(&operation, PLAIN, ScriptCall::Digest).contains("fence"));
    }
}

#[test]
fn raise_vote_has_the_old_counter_and_record_ownership() {
    let before = |number| RaiseVote::Raised(FenceNumber::new(number), RecordCheck::Kept);
    for (counter, get_reply, vote) in [
        (Answer::Null, bulk(b"T1"), RaiseVote::Raised(None, RecordCheck::Kept)),
        (bulk(b"1763765000123455"), bulk(b"T1"), before(1_763_765_000_123_455)),
        (bulk(b"9007199254740991"), bulk(b"T1"), before(9_007_199_254_740_991)),
        (Answer::Null, bulk(b"T2"), RaiseVote::Raised(None, RecordCheck::Lost)),
        (Answer::Null, Answer::Null, RaiseVote::Raised(None, RecordCheck::Lost)),
        (Answer::Null, error("WRONGTYPE Operation against a key"), RaiseVote::Raised(None, RecordCheck::Lost)),
    ] {
        let (votes, ticket) = recorder();
        let settled = answered(&mut raise_alone(ticket), MODERN, [counter.clone(), get_reply.clone()]);
        assert!(matches!(settled, Completion::Done));
        assert_eq!(recorded(&votes), (vote, None));

        let (raises, votes) = (recorder(), recorder());
        let mut operation = fenced_acquire(ReadBack::Get, raises.1, votes.1);
        assert!(matches!(
            answered(&mut operation, MODERN, [Answer::Null, counter.clone(), get_reply.clone()]),
            Completion::Done
        ));
        assert_eq!((recorded(&raises.0), recorded(&votes.0)), ((vote, None), (AcquireVote::Granted, None)));

        let (raises, votes) = (recorder(), recorder());
        let mut operation = fenced_take_over(raises.1, votes.1);
        assert!(matches!(answered(&mut operation, MODERN, [Answer::Integer(1), counter, get_reply]), Completion::Done));
        assert_eq!((recorded(&raises.0), recorded(&votes.0)), ((vote, None), (TakeOverVote::TakenOver, None)));
    }
}

#[test]
fn raise_without_an_owner_needs_no_get() {
    for (dialect, answers) in [
        (MODERN, vec![Answer::Null, Answer::Null]),
        (PLAIN, vec![Answer::Status(Bytes::from_static(b"OK")), bulk(b"T1"), Answer::Null]),
    ] {
        let (raises, votes) = (recorder(), recorder());
        let mut operation = fenced_acquire(ReadBack::Skip, raises.1, votes.1);
        assert!(matches!(answered(&mut operation, dialect, answers), Completion::Done));
        let expected = ((RaiseVote::Raised(None, RecordCheck::Kept), None), (AcquireVote::Granted, None));
        assert_eq!((recorded(&raises.0), recorded(&votes.0)), expected);
    }
}

#[test]
fn invalid_fence_counter_is_no_vote() {
    let oversized = Answer::Bulk(vec![b'9'; 40].into());
    let no_number = "a fencing counter that is no number below 2^53";
    for (answer, text) in [
        (bulk(b"soon"), no_number),
        (bulk(b"-1"), no_number),
        (bulk(b"0"), no_number),
        (bulk(b"1.5"), no_number),
        (bulk(b"9007199254740992"), no_number),
        (oversized, no_number),
        (Answer::Integer(7), "an answer of an unexpected type"),
        (error("OOM command not allowed"), "out of memory"),
        (error("ERR Error running script (call to f_1): @user_script:1: attempt to compare nil"), ""),
    ] {
        let (votes, ticket) = recorder();
        let mut operation = raise_alone(ticket);
        assert!(matches!(answered(&mut operation, MODERN, [answer.clone(), bulk(b"T1")]), Completion::Done));
        let (vote, reason) = recorded(&votes);
        assert_eq!(vote, RaiseVote::Silent);
        assert!(reason.is_some_and(|reason| reason.to_string().contains(text)));

        // The failed raise does not affect the vote of the acquire before it.
        let (raises, votes) = (recorder(), recorder());
        let mut operation = fenced_acquire(ReadBack::Skip, raises.1, votes.1);
        assert!(matches!(answered(&mut operation, MODERN, [Answer::Null, answer]), Completion::Done));
        assert_eq!((recorded(&raises.0).0, recorded(&votes.0).0), (RaiseVote::Silent, AcquireVote::Granted));
    }
}

#[test]
fn noscript_for_a_single_raise_sends_the_source() {
    let (votes, ticket) = recorder();
    let mut operation = raise_alone(ticket);
    assert!(matches!(answered(&mut operation, MODERN, [forgotten(), bulk(b"T1")]), Completion::SendSource));
    assert!(matches!(answered(&mut operation, MODERN, [Answer::Null, bulk(b"T1")]), Completion::Done));
    assert_eq!(recorded(&votes), (RaiseVote::Raised(None, RecordCheck::Kept), None));
}

#[test]
fn noscript_for_a_raise_does_not_resend_the_set_before_it() {
    let (raises, votes) = (recorder(), recorder());
    let mut operation = fenced_acquire(ReadBack::Skip, raises.1, votes.1);
    assert!(matches!(answered(&mut operation, MODERN, [Answer::Null, forgotten()]), Completion::Done));
    assert_eq!((recorded(&raises.0).0, recorded(&votes.0).0), (RaiseVote::Silent, AcquireVote::Granted));
}

#[test]
fn noscript_for_a_take_over_resends_its_raise_too() {
    let (raises, votes) = (recorder(), recorder());
    let mut operation = fenced_take_over(raises.1, votes.1);
    let answers = [forgotten(), forgotten(), bulk(b"T0")];
    assert!(matches!(answered(&mut operation, MODERN, answers), Completion::SendSource));
    let answers = [Answer::Integer(1), Answer::Null, bulk(b"T1")];
    assert!(matches!(answered(&mut operation, MODERN, answers), Completion::Done));
    let expected = ((RaiseVote::Raised(None, RecordCheck::Kept), None), (TakeOverVote::TakenOver, None));
    assert_eq!((recorded(&raises.0), recorded(&votes.0)), expected);
}

#[test]
fn cancelled_acquire_cancels_its_raise_too() {
    for (is_silent, raise_vote, vote) in
        [(true, RaiseVote::Silent, AcquireVote::Silent), (false, RaiseVote::Unsent, AcquireVote::Unsent)]
    {
        let (raises, votes, alone) = (recorder(), recorder(), recorder());
        let mut operation = fenced_acquire(ReadBack::Get, raises.1, votes.1);
        let mut raise = raise_alone(alone.1);
        for operation in [&mut operation, &mut raise] {
            if is_silent {
                assert!(silent(operation, NoVoteReason::ConnectionLost));
            } else {
                operation.exchange_mut().cancel(Cancelled::Unsent, NoVoteReason::ConnectionLost);
            }
        }
        let reason = || Some(NoVoteReason::ConnectionLost);
        assert_eq!((recorded(&raises.0), recorded(&votes.0)), ((raise_vote, reason()), (vote, reason())));
        assert_eq!(recorded(&alone.0), (raise_vote, reason()));
        // Replies that arrive after the cancellation change nothing.
        answered(&mut operation, MODERN, [Answer::Null, Answer::Null, bulk(b"T1")]);
        answered(&mut raise, MODERN, [Answer::Null, bulk(b"T1")]);
        assert!(raises.0.0.lock().is_none());
        assert!(alone.0.0.lock().is_none());
    }
}
