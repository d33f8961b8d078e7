//! Adopted locks while servers fail.

use support::{Feature, Fleet, Kind, Proxy, Server, ServerOptions, Value, eventually, shared};

use super::{Front, RELEASE, adopting, digest, lock, release, take, with_long_locks};
use crate::common::texts::error;
use crate::common::{PROXY, former, no_primary_holds, settled, start, voters};

async fn own(kind: Kind) -> (Fleet, Server, Proxy) {
    let (fleet, upstream) = (Fleet::start(kind, 3).await, Server::start(kind, ServerOptions::default()).await);
    let known = format!("{} release value -> 1 0 0", digest(&upstream, RELEASE).await);
    let proxy = Proxy::start(PROXY, adopting(fleet.addresses(), &upstream).set("adopt_scripts", known)).await;
    voters(&proxy, 3).await;
    (fleet, upstream, proxy)
}

#[apply(simulated)]
async fn adopted_locks_live_through_the_death_of_a_primary() {
    for &kind in Kind::all() {
        for dead in 0..3 {
            let (mut fleet, _upstream, proxy) = own(kind).await;
            let (held, free) = (lock(), lock());
            assert_eq!(take(&proxy, &held, "me").await, Value::ok());
            fleet[dead].kill();
            voters(&proxy, 2).await;
            assert!(take(&proxy, &held, "you").await.is_null());
            assert_eq!(proxy.command(&["GET", &held]).await, Value::bulk("me"));
            assert_eq!(proxy.command(&["EXPIRE", &held, "40"]).await, Value::Integer(1));
            assert_eq!(release(&proxy, &held, "you").await, Value::Integer(0));
            assert_eq!(release(&proxy, &held, "me").await, Value::Integer(1));
            assert_eq!(take(&proxy, &free, "you").await, Value::ok());
            assert_eq!(proxy.command(&["TTL", &lock()]).await, Value::Integer(-2));
        }
    }
}

#[apply(simulated)]
async fn adopted_locks_are_extended_where_memory_is_exhausted() {
    for &kind in Kind::all() {
        let (mut fleet, _upstream, proxy) = own(kind).await;
        let key = lock();
        take(&proxy, &key, "me").await;
        for server in fleet.iter_mut() {
            server.config_set("maxmemory", "1").await;
        }
        if !kind.has(Feature::WritesWhenFull) {
            let is_refused = async || proxy.command(&["EXPIRE", &key, "40"]).await.is_error_with("TRYAGAIN NOQUORUM");
            eventually(is_refused, "the primaries to notice that they are out of memory").await;
            for server in fleet.iter_mut() {
                server.config_set("maxmemory", "1gb").await;
            }
            let is_kept = async || proxy.command(&["GET", &key]).await == Value::bulk("me");
            eventually(is_kept, "the lock to be readable again").await;
        }
        assert_eq!(proxy.command(&["EXPIRE", &key, "40"]).await, Value::Integer(1), "{kind}");
        assert_eq!(release(&proxy, &key, "me").await, Value::Integer(1), "{kind}");
    }
}

#[apply(simulated)]
async fn lock_code_gets_tryagain_without_a_quorum() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    // A renewal or a release fails only once no lock can be alive.
    let proxy = start(adopting(&fleet.addresses()[..3], &fleet[3]).set("max_ttl_ms", 1_000)).await;
    let key = lock();
    for server in [0, 1] {
        fleet[server].kill();
    }
    voters(&proxy, 1).await;
    for command in [
        &["SET", &key, "me", "NX", "PX", "1000"][..],
        &["GET", &key],
        &["PTTL", &key],
        &["DEL", &key],
        &["EXPIRE", &key, "1"],
        &["EVAL", RELEASE, "1", &key, "me"],
    ] {
        let answer = proxy.command(command).await;
        assert!(answer.is_error_with(&format!("TRYAGAIN {}", error::no_quorum(1, 3, 2))), "{command:?}: {answer:?}");
    }
    assert_eq!(proxy.counter("adopted_noquorum").await, 6);
}

