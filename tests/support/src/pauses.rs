//! The oracle for pauses: decides from the schedule of faults alone when a free lock must be granted.
//!
//! It follows what an ideal proxy could know about each member, and takes the longest time that the guarantees allow for
//! every recovery. Times are measured from the start of a run. Harmless events are not in the schedule.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use crate::excuses::{Excuse, Impairment};

/// The longest pause that needs no excuse.
pub const PAUSE: Duration = Duration::from_secs(1);
/// The time for a refill of few locks, from when it is possible.
pub const REFILL: Duration = Duration::from_secs(6);
/// The time from a member's return after which it may be in its grace period, where it is not refilled.
const UNTIL_GRACE: Duration = Duration::from_secs(4);
/// The time in which the members that answer record a loss.
const RECORDING: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(50);

/// What happens to some members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// They do not answer, but keep running.
    Away,
    /// They lose records, or cannot prove that they have not.
    Loss,
}

/// One entry of the schedule.
#[derive(Debug, Clone)]
pub struct Event {
    /// The indexes of the members.
    pub members: Vec<usize>,
    /// From the fault until they answer again.
    pub during: Range<Duration>,
    /// What happens.
    pub trouble: Trouble,
}

/// The faults of a run.
#[derive(Debug, Clone)]
pub struct Timeline {
    /// The size of the set.
    pub members: usize,
    /// `max_ttl_ms`, and the margins that the manual states.
    pub quarantine: Duration,
    /// They may overlap.
    pub events: Vec<Event>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Records {
    #[default]
    Sound,
    Lost,
}

#[derive(Debug, Clone, Copy, Default)]
struct Member {
    records: Records,
    is_away: bool,
    /// When it came back from its last loss.
    lost_at: Duration,
    /// When its quarantine began.
    since: Duration,
    /// Whether a majority of the others has recorded its loss, so that absences no longer prolong its quarantine.
    is_recorded: bool,
    /// When its refill became possible.
    refill_from: Duration,
    is_unrefillable: bool,
}

impl Event {
    fn strike(&self, members: &mut [Member]) {
        let now = self.during.start;
        for index in self.members.iter().filter(|_| self.trouble == Trouble::Loss) {
            members[*index] = Member {
                records: Records::Lost,
                lost_at: self.during.end,
                since: now,
                refill_from: now,
                is_unrefillable: false,
                ..members[*index]
            };
            for member in &mut *members {
                member.is_recorded = false;
            }
        }
    }
}

impl Timeline {
    /// Returns the times within `run` that are longer than [`PAUSE`], and have neither one of the `grants` nor an excuse.
    pub fn unexcused(&self, grants: &[Duration], run: Range<Duration>) -> Vec<Range<Duration>> {
        let mut covered: Vec<_> = self.excuses(run.end).into_iter().map(|(period, _)| period).collect();
        covered.extend(grants.iter().map(|at| *at..*at).chain([run.end..run.end]));
        covered.sort_by_key(|period| period.start);
        let (mut pauses, mut from) = (Vec::new(), run.start);
        for period in covered {
            pauses.extend((period.start.min(run.end) > from + PAUSE).then_some(from..period.start));
            from = from.max(period.end);
        }
        pauses
    }

    /// Returns the excuses that the pauses between `grants` need, each once for a pause.
    pub fn excused(&self, grants: &[Duration], run: Range<Duration>) -> Vec<Excuse> {
        let excuses = self.excuses(run.end);
        let needed = |pause: Range<Duration>| {
            let within = excuses.iter().filter(|(period, _)| period.start < pause.end && pause.start < period.end);
            within.map(|(_, excuse)| *excuse).collect::<BTreeSet<_>>()
        };
        Self { events: Vec::new(), ..*self }.unexcused(grants, run).into_iter().flat_map(needed).collect()
    }

    /// Returns the periods before `end` in which no lock needs to be granted.
    pub fn excuses(&self, end: Duration) -> Vec<(Range<Duration>, Excuse)> {
        let mut excuses = Vec::new();
        self.replay(end, |now, members| {
            if members.iter().filter(|member| member.records == Records::Lost).count() > self.members / 2 {
                excuses.push((now..now + TICK, Excuse::MAJORITY_LOST));
            } else if !self.is_majority(members, |member| member.records == Records::Sound) {
                excuses.push((now..now + TICK, Excuse::NO_SOUND_MAJORITY));
            }
        });
        excuses
    }

    /// Returns the periods before `end` in which a member may be quarantined.
    pub fn quarantines(&self, end: Duration) -> Vec<Impairment> {
        let mut quarantines = Vec::<Impairment>::new();
        self.replay(end, |now, members| {
            for member in (0..self.members).filter(|member| members[*member].records != Records::Sound) {
                match quarantines.iter_mut().rfind(|it| it.member == member && it.during.end == now) {
                    Some(current) => current.during.end += TICK,
                    None => quarantines.push(Impairment { member, during: now..now + TICK, delay: None }),
                }
            }
        });
        quarantines
    }

    /// Shows the members to `on_tick` until `end`.
    fn replay(&self, end: Duration, mut on_tick: impl FnMut(Duration, &[Member])) {
        let mut members = vec![Member::default(); self.members];
        let first = self.events.iter().map(|event| event.during.start).min().unwrap_or(end);
        for now in (0..).map(|tick| first + TICK * tick).take_while(|now| *now < end) {
            for event in self.events.iter().filter(|event| (now..now + TICK).contains(&event.during.start)) {
                event.strike(&mut members);
            }
            self.recover(now, &mut members);
            on_tick(now, &members);
        }
    }

    fn recover(&self, now: Duration, members: &mut [Member]) {
        let others_answered = members.iter().filter(|member| !member.is_away).count() > self.members / 2 + 1;
        let mut has_returned = false;
        for (index, member) in members.iter_mut().enumerate() {
            let is_away = self.events.iter().any(|event| event.members.contains(&index) && event.during.contains(&now));
            has_returned |= std::mem::replace(&mut member.is_away, is_away) && !is_away;
        }
        let has_sources = self.is_majority(members, |member| member.records == Records::Sound);
        let may_reclaim = !has_sources && self.is_majority(members, |_| true);
        for member in members.iter_mut().filter(|member| member.records != Records::Sound) {
            member.is_unrefillable |= may_reclaim && !member.is_away && now >= member.lost_at + UNTIL_GRACE;
            if member.is_away || !has_sources || member.is_unrefillable {
                member.refill_from = now;
            }
            // One that returns may have voted with a replaced server until then.
            if !member.is_recorded && (member.is_away || has_returned && !others_answered) {
                member.since = now;
            }
            member.is_recorded |= others_answered && now >= member.since + RECORDING;
            if now >= member.refill_from + REFILL || now >= member.since + self.quarantine {
                *member = Member::default();
            }
        }
    }

    fn is_majority(&self, members: &[Member], counts: impl Fn(&Member) -> bool) -> bool {
        members.iter().filter(|member| !member.is_away && counts(member)).count() > self.members / 2
    }
}

#[cfg(test)]
mod tests;
