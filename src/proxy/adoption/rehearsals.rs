//! What this proxy has found that the switch of each pending pattern would break.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use redlock_adopt::limits::SCRIPT_BYTES;
use redlock_adopt::{Adopt, Cause, LockCode, Refusals, ScriptDigest, ScriptTexts};
use redlock_locks::adopted::AdoptedLocks;
use redlock_locks::primary::MaxTtl;
use redlock_resp::parse_integer;

use crate::command::{CommandError, glob};
use crate::limits::UNSEEN_SCRIPTS;

pub(super) struct Rehearsals {
    locks: Arc<AdoptedLocks>,
    adopt: Arc<Adopt>,
    max_ttl: MaxTtl,
    patterns: HashMap<Bytes, Pending>,
}

#[derive(Default)]
struct Pending {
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
    fn note_refusal(&self, error: &CommandError) {
        if let Some(remedy) = error.remedy() {
            tracing::warn!(error = error.to_string(), "lock code is refused after the switch: {remedy}");
            self.refusals.lock().note_error(error);
        }
    }
}

/// One proxy's findings for a pattern.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) is_switched: bool,
    pub(super) causes: BTreeSet<String>,
    /// The databases of the locks.
    pub(super) databases: Vec<u32>,
    /// Why the proxy cannot grant a lock, or nothing.
    pub(super) failure: String,
}

impl Findings {
    pub(super) fn encode(&self) -> String {
        let causes: Vec<&str> = self.causes.iter().map(String::as_str).collect();
        let databases: Vec<String> = self.databases.iter().map(u32::to_string).collect();
        format!("{} {} {} {}", self.is_switched, causes.join(","), databases.join(","), self.failure)
    }

    pub(super) fn parse(content: &[u8]) -> Option<Self> {
        let database = |text: &str| text.parse().ok();
        let mut fields = str::from_utf8(content).ok()?.splitn(4, ' ');
        Some(Self {
            is_switched: fields.next()?.parse().ok()?,
            causes: fields.next()?.split_terminator(',').map(str::to_owned).collect(),
            databases: fields.next()?.split_terminator(',').map(database).collect::<Option<_>>()?,
            failure: fields.next()?.to_owned(),
        })
    }
}

impl Rehearsals {
    pub(super) fn new(locks: &Arc<AdoptedLocks>, adopt: &Arc<Adopt>, max_ttl: MaxTtl) -> Arc<Self> {
        Arc::new(Self {
            locks: Arc::clone(locks),
            adopt: Arc::clone(adopt),
            max_ttl,
            patterns: adopt.pending_patterns().iter().map(|pattern| (pattern.clone(), Pending::default())).collect(),
        })
    }

    /// Lets one call of each of the unseen scripts of `pattern` get `NOSCRIPT`.
    pub(super) fn ask_for_scripts(&self, pattern: &[u8]) {
        let Some(pending) = self.patterns.get(pattern) else { return };
        for call in pending.unseen.lock().values_mut().filter(|call| call.asking == Asking::Unneeded) {
            call.asking = Asking::Possible;
        }
    }

    /// Whether `adopt switch` has found this script's text missing, and no client has been asked for it.
    pub(super) fn may_ask_for(&self, digest: ScriptDigest) -> bool {
        let is_possible =
            |pending: &Pending| pending.unseen.lock().get(&digest).is_some_and(|it| it.asking == Asking::Possible);
        self.patterns.values().any(is_possible)
    }

    /// Returns whether the caller is the first to ask a client for this script's text.
    pub(super) fn begin_asking_for(&self, digest: ScriptDigest) -> bool {
        let mut is_first = false;
        for pending in self.patterns.values() {
            if let Some(call) = pending.unseen.lock().get_mut(&digest) {
                is_first |= std::mem::replace(&mut call.asking, Asking::Done) == Asking::Possible;
            }
        }
        is_first
    }

    /// Notes a finding for the patterns of `key`, if it is pending.
    pub(super) fn note(&self, key: &[u8], note: impl Fn(&mut Refusals)) {
        if self.adopt.is_pending(key) {
            self.of(key).for_each(|pending| note(&mut pending.refusals.lock()));
        }
    }

