//! The RESP side of a simulated server: decodes the commands that a link sends, and encodes the replies.
//!
//! There is no Lua here. A script is recognized by a fragment of its source and replaced by its model in
//! [`primary`](super::primary). The tests on real servers cover the scripts themselves.

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};
use redlock_locks::lock::{AdoptedRecord, FENCE_PREFIX, FenceNumber, RepairStep, Revision, Token, Ttl};
use redlock_locks::primary::members::Marks;
use redlock_locks::primary::script_sources;
use redlock_locks::protocol::{Answer, write_bulk, write_header};

use super::primary::Work;
use super::reclaim::ReclaimCall;
use super::repair::RepairCall;

const MARKER_KEY: &[u8] = b"redlock-proxy:marker";

/// A Redis command from a proxy, as decoded by a simulated server.
#[derive(Debug)]
pub(super) enum Command<'a> {
    Role,
    Time,
    Publish(Bytes),
    /// `GET` of one of the proxies' bookkeeping keys: the marker, the member list or the failover record.
    GetMark(Mark),
    /// A call of the Lua script that does a compare-and-set of the proxies' bookkeeping keys on a primary.
    SetMarks {
        found: Marks,
        written: Marks,
    },
    /// A command or script call on a single lock: the lock's name, and the operation.
    One(&'a [u8], Work),
    /// An `MGET`, or one script call for several locks: the name and operation for each lock. The reply is an array.
    Many(Vec<(&'a [u8], Work)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    Marker,
    Members,
    Incarnations,
}

#[derive(Debug, Clone, Copy)]
enum Script {
    ReadForRepair,
    TakeShared,
    TakeOver,
    Accept,
    Raise,
    Release,
    Extend,
}

/// Source fragments that identify the proxy's Lua scripts. The first entry whose fragment occurs in a script decides
/// how it is simulated.
const FRAGMENTS: [(&str, Script); 10] = [
    ("return read(", Script::ReadForRepair),
    ("'zadd', KEYS[1], 'nx'", Script::TakeShared),
    ("ballots", Script::Accept),
    ("'set', KEYS[1], ARGV[2], 'px'", Script::TakeOver),
    ("tonumber(before)", Script::Raise),
    ("'del'", Script::Release),
    ("'zrem'", Script::Release),
    ("'pexpire', KEYS[1], ARGV[2]", Script::Extend),
    ("ARGV[2 * i], 'gt'", Script::Extend),
    ("now + ARGV[2], ARGV[1]", Script::Extend),
];

thread_local! {
    /// The `(source, SHA-1 digest)` of each known Lua script: those that a proxy loads when it connects, and those sent
    /// with `EVAL` since.
    static SCRIPTS: RefCell<Vec<(String, String)>> = RefCell::new(script_sources().map(with_digest).collect());
    /// A cache that maps each Lua source or digest seen so far to the Rust stand-in with which the simulated server
    /// imitates it.
    static MODELS: RefCell<Vec<(Vec<u8>, Script)>> = RefCell::default();
}

fn with_digest(source: &str) -> (String, String) {
    (source.to_owned(), sha1_smol::Sha1::from(source).digest().to_string())
}

/// Returns the Rust stand-in with which the simulated server imitates the Lua script that has this digest or source.
/// Panics if there is none.
fn script(name: &[u8]) -> Script {
    if let Some(script) = MODELS.with_borrow(|models| Some(models.iter().find(|model| model.0 == name)?.1)) {
        return script;
    }
    let text = std::str::from_utf8(name).expect("Lua or a digest");
    let source = SCRIPTS.with_borrow_mut(|scripts| {
        if let Some((source, _)) = scripts.iter().find(|(_, digest)| digest == text) {
            return source.clone();
        }
        scripts.push(with_digest(text));
        text.to_owned()
    });
    let found = FRAGMENTS.iter().find(|(fragment, _)| source.contains(fragment));
    let script = found.unwrap_or_else(|| panic!("the simulated server has no model of the script {source}")).1;
    MODELS.with_borrow_mut(|models| models.push((name.to_vec(), script)));
    script
}

/// Decodes the command at the front of `input`, and returns it with its length. `None` if it is incomplete.
pub(super) fn decode(input: &[u8]) -> Option<(Command<'_>, usize)> {
    let (count, mut at) = header(input, 0, b'*')?;
    let mut words = Vec::with_capacity(count);
    while words.len() < count {
        let (length, start) = header(input, at, b'$')?;
        at = start + length + 2;
        if at > input.len() {
            return None;
        }
        words.push(&input[start..start + length]);
    }
    Some((command(&words), at))
}

/// Parses the RESP header of type `kind` that starts at offset `at`. Returns its number and the offset after it, or
/// `None` if it is incomplete.
fn header(input: &[u8], mut at: usize, kind: u8) -> Option<(usize, usize)> {
    assert_eq!(*input.get(at)?, kind, "the link speaks RESP");
    let mut number = 0;
    while at + 2 < input.len() {
        at += 1;
        if input[at] == b'\r' {
            return Some((number, at + 2));
        }
        number = 10 * number + usize::from(input[at] - b'0');
    }
    None
}

fn command<'a>(words: &[&'a [u8]]) -> Command<'a> {
    match *words {
        [b"TIME"] => Command::Time,
        [b"ROLE"] => Command::Role,
        [b"GET", MARKER_KEY] => Command::GetMark(Mark::Marker),
        [b"GET", b"redlock-proxy:members"] => Command::GetMark(Mark::Members),
        [b"GET", b"redlock-proxy:incarnations"] => Command::GetMark(Mark::Incarnations),
        [b"GET", key] => match key.strip_prefix(FENCE_PREFIX) {
            Some(lock) => Command::One(lock, Work::GetCounter),
            None => Command::One(key, Work::Get),
        },
        [b"MGET", ref keys @ ..] => Command::Many(keys.iter().map(|key| (*key, Work::Get)).collect()),
        [b"PTTL", key] => Command::One(key, Work::Ttl),
        [b"SET", key, value, b"NX", b"PX", ttl] => {
            Command::One(key, Work::SetNx { token: token(value), ttl_ms: number(ttl) })
        }
        [b"SET", key, value, b"NX", b"PX", ttl, b"GET"] => {
            Command::One(key, Work::SetNxGet { token: token(value), ttl_ms: number(ttl) })
        }
        [b"DELEX", key, b"IFEQ", value] | [b"DELIFEQ", key, value] => {
            Command::One(key, Work::Release { token: token(value) })
        }
        [b"PUBLISH", _, notice] => Command::Publish(Bytes::copy_from_slice(notice)),
        [b"EVAL", _, b"4", MARKER_KEY, _, _, _, ref values @ ..] => {
            let (found, written) = values.split_at(3);
            Command::SetMarks { found: marks(found), written: marks(written) }
        }
        [b"EVAL" | b"EVALSHA", _, b"4", key, guard, owners_guard, MARKER_KEY, step, value, _, id, millis] => {
            let millis = String::from_utf8_lossy(millis).parse().expect("a number");
            let step = match step {
                b"claim" => RepairStep::Claim { guard_ms: millis },
                b"write" => RepairStep::Write { after_guard_ms: millis },
                b"bar" => RepairStep::Bar { life_ms: millis },
                b"revoke" => RepairStep::Revoke,
                _ => RepairStep::Abandon,
            };
            let (guard, owners_guard) = (guard.to_vec(), owners_guard.to_vec());
            Command::One(
                key,
                Work::Repair(RepairCall { token: token(value), guard, owners_guard, id: number(id), step }),
            )
        }
        [b"EVAL" | b"EVALSHA", _, b"5", key, note, _, tombstone, MARKER_KEY, marker, step, value, _, ttl, _] => {
            let marker = Bytes::copy_from_slice(marker);
            let call = ReclaimCall {
                token: token(value),
                note: note.to_vec(),
                tombstone: tombstone.to_vec(),
                marker,
                step: step.to_vec(),
                ttl_ms: number(ttl),
            };
            Command::One(key, Work::Reclaim(call))
        }
        [b"EVAL" | b"EVALSHA", name, b"1", key, ref arguments @ ..] => {
            let (key, work) = call(script(name), key, arguments);
            Command::One(key, work)
        }
        [b"EVAL" | b"EVALSHA", name, count, ref rest @ ..] => {
            let (keys, arguments) = rest.split_at(usize::try_from(number(count)).expect("the count is small"));
            let (script, arguments) = (script(name), arguments.chunks(arguments.len() / keys.len()));
            Command::Many(keys.iter().zip(arguments).map(|(key, arguments)| call(script, key, arguments)).collect())
        }
        _ => panic!("the simulated server does not know {}", words.join(&b' ').escape_ascii()),
    }
}

