//! Traffic captured from real clients, replayed as one pipeline that is followed immediately by a half-close.
//!
//! Each file holds the unmodified bytes of one connection: redis-py 8 (handshake, pipelines with and without MULTI,
//! EVALSHA, its own lock), ioredis 6, redis-cli 7.0 reading from a pipe (without its initial COMMAND DOCS, whose reply
//! the proxy changes), and redis-benchmark with a pipeline depth of eight.

use super::script::{A, Script};

const RECORDED: [(&str, &[u8]); 6] = [
    ("redis-py in RESP2", include_bytes!("recorded/redis-py-resp2.bytes")),
    ("redis-py in RESP3", include_bytes!("recorded/redis-py-resp3.bytes")),
    ("redis-py in RESP3, pipelines", include_bytes!("recorded/redis-py-resp3-pipelines.bytes")),
    ("ioredis", include_bytes!("recorded/ioredis.bytes")),
    ("redis-cli", include_bytes!("recorded/redis-cli.bytes")),
    ("redis-benchmark", include_bytes!("recorded/redis-benchmark.bytes")),
];

pub(super) fn all() -> Vec<Script> {
    let script = |(name, bytes): (&str, &[u8])| Script::new(name).masked().raw(A, bytes, 0).half_close(A);
    RECORDED.into_iter().map(script).collect()
}
