//! Holders keep their locks when a majority of the primaries loses its data.

mod balancer;
mod crowd;
mod marker;

use std::time::Duration;

use support::{Fault, Fleet, Kind, Omission, Proxy, ProxyOptions, Relay, Value, eventually, run_program};

use crate::common::{PROXY, admin_address, get, get_until, granted, no_primary_holds, patient, settled, start, voters};

fn options(fleet: &Fleet) -> ProxyOptions {
    patient(fleet.addresses()).set("admin.listen", "127.0.0.1:0")
}

/// Takes a lock for a minute, and returns its token.
async fn take(proxy: &Proxy, key: &str, mode: &[&str]) -> String {
    let token = proxy.command(&[&["RLOCK", key, "60000"], mode].concat()).await.items()[0].text();
    settled(proxy).await;
    token
}

async fn reclaim(proxy: &Proxy, key: &str, token: &str) -> Value {
    proxy.command(&["REXTEND", key, token, "60000", "WITHIN", "25000"]).await
}

/// Restarts the first `count` servers together, empty.
async fn lose(fleet: &mut Fleet, count: usize) {
    fleet[..count].iter_mut().for_each(support::Server::kill);
    for server in &mut fleet[..count] {
        server.restart().await;
    }
}

async fn grace_periods(proxy: &Proxy) -> usize {
    format!("{:?}", proxy.command(&["RPRIMARIES"]).await).matches("grace period").count()
}

#[tokio::test]
async fn every_kind_is_reclaimed_and_its_release_is_final() {
    futures_util::future::join_all(
        Kind::all().iter().flat_map(|kind| [2, 3].map(|lost| reclaims_and_releases(*kind, lost))),
    )
    .await;
}

async fn reclaims_and_releases(kind: Kind, lost: usize) {
    let mut fleet = Fleet::start(kind, 3).await;
    let (proxy, other) = (start(options(&fleet)).await, start(options(&fleet)).await);
    let mut locks = Vec::new();
    for (key, mode) in [
        ("job", &["OWNER", "me", "TAKEOVER"][..]),
        ("read", &["SHARED"]),
        ("read", &["SHARED"]),
        ("pool", &["PERMITS", "2"]),
    ] {
        locks.push((key, take(&proxy, key, mode).await));
    }
    let pair = granted(&proxy.command(&["RMLOCK", "2", "a", "b", "60000"]).await).token;
    let unclaimed = take(&proxy, "unclaimed", &[]).await;
    lose(&mut fleet, lost).await;

    for (key, token) in &locks {
        assert!(reclaim(&proxy, key, token).await.integer() > 0);
        assert!(
            proxy.command(&["REXTEND", key, token, "60000"]).await.is_error_with("NOQUORUM"),
            "it states no validity"
        );
    }
    assert!(other.command(&["RMEXTEND", "2", "a", "b", &pair, "60000", "WITHIN", "20000"]).await.integer() > 0);
    eventually(async || grace_periods(&other).await == lost, "every grace period").await;
    assert!(other.command(&["REXTEND", "free", "mistyped", "60000", "WITHIN", "300"]).await.is_error());
    assert_eq!(other.command(&["RMUNLOCK", "2", "a", "b", &pair]).await, Value::Integer(2));
    for (key, token) in locks.iter().chain([&("unclaimed", unclaimed)]) {
        assert_eq!(other.command(&["RUNLOCK", key, token]).await, Value::Integer(1), "{kind}: {key}");
        assert!(reclaim(&proxy, key, token).await.is_null(), "{kind}: {key}");
    }
    for key in
        ["job", "read", "a", "b", "unclaimed", "free", "redlock-proxy:permit:0:pool", "redlock-proxy:permit:1:pool"]
    {
        no_primary_holds(&fleet, key).await;
    }
}

