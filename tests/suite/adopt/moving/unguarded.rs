//! What is relayed until the switch takes no lock on the upstream after it.

use std::cell::Cell;

use futures_util::future::join_all;
use support::{ByteClient, Feature, Fleet, Kind, Proxy, Relay, Value, eventually};

use super::{RELEASE, adopt, digest, pending, relaying, run, take};
use crate::common::start;

/// Sends `commands`, and holds the last on its way to the upstream. Meanwhile the switch is set, and a rival takes
/// `lock:a`. Returns the last reply.
async fn overtake(fleet: &Fleet, commands: &[&[&str]]) -> Value {
    let link = Relay::start(fleet[3].address());
    let options = pending(fleet).set("limits.request_bytes", 16_384);
    let (delayed, other) = tokio::join!(start(options.clone().set("upstream", link.address())), start(options));
    let mut client = delayed.connect().await;
    let (last, earlier) = commands.split_last().expect("a command");
    for command in earlier {
        assert!(!client.call(command).await.is_error(), "{command:?}");
    }

    link.hold_from(format!("\n{}\r", last[0]));
    client.send(last).await;
    link.holding().await;
    fleet[3].command(&["SET", "redlock-proxy:switch:*lock:*", "1"]).await;
    assert_eq!(take(&other, "lock:a", "rival").await, Value::ok());

    link.heal();
    let reply = client.read_reply().await;
    assert!(!fleet[3].exists("lock:a").await, "{:?} has locked on the upstream", last[0]);
    assert_eq!(client.call(&["GET", "lock:a"]).await, Value::bulk("rival"));
    reply
}

#[tokio::test]
async fn a_request_that_the_switch_overtakes_takes_no_lock() {
    const TAKE: &str = "while true do return redis.call('setnx', KEYS[1], 'me') end";
    let large = "x".repeat(20_000);
    let fleets = join_all([(); 4].map(|()| Fleet::start(Kind::any(), 4))).await;
    let unseen = digest(&fleets[0][3], TAKE).await;
    let requests: [&[&str]; 4] = [
        &["EVALSHA", &unseen, "1", "lock:a"],
        &["EVAL", TAKE, "1", "lock:a"],
        &["MSETNX", "lock:a", "me", "lock:b", "me"],
        &["MSETNX", "other", &large, "lock:a", "me"],
    ];

    let replies = join_all(fleets.iter().zip(requests).map(async |(fleet, it)| overtake(fleet, &[it]).await)).await;
    assert!(replies[0].is_error_with("NOSCRIPT") && replies.iter().all(Value::is_error), "{replies:?}");
}

#[tokio::test]
async fn an_enclosed_request_that_the_switch_overtakes_takes_no_lock() {
    const TAKE: &str = "while true do return redis.call('setnx', KEYS[1], 'me') end";
    let requests: [&[&str]; 2] = [&["EVAL", TAKE, "1", "lock:a"], &["MSETNX", "lock:a", "me", "lock:b", "me"]];
    let check = async |request: &[&str]| {
        let reply = overtake(&Fleet::start(Kind::any(), 4).await, &[&["WATCH", "data"], request]).await;
        assert!(reply.is_error_with("ERR") && format!("{reply:?}").contains("lock:a"), "{reply:?}");
    };
    join_all(requests.map(check)).await;
}

#[tokio::test]
async fn a_write_leaves_its_clients_watch_in_force() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let mut client = open(&proxy, "WATCH data; INCR lock:n; MULTI; INCR lock:n").await;
    fleet[3].command(&["SET", "data", "changed"]).await;
    assert!(client.call(&["EXEC"]).await.is_null());
    assert_eq!(fleet[3].command(&["GET", "lock:n"]).await, Value::bulk("1"));
}

#[tokio::test]
async fn a_script_with_dragonflys_flags_runs_and_is_loaded() {
    const COUNT: &str = "--!df flags=allow-undeclared-keys\nwhile true do return redis.call('incr', 'count') end";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let digest = digest(&fleet[0], COUNT).await;

    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["EVAL", COUNT, "1", "lock:a"]).await, Value::Integer(1));
    assert_eq!(client.call(&["EVALSHA", &digest, "1", "data"]).await, Value::Integer(2));
}

