//! Merges the configuration sources. In order of precedence they are flags, environment, file and defaults.
//!
//! This step checks names, not values: it reports unknown keys, duplicate keys and malformed sections, and keeps for
//! each key the value with the highest precedence and its origin. Lists are replaced as a whole, not merged.
//!
//! This file also renders the effective configuration as YAML for `check`. The output can be loaded again, except that
//! passwords are redacted.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redlock_net::files::{quote, read_text};

use super::error::{Finding, Location, one_line, redact_key, unknown_key, unknown_variable};
use super::keys::{KEYS, Key, URL_VARIABLE, VARIABLE_PREFIX};
use super::raw::{PathStep, Raw, substitute, unusual_whitespace};
use super::servers::client_lines;
use super::{Address, Endpoint, Secret, raw};

/// One value given on the command line.
#[derive(Debug, Clone)]
pub struct Flag {
    /// The flag as shown in errors: `--primary`, `--set max_ttl_ms`.
    pub name: String,
    /// The configuration key that this flag sets.
    pub key: String,
    /// The flag's value. As in an environment variable, list entries are separated by commas.
    pub value: String,
    /// Whether the value is one list entry, so that repeating the flag appends to the list (`--listen`, `--primary`).
    pub entry: bool,
}

/// The inputs from which a configuration is loaded.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// The environment, for `REDLOCK_PROXY_…` variables and for `${NAME}` references in the file.
    pub environment: Vec<(OsString, OsString)>,
    /// The flags, in command-line order.
    pub flags: Vec<Flag>,
}

/// Where a configuration value was set (file, environment variable or flag), with enough context to find the line of
/// any of its nested fields.
#[derive(Debug, Clone)]
pub(super) enum Origin {
    File { document: Arc<Document>, path: Vec<PathStep> },
    Variable(String),
    Flag(String),
}

/// A configuration file's name and text.
#[derive(Debug)]
pub(super) struct Document {
    name: Arc<str>,
    text: String,
}

impl Document {
    fn place(&self, path: &[PathStep]) -> Location {
        Location::File(self.name.clone(), raw::line(&self.text, path))
    }
}

impl Origin {
    /// Returns the location to report in an error about a configuration value. `part` is the path to a nested field, or
    /// empty for the whole value.
    pub(super) fn place(&self, part: &[PathStep]) -> Location {
        match self {
            Self::File { document, path } => document.place(&[path, part].concat()),
            Self::Variable(name) => Location::Variable(name.clone()),
            Self::Flag(name) => Location::Flag(name.clone()),
        }
    }

    /// Returns the file's text and the value's path in it, or `None` if the value is not from the file.
    pub(super) fn source(&self) -> Option<(&str, &[PathStep])> {
        match self {
            Self::File { document, path } => Some((&document.text, path)),
            Self::Variable(_) | Self::Flag(_) => None,
        }
    }

    /// Returns the source's precedence: flags override variables, which override the file.
    pub(super) fn precedence(&self) -> u8 {
        match self {
            Self::File { .. } => 0,
            Self::Variable(_) => 1,
            Self::Flag(_) => 2,
        }
    }
}

/// A value and where it came from.
#[derive(Debug, Clone)]
pub(super) struct Given {
    pub(super) value: Raw,
    pub(super) origin: Origin,
}

/// The value of each configuration key that is set. If several sources set a key, this has the one with the highest
/// precedence.
#[derive(Debug, Default)]
pub(super) struct GivenValues {
    given: HashMap<&'static str, Given>,
    /// The keys that the file sets, including those that another source overrides.
    in_file: Vec<&'static str>,
    /// The file's name, for errors about the file as a whole.
    file: Option<Arc<str>>,
    /// Location and description of the file's first character that looks like whitespace but is not.
    unusual_whitespace: Option<(Location, &'static str)>,
    /// Whether a file was specified but could not be read or parsed.
    unreadable: bool,
    /// A warning for each empty variable, which is often one that a template failed to fill in.
    pub(super) empty_variables: Vec<Finding>,
}

impl GivenValues {
    /// Reads all sources. Unreadable or unrecognized input is reported in the findings and left out of the result.
    pub(super) fn read(sources: &Sources) -> (Self, Vec<Finding>) {
        let mut reader =
            SourceReader { settings: Self::default(), findings: Vec::new(), environment: &sources.environment };
        if let Some(path) = &sources.file {
            reader.read_file(path);
            reader.settings.in_file = reader.settings.given.keys().copied().collect();
        }
        reader.read_environment();
        reader.read_flags(&sources.flags);
        (reader.settings, reader.findings)
    }

    pub(super) fn given(&self, key: &Key) -> Option<&Given> {
        self.given.get(key.path)
    }

