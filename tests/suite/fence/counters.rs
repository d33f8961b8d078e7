//! Fence counters: where they are stored, when they expire, and how corrupt values are handled.

use support::{Fleet, Kind, Proxy, Value, eventually, shared, unique_key};

use super::{Fenced, counter, counters, hours_ahead, lock_and_release, release, second_rounds, set_counters, take};
use crate::common::texts::error;
use crate::common::{
    LONGEST_TTL, Lock, Rig, SharedRig, every_primary_holds, no_primary_holds, outlive, patient, reasons, settled, start,
};

/// Returns the sorted names of all keys on one server that contain `key`.
async fn names(fleet: &Fleet, index: usize, key: &str) -> Vec<String> {
    let reply = fleet[index].command(&["KEYS", &format!("*{key}*")]).await;
    let mut names: Vec<String> = reply.items().iter().map(Value::text).collect();
    names.sort_unstable();
    names
}

#[tokio::test]
async fn fence_counter_outlives_its_lock_for_fence_retention() {
    const RETENTION: i64 = 3_600_000;
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let proxy = start(patient(fleet.addresses()).set("fence_retention_ms", RETENTION)).await;
        let (mut client, key) = (proxy.connect().await, unique_key("kept"));
        let first = take(&mut client, &key, &[]).await;
        every_primary_holds(fleet, &key, &first.lock.token).await;
        settled(&proxy).await;
        release(&mut client, &key, &first).await;
        no_primary_holds(fleet, &key).await;
        assert_eq!(counters(fleet, &key).await, [Some(first.number); 3], "{kind}");
        for (index, server) in fleet.iter().enumerate() {
            assert_eq!(names(fleet, index, &key).await, [counter(&key)], "{kind}: nothing else is left");
            let left = server.pttl(counter(&key)).await;
            assert!((RETENTION / 2..=RETENTION).contains(&left), "{kind}: {left}");
            // Simulate that most of the retention period has passed.
            server.command(&["PEXPIRE", &counter(&key), "100000"]).await;
        }
        // Each grant restarts the retention period.
        let second = take(&mut client, &key, &[]).await;
        settled(&proxy).await;
        assert_eq!(counters(fleet, &key).await, [Some(second.number); 3], "{kind}");
        for server in fleet.iter() {
            let left = server.pttl(counter(&key)).await;
            assert!((RETENTION / 2..=RETENTION).contains(&left), "{kind}: {left}");
        }
    }
}

#[tokio::test]
async fn numbers_keep_rising_after_a_counter_has_expired() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let proxy = start(patient(fleet.addresses()).set("max_ttl_ms", 1_000).set("fence_retention_ms", 1_000)).await;
        let (mut client, key) = (proxy.connect().await, unique_key("expired"));
        let mut last = 0;
        for _ in 0..2 {
            let mut number = 0;
            // Retry, because a busy machine can miss the short timeout that such a small ttl implies.
            let granted = async || {
                let reply = client.call(&["RLOCK", &key, "1000", "FENCE"]).await;
                number = if reply.is_error() { 0 } else { Fenced::of(&reply).map_or(0, |fenced| fenced.number) };
                number > 0
            };
            eventually(granted, "the lock to be had").await;
            assert!(number > last, "{kind}: {number} after {last}");
            last = number;
            settled(&proxy).await;
            outlive(&fleet[0], "1000").await;
            let gone = async || counters(fleet, &key).await == [None; 3];
            eventually(gone, "the counters to expire").await;
            no_primary_holds(fleet, &key).await;
        }
    }
}

/// A fence counter's key starts with `key_prefix`, like every other key. The lock name within that key is not prefixed
/// again.
#[tokio::test]
async fn counter_keys_contain_the_prefix_once() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let prefix = unique_key("app") + "/";
        let proxy = start(patient(fleet.addresses()).set("key_prefix", &prefix)).await;
        let (mut client, key) = (proxy.connect().await, unique_key("prefixed"));
        // The counter without the prefix belongs to another application.
        set_counters(fleet, &key, &hours_ahead(9).to_string()).await;
        let first = take(&mut client, &key, &[]).await;
        assert!(first.number < hours_ahead(1), "{kind}: {first:?}");
        settled(&proxy).await;
        let mut expected = [counter(&key), format!("{prefix}{key}"), format!("{prefix}{}", counter(&key))];
        expected.sort_unstable();
        for index in 0..3 {
            assert_eq!(names(fleet, index, &key).await, expected, "{kind}");
        }
        let taken_over = take(&mut client, &unique_key("other"), &["OWNER", "me", "TAKEOVER"]).await;
        assert!(taken_over.number > first.number, "{kind}");
        release(&mut client, &key, &first).await;
        assert!(lock_and_release(&proxy, &key).await > first.number, "{kind}");
        // A counter's name cannot be used as a lock name.
        let reply = client.call(&["RLOCK", &counter(&key), LONGEST_TTL]).await;
        assert_eq!(reply, Value::error(error::RESERVED), "{kind}");
    }
}

