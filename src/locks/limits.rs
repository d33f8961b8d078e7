//! The lock engine's limits, timeouts and intervals, and the defaults and ranges of its settings. An algorithm's
//! tuning constants stay with its code.

use std::ops::RangeInclusive;
use std::time::Duration;

pub use redlock_adopt::limits::*;
pub use redlock_net::limits::*;

/// Number of random bytes that a thread prefetches from the operating system.
pub const ENTROPY_POOL_BYTES: usize = 32 * TOKEN_RANDOM_BYTES;
/// How long prefetched random bytes may be used, in nanoseconds.
pub const ENTROPY_POOL_NANOS: u64 = 1_000_000;
/// Time allowed for acquiring an adopted lock, in milliseconds. Its keys on the primaries live this much longer than
/// the requested ttl, and are extended further if acquiring took longer.
pub const ADOPTED_ACQUIRE_MS: u64 = 50;
/// Number of times that the records of an adopted lock are extended for a comfortable margin after a slow write. Further
/// extensions are made only if the lock lacks its ttl, and the margin can still grow.
pub const ADOPTED_EXTENSIONS: usize = 4;
/// The minimum time for which a command or script on an adopted lock is retried when it conflicts with other clients'
/// changes to the key.
pub const ADOPTED_RETRY_TIME: Duration = Duration::from_secs(2);
/// Maximum memory of the releases of adopted locks that wait for a quorum after their reply. Further locks expire.
pub const BACKGROUND_RELEASE_BYTES: usize = 32 << 20;
/// Maximum number of other proxies' messages about adoption that wait to be handled. Further ones are dropped.
pub const ADOPTION_MESSAGES: usize = 4_096;
/// The most by which an adopted lock's records outlive its ttl after a slow write: twice the longest round.
pub const ADOPTED_MARGIN_MAX_MS: u64 = 10_000;
/// Maximum number of adopted locks whose record a proxy remembers.
pub const ADOPTED_CACHED: usize = 65_536;
/// The size of a lock's name and record, in bytes, that `ADOPTED_CACHED` allows for. A lock of twice that size is remembered
/// only while the cache is less than half full, and so on.
pub const ADOPTED_CACHED_BYTES: usize = 512;
/// The longest pause between the reads that the waiters for a hash lock share.
pub const WAITER_READ_INTERVAL: Duration = Duration::from_millis(100);
/// That pause is also at most this fraction of the time for which the holder has had waiters.
pub const WAITER_READ_FRACTION: u32 = 20;
/// Upper bound of the random backoff before the first retry of a command on an adopted lock.
pub const ADOPTED_BACKOFF: Duration = Duration::from_millis(4);

