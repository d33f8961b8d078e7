//! What state a client's connection to the upstream is in, and which replies it expects.
//!
//! A client that sends `MULTI` is not in a transaction: it is when the upstream says `+OK`. So the mode is fed twice:
//! with every command that goes to the upstream, and with every reply that comes back; only the second changes what the
//! connection *is*. In between is the queue of expected replies, by which each reply finds its
//! command. The one exception are replies that were switched off: what is not answered counts as done when it is sent.
//!
//! The count is exact as long as it is known which commands are answered. `CLIENT REPLY OFF` is where the upstream does
//! not know it, or in a transaction; so what [`Mode::needs`] names has to be known before such a command is passed on.
//! Where the count may be wrong all the same (a transaction in which somebody subscribed), and behind commands without
//! replies, only a barrier can show when all has been run: an `ECHO` of the proxy's own whose
//! answer cannot be anybody else's.
//!
//! Pure: commands and replies come in, and what may be done next comes out.

use std::collections::VecDeque;

use crate::command::{Class, Effect, LeftState, Relayed, Topic};
use crate::limits::EXPECTED_RUNS;
use crate::protocol::{ReplyScanner, Version, parse_integer};
use crate::relay::Credentials;

/// What becomes of a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposition {
    /// It goes to the client.
    Deliver,
    /// It is the answer to what the proxy asked.
    Answer,
}

/// What a connection is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionState {
    /// Lock commands may run.
    Normal,
    /// In a transaction.
    Transaction,
    /// In a RESP2 subscription, which forbids nearly everything.
    Subscribed,
    /// Replies are switched off, or the next one is skipped.
    Muted,
    /// Not made of requests and replies any more.
    Raw,
    /// Said QUIT.
    Closing,
}

/// The state of a connection to the upstream, as its commands and their replies show it.
#[derive(Debug, Default)]
pub(super) struct Mode {
    version: Version,
    phase: Phase,
    subscriptions: Subscriptions,
    replies: ReplySetting,
    expected: ExpectedReplies,
    lost_count: bool,
    /// Whether replies can be switched off.
    switch: ReplySwitch,
    /// A RESET has been run.
    was_reset: bool,
}

impl Mode {
    /// A connection that speaks this version from its start.
    pub(super) fn new(version: Version) -> Self {
        Self { version, ..Self::default() }
    }

    /// The protocol that the upstream's replies, and so ours, are written in.
    pub(super) fn version(&self) -> Version {
        self.version
    }

    pub(super) fn state(&self) -> ConnectionState {
        match self.phase {
            Phase::Monitoring | Phase::Raw => ConnectionState::Raw,
            Phase::Closing => ConnectionState::Closing,
            _ if self.replies != ReplySetting::On => ConnectionState::Muted,
            Phase::Transaction(_) => ConnectionState::Transaction,
            Phase::Normal if self.is_resp2_subscriber() => ConnectionState::Subscribed,
            Phase::Normal => ConnectionState::Normal,
        }
    }

    /// Whether commands run as they come, and each reply is known to be whose.
    pub(super) fn is_in_step(&self) -> bool {
        self.state() == ConnectionState::Normal && !self.needs_barrier()
    }

    /// Whether a reply is expected for certain.
    pub(super) fn expects_reply(&self) -> bool {
        self.expected.is_awaited()
    }

    /// Whether a reply is expected beyond so many that the proxy itself awaits.
    pub(super) fn expects_beyond(&self, own: usize) -> bool {
        self.expected.answerable() > own
    }

    /// Whether that is so apart from the command that was sent last.
    pub(super) fn expects_before_last(&self) -> bool {
        self.expected.is_awaited_before_last()
    }

    /// Whether the count may be wrong: replies may have come for more than is known, or may never come.
    pub(super) fn has_lost_count(&self) -> bool {
        self.lost_count
    }

    /// Whether nothing further may be sent before something is answered.
    pub(super) fn is_full(&self) -> bool {
        self.expected.is_full()
    }

    /// Whether only a barrier can show that everything sent before has been run.
    pub(super) fn needs_barrier(&self) -> bool {
        self.lost_count || self.expected.has_silence()
    }

    /// Whether a barrier would be answered as soon as everything before it has been; `None` when that depends on earlier replies.
    pub(super) fn can_be_asked(&self) -> Option<bool> {
        (!self.expected.is_decisive()).then(|| self.is_plain() && self.replies == ReplySetting::On)
    }

