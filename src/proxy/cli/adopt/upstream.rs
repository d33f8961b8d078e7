//! What `redlock-proxy adopt` reads and writes on the upstream, with ordinary commands that the proxy relays.

use std::collections::{BTreeSet, HashMap};
use std::io;

use bytes::Bytes;
use tokio::time::sleep;

use super::TIMEOUT;
use crate::cli::failover::Proxies;
use crate::cli::proxy::{Proxy, not_a_proxy};
use crate::command::adopt::limits::{SCRIPT_BYTES, SCRIPTS_CACHED};
use crate::command::adopt::{Adopt, ScriptDigest};
use crate::limits::{LISTED_LOCKS_DEFAULT, SWITCH_POLL_INTERVAL};
use crate::protocol::Answer;

/// An upstream that accepts more databases probably ignores `SELECT`.
const DATABASES: u32 = 65_536;

/// How often in a row a key must lack an expiry, since one may follow its `SETNX`.
const EXPIRY_READS: usize = 20;

/// The numbers of the upstream's databases.
pub(super) struct Databases(Vec<String>);

impl Databases {
    pub(super) async fn find(proxies: &Proxies) -> io::Result<Self> {
        let mut proxy = Proxy::connect(proxies.current()).await?;
        let mut count = 0;
        while select(&mut proxy, count).await? {
            count += 1;
        }
        Ok(Self((0..count).map(|number| number.to_string()).collect()))
    }

    /// Runs `command` in each, as one pipeline.
    pub(super) async fn run(&self, proxies: &Proxies, command: &[&[u8]]) -> io::Result<Vec<Answer>> {
        let mut proxy = Proxy::connect(proxies.current()).await?;
        if self.0.len() == 1 {
            return proxy.ask_all(&[command.to_vec()], TIMEOUT).await;
        }
        Ok(proxy.ask_all(&self.in_each(command), TIMEOUT).await?.into_iter().skip(1).step_by(2).collect())
    }

    /// Sets a switch in each, atomically if possible: a relayed script watches one database's, and may select another.
    pub(super) async fn set_together(&self, proxies: &Proxies, key: &[u8]) -> io::Result<()> {
        let command: &[&[u8]] = &[b"SET", key, b"1"];
        if self.0.len() > 1 {
            // Dragonfly refuses these SELECTs, and those of such a script too. The plain commands report any other error.
            let transaction = [vec![vec![&b"MULTI"[..]]], self.in_each(command), vec![vec![&b"EXEC"[..]]]].concat();
            let _ = Proxy::connect(proxies.current()).await?.ask_all(&transaction, TIMEOUT).await;
        }
        self.run(proxies, command).await.map(drop)
    }

    fn in_each<'a>(&'a self, command: &[&'a [u8]]) -> Vec<Vec<&'a [u8]>> {
        self.0.iter().flat_map(|number| [vec![&b"SELECT"[..], number.as_bytes()], command.to_vec()]).collect()
    }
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
            sleep(SWITCH_POLL_INTERVAL).await;
        }
        return Ok(Some(key));
    }
    Ok(None)
}

/// Passes the upstream's scripts through the proxy, if it lists them, as Dragonfly does.
pub(super) async fn show_scripts(proxies: &mut Proxies) -> io::Result<()> {
    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    let Ok(Answer::Array(scripts)) = proxy.ask(&[b"SCRIPT", b"LIST"], TIMEOUT).await else { return Ok(()) };

    // More could evict the scripts that the proxy needs.
    for script in scripts.iter().take(SCRIPTS_CACHED / 2) {
        let Answer::Array(fields) = script else { continue };
        let [Answer::Bulk(digest), Answer::Bulk(text)] = &fields[..] else { continue };
        if text.len() <= SCRIPT_BYTES && ScriptDigest::parse(digest) == Some(ScriptDigest::of(text)) {
            proxy.ask(&[b"SCRIPT", b"LOAD", text], TIMEOUT).await?;
        }
    }
    Ok(())
}

/// Returns whether the upstream has this database. A server without `SELECT` has one.
async fn select(proxy: &mut Proxy, database: u32) -> io::Result<bool> {
    match proxy.ask(&[b"SELECT", database.to_string().as_bytes()], TIMEOUT).await {
        Ok(_) => Ok(database < DATABASES),
        Err(error) if error.to_string().starts_with("ERR ") => Ok(database == 0),
        Err(error) => Err(error),
    }
}
