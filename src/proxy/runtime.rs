//! Construction of the tokio runtime.
//!
//! These gave no gain beyond the benchmark's noise, with 64 connections or 1,000: another allocator, sending a batch as
//! soon as it has 16 to 128 operations, reading before a socket is reported readable, shorter event loop iterations,
//! and a runtime without workers. Busy-polling cuts a single client's latency by a fifth, but takes half of the CPU,
//! which the primaries may need.

use std::io;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Runtime};

/// Number of task polls between checks for I/O and timer events. With tokio's lower default, a worker with more than
/// 256 busy clients serves those that have just sent a request before those that have waited longest.
const EVENT_INTERVAL: u32 = 1024;

/// Builds a runtime with `worker_threads` workers, or one for every two cores if it is 0. Underused workers spend more
/// time parking and waking each other than working, and servers, clients and the kernel need cores too.
pub fn start(worker_threads: usize) -> io::Result<Runtime> {
    let cores = || available_parallelism().map_or(1, usize::from);
    let worker_threads = if worker_threads > 0 { worker_threads } else { cores().div_ceil(2) };
    let mut builder = Builder::new_multi_thread();
    builder.event_interval(EVENT_INTERVAL);
    builder.worker_threads(worker_threads).enable_all().thread_name("worker").build()
}
