//! Acquires a lock for `run` and `lock`: waits, retries, and finds out who holds a lock that is refused.

use std::future::pending;
use std::os::unix::process::parent_id;
use std::time::Duration;

use tokio::time::sleep;

use super::client::{Connection, ErrorClass, Failure, Granted, LockClient, RequestError, granted, now, rlock, runlock};
use super::liveness::Probes;
use super::options::RequestArgs;
use super::renewal::HeldLock;
use crate::cli::args::shown;
use crate::cli::proxy::{Fields, duration, printable};
use crate::entropy::{Entropy, SystemEntropy};
use crate::limits::{RUN_CONNECT_TIMEOUT, RUN_DECISION_TIMEOUT, RUN_TTL_DEFAULT};
use crate::lock::{JobTimes, Moment};
use crate::protocol::Answer;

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
    /// Whether to find out who holds the lock if it is refused. That costs a request, so it is done only for a message
    /// that will be shown.
    pub(super) names_holder: bool,
    /// Whether the proxy is in this process.
    pub(super) is_direct: bool,
}

/// Acquires the lock, waiting and retrying for up to `--wait`. Calls `on_wait` once with a message that names
/// the holder, if the request has to wait and `names_holder` is set.
pub(super) async fn take(
    client: &mut LockClient,
    request: &Request<'_>,
    on_wait: impl Fn(String),
) -> Result<HeldLock, Failure> {
    let wait = request.options.wait.unwrap_or_default();
    if !request.names_holder {
        return retry(client, request, Duration::MAX, on_wait).await;
    }
    if !request.is_direct || wait.is_zero() {
        // Only a request without `WAIT` shows that the lock is held before the wait is over.
        return retry(client, request, Duration::ZERO, on_wait).await;
    }
    // A proxy that has just started knows of no waiters, so a request without `WAIT` could overtake them.
    let mut second = LockClient { proxies: client.proxies.clone(), connection: Connection::default() };
    let name_holder = async {
        sleep(MESSAGE_DELAY.min(wait / 2)).await;
        if let Some(held) = holder(&mut second, request).await {
            on_wait(format!("{held}; waiting up to {}", shown(wait)));
        }
        pending().await
    };
    tokio::select! {
        biased;
        taken = retry(client, request, Duration::MAX, &on_wait) => taken,
        never = name_holder => never,
    }
}

/// Makes attempts with a `WAIT` of at most `max_wait`, or of the proxy's limit once an error reply has revealed that.
/// A `max_wait` of zero applies only until `on_wait` has been given the reason for waiting.
async fn retry(
    client: &mut LockClient,
    request: &Request<'_>,
    mut max_wait: Duration,
    on_wait: impl Fn(String),
) -> Result<HeldLock, Failure> {
    let wait = request.options.wait.unwrap_or_default();
    let deadline = now().after(wait);
    let probes = Probes::new(request.times.ttl, &client.proxies);
    let mut attempts = Attempts { request, deadline, probes, owner: owner(request), orphan: None };
    loop {
        let error = match attempts.send(client, max_wait).await {
            Ok(Some(grant)) => {
                let release = runlock(request.key, &grant.token);
                match HeldLock::confirm(client, request.key, request.times, grant).await {
                    Ok(lock) => return Ok(lock),
                    Err(reason) => {
                        let _ = client.ask(&release, probes.timeout).await;
                        RequestError::Failed(reason)
                    }
                }
            }
            Ok(None) if now() >= deadline => return Err(Failure::Refused(refusal(client, request).await)),
            Ok(None) => {
                if max_wait.is_zero() {
                    max_wait = Duration::MAX;
                    on_wait(format!("{}; waiting up to {}", refusal(client, request).await, shown(wait)));
                }
                continue;
            }
            Err(error) => error,
        };
        if max_wait.is_zero() && error.is_no_quorum() && client.proxies.rotation().untried() <= 1 && now() < deadline {
            // Only a request with `WAIT` counts late votes.
            max_wait = Duration::MAX;
            on_wait(format!("{error}; waiting up to {}", shown(wait)));
        }
        match error.class() {
            ErrorClass::WaitAtMost(max_ms) if Duration::from_millis(max_ms) < max_wait => {
                max_wait = Duration::from_millis(max_ms);
            }
            _ => client.fail_over(&error, deadline.since(now()).min(probes.interval)).await?,
        }
    }
}

/// The state that the attempts for one request share.
struct Attempts<'a> {
    request: &'a Request<'a>,
    deadline: Moment,
    probes: Probes,
    /// With the same `OWNER`, a retry keeps its place in the queue.
    owner: String,
    /// The owner of a request without a reply. That may have been granted, or may still arrive, and would then take the
    /// lock over from a retry with the same owner.
    orphan: Option<String>,
}

