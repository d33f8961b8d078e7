//! Step-by-step tests of the fencing state machine.

use super::*;

mod world;

fn number(value: u64) -> FenceNumber {
    FenceNumber::new(value).expect("in range")
}

fn node(index: usize) -> NodeId {
    NodeId::new(index).expect("a small set")
}

fn nodes(indices: &[usize]) -> NodeSet {
    indices.iter().map(|index| node(*index)).collect()
}

fn of_three(clock: u64) -> Fence {
    Fence::new(Quorum::majority(3).expect("a set"), number(clock))
}

/// The empty set, passed when no primary's vote is outstanding.
const NONE: NodeSet = NodeSet::EMPTY;

/// The amount by which the first retry exceeds the largest fencing number seen.
const STEP: u64 = 1;

#[test]
fn one_round_is_enough_where_a_quorum_granted_and_accepted() {
    let mut fence = of_three(100);
    fence.handle_first(node(0), None, RecordCheck::Kept);
    fence.handle_first(node(2), Some(number(99)), RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 2]), NONE), FenceStep::Settled(number(100)));
}

#[test]
fn an_acceptance_counts_only_where_the_lock_was_granted() {
    let mut fence = of_three(100);
    (0..3).for_each(|index| fence.handle_first(node(index), None, RecordCheck::Kept));
    assert_eq!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Settled(number(100)));
    let mut fence = of_three(100);
    fence.handle_first(node(0), None, RecordCheck::Kept);
    fence.handle_first(node(1), None, RecordCheck::Kept);
    // Primaries 0 and 2 granted the lock, but of those only 0 accepted the number.
    assert_eq!(fence.poll(nodes(&[0, 2]), NONE), FenceStep::Raise(number(100 + STEP), nodes(&[0, 2])));
}

#[test]
fn new_fence_number_exceeds_every_number_seen() {
    let mut fence = of_three(100);
    fence.handle_first(node(0), Some(number(5_000)), RecordCheck::Kept);
    fence.handle_first(node(1), Some(number(100)), RecordCheck::Kept);
    // The counter of a primary that refused the lock is taken into account too.
    fence.handle_first(node(2), Some(number(9_000)), RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Raise(number(9_000 + STEP), nodes(&[0, 1])));
    fence.handle_raise(node(0), number(9_000 + STEP), Some(number(5_000)), RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Wait);
    fence.handle_raise(node(1), number(9_000 + STEP), None, RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Settled(number(9_000 + STEP)));
}

#[test]
fn a_retry_exceeds_the_clock() {
    let mut fence = of_three(100);
    (0..2).for_each(|index| fence.handle_first(node(index), Some(number(150)), RecordCheck::Kept));
    fence.handle_elapsed(Duration::from_micros(900));
    assert_eq!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Raise(number(1_000 + STEP), nodes(&[0, 1])));
}

#[test]
fn the_clock_catches_up_with_a_busy_locks_counter() {
    const MICROS_PER_GRANT: u64 = 20;
    let (mut clock, mut counter) = (100, number(68_000));

    let mut second_rounds = 0;
    for _ in 0..10_000 {
        let mut fence = of_three(clock);
        (0..2).for_each(|index| fence.handle_first(node(index), Some(counter), RecordCheck::Kept));
        let token = match fence.poll(nodes(&[0, 1]), NONE) {
            FenceStep::Settled(token) => token,
            FenceStep::Raise(token, _) => {
                second_rounds += 1;
                token
            }
            step => panic!("{step:?}"),
        };
        assert!(token > counter);
        (clock, counter) = (clock + MICROS_PER_GRANT, token);
    }

    assert_eq!(counter, number(clock - MICROS_PER_GRANT));
    assert!((3_000..4_000).contains(&second_rounds), "{second_rounds}");
}

#[test]
fn a_primary_counts_only_while_it_holds_the_record() {
    let mut fence = of_three(100);
    let FenceStep::Raise(drawn, asked) = fence.poll(nodes(&[0, 1]), NONE) else { panic!("nothing was accepted") };
    let record = |node: NodeId| if node.index() == 0 { RecordCheck::Kept } else { RecordCheck::Lost };
    asked.iter().for_each(|node| fence.handle_raise(node, drawn, None, record(node)));
    assert_eq!(fence.poll(asked, NONE), FenceStep::Failed);
}

