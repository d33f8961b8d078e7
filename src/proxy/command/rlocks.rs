//! `RLOCKS [MATCH pattern] [COUNT n] [OWNER pattern] [DETAILS]`: list the held locks.
//!
//! The reply has a map for each holder, with `key` and `RINSPECT`'s `ttl`, `owner`, `holder`, `mode`, `session`,
//! `waiters`, `incomplete` and `reason`.
//!
//! - `DETAILS` adds `all_waiters`, `first_waiters` (up to three), `age` and `client`, and can take half a second longer.
//! - The reply is limited to `COUNT` holders (default 1,000, at most 10,000) and to 4 MB, and begins with the locks that
//!   have waiters. If it leaves out a holder, each map has the field `partial`.
//! - While the set waits because it is new or has lost its data, the list has every lock of which any member has a
//!   proxy's record, marked `incomplete`. If there is none, the reply is `NOQUORUM`.

use std::time::Duration;

use bytes::Bytes;
use redlock_core::lock::{LockMode, Resource};
use redlock_locks::coordinator::hold_id;
use redlock_resp::Reply;

use super::rinspect::{bytes, incomplete, millis, mode_word, number, owner_and_reason, text, word};
use super::table::{Action, Argument, ArgumentKind, Entry, Keys, LockVerb};
use super::{ArgumentCursor, CommandError, CommandLimits, glob, integer};
use crate::limits::{LISTED_LOCKS, LISTED_LOCKS_DEFAULT, NAMED_WAITERS};

/// `RLOCKS [MATCH pattern] [COUNT n] [OWNER pattern] [DETAILS]`
///
/// Scans the primaries for lock names in batches, and queries all primaries for the holders of each lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rlocks {
    /// A glob-style pattern that lock names must match.
    pub pattern: Bytes,
    /// Maximum number of entries to list.
    pub count: usize,
    /// A glob-style pattern that the holder's `OWNER` must match, without its reason.
    pub owner: Option<Bytes>,
    /// Whether the entries also say when and to whom each lock was granted, and count the waiters at all proxies.
    pub has_details: bool,
}

/// One entry of the `RLOCKS` reply: a holder of a lock that a quorum of primaries reports as held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLock {
    /// The lock's name as clients know it, without the `key_prefix` that it has on the primaries.
    pub resource: Resource,
    pub mode: LockMode,
    /// The remaining TTL, or `None` if the record never expires.
    pub remaining: Option<Duration>,
    /// The holder's token.
    pub token: Bytes,
    /// A description of the client that holds the lock, if it is a session lock on this proxy.
    pub session: Option<String>,
    /// The number of this proxy's clients that are waiting for the lock.
    pub waiters: usize,
    /// Whether the list may lack locks, because the set may have lost data.
    pub is_incomplete: bool,
    /// The fields that `DETAILS` adds.
    pub details: Option<GrantDetails>,
}

/// What the proxies know about a listed lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantDetails {
    /// The ID by which other proxies are asked for the grant.
    pub grant: u64,
    /// How long ago the lock was granted.
    pub age: Option<Duration>,
    /// The address and name of the holder's client.
    pub client: Option<String>,
    /// The number of waiters at all proxies, as far as their notices show.
    pub all_waiters: usize,
    /// The owners or clients of the first few of them.
    pub first_waiters: Vec<String>,
}

