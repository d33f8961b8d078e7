//! Every bound of the proxy, in one place.
//!
//! Two kinds stand here: constants, which no configuration changes, and the defaults and ranges of the bounds that
//! configuration may change (`config/` reads them, and nothing repeats them). Bounds that depend on each other are
//! asserted at compile time at the end.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Bytes of randomness in a token; it is written as twice as many lower-case hex digits.
pub const TOKEN_RANDOM_BYTES: usize = 20;
/// How many random bytes a thread draws from the system at once.
pub const ENTROPY_POOL_BYTES: usize = 32 * TOKEN_RANDOM_BYTES;
/// For how long it uses them.
pub const ENTROPY_POOL_NANOS: u64 = 1_000_000;
/// Hex digits at the end of every token this proxy makes.
pub const TOKEN_HEX_DIGITS: usize = TOKEN_RANDOM_BYTES * 2;
/// Longest owner name, in bytes.
pub const OWNER_BYTES: usize = 200;
/// Longest token a client may hand in, in bytes: longer than any of ours, so that a library's tokens fit as well.
pub const TOKEN_BYTES: usize = 256;
/// Longest value of an adopted lock, in bytes: with what distinguishes one attempt from the next it is a record.
pub const ADOPTED_VALUE_BYTES: usize = HOLDER_BYTES - 1 - TOKEN_HEX_DIGITS;
/// How long taking an adopted lock is expected to take at most, in milliseconds: its records live for so much longer than was
/// asked, and longer where it took longer.
pub const ADOPTED_TAKING_MS: u64 = 50;
/// How often they are extended for that. Each time they get more than twice the spare time.
pub const ADOPTED_EXTENSIONS: usize = 4;
/// The minimum time for which lock code is retried while other clients change its key.
pub const ADOPTED_RETRY_TIME: Duration = Duration::from_secs(2);
/// The longest delay before the first retry.
pub const ADOPTED_PAUSE: Duration = Duration::from_millis(4);
/// The longest script, in bytes, that is looked at to see whether it is a lock's, where its key is not adopted.
pub const LOCK_SCRIPT_BYTES: usize = 2_048;
/// The longest script that is run on an adopted lock, and whose text is kept, in bytes.
pub const SCRIPT_BYTES: usize = 16 * 1024;
/// How deep the blocks, expressions, calls and replies of such a script may lie in each other.
pub const SCRIPT_DEPTH: usize = 64;
/// How many steps it may take; those of lock libraries take about a hundred.
pub const SCRIPT_STEPS: usize = 10_000;
/// So many bytes of a text that it handles are one more step.
pub const SCRIPT_STEP_BYTES: usize = 64;
/// How many scripts that were loaded are kept for EVALSHA, and how many that EVAL has brought by.
pub const SCRIPTS_KEPT: usize = 1_024;
/// Most commands on adopted locks in one transaction.
pub const ADOPTED_QUEUED: usize = 128;
/// Most bytes of their words and scripts.
pub const ADOPTED_QUEUED_BYTES: usize = 256 * 1024;
/// How many commands or scripts are logged that are refused on adopted locks for one reason.
pub const ADOPTED_WAYS_LOGGED: usize = 256;
/// Most keys and patterns of adopted locks.
pub const ADOPTED_PATTERNS: usize = 256;

/// Most locks that one RMLOCK, RMUNLOCK or RMEXTEND is about.
pub const KEYS_AT_ONCE: usize = 64;
/// The smallest ttl of a lock that is bound to its connection, in milliseconds: it must be renewed in time.
pub const SESSION_TTL_MS: u64 = 100;

/// A lock for less is seldom meant, in milliseconds: the log says so once.
pub const UNUSUAL_TTL_MS: u64 = 100;

