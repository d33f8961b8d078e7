//! Converts raw values into typed, validated ones, one key at a time.
//!
//! Each reader takes a key from the key table, checks the value against the key's range, and records how `check`
//! displays it. An invalid value is recorded as a finding and replaced by the default, so that the remaining keys are
//! validated too. A configuration with such errors is never returned.
//!
//! Each list entry has its own location, and an invalid entry does not prevent the others from being read. The entries
//! themselves are interpreted in `servers.rs` and `adopt.rs`.

mod spelling;

use std::cmp::Ordering;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use redlock_core::members::is_set_name;
use redlock_net::files::{parse_boolean, quote};

use super::error::{Finding, Location, redact_key};
use super::keys::{Boolean, Choice, Integer, Key, Typed, share};
use super::raw::{PathStep, Raw};
use super::servers::split_addresses;
use super::settings::{Given, GivenValues, Origin, Shown, named};
use super::{PasswordFile, Secret, keys};
use crate::limits::{
    CLOCK_DRIFT_PPM, CLOCK_DRIFT_PPM_DEFAULT, KEY_PREFIX_BYTES, LOG_LEVEL_DEFAULT, SET_NAME_DEFAULT, USER_TIMEOUT_MS,
};
use crate::telemetry;

/// Reads typed settings from the merged configuration file, environment and flags, and collects errors and warnings.
pub(super) struct Values {
    pub(super) settings: GivenValues,
    pub(super) problems: Vec<Finding>,
    pub(super) warnings: Vec<Finding>,
    /// Each key, its formatted value and its source, as the `check` subcommand prints them, in the order in which they
    /// were read.
    pub(super) shown: Vec<(&'static Key, Shown, Location)>,
    /// The password files that have been read, each once.
    pub(super) password_files: Vec<Arc<PasswordFile>>,
}

impl Values {
    pub(super) fn new(mut settings: GivenValues, problems: Vec<Finding>) -> Self {
        let warnings = std::mem::take(&mut settings.empty_variables);
        let mut values = Self { settings, problems, warnings, shown: Vec::new(), password_files: Vec::new() };
        values.check_spelling();
        values
    }

    /// Records an error for `key`.
    pub(super) fn report(&mut self, key: &Key, text: impl Into<String>) {
        let place = self.settings.place(key);
        self.problems.push(Finding::new(place, key.path, text));
    }

    /// Records a warning for `key`. Warnings do not prevent startup.
    pub(super) fn warn(&mut self, key: &Key, text: impl Into<String>) {
        let place = self.settings.place(key);
        self.warnings.push(Finding::new(place, key.path, text));
    }

    /// Returns whether any source sets `key`.
    pub(super) fn is_given(&self, key: &Key) -> bool {
        self.settings.given(key).is_some()
    }

    /// Reads an integer, falling back to the key's default.
    pub(super) fn integer(&mut self, key: &'static Typed<Integer>) -> u64 {
        self.integer_or(key, key.value.default)
    }

    /// Reads an integer, falling back to `default`.
    pub(super) fn integer_or(&mut self, key: &'static Typed<Integer>, default: u64) -> u64 {
        let Integer { range, zero, .. } = &key.value;
        let fits = |&number: &u64| range.contains(&number) || (zero.is_some() && number == 0);
        let value = self.value(key, |raw| {
            let number = integer(raw, &key.range())?;
            u64::try_from(number).ok().filter(fits).ok_or_else(|| out_of_range(number, key))
        });
        let value = value.unwrap_or(default);
        self.show(key, value.to_string());
        value
    }

    /// Reads `tcp.user_timeout_ms`. If it is unset, returns `otherwise`, which the caller derives from the TCP
    /// keep-alive settings.
    pub(super) fn user_timeout(&mut self, otherwise: u64) -> u64 {
        let key = &keys::TCP_USER_TIMEOUT_MS;
        let value = self.value(key, |raw| {
            if matches!(raw, Raw::Nothing) {
                return Ok(None);
            }
            let number = integer(raw, &key.range())?;
            let fits = u64::try_from(number).ok().filter(|number| USER_TIMEOUT_MS.contains(number) || *number == 0);
            fits.map(Some).ok_or_else(|| out_of_range(number, key))
        });
        let value = value.flatten().unwrap_or(otherwise);
        self.show(key, value.to_string());
        value
    }

