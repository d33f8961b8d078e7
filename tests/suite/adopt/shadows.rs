//! An adopted lock occupies its key on the upstream, and a lock that lives there is served there.

use futures_util::future::join_all;
use support::{ByteClient, Fleet, Kind, Proxy, ProxyOptions, Relay, Server, Value, eventually};

use super::hashes::{ENTER, LEAVE};
use super::{RELEASE, release, take};
use crate::common::{PROXY, ended, former, patient, start, voters};

mod native;
mod off;
mod outages;
mod patterns;
mod rights;

/// The fourth server is the upstream.
fn lacking(fleet: &Fleet) -> ProxyOptions {
    patient(&fleet.addresses()[..3]).set("upstream", fleet[3].address())
}

fn adopting(fleet: &Fleet) -> ProxyOptions {
    lacking(fleet).set("adopt", "lock:*")
}

fn unshadowed(fleet: &Fleet) -> ProxyOptions {
    adopting(fleet).set("adopt_shadows", false)
}

/// Runs the commands in one transaction, and returns the reply to `EXEC`.
async fn transaction(client: &mut ByteClient, commands: &[&[&str]]) -> Value {
    assert_eq!(client.call(&["MULTI"]).await, Value::ok());
    for command in commands {
        client.call(command).await;
    }
    client.call(&["EXEC"]).await
}

async fn takes(client: &mut ByteClient, key: &str, value: &str) -> bool {
    let reply = client.call(&["SET", key, value, "NX", "PX", "50000"]).await;
    assert!(!reply.is_error(), "{reply:?}");
    reply == Value::ok()
}

async fn takes_directly(upstream: &Server, key: &str) -> bool {
    takes(&mut upstream.connect().await, key, "direct").await
}

async fn vanishes(upstream: &Server, key: &str) {
    eventually(async || !upstream.exists(key).await, "the shadow to be deleted").await;
}

#[apply(simulated)]
async fn a_shadow_excludes_direct_clients_for_as_long_as_its_lock() {
    for &kind in Kind::all() {
        let fleet = Fleet::start(kind, 4).await;
        let (proxy, upstream) = (start(adopting(&fleet)).await, &fleet[3]);
        let left_ms = async |key| upstream.command(&["PTTL", key]).await.integer();

        assert_eq!(proxy.command(&["SET", "lock:a", "me", "NX", "PX", "20000"]).await, Value::ok());
        assert!(!takes_directly(upstream, "lock:a").await, "{kind}");
        assert_eq!(upstream.command(&["EVAL", RELEASE, "1", "lock:a", "me"]).await, Value::Integer(0));
        eventually(async || (1..21_000).contains(&left_ms("lock:a").await), "the grant's expiry").await;

        assert!(take(&proxy, "lock:a", "you").await.is_null());
        assert_eq!(proxy.command(&["PEXPIRE", "lock:a", "40000"]).await, Value::Integer(1));
        eventually(async || (21_000..41_000).contains(&left_ms("lock:a").await), "the renewal's expiry").await;
        assert_eq!(release(&proxy, "lock:a", "me").await, Value::Integer(1));
        vanishes(upstream, "lock:a").await;

        // A direct client's script finds the type that it expects.
        let entered = proxy.command(&["EVAL", ENTER, "1", "lock:h", "me", "50000"]).await;
        let refusal = upstream.command(&["EVAL", ENTER, "1", "lock:h", "direct", "50000"]).await;
        assert!(refusal != entered && !refusal.is_error(), "{kind}: {refusal:?}");
        proxy.command(&["EVAL", LEAVE, "1", "lock:h", "me"]).await;
        vanishes(upstream, "lock:h").await;
        assert_eq!(proxy.counter("adopted_upstream_commands").await, 0);
    }
}

#[apply(simulated)]
async fn a_release_that_overtakes_its_grants_entry_leaves_no_shadow() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let relay = Relay::start_distant(fleet[3].address(), 0, std::time::Duration::from_millis(200));
    let (far, near) = (start(adopting(&fleet).set("upstream", relay.address())).await, start(adopting(&fleet)).await);

    let mut client = far.connect().await;
    assert_eq!(client.call(&["SET", "lock:a", "me", "NX", "PX", "3600000"]).await, Value::ok());
    assert_eq!(release(&near, "lock:a", "me").await, Value::Integer(1));
    // This follows the update of the shadow.
    client.call(&["GET", "data"]).await;
    vanishes(&fleet[3], "lock:a").await;
}

