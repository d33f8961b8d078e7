//! A proxy's address, and one connection to it.
//!
//! The `redis` crate encodes and multiplexes, but does not dial. Running its driver ourselves shows when an idle
//! connection has closed. A request on it would be in doubt, and would cost a waiter its place in the queue.

use std::collections::HashMap;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, ConnectionAddr, ConnectionInfo, RedisConnectionInfo, Value};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio::time;

use crate::Error;
use crate::descriptors::Placeholder;
use crate::protocol::{NO_DATABASE, RequestError};
use crate::tls::{Tls, TlsSource};

/// The maximum number of requests in flight on a connection. Further ones wait in the client, where neither their
/// timeout nor their `WITHIN` is running yet.
const WINDOW: usize = 256;
/// Keep-alive stops a firewall from forgetting an idle connection.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// How to reach one proxy. It has no `Debug`, since it may contain a password.
pub(crate) struct Endpoint {
    info: ConnectionInfo,
    tls: Option<Tls>,
}

impl Endpoint {
    pub(crate) fn parse(address: &str, source: &mut TlsSource) -> Result<Self, Error> {
        const FORMS: &str = "host:port, redis[s]://[[user]:password@]host:port or unix:/path";
        let invalid = |reason: &dyn Display| Error::Invalid(format!("a proxy's address is {FORMS}: {reason}"));

        // The `redis` crate accepts `rediss://` only with its own TLS.
        let after_tls_scheme = address.strip_prefix("rediss://");
        let url = match after_tls_scheme {
            Some(rest) => format!("redis://{rest}"),
            None if is_host_and_port(address) => format!("redis://{address}"),
            None => address.to_owned(),
        };
        let info: ConnectionInfo = url.parse().map_err(|error| invalid(&error))?;
        if !matches!(info.addr(), ConnectionAddr::Tcp(..) | ConnectionAddr::Unix(_)) {
            return Err(invalid(&"the scheme is not supported"));
        }
        if info.redis_settings().db() != 0 {
            return Err(Error::Invalid(NO_DATABASE.to_owned()));
        }

        let tls = after_tls_scheme.map(|_| source.tls_for(&parameters(&url))).transpose()?;
        Ok(Self { info, tls })
    }

    pub(crate) fn address(&self) -> &ConnectionAddr {
        self.info.addr()
    }

    /// Connects and authenticates. The socket takes the place of `placeholder`.
    pub(crate) async fn connect(
        &self,
        timeout: Duration,
        placeholder: Option<Placeholder>,
    ) -> Result<Connection, RequestError> {
        let unsent = |reason: &dyn Display| RequestError::Unsent(format!("{}: {reason}", self.address()));
        let connection = match time::timeout(timeout, self.dial(placeholder)).await {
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

    async fn dial(&self, placeholder: Option<Placeholder>) -> io::Result<Connection> {
        let (host, port) = match self.address() {
            ConnectionAddr::Tcp(host, port) => (host, *port),
            #[cfg(unix)]
            ConnectionAddr::Unix(path) => {
                drop(placeholder);
                return self.multiplex(tokio::net::UnixStream::connect(path).await?).await;
            }
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        let addresses: Vec<SocketAddr> = lookup_host((host.as_str(), port)).await?.collect();
        drop(placeholder);
        let socket = TcpStream::connect(&*addresses).await?;
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;

        let Some(tls) = &self.tls else { return self.multiplex(socket).await };
        self.multiplex(tls.connect(host, socket).await?).await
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

fn is_host_and_port(address: &str) -> bool {
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    has_port && !address.contains(['/', '@', '?', '#'])
}

fn parameters(url: &str) -> HashMap<String, String> {
    let Some(url) = redis::parse_redis_url(url) else { return HashMap::new() };
    // Only in a form does a plus sign stand for a space.
    let mut literal = url.clone();
    literal.set_query(url.query().map(|query| query.replace('+', "%2B")).as_deref());
    literal.query_pairs().into_owned().collect()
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

        // Tasks that other threads have woken run only when no local one is ready. Without this, the driver would run
        // between any two of them, and write each request by itself.
        tokio::task::yield_now().await;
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
