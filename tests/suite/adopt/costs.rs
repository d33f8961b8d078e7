//! What an adopted lock asks of the primaries.

use support::{Fleet, Kind, Value};

use super::{adopting, release, take};
use crate::common::start;

#[tokio::test]
async fn a_release_writes_its_tombstone_once() {
    const PAIRS: u64 = 100;
    // Only Redis counts the commands inside a script.
    let fleet = Fleet::start(Kind::Redis, 2).await;
    let proxy = start(adopting([fleet[0].address()], &fleet[1])).await;
    let calls = async || fleet[0].calls("pexpire").await;
    let pair = async || {
        assert_eq!(take(&proxy, "lock:job", "me").await, Value::ok());
        assert_eq!(release(&proxy, "lock:job", "me").await, Value::Integer(1));
    };

    pair().await;
    let before = calls().await;
    for _ in 0..PAIRS {
        pair().await;
    }

    // A second write begins with an expiry. The margin is for the proxy's own records, which it renews meanwhile.
    let expiries = calls().await - before;
    assert!(expiries < PAIRS, "{expiries} expiries");
}
