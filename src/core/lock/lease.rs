//! The state machine of a lease, a lock that the proxy renews: when to renew it, and when it is lost.
//!
//! A renewal is an extension that the proxy starts itself. [`renewal`] has the rules for when it is due, and for
//! retrying an inconclusive one while validity remains. A lease is lost when a renewal
//! finds that N - Q + 1 primaries lack the record, or when the last confirmed validity expires. That state is final,
//! whatever records the primaries may still hold.
//!
//! Renewal pauses while the client has been silent for too long, and stops at the maximum lifetime. Neither ends the
//! lease: the lock stays valid for the time already confirmed, and is lost after that.
//!
//! **Take-overs.** A grant by take-over depends on records whose token it replaced, and another grant of the same owner
//! may depend on them too: its request may have been sent later but answered first, while this one was delayed in a
//! stalled load balancer. Such records are therefore deleted only once the holder is known to have received this grant,
//! which only the use of its token proves, or once all earlier grants have expired. Until then they are left to expire.
//!
//! The module is pure: the time and random numbers are passed as arguments.

use core::time::Duration;

use super::extend::ExtendVerdict;
use super::renewal;
use super::tally::NodeSet;
use super::time::{Drift, Moment, Ttl};
use crate::limits::{RENEWAL_SLACK, SESSION_TTL_MS};

/// Settings that apply to all leases.
#[derive(Debug, Clone, Copy)]
pub struct LeaseRules {
    pub drift: Drift,
    /// Maximum total time for which a session lock is renewed. `None` renews it for as long as its connection is open.
    pub max_lifetime: Option<Duration>,
    /// How long a client may send nothing before the renewal of its session locks pauses. `None` means no limit.
    pub client_silence: Option<Duration>,
    /// Maximum lifetime of a short lock that is not renewed: `max_ttl_ms` plus the allowance for clock drift.
    pub longest: Duration,
}

/// A lock's lifetime as confirmed by a quorum: its records live for `ttl` from `started`. The holder may rely on that
/// time less the allowance for clock drift.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Confirmed {
    pub started: Moment,
    pub ttl: Ttl,
}

impl Confirmed {
    /// Returns until when the holder may rely on the lock: the end of its ttl, less the allowance for clock drift.
    fn until(self, rules: &LeaseRules) -> Moment {
        let drift = rules.drift.for_ttl(self.ttl, rules.longest);
        self.started.after(Duration::from_millis(self.ttl.as_millis().saturating_sub(drift.of(self.ttl))))
    }
}

/// The lifecycle state of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum LeaseState {
    /// The lock was acquired, but the client has not received the grant yet.
    Offered,
    /// The lock is held and being renewed.
    Active,
    /// The lock was released, or its connection has closed.
    Ended,
    /// The lock is no longer held. This state is final.
    Lost,
}

/// The next action for the task that renews a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStep {
    /// Renew the lease now.
    Renew,
    /// Do nothing now, and poll the lease again at this moment.
    Sleep(Moment),
    /// Renewal is paused because the client has been silent for too long. Poll the lease again at this moment, or as
    /// soon as the client sends anything.
    Pause(Moment),
    /// The lease has just been lost: notify its holder.
    Lose,
    /// The lease has ended and needs no further action.
    Over,
}

/// The state of one lease: a lock that the proxy renews for a client.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lease {
    state: LeaseState,
    /// The ttl that renewals request.
    ttl: Ttl,
    /// The time until which the lock is valid, according to its grant or last successful renewal.
    until: Moment,
    /// When the next renewal is due.
    due: Moment,
    /// The time at which the lock reaches its configured maximum lifetime. No renewal starts at or after it.
    latest: Moment,
    /// Whether a renewal is in flight.
    renewing: bool,
    /// The primaries on which this grant took the record over. Other grants of the same owner may depend on the record
    /// there.
    taken_over: NodeSet,
    /// Until when other grants of the same `OWNER` may depend on the records that this grant took over, so that they
    /// must not be deleted. Set to zero once the holder uses this grant's token.
    taken_over_until: Moment,
}

