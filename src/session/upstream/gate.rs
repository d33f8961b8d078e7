//! What stands between the client's requests and the upstream.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::moving::WaitMark;
use super::requests::RelayStep;
use super::{LastRequest, RelayEvent, SessionView, UpstreamConnection, UpstreamRelay};
use crate::command::adopt::Publication;
use crate::command::table::{self, LocalCommand};
use crate::command::{CommandError, Durability, Effect, LeftState, Relayed, Topic};
use crate::config::UpstreamDown;
use crate::entropy::{Entropy, SystemEntropy};
use crate::limits::{UNPUBLISHED, UPSTREAM_KEEPALIVE};
use crate::local::{Connection, Merge};
use crate::protocol::{Head, Reply, Request, Version, encode_request, parse_integer};
use crate::relay::{AuthRequirement, OpenError, is_let_in};
use crate::router::{Route, SessionMode};
use crate::session::mode::ConnectionState;
use crate::{local, router};

/// Why the request at the front of the input is read by the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadFor {
    /// It is a lock command, `INFO redlock` or one of the COMMAND family, where it may run.
    Running,
    /// It is lock code on an adopted key, where it may run, or belongs to a transaction with such a key.
    Adopted,
    /// It is a lock command in a transaction, in a subscription, or without replies.
    Misplaced(ConnectionState),
    /// It is the EXEC of a transaction in which a lock command was refused.
    DiscardingTransaction,
    /// The client has yet to send the proxy's password, or sends it.
    Authentication,
    /// It is what clients say on connecting, and the upstream is away.
    Greeting,
}

/// What the upstream is asked on the proxy's own account.
#[derive(Debug)]
pub(super) enum OwnQuestion {
    /// An ECHO: whether everything before has been run, and whether this connection may ask at all.
    Barrier { nonce: [u8; NONCE_BYTES], pending: Route },
    /// Whether it knows `CLIENT REPLY`.
    ReplySwitch,
    /// What it knows of commands.
    Merge(Merge),
    /// To discard a transaction.
    Discard,
    /// To run its part of a transaction with adopted locks.
    Exec,
    /// To take the configured credentials again, in so many commands.
    Credentials(usize),
}

/// Hex digits of a barrier's text.
pub(super) const NONCE_BYTES: usize = 40;

/// What stands between the client's requests and the upstream.
#[derive(Debug)]
pub(super) enum RequestGate {
    /// Nothing: they are passed on.
    Open,
    /// A command of ours is being read, at the front of the input.
    Reading(ReadFor),
    /// A command of ours waits for a connection to the upstream.
    Holding(Route),
    /// An answer is awaited.
    Asking(OwnQuestion),
    /// RESET is under way.
    Resetting,
    /// The rest of a refused request is thrown away.
    Skipping,
    /// A request that is too large waits until those before it have been answered, to be refused.
    Refusing,
    /// The upstream has not said what was waited for: its connection is to be ended.
    GivingUp,
}

/// How it is found out, for a client whose stream has ended, that all has been run where replies cannot be counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastBarrier {
    NotNeeded,
    /// Earlier replies decide whether the upstream can be asked.
    Awaited,
    /// It has been asked.
    Sent,
    /// It has not said in time.
    GivenUp,
}

/// Whether the upstream lets the client in, as its connection stands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Consent {
    /// It has not said since the connection began, or the client last said who it is.
    #[default]
    Unknown,
    /// Its next reply is the one to a password.
    NextReply,
    /// A barrier has passed, or a password.
    Given,
}

/// What is known of the connection's right to be answered.
#[derive(Debug, Default)]
pub(super) struct Admission {
    pub(super) consent: Consent,
    /// The upstream has said something on this connection.
    pub(super) has_answered: bool,
    /// Whether the client has ever shown a password: what this connection may do says nothing about others.
    pub(super) authenticated: bool,
    /// The request that is being passed on is a RESET.
    pub(super) is_resetting: bool,
}

impl Admission {
    /// A connection has been opened; `admitted`: by a barrier that has passed.
    pub(super) fn begin(&mut self, admitted: bool) {
        self.consent = if admitted { Consent::Given } else { Consent::Unknown };
        self.has_answered = admitted;
    }

