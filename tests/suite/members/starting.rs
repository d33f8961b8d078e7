//! A set that is new, or has lost all its data, explains its wait, and one command ends the wait.

use support::{Fleet, Kind, Proxy, ProxyOptions, Value, eventually, unique_key};

use super::primaries;
use crate::common::texts::reason;
use crate::common::{PATIENT_MS, PROXY, admin_address, former, get, get_until, granted, patient, start, voters};

/// The `max_ttl_ms` of these tests: a day, so that no wait ends by itself.
const DAY: u64 = 86_400_000;
const COMMAND: &str = "`redlock-proxy primaries begin --now`";

fn waiting(fleet: &Fleet) -> ProxyOptions {
    patient(fleet.addresses()).set("max_ttl_ms", DAY).set("new_set", "wait").set("probe_interval_ms", 100)
}

async fn lock(proxy: &Proxy) -> Value {
    proxy.command(&["RLOCK", &unique_key("job"), "60000"]).await
}

/// Waits until every primary stores that it has been quarantined for a second or more.
async fn checkpoints(fleet: &Fleet) {
    let stored = async || {
        let values = fleet.get("redlock-proxy:incarnations").await;
        values.iter().all(|value| value.as_ref().is_some_and(|value| value.contains("+waited")))
    };
    eventually(stored, "a checkpoint on every primary").await;
}

#[tokio::test]
async fn a_new_set_names_the_command_that_ends_its_wait() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = Proxy::start(PROXY, waiting(&fleet).set("admin.listen", "127.0.0.1:0")).await;
    let admin = admin_address(&proxy).await;
    checkpoints(&fleet).await;
    let other = Proxy::start(former(), waiting(&fleet)).await;
    for text in [
        proxy.wait_for_log(reason::NEW_SET).await,
        format!("{:?}", lock(&proxy).await),
        format!("{:?}", proxy.command(&["RLOCKS"]).await),
        get(&admin, "/ready").await.body,
        get(&admin, "/state").await.body,
    ] {
        assert!(text.contains("new set: as expected, no lock is granted for 872") && text.contains(COMMAND), "{text}");
    }
    assert!(lock(&proxy).await.is_error_with(&format!("NOQUORUM {}", reason::NEW_SET)));
    assert_eq!(proxy.info("set_wait").await.as_deref(), Some("new_set"));
    for words in [&[][..], &["begin", "--yes"]] {
        let (code, text) = primaries(&proxy, words, "").await;
        assert!(code == Some(1) && text.contains(COMMAND), "{text}");
    }

    let (code, text) = primaries(&proxy, &["begin", "--now"], "no\n").await;
    assert!(code == Some(1) && text.contains("it can get a second holder"), "{text}");
    assert!(lock(&proxy).await.is_error());
    let (code, text) = primaries(&proxy, &["begin", "--now"], "yes\n").await;
    assert_eq!(code, Some(0), "{text}");
    granted(&proxy.command(&["RLOCK", "held", &DAY.to_string()]).await);
    proxy.wait_for_log("RPRIMARIES BEGIN NOW").await;
    voters(&other, 3).await;
    assert!(other.command(&["RLOCK", "held", "60000"]).await.is_null());
    assert_eq!(primaries(&proxy, &["begin", "--now"], "").await, (Some(0), "the set grants locks already\n".into()));
    assert_eq!(proxy.log().matches(reason::NEW_SET).count(), 1, "{}", proxy.log());
}

#[tokio::test]
async fn the_wait_of_a_new_set_ends_during_an_upgrade() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let first = Proxy::start(former(), waiting(&fleet)).await;
    eventually(async || fleet.holding("redlock-proxy:marker").await == 3, "the markers").await;
    let proxy = Proxy::start(PROXY, waiting(&fleet)).await;
    let (code, text) = primaries(&proxy, &["begin", "--now", "--yes"], "").await;
    assert_eq!(code, Some(0), "{text}");
    voters(&first, 3).await;
}

