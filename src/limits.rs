//! The proxy's limits, timeouts and intervals. An algorithm's tuning constants stay with its code.
//!
//! There are two kinds: fixed constants, and the defaults and ranges of configurable values (`config/` reads them, and
//! nothing else repeats them). Relations between them are asserted at compile time at the end of the file.

use std::ops::RangeInclusive;
use std::time::Duration;

pub use redlock_core::limits::*;

/// Number of random bytes that a thread prefetches from the operating system.
pub const ENTROPY_POOL_BYTES: usize = 32 * TOKEN_RANDOM_BYTES;
/// How long prefetched random bytes may be used, in nanoseconds.
pub const ENTROPY_POOL_NANOS: u64 = 1_000_000;
/// Time allowed for acquiring an adopted lock, in milliseconds. Its keys on the primaries live this much longer than
/// the requested ttl, and are extended further if acquiring took longer.
pub const ADOPTED_ACQUIRE_MS: u64 = 50;
/// Maximum number of times that the records of an adopted lock are extended to make up for a slow acquisition. Each
/// extension more than doubles the time allowed for acquiring.
pub const ADOPTED_EXTENSIONS: usize = 4;
/// The minimum time for which a command or script on an adopted lock is retried when it conflicts with other clients'
/// changes to the key.
pub const ADOPTED_RETRY_TIME: Duration = Duration::from_secs(2);
/// Upper bound of the random backoff before the first retry of a command on an adopted lock.
pub const ADOPTED_BACKOFF: Duration = Duration::from_millis(4);
/// Maximum size of a relayed Lua script, in bytes, that is analyzed to report that it implements a lock, when no keys
/// are adopted.
pub const LOCK_SCRIPT_BYTES: usize = 2_048;
/// Maximum size, in bytes, of a client's Lua script that the proxy caches and interprets itself when it acts on adopted
/// locks.
pub const SCRIPT_BYTES: usize = 16 * 1024;
/// Maximum nesting depth of the blocks, expressions, calls and replies of a script on an adopted lock.
pub const SCRIPT_DEPTH: usize = 64;
/// Maximum number of evaluation steps that the proxy's Lua interpreter spends on one script. The scripts of lock
/// libraries take about a hundred.
pub const SCRIPT_STEPS: usize = 10_000;
/// The proxy's Lua interpreter charges one extra step against a script's step limit for every this many bytes of
/// strings that it processes.
pub const SCRIPT_STEP_BYTES: usize = 64;
/// Maximum number of local names in scope, as in Lua. It bounds the cost of a name lookup, which is a linear search.
pub const SCRIPT_LOCALS: usize = 200;
/// Maximum number of locks taken by `SETNX`, and still without an expiry, that the proxy tracks in order to report
/// those that end without a release. Further ones are counted in the statistics when they are taken, but not when they
/// end.
pub const SETNX_TRACKED: usize = 4_096;
/// Maximum number of scripts cached for EVALSHA. Applies separately to loaded scripts and to those seen in EVAL.
pub const SCRIPTS_CACHED: usize = 1_024;
/// Maximum number of commands on adopted locks in one transaction.
pub const ADOPTED_QUEUED: usize = 128;
/// Maximum total size of the arguments and scripts of one transaction's commands on adopted locks, in bytes.
pub const ADOPTED_QUEUED_BYTES: usize = 256 * 1024;
/// Maximum number of warnings of one kind about adopted locks, such as refused commands or scripts, that are logged.
pub const ADOPTED_WARNINGS: usize = 256;
/// Maximum number of configured keys and patterns of adopted locks.
pub const ADOPTED_PATTERNS: usize = 256;
/// Maximum number of configured users.
pub const USERS: usize = 256;
/// Maximum length of a user's name, in bytes.
pub const USER_NAME_BYTES: usize = 64;
/// Maximum number of key patterns for one right of one user.
pub const USER_PATTERNS: usize = 256;

/// Maximum number of locks in one RMLOCK, RMUNLOCK or RMEXTEND.
pub const KEYS_PER_COMMAND: usize = 64;

/// A ttl below this, in milliseconds, is probably a mistake, and is logged once.
pub const UNUSUAL_TTL_MS: u64 = 100;

/// Bounds on the number of renewals of session locks in flight, which follows the congestion windows. The upper one
/// leaves half of a link's default queue to other commands.
pub const RENEWALS_IN_FLIGHT: RangeInclusive<usize> = 64..=32_768;
/// Number of timers or verdicts that the renewal task handles before it yields.
pub const RENEWALS_PER_YIELD: usize = 1_024;
/// Number of lost session locks that are logged individually within `LOSS_LOG_INTERVAL`. One line counts the rest.
pub const LOSS_LOG_LINES: u64 = 100;
pub const LOSS_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How often the count of reclaimed locks is read in a grace period.
pub const GRACE_COUNT_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of locks under repair. A lock beyond that is repaired after a later renewal.
pub const REPAIRS: usize = 32_768;
/// Number of recent releases that are remembered, to spare their locks a repair.
pub const REPAIR_RELEASES: usize = 4_096;
/// How long after its grant a lock is first repaired, by when most are released, and the pause between tries.
pub const REPAIR_DELAY: Duration = Duration::from_millis(100);
/// For how long after a grant a repair waits for another holder's record to go away.
pub const REPAIR_RETRY_TIME: Duration = Duration::from_secs(1);
/// Maximum number of Paxos proposals with which a repair tries to confirm an adopted lock.
pub const REPAIR_PROPOSALS: usize = 8;
/// Number of round trips that the handshake with a slow primary may take.
pub const HANDSHAKE_ROUND_TRIPS: u32 = 16;

