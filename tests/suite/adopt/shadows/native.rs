//! `RLOCK` on a key that matches a pattern of `adopt`.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use support::{ByteClient, Fault, Fleet, Kind, Relay, Value, free_port};
use tokio::time::sleep;

use super::{adopting, release, take, takes_directly, vanishes};
use crate::common::{granted, start};

#[apply(simulated)]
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

#[apply(simulated)]
async fn waiters_behind_the_upstream_keep_their_order_and_one_polls() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    assert!(takes_directly(&fleet[3], "lock:a").await);
    let proxies = [start(adopting(&fleet)).await, start(adopting(&fleet)).await];

    // They wait for longer than their ttl.
    let (mut waiters, mut polls) = (Vec::new(), Vec::new());
    for proxy in proxies.iter().cycle().take(6) {
        let mut waiter = proxy.connect().await;
        waiter.send(&["RLOCK", "lock:a", "3000", "WAIT", "600000"]).await;
        let before = fleet[3].calls("evalsha").await;
        assert!(waiter.is_quiet_for(Duration::from_secs(1)).await);
        polls.push(fleet[3].calls("evalsha").await - before);
        waiters.push(waiter);
    }
    assert!(polls[5] < 2 * polls[0], "{polls:?}");

    assert!(fleet[3].del("lock:a").await);
    let served = RefCell::new(Vec::new());
    let serve = async |(place, mut waiter): (usize, ByteClient)| {
        let lock = granted(&waiter.read_reply().await);
        served.borrow_mut().push(place);
        assert_eq!(waiter.call(&["RUNLOCK", "lock:a", &lock.token]).await, Value::Integer(1));
    };
    join_all(waiters.into_iter().enumerate().map(serve)).await;
    assert_eq!(served.into_inner(), [0, 1, 2, 3, 4, 5]);
}

#[apply(simulated)]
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

#[apply(simulated)]
async fn a_script_that_builds_its_command_excludes_rlock() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:claim", "me").await, Value::ok());

    let mut other = proxy.connect().await;
    other.call(&["SELECT", "1"]).await;
    let built = "return redis.call('s' .. 'et', KEYS[1], 'me', 'nx', 'px', 50000)";
    assert_eq!(other.call(&["EVAL", built, "1", "lock:a"]).await, Value::ok());
    assert!(proxy.command(&["RLOCK", "lock:a", "30000"]).await.is_null());
}

/// The `SETNX` is slow on its way to the upstream, so `RLOCK` often looks there too early.
#[apply(simulated)]
async fn of_an_rlock_and_a_setnx_at_once_at_most_one_wins() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let distant = Relay::start(fleet[3].address());
    distant.set_both(Fault::Delay { latency: Duration::from_millis(10), jitter: Duration::ZERO });
    let proxies = [start(adopting(&fleet)).await, start(adopting(&fleet).set("upstream", distant.address())).await];

    let race = async |lead_ms: u64| {
        let (mut native, mut adopted) = (proxies[0].connect().await, proxies[1].connect().await);
        let key = format!("lock:{lead_ms}");
        adopted.call(&["GET", &key]).await;
        adopted.send(&["SETNX", &key, "me"]).await;
        sleep(Duration::from_millis(lead_ms)).await;

        let is_granted = !native.call(&["RLOCK", &key, "30000"]).await.is_null();
        if is_granted {
            // By now, an overtaken `SETNX` waits to be undone.
            sleep(Duration::from_millis(50)).await;
            assert!(take(&proxies[0], &key, "third").await.is_null(), "{key}");
        }

        let is_set = adopted.read_reply().await.integer() == 1;
        assert!(!(is_granted && is_set), "{key}");
        if !is_set {
            vanishes(&fleet[3], &key).await;
        }
        usize::from(is_granted || is_set)
    };
    let wins: Vec<usize> = stream::iter(0..60).map(race).buffered(4).collect().await;
    assert!(wins.iter().sum::<usize>() > 40, "{wins:?}");
}
