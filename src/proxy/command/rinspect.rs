//! `RINSPECT key`: show the state of a lock.
//!
//! The reply is a map:
//!
//! - `state`: `free`, `held`, `contested` (held on some primaries, but with no visible majority) or `unknown` (no
//!   majority answered).
//! - `ttl`: the remaining time for which a majority holds the lock; null unless held.
//! - `owner`: the name given with `OWNER`, without a [reason], or null.
//! - `holder`: an ID of the grant, for `RBREAK`: for a token, the first 12 hex digits of its SHA-256.
//! - `session`: the holder's address and client name, for a session lock of this proxy.
//! - `waiters`: the number of clients waiting at this proxy.
//! - `primaries`: each primary's `address`, `ttl` and `state` (`free`, `held`, `unknown` or `quarantined`).
//! - `mode`: `exclusive`, `shared` or `permits`; null unless held.
//! - `holders`: the number of holders. The reply describes one of them, and `RLOCKS` shows the others.
//! - `incomplete`: present only after a data loss. A lock that has not been reclaimed is missing, although it may be
//!   held.
//! - `all_waiters`: present only while clients wait. It is their number at all proxies, as far as notices have reached
//!   this one. An `RMLOCK` at another proxy counts only for the keys that it currently waits for.
//! - `reason`: present only if the owner states one.

use std::time::Duration;

use bytes::Bytes;
use redlock_core::lock::{InspectTally, InspectVote, LockMode, LockState, NodeId, Resource, Token};
use redlock_locks::coordinator::hold_id;
use redlock_resp::Reply;

use super::table::{Action, Argument, Entry, Keys, LockVerb};
use super::{ArgumentCursor, CommandError, CommandLimits, reason};

/// `RINSPECT key`
///
/// Queries every primary for the holder and remaining TTL of `key`. Changes nothing and reveals no token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rinspect {
    /// The lock to inspect.
    pub resource: Resource,
}

/// The result of inspecting a lock, together with what this proxy knows about it locally.
#[derive(Debug)]
pub struct FoundLock<'a> {
    pub state: LockState,
    pub mode: Option<LockMode>,
    /// Number of holders.
    pub holders: usize,
    /// One holder's token and remaining TTL. The TTL is `None` if the record never expires.
    pub holder: Option<(&'a [u8], Option<Duration>)>,
    /// A description of the client that holds the lock, if it is a session lock on this proxy.
    pub session: Option<String>,
    /// The number of this proxy's clients that are waiting for the lock.
    pub waiters: usize,
    /// The number of waiters at all proxies, as far as their notices show.
    pub all_waiters: usize,
    /// Each primary's answer about the lock: free, held, quarantined or unknown.
    pub inspect: &'a InspectTally,
    pub is_incomplete: bool,
}

impl Rinspect {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RINSPECT.name, arguments);
        let command = Self { resource: arguments.resource(limits)? };
        // Released packages send this word, which no longer saves anything.
        arguments.next_is(b"NOPERMITS");
        arguments.finish()?;
        Ok(command)
    }

    /// Builds the reply to `RINSPECT`. `primaries` yields the ID and address of each primary.
    pub fn found<'a>(found: FoundLock<'_>, primaries: impl Iterator<Item = (NodeId, &'a str)>) -> Reply {
        let FoundLock { state, mode, holders, holder, session, waiters, all_waiters, inspect, is_incomplete } = found;
        let (token, remaining) = holder.unzip();
        let (owner, reason) = token.map_or_default(owner_and_reason);
        let primary = |(node, address): (NodeId, &str)| {
            let (state, remaining) = match inspect.vote(node) {
                InspectVote::Free => ("free", None),
                InspectVote::Held(_, remaining) => ("held", *remaining),
                InspectVote::Quarantined => ("quarantined", None),
                InspectVote::Unknown => ("unknown", None),
            };
            Reply::Map(vec![
                (word("address"), text(address.to_owned())),
                (word("state"), word(state)),
                (word("ttl"), remaining.map_or(Reply::Null, millis)),
            ])
        };
        let mut fields = vec![
            (
                word("state"),
                word(match state {
                    LockState::Free => "free",
                    LockState::Held => "held",
                    LockState::Contested => "contested",
                    LockState::Unknown => "unknown",
                }),
            ),
            (word("ttl"), remaining.flatten().map_or(Reply::Null, millis)),
            (word("owner"), owner.map_or(Reply::Null, bytes)),
            (word("holder"), token.map_or(Reply::Null, |token| text(hold_id(token)))),
            (word("session"), session.map_or(Reply::Null, text)),
            (word("waiters"), number(waiters)),
            (word("primaries"), Reply::Array(primaries.map(primary).collect())),
            (word("mode"), mode.map_or(Reply::Null, mode_word)),
            (word("holders"), number(holders)),
        ];
        fields.extend(incomplete(is_incomplete));
        fields.extend((all_waiters > 0).then(|| (word("all_waiters"), number(all_waiters))));
        fields.extend(reason.map(|reason| (word("reason"), text(reason))));
        Reply::Map(fields)
    }
}

/// Returns the name of the owner in `token`, and the reason that it states.
pub fn owner_and_reason(token: &[u8]) -> (Option<&[u8]>, Option<String>) {
    let Some((name, reason)) = Token::owner_in(token).map(reason::split) else { return (None, None) };
    (Some(name), reason)
}

/// Returns the field that marks a reply from a grace period. Other replies lack it.
pub(super) fn incomplete(is_incomplete: bool) -> Option<(Reply, Reply)> {
    is_incomplete.then(|| (word("incomplete"), Reply::Integer(1)))
}

pub(super) fn word(word: &'static str) -> Reply {
    Reply::Bulk(Bytes::from_static(word.as_bytes()))
}

/// Returns the name of a lock mode as it appears in replies.
pub(super) fn mode_word(mode: LockMode) -> Reply {
    word(match mode {
        LockMode::Exclusive => "exclusive",
        LockMode::Shared => "shared",
        LockMode::Permit => "permits",
    })
}

pub(super) fn number(count: usize) -> Reply {
    Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
}

pub(super) fn bytes(bytes: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(bytes))
}

pub(super) fn text(text: String) -> Reply {
    Reply::Bulk(Bytes::from(text))
}

pub(super) fn millis(duration: Duration) -> Reply {
    Reply::Integer(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
}

/// The command table entry for RINSPECT.
pub(super) static RINSPECT: Entry = Entry {
    name: "rinspect",
    action: Action::Lock(LockVerb::Rinspect),
    arity: -2,
    flags: &["readonly", "noscript", "no_multi"],
    keys: Keys::First(&["RO", "access"]),
    categories: &["@read", "@slow"],
    tips: &["nondeterministic_output"],
    summary: "Shows who holds a lock, for how long, and on which primaries",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N) where N is the number of primaries, all of which are asked at once",
    arguments: &[Argument::key("key")],
    subcommands: &[],
};
