//! A proxy does not start without a pattern whose locks are held on the primaries.

use support::{Cluster, Feature, Fleet, Kind, Proxy, ProxyOptions, Value, free_port};

use super::{adopting, lacking};
use crate::adopt::hashes::ENTER;
use crate::adopt::{release, take};
use crate::cluster::options;
use crate::common::{PROXY, ended, patient, start};

async fn assert_refused(options: ProxyOptions, lock: &str) {
    let (status, log) = Proxy::fails(PROXY, free_port(), &options).await;
    assert_eq!(status.code(), Some(78), "{log}");
    assert!(log.contains(&format!("lock '{lock}' is held")) && log.contains("add 'lock:*' to `adopt`"), "{log}");
}

async fn assert_serves(options: ProxyOptions) {
    assert_eq!(start(options).await.command(&["SET", "data", "text"]).await, Value::ok());
}

#[apply(simulated)]
async fn a_pattern_cannot_be_dropped_while_its_lock_is_held() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());

    assert_refused(lacking(&fleet), "lock:a").await;
    assert_refused(lacking(&fleet).set("adopt", "lock:b*,job:*"), "lock:a").await;
    assert_refused(lacking(&fleet).set("adopt_pending", "lock*"), "lock:a").await;
    assert_eq!(proxy.command(&["PEXPIRE", "lock:a", "50000"]).await, Value::Integer(1));

    // The refused proxies have moved no lock to the upstream.
    assert_eq!(take(&proxy, "lock:b", "me").await, Value::ok());
    assert_eq!(proxy.counter("adopted_upstream_commands").await, 0);

    assert_eq!(proxy.command(&["DEL", "lock:a", "lock:b"]).await, Value::Integer(2));
    assert_serves(lacking(&fleet)).await;
}

#[apply(simulated)]
async fn an_earlier_configuration_is_refused_also_without_shadows() {
    for has_shadows in [true, false] {
        let fleet = Fleet::start(Kind::any(), 4).await;
        let with = |patterns| lacking(&fleet).set("adopt", patterns).set("adopt_shadows", has_shadows);
        let earlier = start(with("job:*").set("max_ttl_ms", 600_000)).await;
        earlier.terminate();
        ended(&earlier).await;

        let proxy = start(with("job:*,lock:*")).await;
        assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
        assert_refused(with("job:*"), "lock:a").await;
    }
}

#[apply(simulated)]
async fn a_switched_pattern_waits_for_a_proxy_that_lacks_it() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(lacking(&fleet).set("adopt_pending", "lock:*")).await;
    assert_eq!(proxy.command(&["RLOCKS", "ADOPTION", "lock:*", "SWITCH"]).await, Value::ok());

    let old = start(lacking(&fleet)).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    assert_eq!(release(&old, "lock:a", "me").await, Value::Integer(1));
    assert_eq!(proxy.counter("adopt_differing_proxies").await, 1);
}

#[apply(simulated)]
async fn a_switch_reports_a_known_proxy_that_lacks_its_pattern() {
    let fleet = Fleet::start(Kind::any(), 4).await;
    let pending = || lacking(&fleet).set("adopt_pending", "lock:*");
    let first = start(pending()).await;
    assert_eq!(first.command(&["RLOCKS", "ADOPTION", "lock:*", "SWITCH"]).await, Value::ok());

    let old = start(lacking(&fleet)).await;
    let later = start(pending()).await;
    let line = later.wait_for_log("another proxy lacks a pattern").await;
    assert!(line.contains("lock:*") && line.contains(&old.port().to_string()), "{line}");
}

#[apply(simulated)]
async fn one_stranded_lock_is_found_among_many_others() {
    const LOCKS: usize = 600;
    let fleet = Fleet::start(Kind::any(), 4).await;
    let proxy = start(adopting(&fleet)).await;
    let mut client = proxy.connect().await;
    for number in 0..LOCKS {
        client.send(&["SET", &format!("lock:job:{number}"), "me", "NX", "EX", "50"]).await;
        client.send(&["RLOCK", &format!("lock:native:{number}"), "50000"]).await;
    }
    assert!(client.read_replies(2 * LOCKS).await.iter().all(|reply| !reply.is_null() && !reply.is_error()));

    assert_eq!(take(&proxy, "lock:sole", "me").await, Value::ok());
    assert_refused(lacking(&fleet).set("adopt", "lock:job:*"), "lock:sole").await;
}

#[apply(simulated)]
async fn the_only_proxy_needs_its_pattern_after_a_crash() {
    let mut fleet = Fleet::start(Kind::any(), 4).await;
    let prefixed = |options: ProxyOptions| options.set("key_prefix", "a*b:");
    let proxy = start(prefixed(adopting(&fleet))).await;
    proxy.command(&["EVAL", ENTER, "1", "lock:hash", "me", "50000"]).await;
    crate::common::settled(&proxy).await;
    proxy.kill();
    proxy.wait_exit().await;
    fleet[0].kill();
    assert_refused(prefixed(lacking(&fleet)), "lock:hash").await;

    // The remedy in the message.
    let proxy = Proxy::start(PROXY, prefixed(lacking(&fleet).set("adopt_pending", "lock:*"))).await;
    assert_eq!(proxy.command(&["DEL", "lock:hash"]).await, Value::Integer(1));
    Proxy::start(PROXY, prefixed(lacking(&fleet))).await.wait_ready().await;
}

#[tokio::test]
async fn a_missing_pattern_is_found_on_a_cluster() {
    let kind = Kind::any_with(Feature::ClusterBus);
    let (cluster, upstream) = tokio::join!(Cluster::start(kind, 3, 0), Fleet::start(kind, 1));
    let lacking = options(cluster.seeds()).set("upstream", upstream[0].address());
    let proxy = start(lacking.clone().set("adopt", "lock:*")).await;
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
    assert_refused(lacking, "lock:a").await;
}

#[apply(simulated)]
async fn a_proxy_that_strands_no_holder_starts() {
    let fleet = Fleet::start(Kind::any(), 5).await;
    let proxy = start(adopting(&fleet)).await;
    assert!(!proxy.command(&["RLOCK", "lock:native", "50000"]).await.is_null());
    assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());

    assert_serves(lacking(&fleet).set("upstream", fleet[4].address())).await;
    assert_serves(lacking(&fleet).set("adopt", "lock*")).await;
    assert_serves(lacking(&fleet).set("adopt_pending", "lock:*")).await;
    start(patient(&fleet.addresses()[..3])).await.wait_ready().await;

    // Neither a lock of `RLOCK` nor one on the upstream needs the pattern.
    assert_eq!(release(&proxy, "lock:a", "me").await, Value::Integer(1));
    assert_eq!(proxy.command(&["SETNX", "lock:b", "me"]).await, Value::Integer(1));
    assert_serves(lacking(&fleet)).await;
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
async fn a_start_with_unchanged_patterns_scans_no_primary() {
    for options in [lacking, adopting] {
        let fleet = Fleet::start(Kind::any(), 4).await;
        let proxy = start(options(&fleet)).await;
        assert_eq!(take(&proxy, "lock:a", "me").await, Value::ok());
        assert_serves(options(&fleet)).await;
        assert_eq!(fleet[0].calls("scan").await, 0);
    }
}
