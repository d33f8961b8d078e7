//! Adopted locks: an application's existing single-server lock code, served from the primaries.
//!
//! Most lock code sends `SET lock:x value NX PX 30000` to one server, and releases with a small script. If the key
//! matches a pattern in the `adopt` setting, the proxy answers these requests itself. [`Adopt::read`] parses such a
//! request into [`LockCode`]. The code is interpreted, not
//! pattern-matched: evaluating it against the observed state of the lock yields replies and one [`KeyChange`], which
//! the coordinator applies if the lock is still unchanged. Anything that is not a lock operation is refused with an
//! error that names it.
//!
//! `one_key` implements the commands, `lua` interprets scripts, `scripts` caches their texts by digest, and `deferred`
//! handles their writes to other keys. `hash_value` stores a re-entrant lock, and `redisson` has what is particular to
//! that library. `shadow` occupies a lock's key on the upstream, and `enclosing` runs the code of a lock that lives there.
//! `bulk` splits commands on several keys, and `survey` lists the locks that could be adopted.
//!
//! This crate does no I/O and reads no clock.

mod bulk;
mod deferred;
mod enclosing;
mod hash_value;
mod hashes;
pub mod limits;
mod lua;
mod one_key;
mod redisson;
mod scripts;
mod shadow;
mod survey;

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use redlock_core::adoption::Reach;
use redlock_core::lock::{FenceNumber, Moment, Resource};
use redlock_resp::glob::PatternSet;
use redlock_resp::{CommandError, NextWord, Reply, Words, parse_integer as integer, printable};

pub use self::bulk::Bulk;
pub use self::deferred::DeferredWrite;
pub use self::hash_value::holder_in;
use self::lua::{Access, Invocation, Lua};
pub use self::one_key::{Consulted, CountChange, Evaluated, HeldKey, KeyChange};
use self::one_key::{OneKey, is_hash_command, writes};
pub use self::redisson::{Renewals, Watchdog};
pub use self::scripts::{Form, FormError, Idiom, ScriptDigest, ScriptTexts};
pub use self::shadow::{Guard, Purpose, Take};
pub use self::survey::{RelayedCall, RelayedLocks, Surveyed, Verdict};
use crate::limits::WAITER_RETRY_MS;

/// Maximum number of bytes of a client's argument that an error or a log line shows.
const SHOWN_BYTES: usize = 128;

/// Maximum number of arguments that are tried as the value of a lock.
const VALUE_CANDIDATES: usize = 16;

const TAKEN_AFTER_DATA: &str =
    "a transaction with other commands cannot give it a new holder; those have run, so take it with a separate command";

/// The commands that run a script.
const SCRIPTING: [&str; 4] = ["eval", "evalsha", "eval_ro", "evalsha_ro"];

/// The settings for adopted locks: the key patterns from `adopt`, and the operator's script descriptions from
/// `adopt_scripts`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Adopt {
    patterns: Arc<PatternSet>,
    /// How many of the last patterns are those of `adopt_pending`.
    pending_count: usize,
    scripts: HashMap<ScriptDigest, Form>,
    /// The inverse of `adopt_overwrite`.
    pub protects_holder: bool,
    /// The setting `adopt_shadows`.
    pub has_shadows: bool,
}

impl Adopt {
    /// Creates the settings from the glob patterns of `adopt` and the script descriptions of `adopt_scripts`. Returns
    /// `None` if there are no patterns.
    pub fn new(patterns: Vec<String>, scripts: HashMap<ScriptDigest, Form>) -> Option<Self> {
        let patterns = Arc::new(patterns.into_iter().collect());
        let adopt = Self { patterns, pending_count: 0, scripts, protects_holder: false, has_shadows: true };
        (!adopt.patterns.is_empty()).then_some(adopt)
    }

    /// Like [`new`](Self::new), with the patterns of `adopt_pending` too.
    pub fn with_pending(
        mut patterns: Vec<String>,
        pending: Vec<String>,
        scripts: HashMap<ScriptDigest, Form>,
    ) -> Option<Self> {
        let pending_count = pending.len();
        patterns.extend(pending);
        Some(Self { pending_count, ..Self::new(patterns, scripts)? })
    }

    /// Returns these settings, with `others` as further pending patterns.
    #[must_use]
    pub fn and_pending(&self, others: &[Bytes]) -> Self {
        let patterns = Arc::new(self.patterns.texts().iter().chain(others).cloned().collect());
        Self { patterns, pending_count: self.pending_count + others.len(), ..self.clone() }
    }

