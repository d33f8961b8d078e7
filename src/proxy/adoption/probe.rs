//! What the proxy reads on the upstream about itself and about a pattern, over connections of its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use redlock_adopt::{Adopt, Guard, ScriptDigest};
use redlock_net::Conversation;
use redlock_resp::Answer;
use tokio::time::timeout;

use crate::config::Upstream;
use crate::limits::{LISTED_LOCKS_BYTES, SWITCH_READ_TIME};
use crate::relay::{ConnectOptions, Line, Upstreams};

pub(super) struct UpstreamProbe {
    upstreams: Option<Arc<Upstreams>>,
    /// A digest of the configured addresses or service.
    name: String,
    /// A shorter one that includes the configured database.
    tag: String,
}

/// What tells one application's upstream from another's.
#[derive(Clone)]
pub(super) struct UpstreamIdentity {
    name: String,
    /// A master shares it with its replicas, and with no other server. Reading it may need a password.
    replication_id: Option<String>,
    /// That of a client which selects none.
    database: u32,
}

impl UpstreamIdentity {
    pub(super) fn encode(&self) -> String {
        format!("{} {} {}", self.name, self.database, self.replication_id.as_deref().unwrap_or_default())
    }

    pub(super) fn parse(content: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(content).ok()?.splitn(3, ' ');
        Some(Self {
            name: fields.next()?.to_owned(),
            database: fields.next()?.parse().ok()?,
            replication_id: fields.next().filter(|id| !id.is_empty()).map(str::to_owned),
        })
    }

    pub(super) fn is_same(&self, other: &Self) -> Option<bool> {
        if self.database != other.database {
            return Some(false);
        }
        Some(self.replication_id.as_ref()? == other.replication_id.as_ref()?)
    }

    pub(super) fn appears_same(&self, other: &Self) -> bool {
        self.is_same(other).unwrap_or(self.name == other.name)
    }
}

impl UpstreamProbe {
    pub(super) fn new(upstream: Option<&Upstream>, upstreams: Option<Arc<Upstreams>>) -> Self {
        let endpoints = upstream.into_iter().flat_map(Upstream::endpoints);
        let mut parts: Vec<String> = endpoints.map(|server| server.address.to_string()).collect();
        parts.sort();
        if let Some(Upstream::Service(service)) = upstream {
            parts.push(service.name.clone());
        }
        let name = ScriptDigest::of(parts.join(" ").as_bytes()).to_string();

        let database = match upstream {
            Some(Upstream::Service(service)) => service.database,
            _ => upstream.into_iter().flat_map(Upstream::endpoints).next().map_or(0, |server| server.database),
        };
        let tag = format!("{:.16}", ScriptDigest::of(format!("{name} {database}").as_bytes()).to_string());
        Self { upstreams, name, tag }
    }

    /// Returns 16 hex digits that are the same for proxies with the same `upstream`.
    pub(super) fn tag(&self) -> &str {
        &self.tag
    }

    /// Scans all databases, and returns how long the locks of `pattern` may last, if there are any. The outer `None` means
    /// that the scan was not completed.
    pub(super) async fn longest_lock(&self, pattern: &[u8], adopt: &Adopt) -> Option<Option<Duration>> {
        let mut server = self.connect().await?;
        let mut longest = None;
        for database in 0_u32.. {
            if !select(&mut server, database).await? {
                break;
            }
            longest = longest.max(scan(&mut server, pattern, adopt).await?);
        }
        Some(longest)
    }

    /// Whether the upstream shows `key` in any database. Returns `None` if it does not answer.
    pub(super) async fn has_key(&self, key: &[u8]) -> Option<bool> {
        let mut server = self.connect().await?;
        let mut database = 0;
        // The configured database comes first, since the user may be denied `SELECT`.
        while ask(&mut server, &[b"EXISTS", key]).await? != Answer::Integer(1) {
            if select(&mut server, database).await != Some(true) {
                return Some(false);
            }
            database += 1;
        }
        Some(true)
    }

    /// Whether a lock lives under `key` in any database. Returns `None` if the upstream does not tell.
    pub(super) async fn has_lock(&self, key: &[u8]) -> Option<bool> {
        let Answer::Bulk(keyspace) = self.ask_shared(None, &[b"INFO", b"keyspace"]).await? else { return None };
        let keyspace = String::from_utf8_lossy(&keyspace);
        let databases = keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok());

