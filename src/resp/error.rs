//! The errors for commands that are rejected before they have any effect.
//!
//! Where Redis has a message for the same error, ours matches it byte for byte, because clients compare them. Lock
//! commands append their usage. An error that reports a limit ends in a code for programs, such as `[MAXTTL 60000]`.

use std::borrow::Cow;
use std::fmt::Write;
use std::time::Duration;

use bytes::Bytes;
use redlock_core::lock::NameError;

use crate::Reply;
use crate::limits::{ADOPTED_VALUE_BYTES, KEYS_PER_COMMAND, LISTED_LOCKS, OWNER_BYTES, PERMITS, TOKEN_BYTES};

/// The advice in every error about a ttl above `max_long_ttl_ms`.
const RENEW: &str = "take a shorter lock, and renew it";

/// The advice for lock code on a hash that the proxy refuses.
pub const HASH_REMEDY: &str =
    "keep one field with a count in the hash, in a script that the proxy can evaluate, or leave the key out of `adopt`";

/// Maximum number of bytes of client input that an error reply quotes. It applies to the command name, and separately
/// to all arguments together.
const SHOWN_BYTES: usize = 128;

/// A rejected command. The connection stays usable. `Display` gives the error line, including its code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The command does not exist. In `arguments`, each argument is quoted and followed by a space.
    #[error("ERR unknown command '{name}', with args beginning with: {arguments}")]
    UnknownCommand {
        /// The unknown command's name as the client sent it, truncated for the error message.
        name: String,
        /// The unknown command's arguments, quoted and truncated for the error message.
        arguments: String,
    },
    /// A container command, such as `CLIENT`, has no such subcommand.
    #[error("ERR unknown subcommand '{name}'. Try {} HELP.", .container.to_uppercase())]
    UnknownSubcommand {
        /// The unknown subcommand's name as the client sent it, truncated for the error message.
        name: String,
        /// The name of the parent command, such as `client`, in lower case.
        container: &'static str,
    },
    /// Wrong number of arguments for the named command.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(&'static str),
    /// The connection has to authenticate first.
    #[error("NOAUTH Authentication required.")]
    NoAuthentication,
    /// The connection's user lacks a right that the command needs.
    #[error("NOPERM User {user} has no permissions to {action}")]
    NoPermission {
        /// The user's name.
        user: String,
        /// What was refused, with the key or the command: `lock the 'job' key`.
        action: String,
    },
    /// The command has an option that is unknown, is repeated, or lacks its value.
    #[error("ERR syntax error")]
    Syntax,
    /// An argument is not an integer in Redis' syntax, or is too large for 64 bits.
    #[error("ERR value is not an integer or out of range")]
    Integer,
    /// An error in Redis' words, which do not say what would be right, and the lock command's syntax.
    #[error("{0}; usage: {1}")]
    Usage(Box<Self>, String),
    /// The ttl is so short that nothing remains after the clock drift allowance, or too short for a `SESSION` lock.
    #[error("ERR invalid expire time in '{command}' command: {smallest_ms} to {largest_ms} milliseconds")]
    TtlRange {
        /// The command's name, in lower case.
        command: &'static str,
        /// The smallest ttl that is allowed.
        smallest_ms: u64,
        /// The largest ttl that is allowed.
        largest_ms: u64,
    },
    /// The ttl exceeds `max_long_ttl_ms`.
    #[error(
        "ERR invalid expire time in '{command}' command: {smallest_ms} to {largest_ms} milliseconds; {RENEW} \
         [MAXTTL {largest_ms}]"
    )]
    TtlTooLong {
        /// The command's name, in lower case.
        command: &'static str,
        /// The smallest ttl that is allowed.
        smallest_ms: u64,
        /// The largest ttl that is allowed.
        largest_ms: u64,
    },
    /// The name given with `OWNER` is empty or too long.
    #[error("ERR invalid owner: 1 to {OWNER_BYTES} bytes")]
    Owner,
    /// The lock token in the command is empty or too long.
    #[error("ERR invalid token: 1 to {TOKEN_BYTES} bytes")]
    Token,
    /// The value that an application writes to an adopted key is too long.
    #[error("REFUSED value is too long for an adopted lock: at most {ADOPTED_VALUE_BYTES} bytes")]
    AdoptedValue,
    /// The key of an adopted lock has more than this many bytes.
    #[error("REFUSED key is too long for an adopted lock: at most {0} bytes")]
    AdoptedKey(usize),
    /// A command names more than this many adopted locks.
    #[error("REFUSED too many adopted locks in one command: at most {0}")]
    AdoptedKeys(usize),
    /// The command is not supported on an adopted key.
    #[error(
        "REFUSED {command} is not run on '{key}': the proxy's setting `adopt` makes that a lock over its primaries"
    )]
    AdoptedCommand {
        /// The name of the refused command, in upper case.
        command: String,
        /// The lock key on which the command was refused.
        key: String,
    },
    /// A write would leave this adopted key without an expiry.
    #[error(
        "REFUSED SET is not run on '{0}' without an expiry: the proxy's setting `adopt` makes that a lock over its primaries"
    )]
    AdoptedNoExpiry(String),
    /// A script on an adopted key uses unsupported Lua, or does something other than a lock operation.
    #[error(
        "REFUSED script {script} is not run on '{key}', which the proxy's setting `adopt` makes a lock over its primaries: {reason}"
    )]
    AdoptedScript {
        /// The SHA-1 digest of the refused script, in hex.
        script: String,
        /// The lock key on which the script was refused.
        key: String,
        /// Why the script is refused.
        reason: String,
    },
    /// An application's command or script would overwrite this key while it is held through `RLOCK` or a Redlock
    /// library.
    #[error(
        "REFUSED '{0}' is held through RLOCK or a Redlock library, and is not overwritten: the proxy's setting `adopt` makes that a lock over its primaries"
    )]
    AdoptedOverwrite(String),
    /// Lock code would replace the holder's value under this key, and `adopt_overwrite` is false.
    #[error(
        "REFUSED '{0}' is held by another value, and is not overwritten: the proxy's setting `adopt` makes that a lock over its primaries"
    )]
    AdoptedHolder(String),
    /// A script on this adopted key writes data to other keys.
    #[error(
        "REFUSED the script is not run on '{0}', which the proxy's setting `adopt` makes a lock over its primaries: its writes to other keys would not be atomic; trim a list that wakes waiters to one element, and save data with a separate command"
    )]
    AdoptedData(String),
    /// Lock code would break a rule of hash locks. Contains the key and the rule.
    #[error(
        "REFUSED the proxy's setting `adopt` makes '{0}' a lock over its primaries, which can be a hash only if {1}"
    )]
    AdoptedHash(String, &'static str),
    /// A string for this adopted key begins like the stored form of a hash lock.
    #[error(r"REFUSED the value for '{0}' begins with \0hash\0, which the proxy's setting `adopt` reserves for hashes")]
    AdoptedMark(String),
    /// A script belongs to a lock type of Redisson that cannot be adopted.
    #[error(
        "REFUSED Redisson's {name} is not run on '{key}', which the proxy's setting `adopt` makes a lock: {remedy}"
    )]
    AdoptedType {
        /// The name of the lock type.
        name: &'static str,
        /// The lock key on which the script was refused.
        key: String,
        /// What to use instead.
        remedy: &'static str,
    },
    /// A transaction on an adopted key is not supported. Contains the key, and a sentence for the client that says why.
    #[error("REFUSED the proxy's setting `adopt` makes '{0}' a lock over its primaries: {1}")]
    AdoptedTransaction(String, &'static str),
    /// A client that caches its replies reads this adopted lock, which has no shadow.
    #[error(
        "REFUSED the proxy's setting `adopt` makes '{0}' a lock, for which no cache is invalidated: use a client without CLIENT TRACKING for locks"
    )]
    AdoptedTracking(String),
    /// A command or script on a lock needs the wall-clock time, as `EXPIREAT` and `TIME` do, but no primary has
    /// reported it yet.
    #[error("TRYAGAIN NOQUORUM no primary has told the time yet")]
    AdoptedClock,
    /// A command on a key in `adopt_pending` would be refused if another proxy adopted that key.
    #[error("TRYAGAIN NOQUORUM no quorum had told yet whether another proxy adopts a pending pattern")]
    AdoptedUndecided,
    /// A command or script gives an adopted lock a ttl above `max_long_ttl_ms`.
    #[error(
        "REFUSED invalid expire time in '{command}' command: at most {largest_ms} milliseconds, by the proxy's max_long_ttl_ms; \
         {RENEW}"
    )]
    AdoptedTtl {
        /// The command's name, in lower case.
        command: &'static str,
        /// The largest ttl that is allowed.
        largest_ms: u64,
        /// The ttl that it asks for.
        asked_ms: u64,
    },
    /// The request exceeds this many bytes before all its keys have been read. It cannot be relayed, because a later
    /// key might be adopted.
    #[error(
        "REFUSED a request with several keys and more than {0} bytes is not passed on while the proxy's setting `adopt` makes some keys locks"
    )]
    AdoptedKeysUnseen(usize),
    /// The database that has claimed a key's pattern holds a lock of the same name.
    #[error(
        "REFUSED the proxy's setting `adopt` holds '{key}' as a lock of database {database}: give each database's locks their own names"
    )]
    AdoptedDatabase {
        /// The lock key on which the command was refused.
        key: String,
        /// The database that has the pattern.
        database: u32,
    },
    /// The upstream has answered the guard of an adopted lock with this error.
    #[error(
        "{0}; the proxy's setting `adopt` needs EVAL, EVALSHA, TYPE, TIME, PTTL, PEXPIRE, GET, SET, HGET, HSET and DEL on this key on the upstream, as this user"
    )]
    AdoptedGuard(String),
    /// A client asks for a cluster's nodes. It begins as on a standalone Redis, so that clients which probe fall back.
    #[error(
        "ERR This instance has cluster support disabled by the proxy's setting `adopt`, since a cluster client would lock on the nodes: use a plain client for locks, and give a cluster client the nodes' addresses"
    )]
    AdoptedTopology,
    /// The named command has an expiry that Redis would also reject: one that is not positive, or would overflow.
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(&'static str),
    /// A command reads the value of a lock key that is not a string, for example because it is held as a shared lock.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The `numkeys` argument of a script call is negative.
    #[error("ERR Number of keys can't be negative")]
    NegativeKeys,
    /// The `holder` argument of `RBREAK` is not 12 hex digits, the token digest that `RINSPECT` and `RLOCKS` show.
    #[error("ERR invalid holder: the 12 hex digits that RINSPECT and RLOCKS show")]
    Holder,
    /// The `COUNT` of `RLOCKS`, the number of locks to list, is out of range.
    #[error("ERR COUNT is out of range: 1 to {LISTED_LOCKS}")]
    ListedLocks,
    /// The lock name exceeds the configured maximum of this many bytes.
    #[error("ERR key is too long: at most {0} bytes")]
    KeyTooLong(usize),
    /// The lock name has the prefix that is reserved for the proxy's own keys.
    #[error("ERR names beginning with 'redlock-proxy:' are reserved")]
    KeyReserved,
    /// `numkeys` is not a positive integer.
    #[error("ERR numkeys should be greater than 0")]
    NoKeys,
    /// The command's `numkeys` is greater than the number of arguments that follow it.
    #[error("ERR Number of keys can't be greater than number of args")]
    MoreKeysThanArguments,
    /// The command names more locks than one command may use.
    #[error("ERR too many keys: at most {KEYS_PER_COMMAND}")]
    TooManyKeys,
    /// A multi-lock command names the same lock twice.
    #[error("ERR a key is named twice")]
    DuplicateKey,
    /// The wait timeout is not an integer in Redis' syntax.
    #[error("ERR timeout is not an integer or out of range")]
    Timeout,
    /// The wait timeout is negative.
    #[error("ERR timeout is negative")]
    TimeoutNegative,
    /// The wait timeout exceeds the configured maximum.
    #[error("ERR timeout is out of range: at most {ms} milliseconds [MAXWAIT {ms}]", ms = .0.as_millis())]
    TimeoutRange(Duration),
    /// The count given with the `PERMITS` option is out of range.
    #[error("ERR PERMITS is out of range: 1 to {PERMITS}")]
    Permits,
    /// `FENCE` was combined with the named option, `SHARED` or `PERMITS`, which allows concurrent holders. Fencing
    /// tokens would let only the latest of those holders write.
    #[error("ERR FENCE cannot be combined with {0}: concurrent holders have no order")]
    FenceConflict(&'static str),
    /// SHARED and PERMITS are mutually exclusive.
    #[error("ERR SHARED cannot be combined with PERMITS: a lock has either unlimited or counted holders")]
    SharedPermits,
    /// `TAKEOVER` without `OWNER`, or with `SHARED`.
    #[error("ERR TAKEOVER needs OWNER, and cannot be combined with SHARED")]
    TakeOver,
    /// An extension has both WITHIN and WAIT.
    #[error("ERR WITHIN cannot be combined with WAIT: pass either your remaining validity or a timeout")]
    WithinWait,
    /// NOTIFY was requested on a RESP2 connection, which has no push messages.
    #[error("ERR NOTIFY needs RESP3: send HELLO 3 first")]
    NotifyWithoutPushes,
    /// Under `upstream_sharing`, a client's `WAIT` failed because the upstream rejected the `PUBLISH` that the proxy
    /// sends before it. `WAIT` covers only its own connection's writes, so that extra write is needed to cover those
    /// that the client made on shared connections.
    #[error("NOPERM with upstream_sharing, WAIT needs the right to PUBLISH on the channel redlock-proxy:mark")]
    WaitWithoutPublish,
    /// The upstream rejected the `SET` that the proxy sends before a client's `WAITAOF` under `upstream_sharing`. That
    /// extra write reaches the append-only file, and so makes `WAITAOF` cover the client's earlier writes on shared
    /// connections.
    #[error("NOPERM with upstream_sharing, WAITAOF must SET the key redlock-proxy:mark, and the upstream refused that")]
    WaitAofWithoutSet,
    /// `WAIT` or `WAITAOF` was sent inside a transaction under `upstream_sharing`. They cover the client's earlier
    /// writes on shared connections only if the proxy sends a dummy write first, which it cannot do inside a
    /// transaction.
    #[error(
        "ERR with upstream_sharing, WAIT and WAITAOF inside a transaction would miss earlier writes: send them after EXEC"
    )]
    WaitInTransaction,
    /// Under `upstream_sharing`, `WAIT` or `WAITAOF` follows a command that may get no reply, as with `CLIENT REPLY
    /// SKIP`. The proxy has to send a dummy write before them, and could not tell that write's reply from a reply to
    /// the earlier command.
    #[error("ERR with upstream_sharing, WAIT and WAITAOF cannot follow a command whose reply is skipped or uncounted")]
    WaitAfterUnanswered,
    /// A lock command was sent to a proxy that has no `primaries` configured, and only relays commands to the upstream.
    #[error("ERR locks need `primaries`, and this proxy has none: name three independent servers in its configuration")]
    NoPrimaries,
}

