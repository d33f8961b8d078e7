//! Incremental, bounded decoder for client requests, including inline commands.
//!
//! It follows Redis (`processMultibulkBuffer` and `processInlineBuffer` in `networking.c`), including its leniencies:
//! blank lines, `*0` and `*-10` are skipped without a reply, a header ends at `\r` whatever byte follows, and the two
//! bytes after a bulk string are not checked. If this decoder and the upstream framed one request differently, they
//! would disagree about every request after it.
//!
//! A request stays in the read buffer until it is complete. It is then split off once, and its arguments are slices of
//! it. The decoder keeps its position between reads, so slow input costs no more than fast input. Lengths are checked
//! against [`RequestLimits`] as their headers are read, and memory is reserved only in proportion to the bytes
//! received, plus a small read-ahead.
//!
//! `redis-protocol` is not suitable here: it reparses an incomplete frame from the start, has no limits, and does not
//! support inline commands.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use crate::integer::{parse_integer, short_header, write_bulk, write_header};
use crate::limits::{LINE_BYTES, PROTOCOL_BULK_BYTES, PROTOCOL_ELEMENTS, READ_AHEAD_BYTES, RETAINED_BUFFER_BYTES};

/// Maximum capacity of the list of argument ranges that is reused between requests. A larger list is freed.
const RETAINED_ARGUMENTS: usize = 64;

/// A decoded request: at least one argument, each a slice of the read buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The command name followed by its arguments. Holding any of them keeps the whole request's memory alive.
    pub arguments: Vec<Bytes>,
}

/// Size limits for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// Maximum number of elements in a request.
    pub elements: usize,
    /// Maximum length of a bulk string, in bytes.
    pub bulk_bytes: usize,
    /// Maximum total length of a request's arguments, in bytes.
    pub request_bytes: usize,
    /// Whether these limits are for a client that has not authenticated yet, which gets a different error message when
    /// it exceeds one.
    pub unauthenticated: bool,
}

impl RequestLimits {
    /// Checks that a request may have this many elements.
    pub(super) fn check_elements(&self, elements: usize) -> Result<(), ProtocolError> {
        match elements <= self.elements {
            true => Ok(()),
            false if self.unauthenticated => Err(ProtocolError::UnauthenticatedMultibulkLength),
            false => Err(ProtocolError::MultibulkLength),
        }
    }

    /// Checks that an argument of `length` bytes may follow arguments that total `before` bytes.
    pub(super) fn check_bulk(&self, length: usize, before: usize) -> Result<(), ProtocolError> {
        match length <= self.bulk_bytes && length <= self.request_bytes.saturating_sub(before) {
            true => Ok(()),
            false if self.unauthenticated => Err(ProtocolError::UnauthenticatedBulkLength),
            false => Err(ProtocolError::BulkLength),
        }
    }
}

/// A malformed request. The client receives `-ERR ` with this error's text and is disconnected, because the start of
/// its next request cannot be found. The texts match those of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// In a request's array header `*N`, `N` is not a number or exceeds the limit on elements.
    #[error("Protocol error: invalid multibulk length")]
    MultibulkLength,
    /// In a bulk string's header `$N`, `N` is not a number, is negative, or exceeds a size limit.
    #[error("Protocol error: invalid bulk length")]
    BulkLength,
    /// The request has more elements than a client may send before it authenticates.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// The request has more bytes than a client may send before it authenticates.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// This byte was found where the `$` of a bulk string was expected.
    #[error("Protocol error: expected '$', got '{}'", Visible(*.0))]
    ExpectedBulk(u8),
    /// A `*` header has no line ending within [`LINE_BYTES`].
    #[error("Protocol error: too big mbulk count string")]
    MultibulkLine,
    /// A `$` header has no line ending within [`LINE_BYTES`].
    #[error("Protocol error: too big bulk count string")]
    BulkLine,
    /// An inline command has no line ending within [`LINE_BYTES`].
    #[error("Protocol error: too big inline request")]
    InlineLine,
    /// An inline command has an unclosed quote, or a closing quote in the middle of a word.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

