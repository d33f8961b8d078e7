//! Who gave which key: flags before environment before file before default.
//!
//! This step knows names, not meanings: it finds unknown keys, keys given twice and sections that are none, and keeps
//! for each key the strongest value with its origin. A list from a stronger source replaces the whole list.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::address::{Address, Endpoint, Secret};
use super::error::{Finding, Location, one_line, redact_key, unknown_key, unknown_variable};
use super::keys::{KEYS, Key, URL_VARIABLE, VARIABLE_PREFIX};
use super::raw;
use super::raw::{PathStep, Raw, decode, is_invisible, odd_space, substitute};
use super::servers::client_lines;
use crate::limits::CONFIG_FILE_BYTES;

/// One value given on the command line.
#[derive(Debug, Clone)]
pub struct Flag {
    /// The flag as errors name it: `--primary`, `--set max_ttl_ms`.
    pub name: String,
    /// The key that it sets.
    pub key: String,
    /// Its value; as in the environment, a list's entries are separated by commas.
    pub value: String,
    /// Whether the value is one entry of a list, which repetitions make longer (`--listen`, `--primary`).
    pub entry: bool,
}

/// Everything a configuration is made of.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// The environment: `REDLOCK_PROXY_…`, and what `${NAME}` in the file refers to.
    pub environment: Vec<(OsString, OsString)>,
    /// The flags, in their order.
    pub flags: Vec<Flag>,
}

