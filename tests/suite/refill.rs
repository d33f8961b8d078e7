//! A primary that has lost its data is refilled with the records of the others. `max_ttl_ms` is a day in these tests,
//! so only a refill can end a quarantine.

mod bounds;
mod data;
#[path = "../torture/src/rolling.rs"]
mod rolling;
mod scale;
mod upgrade;
mod veto;
mod wait;

use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use support::{Fleet, Kind, Proxy, ProxyOptions, Relay, Value, eventually, run_program};

use self::rolling::{HOUR, Load};
use crate::common::{PROXY, admin_address, get, granted, patient, settled, start, voters};

const DAY: &str = "86400000";

fn options(addresses: Vec<String>) -> ProxyOptions {
    patient(addresses).set("max_ttl_ms", DAY).set("probe_interval_ms", 100)
}

/// Waits until RPRIMARIES reports a status containing `words` for the first primary's refill.
async fn wait_for_status(proxy: &Proxy, words: &str) {
    let is_said =
        async || format!("{:?}", proxy.command(&["RPRIMARIES"]).await.items()[0].field("refill")).contains(words);
    eventually(is_said, words).await;
}

async fn refilled(proxy: &Proxy) {
    eventually(async || proxy.counter("quarantines").await > 0, "the loss to be seen").await;
    voters(proxy, 3).await;
}

#[apply(simulated)]
async fn locks_of_an_hour_outlive_a_rolling_restart() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses())).await;
    let load = Load { locks: 1_200, clients: 10, before: Duration::ZERO };
    println!("{}", rolling::restart_all(&mut fleet, &proxy, load).await);
}

#[tokio::test]
async fn a_proxy_takes_a_refill_over_from_a_job() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(options(fleet.addresses())).await;
    proxy.pause();
    fleet[0].flushall().await;

    // The job's refill waits for longer than this test would.
    let mut job = tokio::process::Command::new(PROXY);
    job.arg("run").args(fleet.addresses().iter().map(|address| format!("--primary={address}")));
    job.args(["--set=refill_wait_ms=60000", "job", "--", "cat"]);
    let mut job = job.stdin(Stdio::piped()).kill_on_drop(true).spawn().expect("it starts");
    eventually(async || fleet[0].exists("redlock-proxy:refill").await, "the job's claim").await;

    proxy.resume();
    refilled(&proxy).await;
    eventually(async || proxy.counter("refills").await == 1, "the proxy's own refill").await;
    assert!(job.wait().await.expect("it ends with its input").success());
}

#[apply(simulated)]
async fn on_copies_every_kind_of_record_and_nothing_else() {
    join_all(Kind::all().iter().map(|kind| copies_every_kind(*kind))).await;
}

