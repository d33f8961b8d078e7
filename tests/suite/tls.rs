//! TLS to clients, primaries and the upstream, with real servers and real clients.

mod clients;
mod expiry;
mod self_signed;
mod mistakes;
mod servers;

use support::{Authority, Identity, Kind, Server, ServerOptions, TlsPort};

/// Issues a certificate for 127.0.0.1.
fn local(authority: &Authority, file: &str) -> Identity {
    authority.issue(file, &["127.0.0.1"])
}

/// Starts a server with an additional TLS port.
async fn server(tls: TlsPort) -> Server {
    Server::start(Kind::Redis, ServerOptions { tls: Some(tls), ..ServerOptions::default() }).await
}

/// Starts three Redis servers, each with a TLS port, that share one certificate.
async fn three(tls: &TlsPort) -> [Server; 3] {
    [server(tls.clone()).await, server(tls.clone()).await, server(tls.clone()).await]
}

/// Returns the URL of a server's TLS port, with `options` as its query string.
fn address(server: &Server, options: &str) -> String {
    format!("rediss://{}?{options}", server.tls_address())
}