/// A session's lock is renewed so many times in its ttl.
pub const RENEWAL_FRACTION: u32 = 3;
/// A renewal that did not settle is tried again after this fraction of the ttl at the longest.
pub const RENEWAL_RETRY_FRACTION: u32 = 24;
/// How many times that bound doubles: to the time between two renewals.
pub const RENEWAL_RETRY_DOUBLINGS: u8 = 3;
/// Renewals that are due within this time are sent together.
pub const RENEWAL_SLACK: Duration = Duration::from_millis(5);
/// Most renewals that are under way at a time: the clients' own commands must not wait behind all the locks of a proxy.
/// Each takes some kilobytes for as long, mostly in the queues of the links.
pub const RENEWALS_AT_ONCE: usize = 256;
/// How often a new fencing number is drawn, each time a larger step ahead, before the attempt is given up.
pub const FENCE_STEPS: u32 = 6;

/// Most primaries in a set.
pub const PRIMARIES: usize = 9;
/// Most permits of one lock.
pub const PERMITS: u16 = 1_024;
/// The upper end of the first pause of an owner's try for one, while another try of the same owner is under way.
pub const OWNERS_TURN_PAUSE: Duration = Duration::from_millis(2);
/// The pause behind each part of a search through all permits of a lock: another client's lock meets one part at most, and who asks
/// without pause leaves the primaries and the proxy to others for most of the time.
pub const PERMIT_SEARCH_REST: Duration = Duration::from_millis(2);
/// How many of them a primary is asked about in one command: it takes some fifty microseconds for that, and does nothing else
/// meanwhile.
pub const PERMITS_ASKED_AT_ONCE: u16 = 256;
/// How many holders of a shared lock a primary names: those that hold it longest. The others are counted.
pub const READERS_NAMED: usize = 500;
/// The part of the drift allowance that does not depend on the ttl, in milliseconds.
pub const DRIFT_MARGIN_MS: u64 = 2;
/// A primary is waited for at most this fraction of the ttl, whatever `node_timeout_ms` says.
pub const NODE_TIMEOUT_TTL_FRACTION: u64 = 10;
/// A vote that is read later than this after its round began does not count. A refill rests on it, also another proxy's, so it
/// can never be raised.
pub const ROUND_LONGEST: Duration = Duration::from_secs(5);

/// How long a refill waits from the first sight of a loss: the longest round, by any proxy's clock.
pub const REFILL_WAIT: Duration = Duration::from_secs(6);
/// The largest drift with which that is long enough.
pub const REFILL_DRIFT_PER_SECOND: Duration = Duration::from_millis(50);
/// Names that a refill reads in one request, during which the server does nothing else.
pub const REFILL_AT_ONCE: usize = 100;
/// Names that it scans, or of which it reads the string alone, in about the same time.
pub const REFILL_SCANS_AT_ONCE: usize = REFILL_AT_ONCE * 2;
/// Records that it writes in about the same time.
pub const REFILL_WRITES_AT_ONCE: usize = REFILL_AT_ONCE / 2;
/// What its timetable allows for each request. Eleven copy two hundred locks, so 100,000 are allowed 3.5 s.
pub const REFILL_TURN: Duration = Duration::from_micros(630);
/// The longest delay that it tries to make up for. Whatever has held it up has held up the locks as well, and they go first.
pub const REFILL_TURNS_BEHIND: Duration = REFILL_TURN.saturating_mul(8);
/// The pause behind each such command while it only counts, and has time.
pub const REFILL_COUNT_REST: Duration = Duration::from_millis(1);
/// How often it is looked whether a primary is to be refilled, how often a refill says how far it is, and when it looks at a copy
/// again.
pub const REFILL_LOOK: Duration = Duration::from_millis(200);
/// For how long other proxies leave a refill to one that says nothing any more, in milliseconds.
pub const REFILL_CLAIM_MS: u64 = 10_000;
/// How long other proxies honour a report that a primary is also an upstream, in milliseconds. Every retry renews it.
pub const REFILL_VETO_MS: u64 = 20_000;
/// How long the result of comparing the upstream with the primaries is reused, unless one of those restarts.
pub const REFILL_UPSTREAM_CACHE: Duration = Duration::from_secs(10);
/// First pause before sources that disagree are asked again; it doubles.
pub const REFILL_RETRY_FIRST: Duration = Duration::from_millis(10);
/// The longest such pause.
pub const REFILL_RETRY_LONGEST: Duration = Duration::from_secs(1);
/// Most names on which they may disagree.
pub const REFILL_DISPUTES: usize = 10_000;
/// Most holders of one shared lock that are copied; a lock with more is waited for.
pub const REFILL_READERS: usize = 10_000;
/// The longest reply that a refill reads: so many locks with so many holders each, in bytes.
pub const REFILL_REPLY_BYTES: usize = REFILL_AT_ONCE * REFILL_READERS * 2 * TOKEN_BYTES;
/// Most names of which a refill remembers that it has copied them. They take 9 MB.
pub const REFILL_NAMES_MOST: usize = 450_000;
/// For so many it has room, however few locks it has counted.
pub const REFILL_NAMES_LEAST: usize = 100_000;
/// How often it looks again at a copy whose owner has another record by now.
pub const REFILL_SWEEPS: usize = 6;
/// What it is expected to take for a lock, until that is measured.
pub const REFILL_PACE: Duration = Duration::from_micros(20);

