//! `redlock-proxy adopt list` finds an application's locks, and they move while it runs.

use std::process::Stdio;

use support::{Fleet, Kind, Proxy, ProxyOptions, Value};
use tokio::process::Command;

use super::hashes::{ENTER, LEAVE};
use super::{RELEASE, digest, release, take};
use crate::common::{PROXY, patient, start};

mod comparison;
mod list;
mod load;
mod pending;

/// The fourth server is the upstream.
fn relaying(fleet: &Fleet) -> ProxyOptions {
    patient(&fleet.addresses()[..3]).set("upstream", fleet[3].address())
}

fn pending(fleet: &Fleet) -> ProxyOptions {
    relaying(fleet).set("adopt_pending", "*lock:*")
}

fn adopted(fleet: &Fleet) -> ProxyOptions {
    relaying(fleet).set("adopt", "*lock:*")
}

/// Returns the output of `redlock-proxy adopt list`.
async fn list(proxy: &Proxy) -> String {
    let mut command = Command::new(PROXY);
    command.args(["adopt", "list", "--via", &proxy.address()]).stdin(Stdio::null());
    let output = command.output().await.expect("it starts");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("it is text");
    assert!(output.status.success(), "{text}");
    text
}

/// Runs commands that are separated by semicolons on one connection, and fails at an error.
async fn run(proxy: &Proxy, commands: &str) {
    let mut client = proxy.connect().await;
    for command in commands.split("; ").filter(|command| !command.is_empty()) {
        let words = command.split(' ').map(|word| match word {
            "RELEASE" => RELEASE,
            "ENTER" => ENTER,
            "LEAVE" => LEAVE,
            "SAVE" => "redis.call('set', KEYS[2], 'new') return redis.call('del', KEYS[1])",
            "OWN" => "redis.pcall('select', ARGV[1]) return redis.call('set', KEYS[1], 'me', 'nx', 'px', 50000)",
            "BOTH" => "for i = 1, 2 do redis.call('set', KEYS[i], 'me', 'nx', 'px', 5000) end",
            "ADD" => "return redis.call('pexpire', KEYS[1], redis.call('pttl', KEYS[1]) + ARGV[1])",
            word => word,
        });
        let reply = client.call(&words.collect::<Vec<_>>()).await;
        assert!(!reply.is_error(), "{command}: {reply:?}");
    }
}

#[tokio::test]
async fn relayed_locks_are_listed_with_the_settings_that_adopt_them() {
    const HOLDER: &str = "0b7e1a52-5c3f-4a6d-9e21-7f40c8d2b913:57";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(relaying(&fleet)).await;
    let unseen = digest(&fleet[3], RELEASE).await;
    let mut client = proxy.connect().await;
    for number in 0..100 {
        let ttl = if number == 77 { "1800000" } else { "30000" };
        client.call(&["SET", &format!("job-lock:default:{number}"), "secret", "NX", "PX", ttl]).await;
        client.call(&["SET", &format!("order:{number}:lock"), "secret", "NX", "EX", "5"]).await;
    }
    for command in [
        &["SELECT", "2"][..],
        &["SET", "order:a1:lock", "secret", "NX", "EX", "5"],
        &["EVAL", ENTER, "1", "stock[eu]-17", HOLDER, "30000"],
        &["EVALSHA", &unseen, "1", "scripted:1", "secret"],
        &["EVAL", "return redis.call('zadd', KEYS[1], 1, ARGV[1])", "1", "mutex:a", "secret"],
        &["EVAL", "return redis.call('incr', KEYS[1])", "1", "visits"],
        &["SET", "odd\x1b[2J\nname", "secret", "NX", "EX", "5"],
    ] {
        client.call(command).await;
    }
    let listed = list(&proxy).await;
    let squeezed = listed.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    for line in [
        "job-lock:* 100 30 min 0 ShedLock yes",
        "order:*:lock 101 5.0 s 0,2 - yes",
        r"stock\[eu]-* 1 30.0 s 2 Redisson yes",
        "scripted:* 1 - 2 - unknown",
        "mutex:* 1 - 2 - no: ",
    ] {
        assert!(squeezed.contains(line), "{line}: {listed}");
    }
    assert!(!["secret", "visits", "\x1b"].iter().any(|text| listed.contains(text)), "{listed}");

    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let settings = listed.split_once("\n\n").expect("settings").1.replace("adopt_pending:", "adopt:");
    std::fs::write(&file, settings).expect("it is writable");
    let adopting = start(relaying(&fleet).argument("--config").argument(file.path().to_string_lossy())).await;
    for key in ["job-lock:other", "order:700:lock", "stock[eu]-3", "order:7"] {
        take(&adopting, key, "me").await;
    }
    assert_eq!(adopting.counter("adopted_commands").await, 3);

    for number in 0..600_u32 {
        let name: String = number.to_string().bytes().map(|digit| char::from(digit + 55)).collect();
        client.call(&["SETNX", &format!("{name}-seen"), "1"]).await;
    }
    take(&proxy, "late-lock:a", "me").await;
    let listed = list(&proxy).await;
    assert!(listed.contains("The list is full") && listed.contains("late-lock:*"), "{listed}");
}

