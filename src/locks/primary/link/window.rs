//! Delay-based congestion control for a link: limits the operations in flight so that the primary stays busy and its
//! replies stay fast. No I/O.
//!
//! A written operation cannot be cancelled, and the primary executes it even after its caller has timed out. So the
//! window covers only the bandwidth-delay product plus a short queue at the primary, which keeps the primary from going
//! idle. By Little's law, that is `in flight × target RTT / measured RTT`. A small additive increase on top makes the
//! windows of several proxies on one primary converge. The window shrinks when the queue is too long, never because
//! demand is low.
//!
//! Queueing delay is measured as one-way delay, as in LEDBAT. Each batch ends by reading the primary's clock, and that
//! reading minus our clock at the time of the write grows with the queue. So an overloaded proxy that reads its replies
//! late does not mistake its own delay for queueing at the primary. If the primary's clock is not read, the RTT is used
//! instead.
//!
//! Delay on the way back therefore looks like a longer path, which calls for a larger window. But that delay can itself
//! grow with the window: Dragonfly holds replies back while it has more commands to run, and a proxy that is short of
//! CPU reads later the more work it admits. A ceiling on the RTT breaks this feedback loop.
//!
//! The two clocks drift apart, which would look like a queue that grows or shrinks. RTTs are measured on our clock
//! alone, and bound how much of a change can be queueing; the rest is drift, and moves the baseline ([`Baseline`]).
//!
//! Under sustained load every sample includes queueing delay, from this proxy or from others, so the base delay cannot
//! be observed. All proxies therefore periodically drain their links for some milliseconds to measure it (compare BBR's
//! `ProbeRTT`). These base delay probes are synchronized: they start when the primary's clock reaches a multiple of the
//! probe interval. They correct a proxy that started under load and mistook the other proxies' queue for path delay,
//! and they detect a path that has become longer.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::Instant;

/// The rate, in operations per second, that sets the minimum congestion window: this rate times the shortest RTT and
/// the target queueing delay, but at least `MIN_WINDOW` operations.
const MIN_RATE: u64 = 1_600;
/// The longest RTT for which the minimum window allows. A new link's RTTs may include other proxies' queues.
const MIN_RATE_RTT: Duration = Duration::from_millis(60);
const MIN_WINDOW: usize = 4;
/// The initial congestion window, in operations. A typical primary executes this many in a few milliseconds, and a slow
/// one before they time out.
const INITIAL_WINDOW: usize = 256;
/// After the link has been drained to measure its base delay, the congestion window is capped at the bandwidth-delay
/// product plus this many operations, so that all proxies restart with an equal share of the primary's queue.
const RESTART_QUEUE: usize = 64;
/// Maximum number of operations per batch while the congestion window is full. Sending this many together amortizes the
/// reads of the clock and the marker that end every batch.
const BATCH: usize = 64;
/// The target queueing delay at the primary is the operations' timeout divided by this, clamped between
/// `SHORTEST_QUEUE` and `LONGEST_QUEUE`. A longer queue keeps the primary busy when a machine stalls for a few
/// milliseconds.
const QUEUE_FRACTION: u32 = 8;
const SHORTEST_QUEUE: Duration = Duration::from_millis(1);
const LONGEST_QUEUE: Duration = Duration::from_millis(20);
/// The congestion window shrinks once the queueing delay has stayed above its target for a period of
/// `SHRINK_DELAY × target`.
const SHRINK_DELAY: u32 = 3;
/// The congestion window shrinks if a round trip, wherever its time is spent, exceeds the shortest one by the
/// operations' timeout divided by this. The margin is wide because a release may wait several round trips for a slot in
/// the window before its own begins.
const REPLY_DELAY_FRACTION: u32 = 12;
/// The bounds of that delay. The lower one leaves room for the target queueing delay.
const REPLY_DELAY: RangeInclusive<Duration> = LONGEST_QUEUE.saturating_mul(2)..=Duration::from_millis(250);
/// The primary counts as idle if its queueing delay is below the network round-trip time (without queueing) divided by
/// this.
const IDLE_FRACTION: u32 = 50;
/// Scales the additive increase of the congestion window: each RTT, it grows by `sqrt(operations per second) × target
/// queueing delay` divided by this constant.
const INCREASE_SCALE: Duration = Duration::from_millis(80);
/// Interval between base delay probes, which briefly drain the link to measure its delay without queueing. It is
/// doubled, at most `PROBE_DOUBLINGS` times, until it is at least `PROBE_RTTS` network round trips.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_RTTS: u32 = 40;
const PROBE_DOUBLINGS: u32 = 6;
/// How long the link is drained before its base delay is measured. It is twice the longest target queueing delay,
/// because all proxies must drain together and their clocks differ slightly.
const DRAIN_TIME: Duration = LONGEST_QUEUE.saturating_mul(2);
/// How long the link's base delay is sampled once the link has drained. The median sample is used, because on a busy
/// machine the minimum is rarely reached.
const SAMPLE_TIME: Duration = Duration::from_millis(10);
const MAX_SAMPLES: usize = 15;

