//! A Redis-protocol proxy that adds Redlock semantics.
//!
//! These modules are internal. They are public only for the tests, and may change in any release.

// The printing macros panic if the write fails.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod limits;
pub mod counters;
pub mod telemetry;
pub use redlock_core::{backoff, lock};
pub mod clock;
pub mod entropy;
pub mod latency;
pub mod runtime;
pub mod protocol;
pub mod command;
pub mod router;
pub mod files;
pub mod tls;
pub mod config;
pub mod net;
pub mod primary;
pub mod coordinator;
pub mod drain;
pub mod relay;
pub mod clients;
pub mod local;
pub mod session;
pub mod admin;
pub mod server;
pub mod cli;
