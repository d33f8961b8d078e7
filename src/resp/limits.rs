//! The limits of the protocol, and those that error replies state.

pub use redlock_core::limits::*;

/// Maximum number of locks in one RMLOCK, RMUNLOCK or RMEXTEND.
pub const KEYS_PER_COMMAND: usize = 64;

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

/// Maximum size of a primary's reply that is buffered, in bytes (INFO is the largest). Longer replies are skipped.
pub const PRIMARY_REPLY_BYTES: usize = 256 * 1024;

/// Maximum number of locks that one RLOCKS lists.
pub const LISTED_LOCKS: usize = 10_000;
