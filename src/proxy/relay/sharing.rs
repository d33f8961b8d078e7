//! Connection multiplexing (`upstream_sharing`): many clients send their stateless commands over a few connections.
//!
//! `connection` is one shared connection, `pools` groups them by login and options, and `inbox` buffers a client's
//! replies. The other modules hide the side effects of sharing, so that a client behaves as on its own connection.

pub(super) mod connection;
pub(super) mod inbox;
pub(super) mod monitors;
pub(super) mod moves;
pub(super) mod pools;
pub(super) mod reserve;
pub(super) mod restarts;
