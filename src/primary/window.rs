//! How many operations may be under way on a link: as many as keep the primary at work, and its answers quick. Pure.
//!
//! What is written cannot be taken back, and is done also when nobody waits for it any more. So no more is written than what is
//! on the way, and what a short queue at the primary holds, by which it is never without work: by Little's law, `under way ×
//! right round trip / measured round trip`. A little more than that lets the windows of several proxies on one primary become
//! equal. It shrinks where the queue is too long, never because few ask.
//!
//! How long something lay at the primary is seen by the primary's clock, which is asked behind each batch: what it shows, less our
//! clock when the batch was written, is the longer the longer the queue is. So a proxy that has too much to do, and reads
//! late, does not take that for the primary's queue. Where the clock is not asked, the round trip has to do.
//!
//! The two clocks drift apart, which would look like a queue that grows or shrinks. Round trips are measured on our clock alone,
//! and bound how much of a change can be queueing; the rest is drift, and moves the baseline ([`Baseline`]).
//!
//! Under lasting load nobody sees the empty way, since queues are in all that is measured: one's own, and those of other
//! proxies. So all let their links run nearly empty now and then, for some milliseconds, and in the same moment: when the
//! primary's clock shows a whole multiple of the interval. With that a proxy that began under load, and took the others'
//! queue for the way, learns better, and a way that has become longer is found.

use std::time::Duration;

use tokio::time::Instant;

/// However slow the answers are, so many may be under way: as many as a primary does in the time of the queue that does so many
/// in a second, and never less than this.
const LEAST_RATE: u64 = 1_600;
const LEAST: usize = 4;
/// With how many it begins: what an ordinary primary does in some milliseconds, and a slow one in less than anybody waits.
const FIRST: usize = 256;
/// With how many places in the queue all begin anew after a look.
const ANEW: usize = 64;
/// What is written at once has questions behind it: where much waits, they are not asked for less than this.
const BATCH: usize = 64;
/// How long operations are to lie at the primary: this fraction of what they are waited for, within bounds. A longer queue makes
/// up for machines that do nothing for some milliseconds now and then.
const QUEUE_FRACTION: u32 = 8;
const SHORTEST_QUEUE: Duration = Duration::from_millis(1);
const LONGEST_QUEUE: Duration = Duration::from_millis(20);
/// A queue is too long when it was for so many times as long without a break.
const PATIENCE: u32 = 3;
/// A queue that is shorter than this fraction of the round trip shows a primary without work.
const IDLE_FRACTION: u32 = 50;
/// How much more than right a window grows in each round trip: the root of the operations in a second, times the queue in units
/// of this.
const SHARE: Duration = Duration::from_millis(80);
/// How often the empty way is looked at: every two seconds, or each power of two of seconds that is so many times the way.
const LOOK_EVERY: Duration = Duration::from_secs(2);
const LOOK_WAYS: u32 = 40;
const LOOK_DOUBLINGS: u32 = 6;
/// How long nearly nothing is written before the way is empty: twice what lies at a primary, since clocks are not quite the same.
const EMPTYING: Duration = LONGEST_QUEUE.saturating_mul(2);
/// For how long it is measured then. The median counts: on a busy machine the least one is rare.
const LOOKING: Duration = Duration::from_millis(10);
const LOOKS: usize = 15;

/// Sizes are counted in thousandths of an operation.
const ONE: u64 = 1_000;

/// The bound of what is unanswered on one link.
#[derive(Debug)]
pub struct Window {
    size: u64,
    most: u64,
    /// For how long somebody waits at the least, of those who asked of late and of those before.
    shortest: (Duration, Duration),
    /// `None` until the first batch has been answered.
    base: Option<Baseline>,
    /// The part of the last round trips that was no queue.
    way: Duration,
    round: Round,
    /// Since when the queue is too long.
    slow_since: Option<Instant>,
    /// It has never been too long.
    is_starting: bool,
    /// When the empty way is to be looked at next, and whether all proxies do it then.
    next_look: Option<(Instant, bool)>,
    look: Option<Look>,
    looks: u32,
    /// All have looked in the same moment.
    has_looked: bool,
}

/// What was written at once, and has been answered.
#[derive(Debug, Clone, Copy)]
pub struct Answered {
    pub written: Instant,
    /// How many operations were unanswered with it.
    pub under_way: usize,
    /// What the primary's clock showed behind it, less ours when it was written, in microseconds.
    pub reached: Option<i64>,
}

/// What is seen while everything that is under way is answered once.
#[derive(Debug)]
struct Round {
    began: Instant,
    /// The least time in the queue, and on the way.
    queued: Duration,
    way: Duration,
    /// The most operations that were under way.
    most: usize,
    /// The largest size that was right by Little's law.
    right: u64,
    /// More was to be written than was allowed.
    is_limited: bool,
}

