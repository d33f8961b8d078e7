//! Repairs that race with another proxy's releases, take-overs and repairs.

use std::path::Path;

use futures_util::future::join_all;
use redlock_locks::primary::scripts::REPAIR_MANY;
use support::{Direction, Fault, Fleet, Kind, Proxy, Relay, Server, ServerOptions, Value, eventually};

use super::{TTL, key_of};
use crate::common::{PATIENT_MS, PROXY, former, granted, patient, relays, settled, voters};

/// A proxy with a relay to each primary.
struct Relayed {
    proxy: Proxy,
    relays: Vec<Relay>,
}

impl Relayed {
    async fn start(program: impl AsRef<Path>, fleet: &Fleet, node_timeout_ms: u64) -> Self {
        let relays = relays(fleet);
        let options = patient(relays.iter().map(Relay::address)).set("node_timeout_ms", node_timeout_ms);
        let proxy = Proxy::start(program.as_ref(), options).await;
        voters(&proxy, 3).await;
        Self { proxy, relays }
    }

    async fn take(&self, name: &str, ttl: &str, options: &[&str]) -> String {
        let token = self.proxy.command(&[&["RLOCK", name, ttl], options].concat()).await.items()[0].text();
        settled(&self.proxy).await;
        token
    }

    /// Renews a lock until the primary `node` has a record again.
    async fn repair(&self, fleet: &Fleet, node: usize, (name, token): (&str, &str), ttl: &str) {
        let renew = async || matches!(self.proxy.command(&["REXTEND", name, token, ttl]).await, Value::Integer(1..));
        eventually(renew, "a renewal").await;
        eventually(async || fleet[node].exists(key_of(name)).await, "the repair").await;
    }
}

#[tokio::test]
async fn absences_at_different_moments_delete_no_copy() {
    let locks: [(&str, &[&str], &[&str]); 3] =
        [("plain", &[], &[]), ("read", &["SHARED"], &[]), ("pool", &["PERMITS", "1"], &["PERMITS", "1"])];
    let keeps_its_copy = async |(name, options, rivals): (&str, &[&str], &[&str])| {
        let (fleet, key) = (Fleet::start(Kind::any(), 3).await, key_of(name));
        let (first, second) =
            tokio::join!(Relayed::start(PROXY, &fleet, 2_500), Relayed::start(PROXY, &fleet, PATIENT_MS));
        // The repair waits 5 s before its write, and again before its last read. So this ttl may end in between.
        let token = second.take(name, "9000", options).await;
        fleet[0].del(key).await;
        first.repair(&fleet, 0, (name, &token), "9000").await;
        first.relays[1..].iter().for_each(|relay| relay.hold_from(key));
        second.repair(&fleet, 0, (name, &token), TTL).await;

        // Each record in turn lapses and is repaired, so a quorum has the lock at every moment.
        for (server, relay) in fleet.iter().zip(&first.relays).skip(1) {
            relay.holding().await;
            server.command(&["RENAME", key, "lapsed"]).await;
            let replies = relay.bytes(Direction::ToClient);
            relay.heal();
            eventually(async || relay.bytes(Direction::ToClient) > replies, "the reply to the last read").await;
            server.command(&["RENAME", "lapsed", key]).await;
        }
        settled(&first.proxy).await;
        fleet[2].del(key).await;
        assert!(first.proxy.command(&[&["RLOCK", name, TTL], rivals].concat()).await.is_null(), "{name}");
    };
    join_all(locks.map(keeps_its_copy)).await;
}

/// Ends a lock through a proxy that waits for votes for much longer than the repairs of `repairing` wait for releases.
async fn a_slow_release_is_final(repairing: &Path, command: &str) {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let slow = Relayed::start(PROXY, &fleet, PATIENT_MS).await;
    let quick = Relayed::start(repairing, &fleet, 500).await;
    let token = slow.take("job", TTL, &[]).await;
    let holder = slow.proxy.command(&["RINSPECT", "job"]).await.field("holder").expect("it is held").text();
    slow.relays[1..].iter().for_each(|relay| relay.hold_from(&token));
    let release = ["job", if command == "RBREAK" { &holder } else { &token }];
    let overtake = async {
        eventually(async || !fleet[0].exists("job").await, "the first delete").await;
        quick.repair(&fleet, 0, ("job", &token), TTL).await;
        slow.relays[1].heal();
    };
    let (released, ()) =
        tokio::join!(async { slow.proxy.command(&[&[command][..], &release].concat()).await }, overtake);
    assert_eq!(released, Value::Integer(1), "{command}");
    assert_eq!(fleet.holding("job").await, 1, "{command} has yet to reach only the third primary");
    granted(&slow.proxy.command(&["RLOCK", "job", TTL]).await);
}

