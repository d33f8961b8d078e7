//! `adopt switch` checks every proxy first, and stores its switch on the primaries.

use std::cell::Cell;
use tokio::time::Instant;

use futures_util::future::join_all;
use support::{Feature, Fleet, Kind, Proxy, Value, eventually};

use super::{RELEASE, adopt, digest, pending, relaying, run, take};
use crate::common::{PROXY, ended, former, granted, start, voters};

const SWITCH: &str = "switch *lock:* --yes";

#[tokio::test]
async fn what_adoption_would_refuse_at_any_proxy_prevents_the_switch_until_it_is_accepted() {
    // The pattern, the cause, and the commands through the second proxy.
    const CASES: [(&str, &str, &str); 15] = [
        ("a:*", "expiry", "SET a:1 me NX; DEL a:1"),
        ("b:*", "code", "EVAL BOTH 2 b:1 c:1; DEL b:1 c:1"),
        ("c:*", "code", ""),
        ("d:*", "ttl", "SET d:1 me NX EX 600; DEL d:1"),
        ("f:*", "databases", "SET f:1 me NX PX 1; SELECT 1; SET f:2 me NX PX 1"),
        ("g:*", "databases", "SELECT 1; SET g:1 me NX PX 1"),
        ("h:*", "writes", "SET h:1 me NX EX 50; EVAL SAVE 2 h:1 state"),
        ("queued:*", "code", "MULTI; HINCRBY queued:1 me 1; EXEC"),
        ("j:*", "events", "SUBSCRIBE __keyspace@0__:j:1"),
        ("*:k", "events", "SET app:k me NX PX 1; PSUBSCRIBE __key*__:app:*"),
        ("l:*", "code", "MULTI; DEL result l:1; EXEC"),
        ("m:*", "code", "WATCH m:1; MULTI; SET result 1; EXEC"),
        ("mixed:*", "code", "MULTI; SET mixed:1 me NX EX 50; GET result; EXEC"),
        ("n:*", "code", "EVAL OWN 1 n:1 1"),
        ("o:*", "events", "PSUBSCRIBE *keyspace*:o:*"),
    ];
    let fleet = Fleet::start(Kind::any(), 4).await;
    let options = relaying(&fleet).set("adopt_pending", CASES.map(|(pattern, ..)| pattern).join(","));
    let (first, second) = (start(options.clone()).await, start(options).await);
    run(&first, "SET g:1 me NX PX 1").await;
    join_all(CASES.map(|(.., commands)| run(&second, commands))).await;
    assert_eq!(second.counter("adopted_refused").await, 9);
    second.wait_for_log("refused after the switch: give the lock an expiry").await;

    for (pattern, cause, _) in CASES {
        let refusal = adopt(&first, &format!("switch {pattern} --yes --accept unchecked"), 1).await;
        assert!(refusal.contains(&format!("{} has seen", second.port())), "{pattern}: {refusal}");
        assert!(refusal.trim_end().ends_with(&format!("--accept {cause}")), "{pattern}: {refusal}");
    }
    assert_eq!(first.counter("adopted_upstream_commands").await + first.counter("adopted_commands").await, 0);

    adopt(&first, "switch a:* --yes --accept ttl,expiry", 0).await;
    adopt(&first, "switch a:*", 0).await;
}

#[tokio::test]
async fn ordinary_locks_and_one_dead_primary_prevent_no_switch() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let (first, second) = (start(pending(&fleet)).await, start(pending(&fleet)).await);
    for commands in [
        "SETNX lock:a me; EXPIRE lock:a 60; SET lock:a you NX EX 60; SET lock:a me XX KEEPTTL; EVAL RELEASE 1 lock:a me",
        "SET lock:a me NX EX 30; EVAL ADD 1 lock:a 20000; WATCH lock:a; MULTI; DEL lock:a; EXEC",
        "EVAL ENTER 1 lock:h me 50000; EVAL ENTER 1 lock:h me 50000; EVAL LEAVE 1 lock:h me; EVAL LEAVE 1 lock:h me",
        "SET lock:b me NX EX 5; DEL lock:b; SELECT 1; GET lock:a; SET page text NX EX 9000",
        "MULTI; SETNX lock:c me; EXPIRE lock:c 5; EXEC; MULTI; INCR visits; DEL lock:c lock:d; EXEC",
        "WATCH lock:a; WATCH lock:a; MULTI; DEL lock:a; PUBLISH free a; EXEC; WATCH page; MULTI; DEL page; EXEC",
        "MULTI; HINCRBY lock:h me 1; EXPIRE lock:h 5; EXEC; DEL lock:h",
        "PSUBSCRIBE __keyspace@0__:session:* __keyevent@0__:lpush lock:* *:lock:* *keys*",
    ] {
        run(&first, commands).await;
        run(&second, commands).await;
    }
    first.command(&["CLUSTER", "SLOTS"]).await;
    let unloaded = format!("{RELEASE} ");
    let call = ["EVALSHA", &digest(&fleet[0], &unloaded).await, "1", "lock:a", "me"];
    assert!(first.command(&call).await.is_error_with("NOSCRIPT"));
    first.command(&["EVAL", &unloaded, "1", "lock:a", "me"]).await;
    fleet[0].kill();
    assert!(adopt(&first, SWITCH, 0).await.contains("cannot check"));
}

