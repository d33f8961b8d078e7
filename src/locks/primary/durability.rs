//! Reads whether a server syncs each write to disk before it replies.

use parking_lot::Mutex;

use crate::net::discovery::MAY_READ_CONFIG;
use crate::primary::NoVoteReason;
use crate::primary::link::wire::Wire;
use crate::protocol::{Answer, info_field};

/// Why a primary is not known to sync every write, as of its last handshake or rehearsal.
#[derive(Debug, Default)]
pub(crate) struct Durability(Mutex<Option<Flaw>>);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Flaw {
    /// It does not, for this reason.
    Unsynced(&'static str),
    Unknown,
}

impl Durability {
    pub(crate) fn flaw(&self) -> Option<Flaw> {
        *self.0.lock()
    }

    /// `info` is the server's reply to `INFO`.
    pub(crate) async fn update(&self, wire: &mut Wire, info: &[u8]) -> Result<(), NoVoteReason> {
        let flaw = find_flaw(wire, info).await?;
        *self.0.lock() = flaw;
        Ok(())
    }
}

async fn find_flaw(wire: &mut Wire, info: &[u8]) -> Result<Option<Flaw>, NoVoteReason> {
    if info_field(info, "dragonfly_version").is_some() {
        return Ok(Some(Flaw::Unsynced("Dragonfly replies before a write is synced, even with --aof")));
    }
    match info_field(info, "aof_enabled") {
        Some("0") => return Ok(Some(Flaw::Unsynced("it needs appendonly yes and appendfsync always"))),
        Some("1") if wire.ask(MAY_READ_CONFIG).await? == Answer::Integer(1) => {}
        _ => return Ok(Some(Flaw::Unknown)),
    }
    Ok(log_flaw(&Config(&[wire.ask(&[b"CONFIG", b"GET", b"*appendfsync*"]).await?])))
}

/// Replies to `CONFIG GET`.
pub(crate) struct Config<'a>(pub(crate) &'a [Answer]);

impl Config<'_> {
    pub(crate) fn get(&self, wanted: &str) -> Option<&str> {
        let lists = self.0.iter().filter_map(|reply| if let Answer::Array(list) = reply { Some(list) } else { None });
        lists.flat_map(|list| list.as_chunks::<2>().0).find_map(|pair| match pair {
            [Answer::Bulk(name), Answer::Bulk(value)] if name == wanted => str::from_utf8(value).ok(),
            _ => None,
        })
    }
}

/// Judges a server that has an append-only file.
pub(crate) fn log_flaw(config: &Config<'_>) -> Option<Flaw> {
    match (config.get("appendfsync"), config.get("no-appendfsync-on-rewrite")) {
        (Some("always"), Some("no")) => None,
        (Some("everysec" | "no"), _) => Some(Flaw::Unsynced("it needs appendfsync always")),
        (_, Some("yes")) => Some(Flaw::Unsynced("it needs no-appendfsync-on-rewrite no")),
        _ => Some(Flaw::Unknown),
    }
}
