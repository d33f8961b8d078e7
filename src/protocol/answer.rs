//! What a primary answers on the proxy's own link, which speaks RESP2.
//!
//! Nearly all of it is `+OK`, `$-1`, `:1` or a token of some forty bytes. Those are read where they lie, without taking
//! memory: `+OK` is a constant, a bulk string is a slice of the read buffer. A reply that has not come whole is left to a
//! [`ReplyScanner`], which looks at each byte once; when it has found the end, an array is known to be of bounded
//! size and depth, and is taken apart.
//!
//! A reply above the maximum is skipped as it comes in and answered as [`Answer::Oversized`]: a foreign value under a
//! lock's key may have any size, and the link, with every operation on it, must outlive it.

use bytes::{Buf, Bytes, BytesMut};

use super::boundary::{ReplyError, ReplyScanner};
use super::integer::{parse_integer, short_header};

/// One reply of a primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// `+OK`
    Status(Bytes),
    /// `-ERR …`, without the minus sign; any bytes.
    Error(Bytes),
    /// `:1`
    Integer(i64),
    /// `$3`; a slice of the read buffer.
    Bulk(Bytes),
    /// `$-1` or `*-1`
    Null,
    /// `*2`
    Array(Vec<Answer>),
    /// A reply above the maximum, whatever it was; never in an array.
    Oversized,
}

/// Takes answers off a link's bytes; keeps its place between reads.
///
/// The buffer handed to [`decode`](Self::decode) belongs to the reader until the link ends: append to it only.
#[derive(Debug)]
pub struct AnswerReader {
    scanner: ReplyScanner,
    /// How much of the buffer's front the scanner has seen of a reply that has not ended.
    scanned: usize,
    /// Whether the front of that reply was too much and has been dropped.
    skipping: bool,
    longest: usize,
    /// Whether the limit on nesting is of no concern to an array of scalars.
    takes_arrays: bool,
}

impl AnswerReader {
    /// A reader at the beginning of a stream, for replies of at most `longest` bytes, their headers among them,
    /// and at most `deepest` levels.
    pub fn new(longest: usize, deepest: usize) -> Self {
        Self { scanner: ReplyScanner::new(deepest), scanned: 0, skipping: false, longest, takes_arrays: deepest > 1 }
    }

    /// The next whole answer, taken off the front of `buffer`; `None` when more bytes are needed.
    ///
    /// An error means that the link has lost its place, or that its peer is no primary: drop it.
    #[inline]
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Answer>, ReplyError> {
        let Some((answer, end)) = usual(buffer) else { return self.decode_any(buffer) };
        if end > self.longest || !self.scanner.is_between_replies() {
            return self.decode_any(buffer);
        }
        buffer.advance(end);
        Ok(Some(answer))
    }

    fn decode_any(&mut self, buffer: &mut BytesMut) -> Result<Option<Answer>, ReplyError> {
        if self.scanner.is_between_replies()
            && let Some(scalar) = Scalar::at_front(buffer).filter(|scalar| scalar.end <= self.longest)
        {
            return Ok(Some(scalar.take(buffer)));
        }
        if self.scanner.is_between_replies()
            && self.takes_arrays
            && flat_array_end(buffer).is_some_and(|end| end <= self.longest)
        {
            return whole(buffer).map(Some).ok_or(ReplyError::NotResp2);
        }
        let scan = self.scanner.scan(buffer.get(self.scanned..).unwrap_or_default())?;
        self.scanned += scan.consumed;
        self.skipping |= self.scanned > self.longest;
        if self.skipping {
            buffer.advance(self.scanned);
            self.scanned = 0;
            self.skipping = scan.ended.is_none();
            return Ok(scan.ended.map(|_| Answer::Oversized));
        }
        if scan.ended.is_none() {
            return Ok(None);
        }
        let rest = buffer.len() - std::mem::take(&mut self.scanned);
        whole(buffer).filter(|_| buffer.len() == rest).map(Some).ok_or(ReplyError::NotResp2)
    }
}

