//! The load generator and harness that the benchmarks share.
//!
//! Each measured program is a separate process with a release build. Servers and proxies are started through `support`,
//! as in the tests, and are cleaned up afterwards. A measurement that cannot be made panics.
//!
//! In reading order: [`wire`] encodes commands and parses replies, [`lines`] manages the connections, and [`load`]
//! drives virtual clients over them. [`pairs`], [`steps`] and [`waiters`] are workloads through the proxy, and [`floor`] is the
//! baseline without one. [`stand`] starts the servers, [`cases`] has the benchmarks, and [`results`] formats them.

pub mod wire;
pub mod lines;
pub mod load;
pub mod connections;
pub mod pairs;
pub mod steps;
pub mod waiters;
pub mod floor;
pub mod relayed;
pub mod narrow;
pub mod stand;
pub mod front;
pub mod others;
pub mod peers;
pub mod packages;
pub mod etcd;
pub mod cases;
pub mod series;
pub mod results;
pub mod report;
pub mod machine;
pub mod numbers;
pub mod programs;
pub mod panics;
