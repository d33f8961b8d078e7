//! The program's limits, timeouts and intervals, and those of the crates below it.
//! An algorithm's tuning constants stay with its code.
//!
//! There are two kinds: fixed constants, and the defaults and ranges of configurable values (`config/` reads them, and
//! nothing else repeats them). Relations between them are asserted at compile time at the end of the file.

use std::ops::RangeInclusive;
use std::time::Duration;

pub use redlock_locks::limits::*;
pub use redlock_proxy_client::protocol::MIN_TTL as RUN_MIN_TTL;

/// Maximum number of commands on adopted locks in one transaction.
pub const ADOPTED_QUEUED: usize = 128;
/// Maximum total size of the arguments and scripts of one transaction's commands on adopted locks, in bytes.
pub const ADOPTED_QUEUED_BYTES: usize = 256 * 1024;
/// Maximum number of warnings of one kind about adopted locks, such as refused commands or scripts, that are logged.
pub const ADOPTED_WARNINGS: usize = 256;
/// Maximum number of the unanswered requests of one client's lock commands to the upstream.
pub const LINK_REQUESTS: usize = 4_096;
/// Interval at which the sampling of relayed locks starts again.
pub const SURVEY_PERIOD: Duration = Duration::from_secs(10);
/// Minimum interval between two log messages about accept failures.
pub const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of keys for which one connection remembers that its user on the upstream may write them.
pub const PROBED_KEYS: usize = 1024;
/// The least time between a database's claim and its check, in which a rival claim arrives.
pub const CLAIM_PAUSE: Duration = Duration::from_millis(10);
/// The longest pause between attempts to find out whether the upstream is a primary.
pub const PROBE_PAUSE_MAX: Duration = Duration::from_mins(10);
/// How often a waiting `RLOCK` looks whether a lock on the upstream has ended.
pub const UPSTREAM_LOCK_POLL: Duration = Duration::from_millis(100);
/// How many of a pattern's locks on the upstream `adopt list` names.
pub const UPSTREAM_LOCKS_LISTED: usize = 20;
/// For how long the primaries remember that a proxy has met a pattern's lock on the upstream.
pub const MET_TIME: Duration = Duration::from_hours(7 * 24);
/// How long a new lock waits for the announcement of its pattern.
pub const ANNOUNCEMENT_TIME: Duration = Duration::from_secs(5);
/// Maximum number of other proxies that are known, and of their messages that are queued.
pub const PEERS: usize = 4_096;

/// How many locks the plan of `RPRIMARIES BEGIN` names.
pub const PLAN_LISTED_LOCKS: usize = 10;

/// For how long that plan looks for them.
pub const PLAN_LISTING_TIME: Duration = Duration::from_secs(2);
/// Interval at which a proxy repeats its patterns. It is forgotten after three.
pub const PEER_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of scripts for which other proxies are being asked.
pub const SCRIPT_LOOKUPS: usize = 8;
/// Maximum number of configured keys and patterns of adopted locks.
pub const ADOPTED_PATTERNS: usize = 256;
/// How long the proxy waits for a renewal by Redisson's watchdog before it replies. Redisson gives up after 3 s.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(2);
/// How long such a renewal waits for the guard, before it goes on without.
pub const WATCHDOG_GUARD_TIME: Duration = Duration::from_secs(1);
/// How long such a renewal is retried in the background: Redisson's default lease. Later calls have replaced it by then.
pub const WATCHDOG_RETRY_TIME: Duration = Duration::from_secs(30);
/// Maximum number of configured users.
pub const USERS: usize = 256;
/// Maximum length of a user's name, in bytes.
pub const USER_NAME_BYTES: usize = 64;
/// Maximum number of key patterns for one right of one user.
pub const USER_PATTERNS: usize = 256;

/// How long an in-process proxy outlives its job to finish a refill.
pub const RUN_REFILL_TIME: Duration = Duration::from_secs(5);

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
/// Maximum number of shared upstream connections for clients with the same connection options.
pub const SHARED_CONNECTIONS: usize = 4;
/// Number of clients on a shared connection before another one is opened.
pub const SHARED_CLIENTS: usize = 32;
/// A request or reply larger than this, in bytes, would delay the other clients of a shared connection, so its client
/// gets a dedicated one.
pub const SHARED_LARGE_BYTES: usize = 64 * 1024;
/// The rest of a pipeline waits until this many of its requests are answered. Only their replies show whether it would
/// delay the other clients of a shared connection.
pub const SHARED_PROBE_REQUESTS: usize = 32;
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
/// How long the upstream must answer nothing before adopted locks stop waiting behind its commands. Libraries renew a lock
/// of 30 s when 15 s or more are left.
pub const UPSTREAM_HANG_TIME: Duration = Duration::from_secs(8);
/// Maximum number of a client's commands that get an error when the upstream hangs. A client with more is closed.
pub const ABANDONED_COMMANDS: u64 = 10_000;
/// Interval between health checks while the upstream is unreachable.
pub const UPSTREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two health checks of the upstream.
pub const UPSTREAM_CHECK_MIN_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which a healthy upstream is checked for having become a replica, if nothing else reveals it.
pub const UPSTREAM_ROLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long accepting pauses after the system has run out of file descriptors.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Number of locks that RLOCKS lists by default.
pub const LISTED_LOCKS_DEFAULT: usize = 1_000;
/// Approximate maximum size of an RLOCKS reply, in bytes. With long names it lists fewer locks.
pub const LISTED_LOCKS_BYTES: usize = 4 * 1024 * 1024;
/// Number of locks whose holders and ttls are read from the primaries concurrently while locks are being listed.
pub const CONCURRENT_INSPECTIONS: usize = 64;

