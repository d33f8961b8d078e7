//! The variables in which a job learns of its lock, and how a nested `run` uses them to join the lock of an outer one.

use std::env;
use std::process::Command;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use redlock_core::lock::Token;
use redlock_proxy_client::protocol::{
    Grant, HeldLock, Value, {self},
};

use super::acquire::Request;
use super::client::{Failure, Link, LockClient, now};
use crate::limits::RUN_STEP_TIMEOUT;

const KEY_VARIABLE: &str = "REDLOCK_KEY";
pub(super) const TOKEN_VARIABLE: &str = "REDLOCK_TOKEN";
const FENCE_VARIABLE: &str = "REDLOCK_FENCE";
/// The locks of the outer jobs, innermost first: `key,token,fence`, percent-encoded and separated by spaces.
const OUTER_VARIABLE: &str = "REDLOCK_OUTER_LOCKS";

/// A lock as the environment describes it.
pub(super) struct JobLock {
    pub(super) key: String,
    pub(super) token: String,
    pub(super) fence: Option<u64>,
}

impl JobLock {
    /// Describes this lock in the environment of `command`, in place of the lock that this process has inherited.
    pub(super) fn export(&self, command: &mut Command) {
        command.env(KEY_VARIABLE, &self.key).env(TOKEN_VARIABLE, &self.token);
        command.env_remove(FENCE_VARIABLE).envs(self.fence.map(|fence| (FENCE_VARIABLE, fence.to_string())));
        let outer: Vec<String> = inherited().iter().filter(|lock| lock.token != self.token).map(Self::encode).collect();
        command.env_remove(OUTER_VARIABLE).envs((!outer.is_empty()).then(|| (OUTER_VARIABLE, outer.join(" "))));
    }

    fn encode(&self) -> String {
        let [key, token] = [&self.key, &self.token].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
        format!("{key},{token},{}", self.fence.map(|fence| fence.to_string()).unwrap_or_default())
    }

    fn decode(text: &str) -> Option<Self> {
        let mut fields = text.split(',').map(|field| percent_decode_str(field).decode_utf8_lossy().into_owned());
        Some(Self { key: fields.next()?, token: fields.next()?, fence: fields.next()?.parse().ok() })
    }
}

/// Returns the locks that this process runs under, innermost first. Unsetting the token hides all of them.
fn inherited() -> Vec<JobLock> {
    let (Ok(key), Ok(token)) = (env::var(KEY_VARIABLE), env::var(TOKEN_VARIABLE)) else { return Vec::new() };
    let fence = env::var(FENCE_VARIABLE).ok().and_then(|fence| fence.parse().ok());
    let outer = env::var(OUTER_VARIABLE).unwrap_or_default();
    [JobLock { key, token, fence }].into_iter().chain(outer.split(' ').filter_map(JobLock::decode)).collect()
}

/// Returns advice for a job that was refused a permit of a semaphore of which an outer job has one.
pub(super) fn permit_advice(key: &str) -> Option<&'static str> {
    let has_permit = |lock: &JobLock| lock.key == key && Token::new(&lock.token).is_ok_and(|it| it.is_permit());
    inherited().iter().any(has_permit).then_some("an outer `run` holds a permit: add --inherit-permit to run under it")
}

/// Returns the requested lock if an inherited token still holds it. The caller renews it too, so that its job is
/// protected even outside the outer job's process tree, but must not release it.
pub(super) async fn join(
    client: &mut LockClient,
    request: &Request<'_>,
    inherits_permit: bool,
) -> Result<Option<HeldLock<Link>>, Failure> {
    let Request { key, times, options, .. } = *request;
    // Parallel jobs under one permit would exceed the limit.
    if options.permits.is_some() && !inherits_permit {
        return Ok(None);
    }
    for JobLock { token, fence, .. } in inherited().into_iter().filter(|lock| lock.key == key) {
        // A semaphore and a lock of the same name are different locks.
        let Some(parsed) = Token::new(&token).ok().filter(|it| it.is_permit() == options.permits.is_some()) else {
            continue;
        };
        let sent_at = now();
        let deadline = sent_at.after(options.wait.unwrap_or_default());
        let lock = request.lock();
        let extend = protocol::Command::Extend { lock: &lock, token: &token, ttl: times.ttl, within: None };
        let reply = client.request(extend, RUN_STEP_TIMEOUT, deadline).await?;
        let Value::Int(millis @ 0..) = reply else { continue };
        let mismatch = |text: &str| Err(Failure::Invalid(format!("an outer `run` holds this lock {text}")));
        if parsed.is_shared() && !options.shared {
            return mismatch("with --shared, which cannot be upgraded: remove --shared there, or add it here");
        }
        if options.fence && fence.is_none() {
            return mismatch("without a fencing token: add --fence there");
        }
        let grant = Grant { token, fence, sent_at, validity: Duration::from_millis(millis.unsigned_abs()) };
        let mut held = HeldLock::new(client, lock, times, grant);
        held.confirm().await.map_err(|error| Failure::Unavailable(error.to_string()))?;
        return Ok(Some(held));
    }
    Ok(None)
}
