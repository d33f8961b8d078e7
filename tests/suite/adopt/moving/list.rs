//! `adopt list` suggests the locks that would work, and no data.

use support::{Feature, Fleet, Kind, Proxy};

use super::{ENTER, RELEASE, adopt, digest, relaying, run};
use crate::common::start;

async fn suggested(proxy: &Proxy) -> Vec<String> {
    let listed = adopt(proxy, "list", 0).await;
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
    // It could be adopted, but not while it is pending.
    run(&proxy, "SET lock:1 me NX EX 5; EVAL redis.pcall('select',1) 1 lock:1").await;
    assert_eq!(suggested(&proxy).await, ["*_lock", "import:*", "order:*", "own-lock:*", "task:*"]);
    let listed = adopt(&proxy, "list", 0).await;
    let (_, doubtful) = listed.split_once("# Doubtful").expect("a section");
    assert!(doubtful.contains("# - \"session:*\"") && !listed.contains("\nmax_ttl_ms"), "{listed}");

    run(&proxy, "SET import:2 me NX EX 3600").await;
    let listed = adopt(&proxy, "list", 0).await;
    assert!(listed.contains("# For \"import:*\". The price: no lock at all is granted for 60 min"), "{listed}");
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
    assert!(adopt(&proxy, "list", 0).await.contains("NOSCRIPT"));

    // A client that does not use the proxy is the first to resend it.
    run(&proxy, "SCRIPT FLUSH").await;
    digest(&fleet[3], RELEASE).await;
    run(&proxy, &format!("EVALSHA {unseen} 1 order:1 me; EVAL RELEASE 1 order:1 me")).await;
    assert_eq!(suggested(&proxy).await, ["lock:*", "order:*"]);
    assert!(!adopt(&proxy, "list", 0).await.contains("unseen"));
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
