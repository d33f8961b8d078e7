//! Iterates over the locks and permits of a primary with `SCAN`, on a dedicated connection.
//!
//! The server examines a bounded number of keys per call and serves other clients in between, so lock operations are
//! not delayed however many keys there are. Only the cursor is kept between calls. On a cluster, the
//! primary's hash slot is listed instead, unless it is large, so that the application's keys are not visited.

use std::sync::Arc;

use bytes::Bytes;
use redis::RedisError;
use redis::aio::MultiplexedConnection;

use crate::limits::SCANNED_KEYS;
use crate::lock::{PERMIT_PREFIX, RESERVED_PREFIX};
use crate::primary::NoVoteReason;
use crate::primary::discovery::locator::Location;
use crate::primary::discovery::slot;
use crate::primary::link::Settings;
use crate::primary::link::control::{connect_multiplexed, reason};
use crate::primary::members::OtherKind;
use crate::primary::reason::is_forbidden_in_script;
use crate::primary::scripts::SCAN_LOCKS;
use crate::set::Primaries;

/// A scan in progress on one primary.
pub struct ScannedKeys {
    connection: MultiplexedConnection,
    location: Arc<Location>,
    pattern: Vec<u8>,
    prefix: Vec<u8>,
    /// The key names still to be returned, if the primary is a hash slot of a Redis Cluster and one `CLUSTER
    /// GETKEYSINSLOT` listed them all. `None` if `SCAN` is used, or once they have been returned.
    listed: Option<Vec<Bytes>>,
    /// The cursor for the next `SCAN`, or `None` once the scan is complete.
    cursor: Option<Vec<u8>>,
}

impl Primaries {
    /// Starts a scan of the keys on the primary at this `index` in the configuration. The scan yields every name that
    /// matches the glob-style `pattern`. On a Redis Cluster it may also yield names that do not match.
    pub async fn scan(&self, index: usize, pattern: &[u8]) -> Result<ScannedKeys, NoVoteReason> {
        let Settings { locator, keys, tcp, connect_timeout, silence_timeout, .. } =
            self.servers.get(index).ok_or(NoVoteReason::NotConnected)?;
        let location = locator.current();
        let connect = connect_multiplexed(location.endpoint()?, Some(tcp), *connect_timeout, Some(*silence_timeout));
        let mut connection = location.unless_moved(connect).await?.map_err(|error| reason(&error))?;
        let mut listed = None;
        if let Some(slot) = locator.address.slot() {
            let mut list = redis::cmd("CLUSTER");
            let reply = location.unless_moved(list.arg(&slot::list_keys(slot)).query_async(&mut connection)).await?;
            let all = reply.ok().map(|all: Vec<Vec<u8>>| all.into_iter().map(Bytes::from).collect());
            listed = all.and_then(|all| slot::own_names(all, &keys.prefix));
        }
        let pattern = [&escaped(&keys.prefix), pattern].concat();
        let cursor = listed.is_none().then(|| b"0".to_vec());
        Ok(ScannedKeys { connection, location, pattern, prefix: keys.prefix.to_vec(), listed, cursor })
    }
}

impl ScannedKeys {
    /// Returns the next page of names, without the configured prefix, or `None` once the scan is complete. A page may
    /// be empty.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, NoVoteReason> {
        let Some(cursor) = self.cursor.take() else { return Ok(self.listed.take()) };
        let mut scan = redis::cmd("EVAL");
        scan.arg(SCAN_LOCKS.source()).arg(0).arg(cursor).arg(&self.pattern).arg(SCANNED_KEYS);
        scan.arg([&self.prefix, RESERVED_PREFIX].concat()).arg([&self.prefix, PERMIT_PREFIX].concat());

        let page = self.location.unless_moved(scan.query_async(&mut self.connection)).await?;
        let (next, keys): (Vec<u8>, Vec<Vec<u8>>) = page.map_err(|error| scan_failure(&error))?;
        self.cursor = Some(next).filter(|next| next != b"0");
        let names = keys.into_iter().filter_map(|key| key.get(self.prefix.len()..).map(Bytes::copy_from_slice));
        Ok(Some(names.collect()))
    }
}

fn scan_failure(error: &RedisError) -> NoVoteReason {
    // The server does not name the command that a script may not run.
    if is_forbidden_in_script(error.to_string().as_bytes()) {
        return OtherKind::Forbidden.because("NOPERM its user may not run 'scan'");
    }
    reason(error)
}

/// Escapes glob metacharacters, so that the resulting pattern matches only `text`.
pub fn escaped(text: &[u8]) -> Vec<u8> {
    let is_special = |byte: u8| matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\');
    text.iter().flat_map(|&byte| is_special(byte).then_some(b'\\').into_iter().chain([byte])).collect()
}

#[cfg(test)]
mod tests;