    /// Whether the upstream waits for something to happen elsewhere before it answers the next command.
    pub(super) fn is_blocked(&self) -> bool {
        self.expected.front() == Some(ExpectedReply::Blocking)
    }

    /// Whether somebody waits for messages on this connection.
    pub(super) fn is_subscribed(&self) -> bool {
        self.subscriptions.any()
    }

    /// Whether what comes are whole replies still, most of them lines of `MONITOR`.
    pub(super) fn is_monitoring(&self) -> bool {
        self.phase == Phase::Monitoring
    }

    /// Whether a lock command was refused in the transaction that is open.
    pub(super) fn is_poisoned(&self) -> bool {
        matches!(self.phase, Phase::Transaction(Transaction { poisoned: true, .. }))
    }

    /// Whether a transaction is open that may run, and leaves the connection as it is.
    pub(super) fn is_plain_transaction(&self) -> bool {
        self.phase == Phase::Transaction(Transaction::default())
    }

    /// A lock command was refused: the transaction must not run.
    pub(super) fn poison(&mut self) {
        if let Phase::Transaction(transaction) = &mut self.phase {
            transaction.poisoned = true;
        }
    }

    /// The upstream's bytes, or the client's, are not to be understood any more.
    pub(super) fn give_up(&mut self) {
        self.phase = Phase::Raw;
    }

    /// A command of the proxy's own has been sent: an `ECHO`, or another.
    pub(super) fn asked(&mut self, barrier: bool) {
        self.expected.push(if barrier { ExpectedReply::Barrier } else { ExpectedReply::Question });
    }

    /// The request that was sent last will never be whole.
    pub(super) fn retract(&mut self) {
        self.expected.retract();
    }

    /// Whether a RESET has been run since this was asked last.
    pub(super) fn take_reset(&mut self) -> bool {
        std::mem::take(&mut self.was_reset)
    }

    /// The proxy's own `DISCARD` or `EXEC` has been answered.
    pub(super) fn discarded(&mut self) {
        self.phase = Phase::Normal;
    }

    /// An `ECHO` of the proxy's own has been sent in the place of a command whose reply is skipped.
    pub(super) fn skipped(&mut self) {
        self.sent_unanswered(Effect::None);
    }

    /// Whether the next command's reply is skipped.
    pub(super) fn skips_next(&self) -> bool {
        self.replies == ReplySetting::Skip
    }

    /// Whether the next reply may be taken without a look at it.
    pub(super) fn expects_anything(&self) -> bool {
        self.expected.front() == Some(ExpectedReply::Plain) && !self.is_resp2_subscriber()
    }

    /// Whether the next reply answers a question, and must be kept until it is whole.
    pub(super) fn expects_answer(&self) -> bool {
        matches!(self.expected.front(), Some(ExpectedReply::Question | ExpectedReply::SwitchQuestion))
    }

    /// Whether the next reply may never be whole, so that what there is of it must not be kept back: Redis 7.0 leaves out
    /// of EXEC's list what a `CLIENT REPLY` in the transaction silences.
    pub(super) fn may_stay_unfinished(&self) -> bool {
        matches!(self.phase, Phase::Transaction(Transaction { omits: true, .. }))
            && self.expected.first_answer() == Some(ExpectedReply::Exec)
    }

    /// A reply has come of which nothing need be known; [`expects_anything`](Self::expects_anything) said so.
    pub(super) fn answered_plainly(&mut self) {
        self.expected.pop();
    }

    /// The barrier's text has come back.
    pub(super) fn passed_barrier(&mut self) {
        self.expected.pass_barrier();
        self.lost_count = false;
    }