impl Rlocks {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], _limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RLOCKS.name, arguments);
        let mut pattern = None;
        let mut count = None;
        let mut owner = None;
        let mut has_details = false;
        while let Some(option) = arguments.option() {
            if option.eq_ignore_ascii_case(b"match") && pattern.is_none() {
                pattern = Some(arguments.value()?.clone());
            } else if option.eq_ignore_ascii_case(b"count") && count.is_none() {
                let wanted = integer(arguments.value()?).and_then(|count| usize::try_from(count).ok());
                count =
                    Some(wanted.filter(|count| (1..=LISTED_LOCKS).contains(count)).ok_or(CommandError::ListedLocks)?);
            } else if option.eq_ignore_ascii_case(b"owner") && owner.is_none() {
                owner = Some(arguments.value()?.clone());
            } else if option.eq_ignore_ascii_case(b"details") && !has_details {
                has_details = true;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        let pattern = pattern.unwrap_or(Bytes::from_static(b"*"));
        Ok(Self { pattern, count: count.unwrap_or(LISTED_LOCKS_DEFAULT), owner, has_details })
    }

    /// Returns whether the holder with this token is to be listed.
    pub fn wants(&self, token: &[u8]) -> bool {
        let matches =
            |pattern: &Bytes| owner_and_reason(token).0.is_some_and(|owner| glob::matches_key(pattern, owner));
        self.owner.as_ref().is_none_or(matches)
    }

    /// Builds the reply: an array with one map for each holder of each lock.
    pub fn found(locks: Vec<HeldLock>, is_partial: bool) -> Reply {
        // An empty list could not be marked, and would say that no lock is held.
        if locks.is_empty() && is_partial {
            return Reply::Error("NOQUORUM some locks could not be read, and no other matches; try again".into());
        }
        Reply::Array(locks.into_iter().map(|lock| lock.into_reply(is_partial)).collect())
    }
}

impl HeldLock {
    /// Returns approximately how many bytes this lock adds to the `RLOCKS` reply.
    pub fn reply_bytes(&self) -> usize {
        let details = self.details.as_ref().map_or(0, |details| {
            // Other proxies have yet to name the waiters, and perhaps the client.
            let waiters = details.all_waiters.min(NAMED_WAITERS);
            90 + details.client.as_ref().map_or(100, String::len) + 100 * waiters
        });
        150 + details + self.resource.as_bytes().len() + self.token.len() + self.session.as_ref().map_or(0, String::len)
    }

    fn into_reply(self, is_partial: bool) -> Reply {
        let (owner, reason) = owner_and_reason(&self.token);
        let mut fields = vec![
            (word("key"), bytes(self.resource.as_bytes())),
            (word("ttl"), self.remaining.map_or(Reply::Null, millis)),
            (word("owner"), owner.map_or(Reply::Null, bytes)),
            (word("holder"), text(hold_id(&self.token))),
            (word("mode"), mode_word(self.mode)),
            (word("session"), self.session.map_or(Reply::Null, text)),
            (word("waiters"), number(self.waiters)),
        ];
        if let Some(GrantDetails { age, client, .. }) = &self.details {
            fields.push((word("age"), age.map_or(Reply::Null, millis)));
            fields.push((word("client"), client.clone().map_or(Reply::Null, text)));
        }
        fields.extend(incomplete(self.is_incomplete));
        if let Some(GrantDetails { all_waiters, first_waiters, .. }) = self.details {
            fields.push((word("all_waiters"), number(all_waiters)));
            fields.push((word("first_waiters"), Reply::Array(first_waiters.into_iter().map(text).collect())));
        }
        fields.extend(reason.map(|reason| (word("reason"), text(reason))));
        fields.extend(is_partial.then(|| (word("partial"), Reply::Integer(1))));
        Reply::Map(fields)
    }
}

/// The command table entry for RLOCKS.
pub(super) static RLOCKS: Entry = Entry {
    name: "rlocks",
    action: Action::Lock(LockVerb::Rlocks),
    arity: -1,
    flags: &["readonly", "noscript", "no_multi"],
    keys: Keys::None,
    categories: &["@read", "@slow", "@dangerous"],
    tips: &["nondeterministic_output"],
    summary: "Lists the locks that are held",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N) where N is the number of keys on the primaries, which are read some at a time",
    arguments: &[
        Argument::new("pattern", ArgumentKind::Pattern).token("MATCH").optional(),
        Argument::new("count", ArgumentKind::Integer).token("COUNT").optional(),
        Argument::new("owner", ArgumentKind::Pattern).token("OWNER").optional(),
        Argument::new("details", ArgumentKind::PureToken).token("DETAILS").optional(),
    ],
    subcommands: &[],
};

#[cfg(test)]
mod tests;
