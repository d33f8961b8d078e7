//! Tracks which key patterns are adopted, by this proxy or by any other.
//!
//! Proxies are reconfigured one at a time, so a holder's next command may reach a proxy that lacks its lock's pattern. Each
//! proxy therefore writes its patterns to a sorted set on the primaries, the *listing*, and a background task reads those of
//! the others. From the listing and the configuration, a pattern's [`Usage`] decides whether its keys are relayed or served.
//!
//! An entry of the listing is a letter, followed by the pattern:
//!
//! | letter | meaning |
//! |---|---|
//! | `s` | Locks with shadows may be held |
//! | `u` | Locks without shadows may be held |
//! | `r` | A proxy that adopts the pattern without shadows is running |
//!
//! An entry lasts for 2 × (`max_ttl_ms` + 20 s), or for 30 s if its letter is `r`. A proxy writes it every 10 s while it adopts the
//! pattern, renews one of its locks, or knows of a long one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use redlock_adopt::{Adopt, shown};
use redlock_core::adoption::{Listed, Setting, Stage, Usage};
use redlock_locks::adopted::AdoptedLocks;
use redlock_locks::primary::MaxTtl;
use redlock_locks::set::Primaries;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::{sleep, timeout};

use super::claims::Claim;
use crate::command::CommandError;
use crate::limits::{MET_TIME, PEER_INTERVAL, RECONNECT_MAX};

const SHADOWED: &[u8] = b"s";
const UNSHADOWED: &[u8] = b"u";
const RUNNING: &[u8] = b"r";

pub(super) struct Patterns {
    locks: Arc<AdoptedLocks>,
    max_ttl: MaxTtl,
    /// The configured patterns.
    own: Arc<Adopt>,
    known: watch::Sender<Arc<Known>>,
    /// Set once the listing has been read, and the other proxies have had the time to learn this one's patterns.
    announced: SetOnce<()>,
    /// Set after the first attempt at that.
    tried: SetOnce<()>,
    /// Whether any pattern is known. Every relayed request reads it.
    has_any: AtomicBool,
    outdated: Notify,
}

/// The configured patterns, followed by the others in the listing.
pub(super) struct Known {
    pub(super) adopt: Adopt,
    pub(super) patterns: Vec<Arc<Pattern>>,
}

pub(super) struct Pattern {
    pub(super) text: Bytes,
    pub(super) usage: Mutex<Usage>,
    pub(super) claim: Arc<Claim>,
    /// Whether one of its locks has been met on the upstream since that was last stored.
    pub(super) was_met: AtomicBool,
}

impl Known {
    /// Returns the patterns that match `key`. Another proxy's must not affect a key that this one adopts.
    pub(super) fn of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Pattern> {
        let is_adopted = self.adopt.is_adopted(key);
        let matching = self.adopt.positions_matching(key).map(|position| &*self.patterns[position]);
        matching.filter(move |pattern| !is_adopted || pattern.setting() != Setting::Absent)
    }

    pub(super) fn stage_of(&self, key: &[u8]) -> Stage {
        let stage = || self.of(key).map(Pattern::stage).max();
        self.adopt.matches(key).then(stage).flatten().unwrap_or(Stage::Relayed)
    }

    /// Whether a configured pattern of `key` is in use. Any other may be another application's.
    pub(super) fn is_own(&self, key: &[u8]) -> bool {
        let is_in_use = |pattern: &Pattern| pattern.setting() != Setting::Absent && pattern.stage() != Stage::Relayed;
        self.adopt.matches(key) && self.of(key).any(is_in_use)
    }

    /// Replaces a refusal by a temporary error, unless a proxy is known to adopt `key`. The listing may have been read since the
    /// command arrived.
    pub(super) fn qualify(&self, key: &[u8], error: CommandError) -> CommandError {
        let may_be_relayed = self.adopt.matches(key) && self.of(key).all(Pattern::may_be_relayed);
        if may_be_relayed && error.remedy().is_some() { CommandError::AdoptedUndecided } else { error }
    }

    pub(super) fn note_met(&self, key: &[u8]) {
        let own = self.of(key).filter(|pattern| pattern.setting() != Setting::Absent);
        own.for_each(|pattern| pattern.was_met.store(true, Ordering::Relaxed));
    }
}

