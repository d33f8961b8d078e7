//! Decides for each pattern where new locks begin.
//!
//! A holder's commands must all reach its lock, so no lock begins on the primaries while another proxy still relays its
//! pattern. That follows from the proxies' messages, which may be lost. Shadows exclude a proxy that has been missed, as they do
//! a client that bypasses the proxies.
//!
//! The primaries store two facts about a pattern: its *switch*, which `adopt switch` sets, and a flag that it is *in use*, which
//! the proxies extend while they begin its locks there.
//!
//! A proxy that adopts a pattern first scans the upstream for up to 2 s. It sets the pattern's mark unless that scan is
//! complete and finds no lock, and it has seen no proxy relay the pattern. It then stores that the pattern is in use,
//! and later proxies skip the scan. `adopt switch` stores that first, has all proxies read it, marks the pattern, and
//! only then sets the switch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use redlock_adopt::{Adopt, ScriptDigest, shown};
use redlock_core::lock::Resource;
use redlock_locks::adopted::AdoptedLocks;
use redlock_locks::primary::MaxTtl;
use redlock_metrics::counters::Counters;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::claims::Claim;
use super::marks::Mark;
use super::probe::UpstreamProbe;
use crate::command::CommandError;
use crate::limits::{
    FLAG_JITTER_MS, IN_USE_TIME, PATTERNS_FLAG_TIME, PEER_INTERVAL, RECONNECT_MAX, SCAN_PAUSE_MAX, SWITCH_READ_TIME,
};

/// How this proxy treats a pattern's keys. Among overlapping patterns, the last in this order applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Requests are relayed.
    Relayed,
    /// A lock is served where it lives, and new ones begin on the upstream.
    Upstream,
    /// New locks are to begin on the primaries, once those on the upstream have been marked.
    Undecided,
    /// New locks begin on the primaries.
    Primaries,
}

/// What the other proxies of the same upstream do with a pattern.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each may be true of another proxy")]
pub(super) struct Company {
    pub(super) relays: bool,
    /// Like `relays`, for a running proxy that does not even have the pattern pending.
    pub(super) lacks: bool,
    pub(super) adopts: bool,
    pub(super) adopts_without_shadows: bool,
}

pub(super) struct Switches {
    locks: Arc<AdoptedLocks>,
    adopt: Arc<Adopt>,
    max_ttl: MaxTtl,
    patterns: Vec<Pattern>,
    pub(super) upstream: UpstreamProbe,
    /// When the other proxies have had the time to answer this one's first call.
    met_by: OnceLock<Instant>,
    is_upstream_a_primary: AtomicBool,
    changed: Notify,
}

pub(super) struct Pattern {
    pub(super) text: Bytes,
    is_pending: bool,
    max_ttl: MaxTtl,
    facts: Mutex<Facts>,
    updating: tokio::sync::Mutex<()>,
    pub(super) mark: Mark,
    pub(super) claim: Arc<Claim>,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is learned separately")]
struct Facts {
    company: Company,
    is_switched: bool,
    /// Whether a lock may be on the primaries. It stays set, since such a lock may be renewed for ever.
    is_served: bool,
    coverage: Coverage,
    /// Whether a scan for the upstream's locks has been completed.
    is_scanned: bool,
    /// Whether this proxy has stored that the pattern is in use, since another last relayed it.
    is_use_stored: bool,
    /// When a lock was last renewed on the primaries while none could begin there.
    renewed_at: Option<Instant>,
}

/// Whether the pattern's mark covers the locks that were taken before its adoption.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Coverage {
    #[default]
    Unknown,
    /// Another proxy has relayed the pattern, so a scan may miss its last commands.
    Outdated,
    Complete,
}

impl Pattern {
    pub(super) fn stage(&self) -> Stage {
        let Facts { company, is_switched, is_served, coverage, .. } = *self.facts.lock();

        // Such a proxy would not see a lock on the upstream.
        if company.adopts_without_shadows {
            return Stage::Primaries;
        }

        match (self.is_pending, coverage) {
            (true, _) if is_switched && !company.lacks => Stage::Primaries,
            (true, _) if is_served => Stage::Upstream,
            (true, _) => Stage::Relayed,
            (false, _) if company.relays => Stage::Upstream,
            (false, Coverage::Complete) => Stage::Primaries,
            (false, Coverage::Unknown | Coverage::Outdated) => Stage::Undecided,
        }
    }

    /// Whether the pattern is in `adopt`, or has been switched.
    pub(super) fn is_adopted(&self) -> bool {
        !self.is_pending || self.facts.lock().is_switched
    }

