//! What this proxy knows about each pending pattern: whether its switch is set, and what setting it would break.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::probe::UpstreamProbe;
use crate::command::CommandError;
use crate::command::adopt::limits::{HANDED_OVER_SCRIPTS, SCRIPT_BYTES};
use crate::command::adopt::{
    Adopt, Cause, DryRun, LockCode, Passage, Refusals, ScriptDigest, ScriptTexts, SwitchChange, SwitchKeys,
    scripts_key, shown,
};
use crate::coordinator::Coordinator;
use crate::limits::{PEER_INTERVAL, RECONNECT_MAX, SWITCH_CHECK_TIME, UNSEEN_SCRIPTS, UPSTREAM_HANG_TIME};
use crate::primary::MaxTtl;
use crate::protocol::{Reply, parse_integer};
use crate::relay::ConnectOptions;

pub(crate) struct Switches {
    coordinator: Arc<Coordinator>,
    adopt: Arc<Adopt>,
    max_ttl: MaxTtl,
    patterns: HashMap<Bytes, Pending>,
    pub(in crate::session) upstream: UpstreamProbe,
    /// The scripts that have been loaded on the upstream, which sees them only inside the guard.
    loaded: Mutex<HashSet<ScriptDigest>>,
    has_logged_expiry: AtomicBool,
}

#[derive(Default)]
struct Pending {
    /// A switch stays set for this proxy, even if the servers lose it.
    is_set: AtomicBool,
    unseen: Mutex<HashMap<ScriptDigest, UnseenCall>>,
    refusals: Mutex<Refusals>,
}

/// The first call of a script whose text the proxy has not seen.
struct UnseenCall {
    words: Vec<Bytes>,
    /// A copy with the largest numbers of the later calls, since any may be a ttl.
    raised: Vec<Bytes>,
    database: u32,
    asking: Asking,
}

impl UnseenCall {
    fn raise_numbers(&mut self, later: &[Bytes]) {
        let has_same_form = self.words.len() == later.len() && self.words.get(2) == later.get(2);
        if !has_same_form {
            return;
        }

        for (kept, word) in self.raised.iter_mut().zip(later).skip(3) {
            if parse_integer(kept).is_some_and(|number| parse_integer(word) > Some(number)) {
                *kept = Bytes::copy_from_slice(word);
            }
        }
    }
}

/// Whether a client has been asked for a script's text, with `NOSCRIPT`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asking {
    /// No `adopt switch` has found the text missing.
    Unneeded,
    Possible,
    /// It is not repeated, since the client may have failed.
    Done,
}

impl Pending {
    fn unseen(&self) -> MutexGuard<'_, HashMap<ScriptDigest, UnseenCall>> {
        self.unseen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note_refusal(&self, error: &CommandError) {
        if let Some(remedy) = error.remedy() {
            tracing::warn!(error = error.to_string(), "lock code is refused after the switch: {remedy}");
            self.refusals().note_error(error);
        }
    }
}

/// One proxy's findings for a pattern.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) is_switched: bool,
    pub(super) causes: BTreeSet<String>,
    /// See [`Refusals::names`].
    pub(super) names: Vec<(u64, u32)>,
    /// Why the proxy cannot grant a lock, or nothing.
    pub(super) failure: String,
}

impl Findings {
    pub(super) fn encode(&self) -> String {
        let causes: Vec<&str> = self.causes.iter().map(String::as_str).collect();
        let names: Vec<String> = self.names.iter().map(|(hash, database)| format!("{hash:x}:{database}")).collect();
        format!("{} {} {} {}", self.is_switched, causes.join(","), names.join(","), self.failure)
    }

    pub(super) fn parse(content: &[u8]) -> Option<Self> {
        let name = |text: &str| {
            let (hash, database) = text.split_once(':')?;
            u64::from_str_radix(hash, 16).ok().zip(database.parse().ok())
        };
        let mut fields = str::from_utf8(content).ok()?.splitn(4, ' ');
        Some(Self {
            is_switched: fields.next()?.parse().ok()?,
            causes: fields.next()?.split_terminator(',').map(str::to_owned).collect(),
            names: fields.next()?.split_terminator(',').map(name).collect::<Option<_>>()?,
            failure: fields.next()?.to_owned(),
        })
    }
}

