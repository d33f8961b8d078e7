//! Finds hash commands in a script's source, which need not be Lua that the proxy can parse.
//!
//! A lock in a hash is re-entrant. A declaration cannot count, so the inner unlock would free the lock.

const COMMANDS: [&str; 14] = [
    "hdel",
    "hexists",
    "hget",
    "hgetall",
    "hgetdel",
    "hincrby",
    "hincrbyfloat",
    "hkeys",
    "hlen",
    "hmget",
    "hmset",
    "hset",
    "hsetnx",
    "hvals",
];

/// Returns one item for each hash command: the index of its key in `KEYS`, from 0, if the call shows it.
pub(super) fn hash_keys(source: &[u8]) -> impl Iterator<Item = Option<usize>> {
    let parts = || source.split(|byte| matches!(byte, b'\'' | b'"'));
    let is_command = |part: &[u8]| COMMANDS.iter().any(|name| part.eq_ignore_ascii_case(name.as_bytes()));
    parts().zip(parts().skip(1)).filter(move |(name, _)| is_command(name)).map(|(_, rest)| {
        let key = str::from_utf8(rest).ok()?.trim_start().strip_prefix(',')?.trim_start();
        key.strip_prefix("KEYS[")?.split_once(']')?.0.trim().parse::<usize>().ok()?.checked_sub(1)
    })
}
