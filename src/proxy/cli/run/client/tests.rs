use super::*;

#[test]
fn errors_are_classified_as_transient_or_permanent() {
    for passing in [
        "NOQUORUM 1 of 3 primaries answered, 2 needed: a:1 connection refused",
        "ERR the proxy is shutting down",
        "ERR max number of waiters reached",
        "LOADING Redis is loading the dataset in memory",
    ] {
        assert_eq!(classify_error(passing), ErrorClass::Retry, "{passing}");
    }
    assert_eq!(
        classify_error("ERR timeout is out of range: at most 3600000 milliseconds"),
        ErrorClass::WaitAtMost(3_600_000)
    );
    let invalid = "ERR invalid expire time in 'rlock' command: 4 to 60000 milliseconds";
    assert_eq!(classify_error(invalid), ErrorClass::Invalid(invalid.to_owned()));
    assert!(matches!(classify_error("NOAUTH Authentication required."), ErrorClass::Fatal(_)));
    assert!(matches!(classify_error("ERR unknown command 'RLOCK', with args"), ErrorClass::Fatal(_)));
}

#[test]
fn grant_has_token_validity_and_optional_fence() {
    let sent_at = Moment::from_micros(7);
    let granted = |reply: &Answer| granted(reply, sent_at);
    let token = || Answer::Bulk("w:1f".into());
    let lock = |fence| Granted { token: "w:1f".to_owned(), sent_at, validity: Duration::from_millis(29_697), fence };
    assert_eq!(granted(&Answer::Array(vec![token(), Answer::Integer(29_697)])), Some(lock(None)));
    assert_eq!(
        granted(&Answer::Array(vec![token(), Answer::Integer(29_697), Answer::Integer(9)])),
        Some(lock(Some(9)))
    );
    for none in
        [Answer::Null, Answer::Array(vec![]), Answer::Array(vec![token(), Answer::Integer(-1)]), Answer::Integer(1)]
    {
        assert_eq!(granted(&none), None);
    }
}