impl CommandError {
    /// The error for a request whose first word names no command.
    pub fn unknown_command(name: &[u8], arguments: &[Bytes]) -> Self {
        let mut shown = String::new();
        for argument in arguments {
            // As in Redis, the quotes and spaces of earlier arguments count toward the limit, but those of the last one
            // do not.
            let Some(max_bytes @ 1..) = SHOWN_BYTES.checked_sub(shown.len()) else { break };
            let _ = write!(shown, "'{}' ", printable(argument, max_bytes));
        }
        Self::UnknownCommand { name: printable(name, SHOWN_BYTES), arguments: shown }
    }

    /// The error for an unknown subcommand of a container command.
    pub fn unknown_subcommand(container: &'static str, name: &[u8]) -> Self {
        Self::UnknownSubcommand { name: printable(name, SHOWN_BYTES), container }
    }

    /// Appends a command's syntax, unless the message already says what would be right.
    #[must_use]
    pub fn with_usage(self, usage: impl FnOnce() -> String) -> Self {
        match self {
            Self::Arity(_) | Self::Syntax | Self::Integer | Self::Timeout => Self::Usage(Box::new(self), usage()),
            other => other,
        }
    }

    /// Whether the number of arguments is wrong.
    pub fn is_arity(&self) -> bool {
        match self {
            Self::Usage(error, _) => error.is_arity(),
            other => matches!(other, Self::Arity(_)),
        }
    }

