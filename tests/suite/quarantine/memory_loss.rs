//! A lock is held on two of three primaries, and one of the two loses its data.

use support::{Fault, Fleet, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually, unique_key};

use super::{MARKER, Quarantine, markers, state};
use crate::common::{LONGEST_TTL, Lock, granted, primary_field, reasons, start};

/// The ways in which a primary can lose data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DataLoss {
    RestartEmpty,
    RestartFromSnapshot,
    Flush,
    /// The primary is replaced, at the same address, by a replica that lags behind it.
    Failover,
    /// The primary becomes a replica of a server with outdated data, and is then promoted again, without a restart.
    DemotedAndPromoted,
}

impl DataLoss {
    const ALL: [Self; 5] =
        [Self::RestartEmpty, Self::RestartFromSnapshot, Self::Flush, Self::Failover, Self::DemotedAndPromoted];

    fn reasons(self) -> &'static [&'static str] {
        match self {
            Self::RestartEmpty | Self::RestartFromSnapshot => &["restarted"],
            // Uptime is in whole seconds, so a replica that has just started looks like a restart.
            Self::Failover => &["failed over", "restarted"],
            Self::Flush => &["flushed"],
            Self::DemotedAndPromoted => &["role changed"],
        }
    }
}

/// A test fixture in which a lock is held on only the first two of three primaries. The holder's proxy cannot reach the
/// third primary, but the proxy of a competing client can.
struct Stage {
    fleet: Fleet,
    /// A former replica of the second primary, detached before the lock was acquired.
    stale_replica: Server,
    rival: Proxy,
    key: String,
    lock: Lock,
    holder: Proxy,
}

impl Stage {
    async fn set(kind: Kind, quarantine: Quarantine) -> Self {
        let fleet = Fleet::start(kind, 3).await;
        let relay = Relay::start(fleet[2].address());
        let holder = start(quarantine.options([fleet[0].address(), fleet[1].address(), relay.address()])).await;
        let rival = start(quarantine.options(fleet.addresses())).await;
        let mut stale_replica = Server::start(kind, ServerOptions::default()).await;
        stale_replica.replicate(&fleet[1]).await;
        stale_replica.promote().await;

        relay.set_both(Fault::BlackHole);
        let key = unique_key("trap39");
        let lock = granted(&holder.command(&["RLOCK", &key, LONGEST_TTL]).await);
        // Reset the connections, so that the dropped requests never arrive.
        relay.reset();
        relay.refuse();
        assert!(!fleet[2].exists(&key).await);
        Self { fleet, stale_replica, rival, key, lock, holder }
    }

    async fn forget(&mut self, forgetting: DataLoss, quarantine: Quarantine) {
        let forgetful = &mut self.fleet[1];
        match forgetting {
            DataLoss::RestartEmpty => forgetful.restart().await,
            DataLoss::RestartFromSnapshot => {
                // The snapshot has the state from before the lock: the marker, but no record.
                forgetful.del(&self.key).await;
                forgetful.save().await;
                forgetful.restart().await;
                assert_eq!(forgetful.exists(MARKER).await, quarantine == Quarantine::Auto);
            }
            DataLoss::Flush => forgetful.flushall().await,
            DataLoss::Failover => {
                forgetful.kill();
                self.stale_replica.move_to(forgetful.port()).await;
            }
            DataLoss::DemotedAndPromoted => {
                forgetful.replicate(&self.stale_replica).await;
                eventually(async || state(&self.rival, 1).await == "replica", "its role to be noticed").await;
                forgetful.promote().await;
            }
        }
        if forgetting != DataLoss::Flush {
            let reconnected = async || primary_field(&self.rival, 1, "reconnects").await != "0";
            eventually(reconnected, "it to be connected again").await;
        }
        let is_back = async || state(&self.rival, 1).await == quarantine.state();
        eventually(is_back, format_args!("it to answer after {forgetting:?}")).await;
        // A server with threads has several links, which reconnect one by one.
        let is_reached =
            async || !format!("{:?}", self.rival.command(&["RINSPECT", &self.key]).await).contains("unknown");
        eventually(is_reached, "the key's link to be connected").await;
    }
}