    /// Returns the patterns of `adopt`.
    pub fn patterns(&self) -> &[Bytes] {
        self.patterns.texts().split_at(self.patterns.texts().len() - self.pending_count).0
    }

    /// Returns the patterns of `adopt_pending`.
    pub fn pending_patterns(&self) -> &[Bytes] {
        self.patterns.texts().split_at(self.patterns().len()).1
    }

    /// Whether `key` matches only patterns of `adopt_pending`.
    pub fn is_pending(&self, key: &[u8]) -> bool {
        self.matches(key) && !self.is_adopted(key)
    }

    pub fn is_adopted(&self, key: &[u8]) -> bool {
        self.positions_matching(key).any(|position| position < self.patterns().len()) && !redisson::is_auxiliary(key)
    }

    /// Returns the positions of the patterns that match `key`. Those of `adopt_pending` follow those of `adopt`.
    pub fn positions_matching<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = usize> {
        self.patterns.matching(key)
    }

    /// Returns whether `key` matches a pattern of `adopt` or `adopt_pending`.
    pub fn matches(&self, key: &[u8]) -> bool {
        glob_matches(&self.patterns, key)
    }

    /// Returns the digest in the `EVALSHA` at the start of `request`, if the reply would be `NOSCRIPT`.
    pub fn missing_script(&self, request: &[u8], texts: &ScriptTexts) -> Option<ScriptDigest> {
        let mut words = Words::of(request);
        words.next(0);
        let NextWord::Word(digits) = words.next(SHOWN_BYTES) else { return None };
        let digest = ScriptDigest::parse(&digits).filter(|digest| !texts.knows(*digest))?;
        (!self.scripts.contains_key(&digest) && Watchdog::of(b"evalsha", &digits).is_none()).then_some(digest)
    }

    /// Returns whether `key` is the latch of an adopted lock, which is stored in that lock and not on the upstream.
    pub fn has_latch(&self, key: &[u8]) -> bool {
        redisson::locks_of_latch(key).any(|lock| self.is_adopted(lock))
    }

    /// Returns the key patterns of the `adopt` setting, joined by commas and truncated for the log.
    pub fn shown_patterns(&self) -> String {
        shown(&self.patterns.texts().join(&b","[..]))
    }

