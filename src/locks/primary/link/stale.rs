//! Ends a link's previous connections before a new one is used.
//!
//! A connection that is lost with commands unanswered may have bytes in flight that the server has yet to run, and
//! withdrawals sent over another connection could overtake them. So the new connection first ends the previous ones
//! with `CLIENT KILL ID`, and only then sends pending releases.
//!
//! Redis and Valkey run nothing of a connection after its kill. Dragonfly only shuts the socket down, and goes on with
//! the commands that it has read. Since version 2.2, a repeated kill no longer finds such a connection, but
//! `CLIENT LIST` does. It stays listed until `Connection::ConnectionFlow` (`src/facade/dragonfly_connection.cc`) has
//! waited for its last command, since only then does `ListenerInterface::RunSingleConnection`
//! (`helio/util/fibers/listener_interface.cc`) unlink it.

use tokio::time::sleep;

use super::control::Survey;
use super::wire::Wire;
use crate::backoff::Backoff;
use crate::limits::{KILL_POLL_FIRST, RECONNECT_MAX};
use crate::primary::NoVoteReason;
use crate::primary::reason::classify;
use crate::protocol::Answer;

const LOG_TARGET: &str = "redlock_proxy::primary::link::stale";

/// A link's previous connections that must be confirmed closed before a new one is used.
///
/// A client id is only valid in the process that issued it. After a restart the connection is gone anyway, and its id
/// may belong to another client.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct StaleConnections {
    connections: Vec<StaleConnection>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct StaleConnection {
    client_id: i64,
    run: String,
}

impl StaleConnections {
    /// Records a connection that was lost with commands unanswered. It had the id `client_id` in the process `run`.
    pub fn add(&mut self, client_id: i64, run: &str) {
        self.connections.push(StaleConnection { client_id, run: run.to_owned() });
    }

    /// Returns once none of the connections can run a command on the surveyed server. The caller limits the time.
    pub(super) async fn end(&mut self, wire: &mut Wire, survey: &Survey) -> Result<(), NoVoteReason> {
        let mut backoff = Backoff::between(KILL_POLL_FIRST, RECONNECT_MAX);
        while let Some(client_id) = self.next_to_kill(&survey.run) {
            let mut is_found = finds(wire, "KILL", client_id).await?;
            if !is_found && survey.dialect.is_parallel {
                is_found = finds(wire, "LIST", client_id).await?;
            }

            if is_found {
                sleep(backoff.next_delay()).await;
            } else {
                self.forget(client_id);
            }
        }
        Ok(())
    }

    /// Returns the client id of the next connection to end in the server process `run`. Drops those of other processes.
    fn next_to_kill(&mut self, run: &str) -> Option<i64> {
        self.connections.retain(|stale| stale.run == run);
        self.connections.first().map(|stale| stale.client_id)
    }

    fn forget(&mut self, client_id: i64) {
        self.connections.retain(|stale| stale.client_id != client_id);
    }
}

/// Sends `CLIENT subcommand ID client_id`, and returns whether that has found the connection. A refusal confirms nothing, but
/// is not worth retrying.
async fn finds(wire: &mut Wire, subcommand: &str, client_id: i64) -> Result<bool, NoVoteReason> {
    match wire.ask(&[b"CLIENT", subcommand.as_bytes(), b"ID", client_id.to_string().as_bytes()]).await? {
        Answer::Integer(killed) => Ok(killed > 0),
        Answer::Bulk(list) => Ok(!list.is_empty()),
        Answer::Error(error) => match classify(&error) {
            reason @ NoVoteReason::Other(_) => {
                tracing::warn!(target: LOG_TARGET, %reason, "CLIENT {subcommand} was refused: commands in flight on a lost connection may still run");
                Ok(false)
            }
            // The server is busy or loading, for example. The next handshake tries again.
            transient => Err(transient),
        },
        _ => Ok(false),
    }
}

#[cfg(test)]
mod tests;
