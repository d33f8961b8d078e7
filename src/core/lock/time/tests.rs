use proptest::prelude::*;

use super::*;

fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).expect("in range")
}

const DRIFT: Drift = Drift::from_parts_per_million(10_000);

#[test]
fn drift_is_a_rounded_up_fraction_of_the_ttl_plus_2_ms() {
    assert_eq!(DRIFT.of(ttl(30_000)), 302);
    assert_eq!(DRIFT.of(ttl(1)), 3);
    assert_eq!(DRIFT.of(ttl(100)), 3);
    assert_eq!(DRIFT.of(ttl(101)), 4);
    assert_eq!(Drift::from_parts_per_million(0).of(ttl(86_400_000)), 2);
    assert_eq!(Drift::from_parts_per_million(500_000).of(ttl(86_400_000)), 43_200_002);
}

#[test]
fn one_to_three_milliseconds_leave_nothing_after_drift() {
    assert_eq!(DRIFT.smallest_ttl_ms(), 4);
    assert_eq!(Drift::from_parts_per_million(500_000).smallest_ttl_ms(), 6);
    let now = Moment::from_micros(7);
    for millis in 1..=3 {
        assert_eq!(Validity::at(now, now, ttl(millis), DRIFT), None, "{millis} ms");
    }
    assert_eq!(Validity::at(now, now, ttl(4), DRIFT).map(Validity::as_millis), Some(1));
}

#[test]
fn attempt_waits_until_no_validity_is_left() {
    let start = Moment::from_micros(7);
    for millis in 4..5_000 {
        let end = start.after(ttl(millis).attempt_timeout(Duration::from_secs(60), DRIFT));
        let validity = |now| Validity::at(now, start, ttl(millis), DRIFT).map(Validity::as_millis);
        assert_eq!([end.before(Duration::from_millis(1)), end].map(validity), [Some(1), None], "{millis} ms");
    }
}

#[test]
fn timeouts_are_capped_by_the_setting_the_ttl_and_the_longest_round() {
    let timeouts = |millis, configured| {
        let (ttl, configured) = (ttl(millis), Duration::from_millis(configured));
        [ttl.attempt_timeout(configured, DRIFT), ttl.extension_timeout(configured), ttl.latency_target(configured)]
            .map(|timeout| timeout.as_millis())
    };
    assert_eq!(timeouts(30_000, 500), [500; 3]);
    assert_eq!(timeouts(400, 500), [394, 200, 40]);
    assert_eq!(timeouts(1, 500), [1; 3]);
    assert_eq!(timeouts(60_000, 60_000), [5_000; 3]);
}

proptest! {
    #[test]
    fn validity_fits_in_the_ttl_and_never_grows(
        ttl_ms in 1_u64..=86_400_000,
        ppm in 0_u32..=500_000,
        started in 0_u64..1_000_000_000_000,
        first in 0_u64..100_000_000_000,
        later in 0_u64..100_000_000_000,
    ) {
        let (ttl, drift) = (ttl(ttl_ms), Drift::from_parts_per_million(ppm));
        let at = |elapsed| Validity::at(Moment::from_micros(started + elapsed), Moment::from_micros(started), ttl, drift);
        let (sooner, later) = (at(first), at(first + later));
        if let Some(validity) = sooner {
            // In microseconds, without any rounding: elapsed + drift + validity fit into the ttl.
            let drift_micros = u128::from(ttl_ms) * u128::from(ppm) / 1_000 + 2_000;
            prop_assert!(u128::from(first) + drift_micros + u128::from(validity.as_millis()) * 1_000 <= u128::from(ttl_ms) * 1_000);
        }
        prop_assert!(later <= sooner);
    }

    #[test]
    fn life_for_is_the_shortest_sufficient_lifetime(asked in 1_u64..86_400_000, taken in 0_u64..10_000, ppm in 0_u32..=500_000) {
        let drift = Drift::from_parts_per_million(ppm);
        let life = drift.life_for(asked, taken);
        prop_assert_eq!(drift.left_of(life, taken), asked);
        prop_assert!(drift.left_of(life - 1, taken) < asked);
        // The result matches the validity that is computed when the reply is written.
        if let Some(ttl) = Ttl::from_millis(life) {
            let validity = Validity::at(Moment::from_micros(taken * 1_000), Moment::from_micros(0), ttl, drift);
            prop_assert_eq!(validity.map(Validity::as_millis), Some(asked));
        }
    }

    #[test]
    fn backward_clock_never_adds_validity(ttl_ms in 1_u64..=86_400_000, started in 0_u64..u64::MAX) {
        let ttl = ttl(ttl_ms);
        let validity = Validity::at(Moment::from_micros(0), Moment::from_micros(started), ttl, DRIFT);
        prop_assert_eq!(validity.map_or(0, Validity::as_millis), ttl_ms.saturating_sub(DRIFT.of(ttl)));
    }
}
