//! The error that callers see, after all retries.

/// Why a lock was not acquired, or has ended early.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another client held the lock for the whole wait.
    #[error("another client holds the lock")]
    NotAcquired,
    /// No proxy, or no quorum of primaries, has answered in time. The text is the last error.
    #[error("the lock service is unavailable: {0}")]
    Unavailable(String),
    /// The server refuses the user, the password or the permission, or is not a redlock-proxy.
    #[error("the request was denied: {0}")]
    Denied(String),
    /// A URL or the request is invalid.
    #[error("invalid argument: {0}")]
    Invalid(String),
    /// The lock was not renewed in time, has reached [its limit](crate::Lock::hold_at_most), or had ended before it was
    /// [resumed](crate::Client::resume). Another client may hold it. The text is the reason or the last error.
    #[error("the lock has ended: {0}")]
    Lost(String),
    /// The lock was gone before the end of its validity, as after `RBREAK`. It may have had two holders.
    #[error("the lock was broken: others may have held it")]
    Broken,
}
