//! Request framing for the relay: finds the command name and the end of a request without decoding it.
//!
//! A [`RequestDelimiter`] reads only as many leading words as the caller needs to route the request. The rest is
//! streamed through while its length is counted down, so a 500 MB value is never fully buffered in the proxy and no
//! bytes are copied. [`Words`] iterates over the arguments received so far, which is how a request's keys are found.
//!
//! The framing rules are those of [`RequestDecoder`](super::RequestDecoder), and thus of Redis. If the proxy framed a
//! request differently from the upstream, one of them would mistake an argument for a command. Malformed input is not
//! rejected here: it is forwarded unchanged, so that the client gets the server's own error.

use std::borrow::Cow;

use bytes::Bytes;

use crate::integer::{SHORT_DIGITS, parse_integer, short_header};
use crate::limits::{LINE_BYTES, PROTOCOL_BULK_BYTES, PROTOCOL_ELEMENTS};
use crate::{RequestLimits, request};

/// Maximum length of a valid header: type byte, sign and digits.
const MAX_HEADER_BYTES: usize = 21;
/// Maximum length of a leading word of a request that is copied for routing. No command name is longer.
const WORD_BYTES: usize = 16;
/// Maximum number of leading words of a request that are copied for routing, such as the three of `CLIENT REPLY OFF`.
const WORDS: usize = 3;

/// One of the first words of a request, in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Word {
    bytes: [u8; WORD_BYTES],
    /// Length of the word in bytes, or `None` if it is longer than `WORD_BYTES` and was not stored.
    length: Option<u8>,
}

impl Word {
    fn new(bytes: &[u8]) -> Self {
        let mut word = Self::default();
        if bytes.len() <= WORD_BYTES {
            word.length = u8::try_from(bytes.len()).ok();
            word.bytes.iter_mut().zip(bytes).for_each(|(slot, byte)| *slot = byte.to_ascii_lowercase());
        }
        word
    }

    /// Returns the word, or an empty slice if it is longer than any command name.
    pub fn as_bytes(&self) -> &[u8] {
        self.length.and_then(|length| self.bytes.get(..length.into())).unwrap_or_default()
    }
}

/// The word count and the leading words of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Head {
    /// Number of arguments in the request, including the command name, so at least one.
    pub words: u64,
    words_read: [Word; WORDS],
}

impl Head {
    /// Returns the request's word at `index` in lower case; index 0 is the command name. The result is empty if the
    /// word does not exist, is longer than any command name, or was not read because routing did not need it.
    pub fn word(&self, index: usize) -> &[u8] {
        self.words_read.get(index).map_or_default(Word::as_bytes)
    }
}

/// What a client's unread input starts with: a request, an empty request, malformed bytes, or too few bytes to tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peeked {
    /// More bytes are needed to decide.
    Incomplete,
    /// This many bytes form an empty request, such as a blank line or `*0`, which gets no reply.
    Blank(usize),
    /// The input starts with a request, which has this word count and these leading words.
    Request(Head),
    /// Malformed input. A server replies with an error and closes the connection.
    Malformed,
}

/// The result of scanning input for the end of the current request with [`RequestDelimiter::advance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advance {
    /// All of the input belongs to the request, which is still incomplete.
    Incomplete,
    /// The request ends after this many bytes of the input.
    Ended(usize),
    /// The input violates the protocol.
    Malformed,
    /// An argument exceeds the size limit for relayed requests.
    TooLong,
}

/// Incremental scanner that finds request boundaries in a byte stream.
#[derive(Debug)]
pub struct RequestDelimiter {
    state: DelimiterState,
    /// The part of a header line received so far, if the line is split across reads.
    header: [u8; MAX_HEADER_BYTES],
    header_length: usize,
    max_bulk_bytes: u64,
}

