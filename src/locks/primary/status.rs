//! A primary's state and statistics, for INFO, metrics and logs.

pub(super) mod logged;

use std::sync::Arc;
use std::time::Duration;
use std::{array, fmt};

use parking_lot::Mutex;

use super::members::OtherKind;
use super::{NoVoteReason, QuarantineReason, WallClock};
use crate::counters::Counter;
use crate::lock::Moment;

/// The most recent trouble with a primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LastError {
    NoVote(NoVoteReason),
    Quarantined(QuarantineReason),
    /// A finding that is only shown.
    Note(String),
}

impl LastError {
    /// Returns the text for a place that shows the primary's state beside it.
    pub fn cause(&self) -> String {
        match self {
            Self::Quarantined(reason) | Self::NoVote(NoVoteReason::Quarantined(reason, _)) => reason.to_string(),
            _ => self.to_string(),
        }
    }

    /// Whether the server did not answer. The state `down` does not say so: a server that refuses the password, or is
    /// a cluster node, has that state too.
    pub(crate) const fn is_silence(&self) -> bool {
        matches!(self, Self::NoVote(reason) if reason.is_silence())
    }
}

impl fmt::Display for LastError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoVote(reason) => reason.fmt(f),
            Self::Quarantined(reason) => write!(f, "quarantined: {reason}"),
            Self::Note(text) => f.write_str(text),
        }
    }
}

/// A primary's state in one word, for INFO and the metrics. Why it does not vote is a [`NoVoteReason`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PrimaryState {
    /// The primary is connected, and its votes count.
    Up,
    /// The first connection to the primary is being opened.
    #[default]
    Connecting,
    /// There is no connection to the primary.
    Down,
    /// The server responds, but reports that it is a replica.
    Replica,
    /// The server responds, but is the same process as another configured primary.
    Duplicate,
    /// The server responds, but its marker shows that it belongs to another set of primaries.
    Foreign,
    /// The server responds, but does not count as a member: the set's membership record excludes it, conflicts with
    /// another record, or cannot be established.
    Outside,
    /// The primary is a member of the set, but missing from this proxy's configuration.
    NotConfigured,
    /// The primary may have lost locks that are still held. It receives all operations, but its replies do not count.
    Quarantined,
    /// The server responds, but another server has since replaced it as this primary.
    Superseded,
}

impl PrimaryState {
    /// Whether the primary is reachable and a valid member, even if it is quarantined.
    pub const fn is_up(self) -> bool {
        matches!(self, Self::Up | Self::Quarantined)
    }

    /// Returns the state to show for a primary that does not vote for this reason.
    pub(crate) const fn after(reason: &NoVoteReason) -> Self {
        match reason {
            NoVoteReason::Replica => Self::Replica,
            NoVoteReason::DuplicateOf(_) => Self::Duplicate,
            NoVoteReason::OfAnotherSet(_) => Self::Foreign,
            NoVoteReason::NoMember(_) | NoVoteReason::Disputed(_) | NoVoteReason::Unmarked => Self::Outside,
            NoVoteReason::Quarantined(..)
            | NoVoteReason::Migrating
            | NoVoteReason::Evicting(_)
            | NoVoteReason::Unbegun(_)
            | NoVoteReason::Unwitnessed
            | NoVoteReason::MembersUnknown => Self::Quarantined,
            NoVoteReason::Superseded => Self::Superseded,
            _ => Self::Down,
        }
    }
}

impl fmt::Display for PrimaryState {
    /// Formats the state as the lowercase word that `INFO` shows.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Connecting => "connecting",
            Self::Down => "down",
            Self::Replica => "replica",
            Self::Duplicate => "duplicate",
            Self::Foreign => "foreign",
            Self::Outside => "outside",
            Self::NotConfigured => "not_configured",
            Self::Quarantined => "quarantined",
            Self::Superseded => "superseded",
        })
    }
}

/// Number of recent round-trip times that are kept. Their median is reported.
const ROUND_TRIPS: usize = 15;

/// The state and statistics of one connection to a primary, written by that connection's task and read by `INFO` and
/// `RPRIMARIES`.
#[derive(Debug)]
pub(crate) struct Status {
    seen: Mutex<LinkDetails>,
    pub(crate) operations: Counter,
    /// Number of operations that were sent to the primary but got no usable reply in time, so that their outcome is
    /// unknown.
    pub(crate) unknown: Counter,
    /// Number of operations that were submitted for the primary but failed before they were sent.
    pub(crate) unsent: Counter,
    /// Number of times that the connection to the primary was opened again after the first time.
    pub(crate) reconnects: Counter,
    pub(crate) votes: Arc<VoteCounts>,
}