#[tokio::test]
async fn a_release_stays_final_when_max_ttl_is_raised() {
    let markers = async |fleet: &Fleet| fleet.get("redlock-proxy:marker").await;
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let limited = options(&fleet).set("max_ttl_ms", 60_000);
    let (proxy, other) = (start(limited.clone()).await, start(limited.clone()).await);
    let (released, kept) = (take(&proxy, "job", &[]).await, take(&proxy, "kept", &[]).await);
    lose(&mut fleet, 3).await;
    assert!(reclaim(&proxy, "job", &released).await.integer() > 0);
    eventually(async || grace_periods(&other).await == 3, "every grace period").await;
    assert_eq!(other.command(&["RUNLOCK", "job", &released]).await, Value::Integer(1));
    settled(&other).await;

    let before = markers(&fleet).await;
    let _raising = Proxy::start(PROXY, limited.set("max_ttl_ms", 61_000)).await;
    eventually(async || markers(&fleet).await.iter().all(|it| !before.contains(it)), "new epochs").await;
    assert!(reclaim(&proxy, "kept", &kept).await.integer() > 0);
    assert!(reclaim(&proxy, "job", &released).await.is_null());
}

#[tokio::test]
async fn fencing_tokens_keep_growing_after_the_only_survivor_stops() {
    const COUNTER: &str = "redlock-proxy:fence:job";
    let grows = async |setting| {
        let mut fleet = Fleet::start(Kind::any(), 3).await;
        let proxy = start(options(&fleet).set("reclaim", setting)).await;
        let fence = async || {
            proxy.command(&["RLOCK", "job", "60000", "FENCE", "OWNER", "me", "TAKEOVER"]).await.items()[2].integer()
        };
        // As if the clock of one primary were five minutes ahead.
        let ahead = fence().await + 300_000_000;
        settled(&proxy).await;
        let token = fleet[2].get("job").await.expect("it is held");
        assert_eq!(proxy.command(&["RUNLOCK", "job", &token]).await, Value::Integer(1));
        fleet[2].command(&["SET", COUNTER, &ahead.to_string(), "KEEPTTL"]).await;
        lose(&mut fleet, 2).await;
        eventually(async || fleet.holding(COUNTER).await == 3, "copies of the counter").await;

        let output =
            run_program(PROXY, &["primaries", "begin", "--now", "--yes", "--via", &proxy.address()], &[]).await;
        assert!(output.status.success(), "{output:?}");
        voters(&proxy, 3).await;
        fleet[2].kill();
        assert!(fence().await > ahead, "reclaim: {setting}");
    };
    tokio::join!(grows("true"), grows("false"));
}

#[apply(simulated)]
async fn a_lock_that_a_surviving_primary_knows_to_have_ended_is_not_reclaimed() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet)).await;
    let broken = take(&proxy, "job", &[]).await;
    let holder = proxy.command(&["RINSPECT", "job"]).await.field("holder").expect("it is held").text();
    assert_eq!(proxy.command(&["RBREAK", "job", &holder]).await, Value::Integer(1));
    let (next, other) = (take(&proxy, "job", &[]).await, take(&proxy, "other", &[]).await);
    lose(&mut fleet, 2).await;
    assert!(reclaim(&proxy, "other", &other).await.integer() > 0);
    assert!(proxy.command(&["REXTEND", "job", &broken, "60000", "WITHIN", "1000"]).await.is_error());
    assert!(reclaim(&proxy, "job", &next).await.integer() > 0);
}

#[apply(simulated)]
async fn wait_with_an_expired_token_takes_no_lock_from_its_holder() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet)).await;
    let expired = granted(&proxy.command(&["RLOCK", "job", "2000"]).await).token;
    let (holder, other) = (take(&proxy, "job", &["WAIT", "30000"]).await, take(&proxy, "other", &[]).await);
    lose(&mut fleet, 3).await;
    assert!(reclaim(&proxy, "other", &other).await.integer() > 0);
    eventually(async || grace_periods(&proxy).await == 3, "every grace period").await;
    for command in [&["REXTEND", "job"][..], &["RMEXTEND", "1", "job"]] {
        let reply = proxy.command(&[command, &[&expired, "60000", "WAIT", "1000"]].concat()).await;
        assert!(reply.is_error_with("NOQUORUM"), "{reply:?}");
    }
    assert!(reclaim(&proxy, "job", &holder).await.integer() > 0);
}

