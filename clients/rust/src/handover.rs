//! A lock that changes hands: the text that `detach` returns, and the check with which `resume` begins.
//!
//! The text is what `redlock-proxy lock` prints: the token, and a line with the fencing token if there is one.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;

use crate::pool::{Pool, TIMEOUT};
use crate::protocol::{BALANCER_DELAY, Command, Grant, HeldLock, Moment};
use crate::{Error, Lock};

const NOT_HELD: &str = "this token does not hold the lock: it was released or has expired, or the token is wrong";

pub(crate) fn format(token: &str, fence: Option<u64>) -> String {
    fence.map_or_else(|| token.to_owned(), |fence| format!("{token}\n{fence}"))
}

/// Returns the token and the fencing token.
fn parse(text: &str) -> (&str, Option<u64>) {
    let text = text.trim_end();
    let fenced = text.rsplit_once('\n').and_then(|(token, fence)| Some((token.trim_end(), Some(fence.parse().ok()?))));
    fenced.unwrap_or((text, None))
}

/// Returns the owner, with which a token begins.
pub(crate) fn owner_in(token: &str) -> &str {
    token.rsplit_once(':').map_or("", |(owner, _)| owner)
}

/// Extends the lock that the token in `text` holds. A failure releases nothing.
pub(crate) async fn resume(pool: &Arc<Pool>, lock: &Lock, text: &str) -> Result<HeldLock<Arc<Pool>>, Error> {
    let (token, fence) = parse(text);
    let mut session = pool.session();
    let sent_at = Moment::now();
    // The remaining validity is unknown, and `WITHIN` could revive a lock that has ended.
    let command = Command::Extend { lock, token, ttl: lock.ttl, within: None };
    let validity = match session.request(command, TIMEOUT, sent_at.after(BALANCER_DELAY)).await? {
        Value::Int(millis @ 0..) => Duration::from_millis(millis.unsigned_abs()),
        Value::Nil => return Err(Error::Lost(NOT_HELD.to_owned())),
        _ => return Err(Error::Unavailable("unexpected reply to REXTEND".to_owned())),
    };

    let grant = Grant { token: token.to_owned(), sent_at, validity, fence };
    let mut held = HeldLock::new(&mut session, lock.clone(), lock.times(), grant);
    held.confirm().await.map_err(|error| Error::Unavailable(error.to_string()))?;
    Ok(held)
}
