//! Takes the upstream's reply to the code of a pending lock, which has either run there or found that the lock has moved.

use bytes::Bytes;
use tokio::time::sleep;

use crate::command::adopt::{LockCode, UpstreamReply};
use crate::coordinator::ClientPresence;
use crate::limits::UPSTREAM_HANG_TIME;
use crate::protocol::{Reply, parse_integer};
use crate::session::Service;
use crate::session::upstream::elements_of;

/// Returns the code's replies, or one that stands for all of them. Returns `None` if the lock has moved.
pub(super) async fn outcome(
    code: &LockCode,
    reply: UpstreamReply,
    service: &Service,
    client: &ClientPresence,
) -> Option<Result<Vec<Reply>, Reply>> {
    // A client that has sent EOF may still read, but must not keep its session for as long as the upstream hangs.
    let abandoned = async {
        client.wait_cancelled().await;
        sleep(UPSTREAM_HANG_TIME).await;
    };
    let reply = tokio::select! {
        reply = reply.get() => reply,
        () = abandoned => None,
    };
    let reply = reply.unwrap_or("-UPSTREAMDOWN a pending lock needs the upstream; the command may have run\r\n".into());
    let ran = read(code, reply, service)?;
    Some(ran.map(|Ran { state, replies }| {
        judge(code, &state, service);
        replies
    }))
}

/// Code that has run on the upstream.
pub(in crate::session) struct Ran {
    /// The lock's state before it.
    pub(in crate::session) state: Bytes,
    pub(in crate::session) replies: Vec<Reply>,
}

/// Decodes the guard's reply. Returns `None` if the lock has moved.
pub(in crate::session) fn read(code: &LockCode, reply: Bytes, service: &Service) -> Option<Result<Ran, Reply>> {
    if integer_in(&reply).and_then(|number| service.switches.note_set(code.resource.as_bytes(), number)).is_some() {
        return None;
    }
    let elements = elements_of(&reply, service.limits.reply_nesting).unwrap_or_default();
    let [version, state, replies @ ..] = &elements[..] else {
        code.watch.iter().for_each(|watch| watch.mark_changed());
        return Some(Err(code.as_own_error(&reply).unwrap_or(Reply::Relayed(reply))));
    };
    if let Some(watch) = &code.watch {
        watch.observe(Some(&Bytes::copy_from_slice(text_in(version))));
    }
    if code.is_aborted() {
        return Some(Err(Reply::NullArray));
    }

    let decoded = |(index, reply): (usize, &Bytes)| {
        let own = integer_in(reply).map(Reply::Integer).or_else(|| code.outside_script(index, reply));
        own.unwrap_or_else(|| Reply::Relayed(reply.clone()))
    };
    Some(Ok(Ran { state: state.slice_ref(text_in(state)), replies: replies.iter().enumerate().map(decoded).collect() }))
}

/// Reports what the switch would change about `code`, which has run in this `state`.
pub(in crate::session) fn judge(code: &LockCode, state: &[u8], service: &Service) {
    match service.switches.dry_run(code, state, &service.scripts) {
        Ok(found) if found.lacked_expiry => service.switches.note_missing_expiry(code.resource.as_bytes()),
        Ok(_) => {}
        Err(error) => service.report_future_refusal(&code.keys().collect::<Vec<_>>(), code.name, &error),
    }
}

fn text_in(bulk: &[u8]) -> &[u8] {
    bulk.splitn(2, |byte| *byte == b'\n').nth(1).and_then(|text| text.strip_suffix(b"\r\n")).unwrap_or_default()
}

fn integer_in(reply: &[u8]) -> Option<i64> {
    parse_integer(reply.strip_prefix(b":")?.trim_ascii_end())
}