    /// A whole reply has come.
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
            Some(awaited @ (ExpectedReply::Question | ExpectedReply::SwitchQuestion)) => {
                self.expected.pop();
                if awaited == ExpectedReply::SwitchQuestion {
                    self.switch = if reply.is_error() { ReplySwitch::Refused } else { ReplySwitch::Known };
                }
                Disposition::Answer
            }
            // Where the count may be wrong, it may be anybody's error.
            Some(ExpectedReply::Barrier) if reply.is_error() && (!self.lost_count || reply.refuses_barrier()) => {
                self.expected.pop();
                Disposition::Answer
            }
            // Nobody asked for it, or it was not counted, and the barrier's own answer is still to come.
            None | Some(ExpectedReply::Barrier) => Disposition::Deliver,
            Some(awaited) => {
                self.expected.pop();
                self.change(awaited, reply);
                Disposition::Deliver
            }
        }
    }

    /// Any → as it began, by RESET.
    fn reset(&mut self) {
        self.was_reset = true;
        self.phase = Phase::Normal;
        self.version = Version::default();
        self.subscriptions = Subscriptions::default();
    }

    /// What a reply to this makes of the connection.
    fn change(&mut self, awaited: ExpectedReply, reply: ReplyPreview<'_>) {
        match (awaited, self.phase) {
            // Normal → Transaction, by `+OK`.
            (ExpectedReply::Multi, Phase::Normal) if !reply.is_error() => {
                self.phase = Phase::Transaction(Transaction::default());
            }
            // Transaction → Normal, whatever became of it, except by an EXEC with the wrong number of words.
            (ExpectedReply::Exec, Phase::Transaction(transaction)) if !reply.is_arity_error() => {
                self.phase = Phase::Normal;
                if !reply.is_error() {
                    if transaction.has_hello {
                        self.version = reply.last_protocol().or(transaction.version).unwrap_or(self.version);
                    }
                    self.subscriptions.add_channels(transaction.subscribes);
                    self.lost_count |= transaction.has_extra_replies;
                    if transaction.omits && !reply.is_complete_list() {
                        // The client, too, takes later replies for the elements that are missing.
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
            // Any → as it began.
            (ExpectedReply::Reset, _) if !reply.is_error() => self.reset(),
            // Normal → Monitoring, by `+OK`.
            (ExpectedReply::Monitor, _) if !reply.is_error() => self.phase = Phase::Monitoring,
            // Any → Closing, by any answer.
            (ExpectedReply::Quit, _) => self.phase = Phase::Closing,
            _ => {}
        }
    }

    /// A subscription was made or ended, asked for or not.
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
        // Unsubscribing from everything is confirmed once for each, and once when there is nothing.
        match left.unwrap_or(before).max(1) - 1 {
            0 => self.expected.pop(),
            left => self.expected.replace_front(ExpectedReply::Confirmations { class, subscribe, left: Some(left) }),
        }
    }

    /// Whether an array that looks like a confirmation is one: in RESP2 they differ from other replies only by what was
    /// asked, and by being subscribed, which leaves room for little else.
    fn is_confirmable(&self) -> bool {
        self.version == Version::Resp2
            && (self.subscriptions.any()
                || matches!(self.expected.first_answer(), Some(ExpectedReply::Confirmations { .. })))
    }

    /// Whether a command runs when it comes, and may be any.
    fn is_plain(&self) -> bool {
        self.phase == Phase::Normal && !self.is_resp2_subscriber()
    }

    /// Whether the connection is in a RESP2 subscription: messages come unasked, as replies do.
    fn is_resp2_subscriber(&self) -> bool {
        self.version == Version::Resp2 && self.subscriptions.any()
    }
}

// What the mode makes of a command that is passed on, before anything is answered.

impl Mode {
    /// What has to be known before a command with this effect may be passed on: whether it will be answered.
    pub(super) fn needs(&self, effect: Effect) -> Needs {
        let is_switch = match (effect, self.replies) {
            (Effect::RepliesOff | Effect::SkipNext | Effect::Unanswered, ReplySetting::On) => true,
            (_, ReplySetting::On | ReplySetting::Skip) | (Effect::None | Effect::Blocks | Effect::Authenticate, _) => {
                false
            }
            // What becomes of it will not be answered: it depends on what the connection is.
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

    /// The proxy has sent a `CLIENT REPLY ON` of its own, to learn what it [needs](Self::needs).
    pub(super) fn asked_for_switch(&mut self) {
        self.expected.push(ExpectedReply::SwitchQuestion);
    }

    /// A command of the client's has been sent.
    pub(super) fn sent(&mut self, effect: Effect) {
        if matches!(effect, Effect::Authenticate | Effect::Hello(_) | Effect::Reset) {
            // Another user may do what this one may not.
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
            // Any → On: it is answered, whatever was before.
            Effect::RepliesOn => {
                self.replies = ReplySetting::On;
                self.expected.push(ExpectedReply::Plain);
            }
            // Off → On; but what is skipped stays so.
            Effect::Reset if self.replies != ReplySetting::Skip => {
                self.replies = ReplySetting::On;
                self.expected.push(ExpectedReply::Reset);
            }
            // On, Skip → Off.
            Effect::RepliesOff if self.is_plain() && self.switch != ReplySwitch::Refused => {
                self.replies = ReplySetting::Off;
                self.expected.push(ExpectedReply::Silence);
            }
            // Off stays off, Skip has been used up.
            _ if self.replies != ReplySetting::On => self.sent_unanswered(effect),
            // On → Skip.
            Effect::SkipNext if self.is_plain() && self.switch != ReplySwitch::Refused => {
                self.replies = ReplySetting::Skip;
                self.expected.push(ExpectedReply::Silence);
            }
            Effect::Unanswered if self.is_plain() => self.expected.push(ExpectedReply::Silence),
            // Whatever its answer is, it is not to be understood.
            Effect::Replicate => self.phase = Phase::Raw,
            effect => self.expected.push(ExpectedReply::from(effect)),
        }
    }

    /// A command to which no reply comes has been sent: it counts as done.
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
            (Effect::Monitor | Effect::Replicate, _) => self.phase = Phase::Raw,
            (Effect::Quit, _) => self.phase = Phase::Closing,
            (Effect::Reset, _) => self.reset(),
            _ => {}
        }
        let is_confirmed = self.phase == Phase::Normal
            && matches!(awaited, ExpectedReply::Confirmations { left, .. } if left != Some(0));
        // Confirmations are pushed even where replies are off.
        self.expected.push(if is_confirmed { awaited } else { ExpectedReply::Silence });
        if self.replies == ReplySetting::Skip {
            self.replies = ReplySetting::On;
        }
    }
}

// What a connection to the upstream is in the middle of, in the pieces of which its mode consists.

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Normal,
    Transaction(Transaction),
    Monitoring,
    Raw,
    Closing,
}

