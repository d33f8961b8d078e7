//! The state of the main model.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::rounds::Acquiring;
use crate::world::{ATTEMPTS, PRIMARIES};

/// The status of one request to one primary, and of its reply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Slot<A> {
    /// No request is pending.
    #[default]
    Idle,
    /// The request has been sent, and the proxy is waiting for the reply.
    Sent,
    /// The request has been sent, but the proxy has stopped waiting for the reply. It may still run.
    Abandoned,
    /// The request has run, and its reply has not been received yet.
    Ran(A),
}

impl<A> Slot<A> {
    pub(crate) fn is_to_run(&self) -> bool {
        matches!(self, Self::Sent | Self::Abandoned)
    }

    /// Marks the request as run, keeping the reply only if the proxy is still waiting for it.
    pub(crate) fn run(&mut self, answer: A) {
        *self = if matches!(self, Self::Sent) { Self::Ran(answer) } else { Self::Idle };
    }

    /// Stops waiting for the reply.
    pub(crate) fn abandon(&mut self) {
        *self = if self.is_to_run() { Self::Abandoned } else { Self::Idle };
    }
}

/// A primary's reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Answer {
    /// The primary is quarantined, so the result does not count.
    Unsound,
    /// The primary set, extended or deleted the record.
    Yes,
    /// The primary has no lock record of the requesting attempt.
    No,
    /// The primary refuses, because it holds the lock record of the attempt with this index.
    Held(u8),
}

/// The result of the request that raises a primary's fencing counter right after a `SET`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Raised {
    /// The request to raise the fencing counter failed, or none was sent.
    Unknown,
    /// The request to raise the fencing counter ran. Holds the counter's previous value, or `None` if it was unset.
    Over(Option<u16>),
}

/// One lock attempt's requests to one primary. Only `SET`, take-over, fencing counter update and withdrawal keep their
/// order, because extensions and releases may go through other proxies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Link {
    pub(crate) set: Slot<(Answer, Raised)>,
    /// Index of the same owner's earlier attempt whose record was found on this primary and is to be replaced, if any.
    pub(crate) found: Option<u8>,
    pub(crate) take_over: Slot<Answer>,
    /// The fencing number that the pending `raise` request asks the primary to store in its fencing counter.
    pub(crate) number: u16,
    /// A request to raise the fencing counter. Its reply holds the counter's previous value, and whether the lock's
    /// record belonged to this attempt.
    pub(crate) raise: Slot<(Option<u16>, bool)>,
    /// Whether a request to delete this failed attempt's record is still to run on the primary.
    pub(crate) withdraw: bool,
    pub(crate) extend: Slot<Answer>,
    pub(crate) release: Slot<Answer>,
}

/// The lock's record on a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Record {
    /// The attempt that the record belongs to.
    pub(crate) attempt: u8,
    /// Minimum remaining lifetime in ticks. After that, the record may expire at any time.
    pub(crate) left: u8,
}

/// A primary, with its in-flight requests and replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Primary {
    pub(crate) record: Option<Record>,
    pub(crate) counter: Option<u16>,
    /// Ticks until this primary's quarantine ends, or 0 if it may vote now.
    pub(crate) quarantine: u8,
    /// Whether the primary has ever lost its data.
    pub(crate) has_lost_data: bool,
    pub(crate) links: [Link; ATTEMPTS],
}

impl Primary {
    pub(crate) fn has_record_of(&self, attempt: usize) -> bool {
        self.record.is_some_and(|record| usize::from(record.attempt) == attempt)
    }
}

/// How far an attempt to acquire the lock has got.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) enum Stage {
    #[default]
    NotStarted,
    Asking,
    /// The first replies led to a follow-up request: a take-over, or a retry with a larger fencing number.
    FollowUp(Arc<Acquiring>),
    /// The lock was granted. `took_over` is whether the attempt was a take-over.
    Granted {
        took_over: bool,
    },
    Lost,
}

/// The status of a grant's extension.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) enum Extension {
    #[default]
    Unused,
    InFlight {
        elapsed: u8,
        /// Whether the extension started after `RUNLOCK` had already reported the lock as released.
        is_late: bool,
    },
    Confirmed,
    Failed,
}

/// The status of a grant's release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) enum Release {
    #[default]
    Unused,
    InFlight,
    /// A quorum deleted the record, so `RUNLOCK` returned 1.
    Released,
    Failed,
}

/// The state of one attempt to acquire the lock and, if it was granted, of its extension and its release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Attempt {
    pub(crate) stage: Stage,
    /// Ticks since the attempt started, while it is in progress. Capped at the TTL.
    pub(crate) elapsed: u8,
    /// Remaining ticks, including the current one, for which the client is certain to hold the lock.
    pub(crate) certain: u8,
    pub(crate) extension: Extension,
    pub(crate) release: Release,
}

impl Attempt {
    pub(crate) fn is_granted(&self) -> bool {
        matches!(self.stage, Stage::Granted { .. })
    }

    pub(crate) fn is_released(&self) -> bool {
        self.release == Release::Released
    }

    pub(crate) fn is_extended(&self) -> bool {
        self.extension == Extension::Confirmed
    }

    pub(crate) fn is_acquiring(&self) -> bool {
        matches!(self.stage, Stage::Asking | Stage::FollowUp(_))
    }
}

/// Flags for violations that depend on the history and not only on the current state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Broken {
    /// A grant's fencing number was not larger than an earlier grant's.
    pub(crate) order: bool,
    /// An extension succeeded although it started after `RUNLOCK` had reported the lock as released.
    pub(crate) release: bool,
}

/// A state of the lock protocol model: the primaries, the attempts, and the faults that may still occur.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) primaries: [Primary; PRIMARIES],
    pub(crate) attempts: [Attempt; ATTEMPTS],
    /// How many more times a primary may lose its data in this history.
    pub(crate) losses: u8,
    /// How many more requests to raise a fencing counter may fail.
    pub(crate) lost_raises: u8,
    /// The fencing number of the latest grant.
    pub(crate) latest: Option<u16>,
    pub(crate) broken: Broken,
}

/// Symmetry reduction: states that differ only by a permutation of the primaries hash alike. It is disabled while an
/// attempt holds votes in `Stage::FollowUp`, because those refer to primaries by index.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut primaries = self.primaries.each_ref();
        if !self.attempts.iter().any(|attempt| matches!(attempt.stage, Stage::FollowUp(_))) {
            primaries.sort_unstable();
        }
        primaries.hash(hasher);
        self.attempts.hash(hasher);
        (self.losses, self.lost_raises, self.latest, self.broken).hash(hasher);
    }
}
