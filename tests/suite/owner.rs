//! TAKEOVER makes a retry safe through any proxy, and never takes over another owner's lock.

use std::time::Duration;

use support::scripted::Recorded;
use support::{
    Action, Direction, Fault, Fleet, Kind, Relay, ScriptedNode, Server, Value, eventually, shared, unique_key,
};

use crate::common::{Lock, Rig, SharedRig, granted, no_primary_holds, patient, relays, start};

/// Returns the primaries that store `token`. Panics unless they are a quorum.
async fn primaries_with<'a>(fleet: &'a Fleet, key: &str, token: &str) -> Vec<&'a Server> {
    let mut primaries_with = Vec::new();
    for server in fleet.iter() {
        if server.get(key).await.as_deref() == Some(token) {
            primaries_with.push(server);
        }
    }
    assert!(
        primaries_with.len() > fleet.len() / 2,
        "{} of {} primaries hold {token}",
        primaries_with.len(),
        fleet.len()
    );
    primaries_with
}

/// A client's lock is granted through one proxy, but the client loses its connection before it reads the reply. Its
/// retry with the same `OWNER` through another proxy must succeed, although the first proxy is still deleting the
/// undelivered grant.
#[tokio::test]
async fn owner_retries_through_another_proxy_at_once() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let (to_first, to_second) = (relays(fleet), relays(fleet));
        // With its long timeouts, the first proxy waits for delayed replies and keeps its links open.
        let first = start(patient(to_first.iter().map(Relay::address))).await;
        let second = start(patient(to_second.iter().map(Relay::address))).await;
        let key = unique_key("retry");

        // Deliver the SETs, but hold back their replies.
        for relay in &to_first {
            relay.set(Direction::ToClient, Fault::Hold);
        }
        let mut client = first.connect().await;
        client.send(&["RLOCK", &key, "30000", "OWNER", "me", "TAKEOVER"]).await;
        eventually(async || fleet.holding(&key).await == 3, "the first try to have set its records").await;
        let previous = fleet.get(&key).await.into_iter().flatten().next().expect("a record");
        // Now hold back what the first proxy sends: the withdrawals that follow as soon as the client is gone.
        for relay in &to_first {
            relay.set(Direction::ToServer, Fault::Hold);
        }
        client.reset();
        for relay in &to_first {
            relay.set(Direction::ToClient, Fault::Forward);
        }
        eventually(async || first.counter("withdrawals_pending").await > 0, "the first try to be given up").await;

        let mut others = second.connect().await;
        assert_eq!(Lock::of(&others.call(&["RLOCK", &key, "30000", "OWNER", "other", "TAKEOVER"]).await), None);
        let mut retry = second.connect().await;
        let lock = granted(&retry.call(&["RLOCK", &key, "30000", "OWNER", "me", "TAKEOVER"]).await);
        assert_ne!(lock.token, previous);
        assert_eq!(second.counter("rlock_taken_over").await, 1);
        assert_eq!(Lock::of(&others.call(&["RLOCK", &key, "30000", "OWNER", "other", "TAKEOVER"]).await), None);

        // The first attempt's withdrawals arrive, and no longer match any record.
        for relay in &to_first {
            relay.heal();
        }
        eventually(async || first.counter("withdrawals_pending").await == 0, "the clean-up to be done").await;
        primaries_with(fleet, &key, &lock.token).await;
        assert_eq!(Lock::of(&others.call(&["RLOCK", &key, "30000"]).await), None);

        assert!(others.call(&["REXTEND", &key, &previous, "30000"]).await.is_null());
        assert_eq!(others.call(&["RUNLOCK", &key, &previous]).await, Value::Integer(0));
        assert!(retry.call(&["REXTEND", &key, &lock.token, "30000"]).await.integer() > 0);
        assert_eq!(retry.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        no_primary_holds(fleet, &key).await;
    }
}

#[apply(simulated)]
async fn take_over_invalidates_the_previous_token() {
    for &kind in Kind::all() {
        let SharedRig { fleet, proxy, .. } = Rig::shared(kind, 3).await;
        let key = unique_key("again");
        let mut client = proxy.connect().await;
        let first = granted(&client.call(&["RLOCK", &key, "30000", "OWNER", "me", "TAKEOVER"]).await);
        let second = granted(&client.call(&["RLOCK", &key, "30000", "OWNER", "me", "TAKEOVER"]).await);
        assert!(first.token.starts_with("me:") && second.token.starts_with("me:"));
        assert_ne!(first.token, second.token);
        assert!(second.validity > 29_000, "{second:?}");
        assert!(client.call(&["REXTEND", &key, &first.token, "30000"]).await.is_null());
        assert_eq!(client.call(&["RUNLOCK", &key, &first.token]).await, Value::Integer(0));
        primaries_with(fleet, &key, &second.token).await;
        assert_eq!(client.call(&["RUNLOCK", &key, &second.token]).await, Value::Integer(1));
        granted(&client.call(&["RLOCK", &key, "30000", "OWNER", "other", "TAKEOVER"]).await);
    }
}

