//! Redis glob-style patterns: `*`, `?`, `[a-z]`, `[^a-z]`, and backslash escapes.

mod set;

pub use self::set::PatternSet;

/// Whether the pattern matches all of `text`, ignoring ASCII case. Used for the names of settings and commands.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_folded(pattern, text, |byte| byte.to_ascii_lowercase())
}

/// Whether the pattern matches all of `text`, case-sensitively. Used for keys.
pub fn matches_key(pattern: &[u8], text: &[u8]) -> bool {
    matches_folded(pattern, text, |byte| byte)
}

/// Returns the only key that the pattern matches, if it has no wildcard.
pub fn literal(mut pattern: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::with_capacity(pattern.len());
    loop {
        match pattern {
            [] => return Some(key),
            [b'*' | b'?' | b'[', ..] => return None,
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                key.push(*byte);
                pattern = rest;
            }
        }
    }
}

/// Returns whether the glob `pattern` matches all of `text`, comparing bytes after mapping them through `fold`, such as
/// to lower case.
///
/// Takes at most O(pattern length × text length) time, because it backtracks only to the last star. That is sufficient:
/// whatever an earlier star could consume, the last one can consume as well.
fn matches_folded(pattern: &[u8], text: &[u8], fold: fn(u8) -> u8) -> bool {
    let mut pattern = pattern;
    let mut text = text;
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
            && let Some(after) = step(pattern, *byte, fold)
        {
            pattern = after;
            text = rest;
            continue;
        }
        let Some((after_star, [_, rest @ ..])) = retry else { return false };
        retry = Some((after_star, rest));
        pattern = after_star;
        text = rest;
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

/// Matches `byte` against a character class, given the pattern after the `[`. Returns whether it matches, and the
/// pattern after the class. An unclosed class extends to the end of the pattern.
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
                let first = fold(*first);
                let last = fold(*last);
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
mod tests;
