//! The keys of a simulated server, and the Redis commands that the proxy and its scripts use on them.
//!
//! `scripts` compares it with real servers. A key expires when the clock reaches its expiry, which is
//! up to a millisecond early.

mod applications;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use redlock_locks::protocol::{Answer, glob, key_slot};

use super::resp::{count, digits, error, has_subcommands, number, ok};
use super::users::User;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    Text(Bytes),
    /// A sorted set: the scores and the members, in ascending order.
    Set(Vec<(i64, Bytes)>),
    /// The fields and their values, in the order of their creation.
    Hash(Vec<(Bytes, Bytes)>),
    List(VecDeque<Bytes>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) value: Value,
    pub(crate) expires_ms: Option<i64>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Store {
    /// Those of the selected database. Between commands, that is database 0.
    entries: BTreeMap<Bytes, Entry>,
    selected: u32,
    other_databases: BTreeMap<u32, BTreeMap<Bytes, Entry>>,
    /// Whose command or script runs, if the server has users.
    pub(crate) user: Option<User>,
    /// How often each command has run, if the server counts that.
    pub(crate) calls: Option<BTreeMap<String, u64>>,
    /// The channels and messages that have yet to be delivered.
    pub(crate) published: Vec<(Bytes, Bytes)>,
    has_pushed: bool,
    /// The server's clock, in microseconds. It stands still during a command or a script.
    pub(crate) micros: u64,
    /// The keys that may have changed since this list was last emptied.
    pub(crate) changed: Vec<Bytes>,
    /// The error for every write.
    pub(crate) refusal: Option<&'static str>,
    /// Whether writes that need memory fail.
    pub(crate) is_full: bool,
    pub(crate) is_clustered: bool,
}

pub(crate) const CROSSSLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

struct WrongType;

type Reply = Result<Answer, WrongType>;

impl Store {
    /// Runs a command, whose name and options may have any case. Panics if the proxy is not expected to send it.
    pub(crate) fn run(&mut self, words: &[&[u8]]) -> Answer {
        let mut name = [0; 16];
        let name = &mut name[..words[0].len()];
        name.copy_from_slice(words[0]);
        name.make_ascii_lowercase();
        if let Some(refusal) = self.refusal_of(name, &words[1..]) {
            return error(refusal);
        }
        let reply = if name.starts_with(b"z") {
            self.run_on_set(name, &words[1..])
        } else {
            self.run_on_key(name, &words[1..])
        };
        reply.unwrap_or_else(|WrongType| error("WRONGTYPE Operation against a key holding the wrong kind of value"))
    }

