//! The reasons for which an oracle accepts what it would otherwise reject.

macro_rules! excuses {
    ($($excuse:ident = $sentence:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Excuse {
            $($excuse,)*
        }

        /// Each excuse, and the words of docs/guarantees.md that grant it.
        const SENTENCES: &[(Excuse, &str)] = &[$((Excuse::$excuse, $sentence),)*];
    };
}

excuses! {
    OwnProxyFailed = "The failed proxy's own clients lose their connections or time out, and retry elsewhere.",
    Orphan = "A request whose client or proxy fails before the reply may block its lock until its ttl ends",

    Broken = "Another client ends the lock: with `RBREAK`",
    UnseenStep = "a clock step while no proxy runs",
    UnnoticedLoss = "A data loss [goes unnoticed]",
    OperatorsSave = "from a snapshot that an operator or another set has just saved, or a log that was just switched off, before a proxy has replaced that file",
    EvictionsIgnored = "With `evictions: ignore`, a majority evicts the lock",
    QuarantineOff = "`quarantine: off` is safe only with servers that sync every write before they reply.",
    NewSetAtOnce = "or `new_set: at_once` ends a wait while a lock is held",
    ReplacedServers = "Replaced servers keep running behind a partition, and form a quorum there",
    OutdatedList = "[Changing the primaries](primaries.md#risks)",

    MissedRelease = "The release has missed a primary",
    DelayedAcquire = "The network [delays the request that took the lock]",
    ReleaseLost = "A primary that ran the release loses its data",
    UnheardEnd = "a majority restarts before the previous holder has learned of that",
    CountersLost = "If a primary loses its data while no member with the last fencing token can be read",

    NoSoundMajority = "While a majority of the members answers and is known to have all its records",
    TwoServers = "Two running servers have answered for one member, or a majority has lost its data twice",
    AbandonedRefill = "The proxy that is refilling a member dies or is cut off",
    LargeStep = "A larger step pauses locks for that time.",
    Stuck = "if fewer than a quorum have their data, and no running proxy has seen a quorum for ten minutes",
    FoundedAgain = "A proxy that knows the previous members refuses the new set until it is restarted.",

    TakenOver = "unless the lock is released, broken or taken over",
    NoMajorityInTime = "or no majority of the primaries can answer before its validity ends",
    TooFewHaveIt = "Only primaries that [have the lock](protocol.md#repair) count towards that majority.",
    RepairMetRival = "A rival's attempt can defer it to the next renewal",
    EarlyExpiry = "As on one server, a lock may end early by the step.",
    LargerQuorum = "With a larger `quorum`, a lock that fewer members have is reported as not held.",
    PreviousMembers = "the other side can go on granting locks under the previous members, which this side reports as not held",
    SessionStaysLost = "A session lock that its proxy could not renew stays lost on its connection",
    Overload = "More locks are requested than can be renewed | Renewals have priority",

    LastingRecords = "[lasting records](protocol.md#races) blocked every quorum",
    AttemptsLimited = "`attempts` is below 3, the default.",
    FailingMultiLock = "The rival is an `RMLOCK` that fails on another key",
    FailingWinner = "The rival's records are on a quorum, but its votes come too late or do not count",
    TakeOver = "Take-overs are excepted",
    SparePermits = "those that find more permits free than waiters ahead",
    ProxyInTrouble = "A proxy dies, stalls or loses its quorum",
    YoungProxy = "A proxy started less than a second ago",
    NoNotices = "A proxy may not publish or subscribe",

    FailedTakeOver = "Those of a failed take-over expire instead",
    AdoptedLeftover = "of an adopted lock that another command has begun to read or change",
    StaleRequest = "a request that the network delays, or keeps from being withdrawn, for about its ttl",
}

impl Excuse {
    /// Returns the first excuse whose condition holds.
    pub(super) fn first<const N: usize>(candidates: [(bool, Self); N]) -> Option<Self> {
        candidates.into_iter().find_map(|(applies, excuse)| applies.then_some(excuse))
    }
}

#[test]
fn every_excuse_quotes_the_guarantees() {
    let page = include_str!("../../../docs/guarantees.md").replace('\n', " ");
    for (excuse, sentence) in SENTENCES {
        assert!(page.contains(sentence), "{excuse:?} quotes what the guarantees do not say: {sentence}");
    }
}
