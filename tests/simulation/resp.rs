//! The RESP side of a simulated server: decodes the commands that a link sends, and encodes the replies.

use std::str::FromStr;

use bytes::BytesMut;
use redlock_locks::primary::scripts::{self, Script};
use redlock_locks::protocol::{Answer, write_bulk, write_header};

pub(super) const MARKER_KEY: &[u8] = b"redlock-proxy:marker";
pub(super) const MEMBERS_KEY: &[u8] = b"redlock-proxy:members";
pub(super) const SEAL_KEY: &[u8] = b"redlock-proxy:seal";
pub(super) const INCARNATIONS_KEY: &[u8] = b"redlock-proxy:incarnations";

/// A request from a proxy.
#[derive(Debug, Clone)]
pub(super) enum Command<'a> {
    Plain(Vec<&'a [u8]>),
    /// `EVAL` or `EVALSHA`. `words` are the keys and the arguments.
    Script {
        script: &'static Script,
        key_count: usize,
        words: Vec<&'a [u8]>,
    },
}

impl<'a> Command<'a> {
    fn of(mut words: Vec<&'a [u8]>) -> Self {
        let name_of = match words[0] {
            b"EVAL" => Script::source,
            b"EVALSHA" => Script::digest,
            _ => return Self::Plain(words),
        };
        let script = scripts::ALL.iter().find(|script| name_of(script).as_bytes() == words[1]).expect("a known script");
        Self::Script { script, key_count: number(words[2]), words: words.split_off(3) }
    }

    pub(super) fn words_mut(&mut self) -> &mut [&'a [u8]] {
        let (Self::Plain(words) | Self::Script { words, .. }) = self;
        words
    }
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
    Some((Command::of(words), at))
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

pub(super) fn number<N: FromStr>(word: &[u8]) -> N {
    let number = std::str::from_utf8(word).ok().and_then(|digits| digits.parse().ok());
    number.unwrap_or_else(|| panic!("{} is not an integer", word.escape_ascii()))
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
