//! A write of another value to a held lock is counted and logged, or refused with `adopt_overwrite: false`.

use support::{Kind, Value};

use super::{Front, adopting, lock, take};
use crate::common::start;
use crate::common::texts::logged;

#[apply(simulated)]
async fn overwrites_are_counted_and_logged_once() {
    let front = Front::start(Kind::any()).await;
    let (key, mut client) = (lock(), front.proxy.connect().await);
    assert_eq!(take(&front.proxy, &key, "a").await, Value::ok());
    for (value, count) in [("a", 0), ("b", 1), ("b", 1), ("c", 2)] {
        assert_eq!(client.call(&["SET", &key, value, "XX", "KEEPTTL"]).await, Value::ok());
        assert_eq!(front.proxy.counter("adopted_overwritten").await, count);
    }
    front.proxy.terminate();
    front.proxy.wait_for_log(logged::SHUTTING_DOWN).await;
    let log = front.proxy.log();
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains("`adopt_overwrite: false`")).collect();
    assert!(matches!(warnings[..], [line] if line.contains(&key)), "{log}");
}

#[apply(simulated)]
async fn the_setting_protects_the_holder() {
    let front = Front::start(Kind::any()).await;
    let proxy = start(adopting(front.primaries.addresses(), &front.upstream).set("adopt_overwrite", false)).await;
    let (key, mut client) = (lock(), proxy.connect().await);
    assert_eq!(take(&proxy, &key, "holder").await, Value::ok());
    assert!(client.call(&["SET", &key, "late", "xx", "PX", "50000"]).await.is_null());
    let refusal = format!("REFUSED '{key}' is held by another value");
    for overwrite in [
        &["SET", &key, "late", "PX", "50000"][..],
        &["SET", &key, "late", "XX", "GET", "KEEPTTL"],
        &["PSETEX", &key, "50000", "late"],
        &["EVAL", "return redis.call('set', KEYS[1], 'late', 'xx', 'px', 50000)", "1", &key],
    ] {
        assert!(client.call(overwrite).await.is_error_with(&refusal), "{overwrite:?}");
        for command in [&["WATCH", &key][..], &["MULTI"], overwrite] {
            client.call(command).await;
        }
        assert!(client.call(&["EXEC"]).await.is_error_with(&refusal), "{overwrite:?}");
    }
    assert_eq!(client.call(&["SET", &key, "holder", "XX", "PX", "50000"]).await, Value::ok());
    assert_eq!(client.call(&["GET", &key]).await, Value::bulk("holder"));
    assert_eq!(proxy.counter("adopted_overwritten").await, 0);
}
