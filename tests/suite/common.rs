//! Helpers shared by the tests that run the proxy binary.
//!
//! * `proxies`: starting and observing the proxy, with generous timeouts by default.
//! * `rigs`: real servers with a proxy in front of them, and relays in between for fault injection.
//! * `locks`: taking locks and parsing the replies.
//! * `records`: reading and writing lock records directly on the primaries.
//! * `sessions`: locks that are bound to a connection.
//! * `texts`: the errors, reasons, log lines and messages that several tests look for.
//! * `scripted`: mock primaries, for replies that a real server cannot be made to send.
//! * `bystander`: a background client that must keep being served.
//! * `descriptors`: file descriptor limits.
//! * `http`: a client for the admin endpoints.
//! * `browser`: the status page in Chromium.
//! * `macos`: an emulation of what differs there.
//!
//! A test that injects no faults only needs its own keys ([`unique_key`](support::unique_key)), and uses the servers
//! and proxy that the whole test process shares ([`Rig::shared`]). A test that cuts connections needs its own relays
//! and proxy ([`Rig::shared_relayed`]). A test that kills servers, or counts their commands, also needs its own servers
//! ([`Rig::direct`], [`Rig::relayed`]).

mod browser;
mod bystander;
mod descriptors;
mod http;
mod locks;
pub(crate) mod macos;
mod proxies;
mod records;
mod rigs;
mod scripted;
mod sessions;
pub(crate) mod texts;

pub(crate) use browser::Browser;
pub(crate) use bystander::Bystander;
pub(crate) use descriptors::{need_descriptors, with_descriptors};
pub(crate) use http::{Page, admin_address, get, get_until, request};
pub(crate) use locks::{LONGEST_TTL, Lock, drift, granted, reasons, take, take_with_retries, with_usage};
pub(crate) use proxies::{
    HEAVY, PATIENT_MS, PATIENT_TIMEOUTS, PROMPT, PROXY, draining, ended, former, patient, primary_field, resp3,
    settled, start, timed, voters,
};
pub(crate) use records::{a_quorum_holds, every_primary_holds, no_primary_holds, occupy, outlive, searched};
pub(crate) use rigs::{Rig, SharedRig, every_rig, relays, three_and_five};
pub(crate) use scripted::{on_acquire, scripted};
pub(crate) use sessions::{SESSION_TTL, bind, bound, counted, none_bound, quit, releasing_on_close};
pub(crate) use support::{Random, from_environment};