    /// Returns the request's first argument that is an adopted key, or an empty slice if there is none. A script's text
    /// and key count are skipped.
    pub fn key_in<'a>(&self, request: &'a [Bytes]) -> &'a [u8] {
        let start = request.first().and_then(|name| name.first_chunk::<4>());
        let is_script = start.is_some_and(|start| start.eq_ignore_ascii_case(b"eval"));
        request.iter().skip(if is_script { 3 } else { 1 }).find(|word| self.matches(word)).map_or(&[], |key| key)
    }

    /// Parses a request on adopted keys. Returns one `LockCode` for each lock. Only a `DEL` or `UNLINK` of several such
    /// keys yields more than one; any other request is parsed by [`Self::read`].
    pub fn read_all(
        &self,
        request: &[Bytes],
        longest_key: usize,
        texts: &ScriptTexts,
    ) -> Result<Vec<LockCode>, CommandError> {
        let is_deletion = request.first().is_some_and(|command| one_key::deletes(command));
        match is_deletion.then(|| self.read_bulk(request, longest_key, texts)).flatten().transpose()? {
            Some(Bulk { adopted, relayed: None, .. }) => Ok(adopted),
            _ => Ok(vec![self.read(request, longest_key, texts)?]),
        }
    }

    /// Parses a call of Redisson's watchdog. Returns `None` if the request is anything else.
    pub fn read_renewals(
        &self,
        request: &[Bytes],
        longest_key: usize,
        texts: &ScriptTexts,
    ) -> Option<Result<Renewals, CommandError>> {
        let [command, script, count, rest @ ..] = request else { return None };
        let watchdog = Watchdog::of(command, script)?;
        let (keys, arguments) = rest.split_at(rest.len() / 2);
        let is_well_formed = integer(count) == keys.len().try_into().ok() && arguments.len() == keys.len() + 1;
        let (ttl, fields) = match (watchdog, arguments.split_first().filter(|_| is_well_formed)) {
            (Watchdog::Batch, None) => return Some(Err(CommandError::Syntax)),
            (Watchdog::Batch, arguments) => arguments?,
            (Watchdog::Single, arguments) => arguments.filter(|_| keys.len() == 1)?,
        };
        let call = |script: &'static str, locks: &[(&Bytes, &Bytes)]| -> Vec<Bytes> {
            let arguments = locks.iter().map(|lock| lock.0).chain([ttl]).chain(locks.iter().map(|lock| lock.1));
            let head = ["EVAL".into(), script.into(), locks.len().to_string().into()];
            head.into_iter().chain(arguments.map(|word| Bytes::copy_from_slice(word))).collect()
        };
        let (adopted, relayed): (Vec<_>, Vec<_>) = keys.iter().zip(fields).partition(|(key, _)| self.matches(key));
        let read = |lock| self.read(&call(Watchdog::RENEW_ONE, &[lock]), longest_key, texts);
        Some(adopted.into_iter().map(read).collect::<Result<_, _>>().map(|adopted| Renewals {
            watchdog,
            adopted,
            relayed: (!relayed.is_empty()).then(|| call(Watchdog::RENEW_ALL, &relayed)),
            is_adopted: keys.iter().map(|key| self.matches(key)).collect(),
        }))
    }

    /// Parses a command or script call on an adopted key. `longest_key` is the maximum key length in bytes, and `texts`
    /// resolves `EVALSHA` digests. The result is a copy, and does not keep the read buffer alive.
    pub fn read(&self, request: &[Bytes], longest_key: usize, texts: &ScriptTexts) -> Result<LockCode, CommandError> {
        let command = request.first().ok_or(CommandError::Syntax)?;
        let key = self.key_in(request);
        let scripting = SCRIPTING.into_iter().find(|name| name.as_bytes().eq_ignore_ascii_case(command));
        let (name, instructions) = match scripting {
            Some(name) => (name, vec![self.script(name, key, request, texts)?]),
            None if command.eq_ignore_ascii_case(b"watch") && request.len() == 2 => ("watch", Vec::new()),
            None => {
                let name = one_key::known(command).ok_or_else(|| refused(command, key))?;
                // Validate with a dry run: a malformed command fails regardless of the key's state and the time.
                OneKey::new(key, None, Some(0)).run(request)?;
                (name, vec![Instruction::Command(copy_words(request))])
            }
        };
        if key.len() > longest_key {
            return Err(CommandError::AdoptedKey(longest_key));
        }

        // Only a pattern in `adopt` can do without shadows.
        let has_shadow = self.has_shadows || !self.is_adopted(key);
        let resource = Resource::new(key, longest_key)?;
        Ok(LockCode {
            protects_holder: self.protects_holder,
            has_shadow,
            ..LockCode::new(name, resource, instructions)
        })
    }

    /// Parses `EVAL script numkeys key … argument …`, `EVALSHA digest …` or one of their read-only variants into an
    /// instruction to run on the lock `key`.
    fn script(
        &self,
        name: &'static str,
        key: &[u8],
        words: &[Bytes],
        texts: &ScriptTexts,
    ) -> Result<Instruction, CommandError> {
        let [_, script, count, rest @ ..] = words else { return Err(CommandError::Arity(name)) };
        let count = integer(count).ok_or(CommandError::Integer)?;
        let count = usize::try_from(count).map_err(|_| CommandError::NegativeKeys)?;
        let (keys, arguments) = rest.split_at_checked(count).ok_or(CommandError::MoreKeysThanArguments)?;
        let has_text = !name.starts_with("evalsha");
        let digest = if has_text { Some(texts.load(script)) } else { ScriptDigest::parse(script) };
        let Some(digest) = digest else { return Ok(Instruction::UnknownScript) };
        let form = self.scripts.get(&digest);
        let may_be_lock =
            |index: Option<usize>| index.and_then(|index| keys.get(index)).is_none_or(|key| self.matches(key));
        if form.is_some() && texts.uses_hash(digest, may_be_lock) {
            return Err(digest.refused(key, "it uses a hash, which no declaration can describe".to_owned()));
        }
        // A description covers the script's lock only, so its other keys are left alone.
        let keys = keys.iter().filter(|key| form.is_none() || self.matches(key));
        let keys: Vec<_> = keys.map(|key| Bytes::copy_from_slice(key)).collect();
        let text = match form {
            Some(form) => Some(form.text(&keys, arguments)),
            None if has_text => Some(Ok(script.clone())),
            None => texts.text(digest),
        };
        let Some(text) = text else { return Ok(Instruction::UnknownScript) };
        redisson::check_type(key, text.as_deref().unwrap_or_default(), &keys)?;
        let lua = text.and_then(|text| texts.parse(digest, &text)).map_err(|reason| digest.refused(key, reason))?;
        let access = if name.ends_with("_ro") { Access::ReadOnly } else { Access::ReadWrite };
        let patterns = Arc::clone(&self.patterns);
        Ok(Instruction::Script(lua, Invocation { digest, keys, arguments: copy_words(arguments), access, patterns }))
    }
}