/// Bounds on the number of renewals of session locks in flight, which follows the congestion windows. The upper one
/// leaves half of a link's default queue to other commands.
pub const RENEWALS_IN_FLIGHT: RangeInclusive<usize> = FEWEST_RENEWALS..=32_768;
/// Number of timers or verdicts that the renewal task handles before it yields.
pub const RENEWALS_PER_YIELD: usize = 1_024;
/// Number of lost session locks that are logged individually within `LOSS_LOG_INTERVAL`. One line counts the rest.
pub const LOSS_LOG_LINES: u64 = 100;
pub const LOSS_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How often the count of reclaimed locks is read in a grace period.
pub const GRACE_COUNT_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of locks under repair or queued for it. A lock beyond that is repaired after a later renewal.
pub const REPAIRS: usize = 1_000_000;
/// Fewer repairs than this are not the cause of a backlog, and do not wait for its end.
pub const BULK_REPAIRS: usize = 1_000;
/// Number of recent releases that are remembered, to spare their locks a repair. It is far above the number of locks
/// whose last vote a stalled primary can hold back, and takes 1 MB.
pub const REPAIR_RELEASES: usize = 262_144;
/// Number of locks in each of the two caches of validities. One takes 256 KB.
pub const REMEMBERED_VALIDITIES: usize = 32_768;
/// How long after its grant a lock is first repaired, by when most are released, and the pause between tries.
pub const REPAIR_DELAY: Duration = Duration::from_millis(100);
/// A change of a count that takes longer has its lock rescued, which at 60 ms needs most of the time to its deadline.
pub const EARLY_RESCUE_DELAY: Duration = Duration::from_millis(190);
/// For how long after a grant a repair waits for another holder's record to go away.
pub const REPAIR_RETRY_TIME: Duration = Duration::from_secs(1);
/// By how much a tombstone outlasts its grant's records, which a slow write may yet prolong. A delayed `SET` is awaited for as long.
pub const TOMBSTONE_MARGIN: Duration = Duration::from_millis(ADOPTED_MARGIN_MAX_MS).saturating_add(ROUND_MAX_DURATION);
/// The interval at which the tombstones of complete releases are deleted, in microseconds.
pub const TOMBSTONE_COLLECTION_MICROS: u64 = 50_000;
/// Maximum number of Paxos proposals with which a repair tries to confirm an adopted lock.
pub const REPAIR_PROPOSALS: usize = 10;
/// For how long an owner retries the take-over of a lock on a minority. By then, rivals have found its record lasting.
pub const TAKE_OVER_TIME: Duration = Duration::from_secs(2);
/// Number of locks that `RPRIMARIES CHECK` reads concurrently.
pub const CHECKED_LOCKS: usize = 1_024;
/// Number of round trips that the handshake with a slow primary may take.
pub const HANDSHAKE_ROUND_TRIPS: u32 = 16;
/// How often the timeout of a handshake doubles while handshakes with a primary time out.
pub const HANDSHAKE_DOUBLINGS: u32 = 3;
/// The first pause before the proxy checks again whether a killed connection has ended. It doubles each time.
pub const KILL_POLL_FIRST: Duration = Duration::from_millis(1);

/// Maximum initial backoff before an attempt to get a semaphore permit is retried because another attempt with the same
/// `OWNER` is in flight.
pub const OWNER_TURN_BACKOFF: Duration = Duration::from_millis(2);
/// For how long a request that loses races goes on to permits that were held when it read them before.
pub const PERMIT_RETRY_TIME: Duration = Duration::from_millis(500);
/// It goes on for three times as long until it has lost this many, and permits are scarce. Distant rivals for spare
/// permits need that time.
pub const PERMIT_RETRY_RACES: usize = 4;
/// Permits are scarce if more than this many are held for each free one.
pub const PERMIT_SCARCITY: usize = 3;
/// Pause after each chunk of a scan through all permits of a semaphore. Another client's lock operation then waits for
/// one chunk at most, and even continuous scans leave the primaries and the proxy free most of the time.
pub const PERMIT_SCAN_PAUSE: Duration = Duration::from_millis(2);
/// Number of slots for hints of each kind, such as that a semaphore is mostly free.
pub const PERMIT_HINTS: usize = 4_096;
/// Maximum number of holders of a shared lock that a primary lists in one reply, beginning with the latest expiry.
pub const READERS_LISTED: usize = 500;
/// Maximum number of holders of a shared lock that a listing or `RBREAK` reads.
pub const READERS_SEARCHED: usize = 20_000;

