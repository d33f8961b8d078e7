//! The bodies of the fuzz targets. Each is a function that takes arbitrary bytes and panics if a property is violated.
//!
//! They are here rather than in `fuzz/`, a separate workspace, so that `make check` and `make test` also run them: on
//! the committed corpus, on mutations of it, and on inputs that are too large to commit. A target in `fuzz/` adds only
//! the three lines that libFuzzer needs.
//!
//! Each checks more than the absence of panics:
//!
//! * [`request()`]: request boundaries and contents do not depend on how the stream is split; limits hold, including
//!   those on memory; the delimiter for relayed requests agrees with the decoder.
//! * [`reply()`]: the same for replies; a reference parser and `redis-protocol` agree on where each ends.
//! * [`command()`]: parsed commands round-trip and name the keys that the command table specifies; errors are one line.
//! * [`lua()`]: a script's outcome depends only on what it read of its lock, it stays within its rights, and its reply
//!   is bounded.
//! * [`fence()`]: a number is settled only where a quorum granted and accepted it, and drawn again only as the rules
//!   say.
//!
//! A connection's upstream mode is private to the relay, so its target is there, in `relay::client::mode::model`.

mod command;
mod fence;
mod grammar;
mod lua;
mod pieces;
mod reply;
mod request;
mod script;

pub use command::command;
pub use fence::fence;
pub use lua::lua;
pub use reply::reply;
pub use request::request;

#[cfg(test)]
mod tests;
