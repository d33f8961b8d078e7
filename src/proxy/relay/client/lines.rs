//! Moves a client between lines as [`Lines`](crate::relay::Lines) decides, and tracks the settings to replay on the
//! next one.

use bytes::BytesMut;
use redlock_resp::{Head, RequestDecoder};

use super::barrier::{ClientId, database_in};
use super::requests::RelayStep;
use super::{Probe, ReadFor, RelayEvent, RequestGate, SessionView, UpstreamConnection, UpstreamRelay};
use crate::command::{CommandError, Durability, Relayed, Topic};
use crate::relay::client::mode::{ClientIdentity, ConnectionState};
use crate::relay::{ConnectOptions, Credentials, LineChoice, NextRequest, ReplyBacklog};
use crate::router::SessionMode;
use crate::stream::ClientStream;

/// The channel or key of the dummy write that the proxy sends before `WAIT` or `WAITAOF`. Nothing reads it.
const MARK: &[u8] = b"redlock-proxy:mark";

/// State of the client's *mark*, a dummy write that makes `WAIT` and `WAITAOF` work when upstream connections are
/// shared.
///
/// These commands cover only the writes of their own connection, and the client may have written over others. A mark is
/// a later write over the current connection: once it is durable, so are all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitMark {
    /// The client has used only one upstream connection, so `WAIT` already covers all of its writes.
    Unneeded,
    Missing,
    Sent(Durability),
    /// The proxy's dummy write, which makes `WAIT` or `WAITAOF` cover the client's writes over earlier connections, has
    /// succeeded. It is not repeated until the client changes connections again, so that a client that polls with
    /// `WAIT` does not wait for a newer write each time.
    Set(Durability),
    Refused,
}

impl WaitMark {
    /// Returns the dummy write to send before `WAIT` (a `PUBLISH`) or `WAITAOF` (a `SET` that expires after 1 ms).
    pub(super) fn command(durability: Durability) -> &'static [&'static [u8]] {
        match durability {
            Durability::Replicas => &[b"PUBLISH", MARK, b""],
            // PUBLISH is replicated, but never written to the append-only file.
            Durability::AppendOnlyFile => &[b"SET", MARK, b"", b"PX", b"1"],
        }
    }

    fn covers(self, durability: Durability) -> bool {
        self == Self::Unneeded || matches!(self, Self::Set(marked) if marked >= durability)
    }

    /// Records whether the upstream accepted the dummy write that precedes `WAIT` or `WAITAOF`.
    pub(super) fn answered(&mut self, reply: &[u8]) {
        *self = match *self {
            Self::Sent(durability) if !reply.starts_with(b"-") => Self::Set(durability),
            _ => Self::Refused,
        };
    }
}

impl UpstreamRelay {
    /// Moves the client between shared and dedicated upstream connections, if its next request requires that. `command`
    /// is `None` if the request could not be parsed. Returns `None` if the request can be forwarded now, and otherwise
    /// what to do instead, such as waiting.
    pub(super) fn choose_line(
        &mut self,
        client: &ClientStream,
        session: &SessionView<'_>,
        command: Option<Relayed>,
    ) -> Option<RelayStep> {
        loop {
            let line = match &self.connection {
                UpstreamConnection::Opening(_) | UpstreamConnection::Lost { .. } => return None,
                UpstreamConnection::Open(_) if self.close_deadline.is_some() => return Some(RelayStep::Wait),
                UpstreamConnection::Open(line) => Some(line),
                UpstreamConnection::Closed if self.down.is_some() => return None,
                UpstreamConnection::Closed => None,
            };
            let limits = session.limits;
            let plan = self.lines.choose(&self.upstreams, line, || NextRequest {
                command,
                bytes: client.input.get(self.send_len..).unwrap_or_default(),
                max_bulk_bytes: limits.relayed_bulk_bytes,
                credentials: &self.client_state.identity().credentials,
                is_logged_in: self.logs_in(session.connection),
                is_pinned: self.client_state.is_pinned(),
                backlog: self.backlog(limits.buffer_bytes),
            });
            self.lines.announce(&self.upstreams, plan);
            match plan.choice {
                LineChoice::Pass => {
                    self.lines.commit(&self.upstreams, plan, command);
                    return None;
                }
                LineChoice::Change => self.close_line(),
                LineChoice::ReadMore => return Some(RelayStep::ReadMore),
                LineChoice::Quit => return Some(self.read_when_settled(session, ReadFor::Handshake)),
                LineChoice::Wait => {
                    self.arm_reply_deadline();
                    return Some(RelayStep::Wait);
                }
            }
        }
    }

