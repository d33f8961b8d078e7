//! The credentials with which the proxy reaches its servers. Those for sentinels do not count.

use std::sync::Arc;

use redlock_net::tls::ClientTls;

use super::{Address, Config, Endpoint, PrimaryAddress, SentinelService, Upstream};

/// What gives the proxy an access to some servers that its clients may lack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Privileges {
    pub has_password: bool,
    /// A client certificate or a Unix socket. Unlike a password, it cannot be withheld from a client.
    pub has_private_transport: bool,
}

impl Privileges {
    pub fn of_upstream(upstream: &Upstream) -> Self {
        match upstream {
            Upstream::Service(service) => Self::of_service(service),
            _ => Self::of_servers(upstream.endpoints()),
        }
    }

    fn of_primary(primary: &PrimaryAddress) -> Self {
        match primary {
            PrimaryAddress::Server(server) => Self::of_servers(std::slice::from_ref(server)),
            PrimaryAddress::Service { service, .. } => Self::of_service(service),
            PrimaryAddress::Slot { cluster, .. } => Self::of_servers(&cluster.seeds),
        }
    }

    fn of_servers(servers: &[Endpoint]) -> Self {
        let is_private =
            |server: &Endpoint| has_certificate(server.tls.as_ref()) || matches!(server.address, Address::Unix(_));
        Self {
            has_password: servers.iter().any(|server| server.password.is_some()),
            has_private_transport: servers.iter().any(is_private),
        }
    }

    fn of_service(service: &SentinelService) -> Self {
        Self { has_password: service.password.is_some(), has_private_transport: has_certificate(service.tls.as_ref()) }
    }
}

fn has_certificate(tls: Option<&Arc<ClientTls>>) -> bool {
    tls.is_some_and(|tls| tls.files().identity.is_some())
}

impl Config {
    /// Returns whether serving a client would lend it one of the proxy's credentials.
    pub(crate) fn lends_credentials(&self) -> bool {
        let lends_upstream = self.upstream.as_ref().is_some_and(|it| Privileges::of_upstream(it).has_private_transport);
        lends_upstream || self.primaries.iter().any(|primary| Privileges::of_primary(primary) != Privileges::default())
    }
}
