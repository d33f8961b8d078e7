//! Reply framing: finds where each reply ends.
//!
//! A [`ReplyScanner`] accepts a server's bytes in chunks of any size. It supports RESP2 and RESP3, including
//! attributes, pushes, streamed strings and streamed aggregates. It decodes nothing and stores only its parse state: a
//! type byte, a header of at most twenty characters, the remaining length of a body, and one entry per open aggregate.
//! Replies of any size can therefore be forwarded as they arrive.
//!
//! The scanner uses an explicit stack with a depth limit. With a recursive decoder, a server or an impostor could
//! overflow the call stack and abort the process with a few kilobytes of `*1`.
//!
//! Only what affects framing is validated: types, lengths and line endings. Checking that a number is valid, or that a
//! boolean is `t` or `f`, is left to the consumer of the reply.

use crate::integer::parse_integer;
use crate::request::Visible;

/// Maximum number of characters in the length field of a RESP header, including its sign.
const MAX_LENGTH_DIGITS: usize = 20;

/// A malformed or unsupported reply. The stream is out of sync, so the connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// This byte was found where a type byte was expected.
    #[error("a reply begins with '{}'", Visible(*.0))]
    Type(u8),
    /// A header does not contain a valid length.
    #[error("a reply has an invalid length")]
    Length,
    /// A line or a body is not followed by `\r\n`.
    #[error("a reply lacks a line ending")]
    LineEnd,
    /// A streamed map ends between a key and its value.
    #[error("a reply has a key without a value")]
    Unpaired,
    /// Aggregates are nested deeper than this limit.
    #[error("a reply is nested deeper than {0} levels")]
    Nesting(usize),
    /// The reply is correctly framed, but is not valid RESP2.
    #[error("a reply is not valid in RESP2")]
    NotResp2,
}

/// The result of a call to [`ReplyScanner::scan`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scan {
    /// Number of leading input bytes that belong to the reply. Covers the whole input if the reply is incomplete.
    pub consumed: usize,
    /// The reply's type byte (the first byte after any attributes) if the reply is complete, otherwise `None`.
    pub ended: Option<u8>,
}

/// Incremental scanner that finds the end of each reply in a byte stream.
#[derive(Debug)]
pub struct ReplyScanner {
    state: ScannerState,
    /// Whether the scanner is in the middle of a reply.
    begun: bool,
    /// The RESP type byte of the current reply's outermost value.
    kind: u8,
    /// The part of the current header received so far, without its type byte.
    header: [u8; MAX_LENGTH_DIGITS],
    header_length: usize,
    /// Stack of the aggregates that enclose the next value, outermost first.
    open: Vec<Open>,
    nesting: usize,
}

#[derive(Debug, Clone, Copy)]
enum ScannerState {
    /// The scanner expects the type byte of the next RESP value.
    Value,
    /// The scanner is inside a single-line RESP value, such as a simple string. `after_cr` is true if the previous byte
    /// was `\r`.
    Line { after_cr: bool },
    /// The scanner is inside a RESP header line, which gives a length or an element count. `kind` is the line's type
    /// byte.
    Header { kind: u8 },
    /// The scanner has read the `\r` of a RESP header line with the type byte `kind`, and expects `\n`.
    HeaderEnd { kind: u8 },
    /// The scanner is inside a length-prefixed payload, such as a bulk string, of which `left` bytes remain, including
    /// the trailing CRLF.
    Body { left: u64, kind: BodyKind },
    /// The scanner is inside a RESP3 streamed string, and expects the next chunk or the terminator.
    Chunk,
    /// The scanner has met malformed input, and returns this error from now on.
    Failed(ReplyError),
}

/// Whether the length-prefixed payload being scanned is a whole string or one chunk of a RESP3 streamed string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyKind {
    /// The payload is a complete string, not a chunk of a streamed one.
    Whole,
    /// One chunk of a streamed string.
    Chunk,
}

/// A RESP aggregate whose elements are still being scanned.
#[derive(Debug, Clone, Copy)]
enum Open {
    /// An aggregate of known length with `left` values remaining (at least one).
    Counted { left: u64 },
    /// An attribute with `left` values remaining (at least one). The value that it annotates follows them.
    Attribute { left: u64 },
    /// A streamed aggregate, which runs until its terminator. `pairs` is set for a map, and `odd` while a key still
    /// lacks its value.
    Streamed { pairs: bool, odd: bool },
}