    pub(super) fn company(&self) -> Company {
        self.facts.lock().company
    }

    pub(super) fn note_renewal(&self) {
        self.facts.lock().renewed_at = Some(Instant::now());
    }

    /// Whether a lock may still be on the primaries, although none begins there.
    pub(super) fn has_recent_renewal(&self) -> bool {
        let max_ttl = Duration::from_millis(self.max_ttl.ttl().as_millis());
        self.facts.lock().renewed_at.is_some_and(|at| at.elapsed() < max_ttl + 2 * PEER_INTERVAL)
    }
}

impl Switches {
    pub(super) fn new(
        locks: &Arc<AdoptedLocks>,
        adopt: &Arc<Adopt>,
        max_ttl: &MaxTtl,
        upstream: UpstreamProbe,
    ) -> Arc<Self> {
        let pattern = |text: &Bytes| Pattern {
            text: text.clone(),
            is_pending: adopt.pending_patterns().contains(text),
            max_ttl: max_ttl.clone(),
            facts: Mutex::default(),
            updating: tokio::sync::Mutex::default(),
            mark: Mark::new(locks, text),
            claim: Claim::new(locks, text, max_ttl.clone()),
        };

        Arc::new(Self {
            locks: Arc::clone(locks),
            adopt: Arc::clone(adopt),
            max_ttl: max_ttl.clone(),
            patterns: adopt.patterns().iter().chain(adopt.pending_patterns()).map(pattern).collect(),
            upstream,
            met_by: OnceLock::new(),
            is_upstream_a_primary: AtomicBool::default(),
            changed: Notify::new(),
        })
    }

    pub(super) fn patterns(&self) -> &[Pattern] {
        &self.patterns
    }

    pub(super) fn find(&self, text: &[u8]) -> Option<&Pattern> {
        self.patterns.iter().find(|pattern| pattern.text == text)
    }

    /// Returns the patterns that match `key`.
    pub(super) fn of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Pattern> {
        self.adopt.positions_matching(key).map(|position| &self.patterns[position])
    }

    pub(super) fn stage_of(&self, key: &[u8]) -> Stage {
        self.of(key).map(Pattern::stage).max().unwrap_or(Stage::Relayed)
    }

    /// Whether a pattern of `key` has a mark.
    pub(super) async fn is_marked(&self, key: &[u8]) -> Result<bool, String> {
        let marks = self.of(key).map(|pattern| pattern.mark.is_set());
        Ok(Box::pin(try_join_all(marks)).await?.contains(&true))
    }

    pub(super) fn is_upstream_a_primary(&self) -> bool {
        self.is_upstream_a_primary.load(Ordering::Relaxed)
    }

    /// Finds out whether the upstream is a primary under another address, so that a shadow would take the place of a record.
    async fn check_upstream(&self) {
        let mut pause = RECONNECT_MAX;
        loop {
            match self.shares_keys_with_upstream().await {
                Some(false) => return,
                Some(true) => break,
                None => sleep(pause).await,
            }
            pause = SCAN_PAUSE_MAX.min(2 * pause);
        }
        self.is_upstream_a_primary.store(true, Ordering::Relaxed);
        tracing::error!("the upstream is one of the primaries, so the commands on adopted locks are refused");
    }

    /// A marker proves nothing, since a server keeps it when it leaves the set. A flag that has just been written does.
    async fn shares_keys_with_upstream(&self) -> Option<bool> {
        if !self.upstream.has_key(Resource::reserved(b"marker").as_bytes()).await? {
            return Some(false);
        }

        let flag = format!("echo:{:x}", self.locks.coordinator().entropy().jitter());
        self.locks.extend_flag(flag.as_bytes(), PEER_INTERVAL, 0).await.ok()?;
        // That primary may be slower than the quorum.
        sleep(self.locks.coordinator().answer_time()).await;
        self.upstream.has_key(&AdoptedLocks::key_of_flag(flag.as_bytes())).await
    }

    /// Whether the commands on `key`, which matches a pattern, are relayed.
    pub(super) fn relays(&self, key: &[u8]) -> bool {
        !self.adopt.pending_patterns().is_empty() && self.stage_of(key) == Stage::Relayed
    }

    pub(super) fn relays_all(&self) -> bool {
        self.patterns.iter().all(|pattern| pattern.is_pending && pattern.stage() == Stage::Relayed)
    }

