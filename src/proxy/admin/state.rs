//! `/state`: the JSON that the status page displays. It is not a stable interface.
//!
//! Its size is bounded whatever clients do, and building it sends nothing to the primaries.

use std::time::Duration;

use redlock_core::lock::Moment;
use redlock_locks::primary::{LastError, NoVoteReason, PrimaryState};
use redlock_locks::set::refill::RefillStatus;
use redlock_locks::set::{DiskTrust, PrimarySnapshot};
use redlock_metrics::counters::Counters;
use serde_json::{Value, json};

use super::history::History;
use crate::local::figures::upstream_state;
use crate::router::ProxyPassword;
use crate::session::Service;

/// Builds the JSON for `/state`. `why_not_ready` is the reason that `/ready` gives, if it fails.
pub(super) fn state(service: &Service, history: &History, why_not_ready: Option<&str>) -> Value {
    let view = service.server_view(service.clock.now());
    let snapshot = (view.primaries)();
    let obstacles: Value =
        snapshot.obstacles.iter().map(|it| json!({ "text": it.text, "is_latent": it.cause.is_latent() })).collect();
    let ending: Value = service
        .certificates
        .ending()
        .map(|it| json!({ "text": it.to_string(), "has_ended": it.period.has_ended() }))
        .collect();
    let percentiles = view.latency.percentiles(view.now);
    let counters: serde_json::Map<String, Value> = Counters::TABLE
        .iter()
        .map(|metric| (metric.name.to_owned(), Value::from(metric.value(view.counters))))
        .collect();
    json!({
        "name": &*service.name,
        "via": &*service.via,
        "has_password": service.current_users().proxy_password() != ProxyPassword::NotRequired,
        "version": env!("CARGO_PKG_VERSION"),
        "uptime_s": view.now.since(view.started).as_secs(),
        "upstream": upstream(service, history, view.now),
        "why_not_ready": why_not_ready,
        "draining": service.drain.has_begun(),
        "obstacles": obstacles,
        "ending": ending,
        "pause_s": snapshot.pause.map(|pause| pause.as_secs() + 1),
        "max_ttl_note": snapshot.max_ttl_excess.map(|excess| excess.to_string()),
        "youth_note": snapshot.youth.map(|youth| youth.to_string()),
        "voting": snapshot.voting,
        "quorum": snapshot.needed(),
        "primaries": snapshot.primaries.iter().map(|one| primary(one, history, view.now)).collect::<Value>(),
        "clients": view.clients.count(),
        "latency_us": { "p50": percentiles.p50, "p99": percentiles.p99, "p999": percentiles.p999 },
        "counters": counters,
        "samples": history.samples(),
        "events": history.events(view.now),
    })
}

/// Returns the upstream's state, address and last error, or null if the proxy serves only locks.
fn upstream(service: &Service, history: &History, now: Moment) -> Value {
    let Some(upstreams) = &service.upstreams else { return Value::Null };
    let Some(status) = upstreams.status() else { return json!({ "state": "connecting" }) };
    json!({
        "state": upstream_state(status.state),
        "address": status.address,
        "error": status.error,
        "problem": status.cause,
        "since_s": history.upstream_age(status.state, now).as_secs(),
    })
}

fn primary(primary: &PrimarySnapshot, history: &History, now: Moment) -> Value {
    let (progress, not_refilled) = match &primary.refill {
        Some(RefillStatus::Running(progress)) => (Some(progress), None),
        Some(RefillStatus::Blocked(error)) => (None, Some(error.to_string())),
        None => (None, None),
    };
    // A refill ends the quarantine early, so its estimate replaces the remaining quarantine.
    let votes_in = progress.map_or(primary.quarantine, |progress| progress.left);
    json!({
        "address": primary.address,
        "current_address": primary.current_address,
        "slot": primary.slot,
        "shard": primary.slot_owner.as_ref().map(|owner| owner.shard),
        "node": primary.slot_owner.as_ref().map(|owner| &owner.node),
        "state": primary.state.to_string(),
        "since_s": now.since(primary.since).as_secs(),
        "server": primary.server,
        "votes_in_ms": millis(votes_in),
        "refill": progress.map(|done| json!({ "copied": done.copied, "locks": done.locks, "disputed": done.disputed })),
        "not_refilled": not_refilled,
        "disk": primary.disk.as_ref().map(|disk| json!({ "is_trusted": matches!(disk, DiskTrust::Trusted(_)), "text": disk.to_string() })),
        "problem": primary.last_error.as_ref().map(LastError::cause).filter(|_| primary.state != PrimaryState::Up),
        "is_stopped": primary.last_error == Some(LastError::NoVote(NoVoteReason::ConnectionRefused)),
        "rtt_us": u64::try_from(primary.round_trip.as_micros()).unwrap_or(u64::MAX),
        "queue": primary.queue,
        "missed_ms_ago": history.since_last_miss(&primary.address, now).map(millis),
    })
}

/// Converts a duration to whole milliseconds.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
