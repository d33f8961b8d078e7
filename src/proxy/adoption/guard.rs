//! Calls the [guard](Guard) on the upstream, over the client's own connection. So it waits or fails as that client's other commands
//! do, and the upstream checks the rights of its user.

use bytes::Bytes;
use redlock_adopt::Guard;
use redlock_core::adoption::Found;
use redlock_locks::coordinator::ClientPresence;
use redlock_resp::Reply;
use tokio::time::sleep;

use crate::command::CommandError;
use crate::limits::UPSTREAM_HANG_TIME;
use crate::relay::client::UpstreamLink;

pub(super) const NO_ANSWER: &str =
    "UPSTREAMDOWN the command was not run: an adopted lock with shadows needs the upstream";

/// Parts of the errors of a server that cannot run the guard now, whoever asks.
const UNAVAILABLE: [&str; 13] = [
    "MOVED",
    "ASK",
    "CLUSTERDOWN",
    "TRYAGAIN",
    "LOADING",
    "BUSY",
    "MASTERDOWN",
    "READONLY",
    "OOM",
    "MISCONF",
    "NOREPLICAS",
    "Out of memory",
    "max number of clients",
];

/// Why the guard has not run.
pub(super) enum Unguarded {
    /// The upstream cannot run it now. This is the client's reply.
    Unavailable(Reply),
    Denied(CommandError),
}

pub(super) async fn call(
    guard: Guard<'_>,
    key: &[u8],
    link: &UpstreamLink,
    client: &ClientPresence,
) -> Result<Found, Unguarded> {
    // The text is also sent over a new connection, since the upstream may have closed an idle one.
    let reply = ask(guard.by_digest(key), link, client).await;
    let reply = match reply.filter(|reply| !reply.starts_with(b"-NOSCRIPT") && !reply.starts_with(b"-NOPERM")) {
        Some(reply) => Some(reply),
        None => ask(guard.with_text(key), link, client).await,
    };
    let reply = reply.ok_or(Unguarded::Unavailable(Reply::Error(NO_ANSWER.into())))?;

    match reply.trim_ascii_end() {
        [b':', ..] => Ok(Found::Lock),
        b"+ENTERED" => Ok(Found::Entered),
        b"+SHADOW" => Ok(Found::Shadow),
        [b'-', error @ ..] => Err(unguarded(&String::from_utf8_lossy(error))),
        _ => Ok(Found::Free),
    }
}

/// Sends a request for a client. One that has sent EOF may still read, but must not keep its session for as long as the upstream hangs.
pub(super) async fn ask(words: Vec<Bytes>, link: &UpstreamLink, client: &ClientPresence) -> Option<Bytes> {
    let abandoned = async {
        client.wait_cancelled().await;
        sleep(UPSTREAM_HANG_TIME).await;
    };

    tokio::select! {
        biased;
        reply = link.ask(words) => reply,
        () = abandoned => None,
    }
}

fn unguarded(error: &str) -> Unguarded {
    if error.starts_with("NOAUTH") {
        return Unguarded::Denied(CommandError::NoAuthentication);
    }
    if is_unavailable(error) {
        // Some libraries take `ERR` for a held lock.
        let error = error.strip_prefix("ERR").map_or_else(|| error.to_owned(), |rest| format!("UPSTREAMDOWN{rest}"));
        return Unguarded::Unavailable(Reply::Error(error.into()));
    }

    // Dragonfly wraps a denial in a script's error.
    let denial = error.find("-NOPERM ").and_then(|at| error.get(at + 1..));
    Unguarded::Denied(CommandError::AdoptedGuard(denial.unwrap_or(error).to_owned()))
}

/// Whether an error says nothing about the user's rights.
pub(super) fn is_unavailable(error: &str) -> bool {
    // A denial may quote the key.
    let is_denial = error.starts_with("NOPERM") || error.contains("permissions");
    !is_denial && UNAVAILABLE.iter().any(|part| error.contains(part))
}