    /// Returns each key of the file that a flag or a variable overrides, with that flag or variable.
    pub(super) fn overridden(&self) -> Vec<(&'static str, Location)> {
        let places = KEYS.iter().filter(|key| self.in_file.contains(&key.path)).map(|key| (key.path, self.place(key)));
        places.filter(|(_, place)| matches!(place, Location::Flag(_) | Location::Variable(_))).collect()
    }

    /// Marks a configuration key's value as invalid and already reported, so that it causes no further errors.
    pub(super) fn refuse(&mut self, key: &Key) {
        if let Some(given) = self.given.get_mut(key.path) {
            given.value = Raw::Refused;
        }
    }

    /// Returns a diagnostic for the file's first character that looks like whitespace but is not, if there is one. The
    /// operator cannot see such a mistake.
    pub(super) fn unusual_whitespace(&self) -> Option<Finding> {
        let (place, what) = self.unusual_whitespace.as_ref()?;
        Some(Finding::new(place.clone(), "", format!("there is {what} in this line; write ordinary spaces")))
    }

    /// Returns where a configuration key was set: a line of the file, an environment variable, a flag, or the default.
    pub(super) fn place(&self, key: &Key) -> Location {
        self.given(key).map_or(Location::Default, |given| given.origin.place(&[]))
    }

    /// Returns the location at which to report a missing required key: the file, if there is one. Returns `None` if the
    /// file is unreadable, since it may contain the key.
    pub(super) fn location_of_missing(&self) -> Option<Location> {
        let place = self.file.clone().map_or(Location::Default, |name| Location::File(name, None));
        if self.unreadable { None } else { Some(place) }
    }
}

struct SourceReader<'a> {
    settings: GivenValues,
    findings: Vec<Finding>,
    environment: &'a [(OsString, OsString)],
}

