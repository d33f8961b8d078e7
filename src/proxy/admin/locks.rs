//! `/locks?FILTER`: the held locks as JSON, for the status page. It is not a stable interface, and contains no token.
//!
//! It is apart from `/state` because it queries the primaries, and the rest of the page must not wait for them.
//!
//! Each request lists up to 200 holders, and examines up to 100,000 keys for up to 2 s. It reads the locks with waiters
//! first. To find any other lock among many, type its whole name into the filter.

use std::sync::Arc;

use percent_encoding::percent_decode_str;
use redlock_core::lock::{LockMode, fingerprint};
use serde_json::{Value, json};

use super::state::millis;
use crate::command::{HeldLock, owner_and_reason, shown_name};
use crate::router::Patterns;
use crate::session::{Overview, Service, overview};

pub(super) async fn locks(service: &Arc<Service>, query: Option<&str>, visible: &Patterns) -> Value {
    if !service.coordinator.has_primaries() {
        return json!({ "locks": [] });
    }

    let filter: Vec<u8> = percent_decode_str(query.unwrap_or_default()).collect();
    match overview(&filter, visible, service).await {
        Ok(Overview { mut locks, is_partial }) => {
            locks.sort_unstable_by(|one, other| (&one.resource, &one.token).cmp(&(&other.resource, &other.token)));
            json!({
                "locks": locks.iter().map(lock).collect::<Value>(),
                "is_partial": is_partial,
                "follows_loss": locks.iter().any(|lock| lock.is_incomplete),
            })
        }
        Err(error) => json!({ "locks": [], "error": error }),
    }
}

fn lock(lock: &HeldLock) -> Value {
    let name = |name: &String| shown_name(name.as_bytes());
    let details = lock.details.as_ref();
    let (owner, reason) = owner_and_reason(&lock.token);
    json!({
        "key": shown_name(lock.resource.as_bytes()),
        "kind": match lock.mode {
            LockMode::Exclusive => None,
            LockMode::Shared => Some("shared"),
            LockMode::Permit => Some("permit"),
        },
        "owner": owner.map(shown_name),
        "reason": reason,
        "fingerprint": fingerprint(&lock.token),
        "client": details.and_then(|it| it.client.as_ref()),
        "age_ms": details.and_then(|it| it.age).map(millis),
        "left_ms": lock.remaining.map(millis),
        "waiters": details.map(|it| it.all_waiters),
        "first_waiters": details.map(|it| it.first_waiters.iter().map(name).collect::<Value>()),
    })
}
