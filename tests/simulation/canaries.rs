//! Deliberate bugs, each of which an oracle must notice in one of the [`schedules`].
//!
//! The engine stays unchanged. A canary has its effect on a setting, a client, a script, the [`wire`], or the
//! operations that a [`node`] gets.

mod long_locks;
mod node;
mod reclaims;
mod schedules;
mod wire;

use support::Random;

pub(crate) use self::node::{wrap, wrap_set};
pub(crate) use self::schedules::COUNTER_AHEAD;
pub(crate) use self::wire::Memory;
use crate::world::with;

/// Each variant describes the faulty behaviour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Canary {
    /// Half of the primaries count as a quorum.
    QuorumOfHalf,
    /// A reclaim counts although the holder's previous validity has ended.
    ValidityUnchecked,
    /// A grace period begins while rounds still count lost votes.
    GraceWithoutDelay,
    /// A member votes for a reclaim without storing the record.
    NothingStored,
    /// A refill in progress continues in the grace period.
    RefillContinues,
    /// A refill begins in the grace period, without a new epoch.
    RefillBegins,
    /// A second loss does not restart the quarantine.
    QuarantineContinues,
    /// A grant reports the TTL minus the drift allowance as its validity, ignoring the time that has
    /// elapsed.
    ValidityWithoutElapsed,
    /// A lock's validity makes no allowance for primaries whose clocks run fast.
    NoDrift,
    /// All attempts of a command, and its retry through another proxy, use the same token.
    TokenReused,
    /// All lock attempts of a client store the same value on the primaries, without a random part that
    /// tells the attempts apart.
    BareValue,
    /// A failed attempt's record is not deleted from primaries that did not reply.
    WithdrawalSkippedForSilent,
    /// A release or an extension that was never sent to a primary counts as that primary's "no such
    /// record".
    UnsentCountedAsAbsent,
    /// An extension may shorten a lock's remaining TTL.
    ExtendWithoutGreaterThan,
    /// A shared lock's key expires with its most recent holder, even if an earlier holder has a longer
    /// TTL.
    SharedEndOfTheLast,
    /// The compare-and-set that replaces an owner's token compares only the owner's name, not the whole
    /// token.
    SigningByPrefix,
    /// An application's lock script commits its change without checking that the record is still the
    /// one that it read.
    CommitWithoutComparing,
    /// An application's lock command or script is run again after NOQUORUM, although it may have taken
    /// effect.
    RepeatedAfterAnEffect,
    /// All `SET NX` acquisitions get the same grant ID, so the records of rival clients with equal
    /// values count towards one quorum.
    EqualValuesAddUp,
    /// NOQUORUM is taken to mean that an application's lock command or script had no effect.
    ErrorMeansNoEffect,
    /// A read that finds the record of an unconfirmed `SET NX` reports that some other client holds the
    /// lock.
    InventedHolder,
    /// The cleanup after a failed `SET NX` deletes its record even after another client has confirmed
    /// that grant.
    ConfirmedGrantWithdrawn,
    /// When an `OWNER` request has replaced the token of its owner's lock and is then abandoned, its
    /// cleanup deletes those records too, which frees a lock that the owner still relies on.
    TakeOverWithdrawnWhereSigned,
    /// After reconnecting to a primary, the proxy does not kill its previous connections, whose
    /// commands may still run.
    NoKill,
    /// After reconnecting to a primary, the proxy kills only its most recent previous connection.
    OnlyTheLastKilled,
    /// The proxy takes a Dragonfly's connection for ended once `CLIENT KILL` no longer finds it.
    KillTrusted,
    /// The proxy relies on the order of a connection's commands on Dragonfly, without barriers.
    NoBarriers,
    /// The proxy does not notice that a queued release and an earlier acquire are for the same lock,
    /// and may reorder them.
    ReleaseOvertakesAcquire,
    /// A server reports the time at which a batch arrived rather than ran, so the proxy measures no
    /// queueing delay and its congestion window keeps growing.
    QueueHiddenFromTheWindow,
    /// Two configured primaries are the same server, which therefore votes twice.
    OneServerVotesTwice,
    /// A session lock is released on any clean close of its connection, whatever caused it.
    ReleasedAtTheEndOfTheStream,
    /// Renewing a lock restores its missing record on a primary that never answered the original SET,
    /// although a release may have deleted the record there.
    PutBackWhereSilent,
    /// A request without WAIT goes straight to the primaries although other clients are queued for the
    /// lock.
    NewcomersPassTheLine,
    /// A request with WAIT is kept waiting one second past its deadline.
    WaitsASecondLonger,
    /// A fencing number only needs to be accepted by a majority of the primaries that granted the lock,
    /// not of all primaries.
    MajorityOfGrantersForTheFence,
    /// A primary that refused the lock still counts towards the quorum that accepts its fencing number.
    RaiseCountedOnRefusers,
    /// Raising a fencing counter counts without checking that the primary still stores this attempt's
    /// token.
    NoLookBehindTheRaise,
    /// An attempt picks a larger fencing number whenever a primary has not answered in time.
    FenceStepAtEveryRepetition,
    /// Primaries are not checked for data loss.
    QuarantineOff,
    /// "no such record" counts as a vote even from a primary that may have lost data.
    AbsenceCountedInQuarantine,
    /// A primary that has lost data votes again immediately, instead of after the maximum TTL.
    MaxTtlNotWaitedOut,
    /// The proxy checks only that the marker exists, not that its value is unchanged.
    ExistsInsteadOfGet,
    /// The marker is checked only by idle probes, not along with lock commands.
    ProbesOnly,
    /// The server's run id is ignored, so a restart from a snapshot goes unnoticed.
    RunIgnored,
    /// A server's count of evictions is ignored.
    EvictionsUncounted,
    /// The first proxy relies on its first answer from the sentinels or the name server, however old that is.
    LocationKept,
    /// Jumps of a primary's clock are not detected.
    ClockStepIgnored,
    /// The proxy forgets a primary's clock offset, and any clock jump that it detected, when the
    /// connection is lost.
    StepMissedAcrossReconnect,
    /// Primaries that have all just restarted empty are treated as a new set, and vote immediately.
    NewSetToldByUptime,
    /// Only the first proxy can read the record of failovers that the primaries keep, so the other
    /// proxies never learn that a server has been replaced.
    IncarnationsHidden,
    /// The records of a session lock are deleted once it cannot be renewed.
    LostSessionLockDeleted,
    /// A release answers 1 after one round without tombstones, however long that took.
    SlowReleaseBarsNothing,
    /// A take-over leaves the repairs of the previous token in flight.
    TakeOverRevokesNothing,
    /// Only the note of the current grace period bars a reclaim.
    TombstoneIgnored,
    /// Fencing counters are copied only by a whole refill.
    CountersNotCopied,
    /// A member votes again while its snapshot has a seal.
    NoSaveBeforeVoting,
    /// Likewise, but only while a member is away, as one is in a grace period.
    NoSaveBeforeGrace,
    /// A server that also takes periodic snapshots gets a seal.
    PeriodicSnapshotsSealed,
    /// A clean restart makes any member intact.
    EveryCleanRestartIsIntact,
    /// An intact member's records are not prolonged.
    RecordsNotProlonged,
    /// An intact member votes without waiting for the locks that have expired early.
    TargetVotesAtOnce,
    /// One source suffices for a refill.
    FewerSourcesThanAMajority,
    /// Right after a change, the sources of a refill need only cover the quorums of the new members.
    PreviousMembersIgnored,
    /// A blocker expires before the records that it stands for.
    BlockerExpiresEarly,
    /// A tolerated clock step delays no grant.
    GrantNotHeldBack,
    /// A young member's vote for a long ttl counts.
    AgeIgnored,
    /// A member that has waited out its quarantine has the age that it had before its loss.
    LossKeepsAge,
    /// A refill makes a member old, however young its sources are.
    RefillMakesOld,
    /// A member that waits out its quarantine gets no long locks.
    NoPartialCopies,
    /// Any sound member's lack of a long lock's record shows a stray.
    IncompleteMemberShowsStray,
    /// A round for a long lock counts votes after `max_ttl_ms`.
    LateVotesCounted,
    /// `trust_disk` has no effect.
    DiskNotTrusted,
    NoRepair,
    NoGrace,
    /// Extensions time out after `node_timeout_ms`.
    LateRepliesIgnored,
    /// Failed extensions are retried with an exponential backoff that ignores the expiry.
    Backoff,
    /// At most 256 renewals are in flight.
    FixedWindow,
    /// Renewals are sent in the order in which they fall due.
    FirstComeFirstServed,
    /// A race is given up after two attempts.
    TwoAttempts,
    /// No notice reaches another proxy.
    NoticesLost,
    /// An `OWNER` takes the lock over without `TAKEOVER`.
    LabelTakesOver,
    /// A permit leaves nothing under its semaphore's name.
    NoEntries,
    /// Most acquires are never sent.
    AcquiresLost,
}