impl Lease {
    /// Creates the lease for a newly acquired lock whose grant the client has not received yet. `taken_over` are the
    /// primaries that were sent a take-over.
    pub fn offered(won: Confirmed, taken_over: NodeSet, rules: &LeaseRules) -> Self {
        Self {
            state: LeaseState::Offered,
            ttl: won.ttl,
            until: won.until(rules),
            due: won.started.after(renewal::interval(won.ttl.as_duration())),
            latest: Moment::END,
            renewing: false,
            taken_over,
            taken_over_until: Moment::END,
        }
    }

    /// Records that the client has received the grant, which starts the renewals. Returns false if the lease has
    /// already ended or been lost.
    pub fn hand_over(&mut self, now: Moment, rules: &LeaseRules) -> bool {
        if self.state == LeaseState::Offered {
            self.state = LeaseState::Active;
            self.latest = rules.max_lifetime.map_or(Moment::END, |longest| now.after(longest));
            self.taken_over_until = self.taken_over_until.min(now.after(rules.longest));
        }
        self.state == LeaseState::Active
    }

    /// Returns the action to take at `now`. `last_activity` is when the client last sent anything.
    pub fn poll(&mut self, now: Moment, last_activity: Moment, rules: &LeaseRules) -> LeaseStep {
        if self.state != LeaseState::Active {
            return if self.state == LeaseState::Offered { LeaseStep::Sleep(self.until) } else { LeaseStep::Over };
        }
        let is_silent = rules.client_silence.is_some_and(|longest| now.since(last_activity) >= longest);
        if self.until <= now {
            self.state = LeaseState::Lost;
            LeaseStep::Lose
        } else if self.renewing || self.latest <= now {
            LeaseStep::Sleep(self.until)
        } else if now.after(RENEWAL_SLACK) < self.due {
            LeaseStep::Sleep(self.due.min(self.until))
        } else if is_silent {
            LeaseStep::Pause(self.until)
        } else {
            LeaseStep::Renew
        }
    }

    /// Returns when the lease must next be polled: when its renewal is due or its validity ends, whichever is first.
    /// Whether the renewal may then start is not considered. Returns `None` if the lease is not being renewed.
    pub fn next_poll(&self) -> Option<Moment> {
        let at = if self.renewing { self.until } else { self.due.min(self.until) };
        (self.state == LeaseState::Active).then_some(at)
    }

    /// Sets the ttl that later renewals request, after an extension that the members' ages have cut.
    pub fn keep_asking_for(&mut self, ttl: Ttl) {
        self.ttl = self.ttl.max(ttl);
    }

    /// Records that the records which this grant has taken over last until `end`, which may be a long lock's.
    pub fn inherit_until(&mut self, end: Moment) {
        if self.taken_over_until != Moment::from_micros(0) {
            self.taken_over_until = self.taken_over_until.max(end);
        }
    }

    /// Starts a renewal, and returns the ttl to request.
    pub fn begin_renewal(&mut self, now: Moment) -> Ttl {
        debug_assert!(self.is_alive(), "invariant 14: a lost or released lock is not renewed");
        self.renewing = true;
        self.due = now.after(renewal::interval(self.ttl.as_duration()));
        self.ttl
    }

    /// Records the verdict of the latest renewal. Returns true if the lock has just been lost.
    pub fn renewed(
        &mut self,
        verdict: ExtendVerdict,
        extension: Confirmed,
        now: Moment,
        random: u64,
        rules: &LeaseRules,
    ) -> bool {
        self.renewing = false;
        match verdict {
            ExtendVerdict::Extended => {
                // The members' ages may have cut the ttl.
                if extension.ttl < self.ttl {
                    self.due = self.due.min(extension.started.after(renewal::interval(extension.ttl.as_duration())));
                }
                self.confirm(extension, now, rules)
            }
            ExtendVerdict::NoQuorum => {
                self.unsettled(now, random);
                false
            }
            ExtendVerdict::Lost => self.lose(),
        }
    }