impl ReplyScanner {
    /// Creates a scanner that accepts at most `nesting` levels of nested aggregates.
    pub fn new(nesting: usize) -> Self {
        Self {
            state: ScannerState::Value,
            begun: false,
            kind: 0,
            header: [0; MAX_LENGTH_DIGITS],
            header_length: 0,
            open: Vec::new(),
            nesting,
        }
    }

    /// Scans `bytes` up to the end of the current reply. The caller must pass any remaining bytes to the next call.
    /// After an error, every call returns the same error.
    pub fn scan(&mut self, bytes: &[u8]) -> Result<Scan, ReplyError> {
        let mut consumed = 0;
        loop {
            let rest = bytes.get(consumed..).unwrap_or_default();
            if rest.is_empty() {
                return Ok(Scan { consumed, ended: None });
            }
            match self.step(rest) {
                Ok((length, ended)) => {
                    consumed += length;
                    if ended {
                        return Ok(Scan { consumed, ended: Some(self.kind) });
                    }
                }
                Err(error) => {
                    self.state = ScannerState::Failed(error);
                    return Err(error);
                }
            }
        }
    }

    /// Whether the next byte begins a reply.
    pub fn is_between_replies(&self) -> bool {
        !self.begun
    }

    /// Consumes at least one byte of `rest`, which must not be empty. Returns the number of bytes consumed and whether
    /// they completed the reply.
    fn step(&mut self, rest: &[u8]) -> Result<(usize, bool), ReplyError> {
        match self.state {
            // The type byte → Line or Header.
            ScannerState::Value => self.begin(rest.first().copied().unwrap_or_default()).map(|()| (1, false)),
            // The line's end → Value.
            ScannerState::Line { after_cr } => Ok(self.line(rest, after_cr)),
            // The line's \r → HeaderEnd.
            ScannerState::Header { kind } => self.header(rest, kind).map(|length| (length, false)),
            // The line's \n → Body, Value or Chunk.
            ScannerState::HeaderEnd { kind } => match rest.first() {
                Some(b'\n') => self.on_header(kind).map(|ended| (1, ended)),
                _ => Err(ReplyError::LineEnd),
            },
            // The last byte → Value, or Chunk in a streamed string.
            ScannerState::Body { left, kind } => self.body(rest, left, kind),
            // The chunk's `;` → Header.
            ScannerState::Chunk => match rest.first() {
                Some(b';') => Ok((self.expect_header(b';'), false)),
                other => Err(ReplyError::Type(other.copied().unwrap_or_default())),
            },
            ScannerState::Failed(error) => Err(error),
        }
    }

    fn begin(&mut self, kind: u8) -> Result<(), ReplyError> {
        match kind {
            b'+' | b'-' | b':' | b',' | b'#' | b'_' | b'(' => self.state = ScannerState::Line { after_cr: false },
            b'$' | b'=' | b'!' | b'*' | b'~' | b'%' | b'>' | b'|' => {
                self.expect_header(kind);
            }
            b'.' if matches!(self.open.last(), Some(Open::Streamed { .. })) => {
                self.expect_header(kind);
            }
            _ => return Err(ReplyError::Type(kind)),
        }
        self.begun = true;
        if self.open.is_empty() {
            // After an attribute, this is overwritten with the type of the annotated value.
            self.kind = kind;
        }
        Ok(())
    }

    /// Starts reading a header. Returns the number of bytes consumed, which is 1 for the type byte.
    fn expect_header(&mut self, kind: u8) -> usize {
        self.header_length = 0;
        self.state = ScannerState::Header { kind };
        1
    }

    fn line(&mut self, rest: &[u8], mut after_cr: bool) -> (usize, bool) {
        for (index, byte) in rest.iter().enumerate() {
            if after_cr && *byte == b'\n' {
                return (index + 1, self.complete());
            }
            after_cr = *byte == b'\r';
        }
        self.state = ScannerState::Line { after_cr };
        (rest.len(), false)
    }

    fn header(&mut self, rest: &[u8], kind: u8) -> Result<usize, ReplyError> {
        for (index, byte) in rest.iter().enumerate() {
            if *byte == b'\r' {
                self.state = ScannerState::HeaderEnd { kind };
                return Ok(index + 1);
            }
            *self.header.get_mut(self.header_length).ok_or(ReplyError::Length)? = *byte;
            self.header_length += 1;
        }
        Ok(rest.len())
    }

