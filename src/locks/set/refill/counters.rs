//! Copies only the fencing counters, to a primary that has to wait out its quarantine.
//!
//! Its lost locks expire meanwhile, but a fencing token never does. After the loss of a majority, the survivors may have
//! the only copies of the last ones, and a quorum without them would issue the next from its clocks.

use super::{RefillError, RefillProgress, Refilled, Refiller, Scan, agreed, read_chunks, write_requests};
use crate::limits::{REFILL_RETRY_MAX, REFILL_SCAN_BATCH};
use crate::lock::{FENCE_PREFIX, Moment, NodeId, NodeSet};
use crate::primary::{Epoch, RefillOrder};

/// This proxy's progress with the counters of one primary.
#[derive(Debug, Default)]
pub(super) struct CountersCopied {
    /// The loss to which `sources` applies.
    epoch: Option<Epoch>,
    sources: NodeSet,
    retry_at: Option<Moment>,
}

impl Refiller {
    /// Copies the counters of each source that has not been copied since the loss.
    pub(super) async fn copy_counters(&self, copied: &mut CountersCopied) {
        let Some(order) = self.set.counters_order() else { return };
        if copied.epoch != Some(order.marker.epoch) {
            *copied = CountersCopied { epoch: Some(order.marker.epoch), ..CountersCopied::default() };
        }
        for (source, _) in &order.sources {
            if copied.sources.contains(*source) || copied.retry_at > Some(self.clock.now()) {
                continue;
            }
            match self.copy_counters_from(*source, &order).await {
                Ok(()) => copied.sources.insert(*source),
                Err(_) => copied.retry_at = Some(self.clock.now().after(REFILL_RETRY_MAX)),
            }
            self.set.release_claim(&order.marker).await;
        }
    }

    async fn copy_counters_from(&self, source: NodeId, order: &RefillOrder) -> Refilled<()> {
        // The counters are the proxy's own keys, so only `refill: off` forbids this.
        match self.set.check_vetoes(&[self.set.node, source]).await {
            Ok(()) | Err(RefillError::Upstream) => {}
            Err(error) => return Err(error),
        }

        let mut scan = Scan::new(source, REFILL_SCAN_BATCH);
        while !scan.is_done() {
            // A refill that has become possible copies the counters too.
            self.set.counters_order().ok_or(RefillError::Changed)?;
            // Proxies take turns, since the sources are busy with reclaims.
            self.set.claim(&order.marker, RefillProgress::default()).await?;
            let mut names = self.set.scan(&mut scan).await?;
            names.retain(|name| name.starts_with(FENCE_PREFIX));
            let mut edits = Vec::new();
            while let Some(chunk) = read_chunks(&names).next() {
                let found = self.set.read(source, chunk).await?;
                for (name, stored) in names.drain(..found.len()).zip(found) {
                    let raises = agreed(&name, &[stored], order.quarantine, self.drift).unwrap_or_default();
                    edits.extend(raises.into_iter().map(|edit| (name.clone(), edit)));
                }
            }
            for request in write_requests(&edits) {
                self.set.write(&order.marker, self.scope, request).await?;
            }
        }
        Ok(())
    }
}
