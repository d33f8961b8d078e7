//! Acquires a lock for `run` and `lock`: watches the proxy during the wait, and names the holder of a refused lock.
//!
//! With several proxies, a waiting job keeps its place in the queue through their rolling restart. If its proxy fails,
//! the job moves to another within 10 s, and queues again at the end. A job repeats its request at least every 10 s, so
//! it leaves the queue if its host dies. If the lock is released between two of those requests, the next waiter may get
//! it first.
//!
//! Without `--wait`, a wrong address fails after 5 s, or after up to 30 s if it does not answer.

use std::future::pending;
use std::time::Duration;

use redlock_proxy_client::protocol::{
    Acquisition, Command, HeldLock, JobTimes, Moment, Owners, RequestError, Rotation, Strategy, Transport as _, Value,
    short_wait,
};
use redlock_proxy_client::{Error, Lock};
use tokio::time::sleep;

use super::client::{Connection, Failure, Link, LockClient, current, now, value};
use super::holder;
use super::liveness::{Probes, probe};
use super::options::RequestArgs;
use crate::cli::args::shown;
use crate::cli::proxy::Status;
use crate::command::reason;
use crate::limits::{OWNER_BYTES, RUN_DECISION_TIMEOUT, RUN_TTL_DEFAULT};

const HELD: &str = "another client holds the lock";
/// How long a request at an in-process proxy waits before the holder is named.
const MESSAGE_DELAY: Duration = Duration::from_secs(1);

/// The lock that the command line asks for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) key: &'a str,
    pub(super) times: JobTimes,
    /// Whether `--owner` identifies the holder, rather than being a label.
    pub(super) takes_over: bool,
    pub(super) options: &'a RequestArgs,
    /// Whether to name the holder before a wait, and if the lock is refused without one.
    pub(super) names_holder: bool,
    /// Whether the proxy is in this process.
    pub(super) is_direct: bool,
}

impl Request<'_> {
    pub(super) fn lock(&self) -> Lock {
        let lock = self.options.lock(self.key).ttl(self.times.ttl);
        if self.options.fence { lock.fenced() } else { lock }
    }

    /// Returns the owner, or the part of it that precedes a random suffix.
    fn owner(&self) -> Result<String, Failure> {
        const SUFFIX_BYTES: usize = 17;

        let label = self.options.label();
        let Some(reason) = self.options.reason.as_deref().filter(|reason| !reason.is_empty()) else { return Ok(label) };
        let owner = reason::owner_with(&label, reason);
        match (owner.len() + SUFFIX_BYTES).saturating_sub(OWNER_BYTES) {
            0 => Ok(owner),
            excess => Err(Failure::Invalid(format!("--reason is {excess} bytes too long: shorten it, or --owner"))),
        }
    }

    fn max_wait(&self) -> Duration {
        // A proxy in this process cannot outlive its waiter.
        if self.is_direct { Duration::MAX } else { short_wait(self.times.ttl) }
    }
}

/// Acquires the lock, waiting and retrying for up to `--wait`. Calls `on_wait` once with a message that names
/// the holder, if the request has to wait and `names_holder` is set, or if an otherwise silent refusal has a reason.
pub(super) async fn take(
    client: &mut LockClient,
    request: &Request<'_>,
    on_wait: impl Fn(String),
) -> Result<HeldLock<Link>, Failure> {
    let wait = request.options.wait.unwrap_or_default();
    if !request.names_holder {
        return retry(client, request, request.max_wait(), on_wait).await;
    }
    if !request.is_direct || wait.is_zero() {
        // Only a request without `WAIT` shows that the lock is held before the wait is over.
        return retry(client, request, Duration::ZERO, on_wait).await;
    }
    // A proxy that has just started knows of no waiters, so a request without `WAIT` could overtake them.
    let mut second = LockClient::new(client.transport.fork(), client.proxies);
    let name_holder = async {
        sleep(MESSAGE_DELAY.min(wait / 2)).await;
        if let Some(held) = holder(&mut second, request).await {
            on_wait(format!("{held}; waiting up to {}", shown(wait)));
        }
        pending().await
    };
    tokio::select! {
        biased;
        taken = retry(client, request, request.max_wait(), &on_wait) => taken,
        never = name_holder => never,
    }
}

