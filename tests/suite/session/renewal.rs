//! Renewal: a session lock lives as long as its connection, despite any failure of a minority of the primaries.

use std::time::Duration;

use support::{ByteClient, Direction, Fault, Kind, Relay, Value, eventually, unique_key};

use crate::common::{
    LONGEST_TTL, Rig, SESSION_TTL, bind, bound, counted, every_primary_holds, granted, no_primary_holds, outlive, quit,
    voters,
};

#[apply(simulated)]
async fn a_lock_lives_beyond_its_ttl_until_it_is_released() {
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        let (bound, unbound) = (unique_key("bound"), unique_key("unbound"));
        let mut client = rig.proxy.connect().await;
        let lock = bind(&mut client, &rig.fleet, &bound, SESSION_TTL, &[]).await;
        granted(&client.call(&["RLOCK", &unbound, SESSION_TTL]).await);
        for _ in 0..2 {
            outlive(&rig.fleet[0], SESSION_TTL).await;
            every_primary_holds(&rig.fleet, &bound, &lock.token).await;
        }
        no_primary_holds(&rig.fleet, &unbound).await;
        assert!(rig.proxy.counter("session_renewals").await >= 4);
        assert!(rig.proxy.command(&["RLOCK", &bound, SESSION_TTL]).await.is_null());
        assert_eq!(client.call(&["RUNLOCK", &bound, &lock.token]).await, Value::Integer(1));
        assert_eq!(rig.proxy.counter("session_locks").await, 0);
        no_primary_holds(&rig.fleet, &bound).await;
        assert_eq!(client.call(&["RUNLOCK", &bound, &lock.token]).await, Value::Integer(0));
    }
}

/// Renewals use the TTL that the holder requested most recently.
#[apply(simulated)]
async fn an_extension_changes_the_ttl_of_the_session() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let key = unique_key("ttl");
    let mut client = rig.proxy.connect().await;
    let lock = bind(&mut client, &rig.fleet, &key, LONGEST_TTL, &[]).await;
    // Extend from another connection with a much shorter TTL. Renewals become far more frequent, but never shorten the
    // records.
    let validity = rig.proxy.command(&["REXTEND", &key, &lock.token, "3000"]).await.integer();
    assert!(validity < 3_000, "{validity}");
    counted(&rig.proxy, "session_renewals", 3).await;
    for server in rig.fleet.iter() {
        assert!(server.pttl(&key).await > 20_000);
    }
    assert!(client.call(&["REXTEND", &key, &lock.token, LONGEST_TTL]).await.integer() > 50_000);
    let renewals = rig.proxy.counter("session_renewals").await;
    outlive(&rig.fleet[0], "1000").await;
    assert!(rig.proxy.counter("session_renewals").await <= renewals + 1, "one may have been in flight");
}

#[apply(simulated)]
async fn session_lock_survives_one_primary_being_down() {
    for &kind in Kind::all() {
        let mut rig = Rig::direct(kind, 3, &[]).await;
        let key = unique_key("down");
        let mut client = rig.proxy.connect().await;
        let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &[]).await;
        rig.fleet[1].kill();
        for _ in 0..2 {
            outlive(&rig.fleet[0], SESSION_TTL).await;
        }
        for server in [&rig.fleet[0], &rig.fleet[2]] {
            assert_eq!(server.get(&key).await.as_ref(), Some(&lock.token));
        }
        assert_eq!(rig.proxy.counter("session_lost").await, 0);
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn session_lock_survives_an_outage_within_its_validity() {
    let settings = [("connect_timeout_ms", 1_000)];
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 3, &settings).await;
        let key = unique_key("back");
        let mut client = rig.proxy.connect().await;
        let lock = bind(&mut client, &rig.fleet, &key, "12000", &[]).await;
        rig.relays[..2].iter().for_each(Relay::refuse);
        rig.relays[..2].iter().for_each(Relay::cut);
        counted(&rig.proxy, "session_renewal_failures", 2).await;
        rig.relays[..2].iter().for_each(Relay::heal);
        rig.settled().await;
        let renewals = rig.proxy.counter("session_renewals").await;
        counted(&rig.proxy, "session_renewals", renewals + 1).await;
        assert_eq!(rig.proxy.counter("session_lost").await, 0);
        every_primary_holds(&rig.fleet, &key, &lock.token).await;
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
    }
}

#[apply(simulated)]
async fn renewal_puts_the_record_on_a_primary_that_never_had_it() {
    for &kind in Kind::all() {
        let rig = Rig::relayed(kind, 3, &[("connect_timeout_ms", 1_000)]).await;
        let key = unique_key("anew");
        rig.relays[2].refuse();
        rig.relays[2].cut();
        voters(&rig.proxy, 2).await;
        let mut client = rig.proxy.connect().await;
        let lock = granted(&client.call(&["RLOCK", &key, SESSION_TTL, "SESSION"]).await);
        assert_eq!(rig.fleet.holding(&key).await, 2);
        rig.relays[2].heal();
        every_primary_holds(&rig.fleet, &key, &lock.token).await;
        assert!(rig.fleet[2].pttl(&key).await <= SESSION_TTL.parse().expect("a number"), "for what remains");
        // The record is visible on the primary before the proxy has read the reply.
        eventually(async || rig.proxy.counter("rextend_records_restored").await == 1, "it to be counted").await;
        // The restored record now counts toward the quorum, so another primary can fail.
        rig.relays[0].refuse();
        rig.relays[0].cut();
        outlive(&rig.fleet[1], SESSION_TTL).await;
        assert_eq!(rig.proxy.counter("session_lost").await, 0);
        assert_eq!(rig.fleet[2].get(&key).await.as_ref(), Some(&lock.token));
        rig.relays[0].heal();
        rig.settled().await;
        assert_eq!(client.call(&["RUNLOCK", &key, &lock.token]).await, Value::Integer(1));
        no_primary_holds(&rig.fleet, &key).await;
    }
}

