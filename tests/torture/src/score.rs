//! Statistics on the outcomes of attempts, and on the impact of each kind of fault. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::plan::Kind;

/// The window after a fault in which its impact is measured.
pub(crate) const IMPACT_WINDOW: Duration = Duration::from_secs(1);

/// The kind of lock workload that a client repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Plain,
    Owner,
    Wait,
    Session,
    Fence,
    Several,
    Shared,
    Permits,
    LockCode,
}

impl Mode {
    pub(crate) const ALL: [Mode; 9] = [
        Mode::Plain,
        Mode::Owner,
        Mode::Wait,
        Mode::Session,
        Mode::Fence,
        Mode::Several,
        Mode::Shared,
        Mode::Permits,
        Mode::LockCode,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Mode::Plain => "RLOCK, REXTEND",
            Mode::Owner => "OWNER, take-overs",
            Mode::Wait => "WAIT",
            Mode::Session => "SESSION",
            Mode::Fence => "FENCE",
            Mode::Several => "RMLOCK",
            Mode::Shared => "SHARED",
            Mode::Permits => "PERMITS",
            Mode::LockCode => "scripts, WATCH",
        }
    }
}

/// How an attempt to take a lock ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Granted,
    /// Another client holds the lock.
    Refused,
    /// The lock attempt failed because the proxy could not reach a quorum of primaries (NOQUORUM), or with another
    /// transient error.
    NoQuorum,
    /// The proxy was unreachable, or the connection broke.
    Disconnected,
}

/// When and how one attempt to acquire a lock ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) at: Duration,
    pub(crate) outcome: Outcome,
}

/// The number of lock attempts with each outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) granted: u64,
    pub(crate) refused: u64,
    pub(crate) no_quorum: u64,
    pub(crate) disconnected: u64,
}

impl Tally {
    pub(crate) fn count(&mut self, outcome: Outcome) {
        *match outcome {
            Outcome::Granted => &mut self.granted,
            Outcome::Refused => &mut self.refused,
            Outcome::NoQuorum => &mut self.no_quorum,
            Outcome::Disconnected => &mut self.disconnected,
        } += 1;
    }

    pub(crate) fn add(&mut self, other: Tally) {
        self.granted += other.granted;
        self.refused += other.refused;
        self.no_quorum += other.no_quorum;
        self.disconnected += other.disconnected;
    }

    pub(crate) fn attempts(&self) -> u64 {
        self.granted + self.refused + self.no_quorum + self.disconnected
    }
}

/// The impact of one kind of fault on clients: the outcomes of lock attempts and the gaps between grants in the second
/// after each such fault began. Also used for fault-free seconds, as a baseline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) seconds: u64,
    pub(crate) tally: Tally,
    /// The longest gap between lock grants in each measured one-second window, summed over the windows to compute a
    /// mean.
    pub(crate) silent: Duration,
    /// The longest gap between lock grants in any of the measured one-second windows.
    pub(crate) longest_gap: Duration,
}

impl Cost {
    /// Adds the statistics of the attempts that ended in the one-second window starting at `from`.
    fn add(&mut self, attempts: &[Attempt], from: Duration) {
        let to = from + IMPACT_WINDOW;
        let silent = silence(attempts, from, to);
        self.seconds += 1;
        self.silent += silent;
        self.longest_gap = self.longest_gap.max(silent);
        for attempt in within(attempts, from, to) {
            self.tally.count(attempt.outcome);
        }
    }
}

/// Returns the attempts that ended in `from..to`. `attempts` must be sorted by time.
fn within(attempts: &[Attempt], from: Duration, to: Duration) -> &[Attempt] {
    let index = |moment| attempts.partition_point(|attempt| attempt.at < moment);
    &attempts[index(from)..index(to)]
}

/// The longest time without a grant between two moments; the attempts are sorted by time.
pub(crate) fn silence(attempts: &[Attempt], from: Duration, to: Duration) -> Duration {
    let grants = within(attempts, from, to).iter().filter(|attempt| attempt.outcome == Outcome::Granted);
    let (mut last, mut longest) = (from, Duration::ZERO);
    for moment in grants.map(|attempt| attempt.at).chain([to]) {
        longest = longest.max(moment.saturating_sub(last));
        last = moment;
    }
    longest
}

/// The impact of each kind of fault, and the baseline without faults.
#[derive(Debug, Clone, Default)]
pub(crate) struct Costs {
    pub(crate) quiet: Cost,
    pub(crate) by_kind: BTreeMap<Kind, Cost>,
    /// The longest time without any lock grant, as `[while no faults were injected, while faults were injected]`.
    pub(crate) longest_pause: [Duration; 2],
}

impl Costs {
    /// Adds one phase's `attempts`, which must be sorted by time. Those in the fault-free interval `quiet` count
    /// towards the baseline and its longest gap between grants. Those in the second after the start of each of `faults`
    /// count towards that kind of fault.
    pub(crate) fn add(&mut self, attempts: &[Attempt], quiet: (Duration, Duration), faults: &[(Kind, Duration)]) {
        let mut second = quiet.0;
        while second + IMPACT_WINDOW <= quiet.1 {
            self.quiet.add(attempts, second);
            second += IMPACT_WINDOW;
        }
        for (kind, at) in faults {
            self.by_kind.entry(*kind).or_default().add(attempts, *at);
        }
        self.longest_pause[0] = self.longest_pause[0].max(silence(attempts, quiet.0, quiet.1));
    }

    /// Updates the longest gap between lock grants under faults, given the `attempts` of a fault phase that lasted from
    /// `from` to `to`.
    pub(crate) fn add_phase(&mut self, attempts: &[Attempt], from: Duration, to: Duration) {
        self.longest_pause[1] = self.longest_pause[1].max(silence(attempts, from, to));
    }
}

/// Returns how often each of the `causes` occurs.
pub(crate) fn count_each(causes: &[&'static str]) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for cause in causes {
        *counts.entry(*cause).or_default() += 1;
    }
    counts
}