        let guard = Guard::default().with_text(key);
        let guard: Vec<_> = guard.iter().map(Bytes::as_ref).collect();
        let mut has_lock = false;
        for answer in join_all(databases.map(|database| self.ask_shared(Some(database), &guard))).await {
            match answer? {
                Answer::Error(_) => return None,
                answer => has_lock |= matches!(answer, Answer::Integer(_)),
            }
        }
        Some(has_lock)
    }

    /// Sends one request over a shared connection.
    async fn ask_shared(&self, database: Option<u32>, words: &[&[u8]]) -> Option<Answer> {
        let upstreams = Arc::clone(self.upstreams.as_ref().filter(|upstreams| !upstreams.is_hung())?);
        let opened =
            timeout(SWITCH_READ_TIME, upstreams.share(ConnectOptions { database, ..ConnectOptions::default() }));
        ask(&mut Conversation::new(opened.await.ok()?.ok()?.line, LISTED_LOCKS_BYTES, 1), words).await
    }

    pub(super) async fn identity(&self) -> UpstreamIdentity {
        let info = async { self.connect().await?.ask(&[b"INFO", b"replication"]).await.ok() };
        let info = timeout(SWITCH_READ_TIME, info).await.ok().flatten();
        UpstreamIdentity {
            name: self.name.clone(),
            replication_id: info.and_then(|it| field_of(&it, "master_replid:")),
            database: self.upstreams.as_ref().map_or(0, |upstreams| upstreams.default_database()),
        }
    }

    async fn connect(&self) -> Option<Conversation<Line>> {
        let upstreams = Arc::clone(self.upstreams.as_ref().filter(|upstreams| !upstreams.is_hung())?);
        let opened = upstreams.open(ConnectOptions::default()).await.ok()?;
        Some(Conversation::new(opened.line, LISTED_LOCKS_BYTES, 2))
    }
}

/// Returns whether the database exists, or `None` if the server does not tell. One without `SELECT` has one database.
async fn select(server: &mut Conversation<Line>, database: u32) -> Option<bool> {
    match ask(server, &[b"SELECT", database.to_string().as_bytes()]).await? {
        Answer::Error(error) if error.starts_with(b"ERR") => Some(database == 0),
        Answer::Error(_) => None,
        _ => Some(true),
    }
}

/// Like [`UpstreamProbe::longest_lock`], for the selected database.
async fn scan(server: &mut Conversation<Line>, pattern: &[u8], adopt: &Adopt) -> Option<Option<Duration>> {
    let mut longest = None;
    let mut cursor = Bytes::from("0");
    loop {
        let page = ask(server, &[b"SCAN", &cursor, b"MATCH", pattern, b"COUNT", b"1000"]).await?;
        let Answer::Array(page) = page else { return None };
        let [Answer::Bulk(next), Answer::Array(keys)] = &page[..] else { return None };

        for key in keys {
            let Answer::Bulk(key) = key else { return None };
            let request = Guard::default().with_text(key);
            match ask(server, &request.iter().map(Bytes::as_ref).collect::<Vec<_>>()).await? {
                Answer::Integer(left_ms) if adopt.matches(key) => longest = longest.max(Some(lifetime(left_ms))),
                Answer::Error(_) => return None,
                _ => {}
            }
        }

        if next == "0" {
            return Some(longest);
        }
        cursor = next.clone();
    }
}

async fn ask(server: &mut Conversation<Line>, words: &[&[u8]]) -> Option<Answer> {
    timeout(SWITCH_READ_TIME, server.ask(words)).await.ok()?.ok()
}

/// Converts a reply of `PTTL` for an existing key.
pub(super) fn lifetime(left_ms: i64) -> Duration {
    u64::try_from(left_ms).map_or(Duration::MAX, Duration::from_millis)
}

fn field_of(info: &Answer, label: &str) -> Option<String> {
    let Answer::Bulk(info) = info else { return None };
    String::from_utf8_lossy(info).lines().find_map(|line| line.strip_prefix(label)).map(str::to_owned)
}
