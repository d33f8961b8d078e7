//! Groups the locks that are relayed to the upstream by the pattern that would adopt them, and judges whether it could.
//!
//! Relaying must stay cheap, so calls are sampled: by their script, or by how their key begins, so that a busy kind does
//! not hide a rare one. Judging a call evaluates it. That is done for fewer still, and for each with a larger number than its
//! pattern has had, since that may be the longest ttl.

mod uses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use redlock_core::lock::Owner;
use redlock_resp::{CommandError, Head, NextWord, Words, parse_integer};

use self::uses::{Awaited, Use, spares_holder};
use crate::limits::{SCRIPT_BYTES, SURVEYED_DATABASES, SURVEYED_PATTERNS, SURVEYED_SCRIPTS};
use crate::{Adopt, HeldKey, Instruction, KeyChange, LockCode, SHOWN_BYTES, ScriptDigest, ScriptTexts};

/// This many first calls of a pattern or a script are judged.
const FIRST_CALLS: u32 = 32;
/// Then one in this many is. It is prime, so that it does not synchronize with a client's loop.
const SAMPLING: u32 = 8_191;
/// This many first calls on similar keys are noted in each period, and then one in this many.
const LOCK_SAMPLING: u32 = 127;
/// A call with more words is not judged.
const WORDS: usize = 16;
/// A longer number is a timestamp or a token, and no ttl.
const TTL_DIGITS: usize = 9;

/// The libraries that are known by how their keys begin.
const LIBRARIES: [(&str, &str); 7] = [
    ("job-lock:", "ShedLock"),
    ("lock4j:", "lock4j"),
    ("redbeat:", "celery-redbeat"),
    ("SINGLETONLOCK_", "celery-singleton"),
    ("rq:", "RQ"),
    ("rueidislock:", "rueidislock"),
    ("PHPREDIS_SESSION:", "phpredis"),
];

/// The relayed locks, by suggested pattern.
#[derive(Default)]
pub struct RelayedLocks {
    patterns: Mutex<BTreeMap<Vec<u8>, Surveyed>>,
    is_incomplete: AtomicBool,
    lock_calls: Sampler,
    /// The calls of scripts that are not known as lock code.
    script_calls: Sampler,
    deletions: Sampler,
    awaited: Awaited,
}

/// Counts calls by a hash of their kind.
struct Sampler([AtomicU32; 256]);

impl Default for Sampler {
    fn default() -> Self {
        Self([const { AtomicU32::new(0) }; 256])
    }
}

impl Sampler {
    fn sample_key(&self, key: &[u8]) -> Option<u32> {
        let start = key.first_chunk().copied().map_or(0, u32::from_le_bytes);
        self.sample(start.into(), LOCK_SAMPLING, LOCK_SAMPLING)
    }

    /// Returns for how many calls this one stands, if it is among the `first` or then one in `interval`.
    fn sample(&self, kind: u64, first: u32, interval: u32) -> Option<u32> {
        let call = self.0[(kind.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as usize].fetch_add(1, Ordering::Relaxed);
        if call < first { Some(1) } else { ((call - first) % interval == interval - 1).then_some(interval) }
    }
}

/// What is known about the locks of one pattern.
#[derive(Debug, Clone, Default)]
pub struct Surveyed {
    pub example: Vec<u8>,
    pub calls: u64,
    pub longest_ttl_ms: Option<u64>,
    pub databases: BTreeSet<u32>,
    pub library: Option<&'static str>,
    pub verdict: Verdict,
    largest_number: i64,
    uses: BTreeSet<Use>,
    /// The scripts whose text was not known when they were called.
    unseen: Vec<ScriptDigest>,
}

/// Whether adoption would accept lock code. The greatest verdict on a pattern's calls is the pattern's.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    #[default]
    Accepted,
    /// A script's text has not passed the proxy.
    Unseen,
    Refused(String),
}

