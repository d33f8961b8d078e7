//! The client with which `run` sends lock commands. It reconnects as needed, and fails over between several proxies.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisError, Value, cmd};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::options::{Source, SourceArgs};
use crate::cli::args::{SettingsArgs, shown};
use crate::clock::Clock;
use crate::config::{Address, Config, Endpoint, Problems, Secret, URL_VARIABLE};
use crate::limits::RUN_CONNECT_TIMEOUT;
use crate::lock::Moment;
use crate::net::{Inherited, auth_command};
use crate::primary::connect_multiplexed;
use crate::server::Server;

/// The outcome of a request to a proxy.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ProxyAnswer {
    Value(Value),
    /// The proxy sent an error reply with this text.
    Error(String),
    /// No reply arrived, for this reason.
    NoReply(String),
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
    pub(super) validity: Duration,
    pub(super) fence: Option<u64>,
}

/// A client that sends commands to one of several proxies, and fails over when that one does not reply.
pub(super) struct LockClient {
    proxies: Vec<Endpoint>,
    /// The index in `proxies` of the proxy to use next, modulo the length of that list.
    turn: usize,
    connection: Option<MultiplexedConnection>,
    clock: Clock,
}

impl LockClient {
    /// Creates a client for the proxies at `addresses`. Fails if an address is invalid or selects a database.
    pub(super) fn new(addresses: &[String], clock: Clock) -> Result<Self, String> {
        let proxies = addresses.iter().map(|text| {
            let endpoint: Endpoint = text.parse().map_err(|error| format!("{error}"))?;
            if endpoint.database != 0 {
                return Err(format!("{}: a proxy address must not include a database", endpoint.address));
            }
            Ok(endpoint)
        });
        Ok(Self { proxies: proxies.collect::<Result<_, String>>()?, turn: 0, connection: None, clock })
    }

    pub(super) fn count(&self) -> usize {
        self.proxies.len()
    }

    pub(super) fn now(&self) -> Moment {
        self.clock.now()
    }

    /// Sends `command` to the current proxy and waits up to `time_limit`. If no reply arrives, the next call uses the
    /// next proxy.
    pub(super) async fn ask(&mut self, command: &Cmd, time_limit: Duration) -> ProxyAnswer {
        let Some(proxy) = self.proxies.get(self.turn % self.proxies.len().max(1)) else {
            return ProxyAnswer::NoReply("no proxy address was given".to_owned());
        };
        let conversation = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => connect(proxy, RUN_CONNECT_TIMEOUT.min(time_limit)).await?,
            };
            let value = command.query_async::<Value>(&mut connection).await;
            Ok::<_, RedisError>((value, connection))
        };
        let reason = match timeout(time_limit, conversation).await {
            Ok(Ok((Ok(value), connection))) => {
                self.connection = Some(connection);
                return ProxyAnswer::Value(value);
            }
            Ok(Ok((Err(error), connection))) => match server_error(&error) {
                Some(words) => {
                    self.connection = Some(connection);
                    return ProxyAnswer::Error(words);
                }
                None => error.to_string(),
            },
            Ok(Err(error)) => match server_error(&error) {
                // The proxy rejected `AUTH`.
                Some(words) => {
                    let warning = proxy.password.as_ref().and_then(Secret::warning);
                    let warning = warning.map(|warning| format!(" The password {warning}.")).unwrap_or_default();
                    return ProxyAnswer::Error(words + &warning);
                }
                None => error.to_string(),
            },
            Err(_) => format!("no answer within {}", shown(time_limit)),
        };
        let silence = format!("{}: {reason}", proxy.address);
        self.fail_over();
        ProxyAnswer::NoReply(silence)
    }

    /// Makes the next request go to the next proxy.
    pub(super) fn fail_over(&mut self) {
        self.connection = None;
        self.turn += 1;
    }
}

/// Connects to `proxy`, and authenticates with its user and password. The connection has no response timeout.
async fn connect(proxy: &Endpoint, time_limit: Duration) -> Result<MultiplexedConnection, RedisError> {
    // The `redis` crate could send `AUTH` itself, but it discards the proxy's reason for a refusal.
    let mut connection =
        connect_multiplexed(&Endpoint { password: None, ..proxy.clone() }, None, time_limit, None).await?;
    if let Some(words) = auth_command(proxy) {
        Cmd::new().arg(words).exec_async(&mut connection).await?;
    }
    Ok(connection)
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
    Ok((LockClient::new(&addresses, Clock::System).map_err(Failure::Invalid)?, embedded))
}

