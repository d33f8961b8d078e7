//! What a command or script does to each lock, as far as the history and the checkers need to know.

use bytes::Bytes;
use redlock_locks::lock::{AdoptedRecord, FENCE_PREFIX, Token};
use redlock_locks::protocol::Answer;

use super::resp::Command;

/// The part of a command that concerns one lock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Work<'a> {
    /// The name of the command, or of the single-key form of the script.
    pub(super) name: &'a str,
    pub(super) key: &'a [u8],
    pub(super) arguments: &'a [&'a [u8]],
}

impl<'a> Work<'a> {
    /// Splits a command on locks. Also returns whether its reply is an array with an element for each part.
    pub(super) fn of(command: &'a Command<'a>) -> (Vec<Self>, bool) {
        match command {
            Command::Script { script, key_count, words } => {
                let (keys, arguments) = words.split_at(*key_count);
                match script.name().strip_suffix("_many") {
                    Some(name) => {
                        let keys = keys.iter().step_by(keys_per_lock(name));
                        let arguments = arguments.chunks(arguments.len() / keys.len());
                        let parts = keys.zip(arguments);
                        (parts.map(|(key, arguments)| Self { name, key, arguments }).collect(), true)
                    }
                    None => (vec![Self { name: script.name(), key: keys[0], arguments }], false),
                }
            }
            Command::Plain(words) => match words[..] {
                [b"MGET", ref keys @ ..] => {
                    (keys.iter().map(|key| Self { name: "GET", key, arguments: &[] }).collect(), true)
                }
                [b"DELEX" | b"DELIFEQ", key, ..] => {
                    (vec![Self { name: "release", key, arguments: &words[words.len() - 1..] }], false)
                }
                _ => {
                    let name = std::str::from_utf8(words[0]).expect("ASCII");
                    (vec![Self { name, key: words[1], arguments: &words[2..] }], false)
                }
            },
        }
    }

    /// Returns the lock's name, which differs from the key for its fencing counter.
    pub(super) fn lock(&self) -> &'a [u8] {
        self.key.strip_prefix(FENCE_PREFIX).unwrap_or(self.key)
    }

    pub(super) fn token(&self) -> Option<Token> {
        let position = match self.name {
            "GET" | "PTTL" | "shared_list" | "raise" | "accept" => return None,
            "take_over" if self.is_promise() => return None,
            "take_over" | "repair" => 1,
            "reclaim" => 2,
            _ => 0,
        };
        Token::of_record(self.arguments[position]).ok()
    }

    pub(super) fn is_read(&self) -> bool {
        matches!(self.name, "GET" | "PTTL" | "shared_list")
    }

    pub(super) fn is_release(&self) -> bool {
        matches!(self.name, "release" | "release_adopted" | "shared_release")
    }

    /// Whether a server that is out of memory may refuse it.
    pub(super) fn allocates(&self) -> bool {
        let is_revocation = self.name == "repair" && self.arguments[0] == b"revoke";
        !(self.is_read() || self.is_release() || is_revocation || matches!(self.name, "extend" | "shared_extend"))
    }

    /// Whether it stored the caller's token, in a free key or in place of the same owner's previous token.
    pub(super) fn is_grant(&self, answer: &Answer) -> bool {
        match self.name {
            "SET" if self.arguments.last() == Some(&&b"GET"[..]) => *answer == Answer::Null,
            "SET" => matches!(answer, Answer::Status(_)),
            "shared_take" | "take_over" => *answer == Answer::Integer(1) && !self.is_promise(),
            _ => false,
        }
    }

    /// Describes it and its result, for the history.
    pub(super) fn describe(&self, answer: &Answer) -> &'static str {
        let code = if let Answer::Integer(code) = answer { *code } else { 0 };
        match (self.name, code) {
            ("SET" | "shared_take", _) if self.is_grant(answer) => "SET NX: set",
            ("SET" | "shared_take", _) => "SET NX: held",
            ("GET", _) if self.key != self.lock() => "GET: counter",
            ("GET", _) if *answer == Answer::Null => "GET: free",
            ("GET", _) => "GET: held",
            ("PTTL", _) => "PTTL",
            ("shared_list", _) => "readers: listed",
            ("raise", _) if matches!(answer, Answer::Bulk(before) if before >= self.arguments[0]) => "raise: outrun",
            ("raise", _) => "raise: accepted",
            ("extend" | "shared_extend", 1) => "extension: extended",
            ("extend" | "shared_extend", -1) => "extension: blocked",
            ("extend" | "shared_extend", _) => "extension: lacking",
            (_, 1) if self.is_release() => "release: deleted",
            _ if self.is_release() => "release: lacking",
            ("take_over", 1) if self.is_promise() => "promise: replaced",
            ("take_over", 1) => "take-over: done",
            ("take_over", _) if !self.is_promise() => "take-over: changed",
            ("accept", 1) if self.arguments.len() > 2 => "version: prolonged",
            ("accept", 1) if AdoptedRecord::marks_release(self.arguments[0]) => "release: accepted",
            ("accept", 1) => "proposal: accepted",
            ("accept" | "take_over", _) => "revision: rejected",
            ("repair_read", _) => "repair: read",
            ("repair", _) => match (self.arguments[0], code) {
                (b"revoke", _) => "repair: revoked",
                (b"bar", _) => "repair: barred",
                (b"abandon", _) => "repair: abandoned",
                (b"claim", -2..) => "repair: claimed",
                (b"write", -2..) => "repair: written",
                _ => "repair: nothing written",
            },
            ("reclaim", -3) => "reclaim: another marker",
            ("reclaim", 0) => "reclaim: ended",
            ("reclaim", _) if self.arguments[1] == b"end" => "reclaim: released",
            ("reclaim", -2) => "reclaim: occupied",
            ("reclaim", -1) => "reclaim: unclaimed",
            ("reclaim", _) => "reclaim: stored",
            (name, _) => panic!("the history has no words for {name}"),
        }
    }

    /// Whether it is the take-over script, used to change the ballots of an adopted lock.
    fn is_promise(&self) -> bool {
        self.name == "take_over" && self.arguments[2] == b"1" && Token::value_in(self.arguments[1]).is_some()
    }
}

/// Returns how many keys a script has for each lock. The first is the record's or the counter's.
fn keys_per_lock(script: &str) -> usize {
    match script {
        "reclaim" => 6,
        "repair" => 4,
        _ => 1,
    }
}

pub(super) fn adopted(record: &[u8]) -> Option<AdoptedRecord> {
    AdoptedRecord::parse(&Bytes::copy_from_slice(record))
}