/// A relayed request, and what is needed to judge it.
pub struct RelayedCall<'a> {
    /// The client's input, from this request on.
    pub request: &'a [u8],
    pub database: u32,
    pub adopt: Option<&'a Adopt>,
    pub texts: &'a ScriptTexts,
}

impl RelayedLocks {
    /// Returns the patterns, and whether further ones did not fit.
    pub fn patterns(&self, texts: &ScriptTexts) -> (BTreeMap<Vec<u8>, Surveyed>, bool) {
        let mut patterns = self.patterns.lock().clone();
        for found in patterns.values_mut() {
            found.conclude(texts);
        }
        (patterns, self.is_incomplete.load(Ordering::Relaxed))
    }

    /// Begins a period, whose first lock commands are all noted.
    pub fn begin_period(&self) {
        self.lock_calls.0.iter().chain(&self.deletions.0).for_each(|calls| calls.store(0, Ordering::Relaxed));
    }

    /// Returns for how many calls of lock code this one on `key` stands, if it is to be noted.
    pub fn sample_lock(&self, key: &[u8]) -> Option<u32> {
        self.lock_calls.sample_key(key)
    }

    /// Notes a relayed request that is no lock code, if it uses a key that was recently taken.
    #[inline]
    pub fn note_other(&self, head: &Head, request: &[u8]) {
        if !self.awaited.is_empty()
            && let Some(used) = Use::of(head)
        {
            self.note_use(used, request);
        }
    }

    fn note_use(&self, used: Use, request: &[u8]) {
        let mut words = Words::of(request);
        words.next(0);
        let NextWord::Word(key) = words.next(SHOWN_BYTES) else { return };

        // A lock may be released long after its acquisition, or through another proxy.
        let is_noted =
            self.awaited.remove(&key, used) || used == Use::Delete && self.deletions.sample_key(&key).is_some();
        if !is_noted || used == Use::Overwrite && spares_holder(words) {
            return;
        }
        if let Some(found) = self.patterns.lock().get_mut(&suggest(&key)) {
            found.uses.insert(used);
        }
    }

    /// Notes a call that is lock code on `key`, and stands for this many.
    pub fn note_lock(&self, key: &[u8], call: &RelayedCall<'_>, calls: u32) {
        self.awaited.insert(key);
        if let Some(value) = call.value_set() {
            self.awaited.shares_token(key, b"set", &value);
        }

        let number = call.largest_number();
        let is_script =
            !matches!(Words::of(call.request).next(5), NextWord::Word(name) if !name.eq_ignore_ascii_case(b"eval"));
        let is_pending = call.adopt.is_some_and(|adopt| adopt.is_pending(key));
        let is_judged = self.update(key, call, |found| {
            found.calls += u64::from(calls);
            let is_larger = number > found.largest_number;
            found.largest_number = found.largest_number.max(number);
            // The operator has said that these are locks.
            found.uses.extend(is_pending.then_some(Use::Guarded));
            let may_be_first_release = is_script && !found.uses.contains(&Use::Guarded);
            is_pending
                || is_larger
                || may_be_first_release
                || found.calls <= FIRST_CALLS.into()
                || found.calls.is_multiple_of(SAMPLING.into())
        });
        if is_judged == Some(true)
            && let Some(words) = call.words()
        {
            let judged = call.judge(key, &words);
            self.update(key, call, |found| found.add(judged, library(key, &words)));
        }
    }

    /// Samples the calls of other scripts. Returns for how many calls this one stands, if it is to be noted.
    pub fn sample_script(&self, request: &[u8]) -> Option<u32> {
        // These bytes are part of the digest, or of the script's beginning.
        let start = u64::from_le_bytes(*request.get(24..)?.first_chunk()?);
        self.script_calls.sample(start, FIRST_CALLS, SAMPLING)
    }