/// Returns the string that a primary stores for a lock with the value `1`, given the grant's ID and three Paxos
/// ballots: the record's version, the accepted ballot and the promised one.
fn record(grant: u8, [version, accepted, promised]: [u32; 3]) -> String {
    format!("1:A{grant:013X}BA110{version:07X}{accepted:07X}{promised:07X}")
}

/// Writes `records`, one per primary, under a new lock key, as a crashed proxy might have left them. `None` writes
/// nothing to that primary. Returns the key.
async fn abandoned(fleet: &Fleet, records: [Option<String>; 3]) -> String {
    let key = lock();
    for (server, record) in fleet.iter().zip(records) {
        if let Some(record) = record {
            server.command(&["SET", &key, &record, "PX", "50000"]).await;
        }
    }
    key
}

#[apply(simulated)]
async fn the_proposal_of_a_dead_proxy_is_finished_or_dropped() {
    const RELEASED: u32 = 0xfff_ffff;
    let (promised, renewed, released) = ([0, 1, 2], [2, 2, 2], [RELEASED, 2, 2]);
    for &kind in Kind::all() {
        let (upstream, fleet) = (Server::start(kind, ServerOptions::default()).await, shared(kind, 3).await);
        let proxy = start(adopting(fleet.addresses(), &upstream).set("node_timeout_ms", 500)).await;
        for (ballots, is_held) in [
            ([Some(promised), Some(promised), Some(promised)], true),
            ([Some(renewed), Some(promised), None], true),
            ([Some(released), Some(promised), None], false),
            ([Some(released), Some(released), Some(promised)], false),
        ] {
            let key = abandoned(fleet, ballots.map(|ballots| Some(record(1, ballots?)))).await;
            assert_eq!(proxy.command(&["DEL", &key]).await, Value::Integer(is_held.into()), "{kind}: {ballots:?}");
            no_primary_holds(fleet, &key).await;
        }
        let key = abandoned(fleet, [Some(record(1, released)), Some(record(1, released)), None]).await;
        assert_eq!(take(&proxy, &key, "me").await, Value::ok(), "{kind}: a released grant holds nothing");
    }
}

#[apply(simulated)]
async fn attempts_with_equal_values_do_not_add_up() {
    let Front { primaries, proxy, upstream: _upstream } = Front::start(Kind::any()).await;
    let [first, second] = [1, 2].map(|grant| Some(record(grant, [0; 3])));
    let key = abandoned(primaries, [first.clone(), second.clone(), None]).await;
    assert!(proxy.command(&["GET", &key]).await.is_null());
    for command in [&["EXPIRE", &key, "40"][..], &["DEL", &key]] {
        assert_eq!(proxy.command(command).await, Value::Integer(0), "{command:?}");
    }
    assert_eq!(primaries.holding(&key).await, 2);

    // The holder's release leaves the record of a rival, whose attempt may still win.
    let key = abandoned(primaries, [first.clone(), first, second.clone()]).await;
    assert_eq!(proxy.command(&["DEL", &key]).await, Value::Integer(1));
    settled(&proxy).await;
    assert_eq!(primaries.get(&key).await, [None, None, second]);
}

#[apply(simulated)]
async fn a_refill_does_not_bring_a_released_lock_back() {
    let ((fleet, _upstream, proxy), key) = (with_long_locks(Kind::any()).await, lock());
    // The release has missed the last primary, and its proxy has died.
    fleet[2].command(&["SET", &key, &record(1, [0; 3]), "PX", "3600000"]).await;
    assert!(proxy.command(&["GET", &key]).await.is_null());
    // It might as well be held, on the last primary and the one that loses its data. So it is neither held nor free.
    for (refills, primary) in [(1, 0), (2, 1)] {
        refill(&fleet[primary], &proxy, refills).await;
        assert!(proxy.command(&["GET", &key]).await.is_error_with("TRYAGAIN"));
        assert_ne!(proxy.command(&["SET", &key, "me", "NX", "PX", "1000"]).await, Value::ok());
    }
    for server in fleet.iter() {
        server.command(&["PEXPIRE", &key, "0"]).await;
    }
    assert_eq!(take(&proxy, &key, "me").await, Value::ok());
}

