use super::*;

fn at(millis: u64) -> Moment {
    Moment::from_micros(millis * 1_000)
}

fn beating(times: &[u64]) -> Stalls {
    let stalls = Stalls::default();
    for time in times {
        stalls.beat(at(*time));
    }
    stalls
}

#[test]
fn slightly_late_heartbeats_are_no_stall() {
    assert_eq!(beating(&[0, 100, 390, 500]).arrival(at(10), at(790)), None);
}

#[test]
fn a_stall_shows_before_the_next_heartbeat() {
    assert_eq!(beating(&[0, 100]).arrival(at(3_000), at(3_000)), Some(at(100)));
}

#[test]
fn a_stall_delays_only_what_was_read_before_catching_up() {
    let stalls = beating(&[0, 100, 3_000, 3_100, 3_200, 3_300]);
    assert_eq!(stalls.arrival(at(50), at(3_300)), Some(at(50)));
    assert_eq!(stalls.arrival(at(3_150), at(3_300)), Some(at(100)));
    assert_eq!(stalls.arrival(at(3_250), at(3_300)), None);
}
