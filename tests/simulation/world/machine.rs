//! The machine of one proxy process, which has a clock of its own and can freeze.
//!
//! Its state is kept apart from the world's, because the engine reads the clock while an oracle has the world. Timers
//! follow the world's time, so those that fall due in a freeze fire at its end, even if the clock stood still.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::task::{Poll, Waker};

use futures_util::future::BoxFuture;
use redlock_locks::clock;
use redlock_locks::lock::Moment;
use tokio::time::Instant;

use super::millis;
use crate::hosts::{Host, Hosts};
use crate::schedule::Ms;

pub(crate) struct Machine {
    pub(crate) host: Host,
    /// Gets the lines that its tasks log.
    pub(crate) log: OnceLock<Box<dyn Fn(String) + Send + Sync>>,
    origin: Instant,
    /// The clock's reading when the world began, in microseconds.
    offset: u64,
    /// In microseconds per millisecond.
    rate: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_frozen: bool,
    is_dead: bool,
    clock_stopped_at: Option<Ms>,
    /// For how long the clock has stood still before that.
    lost: Ms,
    /// The tasks that have been woken during the freeze.
    runnable: Vec<Waker>,
}

thread_local! {
    static CURRENT: Cell<Option<&'static Machine>> = const { Cell::new(None) };
}

impl Machine {
    /// Returns the machine of the task that is being polled.
    pub(crate) fn current() -> Option<&'static Self> {
        CURRENT.get()
    }

    /// Leaks the machine, since a [`clock::Clock`] is `Copy`.
    pub(super) fn new(host: Host, origin: Instant, offset: u64, rate: u64) -> &'static Self {
        Box::leak(Box::new(Self { host, log: OnceLock::new(), origin, offset, rate, state: Mutex::default() }))
    }

    pub(super) fn freeze(&self) {
        self.state().is_frozen = true;
    }

    /// Its tasks never run again, and neither do their destructors while the world lasts.
    pub(super) fn kill(&self) {
        self.state().is_dead = true;
    }

    pub(super) fn stop_clock(&self) {
        self.state().clock_stopped_at.get_or_insert(self.world_time());
    }

    pub(super) fn thaw(&self) {
        let thawed = State { lost: self.lost(), is_dead: self.is_dead(), ..State::default() };
        let frozen = std::mem::replace(&mut *self.state(), thawed);
        frozen.runnable.into_iter().for_each(Waker::wake);
    }

    pub(super) fn is_dead(&self) -> bool {
        self.state().is_dead
    }

    pub(crate) fn is_clock_stopped(&self) -> bool {
        self.state().clock_stopped_at.is_some()
    }

    /// Returns for how long the clock has stood still so far.
    pub(crate) fn lost(&self) -> Ms {
        let state = self.state();
        state.lost + state.clock_stopped_at.map_or(0, |at| self.world_time() - at)
    }

    /// Converts a reading of the clock to the world's time, provided that the clock does not stop in between.
    pub(crate) fn time_of(&self, moment: Moment) -> Ms {
        (moment.as_micros() - self.offset) / self.rate + self.lost()
    }

    pub(crate) fn gain_during(&self, time: Ms) -> Ms {
        (time * (self.rate - 1_000)).div_ceil(1_000)
    }

    pub(super) async fn run<T>(&'static self, task: impl Future<Output = T>) -> T {
        let mut task = pin!(task);
        poll_fn(|context| {
            if self.is_dead() {
                return Poll::Pending;
            }
            if !self.state().is_frozen {
                let outer = CURRENT.replace(Some(self));
                let result = task.as_mut().poll(context);
                CURRENT.set(outer);
                return result;
            }
            self.state().runnable.push(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    fn world_time(&self) -> Ms {
        millis(self.origin.elapsed())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("one thread")
    }
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Hosts::one(self.host).fmt(f)
    }
}

impl clock::Machine for Machine {
    fn now(&self) -> Moment {
        Moment::from_micros(self.offset + (self.world_time() - self.lost()) * self.rate)
    }

    fn host(&'static self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.run(task))
    }
}
