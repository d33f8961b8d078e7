//! Fencing tokens: each grant gets a number larger than that of every earlier grant of the same key.
//!
//! Each primary keeps a counter per key, which only one operation changes. *raise(F)* returns the previous value, and
//! sets the counter to F if it was absent or smaller. In that case the primary has **accepted** F.
//!
//! 1. Every request that can produce a vote (the SET, a take-over) is followed by raise(F), with F taken from the fence
//!    clock. The grant needs a quorum of primaries *each of which both granted the lock and accepted F*. F is then the
//!    fencing token. This takes one round trip.
//! 2. If the lock is won but too few primaries accepted F, the next number F' above the clock and every number seen is
//!    chosen. raise(F') is sent to every primary that granted the lock, including those that grant it later, followed by
//!    a read that checks that the record still belongs to this attempt. A primary counts if it accepted F' and still had
//!    the record. A primary that has merely not replied is waited for, and so are primaries that have not voted yet, as
//!    long as they could complete the quorum. If a slow primary completes the quorum for F in the meantime, F is used.
//! 3. Refused attempts raise the counters too. If a reply shows that one has outbid F', step 2 is repeated with a margin
//!    of 2^k ms, at most [`FENCE_RETRIES`] times.
//!
//! The clock stands in for a counter that is lost, so the numbers must not run ahead of it. Step 2 therefore adds only
//! 1 µs to a counter: with more, a busy lock would need step 2 for every grant, and gain on the clock with each.
//!
//! # Why the later of two grants has the larger number
//!
//! Let A be granted with number a, and later B with b. Quorums overlap, so some primary p granted both locks and
//! accepted both numbers. On p, each acceptance happened during the lifetime of that grant's own record (see below).
//! Two records of one key never exist on p at the same time (SET NX; a take-over replaces the previous record), so A's
//! acceptance came first. From then on p's counter is at least a, and p accepts only larger numbers, so b > a. The
//! argument does not depend on clocks as long as p keeps its counter.
//!
//! The raise follows the SET or take-over on the same connection, so it remains to show that the record still existed
//! at the raise. It could have disappeared in three ways. If it expired, no validity remains when the reply arrives,
//! and there is no grant. It cannot have been released, because no client knows the token yet. But it can have been
//! taken over by a concurrent request of the same owner through another proxy, since commands from other connections
//! may run between the SET and the raise. An attempt with an owner therefore reads the record after each raise, and
//! ignores the acceptance if the record is no longer its own: it may have come after the acceptance of the grant that
//! took the record over.
//!
//! Three obvious simplifications are unsafe. If an acceptance by a primary that refused the lock counted, p could
//! accept b before or during the lifetime of A's record. If a majority *of the granting primaries* were enough, the two
//! sets of acceptances need not overlap: with five primaries, A is granted by 1, 2, 3 and accepted by 1 and 2, and B is
//! granted by 3, 4, 5. Without the read, a grant that was taken over could end up with the larger number.
//!
//! # Changes of the members
//!
//! Quorums still overlap after one change of the members, and an added member gets the counters by its refill. A
//! removal copies nothing. So after two removals, the remaining members may lack the last number of a lock that was not
//! taken in between. The next one then comes from their clocks, which have had the wait after a removal, at least
//! `max_ttl_ms`, to pass it.

use core::time::Duration;

use super::tally::{NodeId, NodeSet, Quorum};
use crate::limits::{FENCE_RETRIES, PRIMARIES};

/// A fencing token. It approximates Unix time in microseconds, and stays below 2^53 so that languages with only
/// floating-point numbers represent it exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FenceNumber(u64);

impl FenceNumber {
    /// The smallest valid fencing token.
    pub const SMALLEST: Self = Self(1);

    /// Returns `None` if `number` is 0 or at least 2^53.
    pub const fn new(number: u64) -> Option<Self> {
        if number == 0 || number >= 1 << 53 { None } else { Some(Self(number)) }
    }

    pub const fn value(self) -> u64 {
        self.0
    }