    /// A reply has come.
    pub(super) fn answered(&mut self, is_error: bool) {
        self.has_answered = true;
        if self.consent == Consent::NextReply {
            self.consent = if is_error { Consent::Unknown } else { Consent::Given };
        }
    }
}

// Commands of the proxy's own, where there is an upstream: what has to be asked before they run, and what is answered.

/// Whether the request names this command, with whatever arguments.
fn is_local(request: &Request, command: LocalCommand) -> bool {
    table::find(&request.arguments).is_ok_and(|entry| entry.action == table::Action::Local(command))
}

/// Whether this is of the COMMAND family, whose answer has a part that only the upstream knows.
fn needs_merge(route: &Route) -> bool {
    matches!(route, Route::Local(request) if request.command != LocalCommand::Info)
}

/// What the upstream has to be asked for one of the COMMAND family.
fn merge_of(route: &Route) -> Option<Merge> {
    let Route::Local(request) = route else { return None };
    match needs_merge(route).then(|| local::CommandQuery::of(request))? {
        Ok(local::CommandQuery::Ask(merge)) => Some(merge),
        Ok(local::CommandQuery::Known(_)) | Err(_) => None,
    }
}

impl UpstreamRelay {
    /// A command of ours has come whole.
    pub(super) fn take_local(
        &mut self,
        session: &SessionView<'_>,
        purpose: ReadFor,
        request: Request,
    ) -> Option<RelayEvent> {
        self.last_request = match purpose {
            ReadFor::Authentication | ReadFor::Greeting => LastRequest::Introduction,
            _ => LastRequest::Command,
        };
        match purpose {
            ReadFor::Running => self.take_command(session, request),
            ReadFor::Adopted => self.take_lock_code(session, &request.arguments),
            ReadFor::Misplaced(state) => self.refuse_misplaced(session, state, request),
            ReadFor::DiscardingTransaction => {
                self.gate = RequestGate::Asking(OwnQuestion::Discard);
                encode_request(&[b"DISCARD"], &mut self.own_requests);
                self.mode.asked(false);
                None
            }
            ReadFor::Authentication => self.authenticate(session, request),
            ReadFor::Greeting => Some(self.greet(session, request)),
        }
    }

    fn take_command(&mut self, session: &SessionView<'_>, request: Request) -> Option<RelayEvent> {
        let pending = match route(session, SessionMode::Open, request) {
            // The order of checks is Redis': the number of arguments before the password, and that before the rest.
            route @ Route::Refuse(CommandError::Arity(_)) => return Some(RelayEvent::Routed(route)),
            Route::Local(request) if request.command != LocalCommand::Info => match local::CommandQuery::of(&request) {
                Ok(local::CommandQuery::Known(reply)) => return Some(RelayEvent::Reply(reply)),
                Ok(local::CommandQuery::Ask(_)) => Route::Local(request),
                Err(error) => Route::Refuse(error),
            },
            route => route,
        };
        self.admit(session, pending)
    }

    /// Runs a command when it is known that the client may.
    pub(super) fn admit(&mut self, session: &SessionView<'_>, pending: Route) -> Option<RelayEvent> {
        let knows = self.admission.consent == Consent::Given
            || session.service.asks_for_password()
            || self.upstreams.lets_all_in();
        let is_merge = needs_merge(&pending);
        if !is_merge && !knows && !self.mode.needs_barrier() && self.would_ask_in_vain() {
            return Some(self.decide_unavailable(session, pending));
        }
        if is_merge || !knows || self.mode.needs_barrier() {
            self.gate = RequestGate::Holding(pending);
            return None;
        }
        Some(RelayEvent::Routed(pending))
    }

    /// A lock command needs the upstream's consent, as long as the upstream can be reached.
    pub(super) fn hold(&mut self, session: &SessionView<'_>) -> RelayStep {
        let reached = self.reach(session, true);
        if let Some(RelayStep::Wait) = reached {
            return RelayStep::Wait;
        }
        let RequestGate::Holding(pending) = std::mem::replace(&mut self.gate, RequestGate::Open) else {
            return RelayStep::Onward;
        };
        let is_known = self.admission.consent == Consent::Given && !self.mode.needs_barrier() && !needs_merge(&pending);
        let event = match reached {
            Some(_) if is_known => Some(RelayEvent::Routed(pending)),
            Some(_) => {
                self.ask(session, pending);
                None
            }
            None => Some(self.decide_unavailable(session, pending)),
        };
        event.map_or(RelayStep::Onward, RelayStep::Do)
    }

