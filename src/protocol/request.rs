//! Requests as they come from clients: incremental, bounded, inline too.
//!
//! The rules are Redis' own (`processMultibulkBuffer` and `processInlineBuffer` in its `networking.c`), down to what
//! it lets pass: blank lines, `*0` and `*-10` are skipped without a reply, a header ends at `\r` whatever byte follows,
//! and the two bytes behind a bulk string are not looked at. A request that this decoder and a server behind the proxy
//! measured differently would shift every request after it.
//!
//! A request stays in the read buffer until its last byte is there. It is then split off once, and its arguments are
//! slices of it. In between, the decoder keeps its place, so that slow input costs no more than fast. Lengths are checked against
//! [`RequestLimits`] as their headers are read; memory is set aside only for what has come, and a small step ahead.
//!
//! `redis-protocol` does not serve here: it parses a growing frame again from its start, knows neither limits nor
//! inline commands.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::integer::{parse_integer, short_header, write_bulk, write_header};
use crate::limits::{LINE_BYTES, PROTOCOL_BULK_BYTES, PROTOCOL_ELEMENTS, READ_AHEAD_BYTES, RETAINED_BUFFER_BYTES};

/// Places of arguments that are kept from one request to the next; a longer list is given back.
const RETAINED_ARGUMENTS: usize = 64;

/// One command with its arguments, at least one; slices of the read buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The command's name and what follows it. Keeping any of them keeps the memory of the whole request.
    pub arguments: Vec<Bytes>,
}

/// What a request may measure at most.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// Elements of one request.
    pub elements: usize,
    /// Length of one bulk string, in bytes.
    pub bulk_bytes: usize,
    /// All arguments of one request together, in bytes.
    pub request_bytes: usize,
    /// Whether the connection has yet to authenticate: the error texts say so.
    pub unauthenticated: bool,
}

impl RequestLimits {
    /// Whether a request may have this many elements.
    pub(super) fn check_elements(&self, elements: usize) -> Result<(), ProtocolError> {
        match elements <= self.elements {
            true => Ok(()),
            false if self.unauthenticated => Err(ProtocolError::UnauthenticatedMultibulkLength),
            false => Err(ProtocolError::MultibulkLength),
        }
    }

    /// Whether an argument of `length` bytes may follow arguments of `before` bytes in all.
    pub(super) fn check_bulk(&self, length: usize, before: usize) -> Result<(), ProtocolError> {
        match length <= self.bulk_bytes && length <= self.request_bytes.saturating_sub(before) {
            true => Ok(()),
            false if self.unauthenticated => Err(ProtocolError::UnauthenticatedBulkLength),
            false => Err(ProtocolError::BulkLength),
        }
    }
}

/// Input that is no request. The connection gets `-ERR `, this error's text, and is closed: what follows cannot be
/// distinguished from the rest of the bad request. The texts are those of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// `*N` is no number, or more elements than allowed.
    #[error("Protocol error: invalid multibulk length")]
    MultibulkLength,
    /// `$N` is no number, negative, or more bytes than allowed.
    #[error("Protocol error: invalid bulk length")]
    BulkLength,
    /// More elements than a connection may send before it authenticates.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// More bytes than a connection may send before it authenticates.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// This byte stands where a bulk string's `$` belongs.
    #[error("Protocol error: expected '$', got '{}'", Visible(*.0))]
    ExpectedBulk(u8),
    /// `*` with no line end in [`LINE_BYTES`].
    #[error("Protocol error: too big mbulk count string")]
    MultibulkLine,
    /// `$` with no line end in [`LINE_BYTES`].
    #[error("Protocol error: too big bulk count string")]
    BulkLine,
    /// An inline command with no line end in [`LINE_BYTES`].
    #[error("Protocol error: too big inline request")]
    InlineLine,
    /// An inline command whose quotes do not close, or close inside of a word.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

/// A byte as it may stand in an error line: itself when it prints, else escaped.
pub(super) struct Visible(pub(super) u8);

impl std::fmt::Display for Visible {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            b' '..=b'~' => write!(f, "{}", char::from(self.0)),
            byte => write!(f, "{}", byte.escape_ascii()),
        }
    }
}

