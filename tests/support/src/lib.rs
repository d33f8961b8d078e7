//! The harness for the tests and benchmarks of redlock-proxy.
//!
//! It does not depend on the proxy's code. It works with bytes and processes, so that a test checks what a client sees
//! on the wire rather than what a function returns. In reading order:
//!
//! * [`servers`] starts real Redis, Valkey or Dragonfly servers on free ports, kills, restarts and stalls them.
//! * [`proxy`] runs the real `redlock-proxy` binary and captures its log.
//! * [`client`] sends exactly the given bytes and distinguishes replies byte for byte ([`resp`]).
//! * [`relay`] forwards connections and injects faults: delays, dropped bytes, truncation and resets.
//! * [`sites`] puts proxies at a distance from the primaries, with the precise [`delays`].
//! * [`censor`] forwards connections and withholds fields and replies.
//! * [`wall_clock`] fakes a program's wall-clock time.
//! * [`scripted`] has a mock server that sends scripted replies and records its requests, and one that imitates
//!   Dragonfly.
//! * [`certificates`] issues certificates from a test CA.
//! * [`history`] checks a history of grants for concurrent holders, fencing numbers that did not increase, records that
//!   outlived their locks, and locks that no client could acquire.
//! * [`excuses`] and [`pauses`] decide from a schedule of faults whether a lost lock or a pause of grants was avoidable.
//! * [`contention`] checks that every null has a reason, and that no waiter is overtaken.
//! * [`linearizable`] runs random programs on one key, and checks that their history is that of one Redis key.
//! * [`simulated`] lets the simulation replace the sockets and the processes.
//! * [`waiting`] waits for conditions, [`programs`] runs client programs such as redis-cli, [`driver`] those of Redlock
//!   libraries.
//!
//! **Failures** are panics, with a message that says what was being waited for: errors that each test had to handle
//! would be one more thing to test. The timeouts ([`TIMEOUT`]) only guard against hangs; no test may depend on their
//! length.
//!
//! **Cleanup** is automatic: every child process dies with the test process, however that ends (`process`).

pub mod waiting;
pub mod simulated;
mod sockets;
mod ports;
mod process;
mod background;
pub mod resp;
pub mod client;
pub mod servers;
pub mod proxy;
pub mod relay;
pub mod delays;
pub mod sites;
pub mod censor;
pub mod wall_clock;
pub mod scripted;
pub mod excuses;
mod fake_primary;
pub mod pauses;
pub mod contention;
pub mod history;
pub mod linearizable;
pub mod programs;
pub mod driver;
pub mod certificates;
mod adoption;
mod environment;
mod random;

pub use adoption::{LockState, Patterns};
pub use censor::{Censor, Omission};
pub use certificates::{Authority, Identity};
pub use client::ByteClient;
pub use delays::Delays;
pub use driver::Driver;
pub use environment::from_environment;
pub use history::History;
pub use ports::free_port;
pub use process::{Footprint, lives, on_path};
pub use programs::{assert_no_panic, redis_cli, run_program, write_script};
pub use proxy::{Proxy, ProxyOptions};
pub use random::Random;
pub use relay::{Cuts, Direction, Fault, Relay};
pub use resp::Value;
pub use scripted::{Action, ScriptedDragonfly, ScriptedNode};
pub use servers::{
    Cluster, ClusterOptions, Feature, Fleet, Kind, Sentinel, Server, ServerOptions, TlsPort, shared, slot_of, tag_for,
};
pub use sites::{RoundTrips, Sites};
pub use waiting::{TIMEOUT, eventually, unique_key};
pub use wall_clock::WallClock;
