//! A failed acquisition is withdrawn from every primary that may hold its record, whichever messages were lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use support::{Action, ByteClient, Direction, Fault, Kind, Relay, ScriptedNode, Server, eventually, unique_key};

use crate::common::texts::reason;
use crate::common::{
    LONGEST_TTL, Rig, no_primary_holds, on_acquire, patient, primary_field, reasons, scripted, start, take_with_retries,
};

/// Proxy settings with short timeouts, so that a failing connection to a primary is replaced quickly.
const SHORT_TIMEOUTS: [(&str, u64); 3] =
    [("node_timeout_ms", 300), ("silence_timeout_ms", 1_000), ("connect_timeout_ms", 1_000)];

/// Regression test for a bug in another lock library: a failed attempt was cleaned up only on the primaries that had
/// replied.
#[apply(simulated)]
async fn a_record_whose_reply_was_lost_is_deleted_too() {
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 3, &SHORT_TIMEOUTS).await;
        let key = unique_key("trap26");
        let mut client = set_without_an_answer(&rig, &key).await;
        let (_, reasons) = reasons(&client.read_reply().await);
        assert!(reasons.iter().all(|(_, reason)| *reason == reason::timed_out(300)), "{reasons:?}");
        // Only the replies are dropped, so the withdrawals arrive.
        no_primary_holds(&rig.fleet, &key).await;
        heal(&rig).await;
        assert_eq!(rig.fleet.holding(&key).await, 0, "there is no reply");
    }
}

/// Regression test for a bug in another lock library: a primary that did not reply kept the key of a failed attempt. In
/// this test, the proxy's first request to delete the key is lost too.
#[apply(simulated)]
async fn lost_withdrawal_is_repeated_after_the_network_heals() {
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 3, &SHORT_TIMEOUTS).await;
        let key = unique_key("trap26");
        let mut client = set_without_an_answer(&rig, &key).await;
        rig.relays[..2].iter().for_each(|relay| relay.set(Direction::ToServer, Fault::BlackHole));
        reasons(&client.read_reply().await);
        for server in &rig.fleet[..2] {
            assert!(server.exists(&key).await, "the record cannot have been deleted yet");
        }
        heal(&rig).await;
        assert_eq!(rig.fleet.holding(&key).await, 0);
    }
}

/// Sends RLOCK while the replies of two of the three primaries are dropped, and waits until all three store the lock's
/// key. Returns the client with its reply unread.
async fn set_without_an_answer(rig: &Rig, key: &str) -> ByteClient {
    rig.relays[..2].iter().for_each(|relay| relay.set(Direction::ToClient, Fault::BlackHole));
    let mut client = rig.proxy.connect().await;
    client.send(&["RLOCK", key, LONGEST_TTL]).await;
    eventually(async || rig.fleet.holding(key).await == 3, "the lock to be set on the silent primary").await;
    client
}

/// Regression test for a bug in another lock library: a delayed SET arrived after its release and left a key behind. In
/// this test, the SET and the release use the same connection.
#[apply(simulated)]
async fn late_set_is_undone_by_the_withdrawal_after_it() {
    for &kind in Kind::all() {
        let settings = [("node_timeout_ms", 300), ("silence_timeout_ms", 30_000)];
        let rig = Rig::relayed(kind, 3, &settings).await;
        let key = unique_key("trap27");
        rig.relays[..2].iter().for_each(|relay| relay.set(Direction::ToServer, Fault::Hold));
        let (_, reasons) = reasons(&rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await);
        assert!(reasons.iter().all(|(_, reason)| *reason == reason::timed_out(300)), "{reasons:?}");
        rig.relays[..2].iter().for_each(|relay| relay.set(Direction::ToServer, Fault::Forward));
        rig.settled().await;
        assert_eq!(rig.fleet.holding(&key).await, 0);
        assert_eq!(rig.proxy.counter("late_grants_undone").await, 2, "both were set, and deleted again");
        for index in 0..3 {
            assert_eq!(primary_field(&rig.proxy, index, "reconnects").await, "0", "the links are the same");
        }
    }
}

/// Returns the id of the connection that carries lock operations: the open one that has sent the most bytes. The
/// proxy's other connection only receives pub/sub notifications.
fn link(relay: &Relay) -> u64 {
    let open = relay.connections().into_iter().filter(|connection| connection.is_open);
    open.max_by_key(|connection| connection.bytes_to_server).expect("the primary votes").id
}

/// Regression test for a bug in another lock library: a delayed SET arrived after its release and left a key behind. In
/// this test, the SET is still in flight on a connection that the proxy has replaced.
#[apply(simulated)]
async fn set_in_flight_on_a_replaced_link_never_lands() {
    // Much longer than it takes to abandon the link, open another, and withdraw over it.
    const LATE: Duration = Duration::from_secs(4);
    for &kind in Kind::all() {
        // With several links, `link` could not tell which of them carries the key.
        let settings = [&SHORT_TIMEOUTS[..], &[("links_per_primary", 1)]].concat();
        let rig = Rig::relayed(kind, 3, &settings).await;
        let key = unique_key("trap27");
        let kills = kills(&rig.fleet[0]).await;
        let previous: Vec<u64> = rig.relays[..2].iter().map(link).collect();
        for relay in &rig.relays[..2] {
            relay.set(Direction::ToServer, Fault::latency(LATE));
        }
        let read = || rig.relays[..2].iter().map(|relay| relay.bytes_read(Direction::ToServer)).collect::<Vec<_>>();
        let before = read();
        let mut client = rig.proxy.connect().await;
        client.send(&["RLOCK", &key, LONGEST_TTL]).await;
        // More bytes than two probes have, so this includes the SET.
        let is_sent = async || read().iter().zip(&before).all(|(read, before)| *read >= before + 150);
        eventually(is_sent, "the lock request to be sent").await;
        // Bytes in flight stay delayed; new bytes pass immediately.
        rig.relays[..2].iter().for_each(|relay| relay.set(Direction::ToServer, Fault::Forward));
        reasons(&client.read_reply().await);
        rig.settled().await;
        for (relay, previous) in rig.relays.iter().zip(previous) {
            eventually(
                async || relay.connections().iter().all(|connection| connection.id != previous || !connection.is_open),
                "the previous connection to close",
            )
            .await;
        }
        assert_eq!(rig.fleet.holding(&key).await, 0);
        assert!(self::kills(&rig.fleet[0]).await >= kills + 2, "one that ended it, one to be sure");
    }
}

