//! Resolves script digests, from the cache of texts that clients have sent or from the `adopt_scripts` setting. Also
//! detects lock code among relayed requests, so that operators can see which keys could be adopted.
//!
//! A proxy remembers its last 1,024 scripts until it restarts. Proxies pass scripts to each other if they may publish
//! on the primaries.
//!
//! # Declaring a script
//!
//! If the proxy cannot evaluate a script, or never sees its text, declare what it does by its SHA-1: `adopt_scripts:
//! ["8a3e…1d2c extend value ttl_ms -> 1 0 0"]`. The operation applies to the script's one adopted key, and its other
//! keys are untouched. A script on a hash lock cannot be declared.
//!
//! - The operation follows the digest. `acquire` takes a free lock. `hold` does the same, and also extends a lock that
//!   already has the caller's value. `release`, `look` (read only), `extend` and `renew` apply only if the lock has the
//!   caller's value. `renew` is like `extend`, but ignores a ttl below 1.
//! - The arguments are the script's `ARGV`, in order: `value`, `ttl_ms`, `ttl_s`, or `_` for an ignored argument.
//! - The replies follow `->`: one for success, one for a lock that another client holds, and one for a free lock (not
//!   for `acquire` and `hold`). Each is `nil`, `OK`, a number, `!ERROR`, `pttl`, `ttl`, `value`, or a list such as
//!   `[1:pttl]`.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::fmt::{self, Write};
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::RwLock;
use redlock_resp::{CommandError, Head, NextWord, Words, parse_integer as integer};

use crate::hash_value::HashValue;
use crate::hashes::hash_keys;
use crate::limits::{HANDED_OVER_SCRIPTS, LOCK_SCRIPT_BYTES, SCRIPT_BYTES, SCRIPTS_CACHED, SCRIPTS_EVICTED};
use crate::lua::{self, Access, Invocation, Lua};
use crate::one_key::{HeldKey, KeyChange, OneKey};
use crate::{SHOWN_BYTES, shown};

/// A lookup table from a byte to its value as a hex digit, or `u8::MAX` if it is not one. Speed matters, because every
/// relayed `EVALSHA` has 40 digits to parse.
const HEX_VALUES: [u8; 256] = {
    let mut values = [u8::MAX; 256];
    let mut value = 0;
    while value < 16 {
        let digit = b"0123456789abcdef"[value as usize];
        values[digit as usize] = value;
        values[digit.to_ascii_uppercase() as usize] = value;
        value += 1;
    }
    values
};

/// The SHA-1 digest of a script's text, as used by EVALSHA.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ScriptDigest([u8; 20]);

impl Hash for ScriptDigest {
    /// Hashes only the first 8 bytes, since a SHA-1 digest is already uniformly distributed.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(u64::from_ne_bytes(self.0.first_chunk().copied().unwrap_or_default()));
    }
}

impl ScriptDigest {
    /// Parses a script's SHA-1 digest from exactly 40 hex digits, in either case.
    pub fn parse(digits: &[u8]) -> Option<Self> {
        let digits: &[u8; 40] = digits.try_into().ok()?;
        let mut digest = [0; 20];
        let mut all_bits = 0;
        for (byte, pair) in digest.iter_mut().zip(digits.as_chunks::<2>().0) {
            let [high, low] = pair.map(|digit| HEX_VALUES[usize::from(digit)]);
            *byte = high << 4 | low;
            all_bits |= high | low;
        }
        (all_bits < 16).then_some(Self(digest))
    }

    /// Computes the SHA-1 digest by which `EVALSHA` names `script`.
    pub fn of(script: &[u8]) -> Self {
        Self(sha1_smol::Sha1::from(script).digest().bytes())
    }

    /// Builds the error that refuses to run the script with this digest on the lock `key`, for the given `reason`.
    pub(super) fn refused(self, key: &[u8], reason: String) -> CommandError {
        CommandError::AdoptedScript { script: self.to_string(), key: shown(key), reason }
    }
}

impl fmt::Display for ScriptDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ScriptDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ScriptDigest({self})")
    }
}

/// A cache of the scripts seen on any connection. The least recently used is evicted first; `NOSCRIPT` then makes
/// the client resend it.
#[derive(Debug, Default)]
pub struct ScriptTexts {
    /// The cached scripts that clients have sent with `SCRIPT LOAD` or have run on lock keys.
    loaded: ScriptCache,
    /// Scripts seen in `EVAL` requests that were relayed to the upstream. They are cached separately because some
    /// applications generate a new script for each call, which must not evict those from `SCRIPT LOAD`.
    relayed: ScriptCache,
}

