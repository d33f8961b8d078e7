//! The kinds of locks, with the commands and replies of each.

use std::time::Duration;

use support::contention::{Mode, Request};
use support::{Value, unique_key};

use super::journal::{Call, Grant, Journal, Reply, Step};
use super::verdicts::MAX_DELAY;
use crate::line::words;
use crate::lock_code::{EXTEND, RELEASE};

const HASH_TAKE: &str = "if redis.call('exists', KEYS[1]) == 1 then return 0 end \
    redis.call('hincrby', KEYS[1], ARGV[1], 1) redis.call('pexpire', KEYS[1], ARGV[2]) return 1";
const HASH_EXTEND: &str =
    "if redis.call('hexists', KEYS[1], ARGV[1]) == 0 then return 0 end return redis.call('pexpire', KEYS[1], ARGV[2])";
const HASH_RELEASE: &str =
    "if redis.call('hexists', KEYS[1], ARGV[1]) == 0 then return 0 end return redis.call('del', KEYS[1])";
const ENTER: &str = "if redis.call('exists', KEYS[1]) == 1 and redis.call('hexists', KEYS[1], ARGV[1]) == 0 \
    then return 0 end redis.call('hincrby', KEYS[1], ARGV[1], 1) redis.call('pexpire', KEYS[1], ARGV[2]) return 1";
const LEAVE: &str = "if redis.call('hexists', KEYS[1], ARGV[1]) == 0 then return 0 end \
    if redis.call('hincrby', KEYS[1], ARGV[1], -1) < 1 then redis.call('del', KEYS[1]) end return 1";
const TAKE_OR_KEEP: &str = "local holder = redis.call('get', KEYS[1]) \
    if holder and holder ~= ARGV[1] then return 0 end redis.call('set', KEYS[1], ARGV[1], 'PX', ARGV[2]) return 1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Fenced,
    Session,
    /// Renewed by a take-over.
    Owner,
    Shared,
    Permits(usize),
    Several,
    Adopted,
    /// An adopted lock that is released by a bare `DEL`.
    Deleted,
    Hash,
    /// A hash that counts its holder's acquisitions.
    Reentrant,
    /// A script that also grants the lock to its holder.
    TakeOrKeep,
    /// Matches `adopt_pending` at first.
    Moving,
}

impl Kind {
    /// The kinds that a few workers use throughout a round.
    pub(super) const STEADY: [Self; 11] = [
        Self::Plain,
        Self::Fenced,
        Self::Session,
        Self::Owner,
        Self::Shared,
        Self::Permits(2),
        Self::Several,
        Self::Adopted,
        Self::Deleted,
        Self::Hash,
        Self::Moving,
    ];

    pub(super) fn is_adopted(self) -> bool {
        matches!(self, Self::Adopted | Self::Deleted | Self::Hash | Self::Reentrant | Self::TakeOrKeep | Self::Moving)
    }

    /// Returns the start of a key. The report has a row for the part of each key before the slash.
    pub(super) fn prefix(self) -> String {
        match self {
            Self::Moving => format!("moving:{self:?}"),
            _ if self.is_adopted() => format!("adopted:{self:?}"),
            _ => format!("native:{self:?}"),
        }
    }

    /// Whether its renewals have neither `WITHIN` nor `WAIT`.
    pub(super) fn renews_promptly(self) -> bool {
        matches!(self, Self::Plain | Self::Several)
    }
}

/// One acquisition of a lock, from the request to the release.
pub(super) struct Claim {
    pub(super) kind: Kind,
    pub(super) keys: Vec<String>,
    pub(super) mode: Mode,
    pub(super) ttl: Duration,
    /// The `OWNER`, or the value of an adopted lock.
    pub(super) owner: String,
    /// Whether a command has failed, and so may still take effect.
    pub(super) is_in_doubt: bool,
    pub(super) sends_owner: bool,
    /// When the client closes its connection, if its take has no reply yet.
    pub(super) disconnects_after: Option<Duration>,
    pub(super) grant: Grant,
    pub(super) valid_until: Duration,
}

impl Claim {
    /// The claim is for all keys of the lock, and is not shared.
    pub(super) fn new(kind: Kind, lock: &str, ttl: Duration) -> Self {
        let keys = match kind {
            Kind::Several => ["a", "b", "c"].map(|suffix| format!("{lock}:{suffix}")).into(),
            _ => vec![lock.to_owned()],
        };
        Self {
            kind,
            keys,
            mode: if let Kind::Permits(permits) = kind { Mode::Permits(permits) } else { Mode::Exclusive },
            ttl,
            owner: unique_key("owner"),
            is_in_doubt: false,
            sends_owner: kind == Kind::Owner,
            disconnects_after: None,
            grant: Grant::default(),
            valid_until: Duration::ZERO,
        }
    }

    /// Describes the claim's take for the oracles, as yet without a release.
    pub(super) fn request(&self, take: &Call, home: usize) -> Request {
        Request {
            proxy: take.proxy.unwrap_or(home),
            keys: self.keys.clone(),
            mode: self.mode,
            wait: if let Step::Take(wait) = take.step { wait } else { Duration::ZERO },
            sent: take.during.start,
            answered: take.during.end,
            released: None,
            has_failed: !matches!(take.reply, Reply::Yes | Reply::No),
        }
    }

