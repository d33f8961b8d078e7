//! A load balancer between client and proxy. It may close connections cleanly while their clients keep working, and it
//! may deliver a delayed request after the client has retried elsewhere.

use support::{ByteClient, Direction, Fault, Kind, Proxy, Relay, eventually, unique_key};

use crate::common::{
    LONGEST_TTL, Rig, SESSION_TTL, bind, every_primary_holds, no_primary_holds, none_bound, outlive, patient,
    releasing_on_close, start,
};

/// A load balancer closes the idle connection of a client that holds a session lock. No other client may get the lock
/// while its holder still relies on it.
#[apply(simulated)]
async fn holder_cut_off_by_a_balancer_keeps_its_lock() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        let balancer = Relay::start(rig.proxy.address());
        let key = unique_key("cut off");
        let mut holder = ByteClient::connect(balancer.address()).await;
        let lock = bind(&mut holder, &rig.fleet, &key, SESSION_TTL, &[]).await;
        outlive(&rig.fleet[0], SESSION_TTL).await;
        balancer.cut();
        none_bound(&rig.proxy).await;
        every_primary_holds(&rig.fleet, &key, &lock.token).await;
        assert!(rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await.is_null());
        // The holder reconnects and uses its token.
        assert!(rig.proxy.command(&["REXTEND", &key, &lock.token, SESSION_TTL]).await.integer() > 0);
        outlive(&rig.fleet[0], SESSION_TTL).await;
        no_primary_holds(&rig.fleet, &key).await;
    }
}

/// Holds back an RLOCK, and the commands in `last` that follow it, until the client has retried and got the lock
/// through the proxy `other`. Asserts that delivering the delayed commands then does not free the lock.
async fn retried(rig: &Rig, other: &Proxy, last: &[&[&str]]) {
    let balancer = Relay::start(rig.proxy.address());
    for round in 0..10 {
        let key = unique_key("late");
        let mut client = ByteClient::connect(balancer.address()).await;
        assert!(!client.call(&["PING"]).await.is_error());
        balancer.set(Direction::ToServer, Fault::Hold);
        let read = balancer.bytes_read(Direction::ToServer);
        client.send(&["RLOCK", &key, LONGEST_TTL, "OWNER", "me", "TAKEOVER", "SESSION"]).await;
        for command in last {
            client.send(command).await;
        }
        eventually(async || balancer.bytes_read(Direction::ToServer) > read, "the balancer to have it").await;
        drop(client);
        let mut holder = other.connect().await;
        bind(&mut holder, &rig.fleet, &key, LONGEST_TTL, &["OWNER", "me", "TAKEOVER"]).await;
        balancer.set(Direction::ToServer, Fault::Forward);
        eventually(async || balancer.open() == 0, "all of it to be run").await;
        none_bound(&rig.proxy).await;
        // Whichever grant the records now carry, the owner relies on the lock.
        for proxy in [&rig.proxy, other] {
            let asked = proxy.command(&["RLOCK", &key, LONGEST_TTL]).await;
            assert!(asked.is_null(), "{asked:?} behind {last:?}, round {round}");
        }
    }
}

#[apply(simulated)]
async fn a_request_that_arrives_late_frees_nothing_of_its_retry() {
    for &kind in Kind::all() {
        let rig = releasing_on_close(kind).await;
        let other = start(patient(rig.fleet.addresses())).await;
        retried(&rig, &other, &[]).await;
        retried(&rig, &other, &[&["QUIT"]]).await;
    }
}
