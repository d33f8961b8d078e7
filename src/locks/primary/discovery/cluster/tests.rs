use std::ops::RangeInclusive;

use super::*;

#[test]
fn without_epochs_the_majority_outvotes_a_deposed_master() {
    let at = |host: &str| Address::Tcp { host: host.to_owned(), port: 1 };
    for (epoch, expected) in [(1, "new"), (7, "old")] {
        let reports = [("old", "old"), ("b", "new"), ("c", "new")].map(|(from, master)| {
            let master = Node { id: master.to_owned(), address: at(master), alias: None };
            let shards = vec![Shard { master, replicas: Vec::new(), slots: vec![RangeInclusive::new(0, 9)] }];
            Report { from: Endpoint::at(at(from)), topology: Topology { is_up: true, epoch, shards } }
        });
        assert_eq!(owner(5, Some(&at("old")), &reports).expect("the slot has an owner").1.master.id, expected);
    }
}