#[derive(Debug, Clone, Copy)]
enum DelimiterState {
    /// The scanner is between two requests: the next byte begins a new one.
    Start,
    /// The scanner is inside an inline command, which is a plain text line instead of a RESP array.
    Inline,
    /// The scanner is reading the `*N` line that begins a request and gives its number of arguments.
    Count,
    /// The scanner is reading the `$N` line that gives an argument's length. `left` arguments remain, including this
    /// one.
    Length { left: u64 },
    /// Skipping `count` bytes without inspecting them, after which `left` arguments of the request remain. The skipped
    /// bytes are the `\n` of a header line (any byte is accepted there) and, after a `$N` header, the argument and its
    /// line ending.
    Bytes { count: u64, left: u64 },
}

impl RequestDelimiter {
    /// Creates a delimiter that accepts arguments of at most `max_bulk_bytes` bytes.
    ///
    /// A value at or above the protocol's maximum disables the limit. A server may be configured to accept more, and
    /// one that is not replies with an error and closes the connection.
    pub fn new(max_bulk_bytes: usize) -> Self {
        let max_bulk_bytes = max_bulk_bytes as u64;
        let is_limited = max_bulk_bytes < PROTOCOL_BULK_BYTES.unsigned_abs();
        let max_bulk_bytes = if is_limited { max_bulk_bytes } else { u64::MAX };
        Self { state: DelimiterState::Start, header: [0; MAX_HEADER_BYTES], header_length: 0, max_bulk_bytes }
    }

    /// Whether the next byte begins a request.
    pub fn is_between_requests(&self) -> bool {
        matches!(self.state, DelimiterState::Start)
    }

    /// Peeks at the request at the front of `bytes`, which must start at a request boundary. `wanted` receives the
    /// words read so far and returns whether another one is needed.
    ///
    /// An inline command is recognized only once its whole line has arrived.
    pub fn peek(bytes: &[u8], wanted: impl Fn(&Head) -> bool) -> Peeked {
        match bytes.first() {
            None => Peeked::Incomplete,
            Some(b'*') => array(bytes, wanted),
            Some(_) => line(bytes),
        }
    }

    /// Scans `bytes` up to the end of the current request.
    pub fn advance(&mut self, bytes: &[u8]) -> Advance {
        let mut at = 0;
        while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
            at += match self.state {
                // A request begins → Inline or Count.
                DelimiterState::Start => {
                    self.state =
                        if rest.first() == Some(&b'*') { DelimiterState::Count } else { DelimiterState::Inline };
                    0
                }
                // The line ends → Start.
                DelimiterState::Inline => match rest.iter().position(|byte| *byte == b'\n') {
                    Some(end) => return self.end(at + end + 1),
                    None => rest.len(),
                },
                // The line's `\r` has arrived → Bytes.
                DelimiterState::Count | DelimiterState::Length { .. } => match self.header(rest) {
                    Ok(taken) => taken,
                    Err(stop) => return stop,
                },
                // All bytes have arrived → Length, or Start after the last argument.
                DelimiterState::Bytes { count, left } => {
                    match usize::try_from(count).ok().filter(|count| *count <= rest.len()) {
                        Some(count) if left == 0 => return self.end(at + count),
                        Some(count) => {
                            self.state = DelimiterState::Length { left };
                            count
                        }
                        None => {
                            self.state = DelimiterState::Bytes { count: count - rest.len() as u64, left };
                            rest.len()
                        }
                    }
                }
            };
        }
        Advance::Incomplete
    }

    fn end(&mut self, length: usize) -> Advance {
        self.state = DelimiterState::Start;
        Advance::Ended(length)
    }

    /// Consumes the available part of a header line, up to and including its `\r`. Returns the number of bytes
    /// consumed.
    fn header(&mut self, rest: &[u8]) -> Result<usize, Advance> {
        let kind = if matches!(self.state, DelimiterState::Count) { b'*' } else { b'$' };
        if self.header_length == 0
            && let Some((number, taken)) = short_header(kind, rest)
        {
            self.on_header(number)?;
            return Ok(taken);
        }
        for (index, byte) in rest.iter().enumerate() {
            if *byte == b'\r' {
                let length = std::mem::take(&mut self.header_length);
                let number = number(kind, self.header.get(..length).unwrap_or_default());
                self.on_header(number.ok_or(Advance::Malformed)?)?;
                return Ok(index + 1);
            }
            *self.header.get_mut(self.header_length).ok_or(Advance::Malformed)? = *byte;
            self.header_length += 1;
        }
        Ok(rest.len())
    }

    /// Advances the scanner's state after a complete `*N` or `$N` header line, where N is `number`. Fails if N is out
    /// of range.
    fn on_header(&mut self, number: i64) -> Result<(), Advance> {
        self.state = match self.state {
            DelimiterState::Length { left } => {
                let length = length(number).ok_or(Advance::Malformed)?;
                if length > self.max_bulk_bytes {
                    return Err(Advance::TooLong);
                }
                DelimiterState::Bytes { count: length.saturating_add(3), left: left - 1 }
            }
            _ => DelimiterState::Bytes { count: 1, left: count(number).ok_or(Advance::Malformed)? },
        };
        Ok(())
    }
}

