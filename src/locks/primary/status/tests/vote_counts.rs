use std::time::Duration;

use super::*;

#[test]
fn a_reason_is_counted_under_its_name() {
    let counts = VoteCounts::default();
    counts.add(None);
    for (reason, name) in [
        (NoVoteReason::TimedOut(Duration::ZERO), "timed_out"),
        (NoVoteReason::Replica, "replica"),
        (NoVoteReason::Loading, "loading"),
        (NoVoteReason::Sentinel, "sentinel"),
        (NoVoteReason::ClusterNode, "cluster_node"),
        (NoVoteReason::Other("what".into()), "other"),
    ] {
        let of = |values: [u64; VOTES.len()]| VOTES.iter().zip(values).find(|(vote, _)| **vote == name);
        assert_eq!(of(counts.values()), Some((&name, 0)));
        counts.add(Some(&reason));
        assert_eq!(of(counts.values()), Some((&name, 1)));
    }
    assert_eq!(counts.values()[0], 1);
}