#[test]
fn silent_primary_does_not_raise_the_fence_number() {
    let mut fence = of_three(100);
    let FenceStep::Raise(drawn, asked) = fence.poll(nodes(&[0, 1]), NONE) else { panic!("nothing was accepted") };
    fence.handle_raise(node(0), drawn, None, RecordCheck::Kept);
    assert_eq!(fence.poll(asked, NONE), FenceStep::Wait);
    fence.handle_silence(node(1), drawn);
    assert_eq!(fence.poll(asked, NONE), FenceStep::Failed);
}

#[test]
fn late_grant_is_raised_to_the_larger_fence_number() {
    let mut fence = of_three(100);
    fence.handle_first(node(0), Some(number(200)), RecordCheck::Kept);
    fence.handle_first(node(1), Some(number(200)), RecordCheck::Kept);
    let FenceStep::Raise(drawn, asked) = fence.poll(nodes(&[0, 1]), NONE) else { panic!("nothing was accepted") };
    assert_eq!(asked, nodes(&[0, 1]));
    fence.handle_first(node(2), Some(number(200)), RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 1, 2]), NONE), FenceStep::Raise(drawn, nodes(&[2])));
    assert_eq!(fence.poll(nodes(&[0, 1, 2]), NONE), FenceStep::Wait);
    // One of the first two primaries fails, and the third takes its place.
    fence.handle_silence(node(0), drawn);
    fence.handle_raise(node(1), drawn, Some(number(200)), RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 1, 2]), NONE), FenceStep::Wait);
    fence.handle_raise(node(2), drawn, Some(number(200)), RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 1, 2]), NONE), FenceStep::Settled(drawn));
}

#[test]
fn slow_primary_may_complete_the_first_fence_quorum() {
    let mut fence = of_three(100);
    fence.handle_first(node(0), None, RecordCheck::Kept);
    fence.handle_first(node(1), Some(number(200)), RecordCheck::Kept);
    assert!(matches!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Raise(..)));
    fence.handle_first(node(2), None, RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 1, 2]), NONE), FenceStep::Settled(number(100)));
}

/// One of the first primaries to grant the lock does not accept the fencing number, because its counter is corrupt or
/// it has died. The attempt must not fail while primaries that have not voted yet could complete the quorum.
#[test]
fn outstanding_votes_are_awaited_while_they_can_decide() {
    let mut fence = of_three(100);
    fence.handle_first(node(0), None, RecordCheck::Kept);
    let FenceStep::Raise(drawn, asked) = fence.poll(nodes(&[0, 1]), nodes(&[2])) else { panic!("one alone accepted") };
    fence.handle_silence(node(1), drawn);
    assert_eq!(fence.poll(asked, nodes(&[2])), FenceStep::Wait);
    fence.handle_raise(node(0), drawn, Some(number(100)), RecordCheck::Kept);
    assert_eq!(fence.poll(asked, nodes(&[2])), FenceStep::Wait);
    let mut refused = fence.clone();
    assert_eq!(refused.poll(asked, NONE), FenceStep::Failed);
    assert_eq!(fence.poll(nodes(&[0, 1, 2]), NONE), FenceStep::Raise(drawn, nodes(&[2])));
    fence.handle_raise(node(2), drawn, None, RecordCheck::Kept);
    assert_eq!(fence.poll(nodes(&[0, 1, 2]), NONE), FenceStep::Settled(drawn));
    // It does not wait if the outstanding votes cannot complete the quorum.
    let mut fence = of_three(100);
    let FenceStep::Raise(drawn, asked) = fence.poll(nodes(&[0, 1]), nodes(&[2])) else {
        panic!("nothing was accepted")
    };
    asked.iter().for_each(|node| fence.handle_silence(node, drawn));
    assert_eq!(fence.poll(asked, nodes(&[2])), FenceStep::Failed);
}

#[test]
fn acceptance_after_the_record_was_replaced_is_ignored() {
    let mut fence = of_three(100);
    fence.handle_first(node(0), None, RecordCheck::Kept);
    fence.handle_first(node(1), Some(number(50)), RecordCheck::Lost);
    assert!(matches!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Raise(..)));
}