/// Finds requests in a connection's bytes; keeps its place between reads.
///
/// The buffer handed to [`decode`](Self::decode) belongs to the decoder until the connection ends: append to it only.
#[derive(Debug, Default)]
pub struct RequestDecoder {
    state: DecoderState,
    /// Where the next line or bulk string begins, counted from the buffer's front, which is where the request begins.
    position: usize,
    /// How many bytes from `position` on are known not to end the line.
    searched: usize,
    /// Where the arguments are that have come whole.
    arguments: Vec<Range<usize>>,
    /// How long they are, all together.
    argument_bytes: usize,
    /// Whether the buffer has grown beyond what an idle connection may keep.
    grown: bool,
    /// Bytes searched and steps taken, for tests to see that slow input costs no more than fast.
    #[cfg(test)]
    work: usize,
}

#[derive(Debug, Default, Clone, Copy)]
enum DecoderState {
    /// The next byte begins a request, or a blank line.
    #[default]
    Start,
    /// In an inline command.
    Inline,
    /// In a `*N` line.
    Count,
    /// In a `$N` line; so many bulk strings are to come.
    Length { left: usize },
    /// In a bulk string of `length` bytes, the first of `left` to come.
    Bulk { left: usize, length: usize },
    /// The input was no request.
    Failed(ProtocolError),
}

enum DecoderStep {
    Onward,
    Starved,
    Whole(Vec<Bytes>),
}

impl RequestDecoder {
    /// The next whole request, taken off the front of `buffer`; `None` when more bytes are needed.
    ///
    /// `limits` may differ from call to call and hold for the headers read in that call. After an error, every call
    /// gives the same error.
    pub fn decode(&mut self, buffer: &mut BytesMut, limits: &RequestLimits) -> Result<Option<Request>, ProtocolError> {
        self.grown |= buffer.capacity() > RETAINED_BUFFER_BYTES;
        loop {
            match self.step(buffer, limits) {
                Ok(DecoderStep::Onward) => {}
                Ok(DecoderStep::Starved) => return Ok(None),
                Ok(DecoderStep::Whole(arguments)) => {
                    self.shrink(buffer);
                    return Ok(Some(Request { arguments }));
                }
                Err(error) => {
                    self.state = DecoderState::Failed(error);
                    return Err(error);
                }
            }
        }
    }

    /// Whether no request has begun: what a decode left unfinished counts, bytes not yet decoded do not.
    pub fn is_between_requests(&self) -> bool {
        matches!(self.state, DecoderState::Start)
    }

    fn step(&mut self, buffer: &mut BytesMut, limits: &RequestLimits) -> Result<DecoderStep, ProtocolError> {
        #[cfg(test)]
        {
            self.work += 1;
        }
        match self.state {
            // A request begins → Inline or Count.
            DecoderState::Start => {
                if let Some(end) = self.measure_whole(buffer, limits) {
                    return Ok(self.take(buffer, end));
                }
                self.arguments.clear();
                self.state = match buffer.first() {
                    None => return Ok(DecoderStep::Starved),
                    Some(b'*') => DecoderState::Count,
                    Some(_) => DecoderState::Inline,
                };
                Ok(DecoderStep::Onward)
            }
            // The line is there → Start.
            DecoderState::Inline => self.inline(buffer, limits),
            // The line is there → Length, or Start when nothing is announced.
            DecoderState::Count => self.count(buffer, limits),
            // The line is there → Bulk.
            DecoderState::Length { left } => self.length(buffer, limits, left),
            // The bytes are there → Length, or Start behind the last one.
            DecoderState::Bulk { left, length } => Ok(self.bulk(buffer, left, length)),
            DecoderState::Failed(error) => Err(error),
        }
    }

    fn inline(&mut self, buffer: &mut BytesMut, limits: &RequestLimits) -> Result<DecoderStep, ProtocolError> {
        let Some(end) = self.find(b'\n', buffer, ProtocolError::InlineLine)? else { return Ok(DecoderStep::Starved) };
        let mut line = buffer.split_to(end + 1).freeze();
        line.truncate(end);
        if line.last() == Some(&b'\r') {
            line.truncate(end - 1);
        }
        self.restart();
        let arguments = split(&line, limits)?;
        Ok(if arguments.is_empty() { DecoderStep::Onward } else { DecoderStep::Whole(arguments) })
    }

    fn count(&mut self, buffer: &mut BytesMut, limits: &RequestLimits) -> Result<DecoderStep, ProtocolError> {
        let Some((line, next)) = self.header(buffer, ProtocolError::MultibulkLine)? else {
            return Ok(DecoderStep::Starved);
        };
        let count = match line {
            [_, digits @ ..] => parse_integer(digits).filter(|count| *count <= PROTOCOL_ELEMENTS),
            [] => None,
        };
        let count = count.ok_or(ProtocolError::MultibulkLength)?;
        if count <= 0 {
            buffer.advance(next);
            self.restart();
            return Ok(DecoderStep::Onward);
        }
        let left = usize::try_from(count).map_err(|_| ProtocolError::MultibulkLength)?;
        limits.check_elements(left)?;
        self.go_on(DecoderState::Length { left }, next);
        Ok(DecoderStep::Onward)
    }