#[apply(simulated)]
async fn a_lock_on_the_upstream_ends_there() {
    const UNDECLARED: &str =
        "--!df flags=allow-undeclared-keys\nreturn redis.call('set', 'lock:' .. ARGV[1], 'direct', 'NX', 'PX', 50000)";
    let fleet = Fleet::start(Kind::any(), 4).await;
    assert!(takes_directly(&fleet[3], "lock:earlier").await);
    let proxy = start(adopting(&fleet)).await;
    assert!(takes_directly(&fleet[3], "lock:later").await);
    assert_eq!(proxy.command(&["EVAL", UNDECLARED, "0", "built"]).await, Value::ok());

    for key in ["lock:earlier", "lock:later", "lock:built"] {
        assert!(take(&proxy, key, "me").await.is_null(), "{key}");
        assert_eq!(proxy.command(&["GET", key]).await, Value::bulk("direct"));
        assert_eq!(proxy.command(&["PEXPIRE", key, "600000"]).await, Value::Integer(1));
        assert!(fleet[3].command(&["PTTL", key]).await.integer() > 60_000);
        assert_eq!(release(&proxy, key, "direct").await, Value::Integer(1));

        let granted = proxy.counter("rlock_granted").await;
        assert_eq!(take(&proxy, key, "me").await, Value::ok());
        assert_eq!(proxy.counter("rlock_granted").await, granted + 1);
    }
    assert!(proxy.command(&["EVAL", UNDECLARED, "0", "built"]).await.is_null());
}

#[apply(simulated)]
async fn a_renewal_restores_a_shadow_and_a_stale_one_refuses_no_proxy() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    fleet[3].flushall().await;
    assert_eq!(proxy.command(&["PEXPIRE", "lock:a", "50000"]).await, Value::Integer(1));
    assert!(!takes_directly(&fleet[3], "lock:a").await);

    fleet[3].command(&["SET", "lock:b", "redlock-proxy:shadow c1=99999999999999", "EX", "600"]).await;
    assert_eq!(proxy.command(&["SETNX", "lock:b", "me"]).await, Value::Integer(0));
    assert_eq!(take(&proxy, "lock:b", "me").await, Value::ok());
}

#[apply(simulated)]
async fn a_crowd_of_direct_and_proxied_clients_loses_no_update() {
    const ROUNDS: i64 = 40;
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxies = [start(adopting(&fleet)).await, start(adopting(&fleet).set("upstream_sharing", true)).await];

    let addresses = [proxies[0].address(), proxies[1].address(), fleet[3].address()];
    let work = async |(number, address): (usize, &String)| {
        let (mut client, value) = (ByteClient::connect(address).await, number.to_string());
        for _ in 0..ROUNDS {
            while !takes(&mut client, "lock:total", &value).await {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            let total = client.call(&["INCRBY", "total", "0"]).await.integer();
            client.call(&["SET", "total", &(total + 1).to_string()]).await;
            assert_eq!(client.call(&["EVAL", RELEASE, "1", "lock:total", &value]).await, Value::Integer(1));
        }
    };
    join_all(addresses.iter().cycle().take(6).enumerate().map(work)).await;

    assert_eq!(fleet[3].command(&["INCRBY", "total", "0"]).await.integer(), 6 * ROUNDS);
    vanishes(&fleet[3], "lock:total").await;
}

#[apply(simulated)]
async fn a_script_may_get_its_commands_as_arguments() {
    const CALL: &str = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(proxy.command(&["EVAL", CALL, "1", "lock:a", "set", "me", "nx", "px", "20000"]).await, Value::ok());

    let built = "return redis.call('pex' .. 'pire', KEYS[1], ARGV[1])";
    for (script, arguments, ttl_ms) in [(CALL, &["pexpire", "30000"][..], 30_000), (built, &["50000"], 50_000)] {
        assert_eq!(proxy.command(&[&["EVAL", script, "1", "lock:a"], arguments].concat()).await, Value::Integer(1));
        let left_ms = async || fleet[3].command(&["PTTL", "lock:a"]).await.integer();
        eventually(async || (ttl_ms - 9_000..ttl_ms + 1_000).contains(&left_ms().await), "the renewal's expiry").await;
    }

    let built = "return redis.call('s' .. 'et', KEYS[1], 'me', 'nx', 'px', 20000)";
    assert_eq!(proxy.command(&["EVAL", built, "1", "lock:b"]).await, Value::ok());
    assert!(!takes_directly(&fleet[3], "lock:b").await);
}

#[apply(simulated)]
async fn an_upstream_that_is_a_primary_is_refused_under_any_name() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let alias = Relay::start(fleet[0].address());
    for upstream in [alias.address(), format!("redis://{}/1", alias.address())] {
        let proxy = start(adopting(&fleet).set("upstream", upstream)).await;
        proxy.wait_for_log("the upstream is one of the primaries").await;
        assert!(take(&proxy, "lock:a", "me").await.is_error_with("REFUSED"));
    }
}

