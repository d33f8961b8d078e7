# The configuration of redlock-proxy. Every key is shown with its default, commented out. To change one, remove the `#`
# before its name and keep the indentation. The comment after a value gives its unit and range.
#
#   redlock-proxy --config redlock-proxy.yaml
#
# Flags (--set KEY=VALUE, --listen, --primary, --upstream) override environment variables (REDLOCK_PROXY_ and the key in
# upper case, `.` written as `__`, lists separated by commas), which override this file.
# `redlock-proxy check --config FILE` prints each effective value and its source.
#
# In any string, ${NAME} and ${NAME:-default} expand an environment variable, and $$ is a literal dollar sign.
# Locks need only `primaries`; the three below are an example. Besides host:port, an address can take these forms:
#
#   - redis://user:password@10.0.0.1:6379/0    # with credentials, percent-encoded, and a database
#   - "[fd00::1]:6379"                         # IPv6, in quotes, or YAML reads it as a list
#   - unix:/run/dragonfly.sock
#   - address: 10.0.0.1:6379
#     user: redlock                            # omit for the server's default user
#     password: ${PRIMARY_PASSWORD}            # or password_file, whose first line is the password
#   - address: rediss://10.0.0.1:6379          # TLS; without `tls`, the system's CA certificates are trusted
#     tls: {ca_file: /etc/redlock/ca.pem}      # also cert_file, key_file, server_name
#   - sentinels: [10.0.0.7:26379, 10.0.0.8:26379, 10.0.0.9:26379]    # the master of a service that Sentinel monitors
#     service: locks-a                         # also name, user, password, password_file, tls, database, address_map
#
# A `listen` address can be a mapping too:
#
#   - address: 127.0.0.1:6380
#     locks_only: true                         # as if there were no upstream; or replicas: true, for reads
#   - {address: "unix:/run/redlock-proxy/proxy.sock", mode: "0660", group: www-data}
#   - address: 0.0.0.0:6381
#     tls: {cert_file: /etc/redlock/proxy.pem, key_file: /etc/redlock/proxy.key}    # also client_ca_file
#
# The upstream can be several servers, of which the current primary is used, or a service that Sentinel monitors:
#
#   upstream: [10.0.0.8:6379, 10.0.0.9:6379]
#   upstream:
#     sentinels: [10.0.0.7:26379, 10.0.0.8:26379, 10.0.0.9:26379]    # a sentinel's own password goes in its entry
#     service: mymaster
#     password: ${UPSTREAM_PASSWORD}                                 # also user, password_file, database, address_map

# Where to accept clients: host:port, [ipv6]:port, unix:/path, or a mapping with options.
#listen: ["127.0.0.1:6379"] # addresses, 1 to 16 of them

# Lets a new proxy listen on the same addresses before the old one exits. Both must enable it.
#reuse_port: false # true or false

# The independent servers that vote on locks. Use an odd number. Not needed with `cluster`, or to only relay.
primaries: # addresses, 1 to 9 of them
  - 10.0.0.1:6379
  - 10.0.0.2:6379
  - 10.0.0.3:6379

# Seed nodes of a Redis Cluster, whose hash slots replace `primaries`.
#cluster: [] # addresses, at most 16 of them

# Number of evenly spaced hash slots that vote. Use an odd number, and at most one per shard.
#cluster_members: 3 # slots, 1 to 9

# The hash slots (0 to 16383) that vote, instead of evenly spaced ones.
#cluster_slots: [] # slots, at most 9 of them

# Maps the nodes' announced addresses to reachable ones.
#cluster_address_map: null # a mapping from host:port to host:port

# The server for ordinary commands, such as GET and SET. With null, the proxy serves only locks.
#upstream: null # an address, a mapping, a list of them, or a Sentinel service

# What clients get while the upstream is unreachable. `close` disconnects them. `error` answers UPSTREAMDOWN. `ping`
# does so too, except to PING. `auto` disconnects them unless `adopt` is set; then it is like `ping`, but keeps
# waiting for commands that the upstream has been sent.
#upstream_down: auto # auto or close or error or ping

# Timeout for connecting to the upstream. Replies have none.
#upstream_connect_timeout_ms: 10000 # milliseconds, 1 to 600000

# Multiplexes stateless, non-blocking commands over a few upstream connections.
#upstream_sharing: false # true or false

# Patterns, such as `lock:*`, of applications' own locks that the proxy serves from the primaries.
#adopt: [] # patterns, at most 256 of them

# Patterns of locks that stay on the upstream until a proxy adopts them. `redlock-proxy adopt list` reports what that
# would refuse.
#adopt_pending: [] # patterns, at most 256 of them

