use super::*;

#[test]
fn whitespace_lookalikes_are_identified() {
    for (text, expected) in [
        ("a: 1\n\u{a0} b: 2\n", Some((2, "a no-break space (U+00A0)"))),
        ("a:\u{200b}1\n", Some((1, "an invisible character"))),
        ("a: 1 # n\u{a0}b\n  # \u{a0}\n", None),
        ("a:\n\tb: 2\n", Some((2, "a tab"))),
        ("a:\tb\n", None),
    ] {
        assert_eq!(unusual_whitespace(text, Tabs::Report), expected, "{text:?}");
    }
    assert_eq!(unusual_whitespace("{\n\ta: 2}\n", Tabs::Allow), None);
}