/// Longest header line (`*N`, `$N`) and longest inline command, in bytes.
pub const LINE_BYTES: usize = 64 * 1024;
/// Most elements of a request that the protocol itself allows (Redis 7.0 and later).
pub const PROTOCOL_ELEMENTS: i64 = 2_147_483_647;
/// Longest bulk string that the protocol itself allows, in bytes.
pub const PROTOCOL_BULK_BYTES: i64 = 512 * 1024 * 1024;
/// Room made for an announced bulk string before any of it has come, in bytes.
pub const READ_AHEAD_BYTES: usize = 16 * 1024;
/// Largest read buffer that a connection keeps after a request, in bytes.
pub const RETAINED_BUFFER_BYTES: usize = 128 * 1024;

/// Longest reason text of one primary in a NOQUORUM error, in bytes.
pub const REASON_BYTES: usize = 200;
/// Longest NOQUORUM error line, in bytes.
pub const NOQUORUM_LINE_BYTES: usize = 1024;
/// Longest value of a lock key that is read from a primary as a holder; a longer one cannot be a token and its holder is unknown.
pub const HOLDER_BYTES: usize = 4096;
/// Longest reply of a primary that is kept in memory (INFO is the largest); what is longer is skipped.
pub const PRIMARY_REPLY_BYTES: usize = 256 * 1024;

/// How many bytes one batch to a primary takes before it is written.
pub const BATCH_BYTES: usize = 256 * 1024;

/// How many operations one call of a script carries out at most.
pub const GROUP_OPERATIONS: usize = 48;
/// How long every operation goes alone to a primary that has refused such a call.
pub const GROUPS_REST: Duration = Duration::from_secs(10);

/// How many pending releases go to a primary at once.
pub const PENDING_AT_ONCE: usize = 256;

/// How much of what a lost connection to a primary left behind is seen to before everybody else has a turn.
pub const LEFT_AT_ONCE: usize = 64;

/// How long a command asks again while the members of the set are changing, on a machine that is busy as well. Without patience
/// its answer would be an error.
pub const MEMBERS_SETTLE: Duration = Duration::from_secs(2);
/// First wait of a queue's head before it tries again for a lock that is held, whatever it hears; doubled after each try,
/// jittered.
pub const QUEUE_RETRY_FIRST: Duration = Duration::from_millis(100);
/// Longest wait between two tries of a queue's head.
pub const QUEUE_RETRY_LONGEST: Duration = Duration::from_secs(1);
/// For how long it is remembered that another proxy waits for a lock: it says so again with each of its tries.
pub const OTHERS_REMEMBERED_FOR: Duration = Duration::from_secs(5);
/// How long the position in the queue of a client that is away is kept: client libraries give up a read and ask again.
pub const PLACE_KEPT_FOR: Duration = Duration::from_secs(10);
/// How long a queue that is woken again and again need not say again that it is there.
pub const QUEUE_ANNOUNCED_FOR: Duration = Duration::from_secs(1);