/// Decodes a call of `script` with this key and these arguments into the name of the lock and the operation on it.
fn call<'a>(script: Script, key: &'a [u8], arguments: &[&[u8]]) -> (&'a [u8], Work) {
    let record = |word: &[u8]| AdoptedRecord::parse(&Bytes::copy_from_slice(word));
    let proposal = |word, ttl| (record(word).expect("a record"), Ttl::from_millis(number(ttl)).expect("a ttl"));
    let work = match (script, arguments) {
        (Script::ReadForRepair, [value, _]) => {
            let (guard, owners_guard) = Default::default();
            Work::Repair(RepairCall { token: token(value), guard, owners_guard, id: 0, step: RepairStep::Read })
        }
        (Script::TakeShared, [value, ttl]) => Work::TakeShared { token: token(value), ttl_ms: number(ttl) },
        (Script::TakeOver, [found, value, ttl]) => match (*ttl == b"1").then(|| record(found).zip(record(value))) {
            Some(Some((found, record))) => Work::Revise(Revision::Replace { found, record }),
            _ => Work::TakeOver { found: Bytes::copy_from_slice(found), token: token(value), ttl_ms: number(ttl) },
        },
        (Script::Accept, [word, ttl]) => {
            let (record, ttl) = proposal(word, ttl);
            Work::Revise(Revision::Accept { record, ttl })
        }
        (Script::Accept, [word, ttl, b"prolong"]) => {
            let (record, ttl) = proposal(word, ttl);
            Work::Revise(Revision::Prolong { record, ttl })
        }
        (Script::Raise, [raised, _retention]) => {
            let work = Work::Raise { number: FenceNumber::new(number(raised)).expect("below 2^53") };
            return (key.strip_prefix(FENCE_PREFIX).expect("a counter's key"), work);
        }
        (Script::Release, [value]) => Work::Release { token: token(value) },
        (Script::Extend, [value, ttl]) => Work::Extend { token: token(value), ttl_ms: number(ttl) },
        _ => panic!("the model of {script:?} does not take {}", arguments.join(&b' ').escape_ascii()),
    };
    (key, work)
}

