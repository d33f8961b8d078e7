//! Configuration errors and warnings, each with a location, a key and a message.
//!
//! Problems are collected and reported together, one per line, so that an operator can fix them all in one pass. A
//! message states the problem and the correct form, and never quotes a value that may be a secret. For unknown keys and
//! variables it suggests the closest known name.

use std::fmt;
use std::sync::Arc;

use strsim::levenshtein;

use super::Secret;
use super::keys::{KEYS, Key, VARIABLE_PREFIX};
use super::raw::Raw;

/// The source of a value, as shown in errors, warnings and the output of `check`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Location {
    /// A configuration file and, if known, the line: `redlock.yaml:12`.
    File(Arc<str>, Option<usize>),
    /// An environment variable.
    Variable(String),
    /// A flag, with its dashes: `--primary`, `--set max_ttl_ms`.
    Flag(String),
    /// The setting has its default value, because no file, variable or flag sets it.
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

/// One error or warning about a configuration key, displayed as `location: key: text`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The file and line, environment variable or flag that set the offending value.
    pub location: Location,
    /// The path of the offending configuration key (`limits.connections`, `primaries[2]`), or empty if the problem
    /// concerns a whole file or other source.
    pub key: String,
    /// The problem and how to fix it.
    pub text: String,
}

/// A problem in the configuration that does not keep the proxy from starting.
pub type Warning = Finding;

impl Finding {
    pub(super) fn new(location: Location, key: impl Into<String>, text: impl Into<String>) -> Self {
        Self { location, key: one_line(&key.into()), text: one_line(&text.into()) }
    }
}

/// Replaces the control characters in `text`, so that a configuration error stays on one line even if a key or file
/// name contains a line break.
pub(super) fn one_line(text: &str) -> String {
    text.replace(char::is_control, "?")
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.location != Location::Default {
            write!(f, "{}: ", self.location)?;
        }
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.text)
    }
}

/// All errors in a configuration; never empty. Those in the file come first, in line order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problems(Vec<Finding>);

impl Problems {
    /// Sorts configuration errors for display: those in the file come first, by line. Returns `None` if `findings` is
    /// empty.
    pub(super) fn new(mut findings: Vec<Finding>) -> Option<Self> {
        // A stable sort by location keeps the findings for one line in the order of detection.
        findings.sort_by(|a, b| a.location.cmp(&b.location));
        if findings.is_empty() { None } else { Some(Self(findings)) }
    }

    /// Returns the configuration errors. Those in the file come first, by line.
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

/// Returns the key's `name` for use in an error, redacted if it may be part of a password. A password is parsed as a
/// key if the space after the colon is missing, or if a comma splits it as in `{password: ab,cd}`; such a key has no
/// `value`.
pub(super) fn redact_key<'a>(name: &'a str, value: &Raw) -> &'a str {
    let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.') || !c.is_ascii());
    let is_known = matches!(name, "address" | "user" | "name" | "service") || nearest(name).is_some();
    if is_word && (is_known || *value != Raw::Nothing) { name } else { Secret::REDACTED }
}

/// Returns the error message for an unknown key.
pub(super) fn unknown_key(name: &str) -> String {
    match nearest(name) {
        Some(key) => format!("is not a key; did you mean `{}`?", key.path),
        None => "is not a key; `redlock-proxy check --primary localhost:6379` lists all keys".to_owned(),
    }
}

/// Returns the error message for an unknown variable that has the proxy's prefix.
pub(super) fn unknown_variable(name: &str) -> String {
    let rest = name.strip_prefix(VARIABLE_PREFIX).unwrap_or(name);
    // Kubernetes injects these variables into every container if a service is named redlock-proxy.
    let is_service_link = rest.starts_with("SERVICE_HOST")
        || rest.starts_with("SERVICE_PORT")
        || rest == "PORT"
        || rest.strip_prefix("PORT_").is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
    if is_service_link {
        return "is not a key's variable; if Kubernetes sets it for a service of this name, give the pod \
                `enableServiceLinks: false`"
            .to_owned();
    }
    match nearest(&rest.to_lowercase().replace("__", ".")) {
        Some(key) => format!("is not a key's variable; did you mean {}?", key.variable()),
        None => "is not a key's variable; `redlock-proxy check --primary localhost:6379` lists all keys".to_owned(),
    }
}

/// Returns the configuration key to suggest for the misspelled `name`, or `None` if none is similar. Both the full path
/// and the name without its section are compared.
fn nearest(name: &str) -> Option<&'static Key> {
    let bare = name.rsplit('.').next().unwrap_or(name);
    let distance = |key: &Key| {
        let (_, own) = key.section_and_name();
        // The right name in the wrong section, or without its unit suffix, counts as one typo.
        let without_unit = own.strip_prefix(bare).is_some_and(|rest| matches!(rest, "_ms" | "_bytes"));
        let by_name = if without_unit { 1 } else { levenshtein(bare, own) + usize::from(name != own) };
        levenshtein(name, key.path).min(by_name)
    };
    let (distance, key) = KEYS.iter().map(|&key| (distance(key), key)).min_by_key(|(distance, _)| *distance)?;
    (distance <= name.chars().count() / 3).then_some(key)
}

#[cfg(test)]
mod tests;
