//! The marker of a grace period is a lease.

use support::{Fleet, Kind, Proxy, eventually};

use super::{grace_periods, lose};
use crate::common::{former, granted, patient, start};

#[tokio::test]
async fn a_grace_period_lasts_only_while_a_proxy_renews_it() {
    const MARKER: &str = "redlock-proxy:marker";
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("max_ttl_ms", 60_000);
    let proxy = start(options.clone()).await;
    let lock = granted(&proxy.command(&["RLOCK", "job", "60000"]).await);
    lose(&mut fleet, 2).await;
    assert!(super::reclaim(&proxy, "job", &lock.token).await.integer() > 0);
    eventually(async || grace_periods(&proxy).await == 2, "the grace periods").await;
    let mut left = fleet[0].pttl(MARKER).await;
    let is_renewed = async || std::mem::replace(&mut left, fleet[0].pttl(MARKER).await) < left;
    eventually(is_renewed, "the marker to be renewed").await;

    drop(proxy);
    eventually(async || fleet.holding(MARKER).await == 1, "the markers to expire").await;
    let next = Proxy::start(former(), options).await;
    let is_understood = async || !format!("{:?}", next.command(&["RPRIMARIES"]).await).contains("another set");
    eventually(is_understood, "the next proxy to accept the members").await;
}
