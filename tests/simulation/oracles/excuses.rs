//! The reasons for which an oracle accepts what it would otherwise reject.

use support::excuses::Source::{self, Guarantees, Limit};

macro_rules! excuses {
    ($($excuse:ident = $source:expr, $sentence:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Excuse {
            $($excuse,)*
        }

        /// Each excuse, and the place and the words of the manual that grant it.
        const SENTENCES: &[(Excuse, Source, &str)] = &[$((Excuse::$excuse, $source, $sentence),)*];
    };
}

excuses! {
    OwnProxyFailed = Guarantees,
        "The failed proxy's own clients get errors, lose their connections or time out.";
    Orphan = Guarantees, "A request whose client or proxy fails before the reply may block its lock until its ttl ends";

    Broken = Limit("1.4"), "Another client ends the lock: with `RBREAK`";
    UnseenStep = Limit("1.7"), "A primary's clock steps forward while no proxy is connected";
    UnnoticedLoss = Limit("1.8"), "A data loss goes unnoticed.";
    OperatorsSave = Limit("1.9"),
        "a snapshot that an operator or another set has just saved, or a log that was just switched off";
    EvictionsIgnored = Limit("1.11"), "With `evictions: ignore`, a majority evicts the lock";
    QuarantineOff = Limit("1.10"), "With `quarantine: off`, a primary loses data";
    NewSetAtOnce = Limit("1.6"), "or `new_set: at_once` ends a wait while a lock is held";
    ReplacedServers = Limit("1.12"), "Replaced servers keep running behind a partition, and form a quorum there";
    OutdatedList = Limit("1.17"), "A proxy with an outdated list finds all its primaries empty";

    MissedRelease = Limit("7.1"), "The release has missed a primary";
    DelayedAcquire = Limit("7.2"), "The network delays the request that took the lock";
    ReleaseLost = Limit("7.3"), "A primary that ran the release loses its data";
    UnheardEnd = Limit("1.5"), "a majority restarts before the previous holder has learned of that";
    CountersLost = Limit("2.1"), "A primary loses its data while no member with the last fencing token can be read";

    NoSoundMajority = Limit("5.1"),
        "Fewer than a quorum of the members answer and are known to have all their records.";
    TwoServers = Limit("5.11"),
        "Two running servers have answered for one member, or a majority has lost its data twice";
    AbandonedRefill = Limit("5.7"), "The proxy that is refilling a member dies or is cut off";
    LargeStep = Limit("5.4"), "A larger step pauses locks for that time.";
    Stuck = Limit("5.12"),
        "Fewer than a quorum have their data, and no running proxy has seen a quorum for ten minutes.";
    FoundedAgain = Limit("5.13"), "A proxy that knows the previous members refuses the new set until it is restarted.";

    TakenOver = Guarantees, "unless the lock is released, broken or taken over";
    NoMajorityInTime = Limit("3.1"), "No majority of the primaries can answer before the validity ends.";
    TooFewHaveIt = Limit("3.2"), "Only primaries that have the lock count towards a renewal's majority.";
    RepairMetRival = Limit("3.2"), "A rival's attempt can defer it to the next renewal";
    EarlyExpiry = Limit("3.7"), "As on one server, a lock may end early by the step.";
    LargerQuorum = Limit("4.1"), "A lock that fewer than a quorum have is reported as not held.";
    PreviousMembers = Limit("4.2"), "The other side can go on granting locks under the previous members";
    SessionStaysLost = Limit("3.5"), "The lock stays lost on that connection";
    Overload = Limit("3.6"), "More locks are held than can be renewed.";

    LastingRecords = Limit("6.3"), "Lasting records and silent members block every quorum.";
    AttemptsLimited = Limit("6.4"), "`attempts` is below 3, the default.";
    FailingMultiLock = Limit("6.5"), "the rival is an `RMLOCK` that fails on another key";
    FailingWinner = Limit("6.5"), "The rival's records are on a quorum, but its votes come too late or do not count";
    TakeOver = Guarantees, "A take-over does not queue";
    SparePermits = Guarantees, "requests that find more permits free than waiters ahead";
    Stalled = Guarantees, "If a lock stays free for 250 ms while its first waiters disconnect, a later one may pass the others.";
    ProxyInTrouble = Limit("8.1"), "A proxy dies, stalls or loses its quorum";
    YoungProxy = Limit("8.2"), "A proxy started less than a second ago";
    NoNotices = Limit("8.3"), "A proxy may not publish or subscribe";

    FailedTakeOver = Limit("6.2"), "A take-over fails.";
    AdoptedLeftover = Limit("6.2"), "an adopted lock that another command has begun to read or change";
    StaleRequest = Limit("6.2"), "the network delays a request, or its withdrawal, for about its ttl";
}

impl Excuse {
    /// Returns the first excuse whose condition holds.
    pub(super) fn first<const N: usize>(candidates: [(bool, Self); N]) -> Option<Self> {
        candidates.into_iter().find_map(|(applies, excuse)| applies.then_some(excuse))
    }
}

#[test]
fn every_excuse_quotes_the_manual() {
    for (excuse, source, sentence) in SENTENCES {
        assert!(source.says(sentence), "{excuse:?} quotes what is not in {source}: {sentence}");
    }
}
