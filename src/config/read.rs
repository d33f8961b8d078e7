//! From what was written to what it means, one key at a time.
//!
//! Every reader takes a key of the table, checks the value against the key's own range and notes how `check` shows it.
//! A value that is wrong becomes a finding and the default stands in for it, so that the rest is read as well; nobody
//! gets a configuration in which that happened.
//!
//! Each entry of a list has a place of its own, and one that is wrong does not keep the others from being read. What the
//! entries are is the matter of `listen.rs`, `servers.rs` and `adopt.rs`.

mod spelling;

use std::cmp::Ordering;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::address::Secret;
use super::error::{Finding, Location, redact_key};
use super::keys;
use super::keys::{Boolean, Choice, Integer, Key, Typed, share};
use super::raw::{PathStep, Raw};
use super::settings::{Given, GivenValues, Origin, Shown, named, quote, read_text};
use crate::limits::{
    CLOCK_DRIFT_PPM, CLOCK_DRIFT_PPM_DEFAULT, KEY_PREFIX_BYTES, LOG_LEVEL_DEFAULT, SET_NAME_BYTES, SET_NAME_DEFAULT,
    USER_TIMEOUT_MS,
};
use crate::telemetry;

/// The settings, while they are being read.
pub(super) struct Values {
    pub(super) settings: GivenValues,
    pub(super) problems: Vec<Finding>,
    pub(super) warnings: Vec<Finding>,
    /// What `check` prints, in the order of reading.
    pub(super) shown: Vec<(&'static Key, Shown, Location)>,
}

impl Values {
    pub(super) fn new(settings: GivenValues, problems: Vec<Finding>) -> Self {
        let mut values = Self { settings, problems, warnings: Vec::new(), shown: Vec::new() };
        values.check_spelling();
        values
    }

    /// Reports that the key's value is wrong.
    pub(super) fn wrong(&mut self, key: &Key, text: impl Into<String>) {
        let place = self.settings.place(key);
        self.problems.push(Finding::new(place, key.path, text));
    }

    /// Reports something about the key's value that keeps nothing from starting.
    pub(super) fn warn(&mut self, key: &Key, text: impl Into<String>) {
        let place = self.settings.place(key);
        self.warnings.push(Finding::new(place, key.path, text));
    }

    /// Whether somebody gave the key.
    pub(super) fn is_given(&self, key: &Key) -> bool {
        self.settings.given(key).is_some()
    }

    /// A whole number, or the default.
    pub(super) fn integer(&mut self, key: &'static Typed<Integer>) -> u64 {
        self.integer_or(key, key.value.default)
    }

    /// A whole number, or this where nobody gave the key.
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

    /// `tcp.user_timeout_ms`, in milliseconds, which is `otherwise` what follows from other keys.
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

