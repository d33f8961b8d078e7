//! The connections on which `run` drives the client crate's protocol. Unlike that crate's own, they are not shared, and
//! have the proxy's address syntax, name resolution and password files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, io};

use redlock_net::{
    Conversation, {self},
};
use redlock_proxy_client::Error;
use redlock_proxy_client::protocol::{BALANCER_DELAY, Call, Moment, RequestError, Session, Transport, Value};
use redlock_resp::{Answer, encode_request};
use tokio::time::timeout;

use super::embedded::Embedded;
use super::options::{Source, SourceArgs};
use crate::cli::args::shown;
use crate::cli::failover::Proxies;
use crate::cli::proxy::{MAX_DEPTH, MAX_REPLY_BYTES, Status, printable};
use crate::config::{Endpoint, Secret, Tcp, URL_VARIABLE};
use crate::limits::{RUN_CONNECT_TIMEOUT, RUN_KEEPALIVE, RUN_KEEPALIVE_PROBES};
use crate::telemetry::NOTICE;

const UNKNOWN_COMMAND: &str = "ERR unknown command";

/// Keep-alive detects a connection that a firewall drops during a long wait.
const TCP: Tcp = Tcp {
    keepalive_idle: RUN_KEEPALIVE,
    keepalive_interval: RUN_KEEPALIVE,
    keepalive_probes: RUN_KEEPALIVE_PROBES,
    user_timeout: None,
};

/// Why a lock could not be acquired, extended or released. Each variant holds the message for the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// Another client holds the lock, and the time to wait for it is up.
    Refused(String),
    /// The job has run already.
    Done(String),
    /// The token does not hold the lock.
    Lost(String),
    /// No proxy could serve the request.
    Unavailable(String),
    /// The request is invalid: a proxy address is malformed, or the proxy rejects the key or the durations.
    Invalid(String),
}

impl Failure {
    pub(super) fn into_text(self) -> String {
        let (Self::Refused(text) | Self::Done(text) | Self::Lost(text) | Self::Unavailable(text) | Self::Invalid(text)) =
            self;
        text
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::NotAcquired => Self::Refused(error.to_string()),
            Error::Invalid(reason) => Self::Invalid(reason),
            Error::Denied(reply) => Self::Unavailable(with_remedy(&reply)),
            Error::Unavailable(reason) => Self::Unavailable(reason),
            other => Self::Lost(other.to_string()),
        }
    }
}

fn with_remedy(denial: &str) -> String {
    const REMEDIES: [(&str, &str); 5] = [
        ("NOAUTH", "no password was given; set REDLOCK_PROXY_URL=redis://[user]:password@host:port"),
        ("WRONGPASS", "correct the user or the password in REDLOCK_PROXY_URL or --via"),
        ("ERR AUTH", "remove the password from REDLOCK_PROXY_URL or --via"),
        ("NOPERM", "give this user the permission, or name another user in REDLOCK_PROXY_URL or --via"),
        (UNKNOWN_COMMAND, "give the proxy's address with --via or REDLOCK_PROXY_URL"),
    ];
    match REMEDIES.iter().find(|(code, _)| denial.starts_with(code)) {
        Some((_, remedy)) => format!("{denial} ({remedy})"),
        None => denial.to_owned(),
    }
}

/// A client of the current one of several proxies.
pub(super) type LockClient = Session<Link>;

/// The proxies, and a connection to the one that has answered last.
pub(super) struct Link {
    proxies: Arc<[Endpoint]>,
    connection: Connection,
}

impl Transport for Link {
    fn fork(&self) -> Self {
        Self { proxies: Arc::clone(&self.proxies), connection: Connection::default() }
    }

    fn address(&self, proxy: usize) -> String {
        self.proxies[proxy].address.to_string()
    }

    async fn send(&mut self, call: Call<'_>) -> Result<Value, RequestError> {
        let proxy = &self.proxies[call.proxy];
        let words = call.command.words();
        let answer = match call.receipt {
            Some(receipt) => self.connection.exchange(proxy, &words, call.timeout, Some(receipt)).await,
            None => self.connection.ask(proxy, &words, call.timeout).await,
        };
        answer.map(value)
    }
}

/// Returns the client's current proxy, and its connection.
pub(super) fn current(client: &mut LockClient) -> (&Endpoint, &mut Connection) {
    (&client.transport.proxies[client.proxies.current()], &mut client.transport.connection)
}

/// A connection to a proxy, opened on demand. Cancelling a request closes it, which makes the proxy withdraw any grant.
#[derive(Default)]
pub(super) struct Connection(Option<Conversation>);

impl Connection {
    pub(super) fn is_open(&self) -> bool {
        self.0.is_some()
    }

    /// Connects, unless the connection is open. After a failure, no request is in doubt.
    pub(super) async fn open(&mut self, proxy: &Endpoint, time_limit: Duration) -> Result<(), RequestError> {
        if self.0.is_none() {
            let connected = timeout(time_limit, connect(proxy)).await;
            self.0 = Some(connected.map_err(|_| timed_out(proxy, time_limit))??);
        }
        Ok(())
    }

