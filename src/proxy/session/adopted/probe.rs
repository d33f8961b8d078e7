//! What the proxy reads on the upstream about a switch. It uses connections of its own, since a client's may be in a
//! transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::timeout;

use crate::command::adopt::{ScriptDigest, scripts_key, switch_key};
use crate::config::Upstream;
use crate::limits::{LINE_BYTES, SWITCH_READ_TIME};
use crate::net::Conversation;
use crate::protocol::Answer;
use crate::relay::{ConnectOptions, Upstreams};

pub(in crate::session) struct UpstreamProbe {
    upstreams: Option<Arc<Upstreams>>,
    /// A digest of the configured addresses or service.
    name: String,
    /// Whether the upstream has refused a switch key beside another, with `CROSSSLOT`.
    pub(in crate::session) has_slots: AtomicBool,
    /// Whether a switch has been read, which shows that.
    pub(in crate::session) has_been_read: AtomicBool,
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
    pub(in crate::session) fn new(upstream: Option<&Upstream>, upstreams: Option<Arc<Upstreams>>) -> Self {
        let endpoints = upstream.into_iter().flat_map(Upstream::endpoints);
        let mut parts: Vec<String> = endpoints.map(|server| server.address.to_string()).collect();
        parts.sort();
        if let Some(Upstream::Service(service)) = upstream {
            parts.push(service.name.clone());
        }
        Self {
            upstreams,
            name: ScriptDigest::of(parts.join(" ").as_bytes()).to_string(),
            has_slots: AtomicBool::new(false),
            has_been_read: AtomicBool::new(false),
        }
    }

    pub(in crate::session) fn has_slots(&self) -> bool {
        self.has_slots.load(Ordering::Relaxed)
    }

    /// Reads a switch as a client with these `options`. Returns `None` if the upstream does not show it.
    pub(super) async fn is_set(&self, pattern: &[u8], options: &ConnectOptions) -> Option<bool> {
        let switch = switch_key(pattern);
        if !self.has_slots() {
            // The second key shows whether there are slots.
            match self.ask(&[b"EXISTS", &switch, &scripts_key(pattern)], options).await {
                Some(Answer::Integer(count)) => {
                    self.has_been_read.store(true, Ordering::Relaxed);
                    if count == 0 {
                        return Some(false);
                    }
                }
                Some(Answer::Error(error)) if error.starts_with(b"CROSSSLOT") => {
                    self.has_slots.store(true, Ordering::Relaxed);
                    self.has_been_read.store(true, Ordering::Relaxed);
                }
                _ => {}
            }
        }
        self.exists(&switch, options).await
    }

    pub(super) async fn exists(&self, key: &[u8], options: &ConnectOptions) -> Option<bool> {
        let mut answer = self.ask(&[b"EXISTS", key], options).await;

        // A pipelined or queued SELECT may have been refused. Every database gets the keys.
        if answer.is_none() && options.database.is_some() {
            answer = self.ask(&[b"EXISTS", key], &ConnectOptions { database: None, ..options.clone() }).await;
        }
        if let Answer::Integer(count) = answer? { Some(count > 0) } else { None }
    }

    pub(super) async fn lacks_expiry(&self, key: &[u8], options: &ConnectOptions) -> bool {
        matches!(self.ask(&[b"PTTL", key], options).await, Some(Answer::Integer(-1)))
    }

    pub(super) async fn identity(&self) -> UpstreamIdentity {
        let info = self.ask(&[b"INFO", b"replication"], &ConnectOptions::default()).await;
        UpstreamIdentity {
            name: self.name.clone(),
            replication_id: info.and_then(|it| field_of(&it, "master_replid:")),
            database: self.upstreams.as_ref().map_or(0, |upstreams| upstreams.default_database()),
        }
    }

    async fn ask(&self, words: &[&[u8]], options: &ConnectOptions) -> Option<Answer> {
        let upstreams = Arc::clone(self.upstreams.as_ref().filter(|upstreams| !upstreams.is_hung())?);
        let answer = async {
            let opened = upstreams.share(options.clone()).await.ok()?;
            Conversation::new(opened.line, LINE_BYTES, 1).ask(words).await.ok()
        };
        timeout(SWITCH_READ_TIME, answer).await.ok()?
    }
}

fn field_of(info: &Answer, label: &str) -> Option<String> {
    let Answer::Bulk(info) = info else { return None };
    String::from_utf8_lossy(info).lines().find_map(|line| line.strip_prefix(label)).map(str::to_owned)
}