    /// Notes a finding for every pending pattern.
    pub(super) fn note_all(&self, note: impl Fn(&[u8], &mut Refusals)) {
        self.patterns.iter().for_each(|(pattern, pending)| note(pattern, &mut pending.refusals.lock()));
    }

    /// Keeps a call of an unseen script, to judge it when its text is known.
    pub(super) fn note_unseen(&self, digest: ScriptDigest, words: &[Bytes], database: u32) {
        for pending in words.iter().skip(3).flat_map(|word| self.of(word)) {
            let mut unseen = pending.unseen.lock();
            if let Some(call) = unseen.get_mut(&digest) {
                call.raise_numbers(words);
                continue;
            }
            if unseen.len() >= UNSEEN_SCRIPTS {
                pending.refusals.lock().note(Cause::Scripts);
                continue;
            }

            let longest = SCRIPT_BYTES / words.len();
            let kept = words.iter().map(|word| Bytes::copy_from_slice(word.get(..longest).unwrap_or(word)));
            let words: Vec<Bytes> = kept.collect();
            unseen.insert(digest, UnseenCall { raised: words.clone(), words, database, asking: Asking::Unneeded });
        }
    }

    pub(super) fn unseen(&self, pattern: &[u8]) -> Vec<ScriptDigest> {
        self.patterns.get(pattern).map_or_default(|pending| pending.unseen.lock().keys().copied().collect())
    }

    /// Judges the kept calls of those scripts that are known by now.
    pub(super) fn judge_seen(&self, pattern: &[u8], texts: &ScriptTexts) {
        let Some(pending) = self.patterns.get(pattern) else { return };
        let seen: Vec<_> = pending.unseen.lock().extract_if(|digest, _| texts.knows(*digest)).collect();
        for (_, call) in seen {
            if let Err(error) = self.foresee_kept(&call, texts) {
                pending.note_refusal(&error);
            }
        }
    }

    fn foresee_kept(&self, call: &UnseenCall, texts: &ScriptTexts) -> Result<(), CommandError> {
        let foresee = |words: &[Bytes]| {
            let codes = self.adopt.read_all(words, usize::MAX, texts)?;
            codes.iter().try_for_each(|code| code.check_database(call.database).and_then(|()| self.foresee(code)))
        };

        // No client may have sent the copy, so only its ttl counts.
        let _ = foresee(&call.raised);
        foresee(&call.words)
    }

    /// Notes the ttl of `code`, and fails if adoption would refuse it.
    pub(super) fn foresee(&self, code: &LockCode) -> Result<(), CommandError> {
        let ttl_ms = match code.foresee(self.locks.coordinator().wall_clock_ms()) {
            Err(CommandError::AdoptedClock) => return Ok(()),
            foreseen => foreseen?,
        };
        self.note(code.resource.as_bytes(), |refusals| refusals.note_ttl(ttl_ms));

        let largest_ms = self.largest_ttl_ms();
        if ttl_ms > largest_ms { Err(CommandError::AdoptedTtl { command: code.name, largest_ms }) } else { Ok(()) }
    }

    /// Returns the causes and the databases of `pattern`.
    pub(super) fn findings(&self, pattern: &[u8]) -> Findings {
        let Some(pending) = self.patterns.get(pattern) else { return Findings::default() };
        let mut refusals = pending.refusals.lock().clone();
        if !pending.unseen.lock().is_empty() {
            refusals.note(Cause::Scripts);
        }

        Findings {
            causes: refusals.causes(self.largest_ttl_ms()).map(str::to_owned).collect(),
            databases: refusals.databases().collect(),
            ..Findings::default()
        }
    }

    fn of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a Pending> {
        self.patterns.iter().filter(|(pattern, _)| glob::matches_key(pattern, key)).map(|(_, pending)| pending)
    }

    fn largest_ttl_ms(&self) -> u64 {
        self.locks.longest_adopted(self.max_ttl.ttl())
    }
}
