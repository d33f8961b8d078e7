//! Adopted locks: an application's existing single-server lock code, served from the primaries.
//!
//! Most lock code sends `SET lock:x value NX PX 30000` to one server, and releases with a small script. If the key
//! matches a pattern in the `adopt` setting, the proxy answers these requests itself. [`touches`] checks whether a
//! request names such a key, and [`Adopt::read`] parses it into [`LockCode`]. The code is interpreted, not
//! pattern-matched: evaluating it against the observed state of the lock yields replies and one [`KeyChange`], which
//! the coordinator applies if the lock is still unchanged. Anything that is not a lock operation is refused with an
//! error that names it. It is never relayed, because the lock is not on the upstream.
//!
//! `one_key` implements the commands, `lua` interprets scripts, `scripts` caches their texts by digest, and `deferred`
//! handles their writes to other keys.
//!
//! This module does no I/O and reads no clock.

mod deferred;
mod hashes;
mod lua;
mod one_key;
mod scripts;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

pub use self::deferred::DeferredWrite;
use self::lua::{Access, Invocation, Lua};
pub use self::one_key::{Consulted, Evaluated, HeldKey, KeyChange};
use self::one_key::{OneKey, deletes, writes};
pub use self::scripts::{Form, FormError, Idiom, RelayedLock, ScriptDigest, ScriptTexts};
use super::relayed::KeyPositions;
use super::{CommandError, Resources, glob, integer, printable};
use crate::limits::KEYS_PER_COMMAND;
use crate::lock::{FenceNumber, Moment, Resource};
use crate::protocol::{NextWord, Reply, Words};

/// Maximum number of bytes of a client's argument that an error or a log line shows.
const SHOWN_BYTES: usize = 128;

/// Maximum length in bytes of a word that is read while a request is searched for keys, other than a key itself: the
/// command name, a `numkeys` count, or a keyword such as `STREAMS`.
const NAME_BYTES: usize = 20;

/// The commands that run a script.
const SCRIPTING: [&str; 4] = ["eval", "evalsha", "eval_ro", "evalsha_ro"];

/// The settings for adopted locks: the key patterns from `adopt`, and the operator's script descriptions from
/// `adopt_scripts`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Adopt {
    patterns: Arc<[Bytes]>,
    scripts: HashMap<ScriptDigest, Form>,
    /// The inverse of `adopt_overwrite`.
    pub protects_holder: bool,
}

impl Adopt {
    /// Creates the settings from the glob patterns of `adopt` and the script descriptions of `adopt_scripts`. Returns
    /// `None` if there are no patterns.
    pub fn new(patterns: Vec<String>, scripts: HashMap<ScriptDigest, Form>) -> Option<Self> {
        let patterns: Arc<[Bytes]> = patterns.into_iter().map(Bytes::from).collect();
        (!patterns.is_empty()).then_some(Self { patterns, scripts, protects_holder: false })
    }

    /// Returns whether `key` matches a pattern of the `adopt` setting.
    pub fn matches(&self, key: &[u8]) -> bool {
        glob_matches(&self.patterns, key)
    }

    /// Returns the key patterns of the `adopt` setting, joined by commas and truncated for the log.
    pub fn shown_patterns(&self) -> String {
        shown(&self.patterns.join(&b","[..]))
    }

