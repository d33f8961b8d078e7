//! `RUNLOCK` and `RMUNLOCK`: release one lock or several.

use std::sync::Arc;

use bytes::Bytes;
use redlock_core::lock::{Resource, Token};
use redlock_resp::Reply;

use super::table::{Action, Argument, ArgumentKind, Entry, Keys, LockVerb};
use super::{ArgumentCursor, CommandError, CommandLimits};

/// `RUNLOCK key token`
///
/// Releases the lock on `key` if `token` holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Runlock {
    /// The lock to release.
    pub resource: Resource,
    /// The holder's token.
    pub token: Token,
}

impl Runlock {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RUNLOCK.name, arguments);
        let command = Self { resource: arguments.resource(limits)?, token: arguments.token()? };
        arguments.finish()?;
        Ok(command)
    }

    /// The reply when the token held the lock, which is now released.
    pub fn released() -> Reply {
        Reply::Integer(1)
    }

    /// The reply when the token did not hold the lock.
    pub fn not_held() -> Reply {
        Reply::Integer(0)
    }
}

/// `RMUNLOCK numkeys key [key …] token`
///
/// Releases each of the locks that `token` holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rmunlock {
    /// The locks to release: at least one, without duplicates.
    pub resources: Arc<[Resource]>,
    /// The holder's token.
    pub token: Token,
}

impl Rmunlock {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RMUNLOCK.name, arguments);
        let command = Self { resources: arguments.resources(limits)?, token: arguments.token()? };
        arguments.finish()?;
        Ok(command)
    }

    /// The reply: the number of locks that the token held, which are now released.
    pub fn released(count: usize) -> Reply {
        // The count is at most 64, so the conversion cannot fail.
        Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }
}

/// The command table entry for RUNLOCK.
pub(super) static RUNLOCK: Entry = Entry {
    name: "runlock",
    action: Action::Lock(LockVerb::Runlock),
    arity: 3,
    flags: &["write", "noscript", "no_multi"],
    keys: Keys::First(&["RW", "access", "delete"]),
    categories: &["@write", "@slow"],
    tips: &[],
    summary: "Releases a lock that the token holds",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N) where N is the number of primaries, all of which are asked at once",
    arguments: &[Argument::key("key"), Argument::new("token", ArgumentKind::String)],
    subcommands: &[],
};

/// The command table entry for RMUNLOCK.
pub(super) static RMUNLOCK: Entry = Entry {
    name: "rmunlock",
    action: Action::Lock(LockVerb::Rmunlock),
    arity: -4,
    flags: &["write", "noscript", "no_multi", "movablekeys"],
    keys: Keys::Counted(&["RW", "access", "delete"]),
    categories: &["@write", "@slow"],
    tips: &[],
    summary: "Releases several locks that the token holds",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N*K) where N is the number of primaries, all of which are asked at once, and K the number of keys",
    arguments: &[
        Argument::new("numkeys", ArgumentKind::Integer),
        Argument::key("key").multiple(),
        Argument::new("token", ArgumentKind::String),
    ],
    subcommands: &[],
};

#[cfg(test)]
mod tests;
