use super::*;

#[test]
fn session_slots_are_limited_and_reusable() {
    let session = LockSession::new(1, Moment::from_micros(0));
    assert!(session.take_slot(2) && session.take_slot(2) && !session.take_slot(2) && session.has_locks());
    session.free_slot();
    assert!(session.take_slot(2));
    (0..2).for_each(|_| session.free_slot());
    assert!(!session.has_locks());
}
