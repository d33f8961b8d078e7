//! The keys that each release has stored open whole.
//!
//! Each test loads one scene of [every release's dump](../formats/README.md) into fresh servers.

mod dump;

use support::{Fleet, Kind, Proxy, ProxyOptions, Server, ServerOptions, Value, eventually};

use self::dump::{Holder, Scene};
use crate::common::texts::reason;
use crate::common::{PROXY, granted, patient, settled, start, voters};
use crate::eviction::{overflow, start_caches};

/// The ttl of the dumps' locks, and their `max_ttl_ms`. No test outlasts a lock or a quarantine.
const HOUR: &str = "3600000";

/// Four servers with a scene's keys. The first three are the primaries, and the last is the upstream.
struct Opened {
    scene: Scene,
    fleet: Fleet,
}

impl Opened {
    async fn new(scene: Scene) -> Self {
        Self::on(scene, Fleet::start(Kind::any(), 4).await).await
    }

    async fn on(scene: Scene, mut fleet: Fleet) -> Self {
        // A membership record lists its names in order.
        fleet.sort_by_key(Server::address);
        scene.load(&fleet.iter().collect::<Vec<_>>()).await;
        Self { scene, fleet }
    }

    /// With `new_set: wait`, a set whose markers are not understood does not vote.
    fn options(&self) -> ProxyOptions {
        let options = patient(&self.fleet.addresses()[..3]).set("upstream", self.fleet[3].address());
        options.set("new_set", "wait").set("max_ttl_ms", HOUR).set("probe_interval_ms", 100)
    }

    async fn proxy(&self) -> Proxy {
        start(self.options().set("adopt", "lock:*")).await
    }
}

async fn call(proxy: &Proxy, command: &str) -> Value {
    let reply = proxy.command(&command.split(' ').collect::<Vec<_>>()).await;
    assert!(!reply.is_error(), "{command}: {reply:?}");
    reply
}

async fn assert_held(proxy: &Proxy, scene: &Scene) {
    for holder in &scene.holders {
        assert!(call(proxy, &holder.rival()).await.is_null(), "{holder:?} has a second holder");
    }
}

async fn assert_extended(proxy: &Proxy, scene: &Scene) {
    for holder in &scene.holders {
        let reply = call(proxy, &holder.extension()).await;
        assert!(matches!(reply, Value::Integer(1..)), "{holder:?}: {reply:?}");
        if holder.kind == "string" {
            assert_eq!(call(proxy, &format!("GET {}", holder.key)).await, Value::bulk(&holder.token));
        } else if holder.kind == "hash" {
            assert_eq!(call(proxy, &format!("HGET {} {}", holder.key, holder.token)).await, Value::bulk("2"));
        }
    }
}

async fn assert_released(proxy: &Proxy, scene: &Scene) {
    for holder in &scene.holders {
        let reply = call(proxy, &holder.release()).await;
        assert!(matches!(reply, Value::Integer(1..)), "{holder:?}: {reply:?}");
    }
}

/// Takes each lock of the scene through the rest of its life, and then grants it again.
async fn assert_locks_go_on(proxy: &Proxy, scene: &Scene) {
    assert!(!scene.holders.is_empty());
    assert_held(proxy, scene).await;
    assert_extended(proxy, scene).await;
    assert_held(proxy, scene).await;
    assert_released(proxy, scene).await;
    settled(proxy).await;

    for (key, last) in &scene.fences {
        let next = call(proxy, &format!("RLOCK {key} {HOUR} FENCE")).await;
        assert!(next.items()[2].integer() > *last, "{next:?} follows {last}");
        call(proxy, &format!("RUNLOCK {key} {}", next.items()[0].text())).await;
        settled(proxy).await;
    }

    let mut rivals: Vec<_> = scene.holders.iter().map(Holder::rival).collect();
    rivals.dedup();
    for rival in rivals {
        assert!(!call(proxy, &rival).await.is_null(), "{rival}");
    }
}