/// The scale of the congestion window's fixed-point arithmetic: sizes are counted in thousandths of an operation, so
/// this value is one operation.
const ONE: u64 = 1_000;

/// The congestion window of one link: the limit on its operations in flight.
#[derive(Debug)]
pub(crate) struct Window {
    size: u64,
    max_size: u64,
    /// The shortest operation timeout seen in the current interval between base delay measurements, and in the previous
    /// interval. The smaller one sets the target queueing delay.
    shortest: (Duration, Duration),
    /// Derived from `shortest` and `has_probed`, and cached because every batch needs it several times.
    target_delay: Duration,
    /// The link's delay when nothing is queued at the primary. `None` until the first batch has been answered.
    base: Option<Baseline>,
    /// The recent round-trip time to the primary, without queueing delay.
    path_rtt: Duration,
    /// The shortest RTT of this connection. It never rises, so no queue can enlarge the minimum window.
    shortest_rtt: Duration,
    round: RoundTrip,
    /// Since when the queueing delay at the primary has been above its target; `None` while it is not.
    slow_since: Option<Instant>,
    /// Whether the congestion window is in slow start, as in TCP. Slow start ends when the queueing delay first stays
    /// above its target.
    in_slow_start: bool,
    /// When the connection is next drained to measure its base delay, and `true` if the other proxies drain theirs at
    /// the same time. `None` if no measurement is scheduled.
    next_probe: Option<(Instant, bool)>,
    probe: Option<DelayProbe>,
    probes_done: u32,
    /// Whether the link's base delay has been measured while all proxies were draining their links. Until then, it may
    /// include other proxies' queues.
    has_probed: bool,
}

/// The measurements of a batch whose replies have arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answered {
    pub(crate) written: Instant,
    /// Number of operations in flight when the batch was written, including its own.
    pub(crate) in_flight: usize,
    /// The batch's one-way delay in microseconds, including the offset between the clocks: the primary's clock when it
    /// finished the batch, minus the proxy's clock when it wrote the batch. `None` if the primary's clock was not read.
    pub(crate) one_way_delay: Option<i64>,
}

/// The measurements of a connection to a primary during one network round trip, from which its congestion window is
/// adjusted.
#[derive(Debug)]
struct RoundTrip {
    began: Instant,
    /// The minimum queueing delay of any batch during this round trip.
    queued: Duration,
    /// The minimum round-trip time without queueing delay, over the batches of this round trip.
    path_rtt: Duration,
    /// The longest round-trip time of any batch during this round trip.
    max_rtt: Duration,
    /// The maximum number of operations in flight during this round trip.
    max_in_flight: usize,
    /// The largest congestion window that Little's law (`in flight × target RTT / measured RTT`) gave for any batch of
    /// this round trip, in thousandths of an operation.
    ideal_size: u64,
    /// Whether a full congestion window delayed any operation during this round trip.
    is_limited: bool,
}

/// A measurement in progress of a connection's delay without queueing (compare BBR's `ProbeRTT`): the proxy lets its
/// requests drain, and then samples the delay.
#[derive(Debug)]
struct DelayProbe {
    /// When the primary's queue is assumed to have drained. Only batches written from then on are used to measure the
    /// base delay.
    empty_from: Instant,
    /// The delay samples of the batches that were written after the link had drained.
    measured: Vec<Sample>,
    is_synchronized: bool,
}

/// The timing of one batch, in microseconds. Ordered by delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Sample {
    /// The one-way delay plus the unknown offset between the clocks, or the RTT where the primary's clock is not read.
    delay: i64,
    rtt: i64,
}

/// The delay and round-trip time of a batch when nothing is queued at the primary (compare LEDBAT's base delay).
#[derive(Debug, Clone, Copy)]
struct Baseline {
    typical: Sample,
    /// The shortest round-trip time, in microseconds, since all proxies last drained their links to measure the base
    /// delay.
    min_rtt: i64,
}