#[derive(Debug)]
struct LinkDetails {
    state: PrimaryState,
    /// When the link entered its current state.
    since: Moment,
    /// The server's name and version, as last reported.
    server: Option<String>,
    /// The link's most recent error, if any.
    last_error: Option<LastError>,
    round_trips: [Duration; ROUND_TRIPS],
    /// Total number of round-trip times measured. It also gives the next position in the ring buffer of recent ones.
    measured: usize,
    shortest: Duration,
    /// The primary's clock minus the proxy's, in microseconds; `None` until the primary's clock has been read.
    clock_ahead: Option<i128>,
}

/// By how much a clock reading in whole milliseconds can be behind. Dragonfly also reads it when a batch starts.
const COARSE_LAG_MICROS: i128 = 2_000;

impl Status {
    pub(crate) fn new(now: Moment) -> Self {
        Self {
            seen: Mutex::new(LinkDetails {
                state: PrimaryState::Connecting,
                since: now,
                server: None,
                last_error: None,
                round_trips: [Duration::ZERO; ROUND_TRIPS],
                measured: 0,
                shortest: Duration::ZERO,
                clock_ahead: None,
            }),
            operations: Counter::default(),
            unknown: Counter::default(),
            unsent: Counter::default(),
            reconnects: Counter::default(),
            votes: Arc::default(),
        }
    }

    pub(crate) fn state(&self) -> PrimaryState {
        self.with(|seen| seen.state)
    }

    /// Returns the state and when it was entered.
    pub(crate) fn state_since(&self) -> (PrimaryState, Moment) {
        self.with(|seen| (seen.state, seen.since))
    }

    pub(crate) fn set_state(&self, state: PrimaryState, now: Moment) {
        self.with(|seen| {
            if seen.state != state {
                seen.state = state;
                seen.since = now;
            }
        });
    }

    pub(crate) fn set_server(&self, server: String) {
        self.with(|seen| seen.server = Some(server));
    }

    pub(crate) fn server(&self) -> Option<String> {
        self.with(|seen| seen.server.clone())
    }

    pub(crate) fn set_error(&self, error: LastError) {
        self.with(|seen| seen.last_error = Some(error));
    }

    pub(crate) fn last_error(&self) -> Option<LastError> {
        self.with(|seen| seen.last_error.clone())
    }

    pub(crate) fn measure(&self, round_trip: Duration) {
        self.with(|seen| {
            seen.round_trips[seen.measured % ROUND_TRIPS] = round_trip;
            seen.shortest = if seen.measured == 0 { round_trip } else { seen.shortest.min(round_trip) };
            seen.measured += 1;
        });
    }

    /// Records that the server's clock showed `micros` of Unix time at some point between `asked` and `answered`.
    ///
    /// The estimate moves only as far as the reading refutes it. If it followed each reading, an uneven round trip would
    /// set it back, and the next fencing token would need a second round.
    pub(crate) fn read_clock(&self, micros: u64, asked: Moment, answered: Moment) {
        let ahead_at = |moment: Moment| i128::from(micros) - i128::from(moment.as_micros());
        let (least, most) = (ahead_at(answered), ahead_at(asked));
        let lag = if micros.is_multiple_of(1_000) { COARSE_LAG_MICROS } else { 0 };

        self.with(|seen| {
            let estimate = seen.clock_ahead.unwrap_or(i128::midpoint(least, most));
            seen.clock_ahead = Some(estimate.min(most + lag).max(least));
        });
    }

    /// Extrapolates the server's clock to `now`. Returns `None` if it has never been read.
    pub(crate) fn wall_clock(&self, now: Moment) -> Option<WallClock> {
        let (ahead, votes) = self.with(|seen| (seen.clock_ahead, seen.state == PrimaryState::Up));
        let micros = u64::try_from(i128::from(now.as_micros()) + ahead?).ok()?;
        Some(WallClock { micros, votes })
    }

    /// The median of the latest round trips; zero before the first.
    pub(crate) fn round_trip(&self) -> Duration {
        let (mut latest, measured) = self.with(|seen| (seen.round_trips, seen.measured.min(ROUND_TRIPS)));
        latest[..measured].sort_unstable();
        latest[measured / 2]
    }

