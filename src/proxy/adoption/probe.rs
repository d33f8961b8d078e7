//! What the proxy reads on the upstream over connections other than a client's own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;
use redlock_adopt::{Adopt, Guard};
use redlock_core::lock::Resource;
use redlock_locks::adopted::AdoptedLocks;
use redlock_net::Conversation;
use redlock_resp::Answer;
use tokio::time::{sleep, timeout};

use super::guard::is_unavailable;
use crate::limits::{
    LISTED_LOCKS_BYTES, PEER_INTERVAL, PROBE_PAUSE_MAX, RECONNECT_MAX, UPSTREAM_HANG_TIME, UPSTREAM_LOCKS_LISTED,
};
use crate::relay::{ConnectOptions, Line, Upstreams};

pub(super) struct UpstreamProbe {
    upstreams: Option<Arc<Upstreams>>,
    is_a_primary: AtomicBool,
}

/// The locks of one pattern that live on the upstream.
#[derive(Default)]
pub(super) struct LocksFound {
    pub(super) count: u64,
    /// The first few, each with its database.
    pub(super) names: Vec<(u32, Bytes)>,
}

impl UpstreamProbe {
    pub(super) fn new(upstreams: Option<Arc<Upstreams>>) -> Self {
        Self { upstreams, is_a_primary: AtomicBool::new(false) }
    }

    /// Whether `key` is a shadow to a client with these `options`, or `None` if the upstream cannot tell now. It is none to a user that
    /// may not run the guard, and so holds no adopted lock.
    pub(super) async fn is_shadow(&self, key: &[u8], options: &ConnectOptions) -> Option<bool> {
        match self.run_guard(key, options).await? {
            Answer::Error(error) if is_unavailable(&String::from_utf8_lossy(&error)) => None,
            answer => Some(matches!(answer, Answer::Status(status) if status == "SHADOW")),
        }
    }

    /// Whether a lock lives under `key` in any database. Asks with the proxy's own login, and failing that with a `client`'s.
    pub(super) async fn has_lock(&self, key: &[u8], client: &ConnectOptions) -> Option<bool> {
        let either = async {
            match self.has_lock_as(key, &ConnectOptions::default()).await {
                None => self.has_lock_as(key, client).await,
                known => known,
            }
        };
        timeout(UPSTREAM_HANG_TIME, either).await.ok()?
    }

    async fn has_lock_as(&self, key: &[u8], options: &ConnectOptions) -> Option<bool> {
        let databases = self.databases(options).await?.into_iter();
        let options: Vec<_> = databases.map(|it| ConnectOptions { database: Some(it), ..options.clone() }).collect();

        let mut has_lock = false;
        for answer in join_all(options.iter().map(|options| self.run_guard(key, options))).await {
            match answer? {
                Answer::Error(_) => return None,
                answer => has_lock |= matches!(answer, Answer::Integer(_)),
            }
        }
        Some(has_lock)
    }

    /// Scans all databases for the locks of `pattern`. Returns `None` unless the scan is complete.
    pub(super) async fn locks_of(&self, pattern: &[u8], adopt: &Adopt, options: &ConnectOptions) -> Option<LocksFound> {
        let mut found = LocksFound::default();
        for database in timeout(UPSTREAM_HANG_TIME, self.databases(options)).await.ok()?? {
            let options = ConnectOptions { database: Some(database), ..options.clone() };
            let mut cursor = Some(Bytes::from("0"));
            while let Some(start) = cursor {
                let page = timeout(UPSTREAM_HANG_TIME, self.scan(&start, pattern, adopt, &options));
                let (next, locks) = page.await.ok()??;
                cursor = (next != "0").then_some(next);

                found.count += locks.len() as u64;
                found.names.extend(locks.into_iter().map(|name| (database, name)));
                found.names.truncate(UPSTREAM_LOCKS_LISTED);
            }
        }
        Some(found)
    }

