//! Drives a [`Holding`]: sends the renewals that it asks for, and feeds their replies back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use redis::Value;
use tokio::time::sleep;

use super::command::{Command, Grant};
use super::holding::{Holding, HoldingStep, JobStep, JobTimes};
use super::session::Session;
use super::time::{Moment, random};
use super::transport::{Call, RequestError, Transport};
use crate::Lock;

/// The longest `WITHIN`. It ends before the request's timeout, so that the proxy can still report why it has failed.
const LONGEST_WITHIN: Duration = Duration::from_secs(50);

/// A lock that is held. It is renewed only while its owner alternates [`poll`](Self::poll) and [`wait`](Self::wait).
pub struct HeldLock<T> {
    pub holding: Holding,
    lock: Lock,
    grant: Grant,
    session: Session<T>,
    renewal: Option<Renewal<T>>,
    wake_at: Moment,
    /// The latest error since the last success.
    error: Option<String>,
}

/// What the owner of a [`HeldLock`] must know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The validity now ends at this moment.
    Renewed(Moment),
    /// The current renewal is failing or late.
    Delayed,
    /// A renewal has found the lock gone.
    Gone,
    /// The job must be started or stopped.
    Job(JobStep),
}

/// The requests for one renewal. The first success cancels the others.
struct Renewal<T> {
    in_flight: FuturesUnordered<BoxFuture<'static, Response<T>>>,
    proxies: BTreeMap<usize, Progress>,
}

/// The state of a [`Renewal`] at one proxy.
#[derive(Default)]
struct Progress {
    /// Exists while a request is unanswered. Further requests report their receipt in it.
    receipt: Option<Arc<AtomicBool>>,
    /// Whether a request with [`Call::awaits_late_votes`] is in flight. One is enough.
    awaits_late_votes: bool,
}

struct Response<T> {
    proxy: usize,
    sent_at: Moment,
    awaits_late_votes: bool,
    transport: T,
    reply: Result<Value, RequestError>,
}

impl<T: Transport> HeldLock<T> {
    /// Takes over the connection on which `session` received `grant`.
    pub fn new(session: &mut Session<T>, lock: Lock, times: JobTimes, grant: Grant) -> Self {
        let now = Moment::now();
        Self {
            holding: Holding::new(times, session.proxies, grant.sent_at, grant.validity, now),
            lock,
            grant,
            session: Session::new(session.take_transport(), session.proxies),
            renewal: None,
            wake_at: now,
            error: None,
        }
    }

    /// Waits until a job may start. After a long wait for the grant, that takes a renewal.
    pub async fn confirm(&mut self) -> Result<(), RequestError> {
        loop {
            match self.next().await {
                Event::Job(JobStep::Ready) => return Ok(()),
                Event::Job(_) => {
                    let reason = format!("the lock was granted, but cannot be kept: {}", self.error());
                    return Err(RequestError::Failed(reason));
                }
                Event::Renewed(_) | Event::Delayed | Event::Gone => {}
            }
        }
    }

    /// Renews the lock until the next event. Cancel safe.
    pub(crate) async fn next(&mut self) -> Event {
        loop {
            if let Some(event) = self.poll() {
                return event;
            }
            if let Some(event) = self.wait().await {
                return event;
            }
        }
    }

    /// Starts the requests that are due. Call it until it returns `None`.
    pub fn poll(&mut self) -> Option<Event> {
        let now = Moment::now();
        for (proxy, progress) in self.renewal.iter().flat_map(|renewal| &renewal.proxies) {
            if progress.receipt.as_ref().is_some_and(|receipt| receipt.swap(false, Ordering::Relaxed)) {
                self.holding.handle_receipt(*proxy, now);
            }
        }

        loop {
            match self.holding.poll(now, random()) {
                HoldingStep::Renew { proxy } => self.renew(proxy),
                HoldingStep::Warn => return Some(Event::Delayed),
                HoldingStep::Job(step) => return Some(Event::Job(step)),
                HoldingStep::Sleep(at) => {
                    self.wake_at = at;
                    return None;
                }
            }
        }
    }

