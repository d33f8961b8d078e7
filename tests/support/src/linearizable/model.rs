//! The sequential model: what a request does to one Redis key at one instant. Time and `WATCH` are left to the checker.

use super::request::{ADDED_TTL_CAP_MS, COUNTS, Command, ExpireIf, Expiry, Framing, LockValue, Request, Script, SetIf};
use super::{Dialect, Spec};
use crate::Value;

/// The value and remaining ttl of an existing key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) value: LockValue,
    /// The remaining ttl, or `None` if the key never expires.
    pub(super) ttl_ms: Option<u64>,
}

/// The expected reply to a request, and the state of the key afterwards.
#[derive(Debug)]
pub(super) struct Outcome {
    /// The expected reply. `None` if the proxy must reject the request for leaving the key without an expiry; any `ERR`
    /// reply then matches.
    pub(super) reply: Option<Value>,
    pub(super) key: Key,
}

/// The state of a simulated Redis key, and which reads and writes the current request has made on it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Key {
    pub(super) entry: Option<Entry>,
    pub(super) writes: Writes,
    /// Whether the current request has read the value stored in the lock's key.
    pub(super) value_read: bool,
    /// Whether the request's most recent write of the value was a `SETNX`.
    by_setnx: bool,
}

/// The strongest kind of write that a request has made to the key; the variants are in ascending order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    #[default]
    Nothing,
    /// The request deleted the key or changed its value, but did not set a ttl.
    Value,
    Ttl,
}

impl Outcome {
    pub(super) fn matches(&self, reply: &Value) -> bool {
        match (&self.reply, reply) {
            (Some(expected), _) => expected == reply,
            // A transaction on two locks runs in parts, so the rejected part's error is the reply to each of its commands.
            (None, Value::Array(replies)) => {
                !replies.is_empty() && replies.iter().all(|it| it.is_error_with("REFUSED"))
            }
            (None, _) => reply.is_error_with("REFUSED"),
        }
    }
}

/// Computes the reply to `request` and the resulting key, given the key `before` it (`None` if absent).
pub(super) fn run(spec: &Spec, request: &Request, before: Option<Entry>) -> Outcome {
    let mut key = Key { entry: before, ..Key::default() };
    let reply = match request.framing {
        Framing::Watch => Value::ok(),
        Framing::Single => key.run(request.commands[0]),
        Framing::Transaction | Framing::Watched => {
            Value::Array(request.commands.iter().map(|command| key.run(*command)).collect())
        }
    };
    if let (Dialect::Adopted, Some(after)) = (spec.dialect, &mut key.entry) {
        if before.is_none() && key.by_setnx {
            after.ttl_ms.get_or_insert(spec.max_ttl_ms - spec.max_ttl_ms / 10);
        }
        if after.ttl_ms.is_none() {
            return Outcome { reply: None, key: Key { entry: before, value_read: true, ..Key::default() } };
        }
    }
    Outcome { reply: Some(reply), key }
}

/// Whether `reply` is an error that the proxy may return whatever the key contains. The proxy rejects a lone `SET`
/// without an expiry that could only create the key, such as `SET k v NX`, without reading the key.
pub(super) fn may_refuse_unseen(spec: &Spec, request: &Request, reply: &Value) -> bool {
    reply.is_error_with("REFUSED")
        && request.commands.len() == 1
        && run(spec, request, None).reply.is_none()
        && run(spec, request, Some(Entry { value: 0, ttl_ms: Some(1) })).key.writes == Writes::Nothing
}

impl Key {
    fn run(&mut self, command: Command) -> Value {
        match command {
            Command::Set { value, condition, expiry, get } => {
                let previous = get.then(|| self.get());
                let is_allowed = match condition {
                    SetIf::Always => true,
                    SetIf::Nx => self.entry.is_none(),
                    SetIf::Xx => self.entry.is_some(),
                    SetIf::Equal(expected) => self.is_held_by(expected),
                };
                if is_allowed {
                    self.set(value, expiry);
                }
                previous.unwrap_or_else(|| if is_allowed { Value::ok() } else { Value::NullBulk })
            }
            Command::SetNx(value) => {
                let is_free = self.entry.is_none();
                if is_free {
                    self.set(value, Expiry::Never);
                    self.by_setnx = true;
                }
                flag(is_free)
            }
            Command::Get => self.get(),
            Command::Mget => Value::Array(vec![self.get()]),
            Command::GetDel => (self.get(), self.delete()).0,
            Command::GetEx(ttl_ms) => (self.get(), self.expire(ttl_ms, ExpireIf::Always)).0,
            Command::Persist => {
                if let Some(Entry { value, ttl_ms: Some(_) }) = self.entry {
                    self.set(value, Expiry::Never);
                }
                self.get()
            }
            Command::LastDigit => Value::bulk(self.value().map_or_default(|value| (value % 10).to_string())),
            Command::Exists => flag(self.entry.is_some()),
            Command::Strlen => Value::Integer(self.value().map_or(0, |value| i64::from(value.max(1).ilog10()) + 1)),
            Command::Type => Value::simple(if self.entry.is_some() { "string" } else { "none" }),
            Command::Pttl => Value::Integer(self.pttl()),
            Command::Ttl => Value::Integer(if self.pttl() < 0 { self.pttl() } else { (self.pttl() + 500) / 1_000 }),
            Command::Del | Command::Delex => flag(self.delete()),
            Command::DelIfEq(value) => flag(self.is_held_by(value) && self.delete()),
            Command::Expire(ttl_ms, condition) => flag(self.expire(ttl_ms, condition)),
            Command::Script(script, value, ttl_ms) => self.run_script(script, value, ttl_ms),
        }
    }

