//! The Lua scripts that run on the primaries, one file each in `scripts/`.
//!
//! A file begins with its KEYS, ARGV and result. It gets helpers with `local name = require('lib.name')`. Servers have no
//! `require`, so the helper's text takes the place of that line. Comments must have lines of their own, and are not sent.

use std::sync::{LazyLock, OnceLock};

use crate::lock::FENCE_PREFIX;

macro_rules! scripts {
    ($($script:ident = $name:literal,)*) => {
        $(pub static $script: Script = Script::new($name, include_str!(concat!("scripts/", $name, ".lua")));)*

        /// Every script.
        pub static ALL: &[&Script] = &[$(&$script),*];
    };
}

scripts! {
    ACCEPT = "accept",
    EXTEND = "extend",
    EXTEND_MANY = "extend_many",
    MARK = "mark",
    NEGOTIATE = "negotiate",
    PERMIT = "permit",
    PROLONG = "prolong",
    RAISE = "raise",
    RAISE_MANY = "raise_many",
    RECLAIM = "reclaim",
    RECLAIM_MANY = "reclaim_many",
    RECORD_EVICTIONS = "record_evictions",
    REFILL_CLAIM = "refill_claim",
    REFILL_FINISH = "refill_finish",
    REFILL_READ = "refill_read",
    REFILL_WRITE = "refill_write",
    RELEASE = "release",
    RELEASE_ADOPTED = "release_adopted",
    RELEASE_MANY = "release_many",
    RELEASE_WITH_TOMBSTONE = "release_with_tombstone",
    RELEASE_WITH_TOMBSTONE_MANY = "release_with_tombstone_many",
    REPAIR = "repair",
    REPAIR_MANY = "repair_many",
    REPAIR_READ = "repair_read",
    REPAIR_READ_MANY = "repair_read_many",
    SCAN_LOCKS = "scan_locks",
    SEAL = "seal",
    SHARED_EXTEND = "shared_extend",
    SHARED_EXTEND_MANY = "shared_extend_many",
    SHARED_LIST = "shared_list",
    SHARED_RELEASE = "shared_release",
    SHARED_RELEASE_MANY = "shared_release_many",
    SHARED_TAKE = "shared_take",
    SHARED_TAKE_MANY = "shared_take_many",
    STORE_STEP = "store_step",
    REFUTE_STEP = "refute_step",
    TAKE_OVER = "take_over",
    TAKE_OVER_MANY = "take_over_many",
    TRIAL = "trial",
}

macro_rules! helpers {
    ($($name:literal),* $(,)?) => {
        [$(($name, include_str!(concat!("scripts/lib/", $name, ".lua")))),*]
    };
}

/// The name and the text of each helper.
const HELPERS: &[(&str, &str)] = &helpers![
    "KEY_BLOCKER",
    "TOMBSTONE",
    "adopted",
    "batch",
    "each_key",
    "extend",
    "extend_shared",
    "is_error",
    "markers",
    "now_ms",
    "outcomes",
    "overwrite",
    "read_record",
    "readers",
    "reclaim",
    "release_shared",
    "release_with_tombstone",
    "repair",
    "seals",
    "step_report",
    "take_over",
    "take_shared",
    "tokens",
    "votes",
];

/// The first line of every script: an empty list of Dragonfly script flags. Other servers treat it as a Lua comment.
///
/// An operator can configure Dragonfly to run scripts non-atomically (`default_lua_flags`, `disable-atomicity`). Other
/// clients could then write in the middle of a script: an extend could find its own record and then set the expiry of
/// the next holder's. A script that declares its own flags overrides that default and runs atomically.
const NO_FLAGS: &str = "--!df flags=\n";
/// The line that lets a script on Dragonfly use keys that it gets as arguments. It overrides later flags.
pub const UNDECLARED_KEYS: &[u8] = b"--!df flags=allow-undeclared-keys\n";

/// The code that precedes a script whose keys are passed as arguments, after their number.
pub static KEYS_FROM_ARGUMENTS: LazyLock<String> =
    LazyLock::new(|| assemble("", include_str!("scripts/lib/keys_from_arguments.lua")));

/// A Lua script.
#[derive(Debug)]
pub struct Script {
    name: &'static str,
    file: &'static str,
    assembled: OnceLock<Assembled>,
}

#[derive(Debug)]
struct Assembled {
    source: String,
    /// `EVALSHA` and the digest, encoded as RESP.
    evalsha: String,
}

impl Script {
    const fn new(name: &'static str, file: &'static str) -> Self {
        Self { name, file, assembled: OnceLock::new() }
    }

    /// Returns the name of its file, without the extension.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the text that is sent to a server.
    pub fn source(&self) -> &str {
        &self.assembled().source
    }

    /// Returns the SHA-1 digest of the source, in hex.
    pub fn digest(&self) -> &str {
        self.assembled().evalsha.lines().last().unwrap_or_default()
    }

    pub(crate) fn evalsha(&self) -> &[u8] {
        self.assembled().evalsha.as_bytes()
    }

    fn assembled(&self) -> &Assembled {
        self.assembled.get_or_init(|| {
            let source = assemble(NO_FLAGS, self.file);
            let evalsha = format!("$7\r\nEVALSHA\r\n$40\r\n{}\r\n", redis::Script::new(&source).get_hash());
            Assembled { source, evalsha }
        })
    }
}

/// Returns `head` and the code of `file`, with its helpers.
fn assemble(head: &str, file: &'static str) -> String {
    let mut lines = Vec::new();
    add_code(file, &mut lines, &mut Vec::new());
    format!("{head}{}\n", lines.join("\n"))
}

fn add_code(file: &'static str, lines: &mut Vec<&'static str>, included: &mut Vec<&'static str>) {
    for line in file.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("--")) {
        let required = line.split_once(" = require('lib.").and_then(|(_, name)| name.strip_suffix("')"));
        match HELPERS.iter().find(|(name, _)| Some(*name) == required) {
            None => lines.push(line),
            Some((name, _)) if included.contains(name) => {}
            Some((name, helper)) => {
                included.push(name);
                add_code(helper, lines, included);
                // The helper has defined the local of its name, and ends by returning it.
                lines.pop();
            }
        }
    }
}

/// The batch form of a script: it processes several distinct locks, and returns an array of the results.
///
/// A failure on one lock yields an error element at that position. If the script as a whole fails, each operation is sent
/// again by itself. So it must fail before its first write, or its operations must allow for that.
#[derive(Debug)]
pub(crate) struct GroupScript {
    pub(crate) script: &'static Script,
    /// Number of keys per lock.
    pub(crate) keys: u64,
    /// Number of arguments per lock.
    pub(crate) arguments: u64,
    /// What a lock's only key has between the configured prefix and the lock's name.
    pub(crate) key_prefix: &'static [u8],
    /// Number of commands per lock that follow the call.
    pub(crate) commands_after: u8,
}

impl GroupScript {
    pub(crate) const fn on_records(script: &'static Script, arguments: u64) -> Self {
        Self::on_keys(script, 1, arguments)
    }

    pub(crate) const fn on_counters(script: &'static Script, arguments: u64) -> Self {
        Self { key_prefix: FENCE_PREFIX, ..Self::on_records(script, arguments) }
    }

    pub(crate) const fn on_keys(script: &'static Script, keys: u64, arguments: u64) -> Self {
        Self { script, keys, arguments, key_prefix: b"", commands_after: 0 }
    }
}

#[cfg(test)]
mod tests;
