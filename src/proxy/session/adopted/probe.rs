//! Identifies the upstream, so that a switch can tell applications apart.

use std::sync::Arc;

use tokio::time::timeout;

use crate::command::adopt::ScriptDigest;
use crate::config::Upstream;
use crate::limits::{LINE_BYTES, UPSTREAM_IDENTITY_TIME};
use crate::net::Conversation;
use crate::protocol::Answer;
use crate::relay::{ConnectOptions, Upstreams};

pub(in crate::session) struct UpstreamProbe {
    upstreams: Option<Arc<Upstreams>>,
    /// A digest of the configured addresses or service.
    name: String,
}

/// What tells one application's upstream from another's.
#[derive(Clone)]
pub(super) struct UpstreamIdentity {
    name: String,
    /// A master shares it with its replicas, and with no other server. Reading it may need a password.
    replication_id: Option<String>,
}

impl UpstreamIdentity {
    pub(super) fn encode(&self) -> String {
        format!("{} {}", self.name, self.replication_id.as_deref().unwrap_or_default())
    }

    pub(super) fn parse(content: &[u8]) -> Option<Self> {
        let (name, id) = str::from_utf8(content).ok()?.split_once(' ')?;
        Some(Self { name: name.to_owned(), replication_id: (!id.is_empty()).then(|| id.to_owned()) })
    }

    pub(super) fn is_same(&self, other: &Self) -> Option<bool> {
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
        Self { upstreams, name: ScriptDigest::of(parts.join(" ").as_bytes()).to_string() }
    }

    pub(super) async fn identity(&self) -> UpstreamIdentity {
        let info = self.ask(&[b"INFO", b"replication"]).await;
        UpstreamIdentity {
            name: self.name.clone(),
            replication_id: info.and_then(|it| field_of(&it, "master_replid:")),
        }
    }

    async fn ask(&self, words: &[&[u8]]) -> Option<Answer> {
        let upstreams = Arc::clone(self.upstreams.as_ref().filter(|upstreams| !upstreams.is_hung())?);
        let answer = async {
            let opened = upstreams.share(ConnectOptions::default()).await.ok()?;
            Conversation::new(opened.line, LINE_BYTES, 1).ask(words).await.ok()
        };
        timeout(UPSTREAM_IDENTITY_TIME, answer).await.ok()?
    }
}

fn field_of(info: &Answer, label: &str) -> Option<String> {
    let Answer::Bulk(info) = info else { return None };
    String::from_utf8_lossy(info).lines().find_map(|line| line.strip_prefix(label)).map(str::to_owned)
}
