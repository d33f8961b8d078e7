//! `adopt list` suggests the locks that would work, and no data. It shows the adopted locks that live on the upstream.

use support::{Feature, Fleet, Kind, Proxy};

use super::{ENTER, RELEASE, adopted, digest, list, relaying, run, take};
use crate::common::start;

async fn suggested(proxy: &Proxy) -> Vec<String> {
    let listed = list(proxy).await;
    listed.lines().filter_map(|line| Some(line.strip_prefix("  - ")?.trim_matches('"').to_owned())).collect()
}

#[tokio::test]
async fn only_keys_that_were_used_as_locks_are_suggested() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet)).await;
    for commands in [
        "SET session:1 a NX EX 28800; SET session:1 b EX 28800; DEL session:1",
        "SET rate:1 1 NX EX 65; INCRBY rate:1 1; DEL rate:1",
        "SET product:1 text NX EX 300; MGET product:1 product:2",
        "SET page:1 text NX EX 300; GET page:1; DEL page:1",
        "SET blocked:1 1 NX EX 300",
        "SET import:1 me NX EX 5; SET import:1 you NX EX 5; DEL import:1",
        "SET order:1 me NX EX 5; GET order:1; EVAL RELEASE 1 order:1 me",
        "SET task:1 me NX EX 5; DEL task:2",
        "SET 7f3a_lock me NX EX 5; GETDEL 7f3a_lock",
        "SET mutex:1 me NX EX 5; DEL result:1 mutex:1",
        "SET task:3 me NX EX 5; DEL task:3 import:3",
        "EVAL OWN 1 own-lock:1 0",
    ] {
        run(&proxy, commands).await;
    }
    run(&proxy, "SET lock:1 me NX EX 5; EVAL redis.pcall('select',1) 1 lock:1").await;
    assert_eq!(suggested(&proxy).await, ["*_lock", "import:*", "mutex:*", "order:*", "own-lock:*", "task:*"]);
    let listed = list(&proxy).await;
    let (_, doubtful) = listed.split_once("# Doubtful").expect("a section");
    assert!(doubtful.contains("# - \"session:*\""), "{listed}");
}

#[tokio::test]
async fn a_running_script_is_suggested_and_judged_once_it_is_seen() {
    let fleet = Fleet::start(Kind::any_with(Feature::ReferenceReplies), 4).await;
    let proxy = start(relaying(&fleet)).await;
    let unseen = digest(&fleet[3], RELEASE).await;
    for key in ["lock:1", "order:1"] {
        run(&proxy, &format!("SET {key} me NX EX 5; EVALSHA {unseen} 1 {key} me")).await;
    }
    assert_eq!(suggested(&proxy).await, ["lock:*"]);
    assert!(list(&proxy).await.contains("NOSCRIPT"));

    // A client that does not use the proxy is the first to resend it.
    run(&proxy, "SCRIPT FLUSH").await;
    digest(&fleet[3], RELEASE).await;
    run(&proxy, &format!("EVALSHA {unseen} 1 order:1 me; EVAL RELEASE 1 order:1 me")).await;
    assert_eq!(suggested(&proxy).await, ["lock:*", "order:*"]);
    assert!(!list(&proxy).await.contains("unseen"));
}

#[tokio::test]
async fn a_token_that_recurs_in_an_unseen_script_shows_a_lock() {
    let fleet = Fleet::start(Kind::any_with(Feature::ReferenceReplies), 4).await;
    let proxy = start(relaying(&fleet)).await;
    let release = digest(&fleet[3], RELEASE).await;
    let take = digest(&fleet[3], "return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', 5000)").await;
    let count = digest(&fleet[3], "return redis.call('incr', KEYS[1])").await;
    for commands in [
        format!("SET order:1 f00d-cafe-0001 NX EX 5; EVALSHA {release} 1 order:1 f00d-cafe-0001"),
        format!("EVALSHA {take} 1 job:1 f00d-cafe-0002; EVALSHA {release} 1 job:1 f00d-cafe-0002"),
        format!("EVALSHA {count} 1 rate:1 sliding-window; EVALSHA {count} 1 rate:1 sliding-window"),
    ] {
        run(&proxy, &commands).await;
    }
    assert_eq!(suggested(&proxy).await, ["job:*", "order:*"]);
}

