//! Answers Redisson's watchdog.
//!
//! To Redisson, 1 means only "keep renewing", and the holder is never told the reply. An error would stop the renewals of
//! this lock for good or, from version 3.44, skip those of other locks. So a renewal that is *undecided* gets 1 as well,
//! and goes on in the background.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{OptionFuture, join_all};
use redlock_adopt::{LockCode, Renewals, Watchdog, shown};
use redlock_core::adoption::OnFree;
use redlock_locks::coordinator::ClientPresence;
use redlock_resp::Reply;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Adoption;
use super::placing::Run;
use crate::limits::{UPSTREAM_CHECK_INTERVAL, WATCHDOG_RETRY_TIME, WATCHDOG_TIMEOUT};
use crate::relay::client::UpstreamLink;

/// Whether the caller still held a lock, which has then been renewed, or why that is undecided.
type Renewal = Result<bool, String>;

/// Renews the locks of one watchdog call concurrently, and returns the reply.
pub(super) async fn renew(renewals: Renewals, link: UpstreamLink, adoption: Arc<Adoption>) -> Reply {
    let Renewals { watchdog, adopted, relayed, is_adopted } = renewals;
    let deadline = Instant::now() + WATCHDOG_TIMEOUT;
    let relayed = OptionFuture::from(relayed.map(|words| link.ask(words)));
    let (adopted, relayed) = tokio::join!(
        join_all(adopted.into_iter().map(|code| renew_adopted(code, link.clone(), &adoption, deadline))),
        timeout_at(deadline, relayed),
    );
    let relayed = relayed.ok().flatten().flatten().unwrap_or_default();
    let mut adopted = adopted.into_iter();
    let mut relayed = results_in(&relayed);
    let mut replies = is_adopted.into_iter().map(|is_adopted| {
        let renewal = if is_adopted { adopted.next() } else { relayed.next().map(Ok) };
        let is_held = renewal.unwrap_or_else(|| Err("the upstream has not renewed a lock that is not adopted".into()));
        Reply::Integer(is_held.inspect_err(|reason| adoption.report_undecided_renewal(reason)).unwrap_or(true).into())
    });
    match watchdog {
        Watchdog::Single => replies.next().unwrap_or(Reply::Null),
        Watchdog::Batch => Reply::Array(replies.collect()),
    }
}

async fn renew_adopted(code: LockCode, link: UpstreamLink, adoption: &Arc<Adoption>, deadline: Instant) -> Renewal {
    let adoption = Arc::clone(adoption);
    let key = shown(code.resource.as_bytes());
    let (result, renewal) = oneshot::channel();
    // A task of its own, because a proposal must not be cancelled when the reply is due.
    tokio::spawn(adoption.coordinator.clock().host(async move {
        let presence = Arc::<ClientPresence>::default();
        let mut serving = pin!(keep_renewing(&code, &link, &adoption, &presence, result));
        if timeout(WATCHDOG_RETRY_TIME, &mut serving).await.is_err() {
            presence.leave();
            serving.await;
        }
    }));

    match timeout_at(deadline, renewal).await {
        // The script's only error is WRONGTYPE: the key has another holder.
        Ok(Ok(Ok(replies))) => Ok(replies == [Reply::Integer(1)]),
        Ok(Ok(Err(Reply::Error(error)))) => Err(format!("{key}: {error}")),
        Ok(Ok(Err(Reply::Relayed(error)))) => Err(format!("{key}: {}", shown(error.trim_ascii_end()))),
        _ => Err(format!("{key}: no result within {WATCHDOG_TIMEOUT:?}")),
    }
}

/// Sends the first `result`. A lock that lives on the upstream is then renewed as soon as that is back, as it would be there.
async fn keep_renewing(
    code: &LockCode,
    link: &UpstreamLink,
    adoption: &Adoption,
    presence: &Arc<ClientPresence>,
    result: oneshot::Sender<Result<Vec<Reply>, Reply>>,
) {
    let replies = Run::new(code, link, adoption, presence).for_watchdog().serve().await.replies;
    let lacks_upstream = matches!(&replies, Err(Reply::Error(error)) if error.starts_with("UPSTREAMDOWN"));
    let _ = result.send(replies);

    // The client's own connection may not outlast the outage.
    let renew = async {
        let request = code.enclosed(OnFree::Skip);
        while adoption.upstream.ask(&request, &link.options).await.is_none() {
            sleep(UPSTREAM_CHECK_INTERVAL).await;
        }
    };
    if lacks_upstream && link.check_relaying(code.name).is_ok() {
        let _ = timeout(WATCHDOG_RETRY_TIME, renew).await;
    }
}

/// Parses the upstream's list of 1 and 0. An error reply yields nothing.
fn results_in(reply: &[u8]) -> impl Iterator<Item = bool> {
    let list = reply.strip_prefix(b"*").unwrap_or_default();
    list.split(|byte| *byte == b'\n').skip(1).filter(|line| !line.is_empty()).map(|line| line != b":0\r")
}
