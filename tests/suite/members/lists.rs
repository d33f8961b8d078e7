//! Two proxies with different lists of primaries never both grant the same lock. For example, {1, 2, 3} and {1, 4, 5}
//! share a primary, but their majorities need not overlap.

use std::time::Duration;

use support::{Fleet, Kind, Proxy, Relay, eventually, unique_key};

use super::{LONGEST, options, proxy, states};
use crate::common::texts::error;
use crate::common::{PROXY, granted, reasons, relays, start};

/// A wait that outlasts a quarantine.
const LONG: Duration = Duration::from_millis(3_500);

/// Asserts that a proxy whose configuration omits two of the set's three members reports them as `not_configured`, and
/// grants no lock.
async fn is_left_out(fleet: &Fleet, proxy: &Proxy) {
    let absent = async || {
        let states = states(proxy).await;
        [1, 2].iter().all(|&index| states.contains(&(fleet[index].address(), "not_configured".to_owned())))
    };
    eventually(absent, "the members that it lacks to be shown").await;
    let refusal = async || reasons(&proxy.command(&["RLOCK", &unique_key("job"), LONGEST]).await);
    let alone = async || refusal().await.0 == error::no_quorum(1, 3, 2);
    eventually(alone, "the vote of the one primary that both have").await;
    let (_, why) = refusal().await;
    assert!(why.iter().any(|(address, reason)| *address == fleet[1].address() && reason.contains("not configured")));
}

#[apply(simulated)]
async fn a_second_list_grants_nothing_beside_the_first() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let first = proxy(&fleet, &[0, 1, 2]).await;
    let second = Proxy::start(PROXY, options(&fleet, &[0, 3, 4])).await;
    is_left_out(&fleet, &second).await;
    tokio::time::sleep(LONG).await;
    is_left_out(&fleet, &second).await;
    granted(&first.command(&["RLOCK", &unique_key("job"), LONGEST]).await);
    for index in [3, 4] {
        assert_eq!(fleet[index].get("redlock-proxy:marker").await, None, "no member is left as it is");
    }
}

/// Two proxies are configured with lists of primaries that have only one in common, which is down when the second proxy
/// starts. That proxy must not found a set of its own.
#[apply(simulated)]
async fn a_second_list_waits_for_the_shared_primary() {
    let mut fleet = Fleet::start(Kind::any(), 5).await;
    let first = proxy(&fleet, &[0, 1, 2]).await;
    let shared = fleet[0].address();
    fleet[0].kill();
    let second = Proxy::start(PROXY, options(&fleet, &[0, 3, 4]).set("new_set", "wait")).await;
    tokio::time::sleep(LONG).await;
    granted(&first.command(&["RLOCK", &unique_key("job"), LONGEST]).await);
    let (head, why) = reasons(&second.command(&["RLOCK", &unique_key("job"), LONGEST]).await);
    assert_eq!(head, error::no_quorum(0, 3, 2));
    assert!(why.iter().any(|(_, reason)| reason.contains(&format!("begins when {shared} can be used"))), "{why:?}");
    // It restarts empty. The first proxy knows which set it belongs to.
    fleet[0].restart().await;
    is_left_out(&fleet, &second).await;
}

#[apply(simulated)]
async fn proxies_may_know_the_primaries_by_different_names() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let direct = proxy(&fleet, &[0, 1, 2]).await;
    let tunnels = relays(&fleet);
    let addresses: Vec<String> = tunnels.iter().map(Relay::address).collect();
    let behind = start(crate::common::patient(addresses).set("max_ttl_ms", LONGEST)).await;
    let key = unique_key("job");
    granted(&behind.command(&["RLOCK", &key, LONGEST]).await);
    assert!(direct.command(&["RLOCK", &key, LONGEST]).await.is_null());
}
