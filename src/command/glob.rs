//! Redis glob-style patterns: `*`, `?`, `[a-z]`, `[^a-z]`, and backslash escapes.

/// Whether the pattern matches all of `text`, ignoring ASCII case. Used for the names of settings and commands.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_folded(pattern, text, |byte| byte.to_ascii_lowercase())
}

/// Whether the pattern matches all of `text`, case-sensitively. Used for keys.
pub fn matches_key(pattern: &[u8], text: &[u8]) -> bool {
    matches_folded(pattern, text, |byte| byte)
}

/// Matches after mapping each byte through `fold`.
///
/// Takes at most O(pattern length × text length) time, because it backtracks only to the last star. That is sufficient:
/// whatever an earlier star could consume, the last one can consume as well.
fn matches_folded(pattern: &[u8], text: &[u8], fold: fn(u8) -> u8) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    // The backtracking point: the pattern after the last star, and the text at which it was last tried.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            retry = Some((rest, text));
            pattern = rest;
            continue;
        }
        if pattern.is_empty() && text.is_empty() {
            return true;
        }
        if let [byte, rest @ ..] = text
            && let Some(behind) = step(pattern, *byte, fold)
        {
            (pattern, text) = (behind, rest);
            continue;
        }
        let Some((behind_star, [_, rest @ ..])) = retry else { return false };
        retry = Some((behind_star, rest));
        (pattern, text) = (behind_star, rest);
    }
}

/// Matches `byte` against the pattern's first element, which must not be a star. Returns the rest of the pattern, or
/// `None` on a mismatch or an empty pattern.
fn step(pattern: &[u8], byte: u8, fold: fn(u8) -> u8) -> Option<&[u8]> {
    let (matched, rest) = match pattern {
        [b'?', rest @ ..] => (true, rest),
        [b'[', rest @ ..] => class(rest, byte, fold),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (fold(*literal) == fold(byte), rest),
        [] => return None,
    };
    matched.then_some(rest)
}

/// Matches `byte` against a character class, given the pattern after the `[`. Returns the result and the pattern after
/// the class. An unclosed class extends to the end of the pattern.
fn class(class: &[u8], byte: u8, fold: fn(u8) -> u8) -> (bool, &[u8]) {
    let byte = fold(byte);
    let (negated, mut class) = match class {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut found = false;
    loop {
        class = match class {
            [] => return (found != negated, class),
            [b']', rest @ ..] => return (found != negated, rest),
            [b'\\', literal, rest @ ..] => {
                found |= fold(*literal) == byte;
                rest
            }
            [first, b'-', last, rest @ ..] => {
                let (first, last) = (fold(*first), fold(*last));
                found |= (first.min(last)..=first.max(last)).contains(&byte);
                rest
            }
            [literal, rest @ ..] => {
                found |= fold(*literal) == byte;
                rest
            }
        };
    }
}

#[cfg(test)]
mod tests {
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
        fn stars_match_like_a_naive_recursive_matcher(pattern in "[ab*]{0,8}", text in "[ab]{0,8}") {
            fn plain(pattern: &[u8], text: &[u8]) -> bool {
                match (pattern, text) {
                    ([], text) => text.is_empty(),
                    ([b'*', rest @ ..], text) => (0..=text.len()).any(|taken| plain(rest, &text[taken..])),
                    ([first, rest @ ..], [byte, behind @ ..]) => first == byte && plain(rest, behind),
                    _ => false,
                }
            }
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), plain(pattern.as_bytes(), text.as_bytes()));
        }
    }
}
