use std::time::Duration;

use proptest::prelude::*;
use redlock_core::lock::{Drift, Moment, Owner, Permits};

use super::*;
use crate::command::Binding;
use crate::command::tests_support::{limits, words};

fn parse(line: &str) -> Result<Rlock, CommandError> {
    Rlock::parse(&words(line), &limits())
}

fn owner(name: &'static str) -> Owner {
    Owner::new(Bytes::from_static(name.as_bytes())).expect("a valid owner")
}

#[test]
fn key_and_ttl_are_enough() {
    let command = parse("job 30000").expect("valid");
    assert_eq!(command.resource.as_bytes(), b"job");
    assert_eq!((command.ttl.as_millis(), command.options), (30_000, Options::default()));
}

#[test]
fn owner_name_may_equal_an_option_keyword() {
    assert_eq!(parse("job 4 owner OWNER").map(|command| command.options.owner), Ok(Some(owner("OWNER"))));
    assert_eq!(parse("job 4 OwNeR WAIT").map(|command| command.options.owner), Ok(Some(owner("WAIT"))));
}

#[test]
fn unknown_repeated_and_incomplete_options_are_syntax_errors() {
    for options in ["OWNER", "OWNER a OWNER b", "OWNER a OWNER", "OWNER a b", "NX", "", "OWNERS a"] {
        assert_eq!(parse(&format!("job 1000 {options}")), Err(CommandError::Syntax), "{options:?}");
    }
    let options = [
        "WAIT",
        "WAIT 1 WAIT 1",
        "FENCE FENCE",
        "SESSION SESSION",
        "NOTIFY",
        "FENCE NOTIFY",
        "SESSION FENCE NOTIFY",
        "SESSION NOTIFY NOTIFY",
        "SHARED SHARED",
        "OWNER me NEW",
        "PERMITS 2 NEW NEW",
    ];
    for options in options {
        assert_eq!(parse(&format!("job 1000 {options}")), Err(CommandError::Syntax), "{options}");
    }
}

#[test]
fn options_are_accepted_in_any_order_and_case() {
    let all = Options {
        owner: Some(owner("wait")),
        takes_over: false,
        wait: Duration::from_millis(5),
        kind: LockKind::Fenced,
        session: Some(Binding { notify: true }),
    };
    for options in [
        "OWNER wait WAIT 5 FENCE SESSION NOTIFY",
        "session Notify fence wait 5 owner wait",
        "Fence Session nOtIfY OWNER wait WAIT 5",
    ] {
        assert_eq!(parse(&format!("job 1000 {options}")).map(|command| command.options), Ok(all.clone()), "{options}");
    }
    let quiet = parse("job 1000 SESSION WAIT 0").expect("valid").options;
    assert_eq!((quiet.session, quiet.waits()), (Some(Binding { notify: false }), false));
}

#[test]
fn permits_are_a_number_in_range_and_exclude_a_fence() {
    let permits = |word: &str| parse(&format!("job 1000 permits {word}")).map(|command| command.options.kind.permits());
    assert_eq!((permits("1"), permits("1024")), (Ok(Permits::new(1)), Ok(Permits::new(1_024))));
    assert_eq!(
        (permits("0"), permits("1025"), permits("-1")),
        (Err(CommandError::Permits), Err(CommandError::Permits), Err(CommandError::Permits))
    );
    assert_eq!((permits("five"), permits("")), (Err(CommandError::Integer), Err(CommandError::Integer)));
    assert_eq!(parse("job 1000 PERMITS"), Err(CommandError::Syntax));
    assert_eq!(parse("job 1000 PERMITS 2 PERMITS 2"), Err(CommandError::Syntax));
    for both in ["FENCE PERMITS 2", "PERMITS 2 FENCE"] {
        assert_eq!(parse(&format!("job 1000 {both}")), Err(CommandError::FenceConflict("PERMITS")));
    }
}

#[test]
fn a_shared_lock_has_neither_a_fence_nor_permits() {
    let shared = parse("job 1000 owner me shared SESSION").expect("valid").options;
    assert!(shared.kind.is_shared() && shared.owner.is_some() && shared.session.is_some());
    assert_eq!(parse("job 1000 SHARED FENCE"), Err(CommandError::FenceConflict("SHARED")));
    assert_eq!(parse("job 1000 PERMITS 2 SHARED"), Err(CommandError::SharedPermits));
}

#[test]
fn malformed_negative_or_excessive_wait_is_rejected() {
    for word in ["", "x", "1.0", "01", "99999999999999999999"] {
        assert_eq!(parse(&format!("job 1000 WAIT {word}")), Err(CommandError::Timeout), "{word:?}");
    }
    assert_eq!(parse("job 1000 WAIT -1"), Err(CommandError::TimeoutNegative));
    let range = CommandError::TimeoutRange(Duration::from_secs(3_600));
    assert_eq!(parse("job 1000 WAIT 3600001"), Err(range));
    assert!(parse("job 1000 WAIT 3600000").is_ok());
}