/// Copies words out of a read buffer, into one that they share.
fn copy_words(words: &[Bytes]) -> Vec<Bytes> {
    let mut buffer = Bytes::from(words.concat());
    words.iter().map(|word| buffer.split_to(word.len())).collect()
}

/// Rewrites `SET key value XX` to `SET key value IFEQ value`, so that a late renewal learns that its lock is gone. With
/// `GET`, the reply would not show that nothing was written.
fn xx_as_ifeq(mut words: Vec<Bytes>) -> Vec<Bytes> {
    let has = |option: &[u8]| words.iter().skip(3).any(|word| word.eq_ignore_ascii_case(option));
    let is_set = words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"set"));
    if is_set && has(b"xx") && !has(b"get") && !has(b"ifeq") {
        let options = words.split_off(3).into_iter().filter(|word| !word.eq_ignore_ascii_case(b"xx"));
        let value = words.last().cloned();
        words.extend(options.chain(["ifeq".into()]).chain(value));
    }
    words
}

fn glob_matches(patterns: &PatternSet, key: &[u8]) -> bool {
    patterns.matches(key) && !redisson::is_auxiliary(key)
}

/// Whether a command of this lower-case `name` can be lock code.
pub fn is_lock_command(name: &[u8]) -> bool {
    name == b"watch" || SCRIPTING.iter().any(|it| it.as_bytes() == name) || one_key::known(name).is_some()
}

/// Formats a client's argument for an error or the log.
pub fn shown(word: &[u8]) -> String {
    printable(word, SHOWN_BYTES)
}

/// Builds the error for a command that is not supported on an adopted key.
fn refused(command: &[u8], key: &[u8]) -> CommandError {
    CommandError::AdoptedCommand { command: shown(command).to_ascii_uppercase(), key: shown(key) }
}

/// The instructions to run atomically on one lock: a command, a script, or several of them from a transaction.
#[derive(Clone, PartialEq, Eq)]
pub struct LockCode {
    /// The lower-case name of the client's command that these instructions came from, or of the first if there are
    /// several.
    pub name: &'static str,
    pub resource: Resource,
    instructions: Vec<Instruction>,
    /// The client's `WATCH` on this lock, if any. Each state of the lock that is read while the commands run is
    /// reported to it, so that it can detect a change.
    pub watch: Option<Arc<LockWatch>>,
    /// Whether the code is refused if it would replace the holder's value with another.
    pub protects_holder: bool,
    /// Whether its transaction's other commands have run before it. They may have missed the previous holder's writes, so
    /// the code is refused if it would give the lock a new holder.
    pub follows_data: bool,
    /// The most that the code may do on the primaries.
    pub reach: Reach,
    /// Whether the guard runs first. It also checks the rights of the client's user.
    pub has_shadow: bool,
    /// When the request, or its transaction's `EXEC`, reached the proxy. Under backpressure it is a lower bound. `None`
    /// for the proxy's own code.
    pub arrived: Option<Moment>,
    /// When a request outside a transaction had finished waiting for its connection's relayed commands. The time limit
    /// for a change of a count starts here, so that a blocking command or a stalled upstream does not use it up.
    pub dequeued: Option<Moment>,
}

#[derive(Clone, PartialEq, Eq)]
enum Instruction {
    Command(Vec<Bytes>),
    Script(Arc<Lua>, Invocation),
    /// The client sent `EVALSHA` for a script whose text the proxy has not seen, so the reply is `NOSCRIPT`.
    UnknownScript,
}

impl fmt::Debug for LockCode {
    /// Formats only the command name and the lock's name. The arguments are omitted, because anyone who knows a lock's
    /// value can release it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockCode({} {:?})", self.name, self.resource)
    }
}