/// How long a list of locks waits for the primaries to have room for its next look.
pub const GATE_LIST_PATIENCE: Duration = Duration::from_secs(5);
/// Commands on so many keys may wait for the primaries to have room, however few enter. They are refused when their time is over.
pub const GATE_PLACES_LEAST: usize = 64;
/// How long somebody must have waited there before it is believed how many enter in a time.
pub const GATE_PACE_KNOWN: Duration = Duration::from_millis(100);
/// How long that is remembered.
pub const GATE_PACE_MEMORY: Duration = Duration::from_secs(1);
/// A pause of the primaries is not held against them for longer than that.
pub const GATE_STANDSTILL: Duration = Duration::from_millis(100);
/// Locks of which it is remembered that another proxy waits for them.
pub const OTHERS_REMEMBERED: usize = 65_536;
/// Proxies of which it is remembered that the holders of one shared lock keep somebody out there.
pub const KEPT_OUT_AT: usize = 64;
/// How often a lock goes to waiters of ours in a row before a queue of another proxy gets a chance at it.
pub const WINS_IN_A_ROW: u32 = 16;

/// First wait before a lost link is opened again; doubled after each failure, jittered.
pub const RECONNECT_FIRST: Duration = Duration::from_millis(50);
/// Longest wait between two tries to open a link.
pub const RECONNECT_LONGEST: Duration = Duration::from_secs(2);
/// How long a closing connection is still read from, so that the peer gets our last bytes rather than a reset.
pub const LINGERING_CLOSE: Duration = Duration::from_secs(1);
/// A signal that is repeated counts once within this time.
pub const SIGNAL_ECHO: Duration = Duration::from_millis(250);
/// While the proxy drains, a client that says nothing is closed after this fraction of `shutdown_grace_ms`.
pub const DRAIN_QUIET_FRACTION: u32 = 4;
/// What of `shutdown_grace_ms` is kept, if that much is not more than the fraction above, for closing those who are still
/// there: one lingering close towards the client and one towards the upstream.
pub const DRAIN_CLOSING: Duration = LINGERING_CLOSE.saturating_mul(2);
/// How often an upstream hears of a client that holds or waits for locks, and says nothing else, so that its idle time-out
/// does not end the connection: those are counted in seconds.
pub const UPSTREAM_KEEPALIVE: Duration = Duration::from_secs(1);
/// Most questions and messages of the proxy's own that one connection to the upstream has not answered; then no further
/// message is published for its client.
pub const UNPUBLISHED: usize = 128;
/// Most connections to the upstream that clients share who have said the same of themselves.
pub const SHARED_CONNECTIONS: usize = 4;
/// So many clients a connection has before another is opened.
pub const SHARED_CLIENTS: usize = 32;
/// What is longer than that, a request or a reply, would keep the others waiting: its client gets a connection of its own.
pub const SHARED_LARGE_BYTES: usize = 64 * 1024;
/// So much may wait to be sent over a shared connection; then clients wait with it.
pub const SHARED_QUEUE_BYTES: usize = 1024 * 1024;
/// So much may wait for a client to read; then the others leave its connection, and the server waits as well.
pub const SHARED_INBOX_BYTES: usize = 1024 * 1024;
/// So much is read from a shared connection before other tasks have their turn: a millisecond or two of copying. With less, those
/// behind a large reply wait for hundreds of turns of all clients.
pub const SHARED_TURN_BYTES: usize = 2 * 1024 * 1024;
/// An answer over a shared connection is overdue after once to twice as long a silence, and the time that opening it took.
pub const SHARED_PATIENCE: Duration = Duration::from_millis(100);
/// A shared connection is renewed after once to twice as long.
pub const SHARED_LIFETIME: Duration = Duration::from_secs(180);
/// Connections that are kept for the clients of one password, in case that is changed.
pub const RESERVE_OF_LOGIN: usize = 8;
/// The most for all passwords together.
pub const RESERVE_CONNECTIONS: usize = 64;
/// The longest request by which a client says who it is that is waited for whole: what servers take before AUTH.
pub const GREETING_BYTES: usize = 16_384;
/// Levels of arrays within arrays in a reply over a shared connection, which is lost with one that cannot be followed. Scripts
/// reach some 8,000.
pub const SHARED_NESTING: usize = 16_384;
/// How long a shared connection is kept that nobody uses.
pub const SHARED_REST: Duration = Duration::from_secs(5);
/// So many clients have a connection of their own at a time because they say who they are.
pub const GREETING_TURNS: usize = 16;
/// How long such a client keeps it for what it may have to add.
pub const GREETING_REST: Duration = Duration::from_millis(20);
/// So many that have last named their connection, or asked for its number, keep it as long as if they needed it.
pub const NAMED_CONNECTIONS: u64 = 8;
/// How long a client keeps its own connection after the last command that needed it.
pub const OWN_CONNECTION_REST: Duration = Duration::from_secs(5);
/// How long later requests wait for a client that moves to a connection of its own: several round trips within a data centre.
pub const MOVE_PATIENCE: Duration = Duration::from_millis(10);
/// In the long run moves are waited for during one part of the time in so many, which stays below the 99th percentile.
pub const MOVE_WAITS_ONE_IN: u32 = 200;
/// So much of that can be saved up.
pub const MOVE_WAITS_AT_ONCE: Duration = Duration::from_millis(200);
/// So many commands of the proxy's own a client's `MONITOR` may be behind; it sees those before them.
pub const MONITOR_NOTES: usize = 4_096;
/// How long after an upstream was asked to end a command that blocks it is asked again.
pub const UNBLOCK_AGAIN: Duration = Duration::from_millis(100);
/// While the upstream is away, how long it is left alone between two looks for it.
pub const UPSTREAM_LOOK: Duration = Duration::from_secs(1);
/// How long after a look at the upstream another is not worth it.
pub const UPSTREAM_REST: Duration = Duration::from_millis(500);
/// How often one that is there is asked whether it has become a replica, when nothing else shows it.
pub const UPSTREAM_ROLE_LOOK: Duration = Duration::from_secs(10);
/// How long accepting rests after the system had no descriptor left.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Most locks that one RLOCKS lists.
pub const LISTED_LOCKS: usize = 10_000;
/// How many it lists when nobody says.
pub const LISTED_LOCKS_DEFAULT: usize = 1_000;
/// About how many bytes its reply may have: there are fewer locks in it if their names are long.
pub const LISTED_LOCKS_BYTES: usize = 4 * 1024 * 1024;
/// How many keys a primary looks at before it serves others.
pub const SCANNED_KEYS: usize = 500;
/// How many of the locks that were found are asked for at a time.
pub const INSPECTED_AT_ONCE: usize = 64;