    /// Notes a [sampled](Self::sample_script) script if it is unseen, or if its key is listed or may be a lock's.
    pub fn note_script(&self, call: &RelayedCall<'_>, calls: u32) {
        let words = call.words().unwrap_or_default();
        let [_, script, count, key, rest @ ..] = &words[..] else { return };
        if parse_integer(count) < Some(1) || key.len() > SHOWN_BYTES {
            return;
        }
        let mut judged = call.judge(key, &words);
        let has_one_key = parse_integer(count) == Some(1);
        if judged.unseen.is_some() && has_one_key && rest.iter().any(|it| self.awaited.shares_token(key, script, it)) {
            judged.used = Some(Use::Guarded);
        }

        let library = library(key, &words);
        let is_listed = self.patterns.lock().contains_key(&suggest(key));
        if is_listed || judged.unseen.is_some() || library == Some("Redisson") || lock_word_in(key).is_some() {
            self.update(key, call, |found| {
                found.calls += u64::from(calls);
                found.add(judged, library);
            });
        }
    }

    fn update<T>(&self, key: &[u8], call: &RelayedCall<'_>, change: impl FnOnce(&mut Surveyed) -> T) -> Option<T> {
        let key = key.get(..SHOWN_BYTES).unwrap_or(key);
        let pattern = suggest(key);
        let mut patterns = self.patterns.lock();
        // Half of the capacity is kept for names that suggest a lock.
        if patterns.len() >= SURVEYED_PATTERNS / 2
            && !patterns.contains_key(&pattern)
            && (patterns.len() >= SURVEYED_PATTERNS || lock_word_in(key).is_none())
        {
            self.is_incomplete.store(true, Ordering::Relaxed);
            return None;
        }
        let found =
            patterns.entry(pattern).or_insert_with(|| Surveyed { example: key.to_vec(), ..Surveyed::default() });
        if found.databases.len() < SURVEYED_DATABASES {
            found.databases.insert(call.database);
        }
        Some(change(found))
    }
}

impl Surveyed {
    /// Returns why the keys may be no locks, unless they were used as locks.
    pub fn doubt(&self) -> Option<&'static str> {
        let has = |used| self.uses.contains(&used);
        let is_lock = has(Use::Guarded) || self.library.is_some() || is_named_as_lock(&self.example);
        if self.verdict == Verdict::Unseen {
            // A pending lock needs no script's text.
            (!is_lock).then_some("it gets an unseen script, and may be no lock")
        } else if self.longest_ttl_ms.is_none() {
            Some("no ttl was seen, and it may be no lock")
        } else if is_lock {
            None
        } else if has(Use::Overwrite) {
            Some("its keys are overwritten, as data is")
        } else if has(Use::Read) {
            Some("its keys are read, as cached data is")
        } else {
            (!has(Use::Delete)).then_some("no release was seen, and it may be no lock")
        }
    }

    fn add(&mut self, judged: Judged, library: Option<&'static str>) {
        self.longest_ttl_ms = self.longest_ttl_ms.max(judged.ttl_ms);
        self.verdict = std::mem::take(&mut self.verdict).max(judged.verdict);
        self.library = self.library.or(library);
        self.uses.extend(judged.used);
        if let Some(digest) = judged.unseen.filter(|digest| !self.unseen.contains(digest)) {
            self.unseen.truncate(SURVEYED_SCRIPTS - 1);
            self.unseen.push(digest);
        }
    }

    /// Completes the verdict with what is known by now. A client sends a script's text only after `NOSCRIPT`.
    fn conclude(&mut self, texts: &ScriptTexts) {
        if self.verdict != Verdict::Accepted {
            return;
        }

        if self.uses.contains(&Use::Data) {
            self.verdict = Verdict::Refused("its keys are used as data, with commands such as INCR or MSET".into());
        } else if self.unseen.iter().any(|digest| !texts.knows(*digest)) {
            self.verdict = Verdict::Unseen;
        }
    }
}

/// What one call shows.
#[derive(Default)]
struct Judged {
    verdict: Verdict,
    ttl_ms: Option<u64>,
    used: Option<Use>,
    unseen: Option<ScriptDigest>,
}