/// The range of `refill_wait_ms`: how long after a primary's data loss the proxy waits before a refill. The wait only
/// has to outlast the lock attempts of Redlock libraries that use the primaries directly, because proxies discard the
/// votes that the primary cast before the loss.
pub const REFILL_WAIT_MS: RangeInclusive<u64> = REFILL_WAIT_MS_DEFAULT..=60_000;
pub const REFILL_WAIT_MS_DEFAULT: u64 = 500;
/// The timeout of a `SAVE`.
pub const SEAL_SAVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Bounds on the number of keys per `SCAN` of a refill. The largest blocks a server for a few milliseconds.
pub const REFILL_PAGE: RangeInclusive<usize> = 200..=5_000;
/// How much longer than a short round trip a refill's request may take before its pages shrink.
pub const REFILL_REQUEST_WORK: Duration = Duration::from_millis(50);
/// The same for work that nobody waits for, such as a periodic rehearsal.
pub const BACKGROUND_REQUEST_WORK: Duration = Duration::from_millis(2);
/// Number of keys that a refill reads per script call. The server is blocked while it runs the script.
pub const REFILL_READ_BATCH: usize = 100;
/// Number of keys per `MGET` of a refill.
pub const REFILL_MGET_BATCH: usize = REFILL_READ_BATCH * 2;
/// Number of lock records that a refill writes per script call. It is chosen so that the write takes about as long as
/// reading `REFILL_READ_BATCH` keys.
pub const REFILL_WRITE_BATCH: usize = REFILL_READ_BATCH / 2;
/// For sizing a refill's script calls: the number of additional holders of one shared lock that take as long to write as
/// one record.
pub const REFILL_READERS_PER_EDIT: usize = 10;
/// A refill's script takes no further key once it has read this many holders of shared locks. It may read up to
/// `REFILL_READERS` more.
pub const REFILL_READERS_PER_READ: usize = 1_000;
/// Maximum number of connections from one refill to one primary.
pub const REFILL_CONNECTIONS: usize = 4;
/// Pause between requests while a refill is still waiting to begin, and only counts and checks keys.
pub const REFILL_COUNT_PAUSE: Duration = Duration::from_millis(1);
/// Interval at which a refill publishes its progress. A proxy that cannot run the refill, for example because another
/// one does, checks again at the same interval.
pub const REFILL_POLL: Duration = Duration::from_millis(200);
/// Delay before a refill checks that a lock it has copied still exists on the sources. A concurrent release has that
/// long to reach them, so that the stale copy is noticed and deleted.
pub const REFILL_SWEEP_DELAY: Duration = Duration::from_millis(100);
/// Maximum backoff before a failed refill is attempted again.
pub const REFILL_PAUSE_LONGEST: Duration = Duration::from_secs(6);
/// The ttl, in milliseconds, of the key with which one proxy claims a refill so that others do not repeat the work. If
/// that proxy stops renewing it, another takes over after this time.
pub const REFILL_CLAIM_MS: u64 = 3_000;
/// The ttl, in milliseconds, of the key with which a proxy vetoes a refill because it has found that a primary is also
/// its upstream and so holds application data. The proxy renews the key at each of its own attempts.
pub const REFILL_VETO_MS: u64 = 20_000;
/// How long a refill reuses the result of checking whether the upstream is one of the primaries, unless a server
/// restarts.
pub const REFILL_UPSTREAM_CACHE: Duration = Duration::from_secs(10);
/// Initial backoff before a refill reads again the keys on which its sources disagree.
pub const REFILL_RETRY_FIRST: Duration = Duration::from_millis(10);
/// The backoff at which a refill stops waiting for its sources to agree on an adopted lock. By then it has read the key
/// five times in 150 ms.
pub const REFILL_BLOCKER_DELAY: Duration = Duration::from_millis(160);
/// How often an intact member retries without a backoff. The links need two timeouts to notice a silent member.
pub const RESUME_RETRIES: usize = 3;
/// Maximum backoff before a refill reads again the keys on which its sources disagree.
pub const REFILL_RETRY_MAX: Duration = Duration::from_secs(1);
/// Maximum number of keys on which a refill's sources may disagree.
pub const REFILL_DISPUTES: usize = 10_000;
/// Maximum number of holders of a disputed shared lock that a refill remembers from one read of a source to the next.
pub const REFILL_DISPUTED_READERS: usize = 100;
/// Number of holders of one shared lock that a refill reads per script call.
pub const REFILL_READERS: usize = 10_000;
/// Maximum size of a reply that a refill or another background task reads, in bytes. The largest is `CLIENT LIST`,
/// with up to 500 bytes per client.
pub const REFILL_REPLY_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of key names that a refill or a rehearsal remembers, so that it reads a key only once although several
/// primaries have it. That many take 140 MB.
pub const REFILL_NAMES: usize = 5_000_000;
/// Maximum number of times that a refill rechecks a copied lock because of a take-over on the sources.
pub const REFILL_SWEEPS: usize = 6;
/// Estimated time for a refill to copy one lock, used until the actual rate has been measured.
pub const REFILL_TIME_PER_LOCK: Duration = Duration::from_micros(20);

