//! RESP on the client's side and on the primaries': requests in, replies out, where a reply ends.
//!
//! Everything here is a function of bytes: no sockets, no clock, no tasks. What comes from a socket is taken in any
//! pieces, measured against a limit before memory is set aside for it, and looked at once, however slowly it drips in.
//!
//! - [`RequestDecoder`] takes whole requests off a client's read buffer, [`Reply`] writes what the proxy answers itself.
//! - [`RequestDelimiter`] finds where a request ends that is passed on, and what it is called, without decoding it; [`Words`] are
//!   what it says, as far as it has come.
//! - [`Extent`] tells requests that every server reads alike, which alone may go over a connection that clients share.
//! - [`ReplyScanner`] finds where a reply ends without decoding it; [`AnswerReader`] decodes the small ones that
//!   primaries send to the proxy.
//!
//! The `redis-protocol` crate is named in this module only, and is given only frames of our own making.

mod answer;
mod boundary;
mod delimiter;
mod integer;
mod reply;
mod request;

pub use self::answer::{Answer, AnswerReader};
pub use self::boundary::{ReplyError, ReplyScanner, Scan};
pub use self::delimiter::{Advance, Beginning, Extent, Head, NextWord, RequestDelimiter, Word, Words};
pub use self::integer::{parse_integer, write_bulk, write_header};
pub use self::reply::{Reply, Version, encode_push};
pub use self::request::{ProtocolError, Request, RequestDecoder, RequestLimits, encode_request};