    fn run_script(&mut self, script: Script, value: LockValue, ttl_ms: u64) -> Value {
        match script {
            Script::Take | Script::TakeOrRenew | Script::TakeOrGet | Script::TakeOrPttl if self.entry.is_none() => {
                self.set(value, Expiry::After(ttl_ms));
                if script == Script::TakeOrPttl { Value::NullBulk } else { flag(true) }
            }
            Script::TakeOrPttl => Value::Integer(self.pttl()),
            Script::Probe if self.entry.is_none() => {
                self.set(value, Expiry::Never);
                flag(self.delete())
            }
            Script::Holds | Script::HoldsReadOnly => flag(self.is_held_by(value)),
            Script::Renew | Script::TakeOrRenew => {
                flag(self.is_held_by(value) && self.expire(ttl_ms, ExpireIf::Always))
            }
            Script::AddTtl if self.is_held_by(value) => {
                self.expire(ttl_ms.saturating_add_signed(self.pttl()).min(ADDED_TTL_CAP_MS), ExpireIf::Always);
                Value::Integer(self.pttl())
            }
            Script::Take | Script::Probe | Script::AddTtl => flag(false),
            Script::Release => flag(self.is_held_by(value) && self.delete()),
            Script::ReleaseOrGet if self.is_held_by(value) => flag(self.delete()),
            Script::TakeOrGet | Script::ReleaseOrGet => self.get(),
            Script::Count => Value::Integer(self.count(value).into()),
            Script::Enter if self.count(value) == 0 && self.entry.is_some() => Value::Integer(0),
            Script::Leave if self.count(value) == 0 => Value::Integer(-1),
            Script::Enter | Script::Leave => {
                let count = if script == Script::Enter { self.count(value) + 1 } else { self.count(value) - 1 };
                if count == 0 {
                    self.delete();
                } else {
                    self.set(value * COUNTS + count, if ttl_ms == 0 { Expiry::Keep } else { Expiry::After(ttl_ms) });
                }
                Value::Integer(count.into())
            }
        }
    }

    fn count(&mut self, field: LockValue) -> LockValue {
        self.value().filter(|value| value / COUNTS == field).map_or(0, |value| value % COUNTS)
    }

    fn value(&mut self) -> Option<LockValue> {
        self.value_read = true;
        self.entry.map(|entry| entry.value)
    }

    fn get(&mut self) -> Value {
        self.value().map_or(Value::NullBulk, |value| Value::bulk(value.to_string()))
    }

    fn is_held_by(&mut self, value: LockValue) -> bool {
        self.value() == Some(value)
    }

    fn pttl(&self) -> i64 {
        self.entry.map_or(-2, |entry| entry.ttl_ms.map_or(-1, u64::cast_signed))
    }

    fn set(&mut self, value: LockValue, expiry: Expiry) {
        let (ttl_ms, writes) = match (expiry, self.entry) {
            (Expiry::After(ttl_ms), _) => (Some(ttl_ms), Writes::Ttl),
            (Expiry::Keep, Some(entry)) => (entry.ttl_ms, Writes::Value),
            (Expiry::Keep | Expiry::Never, _) => (None, Writes::Ttl),
        };
        self.entry = Some(Entry { value, ttl_ms });
        self.writes = self.writes.max(writes);
        self.by_setnx = false;
    }

    fn delete(&mut self) -> bool {
        let existed = self.entry.take().is_some();
        if existed {
            self.writes = self.writes.max(Writes::Value);
        }
        existed
    }

    fn expire(&mut self, ttl_ms: u64, condition: ExpireIf) -> bool {
        let Some(entry) = &mut self.entry else { return false };
        let is_allowed = match condition {
            ExpireIf::Always => true,
            ExpireIf::Nx => entry.ttl_ms.is_none(),
            ExpireIf::Xx => entry.ttl_ms.is_some(),
            ExpireIf::Gt => entry.ttl_ms.is_some_and(|current| ttl_ms > current),
            ExpireIf::Lt => entry.ttl_ms.is_none_or(|current| ttl_ms < current),
        };
        if is_allowed {
            entry.ttl_ms = Some(ttl_ms);
            self.writes = Writes::Ttl;
            self.entry.take_if(|_| ttl_ms == 0);
        }
        is_allowed
    }
}

fn flag(is_true: bool) -> Value {
    Value::Integer(is_true.into())
}
