//! The contents of markers, and how the proxy interprets them.

use support::{Feature, Fleet, Kind, Proxy, Value, eventually, unique_key};

use super::{MARKER, Quarantine, markers, state};
use crate::common::texts::error;
use crate::common::{LONGEST_TTL, PROXY, granted, primary_field, reasons, start, voters};

#[apply(simulated)]
async fn marker_has_set_size_max_ttl_and_run_id() {
    for &kind in Kind::all() {
        let fleet = Fleet::start(kind, 3).await;
        let options =
            Quarantine::Auto.options(fleet.addresses()).set("set_name", "pay.ments-1").set("max_ttl_ms", 30_000);
        let _proxy = start(options).await;
        for server in fleet.iter() {
            let marker = server.get(MARKER).await.expect("it is marked");
            let run = server.run_id().await;
            let words: Vec<&str> = marker.split(' ').collect();
            assert_eq!(words[..5], ["1", "pay.ments-1", "3", "30000", &run]);
            assert!(words[5].len() == 32 && words[6] == "sound", "{marker}");
        }
    }
}

#[apply(simulated)]
async fn marker_key_has_the_prefix_and_cannot_be_locked() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(Quarantine::Auto.options(fleet.addresses()).set("key_prefix", "app:")).await;
    assert_eq!(markers(&fleet).await, [None, None, None]);
    assert!(fleet[0].exists("app:redlock-proxy:marker").await);
    let refused = proxy.command(&["RLOCK", MARKER, LONGEST_TTL]).await;
    assert_eq!(refused, Value::error(error::RESERVED));
    // A different prefix is a different set of locks, with its own markers.
    start(Quarantine::Auto.options(fleet.addresses())).await;
    assert_eq!(markers(&fleet).await.iter().flatten().count(), 3);
}

#[tokio::test]
async fn unwritable_marker_is_logged_once_and_retried() {
    let mut fleet = Fleet::start(Kind::any_with(Feature::MinReplicas), 3).await;
    let proxy = start(Quarantine::Auto.options(fleet.addresses()).set("max_ttl_ms", 1_000)).await;
    fleet[0].flushall().await;
    let set = async |replicas| fleet[0].command(&["CONFIG", "SET", "min-replicas-to-write", replicas]).await;
    assert_eq!(set("1").await, Value::ok());
    let told = async || proxy.log().matches("the marker cannot be written").count();
    eventually(async || told().await > 0, "it to be reported").await;
    let tries = fleet[0].calls("eval").await;
    eventually(async || fleet[0].calls("eval").await >= tries + 2, "more to be tried").await;
    assert_eq!((told().await, proxy.log().matches("reason=NOREPLICAS").count()), (1, 1), "{}", proxy.log());
    proxy.wait_for_log("refuses writes").await;
    let shown = format!("{:?}", proxy.command(&["RPRIMARIES"]).await);
    assert!(shown.contains("refuses writes: NOREPLICAS"), "{shown}");
    assert_eq!(set("0").await, Value::ok());
    voters(&proxy, 3).await;
}

#[apply(simulated)]
async fn a_primary_of_another_set_does_not_vote_and_is_left_as_it_is() {
    for &kind in Kind::all() {
        let fleet = Fleet::start(kind, 3).await;
        let proxy = start(Quarantine::Auto.options(fleet.addresses())).await;
        let own_marker = fleet[0].get(MARKER).await.expect("it is marked");
        for (others, name) in [
            (own_marker.replace(" main ", " other "), "other/3"),
            (own_marker.replace(" main 3 ", " main 5 "), "main/5"),
            ("something else".to_owned(), "unknown"),
        ] {
            assert_eq!(fleet[0].command(&["SET", MARKER, &others]).await, Value::ok());
            eventually(async || state(&proxy, 0).await == "foreign", "it to be recognized as foreign").await;
            assert_eq!(fleet[1].command(&["SET", MARKER, &others]).await, Value::ok());
            voters(&proxy, 1).await;
            // The links report the previous marker until they have connected again.
            let names_the_set = async || {
                let (_, why) = reasons(&proxy.command(&["RLOCK", &unique_key("job"), LONGEST_TTL]).await);
                why.iter().any(|(_, reason)| *reason == format!("of another set: {name}"))
            };
            eventually(names_the_set, "NOQUORUM to name the other set").await;
            let shows_the_set = async || {
                let told = format!("{:?}", proxy.command(&["RPRIMARIES"]).await);
                told.contains("foreign") && told.contains(&format!("of another set: {name}"))
            };
            eventually(shows_the_set, "RPRIMARIES to name the other set").await;
            assert_eq!(fleet[0].get(MARKER).await.as_deref(), Some(others.as_str()));
            for server in &fleet[..2] {
                assert_eq!(server.command(&["SET", MARKER, &own_marker]).await, Value::ok());
            }
            // The second primary got a copy of the first one's marker, whose run id does not match, so it is
            // quarantined.
            eventually(async || state(&proxy, 1).await == "quarantined", "the primary to rejoin the set").await;
            assert_eq!(fleet[1].command(&["SET", MARKER, &others]).await, Value::ok());
        }
    }
}

#[apply(simulated)]
async fn a_young_set_grants_no_ttl_above_that_of_any_marker() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let short =
        start(Quarantine::Auto.options(fleet.addresses()).set("max_ttl_ms", 5_000).set("new_set", "wait")).await;
    // The markers are not raised while a primary is down.
    fleet[2].kill();
    let long = Proxy::start(PROXY, Quarantine::Auto.options(fleet.addresses()).set("max_ttl_ms", 90_000)).await;
    voters(&long, 2).await;
    for words in [["RLOCK", "job", "90000"].as_slice(), &["REXTEND", "job", "token", "90000"]] {
        for proxy in [&short, &long] {
            assert!(proxy.command(words).await.is_error_with("NOQUORUM young set"), "{words:?}");
        }
    }
    // The second proxy warns its operator at startup, and RPRIMARIES shows the limit that is in force.
    long.wait_for_log("max_ttl_ms is not in force").await;
    assert!(!short.log().contains("not in force"), "{}", short.log());
    let shown = format!("{:?}", long.command(&["RPRIMARIES"]).await);
    assert_eq!(shown.matches("$\"max_ttl_ms\", :5000").count(), 2, "{shown}");
    granted(&long.command(&["RLOCK", &unique_key("job"), "5000"]).await);
    fleet[2].restart().await;
    eventually(async || !long.command(&["RLOCK", &unique_key("job"), "90000"]).await.is_error(), "the raise").await;
}

#[apply(simulated)]
async fn without_quarantine_there_are_no_markers() {
    for &kind in Kind::all() {
        let fleet = Fleet::start(kind, 3).await;
        let proxy = Proxy::start(PROXY, Quarantine::Off.options(fleet.addresses()).set("new_set", "wait")).await;
        voters(&proxy, 3).await;
        granted(&proxy.command(&["RLOCK", &unique_key("job"), LONGEST_TTL]).await);
        assert_eq!(markers(&fleet).await, [None, None, None]);
        assert_eq!(primary_field(&proxy, 0, "state").await, "up");
    }
}