/// What is known of a transaction.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(super) struct Transaction {
    /// A lock command was refused in it: nothing of it may run.
    pub(super) poisoned: bool,
    /// Its EXEC brings more than one reply.
    pub(super) has_extra_replies: bool,
    /// Something in it is not answered: the reply to its EXEC may never be whole.
    pub(super) omits: bool,
    /// The subscriptions that its EXEC makes, at most.
    pub(super) subscribes: u64,
    /// Whether there is a HELLO in it.
    pub(super) has_hello: bool,
    /// The protocol that its EXEC was asked to change to.
    pub(super) version: Option<Version>,
}

/// Whether the upstream switches replies off when it is asked to.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplySwitch {
    /// It has not been asked, or not since the client last said who it is.
    #[default]
    Unknown,
    Known,
    /// It does not know `CLIENT REPLY`, as Dragonfly, or does not allow it.
    Refused,
}

/// What has to be known before a command may be passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    Nothing,
    /// The replies to what was sent before.
    Replies,
    /// Whether the upstream knows `CLIENT REPLY`.
    ReplySwitch,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplySetting {
    #[default]
    On,
    Off,
    /// The next command is not answered.
    Skip,
}

// What a connection is subscribed to, by the upstream's own count.

/// How many there are of each class, by the confirmations.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    channels: u64,
    patterns: u64,
    shards: u64,
}

impl Subscriptions {
    /// Whether there are any.
    pub(super) fn any(&self) -> bool {
        self.channels > 0 || self.patterns > 0 || self.shards > 0
    }

    /// How many there are of this class.
    pub(super) fn of(&self, class: Class) -> u64 {
        match class {
            Class::Channel => self.channels,
            Class::Pattern => self.patterns,
            Class::Shard => self.shards,
        }
    }

    /// So many channels were subscribed to without a confirmation.
    pub(super) fn add_channels(&mut self, count: u64) {
        self.channels += count;
    }

    /// One was made or ended.
    pub(super) fn note(&mut self, Confirmation { class, total, .. }: Confirmation) {
        match class {
            Class::Channel => self.channels = total.saturating_sub(self.patterns),
            Class::Pattern => self.patterns = total.saturating_sub(self.channels),
            Class::Shard => self.shards = total,
        }
        if total == 0 && class != Class::Shard {
            (self.channels, self.patterns) = (0, 0);
        }
    }
}

// The replies that are expected from the upstream on one client's connection, in their order.
//
// A queue. Replies of which nothing need be known are many and alike: they are counted, not listed,
// so that a pipeline of a million commands takes one entry.

