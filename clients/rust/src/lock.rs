//! The description of a request.

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::JobTimes;

const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// What [`Client::acquire`](crate::Client::acquire) takes. By default, the lock is exclusive, has a ttl of 30 s, and
/// is awaited without a limit.
///
/// [`fenced`](Self::fenced), [`shared`](Self::shared) and [`permits`](Self::permits) exclude each other, and only
/// `shared` applies to several keys. Other combinations fail with [`Error::Invalid`](crate::Error::Invalid).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "this only describes a lock: pass it to `Client::acquire`"]
pub struct Lock {
    pub(crate) keys: Arc<[String]>,
    pub(crate) ttl: Duration,
    pub(crate) wait: Duration,
    pub(crate) hold_limit: Option<Duration>,
    pub(crate) is_fenced: bool,
    pub(crate) is_shared: bool,
    pub(crate) permits: Option<u16>,
}

impl Lock {
    /// Describes the lock with this name.
    pub fn new(key: impl Into<String>) -> Self {
        Self::all([key])
    }

    /// Describes up to 64 locks that are taken together, all or none.
    pub fn all(keys: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            keys: keys.into_iter().map(Into::into).collect(),
            ttl: DEFAULT_TTL,
            wait: Duration::MAX,
            hold_limit: None,
            is_fenced: false,
            is_shared: false,
            permits: None,
        }
    }

    /// Sets the time for which the lock outlives a crashed holder: from 1 s to 31 days.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Limits the wait. The request ends within 2 s of the limit, even if no proxy answers.
    ///
    /// [`Duration::ZERO`] means one try, which gives up if the lock is taken. It has no deadline: a proxy's failure is
    /// retried for 5 s, which takes 16 s with one proxy that stays silent.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Protects against work that hangs: this long after the grant, the term is lost and its renewals stop. Unless it is
    /// released or dropped, the lock then expires within its ttl.
    pub fn hold_at_most(self, limit: Duration) -> Self {
        Self { hold_limit: Some(limit), ..self }
    }

    /// Requests a [fencing token](crate::Term::fence).
    pub fn fenced(self) -> Self {
        Self { is_fenced: true, ..self }
    }

    /// Requests a read lock, which any number of readers hold together.
    pub fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    /// Requests one permit of a semaphore that has `total`, from 1 to 1,024. All clients must pass the same number.
    pub fn permits(self, total: u16) -> Self {
        Self { permits: Some(total), ..self }
    }

    /// The work under a term is a job without a grace period.
    pub(crate) fn times(&self) -> JobTimes {
        JobTimes { ttl: self.ttl, grace: Duration::ZERO, limit: self.hold_limit }
    }
}
