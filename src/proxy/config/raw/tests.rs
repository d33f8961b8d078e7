mod decode;
mod substitute;

use super::PathStep::Item;
use super::*;

#[expect(non_snake_case, reason = "reads as the variant that it makes")]
fn Key(name: &str, occurrence: usize) -> PathStep {
    PathStep::Key(name.to_owned(), occurrence)
}

const TEXT: &str = "\
# a comment
listen:
  - a
  - b

limits: { connections: 1,
  key_bytes: 2 }
primaries:
  - address: x
    user: y
  -
    address: z
limits:
  connections: 3
1: one
";

#[test]
fn parse_preserves_types_order_and_duplicates() {
    let list = |items: &[&str]| Raw::List(items.iter().map(|&item| Raw::Text(item.to_owned())).collect());
    let map = |entries: Vec<(&str, Raw)>| Raw::Map(entries.into_iter().map(|(k, v)| (k.to_owned(), v)).collect());
    assert_eq!(
        parse("a: [x, '1']\nb:\n  c: ~\nb: 1.5"),
        Ok(map(vec![("a", list(&["x", "1"])), ("b", map(vec![("c", Raw::Nothing)])), ("b", Raw::Number(1.5)),]))
    );
    assert_eq!(
        parse("a: -7\nb: 340282366920938463463374607431768211455\nc: true\nd: !x 1"),
        Ok(map(vec![
            ("a", Raw::Integer(-7)),
            ("b", Raw::Integer(i128::MAX)),
            ("c", Raw::Boolean(true)),
            ("d", Raw::Tagged),
        ]))
    );
    assert_eq!(parse(""), Ok(Raw::Nothing));
    assert_eq!(parse("# nothing but this\n"), Ok(Raw::Nothing));
}

#[test]
fn lines_are_found_in_block_and_flow_style() {
    for (path, expected) in [
        (vec![Key("listen", 0)], 2),
        (vec![Key("listen", 0), Item(0)], 3),
        (vec![Key("listen", 0), Item(1)], 4),
        (vec![Key("limits", 0)], 6),
        (vec![Key("limits", 0), Key("connections", 0)], 6),
        (vec![Key("limits", 0), Key("key_bytes", 0)], 7),
        (vec![Key("primaries", 0), Item(0)], 9),
        (vec![Key("primaries", 0), Item(0), Key("user", 0)], 10),
        (vec![Key("primaries", 0), Item(1), Key("address", 0)], 12),
        (vec![Key("limits", 1)], 13),
        (vec![Key("limits", 1), Key("connections", 0)], 14),
        (vec![Key("1", 0)], 15),
    ] {
        assert_eq!(line(TEXT, &path), Some(expected), "{path:?}");
    }
}

#[test]
fn missing_value_has_the_line_of_its_parent() {
    assert_eq!(line(TEXT, &[Key("listen", 0), Item(7)]), Some(3));
    assert_eq!(line(TEXT, &[Key("limits", 1), Key("none", 0)]), Some(14));
}

#[test]
fn invalid_yaml_is_rejected_with_its_line() {
    for (text, expected_line, expected_reason) in [
        ("a: 1\n\tb: 2\n", Some(2), "tab character"),
        ("a: [1\nb: 2\n", Some(2), "did not find expected"),
        ("a: 1\n---\nb: 2\n", None, "more than one document"),
        ("a: *nobody\n", Some(1), "unknown anchor"),
        ("? [a]\n: b\n", Some(1), "expected a key"),
    ] {
        let error = parse(text).expect_err(text);
        assert_eq!(error.line, expected_line, "{text:?}: {}", error.reason);
        assert!(error.reason.contains(expected_reason), "{text:?}: {}", error.reason);
    }
    // Excessive nesting and alias bombs must be rejected without exhausting the stack or memory.
    assert!(parse(&"[".repeat(10_000)).is_err());
    let bomb: String = (0..20).fold("a0: &a0 [x, x, x, x, x, x, x, x]\n".to_owned(), |text, n| {
        text + &format!("a{}: &a{} [{}]\n", n + 1, n + 1, format!("*a{n}, ").repeat(8))
    });
    assert!(parse(&bomb).is_err());
}
