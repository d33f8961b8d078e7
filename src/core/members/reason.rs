//! The reasons why a primary gives no vote, as shown in `NOQUORUM` errors, logs and `RPRIMARIES`.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::time::Duration;

/// The shell command with which an operator restarts a stuck set.
pub const BEGIN: &str = "redlock-proxy primaries begin";
/// The shell command with which an operator states that no lock is held, and so ends the wait of a whole set.
pub const BEGIN_NOW: &str = "redlock-proxy primaries begin --now";

/// Why a primary may have lost lock records, and is therefore quarantined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum QuarantineReason {
    #[error("restarted")]
    Restarted,
    #[error("restarted with its data")]
    Intact,
    /// Its disk is not trusted, although `trust_disk` is on.
    #[error("{0}")]
    Untrusted(Distrust),
    #[error("failed over")]
    FailedOver,
    #[error("flushed")]
    Flushed,
    #[error("clock stepped")]
    ClockStepped,
    #[error("role changed")]
    RoleChanged,
    #[error("slot migrated")]
    SlotMigrated,
    #[error("evicted keys under {}", .0.setting())]
    Evicted(EvictionPolicy),
    /// The primary's server was superseded in a failover, and has now been made the member again.
    #[error("failed back")]
    FailedBack,
    /// No primary shows any earlier state: the set is new, or has lost all its data.
    #[error("new set")]
    NewSet,
    #[error("new member")]
    NewMember,
}

impl QuarantineReason {
    /// Whether this kind of data loss may also have changed the primary's marker. If so, the loss counts as recorded
    /// only by a marker that was written after this proxy saw it.
    pub(super) const fn taints_marker(self) -> bool {
        matches!(self, Self::RoleChanged | Self::SlotMigrated)
    }
}

/// Why a server is not known to have restarted with all its records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Distrust {
    #[default]
    #[error("restarted without a valid seal: it crashed, or its settings or an earlier loss rule one out")]
    Unsealed,
    #[error("restarted empty")]
    Empty,
    #[error("restarted with other persistence settings")]
    Misloaded,
    #[error("restarted with outdated data")]
    Outdated,
    #[error("restarted with a clock that has gained more than 2 s")]
    ClockGained,
    #[error("replaced by a copy")]
    Replaced,
    #[error("its snapshot has a seal, and SAVE fails")]
    Unsaved,
}

/// A server's `maxmemory-policy`, which decides what it evicts when its memory is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct EvictionPolicy(u8);

impl EvictionPolicy {
    /// Dragonfly's `--cache_mode`.
    pub const CACHE_MODE: Self = Self(1);
    const NAMES: [&str; 12] = [
        "unknown",
        "cache",
        "noeviction",
        "allkeys-lfu",
        "allkeys-lrm",
        "allkeys-lru",
        "allkeys-random",
        "volatile-lfu",
        "volatile-lrm",
        "volatile-lru",
        "volatile-random",
        "volatile-ttl",
    ];

    /// Returns the policy with this name. One that Redis and Valkey do not have displays as `unknown`.
    pub fn named(name: &[u8]) -> Self {
        Self((0..).zip(Self::NAMES).find(|(_, known)| known.as_bytes() == name).map_or(0, |(index, _)| index))
    }

    /// Whether the policy is known to evict only keys that have an expiry.
    pub fn spares_lasting_keys(self) -> bool {
        Self::NAMES[usize::from(self.0)].starts_with("volatile-")
    }

    fn setting(self) -> String {
        if self == Self::CACHE_MODE { "--cache_mode".into() } else { format!("maxmemory-policy {self}") }
    }

    fn remedy(self) -> String {
        let name = self.setting();
        if self == Self::CACHE_MODE {
            format!(": start it without {name}")
        } else {
            format!(" under {name}: set noeviction")
        }
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAMES[usize::from(self.0)])
    }
}

