mod attachment;

use super::*;

const LONE_PRIMARY: FoundRole = FoundRole::Is(Role::Primary { replicated: false });
const REPLICATED_PRIMARY: FoundRole = FoundRole::Is(Role::Primary { replicated: true });
const REPLICA: FoundRole = FoundRole::Is(Role::Replica { follows: true });
const SILENT: FoundRole = FoundRole::Silent;

#[test]
fn primary_is_chosen_at_any_position() {
    assert_eq!(choose(&[REPLICA, REPLICATED_PRIMARY, REPLICA], None), Some(1));
    assert_eq!(choose(&[SILENT, REPLICA, LONE_PRIMARY], None), Some(2));
    assert_eq!(choose(&[REPLICA, LONE_PRIMARY], Some(0)), Some(1));
}

#[test]
fn no_server_is_chosen_without_a_primary() {
    assert_eq!(choose(&[], None), None);
    assert_eq!(choose(&[REPLICA, REPLICA], Some(0)), None);
    assert_eq!(choose(&[SILENT, REPLICA], None), None);
}

#[test]
fn silent_upstream_is_kept_until_another_is_primary() {
    assert_eq!(choose(&[SILENT, REPLICA], Some(0)), Some(0));
    assert_eq!(choose(&[SILENT, LONE_PRIMARY], Some(0)), Some(1));
}

#[test]
fn primary_with_replicas_is_preferred_then_the_current() {
    assert_eq!(choose(&[LONE_PRIMARY, REPLICATED_PRIMARY], Some(0)), Some(1));
    assert_eq!(choose(&[LONE_PRIMARY, LONE_PRIMARY], Some(1)), Some(1));
    assert_eq!(choose(&[REPLICATED_PRIMARY, REPLICATED_PRIMARY], Some(1)), Some(1));
    assert_eq!(choose(&[LONE_PRIMARY, LONE_PRIMARY], None), Some(0));
}
