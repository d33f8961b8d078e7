//! Reports a held lock's renewals to `run`, and in the end releases the lock or leaves it for `--hold`.
//!
//! A `run` that is stopped or killed does not wait for `--hold`. The lock remains for the rest of that time, up to 31
//! days, unless it is broken. After a signal, a background process releases it on time, or renews it while a young set
//! cuts its extensions. If that process is terminated too, as when its container stops, the lock may last up to `--ttl`
//! longer, or end early.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use redlock_proxy_client::Error;
use redlock_proxy_client::protocol::{Command, Event, HeldLock, JobStep, Moment, StopCause, Value, limit_in};
use tokio::signal::unix::Signal as Listener;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::client::{Link, now};
use super::keeper::Report;
use super::long_ttl::seems_cut;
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
        let causes: Vec<StopCause> = self.locks_mut().filter_map(|lock| lock.holding.end_job(now(), now())).collect();
        if causes.contains(&StopCause::Lock) { Some(StopCause::Lock) } else { causes.first().copied() }
    }

    /// Records that the lock is still needed until `end`, although the job has ended.
    pub(super) fn hold_until(&mut self, end: Moment) {
        for lock in self.locks_mut() {
            lock.holding.end_job(now(), end);
        }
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

    /// Releases a nested job's turn, once that job has ended. A hold on it would delay the other steps, even of the next outer job.
    pub(super) async fn release_turn(&mut self) {
        let Some(turn) = self.own.take_if(|_| !self.joined.is_empty()) else { return };
        let (until, time_limit) = (turn.holding.until(), step_timeout(&turn));
        let (mut client, lock, token) = turn.into_parts();
        let _ =
            self.renew_during(client.request(Command::Unlock { lock: &lock, token: &token }, time_limit, until)).await;
    }

    /// Releases the lock, but not before the end of `--hold`. `terminate` receives this process's SIGTERM.
    pub(super) async fn release(mut self, mut terminate: Option<Listener>) {
        let Some(held) = self.own.take() else { return };
        let rest = held.holding.hold_left(now());
        let until = held.holding.until();
        if until.remaining() < rest {
            return self.leave_for(held, rest, terminate).await;
        }

        // The lock would outlast the hold and make the next run skip its job, so this process stays to release it.
        if !rest.is_zero() && !self.linger(rest, terminate.as_mut()).await {
            return;
        }

        // A lock that cannot be released expires.
        let time_limit = step_timeout(&held);
        let (mut client, lock, token) = held.into_parts();
        let _ = client.request(Command::Unlock { lock: &lock, token: &token }, time_limit, until).await;
    }

    /// Makes the lock last for `rest` without further renewals, or for as long as the proxy's maximum ttl allows.
    async fn leave_for(&self, held: HeldLock<Link>, rest: Duration, mut terminate: Option<Listener>) {
        let mut end = now().after(rest);
        let mut until = held.holding.until();
        let time_limit = step_timeout(&held);
        let (mut client, lock, token) = held.into_parts();

        loop {
            let sent_at = now();
            let ttl = end.since(sent_at);
            let extend = Command::Extend { lock: &lock, token: &token, ttl, within: Some(until) };
            let validity = match client.request(extend, time_limit, until).await {
                Ok(Value::Int(millis)) => Duration::from_millis(millis.unsigned_abs()),
                Err(Error::Invalid(error)) if let Some(max) = limit_in(&error, "MAXTTL").filter(|max| *max < ttl) => {
                    end = now().after(max);
                    continue;
                }
                Ok(_) | Err(_) => return,
            };

            // A young set cuts the extension, so this process stays to repeat it.
            until = until.max(sent_at.after(validity));
            if !seems_cut(ttl, validity, now().since(sent_at)) || !self.linger(validity / 3, terminate.as_mut()).await {
                return;
            }
        }
    }

    /// Lets `run` exit, and waits for `time` in the background. Returns false after SIGTERM, since a service manager that
    /// has sent that is waiting for this process.
    async fn linger(&self, time: Duration, terminate: Option<&mut Listener>) -> bool {
        let _ = self.reports.send(Report::Released);
        tokio::select! {
            () = sleep(time) => true,
            Some(()) = async { terminate?.recv().await } => false,
        }
    }

    fn report(&self, event: Event) {
        let report = match event {
            Event::Renewed(_) => Report::Renewed { until: self.until() },
            Event::Delayed => Report::RenewalFailed { reason: self.error().to_owned() },
            Event::Gone => Report::Lost,
            Event::Job(_) => return,
        };
        // The channel is closed once `run` is gone.
        let _ = self.reports.send(report);
    }
}

fn step_timeout(lock: &HeldLock<Link>) -> Duration {
    RUN_STEP_TIMEOUT.min(lock.holding.times().ttl / 6)
}