    /// Reads `clock_drift_factor`, in parts per million.
    pub(super) fn clock_drift(&mut self) -> u32 {
        let key = &keys::CLOCK_DRIFT_FACTOR;
        let value = self.value(key, |raw| {
            // A float's shortest decimal form reproduces the input exactly if that has at most six decimal places.
            let number = match raw {
                Raw::Integer(number) => number.to_string(),
                Raw::Number(number) => number.to_string(),
                Raw::Text(text) | Raw::Loose { text, .. } => match text.trim().parse::<f64>() {
                    Ok(number) => number.to_string(),
                    Err(_) => return Err(invalid_value(raw, "is not a number", &key.range())),
                },
                other => return Err(type_error(other, "a number", &key.range())),
            };
            let places = number.split_once('.').map_or(0, |(_, decimals)| decimals.len());
            match parts_per_million(&number) {
                Some(parts) if CLOCK_DRIFT_PPM.contains(&parts) => Ok(parts),
                Some(_) | None if places <= 6 => Err(out_of_range(number, key)),
                Some(_) | None => Err(format!("{number} has more than six decimal places; write fewer")),
            }
        });
        let value = value.unwrap_or(CLOCK_DRIFT_PPM_DEFAULT);
        self.show(key, share(value));
        value
    }

    /// Reads `key_prefix` and checks its length.
    pub(super) fn key_prefix(&mut self) -> String {
        let key = &keys::KEY_PREFIX;
        let value = self.value(key, |raw| {
            let text = text(raw)?;
            if text.len() > KEY_PREFIX_BYTES {
                return Err(format!("is {} bytes long; expected: {}", text.len(), key.range()));
            }
            Ok(text.to_owned())
        });
        let value = value.unwrap_or_default();
        self.show(key, quote(&value));
        value
    }

    /// Reads `set_name`, the name of the set of primaries.
    pub(super) fn set_name(&mut self) -> String {
        let key = &keys::SET_NAME;
        let value = self.value(key, |raw| {
            let name = text(raw)?;
            if is_set_name(name) {
                Ok(name.to_owned())
            } else {
                Err(invalid_value(raw, "is not a valid name", &key.range()))
            }
        });
        let value = value.unwrap_or_else(|| SET_NAME_DEFAULT.to_owned());
        self.show(key, quote(&value));
        value
    }

    /// Reads a boolean, falling back to the key's default.
    pub(super) fn boolean(&mut self, key: &'static Typed<Boolean>) -> bool {
        let value = self.value(key, |raw| boolean(raw, &key.range())).unwrap_or(key.value.0);
        self.show(key, value.to_string());
        value
    }

    /// Reads one of the key's keywords and returns the value that it maps to. The first keyword is the default.
    pub(super) fn choice<T: Copy, const N: usize>(&mut self, key: &'static Typed<Choice<T, N>>) -> T {
        let Choice { words, meanings } = &key.value;
        let value = self.value(key, |raw| {
            // YAML 1.1 tools rewrite `on` as `true`.
            let word = if matches!(raw, Raw::Boolean(true)) && words.contains(&"on") { "on" } else { word(raw)? };
            let word = word.trim().to_ascii_lowercase().replace('-', "_");
            words
                .iter()
                .position(|known| *known == word)
                .ok_or_else(|| invalid_value(raw, "is not known", &key.range()))
        });
        let value = value.unwrap_or(0);
        self.show(key, words[value]);
        meanings[value]
    }

    /// Reads `log.*`.
    pub(super) fn log(&mut self) -> super::Log {
        let level = self.log_level();
        let format = self.choice(&keys::LOG_FORMAT);
        super::Log { level, format, history: self.words(&keys::LOG_HISTORY, "job:*", super::adopt::check_pattern) }
    }

    /// Reads `log.level`, a tracing filter.
    fn log_level(&mut self) -> String {
        let key = &keys::LOG_LEVEL;
        let value = self.value(key, |raw| {
            let filter = word(raw)?.trim();
            telemetry::check_filter(filter).map_err(|reason| {
                // The reason may quote a part of the filter.
                let is_safe = !reason.contains('`') || quotable(raw).is_some_and(|shown| shown.trim() == filter);
                let reason = if is_safe { format!(" ({reason})") } else { String::new() };
                invalid_value(raw, "is not a filter", &format!("{}{reason}", key.range()))
            })?;
            Ok(filter.to_owned())
        });
        let value = value.unwrap_or_else(|| LOG_LEVEL_DEFAULT.to_owned());
        self.show(key, quote(&value));
        value
    }