impl Attempts<'_> {
    /// Sends one `RLOCK` to the current proxy. Returns `None` if another client holds the lock.
    async fn send(&mut self, client: &mut LockClient, max_wait: Duration) -> Result<Option<Granted>, RequestError> {
        let Request { key, times: JobTimes { ttl, .. }, options, .. } = *self.request;
        // Giving up on a slow proxy helps only if another attempt follows.
        let may_retry = client.proxies.rotation().untried() > 1 || self.deadline.since(now()) > self.probes.timeout;
        let checked = if may_retry { Some(self.probes.check(client).await?) } else { None };
        self.free_orphan(client).await?;
        let reply_time = ttl.clamp(RUN_DECISION_TIMEOUT, RUN_TTL_DEFAULT);
        client.connection.open(client.proxies.current(), reply_time).await?;

        let sent_at = now();
        let wait = self.deadline.since(sent_at).min(max_wait);
        let command = rlock(key, ttl, &self.owner, &options.lock_options(), wait);
        let proxy = client.proxies.current();
        let reply = tokio::select! {
            biased;
            reply = client.connection.ask_once(proxy, &command, wait + reply_time) => reply,
            Some(error) = async { Some(self.probes.watch(proxy, &checked?).await) } => Err(error),
        };
        if wait.min(now().since(sent_at)) > self.probes.interval {
            // The failures before this wait are out of date.
            client.proxies.stay();
        }
        // A read lock is never taken over, so a late request cannot harm its retry.
        let keeps_owner = self.request.takes_over || options.shared;
        if matches!(reply, Err(RequestError::Silent(_) | RequestError::Failed(_))) && !keeps_owner {
            self.orphan = Some(std::mem::replace(&mut self.owner, owner(self.request)));
        }
        match reply? {
            Answer::Null => Ok(None),
            reply => granted(&reply, sent_at)
                .map(Some)
                .ok_or_else(|| RequestError::Failed("unexpected reply to RLOCK".to_owned())),
        }
    }

    /// Takes back the lock that the orphan may have, and releases it.
    async fn free_orphan(&mut self, client: &mut LockClient) -> Result<(), RequestError> {
        let Request { key, times: JobTimes { ttl, .. }, options, .. } = *self.request;
        while let Some(orphan) = &self.orphan {
            let (take, limit) =
                (rlock(key, ttl, orphan, &options.lock_options(), Duration::ZERO), ttl.min(RUN_TTL_DEFAULT));
            // The late request may take the lock over once more.
            let is_free = match granted(&client.ask(&take, limit).await?, now()) {
                Some(grant) => client.ask(&runlock(key, &grant.token), limit).await? != Answer::Integer(0),
                None => true,
            };
            self.orphan.take_if(|_| is_free);
        }
        Ok(())
    }
}

/// Returns an `OWNER` for the request. A mere label gets a random suffix, without which two processes with the same
/// label would take the lock over from each other.
fn owner(request: &Request<'_>) -> String {
    let host = || rustix::system::uname().nodename().to_string_lossy().into_owned();
    // The parent is `run` itself for its keeper, and the script that goes on to hold the lock for `lock`.
    let process = || if request.takes_over { host() } else { format!("{}:{}", host(), parent_id()) };
    let name = request.options.owner.clone().unwrap_or_else(process);
    if request.takes_over { name } else { format!("{name}/{:016x}", SystemEntropy.jitter()) }
}

/// Returns the message for a lock that was refused. It names the holder if `RINSPECT` shows one: the lock may have been
/// released in the meantime, or the user may lack the permission.
async fn refusal(client: &mut LockClient, request: &Request<'_>) -> String {
    let named = if request.names_holder { holder(client, request).await } else { None };
    named.unwrap_or_else(|| HELD.to_owned())
}

/// Returns the message that names the holder.
async fn holder(client: &mut LockClient, request: &Request<'_>) -> Option<String> {
    let reply = client.ask(&["RINSPECT", request.key], RUN_CONNECT_TIMEOUT).await.ok()?;
    Some(format!("{HELD}: {}", describe_holder(&reply)?))
}

/// Describes the holder in a reply to `RINSPECT`, such as `web-1/3f2a… (expires in 29.7 s)`.
fn describe_holder(reply: &Answer) -> Option<String> {
    let fields = Fields::of(reply).ok()?;
    let text = |name| fields.bytes(name).map(|text| printable(text));
    let number = |name| fields.number(name);
    let name = text("owner").or_else(|| Some(format!("holder {}", text("holder")?)))?;
    let details = [
        number("holders").filter(|holders| *holders > 1).map(|holders| format!("one of {holders}")),
        text("session").map(|client| format!("client {client}")),
        Some(number("ttl").map_or("never expires".to_owned(), |ttl| format!("expires in {}", duration(ttl)))),
    ];
    Some(format!("{name} ({})", details.into_iter().flatten().collect::<Vec<_>>().join(", ")))
}
