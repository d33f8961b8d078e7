//! Runs arbitrary bytes as a Lua script, both on an adopted lock and as a relayed script.

use std::collections::HashMap;

use bytes::{Bytes, BytesMut};
use redlock_adopt::{Adopt, Consulted, Evaluated, HeldKey, KeyChange, ScriptTexts};
use redlock_proxy::command::CommandError;
use redlock_proxy::command::adopt::{Touch, touches};
use redlock_proxy::limits::{SCRIPT_BYTES, SCRIPT_STEP_BYTES, SCRIPT_STEPS};
use redlock_resp::{Peeked, RequestDelimiter, Version, encode_request};

/// The `EVAL` arguments after the script: the key count, three keys (a lock, an ordinary key, a second lock), a lock
/// value and a TTL.
const CALL: [&str; 6] = ["3", "lock:a", "wake", "lock:b", "me", "30000"];

/// Fuzz target: parses `script` as Lua, evaluates it on a lock in several states, and searches it for lock keys that
/// are not declared in `KEYS`. Panics if the results contradict each other or exceed a limit.
pub fn lua(script: &[u8]) {
    let adopt = Adopt::new(vec!["lock:*".to_owned()], HashMap::new()).expect("a pattern");
    let texts = ScriptTexts::default();
    relay(script, &texts);
    let read = |command: &'static str| {
        let request = [&[command.into(), Bytes::copy_from_slice(script)][..], &CALL.map(Bytes::from)].concat();
        adopt.read(&request, 100, &texts)
    };
    let (code, read_only) = match (read("EVAL"), read("EVAL_RO")) {
        (Ok(code), Ok(read_only)) => (code, read_only),
        (Err(error), Err(_)) => return check_refusal(&error),
        _ => panic!("EVAL and EVAL_RO parse differently"),
    };
    // Each state differs from the first in one more respect: the expiry, the value, existence.
    let held = |value: &'static str, left_ms| Some(HeldKey::by_value(value.into(), left_ms));
    let states = [held("me", 5_000), held("me", 9_000), held("you", 9_000), None];
    let outcomes = states.each_ref().map(|state| code.evaluate(state.as_ref(), Some(1_000)));
    for outcome in &outcomes {
        outcome.as_ref().map_or_else(check_refusal, |evaluated| check_result(evaluated, &adopt));
    }
    if let Ok(first) = &outcomes[0] {
        let alike = match first.consulted {
            Consulted::Nothing => 4,
            Consulted::Existence => 3,
            Consulted::Value => 2,
            Consulted::Expiry => 1,
        };
        for other in &outcomes[..alike] {
            assert!(other.as_ref() == Ok(first), "the outcome depends on more than {:?}", first.consulted);
        }
    }
    for evaluated in states.iter().flat_map(|state| read_only.evaluate(state.as_ref(), Some(1_000))) {
        assert!(evaluated.change == KeyChange::Nothing && evaluated.deferred.is_empty(), "EVAL_RO has written");
    }
}

fn check_refusal(error: &CommandError) {
    let text = error.to_string();
    assert!(error.remedy().is_some(), "a refusal is logged with a remedy: {text}");
    assert!(text.len() < 1_000 && !text.contains(['\r', '\n']), "a refusal is one short line: {text}");
}

fn check_result(evaluated: &Evaluated, adopt: &Adopt) {
    for write in evaluated.deferred.iter().filter(|write| write[0] != "PUBLISH") {
        // Check against the command table, which is independent of the list of deferrable commands.
        let mut request = BytesMut::new();
        encode_request(&write.iter().map(Bytes::as_ref).collect::<Vec<_>>(), &mut request);
        let touch = touches(&request, write.len() as u64, |key| adopt.matches(key));
        assert_eq!(touch, Touch::None, "an adopted key is written on the upstream: {write:?}");
    }
    let [reply] = &evaluated.replies[..] else { panic!("a script has one reply") };
    let mut encoded = BytesMut::new();
    reply.encode(Version::Resp2, &mut encoded);
    // An error message grows threefold where it is not UTF-8.
    assert!(encoded.len() <= 3 * SCRIPT_STEPS * SCRIPT_STEP_BYTES + SCRIPT_BYTES, "the step budget bounds a reply");
}

fn relay(script: &[u8], texts: &ScriptTexts) {
    let mut request = BytesMut::new();
    encode_request(&[b"EVAL", script, b"1", b"job", b"lock:", b"me"], &mut request);
    let Peeked::Request(head) = RequestDelimiter::peek(&request, |_| false) else { panic!("the input is complete") };
    if let Some(idiom) = texts.inspect_relayed(&request, &head, usize::MAX) {
        assert_eq!(idiom.key, b"job", "a script's lock is its key");
    }
}