#[derive(Debug, Default)]
struct ScriptCache(RwLock<Cached>);

#[derive(Debug, Default)]
struct Cached {
    scripts: HashMap<ScriptDigest, CachedScript>,
    /// The number of scripts that were ever added. It serves as the cache's clock.
    added: u64,
}

#[derive(Debug)]
struct CachedScript {
    /// The script's source, or `None` if it is too long to be evaluated.
    text: Option<Bytes>,
    is_lock_code: bool,
    parsed: Parsed,
    hash_keys: BTreeSet<Option<usize>>,
    /// The value of [`Cached::added`] when it was last used.
    last_use: AtomicU64,
}

/// A script's syntax tree, once it has run on an adopted lock.
#[derive(Default)]
struct Parsed(OnceLock<Result<Arc<Lua>, String>>);

impl fmt::Debug for Parsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Parsed")
    }
}

impl CachedScript {
    fn new(digest: ScriptDigest, text: &[u8]) -> Self {
        let hash_keys = hash_keys(text).collect();
        let text = (text.len() <= SCRIPT_BYTES).then(|| Bytes::copy_from_slice(text));
        Self {
            is_lock_code: text.as_ref().is_some_and(|text| is_lock_code(digest, text)),
            text,
            hash_keys,
            parsed: Parsed::default(),
            last_use: AtomicU64::new(0),
        }
    }

    fn last_use(&self) -> u64 {
        self.last_use.load(Ordering::Relaxed)
    }
}

impl ScriptCache {
    fn find<T>(&self, digest: ScriptDigest, read: impl Fn(&CachedScript) -> T) -> Option<T> {
        let cached = self.0.read();
        let script = cached.scripts.get(&digest)?;

        // Threads that only read it do not contend for its cache line.
        if script.last_use() != cached.added {
            script.last_use.store(cached.added, Ordering::Relaxed);
        }
        Some(read(script))
    }

    fn keep(&self, text: &[u8]) -> ScriptDigest {
        let digest = ScriptDigest::of(text);
        if self.find(digest, |_| ()).is_none() {
            let script = CachedScript::new(digest, text);
            self.0.write().add(digest, script);
        }
        digest
    }
}

impl Cached {
    fn add(&mut self, digest: ScriptDigest, script: CachedScript) {
        self.added += 1;
        self.scripts.insert(digest, CachedScript { last_use: self.added.into(), ..script });

        // Evicting a batch spares the following additions the search.
        if self.scripts.len() > SCRIPTS_CACHED + SCRIPTS_EVICTED {
            let mut uses: Vec<_> = self.scripts.iter().map(|(digest, script)| (script.last_use(), digest.0)).collect();
            for (_, digest) in &*uses.select_nth_unstable(SCRIPTS_EVICTED + 1).0 {
                self.scripts.remove(&ScriptDigest(*digest));
            }
        }
    }
}

impl ScriptTexts {
    /// Caches a script that will be called by its digest.
    pub fn load(&self, text: &[u8]) -> ScriptDigest {
        self.loaded.keep(text)
    }

    /// Returns whether the script with this digest is cached, so that `EVALSHA` on a lock would not fail with
    /// `NOSCRIPT`.
    pub fn knows(&self, digest: ScriptDigest) -> bool {
        self.find(digest, |_| ()).is_some()
    }

    /// Returns the most recently used scripts that look like lock code, or have run on a lock.
    pub fn lock_scripts(&self) -> Vec<Bytes> {
        let mut texts = Vec::new();
        for cache in [&self.loaded, &self.relayed] {
            let cached = cache.0.read();
            let is_of_locks = |script: &&CachedScript| script.is_lock_code || script.parsed.0.get().is_some();
            let mut of_locks: Vec<_> = cached.scripts.values().filter(is_of_locks).collect();
            of_locks.sort_by_cached_key(|script| (Reverse(script.last_use()), script.text.clone()));
            texts.extend(of_locks.into_iter().filter_map(|script| script.text.clone()));
        }
        texts.truncate(HANDED_OVER_SCRIPTS);
        texts
    }