impl Baseline {
    /// Corrects the base one-way delay for drift between the proxy's and the primary's clocks. Only the part of the
    /// sample's delay change that its round-trip time cannot explain counts as drift.
    fn follow_drift(&mut self, sample: Sample) {
        self.min_rtt = self.min_rtt.min(sample.rtt);
        // The batch cannot have queued for longer than its RTT exceeds the shortest.
        let lowest = sample.delay.saturating_sub(sample.rtt - self.min_rtt);
        // Nor can it have beaten the typical batch by more than the fastest one did.
        let highest = sample.delay.saturating_add(self.typical.rtt - self.min_rtt);
        self.typical.delay = self.typical.delay.min(highest).max(lowest);
    }
}

impl RoundTrip {
    fn new(began: Instant) -> Self {
        Self {
            began,
            queued: Duration::MAX,
            path_rtt: Duration::MAX,
            max_rtt: Duration::ZERO,
            max_in_flight: 0,
            ideal_size: 0,
            is_limited: false,
        }
    }
}

impl Window {
    /// Creates a congestion window that never exceeds `max_size` operations in flight.
    pub(crate) fn new(max_size: usize, now: Instant) -> Self {
        Self {
            size: in_thousandths(INITIAL_WINDOW.min(max_size)),
            max_size: in_thousandths(max_size),
            shortest: (Duration::MAX, Duration::MAX),
            target_delay: target_delay(Duration::MAX, false),
            base: None,
            path_rtt: Duration::ZERO,
            shortest_rtt: Duration::MAX,
            round: RoundTrip::new(now),
            slow_since: None,
            in_slow_start: true,
            next_probe: None,
            probe: None,
            probes_done: 0,
            has_probed: false,
        }
    }

    /// Returns the maximum number of operations in flight.
    pub(crate) fn size(&self) -> usize {
        let size = usize::try_from(self.size / ONE).unwrap_or(usize::MAX);
        if self.probe.is_some() || self.base.is_none() { size.min(MIN_WINDOW) } else { size }
    }

    /// Returns how many of the `waiting` operations may be written while `unanswered` are in flight. If not all fit,
    /// they go in small batches, so that the primary has work while earlier replies travel back.
    pub(crate) fn allowed(&mut self, waiting: usize, unanswered: usize, now: Instant) -> usize {
        self.allowed_with(0, waiting, unanswered, now)
    }

    /// Like [`allowed`](Self::allowed), for a window with `extra` slots. Its batches grow with it, or the commands that
    /// end each batch would take much of an overloaded primary's time.
    pub(crate) fn allowed_with(&mut self, extra: usize, waiting: usize, unanswered: usize, now: Instant) -> usize {
        if waiting <= (self.size() + extra).saturating_sub(unanswered) {
            return waiting;
        }
        // This may start a probe, which shrinks the window.
        self.limited(now);
        let size = self.size() + extra;
        let batch = BATCH.min(size.div_ceil(2));
        let has_capacity = unanswered == 0 || unanswered + batch <= size;
        if has_capacity { batch.min(waiting) } else { 0 }
    }

    /// Records that the congestion window was full and delayed operations. If a measurement of the base delay is due,
    /// starts draining the link for it.
    pub(crate) fn limited(&mut self, now: Instant) {
        self.round.is_limited = true;
        if let Some((at, is_synchronized)) = self.next_probe.take_if(|(at, _)| *at <= now) {
            // A probe that starts too late is not synchronized with the other proxies.
            let is_synchronized = is_synchronized && now <= at + DRAIN_TIME / 2;
            let empty_from = if is_synchronized { at + DRAIN_TIME } else { now + DRAIN_TIME };
            self.probe = Some(DelayProbe { empty_from, measured: Vec::new(), is_synchronized });
        }
    }

    /// Records the timeout of an operation. The shortest timeout determines the target queueing delay.
    pub(crate) fn record_timeout(&mut self, timeout: Duration) {
        if timeout < self.shortest.0 {
            self.shortest.0 = timeout;
            self.target_delay = target_delay(self.shortest_timeout(), self.has_probed);
        }
    }

