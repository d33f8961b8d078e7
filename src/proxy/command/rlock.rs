//! `RLOCK` and `RMLOCK`: acquire one lock, or several as a unit.
//!
//! With `WAIT`, the reply can come about 500 ms and a few round trips after the timeout, and up to 5 s after it if the
//! primaries are slow. `FENCE` cannot be combined with `SHARED` or `PERMITS`, because concurrent holders have no order.
//! A take-over that fails leaves the previous validity intact.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use redlock_core::lock::{LockKind, Owner, Permits, Resource, Token, Ttl, Validity};
use redlock_resp::{Reply, encode_push};

use super::table::{Action, Argument, ArgumentKind, Entry, Keys, LockVerb};
use super::{ArgumentCursor, Binding, CommandError, CommandLimits, Options, integer};

/// `RLOCK key ttl [OWNER name [TAKEOVER]] [WAIT milliseconds] [FENCE | SHARED | PERMITS count] [SESSION [NOTIFY]]`
///
/// Acquires the lock on `key` for `ttl` milliseconds.
///
/// - OWNER names the holder, and keeps a waiter's place.
/// - TAKEOVER makes a retry safe: an owner that already holds the lock gets it with a new token.
/// - WAIT blocks until the lock is granted or the timeout expires.
/// - FENCE returns a fencing token.
/// - SHARED lets all clients that pass SHARED hold the lock concurrently.
/// - PERMITS lets up to `count` clients hold the lock concurrently, like a semaphore.
/// - SESSION keeps the lock alive as long as the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rlock {
    /// The lock to acquire.
    pub resource: Resource,
    /// The requested TTL.
    pub ttl: Ttl,
    /// The options that follow the ttl in `RLOCK`, such as `WAIT` or `OWNER`.
    pub options: Options,
}

impl Rlock {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RLOCK.name, arguments);
        let resource = arguments.resource(limits)?;
        let ttl = arguments.ttl(limits)?;
        let options = parse_options(&mut arguments, ttl, LockVerb::Rlock, limits)?;
        Ok(Self { resource, ttl, options })
    }

    /// The reply on success: the lock's token, its validity in milliseconds, and the fencing token if one was
    /// requested.
    pub fn granted(token: &Token, validity: Validity, fence: Option<u64>) -> Reply {
        Reply::Grant { token: token.clone(), validity, fence }
    }

    /// Appends the push that tells a NOTIFY client that it has lost a session lock.
    pub fn encode_loss(resource: &Resource, token: &Token, out: &mut BytesMut) {
        Self::encode_notice(b"rlock-lost", resource, token, out);
    }

    /// Appends the push that tells a NOTIFY client to resume a session lock through another proxy.
    pub fn encode_shutdown(resource: &Resource, token: &Token, out: &mut BytesMut) {
        Self::encode_notice(b"rlock-resume", resource, token, out);
    }

    fn encode_notice(kind: &[u8], resource: &Resource, token: &Token, out: &mut BytesMut) {
        let name = resource.client_name();
        let token = resource.client_token(token);
        let parts = [kind, name.as_bytes(), token.as_bytes()];
        encode_push(&parts.map(|part| Reply::Bulk(Bytes::copy_from_slice(part))), out);
    }

    /// The reply when another client holds the lock.
    pub fn refused() -> Reply {
        Reply::NullArray
    }
}

/// `RMLOCK numkeys key [key …] ttl [OWNER name [TAKEOVER]] [WAIT milliseconds] [SHARED] [SESSION [NOTIFY]]`
///
/// Acquires all of the locks with one token, or none of them. The replies are those of [`Rlock`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rmlock {
    /// The locks to acquire: at least one, without duplicates.
    pub resources: Arc<[Resource]>,
    /// The requested TTL.
    pub ttl: Ttl,
    /// The options that follow the ttl in `RMLOCK`. `FENCE` and `PERMITS` are not allowed there.
    pub options: Options,
}

impl Rmlock {
    /// Parses the arguments after the command name.
    pub fn parse(arguments: &[Bytes], limits: &CommandLimits) -> Result<Self, CommandError> {
        let mut arguments = ArgumentCursor::new(RMLOCK.name, arguments);
        let resources = arguments.resources(limits)?;
        let ttl = arguments.ttl(limits)?;
        let options = parse_options(&mut arguments, ttl, LockVerb::Rmlock, limits)?;
        Ok(Self { resources, ttl, options })
    }
}

