//! The `adopt` and `adopt_scripts` settings: which keys are adopted locks, and descriptions of the scripts that use
//! them.

use std::collections::HashMap;
use std::sync::Arc;

use redlock_adopt::{Adopt, Form, ScriptDigest};
use redlock_net::files::{parse_boolean, quote};

use super::keys;
use super::keys::{Texts, Typed};
use super::raw::Raw;
use super::read::{Values, text};

impl Values {
    /// Reads `adopt`, `adopt_pending` and `adopt_scripts`. Returns `None` if there are no patterns.
    pub(super) fn adopt(&mut self, has_upstream: bool) -> Option<Arc<Adopt>> {
        let patterns = self.words(&keys::ADOPT, "lock:*", check_pattern);
        let pending = self.words(&keys::ADOPT_PENDING, "lock:*", check_pattern);
        let mut scripts = HashMap::new();
        let example = "<SHA-1> release value -> 1 0 0";
        self.words(&keys::ADOPT_SCRIPTS, example, |line| {
            let (digest, form) = line.trim().split_once(' ').unwrap_or((line, ""));
            let digest = ScriptDigest::parse(digest.as_bytes())
                .ok_or_else(|| format!("must begin with the script's SHA-1 in 40 hex digits, as in `{example}`"))?;
            let form = Form::parse(form).map_err(|error| format!("{error}, as in `{example}`"))?;
            match scripts.insert(digest, form) {
                None => Ok(()),
                Some(_) => Err("names a script that stands in the list already; keep one".to_owned()),
            }
        });
        for (key, patterns) in [(&keys::ADOPT, &patterns), (&keys::ADOPT_PENDING, &pending)] {
            if !patterns.is_empty() && !has_upstream {
                self.report(key, "needs an `upstream`, which answers everything else that applications say");
            }
            if patterns.iter().any(|pattern| pattern.bytes().all(|byte| byte == b'*')) {
                self.warn(key, "makes every key a lock: nothing else can be stored");
            }
        }
        if pending.iter().any(|pattern| patterns.contains(pattern)) {
            self.report(&keys::ADOPT_PENDING, "has a pattern that is also in `adopt`; keep one");
        }
        if patterns.is_empty() && pending.is_empty() && !scripts.is_empty() {
            self.warn(&keys::ADOPT_SCRIPTS, "does nothing without `adopt`");
        }
        let may_overwrite = self.boolean(&keys::ADOPT_OVERWRITE);
        let has_shadows = self.boolean(&keys::ADOPT_SHADOWS);
        if !has_shadows && !pending.is_empty() {
            self.report(&keys::ADOPT_SHADOWS, "must be true while locks move with `adopt_pending`");
        }

        let mut adopt = Adopt::with_pending(patterns, pending, scripts)?;
        adopt.protects_holder = !may_overwrite;
        adopt.has_shadows = has_shadows;
        Some(Arc::new(adopt))
    }

    /// Reads a possibly empty list of strings, and validates each with `check`.
    pub(super) fn words(
        &mut self,
        key: &'static Typed<Texts>,
        example: &str,
        mut check: impl FnMut(&str) -> Result<(), String>,
    ) -> Vec<String> {
        let mut words = Vec::new();
        let is_empty = |raw: &Raw| match raw {
            Raw::List(entries) => entries.is_empty(),
            Raw::Nothing => true,
            Raw::Text(text) | Raw::Loose { text, .. } => matches!(text.trim(), "" | "[]"),
            _ => false,
        };
        let is_given = self.settings.given(key).is_some_and(|given| !is_empty(&given.value));
        let entries = if is_given { self.entries(key, key.value.0, example) } else { None };
        for entry in entries.unwrap_or_default() {
            let word = text(&entry.value).map(str::to_owned);
            match word.and_then(|word| check(&word).map(|()| word)) {
                Ok(word) => {
                    if let Some(text) = pattern_warning(&word) {
                        self.warn_entry(&entry, &text);
                    }
                    words.push(word);
                }
                Err(text) => self.entry_error(&entry, text),
            }
        }
        if words.is_empty() {
            self.show(key, "[]");
        } else {
            self.show_list(key, words.iter().map(|word| format!("- {}", quote(word))).collect());
        }
        words
    }
}

/// Returns a warning if a valid pattern was probably meant as something else.
pub(super) fn pattern_warning(pattern: &str) -> Option<String> {
    if parse_boolean(pattern).is_some() || matches!(pattern, "0" | "1" | "all" | "none") {
        Some(format!(
            "`{pattern}` is a pattern, not a switch, and matches only that name; write patterns, such as `[\"job:*\"]`, or `[]` for none"
        ))
    } else if pattern.contains(|c| matches!(c, '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}')) {
        Some("has curly quotes, which become part of the pattern; write straight ones".to_owned())
    } else {
        None
    }
}

/// Validates one entry of a list of key patterns.
pub(super) fn check_pattern(pattern: &str) -> Result<(), String> {
    if pattern.is_empty() {
        Err("is empty; write a key or a pattern".to_owned())
    } else if ["[\"", "['", "[*"].iter().any(|begin| pattern.starts_with(begin)) && !pattern.starts_with("[*]") {
        Err("looks like a list, and is none; write `[\"lock:*\", \"*:mutex\"]` or `lock:*,*:mutex`".to_owned())
    } else {
        Ok(())
    }
}