#[tokio::test]
async fn writes_without_replies_run_until_the_switch() {
    const WRITES: &[u8] = b"CLIENT REPLY SKIP\r\nINCR lock:n\r\nCLIENT REPLY OFF\r\nINCR lock:n\r\n\
        SET lock:a me NX EX 50\r\nCLIENT REPLY ON\r\n";
    let fleet = Fleet::start(Kind::any_with(Feature::ReferenceReplies), 4).await;
    let proxy = start(pending(&fleet)).await;
    let mut client = proxy.connect().await;
    client.send_raw(WRITES).await;
    assert_eq!(client.read_reply().await, Value::ok());
    assert_eq!(client.call(&["GETDEL", "lock:a"]).await, Value::bulk("me"));

    let mut leaving = proxy.connect().await;
    leaving.send_raw(b"CLIENT REPLY OFF\r\nINCR lock:n\r\n").await;
    drop(leaving);
    eventually(async || fleet[3].command(&["GET", "lock:n"]).await == Value::bulk("3"), "the last write").await;

    fleet[3].command(&["SET", "redlock-proxy:switch:*lock:*", "1"]).await;
    client.send_raw(WRITES).await;
    assert_eq!(client.read_reply().await, Value::ok());
    assert_eq!(fleet[3].command(&["GET", "lock:n"]).await, Value::bulk("3"));
    assert!(!fleet[3].exists("lock:a").await);
}

#[tokio::test]
async fn a_guarded_command_may_have_hundreds_of_arguments() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    fleet[3].command(&["HSET", "lock:a", "599", "1"]).await;
    let fields: Vec<String> = (0..600).map(|number| number.to_string()).collect();
    let command: Vec<&str> = ["HDEL", "lock:a"].into_iter().chain(fields.iter().map(String::as_str)).collect();
    assert_eq!(proxy.command(&command).await, Value::Integer(1));
}

#[tokio::test]
async fn a_transaction_that_the_switch_overtakes_takes_no_lock() {
    const TAKE: &[&str] = &["MSETNX", "lock:a", "me", "lock:b", "me"];
    let (first, second) = tokio::join!(Fleet::start(Kind::any(), 4), Fleet::start(Kind::any(), 4));
    let (plain, watching) = tokio::join!(
        overtake(&first, &[&["MULTI"], &["INCR", "data"], TAKE, &["EXEC"]]),
        overtake(&second, &[&["WATCH", "data"], &["MULTI"], TAKE, &["EXEC"]]),
    );
    assert!(plain.is_error_with("EXECABORT") && watching.is_null(), "{plain:?} {watching:?}");
    assert!(!first[3].exists("data").await);
}

#[tokio::test]
async fn overtaken_lock_code_runs_once_as_after_the_switch() {
    // The guard would need undeclared keys.
    const COMPUTED: &str = "return redis.call('setnx', KEYS[1] .. '', 'me')";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let commands: [&[&str]; 7] = [
        &["MULTI"],
        &["INCR", "data"],
        &["SET", "lock:b", "me", "NX", "EX", "50"],
        &["EVAL", COMPUTED, "1", "lock:a"],
        &["DEL", "lock:b", "lock:c"],
        &["INCR", "data"],
        &["EXEC"],
    ];
    let expected = vec![Value::Integer(1), Value::ok(), Value::Integer(0), Value::Integer(1), Value::Integer(2)];
    assert_eq!(overtake(&fleet, &commands).await, Value::Array(expected));
}

#[tokio::test]
async fn a_pipelined_read_follows_a_lock_that_has_just_moved() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let link = Relay::start(fleet[3].address());
    let proxy = start(pending(&fleet).set("upstream", link.address())).await;
    let mut client = proxy.connect().await;

    link.hold_from("\nmine\r");
    client.send_raw(b"GET lock:a\r\nSET lock:a mine NX EX 50\r\nGET lock:a\r\n").await;
    link.holding().await;
    fleet[3].command(&["SET", "redlock-proxy:switch:*lock:*", "1"]).await;
    link.heal();

    assert!(client.read_reply().await.is_null());
    assert_eq!(client.read_reply().await, Value::ok());
    assert_eq!(client.read_reply().await, Value::bulk("mine"));
}

