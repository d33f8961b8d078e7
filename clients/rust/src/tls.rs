//! TLS to a proxy, with rustls.
//!
//! rustls chooses its default provider by its features, and panics in a program that has two. So only this crate's
//! feature `ring` enables one. Without it, the program's own provider is used.

use std::collections::HashMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Error;

/// Creates the [`Tls`] for each of a client's `rediss://` URLs.
#[derive(Default)]
pub(crate) struct TlsSource {
    /// The caller's configuration, which overrides the URLs' parameters.
    given: Option<Arc<ClientConfig>>,
    /// The system's certificates, once a URL has needed them.
    system_roots: Option<Arc<RootCertStore>>,
}

impl TlsSource {
    pub(crate) fn with_config(config: Arc<ClientConfig>) -> Self {
        Self { given: Some(config), system_roots: None }
    }

    pub(crate) fn tls_for(&mut self, parameters: &HashMap<String, String>) -> Result<Tls, Error> {
        if let Some(config) = &self.given {
            return Ok(Tls { connector: Arc::clone(config).into(), server_name: None });
        }

        let roots = match parameters.get("ca_file") {
            Some(path) => Arc::new(read_roots(path)?),
            None => self.system_roots()?,
        };
        let builder = builder()?.with_root_certificates(roots);
        let config = match (parameters.get("cert_file"), parameters.get("key_file")) {
            (None, None) => builder.with_no_client_auth(),
            (Some(cert_file), Some(key_file)) => {
                let chain = read_certificates("cert_file", cert_file)?;
                let key = PrivateKeyDer::from_pem_file(key_file).map_err(unusable("key_file"))?;
                builder.with_client_auth_cert(chain, key).map_err(unusable("key_file"))?
            }
            _ => return Err(Error::Invalid("a client certificate needs both cert_file and key_file".to_owned())),
        };

        let server_name = parameters.get("server_name").cloned().map(ServerName::try_from);
        let server_name = server_name.transpose().map_err(unusable("server_name"))?;
        Ok(Tls { connector: Arc::new(config).into(), server_name })
    }

    /// Returns the system's certificates, or those in `SSL_CERT_FILE`.
    fn system_roots(&mut self) -> Result<Arc<RootCertStore>, Error> {
        let roots = self.system_roots.get_or_insert_with(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            Arc::new(roots)
        });
        if roots.is_empty() {
            let advice = "rediss:// needs CA certificates: install them, set SSL_CERT_FILE, or add ?ca_file=/path";
            return Err(Error::Invalid(advice.to_owned()));
        }
        Ok(Arc::clone(roots))
    }
}

/// How to encrypt the connections to one proxy.
pub(crate) struct Tls {
    connector: TlsConnector,
    /// The name in the certificate, if it differs from the host.
    server_name: Option<ServerName<'static>>,
}

impl Tls {
    pub(crate) async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        self.connector.connect(name, socket).await
    }
}

#[cfg(feature = "ring")]
fn builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but so does the proxy")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    builder.map_err(|error| Error::Invalid(error.to_string()))
}

#[cfg(not(feature = "ring"))]
fn builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    const ADVICE: &str = "rediss:// needs a provider for rustls: run `cargo add redlock-proxy-client --features ring`, \
                          or call CryptoProvider::install_default first if the program has a provider";

    // Only this function finds the provider that the program's features select, and it panics if there is none.
    #[allow(deprecated, reason = "its successor needs a provider")]
    std::panic::catch_unwind(ClientConfig::builder).map_err(|_| Error::Invalid(ADVICE.to_owned()))
}

fn read_roots(path: &str) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates("ca_file", path)? {
        roots.add(certificate).map_err(unusable("ca_file"))?;
    }
    Ok(roots)
}

fn read_certificates(parameter: &str, path: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let certificates = certificates.map_err(unusable(parameter))?;
    if certificates.is_empty() {
        return Err(unusable(parameter)("it has no certificate in PEM format"));
    }
    Ok(certificates)
}

fn unusable<E: Display>(parameter: &str) -> impl Fn(E) -> Error {
    move |reason| Error::Invalid(format!("the URL's {parameter} is unusable: {reason}"))
}