/// A look at the empty way.
#[derive(Debug)]
struct Look {
    /// What is written from then on finds the primary idle.
    empty_from: Instant,
    /// What was measured of that.
    measured: Vec<Sample>,
    is_common: bool,
}

/// The timing of one batch, in microseconds. Ordered by delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Sample {
    /// The one-way delay plus the unknown offset between the clocks, or the RTT where the primary's clock is not read.
    delay: i64,
    rtt: i64,
}

/// What a batch measures when nothing is queued (compare LEDBAT's base delay).
#[derive(Debug, Clone, Copy)]
struct Baseline {
    typical: Sample,
    /// The shortest RTT since the path was last measured empty.
    min_rtt: i64,
}

impl Baseline {
    /// Moves the base delay by as much as this sample proves the clocks to have drifted, and no further.
    fn follow_drift(&mut self, sample: Sample) {
        self.min_rtt = self.min_rtt.min(sample.rtt);
        // The batch cannot have queued for longer than its RTT exceeds the shortest.
        let lowest = sample.delay.saturating_sub(sample.rtt - self.min_rtt);
        // Nor can it have beaten the typical batch by more than the fastest one did.
        let highest = sample.delay.saturating_add(self.typical.rtt - self.min_rtt);
        self.typical.delay = self.typical.delay.min(highest).max(lowest);
    }
}

impl Round {
    fn new(began: Instant) -> Self {
        Self { began, queued: Duration::MAX, way: Duration::MAX, most: 0, right: 0, is_limited: false }
    }
}

impl Window {
    /// One that is never larger than `most`.
    pub fn new(most: usize, now: Instant) -> Self {
        Self {
            size: in_thousandths(FIRST.min(most)),
            most: in_thousandths(most),
            shortest: (Duration::MAX, Duration::MAX),
            base: None,
            way: Duration::ZERO,
            round: Round::new(now),
            slow_since: None,
            is_starting: true,
            next_look: None,
            look: None,
            looks: 0,
            has_looked: false,
        }
    }

    /// How many operations may be unanswered.
    pub fn size(&self) -> usize {
        let size = usize::try_from(self.size / ONE).unwrap_or(usize::MAX);
        if self.look.is_some() || self.base.is_none() { size.min(LEAST) } else { size }
    }

    /// How many of those that wait are written, where these are unanswered: some at a time, so that the primary has work while
    /// the first are on their way back.
    pub fn allowed(&mut self, waiting: usize, unanswered: usize, now: Instant) -> usize {
        if waiting <= self.size().saturating_sub(unanswered) {
            return waiting;
        }
        self.limited(now);
        let batch = BATCH.min(self.size().div_ceil(2));
        let has_room = unanswered == 0 || unanswered + batch <= self.size();
        if has_room { batch.min(waiting) } else { 0 }
    }

    /// More was to be written than is allowed.
    pub fn limited(&mut self, now: Instant) {
        self.round.is_limited = true;
        if let Some((at, is_common)) = self.next_look.take_if(|(at, _)| *at <= now) {
            // Who begins too late for that looks alone.
            let is_common = is_common && now <= at + EMPTYING / 2;
            let empty_from = if is_common { at + EMPTYING } else { now + EMPTYING };
            self.look = Some(Look { empty_from, measured: Vec::new(), is_common });
        }
    }

    /// Somebody waits for no longer than this.
    pub fn awaited_for(&mut self, timeout: Duration) {
        self.shortest.0 = self.shortest.0.min(timeout);
    }

    pub fn answered(&mut self, batch: Answered, now: Instant) {
        let Answered { written, under_way, reached } = batch;
        let took = now.duration_since(written).max(Duration::from_micros(1));
        let rtt = i64::try_from(micros(took)).unwrap_or(i64::MAX);
        let sample = Sample { delay: reached.unwrap_or(rtt), rtt };
        let base = self.base.get_or_insert(Baseline { typical: sample, min_rtt: rtt });
        base.follow_drift(sample);
        let queued = sample.delay.saturating_sub(base.typical.delay);
        if let Some(look) = &mut self.look {
            if written >= look.empty_from {
                if look.measured.len() < LOOKS {
                    look.measured.push(sample);
                }
                // Who was ready earlier would be in the others' way.
                if now >= look.empty_from + LOOKING {
                    self.end_look(now);
                }
            }
            return;
        }
        let queued = Duration::from_micros(u64::try_from(queued).unwrap_or(0)).min(took);
        let way = took.saturating_sub(queued);
        let right = in_thousandths(under_way).saturating_mul(micros(way + self.queue())) / micros(took);
        let round = &mut self.round;
        (round.queued, round.way) = (round.queued.min(queued), round.way.min(way));
        (round.most, round.right) = (round.most.max(under_way), round.right.max(right));
        if written >= round.began {
            let round = std::mem::replace(round, Round::new(now));
            self.adapt(&round, now);
        }
    }

