//! Reads a lock's state from all primaries, without changing it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::reads::IsEnough;
use super::{ClientPresence, Coordinator, NoQuorum};
use crate::limits::{LASTING_RECORD, READERS_LISTED};
use crate::lock::{
    Holder, InspectTally, InspectVote, LockMode, LockState, NodeId, NodeSet, Permits, Quorum, Readers, ReadersVote,
    Resource, Sharer, Token,
};
use crate::primary::Voters;
use crate::set::refill::is_proxy_token;

/// The state of one lock according to the primaries.
#[derive(Debug)]
pub struct Inspection {
    pub state: LockState,
    /// How the lock is held (exclusive, shared or by semaphore permits), or `None` if it is not known to be held.
    pub mode: Option<LockMode>,
    /// The lock's holders, possibly not all. A shared lock lists those that expire last, in descending order of
    /// remaining ttl. A semaphore lists only one.
    pub holders: Vec<LockHolder>,
    /// The total number of the lock's holders, including those that are not listed.
    pub count: usize,
    /// Each primary's reply to the read of the lock.
    pub inspect: InspectTally,
    /// The primaries' addresses, in the order of configuration.
    pub addresses: Vec<(NodeId, String)>,
    /// Whether it rests on primaries that may have lost locks.
    pub is_incomplete: bool,
    /// The permits that may be held, if any primary has a semaphore's entries under the name.
    pub semaphore: Option<Permits>,
}

/// A holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockHolder {
    /// The name under which the primaries store this holder's record: that of the lock or, for a semaphore, that of the
    /// holder's permit.
    pub resource: Resource,
    pub token: Bytes,
    /// How long the record will stay on a quorum, or `None` if it has no expiry.
    pub remaining: Option<Duration>,
    /// For a session lock of a client of this proxy, that client's ID. `None` for any other lock.
    pub client: Option<u64>,
}

impl Coordinator {
    /// Reads the lock from every primary and waits for all replies, with the same timeout as an attempt. For a
    /// semaphore, it then reads the permits.
    pub async fn inspect(self: Arc<Self>, resource: Resource, client: &ClientPresence) -> Inspection {
        let voters = self.shown_voters();
        let found = self.inspect_record(&resource, |seen, _| seen.is_complete(), voters).await;
        let permits = match found.semaphore.filter(|_| found.holders.is_empty()) {
            Some(permits) => self.held_permits((&resource, permits), client, voters).await,
            None => Ok(Vec::new()),
        };
        let Ok(permits) = permits else {
            return Inspection { state: LockState::Unknown, ..found };
        };
        for (number, _) in &permits {
            let permit = self.inspect_record(&resource.permit(*number), |seen, _| seen.is_complete(), voters).await;
            // A permit that is no longer held was released after the scan.
            if permit.state == LockState::Held {
                return Inspection { count: permits.len(), ..permit };
            }
        }

        let may_be_lost = found.is_incomplete && found.state == LockState::Free;
        if may_be_lost { Inspection { state: LockState::Unknown, ..found } } else { found }
    }

    /// Returns the leftovers that block permits of the semaphore which `found` shows.
    pub(super) async fn blocking_permits(&self, resource: &Resource, found: &Inspection) -> Vec<Inspection> {
        let numbers = found.semaphore.into_iter().flat_map(|permits| permits.parts(0)).flatten();
        let names: Vec<Resource> = numbers.map(|it| resource.permit(it)).collect();
        join_all(names.iter().map(|name| self.holders_of(name))).await
    }

    /// Returns the names of the records of those `permits` of `resource` that are held, even without an entry.
    pub async fn names_of_held_permits(
        &self,
        resource: &Resource,
        permits: Permits,
        client: &ClientPresence,
    ) -> Result<Vec<Resource>, NoQuorum> {
        let held = self.held_permits((resource, permits), client, Voters::Sound).await?;
        Ok(held.iter().map(|(number, _)| resource.permit(*number)).collect())
    }

    /// Updates what the links that carry `names` know of the members, since every batch ends with a read of the marker.
    pub async fn read_markers(&self, names: &[Resource]) {
        join_all(names.iter().map(|name| self.inspect_record(name, |seen, _| seen.is_complete(), Voters::All))).await;
    }

    /// Returns whose replies operators are shown: in a grace period, no quorum would answer otherwise.
    fn shown_voters(&self) -> Voters {
        if self.set.has_grace() && self.set.wait().is_some() { Voters::SoundOrInGrace } else { Voters::Sound }
    }

    /// Like [`holders_of`](Self::holders_of), but lists that many `readers`. While the set waits, any member's record may
    /// be a holder's, and the result is [incomplete](Inspection::is_incomplete).
    pub async fn known_holders_of(&self, resource: &Resource, readers: usize) -> Inspection {
        if self.set.wait().is_none() {
            return self.inspect_holders(resource, |seen, _| seen.is_settled(), Voters::Sound, readers).await;
        }
        self.inspect_holders(resource, |seen, _| seen.is_complete(), Voters::All, readers).await
    }