    /// Whether the answer to a barrier would come late, if at all.
    fn would_ask_in_vain(&mut self) -> bool {
        // A connection that is being opened now is for a message, not for the client.
        if self.is_answer_late() || matches!(self.connection, UpstreamConnection::Opening(_)) {
            return true;
        }
        let trouble = self.upstreams.known_trouble();
        let is_known = trouble.is_some();
        self.down = trouble.or(self.down.take());
        is_known
    }

    /// Asks the upstream what has to be known before this may run. The connection is open.
    pub(super) fn ask(&mut self, session: &SessionView<'_>, pending: Route) {
        if let Some(merge) = merge_of(&pending) {
            merge.encode(&mut self.own_requests);
            self.mode.asked(false);
            self.gate = RequestGate::Asking(OwnQuestion::Merge(merge));
            return;
        }
        let nonce = self.send_barrier();
        session.service.counters.relay_fences.increment();
        self.mode.asked(true);
        self.deadline = Some(self.upstreams.answer_deadline());
        self.gate = RequestGate::Asking(OwnQuestion::Barrier { nonce, pending });
    }

    /// Asks whether the upstream knows `CLIENT REPLY`: where it does not, as Dragonfly, what the client sends behind its own
    /// is answered. ON changes nothing, and is answered by all.
    pub(super) fn ask_for_switch(&mut self) {
        self.send_own(&[b"CLIENT", b"REPLY", b"ON"]);
        self.mode.asked_for_switch();
        self.gate = RequestGate::Asking(OwnQuestion::ReplySwitch);
    }

    /// Asks whether everything has been run that a client has sent whose stream has ended.
    pub(super) fn ask_before_end(&mut self) {
        let nonce = self.send_barrier();
        self.mode.asked(true);
        self.asides.push_back(Aside::Barrier(nonce));
        self.last_barrier = LastBarrier::Sent;
    }

    /// The answer to what was asked has come whole; `passed` when it is the barrier's text.
    pub(super) fn answered(&mut self, session: &SessionView<'_>, answer: BytesMut, passed: bool) -> Option<RelayEvent> {
        let RequestGate::Asking(question) = std::mem::replace(&mut self.gate, RequestGate::Open) else { return None };
        self.deadline = None;
        match question {
            // A refusal comes in its turn as well.
            OwnQuestion::Barrier { pending, .. } if passed || answer.strip_prefix(b"-").is_some_and(is_let_in) => {
                self.admission.consent = Consent::Given;
                if !self.admission.authenticated {
                    self.upstreams.note_auth_requirement(AuthRequirement::NoPassword);
                }
                Some(RelayEvent::Routed(pending))
            }
            OwnQuestion::Barrier { pending, .. } => Some(self.refuse_by(session, answer, &pending)),
            OwnQuestion::Merge(merge) => Some(RelayEvent::ReplyEncoded(merge.merge(&answer, self.mode.version()))),
            OwnQuestion::Exec => Some(self.executed(answer)),
            OwnQuestion::Discard => {
                self.mode.discarded();
                self.contents.unwatched();
                let text = "EXECABORT Transaction discarded because of previous errors.";
                Some(RelayEvent::Reply(Reply::Error(text.into())))
            }
            OwnQuestion::Credentials(_) if answer.starts_with(b"-") => {
                tracing::warn!(
                    answer = %answer.escape_ascii(),
                    "the upstream refuses its configured credentials on a connection that had them"
                );
                Some(self.lose())
            }
            OwnQuestion::Credentials(left @ 2..) => {
                self.gate = RequestGate::Asking(OwnQuestion::Credentials(left - 1));
                None
            }
            OwnQuestion::Credentials(_) | OwnQuestion::ReplySwitch => None,
        }
    }