async fn open(proxy: &Proxy, commands: &str) -> ByteClient {
    let mut client = proxy.connect().await;
    for command in commands.split("; ") {
        assert!(!client.call(&command.split(' ').collect::<Vec<_>>()).await.is_error(), "{command}");
    }
    client
}

#[tokio::test]
async fn a_switch_aborts_no_transaction_on_other_keys() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet).set("adopt_pending", "a:*,b:*")).await;
    let plain = open(&proxy, "MULTI; INCR data").await;
    let still_pending = open(&proxy, "MULTI; INCR b:1").await;
    run(&proxy, "RLOCKS ADOPTION a:* SWITCH").await;

    for mut client in [plain, still_pending] {
        assert_eq!(client.call(&["EXEC"]).await, Value::Array(vec![Value::Integer(1)]));
    }
}

#[tokio::test]
async fn a_user_without_transactions_writes_until_the_switch() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet).set("adopt_pending", "watch:*,multi:*")).await;
    for denied in ["watch", "multi"] {
        fleet[3].command(&["ACL", "SETUSER", denied, "on", ">secret", "~*", "+@all", &format!("-{denied}")]).await;
        let mut client = open(&proxy, &format!("AUTH {denied} secret; INCR {denied}:n")).await;

        fleet[3].command(&["SET", &format!("redlock-proxy:switch:{denied}:*"), "1"]).await;
        assert!(client.call(&["INCR", &format!("{denied}:n")]).await.is_error());
        assert_eq!(fleet[3].command(&["GET", &format!("{denied}:n")]).await, Value::bulk("1"));
    }
}

#[tokio::test]
async fn a_transaction_that_cannot_watch_the_switch_takes_no_lock() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet).set("limits.request_bytes", 16_384)).await;
    let long = format!("MULTI; SET data {}", "x".repeat(20_000));
    for commands in ["MULTI; SELECT 1", &long] {
        let mut client = open(&proxy, commands).await;
        assert!(client.call(&["INCR", "lock:a"]).await.is_error(), "{commands:.30}");
        assert!(!client.call(&["SADD", "lock:set", "member"]).await.is_error(), "{commands:.30}");
        client.call(&["EXEC"]).await;
        assert!(!fleet[3].exists("lock:a").await, "{commands:.30}");
    }
}

#[tokio::test]
async fn a_switch_that_only_the_upstream_knows_ends_the_relaying() {
    const TAKE: &str = "while true do return redis.call('setnx', KEYS[1], 'me') end";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet).set("adopt_pending", "a*,b*,c*,d*").set("limits.request_bytes", 16_384)).await;
    let unseen = digest(&fleet[3], &format!("{TAKE} -- unseen")).await;
    let large = "x".repeat(20_000);
    let mut client = proxy.connect().await;
    for (key, command) in [
        ("a", &["MSETNX", "other", &large, "a", "me"][..]),
        ("b", &["EVAL", TAKE, "1", "b"]),
        ("c", &["EVALSHA", &unseen, "1", "c"]),
        ("d", &["INCR", "d"]),
    ] {
        assert_eq!(client.call(command).await, Value::Integer(1), "{key}");
        fleet[3].command(&["DEL", key, "other"]).await;
        fleet[3].command(&["SET", &format!("redlock-proxy:switch:{key}*"), "1"]).await;
        assert!(client.call(command).await.is_error() && !fleet[3].exists(key).await, "{key}");
    }
}

#[tokio::test]
async fn a_queued_lock_follows_the_switch_unless_it_is_watched() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let (mut plain, mut watcher) = (proxy.connect().await, proxy.connect().await);
    watcher.call(&["WATCH", "lock:a"]).await;
    for client in [&mut plain, &mut watcher] {
        client.call(&["MULTI"]).await;
        client.call(&["SET", "lock:a", "me", "EX", "50"]).await;
    }
    plain.call(&["INCR", "data"]).await;
    fleet[3].command(&["SET", "redlock-proxy:switch:*lock:*", "1"]).await;

    assert_eq!(plain.call(&["EXEC"]).await, Value::Array(vec![Value::ok(), Value::Integer(1)]));
    assert!(watcher.call(&["EXEC"]).await.is_null());
    assert!(take(&proxy, "lock:a", "you").await.is_null() && !fleet[3].exists("lock:a").await);
}