/// Converts the number in a `*N` header to an argument count. Negative numbers count as zero. Returns `None` above the
/// protocol's maximum.
fn count(number: i64) -> Option<u64> {
    (number <= PROTOCOL_ELEMENTS).then(|| u64::try_from(number).unwrap_or(0))
}

/// Converts the number in a `$N` header to a length. Returns `None` if it is negative.
fn length(number: i64) -> Option<u64> {
    u64::try_from(number).ok()
}

/// Parses the number in a header line such as `*3` or `$5`, given without its line ending. Returns `None` unless the
/// line consists of the type byte `kind` and a valid integer.
fn number(kind: u8, header: &[u8]) -> Option<i64> {
    header.strip_prefix(&[kind]).and_then(parse_integer)
}

/// Parses the `*N` or `$N` header line at the front of `bytes`, whose type byte must be `kind`. Returns N and the bytes
/// after the line. Fails with `Incomplete` or `Malformed`.
fn header_line(kind: u8, bytes: &[u8]) -> Result<(i64, &[u8]), Peeked> {
    if let Some((number, taken)) = short_header(kind, bytes) {
        return bytes.get(taken + 1..).map(|after| (number, after)).ok_or(Peeked::Incomplete);
    }
    match bytes.iter().take(MAX_HEADER_BYTES + 1).position(|byte| *byte == b'\r') {
        Some(end) => {
            let after = bytes.get(end + 2..).ok_or(Peeked::Incomplete)?;
            let number = bytes.get(..end).and_then(|header| number(kind, header));
            number.map(|number| (number, after)).ok_or(Peeked::Malformed)
        }
        None if bytes.len() > MAX_HEADER_BYTES => Err(Peeked::Malformed),
        None => Err(Peeked::Incomplete),
    }
}

/// Reads the argument count and leading arguments of the RESP array request at the front of `bytes`, without consuming
/// it. `wanted` is given what has been read so far, and returns whether another argument is needed.
fn array(bytes: &[u8], wanted: impl Fn(&Head) -> bool) -> Peeked {
    array_or_else(bytes, wanted).unwrap_or_else(|other| other)
}

fn array_or_else(bytes: &[u8], wanted: impl Fn(&Head) -> bool) -> Result<Peeked, Peeked> {
    let (number, mut rest) = header_line(b'*', bytes)?;
    let mut head = match count(number) {
        None => return Err(Peeked::Malformed),
        Some(0) => return Ok(Peeked::Blank(bytes.len() - rest.len())),
        Some(words) => Head { words, ..Head::default() },
    };
    for index in 0..WORDS {
        if index > 0 && (index as u64 >= head.words || !wanted(&head)) {
            break;
        }
        let (number, after) = header_line(b'$', rest)?;
        let length = length(number).ok_or(Peeked::Malformed)?;
        let Some(length) = usize::try_from(length).ok().filter(|length| *length <= WORD_BYTES) else {
            // The word is too long to be reported, so no later word can affect routing.
            break;
        };
        let (word, after) = after.get(..length).zip(after.get(length + 2..)).ok_or(Peeked::Incomplete)?;
        head.set_word(index, word);
        rest = after;
    }
    Ok(Peeked::Request(head))
}

