//! Locks that applications already take: what they say to one server, on keys that are adopted, becomes locks over the primaries.
//!
//! Most lock code says `SET lock:x value NX PX 30000` to one server, and runs a small script to release. On a key that matches a
//! pattern of the setting `adopt` the proxy answers that itself. [`touches`] says whether a request names such a key, and
//! [`Adopt::read`] makes [`LockCode`] of it. What that does counts, not how it is written: it is evaluated on the lock as it was
//! seen, and comes to replies and one [`KeyChange`], which the coordinator makes if the lock is still the same. What no lock does
//! is refused by name: the upstream, where the lock is not, never runs it.
//!
//! `one_key` has the commands, `lua` the language of scripts, `scripts` their texts by their digests, `deferred` their
//! writes to other keys.
//!
//! Nothing here knows a socket, a primary or the time.

mod deferred;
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
use super::relayed::Places;
use super::{CommandError, Resources, glob, integer, printable};
use crate::limits::KEYS_AT_ONCE;
use crate::lock::Resource;
use crate::protocol::{NextWord, Reply, Words};

/// How much of a client's words an error or the log shows, in bytes.
const SHOWN_BYTES: usize = 128;

/// Longest name of a command, and longest word that says where its keys are.
const NAME_BYTES: usize = 20;

/// The commands that run a script.
const SCRIPTING: [&str; 4] = ["eval", "evalsha", "eval_ro", "evalsha_ro"];

/// Which keys are adopted, and which scripts the operator has described.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Adopt {
    patterns: Arc<[Bytes]>,
    scripts: HashMap<ScriptDigest, Form>,
}

impl Adopt {
    /// `None` where nothing is adopted.
    pub fn new(patterns: Vec<String>, scripts: HashMap<ScriptDigest, Form>) -> Option<Self> {
        let patterns: Arc<[Bytes]> = patterns.into_iter().map(Bytes::from).collect();
        (!patterns.is_empty()).then_some(Self { patterns, scripts })
    }

    /// Whether this key is adopted.
    pub fn matches(&self, key: &[u8]) -> bool {
        glob_matches(&self.patterns, key)
    }

    /// The patterns, shortened for the log.
    pub fn shown_patterns(&self) -> String {
        shown(&self.patterns.join(&b","[..]))
    }

    /// The first of a request's keys that is adopted; empty where there is none.
    pub fn key_in<'a>(&self, request: &'a [Bytes]) -> &'a [u8] {
        let is_script = request.first().is_some_and(|name| name.to_ascii_lowercase().starts_with(b"eval"));
        request.iter().skip(if is_script { 3 } else { 1 }).find(|word| self.matches(word)).map_or(&[], |key| key)
    }

    /// Like [`Self::read`], but also accepts a `DEL` or `UNLINK` of several locks, which becomes one command for each of them.
    pub fn read_all(
        &self,
        request: &[Bytes],
        longest_key: usize,
        texts: &ScriptTexts,
    ) -> Result<Vec<LockCode>, CommandError> {
        match request {
            [command, keys @ ..] if keys.len() > 1 && deletes(command) && keys.iter().all(|key| self.matches(key)) => {
                if keys.len() > KEYS_AT_ONCE {
                    return Err(CommandError::TooManyKeys);
                }
                let distinct: BTreeSet<&Bytes> = keys.iter().collect();
                distinct.into_iter().map(|key| self.read(&[command.clone(), key.clone()], longest_key, texts)).collect()
            }
            _ => Ok(vec![self.read(request, longest_key, texts)?]),
        }
    }

    /// Reads a request that names an adopted key. Nothing of the result lies in the read buffer.
    pub fn read(&self, request: &[Bytes], longest_key: usize, texts: &ScriptTexts) -> Result<LockCode, CommandError> {
        let (command, key) = (request.first().ok_or(CommandError::Syntax)?, self.key_in(request));
        let words: Vec<Bytes> = request.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let scripting = SCRIPTING.into_iter().find(|name| name.as_bytes().eq_ignore_ascii_case(command));
        let (name, instructions) = match scripting {
            Some(name) => (name, vec![self.script(name, key, &words, texts)?]),
            None if command.eq_ignore_ascii_case(b"watch") && words.len() == 2 => ("watch", Vec::new()),
            None => {
                let name = one_key::known(command).ok_or_else(|| refused(command, key))?;
                // A mistake is one on every key, and at every time.
                OneKey::new(key, None, Some(0)).run(&words)?;
                (name, vec![Instruction::Command(words)])
            }
        };
        let resource = Resource::new(key, longest_key)?;
        Ok(LockCode { name, resource, instructions, watch: None })
    }

    /// `EVAL script numkeys key … argument …`, `EVALSHA digest …`, and their read-only variants.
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