impl Pattern {
    fn new(text: &Bytes, setting: Setting, locks: &Arc<AdoptedLocks>, max_ttl: &MaxTtl) -> Arc<Self> {
        Arc::new(Self {
            text: text.clone(),
            usage: Usage::new(setting).into(),
            claim: Claim::new(locks, text, max_ttl.clone()),
            was_met: AtomicBool::new(false),
        })
    }

    pub(super) fn stage(&self) -> Stage {
        self.usage.lock().stage()
    }

    pub(super) fn may_be_relayed(&self) -> bool {
        let usage = self.usage.lock();
        usage.is_undecided() || usage.stage() == Stage::Relayed
    }

    pub(super) fn setting(&self) -> Setting {
        self.usage.lock().setting()
    }

    /// Returns the name of the flag that lasts for [`MET_TIME`] after one of its locks was met on the upstream.
    pub(super) fn met_flag(&self) -> Vec<u8> {
        [b"met:", &self.text[..]].concat()
    }

    fn entry(&self, kind: &[u8]) -> Bytes {
        [kind, &self.text].concat().into()
    }
}

impl Patterns {
    pub(super) fn new(locks: &Arc<AdoptedLocks>, own: Arc<Adopt>, max_ttl: &MaxTtl) -> Arc<Self> {
        let adopted = own.patterns().iter().map(|text| Pattern::new(text, Setting::Adopted, locks, max_ttl));
        let pending = own.pending_patterns().iter().map(|text| Pattern::new(text, Setting::Pending, locks, max_ttl));
        let known = Known { adopt: Adopt::clone(&own), patterns: adopted.chain(pending).collect() };

        Arc::new(Self {
            locks: Arc::clone(locks),
            max_ttl: max_ttl.clone(),
            own,
            has_any: AtomicBool::new(!known.patterns.is_empty()),
            tried: SetOnce::new(),
            known: watch::Sender::new(Arc::new(known)),
            announced: SetOnce::new(),
            outdated: Notify::new(),
        })
    }

    pub(super) fn own(&self) -> &Adopt {
        &self.own
    }