impl LockCode {
    fn new(name: &'static str, resource: Resource, instructions: Vec<Instruction>) -> Self {
        Self {
            name,
            resource,
            instructions,
            watch: None,
            protects_holder: false,
            follows_data: false,
            reach: Reach::Begin,
            has_shadow: true,
            arrived: None,
            dequeued: None,
        }
    }

    /// Creates an empty transaction on a watched lock. It runs only if the lock has not changed since WATCH.
    pub fn guarded(resource: Resource, watch: Arc<LockWatch>) -> Self {
        Self { watch: Some(watch), ..Self::new("exec", resource, Vec::new()) }
    }

    /// Whether this is a transaction that must be aborted because its watched lock has changed.
    pub fn is_aborted(&self) -> bool {
        self.name == "exec" && self.watch.as_ref().is_some_and(|watch| watch.is_changed.load(Ordering::Relaxed))
    }

    /// If this is a transaction on a lock that was free at `WATCH`, returns the number that the `WATCH` stored on the
    /// primaries, by which `EXEC` detects whether the lock was acquired since. Otherwise returns `None`.
    pub fn registration(&self) -> Option<Registration> {
        self.watch.as_ref().filter(|_| self.name == "exec")?.registration.get().copied()
    }

    /// Creates the instruction for a `PUBLISH` that is queued in a transaction on the lock `resource`.
    pub fn publish(resource: Resource, channel: &[u8], message: &[u8]) -> Self {
        let words = [b"PUBLISH", channel, message].map(Bytes::copy_from_slice).into();
        Self::new("publish", resource, vec![Instruction::Command(words)])
    }

    /// Creates a command whose only argument is the lock `resource`, such as `exists`.
    pub fn command(name: &'static str, resource: Resource) -> Self {
        let words = vec![name.into(), Bytes::copy_from_slice(resource.as_bytes())];
        Self::new(name, resource, vec![Instruction::Command(words)])
    }

