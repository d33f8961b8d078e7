//! The commands on a hash lock, and on its latches.

use bytes::Bytes;
use redlock_resp::{CommandError, Reply, parse_integer as integer};

use super::{Consulted, HeldBy, HeldKey, OneKey, number};
use crate::hash_value::HashValue;
use crate::{refused, shown};

pub(super) const READING: [&str; 3] = ["hexists", "hget", "hlen"];
pub(super) const WRITING: [&str; 5] = ["hincrby", "hset", "hmset", "hsetnx", "hdel"];

/// Whether `name`, in lower case, is one of the commands on a hash lock.
pub(crate) fn is_hash_command(name: &str) -> bool {
    READING.contains(&name) || WRITING.contains(&name)
}

impl OneKey<'_> {
    /// Runs the hash command `name` on the lock. `words` follow its key.
    pub(super) fn run_on_hash(&mut self, name: &'static str, words: &[Bytes]) -> Result<Reply, CommandError> {
        self.uses_hash = true;
        let truth = |is_so: bool| Reply::Integer(is_so.into());
        Ok(match (name, words) {
            ("hexists", [field]) => truth(self.count(field)?.is_some()),
            ("hget", [field]) => bulk(self.count(field)?),
            ("hlen", []) => truth(self.hash()?.is_some()),
            ("hincrby", [field, increment]) => {
                let increment = number(increment)?;
                let Some(count) = self.count(field)?.unwrap_or(0).checked_add(increment) else {
                    return Ok(Reply::Error("ERR increment or decrement would overflow".into()));
                };
                self.set_count(field, count)?;
                Reply::Integer(count)
            }
            ("hsetnx", [field, _]) if self.count(field)?.is_some() => truth(false),
            ("hsetnx", [field, value]) => truth(self.set_field(field, value)?),
            ("hset" | "hmset", [_, _, ..]) if words.len().is_multiple_of(2) => {
                let mut is_new = false;
                for [field, value] in words.as_chunks().0 {
                    is_new |= self.set_field(field, value)?;
                }
                if name == "hset" { truth(is_new) } else { Reply::OK }
            }
            ("hdel", [_, ..]) => truth(self.hash()?.is_some_and(|hash| words.contains(&hash.field)) && self.delete()),
            _ => return Err(CommandError::Arity(name)),
        })
    }

    /// Runs a script's `GET` or `SET` of one of the lock's latches. A latch lasts as long as the lock, whatever expiry
    /// the script gives it.
    pub(crate) fn run_on_latch(&mut self, words: &[Bytes]) -> Result<Reply, CommandError> {
        self.is_latched = true;
        let hash = self.hash().unwrap_or_default();
        match words {
            [get, name] if get.eq_ignore_ascii_case(b"get") => Ok(bulk(hash.and_then(|hash| hash.latch(name)))),
            [set, name, result, ..] if set.eq_ignore_ascii_case(b"set") => {
                let result = number(result)?;
                if let Some(mut hash) = hash {
                    hash.set_latch(name, result);
                    self.store(&hash);
                }
                Ok(Reply::OK)
            }
            _ => Err(refused(words.first().map_or(&[], |name| name), self.name)),
        }
    }

    /// Returns the lock's hash. A lock that is held through `RLOCK` or a Redlock library reads as a hash without the
    /// caller's field, so that the caller waits for it.
    fn hash(&mut self) -> Result<Option<HashValue>, CommandError> {
        let held = self.consult(Consulted::Value).filter(|held| held.by == HeldBy::Value);
        held.map(|held| HashValue::parse(&held.value).ok_or(CommandError::WrongType)).transpose()
    }

    fn count(&mut self, field: &Bytes) -> Result<Option<i64>, CommandError> {
        Ok(self.hash()?.filter(|hash| hash.field == field).map(|hash| hash.count))
    }

    /// Implements `HSET` of one field, and returns whether the field is new.
    fn set_field(&mut self, field: &Bytes, value: &[u8]) -> Result<bool, CommandError> {
        let is_new = self.count(field)?.is_none();
        let count = integer(value).ok_or_else(|| self.breaks("the value of its field is an integer"))?;
        self.set_count(field, count).map(|()| is_new)
    }

    fn set_count(&mut self, field: &Bytes, count: i64) -> Result<(), CommandError> {
        let mut hash = self.hash()?.unwrap_or_else(|| HashValue::new(field.clone(), count));
        if hash.field != field {
            return Err(self.breaks("it has one field"));
        }
        hash.count = count;
        self.store(&hash);
        Ok(())
    }

    /// Writes the hash, and keeps the key's expiry.
    fn store(&mut self, hash: &HashValue) {
        let left_ms = self.held.as_ref().and_then(|held| held.left_ms);
        self.is_written = true;
        self.awaits_expiry = false;
        self.held = Some(HeldKey { value: hash.encode(), left_ms, by: HeldBy::Value });
    }

    /// Returns the error for code that would break `rule` of hash locks.
    pub(super) fn breaks(&self, rule: &'static str) -> CommandError {
        CommandError::AdoptedHash(shown(self.name), rule)
    }
}

fn bulk(number: Option<i64>) -> Reply {
    number.map_or(Reply::Null, |number| Reply::Bulk(number.to_string().into()))
}
