//! Tests of the operations on shared locks: which script each calls, and which votes its replies produce.

use super::*;
use crate::lock::ReadersVote;
use crate::primary::scripts;

fn shared_token() -> Token {
    Token::sign_shared(None, [0xab; 20])
}

fn shared_acquire(ticket: Ticket<AcquireVote>) -> Acquire {
    Acquire { resource: resource(), token: shared_token(), ttl: ttl(), raise: None, wants_ttl: false, ticket }
}

fn join(ticket: Ticket<AcquireVote>) -> Operation {
    shared_acquire(ticket).into()
}

fn join_reading_ttl(ticket: Ticket<AcquireVote>) -> Operation {
    Acquire { wants_ttl: true, ..shared_acquire(ticket) }.into()
}

#[test]
fn shared_token_uses_the_shared_lock_scripts() {
    let (until, token) = (Moment::from_micros(9), shared_token());
    let release = Release {
        resource: resource(),
        token: token.clone(),
        until,
        notice: None,
        successor: None,
        tombstone: None,
        ticket: None,
    };
    let extend = Operation::from(Extend { resource: resource(), token, ttl: ttl(), ticket: recorder().1 });
    let release = release.pending_release().expect("a release is kept for a retry").into_operation();
    for dialect in [MODERN, VALKEY, PLAIN] {
        for (operation, script) in [
            (&join(recorder().1), &scripts::SHARED_TAKE),
            (&extend, &scripts::SHARED_EXTEND),
            (&release, &scripts::SHARED_RELEASE),
        ] {
            let sent = sent(operation, dialect, ScriptCall::Digest);
            assert!(
                sent.contains(&format!("EVALSHA\r\n$40\r\n{}\r\n$1\r\n1\r\n$5\r\np:job\r\n", script.digest())),
                "{sent}"
            );
            assert_eq!(replies(operation, dialect), 1);
        }
        assert_eq!(replies(&join_reading_ttl(recorder().1), dialect), 2);
    }
}

#[test]
fn shared_acquire_reply_is_a_grant_a_holder_or_an_error() {
    let value = Bytes::from_static(b"x");
    for (answer, vote) in [
        (Answer::Integer(1), AcquireVote::Granted),
        (Answer::Bulk(value.clone()), AcquireVote::Held(Holder::Value(value))),
        (Answer::Bulk(vec![0; HOLDER_BYTES + 1].into()), AcquireVote::Held(Holder::Unknown)),
        (error("WRONGTYPE Operation against a key"), AcquireVote::Held(Holder::Shared)),
        (error("OOM command not allowed"), AcquireVote::Silent),
        (Answer::Null, AcquireVote::Silent),
    ] {
        for dialect in [MODERN, PLAIN] {
            let (votes, ticket) = recorder();
            assert!(matches!(answered(&mut join(ticket), dialect, [answer.clone()]), Completion::Done));
            assert_eq!(recorded(&votes).0, vote);
        }
    }
}

#[test]
fn noscript_resends_a_shared_acquire_unless_withdrawn() {
    let missing = || error("NOSCRIPT No matching script.");
    let (_votes, ticket) = recorder();
    assert_eq!(answered(&mut join(ticket), MODERN, [missing()]), Completion::SendSource);
    let ballot: Arc<dyn Ballot<AcquireVote>> = Arc::new(Closed);
    let ticket = Ticket::new(ballot, NodeId::new(0).expect("the first"));
    assert_eq!(answered(&mut join(ticket), MODERN, [missing()]), Completion::Done);
}

#[test]
fn permission_error_names_the_shared_lock_commands() {
    let (votes, ticket) = recorder();
    let refusal = error("ERR The user executing the script can't run this command or subcommand");
    answered(&mut join(ticket), MODERN, [refusal]);
    let (_, reason) = recorded(&votes);
    assert!(reason.expect("no vote").to_string().contains("'zadd'"));
}

#[test]
fn readers_are_counted_and_named() {
    let bulk = |text: &'static str| Answer::Bulk(Bytes::from_static(text.as_bytes()));
    let reader = |name: &'static str, ms| (Bytes::from_static(name.as_bytes()), Duration::from_millis(ms));
    let named = vec![Answer::Integer(3), bulk("a"), Answer::Integer(5), bulk("b"), Answer::Integer(7)];
    for (answer, vote) in [
        (Answer::Array(named), ReadersVote::Readers(3, vec![reader("a", 5), reader("b", 7)])),
        (Answer::Array(vec![Answer::Integer(0)]), ReadersVote::Readers(0, Vec::new())),
        (error("WRONGTYPE Operation against a key"), ReadersVote::Foreign),
        (Answer::Array(vec![Answer::Integer(-1)]), ReadersVote::Foreign),
        (Answer::Array(vec![Answer::Integer(1), bulk("a")]), ReadersVote::Unknown),
        (Answer::Array(Vec::new()), ReadersVote::Unknown),
        (error("LOADING"), ReadersVote::Unknown),
    ] {
        let (votes, ticket) = recorder();
        let mut operation = InspectReaders { resource: resource(), skipped: 0, ticket }.into();
        assert!(matches!(answered(&mut operation, MODERN, [answer]), Completion::Done));
        assert_eq!(recorded(&votes).0, vote);
    }
}
