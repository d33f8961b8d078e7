//! How long a refill waits before it copies. The tests read the wait from the announced progress.

use support::{Fleet, Kind, Proxy, eventually};

use super::{options, refilled};
use crate::common::{primary_field, start};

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

#[apply(simulated)]
async fn by_default_a_refill_does_not_wait() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses())).await;
    assert_eq!(expected_seconds(&mut fleet, &proxy).await, 1);
    refilled(&proxy).await;
}

#[apply(simulated)]
async fn refill_wait_ms_raises_the_wait() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses()).set("refill_wait_ms", 60_000)).await;
    assert!(expected_seconds(&mut fleet, &proxy).await > 30);
    assert_eq!(primary_field(&proxy, 0, "state").await, "quarantined");
}
