//! What an adopted lock asks of the primaries and of the upstream.

use support::resp::encode_command;
use support::{Fleet, Kind, Value};

use super::hashes::ENTER;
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
async fn concurrent_pairs_share_their_scripts_and_the_deletes_of_their_tombstones() {
    const LOCKS: usize = 100;
    const TOMBSTONE: &str = r#" "redlock-proxy:repair:"#;

    let fleet = Fleet::start(Kind::Redis, 2).await;
    let proxy = start(adopting([fleet[0].address()], &fleet[1]).set("adopt_shadows", false)).await;
    let (mut client, mut monitor) = (proxy.connect().await, fleet[0].connect().await);
    assert_eq!(monitor.call(&["MONITOR"]).await, Value::ok());

    let keys = || (0..LOCKS).map(|number| format!("lock:{number}"));
    let takes = keys().flat_map(|key| encode_command(&["SET", &key, "me", "NX", "PX", "30000"]));
    client.send_raw(takes.collect::<Vec<_>>()).await;
    assert_eq!(client.read_replies(LOCKS).await, vec![Value::ok(); LOCKS]);
    let releases = keys().flat_map(|key| encode_command(&["EVAL", RELEASE, "1", &key, "me"]));
    client.send_raw(releases.collect::<Vec<_>>()).await;
    assert_eq!(client.read_replies(LOCKS).await, vec![Value::Integer(1); LOCKS]);

    let (mut lines, mut collected) = (Vec::new(), 0);
    while collected < LOCKS {
        let line = monitor.read_reply().await.text();
        collected += if line.contains(r#""DEL""#) { line.matches(TOMBSTONE).count() } else { 0 };
        lines.push(line);
    }
    let count = |parts: &[&str]| lines.iter().filter(|line| parts.iter().all(|part| line.contains(part))).count();

    assert_eq!(count(&[r#""GET""#, ":watched:lock:"]), LOCKS);
    // Without this read, a watcher that was notified long ago would cost every take two more round trips.
    assert_eq!(count(&[r#""GET""#, ":changed:lock:"]), LOCKS);
    assert_eq!(count(&[r#""pexpire" "lock:"#]), 0);
    // Only the scripts of a release carry a record that has promised the first ballot.
    assert!(count(&[r#""EVAL"#, "BA110000000000000000000001"]) < LOCKS);
    assert!(count(&[r#""DEL""#, TOMBSTONE]) < LOCKS / 2);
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