/// tests/interop has the same with Redisson itself, and so with the script's text.
#[tokio::test]
async fn the_digest_of_redissons_watchdog_needs_no_text() {
    const BATCH: &str = "6a3d31570dc6f4b0bd32bcdc8e75667747c6f635";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet)).await;
    proxy.command(&["EVAL", ENTER, "1", "order:1", "me", "30000"]).await;
    proxy.command(&["EVALSHA", BATCH, "2", "order:1", "order:2", "30000", "me", "me"]).await;
    assert_eq!(suggested(&proxy).await, ["order:*"]);
}

#[tokio::test]
async fn what_adoption_would_refuse_is_shown_for_a_pending_pattern() {
    // The pattern, its commands, and a part of its verdict.
    const CASES: [(&str, &str, &str); 6] = [
        ("a:*", "SET a:1 me NX; DEL a:1", "no: give the lock an expiry"),
        ("b:*", "EVAL BOTH 2 b:1 b:2", "no: script"),
        ("c:*", "SET c:1 me NX EX 50; EVAL SAVE 2 c:1 state", "no: save data"),
        ("d:*", "INCR d:1", "no: "),
        ("e:*", "EVAL OWN 1 e:1 1", "no: "),
        ("f:*", "SET f:1 me NX EX 600; MGET f:1 state; EVAL ADD 1 f:1 1; DEL f:1 state", "yes"),
    ];
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet).set("adopt_pending", CASES.map(|(pattern, ..)| pattern).join(","))).await;
    for (_, commands, _) in CASES {
        run(&proxy, commands).await;
    }

    let listed = list(&proxy).await;
    for (pattern, _, verdict) in CASES {
        let is_shown = listed.lines().any(|line| line.starts_with(pattern) && line.contains(verdict));
        assert!(is_shown, "{pattern}: {listed}");
    }
    assert!(!listed.contains("max_ttl_ms"), "{listed}");
    assert_eq!(proxy.counter("adopted_refused").await, 0);
}

#[tokio::test]
async fn locks_on_the_upstream_are_shown_and_when_one_was_last_met() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (first, second) = (start(adopted(&fleet)).await, start(adopted(&fleet)).await);
    let shows = async |proxy: &Proxy, parts: &[&str]| {
        let listed = list(proxy).await;
        assert!(parts.iter().all(|part| listed.contains(part)), "{parts:?}: {listed}");
    };
    run(&first, "SET lock:adopted me NX EX 50; EVAL ENTER 1 lock:hash me 50000; SET data 1").await;
    shows(&first, &["*lock:* is adopted with shadows", "now: 0\n", "not in the last week", "is safe if"]).await;

    let mut direct = fleet[3].connect().await;
    for database in ["2", "0"] {
        direct.call(&["SELECT", database]).await;
        direct.call(&["SET", "lock:direct", "me", "EX", "600"]).await;
    }
    shows(&first, &["now: 2\n", "lock:direct, in database 0", "lock:direct, in database 2", "NOT safe"]).await;

    assert!(take(&first, "lock:direct", "you").await.is_null());
    direct.call(&["FLUSHALL"]).await;
    for proxy in [&first, &second] {
        shows(proxy, &["now: 0\n", " ago\n"]).await;
    }

    direct.call(&["SET", "lock:direct", "me", "EX", "600"]).await;
    let last = start(adopted(&fleet).set("adopt_shadows", false)).await;
    shows(&last, &["without shadows", "now: 1\n", "TWO HOLDERS"]).await;
}
