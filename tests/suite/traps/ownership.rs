//! Lock ownership: only the holder can extend or release a lock, and tokens are unique and unpredictable.

use std::collections::HashSet;
use tokio::time::Instant;

use support::{Action, Direction, Fault, ScriptedNode, Value, eventually, unique_key};

use crate::common::{
    LONGEST_TTL, PROMPT, Rig, a_quorum_holds, every_primary_holds, every_rig, granted, no_primary_holds, occupy,
    patient, settled, start, take, take_with_retries, three_and_five,
};

/// Regression test for a bug in another lock library: an extension reported success although the key was missing or
/// belonged to another client.
#[apply(simulated)]
async fn extending_a_lost_lock_answers_null_and_creates_nothing() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let majority = rig.fleet.len() / 2 + 1;
        for rival in [None, Some("rival")] {
            let key = &unique_key("trap1");
            let lock = take(&mut client, rig.fleet, key, "30000").await;
            for server in &rig.fleet[..majority] {
                assert!(server.del(key).await);
                if let Some(rival) = rival {
                    occupy(server, key, rival).await;
                }
            }
            let reply = client.call(&["REXTEND", key, &lock.token, LONGEST_TTL]).await;
            assert_eq!(reply, Value::NullBulk, "{rival:?}");
            rig.settled().await;
            for server in &rig.fleet[..majority] {
                assert_eq!(server.get(key).await.as_deref(), rival);
                // No expiry was put on the rival's record either.
                assert_eq!(server.pttl(key).await, if rival.is_some() { -1 } else { -2 });
            }
        }
    }
}

/// Regression test for a bug in another lock library: extending an expired lock recreated it.
#[apply(simulated)]
async fn extending_an_expired_lock_answers_null_and_sets_no_key() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let key = &unique_key("trap2");
        let lock = take_with_retries(&rig.proxy, key, "500").await;
        no_primary_holds(rig.fleet, key).await;
        assert_eq!(client.call(&["REXTEND", key, &lock.token, "30000"]).await, Value::NullBulk);
        rig.settled().await;
        assert_eq!(rig.fleet.holding(key).await, 0);

        // Expired on only a majority: the lock is lost too, and no record is restored there.
        let key = &unique_key("trap2");
        let lock = take(&mut client, rig.fleet, key, "30000").await;
        let majority = &rig.fleet[..=rig.fleet.len() / 2];
        for server in majority {
            assert_eq!(server.command(&["PEXPIRE", key, "1"]).await, Value::Integer(1));
            eventually(async || !server.exists(key).await, "a record to expire").await;
        }
        assert_eq!(client.call(&["REXTEND", key, &lock.token, "30000"]).await, Value::NullBulk);
        rig.settled().await;
        for server in majority {
            assert!(!server.exists(key).await);
        }
    }
}

/// Regression test for a bug in another lock library: a failed attempt's keys were left behind, because the unlock did
/// not know their value.
#[apply(simulated)]
async fn a_failed_rlock_leaves_no_key_of_its_own_on_any_primary() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let majority = rig.fleet.len() / 2 + 1;
        let key = &unique_key("trap3");
        let (taken, free) = rig.fleet.split_at(majority);
        for server in taken {
            occupy(server, key, "rival").await;
        }
        for _ in 0..10 {
            assert_eq!(client.call(&["RLOCK", key, LONGEST_TTL]).await, Value::NullArray);
        }
        for server in free {
            eventually(async || !server.exists(key).await, "the withdrawal of a refused lock").await;
        }
        for server in taken {
            assert_eq!(server.get(key).await.as_deref(), Some("rival"));
        }
    }
}

/// Regression test for a bug in another lock library: cleanup was done with the wrong token. A token that does not hold
/// the lock must delete nothing.
#[apply(simulated)]
async fn a_wrong_token_releases_nothing() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let key = &unique_key("trap3");
        let lock = take(&mut client, rig.fleet, key, LONGEST_TTL).await;
        for wrong in ["rival", &lock.token[1..], &format!("{}0", lock.token), &lock.token.to_uppercase()] {
            assert_eq!(client.call(&["RUNLOCK", key, wrong]).await, Value::Integer(0), "{wrong}");
        }
        rig.settled().await;
        every_primary_holds(rig.fleet, key, &lock.token).await;
        assert_eq!(client.call(&["RUNLOCK", key, &lock.token]).await, Value::Integer(1));
        no_primary_holds(rig.fleet, key).await;
    }
}

