//! RESP parsing and encoding, for client connections and for links to primaries.
//!
//! This crate is sans-I/O: it uses no sockets, clocks or tasks. Input may arrive in chunks of any size. Lengths are
//! checked against limits before memory is reserved, and each byte is scanned once, however slowly the input arrives.
//!
//! - [`RequestDecoder`] decodes complete requests from a client's read buffer. [`Reply`] encodes the proxy's own
//!   replies.
//! - [`RequestDelimiter`] finds the command name and the end of a relayed request without decoding it. [`Words`]
//!   iterates over the arguments received so far.
//! - [`Extent`] recognizes strictly well-formed requests, which every server parses the same way. Only those may be
//!   sent over a connection that clients share.
//! - [`ReplyScanner`] finds the end of a reply without decoding it. [`AnswerReader`] decodes the small replies that
//!   primaries send to the proxy.
//! - [`CommandError`] has the text of every error reply to a rejected command.
//!
//! Only this crate uses the `redis-protocol` crate, to encode frames that the proxy builds itself and to
//! compute hash slots.
//!
//! Its decoder has no limits, and recurses for each level of nesting. It encodes null arrays as null bulk strings, so
//! this crate encodes those itself, and also grants, to avoid an allocation.

mod answer;
mod boundary;
mod delimiter;
mod error;
pub mod glob;
mod integer;
pub mod limits;
mod reply;
mod request;

pub use redis_protocol::redis_keyslot as key_slot;

pub use self::answer::{Answer, AnswerReader, info_field};
pub use self::boundary::{ReplyError, ReplyScanner, Scan};
pub use self::delimiter::{Advance, Extent, Head, NextWord, Peeked, RequestDelimiter, Word, Words};
pub use self::error::{CommandError, ErrorKind, HASH_REMEDY, printable};
pub use self::integer::{parse_integer, write_bulk, write_header};
pub use self::reply::{Reply, Version, encode_push};
pub use self::request::{ProtocolError, Request, RequestDecoder, RequestLimits, encode_request};