#[tokio::test]
async fn locks_counters_and_members_go_on() {
    for &kind in Kind::all() {
        for scene in Scene::all("locks") {
            let set = Opened::on(scene, Fleet::start(kind, 4).await).await;
            let proxy = set.proxy().await;
            assert_locks_go_on(&proxy, &set.scene).await;
            assert_eq!(proxy.counter("quarantines").await, 0);
        }
    }
}

#[tokio::test]
async fn locks_and_counters_are_refilled() {
    for scene in Scene::all("locks") {
        let mut set = Opened::new(scene).await;
        let proxy = set.proxy().await;
        for index in 0..2 {
            set.fleet[index].flushall().await;
            eventually(async || proxy.counter("refills").await > index as u64, "the refill").await;
            voters(&proxy, 3).await;
        }

        // Only the copies are left.
        set.fleet[2].kill();
        voters(&proxy, 2).await;
        assert_held(&proxy, &set.scene).await;
        assert_extended(&proxy, &set.scene).await;
        for (key, last) in &set.scene.fences {
            assert_eq!(set.fleet[0].get(format!("redlock-proxy:fence:{key}")).await, Some(last.to_string()));
        }
    }
}

#[tokio::test]
async fn locks_on_a_cluster_go_on() {
    let cluster = crate::cluster::masters(Kind::any(), 3).await;
    for scene in Scene::all("cluster") {
        scene.load(&[&cluster[0], &cluster[1], &cluster[2]]).await;
        let options = crate::cluster::options(cluster.seeds()).set("new_set", "wait").set("max_ttl_ms", HOUR);
        assert_locks_go_on(&start(options).await, &scene).await;
    }
}

#[tokio::test]
async fn a_lock_goes_on_after_an_unfinished_repair() {
    for scene in Scene::all("repair") {
        let set = Opened::new(scene).await;
        assert_locks_go_on(&set.proxy().await, &set.scene).await;
    }
}

#[tokio::test]
async fn a_veto_still_forbids_refills() {
    for scene in Scene::all("veto") {
        let mut set = Opened::new(scene).await;
        let proxy = set.proxy().await;
        set.fleet[0].flushall().await;
        let is_vetoed = async || format!("{:?}", call(&proxy, "RPRIMARIES").await).contains(reason::REFILL_VETOED);
        eventually(is_vetoed, "the veto to be reported").await;
        assert_locks_go_on(&proxy, &set.scene).await;
    }
}

#[tokio::test]
async fn a_grace_period_goes_on() {
    for scene in Scene::all("grace") {
        let set = Opened::new(scene).await;
        let proxy = Proxy::start(PROXY, set.options()).await;
        for holder in &set.scene.holders {
            let reclaim = call(&proxy, &format!("{} WITHIN 60000", holder.extension())).await;
            assert!(reclaim.integer() > 0, "{holder:?}");
            assert!(set.fleet.holding(&holder.key).await >= 2, "{holder:?} is on no quorum");
        }
        assert!(proxy.command(&["RLOCK", "another", HOUR]).await.is_error_with("NOQUORUM"));
        assert_released(&proxy, &set.scene).await;
    }
}

#[tokio::test]
async fn a_blocker_blocks_only_its_key() {
    for scene in Scene::all("blocker") {
        let set = Opened::new(scene).await;
        let proxy = set.proxy().await;
        assert_held(&proxy, &set.scene).await;
        let extension = set.scene.holders[0].extension();
        let reply = proxy.command(&extension.split(' ').collect::<Vec<_>>()).await;
        assert!(reply.is_error_with("NOQUORUM"), "it may still be the holder: {reply:?}");
        granted(&call(&proxy, "RLOCK another 60000").await);
    }
}