    pub(super) fn note_company(&self, pattern: &Pattern, company: Company) {
        let mut facts = pattern.facts.lock();
        if std::mem::replace(&mut facts.company, company) == company {
            return;
        }

        facts.is_served |= company.adopts;
        if company.relays {
            facts.coverage = Coverage::Outdated;
            facts.is_use_stored = false;
        } else if company.adopts_without_shadows {
            facts.coverage = Coverage::Complete;
        }
        self.changed.notify_one();
    }

    /// Keeps the stages current, for as long as the proxy runs.
    pub(super) async fn run(self: Arc<Self>, counters: Arc<Counters>) {
        let clock = self.locks.coordinator().clock();
        let mut scans = JoinSet::new();
        let mut has_scanner = vec![false; self.patterns.len()];
        if self.adopt.has_shadows && !self.patterns.is_empty() {
            let switches = Arc::clone(&self);
            scans.spawn(clock.host(async move { switches.check_upstream().await }));
        }

        loop {
            let pause = if self.update_all().await { PEER_INTERVAL } else { RECONNECT_MAX };
            counters.adopt_patterns_on_upstream.set(self.count_marked().await);
            for (index, pattern) in self.patterns.iter().enumerate() {
                if self.needs_scan(pattern) && !std::mem::replace(&mut has_scanner[index], true) {
                    scans.spawn(clock.host(Arc::clone(&self).mark_missed_locks(index)));
                }
            }

            tokio::select! {
                biased;
                () = sleep(pause) => {}
                () = self.changed.notified() => {}
            }
        }
    }

    /// Scans without a time limit. The mark may be too short if the first scan was cut off, or the pattern has been adopted before.
    async fn mark_missed_locks(self: Arc<Self>, index: usize) {
        let pattern = &self.patterns[index];
        let mut pause = RECONNECT_MAX;
        loop {
            let is_done = match self.upstream.longest_lock(&pattern.text, &self.adopt).await {
                Some(Some(longest)) => pattern.mark.extend(longest).await.is_ok(),
                Some(None) => true,
                None => false,
            };
            if is_done {
                pattern.facts.lock().is_scanned = true;
                return self.changed.notify_one();
            }

            if pause == RECONNECT_MAX {
                tracing::warn!(
                    pattern = shown(&pattern.text),
                    "cannot scan the upstream for earlier locks, and will try again: `upstream` needs a user that may run SCAN \
                     and scripts on the pattern"
                );
            }
            sleep(pause).await;
            pause = SCAN_PAUSE_MAX.min(2 * pause);
        }
    }

    fn needs_scan(&self, pattern: &Pattern) -> bool {
        self.adopt.has_shadows && pattern.stage() == Stage::Primaries && !pattern.facts.lock().is_scanned
    }

    /// Returns whether the primaries have answered for all patterns.
    pub(super) async fn update_all(&self) -> bool {
        join_all(self.patterns.iter().map(|pattern| self.update(pattern))).await.iter().all(Result::is_ok)
    }

    /// Reads what the primaries store about each pattern, and changes nothing there.
    pub(super) async fn read_all(&self) -> Result<(), String> {
        try_join_all(self.patterns.iter().map(|pattern| self.read(pattern))).await.map(drop)
    }

    /// Returns how many patterns may have locks on the upstream. One that has not been scanned, or whose mark cannot be read, counts.
    async fn count_marked(&self) -> u64 {
        let mut count = 0;
        for pattern in self.patterns.iter().filter(|_| self.adopt.has_shadows) {
            count += u64::from(self.needs_scan(pattern) || pattern.mark.is_set().await != Ok(false));
        }
        count
    }

    /// Ends the stage [`Stage::Undecided`] of `key`.
    pub(super) async fn decide(&self, key: &[u8]) -> Result<(), String> {
        let undecided = self.of(key).filter(|pattern| pattern.stage() == Stage::Undecided);
        try_join_all(undecided.map(|pattern| self.update(pattern))).await.map(drop)
    }

    /// Reads what the primaries store about `pattern`, and moves on to them if nothing prevents that.
    pub(super) async fn update(&self, pattern: &Pattern) -> Result<(), String> {
        let met_by = *self.met_by.get_or_init(|| Instant::now() + self.locks.coordinator().answer_time());
        if !self.locks.coordinator().has_primaries() {
            return Err(CommandError::NoPrimaries.to_string());
        }

        let _turn = pattern.updating.lock().await;
        let use_left = self.read(pattern).await?;

        let is_undecided = || self.adopt.has_shadows && pattern.stage() == Stage::Undecided;
        if is_undecided() {
            sleep_until(met_by).await;
        }
        if is_undecided() {
            let was_relayed = pattern.facts.lock().coverage == Coverage::Outdated;
            self.cover(pattern, was_relayed).await?;
        }

        let is_in_use = !self.adopt.has_shadows || pattern.stage() == Stage::Primaries || pattern.has_recent_renewal();
        let is_due = use_left < Some(self.in_use_time() / 2) || !pattern.facts.lock().is_use_stored;
        if is_in_use && is_due {
            self.extend_use(&pattern.text).await?;
            pattern.facts.lock().is_use_stored = true;
        }
        Ok(())
    }

