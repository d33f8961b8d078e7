//! Acquires a lock for `run` and `lock`: waits, retries, and finds out who holds a lock that is refused.

use std::collections::HashMap;
use std::time::Duration;

use redis::{FromRedisValue, Value, cmd};
use tokio::time::sleep;

use super::client::{
    ErrorClass, Failure, Granted, LockClient, ProxyAnswer, classify_error, granted, rextend, rlock, runlock,
};
use super::options::RequestArgs;
use crate::backoff::Backoff;
use crate::cli::args::shown;
use crate::cli::proxy::{duration, printable};
use crate::entropy::{Entropy, SystemEntropy};
use crate::limits::{RUN_CONNECT_TIMEOUT, RUN_RETRY_FIRST, RUN_TTL_DEFAULT};
use crate::lock::Moment;

/// The lock that the command line asks for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) key: &'a str,
    pub(super) ttl: Duration,
    pub(super) options: &'a RequestArgs,
    /// Whether to find out who holds the lock if it is refused. That costs a request, so it is done only for a message
    /// that will be shown.
    pub(super) names_holder: bool,
}

/// An acquired lock, guaranteed to be valid until `until`.
#[derive(Debug, Clone)]
pub(super) struct Held {
    pub(super) token: String,
    pub(super) fence: Option<u64>,
    pub(super) until: Moment,
}

/// Acquires the lock, waiting and retrying for up to `--wait`. Calls `on_wait` once with a message that names
/// the holder, if the request has to wait and `names_holder` is set.
pub(super) async fn take(
    client: &mut LockClient,
    request: &Request<'_>,
    on_wait: impl Fn(String),
) -> Result<Held, Failure> {
    let Request { key, ttl, options, names_holder } = *request;
    let wait = options.wait.unwrap_or_default();
    let deadline = client.now().after(wait);
    let owner = owner(options.owner.as_deref());
    // The proxy's limit on `WAIT`, once an error reply has revealed it.
    let mut max = Duration::MAX;
    let mut backoff = Backoff::new(RUN_RETRY_FIRST);
    let mut tries = 0;
    // Only a request without `WAIT` shows that the lock is held before the wait is over.
    let mut may_wait = !names_holder;
    loop {
        let sent_at = client.now();
        let left = deadline.since(sent_at);
        let attempt_wait = if may_wait { left.min(max) } else { Duration::ZERO };
        let answer = client
            .ask(
                &rlock(key, ttl, &owner, &options.lock_options(), attempt_wait),
                attempt_wait + ttl.min(RUN_TTL_DEFAULT),
            )
            .await;
        let reason = match answer {
            ProxyAnswer::Value(value) => match granted(&value) {
                Some(lock) => match confirm(client, request, lock, sent_at).await {
                    Some(held) => return Ok(held),
                    None => "the lock was lost immediately".to_owned(),
                },
                None if value != Value::Nil => {
                    return Err(Failure::Unavailable("unexpected reply to RLOCK".to_owned()));
                }
                None if client.now() >= deadline => return Err(Failure::Refused(refusal(client, request).await)),
                None => {
                    if !std::mem::replace(&mut may_wait, true) {
                        on_wait(format!("{}; waiting up to {}", refusal(client, request).await, shown(wait)));
                    }
                    continue;
                }
            },
            ProxyAnswer::Error(words) => match classify_error(&words) {
                ErrorClass::WaitAtMost(max_ms) if Duration::from_millis(max_ms) < max => {
                    max = Duration::from_millis(max_ms);
                    continue;
                }
                ErrorClass::Invalid(reason) => return Err(Failure::Invalid(reason)),
                ErrorClass::Fatal(reason) => return Err(Failure::Unavailable(reason)),
                ErrorClass::Retry | ErrorClass::WaitAtMost(_) => words,
            },
            ProxyAnswer::NoReply(reason) => reason,
        };
        tries += 1;
        let has_untried_proxy = tries < client.count();
        if client.now() >= deadline && !has_untried_proxy {
            return Err(Failure::Unavailable(reason));
        }
        if !has_untried_proxy {
            sleep(backoff.next_with_full_jitter(SystemEntropy.jitter()).min(deadline.since(client.now()))).await;
        }
    }
}

/// Determines until when a granted lock is guaranteed to be valid. `sent_at` is when the `RLOCK` was sent.
///
/// The validity counts from when the proxy wrote its reply, which is only known to be after `sent_at`. If that bound
/// leaves half of the validity or less, as after a long wait, the lock is extended once to get a tight bound. If the
/// extension fails, releases the lock and returns `None`.
async fn confirm(client: &mut LockClient, request: &Request<'_>, lock: Granted, sent_at: Moment) -> Option<Held> {
    let Granted { token, validity, fence } = lock;
    let until = sent_at.after(validity);
    if until.since(client.now()) > validity / 2 {
        return Some(Held { token, fence, until });
    }
    let sent_at = client.now();
    if let ProxyAnswer::Value(Value::Int(validity)) =
        client.ask(&rextend(request.key, &token, request.ttl), request.ttl / 2).await
    {
        let validity = Duration::from_millis(u64::try_from(validity).unwrap_or(0));
        return Some(Held { token, fence, until: sent_at.after(validity) });
    }
    // The lock will not be used, so release whatever remains of it.
    client.ask(&runlock(request.key, &token), request.ttl / 2).await;
    None
}

/// Returns the `OWNER` for the lock request: `name` or the host name, with a random suffix. Without the suffix, two
/// `redlock-proxy run` processes with the same name would take the lock over from each other.
fn owner(name: Option<&str>) -> String {
    let host = rustix::system::uname();
    let name = name.map_or_else(|| host.nodename().to_string_lossy(), Into::into);
    format!("{name}/{:016x}", SystemEntropy.jitter())
}

/// Returns the message for a lock that was refused. It names the holder if `RINSPECT` shows one: the lock may have been
/// released in the meantime, or the user may lack the permission.
async fn refusal(client: &mut LockClient, request: &Request<'_>) -> String {
    const HELD: &str = "another client holds the lock";
    if request.names_holder
        && let ProxyAnswer::Value(reply) = client.ask(cmd("RINSPECT").arg(request.key), RUN_CONNECT_TIMEOUT).await
        && let Some(holder) = describe_holder(reply)
    {
        return format!("{HELD}: {holder}");
    }
    HELD.to_owned()
}

/// Describes the holder in a reply to `RINSPECT`, such as `web-1/3f2a… (expires in 29.7 s)`.
fn describe_holder(reply: Value) -> Option<String> {
    let fields: HashMap<String, Value> = FromRedisValue::from_redis_value(reply).ok()?;
    let text = |name: &str| match fields.get(name)? {
        Value::BulkString(bytes) => Some(printable(bytes)),
        _ => None,
    };
    let number = |name: &str| match fields.get(name)? {
        Value::Int(number) => u64::try_from(*number).ok(),
        _ => None,
    };
    let name = text("owner").or_else(|| Some(format!("holder {}", text("holder")?)))?;
    let details = [
        number("holders").filter(|holders| *holders > 1).map(|holders| format!("one of {holders}")),
        text("session").map(|client| format!("client {client}")),
        Some(number("ttl").map_or("never expires".to_owned(), |ttl| format!("expires in {}", duration(ttl)))),
    ];
    Some(format!("{name} ({})", details.into_iter().flatten().collect::<Vec<_>>().join(", ")))
}