    /// Reopens the upstream connection with the credentials in the client's next request (`AUTH` or `HELLO`), if the
    /// last attempt failed with `NOAUTH` or `NOPERM`. This happens when the handshake selects a database, or the upstream
    /// has started to require a password. Returns whether a new attempt was started.
    pub(super) fn open_with_password(
        &mut self,
        client: &ClientStream,
        session: &SessionView<'_>,
        command: Relayed,
    ) -> bool {
        if matches!(command.topic, Topic::Auth | Topic::Hello)
            && let Some(offered) =
                credentials(session, command.topic, &client.input).filter(|words| !words.0.is_empty())
            && self
                .down
                .take_if(|error| error.requires_password() || (error.needs_named_user() && offered.has_named_user()))
                .is_some()
        {
            self.choose_line(client, session, Some(command));
            self.open_as(session.connection, Probe::Skip, offered);
            return true;
        }
        false
    }

    /// Sends `COMMAND INFO` for a command that the proxy does not know, to learn whether it can run on a shared
    /// connection. Returns `Some` while the request must wait for the result.
    pub(super) fn query_command_info(&mut self, head: &Head, command: Relayed) -> Option<RelayStep> {
        let name = head.word(0);
        if !self.lines.needs_command_info(&self.upstreams, name, command) || !self.mode.is_synchronized() {
            return None;
        }
        if self.background_requests.is_empty() {
            self.request_command_info(name);
        }
        self.arm_reply_deadline();
        Some(RelayStep::Wait)
    }

    /// If `command` is `WAIT` or `WAITAOF`, first sends a dummy write where that is needed for it to cover the client's
    /// writes over other upstream connections. Returns `None` if the request can be forwarded now, and `Some` if it
    /// must wait or is refused.
    pub(super) fn cover_writes(&mut self, command: Relayed) -> Option<RelayStep> {
        let durability = self.lines.needs_mark(command).filter(|&durability| !self.mark.covers(durability))?;
        // Only the replies to a pipelined MULTI or EXEC show whether this command is inside a transaction.
        if !self.is_settled() {
            self.arm_reply_deadline();
            return Some(RelayStep::Wait);
        }

        let error = match (self.mode.state(), self.mark) {
            // A mark would be queued, and the server accounts for a transaction's writes only when it ends.
            (ConnectionState::Transaction, _) => {
                self.mode.poison();
                CommandError::WaitInTransaction
            }
            // The server refuses the command, or its reply is switched off.
            (state, _) if state != ConnectionState::Normal => return None,
            (_, WaitMark::Sent(_)) => return Some(RelayStep::Wait),
            (_, WaitMark::Refused) => {
                self.mark = WaitMark::Missing;
                match durability {
                    Durability::Replicas => CommandError::WaitWithoutPublish,
                    Durability::AppendOnlyFile => CommandError::WaitAofWithoutSet,
                }
            }
            _ if !self.mode.is_synchronized() => CommandError::WaitAfterUnanswered,
            _ => {
                if self.request_mark(durability) {
                    self.mark = WaitMark::Sent(durability);
                }
                return Some(RelayStep::Wait);
            }
        };
        self.gate = RequestGate::Skipping;
        Some(RelayStep::Event(RelayEvent::refuse(error)))
    }

    fn backlog(&self, buffer_bytes: usize) -> ReplyBacklog {
        if !self.delimiter.is_between_requests() {
            ReplyBacklog::Pinned
        } else if !self.is_quiet() {
            if self.replies.len() >= buffer_bytes { ReplyBacklog::Unread } else { ReplyBacklog::Unanswered }
        } else if self.client_state.can_move(&self.mode) && self.close_deadline.is_none() {
            ReplyBacklog::Empty
        } else {
            ReplyBacklog::Pinned
        }
    }