    /// Whether the script is known to run a hash command on a key that `matters`, given its index in `KEYS` if known.
    pub fn uses_hash(&self, digest: ScriptDigest, matters: impl Fn(Option<usize>) -> bool) -> bool {
        self.find(digest, |script| script.hash_keys.iter().copied().any(&matters)) == Some(true)
    }

    /// Looks up a script by its digest. Returns `None` if it is unknown, `Some(Err(reason))` if it is known but was too
    /// long to keep, and otherwise its text.
    pub fn text(&self, digest: ScriptDigest) -> Option<Result<Bytes, String>> {
        self.find(digest, |script| script.text.clone().ok_or_else(lua::too_long))
    }

    fn find<T>(&self, digest: ScriptDigest, read: impl Fn(&CachedScript) -> T) -> Option<T> {
        self.loaded.find(digest, &read).or_else(|| self.relayed.find(digest, read))
    }

    /// Parses `text`. The tree is kept if that is the cached text of `digest`, and as short as lock scripts are.
    pub(super) fn parse(&self, digest: ScriptDigest, text: &Bytes) -> Result<Arc<Lua>, String> {
        // The tree refers to its text, which may be part of a read buffer.
        let parse = || Lua::parse(&Bytes::copy_from_slice(text)).map(Arc::new);
        let kept = |script: &CachedScript| {
            let is_kept = text.len() <= LOCK_SCRIPT_BYTES && script.text.as_ref() == Some(text);
            is_kept.then(|| script.parsed.0.get_or_init(parse).clone())
        };
        self.find(digest, kept).flatten().unwrap_or_else(parse)
    }

    /// Inspects the request at the start of `bytes`, which is being relayed to the upstream. Caches its script if that
    /// has been received completely and is at most `longest` bytes long. Returns the single-server lock that the
    /// request appears to use on the upstream, if any, so that operators can be told. A request that is neither a
    /// script nor a possible `SET … NX` or `SETNX` costs one comparison.
    pub fn inspect_relayed(&self, bytes: &[u8], head: &Head, longest: usize) -> Option<Idiom> {
        let name = head.word(0);
        match (name, head.words) {
            (b"setnx" | b"script", 3) | (b"set", 6..) | (b"eval", 3..) | (b"evalsha", 5..) => {}
            _ => return None,
        }
        let mut words = Words::of(bytes);
        let mut next = |longest| match words.next(longest) {
            NextWord::Word(word) => Some(Some(word)),
            NextWord::Long => Some(None),
            NextWord::Incomplete | NextWord::End => None,
        };
        next(0)?;
        let (how, key) = match name {
            b"setnx" => ("SETNX", next(SHOWN_BYTES)??),
            b"set" => {
                let key = next(SHOWN_BYTES)??;
                next(0)?;
                std::iter::from_fn(|| next(2)).flatten().find(|option| option.eq_ignore_ascii_case(b"nx"))?;
                ("SET … NX", key)
            }
            b"script" => {
                next(0).filter(|_| head.word(1) == b"load")?;
                self.load(&next(longest)??);
                return None;
            }
            _ => {
                let script = next(longest.min(SCRIPT_BYTES))??;
                let digest = if name.starts_with(b"evalsha") {
                    ScriptDigest::parse(&script)?
                } else {
                    self.relayed.keep(&script)
                };
                let is_lock_code = self.find(digest, |script| script.is_lock_code)?;
                is_lock_code.then(|| next(1))??.filter(|count| **count == *b"1")?;
                ("a script", next(SHOWN_BYTES)??)
            }
        };
        Some(Idiom { how, key: key.into_owned() })
    }
}

/// A relayed request that appears to acquire or extend a single-server lock, such as `SET … NX`: its kind and its key,
/// for reporting to the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Idiom {
    /// How the request acquires or extends the lock, as text: `SET … NX`, `SETNX` or `a script`.
    pub how: &'static str,
    pub key: Vec<u8>,
}

