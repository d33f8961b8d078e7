//! Only a `max_ttl_ms` that the operator wrote raises the value that the primaries store.

use support::{Fleet, Kind, Proxy, Relay, eventually, run_program};

use super::{LONGEST, options, proxy};
use crate::common::{PROXY, counted, no_primary_holds, patient, relays, start, voters};

async fn stored(fleet: &Fleet) -> Vec<String> {
    let markers = fleet.get("redlock-proxy:marker").await;
    markers.iter().flatten().filter_map(|marker| marker.split(' ').nth(3).map(str::to_owned)).collect()
}

/// Runs a job directly on the primaries, and returns its stderr.
async fn run_job(fleet: &Fleet, settings: &[&str]) -> String {
    let primaries = fleet.addresses().join(",");
    let run = ["run", "--primary", &primaries, "--ttl", "2s", "--wait", "20s"];
    let output = run_program(PROXY, &[&run, settings, &["job", "--", "true"]].concat(), &[]).await;
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).expect("UTF-8")
}

#[tokio::test]
async fn a_job_raises_it_only_when_told_to_and_says_so() {
    const RAISED: &str = "max_ttl_ms is raised from 2000 to 60000";
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = proxy(&fleet, &[0, 1, 2]).await;
    run_job(&fleet, &[]).await;
    assert_eq!(stored(&fleet).await, [LONGEST; 3]);

    let stderr = run_job(&fleet, &["--set", "max_ttl_ms=60000"]).await;
    assert!(stderr.contains(RAISED), "{stderr}");
    assert_eq!(stored(&fleet).await, ["60000"; 3]);
    proxy.wait_for_log(RAISED).await;
}

#[apply(simulated)]
async fn a_default_is_not_written_after_a_data_loss() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    drop(proxy(&fleet, &[0, 1, 2]).await);
    let proxy = start(patient(fleet.addresses())).await;
    fleet[0].flushall().await;
    counted(&proxy, "quarantines", 1).await;
    voters(&proxy, 3).await;
    assert_eq!(stored(&fleet).await, [LONGEST; 3]);
}

#[apply(simulated)]
async fn a_request_from_before_the_first_connection_is_long_if_it_exceeds_it() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    // The set has waited, and so is young.
    drop(start(options(&fleet, &[0, 1, 2]).set("new_set", "wait")).await);
    let relays = relays(&fleet);
    relays.iter().for_each(Relay::refuse);
    let proxy = Proxy::start(PROXY, patient(relays.iter().map(Relay::address))).await;
    let mut client = proxy.connect().await;
    client.send(&["RLOCK", "job", "60000", "WAIT", "30000"]).await;
    eventually(async || proxy.counter("waiters").await == 1, "the request to wait").await;
    relays.iter().for_each(Relay::accept);
    let reply = client.read_reply().await;
    assert!(reply.is_error_with("NOQUORUM young set"), "{reply:?}");
    no_primary_holds(&fleet, "job").await;
}
