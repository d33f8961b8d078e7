//! Detects evictions, which remove locks but may spare the marker.
//!
//! A connection compares the server's `evicted_keys` with the value from its handshake: after every batch if the server
//! can evict, and otherwise with each probe. Proxies that connect later must learn of the loss too. On a cluster the
//! count is part of the run id. Elsewhere the stored run id is the server's own, so the marker is made to look like one
//! from before a restart.
//!
//! A server may evict the stored count too. So a proxy that watches evictions [tags](Evictions::watched) the epochs
//! that it writes. Beside a marker without that tag, evictions of an unknown age are older than the watch, and no loss.
//!
//! The `allkeys-` policies and Dragonfly's cache mode evict the marker too. Once such a server reports evictions, a
//! missing marker does not show that it is unused. A count that has fallen to 0, as after `CONFIG RESETSTAT`, is no
//! loss, except on a cluster.

use alloc::format;
use alloc::string::{String, ToString};

use super::{Epoch, EvictionPolicy, Marker, NoVoteReason, Observation, process_of};

/// What a server reports about evicting keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Evictions {
    /// `None` if the server does not report it.
    count: Option<u64>,
    /// `None` only if the server shows that it cannot evict.
    pub policy: Option<EvictionPolicy>,
    /// The setting `evictions: ignore`.
    is_ignored: bool,
    /// Whether the handshake's findings depend on keys that a new marker may have been written without.
    rests_on_marker: bool,
    /// Whether the last batch found a marker of this run.
    has_marker: bool,
}

impl Evictions {
    /// The last 32 bits of a watched epoch.
    pub const WATCH_TAG: u32 = 0x7761_7463;

    pub fn new(count: Option<u64>, policy: Option<EvictionPolicy>, is_ignored: bool) -> Self {
        Self { count, policy, is_ignored, rests_on_marker: count > Some(0) && !is_ignored, has_marker: false }
    }

    /// Returns `epoch` with the tag that shows that the count of evictions was stored, unless it was 0.
    pub fn watched(Epoch(epoch): Epoch) -> Epoch {
        Epoch(epoch >> 32 << 32 | u128::from(Self::WATCH_TAG))
    }

    /// Records a later reading of the count. Fails if keys have been evicted, or may have been.
    pub fn observe(&mut self, count: Option<u64>) -> Result<(), NoVoteReason> {
        match count {
            None if self.policy.is_some() => {
                return Err(NoVoteReason::Other("INFO stats shows no evicted_keys".into()));
            }
            // `CONFIG RESETSTAT`
            Some(0) => self.count = Some(0),
            Some(_) if count != self.count => return Err(self.reason()),
            _ => {}
        }
        Ok(())
    }

    /// Fails if the server has ever evicted a key, and that counts as a data loss.
    pub fn require_none(self) -> Result<(), NoVoteReason> {
        if self.count > Some(0) && !self.is_ignored { Err(self.reason()) } else { Ok(()) }
    }

    /// Returns the count, if proxies that connect later need it.
    pub fn count_to_store(self) -> Option<u64> {
        self.count.filter(|count| !self.is_ignored && (*count > 0 || self.policy.is_some()))
    }

    /// Decides whether the server may vote although its count could not be stored.
    pub fn without_stored_count(self) -> Result<(), NoVoteReason> {
        if self.policy.is_some() { self.require_none() } else { Ok(()) }
    }

    pub fn is_watched(self) -> bool {
        self.count.is_some() && !self.is_ignored
    }

    /// Returns the run id of a cluster's `slot` on the server `process`. If the count says nothing, because it was reset
    /// or is ignored, the `marker` of that server keeps its own.
    pub fn run_in_cluster(&mut self, process: &str, slot: u16, marker: Option<Marker>) -> String {
        self.rests_on_marker = true;
        let own = format!("{process}/{slot}/");
        match marker.filter(|marker| marker.run.starts_with(&own)) {
            Some(marker) if self.is_ignored || self.count == Some(0) => marker.run.to_string(),
            _ => own + &self.count.map_or_default(|count| count.to_string()),
        }
    }

    /// Whether the connection must be replaced before it reports `observation`: a flush has removed the stored count, or
    /// another proxy has given the marker of a cluster's slot another count.
    #[inline]
    pub fn needs_handshake(&mut self, observation: &Observation, run: &str) -> bool {
        if !self.rests_on_marker {
            return false;
        }
        let marker = observation.marker.as_deref().and_then(|marker| marker.split(|byte| *byte == b' ').nth(4));
        let had_marker = core::mem::replace(&mut self.has_marker, marker == Some(run.as_bytes()));
        let is_cluster = process_of(run) != run;
        had_marker && !self.has_marker && marker.is_some() == is_cluster
    }

    /// Whether the server reports evictions that may have included the marker.
    pub fn may_include_marker(self) -> bool {
        self.require_none().is_err() && self.may_evict_own_keys()
    }

    pub fn may_evict_own_keys(self) -> bool {
        self.policy.is_some_and(|policy| !policy.spares_lasting_keys())
    }

    /// Describes the risk and its remedy, if the server can evict.
    pub fn warning(self, has_quarantines: bool) -> Option<String> {
        let remedy = match self.policy? {
            EvictionPolicy::CACHE_MODE => "start it without --cache_mode",
            _ => "set its policy to noeviction",
        };
        let effect = match (has_quarantines && !self.is_ignored, self.count) {
            (true, Some(_)) => "stops voting when it does",
            (true, None) => "drops live locks unnoticed when it does, since INFO shows no evicted_keys",
            (false, _) => "drops live locks when it does",
        };
        Some(format!("this primary may evict keys, and {effect}: {remedy}"))
    }

    pub fn reason(self) -> NoVoteReason {
        NoVoteReason::Evicting(self.policy.unwrap_or_else(|| EvictionPolicy::named(b"noeviction")))
    }
}