tokio::task_local! {
    /// The seed of every token that the current command draws.
    static TOKEN_SEED: Option<u64>;
}

/// Runs a command of a client. A retry has the same number.
pub(crate) fn in_command<F: Future>(client: u64, command: u64, work: F) -> impl Future<Output = F::Output> {
    let seed = match with(|world| world.setup.canary) {
        Some(Canary::TokenReused) => Some(command),
        Some(Canary::BareValue) => Some(client),
        Some(Canary::EqualValuesAddUp) => Some(0),
        _ => None,
    };
    TOKEN_SEED.scope(seed, work)
}

/// Returns what replaces the proxy's randomness for a draw of this length, if anything does.
pub(crate) fn token_source(length: usize) -> Option<Random> {
    TOKEN_SEED.try_with(|seed| *seed).ok()?.filter(|_| length > size_of::<u64>()).map(Random::new)
}

impl Canary {
    /// Returns the source of a script, with this bug if it is in that script.
    pub(crate) fn in_script(self, name: &str, source: &str) -> String {
        const COMPARISON: &str = "redis.call('get', key) ~= expected";
        // A promise for an adopted lock is a take-over with a ttl of 1.
        let (right, wrong) = match (self, name) {
            (Self::ExtendWithoutGreaterThan, "extend") => ("left < tonumber(ttl)", "true"),
            (Self::ExtendWithoutGreaterThan, "extend_many") => (", 'gt'", ""),
            (Self::ExtendWithoutGreaterThan, "shared_extend" | "shared_extend_many") => {
                ("expiry - now < tonumber(ttl)", "true")
            }
            (Self::SharedEndOfTheLast, "shared_take" | "shared_take_many") => {
                ("\nreaders.set_expiry(key, now)", "\nredis.call('pexpire', key, ttl)")
            }
            (Self::SigningByPrefix, "take_over" | "take_over_many") => (
                COMPARISON,
                "redis.call('get', key) ~= expected and (ttl == '1' or (redis.call('get', key) or ''):match('.*:') ~= expected:match('.*:'))",
            ),
            (Self::CommitWithoutComparing, "take_over" | "take_over_many") => {
                (COMPARISON, "redis.call('get', key) ~= expected and (ttl ~= '1' or not redis.call('get', key))")
            }
            (Self::NoEntries, "permit") => {
                return source
                    .replace("take_shared(name, entry_of(token), ttl)", "1")
                    .replace("extend_shared(name, entry, ttl)", "1");
            }
            (Self::TombstoneIgnored, "reclaim") => ("redis.call('get', tombstone)", "nil"),
            (Self::TombstoneIgnored, "reclaim_many") => {
                return source.replace("redis.call('get', tombstone)", "nil").replace(" and not tombstone", "");
            }
            (Self::NothingStored, "reclaim") => ("redis.call('set', key, token, 'px', ttl)", ""),
            // A grace period's marker expires, so this refill would take it for a stale lock.
            (Self::RefillBegins, "refill_write") => {
                return Self::RefillContinues
                    .in_script(name, source)
                    .replace("= edit(KEYS[i]", "= KEYS[i] == KEYS[1] and UNCHANGED or edit(KEYS[i]");
            }
            (Self::RefillContinues | Self::RefillBegins, "refill_write" | "refill_claim") => {
                (" ~= expected_marker", ":gsub(' grace$', ' forgot') ~= expected_marker")
            }
            (Self::CountersNotCopied, "refill_write") => {
                ("if kind == 'raise' then", "if kind == 'raise' then key = key .. ':lost'")
            }
            (Self::NoPartialCopies, "refill_write") => {
                ("if kind == 'prolong' then", "if kind == 'offer' then return WRITTEN end if kind == 'prolong' then")
            }
            (Self::RefillMakesOld, "refill_finish") => ("ARGV[3])", "ARGV[3]:gsub('since %d+', 'since 0'):sub(1))"),
            (Self::RecordsNotProlonged, "refill_write") => {
                ("local ttl, value = ARGV[first],", "local ttl, value = ARGV[first] - 2000,")
            }
            (Self::BlockerExpiresEarly, "refill_write") => (
                "if kind == 'prolong' then",
                "if value:find('^blocked:') then ttl = 1000 end if kind == 'prolong' then",
            ),
            _ => return source.to_owned(),
        };
        assert_eq!(source.matches(right).count(), 1, "{name} must have `{right}` for {self:?}");
        source.replace(right, wrong)
    }
}
