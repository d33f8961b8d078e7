//! Ten thousand held locks with an idle waiter each.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use support::{ByteClient, Sites, Value};
use tokio::time::sleep;

use super::{PROXIES, Row, call, connect, take};
use crate::numbers::median;

const LOCKS: usize = 10_000;
const SAMPLES: usize = 21;
/// After this time, a waiter's polls have backed off.
const SETTLING: Duration = Duration::from_secs(4);

/// Measures for `span` without the waiters, and then with them.
pub(super) async fn rows(sites: &Sites, span: Duration) -> [Row; 5] {
    let mut holders = join_all((0..2 * PROXIES).map(|number| connect(sites, number))).await;
    let mut tokens = Vec::new();
    for lock in 0..LOCKS {
        let command = format!("RLOCK shard:{lock} 30000 SESSION WAIT 20000");
        tokens.push(take(&mut holders[lock % (2 * PROXIES)], &command).await.expect("it is free"));
    }
    // By then, all are being renewed.
    sleep(span / 3).await;
    let (renewing, _) = observe(sites, span).await;

    let mut waiters = Vec::new();
    for lock in 0..LOCKS {
        waiters.push(standby(sites, lock + 1, &format!("shard:{lock}")).await);
        sleep(Duration::from_millis(1)).await;
    }
    sleep(SETTLING).await;
    let (waiting, refused) = observe(sites, span).await;

    let mut after_release = Vec::new();
    for lock in 0..SAMPLES {
        sleep(Duration::from_millis(200)).await;
        let released = Instant::now();
        let reply = call(&mut holders[lock], &format!("RUNLOCK shard:{lock} {}", tokens[lock])).await;
        assert_eq!(reply, Value::Integer(1), "the holder has kept its lock");
        after_release.push(grant_after(released, &mut waiters[lock]).await);
    }
    let after_expiry = join_all((0..SAMPLES).map(|number| follow_expiry(sites, number))).await;

    [
        [format!("commands a second on a primary that renews {LOCKS} locks"), format!("{renewing:.0}")],
        ["with an idle waiter for each".to_owned(), format!("{waiting:.0}")],
        ["free locks refused beside them".to_owned(), refused.to_string()],
        ["from a release to its waiter's grant, median".to_owned(), format!("{:.1} ms", median(after_release))],
        ["from an expiry to its waiter's grant, median".to_owned(), format!("{:.1} ms", median(after_expiry))],
    ]
}

async fn standby(sites: &Sites, number: usize, key: &str) -> ByteClient {
    let mut waiter = connect(sites, number).await;
    waiter.send(&["RLOCK", key, "30000", "OWNER", "standby", "WAIT", "3600000"]).await;
    waiter
}

/// Takes ten free locks a second. Returns a primary's commands a second, and how many locks were refused.
async fn observe(sites: &Sites, span: Duration) -> (f64, usize) {
    let before = sites.fleet[0].commands_processed().await;
    let began = Instant::now();
    let mut refused = 0;
    for number in (0..).take_while(|_| began.elapsed() < span) {
        let token = take(&mut connect(sites, number).await, &format!("RLOCK free:{before}:{number} 10000")).await;
        refused += usize::from(token.is_none());
        sleep(Duration::from_millis(100)).await;
    }
    ((sites.fleet[0].commands_processed().await - before) as f64 / began.elapsed().as_secs_f64(), refused)
}

async fn follow_expiry(sites: &Sites, number: usize) -> f64 {
    let ttl = SETTLING + Duration::from_millis(50 * number as u64);
    let key = format!("expiring:{number}");
    take(&mut connect(sites, number).await, &format!("RLOCK {key} {} WAIT 20000", ttl.as_millis()))
        .await
        .expect("it is free");

    let expiry = Instant::now() + ttl;
    grant_after(expiry, &mut standby(sites, number + 1, &key).await).await
}

/// Returns the milliseconds from `since` to the waiter's grant.
async fn grant_after(since: Instant, waiter: &mut ByteClient) -> f64 {
    let reply = waiter.read_reply().await;
    assert!(!reply.is_null() && !reply.is_error(), "a waiter is answered {reply:?}");
    since.elapsed().as_secs_f64() * 1e3
}
