//! The subset of RESP2 that locks need. Commands are encoded into a buffer, and replies are parsed in place.
//!
//! Nothing is copied or allocated, because the generator shares its cores with the processes that it measures.

use std::fmt;

/// A reply, in the buffer into which it was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reply<'a> {
    /// A RESP simple string, such as `+OK`.
    Status(&'a [u8]),
    /// A RESP error, such as `-ERR …`.
    Error(&'a [u8]),
    /// A RESP integer, such as `:1`.
    Integer(i64),
    /// The content of a RESP bulk string.
    Bulk(&'a [u8]),
    /// A RESP2 null: `$-1` or `*-1`.
    Null,
    /// A RESP array, whose elements are left encoded.
    Array(&'a [u8]),
}

/// The fields of the proxy's reply to a successful `RLOCK`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant<'a> {
    /// The lock's token.
    pub token: &'a [u8],
    /// How many more milliseconds the holder may rely on the lock.
    pub validity_ms: i64,
    /// The fencing token, if one was asked for.
    pub fence: Option<i64>,
}

/// The input is not valid RESP2, or is a reply type that lock commands never return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed;

impl<'a> Reply<'a> {
    /// Parses the first reply in `bytes`, and returns it with its length, or `None` if it is incomplete.
    ///
    /// # Errors
    /// When `bytes` do not begin like a reply of RESP2.
    pub fn first_of(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, Malformed> {
        let Some(end) = bytes.iter().position(|&byte| byte == b'\r').filter(|end| bytes.len() > end + 1) else {
            return Ok(None);
        };
        let (&kind, line) = bytes[..end].split_first().ok_or(Malformed)?;
        let rest = &bytes[end + 2..];
        let reply = match kind {
            b'+' => Self::Status(line),
            b'-' => Self::Error(line),
            b':' => Self::Integer(integer(line)?),
            b'$' | b'*' if line == b"-1" => Self::Null,
            b'$' => {
                let length = count(line)?;
                if rest.len() < length + 2 {
                    return Ok(None);
                }
                return Ok(Some((Self::Bulk(&rest[..length]), end + 2 + length + 2)));
            }
            b'*' => {
                let mut length = 0;
                for _ in 0..count(line)? {
                    let Some((_, element)) = Reply::first_of(&rest[length..])? else { return Ok(None) };
                    length += element;
                }
                return Ok(Some((Self::Array(&rest[..length]), end + 2 + length)));
            }
            _ => return Err(Malformed),
        };
        Ok(Some((reply, end + 2)))
    }

    /// Parses a successful reply to RLOCK or RMLOCK.
    pub fn grant(self) -> Option<Grant<'a>> {
        let Self::Array(elements) = self else { return None };
        let (Self::Bulk(token), length) = Reply::first_of(elements).ok()?? else { return None };
        let elements = &elements[length..];
        let (Self::Integer(validity_ms), length) = Reply::first_of(elements).ok()?? else { return None };
        let fence = match Reply::first_of(&elements[length..]).ok()? {
            None => None,
            Some((Self::Integer(fence), _)) => Some(fence),
            Some(_) => return None,
        };
        Some(Grant { token, validity_ms, fence })
    }
}

impl fmt::Debug for Reply<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(text) => write!(f, "+{}", text.escape_ascii()),
            Self::Error(text) => write!(f, "-{}", text.escape_ascii()),
            Self::Integer(number) => write!(f, ":{number}"),
            Self::Bulk(text) => write!(f, "\"{}\"", text.escape_ascii()),
            Self::Null => f.write_str("null"),
            Self::Array(elements) => write!(f, "[{}]", elements.escape_ascii()),
        }
    }
}

/// Appends a command to `out`.
pub fn put_command(out: &mut Vec<u8>, arguments: &[&[u8]]) {
    put_header(out, b'*', arguments.len());
    for argument in arguments {
        put_bulk(out, argument);
    }
}

/// Encodes the start of a RESP command of `count` words: the array header and the leading `arguments`. The caller
/// appends the remaining words.
pub fn command_prefix(count: usize, arguments: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    put_header(&mut out, b'*', count);
    for argument in arguments {
        put_bulk(&mut out, argument);
    }
    out
}

/// Appends `argument` to `out` as a RESP bulk string.
pub fn put_bulk(out: &mut Vec<u8>, argument: &[u8]) {
    put_header(out, b'$', argument.len());
    out.extend_from_slice(argument);
    out.extend_from_slice(b"\r\n");
}

fn put_header(out: &mut Vec<u8>, kind: u8, mut number: usize) {
    let mut digits = [0; 20];
    let mut start = digits.len();
    loop {
        start -= 1;
        // A remainder of ten fits.
        digits[start] = b'0' + u8::try_from(number % 10).unwrap_or(0);
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.push(kind);
    out.extend_from_slice(&digits[start..]);
    out.extend_from_slice(b"\r\n");
}

fn integer(line: &[u8]) -> Result<i64, Malformed> {
    std::str::from_utf8(line).ok().and_then(|digits| digits.parse().ok()).ok_or(Malformed)
}

fn count(line: &[u8]) -> Result<usize, Malformed> {
    usize::try_from(integer(line)?).map_err(|_| Malformed)
}