    fn refusal_of(&mut self, name: &[u8], arguments: &[&[u8]]) -> Option<&'static str> {
        match name {
            b"del" | b"mget" if self.is_clustered && spans_slots(arguments) => Some(CROSSSLOT),
            _ if self.is_full && needs_memory(name) => Some("OOM command not allowed when used memory > 'maxmemory'."),
            _ if needs_memory(name) || writes_in_place(name) => {
                // A script that has begun to write may finish.
                self.is_full = false;
                self.refusal
            }
            _ => None,
        }
    }

    pub(crate) fn select(&mut self, database: u32) {
        if database != self.selected {
            let entries = self.other_databases.remove(&database).unwrap_or_default();
            self.other_databases.insert(self.selected, std::mem::replace(&mut self.entries, entries));
            self.selected = database;
        }
    }

    /// Returns each database that has keys, and their number.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (u32, usize)> {
        let others = self.other_databases.iter().map(|(database, entries)| (*database, entries.len()));
        std::iter::once((self.selected, self.entries.len())).chain(others).filter(|(_, keys)| *keys > 0)
    }

    pub(crate) fn count_call(&mut self, words: &[&[u8]]) {
        if let Some(calls) = &mut self.calls {
            let name = words[..if has_subcommands(words[0]) { 2 } else { 1 }].join(&b'|').to_ascii_lowercase();
            *calls.entry(name.escape_ascii().to_string()).or_default() += 1;
        }
    }

    /// Returns whether a list has got an element since the last call.
    pub(crate) fn take_pushed(&mut self) -> bool {
        std::mem::take(&mut self.has_pushed)
    }

    /// Removes the expired keys, and returns the others.
    pub(crate) fn keys(&mut self) -> Vec<Bytes> {
        let mut keys: Vec<Bytes> = self.entries.keys().cloned().collect();
        keys.retain(|key| self.get(key).is_some());
        keys
    }

    pub(crate) fn replace(&mut self, other: Self) {
        self.other_databases = other.other_databases;
        let previous = std::mem::replace(&mut self.entries, other.entries);
        self.changed.extend(previous.into_keys().chain(self.entries.keys().cloned()));
    }

    /// The cursor is a hash slot. Pages are smaller than requested, so that even a few keys take several.
    fn scan(&mut self, cursor: u16, pattern: &[u8], wanted: usize) -> Answer {
        let mut keys: Vec<_> = self.keys().into_iter().map(|key| (key_slot(&key), key)).collect();
        let size = wanted.min(8 + keys.len() / 2);
        keys.retain(|(slot, _)| *slot >= cursor);
        keys.sort();
        let next = keys.get(size).map(|(slot, _)| slot + 1);
        keys.retain(|(slot, key)| next.is_none_or(|next| *slot < next) && glob::matches(pattern, key));
        let page = keys.into_iter().map(|(_, key)| Answer::Bulk(key)).collect();
        Answer::Array(vec![digits(next.unwrap_or(0).into()), Answer::Array(page)])
    }

    /// Returns a key's contents, even if they have expired.
    pub(crate) fn count_strings(&self, text: &str) -> usize {
        self.entries.values().filter(|entry| matches!(&entry.value, Value::Text(value) if value == text)).count()
    }

    pub(crate) fn peek(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(key)
    }

    pub(crate) fn get(&mut self, key: &[u8]) -> Option<&mut Entry> {
        let now = self.now_ms();
        if self.entries.get(key)?.expires_ms.is_some_and(|expires_ms| expires_ms <= now) {
            self.remove(key);
        }
        self.entries.get_mut(key)
    }

    pub(crate) fn put(&mut self, key: &[u8], entry: Entry) {
        let key = Bytes::copy_from_slice(key);
        self.changed.push(key.clone());
        self.entries.insert(key, entry);
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        self.changed.extend(self.entries.remove_entry(key).map(|(key, _)| key));
    }

    /// Applies `shift` to every expiry, which includes the scores.
    pub(crate) fn shift(&mut self, shift: impl Fn(i64) -> i64) {
        for (key, Entry { value, expires_ms }) in &mut self.entries {
            *expires_ms = expires_ms.map(&shift);
            if let Value::Set(members) = value {
                for (score, _) in &mut *members {
                    *score = shift(*score);
                }
                members.sort();
            }
            self.changed.push(key.clone());
        }
    }

    pub(crate) fn now_ms(&self) -> i64 {
        (self.micros / 1_000).cast_signed()
    }

    fn run_on_key(&mut self, name: &[u8], arguments: &[&[u8]]) -> Reply {
        let (now, bulk) = (self.now_ms(), |text: Option<Bytes>| text.map_or(Answer::Null, Answer::Bulk));
        Ok(match (name, arguments) {
            (b"time", []) => Answer::Array(vec![digits(self.micros / 1_000_000), digits(self.micros % 1_000_000)]),
            (b"scan", [cursor, b"MATCH", pattern, b"COUNT", size]) => self.scan(number(cursor), pattern, number(size)),
            (b"flushall", []) => {
                self.replace(Self::default());
                ok()
            }
            (b"get", [key]) => bulk(self.text(key)?),
            (b"mget", keys) => Answer::Array(keys.iter().map(|key| bulk(self.text(key).unwrap_or(None))).collect()),
            (b"strlen", [key]) => count(self.text(key)?.map_or(0, |text| text.len())),
            (b"pttl", [key]) => Answer::Integer(self.get(key).map_or(-2, |it| it.expires_ms.map_or(-1, |at| at - now))),
            (b"set", [key, value, options @ ..]) => self.set(key, value, options)?,
            (b"del", keys) => count(keys.iter().filter(|key| self.delete(key)).count()),
            (b"delifeq", [key, value]) | (b"delex", [key, b"IFEQ", value]) => {
                count((self.text(key)?.is_some_and(|found| found == value) && self.delete(key)).into())
            }
            (b"pexpire", [key, ttl, options @ ..]) if matches!(options, [] | [b"gt" | b"GT"]) => {
                let at = now + number::<i64>(ttl);
                let is_wanted = |entry: &&mut Entry| options.is_empty() || entry.expires_ms.is_some_and(|old| old < at);
                let Some(entry) = self.get(key).filter(is_wanted) else { return Ok(count(0)) };
                entry.expires_ms = Some(at);
                self.changed.push(Bytes::copy_from_slice(key));
                count(1)
            }
            _ => self.run_for_application(name, arguments)?,
        })
    }

    fn text(&mut self, key: &[u8]) -> Result<Option<Bytes>, WrongType> {
        match self.get(key).map(|entry| &entry.value) {
            None => Ok(None),
            Some(Value::Text(text)) => Ok(Some(text.clone())),
            Some(_) => Err(WrongType),
        }
    }

    fn delete(&mut self, key: &[u8]) -> bool {
        let exists = self.get(key).is_some();
        self.remove(key);
        exists
    }

    fn set(&mut self, key: &[u8], value: &[u8], options: &[&[u8]]) -> Reply {
        let find = |name: &[u8]| options.iter().position(|option| option.eq_ignore_ascii_case(name));
        if find(b"nx").and(find(b"xx")).is_some() {
            return Ok(error("ERR syntax error"));
        }
        let argument = |name: &[u8]| find(name).map(|at| number::<i64>(options[at + 1]));
        let ttl = argument(b"px").or(argument(b"ex").map(|seconds| 1_000 * seconds));
        if ttl.is_some_and(|ttl| ttl <= 0) {
            return Ok(error("ERR invalid expire time in 'set' command"));
        }
        let previous = find(b"get").map(|_| self.text(key)).transpose()?;
        let may_write = find(if self.get(key).is_some() { b"nx" } else { b"xx" }).is_none();
        if may_write {
            let deadline = argument(b"pxat").or(argument(b"exat").map(|seconds| 1_000 * seconds));
            let deadline = deadline.or_else(|| find(b"keepttl").and_then(|_| self.get(key)?.expires_ms));
            let expires_ms = deadline.or(ttl.map(|ttl| self.now_ms() + ttl));
            self.put(key, Entry { value: Value::Text(Bytes::copy_from_slice(value)), expires_ms });
        }
        Ok(match previous {
            Some(Some(previous)) => Answer::Bulk(previous),
            None if may_write => ok(),
            _ => Answer::Null,
        })
    }

    fn run_on_set(&mut self, name: &[u8], arguments: &[&[u8]]) -> Reply {
        let key = arguments[0];
        let (mut members, expires_ms) = match self.get(key) {
            None => (Vec::new(), None),
            Some(Entry { value: Value::Set(members), expires_ms }) => (members.clone(), *expires_ms),
            Some(_) => return Err(WrongType),
        };
        let (size, score) = (members.len(), |score: &i64| Answer::Bulk(score.to_string().into()));
        match (name, &arguments[1..]) {
            (b"zscore", [member]) => {
                return Ok(members.iter().find(|it| it.1 == member).map_or(Answer::Null, |it| score(&it.0)));
            }
            (b"zcard", []) | (b"zcount", [b"-inf", b"+inf"]) => return Ok(count(size)),
            (b"zcount", [min, b"+inf"]) => return Ok(count(members.iter().filter(|it| it.0 >= number(min)).count())),
            (b"zrange", [first, last, options @ ..]) if matches!(options, [] | [b"withscores"]) => {
                let size = i64::try_from(size).expect("few members");
                let [first, last] =
                    [first, last].map(|word| number::<i64>(word)).map(|at| if at < 0 { size + at } else { at });
                let found = (0..).zip(&members).filter(|(index, _)| (first..=last).contains(index));
                let elements = found
                    .flat_map(|(_, it)| [Answer::Bulk(it.1.clone()), score(&it.0)].into_iter().take(1 + options.len()));
                return Ok(Answer::Array(elements.collect()));
            }
            (b"zadd", words) => {
                let only_new = words[0] == b"nx";
                for pair in words[usize::from(only_new)..].chunks(2) {
                    match members.iter_mut().find(|it| it.1 == pair[1]) {
                        None => members.push((number(pair[0]), Bytes::copy_from_slice(pair[1]))),
                        Some(_) if only_new => {}
                        Some(found) => found.0 = number(pair[0]),
                    }
                }
                members.sort();
            }
            (b"zrem", leaving) => members.retain(|it| !leaving.contains(&&it.1[..])),
            (b"zremrangebyscore", [b"-inf", [b'(', limit @ ..]]) => members.retain(|it| it.0 >= number(limit)),
            _ => unknown(name, arguments),
        }
        let reply = count(members.len().abs_diff(size));
        if members.is_empty() {
            self.remove(key);
        } else {
            self.put(key, Entry { value: Value::Set(members), expires_ms });
        }
        Ok(reply)
    }
}

fn needs_memory(name: &[u8]) -> bool {
    matches!(name, b"set" | b"zadd" | b"setnx" | b"incr" | b"incrby" | b"hset" | b"hincrby" | b"lpush" | b"rpush")
}

fn writes_in_place(name: &[u8]) -> bool {
    let deletes = matches!(name, b"del" | b"delex" | b"delifeq" | b"unlink" | b"flushall");
    deletes || matches!(name, b"pexpire" | b"expire" | b"persist" | b"zrem" | b"zremrangebyscore" | b"hdel" | b"lpop")
}

pub(crate) fn spans_slots(keys: &[&[u8]]) -> bool {
    keys.windows(2).any(|pair| key_slot(pair[0]) != key_slot(pair[1]))
}

fn unknown(name: &[u8], arguments: &[&[u8]]) -> ! {
    panic!("the simulated server does not know {} {}", name.escape_ascii(), arguments.join(&b' ').escape_ascii())
}
