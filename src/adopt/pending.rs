//! Pending locks, which move from the upstream to the primaries while their application runs.
//!
//! Their lock code is sent to the upstream inside a script, the *guard*, which runs it only if the pattern's *switch* key
//! is unset or the lock's key exists. Otherwise the code is adopted. After the switch a key can only disappear from the
//! upstream, so each lock moves exactly once, at a moment at which it is free in both places.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use redlock_resp::{CommandError, Reply, glob};

use crate::lua::{Access, KeyTemplate};
use crate::{Adopt, Form, Instruction, LockCode, ScriptDigest, glob_matches};

/// A switch key is this, followed by its pattern.
pub const SWITCH_PREFIX: &[u8] = b"redlock-proxy:switch:";

pub(crate) const DRAGONFLY_FLAGS: &str = "--!df flags=";
const UNDECLARED_KEYS: &str = "allow-undeclared-keys";
const GUARD: &str = include_str!("pending.lua");

/// Returns the key that `adopt switch` sets for a pattern, in each database of the upstream.
pub fn switch_key(pattern: &[u8]) -> Bytes {
    [SWITCH_PREFIX, pattern].concat().into()
}

/// Returns the key that precedes the switch while a script is unseen. Each proxy then answers one of its calls with `NOSCRIPT`.
pub fn scripts_key(pattern: &[u8]) -> Bytes {
    [SWITCH_PREFIX, pattern, b":scripts"].concat().into()
}

impl Adopt {
    /// Like [`new`](Self::new), with the patterns of `adopt_pending` too.
    pub fn with_pending(
        mut patterns: Vec<String>,
        pending: Vec<String>,
        scripts: HashMap<ScriptDigest, Form>,
    ) -> Option<Self> {
        let pending_count = pending.len();
        patterns.extend(pending);
        Some(Self { pending_count, ..Self::new(patterns, scripts)? })
    }

    /// Returns the patterns of `adopt`.
    pub fn patterns(&self) -> &[Bytes] {
        self.patterns.split_at(self.patterns.len() - self.pending_count).0
    }

    /// Returns the patterns of `adopt_pending`.
    pub fn pending_patterns(&self) -> &[Bytes] {
        self.patterns.split_at(self.patterns.len() - self.pending_count).1
    }

    pub fn is_pending(&self, key: &[u8]) -> bool {
        glob_matches(self.pending_patterns(), key) && !glob_matches(self.patterns(), key)
    }

    /// Returns the pending patterns that match `key`. The switch of any of them moves the lock.
    pub fn pending_patterns_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Bytes> {
        self.pending_patterns().iter().filter(|pattern| glob::matches_key(pattern, key))
    }

    /// Returns the switch keys of those patterns.
    pub fn switches(&self, key: &[u8]) -> Vec<Bytes> {
        self.pending_patterns_of(key).map(|pattern| switch_key(pattern)).collect()
    }
}

/// How a pending lock's script names its switches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwitchKeys {
    Declared,
    /// A cluster of one shard refuses declared keys from different hash slots, but lets a script reach them.
    Undeclared,
}

impl LockCode {
    /// Returns the request that runs this code on the upstream, unless the lock has moved. `known` is the index of a switch
    /// that has been seen set. pending.lua describes the reply.
    pub fn for_upstream(&self, switches: &[Bytes], known: Option<usize>, form: SwitchKeys) -> Vec<Bytes> {
        let watched = match &self.watch {
            None => Bytes::new(),
            Some(_) if self.name != "exec" => "any".into(),
            Some(watch) => watch.first.get().cloned().flatten().filter(|_| !self.is_aborted()).unwrap_or("none".into()),
        };
        let declared = if form == SwitchKeys::Declared { switches } else { &[] };
        let mut keys = [&[Bytes::copy_from_slice(self.resource.as_bytes())], declared].concat();
        let mut arguments =
            vec![switches.len().to_string().into(), known.map_or(0, |index| index + 1).to_string().into(), watched];
        arguments.extend_from_slice(switches);

        let mut script = self.flags_line(form).into_bytes();
        // The guard must read the script's database, even if a transaction has changed the connection's.
        if let Some(database) = self.selected_databases().first() {
            script.extend(format!("redis.pcall('select', '{database}') ").bytes());
        }
        script.extend(guard_lines().flat_map(str::bytes));
        script.extend(b"return {version, state");
        for instruction in &self.instructions {
            match instruction {
                Instruction::Command(words) => {
                    // A call can list only 250 arguments.
                    let first = arguments.len() + 1;
                    arguments.extend_from_slice(words);
                    script.extend(format!(", redis.pcall(unpack(ARGV, {first}, {}))", arguments.len()).bytes());
                }
                Instruction::Script(lua, call) => {
                    script.extend(b", ");
                    script.extend(function_of(&lua.text));
                    let own_keys = append("KEYS", &mut keys, &call.keys);
                    let own_arguments = append("ARGV", &mut arguments, &call.arguments);
                    // A nil would end the list.
                    script.extend(format!("({{{own_keys}}}, {{{own_arguments}}}) or false").bytes());
                }
                Instruction::UnknownScript => {
                    script.extend(b", {err = 'NOSCRIPT No matching script. Please use EVAL.'}");
                }
            }
        }
        script.push(b'}');
        let is_read_only =
            matches!(&self.instructions[..], [Instruction::Script(_, call)] if call.access == Access::ReadOnly);
        let head = [if is_read_only { "EVAL_RO" } else { "EVAL" }.into(), script.into(), keys.len().to_string().into()];
        head.into_iter().chain(keys).chain(arguments).collect()
    }

