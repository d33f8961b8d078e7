//! Tables of reads, and every read of up to five primaries against the definition.

use super::super::tests_support::{read, record};
use super::*;

fn observe(letters: &str) -> Option<KeyState> {
    let (inspect, quorum) = read(letters);
    KeyState::of(&inspect, quorum)
}

fn state(letters: &str) -> GrantState {
    let Some(KeyState::Adopted(state)) = observe(letters) else { panic!("{letters} shows no grant") };
    state
}

#[test]
fn a_read_proves_only_what_no_missing_answer_changes() {
    let alphabet = ['a', 'r', 'b', 't', 's', 'f', '.', '?'];
    let holders = ["ar", "b", "t", "s"];
    for total in 1..=5_u32 {
        for number in 0..alphabet.len().pow(total) {
            let letter = |place| alphabet[number / alphabet.len().pow(place) % alphabet.len()];
            let letters: String = (0..total).map(letter).collect();
            let count = |of: &str| letters.chars().filter(|letter| of.contains(*letter)).count();
            let needed = letters.len() / 2 + 1;
            let is_free = holders.iter().chain(&["ar?"]).all(|holder| count(holder) + count(".") < needed);
            let expected = holders.into_iter().find(|holder| count(holder) >= needed).or(is_free.then_some("free"));
            let observed = observe(&letters).map(|observation| match observation {
                KeyState::Adopted(state) if state.latest().token().as_bytes() == record('b').unwrap() => "b",
                KeyState::Adopted(_) => "ar",
                KeyState::Token(..) => "t",
                KeyState::Foreign(_) => "s",
                KeyState::Free => "free",
            });
            assert_eq!(observed, expected, "{letters}");
        }
    }
}

#[test]
fn a_version_is_chosen_once_a_quorum_has_accepted_it() {
    // Letters, chosen, idle, next ballot, time to live.
    for (letters, is_chosen, is_idle, ballot, left_ms) in [
        ("aa.", false, true, 1, 200),
        ("aap", false, true, 1, 300),
        ("app", false, false, 2, 300),
        ("cpp", false, false, 2, 300),
        ("cc.", true, true, 2, 100),
        ("cca", true, true, 2, 200),
        ("rcc", false, false, 3, 100),
        ("rrc", true, true, 3, 100),
        ("xxr", true, true, 4, 100),
    ] {
        let state = state(letters);
        let found = (state.is_chosen(), state.is_idle(), state.next_ballot(), state.left());
        assert_eq!(found, (is_chosen, is_idle, Some(ballot), Some(Duration::from_millis(left_ms))), "{letters}");
    }
}

#[test]
fn only_a_preempting_promise_replaces_another() {
    let third = NodeId::new(2).expect("in range");
    assert_eq!(state("aap").expected_on(third).promised(), 0);
    assert_eq!(state("app").expected_on(third).promised(), 1);
}

#[test]
fn a_read_continues_while_the_records_of_a_grant_differ() {
    for (letters, is_conclusive) in [("aa.", true), ("ff.", true), ("rr.", true), ("rc.", false), ("af.", false)] {
        let (inspect, quorum) = read(letters);
        assert_eq!(KeyState::is_conclusive(&inspect, quorum), is_conclusive, "{letters}");
    }
}
