//! A reference model of the upstream server, against which the property tests in `tests/model.rs` and the fuzz target
//! `mode` check `Mode`.
//!
//! For any command sequence, in any state and with any reply delay, both must agree on the pending replies and the
//! connection's state.

use std::collections::VecDeque;

use super::*;
use crate::command::Class;

const UNKNOWN_SWITCH: &[u8] = b"-ERR Unknown subcommand or wrong number of arguments for 'REPLY'.\r\n";

/// Which server product the simulated upstream imitates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flavour {
    Redis,
    Dragonfly,
}

/// A simulated upstream server for one connection, which behaves like Redis or like Dragonfly.
#[derive(Debug, Default)]
struct ModelServer {
    /// Whether to simulate Dragonfly, on which HELLO without a version reverts to RESP2, and `CLIENT REPLY` is unknown.
    is_dragonfly: bool,
    /// Whether `RESET` has replaced the configured user with the default one.
    is_default_user: bool,
    resp3: bool,
    transaction: Option<Vec<Effect>>,
    channels: Vec<u64>,
    patterns: Vec<u64>,
    shards: Vec<u64>,
    replies: ReplySetting,
}

impl ModelServer {
    fn run(&mut self, effect: Effect, out: &mut VecDeque<Vec<u8>>) {
        let skipped = self.replies == ReplySetting::Skip;
        let muted = match self.replies {
            ReplySetting::On => false,
            ReplySetting::Off => true,
            ReplySetting::Skip => {
                self.replies = ReplySetting::On;
                true
            }
        };
        let mut emitted = Vec::new();
        let forbidden = !self.resp3
            && self.total() > 0
            && !matches!(effect, Effect::Subscribe(..) | Effect::Unsubscribe(..) | Effect::Reset | Effect::None);
        match (effect, &mut self.transaction) {
            (Effect::Reset, _) => {
                *self = Self { is_dragonfly: self.is_dragonfly, is_default_user: true, ..Self::default() }
            }
            _ if forbidden => {}
            (Effect::Multi, transaction @ None) => *transaction = Some(Vec::new()),
            (Effect::Exec | Effect::Discard, transaction @ Some(_)) => {
                let queued = transaction.take().unwrap_or_default();
                if effect == Effect::Exec {
                    let mut reply = format!("*{}\r\n", queued.len()).into_bytes();
                    for effect in queued {
                        reply.extend(self.answer_handshake(effect));
                    }
                    emitted.push(reply);
                }
            }
            (Effect::Multi | Effect::Discard | Effect::Exec, _) => {}
            (Effect::RepliesOff | Effect::SkipNext | Effect::RepliesOn, Some(_)) if !self.is_dragonfly => {
                emitted.push(b"-ERR Command 'client|reply' not allowed inside a transaction\r\n".to_vec());
            }
            (effect, Some(queued)) => {
                queued.push(effect);
                emitted.push(b"+QUEUED\r\n".to_vec());
            }
            (Effect::Hello(_), None) => emitted.push(self.answer_handshake(effect)),
            (Effect::Subscribe(class, names), None) => self.subscribe(class, names, &mut emitted),
            (Effect::Unsubscribe(class, names), None) => self.unsubscribe(class, names, &mut emitted),
            (Effect::RepliesOff | Effect::SkipNext | Effect::RepliesOn, None) if self.is_dragonfly => {
                emitted.push(UNKNOWN_SWITCH.to_vec());
            }
            (Effect::Unanswered, None) => return,
            (Effect::Replicate, None) => emitted.push(b"-NOPERM\r\n".to_vec()),
            (Effect::RepliesOff, None) => {
                self.replies = ReplySetting::Off;
                return;
            }
            (Effect::SkipNext, None) => {
                if self.replies == ReplySetting::On {
                    self.replies = ReplySetting::Skip;
                }
                return;
            }
            (Effect::RepliesOn, None) => {
                self.replies = ReplySetting::On;
                out.push_back(b"+OK\r\n".to_vec());
                return;
            }
            _ => {}
        }
        if emitted.is_empty() {
            emitted.push(if forbidden { b"-ERR Can't execute".to_vec() } else { b"+RESULT\r\n".to_vec() });
        }
        let pushed = matches!(effect, Effect::Subscribe(..) | Effect::Unsubscribe(..));
        if !muted || (effect == Effect::Reset && !skipped) || (pushed && self.transaction.is_none()) {
            out.extend(emitted);
        }
    }

