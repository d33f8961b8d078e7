//! A primary fails over behind its address while the old server keeps running, and only one of the two votes.

use support::{Fleet, Kind, Proxy, ProxyOptions, Relay, eventually, unique_key};

use crate::common::{LONGEST_TTL, Lock, counted, granted, patient, primary_field, start, voters};

/// A set of three primaries, plus a fourth server to which the first primary can fail over.
struct Failover {
    fleet: Fleet,
    /// The TCP relay through which proxies reach the first primary. A test redirects it to simulate a failover, which
    /// affects only new connections.
    address: Relay,
}

impl Failover {
    async fn start(kind: Kind) -> Self {
        let fleet = Fleet::start(kind, 4).await;
        Self { address: Relay::start(fleet[0].address()), fleet }
    }

    fn options(&self) -> ProxyOptions {
        self.options_through(&self.address)
    }

    fn options_through(&self, first: &Relay) -> ProxyOptions {
        patient([first.address(), self.fleet[1].address(), self.fleet[2].address()]).set("probe_interval_ms", 100)
    }

    /// Waits until the locks that `proxy` grants are stored on the server with this index, and all three primaries
    /// vote.
    async fn is_used_by(&self, server: usize, proxy: &Proxy) {
        let is_used = async || {
            let key = unique_key("probe");
            proxy.command(&["RLOCK", &key, "1000"]).await;
            self.fleet[server].exists(&key).await
        };
        eventually(is_used, format_args!("the proxy to use server {server}")).await;
        voters(proxy, 3).await;
    }
}

/// Lets two proxies request the same locks in opposite orders. Returns the number of locks granted by exactly one
/// proxy, and the number granted by both.
async fn race(proxies: [&Proxy; 2]) -> (usize, usize) {
    const LOCKS: usize = 200;
    let acquire = async |proxy: &Proxy, order: Vec<usize>| {
        let (mut client, mut won) = (proxy.connect().await, [false; LOCKS]);
        for lock in &order {
            client.send(&["RLOCK", &format!("race:{lock}"), LONGEST_TTL]).await;
        }
        for lock in order {
            won[lock] = Lock::of(&client.read_reply().await).is_some();
        }
        won
    };
    let (first, second) =
        tokio::join!(acquire(proxies[0], (0..LOCKS).collect()), acquire(proxies[1], (0..LOCKS).rev().collect()));
    let count = |holders| (0..LOCKS).filter(|lock| u8::from(first[*lock]) + u8::from(second[*lock]) == holders).count();
    (count(1), count(2))
}

#[tokio::test]
async fn a_proxy_on_the_old_server_moves_to_the_promoted_replica() {
    for &kind in Kind::all() {
        let mut set = Failover::start(kind).await;
        let before = start(set.options()).await;
        let held = granted(&before.command(&["RLOCK", "held", LONGEST_TTL]).await);
        let [old, .., replica] = &mut set.fleet[..] else { unreachable!("four servers") };
        replica.replicate(old).await;
        replica.promote().await;
        set.address.redirect(set.fleet[3].address());

        let after = start(set.options()).await;
        let (once, twice) = race([&before, &after]).await;
        assert!(once > 0 && twice == 0, "{once} locks were granted once and {twice} twice");
        set.is_used_by(3, &before).await;
        assert_eq!(set.fleet[3].get("held").await, Some(held.token));
    }
}

/// After a failover, one proxy uses the primary's new server while another still reaches the old one, as with an
/// outdated DNS cache. The old server must not vote until it has been refilled.
#[tokio::test]
async fn a_superseded_server_votes_again_only_after_a_refill() {
    let set = Failover::start(Kind::any()).await;
    let stuck = start(set.options()).await;
    let other_route = Relay::start(set.fleet[0].address());
    let moved = start(set.options_through(&other_route)).await;
    other_route.redirect(set.fleet[3].address());
    other_route.cut();

    stuck.wait_for_log("two servers answer for this member").await;
    eventually(async || primary_field(&stuck, 0, "state").await == "superseded", "the state `superseded`").await;
    let held = granted(&moved.command(&["RLOCK", "held", LONGEST_TTL]).await);
    let (once, twice) = race([&stuck, &moved]).await;
    assert!(once > 0 && twice == 0, "{once} locks were granted once and {twice} twice");

    stuck.wait_for_log("failed back").await;
    voters(&stuck, 3).await;
    assert_eq!(set.fleet[0].get("held").await, Some(held.token));
    other_route.redirect(set.fleet[0].address());
    set.is_used_by(0, &moved).await;
}

#[tokio::test]
async fn a_late_proxy_does_not_blame_the_new_master_for_the_old_ones_role() {
    let mut set = Failover::start(Kind::any()).await;
    let early_route = Relay::start(set.fleet[0].address());
    let late = start(set.options()).await;
    let early = start(set.options_through(&early_route)).await;
    early_route.redirect(set.fleet[3].address());
    early_route.cut();
    set.is_used_by(3, &early).await;
    let [old, .., new] = &mut set.fleet[..] else { unreachable!("four servers") };
    old.replicate(new).await;
    eventually(async || primary_field(&late, 0, "state").await == "replica", "the role to be noticed").await;
    let marker = set.fleet[3].get("redlock-proxy:marker").await;
    set.address.redirect(set.fleet[3].address());
    set.is_used_by(3, &late).await;
    assert_eq!(set.fleet[3].get("redlock-proxy:marker").await, marker);
}

#[tokio::test]
async fn a_server_that_only_open_connections_reach_is_a_source_for_a_refill() {
    let mut set = Failover::start(Kind::any()).await;
    let proxy = start(set.options()).await;
    let held = granted(&proxy.command(&["RLOCK", "held", LONGEST_TTL]).await);
    set.address.redirect(set.fleet[3].address());
    set.fleet[1].restart().await;
    counted(&proxy, "refills", 1).await;
    assert_eq!(set.fleet[1].get("held").await, Some(held.token));
    proxy.wait_for_log("its address now leads to another server").await;
}
