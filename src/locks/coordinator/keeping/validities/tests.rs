use super::*;

fn at(millis: u64) -> Moment {
    Moment::from_micros(1_000 * millis)
}

#[test]
fn a_validity_is_rounded_down_and_never_shortened() {
    let validities = Validities::default();
    validities.insert(7, at(9_999), at(0));
    validities.insert(7, at(5_000), at(0));
    assert_eq!((validities.get(7), validities.get(8)), (Some(at(9_900)), None));
}

#[test]
fn a_slot_is_kept_until_its_lock_is_released_or_expires() {
    let validities = Validities::default();
    validities.insert(7, at(5_000), at(0));
    validities.insert(8, at(9_000), at(4_000));
    validities.remove(8);
    assert_eq!((validities.get(7), validities.get(8)), (Some(at(5_000)), None));

    validities.insert(8, at(9_000), at(5_000));
    assert_eq!((validities.get(7), validities.get(8)), (None, Some(at(9_000))));
    validities.remove(8);
    assert_eq!(validities.get(8), None);
}
