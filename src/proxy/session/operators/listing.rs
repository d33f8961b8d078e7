//! Lists the held locks: for RLOCKS, the status page, and the plan of RPRIMARIES BEGIN.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use redlock_core::lock::{LockState, Permits, Resource};
use redlock_locks::coordinator::{ClientPresence, LockHolder, NoQuorum, grant_id};
use redlock_locks::primary::{NoVoteReason, PrimaryState};
use redlock_locks::set::{PrimarySnapshot, escaped};
use redlock_resp::Reply;
use tokio::time::timeout;

use crate::command::{GrantDetails, HeldLock, Rlocks, glob};
use crate::config::User;
use crate::limits::{
    CONCURRENT_INSPECTIONS, COUNTED_LOCKS, FIRST_HOLDERS, LISTED_LOCKS_BYTES, LISTED_QUEUES, NAMED_SEARCH_TIME,
    PERMITS_PER_READ, PLAN_LISTING_TIME, READERS_SEARCHED, SHOWN_INSPECTIONS, SHOWN_LOCKS, SHOWN_SEARCH_TIME,
};
use crate::router::Patterns;
use crate::session::Service;
use crate::telemetry::text;

/// The held locks that an RLOCKS command has found so far, and the remaining budget for its reply.
struct Listing<'a> {
    service: &'a Arc<Service>,
    client: &'a ClientPresence,
    /// The locks that the client may see; `None` for all.
    visible: Option<&'a Patterns>,
    locks: Vec<HeldLock>,
    names: HashSet<Bytes>,
    /// The number of holders that each listed lock is known to have.
    holders: HashMap<Resource, usize>,
    /// The holders that are added last, so that one lock's crowd hides no other lock.
    deferred: Vec<HeldLock>,
    /// How many more bytes the reply may have, and how many more names may be inspected.
    bytes: usize,
    inspections: usize,
    /// Whether a limit has left out a holder or a name. Nothing is added from then on.
    is_cut: bool,
    /// Whether some lock's holders could not all be read.
    has_gaps: bool,
    /// Whether the search has ended, and has left out no primary that could reveal another lock.
    is_finished: bool,
    /// The number of names that the current scan has found. After a cut, it goes on until there are `names_to_count`.
    total: Total,
    names_to_count: usize,
}

/// About how many locks match: the number of their names on one primary.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Total {
    pub(crate) names: usize,
    /// Whether the scan has reached its end. Otherwise there are more.
    pub(crate) is_final: bool,
}

/// What the primaries show under one name.
struct Found {
    name: Resource,
    holders: Vec<HeldLock>,
    /// The number of holders that were not read.
    unread: usize,
    has_gap: bool,
    /// If the name is that of a semaphore, the permits that may be held.
    semaphore: Option<Permits>,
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
    let mut listing = Listing::new(user, service, client);
    match listing.fill(&command).await {
        Ok(()) => {
            listing.add_deferred(&command);
            service.details.complete(&mut listing.locks).await;
            let is_partial = listing.is_partial();
            Rlocks::found(listing.locks, is_partial)
        }
        Err(error) => Reply::Error(error.into()),
    }
}

/// The locks for the status page.
pub(crate) struct Overview {
    pub(crate) locks: Vec<HeldLock>,
    /// Whether the search has ended before it had seen all locks.
    pub(crate) is_partial: bool,
    pub(crate) total: Total,
    /// The number of holders that each lock is known to have.
    pub(crate) holders: HashMap<Resource, usize>,
}

/// Lists the `visible` locks whose names contain `filter`, with a bounded amount of work. The lock of exactly that name, and those
/// with the most waiters, are read first, so they are listed however many keys the primaries have.
pub(crate) async fn overview(filter: &[u8], visible: &Patterns, service: &Arc<Service>) -> Result<Overview, String> {
    let pattern = ending_in(&[&escaped(filter)[..], b"*"].concat()).into();
    let command = Rlocks { pattern, count: SHOWN_LOCKS, owner: None, has_details: true };
    let client = ClientPresence::default();
    let mut listing = Listing {
        visible: Some(visible),
        names_to_count: COUNTED_LOCKS,
        inspections: SHOWN_INSPECTIONS,
        ..Listing::new(None, service, &client)
    };

    let named = Resource::new(filter, service.limits.key_bytes).ok().filter(|_| !filter.is_empty());
    listing.add_with_permits(named.into_iter().collect(), &command).await.map_err(NoQuorum::into_text)?;
    let time = if listing.locks.is_empty() { SHOWN_SEARCH_TIME } else { NAMED_SEARCH_TIME };
    timeout(time, listing.fill(&command)).await.unwrap_or(Ok(()))?;

    listing.add_deferred(&command);
    service.details.complete(&mut listing.locks).await;
    Ok(Overview {
        is_partial: listing.is_partial(),
        total: listing.total,
        holders: listing.holders,
        locks: listing.locks,
    })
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
    let mut listing = Listing::new(user, service, client);
    let _ = timeout(PLAN_LISTING_TIME, listing.fill(&command)).await;
    (listing.is_finished || !listing.locks.is_empty()).then_some(listing.locks)
}

