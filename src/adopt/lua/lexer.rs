//! Splits a script into lexemes.

use bytes::Bytes;

use super::not_lua;
use super::value::{LuaValue, number_in};

#[derive(Clone)]
pub(super) enum Lexeme {
    /// The token is a Lua keyword, operator or punctuation mark: one of [`KEYWORDS`] or [`SIGNS`].
    Fixed(&'static str),
    Name(Bytes),
    Constant(LuaValue),
}

const KEYWORDS: [&str; 18] = [
    "and", "break", "do", "else", "elseif", "end", "for", "function", "if", "in", "local", "not", "or", "repeat",
    "return", "then", "until", "while",
];

/// Lua's operators and punctuation. Longer ones, such as `==`, come before their prefixes, such as `=`, so the first
/// match is the longest.
const SIGNS: [&str; 27] = [
    "...", "..", "//", "==", "~=", "<=", ">=", "(", ")", "[", "]", "{", "}", ",", ".", ";", ":", "=", "<", ">", "+",
    "-", "*", "/", "%", "^", "#",
];

/// Returns the lexemes of a script, each with the line on which it ends.
pub(super) fn lexemes(text: &Bytes) -> Result<Vec<(Lexeme, usize)>, String> {
    let mut rest = text.get(shebang(text).map_or(0, <[u8]>::len)..).unwrap_or_default();
    let mut line = 1;
    let mut all = Vec::new();
    while !rest.is_empty() {
        let (lexeme, length) = lexeme(text, rest).ok_or_else(|| not_lua(line))?;
        let (read, behind) = rest.split_at_checked(length).ok_or_else(|| not_lua(line))?;
        line += read.split(|byte| *byte == b'\n').count() - 1;
        all.extend(lexeme.map(|lexeme| (lexeme, line)));
        rest = behind;
    }
    Ok(all)
}

/// Returns the script's first line, without the line feed, if it begins with `#!`.
pub(super) fn shebang(text: &[u8]) -> Option<&[u8]> {
    text.split(|byte| *byte == b'\n').next().filter(|line| line.starts_with(b"#!"))
}

/// Returns the first lexeme of `rest`, a suffix of `text`, and its length. The lexeme is `None` for whitespace or a
/// comment.
fn lexeme(text: &Bytes, rest: &[u8]) -> Option<(Option<Lexeme>, usize)> {
    let span = |from, fits: fn(&u8) -> bool| from + rest.iter().skip(from).take_while(|byte| fits(byte)).count();
    let constant = |value, length| Some((Some(Lexeme::Constant(value)), length));
    match rest {
        [blank, ..] if blank.is_ascii_whitespace() => Some((None, span(0, u8::is_ascii_whitespace))),
        [b'-', b'-', comment @ ..] if bracket_level(comment).is_some() => Some((None, 2 + bracketed(comment)?.1)),
        [b'-', b'-', ..] => Some((None, span(0, |byte| !b"\r\n".contains(byte)))),
        [b'[', ..] if bracket_level(rest).is_some() => {
            // Lua would normalize line endings that contain `\r`, so they are not supported.
            let (inner, length) = bracketed(rest).filter(|(inner, _)| !inner.contains(&b'\r'))?;
            constant(LuaValue::Text(text.slice_ref(inner.strip_prefix(b"\n").unwrap_or(inner))), length)
        }
        [quote @ (b'"' | b'\''), inner @ ..] => {
            let (text, behind) = quoted(*quote, inner)?;
            constant(LuaValue::Text(text.into()), rest.len() - behind.len())
        }
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let digits = span(0, |byte| byte.is_ascii_digit() || *byte == b'.');
            let sign = if matches!(rest.get(digits..)?, [b'e' | b'E', b'+' | b'-', ..]) { 2 } else { 0 };
            let length = span(digits + sign, |byte| byte.is_ascii_alphanumeric() || *byte == b'_');
            constant(LuaValue::Number(number_in(rest.get(..length)?)?), length)
        }
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            let name = rest.get(..span(0, |byte| byte.is_ascii_alphanumeric() || *byte == b'_'))?;
            let lexeme = match (name, KEYWORDS.iter().find(|keyword| keyword.as_bytes() == name)) {
                (b"nil", _) => Lexeme::Constant(LuaValue::Nil),
                (b"true" | b"false", _) => Lexeme::Constant(LuaValue::Boolean(name == b"true")),
                (_, Some(keyword)) => Lexeme::Fixed(keyword),
                (_, None) => Lexeme::Name(text.slice_ref(name)),
            };
            Some((Some(lexeme), name.len()))
        }
        _ => SIGNS
            .iter()
            .find(|sign| rest.starts_with(sign.as_bytes()))
            .map(|sign| (Some(Lexeme::Fixed(sign)), sign.len())),
    }
}

/// Returns the number of `=` signs in the opening long bracket (`[==[`) at the start of `text`.
fn bracket_level(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    (text.get(level + 1) == Some(&b'[')).then_some(level)
}

/// Returns the text between `[==[` and `]==]`, and the length including the brackets.
fn bracketed(text: &[u8]) -> Option<(&[u8], usize)> {
    let end = [b"]", &*b"=".repeat(bracket_level(text)?), b"]"].concat();
    let inner = text.get(end.len()..)?;
    let length = inner.windows(end.len()).position(|window| window == end)?;
    Some((inner.get(..length)?, length + 2 * end.len()))
}

/// Parses a Lua string literal; `rest` starts after its opening `quote`. Returns the unescaped content and the input
/// after the closing quote, or `None` if the literal is malformed.
fn quoted(quote: u8, mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut text = Vec::new();
    loop {
        let (byte, length) = match rest {
            [] | [b'\r' | b'\n', ..] | [b'\\', b'\r', ..] => return None,
            [end, behind @ ..] if *end == quote => return Some((text, behind)),
            [b'\\', b'0'..=b'9', ..] => {
                let digits = rest.iter().skip(1).take(3).take_while(|byte| byte.is_ascii_digit()).count();
                (str::from_utf8(rest.get(1..=digits)?).ok()?.parse().ok()?, 1 + digits)
            }
            [b'\\', letter, ..] => {
                let control = b"abtnvfr".iter().zip(7..).find(|(name, _)| *name == letter);
                (control.map_or(*letter, |(_, byte)| byte), 2)
            }
            [byte, ..] => (*byte, 1),
        };
        text.push(byte);
        rest = rest.get(length..)?;
    }
}