impl RelayedCall<'_> {
    fn largest_number(&self) -> i64 {
        let mut words = Words::of(self.request);
        let numbers = std::iter::from_fn(|| match words.next(TTL_DIGITS) {
            NextWord::Word(word) => Some(parse_integer(&word)),
            NextWord::Long => Some(None),
            NextWord::Incomplete | NextWord::End => None,
        });
        numbers.take(WORDS).flatten().max().unwrap_or(0)
    }

    /// Returns the value of a `SET` or a `SETNX`.
    fn value_set(&self) -> Option<Vec<u8>> {
        let mut words = Words::of(self.request);
        let NextWord::Word(name) = words.next(5) else { return None };
        words.next(0);
        let NextWord::Word(value) = words.next(SHOWN_BYTES) else { return None };
        name.to_ascii_lowercase().starts_with(b"set").then(|| value.into_owned())
    }

    fn words(&self) -> Option<Vec<Bytes>> {
        let mut request = Words::of(self.request);
        let mut words = Vec::new();
        loop {
            match request.next(SCRIPT_BYTES) {
                NextWord::Word(word) if words.len() < WORDS => words.push(word.into_owned().into()),
                NextWord::End => return Some(words),
                _ => return None,
            }
        }
    }

    /// Judges the call as if `key` were adopted.
    fn judge(&self, key: &[u8], words: &[Bytes]) -> Judged {
        let patterns = Arc::new([suggest(key)].into_iter().collect());
        let adopt = Adopt { patterns, pending_count: 0, ..self.adopt.cloned().unwrap_or_default() };
        // A script that is sent with its call must not evict those that clients have loaded.
        let scratch = ScriptTexts::default();
        let has_text = words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"eval"));
        let judge = || -> Result<_, CommandError> {
            if let Some(renewals) = adopt.read_renewals(words, usize::MAX, &scratch) {
                return renewals.map(|_| Judged { used: Some(Use::Guarded), ..Judged::default() });
            }

            if let Some(bulk) = adopt.read_bulk(words, usize::MAX, &scratch) {
                return bulk.map(|_| Judged::default());
            }

            let code = adopt.read(words, usize::MAX, if has_text { &scratch } else { self.texts })?;
            if code.instructions.contains(&Instruction::UnknownScript) {
                return Ok(Judged { unseen: words.get(1).and_then(|it| ScriptDigest::parse(it)), ..Judged::default() });
            }
            code.check_database(self.database)?;
            judge_code(&code)
        };
        judge().unwrap_or_else(|error| Judged { verdict: Verdict::Refused(reason(error)), ..Judged::default() })
    }
}

fn judge_code(code: &LockCode) -> Result<Judged, CommandError> {
    let mut judged = Judged::default();
    let on_free = code.evaluate(None, Some(0))?;
    if let KeyChange::Take(value, asked_ms) = on_free.change {
        Owner::of_value(&value)?;
        judged.ttl_ms = asked_ms;
        judged.used = on_free.count_change.map(|_| Use::Guarded);
    }

    let change_of = |value: &[u8]| {
        match code.evaluate(Some(&HeldKey::by_value(Bytes::copy_from_slice(value), 0)), Some(0)) {
            Ok(evaluated) => Ok(evaluated.change),
            Err(error @ CommandError::AdoptedData(_)) => Err(error),
            // The lock may never have that holder.
            Err(_) => Ok(KeyChange::Nothing),
        }
    };
    let spares_others = change_of(b"\0another holder")? == KeyChange::Nothing;
    for value in code.arguments() {
        let change = change_of(value)?;
        if let KeyChange::Renew(asked_ms) = change {
            judged.ttl_ms = judged.ttl_ms.max(Some(asked_ms));
        }
        if spares_others && matches!(change, KeyChange::Renew(_) | KeyChange::Release) {
            judged.used = Some(Use::Guarded);
        }
    }

    // An absolute expiry shows no ttl, since the time is not known here.
    judged.ttl_ms.take_if(|ttl_ms| *ttl_ms >= 1 << 40);
    Ok(judged)
}

