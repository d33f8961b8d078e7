//! Connection multiplexing (`upstream_sharing`): many clients send their stateless commands over a few connections.
//!
//! `connection` is one shared connection, `pools` groups them by login and options, and `inbox` buffers a client's
//! replies. The other modules hide the side effects of sharing, so that a client behaves as on its own connection.
//!
//! # What applications can observe
//!
//! - Clients share only if they have the same user, password, protocol version, database, library and name.
//! - Transactions, subscriptions, blocking commands, modules' commands and requests over 64 KB move a client to a
//!   dedicated connection, until 5 to 10 s after the last such command. A `PUBLISH` can overtake another client's
//!   `SUBSCRIBE`, so wait for the reply to that.
//! - A slow command delays those queued after it. After 0.1 to 0.2 s, new commands use other connections.
//! - A slow reader delays no other client, and is disconnected beyond the limits on unread bytes.
//! - A lost connection disconnects only the clients with a request in flight.
//! - A restarted or replaced server disconnects all clients except holders and waiters, so that libraries reload their
//!   scripts. An address must lead to one server at a time, and the proxy needs `INFO` to detect a failover behind it.
//! - After a password has changed, authenticated clients keep working until `CLIENT KILL USER` on the upstream
//!   (Dragonfly: `CLIENT KILL ID` for each connection). Their transactions and blocking commands wait for one of a few
//!   spare connections, and disconnect the client after `upstream_connect_timeout_ms`.
//! - If an upstream gets its first password, connected clients must send `AUTH` too. New ones may be accepted without
//!   it for up to `probe_interval_ms`.
//! - `WAIT` and `WAITAOF` may be rejected in a transaction, and may miss earlier writes in a script. `WAIT` needs
//!   permission to `PUBLISH` on `redlock-proxy:mark`, and `WAITAOF` to `SET` that key.
//! - `CLIENT LIST` describes the proxy's connections, and identifies a client only briefly.
//! - Dragonfly's `AUTH` selects database 0, but sharing restores the last `SELECT`. So send `SELECT` after `AUTH`.

pub(super) mod connection;
pub(super) mod inbox;
pub(super) mod monitors;
pub(super) mod moves;
pub(super) mod pools;
pub(super) mod reserve;
pub(super) mod restarts;