fn glob_matches(patterns: &[Bytes], key: &[u8]) -> bool {
    patterns.iter().any(|pattern| glob::matches_key(pattern, key))
}

/// A client's word as an error or the log shows it.
pub fn shown(word: &[u8]) -> String {
    printable(word, SHOWN_BYTES)
}

/// This command is not to be had on a lock.
fn refused(command: &[u8], key: &[u8]) -> CommandError {
    CommandError::AdoptedCommand { command: shown(command).to_ascii_uppercase(), key: shown(key) }
}

/// What is to happen to one lock in one moment: a command, a script, or those of a transaction.
#[derive(Clone, PartialEq, Eq)]
pub struct LockCode {
    /// What its first command is called, in lower case.
    pub name: &'static str,
    pub resource: Resource,
    instructions: Vec<Instruction>,
    /// Its client watches the lock, which is told what is seen on the way.
    pub watch: Option<Arc<LockWatch>>,
}

#[derive(Clone, PartialEq, Eq)]
enum Instruction {
    Command(Vec<Bytes>),
    Script(Lua, Invocation),
    /// EVALSHA of a text that has not come by.
    UnknownScript,
}

impl fmt::Debug for LockCode {
    /// Without values: they open locks, as tokens do.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockCode({} {:?})", self.name, self.resource)
    }
}

impl LockCode {
    /// The transaction on a watched lock, empty so far: it is run only if the lock has not changed.
    pub fn guarded(resource: Resource, watch: Arc<LockWatch>) -> Self {
        Self { name: "exec", resource, instructions: Vec::new(), watch: Some(watch) }
    }

    /// Whether it is a transaction that must not be run, by what has been seen of its lock.
    pub fn is_called_off(&self) -> bool {
        self.name == "exec" && self.watch.as_ref().is_some_and(|watch| watch.is_changed.load(Ordering::Relaxed))
    }

    /// A `PUBLISH` in a transaction on this lock.
    pub fn publish(resource: Resource, channel: &[u8], message: &[u8]) -> Self {
        let words = [b"PUBLISH", channel, message].map(Bytes::copy_from_slice).into();
        Self { name: "publish", resource, instructions: vec![Instruction::Command(words)], watch: None }
    }

    /// `GET` and `PTTL` of a lock, in one read.
    pub fn value_and_expiry(resource: Resource) -> Self {
        let key = Bytes::copy_from_slice(resource.as_bytes());
        let instructions = ["get", "pttl"].map(|name| Instruction::Command(vec![name.into(), key.clone()])).into();
        Self { name: "get", resource, instructions, watch: None }
    }

    /// Puts the next command of a transaction behind it.
    pub fn append(&mut self, next: Self) {
        self.instructions.extend(next.instructions);
    }

    /// How long its words and scripts are, in bytes.
    pub fn size(&self) -> usize {
        let of = |words: &[Bytes]| words.iter().map(|word| size_of::<Bytes>() + word.len()).sum::<usize>();
        let sizes = self.instructions.iter().map(|instruction| match instruction {
            Instruction::Command(words) => of(words),
            Instruction::Script(lua, call) => lua.text.len() + of(&call.keys) + of(&call.arguments),
            Instruction::UnknownScript => 0,
        });
        sizes.sum()
    }