    /// Returns whether no request is in flight on the client's upstream connection, neither one of the client's nor one
    /// of the proxy's own.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_settled() && self.background_requests.is_empty() && !self.is_gate_closed()
    }

    /// Called when the periodic idle check of the client's upstream connection is due. Releases that connection if
    /// nothing is outstanding on it and the client no longer needs a dedicated one.
    pub(super) fn check_idle_line(&mut self, buffer_bytes: usize) {
        if self.lines.check_idle(&self.upstreams, self.backlog(buffer_bytes), self.client_state.is_pinned()) {
            self.close_line();
        }
    }

    /// Gives up the client's shared upstream connection if that is being phased out and none of the client's requests
    /// is in flight, so that the connection can close.
    pub(crate) fn release_draining_line(&mut self) {
        if matches!(&self.connection, UpstreamConnection::Open(line) if line.is_draining())
            && self.is_quiet()
            && self.close_deadline.is_none()
        {
            self.close_line();
        }
    }

    /// Returns whether the client has an open dedicated connection.
    pub(super) fn has_dedicated_line(&self) -> bool {
        matches!(&self.connection, UpstreamConnection::Open(line) if line.keeps_state())
    }

    /// Releases the client's upstream connection, which must have no outstanding replies. The next request obtains
    /// another.
    pub(super) fn close_line(&mut self) {
        if let UpstreamConnection::Open(line) = std::mem::replace(&mut self.connection, UpstreamConnection::Closed) {
            let ClientIdentity { credentials, database, .. } = self.client_state.identity().clone();
            let options = ConnectOptions { version: self.mode.version(), credentials, database, ..Default::default() };
            self.lines.release(&self.upstreams, line, options);
        }
        self.client_id = ClientId::Unknown;
        self.mark = WaitMark::Missing;
        self.deadline = None;
        self.keep_alive = None;
        self.monitor_filter = None;
    }

    /// Tracks the client's credentials and database, to replay them on another upstream connection. Called for a
    /// `request` that permanently changes the connection's state, such as `AUTH` or `SELECT`.
    pub(super) fn track_identity(&mut self, session: &SessionView<'_>, head: &Head, command: Relayed, request: &[u8]) {
        // The refusal of a pipelined request may go unnoticed, and a request in a transaction may never run.
        let is_alone = !self.mode.expects_before_last() && self.mode.state() == ConnectionState::Normal;
        if command.topic == Topic::Select {
            self.selected_before = (is_alone && self.mode.expects_reply()).then(|| self.database());
            self.selected = database_in(head.word(1));
        }

        let is_login = matches!(command.topic, Topic::Auth | Topic::Hello);
        let is_alone = is_alone && (!is_login || self.mode.expects_reply());
        let login = is_login.then(|| credentials(session, command.topic, request)).flatten();
        let identity = self.client_state.identity();
        let new_identity = match command.topic {
            _ if identity.is_pinned => None,
            Topic::Select => {
                database_in(head.word(1)).map(|number| ClientIdentity { database: Some(number), ..identity.clone() })
            }
            _ => login.clone().map(|credentials| ClientIdentity { credentials, ..identity.clone() }),
        };
        self.client_state.identified(new_identity, is_alone);
        if is_login {
            self.client_state.sent_login(login.as_ref(), is_alone);
        }
    }
}

/// Extracts the credentials from `AUTH …` or `HELLO version AUTH user password`.
pub(super) fn credentials(session: &SessionView<'_>, topic: Topic, request: &[u8]) -> Option<Credentials> {
    let limits = session.limits.for_requests(SessionMode::Open);
    let words = RequestDecoder::default().decode(&mut BytesMut::from(request), &limits).ok()??.arguments;
    let rest = words.get(1..)?;
    if topic == Topic::Auth {
        return Some(Credentials(rest.to_vec()));
    }

    let options = |word: &[u8], name: &[u8]| word.eq_ignore_ascii_case(name);
    match rest {
        [_, auth, user, password] | [_, auth, user, password, _, _]
            if options(auth, b"auth") && rest.get(4).is_none_or(|next| options(next, b"setname")) =>
        {
            Some(Credentials(vec![user.clone(), password.clone()]))
        }
        [_, setname, _, auth, user, password] if options(setname, b"setname") && options(auth, b"auth") => {
            Some(Credentials(vec![user.clone(), password.clone()]))
        }
        _ => None,
    }
}
