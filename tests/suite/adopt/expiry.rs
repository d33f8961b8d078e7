//! The records of an adopted lock outlive its ttl, which clients must not notice.

use std::time::Duration;

use support::{Kind, Value};

use super::{Front, RELEASE, answered, lock, take};

#[tokio::test]
async fn pttl_never_exceeds_the_ttl() {
    let front = Front::start(Kind::any()).await;
    for _ in 0..50 {
        let key = lock();
        assert_eq!(take(&front.proxy, &key, "me").await, Value::ok());
        let left = front.proxy.command(&["PTTL", &key]).await.integer();
        assert!((1..=50_000).contains(&left), "{left}");
    }
}

#[tokio::test]
async fn a_release_that_meets_the_expiry_is_no_error() {
    let front = Front::start(Kind::any()).await;
    let mut client = front.proxy.connect().await;
    for early_ms in (0..8).cycle().take(64) {
        let key = lock();
        answered(&mut client, &["SET", &key, "me", "NX", "PX", "10"]).await;
        let left_ms = u64::try_from(front.primaries[0].pttl(&key).await).unwrap_or(0);
        tokio::time::sleep(Duration::from_millis(left_ms.saturating_sub(early_ms))).await;
        let reply = client.call(&["EVAL", RELEASE, "1", &key, "me"]).await;
        assert!(matches!(reply, Value::Integer(0 | 1)), "{reply:?}");
    }
}
