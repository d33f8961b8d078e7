//! A `run` that waits leaves a proxy that cannot grant the lock, and stays in the queue of one that can.

use support::{Direction, Fault, Kind, Proxy, Relay, Value, eventually, unique_key};
use tokio::process::Child;

use super::{another_proxy, cut_off, ended, output, queued, rig, run};
use crate::common::{Rig, granted};

/// A held lock, and a `run` that waits for it.
struct Standby {
    key: String,
    token: String,
    process: Child,
}

impl Standby {
    /// Returns once the standby waits at `first`. Its job lasts until after a renewal.
    async fn start(proxies: &[String], first: &Proxy) -> Self {
        let key = unique_key("standby");
        let token = granted(&first.command(&["RLOCK", &key, "60000"]).await).token;
        let words = ["--ttl", "6s", "--wait", "365d", &key, "sleep", "2.5"];
        let process = run(&proxies.join(","), &words).spawn().expect("it starts");
        queued(first, &key, 1).await;
        Self { key, token, process }
    }

    async fn succeeds_through(self, proxy: &Proxy) {
        queued(proxy, &self.key, 1).await;
        assert_eq!(proxy.command(&["RUNLOCK", &self.key, &self.token]).await, Value::Integer(1));
        let ended = output(self.process).await;
        assert_eq!(ended.status, Some(0), "{ended:?}");
    }
}

#[tokio::test]
async fn a_standby_leaves_a_frozen_proxy() {
    let rig = rig().await;
    let frozen = another_proxy(rig).await;
    let proxies = [frozen.address(), rig.proxy.address()];
    let standby = Standby::start(&proxies, &frozen).await;
    frozen.pause();
    let newcomer = ended(run(&proxies.join(","), &["--ttl", "6s", "--wait", "1h", &unique_key("free"), "true"]));
    let (newcomer, ()) = tokio::join!(newcomer, standby.succeeds_through(&rig.proxy));
    assert_eq!(newcomer.status, Some(0));
}

#[tokio::test]
async fn a_standby_leaves_a_frozen_proxy_behind_a_load_balancer() {
    let rig = rig().await;
    let frozen = another_proxy(rig).await;
    let balancer = Relay::start(frozen.address());
    let standby = Standby::start(&[balancer.address()], &frozen).await;
    balancer.redirect(rig.proxy.address());
    frozen.pause();
    standby.succeeds_through(&rig.proxy).await;
}

#[tokio::test]
async fn a_standby_leaves_a_proxy_without_a_quorum() {
    let rig = rig().await;
    let isolated = Rig::shared_relayed(Kind::all()[0], 3, &[]).await;
    let standby = Standby::start(&[isolated.proxy.address(), rig.proxy.address()], &isolated.proxy).await;
    cut_off(&isolated).await;
    standby.succeeds_through(&rig.proxy).await;
}

/// The unreachable proxy never learns that its client has left, and keeps trying to get the lock for it.
#[tokio::test]
async fn a_request_left_behind_a_partition_does_not_end_the_job() {
    let rig = rig().await;
    let (unreachable, other) = (another_proxy(rig).await, another_proxy(rig).await);
    let path = Relay::start(unreachable.address());
    let standby = Standby::start(&[path.address(), other.address()], &unreachable).await;
    path.set_both(Fault::BlackHole);
    // Paused only so that it does not win the lock first.
    unreachable.pause();
    let resume = async {
        eventually(async || other.counter("wait_granted").await == 1, "the standby to get the lock").await;
        unreachable.resume();
    };
    tokio::join!(standby.succeeds_through(&other), resume);
}

#[tokio::test]
async fn a_standby_never_leaves_the_queue_of_a_healthy_proxy() {
    let (rig, key) = (rig().await, unique_key("standby"));
    let proxy = another_proxy(rig).await;
    let path = Relay::start(proxy.address());
    let token = granted(&proxy.command(&["RLOCK", &key, "60000", "SHARED"]).await).token;
    let proxies = format!("{},{}", path.address(), rig.proxy.address());
    let writer = run(&proxies, &["--ttl", "12s", "--wait", "1m", &key, "true"]).spawn().expect("it starts");
    queued(&proxy, &key, 1).await;
    // This reader would get the lock if the writer left the queue even for a moment.
    let mut reader = proxy.connect().await;
    reader.send(&["RLOCK", &key, "60000", "SHARED", "WAIT", "60000"]).await;
    for _ in 0..4 {
        let sent = path.bytes(Direction::ToServer);
        eventually(async || path.bytes(Direction::ToServer) > sent, "a probe").await;
    }
    queued(&proxy, &key, 2).await;
    assert_eq!(proxy.command(&["RUNLOCK", &key, &token]).await, Value::Integer(1));
    assert_eq!(output(writer).await.status, Some(0));
    granted(&reader.read_reply().await);
}

/// The relay keeps its connection to the proxy, as a balancer does.
#[tokio::test]
async fn a_standby_whose_host_vanishes_leaves_the_queue() {
    let proxy = &rig().await.proxy;
    let balancer = Relay::start(proxy.address());
    let standby = Standby::start(&[balancer.address()], proxy).await;
    balancer.set_both(Fault::BlackHole);
    queued(proxy, &standby.key, 0).await;
}

#[tokio::test]
async fn a_standby_keeps_its_place_from_one_wait_to_the_next() {
    let proxy = another_proxy(rig().await).await;
    let standby = Standby::start(&[proxy.address()], &proxy).await;
    let mut later = proxy.connect().await;
    later.send(&["RLOCK", &standby.key, "60000", "WAIT", "60000"]).await;
    eventually(async || proxy.counter("wait_expired").await > 0, "a WAIT to run out").await;
    queued(&proxy, &standby.key, 2).await;

    proxy.command(&["RUNLOCK", &standby.key, &standby.token]).await;
    eventually(async || proxy.counter("wait_granted").await > 0, "a grant").await;
    let found = proxy.command(&["RINSPECT", &standby.key]).await;
    assert!(found.field("owner").is_some_and(|owner| !owner.is_null()), "{found:?}");
}