#[tokio::test]
async fn a_recorded_eviction_is_no_second_loss() {
    for scene in Scene::all("evictions") {
        let mut fleet = start_caches(4).await;
        fleet.sort_by_key(Server::address);
        overflow(&fleet[2]).await;

        let set = Opened::on(scene, fleet).await;
        let proxy = set.proxy().await;
        assert_locks_go_on(&proxy, &set.scene).await;
        assert_eq!(proxy.counter("quarantines").await, 0);
    }
}

#[tokio::test]
async fn a_release_that_missed_a_primary_stays_final() {
    for scene in Scene::all("tombstones") {
        let mut set = Opened::new(scene).await;
        let proxy = set.proxy().await;
        let (adopted, own): (Vec<_>, Vec<_>) = set.scene.holders.iter().partition(|it| it.kind == "string");
        for holder in own {
            assert!(call(&proxy, &holder.extension()).await.is_null(), "{holder:?}");
            granted(&call(&proxy, &holder.rival()).await);
        }

        // Only the tombstone now shows that the record on the third primary is not on a majority.
        set.fleet[0].kill();
        voters(&proxy, 2).await;
        for holder in adopted {
            assert!(call(&proxy, &format!("GET {}", holder.key)).await.is_null(), "{holder:?}");
        }
    }
}

#[tokio::test]
async fn seals_vouch_for_a_restart() {
    let kind = Kind::any_with(support::Feature::AppendOnlyFile);
    for scene in Scene::all("seals") {
        let mut set = Opened::on(scene, Fleet::start_with(kind, 4, ServerOptions::syncing()).await).await;
        for server in &mut set.fleet[..3] {
            server.restart().await;
        }
        let proxy = start(set.options().set("trust_disk", "on")).await;
        assert_locks_go_on(&proxy, &set.scene).await;
    }
}

#[tokio::test]
async fn a_clock_step_still_holds_grants_back() {
    for scene in Scene::all("clock_step") {
        let set = Opened::new(scene).await;
        let proxy = set.proxy().await;
        proxy.wait_for_log("grants are held back").await;
        assert_locks_go_on(&proxy, &set.scene).await;
    }
}

#[tokio::test]
async fn a_stored_switch_and_its_flags_are_ignored() {
    for scene in Scene::all("switch") {
        let set = Opened::new(scene).await;
        for (key, pending) in [("lock:relayed", "other:*"), ("lock:pending", "lock:*")] {
            let proxy = start(set.options().set("adopt_pending", pending)).await;
            call(&proxy, &format!("SET {key} me NX PX {HOUR}")).await;
            assert_eq!(set.fleet[3].get(key).await.as_deref(), Some("me"));
        }
        assert_locks_go_on(&set.proxy().await, &set.scene).await;
    }
}

#[tokio::test]
async fn shadows_still_exclude_direct_clients() {
    for scene in Scene::all("shadows") {
        let set = Opened::new(scene).await;
        let proxy = set.proxy().await;
        assert_extended(&proxy, &set.scene).await;
        for holder in &set.scene.holders {
            assert!(set.fleet[3].exists(&holder.key).await, "{holder:?}");
        }
        assert_locks_go_on(&proxy, &set.scene).await;
    }
}

#[tokio::test]
async fn auxiliary_locks_go_on() {
    for scene in Scene::all("auxiliary") {
        let set = Opened::new(scene).await;
        assert_locks_go_on(&set.proxy().await, &set.scene).await;
    }
}

#[tokio::test]
async fn a_max_ttl_that_is_being_lowered_says_which_locks_are_long() {
    for scene in Scene::all("lowering") {
        let set = Opened::new(scene).await;
        let proxy = set.proxy().await;
        let refused = proxy.command(&["RLOCK", "another", "4000000"]).await;
        assert!(refused.is_error_with("NOQUORUM young set"), "{refused:?}");
        assert_locks_go_on(&proxy, &set.scene).await;
        assert_eq!(proxy.counter("quarantines").await, 0);
    }
}
