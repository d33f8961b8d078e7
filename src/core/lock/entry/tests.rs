use super::*;
use crate::lock::Owner;

fn entry(size: Option<i64>) -> Vec<u8> {
    let mut random = [0x5e; TOKEN_RANDOM_BYTES];
    if let Some(size) = size {
        Token::mark_size(&mut random, Permits::new(size).expect("in range"));
    }
    [b":", Token::sign(None, random).as_bytes(), b".shared"].concat()
}

#[test]
fn an_entry_shows_the_size_of_its_semaphore() {
    for size in 1..=1_024 {
        assert_eq!(Sharer::of(&entry(Some(size))).permits(), Permits::new(size));
    }
    assert_eq!(Sharer::of(&entry(None)), Sharer::Permit(None));
    assert_eq!(Sharer::Permit(None).permits(), Some(Permits::MAX));
}

#[test]
fn no_owner_makes_a_reader_look_like_an_entry() {
    for owner in [":", "::", &":".repeat(41)] {
        let reader = Token::sign_shared(Some(&Owner::new(owner).expect("valid")), [7; TOKEN_RANDOM_BYTES]);
        assert_eq!(Sharer::of(reader.as_bytes()), Sharer::Reader, "{owner}");
    }
}

#[test]
fn a_set_has_one_kind_of_member() {
    let reader = Token::sign_shared(None, [7; TOKEN_RANDOM_BYTES]).as_bytes().to_vec();
    let [two, five, unknown] = [Some(2), Some(5), None].map(entry);
    let all_agree = |members: &[&Vec<u8>]| Sharer::all_agree(members.iter().map(|member| &member[..]));

    assert!(all_agree(&[&reader, &reader]) && all_agree(&[&unknown, &two, &two]) && all_agree(&[&unknown]));
    assert!(!all_agree(&[&unknown, &two, &five]) && !all_agree(&[&two, &reader]) && !all_agree(&[&unknown, &reader]));
}