/// Requests a lock for which no fencing number can be issued, and asserts that the error says so and that no record
/// remains. Returns the (address, reason) pairs that the error lists for the primaries.
async fn refuses_to_number(proxy: &Proxy, fleet: &Fleet, key: &str, what: &str) -> Vec<(String, String)> {
    let reply = proxy.command(&["RLOCK", key, LONGEST_TTL, "FENCE"]).await;
    let (head, mut reasons) = reasons(&reply);
    assert_eq!(head, format!("{} that accept its number", error::no_quorum(3, 3, 2)), "{what}: {reply:?}");
    let last = reasons.pop().expect("the reason");
    assert_eq!(last, ("the".to_owned(), "fencing number was not accepted by a quorum".to_owned()), "{what}: {reply:?}");
    no_primary_holds(fleet, key).await;
    reasons
}

/// 2^53: languages that use doubles cannot represent every integer from here on.
const TOO_LARGE: u64 = 1 << 53;

#[tokio::test]
async fn exhausted_fence_counter_is_an_error() {
    for &kind in Kind::all() {
        let SharedRig { fleet, proxy, .. } = Rig::shared(kind, 3).await;
        for corrupt in [
            // The maximum: a valid number, but it has no valid successor.
            (TOO_LARGE - 1).to_string(),
            TOO_LARGE.to_string(),
            (TOO_LARGE + 1).to_string(),
            u64::MAX.to_string(),
            "99999999999999999999999".to_owned(),
            "1e300".to_owned(),
            "soon".to_owned(),
            String::new(),
        ] {
            let (key, what) = (unique_key("spoilt"), format!("{kind}: {corrupt:?}"));
            set_counters(fleet, &key, &corrupt).await;
            let reasons = refuses_to_number(proxy, fleet, &key, &what).await;
            let is_number = corrupt == (TOO_LARGE - 1).to_string();
            assert!(
                is_number || reasons.len() >= 2,
                "{what}: a quorum's counters are corrupt, but the reasons are {reasons:?}"
            );
            // The value is left unchanged for the operator to inspect.
            assert!(fleet.get(counter(&key)).await.iter().all(|value| value.as_ref() == Some(&corrupt)), "{what}");
            // The lock still works without FENCE.
            let reply = proxy.command(&["RLOCK", &key, LONGEST_TTL]).await;
            assert!(Lock::of(&reply).is_some(), "{what}: {reply:?}");
        }
    }
}

#[tokio::test]
async fn fence_counter_of_wrong_type_is_an_error() {
    for &kind in Kind::all() {
        let SharedRig { fleet, proxy, .. } = Rig::shared(kind, 3).await;
        for make in [&["RPUSH"][..], &["SADD"], &["HSET", "field"]] {
            let (key, what) = (unique_key("another-type"), format!("{kind}: {make:?}"));
            for server in fleet.iter() {
                let reply = server.command(&[&[make[0], &counter(&key)], &make[1..], &["1"]].concat()).await;
                assert_eq!(reply.integer(), 1, "{what}");
            }
            let reasons = refuses_to_number(proxy, fleet, &key, &what).await;
            assert!(reasons.len() >= 2, "{what}: {reasons:?}");
            for (_, reason) in reasons {
                assert!(reason.contains("WRONGTYPE"), "{what}: {reason}");
            }
            let reply = proxy.command(&["RLOCK", &key, LONGEST_TTL]).await;
            assert!(Lock::of(&reply).is_some(), "{what}: {reply:?}");
        }
    }
}

/// Invalid fence counters on a minority of the primaries do not prevent a grant, because they hold no number that must
/// be exceeded.
#[tokio::test]
async fn minority_with_invalid_fence_counters_is_ignored() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 5).await;
        let proxy = start(patient(fleet.addresses())).await;
        let key = unique_key("minority");
        fleet[0].command(&["SET", &counter(&key), &u64::MAX.to_string()]).await;
        fleet[1].command(&["RPUSH", &counter(&key), "1"]).await;
        let mut last = 0;
        for turn in 0..10 {
            let next = lock_and_release(&proxy, &key).await;
            assert!(next > last, "{kind}, turn {turn}: {next} after {last}");
            last = next;
            settled(&proxy).await;
        }
    }
}

/// A fence counter below the range of fencing numbers is repaired when the next number overwrites it.
#[tokio::test]
async fn too_small_fence_counter_is_corrected() {
    for &kind in Kind::all() {
        let fleet = shared(kind, 3).await;
        let proxy = start(patient(fleet.addresses())).await;
        for corrupt in ["0", "-1", "-9223372036854775808", "1.5", " 7", "0x10"] {
            let key = unique_key("too-small");
            set_counters(fleet, &key, corrupt).await;
            let before = second_rounds(&proxy).await;
            let first = lock_and_release(&proxy, &key).await;
            assert_eq!(second_rounds(&proxy).await, before + 1, "{kind}: {corrupt:?}: what it was says nothing");
            settled(&proxy).await;
            let kept = counters(fleet, &key).await.into_iter().filter(|&kept| kept >= Some(first)).count();
            assert!(kept >= 2, "{kind}: {corrupt:?}: {kept} primaries keep {first}");
            assert!(lock_and_release(&proxy, &key).await > first, "{kind}: {corrupt:?}");
        }
    }
}
