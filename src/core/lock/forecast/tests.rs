use proptest::prelude::*;

use super::*;

proptest! {
    /// Checks by counting that a quorum is free at the predicted moment, and not one microsecond earlier.
    #[test]
    fn forecast_is_the_first_moment_a_quorum_is_free(
        known in prop::collection::vec(prop::option::of(1_u64..50), 1..=PRIMARIES),
        more in 0_usize..3,
    ) {
        let majority = known.len() / 2 + 1;
        let quorum = Quorum::new((majority + more).min(known.len()), known.len()).expect("a majority");
        let mut forecast = Forecast::UNKNOWN;
        for (node, micros) in quorum.nodes().zip(&known) {
            forecast.note(node, Some(Moment::from_micros(99)));
            forecast.note(node, micros.map(Moment::from_micros));
        }
        let free_at = |now: u64| known.iter().flatten().filter(|micros| **micros <= now).count();
        match forecast.quorum_at(quorum) {
            Some(at) => {
                prop_assert!(free_at(at.as_micros()) >= quorum.needed());
                prop_assert!(free_at(at.as_micros() - 1) < quorum.needed());
            }
            None => prop_assert!(free_at(u64::MAX) < quorum.needed()),
        }
    }
}
