use std::time::Duration;

use bytes::Bytes;
use redlock_core::lock::{Drift, Ttl};

use super::CommandLimits;

/// Returns the limits on lock commands' arguments that the default configuration sets.
pub(super) fn limits() -> CommandLimits {
    let max_ttl = Ttl::from_millis(60_000).expect("in range");
    CommandLimits::new(4_096, max_ttl, Drift::from_parts_per_million(10_000), Duration::from_secs(3_600))
}

/// Splits `line` at spaces into request arguments.
pub(super) fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}
