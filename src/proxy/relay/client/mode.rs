//! Tracks the protocol state of a client's upstream connection and the replies that it expects.
//!
//! Sending `MULTI` does not start a transaction; the upstream's `+OK` does. So the mode is fed every command sent to
//! the upstream and every reply received, and only replies change the state. A queue of expected replies matches each
//! reply to its command. The one exception is a command whose reply is switched off, which counts as done when it is
//! sent.
//!
//! The reply count is exact as long as it is known which commands get a reply. `CLIENT REPLY OFF` itself gets one if
//! the upstream does not support it, or inside a transaction, so whatever [`Mode::needs`] returns must be resolved
//! before such a command is forwarded. If the count may still be wrong (after a transaction that subscribed), and after
//! commands without replies, only a barrier can show that everything has been run: an `ECHO` sent by the proxy, whose
//! reply cannot be mistaken for another.
//!
//! Does no I/O: commands and replies go in, and the caller queries what it may do next.
//!
//! A lock command is rejected in a transaction, whose `EXEC` then returns `EXECABORT`, in a RESP2 subscription, and
//! after `MONITOR`, `SYNC` or `PSYNC`. Under `CLIENT REPLY OFF` or `SKIP`, it is not run. If the proxy authenticates
//! the client or logs in to the upstream, any command after `MONITOR`, `SYNC` or `PSYNC` closes the connection, except
//! `REPLCONF`, `PING`, `ECHO` and `QUIT`.

use std::collections::VecDeque;

use redlock_resp::{ReplyScanner, Version, parse_integer};

use crate::command::{Class, Effect, LeftState, Relayed, Topic};
use crate::limits::EXPECTED_RUNS;
use crate::relay::Credentials;

/// Whether a reply from the upstream goes to the client or is consumed by the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposition {
    /// The reply is forwarded to the client.
    Deliver,
    /// The reply answers a command that the proxy sent on its own behalf, and is not passed to the client.
    Answer,
}

/// The protocol state of a client's upstream connection, which determines whether the proxy may run a lock command for
/// that client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionState {
    /// The connection is in no special mode, such as a transaction or a RESP2 subscription, so lock commands may run.
    Normal,
    /// The connection is in a transaction: `MULTI` has been accepted, and `EXEC` or `DISCARD` has not.
    Transaction,
    /// The connection is subscribed in RESP2, where the server accepts little more than subscription commands and
    /// `PING`.
    Subscribed,
    /// `CLIENT REPLY` has switched replies off, or has made the server skip the next one.
    Muted,
    /// The connection's bytes are passed through without being matched as requests and replies, as after `MONITOR`,
    /// `PSYNC` or malformed input.
    Raw,
    /// The client has sent QUIT.
    Closing,
}

/// The state of an upstream connection, as inferred from its commands and replies.
#[derive(Debug, Default)]
pub(super) struct Mode {
    version: Version,
    phase: Phase,
    subscriptions: Subscriptions,
    replies: ReplySetting,
    expected: ExpectedReplies,
    lost_count: bool,
    /// Whether the upstream supports `CLIENT REPLY` for this client, as far as is known.
    switch: ReplySwitch,
    /// Whether a RESET has been run since `take_reset` was last called.
    was_reset: bool,
}

impl Mode {
    /// Creates the state tracker for a new upstream connection that starts in protocol `version`.
    pub(super) fn new(version: Version) -> Self {
        Self { version, ..Self::default() }
    }

    /// Returns the protocol version of the upstream's replies, which the proxy's own replies use too.
    pub(super) fn version(&self) -> Version {
        self.version
    }

    pub(super) fn state(&self) -> ConnectionState {
        match self.phase {
            Phase::Monitoring | Phase::Syncing | Phase::Unknown | Phase::Raw => ConnectionState::Raw,
            Phase::Closing => ConnectionState::Closing,
            _ if self.replies != ReplySetting::On => ConnectionState::Muted,
            Phase::Transaction(_) => ConnectionState::Transaction,
            Phase::Normal if self.is_resp2_subscriber() => ConnectionState::Subscribed,
            Phase::Normal => ConnectionState::Normal,
        }
    }

    /// Whether the upstream connection is in its normal state (no transaction, RESP2 subscription or suppressed
    /// replies), and the proxy knows exactly which replies are outstanding.
    pub(super) fn is_synchronized(&self) -> bool {
        self.state() == ConnectionState::Normal && !self.needs_barrier()
    }

    /// Whether the upstream still owes a reply to at least one command.
    pub(super) fn expects_reply(&self) -> bool {
        self.expected.is_awaited()
    }

    /// Whether the upstream still owes the client a reply. `own` is the number of outstanding replies that answer the
    /// proxy's own commands, which do not count.
    pub(super) fn expects_beyond(&self, own: usize) -> bool {
        self.expected.answerable() > own
    }

    /// Returns how many replies the client awaits, or `None` if one of them may change the connection's state.
    pub(super) fn stateless_replies(&self) -> Option<u64> {
        let replies = |run: &ExpectedRun| match run.awaited {
            ExpectedReply::Plain | ExpectedReply::Blocking => Some(run.times),
            ExpectedReply::Internal | ExpectedReply::Barrier => Some(0),
            _ => None,
        };
        self.expected.queue.iter().map(replies).sum()
    }

    /// Whether a reply is expected to any command before the last one sent.
    pub(super) fn expects_before_last(&self) -> bool {
        self.expected.is_awaited_before_last()
    }

    /// Whether the proxy's count of outstanding upstream replies may be wrong, as after a transaction that contained
    /// `SUBSCRIBE`: uncounted replies may arrive, or counted ones may never arrive.
    pub(super) fn has_lost_count(&self) -> bool {
        self.lost_count
    }

    /// Whether the queue of expected replies is full, so that nothing may be sent until a reply arrives.
    pub(super) fn is_full(&self) -> bool {
        self.expected.is_full()
    }

    /// Whether counting replies cannot show that all commands sent so far have run, because the count may be wrong or
    /// some commands get no reply. The proxy must then send a barrier and wait for its reply.
    pub(super) fn needs_barrier(&self) -> bool {
        self.lost_count || self.expected.has_silence()
    }