/// Locks of connections that the operators' page shows.
pub const SHOWN_LOCKS: usize = 500;
/// Wait queues that it shows.
pub const SHOWN_QUEUES: usize = 50;
/// Wait queues that are looked at for the longest.
pub const QUEUES_LOOKED_AT: usize = 10_000;
/// Connections to `admin.listen` at a time.
pub const ADMIN_CONNECTIONS: usize = 16;
/// How long one of them may live: then it is ended, and the next may come.
pub const ADMIN_CONNECTION_TIME: Duration = Duration::from_secs(60);
/// How long it may take to say what it wants.
pub const ADMIN_HEADER_TIME: Duration = Duration::from_secs(5);

/// How long a listening socket that is to close waits for connections whose handshake had begun: about a round trip.
pub const HANDSHAKE: Duration = Duration::from_millis(100);
/// How long a client may take to begin TLS.
pub const TLS_HANDSHAKE: Duration = Duration::from_secs(10);
/// How often it is looked whether certificates have been renewed.
pub const TLS_FILES_LOOK: Duration = Duration::from_secs(1);
/// How long an address that is taken is tried again: the proxy before may be about to leave it.
pub const BIND_PATIENCE: Duration = Duration::from_secs(1);
/// How long after each other.
pub const BIND_RETRY: Duration = Duration::from_millis(20);
/// Connections that the system keeps waiting for us to accept them.
pub const ACCEPT_BACKLOG: i32 = 1_024;
/// About how much of a client's replies is encoded for one write.
pub const OUTPUT_CHUNK_BYTES: usize = 64 * 1024;
/// Entries in the queue of replies that one client expects of the upstream; then nothing further is sent. Replies of which
/// nothing need be known share one entry.
pub const EXPECTED_RUNS: usize = 65_536;
/// Longest answer of the upstream that the proxy adds its own part to (COMMAND DOCS is the largest), in bytes.
pub const MERGED_REPLY_BYTES: usize = 8 * 1024 * 1024;
/// What a connection that waits has read and not used moves to a buffer of its own when it is not longer than that.
pub const LEFTOVER_BYTES: usize = 1024;
/// Read buffers that a worker thread keeps for the next connection.
pub const SPARE_BUFFERS: usize = 8;
/// Requests of one client that are taken on before others get their turn.
pub const REQUESTS_PER_TURN: usize = 256;
/// Clients for which there was no room whose connections are closed with patience at a time; others are closed at once.
pub const REJECTED_AT_ONCE: usize = 32;
/// Descriptors for neither clients nor primaries: listeners, those turned away, standard streams, the runtime's own.
pub const RESERVED_DESCRIPTORS: u64 = 96;

