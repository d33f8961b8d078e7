//! The timing of a client that runs a job under a lock: when to renew, retry, change proxy, warn and terminate.
//!
//! ```text
//! request sent      renewal due          deadline: SIGTERM      SIGKILL    validity ends
//!      ├─────────────────┼───── retries ─────────┼──── grace ──────┼─ margin ─┤
//! ```
//!
//! The signals are those of `run`. The work under a [`Term`](crate::Term) is a job without a grace period.
//!
//! A validity counts from when its request was sent, and every other moment derives from those two, so the rules
//! cannot disagree. The job starts only while no renewal is due; a grant that follows a long wait is renewed first.
//!
//! A young set cuts a renewal, and may keep the lock for only that long, whatever an earlier reply has promised. So the
//! latest reply decides when the next renewal is due.
//!
//! Renewals are hedged instead of timed out. Until one succeeds, each proxy gets another request per retry delay, and
//! the earlier requests stay in flight, since a late success is as good as an early one. That covers failures of a
//! proxy and of the path to it. Slow primaries are the proxy's concern, so a proxy that has confirmed the receipt of a
//! request is given more time.

use std::time::Duration;

use super::rotation::Rotation;
use super::time::{Moment, between};

/// The minimum ttl, since a renewal may have to wait for a CPU.
pub const MIN_TTL: Duration = Duration::from_secs(1);
/// How long before the end of the validity a job is killed. A busy machine needs this long to end it.
pub const MARGIN: Duration = Duration::from_millis(200);

const RENEWALS_PER_TTL: u32 = 3;
/// A longer ttl is retried at the pace of this one, so that a lock of days does not wait for hours after one failure.
const SLOWEST_PACE: Duration = Duration::from_mins(1);
/// The minimum rate of retries. They do not back off, because a long pause could miss the only chance.
const RETRIES_PER_TTL: u32 = 24;
/// The rate of the last retries before the deadline.
const LAST_RETRIES_PER_TTL: u32 = 240;

/// The durations of a job and its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobTimes {
    pub ttl: Duration,
    /// Time between SIGTERM and SIGKILL.
    pub grace: Duration,
    /// The job's maximum run time.
    pub limit: Option<Duration>,
}

impl JobTimes {
    /// Returns how long before the end of the validity the job is killed, since killing takes time on a busy machine.
    pub fn margin(self) -> Duration {
        MARGIN.min(self.ttl / 10)
    }

    /// Returns the time to which the delays and timeouts of retries are proportional.
    pub(super) fn pace(self) -> Duration {
        self.ttl.min(SLOWEST_PACE)
    }
}

/// The next action of a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldingStep {
    /// Ask the proxy with this index to extend the lock by its ttl.
    Renew { proxy: usize },
    /// Tell the user that the renewal is failing or late. Returned once per renewal.
    Warn,
    /// Act on the job.
    Job(JobStep),
    /// Poll again at this moment, or after the next reply.
    Sleep(Moment),
}

/// An action on the job. Each is returned at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobStep {
    /// The job may start.
    Ready,
    /// The grant could not be confirmed, so the job must not start.
    GiveUp,
    /// Send SIGTERM.
    Terminate(StopCause),
    /// Send SIGKILL.
    Kill,
}

/// Why a job is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCause {
    /// Its lock is lost, or was not renewed in time.
    Lock,
    /// It has reached its maximum run time.
    Time,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The grant has arrived. Unless renewed, it has certainly expired by `give_up_at`.
    Granted {
        give_up_at: Moment,
    },
    /// No job is running.
    Idle,
    Running {
        limit: Moment,
    },
    Terminating {
        cause: StopCause,
        kill_at: Moment,
    },
    Killed(StopCause),
}

