use super::*;

#[test]
fn every_stale_connection_is_killed() {
    let mut stale = StaleConnections::default();
    stale.add(7, "a");
    // The next link was lost before its kill was answered.
    stale.add(9, "a");
    assert_eq!(stale.next_to_kill("a"), Some(7));
    stale.forget(7);
    assert_eq!(stale.next_to_kill("a"), Some(9));
    stale.forget(9);
    assert_eq!(stale.next_to_kill("a"), None);
}

#[test]
fn connections_of_another_process_are_not_killed() {
    let mut stale = StaleConnections::default();
    stale.add(7, "a");
    assert_eq!(stale.next_to_kill("b"), None);
    stale.add(3, "b");
    assert_eq!(stale.next_to_kill("b"), Some(3));
}