/// Maximum initial backoff before an attempt to get a semaphore permit is retried because another attempt with the same
/// `OWNER` is in flight.
pub const OWNER_TURN_BACKOFF: Duration = Duration::from_millis(2);
/// Pause after each chunk of a scan through all permits of a semaphore. Another client's lock operation then waits for
/// one chunk at most, and even continuous scans leave the primaries and the proxy free most of the time.
pub const PERMIT_SCAN_PAUSE: Duration = Duration::from_millis(2);
/// Maximum number of semaphores that are remembered as mostly free, so that a permit is tried without a read.
pub const PERMIT_HINTS: usize = 4_096;
/// Maximum number of holders of a shared lock that a primary lists, those with the latest expiry. The others are only
/// counted.
pub const READERS_LISTED: usize = 500;

/// The range of `refill_wait_ms`: how long after a primary's data loss the proxy waits before a refill. The wait only
/// has to outlast the lock attempts of Redlock libraries that use the primaries directly, because proxies discard the
/// votes that the primary cast before the loss.
pub const REFILL_WAIT_MS: RangeInclusive<u64> = REFILL_WAIT_MS_DEFAULT..=60_000;
pub const REFILL_WAIT_MS_DEFAULT: u64 = 500;
/// The minimum wait before a refill while a proxy of version 0.3 or older may be connected. Such a proxy still counts
/// votes cast before the loss, so the wait covers its longest lock attempt, even with clock drift.
pub const REFILL_LEGACY_WAIT: Duration = Duration::from_secs(6);
/// Maximum drift per second between two proxies' clocks at which `REFILL_LEGACY_WAIT` still outlasts an older proxy's
/// longest lock attempt.
pub const REFILL_DRIFT_PER_SECOND: Duration = Duration::from_millis(50);
/// Number of keys that a refill reads per request. The server is blocked while it runs the request.
pub const REFILL_READ_BATCH: usize = 100;
/// Number of keys per `SCAN` or `MGET` of a refill. It is chosen so that the command takes about as long as reading
/// `REFILL_READ_BATCH` keys with their ttls.
pub const REFILL_SCAN_BATCH: usize = REFILL_READ_BATCH * 2;
/// Number of lock records per write request of a refill. It is chosen so that the write takes about as long as reading
/// `REFILL_READ_BATCH` keys.
pub const REFILL_WRITE_BATCH: usize = REFILL_READ_BATCH / 2;
/// For sizing a refill's requests: the number of additional holders of one shared lock that take as long to write as
/// one record.
pub const REFILL_READERS_PER_EDIT: usize = 10;
/// A refill's read request takes no further key once it has read this many holders of shared locks. It never splits a
/// lock, so it may read up to `REFILL_READERS` more.
pub const REFILL_READERS_PER_READ: usize = 1_000;
/// Maximum number of connections from one refill to one primary.
pub const REFILL_CONNECTIONS: usize = 4;
/// Average interval between a refill's requests. Sixteen requests copy 200 locks, so 100,000 locks are allowed 3.5 s.
pub const REFILL_REQUEST_INTERVAL: Duration = Duration::from_micros(440);
/// Maximum lag behind its request schedule that a refill tries to catch up on. Whatever stalled it has also stalled
/// lock operations, which have priority.
pub const REFILL_MAX_LAG: Duration = REFILL_REQUEST_INTERVAL.saturating_mul(8);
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
/// Maximum backoff before a refill reads again the keys on which its sources disagree.
pub const REFILL_RETRY_MAX: Duration = Duration::from_secs(1);
/// Maximum number of keys on which a refill's sources may disagree.
pub const REFILL_DISPUTES: usize = 10_000;
/// Maximum number of holders of a disputed shared lock that a refill remembers from one read of a source to the next.
pub const REFILL_DISPUTED_READERS: usize = 100;
/// Maximum number of holders of one shared lock that a refill copies. If a lock has more, the refill waits, and the
/// primary stays quarantined.
pub const REFILL_READERS: usize = 10_000;
/// Maximum size of a reply that a refill reads, in bytes. The largest is `CLIENT LIST`, with up to 500 bytes per
/// client.
pub const REFILL_REPLY_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of key names that a refill remembers, so that it copies a key only once although several primaries
/// have it. That many take 9 MB.
pub const REFILL_NAMES_MAX: usize = 450_000;
/// Minimum capacity of the table of key names with which a refill avoids copying a key twice. It applies however few
/// locks there are.
pub const REFILL_NAMES_MIN: usize = 100_000;
/// Maximum number of times that a refill rechecks a copied lock because of a take-over on the sources.
pub const REFILL_SWEEPS: usize = 6;
/// Estimated time for a refill to copy one lock, used until the actual rate has been measured.
pub const REFILL_TIME_PER_LOCK: Duration = Duration::from_micros(20);

