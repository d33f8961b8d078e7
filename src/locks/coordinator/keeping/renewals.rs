//! The task that renews all session locks.
//!
//! Locks whose timers have fired queue by expiry, and the congestion windows bound how many are in flight. The time
//! that this queue is not empty measures the [load](RenewalLoad), by which new session locks are admitted.
//!
//! A lock is renewed every third of its ttl. The proxy estimates its renewal capacity from the backlog, and refuses new
//! session locks above half of it, so that most locks survive if the capacity then halves.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::extend::{ExtendRound, Widening};
use super::leases::{BoundLock, GONE, LAPSED};
use super::reclaim::Pass;
use crate::clock;
use crate::coordinator::Coordinator;
use crate::limits::{RENEWAL_GAP, RENEWALS_IN_FLIGHT, RENEWALS_PER_YIELD};
use crate::lock::{Confirmed, ExtendVerdict, LeaseStep, Moment, RenewalLoad, Ttl, renewal};
use crate::log::text;

const LOG_TARGET: &str = "redlock_proxy::coordinator::renewals";

/// What the renewal task shares with the sessions.
#[derive(Debug)]
pub(crate) struct Renewals {
    /// The sum of the held locks' [rates](rate).
    pub(crate) demand: AtomicU64,
    /// The demand from which on further session locks are refused.
    max_demand: AtomicU64,
}

impl Default for Renewals {
    fn default() -> Self {
        Self { demand: AtomicU64::new(0), max_demand: AtomicU64::new(u64::MAX) }
    }
}

