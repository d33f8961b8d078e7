//! An older proxy leaves a member in its grace period alone, and uses it again afterwards.

use support::{Fleet, Kind, Proxy, Value, eventually, run_program};

use super::{grace_periods, lose};
use crate::common::{former, granted, patient, settled, start, voters};

#[tokio::test]
async fn an_older_proxy_neither_refills_a_member_in_its_grace_period_nor_ends_that() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let options = patient(fleet.addresses()).set("max_ttl_ms", 18_000).set("node_timeout_ms", 1_000);
    // This drift bars only its own refills, for which it would end the grace period.
    let drifting = options.clone().set("clock_drift_factor", "0.06");
    let proxy = start(drifting.clone()).await;
    // Releases from 0.7 on would end it too.
    let version = run_program(&former().display().to_string(), &["--version"], &[]).await.stdout;
    let is_older = (1..7).any(|minor| version.starts_with(format!("redlock-proxy 0.{minor}.").as_bytes()));
    let options = if is_older { options } else { drifting };
    let old = Proxy::start(former(), options.await_ready()).await;
    let mut holder = proxy.connect().await;
    let lock = granted(&holder.call(&["RLOCK", "job", "18000", "SESSION"]).await);
    settled(&proxy).await;
    lose(&mut fleet, 2).await;
    eventually(async || grace_periods(&proxy).await == 2, "the grace periods").await;

    // With two sound members, a refill would be possible.
    let marker = fleet[0].get("redlock-proxy:marker").await.expect("it is marked");
    eventually(async || fleet[0].exists("job").await, "the reclaim").await;
    fleet[0].command(&["SET", "redlock-proxy:marker", &marker.replace("grace", "sound")]).await;
    voters(&old, 3).await;
    assert!(!old.log().contains("refilled from") && !proxy.log().contains("refilled from"));
    assert!(old.command(&["RLOCK", "job", "18000"]).await.is_null());
    voters(&proxy, 3).await;
    assert_eq!(holder.call(&["RUNLOCK", "job", &lock.token]).await, Value::Integer(1));
}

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
    let old = Proxy::start(former(), options).await;
    let is_understood = async || !format!("{:?}", old.command(&["RPRIMARIES"]).await).contains("another set");
    eventually(is_understood, "the older proxy to accept the members").await;
}
