//! What the user wrote, before anybody asks whether it makes sense: a small tree of values.
//!
//! The YAML parser is named here and nowhere else. It reports where a syntax error is, but not where a value came from
//! that parses and turns out to be wrong. Positions are therefore looked up when they are needed: the text is read
//! again by a visitor that raises an error on reaching the wanted path, and the parser says where that happened.
//! That is exact for block and flow style alike, and costs nothing while all is well.

use std::fmt;

use serde::de::{DeserializeSeed, EnumAccess, Error, IgnoredAny, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, de};
use serde_yaml::Deserializer;

/// A value as it was written.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Raw {
    /// `null`, `~`, or nothing behind the colon.
    Nothing,
    /// `true` or `false`.
    Boolean(bool),
    /// A whole number.
    Integer(i128),
    /// Any other number.
    Number(f64),
    /// Text, quoted or not.
    Text(String),
    /// Text from a variable or a flag, which stands for whatever the key wants. `quotable` is how an error may quote
    /// it: what came out of a `${VAR}` may be a secret, and only the way it was written is shown.
    Loose { text: String, quotable: String },
    /// A list.
    List(Vec<Raw>),
    /// Keys and values in their order, the same key twice included.
    Map(Vec<(String, Raw)>),
    /// A value with a `!tag` of its own.
    Tagged,
    /// A value that has been found wrong and reported already.
    Refused,
}

impl Raw {
    /// Text from a variable or a flag.
    pub(super) fn loose(text: impl Into<String>) -> Self {
        let text = text.into();
        Self::Loose { quotable: text.clone(), text }
    }

    /// What an error calls it: the kind, not the value.
    pub(super) fn describe(&self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Boolean(_) => "a boolean",
            Self::Integer(_) => "an integer",
            Self::Number(_) => "a fraction",
            Self::Text(_) | Self::Loose { .. } => "text",
            Self::List(_) => "a list",
            Self::Map(_) => "a mapping",
            Self::Tagged => "a value with a tag",
            Self::Refused => "refused",
        }
    }
}

/// A step from the root of a document to a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PathStep {
    /// Into a mapping, to the n-th entry of that name (from 0: more than one is a mistake that has a place).
    Key(String, usize),
    /// Into a list, to the n-th entry (from 0).
    Item(usize),
}

/// Why a text is not a YAML document: the line, where the parser knows it, and the reason.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SyntaxError {
    pub(super) line: Option<usize>,
    pub(super) reason: String,
}

/// Reads a YAML document.
pub(super) fn parse(text: &str) -> Result<Raw, SyntaxError> {
    Raw::deserialize(Deserializer::from_str(text)).map_err(|error| {
        let mut reason = error.to_string();
        // The only messages of the parser that quote a value, as for `!!int Xy7k2`.
        if reason.contains("invalid value: ") || reason.contains("invalid type: byte") {
            "a value does not fit its tag".clone_into(&mut reason);
        }
        SyntaxError { line: error.location().map(|location| location.line()), reason }
    })
}

/// The line, from 1, on which the value at `path` stands, or its nearest parent that exists.
pub(super) fn line(text: &str, path: &[PathStep]) -> Option<usize> {
    locate(text, path).map(|location| location.line())
}

/// The source text from the start of the value at `path`, with its anchor, tag and comment. That of a key's value ends before the
/// next line that is not indented below the key.
pub(super) fn spelling<'a>(text: &'a str, path: &[PathStep]) -> Option<&'a str> {
    let location = locate(text, path)?;
    let rest = text.get(location.index()..)?;
    let Some(PathStep::Key(name, _)) = path.last() else { return Some(rest) };
    // The location is the key's. Where the key is not there it is a parent's.
    let (_, value) = rest.split_once(':').filter(|(key, _)| key.contains(name.as_str()))?;
    let is_below = |line: &str| line.trim().is_empty() || line.len() - line.trim_start().len() >= location.column();
    let mut lines = value.split_inclusive('\n');
    let first = lines.next().unwrap_or_default().len();
    value.get(..first + lines.take_while(|line| is_below(line)).map(str::len).sum::<usize>())
}

fn locate(text: &str, path: &[PathStep]) -> Option<serde_yaml::Location> {
    match (Locate { path }).deserialize(Deserializer::from_str(text)) {
        Ok(never) => match never {},
        Err(found) => found.location(),
    }
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: de::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RawVisitor)
    }
}

