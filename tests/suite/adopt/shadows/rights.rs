//! The upstream's ACL applies to adopted locks.

use support::{ByteClient, Feature, Fleet, Kind, Proxy, Value};

use super::{adopting, takes, transaction, unshadowed};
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
    for options in [adopting, unshadowed] {
        let fleet = Fleet::start(Kind::any(), 4).await;
        let proxy = start(options(&fleet)).await;
        let mut shop = log_in(&fleet, &proxy, "shop", "~lock:* +@all").await;
        let mut viewer = log_in(&fleet, &proxy, "viewer", "~cache:* +@all").await;
        assert!(takes(&mut shop, "lock:OOM", "secret").await);

        for command in [
            &["GET", "lock:OOM"][..],
            &["DEL", "lock:OOM"],
            &["SET", "lock:free", "me", "NX", "EX", "50"],
            &["EVAL", RELEASE, "1", "lock:OOM", "secret"],
        ] {
            for refusal in [viewer.call(command).await, transaction(&mut viewer, &[command]).await] {
                assert!(refusal.is_error_with("NOPERM"), "{command:?}: {refusal:?}");
            }
        }

        // The upstream runs its own part of this transaction first.
        let mixed = transaction(&mut viewer, &[&["SET", "cache:a", "1"], &["DEL", "lock:OOM"]]).await;
        assert!(format!("{mixed:?}").contains("NOPERM"), "{mixed:?}");
        assert_eq!(shop.call(&["EXISTS", "lock:OOM", "lock:free"]).await, Value::Integer(1));
    }
}

#[tokio::test]
async fn a_user_who_may_not_write_frees_no_lock() {
    for options in [adopting, unshadowed] {
        let fleet = Fleet::start(Kind::any(), 4).await;
        let proxy = start(options(&fleet)).await;
        let mut reader = log_in(&fleet, &proxy, "reader", "~* +@all -@write").await;
        assert!(takes(&mut proxy.connect().await, "lock:a", "me").await);

        for command in [&["DEL", "lock:a"][..], &["EVAL", RELEASE, "1", "lock:a", "me"]] {
            assert!(reader.call(command).await.is_error(), "{command:?}");
        }
        assert_eq!(reader.call(&["GET", "lock:a"]).await, Value::bulk("me"));
    }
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
