//! Makes [partial copies](PartialCopy): one source's fencing counters, and those of its locks that a quarantine does not outlast.
//!
//! After the loss of a majority, the survivors may have the only copies of either. A quorum without them would grant such a lock
//! again, and issue the next fencing token from its clocks.
//!
//! Only records that are proven to be locks are copied, so application data does not stop a partial copy. Tombstones are copied
//! too, and a grant whose tombstone the target has is not.
//!
//! If the target has another record, either may be the outdated one: from an old snapshot, or on a source that was cut off. So a
//! copy replaces no holder by another, and shortens nothing. Before the target votes, the key is closed for the time of both.
//!
//! A release may overtake a copy, so the copies that the source lacks shortly afterwards are deleted again. A target that votes
//! may itself be a source meanwhile. It therefore gets only records that it lacks, and that have stayed for longer than that.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::{
    Edit, RefillError, RefillProgress, RefillScope, Refilled, Refiller, Scan, Stored, agreed, is_guard, is_record,
    leftovers,
};
use crate::backoff::Backoff;
use crate::limits::{
    PARTIAL_COPY_BATCH, PARTIAL_COPY_PAUSE_LONGEST, RECORD_MS, REFILL_PAGE, REFILL_RETRY_MAX, REFILL_SWEEP_DELAY,
};
use crate::lock::{FENCE_PREFIX, KEY_BLOCKER, Moment, Token};
use crate::primary::members::{OtherKind, PartialCopy};
use crate::primary::own_keys::{GUARD_PREFIX, RECEIPT_PREFIX, TOMBSTONE, guard_hash};
use crate::primary::{MarkerState, NoVoteReason};

/// Expiries that are this close stem from the same request. A long lock's validity allows for that much.
const SAME_EXPIRY_MS: u64 = 1_000;

/// When failed copies are tried again.
#[derive(Debug, Default)]
pub(super) struct Retries(Option<(Moment, Backoff)>);

/// One partial copy in progress.
struct Copying<'a> {
    refiller: &'a Refiller,
    order: PartialCopy,
    /// What the source had under each lock's key that has been written.
    written: Vec<(Bytes, Stored)>,
    /// Whether another record has kept a long lock off the target.
    is_obstructed: bool,
}

/// One key, as the target and the source have it.
struct Key {
    name: Bytes,
    own: Stored,
    found: Stored,
}

impl Refiller {
    /// Makes the partial copies that the primary needs.
    pub(super) async fn copy_partially(&self, retries: &mut Retries) {
        let orders = self.set.partial_copies(self.wait);
        if orders.is_empty() {
            *retries = Retries::default();
        }

        let is_pausing = retries.0.as_ref().is_some_and(|(until, _)| self.clock.now() < *until);
        let mut has_failed = false;
        for order in orders.into_iter().filter(|order| order.is_urgent || !is_pausing) {
            let copying = Copying { refiller: self, order: order.clone(), written: Vec::new(), is_obstructed: false };
            self.set.read_without_vote(order.reads_any_source.then_some(order.source));
            let copied = Box::pin(copying.run()).await;
            self.set.read_without_vote(None);
            self.set.log_partial_copy(order.source);
            self.set.release_claim(&order.marker).await;

            if !matches!(copied, Err(RefillError::Changed | RefillError::Claimed(_))) {
                has_failed |= copied.is_err();
                // A recorded failure lets the target vote without the copy. A source that is gone needs none.
                let is_retried = order.is_urgent && copied.as_ref().is_err_and(is_passing);
                if !is_retried {
                    self.set.record_partial_copy(&order, copied.ok());
                }
            }
        }

        if has_failed {
            let first = || Backoff::between(REFILL_RETRY_MAX, PARTIAL_COPY_PAUSE_LONGEST);
            let mut backoff = retries.0.take().map_or_else(first, |(_, backoff)| backoff);
            retries.0 = Some((self.clock.now().after(backoff.next_delay()), backoff));
        }
    }
}