    fn body(&mut self, rest: &[u8], left: u64, kind: BodyKind) -> Result<(usize, bool), ReplyError> {
        for (from_end, expected) in [(2, b'\r'), (1, b'\n')] {
            let index = left.checked_sub(from_end).and_then(|index| usize::try_from(index).ok());
            if index.and_then(|index| rest.get(index)).is_some_and(|byte| *byte != expected) {
                return Err(ReplyError::LineEnd);
            }
        }
        let length = usize::try_from(left).map_or(rest.len(), |left| left.min(rest.len()));
        let left = left - length as u64;
        let mut ended = false;
        match (left, kind) {
            (0, BodyKind::Chunk) => self.state = ScannerState::Chunk,
            (0, BodyKind::Whole) => ended = self.complete(),
            _ => self.state = ScannerState::Body { left, kind },
        }
        Ok((length, ended))
    }

    /// Handles a complete RESP header line with the type byte `kind`, and sets the scanner to expect the payload or
    /// elements that it announces. Returns whether the reply is complete.
    fn on_header(&mut self, kind: u8) -> Result<bool, ReplyError> {
        let header = self.header.get(..self.header_length).unwrap_or_default();
        match (kind, header) {
            (b'.', []) => return self.end_stream(),
            (b'$', b"?") => {
                self.state = ScannerState::Chunk;
                return Ok(false);
            }
            (b'*' | b'~' | b'%', b"?") => return self.nest(Open::Streamed { pairs: kind == b'%', odd: false }),
            _ => {}
        }
        let length = parse_integer(header).ok_or(ReplyError::Length)?;
        let Ok(length) = u64::try_from(length) else {
            // RESP2 defines null strings and null arrays. Clients also treat -1 as null for the other types here.
            let nullable = matches!(kind, b'$' | b'=' | b'!' | b'*' | b'~' | b'%');
            return if length == -1 && nullable { Ok(self.complete()) } else { Err(ReplyError::Length) };
        };
        match (kind, length) {
            (b'$' | b'=' | b'!', _) => self.expect_body(length, BodyKind::Whole),
            (b';', 1..) => self.expect_body(length, BodyKind::Chunk),
            (b'*' | b'~' | b'>', 1..) => self.nest(Open::Counted { left: length }),
            (b'%', 1..) => self.nest(Open::Counted { left: pairs(length)? }),
            (b'|', 1..) => self.nest(Open::Attribute { left: pairs(length)? }),
            (b'*' | b'~' | b'>' | b'%' | b';', 0) => Ok(self.complete()),
            (b'|', 0) => {
                self.state = ScannerState::Value;
                Ok(false)
            }
            // Only the `.` terminator gets here, and it must be alone on its line.
            _ => Err(ReplyError::Length),
        }
    }

    fn expect_body(&mut self, length: u64, kind: BodyKind) -> Result<bool, ReplyError> {
        let left = length.checked_add(2).ok_or(ReplyError::Length)?;
        self.state = ScannerState::Body { left, kind };
        Ok(false)
    }

    fn nest(&mut self, aggregate: Open) -> Result<bool, ReplyError> {
        if self.open.len() >= self.nesting {
            return Err(ReplyError::Nesting(self.nesting));
        }
        self.open.push(aggregate);
        self.state = ScannerState::Value;
        Ok(false)
    }

    fn end_stream(&mut self) -> Result<bool, ReplyError> {
        match self.open.pop() {
            Some(Open::Streamed { odd: false, .. }) => Ok(self.complete()),
            _ => Err(ReplyError::Unpaired),
        }
    }

    /// Completes the current value, and every aggregate that it was the last element of. Returns whether the reply is
    /// complete.
    fn complete(&mut self) -> bool {
        self.state = ScannerState::Value;
        while let Some(aggregate) = self.open.last_mut() {
            match aggregate {
                Open::Counted { left: 1 } => {
                    self.open.pop();
                }
                Open::Attribute { left: 1 } => {
                    self.open.pop();
                    return false;
                }
                Open::Counted { left } | Open::Attribute { left } => {
                    *left -= 1;
                    return false;
                }
                Open::Streamed { pairs, odd } => {
                    *odd = *pairs && !*odd;
                    return false;
                }
            }
        }
        self.begun = false;
        true
    }
}

/// Returns the number of values in `count` key-value pairs.
fn pairs(count: u64) -> Result<u64, ReplyError> {
    count.checked_mul(2).ok_or(ReplyError::Length)
}

#[cfg(test)]
mod tests;