# Declares, by SHA-1, what a script does to an adopted lock, if the proxy cannot evaluate it.
#adopt_scripts: [] # scripts, at most 256 of them

# Whether a different value may replace the holder's on an adopted lock, as on Redis. If false, SET XX returns null
# instead, and other overwrites are rejected.
#adopt_overwrite: true # true or false

# Whether an adopted lock also occupies its key on the upstream, and so needs that server. False is the last step
# of a move, and is safe only if nothing else locks there.
#adopt_shadows: true # true or false

# The name of this set, the same on every proxy. A primary that stores another name does not vote.
#set_name: "main" # 1 to 64 letters, digits, `_`, `.` and `-`

# Number of primaries that must agree. With null, a majority.
#quorum: null # primaries, the majority to all

# Prefix of every key that the proxy stores on the primaries. Clients never see it.
#key_prefix: "" # text, at most 256 bytes

# For how long all locks pause after a majority's data loss. A lock with a longer ttl pauses for that ttl. If set, it
# raises the value that the primaries store; the default never does.
#max_ttl_ms: 60000 # milliseconds, 1000 to 86400000

# Maximum ttl that a client may request.
#max_long_ttl_ms: 2678400000 # milliseconds, 1000 to 2678400000

# Maximum WAIT time that a client may request.
#max_wait_ms: 3600000 # milliseconds, 0 to 86400000

# Clients that race for a free lock retry until one wins. A value of 1 or 2 limits their attempts instead, so all may
# get null.
#attempts: 3 # attempts, 1 to 100

# The longest random pause between two attempts, if `attempts` is 2.
#retry_delay_ms: 25 # milliseconds, 1 to 10000

# This fraction of the ttl, plus 2 ms, is subtracted from a lock's validity.
#clock_drift_factor: 0.01 # fraction of the ttl, 0 to 0.5

# How long an attempt waits for a primary's reply. Capped at the lock's ttl, and at 5 s.
#node_timeout_ms: 500 # milliseconds, 1 to 60000

# A primary that has answered nothing for this long counts as down. Must be greater than node_timeout_ms; from 1000 on,
# the default is twice that.
#silence_timeout_ms: 1000 # milliseconds, 2 to 600000

# Timeout for connecting to a primary. After a timeout, it doubles up to three times, and allows for the measured
# latency.
#connect_timeout_ms: 1000 # milliseconds, 1 to 60000

# Interval between health checks of each primary.
#probe_interval_ms: 1000 # milliseconds, 100 to 60000

# Connections to each primary. 0 means one, or four for a multi-threaded server.
#links_per_primary: 0 # connections, 0 to 16

# How long the primaries keep the fencing counter of an unused key. Must be at least max_ttl_ms.
#fence_retention_ms: 604800000 # milliseconds, 1000 to 31536000000

# `off` disables quarantines. That is safe only if the primaries sync every write to disk before they reply.
#quarantine: auto # auto or off

# `auto` refills only if every key on the primaries looks like a lock. `on` treats every key as a lock. `off` on one
# proxy disables refills for the whole set.
#refill: auto # auto or on or off

# How long a refill waits for attempts in flight. Raise it for a slower Redlock library on the same primaries.
#refill_wait_ms: 500 # milliseconds, 500 to 60000

# Whether holders keep their locks when a majority of the primaries loses its data.
#reclaim: true # true or false

# Whether a majority that restarts with all its data grants locks again within seconds. Needs a synced log, or a
# snapshot only at shutdown.
#trust_disk: false # true or false

# `quarantine` treats an eviction as a data loss. With `ignore`, an evicted lock can get a second holder.
#evictions: quarantine # quarantine or ignore

# `wait` delays the first vote of unused primaries by max_ttl_ms, in case they have just lost their locks.
#new_set: wait # wait or at_once

# How long a proxy trusts the members that a quorum last confirmed. A change of members waits this long. Must be the
# same on every proxy.
#members_memory_ms: 600000 # milliseconds, 1000 to 600000

# How long a graceful shutdown waits for commands in flight.
#shutdown_grace_ms: 10000 # milliseconds, 0 to 600000

# Number of threads that serve clients. 0 means one for every two cores.
#worker_threads: 0 # threads, 0 to 256

# Whether RBREAK may release other clients' locks.
#rbreak: true # true or false

# The users, each with a name, a password, and the locks that it may take, inspect and break. If empty, every client
# has every right.
#users: [] # users, at most 256 of them

