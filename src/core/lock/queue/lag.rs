//! Corrects the arrival times that this proxy gave while its clock lagged.
//!
//! A machine whose clock has stood still reads its requests together with the notices that show how late it is. Those
//! requests would overtake the waiters that have joined elsewhere during the pause.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Queues, WaiterId};
use crate::lock::{Arrival, Moment};

/// How soon after a request the lag must show.
const CATCH_UP_TIME: Duration = Duration::from_millis(250);
/// Beyond the round trip, a smaller lag does not affect the promised order.
const TOLERATED_LAG: Duration = Duration::from_millis(20);

impl<W: Clone, E: Clone> Queues<W, E> {
    /// Takes the arrival clock's `reading` after it may have advanced.
    pub(super) fn correct_lag(&mut self, reading: Arrival) {
        let now = self.context.now;
        let tolerance = TOLERATED_LAG + self.context.round_trip;

        // A backlog of notices advances the clock in small steps, so they are added up.
        let origin = reading.before(now.since(Moment::from_micros(0)));
        if origin <= self.context.origin.after(tolerance) {
            self.context.origin = origin.min(self.context.origin);
            return;
        }
        self.context.origin = origin;

        let mut lagging: Vec<(WaiterId, Arrival)> = Vec::new();
        for waiter in self.waiters.values().rev().take_while(|it| now.since(it.joined_at) <= CATCH_UP_TIME) {
            let arrival = reading.before(now.since(waiter.joined_at));
            let has_kept_place = waiter.rank.listed.arrival != waiter.arrival;
            if !has_kept_place && arrival > waiter.arrival {
                lagging.push((waiter.rank.id, arrival));
            }
        }

        for (id, arrival) in lagging {
            self.waiters.entry(id).and_modify(|waiter| waiter.arrival = arrival);
            self.move_to(id, arrival);
        }
    }
}