    /// Returns the next cursor, and the locks in one page of keys.
    async fn scan(
        &self,
        cursor: &[u8],
        pattern: &[u8],
        adopt: &Adopt,
        options: &ConnectOptions,
    ) -> Option<(Bytes, Vec<Bytes>)> {
        let page = self.ask(&[&b"SCAN"[..], cursor, b"MATCH", pattern, b"COUNT", b"1000"], options).await?;
        let Answer::Array(page) = page else { return None };
        let [Answer::Bulk(next), Answer::Array(keys)] = &page[..] else { return None };

        let mut locks = Vec::new();
        for key in keys {
            let Answer::Bulk(key) = key else { return None };
            match self.run_guard(key, options).await? {
                Answer::Integer(_) if adopt.matches(key) => locks.push(key.clone()),
                Answer::Error(_) => return None,
                _ => {}
            }
        }
        Some((next.clone(), locks))
    }

    pub(super) fn is_a_primary(&self) -> bool {
        self.is_a_primary.load(Ordering::Relaxed)
    }

    /// Finds out whether the upstream is a primary under another address, so that a shadow would take the place of a record.
    pub(super) async fn compare_with_primaries(self: Arc<Self>, locks: Arc<AdoptedLocks>) {
        let mut pause = RECONNECT_MAX;
        loop {
            match timeout(UPSTREAM_HANG_TIME, self.shares_keys_with(&locks)).await {
                Ok(Some(false)) => return,
                Ok(Some(true)) => break,
                _ => sleep(pause).await,
            }
            pause = PROBE_PAUSE_MAX.min(2 * pause);
        }
        self.is_a_primary.store(true, Ordering::Relaxed);
        tracing::error!("the upstream is one of the primaries, so the commands on adopted locks are refused");
    }

    /// A marker proves nothing, since a server keeps it when it leaves the set. A flag that has just been written does.
    async fn shares_keys_with(&self, locks: &AdoptedLocks) -> Option<bool> {
        if !self.has_key(Resource::reserved(b"marker").as_bytes()).await? {
            return Some(false);
        }

        let flag = format!("echo:{:x}", locks.coordinator().entropy().jitter());
        locks.extend_flag(flag.as_bytes(), PEER_INTERVAL, 0).await.ok()?;
        // That primary may be slower than the quorum.
        sleep(locks.coordinator().answer_time()).await;
        self.has_key(&AdoptedLocks::key_of_flag(flag.as_bytes())).await
    }

    /// Whether the upstream shows `key` in any database. Returns `None` if it does not answer.
    async fn has_key(&self, key: &[u8]) -> Option<bool> {
        let opened = self.reachable()?.open(ConnectOptions::default()).await.ok()?;
        let mut server: Conversation<Line> = Conversation::new(opened.line, LISTED_LOCKS_BYTES, 1);

        // The configured database comes first, since the user may be denied `SELECT`.
        let mut database = 0;
        while server.ask(&[b"EXISTS", key]).await.ok()? != Answer::Integer(1) {
            if let Answer::Error(_) = server.ask(&[b"SELECT", database.to_string().as_bytes()]).await.ok()? {
                return Some(false);
            }
            database += 1;
        }
        Some(true)
    }

    /// Returns the databases that have keys.
    async fn databases(&self, options: &ConnectOptions) -> Option<Vec<u32>> {
        let Answer::Bulk(keyspace) = self.ask(&["INFO", "keyspace"], options).await? else { return None };
        let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
        Some(String::from_utf8_lossy(&keyspace).lines().filter_map(number).collect())
    }

    /// Runs the guard so that it only reads.
    async fn run_guard(&self, key: &[u8], options: &ConnectOptions) -> Option<Answer> {
        match self.ask(&Guard::default().by_digest(key), options).await? {
            Answer::Error(error) if error.starts_with(b"NOSCRIPT") => {
                self.ask(&Guard::default().with_text(key), options).await
            }
            answer => Some(answer),
        }
    }

    /// Sends one request over a shared connection.
    pub(super) async fn ask(&self, words: &[impl AsRef<[u8]>], options: &ConnectOptions) -> Option<Answer> {
        let opened = self.reachable()?.share(options.clone()).await.ok()?;
        let words: Vec<_> = words.iter().map(AsRef::as_ref).collect();
        Conversation::new(opened.line, LISTED_LOCKS_BYTES, 2).ask(&words).await.ok()
    }

    fn reachable(&self) -> Option<Arc<Upstreams>> {
        self.upstreams.clone().filter(|upstreams| !upstreams.is_hung())
    }
}
