//! The upstream's ACL applies to adopted locks.

use support::{ByteClient, Feature, Fleet, Kind, Proxy, Value};

use super::{adopting, takes};
use crate::adopt::RELEASE;
use crate::common::start;

async fn log_in(fleet: &Fleet, proxy: &Proxy, user: &str, rules: &str) -> ByteClient {
    let command: Vec<&str> = ["ACL", "SETUSER", user, "on", ">secret"].into_iter().chain(rules.split(' ')).collect();
    assert_eq!(fleet[3].command(&command).await, Value::ok());

    let mut client = proxy.connect().await;
    assert_eq!(client.call(&["AUTH", user, "secret"]).await, Value::ok());
    client
}

#[tokio::test]
async fn a_user_without_the_key_neither_sees_nor_changes_a_lock() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let mut shop = log_in(&fleet, &proxy, "shop", "~lock:* +@all").await;
    let mut viewer = log_in(&fleet, &proxy, "viewer", "~cache:* +@all").await;
    assert!(takes(&mut shop, "lock:OOM", "secret").await);

    for command in [
        &["GET", "lock:OOM"][..],
        &["DEL", "lock:OOM"],
        &["SETNX", "lock:free", "me"],
        &["EVAL", RELEASE, "1", "lock:OOM", "secret"],
        &["RINSPECT", "lock:OOM"],
        &["RBREAK", "lock:OOM", "0123456789ab"],
    ] {
        let refusal = viewer.call(command).await;
        assert!(refusal.is_error_with("NOPERM"), "{command:?}: {refusal:?}");
    }
    assert_eq!([viewer.call(&["RLOCKS"]).await.items().len(), shop.call(&["RLOCKS"]).await.items().len()], [0, 1]);

    // Only a user whose rights the upstream has shown may go on without it.
    fleet[3].pause();
    assert!(viewer.call(&["DEL", "lock:OOM"]).await.is_error_with("UPSTREAMDOWN"));
    assert_eq!(shop.call(&["DEL", "lock:OOM"]).await, Value::Integer(1));
}

#[tokio::test]
async fn a_user_who_may_not_write_frees_no_lock() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let mut reader = log_in(&fleet, &proxy, "reader", "~* +@all -@write").await;
    assert!(takes(&mut proxy.connect().await, "lock:a", "me").await);

    for command in [&["DEL", "lock:a"][..], &["EVAL", RELEASE, "1", "lock:a", "me"]] {
        assert!(reader.call(command).await.is_error(), "{command:?}");
    }
    assert_eq!(reader.call(&["GET", "lock:a"]).await, Value::bulk("me"));
}

#[apply(simulated)]
async fn without_the_upstream_each_connection_of_a_user_has_the_rights_that_it_has_shown() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let mut shop = log_in(&fleet, &proxy, "shop", "~* +@all").await;
    let mut pooled = log_in(&fleet, &proxy, "shop", "~* +@all -getdel").await;
    let mut alice = log_in(&fleet, &proxy, "alice", "~lock:a:* +@all").await;
    assert!(takes(&mut shop, "lock:b:1", "shop").await && takes(&mut alice, "lock:a:1", "alice").await);
    shop.call(&["GETDEL", "lock:other"]).await;

    fleet[3].pause();
    assert!(alice.call(&["DEL", "lock:b:1"]).await.is_error_with("UPSTREAMDOWN"));
    assert_eq!(alice.call(&["EXPIRE", "lock:a:1", "50"]).await, Value::Integer(1));
    assert_eq!(pooled.call(&["EXPIRE", "lock:b:1", "50"]).await, Value::Integer(1));
    assert!(takes(&mut pooled, "lock:b:2", "shop").await);
}

#[tokio::test]
async fn an_outage_keeps_a_restored_right_and_restores_no_revoked_one() {
    let mut fleet = Fleet::start(Kind::any_with(Feature::ReferenceReplies), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let mut client = log_in(&fleet, &proxy, "app", "~* +@all").await;
    assert!(takes(&mut client, "lock:a", "me").await);

    fleet[3].command(&["ACL", "SETUSER", "app", "resetkeys"]).await;
    assert!(client.call(&["DEL", "lock:a"]).await.is_error_with("NOPERM"));
    fleet[3].command(&["ACL", "SETUSER", "app", "~*", "-unlink"]).await;
    assert!(takes(&mut client, "lock:b", "me").await);
    assert!(client.call(&["UNLINK", "lock:a"]).await.is_error_with("NOPERM"));

    fleet[3].pause();
    assert!(client.call(&["UNLINK", "lock:a"]).await.is_error_with("UPSTREAMDOWN"));
    assert_eq!(client.call(&["EXPIRE", "lock:a", "50"]).await, Value::Integer(1));
}

#[tokio::test]
async fn the_manuals_commands_are_enough_and_grant_no_others() {
    const NEEDED: &str = "~lock:* +eval +evalsha +type +time +pttl +pexpire +get +set +hget +hset +del";
    let fleet = Fleet::start(Kind::any_with(Feature::ReferenceReplies), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let mut client = log_in(&fleet, &proxy, "app", NEEDED).await;

    assert!(takes(&mut client, "lock:a", "me").await);
    assert!(client.call(&["UNLINK", "lock:a"]).await.is_error_with("NOPERM"));
    assert_eq!(client.call(&["EVAL", RELEASE, "1", "lock:a", "me"]).await, Value::Integer(1));
    super::vanishes(&fleet[3], "lock:a").await;
}
