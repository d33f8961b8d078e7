//! Checks `Mode` against the model server, with scripts from proptest and from the fuzz target's corpus.

use std::fs;
use std::path::Path;

use proptest::prelude::*;

use super::*;
use crate::command::Class;
use crate::relay::client::mode::model::{Flavour, SimulatedConnection, follow, reply};

fn effects() -> impl Strategy<Value = Effect> {
    let class = prop_oneof![Just(Class::Channel), Just(Class::Pattern), Just(Class::Shard)];
    prop_oneof![
        6 => Just(Effect::None),
        2 => Just(Effect::Multi),
        2 => Just(Effect::Exec),
        1 => Just(Effect::Discard),
        1 => Just(Effect::Reset),
        1 => Just(Effect::Replicate),
        1 => Just(Effect::Unanswered),
        1 => Just(Effect::RepliesOff),
        1 => Just(Effect::SkipNext),
        2 => Just(Effect::RepliesOn),
        1 => prop::option::of(prop_oneof![Just(Version::Resp2), Just(Version::Resp3)]).prop_map(Effect::Hello),
        2 => (class.clone(), 1_u64..4).prop_map(|(class, names)| Effect::Subscribe(class, names)),
        2 => (class, 0_u64..4).prop_map(|(class, names)| Effect::Unsubscribe(class, names)),
    ]
}

/// Sends the commands in `script` to a simulated server of this `flavour`, and asserts that the proxy tracks the
/// connection's state correctly. Replies are delayed and mixed with unsolicited messages: after each command, the next
/// of `shares` picks how many outstanding replies are delivered.
fn agree(flavour: Flavour, script: &[Effect], shares: &[prop::sample::Index]) {
    let mut connection = SimulatedConnection::new(flavour);
    for (index, effect) in script.iter().enumerate() {
        connection.send(*effect);
        if index % 3 == 0 {
            connection.message();
        }
        let share = shares.get(index % shares.len());
        connection.deliver(share.map_or(0, |share| share.index(connection.in_flight() + 1)));
    }
    connection.finish();
}

proptest! {
    #[test]
    fn mode_agrees_with_the_server_for_any_reply_delay(
        flavour in prop_oneof![Just(Flavour::Redis), Just(Flavour::Dragonfly)],
        script in prop::collection::vec(effects(), 0..40),
        shares in prop::collection::vec(any::<prop::sample::Index>(), 1..8),
    ) {
        agree(flavour, &script, &shares);
    }

    #[test]
    fn mode_agrees_while_replies_are_switched_off_and_on(
        parts in prop::collection::vec((
            prop_oneof![Just(Effect::RepliesOff), Just(Effect::SkipNext), Just(Effect::RepliesOn)],
            prop::collection::vec(Just(Effect::None), 0..4),
            any::<bool>(),
        ), 0..8),
        shares in prop::collection::vec(any::<prop::sample::Index>(), 1..8),
    ) {
        let mut script = Vec::new();
        for (switch, plain, on) in parts {
            script.push(switch);
            script.extend(plain);
            if on {
                script.push(Effect::RepliesOn);
            }
        }
        agree(Flavour::Redis, &script, &shares);
    }

    #[test]
    fn barrier_restores_the_count_after_arbitrary_replies(
        script in prop::collection::vec(prop_oneof![effects().prop_map(Some), Just(None)], 0..40),
        replies in prop::collection::vec(prop_oneof![
            Just(b"+OK\r\n".to_vec()), Just(b"-ERR x\r\n".to_vec()), Just(b"+QUEUED\r\n".to_vec()),
            Just(b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n".to_vec()),
            Just(b">3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n".to_vec()),
            prop::collection::vec(any::<u8>(), 1..60),
        ], 0..40),
    ) {
        let mut mode = Mode::default();
        let mut replies = replies.into_iter();
        for step in script {
            match step {
                Some(effect) => mode.sent(effect),
                None => if let Some(bytes) = replies.next() { reply(&mut mode, &bytes); },
            }
        }
        mode.sent_barrier();
        mode.passed_barrier();
        prop_assert!(!mode.expects_reply() && !mode.needs_barrier());
    }

    #[test]
    fn generated_fuzz_scripts_pass(script in "[*D]?[nbxamedrh23sptSPTfkoi?.!<0-9 ]{0,60}") {
        follow(script.as_bytes());
    }
}

#[test]
fn fuzz_corpus_passes() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/mode");
    let files: Vec<_> = fs::read_dir(&folder).expect("a corpus").map(|entry| entry.expect("readable").path()).collect();
    assert!(files.len() > 10, "{} has {} files", folder.display(), files.len());
    for file in files {
        follow(&fs::read(file).expect("readable"));
    }
}
