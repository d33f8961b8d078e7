use super::Acceptance::{Chosen, Proposed, Taking};
use super::OnGrant::{Answer, Confirm, Propose};
use super::*;

#[test]
fn a_result_that_depends_on_the_record_needs_a_quorum() {
    let table = [
        (Evaluation::Postponed, [Confirm, Confirm, Confirm]),
        (Evaluation::Fails, [Confirm, Confirm, Answer]),
        (Evaluation::LacksReach, [Answer, Answer, Answer]),
        (Evaluation::Unchanged, [Confirm, Confirm, Answer]),
        (Evaluation::KeepsExpiry, [Confirm, Confirm, Propose]),
        (Evaluation::Changes, [Propose, Propose, Propose]),
    ];
    for (evaluation, expected) in table {
        let decided = [Taking, Proposed, Chosen].map(|acceptance| OnGrant::decide(evaluation, acceptance, || false));
        assert_eq!(decided, expected, "{evaluation:?}");
    }
}

/// If a proposal is lost, the key is not free: it has its earlier value.
#[test]
fn only_a_take_may_be_ignored_by_code_that_a_free_key_answers_alike() {
    let decide = |acceptance| OnGrant::decide(Evaluation::Unchanged, acceptance, || true);
    assert_eq!([Taking, Proposed].map(decide), [Answer, Confirm]);
}