    /// Whether the proxy can now send an `ECHO` whose reply confirms that all earlier commands have run. It cannot in a
    /// transaction, in a RESP2 subscription or with replies switched off. Returns `None` if that depends on replies
    /// that are still outstanding.
    pub(super) fn can_send_barrier(&self) -> Option<bool> {
        (!self.expected.is_decisive()).then(|| self.is_plain() && self.replies == ReplySetting::On)
    }

    /// Whether the next reply belongs to a blocking command.
    pub(super) fn is_blocked(&self) -> bool {
        self.expected.front() == Some(ExpectedReply::Blocking)
    }

    /// Whether the connection has any subscription.
    pub(super) fn is_subscribed(&self) -> bool {
        self.subscriptions.any()
    }

    /// Whether the connection is in `MONITOR` mode: the stream still consists of complete replies, mostly monitor
    /// lines.
    pub(super) fn is_monitoring(&self) -> bool {
        self.phase == Phase::Monitoring
    }

    /// Whether the open transaction must not be executed, because the proxy refused a lock command in it.
    pub(super) fn is_poisoned(&self) -> bool {
        matches!(self.phase, Phase::Transaction(Transaction { poisoned: true, .. }))
    }

    /// Whether a transaction is open in which the proxy has refused no lock command, and no queued command (`HELLO`, a
    /// subscription, `CLIENT REPLY`) will change the connection's state.
    pub(super) fn is_plain_transaction(&self) -> bool {
        self.phase == Phase::Transaction(Transaction::default())
    }

    /// Marks the open transaction as one that must not be executed, because a lock command was refused in it.
    pub(super) fn poison(&mut self) {
        if let Phase::Transaction(transaction) = &mut self.phase {
            transaction.poisoned = true;
        }
    }

    /// Stops tracking requests and replies, because the bytes from the upstream or the client can no longer be parsed.
    /// From now on they are passed through as an opaque stream.
    pub(super) fn enter_raw_mode(&mut self) {
        self.phase = Phase::Raw;
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.phase == Phase::Syncing
    }

    /// Whether the upstream may have refused the command after which replies are no longer parsed.
    pub(super) fn may_be_raw_in_vain(&self) -> bool {
        self.phase == Phase::Unknown
    }

    /// Handles the first byte of the reply to `SYNC` or `PSYNC`.
    pub(super) fn sync_answered(&mut self, kind: u8) {
        if kind == b'-' {
            self.phase = Phase::Normal;
        } else {
            self.expected.pop();
            self.phase = Phase::Raw;
        }
    }

    /// Records that the proxy has sent a barrier.
    pub(super) fn sent_barrier(&mut self) {
        self.expected.push(ExpectedReply::Barrier);
    }

    /// Records that the proxy has sent a command on its own behalf, whose reply is not for the client. A barrier `ECHO`
    /// is recorded with `sent_barrier` instead.
    pub(super) fn sent_internal(&mut self) {
        self.expected.push(ExpectedReply::Internal);
    }

    /// Stops expecting a reply to the last request, which will never be sent completely.
    pub(super) fn retract(&mut self) {
        self.expected.retract();
    }

    /// Returns whether a RESET has been run since the last call.
    pub(super) fn take_reset(&mut self) -> bool {
        std::mem::take(&mut self.was_reset)
    }

    /// Records that the client's transaction has ended. Called on the reply to a `DISCARD` or `EXEC` that the proxy
    /// itself sent to the upstream.
    pub(super) fn discarded(&mut self) {
        self.phase = Phase::Normal;
    }

    /// Records that the proxy has sent an `ECHO` to consume the client's pending `CLIENT REPLY SKIP`. That is needed
    /// when the command whose reply was to be skipped is not forwarded to the upstream.
    pub(super) fn skipped(&mut self) {
        self.sent_unanswered(Effect::None);
    }

    /// Whether `CLIENT REPLY SKIP` suppresses the reply to the next command.
    pub(super) fn skips_next(&self) -> bool {
        self.replies == ReplySetting::Skip
    }

    /// Whether the next upstream reply cannot change the connection's state, and so can be forwarded to the client
    /// without inspecting it.
    pub(super) fn expects_plain_reply(&self) -> bool {
        self.expected.front() == Some(ExpectedReply::Plain) && !self.is_resp2_subscriber()
    }

    /// Whether the next reply answers a query from the proxy, and so must be buffered until it is complete.
    pub(super) fn expects_answer(&self) -> bool {
        matches!(self.expected.front(), Some(ExpectedReply::Internal | ExpectedReply::SwitchProbe))
    }

    /// Whether the next reply may never be complete, so that its partial bytes must not be held back. Redis 7.0 omits
    /// from EXEC's array the replies that a `CLIENT REPLY` in the transaction suppresses.
    pub(super) fn may_stay_unfinished(&self) -> bool {
        matches!(self.phase, Phase::Transaction(Transaction { omits: true, .. }))
            && self.expected.first_answer() == Some(ExpectedReply::Exec)
    }

    /// Records the arrival of a reply that cannot change the connection's state, without inspecting it. Valid only if
    /// [`expects_plain_reply`](Self::expects_plain_reply) returned true.
    pub(super) fn answered_unparsed(&mut self) {
        self.expected.pop();
    }

    /// Records the reply to a barrier. All earlier commands have then run, and the count of outstanding replies is
    /// exact again.
    pub(super) fn passed_barrier(&mut self) {
        self.expected.pass_barrier();
        self.lost_count = false;
    }

