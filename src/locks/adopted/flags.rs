//! Flags that the proxies keep on the primaries, and that end by themselves.
//!
//! A flag is a [`WatchCounter`], so refills of any version restore it. Its number is the time of its end, which makes the
//! longest of several writes win.
//!
//! A flag has only the counter `watched`. The end is stored in Unix milliseconds, times 1,000. The flag `database`
//! adds the database's number to that.
//!
//! | name | meaning | expires |
//! |---|---|---|
//! | `redlock-proxy:met:<pattern>` | A proxy has met one of the pattern's locks on the upstream | a week after that |
//! | `redlock-proxy:database:<pattern>` | One database has claimed the pattern | at the flag's end |
//! | `redlock-proxy:echo:<random digits>` | A proxy looks for this flag on the upstream, to learn whether that is a primary | after 10 s |
//!
//! Earlier releases have stored counters with these names, which the proxy ignores:
//!
//! | name | expires |
//! |---|---|
//! | `redlock-proxy:switch:<pattern>` | after a year |
//! | `redlock-proxy:mark:<pattern>`, `redlock-proxy:in-use:<upstream>:<pattern>` | at the flag's end |
//! | `redlock-proxy:patterns:<upstream>`, and the same followed by `:<digest>` | at the flag's end |
//! | `redlock-proxy:trial` | after 1 ms |

use std::time::Duration;

use super::AdoptedLocks;
use crate::lock::{FENCE_PREFIX, FenceNumber, Resource, WatchCounter};

/// How many labels a flag can have. They take the place of the microseconds in its number.
pub const FLAG_LABELS: u32 = 1_000;

const NO_CLOCK: &str = "NOQUORUM no primary has told the right time yet";

/// A flag that is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flag {
    pub left: Duration,
    /// That of the write which lasts longest.
    pub label: u32,
}

/// Each error is the reason why the primaries have not decided.
impl AdoptedLocks {
    /// Keeps the flag `name` set for at least `duration`. The `label` is below [`FLAG_LABELS`].
    pub async fn extend_flag(&self, name: &[u8], duration: Duration, label: u32) -> Result<(), String> {
        let end = Duration::from_millis(self.coordinator.wall_clock_ms().ok_or(NO_CLOCK)?) + duration;
        let number = u64::try_from(end.as_millis() * u128::from(FLAG_LABELS) + u128::from(label));
        let number = number.ok().and_then(FenceNumber::new).ok_or(NO_CLOCK)?;

        let name = Resource::reserved(name);
        let raised = self.raise_counter_for(WatchCounter::Watched, &name, number, duration).await;
        raised.map(drop).map_err(|reason| reason.to_string())
    }

    /// Returns the key of the flag `name`, without `key_prefix`.
    pub fn key_of_flag(name: &[u8]) -> Vec<u8> {
        [FENCE_PREFIX, WatchCounter::Watched.of(&Resource::reserved(name)).as_bytes()].concat()
    }

    pub async fn read_flag(&self, name: &[u8]) -> Result<Option<Flag>, String> {
        let counters = self.read_counters(&Resource::reserved(name)).await.map_err(|reason| reason.to_string())?;
        let Some(number) = counters.unnotified(self.coordinator.quorum()) else { return Ok(None) };

        let end_ms = number.value() / u64::from(FLAG_LABELS);
        Ok(Some(Flag {
            left: Duration::from_millis(end_ms.saturating_sub(self.coordinator.wall_clock_ms().ok_or(NO_CLOCK)?)),
            label: (number.value() % u64::from(FLAG_LABELS)).try_into().unwrap_or_default(),
        }))
    }
}