    /// Returns this code with another reach.
    pub fn within(&self, reach: Reach) -> Cow<'_, Self> {
        if reach == self.reach { Cow::Borrowed(self) } else { Cow::Owned(Self { reach, ..self.clone() }) }
    }

    /// Appends the instructions of `next`, a later command on the same lock in a `MULTI` transaction.
    pub fn append(&mut self, next: Self) {
        self.instructions.extend(next.instructions);
        self.protects_holder |= next.protects_holder;
    }

    /// Whether it has a script or a `PUBLISH`, which on a server can reach more than its lock.
    pub fn can_reach_others(&self) -> bool {
        self.instructions.iter().any(|instruction| match instruction {
            Instruction::Command(words) => words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"publish")),
            Instruction::Script(..) => true,
            Instruction::UnknownScript => false,
        })
    }

    /// Returns the words that may be a holder's value.
    pub fn arguments(&self) -> impl Iterator<Item = &[u8]> {
        let words = self.instructions.iter().flat_map(|instruction| match instruction {
            Instruction::Command(words) => &words[..],
            Instruction::Script(_, call) => &call.arguments[..],
            Instruction::UnknownScript => &[],
        });
        words.take(VALUE_CANDIDATES).map(Bytes::as_ref)
    }

    /// Returns the approximate memory size of the commands' arguments and script texts, in bytes.
    pub fn size(&self) -> usize {
        let of = |words: &[Bytes]| words.iter().map(|word| size_of::<Bytes>() + word.len()).sum::<usize>();
        let sizes = self.instructions.iter().map(|instruction| match instruction {
            Instruction::Command(words) => of(words),
            Instruction::Script(lua, call) => lua.text.len() + of(&call.keys) + of(&call.arguments),
            Instruction::UnknownScript => 0,
        });
        sizes.sum()
    }

    /// Evaluates the commands and scripts in memory against the lock's state `held` (`None` if it is free), and returns
    /// their replies and their effect on the lock. `now_ms` is the Unix time; if it is `None`, commands that need it
    /// fail.
    pub fn evaluate(&self, held: Option<&HeldKey>, now_ms: Option<u64>) -> Result<Evaluated, CommandError> {
        let mut key = OneKey::new(self.resource.as_bytes(), held, now_ms);
        let replies = self.run(&mut key)?;
        if !deferred::only_wake(&key.deferred, |element| !key.is_held() && self.is_constant(element)) {
            return Err(CommandError::AdoptedData(shown(key.name())));
        }

        let mut evaluated = key.finish(replies)?;
        if self.follows_data && (evaluated.replaces_holder || matches!(evaluated.change, KeyChange::Take(..))) {
            return Err(CommandError::AdoptedTransaction(shown(self.resource.as_bytes()), TAKEN_AFTER_DATA));
        }
        // A waiter sleeps for the ttl that it is told, unless a release is published. `RBREAK`, `RUNLOCK` and a release
        // with an unknown outcome publish nothing.
        if let ([Reply::Integer(left_ms)], Some(held)) = (&mut evaluated.replies[..], held)
            && (evaluated.consulted, &evaluated.change) == (Consulted::Expiry, &KeyChange::Nothing)
            && held.left_ms() == u64::try_from(*left_ms).ok()
            && self.evaluate(None, now_ms).is_ok_and(|on_free| on_free.count_change.is_some())
        {
            *left_ms = (*left_ms).clamp(*WAITER_RETRY_MS.start(), *WAITER_RETRY_MS.end());
        }
        Ok(evaluated)
    }

    /// Returns the result on a lock with this `value`, if the code is an acquisition that any other holder would refuse in the
    /// same way. Like a refused `SET … NX`, it then tells its client nothing about the holder.
    pub fn refusal_by(&self, value: &[u8], left_ms: u64, now_ms: Option<u64>) -> Option<Evaluated> {
        let value = Bytes::copy_from_slice(value);
        let on = |value| self.evaluate(Some(&HeldKey::by_value(value, left_ms)), now_ms).ok();
        let refusal = on(value.clone()).filter(|it| it.change == KeyChange::Nothing)?;

        let acquires = self.evaluate(None, now_ms).is_ok_and(|on_free| on_free.change != KeyChange::Nothing);
        (acquires && on(hash_value::of_other_holder(&value))? == refusal).then_some(refusal)
    }

    /// Whether `word` is `1` or a string literal of a script, and so carries no data.
    fn is_constant(&self, word: &Bytes) -> bool {
        word == "1" || self.literals().any(|literal| literal == word)
    }

    /// Returns the strings in the scripts' texts.
    fn literals(&self) -> impl Iterator<Item = &Bytes> {
        let scripts = self.instructions.iter().filter_map(|instruction| match instruction {
            Instruction::Script(lua, _) => Some(lua),
            Instruction::Command(_) | Instruction::UnknownScript => None,
        });
        scripts.flat_map(|lua| lua.literals())
    }

    /// Returns states that lead through the usual branches: first the lock is free, then another's, and then held by one of
    /// the arguments.
    fn trial_states(&self) -> impl Iterator<Item = Option<HeldKey>> {
        let holders = [&b"some other client's value"[..]].into_iter().chain(self.arguments());
        [None].into_iter().chain(holders.map(|value| Some(HeldKey::by_value(Bytes::copy_from_slice(value), 0))))
    }

    /// Fails if a script selects another database than its client's, where the guard would not find the lock.
    pub fn check_database(&self, database: u32) -> Result<(), CommandError> {
        let [Instruction::Script(_, call)] = &self.instructions[..] else { return Ok(()) };
        if !self.literals().any(|name| name.eq_ignore_ascii_case(b"select")) {
            return Ok(());
        }

        for held in self.trial_states() {
            let mut key = OneKey::new(self.resource.as_bytes(), held.as_ref(), Some(0));
            let _ = self.run(&mut key);
            if key.selected.iter().any(|selected| *selected != i64::from(database)) {
                let reason = "it selects another database than its connection's: select that one when connecting";
                return Err(call.digest.refused(self.resource.as_bytes(), reason.to_owned()));
            }
        }
        Ok(())
    }

    /// Whether the code is meant to take the lock. A renewal of the caller's own lock is not, even if it would take a
    /// free one again.
    pub fn is_take(&self, now_ms: Option<u64>) -> bool {
        let change = |held: Option<HeldKey>| self.evaluate(held.as_ref(), now_ms.or(Some(0))).ok().map(|it| it.change);
        let mut changes = self.trial_states().map(change);

        let takes_free = changes.next().flatten().is_some_and(|on_free| on_free != KeyChange::Nothing);
        let spares_others = changes.next().flatten() == Some(KeyChange::Nothing);
        takes_free && !(spares_others && changes.any(|on_own| matches!(on_own, Some(KeyChange::Renew(_)))))
    }

    fn run(&self, key: &mut OneKey<'_>) -> Result<Vec<Reply>, CommandError> {
        let mut replies = Vec::with_capacity(self.instructions.len());
        for instruction in &self.instructions {
            replies.push(match instruction {
                Instruction::Command(words) if self.protects_holder => key.run(&xx_as_ifeq(words.clone()))?,
                Instruction::Command(words) => key.run(words)?,
                Instruction::Script(lua, call) => lua.evaluate(call, key)?,
                Instruction::UnknownScript => Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into()),
            });
        }
        Ok(replies)
    }

    /// Returns whether the client may be told to resend this code after a failure that had no effect.
    ///
    /// Older versions of Redisson, such as 3.17, answer one `TRYAGAIN` with all their resends, even if the first of them
    /// succeeds. They use no latch and no `EVALSHA`.
    pub fn may_be_resent(&self) -> bool {
        let mut key = OneKey::new(self.resource.as_bytes(), None, Some(0));
        let _ = self.run(&mut key);
        let is_unlatched = key.uses_hash && !key.is_latched;
        let is_entry = key.is_held();
        !(is_unlatched && self.counts()) || (is_entry && self.name == "evalsha")
    }

    /// Returns whether a script may change the count of a hash lock.
    pub fn counts(&self) -> bool {
        self.instructions.iter().any(|instruction| match instruction {
            Instruction::Script(lua, _) => lua.literals().any(|name| name.eq_ignore_ascii_case(b"hincrby")),
            Instruction::Command(_) | Instruction::UnknownScript => false,
        })
    }

    /// Returns whether these instructions consist of exactly one Redis command on a string, and not of a script or
    /// several commands.
    pub fn is_one_command(&self) -> bool {
        matches!(self.instructions[..], [Instruction::Command(_)]) && !is_hash_command(self.name)
    }

    /// Returns whether the client does not `WATCH` the lock and no instruction names a write command, even in a
    /// script's string literals. Under overload such reads have lower priority than operations that extend or release a
    /// lock.
    pub fn is_read_only(&self) -> bool {
        self.watch.is_none()
            && !self.instructions.iter().any(|instruction| match instruction {
                Instruction::Command(words) => words.first().is_some_and(|name| writes(name)),
                Instruction::Script(lua, _) => lua.literals().any(|name| writes(name)),
                Instruction::UnknownScript => false,
            })
    }
}

