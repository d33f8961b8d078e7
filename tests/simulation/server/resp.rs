//! The RESP side of a simulated server: decodes the commands that a link sends, and encodes the replies.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use redlock_locks::primary::scripts::{self, Script};
use redlock_locks::protocol::{Answer, write_bulk, write_header};

#[derive(Debug, Clone)]
pub(crate) struct Command<'a> {
    pub(crate) words: Vec<&'a [u8]>,
    /// The script that it calls, if that is one of the proxy's files.
    pub(crate) script: Option<&'static Script>,
}

impl<'a> Command<'a> {
    pub(crate) fn of(words: Vec<&'a [u8]>) -> Self {
        let script = match words[..] {
            [b"EVAL", source, ..] => script_in(source),
            [b"EVALSHA", digest, ..] => script_of(digest),
            _ => None,
        };
        Self { words, script }
    }

    /// Splits `line` at spaces, except between single quotes.
    pub(crate) fn parse(line: &'a str) -> Self {
        let split = |(index, part): (usize, &'a str)| {
            if index % 2 == 0 { part.split_whitespace().collect() } else { vec![part] }
        };
        Self::of(line.split('\'').enumerate().flat_map(split).map(str::as_bytes).collect())
    }

    /// The name of the script, which is the same for its grouped form, or of a permit's step, or else of the command.
    pub(crate) fn name(&self) -> &'a str {
        match self.script {
            Some(script) if script.name() == "permit" => {
                str::from_utf8(self.words[self.words.len() - 1]).expect("ASCII")
            }
            Some(script) => script.name().trim_end_matches("_many"),
            None => str::from_utf8(self.words[0]).expect("ASCII"),
        }
    }

    pub(crate) fn keys(&self) -> &[&'a [u8]] {
        match &self.words[..] {
            [b"EVAL" | b"EVALSHA", _, count, rest @ ..] => &rest[..number(count)],
            [b"MGET" | b"DEL", keys @ ..] => keys,
            [b"GET" | b"SET" | b"PTTL" | b"PEXPIRE" | b"STRLEN" | b"DELEX" | b"DELIFEQ", rest @ ..] => &rest[..1],
            _ => &[],
        }
    }
}

static BY_DIGEST: LazyLock<BTreeMap<&[u8], &Script>> =
    LazyLock::new(|| scripts::ALL.iter().map(|script| (script.digest().as_bytes(), *script)).collect());

pub(crate) fn script_of(digest: &[u8]) -> Option<&'static Script> {
    BY_DIGEST.get(digest).copied()
}

/// For a cluster of one shard, the proxy puts a preamble before the script.
pub(crate) fn script_in(source: &[u8]) -> Option<&'static Script> {
    scripts::ALL.iter().copied().find(|script| source.ends_with(script.source().as_bytes()))
}

/// Decodes the command at the front of `input`, and returns it with its length. `None` if it is incomplete.
pub(crate) fn decode(input: &[u8]) -> Option<(Command<'_>, usize)> {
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

/// Like [`decode`], also for an inline command. The names of the command and its subcommand get upper case.
pub(crate) fn decode_any(input: &[u8]) -> Option<(Vec<Bytes>, usize)> {
    let (command, length) = if input.starts_with(b"*") {
        decode(input)?
    } else {
        let length = input.iter().position(|byte| *byte == b'\n')? + 1;
        (Command::parse(str::from_utf8(&input[..length]).expect("ASCII")), length)
    };

    let names = if has_subcommands(command.words[0]) { 2 } else { 1 };
    let own = |(index, word): (usize, &[u8])| if index < names { word.to_ascii_uppercase() } else { word.to_vec() };
    Some((command.words.into_iter().enumerate().map(own).map(Bytes::from).collect(), length))
}

pub(crate) fn has_subcommands(name: &[u8]) -> bool {
    ["acl", "client", "config", "script"].iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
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

pub(crate) fn number<N: FromStr>(word: &[u8]) -> N {
    let number = std::str::from_utf8(word).ok().and_then(|digits| digits.parse().ok());
    number.unwrap_or_else(|| panic!("{} is not an integer", word.escape_ascii()))
}

pub(crate) fn encode(answer: &Answer, output: &mut BytesMut) {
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

pub(crate) fn error(text: &'static str) -> Answer {
    Answer::Error(text.into())
}

/// Returns a number as a bulk string.
pub(crate) fn digits(number: u64) -> Answer {
    Answer::Bulk(number.to_string().into())
}

pub(crate) fn bulk(text: impl AsRef<[u8]>) -> Answer {
    Answer::Bulk(Bytes::copy_from_slice(text.as_ref()))
}

pub(crate) fn count(count: usize) -> Answer {
    Answer::Integer(count.try_into().expect("a small count"))
}

pub(crate) fn ok() -> Answer {
    Answer::Status("OK".into())
}
