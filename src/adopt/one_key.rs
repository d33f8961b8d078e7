//! An in-memory model of a Redis server with one key. It computes the replies and effects of commands on an observed
//! lock.
//!
//! Commands, scripts and transactions all run here, so each command is implemented once. Errors match those of a
//! server, and are checked in the same order. The result is the difference between the key's initial and final state
//! ([`KeyChange`]).

mod hash;

use std::fmt;

use bytes::Bytes;
use redlock_core::lock::fingerprint;
use redlock_resp::{CommandError, Reply, parse_integer as integer};

pub(super) use self::hash::is_hash_command;
use crate::hash_value::HashValue;
use crate::{DeferredWrite, refused, shown};

/// The commands that only read their key.
const READING: [&str; 8] = ["get", "mget", "exists", "ttl", "pttl", "getrange", "strlen", "type"];

/// The supported commands that may change a lock's key.
pub(super) const WRITING: [&str; 16] = [
    "set",
    "setnx",
    "setex",
    "psetex",
    "mset",
    "msetnx",
    "del",
    "unlink",
    "getdel",
    "getex",
    "delex",
    "delifeq",
    "expire",
    "pexpire",
    "expireat",
    "pexpireat",
];

const SET_OPTIONS: [&[u8]; 9] = [b"nx", b"xx", b"ifeq", b"ex", b"px", b"exat", b"pxat", b"keepttl", b"get"];

/// Upper bound for an expiry, in milliseconds. A server adds the current time to an expiry, and rejects one that
/// overflows.
const MAX_EXPIRY_MS: i64 = i64::MAX / 2;

/// Returns the lower-case form of the command `name` if the proxy supports that command on a lock key, and otherwise
/// `None`.
pub(super) fn known(name: &[u8]) -> Option<&'static str> {
    let mut names = [&READING[..], &WRITING, &hash::READING, &hash::WRITING].into_iter().flatten().copied();
    names.find(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether this is one of the commands that may change a lock.
pub(super) fn writes(name: &[u8]) -> bool {
    WRITING.iter().chain(&hash::WRITING).any(|writing| writing.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether this command can only end a lock.
pub(super) fn deletes_only(name: &[u8]) -> bool {
    ["del", "unlink", "getdel", "delex", "delifeq", "hdel"].iter().any(|it| it.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether this is `DEL` or `UNLINK`, whose arguments are all keys.
pub(super) fn deletes(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"del") || name.eq_ignore_ascii_case(b"unlink")
}

/// A held lock as lock code sees it: a key with a value and a remaining ttl.
#[derive(Clone, PartialEq, Eq)]
pub struct HeldKey {
    value: Bytes,
    /// The lock's remaining ttl in milliseconds. A stored lock always has one; this is `None` only during the in-memory
    /// evaluation of a client's commands, after one such as `SETNX` has written the key without an expiry.
    left_ms: Option<u64>,
    by: HeldBy,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HeldBy {
    Value,
    /// The lock was acquired through `RLOCK` or a Redlock library. Only its holder can extend it, but an application's
    /// plain commands, such as `DEL`, may delete it.
    Token,
    /// The key is a shared lock, or is otherwise not a string. An application's plain commands and scripts cannot read
    /// a value from it, extend it or delete it.
    NonString,
}

impl HeldKey {
    /// Creates the state of a lock that an application acquired by writing `value`, as with `SET … NX`, and that
    /// expires in `left_ms`.
    pub fn by_value(value: Bytes, left_ms: u64) -> Self {
        Self { value, left_ms: Some(left_ms), by: HeldBy::Value }
    }

    /// Creates the state of a lock that was acquired through `RLOCK` or a Redlock library. `record` is the stored
    /// token, or empty if the key is not a string. The token could release the lock, so clients see only its digest as
    /// the key's value, as in `RINSPECT`.
    pub fn by_record(record: &[u8], left_ms: u64) -> Self {
        let by = if record.is_empty() { HeldBy::NonString } else { HeldBy::Token };
        Self { value: fingerprint(record).into(), left_ms: Some(left_ms), by }
    }

    pub(super) fn left_ms(&self) -> Option<u64> {
        self.left_ms
    }

    fn is_hash(&self) -> bool {
        HashValue::is_marked(&self.value)
    }

    /// Returns whether both states have the same holder: the same value or, in a hash, the same field.
    fn has_holder_of(&self, other: &Self) -> bool {
        match (HashValue::parse(&self.value), HashValue::parse(&other.value)) {
            (Some(one), Some(other)) => one.field == other.field,
            _ => self.value == other.value,
        }
    }
}

/// The net effect that lock code has on a lock key. The proxy computes it in memory, and then applies it on the
/// primaries.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyChange {
    Nothing,
    /// The client's commands acquire the free lock with this value and ttl in milliseconds. The ttl is `None` for
    /// `SETNX`, after which the client sets the expiry with a separate command.
    Take(Bytes, Option<u64>),
    /// The client's commands leave the lock's value unchanged, and set its ttl to this many milliseconds.
    Renew(u64),
    /// Replaces the value of the held lock, and sets the ttl to this many milliseconds. A ttl of `None` keeps the
    /// current expiry.
    Overwrite(Bytes, Option<u64>),
    Release,
    /// The client's commands acquire the free lock and release it again, which only another client's `WATCH` can
    /// observe.
    Touch,
}

impl KeyChange {
    /// Returns the ttl that the change sets.
    pub fn ttl_ms(&self) -> Option<u64> {
        match self {
            Self::Take(_, ttl_ms) | Self::Overwrite(_, ttl_ms) => *ttl_ms,
            Self::Renew(ttl_ms) => Some(*ttl_ms),
            Self::Nothing | Self::Release | Self::Touch => None,
        }
    }
}

impl fmt::Debug for KeyChange {
    /// Formats the change without the lock's value, because anyone who knows that value can release the lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("Nothing"),
            Self::Take(_, millis) => write!(f, "Take({millis:?})"),
            Self::Renew(millis) => write!(f, "Renew({millis})"),
            Self::Overwrite(_, millis) => write!(f, "Overwrite({millis:?})"),
            Self::Release => f.write_str("Release"),
            Self::Touch => f.write_str("Touch"),
        }
    }
}

/// How much of a lock key's state a command or script has read: nothing, its existence, its value or its expiry. The
/// outcome is the same for all states that agree in the part that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consulted {
    Nothing,
    Existence,
    Value,
    /// The client's commands read the lock key's expiry, and perhaps its value as well.
    Expiry,
}

/// A change of a hash lock's count, including the first entry and the release. Unlike a change of a string lock, it takes
/// effect again if the client resends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CountChange {
    /// The script stores its result in a latch, by which it recognizes a resent call.
    Latched,
    Unlatched,
}

