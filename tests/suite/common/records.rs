//! Helpers that read and write lock records directly on the primaries, bypassing the proxy.

use support::{Fleet, Server, Value, eventually, unique_key};

/// Waits until every primary stores `token` under `key`. The proxy replies without waiting for the slowest primary.
pub(crate) async fn every_primary_holds(fleet: &Fleet, key: &str, token: &str) {
    let holds = async || fleet.get(key).await.iter().all(|value| value.as_deref() == Some(token));
    eventually(holds, format_args!("every primary to hold {key} for {token}")).await;
}

/// Waits until a quorum of the primaries stores `token` under `key`, and returns those primaries. A take-over may never
/// reach the remaining primaries, because the proxy stops sending it once a quorum has decided.
pub(crate) async fn a_quorum_holds<'a>(fleet: &'a Fleet, key: &str, token: &str) -> Vec<&'a Server> {
    let mut holders = Vec::new();
    let decided = async || {
        let values = fleet.get(key).await;
        holders = fleet
            .iter()
            .zip(values)
            .filter(|(_, value)| value.as_deref() == Some(token))
            .map(|(server, _)| server)
            .collect();
        holders.len() > fleet.len() / 2
    };
    eventually(decided, format_args!("a quorum to hold {key} for {token}")).await;
    holders
}

/// Waits until `key` exists on no primary.
pub(crate) async fn no_primary_holds(fleet: &Fleet, key: &str) {
    eventually(async || fleet.holding(key).await == 0, format_args!("no primary to hold {key}")).await;
}

/// Sets `key` to `holder` on one server, without an expiry, to imitate a holder that does not use this proxy.
pub(crate) async fn occupy(server: &Server, key: &str, holder: &str) {
    assert_eq!(server.command(&["SET", key, holder]).await, Value::ok());
}

/// Waits until `ttl` milliseconds have passed on the server's clock, by watching a key expire.
pub(crate) async fn outlive(server: &Server, ttl: &str) {
    let witness = unique_key("witness");
    assert_eq!(server.command(&["SET", &witness, "", "PX", ttl]).await, Value::ok());
    eventually(async || !server.exists(&witness).await, format_args!("{ttl} ms")).await;
}

/// Waits until so many new proxies have searched the empty fleet for long locks, so that a test can count commands.
pub(crate) async fn searched(fleet: &Fleet, proxies: u64) {
    for server in fleet.iter() {
        eventually(async || server.calls("scan").await >= proxies, "the search for long locks").await;
    }
}