/// How far a primary's clock may jump forward, beyond drift and the doubt of a round trip, before it counts as a step.
pub const CLOCK_STEP: Duration = Duration::from_millis(50);
/// How long after a primary was found without a marker it is looked at again: another proxy may be writing one.
pub const SECOND_LOOK: Duration = Duration::from_secs(1);
/// How long after a marker could not be written it is tried again.
pub const MARKING_REST: Duration = Duration::from_secs(1);

/// Longest `key_prefix`, in bytes.
pub const KEY_PREFIX_BYTES: usize = 256;
/// Longest `set_name`, in bytes.
pub const SET_NAME_BYTES: usize = 64;
/// Longest name of a member of the set. An address is no longer.
pub const MEMBER_NAME_BYTES: usize = 300;
/// `set_name` when nobody says otherwise.
pub const SET_NAME_DEFAULT: &str = "main";
/// Most servers of which one may be the upstream, and most sentinels.
pub const UPSTREAM_SERVERS: usize = 16;
/// Most addresses to listen on.
pub const LISTENERS: usize = 16;
/// Where the proxy listens when nobody says otherwise: this machine only, since there is no password either.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:6379";
/// What is logged when nobody says otherwise.
pub const LOG_LEVEL_DEFAULT: &str = "info";
/// Largest configuration or password file that is read, in bytes.
pub const CONFIG_FILE_BYTES: usize = 1024 * 1024;
/// Log lines that wait for a slow stderr, in bytes; what comes on top is dropped and counted.
pub const LOG_BUFFER_BYTES: usize = 1024 * 1024;
/// Most of a client's key or owner that a log line shows, in bytes.
pub const LOGGED_TEXT_BYTES: usize = 200;
/// How long the end of the process waits for a slow stderr to take the last log lines.
pub const LOG_FLUSH: Duration = Duration::from_secs(1);
/// How long one address of a name is given before the next is tried as well (RFC 8305).
pub const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// How long `redlock-proxy ping` waits for its answer.
pub const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// The ttl of `redlock-proxy run` when nobody says otherwise.
pub const RUN_TTL_DEFAULT: Duration = Duration::from_secs(30);
/// Its shortest: a lock that is renewed by a process which may have to wait for a processor.
pub const RUN_SHORTEST_TTL: Duration = Duration::from_secs(1);
/// What its command gets between SIGTERM and SIGKILL when nobody says otherwise.
pub const RUN_GRACE_DEFAULT: Duration = Duration::from_secs(10);
/// Between the SIGKILL and the end of the lock's validity: what a busy machine takes to end a program.
pub const RUN_MARGIN: Duration = Duration::from_millis(200);
/// How long it waits for a word of its keeper before it takes the lock for expired: less than the margin.
pub const RUN_CATCH_UP: Duration = Duration::from_millis(20);
/// How often it looks at the clock: one that went on while the machine slept.
pub const RUN_LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long it tries to connect to one proxy before it asks the next.
pub const RUN_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The upper end of its first pause behind a failure; doubled after each.
pub const RUN_RETRY_FIRST: Duration = Duration::from_millis(50);
/// How soon it kills again what may have been started since; doubled each time.
pub const RUN_KILL_AGAIN: Duration = Duration::from_millis(5);
/// How long what the command has left behind may go on before `run` says whom it keeps the lock for.
pub const RUN_LEFT_PATIENCE: Duration = Duration::from_secs(5);
/// What it has to say to the process that keeps its lock: a word for each signal.
pub const RUN_ORDERS: usize = 8;
/// How long it waits for its lock to be released before it ends all the same.
pub const RUN_RELEASE_PATIENCE: Duration = Duration::from_secs(2);