    /// Sends `command`. If the connection turns out to be stale, as after a restart of the proxy, sends it again.
    pub(super) async fn ask(
        &mut self,
        proxy: &Endpoint,
        command: &[impl AsRef<[u8]>],
        time_limit: Duration,
    ) -> Result<Answer, RequestError> {
        let was_open = self.0.is_some();
        match self.ask_once(proxy, command, time_limit).await {
            Err(RequestError::Failed(_)) if was_open => self.ask_once(proxy, command, time_limit).await,
            reply => reply,
        }
    }

    pub(super) async fn ask_once(
        &mut self,
        proxy: &Endpoint,
        command: &[impl AsRef<[u8]>],
        time_limit: Duration,
    ) -> Result<Answer, RequestError> {
        self.exchange(proxy, command, time_limit, None).await
    }

    /// Sends `command` once. If there is a `receipt`, sets it when the proxy has received the command.
    async fn exchange(
        &mut self,
        proxy: &Endpoint,
        command: &[impl AsRef<[u8]>],
        time_limit: Duration,
        receipt: Option<&AtomicBool>,
    ) -> Result<Answer, RequestError> {
        let exchange = async {
            let mut open = match self.0.take() {
                Some(open) => open,
                None => connect(proxy).await?,
            };
            if receipt.is_some() {
                // Unlike PING, this is answered without the upstream.
                encode_request(&Status::REQUEST, &mut open.output);
            }
            encode_request(&command.iter().map(AsRef::as_ref).collect::<Vec<_>>(), &mut open.output);
            let mut answer = open.next_answer().await.map_err(|error| io_error(proxy, &error))?;
            if let Some(receipt) = receipt {
                receipt.store(true, Ordering::Relaxed);
                match open.next_answer().await {
                    Ok(next) => answer = next,
                    Err(_) if matches!(answer, Answer::Error(_)) => {}
                    Err(error) => return Err(io_error(proxy, &error)),
                }
            }
            match answer {
                // The rest of that reply quotes the arguments, which may include a token.
                Answer::Error(words) if words.starts_with(UNKNOWN_COMMAND.as_bytes()) => {
                    Err(RequestError::Reply(format!("{UNKNOWN_COMMAND}: {} is not a redlock-proxy", proxy.address)))
                }
                // The proxy closes the connection after some errors.
                Answer::Error(words) => Err(RequestError::Reply(printable(&words))),
                answer => {
                    self.0 = Some(open);
                    Ok(answer)
                }
            }
        };
        timeout(time_limit, exchange).await.unwrap_or_else(|_| Err(timed_out(proxy, time_limit)))
    }
}

/// Connects to `proxy`, and authenticates with its user and password.
async fn connect(proxy: &Endpoint) -> Result<Conversation, RequestError> {
    let failed = |error| io_error(proxy, &error);
    let socket = redlock_net::connect(proxy, Some(&TCP), RUN_CONNECT_TIMEOUT).await.map_err(failed)?;
    let mut open = Conversation::new(socket, MAX_REPLY_BYTES, MAX_DEPTH);
    let Some(words) = open.log_in(proxy).await.map_err(failed)? else { return Ok(open) };
    let warning = proxy.password.as_ref().and_then(Secret::warning);
    let warning = warning.map_or_default(|warning| format!(" The password {warning}."));
    Err(RequestError::Reply(printable(&words) + &warning))
}

/// Creates a client for the proxies that `source` names. If it names primaries instead, also starts the in-process proxy
/// that the client then uses.
pub(super) async fn open(source: &SourceArgs) -> Result<(LockClient, Option<Embedded>), Failure> {
    let (addresses, embedded) = match source.resolve(env::var(URL_VARIABLE).ok()) {
        Source::Proxies(addresses) => (addresses, None),
        Source::Primaries(settings) => {
            let embedded = Embedded::start(*settings).await.map_err(Failure::Unavailable)?;
            (vec![embedded.address()], Some(embedded))
        }
    };
    let proxies = Proxies::parse(&addresses).map_err(Failure::Invalid)?;
    proxies.resolve_ahead().await;

    let link = Link { proxies: proxies.all().into(), connection: Connection::default() };
    let mut client = Session::new(link, proxies.rotation());
    client.redials_until = embedded.is_none().then(|| now().after(BALANCER_DELAY));

    // The job does not wait for this, since an address may be silent.
    tokio::spawn(async move { proxies.check_credentials(|warning| tracing::warn!(target: NOTICE, "{warning}")).await });
    Ok((client, embedded))
}

pub(super) fn now() -> Moment {
    Moment::now()
}

/// Converts a reply for the client crate.
pub(super) fn value(answer: Answer) -> Value {
    match answer {
        Answer::Null => Value::Nil,
        Answer::Integer(number) => Value::Int(number),
        Answer::Bulk(bytes) => Value::BulkString(bytes.into()),
        Answer::Array(items) => Value::Array(items.into_iter().map(value).collect()),
        // No lock command has such a reply, so its content does not matter.
        Answer::Status(_) | Answer::Error(_) | Answer::Oversized => Value::SimpleString(String::new()),
    }
}

pub(super) fn timed_out(proxy: &Endpoint, time_limit: Duration) -> RequestError {
    RequestError::Silent(format!("{}: no answer within {}", proxy.address, shown(time_limit)))
}

fn io_error(proxy: &Endpoint, error: &io::Error) -> RequestError {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    let text = format!("{}: {error}", proxy.address);
    match error.kind() {
        TimedOut | HostUnreachable | NetworkUnreachable => RequestError::Silent(text),
        _ => RequestError::Failed(text),
    }
}