    const fn plus(self, micros: u64) -> Option<Self> {
        Self::new(self.0 + micros)
    }
}

/// The value of a primary's fencing counter before a request to raise it, or `None` if the counter was absent.
pub type CounterBefore = Option<FenceNumber>;

/// Whether a lock's record still held the attempt's token after a primary raised the lock's fencing counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RecordCheck {
    /// The lock's key still held the attempt's token, or no check was needed, because no later request of the same
    /// `OWNER` can replace this attempt's token.
    Kept,
    /// The lock's key was missing or held another value, so this primary does not count as having accepted the fencing
    /// number.
    Lost,
}

/// A primary's reply to a request to raise a lock's fencing counter to a given number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RaiseVote {
    /// The primary executed the request. The fields are the fencing counter's previous value, and whether the lock's
    /// record still held the attempt's token afterwards.
    Raised(CounterBefore, RecordCheck),
    /// The primary gave no usable reply, so it may or may not have raised the fencing counter.
    Silent,
    /// The request was never sent.
    Unsent,
}

/// The next action needed to get a fencing token for a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FenceStep {
    /// A quorum both granted the lock and raised its fencing counter to this number, which is therefore the fencing
    /// token.
    Settled(FenceNumber),
    /// Raise the fencing counter to this number on these primaries, which granted the lock, and pass the replies to
    /// [`Fence::handle_raise`].
    Raise(FenceNumber, NodeSet),
    /// Wait for the next reply.
    Wait,
    /// No fencing token can be chosen: too many primaries did not reply, or their counters were repeatedly ahead of the
    /// proposed number.
    Failed,
}

/// The state machine that chooses the fencing token of one grant. It takes votes and clock readings, and returns steps.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Fence {
    quorum: Quorum,
    /// The fence clock when the attempt began.
    began: FenceNumber,
    /// For each primary, the fencing number that was proposed to it together with the latest request to store the
    /// attempt's token.
    raised: [FenceNumber; PRIMARIES],
    /// The primaries that accepted the fencing number sent with the attempt's token, because their fencing counter was
    /// absent or smaller.
    accepted: NodeSet,
    /// The largest fencing number that was read from a primary, proposed to one, or taken from the clock.
    largest: FenceNumber,
    retry: Option<Retry>,
}

/// The state of a retry with a larger fencing number, after too few primaries accepted the first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Retry {
    number: FenceNumber,
    /// Number of earlier retries with a larger fencing number. The margin doubles with each.
    step: u32,
    sent: NodeSet,
    replied: NodeSet,
    /// The primaries that raised their counter to this retry's number while they still held the attempt's lock record.
    counted: NodeSet,
    /// Whether a reply showed a fencing counter at least as large as this retry's number, so that a larger one is worth
    /// trying.
    is_outbid: bool,
}

impl Fence {
    /// Creates the fencing state for a lock attempt that is about to be sent to all primaries. `clock` is the first
    /// number proposed as the fencing token, taken from the current time.
    pub fn new(quorum: Quorum, clock: FenceNumber) -> Self {
        Self { quorum, began: clock, raised: [clock; PRIMARIES], accepted: NodeSet::EMPTY, largest: clock, retry: None }
    }

    /// Records that the attempt has taken this long, so that a retry exceeds the numbers that rivals have sent since.
    pub fn handle_elapsed(&mut self, elapsed: Duration) {
        self.observe(u32::try_from(elapsed.as_micros()).ok().and_then(|micros| self.began.plus(micros.into())));
    }

    /// Returns the fencing number to propose after a take-over on `nodes`.
    ///
    /// It must be a new number. The attempt has already proposed one together with its `SET`, which these primaries
    /// refused. If they accepted that number, they did so while the previous grant's record still existed, so that
    /// acceptance does not count.
    pub fn for_take_over(&mut self, nodes: NodeSet, clock: FenceNumber) -> FenceNumber {
        let number = self.largest.plus(1).unwrap_or(self.largest).max(clock);
        self.largest = number;
        for node in nodes.iter() {
            self.raised[node.index()] = number;
            self.accepted.remove(node);
        }
        number
    }

