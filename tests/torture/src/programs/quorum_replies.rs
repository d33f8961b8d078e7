//! Keeps the replies that rest on a minority out of a program's history, as the simulation does.
//!
//! A proxy takes a lock on a minority to be held. That is right through one failure, which the routine rounds check. Under
//! overlapping faults the record may be a leftover (limit 6.3), so the outcome of such a command counts as unknown.

use support::Value;
use support::linearizable::{Connection, Request, Response, TcpConnection};

use crate::line::Line;

pub(super) struct QuorumReplies {
    key: String,
    addresses: Vec<String>,
    connection: TcpConnection,
    /// For each proxy's `INFO`.
    lines: Vec<Line>,
    faults_overlap: bool,
}

impl QuorumReplies {
    pub(super) fn new(key: &str, addresses: &[String], faults_overlap: bool) -> Self {
        Self {
            key: key.to_owned(),
            addresses: addresses.to_vec(),
            connection: TcpConnection::new(key, addresses),
            lines: addresses.iter().enumerate().map(|(proxy, address)| Line::new(proxy, address)).collect(),
            faults_overlap,
        }
    }

    async fn minority_decisions(&mut self, proxy: usize) -> Option<u64> {
        let info = self.lines[proxy].call(&["INFO", "redlock"]).await.text();
        info.lines().find_map(|line| line.strip_prefix("minority_decisions:")?.parse().ok())
    }
}

impl Connection for QuorumReplies {
    async fn call(&mut self, proxy: usize, request: &Request) -> Response {
        if !self.faults_overlap {
            return self.connection.call(proxy, request).await;
        }

        // A proxy that has closed the connection has restarted, and counts from zero.
        let before = self.minority_decisions(proxy).await.unwrap_or(0);
        let response = self.connection.call(proxy, request).await;

        // A grant always needs a quorum, so `OK` stays in the history.
        let may_lack_quorum = matches!(&response, Response::Reply(reply) if *reply != Value::ok());
        if may_lack_quorum && self.minority_decisions(proxy).await > Some(before) {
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