/// Longest header line (`*N`, `$N`) and longest inline command, in bytes.
pub const LINE_BYTES: usize = 64 * 1024;
/// Maximum number of elements in a request that the protocol itself allows (Redis 7.0 and later).
pub const PROTOCOL_ELEMENTS: i64 = 2_147_483_647;
/// Longest bulk string that the protocol itself allows, in bytes.
pub const PROTOCOL_BULK_BYTES: i64 = 512 * 1024 * 1024;
/// Buffer space reserved for an announced bulk string before any of it has arrived, in bytes.
pub const READ_AHEAD_BYTES: usize = 16 * 1024;
/// Largest read buffer that a connection keeps after a request, in bytes.
pub const RETAINED_BUFFER_BYTES: usize = 128 * 1024;

/// Longest reason text of one primary in a NOQUORUM error, in bytes.
pub const REASON_BYTES: usize = 200;
/// Longest NOQUORUM error line, in bytes.
pub const NOQUORUM_LINE_BYTES: usize = 1024;
/// Maximum size of a primary's reply that is buffered, in bytes (INFO is the largest). Longer replies are skipped.
pub const PRIMARY_REPLY_BYTES: usize = 256 * 1024;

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

/// How long a command is retried instead of failing while the membership is changing. Long enough for a busy machine.
pub const MEMBERS_SETTLE: Duration = Duration::from_secs(2);
/// Initial backoff before the first waiter in a lock's queue tries again, even if no release was announced. It doubles
/// after each attempt, with jitter.
pub const QUEUE_RETRY_FIRST: Duration = Duration::from_millis(100);
/// Maximum backoff between two attempts of the head of a wait queue.
pub const QUEUE_RETRY_MAX: Duration = Duration::from_secs(1);
/// How long a proxy remembers that another proxy waits for a lock. That proxy repeats its notice with each attempt.
pub const REMOTE_WAITER_TTL: Duration = Duration::from_secs(5);
/// How long a disconnected client's position in a wait queue is kept. Client libraries time out a read and retry.
pub const QUEUE_POSITION_TTL: Duration = Duration::from_secs(10);

/// The shortest pause between periodic rehearsals of a restart.
pub const REHEARSAL_INTERVAL: Duration = Duration::from_secs(30);
/// A rehearsal reads every key, so the pause after it is this many times its duration.
pub const REHEARSAL_PAUSE_FACTOR: u32 = 100;
/// How long a rehearsal may read keys.
pub const REHEARSAL_TIMEOUT: Duration = Duration::from_secs(60);
/// How soon a new obstacle to a restart is logged.
pub const OBSTACLE_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The first and the longest wait for a script on a server whose scripts hang.
pub const SCRIPT_HANG_WAITS: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(3_600)];
/// How long an in-process proxy outlives its job to finish a refill.
pub const RUN_REFILL_TIME: Duration = Duration::from_secs(5);
/// Minimum interval between two notices in which a proxy tells the others that it has waiters for the same lock,
/// however often its waiters are woken.
pub const QUEUE_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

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
/// Maximum number of locks for which a proxy remembers that another proxy waits.
pub const REMOTE_WAITER_LOCKS: usize = 65_536;
/// For one lock, the maximum number of other proxies that this proxy remembers as having a client that waits for
/// exclusive access and is blocked by shared holders.
pub const REMOTE_WRITERS: usize = 64;
/// For fairness between proxies: once this proxy's waiters have won a lock this many times in a row while another proxy
/// was waiting, they pause so that the other proxy can win it.
pub const CONSECUTIVE_GRANTS: u32 = 16;

