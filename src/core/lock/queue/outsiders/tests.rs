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
    others.sweep(at(20_000));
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
fn streak_ends_sooner_for_an_announced_outsider() {
    let mut streak = Streak::new(at(0));
    streak.grants = CONSECUTIVE_GRANTS - 1;
    assert!(!streak.end_if_due(Outsiders::Announced, at(9_000)));
    streak.grants += 1;
    assert!(!streak.end_if_due(Outsiders::Possible, at(999)) && { streak }.end_if_due(Outsiders::Possible, at(1_000)));
    assert!(streak.end_if_due(Outsiders::Announced, at(0)) && !streak.end_if_due(Outsiders::Announced, at(0)));
}

#[test]
fn yield_delay_lasts_a_few_round_trips() {
    let micros = Duration::from_micros;
    assert_eq!(yield_delay(micros(100), 0), Duration::from_millis(2));
    assert_eq!(yield_delay(micros(100), 1_999), micros(3_999));
    assert_eq!(yield_delay(Duration::from_millis(3), 0), Duration::from_millis(12));
    assert!(yield_delay(Duration::from_secs(9), u64::MAX) < Duration::from_millis(100));
}