    /// Returns the request's first argument that is an adopted key, or an empty slice if there is none. A script's text
    /// and key count are skipped.
    pub fn key_in<'a>(&self, request: &'a [Bytes]) -> &'a [u8] {
        let is_script = request.first().is_some_and(|name| name.to_ascii_lowercase().starts_with(b"eval"));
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
        match request {
            [command, keys @ ..] if keys.len() > 1 && deletes(command) && keys.iter().all(|key| self.matches(key)) => {
                if keys.len() > KEYS_PER_COMMAND {
                    return Err(CommandError::TooManyKeys);
                }
                let distinct: BTreeSet<&Bytes> = keys.iter().collect();
                distinct.into_iter().map(|key| self.read(&[command.clone(), key.clone()], longest_key, texts)).collect()
            }
            _ => Ok(vec![self.read(request, longest_key, texts)?]),
        }
    }

    /// Parses a command or script call on an adopted key. `longest_key` is the maximum key length in bytes, and `texts`
    /// resolves `EVALSHA` digests. The result is a copy, and does not keep the read buffer alive.
    pub fn read(&self, request: &[Bytes], longest_key: usize, texts: &ScriptTexts) -> Result<LockCode, CommandError> {
        let (command, key) = (request.first().ok_or(CommandError::Syntax)?, self.key_in(request));
        let words: Vec<Bytes> = request.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let scripting = SCRIPTING.into_iter().find(|name| name.as_bytes().eq_ignore_ascii_case(command));
        let (name, instructions) = match scripting {
            Some(name) => (name, vec![self.script(name, key, &words, texts)?]),
            None if command.eq_ignore_ascii_case(b"watch") && words.len() == 2 => ("watch", Vec::new()),
            None => {
                let name = one_key::known(command).ok_or_else(|| refused(command, key))?;
                // Validate with a dry run: a malformed command fails regardless of the key's state and the time.
                OneKey::new(key, None, Some(0)).run(&words)?;
                let words = if name == "set" && self.protects_holder { xx_as_ifeq(words) } else { words };
                (name, vec![Instruction::Command(words)])
            }
        };
        let resource = Resource::new(key, longest_key)?;
        Ok(LockCode { name, resource, instructions, watch: None, protects_holder: self.protects_holder })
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
        let keys: Vec<Bytes> = keys.iter().filter(|key| form.is_none() || self.matches(key)).cloned().collect();
        let text = match form {
            Some(form) => Some(form.text(&keys, arguments)),
            None if has_text => Some(Ok(script.clone())),
            None => texts.text(digest),
        };
        let Some(text) = text else { return Ok(Instruction::UnknownScript) };
        let lua = text.and_then(|text| Lua::parse(&text)).map_err(|reason| digest.refused(key, reason))?;
        let access = if name.ends_with("_ro") { Access::ReadOnly } else { Access::ReadWrite };
        let patterns = Arc::clone(&self.patterns);
        Ok(Instruction::Script(lua, Invocation { digest, keys, arguments: arguments.to_vec(), access, patterns }))
    }
}

/// Rewrites `SET key value XX` to `SET key value IFEQ value`, so that a late renewal learns that its lock is gone. With
/// `GET`, the reply would not show that nothing was written.
fn xx_as_ifeq(mut words: Vec<Bytes>) -> Vec<Bytes> {
    let has = |option: &[u8]| words.iter().skip(3).any(|word| word.eq_ignore_ascii_case(option));
    if has(b"xx") && !has(b"get") && !has(b"ifeq") {
        let options = words.split_off(3).into_iter().filter(|word| !word.eq_ignore_ascii_case(b"xx"));
        let value = words.last().cloned();
        words.extend(options.chain(["ifeq".into()]).chain(value));
    }
    words
}

fn glob_matches(patterns: &[Bytes], key: &[u8]) -> bool {
    patterns.iter().any(|pattern| glob::matches_key(pattern, key))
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
}

#[derive(Clone, PartialEq, Eq)]
enum Instruction {
    Command(Vec<Bytes>),
    Script(Lua, Invocation),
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
    /// Creates an empty transaction on a watched lock. It runs only if the lock has not changed since WATCH.
    pub fn guarded(resource: Resource, watch: Arc<LockWatch>) -> Self {
        Self { name: "exec", resource, instructions: Vec::new(), watch: Some(watch), protects_holder: false }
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
        Self {
            name: "publish",
            resource,
            instructions: vec![Instruction::Command(words)],
            watch: None,
            protects_holder: false,
        }
    }

    /// Creates the instructions `GET` and `PTTL` for the lock `resource`, so that both are answered from a single read
    /// of the primaries.
    pub fn value_and_expiry(resource: Resource) -> Self {
        let key = Bytes::copy_from_slice(resource.as_bytes());
        let instructions = ["get", "pttl"].map(|name| Instruction::Command(vec![name.into(), key.clone()])).into();
        Self { name: "get", resource, instructions, watch: None, protects_holder: false }
    }