    /// Whether the guard needs a global transaction on Dragonfly, which refuses that inside `MULTI`.
    pub fn has_global_guard(&self) -> bool {
        self.flags_line(SwitchKeys::Declared).contains(UNDECLARED_KEYS)
    }

    fn flags_line(&self, form: SwitchKeys) -> String {
        let texts = self.instructions.iter().filter_map(|instruction| match instruction {
            Instruction::Script(lua, _) => Some(&lua.text),
            Instruction::Command(_) | Instruction::UnknownScript => None,
        });
        flags_line(texts, self.instructions.len() == 1, form)
    }

    /// Gives the encoded error that a script has raised on the upstream its own line numbers and digest.
    pub fn as_own_error(&self, reply: &[u8]) -> Option<Reply> {
        const POSITION: &str = "user_script:";
        let [Instruction::Script(_, call)] = &self.instructions[..] else { return None };
        let error = str::from_utf8(reply.strip_prefix(b"-")?.strip_suffix(b"\r\n")?).ok()?;
        let (start, positions) = error.split_once(POSITION)?;

        // The flags and the head of the script's function take a line each.
        let offset = guard_lines().count() + 2;
        let mut text = start.to_owned();
        for part in positions.split(POSITION) {
            let (digits, rest) = part.split_at(part.bytes().take_while(u8::is_ascii_digit).count());
            let line = digits.parse::<usize>().ok()?.checked_sub(offset)?;
            text.extend([POSITION, &line.to_string(), rest]);
        }

        let own = call.digest.to_string();
        for label in [" script: ", "(call to "] {
            let digits = error.rsplit_once(label).and_then(|(_, rest)| rest.get(..own.len()));
            if let Some(enclosing) = digits.filter(|digits| ScriptDigest::parse(digits.as_bytes()).is_some()) {
                text = text.replace(enclosing, &own);
            }
        }
        Some(Reply::Error(text.into()))
    }

    /// Takes the upstream's encoded reply to the instruction at `index`. If it is an error that a server words differently
    /// outside a script, returns that wording, by which libraries choose a fallback.
    pub fn outside_script(&self, index: usize, reply: &[u8]) -> Option<Reply> {
        let Instruction::Command(words) = self.instructions.get(index)? else { return None };
        let (name, arguments) = words.split_first()?;
        let error = str::from_utf8(reply.strip_prefix(b"-")?).ok()?.trim_end();
        if error.contains("Unknown Redis command called") || error.contains("Unknown command called") {
            return Some(CommandError::unknown_command(name, arguments).into());
        }

        let reason = error.strip_prefix("ERR ")?;
        let denial = reason.strip_prefix("ACL failure in script: ");
        let denial = denial.or(reason.starts_with("The user executing the script").then_some(reason))?;
        Some(Reply::Error(format!("NOPERM {denial}").into()))
    }
}

/// Returns the first line of a script that encloses `texts`, with their own flags. `is_alone` means that it runs nothing else.
pub(crate) fn flags_line<'a>(texts: impl Iterator<Item = &'a Bytes>, is_alone: bool, form: SwitchKeys) -> String {
    let mut flags = BTreeSet::new();
    let mut has_undeclared_keys = form == SwitchKeys::Undeclared;
    for text in texts {
        let line = text.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default();
        let line = str::from_utf8(line).unwrap_or_default().trim_end();
        if line.starts_with("#!") && is_alone {
            let slots = if form == SwitchKeys::Undeclared { " flags=allow-cross-slot-keys" } else { "" };
            return format!("{line}{slots}\n");
        }

        match line.strip_prefix(DRAGONFLY_FLAGS) {
            Some(own) => flags.extend(own.split(char::is_whitespace).take(1).flat_map(|own| own.split([',', ';']))),
            // The line below overrides the server's default flags, on which the script may rely.
            None => has_undeclared_keys |= KeyTemplate::is_any_in(text),
        }
    }

    // The switch must be checked atomically with the code, whatever the server's default is.
    flags.retain(|flag| !matches!(*flag, "" | "disable-atomicity"));
    flags.extend(has_undeclared_keys.then_some(UNDECLARED_KEYS));
    format!("{DRAGONFLY_FLAGS}{}\n", Vec::from_iter(flags).join(","))
}

/// Returns a client's script as a Lua function of `KEYS` and `ARGV`.
pub(crate) fn function_of(text: &[u8]) -> Vec<u8> {
    let comment = if text.starts_with(b"#!") { "--" } else { "" };
    [b"(function(KEYS, ARGV)\n", comment.as_bytes(), text, b"\nend)"].concat()
}

fn guard_lines() -> impl Iterator<Item = &'static str> {
    GUARD.split_inclusive('\n').filter(|line| !line.starts_with("--"))
}

/// Appends `words` to the script's `table`, and returns the Lua expressions for them.
fn append(table: &str, all: &mut Vec<Bytes>, words: &[Bytes]) -> String {
    let expressions: Vec<String> = (1..=words.len()).map(|index| format!("{table}[{}]", all.len() + index)).collect();
    all.extend_from_slice(words);
    expressions.join(", ")
}