/// Initial backoff before the proxy reconnects to a primary. It doubles after each failure, with jitter.
pub const RECONNECT_FIRST: Duration = Duration::from_millis(50);
/// Maximum backoff between two attempts to connect to a primary. It is short because a restarted primary cannot be
/// refilled until a proxy has reconnected.
pub const RECONNECT_MAX: Duration = Duration::from_millis(250);
/// How long a closing connection is still read from, so that the peer gets our last bytes rather than a reset.
pub const LINGERING_CLOSE: Duration = Duration::from_secs(1);
/// Repetitions of a signal within this time count as one signal.
pub const SIGNAL_DEBOUNCE: Duration = Duration::from_millis(250);
/// During graceful shutdown, a connection with nothing to finish is closed after this long. A busy client sends
/// its next request sooner, and is closed with the reply, so that the close does not race with a request.
pub const DRAIN_QUIET: Duration = Duration::from_millis(200);
/// During graceful shutdown, how long after connecting a client may take to send its first command.
pub const DRAIN_FIRST_COMMAND: Duration = Duration::from_secs(1);
/// During graceful shutdown, a connection with state to finish is closed once it has been idle for `shutdown_grace_ms`
/// divided by this.
pub const DRAIN_IDLE_FRACTION: u32 = 4;
/// The part of `shutdown_grace_ms` reserved for closing the remaining clients: one lingering close towards the client
/// and one towards the upstream. It is capped at `shutdown_grace_ms` divided by `DRAIN_IDLE_FRACTION`.
pub const DRAIN_CLOSING: Duration = LINGERING_CLOSE.saturating_mul(2);
/// Interval of keep-alive requests to the upstream for an idle client that holds or waits for locks, so that the
/// upstream's idle timeout, which is set in seconds, does not close the connection.
pub const UPSTREAM_KEEPALIVE: Duration = Duration::from_secs(1);
/// Maximum number of writes to ordinary keys that a lock script, which the proxy interprets itself, may queue for the
/// upstream to execute afterwards. The limit applies per script, and per connection together with the proxy's own
/// requests in flight. Further writes are dropped and counted.
pub const DEFERRED_WRITES: usize = 128;
/// Maximum number of shared upstream connections for clients with the same connection options.
pub const SHARED_CONNECTIONS: usize = 4;
/// Number of clients on a shared connection before another one is opened.
pub const SHARED_CLIENTS: usize = 32;
/// A request or reply larger than this, in bytes, would delay the other clients of a shared connection, so its client
/// gets a dedicated one.
pub const SHARED_LARGE_BYTES: usize = 64 * 1024;
/// Maximum number of bytes queued for sending on a shared connection. Beyond it, clients get back-pressure.
pub const SHARED_QUEUE_BYTES: usize = 1024 * 1024;
/// Number of unread reply bytes at which a client of a shared upstream connection counts as too slow. The other clients
/// then leave that connection, and the proxy reads from it only while they still await replies.
pub const SHARED_INBOX_BYTES: usize = 1024 * 1024;
/// Number of bytes read from a shared connection before yielding to other tasks: a millisecond or two of copying. With
/// less, replies behind a large one would wait for hundreds of scheduling rounds of all clients.
pub const SHARED_YIELD_BYTES: usize = 2 * 1024 * 1024;
/// A shared upstream connection counts as stalled when an awaited reply has not arrived after one to two times this
/// timeout. The time that connecting took is added to the timeout.
pub const SHARED_STALL_TIMEOUT: Duration = Duration::from_millis(100);
/// An upstream connection that several clients share is replaced by a new one after a random time between this duration
/// and twice this duration.
pub const SHARED_LIFETIME: Duration = Duration::from_secs(180);
/// Number of spare, already authenticated upstream connections that are kept for each client password. If the password
/// is changed on the upstream, clients that logged in with it can still get a connection.
pub const SPARES_PER_LOGIN: usize = 8;
/// Maximum number of spare connections for all passwords together.
pub const SPARE_CONNECTIONS: usize = 64;
/// Maximum size of a handshake request (such as HELLO or AUTH) that is buffered whole, in bytes. It is what servers
/// accept before authentication.
pub const HANDSHAKE_BYTES: usize = 16_384;
/// Maximum nesting depth of a reply on a shared connection. A deeper reply cannot be delimited, which ends the
/// connection for all its clients. Scripts can reach about 8,000.
pub const SHARED_NESTING: usize = 16_384;
/// How long an unused shared connection is kept open.
pub const SHARED_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// When clients share upstream connections, the maximum number that may at the same time use a temporary dedicated
/// connection for their handshake (such as `HELLO` or `AUTH`).
pub const CONCURRENT_HANDSHAKES: usize = 16;
/// How long a client keeps the dedicated upstream connection of its handshake, in case further handshake commands
/// follow.
pub const HANDSHAKE_IDLE_TIMEOUT: Duration = Duration::from_millis(20);
/// Maximum number of clients that keep a dedicated upstream connection, instead of a shared one, only because they sent
/// `CLIENT SETNAME` or `CLIENT ID`. The most recent such clients keep theirs.
pub const NAMED_CONNECTIONS: u64 = 8;
/// How long a client keeps its dedicated connection after the last command that needed it.
pub const DEDICATED_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long other clients' requests are held back, to preserve their order, while a client moves from a shared upstream
/// connection to a dedicated one: several round trips within a data centre.
pub const MOVE_TIMEOUT: Duration = Duration::from_millis(10);
/// While a client moves from a shared upstream connection to a dedicated one, other clients' requests are delayed to
/// preserve order. On average such delays may take up only 1/N of the time, where N is this value, which keeps them out
/// of the 99th percentile.
pub const MOVE_WAIT_FRACTION: u32 = 200;
/// While a client moves from a shared upstream connection to a dedicated one, other clients' requests are delayed to
/// preserve order. A token bucket limits the total delay, and this is its capacity.
pub const MOVE_WAIT_BURST: Duration = Duration::from_millis(200);
/// Maximum number of the proxy's own commands that are tracked for hiding from a client's `MONITOR`. A monitor that
/// lags further sees the older ones.
pub const MONITOR_NOTES: usize = 4_096;
/// Interval at which the proxy repeats its request that the upstream unblock a client's blocking command, such as
/// `BLPOP`.
pub const UNBLOCK_RETRY: Duration = Duration::from_millis(100);
/// Interval between health checks while the upstream is unreachable.
pub const UPSTREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two health checks of the upstream.
pub const UPSTREAM_CHECK_MIN_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which a healthy upstream is checked for having become a replica, if nothing else reveals it.
pub const UPSTREAM_ROLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long accepting pauses after the system has run out of file descriptors.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Maximum number of locks that one RLOCKS lists.
pub const LISTED_LOCKS: usize = 10_000;
/// Number of locks that RLOCKS lists by default.
pub const LISTED_LOCKS_DEFAULT: usize = 1_000;
/// Approximate maximum size of an RLOCKS reply, in bytes. With long names it lists fewer locks.
pub const LISTED_LOCKS_BYTES: usize = 4 * 1024 * 1024;
/// Number of keys that a primary examines per `SCAN` before it serves other requests.
pub const SCANNED_KEYS: usize = 500;
/// Number of locks whose holders and ttls are read from the primaries concurrently while locks are being listed.
pub const CONCURRENT_INSPECTIONS: usize = 64;

