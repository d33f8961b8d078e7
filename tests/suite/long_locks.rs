//! Locks of hours and days, with the default `max_ttl_ms` unless a test must outwait a quarantine.

use std::time::Duration;

use futures_util::future::join_all;
use support::{Fleet, Kind, Proxy, ProxyOptions, Relay, Server, ServerOptions, Value, eventually, run_program};
use tokio::time::Instant;

use crate::common::{
    PROXY, admin_address, every_primary_holds, former, get, granted, no_primary_holds, patient, settled, start, voters,
};

const HOUR: &str = "3600000";
const DAY: &str = "86400000";
const DAY_MS: i64 = 86_400_000;
const MONTH: &str = "2678400000";
const BEGIN_NOW: &str = "redlock-proxy primaries begin --now";
const KINDS: [(&str, &[&str]); 4] =
    [("plain", &[]), ("fenced", &["FENCE"]), ("read", &["SHARED"]), ("pool", &["PERMITS", "1"])];

fn options(addresses: &[String]) -> ProxyOptions {
    patient(addresses).set("probe_interval_ms", 100)
}

/// Takes a lock of each kind for a day, and returns their tokens.
async fn take_all(proxy: &Proxy) -> Vec<String> {
    let mut tokens = Vec::new();
    for (name, words) in KINDS {
        tokens.push(proxy.command(&[&["RLOCK", name, DAY], words].concat()).await.items()[0].text());
    }
    settled(proxy).await;
    tokens
}

/// Checks that those locks are still held, and that a new long one is granted.
async fn assert_kept(proxy: &Proxy, tokens: &[String]) {
    for ((name, _), token) in KINDS.iter().zip(tokens) {
        assert!(proxy.command(&["RLOCK", name, "1000"]).await.is_null(), "{name}");
        assert!(proxy.command(&["REXTEND", name, token, DAY]).await.integer() > DAY_MS * 98 / 100, "{name}");
    }
    granted(&proxy.command(&["RLOCK", "next", MONTH]).await);
}

async fn primaries(proxy: &Proxy, words: &[&str]) -> String {
    let output = run_program(PROXY, &[&["primaries"], words, &[&proxy.address()]].concat(), &[]).await;
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

async fn begin_now(proxy: &Proxy) {
    let code = proxy.command(&["RPRIMARIES", "BEGIN", "NOW"]).await.items()[2].text();
    let outcome = proxy.command(&["RPRIMARIES", "BEGIN", "NOW", &code]).await;
    assert_eq!(outcome.items()[0].text(), "begun", "{outcome:?}");
}

async fn lose(servers: &mut [Server], proxy: &Proxy) {
    let expected = proxy.counter("quarantines").await + servers.len() as u64;
    servers.iter_mut().for_each(Server::kill);
    join_all(servers.iter_mut().map(Server::restart)).await;
    eventually(async || proxy.counter("quarantines").await >= expected, "the losses to be seen").await;
}

#[tokio::test]
async fn any_ttl_up_to_31_days_is_granted_unless_the_setting_lowers_that() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet.addresses())).await;
    granted(&proxy.command(&["RLOCK", "month", MONTH]).await);
    assert!(proxy.command(&["RLOCK", "more", "2678400001"]).await.text().ends_with("[MAXTTL 2678400000]"));

    let strict = start(options(&fleet.addresses()).set("max_long_ttl_ms", HOUR)).await;
    let token = granted(&strict.command(&["RLOCK", "hour", HOUR]).await).token;
    let error = strict.command(&["REXTEND", "hour", &token, DAY]).await.text();
    assert!(error.ends_with("[MAXTTL 3600000]") && !error.contains("max_ttl_ms"), "{error}");
}

#[tokio::test]
async fn locks_of_a_day_survive_a_rolling_restart_and_end_on_time() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet.addresses())).await;
    let tokens = take_all(&proxy).await;

    for member in 0..3 {
        lose(&mut fleet[member..=member], &proxy).await;
        primaries(&proxy, &["--wait", "1m"]).await;
    }
    for (name, _) in KINDS {
        let left = fleet[2].pttl(name).await;
        assert!((DAY_MS * 99 / 100..=DAY_MS).contains(&left), "{name}: {left}");
    }
    assert_kept(&proxy, &tokens).await;
}

