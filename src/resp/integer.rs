//! Parsing and formatting of integers, compatible with Redis.
//!
//! Redis accepts only the canonical form of a number: no plus sign, leading zero, space or `-0`. Rust's `parse` is more
//! lenient, and if the proxy accepted a length that the upstream rejects, the two would disagree about where a request
//! ends. All lengths, counts and integer arguments are parsed here.

use bytes::BytesMut;

/// Maximum number of digits in an `i64`.
const MAX_DIGITS: usize = 19;
/// Maximum number of digits that the fast path for RESP header lines, such as `*3` or `$5`, parses. Nearly every header
/// fits.
pub(super) const SHORT_DIGITS: usize = 9;

/// Parses `text`. Returns `None` unless it is the canonical decimal form of an `i64`.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= MAX_DIGITS => {}
        _ => return None,
    }
    // Nineteen digits cannot overflow a `u64`.
    let mut value = 0_u64;
    for digit in digits.iter().map(|byte| byte.wrapping_sub(b'0')) {
        if digit > 9 {
            return None;
        }
        value = value * 10 + u64::from(digit);
    }
    if negative { 0_i64.checked_sub_unsigned(value) } else { i64::try_from(value).ok() }
}

/// Fast path for parsing a header line such as `*3` or `$5`, with the type byte `kind`, at the front of `bytes`.
/// Returns its number and its length up to and including the `\r`. Returns `None` if the line is incomplete, or its
/// number is negative, malformed or longer than `SHORT_DIGITS`; the caller then uses the general parser.
pub(super) fn short_header(kind: u8, bytes: &[u8]) -> Option<(i64, usize)> {
    let digits = bytes.strip_prefix(&[kind])?;
    let mut number = 0;
    for (index, byte) in digits.iter().take(SHORT_DIGITS + 1).enumerate() {
        match byte {
            b'0'..=b'9' => number = number * 10 + i64::from(byte - b'0'),
            b'\r' if index > 0 && (index == 1 || digits.first() != Some(&b'0')) => return Some((number, index + 2)),
            _ => return None,
        }
    }
    None
}

/// Appends a line of one type byte and one integer: `:1`, `:-2`.
pub(super) fn write_line(kind: u8, value: i64, out: &mut BytesMut) {
    match u64::try_from(value) {
        Ok(value) => write_header(kind, value, out),
        Err(_) => write_long_line(kind, value, out),
    }
}

/// Appends a line of one type byte and one count: `*2`, `$40`. Most counts have one or two digits, and are written with
/// a fixed-size copy, which needs no function call.
#[expect(clippy::inline_always, reason = "the call costs more than the work, 25 times for a lock")]
#[inline(always)]
pub fn write_header(kind: u8, count: u64, out: &mut BytesMut) {
    match u8::try_from(count) {
        Ok(count @ 0..10) => out.extend_from_slice(&[kind, b'0' + count, b'\r', b'\n']),
        Ok(count @ 10..100) => out.extend_from_slice(&[kind, b'0' + count / 10, b'0' + count % 10, b'\r', b'\n']),
        _ => write_long_line(kind, count, out),
    }
}

#[inline(never)]
fn write_long_line(kind: u8, value: impl itoa::Integer, out: &mut BytesMut) {
    out.extend_from_slice(&[kind]);
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends the concatenation of `parts` as one bulk string.
#[inline]
pub fn write_bulk<const N: usize>(parts: [&[u8]; N], out: &mut BytesMut) {
    write_header(b'$', parts.iter().map(|part| part.len() as u64).sum(), out);
    for part in parts {
        if !part.is_empty() {
            out.extend_from_slice(part);
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Converts a length to the protocol's integer type. No length in memory comes close to `i64::MAX`.
pub(super) fn wire_length(length: usize) -> i64 {
    i64::try_from(length).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
