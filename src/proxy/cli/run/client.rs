//! The client with which `run` sends lock commands. It reconnects as needed, and fails over between several proxies.

use std::cell::Cell;
use std::time::Duration;
use std::{env, io};

use tokio::time::timeout;

use super::embedded::Embedded;
use super::options::{Source, SourceArgs};
use crate::cli::args::shown;
use crate::cli::failover::Proxies;
use crate::cli::proxy::{MAX_DEPTH, MAX_REPLY_BYTES, Status, lacks_option, printable};
use crate::clock::Clock;
use crate::config::{Endpoint, Secret, Tcp, URL_VARIABLE};
use crate::limits::{RUN_CONNECT_TIMEOUT, RUN_KEEPALIVE, RUN_KEEPALIVE_PROBES};
use crate::lock::Moment;
use crate::net::{self, Conversation};
use crate::protocol::{Answer, encode_request};

/// Keep-alive detects a connection that a firewall drops during a long wait.
const TCP: Tcp = Tcp {
    keepalive_idle: RUN_KEEPALIVE,
    keepalive_interval: RUN_KEEPALIVE,
    keepalive_probes: RUN_KEEPALIVE_PROBES,
    user_timeout: None,
};

/// Why one request to one proxy did not succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    /// The proxy sent this error reply.
    #[error("{0}")]
    Reply(String),
    /// The connection was refused or closed.
    #[error("{0}")]
    Failed(String),
    /// The proxy did not answer in time, and may still act on the request.
    #[error("{0}")]
    Silent(String),
}

impl RequestError {
    pub(super) fn timeout(proxy: &Endpoint, time_limit: Duration) -> Self {
        Self::Silent(format!("{}: no answer within {}", proxy.address, shown(time_limit)))
    }

    fn io(proxy: &Endpoint, error: &io::Error) -> Self {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        let text = format!("{}: {error}", proxy.address);
        match error.kind() {
            TimedOut | HostUnreachable | NetworkUnreachable => Self::Silent(text),
            _ => Self::Failed(text),
        }
    }

    pub(super) fn lacks_option(&self) -> bool {
        matches!(self, Self::Reply(words) if lacks_option(words.as_bytes()))
    }

    pub(super) fn is_no_quorum(&self) -> bool {
        matches!(self, Self::Reply(words) if words.starts_with("NOQUORUM"))
    }

    pub(super) fn class(&self) -> ErrorClass {
        if let Self::Reply(words) = self { classify_error(words) } else { ErrorClass::Retry }
    }
}

/// Why a lock could not be acquired, extended or released. Each variant holds the message for the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// Another client holds the lock, and the time to wait for it is up.
    Refused(String),
    /// The token does not hold the lock.
    Lost(String),
    /// No proxy could serve the request.
    Unavailable(String),
    /// The request is invalid: a proxy address is malformed, or the proxy rejects the key or the durations.
    Invalid(String),
}

/// How a client that wants a lock should react to an error reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ErrorClass {
    /// The error may be transient: retry.
    Retry,
    /// The proxy rejected the `WAIT` time as too long, and allows at most this many milliseconds.
    WaitAtMost(u64),
    /// The request is invalid, so retrying cannot help.
    Invalid(String),
    /// The server will never serve the request: access is denied, or it is not a redlock-proxy.
    Fatal(String),
}

/// The proxy's reply to a successful `RLOCK`: the token, the validity and any fencing token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Granted {
    pub(super) token: String,
    /// When the request was sent. The validity counts from then.
    pub(super) sent_at: Moment,
    pub(super) validity: Duration,
    pub(super) fence: Option<u64>,
}

/// A client of the current one of several proxies.
pub(super) struct LockClient {
    pub(super) proxies: Proxies,
    pub(super) connection: Connection,
}