    /// What it does on the lock if that is `held` so, or free, at this Unix time.
    pub fn evaluate(&self, held: Option<&HeldKey>, now_ms: Option<u64>) -> Result<Evaluated, CommandError> {
        let mut key = OneKey::new(self.resource.as_bytes(), held, now_ms);
        let replies = self.instructions.iter().map(|instruction| match instruction {
            Instruction::Command(words) => key.run_request(words),
            Instruction::Script(lua, call) => lua.evaluate(call, &mut key),
            Instruction::UnknownScript => Ok(Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into())),
        });
        let replies = replies.collect::<Result<_, _>>()?;
        key.finish(replies)
    }

    /// Whether it is one command and no script.
    pub fn is_one_command(&self) -> bool {
        matches!(self.instructions[..], [Instruction::Command(_)])
    }

    /// Whether it names no command that writes: under overload it waits behind what keeps or ends a lock.
    pub fn only_looks(&self) -> bool {
        self.watch.is_none()
            && !self.instructions.iter().any(|instruction| match instruction {
                Instruction::Command(words) => words.first().is_some_and(|name| writes(name)),
                Instruction::Script(lua, _) => lua.literals().any(|name| writes(name)),
                Instruction::UnknownScript => false,
            })
    }
}

/// What a client that watches a lock has been shown of it. Every acquisition and extension signs the records anew, so a lock that
/// has come back to the same value has changed as well.
#[derive(Default)]
pub struct LockWatch {
    /// The record that WATCH saw; `None`: the lock was free.
    first: OnceLock<Option<Bytes>>,
    is_changed: AtomicBool,
}

impl LockWatch {
    /// The lock was seen with this record, or free.
    pub fn saw(&self, record: Option<&Bytes>) {
        if self.first.get_or_init(|| record.map(|record| Bytes::copy_from_slice(record))).as_ref() != record {
            self.call_off();
        }
    }

    /// It has changed, or that cannot be ruled out.
    pub fn call_off(&self) {
        self.is_changed.store(true, Ordering::Relaxed);
    }
}

impl PartialEq for LockWatch {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for LockWatch {}

/// A request of lock code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Adopted {
    /// A command or a script.
    Alone(LockCode),
    /// A `DEL` of several locks. The reply is the sum of theirs.
    Several(Vec<LockCode>),
    /// EXEC: what was queued for each lock, and where each element of the reply comes from.
    Transaction(Vec<LockCode>, Vec<ExecElement>),
}

/// One element of the reply to EXEC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecElement {
    /// The next reply of the lock with this number.
    Lock(usize),
    /// The sum of the next replies of these locks.
    Sum(Vec<usize>),
    /// What the upstream has answered to a command on other keys.
    Upstream(Bytes),
}

impl Adopted {
    /// What it is called, in lower case.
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

    /// Whether it takes a lock that is free, and may be turned away for that: a transaction has begun already.
    pub fn takes(&self) -> bool {
        let Self::Alone(code) = self else { return false };
        matches!(code.evaluate(None, Some(0)), Ok(Evaluated { change: KeyChange::Take(..), .. }))
    }
}

/// What there is to say of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Touch {
    /// None of its keys is one of those.
    None,
    /// One is.
    Some,
    /// More of it has to come.
    Starved,
}

