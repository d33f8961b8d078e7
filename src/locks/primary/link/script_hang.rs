//! Waits out a server that answers everything but scripts, as Dragonfly does beside a silent replica, or after a deadlock.
//!
//! It never closes a connection that has sent it a script, so repeated handshakes would use up its client limit.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::wire::Wire;
use super::{Link, Settings};
use crate::backoff::Backoff;
use crate::limits::SCRIPT_HANG_WAITS;
use crate::primary::NoVoteReason;

/// It advises no restart: one silent host with replicas blocks several primaries, whose restart would lose a majority's data.
const REASON: &str = "answers PING, but no script: its writes are paused, wait for a silent replica, or are deadlocked, as by SCRIPT FLUSH";

/// Returns once a script is answered, or the server fails in another way.
pub(super) async fn outwait(link: &Link, settings: &Settings) {
    let mut patience = Backoff::between(SCRIPT_HANG_WAITS[0], SCRIPT_HANG_WAITS[1]);
    while timeout(patience.next_delay(), try_script(link, settings)).await.is_err() {}
}

async fn try_script(link: &Link, settings: &Settings) -> Option<()> {
    let limit = settings.connect_timeout;
    let connect = async || {
        let mut wire = timeout(limit, Wire::connect(settings)).await.ok()?.ok()?;
        ping(&mut wire, limit).await.map(|()| wire)
    };
    let mut caller = connect().await?;
    let watch = async {
        sleep(limit).await;
        // One connection throughout, so that another server at this address ends the wait.
        let mut witness = connect().await?;
        loop {
            sleep(settings.probe_interval).await;
            ping(&mut witness, limit).await?;
            link.disconnect(&NoVoteReason::Other(REASON.into()));
        }
    };
    let script: [&[u8]; 6] = [b"EVAL", b"return 0", b"1", &settings.keys.trial, b"0", b"1"];
    tokio::select! {
        biased;
        _ = caller.ask(&script) => Some(()),
        failed = watch => failed,
    }
}

async fn ping(wire: &mut Wire, limit: Duration) -> Option<()> {
    timeout(limit, wire.ask(&[b"TIME"])).await.ok()?.ok().map(drop)
}