/// Regression test for a bug in another lock library: a client that retried mistook its own key for another client's
/// lock.
#[apply(simulated)]
async fn owner_takes_over_its_own_lock_at_once() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let key = &unique_key("trap4");
        let first = granted(&client.call(&["RLOCK", key, "30000", "OWNER", "worker:1", "TAKEOVER"]).await);
        every_primary_holds(rig.fleet, key, &first.token).await;
        let again = granted(&client.call(&["RLOCK", key, "30000", "OWNER", "worker:1", "TAKEOVER"]).await);
        a_quorum_holds(rig.fleet, key, &again.token).await;

        assert_ne!(first.token, again.token);
        assert_eq!(client.call(&["REXTEND", key, &first.token, "30000"]).await, Value::NullBulk);
        assert_eq!(client.call(&["RUNLOCK", key, &first.token]).await, Value::Integer(0));
        for other in [&["RLOCK", key, "30000", "OWNER", "worker", "TAKEOVER"][..], &["RLOCK", key, "30000"]] {
            assert_eq!(client.call(other).await, Value::NullArray, "{other:?}");
        }
        assert_eq!(client.call(&["RUNLOCK", key, &again.token]).await, Value::Integer(1));
    }
}

/// Regression test for a bug in another lock library: a client that retried mistook its own key for another client's
/// lock. In this test, the client retries with the same `OWNER` through another proxy while the cleanup of its first
/// attempt is still in flight.
#[apply(simulated)]
async fn owner_retry_survives_the_first_attempts_withdrawal() {
    for (kind, count) in three_and_five() {
        let other = Rig::shared(kind, count).await;
        let rig = Rig::shared_relayed(kind, count, &[("node_timeout_ms", 2_000)]).await;
        let key = &unique_key("trap4");
        let retry = &["RLOCK", key, LONGEST_TTL, "OWNER", "worker", "TAKEOVER"];

        // The primaries receive the first attempt but their replies are held back, and then so is its withdrawal.
        for relay in &rig.relays {
            relay.set(Direction::ToClient, Fault::Hold);
        }
        let mut client = rig.proxy.connect().await;
        client.send(retry).await;
        eventually(async || rig.fleet.holding(key).await == count, "the first attempt's records").await;
        for relay in &rig.relays {
            relay.set(Direction::ToServer, Fault::Hold);
        }
        let first = client.read_reply().await;
        assert!(first.is_error_with("NOQUORUM"), "{first:?}");
        assert_eq!(rig.proxy.counter("withdrawals_pending").await, count as u64);

        let asked = Instant::now();
        let lock = granted(&other.proxy.command(retry).await);
        assert!(asked.elapsed() < PROMPT);
        a_quorum_holds(other.fleet, key, &lock.token).await;

        for relay in &rig.relays {
            relay.heal();
        }
        rig.settled().await;
        a_quorum_holds(other.fleet, key, &lock.token).await;
        assert_eq!(other.proxy.command(&["RUNLOCK", key, &lock.token]).await, Value::Integer(1));
        no_primary_holds(other.fleet, key).await;
    }
}

/// Regression test for a bug in another lock library: one connection's second lock overwrote the token of its first.
#[apply(simulated)]
async fn two_locks_of_one_connection_are_both_releasable() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let (one, other) = (&unique_key("trap5"), &unique_key("trap5"));
        client.send(&["RLOCK", one, "30000"]).await;
        client.send(&["RLOCK", other, "30000"]).await;
        let (first, second) = (granted(&client.read_reply().await), granted(&client.read_reply().await));

        assert_eq!(client.call(&["RUNLOCK", one, &second.token]).await, Value::Integer(0));
        assert_eq!(client.call(&["RUNLOCK", one, &first.token]).await, Value::Integer(1));
        assert_eq!(client.call(&["RUNLOCK", other, &second.token]).await, Value::Integer(1));
    }
}

