//! The caller's view of a held lock.

use std::fmt;
use std::time::Duration;

use tokio::time::timeout;

use crate::task::{self, Granted};
use crate::{Error, handover};

/// Timers stop while the machine is suspended, so [`Term::lost`] also reads the clock this often.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// A held lock, which is renewed in the background. Once it has ended, it is never held again.
///
/// Dropping it, on any thread, releases the lock in the background. See [`Client::flush`](crate::Client::flush).
#[must_use = "dropping the term releases the lock"]
pub struct Term {
    task: task::Handle,
    granted: Granted,
}

impl Term {
    pub(crate) fn new(mut task: task::Handle, granted: Granted) -> Self {
        task.is_detached = false;
        Self { task, granted }
    }

    /// Returns the fencing token, if one was [requested](crate::Lock::fenced). A later term has a larger one.
    pub fn fence(&self) -> Option<u64> {
        self.granted.fence
    }

    /// Returns the owner that `RINSPECT` shows, which is unique to this term.
    pub fn owner(&self) -> &str {
        &self.granted.owner
    }

    /// Returns how long the lock is valid without a further renewal, or zero if it has ended.
    pub fn validity(&self) -> Duration {
        self.remaining().unwrap_or_default()
    }

    /// Fails with [`Error::Lost`] or [`Error::Broken`] if the lock has ended.
    ///
    /// It reads the clock, so it is right even just after a pause. Call it before each step that must not run twice.
    pub fn check(&self) -> Result<(), Error> {
        self.remaining().map(drop)
    }

    /// Waits until the lock has ended, and returns why. If renewals fail, that is up to 200 ms before its validity ends.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime that has its time driver.
    pub async fn lost(&self) -> Error {
        // The timer is the caller's, so that even a stalled thread of the client cannot delay the news.
        let mut changes = self.granted.validity.clone();
        loop {
            match self.remaining() {
                Ok(left) => _ = timeout(left.min(CLOCK_INTERVAL), changes.changed()).await,
                Err(loss) => return loss,
            }
        }
    }

    /// Releases the lock. Fails only if it had ended early, with [`Error::Lost`] or [`Error::Broken`].
    ///
    /// A loss that is already known is returned immediately. Then, or if no proxy answers within 2 s, the release goes on
    /// in the background until the lock has expired.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is like dropping the term.
    pub async fn release(self) -> Result<(), Error> {
        self.check()?;
        self.task.finish().await
    }

    /// Stops the renewals without a release, and returns the token for [`Client::resume`](crate::Client::resume) or
    /// `redlock-proxy unlock`. The lock lasts for its remaining [validity](Self::validity).
    ///
    /// Fails like [`release`](Self::release) if the lock has ended.
    pub fn detach(mut self) -> Result<String, Error> {
        self.check()?;
        self.task.is_detached = true;
        Ok(handover::format(&self.granted.token, self.granted.fence))
    }

    fn remaining(&self) -> Result<Duration, Error> {
        let has_task = self.granted.validity.has_changed().is_ok();
        let left = self.granted.validity.borrow().remaining()?;
        if has_task { Ok(left) } else { Err(Error::Lost(task::STOPPED.to_owned())) }
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Term").field("fence", &self.fence()).field("validity", &self.validity()).finish_non_exhaustive()
    }
}
