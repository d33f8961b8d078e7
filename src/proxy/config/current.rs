//! The limits for a client's requests.

use redlock_locks::primary::MaxTtl;
use redlock_resp::RequestLimits;

use super::{Config, Limits};
use crate::command::CommandLimits;
use crate::router::SessionMode;

/// The limits for the arguments of lock commands. The longest ttl also depends on what the primaries store.
#[derive(Clone)]
pub(crate) struct CurrentLimits {
    configured: CommandLimits,
    max_ttl: MaxTtl,
}

impl CurrentLimits {
    pub(crate) fn new(config: &Config, max_ttl: MaxTtl) -> Self {
        let configured = CommandLimits::new(config.limits.key_bytes, config.max_ttl, config.drift, config.max_wait);
        Self { configured, max_ttl }
    }

    /// Applies the reloadable settings.
    pub(crate) fn reconfigured(&self, config: &Config) -> Self {
        let configured =
            CommandLimits { key_bytes: config.limits.key_bytes, max_wait: config.max_wait, ..self.configured };
        Self { configured, max_ttl: self.max_ttl.clone() }
    }

    pub(crate) fn get(&self) -> CommandLimits {
        CommandLimits { max_ttl: self.max_ttl.ttl(), configured_max_ttl: self.max_ttl.configured(), ..self.configured }
    }
}

impl Limits {
    /// Returns the size limits for requests that the proxy parses itself. They are smaller if `mode` says that the
    /// client has not authenticated.
    pub(crate) fn for_requests(&self, mode: SessionMode) -> RequestLimits {
        let unauthenticated = mode == SessionMode::Unauthenticated;
        let (elements, bulk_bytes) = if unauthenticated {
            (self.unauthenticated_elements, self.unauthenticated_bulk_bytes)
        } else {
            (self.request_elements, self.request_bytes)
        };
        RequestLimits { elements, bulk_bytes, request_bytes: self.request_bytes, unauthenticated }
    }
}
