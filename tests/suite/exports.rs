//! The paths that 0.5.0 exports, except three seams of its simulation. This file compiles as long as all of them exist.

#![expect(unused_imports, reason = "the imports are the test")]

use redlock_proxy::admin::{self as _, serve as _};
use redlock_proxy::backoff::{self as _, Backoff as _};
use redlock_proxy::cli::args::{
    self as _, Arguments as _, BreakArgs as _, Command as _, DevArgs as _, ExecArgs as _, ExtendArgs as _,
    LockArgs as _, LocksArgs as _, PingArgs as _, PrimariesAction as _, PrimariesArgs as _, ProxiesArgs as _,
    RunArgs as _, SettingsArgs as _, UnlockArgs as _,
};
use redlock_proxy::cli::dev::{self as _};
use redlock_proxy::cli::{self as _, Exit as _, log as _, parse as _, run as _};
use redlock_proxy::clients::{
    self as _, Client as _, ClientDetails as _, Clients as _, Registration as _, protocol_number as _,
};
use redlock_proxy::clock::{self as _, Clock as _, instant as _, read_once as _, system_nanos as _};
use redlock_proxy::command::adopt::{
    self as _, Adopt as _, Adopted as _, Consulted as _, DeferredWrite as _, Evaluated as _, ExecElement as _,
    Form as _, FormError as _, HeldKey as _, Idiom as _, KeyChange as _, LockCode as _, LockWatch as _,
    Registration as _, RelayedLock as _, ScriptDigest as _, ScriptTexts as _, Touch as _, shown as _, touches as _,
};
use redlock_proxy::command::glob::{self as _, matches as _, matches_key as _};
use redlock_proxy::command::table::{
    self as _, Action as _, Argument as _, ArgumentKind as _, COMMANDS as _, Entry as _, Keys as _, LocalCommand as _,
    LockVerb as _, all as _, find as _, find_by_name as _, is_lock_command as _,
};
use redlock_proxy::command::{
    self as _, ApplyPrimaries as _, Binding as _, Class as _, CommandError as _, CommandLimits as _, Durability as _,
    Effect as _, FoundLock as _, HeldLock as _, LeftState as _, LockCommand as _, MembersChange as _, Options as _,
    Rbreak as _, Relayed as _, Resources as _, Rextend as _, Rinspect as _, Rlock as _, Rlocks as _, Rmextend as _,
    Rmlock as _, Rmunlock as _, Runlock as _, Topic as _, fingerprint as _, integer as _,
};
use redlock_proxy::config::{
    self as _, Address as _, AddressError as _, Changes as _, Cluster as _, Config as _, DEFAULT_USER as _,
    Effective as _, Endpoint as _, Finding as _, Flag as _, KEYS as _, Key as _, Kind as _, Limits as _, Listen as _,
    Location as _, Log as _, LogFormat as _, NewSet as _, PasswordFile as _, PrimaryAddress as _, Problems as _,
    Quarantine as _, Refill as _, Secret as _, SentinelService as _, SessionConfig as _, Sources as _, Tcp as _,
    URL_VARIABLE as _, Upstream as _, UpstreamDown as _, UpstreamSharing as _, User as _, Users as _,
    VARIABLE_PREFIX as _, Warning as _,
};
use redlock_proxy::coordinator::{
    self as _, AcquireRequest as _, Acquired as _, AdoptedLock as _, BoundLockView as _, ClientPresence as _,
    Coordinator as _, Extended as _, ExtendedSeveral as _, Extension as _, Grant as _, HeldBy as _, HeldNow as _,
    Inspection as _, LockHolder as _, LockSession as _, LockSlot as _, LockStats as _, Loss as _, NoQuorum as _,
    PatternStats as _, QueueLimits as _, QueueSummary as _, Released as _, ReleasedSeveral as _, ReserveError as _,
    Rules as _, SeenHolder as _, Served as _, SessionRules as _, Unserved as _, ValidityWindow as _, Within as _,
};
use redlock_proxy::counters::{self as _, Counter as _, Counters as _, ErrorKind as _, Metric as _, MetricKind as _};
use redlock_proxy::drain::{self as _, Drain as _};
use redlock_proxy::entropy::{self as _, Entropy as _, SystemEntropy as _, token_checksum as _};
use redlock_proxy::files::{self as _, Reloadable as _, Watched as _, When as _, reload_loop as _};
use redlock_proxy::latency::{
    self as _, Buckets as _, Coarse as _, Histogram as _, Latency as _, Percentiles as _, Scale as _,
};
use redlock_proxy::limits::{
    self as _, ACCEPT_BACKLOG as _, ACCEPT_BACKOFF as _, ADMIN_CONNECTION_TIME as _, ADMIN_CONNECTIONS as _,
    ADMIN_HEADER_TIME as _, ADMISSION_LIST_TIMEOUT as _, ADMISSION_MAX_GAP as _, ADMISSION_QUEUE_MIN as _,
    ADMISSION_RATE_WARMUP as _, ADMISSION_RATE_WINDOW as _, ADOPTED_ACQUIRE_MS as _, ADOPTED_BACKOFF as _,
    ADOPTED_EXTENSIONS as _, ADOPTED_PATTERNS as _, ADOPTED_QUEUED as _, ADOPTED_QUEUED_BYTES as _,
    ADOPTED_RETRY_TIME as _, ADOPTED_VALUE_BYTES as _, ADOPTED_WARNINGS as _, ANNOUNCE_DELAY_MAX as _, ATTEMPTS as _,
    ATTEMPTS_DEFAULT as _, BATCH_BYTES as _, BATCHES_PER_YIELD as _, BIND_RETRY as _, BIND_TIMEOUT as _,
    BUFFER_BYTES as _, BUFFER_BYTES_DEFAULT as _, CHECKPOINT_INTERVAL as _, CLOCK_DRIFT_PPM as _,
    CLOCK_DRIFT_PPM_DEFAULT as _, CLOCK_STEP as _, CLUSTER_MEMBERS as _, CLUSTER_MEMBERS_DEFAULT as _,
    CLUSTER_REFRESH_GAP as _, CLUSTER_REFRESH_INTERVAL as _, CLUSTER_REPLY_BYTES as _, CLUSTER_SEEDS as _,
    CONCURRENT_HANDSHAKES as _, CONCURRENT_INSPECTIONS as _, CONFIG_FILE_BYTES as _, CONNECT_TIMEOUT_MS as _,
    CONNECT_TIMEOUT_MS_DEFAULT as _, CONNECTION_ATTEMPT_DELAY as _, CONNECTIONS as _, CONNECTIONS_DEFAULT as _,
    CONSECUTIVE_GRANTS as _, DEDICATED_IDLE_TIMEOUT as _, DEFERRED_WRITES as _, DRAIN_CLOSING as _,
    DRAIN_FIRST_COMMAND as _, DRAIN_IDLE_FRACTION as _, DRAIN_QUIET as _, DRIFT_MARGIN_MS as _,
    ENTROPY_POOL_BYTES as _, ENTROPY_POOL_NANOS as _, EVENT_MERGE_WINDOW as _, EXPECTED_RUNS as _,
    FAILBACK_DOUBLINGS as _, FAILBACK_PAUSE as _, FENCE_RETENTION_MS as _, FENCE_RETENTION_MS_DEFAULT as _,
    FENCE_RETRIES as _, FILES_POLL_INTERVAL as _, GRACE_COUNT_INTERVAL as _, GROUP_OPERATIONS as _,
    GROUPS_COOLDOWN as _, HANDSHAKE as _, HANDSHAKE_BYTES as _, HANDSHAKE_IDLE_TIMEOUT as _,
    HANDSHAKE_ROUND_TRIPS as _, HASH_SLOTS as _, HISTORY_EVENTS as _, HISTORY_INTERVAL as _, HISTORY_SAMPLES as _,
    HOLDER_BYTES as _, IDLE_TIMEOUT_MS as _, IDLE_TIMEOUT_MS_DEFAULT as _, KEEPALIVE_IDLE_MS as _,
    KEEPALIVE_IDLE_MS_DEFAULT as _, KEEPALIVE_INTERVAL_MS as _, KEEPALIVE_INTERVAL_MS_DEFAULT as _,
    KEEPALIVE_PROBES as _, KEEPALIVE_PROBES_DEFAULT as _, KEY_BYTES as _, KEY_BYTES_DEFAULT as _,
    KEY_PREFIX_BYTES as _, KEYS_PER_COMMAND as _, LEFTOVER_BYTES as _, LINE_BYTES as _, LINGERING_CLOSE as _,
    LINGERING_REJECTIONS as _, LINKS_PER_PRIMARY as _, LINKS_PER_PRIMARY_DEFAULT as _, LISTED_LOCKS as _,
    LISTED_LOCKS_BYTES as _, LISTED_LOCKS_DEFAULT as _, LISTEN_DEFAULT as _, LISTENERS as _, LOBBY_BATCH as _,
    LOBBY_THRESHOLD as _, LOCK_PATTERN_BYTES as _, LOCK_PATTERNS as _, LOCK_SCRIPT_BYTES as _, LOG_BUFFER_BYTES as _,
    LOG_FLUSH as _, LOG_LEVEL_DEFAULT as _, LOGGED_TEXT_BYTES as _, LOSS_LOG_INTERVAL as _, LOSS_LOG_LINES as _,
    MARKING_RETRY_DELAY as _, MAX_TTL_MS as _, MAX_TTL_MS_DEFAULT as _, MAX_WAIT_MS as _, MAX_WAIT_MS_DEFAULT as _,
    MEMBER_NAME_BYTES as _, MEMBERS_MEMORY_MS as _, MEMBERS_MEMORY_MS_DEFAULT as _, MEMBERS_SETTLE as _,
    MERGED_REPLY_BYTES as _, MONITOR_NOTES as _, MOVE_TIMEOUT as _, MOVE_WAIT_BURST as _, MOVE_WAIT_FRACTION as _,
    MULTITHREADED_SERVER_LINKS as _, NAMED_CONNECTIONS as _, NODE_TIMEOUT_MS as _, NODE_TIMEOUT_MS_DEFAULT as _,
    NODE_TIMEOUT_TTL_FRACTION as _, NOQUORUM_LINE_BYTES as _, OBSTACLE_LOG_INTERVAL as _, OPERATIONS_PER_PRIMARY as _,
    OPERATIONS_PER_PRIMARY_DEFAULT as _, OPERATIONS_PER_YIELD as _, OUTPUT_BUFFER_BYTES as _,
    OUTPUT_BUFFER_BYTES_DEFAULT as _, OUTPUT_CHUNK_BYTES as _, OWNER_BYTES as _, OWNER_TURN_BACKOFF as _,
    PENDING_RELEASE_BATCH as _, PERMIT_HINTS as _, PERMIT_SCAN_PAUSE as _, PERMITS as _, PERMITS_PER_READ as _,
    PING_TIMEOUT as _, PIPELINE_DEPTH as _, PIPELINE_DEPTH_DEFAULT as _, PRIMARIES as _, PRIMARY_REPLY_BYTES as _,
    PROBE_INTERVAL_MS as _, PROBE_INTERVAL_MS_DEFAULT as _, PROTOCOL_BULK_BYTES as _, PROTOCOL_ELEMENTS as _,
    QUEUE_ANNOUNCE_INTERVAL as _, QUEUE_POSITION_TTL as _, QUEUE_RETRY_FIRST as _, QUEUE_RETRY_MAX as _,
    QUEUES_SCANNED as _, READ_AHEAD_BYTES as _, READERS_LISTED as _, REASON_BYTES as _, RECHECK_DELAY as _,
    RECONNECT_FIRST as _, RECONNECT_MAX as _, RECORD_MS as _, REFILL_BLOCKER_DELAY as _, REFILL_CLAIM_MS as _,
    REFILL_CONNECTIONS as _, REFILL_COUNT_PAUSE as _, REFILL_DISPUTED_READERS as _, REFILL_DISPUTES as _,
    REFILL_DRIFT_PER_SECOND as _, REFILL_LEGACY_WAIT as _, REFILL_MAX_LAG as _, REFILL_NAMES_MAX as _,
    REFILL_NAMES_MIN as _, REFILL_PAUSE_LONGEST as _, REFILL_POLL as _, REFILL_READ_BATCH as _, REFILL_READERS as _,
    REFILL_READERS_PER_EDIT as _, REFILL_READERS_PER_READ as _, REFILL_REPLY_BYTES as _, REFILL_REQUEST_INTERVAL as _,
    REFILL_RETRY_FIRST as _, REFILL_RETRY_MAX as _, REFILL_SCAN_BATCH as _, REFILL_SWEEP_DELAY as _,
    REFILL_SWEEPS as _, REFILL_TIME_PER_LOCK as _, REFILL_UPSTREAM_CACHE as _, REFILL_VETO_MS as _,
    REFILL_WAIT_MS as _, REFILL_WAIT_MS_DEFAULT as _, REFILL_WRITE_BATCH as _, REHEARSAL_INTERVAL as _,
    REHEARSAL_PAUSE_FACTOR as _, REHEARSAL_TIMEOUT as _, REJECTION_MAX_DELAY as _, REJECTIONS_PER_YIELD as _,
    RELAYED_BULK_BYTES as _, RELAYED_BULK_BYTES_DEFAULT as _, REMOTE_WAITER_LOCKS as _, REMOTE_WAITER_TTL as _,
    REMOTE_WRITERS as _, RENEWAL_FRACTION as _, RENEWAL_GAP as _, RENEWAL_LAST_RETRY_FRACTION as _,
    RENEWAL_LOAD_WINDOW as _, RENEWAL_RETRY_FRACTION as _, RENEWAL_SLACK as _, RENEWALS_IN_FLIGHT as _,
    RENEWALS_PER_YIELD as _, REPAIR_DELAY as _, REPAIR_PROPOSALS as _, REPAIR_RELEASES as _, REPAIR_RETRY_TIME as _,
    REPAIRS as _, REPLY_NESTING as _, REPLY_NESTING_DEFAULT as _, REQUEST_BYTES as _, REQUEST_BYTES_DEFAULT as _,
    REQUEST_ELEMENTS as _, REQUEST_ELEMENTS_DEFAULT as _, REQUESTS_PER_YIELD as _, RESERVED_DESCRIPTORS as _,
    RETAINED_BUFFER_BYTES as _, RETRY_DELAY_MS as _, RETRY_DELAY_MS_DEFAULT as _, ROUND_MAX_DURATION as _,
    RUN_CATCH_UP as _, RUN_CONNECT_TIMEOUT as _, RUN_GRACE_DEFAULT as _, RUN_KEEPALIVE as _, RUN_KEEPALIVE_PROBES as _,
    RUN_KILL_RETRY as _, RUN_MARGIN as _, RUN_MIN_TTL as _, RUN_ORDERS as _, RUN_POLL_INTERVAL as _,
    RUN_PROBE_ATTEMPTS as _, RUN_PROBE_SPARE_CONNECTIONS as _, RUN_REFILL_TIME as _, RUN_RELEASE_TIMEOUT as _,
    RUN_RETRY_FIRST as _, RUN_STEP_TIMEOUT as _, RUN_STRAGGLER_TIMEOUT as _, RUN_TTL_DEFAULT as _, SCANNED_KEYS as _,
    SCRIPT_BYTES as _, SCRIPT_DEPTH as _, SCRIPT_HANG_WAITS as _, SCRIPT_LOCALS as _, SCRIPT_STEP_BYTES as _,
    SCRIPT_STEPS as _, SCRIPTS_CACHED as _, SENTINEL_CONFIRMATION as _, SENTINEL_INTERVAL as _, SENTINEL_SERVERS as _,
    SESSION_CLIENT_SILENCE_MS as _, SESSION_CLIENT_SILENCE_MS_DEFAULT as _, SESSION_LOCKS as _,
    SESSION_LOCKS_DEFAULT as _, SESSION_LOCKS_PER_CONNECTION as _, SESSION_LOCKS_PER_CONNECTION_DEFAULT as _,
    SESSION_MAX_LIFETIME_MS as _, SESSION_MAX_LIFETIME_MS_DEFAULT as _, SESSION_TTL_MS as _, SET_NAME_BYTES as _,
    SET_NAME_DEFAULT as _, SETNX_TRACKED as _, SHARED_CLIENTS as _, SHARED_CONNECTIONS as _, SHARED_IDLE_TIMEOUT as _,
    SHARED_INBOX_BYTES as _, SHARED_LARGE_BYTES as _, SHARED_LIFETIME as _, SHARED_NESTING as _,
    SHARED_QUEUE_BYTES as _, SHARED_STALL_TIMEOUT as _, SHARED_YIELD_BYTES as _, SHOWN_LOCKS as _, SHOWN_QUEUES as _,
    SHUTDOWN_GRACE_MS as _, SHUTDOWN_GRACE_MS_DEFAULT as _, SIGNAL_DEBOUNCE as _, SILENCE_TIMEOUT_MS as _,
    SILENCE_TIMEOUT_MS_DEFAULT as _, SLOT_KEYS_LISTED as _, SPARE_BUFFERS as _, SPARE_CONNECTIONS as _,
    SPARES_PER_LOGIN as _, TLS_HANDSHAKE as _, TOKEN_BYTES as _, TOKEN_HEX_DIGITS as _, TOKEN_RANDOM_BYTES as _,
    TRACKED_LOCKS as _, TRACKED_LOCKS_SWEEP_INTERVAL as _, UNAUTHENTICATED_BULK_BYTES as _,
    UNAUTHENTICATED_BULK_BYTES_DEFAULT as _, UNAUTHENTICATED_ELEMENTS as _, UNAUTHENTICATED_ELEMENTS_DEFAULT as _,
    UNBLOCK_RETRY as _, UNREAD_BYTES as _, UNREAD_BYTES_DEFAULT as _, UNREAD_BYTES_PER_CONNECTION_DEFAULT as _,
    UNUSUAL_TTL_MS as _, UPSTREAM_CHECK_INTERVAL as _, UPSTREAM_CHECK_MIN_INTERVAL as _,
    UPSTREAM_CONNECT_TIMEOUT_MS as _, UPSTREAM_CONNECT_TIMEOUT_MS_DEFAULT as _, UPSTREAM_KEEPALIVE as _,
    UPSTREAM_ROLE_CHECK_INTERVAL as _, UPSTREAM_SERVERS as _, USER_NAME_BYTES as _, USER_PATTERNS as _,
    USER_TIMEOUT_MS as _, USERS as _, WAITERS as _, WAITERS_DEFAULT as _, WAITERS_PER_KEY as _,
    WAITERS_PER_KEY_DEFAULT as _, WAIVER_TIMEOUT as _, WORKER_THREADS as _, WORKER_THREADS_DEFAULT as _,
};
use redlock_proxy::local::figures::{
    self as _, DESCRIPTOR_LIMIT as _, PRIMARY_STATS as _, PrimaryStat as _, STATS as _, Stat as _, Value as _,
    mode as _, upstream as _, upstream_state as _,
};
use redlock_proxy::local::{
    self as _, CommandQuery as _, Connection as _, LocalAnswer as _, Merge as _, ServerView as _, Snapshot as _,
    answer as _, primaries as _,
};
use redlock_proxy::lock::renewal::{self as _, hedge_delay as _, interval as _, is_late as _, retry_delay as _};
use redlock_proxy::lock::{
    self as _, AcquireStep as _, AcquireTally as _, AcquireVerdict as _, AcquireVote as _, AdoptedRecord as _,
    Confirmed as _, CounterBefore as _, Drift as _, ExtendTally as _, ExtendVerdict as _, ExtendVote as _,
    FENCE_PREFIX as _, FORMAT as _, Fence as _, FenceNumber as _, FenceStep as _, Forecast as _, GRANT_DIGITS as _,
    GrantState as _, Holder as _, Holding as _, HoldingStep as _, InspectTally as _, InspectVote as _, JobStep as _,
    JobTimes as _, KEY_BLOCKER as _, KeyState as _, Lease as _, LeaseRules as _, LeaseStep as _, LockKind as _,
    LockMode as _, LockState as _, Moment as _, NameError as _, NodeId as _, NodeSet as _, Owner as _,
    PERMIT_PREFIX as _, Packed as _, PermitChoice as _, Permits as _, PermitsSeen as _, PermitsVote as _, Quorum as _,
    RESERVED_PREFIX as _, RaiseVote as _, Readers as _, ReadersVote as _, RecordCheck as _, ReleaseTally as _,
    ReleaseVerdict as _, ReleaseVote as _, RenewalLoad as _, RepairStep as _, RepairTally as _, RepairVote as _,
    Resource as _, Revision as _, Rotation as _, STATE_DIGITS as _, SafetyBounds as _, StopCause as _,
    TakeOverVote as _, Token as _, Ttl as _, Validity as _, WatchCounter as _, WatchTally as _, WatchVote as _,
    record_of as _,
};
use redlock_proxy::net::cluster::{self as _, Node as _, Shard as _, Topology as _};
use redlock_proxy::net::discovery::{self as _, Client as _, Error as _, retain_most_related as _};
use redlock_proxy::net::sentinel::{self as _, Report as _};
use redlock_proxy::net::{
    self as _, BindOptions as _, Conversation as _, EncryptedStream as _, InheritError as _, Inherited as _,
    InheritedSocket as _, Listener as _, Peer as _, Socket as _, Transport as _, auth_command as _, connect as _,
    is_own_address as _, is_temporary as _, naming_command as _,
};
use redlock_proxy::primary::health::{self as _, Cause as _, Obstacle as _, Snapshot as _, Voter as _, obstacles as _};
use redlock_proxy::primary::members::{
    self as _, BEGIN as _, BEGIN_NOW as _, BallotNumber as _, CandidateState as _, ChangeStep as _, ClockReading as _,
    Duty as _, Epoch as _, EvictionPolicy as _, FreshStart as _, Grace as _, Incarnation as _, Incarnations as _,
    Marker as _, MarkerState as _, MarkerTask as _, Marks as _, MemberChange as _, MemberRules as _, Members as _,
    Membership as _, Memory as _, Name as _, Newest as _, NoFreshStart as _, NoVoteReason as _, Observation as _,
    Obstacle as _, Outbid as _, Promise as _, QuarantineReason as _, RefillOrder as _, ServerId as _, SetWait as _,
    Support as _, WaitCause as _, Waiver as _, duty as _, is_member_name as _, is_set_name as _, process_of as _,
    sources_needed as _,
};
use redlock_proxy::primary::operation::{
    self as _, Acquire as _, Announce as _, CounterRaise as _, Extend as _, Inspect as _, InspectPermits as _,
    InspectReaders as _, Negotiate as _, Notice as _, NoticeKind as _, Operation as _, PaxosStateVote as _, Query as _,
    Raise as _, ReadWatch as _, Reclaim as _, ReclaimStep as _, Release as _, Repair as _, Revise as _, Successor as _,
    TakeOver as _,
};
use redlock_proxy::primary::refill::{
    self as _, Edit as _, Peers as _, RefillError as _, RefillProgress as _, RefillScope as _, RefillStatus as _,
    Refilled as _, Refiller as _, Stored as _, agreed as _, leftovers as _,
};
use redlock_proxy::primary::{
    self as _, Applied as _, Ballot as _, ClockReading as _, Connection as _, Epoch as _, EvictionPolicy as _,
    Leftovers as _, Link as _, LockNode as _, Marker as _, MarkerState as _, MaxTtl as _, NoVoteReason as _,
    Notice as _, NoticeKind as _, NoticeListeners as _, NoticeReceiver as _, Observation as _, Operation as _,
    OtherSlots as _, Peer as _, Primaries as _, Primary as _, PrimarySnapshot as _, PrimaryState as _,
    QuarantineReason as _, RefillOrder as _, ScannedKeys as _, SlotOwner as _, StaleConnections as _, Ticket as _,
    VOTES as _, Vote as _, WallClock as _,
};
use redlock_proxy::protocol::{
    self as _, Advance as _, Answer as _, AnswerReader as _, Extent as _, Head as _, NextWord as _, Peeked as _,
    ProtocolError as _, Reply as _, ReplyError as _, ReplyScanner as _, Request as _, RequestDecoder as _,
    RequestDelimiter as _, RequestLimits as _, Scan as _, Version as _, Word as _, Words as _, encode_push as _,
    encode_request as _, info_field as _, key_slot as _, parse_integer as _, write_bulk as _, write_header as _,
};
use redlock_proxy::relay::{
    self as _, Attachment as _, AuthRequirement as _, ClusterCheck as _, ConnectOptions as _, ConnectionShare as _,
    Credentials as _, LearnedCommands as _, Line as _, LineChoice as _, LinePlan as _, Lines as _, MonitorFilter as _,
    NextRequest as _, OpenError as _, Opened as _, Opening as _, ReplyBacklog as _, UpstreamState as _,
    UpstreamStatus as _, Upstreams as _, implies_authenticated as _,
};
use redlock_proxy::router::{
    self as _, Denied as _, Destination as _, LocalRequest as _, Patterns as _, ProxyPassword as _, Rights as _,
    Route as _, SessionMode as _, destination as _, needs_another_word as _, route as _,
};
use redlock_proxy::runtime::{self as _, start as _};
use redlock_proxy::server::{
    self as _, BindError as _, Reload as _, Reloader as _, Reloads as _, Server as _, next_distinct_signal as _,
};
use redlock_proxy::session::{self as _, ServerInfo as _, Service as _};
use redlock_proxy::telemetry::{
    self as _, Format as _, Level as _, LogWriter as _, NOTICE as _, check_filter as _, forward_notices as _,
    start as _, text as _,
};
use redlock_proxy::tls::{
    self as _, ClientFiles as _, ClientTls as _, Failure as _, FileError as _, Files as _, ServerFiles as _,
    ServerTls as _, Side as _, Tls as _, plain_hint as _,
};
