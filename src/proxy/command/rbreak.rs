//! `RBREAK key holder`: forcibly release another client's lock.
//!
//! A key without an expiry is left alone. The previous holder learns of the loss at its next `REXTEND`, or immediately
//! with `SESSION NOTIFY`.

use bytes::Bytes;
use redlock_core::lock::Resource;
use redlock_locks::coordinator::hold_id;
use redlock_resp::Reply;

use super::table::{Action, Argument, ArgumentKind, Entry, Keys, LockVerb};
use super::{ArgumentCursor, CommandError, CommandLimits};
use crate::limits::HOLDER_DIGITS;

/// `RBREAK key holder`
///
/// Releases the lock on `key` if `holder` is the digest that RINSPECT and RLOCKS show for its holder. The digest makes
/// this a compare-and-delete: a lock that has changed hands since the client inspected it is left alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rbreak {
    /// The lock to break.
    pub resource: Resource,
    /// The digest of the holder's token, in lower case.
    pub holder: String,
    /// Address and name of the requesting client, for the log.
    pub client: String,
}

impl Rbreak {
    /// Parses the arguments after the command name. The `client` field is left empty for the connection's handler to
    /// fill in.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RBREAK.name, arguments);
        let resource = arguments.resource(limits)?;
        let holder = arguments.required()?;
        arguments.finish()?;
        let is_digest = holder.len() == HOLDER_DIGITS && holder.iter().all(u8::is_ascii_hexdigit);
        let holder = std::str::from_utf8(holder).ok().filter(|_| is_digest).ok_or(CommandError::Holder)?;
        Ok(Self { resource, holder: holder.to_ascii_lowercase(), client: String::new() })
    }

    /// Returns whether the digest of the lock token `token` equals the `holder` argument of this `RBREAK`.
    pub fn is_holder(&self, token: &[u8]) -> bool {
        hold_id(token) == self.holder
    }

    /// Returns the `RBREAK` reply for success: the holder that the client named held the lock, which is now released.
    pub fn broken() -> Reply {
        Reply::Integer(1)
    }

    /// Returns the `RBREAK` reply for when the holder that the client named did not hold the lock.
    pub fn not_held() -> Reply {
        Reply::Integer(0)
    }

    /// The error reply when the configuration disables RBREAK.
    pub fn disabled() -> Reply {
        Reply::Error("ERR RBREAK is switched off in the proxy's configuration: rbreak".into())
    }
}

/// The command table entry for RBREAK.
pub(super) static RBREAK: Entry = Entry {
    name: "rbreak",
    action: Action::Lock(LockVerb::Rbreak),
    arity: 3,
    flags: &["write", "noscript", "no_multi"],
    keys: Keys::First(&["RW", "access", "delete"]),
    categories: &["@write", "@slow", "@dangerous"],
    tips: &[],
    summary: "Ends a lock whose holder does not release it",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N) where N is the number of primaries, all of which are asked at once",
    arguments: &[Argument::key("key"), Argument::new("holder", ArgumentKind::String)],
    subcommands: &[],
};

#[cfg(test)]
mod tests;