impl LockClient {
    /// Creates a client for the proxies at `addresses`. Fails if an address is invalid or selects a database.
    fn new(addresses: &[String]) -> Result<Self, String> {
        let proxies = Proxies::parse(addresses)?;
        if let Some(proxy) = proxies.all().iter().find(|proxy| proxy.database != 0) {
            return Err(format!("{}: a proxy address must not include a database", proxy.address));
        }
        Ok(Self { proxies, connection: Connection::default() })
    }

    /// Sends `command` until a proxy decides it: to every proxy once, and then with backoff until `deadline`.
    pub(super) async fn request(
        &mut self,
        command: &[String],
        time_limit: Duration,
        deadline: Moment,
    ) -> Result<Answer, Failure> {
        self.proxies.stay();
        loop {
            match self.ask(command, time_limit).await {
                Ok(answer) => return Ok(answer),
                Err(error) => self.fail_over(&error, deadline.since(now()).min(time_limit / 2)).await?,
            }
        }
    }

    /// Sends `command` to the current proxy.
    pub(super) async fn ask(
        &mut self,
        command: &[impl AsRef<[u8]>],
        time_limit: Duration,
    ) -> Result<Answer, RequestError> {
        self.connection.ask(self.proxies.current(), command, time_limit).await
    }

    /// Prepares a retry on the next proxy. Fails if `error` is permanent, or [`Proxies::fail_over`] gives up.
    pub(super) async fn fail_over(&mut self, error: &RequestError, time_left: Duration) -> Result<(), Failure> {
        self.connection = Connection::default();
        match error.class() {
            ErrorClass::Invalid(reason) => Err(Failure::Invalid(reason)),
            ErrorClass::Fatal(reason) => Err(Failure::Unavailable(reason)),
            _ if self.proxies.fail_over(time_left).await => Ok(()),
            _ => Err(Failure::Unavailable(error.to_string())),
        }
    }
}

/// A connection to a proxy, opened on demand. Cancelling a request closes it, which makes the proxy withdraw any grant.
#[derive(Default)]
pub(super) struct Connection(Option<Conversation>);

