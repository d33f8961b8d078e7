//! Lists the held locks: for RLOCKS, the status page, and the plan of RPRIMARIES BEGIN.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use redlock_core::lock::Resource;
use redlock_locks::coordinator::{ClientPresence, LockHolder, NoQuorum, grant_id};
use redlock_locks::primary::{NoVoteReason, PrimaryState};
use redlock_locks::set::{PrimarySnapshot, escaped};
use redlock_resp::Reply;
use tokio::time::timeout;

use crate::command::{GrantDetails, HeldLock, Rlocks, glob};
use crate::config::User;
use crate::limits::{
    CONCURRENT_INSPECTIONS, LISTED_LOCKS_BYTES, PERMITS_PER_READ, PLAN_LISTING_TIME, SHOWN_INSPECTIONS, SHOWN_LOCKS,
    SHOWN_QUEUES, SHOWN_SCANS, SHOWN_SEARCH_TIME,
};
use crate::router::Patterns;
use crate::session::Service;

/// The held locks that an RLOCKS command has found so far, and the remaining budget for its reply.
struct Listing<'a> {
    service: &'a Arc<Service>,
    client: &'a ClientPresence,
    /// The locks that the client may see; `None` for all.
    visible: Option<&'a Patterns>,
    locks: Vec<HeldLock>,
    names: HashSet<Bytes>,
    /// Number of locks that may still be added to the `RLOCKS` reply. The field `bytes` has the corresponding budget
    /// for their total size.
    remaining_count: usize,
    bytes: usize,
    /// How many more `SCAN`s may be sent, and how many more names inspected.
    scans: usize,
    inspections: usize,
    /// Whether the scans have ended, and have left out no primary that could reveal another lock.
    is_finished: bool,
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
pub(in crate::session) async fn list(
    command: Rlocks,
    user: Option<&User>,
    service: &Arc<Service>,
    client: &ClientPresence,
) -> Reply {
    let mut listing = Listing::new(command.count, user, service, client);
    match listing.fill(&command).await {
        Ok(()) => {
            service.details.complete(&mut listing.locks).await;
            Rlocks::found(listing.locks)
        }
        Err(error) => Reply::Error(error.into()),
    }
}

/// The locks for the status page.
pub(crate) struct Overview {
    pub(crate) locks: Vec<HeldLock>,
    /// Whether the search has ended before it had seen all locks.
    pub(crate) is_partial: bool,
}

/// Lists the `visible` locks whose names contain `filter`, with a bounded amount of work. The lock of exactly that name, and those
/// with the most waiters, are read first, so they are listed however many keys the primaries have.
pub(crate) async fn overview(filter: &[u8], visible: &Patterns, service: &Arc<Service>) -> Result<Overview, String> {
    let pattern = [b"*", &escaped(filter)[..], b"*"].concat().into();
    let command = Rlocks { pattern, count: SHOWN_LOCKS, owner: None, has_details: true };
    let client = ClientPresence::default();
    let mut listing = Listing {
        visible: Some(visible),
        scans: SHOWN_SCANS,
        inspections: SHOWN_INSPECTIONS,
        ..Listing::new(SHOWN_LOCKS, None, service, &client)
    };

    let named = Resource::new(filter, service.limits.key_bytes).ok().filter(|_| !filter.is_empty());
    let first = named.into_iter().chain(service.coordinator.most_awaited(SHOWN_QUEUES)).collect();
    let search = async {
        listing.add(first, &command).await.map_err(NoQuorum::into_text)?;
        listing.fill(&command).await
    };
    timeout(SHOWN_SEARCH_TIME, search).await.unwrap_or(Ok(()))?;

    service.details.complete(&mut listing.locks).await;
    Ok(Overview { is_partial: !listing.is_finished || listing.is_full(), locks: listing.locks })
}

/// Returns up to `count` locks that are found quickly. Scanning a primary with application data can take minutes, so
/// this is `None` if none was found by a search that timed out or failed.
pub(in crate::session) async fn sample(
    count: usize,
    user: Option<&User>,
    service: &Arc<Service>,
    client: &ClientPresence,
) -> Option<Vec<HeldLock>> {
    let command = Rlocks { pattern: Bytes::from_static(b"*"), count, owner: None, has_details: false };
    let mut listing = Listing::new(count, user, service, client);
    let _ = timeout(PLAN_LISTING_TIME, listing.fill(&command)).await;
    (listing.is_finished || !listing.locks.is_empty()).then_some(listing.locks)
}

impl<'a> Listing<'a> {
    fn new(count: usize, user: Option<&'a User>, service: &'a Arc<Service>, client: &'a ClientPresence) -> Self {
        Self {
            service,
            client,
            visible: user.map(|user| &user.rights.inspect),
            locks: Vec::new(),
            names: HashSet::new(),
            remaining_count: count,
            bytes: LISTED_LOCKS_BYTES.min(service.limits.output_buffer_bytes / 2),
            scans: usize::MAX,
            inspections: usize::MAX,
            is_finished: false,
        }
    }

