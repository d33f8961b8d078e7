use proptest::prelude::*;

use super::*;

#[test]
fn a_marker_is_one_line_of_seven_words() {
    let text = "1 main 3 60000 9f2c 0000000000000000000000000000002a sound";
    let marker = Marker {
        lowered_to: None,
        set: "main".into(),
        total: 3,
        max_ttl: Ttl::from_millis(60_000).expect("in range"),
        run: "9f2c".into(),
        epoch: Epoch(42),
        state: MarkerState::Sound,
        is_in_grace: false,
        needs_record: false,
    };
    assert_eq!(Marker::parse(text.as_bytes()), Some(marker.clone()));
    assert_eq!(marker.encode(), text);
    let forgot = Marker { state: MarkerState::Forgot, ..marker };
    assert_eq!(Marker::parse(&forgot.encode()), Some(forgot.clone()));
    let changed = Marker { needs_record: true, ..forgot };
    assert_eq!(changed.encode(), text.replace("1 main", "2 main").replace("sound", "forgot"));
    assert_eq!(Marker::parse(&changed.encode()), Some(changed));
}

#[test]
fn malformed_marker_is_rejected() {
    for text in [
        "",
        "1",
        "3 main 3 60000 9f2c 0000000000000000000000000000002a sound",
        "1 main 3 60000 9f2c 0000000000000000000000000000002a",
        "1 main 3 60000 9f2c 0000000000000000000000000000002a sound ",
        "1 main 3 60000 9f2c 0000000000000000000000000000002a sound more",
        "1 main 3 60000 9f2c 0000000000000000000000000000002a well",
        "1 main 3 60000 9f2c 0000000000000000000000000000002A sound",
        "1 main 3 60000 9f2c 2a sound",
        "1 main 3 60000  0000000000000000000000000000002a sound",
        "1 main 3 999 9f2c 0000000000000000000000000000002a sound",
        "1 main 3 060000 9f2c 0000000000000000000000000000002a sound",
        "1 main 0 60000 9f2c 0000000000000000000000000000002a sound",
        "1 main 10 60000 9f2c 0000000000000000000000000000002a sound",
        "1 m\u{e4}in 3 60000 9f2c 0000000000000000000000000000002a sound",
        "1  3 60000 9f2c 0000000000000000000000000000002a sound",
    ] {
        assert_eq!(Marker::parse(text.as_bytes()), None, "{text:?}");
    }
    assert_eq!(Marker::parse(b"1 \xff 3 60000 9f2c 0000000000000000000000000000002a sound"), None);
    assert!(!is_set_name(&"x".repeat(65)));
}

proptest! {
    #[test]
    fn marker_has_one_encoding(
        set in "[A-Za-z0-9_.-]{1,64}", total in 1_usize..=9, millis in 1_000_u64..=86_400_000,
        run in "[0-9a-f]{1,40}", epoch: u128, sound: bool, needs_record: bool, garbled in any::<(usize, u8)>(),
    ) {
        let state = if sound { MarkerState::Sound } else { MarkerState::Forgot };
        let max_ttl = Ttl::from_millis(millis).expect("in range");
        let marker = Marker { set: set.as_str().into(), total, max_ttl, lowered_to: Ttl::from_millis(max_ttl.as_millis() / 2).filter(|half| total % 2 == 0 && half.as_millis() >= 1_000), run: run.as_str().into(), epoch: Epoch(epoch), state, is_in_grace: state == MarkerState::Forgot && epoch % 2 == 0, needs_record };
        let encoded = marker.encode();
        prop_assert_eq!(Marker::parse(&encoded), Some(marker));
        let mut other = encoded.to_vec();
        let index = garbled.0 % other.len();
        other[index] = garbled.1;
        if let Some(read) = Marker::parse(&other) {
            prop_assert_eq!(read.encode(), other);
        }
    }
}
