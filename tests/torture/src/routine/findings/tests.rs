use super::super::journal::Call;
use super::super::periods::Period;
use super::super::plan::rounds;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Judges a renewal in each of 100 seconds, of which the last has that reply.
fn outcome(last: Reply, stall: Period) -> Outcome {
    let mut entries = Entries::default();
    entries.timing.stalls.push(stall);
    let renewal = |at| Call { proxy: Some(0), step: Step::Renew, during: at * SECOND..at * SECOND, reply: Reply::Yes };
    entries.lock("plain/one").calls = (1..100).map(renewal).chain([Call { reply: last, ..renewal(100) }]).collect();

    let mut findings = Findings::default();
    findings.by_kind.insert("plain".into(), KindRow { holds: 1, nulls: 1, ordered_pairs: 1, ..KindRow::default() });
    findings.add(&rounds(0).next().expect("they have no end"), &entries);
    findings.report().1
}

#[test]
fn a_starved_run_does_not_pass_even_without_harm() {
    assert_eq!(outcome(Reply::Yes, SECOND..2 * SECOND), Outcome::Passed);
    assert_eq!(outcome(Reply::Yes, SECOND..10 * SECOND), Outcome::NotJudged);
}

#[test]
fn one_suspicion_keeps_a_run_from_passing() {
    assert_eq!(outcome(Reply::Missing, 99 * SECOND..100 * SECOND), Outcome::NotJudged);
}

#[test]
fn starvation_at_another_time_hides_no_violation() {
    assert_eq!(outcome(Reply::Missing, SECOND..90 * SECOND), Outcome::Failed);
}