    /// The upstream does not let this connection ask; its error is the answer.
    fn refuse_by(&mut self, session: &SessionView<'_>, answer: BytesMut, pending: &Route) -> RelayEvent {
        if answer.starts_with(b"-NOAUTH") {
            self.upstreams.note_auth_requirement(AuthRequirement::Password);
            session.service.counters.errors_auth.increment();
        }
        match pending {
            Route::Lock(command) if answer.starts_with(b"-ERR Can't execute") => {
                RelayEvent::Reply(not_in_subscription(command.name()))
            }
            _ => RelayEvent::ReplyEncoded(answer),
        }
    }

    /// A lock command where it makes no sense.
    fn refuse_misplaced(
        &mut self,
        session: &SessionView<'_>,
        state: ConnectionState,
        request: Request,
    ) -> Option<RelayEvent> {
        if state == ConnectionState::Muted {
            // Not run, nothing written; but what was to be skipped has been.
            if self.mode.skips_next() && self.is_open() {
                self.send_barrier();
                self.mode.skipped();
            }
            return None;
        }
        let name = request.arguments.first().map(|name| String::from_utf8_lossy(name).to_ascii_lowercase());
        let reply = match route(session, SessionMode::Open, request) {
            // The number of arguments comes before where the command stands, as in Redis.
            Route::Refuse(error @ CommandError::Arity(_)) => error.into(),
            _ if state == ConnectionState::Transaction => {
                Reply::Error("ERR Command not allowed inside a transaction".into())
            }
            _ => not_in_subscription(&name.unwrap_or_default()),
        };
        if state == ConnectionState::Transaction {
            self.mode.poison();
        }
        session.service.counters.errors_syntax.increment();
        Some(RelayEvent::Reply(reply))
    }

    /// A client that has to send the proxy's password, or sends it.
    fn authenticate(&mut self, session: &SessionView<'_>, request: Request) -> Option<RelayEvent> {
        let is_hello = is_local(&request, LocalCommand::Hello);
        if self.is_open() && !self.has_own_line() {
            // It cannot be told: the next one is opened as the client is from now on.
            self.close_line();
        }
        // The upstream has to hear of the protocol as well, and its own answer is the better one.
        let hello = (is_hello && self.is_open()).then(|| request.arguments.clone());
        match route(session, session.connection.mode(), request) {
            Route::Local(request) => Some(RelayEvent::Authenticate { request, hello }),
            // Which commands there are is the upstream's to know.
            Route::Refuse(CommandError::UnknownCommand { .. } | CommandError::UnknownSubcommand { .. }) => {
                Some(RelayEvent::refuse(CommandError::NoAuthentication))
            }
            route @ Route::Lock(_) => {
                self.gate = RequestGate::Holding(route);
                None
            }
            route => Some(RelayEvent::Routed(route)),
        }
    }

    /// Passes a `HELLO` on without the password that was meant for the proxy, and has been accepted.
    pub(in crate::session) fn pass_hello(&mut self, words: &[Bytes], version: Version) {
        let mut kept: Vec<&[u8]> = Vec::new();
        let mut rest = words;
        while let [word, behind @ ..] = rest {
            let is_password = kept.len() >= 2 && word.eq_ignore_ascii_case(b"auth");
            if is_password {
                rest = behind.get(2..).unwrap_or_default();
            } else if kept.len() >= 2 && word.eq_ignore_ascii_case(b"setname") {
                kept.extend(rest.get(..2).unwrap_or(rest).iter().map(AsRef::as_ref));
                rest = behind.get(1..).unwrap_or_default();
            } else {
                kept.push(word);
                rest = behind;
            }
        }
        encode_request(&kept, &mut self.own_requests);
        self.mode.sent(Effect::Hello(Some(version)));
    }
}

/// Finds out who answers a request that is read here.
pub(super) fn route(session: &SessionView<'_>, mode: SessionMode, request: Request) -> Route {
    router::route(request, mode, session.connection.version(), &session.service.command_limits())
}

/// A random text, which no other reply can contain.
fn nonce() -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    for (digits, byte) in nonce.chunks_exact_mut(2).zip(SystemEntropy.token_bytes()) {
        for (digit, half) in digits.iter_mut().zip([byte >> 4, byte & 0x0f]) {
            *digit = char::from_digit(half.into(), 16).map_or(b'0', |digit| digit as u8);
        }
    }
    nonce
}