/// Returns the text of the server's error reply, or `None` if `error` is not one.
fn server_error(error: &RedisError) -> Option<String> {
    let code = error.code()?;
    Some(format!("{code} {}", error.detail().unwrap_or_default()).trim_end().to_owned())
}

/// Builds an `RLOCK` command, with `WAIT` unless `wait` is zero.
pub(super) fn rlock(key: &str, ttl: Duration, owner: &str, options: &[String], wait: Duration) -> Cmd {
    let mut command = cmd("RLOCK");
    command.arg(key).arg(millis(ttl)).arg("OWNER").arg(owner);
    command.arg(options);
    if !wait.is_zero() {
        command.arg("WAIT").arg(millis(wait));
    }
    command
}

/// Builds an `REXTEND` command.
pub(super) fn rextend(key: &str, token: &str, ttl: Duration) -> Cmd {
    let mut command = cmd("REXTEND");
    command.arg(key).arg(token).arg(millis(ttl));
    command
}

/// Builds an `RUNLOCK` command.
pub(super) fn runlock(key: &str, token: &str) -> Cmd {
    let mut command = cmd("RUNLOCK");
    command.arg(key).arg(token);
    command
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Parses the reply to `RLOCK`. Returns `None` if it is not a grant.
pub(super) fn granted(value: &Value) -> Option<Granted> {
    let Value::Array(fields) = value else { return None };
    let (Value::BulkString(token), Value::Int(validity)) = (fields.first()?, fields.get(1)?) else { return None };
    let fence = match fields.get(2) {
        Some(Value::Int(fence)) => u64::try_from(*fence).ok(),
        _ => None,
    };
    let validity = Duration::from_millis(u64::try_from(*validity).ok()?);
    Some(Granted { token: String::from_utf8(token.clone()).ok()?, validity, fence })
}

/// Classifies the text of an error reply from the proxy.
pub(super) fn classify_error(words: &str) -> ErrorClass {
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

/// The in-process proxy of `run --primary`: an ordinary proxy on a Unix socket that only the current user can access.
pub(super) struct Embedded {
    /// The folder that holds the socket. It is removed on drop.
    _folder: TempDir,
    socket: PathBuf,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
}

/// Checks the configuration of the in-process proxy, if `source` needs one.
pub(super) fn check_config(source: &SourceArgs) -> Result<(), Problems> {
    match source.resolve(None) {
        Source::Primaries(settings) => config(*settings).map(drop),
        Source::Proxies(_) => Ok(()),
    }
}

/// Loads the configuration of the in-process proxy that `redlock-proxy run` starts for `--primary` or `--config`, from
/// `settings` and the environment.
fn config(settings: SettingsArgs) -> Result<Config, Problems> {
    Config::load(&settings.sources(env::vars_os())).map(|(config, _)| config)
}

impl Embedded {
    pub(super) async fn start(settings: SettingsArgs) -> Result<Self, String> {
        let mut config = config(settings).map_err(|problems| problems.to_string())?;
        let folder = tempfile::Builder::new().prefix("redlock-run-").tempdir().map_err(|error| error.to_string())?;
        let socket = folder.path().join("proxy.sock");
        config.listen = vec![Address::Unix(socket.clone()).into()];
        // It serves only lock commands, and needs no password because the socket's folder is private to this user.
        (config.upstream, config.password, config.second_password) = (None, None, None);
        config.users.clear();
        // A proxy on this host may use the same configuration file, and already listen on that address.
        config.admin = None;
        let server = Server::bind(config, Inherited::default()).await.map_err(|error| error.to_string())?;
        let (stop, stopped) = oneshot::channel();
        let server = tokio::spawn(server.run(async { _ = stopped.await }));
        Ok(Self { _folder: folder, socket, stop, server })
    }

    pub(super) fn address(&self) -> String {
        format!("unix:{}", self.socket.display())
    }

    /// Shuts the in-process proxy down. Returns once every primary has answered any pending lock release, or
    /// `shutdown_grace_ms` has elapsed.
    pub(super) async fn stop(self) {
        // The server may already have stopped.
        let _ = self.stop.send(());
        let _ = self.server.await;
    }
}

#[cfg(test)]
mod tests;
