//! Detects restarts of the upstream on behalf of clients that share connections.
//!
//! A client with a dedicated connection notices a restart when that connection closes, and reloads its scripts. A
//! client that shares must be disconnected to the same effect. Three signals indicate a new server process:
//!
//! - a connection that is kept open for this purpose closes;
//! - `INFO` on any new connection reports a different run ID;
//! - the host name no longer resolves to the connected address.
//!
//! The first and the last need no permissions. They count as a restart unless `INFO` reports the same run ID.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use redlock_net::{Conversation, resolve_uncached};
use tokio::io::Interest;
use tokio::time::{sleep, timeout};

use super::monitors::record_internal;
use super::reserve::Login;
use crate::config::{Address, Endpoint};
use crate::limits::{LEFTOVER_BYTES, UPSTREAM_CHECK_MIN_INTERVAL, UPSTREAM_KEEPALIVE};
use crate::relay::selection::UpstreamWrites;
use crate::relay::{AuthRequirement, ConnectOptions, Credentials, OpenError, Upstreams, dial};

/// The random ID that the upstream's server process generates at startup. A different ID reveals a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UpstreamRun {
    /// The `run_id` field of `INFO server`, which identifies a process. No server that has it keeps a script's `SELECT`.
    Id(Bytes),
    /// The `master_replid` field of `INFO replication`, which identifies a Dragonfly before 2.2.
    Replication(Bytes),
}

impl Upstreams {
    /// Disconnects the clients that share upstream connections whenever the upstream restarts, as the server itself
    /// would have done. Never returns.
    pub(crate) async fn watch_for_restarts(&self) {
        if !self.is_sharing {
            return pending().await;
        }
        let own = self.logins.of(&Credentials::default());
        let mut chosen = self.chosen.subscribe();
        loop {
            if let Ok((generation, server)) = self.server().await {
                tokio::select! {
                    biased;
                    () = self.watch_server(generation, &server, &own) => {}
                    _ = chosen.wait_for(|chosen| chosen.generation != generation) => continue,
                }
            }
            sleep(UPSTREAM_CHECK_MIN_INTERVAL).await;
        }
    }

    /// Monitors the upstream `server` for a restart. Returns when it is unreachable or has been replaced by another
    /// process.
    async fn watch_server(&self, generation: u64, server: &Endpoint, own: &Arc<Login>) {
        while let Ok(mut kept) = self.connect(server).await {
            // A server at its client limit closes the new connection. That is no restart, and existing connections are
            // unaffected.
            if dial::auth_requirement(&mut kept, server).await.is_err() {
                return;
            }
            let peer = kept.transport.peer_address();
            let moved = async {
                while has_address(&server.address, peer).await {
                    self.refresh_run_id(generation, server, own).await;
                    sleep(self.probe_interval).await;
                }
            };
            tokio::select! {
                biased;
                () = self.hold_until_closed(&mut kept) => {}
                () = moved => {}
            }
            self.health.request_check();
            // Hold back new connections until the result is known, since a restart would retire them too.
            let restart_check = self.restart_check.lock().await;
            let was_known = self.chosen.borrow().run.is_some();
            if !was_known || !self.refresh_run_id(generation, server, own).await {
                self.start_generation(generation, None);
                return;
            }
            drop(restart_check);
            self.pools.renew().await;
        }
    }

    async fn hold_until_closed(&self, kept: &mut Conversation) {
        loop {
            let is_alive = if timeout(UPSTREAM_KEEPALIVE, kept.transport.ready(Interest::READABLE)).await.is_ok() {
                kept.read(LEFTOVER_BYTES).is_ok_and(|has_data| !has_data)
            } else {
                self.logins.in_use().iter().for_each(|login| login.keep_alive());
                dial::query_internal(kept, &[b"ECHO", b"redlock-proxy"]).await.is_ok()
            };
            if !is_alive {
                return;
            }
        }
    }

