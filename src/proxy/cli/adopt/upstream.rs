//! What `redlock-proxy adopt` reads and writes on the upstream, with ordinary commands that the proxy relays.

use std::collections::{BTreeSet, HashMap};
use std::io;

use bytes::Bytes;
use tokio::time::sleep;

use super::TIMEOUT;
use crate::cli::failover::Proxies;
use crate::cli::proxy::{Proxy, not_a_proxy};
use crate::command::adopt::Adopt;
use crate::limits::{EXPIRY_POLL_INTERVAL, LISTED_LOCKS_DEFAULT};
use crate::protocol::Answer;

/// An upstream that accepts more databases probably ignores `SELECT`.
const DATABASES: u32 = 65_536;

/// How often in a row a key must lack an expiry, since one may follow its `SETNX`.
const EXPIRY_READS: usize = 20;

pub(super) async fn in_each_database(proxies: &Proxies, command: &[&[u8]]) -> io::Result<Vec<Answer>> {
    let mut proxy = Proxy::connect(proxies.current()).await?;
    let mut answers = Vec::new();
    for database in 0.. {
        if !select(&mut proxy, database).await? {
            break;
        }
        answers.push(proxy.ask(command, TIMEOUT).await?);
    }
    Ok(answers)
}

/// Scans the upstream for the first locks of `pattern`, each with its database.
pub(super) async fn locks_of(proxies: &Proxies, pattern: &str) -> io::Result<BTreeSet<(u32, Bytes)>> {
    let adopt = Adopt::new(vec![pattern.to_owned()], HashMap::new()).unwrap_or_default();
    let mut proxy = Proxy::connect(proxies.current()).await?;
    let mut left = BTreeSet::new();
    for database in 0.. {
        if !select(&mut proxy, database).await? {
            break;
        }
        let mut cursor = Some(Bytes::from("0"));
        while let Some(at) = cursor.filter(|_| left.len() < LISTED_LOCKS_DEFAULT) {
            let page = proxy.ask(&[b"SCAN", &at, b"MATCH", pattern.as_bytes(), b"COUNT", b"1000"], TIMEOUT).await?;
            let Answer::Array(page) = page else { return Err(not_a_proxy()) };
            let [Answer::Bulk(next), Answer::Array(keys)] = &page[..] else { return Err(not_a_proxy()) };
            for key in keys {
                let Answer::Bulk(key) = key else { return Err(not_a_proxy()) };
                left.extend(adopt.matches(key).then(|| (database, key.clone())));
            }
            cursor = Some(next.clone()).filter(|next| next != "0");
        }
    }
    Ok(left)
}

/// Returns a key of `pattern` that stays without an expiry.
pub(super) async fn key_without_expiry(proxies: &Proxies, pattern: &str) -> io::Result<Option<Bytes>> {
    let mut proxy = Proxy::connect(proxies.current()).await?;
    'keys: for (database, key) in locks_of(proxies, pattern).await? {
        select(&mut proxy, database).await?;
        for _ in 0..EXPIRY_READS {
            if !matches!(proxy.ask(&[b"PTTL", &key], TIMEOUT).await?, Answer::Integer(-1)) {
                continue 'keys;
            }
            sleep(EXPIRY_POLL_INTERVAL).await;
        }
        return Ok(Some(key));
    }
    Ok(None)
}

/// Returns whether the upstream has this database. A server without `SELECT` has one.
async fn select(proxy: &mut Proxy, database: u32) -> io::Result<bool> {
    match proxy.ask(&[b"SELECT", database.to_string().as_bytes()], TIMEOUT).await {
        Ok(_) => Ok(database < DATABASES),
        Err(error) if error.to_string().starts_with("ERR ") => Ok(database == 0),
        Err(error) => Err(error),
    }
}
