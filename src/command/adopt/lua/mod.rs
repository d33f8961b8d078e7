//! The subset of Lua that lock scripts use, evaluated against one key in memory.
//!
//! A script is untrusted input. There is no `while`, no recursion and no global variable. Every expression costs a step, a string
//! more by its length, and the step budget bounds both time and memory. Anything outside the subset is refused by name, never
//! guessed. Anything inside it ends as on Redis 7 (Lua 5.1), errors included. A few constructs that only Dragonfly (Lua 5.4)
//! accepts are supported as well.
//!
//! The parser is our own because its depth has to be bounded.

mod commands;
mod evaluator;
mod format;
mod key_names;
mod lexer;
mod library;
mod parser;
mod tree;
mod value;

use std::sync::Arc;

use bytes::Bytes;

use self::evaluator::Evaluation;
pub(super) use self::key_names::{KeyTemplate, NAME_PART_BYTES};
use self::tree::{Expression, LocalFunction, Statement};
use self::value::{LuaValue, first};
use super::one_key::OneKey;
use super::scripts::ScriptDigest;
use crate::command::CommandError;
use crate::limits::{SCRIPT_BYTES, SCRIPT_DEPTH};
use crate::protocol::Reply;

/// A script that has been read.
#[derive(Clone, Default)]
pub(super) struct Lua {
    pub(super) text: Bytes,
    /// What its `#!lua` line declares, if it has one.
    access: Option<Access>,
    body: Vec<Statement>,
    /// Each with the line that its error names.
    expressions: Vec<(Expression, usize)>,
    functions: Vec<LocalFunction>,
    /// The names of the variables. Without recursion each has one value at a time, and so one place.
    variables: Vec<Bytes>,
}

/// Whether a script may call commands that write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    ReadWrite,
    ReadOnly,
}

/// One call of a script.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Invocation {
    pub(super) digest: ScriptDigest,
    pub(super) keys: Vec<Bytes>,
    pub(super) arguments: Vec<Bytes>,
    /// `ReadOnly` for `EVAL_RO` and `EVALSHA_RO`.
    pub(super) access: Access,
    /// The patterns of the adopted keys, which the script must not write on the upstream.
    pub(super) patterns: Arc<[Bytes]>,
}

impl PartialEq for Lua {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Lua {}

impl Lua {
    /// Reads a script, or says in words why it is none that is run here.
    pub(super) fn parse(text: &Bytes) -> Result<Self, String> {
        if text.len() > SCRIPT_BYTES {
            return Err(too_long());
        }
        parser::parse(text)
    }

    /// The script's reply, its own errors among them; what it has done is in `key`.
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

    /// The texts that stand in it, among them the names of its commands.
    pub(super) fn literals(&self) -> impl Iterator<Item = &Bytes> {
        self.expressions.iter().filter_map(|(expression, _)| match expression {
            Expression::Constant(LuaValue::Text(text)) => Some(text),
            _ => None,
        })
    }
}

/// Why a script is refused whose text is not even kept.
pub(super) fn too_long() -> String {
    format!("it is longer than {SCRIPT_BYTES} bytes")
}

fn too_deep() -> String {
    format!("it is nested more than {SCRIPT_DEPTH} deep")
}

fn not_lua(line: usize) -> String {
    format!("line {line} is not understood")
}

/// Why a script does not come to its end.
enum Halt {
    /// A Lua error with this message. As on a server, earlier commands keep their effect.
    Raised(Bytes),
    /// The same for an error reply, which has its own error code.
    ErrorReply(String),
    /// A library function raises an error whose message is not reproduced here. Unless `pcall` catches it, the script is refused
    /// for this reason.
    BadArgument(String),
    /// It does what is not worked out here. Nothing is done.
    Unsupported(String),
    /// One of its commands cannot be answered now. Nothing is done.
    Refused(CommandError),
}

/// Lua leaves the length of such a list open.
fn gaps() -> Halt {
    Halt::Unsupported("it has a list with gaps".to_owned())
}