/// What a reply is the reply to, where that matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpectedReply {
    /// Any command of which nothing need be known.
    Plain,
    /// A command that may block.
    Blocking,
    Multi,
    Exec,
    Discard,
    Reset,
    Quit,
    Monitor,
    Hello(Option<Version>),
    /// One confirmation for each of `left` names; `None`: of as many as there are, which is known when the first comes.
    Confirmations {
        class: Class,
        subscribe: bool,
        left: Option<u64>,
    },
    /// One that is answered only where it is refused, or queued in a transaction: `CLIENT REPLY OFF`, `REPLCONF ACK`.
    Switch,
    /// Any number of commands that are not answered: only a later reply shows that they have been run.
    Silence,
    /// An `ECHO` of the proxy's own.
    Barrier,
    /// Another command of the proxy's own.
    Question,
    /// The proxy's own `CLIENT REPLY ON`, by which it learns whether the upstream knows `CLIENT REPLY`.
    SwitchQuestion,
}

impl From<Effect> for ExpectedReply {
    fn from(effect: Effect) -> Self {
        let confirmations = |class, subscribe, left| Self::Confirmations { class, subscribe, left };
        match effect {
            Effect::Blocks => Self::Blocking,
            Effect::Multi => Self::Multi,
            Effect::Exec => Self::Exec,
            Effect::Discard => Self::Discard,
            Effect::Reset => Self::Reset,
            Effect::Quit => Self::Quit,
            Effect::Monitor => Self::Monitor,
            Effect::Hello(version) => Self::Hello(version),
            Effect::Subscribe(class, names) => confirmations(class, true, Some(names)),
            Effect::Unsubscribe(class, 0) => confirmations(class, false, None),
            Effect::Unsubscribe(class, names) => confirmations(class, false, Some(names)),
            Effect::RepliesOff | Effect::SkipNext | Effect::Unanswered => Self::Switch,
            _ => Self::Plain,
        }
    }
}

/// The commands that the upstream has yet to answer, in their order.
#[derive(Debug, Default)]
pub(super) struct ExpectedReplies {
    queue: VecDeque<ExpectedRun>,
    /// How many entries are answered for certain: all that are no silence.
    answerable: usize,
    /// How many replies in it may change what is answered behind them.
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

    /// What the next reply is to be the reply to.
    pub(super) fn front(&self) -> Option<ExpectedReply> {
        self.queue.front().map(|run| run.awaited)
    }

    /// The first command that will be answered, behind any that are silent.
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

    /// The last command that was sent will not be answered after all.
    pub(super) fn retract(&mut self) {
        // A silence stands for others as well.
        let Some(last) = self.queue.back_mut().filter(|last| is_answerable(last.awaited)) else { return };
        last.times -= 1;
        if last.times == 0
            && let Some(last) = self.queue.pop_back()
        {
            self.discount(last.awaited);
        }
    }

    /// Changes what the front is.
    pub(super) fn replace_front(&mut self, awaited: ExpectedReply) {
        self.pop();
        self.count(awaited);
        self.queue.push_front(ExpectedRun { awaited, times: 1 });
    }

    /// What comes before the next answer has been run.
    pub(super) fn pass_silence(&mut self) {
        while self.front() == Some(ExpectedReply::Silence) {
            self.pop();
        }
    }

    /// Whether a reply is awaited that may change what is answered behind it: the beginning or the end of a
    /// transaction, of a subscription, of everything.
    pub(super) fn is_decisive(&self) -> bool {
        self.decisive > 0
    }

    /// Whether there is a silence, behind which nobody knows what has been run.
    pub(super) fn has_silence(&self) -> bool {
        self.answerable < self.queue.len()
    }

    /// A barrier has been answered: everything in front of it was as well.
    pub(super) fn pass_barrier(&mut self) {
        while let Some(front) = self.front() {
            let times = self.queue.front().map_or(0, |run| run.times);
            (0..times).for_each(|_| self.pop());
            if front == ExpectedReply::Barrier {
                break;
            }
        }
    }

    /// Whether a reply is awaited for certain.
    pub(super) fn is_awaited(&self) -> bool {
        self.answerable > 0
    }

    /// How many entries are answered for certain; replies that are alike share one.
    pub(super) fn answerable(&self) -> usize {
        self.answerable
    }

