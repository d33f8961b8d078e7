//! The global names and functions that a script can use.

use bytes::Bytes;

use super::Halt;
use super::evaluator::Evaluation;
use super::value::{LuaTable, LuaValue, truncated, written};
use crate::command::CommandError;
use crate::limits::SCRIPT_BYTES;
use crate::protocol::Reply;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Builtin {
    Call,
    ProtectedCall,
    ErrorReply,
    StatusReply,
    Log,
    ReplicateCommands,
    Error,
    ToNumber,
    ToString,
    Type,
    Unpack,
    Insert,
    Count,
    Sub,
    Length,
    Lower,
    Upper,
    Floor,
    Ceiling,
    Absolute,
    Largest,
    Smallest,
    DecodeJson,
}

/// The value of a global name, or of a library's member.
pub(super) fn global(library: &[u8], name: &[u8]) -> Option<LuaValue> {
    Some(LuaValue::Function(match (if library == b"server" { b"redis" } else { library }, name) {
        (b"", b"KEYS") => return Some(LuaValue::Table(0)),
        (b"", b"ARGV") => return Some(LuaValue::Table(1)),
        (b"", b"error") => Builtin::Error,
        (b"", b"tonumber") => Builtin::ToNumber,
        (b"", b"tostring") => Builtin::ToString,
        (b"", b"type") => Builtin::Type,
        (b"", b"unpack") => Builtin::Unpack,
        (b"redis", b"call") => Builtin::Call,
        (b"redis", b"pcall") => Builtin::ProtectedCall,
        (b"redis", b"error_reply") => Builtin::ErrorReply,
        (b"redis", b"status_reply") => Builtin::StatusReply,
        (b"redis", b"replicate_commands") => Builtin::ReplicateCommands,
        (b"redis", b"log") => Builtin::Log,
        (b"redis", level) => {
            let levels = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"];
            return levels.iter().position(|name| name.as_bytes() == level).map(LuaValue::count);
        }
        (b"table", b"insert") => Builtin::Insert,
        (b"table", b"getn") => Builtin::Count,
        (b"string", b"sub") => Builtin::Sub,
        (b"string", b"len") => Builtin::Length,
        (b"string", b"lower") => Builtin::Lower,
        (b"string", b"upper") => Builtin::Upper,
        (b"math", b"floor") => Builtin::Floor,
        (b"math", b"ceil") => Builtin::Ceiling,
        (b"math", b"abs") => Builtin::Absolute,
        (b"math", b"max") => Builtin::Largest,
        (b"math", b"min") => Builtin::Smallest,
        (b"cjson", b"decode") => Builtin::DecodeJson,
        _ => return None,
    }))
}

impl Evaluation<'_, '_> {
    pub(super) fn call(&mut self, builtin: Builtin, arguments: &[LuaValue]) -> Result<Vec<LuaValue>, Halt> {
        let line = self.line;
        let unusual =
            || Halt::Unsupported(format!("line {line} calls a function with arguments that it does not take here"));
        let value = match (builtin, arguments) {
            (Builtin::Call | Builtin::ProtectedCall, _) => match self.command(arguments)? {
                Reply::Error(text) if builtin == Builtin::Call => return Err(Halt::Error(text.into_owned())),
                reply => self.import(reply),
            },
            (Builtin::StatusReply, [LuaValue::Text(text)]) => self.keep_line("ok", text.clone()),
            (Builtin::ErrorReply, [LuaValue::Text(text)]) => {
                // The first of several words is the error's code.
                let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
                self.keep_line("err", [code, text.strip_prefix(b"-").unwrap_or(text)].concat())
            }
            (Builtin::Error, [LuaValue::Text(text)]) => return Err(self.error(&String::from_utf8_lossy(text))),
            (Builtin::Error, [LuaValue::Table(table)]) => {
                return Err(self.tables[*table].line("err").map_or_else(unusual, Halt::Error));
            }
            // It would write values into the log, which open locks.
            (Builtin::Log, [_, _, ..]) => return Ok(Vec::new()),
            (Builtin::Unpack, [LuaValue::Table(table)]) => {
                let length = self.length(*table)?;
                return Ok(self.tables[*table].list.iter().take(length).cloned().collect());
            }
            (Builtin::Insert, [LuaValue::Table(table), value]) => {
                let behind = LuaValue::count(self.length(*table)? + 1);
                return self.tables[*table].set(behind, value.clone()).map(|()| Vec::new());
            }
            (Builtin::Count, [LuaValue::Table(table)]) => LuaValue::count(self.length(*table)?),
            // serde_json bounds its own depth.
            (Builtin::DecodeJson, [LuaValue::Text(text)]) if text.len() <= SCRIPT_BYTES => {
                self.import_json(serde_json::from_slice(text).map_err(|_| unusual())?)?
            }
            _ => computed(builtin, arguments).ok_or_else(unusual)?,
        };
        Ok(vec![value])
    }

