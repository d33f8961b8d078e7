use proptest::prelude::*;

use super::*;

#[test]
fn patterns_match_as_in_redis() {
    let yes = [
        ("*", ""),
        ("*", "abc"),
        ("", ""),
        ("a*c", "abbc"),
        ("a*c", "ac"),
        ("?b?", "abc"),
        ("[a-c]x", "bx"),
        ("[c-a]x", "bx"),
        ("[^a-c]x", "dx"),
        ("[abc", "b"),
        ("\\*", "*"),
        ("a\\", "a\\"),
        ("SAVE", "save"),
        ("[A-C]", "b"),
        ("*a*a*", "banana"),
        ("[\\]]", "]"),
        ("**", "x"),
        ("proto-*-len", "proto-max-bulk-len"),
        ("*ab", "aab"),
        ("*a*ab", "aaab"),
    ];
    for (pattern, text) in yes {
        assert!(matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
    }
    let no = [
        ("", "a"),
        ("a", ""),
        ("?", ""),
        ("a*c", "abcd"),
        ("[^a-c]x", "bx"),
        ("\\*", "x"),
        ("[]", "a"),
        ("[a-c", ""),
        ("*b", "abc"),
        ("abc", "ab"),
    ];
    for (pattern, text) in no {
        assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
    }
}

#[test]
fn keys_are_matched_case_sensitively() {
    for (pattern, key, matches) in
        [("lock:*", "lock:a", true), ("lock:*", "Lock:a", false), ("[a-c]", "B", false), ("[A-C]", "B", true)]
    {
        assert_eq!(matches_key(pattern.as_bytes(), key.as_bytes()), matches, "{pattern} {key}");
    }
}

#[test]
fn many_stars_do_not_take_exponential_time() {
    let pattern = "a*".repeat(5_000) + "b";
    assert!(!matches(pattern.as_bytes(), "a".repeat(10_000).as_bytes()));
}

proptest! {
    #[test]
    fn no_pattern_panics_and_every_star_may_be_empty(pattern in prop::collection::vec(prop::sample::select(b"ab*?[]^-\\".to_vec()), 0..12), text in "[ab]{0,6}") {
        let matched = matches(&pattern, text.as_bytes());
        let literal = pattern.iter().all(|byte| b"ab".contains(byte));
        prop_assert!(!literal || matched == (pattern == text.as_bytes()));
        let starred = [b"*", pattern.as_slice()].concat();
        prop_assert!(!matched || matches(&starred, text.as_bytes()));
    }

    #[test]
    fn a_literal_pattern_matches_only_its_key(pattern in r"[ab\\]{0,3}[*?\[\]]?", text in r"[ab*\]\\]{0,2}") {
        if let Some(key) = literal(pattern.as_bytes()) {
            prop_assert!(matches_key(pattern.as_bytes(), &key));
            prop_assert_eq!(matches_key(pattern.as_bytes(), text.as_bytes()), key == text.as_bytes());
        }
    }

    #[test]
    fn stars_match_like_a_naive_recursive_matcher(pattern in "[ab*]{0,8}", text in "[ab]{0,8}") {
        fn plain(pattern: &[u8], text: &[u8]) -> bool {
            match (pattern, text) {
                ([], text) => text.is_empty(),
                ([b'*', rest @ ..], text) => (0..=text.len()).any(|taken| plain(rest, &text[taken..])),
                ([first, rest @ ..], [byte, after @ ..]) => first == byte && plain(rest, after),
                _ => false,
            }
        }
        prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), plain(pattern.as_bytes(), text.as_bytes()));
    }
}

proptest! {
    #[test]
    fn a_set_finds_the_patterns_that_match_alone(
        patterns in prop::collection::vec(r"[ab*?\[\]\\^-]{0,5}|[ab]{0,3}[*?]{0,2}[ab]{0,3}", 0..12),
        keys in prop::collection::vec(r"[abA*\]\\]{0,4}|[ab]{0,6}", 20),
    ) {
        let set: PatternSet = patterns.iter().collect();
        for key in keys.iter().map(String::as_bytes) {
            let expected: Vec<_> = (0..patterns.len()).filter(|at| matches_key(patterns[*at].as_bytes(), key)).collect();
            let mut found: Vec<_> = set.matching(key).collect();
            found.sort_unstable();
            prop_assert_eq!((set.matches(key), set.first_match(key)), (!found.is_empty(), found.first().copied()));
            prop_assert_eq!(found, expected);
        }
    }
}
