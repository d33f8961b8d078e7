//! How long a refill waits before it copies. The tests read the wait from the announced progress.

use futures_util::future::join_all;
use support::{Fleet, Kind, Proxy, Value, eventually};

use super::{options, refilled};
use crate::common::{primary_field, start};

/// The command that creates an ACL user with the permissions that the manual lists.
const USER: &str = "ACL SETUSER redlock on >secret ~* &* -@all +info +time +client +eval +evalsha +set +get +mget +del +pttl \
                    +pexpire +scan +strlen +publish +subscribe +zadd +zcount +zrange +zrem +zremrangebyscore +zscore";

/// Flushes the first primary until RPRIMARIES shows a refill in progress. Returns the proxy's estimate of the seconds
/// until that primary votes again.
async fn expected_seconds(fleet: &mut Fleet, proxy: &Proxy) -> u64 {
    let mut seconds = None;
    let is_observed = async || {
        let primary = proxy.command(&["RPRIMARIES"]).await.items()[0].clone();
        if primary.field("state").is_some_and(|state| state.text() == "up") {
            fleet[0].flushall().await;
        }
        let status = format!("{:?}", primary.field("refill"));
        seconds = status.split_once("votes in ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        seconds.is_some()
    };
    eventually(is_observed, "the progress of a refill").await;
    seconds.expect("it was observed")
}

#[tokio::test]
async fn the_wait_is_long_only_while_version_0_3_is_connected() {
    join_all(Kind::all().iter().map(|kind| waits_for_version_0_3(*kind))).await;
}

async fn waits_for_version_0_3(kind: Kind) {
    let mut fleet = Fleet::start(kind, 3).await;
    for server in fleet.iter() {
        assert_eq!(server.command(&USER.split(' ').collect::<Vec<_>>()).await, Value::ok());
    }
    let addresses = fleet.addresses().iter().map(|address| format!("redis://redlock:secret@{address}")).collect();
    let proxy = start(options(addresses)).await;
    assert_eq!(expected_seconds(&mut fleet, &proxy).await, 1, "{kind}");
    refilled(&proxy).await;

    let mut old_link = fleet[2].connect().await;
    old_link.call(&["CLIENT", "SETNAME", "redlock-proxy/2"]).await;
    eventually(async || expected_seconds(&mut fleet, &proxy).await > 2, "the long wait").await;
}

#[tokio::test]
async fn refill_wait_ms_raises_the_wait() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses()).set("refill_wait_ms", 60_000)).await;
    assert!(expected_seconds(&mut fleet, &proxy).await > 30);
    assert_eq!(primary_field(&proxy, 0, "state").await, "quarantined");
}