    /// Returns the holders of the lock `resource`, ignoring any semaphore permits under that name. Does not wait for
    /// replies that cannot change the result.
    pub async fn holders_of(&self, resource: &Resource) -> Inspection {
        self.inspect_record(resource, |seen, _| seen.is_settled(), Voters::Sound).await
    }

    async fn inspect_record(&self, resource: &Resource, is_enough: IsEnough, voters: Voters) -> Inspection {
        self.inspect_holders(resource, is_enough, voters, READERS_LISTED).await
    }

    pub(super) async fn inspect_holders(
        &self,
        resource: &Resource,
        is_enough: IsEnough,
        voters: Voters,
        wanted_readers: usize,
    ) -> Inspection {
        let question = self.read_records(resource, is_enough, voters);
        let quorum = question.quorum;
        let inspect = question.answer(|records| records.inspect.clone()).await;
        let addresses = self.nodes(quorum).map(|(id, node)| (id, node.address().to_owned())).collect();
        let is_shared = |vote: &InspectVote| matches!(vote, InspectVote::Held(Holder::Shared, _));
        let holder = |token: Bytes, remaining| {
            let client = Token::of_record(token.clone()).ok().and_then(|token| self.client_of(resource, &token));
            LockHolder { resource: resource.clone(), token, remaining, client }
        };
        let mut semaphore = None;
        let mut is_unread = false;
        let (mode, holders, count) = if let Some(token) = inspect.holder() {
            let mode = if resource.is_permit() { LockMode::Permit } else { LockMode::Exclusive };
            (mode, vec![holder(Bytes::copy_from_slice(token), inspect.remaining())], 1)
        } else if quorum.nodes().any(|node| is_shared(inspect.vote(node))) {
            let (lists, quorum) = self.reader_lists(resource, voters, wanted_readers).await;
            is_unread = lists.iter().filter(|list| **list != ReadersVote::Unknown).count() < quorum.needed();
            let readers;
            (readers, semaphore) = self.sharers(lists, quorum, &inspect, voters);
            let holders = readers.longest.into_iter().map(|(token, left)| holder(token, Some(left))).collect();
            (LockMode::Shared, holders, readers.count)
        } else {
            let records =
                if voters == Voters::All { surviving_records(&inspect) } else { self.blocking_records(&inspect) };
            let count = records.len();
            (LockMode::Exclusive, records.into_iter().map(|(token, left)| holder(token, left)).collect(), count)
        };
        let state = match (holders.is_empty(), is_unread) {
            (false, _) => LockState::Held,
            (true, true) => LockState::Unknown,
            (true, false) => inspect.state(),
        };
        let mode = (state == LockState::Held).then_some(mode);
        Inspection {
            state,
            mode,
            holders,
            count,
            inspect,
            addresses,
            is_incomplete: voters != Voters::Sound,
            semaphore,
        }
    }

    /// Returns the records that keep the lock from being taken, although no quorum has them.
    fn blocking_records(&self, inspect: &InspectTally) -> Vec<(Bytes, Option<Duration>)> {
        let blocked = inspect.blocked();
        if !blocked.is_empty() {
            return blocked;
        }

        // A short record may be an attempt's, and expires soon anyway.
        let short = self.longest_short_record().min(LASTING_RECORD);
        let mut records = inspect.lasting(short);
        records.retain(|(record, _)| is_proxy_token(record) && inspect.is_obstructed_for(short, NodeSet::EMPTY));
        records
    }

    /// Returns the holders of a shared lock, and the permits for which any member has entries.
    fn sharers(
        &self,
        mut lists: Vec<ReadersVote>,
        quorum: Quorum,
        inspect: &InspectTally,
        voters: Voters,
    ) -> (Readers, Option<Permits>) {
        let mut semaphore = None;
        for list in &mut lists {
            if let ReadersVote::Readers(_, members) = list
                && let Some(permits) = members.iter().filter_map(|(member, _)| Sharer::of(member).permits()).max()
            {
                semaphore = semaphore.max(Some(permits));
                *list = ReadersVote::Readers(0, Vec::new());
            }
        }

        let any_member = Quorum::majority(1).filter(|_| voters == Voters::All);
        let readers = Readers::of(&lists, any_member.unwrap_or(quorum));
        let short = self.longest_short_record().min(LASTING_RECORD);
        let silent =
            quorum.nodes().zip(&lists).filter(|(_, list)| **list == ReadersVote::Unknown).map(|(node, _)| node);
        let shows_leftovers = readers.count == 0 && inspect.is_obstructed_for(short, silent.collect());
        (if shows_leftovers { Readers::lasting(&lists, short) } else { readers }, semaphore)
    }
}

/// Without a quorum, only its form tells a record from an application's data.
fn surviving_records(inspect: &InspectTally) -> Vec<(Bytes, Option<Duration>)> {
    let records = inspect.on_any_primary().into_iter().filter(|(value, _)| is_proxy_token(value));
    records.map(|(value, left)| (value, Some(left))).collect()
}
