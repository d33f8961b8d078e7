//! The control plane of a primary: detects the server's capabilities and loads the scripts, using the `redis` crate.
//!
//! It opens a separate, short-lived connection when links connect, so it never delays a lock operation. All
//! timeouts are set where that connection is made.
//!
//! # Differences between servers
//!
//! - `SET … NX GET` needs Redis 7.0, Valkey or Dragonfly. Otherwise a `GET` follows the `SET`.
//! - A release uses `DELEX` from Redis 8.4 and Dragonfly 1.37, `DELIFEQ` from Valkey 9.0, and otherwise a script.
//! - Before 2.2, Dragonfly has no `run_id`, so `master_replid` identifies its process. It evicts keys with `cache_mode`.
//! - Dragonfly runs a connection's commands in parallel, unless a [barrier](super::barrier) separates them.
//! - Dragonfly's `default_lua_flags` can make scripts non-atomic, so each script sets its own flags.
//! - Dragonfly expires keys up to 0.7 ms early, which the validity's margin of 2 ms covers.
//! - A full Redis or Valkey refuses writes, except in a script that has already written. So the script that extends a
//!   shared lock first removes expired readers. A full Dragonfly refuses each `SET` and `ZADD`, so it cannot extend a
//!   shared or adopted lock.

use std::collections::BTreeMap;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, FromRedisValue, InfoDict, RedisConnectionInfo, RedisError, RedisResult, Value};

use super::handshake::run_of;
use super::{Settings, handshake};
use crate::net;
use crate::net::{Endpoint, Tcp};
use crate::primary::NoVoteReason;
use crate::primary::operation::scripts;
use crate::primary::reason::{classify, needs_shard_channel, sanitized_text};

const LOG_TARGET: &str = "redlock_proxy::primary::link::control";

/// A server's identity and capabilities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Survey {
    /// The ID of the server process that replied.
    pub(crate) run: String,
    pub(crate) dialect: Dialect,
    /// The server's name and version, such as `redis 7.0.15`.
    pub(crate) server: String,
    /// The number of threads on which the server executes commands.
    pub(crate) threads: usize,
    pub(crate) uptime: Duration,
}

impl Survey {
    /// Finds out a primary's identity and capabilities, and loads the lock scripts that it lacks. Takes one pipelined
    /// round trip, even if some of the commands fail, and a second one to load scripts.
    pub(crate) async fn take(settings: &Settings) -> Result<Self, NoVoteReason> {
        let limit = settings.connect_timeout;
        let location = settings.locator.locate().await;
        let connected = connect_multiplexed(location.endpoint()?, Some(&settings.tcp), limit, Some(limit));
        let failure =
            |error: RedisError| if error.is_timeout() { NoVoteReason::TimedOut(limit) } else { reason(&error) };
        let mut connection = connected.await.map_err(failure)?;
        let trial = &settings.keys.trial[..];
        let mut commands = redis::pipe();
        commands.cmd("INFO");
        // Detect support for `SET … NX GET` without writing anything: the server rejects a ttl of 0 only after it has
        // parsed the options.
        commands.cmd("SET").arg(trial).arg("0").arg("NX").arg("PX").arg(0).arg("GET");
        commands.cmd("DELEX").arg(trial).arg("IFEQ").arg("0");
        commands.cmd("DELIFEQ").arg(trial).arg("0");
        handshake::ask(&mut commands, trial, &settings.keys.prefix);
        let sources: BTreeMap<_, _> = scripts().map(|script| (script.digest(), script.source())).collect();
        commands.cmd("SCRIPT").arg("EXISTS").arg(sources.keys().collect::<Vec<_>>());
        let answers: Vec<RedisResult<Value>> =
            commands.ignore_errors().query_async(&mut connection).await.map_err(failure)?;
        let [info, set, delex, delifeq, rights @ .., stored] = answers.as_slice() else {
            return Err(NoVoteReason::Other("fewer replies than commands".into()));
        };
        let info = info.as_ref().map_err(|error| reason_for("INFO", error)).and_then(|info| {
            InfoDict::from_redis_value_ref(info)
                .map_err(|error| NoVoteReason::Other(sanitized_text(error.to_string().as_bytes()).into()))
        })?;
        for (consequence, reason) in handshake::check(rights)? {
            if settings.logged.is_new_finding(format!("{consequence}: {reason}")) {
                tracing::warn!(target: LOG_TARGET, primary = %settings.locator, %reason, "{consequence}");
            }
        }
        let is_cross_slot = matches!(rights.last(), Some(Err(error)) if error.code() == Some("CROSSSLOT"));
        if is_cross_slot {
            require_one_shard(&mut connection).await?;
        }
        settings.keys.set_cross_slot(is_cross_slot);
        let delete = match (known(delex)?, known(delifeq)?) {
            (true, _) => DeleteForm::DelexIfeq,
            (false, true) => DeleteForm::Delifeq,
            (false, false) => DeleteForm::Script,
        };
        let read_form = match rights.last() {
            Some(mget) if known(mget)? => ReadForm::Mget,
            _ => ReadForm::Get,
        };
        // Only Dragonfly reports this; the other servers use one thread.
        let threads = info.get("thread_count").unwrap_or(1);
        let scripts = match (read_form, u16::try_from(threads)) {
            _ if is_cross_slot => ScriptForm::CrossSlot,
            (ReadForm::Get, _) => ScriptForm::Alone,
            // All keys of a hash slot are on one thread.
            (_, Ok(threads @ 2..)) if settings.locator.address.slot().is_none() => ScriptForm::GroupedByThread(threads),
            _ => ScriptForm::Grouped,
        };
        let has_shard_channels_only =
            rights.iter().any(|reply| reply.as_ref().is_err_and(|error| needs_shard_channel(text(error).as_bytes())));
        let is_parallel = info.contains_key(&"dragonfly_version");
        let acquire = acquire_form(set)?;
        let dialect = Dialect { acquire, delete, read_form, scripts, has_shard_channels_only, is_parallel };
        let uptime = Duration::from_secs(info.get("uptime_in_seconds").unwrap_or(0));

        load_missing(sources.into_values(), stored, &mut connection).await.map_err(failure)?;
        Ok(Self { run: run_of(&info)?, dialect, server: server(&info), threads, uptime })
    }
}