/// Whether a server has failed for a reason that is not in its configuration.
fn is_passing(error: &RefillError) -> bool {
    let RefillError::Failed(_, reason) = error else { return false };
    let is_refusing_writes = matches!(reason.other_kind(), Some(OtherKind::TooFewReplicas | OtherKind::CannotSave));
    is_refusing_writes || !matches!(reason, NoVoteReason::Other(_) | NoVoteReason::AuthenticationFailed)
}

impl Copying<'_> {
    /// Returns the time from which on the target has all the records that the source had.
    async fn run(mut self) -> Refilled<Moment> {
        let set = &self.refiller.set;
        let _hurry = (!self.target_votes()).then(|| set.hurry());
        match set.check_vetoes(&[set.node, self.order.source]).await {
            Ok(()) | Err(RefillError::Upstream) => {}
            Err(error) => return Err(error),
        }

        let copied = self.copy_pages().await;
        let swept = self.sweep().await;
        copied.and(swept)?;
        if self.is_obstructed { Err(RefillError::Disputes) } else { Ok(self.order.from) }
    }

    async fn copy_pages(&mut self) -> Refilled<()> {
        let Refiller { set, wait, .. } = self.refiller;
        let receipt = self.receipt();
        let needs_counters = self.needs_counters(receipt.as_ref()).await?;

        let mut scan = Scan::new(self.order.source);
        let mut keys = Vec::new();
        let mut has_copied_counters = false;
        while !scan.is_done() {
            // A refill that has become possible copies all this too.
            let is_same = |it: &PartialCopy| it.source == self.order.source && it.marker == self.order.marker;
            let current = set.partial_copies(*wait).into_iter().find(is_same).ok_or(RefillError::Changed)?;
            self.order.from = self.order.from.max(current.from);
            // Proxies take turns, since the sources may be busy with reclaims.
            set.claim(&self.order.marker, RefillProgress::default()).await?;

            let mut names = set.scan(&mut scan).await?;
            names.retain(|name| is_record(name) || is_guard(name) || needs_counters && name.starts_with(FENCE_PREFIX));
            has_copied_counters |= names.iter().any(|name| name.starts_with(FENCE_PREFIX));
            keys.extend(self.needed_keys(names).await?);
            // Each batch for a target that votes takes two pauses.
            if !self.target_votes() || keys.len() >= PARTIAL_COPY_BATCH || scan.is_done() {
                self.copy(std::mem::take(&mut keys)).await?;
            }
        }

        let Some((name, value)) = receipt.filter(|_| has_copied_counters) else { return Ok(()) };
        let life_ms = u64::try_from(self.order.quarantine.as_millis()).unwrap_or(RECORD_MS);
        set.write(&self.order.marker, RefillScope::Proven, &[(name, Edit::Put(value, life_ms))]).await.map(drop)
    }

    /// Returns the key and value of the *receipt*, which tells other proxies that the target has this source's counters.
    ///
    /// It names both epochs, so it is void after any further loss. A source that does not vote may yet get counters itself.
    fn receipt(&self) -> Option<(Bytes, Bytes)> {
        let source = self.refiller.set.epoch_of(self.order.source).filter(|_| !self.order.reads_any_source)?;
        let name = [RECEIPT_PREFIX, format!("{:032x}", source.0).as_bytes()].concat();
        Some((name.into(), format!("{:032x}", self.order.marker.epoch.0).into()))
    }

    async fn needs_counters(&self, receipt: Option<&(Bytes, Bytes)>) -> Refilled<bool> {
        let set = &self.refiller.set;
        let has_lost_counters = self.order.marker.state == MarkerState::Forgot;
        let Some((name, value)) = receipt.filter(|_| has_lost_counters) else { return Ok(has_lost_counters) };

        // The claim goes first, since its previous holder may be about to write the receipt.
        set.claim(&self.order.marker, RefillProgress::default()).await?;
        let found = set.read_all(set.node, std::slice::from_ref(name)).await?;
        Ok(found.first().and_then(Stored::text) != Some(value))
    }

    /// `keys` are some of those that the source has shown.
    async fn copy(&mut self, mut keys: Vec<Key>) -> Refilled<()> {
        if self.target_votes() {
            keys = self.still_on_source(keys).await?;
        }

        let edits: Vec<(Bytes, Edit)> = keys.iter().flat_map(|key| self.edits(key)).collect();
        keys.retain(|key| is_record(&key.name));
        let long_locks: HashSet<Bytes> = keys.iter().filter(|it| self.is_long(it)).map(|it| it.name.clone()).collect();
        self.written.extend(keys.into_iter().map(|key| (Bytes::copy_from_slice(&key.name), key.found)));
        let occupied = self.refiller.set.write(&self.order.marker, RefillScope::Proven, &edits).await?;
        self.is_obstructed |= occupied.iter().any(|name| long_locks.contains(name));

        if self.target_votes() { self.sweep().await } else { Ok(()) }
    }

    fn target_votes(&self) -> bool {
        self.order.marker.state == MarkerState::Sound
    }

    /// Reads these keys, and returns the counters, and the locks and tombstones that last for long enough to matter.
    async fn needed_keys(&self, names: Vec<Bytes>) -> Refilled<Vec<Key>> {
        let Refiller { set, clock, drift, .. } = self.refiller;
        // The target goes first, so that a release in between does not look like a lack.
        let own = set.read_all(set.node, &names).await?;
        let found = set.read_all(self.order.source, &names).await?;
        let ended = self.ended_on_target(&names, &found).await?;
        let needed = self.order.from.since(clock.now());
        let needed = needed.saturating_sub(drift.during(needed));

        let mut keys = Vec::new();
        for ((name, own), mut found) in names.into_iter().zip(own).zip(found) {
            let is_foreign = is_record(&name) && !RefillScope::Proven.is_proven(&name, &found);
            let is_needed = found.left() > Some(needed) && !is_foreign && !ended.contains(&name);
            if let Stored::Set(readers, _) = &mut found {
                readers.retain(|(_, left_ms)| Duration::from_millis(*left_ms) > needed);
            }

            let is_lacking =
                |record: &[u8], left_ms| own.left_of(record).is_none_or(|own_ms| own_ms + SAME_EXPIRY_MS < left_ms);
            if is_needed && (!self.target_votes() || found.retain(is_lacking)) || name.starts_with(FENCE_PREFIX) {
                keys.push(Key { name, own, found });
            }
        }
        Ok(keys)
    }

    /// Keeps the records that the source still has when any overtaken copy is gone.
    async fn still_on_source(&self, keys: Vec<Key>) -> Refilled<Vec<Key>> {
        if keys.is_empty() {
            return Ok(keys);
        }

        sleep(3 * REFILL_SWEEP_DELAY).await;
        let names: Vec<Bytes> = keys.iter().map(|key| key.name.clone()).collect();
        let later = self.refiller.set.read_all(self.order.source, &names).await?;
        let confirm = |(key, mut later): (Key, Stored)| {
            later.retain(|record, _| key.found.left_of(record).is_some()).then_some(Key { found: later, ..key })
        };
        Ok(keys.into_iter().zip(later).filter_map(confirm).collect())
    }

    fn is_long(&self, key: &Key) -> bool {
        key.found.left() > Some(self.order.quarantine)
    }

    fn edits(&self, key: &Key) -> Vec<(Bytes, Edit)> {
        let copies = agreed(&key.name, std::slice::from_ref(&key.found), self.order.quarantine, self.refiller.drift);
        let offers = copies.into_iter().flatten().map(|copy| match copy {
            Edit::Put(value, life_ms) => Edit::Offer(value, life_ms),
            Edit::PutReader(token, life_ms) => Edit::OfferReader(token, life_ms),
            other => other,
        });

        // The offers still report the conflict, since the target's record may be an attempt's, which is about to go.
        self.closure(key).into_iter().chain(offers).map(|edit| (key.name.clone(), edit)).collect()
    }

    /// Returns the edit that makes the target's own record refuse the rivals of a long lock with which it conflicts.
    fn closure(&self, key: &Key) -> Option<Edit> {
        let Key { name, own, found } = key;
        let is_own_lock = is_record(name) && RefillScope::Proven.is_proven(name, own);
        if self.target_votes() || !is_own_lock || !self.is_long(key) {
            return None;
        }

        let both = [own.clone(), found.clone()];
        let is_conflict = agreed(name, &both, self.order.quarantine, self.refiller.drift).is_none();
        let life_ms = u64::try_from(own.left()?.max(found.left()?).as_millis()).ok().filter(|_| is_conflict)?;

        // Readers admit further readers, and after a take-over the previous token may yet be released.
        let is_take_over = own.text().zip(found.text()).is_some_and(|(own, found)| {
            let owner = Token::owner_in(own).filter(|_| Token::value_in(own).is_none());
            owner.is_some() && owner == Token::owner_in(found)
        });
        let blocker = || Edit::Put(Bytes::from_static(KEY_BLOCKER.as_bytes()), life_ms);
        Some(if own.text().is_none() || is_take_over { blocker() } else { Edit::Prolong(life_ms) })
    }

    /// Returns those of the locks `names` whose records, as `found` on the source, have a tombstone on the target.
    async fn ended_on_target(&self, names: &[Bytes], found: &[Stored]) -> Refilled<HashSet<Bytes>> {
        let guard = |(name, stored): (&Bytes, &Stored)| {
            let hash = guard_hash(name, Token::grant_in(stored.text().filter(|_| is_record(name))?));
            Some((name.clone(), Bytes::from([GUARD_PREFIX, hash.as_bytes()].concat())))
        };
        let (locks, guards): (Vec<Bytes>, Vec<Bytes>) = names.iter().zip(found).filter_map(guard).unzip();

        let guards = self.refiller.set.read_all(self.refiller.set.node, &guards).await?;
        let is_ended = |guard: &Stored| guard.text().is_some_and(|value| value == TOMBSTONE);
        Ok(locks.into_iter().zip(guards).filter(|(_, guard)| is_ended(guard)).map(|(name, _)| name).collect())
    }

    /// Deletes the copies of the locks that have been released meanwhile.
    async fn sweep(&mut self) -> Refilled<()> {
        let written = std::mem::take(&mut self.written);
        if written.is_empty() {
            return Ok(());
        }
        sleep(REFILL_SWEEP_DELAY).await;

        for copies in written.chunks(*REFILL_PAGE.end()) {
            let names: Vec<Bytes> = copies.iter().map(|(name, _)| name.clone()).collect();
            let found = self.refiller.set.read_all(self.order.source, &names).await?;

            let mut edits = Vec::new();
            // A record that has only expired on the source may have been renewed on the target.
            let is_lasting =
                |copy: &Stored| copy.left() > Some(self.refiller.clock.now().since(self.order.ordered_at) * 2);
            for ((name, copy), found) in copies.iter().zip(found).filter(|((_, copy), _)| is_lasting(copy)) {
                edits.extend(leftovers(copy, &[found]).into_iter().map(|edit| (name.clone(), edit)));
            }
            self.refiller.set.write(&self.order.marker, RefillScope::Proven, &edits).await?;
        }
        Ok(())
    }
}

