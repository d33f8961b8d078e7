//! The limits and intervals of the core. The proxy re-exports them next to its own.

use core::ops::RangeInclusive;
use core::time::Duration;

pub use crate::lock::bounds::{
    CLOCK_GAIN, CLOCK_STEP, DRIFT_MARGIN_MS, NAME_MOVE_TIME, PROMPT_REPLY, ROUND_MAX_DURATION, SENTINEL_CONFIRMATION,
    WAIVER_TIMEOUT,
};

/// Length of a token in bytes: 128 random bits and a checksum. It is written as twice as many lower-case hex digits.
pub const TOKEN_RANDOM_BYTES: usize = 20;
/// Hex digits at the end of every token this proxy makes.
pub const TOKEN_HEX_DIGITS: usize = TOKEN_RANDOM_BYTES * 2;
/// Longest owner name, in bytes.
pub const OWNER_BYTES: usize = 200;
/// Maximum length of a token that a client may pass, in bytes. It is longer than any token that the proxy generates, so
/// that tokens of lock libraries fit too.
pub const TOKEN_BYTES: usize = 256;
/// Maximum length of the value that an application stores in an adopted lock, in bytes. With the colon and hex digits
/// that the proxy appends, it must fit in `HOLDER_BYTES`.
pub const ADOPTED_VALUE_BYTES: usize = HOLDER_BYTES - 1 - TOKEN_HEX_DIGITS;
/// How long an acquisition or a read of an adopted lock is retried while the primaries are silent. After so long
/// without a quorum, no command on such a lock blocks others.
pub const ADOPTED_STALL_TIME: Duration = Duration::from_secs(10);
/// How long after a request's arrival a change of a hash lock's count may start. Redisson gives up after 3 s, and older
/// versions then resend the request.
pub const COUNT_CHANGE_TIME: Duration = Duration::from_secs(2);
/// For how long a rescue tries, and a command or `RPRIMARIES CHECK` waits for a repair.
pub const RESCUE_TIME: Duration = Duration::from_secs(3);
/// How long rivals may keep a request without WAIT undecided.
pub const RACE_MAX_DURATION: Duration = Duration::from_secs(5);
/// Minimum ttl of a session lock, in milliseconds, so that it can be renewed in time.
pub const SESSION_TTL_MS: u64 = 100;
/// Number of times a lock is renewed per ttl.
pub const RENEWAL_FRACTION: u32 = 3;
/// A renewal is retried after at most the ttl divided by this.
pub const RENEWAL_RETRY_FRACTION: u32 = 24;
/// Just before its deadline, a renewal is retried after at most the ttl divided by this.
pub const RENEWAL_LAST_RETRY_FRACTION: u32 = 240;
/// Session locks whose renewals are due within this time of each other are renewed in one batch.
pub const RENEWAL_SLACK: Duration = Duration::from_millis(5);
/// Maximum number of times that a lock attempt retries with a higher fencing number, each time by a larger step.
pub const FENCE_RETRIES: u32 = 6;
/// Maximum number of primaries in a set.
pub const PRIMARIES: usize = 9;
/// Maximum number of permits of a semaphore.
pub const PERMITS: u16 = 1_024;
/// Number of a semaphore's permits that are read from a primary with one command. Such a read blocks the server for
/// about fifty microseconds.
pub const PERMITS_PER_READ: u16 = 256;
/// A primary should reply within the lock's ttl divided by this. Links limit their requests in flight accordingly.
pub const NODE_TIMEOUT_TTL_FRACTION: u64 = 10;
/// Maximum length of a lock key's value that is read as a holder, in bytes. A longer value cannot be a token, so its
/// holder is unknown.
pub const HOLDER_BYTES: usize = 4096;
/// For how long a seal may go without a new stamp while its member is sound, in milliseconds.
pub const SEAL_LAPSE_MS: u64 = 10_000;
/// The longest time between two checks of a seal, whatever `probe_interval_ms` is.
pub const SEAL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// How long a proxy waits for another that has voided a seal, before it saves by itself.
pub const SEAL_PATIENCE: Duration = Duration::from_secs(1);
/// The time in which the proxies of another set on the same server have noticed a save, and have voided their seal.
pub const SEAL_WAIT: Duration = SEAL_INTERVAL_MAX.saturating_add(Duration::from_millis(500));
/// How often the marker of a grace period is renewed. It expires after at least 10 s.
pub const GRACE_RENEWAL: Duration = Duration::from_secs(2);
/// How long to wait before marking a primary without a marker as having lost data, in a set that has no
/// membership record yet. During that time another proxy may still be writing the marker.
pub const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// Delay before retrying a failed write of the marker.
pub const MARKING_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay between marking a primary's data loss and announcing its new incarnation to the other members. The
/// wait before a refill includes this delay.
pub const ANNOUNCE_DELAY_MAX: Duration = Duration::from_millis(200);
/// After a failover, how long a primary's address must keep leading to the superseded server before the proxy accepts
/// that server as the primary again.
pub const FAILBACK_PAUSE: Duration = Duration::from_secs(5);
/// Maximum number of times that `FAILBACK_PAUSE` doubles when the proxy fails back repeatedly.
pub const FAILBACK_DOUBLINGS: u8 = 7;
/// While all primaries are quarantined, how often proxies store the time waited. A proxy's restart loses at most this
/// much of the wait, plus the time until the proxy runs again.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of further addresses that are remembered for one server.
pub const NAME_ALIASES: usize = 64;
/// Longest `set_name`, in bytes.
pub const SET_NAME_BYTES: usize = 64;
/// Maximum length of the name that identifies a primary in its set, in bytes. It fits any host name and port.
pub const MEMBER_NAME_BYTES: usize = 300;
/// Range of the setting `max_ttl_ms`.
pub const MAX_TTL_MS: RangeInclusive<u64> = 1_000..=86_400_000;
/// Range of the setting `max_long_ttl_ms`, whose default is the maximum: 31 days.
pub const MAX_LONG_TTL_MS: RangeInclusive<u64> = 1_000..=31 * 86_400_000;
/// Maximum lifetime of any lock record, in milliseconds. A day covers an adopted lock's margins, and a clock that was set back.
pub const RECORD_MS: u64 = *MAX_LONG_TTL_MS.end() + 86_400_000;
/// The longest time for whose drift an adopted lock or a copy gets an allowance, so that it ends within seconds of its ttl.
pub const DRIFT_SPAN: Duration = Duration::from_secs(300);
/// A renewal of a longer ttl is retried as often as one of this.
pub const RENEWAL_RETRY_TTL: Duration = Duration::from_secs(60);
/// How long other proxies get to refute a majority's large clock step, before its members become young.
pub const STEP_REFUTATION_TIME: Duration = Duration::from_secs(10);
/// Range of the setting `node_timeout_ms`.
pub const NODE_TIMEOUT_MS: RangeInclusive<u64> = 1..=60_000;
/// The shortest pause in the replies to renewals that counts as a jump in latency. The congestion window keeps queueing
/// delays well below it.
pub const RENEWAL_GAP: Duration = Duration::from_millis(100);
/// This many renewals of session locks may always be in flight.
pub const FEWEST_RENEWALS: usize = 64;
/// The time over which the load of renewals is averaged.
pub const RENEWAL_LOAD_WINDOW: Duration = Duration::from_secs(1);
/// Initial backoff before the first waiter in a lock's queue tries again, even if no release was announced. It doubles
/// after each attempt, with jitter.
pub const QUEUE_RETRY_FIRST: Duration = Duration::from_millis(100);
/// Maximum backoff between two attempts of the head of a wait queue.
pub const QUEUE_RETRY_MAX: Duration = Duration::from_secs(1);
/// Maximum number of locks for which a proxy remembers that another proxy waits.
pub const REMOTE_WAITER_LOCKS: usize = 65_536;
/// After this many grants in a row, a queue may pause for waiters that take no part in it.
pub const CONSECUTIVE_GRANTS: u32 = 16;
/// The longest silence of the proxy with a lock's first waiter.
pub const QUEUE_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// How often an unchanged notice is repeated.
pub const QUEUE_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// For how long after another proxy has had waiters for a lock its releases are still published.
pub const REMOTE_WAITER_TTL: Duration = Duration::from_secs(5);
/// How long a disconnected client's position in a wait queue is kept. Client libraries time out a read and retry.
pub const QUEUE_POSITION_TTL: Duration = Duration::from_secs(10);
/// Number of its first waiters that a proxy lists in a notice.
pub const WAITERS_LISTED: usize = 16;
/// Maximum number of other proxies that are tracked for one lock.
pub const ROSTER_PEERS: usize = 4_096;
/// Maximum number of positions that are kept for one lock.
pub const ROSTER_POSITIONS: usize = 100_000;

/// Number of hex digits of a token's SHA-256 digest that are shown to identify a lock's holder.
pub const HOLDER_DIGITS: usize = 12;