#[tokio::test]
async fn locks_of_a_day_survive_a_replaced_member() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let addresses = fleet.addresses();
    let quick = |addresses: &[String]| options(addresses).set("members_memory_ms", 2_000);
    let tokens = take_all(&start(quick(&addresses[..3])).await).await;

    fleet[0].kill();
    let proxy = Proxy::start(PROXY, quick(&addresses[1..])).await;
    voters(&proxy, 2).await;
    primaries(&proxy, &["apply"]).await;
    voters(&proxy, 3).await;

    // Every quorum now needs the new member.
    fleet[1].kill();
    assert_kept(&proxy, &tokens).await;
}

#[tokio::test]
async fn locks_of_a_day_survive_a_clean_restart_of_all_trusted_members() {
    let kind = Kind::any();
    let mut fleet = Fleet::start_with(kind, 3, ServerOptions::saving_at_shutdown(kind)).await;
    let mut proxy = start(options(&fleet.addresses()).set("trust_disk", "on")).await;
    let tokens = take_all(&proxy).await;
    let is_trusted =
        async || format!("{:?}", proxy.command(&["RPRIMARIES"]).await).matches("restart would be trusted").count() == 3;
    eventually(is_trusted, "the seals").await;

    proxy.kill();
    join_all(fleet.iter_mut().map(Server::shut_down)).await;
    join_all(fleet.iter_mut().map(Server::restart)).await;
    proxy.restart().await;
    voters(&proxy, 3).await;
    assert_kept(&proxy, &tokens).await;
}

#[tokio::test]
async fn a_young_set_says_so_everywhere_until_its_wait_is_ended() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet.addresses()).set("max_ttl_ms", 1_000).set("admin.listen", "127.0.0.1:0")).await;
    let admin = admin_address(&proxy).await;
    let reports = async || {
        let reply = format!("{:?}", proxy.command(&["RLOCK", "job", DAY]).await);
        let reports = [reply, primaries(&proxy, &["--wait", "1m"]).await, get(&admin, "/state").await.body];
        reports
            .iter()
            .filter(|report| report.contains("may have lost long locks") && report.contains(BEGIN_NOW))
            .count()
    };
    assert_eq!((reports().await, proxy.counter("young_seconds").await), (0, 0));

    lose(&mut fleet, &proxy).await;
    voters(&proxy, 3).await;
    granted(&proxy.command(&["RLOCK", "short", "1000"]).await);
    assert_eq!(reports().await, 3);
    assert!(proxy.counter("young_seconds").await > 30 * 86_400);

    begin_now(&proxy).await;
    assert_eq!((reports().await, proxy.counter("young_seconds").await), (0, 0));
    assert!(fleet.holding("job").await >= 2);
}

#[tokio::test]
async fn ending_the_pause_keeps_the_survivors_locks() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet.addresses())).await;
    let tokens = take_all(&proxy).await;

    lose(&mut fleet[..2], &proxy).await;
    proxy.wait_for_log("not refilled").await;
    begin_now(&proxy).await;
    voters(&proxy, 3).await;
    fleet[2].kill();
    assert_kept(&proxy, &tokens).await;
}

#[tokio::test]
async fn a_set_of_the_previous_release_is_young_until_its_wait_is_ended() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let older = Proxy::start(former(), options(&fleet.addresses())).await;
    voters(&older, 3).await;
    let token = granted(&older.command(&["RLOCK", "held", "60000"]).await).token;
    // That release stores no age. This matters only where the current binary stands in for it.
    join_all(fleet.iter().map(|server| server.del("redlock-proxy:incarnations"))).await;

    let proxy = start(options(&fleet.addresses())).await;
    let refusal = proxy.command(&["RLOCK", "job", DAY]).await;
    assert!(refusal.is_error_with("NOQUORUM young set"), "{refusal:?}");
    granted(&older.command(&["RLOCK", "beside", "60000"]).await);

    older.kill();
    begin_now(&proxy).await;
    assert!(proxy.command(&["REXTEND", "held", &token, DAY]).await.integer() > 60_000);
}

