//! Hazards on the primaries: flushed scripts, keys of other types, demotion to a replica, and eviction.

use support::{ByteClient, Feature, Fleet, Kind, Proxy, Server, ServerOptions, Value, eventually, unique_key};

use crate::common::texts::{error, logged};
use crate::common::{LONGEST_TTL, PROXY, Rig, granted, patient, primary_field, reasons, start, voters};

/// Regression test for a bug in another lock library: scripts failed with `NOSCRIPT` after `SCRIPT FLUSH`.
#[tokio::test]
async fn script_flush_during_operation_fails_nothing() {
    const ROUNDS: usize = 21;
    for &kind in Kind::all() {
        let rig = Rig::direct(kind, 3, &[]).await;
        let mut client = rig.proxy.connect().await;
        for round in 0..ROUNDS {
            for server in rig.fleet.iter() {
                assert_eq!(server.command(&["SCRIPT", "FLUSH"]).await, Value::ok());
            }
            // Pipelined, so that one batch calls a flushed script several times.
            let keys: Vec<String> = (0..8).map(|_| unique_key("trap40")).collect();
            let take = async |client: &mut ByteClient| -> Vec<String> {
                for key in &keys {
                    client.send(&["RLOCK", key, LONGEST_TTL, "OWNER", "me", "TAKEOVER"]).await;
                }
                client.read_replies(keys.len()).await.iter().map(|reply| granted(reply).token).collect()
            };
            let mut tokens = take(&mut client).await;
            // Extend, take-over and release take turns at being the first to need their script.
            if round % 3 == 0 {
                for (key, token) in keys.iter().zip(&tokens) {
                    client.send(&["REXTEND", key, token, LONGEST_TTL]).await;
                }
                assert!(client.read_replies(keys.len()).await.iter().all(|reply| reply.integer() > 50_000));
            }
            if round % 3 == 1 {
                tokens = take(&mut client).await;
            }
            for (key, token) in keys.iter().zip(&tokens) {
                client.send(&["RUNLOCK", key, token]).await;
            }
            assert_eq!(client.read_replies(keys.len()).await, vec![Value::Integer(1); keys.len()]);
        }
        for server in rig.fleet.iter() {
            assert!(
                server.noscript_errors().await > 0,
                "{kind} must have been sent a flushed script, or this test shows nothing"
            );
        }
    }
}

