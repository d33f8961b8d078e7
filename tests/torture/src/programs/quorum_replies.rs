//! Keeps a reply out of a program's history if no proxy could have known better (docs/guarantees.md).
//!
//! Beside a silent member, a leftover looks like a holder's record, whether another member has no record or a different
//! one. The lock then counts as held, so the outcome of such a command is unknown. The checker itself allows for the
//! remaining history, a rival that withdraws.

use std::sync::Arc;

use support::Value;
use support::linearizable::{Connection, Request, Response, Spec, TcpConnection, shows_holder};

use crate::line::Line;
use crate::oracles::Outages;
use crate::record::Record;
use crate::rig::Rig;

pub(super) struct QuorumReplies {
    key: String,
    addresses: Vec<String>,
    connection: TcpConnection,
    /// For each proxy's `INFO`.
    lines: Vec<Line>,
    spec: Spec,
    rig: Arc<Rig>,
    record: Arc<Record>,
}

impl QuorumReplies {
    pub(super) fn new(key: &str, addresses: &[String], spec: Spec, rig: &Arc<Rig>, record: &Arc<Record>) -> Self {
        Self {
            key: key.to_owned(),
            addresses: addresses.to_vec(),
            connection: TcpConnection::new(key, addresses),
            lines: addresses.iter().enumerate().map(|(proxy, address)| Line::new(proxy, address)).collect(),
            spec,
            rig: Arc::clone(rig),
            record: Arc::clone(record),
        }
    }

    async fn minority_decisions(&mut self, proxy: usize) -> Option<u64> {
        let info = self.lines[proxy].call(&["INFO", "redlock"]).await.text();
        info.lines().find_map(|line| line.strip_prefix("minority_decisions:")?.parse().ok())
    }
}

impl Connection for QuorumReplies {
    async fn call(&mut self, proxy: usize, request: &Request) -> Response {
        // These runs have one fault at a time.
        if self.rig.cluster.is_some() || self.rig.sentinels.is_some() {
            return self.connection.call(proxy, request).await;
        }

        // A proxy that has closed the connection has restarted, and counts from zero.
        let before = self.minority_decisions(proxy).await.unwrap_or(0);
        let sent = self.record.now();
        let response = self.connection.call(proxy, request).await;
        let during = sent..self.record.now();

        if let Response::Reply(reply) = &response
            && *reply != Value::ok()
            && shows_holder(&self.spec, request, reply, &during)
            && self.minority_decisions(proxy).await > Some(before)
            && Outages::of(&self.rig, &self.record).may_lack_member(proxy, &during)
        {
            // A failure must end the client's `WATCH`.
            self.connection = TcpConnection::new(&self.key, &self.addresses);
            return Response::Failed;
        }
        response
    }

    fn unix_ms(&self, proxy: usize) -> Option<u64> {
        self.connection.unix_ms(proxy)
    }
}