    /// Whether a reply is awaited for certain to any command but the last.
    pub(super) fn is_awaited_before_last(&self) -> bool {
        let is_last_alone = self.queue.back().is_some_and(|run| run.times == 1 && is_answerable(run.awaited));
        self.answerable > usize::from(is_last_alone)
    }

    /// Whether no further command may be sent before some have been answered.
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
        A::Plain | A::Blocking | A::Switch | A::Silence | A::Barrier | A::Question | A::SwitchQuestion => false,
        A::Multi | A::Exec | A::Discard | A::Reset | A::Quit | A::Monitor | A::Hello(_) | A::Confirmations { .. } => {
            true
        }
    }
}

// What is looked at in a reply of the upstream, and only of those that may change what the connection is.

/// Levels of aggregates in what EXEC answers; a reply that has more is not looked through.
const EXEC_NESTING: usize = 64;

/// A whole reply of the upstream, as far as it is looked at.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplyPreview<'a> {
    /// Its type byte, behind attributes.
    pub(super) kind: u8,
    /// All of it; nothing when it was too long to be kept.
    pub(super) bytes: &'a [u8],
}

impl ReplyPreview<'_> {
    pub(super) fn is_error(&self) -> bool {
        matches!(self.kind, b'-' | b'!')
    }

    pub(super) fn is_arity_error(&self) -> bool {
        // An EXEC that ends the transaction says so first, and why behind it.
        self.is_error() && contains(self.bytes, b"wrong number of arguments") && !self.bytes.starts_with(b"-EXECABORT")
    }

    /// Whether EXEC's reply has an element for each command, although a `CLIENT REPLY` was among them: none has been run, or
    /// the server does not know it, and says so.
    pub(super) fn is_complete_list(&self) -> bool {
        [&b"*-1\r\n"[..], b"$-1\r\n", b"_\r\n"].contains(&self.bytes) || contains(self.bytes, b"for 'REPLY'")
    }

    /// Whether it is an error that an `ECHO` can have: all others are about something else.
    pub(super) fn refuses_barrier(&self) -> bool {
        let refusals: [&[u8]; 4] = [b"-NOAUTH", b"-NOPERM", b"-BUSY", b"-ERR Can't execute 'echo'"];
        self.is_error() && refusals.iter().any(|start| self.bytes.starts_with(start))
    }

    /// The protocol that a reply to HELLO says is spoken from here on. It need not be the one that was asked for: without a
    /// version Redis stays with what it speaks, and Dragonfly goes back to RESP2.
    pub(super) fn protocol(&self) -> Option<Version> {
        told_protocol(self.bytes).or(match self.kind {
            // The reply is a map, which RESP2 writes as an array.
            b'%' => Some(Version::Resp3),
            b'*' => Some(Version::Resp2),
            _ => None,
        })
    }

    /// The protocol of the last HELLO that an EXEC has run, as far as its reply shows one.
    pub(super) fn last_protocol(&self) -> Option<Version> {
        let mut rest = behind_line(self.bytes)?;
        let mut last = None;
        while let Ok(scan) = ReplyScanner::new(EXEC_NESTING).scan(rest)
            && scan.ended.is_some()
            && let Some((element, behind)) = rest.split_at_checked(scan.consumed)
        {
            // What else is in there may be anybody's data.
            if behind_line(element).is_some_and(|fields| fields.starts_with(b"$6\r\nserver\r\n")) {
                last = told_protocol(element).or(last);
            }
            rest = behind;
        }
        last
    }
}

/// The field `proto` of a reply to HELLO.
fn told_protocol(greeting: &[u8]) -> Option<Version> {
    let field = b"$5\r\nproto\r\n:";
    let at = greeting.windows(field.len()).position(|window| window == field)?;
    match greeting.get(at + field.len()..)? {
        [b'2', b'\r', ..] => Some(Version::Resp2),
        [b'3', b'\r', ..] => Some(Version::Resp3),
        _ => None,
    }
}

/// What follows the first line.
fn behind_line(bytes: &[u8]) -> Option<&[u8]> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    bytes.get(end + 2..)
}

fn contains(bytes: &[u8], words: &[u8]) -> bool {
    bytes.windows(words.len()).any(|window| window == words)
}

