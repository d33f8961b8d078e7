use super::*;

const LIMITS: RequestLimits = RequestLimits { elements: 4, bulk_bytes: 8, request_bytes: 16, unauthenticated: false };

fn words(line: &'static [u8]) -> Result<Vec<Bytes>, ProtocolError> {
    split(&Bytes::from_static(line), &LIMITS)
}

#[test]
fn words_are_split_as_redis_splits_them() {
    let table: &[(&'static [u8], &[&[u8]])] = &[
        (b"", &[]),
        (b" \t\x0b\x0c\r ", &[]),
        (b"PING", &[b"PING"]),
        (b"  GET\t k  ", &[b"GET", b"k"]),
        (b"SET k \"\"", &[b"SET", b"k", b""]),
        (b"''", &[b""]),
        (b"\"a b\" 'c d'", &[b"a b", b"c d"]),
        (br#""\x00\xfF\n\r\t\b\a""#, &[b"\x00\xff\n\r\t\x08\x07"]),
        (br#""\"\\\q""#, &[b"\"\\q"]),
        (br#""\xg1""#, &[b"xg1"]),
        (br#""\x1""#, &[b"x1"]),
        (br"'\'\n\\ '", &[br"'\n\\ "]),
        (br"a\nb", &[br"a\nb"]),
        (b"foo\"bar\" x", &[b"foobar", b"x"]),
        (b"a'b c'", &[b"ab c"]),
        (b"a\"b\"\x0bc", &[b"ab", b"c"]),
        (b"a\x0bb", &[b"a\x0bb"]),
        (b"a\0b", &[b"a\0b"]),
        (b"\xff\xfe", &[b"\xff\xfe"]),
    ];
    for (line, expected) in table {
        assert_eq!(
            words(line).as_deref(),
            Ok(&*expected.iter().map(|word| Bytes::from_static(word)).collect::<Vec<_>>()),
            "{}",
            line.escape_ascii()
        );
    }
}

#[test]
fn unbalanced_quotes_are_refused() {
    for line in [&b"\""[..], b"'", b"\"a", b"'a\"", br#""a\""#, br#""\"#, b"\"a\"b", b"'a'b", b"\"a\"\"b\"", b"x 'y"] {
        assert_eq!(words(line), Err(ProtocolError::UnbalancedQuotes), "{}", line.escape_ascii());
    }
}

#[test]
fn limits_apply_to_inline_arguments() {
    assert_eq!(words(b"a b c d").map(|words| words.len()), Ok(4));
    assert_eq!(words(b"a b c d e"), Err(ProtocolError::MultibulkLength));
    assert_eq!(words(b"12345678 1234567 1").map(|words| words.len()), Ok(3));
    assert_eq!(words(b"123456789"), Err(ProtocolError::BulkLength));
    assert_eq!(words(b"12345678 12345678 1"), Err(ProtocolError::BulkLength));
    let unauthenticated_limits = RequestLimits { unauthenticated: true, ..LIMITS };
    let split = |line| split(&Bytes::from_static(line), &unauthenticated_limits);
    assert_eq!(split(b"a b c d e"), Err(ProtocolError::UnauthenticatedMultibulkLength));
    assert_eq!(split(b"'123456789'"), Err(ProtocolError::UnauthenticatedBulkLength));
}

#[test]
fn unquoted_words_are_slices_of_the_line() {
    let line = Bytes::from(b"GET key".to_vec());
    let words = split(&line, &LIMITS).expect("two words");
    assert_eq!(words[1].as_ptr(), line[4..].as_ptr());
}
