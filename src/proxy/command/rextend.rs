//! `REXTEND` and `RMEXTEND`: extend one lock or several.
//!
//! With `WITHIN` or `WAIT`, later replies on the connection wait for this one. A time of 0 is the same as omitting the
//! option.
//!
//! With `SESSION`, the limits on new session locks apply: after such an error, a client can still renew without
//! `SESSION`. `session.max_lifetime_ms` restarts with each connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use redlock_core::lock::{Resource, Token, Ttl, Validity};
use redlock_resp::Reply;

use super::rlock::SESSION;
use super::table::{Action, Argument, ArgumentKind, Entry, Keys, LockVerb};
use super::{ArgumentCursor, Binding, CommandError, CommandLimits, integer};
use crate::limits::MAX_LONG_TTL_MS;

/// `REXTEND key token ttl [WITHIN ms | WAIT ms] [SESSION [NOTIFY]]`
///
/// Sets the TTL of the lock that `token` holds on `key` to `ttl` milliseconds, unless its remaining TTL is longer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rextend {
    /// The lock to extend.
    pub resource: Resource,
    /// The holder's token.
    pub token: Token,
    /// The requested TTL, counted from now.
    pub ttl: Ttl,
    /// The holder's remaining validity. The proxy keeps trying for that long, and may reclaim the lock. It cannot verify
    /// the value, and mutual exclusion depends on its being true.
    pub within: Option<Duration>,
    /// How long the proxy keeps trying, without reclaiming the lock. Excludes `within`.
    pub wait: Option<Duration>,
    /// Whether to bind the lock to this connection.
    pub session: Option<Binding>,
}

impl Rextend {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(REXTEND.name, arguments);
        let resource = arguments.resource(limits)?;
        let token = arguments.token()?;
        let ttl = arguments.ttl(limits)?;
        let mut times = Times::default();
        times.parse(&mut arguments, limits)?;
        let mut session = None;
        if arguments.next_is(b"SESSION") {
            arguments.check_session_ttl(ttl, limits)?;
            session = Some(Binding { notify: arguments.next_is(b"NOTIFY") });
            times.parse(&mut arguments, limits)?;
        }
        arguments.finish()?;
        Ok(Self { resource, token, ttl, within: times.within, wait: times.wait, session })
    }

    /// The reply on success: the new validity in milliseconds.
    pub fn extended(validity: Validity) -> Reply {
        super::milliseconds(validity)
    }

    /// The reply when the token no longer holds the lock.
    pub fn lost() -> Reply {
        Reply::Null
    }
}

/// `RMEXTEND numkeys key [key …] token ttl [WITHIN ms | WAIT ms]`
///
/// Sets the TTL of each lock that `token` holds to `ttl` milliseconds, unless its remaining TTL is longer. The replies
/// are those of [`Rextend`]: null if any of the locks is lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rmextend {
    /// The locks to extend: at least one, without duplicates.
    pub resources: Arc<[Resource]>,
    /// The holder's token.
    pub token: Token,
    /// The requested TTL, counted from now.
    pub ttl: Ttl,
    /// The holder's remaining validity. The proxy keeps trying for that long, and may reclaim the lock. It cannot verify
    /// the value, and mutual exclusion depends on its being true.
    pub within: Option<Duration>,
    /// How long the proxy keeps trying, without reclaiming the lock. Excludes `within`.
    pub wait: Option<Duration>,
}

impl Rmextend {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RMEXTEND.name, arguments);
        let resources = arguments.resources(limits)?;
        let token = arguments.token()?;
        let ttl = arguments.ttl(limits)?;
        let mut times = Times::default();
        times.parse(&mut arguments, limits)?;
        arguments.finish()?;
        Ok(Self { resources, token, ttl, within: times.within, wait: times.wait })
    }
}

/// `[WITHIN ms | WAIT ms]`. Zero leaves no time to wait, and is the same as no option.
#[derive(Default)]
struct Times {
    within: Option<Duration>,
    wait: Option<Duration>,
}

impl Times {
    /// Parses the options at the cursor, if there are any.
    fn parse(&mut self, arguments: &mut ArgumentCursor<'_>, limits: &CommandLimits) -> Result<(), CommandError> {
        loop {
            if self.within.is_none() && arguments.next_is(b"WITHIN") {
                self.within = Some(validity(arguments)?).filter(|time| !time.is_zero());
            } else if self.wait.is_none() && arguments.next_is(b"WAIT") {
                self.wait = Some(arguments.wait(limits)?).filter(|time| !time.is_zero());
            } else {
                return Ok(());
            }
            if self.within.is_some() && self.wait.is_some() {
                return Err(CommandError::WithinWait);
            }
        }
    }
}

/// Parses the value of `WITHIN`.
fn validity(arguments: &mut ArgumentCursor<'_>) -> Result<Duration, CommandError> {
    let longest = *MAX_LONG_TTL_MS.end();
    match u64::try_from(integer(arguments.value()?).ok_or(CommandError::Timeout)?) {
        Err(_) => Err(CommandError::TimeoutNegative),
        Ok(millis) if millis > longest => Err(CommandError::TimeoutRange(Duration::from_millis(longest))),
        Ok(millis) => Ok(Duration::from_millis(millis)),
    }
}

const WITHIN: Argument = Argument::new("validity", ArgumentKind::Integer).token("WITHIN").optional();
const WAIT: Argument = Argument::new("timeout", ArgumentKind::Integer).token("WAIT").optional();

/// The command table entry for REXTEND.
pub(super) static REXTEND: Entry = Entry {
    name: "rextend",
    action: Action::Lock(LockVerb::Rextend),
    arity: -4,
    flags: &["write", "noscript", "no_multi"],
    keys: Keys::First(&["RW", "access", "update"]),
    categories: &["@write", "@slow"],
    tips: &[],
    summary: "Extends a lock that the token holds",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N) where N is the number of primaries, all of which are asked at once",
    arguments: &[
        Argument::key("key"),
        Argument::new("token", ArgumentKind::String),
        Argument::new("milliseconds", ArgumentKind::Integer),
        WITHIN,
        WAIT,
        SESSION,
    ],
    subcommands: &[],
};

/// The command table entry for RMEXTEND.
pub(super) static RMEXTEND: Entry = Entry {
    name: "rmextend",
    action: Action::Lock(LockVerb::Rmextend),
    arity: -5,
    flags: &["write", "noscript", "no_multi", "movablekeys"],
    keys: Keys::Counted(&["RW", "access", "update"]),
    categories: &["@write", "@slow"],
    tips: &[],
    summary: "Extends several locks that the token holds",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N*K) where N is the number of primaries, all of which are asked at once, and K the number of keys",
    arguments: &[
        Argument::new("numkeys", ArgumentKind::Integer),
        Argument::key("key").multiple(),
        Argument::new("token", ArgumentKind::String),
        Argument::new("milliseconds", ArgumentKind::Integer),
        WITHIN,
        WAIT,
    ],
    subcommands: &[],
};

#[cfg(test)]
mod tests;
