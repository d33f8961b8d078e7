//! Latency histograms. [`Durations`] is cumulative since startup, so that Prometheus can compute percentiles across all
//! proxies. [`Latency`] covers the grants of the last minute, for the percentiles that this proxy reports itself.
//!
//! Recording a sample takes two atomic additions, which is cheap enough for every connection's hot path. Memory use is
//! fixed.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redlock_core::lock::Moment;

/// Upper bounds of the buckets of the Prometheus histograms, in microseconds. They range from the fastest lock
/// operation to the longest wait for a lock.
const BOUNDS: [u64; 21] = [
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    30_000_000,
    60_000_000,
    300_000_000,
    900_000_000,
    3_600_000_000,
];

/// A histogram's bucket layout.
pub trait Scale {
    const BUCKETS: usize;
    fn bucket(micros: u64) -> usize;
}

/// Bucket layout for Prometheus: few buckets with round bounds, since each one is a time series.
#[derive(Debug)]
pub struct Coarse;

impl Scale for Coarse {
    const BUCKETS: usize = BOUNDS.len() + 1;

    fn bucket(micros: u64) -> usize {
        BOUNDS.partition_point(|bound| *bound < micros)
    }
}

/// Log-linear bucket layout for percentiles: 32 buckets per power of two, which keeps the error below 2 %. Durations
/// are clamped to about half an hour.
#[derive(Debug)]
struct Fine;

impl Scale for Fine {
    const BUCKETS: usize = BUCKETS;

    fn bucket(micros: u64) -> usize {
        bucket(micros.min(MAX_MICROS - 1))
    }
}

/// A lock-free histogram of durations.
#[derive(Debug)]
pub struct Histogram<S = Coarse> {
    counts: Box<[AtomicU64]>,
    sum_micros: AtomicU64,
    scale: PhantomData<S>,
}

impl<S: Scale> Default for Histogram<S> {
    fn default() -> Self {
        Self {
            counts: (0..S::BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            sum_micros: AtomicU64::new(0),
            scale: PhantomData,
        }
    }
}

impl<S: Scale> Histogram<S> {
    /// Records one sample.
    pub fn record(&self, duration: Duration) {
        self.record_micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    fn record_micros(&self, micros: u64) {
        if let Some(count) = self.counts.get(S::bucket(micros)) {
            count.fetch_add(1, Ordering::Relaxed);
            self.sum_micros.fetch_add(micros, Ordering::Relaxed);
        }
    }

    fn counts(&self) -> impl Iterator<Item = u64> {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed))
    }

    fn clear(&self) {
        self.counts.iter().chain([&self.sum_micros]).for_each(|count| count.store(0, Ordering::Relaxed));
    }
}

/// A snapshot of a histogram, in seconds.
#[derive(Debug, Clone, PartialEq)]
pub struct Buckets {
    /// The upper bound and the non-cumulative count of each bucket. The last bound is infinity.
    pub counts: Vec<(f64, u64)>,
    pub sum: f64,
}

impl Histogram {
    /// Returns a snapshot of the histogram.
    pub fn buckets(&self) -> Buckets {
        let bounds = BOUNDS.iter().map(|bound| seconds(*bound)).chain([f64::INFINITY]);
        Buckets { counts: bounds.zip(self.counts()).collect(), sum: seconds(self.sum_micros.load(Ordering::Relaxed)) }
    }
}

/// Converts microseconds to seconds. Keeps microsecond precision up to about 285 years.
#[expect(clippy::cast_precision_loss, reason = "a sum of durations need not be exact to the microsecond")]
fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