/// A message to a subscriber, in RESP2.
pub(super) fn is_message(bytes: &[u8]) -> bool {
    let starts: [&[u8]; 3] = [b"*3\r\n$7\r\nmessage\r\n", b"*3\r\n$8\r\nsmessage\r\n", b"*4\r\n$8\r\npmessage\r\n"];
    starts.iter().any(|start| bytes.starts_with(start))
}

/// `*3` or `>3`: the command's name, what was subscribed to, how many subscriptions there are now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Confirmation {
    pub(super) class: Class,
    pub(super) subscribe: bool,
    /// Of channels and patterns together, or of shards.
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

/// What lives in a client's connection to the upstream beside its [`Mode`], and would be lost with it.
///
/// This is the one account by which the relay decides whether a connection has to be kept alive, may be done without, or may be
/// changed for one that is shared. It outlives a connection, since it says what the next one has to be told.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The most that any request has left.
    left: LeftState,
    /// What `left` was before a command that the upstream may not know, until that has been answered.
    left_before: Option<LeftState>,
    /// Keys are watched for a transaction.
    is_watching: bool,
    identity: ClientIdentity,
    /// What `identity` was before the command that is under way, in case that is refused.
    identity_before: Option<Box<ClientIdentity>>,
}

/// What a connection is told so that it is the client's, beside what the client's entry in the list of clients says.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ClientIdentity {
    pub(super) credentials: Credentials,
    pub(super) database: Option<u32>,
    /// Something lives in the connection that cannot be said again.
    pub(super) is_bound: bool,
}

impl Contents {
    /// A request has been passed on. An `attempt` leaves nothing if the next reply is an error.
    pub(super) fn sent(&mut self, command: Relayed, attempt: bool) {
        self.left_before = attempt.then_some(self.left);
        self.left = self.left.max(command.left);
        match command.topic {
            Topic::Watch => self.is_watching = true,
            Topic::Unwatch => self.is_watching = false,
            _ => {}
        }
    }

    /// The client has said something of itself that was not understood, and so cannot be said again.
    pub(super) fn missed_greeting(&mut self) {
        self.left = LeftState::Connection;
    }

    /// The last request makes the client `said`, or something unknown. Unless it `is_alone`, its refusal would not be noticed.
    pub(super) fn identified(&mut self, said: Option<ClientIdentity>, is_alone: bool) {
        if self.identity.is_bound {
            // It stays so, also when the request that bound it is refused.
            self.identity_before = None;
            return;
        }
        let said =
            said.filter(|_| is_alone).unwrap_or_else(|| ClientIdentity { is_bound: true, ..self.identity.clone() });
        let before = std::mem::replace(&mut self.identity, said);
        self.identity_before = is_alone.then(|| Box::new(before));
    }

    /// A reply with this type byte has come.
    #[inline]
    pub(super) fn answered(&mut self, kind: u8) {
        if let Some(before) = self.left_before.take()
            && kind == b'-'
        {
            self.left = before;
        }
        if kind != b'>'
            && let Some(before) = self.identity_before.take()
            && kind == b'-'
        {
            self.identity = *before;
        }
    }

    /// RESET has been run.
    pub(super) fn reset(&mut self) {
        (self.identity, self.identity_before) = Default::default();
    }

    pub(super) fn is_watching(&self) -> bool {
        self.is_watching
    }

    /// The proxy has ended a transaction in the client's place.
    pub(super) fn unwatched(&mut self) {
        self.is_watching = false;
    }

    /// Whether something lives in the connection for good, and for certain.
    pub(super) fn is_bound(&self) -> bool {
        self.identity.is_bound && self.identity_before.is_none()
    }

    pub(super) fn identity(&self) -> &ClientIdentity {
        &self.identity
    }

    /// Whether the client would miss something if its own connection ended.
    pub(super) fn ends_with_connection(&self) -> bool {
        self.left == LeftState::Connection
    }

    /// Whether the client is in the middle of nothing: no transaction, no subscription, no watched key.
    pub(super) fn is_at_rest(&self, mode: &Mode) -> bool {
        mode.state() == ConnectionState::Normal && !mode.is_subscribed() && !self.is_watching
    }

    /// Whether another connection that is told the client's identity would be the same to it.
    pub(super) fn can_move(&self, mode: &Mode) -> bool {
        !self.identity.is_bound && self.identity_before.is_none() && self.is_at_rest(mode) && !mode.needs_barrier()
    }
}

#[cfg(any(test, fuzzing))]
#[path = "mode_model.rs"]
pub(super) mod model;

