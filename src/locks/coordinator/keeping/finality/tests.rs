use super::*;

/// The error would otherwise blame a healthy primary for not answering.
#[test]
fn a_primary_that_does_not_confirm_has_still_answered() {
    let quorum = Quorum::majority(3).expect("a small set");
    let mut tally = Confirmations::new(|_, vote| matches!(vote, RepairVote::Present(_)));
    let votes = [RepairVote::Present(Duration::from_secs(1)), RepairVote::Occupied, RepairVote::Unknown];
    for (node, vote) in quorum.nodes().zip(votes) {
        assert!(!tally.count(node, vote, quorum));
    }
    assert_eq!((tally.nodes.len(), tally.answered.len()), (1, 2));
}