impl SourceReader<'_> {
    fn report(&mut self, place: Location, key: impl Into<String>, text: impl Into<String>) {
        self.findings.push(Finding::new(place, key, text));
    }

    /// Reports the file as unreadable, which suppresses errors about missing keys.
    fn unreadable(&mut self, place: Location, text: String) {
        self.settings.unreadable = true;
        self.report(place, "", text);
    }

    fn read_file(&mut self, path: &Path) {
        let name: Arc<str> = one_line(&path.to_string_lossy()).into();
        self.settings.file = Some(name.clone());
        let text = match read_text(path) {
            Ok(text) => text,
            // Redact the name: it may be a URL with a password that was passed to the wrong flag.
            Err((line, reason)) => return self.unreadable(Location::File(Secret::redact(&name).into(), line), reason),
        };
        let root = match raw::parse(&text) {
            Ok(root) => root,
            Err(error) => {
                let odd = unusual_whitespace(&text, raw::Tabs::Report);
                let hint = odd.map(|(line, what)| format!("; in line {line} there is {what}: write ordinary spaces"));
                let line = error.line.and_then(|line| text.lines().nth(line.saturating_sub(1))).unwrap_or_default();
                let hint = hint
                    .or_else(|| line.contains("password").then(|| "; if it is a password, put it in quotes".into()));
                let text = format!("is not YAML: {}{}", error.reason, hint.unwrap_or_default());
                return self.unreadable(Location::File(name, error.line), text);
            }
        };
        let odd = unusual_whitespace(&text, raw::Tabs::Allow);
        self.settings.unusual_whitespace = odd.map(|(line, what)| (Location::File(name.clone(), Some(line)), what));
        let document = Arc::new(Document { name: name.clone(), text });
        match root {
            Raw::Map(entries) => self.read_section("", &[], &document, entries),
            Raw::Nothing => {
                self.unreadable(Location::File(name, None), "is empty; name at least `primaries:`".to_owned());
            }
            other => {
                let text = format!("is {}; it must be `key: value` lines, as in `attempts: 3`", other.describe());
                self.unreadable(document.place(&[]), text);
            }
        }
    }

    /// Reads the entries of one section, or of the top level if `section` is empty.
    fn read_section(
        &mut self,
        section: &str,
        parent: &[PathStep],
        document: &Arc<Document>,
        entries: Vec<(String, Raw)>,
    ) {
        let mut seen: HashMap<String, usize> = HashMap::new();
        for (name, mut value) in entries {
            let occurrence = *seen.entry(name.clone()).and_modify(|n| *n += 1).or_insert(0);
            let full = if section.is_empty() { name.clone() } else { format!("{section}.{name}") };
            let mut path = parent.to_vec();
            path.push(PathStep::Key(name.clone(), occurrence));
            let origin = Origin::File { document: document.clone(), path: path.clone() };
            let key = KEYS.iter().find(|key| key.path == full && key.section_and_name().0 == section);
            let is_section =
                section.is_empty() && !name.is_empty() && KEYS.iter().any(|key| key.section_and_name().0 == name);
            if occurrence > 0 && (key.is_some() || is_section) {
                self.report(origin.place(&[]), full, "is given twice; keep one of the two");
            } else if let Some(key) = key {
                if !self.substitute(key.path, &origin, &mut Vec::new(), &mut value) {
                    value = Raw::Refused;
                }
                self.settings.given.insert(key.path, Given { value, origin });
            } else if is_section {
                match value {
                    Raw::Map(entries) => self.read_section(&name, &path, document, entries),
                    // A section in which every key is commented out.
                    Raw::Nothing => {}
                    other => {
                        let text = format!("is {}; it is a section, so indent its keys below it", other.describe());
                        self.report(origin.place(&[]), full, text);
                    }
                }
            } else {
                let nested = KEYS.iter().find(|key| section.is_empty() && key.path == name);
                let text = match nested.map(|key| key.section_and_name()) {
                    Some((section, name)) => format!("write `{section}:` and `{name}:` indented below it"),
                    None => unknown_key(&full),
                };
                let shown = redact_key(&name, &value);
                let shown = if section.is_empty() { shown.to_owned() } else { format!("{section}.{shown}") };
                self.report(origin.place(&[]), shown, text);
            }
        }
    }

    /// Recursively substitutes variables in all text within `value`. Returns `false` if any substitution failed.
    fn substitute(&mut self, key: &str, origin: &Origin, part: &mut Vec<PathStep>, value: &mut Raw) -> bool {
        match value {
            Raw::Text(text) => match substitute(text, |name| self.variable(name)) {
                Ok(None) => true,
                Ok(Some(filled)) => {
                    let empty =
                        self.environment.iter().filter(|(_, value)| value.as_encoded_bytes().trim_ascii().is_empty());
                    for name in
                        empty.map(|(name, _)| name.display()).filter(|name| text.contains(&format!("${{{name}}}")))
                    {
                        let text = format!("the variable {name} is empty; if that is intended, write `${{{name}:-}}`");
                        self.settings.empty_variables.push(Finding::new(origin.place(part), named(key, part), text));
                    }
                    *value = Raw::Loose { text: filled, quotable: std::mem::take(text) };
                    true
                }
                Err(reason) => {
                    self.report(origin.place(part), named(key, part), reason);
                    false
                }
            },
            Raw::List(entries) => {
                let mut all = true;
                for (index, entry) in entries.iter_mut().enumerate() {
                    part.push(PathStep::Item(index));
                    all &= self.substitute(key, origin, part, entry);
                    part.pop();
                }
                all
            }
            Raw::Map(entries) => {
                let mut all = true;
                for (name, entry) in entries {
                    part.push(PathStep::Key(name.clone(), 0));
                    all &= self.substitute(key, origin, part, entry);
                    part.pop();
                }
                all
            }
            _ => true,
        }
    }

    /// Looks up the environment variable for a `${NAME}` in the file. Returns `Ok(None)` if it is unset, and fails if
    /// it is not UTF-8.
    fn variable(&self, name: &str) -> Result<Option<String>, String> {
        match self.environment.iter().find(|(variable, _)| variable == name) {
            Some((_, value)) => value
                .to_str()
                .map(|value| Some(value.to_owned()))
                .ok_or_else(|| format!("the variable {name} is not UTF-8")),
            None => Ok(None),
        }
    }

    fn read_environment(&mut self) {
        for (name, value) in self.environment {
            let name = name.to_string_lossy();
            if !name.starts_with(VARIABLE_PREFIX) || name == URL_VARIABLE {
                continue;
            }
            let place = Location::Variable(one_line(&name));
            let Some(key) = KEYS.iter().find(|key| key.variable() == name) else {
                if is_service_link(&name, &value.to_string_lossy()) {
                    continue;
                }
                let text = unknown_variable(&name);
                self.report(place, "", text);
                continue;
            };
            match value.to_str() {
                Some(text) => {
                    if text.trim().is_empty() {
                        let replaced =
                            if self.settings.given.contains_key(key.path) { "the file's value" } else { "the default" };
                        let text = format!("is empty, which replaces {replaced}; fill in or unset the variable");
                        self.settings.empty_variables.push(Finding::new(place, key.path, text));
                    }
                    let origin = Origin::Variable(name.into_owned());
                    self.settings.given.insert(key.path, Given { value: Raw::loose(text), origin });
                }
                None => self.report(place, key.path, "is not UTF-8"),
            }
        }
    }

    fn read_flags(&mut self, flags: &[Flag]) {
        for flag in flags {
            let place = Location::Flag(flag.name.clone());
            let Some(key) = KEYS.iter().find(|key| key.path == flag.key) else {
                let shown = redact_key(&flag.key, &Raw::loose(""));
                self.report(Location::Flag(flag.name.replace(&flag.key, shown)), shown, unknown_key(&flag.key));
                continue;
            };
            let value = Raw::loose(flag.value.clone());
            let value = if flag.entry { Raw::List(vec![value]) } else { value };
            match self.settings.given.get_mut(key.path) {
                Some(Given { value: Raw::List(entries), origin: Origin::Flag(name) })
                    if flag.entry && *name == flag.name =>
                {
                    entries.push(Raw::loose(flag.value.clone()));
                }
                Some(Given { origin: Origin::Flag(other), .. }) => {
                    let text = format!("was already set by {other}; keep one of the two");
                    self.report(place, key.path, text);
                }
                _ => {
                    let origin = Origin::Flag(flag.name.clone());
                    self.settings.given.insert(key.path, Given { value, origin });
                }
            }
        }
    }
}

