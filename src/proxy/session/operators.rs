//! Operator commands that arrive over a client connection: RPRIMARIES APPLY and BEGIN change the members, RBREAK breaks
//! another client's lock, and RLOCKS lists the held locks.
//!
//! Each function takes the client's `user`, which is `None` if no `users` are configured. The session has already
//! checked that this user may run the command.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Service;
use crate::command::{ApplyPrimaries, GrantDetails, HeldLock, MembersChange, Rbreak, Rlocks, glob};
use crate::config::User;
use crate::coordinator::{ClientPresence, Coordinator, LockHolder, NoQuorum, Released};
use crate::limits::{CONCURRENT_INSPECTIONS, LISTED_LOCKS_BYTES};
use crate::lock::Resource;
use crate::primary::health::Obstacle;
use crate::primary::{Applied, NoVoteReason, PrimarySnapshot};
use crate::protocol::Reply;
use crate::telemetry::text;

const NO_PRIMARIES: &str = "ERR this proxy has no primaries of its own";

/// Runs RPRIMARIES APPLY or BEGIN, and logs any change. If there is a user, steps that change nothing are logged too.
pub(super) async fn apply_primaries(command: &ApplyPrimaries, user: Option<&User>, service: &Service) -> Reply {
    let Some(primaries) = &service.applicable else {
        return Reply::Error(NO_PRIMARIES.into());
    };
    let (verb, applied) = match &*command.order {
        MembersChange::Apply { without } => ("APPLY", Box::pin(primaries.apply(without)).await),
        MembersChange::Begin { confirmation } => ("BEGIN", primaries.begin(confirmation.as_deref())),
        MembersChange::BeginNow { confirmation } => {
            ("BEGIN NOW", Box::pin(primaries.begin_now(confirmation.as_deref())).await)
        }
    };
    let client = &command.client;
    let sentence = applied.to_string();
    let user = user.map(|user| &*user.name);
    if matches!(applied, Applied::Changed { .. } | Applied::Raising(_) | Applied::Begun(..) | Applied::BegunNow) {
        tracing::warn!(user, client, "RPRIMARIES {verb}: {sentence}");
    } else if user.is_some() {
        tracing::info!(user, client, state = applied.state(), "RPRIMARIES {verb}");
    }
    ApplyPrimaries::applied(applied.state(), sentence, applied.confirmation())
}

/// Runs RPRIMARIES CHECK.
pub(super) async fn check_primaries(service: &Service) -> Reply {
    let Some(primaries) = &service.applicable else { return Reply::Error(NO_PRIMARIES.into()) };
    let pair =
        |Obstacle { cause, text }| Reply::Array(vec![Reply::Bulk(cause.name().into()), Reply::Bulk(text.into())]);
    Reply::Array(Box::pin(service.coordinator.check_restart(primaries)).await.into_iter().map(pair).collect())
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

/// The held locks that an RLOCKS command has found so far, and the remaining budget for its reply.
struct Listing<'a> {
    service: &'a Arc<Service>,
    client: &'a ClientPresence,
    user: Option<&'a User>,
    locks: Vec<HeldLock>,
    names: HashSet<Bytes>,
    /// Number of locks that may still be added to the `RLOCKS` reply. The field `bytes` has the corresponding budget
    /// for their total size.
    remaining_count: usize,
    bytes: usize,
}

/// Why an RLOCKS command could not finish listing the held locks.
enum ListError {
    /// Scanning a primary's keys for the names of locks failed, for this reason.
    Names(NoVoteReason),
    /// The query for a lock's holders was refused by the proxy's admission control, because the primaries are
    /// overloaded.
    Holders(NoQuorum),
}

impl From<NoVoteReason> for ListError {
    fn from(reason: NoVoteReason) -> Self {
        Self::Names(reason)
    }
}

