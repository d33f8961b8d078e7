use proptest::prelude::*;

use super::*;
use crate::limits::RECORD_MS;

fn text(value: &str, left_ms: u64) -> Stored {
    Stored::Text(value.to_owned().into(), left_ms)
}

fn reader(number: u8) -> Bytes {
    format!("{number:040}.shared").into()
}

fn readers(members: &[(u8, u64)]) -> Stored {
    Stored::Set(members.iter().map(|(number, left_ms)| (reader(*number), *left_ms)).collect(), 5_000)
}

fn gets(name: &str, found: &[Stored]) -> Option<Vec<Edit>> {
    agreed(name.as_bytes(), found, Duration::from_secs(60), Drift::from_parts_per_million(10_000))
}

#[test]
fn one_value_gets_the_longest_time_and_its_drift() {
    let found = [text("a", 100), Stored::Nothing, text("a", 1_000), text("a", 5)];
    assert!(gets("job", &found) == Some(vec![Edit::Put("a".into(), 1_012)]));
}

#[test]
fn conflicting_values_and_other_types_are_not_copied_yet() {
    let scores = Stored::Set(vec![("player".into(), 0)], 100);
    for other in [text("b", 100), readers(&[(1, 100)]), Stored::Other(100), scores] {
        assert!(gets("job", &[text("a", 100), other.clone()]).is_none());
        assert!(gets("job", &[other, text("a", 100)]).is_none());
    }
}

#[test]
fn only_tokens_are_copied_if_they_outlive_a_quarantine() {
    assert!(gets("job", &[text("cached", 60_001), Stored::Other(60_001)]) == Some(vec![]));
    let token = format!("me:{:040}", 7);
    assert!(gets("job", &[text(&token, u64::MAX)]) == Some(vec![Edit::Put(token.into(), u64::MAX)]));
}

proptest! {
    #[test]
    fn a_copy_is_never_shorter_and_its_growth_is_bounded(left_ms in prop_oneof![0..120_000_u64, 0..2 * RECORD_MS]) {
        let shared = Stored::Set(vec![(reader(1), left_ms)], left_ms);
        for stored in [text(&format!("{:040}", 7), left_ms), shared] {
            let edits = gets("job", &[stored]).unwrap_or_default();
            let [Edit::Put(_, life_ms) | Edit::PutReader(_, life_ms)] = edits[..] else { panic!("not copied") };
            prop_assert!((left_ms..=left_ms.max(60_000)).contains(&life_ms), "{life_ms}");
        }
    }
}

#[test]
fn a_stale_promise_does_not_displace_the_current_one() {
    let members = Members::parse(b"1 1 a b c").expect("a record");
    let [current, stale] = ["1 2 1.000000000000000a", "1 3 1.000000000000000b"];
    assert!(merged_promise(&[text(stale, 0), text(current, 0)], &members) == Some(Edit::Promise(current.into())));
    assert!(merged_promise(&[text(stale, 0)], &members).is_none());
}

#[test]
fn a_copy_of_a_copy_is_still_copied() {
    assert!(gets("job", &[text("a", 60_000)]) == Some(vec![Edit::Put("a".into(), 60_000)]));
}

#[test]
fn readers_are_merged_and_deleted_individually() {
    let found = [readers(&[(1, 100), (2, 1_000)]), readers(&[(2, 100)])];
    assert!(gets("job", &found) == Some(vec![Edit::PutReader(reader(1), 103), Edit::PutReader(reader(2), 1_012)]));
    assert!(
        leftovers(&readers(&[(1, 9), (3, 9)]), &found) == [Edit::DeleteReader(reader(3), DeleteReason::NoValidityLeft)]
    );
    assert!(leftovers(&readers(&[(3, 9)]), &[Stored::Other(9)]).is_empty());
}

#[test]
fn highest_counter_is_copied_but_claims_are_not() {
    let found = [text("9", 900_000), text("10", 5), text("spoilt", 5)];
    assert!(gets("redlock-proxy:fence:job", &found) == Some(vec![Edit::Raise(10, 900_000)]));
    assert!(gets("redlock-proxy:refill", &found) == Some(vec![]));
}