#[cfg(test)]
#[path = "mode_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "mode_model_tests.rs"]
mod model_tests;

#[cfg(test)]
mod expected_replies_tests {
    use super::*;

    #[test]
    fn replies_that_are_alike_take_one_place() {
        let mut expected = ExpectedReplies::default();
        (0..1_000_000).for_each(|_| expected.push(ExpectedReply::Plain));
        expected.push(ExpectedReply::Multi);
        expected.push(ExpectedReply::Plain);
        assert_eq!(expected.queue.len(), 3);
        (0..1_000_000).for_each(|_| expected.pop());
        assert_eq!(expected.front(), Some(ExpectedReply::Multi));
        expected.pop();
        expected.pop();
        assert!(!expected.is_awaited() && expected.front().is_none());
    }

    #[test]
    fn silence_is_not_awaited() {
        let mut expected = ExpectedReplies::default();
        expected.push(ExpectedReply::Silence);
        expected.push(ExpectedReply::Silence);
        assert!(!expected.is_awaited() && expected.has_silence() && expected.queue.len() == 1);
        expected.push(ExpectedReply::Plain);
        assert!(expected.is_awaited());
        expected.pass_silence();
        assert!(!expected.has_silence());
        expected.retract();
        assert!(!expected.is_awaited());
    }

    #[test]
    fn the_last_of_several_silent_commands_takes_no_place_along() {
        let mut expected = ExpectedReplies::default();
        expected.push(ExpectedReply::Silence);
        expected.push(ExpectedReply::Silence);
        expected.retract();
        assert!(expected.has_silence());
    }

    #[test]
    fn what_may_change_the_answers_behind_it_is_known() {
        let mut expected = ExpectedReplies::default();
        expected.push(ExpectedReply::Plain);
        assert!(!expected.is_decisive());
        expected.push(ExpectedReply::Multi);
        expected.push(ExpectedReply::Plain);
        expected.pop();
        assert!(expected.is_decisive());
        expected.pop();
        assert!(!expected.is_decisive());
    }

    #[test]
    fn a_barrier_takes_everything_in_front_of_it_along() {
        let mut expected = ExpectedReplies::default();
        expected.push(ExpectedReply::Plain);
        expected.push(ExpectedReply::Plain);
        expected.push(ExpectedReply::Barrier);
        expected.push(ExpectedReply::Multi);
        expected.pass_barrier();
        assert_eq!(expected.front(), Some(ExpectedReply::Multi));
    }
}

#[cfg(test)]
mod reply_preview_tests {
    use super::*;

    fn look(bytes: &[u8]) -> ReplyPreview<'_> {
        ReplyPreview { kind: bytes.first().copied().unwrap_or_default(), bytes }
    }

    const TOLD_2: &str = "*4\r\n$6\r\nserver\r\n$5\r\nredis\r\n$5\r\nproto\r\n:2\r\n";
    const TOLD_3: &str = "%2\r\n$6\r\nserver\r\n$5\r\nredis\r\n$5\r\nproto\r\n:3\r\n";

    #[test]
    fn the_protocol_is_what_the_reply_to_hello_says() {
        for (reply, version) in [
            (TOLD_2, Some(Version::Resp2)),
            (TOLD_3, Some(Version::Resp3)),
            // Too long to be kept, or without the field: a map says it as well.
            ("%0\r\n", Some(Version::Resp3)),
            ("*0\r\n", Some(Version::Resp2)),
            ("+OK\r\n", None),
        ] {
            assert_eq!(look(reply.as_bytes()).protocol(), version, "{reply}");
        }
    }

    #[test]
    fn the_last_hello_of_a_transaction_counts_and_data_does_not() {
        let data = "$26\r\n$6\r\nserver\r\n$5\r\nproto\r\n\r\n*2\r\n$5\r\nproto\r\n:3\r\n";
        for (elements, version) in [
            (format!("{TOLD_3}+OK\r\n{TOLD_2}{data}"), Some(Version::Resp2)),
            (format!("{TOLD_2}{TOLD_3}"), Some(Version::Resp3)),
            (data.to_owned(), None),
            (format!("+OK\r\n{}", &TOLD_2[..20]), None),
        ] {
            assert_eq!(look(format!("*4\r\n{elements}").as_bytes()).last_protocol(), version, "{elements}");
        }
    }
}
