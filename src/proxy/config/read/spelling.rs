//! Detects values that parse, but probably not as their author intended.
//!
//! YAML reads an unquoted `#Xy7k2` as a comment and `&Xy7k2` as an anchor, so such a password becomes null and turns
//! authentication off. Only the source text reveals this, not the parsed value.
//!
//! An invisible character in a name that all proxies must agree on, such as a carriage return from an environment file
//! saved on Windows, splits them into two groups that grant the same lock. It is refused rather than trimmed: running
//! proxies may already use the name with that character, and a proxy that trimmed it would cause the same split.

use redlock_net::files::{describe_invisible, is_invisible};
use redlock_net::stray_character;

use super::{Values, listed};
use crate::config::error::Finding;
use crate::config::keys::{
    KEYS, Key, {self},
};
use crate::config::raw::{
    PathStep, Raw, {self},
};
use crate::config::settings::{Given, named};

/// Fields in which null turns authentication off.
const PASSWORDS: [&str; 4] = ["password", "password_file", "second_password", "second_password_file"];
/// Configuration fields in which an invisible character matters, because the value is compared byte for byte: with that
/// of other proxies, with clients' keys, or by sentinels.
const NAMES: [&str; 5] = ["key_prefix", "adopt", "adopt_pending", "name", "service"];

/// The problem found with the spelling of one configured password or name, with its message.
#[derive(Debug)]
enum Verdict {
    Refuse(String),
    /// A warning, not an error: the value may be intentional.
    Warn(String),
}

/// The YAML text that a value was parsed from, and the value's path in it.
#[derive(Debug, Clone)]
struct YamlSource<'a> {
    text: &'a str,
    path: Vec<PathStep>,
}

impl Values {
    /// Checks the configured passwords and names for invisible characters, and for text that YAML parses as syntax. If
    /// any part of a key's value is refused, the key is marked as reported and is not read further.
    pub(super) fn check_spelling(&mut self) {
        for key in KEYS {
            let Some(Given { value, origin }) = self.settings.given(key).cloned() else { continue };
            let source = origin.source().map(|(text, path)| YamlSource { text, path: path.to_vec() });
            let mut verdicts = Vec::new();
            visit(key.section_and_name().1, &as_read(key, value), source.as_ref(), &[], &mut verdicts);
            for (part, verdict) in verdicts {
                let finding = |text| Finding::new(origin.place(&part), named(key.path, &part), text);
                match verdict {
                    Verdict::Warn(text) => self.warnings.push(finding(text)),
                    Verdict::Refuse(text) => {
                        self.problems.push(finding(text));
                        self.settings.refuse(key);
                    }
                }
            }
        }
    }
}

/// Returns a configured value in the form in which it is loaded: adopted patterns are split into a list,
/// with comma-separated entries trimmed. The values of other keys are unchanged.
fn as_read(key: &Key, value: Raw) -> Raw {
    if [keys::ADOPT.path, keys::ADOPT_PENDING.path].contains(&key.path) {
        listed(value).map_or_else(|other| other, Raw::List)
    } else {
        value
    }
}

/// Recursively collects the errors and warnings about passwords and names in `value`. `field` is the name of its field,
/// and `part` its path within the key.
fn visit(
    field: &str,
    value: &Raw,
    source: Option<&YamlSource<'_>>,
    part: &[PathStep],
    verdicts: &mut Vec<(Vec<PathStep>, Verdict)>,
) {
    let mut descend = |field: &str, value: &Raw, step: PathStep| {
        let append = |path: &[PathStep]| [path, std::slice::from_ref(&step)].concat();
        let source = source.map(|source| YamlSource { text: source.text, path: append(&source.path) });
        visit(field, value, source.as_ref(), &append(part), verdicts);
    };
    match value {
        _ if PASSWORDS.contains(&field) => {
            verdicts.extend(password(value, source).map(|verdict| (part.to_vec(), verdict)));
        }
        Raw::Text(text) | Raw::Loose { text, .. } if NAMES.contains(&field) => {
            let source = source.filter(|_| !comes_from_variable(value));
            verdicts.extend(name(text, source).map(|verdict| (part.to_vec(), verdict)));
        }
        Raw::List(items) => {
            for (index, item) in items.iter().enumerate() {
                descend(field, item, PathStep::Item(index));
            }
        }
        Raw::Map(entries) => {
            for (name, entry) in entries {
                descend(name, entry, PathStep::Key(name.clone(), 0));
            }
        }
        // A flag or a variable may hold YAML on one line.
        Raw::Loose { text, .. } if text.trim_start().starts_with(['[', '{']) => {
            if let Ok(inline) = raw::parse(text) {
                visit(field, &inline, Some(&YamlSource { text, path: Vec::new() }), part, verdicts);
            }
        }
        _ => {}
    }
}

