//! An additional TLS port for a server. The harness itself uses the plaintext port.

use crate::certificates::{Authority, Identity};

/// The server certificate and client authentication settings of a TLS port.
#[derive(Debug, Clone)]
pub struct TlsPort {
    identity: Identity,
    authority: String,
    wants_certificate: bool,
}

impl TlsPort {
    /// Returns settings that present `identity` and require no client certificate.
    pub fn new(authority: &Authority, identity: Identity) -> Self {
        Self { identity, authority: authority.ca_file(), wants_certificate: false }
    }

    /// Requires clients to present a certificate issued by the authority.
    #[must_use]
    pub fn wants_certificate(mut self) -> Self {
        self.wants_certificate = true;
        self
    }

    pub(super) fn arguments(&self, port: u16) -> Vec<String> {
        self.settings(port).into_iter().flat_map(|[name, value]| [format!("--{name}"), value]).collect()
    }

    /// Returns the configuration directives as name and value pairs.
    pub(super) fn settings(&self, port: u16) -> [[String; 2]; 5] {
        let wants_certificate = if self.wants_certificate { "yes" } else { "no" };
        let port = port.to_string();
        [
            ["tls-port", &port],
            ["tls-cert-file", &self.identity.cert_file],
            ["tls-key-file", &self.identity.key_file],
            ["tls-ca-cert-file", &self.authority],
            ["tls-auth-clients", wants_certificate],
        ]
        .map(|line| line.map(str::to_owned))
    }
}