/// Maximum number of session locks shown on the admin page.
pub const SHOWN_LOCKS: usize = 500;
/// Maximum number of wait queues shown on the admin page.
pub const SHOWN_QUEUES: usize = 50;
/// Maximum number of wait queues that are examined to find the longest ones.
pub const QUEUES_SCANNED: usize = 10_000;
/// Interval between the samples of the status page's graphs.
pub const HISTORY_INTERVAL: Duration = Duration::from_secs(1);
/// Number of samples that are kept for the status page's graphs.
pub const HISTORY_SAMPLES: usize = 300;
/// Maximum number of events on the status page.
pub const HISTORY_EVENTS: usize = 30;
/// An event on the status page is merged with an equal one that occurred at most this long before.
pub const EVENT_MERGE_WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of patterns in `metrics.lock_patterns`. Each adds about 55 time series.
pub const LOCK_PATTERNS: usize = 32;
/// Maximum length of a pattern in `metrics.lock_patterns`, in bytes.
pub const LOCK_PATTERN_BYTES: usize = 200;
/// Maximum number of held locks whose hold time is being measured. Further grants are only counted.
pub const TRACKED_LOCKS: usize = 100_000;
/// Minimum interval between two searches for expired entries in a full table of locks whose hold time is measured.
pub const TRACKED_LOCKS_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of concurrent connections to `admin.listen`.
pub const ADMIN_CONNECTIONS: usize = 16;
/// Maximum lifetime of an admin connection, after which it is closed to free its slot.
pub const ADMIN_CONNECTION_TIME: Duration = Duration::from_secs(60);
/// Timeout for reading the HTTP request headers on an admin connection.
pub const ADMIN_HEADER_TIME: Duration = Duration::from_secs(5);

/// How long a closing listener waits for connections whose handshake has already begun: about one round trip.
pub const HANDSHAKE: Duration = Duration::from_millis(100);
/// Timeout for a client's TLS handshake.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// Interval at which certificate files and password files are checked for changes.
pub const FILES_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long binding an address that is in use is retried, since the previous proxy may be about to release it.
pub const BIND_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between attempts to bind a listen address that is still in use.
pub const BIND_RETRY: Duration = Duration::from_millis(20);
/// The listen backlog: connections that the system queues until they are accepted.
pub const ACCEPT_BACKLOG: i32 = 1_024;
/// Approximate number of bytes of a client's replies that are encoded for one write.
pub const OUTPUT_CHUNK_BYTES: usize = 64 * 1024;
/// Maximum number of entries in a client's queue of expected upstream replies; at the limit, no further request is
/// sent. Consecutive replies that need no special handling share one entry.
pub const EXPECTED_RUNS: usize = 65_536;
/// Maximum size of an upstream reply into which the proxy merges its own part (COMMAND DOCS is the largest), in bytes.
pub const MERGED_REPLY_BYTES: usize = 8 * 1024 * 1024;
/// When a connection goes idle, unprocessed input of up to this many bytes is copied to a small buffer, so that the
/// large read buffer can be reused.
pub const LEFTOVER_BYTES: usize = 1024;
/// Number of read buffers that a worker thread pools for reuse.
pub const SPARE_BUFFERS: usize = 8;
/// Number of one client's requests that are processed before yielding to other clients.
pub const REQUESTS_PER_YIELD: usize = 256;
/// Beyond this many runnable clients, a worker serves them in batches.
pub const LOBBY_THRESHOLD: u64 = 512;
/// Number of clients in such a batch.
pub const LOBBY_BATCH: usize = 256;
/// Maximum number of concurrent lingering closes for rejected clients. Further ones are closed immediately.
pub const LINGERING_REJECTIONS: usize = 32;
/// File descriptors reserved for purposes other than clients and primaries: listeners, rejected clients, standard
/// streams and the runtime.
pub const RESERVED_DESCRIPTORS: u64 = 96;