/// Returns whether a script looks like a lock operation, judged by dry runs: it must leave the key unchanged if another
/// value holds it, and change the key if it is free or holds the caller's value.
fn is_lock_code(digest: ScriptDigest, text: &Bytes) -> bool {
    // Valid as a key, a value and a ttl, so the order of the script's arguments does not matter.
    const WORD: Bytes = Bytes::from_static(b"1000");
    let Some(Ok(lua)) = (text.len() <= LOCK_SCRIPT_BYTES).then(|| Lua::parse(text)) else { return false };
    let call = Invocation {
        digest,
        keys: vec![WORD],
        arguments: vec![WORD; 4],
        access: Access::ReadWrite,
        patterns: Arc::default(),
    };
    let change = |holder: Option<Bytes>| {
        let held = holder.map(|value| HeldKey::by_value(value, 1_000));
        let name = WORD;
        let mut key = OneKey::new(&name, held.as_ref(), Some(0));
        lua.evaluate(&call, &mut key).ok()?;
        key.finish(Vec::new()).ok().map(|evaluated| (evaluated.change != KeyChange::Nothing, evaluated.count_change))
    };
    let changes = |holder| change(holder).map(|(changes, _)| changes);
    match change(None) {
        Some((_, Some(_))) => changes(Some(HashValue::new("0".into(), 1).encode())) == Some(false),
        _ => changes(Some("0".into())) == Some(false) && [changes(None), changes(Some(WORD))].contains(&Some(true)),
    }
}

/// An operator's description of a script that cannot be evaluated, such as `extend value ttl_ms -> 1 0 0`. It is
/// compiled to an equivalent script that can be.
///
/// | word | what the script does on its one key |
/// |---|---|
/// | `acquire` | acquires the lock if it is free |
/// | `hold` | the same, or renews it where the same value holds it |
/// | `extend` | sets the expiry if the value holds the lock; an expiry in the past deletes it |
/// | `renew` | the same, but does nothing if the ttl is not positive |
/// | `release` | deletes it if the value holds it |
/// | `look` | only returns the holder, or the remaining ttl if the value holds the lock |
///
/// The word is followed by the script's arguments in order, an arrow, and the replies for these cases: success; another
/// value holds the lock; the lock is free, if that case can occur; less than `least_ms` remains.
///
/// | argument | |
/// |---|---|
/// | `value`, `same` | the holder's value, and a repetition of it |
/// | `ttl_ms`, `ttl_s` | the ttl |
/// | `adds` | `0`: the time is added to what is left |
/// | `new` | `yes`: the lock may be taken, else only renewed |
/// | `least_ms` | the minimum remaining ttl for an extension |
/// | `channel` | where the key of a released lock is published |
/// | `_` | ignored |
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Form {
    arguments: Vec<&'static str>,
    text: Bytes,
}

const ARGUMENTS: [&str; 9] = ["value", "same", "ttl_ms", "ttl_s", "adds", "new", "least_ms", "channel", "_"];

/// Why an entry of the `adopt_scripts` setting, in which the operator describes what a lock script does, is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    #[error("the first word must be acquire, hold, extend, renew, release or look")]
    ScriptOp,
    #[error("an argument must be value, same, ttl_ms, ttl_s, adds, new, least_ms, channel or _")]
    Argument,
    #[error("it needs the argument `value`, and ttl_ms or ttl_s where it sets an expiry")]
    MissingArgument,
    #[error("`->` must stand before the replies")]
    Arrow,
    #[error(
        "a reply must be a whole number, nil, OK, !ERROR, value, pttl, ttl, key, or some of these in brackets: [1:pttl]"
    )]
    Reply,
    #[error(
        "there must be a reply for `done`, one for `another holds it`, and behind the others one for `nobody does`"
    )]
    MissingReply,
}

impl Form {
    /// Parses the operator's description of a lock script, such as `release value -> 1 0 0`, which follows the script's
    /// digest in the `adopt_scripts` setting.
    pub fn parse(text: &str) -> Result<Self, FormError> {
        let (words, replies) = text.split_once("->").ok_or(FormError::Arrow)?;
        let mut words = words.split_ascii_whitespace();
        let operations = ["acquire", "hold", "extend", "renew", "release", "look"];
        let operation = words.next().filter(|operation| operations.contains(operation)).ok_or(FormError::ScriptOp)?;
        let arguments = words.map(|word| ARGUMENTS.into_iter().find(|name| *name == word));
        let arguments = arguments.collect::<Option<Vec<_>>>().ok_or(FormError::Argument)?;
        let has = |wanted| arguments.contains(&wanted);
        if (operation != "look" && !has("value"))
            || !(matches!(operation, "release" | "look") || has("ttl_ms") || has("ttl_s"))
        {
            return Err(FormError::MissingArgument);
        }
        let replies = replies.split_ascii_whitespace().map(reply_in_lua).collect::<Option<Vec<_>>>();
        let replies = replies.ok_or(FormError::Reply)?;
        let replies = match (replies.as_slice(), matches!(operation, "acquire" | "hold")) {
            ([done, other], true) => [done, other, other, other],
            ([done, other, free], false) => [done, other, free, other],
            ([done, other, free, late], _) if operation == "extend" && has("least_ms") => [done, other, free, late],
            _ => return Err(FormError::MissingReply),
        };
        Ok(Self { text: op_in_lua(operation, &arguments, replies).into(), arguments })
    }

