//! The product's texts that several tests look for, so that a rewording changes one line.
//!
//! A test asserts an error's code (`NOQUORUM`, `[MAXTTL 60000]`) if that tells the error from the others that it could
//! get. Plain `ERR` does not. A text that only one test needs stays in that test.

/// Error replies, without the leading `-`.
pub(crate) mod error {
    pub(crate) const SYNTAX: &str = "ERR syntax error";
    pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
    pub(crate) const RESERVED: &str = "ERR names beginning with 'redlock-proxy:' are reserved";
    pub(crate) const SHUTTING_DOWN: &str = "ERR the proxy is shutting down";
    pub(crate) const MAX_CLIENTS: &str = "ERR max number of clients reached";
    pub(crate) const MAX_WAITERS: &str = "ERR max number of waiters reached";
    pub(crate) const MAX_SESSION_LOCKS: &str = "ERR max number of session locks reached";
    pub(crate) const STREAM_ENDED: &str = "ERR nobody waits for a client whose stream has ended";
    pub(crate) const IN_TRANSACTION: &str = "ERR Command not allowed inside a transaction";
    /// Other errors with this code are about adopted locks.
    pub(crate) const DISCARDED: &str = "EXECABORT Transaction discarded because of previous errors.";
    /// Other errors with this code are about the upstream's password and users.
    pub(crate) const NO_AUTH: &str = "NOAUTH Authentication required.";

    // How longer errors begin.
    pub(crate) const REFUSED: &str = "REFUSED";
    pub(crate) const UNKNOWN_COMMAND: &str = "ERR unknown command";
    pub(crate) const RBREAK_OFF: &str = "ERR RBREAK is switched off";
    pub(crate) const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";
    pub(crate) const RLOCK_WHILE_SUBSCRIBED: &str = "ERR Can't execute 'rlock'";
    pub(crate) const WAIT_WHILE_SHARING: &str = "ERR with upstream_sharing, WAIT";

    /// How the refusal to write other keys together with an adopted lock ends.
    pub(crate) const WRITE_SEPARATELY: &str = "with a separate command";

    // Framing errors.
    pub(crate) const BULK_LENGTH: &str = "ERR Protocol error: invalid bulk length";
    pub(crate) const MULTIBULK_LENGTH: &str = "ERR Protocol error: invalid multibulk length";
    pub(crate) const LONG_BULK_COUNT: &str = "ERR Protocol error: too big bulk count string";
    pub(crate) const LONG_MULTIBULK_COUNT: &str = "ERR Protocol error: too big mbulk count string";
    pub(crate) const LONG_INLINE: &str = "ERR Protocol error: too big inline request";
    pub(crate) const NESTED_ARRAY: &str = "ERR Protocol error: expected '$', got '*'";

    /// `arguments` are quoted, each with a space after it.
    pub(crate) fn unknown_command(name: &str, arguments: &str) -> String {
        format!("{UNKNOWN_COMMAND} '{name}', with args beginning with: {arguments}")
    }

    pub(crate) fn arity(command: &str) -> String {
        format!("ERR wrong number of arguments for '{command}' command")
    }

    pub(crate) fn key_too_long(bytes: usize) -> String {
        format!("ERR key is too long: at most {bytes} bytes")
    }

    /// The whole error for a ttl that is too short, and the beginning of that for one that is too long.
    pub(crate) fn invalid_ttl(command: &str, smallest: i64, largest: i64) -> String {
        format!("ERR invalid expire time in '{command}' command: {smallest} to {largest} milliseconds")
    }

    /// The default of `max_long_ttl_ms`.
    pub(crate) const LONGEST: i64 = 2_678_400_000;

    /// The error for a ttl above `max_long_ttl_ms`.
    pub(crate) fn above_max_ttl(command: &str, smallest: i64, largest: i64) -> String {
        format!("{}; take a shorter lock, and renew it [MAXTTL {largest}]", invalid_ttl(command, smallest, largest))
    }

    /// How the refusal of a command on an adopted lock begins.
    pub(crate) fn not_run(command: &str) -> String {
        format!("{REFUSED} {command} is not run")
    }

    /// How the proxy's NOPERM errors begin.
    pub(crate) fn no_permission(user: &str, action: &str) -> String {
        format!("NOPERM User {user} has no permissions to {action}")
    }

    /// The summary of a NOQUORUM error, which precedes its reasons.
    pub(crate) fn no_quorum(voted: usize, primaries: usize, needed: usize) -> String {
        format!("NOQUORUM {voted} of {primaries} primaries voted, {needed} needed")
    }
}

/// Why a primary does not vote, as NOQUORUM errors, RPRIMARIES and the log say it.
pub(crate) mod reason {
    pub(crate) const REFUSED: &str = "connection refused";
    pub(crate) const OUT_OF_MEMORY: &str = "out of memory";
    pub(crate) const TOO_MANY_CLIENTS: &str = "too many clients";
    pub(crate) const TOO_LATE: &str = "answered too late";
    pub(crate) const AUTH_FAILED: &str = "authentication failed";
    pub(crate) const NO_PASSWORD: &str = "authentication failed: it requires a password, and none is configured";
    pub(crate) const TIMED_OUT: &str = "timed out after ";

    // Parts of longer reasons.
    pub(crate) const NO_SEAL: &str = "restarted without a valid seal";
    pub(crate) const UNPROVEN_KEY: &str = "has a key that cannot be shown to be a lock";
    pub(crate) const REFILL_VETOED: &str = "off for the whole set";
    pub(crate) const NEW_SET: &str = "new set: ";
    pub(crate) const USE_PLAINTEXT: &str = "write redis://";

    pub(crate) fn timed_out(milliseconds: impl std::fmt::Display) -> String {
        format!("{TIMED_OUT}{milliseconds} ms")
    }
}

/// Parts of lines of the log.
pub(crate) mod logged {
    pub(crate) const SHUTTING_DOWN: &str = "shutting down";
    pub(crate) const RELOADED: &str = "configuration reloaded";
    pub(crate) const UPSTREAM_REACHABLE: &str = "the upstream is reachable";
    pub(crate) const SESSION_LOCK_LOST: &str = "session lock lost";
    pub(crate) const QUARANTINED: &str = "is quarantined";
    pub(crate) const MAY_EVICT: &str = "may evict keys";
    pub(crate) const ON_ONE_SHARD: &str = "are on one shard";
    pub(crate) const NO_REPLICA: &str = "has no replica";
}

/// Parts of what the subcommands print.
pub(crate) mod printed {
    pub(crate) const NO_LOCKS: &str = "No lock is held.";
    pub(crate) const BROKEN: &str = "The lock is broken.";
    pub(crate) const HELD: &str = "another client holds the lock";
    pub(crate) const NOT_THE_HOLDER: &str = "this token does not hold the lock";
    pub(crate) const MEMBERS: &str = ": the members are";
    pub(crate) const NO_PORT: &str = "the address has no port";
}
