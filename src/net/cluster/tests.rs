//! Tests of parsing the replies to `CLUSTER INFO` and `CLUSTER SLOTS`.

use bytes::Bytes;

use super::*;

fn bulk(text: &'static str) -> Answer {
    Answer::Bulk(Bytes::from_static(text.as_bytes()))
}

fn node(host: Answer, id: &'static str, others: &[&'static str]) -> Answer {
    let others = Answer::Array(others.iter().copied().map(bulk).collect());
    Answer::Array(vec![host, Answer::Integer(7000), bulk(id), others])
}

fn range(first: i64, last: i64, master: &'static str) -> Answer {
    Answer::Array(vec![Answer::Integer(first), Answer::Integer(last), node(bulk(master), master, &[])])
}

#[test]
fn shards_are_merged_and_ordered_by_their_lowest_slot() {
    let ranges =
        [range(200, 16_383, "b"), range(100, 199, "a"), range(0, 99, "b"), range(0, 70_000, "c"), Answer::Null];
    let info = bulk("cluster_state:fail\r\ncluster_current_epoch:12\r\n");
    let topology = Topology::parse(&info, &ranges, &"seed:1".parse().expect("an address"));
    assert_eq!((topology.is_up, topology.epoch, topology.shards.len()), (false, 12, 2));
    let owner = |slot| topology.owner(slot).map(|(index, shard)| (index, shard.master.id.as_str()));
    assert_eq!([0, 100, 199, 200].map(owner), [Some((0, "b")), Some((1, "a")), Some((1, "a")), Some((0, "b"))]);
}

#[test]
fn a_node_is_reached_at_its_announced_endpoint() {
    for (seed, preferred, others, expected) in [
        ("seed:1", bulk("10.0.0.1"), &["hostname", "a.internal"][..], Some("10.0.0.1:7000")),
        ("rediss://seed:1", bulk("10.0.0.1"), &["hostname", "a.internal"], Some("10.0.0.1:7000")),
        ("rediss://seed:1", bulk("10.0.0.1"), &["hostname", ""], Some("10.0.0.1:7000")),
        ("seed:1", bulk("a.internal"), &["ip", "10.0.0.1"], Some("a.internal:7000")),
        ("seed:1", bulk("?"), &["ip", "::1"], Some("[::1]:7000")),
        ("seed:1", bulk("?"), &[], None),
        ("seed:1", bulk(""), &[], Some("seed:7000")),
        ("seed:1", Answer::Null, &["ip", "10.0.0.1"], Some("seed:7000")),
        ("seed:1", bulk("a\r\nb"), &[], None),
    ] {
        let parsed = Node::parse(&node(preferred.clone(), "id", others), &seed.parse().expect("an address"));
        assert_eq!(parsed.map(|node| node.address.to_string()).as_deref(), expected, "{seed} {preferred:?} {others:?}");
    }
}