    /// Appends the instructions of `next`, a later command on the same lock in a `MULTI` transaction.
    pub fn append(&mut self, next: Self) {
        self.instructions.extend(next.instructions);
        self.protects_holder |= next.protects_holder;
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
        let replies = self.instructions.iter().map(|instruction| match instruction {
            Instruction::Command(words) => key.run(words),
            Instruction::Script(lua, call) => lua.evaluate(call, &mut key),
            Instruction::UnknownScript => Ok(Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into())),
        });
        let replies = replies.collect::<Result<_, _>>()?;
        key.finish(replies)
    }

    /// Returns whether these instructions consist of exactly one Redis command, and not of a script or several
    /// commands.
    pub fn is_one_command(&self) -> bool {
        matches!(self.instructions[..], [Instruction::Command(_)])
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

/// A request on adopted locks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Adopted {
    /// The request is a single command or script on one lock, outside a transaction.
    Alone(LockCode),
    /// A `DEL` or `UNLINK` of several locks, split into one command per lock. The reply is the sum of their integer
    /// replies.
    Several(Vec<LockCode>),
    /// The request is the `EXEC` of a transaction on locks. Holds the queued commands grouped by lock, and the source
    /// of each element of the reply array.
    Transaction(Vec<LockCode>, Vec<ExecElement>),
}

/// The source of one element of the `EXEC` reply, for a transaction that includes commands on locks. The commands are
/// grouped by lock, and each group yields a list of replies that is consumed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecElement {
    /// This element of the `EXEC` reply answers a command on one lock. The transaction's commands are grouped by lock
    /// and each group yields a list of replies; the element is the next reply from the group with this index.
    Lock(usize),
    /// This element of the `EXEC` reply answers a `DEL` of several locks. The transaction's commands are grouped by
    /// lock and each group yields a list of replies; the element is the sum of the next reply from each of the groups
    /// with these indexes.
    Sum(Vec<usize>),
    /// This element of the `EXEC` reply is the upstream's encoded reply to a command on keys that are not locks.
    Upstream(Bytes),
}

impl Adopted {
    /// Returns the command's name, in lower case.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Alone(code) => code.name,
            Self::Several(codes) => codes.first().map_or("del", |code| code.name),
            Self::Transaction(..) => "exec",
        }
    }

    pub fn resources(&self) -> Resources {
        match self {
            Self::Alone(code) => Resources::One(code.resource.clone()),
            Self::Several(codes) | Self::Transaction(codes, _) => {
                Resources::Several(codes.iter().map(|code| code.resource.clone()).collect())
            }
        }
    }

    /// Returns whether the request would acquire its lock if that were free. Such requests are rejected during
    /// shutdown, for example. Always false for an `EXEC`, since its transaction has already begun.
    pub fn takes(&self) -> bool {
        let Self::Alone(code) = self else { return false };
        matches!(code.evaluate(None, Some(0)), Ok(Evaluated { change: KeyChange::Take(..), .. }))
    }
}

/// The result of searching a possibly incomplete request for a key that satisfies a predicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Touch {
    /// None of the request's keys satisfies the predicate.
    None,
    /// At least one of the request's keys satisfies the predicate.
    Some,
    /// Too little of the request has been received to tell whether one of its keys satisfies the predicate.
    Incomplete,
}