    /// Reads `quorum`, the number of primaries that must agree. Returns `None` if it is unset or invalid.
    pub(super) fn quorum(&mut self) -> Option<i128> {
        let key = &keys::QUORUM;
        self.value(key, |raw| match raw {
            Raw::Nothing => Ok(None),
            raw => integer(raw, &key.range()).map(Some),
        })
        .flatten()
    }

    /// Reads a password from `key`, or from the file named by `file_key`. An empty password counts as none.
    pub(super) fn password(&mut self, key: &'static Key, file_key: &'static Key) -> Option<Secret> {
        let precedence = |values: &Self, key: &Key| values.settings.given(key).map(|given| given.origin.precedence());
        let inline = precedence(self, key);
        let file = precedence(self, file_key);
        let mut password = self.value(key, secret).flatten();
        let mut path = self.value(file_key, secret_path).flatten();
        match inline.cmp(&file) {
            // The source with higher precedence wins, even if it sets an empty password.
            Ordering::Greater => path = None,
            Ordering::Less if path.is_some() => password = None,
            Ordering::Equal if password.is_some() && path.is_some() => {
                self.report(file_key, format!("conflicts with `{}`; keep one of the two", key.path));
                path = None;
            }
            Ordering::Less | Ordering::Equal => {}
        }
        self.show(key, password.as_ref().map_or("null".to_owned(), |_| quote("<redacted>")));
        self.show(file_key, path.as_deref().map_or("null".to_owned(), quote));
        let Some(path) = path else { return password };
        let place = self.settings.place(file_key);
        self.password_file(&path, &place, file_key.path)
    }

    /// Reads a password from the first line of the file at `path`. A running proxy follows changes of that file.
    pub(super) fn password_file(&mut self, path: &str, place: &Location, key: &str) -> Option<Secret> {
        let known = self.password_files.iter().find(|file| file.path() == path).cloned();
        let file = if let Some(file) = known {
            file
        } else {
            let opened = PasswordFile::open(path).map(Arc::new);
            let file = opened.map_err(|text| self.problems.push(Finding::new(place.clone(), key, text))).ok()?;
            self.password_files.push(Arc::clone(&file));
            file
        };
        let password = Secret::in_file(file);
        if let Some(warning) = password.warning() {
            self.warnings.push(Finding::new(place.clone(), key, format!("the password in {} {warning}", quote(path))));
        }
        let others_may_read = Path::new(path).metadata().is_ok_and(|file| file.permissions().mode() & 0o004 != 0);
        if others_may_read {
            let text = format!("others may read {}; `chmod o-r` it", quote(path));
            self.warnings.push(Finding::new(place.clone(), key, text));
        }
        Some(password)
    }

    /// Calls `read` with the name and value of each field of the configuration list entry `entry`, and records the
    /// errors that it returns. An entry that is not a mapping is passed as a single field named `address`.
    pub(super) fn each_field(
        &mut self,
        entry: &mut ListEntry<'_>,
        mut read: impl FnMut(&str, &Raw) -> Result<(), String>,
    ) {
        let written = match std::mem::replace(&mut entry.value, Raw::Nothing) {
            Raw::Map(written) => written,
            raw => {
                if let Err(text) = read("address", &raw) {
                    self.entry_error(entry, text);
                }
                return;
            }
        };
        for (index, (name, raw)) in written.iter().enumerate() {
            let earlier = written.iter().take(index).filter(|(other, _)| other == name).count();
            let result = match earlier {
                0 => read(name, raw),
                _ => Err("is given twice; keep one of the two".to_owned()),
            };
            if let Err(text) = result {
                let part = [entry.part.as_slice(), &[PathStep::Key(name.clone(), earlier)]].concat();
                let shown = format!("{}.{}", named(entry.key.path, &entry.part), redact_key(name, raw));
                self.problems.push(Finding::new(entry.origin.place(&part), shown, text));
            }
        }
    }