#[tokio::test]
async fn primaries_that_cannot_grant_prevent_the_switch() {
    let mut fleet = Fleet::start(Kind::any_with(Feature::MaxmemoryPolicy), 4).await;
    let is_refused = async |proxy: &Proxy, reason: &str| {
        let refusal = adopt(proxy, SWITCH, 1).await;
        assert!(refusal.contains("cannot switch") && refusal.contains(reason), "{refusal}");
        run(proxy, "SET lock:a me NX EX 5; DEL lock:a").await;
    };
    let proxy = start(pending(&fleet)).await;
    for server in fleet.iter_mut().take(2) {
        server.config_set("maxmemory", "1").await;
    }
    is_refused(&proxy, "memory").await;
    (0..2).for_each(|primary| fleet[primary].kill());
    is_refused(&proxy, "1 of 3").await;

    let fleet = Fleet::start(Kind::any(), 4).await;
    let waiting = pending(&fleet).set("new_set", "wait").set("max_ttl_ms", 3_600_000);
    is_refused(&Proxy::start(PROXY, waiting).await, "NOQUORUM").await;
}

#[tokio::test]
async fn there_is_no_success_while_a_proxy_does_not_answer() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (first, second) = (start(pending(&fleet)).await, start(pending(&fleet)).await);
    run(&first, "RLOCKS ADOPTION *lock:*").await;
    second.pause();
    let began = Instant::now();
    assert!(adopt(&first, SWITCH, 1).await.contains("--accept unchecked"));
    let waited = began.elapsed();

    let began = Instant::now();
    run(&first, "RLOCKS ADOPTION *lock:*").await;
    assert!(began.elapsed() < waited * 3 / 4, "the silent proxy was awaited again");

    run(&first, "RLOCKS ADOPTION *lock:* SWITCH").await;
    assert!(adopt(&first, SWITCH, 1).await.contains("Repeat this command before you go on"));
    second.resume();
    voters(&second, 3).await;
    adopt(&second, SWITCH, 0).await;
}

#[tokio::test]
async fn a_switch_outlasts_any_servers_data_until_it_is_cleared() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let adopting = start(relaying(&fleet).set("adopt", "*lock:*")).await;
    let mut proxy = start(pending(&fleet)).await;
    adopt(&adopting, SWITCH, 0).await;
    assert_eq!(take(&adopting, "lock:nightly", "me").await, Value::ok());
    fleet[3].flushall().await;
    assert!(take(&proxy, "lock:nightly", "you").await.is_null());
    proxy.terminate();
    ended(&proxy).await;

    // Only refills carry it to the restarted proxy.
    for (primary, refills) in (0..3).zip(1..) {
        fleet[primary].flushall().await;
        eventually(async || adopting.counter("refills").await == refills, "the refill").await;
        voters(&adopting, 3).await;
    }
    fleet[3].flushall().await;
    proxy.restart().await;
    run(&proxy, "SET lock:later me NX EX 50").await;
    assert_eq!(proxy.counter("adopted_upstream_commands").await, 0);

    adopt(&adopting, "clear *lock:* --yes", 0).await;
    run(&proxy, "SET lock:again me NX EX 50").await;
    assert_eq!(fleet[3].command(&["GET", "lock:again"]).await, Value::bulk("me"));
    assert_eq!(proxy.command(&["DEL", "lock:later"]).await, Value::Integer(1));
}