    /// Waits until [`poll`](Self::poll) must be called again. Cancel safe.
    pub async fn wait(&mut self) -> Option<Event> {
        tokio::select! {
            biased;
            Some(response) = async { self.renewal.as_mut()?.in_flight.next().await } => self.handle(response),
            () = sleep(self.wake_at.remaining()) => None,
        }
    }

    pub fn token(&self) -> &str {
        &self.grant.token
    }

    pub fn fence(&self) -> Option<u64> {
        self.grant.fence
    }

    /// Returns why the lock has not been renewed.
    pub fn error(&self) -> &str {
        self.error.as_deref().unwrap_or("no proxy has answered in time")
    }

    /// Stops renewing. Returns what a release needs: the session, the lock and the token.
    pub fn into_parts(self) -> (Session<T>, Lock, String) {
        (self.session, self.lock, self.grant.token)
    }

    fn renew(&mut self, proxy: usize) {
        let is_retry = self.renewal.is_some();
        let renewal = self
            .renewal
            .get_or_insert_with(|| Renewal { in_flight: FuturesUnordered::new(), proxies: BTreeMap::new() });
        let progress = renewal.proxies.entry(proxy).or_default();
        let awaits_late_votes = is_retry && !std::mem::replace(&mut progress.awaits_late_votes, true);
        let receipt = progress.receipt.clone();
        progress.receipt.get_or_insert_default();

        // Only the first request can inherit a connection, and it goes to the proxy that answered last.
        let mut transport = self.session.take_transport();
        let lock = self.lock.clone();
        let token = self.grant.token.clone();
        let ttl = self.holding.times().ttl;
        let until = self.holding.until();
        // After one ttl, the reply would be useless. With a long ttl, the hedges at a silent proxy must not pile up.
        let timeout = self.holding.times().pace();

        renewal.in_flight.push(Box::pin(async move {
            let extend =
                |within| Call::new(proxy, Command::Extend { lock: &lock, token: &token, ttl, within }, timeout);
            let sent_at = Moment::now();
            let within = until.min(sent_at.after(LONGEST_WITHIN));
            let call = Call { awaits_late_votes, receipt: receipt.as_deref(), ..extend(Some(within)) };
            let mut reply = transport.send(call).await;

            // A reclaim counts only within the previous validity.
            let is_late = matches!(reply, Ok(Value::Int(_))) && (sent_at..=Moment::now()).contains(&until);
            if is_late {
                reply = transport.send(extend(None)).await;
            }
            Response { proxy, sent_at, awaits_late_votes, transport, reply }
        }));
    }

    fn handle(&mut self, response: Response<T>) -> Option<Event> {
        let Response { proxy, sent_at, awaits_late_votes, transport, reply } = response;
        match reply {
            Ok(Value::Int(millis @ 0..)) => {
                self.renewal = None;
                self.error = None;
                self.session.causes.clear();
                self.session.proxies.settle(proxy);
                self.session.transport = transport;
                self.holding.handle_renewed(proxy, sent_at, Duration::from_millis(millis.unsigned_abs()));
                Some(Event::Renewed(self.holding.until()))
            }
            Ok(Value::Nil) => {
                self.renewal = None;
                self.error = Some("the lock was released, or has expired".to_owned());
                self.holding.handle_lost(Moment::now());
                Some(Event::Gone)
            }
            other => {
                let error =
                    other.err().unwrap_or_else(|| RequestError::Failed("unexpected reply to REXTEND".to_owned()));
                self.error = Some(self.session.explain(proxy, &error));
                self.holding.handle_failure(proxy, Moment::now());
                let progress = self.renewal.as_mut()?.proxies.get_mut(&proxy)?;
                progress.receipt = None;
                progress.awaits_late_votes &= !awaits_late_votes;
                None
            }
        }
    }
}