/// Longest `key_prefix`, in bytes.
pub const KEY_PREFIX_BYTES: usize = 256;
/// The default `set_name`.
pub const SET_NAME_DEFAULT: &str = "main";
/// Maximum number of candidate servers for the upstream, and of sentinels.
pub const UPSTREAM_SERVERS: usize = 16;
/// Interval at which Redis Sentinel is asked for the current master of a primary, and at which a failed subscription to
/// a sentinel is retried.
pub const SENTINEL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a master votes after it was last confirmed. Several queries fit into it.
pub const SENTINEL_CONFIRMATION: Duration = Duration::from_secs(5);
/// Maximum number of servers that are remembered for one Sentinel service.
pub const SENTINEL_SERVERS: usize = 256;
/// How often the host name of a connected primary or sentinel is resolved again.
pub const NAME_INTERVAL: Duration = Duration::from_secs(2);
/// For how long no answer must have the connected address before a name counts as moved.
pub const NAME_RECHECK_TIME: Duration = Duration::from_secs(1);
/// The pause between lookups during [`NAME_RECHECK_TIME`].
pub const NAME_RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a name's new address may take to show that it leads to the connected server.
pub const NAME_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a server may still vote after the resolver has begun to show that its name has moved.
pub const NAME_MOVE_TIME: Duration = NAME_INTERVAL.saturating_add(NAME_RECHECK_TIME).saturating_add(NAME_PROBE_TIMEOUT);
/// Maximum number of further addresses that are remembered for one server.
pub const NAME_ALIASES: usize = 64;
/// Number of hash slots of a Redis Cluster.
pub const HASH_SLOTS: u16 = 16_384;
/// Maximum number of seed addresses in `cluster`.
pub const CLUSTER_SEEDS: usize = 16;
/// The range of `cluster_members`: how many hash slots of a Redis Cluster serve as independent primaries that vote on
/// locks.
pub const CLUSTER_MEMBERS: RangeInclusive<u64> = 1..=PRIMARIES as u64;
/// The default of `cluster_members`.
pub const CLUSTER_MEMBERS_DEFAULT: u64 = 3;
/// How often a cluster's topology is read while all connections to its masters work.
pub const CLUSTER_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum time between two reads of a cluster's topology, however many connections to its masters fail.
pub const CLUSTER_REFRESH_GAP: Duration = Duration::from_millis(100);
/// Maximum size of a reply to `CLUSTER SLOTS`. It is enough for a cluster in which no two adjacent slots share a shard.
pub const CLUSTER_REPLY_BYTES: usize = 16 * 1024 * 1024;
/// Maximum number of keys requested with `CLUSTER GETKEYSINSLOT`, which blocks the server until it has listed them.
pub const SLOT_KEYS_LISTED: usize = 50_000;
/// Maximum number of addresses to listen on.
pub const LISTENERS: usize = 16;
/// The default listen address. It is loopback only, since there is no password by default.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:6379";
/// The default log filter.
pub const LOG_LEVEL_DEFAULT: &str = "info";
/// Largest configuration or password file that is read, in bytes.
pub const CONFIG_FILE_BYTES: usize = 1024 * 1024;
/// Maximum number of bytes of log lines buffered for a slow stderr. Further lines are dropped and counted.
pub const LOG_BUFFER_BYTES: usize = 1024 * 1024;
/// Maximum number of bytes of a client's key or owner that a log line shows.
pub const LOGGED_TEXT_BYTES: usize = 200;
/// How long the process waits at exit for a slow stderr to accept the last log lines.
pub const LOG_FLUSH: Duration = Duration::from_secs(1);
/// Delay before a host name's next address is tried in parallel (Happy Eyeballs, RFC 8305).
pub const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// How long `redlock-proxy ping` waits for its answer.
pub const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The default ttl of the lock that `redlock-proxy run` holds while its command runs.
pub const RUN_TTL_DEFAULT: Duration = Duration::from_secs(30);
/// When `redlock-proxy run` has to stop the command that it runs under a lock, the default time between SIGTERM and
/// SIGKILL.
pub const RUN_GRACE_DEFAULT: Duration = Duration::from_secs(10);
/// How long `redlock-proxy run` waits for news of a renewal from its keeper (the child process that holds the lock)
/// before it treats the lock as expired. Less than `RUN_MARGIN`.
pub const RUN_CATCH_UP: Duration = Duration::from_millis(20);
/// Maximum interval at which `redlock-proxy run` reads the clock to check its lock's validity. The clock, unlike
/// timers, advances while the machine is suspended.
pub const RUN_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of `redlock-proxy run` for connecting to one proxy, after which it tries the next.
pub const RUN_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// TCP keep-alive interval of the connections of `run` and `lock`.
pub const RUN_KEEPALIVE: Duration = Duration::from_secs(2);
/// Number of unanswered keep-alive probes after which `run` and `lock` give a connection up.
pub const RUN_KEEPALIVE_PROBES: u32 = 3;
/// Maximum number of connections with which a waiting `run` or `lock` looks for its proxy behind a load balancer.
pub const RUN_PROBE_ATTEMPTS: u32 = 64;
/// How many of those it keeps open meanwhile, so that a least-connections balancer changes its choice.
pub const RUN_PROBE_SPARE_CONNECTIONS: usize = 8;
/// Upper bound of the first random backoff of `redlock-proxy run` after a failed request to a proxy. It doubles after
/// each failure.
pub const RUN_RETRY_FIRST: Duration = Duration::from_millis(50);
/// Initial delay before `redlock-proxy run` kills its command's processes again, to catch those started in the
/// meantime. It doubles each time.
pub const RUN_KILL_RETRY: Duration = Duration::from_millis(5);
/// After the command of `redlock-proxy run` has exited, how long its child processes may keep running before a message
/// says that the lock is still being held for them.
pub const RUN_STRAGGLER_TIMEOUT: Duration = Duration::from_secs(5);
/// Capacity of the queue of messages from `redlock-proxy run` to its keeper. Each forwarded signal is one message.
pub const RUN_ORDERS: usize = 8;
/// How long `redlock-proxy run` waits for its lock to be released before it exits anyway.
pub const RUN_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `extend` and `unlock` wait for a proxy's reply before they try the next proxy.
pub const RUN_STEP_TIMEOUT: Duration = Duration::from_secs(10);

