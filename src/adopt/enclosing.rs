//! Runs the code of a lock that lives on the upstream, inside a script that first makes sure that the key is no shadow.
//!
//! That differs from running the code directly in these ways:
//!
//! - A script's flags apply, except Dragonfly's `disable-atomicity`, and those of `#!lua` beside other commands of a
//!   transaction.
//! - A script that catches an error with `pcall` sees the line numbers of the enclosing script.
//! - After `WATCH`, `EXEC` compares the value and the expiry, and so misses a lock that has both begun and ended.
//! - Lua rounds the reply of `HINCRBY` beyond 2^53.

use std::collections::BTreeSet;

use bytes::Bytes;
use redlock_core::adoption::OnFree;
use redlock_resp::{CommandError, Reply};

use crate::lua::Access;
use crate::one_key::{OneKey, deletes};
use crate::{Instruction, LockCode, ScriptDigest};

const DRAGONFLY_FLAGS: &str = "--!df flags=";
const ENCLOSING: &str = include_str!("enclosing.lua");

/// The version of a free lock in enclosing.lua.
const FREE: &[u8] = b"free";

impl LockCode {
    /// Returns the request that runs this code on the upstream. enclosing.lua describes the reply.
    pub fn enclosed(&self, on_free: OnFree) -> Vec<Bytes> {
        let watched = match &self.watch {
            None => Bytes::new(),
            Some(_) if self.name != "exec" => "any".into(),
            Some(_) if self.is_aborted() => "none".into(),
            Some(watch) => watch.first.get().cloned().flatten().unwrap_or(FREE.into()),
        };
        self.enclosed_if(watched, on_free)
    }

    /// Returns the request that deletes the lock which this code has `created` on the upstream, unless that has changed
    /// since. Returns `None` if the code has created none.
    pub fn undoing(&self, created: &[u8]) -> Option<Vec<Bytes>> {
        let deletion = || Self::command("del", self.resource.clone());
        (created != FREE).then(|| deletion().enclosed_if(Bytes::copy_from_slice(created), OnFree::Skip))
    }

    fn enclosed_if(&self, watched: Bytes, on_free: OnFree) -> Vec<Bytes> {
        let mut keys = vec![Bytes::copy_from_slice(self.resource.as_bytes())];
        let mut arguments = vec![if on_free == OnFree::Run { "begin" } else { "" }.into(), watched];

        let mut script = self.flags_line().into_bytes();
        script.extend(enclosing_lines().flat_map(str::bytes));
        script.extend(b"return {version");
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
        script.extend(b", created()}");

        let is_read_only =
            matches!(&self.instructions[..], [Instruction::Script(_, call)] if call.access == Access::ReadOnly);
        let head = [if is_read_only { "EVAL_RO" } else { "EVAL" }.into(), script.into(), keys.len().to_string().into()];
        head.into_iter().chain(keys).chain(arguments).collect()
    }

    /// Passes the lock's `version` on the upstream to the client's `WATCH`.
    pub fn observe_on_upstream(&self, version: &[u8]) {
        if let Some(watch) = &self.watch {
            watch.observe((version != FREE).then(|| Bytes::copy_from_slice(version)).as_ref());
        }
    }

    /// Returns the first line of the enclosing script, with the flags of those that it encloses.
    fn flags_line(&self) -> String {
        let mut flags = BTreeSet::new();
        for instruction in &self.instructions {
            let Instruction::Script(lua, call) = instruction else { continue };
            let line = lua.text.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default();
            let line = str::from_utf8(line).unwrap_or_default().trim_end();
            if line.starts_with("#!") && self.instructions.len() == 1 {
                return format!("{line}\n");
            }

            // The line below overrides the server's default flags, on which a script without its own may rely.
            let own = line.strip_prefix(DRAGONFLY_FLAGS).unwrap_or_else(|| self.flag_for_keys(&call.keys));
            flags.extend(own.split(char::is_whitespace).take(1).flat_map(|own| own.split([',', ';'])));
        }

        // The key must be checked atomically with the code, whatever the server's default is.
        flags.retain(|flag| !matches!(*flag, "" | "disable-atomicity"));
        format!("{DRAGONFLY_FLAGS}{}\n", Vec::from_iter(flags).join(","))
    }

    /// Returns the flag that a script needs if it writes a key that is not `declared`. Dragonfly stops all of its threads for such a
    /// script, so no other gets it.
    fn flag_for_keys(&self, declared: &[Bytes]) -> &'static str {
        let is_undeclared = |write: &Vec<Bytes>| match &write[..] {
            [name, keys @ ..] if deletes(name) => keys.iter().any(|key| !declared.contains(key)),
            [name, key, ..] => !name.eq_ignore_ascii_case(b"publish") && !declared.contains(key),
            _ => false,
        };
        let writes_undeclared = self.trial_states().any(|held| {
            let mut key = OneKey::new(self.resource.as_bytes(), held.as_ref(), Some(0));
            let _ = self.run(&mut key);
            key.deferred.iter().any(is_undeclared)
        });
        if writes_undeclared { "allow-undeclared-keys" } else { "" }
    }

    /// Gives the encoded error that a script has raised on the upstream its own line numbers and digest.
    pub fn as_own_error(&self, reply: &[u8]) -> Option<Reply> {
        const POSITION: &str = "user_script:";
        let [Instruction::Script(_, call)] = &self.instructions[..] else { return None };
        let error = str::from_utf8(reply.strip_prefix(b"-")?.strip_suffix(b"\r\n")?).ok()?;
        let (start, positions) = error.split_once(POSITION)?;

        // The flags and the head of the script's function take a line each.
        let offset = enclosing_lines().count() + 2;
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

/// Returns a client's script as a Lua function of `KEYS` and `ARGV`.
fn function_of(text: &[u8]) -> Vec<u8> {
    let comment = if text.starts_with(b"#!") { "--" } else { "" };
    [b"(function(KEYS, ARGV)\n", comment.as_bytes(), text, b"\nend)"].concat()
}

fn enclosing_lines() -> impl Iterator<Item = &'static str> {
    ENCLOSING.split_inclusive('\n').filter(|line| !line.starts_with("--"))
}

/// Appends `words` to the script's `table`, and returns the Lua expressions for them.
fn append(table: &str, all: &mut Vec<Bytes>, words: &[Bytes]) -> String {
    let expressions: Vec<String> = (1..=words.len()).map(|index| format!("{table}[{}]", all.len() + index)).collect();
    all.extend_from_slice(words);
    expressions.join(", ")
}
