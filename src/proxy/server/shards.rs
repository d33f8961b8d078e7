//! Finds out whether the upstream has several shards, on which a pending lock cannot read its switch.

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::command::adopt::SWITCH_PREFIX;
use crate::config::{Config, Upstream};
use crate::limits::LINE_BYTES;
use crate::net::{Address, Conversation, Endpoint, connect};
use crate::protocol::Answer;

/// A command that reads keys in many hash slots.
pub(crate) const READ_SLOTS: &[&[u8]] =
    &[b"EVAL", b"for number = 1, 64 do redis.call('exists', ARGV[1] .. number) end", b"0", SWITCH_PREFIX];

/// Whether this error of [`READ_SLOTS`] proves that some slots are out of a script's reach.
pub(crate) fn shows_shards(error: &str) -> bool {
    error.replace('-', " ").contains("non local key")
}

/// Returns a server that rules `adopt_pending` out. One that does not answer proves nothing.
pub(super) async fn find_sharded_upstream(config: &Config) -> Option<Address> {
    if config.adopt.as_ref()?.pending_patterns().is_empty() {
        return None;
    }

    let servers = config.upstream.iter().flat_map(Upstream::endpoints);
    let checks = servers.map(|server| timeout(config.connect_timeout, address_if_sharded(server, config)));
    join_all(checks).await.into_iter().find_map(|found| found.ok().flatten())
}

async fn address_if_sharded(server: &Endpoint, config: &Config) -> Option<Address> {
    let socket = connect(server, None, config.connect_timeout).await.ok()?;
    let mut conversation = Conversation::new(socket, LINE_BYTES, 1);
    conversation.log_in(server).await.ok()?;

    let Answer::Error(error) = conversation.ask(READ_SLOTS).await.ok()? else { return None };
    shows_shards(&String::from_utf8_lossy(&error)).then(|| server.address.clone())
}
