use super::*;

fn owner(name: &'static str) -> Owner {
    Owner::new(Bytes::from_static(name.as_bytes())).expect("a valid owner")
}

fn permits(count: i64) -> Permits {
    Permits::new(count).expect("in range")
}

/// Builds one primary's reply: a letter for each held permit, and a dot for each free one.
fn answer(letters: &'static str) -> Vec<Option<Bytes>> {
    let holder = |letter: u8| (letter != b'.').then(|| Bytes::copy_from_slice(&[letter]));
    letters.bytes().map(holder).collect()
}

/// Builds the replies of several primaries, with one character per permit.
fn seen(answers: &[&'static str]) -> PermitsSeen {
    let count = u16::try_from(answers[0].len()).expect("a small number");
    PermitsSeen::of(0..count, answers.iter().map(|letters| answer(letters)).collect())
}

fn name(text: &'static str) -> Resource {
    Resource::new(Bytes::from_static(text.as_bytes()), 99).expect("a name")
}

fn token(text: &str) -> Token {
    Token::new(text.as_bytes()).expect("a token")
}

#[test]
fn permits_are_1_to_1024() {
    assert_eq!([-1, 0, 1_025, i64::MAX].map(Permits::new), [None; 4]);
    let mut parts = permits(1).parts(7);
    assert_eq!((parts.next(), parts.next()), (Some(0..1), None));
    assert_eq!(permits(1_024), Permits::MAX);
}

#[test]
fn ranges_cover_each_permit_once_from_any_start() {
    for count in [1, 255, 256, 257, 600, 1_024] {
        for random in 0..5 {
            let mut parts: Vec<Range<u16>> = permits(count).parts(random).collect();
            assert_eq!(
                parts[0].start,
                PERMITS_PER_READ * u16::try_from(random % parts.len() as u64).expect("a small number")
            );
            parts.sort_unstable_by_key(|part| part.start);
            let numbers: Vec<u16> = parts.into_iter().flatten().collect();
            assert_eq!(
                numbers,
                (0..u16::try_from(count).expect("a small number")).collect::<Vec<_>>(),
                "{count} from {random}"
            );
        }
    }
}

#[test]
fn every_free_permit_is_chosen_and_no_other() {
    let seen = seen(&["a.b..", "a.b.."]);
    assert_eq!([0, 1, 2, u64::MAX].map(|random| seen.choose(None, &[3], random)), [1, 4, 1, 4].map(PermitChoice::Try));
    assert_eq!(seen.choose(None, &[1, 3, 4], 7), PermitChoice::Held);
}

#[test]
fn permit_free_on_most_primaries_is_preferred() {
    let seen = seen(&["a..", "ab.", "a.."]);
    assert!((0..9).all(|random| seen.choose(None, &[], random) == PermitChoice::Try(2)));
    assert_eq!(seen.choose(None, &[2], 0), PermitChoice::Try(1));
}

#[test]
fn permits_without_a_quorum_are_split() {
    assert_eq!(seen(&["ab", "ac"]).choose(None, &[], 0), PermitChoice::Split);
    assert_eq!(seen(&["ab", "ac"]).choose(None, &[1], 0), PermitChoice::Held);
    assert_eq!(seen(&["ab", "ab"]).choose(None, &[], 0), PermitChoice::Held);
}

#[test]
fn owner_gets_its_own_permit_back() {
    let signed = Token::sign(Some(&owner("w")), [7; 20]);
    let record = Some(Bytes::copy_from_slice(signed.as_bytes()));
    // A record of an abandoned attempt remains on one primary.
    let answers = vec![vec![record.clone(), record.clone(), None], vec![None, record, None]];
    let seen = PermitsSeen::of(0..3, answers);
    assert_eq!(seen.choose(Some(&owner("w")), &[], 0), PermitChoice::Try(1));
    assert_eq!((seen.own(&owner("w")), seen.own(&owner("v"))), (Some(1), None));
}

#[test]
fn permit_is_held_when_a_quorum_shows_one_holder() {
    let quorum = Quorum::majority(3).expect("three");
    // Permit 0 has a quorum, 1 is split between b and c, 2 has one record, 3 has a quorum without the third reply, and
    // 4 is free.
    let (two, all) = (seen(&["abcd.", "ac.d."]), seen(&["abcd.", "ac.d.", ".b..."]));
    let held = |seen: &PermitsSeen| seen.held(quorum).into_iter().map(|(number, _)| number).collect::<Vec<_>>();
    assert_eq!((held(&two), held(&all)), (vec![0, 3], vec![0, 1, 3]));
    // The third reply may still give permit 1 to b or c.
    assert!(!two.is_settled(quorum) && all.is_settled(quorum));
    assert!(seen(&["a.", "a."]).is_settled(quorum) && !seen(&["a."]).is_settled(quorum));
    assert!(!seen(&["a.", ".."]).is_settled(quorum));
}

#[test]
fn permit_numbers_are_preserved_across_ranges() {
    let quorum = Quorum::majority(1).expect("one");
    let mut all = PermitsSeen::of(256..258, vec![answer(".a")]);
    all.add(PermitsSeen::of(0..2, vec![answer("b.")]));
    assert_eq!(all.held(quorum).into_iter().map(|(number, _)| number).collect::<Vec<_>>(), [257, 0]);
    assert_eq!([0, 1].map(|random| all.choose(None, &[], random)), [256, 1].map(PermitChoice::Try));
}

#[test]
fn client_and_record_names_are_translated_both_ways() {
    for (owner, key) in [(None, "job"), (Some(owner("a:b.7")), ""), (Some(owner("9")), "0:x")] {
        let (lock, record) = (name(key), Token::sign(owner.as_ref(), [0xab; 20]));
        for number in [0, 9, 1_023] {
            let permit = lock.permit(number);
            let shown = permit.client_token(&record).into_owned();
            assert!(shown.as_bytes().ends_with(format!(".{number}").as_bytes()));
            assert_eq!(permit.client_name().into_owned(), lock);
            assert_eq!(record_of(lock.clone(), shown), (permit, record.clone()));
        }
        assert_eq!((lock.client_name().into_owned(), lock.client_token(&record).into_owned()), (lock, record));
    }
    assert_eq!(name("job").permit(7).as_bytes(), b"redlock-proxy:permit:7:job");
}

#[test]
fn tokens_without_a_valid_permit_suffix_are_unchanged() {
    let digits = "0123456789".repeat(4);
    let others = [
        "t",
        ".1",
        "x.1",
        &digits,
        &format!("{digits}.1024"),
        &format!("{digits}.01"),
        &format!("{digits}."),
        &format!("x{digits}.1"),
        &format!("{digits}.+1"),
        &format!("{digits}.1.1"),
        &format!("F{}.1", &digits[1..]),
    ];
    for other in others {
        assert_eq!(record_of(name("job"), token(other)), (name("job"), token(other)), "{other}");
    }
}

#[test]
fn semaphore_is_mostly_free_if_half_of_it_remains_after_a_grant() {
    for answers in [&[".."][..], &["a....", "a...."], &["a...", "...."]] {
        assert!(seen(answers).stays_mostly_free(), "{answers:?}");
    }
    for answers in [&["."][..], &["a."], &["ab..."], &["a...", ".b.."], &["abc"]] {
        assert!(!seen(answers).stays_mostly_free(), "{answers:?}");
    }
}