/// Runs RLOCKS: lists the matching locks that are held through any proxy and that `user` may inspect, or as many as fit
/// in one reply.
///
/// A lock held by a quorum has a record on at least one of any N - quorum + 1 primaries. So that many primaries are
/// scanned in batches, and each name is inspected as RINSPECT would. Memory is bounded by the size of the listing, not
/// by the number of locks.
pub(super) async fn list(
    command: Rlocks,
    user: Option<&User>,
    service: &Arc<Service>,
    client: &ClientPresence,
) -> Reply {
    // One listing at a time, because each opens connections to the primaries.
    let Ok(_turn) = service.listing.acquire().await else { return Reply::NullArray };
    let snapshot = (service.server_view(service.clock.now()).primaries)();
    let is_incomplete = snapshot.wait.is_some();
    let is_readable = |primary: &PrimarySnapshot| primary.is_readable || (is_incomplete && primary.is_in_grace);
    let no_quorum = || Reply::Error(format!("NOQUORUM {}", snapshot.without_quorum()).into());
    if snapshot.primaries.iter().filter(|primary| is_readable(primary)).count() < snapshot.quorum.needed() {
        return no_quorum();
    }
    let bytes = LISTED_LOCKS_BYTES.min(service.limits.output_buffer_bytes / 2);
    let mut listing = Listing {
        service,
        client,
        user,
        locks: Vec::new(),
        names: HashSet::new(),
        remaining_count: command.count,
        bytes,
    };
    let mut missing = snapshot.quorum.total() - snapshot.quorum.needed() + 1;
    let mut failure = None;
    let voting = snapshot.primaries.iter().enumerate().filter(|(_, primary)| is_readable(primary));
    for (index, primary) in voting {
        if missing == 0 || listing.is_full() {
            break;
        }
        match listing.read(index, &command).await {
            Ok(()) => missing -= 1,
            Err(ListError::Names(reason)) => failure = Some(format!("{} {reason}", primary.address)),
            Err(ListError::Holders(reason)) => return Reply::Error(reason.into_text().into()),
        }
    }
    match failure {
        Some(failure) if missing > 0 && !listing.is_full() => {
            Reply::Error(format!("NOQUORUM the names of locks could not be read: {failure}").into())
        }
        // An empty list could not be marked, and would say that no lock is held.
        _ if is_incomplete && listing.locks.is_empty() => no_quorum(),
        _ => Rlocks::found(listing.locks),
    }
}

impl Listing<'_> {
    fn is_full(&self) -> bool {
        self.remaining_count == 0 || self.bytes == 0
    }

    /// Scans the primary at `index` for locks that `command` asks for, and adds them to the reply that is being
    /// built. The permits of a semaphore are found too, since their keys end in the semaphore's name.
    async fn read(&mut self, index: usize, command: &Rlocks) -> Result<(), ListError> {
        let user = self.user;
        let pattern = &*command.pattern;
        let is_wanted = |name: &Resource| {
            let name = name.lock_name();
            glob::matches_key(pattern, name) && user.is_none_or(|user| user.rights.inspect.matches(name))
        };
        let primaries = self.service.applicable.as_ref().ok_or(NoVoteReason::NotConnected)?;
        let mut keys = primaries.scan(index, &[b"*", pattern].concat()).await?;
        while !self.is_full()
            && let Some(names) = keys.next().await?
        {
            let longest = self.service.limits.key_bytes;
            let unseen = names.into_iter().filter(|name| !self.names.contains(name));
            let resources: Vec<_> =
                unseen.filter_map(|name| Resource::of_record(name, longest).ok()).filter(&is_wanted).collect();
            let service = self.service;
            let client = self.client;
            let reads = stream::iter(resources).map(|name| read_holders(service, client, command, name));
            let mut found = reads.buffer_unordered(CONCURRENT_INSPECTIONS);
            while !self.is_full()
                && let Some((name, locks)) = found.try_next().await.map_err(ListError::Holders)?
            {
                // A scan may return the same key twice.
                if locks.is_empty() || !self.names.insert(Bytes::copy_from_slice(name.as_bytes())) {
                    continue;
                }
                for lock in locks.into_iter().take(self.remaining_count) {
                    self.remaining_count -= 1;
                    self.bytes = self.bytes.saturating_sub(lock.reply_bytes());
                    self.locks.push(lock);
                }
            }
        }
        Ok(())
    }
}

/// Reads the holders of the lock `name` from a quorum of primaries. Returns `name` and one `RLOCKS` entry for each
/// holder. Fails if the primaries are overloaded.
async fn read_holders(
    service: &Arc<Service>,
    client: &ClientPresence,
    command: &Rlocks,
    name: Resource,
) -> Result<(Resource, Vec<HeldLock>), NoQuorum> {
    service.coordinator.admit_listing(client, &name).await?;
    let found = service.coordinator.known_holders_of(&name).await;
    let Some(mode) = found.mode else { return Ok((name, Vec::new())) };
    let lock = name.client_name().into_owned();
    let waiters = service.coordinator.waiters(&lock);
    let all_waiters = command.has_details.then(|| service.coordinator.all_waiters(&lock));
    let held = |LockHolder { resource, token, remaining, client }| {
        let session = service.client_name(client);
        let details = command.has_details.then(|| {
            let known = service.coordinator.known_grant(&resource, &token);
            let age = known.as_ref().map(|known| service.clock.now().since(known.granted_at));
            GrantDetails { age, client: session.clone().or_else(|| Some(known?.client?.to_string())) }
        });
        HeldLock {
            resource: lock.clone(),
            mode,
            remaining,
            token,
            session,
            waiters,
            all_waiters,
            is_incomplete: found.is_incomplete,
            details,
        }
    };
    let locks = found.holders.into_iter().filter(|holder| command.wants(&holder.token)).map(held).collect();
    Ok((name, locks))
}
