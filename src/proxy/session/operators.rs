//! Operator commands that arrive over a client connection: RPRIMARIES APPLY and BEGIN change the members, RPRIMARIES CHECK
//! judges a restart, and RBREAK breaks another client's lock. RINSPECT describes a lock, and `listing` serves RLOCKS.
//!
//! Each function takes the client's `user`, which is `None` if no `users` are configured. The session has already
//! checked that this user may run the command.

mod details;
pub(crate) mod listing;
mod objections;

use std::borrow::Cow;
use std::sync::Arc;

use redlock_core::members::Waiver;
use redlock_locks::coordinator::{ClientPresence, Coordinator, Released};
use redlock_locks::set::Applied;
use redlock_locks::set::health::{Cause, Obstacle};
use redlock_resp::Reply;

pub(super) use self::details::Details;
pub(super) use self::objections::Objections;
use super::Service;
use crate::command::{ApplyPrimaries, FoundLock, HeldLock, MembersChange, Rbreak, Rinspect};
use crate::config::User;
use crate::limits::PLAN_LISTED_LOCKS;
use crate::telemetry::text;

const NO_PRIMARIES: &str = "ERR this proxy has no primaries of its own";
const UNFINISHED_SEARCH: &str =
    ". The search for locks timed out or failed, so some may still be held; see `redlock-proxy locks`";

/// Runs RINSPECT.
pub(super) async fn inspect(
    Rinspect { resource }: Rinspect,
    service: &Service,
    presence: &Arc<ClientPresence>,
) -> Reply {
    let coordinator = &service.coordinator;
    if let Err(reason) = coordinator.admit_read(presence, &resource).await {
        return Reply::Error(reason.into_text().into());
    }

    let waiters = coordinator.waiters(&resource);
    let all_waiters = coordinator.all_waiters(&resource);
    let found = Arc::clone(coordinator).inspect(resource, presence).await;

    let primaries = found.addresses.iter().map(|(node, address)| (*node, address.as_str()));
    let holder = found.holders.first();
    let lock = FoundLock {
        state: found.state,
        mode: found.mode,
        holders: found.count,
        holder: holder.map(|holder| (&*holder.token, holder.remaining)),
        session: holder.and_then(|holder| service.client_name(holder.client)),
        waiters,
        all_waiters,
        inspect: &found.inspect,
        is_incomplete: found.is_incomplete,
    };
    Rinspect::found(lock, primaries)
}

/// Runs RPRIMARIES APPLY or BEGIN, and logs any change. If there is a user, steps that change nothing are logged too.
pub(super) async fn apply_primaries(
    command: &ApplyPrimaries,
    user: Option<&User>,
    service: &Arc<Service>,
    presence: &ClientPresence,
) -> Reply {
    let Some(primaries) = &service.applicable else {
        return Reply::Error(NO_PRIMARIES.into());
    };
    let (verb, applied) = match &*command.order {
        MembersChange::Apply { without } => ("APPLY", Box::pin(primaries.apply(without)).await),
        MembersChange::Lower => ("LOWER", Box::pin(primaries.lower_max_ttl()).await),
        MembersChange::Begin { confirmation } => ("BEGIN", primaries.begin(confirmation.as_deref())),
        MembersChange::BeginNow { confirmation } => {
            ("BEGIN NOW", Box::pin(primaries.begin_now(confirmation.as_deref())).await)
        }
    };

    let mut sentence = applied.to_string();
    // While a quorum votes, the locks that can be listed are not at risk.
    if matches!(applied, Applied::Planned(..) | Applied::PlannedNow(Waiver { is_for_long_locks: false, .. }, _)) {
        match Box::pin(listing::sample(PLAN_LISTED_LOCKS, user, service, presence)).await {
            Some(locks) => sentence += &name_locks(&locks),
            None => sentence += UNFINISHED_SEARCH,
        }
    }

    let client = &command.client;
    let user = user.map(|user| &*user.name);
    if matches!(
        applied,
        Applied::Changed { .. } | Applied::Raising(_) | Applied::Lowering(_) | Applied::Begun(..) | Applied::BegunNow
    ) {
        tracing::warn!(user, client, "RPRIMARIES {verb}: {sentence}");
    } else if user.is_some() {
        tracing::info!(user, client, state = applied.state(), "RPRIMARIES {verb}");
    }
    ApplyPrimaries::applied(applied.state(), sentence, applied.confirmation())
}

/// Returns the end of a plan, which shows what the operator would put at risk.
fn name_locks(locks: &[HeldLock]) -> String {
    if locks.is_empty() {
        return String::new();
    }

    let mut names: Vec<String> = locks
        .iter()
        .map(|lock| crate::command::printable(lock.resource.as_bytes(), crate::limits::REASON_BYTES))
        .collect();
    names.sort_unstable();
    names.dedup();
    format!(". These locks may still be held (the list is incomplete; see `redlock-proxy locks`): {}", names.join(", "))
}

/// Runs RPRIMARIES CHECK.
pub(super) async fn check_primaries(service: &Service) -> Reply {
    let Some(primaries) = &service.applicable else { return Reply::Error(NO_PRIMARIES.into()) };
    let (mut obstacles, objection, ()) = tokio::join!(
        Box::pin(service.coordinator.check_restart(primaries)),
        service.objections.collect(),
        Box::pin(primaries.check_replicas()),
    );
    // The others would only repeat that.
    if obstacles.iter().all(|obstacle| obstacle.cause != Cause::FewVotes) {
        obstacles.extend(objection);
    }

    let pair =
        |Obstacle { cause, text }| Reply::Array(vec![Reply::Bulk(cause.name().into()), Reply::Bulk(text.into())]);
    Reply::Array(obstacles.into_iter().map(pair).collect())
}

/// Runs RBREAK, which ends another client's lock, and logs the outcome.
pub(super) async fn break_lock(
    command: Rbreak,
    user: Option<&User>,
    coordinator: Arc<Coordinator>,
    presence: &ClientPresence,
) -> Reply {
    let resource = command.resource.clone();
    let broken = coordinator.break_lock(resource, |token| command.is_holder(token), presence).await;
    let (outcome, reply) = match broken {
        Released::Released => ("broken", Rbreak::broken()),
        Released::NotHeld => ("not broken: this holder does not hold it", Rbreak::not_held()),
        Released::NoQuorum(reason) => {
            ("not known to be broken: no quorum", Reply::Error(Cow::Owned(reason.into_text())))
        }
    };
    let key = text(command.resource.as_bytes());
    let client = command.client;
    let user = user.map(|user| &*user.name);
    tracing::warn!(key, holder = command.holder, user, client, outcome, "RBREAK");
    reply
}