impl Connection {
    /// Connects, unless the connection is open. After a failure, no request is in doubt.
    pub(super) async fn open(&mut self, proxy: &Endpoint, time_limit: Duration) -> Result<(), RequestError> {
        if self.0.is_none() {
            let connected = timeout(time_limit, connect(proxy)).await;
            self.0 = Some(connected.map_err(|_| RequestError::timeout(proxy, time_limit))??);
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
    pub(super) async fn exchange(
        &mut self,
        proxy: &Endpoint,
        command: &[impl AsRef<[u8]>],
        time_limit: Duration,
        receipt: Option<&Cell<bool>>,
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
            let mut answer = open.next_answer().await.map_err(|error| RequestError::io(proxy, &error))?;
            if let Some(receipt) = receipt {
                receipt.set(true);
                match open.next_answer().await {
                    Ok(next) => answer = next,
                    Err(_) if matches!(answer, Answer::Error(_)) => {}
                    Err(error) => return Err(RequestError::io(proxy, &error)),
                }
            }
            match answer {
                // The proxy closes the connection after some errors.
                Answer::Error(words) => Err(RequestError::Reply(printable(&words))),
                answer => {
                    self.0 = Some(open);
                    Ok(answer)
                }
            }
        };
        timeout(time_limit, exchange).await.unwrap_or_else(|_| Err(RequestError::timeout(proxy, time_limit)))
    }
}

/// Connects to `proxy`, and authenticates with its user and password.
async fn connect(proxy: &Endpoint) -> Result<Conversation, RequestError> {
    let failed = |error| RequestError::io(proxy, &error);
    let socket = net::connect(proxy, Some(&TCP), RUN_CONNECT_TIMEOUT).await.map_err(failed)?;
    let mut open = Conversation::new(socket, MAX_REPLY_BYTES, MAX_DEPTH);
    let Some(words) = open.log_in(proxy).await.map_err(failed)? else { return Ok(open) };
    let warning = proxy.password.as_ref().and_then(Secret::warning);
    let warning = warning.map(|warning| format!(" The password {warning}.")).unwrap_or_default();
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
    let client = LockClient::new(&addresses).map_err(Failure::Invalid)?;
    client.proxies.resolve_ahead().await;
    Ok((client, embedded))
}

pub(super) fn now() -> Moment {
    Clock::System.now()
}

/// Builds an `RLOCK` command, with `WAIT` unless `wait` is zero.
pub(super) fn rlock(key: &str, ttl: Duration, owner: &str, options: &[String], wait: Duration) -> Vec<String> {
    let mut command = ["RLOCK", key, &millis(ttl), "OWNER", owner].map(str::to_owned).to_vec();
    command.extend_from_slice(options);
    if !wait.is_zero() {
        command.extend(["WAIT".to_owned(), millis(wait)]);
    }
    command
}

pub(super) fn rextend(key: &str, token: &str, ttl: Duration) -> [String; 4] {
    ["REXTEND", key, token, &millis(ttl)].map(str::to_owned)
}

pub(super) fn runlock(key: &str, token: &str) -> [String; 3] {
    ["RUNLOCK", key, token].map(str::to_owned)
}

fn millis(time: Duration) -> String {
    time.as_millis().to_string()
}

/// Converts the reply to a successful `REXTEND`.
pub(super) fn validity(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

/// Parses the reply to an `RLOCK` that was sent at `sent_at`. Returns `None` if it is not a grant.
pub(super) fn granted(reply: &Answer, sent_at: Moment) -> Option<Granted> {
    let Answer::Array(fields) = reply else { return None };
    let (Answer::Bulk(token), Answer::Integer(validity)) = (fields.first()?, fields.get(1)?) else { return None };
    let fence = match fields.get(2) {
        Some(Answer::Integer(fence)) => u64::try_from(*fence).ok(),
        _ => None,
    };
    let validity = Duration::from_millis(u64::try_from(*validity).ok()?);
    Some(Granted { token: String::from_utf8(token.to_vec()).ok()?, sent_at, validity, fence })
}

/// Classifies the text of an error reply from the proxy.
fn classify_error(words: &str) -> ErrorClass {
    let max_ms = words.split_once("timeout is out of range: at most ").and_then(|(_, rest)| rest.split(' ').next());
    if let Some(max_ms) = max_ms.and_then(|digits| digits.parse().ok()).filter(|max_ms| *max_ms > 0) {
        return ErrorClass::WaitAtMost(max_ms);
    }
    let is = |starts: &[&str]| starts.iter().any(|start| words.starts_with(start));
    let denied = |advice: &str| ErrorClass::Fatal(format!("{words} ({advice})"));
    if is(&["NOAUTH"]) {
        denied("no password was given; set REDLOCK_PROXY_URL=redis://[user]:password@host:port")
    } else if is(&["WRONGPASS"]) {
        denied("correct the user or the password in REDLOCK_PROXY_URL or --via")
    } else if is(&["ERR AUTH"]) {
        denied("remove the password from REDLOCK_PROXY_URL or --via")
    } else if is(&["NOPERM"]) {
        denied("give this user the permission, or name another user in REDLOCK_PROXY_URL or --via")
    } else if is(&["ERR unknown command"]) {
        ErrorClass::Fatal("the server is not a redlock-proxy: it does not know RLOCK".to_owned())
    } else if is(&[
        "ERR invalid",
        "ERR key is",
        "ERR names beginning",
        "ERR value is",
        "ERR syntax",
        "ERR wrong number",
    ]) {
        ErrorClass::Invalid(words.to_owned())
    } else {
        ErrorClass::Retry
    }
}

/// Extracts the maximum allowed ttl from the proxy's error reply `error`. Returns `None` if the error is not about a
/// ttl that is out of range.
pub(super) fn max_ttl(error: &str) -> Option<Duration> {
    let (range, _) = error.strip_prefix("ERR invalid expire time")?.split_once(" milliseconds")?;
    range.rsplit(' ').next()?.parse().ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests;