/// Why a primary gave no vote: the closed list of reasons in a NOQUORUM error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoVoteReason {
    #[error("timed out after {} ms", .0.as_millis())]
    TimedOut(Duration),
    #[error("connection refused")]
    ConnectionRefused,
    #[error("not connected")]
    NotConnected,
    /// The connection ended with the request unanswered.
    #[error("connection lost")]
    ConnectionLost,
    #[error("a replica")]
    Replica,
    #[error("a sentinel")]
    Sentinel,
    #[error("a node of a cluster: name it with --cluster")]
    ClusterNode,
    #[error("the cluster is down")]
    ClusterDown,
    #[error("its slot is migrating")]
    Migrating,
    #[error("evicts keys{}, or accept lost locks with evictions: ignore", .0.remedy())]
    Evicting(EvictionPolicy),
    #[error("may have been replaced: neither a majority of its sentinels nor all of its replicas confirm it")]
    Unconfirmed,
    #[error("duplicate of {0}")]
    DuplicateOf(Arc<str>),
    #[error("of another set: {0}")]
    OfAnotherSet(Arc<str>),
    #[error(
        "no member of the set, which is {0}: take it out of the configuration, or run redlock-proxy primaries apply"
    )]
    NoMember(Arc<str>),
    #[error("does not know the members of the set yet")]
    MembersUnknown,
    /// The members have changed, or a member's server was replaced, after the request was sent.
    #[error("the members of the set have just changed")]
    MembersChanged,
    #[error("replaced by another server: reconnecting")]
    Replaced,
    #[error("superseded: two servers answer for this member, and its address leads this proxy to the older one")]
    Superseded,
    #[error("of a new set, which begins when {0} can be used, or by {BEGIN}")]
    Unbegun(Arc<str>),
    #[error("without a marker, which others of the set have: start those that are away, or run {BEGIN}")]
    Unmarked,
    /// It has lost its membership record, and too few others confirm that the known one is still current.
    #[error("too few members remember the set: start those that are away, or run {BEGIN}")]
    Unwitnessed,
    #[error("two sets claim it: {0}: if that lasts, run {BEGIN}")]
    Disputed(Arc<str>),
    #[error("quarantined for {left} ms: {0}", left = .1.as_millis())]
    Quarantined(QuarantineReason, Duration),
    #[error("quarantined for {left} ms: {0}, in its grace period", left = .1.as_millis())]
    InGrace(QuarantineReason, Duration),
    /// The member may have lost a lock with this ttl, and must get this much older.
    #[error("too young for this ttl for {} s, unless {BEGIN_NOW} ends the wait", .0.as_millis().div_ceil(1_000))]
    Young(Duration),
    #[error("out of memory")]
    OutOfMemory,
    #[error("read-only")]
    ReadOnly,
    #[error("loading")]
    Loading,
    #[error("busy")]
    Busy,
    #[error("too many clients")]
    TooManyClients,
    #[error("authentication failed")]
    AuthenticationFailed,
    /// The server replied, but only after the lock's ttl had run out.
    #[error("answered too late")]
    AnsweredTooLate,
    /// The request was never sent, because too many operations were waiting for this primary.
    #[error("overloaded")]
    Overloaded,
    #[error("{}", .0.text)]
    Other(OtherError),
}

/// An error that is shown in the server's or the system's words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherError {
    pub kind: OtherKind,
    /// Truncated, and free of control characters.
    pub text: Arc<str>,
}

/// The kinds of [`OtherError`] that the proxy treats differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OtherKind {
    /// The server requires a password and none is configured, or the reverse.
    Password,
    /// The ACL denies a command or a key.
    Forbidden,
    UnknownCommand,
    /// `min-replicas-to-write` is not met.
    TooFewReplicas,
    /// The server refuses writes because it cannot save.
    CannotSave,
    /// The server behaved as one that expects TLS does on a plaintext connection.
    MayExpectTls,
    Unclassified,
}

impl OtherKind {
    pub fn because(self, text: impl Into<Arc<str>>) -> NoVoteReason {
        NoVoteReason::Other(OtherError { kind: self, text: text.into() })
    }
}

impl<T: Into<Arc<str>>> From<T> for OtherError {
    fn from(text: T) -> Self {
        Self { kind: OtherKind::Unclassified, text: text.into() }
    }
}

impl NoVoteReason {
    /// Returns the kind of an [`Other`](Self::Other) error.
    pub const fn other_kind(&self) -> Option<OtherKind> {
        if let Self::Other(error) = self { Some(error.kind) } else { None }
    }

    /// Whether the server did not answer, as opposed to refusing.
    pub const fn is_silence(&self) -> bool {
        matches!(self, Self::ConnectionRefused | Self::ConnectionLost | Self::NotConnected | Self::TimedOut(_))
    }

    /// Returns the data loss that this failure shows, if any.
    pub const fn data_loss(&self) -> Option<QuarantineReason> {
        match self {
            Self::Replica => Some(QuarantineReason::RoleChanged),
            Self::Migrating => Some(QuarantineReason::SlotMigrated),
            Self::Evicting(policy) => Some(QuarantineReason::Evicted(*policy)),
            _ => None,
        }
    }
}