fn not_in_subscription(name: &str) -> Reply {
    Reply::Error(Cow::Owned(format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    )))
}

// While the upstream cannot be reached: locks go on, and clients may connect and say who they are.
//
// Everything else needs the upstream, and ends the client's connection, as a server that is away would: client
// libraries connect again then, and set up the new connection. An error on a connection that lives on is what they are
// not made for. Programs that are can have it (`upstream_down: error`), and lose the connection only where the command
// would have left a state in it.

impl UpstreamRelay {
    /// A request for the upstream, which cannot be reached.
    pub(super) fn refuse_unavailable(&mut self, session: &SessionView<'_>, head: &Head) -> RelayStep {
        let is_rejected = self.down.as_ref().is_some_and(OpenError::is_rejection);
        if !is_rejected && self.is_greeting(head) {
            self.gate = RequestGate::Reading(ReadFor::Greeting);
            return RelayStep::Onward;
        }
        if session.service.adopt.is_some() && (head.word(0), head.word(1), head.words) == (b"script", b"load", 3) {
            return self.begin_reading(ReadFor::Adopted);
        }
        if let Some(busy) = self.down.as_ref().and_then(OpenError::busy) {
            // The command's own answer. But what follows a refused MULTI or WATCH must not run without it.
            let busy = Reply::Error(busy.to_owned().into());
            if LeftState::of(head) != LeftState::Nothing {
                return RelayStep::Do(RelayEvent::ReplyAndClose(busy));
            }
            self.gate = RequestGate::Skipping;
            return RelayStep::Do(RelayEvent::Reply(busy));
        }
        if self.upstreams.when_down() == UpstreamDown::Close {
            tracing::debug!(reason = %self.reason(), "closing a client that needs the upstream");
            return RelayStep::Do(RelayEvent::Close);
        }
        let client = session.connection.client();
        let was_promised = session.connection.version() != Version::default() || !client.details().name.is_empty();
        // Rejected: it is there, and does not let this connection be what the client believes that it is.
        if LeftState::of(head) != LeftState::Nothing || (is_rejected && was_promised) {
            return RelayStep::Do(RelayEvent::ReplyAndClose(self.why()));
        }
        self.gate = RequestGate::Skipping;
        RelayStep::Do(RelayEvent::Reply(self.why()))
    }

    /// What a client says on connecting is answered as if there were no upstream, unless a password is due.
    pub(super) fn greet(&mut self, session: &SessionView<'_>, request: Request) -> RelayEvent {
        let is_quit = is_local(&request, LocalCommand::Quit);
        if self.upstreams.auth_requirement() == AuthRequirement::Password
            && !is_quit
            && !session.service.asks_for_password()
        {
            return RelayEvent::refuse(CommandError::NoAuthentication);
        }
        RelayEvent::Routed(route(session, SessionMode::Open, request))
    }

    /// A lock command, for which the upstream should have been asked. A client with a password could not have sent
    /// it: so it runs only where the upstream is known to need none.
    pub(super) fn decide_unavailable(&self, session: &SessionView<'_>, pending: Route) -> RelayEvent {
        let is_known = session.service.asks_for_password();
        let auth = if is_known { AuthRequirement::NoPassword } else { self.upstreams.auth_requirement() };
        if needs_merge(&pending) && self.upstreams.when_down() == UpstreamDown::Close {
            return RelayEvent::Close;
        }
        let may_run = match &pending {
            Route::Local(_) => auth != AuthRequirement::Password,
            Route::Lock(_) | Route::Refuse(_) | Route::Close => auth == AuthRequirement::NoPassword,
        };
        match merge_of(&pending) {
            _ if !may_run => RelayEvent::Reply(self.why()),
            Some(merge) => RelayEvent::Reply(merge.alone().unwrap_or_else(|| self.why())),
            None => RelayEvent::Routed(pending),
        }
    }