/// The state machine of one held lock and its job.
#[derive(Debug, Clone)]
pub struct Holding {
    times: JobTimes,
    stage: Stage,
    /// When the last successful request was sent.
    confirmed_at: Moment,
    /// The validity in its reply.
    latest_validity: Duration,
    /// The end of the validity.
    until: Moment,
    /// When a reply showed that the lock is gone.
    lost_at: Option<Moment>,
    /// When to send the next request.
    send_at: Moment,
    /// When to warn about the current renewal. `None` once that is done.
    warn_at: Option<Moment>,
    proxies: Rotation,
    /// For each proxy, until when it gets no further request.
    busy_until: Vec<Moment>,
}

impl Holding {
    /// Creates the state for a grant that was requested at `sent_at` from the current proxy, and arrived at `now`.
    pub fn new(times: JobTimes, proxies: Rotation, sent_at: Moment, validity: Duration, now: Moment) -> Self {
        let mut holding = Self {
            times,
            stage: Stage::Granted { give_up_at: now.after(validity) },
            confirmed_at: sent_at,
            latest_validity: validity,
            until: sent_at,
            lost_at: None,
            send_at: now,
            warn_at: None,
            proxies,
            busy_until: vec![now; proxies.count() as usize],
        };
        holding.handle_renewed(proxies.current(), sent_at, validity);
        holding
    }

    /// Returns the next action. Call it until it returns [`HoldingStep::Sleep`].
    pub fn poll(&mut self, now: Moment, random: u64) -> HoldingStep {
        if let Some(step) = self.poll_job(now) {
            return HoldingStep::Job(step);
        }
        if self.is_lost() {
            return HoldingStep::Sleep(self.job_timer());
        }
        if self.send_at <= now
            && let Some(step) = self.renew(now, random)
        {
            return step;
        }
        if self.warn_at.take_if(|at| *at <= now).is_some() && !matches!(self.stage, Stage::Granted { .. }) {
            return HoldingStep::Warn;
        }
        HoldingStep::Sleep(self.job_timer().min(self.send_at).min(self.warn_at.unwrap_or(Moment::END)))
    }

    /// Records that the renewal sent to `proxy` at `sent_at` succeeded. The caller drops the other requests in flight.
    /// A termination that has begun continues.
    pub fn handle_renewed(&mut self, proxy: usize, sent_at: Moment, validity: Duration) {
        self.confirmed_at = sent_at;
        self.latest_validity = validity;
        self.until = self.until.max(sent_at.after(validity));
        self.proxies.settle(proxy);
        self.busy_until.fill(sent_at);
        // A validity that is too short for the grace period must not cause a busy loop.
        self.send_at = self.renewal_due().max(sent_at.after(self.times.pace() / LAST_RETRIES_PER_TTL));
        self.warn_at = Some(halfway(self.send_at, self.deadline()));
    }

    /// Records that `proxy` has received a renewal. It gets half of the remaining time, and not all of it, because the
    /// connection can still fail silently.
    pub fn handle_receipt(&mut self, proxy: usize, now: Moment) {
        let end = Some(self.renewal_deadline()).filter(|deadline| now < *deadline).unwrap_or(self.until);
        self.busy_until[proxy] = halfway(now, end).max(now.after(2 * self.times.pace() / RETRIES_PER_TTL));
    }

    /// Records that a renewal got an error from `proxy`, or lost its connection.
    pub fn handle_failure(&mut self, proxy: usize, now: Moment) {
        self.busy_until[proxy] = now;
        self.warn_at = self.warn_at.map(|_| now);
        if self.proxies.untried() > 0 {
            self.send_at = now;
        }
    }

    /// Records that a renewal found the lock gone. That is final.
    pub fn handle_lost(&mut self, now: Moment) {
        self.lost_at.get_or_insert(now);
    }

    /// Records the start of the job. Returns false if it must not start, because the deadline has passed since
    /// [`JobStep::Ready`].
    pub fn start_job(&mut self, now: Moment) -> bool {
        let may_start = self.stage == Stage::Idle && now < self.deadline();
        if may_start {
            self.stage = Stage::Running { limit: self.times.limit.map_or(Moment::END, |limit| now.after(limit)) };
        }
        may_start
    }

