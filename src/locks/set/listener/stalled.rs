//! Disconnects the subscriptions of frozen proxies from a Dragonfly primary.
//!
//! Redis and Valkey drop a subscriber that does not read. By default, Dragonfly buffers its messages, and at its limit
//! blocks `PUBLISH`, and with it the links of all proxies. A proxy that wakes up subscribes again.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::limits::REFILL_REPLY_BYTES;
use crate::lock::SafetyBounds;
use crate::primary::NoVoteReason;
use crate::primary::link::Settings;
use crate::primary::link::wire::Wire;
use crate::primary::reason::unexpected;
use crate::primary::status::Status;
use crate::protocol::Answer;

const LOG_TARGET: &str = "redlock_proxy::primary::listener";

/// The name of a proxy's subscription in `CLIENT LIST`. No other connection is ever closed.
pub(super) const SUBSCRIBER_NAME: &str = "redlock-notices";

/// The volume of notices between two checks. A frozen proxy's backlog grows by what this proxy receives, so an idle set
/// needs no checks.
const CHECK_BYTES: usize = 256 * 1024;

/// How long the server's write to a subscriber must have been blocked.
const STALL_SECONDS: u64 = 2;

/// Lets a stall that began with the latest notices reach `STALL_SECONDS`, and limits the rate of checks.
const CHECK_DELAY: Duration = Duration::from_secs(STALL_SECONDS + 1);

#[derive(Default)]
pub(super) struct StalledSubscribers {
    unchecked_bytes: AtomicUsize,
    check_due: Notify,
}

impl StalledSubscribers {
    pub(super) fn count_notice(&self, bytes: usize) {
        if self.unchecked_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= CHECK_BYTES {
            self.unchecked_bytes.store(0, Ordering::Relaxed);
            self.check_due.notify_one();
        }
    }

    /// Runs the checks, forever.
    pub(super) async fn watch(&self, settings: &Settings, link: &Status) {
        let limit = settings.connect_timeout + SafetyBounds::ROUND;
        loop {
            self.check_due.notified().await;
            sleep(CHECK_DELAY).await;
            if !link.server().is_some_and(|server| server.starts_with("dragonfly")) {
                continue;
            }

            let checked = timeout(limit, disconnect_stalled(settings)).await;
            if let Err(reason) = checked.unwrap_or(Err(NoVoteReason::TimedOut(limit))) {
                tracing::debug!(target: LOG_TARGET, primary = %settings.locator, %reason, "cannot check the subscribers");
            }
        }
    }
}

/// Uses a new connection, since the links may already be blocked.
async fn disconnect_stalled(settings: &Settings) -> Result<(), NoVoteReason> {
    let mut wire = Wire::connect(settings).await?;
    wire.limit_answers(REFILL_REPLY_BYTES);
    let Answer::Bulk(list) = wire.demand(&[b"CLIENT", b"LIST"]).await? else { return Err(unexpected()) };

    for client in String::from_utf8_lossy(&list).lines() {
        let Some(id) = field(client, "id").filter(|_| is_stalled_subscriber(client)) else { continue };
        if let Answer::Integer(1) = wire.demand(&[b"CLIENT", b"KILL", b"ID", id.as_bytes()]).await? {
            let proxy = field(client, "addr");
            tracing::warn!(target: LOG_TARGET, primary = %settings.locator, proxy, "unsubscribed a proxy that does not read its notices");
        }
    }
    Ok(())
}

fn is_stalled_subscriber(client: &str) -> bool {
    let blocked_seconds = field(client, "send-wait-time").and_then(|seconds| seconds.parse().ok()).unwrap_or(0_u64);
    field(client, "name") == Some(SUBSCRIBER_NAME) && blocked_seconds >= STALL_SECONDS
}

/// Returns a field of a line of `CLIENT LIST`.
fn field<'a>(client: &'a str, name: &str) -> Option<&'a str> {
    client.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}