// Ranges of what configuration may set; the defaults stand beside them. Milliseconds, bytes or counts, as the key says.

pub const MAX_TTL_MS: RangeInclusive<u64> = 1_000..=86_400_000;
/// The longest that any record lives: that of an adopted lock of the longest ttl, with the time that taking it may take, where
/// half of it all is allowed for drift.
pub const RECORD_MS: u64 = 2 * (*MAX_TTL_MS.end() + *NODE_TIMEOUT_MS.end() + DRIFT_MARGIN_MS);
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
pub const NODE_TIMEOUT_MS: RangeInclusive<u64> = 1..=60_000;
/// Grants do not wait for a silent minority: this delays only what would be an error, and a busy machine is silent for
/// some hundred milliseconds now and then.
pub const NODE_TIMEOUT_MS_DEFAULT: u64 = 500;
/// Also greater than `node_timeout_ms`.
pub const SILENCE_TIMEOUT_MS: RangeInclusive<u64> = 2..=600_000;
pub const SILENCE_TIMEOUT_MS_DEFAULT: u64 = 1_000;
pub const CONNECT_TIMEOUT_MS: RangeInclusive<u64> = 1..=60_000;
pub const CONNECT_TIMEOUT_MS_DEFAULT: u64 = 1_000;
pub const UPSTREAM_CONNECT_TIMEOUT_MS: RangeInclusive<u64> = 1..=600_000;
pub const UPSTREAM_CONNECT_TIMEOUT_MS_DEFAULT: u64 = 10_000;
/// No proxy can be configured to remember a quorum for longer than one with the default waits.
pub const MEMBERS_MEMORY_MS: RangeInclusive<u64> = 1_000..=MEMBERS_MEMORY_MS_DEFAULT;
pub const MEMBERS_MEMORY_MS_DEFAULT: u64 = 600_000;
pub const PROBE_INTERVAL_MS: RangeInclusive<u64> = 100..=60_000;
pub const PROBE_INTERVAL_MS_DEFAULT: u64 = 1_000;
pub const LINKS_PER_PRIMARY: RangeInclusive<u64> = 0..=16;
pub const LINKS_PER_PRIMARY_DEFAULT: u64 = 0;
/// Links to a server that runs commands on several threads, unless configured.
pub const LINKS_TO_THREADS: usize = 4;
pub const SHUTDOWN_GRACE_MS: RangeInclusive<u64> = 0..=600_000;
pub const SHUTDOWN_GRACE_MS_DEFAULT: u64 = 10_000;
pub const WORKER_THREADS: RangeInclusive<u64> = 0..=256;
pub const WORKER_THREADS_DEFAULT: u64 = 0;
/// Linux takes no more than this, here and for the interval.
pub const KEEPALIVE_IDLE_MS: RangeInclusive<u64> = 1_000..=32_767_000;
pub const KEEPALIVE_IDLE_MS_DEFAULT: u64 = 10_000;
pub const KEEPALIVE_INTERVAL_MS: RangeInclusive<u64> = 1_000..=32_767_000;
pub const KEEPALIVE_INTERVAL_MS_DEFAULT: u64 = 5_000;
pub const KEEPALIVE_PROBES: RangeInclusive<u64> = 1..=20;
pub const KEEPALIVE_PROBES_DEFAULT: u64 = 3;
/// 0 leaves the system's own; else at least a second.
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
/// Also at least `limits.buffer_bytes`.
pub const OUTPUT_BUFFER_BYTES: RangeInclusive<u64> = 4_096..=1_073_741_824;
pub const OUTPUT_BUFFER_BYTES_DEFAULT: u64 = 8_388_608;
pub const UNREAD_BYTES: RangeInclusive<u64> = 4_194_304..=4_000_000_000;
pub const UNREAD_BYTES_DEFAULT: u64 = 536_870_912;
pub const UNREAD_BYTES_PER_CONNECTION_DEFAULT: u64 = 268_435_456;
/// 0 is off; else at least the smallest ttl of a session.
pub const SESSION_MAX_LIFETIME_MS: RangeInclusive<u64> = 100..=31_536_000_000;
pub const SESSION_MAX_LIFETIME_MS_DEFAULT: u64 = 0;
/// 0 is off; else at least a second.
pub const SESSION_CLIENT_SILENCE_MS: RangeInclusive<u64> = 1_000..=86_400_000;
pub const SESSION_CLIENT_SILENCE_MS_DEFAULT: u64 = 0;
/// Also at least `max_ttl_ms`.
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
/// 0 is off; else at least a second.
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
    // A token with the longest owner name in front (and its colon) is still one a client may hand back, and one that
    // is read as a holder.
    assert!(OWNER_BYTES + 1 + TOKEN_HEX_DIGITS + ".shared".len() <= TOKEN_BYTES);
    assert!(TOKEN_BYTES <= HOLDER_BYTES);
    // Each operation of a group may be told a holder.
    assert!(GROUP_OPERATIONS * (HOLDER_BYTES + 64) <= PRIMARY_REPLY_BYTES);
    // So many tokens, each with what stands around it and its time, are a reply that is kept.
    assert!(READERS_NAMED * (TOKEN_BYTES + 64) <= PRIMARY_REPLY_BYTES);
    // The last of the doubled bounds is the time between two renewals.
    assert!(RENEWAL_RETRY_FRACTION == RENEWAL_FRACTION << RENEWAL_RETRY_DOUBLINGS);
    // The shortest of sessions has several tries within its validity.
    assert!(SESSION_TTL_MS / RENEWAL_RETRY_FRACTION as u64 > 1);
    // A node set is a 16-bit mask.
    assert!(PRIMARIES <= 16);
    // A waiter at another proxy is not forgotten between two of its announcements.
    assert!(QUEUE_RETRY_LONGEST.as_millis() * 3 < OTHERS_REMEMBERED_FOR.as_millis());
    assert!(QUEUE_ANNOUNCED_FOR.as_millis() * 3 < OTHERS_REMEMBERED_FOR.as_millis());
    // The longest waits of configuration, added up, stay far from the end of a 64-bit count of microseconds.
    assert!(RECORD_MS < u64::MAX / 1_000_000);
    assert!(RESERVED_DESCRIPTORS >= (LISTENERS + REJECTED_AT_ONCE + 32) as u64);
    // By default the upstream decides how long a relayed argument may be: what the protocol allows passes.
    assert!(RELAYED_BULK_BYTES_DEFAULT == PROTOCOL_BULK_BYTES.unsigned_abs());
    // The round's clock is slow, and the refill's fast.
    let drift = REFILL_DRIFT_PER_SECOND.as_millis();
    assert!(REFILL_WAIT.as_millis() * (1_000 - drift) > ROUND_LONGEST.as_millis() * (1_000 + drift));
    assert!(SILENCE_TIMEOUT_MS_DEFAULT > NODE_TIMEOUT_MS_DEFAULT);
    assert!(OUTPUT_BUFFER_BYTES_DEFAULT >= BUFFER_BYTES_DEFAULT);
};