    /// A lock held by a quorum has a record on at least one of any N - quorum + 1 primaries. So that many primaries are
    /// scanned in batches, and each name is inspected as RINSPECT would. While the set waits, all are scanned. Memory is
    /// bounded by the size of the listing, not by the number of locks.
    async fn fill(&mut self, command: &Rlocks) -> Result<(), String> {
        let service = self.service;
        let named =
            glob::literal(&command.pattern).and_then(|name| Resource::new(&name, service.limits.key_bytes).ok());
        let primaries = (service.server_view(service.clock.now()).primaries)();
        if let Some(name) = named.filter(|_| primaries.wait.is_none()) {
            return self.add_named(name, command).await.map_err(NoQuorum::into_text);
        }

        // One scan at a time, because each opens connections to the primaries.
        let _turn = service.listing.acquire().await;
        let snapshot = (service.server_view(service.clock.now()).primaries)();
        let is_incomplete = snapshot.wait.is_some();
        let is_readable = |primary: &PrimarySnapshot| {
            primary.is_readable || (is_incomplete && primary.state == PrimaryState::Quarantined)
        };
        let no_quorum = || format!("NOQUORUM {}", snapshot.without_quorum());
        let readable = snapshot.primaries.iter().filter(|primary| is_readable(primary)).count();
        if readable < snapshot.quorum.needed() && !is_incomplete {
            return Err(no_quorum());
        }

        let mut missing = if is_incomplete { readable } else { snapshot.quorum.total() - snapshot.quorum.needed() + 1 };
        let mut failure = None;
        for (index, primary) in snapshot.primaries.iter().enumerate().filter(|(_, primary)| is_readable(primary)) {
            if missing == 0 || self.is_full() {
                break;
            }
            match self.read(index, command).await {
                Ok(()) => missing -= 1,
                Err(ListError::Names(reason)) => failure = Some(format!("{} {reason}", primary.address)),
                Err(ListError::Holders(reason)) => return Err(reason.into_text()),
            }
        }

        let has_skipped_member = is_incomplete && readable < snapshot.quorum.total();
        self.is_finished = missing == 0 && !has_skipped_member;

        match failure {
            _ if is_incomplete && !self.locks.is_empty() => Ok(()),
            Some(failure) if missing > 0 && !self.is_full() => {
                Err(format!("NOQUORUM the names of locks could not be read: {failure}"))
            }
            // An empty list could not be marked, and would say that no lock is held.
            _ if is_incomplete => Err(no_quorum()),
            _ => Ok(()),
        }
    }

    fn is_full(&self) -> bool {
        [self.remaining_count, self.bytes, self.scans, self.inspections].contains(&0)
    }

    /// Adds the holders of one lock and of its permits without a scan, whose time would grow with all other keys.
    async fn add_named(&mut self, name: Resource, command: &Rlocks) -> Result<(), NoQuorum> {
        if self.visible.is_some_and(|visible| !visible.matches(name.as_bytes())) {
            return Ok(());
        }

        let mut records = self.service.coordinator.names_of_held_permits(&name, self.client).await?;
        records.push(name);
        self.add(records, command).await
    }

    /// Scans the primary at `index` for locks that `command` asks for, and adds them to the reply that is being
    /// built. The permits of a semaphore are found too, since their keys end in the semaphore's name.
    async fn read(&mut self, index: usize, command: &Rlocks) -> Result<(), ListError> {
        let primaries = self.service.applicable.as_ref().ok_or(NoVoteReason::NotConnected)?;
        let mut keys = primaries.scan(index, &[b"*", &*command.pattern].concat()).await?;
        while !self.is_full()
            && let Some(names) = keys.next().await?
        {
            let longest = self.service.limits.key_bytes;
            let names = names.into_iter().filter_map(|name| Resource::of_record(name, longest).ok()).collect();
            self.add(names, command).await.map_err(ListError::Holders)?;
            self.scans -= 1;
        }
        Ok(())
    }

    /// Adds the holders of those `names` that `command` asks for.
    async fn add(&mut self, mut names: Vec<Resource>, command: &Rlocks) -> Result<(), NoQuorum> {
        names.retain(|record| {
            let name = record.lock_name();
            let is_visible = self.visible.is_none_or(|visible| visible.matches(name));
            is_visible && glob::matches_key(&command.pattern, name) && !self.names.contains(record.as_bytes())
        });
        if command.owner.is_some() {
            names = self.without_other_owners(&names, command).await;
        }

        let Self { service, client, .. } = *self;
        let reads = stream::iter(names).map(|name| read_holders(service, client, command, name));
        let mut found = reads.buffer_unordered(CONCURRENT_INSPECTIONS);
        while !self.is_full()
            && let Some((name, locks)) = found.try_next().await?
        {
            self.inspections -= 1;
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
        Ok(())
    }

    /// Drops the names that a quorum holds for another owner. A few commands show that for a whole page of names.
    async fn without_other_owners(&self, names: &[Resource], command: &Rlocks) -> Vec<Resource> {
        let reads = names.chunks(PERMITS_PER_READ.into()).map(|names| self.service.coordinator.read_holders(names));
        let records = join_all(reads).await.into_iter().flatten();

        // A shared lock reads as absent or empty.
        let may_be_wanted =
            |record: &Option<Bytes>| record.as_ref().is_none_or(|it| it.is_empty() || command.wants(it));
        names.iter().zip(records).filter(|(_, record)| may_be_wanted(record)).map(|(name, _)| name.clone()).collect()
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
    let held = |LockHolder { resource, token, remaining, client }| {
        let session = service.client_name(client);
        let details = command.has_details.then(|| {
            let known = service.coordinator.known_grant(&resource, &token);
            let age = known.as_ref().map(|known| service.clock.now().since(known.granted_at));
            GrantDetails {
                grant: grant_id(resource.as_bytes(), &token),
                age,
                client: session.clone().or_else(|| Some(known?.client?.to_string())),
                all_waiters: service.coordinator.all_waiters(&lock),
                first_waiters: Vec::new(),
            }
        });
        HeldLock {
            resource: lock.clone(),
            mode,
            remaining,
            token,
            session,
            waiters,
            is_incomplete: found.is_incomplete,
            details,
        }
    };
    let locks = found.holders.into_iter().filter(|holder| command.wants(&holder.token)).map(held).collect();
    Ok((name, locks))
}