    fn length(&mut self, buffer: &[u8], limits: &RequestLimits, left: usize) -> Result<DecoderStep, ProtocolError> {
        let Some((line, next)) = self.header(buffer, ProtocolError::BulkLine)? else { return Ok(DecoderStep::Starved) };
        let digits = match line {
            [b'$', digits @ ..] => digits,
            [other, ..] => return Err(ProtocolError::ExpectedBulk(*other)),
            // The line is empty: what stands in the place of the `$` is its end.
            [] => return Err(ProtocolError::ExpectedBulk(b'\r')),
        };
        let length = parse_integer(digits)
            .filter(|length| *length <= PROTOCOL_BULK_BYTES)
            .and_then(|length| usize::try_from(length).ok())
            .ok_or(ProtocolError::BulkLength)?;
        limits.check_bulk(length, self.argument_bytes)?;
        self.argument_bytes += length;
        self.go_on(DecoderState::Bulk { left, length }, next);
        Ok(DecoderStep::Onward)
    }

    fn bulk(&mut self, buffer: &mut BytesMut, left: usize, length: usize) -> DecoderStep {
        let end = self.position + length;
        // Behind the bulk string come two bytes that nobody looks at.
        let next = end + 2;
        if buffer.len() < next {
            // Room for what was announced, but no more than has come already: an announcement alone costs its sender
            // nothing and must cost us next to nothing, and a doubling buffer is copied a bounded number of times.
            let missing = next - buffer.len();
            buffer.reserve(missing.min(buffer.len().max(READ_AHEAD_BYTES)));
            return DecoderStep::Starved;
        }
        self.arguments.push(self.position..end);
        if left > 1 {
            self.go_on(DecoderState::Length { left: left - 1 }, next);
            return DecoderStep::Onward;
        }
        self.take(buffer, next)
    }

    /// Finds the arguments and the end of a request that has come in one piece and is written as libraries write it. All else,
    /// and every error, is left to the states.
    fn measure_whole(&mut self, buffer: &[u8], limits: &RequestLimits) -> Option<usize> {
        let header = |kind, at: usize, most| {
            let (number, length) = short_header(kind, buffer.get(at..)?).filter(|(number, _)| *number <= most)?;
            Some((usize::try_from(number).ok()?, at + length + 1))
        };
        let (count, mut end) = header(b'*', 0, PROTOCOL_ELEMENTS)?;
        limits.check_elements(count).ok()?;
        let mut bytes = 0;
        for _ in 0..count {
            let (length, start) = header(b'$', end, PROTOCOL_BULK_BYTES)?;
            limits.check_bulk(length, bytes).ok()?;
            self.arguments.push(start..start + length);
            (bytes, end) = (bytes + length, start + length + 2);
        }
        (count > 0 && end <= buffer.len()).then_some(end)
    }

    /// Splits the request off, whose arguments all lie before `end`.
    fn take(&mut self, buffer: &mut BytesMut, end: usize) -> DecoderStep {
        let whole = buffer.split_to(end).freeze();
        let arguments = self.arguments.iter().map(|range| whole.slice(range.clone())).collect();
        self.restart();
        DecoderStep::Whole(arguments)
    }

