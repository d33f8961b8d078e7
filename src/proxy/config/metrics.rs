//! The `metrics.lock_patterns` setting: the groups of lock names that get their own metrics.

use std::collections::HashSet;

use super::keys;
use super::read::Values;
use crate::limits::LOCK_PATTERN_BYTES;

impl Values {
    /// Reads `metrics.lock_patterns`. Each pattern becomes a label value, so it must be short and unique.
    pub(super) fn lock_patterns(&mut self, has_admin: bool) -> Vec<String> {
        let key = &keys::METRICS_LOCK_PATTERNS;
        let mut seen = HashSet::new();
        let patterns = self.words(key, "job:*", |pattern| {
            super::adopt::check_pattern(pattern)?;
            if pattern.len() > LOCK_PATTERN_BYTES {
                Err(format!("is longer than {LOCK_PATTERN_BYTES} bytes; shorten it with `*`"))
            } else if seen.contains("*") {
                Err("follows `*`, which already matches every lock; move `*` to the end of the list".to_owned())
            } else if seen.insert(pattern.to_owned()) {
                Ok(())
            } else {
                Err("is in the list twice; keep one".to_owned())
            }
        });
        if !patterns.is_empty() && !has_admin {
            self.warn(key, "is of no use without `admin.listen`, which serves the metrics");
        }
        patterns
    }
}