/// Longest NOQUORUM error line, in bytes.
pub const NOQUORUM_LINE_BYTES: usize = 1024;

/// Size at which a batch to a primary is written, in bytes.
pub const BATCH_BYTES: usize = 256 * 1024;

/// Maximum number of lock operations that are combined into one Lua script call to a primary.
pub const GROUP_OPERATIONS: usize = 48;
/// After a primary has rejected a script call that combined several lock operations, how long each operation is sent in
/// a call of its own.
pub const GROUPS_COOLDOWN: Duration = Duration::from_secs(10);

/// Maximum number of pending releases sent to a primary at a time.
pub const PENDING_RELEASE_BATCH: usize = 256;

/// Number of queued or unanswered operations that a connection to a primary processes, for example after it was lost,
/// before it yields to other tasks.
pub const OPERATIONS_PER_YIELD: usize = 64;
/// Number of batches that a link writes before it yields to other tasks. With thousands of ready clients a yield takes
/// a tenth of a second, so one batch per yield would let queued releases time out while the primary is idle.
pub const BATCHES_PER_YIELD: usize = 32;
/// Length of the backlog at which a stalled link starts to shed the operations of decided rounds.
pub const STALLED_BACKLOG: usize = 2_048;
/// How long a link must have waited for a reply to count as stalled.
pub const STALLED_SILENCE: Duration = Duration::from_millis(25);

/// How long a command is retried instead of failing while the membership is changing. Long enough for a busy machine.
pub const MEMBERS_SETTLE: Duration = Duration::from_secs(2);
/// The default of `attempts`, which stands for no limit: a race is settled, however many attempts that takes.
pub const ATTEMPTS_DEFAULT: u64 = 3;

/// How many records a partial copy writes at once to a member that votes.
pub const PARTIAL_COPY_BATCH: usize = 4_000;
/// The longest pause before a partial copy, or the evening out of long locks, is tried again.
pub const PARTIAL_COPY_PAUSE_LONGEST: Duration = Duration::from_secs(600);
/// A record with more time left is evened out, and can be broken as a leftover, even if `max_ttl_ms` is larger.
pub const LASTING_RECORD: Duration = Duration::from_secs(300);
/// After each page, the search for a long lock pauses for this many times as long as the page took.
pub const EVENING_PAUSE_FACTOR: u32 = 9;
/// How long after a member's return the long locks are evened out.
pub const EVENING_DELAY: Duration = Duration::from_secs(2);
/// The shortest pause between periodic rehearsals of a restart.
pub const REHEARSAL_INTERVAL: Duration = Duration::from_secs(30);
/// A rehearsal reads every key, so the pause after it is this many times its duration.
pub const REHEARSAL_PAUSE_FACTOR: u32 = 100;
/// How soon a new obstacle to a restart is logged.
pub const OBSTACLE_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The first and the longest wait for a script on a server whose scripts hang.
pub const SCRIPT_HANG_WAITS: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(3_600)];