#[tokio::test]
async fn a_lock_does_not_move_between_two_commands_of_a_transaction() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    run(&proxy, "SET lock:a old EX 50; SET lock:b old EX 50; SET lock:c old EX 50; SET lock:d old EX 50").await;
    let mut queued = open(&proxy, "MULTI; DEL lock:a; SET lock:a new EX 50").await;
    let mut queuing = open(&proxy, "MULTI; DEL lock:b").await;
    let mut watcher = open(&proxy, "WATCH lock:c").await;

    // Until the switch, a watched transaction runs, also if it arrives whole.
    let mut early = open(&proxy, "WATCH lock:d").await;
    early.send_raw(b"MULTI\r\nDEL lock:d\r\nSET lock:d new EX 50\r\nEXEC\r\n").await;
    for _ in 0..3 {
        early.read_reply().await;
    }
    let replaced = Value::Array(vec![Value::Integer(1), Value::ok()]);
    assert_eq!(early.read_reply().await, replaced);

    run(&proxy, "RLOCKS ADOPTION *lock:* SWITCH; GET lock:free").await;
    queuing.call(&["SET", "lock:b", "new", "EX", "50"]).await;
    for command in [&["MULTI"][..], &["DEL", "lock:c"], &["SET", "lock:c", "new", "EX", "50"]] {
        watcher.call(command).await;
    }

    assert_eq!(queued.call(&["EXEC"]).await, replaced);
    assert_eq!(queuing.call(&["EXEC"]).await, replaced);
    assert!(watcher.call(&["EXEC"]).await.is_null());
    for (key, value) in [("lock:a", "new"), ("lock:b", "new"), ("lock:c", "old")] {
        assert_eq!(fleet[3].command(&["GET", key]).await, Value::bulk(value), "{key}");
    }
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
    assert!(fleet[3].command(&["KEYS", "*:scripts"]).await.items().is_empty());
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
        assert!(!fleet[3].exists("redlock-proxy:switch:*lock:*").await);
        run(&proxy, "SCRIPT LOAD RELEASE").await;
    };
    tokio::join!(client, adopt(&proxy, "switch *lock:* --yes", 0));
}

#[tokio::test]
async fn the_right_to_lock_is_needed_only_after_the_switch() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, "users:\n  - {name: default, nopass: true, inspect: ['*']}\n").expect("it is writable");
    let options = relaying(&fleet).set("adopt_pending", "*lock:*,scripted:*");
    let proxy = start(options.argument("--config").argument(file.path().to_string_lossy())).await;
    let unseen = digest(&fleet[3], RELEASE).await;
    run(&proxy, &format!("SET lock:a me NX EX 50; DEL lock:a; EVALSHA {unseen} 1 scripted:a me")).await;
    for pattern in ["*lock:*", "scripted:*"] {
        assert!(adopt(&proxy, &format!("switch {pattern} --yes"), 1).await.contains("--accept rights"), "{pattern}");
    }

    // As redis-py sends a release.
    let mut client = open(&proxy, "SET lock:a me NX EX 50; WATCH lock:a").await;
    client.send_raw(b"MULTI\r\nDEL lock:a\r\nEXEC\r\n").await;
    assert_eq!(client.read_replies(3).await[2], Value::Array(vec![Value::Integer(1)]));

    run(&proxy, "RLOCKS ADOPTION *lock:* SWITCH").await;
    assert!(take(&proxy, "lock:a", "me").await.is_error_with("NOPERM"));
}

#[tokio::test]
async fn a_plain_switch_discards_unguarded_transactions() {
    const COMPUTED: &str = "return redis.call('set', KEYS[1] .. '', 'me', 'px', 50000)";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (first, second) = (start(pending(&fleet)).await, start(pending(&fleet)).await);
    let (mut plain, mut watcher) = (second.connect().await, second.connect().await);
    watcher.call(&["WATCH", "lock:a"]).await;
    plain.call(&["MULTI"]).await;
    plain.call(&["MSETNX", "lock:a", "me", "lock:b", "me"]).await;
    run(&first, "RLOCKS ADOPTION *lock:* SWITCH; SET lock:a you NX EX 50").await;

    assert!(plain.call(&["EXEC"]).await.is_error_with("EXECABORT"));
    watcher.call(&["MULTI"]).await;
    watcher.call(&["EVAL", COMPUTED, "1", "lock:a"]).await;
    assert!(watcher.call(&["EXEC"]).await.is_null());
    for client in [&mut plain, &mut watcher] {
        client.call(&["MULTI"]).await;
        client.call(&["GET", "lock:a"]).await;
        assert_eq!(client.call(&["EXEC"]).await, Value::Array(vec![Value::bulk("you")]));
    }
}