/// Maximum number of holders on the status page.
pub const SHOWN_LOCKS: usize = 200;
/// How many of the most awaited locks a listing reads before it scans for others.
pub const LISTED_QUEUES: usize = 200;
/// Up to how many locks the status page counts.
pub const COUNTED_LOCKS: usize = 20_000;
/// Maximum number of names that one refresh of the status page inspects.
pub const SHOWN_INSPECTIONS: usize = 1_000;
/// Maximum duration of the search for one refresh of the status page.
pub const SHOWN_SEARCH_TIME: Duration = Duration::from_secs(20);
/// The same, if the filter is the whole name of a held lock.
pub const NAMED_SEARCH_TIME: Duration = Duration::from_secs(2);
/// A listing has more holders of one lock than this only if no other lock is left out for them.
pub const FIRST_HOLDERS: usize = 10;
/// How many of a lock's waiters are listed by name.
pub const NAMED_WAITERS: usize = 3;
/// The size from which a message to the other proxies is continued in another.
pub const DETAILS_MESSAGE_BYTES: usize = 8 * 1024;
/// How long a proxy waits for fresh replies of the primaries before it objects to a restart.
pub const OBJECTION_REFRESH: Duration = Duration::from_millis(150);
/// Interval between the samples of the status page's graphs.
pub const HISTORY_INTERVAL: Duration = Duration::from_secs(1);
/// Number of samples that are kept for the status page's graphs.
pub const HISTORY_SAMPLES: usize = 300;
/// Maximum number of events on the status page.
pub const HISTORY_EVENTS: usize = 30;
/// An event on the status page is merged with an equal one that occurred at most this long before.
pub const EVENT_MERGE_WINDOW: Duration = Duration::from_secs(60);
/// Interval at which the ends of the certificates are checked, and those of servers read again if they are near.
pub const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which the certificates of all servers are read again.
pub const CERTIFICATE_REREAD_INTERVAL: Duration = Duration::from_secs(3_600);
/// Interval at which the warning about a certificate is repeated.
pub const CERTIFICATE_LOG_INTERVAL: Duration = Duration::from_hours(6);
/// Maximum length of a pattern in `metrics.lock_patterns`, in bytes.
pub const LOCK_PATTERN_BYTES: usize = 200;
/// Maximum number of concurrent connections to `admin.listen`.
pub const ADMIN_CONNECTIONS: usize = 32;
/// Maximum lifetime of an admin connection, after which it is closed to free its slot.
pub const ADMIN_CONNECTION_TIME: Duration = Duration::from_secs(60);
/// Timeout for reading the HTTP request headers on an admin connection.
pub const ADMIN_HEADER_TIME: Duration = Duration::from_secs(5);

/// How long a closing listener waits for connections whose handshake has already begun: about one round trip.
pub const HANDSHAKE: Duration = Duration::from_millis(100);
/// Timeout for a client's TLS handshake.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// How long binding an address that is in use is retried, since the previous proxy may be about to release it.
pub const BIND_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between attempts to bind a listen address that is still in use.
pub const BIND_RETRY: Duration = Duration::from_millis(20);
/// Approximate number of bytes of a client's replies that are encoded for one write.
pub const OUTPUT_CHUNK_BYTES: usize = 64 * 1024;
/// Length of the longest pipeline of lock commands whose memory an idle connection keeps.
pub const RETAINED_COMMANDS: usize = 128;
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
/// File descriptors reserved for purposes other than clients and primaries: listeners, rejected clients, admin
/// connections, standard streams and the runtime.
pub const RESERVED_DESCRIPTORS: u64 = 96;

