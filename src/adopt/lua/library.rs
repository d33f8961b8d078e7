//! The global names and functions that a script can use.

use bytes::Bytes;
use redlock_resp::{CommandError, Reply};

use super::Halt;
use super::evaluator::Evaluation;
use super::format::format;
use super::value::{LuaTable, LuaValue, number_in, truncated};
use crate::limits::SCRIPT_BYTES;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Builtin {
    RedisCall,
    RedisPcall,
    ErrorReply,
    StatusReply,
    Log,
    ReplicateCommands,
    Error,
    Assert,
    Pcall,
    ToNumber,
    ToString,
    Type,
    Unpack,
    Insert,
    Count,
    Concat,
    Format,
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

/// Returns the value of the Lua global `library.name`, such as `redis.call`, or of the plain global `name` if `library`
/// is empty. Returns `None` if this interpreter does not support it.
pub(super) fn global(library: &[u8], name: &[u8]) -> Option<LuaValue> {
    Some(LuaValue::Function(match (if library == b"server" { b"redis" } else { library }, name) {
        (b"", b"KEYS") => return Some(LuaValue::Table(0)),
        (b"", b"ARGV") => return Some(LuaValue::Table(1)),
        (b"", b"error") => Builtin::Error,
        (b"", b"tonumber") => Builtin::ToNumber,
        (b"", b"tostring") => Builtin::ToString,
        (b"", b"type") => Builtin::Type,
        (b"", b"assert") => Builtin::Assert,
        (b"", b"pcall") => Builtin::Pcall,
        (b"" | b"table", b"unpack") => Builtin::Unpack,
        (b"redis", b"call") => Builtin::RedisCall,
        (b"redis", b"pcall") => Builtin::RedisPcall,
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
        (b"table", b"concat") => Builtin::Concat,
        (b"string", b"format") => Builtin::Format,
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
        let reason = || format!("line {line} calls a function with arguments that it does not take here");
        let unusual = || Halt::Unsupported(reason());
        let bad_argument = || Halt::BadArgument(reason());
        let value = match (builtin, arguments) {
            (Builtin::RedisCall | Builtin::RedisPcall, _) => match self.command(arguments)? {
                Some(reply) if self.key.is_opaque() && reply == CommandError::WrongType.into() => LuaValue::Opaque,
                Some(Reply::Error(text)) if builtin == Builtin::RedisCall => {
                    return Err(Halt::ErrorReply(text.into_owned()));
                }
                Some(reply) => self.import(reply),
                None => LuaValue::Unknown(
                    "the reply to a write to another key, which is sent only after the script has run",
                ),
            },
            (Builtin::StatusReply, [LuaValue::Text(text)]) => self.allocate_status_table("ok", text.clone()),
            (Builtin::ErrorReply, [LuaValue::Text(text)]) => {
                // The first of several words is the error's code.
                let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
                self.allocate_status_table("err", [code, text.strip_prefix(b"-").unwrap_or(text)].concat())
            }
            (Builtin::Error, [LuaValue::Text(text)]) => return Err(Halt::Raised(text.clone())),
            (Builtin::Error, [LuaValue::Table(table)]) => {
                return Err(self.tables[*table].line("err").map_or_else(unusual, Halt::ErrorReply));
            }
            // A no-op: the message could contain lock values, which are secret because they can release a lock.
            (Builtin::Log, [_, _, ..]) => return Ok(Vec::new()),
            (Builtin::Assert, [value, ..]) if value.is_true() => return Ok(arguments.to_vec()),
            (Builtin::Assert, [_] | [_, LuaValue::Nil, ..]) => return Err(Halt::Raised("assertion failed!".into())),
            (Builtin::Assert, [_, message, ..]) => return Err(message.text().map_or_else(bad_argument, Halt::Raised)),
            (Builtin::Pcall, [LuaValue::Function(function), arguments @ ..]) => {
                return protected(self.nested(|run| run.call(*function, arguments)));
            }
            (Builtin::Pcall, [other, ..]) => {
                return protected(Err(Halt::Raised(format!("attempt to call a {} value", other.kind()).into())));
            }
            (Builtin::Format, [template, arguments @ ..]) => {
                let text = template.text().and_then(|template| format(&template, arguments));
                LuaValue::Text(text.ok_or_else(bad_argument)?.into())
            }
            (Builtin::Unpack, [LuaValue::Table(table), range @ ..]) => {
                return self.elements(*table, range)?.ok_or_else(bad_argument);
            }
            (Builtin::Concat, [LuaValue::Table(table), options @ ..]) => {
                LuaValue::Text(self.concatenate(*table, options)?.ok_or_else(bad_argument)?)
            }
            (Builtin::Insert, [LuaValue::Table(table), value]) => {
                let behind = LuaValue::count(self.length(*table)? + 1);
                return self.tables[*table].set(behind, value.clone()).map(|()| Vec::new());
            }
            (Builtin::Count, [LuaValue::Table(table)]) => LuaValue::count(self.length(*table)?),
            // serde_json bounds its own depth.
            (Builtin::DecodeJson, [LuaValue::Text(text)]) if text.len() <= SCRIPT_BYTES => {
                let failure = |_| if cjson_may_accept(text) { unusual() } else { bad_argument() };
                self.import_json(serde_json::from_slice(text).map_err(failure)?)?
            }
            (Builtin::DecodeJson, [LuaValue::Nil | LuaValue::Boolean(_)]) => return Err(bad_argument()),
            _ => computed(builtin, arguments).ok_or_else(unusual)?,
        };
        Ok(vec![value])
    }

    /// Returns the elements of the Lua table with index `table`, as `unpack` does. `range` holds the optional first and
    /// last position, which default to the whole list. Returns `None` if a position is not a number.
    fn elements(&mut self, table: usize, range: &[LuaValue]) -> Result<Option<Vec<LuaValue>>, Halt> {
        let index = |position: usize, default: LuaValue| {
            range.get(position).filter(|value| **value != LuaValue::Nil).unwrap_or(&default).number().map(truncated)
        };
        let length = LuaValue::count(self.length(table)?);
        let Some((first, last)) = index(0, LuaValue::count(1)).zip(index(1, length)) else { return Ok(None) };
        let mut elements = Vec::new();
        for index in first..=last {
            self.spend(1)?;
            elements.push(self.tables[table].get(&LuaValue::integer(index)));
        }
        Ok(Some(elements))
    }

    /// Implements Lua's `table.concat` for the table with index `table`. `options` are the optional separator and the
    /// first and last position. Returns `None` if an element is neither a string nor a number.
    fn concatenate(&mut self, table: usize, options: &[LuaValue]) -> Result<Option<Bytes>, Halt> {
        let separator = options.first().filter(|value| **value != LuaValue::Nil).cloned();
        let separator = separator.unwrap_or(LuaValue::Text(Bytes::new()));
        let Some(elements) = self.elements(table, options.get(1..).unwrap_or_default())? else { return Ok(None) };
        // Charged before the result is allocated: the separator is repeated for each element.
        for element in &elements {
            self.charge_for(element)?;
            self.charge_for(&separator)?;
        }
        let parts: Option<Vec<Bytes>> = elements.iter().map(LuaValue::text).collect();
        Ok(parts.zip(separator.text()).map(|(parts, separator)| parts.join(&*separator).into()))
    }

    /// Converts the reply of a `redis.call` to a Lua value. The commands that a script can run here never return nested
    /// arrays.
    fn import(&mut self, reply: Reply) -> LuaValue {
        match reply {
            Reply::Integer(number) => LuaValue::integer(number),
            Reply::Bulk(text) => LuaValue::Text(text),
            Reply::Status(text) => self.allocate_status_table("ok", text.into_owned()),
            Reply::Error(text) => self.allocate_status_table("err", text.into_owned()),
            Reply::Array(parts) => {
                let list = parts.into_iter().map(|part| self.import(part)).collect();
                self.allocate(LuaTable::of(list))
            }
            _ => LuaValue::Boolean(false),
        }
    }

    fn import_json(&mut self, json: serde_json::Value) -> Result<LuaValue, Halt> {
        use serde_json::Value as Json;
        self.nested(|run| {
            let mut table = LuaTable::default();
            match json {
                Json::Bool(truth) => return Ok(LuaValue::Boolean(truth)),
                Json::Number(number) => return Ok(number.as_f64().map_or_default(LuaValue::Number)),
                Json::String(text) => return Ok(LuaValue::Text(text.into())),
                // A function stands in for `cjson.null`: it is truthy, equals only itself, and becomes null in a reply.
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
            Ok(run.allocate(table))
        })
    }
}

/// Converts the outcome of a call to the return values of `pcall`: `true` and the results, or `false` and the error
/// message. If the proxy refuses the script as unsupported, that stays an `Err`: a real server would have raised no
/// error for `pcall` to catch.
pub(super) fn protected(outcome: Result<Vec<LuaValue>, Halt>) -> Result<Vec<LuaValue>, Halt> {
    let message = match outcome {
        Ok(values) => return Ok([vec![LuaValue::Boolean(true)], values].concat()),
        Err(Halt::Raised(message)) => LuaValue::Text(message),
        Err(Halt::ErrorReply(error)) => LuaValue::Text(error.into()),
        Err(Halt::BadArgument(_)) => LuaValue::Unknown("the error message of a library function"),
        Err(refusal) => return Err(refusal),
    };
    Ok(vec![LuaValue::Boolean(false), message])
}

/// Returns whether Redis' `cjson.decode` might accept `text` although a strict JSON parser has rejected it. `cjson` is
/// lenient about numbers and about the bytes in strings, and stops at a NUL byte.
fn cjson_may_accept(text: &[u8]) -> bool {
    let text = text.trim_ascii().to_ascii_lowercase();
    let unsigned = text.strip_prefix(b"-").or_else(|| text.strip_prefix(b"+")).unwrap_or(&text);
    matches!(unsigned, [b'{' | b'[' | b'"', ..] | [b'0', b'x', ..] | [b'n', b'a', b'n', ..])
        || text.contains(&0)
        || number_in(&text).is_some()
}

/// Calls a Lua library function whose result depends only on its arguments. Returns `None` if `builtin` is not such a
/// function, or does not accept these arguments.
fn computed(builtin: Builtin, arguments: &[LuaValue]) -> Option<LuaValue> {
    use LuaValue::{Boolean, Nil, Number, Text};
    let numbers = || arguments.iter().map(LuaValue::number).collect::<Option<Vec<f64>>>().map(Vec::into_iter);
    Some(match (builtin, arguments) {
        (Builtin::ReplicateCommands, _) => Boolean(true),
        (Builtin::ToNumber, [value] | [value, Number(10.0)]) => value.number().map_or(Nil, Number),
        (Builtin::ToString, [value]) => Text(value.display()?),
        (Builtin::Type, [value]) => Text(value.kind().into()),
        (Builtin::Length, [value]) => LuaValue::count(value.text()?.len()),
        (Builtin::Lower, [value]) => Text(value.text()?.to_ascii_lowercase().into()),
        (Builtin::Upper, [value]) => Text(value.text()?.to_ascii_uppercase().into()),
        (Builtin::Sub, [value, begin, end @ ..]) => {
            let text = value.text()?;
            // Indexes start at 1; negative ones count from the end.
            let position = |value: &LuaValue| {
                let position = truncated(value.number()?);
                let length = i64::try_from(text.len()).ok()?;
                Some(usize::try_from(if position < 0 { position + length + 1 } else { position }).unwrap_or(0))
            };
            let end = end.first().map_or(Some(text.len()), position)?.min(text.len());
            Text(text.slice(position(begin)?.saturating_sub(1).min(end)..end))
        }
        (Builtin::Floor, [value]) => Number(value.number()?.floor()),
        (Builtin::Ceiling, [value]) => Number(value.number()?.ceil()),
        (Builtin::Absolute, [value]) => Number(value.number()?.abs()),
        (Builtin::Largest, _) => Number(numbers()?.reduce(|most, next| if next > most { next } else { most })?),
        (Builtin::Smallest, _) => Number(numbers()?.reduce(|least, next| if next < least { next } else { least })?),
        _ => return None,
    })
}
