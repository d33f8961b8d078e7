//! Finds out who holds a lock, why, and until when.

use std::time::Duration;

use jiff::Timestamp;
use redlock_resp::Answer;
use tokio::time::sleep;

use super::client::{Failure, LockClient, current, now};
use crate::cli::args::shown_time;
use crate::cli::proxy::{Fields, duration};
use crate::limits::{RUN_CONNECT_TIMEOUT, RUN_STEP_TIMEOUT};

/// A lock that ends later is described by its end, and not by the time that is left.
const SOON: Duration = Duration::from_mins(2);
/// A lock that is changing hands has no visible majority for a moment.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Describes the holder of `key`, if that is known: the lock may have been released, or the user may lack the right.
pub(super) async fn find(client: &mut LockClient, key: &str) -> Option<String> {
    describe(&inspect(client, key).await?)
}

/// Like [`find`], but only if the holder states a reason other than `own`.
pub(super) async fn with_other_reason(client: &mut LockClient, key: &str, own: Option<&str>) -> Option<String> {
    let reply = inspect(client, key).await?;
    let reason = Fields::of(&reply).ok()?.bytes("reason")?;
    describe(&reply).filter(|_| own.is_none_or(|own| own.as_bytes() != reason))
}

async fn inspect(client: &mut LockClient, key: &str) -> Option<Answer> {
    let (proxy, connection) = current(client);
    connection.ask(proxy, &["RINSPECT", key], RUN_CONNECT_TIMEOUT).await.ok()
}

/// Returns the reply to `RINSPECT` if `key` is held, and `None` if it is free. Fails if the primaries do not show which.
pub(super) async fn read(client: &mut LockClient, key: &str) -> Result<Option<Answer>, Failure> {
    let deadline = now().after(RUN_CONNECT_TIMEOUT);
    loop {
        let (proxy, connection) = current(client);
        let reply = match connection.ask(proxy, &["RINSPECT", key], RUN_STEP_TIMEOUT).await {
            Ok(reply) => reply,
            Err(error) => {
                client.fail_over(&error, Duration::ZERO).await?;
                continue;
            }
        };

        let fields = Fields::of(&reply).map_err(|error| Failure::Unavailable(error.to_string()))?;
        let obstacle = match fields.text("state").as_str() {
            "held" => return Ok(Some(reply)),
            _ if fields.number("incomplete").is_some() => "the primaries may have lost data",
            "free" => return Ok(None),
            "contested" => "only some primaries have it",
            _ => "no majority of primaries votes",
        };
        if deadline.has_passed() {
            let text = format!("cannot tell whether {key} is held: {obstacle}; see `redlock-proxy primaries`");
            return Err(Failure::Unavailable(text));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Describes the holder in a reply to `RINSPECT`, such as `web-1/3f2a… (release freeze; expires in 29.7 s)`.
pub(super) fn describe(reply: &Answer) -> Option<String> {
    let fields = Fields::of(reply).ok()?;
    let text = |name| fields.bytes(name).map(|_| fields.text(name));

    let name = text("owner").or_else(|| Some(format!("holder {}", text("holder")?)))?;
    let details = [
        text("reason"),
        fields.number("holders").filter(|holders| *holders > 1).map(|holders| format!("one of {holders}")),
        text("session").map(|client| format!("client {client}")),
        Some(fields.number("ttl").map_or("never expires".to_owned(), expiry)),
    ];
    Some(format!("{name} ({})", details.into_iter().flatten().collect::<Vec<_>>().join("; ")))
}

fn expiry(ttl_ms: u64) -> String {
    let ttl = Duration::from_millis(ttl_ms);
    match Timestamp::now().checked_add(ttl) {
        Ok(end) if ttl >= SOON => format!("until {}", shown_time(end)),
        _ => format!("expires in {}", duration(ttl_ms)),
    }
}