#[apply(simulated)]
async fn an_upstream_that_was_a_primary_or_has_a_prefix_is_served() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let alias = Relay::start(fleet[0].address());
    let marker = "redlock-proxy:marker";
    let prefixed = adopting(&fleet).set("upstream", alias.address()).set("key_prefix", "locks:");
    for (options, upstream) in [(adopting(&fleet), &fleet[3]), (prefixed, &fleet[0])] {
        upstream.command(&["SET", marker, "1 main 3 60000 run 01 sound", "NX"]).await;
        let before = upstream.calls("exists").await;
        let proxy = start(options).await;
        eventually(async || upstream.calls("exists").await >= before + 2, "the check to end").await;
        assert_eq!(take(&proxy, &format!("lock:{}", upstream.port()), "me").await, Value::ok());
    }
}

#[tokio::test]
async fn a_lock_without_an_expiry_stays_on_the_upstream() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    for key in ["lock:a", "lock:b"] {
        assert_eq!(proxy.command(&["SETNX", key, "me"]).await, Value::Integer(1));
        assert_eq!(proxy.command(&["TTL", key]).await, Value::Integer(-1));
        assert!(take(&proxy, key, "you").await.is_null());
        assert_eq!(proxy.command(&["DEL", key]).await, Value::Integer(1));
    }
    assert!(proxy.wait_for_log("a lock without an expiry stays on the upstream").await.contains("lock:a"));

    // The primaries' holder excludes it, even without a shadow.
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    fleet[3].command(&["DEL", "lock:a"]).await;
    assert_eq!(proxy.command(&["SETNX", "lock:a", "you"]).await, Value::Integer(0));
}

#[apply(simulated)]
async fn a_second_database_locks_on_the_upstream_during_a_claim() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let options = adopting(&fleet).set("adopt", "lock:*,job:*").set("max_ttl_ms", 3_000);
    let (first, second) = (start(options.clone()).await, start(options).await);
    let (mut holder, mut other) = (first.connect().await, second.connect().await);
    holder.call(&["SELECT", "3"]).await;
    let take = |key, value| ["SET", key, value, "NX", "PX", "2900"];

    // A read in the wrong database claims nothing.
    assert!(other.call(&["GET", "lock:a"]).await.is_null());
    assert_eq!(holder.call(&take("lock:a", "me")).await, Value::ok());
    for command in [&["GET", "lock:a"][..], &["DEL", "lock:a"], &take("lock:a", "you")] {
        let refusal = other.call(command).await;
        assert!(refusal.is_error() && refusal.text().contains("a lock of database 3"), "{refusal:?}");
    }

    assert_eq!(other.call(&take("lock:b", "you")).await, Value::ok());
    assert_eq!(fleet[3].command(&["GET", "lock:b"]).await, Value::bulk("you"));
    assert_eq!(holder.call(&take("lock:b", "me")).await, Value::ok());
    assert_eq!(other.call(&["PEXPIRE", "lock:b", "2900"]).await, Value::Integer(1));
    assert_eq!(other.call(&["DEL", "lock:b"]).await, Value::Integer(1));
    assert_eq!(holder.call(&["GET", "lock:b"]).await, Value::bulk("me"));

    assert_eq!(other.call(&take("job:a", "you")).await, Value::ok());
    assert_eq!(second.counter("rlock_granted").await, 1);
    let is_adopted = async || {
        other.call(&["SET", "lock:c", "you", "NX", "PX", "10"]).await;
        second.counter("rlock_granted").await > 1
    };
    eventually(is_adopted, "the claim to end").await;
}

#[apply(simulated)]
async fn of_two_databases_that_claim_a_pattern_at_once_one_gets_it() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxies = [start(adopting(&fleet)).await, start(adopting(&fleet)).await];
    let (mut one, mut other) = (proxies[0].connect().await, proxies[1].connect().await);
    other.call(&["SELECT", "1"]).await;

    let taken = tokio::join!(takes(&mut one, "lock:0", "me"), takes(&mut other, "lock:1", "you"));
    assert_eq!(taken, (true, true));
    assert_eq!(proxies[0].counter("rlock_granted").await + proxies[1].counter("rlock_granted").await, 1);
}

