use proptest::prelude::*;

use super::*;
use crate::command::tests_support::{limits, words};

#[test]
fn integers_have_one_form() {
    for text in ["", "-", "+1", " 1", "1 ", "01", "-0", "-01", "00", "1.0", "1e3", "0x1", "9223372036854775808", "٣"] {
        assert_eq!(integer(text.as_bytes()), None, "{text:?}");
    }
    assert_eq!(integer(b"0"), Some(0));
    assert_eq!(integer(b"-9223372036854775808"), Some(i64::MIN));
    assert_eq!(integer(b"9223372036854775807"), Some(i64::MAX));
    assert_eq!(integer(b"1\xff"), None);
}

#[test]
fn ttl_must_be_an_integer_in_range() {
    let ttl = |word: &str| ArgumentCursor::new("rlock", &words(word)).ttl(&limits()).map(Ttl::as_millis);
    for word in ["", "x", "4.0", "04", "+4", "18446744073709551616"] {
        assert_eq!(ttl(word), Err(CommandError::Integer), "{word:?}");
    }
    let range = CommandError::TtlRange { command: "rlock", smallest_ms: 4, largest_ms: 60_000 };
    for word in ["-1", "0", "3", "-9223372036854775808"] {
        assert_eq!(ttl(word), Err(range.clone()), "{word}");
    }
    let too_long = CommandError::TtlTooLong { command: "rlock", smallest_ms: 4, largest_ms: 60_000 };
    for word in ["60001", "86400001", "9223372036854775807"] {
        assert_eq!(ttl(word), Err(too_long.clone()), "{word}");
    }
    assert_eq!((ttl("4"), ttl("60000")), (Ok(4), Ok(60_000)));
}

proptest! {
    #[test]
    fn formatted_integers_round_trip(number: i64) {
        prop_assert_eq!(integer(number.to_string().as_bytes()), Some(number));
    }

    #[test]
    fn only_canonical_integers_are_parsed(text in "[-+ 0-9]{0,21}") {
        if let Some(number) = integer(text.as_bytes()) {
            prop_assert_eq!(number.to_string(), text);
        }
    }
}