/// The result of evaluating an application's commands or scripts against one observed state of a lock: their replies
/// and their effects.
#[derive(Clone, PartialEq)]
pub struct Evaluated {
    /// The replies, one for each command or script, in order.
    pub replies: Vec<Reply>,
    pub change: KeyChange,
    /// Whether the change replaces the holder's value with a different one.
    pub replaces_holder: bool,
    /// Set if the change is to the count of a hash lock.
    pub count_change: Option<CountChange>,
    /// Writes to other keys, and `PUBLISH` commands, to send to the upstream once the change to the lock has been
    /// applied.
    pub deferred: Vec<DeferredWrite>,
    pub consulted: Consulted,
}

/// An in-memory simulation of a Redis server with a single key, the lock. An application's lock commands and scripts
/// run against it to determine their replies and effects.
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the commands that have run")]
pub(super) struct OneKey<'a> {
    name: &'a [u8],
    /// The Unix time in milliseconds according to the primaries' clocks, or `None` if none has reported it yet.
    now_ms: Option<u64>,
    before: Option<&'a HeldKey>,
    held: Option<HeldKey>,
    /// Whether one of the evaluated commands has set the key's expiry. If so, the lock is renewed even if the new ttl
    /// equals the remaining one, because the client counts that ttl from the time of the reply.
    is_expiry_set: bool,
    /// Whether a command has written the key's value, even if the value is unchanged.
    is_written: bool,
    /// Whether the key was last written by `SETNX`, which cannot set an expiry. Only then may a lock be acquired
    /// without a ttl, since the client is expected to set one next.
    awaits_expiry: bool,
    /// Whether a hash command has run on the lock.
    pub(super) uses_hash: bool,
    /// Whether a script has used a latch.
    pub(super) is_latched: bool,
    /// The arguments of a script's calls of `SELECT`.
    pub(super) selected: Vec<i64>,
    consulted: Consulted,
    pub(super) deferred: Vec<DeferredWrite>,
}