#[apply(simulated)]
async fn pollers_whose_attempts_renew_a_lock_share_its_entry() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let poll = async |_| {
        let mut client = proxy.connect().await;
        for _ in 0..10 {
            transaction(&mut client, &[&["SETNX", "lock:a", "me"], &["EXPIRE", "lock:a", "50"]]).await;
        }
    };
    join_all((0..10).map(poll)).await;

    let entries = async || fleet[3].command(&["GET", "lock:a"]).await.text().matches('=').count();
    eventually(async || entries().await == 1, "one entry").await;
    assert_eq!(proxy.command(&["DEL", "lock:a"]).await, Value::Integer(1));
    vanishes(&fleet[3], "lock:a").await;
}

#[apply(simulated)]
async fn a_direct_clients_expiry_on_a_shadow_ends_no_entry() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());

    let mut direct = fleet[3].connect().await;
    let poll = async {
        for _ in 0..300 {
            assert_eq!(direct.call(&["SETNX", "lock:a", "direct"]).await, Value::Integer(0));
            direct.call(&["EXPIRE", "lock:a", "10"]).await;
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    };
    let rival = async {
        let mut client = proxy.connect().await;
        while !takes(&mut client, "lock:a", "you").await {}
    };
    tokio::select! {
        () = poll => {}
        () = rival => panic!("the rival has the lock"),
    }
}

#[tokio::test]
async fn locks_stay_held_through_an_upgrade_from_the_previous_release() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let older = Proxy::start(former(), adopting(&fleet)).await;
    voters(&older, 3).await;
    assert_eq!(take(&older, "lock:older", "me").await, Value::ok());
    let newer = start(adopting(&fleet)).await;
    assert_eq!(take(&newer, "lock:newer", "me").await, Value::ok());

    for (proxy, key) in [(&older, "lock:newer"), (&newer, "lock:older")] {
        assert!(take(proxy, key, "you").await.is_null());
        assert_eq!(proxy.command(&["PEXPIRE", key, "50000"]).await, Value::Integer(1));
    }

    older.terminate();
    ended(&older).await;
    for key in ["lock:older", "lock:newer"] {
        assert!(!takes_directly(&fleet[3], key).await);
        assert_eq!(release(&newer, key, "me").await, Value::Integer(1));
    }
}

#[tokio::test]
async fn an_upstream_that_is_a_primary_needs_other_keys_for_shadows() {
    for (setting, is_refused) in
        [("adopt_shadows=true", true), ("adopt_shadows=false", false), ("key_prefix=a:", false)]
    {
        let servers = ["check", "--primary=127.0.0.1:1", "--upstream=127.0.0.1:1", "--set=adopt=lock:*"];
        let output = support::run_program(PROXY, &[&servers[..], &["--set", setting]].concat(), &[]).await;
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("would be one key"), is_refused, "{output:?}");
    }
}

/// Dragonfly stops all of its threads for a script with that flag.
#[apply(simulated)]
async fn only_a_write_to_an_undeclared_key_gets_dragonflys_flag() {
    const WAKE: &str = "local list = KEYS[2] or ARGV[1] redis.call('del', KEYS[1], list) \
        redis.call('rpush', list, 1) return redis.call('pexpire', list, 50000) and 1";
    let fleet = Fleet::start(Kind::any(), 4).await;
    let link = Relay::start(fleet[3].address());
    let proxy = start(adopting(&fleet).set("upstream", link.address())).await;
    let mut client = proxy.connect().await;
    link.hold_from("allow-undeclared-keys");

    for command in [&["EVAL", RELEASE, "1", "lock:a", "direct"], &["EVAL", WAKE, "2", "lock:a", "signal"]] {
        assert!(takes_directly(&fleet[3], "lock:a").await);
        assert_eq!(client.call(command).await, Value::Integer(1));
    }

    assert!(takes_directly(&fleet[3], "lock:a").await);
    client.send(&["EVAL", WAKE, "1", "lock:a", "undeclared"]).await;
    link.holding().await;
    link.heal();
    assert_eq!(client.read_reply().await, Value::Integer(1));
    assert_eq!(fleet[3].command(&["LLEN", "undeclared"]).await, Value::Integer(1));
}
