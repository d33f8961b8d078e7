//! SHARED: any number of readers can hold a lock together, but never at the same time as a writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use support::{ByteClient, Direction, Fault, Fleet, Kind, Proxy, Value, eventually, unique_key};
use tokio::task::JoinSet;

use crate::common::{
    LONGEST_TTL, Lock, Rig, SESSION_TTL, every_rig, former, granted, no_primary_holds, outlive, patient, resp3, start,
    take,
};

async fn share(client: &mut ByteClient, key: &str, ttl: &str) -> Lock {
    granted(&client.call(&["RLOCK", key, ttl, "SHARED"]).await)
}

async fn release(client: &mut ByteClient, key: &str, lock: &Lock) {
    assert_eq!(client.call(&["RUNLOCK", key, &lock.token]).await, Value::Integer(1));
}

/// Waits until the lock has `count` holders on every primary.
async fn shared_by(fleet: &Fleet, key: &str, count: i64) {
    let all = async || {
        for server in fleet.iter() {
            if server.command(&["ZCARD", key]).await != Value::Integer(count) {
                return false;
            }
        }
        true
    };
    eventually(all, format_args!("{count} to hold {key} on every primary")).await;
}

#[apply(simulated)]
async fn readers_share_a_lock_and_keep_a_writer_out() {
    for rig in every_rig().await {
        let (mut client, key) = (rig.proxy.connect().await, unique_key("shared"));
        let first = share(&mut client, &key, LONGEST_TTL).await;
        let second = share(&mut client, &key, LONGEST_TTL).await;
        assert_ne!(first.token, second.token);
        assert!(first.token.ends_with(".shared"), "{first:?}");
        let exclusive = ["RLOCK", &key, LONGEST_TTL];
        let splits = rig.proxy.counter("rlock_split_retries").await;
        assert!(client.call(&exclusive).await.is_null());
        assert!(client.call(&[&exclusive[..], &["FENCE", "OWNER", "me"]].concat()).await.is_null());
        assert_eq!(rig.proxy.counter("rlock_split_retries").await, splits, "one read is enough");

        assert!(client.call(&["REXTEND", &key, &first.token, LONGEST_TTL]).await.integer() > 0);
        release(&mut client, &key, &first).await;
        assert!(client.call(&["REXTEND", &key, &first.token, LONGEST_TTL]).await.is_null());
        assert_eq!(client.call(&["RUNLOCK", &key, &first.token]).await, Value::Integer(0));
        assert!(client.call(&exclusive).await.is_null(), "one is left");
        // In one pipeline: releasing the last reader admits the writer, which then excludes the next reader.
        client.send(&["RUNLOCK", &key, &second.token]).await;
        client.send(&exclusive).await;
        client.send(&["RLOCK", &key, LONGEST_TTL, "SHARED"]).await;
        assert_eq!(client.read_reply().await, Value::Integer(1));
        let writer = granted(&client.read_reply().await);
        assert!(client.read_reply().await.is_null());
        release(&mut client, &key, &writer).await;
        let third = share(&mut client, &key, LONGEST_TTL).await;
        release(&mut client, &key, &third).await;
        no_primary_holds(rig.fleet, &key).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writer_excludes_readers_of_another_proxy() {
    for &kind in Kind::all() {
        let mut rig = Rig::direct(kind, 3, &[]).await;
        let other = start(patient(rig.fleet.addresses())).await;
        // In `inside`, each reader adds 1 and a writer subtracts 1,000.
        let (inside, turns) = (Arc::new(AtomicI64::new(0)), Arc::new(AtomicUsize::new(0)));
        let (key, together) = (unique_key("shared"), Arc::new(AtomicUsize::new(0)));
        let mut clients = JoinSet::new();
        for number in 0..12 {
            let mut client = if number % 2 == 0 { rig.proxy.connect().await } else { other.connect().await };
            let (key, inside, turns, together) =
                (key.clone(), Arc::clone(&inside), Arc::clone(&turns), Arc::clone(&together));
            clients.spawn(async move {
                let reads = number % 3 != 0;
                let (options, weight): (&[&str], i64) = if reads { (&["SHARED"], 1) } else { (&[], -1_000) };
                for _ in 0..10 {
                    let wait = [&["RLOCK", &key, LONGEST_TTL, "WAIT", "60000"], options].concat();
                    let lock = granted(&client.call(&wait).await);
                    let before = inside.fetch_add(weight, Ordering::SeqCst);
                    assert!(if reads { before >= 0 } else { before == 0 }, "a writer is not alone: {before}");
                    together.fetch_add(usize::from(reads && before > 0), Ordering::SeqCst);
                    tokio::time::sleep(Duration::from_millis(2)).await;
                    inside.fetch_sub(weight, Ordering::SeqCst);
                    turns.fetch_add(1, Ordering::SeqCst);
                    let released = client.call(&["RUNLOCK", &key, &lock.token]).await;
                    // The killed primary may be one of the two that granted the lock.
                    assert!(released == Value::Integer(1) || released.is_error_with("NOQUORUM"), "{released:?}");
                }
            });
        }
        eventually(async || turns.load(Ordering::SeqCst) > 40, "some to have had their turn").await;
        rig.fleet[0].kill();
        while let Some(client) = clients.join_next().await {
            client.expect("every client is served");
        }
        assert_eq!(turns.load(Ordering::SeqCst), 120);
        assert!(together.load(Ordering::SeqCst) > 0, "the lock was never shared");
    }
}

#[apply(simulated)]
async fn a_lock_ends_with_its_last_reader() {
    for rig in every_rig().await {
        let (mut client, key) = (rig.proxy.connect().await, unique_key("shared"));
        let long = share(&mut client, &key, LONGEST_TTL).await;
        share(&mut client, &key, "3000").await;
        shared_by(rig.fleet, &key, 2).await;
        release(&mut client, &key, &long).await;
        // The short lock is left to expire. The long one's ttl must not keep the key alive after its release.
        let lock = take_with_retries(&mut client, &key).await;
        release(&mut client, &key, &lock).await;
    }
}

async fn take_with_retries(client: &mut ByteClient, key: &str) -> Lock {
    granted(&client.call(&["RLOCK", key, LONGEST_TTL, "WAIT", "30000"]).await)
}

#[apply(simulated)]
async fn expired_reader_is_not_revived_by_other_readers() {
    let (rig, key) = (Rig::shared(Kind::any(), 3).await, unique_key("shared"));
    let mut client = rig.proxy.connect().await;
    // Retry, because this ttl gives the primaries only 50 ms to answer.
    let mut reply = Value::NullBulk;
    let is_answered = async || {
        reply = client.call(&["RLOCK", &key, "500", "SHARED"]).await;
        !reply.is_error_with("NOQUORUM")
    };
    eventually(is_answered, "a quorum to answer").await;
    let short = granted(&reply);
    let long = share(&mut client, &key, LONGEST_TTL).await;
    for server in rig.fleet.iter() {
        outlive(server, "500").await;
    }
    assert!(client.call(&["REXTEND", &key, &short.token, LONGEST_TTL]).await.is_null());
    assert_eq!(client.call(&["RUNLOCK", &key, &short.token]).await, Value::Integer(0));
    release(&mut client, &key, &long).await;
}

#[apply(simulated)]
async fn a_shared_lock_excludes_libraries_and_is_excluded_by_them() {
    for rig in every_rig().await {
        let (mut client, key) = (rig.proxy.connect().await, unique_key("shared"));
        let reader = share(&mut client, &key, LONGEST_TTL).await;
        shared_by(rig.fleet, &key, 1).await;
        for server in rig.fleet.iter() {
            assert!(server.command(&["SET", &key, "library", "NX", "PX", "60000"]).await.is_null());
        }
        release(&mut client, &key, &reader).await;
        no_primary_holds(rig.fleet, &key).await;
        for server in rig.fleet.iter() {
            assert_eq!(server.command(&["SET", &key, "library", "NX", "PX", "60000"]).await, Value::ok());
        }
        assert!(client.call(&["RLOCK", &key, LONGEST_TTL, "SHARED"]).await.is_null());
        for server in rig.fleet.iter() {
            server.del(&key).await;
        }
    }
}

#[apply(simulated)]
async fn owner_of_a_shared_lock_is_a_label() {
    let (rig, key) = (Rig::shared(Kind::any(), 3).await, unique_key("shared"));
    let mut client = rig.proxy.connect().await;
    let rlock = ["RLOCK", &key, LONGEST_TTL, "OWNER", "reporter", "SHARED"];
    let locks = [granted(&client.call(&rlock).await), granted(&client.call(&rlock).await)];
    let found = client.call(&["RINSPECT", &key]).await;
    assert_eq!(found.field("owner"), Some(&Value::bulk("reporter")));
    assert_eq!(found.field("holders"), Some(&Value::Integer(2)));
    assert!(client.call(&rlock[..5]).await.is_null(), "it does not become exclusive");
    for lock in &locks {
        release(&mut client, &key, lock).await;
    }
    assert!(client.call(&["RLOCK", &key, "1000", "SHARED", "FENCE"]).await.is_error_with("ERR FENCE cannot"));
}

#[apply(simulated)]
async fn several_locks_are_shared_as_one() {
    for rig in every_rig().await {
        let (mut client, [one, other]) = (rig.proxy.connect().await, [(); 2].map(|()| unique_key("shared")));
        let rmlock = ["RMLOCK", "2", &one, &other, LONGEST_TTL];
        let readers = [(); 2].map(|()| [&rmlock[..], &["SHARED"]].concat());
        let both = granted(&client.call(&readers[0]).await);
        let again = granted(&client.call(&readers[1]).await);
        assert!(client.call(&rmlock).await.is_null());
        assert!(client.call(&["RMEXTEND", "2", &one, &other, &both.token, LONGEST_TTL]).await.integer() > 0);
        for lock in [both, again] {
            assert_eq!(client.call(&["RMUNLOCK", "2", &one, &other, &lock.token]).await, Value::Integer(2));
        }
        let writer = take(&mut client, rig.fleet, &other, LONGEST_TTL).await;
        assert!(client.call(&readers[0]).await.is_null());
        release(&mut client, &other, &writer).await;
        no_primary_holds(rig.fleet, &one).await;
    }
}

#[apply(simulated)]
async fn shared_session_lock_is_renewed_and_its_loss_reported() {
    for &kind in Kind::all() {
        let (rig, key) = (Rig::shared(kind, 3).await, unique_key("shared"));
        let (mut client, mut other) = (resp3(&rig.proxy).await, rig.proxy.connect().await);
        let lock = granted(&client.call(&["RLOCK", &key, SESSION_TTL, "SHARED", "SESSION", "NOTIFY"]).await);
        let ttl = SESSION_TTL.parse::<u64>().expect("a number");
        tokio::time::sleep(Duration::from_millis(ttl * 4 / 3)).await;
        assert!(other.call(&["RLOCK", &key, LONGEST_TTL]).await.is_null(), "{kind}: it is renewed");
        for server in rig.fleet.iter() {
            server.del(&key).await;
        }
        let loss = Value::Push(vec![Value::bulk("rlock-lost"), Value::bulk(&key), Value::bulk(&lock.token)]);
        assert_eq!(client.read_reply().await, loss);
    }
}

#[apply(simulated)]
async fn scripts_are_resent_after_script_flush() {
    for &kind in Kind::all() {
        let (rig, key) = (Rig::direct(kind, 3, &[]).await, unique_key("shared"));
        let mut client = rig.proxy.connect().await;
        let flush = async || {
            for server in rig.fleet.iter() {
                assert_eq!(server.command(&["SCRIPT", "FLUSH"]).await, Value::ok());
            }
        };
        flush().await;
        let lock = share(&mut client, &key, LONGEST_TTL).await;
        flush().await;
        assert_eq!(client.call(&["RINSPECT", &key]).await.field("holders"), Some(&Value::Integer(1)));
        flush().await;
        assert!(client.call(&["REXTEND", &key, &lock.token, LONGEST_TTL]).await.integer() > 0);
        flush().await;
        release(&mut client, &key, &lock).await;
        no_primary_holds(&rig.fleet, &key).await;
    }
}

/// The proxy resends the script that takes a shared lock after a NOSCRIPT error, but must not do so once that lock's
/// release has been sent.
#[apply(simulated)]
async fn resent_script_does_not_revive_a_released_reader() {
    let (rig, key) = (Rig::relayed(Kind::any(), 3, &[]).await, unique_key("shared"));
    let (mut client, late) = (rig.proxy.connect().await, &rig.fleet[2]);
    assert_eq!(late.command(&["SCRIPT", "FLUSH"]).await, Value::ok());
    // Make the primary reload the release script, but not the acquire script.
    let unknown = format!("{}.shared", "0".repeat(40));
    assert_eq!(client.call(&["RUNLOCK", &key, &unknown]).await, Value::Integer(0));
    rig.settled().await;
    rig.relays[2].set(Direction::ToClient, Fault::Hold);
    let lock = share(&mut client, &key, LONGEST_TTL).await;
    release(&mut client, &key, &lock).await;
    rig.relays[2].heal();
    rig.settled().await;
    assert_eq!(rig.fleet.holding(&key).await, 0);
}

/// During a rolling upgrade, a proxy of the previous version must see a shared lock as held, not as an error.
#[tokio::test]
async fn shared_lock_is_held_for_all_proxies_in_an_upgrade() {
    for &kind in Kind::all() {
        let (rig, key) = (Rig::shared(kind, 3).await, unique_key("shared"));
        let former = Proxy::start(former(), patient(rig.fleet.addresses())).await;
        let (mut client, mut other) = (rig.proxy.connect().await, former.connect().await);
        let readers = [share(&mut client, &key, LONGEST_TTL).await, share(&mut client, &key, LONGEST_TTL).await];
        let beside = unique_key("shared");
        let variants: [&[&str]; 5] = [
            &["RLOCK", &key, LONGEST_TTL],
            &["RLOCK", &key, LONGEST_TTL, "FENCE"],
            &["RLOCK", &key, LONGEST_TTL, "OWNER", "somebody"],
            &["RLOCK", &key, LONGEST_TTL, "WAIT", "100"],
            &["RMLOCK", "2", &key, &beside, LONGEST_TTL],
        ];
        for variant in variants {
            let reply = other.call(variant).await;
            assert!(reply.is_null(), "{kind}, {variant:?}: {reply:?}");
        }
        other.send(&["RLOCK", &key, LONGEST_TTL, "WAIT", "60000"]).await;
        for reader in &readers {
            assert!(other.is_quiet_for(Duration::from_millis(50)).await);
            release(&mut client, &key, reader).await;
        }
        let writer = granted(&other.read_reply().await);
        assert!(client.call(&["RLOCK", &key, LONGEST_TTL, "SHARED"]).await.is_null());
        release(&mut other, &key, &writer).await;
        // This proxy learns from a notice that the writer has stopped waiting, and the client's request may arrive
        // first.
        let reader = granted(&client.call(&["RLOCK", &key, LONGEST_TTL, "SHARED", "WAIT", "30000"]).await);
        release(&mut client, &key, &reader).await;
        no_primary_holds(rig.fleet, &beside).await;
    }
}
