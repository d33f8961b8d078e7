//! The variables in which a job learns of its lock, and how a nested `run` uses them to join the lock of an outer
//! one, or of `lock`.
//!
//! A joined lock does not exclude the other jobs that have joined it, such as the parallel steps of `make -j`. So each of them also
//! takes a *turn*: an ordinary lock, whose name is that of the joined one, [`TURN_SUFFIX`] and the joined holder. So a turn that a
//! killed job leaves delays no later job. A step's own nested jobs join its turn too, and take the next.
//!
//! If the inherited token no longer holds the lock, the nested `run` requests the lock as usual. It exits with 64 if it
//! needs an exclusive lock and the outer one is shared, has `--fence` and the outer one has no fencing token, or if their
//! `--permits` differ.

use std::env;
use std::future::pending;
use std::mem;
use std::process::Command;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use redlock_core::lock::{Token, fingerprint};
use redlock_proxy_client::protocol::{
    Grant, HeldLock, Value, {self},
};
use tokio::time::sleep;

use super::acquire::{Request, take};
use super::client::{Failure, Link, LockClient, now};
use super::options::RequestArgs;
use super::renewal::KeptLock;
use crate::limits::{RUN_STEP_TIMEOUT, RUN_TURN_NOTICE, RUN_TURN_WAIT};
use crate::router::TURN_SUFFIX;

const KEY_VARIABLE: &str = "REDLOCK_KEY";
pub(super) const TOKEN_VARIABLE: &str = "REDLOCK_TOKEN";
const FENCE_VARIABLE: &str = "REDLOCK_FENCE";
/// The locks of the outer jobs, innermost first: `key,token,fence`, percent-encoded and separated by spaces.
const OUTER_VARIABLE: &str = "REDLOCK_OUTER_LOCKS";

/// The locks that a job runs under: the one that it has asked for, and then any turns.
pub(super) struct JobLocks(Vec<JobLock>);

impl JobLocks {
    pub(super) fn of(key: &str, kept: &KeptLock) -> Self {
        let mut key = key.to_owned();
        let describe = |held: &HeldLock<Link>| {
            let turn = turn_under(&key, held.token());
            JobLock { key: mem::replace(&mut key, turn), token: held.token().to_owned(), fence: held.fence() }
        };
        Self(kept.locks().map(describe).collect())
    }

    /// Describes these locks in the environment of `command`, ahead of those that this process has inherited.
    pub(super) fn export(&self, command: &mut Command) {
        let Some((lock, turns)) = self.0.split_first() else { return };
        command.env(KEY_VARIABLE, &lock.key).env(TOKEN_VARIABLE, &lock.token);
        command.env_remove(FENCE_VARIABLE).envs(lock.fence.map(|fence| (FENCE_VARIABLE, fence.to_string())));

        let mut others = inherited();
        others.retain(|other| self.0.iter().all(|own| own.token != other.token));
        let outer: Vec<String> = turns.iter().chain(&others).map(JobLock::encode).collect();
        command.env_remove(OUTER_VARIABLE).envs((!outer.is_empty()).then(|| (OUTER_VARIABLE, outer.join(" "))));
    }
}

/// A lock as the environment describes it.
struct JobLock {
    /// Empty if only the token is known, as after `lock`. It is then tried for every name.
    key: String,
    token: String,
    fence: Option<u64>,
}

impl JobLock {
    fn encode(&self) -> String {
        let [key, token] = [&self.key, &self.token].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
        format!("{key},{token},{}", self.fence.map_or_default(|fence| fence.to_string()))
    }

    fn decode(text: &str) -> Option<Self> {
        let mut fields = text.split(',').map(|field| percent_decode_str(field).decode_utf8_lossy().into_owned());
        Some(Self { key: fields.next()?, token: fields.next()?, fence: fields.next()?.parse().ok() })
    }
}

/// Returns the locks that this process runs under, innermost first. Unsetting the token hides all of them.
fn inherited() -> Vec<JobLock> {
    let given = env::var(TOKEN_VARIABLE).unwrap_or_default();
    let Some(token) = token_in(&given).map(str::to_owned) else { return Vec::new() };
    let key = env::var(KEY_VARIABLE).unwrap_or_default();
    let fence = given.lines().nth(1).map(str::to_owned).or_else(|| env::var(FENCE_VARIABLE).ok());
    let fence = fence.and_then(|fence| fence.trim().parse().ok());

    let outer = env::var(OUTER_VARIABLE).unwrap_or_default();
    [JobLock { key, token, fence }].into_iter().chain(outer.split(' ').filter_map(JobLock::decode)).collect()
}

