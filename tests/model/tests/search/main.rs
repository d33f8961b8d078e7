//! One test binary for the searches of the protocol, which must find no violation, and of its canaries, which must find
//! one.

mod canaries;
mod exhaustive;
mod refill;
