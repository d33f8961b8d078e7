use super::*;

/// Returns the excuse, or the second at which a lock that is due at 10 s and ends at 30 s could have been renewed.
fn excuse(faults: &[(usize, Range<u64>, Option<u64>)]) -> Result<Excuse, u64> {
    let seconds = Duration::from_secs;
    let impairments = faults.iter().map(|(member, during, delay)| Impairment {
        member: *member,
        during: seconds(during.start)..seconds(during.end),
        delay: delay.map(seconds),
    });
    let schedule = Schedule { members: 3, margin: seconds(2), impairments: impairments.collect() };
    schedule
        .excuse(&Loss { confirmed: seconds(0), deadline: seconds(30), ttl: seconds(30), patience: seconds(5) })
        .map_err(|at| at.as_secs())
}

#[test]
fn only_the_lack_of_a_majority_excuses_a_loss() {
    assert_eq!(excuse(&[]), Err(10));
    assert_eq!(excuse(&[(0, 1..25, None), (1, 5..99, None)]), Err(25));
    assert_eq!(
        excuse(&[(0, 0..25, None), (1, 5..99, None)]),
        Ok(Excuse::NO_RECORD),
        "the record has expired out of reach"
    );
    assert_eq!(excuse(&[(0, 1..99, None)]), Err(10));
    assert_eq!(excuse(&[(0, 1..99, None), (1, 11..28, None)]), Err(28));
    assert_eq!(excuse(&[(0, 1..99, None), (1, 11..29, None)]), Ok(Excuse::NO_MAJORITY));
    assert_eq!(excuse(&[(0, 1..99, None), (1, 1..99, Some(5))]), Err(10));
    assert_eq!(excuse(&[(0, 1..99, None), (1, 1..99, Some(6))]), Ok(Excuse::NO_MAJORITY));
    assert_eq!(excuse(&[(0, 1..24, None), (0, 1..99, Some(5)), (1, 1..99, None)]), Ok(Excuse::NO_MAJORITY));
}

#[test]
fn a_renewed_lock_is_missing_on_at_most_a_minority() {
    assert_eq!(excuse(&[(0, 0..25, None), (1, 0..25, None)]), Err(25));
}
