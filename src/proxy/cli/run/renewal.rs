//! Drives a [`Holding`] on connections to the proxies, and in the end releases the lock or leaves it for `--hold`.

use std::cell::Cell;
use std::collections::HashMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::signal::unix::Signal as Listener;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::client::{Connection, Failure, Granted, LockClient, RequestError, max_ttl, now, rextend, runlock, validity};
use super::keeper::Report;
use crate::entropy::{Entropy, SystemEntropy};
use crate::limits::{RUN_POLL_INTERVAL, RUN_STEP_TIMEOUT};
use crate::lock::{Holding, HoldingStep, JobStep, JobTimes, Moment};
use crate::protocol::Answer;

/// A lock that is held. It is renewed only while its owner alternates [`poll`](Self::poll) and [`wait`](Self::wait).
pub(super) struct HeldLock {
    pub(super) token: String,
    pub(super) fence: Option<u64>,
    pub(super) holding: Holding,
    /// Where renewals and their failures are reported.
    pub(super) reports: Option<mpsc::UnboundedSender<Report>>,
    key: String,
    client: LockClient,
    /// Each has its own connection, and is dropped after one ttl, when its reply would be useless.
    in_flight: FuturesUnordered<LocalBoxFuture<'static, Renewal>>,
    /// The proxies that have not answered a request. Further requests to them report their receipt in the cell.
    receipts: HashMap<usize, Rc<Cell<bool>>>,
    wake_at: Moment,
    /// The latest error since the last success.
    error: Option<String>,
}

/// A completed renewal request.
struct Renewal {
    proxy: usize,
    sent_at: Moment,
    connection: Connection,
    reply: Result<Answer, RequestError>,
}

impl HeldLock {
    /// Takes over the connection on which `client` received `grant`, and renews the lock if that is due before a job
    /// may start. The error says why no renewal succeeded.
    pub(super) async fn confirm(
        client: &mut LockClient,
        key: &str,
        times: JobTimes,
        grant: Granted,
    ) -> Result<Self, String> {
        let mut lock = Self {
            token: grant.token,
            fence: grant.fence,
            holding: Holding::new(times, client.proxies.rotation(), grant.sent_at, grant.validity, now()),
            reports: None,
            key: key.to_owned(),
            client: LockClient { proxies: client.proxies.clone(), connection: std::mem::take(&mut client.connection) },
            in_flight: FuturesUnordered::new(),
            receipts: HashMap::new(),
            wake_at: now(),
            error: None,
        };
        loop {
            match lock.poll() {
                Some(JobStep::Ready) => return Ok(lock),
                Some(_) => return Err(format!("the lock was granted, but cannot be kept: {}", lock.error())),
                None => lock.wait().await,
            }
        }
    }

    /// Starts the renewals that are due, and returns what to do with the job, if anything.
    pub(super) fn poll(&mut self) -> Option<JobStep> {
        for (proxy, _) in self.receipts.iter().filter(|(_, receipt)| receipt.take()) {
            self.holding.handle_receipt(*proxy, now());
        }
        loop {
            match self.holding.poll(now(), SystemEntropy.jitter()) {
                HoldingStep::Renew { proxy, ttl } => self.renew(proxy, ttl),
                HoldingStep::Warn => self.report(Report::RenewalFailed { reason: self.error().to_owned() }),
                HoldingStep::Job(step) => return Some(step),
                HoldingStep::Sleep(at) => {
                    self.wake_at = at;
                    return None;
                }
            }
        }
    }

