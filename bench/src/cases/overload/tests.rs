use super::*;
use crate::series::examples::series;

#[test]
fn each_load_has_a_row_with_its_worst_and_its_best_second() {
    let text = table(&[series(CASE, PROXY, 1400, [700.0, 690.0, 710.0]), series(CASE, "redsync 4", 1400, [0.0; 3])]);
    let rows: Vec<&str> = text.lines().skip(2).collect();
    assert_eq!(rows, ["| proxy | 1 400 | 700 | 690 to 710 |", "| redsync 4 | 1 400 | 0 | 0 to 0 |"]);
}

#[test]
fn saturated_rate_is_compared_with_the_best_of_its_kind() {
    let all = [("FENCE", 64, 900.0), ("FENCE", 8000, 450.0), ("plain", 64, 1800.0)];
    let text = saturation_table(&all.map(|(by, clients, rate)| series(CASE, by, clients, [rate; 3])));
    assert_eq!(text.lines().nth(3), Some("| FENCE | 8 000 | 450 | 450 to 450 | 0.50 | 0 |"));
}