#[apply(simulated)]
async fn a_member_whose_copies_are_interrupted_does_not_vote_without_them() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let relay = Relay::start(fleet[0].address());
    let addresses = [relay.address(), fleet[1].address(), fleet[2].address()];
    let proxy = start(options(&addresses).set("max_ttl_ms", 2_000)).await;
    granted(&proxy.command(&["RLOCK", "job", DAY]).await);
    settled(&proxy).await;

    fleet[0].restart().await;
    let several_quarantines = Instant::now() + Duration::from_secs(12);
    while Instant::now() < several_quarantines {
        relay.hold_from("redlock-proxy:refill\r");
        relay.holding().await;
        relay.reset();
        relay.heal();
    }

    voters(&proxy, 3).await;
    assert!(fleet[0].exists("job").await);
}

#[apply(simulated)]
async fn a_member_is_refilled_from_a_source_that_takes_no_new_connection() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let relay = Relay::start(fleet[1].address());
    let proxy = start(options(&[fleet[0].address(), relay.address(), fleet[2].address()])).await;
    granted(&proxy.command(&["RLOCK", "job", DAY]).await);
    settled(&proxy).await;

    relay.refuse();
    fleet[0].restart().await;
    eventually(async || proxy.counter("refills").await == 1, "the refill").await;
    assert!(fleet[0].exists("job").await);
}

#[apply(simulated)]
async fn no_restart_is_allowed_that_would_spread_a_members_youth() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet.addresses()).set("max_ttl_ms", 5_000)).await;
    let obstacles = async || format!("{:?}", proxy.command(&["RPRIMARIES", "CHECK"]).await.items());
    assert_eq!(obstacles().await, "[]");

    let vector = fleet[2].get("redlock-proxy:incarnations").await.expect("it is stored");
    let without_age = vector.split_once(" +waited since ").expect("it has an age").0;
    fleet[2].command(&["SET", "redlock-proxy:incarnations", without_age]).await;
    eventually(async || obstacles().await.contains("younger"), "the obstacle").await;
    eventually(async || obstacles().await == "[]", "the member to mature").await;

    fleet[0].restart().await;
    eventually(async || proxy.counter("refills").await == 1, "the refill").await;
    voters(&proxy, 3).await;
    fleet[1].kill();
    granted(&proxy.command(&["RLOCK", "job", DAY, "WAIT", "5000"]).await);
}

#[apply(simulated)]
async fn a_stored_age_counts_only_under_its_epoch() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet.addresses()).set("refill", "off")).await;

    for (hours, has_epoch, is_granted) in [(2, true, true), (1, true, false), (2, false, false)] {
        for server in fleet.iter() {
            let marker = server.get("redlock-proxy:marker").await.expect("it votes");
            let epoch = if has_epoch { marker.split(' ').nth(5).expect("an epoch") } else { &"0".repeat(32) };
            let seconds: u64 = server.command(&["TIME"]).await.items()[0].text().parse().expect("a number");
            let age = format!("1 +waited since {}.{epoch}", (seconds - hours * 3_600) * 1_000);
            server.command(&["SET", "redlock-proxy:incarnations", &age]).await;
        }

        let name = format!("job-{hours}-{has_epoch}");
        // This batch reads the new ages.
        granted(&proxy.command(&["RLOCK", &format!("{name}-short"), "1000"]).await);
        settled(&proxy).await;
        assert_eq!(!proxy.command(&["RLOCK", &name, HOUR]).await.is_error(), is_granted, "{name}");
    }
}

/// Leaves the record of a released lock on one member, unknown to any proxy.
async fn leave_record(fleet: &Fleet, proxy: &Proxy, name: &str, member: usize) {
    let token = granted(&proxy.command(&["RLOCK", "released", DAY]).await).token;
    assert_eq!(proxy.command(&["RUNLOCK", "released", &token]).await, Value::Integer(1));
    fleet[member].command(&["SET", name, &token, "PX", DAY]).await;
}

