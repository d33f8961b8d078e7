//! SESSION: a lock is renewed while its client stays connected, released on QUIT or RESET, and left to expire after any
//! other disconnect.

mod balancer;
mod disconnect;
mod limits;
mod loss;
mod memory;
mod multi_lock;
mod network;
mod notify;
mod other_connections;
mod renewal;
mod resume;
mod upstream;
