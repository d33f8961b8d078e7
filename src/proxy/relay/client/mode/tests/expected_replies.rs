use super::*;

#[test]
fn consecutive_plain_replies_share_one_entry() {
    let mut expected = ExpectedReplies::default();
    (0..1_000_000).for_each(|_| expected.push(ExpectedReply::Plain));
    expected.push(ExpectedReply::Multi);
    expected.push(ExpectedReply::Plain);
    assert_eq!(expected.queue.len(), 3);
    (0..1_000_000).for_each(|_| expected.pop());
    assert_eq!(expected.front(), Some(ExpectedReply::Multi));
    expected.pop();
    expected.pop();
    assert!(!expected.is_awaited() && expected.front().is_none());
}

#[test]
fn commands_without_replies_are_not_awaited() {
    let mut expected = ExpectedReplies::default();
    expected.push(ExpectedReply::Silence);
    expected.push(ExpectedReply::Silence);
    assert!(!expected.is_awaited() && expected.has_silence() && expected.queue.len() == 1);
    expected.push(ExpectedReply::Plain);
    assert!(expected.is_awaited());
    expected.pass_silence();
    assert!(!expected.has_silence());
    expected.retract();
    assert!(!expected.is_awaited());
}

#[test]
fn retract_keeps_an_entry_of_commands_without_replies() {
    let mut expected = ExpectedReplies::default();
    expected.push(ExpectedReply::Silence);
    expected.push(ExpectedReply::Silence);
    expected.retract();
    assert!(expected.has_silence());
}

#[test]
fn pending_multi_is_decisive_until_it_is_answered() {
    let mut expected = ExpectedReplies::default();
    expected.push(ExpectedReply::Plain);
    assert!(!expected.is_decisive());
    expected.push(ExpectedReply::Multi);
    expected.push(ExpectedReply::Plain);
    expected.pop();
    assert!(expected.is_decisive());
    expected.pop();
    assert!(!expected.is_decisive());
}

#[test]
fn passing_a_barrier_removes_all_earlier_entries() {
    let mut expected = ExpectedReplies::default();
    expected.push(ExpectedReply::Plain);
    expected.push(ExpectedReply::Plain);
    expected.push(ExpectedReply::Barrier);
    expected.push(ExpectedReply::Multi);
    expected.pass_barrier();
    assert_eq!(expected.front(), Some(ExpectedReply::Multi));
}
