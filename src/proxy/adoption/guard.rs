//! Calls the [guard](Guard) on the upstream, which also checks the rights of the client's user.

use std::time::Duration;

use bytes::Bytes;
use redlock_adopt::{Guard, LockCode, shown};
use redlock_core::lock::Resource;
use redlock_resp::{Reply, parse_integer};

use super::Adoption;
use super::permissions::is_unavailable;
use super::probe::lifetime;
use crate::command::CommandError;
use crate::relay::client::UpstreamLink;

const UNVERIFIED: &str = "UPSTREAMDOWN the upstream cannot check this user's rights to an adopted lock";

/// What the guard has found under a lock's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    /// Nothing, or a shadow.
    NoLock,
    /// A lock that lives on the upstream, and may last this long.
    Lock(Duration),
    /// The upstream is unreachable or silent, or refuses writes.
    Unavailable,
}

/// Returns what the guard has found, or the reply for a client that the upstream refuses.
pub(super) async fn call(
    guard: Guard<'_>,
    key: &[u8],
    link: &UpstreamLink,
    adoption: &Adoption,
) -> Result<Found, Reply> {
    // The text is also sent over a new connection, since the upstream may have closed an idle one.
    let reply = link.ask_promptly(guard.by_digest(key)).await;
    let reply = match reply.filter(|reply| !reply.starts_with(b"-NOSCRIPT") && !reply.starts_with(b"-NOPERM")) {
        Some(reply) => Some(reply),
        None => link.ask_promptly(guard.with_text(key)).await,
    };
    let command = guard.checked.map_or("", |code| code.name);
    let Some(reply) = reply else { return check_unasked(command, key, link, adoption).map(|()| Found::Unavailable) };

    let found = match reply.trim_ascii_end() {
        [b':', left_ms @ ..] => Found::Lock(lifetime(parse_integer(left_ms).unwrap_or(-1))),
        [b'-', error @ ..] if is_unavailable(error) => Found::Unavailable,
        [b'-', error @ ..] if error.starts_with(b"NOAUTH") => return Err(Reply::Relayed(reply)),
        [b'-', error @ ..] => {
            // Dragonfly wraps a denial in a script's error.
            let error = String::from_utf8_lossy(error);
            let denial = error.find("-NOPERM ").and_then(|at| error.get(at + 1..));
            let error = CommandError::AdoptedGuard(denial.unwrap_or(&error).to_owned());
            adoption.report_refused(None, "eval", key, &error);
            adoption.permissions.note_command(link, command, true);
            Box::pin(adoption.permissions.note_denied(link, key, &adoption.switches)).await;
            return Err(error.into());
        }
        _ => Found::NoLock,
    };

    let has_written = found == Found::NoLock && guard.checked.is_some_and(LockCode::may_write);
    if has_written && link.user.is_some() {
        adoption.permissions.note_command(link, command, false);
        Box::pin(adoption.permissions.note_allowed(link, key, &adoption.switches)).await;
    }
    Ok(found)
}

/// Fails unless the upstream, which cannot be asked, is known to let the client's user change `key`.
fn check_unasked(command: &'static str, key: &[u8], link: &UpstreamLink, adoption: &Adoption) -> Result<(), Reply> {
    let Adoption { permissions, switches, .. } = adoption;
    let is_allowed = permissions.allows(link, key, switches) && !permissions.was_denied(link, command);
    if is_allowed { Ok(()) } else { Err(Reply::Error(UNVERIFIED.into())) }
}

/// Fails if `name` is an adopted lock that the upstream would not let the client's user delete.
pub(crate) async fn check_deletion(
    name: &Resource,
    link: Option<&UpstreamLink>,
    adoption: &Adoption,
) -> Result<(), Reply> {
    let Some(link) = link.filter(|_| is_guarded(name.lock_name(), adoption)) else { return Ok(()) };
    check_write(name, link, adoption).await
}

/// Fails if the upstream would not let the client's user delete the key `name`.
pub(super) async fn check_write(name: &Resource, link: &UpstreamLink, adoption: &Adoption) -> Result<(), Reply> {
    let deletion = LockCode::command("del", name.clone());
    call(Guard { checked: Some(&deletion), ..Guard::default() }, name.lock_name(), link, adoption).await.map(drop)
}

/// Fails if `name` is an adopted lock that the upstream would not show to the client's user.
pub(crate) async fn check_read(name: &Resource, link: Option<&UpstreamLink>, adoption: &Adoption) -> Result<(), Reply> {
    let key = name.lock_name();
    let Some(link) = link.filter(|_| is_guarded(key, adoption)) else { return Ok(()) };

    match link.ask_promptly(vec!["EXISTS".into(), Bytes::copy_from_slice(key)]).await {
        Some(reply) if reply.starts_with(b"-NOPERM") => {
            let text =
                format!("NOPERM '{}' is an adopted lock: allow this user EXISTS on it, on the upstream", shown(key));
            Err(Reply::Error(text.into()))
        }
        Some(_) => Ok(()),
        None => check_unasked("exists", key, link, adoption),
    }
}

fn is_guarded(key: &[u8], adoption: &Adoption) -> bool {
    adoption.adopt.as_ref().is_some_and(|adopt| adopt.has_shadows && adopt.matches(key))
}
