//! The limits, timeouts and intervals of connections and files.

use std::time::Duration;

pub use redlock_resp::limits::*;

/// Longest reason text of one primary in a NOQUORUM error, in bytes.
pub const REASON_BYTES: usize = 200;

/// Interval at which certificate files and password files are checked for changes.
pub const FILES_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The listen backlog: connections that the system queues until they are accepted.
pub const ACCEPT_BACKLOG: i32 = 1_024;

/// Interval at which Redis Sentinel is asked for the current master of a primary, and at which a failed subscription to
/// a sentinel is retried.
pub const SENTINEL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the host name of a connected primary or sentinel is resolved again.
pub const NAME_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of concurrent lookups of one name. With only one, a lost packet would stall all callers for seconds.
pub const LOOKUPS_PER_NAME: usize = 8;
/// A lookup that takes this long may make a connection attempt time out, so its answer is kept.
pub const SLOW_LOOKUP: Duration = Duration::from_millis(500);
/// How long the answer to a slow lookup is used.
pub const SLOW_ANSWER_LIFETIME: Duration = Duration::from_secs(30);
/// How long a subcommand waits for a lookup. The system's resolver waits 5 s for each name server that is down.
pub const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);
/// A certificate counts as expiring for this long before its end, or for a fifth of its lifetime if that is less.
pub const CERTIFICATE_WARNING_TIME: Duration = Duration::from_hours(14 * 24);
/// For how long no answer must have the connected address before a name counts as moved.
pub const NAME_RECHECK_TIME: Duration = Duration::from_secs(1);
/// The pause between lookups during [`NAME_RECHECK_TIME`].
pub const NAME_RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum size of a reply to `CLUSTER SLOTS`. It is enough for a cluster in which no two adjacent slots share a shard.
pub const CLUSTER_REPLY_BYTES: usize = 16 * 1024 * 1024;
/// Largest configuration or password file that is read, in bytes.
pub const CONFIG_FILE_BYTES: usize = 1024 * 1024;
/// Largest PEM file that is read, in bytes. A bundle of all public authorities has about 250 KB.
pub const PEM_FILE_BYTES: usize = 16 * 1024 * 1024;
/// Delay before a host name's next address is tried in parallel (Happy Eyeballs, RFC 8305).
pub const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
