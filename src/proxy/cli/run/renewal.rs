//! Reports a held lock's renewals to `run`, and in the end releases the lock.

use std::pin::pin;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redlock_proxy_client::protocol::{Command, Event, HeldLock, JobStep, MARGIN, Moment, StopCause};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::client::{Link, now};
use super::keeper::Report;
use crate::limits::{RUN_POLL_INTERVAL, RUN_STEP_TIMEOUT};

/// The keeper's lock, which is valid only while all its parts are: a [nested job](super::nesting) has several. It is renewed only
/// while its owner alternates [`poll`](Self::poll) and [`wait`](Self::wait).
pub(super) struct KeptLock {
    /// The locks of outer jobs. They are renewed too, so that the job is protected even outside those jobs' process trees, but
    /// never released.
    joined: Vec<HeldLock<Link>>,
    own: Option<HeldLock<Link>>,
    has_terminated_job: bool,
    /// The error of the part that has had the latest event, or has kept the job from starting.
    error: String,
    reports: mpsc::UnboundedSender<Report>,
}

impl KeptLock {
    pub(super) fn new(reports: mpsc::UnboundedSender<Report>) -> Self {
        Self { joined: Vec::new(), own: None, has_terminated_job: false, error: String::new(), reports }
    }

    pub(super) fn add_joined(&mut self, lock: HeldLock<Link>) {
        self.joined.push(lock);
    }

    pub(super) fn add_own(&mut self, lock: HeldLock<Link>) {
        self.own = Some(lock);
    }

    /// Returns the parts, from the outermost on.
    pub(super) fn locks(&self) -> impl Iterator<Item = &HeldLock<Link>> {
        self.joined.iter().chain(&self.own)
    }

    fn locks_mut(&mut self) -> impl Iterator<Item = &mut HeldLock<Link>> {
        self.joined.iter_mut().chain(&mut self.own)
    }

    /// Returns the end of the validity.
    pub(super) fn until(&self) -> Moment {
        self.locks().map(|lock| lock.holding.until()).min().unwrap_or_else(now)
    }

    /// Returns why the lock has not been renewed.
    pub(super) fn error(&self) -> &str {
        &self.error
    }

    /// Records the start of the job. Returns false if it must not start.
    pub(super) fn start_job(&mut self) -> bool {
        let refusal = |lock: &mut HeldLock<Link>| (!lock.holding.start_job(now())).then(|| lock.error().to_owned());
        let Some(error) = self.locks_mut().find_map(refusal) else { return true };
        self.error = error;
        false
    }

    /// Records the end of the job. Returns why it was terminated or should have been, if that is so.
    pub(super) fn end_job(&mut self) -> Option<StopCause> {
        let causes: Vec<StopCause> = self.locks_mut().filter_map(|lock| lock.holding.end_job(now())).collect();
        if causes.contains(&StopCause::Lock) { Some(StopCause::Lock) } else { causes.first().copied() }
    }

    /// Starts the renewals that are due, and returns what to do with the job, if anything.
    pub(super) fn poll(&mut self) -> Option<JobStep> {
        loop {
            let (event, error) = self.locks_mut().find_map(|lock| Some((lock.poll()?, lock.error().to_owned())))?;
            self.error = error;
            match event {
                Event::Job(JobStep::Terminate(_)) if self.has_terminated_job => {}
                Event::Job(step) => {
                    self.has_terminated_job |= matches!(step, JobStep::Terminate(_));
                    return Some(step);
                }
                event => self.report(event),
            }
        }
    }

    /// Waits until [`poll`](Self::poll) must be called again. Cancel safe.
    pub(super) async fn wait(&mut self) {
        let mut waits: FuturesUnordered<_> = self.locks_mut().map(HeldLock::wait).collect();
        let event = tokio::select! {
            Some(event) = waits.next() => event,
            // Timers stop while the machine is suspended, but the validity keeps running out.
            () = sleep(RUN_POLL_INTERVAL) => None,
        };
        drop(waits);

        if let Some(event) = event {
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

    /// Like [`renew_during`](Self::renew_during), but gives up before the validity ends.
    pub(super) async fn while_valid<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let left = self.until().before(MARGIN).remaining();
            if left.is_zero() {
                return None;
            }
            if let Ok(output) = timeout(left, self.renew_during(&mut work)).await {
                return Some(output);
            }
        }
    }

    /// Releases the job's own lock. One that cannot be released expires.
    pub(super) async fn release(self) {
        let Some(held) = self.own else { return };
        let until = held.holding.until();
        let time_limit = RUN_STEP_TIMEOUT.min(held.holding.times().ttl / 6);
        let (mut client, lock, token) = held.into_parts();
        let _ = client.request(Command::Unlock { lock: &lock, token: &token }, time_limit, until).await;
    }

    fn report(&self, event: Event) {
        let report = match event {
            Event::Renewed(_) => Report::Renewed { until: self.until() },
            Event::Delayed => Report::RenewalFailed { reason: self.error().to_owned() },
            Event::Gone | Event::Job(_) => return,
        };
        // The channel is closed once `run` is gone.
        let _ = self.reports.send(report);
    }
}