/// Checks whether the request at the start of `bytes`, which has `words` words, names a key for which `meant` is true.
/// Key positions come from the command table, which a test compares with the `COMMAND` output of real servers.
pub fn touches(bytes: &[u8], words: u64, meant: impl Fn(&[u8]) -> bool) -> Touch {
    let mut request = Words::of(bytes);
    // Hot path: this runs for every request, so it does not allocate.
    let mut lowered = [0; NAME_BYTES];
    let name = match request.next(NAME_BYTES) {
        NextWord::Word(name) => {
            lowered.iter_mut().zip(&*name).for_each(|(lower, byte)| *lower = byte.to_ascii_lowercase());
            lowered.get(..name.len()).unwrap_or_default()
        }
        NextWord::Incomplete => return Touch::Incomplete,
        NextWord::Long => &[],
        NextWord::End => return Touch::None,
    };
    let mut keys = KeyFinder { positions: KeyPositions::of(name), words, first: 0, last: None, step: 1 };
    for index in 1.. {
        let role = keys.role(index);
        if role == WordRole::End {
            break;
        }
        match request.next(if role == WordRole::Key { usize::MAX } else { NAME_BYTES }) {
            NextWord::Word(word) if role == WordRole::Key && meant(&word) => return Touch::Some,
            NextWord::Word(word) => keys.read(index, &word),
            NextWord::Long => keys.read(index, b""),
            NextWord::Incomplete => return Touch::Incomplete,
            NextWord::End => break,
        }
    }
    Touch::None
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WordRole {
    Key,
    Other,
    /// Neither this word of the request nor any later one is a key, so the search for keys can stop.
    End,
}

/// Tracks the key positions of a request while its words are read.
struct KeyFinder {
    positions: KeyPositions,
    words: u64,
    /// The word index of the first key whose position follows from an earlier argument, such as `numkeys` or `STREAMS`;
    /// 0 if no such argument has been read yet.
    first: u64,
    /// The word index of the last key in the range that starts at `first`; `None` if all remaining words are keys.
    last: Option<u64>,
    step: u64,
}

impl KeyFinder {
    fn role(&self, index: u64) -> WordRole {
        let key_if = |is_key| if is_key { WordRole::Key } else { WordRole::Other };
        match self.positions {
            KeyPositions::None => WordRole::End,
            KeyPositions::One(position) if index > position => WordRole::End,
            KeyPositions::One(position) => key_if(index == position),
            KeyPositions::Two if index > 2 => WordRole::End,
            KeyPositions::From(first) => key_if(index >= first),
            KeyPositions::AllButLast if index + 1 >= self.words => WordRole::End,
            KeyPositions::Two | KeyPositions::AllButLast => WordRole::Key,
            KeyPositions::Pairs => key_if(index % 2 == 1),
            _ if self.first > 0 && self.last.is_some_and(|last| index > last) => WordRole::End,
            _ if self.first > 0 && index >= self.first => key_if((index - self.first).is_multiple_of(self.step)),
            KeyPositions::TargetAndCounted | KeyPositions::FirstAndAfter(_) => key_if(index == 1),
            KeyPositions::Migrate => key_if(index == 3),
            KeyPositions::Counted(_) | KeyPositions::CountedPairs | KeyPositions::Streams => WordRole::Other,
        }
    }

    /// Processes the request's word at `index`. If it is a key count or a keyword such as `STREAMS`, records the
    /// positions of the keys that follow it.
    fn read(&mut self, index: u64, word: &[u8]) {
        let begins = |name: &[u8]| word.get(..name.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(name));
        match self.positions {
            KeyPositions::Counted(position) if index == position => self.announce(index + 1, word, 1),
            KeyPositions::TargetAndCounted if index == 2 => self.announce(index + 1, word, 1),
            KeyPositions::CountedPairs if index == 1 => self.announce(index + 1, word, 2),
            // This is the key after the keyword. Another such keyword may follow.
            KeyPositions::FirstAndAfter(_) if self.last == Some(index) => (self.first, self.last) = (0, None),
            KeyPositions::FirstAndAfter(name) if index > 1 && begins(name) => {
                (self.first, self.last) = (index + 1, Some(index + 1));
            }
            KeyPositions::Streams if self.first == 0 && word.eq_ignore_ascii_case(b"streams") => {
                (self.first, self.last) = (index + 1, Some(index + self.words.saturating_sub(index + 1) / 2));
            }
            KeyPositions::Migrate if index > 5 && self.first == 0 && word.eq_ignore_ascii_case(b"keys") => {
                self.first = index + 1;
            }
            _ => {}
        }
    }

    fn announce(&mut self, first: u64, number: &[u8], step: u64) {
        let count = integer(number).and_then(|count| u64::try_from(count).ok()).unwrap_or(0);
        // A count of zero gives an empty range, with `last` before `first`.
        (self.first, self.last, self.step) =
            (first, Some((first - 1).saturating_add(count.saturating_mul(step))), step);
    }
}

#[cfg(test)]
mod tests;