struct RawVisitor;

impl<'de> Visitor<'de> for RawVisitor {
    type Value = Raw;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<Raw, E> {
        Ok(Raw::Nothing)
    }

    fn visit_none<E>(self) -> Result<Raw, E> {
        Ok(Raw::Nothing)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Raw, E> {
        Ok(Raw::Boolean(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Raw, E> {
        Ok(Raw::Integer(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Raw, E> {
        Ok(Raw::Integer(value.into()))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Raw, E> {
        Ok(Raw::Integer(value))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Raw, E> {
        // Far above every range; that it is too large is all that matters.
        Ok(Raw::Integer(i128::try_from(value).unwrap_or(i128::MAX)))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Raw, E> {
        Ok(Raw::Number(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Raw, E> {
        Ok(Raw::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Raw, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = sequence.next_element()? {
            items.push(item);
        }
        Ok(Raw::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Raw, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key_seed(KeySeed { stop_at: None })? {
            entries.push((key, map.next_value()?));
        }
        Ok(Raw::Map(entries))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Raw, A::Error> {
        let (_, value) = tagged.variant::<IgnoredAny>()?;
        value.newtype_variant::<IgnoredAny>()?;
        Ok(Raw::Tagged)
    }
}

/// There is no value of this type: looking up a position always ends in the error that carries it.
enum Never {}

/// What is raised where the path ends. Nobody sees it.
fn here<E: Error>() -> E {
    E::custom("here")
}

#[derive(Clone, Copy)]
struct Locate<'a> {
    path: &'a [PathStep],
}

impl<'de> DeserializeSeed<'de> for Locate<'_> {
    type Value = Never;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<Never, D::Error> {
        deserializer.deserialize_any(self)
    }
}

// Whatever is not visited here is an error of the wrong type, and its position the one that is looked for.
impl<'de> Visitor<'de> for Locate<'_> {
    type Value = Never;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a position")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Never, A::Error> {
        if let Some((PathStep::Item(index), rest)) = self.path.split_first() {
            for _ in 0..*index {
                sequence.next_element::<IgnoredAny>()?;
            }
            if let Some(never) = sequence.next_element_seed(Locate { path: rest })? {
                return Ok(never);
            }
        }
        Err(here())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Never, A::Error> {
        let Some((PathStep::Key(name, occurrence), rest)) = self.path.split_first() else { return Err(here()) };
        let mut earlier = 0;
        let wanted = |earlier| (earlier == *occurrence).then_some(name.as_str());
        // The key itself is the place when the path ends here: its value may begin on a later line.
        while let Some(key) = map.next_key_seed(KeySeed { stop_at: wanted(earlier).filter(|_| rest.is_empty()) })? {
            if key != *name {
                map.next_value::<IgnoredAny>()?;
            } else if earlier == *occurrence {
                return map.next_value_seed(Locate { path: rest });
            } else {
                earlier += 1;
                map.next_value::<IgnoredAny>()?;
            }
        }
        Err(here())
    }
}

/// Reads a mapping's key as it is written, and raises the error when it is the one to stop at.
struct KeySeed<'a> {
    stop_at: Option<&'a str>,
}

impl<'de> DeserializeSeed<'de> for KeySeed<'_> {
    type Value = String;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for KeySeed<'_> {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<String, E> {
        if self.stop_at == Some(key) { Err(here()) } else { Ok(key.to_owned()) }
    }
}

// Text files as editors, spreadsheets and shells save them: UTF-8 or UTF-16, with a byte-order mark or without.

/// The text of a file; else the line where it stops being text, if that is known, and what would be right.
pub(super) fn decode(bytes: Vec<u8>) -> Result<String, (Option<usize>, String)> {
    match bytes.as_slice() {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err((None, "is UTF-32; save it as UTF-8".to_owned())),
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        // Without a mark: a file begins with a letter or a sign of ASCII, half of which is zero in UTF-16.
        [1..=0x7f, 0, ..] => utf16(&bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => utf16(&bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] => utf8(text.to_vec()),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String, (Option<usize>, String)> {
    String::from_utf8(bytes).map_err(|error| {
        let before = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
        let line = before.filter(|&&byte| byte == b'\n').count() + 1;
        (Some(line), "is not UTF-8, perhaps an older encoding; save it as UTF-8".to_owned())
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, (Option<usize>, String)> {
    let (units, rest) = bytes.as_chunks::<2>();
    let text = if rest.is_empty() {
        String::from_utf16(&units.iter().copied().map(unit).collect::<Vec<_>>()).ok()
    } else {
        None
    };
    text.ok_or_else(|| (None, "looks like UTF-16 and is cut off or damaged; save it as UTF-8".to_owned()))
}

/// The first character that looks like a space and is none to YAML: its line, and its name. `tabs`: also a tab by which a
/// line is indented, which YAML allows in some places.
pub(super) fn odd_space(text: &str, tabs: bool) -> Option<(usize, &'static str)> {
    let name = |c: char| match c {
        '\u{a0}' => Some("a no-break space (U+00A0)"),
        '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => Some("a wide or narrow space of typography"),
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => Some("an invisible character"),
        _ => None,
    };
    text.lines().enumerate().find_map(|(index, line)| {
        let (code, _) = line.split_once(" #").unwrap_or((line, ""));
        let is_comment = line.trim_start().starts_with('#');
        let indented = code.chars().take_while(|c| c.is_whitespace()).any(|c| c == '\t');
        let found = if tabs && indented { Some("a tab") } else { code.chars().find_map(name) };
        found.filter(|_| !is_comment).map(|name| (index + 1, name))
    })
}

/// Control and format characters, and every space but the ordinary one.
pub(super) fn is_invisible(c: char) -> bool {
    c.is_control()
        || (c.is_whitespace() && c != ' ')
        || matches!(c, '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
        || matches!(c, '\u{2060}'..='\u{206f}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{e0000}'..='\u{e0fff}')
}

// `${NAME}` in the configuration file: a value from the environment, so that a secret need not stand in the file.

/// Replaces `${NAME}` and `${NAME:-default}` by what `lookup` gives, and `$$` by `$`.
///
/// `None` when there is no `$` in the text. As in a shell, the default also stands in for an empty variable.
///
/// # Errors
///
/// A sentence about the first thing that is wrong; it quotes names of variables, never their values.
pub(super) fn substitute(
    text: &str,
    lookup: impl Fn(&str) -> Result<Option<String>, String>,
) -> Result<Option<String>, String> {
    let Some((before, mut rest)) = text.split_once('$') else { return Ok(None) };
    let mut result = before.to_owned();
    loop {
        if let Some(after) = rest.strip_prefix('$') {
            result.push('$');
            rest = after;
        } else if let Some((inside, after)) = rest.strip_prefix('{').and_then(|after| after.split_once('}')) {
            result.push_str(&value(inside, &lookup)?);
            rest = after;
        } else {
            return Err(
                "a `$` that begins neither `${NAME}` nor `${NAME:-default}`; write `$$` for a dollar".to_owned()
            );
        }
        let Some((before, after)) = rest.split_once('$') else { break };
        result.push_str(before);
        rest = after;
    }
    result.push_str(rest);
    Ok(Some(result))
}

/// The value of what stands between the braces.
fn value(inside: &str, lookup: impl Fn(&str) -> Result<Option<String>, String>) -> Result<String, String> {
    let (name, default) = match inside.split_once(":-") {
        Some((name, default)) => (name, Some(default)),
        None => (inside, None),
    };
    let fits = |(index, c): (usize, char)| c == '_' || c.is_ascii_alphabetic() || (index > 0 && c.is_ascii_digit());
    if name.is_empty() || !name.chars().enumerate().all(fits) {
        return Err(
            "a `${…}` that names no variable; write `${NAME}`, `${NAME:-default}`, or `$$` for a dollar".to_owned()
        );
    }
    match (lookup(name)?, default) {
        (Some(value), None) => Ok(value),
        (Some(value), Some(_)) if !value.is_empty() => Ok(value),
        (_, Some(default)) => Ok(default.to_owned()),
        (None, None) => Err(format!("the variable {name} is not set; set it, or write `${{{name}:-default}}`")),
    }
}

#[cfg(test)]
mod tests {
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
    fn a_document_is_read_as_it_is_written() {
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
    fn every_value_has_its_line_in_block_and_in_flow_style() {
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
    fn what_is_not_there_has_the_line_of_its_parent() {
        assert_eq!(line(TEXT, &[Key("listen", 0), Item(7)]), Some(3));
        assert_eq!(line(TEXT, &[Key("limits", 1), Key("none", 0)]), Some(14));
    }

    #[test]
    fn what_is_not_yaml_is_refused_with_its_line() {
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
        // Nested far too deep, and aliases that multiply: refused, not run out of stack or memory.
        assert!(parse(&"[".repeat(10_000)).is_err());
        let bomb: String = (0..20).fold("a0: &a0 [x, x, x, x, x, x, x, x]\n".to_owned(), |text, n| {
            text + &format!("a{}: &a{} [{}]\n", n + 1, n + 1, format!("*a{n}, ").repeat(8))
        });
        assert!(parse(&bomb).is_err());
    }
}

#[cfg(test)]
mod decode_tests {
    use super::*;

    #[test]
    fn a_file_is_read_in_the_encodings_that_editors_write() {
        let text = "attempts: 3 # süß\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let bytes = |order: fn(u16) -> [u8; 2]| units.iter().copied().flat_map(order).collect::<Vec<u8>>();
        let (little, big) = (bytes(u16::to_le_bytes), bytes(u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", little.as_slice()].concat(),
            [b"\xfe\xff", big.as_slice()].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(bytes.clone()).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
        let refused = |bytes: &[u8]| decode(bytes.to_vec()).expect_err("no text");
        assert_eq!(refused(b"a: 1\nb: caf\xe9\n").0, Some(2));
        assert!(refused(b"\xff\xfea\0b").1.contains("cut off"));
        assert!(refused(b"\xff\xfe\0\0a\0\0\0").1.contains("UTF-32"));
    }

    #[test]
    fn what_looks_like_a_space_and_is_none_is_named() {
        for (text, expected) in [
            ("a: 1\n\u{a0} b: 2\n", Some((2, "a no-break space (U+00A0)"))),
            ("a:\u{200b}1\n", Some((1, "an invisible character"))),
            ("a: 1 # n\u{a0}b\n  # \u{a0}\n", None),
            ("a:\n\tb: 2\n", Some((2, "a tab"))),
            ("a:\tb\n", None),
        ] {
            assert_eq!(odd_space(text, true), expected, "{text:?}");
        }
        assert_eq!(odd_space("{\n\ta: 2}\n", false), None);
    }
}

#[cfg(test)]
mod substitute_tests {
    use super::*;

    fn with_environment(text: &str) -> Result<Option<String>, String> {
        substitute(text, |name| match name {
            "SET" => Ok(Some("value".to_owned())),
            "EMPTY" => Ok(Some(String::new())),
            "TRICK" => Ok(Some("${SET}$$".to_owned())),
            "BINARY" => Err("not UTF-8".to_owned()),
            _ => Ok(None),
        })
    }

    #[test]
    fn a_variable_is_replaced_by_its_value_or_else_by_its_default() {
        for (text, expected) in [
            ("${SET}", "value"),
            ("a${SET}b${SET}c", "avaluebvaluec"),
            ("${SET:-other}", "value"),
            ("${UNSET:-other}", "other"),
            ("${UNSET:-}", ""),
            ("${EMPTY}", ""),
            ("${EMPTY:-other}", "other"),
            ("$$", "$"),
            ("$${SET}", "${SET}"),
            ("pa$$$$word", "pa$$word"),
            ("${UNSET:-a:-b}", "a:-b"),
            // What a variable holds is a value, not a template.
            ("${TRICK}", "${SET}$$"),
        ] {
            assert_eq!(with_environment(text), Ok(Some(expected.to_owned())), "{text}");
        }
        assert_eq!(with_environment("no dollar at all"), Ok(None));
    }

    #[test]
    fn what_cannot_be_replaced_is_refused_with_what_would_be_right() {
        for (text, expected) in [
            ("${UNSET}", "the variable UNSET is not set; set it, or write `${UNSET:-default}`"),
            ("$SET", "write `$$` for a dollar"),
            ("costs 5$", "write `$$` for a dollar"),
            ("${SET", "write `$$` for a dollar"),
            ("${}", "names no variable"),
            ("${1A}", "names no variable"),
            ("${A B}", "names no variable"),
            ("${:-x}", "names no variable"),
            ("${BINARY}", "not UTF-8"),
        ] {
            let error = with_environment(text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