/// Displays a byte in an error message, escaped unless it is printable.
pub(super) struct Visible(pub(super) u8);

impl std::fmt::Display for Visible {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            b' '..=b'~' => write!(f, "{}", char::from(self.0)),
            byte => write!(f, "{}", byte.escape_ascii()),
        }
    }
}

/// Incremental decoder for the requests on a connection.
///
/// The buffer passed to [`decode`](Self::decode) belongs to the decoder until the connection closes: only append to it.
#[derive(Debug, Default)]
pub struct RequestDecoder {
    state: DecoderState,
    /// Offset in the read buffer of the next line or bulk string to decode. The current request always starts at the
    /// front of the buffer.
    position: usize,
    /// Number of bytes of the current, incomplete line that have already been searched for its line ending.
    searched: usize,
    /// For each completely received argument of the current request, its range in the read buffer.
    arguments: Vec<Range<usize>>,
    /// Total length of the current request's arguments whose `$N` headers have been read, for checking the size limit.
    argument_bytes: usize,
    /// Whether the read buffer's capacity has grown beyond what an idle connection may keep, so that it must be
    /// replaced after the current request.
    grown: bool,
    /// The decoder's work so far: bytes searched plus state machine steps. Lets tests check that input that arrives
    /// byte by byte costs no more than input that arrives at once.
    #[cfg(test)]
    work: usize,
}

#[derive(Debug, Default, Clone, Copy)]
enum DecoderState {
    /// The next byte begins a request, or a blank line.
    #[default]
    Start,
    /// The decoder is reading an inline command.
    Inline,
    /// The decoder is reading the `*N` line, which gives the request's number of elements.
    Count,
    /// The decoder is reading the `$N` header of a bulk string. The request has `left` bulk strings remaining,
    /// including this one.
    Length { left: usize },
    /// The decoder is reading the `length` bytes of a bulk string. The request has `left` bulk strings remaining,
    /// including this one.
    Bulk { left: usize, length: usize },
    /// The input was malformed.
    Failed(ProtocolError),
}

enum DecoderStep {
    Continue,
    Incomplete,
    Complete(Vec<Bytes>),
}

