//! Example-based tests of the state transitions of `Mode`.

mod model;
mod expected_replies;
mod reply_preview;

use super::model::reply;
use super::*;
use crate::command::Class;

fn send(mode: &mut Mode, effects: &[Effect]) {
    for effect in effects {
        mode.sent(*effect);
    }
}

#[test]
fn transaction_begins_when_the_server_answers_multi() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::None, Effect::Multi]);
    assert_eq!(mode.state(), ConnectionState::Normal);
    reply(&mut mode, b"+OK\r\n");
    assert_eq!(mode.state(), ConnectionState::Normal);
    reply(&mut mode, b"+OK\r\n");
    assert_eq!((mode.state(), mode.expects_reply()), (ConnectionState::Transaction, false));

    let mut refused = Mode::default();
    send(&mut refused, &[Effect::Multi]);
    reply(&mut refused, b"-NOAUTH Authentication required.\r\n");
    assert_eq!(refused.state(), ConnectionState::Normal);
}

#[test]
fn transaction_ends_with_a_well_formed_exec_or_discard() {
    for (effect, answer, state) in [
        (Effect::Exec, &b"*1\r\n+OK\r\n"[..], ConnectionState::Normal),
        (Effect::Exec, b"*-1\r\n", ConnectionState::Normal),
        (Effect::Exec, b"$-1\r\n", ConnectionState::Normal),
        (Effect::Exec, b"_\r\n", ConnectionState::Normal),
        (Effect::Exec, b"-EXECABORT Transaction discarded because of previous errors.\r\n", ConnectionState::Normal),
        (Effect::Exec, b"-ERR wrong number of arguments for 'exec' command\r\n", ConnectionState::Transaction),
        (
            Effect::Exec,
            b"-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command\r\n",
            ConnectionState::Normal,
        ),
        (Effect::Discard, b"+OK\r\n", ConnectionState::Normal),
        (Effect::Reset, b"+RESET\r\n", ConnectionState::Normal),
        (Effect::None, b"+QUEUED\r\n", ConnectionState::Transaction),
    ] {
        let mut mode = Mode::default();
        send(&mut mode, &[Effect::Multi]);
        reply(&mut mode, b"+OK\r\n");
        mode.poison();
        send(&mut mode, &[effect]);
        reply(&mut mode, answer);
        assert_eq!(mode.state(), state, "{effect:?} {:?}", answer.escape_ascii().to_string());
        assert_eq!(mode.is_poisoned(), state == ConnectionState::Transaction);
    }
}

#[test]
fn protocol_changes_when_hello_is_answered_or_exec_run() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::Hello(Some(Version::Resp3)), Effect::Hello(Some(Version::Resp3))]);
    reply(&mut mode, b"-NOAUTH HELLO must be called\r\n");
    assert_eq!(mode.version(), Version::Resp2);
    reply(&mut mode, b"%0\r\n");
    assert_eq!(mode.version(), Version::Resp3);
    send(&mut mode, &[Effect::Multi, Effect::Hello(Some(Version::Resp2)), Effect::Exec]);
    reply(&mut mode, b"+OK\r\n");
    reply(&mut mode, b"+QUEUED\r\n");
    assert_eq!(mode.version(), Version::Resp3);
    reply(&mut mode, b"*1\r\n*0\r\n");
    assert_eq!(mode.version(), Version::Resp2);
}

#[test]
fn hello_without_a_version_takes_it_from_the_reply() {
    let hello_2: &[u8] = b"*4\r\n$6\r\nserver\r\n$5\r\nredis\r\n$5\r\nproto\r\n:2\r\n";
    let mut mode = Mode::new(Version::Resp3);
    send(&mut mode, &[Effect::Hello(None)]);
    reply(&mut mode, hello_2);
    assert_eq!(mode.version(), Version::Resp2);

    let mut mode = Mode::new(Version::Resp3);
    send(&mut mode, &[Effect::Multi, Effect::Hello(None), Effect::Exec]);
    reply(&mut mode, b"+OK\r\n");
    reply(&mut mode, b"+QUEUED\r\n");
    assert_eq!(mode.version(), Version::Resp3);
    reply(&mut mode, &[b"*1\r\n", hello_2].concat());
    assert_eq!(mode.version(), Version::Resp2);
}