    /// Returns the Lua source that implements this operator-written script description, for a call with these keys and
    /// arguments. Fails with the reason if the call does not have exactly one lock key, lacks a described argument, or
    /// would change the lock's value.
    pub(super) fn text(&self, keys: &[Bytes], arguments: &[Bytes]) -> Result<Bytes, String> {
        let find =
            |wanted| self.arguments.iter().zip(arguments).find(|(name, _)| **name == wanted).map(|(_, word)| word);
        if keys.len() != 1 {
            Err("it has several adopted keys".to_owned())
        } else if self.arguments.iter().skip(arguments.len()).any(|name| *name != "_") {
            Err("it lacks arguments".to_owned())
        } else if find("same").is_some_and(|same| Some(same) != find("value")) {
            Err("it changes the value".to_owned())
        } else {
            Ok(self.text.clone())
        }
    }
}

fn op_in_lua(operation: &str, arguments: &[&str], [done, other, free, late]: [&String; 4]) -> String {
    let [value, _, millis, seconds, adds, new, least_ms, channel, _] = ARGUMENTS.map(|name| {
        let position = arguments.iter().position(|argument| *argument == name);
        position.map_or("nil".to_owned(), |position| format!("ARGV[{}]", position + 1))
    });
    let as_holder = format!(
        "local found = redis.call('get', key) if not found then return {free} end \
         if {value} and found ~= {value} then return {other} end local reply = {done}"
    );
    let is_another = match operation {
        "acquire" => "redis.call('exists', key) == 1".to_owned(),
        _ => format!("(redis.call('get', key) or {value}) ~= {value}"),
    };
    let take = format!(
        "if ({new} or 'yes') == 'yes' then if {is_another} then return {other} end \
         local reply = {done} redis.call('set', key, {value}, 'px', ms) return reply end"
    );
    let extend = format!(
        "if {adds} == '0' then ms = ms + redis.call('pttl', key) elseif ms <= 0 then redis.call('del', key) return reply end \
         if {least_ms} and redis.call('pttl', key) < {least_ms} + 0 then return {late} end redis.call('pexpire', key, ms)"
    );
    let time = format!("local ms = math.max(0, {millis} or {seconds} * 1000)");
    let body = match operation {
        "look" => as_holder,
        "release" => {
            format!("{as_holder} redis.call('del', key) if {channel} then redis.call('publish', {channel}, key) end")
        }
        "extend" => format!("{time} {as_holder} {extend}"),
        "renew" => format!("{time} {as_holder} if ms > 0 then {extend} end"),
        _ => format!("{time} {take} {as_holder} {extend}"),
    };
    format!("local key = KEYS[1] {body} return reply")
}

/// Translates one reply in an `adopt_scripts` description to a Lua expression. `word` is an integer, `nil`, `OK`,
/// `!ERROR`, `value`, `pttl`, `ttl`, `key`, or an array of these such as `[1:pttl]`. Returns `None` for anything else.
fn reply_in_lua(word: &str) -> Option<String> {
    let one = |word: &str| {
        Some(match (word, word.strip_prefix('!').filter(|error| !error.is_empty())) {
            ("nil", _) => "false".to_owned(),
            ("OK", _) => "{ok = 'OK'}".to_owned(),
            ("value", _) => "redis.call('get', key)".to_owned(),
            ("pttl" | "ttl", _) => format!("redis.call('{word}', key)"),
            ("key", _) => word.to_owned(),
            (_, Some(error)) => {
                let mut escaped = String::new();
                error.bytes().try_for_each(|byte| write!(escaped, "\\{byte}")).ok()?;
                format!("{{err = 'ERR {escaped}'}}")
            }
            (number, None) => integer(number.as_bytes())?.to_string(),
        })
    };
    let Some(parts) = word.strip_prefix('[') else { return one(word) };
    let parts = parts.strip_suffix(']')?.split(':').map(one).collect::<Option<Vec<_>>>()?;
    Some(format!("{{{}}}", parts.join(", ")))
}