    pub(super) fn known(&self) -> Arc<Known> {
        Arc::clone(&self.known.borrow())
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Known>> {
        self.known.subscribe()
    }

    #[inline]
    pub(super) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    pub(super) async fn tried(&self) {
        self.tried.wait().await;
    }

    /// Has the listing read again.
    pub(super) fn outdate(&self) {
        self.outdated.notify_one();
    }

    pub(super) async fn announced(&self) {
        self.announced.wait().await;
    }

    /// Keeps the patterns current, for as long as the proxy runs. `call` tells the other proxies to read the listing.
    pub(super) async fn run(self: Arc<Self>, primaries: Arc<Primaries>, call: impl Fn()) {
        while !self.announce(&primaries, &call).await {
            let _ = self.tried.set(());
            let _ = timeout(RECONNECT_MAX, self.outdated.notified()).await;
        }
        let _ = self.tried.set(());

        loop {
            if self.has_any() {
                let _ = timeout(PEER_INTERVAL, self.outdated.notified()).await;
            } else {
                self.outdated.notified().await;
            }

            while !self.update(&primaries).await {
                sleep(RECONNECT_MAX).await;
            }
            let _ = timeout(PEER_INTERVAL / 2, self.store_met()).await;
        }
    }

    /// Lists this proxy's patterns, and waits for the others to learn those that are new. Returns whether a quorum has answered.
    async fn announce(&self, primaries: &Primaries, call: impl Fn()) -> bool {
        let Some(before) = self.exchange(primaries, &[]).await else { return false };
        self.learn(&before);
        let known = self.known();
        let mut adopted = known.patterns.iter().filter(|pattern| pattern.stage() > Stage::Followed);
        let is_news = adopted.any(|pattern| self.entries_of(pattern).any(|entry| !before.contains(&entry)));

        if !self.update(primaries).await {
            return false;
        }
        if is_news {
            call();
            sleep(self.locks.coordinator().answer_time()).await;
        }

        known.patterns.iter().for_each(|pattern| pattern.usage.lock().note_announced());
        let _ = self.announced.set(());
        true
    }

    /// Lists the patterns that this proxy uses, and learns the others'. Returns whether a quorum has answered.
    async fn update(&self, primaries: &Primaries) -> bool {
        let known = self.known();
        // The proxy that has granted a long lock may be gone, or have other patterns by now.
        for pattern in known.patterns.iter().filter(|pattern| pattern.stage() == Stage::Followed) {
            let is_long = timeout(self.locks.coordinator().answer_time(), pattern.claim.is_for_long_lock());
            if is_long.await == Ok(true) {
                pattern.usage.lock().note_prolonged();
            }
        }

        let used: Vec<_> = known.patterns.iter().filter(|pattern| pattern.usage.lock().begin_listing()).collect();
        let entries: Vec<_> = used.iter().flat_map(|pattern| self.entries_of(pattern)).collect();

        let listing = self.exchange(primaries, &entries).await;
        match &listing {
            Some(listing) => self.learn(listing),
            None => used.iter().for_each(|pattern| pattern.usage.lock().note_prolonged()),
        }
        listing.is_some()
    }

    async fn exchange(&self, primaries: &Primaries, entries: &[Bytes]) -> Option<BTreeSet<Bytes>> {
        // An entry outlasts a lock that is renewed just before it ends, by a proxy that then fails.
        let life = 2 * self.longest_lock();
        let life_of = |entry: &Bytes| if entry.starts_with(RUNNING) { 3 * PEER_INTERVAL } else { life };
        let entries: Vec<_> = entries.iter().map(|entry| (entry.clone(), life_of(entry))).collect();
        primaries.list_patterns(&entries, self.locks.coordinator().wall_clock_ms()?, life).await
    }

    fn learn(&self, listing: &BTreeSet<Bytes>) {
        let known = self.known();
        let mut patterns = known.patterns.clone();
        for entry in listing.iter().filter(|entry| entry.starts_with(SHADOWED)) {
            let text = entry.slice(SHADOWED.len()..);
            if patterns.iter().all(|pattern| pattern.text != text) {
                tracing::info!(
                    pattern = shown(&text),
                    "another proxy adopts a pattern; this one serves its held locks"
                );
                patterns.push(Pattern::new(&text, Setting::Absent, &self.locks, &self.max_ttl));
            }
        }

        let now = self.locks.coordinator().clock().now();
        for pattern in &patterns {
            let has = |kind| listing.contains(&pattern.entry(kind));
            // A proxy that lacks the pattern finds a lock only by its shadow.
            let has_locks = has(SHADOWED) || (has(UNSHADOWED) && pattern.setting() == Setting::Pending);
            let listed = Listed { has_locks, without_shadows: has(RUNNING) };
            pattern.usage.lock().note_listing(listed, now, now.after(self.longest_lock()));
        }
        patterns.retain(|pattern| pattern.setting() != Setting::Absent || pattern.stage() != Stage::Relayed);

        if !patterns.iter().map(|pattern| &pattern.text).eq(known.patterns.iter().map(|pattern| &pattern.text)) {
            let others = patterns.iter().filter(|pattern| pattern.setting() == Setting::Absent);
            let others: Vec<_> = others.map(|pattern| pattern.text.clone()).collect();
            self.has_any.store(!patterns.is_empty(), Ordering::Relaxed);
            self.known.send_replace(Arc::new(Known { adopt: self.own.and_pending(&others), patterns }));
        }
    }

    /// Stores which patterns' locks have been met on the upstream.
    pub(super) async fn store_met(&self) {
        for pattern in &self.known().patterns {
            if pattern.was_met.swap(false, Ordering::Relaxed)
                && self.locks.extend_flag(&pattern.met_flag(), MET_TIME, 0).await.is_err()
            {
                pattern.was_met.store(true, Ordering::Relaxed);
            }
        }
    }

    fn entries_of<'a>(&self, pattern: &'a Pattern) -> impl Iterator<Item = Bytes> + use<'a> {
        let has_shadows = self.own.has_shadows || pattern.setting() != Setting::Adopted;
        let kinds: &[&[u8]] = if has_shadows { &[SHADOWED] } else { &[UNSHADOWED, RUNNING] };
        kinds.iter().map(|kind| pattern.entry(kind))
    }

    /// Returns how long a short lock may last after the last read of the listing that has shown its pattern.
    fn longest_lock(&self) -> Duration {
        Duration::from_millis(self.max_ttl.ttl().as_millis()) + 2 * PEER_INTERVAL
    }
}
