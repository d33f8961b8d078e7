//! The lock engine: runs lock operations against a set of primaries.
//!
//! [`coordinator`] turns a request into rounds of votes, which the core's [`lock`] module counts. [`primary`] talks to
//! one server, and [`set`] manages them all. [`adopted`] serves applications' own locks with the coordinator's rounds.
//!
//! This crate knows neither the configuration file, nor the syntax of the commands, nor a client's
//! connection. It re-exports the crates that its interface mentions, so that it can be driven without naming them.

pub mod adopted;
pub mod clock;
pub mod coordinator;
pub mod entropy;
pub mod limits;
pub mod log;
pub mod primary;
pub mod set;
pub mod settings;

pub use redlock_core::{backoff, lock};
pub use redlock_metrics::{counters, latency};
pub use {redlock_adopt as adopt, redlock_net as net, redlock_resp as protocol};