/// Returns whether the configured value comes from a command-line flag, an environment variable or a `${NAME}` in the
/// file. Being `Raw::Loose` (text of undetermined type) does not prove that, since a `$$` in the file also produces it.
fn comes_from_variable(value: &Raw) -> bool {
    matches!(value, Raw::Loose { text, quotable } if quotable.replace("$$", "$") != *text || quotable == text)
}

fn password(value: &Raw, source: Option<&YamlSource<'_>>) -> Option<Verdict> {
    let (literal, text) = match value {
        Raw::Nothing => ("", ""),
        Raw::Text(text) => (text.as_str(), text.as_str()),
        Raw::Loose { text, quotable } => (quotable.as_str(), text.as_str()),
        // Other types are rejected when the key is read.
        _ => return None,
    };
    let misread = source.and_then(|source| misread(raw::spelling(source.text, &source.path)?, literal, source.text));
    misread.or_else(|| stray_character(text).map(Verdict::Warn))
}

/// Checks whether YAML has parsed some or all of a password as syntax. `spelling` is the source text, and `value` the
/// parsed result.
fn misread(spelling: &str, value: &str, document: &str) -> Option<Verdict> {
    let refuse = |what| Some(Verdict::Refuse(format!("is read by YAML as {what}, not as text; put it in quotes")));
    let warn = |what| Some(Verdict::Warn(format!("loses {what}; put it in quotes")));
    let mut rest = spelling.trim_start();
    if let Some(anchor) = rest.strip_prefix('&') {
        let (name, after) = anchor.split_at(anchor.find(|c| !is_anchor_character(c)).unwrap_or(anchor.len()));
        rest = after.trim_start();
        let mut aliases = document.split('*').skip(1).filter_map(|alias| alias.strip_prefix(name));
        let is_used = aliases.any(|after| !after.starts_with(is_anchor_character));
        let is_separate = after.starts_with(char::is_whitespace);
        let is_explicit = rest.starts_with(['"', '\'', '~', '$']) || rest.to_lowercase().starts_with("null");
        if !(is_used || (is_separate && is_explicit)) {
            return if is_separate && !value.is_empty() {
                warn("its first word, which YAML reads as an anchor")
            } else {
                refuse("an anchor (`&`)")
            };
        }
    }
    if rest.starts_with('!') {
        let (tag, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
        if !matches!(tag, "!!str" | "!!null") {
            return refuse("a tag (`!`)");
        }
        rest = after.trim_start();
    }
    let after_quotes = ['"', '\''].iter().find_map(|&c| rest.strip_prefix(c)?.strip_prefix(value)?.strip_prefix(c));
    let is_cut = match after_quotes {
        Some(after) => after.starts_with('#'),
        None => rest.strip_prefix(value).is_some_and(|after| may_be_text(after.trim_start_matches([' ', '\t']))),
    };
    match value {
        "" if is_cut => refuse("a comment (`#`)"),
        "" if rest.starts_with(['|', '>']) => refuse("an empty block (`|`, `>`)"),
        _ if is_cut && !value.starts_with("${") => warn("its end, which YAML reads as a comment (`#`)"),
        _ => None,
    }
}

fn is_anchor_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_')
}

/// Returns whether `text` starts with a comment that may have been meant as a value, because no space follows its `#`.
fn may_be_text(text: &str) -> bool {
    text.starts_with('#') && text.trim_start_matches('#').starts_with(|c: char| !c.is_whitespace())
}

fn name(text: &str, source: Option<&YamlSource<'_>>) -> Option<Verdict> {
    let outer_space = (text.starts_with(' ') || text.ends_with(' ')).then(|| "a space at its start or end".to_owned());
    let found = text.chars().find(|&c| is_invisible(c)).map(describe_invisible).or(outer_space)?;
    // Inside quotes, spaces and escape sequences are visible, and so probably intentional.
    let is_visible = source.and_then(|source| raw::spelling(source.text, &source.path)).is_some_and(|spelling| {
        let written = spelling.trim_start().lines().next().unwrap_or_default();
        written.starts_with(['"', '\'']) && !written.contains(|c| is_invisible(c) && text.contains(c))
    });
    Some(if is_visible {
        Verdict::Warn(format!("contains {found}; every proxy of the set must have exactly the same"))
    } else {
        let remedy = "if running proxies already use it, write it in the file in double quotes, as in \"name\\r\"";
        Verdict::Refuse(format!("contains {found}; remove it, or, {remedy}"))
    })
}