    /// Likewise, but it drops within three probes of the end of a slow period, before the next failure may follow.
    pub(crate) fn current_round_trip(&self) -> Duration {
        let slowest_recent = self.with(|seen| {
            (seen.measured.saturating_sub(3)..seen.measured).map(|index| seen.round_trips[index % ROUND_TRIPS]).max()
        });
        self.round_trip().min(2 * slowest_recent.unwrap_or_default())
    }

    pub(crate) fn last_round_trip(&self) -> Duration {
        self.with(|seen| seen.round_trips[seen.measured.saturating_sub(1) % ROUND_TRIPS])
    }

    pub(crate) fn shortest_round_trip(&self) -> Duration {
        self.with(|seen| seen.shortest)
    }

    fn with<R>(&self, change: impl FnOnce(&mut LinkDetails) -> R) -> R {
        change(&mut self.seen.lock())
    }
}

/// The metric labels for the outcome of a vote: `counted`, or the reason why it did not count.
pub const VOTES: [&str; 27] = [
    "counted",
    "timed_out",
    "connection_refused",
    "not_connected",
    "connection_lost",
    "replica",
    "duplicate",
    "of_another_set",
    "quarantined",
    "out_of_memory",
    "read_only",
    "loading",
    "busy",
    "too_many_clients",
    "authentication_failed",
    "answered_too_late",
    "overloaded",
    "other",
    "sentinel",
    "cluster_node",
    "no_member",
    "members_unknown",
    "members_changed",
    "disputed",
    "new_set",
    "unmarked",
    "superseded",
];

/// Counts one primary's votes by outcome (counted, or the reason why not), with one counter for each label in
/// [`VOTES`].
#[derive(Debug)]
pub(crate) struct VoteCounts([Counter; VOTES.len()]);

impl Default for VoteCounts {
    fn default() -> Self {
        Self(array::from_fn(|_| Counter::default()))
    }
}

impl VoteCounts {
    /// Counts one of the primary's votes in the metrics. `reason` is `None` if the vote counted towards a quorum, and
    /// otherwise says why it did not.
    pub(crate) fn add(&self, reason: Option<&NoVoteReason>) {
        self.0[reason.map_or(0, label_index)].increment();
    }

    pub(crate) fn values(&self) -> [u64; VOTES.len()] {
        array::from_fn(|index| self.0[index].value())
    }
}

/// Returns the index of the metric label in [`VOTES`] for a vote that did not count for this reason.
fn label_index(reason: &NoVoteReason) -> usize {
    match reason {
        NoVoteReason::TimedOut(_) => 1,
        NoVoteReason::ConnectionRefused => 2,
        NoVoteReason::NotConnected | NoVoteReason::Unconfirmed => 3,
        NoVoteReason::ConnectionLost => 4,
        NoVoteReason::Replica => 5,
        NoVoteReason::DuplicateOf(_) => 6,
        NoVoteReason::OfAnotherSet(_) => 7,
        NoVoteReason::Quarantined(..)
        | NoVoteReason::InGrace(..)
        | NoVoteReason::Young(_)
        | NoVoteReason::Migrating
        | NoVoteReason::Evicting(_) => 8,
        NoVoteReason::OutOfMemory => 9,
        NoVoteReason::ReadOnly => 10,
        NoVoteReason::Loading => 11,
        NoVoteReason::Busy => 12,
        NoVoteReason::TooManyClients => 13,
        NoVoteReason::AuthenticationFailed => 14,
        NoVoteReason::AnsweredTooLate => 15,
        NoVoteReason::Overloaded => 16,
        NoVoteReason::Other(error) if error.kind == OtherKind::Password => 14,
        NoVoteReason::Other(_) => 17,
        NoVoteReason::Sentinel => 18,
        NoVoteReason::ClusterNode | NoVoteReason::ClusterDown => 19,
        NoVoteReason::NoMember(_) => 20,
        NoVoteReason::MembersUnknown | NoVoteReason::Unwitnessed => 21,
        NoVoteReason::MembersChanged => 22,
        NoVoteReason::Disputed(_) => 23,
        NoVoteReason::Unbegun(_) => 24,
        NoVoteReason::Unmarked => 25,
        NoVoteReason::Replaced | NoVoteReason::Superseded => 26,
    }
}

#[cfg(test)]
mod tests;