#[test]
fn pubsub_messages_are_not_counted_as_replies() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::Subscribe(Class::Channel, 2)]);
    reply(&mut mode, b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
    assert_eq!((mode.state(), mode.expects_reply()), (ConnectionState::Subscribed, true));
    reply(&mut mode, b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(mode.expects_reply());
    reply(&mut mode, b"*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n");
    send(&mut mode, &[Effect::None]);
    reply(&mut mode, b"*4\r\n$8\r\npmessage\r\n$1\r\n*\r\n$1\r\na\r\n$2\r\nhi\r\n");
    assert!(mode.expects_reply());
    reply(&mut mode, b"*2\r\n$4\r\npong\r\n$0\r\n\r\n");
    assert!(!mode.expects_reply());
    send(&mut mode, &[Effect::Unsubscribe(Class::Channel, 0)]);
    reply(&mut mode, b"*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:1\r\n");
    assert!(mode.expects_reply());
    reply(&mut mode, b"*3\r\n$11\r\nunsubscribe\r\n$1\r\nb\r\n:0\r\n");
    assert_eq!((mode.state(), mode.expects_reply()), (ConnectionState::Normal, false));
    send(&mut mode, &[Effect::Unsubscribe(Class::Channel, 0)]);
    reply(&mut mode, b"*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:0\r\n");
    assert!(!mode.expects_reply());
}

#[test]
fn message_like_array_is_a_reply_without_a_subscription() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::None]);
    reply(&mut mode, b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
    assert_eq!((mode.state(), mode.expects_reply()), (ConnectionState::Normal, false));
}

#[test]
fn subscription_after_a_skipped_reply_is_tracked() {
    for (hello, kind) in [(Effect::None, '*'), (Effect::Hello(Some(Version::Resp3)), '>')] {
        let mut mode = Mode::default();
        send(&mut mode, &[hello]);
        reply(&mut mode, b"+OK\r\n");
        send(&mut mode, &[Effect::SkipNext, Effect::None, Effect::Subscribe(Class::Channel, 1)]);
        reply(&mut mode, format!("{kind}3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n").as_bytes());
        assert!(mode.is_subscribed() && !mode.expects_reply() && !mode.needs_barrier());
        assert_eq!(mode.state(), if kind == '*' { ConnectionState::Subscribed } else { ConnectionState::Normal });
    }
}

#[test]
fn client_reply_is_sent_once_its_support_is_known() {
    for (answer, state) in [
        (&b"+OK\r\n"[..], ConnectionState::Muted),
        (
            b"-ERR Unknown subcommand or wrong number of arguments for 'REPLY'. Try CLIENT HELP.\r\n",
            ConnectionState::Normal,
        ),
        (b"-NOPERM User few has no permissions to run the 'client|reply' command\r\n", ConnectionState::Normal),
    ] {
        let mut mode = Mode::default();
        send(&mut mode, &[Effect::None]);
        assert_eq!(mode.needs(Effect::RepliesOff), Needs::Replies);
        reply(&mut mode, b"+OK\r\n");
        assert_eq!(mode.needs(Effect::RepliesOff), Needs::ReplySwitch);
        mode.sent_switch_probe();
        assert_eq!(reply(&mut mode, answer), Disposition::Answer);
        assert_eq!(mode.needs(Effect::RepliesOff), Needs::Nothing);
        send(&mut mode, &[Effect::RepliesOff, Effect::None]);
        let is_silent = state == ConnectionState::Muted;
        assert_eq!((mode.state(), mode.expects_reply(), mode.needs_barrier()), (state, !is_silent, is_silent));
        // The new user may have different permissions.
        send(&mut mode, &[Effect::RepliesOn, Effect::Authenticate]);
        while mode.expects_reply() {
            reply(&mut mode, b"+OK\r\n");
        }
        assert_eq!(mode.needs(Effect::SkipNext), Needs::ReplySwitch);
    }
}

#[test]
fn silence_ends_with_client_reply_on() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::RepliesOff, Effect::None, Effect::None]);
    assert_eq!((mode.state(), mode.expects_reply(), mode.needs_barrier()), (ConnectionState::Muted, false, true));
    send(&mut mode, &[Effect::RepliesOn]);
    assert_eq!((mode.state(), mode.expects_reply()), (ConnectionState::Normal, true));
    reply(&mut mode, b"+OK\r\n");
    assert_eq!((mode.expects_reply(), mode.needs_barrier()), (false, false));
}

#[test]
fn client_reply_in_a_transaction_changes_nothing_yet() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::Multi]);
    assert_eq!(mode.needs(Effect::RepliesOff), Needs::Replies);
    reply(&mut mode, b"+OK\r\n");
    assert_eq!(mode.needs(Effect::RepliesOff), Needs::Nothing);
    send(&mut mode, &[Effect::RepliesOff, Effect::Exec]);
    reply(&mut mode, b"-ERR Command 'client|reply' not allowed inside a transaction\r\n");
    assert_eq!((mode.state(), mode.may_stay_unfinished()), (ConnectionState::Transaction, false));
    reply(&mut mode, b"-EXECABORT Transaction discarded because of previous errors.\r\n");
    assert_eq!((mode.state(), mode.expects_reply(), mode.needs_barrier()), (ConnectionState::Normal, false, false));
}