    /// Records a primary's reply to the first request to raise its fencing counter, which directly followed the request
    /// to store the attempt's token. `before` is the counter's previous value, and `record` says whether the lock's
    /// record was kept between the two requests.
    ///
    /// Whether the primary granted the lock is passed to [`poll`](Self::poll). If it did not, the reply only updates
    /// the largest number seen.
    pub fn handle_first(&mut self, node: NodeId, before: CounterBefore, record: RecordCheck) {
        self.observe(before);
        if record == RecordCheck::Kept && before.is_none_or(|before| before < self.raised[node.index()]) {
            self.accepted.insert(node);
        }
    }

    /// Records a primary's reply to a retry that raises its fencing counter to `number`. `before` is the counter's
    /// previous value, and `record` says whether the lock's record still belonged to this attempt.
    pub fn handle_raise(&mut self, node: NodeId, number: FenceNumber, before: CounterBefore, record: RecordCheck) {
        self.observe(before);
        let Some(retry) = self.retry.as_mut().filter(|retry| retry.number == number) else { return };
        if !retry.sent.contains(node) || retry.replied.contains(node) {
            return;
        }
        retry.replied.insert(node);
        if before.is_some_and(|before| before >= number) {
            retry.is_outbid = true;
        } else if record == RecordCheck::Kept {
            retry.counted.insert(node);
        }
    }

    /// Records that a primary gave no usable reply to a retry that raises its fencing counter to `number`.
    pub fn handle_silence(&mut self, node: NodeId, number: FenceNumber) {
        if let Some(retry) = self.retry.as_mut().filter(|retry| retry.number == number) {
            retry.replied.insert(node);
        }
    }

    /// Returns the next step towards a fencing token. `granted` are the primaries that granted the lock (at least a
    /// quorum), and `outstanding` those that have not voted yet. Call it again after every vote.
    pub fn poll(&mut self, granted: NodeSet, outstanding: NodeSet) -> FenceStep {
        if let Some(number) = self.accepted_by_quorum(granted) {
            return FenceStep::Settled(number);
        }
        let needed = self.quorum.needed();
        let Some(retry) = &mut self.retry else { return self.start_retry(0, granted) };
        let late = granted.without(retry.sent);
        let pending = retry.sent.without(retry.replied).len();
        if retry.counted.len() >= needed {
            FenceStep::Settled(retry.number)
        } else if !late.is_empty() {
            retry.sent = granted;
            FenceStep::Raise(retry.number, late)
        } else if retry.counted.len() + pending >= needed {
            FenceStep::Wait
        } else if retry.is_outbid && retry.step < FENCE_RETRIES {
            let next = retry.step + 1;
            self.start_retry(next, granted)
        } else if retry.counted.len() + pending + outstanding.len() >= needed {
            FenceStep::Wait
        } else {
            FenceStep::Failed
        }
    }

    fn start_retry(&mut self, step: u32, granted: NodeSet) -> FenceStep {
        let margin = if step == 0 { 1 } else { 1_000 << step };
        let Some(number) = self.largest.plus(margin) else { return FenceStep::Failed };
        self.largest = number;
        self.retry = Some(Retry {
            number,
            step,
            sent: granted,
            replied: NodeSet::EMPTY,
            counted: NodeSet::EMPTY,
            is_outbid: false,
        });
        FenceStep::Raise(number, granted)
    }

    /// Returns the fencing number, if any, that a quorum of the `granted` primaries accepted without a retry.
    fn accepted_by_quorum(&self, granted: NodeSet) -> Option<FenceNumber> {
        let counted = || granted.iter().filter(|node| self.accepted.contains(*node));
        let numbers = || counted().map(|node| self.raised[node.index()]);
        numbers().find(|number| numbers().filter(|other| other == number).count() >= self.quorum.needed())
    }

    fn observe(&mut self, before: CounterBefore) {
        self.largest = self.largest.max(before.unwrap_or(self.largest));
    }
}

#[cfg(test)]
mod tests;