fn marks(values: &[&[u8]]) -> Marks {
    let value = |index: usize| (!values[index].is_empty()).then(|| Bytes::copy_from_slice(values[index]));
    Marks { marker: value(0), members: value(1), incarnations: value(2) }
}

fn token(word: &[u8]) -> Token {
    Token::new(Bytes::copy_from_slice(word)).expect("a token")
}

fn number(word: &[u8]) -> u64 {
    std::str::from_utf8(word).ok().and_then(|digits| digits.parse().ok()).expect("a number")
}

pub(super) fn encode(answer: &Answer, output: &mut BytesMut) {
    match answer {
        Answer::Status(text) => output.extend_from_slice(&[b"+", &text[..], b"\r\n"].concat()),
        Answer::Error(text) => output.extend_from_slice(&[b"-", &text[..], b"\r\n"].concat()),
        Answer::Integer(number) => output.extend_from_slice(format!(":{number}\r\n").as_bytes()),
        Answer::Bulk(value) => write_bulk([&value[..]], output),
        Answer::Null => output.extend_from_slice(b"$-1\r\n"),
        Answer::Array(answers) => {
            write_header(b'*', answers.len() as u64, output);
            for answer in answers {
                encode(answer, output);
            }
        }
        Answer::Oversized => unreachable!("only a decoder reports that"),
    }
}

pub(super) fn error(text: &'static str) -> Answer {
    Answer::Error(text.into())
}

/// Returns a number as a bulk string.
pub(super) fn digits(number: u64) -> Answer {
    Answer::Bulk(number.to_string().into())
}
