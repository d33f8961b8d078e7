//! Unvalidated configuration input: file decoding, YAML parsing into a small value tree, and `${NAME}` substitution.
//!
//! This is the only file that uses the YAML parser. The parser reports the position of syntax errors, but not of values
//! that parse and later fail validation. Positions are therefore looked up on demand: the text is parsed again with a
//! visitor that fails at the wanted path, and the parser reports where that error occurred. This is exact for both
//! block and flow style, and costs nothing unless a position is needed.

use std::fmt;

use serde::de::{DeserializeSeed, EnumAccess, Error, IgnoredAny, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, de};
use serde_yaml::Deserializer;

/// An unvalidated configuration value.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Raw {
    /// The YAML value is null: `null`, `~`, or nothing after the colon.
    Nothing,
    /// `true` or `false`.
    Boolean(bool),
    /// An integer.
    Integer(i128),
    /// The YAML value is a floating-point number.
    Number(f64),
    /// The YAML value is a string, quoted or not.
    Text(String),
    /// Untyped text from a variable or a flag, to be converted to the key's type. `quotable` is the form that errors
    /// may show: the text before substitution, since the value of a `${VAR}` may be a secret.
    Loose { text: String, quotable: String },
    /// A list.
    List(Vec<Raw>),
    /// A mapping's entries in source order, including duplicate keys.
    Map(Vec<(String, Raw)>),
    /// A value with a custom `!tag`.
    Tagged,
    /// A placeholder for an invalid configuration value whose error has already been recorded, so that it is not
    /// reported twice.
    Refused,
}

impl Raw {
    /// Wraps untyped text from an environment variable or a flag, which is converted to the setting's type later.
    pub(super) fn loose(text: impl Into<String>) -> Self {
        let text = text.into();
        Self::Loose { quotable: text.clone(), text }
    }

    /// Describes the value's type for an error message, without revealing the value.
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

/// One step of the path from a document's root to a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PathStep {
    /// A step into a YAML mapping: the key, and which occurrence of that key, counted from 0. Duplicate keys are
    /// errors, but their lines must still be found.
    Key(String, usize),
    /// A step into a YAML list: the item's index, counted from 0.
    Item(usize),
}

/// A YAML syntax error, with its line if the parser reports one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SyntaxError {
    pub(super) line: Option<usize>,
    pub(super) reason: String,
}

/// Parses a YAML document.
pub(super) fn parse(text: &str) -> Result<Raw, SyntaxError> {
    Raw::deserialize(Deserializer::from_str(text)).map_err(|error| {
        let mut reason = error.to_string();
        // These are the only parser errors that quote a value, which may be a secret, as in `!!int Xy7k2`.
        if reason.contains("invalid value: ") || reason.contains("invalid type: byte") {
            "a value does not fit its tag".clone_into(&mut reason);
        }
        SyntaxError { line: error.location().map(|location| location.line()), reason }
    })
}

/// Returns the 1-based line of the value at `path`, or of its nearest existing parent.
pub(super) fn line(text: &str, path: &[PathStep]) -> Option<usize> {
    locate(text, path).map(|location| location.line())
}

/// Returns how the value at `path` is written in the YAML document `text`: the source from the start of that value,
/// including its anchor, tag and comment. For the value of a mapping key, it ends before the next line that is not
/// indented more than the key.
pub(super) fn spelling<'a>(text: &'a str, path: &[PathStep]) -> Option<&'a str> {
    let location = locate(text, path)?;
    let rest = text.get(location.index()..)?;
    let Some(PathStep::Key(name, _)) = path.last() else { return Some(rest) };
    // `location` points at the key, or at a parent if the key does not exist.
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
        // Saturate: such a value is out of every key's range anyway.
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

/// The uninhabited success type of the deserializers that find a value's position in the YAML text. They fail on
/// purpose at that value, because the parser reports positions only in errors.
enum Never {}

/// Creates a deliberate error, to which the YAML parser attaches its current position. Its message is never shown.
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

// The default visitor methods fail with a type error, which carries the wanted position too.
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
        // If the path ends here, report the key's position: its value may begin on a later line.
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

/// Deserializes a mapping key as text. Fails on purpose if the key equals `stop_at`, so that the parser reports its
/// position.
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

/// Whether a tab in a line's indentation is reported when the configuration file is searched for whitespace that YAML
/// does not accept. It is optional because YAML allows such a tab in some places.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tabs {
    Allow,
    Report,
}

/// Finds the first character that looks like whitespace but is not whitespace to YAML, and returns its line and a
/// description.
pub(super) fn unusual_whitespace(text: &str, tabs: Tabs) -> Option<(usize, &'static str)> {
    let name = |c: char| match c {
        '\u{a0}' => Some("a no-break space (U+00A0)"),
        '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => Some("a typographic space"),
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => Some("an invisible character"),
        _ => None,
    };
    text.lines().enumerate().find_map(|(index, line)| {
        let (code, _) = line.split_once(" #").unwrap_or((line, ""));
        let is_comment = line.trim_start().starts_with('#');
        let indented = code.chars().take_while(|c| c.is_whitespace()).any(|c| c == '\t');
        let found = if tabs == Tabs::Report && indented { Some("a tab") } else { code.chars().find_map(name) };
        found.filter(|_| !is_comment).map(|name| (index + 1, name))
    })
}

/// Replaces `${NAME}` and `${NAME:-default}` with the result of `lookup`, and `$$` with `$`. This lets the
/// configuration file take secrets from the environment.
///
/// Returns `None` if `text` contains no `$`. As in a shell, the default also applies if the variable is empty.
///
/// # Errors
///
/// Returns a message about the first problem. It may quote variable names, but never their values.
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

/// Evaluates one `${…}` substitution in the configuration file. `inside` is the `NAME` or `NAME:-default` between the
/// braces, and `lookup` reads an environment variable.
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
mod tests;