    /// The header line at `position` up to its `\r`, and where what follows it begins. The byte behind the `\r` must be
    /// there, but may be any.
    fn header<'a>(
        &mut self,
        buffer: &'a [u8],
        too_long: ProtocolError,
    ) -> Result<Option<(&'a [u8], usize)>, ProtocolError> {
        let Some(end) = self.find(b'\r', buffer, too_long)? else { return Ok(None) };
        let next = end + 2;
        Ok(buffer.get(self.position..end).filter(|_| next <= buffer.len()).map(|line| (line, next)))
    }

    /// Where `ending` is in the line at `position`. A line of [`LINE_BYTES`] may be followed by its end, no longer one,
    /// in however many pieces it comes.
    fn find(&mut self, ending: u8, buffer: &[u8], too_long: ProtocolError) -> Result<Option<usize>, ProtocolError> {
        let from = self.position + self.searched;
        let until = buffer.len().min(self.position + LINE_BYTES + 1);
        let unsearched = buffer.get(from..until).unwrap_or_default();
        let found = unsearched.iter().position(|byte| *byte == ending);
        let clear = found.unwrap_or(unsearched.len());
        self.searched += clear;
        #[cfg(test)]
        {
            self.work += clear;
        }
        match found {
            Some(index) => Ok(Some(from + index)),
            None if self.searched > LINE_BYTES => Err(too_long),
            None => Ok(None),
        }
    }

    /// The next part of the same request begins at `position`.
    fn go_on(&mut self, state: DecoderState, position: usize) {
        self.state = state;
        self.position = position;
        self.searched = 0;
    }

    /// The next request begins at the buffer's front.
    fn restart(&mut self) {
        self.go_on(DecoderState::Start, 0);
        self.argument_bytes = 0;
        if self.arguments.capacity() > RETAINED_ARGUMENTS {
            self.arguments = Vec::new();
        } else {
            self.arguments.clear();
        }
    }

    /// Leaves the memory of a large request to that request: a buffer that has grown would otherwise stay with the
    /// connection, idle or not. What little has come behind the request is copied into a buffer of its own, at most
    /// once for each time that the buffer has grown.
    fn shrink(&mut self, buffer: &mut BytesMut) {
        if self.grown && buffer.len() <= RETAINED_BUFFER_BYTES {
            *buffer = BytesMut::from(&buffer[..]);
            self.grown = false;
        }
    }
}

/// Appends a request to `out` as an array of bulk strings.
pub fn encode_request(arguments: &[&[u8]], out: &mut BytesMut) {
    write_header(b'*', arguments.len() as u64, out);
    for argument in arguments {
        write_bulk([argument], out);
    }
}

// Inline commands: a line typed by hand into `nc`, split into arguments.
//
// The quoting is that of Redis (`sdssplitargs`): words apart by white space; `"…"` with `\n`, `\r`, `\t`, `\b`, `\a`,
// `\xHH` and `\` before any other byte standing for that byte; `'…'` with `\'` only. A quote may open in the middle of
// a word, but a closing quote ends the word and white space or the line's end must follow. A NUL byte, behind which
// servers written in C find no line end, is a byte like any other here; for those the
// [delimiter](super::RequestDelimiter) takes such a line for no request.

/// The arguments on `line`, which is without its line end; none when it is blank. Words without quotes are slices.
pub(super) fn split(line: &Bytes, limits: &RequestLimits) -> Result<Vec<Bytes>, ProtocolError> {
    let mut arguments = Vec::new();
    let mut argument_bytes = 0;
    let mut at = 0;
    loop {
        let rest = line.get(at..).unwrap_or_default();
        at += rest.iter().take_while(|byte| is_space(**byte)).count();
        if at >= line.len() {
            return Ok(arguments);
        }
        limits.check_elements(arguments.len() + 1)?;
        let (argument, end) = word(line, at)?;
        limits.check_bulk(argument.len(), argument_bytes)?;
        argument_bytes += argument.len();
        arguments.push(argument);
        at = end;
    }
}

/// The word that begins at `start`, and where it ends.
fn word(line: &Bytes, start: usize) -> Result<(Bytes, usize), ProtocolError> {
    let rest = line.get(start..).unwrap_or_default();
    let plain = rest.iter().take_while(|byte| !is_separator(**byte) && !matches!(byte, b'"' | b'\'')).count();
    let end = start + plain;
    if matches!(line.get(end), Some(b'"' | b'\'')) {
        quoted_word(line, start)
    } else {
        Ok((line.slice(start..end), end))
    }
}

/// A word that has quotes in it, unquoted into a buffer.
fn quoted_word(line: &[u8], start: usize) -> Result<(Bytes, usize), ProtocolError> {
    let mut word = Vec::new();
    let mut quote = None;
    let mut at = start;
    loop {
        let rest = line.get(at..).unwrap_or_default();
        at += match (quote, rest) {
            // The line ends: inside of quotes that is an error.
            (None, []) => return Ok((word.into(), at)),
            (Some(_), []) => return Err(ProtocolError::UnbalancedQuotes),
            // Outside of quotes: white space ends the word, a quote opens.
            (None, [byte, ..]) if is_separator(*byte) => return Ok((word.into(), at)),
            (None, [byte @ (b'"' | b'\''), ..]) => {
                quote = Some(*byte);
                1
            }
            // The closing quote ends the word.
            (Some(open), [byte, after @ ..]) if *byte == open => {
                return if after.first().is_none_or(|next| is_space(*next)) {
                    Ok((word.into(), at + 1))
                } else {
                    Err(ProtocolError::UnbalancedQuotes)
                };
            }
            (Some(b'"'), [b'\\', b'x', high, low, ..]) if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                word.push(hex_digit(*high) << 4 | hex_digit(*low));
                4
            }
            (Some(b'"'), [b'\\', escaped, ..]) => {
                word.push(escape(*escaped));
                2
            }
            (Some(b'\''), [b'\\', b'\'', ..]) => {
                word.push(b'\'');
                2
            }
            (_, [byte, ..]) => {
                word.push(*byte);
                1
            }
        };
    }
}

