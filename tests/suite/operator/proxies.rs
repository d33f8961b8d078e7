//! A restart is allowed only if every proxy can spare a primary, and no failed proxy forbids it.

use std::path::Path;

use support::{Fleet, Kind, Proxy, Relay, eventually};
use tokio::process::Command;

use super::primaries;
use crate::common::{PROXY, draining, former, patient, relays, start, voters};

/// Starts a proxy that has lost its route to the first primary, which has no fault itself.
async fn missing_first(binary: impl AsRef<Path>, routes: &[Relay]) -> Proxy {
    let proxy = Proxy::start(binary, patient(routes.iter().map(Relay::address))).await;
    voters(&proxy, 3).await;
    routes[0].refuse();
    routes[0].reset();
    voters(&proxy, 2).await;
    proxy
}

#[tokio::test]
async fn another_proxy_that_misses_a_primary_forbids_a_restart() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let asked = start(patient(fleet.addresses())).await;
    let routes = relays(&fleet);
    let other = missing_first(PROXY, &routes).await;

    let refusal = primaries(&asked, &["--wait", "1s"]).await.expect_err("the other proxy would lose its quorum");
    assert!(refusal.contains(&format!(":{}, 2 of 3 vote", other.port())), "{refusal}");
    assert!(refusal.contains(&routes[0].address()) && refusal.contains("--accept other_proxy"), "{refusal}");
    primaries(&asked, &["--accept", "other_proxy"]).await.expect("the operator has accepted it");

    routes[0].accept();
    primaries(&asked, &["--wait", "1m"]).await.expect("all proxies have all votes");
    assert_eq!(other.counter("primaries_voting").await, 3);
}

#[tokio::test]
async fn a_proxy_that_is_frozen_dead_draining_or_of_another_set_forbids_nothing() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let asked = start(patient(fleet.addresses())).await;

    let routes = relays(&fleet);
    let other = missing_first(PROXY, &routes).await;
    other.pause();
    primaries(&asked, &[]).await.expect("it is frozen");
    other.kill();
    primaries(&asked, &[]).await.expect("it is dead");

    let leaving = start(patient(fleet.addresses())).await;
    let mut holder = leaving.connect().await;
    holder.call(&["RLOCK", "job", "30000", "SESSION"]).await;
    leaving.terminate();
    draining(&leaving).await;
    primaries(&asked, &["--accept", "unrepaired"]).await.expect("it is draining");

    let routes = relays(&fleet);
    let stranger = start(patient(routes.iter().map(Relay::address)).set("key_prefix", "other:")).await;
    routes[0].refuse();
    routes[0].reset();
    voters(&stranger, 2).await;
    let checked = format!("{:?}", asked.command(&["RPRIMARIES", "CHECK"]).await);
    assert!(!checked.contains("other_proxy"), "{checked}");
}

#[tokio::test]
async fn a_proxy_that_awaits_its_upgrade_can_forbid_a_restart() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let asked = start(patient(fleet.addresses())).await;
    let routes = relays(&fleet);
    let _older = missing_first(former(), &routes).await;

    let checked = format!("{:?}", asked.command(&["RPRIMARIES", "CHECK"]).await);
    assert!(checked.contains("other_proxy"), "{checked}");
}

#[tokio::test]
async fn a_job_with_an_old_list_of_primaries_forbids_nothing() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    // The check repairs the job's lock, which takes several of these timeouts.
    let asked = start(patient(fleet.addresses()).set("node_timeout_ms", 900)).await;

    // Its third primary has been replaced, and is gone.
    let mut job = Command::new(PROXY);
    job.args(["run", "--wait", "1m"]).kill_on_drop(true);
    for address in [&fleet[0].address(), &fleet[1].address(), "127.0.0.1:1"] {
        job.args(["--primary", address]);
    }
    let mut job = job.args(["job", "sleep", "60"]).spawn().expect("it starts");
    eventually(async || fleet.holding("job").await >= 2, "the job to get its lock").await;

    primaries(&asked, &["--wait", "20s"]).await.expect("only proxies are asked");
    assert_eq!(job.try_wait().expect("a status"), None);
}