    /// Runs a HELLO, or another command with a single simple reply, and returns the reply.
    fn answer_handshake(&mut self, effect: Effect) -> Vec<u8> {
        if matches!(effect, Effect::RepliesOff | Effect::SkipNext | Effect::RepliesOn) {
            return UNKNOWN_SWITCH.to_vec();
        }
        let Effect::Hello(version) = effect else { return b"+RESULT\r\n".to_vec() };
        let unsolicited = self.resp3 && !self.is_dragonfly;
        self.resp3 = version.map_or(unsolicited, |version| version == Version::Resp3);
        let (header, version) = if self.resp3 { ("%2", 3) } else { ("*4", 2) };
        format!("{header}\r\n$6\r\nserver\r\n$5\r\nredis\r\n$5\r\nproto\r\n:{version}\r\n").into_bytes()
    }

    fn total(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.shards.len()
    }

    fn of(&mut self, class: Class) -> &mut Vec<u64> {
        match class {
            Class::Channel => &mut self.channels,
            Class::Pattern => &mut self.patterns,
            Class::Shard => &mut self.shards,
        }
    }

    fn confirm(&self, class: Class, change: SubscriptionChange) -> Vec<u8> {
        let name = match (class, change) {
            (Class::Channel, SubscriptionChange::Subscribe) => "subscribe",
            (Class::Channel, SubscriptionChange::Unsubscribe) => "unsubscribe",
            (Class::Pattern, SubscriptionChange::Subscribe) => "psubscribe",
            (Class::Pattern, SubscriptionChange::Unsubscribe) => "punsubscribe",
            (Class::Shard, SubscriptionChange::Subscribe) => "ssubscribe",
            (Class::Shard, SubscriptionChange::Unsubscribe) => "sunsubscribe",
        };
        let count = match class {
            Class::Shard => self.shards.len(),
            _ => self.channels.len() + self.patterns.len(),
        };
        let kind = if self.resp3 { '>' } else { '*' };
        format!("{kind}3\r\n${}\r\n{name}\r\n$1\r\na\r\n:{count}\r\n", name.len()).into_bytes()
    }

    fn subscribe(&mut self, class: Class, names: u64, emitted: &mut Vec<Vec<u8>>) {
        for name in 0..names {
            if !self.of(class).contains(&name) {
                self.of(class).push(name);
            }
            emitted.push(self.confirm(class, SubscriptionChange::Subscribe));
        }
    }

    fn unsubscribe(&mut self, class: Class, names: u64, emitted: &mut Vec<Vec<u8>>) {
        let names: Vec<u64> = if names == 0 { self.of(class).clone() } else { (0..names).collect() };
        for name in &names {
            self.of(class).retain(|other| other != name);
            emitted.push(self.confirm(class, SubscriptionChange::Unsubscribe));
        }
        if names.is_empty() {
            emitted.push(self.confirm(class, SubscriptionChange::Unsubscribe));
        }
    }