async fn copies_every_kind(kind: Kind) {
    let mut fleet = Fleet::start(kind, 3).await;
    let proxy = start(options(fleet.addresses()).set("key_prefix", "a*:").set("refill", "on")).await;
    for (key, words) in [
        ("plain", &[][..]),
        ("fenced", &["FENCE"]),
        ("read", &["SHARED"]),
        ("read", &["SHARED"]),
        ("pool", &["PERMITS", "1"]),
    ] {
        proxy.command(&[&["RLOCK", key, DAY], words].concat()).await.items();
    }
    settled(&proxy).await;
    let (adopted, gone) = (format!("{}:{}", "v".repeat(4_055), "A".repeat(40)), format!("{:040}.shared", 1));
    let on_one: [&[&str]; 7] = [
        &["SET", "a*:adopted", &adopted, "PX", HOUR],
        &["SET", "a*:library", "its value", "PX", HOUR],
        &["SET", "a*:redlock-proxy:fence:fenced", "9007199254740001", "PX", DAY],
        &["SET", "a*:redlock-proxy:change", "1 2 7.00000000000000ab"],
        &["SET", "a*:data", "for ever"],
        &["SET", "a*:cached", "for a year", "EX", "31536000"],
        &["SET", "ab:outside", "of the prefix", "PX", HOUR],
    ];
    for command in on_one {
        assert_eq!(fleet[2].command(command).await, Value::ok());
    }
    // An adopted lock that one source lacks would get a blocker instead.
    fleet[1].command(&["SET", "a*:adopted", &adopted, "PX", HOUR]).await;
    // The refill cannot finish while the sources disagree on this key.
    fleet[1].command(&["SET", "a*:library", "a rival", "PX", HOUR]).await;
    proxy.pause();
    fleet[0].flushall().await;
    for key in ["a*:plain", "a*:read", "a*:released"] {
        fleet[0].command(&["SET", key, "of a snapshot", "PX", HOUR]).await;
    }
    fleet[0].command(&["SET", "a*:own", "for ever"]).await;
    fleet[0].command(&["ZADD", "a*:left", "9000000000000", &gone]).await;
    fleet[0].command(&["PEXPIRE", "a*:left", HOUR]).await;
    proxy.resume();
    wait_for_status(&proxy, "agree on 1 more").await;
    fleet[1].del("a*:library").await;
    refilled(&proxy).await;

    for name in [
        "plain",
        "fenced",
        "adopted",
        "library",
        "redlock-proxy:permit:0:pool",
        "redlock-proxy:fence:fenced",
        "redlock-proxy:change",
    ] {
        let found = fleet.get(format!("a*:{name}")).await;
        assert!(found[0].is_some() && found[0] == found[2], "{kind}, {name}: {found:?}");
    }
    for key in ["a*:plain", "a*:read", "a*:library"] {
        let (source, copy) = (fleet[2].pttl(key).await, fleet[0].pttl(key).await);
        assert!(source.abs_diff(copy) < 5_000, "{kind}, {key}: {source} ms, and {copy}");
    }
    assert_eq!(fleet[0].command(&["ZCARD", "a*:read"]).await, Value::Integer(2), "{kind}");
    for key in ["a*:data", "a*:cached", "ab:outside", "a*:released", "a*:left", "a*:redlock-proxy:refill"] {
        assert!(!fleet[0].exists(key).await, "{kind}, {key}");
    }
    assert!(fleet[0].exists("a*:own").await, "{kind}");
}

#[apply(simulated)]
async fn a_take_over_that_missed_a_primary_is_not_copied_back() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let relay = Relay::start(fleet[2].address());
    let proxy = start(options(vec![fleet[0].address(), fleet[1].address(), relay.address()])).await;
    let mut locks = Vec::new();
    for is_reachable in [true, false] {
        if !is_reachable {
            settled(&proxy).await;
            relay.refuse();
            relay.cut();
            voters(&proxy, 2).await;
        }
        locks.clear();
        for key in ["released", "held"] {
            locks.push(granted(&proxy.command(&["RLOCK", key, HOUR, "OWNER", "me", "TAKEOVER"]).await).token);
        }
    }
    assert_eq!(proxy.command(&["RUNLOCK", "released", &locks[0]]).await, Value::Integer(1));
    relay.accept();
    voters(&proxy, 3).await;
    fleet[0].flushall().await;
    refilled(&proxy).await;
    assert_eq!(fleet[0].get("held").await.as_ref(), Some(&locks[1]));
    assert_eq!(fleet.holding("released").await, 0);
}

#[apply(simulated)]
async fn a_lowered_max_ttl_shortens_no_copy() {
    join_all(Kind::all().iter().map(|kind| keeps_the_longest_expiry(*kind))).await;
}

async fn keeps_the_longest_expiry(kind: Kind) {
    let fleet = Fleet::start(kind, 3).await;
    let before = start(options(fleet.addresses())).await;
    for lock in [&["lost"][..], &["kept"], &["lost-read", "SHARED"], &["kept-read", "SHARED"]] {
        granted(&before.command(&[&["RLOCK", lock[0], HOUR], &lock[1..]].concat()).await);
    }
    settled(&before).await;
    drop(before);
    for server in fleet.iter() {
        server.command(&["DEL", "redlock-proxy:marker", "redlock-proxy:members"]).await;
    }
    let proxy = start(options(fleet.addresses()).set("max_ttl_ms", 60_000)).await;
    for (source, key) in [(1, "kept"), (2, "kept"), (1, "kept-read"), (2, "kept-read")] {
        fleet[source].command(&["PEXPIRE", key, "600000"]).await;
    }
    fleet[0].command(&["DEL", "lost", "lost-read", "redlock-proxy:marker"]).await;
    proxy.wait_for_log("refilled from the others").await;
    for key in ["lost", "kept", "lost-read", "kept-read"] {
        let left = fleet[0].pttl(key).await;
        assert!(left > 3_000_000, "{kind}, {key}: {left} ms");
    }
}

