//! The part of Lua 5.1 that lock scripts are written in: read into a tree, and evaluated against one key in memory.
//!
//! A script is a client's input, so it is no program to be trusted with an interpreter. There is no `while`, no recursion and
//! no global variable. Every expression costs a step, a text more by its length, and steps are counted: that bounds time and
//! memory alike. What is outside of this part is refused by name, never guessed; what is inside ends as on Redis 7, errors included.
//!
//! The parser is our own since its depth has to be bounded.

mod evaluator;
mod lexer;
mod library;
mod parser;
mod tree;
mod value;

use bytes::Bytes;

use self::evaluator::Evaluation;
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
    body: Vec<Statement>,
    /// Each with the line that its error names.
    expressions: Vec<(Expression, usize)>,
    functions: Vec<LocalFunction>,
    /// The names of the variables. Without recursion each has one value at a time, and so one place.
    variables: Vec<Bytes>,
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
    pub(super) fn evaluate(
        &self,
        digest: ScriptDigest,
        [keys, arguments]: [&[Bytes]; 2],
        key: &mut OneKey<'_>,
    ) -> Result<Reply, CommandError> {
        let mut run = Evaluation::new(self, [keys, arguments], key);
        match run.returned(&self.body).and_then(|values| run.reply(&first(values))) {
            Ok(reply) => Ok(reply),
            Err(Halt::Error(text)) => {
                Ok(Reply::Error(format!("{text} script: {digest}, on @user_script:{}.", run.line).into()))
            }
            Err(Halt::Unsupported(reason)) => Err(digest.refused(run.key.name(), reason)),
            Err(Halt::Refused(error)) => Err(error),
        }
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
    /// It fails, as it would on a server. What it has done stays done.
    Error(String),
    /// It does what is not worked out here. Nothing is done.
    Unsupported(String),
    /// One of its commands cannot be answered now. Nothing is done.
    Refused(CommandError),
}

/// Lua leaves the length of such a list open.
fn gaps() -> Halt {
    Halt::Unsupported("it has a list with gaps".to_owned())
}
