use super::*;

fn node(index: usize) -> NodeId {
    NodeId::new(index).expect("below nine")
}

#[test]
fn vote_is_free_when_its_holder_became_another_server() {
    let server_runs = ServerRuns::new(2);
    assert_eq!(server_runs.claim(node(0), "a"), Claim::Same);
    assert_eq!(server_runs.claim(node(0), "b"), Claim::Changed);
    assert_eq!(server_runs.claim(node(1), "a"), Claim::Same);
    assert_eq!(server_runs.claim(node(0), "a"), Claim::DuplicateOf(node(1)));
    // The duplicate gave up its previous claim.
    assert_eq!(server_runs.claim(node(1), "b"), Claim::Changed);
}
