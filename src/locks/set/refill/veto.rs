//! A proxy's reasons not to refill, published on the primaries so that they bind every proxy and `run` job of the set.
//!
//! `refill: off` is stored on every primary without an expiry: it must hold while no such proxy runs. An upstream
//! that is also a primary is detected when a refill is due, and published as a lease on the quarantined primary, so
//! that it ends by itself once the configuration is corrected.

use std::sync::Arc;

use futures_util::future::join_all;
use redis::InfoDict;
use tokio::time::timeout;

use crate::limits::PRIMARY_REPLY_BYTES;
use crate::net::{Address, Conversation, Endpoint, connect};
use crate::primary::NoVoteReason;
use crate::primary::link::Settings;
use crate::primary::link::handshake::run_of;
use crate::primary::link::wire::Wire;
use crate::primary::shared_members::SharedMembers;
use crate::protocol::Answer;
use crate::settings::Upstream;

const LOG_TARGET: &str = "redlock_proxy::primary::refill::veto";

/// The key by which one proxy forbids all proxies to refill. Its value gives the reason.
pub(crate) const VETO_KEY: &[u8] = b"redlock-proxy:no-refill";
/// The value of `VETO_KEY` when a proxy is configured with `refill: off`. Unknown values are treated the same way.
pub(crate) const VETO_OFF: &[u8] = b"off";
/// A primary is also an upstream. A proxy with `refill: on` ignores this veto.
pub(crate) const VETO_UPSTREAM: &[u8] = b"upstream";

/// Writes the `refill: off` veto on one primary, and writes it again whenever that primary may have lost its data.
/// Never returns.
pub(crate) async fn publish_off(settings: Settings, members: Arc<SharedMembers>) {
    let key = settings.keys.full(VETO_KEY);
    let wake = members.subscribe();
    let mut published = None;
    loop {
        let epoch = members.read(|known| known.epoch_of(settings.node));
        if epoch.is_some() && epoch != published {
            let write = async { Wire::connect(&settings).await?.demand(&[b"SET", &key, VETO_OFF]).await };
            let limit = settings.connect_timeout + settings.silence_timeout;
            match timeout(limit, write).await.unwrap_or(Err(NoVoteReason::TimedOut(limit))) {
                Ok(_) => published = epoch,
                Err(reason) => {
                    tracing::debug!(target: LOG_TARGET, primary = %settings.locator, %reason, "cannot store refill: off");
                }
            }
        }
        let _ = timeout(settings.probe_interval, wake.notified()).await;
    }
}

/// Whether a server of the upstream is one of the `primaries`, by its address or its run id.
///
/// A server that is unreachable or refuses `INFO` is compared by address only. Assuming a match instead would prevent
/// refills whenever the upstream is down, and a refill checks that the primaries' keys are locks in any case.
pub(crate) async fn is_upstream_a_primary(upstream: &Upstream, primaries: &[Settings]) -> bool {
    // On a cluster, the hash tag keeps the locks apart from the upstream's keys.
    let Some(settings) = primaries.first().filter(|first| first.locator.address.slot().is_none()) else { return false };
    let servers = match upstream {
        Upstream::Server(server) => vec![server.clone()],
        Upstream::Servers(servers) => servers.clone(),
        Upstream::Service(service) => {
            let client = &settings.locator.discovery;
            let reports = join_all(service.sentinels.iter().map(|sentinel| client.master(sentinel, &service.name)));
            let mut servers: Vec<Endpoint> =
                reports.await.into_iter().flatten().map(|report| service.server(report.address)).collect();
            servers.dedup();
            servers
        }
    };
    let is_upstream = |address: &Address| servers.iter().any(|server| server.address == *address);
    if primaries.iter().any(|primary| primary.locator.current().address().is_some_and(is_upstream)) {
        return true;
    }
    let runs = join_all(servers.iter().map(|server| run_id(server, settings))).await;
    runs.into_iter().flatten().any(|run| settings.server_runs.snapshot().contains(&Some(run)))
}

async fn run_id(server: &Endpoint, settings: &Settings) -> Option<String> {
    let exchange = async {
        let socket = connect(server, Some(&settings.tcp), settings.connect_timeout).await?;
        let mut conversation = Conversation::new(socket, PRIMARY_REPLY_BYTES, settings.reply_nesting);
        // A refused login shows as an error reply to the command.
        conversation.log_in(server).await?;
        conversation.ask(&[b"INFO"]).await
    };
    let Answer::Bulk(info) = timeout(settings.connect_timeout, exchange).await.ok()?.ok()? else { return None };
    run_of(&InfoDict::new(&String::from_utf8_lossy(&info))).ok()
}