impl RequestDecoder {
    /// Removes the next complete request from the front of `buffer`. Returns `None` if more bytes are needed.
    ///
    /// `limits` may change between calls, and applies to the headers read during this call. After an error, every call
    /// returns the same error.
    pub fn decode(&mut self, buffer: &mut BytesMut, limits: &RequestLimits) -> Result<Option<Request>, ProtocolError> {
        self.grown |= buffer.capacity() > RETAINED_BUFFER_BYTES;
        loop {
            match self.step(buffer, limits) {
                Ok(DecoderStep::Continue) => {}
                Ok(DecoderStep::Incomplete) => return Ok(None),
                Ok(DecoderStep::Complete(arguments)) => {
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

    /// Returns `true` unless a request is partially decoded. Buffered bytes that `decode` has not seen do not count.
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
                if let Some(end) = self.parse_complete(buffer, limits) {
                    return Ok(self.take(buffer, end));
                }
                self.arguments.clear();
                self.state = match buffer.first() {
                    None => return Ok(DecoderStep::Incomplete),
                    Some(b'*') => DecoderState::Count,
                    Some(_) => DecoderState::Inline,
                };
                Ok(DecoderStep::Continue)
            }
            // The line is complete → Start.
            DecoderState::Inline => self.inline(buffer, limits),
            // The line is complete → Length, or Start if the count is not positive.
            DecoderState::Count => self.count(buffer, limits),
            // The line is complete → Bulk.
            DecoderState::Length { left } => self.length(buffer, limits, left),
            // The string is complete → Length, or Start after the last one.
            DecoderState::Bulk { left, length } => Ok(self.bulk(buffer, left, length)),
            DecoderState::Failed(error) => Err(error),
        }
    }

    fn inline(&mut self, buffer: &mut BytesMut, limits: &RequestLimits) -> Result<DecoderStep, ProtocolError> {
        let Some(end) = self.find(b'\n', buffer, ProtocolError::InlineLine)? else {
            return Ok(DecoderStep::Incomplete);
        };
        let mut line = buffer.split_to(end + 1).freeze();
        line.truncate(end);
        if line.last() == Some(&b'\r') {
            line.truncate(end - 1);
        }
        self.restart();
        let arguments = split(&line, limits)?;
        Ok(if arguments.is_empty() { DecoderStep::Continue } else { DecoderStep::Complete(arguments) })
    }

    fn count(&mut self, buffer: &mut BytesMut, limits: &RequestLimits) -> Result<DecoderStep, ProtocolError> {
        let Some((line, next)) = self.header(buffer, ProtocolError::MultibulkLine)? else {
            return Ok(DecoderStep::Incomplete);
        };
        let count = match line {
            [_, digits @ ..] => parse_integer(digits).filter(|count| *count <= PROTOCOL_ELEMENTS),
            [] => None,
        };
        let count = count.ok_or(ProtocolError::MultibulkLength)?;
        if count <= 0 {
            buffer.advance(next);
            self.restart();
            return Ok(DecoderStep::Continue);
        }
        let left = usize::try_from(count).map_err(|_| ProtocolError::MultibulkLength)?;
        limits.check_elements(left)?;
        self.advance_to(DecoderState::Length { left }, next);
        Ok(DecoderStep::Continue)
    }

    fn length(&mut self, buffer: &[u8], limits: &RequestLimits, left: usize) -> Result<DecoderStep, ProtocolError> {
        let Some((line, next)) = self.header(buffer, ProtocolError::BulkLine)? else {
            return Ok(DecoderStep::Incomplete);
        };
        let digits = match line {
            [b'$', digits @ ..] => digits,
            [other, ..] => return Err(ProtocolError::ExpectedBulk(*other)),
            // The line is empty, so its `\r` is where the `$` should be.
            [] => return Err(ProtocolError::ExpectedBulk(b'\r')),
        };
        let length = parse_integer(digits)
            .filter(|length| *length <= PROTOCOL_BULK_BYTES)
            .and_then(|length| usize::try_from(length).ok())
            .ok_or(ProtocolError::BulkLength)?;
        limits.check_bulk(length, self.argument_bytes)?;
        self.argument_bytes += length;
        self.advance_to(DecoderState::Bulk { left, length }, next);
        Ok(DecoderStep::Continue)
    }

    fn bulk(&mut self, buffer: &mut BytesMut, left: usize, length: usize) -> DecoderStep {
        let end = self.position + length;
        // The two bytes after the bulk string are skipped without being checked.
        let next = end + 2;
        if buffer.len() < next {
            // Reserve space for the announced length, but at most double the buffer. A header alone costs the sender
            // nothing, so it must not trigger a large allocation, and doubling bounds the number of copies.
            let missing = next - buffer.len();
            buffer.reserve(missing.min(buffer.len().max(READ_AHEAD_BYTES)));
            return DecoderStep::Incomplete;
        }
        self.arguments.push(self.position..end);
        if left > 1 {
            self.advance_to(DecoderState::Length { left: left - 1 }, next);
            return DecoderStep::Continue;
        }
        self.take(buffer, next)
    }

    /// Fast path for a complete request that is an array of bulk strings, as client libraries send it: records the
    /// ranges of its arguments and returns its end offset in `buffer`. Returns `None` for any other input, including
    /// malformed input, which the incremental decoder then handles.
    fn parse_complete(&mut self, buffer: &[u8], limits: &RequestLimits) -> Option<usize> {
        let header = |kind, at: usize, max| {
            let (number, length) = short_header(kind, buffer.get(at..)?).filter(|(number, _)| *number <= max)?;
            Some((usize::try_from(number).ok()?, at + length + 1))
        };
        let (count, mut end) = header(b'*', 0, PROTOCOL_ELEMENTS)?;
        limits.check_elements(count).ok()?;
        let mut bytes = 0;
        for _ in 0..count {
            let (length, start) = header(b'$', end, PROTOCOL_BULK_BYTES)?;
            limits.check_bulk(length, bytes).ok()?;
            self.arguments.push(start..start + length);
            bytes += length;
            end = start + length + 2;
        }
        (count > 0 && end <= buffer.len()).then_some(end)
    }

    /// Removes the complete request that occupies the first `end` bytes of `buffer`, and returns its arguments.
    fn take(&mut self, buffer: &mut BytesMut, end: usize) -> DecoderStep {
        let whole = buffer.split_to(end).freeze();
        let arguments = self.arguments.iter().map(|range| whole.slice(range.clone())).collect();
        self.restart();
        DecoderStep::Complete(arguments)
    }

    /// Returns the `*N` or `$N` line at the decoder's `position`, without its `\r`, and the offset just past the line.
    /// Returns `None` until the byte after the `\r` has arrived; that byte may have any value. Fails with `too_long` if
    /// the line exceeds the length limit.
    fn header<'a>(
        &mut self,
        buffer: &'a [u8],
        too_long: ProtocolError,
    ) -> Result<Option<(&'a [u8], usize)>, ProtocolError> {
        let Some(end) = self.find(b'\r', buffer, too_long)? else { return Ok(None) };
        let next = end + 2;
        Ok(buffer.get(self.position..end).filter(|_| next <= buffer.len()).map(|line| (line, next)))
    }