#[apply(simulated)]
async fn a_held_lock_moves_at_its_release() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (lacking, pending) = (start(relaying(&fleet)).await, start(pending(&fleet)).await);
    assert_eq!(take(&pending, "lock:leader", "me").await, Value::ok());
    let adopting = start(adopted(&fleet)).await;

    // First on the upstream, and then on the primaries.
    for (holder, rival) in [("me", "you"), ("you", "me")] {
        for proxy in [&lacking, &pending, &adopting] {
            assert!(take(proxy, "lock:leader", rival).await.is_null());
            assert_eq!(proxy.command(&["GET", "lock:leader"]).await, Value::bulk(holder));
            assert_eq!(proxy.command(&["PEXPIRE", "lock:leader", "50000"]).await, Value::Integer(1));
        }
        assert_eq!(release(&lacking, "lock:leader", holder).await, Value::Integer(1));
        assert_eq!(take(&adopting, "lock:leader", rival).await, Value::ok());
        assert!(fleet.holding("lock:leader").await >= 3, "a quorum and the shadow");
    }
}

#[apply(simulated)]
async fn a_transaction_that_adoption_interrupts_ends_on_the_upstream() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(pending(&fleet)).await;
    let (mut watching, mut queuing) = (proxy.connect().await, proxy.connect().await);
    for command in [&["SET", "lock:a", "me", "NX", "EX", "50"][..], &["WATCH", "lock:a"]] {
        assert_eq!(watching.call(command).await, Value::ok());
    }
    for command in [&["MULTI"][..], &["SETNX", "lock:b", "me"]] {
        assert!(!queuing.call(command).await.is_error());
    }

    let adopting = start(adopted(&fleet)).await;
    assert_eq!(take(&adopting, "lock:c", "me").await, Value::ok());
    watching.send_raw("MULTI\r\nDEL lock:a\r\nEXEC\r\n").await;
    queuing.send_raw("EXPIRE lock:b 50\r\nEXEC\r\n").await;
    assert_eq!(watching.read_replies(3).await[2], Value::Array(vec![Value::Integer(1)]));
    assert_eq!(queuing.read_replies(2).await[1], Value::Array(vec![Value::Integer(1); 2]));

    assert!(take(&adopting, "lock:b", "you").await.is_null());
    assert_eq!(watching.call(&["GET", "lock:c"]).await, Value::bulk("me"));
}

#[tokio::test]
async fn the_printed_settings_work_unedited_for_two_patterns() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let application = async |proxy: &Proxy| {
        for visits in 1..=20 {
            for key in [format!("lock:{visits}"), format!("mutex:{visits}")] {
                assert_eq!(take(proxy, &key, "me").await, Value::ok());
                assert_eq!(release(proxy, &key, "me").await, Value::Integer(1));
            }
            assert!(proxy.command(&["EVAL", "return redis.call('incr', KEYS[1])", "1", "visits"]).await.integer() > 0);
        }
    };
    let before = start(relaying(&fleet)).await;
    application(&before).await;

    let listed = list(&before).await;
    let (_, settings) = listed.split_once("\n\n").expect("settings");
    assert!(["adopt_pending", "lock:*", "mutex:*"].iter().all(|text| settings.contains(text)), "{listed}");
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, settings).expect("it is writable");

    application(&start(relaying(&fleet).argument("--config").argument(file.path().to_string_lossy())).await).await;
}

/// It does so through a follower, and in a second database.
#[tokio::test]
async fn a_lock_that_begins_on_the_upstream_is_answered_as_there() {
    const STEPS: &str = "GET K; SET K me NX PX 50000; SET K you NX PX 50000; MGET K; TYPE K; HGET K me; EVAL RELEASE 1 K you; \
        WATCH K; GET K; MULTI; EXPIRE K 40; GET K; EXEC; WATCH K; SET K you XX EX 50; MULTI; DEL K; EXEC; DEL K lock:other; \
        MULTI; SETNX K 1; EXPIRE K 50; EXEC; EVAL RELEASE 1 K 1; EVAL ENTER 1 K me 50000; \
        WATCH K; MULTI; EVAL ENTER 1 K me 50000; EXEC; EVAL LEAVE 1 K me; EVAL LEAVE 1 K me; EVAL LEAVE 1 K me";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let first = start(adopted(&fleet)).await;
    run(&first, "SELECT 1; SET lock:first me NX EX 50").await;
    let ways = [pending(&fleet), adopted(&fleet)].map(|it| [(it.clone(), false, "2"), (it, true, "3")]);
    for (options, sharing, version) in ways.into_iter().flatten() {
        let proxy = start(options.set("upstream_sharing", sharing)).await;
        let mut outcomes = Vec::new();
        // A Dragonfly with several threads may reorder a pipeline, so only the proxy gets one.
        for (mut client, pipelines) in [(fleet[3].connect().await, false), (proxy.connect().await, true)] {
            client.call(&["HELLO", version]).await;
            let expand = |word| match word {
                "K" => "lock:k",
                "RELEASE" => RELEASE,
                "ENTER" => ENTER,
                "LEAVE" => LEAVE,
                word => word,
            };
            let mut replies = Vec::new();
            for step in STEPS.split(';') {
                client.send(&step.split_whitespace().map(expand).collect::<Vec<_>>()).await;
                replies.extend(client.read_replies(usize::from(!pipelines)).await);
            }
            replies.extend(client.read_replies(STEPS.split(';').count() - replies.len()).await);
            // Servers differ in the null of an aborted transaction.
            outcomes.push(replies.into_iter().map(|it| Some(it).filter(|it| !it.is_null())).collect::<Vec<_>>());
        }
        assert_eq!(outcomes[1], outcomes[0]);
        assert_eq!(proxy.counter("rlock_granted").await, 0);
        let unknown = proxy.command(&["EVALSHA", &"0".repeat(40), "1", "lock:k"]).await;
        assert!(unknown.is_error_with("NOSCRIPT"), "{unknown:?}");
    }
}
