use super::*;

fn at(ms: u64) -> Moment {
    Moment::from_micros(ms * 1_000)
}

#[test]
fn a_waiting_request_keeps_the_time_of_its_last_byte() {
    let mut arrivals = Arrivals::default();
    for (waiting, ms) in [(0, 100), (10, 200), (20, 300)] {
        arrivals.note_read(10, waiting, at(ms));
    }
    for (following, ms) in [(20, 100), (19, 200), (10, 200), (0, 300)] {
        assert_eq!(arrivals.of_request(following), Some(at(ms)), "{following}");
    }
}

#[test]
fn input_from_a_pause_gets_its_start_and_later_input_does_not() {
    let mut arrivals = Arrivals::default();
    arrivals.pause(at(100));
    arrivals.pause(at(500));
    arrivals.note_unread(15, at(900));
    arrivals.note_read(10, 0, at(901));
    arrivals.note_read(10, 10, at(902));
    assert_eq!([5, 4].map(|following| arrivals.of_request(following)), [Some(at(100)), Some(at(900))]);

    arrivals.note_unread(0, at(903));
    arrivals.note_read(10, 0, at(2_000));
    assert_eq!(arrivals.of_request(0), Some(at(2_000)));
}

#[test]
fn constant_backpressure_accumulates_neither_error_nor_memory() {
    let mut arrivals = Arrivals::default();
    for ms in (0..1_000).step_by(10) {
        arrivals.pause(at(ms));
        arrivals.note_unread(20, at(ms));
        arrivals.note_read(10, 5, at(ms));
    }
    assert!(arrivals.of_request(0) >= Some(at(950)));
    assert!(arrivals.reads.len() <= 3);
}