    /// Queries and records the ID of the upstream's server process, by which restarts are detected. Uses a new
    /// connection with the proxy's credentials (`own`) or, if those may not run `INFO`, a client's. Returns whether the
    /// ID was obtained.
    async fn refresh_run_id(&self, generation: u64, server: &Endpoint, own: &Arc<Login>) -> bool {
        let may_ask = |login: &Arc<Login>| self.may_query_run_id(login);
        let Some(login) = [Arc::clone(own)].into_iter().chain(self.logins.in_use()).find(may_ask) else { return false };
        let options = ConnectOptions { credentials: login.credentials.clone(), ..ConnectOptions::default() };
        let asked = async {
            let mut dialled = dial::dial(server, &self.tcp, self.connect_timeout, &options, self.reply_nesting).await?;
            self.query_run_id(&mut dialled.server, server, &login).await
        };
        match self.with_answer_timeout(server, asked).await {
            Ok(run) => run.map(|run| self.record_run_id(generation, run)).is_some(),
            Err(error) => {
                login.lacks_info.fetch_or(error.refuses_password(), Relaxed);
                false
            }
        }
    }

    fn may_query_run_id(&self, login: &Login) -> bool {
        let lacks_password = !self.has_password && self.needs_password_for(&login.credentials);
        !login.lacks_info.load(Relaxed) && !lacks_password
    }

    /// Queries the server's run ID. Returns `None` if the server does not report one to this user.
    pub(crate) async fn query_run_id(
        &self,
        server: &mut Conversation,
        endpoint: &Endpoint,
        login: &Login,
    ) -> Result<Option<UpstreamRun>, OpenError> {
        let sections: [(_, _, fn(_) -> _); 2] =
            [("server", "run_id:", UpstreamRun::Id), ("replication", "master_replid:", UpstreamRun::Replication)];
        for (section, field, run) in sections {
            if !self.may_query_run_id(login) {
                break;
            }
            let words = [b"INFO", section.as_bytes()];
            record_internal(&server.transport, &words);
            let info = server.ask_raw(&words).await;
            let info = info.map_err(|error| OpenError::system(&endpoint.address, &error))?;
            if let Some(error) = info.strip_prefix(b"-") {
                if dial::rejects_connection(error) {
                    return Err(OpenError::rejected(&endpoint.address, error));
                }
                if error.starts_with(b"NOAUTH") {
                    self.set_auth_requirement(AuthRequirement::Password);
                }
                login.lacks_info.fetch_or(error.starts_with(b"NOPERM") || error.starts_with(b"ERR unknown"), Relaxed);
                break;
            }
            if let Some(id) =
                info[..].split(u8::is_ascii_whitespace).find_map(|line| line.strip_prefix(field.as_bytes()))
            {
                return Ok(Some(run(Bytes::copy_from_slice(id))));
            }
        }
        Ok(None)
    }

    /// Records that a new upstream connection reached the server process with the ID `run`. If that reveals a restart,
    /// makes the clients of the previous process reconnect. `generation` is the number of failovers and restarts that
    /// were known when the connection was opened. Returns the generation that the connection belongs to, which is
    /// higher if it revealed a restart.
    pub(crate) fn record_run_id(&self, generation: u64, run: UpstreamRun) -> u64 {
        let mut same = None;
        self.chosen.send_if_modified(|chosen| {
            if chosen.generation == generation {
                chosen.run.get_or_insert_with(|| run.clone());
            }
            same = (chosen.run.as_ref() == Some(&run)).then_some(chosen.generation);
            false
        });
        same.unwrap_or_else(|| self.start_generation(generation, Some(run)))
    }

    /// Records a restart or replacement of the upstream, which makes all existing clients reconnect. Increments the
    /// count of such events from `generation`, and returns the new count. `run` is the ID of the new server process, if
    /// known. If the count is already past `generation`, does nothing and returns `generation`.
    pub(crate) fn start_generation(&self, generation: u64, run: Option<UpstreamRun>) -> u64 {
        let is_new = self.chosen.send_if_modified(|chosen| {
            let is_current = chosen.generation == generation;
            if is_current {
                chosen.generation = generation + 1;
                chosen.run = run;
            }
            is_current
        });
        if is_new {
            let connections = self.attachments.retire(generation + 1, UpstreamWrites::Unconfirmed);
            tracing::info!(connections, "the upstream has restarted or was replaced: its clients must reconnect");
        }
        generation + u64::from(is_new)
    }
}

/// Returns whether `peer` is still among the addresses that the host name resolves to. Returns `true` if resolution
/// fails.
async fn has_address(address: &Address, peer: Option<SocketAddr>) -> bool {
    let (Address::Tcp { host, port }, Some(peer)) = (address, peer) else { return true };
    let is_peer = |found: SocketAddr| found.ip() == peer.ip() || found.ip().is_unspecified();
    resolve_uncached(host, *port).await.map_or(true, |found| found.into_iter().any(is_peer))
}

#[cfg(test)]
mod tests;