impl<'a> Listing<'a> {
    fn new(user: Option<&'a User>, service: &'a Arc<Service>, client: &'a ClientPresence) -> Self {
        Self {
            service,
            client,
            visible: user.map(|user| &user.rights.inspect),
            locks: Vec::new(),
            names: HashSet::new(),
            holders: HashMap::new(),
            deferred: Vec::new(),
            bytes: LISTED_LOCKS_BYTES.min(service.limits.output_buffer_bytes / 2),
            inspections: usize::MAX,
            is_cut: false,
            has_gaps: false,
            is_finished: false,
            total: Total::default(),
            names_to_count: 0,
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
            self.is_finished = true;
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

        let awaited = service.coordinator.most_awaited(LISTED_QUEUES);
        self.add_with_permits(awaited, command).await.map_err(NoQuorum::into_text)?;

        let mut missing = if is_incomplete { readable } else { snapshot.quorum.total() - snapshot.quorum.needed() + 1 };
        let mut failure = None;
        for (index, primary) in snapshot.primaries.iter().enumerate().filter(|(_, primary)| is_readable(primary)) {
            if missing == 0 || (self.is_cut && self.has_counted()) {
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
            Some(failure) if missing > 0 && !self.is_cut => {
                Err(format!("NOQUORUM the names of locks could not be read: {failure}"))
            }
            // An empty list could not be marked, and would say that no lock is held.
            _ if is_incomplete => Err(no_quorum()),
            _ => Ok(()),
        }
    }

    fn is_partial(&self) -> bool {
        self.is_cut || self.has_gaps || !self.is_finished
    }

    fn has_counted(&self) -> bool {
        self.total.is_final || self.total.names >= self.names_to_count
    }

    /// Adds the holders of one lock and of its permits without a scan, whose time would grow with all other keys.
    async fn add_named(&mut self, name: Resource, command: &Rlocks) -> Result<(), NoQuorum> {
        if self.visible.is_some_and(|visible| !visible.matches(name.as_bytes())) {
            return Ok(());
        }

        let mut records = self.service.coordinator.names_of_held_permits(&name, Permits::MAX, self.client).await?;
        records.push(name);
        self.add(records, command).await.map(drop)
    }

    /// Adds the holders of `names`, and of their permits, which a scan might not reach.
    async fn add_with_permits(&mut self, names: Vec<Resource>, command: &Rlocks) -> Result<(), NoQuorum> {
        for (name, permits) in self.add(names, command).await? {
            if self.is_cut {
                break;
            }
            // Without a quorum, this is left to the scan.
            let records = self.service.coordinator.names_of_held_permits(&name, permits, self.client).await;
            self.add(records.unwrap_or_default(), command).await?;
        }
        Ok(())
    }

    /// Scans the primary at `index` for locks that `command` asks for, and adds them to the reply that is being
    /// built. The permits of a semaphore are found too, since their keys end in the semaphore's name.
    async fn read(&mut self, index: usize, command: &Rlocks) -> Result<(), ListError> {
        let primaries = self.service.applicable.as_ref().ok_or(NoVoteReason::NotConnected)?;
        let mut keys = primaries.scan(index, &ending_in(&command.pattern)).await?;
        let longest = self.service.limits.key_bytes;

        self.total = Total::default();
        while !(self.is_cut && self.has_counted()) {
            let Some(names) = keys.next().await? else {
                self.total.is_final = true;
                break;
            };
            let names: Vec<_> = names.into_iter().filter_map(|name| Resource::of_record(name, longest).ok()).collect();
            self.total.names += names.iter().filter(|name| !name.is_permit() && self.matches(name, command)).count();
            self.add(names, command).await.map_err(ListError::Holders)?;
        }
        Ok(())
    }

    fn matches(&self, record: &Resource, command: &Rlocks) -> bool {
        let name = record.lock_name();
        self.visible.is_none_or(|visible| visible.matches(name)) && glob::matches_key(&command.pattern, name)
    }

    /// Adds the holders of those `names` that `command` asks for. Returns the semaphores among them.
    async fn add(&mut self, mut names: Vec<Resource>, command: &Rlocks) -> Result<Vec<(Resource, Permits)>, NoQuorum> {
        if self.is_cut {
            return Ok(Vec::new());
        }
        names.retain(|record| self.matches(record, command) && !self.names.contains(record.as_bytes()));
        if command.owner.is_some() {
            names = self.without_other_owners(&names, command).await;
        }

        let Self { service, client, .. } = *self;
        let reads = stream::iter(names).map(|name| read_holders(service, client, command, name));
        let mut reads = reads.buffered(CONCURRENT_INSPECTIONS);
        let mut semaphores = Vec::new();
        while !self.is_cut
            && let Some(Found { name, holders, unread, has_gap, semaphore }) = reads.try_next().await?
        {
            self.inspections -= 1;
            self.has_gaps |= has_gap;
            // A scan may return the same key twice.
            if !holders.is_empty() && self.names.insert(Bytes::copy_from_slice(name.as_bytes())) {
                for holder in holders {
                    self.push(holder, command);
                }
                *self.holders.entry(name.client_name().into_owned()).or_default() += unread;
            }
            self.is_cut |= self.inspections == 0;
            semaphores.extend(semaphore.map(|permits| (name, permits)));
        }
        Ok(semaphores)
    }

    fn push(&mut self, holder: HeldLock, command: &Rlocks) {
        let known = self.holders.entry(holder.resource.clone()).or_default();
        *known += 1;

        if *known <= FIRST_HOLDERS {
            self.append(holder, command);
        } else if self.deferred.len() < command.count {
            self.deferred.push(holder);
        } else {
            self.has_gaps = true;
        }
    }

    fn add_deferred(&mut self, command: &Rlocks) {
        for holder in std::mem::take(&mut self.deferred) {
            self.append(holder, command);
        }
    }

    fn append(&mut self, holder: HeldLock, command: &Rlocks) {
        if self.locks.len() == command.count || self.bytes == 0 {
            self.is_cut = true;
            return;
        }
        self.bytes = self.bytes.saturating_sub(holder.reply_bytes());
        self.locks.push(holder);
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

/// Returns the pattern for the names whose end matches `pattern`. `**` would not match the empty name.
fn ending_in(pattern: &[u8]) -> Vec<u8> {
    if pattern.starts_with(b"*") { pattern.to_vec() } else { [b"*", pattern].concat() }
}

/// Reads the holders of the lock `name` from a quorum of primaries. Fails if the primaries are overloaded.
async fn read_holders(
    service: &Arc<Service>,
    client: &ClientPresence,
    command: &Rlocks,
    name: Resource,
) -> Result<Found, NoQuorum> {
    let coordinator = &service.coordinator;
    coordinator.admit_listing(client, &name).await?;
    let readers = if command.owner.is_some() { READERS_SEARCHED } else { command.count };
    let found = coordinator.known_holders_of(&name, readers).await;

    let unread = found.count.saturating_sub(found.holders.len());
    let has_gap = unread > 0 || (found.state == LockState::Unknown && !found.is_incomplete);
    let semaphore = found.semaphore;
    let Some(mode) = found.mode else { return Ok(Found { name, holders: Vec::new(), unread, has_gap, semaphore }) };

    let lock = name.client_name().into_owned();
    let waiters = coordinator.waiters(&lock);
    let held = |holder: LockHolder| {
        let session = service.client_name(holder.client);
        let details = command.has_details.then(|| local_details(service, &holder, session.as_deref()));
        HeldLock {
            resource: lock.clone(),
            mode,
            remaining: holder.remaining,
            token: holder.token,
            session,
            waiters,
            is_incomplete: found.is_incomplete,
            details,
        }
    };
    let holders = found.holders.into_iter().filter(|holder| command.wants(&holder.token)).map(held).collect();
    Ok(Found { name, holders, unread, has_gap, semaphore })
}

/// Returns what this proxy knows about a holder. `session` names the connection that the lock is bound to.
fn local_details(service: &Service, holder: &LockHolder, session: Option<&str>) -> GrantDetails {
    let coordinator = &service.coordinator;
    let grant = grant_id(holder.resource.as_bytes(), &holder.token);
    let known = coordinator.known_grant(grant);

    let age = known.as_ref().and_then(|known| known.granted_at).map(|at| service.clock.now().since(at));
    let client = session.map(str::to_owned).or_else(|| Some(known?.client.identity().named()));
    GrantDetails {
        grant,
        age: age.or_else(|| coordinator.age_of_token(&holder.token)),
        client: client.map(|client| text(client.as_bytes())),
        all_waiters: coordinator.all_waiters(&holder.resource.client_name()),
        first_waiters: Vec::new(),
    }
}