    /// Records a renewal that reached no quorum. Returns when to retry, or `None` if the lease is not being renewed.
    pub fn unsettled(&mut self, now: Moment, random: u64) -> Option<Moment> {
        self.renewing = false;
        self.due = now.after(renewal::retry_delay(self.ttl.as_duration(), now, self.until, random));
        (self.state == LeaseState::Active).then_some(self.due)
    }

    /// Records that a client extended the lock with its token. Later renewals request the new ttl. Returns true if the
    /// lock has just been lost because the result arrived too late.
    pub fn extended(&mut self, extension: Confirmed, now: Moment, rules: &LeaseRules) -> bool {
        let is_lost = self.confirm(extension, now, rules);
        // A ttl below the minimum could not be renewed in time.
        self.ttl = Ttl::from_millis(SESSION_TTL_MS).map_or(extension.ttl, |min| min.max(extension.ttl));
        self.due = extension.started.after(renewal::interval(self.ttl.as_duration()));
        is_lost
    }

    /// Delays the next renewal by half an interval, which leaves capacity for other commands. A whole interval would
    /// leave too little validity for renewals at half the speed.
    pub fn postpone(&mut self) {
        self.due = self.due.after(renewal::interval(self.ttl.as_duration()) / 2);
    }

    /// Returns the ttl that renewals request.
    pub fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// Makes a renewal due immediately, to verify a report that the lock was forcibly released.
    pub fn renew_now(&mut self, now: Moment) {
        self.due = self.due.min(now);
    }

    /// Ends the lease because the lock was released or left to expire. Returns false if it had already ended or been
    /// lost.
    pub fn end(&mut self) -> bool {
        let was_alive = self.is_alive();
        if was_alive {
            self.state = LeaseState::Ended;
        }
        was_alive
    }

    /// Marks the lease as lost. Returns false if it had already ended or been lost.
    pub fn lose(&mut self) -> bool {
        let was_alive = self.is_alive();
        if was_alive {
            self.state = LeaseState::Lost;
        }
        was_alive
    }

    /// Returns whether the lease has neither ended nor been lost.
    pub fn is_alive(&self) -> bool {
        matches!(self.state, LeaseState::Offered | LeaseState::Active)
    }

    pub fn is_lost(&self) -> bool {
        self.state == LeaseState::Lost
    }

    /// Returns the time until which the lock is valid, according to its grant or last successful renewal.
    pub fn until(&self) -> Moment {
        self.until
    }

    /// Records that a client sent a command with this lock's token. This proves that the holder has received this
    /// grant, and no longer relies on an earlier token that the grant replaced.
    pub fn used(&mut self) {
        self.taken_over_until = Moment::from_micros(0);
    }

    /// Returns the primaries on which the lock's record must not be deleted at `now`: normally none. If this grant is a
    /// take-over, they are all primaries, for as long as another grant of its owner may depend on the record or on a
    /// refill's copy of it.
    pub fn spared(&self, now: Moment) -> NodeSet {
        if self.taken_over_until <= now || self.taken_over.is_empty() { NodeSet::EMPTY } else { NodeSet::ALL }
    }

    /// Applies a confirmed extension, which never shortens the validity. Returns true if the validity expired before
    /// the confirmation arrived: the lease is then lost rather than revived.
    fn confirm(&mut self, extension: Confirmed, now: Moment, rules: &LeaseRules) -> bool {
        if self.state == LeaseState::Active && self.until <= now {
            self.state = LeaseState::Lost;
            return true;
        }
        if self.is_alive() {
            self.until = self.until.max(extension.until(rules));
        }
        false
    }
}

#[cfg(test)]
mod tests;
