//! The commands that only applications, tests and the scripts for an upstream use.

use std::collections::VecDeque;

use bytes::Bytes;
use redlock_locks::protocol::{Answer, glob};

use super::{Entry, Reply, Store, Value, WrongType, unknown};
use crate::server::resp::{bulk, count, error, number};

impl Store {
    pub(super) fn run_for_application(&mut self, name: &[u8], arguments: &[&[u8]]) -> Reply {
        Ok(match (name, arguments) {
            (b"exists", keys) => count(keys.iter().filter(|key| self.get(key).is_some()).count()),
            (b"unlink", keys) => self.run_on_key(b"del", keys)?,
            (b"type", [key]) => Answer::Status(self.get(key).map_or("none", |it| type_of(&it.value)).into()),
            (b"keys", [pattern]) => Answer::Array(
                self.keys().into_iter().filter(|key| glob::matches(pattern, key)).map(Answer::Bulk).collect(),
            ),
            (b"dbsize", []) => count(self.keys().len()),
            (b"setnx", [key, value]) => count((self.set(key, value, &[b"nx"])? != Answer::Null).into()),
            (b"incr", [key]) => self.increment(key, 1)?,
            (b"incrby", [key, by]) => self.increment(key, number(by))?,
            (b"expire", [key, seconds]) => self.run_on_key(b"pexpire", &[key, &[seconds, &b"000"[..]].concat()])?,
            (b"pexpiretime", [key]) => Answer::Integer(self.get(key).map_or(-2, |it| it.expires_ms.unwrap_or(-1))),
            (b"persist", [key]) => count(self.get(key).and_then(|it| it.expires_ms.take()).is_some().into()),
            (b"publish", [channel, message]) => {
                self.published.push((Bytes::copy_from_slice(channel), Bytes::copy_from_slice(message)));
                count(0)
            }
            ([b'h', ..], [key, arguments @ ..]) => self.run_on_hash(name, key, arguments)?,
            (b"lpush" | b"rpush" | b"lpop" | b"llen", [key, elements @ ..]) => self.run_on_list(name, key, elements)?,
            _ => unknown(name, arguments),
        })
    }

    fn increment(&mut self, key: &[u8], by: i64) -> Reply {
        let Some(sum) = sum(self.text(key)?.as_ref(), by) else { return Ok(error("ERR value is not an integer")) };
        self.change(key, Some(Value::Text(sum.to_string().into())));
        Ok(Answer::Integer(sum))
    }

    fn run_on_hash(&mut self, name: &[u8], key: &[u8], arguments: &[&[u8]]) -> Reply {
        let mut fields = match self.get(key).map(|entry| &entry.value) {
            None => Vec::new(),
            Some(Value::Hash(fields)) => fields.clone(),
            Some(_) => return Err(WrongType),
        };
        let size = fields.len();
        let found = arguments.first().and_then(|field| fields.iter().find(|it| it.0 == field)).map(|it| it.1.clone());
        let mut put = |field: &[u8], value: Bytes| match fields.iter_mut().find(|it| it.0 == field) {
            Some(found) => found.1 = value,
            None => fields.push((Bytes::copy_from_slice(field), value)),
        };

        let mut reply = None;
        match (name, arguments) {
            (b"hget", [_]) => return Ok(found.map_or(Answer::Null, Answer::Bulk)),
            (b"hexists", [_]) => return Ok(count(found.is_some().into())),
            (b"hgetall", []) => {
                return Ok(Answer::Array(fields.iter().flat_map(|it| [bulk(&it.0), bulk(&it.1)]).collect()));
            }
            (b"hset", [field, value]) => put(field, Bytes::copy_from_slice(value)),
            (b"hincrby", [field, by]) => {
                let Some(sum) = sum(found.as_ref(), number(by)) else {
                    return Ok(error("ERR hash value is not an integer"));
                };
                put(field, sum.to_string().into());
                reply = Some(Answer::Integer(sum));
            }
            (b"hdel", [field]) => fields.retain(|it| it.0 != field),
            _ => unknown(name, arguments),
        }

        let reply = reply.unwrap_or(count(fields.len().abs_diff(size)));
        self.change(key, (!fields.is_empty()).then_some(Value::Hash(fields)));
        Ok(reply)
    }

    fn run_on_list(&mut self, name: &[u8], key: &[u8], added: &[&[u8]]) -> Reply {
        let mut elements = match self.get(key).map(|entry| &entry.value) {
            None => VecDeque::new(),
            Some(Value::List(elements)) => elements.clone(),
            Some(_) => return Err(WrongType),
        };
        for element in added.iter().copied().map(Bytes::copy_from_slice) {
            elements.insert(if name == b"lpush" { 0 } else { elements.len() }, element);
            self.has_pushed = true;
        }

        let reply = match name {
            b"llen" => return Ok(count(elements.len())),
            b"lpop" => elements.pop_front().map_or(Answer::Null, Answer::Bulk),
            _ => count(elements.len()),
        };
        self.change(key, (!elements.is_empty()).then_some(Value::List(elements)));
        Ok(reply)
    }

    /// Replaces a key's value, and keeps its expiry. `None` removes the key.
    fn change(&mut self, key: &[u8], value: Option<Value>) {
        let expires_ms = self.get(key).and_then(|entry| entry.expires_ms);
        match value {
            Some(value) => self.put(key, Entry { value, expires_ms }),
            None => self.remove(key),
        }
    }
}

fn sum(text: Option<&Bytes>, by: i64) -> Option<i64> {
    text.map_or(Some(0), |text| str::from_utf8(text).ok()?.parse::<i64>().ok())?.checked_add(by)
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Text(_) => "string",
        Value::Set(_) => "zset",
        Value::Hash(_) => "hash",
        Value::List(_) => "list",
    }
}
