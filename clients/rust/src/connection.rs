//! A proxy's address, and one connection to it.
//!
//! The `redis` crate encodes and multiplexes, but does not dial. Running its driver ourselves shows when an idle
//! connection has closed. A request on it would be in doubt, and would cost a waiter its place in the queue.

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, ConnectionAddr, ConnectionInfo, RedisConnectionInfo, Value};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time;
use tokio_rustls::TlsConnector;

use crate::Error;
use crate::protocol::RequestError;

/// The maximum number of requests in flight on a connection. Further ones wait in the client, where neither their
/// timeout nor their `WITHIN` is running yet.
const WINDOW: usize = 256;
/// Keep-alive stops a firewall from forgetting an idle connection.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// How to reach one proxy. It has no `Debug`, since it may contain a password.
pub(crate) struct Endpoint {
    info: ConnectionInfo,
    tls: Option<TlsConnector>,
}

impl Endpoint {
    /// Parses `url`. If it needs TLS and `tls` is empty, fills that with the default configuration.
    pub(crate) fn parse(url: &str, tls: &mut Option<Arc<ClientConfig>>) -> Result<Self, Error> {
        let invalid = |reason: &dyn Display| {
            Error::Invalid(format!("a proxy's URL is redis[s]://[[user]:password@]host:port or unix:///path: {reason}"))
        };

        let plain = url.strip_prefix("rediss://").map(|rest| format!("redis://{rest}"));
        let info: ConnectionInfo = plain.as_deref().unwrap_or(url).parse().map_err(|error| invalid(&error))?;
        if !matches!(info.addr(), ConnectionAddr::Tcp(..) | ConnectionAddr::Unix(_)) {
            return Err(invalid(&"the scheme is not supported"));
        }

        if plain.is_some() && tls.is_none() {
            *tls = Some(Arc::new(system_trust()?));
        }
        Ok(Self { info, tls: plain.and(tls.clone()).map(TlsConnector::from) })
    }

    pub(crate) fn address(&self) -> &ConnectionAddr {
        self.info.addr()
    }

    /// Connects and authenticates.
    pub(crate) async fn connect(&self, timeout: Duration) -> Result<Connection, RequestError> {
        let unsent = |reason: &dyn Display| RequestError::Unsent(format!("{}: {reason}", self.address()));
        let connection = match time::timeout(timeout, self.dial()).await {
            Ok(dialed) => dialed.map_err(|error| unsent(&error))?,
            Err(_) => return Err(unsent(&format_args!("no connection within {timeout:?}"))),
        };

        // The `redis` crate's own login would report a full proxy as a wrong password.
        let settings = self.info.redis_settings();
        let Some(password) = settings.password() else { return Ok(connection) };
        let auth = || redis::cmd("AUTH").arg(settings.username()).arg(password).take();
        match connection.send(auth, timeout).await {
            Ok(_) => Ok(connection),
            Err(error) if error.is_in_doubt() => Err(RequestError::Unsent(error.to_string())),
            Err(error) => Err(error),
        }
    }

    async fn dial(&self) -> io::Result<Connection> {
        let (host, port) = match self.address() {
            ConnectionAddr::Tcp(host, port) => (host, *port),
            #[cfg(unix)]
            ConnectionAddr::Unix(path) => return self.multiplex(tokio::net::UnixStream::connect(path).await?).await,
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        let socket = TcpStream::connect((host.as_str(), port)).await?;
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;

        let Some(tls) = &self.tls else { return self.multiplex(socket).await };
        let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
        self.multiplex(tls.connect(name, socket).await?).await
    }

    async fn multiplex(&self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> io::Result<Connection> {
        // `CLIENT SETINFO` would be relayed, and locks must not depend on the upstream.
        let no_handshake = RedisConnectionInfo::default().set_skip_set_lib_name();
        let config = AsyncConnectionConfig::new().set_response_timeout(None).set_pipeline_buffer_size(WINDOW);
        let (requests, driver) =
            MultiplexedConnection::new_with_config(&no_handshake, stream, config).await.map_err(io::Error::other)?;
        Ok(Connection {
            address: self.address().to_string(),
            requests,
            driver: tokio::spawn(driver).abort_handle(),
            window: Semaphore::new(WINDOW),
        })
    }
}

/// Returns a configuration that trusts the system's certificates, or those in `SSL_CERT_FILE`.
fn system_trust() -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(Error::Invalid("rediss:// needs CA certificates: install them, or set SSL_CERT_FILE".to_owned()));
    }

    // The default provider panics in a program that has two.
    #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but so does the proxy")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions");
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// A pipelined connection. Dropping it closes the socket, which cancels its requests at the proxy.
pub(crate) struct Connection {
    address: String,
    requests: MultiplexedConnection,
    driver: AbortHandle,
    /// It is closed once a request has got no reply. Those in flight may still get theirs.
    window: Semaphore,
}

impl Connection {
    pub(crate) fn is_usable(&self) -> bool {
        !self.window.is_closed() && !self.driver.is_finished()
    }

    /// Waits for a slot in the window, and only then encodes the command and starts the timeout.
    pub(crate) async fn send(&self, encode: impl FnOnce() -> Cmd, timeout: Duration) -> Result<Value, RequestError> {
        let Self { address, .. } = self;
        let Ok(_slot) = self.window.acquire().await else {
            return Err(RequestError::Unsent(format!("{address}: an earlier request has got no reply")));
        };

        let error = match time::timeout(timeout, self.requests.clone().send_packed_command(&encode())).await {
            Ok(Ok(Value::ServerError(error))) => {
                return Err(RequestError::Reply(format!("{} {}", error.code(), error.details().unwrap_or_default())));
            }
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => RequestError::Failed(format!("{address}: {error}")),
            Err(_) => RequestError::Silent(format!("{address}: no answer within {timeout:?}")),
        };
        self.window.close();
        Err(error)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}