/// Loads those of the `sources` that `stored`, the reply to `SCRIPT EXISTS`, shows as missing. Dragonfly waits for all its
/// threads at every load, even of a script that it has.
///
/// If the server refuses these commands, or later loses a script, the link sends the source with the call.
async fn load_missing(
    sources: impl Iterator<Item = &str>,
    stored: &RedisResult<Value>,
    connection: &mut MultiplexedConnection,
) -> RedisResult<()> {
    let Ok(Value::Array(stored)) = stored else { return Ok(()) };

    let mut loads = redis::pipe();
    for (source, _) in sources.zip(stored).filter(|(_, is_stored)| **is_stored == Value::Int(0)) {
        loads.cmd("SCRIPT").arg("LOAD").arg(source);
    }
    if loads.is_empty() {
        return Ok(());
    }
    loads.ignore_errors().query_async::<Vec<RedisResult<Value>>>(connection).await.map(drop)
}

/// Fails if the server's cluster has several shards. Only a cluster of one shard stores every key on one master, and so
/// can be an ordinary primary.
async fn require_one_shard(connection: &mut MultiplexedConnection) -> Result<(), NoVoteReason> {
    let info: RedisResult<InfoDict> = redis::cmd("CLUSTER").arg("INFO").query_async(connection).await;
    // If the user may not ask, the first key on another shard shows it, with a `MOVED` error.
    match info.ok().and_then(|info| info.get::<u64>("cluster_size")) {
        Some(2..) => Err(NoVoteReason::ClusterNode),
        _ => Ok(()),
    }
}

/// Opens an authenticated `redis` crate connection that waits up to `response_timeout` for each reply.
pub(crate) async fn connect_multiplexed(
    endpoint: &Endpoint,
    tcp: Option<&Tcp>,
    connect_timeout: Duration,
    response_timeout: Option<Duration>,
) -> Result<MultiplexedConnection, RedisError> {
    let connect = async |endpoint: Endpoint| {
        let config = AsyncConnectionConfig::new().set_response_timeout(response_timeout);
        let socket = net::connect(&endpoint, tcp, connect_timeout).await?;
        let (connection, driver) = MultiplexedConnection::new_with_config(&identity(&endpoint), socket, config).await?;
        // The driver task ends when the connection does.
        tokio::spawn(driver);
        Ok(connection)
    };
    match (connect(endpoint.clone()).await, endpoint.with_previous_password()) {
        (Err(error), Some(previous)) if reason(&error) == NoVoteReason::AuthenticationFailed => connect(previous).await,
        (connected, _) => connected,
    }
}

/// Returns the credentials and database number with which the proxy connects to `endpoint`.
fn identity(endpoint: &Endpoint) -> RedisConnectionInfo {
    let mut identity = RedisConnectionInfo::default().set_db(i64::from(endpoint.database)).set_skip_set_lib_name();
    if let Some(user) = &endpoint.user {
        identity = identity.set_username(user);
    }
    if let Some(password) = &endpoint.password {
        identity = identity.set_password(&*password.expose());
    }
    identity
}

/// Chooses the form of `SET` for acquiring locks, from the reply to a trial `SET … NX … GET`. A server that is out of
/// memory rejects the trial before parsing its options. It can still extend and release locks, so it gets the form that
/// every server supports: `SET … NX` and a separate `GET`.
fn acquire_form(answer: &RedisResult<Value>) -> Result<AcquireForm, NoVoteReason> {
    match answer {
        Ok(_) => Ok(AcquireForm::SetNxThenGet),
        Err(error) if text(error).contains("expire") => Ok(AcquireForm::SetNxGet),
        Err(error) if text(error).contains("syntax") => Ok(AcquireForm::SetNxThenGet),
        Err(error) => match reason(error) {
            NoVoteReason::OutOfMemory => Ok(AcquireForm::SetNxThenGet),
            reason => Err(handshake::refusal(answer, "SET").unwrap_or(reason)),
        },
    }
}

