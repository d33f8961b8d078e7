//! The oracle for lost locks: decides from the schedule of faults alone whether a lock could have been kept.
//!
//! Times are measured from the start of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// A period in which one member answers late or not at all.
#[derive(Debug, Clone)]
pub struct Impairment {
    /// The member's index.
    pub member: usize,
    /// From the fault until the member is back.
    pub during: Range<Duration>,
    /// The added round-trip time. `None` if the member cannot vote.
    pub delay: Option<Duration>,
}

/// The faults of a run.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// The size of the set.
    pub members: usize,
    /// The time that a renewal may take on healthy members, with retries and reconnects.
    pub margin: Duration,
    /// They may overlap.
    pub impairments: Vec<Impairment>,
}

/// A lock that was lost although its holder renewed it every third of the ttl.
#[derive(Debug, Clone, Copy)]
pub struct Loss {
    /// When its last successful renewal began.
    pub confirmed: Duration,
    /// When the next had to be complete.
    pub deadline: Duration,
    /// The ttl of its renewals.
    pub ttl: Duration,
    /// The longest delay with which a reply still counts for this kind of holder.
    pub patience: Duration,
}

/// The time that a repair may take with default timeouts.
const REPAIR: Duration = Duration::from_millis(1_500);
/// By how much a fault that interrupts a repair defers the next.
const REPAIR_GUARD: Duration = Duration::from_secs(6);

impl Impairment {
    /// Replies are in order, so a delay also holds up the requests that follow it.
    pub fn end(&self) -> Duration {
        self.during.end + self.delay.unwrap_or_default()
    }
}

impl Schedule {
    /// Returns the excuse for a loss.
    ///
    /// # Errors
    ///
    /// A time at which a renewal would have succeeded.
    pub fn excuse(&self, loss: &Loss) -> Result<Excuse, Duration> {
        if self.chance(loss, 0).is_none() {
            return Ok(Excuse::NO_MAJORITY);
        }
        // The last renewal has shown that a majority has the record.
        self.chance(loss, (self.members - 1) / 2).map_or(Ok(Excuse::NO_RECORD), Err)
    }

    /// Returns a time at which a renewal would have succeeded, if at most `lacking_max` members lack the record.
    fn chance(&self, loss: &Loss, lacking_max: usize) -> Option<Duration> {
        let period = loss.confirmed + loss.ttl / 3..loss.deadline;
        let recoveries = self.impairments.iter().map(Impairment::end).filter(|end| period.contains(end));
        [period.start].into_iter().chain(recoveries).find(|start| {
            let answers =
                |member: &usize| self.answered_at(*member, *start, loss.patience).is_some_and(|at| at <= period.end);
            let answering = (0..self.members).filter(answers);
            let lacking = answering.clone().filter(|member| self.may_lack_record(*member, loss)).count();
            answering.count() - lacking.min(lacking_max) > self.members / 2
        })
    }

    /// Whether the member missed so many renewals that its record expired, and was not back in time for a repair.
    fn may_lack_record(&self, member: usize, Loss { confirmed, ttl, .. }: &Loss) -> bool {
        let interval = *ttl / 3;
        let renewed = *confirmed + *ttl / 50;
        let mut repaired = Duration::ZERO;
        for it in self.of_member(member).into_iter().filter(|it| it.during.start <= renewed) {
            let is_long = it.during.start + interval <= it.end() + self.margin;
            let interrupts =
                it.delay.is_none() && (it.during.start..it.during.start + interval + REPAIR).contains(&repaired);
            if interrupts && !repaired.is_zero() {
                repaired = it.end().max(it.during.start + REPAIR_GUARD) + interval + REPAIR;
            } else if is_long {
                repaired = repaired.max(it.end() + interval + REPAIR);
            }
        }
        renewed < repaired
    }

    fn of_member(&self, member: usize) -> Vec<&Impairment> {
        let mut own: Vec<_> = self.impairments.iter().filter(|it| it.member == member).collect();
        own.sort_by_key(|it| it.during.start);
        own
    }

    fn answered_at(&self, member: usize, asked: Duration, patience: Duration) -> Option<Duration> {
        self.of_member(member).into_iter().try_fold(asked + self.margin, |answered, it| {
            if answered <= it.during.start || it.end() <= asked {
                return Some(answered);
            }
            it.delay.filter(|delay| *delay <= patience).map(|delay| answered + delay)
        })
    }
}

/// A documented exception to a guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Excuse {
    /// What a client observes, and why.
    pub name: &'static str,
    /// The place in `docs/limits.md` or `docs/guarantees.md` that grants it.
    pub source: &'static str,
}

macro_rules! excuses {
    ($($constant:ident, $name:literal, $source:literal;)*) => {
        impl Excuse {
            $(#[doc = $name] pub const $constant: Self = Self { name: $name, source: $source };)*
        }
    };
}

excuses! {
    MISSED_RELEASE, "revived token: refill", "limit 7.1";
    DELAYED_REQUEST, "revived token: delayed request", "limit 7.2";
    RECLAIMED, "revived token: reclaim", "limit 7.3";
    NO_MAJORITY, "lost lock: no majority", "limit 3.1";
    NOT_RENEWING, "lost lock: the session's proxy exited", "limit 3.5";
    TAKEN_OVER, "lost lock: take-over", "the guarantees";
    NO_RECORD, "lost lock: not yet repaired", "limit 3.2";
    QUARANTINE, "lost lock: quarantine", "limit 3.1";
    NO_SOUND_MAJORITY, "pause: no sound majority", "limit 5.1";
    MAJORITY_LOST, "pause: a majority lost its data", "limit 5.2";
    OVERLOAD, "pause: overload", "limit 5.5";
    LASTING_RECORDS, "null: lasting records", "limit 6.3";
    FAILING_MULTI_LOCK, "null: a failing RMLOCK", "limit 6.5";
    PASSED_OVER, "overtaken: passed over", "limit 8.1";
    SPARE_PERMITS, "overtaken: spare permits", "the guarantees";
    NEW_PROXY, "overtaken: new proxy", "limit 8.2";
    STUCK, "operator needed: stuck set", "limit 5.12";
}

/// How often each excuse was needed. It is displayed as a Markdown table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Excused(BTreeMap<Excuse, usize>);

impl Extend<Excuse> for Excused {
    fn extend<T: IntoIterator<Item = Excuse>>(&mut self, excuses: T) {
        for excuse in excuses {
            *self.0.entry(excuse).or_default() += 1;
        }
    }
}

impl fmt::Display for Excused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return writeln!(f, "No excuse was needed.");
        }
        writeln!(f, "| excuse | count | granted by |\n|---|---:|---|")?;
        for (Excuse { name, source }, count) in &self.0 {
            writeln!(f, "| {name} | {count} | {source} |")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