/// The state of a client's `WATCH` on a lock key. Changes are detected by comparing the record stored on the primaries,
/// which every acquisition and extension rewrites. So a lock that has returned to the same client-visible value also
/// counts as changed.
#[derive(Default)]
pub struct LockWatch {
    /// The lock's record on the primaries when `WATCH` first read it; the inner `None` means that the lock was free.
    /// Unset until that read.
    first: OnceLock<Option<Bytes>>,
    /// The entry on the primaries by which an acquisition since `WATCH` is detected. Set only if the lock was free at
    /// `WATCH`.
    registration: OnceLock<Registration>,
    is_changed: AtomicBool,
}

/// A `WATCH` on a free lock, as recorded on the primaries. A free lock has no record to compare at `EXEC`, so the
/// watcher stores a sequence number in a per-key counter, by which a later acquisition can be detected.
#[derive(Debug, Clone, Copy)]
pub struct Registration {
    pub number: FenceNumber,
    /// When this `WATCH`'s entry on the primaries may expire: `max_ttl_ms` after it was written. A later `EXEC` is
    /// aborted, since a change of the lock can no longer be detected.
    pub until: Moment,
}

impl LockWatch {
    /// Returns whether this `WATCH` has not yet read the lock's initial state.
    pub fn is_new(&self) -> bool {
        self.first.get().is_none()
    }

    pub fn register(&self, registration: Registration) {
        self.registration.get_or_init(|| registration);
    }

    /// Reports a read of the watched lock: its stored `record`, or `None` if it was free. The first read is remembered,
    /// and a later one that differs marks the lock as changed.
    pub fn observe(&self, record: Option<&Bytes>) {
        if self.first.get_or_init(|| record.map(|record| Bytes::copy_from_slice(record))).as_ref() != record {
            self.mark_changed();
        }
    }

    /// Marks the watched lock as changed, so that `EXEC` aborts the transaction. Also used when a change cannot be
    /// ruled out.
    pub fn mark_changed(&self) {
        self.is_changed.store(true, Ordering::Relaxed);
    }
}

impl PartialEq for LockWatch {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for LockWatch {}

#[cfg(test)]
mod tests;