#[tokio::test]
async fn a_proxy_that_has_left_answers_no_roll_call() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let adopting = start(relaying(&fleet).set("adopt", "*lock:*,other:*")).await;
    let leaving = start(pending(&fleet).set("shutdown_grace_ms", 600_000)).await;
    let listed = async || adopting.counter("adopt_differing_proxies").await;
    eventually(async || listed().await == 1, "the other proxy's call").await;

    // Its shutdown waits for this release.
    fleet[0].pause();
    let lock = granted(&leaving.command(&["RLOCK", "job", "60000"]).await);
    leaving.command(&["RUNLOCK", "job", &lock.token]).await;
    leaving.terminate();
    eventually(async || listed().await == 0, "its last message").await;

    adopt(&adopting, SWITCH, 0).await;
    assert_eq!((listed().await, leaving.exit_status()), (0, None));
}

#[tokio::test]
async fn a_client_that_may_not_delete_a_patterns_keys_cannot_switch_it() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    fleet[3].command(&["ACL", "SETUSER", "reader", "on", ">secret", "~cache:*", "+@all"]).await;
    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["AUTH", "reader", "secret"]).await, Value::ok());
    assert!(client.call(&["RLOCKS", "ADOPTION", "*lock:*", "SWITCH"]).await.is_error_with("NOPERM"));
    run(&proxy, "RLOCKS ADOPTION *lock:*; SET lock:a me NX EX 50").await;
    assert_eq!(fleet[3].command(&["GET", "lock:a"]).await, Value::bulk("me"));
}

#[tokio::test]
async fn a_switch_moves_no_locks_of_another_upstream() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let own = start(pending(&fleet)).await;
    let other = start(pending(&fleet).set("upstream", fleet[4].address())).await;
    assert!(adopt(&own, SWITCH, 1).await.contains("--accept upstream"));

    // Only the addresses tell them apart.
    assert_eq!(fleet[4].command(&["ACL", "SETUSER", "default", "-info"]).await, Value::ok());
    assert!(adopt(&own, SWITCH, 1).await.contains("--accept upstream"));
    other.terminate();
    ended(&other).await;

    let _finished = start(relaying(&fleet).set("upstream", fleet[4].address()).set("adopt", "*lock:*")).await;
    assert_eq!(fleet[3].command(&["ACL", "SETUSER", "default", "-info"]).await, Value::ok());
    let _second = start(pending(&fleet)).await;
    adopt(&own, SWITCH, 0).await;
}

#[tokio::test]
async fn a_move_goes_on_beside_the_previous_release() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let older = Proxy::start(former(), pending(&fleet)).await;
    voters(&older, 3).await;
    let own = start(pending(&fleet)).await;
    run(&older, "SET lock:relayed me NX EX 50").await;
    adopt(&own, SWITCH, 0).await;

    assert_eq!(take(&own, "lock:moved", "me").await, Value::ok());
    for (proxy, key) in [(&own, "lock:relayed"), (&older, "lock:moved")] {
        assert!(take(proxy, key, "you").await.is_null(), "{key}");
    }
}

#[apply(simulated)]
async fn a_switch_holds_for_the_replacement_of_its_upstream() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let first = start(pending(&fleet)).await;
    run(&first, "RLOCKS ADOPTION *lock:* SWITCH; SET lock:a me NX EX 50").await;
    let replaced = start(pending(&fleet).set("upstream", fleet[4].address())).await;
    assert!(take(&replaced, "lock:a", "you").await.is_null());
}

#[tokio::test]
async fn a_switch_holds_for_each_name_of_its_upstream() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let first = start(pending(&fleet)).await;
    let mut second = start(pending(&fleet).set("upstream", format!("localhost:{}", fleet[3].port()))).await;
    adopt(&first, SWITCH, 0).await;
    second.terminate();
    ended(&second).await;

    fleet[3].flushall().await;
    second.restart().await;
    run(&second, "SET lock:a me NX EX 50").await;
    assert_eq!(second.counter("adopted_commands").await, 1);
}

#[tokio::test]
async fn a_switch_moves_no_locks_of_proxies_for_another_database() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let own = start(pending(&fleet)).await;
    let _other = start(pending(&fleet).set("upstream", format!("redis://{}/2", fleet[3].address()))).await;
    assert!(adopt(&own, SWITCH, 1).await.contains("--accept upstream"));
}

