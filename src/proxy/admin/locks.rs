//! `/locks?FILTER`: the held locks as JSON, for the status page. It is not a stable interface, and contains no token.
//!
//! It is apart from `/state` because it queries the primaries, and the rest of the page must not wait for them.
//!
//! Each request lists up to 200 holders, and searches for up to 20 s. It reads the locks with waiters first. To find any
//! other lock among many, type its whole name into the filter.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use redlock_core::lock::{LockMode, Resource};
use redlock_locks::coordinator::hold_id;
use serde_json::{Value, json};

use super::state::millis;
use crate::command::{HeldLock, name_of_shown, owner_and_reason, shell_argument, shown_name};
use crate::router::Patterns;
use crate::session::{Overview, Service, overview};

pub(super) async fn locks(service: &Arc<Service>, query: Option<&str>, visible: &Patterns) -> Value {
    if !service.coordinator.has_primaries() {
        return json!({ "locks": [] });
    }

    let filter: Vec<u8> = percent_decode_str(query.unwrap_or_default()).collect();
    match overview(&name_of_shown(&filter), visible, service).await {
        Ok(Overview { locks: mut holders, is_partial, total, holders: counts }) => {
            holders.sort_unstable_by(|one, other| (&one.resource, &one.token).cmp(&(&other.resource, &other.token)));
            let mut locks: Vec<_> = holders.chunk_by(|one, other| one.resource == other.resource).collect();
            locks.sort_by_key(|holders| Reverse(holders[0].details.as_ref().map(|it| it.all_waiters)));
            json!({
                "locks": locks.into_iter().map(|holders| lock(holders, &counts)).collect::<Value>(),
                "is_partial": is_partial,
                "total": total.names,
                "is_total_final": total.is_final,
                "follows_loss": holders.iter().any(|holder| holder.is_incomplete),
            })
        }
        Err(error) => json!({ "locks": [], "error": error }),
    }
}

/// Describes a lock, given its holders, of which there is at least one.
fn lock(holders: &[HeldLock], counts: &HashMap<Resource, usize>) -> Value {
    let HeldLock { resource, mode, details, .. } = &holders[0];
    let name = |name: &String| shown_name(name.as_bytes());
    json!({
        "key": shown_name(resource.as_bytes()),
        "argument": shell_argument(resource.as_bytes()),
        "kind": match mode {
            LockMode::Exclusive => None,
            LockMode::Shared => Some("shared"),
            LockMode::Permit => Some("permit"),
        },
        "all_holders": counts.get(resource),
        "holders": holders.iter().map(holder).collect::<Value>(),
        "waiters": details.as_ref().map(|it| it.all_waiters),
        "first_waiters": details.as_ref().map(|it| it.first_waiters.iter().map(name).collect::<Value>()),
    })
}

fn holder(holder: &HeldLock) -> Value {
    let details = holder.details.as_ref();
    let (owner, reason) = owner_and_reason(&holder.token);
    json!({
        "owner": owner.map(shown_name),
        "reason": reason,
        "fingerprint": hold_id(&holder.token),
        "client": details.and_then(|it| it.client.as_ref()),
        "age_ms": details.and_then(|it| it.age).map(millis),
        "left_ms": holder.remaining.map(millis),
    })
}