    fn command(&mut self, arguments: &[LuaValue]) -> Result<Reply, Halt> {
        let word = |value: &LuaValue| match value {
            LuaValue::Number(number) => Some(written(*number, 17).into()),
            other => other.text(),
        };
        let Some(words) = arguments.iter().map(word).collect::<Option<Vec<Bytes>>>() else {
            return Ok(Reply::Error("ERR Lua redis lib command arguments must be strings or integers".into()));
        };
        match self.key.run(&words) {
            Ok(reply) => Ok(reply),
            Err(CommandError::Arity(_)) => {
                Ok(Reply::Error("ERR Wrong number of args calling Redis command from script".into()))
            }
            Err(CommandError::AdoptedCommand { command, .. }) => Err(Halt::Unsupported(format!(
                "its {command} cannot be had over several primaries, where a lock is one key with a value and an expiry"
            ))),
            Err(error @ CommandError::AdoptedClock) => Err(Halt::Refused(error)),
            Err(mistake) => Ok(mistake.into()),
        }
    }

    /// What a script sees of a command's reply, which is a list at the deepest.
    fn import(&mut self, reply: Reply) -> LuaValue {
        match reply {
            Reply::Integer(number) => LuaValue::integer(number),
            Reply::Bulk(text) => LuaValue::Text(text),
            Reply::Status(text) => self.keep_line("ok", text.into_owned()),
            Reply::Error(text) => self.keep_line("err", text.into_owned()),
            Reply::Array(parts) => {
                let list = parts.into_iter().map(|part| self.import(part)).collect();
                self.keep(LuaTable::of(list))
            }
            _ => LuaValue::Boolean(false),
        }
    }

    fn import_json(&mut self, json: serde_json::Value) -> Result<LuaValue, Halt> {
        use serde_json::Value as Json;
        self.deeper(|run| {
            let mut table = LuaTable::default();
            match json {
                Json::Bool(truth) => return Ok(LuaValue::Boolean(truth)),
                Json::Number(number) => return Ok(number.as_f64().map(LuaValue::Number).unwrap_or_default()),
                Json::String(text) => return Ok(LuaValue::Text(text.into())),
                // As `cjson.null` it is true, equal to itself alone, and null in a reply.
                Json::Null => return Ok(LuaValue::Function(Builtin::DecodeJson)),
                Json::Array(parts) => {
                    for part in parts {
                        table.list.push(run.import_json(part)?);
                    }
                }
                Json::Object(fields) => {
                    for (name, part) in fields {
                        table.fields.insert(name.into(), run.import_json(part)?);
                    }
                }
            }
            Ok(run.keep(table))
        })
    }
}

/// The functions that need nothing but their arguments; `None`: not these.
fn computed(builtin: Builtin, arguments: &[LuaValue]) -> Option<LuaValue> {
    use LuaValue::{Boolean, Nil, Number, Text};
    let numbers = || arguments.iter().map(LuaValue::number).collect::<Option<Vec<f64>>>().map(Vec::into_iter);
    Some(match (builtin, arguments) {
        (Builtin::ReplicateCommands, _) => Boolean(true),
        (Builtin::ToNumber, [value] | [value, Number(10.0)]) => value.number().map_or(Nil, Number),
        (Builtin::ToString, [Nil]) => Text("nil".into()),
        (Builtin::ToString, [Boolean(truth)]) => Text(truth.to_string().into()),
        (Builtin::ToString, [value]) => Text(value.text()?),
        (Builtin::Type, [value]) => Text(value.kind().into()),
        (Builtin::Length, [value]) => LuaValue::count(value.text()?.len()),
        (Builtin::Lower, [value]) => Text(value.text()?.to_ascii_lowercase().into()),
        (Builtin::Upper, [value]) => Text(value.text()?.to_ascii_uppercase().into()),
        (Builtin::Sub, [value, begin, end @ ..]) => {
            let text = value.text()?;
            // Counted from 1, or back from the end.
            let place = |value: &LuaValue| {
                let (place, length) = (truncated(value.number()?), i64::try_from(text.len()).ok()?);
                Some(usize::try_from(if place < 0 { place + length + 1 } else { place }).unwrap_or(0))
            };
            let end = end.first().map_or(Some(text.len()), place)?.min(text.len());
            Text(text.slice(place(begin)?.saturating_sub(1).min(end)..end))
        }
        (Builtin::Floor, [value]) => Number(value.number()?.floor()),
        (Builtin::Ceiling, [value]) => Number(value.number()?.ceil()),
        (Builtin::Absolute, [value]) => Number(value.number()?.abs()),
        (Builtin::Largest, _) => Number(numbers()?.reduce(|most, next| if next > most { next } else { most })?),
        (Builtin::Smallest, _) => Number(numbers()?.reduce(|least, next| if next < least { next } else { least })?),
        _ => return None,
    })
}
