use proptest::prelude::*;

use super::super::name::Owner;
use super::*;

fn taken(value: &[u8], random: [u8; 20]) -> AdoptedRecord {
    let token = Token::sign(Some(&Owner::of_value(value).expect("short")), random);
    AdoptedRecord::parse(&Bytes::copy_from_slice(token.as_bytes())).expect("a value's record")
}

proptest! {
    #[test]
    fn every_record_of_a_grant_keeps_the_released_format(value: Vec<u8>, random: [u8; 20], ballot in 1..RELEASED) {
        let take = taken(&value, random);
        prop_assert_eq!((take.version, take.accepted, take.promised), (0, 0, 0));
        for record in [take.promising(ballot), take.confirmed(ballot), take.written(&value, ballot), take.released(ballot)] {
            prop_assert_eq!(Token::value_in(&record.bytes), Some(&value[..]));
            prop_assert_eq!(record.grant(), take.grant());
            prop_assert_eq!(AdoptedRecord::marks_release(&record.bytes), record == take.released(ballot));
            prop_assert_eq!(AdoptedRecord::parse(&record.bytes), Some(record));
        }
    }
}

#[test]
fn a_record_without_ballots_is_an_unconfirmed_grant() {
    let record = AdoptedRecord::parse(&"me:C0FFEE0123456789ABCDEF0123456789ABCDEF01".into()).expect("a record");
    assert!(record.accepted() == 0 && record.value() == b"me");
    assert_eq!(record.confirmed(1).bytes, "me:C0FFEE01234567BA110000000000000010000001");
    assert_eq!(record.confirmed(1).version_id(), record.version_id());
    assert_ne!(record.written(b"me", 1).version_id(), record.version_id());
}

#[test]
fn no_ballot_is_mistaken_for_a_release() {
    let record = taken(b"me", [1; 20]);
    assert_eq!(record.written(b"me", RELEASED - 2).next_ballot(), Some(RELEASED - 1));
    assert_eq!(record.written(b"me", RELEASED - 1).next_ballot(), None);
}

#[test]
fn a_new_value_keeps_the_grant() {
    let take = taken(b"me", [1; 20]);
    let (stored, _) =
        Revision::Accept { record: take.written(b"you:", 1), ttl: Ttl::clamped(5) }.apply(&take, 9).expect("accepted");
    assert_eq!((stored.value(), stored.grant()), (&b"you:"[..], take.grant()));
}

#[test]
fn a_grant_that_a_source_lacks_is_in_doubt() {
    let (grant, token) = (taken(b"me", [1; 20]).bytes, Bytes::from("a".repeat(40)));
    let is_in_doubt = |sources: [Option<&Bytes>; 2]| AdoptedRecord::is_in_doubt(sources.into_iter());
    assert!(is_in_doubt([Some(&grant), None]) && is_in_doubt([None, Some(&grant)]));
    assert!(!is_in_doubt([Some(&grant); 2]) && !is_in_doubt([None; 2]) && !is_in_doubt([Some(&token), None]));
}