/// Reads the word count and leading words of the inline command at the front of `bytes`, without consuming it.
fn line(bytes: &[u8]) -> Peeked {
    let window = bytes.get(..=LINE_BYTES).unwrap_or(bytes);
    let Some(end) = window.iter().position(|byte| *byte == b'\n') else {
        return if window.len() > LINE_BYTES { Peeked::Malformed } else { Peeked::Incomplete };
    };
    let line = window.get(..end).unwrap_or_default();
    if line.contains(&0) {
        // A server written in C stops searching for the line ending at a NUL byte, and would never reply.
        return Peeked::Malformed;
    }
    let line = Bytes::copy_from_slice(line.strip_suffix(b"\r").unwrap_or(line));
    let limits = RequestLimits {
        elements: LINE_BYTES,
        bulk_bytes: LINE_BYTES,
        request_bytes: LINE_BYTES,
        unauthenticated: false,
    };
    match request::split(&line, &limits) {
        Err(_) => Peeked::Malformed,
        Ok(words) if words.is_empty() => Peeked::Blank(end + 1),
        Ok(words) => {
            let mut head = Head { words: words.len() as u64, ..Head::default() };
            words.iter().take(WORDS).enumerate().for_each(|(index, word)| head.set_word(index, word));
            Peeked::Request(head)
        }
    }
}

impl Head {
    fn set_word(&mut self, index: usize, word: &[u8]) {
        if let Some(slot) = self.words_read.get_mut(index) {
            *slot = Word::new(word);
        }
    }
}

/// A cursor over the words of a possibly incomplete request in a read buffer. It does not consume the buffer.
#[derive(Debug)]
pub struct Words<'a>(WordSource<'a>);

#[derive(Debug)]
enum WordSource<'a> {
    /// A request in RESP array form, of which `left` words are still unread. They start `skipped` bytes into `rest`;
    /// the bytes before that belong to the previous word.
    Array {
        rest: &'a [u8],
        left: u64,
        skipped: u64,
    },
    Line(std::vec::IntoIter<Bytes>),
}

/// The result of reading the next word of a request.
#[derive(Debug, PartialEq, Eq)]
pub enum NextWord<'a> {
    Word(Cow<'a, [u8]>),
    /// The word is longer than the caller's limit.
    Long,
    /// The word has not fully arrived yet.
    Incomplete,
    /// There are no more words, or the input is malformed.
    End,
}

impl<'a> Words<'a> {
    /// Returns the words of the request at the front of `bytes`. There are none if `bytes` does not start with a
    /// request.
    pub fn of(bytes: &'a [u8]) -> Self {
        if bytes.first() != Some(&b'*') {
            let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
            let limits = RequestLimits {
                elements: LINE_BYTES,
                bulk_bytes: LINE_BYTES,
                request_bytes: LINE_BYTES,
                unauthenticated: false,
            };
            let line = Bytes::copy_from_slice(line.strip_suffix(b"\r").unwrap_or(line));
            return Self(WordSource::Line(request::split(&line, &limits).unwrap_or_default().into_iter()));
        }
        let (number, rest) = header_line(b'*', bytes).unwrap_or_default();
        Self(WordSource::Array { rest, left: u64::try_from(number).unwrap_or(0), skipped: 0 })
    }