/// How long a listing of locks waits for the primaries to have capacity for its next read.
pub const ADMISSION_LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Under overload, admission control queues the commands of at least this many different lock keys, however slowly it
/// is admitting commands. Queued commands are still rejected when their timeout expires.
pub const ADMISSION_QUEUE_MIN: usize = 64;
/// The minimum time for which requests must have been queued before the measured admission rate is trusted.
pub const ADMISSION_RATE_WARMUP: Duration = Duration::from_millis(100);
/// Time constant of the moving average that estimates how many commands per second admission control lets through under
/// overload.
pub const ADMISSION_RATE_WINDOW: Duration = Duration::from_secs(1);
/// Cap on the interval between two admissions when the admission rate is estimated, so that a brief stall does not look
/// like a low rate.
pub const ADMISSION_MAX_GAP: Duration = Duration::from_millis(100);
/// Number of repeated `NOQUORUM busy` replies that are sent before yielding to other tasks.
pub const REJECTIONS_PER_YIELD: usize = 16;
/// The longest time by which a repeated `NOQUORUM busy` reply is delayed in favor of other work. It also bounds the
/// number of delayed replies if clients give up and reconnect.
pub const REJECTION_MAX_DELAY: Duration = Duration::from_secs(5);

/// Initial backoff before the proxy reconnects to a primary. It doubles after each failure, with jitter.
pub const RECONNECT_FIRST: Duration = Duration::from_millis(50);
/// Maximum backoff between two attempts to connect to a primary. It is short because a restarted primary cannot be
/// refilled until a proxy has reconnected.
pub const RECONNECT_MAX: Duration = Duration::from_millis(250);

/// A ttl below this was probably meant in seconds. The primaries are not to blame if it ends before they reply.
pub const UNUSUAL_TTL_MS: u64 = 100;
/// Number of keys that a primary examines per `SCAN` before it serves other requests.
pub const SCANNED_KEYS: usize = 1_000;

/// Maximum number of wait queues that are examined to find the longest ones.
pub const QUEUES_SCANNED: usize = 10_000;
/// Maximum number of patterns in `metrics.lock_patterns`. Each adds about 55 time series.
pub const LOCK_PATTERNS: usize = 32;
/// Ends the name of the lock that makes `run` skip a job which has run already.
pub const DONE_SUFFIX: &str = "#done";
/// Ends the name of the lock that records a job's periods and its last success.
pub const LAST_SUFFIX: &str = "#last";
/// Maximum number of grants whose age and client a proxy remembers.
pub const REMEMBERED_GRANTS: usize = 256_000;
/// From this size on, that table takes only grants with an `OWNER`.
pub const UNOWNED_GRANTS: usize = 200_000;
/// Maximum number of holds that the lock history remembers.
pub const HISTORY_HOLDS: usize = 2_000_000;
/// How far beyond a lock's expiry a renewal's line in the history bounds its hold: a quarter of its age, in this range.
pub const HISTORY_SLACK: RangeInclusive<Duration> = Duration::from_secs(60)..=Duration::from_secs(3_600);
/// Interval between two searches for expired holds in the lock history.
pub const HISTORY_SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of held locks whose hold time is being measured. Further grants are only counted.
pub const TRACKED_LOCKS: usize = 100_000;
/// Minimum interval between two searches for expired entries in a full table of locks whose hold time is measured.
pub const TRACKED_LOCKS_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The default `set_name`.
pub const SET_NAME_DEFAULT: &str = "main";
/// Maximum number of servers that are remembered for one Sentinel service.
pub const SENTINEL_SERVERS: usize = 256;
/// How long a name's new address may take to show that it leads to the connected server.
pub const NAME_PROBE_TIMEOUT: Duration = NAME_MOVE_TIME
    .checked_sub(NAME_INTERVAL.saturating_add(NAME_RECHECK_TIME))
    .expect("a lookup leaves time for the probe");
