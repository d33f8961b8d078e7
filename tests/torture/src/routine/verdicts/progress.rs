//! Somebody gets it: a lock that clients keep asking for does not stay free for 3 s.
//!
//! Only grants that reached a client count. The oracle does not know the queue, so no waiter excuses anything.

use std::time::Duration;

use support::contention::Mode;

use super::{Harm, Judge, MAX_DELAY};
use crate::routine::journal::{Hold, Step};
use crate::routine::periods::{Period, gaps, length, union};

/// Clients keep asking if each reply is followed by a request within this time.
const MAX_PAUSE: Duration = Duration::from_secs(1);

impl Judge<'_> {
    pub(super) fn progress(&mut self) {
        let explained = union(in_use(&self.lock.holds).into_iter().chain(self.uncovered.clone()));
        for idle in self.demand().iter().flat_map(|demand| gaps(demand, &explained)) {
            if !self.is_starved(&idle) {
                self.verdict.longest_idle = self.verdict.longest_idle.max(length(&idle));
            }
            // A lock is taken up to a round trip before its client has the grant.
            if length(&idle) > MAX_DELAY + self.entries.timing.round_trip(&idle) {
                let requests = self.lock.requests.iter().filter(|request| idle.contains(&request.sent)).count();
                self.note(Harm::Idle, &idle, format!("free during {idle:.3?}, with {requests} requests and no grant"));
            }
        }
    }

    /// Returns the periods in which clients kept asking proxies that could serve them.
    fn demand(&self) -> Vec<Period> {
        let takes = self.lock.calls.iter().filter(|call| matches!(call.step, Step::Take(_)));
        let takes = takes.filter(|call| !self.is_interrupted(call) && !self.is_isolated(call));
        let bridged = union(takes.map(|call| call.during.start..call.during.end + MAX_PAUSE));
        bridged.into_iter().map(|period| period.start..period.end.saturating_sub(MAX_PAUSE)).collect()
    }
}

/// Returns a period from each grant until the lock, or one of its permits, is free. It is empty if one is free already.
fn in_use(holds: &[Hold]) -> Vec<Period> {
    let mut grants: Vec<_> = holds.iter().map(|hold| &hold.request).collect();
    grants.sort_by_key(|grant| grant.answered);

    let mut periods = Vec::new();
    let mut ends = Vec::new();
    for grant in grants {
        ends.extend(grant.released);
        ends.retain(|end| *end > grant.answered);
        ends.sort_unstable();

        let capacity = if let Mode::Permits(permits) = grant.mode { permits } else { 1 };
        periods.push(grant.answered..*ends.iter().nth_back(capacity - 1).unwrap_or(&grant.answered));
    }
    periods
}
