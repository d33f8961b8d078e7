//! How the history and the manual's query end holds after outages, stopped proxies and shortened locks.

use std::assert_matches;

use serde_json::{Value as Json, json};
use support::{Fleet, Kind, Proxy, Server, ServerOptions, Value, eventually};

use super::{assert_has, history, holds_at, lines, logging, now_ms};
use crate::common::{LONGEST_TTL, granted, start, voters};

async fn fails(proxy: &Proxy, words: &[&str]) {
    let reply = proxy.command(words).await;
    assert!(matches!(reply, Value::Error(_)), "{reply:?}");
}

#[tokio::test]
async fn a_release_in_an_outage_is_a_loss() {
    let mut fleet = Fleet::start(Kind::any(), 1).await;
    let proxy = start(logging(&fleet).set("node_timeout_ms", 1_000)).await;
    let valid = granted(&proxy.command(&["RLOCK", "job:valid", LONGEST_TTL]).await);
    let late = granted(&proxy.command(&["RLOCK", "job", "1500"]).await);
    fleet[0].kill();
    fails(&proxy, &["RUNLOCK", "job:valid", &valid.token]).await;
    let lost = json!({ "reason": "lost", "final": true, "cause": "its release found no quorum" });
    assert_has(&history(&proxy, "job:valid", 2).await[1], &lost);

    let begin = &history(&proxy, "job", 1).await[0];
    let after = u128::from(begin["until_ms"].as_u64().expect("a time")) + 200;
    eventually(async || now_ms() > after, "the expiry").await;
    fails(&proxy, &["RUNLOCK", "job", &late.token]).await;
    history(&proxy, "job", 3).await;
    assert_eq!(holds_at(&[proxy.log()], &begin["time_ms"]).await[0]["last"]["reason"], "expired");
    assert_matches!(holds_at(&[proxy.log()], after).await[..], []);
}

#[tokio::test]
async fn a_release_after_a_failed_renewal_has_a_cause() {
    let mut fleet = Fleet::start(Kind::any(), 1).await;
    let proxy = start(logging(&fleet).set("node_timeout_ms", 1_000)).await;
    let keys = ["job:stopped", "job:recovered"];
    let token = granted(&proxy.command(&["RMLOCK", "2", keys[0], keys[1], LONGEST_TTL]).await).token;
    fleet[0].pause();
    for key in keys {
        fails(&proxy, &["REXTEND", key, &token, "300"]).await;
    }
    fleet[0].resume();
    voters(&proxy, 1).await;
    assert!(proxy.command(&["REXTEND", keys[1], &token, "10000"]).await.integer() > 0);
    for (key, cause) in keys.into_iter().zip([Some("its last renewal found no quorum"), None]) {
        assert_eq!(proxy.command(&["RUNLOCK", key, &token]).await, Value::Integer(1));
        assert_has(&history(&proxy, key, 2).await[1], &json!({ "reason": "released", "cause": cause }));
    }
}

#[tokio::test]
async fn a_hold_whose_proxy_is_gone_overlaps_no_other() {
    let check = async |is_killed: bool| {
        let fleet = Fleet::start(Kind::any(), 1).await;
        let (gone, other) = (start(logging(&fleet).set("shutdown_grace_ms", 100)).await, start(logging(&fleet)).await);
        let token = granted(&gone.command(&["RLOCK", "job", "3000"]).await).token;
        assert!(gone.command(&["REXTEND", "job", &token, "3000"]).await.integer() > 0);
        let begin = &history(&gone, "job", 2).await[0];
        if is_killed {
            gone.kill();
        } else {
            gone.terminate();
        }
        gone.wait_exit().await;
        granted(&other.command(&["RLOCK", "job", LONGEST_TTL, "WAIT", "30000"]).await);
        let second = &history(&other, "job", 1).await[0];
        let logs = [gone.log(), other.log()];
        let [hold] = &holds_at(&logs, now_ms() + 1_000).await[..] else { panic!("not one holder: {logs:?}") };
        let presumed = Vec::from_iter(is_killed.then_some(&begin["hold"]));
        assert_has(hold, &json!({ "first": second, "presumed_ended": presumed }));
        assert_has(&holds_at(&logs, &begin["time_ms"]).await[0], &json!({ "first": begin, "upper_bound": true }));
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn a_shorter_expiry_ends_an_adopted_hold() {
    let (fleet, upstream) =
        (Fleet::start(Kind::any(), 1).await, Server::start(Kind::any(), ServerOptions::default()).await);
    let options = logging(&fleet).set("upstream", upstream.address()).set("adopt", "job*");
    let (one, other) = (start(options.clone()).await, start(options).await);
    assert_eq!(one.command(&["SET", "job", "a", "NX", "EX", "50"]).await, Value::ok());
    for (proxy, begun) in [(&one, 2), (&other, 3)] {
        assert_eq!(proxy.command(&["PEXPIRE", "job", "500"]).await, Value::Integer(1));
        eventually(async || one.command(&["SET", "job", "b", "NX", "EX", "50"]).await == Value::ok(), "the expiry")
            .await;
        let is_logged = async || lines(&one, "job").iter().filter(|line| line["event"] == "begin").count() == begun;
        eventually(is_logged, "the next hold").await;
        let holds = holds_at(&[one.log(), other.log()], now_ms() + 1_000).await;
        assert_eq!(holds.len(), 1, "{holds:?}");
    }
}

#[tokio::test]
async fn the_query_hides_no_overlap_that_the_logs_support() {
    let line = |hold: &str, time_ms: u64, mut fields: Json| {
        for (name, value) in [("key", json!("job")), ("hold", json!(hold)), ("time_ms", json!(time_ms))] {
            fields[name] = value;
        }
        json!({ "fields": fields }).to_string()
    };
    for (kind, last, count) in [
        ("exclusive", json!({ "event": "renew", "expires_ms": 400, "until_ms": 900 }), 1),
        ("exclusive", json!({ "event": "renew", "expires_ms": 700, "until_ms": 900 }), 2),
        ("shared", json!({ "event": "renew", "expires_ms": 400, "until_ms": 900 }), 2),
        ("permit", json!({ "event": "renew", "expires_ms": 400, "until_ms": 900 }), 2),
        ("exclusive", json!({ "reason": "abandoned", "final": false, "until_ms": 900 }), 1),
        ("exclusive", json!({ "reason": "lost", "final": false, "until_ms": 900 }), 2),
        ("exclusive", json!({ "reason": "released", "final": true, "until_ms": 900 }), 2),
    ] {
        let begin = |hold, at| line(hold, at, json!({ "event": "begin", "kind": kind, "until_ms": at + 200 }));
        let logs = [begin("a", 100), line("a", 200, last), begin("b", 500)];
        assert_eq!(holds_at(&logs, 600).await.len(), count, "{logs:?}");
    }
}
