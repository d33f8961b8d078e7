use std::collections::HashSet;

use super::*;

#[test]
fn retries_are_spread_and_speed_up_until_the_deadline() {
    let deadline = Moment::from_micros(30_000_000);
    for (now_ms, bound_ms) in [(10_000, 1_250), (29_000, 500), (29_990, 125), (30_000, 1_250)] {
        let (now, bound) = (Moment::from_micros(now_ms * 1_000), Duration::from_millis(bound_ms));
        let delays: HashSet<Duration> = (0..1_000_u64)
            .map(|n| retry_delay(Duration::from_secs(30), now, deadline, n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
            .inspect(|delay| assert!((bound / 2..=bound).contains(delay), "{delay:?} at {now_ms}"))
            .collect();
        assert!(delays.len() > 500, "only {} different delays", delays.len());
    }
}
