use super::*;

const SHADOWED: Listed = Listed { has_locks: true, without_shadows: false };
const UNSHADOWED: Listed = Listed { has_locks: false, without_shadows: true };

fn read(usage: &mut Usage, listed: Listed, now: u64) -> Stage {
    usage.note_listing(listed, Moment::from_micros(now), Moment::from_micros(now + 100));
    usage.stage()
}

#[test]
fn a_pattern_is_followed_for_as_long_as_its_locks_may_last() {
    for setting in [Setting::Pending, Setting::Absent] {
        let mut usage = Usage::new(setting);
        assert_eq!(read(&mut usage, Listed::default(), 0), Stage::Relayed);
        assert_eq!(read(&mut usage, SHADOWED, 10), Stage::Followed);
        assert_eq!(read(&mut usage, Listed::default(), 109), Stage::Followed);
        assert_eq!(read(&mut usage, Listed::default(), 110), Stage::Relayed);
    }
}

#[test]
fn a_pending_pattern_is_relayed_only_once_the_listing_lacks_it() {
    let mut usage = Usage::new(Setting::Pending);
    assert_eq!(usage.stage(), Stage::Followed);
    assert_eq!(read(&mut usage, Listed::default(), 0), Stage::Relayed);
}

#[test]
fn a_follower_lists_a_pattern_only_after_a_renewal() {
    let mut usage = Usage::new(Setting::Absent);
    read(&mut usage, SHADOWED, 0);
    assert!(!usage.begin_listing());

    usage.note_prolonged();
    assert_eq!(read(&mut usage, Listed::default(), 500), Stage::Followed);
    assert_eq!([usage.begin_listing(), usage.begin_listing()], [true, false]);
}

#[test]
fn locks_begin_on_the_primaries_only_after_the_announcement() {
    let mut usage = Usage::new(Setting::Adopted);
    assert!(usage.begin_listing());
    assert_eq!(read(&mut usage, SHADOWED, 0), Stage::Announcing);

    usage.note_announced();
    assert_eq!(read(&mut usage, Listed::default(), 500), Stage::Adopted);
    assert!(usage.begin_listing());
}

#[test]
fn only_a_pending_pattern_joins_a_proxy_without_shadows() {
    let mut pending = Usage::new(Setting::Pending);
    assert_eq!(read(&mut pending, UNSHADOWED, 0), Stage::Adopted);
    assert!(pending.begin_listing());
    assert_eq!(read(&mut pending, SHADOWED, 10), Stage::Followed);

    // It may be another application's.
    assert_eq!(read(&mut Usage::new(Setting::Absent), UNSHADOWED, 0), Stage::Relayed);
}