#[test]
fn exec_reply_may_stay_unfinished_after_queued_client_reply() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::Multi]);
    reply(&mut mode, b"+OK\r\n");
    send(&mut mode, &[Effect::RepliesOff, Effect::None, Effect::Exec]);
    reply(&mut mode, b"+QUEUED\r\n");
    assert!(!mode.may_stay_unfinished());
    reply(&mut mode, b"+QUEUED\r\n");
    assert!(mode.may_stay_unfinished());
    // Both replies were suppressed, so the next reply is taken for the first element.
    reply(&mut mode, b"*1\r\n+PONG\r\n");
    assert_eq!(mode.state(), ConnectionState::Raw);
}

#[test]
fn exec_reply_is_complete_if_client_reply_did_not_run() {
    for answer in [&b"*1\r\n-ERR Unknown subcommand or wrong number of arguments for 'REPLY'.\r\n"[..], b"*-1\r\n"] {
        let mut mode = Mode::default();
        send(&mut mode, &[Effect::Multi]);
        reply(&mut mode, b"+OK\r\n");
        send(&mut mode, &[Effect::RepliesOff, Effect::Exec]);
        reply(&mut mode, b"+QUEUED\r\n");
        reply(&mut mode, answer);
        assert_eq!((mode.state(), mode.expects_reply(), mode.needs_barrier()), (ConnectionState::Normal, false, false));
    }
}

#[test]
fn subscription_is_confirmed_even_with_replies_off() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::RepliesOff, Effect::None, Effect::Subscribe(Class::Channel, 2)]);
    assert!(mode.expects_reply());
    reply(&mut mode, b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
    assert_eq!(mode.needs(Effect::RepliesOn), Needs::Replies);
    reply(&mut mode, b"*3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n");
    // A RESP2 subscriber's CLIENT REPLY ON is refused, without a reply.
    send(&mut mode, &[Effect::RepliesOn]);
    assert_eq!((mode.state(), mode.expects_reply()), (ConnectionState::Muted, false));
}

#[test]
fn replconf_ack_is_not_answered() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::None]);
    assert_eq!(mode.needs(Effect::Unanswered), Needs::Nothing);
    send(&mut mode, &[Effect::Unanswered]);
    reply(&mut mode, b"+OK\r\n");
    assert_eq!((mode.state(), mode.expects_reply(), mode.needs_barrier()), (ConnectionState::Normal, false, true));
    send(&mut mode, &[Effect::None]);
    reply(&mut mode, b"+OK\r\n");
    assert!(!mode.needs_barrier());
}

#[test]
fn barrier_confirms_commands_without_replies() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::SkipNext]);
    assert!(mode.skips_next());
    send(&mut mode, &[Effect::None]);
    assert_eq!((mode.state(), mode.expects_reply(), mode.needs_barrier()), (ConnectionState::Normal, false, true));
    mode.sent_barrier();
    assert!(mode.expects_reply());
    mode.passed_barrier();
    assert_eq!((mode.expects_reply(), mode.needs_barrier()), (false, false));
}

#[test]
fn barrier_is_answered_by_an_error_but_not_by_a_push() {
    let mut mode = Mode::default();
    mode.sent_barrier();
    assert_eq!(reply(&mut mode, b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"), Disposition::Deliver);
    assert_eq!(reply(&mut mode, b">2\r\n+a\r\n+b\r\n"), Disposition::Deliver);
    assert!(mode.expects_reply());
    assert_eq!(reply(&mut mode, b"-NOAUTH Authentication required.\r\n"), Disposition::Answer);
    assert!(!mode.expects_reply());
    mode.sent_internal();
    assert!(mode.expects_answer());
    assert_eq!(reply(&mut mode, b">2\r\n+a\r\n+b\r\n"), Disposition::Deliver);
    assert_eq!(reply(&mut mode, b"*0\r\n"), Disposition::Answer);
}

#[test]
fn uncounted_error_is_not_taken_for_a_refused_barrier() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::Multi]);
    reply(&mut mode, b"+OK\r\n");
    send(&mut mode, &[Effect::Subscribe(Class::Channel, 1), Effect::Exec]);
    reply(&mut mode, b"+QUEUED\r\n");
    reply(&mut mode, b"*1\r\n");
    assert!(mode.has_lost_count());
    mode.sent_barrier();
    assert_eq!(reply(&mut mode, b"-ERR unknown command 'NONSENSE'\r\n"), Disposition::Deliver);
    assert_eq!(reply(&mut mode, b"-NOAUTH Authentication required.\r\n"), Disposition::Answer);
}

#[test]
fn monitor_and_replication_go_raw_and_quit_closes() {
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::Monitor]);
    assert_eq!(mode.state(), ConnectionState::Normal);
    reply(&mut mode, b"+OK\r\n");
    assert_eq!(mode.state(), ConnectionState::Raw);
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::Replicate]);
    assert_eq!(mode.state(), ConnectionState::Raw);
    let mut mode = Mode::default();
    send(&mut mode, &[Effect::Quit]);
    reply(&mut mode, b"+OK\r\n");
    assert_eq!(mode.state(), ConnectionState::Closing);
}
