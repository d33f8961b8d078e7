//! Sizes the pages of a scan, so that its time follows the bytes that it moves. No I/O.
//!
//! Each `SCAN` needs the previous one's cursor, so a page takes a round trip however small it is. Pages therefore grow until
//! requests are *slow*: they queue, or take long to run or to transfer, which delays lock operations too.

use std::time::Duration;

use bytes::Bytes;

use crate::limits::{PRIMARIES, REFILL_PAGE};
use crate::lock::NodeId;

/// One iteration over a primary's keys.
pub(super) struct Scan {
    pub(super) node: NodeId,
    pub(super) cursor: Option<u64>,
    /// The names still to be returned, if one command has listed a cluster's whole slot.
    pub(super) listed: Option<Vec<Bytes>>,
    pub(super) has_shown_marker: bool,
    page_size: usize,
    /// The number of slow requests when the previous page began.
    slow_before: Option<u64>,
}

/// Counts the slow requests of one refill.
#[derive(Debug, Default)]
pub(super) struct Delays {
    /// For each primary, the time of its quickest request.
    round_trips: [Option<Duration>; PRIMARIES],
    slow: u64,
}

impl Scan {
    pub(super) fn new(node: NodeId) -> Self {
        let page_size = *REFILL_PAGE.start();
        Self { node, cursor: Some(0), listed: None, has_shown_marker: false, page_size, slow_before: None }
    }

    /// Starts with the largest pages, for a primary on which no lock operation waits.
    pub(super) fn unrestrained(node: NodeId) -> Self {
        Self { page_size: *REFILL_PAGE.end(), ..Self::new(node) }
    }

    pub(super) fn is_done(&self) -> bool {
        self.cursor.is_none()
    }

    /// Returns how many keys to ask for. A page's reads and writes overlap the next two scans, so growth must be gradual.
    pub(super) fn next_page_size(&mut self, delays: &Delays) -> usize {
        let size = match self.slow_before.replace(delays.slow) {
            None => self.page_size,
            Some(before) if before == delays.slow => self.page_size + self.page_size / 2,
            Some(_) => self.page_size / 2,
        };

        self.page_size = size.clamp(*REFILL_PAGE.start(), *REFILL_PAGE.end());
        self.page_size
    }
}

impl Delays {
    /// Records a request that has taken `time`. It may work for the `allowance`, or for as long as it travels.
    pub(super) fn record(&mut self, node: NodeId, time: Duration, allowance: Duration) {
        let round_trip = self.round_trips[node.index()].map_or(time, |quickest| quickest.min(time));
        self.round_trips[node.index()] = Some(round_trip);

        if time > round_trip + round_trip.max(allowance) {
            self.record_slow();
        }
    }

    pub(super) fn record_slow(&mut self) {
        self.slow += 1;
    }
}

#[cfg(test)]
mod tests;
