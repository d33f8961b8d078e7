//! Helpers for session locks.

use support::{ByteClient, Fleet, Kind, Proxy, Value, eventually};

use super::{Lock, Rig, every_primary_holds, granted, patient, start};

/// TTL of session locks in milliseconds: long compared with the delays on a busy machine, but short enough for a test
/// to wait for expiry.
pub(crate) const SESSION_TTL: &str = "3000";

/// Takes a session lock with the additional `options`. Waits until every primary has its record.
pub(crate) async fn bind(client: &mut ByteClient, fleet: &Fleet, key: &str, ttl: &str, options: &[&str]) -> Lock {
    let lock = granted(&client.call(&[&["RLOCK", key, ttl, "SESSION"], options].concat()).await);
    every_primary_holds(fleet, key, &lock.token).await;
    lock
}

/// Starts three primaries and a proxy that releases a client's session locks when its connection closes.
pub(crate) async fn releasing_on_close(kind: Kind) -> Rig {
    let fleet = Fleet::start(kind, 3).await;
    let proxy = start(patient(fleet.addresses()).set("session.release_on_close", true)).await;
    Rig { fleet, relays: Vec::new(), proxy }
}

/// Sends QUIT, which releases the client's session locks.
pub(crate) async fn quit(mut client: ByteClient) {
    assert_eq!(client.call(&["QUIT"]).await, Value::ok());
}

/// Waits until the proxy's `counter` is at least `least`.
pub(crate) async fn counted(proxy: &Proxy, counter: &str, least: u64) {
    eventually(async || proxy.counter(counter).await >= least, format_args!("{counter} to be {least}")).await;
}

/// Waits until the proxy reports `count` session locks. A client can receive its grant before the count is updated.
pub(crate) async fn bound(proxy: &Proxy, count: u64) {
    eventually(async || proxy.counter("session_locks").await == count, format_args!("{count} bound locks")).await;
}

/// Waits until the proxy reports no session locks.
pub(crate) async fn none_bound(proxy: &Proxy) {
    bound(proxy, 0).await;
}