    /// Returns the entries of the list setting `key`, which must have 1 to `max` of them. Returns `None` if the key is
    /// unset, or after recording an error for an invalid list. `example` is a valid entry, for the error message.
    pub(super) fn entries<'a>(&mut self, key: &'a Key, max: usize, example: &str) -> Option<Vec<ListEntry<'a>>> {
        let Given { value, origin } = self.settings.given(key)?.clone();
        let values = match listed(value) {
            Ok(values) => values,
            Err(Raw::Refused) => return None,
            Err(other) => {
                self.report(key, format!("is {}; it must be a list, as in `[\"{example}\"]`", other.describe()));
                return None;
            }
        };
        let has_addresses =
            [keys::PRIMARIES.path, keys::CLUSTER.path, keys::UPSTREAM.path, keys::LISTEN.path].contains(&key.path);
        let values =
            if has_addresses { split_addresses(values, &origin) } else { values.into_iter().enumerate().collect() };
        if values.is_empty() || values.len() > max {
            self.report(key, format!("has {} entries; expected: {}", values.len(), key.range()));
            return None;
        }
        let entry =
            |(index, value)| ListEntry { key, value, origin: origin.clone(), part: vec![PathStep::Item(index)] };
        Some(values.into_iter().map(entry).collect())
    }

    pub(super) fn warn_entry(&mut self, entry: &ListEntry<'_>, text: &str) {
        self.warnings.push(Finding::new(entry.origin.place(&entry.part), named(entry.key.path, &entry.part), text));
    }

    pub(super) fn entry_error(&mut self, entry: &ListEntry<'_>, text: String) {
        self.problems.push(Finding::new(entry.origin.place(&entry.part), named(entry.key.path, &entry.part), text));
    }

    /// Converts the configured value of `key` with `read`. Returns `None` if the key is unset, or after recording an
    /// error for an invalid value.
    pub(super) fn value<T>(&mut self, key: &Key, read: impl FnOnce(&Raw) -> Result<T, String>) -> Option<T> {
        let read = match &self.settings.given(key)?.value {
            Raw::Refused => return None,
            raw => read(raw),
        };
        read.map_err(|text| self.report(key, text)).ok()
    }

    /// Records the text that the `check` subcommand prints as the key's value.
    pub(super) fn show(&mut self, key: &'static Key, value: impl Into<String>) {
        let place = self.settings.place(key);
        self.shown.push((key, Shown::Value(value.into()), place));
    }

    /// Records the lines that the `check` subcommand prints for a key whose value is a list.
    pub(super) fn show_list(&mut self, key: &'static Key, lines: Vec<String>) {
        let place = self.settings.place(key);
        self.shown.push((key, Shown::List(lines), place));
    }
}

/// One entry of a list in the configuration, with the source that set it and its position in the list, for error
/// messages.
pub(super) struct ListEntry<'a> {
    pub(super) key: &'a Key,
    pub(super) value: Raw,
    pub(super) origin: Origin,
    pub(super) part: Vec<PathStep>,
}

/// Coerces a value to a list. Also accepts a single entry, and comma-separated text as used in variables. Any other
/// value is returned as the error.
pub(super) fn listed(value: Raw) -> Result<Vec<Raw>, Raw> {
    // A flag or variable may contain a YAML flow list. `[::1]` and `[ab]:*` are not lists.
    if let Raw::Loose { text, .. } = &value
        && text.trim_start().starts_with('[')
        && text.trim().trim_matches(['[', ']']).parse::<std::net::Ipv6Addr>().is_err()
        && let Ok(Raw::List(values)) = super::raw::parse(text)
    {
        return Ok(values);
    }
    match mapping(value) {
        Raw::List(values) => Ok(values),
        Raw::Loose { text, .. } => Ok(text.split(',').map(|entry| Raw::loose(entry.trim())).collect()),
        Raw::Text(text) => Ok(text.split(',').map(|entry| Raw::Text(entry.trim().to_owned())).collect()),
        one @ Raw::Map(_) => Ok(vec![one]),
        other => Err(other),
    }
}

