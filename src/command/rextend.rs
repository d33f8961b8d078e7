//! `REXTEND` and `RMEXTEND`: extend one lock or several.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::rlock::SESSION;
use super::table::{Action, Argument, ArgumentKind, Entry, Keys, LockVerb};
use super::{ArgumentCursor, Binding, CommandError, CommandLimits, integer};
use crate::limits::MAX_TTL_MS;
use crate::lock::{Resource, Token, Ttl, Validity};
use crate::protocol::Reply;

/// `REXTEND key token ttl [WITHIN ms] [SESSION [NOTIFY]]`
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
    /// How long the holder's present validity lasts, and so how long the proxy keeps trying.
    pub within: Option<Duration>,
    /// Whether to bind the lock to this connection.
    pub session: Option<Binding>,
}

impl Rextend {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(REXTEND.name, arguments);
        let mut command = Self {
            resource: arguments.resource(limits)?,
            token: arguments.token()?,
            ttl: arguments.ttl(limits)?,
            within: within(&mut arguments)?,
            session: None,
        };
        if arguments.next_is(b"SESSION") {
            arguments.check_session_ttl(command.ttl, limits)?;
            command.session = Some(Binding { notify: arguments.next_is(b"NOTIFY") });
            if command.within.is_none() {
                command.within = within(&mut arguments)?;
            }
        }
        arguments.finish()?;
        Ok(command)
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

/// `RMEXTEND numkeys key [key …] token ttl [WITHIN ms]`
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
    /// How long the holder's present validity lasts, and so how long the proxy keeps trying.
    pub within: Option<Duration>,
}

impl Rmextend {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RMEXTEND.name, arguments);
        let command = Self {
            resources: arguments.resources(limits)?,
            token: arguments.token()?,
            ttl: arguments.ttl(limits)?,
            within: within(&mut arguments)?,
        };
        arguments.finish()?;
        Ok(command)
    }
}

/// Parses `[WITHIN ms]`. Zero leaves no time to wait, and is the same as no option.
fn within(arguments: &mut ArgumentCursor<'_>) -> Result<Option<Duration>, CommandError> {
    if !arguments.next_is(b"within") {
        return Ok(None);
    }
    let longest = *MAX_TTL_MS.end();
    match u64::try_from(integer(arguments.value()?).ok_or(CommandError::Timeout)?) {
        Err(_) => Err(CommandError::TimeoutNegative),
        Ok(millis) if millis > longest => Err(CommandError::TimeoutRange(Duration::from_millis(longest))),
        Ok(millis) => Ok((millis > 0).then(|| Duration::from_millis(millis))),
    }
}

const WITHIN: Argument = Argument::new("validity", ArgumentKind::Integer).token("WITHIN").optional();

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
    ],
    subcommands: &[],
};

#[cfg(test)]
mod tests;
