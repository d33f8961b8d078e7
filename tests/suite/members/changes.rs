//! `redlock-proxy primaries apply`: mutual exclusion holds while the list of primaries is changed under load.

use support::{Fleet, Kind, Proxy, eventually, unique_key};

use super::load::Load;
use super::{LONGEST, apply, options, primaries, proxy, states};
use crate::common::texts::printed;
use crate::common::{PROXY, admin_address, former, get_until, granted, patient, start, voters};

#[tokio::test]
async fn a_dead_primary_is_replaced_under_load() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let former = proxy(&fleet, &[0, 1, 2]).await;
    fleet[2].kill();
    // A proxy with the new list, started next to the old one.
    let changed = Proxy::start(PROXY, options(&fleet, &[0, 1, 3])).await;
    voters(&changed, 2).await;
    let load = Load::start(&[&former, &changed]).await;
    load.makes_progress().await;
    let (code, text) = apply(&changed).await;
    assert_eq!(code, Some(0), "{text}");
    let (new, dead) = (fleet[3].address(), fleet[2].address());
    assert!(text.starts_with(&format!("+{new} -{dead}{} ", printed::MEMBERS)), "{text}");
    assert!(text.contains(&format!("{new} must vote first")), "{text}");
    load.makes_progress().await;
    assert_eq!(load.end().await.concat(), [""; 0], "no client has noticed anything");
    voters(&changed, 3).await;
    // The proxy with the old list continues with the members that it has, and reports the missing one.
    assert!(states(&former).await.contains(&(new, "not_configured".to_owned())));
    // The new member's vote is enough to complete a quorum.
    fleet[0].kill();
    granted(&changed.command(&["RLOCK", &unique_key("job"), LONGEST]).await);
}

#[tokio::test]
async fn three_primaries_become_five_and_three_again() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let three = proxy(&fleet, &[0, 1, 2]).await;
    let five = Proxy::start(PROXY, options(&fleet, &[0, 1, 2, 3, 4])).await;
    voters(&five, 3).await;
    let load = Load::start(&[&three, &five]).await;
    let (code, text) = apply(&five).await;
    assert_eq!(code, Some(0), "{text}");
    voters(&five, 5).await;
    load.makes_progress().await;
    assert_eq!(fleet[4].get("redlock-proxy:members").await.expect("a record").split(' ').nth(1), Some("3"));
    let (code, text) = apply(&three).await;
    assert_eq!(code, Some(0), "{text}");
    voters(&three, 3).await;
    load.makes_progress().await;
    assert_eq!(load.end().await.concat(), [""; 0], "no client has noticed anything");
}

#[tokio::test]
async fn max_ttl_ms_is_raised_while_the_proxies_run() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let others = start(options(&fleet, &[0, 1, 2])).await;
    let older = Proxy::start(former(), options(&fleet, &[0, 1, 2])).await;
    voters(&older, 3).await;
    let load = Load::start(&[&others]).await;
    let plain = || patient(fleet.addresses());
    for (options, ttl) in [
        (plain().set("max_ttl_ms", 100_000), "100000"),
        (plain().environment("REDLOCK_PROXY_MAX_TTL_MS", "300000"), "300000"),
    ] {
        load.makes_progress().await;
        let raised = Proxy::start(PROXY, options).await;
        granted(&raised.command(&["RLOCK", ttl, ttl]).await);
        // A grant needs only two of them, and `apply` would report its wait for the third.
        voters(&raised, 3).await;
        assert_eq!(apply(&raised).await, (Some(0), "the configured primaries are the members of the set\n".into()));
        eventually(async || older.command(&["RLOCK", ttl, LONGEST]).await.is_null(), "the lock to be seen").await;
    }
    load.makes_progress().await;
    assert_eq!(load.end().await.concat(), [""; 0], "no client has noticed anything");

    // The proxies with the lower value must not end a quarantine while a longer lock may be held.
    for server in fleet.iter() {
        server.command(&["FLUSHALL"]).await;
    }
    eventually(async || fleet.holding("redlock-proxy:marker").await == 3, "new markers").await;
    for marker in fleet.get("redlock-proxy:marker").await.into_iter().flatten() {
        assert!(marker.contains(" 300000 ") && marker.ends_with("forgot"), "{marker}");
    }
}

#[tokio::test]
async fn apply_explains_why_it_is_blocked() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let _three = proxy(&fleet, &[0, 1, 2]).await;
    let other = Proxy::start(PROXY, options(&fleet, &[0, 3, 4])).await;
    voters(&other, 1).await;
    let (code, text) = apply(&other).await;
    assert!(code == Some(1) && text.starts_with("only 1 members vote, and 2 must"), "{text}");
}

#[tokio::test]
async fn one_primary_becomes_three_that_know_its_locks() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let long = |indexes: &[usize]| options(&fleet, indexes).set("max_ttl_ms", 3_600_000);
    let one = start(long(&[0])).await;
    granted(&one.command(&["RLOCK", "held", "3600000"]).await);
    let three = Proxy::start(PROXY, long(&[0, 1, 2])).await;
    voters(&three, 1).await;
    let (code, text) = apply(&three).await;
    assert_eq!((code, text.matches("no lock is granted until then").count()), (Some(0), 1), "{text}");
    assert!(text.contains("votes in about 2 s"), "{text}");
    fleet[0].kill();
    assert!(three.command(&["RLOCK", "held", LONGEST]).await.is_null());
    granted(&three.command(&["RLOCK", "free", LONGEST]).await);
}

#[tokio::test]
async fn a_running_member_leaves_once_its_successor_votes() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    drop(proxy(&fleet, &[0, 1, 2]).await);
    let all = Proxy::start(PROXY, options(&fleet, &[0, 1, 2, 3])).await;
    voters(&all, 3).await;
    let unknown = all.command(&["RPRIMARIES", "APPLY", "WITHOUT", "nobody"]).await;
    assert!(unknown.items()[1].text().starts_with("\"nobody\" is none of the configured"), "{unknown:?}");
    let load = Load::start(&[&all]).await;
    let (going, coming) = (fleet[2].address(), fleet[3].address());
    let (code, text) = primaries(&all, &["apply", "--without", &going], "").await;
    let changes: Vec<&str> = text.lines().filter_map(|line| Some(line.split_once(printed::MEMBERS)?.0)).collect();
    assert_eq!((code, changes.join(" ")), (Some(0), format!("+{coming} -{going}")), "{text}");
    load.makes_progress().await;
    assert_eq!(load.end().await.concat(), [""; 0], "no client has noticed anything");
}

#[tokio::test]
async fn a_configured_non_member_prompts_for_apply() {
    const ADVICE: &str = "run redlock-proxy primaries apply\n";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let _former = proxy(&fleet, &[0, 1, 2]).await;
    let changed = Proxy::start(PROXY, options(&fleet, &[0, 1, 3]).set("admin.listen", "127.0.0.1:0")).await;
    let admin = admin_address(&changed).await;
    get_until(&admin, "/ready", |page| page.status == 200 && page.body.ends_with(ADVICE)).await;
    get_until(&admin, "/metrics", |page| page.body.contains("state=\"outside\"} 1")).await;
    changed.wait_for_log(ADVICE.trim_end()).await;
    let (_, table) = primaries(&changed, &[], "").await;
    assert!(table.contains(ADVICE), "{table}");
}