    /// Records that the job has ended. The renewals go on. Returns why the job was terminated or should have been, if
    /// that is so.
    pub fn end_job(&mut self, now: Moment) -> Option<StopCause> {
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Terminating { cause, .. } | Stage::Killed(cause) => Some(cause),
            _ => (self.kill_at() <= now).then_some(StopCause::Lock),
        }
    }

    /// Returns the end of the validity.
    pub fn until(&self) -> Moment {
        self.until
    }

    pub fn times(&self) -> JobTimes {
        self.times
    }

    fn is_lost(&self) -> bool {
        self.lost_at.is_some()
    }

    fn poll_job(&mut self, now: Moment) -> Option<JobStep> {
        let terminate = |cause| {
            let kill_at = self.kill_at().min(now.after(self.times.grace));
            (Stage::Terminating { cause, kill_at }, JobStep::Terminate(cause))
        };
        let (stage, step) = match self.stage {
            Stage::Granted { .. } if self.is_lost() => (Stage::Idle, JobStep::GiveUp),
            Stage::Granted { .. } if now < self.renewal_due() => (Stage::Idle, JobStep::Ready),
            _ if now < self.job_timer() => return None,
            Stage::Granted { .. } => {
                self.handle_lost(now);
                (Stage::Idle, JobStep::GiveUp)
            }
            Stage::Running { .. } if self.deadline() <= now => terminate(StopCause::Lock),
            Stage::Running { .. } => terminate(StopCause::Time),
            Stage::Terminating { cause, .. } => (Stage::Killed(cause), JobStep::Kill),
            Stage::Idle | Stage::Killed(_) => return None,
        };
        self.stage = stage;
        Some(step)
    }

    /// Returns when the current stage ends, unless a reply arrives first.
    fn job_timer(&self) -> Moment {
        match self.stage {
            Stage::Granted { give_up_at } => give_up_at,
            Stage::Running { limit } => limit.min(self.deadline()),
            Stage::Terminating { kill_at, .. } => kill_at,
            Stage::Idle | Stage::Killed(_) => Moment::END,
        }
    }

    /// Returns the request for the next proxy, unless that is busy.
    fn renew(&mut self, now: Moment, random: u64) -> Option<HoldingStep> {
        let delay = self.retry_delay(now, random);
        self.send_at = now.after(delay / self.proxies.count());
        let proxy = self.proxies.current();
        self.proxies.advance();
        (self.busy_until[proxy] <= now).then_some(HoldingStep::Renew { proxy })
    }

    /// Returns the jittered delay before a retry. It shrinks as the deadline approaches.
    fn retry_delay(&self, now: Moment, random: u64) -> Duration {
        let shortest = self.times.pace() / LAST_RETRIES_PER_TTL;
        let longest = self.times.pace() / RETRIES_PER_TTL;
        let left = self.renewal_deadline().since(now);
        let bound = if left.is_zero() { longest } else { (left / 2).clamp(shortest, longest) };
        between(bound / 2, bound, random)
    }

    fn renewal_deadline(&self) -> Moment {
        if let Stage::Granted { give_up_at } = self.stage { give_up_at } else { self.deadline() }
    }

    /// Returns when the next renewal is due. Whatever the grace period, half of the time is left for retries.
    fn renewal_due(&self) -> Moment {
        let interval = (self.times.ttl / RENEWALS_PER_TTL).min(self.latest_validity / 2);
        self.confirmed_at.after(interval).min(halfway(self.confirmed_at, self.deadline()))
    }

    /// Returns the moment by which a renewal must be confirmed.
    fn deadline(&self) -> Moment {
        self.kill_at().before(self.times.grace)
    }

    fn kill_at(&self) -> Moment {
        let after_loss = self.lost_at.map_or(Moment::END, |at| at.after(self.times.grace));
        self.until.before(self.times.margin()).min(after_loss)
    }
}

fn halfway(from: Moment, to: Moment) -> Moment {
    from.after(to.since(from) / 2)
}

#[cfg(test)]
mod tests;