/// Returns whether the server supports a command, judging by its reply to a trial call. An error unrelated to the
/// command, such as `LOADING`, is returned as `Err`.
fn known(answer: &RedisResult<Value>) -> Result<bool, NoVoteReason> {
    match answer {
        Ok(_) => Ok(true),
        Err(error) => match reason(error) {
            NoVoteReason::Other(_) => Ok(false),
            reason => Err(reason),
        },
    }
}

/// Returns the server's name and version. Redis-compatible servers also report a Redis version, so their own is
/// preferred.
fn server(info: &InfoDict) -> String {
    let value_of = |field: &str| info.get::<String>(field).filter(|value| !value.is_empty());
    let (name, version) = match (value_of("dragonfly_version"), value_of("valkey_version")) {
        (Some(version), _) => ("dragonfly", version.trim_start_matches("df-").to_owned()),
        (None, Some(version)) => ("valkey", version),
        (None, None) => ("redis", value_of("redis_version").unwrap_or_else(|| "?".to_owned())),
    };
    // The text is included in replies, so reduce it to one short line.
    sanitized_text(format!("{name} {version}").as_bytes()).to_string()
}

fn text(error: &RedisError) -> String {
    error.to_string().to_lowercase()
}

/// Converts an error of the `redis` crate to the reason shown in `NOQUORUM` errors.
pub(crate) fn reason(error: &RedisError) -> NoVoteReason {
    if error.is_connection_refusal() {
        NoVoteReason::ConnectionRefused
    } else if error.is_timeout() {
        NoVoteReason::NotConnected
    } else if error.kind() == redis::ErrorKind::AuthenticationFailed {
        NoVoteReason::AuthenticationFailed
    } else if let (Some(code), detail) = (error.code(), error.detail().unwrap_or_default()) {
        classify(format!("{code} {detail}").as_bytes())
    } else if error.is_io_error() || error.is_connection_dropped() {
        NoVoteReason::ConnectionLost
    } else {
        classify(error.to_string().as_bytes())
    }
}

/// Converts the error that `command` returned to a reason, which names the command if the user may not run it.
pub(crate) fn reason_for(command: &str, error: &RedisError) -> NoVoteReason {
    match reason(error) {
        NoVoteReason::Other(error) => {
            error.kind.because(sanitized_text(&net::naming_command(error.text.as_bytes(), &[command])))
        }
        reason => reason,
    }
}

/// The command variants to use with one server. They are detected once, when a link connects; no other code checks
/// which kind of server it is talking to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dialect {
    pub(crate) acquire: AcquireForm,
    pub(crate) delete: DeleteForm,
    pub(crate) read_form: ReadForm,
    pub(crate) scripts: ScriptForm,
    pub(crate) has_shard_channels_only: bool,
    /// Whether the server keeps the order of a connection's commands only across a [barrier](super::barrier), and goes on
    /// running them [after a kill](super::stale).
    pub(crate) is_parallel: bool,
}

/// How to set a lock record if it is absent, and read its holder otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcquireForm {
    /// `SET key token NX PX ttl GET` returns the holder in the same command (Redis 7.0, Valkey, Dragonfly).
    SetNxGet,
    /// `SET key token NX PX ttl`, followed by `GET key`.
    SetNxThenGet,
}

/// How to read the holders of several locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadForm {
    /// The holders of several locks are read with one `MGET key …`.
    Mget,
    /// The holders of several locks are read with one `GET` per lock, because the proxy's user is not allowed to run
    /// `MGET`.
    Get,
}

/// Whether the operations in a batch that use the same Lua script share one call or make one call each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptForm {
    /// Several lock operations that use the same Lua script are combined into one call, which may use `MGET`.
    Grouped,
    /// The server shards its keys across this many threads, and lock operations share a script call only if their keys
    /// are on the same thread.
    GroupedByThread(u16),
    /// Each lock operation gets its own script call, because the proxy's user may not run `MGET`.
    Alone,
    /// Like `Alone`, on a cluster of one shard, which refuses a call whose declared keys are in several slots.
    CrossSlot,
}

/// How to delete a lock record only if it holds the given token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeleteForm {
    /// A lock is released with the native compare-and-delete `DELEX key IFEQ token` (Dragonfly 1.37, Redis 8.4).
    DelexIfeq,
    /// A lock is released with the native compare-and-delete `DELIFEQ key token` (Valkey 9.0).
    Delifeq,
    /// The compare-and-delete script from the Redis documentation of Redlock.
    Script,
}
