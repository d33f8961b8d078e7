//! A proxy follows a pattern that others adopt: it serves the held locks, and relays everything else.

use std::time::Duration;

use support::{Cluster, Feature, Fleet, Kind, Proxy, ProxyOptions, Value, eventually};

use super::{adopting, lacking, takes_directly, transaction, vanishes};
use crate::adopt::hashes::{ENTER, LEAVE};
use crate::adopt::{RELEASE, release, take};
use crate::cluster::options;
use crate::common::{PROXY, ended, settled, start};

#[apply(simulated)]
async fn a_holder_may_use_any_proxy_during_the_move_and_back() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let mut proxies = [(start(lacking(&fleet)).await, ""), (start(lacking(&fleet)).await, "")];
    let mut held = Vec::new();

    for (step, setting) in ["adopt", "adopt_pending", "adopt", "adopt", "adopt_pending", ""].into_iter().enumerate() {
        proxies[step % 2].0.terminate();
        ended(&proxies[step % 2].0).await;
        let options = if setting.is_empty() { lacking(&fleet) } else { lacking(&fleet).set(setting, "lock:*") };
        proxies[step % 2] = (start(options).await, setting);

        for (number, (proxy, setting)) in proxies.iter().enumerate() {
            let key = format!("lock:{step}:{number}");
            assert_eq!(take(proxy, &key, "me").await, Value::ok());
            assert_eq!(fleet[3].command(&["GET", &key]).await == Value::bulk("me"), *setting != "adopt", "{key}");
            held.push(key);
        }
        for (proxy, key) in proxies.iter().flat_map(|(proxy, _)| held.iter().map(move |key| (proxy, key))) {
            assert!(take(proxy, key, "you").await.is_null(), "step {step}: {key}");
            assert_eq!(proxy.command(&["GET", key]).await, Value::bulk("me"), "step {step}: {key}");
            assert_eq!(proxy.command(&["EXPIRE", key, "50"]).await, Value::Integer(1), "step {step}: {key}");
        }
    }

    for key in &held {
        assert_eq!(release(&proxies[1].0, key, "me").await, Value::Integer(1));
        vanishes(&fleet[3], key).await;
    }
}

#[apply(simulated)]
async fn a_shortened_locks_shadow_delays_only_locks_that_begin_on_the_upstream() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let pending = start(lacking(&fleet).set("adopt_pending", "lock:*")).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    assert_eq!(proxy.command(&["PEXPIRE", "lock:a", "100"]).await, Value::Integer(1));
    eventually(async || proxy.command(&["GET", "lock:a"]).await.is_null(), "the lock to expire").await;

    let refusal = pending.command(&["SET", "lock:a", "you", "NX", "GET", "PX", "50000"]).await;
    assert_eq!(refusal, Value::bulk("\x01you\x01"));
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    assert_eq!(release(&proxy, "lock:a", "me").await, Value::Integer(1));
}

#[apply(simulated)]
async fn a_proxy_without_the_pattern_serves_its_held_locks() {
    for own in [None, Some("lock:z*,job:*")] {
        let mut fleet = Fleet::start(Kind::any(), 4).await;
        let prefixed = |options: ProxyOptions| options.set("key_prefix", "a*b:");
        let crashed = start(prefixed(adopting(&fleet))).await;
        for key in ["lock:a", "lock:b"] {
            assert_eq!(take(&crashed, key, "me").await, Value::ok());
        }
        assert!(crashed.command(&["EVAL", ENTER, "1", "lock:h", "me", "50000"]).await.is_null());
        settled(&crashed).await;
        crashed.kill();
        fleet[0].kill();

        let options = own.into_iter().fold(lacking(&fleet), |options, own| options.set("adopt", own));
        let proxy = Proxy::start(PROXY, prefixed(options)).await;
        let mut client = proxy.connect().await;
        assert_eq!(client.call(&["GET", "lock:a"]).await, Value::bulk("me"));
        assert_eq!(client.call(&["EXPIRE", "lock:a", "20"]).await, Value::Integer(1));
        assert_eq!(transaction(&mut client, &[&["EXPIRE", "lock:b", "20"]]).await.items(), [Value::Integer(1)]);
        for key in ["lock:a", "lock:b"] {
            assert!(fleet[1].pttl(format!("a*b:{key}")).await < 30_000, "{key}");
            assert!(take(&proxy, key, "you").await.is_null() && !takes_directly(&fleet[3], key).await);
        }

        assert_eq!(client.call(&["EVAL", RELEASE, "1", "lock:a", "me"]).await, Value::Integer(1));
        assert_eq!(client.call(&["WATCH", "lock:b"]).await, Value::ok());
        assert_eq!(client.call(&["GET", "lock:b"]).await, Value::bulk("me"));
        assert_eq!(transaction(&mut client, &[&["DEL", "lock:b"]]).await.items(), [Value::Integer(1)]);
        assert_eq!(client.call(&["EVAL", LEAVE, "1", "lock:h", "me"]).await, Value::Integer(0));
        for key in ["lock:a", "lock:b", "lock:h"] {
            vanishes(&fleet[3], key).await;
            assert!(!fleet[1].exists(format!("a*b:{key}")).await, "{key}");
        }
    }
}