// Ranges and defaults of the configurable values, in milliseconds, bytes or counts, as each name says.

pub const MAX_TTL_MS_DEFAULT: u64 = 60_000;
pub const MAX_WAIT_MS: RangeInclusive<u64> = 0..=86_400_000;
pub const MAX_WAIT_MS_DEFAULT: u64 = 3_600_000;
pub const ATTEMPTS: RangeInclusive<u64> = 1..=100;
pub const ATTEMPTS_DEFAULT: u64 = 3;
pub const RETRY_DELAY_MS: RangeInclusive<u64> = 1..=10_000;
pub const RETRY_DELAY_MS_DEFAULT: u64 = 25;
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
pub const UPSTREAM_CONNECT_TIMEOUT_MS: RangeInclusive<u64> = 1..=600_000;
pub const UPSTREAM_CONNECT_TIMEOUT_MS_DEFAULT: u64 = 10_000;
/// The range of `members_memory_ms`: how long a proxy trusts the membership that a quorum last confirmed. Membership
/// changes wait for that long, so the default is also the maximum: no proxy may trust it for longer than a proxy with
/// the default waits.
pub const MEMBERS_MEMORY_MS: RangeInclusive<u64> = 1_000..=MEMBERS_MEMORY_MS_DEFAULT;
pub const MEMBERS_MEMORY_MS_DEFAULT: u64 = 600_000;
pub const PROBE_INTERVAL_MS: RangeInclusive<u64> = 100..=60_000;
pub const PROBE_INTERVAL_MS_DEFAULT: u64 = 1_000;
pub const LINKS_PER_PRIMARY: RangeInclusive<u64> = 0..=16;
pub const LINKS_PER_PRIMARY_DEFAULT: u64 = 0;
/// Default number of connections to a primary whose server executes commands on several threads, such as Dragonfly.
pub const MULTITHREADED_SERVER_LINKS: usize = 4;
pub const SHUTDOWN_GRACE_MS: RangeInclusive<u64> = 0..=600_000;
pub const SHUTDOWN_GRACE_MS_DEFAULT: u64 = 10_000;
pub const WORKER_THREADS: RangeInclusive<u64> = 0..=256;
pub const WORKER_THREADS_DEFAULT: u64 = 0;
/// The range of the idle time before the first TCP keep-alive probe. The maximum is the largest value that Linux
/// accepts, both for this time and for the probe interval.
pub const KEEPALIVE_IDLE_MS: RangeInclusive<u64> = 1_000..=32_767_000;
pub const KEEPALIVE_IDLE_MS_DEFAULT: u64 = 10_000;
pub const KEEPALIVE_INTERVAL_MS: RangeInclusive<u64> = 1_000..=32_767_000;
pub const KEEPALIVE_INTERVAL_MS_DEFAULT: u64 = 5_000;
pub const KEEPALIVE_PROBES: RangeInclusive<u64> = 1..=20;
pub const KEEPALIVE_PROBES_DEFAULT: u64 = 3;
/// The range of `tcp.user_timeout_ms` (`TCP_USER_TIMEOUT`). 0 is also allowed, and keeps the system's default.
pub const USER_TIMEOUT_MS: RangeInclusive<u64> = 1_000..=86_400_000;
pub const CONNECTIONS: RangeInclusive<u64> = 1..=1_000_000;
pub const CONNECTIONS_DEFAULT: u64 = 10_000;
pub const REQUEST_BYTES: RangeInclusive<u64> = 16_384..=536_870_912;
pub const REQUEST_BYTES_DEFAULT: u64 = 1_048_576;
pub const REQUEST_ELEMENTS: RangeInclusive<u64> = 16..=1_048_576;
pub const REQUEST_ELEMENTS_DEFAULT: u64 = 1_024;
pub const RELAYED_BULK_BYTES: RangeInclusive<u64> = 16_384..=536_870_912;
pub const RELAYED_BULK_BYTES_DEFAULT: u64 = 536_870_912;
pub const KEY_BYTES: RangeInclusive<u64> = 1..=65_536;
pub const KEY_BYTES_DEFAULT: u64 = 4_096;
pub const PIPELINE_DEPTH: RangeInclusive<u64> = 1..=65_536;
pub const PIPELINE_DEPTH_DEFAULT: u64 = 1_024;
pub const BUFFER_BYTES: RangeInclusive<u64> = 4_096..=16_777_216;
pub const BUFFER_BYTES_DEFAULT: u64 = 65_536;
/// The range of the limit on a client's unread replies, above which it is disconnected. The value must also be at least
/// `limits.buffer_bytes`.
pub const OUTPUT_BUFFER_BYTES: RangeInclusive<u64> = 4_096..=1_073_741_824;
pub const OUTPUT_BUFFER_BYTES_DEFAULT: u64 = 8_388_608;
pub const UNREAD_BYTES: RangeInclusive<u64> = 4_194_304..=4_000_000_000;
pub const UNREAD_BYTES_DEFAULT: u64 = 536_870_912;
pub const UNREAD_BYTES_PER_CONNECTION_DEFAULT: u64 = 268_435_456;
/// The range of the maximum time for which a session lock is renewed. 0 is also allowed, and means no limit. The
/// minimum is the smallest ttl of a session lock.
pub const SESSION_MAX_LIFETIME_MS: RangeInclusive<u64> = 100..=31_536_000_000;
pub const SESSION_MAX_LIFETIME_MS_DEFAULT: u64 = 0;
/// The range of the time for which a client may send nothing before its session locks are no longer renewed. 0 is also
/// allowed, and means no limit.
pub const SESSION_CLIENT_SILENCE_MS: RangeInclusive<u64> = 1_000..=86_400_000;
pub const SESSION_CLIENT_SILENCE_MS_DEFAULT: u64 = 0;
/// The range of the time for which the primaries keep an unused key's fencing counter. The value must also be at least
/// `max_ttl_ms`.
pub const FENCE_RETENTION_MS: RangeInclusive<u64> = 1_000..=31_536_000_000;
pub const FENCE_RETENTION_MS_DEFAULT: u64 = 604_800_000;
pub const WAITERS: RangeInclusive<u64> = 1..=10_000_000;
pub const WAITERS_DEFAULT: u64 = 100_000;
pub const WAITERS_PER_KEY: RangeInclusive<u64> = 1..=10_000_000;
pub const WAITERS_PER_KEY_DEFAULT: u64 = 10_000;
pub const SESSION_LOCKS: RangeInclusive<u64> = 1..=10_000_000;
pub const SESSION_LOCKS_DEFAULT: u64 = 1_000_000;
pub const SESSION_LOCKS_PER_CONNECTION: RangeInclusive<u64> = 1..=1_000_000;
pub const SESSION_LOCKS_PER_CONNECTION_DEFAULT: u64 = 1_024;
/// The range of the time after which a client that sends nothing is disconnected. 0 is also allowed, and means never.
pub const IDLE_TIMEOUT_MS: RangeInclusive<u64> = 1_000..=604_800_000;
pub const IDLE_TIMEOUT_MS_DEFAULT: u64 = 0;
pub const UNAUTHENTICATED_ELEMENTS: RangeInclusive<u64> = 3..=1_024;
pub const UNAUTHENTICATED_ELEMENTS_DEFAULT: u64 = 10;
pub const UNAUTHENTICATED_BULK_BYTES: RangeInclusive<u64> = 512..=1_048_576;
pub const UNAUTHENTICATED_BULK_BYTES_DEFAULT: u64 = 16_384;
pub const REPLY_NESTING: RangeInclusive<u64> = 8..=1_024;
pub const REPLY_NESTING_DEFAULT: u64 = 128;
pub const OPERATIONS_PER_PRIMARY: RangeInclusive<u64> = 64..=16_777_216;
pub const OPERATIONS_PER_PRIMARY_DEFAULT: u64 = 65_536;

