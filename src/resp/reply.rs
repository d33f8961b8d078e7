//! Encoding of the replies that the proxy generates itself.
//!
//! A [`Reply`] is independent of the protocol version, and [`Reply::encode`] writes it as RESP2 or RESP3. Strings,
//! errors and nulls use the borrowed-frame encoders of `redis-protocol`, which allocate nothing but the output. Three
//! things are encoded by hand:
//!
//! - Arrays, maps and sets: the crate needs a temporary tree of its own frame type, and it hashes maps and sets, which
//!   loses their order.
//! - Integers: the crate counts digits in floating point, and appends a stray NUL byte to numbers near 10¹⁸.
//! - The RESP2 null array: the crate's only null is `$-1`.
//!
//! The proxy builds these replies itself and they are shallow, so recursion is safe here.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use redis_protocol::resp2::encode as resp2;
use redis_protocol::resp2::types::BorrowedFrame as Resp2;
use redis_protocol::resp3::encode::complete as resp3;
use redis_protocol::resp3::types::{BorrowedFrame as Resp3, VerbatimStringFormat};
use redlock_core::lock::{Token, Validity};

use crate::integer::{wire_length, write_bulk, write_header, write_line};

/// The protocol version of a connection, selected with `HELLO`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Version {
    /// The initial version of every connection.
    #[default]
    Resp2,
    /// RESP3, which adds maps, sets, verbatim strings and a single null type to RESP2.
    Resp3,
}

/// A reply, written for either protocol version by [`Reply::encode`].
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// A simple string, such as `+OK`. Control bytes are written as spaces, so that it stays on one line.
    Status(Cow<'static, str>),
    /// An error, such as `-ERR no`. The text includes the error code. Control bytes are written as spaces, so that it
    /// stays on one line.
    Error(Cow<'static, str>),
    /// An integer, such as `:1`.
    Integer(i64),
    /// A bulk string (type byte `$`).
    Bulk(Bytes),
    /// An array (type byte `*`).
    Array(Vec<Reply>),
    /// A map (type byte `%`) in RESP3, or a flat array of keys and values in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// A set (type byte `~`) in RESP3, or an array in RESP2.
    Set(Vec<Reply>),
    /// A verbatim string (type byte `=`) with the format `txt` in RESP3, or a bulk string in RESP2.
    Verbatim(Bytes),
    /// A null value, encoded as `_` in RESP3 and as the null bulk string `$-1` in RESP2.
    Null,
    /// A null array, encoded as `_` in RESP3 and as `*-1` in RESP2.
    NullArray,
    /// The reply to a successful lock request: an array of the lock's token, its validity in milliseconds and, if there
    /// is one, its fencing number. It is the most frequent reply, so it has a variant that does not allocate.
    Grant { token: Token, validity: Validity, fence: Option<u64> },
    /// A complete upstream reply, passed through unchanged as an element of the reply to `EXEC`.
    Relayed(Bytes),
}

impl Reply {
    /// The simple string reply `+OK`.
    pub const OK: Self = Self::Status(Cow::Borrowed("OK"));

    /// Appends the reply's bytes to `out`.
    pub fn encode(&self, version: Version, out: &mut BytesMut) {
        let resp3 = version == Version::Resp3;
        match self {
            Self::Integer(value) => write_line(b':', *value, out),
            Self::Array(elements) => encode_all(b'*', elements, version, out),
            Self::Set(elements) => encode_all(if resp3 { b'~' } else { b'*' }, elements, version, out),
            Self::Map(pairs) => {
                let (kind, parts) = if resp3 { (b'%', 1) } else { (b'*', 2) };
                write_line(kind, wire_length(pairs.len()).saturating_mul(parts), out);
                for (key, value) in pairs {
                    key.encode(version, out);
                    value.encode(version, out);
                }
            }
            Self::Grant { token, validity, fence } => {
                write_header(b'*', 2 + u64::from(fence.is_some()), out);
                write_bulk([token.as_bytes()], out);
                write_header(b':', validity.as_millis(), out);
                if let Some(fence) = fence {
                    write_header(b':', *fence, out);
                }
            }
            Self::Relayed(bytes) => out.extend_from_slice(bytes),
            Self::NullArray if !resp3 => out.extend_from_slice(b"*-1\r\n"),
            // The rest is the same in both versions, or has a frame for it in each.
            Self::Status(text) => encode_resp2(&Resp2::SimpleString(one_line(text).as_bytes()), out),
            Self::Error(text) => encode_resp2(&Resp2::Error(&one_line(text)), out),
            Self::Verbatim(data) if resp3 => {
                let frame = Resp3::VerbatimString { data, format: VerbatimStringFormat::Text, attributes: None };
                encode_resp3(&frame, out);
            }
            Self::Bulk(data) | Self::Verbatim(data) => encode_resp2(&Resp2::BulkString(data), out),
            Self::Null | Self::NullArray if resp3 => encode_resp3(&Resp3::Null, out),
            Self::Null | Self::NullArray => encode_resp2(&Resp2::Null, out),
        }
    }
}

/// Appends a push (`>`), an out-of-band message that is not a reply to any request. RESP3 only.
pub fn encode_push(elements: &[Reply], out: &mut BytesMut) {
    encode_all(b'>', elements, Version::Resp3, out);
}

fn encode_all(kind: u8, elements: &[Reply], version: Version, out: &mut BytesMut) {
    write_line(kind, wire_length(elements.len()), out);
    for element in elements {
        element.encode(version, out);
    }
}

fn encode_resp2(frame: &Resp2<'_>, out: &mut BytesMut) {
    resp2::extend_encode_borrowed(out, frame, false).expect(INFALLIBLE);
}

fn encode_resp3(frame: &Resp3<'_>, out: &mut BytesMut) {
    resp3::extend_encode_borrowed(out, frame, false).expect(INFALLIBLE);
}

/// The `expect` message for encoding a RESP frame. Encoding cannot fail: its only error is a buffer that is too small.
const INFALLIBLE: &str = "the encoder extends the buffer by the frame's own length before it writes";

/// Replaces control characters with spaces. An error may quote text from a client or a primary, and a line ending in
/// that text would inject another reply.
fn one_line(text: &str) -> Cow<'_, str> {
    let is_control = |symbol: char| symbol.is_ascii_control();
    if text.bytes().any(|byte| byte.is_ascii_control()) { text.replace(is_control, " ").into() } else { text.into() }
}

#[cfg(test)]
mod tests;