    /// Notes what the primaries store about `pattern`. Returns how long it stays in use.
    async fn read(&self, pattern: &Pattern) -> Result<Option<Duration>, String> {
        let flag = self.in_use_flag(&pattern.text);
        let (is_switched, in_use) =
            tokio::try_join!(self.locks.is_switched(&pattern.text), self.locks.read_flag(&flag))?;
        Self::note_stored(pattern, is_switched, in_use.is_some());
        Ok(in_use.map(|flag| flag.left))
    }

    fn note_stored(pattern: &Pattern, is_switched: bool, is_in_use: bool) {
        let mut facts = pattern.facts.lock();
        facts.is_switched = is_switched;
        facts.is_served |= is_switched || is_in_use;

        // The proxy that stored either has marked the earlier locks.
        if facts.coverage == Coverage::Unknown && (is_switched || is_in_use) {
            facts.coverage = Coverage::Complete;
        }
    }

    /// Marks `pattern` for as long as its locks on the upstream may last. If it `was_relayed`, some may yet arrive there.
    pub(super) async fn cover(&self, pattern: &Pattern, was_relayed: bool) -> Result<(), String> {
        let max_ttl = Duration::from_millis(self.max_ttl.ttl().as_millis());
        let scanned =
            timeout(SWITCH_READ_TIME, self.upstream.longest_lock(&pattern.text, &self.adopt)).await.ok().flatten();
        let longest = scanned.unwrap_or(Some(max_ttl));
        if was_relayed || longest.is_some() {
            pattern.mark.extend(longest.unwrap_or_default().max(max_ttl)).await?;
        }

        let mut facts = pattern.facts.lock();
        facts.is_scanned |= scanned.is_some();
        if !facts.company.relays {
            facts.coverage = Coverage::Complete;
            tracing::info!(pattern = shown(&pattern.text), "new locks of a pattern begin on the primaries");
        }
        Ok(())
    }

    /// Keeps the proxies of this upstream from relaying `pattern`, once they have read the flag.
    pub(super) async fn extend_use(&self, pattern: &[u8]) -> Result<(), String> {
        let extend = async |flag: Vec<u8>, time| self.locks.extend_flag(&flag, time, 0).await;
        let [any, own] = self.configuration_flags();
        tokio::try_join!(extend(self.in_use_flag(pattern), self.in_use_time()), extend(any, PATTERNS_FLAG_TIME))?;
        extend(own, PATTERNS_FLAG_TIME).await
    }

    /// Whether the last proxy that has stored a pattern as in use, perhaps days ago, had other patterns than this one.
    pub(super) async fn have_patterns_changed(&self) -> Result<bool, String> {
        let [any, own] = self.configuration_flags();
        let (any, own) = tokio::try_join!(self.locks.read_flag(&any), self.locks.read_flag(&own))?;
        Ok(own.map(|flag| flag.end_ms + FLAG_JITTER_MS) < any.map(|flag| flag.end_ms))
    }

    /// Returns the flag that every proxy of this upstream extends, and the one that those with the same patterns extend after it.
    fn configuration_flags(&self) -> [Vec<u8>; 2] {
        let mut digests: Vec<_> = self.patterns.iter().map(|it| ScriptDigest::of(&it.text).to_string()).collect();
        digests.sort_unstable();

        let any = format!("patterns:{}", self.upstream.tag());
        let own = format!("{any}:{}", ScriptDigest::of(digests.concat().as_bytes()));
        [any.into(), own.into()]
    }

    /// Returns what precedes the pattern in the key of its flag that it is in use.
    pub(super) fn prefix_of_flags(&self) -> Vec<u8> {
        AdoptedLocks::key_of_flag(&self.in_use_flag(b""))
    }

    fn in_use_flag(&self, pattern: &[u8]) -> Vec<u8> {
        [b"in-use:", self.upstream.tag().as_bytes(), b":", pattern].concat()
    }

    fn in_use_time(&self) -> Duration {
        IN_USE_TIME.max(Duration::from_millis(4 * self.max_ttl.ttl().as_millis()))
    }
}
