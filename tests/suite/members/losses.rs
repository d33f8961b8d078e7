//! When members lose their membership records, the set never splits and always recovers.

use std::time::Duration;

use support::{Fleet, Kind, Proxy, Relay, Value, eventually, unique_key};

use super::{LONGEST, apply, options, options_at, primaries, proxy};
use crate::common::texts::logged;
use crate::common::{PROXY, granted, start, voters};

const MARKER: &str = "redlock-proxy:marker";
const RECORD: &str = "redlock-proxy:members";

async fn lock(proxy: &Proxy) -> Value {
    proxy.command(&["RLOCK", &unique_key("job"), LONGEST]).await
}

/// Starts a proxy that initializes the primaries with these indexes as a new set. Then kills it, so that no running
/// proxy remembers the set's membership.
async fn begun(fleet: &Fleet, indexes: &[usize]) {
    let first = proxy(fleet, indexes).await;
    first.kill();
    first.wait_exit().await;
}

/// Waits until both RLOCK's error and the output of `redlock-proxy primaries` advise running `primaries begin`.
async fn is_stuck(proxy: &Proxy) {
    let names_it = |text: &str| text.contains("redlock-proxy primaries begin");
    eventually(async || matches!(lock(proxy).await, Value::Error(text) if names_it(&text)), "the error's advice").await;
    eventually(async || names_it(&primaries(proxy, &[], "").await.1), "the advice of RPRIMARIES").await;
}

#[tokio::test]
async fn a_replaced_member_left_running_restores_no_record() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    begun(&fleet, &[0, 1, 2]).await;
    let [to_first, to_second] = [0, 1].map(|index| Relay::start(fleet[index].address()));
    let changed = Proxy::start(PROXY, options_at([to_first.address(), fleet[1].address(), fleet[3].address()])).await;
    voters(&changed, 2).await;
    assert_eq!(apply(&changed).await.0, Some(0));

    // A partition separates the first and the replaced primary from the others, and the first restarts empty.
    to_first.refuse();
    to_second.refuse();
    fleet[0].kill();
    fleet[0].restart().await;
    let stale = Proxy::start(PROXY, options_at([fleet[0].address(), to_second.address(), fleet[2].address()])).await;
    is_stuck(&stale).await;
    // Longer than a quarantine.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(lock(&stale).await.is_error_with("NOQUORUM"));
    assert_eq!(fleet[0].get(RECORD).await, None);
    granted(&lock(&changed).await);

    to_first.accept();
    voters(&changed, 3).await;
    stale.wait_for_log("no member of the set").await;
}

#[tokio::test]
async fn one_of_two_conflicting_changes_yields() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    begun(&fleet, &[0, 1, 2, 3, 4]).await;
    // The state after two operators have each replaced the last member, because members lost their promises to the
    // first operator.
    for (index, newcomer) in ["f", "g", "g", "g"].into_iter().enumerate() {
        let record = fleet[index].get(RECORD).await.expect("a record");
        let staying: Vec<&str> = record.split(' ').skip(2).filter(|name| *name != fleet[4].address()).collect();
        let marker = fleet[index].get(MARKER).await.expect("a marker").replacen('1', "2", 1);
        fleet[index]
            .command(&["MSET", MARKER, &marker, RECORD, &format!("1 2 {} +{newcomer}", staying.join(" "))])
            .await;
    }
    let proxy = Proxy::start(PROXY, options(&fleet, &[0, 1, 2, 3])).await;
    let is_told = async || fleet[0].get(RECORD).await.is_some_and(|record| record.ends_with("+g"));
    eventually(is_told, "the first to get the record of the quorum").await;
    proxy.wait_for_log(logged::QUARANTINED).await;
    voters(&proxy, 4).await;
    granted(&lock(&proxy).await);
}

#[apply(simulated)]
async fn a_set_without_records_outlives_a_lost_majority() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    begun(&fleet, &[0, 1, 2]).await;
    // A stored set may have markers, but no membership record.
    fleet[0].del(RECORD).await;
    fleet[1].flushall().await;
    fleet[2].flushall().await;
    let proxy = proxy(&fleet, &[0, 1, 2]).await;
    assert_eq!(proxy.counter("quarantines").await, 2);
    granted(&lock(&proxy).await);
}

#[tokio::test]
async fn one_command_begins_a_set_that_has_lost_too_much() {
    for flushed in [1, 2] {
        let mut fleet = Fleet::start(Kind::any(), 3).await;
        begun(&fleet, &[0, 1, 2]).await;
        for index in 0..flushed {
            fleet[index].flushall().await;
        }
        fleet[2].kill();
        let asked = Proxy::start(PROXY, options(&fleet, &[0, 1, 2])).await;
        let other = Proxy::start(PROXY, options(&fleet, &[0, 1, 2])).await;
        is_stuck(&asked).await;
        for answer in ["", "no\n"] {
            let (code, text) = primaries(&asked, &["begin"], answer).await;
            assert!(code == Some(1) && text.contains(&format!("do without {}.", fleet[2].address())), "{text}");
        }
        assert_eq!(asked.command(&["RPRIMARIES", "BEGIN", "another plan"]).await.items()[0].text(), "blocked");
        assert_eq!(fleet[0].get(MARKER).await, None);

        let (code, text) = primaries(&asked, &["begin"], "yes\n").await;
        assert_eq!(code, Some(0), "{text}");
        asked.wait_for_log("RPRIMARIES BEGIN").await;
        voters(&other, 2).await;
        granted(&lock(&other).await);
        let (code, text) = primaries(&other, &["begin", "--yes"], "").await;
        assert!(code == Some(1) && text.starts_with("there is nothing to begin"), "{text}");
        fleet[2].restart().await;
        voters(&other, 3).await;
    }
}

#[apply(simulated)]
async fn a_new_set_with_several_links_waits_for_no_probe() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    for set in 0..10 {
        // The probe interval is longer than the test's timeout.
        let options = options(&fleet, &[0, 1, 2]).set("links_per_primary", 4).set("probe_interval_ms", 60_000);
        let proxy = start(options.set("key_prefix", format!("{set}:")).set("max_ttl_ms", 60_000)).await;
        granted(&lock(&proxy).await);
        assert!(!proxy.log().contains("quarantined"), "{}", proxy.log());
        assert_eq!(proxy.counter("quarantines").await, 0);
    }
}