#[apply(simulated)]
async fn take_over_keeps_the_longer_ttl() {
    for &kind in Kind::all() {
        let SharedRig { fleet, proxy, .. } = Rig::shared(kind, 3).await;
        for (previous, asked, left) in [("50000", "10000", 40_000..=50_000), ("2000", "50000", 40_000..=50_000)] {
            let key = unique_key("longer");
            let mut client = proxy.connect().await;
            client.call(&["RLOCK", &key, previous, "OWNER", "me", "TAKEOVER"]).await;
            let lock = granted(&client.call(&["RLOCK", &key, asked, "OWNER", "me", "TAKEOVER"]).await);
            for server in primaries_with(fleet, &key, &lock.token).await {
                let pttl = server.pttl(&key).await;
                assert!(left.contains(&pttl), "{previous} taken over for {asked}: {pttl}");
            }
            // The reported validity is still based on the requested ttl.
            let asked: i64 = asked.parse().expect("a number");
            assert!((1..=asked).contains(&lock.validity), "{lock:?}");
            assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        }
    }
}

#[apply(simulated)]
async fn different_owners_and_no_owner_exclude_each_other() {
    let proxy = &Rig::shared(Kind::any(), 3).await.proxy;
    let holders: [&[&str]; 3] = [&["OWNER", "a", "TAKEOVER"], &["OWNER", "b", "TAKEOVER"], &[]];
    for holder in holders {
        let key = unique_key("others");
        let mut client = proxy.connect().await;
        let ask = |options: &[&str]| [&["RLOCK", key.as_str(), "30000"], options].concat().join("\u{1}");
        let words = |line: &str| line.split('\u{1}').map(str::to_owned).collect::<Vec<_>>();
        let lock = granted(&client.call(&words(&ask(holder))).await);
        // A lock without an owner cannot be taken over.
        for other in holders.into_iter().filter(|&other| other != holder || holder.is_empty()) {
            assert_eq!(Lock::of(&client.call(&words(&ask(other))).await), None, "{holder:?} holds, {other:?} asks");
        }
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn owners_with_a_common_prefix_are_distinct() {
    let proxy = &Rig::shared(Kind::any(), 3).await.proxy;
    let hex = "0123456789abcdef0123456789abcdef01234567";
    let (with_colon, with_token) = (format!("a:{hex}"), format!("a:{hex}:"));
    let names = ["a", "a:", "aa", "A", "", " a", &with_colon, &with_token, "a\0"];
    for holder in names.into_iter().filter(|name| !name.is_empty()) {
        let key = unique_key("prefix");
        let mut client = proxy.connect().await;
        let lock = granted(&client.call(&["RLOCK", &key, "30000", "OWNER", holder, "TAKEOVER"]).await);
        for other in names.into_iter().filter(|&other| other != holder && !other.is_empty()) {
            let reply = client.call(&["RLOCK", &key, "30000", "OWNER", other, "TAKEOVER"]).await;
            assert_eq!(Lock::of(&reply), None, "{holder:?} holds, {other:?} asks");
        }
        let again = granted(&client.call(&["RLOCK", &key, "30000", "OWNER", holder, "TAKEOVER"]).await);
        assert_ne!(again.token, lock.token);
        assert_eq!(client.call(&["RUNLOCK", &key, &again.token]).await, Value::Integer(1));
    }
}

/// Whether a lock record belongs to the requesting `OWNER` is decided only by the format of its value, because another
/// proxy may have written it.
#[apply(simulated)]
async fn only_records_in_the_owners_format_are_taken_over() {
    let SharedRig { fleet, proxy, .. } = Rig::shared(Kind::any(), 3).await;
    let hex = "0123456789abcdef0123456789abcdef01234567";
    for (value, own) in [
        (format!("me:{hex}"), true),
        (format!("me:{}", &hex[1..]), false),
        (format!("me:{hex}0"), false),
        (format!("me:{}", hex.to_uppercase()), false),
        (format!("me{hex}"), false),
        ("me:".to_owned(), false),
        (hex.to_owned(), false),
    ] {
        let key = unique_key("form");
        for server in fleet.iter() {
            server.command(&["SET", &key, &value, "PX", "30000"]).await;
        }
        let reply = proxy.command(&["RLOCK", &key, "30000", "OWNER", "me", "TAKEOVER"]).await;
        assert_eq!(Lock::of(&reply).is_some(), own, "{value}");
        assert!(own || fleet.get(&key).await.iter().all(|found| found.as_ref() == Some(&value)), "{value}");
    }
}

/// The client half-closes its connection while the proxy is finding out that the existing record has the same `OWNER`.
/// The proxy must not replace the token then: that could steal the lock from the owner's next grant, for a reply that
/// is never read.
#[apply(simulated)]
async fn no_take_over_after_the_clients_stream_has_ended() {
    stream_ends_before_the_take_over(&[]).await;
}

/// A full pipeline keeps the session from reading, so only the kernel knows of the EOF.
#[apply(simulated)]
async fn no_take_over_after_an_eof_that_is_still_unread() {
    stream_ends_before_the_take_over(&[("limits.pipeline_depth", 1)]).await;
}

async fn stream_ends_before_the_take_over(settings: &[(&str, u64)]) {
    let nodes = [ScriptedNode::start(), ScriptedNode::start(), ScriptedNode::start()];
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set_all(settings)).await;
    let own = "me:0123456789abcdef0123456789abcdef01234567";
    for (key, leaves) in [("stays", false), ("leaves", true)] {
        for node in &nodes {
            node.put(key, own, Some(30_000));
            node.forget_commands();
            node.on("SET", Action::DelayReply(Duration::from_millis(400)));
        }
        let mut client = proxy.connect().await;
        client.send(&["RLOCK", key, "30000", "OWNER", "me", "TAKEOVER"]).await;
        for node in &nodes {
            node.wait_for("SET", 1).await;
        }
        if leaves {
            client.shutdown_write().await;
        }
        // A command that was already sent is attempted once and answered.
        let reply = client.read_reply().await;
        // A take-over is `EVALSHA digest 1 key found new ttl`. A withdrawal has two arguments fewer.
        let is_signing = |command: &Recorded| command.argument(3) == key && command.arguments.len() == 7;
        let signings: usize =
            nodes.iter().map(|node| node.commands_named("EVALSHA").iter().filter(|c| is_signing(c)).count()).sum();
        if leaves {
            assert!(reply.is_error_with("NOQUORUM"), "{reply:?}");
            assert_eq!(signings, 0);
            client.expect_eof().await;
        } else {
            // The mocks do not implement the take-over script. It only matters that it was sent.
            assert!(signings > 0, "{reply:?}");
        }
        assert!(nodes.iter().all(|node| node.get(key).as_deref() == Some(own)));
    }
}

/// The primaries have lost the script that replaces an owner's token, and their NOSCRIPT replies arrive long after the
/// attempt has failed. Resending the script then would invalidate the owner's previous token without granting the lock
/// to any client.
#[tokio::test]
async fn take_over_is_not_resent_after_the_attempt_has_failed() {
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 3, &[("node_timeout_ms", 500)]).await;
        let noscript_errors = async || {
            let mut counts = Vec::new();
            for server in rig.fleet.iter() {
                counts.push(server.noscript_errors().await);
            }
            counts
        };
        let key = unique_key("forgotten");
        let mut client = rig.proxy.connect().await;
        let rlock = ["RLOCK", &key, "30000", "OWNER", "me", "TAKEOVER"];
        let lock = granted(&client.call(&rlock).await);
        rig.settled().await;
        for server in rig.fleet.iter() {
            assert_eq!(server.command(&["SCRIPT", "FLUSH"]).await, Value::ok());
        }
        let before = noscript_errors().await;

        // Only the take-over contains the previous token.
        rig.relays.iter().for_each(|relay| relay.hold_from(&lock.token));
        assert!(client.call(&rlock).await.is_error_with("NOQUORUM"));
        rig.relays.iter().for_each(Relay::heal);
        rig.settled().await;

        // The take-over is sent only to a quorum.
        assert!(noscript_errors().await.iter().zip(&before).filter(|(now, before)| now != before).count() >= 2);
        assert_eq!(rig.fleet.get(&key).await, vec![Some(lock.token.clone()); 3], "{kind}");
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    }
}