/// Whether the request with which `bytes` begin, of so many words, names a key that is `meant`. Where keys stand is in
/// the table of commands, which a test compares with what servers say of themselves.
pub fn touches(bytes: &[u8], words: u64, meant: impl Fn(&[u8]) -> bool) -> Touch {
    let mut request = Words::of(bytes);
    // Every request comes by here: nothing is allocated.
    let mut lowered = [0; NAME_BYTES];
    let name = match request.next(NAME_BYTES) {
        NextWord::Word(name) => {
            lowered.iter_mut().zip(&*name).for_each(|(lower, byte)| *lower = byte.to_ascii_lowercase());
            lowered.get(..name.len()).unwrap_or_default()
        }
        NextWord::Starved => return Touch::Starved,
        NextWord::Long => &[],
        NextWord::End => return Touch::None,
    };
    let mut keys = KeyFinder { places: Places::of(name), words, first: 0, last: None, step: 1 };
    for index in 1.. {
        let role = keys.role(index);
        if role == WordRole::End {
            break;
        }
        match request.next(if role == WordRole::Key { usize::MAX } else { NAME_BYTES }) {
            NextWord::Word(word) if role == WordRole::Key && meant(&word) => return Touch::Some,
            NextWord::Word(word) => keys.read(index, &word),
            NextWord::Long => keys.read(index, b""),
            NextWord::Starved => return Touch::Starved,
            NextWord::End => break,
        }
    }
    Touch::None
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WordRole {
    Key,
    Other,
    /// Neither this one nor any behind it is a key.
    End,
}

/// Where keys are expected, by what has been read so far.
struct KeyFinder {
    places: Places,
    words: u64,
    /// The first key that a number or a word has announced; 0: none yet.
    first: u64,
    /// The last one; `None`: all behind the first.
    last: Option<u64>,
    step: u64,
}

impl KeyFinder {
    fn role(&self, index: u64) -> WordRole {
        let key_if = |is_key| if is_key { WordRole::Key } else { WordRole::Other };
        match self.places {
            Places::Nowhere => WordRole::End,
            Places::One(place) if index > place => WordRole::End,
            Places::One(place) => key_if(index == place),
            Places::Two if index > 2 => WordRole::End,
            Places::From(first) => key_if(index >= first),
            Places::AllButLast if index + 1 >= self.words => WordRole::End,
            Places::Two | Places::AllButLast => WordRole::Key,
            Places::Pairs => key_if(index % 2 == 1),
            _ if self.first > 0 && self.last.is_some_and(|last| index > last) => WordRole::End,
            _ if self.first > 0 && index >= self.first => key_if((index - self.first).is_multiple_of(self.step)),
            Places::TargetAndCounted | Places::FirstAndBehind(_) => key_if(index == 1),
            Places::Migrate => key_if(index == 3),
            Places::Counted(_) | Places::CountedPairs | Places::Streams => WordRole::Other,
        }
    }

    /// Takes note of a word that is no key, or not the one that is meant.
    fn read(&mut self, index: u64, word: &[u8]) {
        let begins = |name: &[u8]| word.get(..name.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(name));
        match self.places {
            Places::Counted(place) if index == place => self.announce(index + 1, word, 1),
            Places::TargetAndCounted if index == 2 => self.announce(index + 1, word, 1),
            Places::CountedPairs if index == 1 => self.announce(index + 1, word, 2),
            // It is behind it; another such word may follow.
            Places::FirstAndBehind(_) if self.last == Some(index) => (self.first, self.last) = (0, None),
            Places::FirstAndBehind(name) if index > 1 && begins(name) => {
                (self.first, self.last) = (index + 1, Some(index + 1));
            }
            Places::Streams if self.first == 0 && word.eq_ignore_ascii_case(b"streams") => {
                (self.first, self.last) = (index + 1, Some(index + self.words.saturating_sub(index + 1) / 2));
            }
            Places::Migrate if index > 5 && self.first == 0 && word.eq_ignore_ascii_case(b"keys") => {
                self.first = index + 1;
            }
            _ => {}
        }
    }

    fn announce(&mut self, first: u64, number: &[u8], step: u64) {
        let count = integer(number).and_then(|count| u64::try_from(count).ok()).unwrap_or(0);
        // With none the last stands before the first.
        (self.first, self.last, self.step) =
            (first, Some((first - 1).saturating_add(count.saturating_mul(step))), step);
    }
}

#[cfg(test)]
#[path = "adopt_tests.rs"]
mod tests;