#[test]
fn a_record_stays_while_a_source_has_its_owner() {
    for (own, other, stays) in
        [("a", "a", true), ("a", "b", false), ("x:y:1", "x:y:2", true), ("x:y:1", "x:z:1", false)]
    {
        assert_eq!(leftovers(&text(own, 9), &[Stored::Nothing, text(other, 9)]).is_empty(), stays, "{own}, {other}");
    }
}

#[test]
fn only_records_that_every_read_shows_stay_disputed() {
    let narrowed = |earlier: Stored, current: Stored| Dispute::new(&[earlier]).narrow(vec![current]).remove(0);
    let adopted = |grant: char, ballot: u8| text(&format!("1:{}BA110{ballot:021}", grant.to_string().repeat(14)), 9);
    let many: Vec<(u8, u64)> = (0..=u8::MAX).map(|number| (number, 9)).collect();
    for (earlier, current) in [
        (text("a", 9), text("a", 5)),
        (text("me:1", 9), text("me:2", 9)),
        (adopted('A', 0), adopted('A', 1)),
        (readers(&many), readers(&many)),
        (readers(&[(1, 9)]), Stored::Other(9)),
    ] {
        assert!(narrowed(earlier, current.clone()) == current);
    }
    for (earlier, current) in [
        (Stored::Nothing, text("a", 9)),
        (text("a", 9), text("b", 9)),
        (adopted('A', 0), adopted('B', 0)),
        (text("a", 9), readers(&[(1, 9)])),
        (readers(&[(1, 9)]), readers(&[(2, 9)])),
    ] {
        assert!(narrowed(earlier, current) == Stored::Nothing);
    }
    assert!(narrowed(readers(&[(1, 9), (2, 9)]), readers(&[(2, 5), (3, 5)])) == readers(&[(2, 5)]));
}

#[test]
fn a_disputed_adopted_lock_gets_a_blocker_that_stays() {
    let record =
        |value: &str, grant: char, ballots: &str| format!("{value}:{}BA110{ballots}", grant.to_string().repeat(14));
    let [taken, overwritten] = [("1", "0"), ("2", "1")].map(|(value, digit)| record(value, 'A', &digit.repeat(21)));
    let blocker = record("1", 'A', "FFFFFFF0000000FFFFFFF");
    let copied = |found: &[Stored]| gets("job", &as_blockers(found)?);
    for other in [Stored::Nothing, text(&overwritten, 5), text(&blocker, 5)] {
        let found = [text(&taken, 1_000), other];
        assert!(gets("job", &found).is_none());
        assert!(copied(&found) == Some(vec![Edit::Put(blocker.clone().into(), 1_012)]));
    }
    for rival in [record("1", 'B', &"0".repeat(21)), "token".to_owned()] {
        assert!(copied(&[text(&taken, 9), text(&rival, 9)]).is_none());
    }
    assert!(leftovers(&text(&blocker, 9), &[text(&overwritten, 9)]).is_empty());
}

proptest! {
    #[test]
    fn writes_are_split_by_work_and_keep_their_order(groups in prop::collection::vec(prop_oneof![9 => 1..3_usize, 1 => 1..700_usize], 0..80)) {
        let group = |(key, readers): (usize, &usize)| vec![(Bytes::from(key.to_string()), Edit::PutReader(reader(1), 1)); *readers];
        let edits: Vec<(Bytes, Edit)> = groups.iter().enumerate().flat_map(group).collect();
        for request in write_calls(&edits) {
            let work = request.len() + request.chunk_by(is_same_group).count() * (REFILL_READERS_PER_EDIT - 1);
            prop_assert!((1..=REFILL_WRITE_BATCH * REFILL_READERS_PER_EDIT).contains(&work));
        }
        prop_assert!(write_calls(&edits).flatten().eq(&edits));
    }
}

#[test]
fn progress_is_displayed_as_a_sentence() {
    let progress = RefillProgress { copied: 41_000, locks: 120_000, disputed: 0, left: Duration::from_millis(2_100) };
    assert_eq!(progress.to_string(), "votes in 3 s, 41,000 of 120,000 locks copied");
}