    /// The upstream has not said in time what a lock command had to know. It is slow, not away: the command runs if it
    /// may without, and the answer is swallowed when it comes. Where replies cannot be counted none may ever come:
    /// there the connection is given up.
    pub(super) fn wait_no_longer(&mut self, session: &SessionView<'_>) -> Option<RelayEvent> {
        if matches!(self.last_barrier, LastBarrier::Awaited | LastBarrier::Sent) {
            self.last_barrier = LastBarrier::GivenUp;
            return None;
        }
        let is_alone = !self.mode.needs_barrier()
            && !self.mode.expects_beyond(self.asides.len() + 1)
            && !self.replies.is_streaming();
        match std::mem::replace(&mut self.gate, RequestGate::Open) {
            RequestGate::Asking(OwnQuestion::Barrier { nonce, pending }) if is_alone => {
                self.asides.push_back(Aside::Barrier(nonce));
                self.down = Some(self.upstreams.silence());
                return Some(self.decide_unavailable(session, pending));
            }
            RequestGate::Asking(OwnQuestion::Barrier { .. }) => self.gate = RequestGate::GivingUp,
            _ if self.mode.has_lost_count() && !self.is_settled() => self.gate = RequestGate::GivingUp,
            gate => self.gate = gate,
        }
        None
    }

    /// Why there is no connection.
    fn why(&self) -> Reply {
        Reply::Error(self.reason().into())
    }

    fn reason(&self) -> String {
        self.down.as_ref().map_or_else(|| "UPSTREAMDOWN".to_owned(), ToString::to_string)
    }

    /// Whether this is what clients say on connecting, and can be repeated to the upstream later.
    pub(super) fn is_greeting(&self, head: &Head) -> bool {
        let command = Relayed::of(head);
        match command.topic {
            Topic::Hello => command.left == LeftState::Greeting,
            // None of the longer names, which `head` omits, is known here: they are refused as by a server that does
            // not know them. Clients try MAINT_NOTIFICATIONS on connecting, and go on.
            Topic::Client | Topic::ClientId | Topic::ClientName => {
                matches!(head.word(1), b"setname" | b"setinfo" | b"id" | b"getname" | b"") && head.words > 1
            }
            // A connection begins there, unless another database is configured.
            Topic::Select => {
                let selects = |words: &Vec<Vec<u8>>| words.first().is_some_and(|name| name == b"SELECT");
                head.words == 2 && head.word(1) == b"0" && !self.upstreams.setup_commands().iter().any(selects)
            }
            _ => command.effect == Effect::Quit,
        }
    }
}

// Questions of the proxy's own that nobody waits for: the client goes on, and the answers are swallowed when they come.

/// A question of the proxy's own that no client waits for; its answer is swallowed.
#[derive(Debug)]
pub(super) enum Aside {
    /// A barrier that was not waited for any longer: the upstream is slow, and the lock command behind it has been run.
    Barrier([u8; NONCE_BYTES]),
    /// So that the connection is not idle, or something is known to others. The answer does not matter.
    KeepAlive,
    /// The upstream's number for this connection, by which a command that blocks can be ended.
    ClientId,
    /// A write that stands for those that went over other connections.
    Mark,
    /// What a command is, by its name.
    Command(Box<[u8]>),
}

/// The number that the upstream has given a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientId {
    Unknown,
    /// Asked for, or refused.
    Asked,
    Known(u64),
}

impl UpstreamRelay {
    /// Whether a barrier has been given up that may still be answered: another would be as late.
    pub(super) fn is_answer_late(&self) -> bool {
        self.asides.iter().any(|aside| matches!(aside, Aside::Barrier(_)))
    }

    /// The answer to a question that nobody waits for has come.
    pub(super) fn take_aside(&mut self, aside: &Aside, answer: &[u8]) {
        match aside {
            Aside::Barrier(_) if answer.starts_with(b"-NOAUTH") => {
                self.upstreams.note_auth_requirement(AuthRequirement::Password);
            }
            Aside::ClientId => {
                let number = answer.strip_prefix(b":").and_then(|rest| rest.strip_suffix(b"\r\n"));
                if let Some(id) = number.and_then(parse_integer).and_then(|id| u64::try_from(id).ok()) {
                    self.client_id = ClientId::Known(id);
                }
            }
            Aside::Mark => self.mark.answered(answer),
            Aside::Command(name) => self.upstreams.learned().learn(name, answer),
            Aside::Barrier(_) | Aside::KeepAlive => {}
        }
    }