#[tokio::test]
async fn every_proxy_tells_operators_and_clients_what_is_happening() {
    const NEWS: &str = "s, and 2 held locks have been reclaimed";
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let (proxy, idle) = (start(options(&fleet)).await, start(options(&fleet)).await);
    let locks = [("a", take(&proxy, "a", &[]).await), ("b", take(&proxy, "b", &[]).await)];
    lose(&mut fleet, 2).await;
    for (key, token) in &locks {
        reclaim(&proxy, key, token).await;
    }
    let admin = admin_address(&idle).await;
    assert_eq!(get_until(&admin, "/ready", |page| page.body.contains(NEWS)).await.status, 200);
    assert!(get(&admin, "/state").await.body.contains(NEWS));
    assert_eq!(idle.counter("ready").await, 0, "the alert fires");
    for command in [&["RPRIMARIES"][..], &["RLOCK", "new", "60000"]] {
        let reply = format!("{:?}", idle.command(command).await);
        assert!(reply.contains(NEWS), "{reply}");
    }
    idle.wait_for_log("grace period after a data loss: new locks wait for").await;

    let output = run_program(PROXY, &["primaries", "begin", "--now", "--yes", "--via", &idle.address()], &[]).await;
    assert!(output.status.success() && format!("{output:?}").contains("2 have been seen being renewed"), "{output:?}");
    voters(&idle, 3).await;
    assert_eq!(fleet[0].pttl("redlock-proxy:marker").await, -1);
    assert!(idle.command(&["RLOCK", "a", "60000"]).await.is_null());
}

#[apply(simulated)]
async fn a_count_of_reclaimed_locks_that_is_not_read_is_not_zero() {
    const UNREAD: [Omission; 1] = [Omission::denied("GET redlock-proxy:repair:")];
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let censors = crate::omissions::censors(&fleet, &UNREAD);
    let relays: Vec<_> = censors.iter().map(|censor| Relay::start(censor.address())).collect();
    let proxy = start(options(&fleet)).await;
    let idle = start(patient(relays.iter().map(Relay::address)).set("node_timeout_ms", 100)).await;
    let token = take(&proxy, "job", &[]).await;
    lose(&mut fleet, 2).await;
    assert!(reclaim(&proxy, "job", &token).await.integer() > 0);
    eventually(async || grace_periods(&idle).await >= 2, "both grace periods").await;
    let plan = async || idle.command(&["RPRIMARIES", "BEGIN", "NOW"]).await.items()[1].text();
    let unknown = plan().await;
    assert!(unknown.contains("It is unknown how many are still being renewed"), "{unknown}");
    assert!(idle.command(&["RLOCK", "new", "60000"]).await.text().contains("an unknown number of held locks"));

    // First every reply is later than `node_timeout_ms`, and then the count is withheld again.
    for omissions in [&[][..], &UNREAD] {
        for (relay, censor) in relays.iter().zip(&censors) {
            relay.set_both(Fault::latency(Duration::from_millis(100)));
            censor.set(omissions);
        }
        let plan = plan().await;
        assert!(plan.contains("1 have been seen being renewed"), "{plan}");
    }
}

#[tokio::test]
async fn reclaim_off_lets_the_lock_end() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet).set("reclaim", "off")).await;
    let token = take(&proxy, "job", &[]).await;
    lose(&mut fleet, 3).await;
    assert!(proxy.command(&["REXTEND", "job", &token, "60000", "WITHIN", "7000"]).await.is_error_with("NOQUORUM"));
    assert_eq!((grace_periods(&proxy).await, get(&admin_address(&proxy).await, "/ready").await.status), (0, 503));
}

#[apply(simulated)]
async fn locks_are_reclaimed_while_a_member_is_away() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet)).await;
    let token = take(&proxy, "job", &[]).await;
    fleet[2].kill();
    lose(&mut fleet, 1).await;
    assert!(reclaim(&proxy, "job", &token).await.integer() > 0);
    assert_eq!(proxy.command(&["RUNLOCK", "job", &token]).await, Value::Integer(1));
}

