//! What an adopted lock asks of the primaries.

use support::{Fleet, Kind, Value};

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