#[tokio::test]
async fn the_command_ends_the_wait_after_each_total_loss() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(waiting(&fleet).set("new_set", "at_once").set("admin.listen", "127.0.0.1:0")).await;
    let admin = admin_address(&proxy).await;
    let mut earlier_code = None;
    for _ in 0..2 {
        for server in fleet.iter_mut() {
            server.flushall().await;
        }
        checkpoints(&fleet).await;
        get_until(&admin, "/ready", |page| page.body.contains("data loss: ") && page.body.contains(COMMAND)).await;
        let plan = proxy.command(&["RPRIMARIES", "BEGIN", "NOW"]).await;
        assert!(plan.items()[1].text().contains("was in use, and may have lost locks"), "{plan:?}");
        let code = plan.items()[2].text();
        if let Some(stale) = earlier_code.replace(code.clone()) {
            assert_eq!(proxy.command(&["RPRIMARIES", "BEGIN", "NOW", &stale]).await.items()[0].text(), "blocked");
        }
        assert!(lock(&proxy).await.is_error_with("NOQUORUM"));
        assert_eq!(proxy.command(&["RPRIMARIES", "BEGIN", "NOW", &code]).await.items()[0].text(), "begun");
        granted(&lock(&proxy).await);
        voters(&proxy, 3).await;
    }
}

#[tokio::test]
async fn the_command_starts_a_set_without_a_dead_primary() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    fleet[2].kill();
    let proxy = Proxy::start(PROXY, waiting(&fleet)).await;
    let (code, text) = primaries(&proxy, &["begin", "--now", "--yes"], "").await;
    assert!(code == Some(0) && text.contains(&format!("do without {}.", fleet[2].address())), "{text}");
    granted(&lock(&proxy).await);
}

#[apply(simulated)]
async fn at_once_says_that_it_came_too_late() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let first = Proxy::start(PROXY, waiting(&fleet)).await;
    eventually(async || fleet.holding("redlock-proxy:members").await == 3, "the set to be founded").await;
    assert!(!first.wait_for_log(reason::NEW_SET).await.contains("too late"));
    drop(first);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("redlock.yaml");
    std::fs::write(&file, "new_set: at_once\n").expect("the write succeeds");
    let plain = || ProxyOptions::default().environment("REDLOCK_PROXY_PRIMARIES", fleet.addresses().join(","));
    for options in [
        plain().set("new_set", "at_once"),
        plain().environment("REDLOCK_PROXY_NEW_SET", "at_once"),
        plain().argument("--config").argument(file.display().to_string()),
    ] {
        let proxy = Proxy::start(PROXY, options).await;
        assert!(proxy.wait_for_log("new_set=at_once came too late").await.contains(COMMAND));
        assert!(lock(&proxy).await.is_error_with("NOQUORUM"));
    }
}

#[apply(simulated)]
async fn a_restarted_proxy_continues_the_wait() {
    let left_ms = async |proxy: &Proxy| {
        let primaries = proxy.command(&["RPRIMARIES"]).await;
        let left = |primary: &Value| primary.field("quarantine_ms").expect("the field exists").integer();
        primaries.items().iter().map(left).max().expect("three primaries")
    };
    let fleet = Fleet::start(Kind::any(), 3).await;
    let mut proxy = Proxy::start(PROXY, waiting(&fleet)).await;
    checkpoints(&fleet).await;
    proxy.restart().await;
    // The quarantine is the maximum ttl, 1 % and 2 ms for drift, and `node_timeout_ms`.
    let full_ms = i64::try_from(DAY + DAY / 100 + 2 + PATIENT_MS).expect("about a day");
    assert!((full_ms / 2..=full_ms - 1_000).contains(&left_ms(&proxy).await));
}

#[tokio::test]
async fn begin_now_founds_no_set_of_a_minority() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    fleet[1..].iter_mut().for_each(support::Server::kill);
    let proxy = Proxy::start(PROXY, waiting(&fleet)).await;
    let is_refused = async || {
        let (code, text) = primaries(&proxy, &["begin", "--now", "--yes"], "").await;
        assert_eq!(code, Some(1), "{text}");
        text.contains("only 1 of the 3 configured primaries")
    };
    eventually(is_refused, "the refusal").await;
    fleet[1].restart().await;
    eventually(async || primaries(&proxy, &["begin", "--now", "--yes"], "").await.0 == Some(0), "a majority").await;
    granted(&lock(&proxy).await);
}