#[test]
fn session_requires_a_ttl_long_enough_to_renew() {
    let range = CommandError::TtlRange { command: "rlock", smallest_ms: 100, largest_ms: 60_000 };
    assert_eq!(parse("job 99 SESSION"), Err(range));
    assert!(parse("job 100 SESSION").is_ok());
}

#[test]
fn loss_push_contains_the_key_and_the_token() {
    let command = parse("job 4").expect("valid");
    let mut out = BytesMut::new();
    Rlock::encode_loss(&command.resource, &Token::sign(None, [0; 20]), &mut out);
    let token = "0".repeat(40);
    let expected = format!(">3\r\n$10\r\nrlock-lost\r\n$3\r\njob\r\n$40\r\n{token}\r\n");
    assert_eq!(out, expected.as_bytes());
}

#[test]
fn leftmost_error_is_reported() {
    assert_eq!(parse("redlock-proxy:x nope NX"), Err(CommandError::KeyReserved));
    assert_eq!(parse(&format!("{} nope NX", "k".repeat(4_097))), Err(CommandError::KeyTooLong(4_096)));
    assert_eq!(parse("job nope NX"), Err(CommandError::Integer));
    let range = CommandError::TtlRange { command: "rlock", smallest_ms: 4, largest_ms: 60_000 };
    assert_eq!(parse("job 3 NX"), Err(range));
    assert_eq!(parse("job 4 OWNER  NX"), Err(CommandError::Owner));
    assert_eq!(parse("job 4 NX OWNER "), Err(CommandError::Syntax));
    assert_eq!(parse(&format!("job 4 OWNER {}", "o".repeat(201))), Err(CommandError::Owner));
    assert_eq!(parse("job"), Err(CommandError::Arity("rlock")));
}

#[test]
fn grant_has_token_and_validity_and_refusal_is_null() {
    let token = Token::sign(None, [0xab; 20]);
    let ttl = Ttl::from_millis(30_000).expect("in range");
    let now = Moment::from_micros(5);
    let validity = Validity::at(now, now, ttl, Drift::from_parts_per_million(10_000)).expect("time is left");
    for (fence, count, end) in [(None, 2, ""), (Some(1_700_000_000_000_000), 3, ":1700000000000000\r\n")] {
        let mut out = BytesMut::new();
        Rlock::granted(&token, validity, fence).encode(redlock_resp::Version::Resp2, &mut out);
        assert_eq!(out, format!("*{count}\r\n$40\r\n{}\r\n:29698\r\n{end}", "ab".repeat(20)));
    }
    assert_eq!(Rlock::refused(), Reply::NullArray);
}

proptest! {
    #[test]
    fn formatted_values_round_trip(
        key in prop::collection::vec(any::<u8>(), 0..100),
        ttl in 4_u64..=60_000,
        name in prop::option::of(prop::collection::vec(any::<u8>(), 1..=200)),
        word in "[oO][wW][nN][eE][rR]",
    ) {
        let mut arguments = vec![Bytes::from(key.clone()), Bytes::from(ttl.to_string())];
        if let Some(name) = &name {
            arguments.extend([Bytes::from(word), Bytes::from(name.clone())]);
        }
        let command = Rlock::parse(&arguments, &limits()).expect("valid");
        prop_assert_eq!(command.resource.as_bytes(), key);
        prop_assert_eq!(command.ttl.as_millis(), ttl);
        prop_assert_eq!(command.options.owner.map(|owner| owner.as_bytes().to_vec()), name);
    }

    #[test]
    fn arbitrary_arguments_yield_only_known_errors(
        arguments in prop::collection::vec(prop_oneof![
            prop::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from),
            "(?i)owner|wait|fence|shared|permits|session|notify|[0-9]{1,20}|-?[0-9]".prop_map(Bytes::from),
        ], 0..8),
    ) {
        use CommandError as E;
        match Rlock::parse(&arguments, &limits()) {
            Ok(_) => prop_assert!(arguments.len() >= 2),
            Err(E::Arity("rlock")) => prop_assert!(arguments.len() < 2),
            Err(
                E::Integer | E::TtlRange { .. } | E::TtlTooLong { .. } | E::Syntax | E::Owner | E::KeyReserved
                | E::Timeout | E::TimeoutNegative | E::TimeoutRange(_) | E::Permits | E::FenceConflict(_) | E::SharedPermits,
            ) => {}
            Err(error) => prop_assert!(false, "{error}"),
        }
    }
}