#[apply(simulated)]
async fn a_pattern_stays_listed_while_a_follower_renews_a_lock() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let brief = |options: ProxyOptions| start(options.set("max_ttl_ms", 5_000));
    let (follower, proxy) = (brief(lacking(&fleet)).await, brief(adopting(&fleet)).await);
    assert_eq!(proxy.command(&["SET", "lock:a", "me", "NX", "EX", "5"]).await, Value::ok());
    proxy.terminate();

    // Longer than an entry of the listing lasts.
    for _ in 0..60 {
        assert_eq!(follower.command(&["EXPIRE", "lock:a", "5"]).await, Value::Integer(1));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(release(&brief(lacking(&fleet)).await, "lock:a", "me").await, Value::Integer(1));
}

#[apply(simulated)]
async fn another_applications_data_is_relayed_unchanged() {
    const COMMANDS: &str = "GET lock:a; SET lock:a 1; INCR lock:a; EXPIRE lock:a 9000; PERSIST lock:a; LPUSH lock:b x; \
        GET lock:b; MGET lock:a data; WATCH lock:a; MULTI; HSET lock:c f 1; SET data 2; INCR lock:a; EXEC; \
        EVAL return(redis.call('lpop',KEYS[2])) 2 lock:a lock:b; DEL lock:a lock:b lock:c data";
    let fleet = Fleet::start(Kind::any(), 5).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    let other = start(lacking(&fleet).set("upstream", fleet[4].address())).await;
    other.wait_for_log("another proxy adopts a pattern").await;

    let mut replies = [Vec::new(), Vec::new()];
    for (mut client, replies) in [fleet[4].connect().await, other.connect().await].into_iter().zip(&mut replies) {
        for command in COMMANDS.split(';') {
            replies.push(client.call(&command.split_whitespace().collect::<Vec<_>>()).await);
        }
    }
    assert_eq!(replies[0], replies[1]);

    assert_eq!(proxy.command(&["GET", "lock:a"]).await, Value::bulk("me"));
    assert_eq!(take(&proxy, "lock:b", "me").await, Value::ok());
    assert_eq!([proxy.counter("rlock_granted").await, other.counter("adopted_commands").await], [2, 0]);
}

#[tokio::test]
async fn another_applications_key_stays_its_own_when_only_the_guard_has_looked() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    let other = start(lacking(&fleet).set("upstream", fleet[4].address()).set("adopt", "job:*")).await;
    other.wait_for_log("another proxy adopts a pattern").await;

    // Its own key makes the proxy serve the whole command.
    assert_eq!(other.command(&["DEL", "job:a", "lock:a"]).await, Value::Integer(0));

    // So does a login that it cannot follow.
    fleet[4].command(&["ACL", "SETUSER", "app", "on", ">app", "~*", "+@all"]).await;
    let mut client = other.connect().await;
    client.send_raw("CLIENT SETNAME app\r\nAUTH app app\r\nSET lock:a other NX PX 9000\r\n").await;
    assert_eq!(client.read_replies(3).await[2], Value::ok());
    assert_eq!(proxy.command(&["GET", "lock:a"]).await, Value::bulk("me"));
}

#[tokio::test]
async fn a_pattern_is_followed_on_a_cluster() {
    let kind = Kind::any_with(Feature::ClusterBus);
    let (cluster, upstream) = tokio::join!(Cluster::start(kind, 3, 0), Fleet::start(kind, 1));
    let lacking = options(cluster.seeds()).set("upstream", upstream[0].address());
    let proxy = start(lacking.clone().set("adopt", "lock:*")).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    assert_eq!(release(&start(lacking).await, "lock:a", "me").await, Value::Integer(1));
}

#[apply(simulated)]
async fn a_proxy_relays_although_no_primary_answers() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    start(adopting(&fleet)).await.wait_ready().await;
    for primary in 0..3 {
        fleet[primary].pause();
    }

    let proxy = Proxy::start(PROXY, lacking(&fleet)).await;
    assert_eq!(proxy.command(&["SET", "data", "text"]).await, Value::ok());
}

#[apply(simulated)]
async fn a_pending_proxy_refuses_nothing_for_good_until_a_quorum_has_answered() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    fleet[0].kill();
    fleet[1].kill();
    let proxy = Proxy::start(PROXY, lacking(&fleet).set("adopt_pending", "lock:*")).await;
    let commands =
        [&["SET", "lock:a", "me", "NX", "EX", "50"][..], &["SET", "lock:b", "me", "NX"], &["INCRBY", "lock:c", "1"]];
    for command in commands.into_iter().chain([&["CLUSTER", "SLOTS"][..]]) {
        let reply = proxy.command(command).await;
        assert!(reply.is_error_with("TRYAGAIN"), "{command:?}: {reply:?}");
    }

    fleet[0].restart().await;
    fleet[1].restart().await;
    for command in commands.into_iter().rev() {
        let is_decided = async || !proxy.command(command).await.is_error_with("TRYAGAIN");
        eventually(is_decided, "the command to be relayed").await;
        assert!(fleet[3].exists(command[1]).await, "{command:?}");
    }
}

#[apply(simulated)]
async fn a_pending_key_does_not_hide_the_refusal_of_an_adopted_one() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet).set("adopt_pending", "job:*")).await;
    for [first, second] in [["job:a", "lock:b"], ["lock:b", "job:a"]] {
        let reply = proxy.command(&["MSET", first, "1", second, "2"]).await;
        assert!(reply.is_error_with("REFUSED"), "{first}: {reply:?}");
    }
    assert_eq!(proxy.counter("adopted_refused").await, 2);
}
