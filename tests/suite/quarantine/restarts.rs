//! Rolling restart in which every primary comes back empty. `redlock-proxy primaries --wait` reports when the next one
//! may be restarted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use support::{ByteClient, Fleet, Kind, Proxy, Value, eventually, unique_key};
use tokio::process::Command;

use super::Quarantine;
use crate::common::{LONGEST_TTL, Lock, PROXY, granted, start};

/// The maximum TTL in milliseconds, which is also the length of a quarantine: short enough for many restarts, long
/// enough for a busy machine.
const TTL: &str = "4000";

/// Runs `redlock-proxy primaries` and returns its exit code and its combined output.
async fn primaries(proxy: &Proxy, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(PROXY);
    command.arg("primaries").arg(proxy.address()).args(arguments);
    let output = command.output().await.expect("the program starts");
    support::assert_no_panic(&output.stderr);
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).expect("UTF-8"))
}

/// Extends the lock periodically, as a client would, until `stop` is set.
async fn extend(mut client: ByteClient, key: String, lock: Lock, stop: Arc<AtomicBool>) -> (ByteClient, Lock) {
    while !stop.load(Ordering::Relaxed) {
        let reply = client.call(&["REXTEND", &key, &lock.token, TTL]).await;
        assert!(matches!(reply, Value::Integer(1..)), "the lock is lost: {reply:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    (client, lock)
}

/// A held lock survives while each of three primaries is restarted without its data, three times over. The test waits
/// for each to vote again before the next restart. After the first pass, none of the original lock records remains.
#[tokio::test]
async fn locks_outlive_an_empty_restart_of_every_primary() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let options = Quarantine::Auto.options(fleet.addresses()).set("max_ttl_ms", TTL).set("node_timeout_ms", 1_500);
    let proxy = start(options).await;
    let (bound_key, extended_key) = (unique_key("bound"), unique_key("extended"));
    let (mut session, mut client) = (proxy.connect().await, proxy.connect().await);
    let bound = granted(&session.call(&["RLOCK", &bound_key, TTL, "SESSION"]).await);
    let extended = granted(&client.call(&["RLOCK", &extended_key, TTL]).await);
    let stop = Arc::new(AtomicBool::new(false));
    let extending = tokio::spawn(extend(client, extended_key.clone(), extended, Arc::clone(&stop)));
    for restart in 0..9 {
        fleet[restart % 3].restart().await;
        let (code, table) = primaries(&proxy, &["--wait", "5m"]).await;
        assert_eq!(code, Some(0), "{table}");
        assert!(table.contains("The next one may be restarted."), "{table}");
        assert_eq!(proxy.counter("quarantines").await, restart as u64 + 1, "it has waited for the loss to be seen");
    }
    stop.store(true, Ordering::Relaxed);
    let (mut client, extended) = extending.await.expect("the lock was held all the time");
    assert_eq!(session.call(&["RUNLOCK", &bound_key, &bound.token]).await, Value::Integer(1));
    assert_eq!(client.call(&["RUNLOCK", &extended_key, &extended.token]).await, Value::Integer(1));
    assert_eq!(proxy.counter("session_lost").await, 0);
}

#[tokio::test]
async fn primary_without_a_vote_is_named_with_the_reason() {
    let mut fleet = Fleet::start(Kind::any(), 3).await;
    let proxy = start(Quarantine::Auto.options(fleet.addresses())).await;
    fleet[1].flushall().await;
    eventually(async || proxy.counter("primaries_voting").await == 2, "the loss to be seen").await;
    let (code, table) = primaries(&proxy, &["--wait", "1ms"]).await;
    let line = table.lines().find(|line| line.starts_with(&fleet[1].address())).expect("a line for each");
    assert!(code == Some(1) && line.contains("quarantined") && line.contains("flushed"), "{table}");
    granted(&proxy.command(&["RLOCK", &unique_key("job"), LONGEST_TTL]).await);
}
