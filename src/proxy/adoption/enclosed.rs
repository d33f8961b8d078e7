//! Runs the code of a lock that lives on the upstream, inside the script that keeps it from running on a shadow.

use std::sync::Arc;

use bytes::Bytes;
use redlock_adopt::LockCode;
use redlock_core::adoption::{Home, OnFree};
use redlock_locks::adopted::Unserved;
use redlock_locks::coordinator::ClientPresence;
use redlock_resp::{Reply, parse_integer};

use super::Adoption;
use super::guard::ask;
use super::outcome::{KeyOutcome, elements_of, failure};
use crate::relay::client::UpstreamLink;

const LOST_UPSTREAM: &str = "UPSTREAMDOWN this lock lives on the upstream; the command may have run";

/// Returns `None` if the key is a shadow, is free and to be skipped, or has been granted on the primaries meanwhile. An error is the
/// client's reply.
pub(super) async fn run(
    code: &LockCode,
    on_free: OnFree,
    home: Home,
    link: &UpstreamLink,
    adoption: &Adoption,
    client: &Arc<ClientPresence>,
) -> Result<Option<KeyOutcome>, Reply> {
    // A lock that began here could not be released by its script.
    if on_free == OnFree::Run || code.can_reach_others() {
        link.check_relaying(code.name)?;
    }

    let reply = ask(code.enclosed(on_free), link, client).await.ok_or(Reply::Error(LOST_UPSTREAM.into()))?;
    if reply.starts_with(b":") {
        return Ok(None);
    }

    adoption.counters.adopted_upstream_commands.increment();
    let elements = elements_of(&reply, adoption.limits.reply_nesting).unwrap_or_default();
    let [version, rest @ ..] = &elements[..] else {
        return Err(code.as_own_error(&reply).unwrap_or(Reply::Relayed(reply)));
    };

    code.observe_on_upstream(text_in(version));
    let (created, replies) = rest.split_last().filter(|_| !code.is_aborted()).ok_or(Reply::NullArray)?;

    // An `RLOCK` may have written its records since they were read, and have looked at the upstream too early. But the
    // record of a pattern that the proxy lacks may be another application's.
    if let Some(undoing) = code.undoing(text_in(created)).filter(|_| home != Home::Unadopted) {
        let has_record = has_record(code, adoption, client).await;
        if has_record != Ok(false) {
            ask(undoing, link, client).await;
            return has_record.map(|_| None);
        }
    }

    let decoded = |(index, reply): (usize, &Bytes)| {
        let own = integer_in(reply).map(Reply::Integer).or_else(|| code.outside_script(index, reply));
        own.unwrap_or_else(|| Reply::Relayed(reply.clone()))
    };
    Ok(Some(KeyOutcome::unchanged(Ok(replies.iter().enumerate().map(decoded).collect()))))
}

/// Whether the primaries may have the lock of `code`.
pub(super) async fn has_record(
    code: &LockCode,
    adoption: &Adoption,
    client: &Arc<ClientPresence>,
) -> Result<bool, Reply> {
    let read = LockCode::command("exists", code.resource.clone());
    match adoption.locks.serve(&read, adoption.max_ttl.ttl(), client).await {
        Ok(served) => Ok(served.evaluated.replies != [Reply::Integer(0)]),
        Err(Unserved::NoQuorum(reason) | Unserved::NotRun(reason)) => Err(failure(reason, code.may_be_resent())),
        Err(_) => Ok(true),
    }
}

fn text_in(bulk: &[u8]) -> &[u8] {
    bulk.splitn(2, |byte| *byte == b'\n').nth(1).and_then(|text| text.strip_suffix(b"\r\n")).unwrap_or_default()
}

pub(super) fn integer_in(reply: &[u8]) -> Option<i64> {
    parse_integer(reply.strip_prefix(b":")?.trim_ascii_end())
}
