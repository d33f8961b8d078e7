use redlock_resp::{Peeked, RequestDelimiter};

use super::*;
use crate::router;

fn effect(line: &str) -> Effect {
    match RequestDelimiter::peek(format!("{line}\r\n").as_bytes(), |_| true) {
        Peeked::Request(head) => Effect::of(&head),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn effects_are_recognized_case_insensitively() {
    for (line, expected) in [
        ("MULTI", Effect::Multi),
        ("Exec", Effect::Exec),
        ("HELLO", Effect::Hello(None)),
        ("HELLO 3 AUTH a b", Effect::Hello(Some(Version::Resp3))),
        ("HELLO 4", Effect::Hello(None)),
        ("subscribe a b c", Effect::Subscribe(Class::Channel, 3)),
        ("SUBSCRIBE", Effect::Subscribe(Class::Channel, 0)),
        ("PUNSUBSCRIBE", Effect::Unsubscribe(Class::Pattern, 0)),
        ("SUNSUBSCRIBE a", Effect::Unsubscribe(Class::Shard, 1)),
        ("client REPLY off", Effect::RepliesOff),
        ("CLIENT REPLY skip", Effect::SkipNext),
        ("CLIENT REPLY ON", Effect::RepliesOn),
        ("BLPOP a 0", Effect::Blocks),
        ("BLMOVEM a b LEFT LEFT 0", Effect::Blocks),
        ("TS.READ a 0 BLOCK 0 1", Effect::Blocks),
        ("PSYNC ? -1", Effect::Replicate),
        ("REPLCONF ACK 1", Effect::Unanswered),
        ("replconf getack *", Effect::Unanswered),
        ("REPLCONF ACK 1 FACK 1", Effect::Unanswered),
    ] {
        assert_eq!(effect(line), expected, "{line}");
    }
}

#[test]
fn other_commands_have_one_reply() {
    for line in [
        "GET a",
        "SET a b",
        "CLIENT REPLY",
        "CLIENT REPLY OFF x",
        "CLIENT REPLY MAYBE",
        "CLIENT ID",
        "PING",
        "EVAL x 0",
        "MULTIPLY",
        "SUBSCRIBED a",
        "REPLCONF ACK",
        "REPLCONF capa eof",
    ] {
        assert_eq!(effect(line), Effect::None, "{line}");
    }
}

fn left(line: &str) -> LeftState {
    match RequestDelimiter::peek(format!("{line}\r\n").as_bytes(), router::needs_another_word) {
        Peeked::Request(head) => LeftState::of(&head),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn stateful_commands_are_recognized() {
    for line in [
        "SELECT 3",
        "SELECT 0",
        "AUTH secret",
        "AUTH user secret",
        "HELLO 3 AUTH user secret",
        "HELLO 3 SETNAME me AUTH user secret",
        "SUBSCRIBE a",
        "psubscribe a*",
        "SSUBSCRIBE a",
        "WATCH a",
        "MULTI",
        "MONITOR",
        "SYNC",
        "PSYNC ? -1",
        "REPLCONF capa eof",
        "CLIENT REPLY OFF",
        "CLIENT REPLY SKIP",
        "CLIENT TRACKING ON",
        "CLIENT CACHING YES",
        "CLIENT NO-EVICT ON",
        "CLIENT NO-TOUCH ON",
        "CLIENT CAPA redirect",
        "CLIENT ID",
        "CLIENT",
        "ASKING",
        "READONLY",
        "SCRIPT DEBUG YES",
        "SCRIPT",
    ] {
        assert_eq!(left(line), LeftState::Connection, "{line}");
    }
}

#[test]
fn unknown_commands_count_as_stateful() {
    for line in ["DEBUG SLEEP 0", "NEWCOMMAND a", "CLIENT NEWSUBCOMMAND", "ATTACH.SESSION 1", "JSON.NEW a", "GETX", ""]
    {
        assert_eq!(left(&format!("{line} x")), LeftState::Connection, "{line}");
    }
}

#[test]
fn handshake_commands_leave_replayable_state() {
    for line in ["HELLO", "HELLO 3", "hello 2 setname me", "CLIENT SETNAME me", "CLIENT SETINFO LIB-NAME x"] {
        assert_eq!(left(line), LeftState::Handshake, "{line}");
    }
}

#[test]
fn data_and_server_commands_leave_no_state() {
    for line in [
        "GET a",
        "set a b",
        "BLPOP a 0",
        "EVALSHA x 0",
        "EXEC",
        "UNWATCH",
        "UNSUBSCRIBE",
        "CLIENT LIST",
        "PING",
        "INFO",
        "SCRIPT LOAD x",
        "JSON.GET a",
        "FT.SEARCH a b",
        "ZREVRANGEBYSCORE a 1 2",
        "XREADGROUP GROUP a b STREAMS c >",
    ] {
        assert_eq!(left(line), LeftState::Nothing, "{line}");
    }
}