/// Where a value came from, with what it takes to name the line of each of its parts.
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
    /// The place of the value, or of one of its parts.
    pub(super) fn place(&self, part: &[PathStep]) -> Location {
        match self {
            Self::File { document, path } => document.place(&[path, part].concat()),
            Self::Variable(name) => Location::Variable(name.clone()),
            Self::Flag(name) => Location::Flag(name.clone()),
        }
    }

    /// The text of the file and the value's path in it, if it came from there.
    pub(super) fn source(&self) -> Option<(&str, &[PathStep])> {
        match self {
            Self::File { document, path } => Some((&document.text, path)),
            Self::Variable(_) | Self::Flag(_) => None,
        }
    }

    /// Flags are stronger than variables, and those than the file.
    pub(super) fn strength(&self) -> u8 {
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

/// The strongest value of each key that anybody gave.
#[derive(Debug, Default)]
pub(super) struct GivenValues {
    given: HashMap<&'static str, Given>,
    /// The file's name, for what is wrong with the file as a whole.
    file: Option<Arc<str>>,
    /// What looks like a space in the file and is none.
    odd_space: Option<(Location, &'static str)>,
    /// Whether there is a file of which nothing could be read.
    unreadable: bool,
}

impl GivenValues {
    /// Reads all sources. What could not be read or understood is among the findings, and missing from the settings.
    pub(super) fn read(sources: &Sources) -> (Self, Vec<Finding>) {
        let mut reader =
            SourceReader { settings: Self::default(), findings: Vec::new(), environment: &sources.environment };
        if let Some(path) = &sources.file {
            reader.read_file(path);
        }
        reader.read_environment();
        reader.read_flags(&sources.flags);
        (reader.settings, reader.findings)
    }

    pub(super) fn given(&self, key: &Key) -> Option<&Given> {
        self.given.get(key.path)
    }

    /// Marks the key's value as wrong and already reported.
    pub(super) fn refuse(&mut self, key: &Key) {
        if let Some(given) = self.given.get_mut(key.path) {
            given.value = Raw::Refused;
        }
    }

    /// What to say of a character that looks like a space and is none: nobody can see the mistake.
    pub(super) fn odd_space(&self) -> Option<Finding> {
        let (place, what) = self.odd_space.as_ref()?;
        Some(Finding::new(place.clone(), "", format!("there is {what} in this line; write ordinary spaces")))
    }

    /// Where the key's value came from.
    pub(super) fn place(&self, key: &Key) -> Location {
        self.given(key).map_or(Location::Default, |given| given.origin.place(&[]))
    }

    /// The place of a required key that nobody gave: the file, if there is one. `None` when it is unknown whether
    /// it was given.
    pub(super) fn place_of_missing(&self) -> Option<Location> {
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
    fn wrong(&mut self, place: Location, key: impl Into<String>, text: impl Into<String>) {
        self.findings.push(Finding::new(place, key, text));
    }

    /// Nothing of the file is known: what is missing in it is not reported.
    fn unreadable(&mut self, place: Location, text: String) {
        self.settings.unreadable = true;
        self.wrong(place, "", text);
    }

    fn read_file(&mut self, path: &Path) {
        let name: Arc<str> = one_line(&path.to_string_lossy()).into();
        self.settings.file = Some(name.clone());
        let text = match read_text(path) {
            Ok(text) => text,
            // It may be an address that was given to the wrong flag.
            Err((line, reason)) => return self.unreadable(Location::File(Secret::redact(&name).into(), line), reason),
        };
        let root = match raw::parse(&text) {
            Ok(root) => root,
            Err(error) => {
                let odd = odd_space(&text, true);
                let hint = odd.map(|(line, what)| format!("; in line {line} there is {what}: write ordinary spaces"));
                let line = error.line.and_then(|line| text.lines().nth(line.saturating_sub(1))).unwrap_or_default();
                let hint = hint
                    .or_else(|| line.contains("password").then(|| "; if it is a password, put it in quotes".into()));
                let text = format!("is not YAML: {}{}", error.reason, hint.unwrap_or_default());
                return self.unreadable(Location::File(name, error.line), text);
            }
        };
        let odd = odd_space(&text, false);
        self.settings.odd_space = odd.map(|(line, what)| (Location::File(name.clone(), Some(line)), what));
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

    /// Takes the entries of the whole document (`section` is empty) or of one section.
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
                self.wrong(origin.place(&[]), full, "stands here a second time; keep one of the two");
            } else if let Some(key) = key {
                if !self.substitute(key.path, &origin, &mut Vec::new(), &mut value) {
                    value = Raw::Refused;
                }
                self.settings.given.insert(key.path, Given { value, origin });
            } else if is_section {
                match value {
                    Raw::Map(entries) => self.read_section(&name, &path, document, entries),
                    // A section of which every key is commented out.
                    Raw::Nothing => {}
                    other => {
                        let text =
                            format!("is {}; it is a section, its keys stand indented below it", other.describe());
                        self.wrong(origin.place(&[]), full, text);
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
                self.wrong(origin.place(&[]), shown, text);
            }
        }
    }

    /// Puts variables into every text of a value. False when that failed somewhere.
    fn substitute(&mut self, key: &str, origin: &Origin, part: &mut Vec<PathStep>, value: &mut Raw) -> bool {
        match value {
            Raw::Text(text) => match substitute(text, |name| self.variable(name)) {
                Ok(None) => true,
                Ok(Some(filled)) => {
                    *value = Raw::Loose { text: filled, quotable: std::mem::take(text) };
                    true
                }
                Err(reason) => {
                    self.wrong(origin.place(part), named(key, part), reason);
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

    /// The variable that `${NAME}` refers to.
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
                if is_of_kubernetes(&name, &value.to_string_lossy()) {
                    continue;
                }
                let text = unknown_variable(&name);
                self.wrong(place, "", text);
                continue;
            };
            match value.to_str() {
                Some(text) => {
                    let origin = Origin::Variable(name.into_owned());
                    self.settings.given.insert(key.path, Given { value: Raw::loose(text), origin });
                }
                None => self.wrong(place, key.path, "is not UTF-8"),
            }
        }
    }

    fn read_flags(&mut self, flags: &[Flag]) {
        for flag in flags {
            let place = Location::Flag(flag.name.clone());
            let Some(key) = KEYS.iter().find(|key| key.path == flag.key) else {
                let shown = redact_key(&flag.key, &Raw::loose(""));
                self.wrong(Location::Flag(flag.name.replace(&flag.key, shown)), shown, unknown_key(&flag.key));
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
                    let text = format!("is given a second time, by {other} before; keep one of the two");
                    self.wrong(place, key.path, text);
                }
                _ => {
                    let origin = Origin::Flag(flag.name.clone());
                    self.settings.given.insert(key.path, Given { value, origin });
                }
            }
        }
    }
}

/// A part of a key's value, as errors name it: `primaries[2].user`.
pub(super) fn named(key: &str, part: &[PathStep]) -> String {
    part.iter().fold(key.to_owned(), |path, step| match step {
        PathStep::Key(name, _) => format!("{path}.{name}"),
        PathStep::Item(index) => format!("{path}[{index}]"),
    })
}

/// Reads a small text file; else the line where it goes wrong, where there is one, and the reason.
pub(super) fn read_text(path: &Path) -> Result<String, (Option<usize>, String)> {
    let unreadable = |error| (None, format!("cannot be read: {error}"));
    let mut bytes = Vec::new();
    let most = u64::try_from(CONFIG_FILE_BYTES).unwrap_or(u64::MAX);
    File::open(path).map_err(unreadable)?.take(most + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > CONFIG_FILE_BYTES {
        return Err((None, format!("is larger than {CONFIG_FILE_BYTES} bytes")));
    }
    decode(bytes)
}

/// Whether Kubernetes has set this variable: it tells every container where the services of its namespace are, and the
/// service `redlock-proxy` has names that begin like ours.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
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

// The effective configuration as YAML: what `check` prints.
//
// It can be loaded again, except that passwords are not in it.

/// A value as it is shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Shown {
    /// Behind the colon.
    Value(String),
    /// In lines of their own below the key.
    List(Vec<String>),
}

impl Shown {
    /// The lines of one server in a list. Its password is shown as the file that it came from, or as a mark.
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

    /// The lines of a user and a password, where there are such.
    pub(super) fn credentials(user: Option<&str>, has_password: bool, password_file: Option<&str>) -> Vec<String> {
        let user = user.map(|user| format!("user: {}", quote(user)));
        let password = match password_file {
            Some(path) => Some(format!("password_file: {}", quote(path))),
            None => has_password.then(|| format!("password: {}", quote("<redacted>"))),
        };
        user.into_iter().chain(password).collect()
    }
}

/// Text as the configuration file has it: in double quotes, its dollars doubled.
pub(super) fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '$' => quoted.push_str("$$"),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            c if is_invisible(c) => {
                let _ = write!(quoted, "\\U{:08X}", u32::from(c));
            }
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

/// Every key with its value, and where the value came from as a comment.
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