/// Regression test for a bug in another lock library: lock tokens were predictable or reused.
#[apply(simulated)]
async fn every_grant_has_a_random_token_of_its_own() {
    const GRANTS: usize = 200;
    const DATE_BYTES: [usize; 5] = [7, 12, 13, 14, 15];
    let mut seen = HashSet::new();
    let (mut ever_one, mut ever_zero) = ([0_u8; 20], [0_u8; 20]);
    // Use several proxies: tokens drawn from a shared seed would repeat.
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let keys: Vec<String> = (0..GRANTS).map(|_| unique_key("trap6")).collect();
        for (number, key) in keys.iter().enumerate() {
            let owner: &[&str] = if number % 2 == 0 { &[] } else { &["OWNER", "a:b", "TAKEOVER"] };
            client.send(&[&["RLOCK", key, "30000"], owner].concat()).await;
        }
        for (number, key) in keys.iter().enumerate() {
            let token = granted(&client.read_reply().await).token;
            let digits =
                if number % 2 == 0 { token.as_str() } else { token.strip_prefix("a:b:").expect("the owner's name") };
            let bytes = from_hex(digits).unwrap_or_else(|| panic!("not 40 lower-case hex digits: {token}"));
            for (place, byte) in bytes.into_iter().enumerate() {
                ever_one[place] |= byte;
                ever_zero[place] |= !byte;
            }
            assert!(seen.insert(digits.to_owned()), "{token} was granted twice");
            client.send(&["RUNLOCK", key, &token]).await;
        }
        client.read_replies(GRANTS).await;
    }
    // With 400 or more tokens, a random bit is the same in all with a probability of at most 2^-399.
    for place in (0..20).filter(|place| !DATE_BYTES.contains(place)) {
        assert_eq!((ever_one[place], ever_zero[place]), (0xff, 0xff), "a bit of byte {place} never changes");
    }
}

fn from_hex(digits: &str) -> Option<[u8; 20]> {
    let well_formed = digits.len() == 40 && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    let mut bytes = [0; 20];
    for (place, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(digits.get(2 * place..2 * place + 2)?, 16).ok()?;
    }
    well_formed.then_some(bytes)
}

/// Regression test for a bug in another lock library: the retries of one lock command reused the token of its first
/// attempt.
#[apply(simulated)]
async fn every_attempt_of_one_command_has_a_new_token() {
    let nodes = [ScriptedNode::start(), ScriptedNode::start(), ScriptedNode::start()];
    for (number, node) in nodes.iter().enumerate() {
        // No rival holds a majority, so the attempt is retried.
        node.put("job", format!("rival {number}"), None);
        node.on("EVALSHA", Action::CompareAndDelete);
    }
    let options = patient(nodes.iter().map(ScriptedNode::address)).set("attempts", 2).set("retry_delay_ms", 1);
    let proxy = start(options).await;
    assert_eq!(proxy.command(&["RLOCK", "job", "30000"]).await, Value::NullArray);
    settled(&proxy).await;
    for node in &nodes {
        let sets = node.commands_named("SET").into_iter().filter(|set| set.argument(1) == "job");
        let tokens: Vec<String> = sets.map(|set| set.argument(2)).collect();
        assert_eq!(tokens.len(), 2, "{tokens:?}");
        assert_eq!(tokens.iter().collect::<HashSet<_>>().len(), 2, "{tokens:?}");
    }
}

/// Regression test for a bug in another lock library: all lock names were mapped to one fixed key, so unrelated locks
/// conflicted.
#[apply(simulated)]
async fn two_names_never_conflict() {
    for rig in every_rig().await {
        let mut client = rig.proxy.connect().await;
        let base = unique_key("trap7");
        let names: Vec<Vec<u8>> = ["", "a", "A", " ", "a ", ":", "\0", "\r\n", "{a}", "{b}", "*", "ä"]
            .map(|end| [base.as_bytes(), end.as_bytes()].concat())
            .into_iter()
            .chain([[base.as_bytes(), b"\xff\xfe"].concat()])
            .collect();
        let mut locks = Vec::new();
        for name in &names {
            locks.push(granted(&client.call(&[&b"RLOCK"[..], &name[..], b"30000"]).await));
        }
        rig.settled().await;
        for (name, lock) in names.iter().zip(&locks) {
            let shown = name.escape_ascii();
            assert!(rig.fleet.get(name).await.iter().all(|value| value.as_ref() == Some(&lock.token)), "{shown}");
            assert_eq!(client.call(&[&b"RLOCK"[..], &name[..], b"30000"]).await, Value::NullArray, "{shown}");
        }
        for (name, lock) in names.iter().zip(&locks) {
            let released = client.call(&[&b"RUNLOCK"[..], &name[..], lock.token.as_bytes()]).await;
            assert_eq!(released, Value::Integer(1), "{}", name.escape_ascii());
        }
    }
}
