//! Shrinks a failing schedule, and tells its history.

use std::fmt::Write;

use crate::clients::{Client, Ending};
use crate::history::{self, Line};
use crate::oracles::Violation;
use crate::schedule::{Event, Ms, Schedule, Setup};
use crate::world::{Settings, run};

/// Shrinking stops after so many runs, or `REDLOCK_SHRINK`.
const RUNS: u64 = 400;
/// Schedules with more events are workloads, which take long to run.
const EVENTS: usize = 300;

/// Each resets a part of the setup to its default.
const PLAINER_SETUPS: &[fn(&mut Setup, Setup)] = &[
    |it, plain| it.discovery = plain.discovery,
    |it, plain| it.products = plain.products,
    |it, plain| it.disks = plain.disks,
    |it, plain| (it.eviction, it.hides_limits) = (plain.eviction, plain.hides_limits),
    |it, plain| it.hides_replicas = plain.hides_replicas,
    |it, plain| it.members_memory = plain.members_memory,
    |it, plain| (it.round_trip, it.jitter) = (plain.round_trip, plain.jitter),
    |it, plain| (it.clock_offset, it.clock_rate) = (plain.clock_offset, plain.clock_rate),
    |it, _| it.proxies.iter_mut().for_each(|it| it.set = 0),
    |it, _| it.proxies.iter_mut().for_each(|it| it.trust_disk = false),
    |it, plain| {
        it.proxies.iter_mut().for_each(|it| {
            *it = Settings { set: it.set, trust_disk: it.trust_disk, front: it.front, ..plain.proxies[0] }
        });
    },
];

const PLAINER_CLIENTS: &[fn(&mut Client)] = &[
    |it| (it.repeats, it.pause) = (0, (0, 0)),
    |it| it.is_erratic = false,
    |it| it.is_balanced = false,
    |it| (it.patience, it.reply_delay) = (None, 0),
    |it| (it.wait, it.more_locks) = (0, 0),
    |it| it.owner = None,
    |it| it.ending = Ending::Release,
];

struct Shrinker {
    schedule: Schedule,
    violation: Violation,
    runs_left: u64,
}

impl Shrinker {
    /// Keeps `change` if the same kind of violation remains.
    fn attempt(&mut self, change: impl FnOnce(&mut Schedule)) -> bool {
        let mut smaller = self.schedule.clone();
        change(&mut smaller);
        if self.runs_left == 0 || smaller.to_string() == self.schedule.to_string() {
            return false;
        }
        self.runs_left -= 1;
        let found = run(&smaller).verdict.violations.into_iter().find(|it| it.oracle == self.violation.oracle);
        found.map(|violation| (self.schedule, self.violation) = (smaller, violation)).is_some()
    }

    fn drop_events(&mut self) {
        let Violation { at, lock, .. } = self.violation;
        self.attempt(|it| {
            it.length = it.length.min(at + 1);
            it.events.retain(|(time, _)| *time <= at);
        });
        let is_bystander = |event: &Event| match event {
            Event::Run(it) => lock.is_none_or(|lock| it.spread == 0 && !it.locks().contains(&lock)),
            Event::RunWorker(it) => lock != Some(it.lock),
            _ => false,
        };
        self.attempt(|it| it.events.retain(|(_, event)| !is_bystander(event)));
        for size in [4, 1] {
            for first in (0..self.schedule.events.len()).step_by(size).rev() {
                // Without its nights, a schedule of days would take as long to run as all others together.
                let may_drop = |(_, event): &mut (Ms, Event)| !matches!(event, Event::Night(..));
                self.attempt(|it| {
                    it.events.extract_if(first..it.events.len().min(first + size), may_drop).for_each(drop);
                });
            }
        }
    }
}

/// Returns a smaller schedule with the same kind of violation, and that violation.
pub(crate) fn shrink(schedule: &Schedule, violation: &Violation) -> (Schedule, Violation) {
    let runs_left = support::from_environment("REDLOCK_SHRINK").unwrap_or(RUNS);
    let mut shrinker = Shrinker { schedule: schedule.clone(), violation: violation.clone(), runs_left };
    if schedule.events.len() <= EVENTS {
        shrinker.drop_events();
        for simplify in PLAINER_SETUPS {
            shrinker.attempt(|it| simplify(&mut it.setup, Setup::default()));
        }
        shrinker.drop_events();
        for (index, simplify) in
            (0..shrinker.schedule.events.len()).flat_map(|it| std::iter::repeat(it).zip(PLAINER_CLIENTS))
        {
            shrinker.attempt(|it| {
                if let Event::Run(client) = &mut it.events[index].1 {
                    simplify(client);
                }
            });
        }
    }
    (shrinker.schedule, shrinker.violation)
}

/// Describes a violation by a shrunk schedule, and its history.
pub(crate) fn explain(schedule: &Schedule, violation: &Violation) -> String {
    let (schedule, violation) = shrink(schedule, violation);
    format!("{violation}\n\n{}", tell(&schedule, violation.lock, violation.at))
}

/// Returns a schedule, and the history of one lock up to `until`. `REDLOCK_LINES` sets how much of it.
pub(crate) fn tell(schedule: &Schedule, lock: Option<usize>, until: Ms) -> String {
    let (mut schedule, (_, mut lines)) = (schedule.clone(), history::record(|| run(schedule)));
    // An RMLOCK also depends on the neighbours of its lock.
    let is_near = |other: usize| lock.is_some_and(|lock| lock.abs_diff(other) <= 2);
    lines.retain(|line| line.at <= until && line.lock.is_none_or(is_near));
    let most = support::from_environment("REDLOCK_LINES").and_then(|most| most.try_into().ok()).unwrap_or(100);
    schedule.events.truncate(EVENTS / 10);
    let mut text = format!("{schedule}\n");
    for Line { at, text: line, lock: other } in &lines[lines.len().saturating_sub(most)..] {
        let other = other.filter(|other| Some(*other) != lock).map_or_default(|it| format!(" [lock {it}]"));
        writeln!(text, "{at:>7}  {line}{other}").expect("a string takes any text");
    }
    text
}
