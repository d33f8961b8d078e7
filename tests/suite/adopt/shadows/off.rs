//! With `adopt_shadows: false`, a lock needs only a quorum.

use std::time::Duration;

use support::{Fleet, Kind, Server, Value, eventually};

use super::{adopting, lacking, takes, transaction, unshadowed};
use crate::adopt::{release, take};
use crate::common::{ended, granted, start};

#[apply(simulated)]
async fn the_upstream_gets_no_command() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(unshadowed(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    assert_eq!(proxy.command(&["SETNX", "lock:a", "you"]).await, Value::Integer(0));
    assert_eq!(release(&proxy, "lock:a", "me").await, Value::Integer(1));
    assert!(proxy.command(&["SETNX", "lock:a", "you"]).await.is_error_with("REFUSED"));
    assert_eq!(fleet[3].calls_of(["eval", "evalsha", "scan"]).await, [0; 3]);
}

#[tokio::test]
async fn a_lock_is_not_read_into_a_cache_that_nothing_invalidates() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let (proxy, shadowing) = (start(unshadowed(&fleet)).await, start(lacking(&fleet).set("adopt", "job:*")).await);
    let mut client = proxy.connect().await;
    assert!(!client.call(&["HELLO", "3"]).await.is_error());
    assert_eq!(client.call(&["CLIENT", "TRACKING", "ON"]).await, Value::ok());

    assert!(takes(&mut client, "lock:a", "me").await);
    assert!(client.call(&["GET", "lock:a"]).await.is_error_with("REFUSED"));
    assert_eq!(client.call(&["EVAL", "return redis.call('get', KEYS[1])", "1", "lock:a"]).await, Value::bulk("me"));
    assert!(client.call(&["GET", "data"]).await.is_null());

    for mode in [&["CLIENT", "TRACKING", "OFF"][..], &["CLIENT", "TRACKING", "ON", "OPTIN"]] {
        assert_eq!(client.call(mode).await, Value::ok());
        assert_eq!(client.call(&["GET", "lock:a"]).await, Value::bulk("me"));
    }

    let mut client = shadowing.connect().await;
    assert!(!client.call(&["HELLO", "3"]).await.is_error());
    assert_eq!(client.call(&["CLIENT", "TRACKING", "ON"]).await, Value::ok());
    assert!(client.call(&["GET", "job:a"]).await.is_null());
}

#[apply(simulated)]
async fn locks_and_info_go_on_while_the_upstream_is_silent_or_gone() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let (proxy, shadowing) = (start(unshadowed(&fleet)).await, start(lacking(&fleet).set("adopt", "job:*")).await);
    let mut client = proxy.connect().await;
    assert!(takes(&mut client, "lock:a", "me").await);

    for fail in [Server::pause, Server::kill] {
        fail(&mut fleet[3]);
        // The ready check of ioredis.
        let info = proxy.command(&["INFO"]).await;
        assert!(!info.is_error() && !info.text().contains("loading:1"), "{info:?}");

        assert_eq!(client.call(&["EXPIRE", "lock:a", "50"]).await, Value::Integer(1));
        assert!(take(&proxy, "lock:a", "you").await.is_null());
        assert!(takes(&mut client, "lock:b", "me").await);
        assert_eq!(release(&proxy, "lock:b", "me").await, Value::Integer(1));
    }
    granted(&proxy.command(&["RLOCK", "lock:b", "30000"]).await);
    assert!(shadowing.command(&["INFO"]).await.is_error_with("UPSTREAMDOWN"));
}

#[apply(simulated)]
async fn a_second_database_is_refused() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxies = [start(unshadowed(&fleet)).await, start(unshadowed(&fleet)).await];
    assert_eq!(take(&proxies[0], "lock:a", "me").await, Value::ok());

    for proxy in &proxies {
        let mut other = proxy.connect().await;
        assert_eq!(other.call(&["SELECT", "3"]).await, Value::ok());
        for command in [&["GET", "lock:a"][..], &["DEL", "lock:a"], &["SET", "lock:b", "you", "NX", "EX", "50"]] {
            for refusal in [other.call(command).await, transaction(&mut other, &[command]).await] {
                assert!(refusal.is_error_with("REFUSED"), "{command:?}: {refusal:?}");
            }
        }
        assert_eq!(proxy.command(&["EXISTS", "lock:a", "lock:b"]).await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn no_lock_begins_on_the_upstream_beside_such_a_proxy() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let options = [unshadowed(&fleet), adopting(&fleet), lacking(&fleet).set("adopt_pending", "lock:*")];
    let [blind, proxy, pending] = options.map(|options| start(options.set("max_ttl_ms", 5_000)));
    let (blind, proxy, pending) = (blind.await, proxy.await, pending.await);
    for (through, key) in [(&proxy, "lock:a"), (&pending, "lock:b")] {
        assert_eq!(through.command(&["SET", key, "me", "NX", "EX", "5"]).await, Value::ok());
        assert!(blind.command(&["SET", key, "you", "NX", "EX", "5"]).await.is_null());
        assert!(through.command(&["SETNX", "lock:c", "me"]).await.is_error_with("REFUSED"));
    }

    // Its locks, and its entry in the listing, outlast it.
    blind.terminate();
    ended(&blind).await;
    assert!(proxy.command(&["SETNX", "lock:c", "me"]).await.is_error_with("REFUSED"));
    tokio::time::sleep(Duration::from_secs(50)).await;
    eventually(async || proxy.command(&["SETNX", "lock:c", "me"]).await == Value::Integer(1), "its entry to end").await;
}