impl<'a> OneKey<'a> {
    pub(super) fn new(name: &'a [u8], before: Option<&'a HeldKey>, now_ms: Option<u64>) -> Self {
        let held = before.cloned();
        let consulted = Consulted::Nothing;
        let deferred = Vec::new();
        Self {
            name,
            now_ms,
            before,
            held,
            is_expiry_set: false,
            is_written: false,
            awaits_expiry: false,
            uses_hash: false,
            is_latched: false,
            selected: Vec::new(),
            consulted,
            deferred,
        }
    }

    pub(super) fn name(&self) -> &[u8] {
        self.name
    }

    /// Returns whether the key is a shared lock, or of another type that lock code does not expect.
    pub(super) fn is_opaque(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.by == HeldBy::NonString)
    }

    pub(super) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Compares the key's initial and final state, and returns the resulting change together with `replies`. Fails if
    /// the commands leave the key without an expiry (except after `SETNX` on a free key), or overwrite a lock that is
    /// held through `RLOCK` or a Redlock library.
    pub(super) fn finish(self, replies: Vec<Reply>) -> Result<Evaluated, CommandError> {
        let replaces_holder = self.before.zip(self.held.as_ref()).is_some_and(|(old, new)| !old.has_holder_of(new));
        let is_hash = self.held.as_ref().or(self.before).is_some_and(HeldKey::is_hash);
        if is_hash && self.held.as_ref().is_some_and(|held| held.left_ms.is_none()) && !replaces_holder {
            return Err(self.breaks("the script or transaction that creates it sets an expiry"));
        }
        let change = match (self.before, self.held) {
            (None, None) if self.is_written => KeyChange::Touch,
            (None, None) => KeyChange::Nothing,
            (Some(before), None) if before.by != HeldBy::NonString => KeyChange::Release,
            (None, Some(held)) if held.left_ms.is_some() || self.awaits_expiry => {
                KeyChange::Take(held.value, held.left_ms)
            }
            (_, Some(HeldKey { left_ms: None, .. })) => return Err(CommandError::AdoptedNoExpiry(shown(self.name))),
            (Some(before), Some(HeldKey { value, left_ms: Some(left_ms), by })) if by == before.by => {
                match (self.is_written, self.is_expiry_set) {
                    (false, false) => KeyChange::Nothing,
                    (_, true) if value == before.value => KeyChange::Renew(left_ms),
                    _ => KeyChange::Overwrite(value, self.is_expiry_set.then_some(left_ms)),
                }
            }
            _ => return Err(CommandError::AdoptedOverwrite(shown(self.name))),
        };
        let count_change = (is_hash && !matches!(change, KeyChange::Nothing | KeyChange::Renew(_)))
            .then_some(if self.is_latched { CountChange::Latched } else { CountChange::Unlatched });
        Ok(Evaluated {
            replies,
            change,
            replaces_holder,
            count_change,
            deferred: self.deferred,
            consulted: self.consulted,
        })
    }

    /// Runs the Redis command `words` against the in-memory lock key, and returns its reply. `Err` refuses the whole
    /// request, so `WRONGTYPE` is returned as an `Ok` reply: the rest of a transaction must still run.
    pub(super) fn run(&mut self, words: &[Bytes]) -> Result<Reply, CommandError> {
        self.execute(words)
            .or_else(|error| if error == CommandError::WrongType { Ok(error.into()) } else { Err(error) })
    }

    fn execute(&mut self, words: &[Bytes]) -> Result<Reply, CommandError> {
        let (command, words) = words.split_first().ok_or(CommandError::Syntax)?;
        let Some(name) = known(command) else { return self.run_without_key(command, words) };
        let (key, words) = words.split_first().ok_or(CommandError::Arity(name))?;
        if key != self.name {
            return Err(refused(command, self.name));
        }
        if is_hash_command(name) {
            return self.run_on_hash(name, words);
        }
        let truth = |is_so: bool| Reply::Integer(is_so.into());
        Ok(match (name, words) {
            ("get", []) => self.get()?,
            ("mget", []) => Reply::Array(vec![self.get().unwrap_or(Reply::Null)]),
            ("exists", []) => truth(self.exists()),
            ("type", []) => Reply::Status(self.type_name().into()),
            ("strlen", []) => Reply::Integer(self.value()?.map_or(0, |value| signed(value.len()))),
            ("getrange", [begin, end]) => self.range(number(begin)?, number(end)?)?,
            ("ttl", []) => self.left(|millis| millis.saturating_add(500) / 1_000),
            ("pttl", []) => self.left(|millis| millis),
            ("set", [value, options @ ..]) => self.set(value, options)?,
            ("mset", [value]) => self.write(value, None)?,
            ("setex", [time, value]) => self.write(value, Some(self.parse_ttl(name, b"ex", time)?))?,
            ("psetex", [time, value]) => self.write(value, Some(self.parse_ttl(name, b"px", time)?))?,
            ("setnx" | "msetnx", [_]) if self.exists() => truth(false),
            ("setnx" | "msetnx", [value]) => {
                self.write(value, None)?;
                self.awaits_expiry = true;
                truth(true)
            }
            ("del" | "unlink" | "delex", []) => truth(self.delete()),
            ("getdel", []) => (self.get()?, self.delete()).0,
            ("getex", options) => self.get_and_expire(options)?,
            ("delifeq", [value]) => truth(self.is_held_by(value)? && self.delete()),
            ("delex", [option, value]) if option.eq_ignore_ascii_case(b"ifeq") => {
                truth(self.is_held_by(value)? && self.delete())
            }
            ("expire", [time, options @ ..]) => truth(self.expire(name, b"ex", time, options)?),
            ("pexpire", [time, options @ ..]) => truth(self.expire(name, b"px", time, options)?),
            ("expireat", [time, options @ ..]) => truth(self.expire(name, b"exat", time, options)?),
            ("pexpireat", [time, options @ ..]) => truth(self.expire(name, b"pxat", time, options)?),
            // Additional keys, or unsupported conditions.
            ("mget" | "exists" | "del" | "unlink", _) | ("mset" | "msetnx" | "delex", [_, _, ..]) => {
                return Err(refused(command, self.name));
            }
            _ => return Err(CommandError::Arity(name)),
        })
    }

    /// Runs the commands without a key that lock scripts use: SELECT, TIME and PUBLISH.
    fn run_without_key(&mut self, command: &[u8], words: &[Bytes]) -> Result<Reply, CommandError> {
        match (command.to_ascii_lowercase().as_slice(), words) {
            (b"select", [database]) => {
                self.selected.push(number(database)?);
                Ok(Reply::OK)
            }
            (b"time", []) => {
                let now_ms = self.now_ms.ok_or(CommandError::AdoptedClock)?;
                let parts = [now_ms / 1_000, now_ms % 1_000 * 1_000];
                Ok(Reply::Array(parts.map(|part| Reply::Bulk(part.to_string().into())).into()))
            }
            // The message is sent to the upstream later, so the number of receivers is reported as 0.
            (b"publish", [channel, message]) => {
                self.deferred.push(vec!["PUBLISH".into(), channel.clone(), message.clone()]);
                Ok(Reply::Integer(0))
            }
            _ => Err(refused(command, self.name)),
        }
    }

    fn consult(&mut self, what: Consulted) -> Option<&HeldKey> {
        self.consulted = self.consulted.max(what);
        self.held.as_ref()
    }

    fn exists(&mut self) -> bool {
        self.consult(Consulted::Existence).is_some()
    }

    /// Returns the reply to `TYPE` for the lock key: `none` if it is free, `zset` for a shared lock, which the
    /// primaries store as a sorted set, and otherwise `hash` or `string`.
    fn type_name(&mut self) -> &'static str {
        match self.consult(Consulted::Value) {
            None => "none",
            Some(HeldKey { by: HeldBy::NonString, .. }) => "zset",
            Some(held) if held.is_hash() => "hash",
            Some(_) => "string",
        }
    }

    fn value(&mut self) -> Result<Option<Bytes>, CommandError> {
        match self.consult(Consulted::Value) {
            Some(held) if held.by == HeldBy::NonString || held.is_hash() => Err(CommandError::WrongType),
            held => Ok(held.map(|held| held.value.clone())),
        }
    }

    fn get(&mut self) -> Result<Reply, CommandError> {
        Ok(self.value()?.map_or(Reply::Null, Reply::Bulk))
    }

    fn is_held_by(&mut self, value: &Bytes) -> Result<bool, CommandError> {
        match self.consult(Consulted::Value) {
            Some(held) if held.is_hash() => Err(CommandError::WrongType),
            held => Ok(held.is_some_and(|held| held.by == HeldBy::Value && held.value == value)),
        }
    }

    /// Implements `GETRANGE` on the lock's value. Both bounds are inclusive, and negative ones count from the end.
    fn range(&mut self, begin: i64, end: i64) -> Result<Reply, CommandError> {
        let value = self.value()?.filter(|_| !(end < begin && begin < 0)).unwrap_or_default();
        let position =
            |index: i64| usize::try_from(if index < 0 { index + signed(value.len()) } else { index }).unwrap_or(0);
        let end = position(end).saturating_add(1).min(value.len());
        Ok(Reply::Bulk(value.slice(position(begin).min(end)..end)))
    }

    fn left(&mut self, unit: fn(u64) -> u64) -> Reply {
        let held = self.consult(Consulted::Expiry);
        Reply::Integer(held.map_or(-2, |held| held.left_ms.map_or(-1, |millis| signed(unit(millis)))))
    }

    fn delete(&mut self) -> bool {
        self.exists() && self.held.take_if(|held| held.by != HeldBy::NonString).is_some()
    }

    /// Sets the in-memory lock key to `value` with a ttl of `left_ms`, and returns `OK`. `None` means no expiry, and a
    /// ttl of zero deletes the key.
    fn write(&mut self, value: &Bytes, left_ms: Option<u64>) -> Result<Reply, CommandError> {
        if HashValue::is_marked(value) {
            return Err(CommandError::AdoptedMark(shown(self.name)));
        }
        self.consult(Consulted::Value);
        self.is_written = true;
        self.is_expiry_set = true;
        self.awaits_expiry = false;
        self.held = (left_ms != Some(0)).then(|| HeldKey { value: value.clone(), left_ms, by: HeldBy::Value });
        Ok(Reply::OK)
    }

    /// Converts `time`, in the unit of a SET option (EX, PX, EXAT or PXAT), to milliseconds from now. Returns 0 for a
    /// time in the past.
    fn millis(&self, command: &'static str, unit: &[u8], time: i64) -> Result<u64, CommandError> {
        let millis = time.checked_mul(if unit.starts_with(b"ex") { 1_000 } else { 1 });
        let millis = millis.filter(|millis| *millis <= MAX_EXPIRY_MS).ok_or(CommandError::ExpireTime(command))?;
        let since = if unit.ends_with(b"at") { self.now_ms.ok_or(CommandError::AdoptedClock)? } else { 0 };
        Ok(u64::try_from(millis).unwrap_or(0).saturating_sub(since))
    }

    /// Parses the expiry argument `time` of a command such as `SET` or `SETEX`, and returns the ttl in milliseconds.
    /// `unit` is `ex`, `px`, `exat` or `pxat`. Fails unless `time` is a positive integer.
    fn parse_ttl(&self, command: &'static str, unit: &[u8], time: &[u8]) -> Result<u64, CommandError> {
        match number(time)? {
            ..=0 => Err(CommandError::ExpireTime(command)),
            time => self.millis(command, unit, time),
        }
    }

    /// Implements `SET key value [NX | XX | IFEQ value] [GET] [EX | PX | EXAT | PXAT time | KEEPTTL]` on the lock key.
    /// The options may come in any order.
    fn set(&mut self, value: &Bytes, options: &[Bytes]) -> Result<Reply, CommandError> {
        // Each holds the option and its argument, if it has one.
        let mut condition = None;
        let mut expiry = None;
        let mut get = None::<(&[u8], Option<&Bytes>)>;
        let mut options = options.iter();
        while let Some(word) = options.next() {
            let option = SET_OPTIONS.into_iter().find(|option| option.eq_ignore_ascii_case(word)).unwrap_or_default();
            let (group, has_argument) = match option {
                b"nx" | b"xx" => (&mut condition, false),
                b"ifeq" => (&mut condition, true),
                b"ex" | b"px" | b"exat" | b"pxat" => (&mut expiry, true),
                b"keepttl" => (&mut expiry, false),
                b"get" => (&mut get, false),
                _ => return Err(CommandError::Syntax),
            };
            let argument = has_argument.then(|| options.next().ok_or(CommandError::Syntax)).transpose()?;
            if group.replace((option, argument)).is_some_and(|(previous, _)| previous != option) {
                return Err(CommandError::Syntax);
            }
        }
        let (left_ms, is_expiry_set) = match expiry {
            Some((unit, Some(time))) => (Some(self.parse_ttl("set", unit, time)?), true),
            Some((_, None)) => (self.held.as_ref().and_then(|held| Some(held.left_ms?.max(1))), self.is_expiry_set),
            None => (None, true),
        };
        let previous = get.map(|_| self.get()).transpose()?;
        let may_write = match condition {
            Some((_, Some(expected))) => self.is_held_by(expected)?,
            // Lock code renews with `XX`, and must not fail with an error once RLOCK has the lock.
            Some((b"xx", None)) => self.consult(Consulted::Value).is_some_and(|held| held.by == HeldBy::Value),
            Some((_, None)) => !self.exists(),
            None => true,
        };
        if !may_write {
            return Ok(previous.unwrap_or(Reply::Null));
        }
        let written = self.write(value, left_ms)?;
        self.is_expiry_set = is_expiry_set;
        Ok(previous.unwrap_or(written))
    }

    /// Implements `GETEX key [EX | PX | EXAT | PXAT time | PERSIST]` on the lock key.
    fn get_and_expire(&mut self, options: &[Bytes]) -> Result<Reply, CommandError> {
        let option = options.first().map(|option| option.to_ascii_lowercase());
        let expiry = match (option.as_deref(), options) {
            (None, _) => return self.get(),
            (Some(b"persist"), [_]) => None,
            (Some(unit @ (b"ex" | b"px" | b"exat" | b"pxat")), [_, time]) => Some((unit, time)),
            _ => return Err(CommandError::Syntax),
        };
        let reply = self.get()?;
        let Reply::Bulk(value) = &reply else { return Ok(reply) };
        // A server checks the time only once it has found the key, so the mistake does not discard a transaction.
        let left_ms = match expiry.map(|(unit, time)| self.parse_ttl("getex", unit, time)).transpose() {
            Err(error @ CommandError::AdoptedClock) => return Err(error),
            Err(error) => return Ok(error.into()),
            Ok(left_ms) => left_ms,
        };
        // PERSIST does not write a key that has no expiry, such as one that SETNX has just created.
        if left_ms.is_none() && self.held.as_ref().is_some_and(|held| held.left_ms.is_none()) {
            return Ok(reply);
        }
        if left_ms == Some(0) || self.is_held_by(value)? {
            self.write(value, left_ms)?;
        }
        Ok(reply)
    }

    /// Runs `EXPIRE key time [NX | XX | GT | LT]`, `PEXPIRE`, `EXPIREAT` or `PEXPIREAT`. `unit` is the equivalent `SET`
    /// option, such as `px`. Returns whether the expiry was set, or the key was deleted because the time is past.
    fn expire(
        &mut self,
        name: &'static str,
        unit: &[u8],
        time: &[u8],
        options: &[Bytes],
    ) -> Result<bool, CommandError> {
        let millis = self.millis(name, unit, number(time)?)?;
        let consulted = if options.is_empty() { Consulted::Existence } else { Consulted::Expiry };
        let left_ms = self.consult(consulted).and_then(|held| held.left_ms);
        let is_wanted = match options.join(&b' ').to_ascii_lowercase().as_slice() {
            b"" if options.is_empty() => true,
            b"nx" => left_ms.is_none(),
            b"xx" => left_ms.is_some(),
            b"gt" => left_ms.is_some_and(|left_ms| millis > left_ms),
            b"lt" => left_ms.is_none_or(|left_ms| millis < left_ms),
            _ => return Err(refused(name.as_bytes(), self.name)),
        };
        Ok(match &mut self.held {
            Some(_) if is_wanted && millis == 0 => self.delete(),
            Some(held) if is_wanted && held.by == HeldBy::Value => {
                held.left_ms = Some(millis);
                self.is_expiry_set = true;
                true
            }
            _ => false,
        })
    }
}

fn number(word: &[u8]) -> Result<i64, CommandError> {
    integer(word).ok_or(CommandError::Integer)
}

fn signed(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}