    /// Returns the buffer offset of the byte `ending` in the line that starts at the decoder's `position`, or `None` if
    /// it has not arrived yet. Fails with `too_long` if more than [`LINE_BYTES`] bytes precede it, regardless of how
    /// the input is split across reads.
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

    /// Moves on to the next part of the current request, which starts at `position`.
    fn advance_to(&mut self, state: DecoderState, position: usize) {
        self.state = state;
        self.position = position;
        self.searched = 0;
    }

    /// Resets the decoder for the next request, which starts at the front of the buffer.
    fn restart(&mut self) {
        self.advance_to(DecoderState::Start, 0);
        self.argument_bytes = 0;
        if self.arguments.capacity() > RETAINED_ARGUMENTS {
            self.arguments = Vec::new();
        } else {
            self.arguments.clear();
        }
    }

    /// Replaces a read buffer that has grown for a large request, so that its memory is freed with that request instead
    /// of staying with a possibly idle connection. The few bytes that follow the request are copied to the new buffer,
    /// at most once for each time the buffer has grown.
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

/// Splits an inline command, such as one typed into `nc`, into arguments. `line` excludes the line ending. A blank line
/// has no arguments. Unquoted words are slices of `line`.
///
/// Quoting follows `sdssplitargs` in Redis. Words are separated by whitespace. `"…"` supports `\n`, `\r`, `\t`, `\b`,
/// `\a` and `\xHH`, and a backslash before any other byte yields that byte. `'…'` supports only `\'`. A quote may open
/// in the middle of a word, but a closing quote ends the word and must be followed by whitespace or the end of the
/// line.
///
/// NUL is an ordinary byte here. Servers written in C cannot find a line ending after it, so the
/// [delimiter](super::RequestDelimiter) treats such a line as malformed.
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

/// Parses the word of an inline command that starts at offset `start` of `line`. Returns the word, unquoted, and its
/// end offset.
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

/// Unquotes the word that starts at `start` into a new buffer. Returns it and its end offset.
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

/// Whether `byte` is skipped between words. Matches `isspace` in C.
fn is_space(byte: u8) -> bool {
    is_separator(byte) || matches!(byte, 0x0b | 0x0c)
}

/// Whether `byte` ends an unquoted word. Vertical tab and form feed do not.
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

/// Returns the value of an ASCII hex digit, or zero for any other byte.
fn hex_digit(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        b'A'..=b'F' => digit - b'A' + 10,
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
