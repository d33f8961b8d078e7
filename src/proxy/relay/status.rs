//! The upstream's health, for the status page.

use super::{ChosenServer, UpstreamState, Upstreams};

/// What the proxy knows about the upstream at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamStatus {
    pub state: UpstreamState,
    /// The address of the server that is selected as the upstream, or `None` if no server qualifies.
    pub address: Option<String>,
    /// Why the upstream is down, or `None` if it is not.
    pub error: Option<String>,
    /// The same, without repeating `address`.
    pub cause: Option<String>,
}

impl Upstreams {
    /// Returns the upstream's health, or `None` until the first health check has completed.
    pub fn status(&self) -> Option<UpstreamStatus> {
        let state = self.state();
        let chosen = self.chosen.borrow().clone();
        let error = match &chosen.server {
            _ if state != UpstreamState::Down => None,
            ChosenServer::Missing(error) => Some(error.clone()),
            ChosenServer::Is(_) | ChosenServer::Undetermined => Some(self.health.last_error.lock().clone()?),
        };
        let address = chosen.server().map(|server| server.address.to_string());
        let cause = error.as_ref().map(|error| error.cause(address.as_deref()));
        Some(UpstreamStatus { state, address, error: error.map(|error| error.text()), cause })
    }
}
