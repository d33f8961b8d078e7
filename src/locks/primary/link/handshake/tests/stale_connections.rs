use super::*;

#[test]
fn every_stale_connection_is_killed() {
    let mut stale = StaleConnections::default();
    stale.add(7, "a");
    // The next link was lost before its kill was answered.
    stale.add(9, "a");
    assert_eq!(stale.next_to_kill("a"), Some(7));
    stale.killed(7, Some(0));
    assert_eq!(stale.next_to_kill("a"), Some(9));
    stale.killed(9, Some(0));
    assert_eq!(stale.next_to_kill("a"), None);
}

#[test]
fn kill_is_repeated_until_the_connection_is_gone() {
    let mut stale = StaleConnections::default();
    stale.add(7, "a");
    stale.killed(7, Some(1));
    assert_eq!(stale.next_to_kill("a"), Some(7));
    stale.killed(7, Some(0));
    assert_eq!(stale.next_to_kill("a"), None);
}

#[test]
fn a_refused_kill_is_not_retried() {
    let mut stale = StaleConnections::default();
    stale.add(7, "a");
    stale.killed(7, None);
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