auth:
  # The password that clients must send with AUTH. If it is null or empty and there are no `users`, clients send the
  # upstream's, if that has one. Cannot be combined with password_file.
  #password: null # text
  # A file whose first line is the password.
  #password_file: null # a path
  # An additional accepted password, for password rotation.
  #second_password: null # text
  # A file whose first line is the second password.
  #second_password_file: null # a path
  # Shows the status page to every machine. If the proxy has no password, it also serves every client, with the
  # credentials in `upstream` and `primaries`.
  #allow_anonymous: false # true or false

session:
  # Maximum time for which a SESSION lock is renewed.
  #max_lifetime_ms: 0 # milliseconds, 0 (off) or 100 to 31536000000
  # A client's SESSION locks are not renewed once it has sent nothing for this long.
  #client_silence_ms: 0 # milliseconds, 0 (off) or 1000 to 86400000
  # Releases SESSION locks as soon as their connection closes. Safe only if no load balancer is between the clients and
  # the proxy.
  #release_on_close: false # true or false

tcp:
  # Idle time before the first TCP keep-alive probe.
  #keepalive_idle_ms: 10000 # milliseconds, 1000 to 32767000
  # Interval between keep-alive probes.
  #keepalive_interval_ms: 5000 # milliseconds, 1000 to 32767000
  # Number of unanswered keep-alive probes after which the connection is closed.
  #keepalive_probes: 3 # probes, 1 to 20
  # How long data sent to servers and to holders of SESSION locks may remain unacknowledged. At most the total
  # keep-alive time (idle + interval * probes), which null means.
  #user_timeout_ms: null # milliseconds, 0 (system default) or 1000 to 86400000

limits:
  # Maximum number of concurrent clients. Lowered if the file descriptor limit is too small for it.
  #connections: 10000 # clients, 1 to 1000000
  # Maximum size of a request that the proxy handles itself.
  #request_bytes: 1048576 # bytes, 16384 to 536870912
  # Maximum number of words of a request that the proxy handles itself.
  #request_elements: 1024 # elements, 16 to 1048576
  # Maximum size of an argument that is relayed to the upstream.
  #relayed_bulk_bytes: 536870912 # bytes, 16384 to 536870912
  # Maximum length of a lock's name.
  #key_bytes: 4096 # bytes, 1 to 65536
  # Number of lock commands in flight at which the proxy stops reading from a client.
  #pipeline_depth: 1024 # commands, 1 to 65536
  # Buffer size per client and direction. While the buffer is full, the proxy stops reading from the sender.
  #buffer_bytes: 65536 # bytes, 4096 to 16777216
  # A client with more unread replies than this is disconnected. Must be at least buffer_bytes.
  #output_buffer_bytes: 8388608 # bytes, 4096 to 1073741824
  # With upstream_sharing: maximum size of all clients' unread replies. Beyond it, the client with the most is
  # disconnected.
  #unread_bytes: 536870912 # bytes, 4194304 to 4000000000
  # With upstream_sharing: maximum size of one client's unread replies.
  #unread_bytes_per_connection: 268435456 # bytes, 4194304 to 4000000000
  # A client that sends nothing for this long is disconnected.
  #idle_timeout_ms: 0 # milliseconds, 0 (off) or 1000 to 604800000
  # Maximum number of arguments of a request before authentication.
  #unauthenticated_elements: 10 # elements, 3 to 1024
  # Maximum size of an argument before authentication.
  #unauthenticated_bulk_bytes: 16384 # bytes, 512 to 1048576
  # Maximum nesting depth of a reply from a primary or the upstream.
  #reply_nesting: 128 # levels, 8 to 1024
  # Maximum number of clients that wait for locks.
  #waiters: 100000 # clients, 1 to 10000000
  # Maximum number of clients that wait for the same lock.
  #waiters_per_key: 10000 # clients, 1 to 10000000
  # Maximum number of SESSION locks.
  #session_locks: 1000000 # locks, 1 to 10000000
  # Maximum number of SESSION locks per connection.
  #session_locks_per_connection: 1024 # locks, 1 to 1000000
  # Maximum number of operations that are queued or in flight per primary.
  #operations_per_primary: 65536 # operations, 64 to 16777216

admin:
  # Address of the HTTP server for metrics, health checks and the status page. Only the page needs a password.
  #listen: null # a port (on loopback), host:port or unix:/path

metrics:
  # Patterns of lock names, such as `job:*`, with metrics of their own.
  #lock_patterns: [] # patterns, at most 32 of them

log:
  # Log level or tracing filter. Logs go to stderr.
  #level: "info" # error, warn, info, debug, trace, off, or comma-separated target=level
  # Format of log lines.
  #format: text # text or json
  # Patterns of lock names, such as `billing:*`, whose holds are logged, whatever the log level.
  #history: [] # patterns, at most 32 of them
