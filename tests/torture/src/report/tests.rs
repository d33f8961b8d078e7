use super::*;

#[test]
fn report_begins_with_violations() {
    let violations = vec!["two holders".to_owned()];
    let text = Report { violations, phases: 4, ..Report::default() }.markdown();
    assert!(text.contains("**Failed**"), "{text}");
    let (head, _) = text.split_once("## Grants").expect("there is more");
    assert!(head.contains("two holders"), "{text}");
}

#[test]
fn run_without_a_fault_phase_has_shown_nothing() {
    assert!(!Report::default().verdict().contains("Passed"));
}
