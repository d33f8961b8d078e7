//! What is wrong with a configuration, and where: a place, a key, a sentence.
//!
//! An operator should be able to mend everything in one go, so problems are collected and reported together,
//! one per line. A sentence says what was wrong and what would be right; it never quotes a value that may be a secret.

use std::fmt;
use std::sync::Arc;

use super::address::Secret;
use super::keys::{KEYS, Key, VARIABLE_PREFIX};
use super::raw::Raw;

/// Where a value came from, as errors, warnings and `check` name it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Location {
    /// A configuration file, and the line where that is known: `redlock.yaml:12`.
    File(Arc<str>, Option<usize>),
    /// An environment variable.
    Variable(String),
    /// A flag, with its dashes: `--primary`, `--set max_ttl_ms`.
    Flag(String),
    /// Nobody gave the value.
    Default,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(name, Some(line)) => write!(f, "{name}:{line}"),
            Self::File(name, None) => f.write_str(name),
            Self::Variable(name) | Self::Flag(name) => f.write_str(name),
            Self::Default => f.write_str("default"),
        }
    }
}

/// One thing to say about one key, shown as `place: key: text`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// Where to look.
    pub place: Location,
    /// Which key, as a path (`limits.connections`, `primaries[2]`); empty when it is about the whole source.
    pub key: String,
    /// What is the matter, and what would be right.
    pub text: String,
}

/// A finding that does not keep the proxy from starting.
pub type Warning = Finding;

impl Finding {
    pub(super) fn new(place: Location, key: impl Into<String>, text: impl Into<String>) -> Self {
        Self { place, key: one_line(&key.into()), text: one_line(&text.into()) }
    }
}

/// Without control characters: one finding is one line, whatever somebody has named a key or a file.
pub(super) fn one_line(text: &str) -> String {
    text.replace(char::is_control, "?")
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.place != Location::Default {
            write!(f, "{}: ", self.place)?;
        }
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.text)
    }
}

/// Everything that is wrong with a configuration: at least one finding; the file's first, from its top down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problems(Vec<Finding>);

impl Problems {
    /// `None` when nothing was found.
    pub(super) fn new(mut findings: Vec<Finding>) -> Option<Self> {
        // Stable and by place only: what is wrong with one line stays in the order in which it was found.
        findings.sort_by(|a, b| a.place.cmp(&b.place));
        if findings.is_empty() { None } else { Some(Self(findings)) }
    }

    /// The findings, in the order in which they are shown.
    pub fn findings(&self) -> &[Finding] {
        &self.0
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, finding) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            finding.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for Problems {}

// Names that nobody knows, and what was probably meant.

/// The name of a key with this `value`, as an error may show it. A password ends up in a key where the space after the colon is
/// missing, and where a comma splits it in `{password: ab,cd}`; such a key has no value.
pub(super) fn redact_key<'a>(name: &'a str, value: &Raw) -> &'a str {
    let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.') || !c.is_ascii());
    let is_known = matches!(name, "address" | "user" | "name" | "service") || nearest(name).is_some();
    if is_word && (is_known || *value != Raw::Nothing) { name } else { Secret::REDACTED }
}

/// What to say about a key that does not exist.
pub(super) fn unknown_key(name: &str) -> String {
    match nearest(name) {
        Some(key) => format!("is not a key; did you mean `{}`?", key.path),
        None => "is not a key; `redlock-proxy check --primary localhost:6379` shows all there are".to_owned(),
    }
}

/// What to say about a variable that begins like ours and is none.
pub(super) fn unknown_variable(name: &str) -> String {
    let rest = name.strip_prefix(VARIABLE_PREFIX).unwrap_or(name);
    // What Kubernetes puts into every container beside a service that is called redlock-proxy.
    let of_service_link = rest.starts_with("SERVICE_HOST")
        || rest.starts_with("SERVICE_PORT")
        || rest == "PORT"
        || rest.strip_prefix("PORT_").is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
    if of_service_link {
        return "is not a key's variable; if Kubernetes sets it for a service of this name, give the pod \
                `enableServiceLinks: false`"
            .to_owned();
    }
    match nearest(&rest.to_lowercase().replace("__", ".")) {
        Some(key) => format!("is not a key's variable; did you mean {}?", key.variable()),
        None => "is not a key's variable; `redlock-proxy check --primary localhost:6379` shows all keys there are"
            .to_owned(),
    }
}

/// The key whose path, or whose name within its section, is spelled most like `name`; `None` when none is near.
fn nearest(name: &str) -> Option<&'static Key> {
    let bare = name.rsplit('.').next().unwrap_or(name);
    let distance = |key: &Key| {
        let (_, own) = key.section_and_name();
        // A right name in the wrong section, or without its unit, is as near as one slip of the pen.
        let without_unit = own.strip_prefix(bare).is_some_and(|rest| matches!(rest, "_ms" | "_bytes"));
        let by_name = if without_unit { 1 } else { edits(bare, own) + usize::from(name != own) };
        edits(name, key.path).min(by_name)
    };
    let (distance, key) = KEYS.iter().map(|&key| (distance(key), key)).min_by_key(|(distance, _)| *distance)?;
    (distance <= name.chars().count() / 3).then_some(key)
}

/// How many characters must be put in, taken out or replaced to make one of the other (Levenshtein's distance).
fn edits(from: &str, to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (i, a) in from.chars().enumerate() {
        let mut diagonal = i;
        let mut left = i + 1;
        for (cell, &b) in row.iter_mut().skip(1).zip(&to) {
            let replaced = diagonal + usize::from(a != b);
            diagonal = *cell;
            left = replaced.min(*cell + 1).min(left + 1);
            *cell = left;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }
    row.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_of_the_pen_finds_the_key_that_was_meant() {
        for (name, expected) in [
            ("primarys", "primaries"),
            ("max_ttl", "max_ttl_ms"),
            ("max-ttl-ms", "max_ttl_ms"),
            ("limits.conections", "limits.connections"),
            ("connections", "limits.connections"),
            ("password", "auth.password"),
            ("tcp.connections", "limits.connections"),
            ("loglevel", "log.level"),
        ] {
            assert_eq!(nearest(name).map(|key| key.path), Some(expected), "{name}");
        }
        for name in ["", "x", "something else altogether"] {
            assert_eq!(nearest(name).map(|key| key.path), None, "{name}");
        }
    }

    #[test]
    fn what_kubernetes_sets_is_told_from_a_slip() {
        for name in ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_REDIS", "PORT", "PORT_6379_TCP_ADDR"] {
            let text = unknown_variable(&format!("REDLOCK_PROXY_{name}"));
            assert!(text.contains("enableServiceLinks: false"), "{name}: {text}");
        }
        assert!(unknown_variable("REDLOCK_PROXY_LIMITS__CONECTIONS").contains("REDLOCK_PROXY_LIMITS__CONNECTIONS?"));
    }

    #[test]
    fn edits_are_counted() {
        for (from, to, expected) in
            [("", "", 0), ("", "abc", 3), ("abc", "", 3), ("abc", "abc", 0), ("kitten", "sitting", 3), ("ab", "ba", 2)]
        {
            assert_eq!(edits(from, to), expected, "{from} to {to}");
        }
    }
}