    /// Asks for the connection's number, once, in front of the first command that may block. Returns whether it did.
    pub(super) fn ask_for_id(&mut self) -> bool {
        if self.client_id != ClientId::Unknown || !self.may_ask_aside() {
            return false;
        }
        self.client_id = ClientId::Asked;
        self.ask_aside(&[b"CLIENT", b"ID"], Aside::ClientId);
        true
    }

    /// Writes a [`WaitMark`]. Returns whether it could.
    pub(super) fn ask_for_mark(&mut self, durability: Durability) -> bool {
        let may_ask = self.may_ask_aside();
        if may_ask {
            self.ask_aside(WaitMark::command(durability), Aside::Mark);
        }
        may_ask
    }

    /// Asks what the command of this name is. Returns whether it could.
    pub(super) fn ask_about(&mut self, name: &[u8]) -> bool {
        let may_ask = self.may_ask_aside();
        if may_ask {
            self.ask_aside(&[b"COMMAND", b"INFO", name], Aside::Command(name.into()));
        }
        may_ask
    }

    /// The client authenticates: if the connection's number was refused before, it may be answered now.
    pub(super) fn forget_refusal(&mut self) {
        if self.client_id == ClientId::Asked {
            self.client_id = ClientId::Unknown;
        }
    }

    /// Sees to it that the upstream hears something now and then, where something lives in the connection that would end
    /// with it, and the client `waits` for locks or holds some.
    pub(in crate::session) fn keep_alive(&mut self, waits: bool) {
        if !self.contents.ends_with_connection() || !self.has_own_line() || !waits {
            self.keep_alive = None;
        } else if self.keep_alive.is_none() {
            self.keep_alive = Some(Instant::now() + UPSTREAM_KEEPALIVE);
        }
    }

    /// Publishes a message for lock code that does so in its script, and answers it at once. Where the upstream cannot be
    /// told, those who wait for the message look again when their own time is over.
    pub(in crate::session) fn publish(&mut self, publications: &[&Publication], connection: &Connection) {
        if matches!(self.connection, UpstreamConnection::Closed) && self.down.is_none() {
            self.open(connection, false);
        }
        let publications =
            publications.iter().copied().take(UNPUBLISHED.saturating_sub(self.asides.len() + self.unpublished.len()));
        match &self.connection {
            UpstreamConnection::Open(_) if self.may_ask_aside() => {
                publications.for_each(|publication| self.ask_to_publish(publication));
            }
            UpstreamConnection::Opening(_) => self.unpublished.extend(publications.cloned()),
            _ => {}
        }
    }

    pub(super) fn ask_to_publish(&mut self, [channel, message]: &Publication) {
        // It is the client's, and `MONITOR` shows it.
        encode_request(&[b"PUBLISH", channel, message], &mut self.own_requests);
        self.expect_aside(Aside::KeepAlive);
    }

    /// It is time that the upstream hears something.
    pub(super) fn say_something(&mut self) {
        if self.asides.is_empty() && self.may_ask_aside() {
            self.ask_aside(&[b"ECHO", b"redlock-proxy"], Aside::KeepAlive);
        }
    }

    /// Whether a question can be put between the client's requests, and its answer be recognised among theirs. Nothing may be
    /// under way: behind a MULTI it would become a part of the transaction.
    fn may_ask_aside(&self) -> bool {
        matches!(self.gate, RequestGate::Open)
            && self.is_settled()
            && self.delimiter.is_between_requests()
            && self.mode.is_in_step()
    }

    fn ask_aside(&mut self, words: &[&[u8]], aside: Aside) {
        self.send_own(words);
        self.expect_aside(aside);
    }

    fn expect_aside(&mut self, aside: Aside) {
        self.mode.asked(false);
        self.asides.push_back(aside);
    }

    /// Has an `ECHO` of a random text sent; returns the text.
    fn send_barrier(&mut self) -> [u8; NONCE_BYTES] {
        let nonce = nonce();
        self.send_own(&[b"ECHO", &nonce]);
        nonce
    }

    /// Has a command sent that stands for none of the client's.
    pub(super) fn send_own(&mut self, words: &[&[u8]]) {
        if let UpstreamConnection::Open(line) = &self.connection {
            line.note_own(words);
        }
        encode_request(words, &mut self.own_requests);
    }
}
