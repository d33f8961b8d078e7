//! `RLOCK` on a key that matches a pattern of `adopt`.

use futures_util::future::join_all;
use support::{ByteClient, Fleet, Kind, Value, free_port};

use super::{adopting, release, takes_directly};
use crate::common::{granted, start};

#[tokio::test]
async fn rlock_waits_for_a_lock_that_lives_on_the_upstream() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    assert!(takes_directly(&fleet[3], "lock:leader").await);
    let proxy = start(adopting(&fleet)).await;

    for options in [&[][..], &["SHARED"], &["SESSION"], &["FENCE", "WAIT", "300"]] {
        assert!(proxy.command(&[&["RLOCK", "lock:leader", "30000"], options].concat()).await.is_null(), "{options:?}");
    }
    assert!(proxy.command(&["RMLOCK", "2", "job", "lock:leader", "30000"]).await.is_null());
    granted(&proxy.command(&["RLOCK", "job", "30000", "WAIT", "5000"]).await);
    granted(&proxy.command(&["RLOCK", "lock:other", "30000"]).await);

    let mut waiter = proxy.connect().await;
    waiter.send(&["RLOCK", "lock:leader", "30000", "WAIT", "600000"]).await;
    assert_eq!(proxy.command(&["PEXPIRE", "lock:leader", "50000"]).await, Value::Integer(1));
    assert_eq!(release(&proxy, "lock:leader", "direct").await, Value::Integer(1));
    granted(&waiter.read_reply().await);
    assert_eq!(proxy.command(&["SETNX", "lock:leader", "me"]).await, Value::Integer(0));
}

#[tokio::test]
async fn rlock_needs_the_upstream_only_while_the_pattern_is_marked() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet).set("adopt", "lock:*,job:*")).await;
    assert_eq!(proxy.command(&["SETNX", "lock:a", "me"]).await, Value::Integer(1));

    fleet[3].kill();
    granted(&proxy.command(&["RLOCK", "job:a", "30000"]).await);
    assert!(proxy.command(&["RLOCK", "lock:a", "30000"]).await.is_error_with("UPSTREAMDOWN"));
}

#[tokio::test]
async fn a_locks_only_address_sees_a_lock_in_any_database() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let port = free_port();
    let listener = format!("{{address: '127.0.0.1:{port}', locks_only: true}}");
    let proxy = start(adopting(&fleet).argument("--listen").argument(listener)).await;
    let (mut native, mut adopted) = (ByteClient::connect(format!("127.0.0.1:{port}")).await, proxy.connect().await);
    assert_eq!(adopted.call(&["SELECT", "5"]).await, Value::ok());

    for _ in 0..3 {
        assert_eq!(adopted.call(&["SETNX", "lock:a", "me"]).await, Value::Integer(1));
        assert!(native.call(&["RLOCK", "lock:a", "30000"]).await.is_null());
        assert_eq!(adopted.call(&["DEL", "lock:a"]).await, Value::Integer(1));

        let lock = granted(&native.call(&["RLOCK", "lock:a", "30000", "WAIT", "30000"]).await);
        assert_eq!(native.call(&["RUNLOCK", "lock:a", &lock.token]).await, Value::Integer(1));
    }
}

#[tokio::test]
async fn of_an_rlock_and_a_setnx_at_once_at_most_one_wins() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxies = [start(adopting(&fleet)).await, start(adopting(&fleet)).await];

    let race = async |worker: usize| {
        let (mut native, mut adopted) = (proxies[0].connect().await, proxies[1].connect().await);
        let mut wins = 0;
        for round in 0..50 {
            let key = format!("lock:{worker}:{round}");
            let (rlock, setnx) = (["RLOCK", &key, "30000"], ["SETNX", &key, "me"]);
            let (grant, set) = tokio::join!(native.call(&rlock), adopted.call(&setnx));
            let winners = usize::from(matches!(grant, Value::Array(_))) + usize::from(set == Value::Integer(1));
            assert!(winners <= 1, "{key}");
            wins += winners;
        }
        wins
    };
    assert!(join_all((0..4).map(race)).await.iter().sum::<usize>() > 150);
}