#[tokio::test]
async fn the_first_call_and_the_longest_ttl_of_an_unseen_script_are_judged() {
    const TAKE: &str = "if ARGV[2] == '0' then return redis.call('set', KEYS[1], ARGV[1], 'nx') end \
        return redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2])";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet).set("adopt_pending", "a:*,b:*,c:*,d:*,e:*,f:*")).await;
    let unseen = format!("EVALSHA {} 1", digest(&fleet[3], TAKE).await);
    for commands in [
        format!("{unseen} a:1 me 1; {unseen} a:2 me 600000; {unseen} a:3 me 2; DEL a:2"),
        format!("{unseen} b:1 me 1; {unseen} b:2 me 600000; DEL b:2"),
        format!("{unseen} c:1 me 1; SELECT 1; {unseen} c:2 me 1"),
        format!("{unseen} d:1 7 1; {unseen} d:2 99999999999 2; DEL d:1 d:2"),
        format!("{unseen} e:1 me 0; {unseen} e:2 me 1; DEL e:1 e:2"),
        format!("{unseen} f:1 me 0; {unseen} f:2 me 1; DEL f:1 f:2"),
    ] {
        run(&proxy, &commands).await;
    }

    // For the other patterns, the text is known without a further call.
    for key in ["b:3", "f:3"] {
        proxy.command(&["EVAL", TAKE, "1", key, "me", "1"]).await;
    }
    for (pattern, cause) in [("a:*", "ttl"), ("b:*", "ttl"), ("c:*", "databases"), ("e:*", "expiry"), ("f:*", "expiry")]
    {
        let refusal = adopt(&proxy, &format!("switch {pattern} --yes"), 1).await;
        assert!(refusal.contains(&format!("--accept {cause}")), "{pattern}: {refusal}");
    }
    adopt(&proxy, "switch d:* --yes", 0).await;
}

#[tokio::test]
async fn the_switch_has_a_client_resend_an_unseen_script() {
    const DATA: &str = "return redis.call('scard', KEYS[1])";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let options = relaying(&fleet).set("adopt_pending", "a:*,b:*");
    let (first, second) = (start(options.clone()).await, start(options).await);

    let mut calls = Vec::new();
    for (key, script) in [("a:1", RELEASE), ("b:1", DATA)] {
        calls.push((key, script, digest(&fleet[3], script).await));
    }
    let resent = Cell::new(0);
    let work = async || {
        for (key, script, digest) in &calls {
            if second.command(&["EVALSHA", digest, "1", key, "me"]).await.is_error_with("NOSCRIPT") {
                resent.set(resent.get() + 1);
                second.command(&["EVAL", script, "1", key, "me"]).await;
            }
        }
    };

    // Nothing fails before the confirmation.
    work().await;
    adopt(&first, "switch a:*", 1).await;
    work().await;
    assert_eq!(resent.get(), 0);

    let switches = async {
        assert!(adopt(&first, "switch b:* --yes", 1).await.contains("--accept code"));
        adopt(&first, "switch a:* --yes", 0).await;
    };
    tokio::select! {
        () = switches => {}
        () = async { loop { work().await } } => {}
    }

    // Dragonfly lists its scripts.
    assert_eq!(resent.get(), if Kind::any() == Kind::Dragonfly { 0 } else { 2 });
}

#[tokio::test]
async fn a_client_that_resends_no_script_loses_one_call() {
    let fleet = Fleet::start(Kind::any_with(Feature::ReferenceReplies), 4).await;
    let proxy = start(pending(&fleet)).await;
    let unseen = digest(&fleet[3], RELEASE).await;
    let fails = async || proxy.command(&["EVALSHA", &unseen, "1", "lock:a", "me"]).await.is_error();
    assert!(!fails().await);

    let client = async {
        eventually(fails, "the question").await;
        assert!(!fails().await && !fails().await);
        run(&proxy, "SCRIPT LOAD RELEASE").await;
    };
    tokio::join!(client, adopt(&proxy, "switch *lock:* --yes", 0));
}

#[tokio::test]
async fn the_right_to_lock_is_needed_only_after_the_switch() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, "users:\n  - {name: default, nopass: true, inspect: ['*'], relay: true}\n")
        .expect("it is writable");
    let options = relaying(&fleet).set("adopt_pending", "*lock:*,scripted:*");
    let proxy = start(options.argument("--config").argument(file.path().to_string_lossy())).await;
    let unseen = digest(&fleet[3], RELEASE).await;
    run(&proxy, &format!("SET lock:a me NX EX 50; DEL lock:a; EVALSHA {unseen} 1 scripted:a me")).await;
    for pattern in ["*lock:*", "scripted:*"] {
        assert!(adopt(&proxy, &format!("switch {pattern} --yes"), 1).await.contains("--accept rights"), "{pattern}");
    }

    // As redis-py sends a release.
    run(&proxy, "SET lock:a me NX EX 50; WATCH lock:a; MULTI; DEL lock:a; EXEC").await;

    run(&proxy, "RLOCKS ADOPTION *lock:* SWITCH").await;
    assert!(take(&proxy, "lock:a", "me").await.is_error_with("NOPERM"));
}
