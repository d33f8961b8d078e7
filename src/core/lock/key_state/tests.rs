//! Tables of reads, and every read of up to five primaries against the definition.

use super::super::name::{Owner, Token};
use super::*;

/// Returns the stored value that `letter` stands for in these tests, or `None` for any other letter.
///
/// `a`: a newly acquired adopted lock. `p`: the same, with a ballot promised. `c`: confirmed. `r`: renewed. `x`:
/// released. `b`: another client's acquisition with the same value. `l`: that value's record as version 0.3 writes it.
/// `t`: a token of RLOCK. `?`: the blocker for `a`.
fn record(letter: char) -> Option<Bytes> {
    let bytes = |token: Token| Bytes::copy_from_slice(token.as_bytes());
    let sign = |byte| bytes(Token::sign(Some(&Owner::of_value("1").expect("short")), [byte; 20]));
    let take = AdoptedRecord::parse(&sign(1)).expect("a value's record");
    Some(match letter {
        'a' => sign(1),
        'p' => bytes(take.promising(1).token()),
        'c' => bytes(take.confirmed(1).token()),
        'r' => bytes(take.written(b"1", 2).token()),
        'x' => bytes(take.released(3).token()),
        '?' => bytes(take.blocker().token()),
        'b' => sign(2),
        'l' => format!("1:{}", "E".repeat(40)).into(),
        't' => bytes(Token::sign(None, [4; 20])),
        _ => return None,
    })
}

/// Builds the result of reading a key, from one letter per primary: a [`record`], `s` a shared lock, `f` free, `.` no
/// reply. The key on the nth primary lives for n × 100 ms.
fn read(letters: &str) -> (InspectTally, Quorum) {
    let quorum = Quorum::majority(letters.len()).expect("1 to 9");
    let mut inspect = InspectTally::new(quorum);
    for ((node, letter), number) in quorum.nodes().zip(letters.chars()).zip(1..) {
        let left = Some(Duration::from_millis(100 * number));
        let vote = match (record(letter), letter) {
            (Some(record), _) => InspectVote::Held(Holder::Value(record), left),
            (None, 's') => InspectVote::Held(Holder::Shared, left),
            (None, 'f') => InspectVote::Free,
            (None, _) => continue,
        };
        inspect.handle_vote(node, vote);
    }
    (inspect, quorum)
}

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
fn a_renewal_by_an_older_proxy_does_not_look_like_a_free_key() {
    assert_eq!(observe("abf"), Some(KeyState::Free));
    assert_eq!(observe("alf"), None);
    assert!(state("lla").latest().is_legacy());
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