macro_rules! durations {
    ($($(#[doc = $help:literal])+ $name:ident,)*) => {
        /// The histograms of all commands that are timed.
        #[derive(Debug, Default)]
        pub struct Durations {
            $($(#[doc = $help])+ pub $name: Histogram,)*
        }

        impl Durations {
            /// Returns the name, help text and buckets of each histogram.
            pub fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, Buckets)> {
                [$((stringify!($name), concat!($($help),+).trim_start(), self.$name.buckets())),*].into_iter()
            }
        }
    };
}

durations! {
    /// Time from reading an RLOCK or RMLOCK without WAIT, or an acquisition of an adopted lock, to its verdict.
    rlock_duration,
    /// Time from reading a REXTEND, an RMEXTEND or a renewal of an adopted lock to its verdict.
    rextend_duration,
    /// Time from reading a RUNLOCK, an RMUNLOCK or a release of an adopted lock to its verdict.
    runlock_duration,
    /// Time from reading a command with WAIT until it succeeds or fails.
    wait_duration,
}

/// Length of one time slice of the sliding-window histogram, in microseconds.
const SLICE_MICROS: u64 = 10_000_000;
/// Number of ten-second slices in the sliding-window latency histogram: the current one and those of the preceding
/// fifty seconds.
const SLICES: u64 = 6;
/// Number of histogram buckets per power of two. Each duration of fewer microseconds than this has a bucket of its own.
const STEPS: u64 = 1 << STEP_BITS;
const STEP_BITS: u32 = 5;
/// Exclusive upper limit of the bucketed range, in microseconds: 2^31, about 36 minutes. Longer durations are clamped.
const MAX_MICROS: u64 = 1 << 31;
const BUCKETS: usize = bucket(MAX_MICROS - 1) + 1;

/// Values of a time slice's `period` that no clock can reach: `UNUSED` before its first sample, and `CLEARING` while it
/// is being reset.
const UNUSED: u64 = u64::MAX;
const CLEARING: u64 = u64::MAX - 1;

/// A sliding-window histogram of about the last minute: a ring of six ten-second slices. The few samples that arrive
/// while a slice is being cleared for reuse are dropped.
#[derive(Debug)]
pub struct Latency {
    slices: Vec<Slice>,
}

/// Latency percentiles in microseconds. All are zero if there are no samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Percentiles {
    /// The median.
    pub p50: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p999: u64,
}

#[derive(Debug)]
struct Slice {
    /// Which ten-second period this histogram slice covers, counted from the clock's epoch. It is `UNUSED` before the
    /// first sample and `CLEARING` during a reset.
    period: AtomicU64,
    histogram: Histogram<Fine>,
}

impl Default for Latency {
    fn default() -> Self {
        Self { slices: (0..SLICES).map(|_| Slice::default()).collect() }
    }
}

impl Default for Slice {
    fn default() -> Self {
        Self { period: AtomicU64::new(UNUSED), histogram: Histogram::default() }
    }
}

impl Latency {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records an operation that took `micros` microseconds and ended at `now`.
    pub fn record(&self, micros: u64, now: Moment) {
        let period = now.as_micros() / SLICE_MICROS;
        let index = usize::try_from(period % SLICES).unwrap_or(0);
        if let Some(slice) = self.slices.get(index)
            && slice.rotate_to(period)
        {
            slice.histogram.record_micros(micros);
        }
    }

    /// Returns the percentiles of the samples from the fifty to sixty seconds before `now`.
    pub fn percentiles(&self, now: Moment) -> Percentiles {
        let current = now.as_micros() / SLICE_MICROS;
        let mut counts = vec![0_u64; BUCKETS];
        for slice in &self.slices {
            let period = slice.period.load(Ordering::Acquire);
            if period <= current && current - period < SLICES {
                for (sum, count) in counts.iter_mut().zip(slice.histogram.counts()) {
                    *sum += count;
                }
            }
        }
        let total: u64 = counts.iter().sum();
        let at = |per_mille: u64| value_at(&counts, (total * per_mille).div_ceil(1_000));
        Percentiles { p50: at(500), p99: at(990), p999: at(999) }
    }
}

impl Slice {
    /// Clears this time slice for reuse in the ten-second `period`, if it covers an older one. Returns whether it now
    /// covers `period`.
    fn rotate_to(&self, period: u64) -> bool {
        let counted = self.period.load(Ordering::Acquire);
        if counted == period {
            return true;
        }
        let outdated = counted == UNUSED || (counted != CLEARING && counted < period);
        // The thread that wins the exchange clears the slice. The others drop their samples in the meantime.
        if !outdated || self.period.compare_exchange(counted, CLEARING, Ordering::AcqRel, Ordering::Relaxed).is_err() {
            return false;
        }
        self.histogram.clear();
        self.period.store(period, Ordering::Release);
        true
    }
}

/// Given the sample `counts` per bucket, returns the midpoint in microseconds of the bucket that holds the sample with
/// the 1-based `rank`, or 0 if there is none.
fn value_at(counts: &[u64], rank: u64) -> u64 {
    let mut seen = 0;
    let index = counts.iter().position(|count| {
        seen += count;
        rank > 0 && seen >= rank
    });
    index.map_or(0, midpoint)
}

/// Returns the bucket index of a value. Each value below [`STEPS`] has its own bucket; above that, each power of two
/// has [`STEPS`] buckets.
#[expect(clippy::cast_possible_truncation, reason = "durations are capped at MAX_MICROS, so indexes stay below 864")]
const fn bucket(micros: u64) -> usize {
    if micros < STEPS {
        return micros as usize;
    }
    let doubling = micros.ilog2() - STEP_BITS;
    // The leading bit and the next five: STEPS to 2 * STEPS - 1.
    let step = micros >> doubling;
    (doubling as u64 * STEPS + step) as usize
}

/// Returns the midpoint of a bucket's range, in microseconds.
fn midpoint(index: usize) -> u64 {
    let index = index as u64;
    if index < 2 * STEPS {
        return index;
    }
    let doubling = index / STEPS - 1;
    let lowest = (index % STEPS + STEPS) << doubling;
    lowest + (1 << doubling) / 2
}

#[cfg(test)]
mod tests;