impl Stored {
    fn left(&self) -> Option<Duration> {
        match self {
            Self::Text(_, left_ms) | Self::Set(_, left_ms) => Some(Duration::from_millis(*left_ms)),
            Self::Nothing | Self::Data | Self::Other(_) => None,
        }
    }

    /// Returns the time left of the same grant as `record`, in milliseconds, if the key has it.
    fn left_of(&self, record: &[u8]) -> Option<u64> {
        match self {
            Self::Text(own, left_ms) => (Token::grant_in(own) == Token::grant_in(record)).then_some(*left_ms),
            Self::Set(readers, _) => {
                let index = readers.binary_search_by(|(token, _)| token[..].cmp(record)).ok()?;
                Some(readers[index].1)
            }
            Self::Nothing | Self::Data | Self::Other(_) => None,
        }
    }

    /// Keeps the readers that `is_kept` accepts, given a record and its time left. Returns whether any record is accepted.
    fn retain(&mut self, is_kept: impl Fn(&[u8], u64) -> bool) -> bool {
        match self {
            Self::Text(record, left_ms) => is_kept(record, *left_ms),
            Self::Set(readers, _) => {
                readers.retain(|(token, left_ms)| is_kept(token, *left_ms));
                !readers.is_empty()
            }
            Self::Nothing | Self::Data | Self::Other(_) => false,
        }
    }
}

#[cfg(test)]
mod tests;