    /// Updates the connection's state with a complete reply from the upstream. Returns whether the reply goes to the
    /// client or answers a command of the proxy.
    pub(super) fn answered(&mut self, reply: ReplyPreview<'_>) -> Disposition {
        let confirmation = Confirmation::read(reply.bytes);
        if let Some(confirmation) = confirmation.filter(|_| reply.kind == b'>' || self.is_confirmable()) {
            self.confirmed(confirmation);
            return Disposition::Deliver;
        }

        if reply.kind == b'>' || (self.is_resp2_subscriber() && is_message(reply.bytes)) {
            return Disposition::Deliver;
        }
        self.expected.pass_silence();
        match self.expected.front() {
            Some(awaited @ (ExpectedReply::Internal | ExpectedReply::SwitchProbe)) => {
                self.expected.pop();
                if awaited == ExpectedReply::SwitchProbe {
                    self.switch = if reply.is_error() { ReplySwitch::Refused } else { ReplySwitch::Known };
                }
                Disposition::Answer
            }
            // If the count may be wrong, an error could belong to any command, so check that `ECHO` can return it.
            Some(ExpectedReply::Barrier) if reply.is_error() && (!self.lost_count || reply.refuses_barrier()) => {
                self.expected.pop();
                Disposition::Answer
            }
            // An unsolicited or uncounted reply. If a barrier is pending, its reply is still to come.
            None | Some(ExpectedReply::Barrier) => Disposition::Deliver,
            Some(awaited) => {
                self.expected.pop();
                self.change(awaited, reply);
                Disposition::Deliver
            }
        }
    }

    /// Applies a RESET: ends any transaction, subscription or `MONITOR`, and returns to RESP2.
    fn reset(&mut self) {
        self.was_reset = true;
        self.phase = Phase::Normal;
        self.version = Version::default();
        self.subscriptions = Subscriptions::default();
    }

    /// Updates the connection's state with `reply`, which answers a command of the kind `awaited`. For example, `+OK`
    /// to MULTI opens a transaction.
    fn change(&mut self, awaited: ExpectedReply, reply: ReplyPreview<'_>) {
        match (awaited, self.phase) {
            // Normal → Transaction, on `+OK`.
            (ExpectedReply::Multi, Phase::Normal) if !reply.is_error() => {
                self.phase = Phase::Transaction(Transaction::default());
            }
            // Transaction → Normal, whatever the outcome, unless EXEC failed with an arity error.
            (ExpectedReply::Exec, Phase::Transaction(transaction)) if !reply.is_arity_error() => {
                self.phase = Phase::Normal;
                if !reply.is_error() {
                    if transaction.has_hello {
                        self.version = reply.last_protocol().or(transaction.version).unwrap_or(self.version);
                    }
                    self.subscriptions.add_channels(transaction.subscribes);
                    self.lost_count |= transaction.has_extra_replies;
                    if transaction.omits && !reply.is_complete_list() {
                        // The client will also take later replies for the missing elements.
                        self.phase = Phase::Raw;
                    }
                }
            }
            (ExpectedReply::Discard, Phase::Transaction(_)) if !reply.is_arity_error() => self.phase = Phase::Normal,
            // In a transaction everything else is queued, to take effect with EXEC.
            (awaited, Phase::Transaction(mut transaction)) if reply.bytes == b"+QUEUED\r\n" => {
                match awaited {
                    ExpectedReply::Hello(version) => {
                        transaction.has_hello = true;
                        transaction.version = version.or(transaction.version);
                    }
                    ExpectedReply::Confirmations { subscribe, left, .. } => {
                        transaction.has_extra_replies = true;
                        transaction.subscribes += if subscribe { left.unwrap_or(0) } else { 0 };
                    }
                    ExpectedReply::Switch => transaction.omits = true,
                    _ => {}
                }
                self.phase = Phase::Transaction(transaction);
            }
            (ExpectedReply::Hello(version), _) if !reply.is_error() => {
                self.version = reply.protocol().or(version).unwrap_or(self.version);
            }
            // Any → initial state.
            (ExpectedReply::Reset, _) if !reply.is_error() => self.reset(),
            // Normal → Monitoring, on `+OK`.
            (ExpectedReply::Monitor, _) if !reply.is_error() => self.phase = Phase::Monitoring,
            // Any → Closing, on any reply.
            (ExpectedReply::Quit, _) => self.phase = Phase::Closing,
            _ => {}
        }
    }

    /// Updates the subscription counts and the expected replies with the upstream's confirmation of a subscribe or
    /// unsubscribe, which may also arrive unrequested.
    fn confirmed(&mut self, confirmation: Confirmation) {
        let before = self.subscriptions.of(confirmation.class);
        self.subscriptions.note(confirmation);
        let Some(ExpectedReply::Confirmations { class, subscribe, left }) = self.expected.first_answer() else {
            return;
        };
        if (class, subscribe) != (confirmation.class, confirmation.subscribe) {
            return;
        }
        self.expected.pass_silence();
        // Unsubscribing from everything yields one confirmation per subscription, or one if there was none.
        match left.unwrap_or(before).max(1) - 1 {
            0 => self.expected.pop(),
            left => self.expected.replace_front(ExpectedReply::Confirmations { class, subscribe, left: Some(left) }),
        }
    }

    /// Whether an array that looks like a subscribe or unsubscribe confirmation really is one. In RESP2 only the
    /// context distinguishes it from other replies: a confirmation is expected, or the connection is subscribed, which
    /// allows few other commands.
    fn is_confirmable(&self) -> bool {
        self.version == Version::Resp2
            && (self.subscriptions.any()
                || matches!(self.expected.first_answer(), Some(ExpectedReply::Confirmations { .. })))
    }

    /// Whether any command is allowed and is executed immediately: no transaction and no RESP2 subscription.
    fn is_plain(&self) -> bool {
        self.phase == Phase::Normal && !self.is_resp2_subscriber()
    }

    /// Whether the connection is in a RESP2 subscription, in which unsolicited messages look like replies.
    fn is_resp2_subscriber(&self) -> bool {
        self.version == Version::Resp2 && self.subscriptions.any()
    }
}

