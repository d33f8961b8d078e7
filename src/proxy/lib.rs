//! A Redis-protocol proxy that adds Redlock semantics.
//!
//! These modules are internal. They are public only for the tests, and may change in any release.

// The printing macros panic if the write fails.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod admin;
mod adoption;
mod certificates;
pub mod cli;
pub mod clients;
pub mod command;
pub mod config;
pub mod drain;
mod interception;
pub mod limits;
pub mod local;
pub mod relay;
pub mod router;
pub mod runtime;
pub mod server;
pub mod session;
mod stream;
pub mod telemetry;
