use super::*;
use crate::limits::REFILL_REQUEST_WORK;
use crate::lock::NodeSet;

/// Returns the time and the longest request of a scan, in which each key costs `per_key`.
fn scan(keys: usize, round_trip: Duration, per_key: Duration) -> (Duration, Duration) {
    let node = NodeSet::ALL.iter().next().expect("there is one");
    let (mut scan, mut delays) = (Scan::new(node), Delays::default());
    delays.record(node, round_trip, REFILL_REQUEST_WORK);

    let mut times = Vec::new();
    let mut scanned = 0;
    while scanned < keys {
        let size = scan.next_page_size(&delays);
        let time = round_trip + per_key * u32::try_from(size).expect("a page is small");
        delays.record(node, time, REFILL_REQUEST_WORK);
        times.push(time);
        scanned += size;
    }
    (times.iter().sum(), times.into_iter().max().expect("there was a page"))
}

#[test]
fn a_scan_takes_little_longer_than_its_work_at_any_distance() {
    for round_trip in [0, 1, 20, 60, 100].map(Duration::from_millis) {
        for per_key in [20, 50, 100].map(Duration::from_micros) {
            let (time, _) = scan(1_000_000, round_trip, per_key);
            assert!(time < 3 * per_key * 1_000_000, "{time:?} at {round_trip:?} and {per_key:?}");
        }
    }
}

#[test]
fn slow_requests_keep_the_pages_small() {
    for per_key in [20, 50, 100].map(Duration::from_micros) {
        let (_, longest) = scan(1_000_000, Duration::ZERO, per_key);
        assert!(longest <= 2 * REFILL_REQUEST_WORK, "{longest:?} at {per_key:?}");
    }
}