impl Switches {
    pub(in crate::session) fn new(
        coordinator: &Arc<Coordinator>,
        adopt: &Arc<Adopt>,
        max_ttl: MaxTtl,
        upstream: UpstreamProbe,
    ) -> Arc<Self> {
        Arc::new(Self {
            coordinator: Arc::clone(coordinator),
            adopt: Arc::clone(adopt),
            max_ttl,
            patterns: adopt.pending_patterns().iter().map(|pattern| (pattern.clone(), Pending::default())).collect(),
            upstream,
            loaded: Mutex::default(),
            has_logged_expiry: AtomicBool::new(false),
        })
    }

    pub(in crate::session) fn request_for(&self, code: &LockCode, form: SwitchKeys) -> Vec<Bytes> {
        let key = code.resource.as_bytes();
        let known = self.of(key).position(|pending| pending.is_set.load(Ordering::Relaxed));
        code.for_upstream(&self.adopt.switches(key), known, form)
    }

    /// Whether the script with this `text` is yet to be loaded on the upstream. Some programs generate one for each call, so
    /// only the first are.
    pub(in crate::session) fn begin_loading(&self, text: &[u8]) -> bool {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        loaded.len() < HANDED_OVER_SCRIPTS && loaded.insert(ScriptDigest::of(text))
    }

    /// Whether `pattern` is pending, and not known to be switched.
    pub(in crate::session) fn is_unset(&self, pattern: &[u8]) -> bool {
        self.patterns.get(pattern).is_some_and(|pending| !pending.is_set.load(Ordering::Relaxed))
    }

    pub(in crate::session) fn are_unset(&self, patterns: &[Bytes]) -> bool {
        patterns.iter().all(|pattern| self.is_unset(pattern))
    }

    /// Whether one of the switches of `key` is known to be set.
    pub(in crate::session) fn is_switched(&self, key: &[u8]) -> bool {
        self.of(key).any(|pending| pending.is_set.load(Ordering::Relaxed))
    }

    /// Returns the pending patterns that are not known to be switched.
    pub(in crate::session) fn unset(&self) -> Vec<Bytes> {
        self.patterns.keys().filter(|pattern| self.is_unset(pattern)).cloned().collect()
    }

    /// Reads the switches of `patterns`. Returns whether all are unset, or `None` if the upstream does not show one.
    pub(in crate::session) async fn read_on_upstream(
        self: Arc<Self>,
        patterns: Vec<Bytes>,
        client: ConnectOptions,
    ) -> Option<bool> {
        let found = join_all(patterns.iter().map(|pattern| self.upstream.is_set(pattern, &client))).await;
        for (pattern, _) in patterns.iter().zip(&found).filter(|(_, is_set)| **is_set == Some(true)) {
            self.note_switched(pattern);
        }

        let are_unset = self.are_unset(&patterns);
        if are_unset && found.contains(&None) { None } else { Some(are_unset) }
    }

    /// Notes those of `locks` that have no expiry, just before their release.
    pub(in crate::session) async fn check_expiries(&self, locks: &[Bytes], client: &ConnectOptions) {
        let check = async |lock: &Bytes| {
            if self.upstream.lacks_expiry(lock, client).await {
                self.note_missing_expiry(lock);
            }
        };
        join_all(locks.iter().map(check)).await;
    }

