//! Records: locks that store a fact in their owner, and that nobody renews.
//!
//! Only the holder of a job's lock writes that job's records. Every request takes over what its owner holds, so it is safe
//! to repeat.

use std::time::Duration;

use redlock_proxy_client::Lock;
use redlock_proxy_client::protocol::{Command, Moment, RequestError, Value};

use super::client::{Failure, LockClient};
use super::long_ttl::YOUNG_SET;
use crate::limits::{RUN_POLL_INTERVAL, RUN_STEP_TIMEOUT};

/// Only a request with `WAIT` counts the votes of slow primaries.
const WAIT: Duration = Duration::from_millis(1);
/// A shorter ttl could end before its grant.
const SHORTEST_TTL: Duration = Duration::from_millis(100);

/// Takes `lock` for `owner` until `end`, and returns the token, or `None` if another owner has it. Failures are retried
/// until `deadline`, except for the refusal of a young set.
pub(super) async fn write(
    client: &mut LockClient,
    lock: &Lock,
    owner: &str,
    end: Moment,
    deadline: Moment,
) -> Result<Option<String>, Failure> {
    client.proxies.stay();
    loop {
        let lock = &lock.clone().ttl(end.remaining().max(SHORTEST_TTL));
        let error = match client.send(Command::Lock { lock, owner, is_new: false, wait: WAIT }, RUN_STEP_TIMEOUT).await
        {
            Ok(Value::Nil) => return Ok(None),
            Ok(reply) => match reply.as_sequence() {
                Some([Value::BulkString(token), ..]) => return Ok(Some(String::from_utf8_lossy(token).into_owned())),
                _ => RequestError::Failed("unexpected reply to RLOCK".to_owned()),
            },
            Err(RequestError::Reply(text)) if text.starts_with(YOUNG_SET) => return Err(Failure::Unavailable(text)),
            Err(error) => error,
        };
        client.fail_over(&error, deadline.remaining().min(RUN_POLL_INTERVAL)).await?;
    }
}

/// Leaves `lock` free, if it is free or `owner` has it. Returns false if another owner has it.
///
/// The lock is taken for `ttl` meanwhile. So the answer is true of every record with at most that ttl: a set that may
/// have lost one fails the request.
pub(super) async fn clear(
    client: &mut LockClient,
    lock: &Lock,
    owner: &str,
    ttl: Duration,
    deadline: Moment,
) -> Result<bool, Failure> {
    let Some(token) = write(client, lock, owner, Moment::now().after(ttl), deadline).await? else { return Ok(false) };
    client.request(Command::Unlock { lock, token: &token }, RUN_STEP_TIMEOUT, deadline).await?;
    Ok(true)
}