impl Renewals {
    pub(crate) fn is_full(&self) -> bool {
        self.demand.load(Ordering::Relaxed) >= self.max_demand.load(Ordering::Relaxed)
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
    fn set_limit(&self, per_second: Option<f64>) {
        let max_demand = per_second.unwrap_or(f64::INFINITY) * RATE_PERIOD.as_secs_f64();
        self.max_demand.store(max_demand as u64, Ordering::Relaxed);
    }
}

/// The period in which [`rate`] counts renewals: long enough for a lock of a day to have one.
const RATE_PERIOD: Duration = Duration::from_secs(100_000);

/// Returns how often a lock is renewed in `RATE_PERIOD`.
pub(crate) fn rate(ttl: Ttl) -> u32 {
    u32::try_from(RATE_PERIOD.as_micros() / renewal::interval(ttl.as_duration()).as_micros()).unwrap_or(u32::MAX)
}

/// A renewal that has its verdict.
struct Renewed {
    /// Its position in the order in which renewals have started, from 1.
    number: usize,
    held: Arc<BoundLock>,
    extension: Confirmed,
    verdict: ExtendVerdict,
}

/// Links are ordered, so a renewal that a later one has overtaken waits only for a slow member, as when its lock is on a
/// bare majority. It must not hold up the renewals that the other members can decide.
#[derive(Default)]
struct Progress {
    started: usize,
    /// The highest number among the successes.
    succeeded: usize,
}

impl Progress {
    /// Returns how many of the renewals `in_flight` have not been overtaken.
    fn pending(&self, in_flight: usize) -> usize {
        in_flight.min(self.started - self.succeeded)
    }
}

impl Coordinator {
    /// Runs the renewal loop. Never returns.
    pub async fn run_renewals(self: Arc<Self>) {
        let mut queue = BTreeMap::new();
        let mut in_flight = FuturesUnordered::new();
        let mut load = RenewalLoad::new(self.clock.now());
        let mut widening = Widening::new(&self);
        let mut progress = Progress::default();
        loop {
            let now = self.clock.now();
            for held in self.keeping.leases.take_due(now, RENEWALS_PER_YIELD) {
                let until = held.lock().lease.until();
                queue.insert((until, held.number), held);
            }
            // After a majority's data loss, a gap between successes shows no latency. Further renewals would only queue
            // ahead of the second rounds of the reclaims, until all of those time out.
            let delay = Some(load.delay(now)).filter(|it| !it.is_zero() && self.set.wait().is_none());
            let extra = self.renewals_during(delay.unwrap_or_default());
            let window = self.renewal_window();
            let limit = load.limit().unwrap_or(window) + extra;
            widening.set(limit.saturating_sub(window).max(extra));
            let limit = limit.clamp(*RENEWALS_IN_FLIGHT.start(), *RENEWALS_IN_FLIGHT.end());
            let may_start = |until: Moment, in_flight: usize| in_flight < limit || until <= now;
            clock::read_once(|| {
                for _ in 0..RENEWALS_PER_YIELD {
                    let Some(first) =
                        queue.first_entry().filter(|it| may_start(it.key().0, progress.pending(in_flight.len())))
                    else {
                        break;
                    };
                    let held = first.remove();
                    if let Some((round, until)) = self.catch_panic(&held, || self.on_timer(&held, &load)).flatten() {
                        progress.started += 1;
                        in_flight.push(self.renew(progress.started, held, round, until));
                    }
                }
            });
            let next_timer = self.keeping.leases.next();
            let pending = progress.pending(in_flight.len());
            load.update(now, pending, queue.len() + usize::from(next_timer.is_some_and(|at| at <= now)));
            let admissible = load.admissible();
            self.keeping.renewals.set_limit(admissible);

            let first = queue.keys().next().map(|(until, _)| if may_start(*until, pending) { now } else { *until });
            let is_busy = !in_flight.is_empty() || admissible.is_some();
            let wake = [next_timer, first, is_busy.then(|| now.after(RENEWAL_GAP))].into_iter().flatten().min();
            let pause = wake.map(|at| at.since(self.clock.now()));
            let renewed = tokio::select! {
                biased;
                Some(renewed) = in_flight.next() => Some(renewed),
                () = self.keeping.leases.first_timer_changed() => None,
                // Even a zero-length sleep takes one timer tick.
                () = async {}, if pause == Some(Duration::ZERO) => None,
                Some(()) = OptionFuture::from(pause.map(sleep)) => None,
            };
            let further = std::iter::from_fn(|| in_flight.next().now_or_never().flatten());
            clock::read_once(|| {
                for renewed in renewed.into_iter().chain(further.take(RENEWALS_PER_YIELD)) {
                    self.catch_panic(&renewed.held, || self.apply_verdict(&renewed, &mut load, &mut progress));
                }
            });
            yield_now().await;
        }
    }

    /// Returns twice the window that a quorum has. The second half waits at the links, which keeps their windows growing.
    fn renewal_window(&self) -> usize {
        let quorum = self.quorum();
        let mut windows: Vec<usize> = self.nodes(quorum).filter_map(|(_, node)| node.window()).collect();
        windows.sort_unstable();
        windows.iter().nth_back(quorum.needed() - 1).map_or(0, |window| 2 * window)
    }

    /// Returns how many renewals fall due within `time`: twice the average, since locks are taken in bursts.
    fn renewals_during(&self, time: Duration) -> usize {
        let demand = u128::from(self.keeping.renewals.demand.load(Ordering::Relaxed));
        let renewals = (2 * demand * time.as_micros()).div_ceil(RATE_PERIOD.as_micros());
        usize::try_from(renewals).unwrap_or(usize::MAX).min(*RENEWALS_IN_FLIGHT.end())
    }

    /// Runs `step` for one lock and catches panics, so that a bug cannot stop the renewal of all other locks. After a
    /// panic the lock's renewal is retried.
    fn catch_panic<R>(&self, held: &Arc<BoundLock>, step: impl FnOnce() -> R) -> Option<R> {
        let result = catch_unwind(AssertUnwindSafe(step)).ok();
        if result.is_none() {
            tracing::error!(target: LOG_TARGET, key = text(held.name.resource()), "internal error while renewing a session lock");
            let mut state = held.lock();
            let again = state.lease.unsettled(self.clock.now(), 0);
            self.keeping.leases.set_timer_at(held, &mut state, again);
        }
        result
    }

