mod server_runs;

use bytes::Bytes;

use super::*;

#[test]
fn time_reply_is_read_from_bulks_and_integers_only() {
    let bulk = |digits: &'static str| Answer::Bulk(Bytes::from_static(digits.as_bytes()));
    let array = |parts: &[&Answer]| Answer::Array(parts.iter().map(|part| (*part).clone()).collect());
    let (seconds, micros) = (bulk("1763765000"), bulk("123456"));
    assert_eq!(unix_micros(&array(&[&seconds, &micros])), Some(1_763_765_000_123_456));
    let dragonfly = array(&[&Answer::Integer(1_763_765_000), &Answer::Integer(123_000)]);
    assert_eq!(unix_micros(&dragonfly), Some(1_763_765_000_123_000));
    for no_time in [
        array(&[]),
        array(&[&seconds]),
        array(&[&seconds, &micros, &micros]),
        array(&[&bulk("-1"), &micros]),
        array(&[&bulk("soon"), &micros]),
        array(&[&Answer::Null, &micros]),
        array(&[&bulk("9223372036854775807"), &micros]),
        Answer::Integer(1_763_765_000),
        Answer::Error(Bytes::from_static(b"ERR")),
    ] {
        assert_eq!(unix_micros(&no_time), None, "{no_time:?}");
    }
}
