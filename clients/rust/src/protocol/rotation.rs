//! The order in which a client tries its proxies: round robin, starting with the one that worked last.

use std::time::Duration;

use tokio::time::sleep;

use super::time::{between, random};

/// The upper bound of the first backoff. It doubles with each cycle through the proxies.
pub const FIRST_BACKOFF: Duration = Duration::from_millis(50);
const MAX_DOUBLINGS: usize = 6;

/// A position in a list of proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    count: usize,
    first: usize,
    /// Number of attempts since the last success.
    tried: usize,
}

impl Rotation {
    /// Starts with the first of `count` proxies. Returns `None` if there is none.
    pub fn new(count: usize) -> Option<Self> {
        (count > 0).then_some(Self { count, first: 0, tried: 0 })
    }

    pub fn count(self) -> u32 {
        u32::try_from(self.count).unwrap_or(u32::MAX)
    }

    /// Returns the index of the proxy for the next attempt.
    pub fn current(self) -> usize {
        (self.first + self.tried) % self.count
    }

    /// Returns how many proxies have not been tried since the last success, including the current one.
    pub fn untried(self) -> usize {
        self.count.saturating_sub(self.tried)
    }

    /// Moves to the next proxy. Returns whether that completes a cycle through all of them.
    pub fn advance(&mut self) -> bool {
        self.tried += 1;
        self.current() == self.first
    }

    /// Records that `proxy` works, so that the next attempt uses it.
    pub fn settle(&mut self, proxy: usize) {
        self.first = proxy;
        self.tried = 0;
    }

    /// Stays with the current proxy, and forgets the failures so far.
    pub fn stay(&mut self) {
        self.settle(self.current());
    }

    /// Returns how often all proxies have failed since the last success.
    pub fn cycles(self) -> usize {
        self.tried / self.count
    }

    /// Moves to the next proxy after a failure. After each cycle, backs off with full jitter, for at most `time_left`.
    /// Returns false if all proxies have failed and no time is left.
    pub async fn fail_over(&mut self, time_left: Duration) -> bool {
        let longest = FIRST_BACKOFF * (1 << self.cycles().min(MAX_DOUBLINGS));
        let is_cycle_complete = self.advance();
        if time_left.is_zero() {
            return self.untried() > 0;
        }

        if is_cycle_complete {
            sleep(between(Duration::from_millis(1), longest, random()).min(time_left)).await;
        }
        true
    }
}