    /// Applies the call's outcome, and writes it to the journal.
    pub(super) fn record(&mut self, call: &mut Call, lock: &str, journal: &Journal) {
        let is_overdue = call.step.needs_lock() && call.during.end > self.valid_until;
        if is_overdue && call.reply == Reply::No && journal.entries().meets_cut(call) {
            call.step = Step::Overdue;
        }
        journal.add_call(lock, self.ttl, call);

        self.is_in_doubt |= call.reply.is_failure();
        if call.reply == Reply::Yes && matches!(call.step, Step::Take(_) | Step::Renew) {
            self.valid_until = call.during.start + self.ttl * 98 / 100;
        }
    }

    pub(super) fn command(&self, step: Step, now: Duration) -> Vec<String> {
        let (script, text) =
            if self.kind.is_adopted() { self.adopted(step, now) } else { (None, self.native(step, now)) };
        let mut command = script.map_or(Vec::new(), |script| vec!["EVAL", script, "1"]);
        command.extend(text.split_whitespace());
        words(&command)
    }

    pub(super) fn interpret(&mut self, step: Step, value: &Value) -> Reply {
        // This is how a draining proxy sends its own commands' clients elsewhere. No lock library understands it.
        if !self.kind.is_adopted() && value.is_error_with("ERR the proxy is shutting down") {
            return Reply::Missing;
        }
        match value {
            Value::Array(grant) => {
                let fence = grant.get(2).map(|fence| fence.integer().unsigned_abs());
                self.grant = Grant { token: grant[0].text(), fence };
                Reply::Yes
            }
            Value::Integer(count) if step == Step::Release && usize::try_from(*count) != Ok(self.keys.len()) => {
                Reply::No
            }
            Value::Integer(0) => Reply::No,
            Value::Integer(1..) => Reply::Yes,
            Value::Bulk(_) if step == Step::Read => Reply::Yes,
            _ if *value == Value::ok() => Reply::Yes,
            _ if value.is_null() => Reply::No,
            Value::Error(_) => Reply::Error(value.text()),
            _ => Reply::Error(format!("{value:?}")),
        }
    }

    fn native(&self, step: Step, now: Duration) -> String {
        let ttl = self.ttl.as_millis();
        let token = &self.grant.token;
        let (prefix, keys) = match &self.keys[..] {
            [key] => ("R", key.clone()),
            keys => ("RM", format!("{} {}", keys.len(), keys.join(" "))),
        };
        let option = match (self.kind, self.mode) {
            (_, Mode::Shared) => "SHARED",
            (_, Mode::Permits(permits)) => &format!("PERMITS {permits}"),
            (Kind::Fenced, _) => "FENCE",
            (Kind::Session, _) => "SESSION",
            _ => "",
        };
        let owner = if self.sends_owner { &format!("OWNER {}", self.owner) } else { "" };

        let takeover = if self.sends_owner && !matches!(self.mode, Mode::Shared) { "TAKEOVER" } else { "" };
        let take = format!("{prefix}LOCK {keys} {ttl} {option} {owner} {takeover}");
        let extend = format!("{prefix}EXTEND {keys} {token} {ttl}");
        let left = self.valid_until.saturating_sub(now).as_millis();
        match step {
            Step::Take(Duration::ZERO) | Step::TakeFree => take,
            Step::Take(wait) => format!("{take} WAIT {}", wait.as_millis()),
            Step::Release | Step::ReleaseAgain => format!("{prefix}UNLOCK {keys} {token}"),
            Step::Reenter | Step::Leave | Step::Overdue | Step::Read => unreachable!("{step:?} has no native command"),
            _ if self.kind.renews_promptly() => extend,
            Step::Revive => format!("{extend} WAIT 10000"),
            Step::Renew if self.kind == Kind::Owner => take,
            Step::Renew if self.kind == Kind::Session => format!("{extend} WITHIN {left} SESSION"),
            Step::Renew => format!("{extend} WITHIN {left}"),
        }
    }

    /// Returns a script and its arguments, or else a command.
    fn adopted(&self, step: Step, now: Duration) -> (Option<&'static str>, String) {
        let key = &self.keys[0];
        let value = &self.owner;
        let ttl = self.ttl.as_millis();
        let is_valid = now + MAX_DELAY < self.valid_until;
        let script = match (step, self.kind) {
            (Step::Take(_) | Step::TakeFree, Kind::Hash) => HASH_TAKE,
            (Step::Take(_) | Step::TakeFree | Step::Reenter, Kind::Reentrant) => ENTER,
            (Step::Take(_) | Step::TakeFree | Step::Reenter, Kind::TakeOrKeep) => TAKE_OR_KEEP,
            (Step::Take(_) | Step::TakeFree, _) => return (None, format!("SET {key} {value} NX PX {ttl}")),
            (Step::Renew | Step::Revive, Kind::Hash | Kind::Reentrant) => HASH_EXTEND,
            (Step::Renew | Step::Revive, _) => EXTEND,
            // A late or repeated `DEL` could hit the next holder on one server too.
            (Step::Release, Kind::Deleted) if is_valid => return (None, format!("DEL {key}")),
            // After a failure the count is unknown, so the release ignores it.
            (Step::Leave | Step::Release, Kind::Reentrant) if !self.is_in_doubt => LEAVE,
            (Step::Release | Step::ReleaseAgain, Kind::Hash | Kind::Reentrant) => HASH_RELEASE,
            (Step::Release | Step::ReleaseAgain, _) => RELEASE,
            (Step::Read, Kind::Hash | Kind::Reentrant) => return (None, format!("EXISTS {key}")),
            (Step::Read, _) => return (None, format!("GET {key}")),
            (Step::Reenter | Step::Leave | Step::Overdue, kind) => unreachable!("{kind:?} has no command for {step:?}"),
        };
        (Some(script), format!("{key} {value} {ttl}"))
    }
}