#[tokio::test]
async fn a_refused_select_changes_nothing() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let mut client = proxy.connect().await;
    for command in [
        "SET lock:a me NX PX 1",
        "SELECT 99",
        "SET lock:a me NX PX 1",
        "MULTI",
        "SELECT 99",
        "DISCARD",
        "WATCH lock:a",
        "MULTI",
    ] {
        client.call(&command.split(' ').collect::<Vec<_>>()).await;
    }
    client.call(&["DEL", "lock:b"]).await;
    assert!(!client.call(&["EXEC"]).await.is_error());
    assert_eq!(proxy.counter("adopted_in_two_databases").await, 0);
}

#[tokio::test]
async fn client_caching_applies_to_the_same_commands_as_on_the_upstream() {
    const READS: [&str; 7] = [
        "CACHING; MULTI; GET data; GET lock:a; EXEC",
        "CACHING; MULTI; PTTL lock:a; GET data; EXEC",
        "WATCH other; CACHING; MULTI; GET data; EXEC",
        "CACHING; PING; MULTI; GET data; GET lock:a; EXEC",
        "CACHING; DEL lock:a; MULTI; GET data; GET lock:a; EXEC",
        "CACHING; MULTI; GET lock:a; EXEC; MULTI; GET data; GET lock:a; EXEC",
        "CLIENT TRACKING OFF; CACHING; MULTI; GET data; INCR lock:n; EXEC",
    ];
    let fleet = Fleet::start(Kind::any_with(Feature::ReferenceReplies), 4).await;
    let proxy = start(pending(&fleet)).await;
    let is_invalidated = async |mut client: ByteClient, commands: &str| {
        let mut last = Value::ok();
        for command in commands.split("; ") {
            last = client.call(&command.split(' ').collect::<Vec<_>>()).await;
        }
        assert!(matches!(last, Value::Array(_)), "{commands}: {last:?}");

        fleet[3].command(&["INCR", "data"]).await;
        matches!(client.call(&["PING"]).await, Value::Push(_))
    };

    for (mode, choice) in [("OPTIN", "YES"), ("OPTOUT", "NO")] {
        for (index, reads) in READS.iter().enumerate() {
            let reads = reads.replace("CACHING", &format!("CLIENT CACHING {choice}"));
            let commands = format!("HELLO 3; CLIENT TRACKING ON {mode}; {reads}");
            let expected = is_invalidated(fleet[3].connect().await, &commands).await;
            assert!(index > 0 || expected == (mode == "OPTIN"));
            assert_eq!(is_invalidated(proxy.connect().await, &commands).await, expected, "{commands}");
        }
    }
}

#[tokio::test]
async fn a_wrapped_request_that_hangs_holds_back_no_renewal() {
    // The upstream hangs before the request is sent, or after.
    let check = async |held: &str| {
        let mut fleet = Fleet::start(Kind::any(), 4).await;
        let link = Relay::start(fleet[3].address());
        let options = pending(&fleet).set("upstream", link.address()).set("upstream_down", "ping");
        let proxy = start(options.set("adopt", "moved:*")).await;
        let mut client = open(&proxy, "SET moved:a me NX EX 50; GET lock:a").await;

        link.hold_from(format!("\n{held}\r"));
        client.send(&["INCR", "lock:n"]).await;
        client.send(&["EXPIRE", "moved:a", "50"]).await;
        link.holding().await;
        fleet[3].pause();
        assert!(client.read_reply().await.is_error_with("UPSTREAMDOWN"), "{held}");
        assert_eq!(client.read_reply().await, Value::Integer(1), "{held}");

        link.heal();
        fleet[3].resume();
        eventually(async || !client.call(&["INCR", "lock:m"]).await.is_error(), "the upstream to be used again").await;
        assert_eq!(client.call(&["GET", "lock:m"]).await, Value::bulk("1"));
    };
    tokio::join!(check("WATCH"), check("INCR"));
}
