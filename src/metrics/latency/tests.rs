use proptest::prelude::*;

use super::*;

fn second(seconds: u64) -> Moment {
    Moment::from_micros(seconds * 1_000_000)
}

#[test]
fn an_empty_histogram_has_zero_percentiles() {
    assert_eq!(Latency::new().percentiles(second(100)), Percentiles::default());
}

#[test]
fn percentiles_are_of_the_last_minute_only() {
    let latency = Latency::new();
    latency.record(20, second(5));
    assert_eq!(latency.percentiles(second(59)).p50, 20);
    assert_eq!(latency.percentiles(second(60)).p50, 0);
    // A minute later the slice is reused, and its previous samples are gone.
    latency.record(30, second(65));
    assert_eq!(latency.percentiles(second(65)), Percentiles { p50: 30, p99: 30, p999: 30 });
    // A sample from a thread that stalled for a minute is ignored.
    latency.record(20, second(5));
    assert_eq!(latency.percentiles(second(65)).p50, 30);
    // A stalled reader does not see samples from its future.
    assert_eq!(latency.percentiles(second(5)), Percentiles::default());
}

#[test]
fn slow_samples_show_in_the_tail_percentiles() {
    let latency = Latency::new();
    (0..990).for_each(|_| latency.record(10, second(1)));
    (0..9).for_each(|_| latency.record(20, second(11)));
    latency.record(31, second(21));
    assert_eq!(latency.percentiles(second(30)), Percentiles { p50: 10, p99: 10, p999: 20 });
    latency.record(31, second(21));
    assert_eq!(latency.percentiles(second(30)).p999, 31);
}

#[test]
fn recordings_of_many_threads_all_count() {
    let latency = Latency::new();
    // Initialize the slice first, because samples that race with the clearing are dropped by design.
    latency.record(1, second(1));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..10_000).for_each(|_| latency.record(1, second(1))));
        }
    });
    let counted: u64 = latency.slices.iter().flat_map(|slice| slice.histogram.counts()).sum();
    assert_eq!(counted, 40_001);
}

#[test]
fn the_longest_durations_count_as_half_an_hour() {
    let latency = Latency::new();
    latency.record(u64::MAX, second(1));
    let p50 = latency.percentiles(second(1)).p50;
    assert!((MAX_MICROS - MAX_MICROS / 50..MAX_MICROS).contains(&p50), "{p50}");
}

#[test]
fn buckets_follow_each_other_without_a_gap() {
    let mut edges: Vec<u64> = (0..31).flat_map(|bit| [(1_u64 << bit) - 1, 1 << bit, (1 << bit) + 1]).collect();
    edges.extend(0..5_000);
    edges.sort_unstable();
    for pair in edges.windows(2) {
        let (lower, upper) = (bucket(pair[0]), bucket(pair[1]));
        assert!(lower <= upper && (pair[1] - pair[0] > 1 || upper - lower <= 1), "{pair:?}");
    }
    assert_eq!((bucket(0), BUCKETS), (0, 864));
}

#[test]
fn bucket_upper_bounds_are_inclusive() {
    let histogram = Histogram::<Coarse>::default();
    for micros in [0, 100, 101, 2_000_000, 4_000_000_000, 5_000_000_000] {
        histogram.record(Duration::from_micros(micros));
    }
    let Buckets { counts, sum } = histogram.buckets();
    let counted: Vec<_> = counts.into_iter().filter(|(_, count)| *count > 0).collect();
    assert_eq!(counted, [(0.0001, 2), (0.00025, 1), (2.5, 1), (f64::INFINITY, 2)]);
    assert!((sum - 9_002.000_201).abs() < 1e-9, "{sum}");
}

proptest! {
    #[test]
    fn a_percentile_is_close_to_the_recorded_one(
        mut micros in prop::collection::vec(prop_oneof![0_u64..1_000, 0_u64..MAX_MICROS], 1..2_000),
    ) {
        let latency = Latency::new();
        for &micros in &micros {
            latency.record(micros, second(1));
        }
        micros.sort_unstable();
        let Percentiles { p50, p99, p999 } = latency.percentiles(second(1));
        for (shown, per_mille) in [(p50, 500), (p99, 990), (p999, 999)] {
            let exact = micros[(micros.len() * per_mille).div_ceil(1_000) - 1];
            prop_assert!(shown.abs_diff(exact) * 50 <= exact, "{per_mille}: {shown} for {exact}");
        }
    }
}
