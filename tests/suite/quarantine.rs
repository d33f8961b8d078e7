//! A primary that has lost data does not vote until every lock that it may have lost has expired.
//!
//! Each scenario in which a lock could be held twice runs both with the default configuration and with
//! `quarantine: off`. A second holder in the latter run proves that the scenario is dangerous.

mod clocks;
mod duration;
mod markers;
mod memory_loss;
mod off;
mod restarts;

use support::{Fleet, Proxy, ProxyOptions};

use crate::common::{patient, primary_field};

/// The key of the marker.
const MARKER: &str = "redlock-proxy:marker";

/// The `quarantine` setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quarantine {
    Auto,
    Off,
}

impl Quarantine {
    const BOTH: [Self; 2] = [Self::Auto, Self::Off];

    /// Options for a proxy that checks often for data loss and never refills, so that a quarantine ends only when its
    /// time is up.
    fn options<A: Into<String>>(self, primaries: impl IntoIterator<Item = A>) -> ProxyOptions {
        let mode = if self == Self::Auto { "auto" } else { "off" };
        patient(primaries).set("quarantine", mode).set("refill", "off").set("probe_interval_ms", 100)
    }

    /// Returns the state that the proxy reports, under this setting, for a reachable primary that may have lost locks.
    fn state(self) -> &'static str {
        if self == Self::Auto { "quarantined" } else { "up" }
    }
}

/// Returns the state that the proxy reports for a primary.
async fn state(proxy: &Proxy, index: usize) -> String {
    primary_field(proxy, index, "state").await
}

/// Reads the marker directly from each primary. `None` where it is missing.
async fn markers(fleet: &Fleet) -> Vec<Option<String>> {
    fleet.get(MARKER).await
}