/// A primary loses its data while an adopted lock is held, and one of the other primaries lacks that lock. The refill
/// must not wait for the others to agree on it. The lock can be renewed indefinitely, so waiting might leave the
/// primary quarantined for the whole `max_ttl_ms` of a day.
#[apply(simulated)]
async fn a_held_lock_that_a_source_lacks_delays_no_refill() {
    let (fleet, upstream) =
        (Fleet::start(Kind::any(), 5).await, Server::start(Kind::any(), ServerOptions::default()).await);
    let proxy = Proxy::start(PROXY, adopting(fleet.addresses(), &upstream).set("max_ttl_ms", 86_400_000)).await;
    voters(&proxy, 5).await;
    // Whichever three sources the refill reads, one of them lacks one of these locks.
    let keys = [lock(), lock()];
    for (key, lacking) in keys.iter().zip([1, 2]) {
        for primary in (0..5).filter(|primary| *primary != lacking) {
            fleet[primary].command(&["SET", key, &record(1, [0; 3]), "PX", "3600000"]).await;
        }
    }
    refill(&fleet[0], &proxy, 1).await;
    let mut client = proxy.connect().await;
    for key in &keys {
        assert_eq!(client.call(&["PEXPIRE", key, "3600000"]).await, Value::Integer(1));
        assert_eq!(client.call(&["DEL", key]).await, Value::Integer(1));
        no_primary_holds(&fleet, key).await;
    }
}

/// Flushes `server`, and waits until the proxy has completed this many refills and all primaries vote.
async fn refill(server: &Server, proxy: &Proxy, refills: u64) {
    server.command(&["FLUSHALL"]).await;
    eventually(async || proxy.counter("refills").await == refills, "the refill to end").await;
    voters(proxy, proxy.command(&["RPRIMARIES"]).await.items().len()).await;
}

#[apply(simulated)]
async fn a_watch_sees_a_lock_that_has_expired_since() {
    let (Front { primaries, proxy, upstream: _upstream }, key) = (Front::start(Kind::any()).await, lock());
    let mut watcher = proxy.connect().await;
    assert_eq!(watcher.call(&["WATCH", &key]).await, Value::ok());
    assert_eq!(take(&proxy, &key, "you").await, Value::ok());
    settled(&proxy).await;
    for server in primaries.iter() {
        server.command(&["PEXPIRE", &key, "0"]).await;
    }
    watcher.call(&["MULTI"]).await;
    watcher.call(&["SETEX", &key, "50", "me"]).await;
    assert_eq!(watcher.call(&["EXEC"]).await, Value::NullArray);
}

#[tokio::test]
async fn adopted_locks_pass_between_the_proxies_of_an_upgrade() {
    let (primaries, upstream, proxy) = super::with_long_locks(Kind::any()).await;
    let older = Proxy::start(former(), adopting(primaries.addresses(), &upstream).set("max_ttl_ms", 86_400_000)).await;
    voters(&older, 3).await;
    let proxies = [&proxy, &older];
    // Each bit chooses the proxy of one step.
    for choice in 0..32 {
        let ([taker, reader, renewer, again, releaser], key) =
            ([0, 1, 2, 3, 4].map(|bit| proxies[choice >> bit & 1]), lock());
        assert_eq!(take(taker, &key, "me").await, Value::ok(), "{choice:05b}");
        assert_eq!(reader.command(&["GET", &key]).await, Value::bulk("me"), "{choice:05b}");
        for through in [renewer, again] {
            let reply = through.connect().await.call(&["PEXPIRE", &key, "40000"]).await;
            assert_eq!(reply, Value::Integer(1), "{choice:05b}");
        }
        assert!(older.command(&["RLOCK", &key, "50000"]).await.is_null(), "{choice:05b}");
        for rival in proxies {
            assert!(take(rival, &key, "me").await.is_null(), "{choice:05b}");
        }
        assert_eq!(releaser.command(&["DEL", &key]).await, Value::Integer(1), "{choice:05b}");
        assert!(reader.command(&["GET", &key]).await.is_null(), "{choice:05b}");
    }
}
