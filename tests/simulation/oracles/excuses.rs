//! The reasons for which an oracle accepts what it would otherwise reject.

/// Each variant names the limit or guarantee of the manual that grants it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Excuse {
    /// The guarantees: the failed proxy's own clients get errors, lose their connections or time out.
    OwnProxyFailed,
    /// The guarantees: a request whose client or proxy fails before the reply may block its lock until its ttl ends.
    Orphan,
    /// The guarantees: while a member is away, a renewal without `WITHIN` needs a quorum's records, or a proxy that knows the validity.
    UnknownValidity,
    /// Limit 1.19: the lock would have two holders on one Redis too.
    AsOnOneRedis,
    /// Relaying: while an upstream without a password is down, a lock without a guard is open to a restricted user, as to anyone.
    OpenUpstream,

    /// Limit 1.4: another client ends the lock, with `RBREAK`.
    Broken,
    /// Limit 1.7: a primary's clock steps forward while no proxy is connected.
    UnseenStep,
    /// Limit 1.8: a data loss goes unnoticed.
    UnnoticedLoss,
    /// Limit 1.9: a server loads a snapshot that an operator or another set has just saved, or a log that was just switched off.
    OperatorsSave,
    /// Limit 1.11: with `evictions: ignore`, a majority evicts the lock.
    EvictionsIgnored,
    /// Limit 1.10: with `quarantine: off`, a primary loses data.
    QuarantineOff,
    /// Limit 1.6: `new_set: at_once` ends a wait while a lock is held.
    NewSetAtOnce,
    /// Limit 1.12: replaced servers keep running behind a partition, and form a quorum there.
    ReplacedServers,
    /// Limit 1.17: a proxy with an outdated list finds all its primaries empty.
    OutdatedList,
    /// Limit 1.23: a long lock's copies are lost or out of reach, and the rival asks for a shorter ttl.
    LongLockLost,

    /// Limit 7.1: the release has missed a primary.
    MissedRelease,
    /// Limit 7.2: the network delays the request that took the lock.
    DelayedAcquire,
    /// Limit 7.3: a primary that ran the release loses its data.
    ReleaseLost,
    /// Limit 1.5: a majority restarts before the previous holder has learned of that.
    UnheardEnd,
    /// Limit 2.1: a primary loses its data while no member with the last fencing token can be read.
    CountersLost,

    /// Limit 5.1: fewer than a quorum of the members answer and are known to have all their records.
    NoSoundMajority,
    /// Limit 5.11: two running servers have answered for one member, or a majority has lost its data twice.
    TwoServers,
    /// Limit 5.7: the proxy that is refilling a member dies or is cut off.
    AbandonedRefill,
    /// Limit 5.4: a larger step pauses locks for that time.
    LargeStep,
    /// Limit 5.12: fewer than a quorum have their data, and no running proxy has seen a quorum for ten minutes.
    Stuck,
    /// Limit 5.13: a proxy that knows the previous members refuses the new set until it is restarted.
    FoundedAgain,
    /// Limit 5.17: the members may have lost long locks within this ttl.
    YoungSet,

    /// The guarantees: a take-over ends the previous grant.
    TakenOver,
    /// Limit 3.1: no majority of the primaries can answer before the validity ends.
    NoMajorityInTime,
    /// Limit 3.2: only primaries that have the lock count towards a renewal's majority.
    TooFewHaveIt,
    /// Limit 3.2: a rival's attempt can defer the repair to the next renewal.
    RepairMetRival,
    /// Limit 3.7: as on one server, a lock may end early by the step.
    EarlyExpiry,
    /// Limit 4.1: a lock that fewer than a quorum have is reported as not held.
    LargerQuorum,
    /// Limit 4.2: the other side can go on granting locks under the previous members.
    PreviousMembers,
    /// Limit 3.5: the lock stays lost on that connection.
    SessionStaysLost,
    /// Limit 3.6: more locks are held than can be renewed.
    Overload,

    /// Limit 6.3: lasting records and silent members block every quorum.
    LastingRecords,
    /// Limit 6.4: `attempts` is below 3, the default.
    AttemptsLimited,
    /// Limit 6.5: the rival is an `RMLOCK` that fails on another key.
    FailingMultiLock,
    /// Limit 6.5: the rival's records are on a quorum, but its votes come too late or do not count.
    FailingWinner,
    /// The guarantees: a take-over does not queue.
    TakeOver,
    /// The guarantees: a request may pass if it finds more permits free than waiters ahead.
    SparePermits,
    /// The guarantees: if a lock stays free for 250 ms while its first waiters disconnect, a later one may pass the others.
    Stalled,
    /// The protocol: a waiter whose ttl is below the round trip cannot be granted, and waits outside the queue.
    ShortTtl,
    /// Limit 8.1: a proxy dies, stalls or loses its quorum.
    ProxyInTrouble,
    /// Limit 8.2: a proxy started less than a second ago.
    YoungProxy,
    /// Limit 8.3: a proxy may not publish or subscribe.
    NoNotices,

    /// Limit 6.2: a take-over fails.
    FailedTakeOver,
    /// Limit 6.2: another command has begun to read or change the adopted lock.
    AdoptedLeftover,
    /// Limit 6.2: the network delays a request, or its withdrawal, for about its ttl.
    StaleRequest,
    /// Limit 6.9: with `refill: off`, long locks are not evened out.
    NoEveningOut,
}

impl Excuse {
    /// Returns the first excuse whose condition holds.
    pub(super) fn first<const N: usize>(candidates: [(bool, Self); N]) -> Option<Self> {
        candidates.into_iter().find_map(|(applies, excuse)| applies.then_some(excuse))
    }
}