#[apply(simulated)]
async fn a_release_is_final_whatever_the_proxies_timeouts() {
    join_all(["RUNLOCK", "RBREAK"].map(|command| a_slow_release_is_final(Path::new(PROXY), command))).await;
}

#[tokio::test]
async fn a_slow_release_is_final_during_an_upgrade() {
    a_slow_release_is_final(&former(), "RUNLOCK").await;
}

#[apply(simulated)]
async fn a_late_repair_does_not_revive_a_token_that_was_taken_over() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (first, second) = tokio::join!(Relayed::start(PROXY, &fleet, 1_000), Relayed::start(PROXY, &fleet, 1_000));
    let previous = second.take("job", TTL, &["OWNER", "me"]).await;
    fleet[0].del("job").await;
    first.relays[0].hold_from("\r\nwrite\r\n");
    assert!(first.proxy.command(&["REXTEND", "job", &previous, TTL]).await.integer() > 0);
    first.relays[0].holding().await;

    second.relays[2].set(Direction::ToServer, Fault::Hold);
    let token = granted(&second.proxy.command(&["RLOCK", "job", TTL, "OWNER", "me", "TAKEOVER"]).await).token;
    assert_eq!(second.proxy.command(&["RUNLOCK", "job", &token]).await, Value::Integer(1));
    first.relays[0].heal();
    assert!(first.proxy.command(&["REXTEND", "job", &previous, TTL]).await.is_null());
    granted(&second.proxy.command(&["RLOCK", "job", TTL]).await);
}

/// Its write could otherwise follow the release of the record that has arrived.
#[apply(simulated)]
async fn a_repair_is_abandoned_when_the_delayed_set_arrives() {
    let fleet = Fleet::start(Kind::any(), 3).await;
    let (granting, repairing) =
        tokio::join!(Relayed::start(PROXY, &fleet, PATIENT_MS), Relayed::start(PROXY, &fleet, 2_000));
    granting.relays[0].hold_from("job");
    let token = granted(&granting.proxy.command(&["RLOCK", "job", TTL]).await).token;
    repairing.relays[0].hold_from("\r\nabandon\r\n");
    assert!(repairing.proxy.command(&["REXTEND", "job", &token, TTL]).await.integer() > 0);
    let is_claimed = async || !fleet[0].command(&["KEYS", "redlock-proxy:repair:*"]).await.items().is_empty();
    eventually(is_claimed, "the claim").await;
    granting.relays[0].heal();
    repairing.relays[0].holding().await;
}

/// Makes a script so slow that every expiry which it computes has passed. Such a `SET … NX PXAT` then deletes an
/// existing key, as on Dragonfly 1.40.1. A real Dragonfly gets the command itself, through `acall`.
const LATE_AS_ON_DRAGONFLY: &str = "
local server = redis
local redis = {pcall = server.pcall, acall = server.acall}
function redis.call(...)
  local words = {...}
  if words[1] == 'time' then return {1, 0} end
  if words[1] == 'set' and words[5] == 'pxat' then return server.call('del', words[2]) end
  return server.call(...)
end
";

#[apply(simulated)]
async fn a_grouped_repair_that_is_late_deletes_no_shared_lock() {
    const HOUR: &str = "3600000";
    let script = REPAIR_MANY.source().replacen('\n', LATE_AS_ON_DRAGONFLY, 1);
    for &kind in Kind::all() {
        let server = Server::start(kind, ServerOptions::default()).await;
        let run = async |step| {
            let keys = ["read", "guard", "guard", "marker", "free", "guard2", "guard2", "marker"];
            let arguments = [step, "token", "exclusive", "7", HOUR];
            server.command(&[&["EVAL", &script, "8"][..], &keys, &arguments, &arguments].concat()).await
        };
        let [vacant, refused] = [-1, -4].map(Value::Integer);
        assert_eq!(run("claim").await.items(), [vacant.clone(), vacant.clone()], "{kind}");
        server.command(&["ZADD", "read", "99999999999999", "reader.shared"]).await;
        server.command(&["PEXPIRE", "read", HOUR]).await;
        let votes = run("write").await;
        assert!(server.exists("read").await, "{kind}");
        assert_eq!(votes.items(), [refused, vacant], "{kind}");
        assert!(!server.exists("free").await, "{kind}: the write was not late");
    }
}
