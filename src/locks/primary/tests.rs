mod links;

use super::*;

#[test]
fn median_clock_is_of_voters_or_else_of_all() {
    let voter = |micros| WallClock { micros, votes: true };
    let other = |micros| WallClock { micros, votes: false };
    assert_eq!(WallClock::lower_median([]), None);
    assert_eq!(WallClock::lower_median([voter(7), other(900), voter(3), other(800), voter(5)]), Some(5));
    assert_eq!(WallClock::lower_median([voter(7), other(1), voter(3), voter(5), voter(4)]), Some(4));
    assert_eq!(WallClock::lower_median([other(900), other(700)]), Some(700));
}