/// The methods that update the tracked connection state when a command is sent to the upstream, before its reply
/// arrives.
impl Mode {
    /// Returns what must happen before a command with this `effect` is forwarded, so that the proxy knows whether it
    /// will get a reply: nothing, waiting for the outstanding replies, or probing whether the upstream supports `CLIENT
    /// REPLY`.
    pub(super) fn needs(&self, effect: Effect) -> Needs {
        if effect == Effect::Replicate && self.expects_reply() {
            return Needs::Replies;
        }
        let is_switch = match (effect, self.replies) {
            (Effect::RepliesOff | Effect::SkipNext | Effect::Unanswered, ReplySetting::On) => true,
            (_, ReplySetting::On | ReplySetting::Skip) | (Effect::None | Effect::Blocks | Effect::Authenticate, _) => {
                false
            }
            // No reply will show the command's outcome, so it must be inferred from the connection's state.
            (_, ReplySetting::Off) => true,
        };

        let is_unknown = matches!(effect, Effect::RepliesOff | Effect::SkipNext)
            && (self.switch, self.replies) == (ReplySwitch::Unknown, ReplySetting::On)
            && self.is_plain();
        match is_switch {
            true if self.expected.is_decisive() || (is_unknown && self.expects_reply()) => Needs::Replies,
            true if is_unknown => Needs::ReplySwitch,
            _ => Needs::Nothing,
        }
    }

    /// Records that the proxy has sent its own `CLIENT REPLY ON`, because it [needs](Self::needs) to know whether the
    /// upstream supports `CLIENT REPLY`.
    pub(super) fn sent_switch_probe(&mut self) {
        self.expected.push(ExpectedReply::SwitchProbe);
    }

    /// Records that a client's command has been sent to the upstream. `effect` says how it affects the connection's
    /// state and replies.
    pub(super) fn sent(&mut self, effect: Effect) {
        if matches!(effect, Effect::Authenticate | Effect::Hello(_) | Effect::Reset) {
            // The new user may have different permissions for `CLIENT REPLY`.
            self.switch = ReplySwitch::Unknown;
        }
        match effect {
            // Any → Raw: in a transaction without replies some servers queue it and others refuse it, both silently.
            Effect::RepliesOn if self.replies == ReplySetting::Off && self.phase != Phase::Normal => {
                self.phase = Phase::Raw;
            }
            // Off → Off: refused silently.
            Effect::RepliesOn if self.replies == ReplySetting::Off && self.is_resp2_subscriber() => {
                self.sent_unanswered(Effect::None);
            }
            // Any → On: the command gets a reply whatever the previous setting was.
            Effect::RepliesOn => {
                self.replies = ReplySetting::On;
                self.expected.push(ExpectedReply::Plain);
            }
            // Off → On. A pending skip still suppresses the reply to RESET, and is handled below.
            Effect::Reset if self.replies != ReplySetting::Skip => {
                self.replies = ReplySetting::On;
                self.expected.push(ExpectedReply::Reset);
            }
            // On, Skip → Off.
            Effect::RepliesOff if self.is_plain() && self.switch != ReplySwitch::Refused => {
                self.replies = ReplySetting::Off;
                self.expected.push(ExpectedReply::Silence);
            }
            // Off → Off, or Skip → On: this command consumes the skip.
            _ if self.replies != ReplySetting::On => self.sent_unanswered(effect),
            // On → Skip.
            Effect::SkipNext if self.is_plain() && self.switch != ReplySwitch::Refused => {
                self.replies = ReplySetting::Skip;
                self.expected.push(ExpectedReply::Silence);
            }
            Effect::Unanswered if self.is_plain() => self.expected.push(ExpectedReply::Silence),
            // Normal → Syncing, if the next byte can only be its reply.
            Effect::Replicate if self.is_synchronized() && !self.is_subscribed() => {
                self.phase = Phase::Syncing;
                self.expected.push(ExpectedReply::Plain);
            }
            // Any → Unknown: whatever follows cannot be parsed as replies.
            Effect::Replicate => self.phase = Phase::Unknown,
            effect => self.expected.push(ExpectedReply::from(effect)),
        }
    }

    /// Records a command that will get no reply because of `CLIENT REPLY`. Its `effect` on the tracked connection state
    /// is applied immediately, since no reply will confirm it.
    fn sent_unanswered(&mut self, effect: Effect) {
        let is_refused = self.is_resp2_subscriber()
            && !matches!(effect, Effect::Subscribe(..) | Effect::Unsubscribe(..) | Effect::Reset | Effect::Quit);
        let effect = if is_refused { Effect::None } else { effect };
        let awaited = ExpectedReply::from(effect);
        match (effect, &mut self.phase) {
            (Effect::SkipNext, _) => return,
            (Effect::Multi, phase @ Phase::Normal) => *phase = Phase::Transaction(Transaction::default()),
            (Effect::Exec, Phase::Transaction(transaction)) => {
                self.version = transaction.version.unwrap_or(self.version);
                self.lost_count |= transaction.has_extra_replies;
                self.phase = Phase::Normal;
            }
            (Effect::Discard, Phase::Transaction(_)) => self.phase = Phase::Normal,
            (Effect::Hello(version), Phase::Transaction(transaction)) => {
                transaction.version = version.or(transaction.version);
            }
            (Effect::Hello(version), _) => self.version = version.unwrap_or(self.version),
            (Effect::Subscribe(..) | Effect::Unsubscribe(..), Phase::Transaction(transaction)) => {
                transaction.has_extra_replies = true;
            }
            (Effect::Monitor | Effect::Replicate, _) => self.phase = Phase::Unknown,
            (Effect::Quit, _) => self.phase = Phase::Closing,
            (Effect::Reset, _) => self.reset(),
            _ => {}
        }

        let is_confirmed = self.phase == Phase::Normal
            && matches!(awaited, ExpectedReply::Confirmations { left, .. } if left != Some(0));
        // Confirmations are pushed even when replies are off.
        self.expected.push(if is_confirmed { awaited } else { ExpectedReply::Silence });
        if self.replies == ReplySetting::Skip {
            self.replies = ReplySetting::On;
        }
    }
}

/// Whether an upstream connection is in normal use, in a transaction, in `MONITOR` mode, passing raw bytes, or closing
/// after `QUIT`. Its subscriptions and `CLIENT REPLY` setting are tracked separately.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Normal,
    Transaction(Transaction),
    Monitoring,
    /// `SYNC` or `PSYNC` awaits its reply, which is an error or the start of a replication stream.
    Syncing,
    /// Like `Raw`, after a `SYNC` or `MONITOR` whose reply cannot be recognized.
    Unknown,
    Raw,
    Closing,
}

