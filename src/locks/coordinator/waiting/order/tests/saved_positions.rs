use bytes::Bytes;

use super::*;
use crate::lock::Resource;

fn position_key(owner: &'static str, key: &'static str) -> Arc<PositionKey> {
    let owner = Owner::new(Bytes::from_static(owner.as_bytes())).expect("a short name");
    let resource = Resource::new(Bytes::from_static(key.as_bytes()), 10).expect("a short name");
    PositionKey::new(&owner, &Resources::One(resource))
}

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

const KEPT_MS: u64 = QUEUE_POSITION_TTL.as_secs() * 1_000;

#[test]
fn returning_in_time_keeps_the_position_repeatedly() {
    let mut positions = SavedPositions::new(10);
    let me = position_key("me", "a");
    assert_eq!(positions.enter(&me, 1, at(0)), 1);
    for round in 1..5 {
        let now = round * KEPT_MS;
        positions.keep(&me, 1, at(now));
        assert_eq!(positions.enter(&me, 100 + round, at(now + KEPT_MS - 1)), 1);
    }
    positions.keep(&me, 1, at(9 * KEPT_MS));
    assert_eq!(positions.enter(&me, 9, at(10 * KEPT_MS)), 9, "too late");
}

#[test]
fn positions_are_per_owner_and_lock() {
    let mut positions = SavedPositions::new(10);
    assert_eq!(positions.enter(&position_key("me", "a"), 1, at(0)), 1);
    assert_eq!(positions.enter(&position_key("you", "a"), 2, at(0)), 2);
    assert_eq!(positions.enter(&position_key("me", "b"), 3, at(0)), 3);
    assert_eq!(positions.enter(&position_key("me", "a"), 4, at(0)), 1, "the position is shared with the first request");
}

#[test]
fn position_is_valid_for_one_grant() {
    let mut positions = SavedPositions::new(10);
    let me = position_key("me", "a");
    positions.enter(&me, 1, at(0));
    positions.enter(&me, 2, at(0));
    positions.discard(&me, 1);
    assert_eq!(positions.enter(&me, 3, at(0)), 3);
    // The second request at the old position leaves, which does not affect the new position.
    positions.keep(&me, 1, at(1));
    positions.keep(&me, 3, at(1));
    assert_eq!(positions.enter(&me, 4, at(2)), 3);
}

#[test]
fn number_of_saved_positions_is_bounded() {
    let mut positions = SavedPositions::new(1);
    let (one, other) = (position_key("one", "a"), position_key("other", "a"));
    positions.enter(&one, 1, at(0));
    positions.enter(&other, 2, at(0));
    positions.keep(&one, 1, at(1));
    positions.keep(&other, 2, at(1));
    assert_eq!((positions.by_key.len(), positions.expiry_queue.len()), (1, 1));
    assert_eq!(positions.enter(&other, 3, at(2)), 3);
    assert_eq!(positions.enter(&one, 4, at(2)), 1);
    positions.keep(&one, 1, at(KEPT_MS + 1));
    assert_eq!(
        (positions.by_key.len(), positions.expiry_queue.len()),
        (2, 1),
        "an expired position frees its capacity"
    );
    positions.discard(&other, 3);
    positions.enter(&other, 5, at(3 * KEPT_MS));
    assert_eq!((positions.by_key.len(), positions.expiry_queue.len()), (1, 0), "unclaimed positions expire");
}
