use super::*;

const HOMES: [Home; 5] = [Home::Primaries, Home::Announcing, Home::Upstream, Home::Unadopted, Home::Nowhere];

fn steps<const N: usize>(entry: Entry, home: Home, seen: [Seen; N]) -> [Step; N] {
    let mut placing = Placing::new(entry, false);
    seen.map(|seen| placing.next(seen, home))
}

/// Returns every result that `step` can have without serving the command.
fn results_of(step: Step) -> Vec<Seen> {
    let guard = |found: &[Found]| found.iter().copied().map(Seen::Guard).collect();
    match step {
        Step::Guard(Entry::None) => guard(&[Found::Lock, Found::Free, Found::Shadow]),
        Step::Guard(Entry::IfFree) => guard(&[Found::Lock, Found::Shadow, Found::Entered]),
        Step::Guard(Entry::IfShadow) => guard(&[Found::Lock, Found::Free, Found::Entered]),
        Step::Guard(Entry::Always) => guard(&[Found::Lock, Found::Entered]),
        Step::Primaries(reach) => {
            [Reach::Prolong, Reach::Begin].into_iter().filter(|needed| *needed > reach).map(Seen::Needs).collect()
        }
        Step::Upstream(on_free) => vec![Seen::Skipped(on_free)],
        Step::ReadRecord => [true, false].map(|exists| Seen::Record { exists }).into(),
        Step::AwaitAnnouncement | Step::Pause => vec![Seen::Nothing],
        Step::Exclude | Step::Refuse | Step::GiveUp => Vec::new(),
    }
}

fn walk(placing: Placing, seen: Seen, depth: usize) {
    for home in HOMES {
        let mut placing = placing;
        let step = placing.next(seen, home);
        match step {
            Step::Primaries(reach) => {
                assert!(matches!(seen, Seen::Guard(found) if found != Found::Lock) && !placing.is_other_database);
                assert!(reach == Reach::Release || seen == Seen::Guard(Found::Entered));
                assert!(reach != Reach::Begin || home == Home::Primaries);
                assert_ne!((seen, home), (Seen::Guard(Found::Free), Home::Unadopted));
            }
            Step::Upstream(OnFree::Run) => {
                let is_foreign = (seen, home) == (Seen::Guard(Found::Free), Home::Unadopted);
                assert!(is_foreign || matches!(seen, Seen::Needs(Reach::Begin) | Seen::Record { exists: false }));
                assert_ne!(home, Home::Nowhere);
            }
            _ => {}
        }

        for seen in results_of(step).into_iter().filter(|_| depth > 0) {
            walk(placing, seen, depth - 1);
        }
    }
}

#[test]
fn no_order_of_results_breaks_a_rule() {
    for entry in [Entry::None, Entry::IfFree, Entry::IfShadow, Entry::Always] {
        for is_other_database in [false, true] {
            walk(Placing::new(entry, is_other_database), Seen::Nothing, 5);
        }
    }
}

#[test]
fn a_try_on_a_shadow_adds_an_entry_only_if_the_lock_is_free() {
    let seen = [Seen::Nothing, Seen::Guard(Found::Shadow), Seen::Needs(Reach::Begin), Seen::Guard(Found::Entered)];
    let expected = [
        Step::Guard(Entry::IfFree),
        Step::Primaries(Reach::Release),
        Step::Guard(Entry::Always),
        Step::Primaries(Reach::Begin),
    ];
    assert_eq!(steps(Entry::IfFree, Home::Primaries, seen), expected);
}

#[test]
fn a_lock_begins_on_the_upstream_without_an_entry() {
    let seen = [Seen::Nothing, Seen::Guard(Found::Free), Seen::Needs(Reach::Begin)];
    let expected = [Step::Guard(Entry::None), Step::Primaries(Reach::Release), Step::Upstream(OnFree::Run)];
    assert_eq!(steps(Entry::IfFree, Home::Upstream, seen), expected);
}

#[test]
fn a_lock_that_keeps_moving_ends_the_command() {
    let steps = steps(Entry::None, Home::Primaries, [Seen::Skipped(OnFree::Skip); GUARDS as usize + 1]);
    assert_eq!(steps.iter().position(|step| *step == Step::GiveUp), Some(GUARDS.into()));
}