fn reason(error: CommandError) -> String {
    match error {
        CommandError::AdoptedScript { script, reason, .. } => format!("script {script}: {reason}"),
        error => error.remedy().map_or_else(|| error.to_string(), str::to_owned),
    }
}

fn library(key: &[u8], words: &[Bytes]) -> Option<&'static str> {
    // Redisson's holder is a UUID, a colon and a thread's number.
    let is_holder =
        |word: &Bytes| word.get(36) == Some(&b':') && [8, 13, 18, 23].iter().all(|at| word.get(*at) == Some(&b'-'));
    let by_key = LIBRARIES.iter().find(|(prefix, _)| key.starts_with(prefix.as_bytes())).map(|(_, name)| *name);
    by_key.or_else(|| words.iter().skip(4).any(is_holder).then_some("Redisson"))
}

fn lock_word_in(name: &[u8]) -> Option<usize> {
    let find = |word: &[u8]| name.windows(word.len()).position(|part| part.eq_ignore_ascii_case(word));
    find(b"lock").or_else(|| find(b"mutex"))
}

/// Unlike [`lock_word_in`], this leaves out words such as `blocked` and `lockout`.
fn is_named_as_lock(name: &[u8]) -> bool {
    let is_lock = |word: &[u8]| {
        let is_other = [&b"block"[..], b"unblock", b"clock", b"unlock"].iter().any(|other| word.starts_with(other));
        !is_other && [&b"lock"[..], b"locks", b"mutex"].iter().any(|end| word.ends_with(end))
    };
    name.to_ascii_lowercase().split(|byte| !byte.is_ascii_alphabetic()).any(is_lock)
}

/// Returns a pattern that matches `key`. A star replaces each part with a digit, and everything after a part such as
/// `lock:`. The other parts stay, so that the pattern is unlikely to match data.
fn suggest(key: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::with_capacity(key.len() + 1);
    for part in key.split_inclusive(|byte| *byte == b':') {
        let is_last = !part.ends_with(b":");
        let lock_word = lock_word_in(part);
        match part.iter().position(u8::is_ascii_digit).filter(|_| part != b"lock4j:") {
            Some(digit) => {
                let (word, _) = part.split_at(digit);
                // Leading hex digits may belong to a UUID.
                let is_hex = word.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-');
                let separator = word.iter().rposition(|byte| b"-_./#{".contains(byte)).filter(|_| !is_hex);
                let kept = separator.map_or(if part.len() == key.len() && !is_hex { digit } else { 0 }, |at| at + 1);
                let suffix = lock_word.filter(|at| *at > digit).map(|at| start_of_suffix(part.split_at(at).0));
                let resumed = suffix.unwrap_or(part.len() - usize::from(!is_last));
                let kept = if lock_word.is_some_and(|at| (kept..digit).contains(&at)) { digit } else { kept };
                escape(part.split_at(kept).0, &mut pattern);
                pattern.push(b'*');
                escape(part.split_at(resumed).1, &mut pattern);
            }
            None => escape(part, &mut pattern),
        }
        if lock_word.is_some() && !is_last {
            pattern.push(b'*');
            break;
        }
    }
    pattern
}

/// Takes a name up to its word `lock`. Returns where the separator before that word is, which keeps `*_lock` from matching
/// `block`.
fn start_of_suffix(start: &[u8]) -> usize {
    let last = start.iter().enumerate().rfind(|(_, byte)| !byte.is_ascii_alphabetic());
    last.filter(|(_, byte)| byte.is_ascii_punctuation()).map_or(start.len(), |(at, _)| at)
}

fn escape(literal: &[u8], pattern: &mut Vec<u8>) {
    for byte in literal {
        if matches!(byte, b'*' | b'?' | b'[' | b'\\') {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
}
