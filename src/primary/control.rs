//! The control plane of a primary, over the `redis` crate: what the server can do, and its scripts.
//!
//! A connection of its own, opened and closed with each admission of a link: nothing here is in the way of a lock, and
//! every timeout is set where the connection is made.

use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, FromRedisValue, InfoDict, RedisConnectionInfo, RedisError, RedisResult, Value};

use super::admission::run_of;
use super::link::Settings;
use super::operation::scripts;
use super::reason::{classify, own_words};
use super::{NoVoteReason, admission};
use crate::config::{Endpoint, Tcp};
use crate::net;

/// The name under which commands are tried out, behind the configured prefix. No lock may have it.
const TRIAL_KEY: &[u8] = b"redlock-proxy:trial";

/// What a server is and can do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Survey {
    /// The process that answered.
    pub(super) run: String,
    pub(super) dialect: Dialect,
    /// Its name and version: `redis 7.0.15`.
    pub(super) server: String,
    /// The eviction policy, when keys may be evicted.
    pub(super) eviction: Option<String>,
    /// On how many threads it runs commands.
    pub(super) threads: usize,
}

impl Survey {
    /// Asks the server, and loads the scripts into it: one round trip, whatever it answers to each.
    pub(super) async fn take(settings: &Settings) -> Result<Self, NoVoteReason> {
        let limit = settings.connect_timeout;
        let connected = connect_multiplexed(&settings.endpoint, Some(&settings.tcp), limit, Some(limit));
        let mut connection = connected.await.map_err(|error| reason(&error))?;
        let trial = [&settings.key_prefix[..], TRIAL_KEY].concat();
        let mut questions = redis::pipe();
        questions.cmd("INFO");
        // Which form of SET the server takes shows in its refusal of a ttl of 0, which comes after the options were
        // understood: nothing is written.
        questions.cmd("SET").arg(&trial).arg("0").arg("NX").arg("PX").arg(0).arg("GET");
        questions.cmd("DELEX").arg(&trial).arg("IFEQ").arg("0");
        questions.cmd("DELIFEQ").arg(&trial).arg("0");
        admission::ask(&mut questions, &trial, &settings.key_prefix);
        for script in scripts() {
            // A server that forgets or refuses it gets the source with the call.
            questions.cmd("SCRIPT").arg("LOAD").arg(script.source());
        }
        let answers: Vec<RedisResult<Value>> =
            questions.ignore_errors().query_async(&mut connection).await.map_err(|error| reason(&error))?;
        let [info, set, delex, delifeq, others @ ..] = answers.as_slice() else {
            return Err(NoVoteReason::Other("fewer answers than questions".into()));
        };
        let info = info.as_ref().map_err(reason).and_then(|info| {
            InfoDict::from_redis_value_ref(info)
                .map_err(|error| NoVoteReason::Other(own_words(error.to_string().as_bytes())))
        })?;
        let rights = others.get(..admission::QUESTIONS).unwrap_or_default();
        for (consequence, reason) in admission::check(rights)? {
            tracing::warn!(primary = %settings.endpoint.address, %reason, "{consequence}");
        }
        let delete = match (known(delex)?, known(delifeq)?) {
            (true, _) => DeleteForm::DelexIfeq,
            (false, true) => DeleteForm::Delifeq,
            (false, false) => DeleteForm::Script,
        };
        let look = match rights.last() {
            Some(mget) if known(mget)? => LookForm::Mget,
            _ => LookForm::Get,
        };
        let may_group = look == LookForm::Mget && !info.contains_key(&"dragonfly_version");
        let scripts = if may_group { ScriptForm::Grouped } else { ScriptForm::Alone };
        let dialect = Dialect { acquire: acquire_form(set)?, delete, look, scripts };
        // Only Dragonfly says so: elsewhere there is one.
        let threads = info.get("thread_count").unwrap_or(1);
        Ok(Self { run: run_of(&info)?, dialect, server: server(&info), eviction: eviction(&info), threads })
    }
}

/// Connects and logs in for the `redis` crate, which then waits for each answer as long as `response_timeout`.
pub(crate) async fn connect_multiplexed(
    endpoint: &Endpoint,
    tcp: Option<&Tcp>,
    connect_timeout: Duration,
    response_timeout: Option<Duration>,
) -> Result<MultiplexedConnection, RedisError> {
    let config = AsyncConnectionConfig::new().set_response_timeout(response_timeout);
    let socket = net::connect(endpoint, tcp, connect_timeout).await?;
    let (connection, driver) = MultiplexedConnection::new_with_config(&identity(endpoint), socket, config).await?;
    // Ends with the connection.
    tokio::spawn(driver);
    Ok(connection)
}