    /// The primary's clock shows this unix time.
    pub fn clock(&mut self, unix_micros: u64, now: Instant) {
        // One that was not begun in time was not needed: there was no load.
        if self.next_look.is_none_or(|(at, _)| at + 2 * self.aim() < now) {
            let (every, is_common) = self.look_interval();
            let every = micros(every);
            self.next_look = Some((now + Duration::from_micros(every - unix_micros % every), is_common));
        }
    }

    fn adapt(&mut self, round: &Round, now: Instant) {
        let queue = self.queue();
        self.way = round.way;
        if round.queued > queue {
            let since = *self.slow_since.get_or_insert(round.began);
            // Else it is a machine that was busy for a moment.
            if now.duration_since(since) >= PATIENCE * queue {
                // A nearly idle link has not caused the delay, and its few samples say nothing about the primary's capacity. It
                // falls back no further than to the size of a new link (compare TCP's restart window).
                let is_quiet = !round.is_limited && in_thousandths(round.most) <= self.least();
                let target = if is_quiet { in_thousandths(FIRST) } else { round.right };
                self.is_starting &= is_quiet;
                self.size = self.size.min(target.max(self.size / 2));
            }
        } else {
            self.slow_since = None;
            if round.is_limited {
                let is_idle = round.queued < (queue / 4).max(round.way / IDLE_FRACTION);
                let at_least = match (self.is_starting, is_idle) {
                    // No faster than what comes of it is seen.
                    (true, _) => in_thousandths(round.most * 2).clamp(self.size, self.size * 2),
                    (false, true) => self.size + self.size / 4,
                    (false, false) => self.size,
                };
                self.size = round.right.clamp(at_least, self.size * 2);
            }
        }
        if round.is_limited {
            // Depends on nothing but what one gets of the primary: who gets less grows more.
            let in_a_second = round.right.saturating_mul(1_000_000) / micros(self.aim());
            self.size += in_a_second.saturating_mul(ONE).isqrt() * micros(queue) / micros(SHARE);
        }
        self.size = self.size.clamp(self.least().min(self.most), self.most);
    }

    fn end_look(&mut self, now: Instant) {
        let Some(Look { mut measured, is_common, .. }) = self.look.take() else { return };
        measured.sort_unstable();
        let (Some(&median), Some(before)) = (measured.get(measured.len() / 2), self.base) else { return };
        // Alone one sees the others' queue, and learns only that the way is shorter.
        let base = if is_common {
            Baseline { typical: median, min_rtt: measured.iter().map(|sample| sample.rtt).fold(median.rtt, i64::min) }
        } else {
            Baseline { typical: median.min(before.typical), ..before }
        };
        let change = base.typical.delay.saturating_sub(before.typical.delay);
        let longer = Duration::from_micros(change.max(0).unsigned_abs());
        let shorter = Duration::from_micros(change.min(0).unsigned_abs());
        // On another way the window was much too small.
        self.is_starting |= longer > 2 * self.aim();
        // What is under way on the way itself is kept. For their places in the queue all begin anew, and equal.
        let on_the_way = self.size.saturating_mul(micros(self.way.saturating_sub(shorter))) / micros(self.aim());
        self.size = self.size.min(on_the_way + in_thousandths(ANEW));
        self.way = (self.way + longer).saturating_sub(shorter);
        self.base = Some(base);
        self.looks += 1;
        self.has_looked |= is_common;
        self.shortest = (Duration::MAX, self.shortest.0);
        self.round = Round::new(now);
    }

    /// The time from one look to the next, and whether it is the same for all: who has just begun looks more often.
    fn look_interval(&self) -> (Duration, bool) {
        let enough = self.way.saturating_mul(LOOK_WAYS);
        let doublings = (0..LOOK_DOUBLINGS).find(|doublings| LOOK_EVERY * (1 << doublings) >= enough);
        let doublings = doublings.unwrap_or(LOOK_DOUBLINGS);
        (LOOK_EVERY * (1 << doublings.min(self.looks)), doublings <= self.looks)
    }

    /// How long operations are to lie at the primary.
    pub fn queue(&self) -> Duration {
        let shortest = self.shortest.0.min(self.shortest.1);
        let queue = (shortest / QUEUE_FRACTION).clamp(SHORTEST_QUEUE, LONGEST_QUEUE);
        // What it takes for the way may be the others' queue: then theirs is long enough for all.
        if self.has_looked { queue } else { SHORTEST_QUEUE.max(queue / 2) }
    }

    /// The smallest size: answers that are late for another reason would else leave the primary without work.
    fn least(&self) -> u64 {
        in_thousandths(LEAST).max(LEAST_RATE * micros(self.queue()) / 1_000)
    }

    /// What round trips should take.
    pub fn aim(&self) -> Duration {
        self.way + self.queue()
    }
}

fn in_thousandths(operations: usize) -> u64 {
    (operations as u64).saturating_mul(ONE)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;