    /// Returns the next word, or `Long` if it has more than `max_bytes` bytes.
    pub fn next(&mut self, max_bytes: usize) -> NextWord<'a> {
        match &mut self.0 {
            WordSource::Line(words) => match words.next() {
                Some(word) if word.len() > max_bytes => NextWord::Long,
                Some(word) => NextWord::Word(Cow::Owned(word.to_vec())),
                None => NextWord::End,
            },
            WordSource::Array { left: 0, .. } => NextWord::End,
            WordSource::Array { rest, left, skipped } => {
                let after = usize::try_from(*skipped).ok().and_then(|skipped| rest.get(skipped..));
                let Some(after) = after else { return NextWord::Incomplete };
                let (number, after) = match header_line(b'$', after) {
                    Ok(header) => header,
                    Err(Peeked::Incomplete) => return NextWord::Incomplete,
                    Err(_) => return NextWord::End,
                };
                let Ok(length) = u64::try_from(number) else { return NextWord::End };
                let word = usize::try_from(length).ok().filter(|length| *length <= max_bytes);
                let next = match word {
                    None => NextWord::Long,
                    Some(length) => match after.get(..length) {
                        Some(word) => NextWord::Word(Cow::Borrowed(word)),
                        None => return NextWord::Incomplete,
                    },
                };
                *rest = after;
                *skipped = length.saturating_add(2);
                *left -= 1;
                next
            }
        }
    }
}

/// Whether a buffer starts with a strictly well-formed RESP array, which every server parses the same way.
///
/// Some servers validate every line ending and others none, so a sloppy request gets a reply from one server and makes
/// another close the connection. Only strictly well-formed requests may therefore be sent over a shared connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// The request is complete and has this many bytes.
    Complete(usize),
    /// The request is incomplete, but well-formed so far.
    Partial,
    /// The request is not strictly well-formed, or exceeds the caller's size limit.
    Other,
}

impl Extent {
    /// Classifies the request at the front of `bytes`, with a size limit of `max_bytes` bytes.
    pub fn of(bytes: &[u8], max_bytes: usize) -> Self {
        match after_request(bytes, max_bytes) {
            Ok(rest) if bytes.len() - rest.len() <= max_bytes => Self::Complete(bytes.len() - rest.len()),
            Ok(_) => Self::Other,
            Err(Self::Partial) if bytes.len() > max_bytes => Self::Other,
            Err(extent) => extent,
        }
    }
}

fn after_request(bytes: &[u8], max_bytes: usize) -> Result<&[u8], Extent> {
    let (words, mut rest) = header(b'*', bytes)?;
    if words == 0 || words > max_bytes {
        return Err(Extent::Other);
    }
    for _ in 0..words {
        let (length, word) = header(b'$', rest)?;
        if length > max_bytes {
            return Err(Extent::Other);
        }
        rest = after_line_end(word.get(length..).ok_or(Extent::Partial)?)?;
    }
    Ok(rest)
}

/// Parses a header line strictly, and returns its number and the bytes after the line.
fn header(kind: u8, bytes: &[u8]) -> Result<(usize, &[u8]), Extent> {
    let Some((number, taken)) = short_header(kind, bytes) else {
        let is_begun = match bytes {
            [] => true,
            [first, digits @ ..] => {
                *first == kind && digits.len() <= SHORT_DIGITS && digits.iter().all(u8::is_ascii_digit)
            }
        };
        return Err(if is_begun { Extent::Partial } else { Extent::Other });
    };
    let number = usize::try_from(number).map_err(|_| Extent::Other)?;
    Ok((number, after_line_end(bytes.get(taken - 1..).unwrap_or_default())?))
}

fn after_line_end(bytes: &[u8]) -> Result<&[u8], Extent> {
    match bytes {
        [b'\r', b'\n', rest @ ..] => Ok(rest),
        [] | [b'\r'] => Err(Extent::Partial),
        _ => Err(Extent::Other),
    }
}

#[cfg(test)]
mod tests;
