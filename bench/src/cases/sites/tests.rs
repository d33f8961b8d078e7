use serde_json::json;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);

#[test]
fn a_race_fails_unless_it_has_one_winner_and_no_error() {
    let races = Races::of(&[
        json!({"winners_us": [25_000], "last_us": 40_000}),
        json!({"winners_us": null, "last_us": 40_000}),
        json!({"winners_us": [1, 2], "last_us": 40_000}),
        json!({"winners_us": [1], "last_us": 40_000, "error": "NOQUORUM"}),
    ]);
    assert_eq!(races.failures, ["a race had 0 winners", "a race had 2 winners", "NOQUORUM"]);
    assert_eq!(races.row("a", ROUND_TRIP), ["a", "10.0", "25.0", "2.5", "4.0"]);
}

#[test]
fn only_a_much_later_request_overtakes() {
    let turns = [(0, 0, 300), (1, 1, 200), (2, 71, 100)].map(
        |(client, asked, granted)| json!({"client": client, "asked_us": asked * 1000, "granted_us": granted * 1000}),
    );
    assert_eq!(Queue::of(&turns).row("a", ROUND_TRIP, 4.0), ["a", "10.0", "2.50", "3", "1", "0 to 1", "300"]);
}
