//! The *listing* of the adopted patterns that are in use: a sorted set on each primary, scored by when each entry ends.
//!
//! The proxies that use a pattern keep repeating its entry, so no refill copies the listing, and every primary's answer counts.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{Primaries, Primary};
use crate::limits::ROUND_MAX_DURATION;
use crate::primary::LockNode;
use crate::primary::operation::Query;
use crate::protocol::{Answer, encode_request};

/// Under this prefix, refills do not take it for a lock.
const KEY: &[u8] = b"redlock-proxy:repair:patterns";

impl Primaries {
    /// Adds `entries`, each for its time from `now_ms` on, which is at most `life`. Returns all current entries, or `None` without a quorum.
    pub async fn list_patterns(
        &self,
        entries: &[(Bytes, Duration)],
        now_ms: u64,
        life: Duration,
    ) -> Option<BTreeSet<Bytes>> {
        let needed = self.quorum()?.needed();
        let exchanges: FuturesUnordered<_> =
            self.all.iter().map(|primary| exchange(primary, entries, now_ms, life)).collect();
        let listings: Vec<_> = exchanges.filter_map(ready).take(needed).collect().await;
        let own = entries.iter().map(|(entry, _)| entry.clone());
        (listings.len() == needed).then(|| listings.into_iter().flatten().chain(own).collect())
    }
}

/// Sends the commands at once, so that a primary gets them even if its reply is not awaited.
fn exchange(
    primary: &Primary,
    entries: &[(Bytes, Duration)],
    now_ms: u64,
    life: Duration,
) -> impl Future<Output = Option<Vec<Bytes>>> + use<> {
    let key = primary.settings.keys.full(KEY);
    let earlier = format!("({now_ms}");
    let life = life.as_millis().to_string();
    let ends: Vec<_> = entries.iter().map(|(_, time)| (u128::from(now_ms) + time.as_millis()).to_string()).collect();

    let mut commands: Vec<Vec<&[u8]>> = vec![vec![b"ZREMRANGEBYSCORE", &key, b"-inf", earlier.as_bytes()]];
    if !entries.is_empty() {
        let scored = ends.iter().zip(entries).flat_map(|(end, (entry, _))| [end.as_bytes(), entry]);
        commands.push([&b"ZADD"[..], &key].into_iter().chain(scored).collect());
        commands.push(vec![b"PEXPIRE", &key, life.as_bytes()]);
    }
    commands.push(vec![b"ZRANGE", &key, b"0", b"-1"]);

    let mut encoded = BytesMut::new();
    for command in &commands {
        encode_request(command, &mut encoded);
    }
    let (query, outcome) = Query::new(&encoded, commands.len());
    primary.submit(query.into(), ROUND_MAX_DURATION);

    async {
        let (mut answers, _) = outcome.await.ok()?.ok()?;
        let Answer::Array(listed) = answers.pop()? else { return None };
        let is_stored = !answers.iter().skip(1).any(|answer| matches!(answer, Answer::Error(_)));
        let text = |entry| if let Answer::Bulk(text) = entry { Some(text) } else { None };
        is_stored.then(|| listed.into_iter().filter_map(text).collect())
    }
}
