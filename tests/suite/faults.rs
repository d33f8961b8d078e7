//! Primaries that fail while locks are held.
//!
//! Each failure mode is tested on a minority and on a majority. A failed minority must be visible only in INFO: every
//! command completes in about one round trip, which the tests check by configuring a much longer timeout. With a failed
//! majority, every command returns NOQUORUM with each primary's reason, and no records remain after the primaries
//! recover.

use std::time::Duration;

use support::{Fault, Kind, Value, eventually, unique_key};

use crate::common::texts::{error, reason};
use crate::common::{LONGEST_TTL, Rig, every_primary_holds, granted, primary_field, reasons, take_with_retries, timed};

/// A failure mode of a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// The primary is killed with SIGKILL: connections are reset, new ones are refused, and its data is lost.
    Killed,
    /// The primary is paused with SIGSTOP: the kernel accepts connections and commands, but the server does not reply.
    Stopped,
    /// All traffic between the proxy and the primary is silently dropped, in both directions.
    BlackHoled,
    /// Connections to the primary are reset and new ones are refused, but its process and its data survive.
    Refusing,
}

impl Failure {
    async fn rig(self, kind: Kind, count: usize, settings: &[(&str, u64)]) -> Rig {
        match self {
            Self::Killed => Rig::restarting(kind, count, settings).await,
            Self::Stopped => Rig::direct(kind, count, settings).await,
            Self::BlackHoled | Self::Refusing => Rig::relayed(kind, count, settings).await,
        }
    }

    fn inject(self, rig: &mut Rig, victims: usize) {
        for victim in 0..victims {
            match self {
                Self::Killed => rig.fleet[victim].kill(),
                Self::Stopped => rig.fleet[victim].pause(),
                Self::BlackHoled => rig.relays[victim].set_both(Fault::BlackHole),
                Self::Refusing => {
                    rig.relays[victim].refuse();
                    rig.relays[victim].reset();
                }
            }
        }
    }

    async fn heal(self, rig: &mut Rig, victims: usize) {
        for victim in 0..victims {
            match self {
                Self::Killed => rig.fleet[victim].restart().await,
                Self::Stopped => rig.fleet[victim].resume(),
                Self::BlackHoled => {
                    // A connection that has lost bytes cannot be resumed.
                    rig.relays[victim].reset();
                    rig.relays[victim].heal();
                }
                Self::Refusing => rig.relays[victim].accept(),
            }
        }
    }

    /// Returns whether a NOQUORUM error may give `reason` for a primary that fails in this way, including before the
    /// proxy has detected the failure.
    fn explains(self, reason: &str) -> bool {
        let timed_out = reason.starts_with(reason::TIMED_OUT) && reason.ends_with(" ms");
        match self {
            Self::Killed | Self::Refusing => [reason::REFUSED, "connection lost", "not connected"].contains(&reason),
            Self::Stopped | Self::BlackHoled => timed_out,
        }
    }

    /// Returns whether `reason` is what a NOQUORUM error should give for the primary once the proxy has detected this
    /// failure.
    fn is_explained_by(self, reason: &str) -> bool {
        match self {
            Self::Killed | Self::Refusing => reason == reason::REFUSED,
            Self::Stopped | Self::BlackHoled => self.explains(reason),
        }
    }
}

#[apply(simulated)]
async fn minority_killed_every_command_works_promptly() {
    minority_down(Failure::Killed).await;
}

#[apply(simulated)]
async fn minority_stopped_every_command_works_promptly() {
    minority_down(Failure::Stopped).await;
}

#[apply(simulated)]
async fn minority_unreachable_every_command_works_promptly() {
    minority_down(Failure::BlackHoled).await;
}

#[apply(simulated)]
async fn minority_refusing_every_command_works_promptly() {
    minority_down(Failure::Refusing).await;
}

#[apply(simulated)]
async fn majority_killed_every_command_is_noquorum_with_reasons() {
    majority_down(Failure::Killed).await;
}

#[apply(simulated)]
async fn majority_stopped_every_command_is_noquorum_with_reasons() {
    majority_down(Failure::Stopped).await;
}

#[apply(simulated)]
async fn majority_unreachable_every_command_is_noquorum() {
    majority_down(Failure::BlackHoled).await;
}

#[apply(simulated)]
async fn majority_refusing_every_command_is_noquorum_with_reasons() {
    majority_down(Failure::Refusing).await;
}

/// How long the proxy under test waits for a primary's reply. A command that waits for a failed primary takes this
/// long, and any other takes less than half as long.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