/// Parses the options of `RLOCK` or `RMLOCK` from the remaining arguments. The already parsed `ttl` is needed
/// because `SESSION` requires a higher minimum ttl.
fn parse_options(
    arguments: &mut ArgumentCursor<'_>,
    ttl: Ttl,
    verb: LockVerb,
    limits: &CommandLimits,
) -> Result<Options, CommandError> {
    let is_single = matches!(verb, LockVerb::Rlock);
    let mut options = Options::default();
    let mut waits = false;
    let mut shared = false;
    let mut fence = false;
    let mut permits = None;
    while let Some(word) = arguments.option() {
        if word.eq_ignore_ascii_case(b"OWNER") && options.owner.is_none() {
            options.owner = Some(Owner::new(arguments.value()?.clone())?);
        } else if word.eq_ignore_ascii_case(b"TAKEOVER") && !options.takes_over {
            options.takes_over = true;
        } else if word.eq_ignore_ascii_case(b"WAIT") && !waits {
            waits = true;
            options.wait = arguments.wait(limits)?;
        } else if word.eq_ignore_ascii_case(b"SHARED") && !shared {
            shared = true;
        } else if is_single && word.eq_ignore_ascii_case(b"FENCE") && !fence {
            fence = true;
        } else if is_single && word.eq_ignore_ascii_case(b"PERMITS") && permits.is_none() {
            let count = integer(arguments.value()?).ok_or(CommandError::Integer)?;
            permits = Some(Permits::new(count).ok_or(CommandError::Permits)?);
            // Released packages send this word, which asks for what is now the default.
            arguments.next_is(b"NEW");
        } else if word.eq_ignore_ascii_case(b"SESSION") && options.session.is_none() {
            arguments.check_session_ttl(ttl, limits)?;
            options.session = Some(Binding { notify: arguments.next_is(b"NOTIFY") });
        } else {
            return Err(CommandError::Syntax);
        }
    }

    if options.takes_over && (options.owner.is_none() || shared) {
        return Err(CommandError::TakeOver);
    }
    options.kind = match (fence, shared, permits) {
        (false, false, None) => LockKind::Exclusive,
        (true, false, None) => LockKind::Fenced,
        (false, true, None) => LockKind::Shared,
        (false, false, Some(permits)) => LockKind::Semaphore(permits),
        (true, _, Some(_)) => return Err(CommandError::FenceConflict("PERMITS")),
        (true, true, None) => return Err(CommandError::FenceConflict("SHARED")),
        (false, true, Some(_)) => return Err(CommandError::SharedPermits),
    };
    Ok(options)
}

/// The command table entry for RLOCK.
pub(super) static RLOCK: Entry = Entry {
    name: "rlock",
    action: Action::Lock(LockVerb::Rlock),
    arity: -3,
    flags: &["write", "noscript", "no_multi", "blocking"],
    keys: Keys::First(&["RW", "access", "update"]),
    categories: &["@write", "@slow", "@blocking"],
    tips: &[],
    summary: "Takes a lock on a quorum of the primaries, for a time",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N) where N is the number of primaries, all of which are asked at once",
    arguments: &[
        Argument::key("key"),
        Argument::new("milliseconds", ArgumentKind::Integer),
        OWNER,
        TAKEOVER,
        WAIT,
        FENCE,
        SHARED,
        PERMITS,
        SESSION,
    ],
    subcommands: &[],
};

/// The command table entry for RMLOCK.
pub(super) static RMLOCK: Entry = Entry {
    name: "rmlock",
    action: Action::Lock(LockVerb::Rmlock),
    arity: -4,
    flags: &["write", "noscript", "no_multi", "blocking", "movablekeys"],
    keys: Keys::Counted(&["RW", "access", "update"]),
    categories: &["@write", "@slow", "@blocking"],
    tips: &[],
    summary: "Takes several locks with one token, all of them or none",
    since: "0.1.0",
    group: "redlock",
    complexity: "O(N*K) where N is the number of primaries, all of which are asked at once, and K the number of keys",
    arguments: &[
        Argument::new("numkeys", ArgumentKind::Integer),
        Argument::key("key").multiple(),
        Argument::new("milliseconds", ArgumentKind::Integer),
        OWNER,
        TAKEOVER,
        WAIT,
        SHARED,
        SESSION,
    ],
    subcommands: &[],
};

/// The description of the `OWNER` option for `COMMAND DOCS`. The following constants describe the other options.
const OWNER: Argument = Argument::new("name", ArgumentKind::String).token("OWNER").optional();
const TAKEOVER: Argument = Argument::pure_token("takeover", "TAKEOVER").optional();
const WAIT: Argument = Argument::new("milliseconds", ArgumentKind::Integer).token("WAIT").optional();
const FENCE: Argument = Argument::pure_token("fence", "FENCE").optional();
const SHARED: Argument = Argument::pure_token("shared", "SHARED").optional();
const PERMITS: Argument = Argument::new("count", ArgumentKind::Integer).token("PERMITS").optional();
pub(super) const SESSION: Argument = Argument::block(
    "session",
    &[Argument::pure_token("bind", "SESSION"), Argument::pure_token("notify", "NOTIFY").optional()],
)
.optional();

#[cfg(test)]
mod tests;