/// Regression test for a bug in another lock library: a delayed SET arrived after its release. To prevent that, the
/// proxy must kill its old connection to the primary before it releases over a new one, even if its first CLIENT KILL
/// commands are lost.
#[apply(simulated)]
async fn stale_connection_is_killed_after_any_reconnects() {
    const LOST: usize = 3;
    let nodes = [scripted(), scripted(), scripted()];
    let proxy = start(patient(nodes.iter().map(ScriptedNode::address)).set_all(&SHORT_TIMEOUTS)).await;
    let key = unique_key("trap27");
    let node = &nodes[0];
    // The first CLIENT KILL commands get a connection reset instead of a reply.
    let killed = Arc::new(AtomicUsize::new(0));
    let lose = Arc::clone(&killed);
    node.on_call("CLIENT", move |command| {
        let kill = command.argument(1).eq_ignore_ascii_case("KILL");
        if kill && lose.fetch_add(1, Ordering::Relaxed) < LOST { Action::Reset } else { Action::Execute }
    });
    // Neither the SET nor any later command on its connection is answered.
    on_acquire(node, Action::Silence);
    let token = take_with_retries(&proxy, &key, LONGEST_TTL).await.token;
    let previous = node.wait_for("SET", 2).await.last().map(|set| set.connection).expect("the trial and the lock");
    proxy.command(&["RUNLOCK", &key, &token]).await;
    eventually(async || proxy.counter("withdrawals_pending").await == 0, "the withdrawal to be answered").await;

    let commands = node.commands();
    let kills: Vec<_> = commands.iter().filter(|command| command.argument(1) == "KILL").collect();
    assert!(kills.len() > LOST, "{LOST} kills were lost: {kills:?}");
    assert!(kills.iter().all(|kill| kill.argument(3) == previous.to_string()), "{previous} only: {kills:?}");
    let last = kills.last().expect("there are some").at;
    // A link's handshake also tests EVALSHA, on a key of its own.
    let scripts = commands.iter().filter(|command| command.name() == "EVALSHA" && command.argument(3) == key);
    let releases = scripts.filter(|command| command.connection != previous);
    let releases: Vec<_> = releases.collect();
    assert!(!releases.is_empty(), "the lock was released over another link");
    assert!(releases.iter().all(|release| release.at >= last), "nothing goes before the last kill was answered");
}

/// Regression test for a bug in another lock library: cancelling a request also cancelled its cleanup. In this test,
/// the client resets its connection.
#[apply(simulated)]
async fn client_reset_during_an_acquire_leaves_no_record() {
    a_client_leaves(ByteClient::reset).await;
}

/// Regression test for a bug in another lock library: cancelling a request also cancelled its cleanup. In this test,
/// the client closes its connection.
#[apply(simulated)]
async fn client_close_during_an_acquire_leaves_no_record() {
    a_client_leaves(drop).await;
}

async fn a_client_leaves(leave: fn(ByteClient)) {
    const PIPELINED: usize = 20;
    for &kind in Kind::all() {
        let settings = [("node_timeout_ms", 5_000), ("silence_timeout_ms", 10_000)];
        let rig = Rig::relayed(kind, 3, &settings).await;
        let keys: Vec<String> = (0..PIPELINED).map(|_| unique_key("trap28")).collect();
        // A link sends little until it has had a reply, and a server with threads has several.
        for key in &keys {
            rig.proxy.command(&["RINSPECT", key]).await;
        }
        rig.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Hold));
        let mut client = rig.proxy.connect().await;
        for key in &keys {
            client.send(&["RLOCK", key, LONGEST_TTL]).await;
        }
        for key in &keys {
            eventually(async || rig.fleet.holding(key).await == 3, "the lock to be set everywhere").await;
        }
        leave(client);
        eventually(async || rig.proxy.counter("connected_clients").await <= 2, "the proxy to go on").await;
        rig.relays.iter().for_each(|relay| relay.set(Direction::ToClient, Fault::Forward));
        for key in &keys {
            no_primary_holds(&rig.fleet, key).await;
        }
        rig.settled().await;
        assert_eq!(rig.proxy.counter("rlock_abandoned").await, PIPELINED as u64);
    }
}

/// Restores the network. The connections are reset first, because a stream that has lost bytes cannot continue.
async fn heal(rig: &Rig) {
    rig.relays[..2].iter().for_each(Relay::reset);
    rig.relays[..2].iter().for_each(Relay::heal);
    rig.settled().await;
}

/// Returns the number of CLIENT KILL calls that the server has received.
async fn kills(server: &Server) -> u64 {
    server.calls("client|kill").await
}
