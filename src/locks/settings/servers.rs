//! How the primaries and the upstream are found.

use std::fmt;
use std::sync::Arc;

use crate::net::tls::ClientTls;
use crate::net::{Cluster, Endpoint, SentinelService};

/// One entry of `primaries`: how the primary's server is found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrimaryAddress {
    /// The primary is the server at a fixed address.
    Server(Endpoint),
    /// The primary is whichever server is the current master of a Sentinel service.
    Service {
        /// The Sentinel service, and the settings for connecting to its servers.
        service: SentinelService,
        /// The name by which all proxies of a set identify this primary. If `None`, it is `sentinel:SERVICE`.
        name: Option<String>,
    },
    /// The primary is one hash slot of a Redis Cluster: its keys are stored in that slot, on whichever master currently
    /// owns it.
    Slot {
        /// How to reach the cluster's nodes.
        cluster: Arc<Cluster>,
        /// The hash slot in which all of this primary's keys are stored.
        slot: u16,
    },
}

impl PrimaryAddress {
    /// Returns the configured `name` by which all proxies identify this primary. If `None`, they use its displayed
    /// address.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Server(Endpoint { name, .. }) | Self::Service { name, .. } => name.as_deref(),
            Self::Slot { .. } => None,
        }
    }

    /// Returns the primary's hash slot, if it is on a Redis Cluster.
    pub fn slot(&self) -> Option<u16> {
        if let Self::Slot { slot, .. } = self { Some(*slot) } else { None }
    }

    pub(crate) fn database(&self) -> u32 {
        match self {
            Self::Server(server) => server.database,
            Self::Service { service, .. } => service.database,
            Self::Slot { .. } => 0,
        }
    }

    /// Parses the name under which a membership record stores a hash slot.
    pub(crate) fn slot_named(name: &str) -> Option<u16> {
        name.strip_prefix("slot:")?.parse().ok()
    }

    /// Returns the TLS settings for connecting to the primary's server, or `None` if the connection is unencrypted.
    pub fn tls(&self) -> Option<&Arc<ClientTls>> {
        match self {
            Self::Server(server) => server.tls.as_ref(),
            Self::Service { service, .. } => service.tls.as_ref(),
            Self::Slot { cluster, .. } => cluster.seeds[0].tls.as_ref(),
        }
    }

    /// Returns the sentinels that monitor this primary; empty if it has a fixed address.
    pub fn sentinels(&self) -> &[Endpoint] {
        match self {
            Self::Server(_) | Self::Slot { .. } => &[],
            Self::Service { service, .. } => &service.sentinels,
        }
    }

    pub fn is_server(&self, other: &Endpoint) -> bool {
        matches!(self, Self::Server(server) if server.address == other.address)
    }

    /// Returns whether this primary is the same Sentinel service as `other`: the names are equal and they share a
    /// sentinel. The name alone proves nothing, since most deployments keep the default.
    pub fn is_service(&self, other: &SentinelService) -> bool {
        let is_shared = |sentinel: &Endpoint| other.sentinels.iter().any(|other| other.address == sentinel.address);
        matches!(self, Self::Service { service, .. } if service.name == other.name && service.sentinels.iter().any(is_shared))
    }
}

impl fmt::Display for PrimaryAddress {
    /// Formats the primary for replies, logs and metrics. The text depends neither on a service's current master nor on
    /// its list of sentinels.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(server) => server.address.fmt(f),
            Self::Service { name: Some(name), .. } => f.write_str(name),
            Self::Service { service, name: None } => write!(f, "sentinel:{}", service.name),
            Self::Slot { slot, .. } => write!(f, "slot:{slot}"),
        }
    }
}

/// `upstream`: where the commands go that the proxy does not handle itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Upstream {
    /// Commands are relayed to this one server, whether it is a master or a replica.
    Server(Endpoint),
    /// Commands are relayed to whichever of these servers is currently the replication master.
    Servers(Vec<Endpoint>),
    /// Commands are relayed to the current master of a service that Sentinel monitors.
    Service(SentinelService),
}

impl Upstream {
    /// The explanation for an upstream address that leads back to the proxy.
    pub const IS_THE_PROXY: &'static str = "is this proxy's own address, so commands would be relayed in a loop; name \
        the server behind the proxy (in a container, localhost is the container itself), or change `listen`";

    /// Returns the servers whose addresses are configured: the upstream's own, or its sentinels.
    pub fn endpoints(&self) -> &[Endpoint] {
        match self {
            Self::Server(server) => std::slice::from_ref(server),
            Self::Servers(servers) => servers,
            Self::Service(service) => &service.sentinels,
        }
    }

    /// Returns whether the upstream is also one of the lock `primaries`, judging only by the configured addresses and
    /// Sentinel services.
    pub fn is_among(&self, primaries: &[PrimaryAddress]) -> bool {
        primaries.iter().any(|primary| match self {
            Self::Server(server) => primary.is_server(server),
            Self::Servers(servers) => servers.iter().any(|server| primary.is_server(server)),
            Self::Service(service) => primary.is_service(service),
        })
    }
}
