use super::super::calls::parse_reads;
use super::*;
use crate::protocol::Answer;

/// A linear search would take minutes, and stop the proxy's other work meanwhile.
#[test]
fn each_of_very_many_readers_is_found() {
    const READERS: u32 = 200_000;
    // A server lists readers by expiry, which says nothing about their tokens.
    let token = |number: u32| Bytes::from(format!("{:040}.shared", number.wrapping_mul(2_654_435_761)));
    let listed = (0..READERS).flat_map(|number| [Answer::Bulk(token(number)), Answer::Integer(number.into())]);
    let reply = Answer::Array(vec![Answer::Integer(READERS.into()), Answer::Array(listed.collect())]);
    let lock = parse_reads(reply).expect("it is well formed").remove(0).stored;

    for number in 0..READERS {
        assert_eq!(lock.left_of(&token(number)), Some(number.into()));
    }
    assert_eq!(lock.left_of(&token(READERS)), None);
}
