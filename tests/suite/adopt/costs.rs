//! What an adopted lock asks of the primaries and of the upstream.

use support::{Fleet, Kind, Value};

use super::hashes::ENTER;
use super::{adopting, release, take};
use crate::common::start;

#[tokio::test]
async fn a_release_writes_its_tombstone_once() {
    // Only Redis shows the commands inside a script.
    let fleet = Fleet::start(Kind::Redis, 2).await;
    let proxy = start(adopting([fleet[0].address()], &fleet[1])).await;
    let mut monitor = fleet[0].connect().await;
    assert_eq!(monitor.call(&["MONITOR"]).await, Value::ok());

    assert_eq!(take(&proxy, "lock:job", "me").await, Value::ok());
    assert_eq!(release(&proxy, "lock:job", "me").await, Value::Integer(1));

    let mut writes = 0;
    loop {
        let line = monitor.read_reply().await.text();
        if line.contains(r#""del" "lock:job""#) {
            break;
        }
        writes += usize::from(line.contains(r#""set" "redlock-proxy:repair:"#));
    }
    assert_eq!(writes, 1);
}

#[apply(simulated)]
async fn a_try_for_a_held_lock_writes_nothing_to_the_upstream() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet.addresses()[..3], &fleet[3])).await;
    let (mut client, mut watcher) = (proxy.connect().await, fleet[3].connect().await);
    let mut try_as = async |holder| {
        let string = client.call(&["SET", "lock:a", holder, "NX", "EX", "50"]).await;
        let hash = client.call(&["EVAL", ENTER, "1", "lock:h", holder, "50000"]).await;
        // This follows the updates of the shadows.
        client.call(&["GET", "data"]).await;
        [string == Value::ok(), hash.is_null()]
    };
    assert_eq!(try_as("me").await, [true; 2]);

    assert_eq!(watcher.call(&["WATCH", "lock:a", "lock:h"]).await, Value::ok());
    let before = fleet[3].calls("evalsha").await;
    assert_eq!(try_as("you").await, [false; 2]);
    assert_eq!(fleet[3].calls("evalsha").await, before + 2);
    watcher.call(&["MULTI"]).await;
    watcher.call(&["PING"]).await;
    assert!(!watcher.call(&["EXEC"]).await.is_null());
}