    pub(crate) fn answered(&mut self, batch: Answered, now: Instant) {
        let Answered { written, in_flight, one_way_delay } = batch;
        let took = now.duration_since(written).max(Duration::from_micros(1));
        self.shortest_rtt = self.shortest_rtt.min(took);
        let rtt = i64::try_from(micros(took)).unwrap_or(i64::MAX);
        let sample = Sample { delay: one_way_delay.unwrap_or(rtt), rtt };
        let base = self.base.get_or_insert(Baseline { typical: sample, min_rtt: rtt });
        base.follow_drift(sample);
        let queued = sample.delay.saturating_sub(base.typical.delay);
        if let Some(probe) = &mut self.probe {
            if written >= probe.empty_from {
                if probe.measured.len() < MAX_SAMPLES {
                    probe.measured.push(sample);
                }
                // Resuming earlier would disturb the other proxies' measurements.
                if now >= probe.empty_from + SAMPLE_TIME {
                    self.end_probe(now);
                }
            }
            return;
        }
        let queued = Duration::from_micros(u64::try_from(queued).unwrap_or(0)).min(took);
        let path_rtt = took.saturating_sub(queued);
        let ideal_size =
            in_thousandths(in_flight).saturating_mul(micros(path_rtt + self.target_delay())) / micros(took);
        let round = &mut self.round;
        (round.queued, round.path_rtt) = (round.queued.min(queued), round.path_rtt.min(path_rtt));
        round.max_rtt = round.max_rtt.max(took);
        (round.max_in_flight, round.ideal_size) =
            (round.max_in_flight.max(in_flight), round.ideal_size.max(ideal_size));
        if written >= round.began {
            let round = std::mem::replace(round, RoundTrip::new(now));
            self.adapt(&round, now);
        }
    }

    /// Schedules the next measurement of the base delay for when the primary's clock, which now reads `unix_micros`,
    /// reaches a multiple of the probe interval. All proxies thus measure at the same time.
    pub(crate) fn clock(&mut self, unix_micros: u64, now: Instant) {
        // A probe that did not start on time was not needed, because there was no load.
        if self.next_probe.is_none_or(|(at, _)| at + 2 * self.target_rtt() < now) {
            let (every, is_synchronized) = self.probe_interval();
            let every = micros(every);
            self.next_probe = Some((now + Duration::from_micros(every - unix_micros % every), is_synchronized));
        }
    }

    fn adapt(&mut self, round: &RoundTrip, now: Instant) {
        let queue = self.target_delay();
        self.path_rtt = round.path_rtt;
        if round.queued <= queue && self.shrink_for_late_replies(round) {
            return;
        }
        if round.queued > queue {
            let since = *self.slow_since.get_or_insert(round.began);
            // A shorter spike only means that a machine was briefly busy.
            if now.duration_since(since) >= SHRINK_DELAY * queue {
                // A nearly idle link has not caused the delay, and its few samples say nothing about the primary's
                // capacity. It falls back no further than to the size of a new link (compare TCP's restart window).
                let is_quiet = !round.is_limited && in_thousandths(round.max_in_flight) <= self.min_size();
                let target = if is_quiet { in_thousandths(INITIAL_WINDOW) } else { round.ideal_size };
                self.in_slow_start &= is_quiet;
                self.size = self.size.min(target.max(self.size / 2));
            }
        } else {
            self.slow_since = None;
            if round.is_limited {
                let is_idle = round.queued < (queue / 4).max(round.path_rtt / IDLE_FRACTION);
                let at_least = match (self.in_slow_start, is_idle) {
                    // Slow start: grow to at most twice the load whose effect has been measured.
                    (true, _) => in_thousandths(round.max_in_flight * 2).clamp(self.size, self.size * 2),
                    (false, true) => self.size + self.size / 4,
                    (false, false) => self.size,
                };
                self.size = round.ideal_size.clamp(at_least, self.size * 2);
            }
        }
        if round.is_limited {
            // Additive increase. It depends only on this proxy's throughput, and is relatively larger for a proxy with
            // a smaller share.
            let per_second = round.ideal_size.saturating_mul(1_000_000) / micros(self.target_rtt());
            self.size += per_second.saturating_mul(ONE).isqrt() * micros(queue) / micros(INCREASE_SCALE);
        }
        self.size = self.size.clamp(self.min_size().min(self.max_size), self.max_size);
    }

    /// Shrinks the window if replies took so long that operations risk timing out. Returns whether they did.
    fn shrink_for_late_replies(&mut self, round: &RoundTrip) -> bool {
        if round.max_rtt <= *REPLY_DELAY.start() {
            return false;
        }
        let min_rtt = Duration::from_micros(self.base.map_or(0, |base| base.min_rtt.unsigned_abs()));
        let ceiling = min_rtt + self.max_reply_delay(min_rtt);
        if round.max_rtt <= ceiling {
            return false;
        }
        let target = in_thousandths(round.max_in_flight).saturating_mul(micros(ceiling)) / micros(round.max_rtt);
        self.size = self.size.min(target.max(self.size / 2).max(in_thousandths(RESTART_QUEUE)));
        self.in_slow_start &= !round.is_limited;
        true
    }