    fn state(&self) -> ConnectionState {
        match () {
            () if self.replies != ReplySetting::On => ConnectionState::Muted,
            () if self.transaction.is_some() => ConnectionState::Transaction,
            () if !self.resp3 && self.total() > 0 => ConnectionState::Subscribed,
            () => ConnectionState::Normal,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum SubscriptionChange {
    Subscribe,
    Unsubscribe,
}

/// A reply that the server has sent and the proxy has not read yet.
#[derive(Debug)]
enum ModelReply {
    Reply(Vec<u8>),
    /// The simulated server's reply to a command that the proxy sent on its own behalf. It must not reach the client.
    Answer(Vec<u8>),
    /// The reply to a barrier.
    Barrier,
}

/// Both ends of a simulated upstream connection: the proxy's `Mode` tracker, and a simulated server whose actual state
/// the tracker must match.
#[derive(Debug, Default)]
pub(super) struct SimulatedConnection {
    mode: Mode,
    server: ModelServer,
    out: VecDeque<ModelReply>,
}

impl SimulatedConnection {
    pub(super) fn new(flavour: Flavour) -> Self {
        let is_dragonfly = flavour == Flavour::Dragonfly;
        Self { server: ModelServer { is_dragonfly, ..ModelServer::default() }, ..Self::default() }
    }

    /// Sends a command with this `effect` to the simulated server, which runs it immediately. If the proxy's state
    /// tracker needs outstanding replies or a `CLIENT REPLY` probe first, that is done before. Commands whose replies
    /// the tracker cannot count, such as `SUBSCRIBE` in a transaction, or `CLIENT REPLY ON` in a transaction with
    /// replies off, are not sent.
    pub(super) fn send(&mut self, effect: Effect) {
        loop {
            match self.mode.needs(effect) {
                Needs::Nothing => break,
                Needs::Replies => {
                    assert!(!self.out.is_empty(), "waiting for replies, but none is in flight: {:?}", self.mode);
                    self.deliver(self.out.len());
                }
                Needs::ReplySwitch => {
                    self.mode.sent_switch_probe();
                    let mut emitted = VecDeque::new();
                    self.server.run(Effect::RepliesOn, &mut emitted);
                    self.out.extend(emitted.into_iter().map(ModelReply::Answer));
                }
            }
        }
        let is_subscription = matches!(effect, Effect::Subscribe(..) | Effect::Unsubscribe(..));
        let is_countable = match (&self.server.transaction, self.server.replies) {
            _ if effect == Effect::Replicate => {
                self.mode.is_synchronized() && !self.mode.is_subscribed() && self.out.is_empty()
            }
            (Some(_), ReplySetting::Off) => !is_subscription && effect != Effect::RepliesOn,
            (Some(_), _) => !is_subscription && effect != Effect::Unanswered,
            (None, _) => true,
        };
        if is_countable {
            self.mode.sent(effect);
            let mut emitted = VecDeque::new();
            self.server.run(effect, &mut emitted);
            self.out.extend(emitted.into_iter().map(ModelReply::Reply));
        }
        if self.mode.is_syncing() {
            self.mode.sync_answered(b'-');
        }
        assert_ne!(self.mode.state(), ConnectionState::Raw, "the server has accepted no SYNC");
    }

    /// Makes the server send an unsolicited message, if the connection can receive one.
    pub(super) fn message(&mut self) {
        if self.server.resp3 {
            self.out.push_back(ModelReply::Reply(b">2\r\n$10\r\ninvalidate\r\n*0\r\n".to_vec()));
        } else if self.server.total() > 0 {
            self.out.push_back(ModelReply::Reply(b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nb\r\n".to_vec()));
        }
    }

    /// Sends the `ECHO` by which the proxy learns that all earlier commands have run, if the proxy would be allowed to:
    /// outside a transaction, and with replies on.
    fn barrier(&mut self) {
        if self.server.transaction.is_none() && self.server.replies == ReplySetting::On {
            self.mode.sent_barrier();
            let is_refused = !self.server.resp3 && self.server.total() > 0;
            self.out.push_back(if is_refused {
                ModelReply::Reply(b"-ERR Can't execute".to_vec())
            } else {
                ModelReply::Barrier
            });
        }
    }

    /// Returns the number of replies that the simulated server has sent and the proxy has not received yet.
    pub(super) fn in_flight(&self) -> usize {
        self.out.len()
    }

    /// Delivers the simulated server's next `count` replies to the proxy's state tracker, and asserts that each is
    /// attributed correctly to the client or the proxy.
    pub(super) fn deliver(&mut self, count: usize) {
        for emitted in self.out.drain(..count) {
            match emitted {
                ModelReply::Barrier => {
                    self.mode.passed_barrier();
                    assert!(!self.mode.has_lost_count(), "{:?}", self.mode);
                }
                ModelReply::Answer(bytes) => assert_eq!(reply(&mut self.mode, &bytes), Disposition::Answer),
                ModelReply::Reply(bytes) => {
                    // Commands without replies may precede it in the queue.
                    let first = self.mode.expected.first_answer();
                    let is_refused_barrier = bytes.starts_with(b"-ERR Can't") && first == Some(ExpectedReply::Barrier);
                    let disposition = if is_refused_barrier { Disposition::Answer } else { Disposition::Deliver };
                    assert_eq!(reply(&mut self.mode, &bytes), disposition, "{}", bytes.escape_ascii());
                }
            }
        }
        self.check();
    }

    /// If no reply is in flight, asserts that the proxy's state tracker expects none, and matches the simulated
    /// server's state and protocol version.
    fn check(&mut self) {
        if self.out.is_empty() {
            assert_eq!(
                self.mode.take_reset(),
                std::mem::take(&mut self.server.is_default_user),
                "a change of user is reported"
            );
            assert!(!self.mode.expects_reply(), "{:?}", self.mode);
            assert_eq!(self.mode.state(), self.server.state(), "{:?}: {:?}", self.mode, self.server);
            assert_eq!(self.mode.version() == Version::Resp3, self.server.resp3, "{:?}", self.mode);
        }
    }

    /// Delivers all remaining replies.
    pub(super) fn finish(mut self) {
        self.deliver(self.out.len());
    }
}

/// Feeds the reply `bytes` to the state tracker `mode` in the same way as a session does. Returns whether the reply
/// goes to the client or to the proxy.
pub(super) fn reply(mode: &mut Mode, bytes: &[u8]) -> Disposition {
    let kind = bytes.first().copied().unwrap_or_default();
    if kind != b'>' && mode.expects_plain_reply() {
        mode.answered_unparsed();
        return Disposition::Deliver;
    }
    mode.answered(ReplyPreview { kind, bytes })
}

/// Runs a script of letters against a simulated server and the proxy's tracker of the connection's state, and panics if
/// the two disagree.
///
/// - `n`: an ordinary command; `b`: a blocking command; `a`: AUTH; `x`: REPLCONF ACK
/// - `m`, `e`, `d`, `r`: MULTI, EXEC, DISCARD, RESET
/// - `h`, `2`, `3`: HELLO without a version, or with that version
/// - `s`, `p`, `t` and a digit: subscribe to that many channels, patterns or shards; in upper case, unsubscribe
/// - `f`, `k`, `o`: CLIENT REPLY OFF, SKIP, ON
/// - `i`: an unsolicited message; `?`: a barrier
/// - `.`: deliver one reply; `!`: deliver all replies
///
/// A leading `D` selects Dragonfly as the server.
///
/// A leading `*` selects a server that sends arbitrary bytes: `<` and a digit N deliver the next 2N bytes of the script
/// as a reply (letters act as larger digits). The two ends cannot agree then, but nothing may panic, and a barrier must
/// restore an exact count.
pub(crate) fn follow(script: &[u8]) {
    if let Some(script) = script.strip_prefix(b"*") {
        return follow_arbitrary_replies(script);
    }
    let (flavour, script) =
        script.strip_prefix(b"D").map_or((Flavour::Redis, script), |script| (Flavour::Dragonfly, script));
    let mut connection = SimulatedConnection::new(flavour);
    let mut letters = script.iter().copied().peekable();
    while let Some(letter) = letters.next() {
        let names = u64::from(letters.peek().filter(|next| next.is_ascii_digit()).map_or(1, |digit| digit - b'0'));
        match letter {
            b'i' => connection.message(),
            b'?' => connection.barrier(),
            b'.' => connection.deliver(connection.in_flight().min(1)),
            b'!' => connection.deliver(connection.in_flight()),
            letter => {
                if let Some(effect) = effect(letter, names) {
                    connection.send(effect);
                }
            }
        }
    }
    connection.finish();
}

fn follow_arbitrary_replies(script: &[u8]) {
    let mut mode = Mode::default();
    let mut has_barrier = false;
    let mut rest = script;
    while let Some((letter, after)) = rest.split_first() {
        rest = after;
        let names = u64::from(rest.first().filter(|next| next.is_ascii_digit()).map_or(1, |digit| digit - b'0'));
        match letter {
            b'<' => {
                let length = rest.first().map_or(0, |digit| 2 * usize::from(digit.saturating_sub(b'0')));
                let (bytes, after) = rest.split_at(rest.len().min(1 + length));
                rest = after;
                reply(&mut mode, bytes.get(1..).unwrap_or_default());
            }
            b'?' if !has_barrier => {
                mode.sent_barrier();
                has_barrier = true;
            }
            b'!' if has_barrier => {
                mode.passed_barrier();
                assert!(!mode.has_lost_count());
                has_barrier = false;
            }
            b'Q' => mode.sent_internal(),
            b'u' => mode.retract(),
            b'w' => mode.sent_switch_probe(),
            b'v' => mode.poison(),
            b'y' => mode.skipped(),
            b'z' => mode.discarded(),
            b'q' => mode.sent(Effect::Quit),
            b'M' => mode.sent(Effect::Monitor),

            letter => {
                if let Some(effect) = effect(*letter, names) {
                    mode.sent(effect);
                }
            }
        }
    }
    // The queue may hold earlier barriers. Passing the last one clears everything.
    mode.sent_barrier();
    while mode.expects_reply() {
        mode.passed_barrier();
    }
    assert!(!mode.needs_barrier(), "{mode:?}");
}

fn effect(letter: u8, names: u64) -> Option<Effect> {
    Some(match letter {
        b'n' => Effect::None,
        b'b' => Effect::Blocks,
        b'a' => Effect::Authenticate,
        b'x' => Effect::Unanswered,
        b'm' => Effect::Multi,
        b'e' => Effect::Exec,
        b'd' => Effect::Discard,
        b'r' => Effect::Reset,
        b'h' => Effect::Hello(None),
        b'2' => Effect::Hello(Some(Version::Resp2)),
        b'3' => Effect::Hello(Some(Version::Resp3)),
        b's' => Effect::Subscribe(Class::Channel, names.max(1)),
        b'p' => Effect::Subscribe(Class::Pattern, names.max(1)),
        b't' => Effect::Subscribe(Class::Shard, names.max(1)),
        b'S' => Effect::Unsubscribe(Class::Channel, names),
        b'P' => Effect::Unsubscribe(Class::Pattern, names),
        b'T' => Effect::Unsubscribe(Class::Shard, names),
        b'f' => Effect::RepliesOff,
        b'k' => Effect::SkipNext,
        b'o' => Effect::RepliesOn,
        b'Y' => Effect::Replicate,
        _ => return None,
    })
}
