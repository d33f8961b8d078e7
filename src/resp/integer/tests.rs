use proptest::prelude::*;

use super::*;

fn written(value: i64) -> String {
    let mut out = BytesMut::new();
    write_line(b':', value, &mut out);
    let out = out.split_to(out.len() - 2).split_off(1);
    String::from_utf8(out.to_vec()).expect("digits are ASCII")
}

#[test]
fn counts_are_written_in_decimal() {
    for count in (0..300).chain([86_400_000, u64::MAX]) {
        let mut out = BytesMut::new();
        write_header(b'$', count, &mut out);
        assert_eq!(out, format!("${count}\r\n"));
    }
}

#[test]
fn only_the_canonical_form_of_a_number_parses() {
    for (text, value) in [
        ("0", Some(0)),
        ("7", Some(7)),
        ("-1", Some(-1)),
        ("10", Some(10)),
        ("9223372036854775807", Some(i64::MAX)),
        ("-9223372036854775808", Some(i64::MIN)),
        ("9223372036854775808", None),
        ("-9223372036854775809", None),
        ("92233720368547758070", None),
        ("", None),
        ("-", None),
        ("-0", None),
        ("+1", None),
        ("01", None),
        ("00", None),
        ("-01", None),
        (" 1", None),
        ("1 ", None),
        ("1\r", None),
        ("1\0", None),
        ("--1", None),
        ("1x", None),
        ("0x1", None),
        ("1.0", None),
    ] {
        assert_eq!(parse_integer(text.as_bytes()), value, "{text:?}");
    }
}

proptest! {
    #[test]
    fn integers_round_trip(value: i64) {
        prop_assert_eq!(written(value), value.to_string());
        prop_assert_eq!(parse_integer(written(value).as_bytes()), Some(value));
    }

    #[test]
    fn only_canonical_text_is_read(text in "[-+ 0-9]{0,22}") {
        let canonical = text.parse::<i64>().ok().filter(|value| value.to_string() == text);
        prop_assert_eq!(parse_integer(text.as_bytes()), canonical);
    }

    #[test]
    fn short_header_agrees_with_parse_integer(text in "[$*]?[-0-9]{0,12}[\r]?[\n0-9]{0,2}") {
        if let Some((number, taken)) = short_header(b'$', text.as_bytes()) {
            prop_assert_eq!(text.find('\r'), Some(taken - 1));
            prop_assert_eq!(parse_integer(&text.as_bytes()[1..taken - 1]), Some(number));
        }
    }

    #[test]
    fn numbers_of_up_to_nine_digits_make_short_headers(number in 0..1_000_000_000_i64, is_small: bool) {
        let number = if is_small { number % 100 } else { number };
        let header = format!("${number}\r");
        prop_assert_eq!(short_header(b'$', header.as_bytes()), Some((number, header.len())));
        prop_assert_eq!(short_header(b'*', header.as_bytes()), None);
        prop_assert_eq!(short_header(b'$', &header.as_bytes()[..header.len() - 1]), None);
    }
}

#[test]
fn extreme_values_are_written_correctly() {
    for value in [i64::MIN, i64::MIN + 1, -1, 0, 1, 9, 10, i64::MAX - 1, i64::MAX] {
        assert_eq!(written(value), value.to_string());
    }
}
