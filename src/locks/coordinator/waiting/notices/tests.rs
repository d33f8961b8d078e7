mod blocked_writers;

use super::*;

fn resource(name: &[u8]) -> Resource {
    Resource::new(name, 100).expect("a short name")
}

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

#[test]
fn waiting_notice_expires_unless_repeated() {
    let mut others = RemoteWaiters::new();
    let job = resource(b"job");
    others.note(job.clone(), at(0));
    assert!(others.has_waiters_for(&job, at(4_900)) && !others.has_waiters_for(&resource(b"other"), at(4_900)));
    others.note(job.clone(), at(4_900));
    assert!(others.has_waiters_for(&job, at(9_000)));
    assert!(!others.has_waiters_for(&job, at(9_900)));
    // A later sweep removes the entry, whichever lock is queried.
    others.has_waiters_for(&resource(b"other"), at(20_000));
    assert_eq!(others.len(), 0);
}

#[test]
fn number_of_remembered_locks_is_bounded() {
    let mut others = RemoteWaiters::new();
    for number in 0..REMOTE_WAITER_LOCKS + 10 {
        others.note(resource(number.to_string().as_bytes()), at(0));
    }
    assert_eq!(others.len(), REMOTE_WAITER_LOCKS);
    others.note(resource(b"0"), at(2_000));
    assert!(others.has_waiters_for(&resource(b"0"), at(6_000)), "existing entries are kept");
    others.note(resource(b"new"), at(6_000));
    assert!(others.has_waiters_for(&resource(b"new"), at(6_000)), "expired entries free their capacity");
}

#[test]
fn consecutive_local_wins_give_other_proxies_one_turn() {
    let mut others = RemoteWaiters::new();
    let job = resource(b"job");
    (0..2 * CONSECUTIVE_GRANTS).for_each(|_| others.won(&job));
    assert!(!others.take_yield_if_due(&job, at(0)), "no other proxy is waiting");
    others.note(job.clone(), at(0));
    (1..CONSECUTIVE_GRANTS).for_each(|_| others.won(&job));
    assert!(!others.take_yield_if_due(&job, at(0)));
    others.won(&job);
    assert!(!others.take_yield_if_due(&job, at(6_000)), "the other proxy's announcement has expired");
    assert!(others.take_yield_if_due(&job, at(0)) && !others.take_yield_if_due(&job, at(0)));
    (0..CONSECUTIVE_GRANTS).for_each(|_| others.won(&job));
    others.reset_wins(&job);
    assert!(!others.take_yield_if_due(&job, at(0)));
}

#[test]
fn yield_delay_lasts_a_few_round_trips() {
    let micros = Duration::from_micros;
    assert_eq!(yield_delay(micros(100), 0), Duration::from_millis(2));
    assert_eq!(yield_delay(micros(100), 1_999), micros(3_999));
    assert_eq!(yield_delay(Duration::from_millis(3), 0), Duration::from_millis(12));
    assert!(yield_delay(Duration::from_secs(9), u64::MAX) < Duration::from_millis(100));
}