/// What may stand between words, as C's `isspace` has it.
fn is_space(byte: u8) -> bool {
    is_separator(byte) || matches!(byte, 0x0b | 0x0c)
}

/// What ends a word: vertical tab and form feed do not.
fn is_separator(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

fn escape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

/// The value of an ASCII hex digit; of anything else, zero.
fn hex_digit(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        b'A'..=b'F' => digit - b'A' + 10,
        _ => 0,
    }
}

#[cfg(test)]
#[path = "request_tests.rs"]
mod tests;

#[cfg(test)]
mod inline_tests {
    use super::*;

    const LIMITS: RequestLimits =
        RequestLimits { elements: 4, bulk_bytes: 8, request_bytes: 16, unauthenticated: false };

    fn words(line: &'static [u8]) -> Result<Vec<Bytes>, ProtocolError> {
        split(&Bytes::from_static(line), &LIMITS)
    }

    #[test]
    fn words_are_split_as_redis_splits_them() {
        let table: &[(&'static [u8], &[&[u8]])] = &[
            (b"", &[]),
            (b" \t\x0b\x0c\r ", &[]),
            (b"PING", &[b"PING"]),
            (b"  GET\t k  ", &[b"GET", b"k"]),
            (b"SET k \"\"", &[b"SET", b"k", b""]),
            (b"''", &[b""]),
            (b"\"a b\" 'c d'", &[b"a b", b"c d"]),
            (br#""\x00\xfF\n\r\t\b\a""#, &[b"\x00\xff\n\r\t\x08\x07"]),
            (br#""\"\\\q""#, &[b"\"\\q"]),
            (br#""\xg1""#, &[b"xg1"]),
            (br#""\x1""#, &[b"x1"]),
            (br"'\'\n\\ '", &[br"'\n\\ "]),
            (br"a\nb", &[br"a\nb"]),
            (b"foo\"bar\" x", &[b"foobar", b"x"]),
            (b"a'b c'", &[b"ab c"]),
            (b"a\"b\"\x0bc", &[b"ab", b"c"]),
            (b"a\x0bb", &[b"a\x0bb"]),
            (b"a\0b", &[b"a\0b"]),
            (b"\xff\xfe", &[b"\xff\xfe"]),
        ];
        for (line, expected) in table {
            assert_eq!(
                words(line).as_deref(),
                Ok(&*expected.iter().map(|word| Bytes::from_static(word)).collect::<Vec<_>>()),
                "{}",
                line.escape_ascii()
            );
        }
    }

    #[test]
    fn unbalanced_quotes_are_refused() {
        for line in
            [&b"\""[..], b"'", b"\"a", b"'a\"", br#""a\""#, br#""\"#, b"\"a\"b", b"'a'b", b"\"a\"\"b\"", b"x 'y"]
        {
            assert_eq!(words(line), Err(ProtocolError::UnbalancedQuotes), "{}", line.escape_ascii());
        }
    }

    #[test]
    fn limits_hold_for_words() {
        assert_eq!(words(b"a b c d").map(|words| words.len()), Ok(4));
        assert_eq!(words(b"a b c d e"), Err(ProtocolError::MultibulkLength));
        assert_eq!(words(b"12345678 1234567 1").map(|words| words.len()), Ok(3));
        assert_eq!(words(b"123456789"), Err(ProtocolError::BulkLength));
        assert_eq!(words(b"12345678 12345678 1"), Err(ProtocolError::BulkLength));
        let stranger = RequestLimits { unauthenticated: true, ..LIMITS };
        let split = |line| split(&Bytes::from_static(line), &stranger);
        assert_eq!(split(b"a b c d e"), Err(ProtocolError::UnauthenticatedMultibulkLength));
        assert_eq!(split(b"'123456789'"), Err(ProtocolError::UnauthenticatedBulkLength));
    }

    #[test]
    fn plain_words_share_the_line() {
        let line = Bytes::from(b"GET key".to_vec());
        let words = split(&line, &LIMITS).expect("two words");
        assert_eq!(words[1].as_ptr(), line[4..].as_ptr());
    }
}
