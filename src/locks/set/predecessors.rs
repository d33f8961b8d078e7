//! Finds running proxies of the previous release, which cannot read the markers while `max_ttl_ms` is being lowered.

use futures_util::future::join_all;
use tokio::time::timeout;

use super::Primaries;
use crate::limits::REFILL_REPLY_BYTES;
use crate::primary::link::Settings;
use crate::primary::link::wire::Wire;
use crate::protocol::Answer;

/// How the links of 0.9.0 appear in `CLIENT LIST`.
const NAME_FIELD: &str = " name=redlock-proxy/4 ";

impl Primaries {
    /// Returns the address of one that a primary lists as its client.
    pub(super) async fn find_predecessor(&self) -> Option<String> {
        let searches = self.servers.iter().map(|server| timeout(2 * server.connect_timeout, predecessor_at(server)));
        join_all(searches).await.into_iter().flatten().flatten().next()
    }
}

async fn predecessor_at(server: &Settings) -> Option<String> {
    let mut wire = Wire::connect(server).await.ok()?;
    wire.limit_answers(REFILL_REPLY_BYTES);
    let Ok(Answer::Bulk(list)) = wire.demand(&[b"CLIENT", b"LIST"]).await else { return None };

    let list = String::from_utf8_lossy(&list);
    let client = list.lines().find(|client| client.contains(NAME_FIELD))?;
    client.split(' ').find_map(|field| field.strip_prefix("addr=")).map(str::to_owned)
}