async fn minority_down(failure: Failure) {
    let timeout = u64::try_from(NODE_TIMEOUT.as_millis()).expect("a few seconds");
    for (&kind, primaries) in Kind::all().iter().flat_map(|kind| [(kind, 3), (kind, 5)]) {
        let settings = [("node_timeout_ms", timeout), ("silence_timeout_ms", 2 * timeout)];
        let mut rig = failure.rig(kind, primaries, &settings).await;
        let mut client = rig.proxy.connect().await;
        let held = unique_key("held");
        let token = granted(&client.call(&["RLOCK", &held, LONGEST_TTL]).await).token;
        // A grant does not wait for the slowest primary, but this lock must be on all of them.
        every_primary_holds(&rig.fleet, &held, &token).await;

        failure.inject(&mut rig, primaries / 2);
        let case = format!("{failure:?}, {kind} x {primaries}");
        // The first commands run before the fault is detected, the later ones after. None may wait for it.
        for turn in 0..3 {
            let mut call = async |arguments: &[&str]| {
                let (reply, took) = timed(client.call(arguments)).await;
                assert!(took < NODE_TIMEOUT / 2, "{case}, turn {turn}: {arguments:?} took {took:?}: {reply:?}");
                reply
            };
            assert!(call(&["RLOCK", &held, LONGEST_TTL]).await.is_null(), "{case}: the lock is held");
            assert!(call(&["REXTEND", &held, &token, LONGEST_TTL]).await.integer() > 50_000, "{case}");
            let free = unique_key("free");
            let other = granted(&call(&["RLOCK", &free, LONGEST_TTL]).await);
            assert!(other.validity > 50_000, "{case}: {other:?}");
            assert_eq!(call(&["RUNLOCK", &free, &other.token]).await, Value::Integer(1), "{case}");
            assert_eq!(call(&["RUNLOCK", &free, &other.token]).await, Value::Integer(0), "{case}");
        }
        let (reply, took) = timed(client.call(&["RUNLOCK", &held, &token])).await;
        assert_eq!(reply, Value::Integer(1), "{case}");
        assert!(took < NODE_TIMEOUT / 2, "{case}: RUNLOCK took {took:?}");
    }
}

async fn majority_down(failure: Failure) {
    for (&kind, primaries) in Kind::all().iter().flat_map(|kind| [(kind, 3), (kind, 5)]) {
        let settings = [("node_timeout_ms", 1_000), ("silence_timeout_ms", 1_500), ("connect_timeout_ms", 1_500)];
        let mut rig = failure.rig(kind, primaries, &settings).await;
        let (held, free) = (unique_key("held"), unique_key("free"));
        let token = take_with_retries(&rig.proxy, &held, LONGEST_TTL).await.token;
        every_primary_holds(&rig.fleet, &held, &token).await;

        let victims = primaries / 2 + 1;
        failure.inject(&mut rig, victims);
        for turn in 0..2 {
            for command in [
                &["RLOCK", &free, LONGEST_TTL][..],
                &["RLOCK", &held, LONGEST_TTL],
                &["REXTEND", &held, &token, LONGEST_TTL],
                &["RUNLOCK", &held, &token],
            ] {
                let case = format!("{failure:?}, {kind} x {primaries}, turn {turn}, {command:?}");
                let (reply, took) = timed(rig.proxy.command(command)).await;
                assert!(took < Duration::from_secs(10), "{case} took {took:?}, with a timeout of 1 s");
                let (summary, reasons) = reasons(&reply);
                let (answered, needed) = (primaries - victims, primaries / 2 + 1);
                let expected = error::no_quorum(answered, primaries, needed);
                assert_eq!(summary, expected, "{case}: {reply:?}");
                let named: Vec<_> = reasons.iter().map(|(address, _)| address.clone()).collect();
                assert_eq!(named, (0..victims).map(|victim| rig.address(victim)).collect::<Vec<_>>(), "{case}");
                for (_, reason) in &reasons {
                    assert!(failure.explains(reason), "{case}: {reason}");
                }
            }
            // Make sure that the proxy has detected the fault before the next iteration.
            for victim in 0..victims {
                let down = async || primary_field(&rig.proxy, victim, "state").await == "down";
                eventually(down, "the proxy to know of the fault").await;
            }
        }
        let known = async || {
            let (_, reasons) = reasons(&rig.proxy.command(&["RLOCK", &free, LONGEST_TTL]).await);
            reasons.iter().all(|(_, reason)| failure.is_explained_by(reason))
        };
        eventually(known, format_args!("the reasons of {failure:?}")).await;

        failure.heal(&mut rig, victims).await;
        rig.settled().await;
        assert_eq!(rig.fleet.holding(&free).await, 0, "{failure:?}: what was not granted is withdrawn");
        assert_eq!(rig.fleet.holding(&held).await, 0, "{failure:?}: what was released is gone");
        take_with_retries(&rig.proxy, &free, LONGEST_TTL).await;
    }
}