    pub(super) fn note_missing_expiry(&self, key: &[u8]) {
        self.note(key, |refusals| refusals.note(Cause::Expiry));
        if !self.has_logged_expiry.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                key = shown(key),
                "a pending lock had no expiry, and would end early after the switch: give it one; this is logged once"
            );
        }
    }

    pub(in crate::session) fn note_switched(&self, pattern: &[u8]) {
        if let Some(pending) = self.patterns.get(pattern) {
            pending.is_set.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a check has found this script's text missing, and no client has been asked for it.
    pub(in crate::session) fn may_ask_for(&self, digest: ScriptDigest) -> bool {
        let is_possible =
            |pending: &Pending| pending.unseen().get(&digest).is_some_and(|it| it.asking == Asking::Possible);
        self.patterns.values().any(is_possible)
    }

    /// Returns whether the caller is the first to ask a client for this script's text.
    pub(in crate::session) fn begin_asking_for(&self, digest: ScriptDigest) -> bool {
        let mut is_first = false;
        for pending in self.patterns.values() {
            if let Some(call) = pending.unseen().get_mut(&digest) {
                is_first |= std::mem::replace(&mut call.asking, Asking::Done) == Asking::Possible;
            }
        }
        is_first
    }

    /// Returns whether no confirmed `adopt switch` wants the texts of the scripts on `keys`.
    pub(in crate::session) async fn spares_scripts(
        self: Arc<Self>,
        keys: Vec<Bytes>,
        client: ConnectOptions,
    ) -> Option<bool> {
        let patterns: BTreeSet<&Bytes> = keys.iter().flat_map(|key| self.adopt.pending_patterns_of(key)).collect();
        for pattern in patterns {
            if self.upstream.exists(&scripts_key(pattern), &client).await? {
                return Some(false);
            }
        }
        Some(true)
    }

    /// Remembers that the upstream has shown the switch of `key` with this number. Returns `None` if there is none.
    pub(super) fn note_set(&self, key: &[u8], number: i64) -> Option<()> {
        let index = usize::try_from(number).ok()?.checked_sub(1)?;
        self.of(key).nth(index).map(|pending| pending.is_set.store(true, Ordering::Relaxed))
    }

    /// Notes a finding for the patterns of `key`, if it is pending.
    pub(in crate::session) fn note(&self, key: &[u8], note: impl Fn(&mut Refusals)) {
        if self.adopt.is_pending(key) {
            self.of(key).for_each(|pending| note(&mut pending.refusals()));
        }
    }

    /// Notes a finding for every pending pattern.
    pub(in crate::session) fn note_all(&self, note: impl Fn(&[u8], &mut Refusals)) {
        self.patterns.iter().for_each(|(pattern, pending)| note(pattern, &mut pending.refusals()));
    }

    /// Keeps a call of an unseen script, to judge it when its text is known. Returns whether it is the script's first.
    pub(in crate::session) fn note_unseen(&self, digest: ScriptDigest, words: &[Bytes], database: u32) -> bool {
        let mut is_first = false;
        for pending in words.iter().skip(3).flat_map(|word| self.of(word)) {
            let mut unseen = pending.unseen();
            if let Some(call) = unseen.get_mut(&digest) {
                call.raise_numbers(words);
                continue;
            }
            if unseen.len() >= UNSEEN_SCRIPTS {
                pending.refusals().note(Cause::Scripts);
                continue;
            }

            let longest = SCRIPT_BYTES / words.len();
            let kept = words.iter().map(|word| Bytes::copy_from_slice(word.get(..longest).unwrap_or(word)));
            let words: Vec<Bytes> = kept.collect();
            unseen.insert(digest, UnseenCall { raised: words.clone(), words, database, asking: Asking::Unneeded });
            is_first = true;
        }
        is_first
    }

    pub(in crate::session) fn forget_unseen(&self, digest: ScriptDigest) {
        for pending in self.patterns.values() {
            pending.unseen().remove(&digest);
        }
    }

    pub(super) fn unseen(&self, pattern: &[u8]) -> Vec<ScriptDigest> {
        self.patterns.get(pattern).map(|pending| pending.unseen().keys().copied().collect()).unwrap_or_default()
    }

    /// Judges the kept calls of those scripts that are known by now.
    pub(super) fn judge_seen(&self, pattern: &[u8], texts: &ScriptTexts) {
        let Some(pending) = self.patterns.get(pattern) else { return };
        let seen: Vec<_> = pending.unseen().extract_if(|digest, _| texts.knows(*digest)).collect();
        for (_, call) in seen {
            if let Err(error) = self.foresee_kept(&call, texts) {
                pending.note_refusal(&error);
            }
        }
    }

    fn foresee_kept(&self, call: &UnseenCall, texts: &ScriptTexts) -> Result<(), CommandError> {
        let foresee = |words: &[Bytes]| match self.adopt.passage(words, usize::MAX, texts, call.database) {
            Passage::Refused(error) => Err(error),
            passage => passage.codes().iter().try_for_each(|code| self.foresee(code)),
        };

        // No client may have sent the copy, so only its ttl counts.
        let _ = foresee(&call.raised);
        foresee(&call.words)
    }

    /// Like [`Self::dry_run`], for code that has run without the guard, and so in an unknown state.
    pub(in crate::session) fn foresee(&self, code: &LockCode) -> Result<(), CommandError> {
        for held in code.trial_states() {
            match code.dry_run_on(held.as_ref(), self.coordinator.wall_clock_ms()) {
                Ok(found) => self.note(code.resource.as_bytes(), |it| it.note_ttl(found.ttl_ms.unwrap_or(0))),
                Err(error) if held.is_none() => return Err(error),
                Err(error @ (CommandError::AdoptedScript { .. } | CommandError::AdoptedData(_))) => return Err(error),
                // The lock may never have that holder.
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Returns what adoption would make of `code`, which has run on the upstream in this `state`.
    pub(super) fn dry_run(&self, code: &LockCode, state: &[u8], texts: &ScriptTexts) -> Result<DryRun, CommandError> {
        for pending in self.of(code.resource.as_bytes()) {
            let kept = code.digest().and_then(|digest| pending.unseen().remove(&digest));
            // An expiry depends on the arguments. For other errors, a real state is better evidence than the trials.
            if let Some(Err(error @ CommandError::AdoptedNoExpiry(_))) =
                kept.map(|call| self.foresee_kept(&call, texts))
            {
                pending.note_refusal(&error);
            }
        }

        let largest_ms = self.largest_ttl_ms();
        match code.dry_run(state, self.coordinator.wall_clock_ms())? {
            DryRun { ttl_ms: Some(ttl_ms), .. } if ttl_ms > largest_ms => {
                self.note(code.resource.as_bytes(), |refusals| refusals.note_ttl(ttl_ms));
                Err(CommandError::AdoptedTtl { command: code.name, largest_ms })
            }
            found => Ok(found),
        }
    }

    /// Reads the switches on the primaries, for as long as the proxy runs. It may have missed a roll call.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            sleep(if self.read_all().await { PEER_INTERVAL } else { RECONNECT_MAX }).await;
        }
    }

    /// Returns whether all switches could be read.
    pub(crate) async fn read_all(&self) -> bool {
        let reads = self.patterns.iter().map(|(pattern, pending)| self.read(pattern, pending));
        join_all(reads).await.iter().all(Result::is_ok)
    }

    async fn read(&self, pattern: &[u8], pending: &Pending) -> Result<(), String> {
        if !self.coordinator.has_primaries() {
            return Err(CommandError::NoPrimaries.to_string());
        }

        if !pending.is_set.load(Ordering::Relaxed) && self.coordinator.is_switched(pattern).await? {
            pending.is_set.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Runs at startup. It cannot refuse: a replaced upstream looks the same, and its locks are on the primaries.
    pub(crate) fn warn_of_set_switches(&self) {
        for (pattern, _) in self.patterns.iter().filter(|(_, pending)| pending.is_set.load(Ordering::Relaxed)) {
            tracing::warn!(
                pattern = shown(pattern),
                "a pending pattern is already switched: if that is another application's switch, or one from an \
                 earlier move, a lock can have two holders until all clients use the proxies"
            );
        }
    }

    /// Reads the switch, and tries whether the primaries can grant.
    pub(super) async fn check(&self, pattern: &[u8]) -> Findings {
        let Some(pending) = self.patterns.get(pattern) else { return Findings::default() };
        for call in pending.unseen().values_mut().filter(|call| call.asking == Asking::Unneeded) {
            call.asking = Asking::Possible;
        }

        let trial = timeout(SWITCH_CHECK_TIME, async {
            self.read(pattern, pending).await?;
            self.coordinator.check_can_grant().await
        });
        let trial = trial.await.unwrap_or_else(|_| Err(format!("no quorum has answered within {SWITCH_CHECK_TIME:?}")));

        let mut refusals = pending.refusals().clone();
        if !pending.unseen().is_empty() {
            refusals.note(Cause::Scripts);
        }
        Findings {
            is_switched: pending.is_set.load(Ordering::Relaxed),
            causes: refusals.causes(self.largest_ttl_ms()).map(str::to_owned).collect(),
            names: refusals.names().collect(),
            failure: trial.err().unwrap_or_default(),
        }
    }

    /// Repeats a change on the primaries, once the upstream has made it.
    pub(in crate::session) async fn change(&self, SwitchChange { pattern, is_set, upstream }: SwitchChange) -> Reply {
        let Ok(Some(reply)) = timeout(UPSTREAM_HANG_TIME, upstream.get()).await else {
            return Reply::Error("UPSTREAMDOWN a switch needs the upstream, and may have changed there".into());
        };
        if reply.starts_with(b"-") {
            return Reply::Relayed(reply);
        }

        let stored = match (is_set, self.coordinator.has_primaries()) {
            (true, true) => self.coordinator.set_switch(&pattern).await,
            (false, true) => self.coordinator.clear_switch(&pattern).await,
            (true, false) => Err(CommandError::NoPrimaries.to_string()),
            (false, false) => Ok(()),
        };
        stored.map_or_else(|reason| Reply::Error(reason.into()), |()| Reply::OK)
    }

    fn of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Pending> {
        self.adopt.pending_patterns_of(key).filter_map(|pattern| self.patterns.get(pattern))
    }

    fn largest_ttl_ms(&self) -> u64 {
        self.coordinator.longest_adopted(self.max_ttl.ttl())
    }
}
