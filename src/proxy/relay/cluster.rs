//! Warns if the upstream is in cluster mode while keys are adopted.
//!
//! A cluster client asks for the slot map and then connects to the nodes directly. It takes its locks there, past the
//! proxy, and is not excluded by the adopted locks of other clients.
//!
//! If the proxy lacks the upstream's password, it detects that mode only at a client's first `CLUSTER` command.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redlock_adopt::Adopt;
use redlock_metrics::counters::Counters;
use redlock_net::Conversation;
use redlock_resp::Answer;

use super::dial;

/// Warns if the upstream is a Redis Cluster node, since cluster clients would then bypass the proxy with their locks.
/// Detects this from the reply to `HELLO`, which needs no ACL permission.
#[derive(Debug)]
pub struct ClusterCheck {
    adopt: Arc<Adopt>,
    counters: Arc<Counters>,
    has_warned: AtomicBool,
}

impl ClusterCheck {
    pub(crate) fn new(adopt: Arc<Adopt>, counters: Arc<Counters>) -> Self {
        Self { adopt, counters, has_warned: AtomicBool::new(false) }
    }

    /// Sends `HELLO` over a health check's connection, and warns if the reply shows that the server is in cluster mode.
    pub(crate) async fn ask(&self, server: &mut Conversation) -> io::Result<()> {
        if let Answer::Array(fields) = dial::query_internal(server, &[b"HELLO", b"2"]).await?
            && fields.chunks(2).any(|field| matches!(field, [Answer::Bulk(name), Answer::Bulk(mode)] if name == "mode" && mode == "cluster"))
        {
            self.warn();
        }
        Ok(())
    }

    /// Warns if `reply`, the encoded reply to a `HELLO` sent over a client's connection, shows that the upstream is in
    /// cluster mode.
    pub fn note_hello(&self, reply: &[u8]) {
        const MODE: &[u8] = b"mode\r\n$7\r\ncluster\r\n";
        if reply.windows(MODE.len()).any(|window| window == MODE) {
            self.warn();
        }
    }

    fn warn(&self) {
        self.counters.upstream_cluster_mode.set(1);
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                keys = self.adopt.shown_patterns(),
                "the upstream is in cluster mode: cluster clients connect to its nodes directly, so their locks are not adopted and \
                 do not exclude those that are; give lock code a non-cluster client for the proxy, or use an upstream that is not a \
                 cluster; this is logged once"
            );
        }
    }
}
