//! A failover behind one address: a replica is promoted, and the old server lives on.
//!
//! New connections reach the new server, and open ones stay with the old one. Some proxies are made to reconnect, so
//! that two servers answer for one member. The old server still has a valid marker.

use std::time::Duration;

use support::{Relay, Server, ServerOptions, TIMEOUT, Value};
use tokio::time::{sleep, timeout};

use crate::plan::{PlannedFault, SITES};
use crate::rig::Rig;

/// One in this many injected failovers ends by switching back to the old server.
const FAILBACK_IN: u64 = 4;
/// The maximum delay, in milliseconds, between promoting a replica and sending the proxies to it. The new server misses
/// the writes made in that time.
const LAG_MS: u64 = 200;

/// Fails over from `server`, the test's server number `index`, to a new replica while both keep running, and sometimes
/// back again. Finally kills the one that is no longer used, and leaves the other in `server`.
pub(crate) async fn replace(rig: &Rig, fault: &PlannedFault, index: usize, server: &mut Server) {
    let mut successor = Server::start(rig.kind, ServerOptions::default()).await;
    replicate(&successor, server).await;
    successor.promote().await;

    let [_, lag, first, second, ..] = fault.detail.to_le_bytes().map(u64::from);
    sleep(Duration::from_millis(lag % LAG_MS)).await;
    let mut retired = std::mem::replace(server, successor);
    // The same sites reconnect to every primary of this fault, so that their quorums can avoid the others'.
    let reconnecting = [first, second].map(|site| usize::try_from(site).expect("a byte") % SITES);
    redirect(rig, index, server, &reconnecting);
    sleep(fault.lasts).await;

    if fails_back(fault) {
        // The address returns to the old server, which has missed everything that the new one granted.
        std::mem::swap(server, &mut retired);
        redirect(rig, index, server, &reconnecting[..1]);
        sleep(fault.lasts / 2).await;
    }
    retired.kill();
}

pub(crate) fn fails_back(fault: &PlannedFault) -> bool {
    fault.detail.is_multiple_of(FAILBACK_IN)
}

/// Makes `replica` follow `master` and waits until it has synchronized. Duplicates `Server::replicate`, whose future is
/// not `Send`.
async fn replicate(replica: &Server, master: &Server) {
    assert_eq!(replica.command(&["REPLICAOF", "127.0.0.1", &master.port().to_string()]).await, Value::ok());
    let synchronized = async {
        while replica.info("master_link_status").await.as_deref() != Some("up") {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, synchronized).await.expect("a replica synchronizes");
}

/// Sends all new connections to `server`, and resets the open connections of the `reconnecting` sites.
fn redirect(rig: &Rig, index: usize, server: &Server, reconnecting: &[usize]) {
    rig.set_port(index, server.port());
    let relays: Vec<&Relay> = rig.relays.iter().map(|of_proxy| &of_proxy[index]).collect();
    for relay in &relays {
        relay.redirect(server.address());
    }
    for relay in reconnecting.iter().flat_map(|site| relays[*site..].iter().step_by(SITES)) {
        relay.reset();
    }
}
