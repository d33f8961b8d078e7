//! Follows a primary's host name to another server.
//!
//! If the names of a majority move while the previous servers keep running, a new proxy finds only the new servers, and
//! no incarnation tells a running proxy about them. So it resolves the names periodically, and a quarantine is longer by
//! the time that it takes to notice a move.

use std::net::{IpAddr, SocketAddr};

use redis::InfoDict;
use tokio::time::{sleep, timeout};

use super::locator::Reached;
use crate::limits::{NAME_ALIASES, NAME_INTERVAL, NAME_PROBE_TIMEOUT, PRIMARY_REPLY_BYTES};
use crate::net::names::other_addresses;
use crate::net::{Conversation, Endpoint, connect_to};
use crate::primary::link::Settings;
use crate::primary::link::handshake::run_of;
use crate::protocol::{Answer, info_field};

const LOG_TARGET: &str = "redlock_proxy::primary::names";

/// Ends the primary's connections whenever its name no longer leads to their server. Returns immediately if its address
/// cannot move.
pub(crate) async fn follow(settings: Settings) {
    let locator = &settings.locator;
    // Other addresses at which the server has answered, so that each is probed only once.
    let mut aliases: Vec<Reached> = Vec::new();
    while locator.current().can_move() {
        sleep(NAME_INTERVAL).await;
        let location = locator.current();
        let (Ok(endpoint), Some(reached)) = (location.endpoint(), location.reached()) else { continue };
        aliases.retain(|alias| alias.process == reached.process);
        let known: Vec<IpAddr> = aliases.iter().chain([&reached]).map(|it| it.address).collect();
        let Some(others) = other_addresses(&endpoint.address, &known).await else { continue };
        match timeout(NAME_PROBE_TIMEOUT, identify(&settings, endpoint, others.clone())).await {
            Ok(Some(alias)) if alias.process == reached.process => {
                aliases.truncate(NAME_ALIASES - 1);
                aliases.insert(0, alias);
            }
            // Other proxies may reach a server that this one cannot. A link may have followed the name meanwhile.
            _ if location.reached().as_ref() == Some(&reached) && locator.renew(&location) => {
                tracing::warn!(target: LOG_TARGET, primary = %locator, from = %reached.address, to = ?others, "the primary's name has moved");
            }
            _ => {}
        }
    }
}

/// Returns the master that answers first at one of `addresses`.
async fn identify(settings: &Settings, endpoint: &Endpoint, addresses: Vec<SocketAddr>) -> Option<Reached> {
    let socket = connect_to(endpoint, addresses).await.ok()?;
    let address = socket.peer_address()?.ip();
    let mut conversation = Conversation::new(socket, PRIMARY_REPLY_BYTES, settings.reply_nesting);
    conversation.log_in(endpoint).await.ok()?;
    let Answer::Bulk(info) = conversation.ask(&[b"INFO"]).await.ok()? else { return None };
    // A Dragonfly replica shows its master's ID.
    if info_field(&info, "role").is_some_and(|role| role != "master") {
        return None;
    }
    let process = run_of(&InfoDict::new(&String::from_utf8_lossy(&info))).ok()?;
    Some(Reached { address, process })
}