    /// Waits until [`poll`](Self::poll) must be called again. Cancel safe.
    pub(super) async fn wait(&mut self) {
        // Timers stop while the machine is suspended, but the validity keeps running out.
        let pause = self.wake_at.since(now()).min(RUN_POLL_INTERVAL);
        tokio::select! {
            biased;
            Some(renewal) = self.in_flight.next() => self.handle_reply(renewal),
            () = sleep(pause) => {}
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

    /// Returns why the lock has not been renewed.
    pub(super) fn error(&self) -> &str {
        self.error.as_deref().unwrap_or("no proxy has answered in time")
    }

    /// Releases the lock, but not before the end of `--hold`. `terminate` receives this process's SIGTERM.
    pub(super) async fn release(mut self, terminate: Option<Listener>) {
        self.in_flight.clear();
        let rest = self.holding.hold_left(now());
        if !rest.is_zero() {
            if self.holding.until() < now().after(rest) {
                return self.leave_for(rest).await;
            }
            // The lock would outlast the hold and make the next run skip its job, so this process stays to release it.
            // A service manager that has sent it SIGTERM is waiting for it, though.
            self.report(Report::Released);
            tokio::select! {
                () = sleep(rest) => {}
                Some(()) = async { terminate?.recv().await } => return,
            }
        }
        // A lock that cannot be released expires.
        let _ = self.request(&runlock(&self.key, &self.token)).await;
    }

    /// Makes the lock last for `time` without renewals, or for as long as the proxy allows.
    async fn leave_for(&mut self, time: Duration) {
        if let Err(Failure::Invalid(error)) = self.request(&rextend(&self.key, &self.token, time)).await
            && let Some(max) = max_ttl(&error).filter(|max| *max < time)
        {
            let _ = self.request(&rextend(&self.key, &self.token, max)).await;
        }
    }

    /// Sends `command` until a proxy decides it, or the validity ends.
    async fn request(&mut self, command: &[String]) -> Result<Answer, Failure> {
        let time_limit = RUN_STEP_TIMEOUT.min(self.holding.times().ttl / 6);
        self.client.request(command, time_limit, self.holding.until()).await
    }

    fn renew(&mut self, proxy: usize, ttl: Duration) {
        let endpoint = self.client.proxies.all()[proxy].clone();
        let command = rextend(&self.key, &self.token, ttl);
        let time_limit = self.holding.times().ttl;
        let until = self.holding.until();
        // Only the first request of a renewal finds an open connection, and it goes to the proxy that answered last.
        let mut connection = std::mem::take(&mut self.client.connection);
        let receipt = self.receipts.get(&proxy).cloned();
        self.receipts.entry(proxy).or_default();
        let renewal = async move {
            let sent_at = now();
            let within = ["WITHIN".to_owned(), until.since(sent_at).as_millis().to_string()];
            let request = [&command[..], &within].concat();
            let mut reply = match receipt {
                Some(receipt) => connection.exchange(&endpoint, &request, time_limit, Some(&receipt)).await,
                None => connection.ask(&endpoint, &request, time_limit).await,
            };
            // A proxy of 0.4 or older may be upgraded at any time, so the next renewal tries the option again.
            let is_old = reply.as_ref().is_err_and(RequestError::lacks_option);
            // A reclaim counts only within the previous validity.
            let is_late = matches!(reply, Ok(Answer::Integer(_))) && (sent_at..=now()).contains(&until);
            if is_old || is_late {
                reply = connection.ask(&endpoint, &command, time_limit).await;
            }
            Renewal { proxy, sent_at, connection, reply }
        };
        self.in_flight.push(renewal.boxed_local());
    }

    fn handle_reply(&mut self, Renewal { proxy, sent_at, connection, reply }: Renewal) {
        match reply {
            Ok(Answer::Integer(millis)) => {
                self.in_flight.clear();
                self.receipts.clear();
                self.error = None;
                self.client.proxies.settle(proxy);
                self.client.connection = connection;
                self.holding.handle_renewed(proxy, sent_at, validity(millis));
                self.report(Report::Renewed { until: self.holding.until() });
            }
            Ok(Answer::Null) => {
                self.in_flight.clear();
                self.error = Some("the lock was released, or has expired".to_owned());
                self.holding.handle_lost(now());
                self.report(Report::Lost);
            }
            other => {
                self.error = Some(other.err().map_or("unexpected reply to REXTEND".to_owned(), |it| it.to_string()));
                self.receipts.remove(&proxy);
                self.holding.handle_failure(proxy, now());
            }
        }
    }

    fn report(&self, report: Report) {
        if let Some(reports) = &self.reports {
            // The channel is closed once `run` is gone.
            let _ = reports.send(report);
        }
    }
}
