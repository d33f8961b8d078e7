//! Shows the upstream's scripts to a proxy, with ordinary commands that it relays.

use std::io;

use redlock_adopt::ScriptDigest;
use redlock_adopt::limits::{SCRIPT_BYTES, SCRIPTS_CACHED};
use redlock_resp::Answer;

use super::TIMEOUT;
use crate::cli::failover::Proxies;
use crate::cli::proxy::Proxy;

/// Passes the upstream's scripts through the proxy, if it lists them, as Dragonfly does.
pub(super) async fn show_scripts(proxies: &mut Proxies) -> io::Result<()> {
    let mut proxy = Proxy::connect(proxies.choose().await).await?;
    let Ok(Answer::Array(scripts)) = proxy.ask(&[b"SCRIPT", b"LIST"], TIMEOUT).await else { return Ok(()) };

    // More could evict the scripts that the proxy needs.
    for script in scripts.iter().take(SCRIPTS_CACHED / 2) {
        let Answer::Array(fields) = script else { continue };
        let [Answer::Bulk(digest), Answer::Bulk(text)] = &fields[..] else { continue };
        if text.len() <= SCRIPT_BYTES && ScriptDigest::parse(digest) == Some(ScriptDigest::of(text)) {
            proxy.ask(&[b"SCRIPT", b"LOAD", text], TIMEOUT).await?;
        }
    }
    Ok(())
}
