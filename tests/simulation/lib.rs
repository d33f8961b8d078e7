//! A deterministic simulation of the proxy, at its sockets. README.md in this folder is the guide.
//!
//! A `schedule` says what happens. It comes from the `generator`, or is written by hand: in `directed` and `canaries`. The
//! `world` runs it with real proxies, simulated `server`s and `clients`. The `oracles` judge it, and `report` shrinks a
//! failure.
//!
//! A test of the suite can also run in a world, as a [scenario](simulated).

#![cfg_attr(not(test), allow(dead_code, unused_imports, reason = "only this crate's tests have schedules"))]

mod canaries;
mod clients;
mod directed;
mod generator;
mod history;
mod hosts;
mod oracles;
mod report;
mod scenario;
mod schedule;
mod server;
mod swarm;
mod transitions;
mod world;

pub use macro_rules_attribute::apply;

pub use self::scenario::run;
