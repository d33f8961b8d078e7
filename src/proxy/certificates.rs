//! Warns of certificates before they expire. Open connections outlive a certificate, so nothing else would notice it
//! until a restart, when all new connections fail.
//!
//! The warning begins in a certificate's last 14 days, or in the last fifth of its lifetime if that is shorter.
//! Servers' certificates are checked hourly. CAs are not covered.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redlock_net::tls::{Certificate, ClientTls, ServerTls};
use tokio::time::{Instant, sleep};

use crate::config::{Config, Upstream};
use crate::limits::{CERTIFICATE_CHECK_INTERVAL, CERTIFICATE_LOG_INTERVAL, CERTIFICATE_REREAD_INTERVAL};

/// The TLS configurations of a proxy.
#[derive(Debug, Clone)]
pub(crate) struct Certificates {
    listeners: Vec<Arc<ServerTls>>,
    connections: Vec<Arc<ClientTls>>,
    connect_timeout: Duration,
}

impl Certificates {
    pub(crate) fn new(config: &Config) -> Self {
        let mut connections = config.client_tls();
        connections.dedup_by(|one, other| Arc::ptr_eq(one, other));
        let listeners = config.listen.iter().filter_map(|listen| listen.tls.clone()).collect();
        Self { listeners, connections, connect_timeout: config.connect_timeout }
    }

    /// Like [`new`](Self::new), and reads the certificates of the servers that `config` names.
    pub(crate) async fn fetch(config: &Config) -> Self {
        let servers = config.primary_endpoints().chain(config.upstream.iter().flat_map(Upstream::endpoints));
        let servers = servers.filter_map(|server| Some((server.tls.as_ref()?, &server.address)));
        join_all(servers.map(|(tls, address)| tls.inspect_server(address, config.connect_timeout))).await;
        Self::new(config)
    }

    /// Returns the known certificates, one for each file and server.
    pub(crate) fn all(&self) -> Vec<Certificate> {
        let own = self.listeners.iter().flat_map(|tls| tls.certificates());
        let mut all: Vec<_> = own.chain(self.connections.iter().flat_map(|tls| tls.certificates())).collect();
        all.sort_unstable();
        all.dedup_by(|one, other| one.name == other.name);
        all
    }

    pub(crate) fn ending(&self) -> impl Iterator<Item = Certificate> {
        self.all().into_iter().filter(|certificate| certificate.period.is_ending())
    }

    /// Keeps the servers' certificates current, and logs those that are ending. Returns only if there is no TLS.
    pub(crate) async fn watch(self) {
        let (mut logged, mut read_at) = (HashMap::<_, Instant>::new(), Instant::now());
        while !self.listeners.is_empty() || !self.connections.is_empty() {
            sleep(CERTIFICATE_CHECK_INTERVAL).await;
            let reads_all = read_at.elapsed() >= CERTIFICATE_REREAD_INTERVAL;
            if reads_all {
                read_at = Instant::now();
            }
            self.reread(reads_all).await;
            logged.retain(|_, at| at.elapsed() < CERTIFICATE_LOG_INTERVAL);
            for certificate in self.ending() {
                let not_after = certificate.period.not_after;
                logged.entry((certificate.name.clone(), not_after, certificate.period.has_ended())).or_insert_with(
                    || {
                        tracing::warn!(not_after, "{certificate}");
                        Instant::now()
                    },
                );
            }
        }
    }

    /// Reads again the certificates that are ending, or all: a server renews its own without closing connections.
    async fn reread(&self, reads_all: bool) {
        let servers =
            self.connections.iter().flat_map(|tls| tls.servers().into_iter().map(move |server| (tls, server)));
        let due: Vec<_> = servers.filter(|(_, (_, period))| reads_all || period.is_ending()).collect();
        join_all(due.iter().map(|(tls, (address, _))| tls.inspect_server(address, self.connect_timeout))).await;
    }
}