/// A session lock's record expires on a primary that the proxy cannot reach for a whole ttl. A later renewal must
/// restore it there; otherwise the next failure of another primary would lose the lock.
#[apply(simulated)]
async fn a_lock_outlasts_outages_of_one_primary_after_another() {
    let rig = Rig::relayed(Kind::any(), 3, &[("connect_timeout_ms", 1_000)]).await;
    let key = unique_key("had");
    let mut client = rig.proxy.connect().await;
    let lock = bind(&mut client, &rig.fleet, &key, SESSION_TTL, &[]).await;
    for primary in 0..2 {
        rig.relays[primary].refuse();
        rig.relays[primary].cut();
        eventually(async || !rig.fleet[primary].exists(&key).await, "the record to expire").await;
        rig.relays[primary].heal();
        every_primary_holds(&rig.fleet, &key, &lock.token).await;
    }
    assert_eq!(rig.proxy.counter("session_lost").await, 0);
}

/// Acquires 4,000 session locks on 20 clients, with a TTL of six seconds.
async fn hold_many(rig: &Rig) -> Vec<(ByteClient, Vec<String>)> {
    let mut clients = Vec::new();
    for number in 0..20 {
        let mut client = rig.proxy.connect().await;
        let keys: Vec<String> = (0..200).map(|index| format!("many:{number}:{index}")).collect();
        // Admission and the links shed new locks while renewals queue, which a pause of the machine can cause.
        let mut pending: Vec<&String> = keys.iter().collect();
        let all_granted = async || {
            for key in &pending {
                client.send(&["RLOCK", key, "6000", "SESSION"]).await;
            }
            let replies = client.read_replies(pending.len()).await;
            for (key, reply) in std::mem::take(&mut pending).into_iter().zip(replies) {
                if reply.is_error_with("NOQUORUM") {
                    pending.push(key);
                } else {
                    granted(&reply);
                }
            }
            pending.is_empty()
        };
        eventually(all_granted, "the locks to be admitted").await;
        clients.push((client, keys));
    }
    bound(&rig.proxy, 4_000).await;
    clients
}

/// No session lock may be lost when thousands of renewals are due at the same time.
#[apply(simulated)]
async fn many_locks_of_many_clients_are_kept() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let clients = hold_many(&rig).await;
    for _ in 0..2 {
        outlive(&rig.fleet[0], "6000").await;
    }
    assert_eq!(rig.proxy.counter("session_lost").await, 0);
    let keys: Vec<&str> = clients.iter().flat_map(|(_, keys)| keys).map(String::as_str).collect();
    for server in rig.fleet.iter() {
        let held = server.command(&[&["EXISTS"][..], &keys].concat()).await;
        assert_eq!(held, Value::Integer(4_000));
    }
    for (client, _) in clients {
        quit(client).await;
    }
    let gone = async || rig.proxy.counter("session_released_on_close").await == 4_000;
    eventually(gone, "all of them to be released").await;
}

/// One slow primary must not stall the renewal of many session locks. The proxy limits the renewals in flight, but a
/// renewal stops counting towards that limit as soon as a majority confirms it.
#[apply(simulated)]
async fn many_locks_survive_a_slow_primary() {
    let rig = Rig::relayed(Kind::any(), 3, &[]).await;
    let clients = hold_many(&rig).await;
    rig.relays[1].set(Direction::ToClient, Fault::latency(Duration::from_millis(600)));
    for _ in 0..3 {
        outlive(&rig.fleet[0], "6000").await;
    }
    assert_eq!(rig.proxy.counter("session_lost").await, 0);
    bound(&rig.proxy, 4_000).await;
    drop(clients);
}

/// The remaining records of a lost session lock are deleted after a delay, which must not hold up the renewal of other
/// locks.
#[apply(simulated)]
async fn many_lost_locks_do_not_delay_other_renewals() {
    let rig = Rig::direct(Kind::any(), 3, &[]).await;
    let clients = hold_many(&rig).await;
    let doomed: Vec<&str> = clients[..2].iter().flat_map(|(_, keys)| keys).map(String::as_str).collect();
    for server in &rig.fleet[..2] {
        assert_eq!(server.command(&[&["DEL"][..], &doomed].concat()).await, Value::Integer(400));
    }
    for _ in 0..2 {
        outlive(&rig.fleet[0], "6000").await;
    }
    assert_eq!(rig.proxy.counter("session_lost").await, 400);
    bound(&rig.proxy, 3_600).await;
}