#[test]
fn fence_retries_double_their_step_and_are_bounded() {
    let mut fence = of_three(100);
    let mut steps = Vec::new();
    let mut last = 100;
    while let FenceStep::Raise(drawn, asked) = fence.poll(nodes(&[0, 1]), NONE) {
        steps.push(drawn.value() - last);
        last = drawn.value() + 7;
        asked.iter().for_each(|node| fence.handle_raise(node, drawn, Some(number(last)), RecordCheck::Kept));
    }
    assert_eq!(steps, [STEP, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000]);
    assert_eq!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Failed);
}

/// Shows why a retry chooses a larger fencing number only after a reply has reported a counter at least as large:
/// doubling the increment on every timeout would reach 2^53 within seconds.
#[test]
fn doubling_on_every_retry_would_exhaust_fence_numbers() {
    const NOW: u64 = 1_800_000_000_000_000;
    const REPEATED_EVERY_MS: u64 = 50;
    let draw = |last: u64, step: u64| last + (1_000 << step);
    let mut last = NOW;
    let repetitions = (0..64).find(|step| {
        last = draw(last, *step);
        FenceNumber::new(last).is_none()
    });
    assert!(repetitions.is_some_and(|count| count * REPEATED_EVERY_MS < 3_000));

    let mut fence = of_three(NOW);
    let FenceStep::Raise(drawn, asked) = fence.poll(nodes(&[0, 1]), NONE) else { panic!("nothing was accepted") };
    for _ in 0..100 {
        asked.iter().for_each(|node| fence.handle_silence(node, drawn));
        assert_eq!(fence.poll(asked, NONE), FenceStep::Failed);
    }
    assert_eq!(fence.largest, number(NOW + STEP));
}

#[test]
fn reply_for_an_earlier_number_is_ignored() {
    let mut fence = of_three(100);
    let FenceStep::Raise(first, asked) = fence.poll(nodes(&[0, 1]), NONE) else { panic!("nothing was accepted") };
    asked.iter().for_each(|node| fence.handle_raise(node, first, Some(number(50_000)), RecordCheck::Kept));
    let FenceStep::Raise(second, _) = fence.poll(asked, NONE) else { panic!("it was outrun") };
    asked.iter().for_each(|node| fence.handle_raise(node, first, None, RecordCheck::Kept));
    asked.iter().for_each(|node| fence.handle_silence(node, first));
    assert_eq!(fence.poll(asked, NONE), FenceStep::Wait);
    asked.iter().for_each(|node| fence.handle_raise(node, second, None, RecordCheck::Kept));
    assert_eq!(fence.poll(asked, NONE), FenceStep::Settled(second));
}

#[test]
fn take_over_gets_its_own_fence_number() {
    let mut fence = of_three(100);
    // Every SET was refused because of the owner's previous record, and every raise after it was accepted.
    (0..3).for_each(|index| fence.handle_first(node(index), None, RecordCheck::Kept));
    let chosen = fence.for_take_over(nodes(&[0, 1, 2]), number(90));
    assert_eq!(chosen, number(101));
    (0..2).for_each(|index| fence.handle_first(node(index), Some(number(100)), RecordCheck::Kept));
    assert_eq!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Settled(chosen));
}

#[test]
fn partial_take_over_needs_one_number_on_all_primaries() {
    let mut fence = of_three(100);
    (0..3).for_each(|index| fence.handle_first(node(index), None, RecordCheck::Kept));
    // Primary 0 set the record. Primary 1 had the owner's previous record, which is taken over.
    fence.for_take_over(nodes(&[1]), number(200));
    fence.handle_first(node(1), Some(number(100)), RecordCheck::Kept);
    let FenceStep::Raise(drawn, asked) = fence.poll(nodes(&[0, 1]), NONE) else { panic!("they accepted two numbers") };
    assert_eq!(asked, nodes(&[0, 1]));
    assert!(drawn > number(200));
}

#[test]
fn no_number_reaches_two_to_the_fifty_third() {
    assert_eq!((FenceNumber::new(0), FenceNumber::new(1 << 53)), (None, None));
    let mut fence = of_three((1 << 53) - 1);
    assert_eq!(fence.poll(nodes(&[0, 1]), NONE), FenceStep::Failed);
}
