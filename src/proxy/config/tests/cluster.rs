//! The keys that make hash slots of a Redis Cluster the primaries.

use super::*;

fn one_seed() -> Given {
    nothing().flag("cluster", "a:1")
}

fn slots(given: &Given) -> Vec<u16> {
    given.config().primaries.iter().filter_map(PrimaryAddress::slot).collect()
}

/// Proxies of all versions must choose the same Redis Cluster hash slots as their primaries. Otherwise they would store
/// locks in different slots, and could grant the same lock twice.
#[test]
fn the_default_slots_never_change() {
    assert_eq!(slots(&one_seed()), [2730, 8192, 13653]);
    assert_eq!(slots(&one_seed().flag("cluster_members", "5")), [1638, 4915, 8192, 11468, 14745]);
    assert_eq!(one_seed().warnings(), [""; 0]);
}

#[test]
fn the_cluster_may_be_given_in_every_source() {
    let with_rest =
        |given: Given| given.flag("cluster_slots", "0, 7, 16383").flag("cluster_address_map", "{'x:1': 'y:2'}");
    let flags = with_rest(nothing().flag("cluster", "a:1,b:2"));
    let primaries = flags.config().primaries;
    assert_eq!(primaries.iter().map(ToString::to_string).collect::<Vec<_>>(), ["slot:0", "slot:7", "slot:16383"]);
    for source in SOURCES {
        assert_eq!(with_rest(nothing().key(source, &keys::CLUSTER, "['a:1', 'b:2']")).config().primaries, primaries);
        assert_eq!(slots(&one_seed().key(source, &keys::CLUSTER_SLOTS, "[1, 2, 3]")), [1, 2, 3]);
        assert_eq!(slots(&one_seed().key(source, &keys::CLUSTER_SLOTS, "9")), [9]);
    }
    assert_eq!(nothing().file(flags.yaml()).config().primaries, primaries);
    assert_eq!(slots(&nothing().file("cluster: a:1\n")).len(), 3);
}

#[test]
fn mistakes_are_refused_with_advice() {
    for (given, advice) in [
        (three_primaries().flag("cluster", "a:1"), "conflicts with `primaries`"),
        (three_primaries().flag("cluster_slots", "1,2,3"), "requires `cluster`"),
        (three_primaries().flag("cluster_members", "5"), "requires `cluster`"),
        (nothing().flag("cluster", "redis://a:1/2"), "only database 0"),
        (nothing().flag("cluster", "unix:/run/redis.sock"), "write host:port"),
        (nothing().flag("cluster", "a:1,a:1"), "listed twice"),
        (nothing().flag("cluster", "a:1,redis://:hidden@b:1"), "other credentials or TLS settings than the first"),
        (one_seed().flag("cluster_slots", "1,2,16384"), "16384 is out of range"),
        (one_seed().flag("cluster_slots", "1,2,1"), "1 is listed twice"),
        (one_seed().flag("cluster_slots", "0-5460"), "is not an integer"),
        (one_seed().flag("cluster_slots", "0,1,2,3,4,5,6,7,8,9"), "has 10 entries"),
        (one_seed().flag("cluster_slots", "1,2,3").flag("cluster_members", "5"), "but cluster_members is 5"),
        (one_seed().flag("cluster_address_map", "a:1"), "'announced:6379': 'reachable:6379'"),
        (one_seed().flag("quarantine", "off"), "loses locks in every failover"),
    ] {
        let refusal = given.refusal();
        assert!(refusal.contains(advice) && !refusal.contains("hidden"), "{advice}: {refusal}");
    }
}

#[test]
fn reload_renews_the_password_of_every_node() {
    let load =
        |password: &str| nothing().flag("cluster", &format!("redis://:{password}@a:1,b:1")).load().expect("valid");
    let mut running = load("old");
    let PrimaryAddress::Slot { cluster, .. } = running.config.primaries[2].clone() else { panic!("not a slot") };
    let node = cluster.node("c:1".parse().expect("an address"));
    assert_eq!(running.reload(load("new")), Changes { now: vec!["cluster"], at_restart: Vec::new() });
    for endpoint in [&node, &cluster.seeds[1]] {
        assert_eq!(endpoint.password.as_ref().map(Secret::expose).as_deref(), Some("new"));
    }
}