/// The state of an open transaction.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Transaction {
    /// Whether the proxy has refused a lock command in this transaction, so that none of the transaction may be
    /// executed.
    pub(super) poisoned: bool,
    /// Whether EXEC will produce more than one reply, because a subscribe or unsubscribe command is queued.
    pub(super) has_extra_replies: bool,
    /// Whether a command that suppresses replies, such as `CLIENT REPLY OFF`, is queued. The array that EXEC returns
    /// may then lack elements, and never be complete.
    pub(super) omits: bool,
    /// Upper bound on the number of subscriptions that EXEC will make.
    pub(super) subscribes: u64,
    /// Whether a HELLO is queued.
    pub(super) has_hello: bool,
    /// The protocol version that a queued HELLO requested.
    pub(super) version: Option<Version>,
}

/// Whether the upstream supports `CLIENT REPLY` for this client.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplySwitch {
    /// Support for `CLIENT REPLY` has not been probed yet, or not since the client last authenticated.
    #[default]
    Unknown,
    Known,
    /// The upstream does not implement `CLIENT REPLY` (Dragonfly, for example) or does not permit it.
    Refused,
}

/// What the proxy must wait for before it forwards a command, in order to know whether that command will get a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    Nothing,
    /// The replies to earlier commands must arrive before the next command is forwarded.
    Replies,
    /// The proxy must probe whether the upstream supports `CLIENT REPLY` before the next command is forwarded.
    ReplySwitch,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplySetting {
    #[default]
    On,
    Off,
    /// `CLIENT REPLY SKIP` is in effect: the next command gets no reply.
    Skip,
}

/// A connection's numbers of channel, pattern and shard subscriptions, as reported by the upstream's confirmations.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    channels: u64,
    patterns: u64,
    shards: u64,
}

impl Subscriptions {
    /// Whether there is any subscription.
    pub(super) fn any(&self) -> bool {
        self.channels > 0 || self.patterns > 0 || self.shards > 0
    }

    /// Returns the number of subscriptions of this `class`: channel, pattern or shard.
    pub(super) fn of(&self, class: Class) -> u64 {
        match class {
            Class::Channel => self.channels,
            Class::Pattern => self.patterns,
            Class::Shard => self.shards,
        }
    }

    /// Adds `count` channel subscriptions that were made in a transaction, so that no separate confirmation was seen
    /// for them.
    pub(super) fn add_channels(&mut self, count: u64) {
        self.channels += count;
    }

    /// Updates the counts from a subscribe or unsubscribe confirmation.
    pub(super) fn note(&mut self, Confirmation { class, total, .. }: Confirmation) {
        match class {
            Class::Channel => self.channels = total.saturating_sub(self.patterns),
            Class::Pattern => self.patterns = total.saturating_sub(self.channels),
            Class::Shard => self.shards = total,
        }
        if total == 0 && class != Class::Shard {
            self.channels = 0;
            self.patterns = 0;
        }
    }
}

/// The kind of command that an expected reply belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpectedReply {
    /// The expected reply is to an ordinary command. It cannot change the connection's state, and need not be
    /// inspected.
    Plain,
    /// The expected reply is to a command that may block, such as `BLPOP`.
    Blocking,
    Multi,
    Exec,
    Discard,
    Reset,
    Quit,
    Monitor,
    Hello(Option<Version>),
    /// A subscribe or unsubscribe command that is owed `left` more confirmations, one per channel or pattern. `None`
    /// means one per current subscription, a number that is determined when the first confirmation arrives.
    Confirmations {
        class: Class,
        subscribe: bool,
        left: Option<u64>,
    },
    /// The expected reply is to a command that gets one only if it is refused or queued in a transaction: `CLIENT REPLY
    /// OFF` or `REPLCONF ACK`.
    Switch,
    /// Stands, in the queue of expected replies, for one or more commands that get no reply, as after `CLIENT REPLY
    /// OFF`. Only the reply to a later command shows that they have run.
    Silence,
    /// An `ECHO` that the proxy sent as a barrier: its reply shows that all earlier commands have run.
    Barrier,
    /// A command that the proxy sent on its own behalf, other than a barrier `ECHO` or a `CLIENT REPLY` probe. Its
    /// reply is not for the client.
    Internal,
    /// A `CLIENT REPLY ON` that the proxy sent to probe whether the upstream supports `CLIENT REPLY`.
    SwitchProbe,
}

impl From<Effect> for ExpectedReply {
    fn from(effect: Effect) -> Self {
        match effect {
            Effect::Blocks => Self::Blocking,
            Effect::Multi => Self::Multi,
            Effect::Exec => Self::Exec,
            Effect::Discard => Self::Discard,
            Effect::Reset => Self::Reset,
            Effect::Quit => Self::Quit,
            Effect::Monitor => Self::Monitor,
            Effect::Hello(version) => Self::Hello(version),
            Effect::Subscribe(class, names) => Self::Confirmations { class, subscribe: true, left: Some(names) },
            Effect::Unsubscribe(class, 0) => Self::Confirmations { class, subscribe: false, left: None },
            Effect::Unsubscribe(class, names) => Self::Confirmations { class, subscribe: false, left: Some(names) },
            Effect::RepliesOff | Effect::SkipNext | Effect::Unanswered => Self::Switch,
            _ => Self::Plain,
        }
    }
}

/// FIFO queue of the commands that the upstream has yet to answer.
///
/// Plain replies are run-length encoded, so that a pipeline of a million commands takes one entry.
#[derive(Debug, Default)]
pub(super) struct ExpectedReplies {
    queue: VecDeque<ExpectedRun>,
    /// Number of entries in the queue of outstanding commands that are certain to get a reply. Commands whose replies
    /// are suppressed do not count.
    answerable: usize,
    /// Number of outstanding commands, such as MULTI, HELLO or SUBSCRIBE, whose reply may change how later commands are
    /// answered.
    decisive: usize,
}