/// Returns the token in `text`, which may be the whole output of `lock`, with its line ends and its fencing token.
pub(super) fn token_in(text: &str) -> Option<&str> {
    text.lines().next().map(str::trim_end).filter(|token| !token.is_empty())
}

/// Returns advice for a job that was refused a permit of a semaphore of which an outer job has one.
pub(super) fn permit_advice(key: &str) -> Option<&'static str> {
    let has_permit = |lock: &JobLock| lock.key == key && Token::new(&lock.token).is_ok_and(|it| it.is_permit());
    inherited().iter().any(has_permit).then_some("an outer `run` holds a permit: add --inherit-permit to run under it")
}

/// Returns the name of the turn that the jobs take which have joined the lock `key` with `token`.
fn turn_under(key: &str, token: &str) -> String {
    format!("{key}{TURN_SUFFIX}:{}", fingerprint(token.as_bytes()))
}

/// Adds the locks to `kept` that a job needs: those that it can join, and the first one that it cannot.
pub(super) async fn enter(
    client: &mut LockClient,
    request: &Request<'_>,
    inherits_permit: bool,
    kept: &mut KeptLock,
    notify: impl Fn(String),
) -> Result<(), Failure> {
    // The lock is the job's already, so it is skipped for a sibling only if the user has limited the wait.
    let wait = request.options.wait.or(Some(RUN_TURN_WAIT));
    let turn_options = RequestArgs { wait, fence: false, ..request.options.clone() };

    let mut key = request.key.to_owned();
    for depth in 0.. {
        let request = if depth == 0 { *request } else { Request { key: &key, options: &turn_options, ..*request } };
        let Some(joined) = kept.renew_during(join(client, &request, inherits_permit)).await? else {
            let taken = tokio::select! {
                taken = kept.renew_during(take(client, &request, &notify)) => taken?,
                never = explain_long_turn(&key, &notify), if depth > 0 => never,
            };
            kept.add_own(taken);
            break;
        };

        // Readers, and jobs that have asked to share a permit, do not exclude each other.
        let is_exclusive = Token::new(joined.token()).is_ok_and(|token| !token.is_shared() && !token.is_permit());
        key = turn_under(&key, joined.token());
        kept.add_joined(joined);
        if !is_exclusive {
            break;
        }
    }
    Ok(())
}

/// Two steps of a pipeline can wait for each other for ever, so a long wait is reported even without a terminal.
async fn explain_long_turn<T>(turn: &str, notify: impl Fn(String)) -> T {
    sleep(RUN_TURN_NOTICE).await;
    notify(format!(
        "waiting for {turn}, which another step of the outer job holds. Steps that must overlap, as in a pipeline, need --shared, \
         and steps must take their locks in the same order"
    ));
    pending().await
}

/// Returns the requested lock if an inherited token still holds it.
async fn join(
    client: &mut LockClient,
    request: &Request<'_>,
    inherits_permit: bool,
) -> Result<Option<HeldLock<Link>>, Failure> {
    let Request { key, times, options, .. } = *request;
    for JobLock { token, fence, .. } in inherited().into_iter().filter(|lock| lock.key == key || lock.key.is_empty()) {
        let Ok(parsed) = Token::new(&token) else { continue };
        let has_other_size = parsed.semaphore_size().is_some_and(|size| Some(size) != options.permits.map(usize::from));
        let is_same_kind = parsed.is_permit() == options.permits.is_some() && !has_other_size;
        // Parallel jobs under one permit would exceed the limit.
        if is_same_kind && parsed.is_permit() && !inherits_permit {
            continue;
        }

        let sent_at = now();
        let deadline = sent_at.after(options.wait.unwrap_or_default());
        let lock = request.lock();
        let extend = protocol::Command::Extend { lock: &lock, token: &token, ttl: times.ttl, within: None };
        let reply = client.request(extend, RUN_STEP_TIMEOUT, deadline).await?;
        let Value::Int(millis @ 0..) = reply else { continue };
        let mismatch = |text: &str| Err(Failure::Invalid(format!("an outer `run` or `lock` holds this lock {text}")));
        if !is_same_kind {
            return mismatch("as another kind or size: give both the same --permits, or use another name");
        }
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