/// What a lock and a release are answered, and its length, where that is at the front of `bytes`.
#[inline]
fn usual(bytes: &[u8]) -> Option<(Answer, usize)> {
    match bytes {
        [b'$', b'-', b'1', b'\r', b'\n', ..] => Some((Answer::Null, 5)),
        [b':', b'1', b'\r', b'\n', ..] => Some((Answer::Integer(1), 4)),
        _ => None,
    }
}

/// Where an array of scalars ends that has come whole, as the clock behind every batch has.
fn flat_array_end(bytes: &[u8]) -> Option<usize> {
    let (count, header) = short_header(b'*', bytes).filter(|(_, header)| bytes.get(*header) == Some(&b'\n'))?;
    let length = |rest| usual(rest).map(|(_, length)| length).or_else(|| Some(Scalar::at_front(rest)?.end));
    (0..count).try_fold(header + 1, |end, _| Some(end + length(bytes.get(end..)?)?))
}

/// Takes an answer off whose end has been found. Recursion ends where the limit on nesting does.
fn whole(buffer: &mut BytesMut) -> Option<Answer> {
    let Some((count, header)) = short_header(b'*', buffer) else { return Some(Scalar::at_front(buffer)?.take(buffer)) };
    buffer.advance(buffer.len().min(header + 1));
    let mut elements = Vec::with_capacity(usize::try_from(count).ok()?.min(buffer.len()));
    for _ in 0..count {
        if let Some((answer, length)) = usual(buffer) {
            buffer.advance(length);
            elements.push(answer);
        } else {
            elements.push(whole(buffer)?);
        }
    }
    Some(Answer::Array(elements))
}

/// A whole reply that is no array, where it lies.
struct Scalar {
    kind: ScalarKind,
    /// Behind the reply's last byte.
    end: usize,
}

enum ScalarKind {
    Status,
    Error,
    Integer(i64),
    /// The string begins at `start`.
    Bulk {
        start: usize,
    },
    Null,
}

impl Scalar {
    /// The reply at the front of `bytes`, if it is a scalar and whole. What is malformed is not found here: the scanner
    /// says what is wrong with it.
    fn at_front(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        if !matches!(kind, b'+' | b'-' | b':' | b'$' | b'*') {
            return None;
        }
        let line = rest.get(..rest.windows(2).position(|pair| pair == b"\r\n")?)?;
        let line_end = 1 + line.len() + 2;
        let scalar = |kind| Some(Self { kind, end: line_end });
        match (kind, line) {
            (b'+', _) => scalar(ScalarKind::Status),
            (b'-', _) => scalar(ScalarKind::Error),
            (b':', digits) => scalar(ScalarKind::Integer(parse_integer(digits)?)),
            (b'$' | b'*', b"-1") => scalar(ScalarKind::Null),
            (b'$', digits) => {
                let length = usize::try_from(parse_integer(digits)?).ok()?;
                let body_end = line_end.checked_add(length)?;
                let end = body_end.checked_add(2)?;
                (bytes.get(body_end..end)? == b"\r\n")
                    .then_some(Self { kind: ScalarKind::Bulk { start: line_end }, end })
            }
            _ => None,
        }
    }

    /// Takes the reply off the front of the buffer in which it was found.
    fn take(self, buffer: &mut BytesMut) -> Answer {
        match self.kind {
            ScalarKind::Status if buffer.starts_with(b"+OK\r\n") => {
                buffer.advance(self.end);
                Answer::Status(Bytes::from_static(b"OK"))
            }
            ScalarKind::Status => Answer::Status(take_text(buffer, 1, self.end)),
            ScalarKind::Error => Answer::Error(take_text(buffer, 1, self.end)),
            ScalarKind::Bulk { start } => Answer::Bulk(take_text(buffer, start, self.end)),
            ScalarKind::Integer(value) => {
                buffer.advance(self.end);
                Answer::Integer(value)
            }
            ScalarKind::Null => {
                buffer.advance(self.end);
                Answer::Null
            }
        }
    }
}

/// Takes a reply off the front of `buffer` that ends at `end`; what is between `start` and its line end.
fn take_text(buffer: &mut BytesMut, start: usize, end: usize) -> Bytes {
    let mut text = buffer.split_to(end).freeze();
    text.truncate(end - 2);
    text.advance(start);
    text
}

#[cfg(test)]
#[path = "answer_tests.rs"]
mod tests;