#[derive(Debug)]
struct ExpectedRun {
    awaited: ExpectedReply,
    times: u64,
}

impl ExpectedReplies {
    pub(super) fn push(&mut self, awaited: ExpectedReply) {
        match self.queue.back_mut() {
            Some(last) if awaited == ExpectedReply::Plain && last.awaited == ExpectedReply::Plain => last.times += 1,
            Some(last) if awaited == ExpectedReply::Silence && last.awaited == ExpectedReply::Silence => {}
            _ => {
                self.count(awaited);
                self.queue.push_back(ExpectedRun { awaited, times: 1 });
            }
        }
    }

    /// Returns the kind of the oldest outstanding command, or `None` if there is none.
    pub(super) fn front(&self) -> Option<ExpectedReply> {
        self.queue.front().map(|run| run.awaited)
    }

    /// Returns the kind of the oldest outstanding command that will get a reply, skipping commands that get none.
    pub(super) fn first_answer(&self) -> Option<ExpectedReply> {
        self.queue.iter().map(|run| run.awaited).find(|awaited| is_answerable(*awaited))
    }

    pub(super) fn pop(&mut self) {
        let Some(front) = self.queue.front_mut() else { return };
        front.times -= 1;
        if front.times == 0
            && let Some(front) = self.queue.pop_front()
        {
            self.discount(front.awaited);
        }
    }

    /// Removes the most recent command from the queue of outstanding commands, because it will not be sent completely
    /// and so gets no reply.
    pub(super) fn retract(&mut self) {
        // A `Silence` entry stays, because it may represent other commands too.
        let Some(last) = self.queue.back_mut().filter(|last| is_answerable(last.awaited)) else { return };
        last.times -= 1;
        if last.times == 0
            && let Some(last) = self.queue.pop_back()
        {
            self.discount(last.awaited);
        }
    }

    /// Replaces the oldest outstanding command's entry with `awaited`.
    pub(super) fn replace_front(&mut self, awaited: ExpectedReply) {
        self.pop();
        self.count(awaited);
        self.queue.push_front(ExpectedRun { awaited, times: 1 });
    }

    /// Removes the commands without replies (`Silence` entries) from the front of the queue: a later reply has shown
    /// that they were run.
    pub(super) fn pass_silence(&mut self) {
        while self.front() == Some(ExpectedReply::Silence) {
            self.pop();
        }
    }

    /// Whether an outstanding reply may change how later commands are answered, such as one that starts or ends a
    /// transaction or a subscription, or resets or closes the connection.
    pub(super) fn is_decisive(&self) -> bool {
        self.decisive > 0
    }

    /// Whether commands that get no reply have been sent, and no later reply has shown yet that they were run.
    pub(super) fn has_silence(&self) -> bool {
        self.answerable < self.queue.len()
    }

    /// Handles the reply to a barrier: removes the oldest barrier from the queue of outstanding commands, and all
    /// commands before it.
    pub(super) fn pass_barrier(&mut self) {
        while let Some(front) = self.front() {
            let times = self.queue.front().map_or(0, |run| run.times);
            (0..times).for_each(|_| self.pop());
            if front == ExpectedReply::Barrier {
                break;
            }
        }
    }

    /// Whether at least one reply is certain to arrive.
    pub(super) fn is_awaited(&self) -> bool {
        self.answerable > 0
    }

    /// Returns the number of outstanding commands that are certain to get a reply. Consecutive commands whose replies
    /// need no inspection count as one.
    pub(super) fn answerable(&self) -> usize {
        self.answerable
    }

    /// Whether a reply is certain to arrive for any command but the last.
    pub(super) fn is_awaited_before_last(&self) -> bool {
        let is_last_alone = self.queue.back().is_some_and(|run| run.times == 1 && is_answerable(run.awaited));
        self.answerable > usize::from(is_last_alone)
    }

    /// Whether the queue of outstanding commands has reached its size limit, so that no further command may be sent
    /// until some have been answered.
    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= EXPECTED_RUNS
    }

    fn count(&mut self, awaited: ExpectedReply) {
        self.answerable += usize::from(is_answerable(awaited));
        self.decisive += usize::from(is_decisive(awaited));
    }

    fn discount(&mut self, awaited: ExpectedReply) {
        self.answerable -= usize::from(is_answerable(awaited));
        self.decisive -= usize::from(is_decisive(awaited));
    }
}

fn is_answerable(awaited: ExpectedReply) -> bool {
    awaited != ExpectedReply::Silence
}

fn is_decisive(awaited: ExpectedReply) -> bool {
    use ExpectedReply as A;
    match awaited {
        A::Plain | A::Blocking | A::Switch | A::Silence | A::Barrier | A::Internal | A::SwitchProbe => false,
        A::Multi | A::Exec | A::Discard | A::Reset | A::Quit | A::Monitor | A::Hello(_) | A::Confirmations { .. } => {
            true
        }
    }
}

/// Maximum nesting depth of an element of EXEC's reply. Scanning stops at a deeper one.
const EXEC_NESTING: usize = 64;

/// A complete reply from the upstream, as passed to the code that tracks the connection's protocol state.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplyPreview<'a> {
    /// The reply's type byte, after any attributes.
    pub(super) kind: u8,
    /// The whole reply, or empty if it was too long to buffer.
    pub(super) bytes: &'a [u8],
}