/// A lock is held on two of three primaries, and one of the two loses its data. A second client gets the lock only if
/// quarantine is turned off.
#[tokio::test]
async fn primary_that_lost_its_data_grants_no_second_holder() {
    for &kind in Kind::all() {
        for forgetting in DataLoss::ALL {
            for quarantine in Quarantine::BOTH {
                let mut stage = Stage::set(kind, quarantine).await;
                stage.forget(forgetting, quarantine).await;
                let second = Lock::of(&stage.rival.command(&["RLOCK", &stage.key, LONGEST_TTL]).await);
                let case = format!("{forgetting:?} on {kind}, {quarantine:?}");
                if quarantine == Quarantine::Off {
                    assert!(second.is_some(), "{case}: no second client gets the lock, so the scenario proves nothing");
                    continue;
                }
                assert_eq!(second, None, "{case}: {:?} holds it", stage.lock);
                let inspected = stage.rival.command(&["RINSPECT", &stage.key]).await;
                assert!(format!("{inspected:?}").contains("quarantined"), "{inspected:?}");
                let shown = stage.rival.command(&["RPRIMARIES"]).await;
                let is_shown = |reason: &&str| format!("{shown:?}").contains(&format!("quarantined: {reason}"));
                assert!(forgetting.reasons().iter().any(is_shown), "{case}: {shown:?}");
                // The holder's release is still sent to the quarantined primary, but its vote does not count.
                let answer = stage.holder.command(&["RUNLOCK", &stage.key, &stage.lock.token]).await;
                assert!(answer.is_error_with("NOQUORUM"), "{answer:?}");
            }
        }
    }
}

/// After a primary is flushed, another proxy writes a new marker to it. The first proxy must still notice the flush,
/// which it would miss if it only checked that the key exists.
#[tokio::test]
async fn flush_is_seen_even_after_another_proxy_marked_again() {
    for &kind in Kind::all() {
        for quarantine in Quarantine::BOTH {
            let mut stage = Stage::set(kind, quarantine).await;
            let options = quarantine.options(stage.fleet.addresses()).set("probe_interval_ms", 60_000);
            // A further link's handshake, or a link's first probe, could come after the flush.
            let blind = start(options.set("links_per_primary", 1)).await;
            blind.command(&["RINSPECT", &stage.key]).await;
            crate::common::settled(&blind).await;
            stage.fleet[1].flushall().await;
            if quarantine == Quarantine::Auto {
                let marked = async || stage.fleet[1].exists(MARKER).await;
                eventually(marked, "the other proxy to mark it").await;
            }
            assert_eq!(state(&blind, 1).await, "up", "it has not looked since");
            let second = Lock::of(&blind.command(&["RLOCK", &stage.key, LONGEST_TTL]).await);
            assert_eq!(second.is_some(), quarantine == Quarantine::Off, "{kind}, {quarantine:?}");
            assert_eq!(state(&blind, 1).await, quarantine.state());
        }
    }
}

/// All primaries restart empty while a lock is held. The running proxy must ignore their votes rather than treat them
/// as a new set.
#[apply(simulated)]
async fn set_restarted_under_a_running_proxy_is_quarantined() {
    for &kind in Kind::all() {
        for quarantine in Quarantine::BOTH {
            let mut fleet = Fleet::start(kind, 3).await;
            let proxy = start(quarantine.options(fleet.addresses())).await;
            let key = unique_key("trap39");
            granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
            for index in 0..3 {
                fleet[index].restart().await;
            }
            let again = async || {
                let mut back = 0;
                for index in 0..3 {
                    let reconnects = primary_field(&proxy, index, "reconnects").await;
                    back += usize::from(reconnects != "0" && state(&proxy, index).await == quarantine.state());
                }
                back == 3
            };
            eventually(again, "all to be connected again").await;
            // A primary with several threads has several links, and the key's own may be the last to reconnect.
            let mut reply = Value::ok();
            let is_connected = async || {
                reply = proxy.command(&["RLOCK", &key, LONGEST_TTL]).await;
                !(reply.is_error_with("NOQUORUM") && reply.text().contains(" connect"))
            };
            eventually(is_connected, "the key's links to be connected again").await;
            if quarantine == Quarantine::Off {
                assert!(Lock::of(&reply).is_some(), "{reply:?}");
                continue;
            }
            let (_, reasons) = reasons(&reply);
            assert_eq!(reasons.len(), 3);
            for (address, reason) in reasons {
                assert!(
                    reason.starts_with("quarantined for ") && reason.ends_with(" ms: restarted"),
                    "{address} {reason}"
                );
            }
            let marked = async || {
                markers(&fleet).await.iter().flatten().filter(|marker| marker.ends_with("forgot")).count() == 3
            };
            eventually(marked, "all to be marked").await;
        }
    }
}
