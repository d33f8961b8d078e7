//! The oracle for pauses: decides from the schedule of faults alone when a free lock must be granted.
//!
//! It follows what an ideal proxy could know about each member, and takes the longest time that the guarantees allow for
//! every recovery. Times are measured from the start of a run. Harmless events are not in the schedule.

use std::ops::Range;
use std::time::Duration;

/// The longest pause that needs no excuse.
pub const PAUSE: Duration = Duration::from_secs(1);
/// The time for a refill of few locks, from when it is possible.
pub const REFILL: Duration = Duration::from_secs(6);
/// The time from a member's return after which it may be in its grace period, where it is not refilled.
const UNTIL_GRACE: Duration = Duration::from_secs(4);
/// The time in which a proxy replaces a snapshot that has a seal.
const RESEALING: Duration = Duration::from_secs(2);
/// How much the clocks of a majority may gain within a quarantine.
const TOLERATED_GAIN: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(50);

/// What happens to some members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// They do not answer, but keep running.
    Away,
    /// They restart with all their records, under `trust_disk`.
    Restart,
    /// They lose records, or cannot prove that they have not.
    Loss,
    /// An operator saves a snapshot.
    Save,
    /// Their clocks step forward.
    Step(Duration),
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
    Intact,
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
    /// When its refill became possible.
    refill_from: Duration,
    is_unrefillable: bool,
    unsealed_until: Duration,
}

impl Timeline {
    /// Returns the times within `run` that are longer than [`PAUSE`], and have neither one of the `grants` nor an excuse.
    pub fn unexcused(&self, grants: &[Duration], run: Range<Duration>) -> Vec<Range<Duration>> {
        let mut covered = self.excuses(run.end);
        covered.extend(grants.iter().map(|at| *at..*at).chain([run.end..run.end]));
        covered.sort_by_key(|period| period.start);
        let (mut pauses, mut from) = (Vec::new(), run.start);
        for period in covered {
            pauses.extend(Some(from..period.start).filter(|_| period.start.min(run.end) > from + PAUSE));
            from = from.max(period.end);
        }
        pauses
    }

    /// Returns the periods before `end` in which no lock needs to be granted.
    pub fn excuses(&self, end: Duration) -> Vec<Range<Duration>> {
        let (mut members, mut excuses) = (vec![Member::default(); self.members], Vec::new());
        for now in (0..).map(|tick| TICK * tick).take_while(|now| *now < end) {
            for event in self.events.iter().filter(|event| (now..now + TICK).contains(&event.during.start)) {
                excuses.extend(self.strike(event, &mut members));
            }
            self.recover(now, &mut members);
            if !self.is_majority(&members, |member| member.records == Records::Sound) {
                excuses.push(now..now + TICK);
            }
        }
        excuses
    }

    /// Returns for how long grants may be held back.
    fn strike(&self, event: &Event, members: &mut [Member]) -> Option<Range<Duration>> {
        let (now, affected) = (event.during.start, || event.members.iter().copied());
        let answering = affected().filter(|index| !members[*index].is_away).count();
        let is_shared_step = matches!(event.trouble, Trouble::Step(_)) && answering > self.members / 2;
        let gain = self.gain_at(now);
        for index in affected() {
            let member = &mut members[index];
            let is_sealed = member.records != Records::Lost && !member.is_unrefillable && now >= member.unsealed_until;
            let records = match event.trouble {
                Trouble::Away => continue,
                Trouble::Step(_) if is_shared_step && gain <= TOLERATED_GAIN && !member.is_away => continue,
                Trouble::Save => {
                    member.unsealed_until = now + RESEALING;
                    continue;
                }
                Trouble::Restart if is_sealed => Records::Intact,
                Trouble::Restart | Trouble::Loss | Trouble::Step(_) => Records::Lost,
            };
            let is_unrefillable = is_shared_step && gain > TOLERATED_GAIN;
            let unsealed_until = event.during.end + RESEALING;
            *member = Member {
                records,
                lost_at: event.during.end,
                since: now,
                refill_from: now,
                is_unrefillable,
                unsealed_until,
                ..*member
            };
        }
        is_shared_step.then(|| now..now + gain)
    }

    fn gain_at(&self, now: Duration) -> Duration {
        let is_recent = |event: &&Event| event.during.start <= now && now < event.during.start + self.quarantine;
        let gain = |event: &Event| if let Trouble::Step(gain) = event.trouble { gain } else { Duration::ZERO };
        self.events.iter().filter(is_recent).map(gain).sum()
    }

    fn recover(&self, now: Duration, members: &mut [Member]) {
        let mut has_returned = false;
        for (index, member) in members.iter_mut().enumerate() {
            let is_away = self.events.iter().any(|event| event.members.contains(&index) && event.during.contains(&now));
            has_returned |= std::mem::replace(&mut member.is_away, is_away) && !is_away;
        }
        let has_sources = self.is_majority(members, |member| {
            member.records == Records::Sound || member.records == Records::Intact && !member.is_unrefillable
        });
        let may_reclaim = !has_sources && self.is_majority(members, |_| true);
        for member in members.iter_mut().filter(|member| member.records != Records::Sound) {
            member.is_unrefillable |= may_reclaim && !member.is_away && now >= member.lost_at + UNTIL_GRACE;
            if member.is_away || !has_sources || member.is_unrefillable {
                member.refill_from = now;
            }
            // One that returns may have voted with a replaced server until then.
            if member.is_away || has_returned {
                member.since = now;
            }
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
