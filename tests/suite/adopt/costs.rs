//! What an adopted lock asks of the primaries.

use support::{Fleet, Kind, Value};

use super::{adopting, release, take};
use crate::common::start;

#[tokio::test]
async fn the_granting_proxy_releases_with_one_script_and_one_tombstone() {
    const PAIRS: u64 = 100;
    // Only Redis counts the commands inside a script.
    let fleet = Fleet::start(Kind::Redis, 2).await;
    let proxy = start(adopting([fleet[0].address()], &fleet[1])).await;
    let calls = async || fleet[0].calls_of(["evalsha", "pexpire"]).await;
    let pair = async || {
        assert_eq!(take(&proxy, "lock:job", "me").await, Value::ok());
        assert_eq!(release(&proxy, "lock:job", "me").await, Value::Integer(1));
    };

    pair().await;
    let [scripts, expiries] = calls().await;
    for _ in 0..PAIRS {
        pair().await;
    }

    // The margins are for the proxy's own records, which it renews meanwhile.
    let [later_scripts, later_expiries] = calls().await;
    let [scripts, expiries] = [later_scripts - scripts, later_expiries - expiries];
    assert!(scripts < 2 * PAIRS && expiries < PAIRS, "{scripts} scripts have set {expiries} expiries");
}

#[tokio::test]
async fn a_renewal_through_another_proxy_defeats_only_the_shortcut() {
    let (fleet, upstream) = (Fleet::start(Kind::any(), 3).await, Fleet::start(Kind::any(), 1).await);
    let options = adopting(fleet.addresses(), &upstream[0]);
    let (granting, other) = (start(options.clone()).await, start(options).await);

    for (key, later_value, released) in [("lock:renewed", "me", 1), ("lock:passed-on", "you", 0)] {
        assert_eq!(take(&granting, key, "me").await, Value::ok());
        assert_eq!(other.command(&["SET", key, later_value, "XX", "PX", "50000"]).await, Value::ok());
        assert_eq!(release(&granting, key, "me").await, Value::Integer(released));
        assert_eq!(other.command(&["EXISTS", key]).await, Value::Integer(1 - released));
    }
}
