//! The time source for lock decisions.
//!
//! No other module reads a clock for those. Production uses a system clock that keeps running during suspend
//! (`CLOCK_BOOTTIME` on Linux), because a proxy that resumes must know how much of a lock's validity has elapsed. The
//! simulation derives each proxy's clock from tokio's paused one, which advances only when every task is idle.
//!
//! Work without socket I/O, such as counting a batch of votes, reads the clock once.

use std::cell::Cell;
use std::fmt::Debug;

use futures_util::future::{BoxFuture, Either};
use tokio::time::Instant;

use crate::lock::Moment;

/// A monotonic clock.
#[derive(Debug, Clone, Copy)]
pub enum Clock {
    /// The operating system's clock.
    System,
    /// Time is read from tokio's clock, which tests can pause, and is measured from this instant.
    Runtime(Instant),
    Simulated(&'static dyn Machine),
}

/// A proxy's machine in the simulation, which can freeze its tasks and stop its clock.
pub trait Machine: Debug + Sync {
    fn now(&self) -> Moment;

    /// Returns `task`, which is then not polled while the machine is frozen.
    fn host(&'static self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
}

impl Clock {
    /// Returns the tokio clock, starting at zero now. Tests can pause and advance it.
    pub fn runtime() -> Self {
        Self::Runtime(Instant::now())
    }

    pub fn now(&self) -> Moment {
        match self {
            Self::System => BATCH.with(|batch| batch.read(&batch.moment, system_now)),
            Self::Runtime(start) => Moment::from_micros(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX)),
            Self::Simulated(machine) => machine.now(),
        }
    }

    /// Ties a task that is about to be spawned to this clock's machine.
    pub fn host(self, task: impl Future<Output = ()> + Send + 'static) -> impl Future<Output = ()> + Send {
        match self {
            Self::Simulated(machine) => Either::Left(machine.host(Box::pin(task))),
            Self::System | Self::Runtime(_) => Either::Right(task),
        }
    }
}

/// Runs `work` with the clocks frozen on this thread: the first reading of each clock is cached and reused.
///
/// This is safe because it is indistinguishable from `work` taking no time and the thread then being descheduled, which
/// can always happen. That holds only if `work` neither reads nor writes a socket.
#[inline]
pub fn read_once<R>(work: impl FnOnce() -> R) -> R {
    /// A guard that ends this thread's caching of clock readings on drop, so that time also resumes after a panic.
    struct Unfreeze;
    impl Drop for Unfreeze {
        fn drop(&mut self) {
            BATCH.with(|batch| {
                batch.is_open.set(false);
                batch.moment.set(None);
                batch.instant.set(None);
            });
        }
    }
    let _outermost = if BATCH.with(|batch| batch.is_open.replace(true)) { None } else { Some(Unfreeze) };
    work()
}

/// Returns the current time on the clock of tokio's timers, for use in deadlines.
pub fn instant() -> Instant {
    BATCH.with(|batch| batch.read(&batch.instant, Instant::now))
}

thread_local! {
    static BATCH: BatchTime = const { BatchTime { is_open: Cell::new(false), moment: Cell::new(None), instant: Cell::new(None) } };
}

/// The clock readings cached during [`read_once`].
struct BatchTime {
    is_open: Cell<bool>,
    moment: Cell<Option<Moment>>,
    instant: Cell<Option<Instant>>,
}

impl BatchTime {
    fn read<T: Copy>(&self, cached: &Cell<Option<T>>, clock: impl FnOnce() -> T) -> T {
        cached.get().unwrap_or_else(|| {
            let now = clock();
            cached.set(self.is_open.get().then_some(now));
            now
        })
    }
}

fn system_now() -> Moment {
    Moment::from_micros(system_nanos() / 1_000)
}

/// Reads the system's monotonic clock in nanoseconds, bypassing the reading that `read_once` caches.
pub fn system_nanos() -> u64 {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    const CLOCK: rustix::time::ClockId = rustix::time::ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const CLOCK: rustix::time::ClockId = rustix::time::ClockId::Monotonic;

    let now = rustix::time::clock_gettime(CLOCK);
    // Both parts of a monotonic clock are non-negative.
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(now.tv_nsec).unwrap_or(0))
}

#[cfg(test)]
mod tests;
