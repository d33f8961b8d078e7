//! The subset of Lua that lock scripts use, evaluated against one key in memory.
//!
//! A script is untrusted input. There is no `while`, no recursion and no global variable. Every expression costs a
//! step, a string more by its length, and the step budget bounds both time and memory. Anything outside the subset is
//! refused by name, never guessed. Anything inside it ends as on Redis 7 (Lua 5.1), errors included. A few constructs
//! that only Dragonfly (Lua 5.4) accepts are supported as well.
//!
//! The parser is our own because its depth has to be bounded, and `deny.toml` does not allow the licence of `full_moon`.
//!
//! # The subset
//!
//! - Statements: `local`, assignment, `if`, `do`, numeric `for`, `for … in` with `ipairs` or `pairs` over a list,
//!   `break`, `return` and `local function`. There is no `...`.
//! - Values: `nil`, booleans, numbers, strings, and tables that are lists without gaps or have string keys.
//! - Operators: all of Lua 5.1, and `//`.
//! - Globals: `KEYS`, `ARGV`, `assert`, `error`, `pcall` (also of an anonymous function), `tonumber`, `tostring`,
//!   `type` and `unpack`.
//! - `redis` or `server`: `call`, `pcall`, `error_reply`, `status_reply`, `replicate_commands`, `log` (which logs
//!   nothing) and its levels.
//! - `string`: `format`, `len`, `lower`, `sub` and `upper`, also as methods. As on Dragonfly, `%s` formats `nil` and
//!   booleans.
//! - `table`: `concat`, `getn`, `insert` at the end, and `unpack`.
//! - `math`: `abs`, `ceil`, `floor`, `max` and `min`. `cjson`: `decode`.
//! - The first line may be `#!lua`, with the `flags=` of Redis 7.
//! - Commands: those on the lock, `TIME`, `SELECT`, `PUBLISH` (which returns 0), and a signal to waiters. A script may
//!   select only its connection's database, unless `adopt_shadows` is false.
//! - Limits: 16 kB of text, 10,000 steps, 64 levels of nesting, and 200 locals in scope.

mod commands;
mod evaluator;
mod format;
mod lexer;
mod library;
mod parser;
mod tree;
mod value;

use std::sync::Arc;

use bytes::Bytes;
use redlock_resp::glob::PatternSet;
use redlock_resp::{CommandError, Reply};

use self::evaluator::Evaluation;
use self::tree::{Expression, LocalFunction, Statement};
use self::value::{LuaValue, first};
use crate::limits::{SCRIPT_BYTES, SCRIPT_DEPTH};
use crate::one_key::OneKey;
use crate::scripts::ScriptDigest;

/// A parsed script.
#[derive(Clone, Default)]
pub(super) struct Lua {
    pub(super) text: Bytes,
    /// The access that the script's `#!lua` first line declares: `ReadOnly` if it has the flag `no-writes`, and
    /// otherwise `ReadWrite`. `None` if the script has no such line.
    access: Option<Access>,
    body: Vec<Statement>,
    /// All expressions, each with its line number for error messages.
    expressions: Vec<(Expression, usize)>,
    functions: Vec<LocalFunction>,
    /// The names of the script's local variables; a variable is identified by its index here. Recursion is not
    /// supported, so a variable has only one value at a time and needs only one slot.
    variables: Vec<Bytes>,
}

/// Whether a script may call commands that write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    ReadWrite,
    ReadOnly,
}

/// One call of a Lua script: its digest, its `KEYS` and `ARGV`, and what it may write.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Invocation {
    pub(super) digest: ScriptDigest,
    pub(super) keys: Vec<Bytes>,
    pub(super) arguments: Vec<Bytes>,
    /// Whether the script may write: `ReadOnly` if it was called with `EVAL_RO` or `EVALSHA_RO`.
    pub(super) access: Access,
    /// The key patterns of the `adopt` setting. The script must not write adopted keys on the upstream.
    pub(super) patterns: Arc<PatternSet>,
}

impl PartialEq for Lua {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Lua {}

impl Lua {
    /// Parses a script, or returns why it is not supported.
    pub(super) fn parse(text: &Bytes) -> Result<Self, String> {
        if text.len() > SCRIPT_BYTES {
            return Err(too_long());
        }
        parser::parse(text)
    }

    /// Runs the script and returns its reply, which may be an error that the script raised. Its effects are recorded in
    /// `key`.
    pub(super) fn evaluate(&self, call: &Invocation, key: &mut OneKey<'_>) -> Result<Reply, CommandError> {
        if (call.access, self.access) == (Access::ReadOnly, Some(Access::ReadWrite)) {
            return Ok(Reply::Error("ERR Can not execute a script with write flag using *_ro command.".into()));
        }
        let mut run = Evaluation::new(self, call, key);
        let error = match run.returned(&self.body).and_then(|values| run.reply(&first(values))) {
            Ok(reply) => return Ok(reply),
            Err(Halt::Raised(message)) => format!("ERR {}", String::from_utf8_lossy(&message)),
            Err(Halt::ErrorReply(error)) => error,
            Err(Halt::BadArgument(reason) | Halt::Unsupported(reason)) => {
                return Err(call.digest.refused(run.key.name(), reason));
            }
            Err(Halt::Refused(error)) => return Err(error),
        };
        Ok(Reply::Error(format!("{error} script: {}, on @user_script:{}.", call.digest, run.line).into()))
    }

    /// Returns the script's string literals, which include the names of the commands that it calls.
    pub(super) fn literals(&self) -> impl Iterator<Item = &Bytes> {
        self.expressions.iter().filter_map(|(expression, _)| match expression {
            Expression::Constant(LuaValue::Text(text)) => Some(text),
            _ => None,
        })
    }
}

/// Returns the error text for a script that is refused because it is longer than `SCRIPT_BYTES`.
pub(super) fn too_long() -> String {
    format!("it is longer than {SCRIPT_BYTES} bytes")
}

fn too_deep() -> String {
    format!("it is nested more than {SCRIPT_DEPTH} deep")
}

fn not_lua(line: usize) -> String {
    format!("line {line} is not understood")
}

/// Why a script stops early.
enum Halt {
    /// The script raised a Lua error with this message. As on a Redis server, the commands that it has already run keep
    /// their effect.
    Raised(Bytes),
    /// The script raised this error reply, which has its own error code, for example from a failed `redis.call`.
    /// Earlier commands keep their effect.
    ErrorReply(String),
    /// A library function was called with bad arguments. Lua would raise an error whose exact message this interpreter
    /// does not reproduce, so unless `pcall` catches it, the script is refused with this string as the reason.
    BadArgument(String),
    /// The script uses an unsupported feature. It has no effect.
    Unsupported(String),
    /// The script called a Redis command that the proxy does not allow on a lock. The client gets this error, and the
    /// script has no effect.
    Refused(CommandError),
}

/// Returns the error that refuses a script for using a Lua list with `nil` holes, whose length Lua leaves unspecified.
fn gaps() -> Halt {
    Halt::Unsupported("it has a list with gaps".to_owned())
}