const _: () = {
    // A token with the longest owner name and its colon must be accepted from a client, and be readable as a holder.
    assert!(OWNER_BYTES + 1 + TOKEN_HEX_DIGITS + ".shared".len() <= TOKEN_BYTES);
    assert!(TOKEN_BYTES <= HOLDER_BYTES);
    // Each operation of a group may return a holder.
    assert!(GROUP_OPERATIONS * (HOLDER_BYTES + 64) <= PRIMARY_REPLY_BYTES);
    // A full list of readers, with framing and times, fits in a buffered reply.
    assert!(READERS_LISTED * (TOKEN_BYTES + 64) <= PRIMARY_REPLY_BYTES);
    // Even the shortest session lock gets several renewal attempts within its validity.
    assert!(SESSION_TTL_MS / RENEWAL_RETRY_FRACTION as u64 > 1);
    // A node set is a 16-bit mask.
    assert!(PRIMARIES <= 16);
    // A waiter at another proxy is not forgotten between two of its announcements.
    assert!(QUEUE_RETRY_MAX.as_millis() * 3 < REMOTE_WAITER_TTL.as_millis());
    assert!(QUEUE_ANNOUNCE_INTERVAL.as_millis() * 3 < REMOTE_WAITER_TTL.as_millis());
    // The sum of the longest configurable times stays far from overflowing a 64-bit count of microseconds.
    assert!(RECORD_MS < u64::MAX / 1_000_000);
    assert!(RESERVED_DESCRIPTORS >= (LISTENERS + LINGERING_REJECTIONS + 32) as u64);
    // By default the proxy relays any argument that the protocol allows, and leaves the limit to the upstream.
    assert!(RELAYED_BULK_BYTES_DEFAULT == PROTOCOL_BULK_BYTES.unsigned_abs());
    // The worst case: the round is timed by a slow clock, and the refill's wait by a fast one.
    let drift = REFILL_DRIFT_PER_SECOND.as_millis();
    assert!(REFILL_LEGACY_WAIT.as_millis() * (1_000 - drift) > ROUND_MAX_DURATION.as_millis() * (1_000 + drift));
    assert!(SILENCE_TIMEOUT_MS_DEFAULT > NODE_TIMEOUT_MS_DEFAULT);
    assert!(OUTPUT_BUFFER_BYTES_DEFAULT >= BUFFER_BYTES_DEFAULT);
};
