//! The limits for a client's requests.

use redlock_resp::RequestLimits;

use super::{Config, Limits};
use crate::command::CommandLimits;
use crate::router::SessionMode;

impl Config {
    /// Returns the limits for the arguments of lock commands.
    pub(crate) fn command_limits(&self) -> CommandLimits {
        CommandLimits::new(self.limits.key_bytes, self.max_long_ttl, self.drift, self.max_wait)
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