/// Formats the path to a part of a key's value for errors: `primaries[2].user`.
pub(super) fn named(key: &str, part: &[PathStep]) -> String {
    part.iter().fold(key.to_owned(), |path, step| match step {
        PathStep::Key(name, _) => format!("{path}.{name}"),
        PathStep::Item(index) => format!("{path}[{index}]"),
    })
}

/// Returns whether this is a Kubernetes service link variable. Kubernetes injects them into every container in a
/// service's namespace, and those of a service named `redlock-proxy` have the proxy's prefix.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_port_of = |protocol: &str| {
        let parts = name.split_once(protocol).and_then(|(before, _)| before.rsplit_once("_PORT_"));
        parts.is_some_and(|(_, port)| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()))
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && value.contains("://"))
        || ["_TCP", "_UDP", "_SCTP"].into_iter().any(is_port_of)
}

/// A value formatted for the YAML output of `check`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Shown {
    /// A single value, printed on the same line as its key.
    Value(String),
    /// A list or mapping, printed as these lines below its key.
    List(Vec<String>),
}

impl Shown {
    /// Formats one server as a list item. Its password is shown as the path of its file, or redacted.
    pub(super) fn endpoint(endpoint: &Endpoint, password_file: Option<&str>) -> Vec<String> {
        let scheme = if endpoint.tls.is_some() { "rediss" } else { "redis" };
        let address = match &endpoint.address {
            address @ Address::Tcp { .. } if endpoint.database != 0 => {
                quote(&format!("{scheme}://{address}/{}", endpoint.database))
            }
            address if endpoint.tls.is_some() => quote(&format!("{scheme}://{address}")),
            address => quote(&address.to_string()),
        };
        let mut lines = Self::credentials(endpoint.user.as_deref(), endpoint.password.is_some(), password_file);
        lines.extend(endpoint.name.iter().map(|name| format!("name: {}", quote(name))));
        lines.extend(endpoint.tls.iter().flat_map(|tls| client_lines(tls)));
        if lines.is_empty() {
            return vec![format!("- {address}")];
        }
        std::iter::once(format!("- address: {address}")).chain(lines.iter().map(|line| format!("  {line}"))).collect()
    }

    /// Formats the user and password fields, if they are set.
    pub(super) fn credentials(user: Option<&str>, has_password: bool, password_file: Option<&str>) -> Vec<String> {
        let user = user.map(|user| format!("user: {}", quote(user)));
        let password = match password_file {
            Some(path) => Some(format!("password_file: {}", quote(path))),
            None => has_password.then(|| format!("password: {}", quote("<redacted>"))),
        };
        user.into_iter().chain(password).collect()
    }
}

/// Renders every key and its value as YAML, with the value's source as a comment.
pub(super) fn document(keys: &[&Key], shown: &[(&'static Key, Shown, Location)]) -> String {
    let mut text = String::new();
    let mut open = "";
    for key in keys {
        let Some((_, shown, place)) = shown.iter().find(|(other, ..)| other.path == key.path) else { continue };
        let (section, name) = key.section_and_name();
        if section != open {
            let _ = writeln!(text, "{section}:");
            open = section;
        }
        let indent = if section.is_empty() { "" } else { "  " };
        match shown {
            Shown::Value(value) => {
                let _ = writeln!(text, "{indent}{name}: {value} # {place}");
            }
            Shown::List(lines) => {
                let _ = writeln!(text, "{indent}{name}: # {place}");
                for line in lines {
                    let _ = writeln!(text, "{indent}  {line}");
                }
            }
        }
    }
    text
}
