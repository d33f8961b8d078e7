//! The proxy's statistics, which every layer updates and `INFO` and `/metrics` show.

pub mod counters;
pub mod latency;
