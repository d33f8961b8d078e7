//! Derives the plain settings of the lower crates from the configuration.

use redlock_locks::settings::{LockLimits, PrimariesConfig};
use redlock_net::ListenAddress;

use super::{Config, Limits, Listen};

impl From<&Config> for PrimariesConfig {
    fn from(config: &Config) -> Self {
        Self {
            primaries: config.primaries.clone(),
            upstream: config.upstream.clone(),
            set_name: config.set_name.clone(),
            quorum: config.quorum,
            key_prefix: config.key_prefix.clone(),
            max_ttl: config.max_ttl,
            max_long_ttl: config.max_long_ttl,
            is_max_ttl_explicit: config.is_max_ttl_explicit,
            drift: config.drift,
            node_timeout: config.node_timeout,
            silence_timeout: config.silence_timeout,
            connect_timeout: config.connect_timeout,
            probe_interval: config.probe_interval,
            links_per_primary: config.links_per_primary,
            quarantine: config.quarantine,
            refill: config.refill,
            refill_wait: config.refill_wait,
            is_embedded: config.is_embedded,
            new_set: config.new_set,
            members_memory: config.members_memory,
            reclaim: config.reclaim,
            trust_disk: config.trust_disk,
            evictions: config.evictions,
            tcp: config.tcp,
            key_bytes: config.limits.key_bytes,
            reply_nesting: config.limits.reply_nesting,
            operations_per_primary: config.limits.operations_per_primary,
        }
    }
}

impl From<&Limits> for LockLimits {
    fn from(&Limits { waiters, waiters_per_key, session_locks, session_locks_per_connection, .. }: &Limits) -> Self {
        Self { waiters, waiters_per_key, session_locks, session_locks_per_connection }
    }
}

impl From<&Listen> for ListenAddress {
    fn from(listen: &Listen) -> Self {
        Self { address: listen.address.clone(), mode: listen.mode, group: listen.group }
    }
}

#[cfg(test)]
mod tests;