    /// Starts a renewal, sets the timer again, or reports the lock as lost. Returns the renewal and its deadline.
    fn on_timer(self: &Arc<Self>, held: &Arc<BoundLock>, load: &RenewalLoad) -> Option<(ExtendRound, Moment)> {
        let now = self.clock.now();
        let mut state = held.lock();
        let mut poll = || state.lease.poll(now, held.session.last_activity(), &self.lease_rules());
        let mut step = poll();
        if let LeaseStep::Pause(_) = step {
            held.session.pause();
            // Poll again: activity just before the pause flag was set has triggered no wake-up.
            step = poll();
        }
        let until = state.lease.until();
        let rounds = if self.set.has_grace() { 2 } else { 1 };
        match step {
            LeaseStep::Renew if load.is_hopeless(until.since(now) / rounds) => {
                // The load may yet fall in time.
                let retry = state.lease.unsettled(now, self.entropy.jitter()).map(|at| at.min(until));
                self.keeping.leases.set_timer_at(held, &mut state, retry);
            }
            LeaseStep::Renew => {
                let ttl = state.lease.begin_renewal(now);
                if load.is_overloaded() {
                    state.lease.postpone();
                }
                // It needs no timer meanwhile, because the renewal ends with the validity at the latest.
                return Some((self.submit_extension(held.name.unpack(), ttl, Some(until), Pass::First), until));
            }
            LeaseStep::Sleep(at) | LeaseStep::Pause(at) => self.keeping.leases.set_timer_at(held, &mut state, Some(at)),
            LeaseStep::Lose => {
                drop(state);
                self.report_loss(held, LAPSED);
            }
            LeaseStep::Over => {}
        }
        None
    }

    async fn renew(
        self: &Arc<Self>,
        number: usize,
        held: Arc<BoundLock>,
        round: ExtendRound,
        until: Moment,
    ) -> Renewed {
        let first = round.extension();
        let hedge = |pass| {
            let state = held.lock();
            state.lease.is_alive().then(|| self.submit_extension(held.name.unpack(), first.ttl, Some(until), pass))
        };
        let decided = AssertUnwindSafe(self.decide_extension(round, until, hedge)).catch_unwind().await;
        let (extension, verdict) =
            decided.map_or((first, ExtendVerdict::NoQuorum), |(round, verdict)| (round.extension(), verdict));
        Renewed { number, held, extension, verdict }
    }

    fn apply_verdict(&self, renewed: &Renewed, load: &mut RenewalLoad, progress: &mut Progress) {
        let Renewed { number, held, extension, verdict } = renewed;
        let now = self.clock.now();
        let mut state = held.lock();
        let ttl = extension.ttl.as_duration();
        let left = state.lease.until().since(now);
        if *verdict == ExtendVerdict::Extended {
            progress.succeeded = progress.succeeded.max(*number);
            load.handle_success(extension.started, now);
            load.adapt_limit(ttl, left);
        }
        if !state.lease.is_alive() {
            return;
        }
        match verdict {
            ExtendVerdict::Extended => {
                self.counters.session_renewals.increment();
                self.note_extension(held.name.resource(), held.name.token(), *extension);
            }
            ExtendVerdict::NoQuorum => self.counters.session_renewal_failures.increment(),
            ExtendVerdict::Lost => {}
        }
        if renewal::is_late(ttl, left) {
            self.counters.session_renewals_late.increment();
        }
        let jitter = if *verdict == ExtendVerdict::NoQuorum { self.entropy.jitter() } else { 0 };
        if !state.lease.renewed(*verdict, *extension, now, jitter, &self.lease_rules()) {
            return self.keeping.leases.set_timer(held, &mut state);
        }
        drop(state);
        self.report_loss(held, if *verdict == ExtendVerdict::Lost { GONE } else { LAPSED });
    }
}