impl ReplyPreview<'_> {
    pub(super) fn is_error(&self) -> bool {
        matches!(self.kind, b'-' | b'!')
    }

    pub(super) fn is_arity_error(&self) -> bool {
        // An EXEC that aborts the transaction starts with `EXECABORT`, even if the reason after it is an arity error.
        self.is_error() && contains(self.bytes, b"wrong number of arguments") && !self.bytes.starts_with(b"-EXECABORT")
    }

    /// Whether this reply to `EXEC` is known to have all its elements, although the transaction contained a `CLIENT
    /// REPLY`, which can suppress some. That is so if the transaction was aborted, or the server rejected `CLIENT
    /// REPLY` as unknown.
    pub(super) fn is_complete_list(&self) -> bool {
        [&b"*-1\r\n"[..], b"$-1\r\n", b"_\r\n"].contains(&self.bytes) || contains(self.bytes, b"for 'REPLY'")
    }

    /// Whether this reply is an error with which a server can refuse a barrier, such as `NOAUTH` or `BUSY`. Any other
    /// error belongs to a different command.
    pub(super) fn refuses_barrier(&self) -> bool {
        let refusals: [&[u8]; 4] = [b"-NOAUTH", b"-NOPERM", b"-BUSY", b"-ERR Can't execute 'echo'"];
        self.is_error() && refusals.iter().any(|start| self.bytes.starts_with(start))
    }

    /// Returns the protocol version in effect after this reply to HELLO. The request alone does not determine it:
    /// without a version argument, Redis keeps the current version and Dragonfly reverts to RESP2.
    pub(super) fn protocol(&self) -> Option<Version> {
        parse_protocol(self.bytes).or(match self.kind {
            // The reply is a map, which RESP2 encodes as an array.
            b'%' => Some(Version::Resp3),
            b'*' => Some(Version::Resp2),
            _ => None,
        })
    }

    /// Returns the protocol version from the last HELLO reply within this reply to EXEC, if there is one.
    pub(super) fn last_protocol(&self) -> Option<Version> {
        let mut rest = after_line(self.bytes)?;
        let mut last = None;
        while let Ok(scan) = ReplyScanner::new(EXEC_NESTING).scan(rest)
            && scan.ended.is_some()
            && let Some((element, after)) = rest.split_at_checked(scan.consumed)
        {
            // Check only HELLO replies: other elements may contain arbitrary user data.
            if after_line(element).is_some_and(|fields| fields.starts_with(b"$6\r\nserver\r\n")) {
                last = parse_protocol(element).or(last);
            }
            rest = after;
        }
        last
    }
}

/// Parses the `proto` field of a reply to HELLO.
fn parse_protocol(hello_reply: &[u8]) -> Option<Version> {
    let field = b"$5\r\nproto\r\n:";
    let at = hello_reply.windows(field.len()).position(|window| window == field)?;
    match hello_reply.get(at + field.len()..)? {
        [b'2', b'\r', ..] => Some(Version::Resp2),
        [b'3', b'\r', ..] => Some(Version::Resp3),
        _ => None,
    }
}

/// Returns the bytes after the first line.
fn after_line(bytes: &[u8]) -> Option<&[u8]> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    bytes.get(end + 2..)
}

fn contains(bytes: &[u8], words: &[u8]) -> bool {
    bytes.windows(words.len()).any(|window| window == words)
}

/// Whether this is a Pub/Sub message in RESP2.
pub(super) fn is_message(bytes: &[u8]) -> bool {
    let starts: [&[u8]; 3] = [b"*3\r\n$7\r\nmessage\r\n", b"*3\r\n$8\r\nsmessage\r\n", b"*4\r\n$8\r\npmessage\r\n"];
    starts.iter().any(|start| bytes.starts_with(start))
}

/// A subscribe or unsubscribe confirmation: a `*3` or `>3` with the command name, the channel or pattern, and the new
/// subscription count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Confirmation {
    pub(super) class: Class,
    pub(super) subscribe: bool,
    /// The subscription count that the server reports in a subscribe or unsubscribe confirmation. Channels and patterns
    /// are counted together, and shard channels separately.
    pub(super) total: u64,
}

impl Confirmation {
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let rest = bytes.strip_prefix(b"*3\r\n$").or_else(|| bytes.strip_prefix(b">3\r\n$"))?;
        let starts: [(&[u8], Class, bool); 6] = [
            (b"9\r\nsubscribe\r\n", Class::Channel, true),
            (b"11\r\nunsubscribe\r\n", Class::Channel, false),
            (b"10\r\npsubscribe\r\n", Class::Pattern, true),
            (b"12\r\npunsubscribe\r\n", Class::Pattern, false),
            (b"10\r\nssubscribe\r\n", Class::Shard, true),
            (b"12\r\nsunsubscribe\r\n", Class::Shard, false),
        ];
        let (_, class, subscribe) = starts.into_iter().find(|(start, ..)| rest.starts_with(start))?;
        let number = rest.strip_suffix(b"\r\n")?.rsplit(|byte| *byte == b':').next()?;
        Some(Self { class, subscribe, total: u64::try_from(parse_integer(number)?).ok()? })
    }
}

/// The server-side state of a client's upstream connection that would be lost with the connection, such as its user,
/// database and watched keys. The protocol state is tracked separately, in [`Mode`].
///
/// The proxy decides from this record alone whether an upstream connection must be kept alive, can be dropped, or can
/// be replaced by a shared one. The record outlives a connection, because it holds what must be replayed on the next
/// one.
#[derive(Debug, Default)]
pub(super) struct ClientState {
    /// How much state the client's requests have left on its upstream connection: none, only handshake settings that
    /// can be restored on another connection, or state that is lost when the connection closes.
    left: LeftState,
    /// The value of `left` (how much state the client has left on its upstream connection) before a command that the
    /// upstream may not support. It is restored if that command's reply is an error. `None` if no such command is in
    /// flight.
    left_before: Option<LeftState>,
    /// Whether a WATCH is active.
    is_watching: bool,
    identity: ClientIdentity,
    /// The client's credentials and database as they were before the in-flight command that changes them, to be
    /// restored if that command is refused. `None` if no such command is in flight, or if its refusal could not be
    /// recognized.
    identity_before: Option<Box<ClientIdentity>>,
    logins: LoginOrder,
}

/// Where the client's last login stands among its other requests.
#[derive(Debug, Default)]
struct LoginOrder {
    /// Whether the next reply answers a login.
    is_next_reply: bool,
    /// Whether a `RESET` was sent, and is not yet known to have run.
    is_reset_pending: bool,
    /// Whether a login may have followed that `RESET`, and so outlasts it.
    follows_reset: bool,
}

