use super::*;

const SPENT: [Duration; 3] = [Duration::from_millis(2), Duration::ZERO, Duration::from_millis(4)];

#[test]
fn driver_result_is_parsed() {
    let answer = r#"{"pairs": 4, "elapsed_us": 2000000, "p50_us": 10, "p99_us": 20, "p999_us": 30, "errors": 1, "clients": [3, 1], "hand_overs": 2}"#;
    assert_eq!(run(answer, Keys::Contended, SPENT).map(|run| run.per_second.to_string()), Ok("1".into()));
    let run = run(answer, Keys::Distinct, SPENT).expect("the result has all fields");
    let figures = [run.per_second, run.p50_us, run.p99_us, run.p999_us];
    assert_eq!(figures.map(|figure| figure.to_string()), ["2", "10", "20", "30"]);
    assert_eq!((run.failures, run.unfairness), (1, Some(3.0)));
    assert_eq!([run.processor.client_us, run.processor.primaries_us].map(|us| us.to_string()), ["500", "1000"]);
}

#[test]
fn locks_that_were_granted_are_counted_for_each_second() {
    assert_eq!(granted(r#"{"granted": [3, 0]}"#, 2), Ok(vec![3.0, 0.0]));
    assert_eq!(granted("error unknown command", 2), Err("error unknown command".into()));
    assert!(granted(r#"{"granted": [3]}"#, 2).is_err());
}

#[test]
fn an_answer_without_locks_is_a_failure_with_its_reason() {
    let reason = |answer| run(answer, Keys::Distinct, SPENT).expect_err("nothing was measured");
    assert_eq!(reason("error unknown command"), "error unknown command");
    assert_eq!(reason(r#"{"pairs": 0, "elapsed_us": 1500, "errors": 2}"#), "no lock in 1.5 ms, 2 errors");
    assert_eq!(reason(r#"{"pairs": 1}"#), "has no clients");
}
