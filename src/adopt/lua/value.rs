//! Lua's values, and the conversions between numbers and strings.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::format::general;
use super::library::Builtin;
use super::{Halt, gaps};

#[derive(Clone, PartialEq, Default)]
pub(super) enum LuaValue {
    #[default]
    Nil,
    Boolean(bool),
    Number(f64),
    Text(Bytes),
    /// A Lua table, stored as an index into `Evaluation::tables`. The index stays valid, because tables are never
    /// removed.
    Table(usize),
    Function(Builtin),
    /// A placeholder for a value that the proxy cannot compute, such as the reply to a write that is sent to the
    /// upstream later. The string describes it for the error message. A script may store it in a variable and return it
    /// from a function; any other use makes the proxy refuse the script.
    Unknown(&'static str),
    /// The result of reading a key that is held as a shared lock, and so has no string value. It is truthy and equals
    /// no string, so a script that compares before it releases finds that another client holds the lock. Returning it
    /// or passing it to a library function gives a `WRONGTYPE` error.
    Opaque,
}

impl LuaValue {
    #[expect(clippy::cast_precision_loss, reason = "Lua has no other numbers")]
    pub(super) fn integer(number: i64) -> Self {
        Self::Number(number as f64)
    }

    pub(super) fn count(count: usize) -> Self {
        Self::integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    pub(super) fn is_true(&self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }

    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::Text(_) => "string",
            Self::Table(_) => "table",
            Self::Function(_) => "function",
            Self::Unknown(_) => "unknown",
            Self::Opaque => "userdata",
        }
    }

    /// Converts to a number. As in Lua, a numeric string is coerced.
    pub(super) fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => number_in(text),
            _ => None,
        }
    }

    /// Converts to a string. As in Lua, a number is coerced, with 14 significant digits.
    pub(super) fn text(&self) -> Option<Bytes> {
        match self {
            Self::Number(number) => Some(general(*number, 14).into()),
            Self::Text(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// The result of `tostring`; `None` for tables and functions, whose address it would show.
    pub(super) fn display(&self) -> Option<Bytes> {
        match self {
            Self::Nil => Some("nil".into()),
            Self::Boolean(truth) => Some(truth.to_string().into()),
            other => other.text(),
        }
    }

    /// Fails, so that the script is refused as unsupported, if this value is [`Self::Unknown`]: a placeholder for a
    /// value that the proxy cannot compute.
    pub(super) fn require_known(&self) -> Result<(), Halt> {
        if let Self::Unknown(what) = self { Err(Halt::Unsupported(format!("it uses {what}"))) } else { Ok(()) }
    }

    /// Returns the zero-based list index that this value denotes as a table key, if any.
    pub(super) fn position(&self) -> Option<usize> {
        match self {
            Self::Number(number) if number.fract() == 0.0 => usize::try_from(truncated(*number)).ok()?.checked_sub(1),
            _ => None,
        }
    }
}

pub(super) fn first(values: Vec<LuaValue>) -> LuaValue {
    values.into_iter().next().unwrap_or_default()
}

pub(super) fn number_in(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text.trim_ascii()).ok()?;
    let Some((sign @ ("0" | "+0" | "-0"), digits)) = text.split_once(['x', 'X']) else { return text.parse().ok() };
    let number = digits.chars().try_fold(0.0, |sum, digit| Some(sum * 16.0 + f64::from(digit.to_digit(16)?)))?;
    (!digits.is_empty()).then_some(if sign == "-0" { -number } else { number })
}

/// Truncates toward zero. A number that is out of range becomes `i64::MIN`, as on servers running on x86.
#[expect(clippy::cast_possible_truncation, reason = "that is what it is for")]
pub(super) fn truncated(number: f64) -> i64 {
    if number.abs() < 2_f64.powi(63) { number as i64 } else { i64::MIN }
}

/// A Lua table: an array part, and fields with string keys.
#[derive(Default)]
pub(super) struct LuaTable {
    pub(super) list: Vec<LuaValue>,
    pub(super) fields: BTreeMap<Bytes, LuaValue>,
}

impl LuaTable {
    pub(super) fn of(list: Vec<LuaValue>) -> Self {
        Self { list, fields: BTreeMap::new() }
    }

    pub(super) fn get(&self, key: &LuaValue) -> LuaValue {
        let found = match key {
            LuaValue::Text(name) => self.fields.get(name),
            other => other.position().and_then(|position| self.list.get(position)),
        };
        found.cloned().unwrap_or_default()
    }

    pub(super) fn set(&mut self, key: LuaValue, value: LuaValue) -> Result<(), Halt> {
        match (key.position(), key) {
            (_, LuaValue::Text(name)) => drop(self.fields.insert(name, value)),
            (Some(position), _) if position == self.list.len() => self.list.push(value),
            (position, _) => *position.and_then(|position| self.list.get_mut(position)).ok_or_else(gaps)? = value,
        }
        Ok(())
    }

    /// Returns the text of this Lua table's field `name`, or `None` if that is not a string. Used for the fields `ok`
    /// and `err`, which turn a table into a Redis status or error reply.
    pub(super) fn line(&self, name: &str) -> Option<String> {
        match self.fields.get(name.as_bytes())? {
            LuaValue::Text(text) => Some(String::from_utf8_lossy(text).into_owned()),
            _ => None,
        }
    }
}