    fn end_probe(&mut self, now: Instant) {
        let Some(DelayProbe { mut measured, is_synchronized, .. }) = self.probe.take() else { return };
        measured.sort_unstable();
        let (Some(&median), Some(before)) = (measured.get(measured.len() / 2), self.base) else { return };
        // An unsynchronized probe includes the other proxies' queue, so it can only lower the base delay.
        let base = if is_synchronized {
            Baseline { typical: median, min_rtt: measured.iter().map(|sample| sample.rtt).fold(median.rtt, i64::min) }
        } else {
            Baseline { typical: median.min(before.typical), ..before }
        };
        let change = base.typical.delay.saturating_sub(before.typical.delay);
        let longer = Duration::from_micros(change.max(0).unsigned_abs());
        let shorter = Duration::from_micros(change.min(0).unsigned_abs());
        // The path is much longer now, so the window is far too small: re-enter slow start.
        self.in_slow_start |= longer > 2 * self.target_rtt();
        // Keep the bandwidth-delay product, but reset the share of the queue, so that all proxies start again as
        // equals.
        let bandwidth_delay =
            self.size.saturating_mul(micros(self.path_rtt.saturating_sub(shorter))) / micros(self.target_rtt());
        self.size = self.size.min(bandwidth_delay + in_thousandths(RESTART_QUEUE));
        self.path_rtt = (self.path_rtt + longer).saturating_sub(shorter);
        self.base = Some(base);
        self.probes_done += 1;
        self.has_probed |= is_synchronized;
        self.shortest = (Duration::MAX, self.shortest.0);
        self.target_delay = target_delay(self.shortest_timeout(), self.has_probed);
        self.round = RoundTrip::new(now);
    }

    /// Returns the interval between measurements of the base delay, and whether it is the interval that all proxies
    /// share. A new link measures more often, and returns `false` until it has reached the shared interval.
    fn probe_interval(&self) -> (Duration, bool) {
        let enough = self.path_rtt.saturating_mul(PROBE_RTTS);
        let doublings = (0..PROBE_DOUBLINGS).find(|doublings| PROBE_INTERVAL * (1 << doublings) >= enough);
        let doublings = doublings.unwrap_or(PROBE_DOUBLINGS);
        (PROBE_INTERVAL * (1 << doublings.min(self.probes_done)), doublings <= self.probes_done)
    }

    /// Returns the target queueing delay at the primary.
    pub(crate) fn target_delay(&self) -> Duration {
        self.target_delay
    }

    /// Returns by how much a round trip may exceed the shortest one before the window shrinks. On a long path it may
    /// double, because a whole window is written at once after the link has been drained.
    fn max_reply_delay(&self, min_rtt: Duration) -> Duration {
        (self.shortest_timeout() / REPLY_DELAY_FRACTION).max(min_rtt).clamp(*REPLY_DELAY.start(), *REPLY_DELAY.end())
    }

    fn shortest_timeout(&self) -> Duration {
        self.shortest.0.min(self.shortest.1)
    }

    /// Returns the minimum congestion window, in thousandths of an operation. Without a minimum, replies that are late
    /// for reasons other than queueing would shrink the window until the primary is idle.
    fn min_size(&self) -> u64 {
        let rtt = self.shortest_rtt.min(MIN_RATE_RTT) + self.target_delay();
        in_thousandths(MIN_WINDOW).max(MIN_RATE * micros(rtt) / 1_000)
    }

    /// Returns the longest round trip that shows no queue beyond the target, in either direction.
    pub(crate) fn prompt_rtt(&self) -> Duration {
        self.shortest_rtt.saturating_add(self.target_delay())
    }

    /// Returns how long operations may wait to share a batch.
    pub(crate) fn batch_interval(&self) -> Duration {
        (self.shortest_timeout() / QUEUE_FRACTION).min(*REPLY_DELAY.end())
    }

    /// Returns the target round-trip time: the network round trip without queueing, plus the target queueing delay.
    pub(crate) fn target_rtt(&self) -> Duration {
        self.path_rtt + self.target_delay()
    }
}

fn target_delay(shortest_timeout: Duration, has_probed: bool) -> Duration {
    let queue = (shortest_timeout / QUEUE_FRACTION).clamp(SHORTEST_QUEUE, LONGEST_QUEUE);
    // Until a synchronized probe, the base delay may include other proxies' queues, which already keep the primary busy.
    if has_probed { queue } else { SHORTEST_QUEUE.max(queue / 2) }
}

fn in_thousandths(operations: usize) -> u64 {
    (operations as u64).saturating_mul(ONE)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests;
