//! Reports a held lock's renewals to `run`, and in the end releases the lock or leaves it for `--hold`.

use std::pin::pin;
use std::time::Duration;

use redlock_proxy_client::Error;
use redlock_proxy_client::protocol::{Command, Event, HeldLock, JobStep};
use tokio::signal::unix::Signal as Listener;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::client::{Link, now};
use super::keeper::Report;
use crate::limits::{RUN_POLL_INTERVAL, RUN_STEP_TIMEOUT};

/// The keeper's lock. It is renewed only while its owner alternates [`poll`](Self::poll) and [`wait`](Self::wait).
pub(super) struct KeptLock {
    pub(super) held: HeldLock<Link>,
    pub(super) reports: mpsc::UnboundedSender<Report>,
}

impl KeptLock {
    /// Starts the renewals that are due, and returns what to do with the job, if anything.
    pub(super) fn poll(&mut self) -> Option<JobStep> {
        loop {
            match self.held.poll()? {
                Event::Job(step) => return Some(step),
                event => self.report(event),
            }
        }
    }

    /// Waits until [`poll`](Self::poll) must be called again. Cancel safe.
    pub(super) async fn wait(&mut self) {
        // Timers stop while the machine is suspended, but the validity keeps running out.
        if let Ok(Some(event)) = timeout(RUN_POLL_INTERVAL, self.held.wait()).await {
            self.report(event);
        }
    }

    /// Renews the lock until `work` completes. No job may be running.
    pub(super) async fn renew_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            self.poll();
            tokio::select! {
                output = &mut work => return output,
                () = self.wait() => {}
            }
        }
    }

    /// Releases the lock, but not before the end of `--hold`. `terminate` receives this process's SIGTERM.
    pub(super) async fn release(self, terminate: Option<Listener>) {
        let rest = self.held.holding.hold_left(now());
        let until = self.held.holding.until();
        let time_limit = RUN_STEP_TIMEOUT.min(self.held.holding.times().ttl / 6);
        let (mut client, lock, token) = self.held.into_parts();

        if until.remaining() < rest {
            // The lock must last for the rest without renewals, or for as long as the proxy allows.
            let extend = |ttl| Command::Extend { lock: &lock, token: &token, ttl, within: None };
            if let Err(Error::Invalid(error)) = client.request(extend(rest), time_limit, until).await
                && let Some(max) = max_ttl(&error).filter(|max| *max < rest)
            {
                let _ = client.request(extend(max), time_limit, until).await;
            }
            return;
        }

        if !rest.is_zero() {
            // The lock would outlast the hold and make the next run skip its job, so this process stays to release it.
            // A service manager that has sent it SIGTERM is waiting for it, though.
            let _ = self.reports.send(Report::Released);
            tokio::select! {
                () = sleep(rest) => {}
                Some(()) = async { terminate?.recv().await } => return,
            }
        }
        // A lock that cannot be released expires.
        let _ = client.request(Command::Unlock { lock: &lock, token: &token }, time_limit, until).await;
    }

    fn report(&self, event: Event) {
        let report = match event {
            Event::Renewed(until) => Report::Renewed { until },
            Event::Delayed => Report::RenewalFailed { reason: self.held.error().to_owned() },
            Event::Gone => Report::Lost,
            Event::Job(_) => return,
        };
        // The channel is closed once `run` is gone.
        let _ = self.reports.send(report);
    }
}

/// Returns the proxy's maximum ttl, if its reply `error` is about a ttl that is out of range.
fn max_ttl(error: &str) -> Option<Duration> {
    let (range, _) = error.strip_prefix("ERR invalid expire time")?.split_once(" milliseconds")?;
    range.rsplit(' ').next()?.parse().ok().map(Duration::from_millis)
}