/// Longest `key_prefix`, in bytes.
pub const KEY_PREFIX_BYTES: usize = 256;
/// Maximum number of candidate servers for the upstream, and of sentinels.
pub const UPSTREAM_SERVERS: usize = 16;
/// Maximum number of seed addresses in `cluster`.
pub const CLUSTER_SEEDS: usize = 16;
/// The range of `cluster_members`: how many hash slots of a Redis Cluster serve as independent primaries that vote on
/// locks.
pub const CLUSTER_MEMBERS: RangeInclusive<u64> = 1..=PRIMARIES as u64;
/// The default of `cluster_members`.
pub const CLUSTER_MEMBERS_DEFAULT: u64 = 3;
/// Maximum number of addresses to listen on.
pub const LISTENERS: usize = 16;
/// The default listen address. It is loopback only, since there is no password by default.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:6379";
/// The default log filter.
pub const LOG_LEVEL_DEFAULT: &str = "info";
/// Maximum number of bytes of log lines buffered for a slow stderr. Further lines are dropped and counted.
pub const LOG_BUFFER_BYTES: usize = 1024 * 1024;
/// How long the process waits at exit for a slow stderr to accept the last log lines.
pub const LOG_FLUSH: Duration = Duration::from_secs(1);
/// How long `redlock-proxy ping` waits for its answer.
pub const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The default ttl of the lock that `redlock-proxy run` holds while its command runs.
pub const RUN_TTL_DEFAULT: Duration = Duration::from_secs(30);
/// When `redlock-proxy run` has to stop the command that it runs under a lock, the default time between SIGTERM and
/// SIGKILL.
pub const RUN_GRACE_DEFAULT: Duration = Duration::from_secs(10);
/// The longest ttl that any proxy grants.
pub const RUN_LONGEST_TTL: Duration = Duration::from_millis(*MAX_LONG_TTL_MS.end());
/// How long `run` tries to record that its job has run. That outlasts the default pause after a data loss.
pub const RUN_RECORD_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the keeper waits for a signal that systemd has sent to `run`, to learn whether the whole unit gets it.
pub const RUN_UNIT_SIGNAL_DELAY: Duration = Duration::from_millis(500);
/// How long a nested `run` without `--wait` waits for its siblings.
pub const RUN_TURN_WAIT: Duration = Duration::from_hours(365 * 24);

/// After this time, a nested `run` says that it waits for its turn.
pub const RUN_TURN_NOTICE: Duration = Duration::from_secs(5);
/// How long `redlock-proxy run` waits for news of a renewal from its keeper (the child process that holds the lock)
/// before it treats the lock as expired. Less than `RUN_MARGIN`.
pub const RUN_CATCH_UP: Duration = Duration::from_millis(20);
/// Maximum interval at which `redlock-proxy run` reads the clock to check its lock's validity. The clock, unlike
/// timers, advances while the machine is suspended.
pub const RUN_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of `redlock-proxy run` for connecting to one proxy, after which it tries the next.
pub const RUN_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The minimum time that `run` and `lock` allow for the reply to `RLOCK`, beyond its `WAIT`. A proxy may need 5 s to
/// settle a race, or to count late votes.
pub const RUN_DECISION_TIMEOUT: Duration = Duration::from_secs(7);
/// TCP keep-alive interval of the connections of `run` and `lock`.
pub const RUN_KEEPALIVE: Duration = Duration::from_secs(2);
/// Number of unanswered keep-alive probes after which `run` and `lock` give a connection up.
pub const RUN_KEEPALIVE_PROBES: u32 = 3;
/// Maximum number of connections with which a waiting `run` or `lock` looks for its proxy behind a load balancer.
pub const RUN_PROBE_ATTEMPTS: u32 = 64;
/// How many of those it keeps open meanwhile, so that a least-connections balancer changes its choice.
pub const RUN_PROBE_SPARE_CONNECTIONS: usize = 8;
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

pub const MAX_WAIT_MS: RangeInclusive<u64> = 0..=86_400_000;
pub const MAX_WAIT_MS_DEFAULT: u64 = 3_600_000;
pub const ATTEMPTS: RangeInclusive<u64> = 1..=100;
pub const RETRY_DELAY_MS: RangeInclusive<u64> = 1..=10_000;
pub const RETRY_DELAY_MS_DEFAULT: u64 = 25;
pub const UPSTREAM_CONNECT_TIMEOUT_MS: RangeInclusive<u64> = 1..=600_000;
pub const UPSTREAM_CONNECT_TIMEOUT_MS_DEFAULT: u64 = 10_000;
pub const LINKS_PER_PRIMARY: RangeInclusive<u64> = 0..=16;
pub const LINKS_PER_PRIMARY_DEFAULT: u64 = 0;
pub const SHUTDOWN_GRACE_MS: RangeInclusive<u64> = 0..=600_000;
pub const SHUTDOWN_GRACE_MS_DEFAULT: u64 = 10_000;
pub const WORKER_THREADS: RangeInclusive<u64> = 0..=256;
pub const WORKER_THREADS_DEFAULT: u64 = 0;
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
    assert!(RESERVED_DESCRIPTORS >= (LISTENERS + LINGERING_REJECTIONS + ADMIN_CONNECTIONS + 16) as u64);
    // By default the proxy relays any argument that the protocol allows, and leaves the limit to the upstream.
    assert!(RELAYED_BULK_BYTES_DEFAULT == PROTOCOL_BULK_BYTES.unsigned_abs());
    assert!(SILENCE_TIMEOUT_MS_DEFAULT > NODE_TIMEOUT_MS_DEFAULT);
    assert!(OUTPUT_BUFFER_BYTES_DEFAULT >= BUFFER_BYTES_DEFAULT);
};
