use proptest::prelude::*;
use redlock_core::lock::{Drift, Moment};

use super::*;
use crate::command::tests_support::{limits, words};

fn parse(line: &str) -> Result<Rextend, CommandError> {
    Rextend::parse(&words(line), &limits())
}

#[test]
fn leftmost_error_is_reported() {
    assert_eq!(parse("redlock-proxy:  x"), Err(CommandError::KeyReserved));
    assert_eq!(parse("job  x"), Err(CommandError::Token));
    assert_eq!(parse("job t x"), Err(CommandError::Integer));
    let range = CommandError::TtlTooLong { command: "rextend", smallest_ms: 4, largest_ms: 60_000 };
    assert_eq!(parse("job t 60001"), Err(range));
    assert_eq!(parse("job t"), Err(CommandError::Arity("rextend")));
    assert_eq!(parse("job t 1000 x"), Err(CommandError::Arity("rextend")));
}

#[test]
fn within_takes_up_to_31_days() {
    let within = |value| parse(&format!("job t 1000 WiThIn{value}")).map(|command| command.within);
    let longest = Duration::from_hours(31 * 24);
    assert_eq!(within(" 2678400000"), Ok(Some(longest)));
    assert_eq!(within(" 0"), Ok(None));
    assert_eq!(within(" 2678400001"), Err(CommandError::TimeoutRange(longest)));
    assert_eq!(within(" -1"), Err(CommandError::TimeoutNegative));
    assert_eq!(within(" soon"), Err(CommandError::Timeout));
    assert_eq!(within(""), Err(CommandError::Syntax));
}

#[test]
fn wait_is_a_timeout_and_excludes_within() {
    let times = |options| parse(&format!("job t 5000 {options}")).map(|command| (command.within, command.wait));
    let second = Some(Duration::from_secs(1));
    for options in ["wait 1000", "WAIT 1000 SESSION", "SESSION NOTIFY WAIT 1000", "WITHIN 0 WAIT 1000"] {
        assert_eq!(times(options), Ok((None, second)), "{options}");
    }
    assert_eq!(times("WAIT 0"), Ok((None, None)));
    for options in ["WAIT 1 WITHIN 1", "WITHIN 1 WAIT 1", "WITHIN 1 SESSION WAIT 1"] {
        assert_eq!(times(options), Err(CommandError::WithinWait), "{options}");
    }
    assert_eq!(times("WAIT 86400001"), Err(CommandError::TimeoutRange(limits().max_wait)));
    assert_eq!(times("WAIT -1"), Err(CommandError::TimeoutNegative));
    assert_eq!(times("WAIT"), Err(CommandError::Syntax));
}

#[test]
fn reply_is_the_validity_or_null_if_the_lock_is_lost() {
    let now = Moment::from_micros(5);
    let ttl = Ttl::from_millis(4).expect("in range");
    let validity = Validity::at(now, now, ttl, Drift::from_parts_per_million(10_000)).expect("time is left");
    assert_eq!(Rextend::extended(validity), Reply::Integer(1));
    assert_eq!(Rextend::lost(), Reply::Null);
}

proptest! {
    #[test]
    fn formatted_values_round_trip(
        key in prop::collection::vec(any::<u8>(), 0..100),
        token in prop::collection::vec(any::<u8>(), 1..=256),
        ttl in 4_u64..=60_000,
    ) {
        let arguments = [key.clone().into(), token.clone().into(), ttl.to_string().into()];
        let command = Rextend::parse(&arguments, &limits()).expect("valid");
        prop_assert_eq!(command.resource.as_bytes(), key);
        prop_assert_eq!(command.token.as_bytes(), token);
        prop_assert_eq!(command.ttl.as_millis(), ttl);
    }
}