#[apply(simulated)]
async fn a_reclaim_replaces_what_a_snapshot_has_brought_back_but_no_other_reclaim() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet)).await;
    let cases: [(&str, &[&str], &[&str]); 3] = [("a", &[], &[]), ("b", &["SHARED"], &[]), ("c", &[], &["SHARED"])];
    let mut tokens = Vec::new();
    for (key, before, _) in cases {
        tokens.push(take(&proxy, key, before).await);
    }
    futures_util::future::join_all(fleet.iter_mut().map(support::Server::save)).await;
    let mut locks = Vec::new();
    for ((key, _, after), released) in cases.into_iter().zip(tokens) {
        assert_eq!(proxy.command(&["RUNLOCK", key, &released]).await, Value::Integer(1));
        locks.push((key, released, take(&proxy, key, after).await));
    }
    lose(&mut fleet, 3).await;
    for (key, released, held) in locks {
        assert!(reclaim(&proxy, key, &held).await.integer() > 0, "{key}");
        let lie = proxy.command(&["REXTEND", key, &released, "60000", "WITHIN", "300"]).await;
        assert!(lie.is_error() || lie.is_null(), "{key}: {lie:?}");
        assert!(reclaim(&proxy, key, &held).await.integer() > 0, "{key}");
    }
}

#[tokio::test]
async fn operators_and_scripts_are_served_in_a_grace_period() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let token = take(&start(options(&fleet)).await, "job", &[]).await;
    lose(&mut fleet, 3).await;
    // This proxy cannot tell the set from a new one.
    let proxy = Proxy::start(PROXY, options(&fleet).set("new_set", "wait")).await;
    get_until(&admin_address(&proxy).await, "/ready?for=holders", |page| page.status == 200).await;
    let extend = ["extend", "job", &token, "--ttl", "1m", "--within", "50s", "--via", &proxy.address()];
    let output = run_program(PROXY, &extend, &[]).await;
    assert!(output.status.success(), "{output:?}");

    eventually(async || grace_periods(&proxy).await == 3, "every grace period").await;
    let (inspected, listed) = (proxy.command(&["RINSPECT", "job"]).await, proxy.command(&["RLOCKS"]).await);
    for lock in [&inspected, &listed.items()[0]] {
        assert!(lock.field("holder").is_some_and(|it| !it.is_null()) && lock.field("incomplete").is_some(), "{lock:?}");
    }
    let unknown = proxy.command(&["RINSPECT", "other"]).await;
    assert!(
        unknown.field("incomplete").is_some() && unknown.field("state") != Some(&Value::bulk("free")),
        "{unknown:?}"
    );
}

#[apply(simulated)]
async fn the_locks_of_a_surviving_primary_are_listed_and_named_in_the_plan() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet)).await;
    take(&proxy, "plain", &["OWNER", "host-1", "TAKEOVER"]).await;
    take(&proxy, "readers", &["SHARED"]).await;
    take(&proxy, "permits", &["PERMITS", "3"]).await;
    fleet[2].command(&["SET", "cached", "page", "EX", "60"]).await;

    lose(&mut fleet, 2).await;
    eventually(async || proxy.counter("quarantines").await >= 2, "both quarantines").await;
    eventually(async || proxy.info("set_wait").await.is_some(), "the set's wait").await;
    settled(&proxy).await;

    let listed = proxy.command(&["RLOCKS"]).await;
    let mut names: Vec<_> = listed.items().iter().map(|lock| lock.field("key").expect("a key").text()).collect();
    names.sort_unstable();
    assert_eq!(names, ["permits", "plain", "readers"]);
    assert!(listed.items().iter().all(|lock| lock.field("incomplete").is_some()), "{listed:?}");

    let plan = proxy.command(&["RPRIMARIES", "BEGIN", "NOW"]).await.items()[1].text();
    assert!(plan.contains("incomplete") && plan.ends_with(": permits, plain, readers"), "{plan}");
}

#[apply(simulated)]
async fn the_plan_tells_a_failed_search_from_an_empty_one() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet)).await;
    take(&proxy, "job", &[]).await;
    lose(&mut fleet, 3).await;
    eventually(async || proxy.counter("quarantines").await >= 3, "all quarantines").await;

    let plan = async || proxy.command(&["RPRIMARIES", "BEGIN", "NOW"]).await;
    let is_plain = |plan: Value| plan.items()[0].text() == "planned" && !plan.items()[1].text().contains("search");
    eventually(async || is_plain(plan().await), "a search that finds nothing").await;

    assert_eq!(fleet[2].command(&["ACL", "SETUSER", "default", "-scan"]).await, Value::ok());
    let plan = plan().await.items()[1].text();
    assert!(plan.contains("timed out or failed") && plan.ends_with("`redlock-proxy locks`"), "{plan}");
}
