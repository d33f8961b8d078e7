//! Makes [partial copies](PartialCopy): one source's fencing counters, and those of its locks that a quarantine does not outlast.
//!
//! After the loss of a majority, the survivors may have the only copies of either. A quorum without them would grant such a lock
//! again, and issue the next fencing token from its clocks.
//!
//! Only records that are proven to be locks are copied, and only to free keys, so application data does not stop a partial copy.
//! Tombstones are copied too, and a grant whose tombstone the target has is not.
//! A release may overtake it, so the copies that the source lacks shortly afterwards are deleted again.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::{
    Edit, RefillError, RefillProgress, RefillScope, Refilled, Refiller, Scan, Stored, agreed, is_guard, is_record,
    leftovers, read_chunks, write_requests,
};
use crate::backoff::Backoff;
use crate::limits::{PARTIAL_COPY_PAUSE_LONGEST, REFILL_RETRY_MAX, REFILL_SCAN_BATCH, REFILL_SWEEP_DELAY};
use crate::lock::{FENCE_PREFIX, Moment, NodeId, Token};
use crate::primary::MarkerState;
use crate::primary::members::PartialCopy;
use crate::primary::own_keys::{GUARD_PREFIX, TOMBSTONE, guard_hash};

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
                self.set.record_partial_copy(&order, copied.ok());
            }
        }

        if has_failed {
            let first = || Backoff::between(REFILL_RETRY_MAX, PARTIAL_COPY_PAUSE_LONGEST);
            let mut backoff = retries.0.take().map_or_else(first, |(_, backoff)| backoff);
            retries.0 = Some((self.clock.now().after(backoff.next_delay()), backoff));
        }
    }

    /// Returns what `node` has under each of `names`.
    async fn read_all(&self, node: NodeId, names: &[Bytes]) -> Refilled<Vec<Stored>> {
        let mut found = Vec::new();
        while let Some(chunk) = read_chunks(&names[found.len()..]).next() {
            found.extend(self.set.read(node, chunk).await?);
        }
        Ok(found)
    }
}

impl Copying<'_> {
    /// Returns the time from which on the target has all the records that the source had.
    async fn run(mut self) -> Refilled<Moment> {
        let set = &self.refiller.set;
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
        let mut scan = Scan::new(self.order.source, REFILL_SCAN_BATCH);
        while !scan.is_done() {
            // A refill that has become possible copies all this too.
            let is_same = |it: &PartialCopy| it.source == self.order.source && it.marker == self.order.marker;
            let current = set.partial_copies(*wait).into_iter().find(is_same).ok_or(RefillError::Changed)?;
            self.order.from = self.order.from.max(current.from);
            // Proxies take turns, since the sources may be busy with reclaims.
            set.claim(&self.order.marker, RefillProgress::default()).await?;

            let mut names = set.scan(&mut scan).await?;
            let has_lost_counters = self.order.marker.state == MarkerState::Forgot;
            names.retain(|name| {
                is_record(name) || is_guard(name) || has_lost_counters && name.starts_with(FENCE_PREFIX)
            });
            self.copy_page(names).await?;
        }
        Ok(())
    }

    async fn copy_page(&mut self, names: Vec<Bytes>) -> Refilled<()> {
        let Refiller { set, clock, drift, .. } = self.refiller;
        let found = self.refiller.read_all(self.order.source, &names).await?;
        let ended = self.ended_on_target(&names, &found).await?;
        let needed = self.order.from.since(clock.now());
        let needed = needed.saturating_sub(drift.during(needed));

        let mut edits = Vec::new();
        let mut locks = Vec::new();
        for (name, stored) in names.into_iter().zip(found) {
            let is_lock = is_record(&name);
            let is_needed = stored.left() > Some(needed) && !ended.contains(&name);
            let is_counter = name.starts_with(FENCE_PREFIX);
            if !is_counter && !is_needed || is_lock && !RefillScope::Proven.is_proven(&name, &stored) {
                continue;
            }

            let copies =
                agreed(&name, std::slice::from_ref(&stored), self.order.quarantine, *drift).unwrap_or_default();
            edits.extend(copies.into_iter().map(|edit| (name.clone(), edit.sparing())));
            if is_lock {
                locks.push((Bytes::copy_from_slice(&name), stored));
            }
        }

        let is_long = |stored: &Stored| stored.left() > Some(self.order.quarantine);
        let long_locks: Vec<Bytes> = locks.iter().filter(|it| is_long(&it.1)).map(|it| it.0.clone()).collect();
        self.written.extend(locks);
        for request in write_requests(&edits) {
            let occupied = set.write(&self.order.marker, RefillScope::Proven, request).await?;
            self.is_obstructed |= occupied.iter().any(|name| long_locks.contains(name));
        }
        Ok(())
    }

    /// Returns those of the locks `names` whose records, as `found` on the source, have a tombstone on the target.
    async fn ended_on_target(&self, names: &[Bytes], found: &[Stored]) -> Refilled<HashSet<Bytes>> {
        let guard = |(name, stored): (&Bytes, &Stored)| {
            let hash = guard_hash(name, Token::grant_in(stored.text().filter(|_| is_record(name))?));
            Some((name.clone(), Bytes::from([GUARD_PREFIX, hash.as_bytes()].concat())))
        };
        let (locks, guards): (Vec<Bytes>, Vec<Bytes>) = names.iter().zip(found).filter_map(guard).unzip();

        let guards = self.refiller.read_all(self.refiller.set.node, &guards).await?;
        let is_ended = |guard: &Stored| guard.text().is_some_and(|value| value == TOMBSTONE);
        Ok(locks.into_iter().zip(guards).filter(|(_, guard)| is_ended(guard)).map(|(name, _)| name).collect())
    }

    /// Deletes the copies of the locks that have been released meanwhile.
    async fn sweep(&self) -> Refilled<()> {
        if self.written.is_empty() {
            return Ok(());
        }
        sleep(REFILL_SWEEP_DELAY).await;

        for copies in self.written.chunks(REFILL_SCAN_BATCH) {
            let names: Vec<Bytes> = copies.iter().map(|(name, _)| name.clone()).collect();
            let found = self.refiller.read_all(self.order.source, &names).await?;

            let mut edits = Vec::new();
            // A record that has only expired on the source may have been renewed on the target.
            let is_lasting =
                |copy: &Stored| copy.left() > Some(self.refiller.clock.now().since(self.order.ordered_at) * 2);
            for ((name, copy), found) in copies.iter().zip(found).filter(|((_, copy), _)| is_lasting(copy)) {
                edits.extend(leftovers(copy, &[found]).into_iter().map(|edit| (name.clone(), edit)));
            }
            for request in write_requests(&edits) {
                self.refiller.set.write(&self.order.marker, RefillScope::Proven, request).await?;
            }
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
}

impl Edit {
    /// Returns the form of this edit that replaces no other record.
    fn sparing(self) -> Self {
        match self {
            Self::Put(value, life_ms) => Self::Offer(value, life_ms),
            Self::PutReader(token, life_ms) => Self::OfferReader(token, life_ms),
            other => other,
        }
    }
}
