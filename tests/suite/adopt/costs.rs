//! What an adopted lock asks of the primaries.

use support::resp::encode_command;
use support::{Fleet, Kind, Value};

use super::{RELEASE, adopting, release, take};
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

#[tokio::test]
async fn the_promises_of_concurrent_releases_share_a_script_call() {
    const LOCKS: u64 = 200;
    let fleet = Fleet::start(Kind::Redis, 2).await;
    let proxy = start(adopting([fleet[0].address()], &fleet[1])).await;
    let keys: Vec<_> = (0..LOCKS).map(|number| format!("lock:{number}")).collect();
    for key in &keys {
        assert_eq!(take(&proxy, key, "me").await, Value::ok());
    }

    let script_calls = async || fleet[0].calls("evalsha").await + fleet[0].calls("eval").await;
    let (mut client, before) = (proxy.connect().await, script_calls().await);
    let releases = keys.iter().flat_map(|key| encode_command(&["EVAL", RELEASE, "1", key, "me"]));
    client.send_raw(releases.collect::<Vec<u8>>()).await;
    for _ in &keys {
        assert_eq!(client.read_reply().await, Value::Integer(1));
    }

    let calls = script_calls().await - before;
    assert!(calls < LOCKS, "{calls} calls");
}