#[tokio::test]
async fn every_proxy_shows_the_progress_and_one_takes_over() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let options = options(fleet.addresses()).set("refill", "on");
    let first = start(options.clone()).await;
    granted(&first.command(&["RLOCK", "job", HOUR]).await);
    fleet[1].command(&["HSET", "of-a-library", "holder", "1"]).await;
    fleet[1].command(&["PEXPIRE", "of-a-library", HOUR]).await;
    fleet[0].flushall().await;
    wait_for_status(&first, "1 of 2 locks copied; sooner").await;

    let second = Proxy::start(PROXY, options.set("admin.listen", "127.0.0.1:0")).await;
    wait_for_status(&second, "1 of 2 locks copied; sooner").await;
    let is_printed = async || {
        let output = run_program(PROXY, &["primaries", &second.address(), "--wait", "1s"], &[]).await;
        [output.stdout, output.stderr]
            .iter()
            .all(|text| String::from_utf8_lossy(text).contains(" s, 1 of 2 locks copied"))
    };
    eventually(is_printed, "the progress, while it waits and in the table").await;
    let metrics = get(&admin_address(&second).await, "/metrics").await.body;
    for (name, count) in [("copied", 1), ("locks", 2), ("disputed", 1)] {
        let line = format!("redlock_proxy_primary_refill_{name}{{primary=\"{}\"}} {count}\n", fleet[0].address());
        assert!(metrics.contains(&line), "{line} in {metrics}");
    }
    first.kill();
    fleet[1].del("of-a-library").await;
    refilled(&second).await;
}

#[apply(simulated)]
async fn a_blocked_refill_reports_its_reason() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    drop(start(options(fleet.addresses())).await);
    fleet[0].flushall().await;
    fleet[0].command(&["SET", "inner:redlock-proxy:marker", "of another set"]).await;
    let proxy = Proxy::start(PROXY, options(fleet.addresses())).await;
    wait_for_status(&proxy, "the key_prefix of another set").await;
    wait_for_status(&Proxy::start(PROXY, options(fleet.addresses()).set("refill", "off")).await, "refill is off").await;
    fleet[2].kill();
    wait_for_status(&proxy, "it takes 2 others that vote, and there are 1").await;
}

#[tokio::test]
async fn a_refill_needs_no_client_list() {
    let mut fleet = Fleet::start(Kind::Redis, 3).await;
    let user = "ACL SETUSER redlock on >secret ~* &* -@all +info +time +client -client|list +eval +evalsha +set +get +mget +del \
                +pttl +pexpire +scan +publish +subscribe +zadd +zcount +zrange +zrem +zremrangebyscore +zscore";
    for server in fleet.iter() {
        assert_eq!(server.command(&user.split(' ').collect::<Vec<_>>()).await, Value::ok());
    }
    let options =
        options(fleet.addresses().iter().map(|address| format!("redis://redlock:secret@{address}")).collect());
    let proxy = start(options).await;
    granted(&proxy.command(&["RLOCK", "job", HOUR, "SHARED"]).await);
    settled(&proxy).await;
    fleet[0].flushall().await;
    refilled(&proxy).await;
    assert!(fleet[0].exists("job").await);
}

#[tokio::test]
async fn removing_an_abandoned_set_as_documented_allows_refills_again() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let abandoned = start(options(fleet.addresses()).set("key_prefix", "old:")).await;
    let fenced = abandoned.command(&["RLOCK", "job", "5000", "FENCE"]).await;
    assert_eq!(abandoned.command(&["RUNLOCK", "job", &fenced.items()[0].text()]).await, Value::Integer(1));
    abandoned.terminate();
    abandoned.wait_exit().await;
    let proxy = start(options(fleet.addresses())).await;
    fleet[0].flushall().await;
    wait_for_status(&proxy, "the key_prefix of another set").await;

    let page = std::fs::read_to_string("docs/operating.md").expect("it exists");
    let block = page.split("```").find(|block| block.contains("'old:redlock-proxy:*'")).expect("the commands");
    let script: Vec<_> = block.lines().filter_map(|line| line.strip_prefix("$ ").or(line.strip_prefix("> "))).collect();
    let ports: Vec<_> = fleet.iter().map(|server| server.port().to_string()).collect();
    let script = script.join("\n").replace("10.0.0.1 10.0.0.2 10.0.0.4", &ports.join(" ")).replace(" -h ", " -p ");
    assert!(support::run_program("bash", &["-ec", &script], &[]).await.status.success());
    refilled(&proxy).await;
}