/// Makes attempts with a `WAIT` of at most `max_wait`, or of the proxy's limit once an error reply has revealed that.
/// A `max_wait` of zero applies only until `on_wait` has been given the reason for waiting.
async fn retry(
    client: &mut LockClient,
    request: &Request<'_>,
    max_wait: Duration,
    on_wait: impl Fn(String),
) -> Result<HeldLock<Link>, Failure> {
    let lock = &request.lock();
    let deadline = now().after(request.options.wait.unwrap_or_default());
    let probes = Probes::new(request.times.ttl, client.proxies);
    let mut strategy = ProbedWait { request, lock, began: now(), deadline, max_wait, probes, watched: None, on_wait };

    // A mere label gets a random suffix, or two processes with the same label would take the lock over from each other.
    let label = request.owner()?;
    let prefix = format!("{label}/");
    let owners = if request.takes_over { Owners::Fixed(&label) } else { Owners::Unique(&prefix) };

    match Acquisition::new(client, lock, owners).run(&mut strategy, request.times, deadline).await {
        Err(Error::NotAcquired) if !request.names_holder && !request.options.waits() => {
            // A reason is meant for whoever is refused, but not for the same job on another host.
            if let Some(holder) =
                holder::with_other_reason(client, request.key, request.options.reason.as_deref()).await
            {
                (strategy.on_wait)(format!("{HELD}: {holder}"));
            }
            Err(Failure::Refused(HELD.to_owned()))
        }
        Err(Error::NotAcquired) => Err(Failure::Refused(refusal(client, request).await)),
        outcome => Ok(outcome?),
    }
}

/// Waits with a series of `WAIT`s, while [`Probes`] watch the proxy.
struct ProbedWait<'a, F> {
    request: &'a Request<'a>,
    lock: &'a Lock,
    began: Moment,
    deadline: Moment,
    max_wait: Duration,
    probes: Probes,
    /// The status of the current proxy, and the connection for its probes, if it is to be watched.
    watched: Option<(Status, Connection)>,
    on_wait: F,
}

impl<F> ProbedWait<'_, F> {
    fn reply_time(&self) -> Duration {
        self.request.times.ttl.clamp(RUN_DECISION_TIMEOUT, RUN_TTL_DEFAULT)
    }
}

impl<F: Fn(String)> Strategy<Link> for ProbedWait<'_, F> {
    fn max_wait(&self) -> Duration {
        self.max_wait
    }

    async fn start_waiting(&mut self, client: &mut LockClient, error: Option<&RequestError>) {
        self.max_wait = self.request.max_wait();
        if !self.request.names_holder {
            return;
        }

        let reason = match error {
            Some(error) => error.to_string(),
            None => refusal(client, self.request).await,
        };
        (self.on_wait)(format!("{reason}; waiting up to {}", shown(self.request.options.wait.unwrap_or_default())));
    }

    fn cleanup_timeout(&self, _: Rotation) -> Duration {
        self.request.times.ttl.min(RUN_TTL_DEFAULT)
    }

    async fn prepare(&mut self, client: &mut LockClient) -> Result<(), RequestError> {
        // Giving up on a slow proxy helps only if another attempt follows.
        let is_retry_owed = client.proxies.untried() > 1 || client.redials_until.is_some();
        let may_retry = is_retry_owed || self.deadline.remaining() > self.probes.timeout;

        // Each connection is checked once: between two `WAIT`s, that would widen the gap in which others can pass.
        if !current(client).1.is_open() {
            self.watched = None;
        }
        if may_retry && self.watched.is_none() {
            self.watched = Some((self.probes.check(client).await?, Connection::default()));
        }

        // A silent address gets one reply time in all, however often it is dialed.
        let is_last_redial = !may_retry && client.proxies.cycles() > 0 && self.deadline.has_passed();
        let time_left = self.began.after(self.reply_time()).remaining();
        if is_last_redial && !time_left.is_zero() {
            probe(client, Duration::from_secs(time_left.as_secs().max(1))).await?;
        }

        let (proxy, connection) = current(client);
        connection.open(proxy, self.reply_time()).await
    }

    async fn send(&mut self, client: &mut LockClient, owner: &str, wait: Duration) -> Result<Value, RequestError> {
        let sent_at = now();
        let command = Command::Lock { lock: self.lock, owner, is_new: false, wait }.words();
        let (proxy, connection) = current(client);
        let time_limit = wait + self.reply_time();
        let watch = async {
            let (checked, probing) = self.watched.as_mut()?;
            Some(self.probes.watch(proxy, probing, checked).await)
        };
        let reply = tokio::select! {
            biased;
            reply = connection.ask_once(proxy, &command, time_limit) => reply,
            Some(error) = watch => Err(error),
        };

        if wait.min(now().since(sent_at)) > self.probes.interval {
            // The failures before this wait are out of date.
            client.proxies.stay();
        }
        reply.map(value)
    }

    async fn recover(&mut self, client: &mut LockClient, error: &RequestError) -> Result<(), Error> {
        client.fail_over(error, self.deadline.remaining().min(self.probes.interval)).await
    }
}

/// Returns the message for a lock that was refused.
async fn refusal(client: &mut LockClient, request: &Request<'_>) -> String {
    holder(client, request).await.unwrap_or_else(|| HELD.to_owned())
}

/// Returns the message that names the holder.
async fn holder(client: &mut LockClient, request: &Request<'_>) -> Option<String> {
    Some(format!("{HELD}: {}", holder::find(client, request.key).await?))
}
