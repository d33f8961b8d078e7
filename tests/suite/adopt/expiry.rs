//! The records of an adopted lock outlive its ttl, which clients must not notice.

use std::time::Duration;

use support::resp::encode_command;
use support::{Direction, Fault, Fleet, Kind, Relay, Value};

use super::{Front, RELEASE, adopting, lock, take};
use crate::common::{relays, start};

#[apply(simulated)]
async fn pttl_never_exceeds_the_ttl() {
    let front = Front::start(Kind::any()).await;
    for _ in 0..50 {
        let key = lock();
        assert_eq!(take(&front.proxy, &key, "me").await, Value::ok());
        let left = front.proxy.command(&["PTTL", &key]).await.integer();
        assert!((1..=50_000).contains(&left), "{left}");
    }
}

#[apply(simulated)]
async fn a_slow_pttl_does_not_show_the_margin_of_a_slow_take() {
    let fleet = Fleet::start(Kind::any(), 2).await;
    let relay = Relay::start(fleet[0].address());
    let proxy = start(adopting([relay.address()], &fleet[1])).await;
    relay.set(Direction::ToClient, Fault::latency(Duration::from_millis(200)));
    assert_eq!(take(&proxy, "lock:slow", "me").await, Value::ok());

    // The first read confirms the lock, which takes several round trips.
    relay.heal();
    proxy.command(&["GET", "lock:slow"]).await;

    // The primary reads the record within the margin, but its reply arrives after it.
    relay.set(Direction::ToClient, Fault::latency(Duration::from_secs(2)));
    let left = proxy.command(&["PTTL", "lock:slow"]).await.integer();
    assert!((1..=50_000).contains(&left), "{left}");
}

#[apply(simulated)]
async fn a_release_that_meets_the_expiry_is_no_error() {
    let front = Front::start(Kind::any()).await;
    let mut client = front.proxy.connect().await;
    for early_ms in (0..8).cycle().take(64) {
        let key = lock();
        client.call(&["SET", &key, "me", "NX", "PX", "10"]).await;
        // A primary that was descheduled has stored the record later, and keeps it for longer.
        let mut left_ms = 0;
        for primary in front.primaries.iter() {
            left_ms = left_ms.max(u64::try_from(primary.pttl(&key).await).unwrap_or(0));
        }
        tokio::time::sleep(Duration::from_millis(left_ms.saturating_sub(early_ms))).await;
        let reply = client.call(&["EVAL", RELEASE, "1", &key, "me"]).await;
        assert!(matches!(reply, Value::Integer(0 | 1)), "{reply:?}");
    }
}

#[apply(simulated)]
async fn slow_replies_prolong_no_record_beyond_another_proxys_quarantine() {
    /// `max_ttl_ms`, its drift, and the delay for which every proxy allows.
    const SHORTEST_QUARANTINE: i64 = 30_000 + 302 + 500;
    let fleet = Fleet::start(Kind::any(), 4).await;
    let relays = relays(&fleet);
    let options = adopting(relays[..3].iter().map(Relay::address), &fleet[3]);
    let proxy = start(options.set("max_ttl_ms", 30_000).set("node_timeout_ms", 3_000)).await;
    for relay in &relays {
        relay.set(Direction::ToClient, Fault::latency(Duration::from_millis(750)));
    }
    assert_eq!(proxy.command(&["SET", "lock:short", "me", "NX", "PX", "25000"]).await, Value::ok());

    let watch = async {
        loop {
            let left = fleet[0].pttl("lock:long").await;
            assert!(left <= SHORTEST_QUARANTINE + 10, "the record lives for {left} ms");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        reply = proxy.command(&["SET", "lock:long", "me", "NX", "PX", "30000"]) => assert!(reply.is_error(), "{reply:?}"),
        () = watch => {}
    }
}

/// Each pause is longer than the margin, and may fall between a renewal's last vote and its reply.
#[tokio::test]
async fn a_proxy_that_is_descheduled_is_never_too_late() {
    let front = Front::start(Kind::any()).await;
    let mut client = front.proxy.connect().await;
    let pipeline: Vec<u8> = (0..50).flat_map(|_| encode_command(&["SET", &lock(), "me", "PX", "50000"])).collect();
    let renew = async {
        loop {
            client.send_raw(&pipeline).await;
            for reply in client.read_replies(50).await {
                assert_eq!(reply, Value::ok());
            }
        }
    };
    let deschedule = async {
        for running_ms in 20..60 {
            tokio::time::sleep(Duration::from_millis(running_ms)).await;
            front.proxy.pause();
            tokio::time::sleep(Duration::from_millis(70)).await;
            front.proxy.resume();
        }
    };
    tokio::select! {
        () = renew => {}
        () = deschedule => {}
    }
}