/// Number of hash slots of a Redis Cluster.
pub const HASH_SLOTS: u16 = 16_384;
/// How often a cluster's topology is read while all connections to its masters work.
pub const CLUSTER_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between two reads of a cluster's topology, however many connections to its masters fail.
pub const CLUSTER_REFRESH_GAP: Duration = Duration::from_millis(100);
/// Maximum number of keys requested with `CLUSTER GETKEYSINSLOT`, which blocks the server until it has listed them.
pub const SLOT_KEYS_LISTED: usize = 50_000;
/// Maximum number of bytes of a client's key or owner that a log line shows.
pub const LOGGED_TEXT_BYTES: usize = 200;

// Ranges and defaults of the configurable values, in milliseconds, bytes or counts, as each name says.

pub const MAX_TTL_MS_DEFAULT: u64 = 60_000;
/// The range of `clock_drift_factor`, in parts per million of the ttl (0 to 0.5).
pub const CLOCK_DRIFT_PPM: RangeInclusive<u32> = 0..=500_000;
pub const CLOCK_DRIFT_PPM_DEFAULT: u32 = 10_000;
/// The default timeout for one primary's reply. Grants do not wait for an unresponsive minority, so it only delays what
/// would be an error. A busy machine occasionally stalls for a few hundred milliseconds.
pub const NODE_TIMEOUT_MS_DEFAULT: u64 = 500;
/// The range of `silence_timeout_ms`, after which the proxy reconnects to a primary that has answered no request. The
/// value must also be greater than `node_timeout_ms`.
pub const SILENCE_TIMEOUT_MS: RangeInclusive<u64> = 2..=600_000;
pub const SILENCE_TIMEOUT_MS_DEFAULT: u64 = 1_000;
pub const CONNECT_TIMEOUT_MS: RangeInclusive<u64> = 1..=60_000;
pub const CONNECT_TIMEOUT_MS_DEFAULT: u64 = 1_000;
/// The range of `members_memory_ms`: how long a proxy trusts the membership that a quorum last confirmed. Membership
/// changes wait for that long, so the default is also the maximum: no proxy may trust it for longer than a proxy with
/// the default waits.
pub const MEMBERS_MEMORY_MS: RangeInclusive<u64> = 1_000..=MEMBERS_MEMORY_MS_DEFAULT;
pub const MEMBERS_MEMORY_MS_DEFAULT: u64 = 600_000;
pub const PROBE_INTERVAL_MS: RangeInclusive<u64> = 100..=60_000;
pub const PROBE_INTERVAL_MS_DEFAULT: u64 = 1_000;
/// The number of batches in flight at which a link to a Dragonfly paces further ones, while their replies are late.
pub const QUEUED_BATCHES: usize = 3;
/// Default number of connections to a primary whose server executes commands on several threads, such as Dragonfly.
pub const MULTITHREADED_SERVER_LINKS: usize = 4;
/// The range of the idle time before the first TCP keep-alive probe. The maximum is the largest value that Linux
/// accepts, both for this time and for the probe interval.
pub const KEEPALIVE_IDLE_MS: RangeInclusive<u64> = 1_000..=32_767_000;
pub const KEEPALIVE_IDLE_MS_DEFAULT: u64 = 10_000;
pub const KEEPALIVE_INTERVAL_MS: RangeInclusive<u64> = 1_000..=32_767_000;
pub const KEEPALIVE_INTERVAL_MS_DEFAULT: u64 = 5_000;
pub const KEEPALIVE_PROBES: RangeInclusive<u64> = 1..=20;
pub const KEEPALIVE_PROBES_DEFAULT: u64 = 3;
pub const KEY_BYTES: RangeInclusive<u64> = 1..=65_536;
pub const KEY_BYTES_DEFAULT: u64 = 4_096;
pub const WAITERS: RangeInclusive<u64> = 1..=10_000_000;
pub const REPLY_NESTING: RangeInclusive<u64> = 8..=1_024;
pub const REPLY_NESTING_DEFAULT: u64 = 128;
pub const OPERATIONS_PER_PRIMARY: RangeInclusive<u64> = 64..=16_777_216;
pub const OPERATIONS_PER_PRIMARY_DEFAULT: u64 = 65_536;