/// Regression test for a bug in another lock library: scripts failed with `NOSCRIPT`. In this test, a restart empties
/// the script cache.
#[tokio::test]
async fn nothing_fails_when_a_primary_restarts_without_scripts() {
    for &kind in Kind::all() {
        let mut rig = Rig::restarting(kind, 3, &[]).await;
        let mut client = rig.proxy.connect().await;
        for restarting in 0..3 {
            let key = unique_key("trap40");
            let token = granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await).token;
            rig.fleet[restarting].restart().await;
            assert!(client.call(&["REXTEND", &key, &token, LONGEST_TTL]).await.integer() > 50_000);
            assert_eq!(client.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
            rig.settled().await;
            // Make the quorum depend on the restarted primary.
            let other = (restarting + 1) % 3;
            rig.fleet[other].kill();
            let token = granted(&client.call(&["RLOCK", &key, LONGEST_TTL]).await).token;
            assert!(client.call(&["REXTEND", &key, &token, LONGEST_TTL]).await.integer() > 50_000);
            assert_eq!(client.call(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
            rig.fleet[other].restart().await;
            rig.settled().await;
        }
    }
}

/// Regression test for a bug in another lock library: a key of another Redis type with the lock's name was mishandled.
/// Such a key must count as a held lock and never be deleted.
#[tokio::test]
async fn key_of_another_type_is_refused_and_left_untouched() {
    for &kind in Kind::all() {
        let servers = Rig::shared(kind, 3).await.fleet;
        let proxy = start(patient(servers.addresses())).await;
        let key = unique_key("trap41");
        for server in servers.iter() {
            server.command(&["RPUSH", &key, "an", "element"]).await;
        }
        assert!(proxy.command(&["RLOCK", &key, LONGEST_TTL]).await.is_null());
        assert!(proxy.command(&["RLOCK", &key, LONGEST_TTL, "OWNER", "me", "TAKEOVER"]).await.is_null());
        assert!(proxy.command(&["REXTEND", &key, "token", LONGEST_TTL]).await.is_null());
        assert_eq!(proxy.command(&["RUNLOCK", &key, "token"]).await, Value::Integer(0));
        // On a minority of primaries, the key is outvoted and still left untouched.
        servers[0].del(&key).await;
        servers[1].del(&key).await;
        let token = granted(&proxy.command(&["RLOCK", &key, LONGEST_TTL]).await).token;
        assert!(proxy.command(&["REXTEND", &key, &token, LONGEST_TTL]).await.integer() > 50_000);
        assert_eq!(proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
        assert_eq!(servers[2].command(&["LLEN", &key]).await, Value::Integer(2));
        assert_eq!(servers.holding(&key).await, 1);
    }
}

/// Regression test for a bug in another lock library: a replica was counted towards the quorum. In this test, primaries
/// are demoted while the proxy is running.
#[tokio::test]
async fn replica_does_not_vote_until_it_is_a_primary_again() {
    for &kind in Kind::all() {
        let mut rig = Rig::restarting(kind, 3, &[("probe_interval_ms", 100), ("links_per_primary", 1)]).await;
        let key = unique_key("trap42");
        for replica in 0..2 {
            let (victims, source) = rig.fleet.split_at_mut(2);
            victims[replica].replicate(&source[0]).await;
            let shown = async || primary_field(&rig.proxy, replica, "state").await == "replica";
            eventually(shown, "the proxy to see the replica").await;
            if replica == 0 {
                let token = granted(&rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await).token;
                assert_eq!(rig.proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
            }
        }
        // A server has only one vote, however many replicas it has.
        for command in
            [&["RLOCK", &key, LONGEST_TTL][..], &["REXTEND", &key, "token", LONGEST_TTL], &["RUNLOCK", &key, "token"]]
        {
            let (head, reasons) = reasons(&rig.proxy.command(command).await);
            assert_eq!(head, error::no_quorum(1, 3, 2), "{command:?}");
            assert_eq!(reasons, [0, 1].map(|index| (rig.address(index), "a replica".to_owned())), "{command:?}");
        }
        eventually(async || !rig.fleet[2].exists(&key).await, "nothing to be left").await;
        assert_eq!(rig.proxy.info("ready").await.as_deref(), Some("0"));

        rig.fleet[0].promote().await;
        rig.proxy.wait_ready().await;
        let token = granted(&rig.proxy.command(&["RLOCK", &key, LONGEST_TTL]).await).token;
        rig.fleet[1].promote().await;
        rig.settled().await;
        assert_eq!(rig.proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
    }
}

/// Regression test for a bug in another lock library: a replica was counted towards the quorum. In this test, it is
/// already a replica when the proxy starts.
#[tokio::test]
async fn a_primary_that_is_a_replica_from_the_start_does_not_vote() {
    for &kind in Kind::all() {
        let mut servers = Fleet::start(kind, 3).await;
        let (replica, source) = servers.split_at_mut(1);
        replica[0].replicate(&source[0]).await;
        let proxy = Proxy::start(
            PROXY,
            patient(servers.addresses()).set("quorum", 3).set("probe_interval_ms", 100).set("quarantine", "off"),
        )
        .await;
        voters(&proxy, 2).await;
        let expected = Value::error(format!("{}: {} a replica", error::no_quorum(2, 3, 3), servers[0].address()));
        eventually(
            async || proxy.command(&["RLOCK", &unique_key("trap42"), LONGEST_TTL]).await == expected,
            "the proxy to have seen all three",
        )
        .await;
    }
}

/// Regression test for a bug in another lock library: a primary's `maxmemory-policy` evicted held locks. This proxy
/// logs a warning about such a policy, but still uses the primary.
#[tokio::test]
async fn a_primary_that_may_evict_keys_is_warned_of_and_votes() {
    for &kind in Kind::all() {
        let evicting = |limit: &str, policy: &str| ServerOptions {
            arguments: ["--maxmemory", limit, "--maxmemory-policy", policy].map(str::to_owned).to_vec(),
            ..ServerOptions::default()
        };
        let others = kind.or_redis_for(Feature::MaxmemoryPolicy);
        let servers = [
            Server::start(kind, ServerOptions { evicts: true, ..ServerOptions::default() }).await,
            Server::start(others, evicting("100mb", "noeviction")).await,
            Server::start(others, evicting("0", "allkeys-lru")).await,
        ];
        let proxy = start(patient(servers.iter().map(Server::address)).set("quorum", 3)).await;
        let warning = proxy.wait_for_log(logged::MAY_EVICT).await;
        assert!(warning.contains("WARN") && warning.contains(kind.eviction_policy()), "{warning}");
        assert!(warning.contains(&servers[0].address()), "{warning}");
        assert_eq!(proxy.log().matches(logged::MAY_EVICT).count(), 1, "the others evict nothing:\n{}", proxy.log());
        granted(&proxy.command(&["RLOCK", &unique_key("trap44"), LONGEST_TTL]).await);
    }
}