/// The credentials and database to restore on a client's next upstream connection. Its other settings, such as its
/// name, are kept in the proxy's client list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ClientIdentity {
    pub(super) credentials: Credentials,
    pub(super) database: Option<u32>,
    /// Whether the upstream connection has state that cannot be restored on another, so that the client must keep this
    /// one.
    pub(super) is_pinned: bool,
    /// Whether the client has sent a login that could not be followed, so that `credentials` may be an earlier user's.
    pub(super) has_unseen_login: bool,
}

impl ClientIdentity {
    /// Returns the name of the client's user on the upstream, if it is known.
    pub(super) fn user(&self) -> Option<&[u8]> {
        (!self.has_unseen_login).then(|| self.credentials.user())
    }
}

impl ClientState {
    /// Records the state that the forwarded `command` leaves on the upstream connection. Set `may_be_unsupported` if
    /// the upstream may not know the command: if the next reply is an error, the command then counts as having left no
    /// state.
    pub(super) fn sent(&mut self, command: Relayed, may_be_unsupported: bool) {
        self.left_before = may_be_unsupported.then_some(self.left);
        self.left = self.left.max(command.left);
        match command.topic {
            Topic::Watch => self.is_watching = true,
            Topic::Unwatch => self.is_watching = false,
            _ => {}
        }
    }

    /// Records that the client sent a setup command, such as `CLIENT SETNAME`, that the proxy could not parse. Its
    /// setting cannot be restored on another upstream connection.
    pub(super) fn missed_handshake(&mut self) {
        self.left = LeftState::Connection;
    }

    /// Records that the last request changes the client's connection settings, such as its credentials or database, to
    /// `new_identity`. `None` means that the new settings cannot be restored on another upstream connection, so the
    /// client must keep this one.
    ///
    /// `is_alone` means that no other reply is outstanding. Otherwise a refusal of the request would go unnoticed, so
    /// the client must keep its connection in that case too.
    pub(super) fn identified(&mut self, new_identity: Option<ClientIdentity>, is_alone: bool) {
        if self.identity.is_pinned {
            // The client stays bound, even if the request that bound it is refused.
            self.identity_before = None;
            return;
        }
        let new_identity = new_identity
            .filter(|_| is_alone)
            .unwrap_or_else(|| ClientIdentity { is_pinned: true, ..self.identity.clone() });
        let before = std::mem::replace(&mut self.identity, new_identity);
        self.identity_before = is_alone.then(|| Box::new(before));
    }

    /// Must follow [`identified`](Self::identified) if that request was a login. `login` is `None` if it could not be read.
    pub(super) fn sent_login(&mut self, login: Option<&Credentials>, is_alone: bool) {
        let is_same_user = login.is_some_and(|login| login.user() == self.identity.credentials.user());
        self.identity.has_unseen_login |= !is_same_user;
        self.logins.is_next_reply |= is_alone;
        self.logins.follows_reset = self.logins.is_reset_pending || !is_alone;
    }

    pub(super) fn sent_reset(&mut self) {
        (self.logins.is_reset_pending, self.logins.follows_reset) = (true, false);
    }

    /// Records a reply with the RESP type byte `kind`. If it is an error, undoes the changes to the connection's state
    /// that were recorded when its request was sent.
    #[inline]
    pub(super) fn answered(&mut self, kind: u8) {
        if let Some(before) = self.left_before.take()
            && kind == b'-'
        {
            self.left = before;
        }

        // A later request may have replaced the record from which a refused login is undone.
        if kind != b'>' && std::mem::take(&mut self.logins.is_next_reply) && kind == b'-' {
            self.identity.has_unseen_login = true;
        }
        if kind != b'>'
            && let Some(before) = self.identity_before.take()
            && kind == b'-'
        {
            self.identity = *before;
        }
    }

    /// Records a `SELECT` that the proxy has answered, for the next upstream connection.
    pub(super) fn select(&mut self, database: u32) {
        self.identity.database = Some(database);
    }

    /// Records a login that the proxy has accepted itself.
    pub(super) fn log_in(&mut self, credentials: Credentials) {
        self.identity.credentials = credentials;
    }

    /// Records that RESET has been run.
    pub(super) fn reset(&mut self) {
        (self.identity, self.identity_before) = Default::default();
        self.logins.is_reset_pending = false;
        self.identity.is_pinned = self.logins.follows_reset;
        self.identity.has_unseen_login = self.logins.follows_reset;
    }

    pub(super) fn is_watching(&self) -> bool {
        self.is_watching
    }

    /// Records that the proxy has ended a transaction on the client's behalf, which clears WATCH.
    pub(super) fn unwatched(&mut self) {
        self.is_watching = false;
    }

    /// Whether the client must keep its upstream connection, because the server has accepted a command whose effect
    /// cannot be restored on another.
    pub(super) fn is_pinned(&self) -> bool {
        self.identity.is_pinned && self.identity_before.is_none()
    }

    pub(super) fn identity(&self) -> &ClientIdentity {
        &self.identity
    }

    /// Whether the client would lose state if its dedicated connection were closed.
    pub(super) fn ends_with_connection(&self) -> bool {
        self.left == LeftState::Connection
    }

    /// Whether the client may be amid commands that belong together, such as those from `WATCH` to `EXEC`.
    pub(super) fn is_in_sequence(&self, mode: &Mode) -> bool {
        self.is_watching || !matches!(mode.state(), ConnectionState::Normal | ConnectionState::Subscribed)
    }

    /// Whether the client has no transaction, subscription or watched key.
    pub(super) fn is_idle(&self, mode: &Mode) -> bool {
        mode.state() == ConnectionState::Normal && !mode.is_subscribed() && !self.is_watching
    }

    /// Whether the client can switch to another upstream connection without noticing, once its credentials and other
    /// settings have been restored there.
    pub(super) fn can_move(&self, mode: &Mode) -> bool {
        !self.identity.is_pinned && self.identity_before.is_none() && self.is_idle(mode) && !mode.needs_barrier()
    }
}

#[cfg(any(test, fuzzing))]
pub(super) mod model;

#[cfg(test)]
mod tests;