/// Who the proxy is on this server, and in which database.
pub(super) fn identity(endpoint: &Endpoint) -> RedisConnectionInfo {
    let mut identity = RedisConnectionInfo::default().set_db(i64::from(endpoint.database)).set_skip_set_lib_name();
    if let Some(user) = &endpoint.user {
        identity = identity.set_username(user);
    }
    if let Some(password) = &endpoint.password {
        identity = identity.set_password(&*password.expose());
    }
    identity
}

/// The form of SET that the server takes, by its answer to the trial. A server that is out of memory refuses before it
/// looks at the options. It still extends and releases, so it gets the form that every server takes.
fn acquire_form(answer: &RedisResult<Value>) -> Result<AcquireForm, NoVoteReason> {
    match answer {
        Ok(_) => Ok(AcquireForm::SetNxThenGet),
        Err(error) if text(error).contains("expire") => Ok(AcquireForm::SetNxGet),
        Err(error) if text(error).contains("syntax") => Ok(AcquireForm::SetNxThenGet),
        Err(error) => match reason(error) {
            NoVoteReason::OutOfMemory => Ok(AcquireForm::SetNxThenGet),
            reason => Err(admission::refusal(answer, "SET").unwrap_or(reason)),
        },
    }
}

/// Whether the server took the command; an error that has nothing to do with the command is not an answer to that.
fn known(answer: &RedisResult<Value>) -> Result<bool, NoVoteReason> {
    match answer {
        Ok(_) => Ok(true),
        Err(error) => match reason(error) {
            NoVoteReason::Other(_) => Ok(false),
            reason => Err(reason),
        },
    }
}

/// Name and version, as the server says: servers compatible with Redis report a Redis version beside their own.
fn server(info: &InfoDict) -> String {
    let said = |field: &str| info.get::<String>(field).filter(|value| !value.is_empty());
    let (name, version) = match (said("dragonfly_version"), said("valkey_version")) {
        (Some(version), _) => ("dragonfly", version.trim_start_matches("df-").to_owned()),
        (None, Some(version)) => ("valkey", version),
        (None, None) => ("redis", said("redis_version").unwrap_or_else(|| "?".to_owned())),
    };
    // It ends up in a reply: one short line.
    own_words(format!("{name} {version}").as_bytes()).to_string()
}

/// The policy by which the server may drop keys that have not expired; `None` when it may not.
fn eviction(info: &InfoDict) -> Option<String> {
    let limited = info.get::<u64>("maxmemory").is_some_and(|limit| limit > 0);
    let policy = info.get::<String>("maxmemory_policy").filter(|policy| policy != "noeviction");
    let cache = info.get::<String>("cache_mode").filter(|mode| mode == "cache");
    cache.or(policy).filter(|_| limited)
}

fn text(error: &RedisError) -> String {
    error.to_string().to_lowercase()
}

/// What the `redis` crate says is wrong, in the words of NOQUORUM errors.
pub(super) fn reason(error: &RedisError) -> NoVoteReason {
    if error.is_connection_refusal() {
        NoVoteReason::ConnectionRefused
    } else if error.is_timeout() {
        NoVoteReason::NotConnected
    } else if let (Some(code), detail) = (error.code(), error.detail().unwrap_or_default()) {
        classify(format!("{code} {detail}").as_bytes())
    } else if error.is_io_error() || error.is_connection_dropped() {
        NoVoteReason::ConnectionLost
    } else {
        classify(error.to_string().as_bytes())
    }
}

// How one server takes, deletes, extends and takes over: found out once, when a link is opened, and a plain value from
// there on. Nothing else asks what server it is talking to.

/// The forms in which this server gets its commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) acquire: AcquireForm,
    pub(super) delete: DeleteForm,
    pub(super) look: LookForm,
    pub(super) scripts: ScriptForm,
}

/// How a record is set if there is none, and its holder asked for otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AcquireForm {
    /// `SET key token NX PX ttl GET` returns the holder in the same command (Redis 7.0, Valkey, Dragonfly).
    SetNxGet,
    /// `SET key token NX PX ttl` with `GET key` behind it.
    SetNxThenGet,
}

/// How it is asked who holds several locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LookForm {
    /// `MGET key …`
    Mget,
    /// `GET key` for each: the proxy's user may do no more.
    Get,
}

/// How the operations of a batch call a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScriptForm {
    /// Many in one call, which may use `MGET`.
    Grouped,
    /// Each for itself. Dragonfly keeps keys on several threads, which a script for many keys would have to hold all at once.
    Alone,
}

/// How a record is deleted if it bears the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeleteForm {
    /// `DELEX key IFEQ token` (Dragonfly 1.37, Redis 8.4)
    DelexIfeq,
    /// `DELIFEQ key token` (Valkey 9.0)
    Delifeq,
    /// The script of Redis' own description of the algorithm.
    Script,
}
