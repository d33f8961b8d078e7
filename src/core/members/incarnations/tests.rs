use proptest::prelude::*;

use super::*;

fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}

fn members() -> Members {
    Members::parse(b"1 1 a b c").expect("a valid record")
}

fn any_vector() -> impl Strategy<Value = Incarnations> {
    prop::collection::vec(("[a-c]", 1..4_u64, any::<u128>()), 0..5).prop_map(|entries| {
        let mut vector = Incarnations::default();
        for (member, counter, epoch) in entries {
            vector.raise(&name(&member), Incarnation { counter, epoch: Epoch(epoch) });
        }
        vector
    })
}

#[test]
fn stored_format_lists_only_current_members() {
    let mut vector = Incarnations::default();
    vector.raise(&name("b"), Incarnation::ORIGINAL.next(Epoch(1)).next(Epoch(42)));
    vector.raise(&name("removed"), Incarnation::ORIGINAL.next(Epoch(7)));
    assert_eq!(vector.encode(&members()), "1 b 2.0000000000000000000000000000002a");
}

#[test]
fn malformed_values_are_rejected() {
    let epoch = "0".repeat(32);
    for text in ["", "2", "1 ", "1 a", "1 a 1", "1 a 1.2a", &format!("1 a 01.{epoch}"), &format!("1 +a 1.{epoch}")] {
        assert_eq!(Incarnations::parse(text.as_bytes()), None, "{text:?}");
    }
}

proptest! {
    #[test]
    fn encoding_round_trips(vector in any_vector()) {
        prop_assert_eq!(Incarnations::parse(&vector.encode(&members())), Some(vector));
    }

    #[test]
    fn a_checkpoint_round_trips_beside_the_entries(vector in any_vector(), millis: u64, epoch: u128) {
        let checkpoint = Checkpoint { epoch: Epoch(epoch), waited: Duration::from_millis(millis) };
        let plain = vector.encode(&members());
        let value = checkpoint.append_to(&plain);
        prop_assert_eq!((Checkpoint::parse(&plain), Checkpoint::parse(&value)), (None, Some(checkpoint)));
        prop_assert_eq!(Incarnations::parse(&value), Some(vector));
    }

    #[test]
    fn merge_takes_the_maximum_of_each_entry(left in any_vector(), right in any_vector()) {
        let mut merged = left.clone();
        merged.merge(&right);
        for member in members().names() {
            prop_assert_eq!(merged.of(member), left.of(member).max(right.of(member)));
        }
    }
}