    /// Returns the category under which the proxy's error statistics count this error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NoAuthentication | Self::NoPermission { .. } => ErrorKind::Authentication,
            Self::KeyTooLong(_)
            | Self::TooManyKeys
            | Self::AdoptedKey(_)
            | Self::AdoptedKeys(_)
            | Self::AdoptedKeysUnseen(_) => ErrorKind::Limit,
            _ => ErrorKind::Syntax,
        }
    }

    /// Returns advice for the operator if the command was rejected only because its key is adopted. Returns `None` if a
    /// plain Redis server would reject it too.
    pub fn remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::AdoptedCommand { .. } => {
                "name one lock in a command, or leave the key out of `adopt` if it is not a lock"
            }
            Self::AdoptedScript { .. } => {
                "declare in `adopt_scripts` what the script does, or leave the key out of `adopt`"
            }
            Self::AdoptedData(_) => "save data with a separate command, or leave the key out of `adopt`",
            Self::AdoptedDatabase { .. } => "give each database's locks a pattern of their own",
            Self::AdoptedGuard(_) => "if this user may lock, allow it these commands",
            Self::AdoptedHash(..) => HASH_REMEDY,
            Self::AdoptedMark(_) => "begin the value with other bytes, or leave the key out of `adopt`",
            Self::AdoptedType { remedy, .. } => remedy,
            Self::AdoptedNoExpiry(_) => "give the lock an expiry, or leave the key out of `adopt`",
            Self::AdoptedOverwrite(_) => "delete the key and take it with NX, or leave it out of `adopt`",
            Self::AdoptedHolder(_) => "delete the key and take it with NX, or set `adopt_overwrite: true`",
            Self::AdoptedTransaction(..) => "give the lock a transaction of its own, or leave the key out of `adopt`",
            Self::AdoptedTracking(_) => "use a client without a cache for locks, or leave the key out of `adopt`",
            Self::AdoptedTtl { .. } => "ask for a shorter lock, or leave the key out of `adopt`",
            Self::AdoptedValue => "store less in the lock, or leave the key out of `adopt`",
            Self::AdoptedKeysUnseen(_) => "raise `limits.request_bytes`, or split the request",
            Self::AdoptedKeys(_) => "name fewer locks in one command",
            Self::AdoptedKey(_) => "raise `limits.key_bytes`, or shorten the key",
            _ => return None,
        })
    }
}