/// Parses text from a flag or variable as a YAML flow mapping if it looks like one. Other values, including hash tags
/// such as `{jobs}`, are returned unchanged.
pub(super) fn mapping(value: Raw) -> Raw {
    match &value {
        Raw::Loose { text, .. }
            if text.trim_start().starts_with('{') && (text.contains(": ") || text.contains("\":")) =>
        {
            super::raw::parse(text).unwrap_or(value)
        }
        _ => value,
    }
}

/// Returns a text value in the form that an error may quote: as written, or redacted if it may contain a password.
pub(super) fn quotable(raw: &Raw) -> Option<&str> {
    match raw {
        Raw::Text(text) | Raw::Loose { quotable: text, .. } => Some(Secret::redact(text)),
        _ => None,
    }
}

/// Builds the error message for an invalid text value. `what` states the problem, and `expected` the valid values.
fn invalid_value(raw: &Raw, what: &str, expected: &str) -> String {
    match quotable(raw) {
        Some(text) => format!("`{}` {what}; expected: {expected}", text.escape_debug()),
        None => type_error(raw, "text", expected),
    }
}

fn out_of_range(number: impl std::fmt::Display, key: &Key) -> String {
    format!("{number} is out of range; expected: {}", key.range())
}

fn type_error(raw: &Raw, wanted: &str, range: &str) -> String {
    format!("is {}, not {wanted}; expected: {range}", raw.describe())
}

pub(super) fn integer(raw: &Raw, range: &str) -> Result<i128, String> {
    match raw {
        Raw::Integer(number) => Ok(*number),
        // Helm and spreadsheets write 604800000 as 6.048e+08.
        Raw::Number(number) => whole(*number).ok_or_else(|| type_error(raw, "an integer", range)),
        // Templates often quote every value.
        Raw::Text(text) | Raw::Loose { text, .. } => {
            let text = text.trim();
            let number = text.parse().ok().or_else(|| whole(text.parse().ok()?));
            number.ok_or_else(|| invalid_value(raw, "is not an integer", range))
        }
        other => Err(type_error(other, "an integer", range)),
    }
}

/// Converts `number` to an integer. Returns `None` if it has a fractional part or does not fit.
fn whole(number: f64) -> Option<i128> {
    number.to_string().parse().ok()
}

pub(super) fn boolean(raw: &Raw, range: &str) -> Result<bool, String> {
    match raw {
        Raw::Boolean(value) => Ok(*value),
        Raw::Text(text) | Raw::Loose { text, .. } => {
            parse_boolean(text).ok_or_else(|| invalid_value(raw, "is not a boolean", range))
        }
        other => Err(type_error(other, "a boolean", range)),
    }
}

/// Reads a password; null or empty means none. Errors never quote the value.
pub(super) fn secret(raw: &Raw) -> Result<Option<Secret>, String> {
    match raw {
        Raw::Nothing => Ok(None),
        raw => text(raw).map(|text| Some(text.to_owned()).filter(|text| !text.is_empty()).map(Secret::new)),
    }
}

/// Reads the path of a password file; null means none.
fn secret_path(raw: &Raw) -> Result<Option<String>, String> {
    match raw {
        Raw::Nothing => Ok(None),
        raw => text(raw).map(|path| Some(path.to_owned())),
    }
}

/// Returns a configuration value as a string, whether it came from the file, a variable or a flag. Fails with a message
/// if it has another type.
pub(super) fn text(raw: &Raw) -> Result<&str, String> {
    match raw {
        Raw::Text(text) | Raw::Loose { text, .. } => Ok(text),
        Raw::Nothing => Err("has no value; write text".to_owned()),
        other => Err(format!("is {}, not text; put it in quotes", other.describe())),
    }
}

/// Reads a keyword. Accepts `false` for `off`, since many YAML tools rewrite it that way.
fn word(raw: &Raw) -> Result<&str, String> {
    if let Raw::Boolean(false) = raw { Ok("off") } else { text(raw) }
}

/// Parses a decimal number between 0 and 4294 with at most six decimal places, and returns it in millionths.
fn parts_per_million(number: &str) -> Option<u32> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    if decimals.len() > 6 || !whole.bytes().chain(decimals.bytes()).all(|b| b.is_ascii_digit()) {
        return None;
    }
    let millionths = if decimals.is_empty() { 0 } else { format!("{decimals:0<6}").parse().ok()? };
    whole.parse::<u32>().ok()?.checked_mul(1_000_000)?.checked_add(millionths)
}
