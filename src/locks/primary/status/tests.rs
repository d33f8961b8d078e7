mod vote_counts;

use super::*;

#[test]
fn the_round_trip_is_the_median_of_the_latest() {
    let status = Status::new(Moment::from_micros(0));
    assert_eq!(status.round_trip(), Duration::ZERO);
    status.measure(Duration::from_micros(70));
    assert_eq!(status.round_trip(), Duration::from_micros(70));
    for micros in 1..=100 {
        status.measure(Duration::from_micros(micros));
    }
    assert_eq!(status.round_trip(), Duration::from_micros(93));
}

#[test]
fn three_fast_probes_end_a_slow_period() {
    let status = Status::new(Moment::from_micros(0));
    (0..20).for_each(|_| status.measure(Duration::from_millis(600)));
    for expected in [600, 600, 4] {
        status.measure(Duration::from_millis(2));
        assert_eq!(status.current_round_trip(), Duration::from_millis(expected));
    }
}

#[test]
fn server_clock_is_extrapolated_from_the_last_reading() {
    let status = Status::new(Moment::from_micros(0));
    let at = Moment::from_micros;
    let shows = |micros| Some(WallClock { micros, votes: true });
    status.set_state(PrimaryState::Up, at(0));
    assert_eq!(status.wall_clock(at(5_000)), None, "the clock has not been read yet");
    // Sent at 1,000 and answered at 3,000: the reading is attributed to the midpoint, 2,000.
    status.read_clock(1_700_000_000_000_000, at(1_000), at(3_000));
    assert_eq!(status.wall_clock(at(2_000)), shows(1_700_000_000_000_000));
    assert_eq!(status.wall_clock(at(5_000)), shows(1_700_000_000_003_000));
    // A server clock whose value is less than the proxy's uptime.
    status.read_clock(10, at(6_000), at(6_000));
    assert_eq!((status.wall_clock(at(6_005)), status.wall_clock(at(5_000))), (shows(15), None));
    status.set_state(PrimaryState::Down, at(7_000));
    assert_eq!(status.wall_clock(at(6_005)), Some(WallClock { micros: 15, votes: false }));
}

#[test]
fn uneven_round_trips_and_coarse_readings_set_no_clock_back() {
    const AHEAD: u64 = 1_700_000_000_000_321;
    let at = Moment::from_micros;
    for resolution in [1, 1_000] {
        let status = Status::new(at(0));
        let (mut now, mut last) = (0, 0);
        for (there, back) in [(90, 90), (10_000, 80), (70, 20_000), (110, 60)].into_iter().cycle().take(400) {
            let shown = (AHEAD + now + there) / resolution * resolution;
            status.read_clock(shown, at(now), at(now + there + back));
            now += there + back;

            let estimate = status.wall_clock(at(now)).expect("it has been read").micros;
            assert!(estimate > last && estimate <= AHEAD + now, "{estimate} follows {last} at {now}");
            last = estimate;
        }
    }
}