#[apply(simulated)]
async fn a_starting_proxy_evens_out_the_long_locks() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let mut proxy = start(options(&fleet.addresses())).await;
    let token = granted(&proxy.command(&["RLOCK", "held", DAY]).await).token;
    leave_record(&fleet, &proxy, "left", 2).await;
    settled(&proxy).await;
    fleet[2].del("held").await;

    proxy.kill();
    proxy.restart().await;
    every_primary_holds(&fleet, "held", &token).await;
    no_primary_holds(&fleet, "left").await;
}

#[apply(simulated)]
async fn leftovers_are_listed_and_broken_only_if_they_block_their_lock() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(&fleet.addresses()).set("refill", "off")).await;
    let listed = async |name| proxy.command(&["RLOCKS", "MATCH", name]).await.items().to_vec();
    let breaks = async |name| {
        let holder = listed(name).await[0].field("holder").expect("a holder").text();
        assert_eq!(proxy.command(&["RBREAK", name, &holder]).await, Value::Integer(1));
        granted(&proxy.command(&["RLOCK", name, "1000"]).await);
    };

    leave_record(&fleet, &proxy, "two", 0).await;
    assert_eq!(listed("two").await, []);
    leave_record(&fleet, &proxy, "two", 1).await;
    breaks("two").await;

    leave_record(&fleet, &proxy, "silent", 0).await;
    fleet[1].kill();
    breaks("silent").await;
}

#[apply(simulated)]
async fn a_record_of_a_shortened_lock_forbids_a_restart() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy =
        start(options(&fleet.addresses()[..3]).set("upstream", fleet[3].address()).set("adopt", "lock:*")).await;
    assert_eq!(proxy.command(&["SET", "lock:x", "me", "NX", "PX", "600000"]).await, Value::ok());
    settled(&proxy).await;
    assert_eq!(proxy.command(&["RPRIMARIES", "CHECK"]).await.items(), []);

    fleet[2].command(&["PEXPIRE", "lock:x", DAY]).await;
    let obstacles = format!("{:?}", proxy.command(&["RPRIMARIES", "CHECK"]).await);
    assert!(obstacles.contains("outlast their locks"), "{obstacles}");
}

#[tokio::test]
async fn a_counter_a_shadow_and_a_tombstone_outlast_their_locks() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let options = options(&fleet.addresses()[..3]).set("upstream", fleet[3].address()).set("adopt", "lock:*");
    let proxy = start(options.set("fence_retention_ms", 60_000)).await;

    let token = proxy.command(&["RLOCK", "job", HOUR, "FENCE"]).await.items()[0].text();
    let outlasts = async || fleet[0].pttl("redlock-proxy:fence:job").await > fleet[0].pttl("job").await;
    settled(&proxy).await;
    assert!(outlasts().await);
    proxy.command(&["REXTEND", "job", &token, MONTH]).await.integer();
    settled(&proxy).await;
    eventually(outlasts, "the counter to be kept").await;
    assert!(proxy.command(&["RLOCK", "job", "1000", "FENCE"]).await.is_null());
    settled(&proxy).await;
    assert!(outlasts().await);

    assert_eq!(proxy.command(&["SET", "lock:x", "me", "NX", "PX", HOUR]).await, Value::ok());
    assert_eq!(proxy.command(&["PEXPIRE", "lock:x", DAY]).await, Value::Integer(1));
    settled(&proxy).await;
    assert!((DAY_MS * 99 / 100..DAY_MS + 5_000).contains(&fleet[0].pttl("lock:x").await));
    assert!(fleet[3].pttl("lock:x").await > DAY_MS * 99 / 100);

    assert_eq!(proxy.command(&["DEL", "lock:x"]).await, Value::Integer(1));
    let has_tombstone = async || {
        let keys = fleet[0].command(&["KEYS", "redlock-proxy:repair:*"]).await;
        let lefts = join_all(keys.items().iter().map(|key| fleet[0].pttl(key.text()))).await;
        lefts.into_iter().any(|left| left > DAY_MS * 99 / 100)
    };
    eventually(has_tombstone, "a tombstone of a day").await;
    eventually(async || !fleet[3].exists("lock:x").await, "the shadow to be deleted").await;
}