impl From<NameError> for CommandError {
    fn from(error: NameError) -> Self {
        match error {
            NameError::ResourceTooLong(max_bytes) => Self::KeyTooLong(max_bytes),
            NameError::ResourceReserved => Self::KeyReserved,
            NameError::Owner => Self::Owner,
            NameError::Token => Self::Token,
            NameError::Value => Self::AdoptedValue,
        }
    }
}

impl From<CommandError> for Reply {
    fn from(error: CommandError) -> Self {
        Self::Error(Cow::Owned(error.to_string()))
    }
}

/// Sanitizes client input for an error line. Keeps at most `max_bytes` bytes and stops at the first NUL, as Redis does.
/// Control characters become spaces, so that the error stays on one line, and invalid UTF-8 becomes a question mark.
pub fn printable(bytes: &[u8], max_bytes: usize) -> String {
    let bytes = bytes.split(|&byte| byte == 0).next().unwrap_or_default();
    let mut text = String::new();
    for chunk in bytes.get(..max_bytes).unwrap_or(bytes).utf8_chunks() {
        text.extend(chunk.valid().chars().map(|c| if c.is_control() { ' ' } else { c }));
        if !chunk.invalid().is_empty() {
            text.push('?');
        }
    }
    text
}

/// The category under which an error reply to a client is counted in the statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// An unknown or malformed command.
    Syntax,
    /// A password that is missing or wrong, or a right that the user lacks.
    Authentication,
    /// The error reply was sent because a request exceeded a configured limit.
    Limit,
    /// Input that is not valid RESP.
    Protocol,
}

#[cfg(test)]
mod tests;