    /// `clock_drift_factor`, in parts per million.
    pub(super) fn clock_drift(&mut self) -> u32 {
        let key = &keys::CLOCK_DRIFT_FACTOR;
        let value = self.value(key, |raw| {
            // A float's shortest decimal form is what was written, as far as it fits six places.
            let number = match raw {
                Raw::Integer(number) => number.to_string(),
                Raw::Number(number) => number.to_string(),
                Raw::Text(text) | Raw::Loose { text, .. } => match text.trim().parse::<f64>() {
                    Ok(number) => number.to_string(),
                    Err(_) => return Err(not_quite(raw, "is not a number", &key.range())),
                },
                other => return Err(wrong_kind(other, "a number", &key.range())),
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

    /// `key_prefix`: text of a bounded length.
    pub(super) fn key_prefix(&mut self) -> String {
        let key = &keys::KEY_PREFIX;
        let value = self.value(key, |raw| {
            let text = text(raw)?;
            if text.len() > KEY_PREFIX_BYTES {
                return Err(format!("is {} bytes long; right is: {}", text.len(), key.range()));
            }
            Ok(text.to_owned())
        });
        let value = value.unwrap_or_default();
        self.show(key, quote(&value));
        value
    }

    /// `set_name`: the name of a set of primaries.
    pub(super) fn set_name(&mut self) -> String {
        let key = &keys::SET_NAME;
        let value = self.value(key, |raw| {
            let name = text(raw)?;
            if is_set_name(name) { Ok(name.to_owned()) } else { Err(not_quite(raw, "is no such name", &key.range())) }
        });
        let value = value.unwrap_or_else(|| SET_NAME_DEFAULT.to_owned());
        self.show(key, quote(&value));
        value
    }

    /// Yes or no.
    pub(super) fn boolean(&mut self, key: &'static Typed<Boolean>) -> bool {
        let value = self.value(key, |raw| boolean(raw, &key.range())).unwrap_or(key.value.0);
        self.show(key, value.to_string());
        value
    }

    /// What the word stands for that was chosen.
    pub(super) fn choice<T: Copy, const N: usize>(&mut self, key: &'static Typed<Choice<T, N>>) -> T {
        let Choice { words, meanings } = &key.value;
        let value = self.value(key, |raw| {
            // Tools that write YAML 1.1 make `true` of `on`.
            let word = if matches!(raw, Raw::Boolean(true)) && words.contains(&"on") { "on" } else { word(raw)? };
            let word = word.trim().to_ascii_lowercase().replace('-', "_");
            words.iter().position(|known| *known == word).ok_or_else(|| not_quite(raw, "is not known", &key.range()))
        });
        let value = value.unwrap_or(0);
        self.show(key, words[value]);
        meanings[value]
    }

    /// `log.level`: a tracing filter.
    pub(super) fn log_level(&mut self) -> String {
        let key = &keys::LOG_LEVEL;
        let value = self.value(key, |raw| {
            let filter = word(raw)?.trim();
            telemetry::check_filter(filter).map_err(|reason| {
                // The reason may quote a part of the filter.
                let is_safe = !reason.contains('`') || quotable(raw).is_some_and(|shown| shown.trim() == filter);
                let reason = if is_safe { format!(" ({reason})") } else { String::new() };
                not_quite(raw, "is not a filter", &format!("{}{reason}", key.range()))
            })?;
            Ok(filter.to_owned())
        });
        let value = value.unwrap_or_else(|| LOG_LEVEL_DEFAULT.to_owned());
        self.show(key, quote(&value));
        value
    }

    /// `quorum`: how many primaries must agree, if that was said.
    pub(super) fn quorum(&mut self) -> Option<i128> {
        let key = &keys::QUORUM;
        self.value(key, |raw| match raw {
            Raw::Nothing => Ok(None),
            raw => integer(raw, &key.range()).map(Some),
        })
        .flatten()
    }

    /// The password of `key`, or what the file has that `file_key` names; empty is none.
    pub(super) fn password(&mut self, key: &'static Key, file_key: &'static Key) -> Option<Secret> {
        let strength = |values: &Self, key: &Key| values.settings.given(key).map(|given| given.origin.strength());
        let (inline, file) = (strength(self, key), strength(self, file_key));
        let mut password = self.value(key, secret).flatten();
        let mut path = self.value(file_key, secret_path).flatten();
        match inline.cmp(&file) {
            // The stronger source has the last word, also when that is an empty password.
            Ordering::Greater => path = None,
            Ordering::Less if path.is_some() => password = None,
            Ordering::Equal if password.is_some() && path.is_some() => {
                self.wrong(file_key, format!("stands beside `{}`; keep one of the two", key.path));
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

    /// The first line of a file that holds a password.
    pub(super) fn password_file(&mut self, path: &str, place: &Location, key: &str) -> Option<Secret> {
        let mut wrong = |text: String| self.problems.push(Finding::new(place.clone(), key, text));
        let text = match read_text(Path::new(path)) {
            Ok(text) => text,
            Err((_, reason)) => {
                // What does not look like a path may be the password itself, given to the wrong key.
                let is_path = path.starts_with(['/', '.']) && !path.contains('+');
                let shown = quote(if is_path { Secret::redact(path) } else { Secret::REDACTED });
                wrong(format!("{shown} {reason}; it must be a readable file whose first line is the password"));
                return None;
            }
        };
        let line = text.lines().next().unwrap_or_default();
        if line.is_empty() {
            wrong(format!("{}: its first line is empty; it must be the password", quote(path)));
            return None;
        }
        let others_may_read = Path::new(path).metadata().is_ok_and(|file| file.permissions().mode() & 0o004 != 0);
        if others_may_read {
            let text = format!("others may read {}; `chmod o-r` it", quote(path));
            self.warnings.push(Finding::new(place.clone(), key, text));
        }
        Some(Secret::new(line.to_owned()))
    }

    /// Reads the fields of an entry that is a mapping, one by one; an address alone is a mapping of one.
    pub(super) fn each_field(
        &mut self,
        entry: &mut ListEntry<'_>,
        mut read: impl FnMut(&str, &Raw) -> Result<(), String>,
    ) {
        let written = match std::mem::replace(&mut entry.value, Raw::Nothing) {
            Raw::Map(written) => written,
            raw => {
                if let Err(text) = read("address", &raw) {
                    self.wrong_entry(entry, text);
                }
                return;
            }
        };
        for (index, (name, raw)) in written.iter().enumerate() {
            let earlier = written.iter().take(index).filter(|(other, _)| other == name).count();
            let result = match earlier {
                0 => read(name, raw),
                _ => Err("stands here a second time; keep one of the two".to_owned()),
            };
            if let Err(text) = result {
                let part = [entry.part.as_slice(), &[PathStep::Key(name.clone(), earlier)]].concat();
                let shown = format!("{}.{}", named(entry.key.path, &entry.part), redact_key(name, raw));
                self.problems.push(Finding::new(entry.origin.place(&part), shown, text));
            }
        }
    }

    /// The entries of a list. `None` when nobody gave the key, or it is wrong as a whole and reported.
    pub(super) fn entries<'a>(&mut self, key: &'a Key, most: usize, example: &str) -> Option<Vec<ListEntry<'a>>> {
        let Given { value, origin } = self.settings.given(key)?.clone();
        let values = match listed(value) {
            Ok(values) => values,
            Err(Raw::Refused) => return None,
            Err(other) => {
                self.wrong(key, format!("is {}; it must be a list, as in `[\"{example}\"]`", other.describe()));
                return None;
            }
        };
        if values.is_empty() || values.len() > most {
            self.wrong(key, format!("has {} entries; right is: {}", values.len(), key.range()));
            return None;
        }
        let entry =
            |(index, value)| ListEntry { key, value, origin: origin.clone(), part: vec![PathStep::Item(index)] };
        Some(values.into_iter().enumerate().map(entry).collect())
    }

    pub(super) fn warn_entry(&mut self, entry: &ListEntry<'_>, text: &str) {
        self.warnings.push(Finding::new(entry.origin.place(&entry.part), named(entry.key.path, &entry.part), text));
    }

    pub(super) fn wrong_entry(&mut self, entry: &ListEntry<'_>, text: String) {
        self.problems.push(Finding::new(entry.origin.place(&entry.part), named(entry.key.path, &entry.part), text));
    }

    /// The value as `read` understands it; `None` when nobody gave one, or it is wrong and was reported.
    pub(super) fn value<T>(&mut self, key: &Key, read: impl FnOnce(&Raw) -> Result<T, String>) -> Option<T> {
        let read = match &self.settings.given(key)?.value {
            Raw::Refused => return None,
            raw => read(raw),
        };
        read.map_err(|text| self.wrong(key, text)).ok()
    }

    /// Notes how `check` shows the key's value.
    pub(super) fn show(&mut self, key: &'static Key, value: impl Into<String>) {
        let place = self.settings.place(key);
        self.shown.push((key, Shown::Value(value.into()), place));
    }

    /// Notes how `check` shows a list: its lines.
    pub(super) fn show_list(&mut self, key: &'static Key, lines: Vec<String>) {
        let place = self.settings.place(key);
        self.shown.push((key, Shown::List(lines), place));
    }
}

/// One entry of a list: what was written, and where.
pub(super) struct ListEntry<'a> {
    pub(super) key: &'a Key,
    pub(super) value: Raw,
    pub(super) origin: Origin,
    pub(super) part: Vec<PathStep>,
}

/// The entries of what should be a list: also one that stands alone, and several with commas between them, as a variable has
/// them. Anything else comes back.
pub(super) fn listed(value: Raw) -> Result<Vec<Raw>, Raw> {
    // A flag or a variable may have the list as the file would. `[::1]` and `[ab]:*` stay what they are.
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

/// A flag or a variable may have a mapping as the file would, on one line. A hash tag, such as `{jobs}`, stays what it is.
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

/// Text as an error may quote it: as it was written, unless it may hold a password.
pub(super) fn quotable(raw: &Raw) -> Option<&str> {
    match raw {
        Raw::Text(text) | Raw::Loose { quotable: text, .. } => Some(Secret::redact(text)),
        _ => None,
    }
}

/// A value that is text but not the right one.
fn not_quite(raw: &Raw, what: &str, right: &str) -> String {
    match quotable(raw) {
        Some(text) => format!("`{}` {what}; right is: {right}", text.escape_debug()),
        None => wrong_kind(raw, "text", right),
    }
}

fn out_of_range(number: impl std::fmt::Display, key: &Key) -> String {
    format!("{number} is out of range; right is: {}", key.range())
}

fn wrong_kind(raw: &Raw, wanted: &str, range: &str) -> String {
    format!("is {}, not {wanted}; right is: {range}", raw.describe())
}

pub(super) fn integer(raw: &Raw, range: &str) -> Result<i128, String> {
    match raw {
        Raw::Integer(number) => Ok(*number),
        // Helm and spreadsheets write 604800000 as 6.048e+08.
        Raw::Number(number) => whole(*number).ok_or_else(|| wrong_kind(raw, "an integer", range)),
        // Templates put everything in quotes.
        Raw::Text(text) | Raw::Loose { text, .. } => {
            let text = text.trim();
            let number = text.parse().ok().or_else(|| whole(text.parse().ok()?));
            number.ok_or_else(|| not_quite(raw, "is not an integer", range))
        }
        other => Err(wrong_kind(other, "an integer", range)),
    }
}

/// A number without decimal places, exactly.
fn whole(number: f64) -> Option<i128> {
    number.to_string().parse().ok()
}

pub(super) fn boolean(raw: &Raw, range: &str) -> Result<bool, String> {
    match raw {
        Raw::Boolean(value) => Ok(*value),
        // `yes` and `on` are booleans to many tools that write YAML.
        Raw::Text(text) | Raw::Loose { text, .. } => match text.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            _ => Err(not_quite(raw, "is not a boolean", range)),
        },
        other => Err(wrong_kind(other, "a boolean", range)),
    }
}

/// A password is never quoted, whatever is wrong with it.
pub(super) fn secret(raw: &Raw) -> Result<Option<Secret>, String> {
    match raw {
        Raw::Nothing => Ok(None),
        raw => text(raw).map(|text| Some(text.to_owned()).filter(|text| !text.is_empty()).map(Secret::new)),
    }
}

/// A path; nothing is none.
fn secret_path(raw: &Raw) -> Result<Option<String>, String> {
    match raw {
        Raw::Nothing => Ok(None),
        raw => text(raw).map(|path| Some(path.to_owned())),
    }
}

/// Text, wherever it came from.
pub(super) fn text(raw: &Raw) -> Result<&str, String> {
    match raw {
        Raw::Text(text) | Raw::Loose { text, .. } => Ok(text),
        Raw::Nothing => Err("has no value; write text".to_owned()),
        other => Err(format!("is {}, not text; put it in quotes", other.describe())),
    }
}

/// One of some words. `off` is a boolean to many tools, which write `false` for it.
fn word(raw: &Raw) -> Result<&str, String> {
    if let Raw::Boolean(false) = raw { Ok("off") } else { text(raw) }
}

/// A decimal number between 0 and 4294 with at most six decimal places, in millionths.
fn parts_per_million(number: &str) -> Option<u32> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    if decimals.len() > 6 || !whole.bytes().chain(decimals.bytes()).all(|b| b.is_ascii_digit()) {
        return None;
    }
    let millionths = if decimals.is_empty() { 0 } else { format!("{decimals:0<6}").parse().ok()? };
    whole.parse::<u32>().ok()?.checked_mul(1_000_000)?.checked_add(millionths)
}

/// Whether this may be the name of a set of primaries.
pub fn is_set_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    (1..=SET_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}
