use super::*;

/// Returns the second at which a lock that is due at 10 s and ends at 30 s could have been renewed.
fn chance(faults: &[(usize, Range<u64>, Option<u64>)]) -> Option<u64> {
    let seconds = Duration::from_secs;
    let impairments = faults.iter().map(|(member, during, delay)| Impairment {
        member: *member,
        during: seconds(during.start)..seconds(during.end),
        delay: delay.map(seconds),
    });
    let schedule = Schedule { reclaims: false, members: 3, margin: seconds(2), impairments: impairments.collect() };
    schedule
        .chance(&Loss { confirmed: seconds(0), deadline: seconds(30), ttl: seconds(30), patience: seconds(5) })
        .map(|at| at.as_secs())
}

#[test]
fn only_the_lack_of_a_majority_excuses_a_loss() {
    assert_eq!(chance(&[]), Some(10));
    assert_eq!(chance(&[(0, 1..25, None), (1, 5..99, None)]), Some(25));
    assert_eq!(chance(&[(0, 0..25, None), (1, 5..99, None)]), None, "the record has expired out of reach");
    assert_eq!(chance(&[(0, 1..99, None)]), Some(10));
    assert_eq!(chance(&[(0, 1..99, None), (1, 11..28, None)]), Some(28));
    assert_eq!(chance(&[(0, 1..99, None), (1, 11..29, None)]), None);
    assert_eq!(chance(&[(0, 1..99, None), (1, 1..99, Some(5))]), Some(10));
    assert_eq!(chance(&[(0, 1..99, None), (1, 1..99, Some(6))]), None);
    assert_eq!(chance(&[(0, 1..24, None), (0, 1..99, Some(5)), (1, 1..99, None)]), None);
}
