//! Moving a client from one line to the next, as [`Lines`](crate::relay::Lines) asks, and keeping account of what the next has
//! to be told.

use bytes::BytesMut;

use super::gate::ClientId;
use super::requests::RelayStep;
use super::{ReadFor, RelayEvent, RequestGate, SessionView, UpstreamConnection, UpstreamRelay};
use crate::command::{CommandError, Durability, Relayed, Topic};
use crate::protocol::{Head, RequestDecoder, parse_integer};
use crate::relay::{ConnectOptions, Credentials, LineChoice, ReplyBacklog, Upcoming};
use crate::router::SessionMode;
use crate::session::client::ClientStream;
use crate::session::mode::{ClientIdentity, ConnectionState};

/// The channel or key of a mark. Nothing reads it.
const MARK: &[u8] = b"redlock-proxy:mark";

/// WAIT and WAITAOF cover only the writes of their own connection, and with sharing the client may have written over others. A
/// mark is a later write over the current connection: when it is durable, so are all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitMark {
    /// The client has used no other connection.
    Unneeded,
    Missing,
    Asked(Durability),
    /// It holds until the client changes connections, so that polling does not chase ever newer marks.
    Set(Durability),
    Refused,
}

impl WaitMark {
    /// The command that writes a mark.
    pub(super) fn command(durability: Durability) -> &'static [&'static [u8]] {
        match durability {
            Durability::Replicas => &[b"PUBLISH", MARK, b""],
            // PUBLISH is replicated, but never appended to the file.
            Durability::AppendOnlyFile => &[b"SET", MARK, b"", b"PX", b"1"],
        }
    }

    fn covers(self, durability: Durability) -> bool {
        self == Self::Unneeded || matches!(self, Self::Set(marked) if marked >= durability)
    }

    /// Records the upstream's reply to that command.
    pub(super) fn answered(&mut self, reply: &[u8]) {
        *self = match *self {
            Self::Asked(durability) if !reply.starts_with(b"-") => Self::Set(durability),
            _ => Self::Refused,
        };
    }
}

impl UpstreamRelay {
    /// Sees to it that the next request goes over a connection that it may use; `command` where it is understood.
    /// `Some`: not yet.
    pub(super) fn choose_line(
        &mut self,
        client: &ClientStream,
        session: &SessionView<'_>,
        command: Option<Relayed>,
    ) -> Option<RelayStep> {
        loop {
            let line = match &self.connection {
                UpstreamConnection::Opening(_) | UpstreamConnection::Lost { .. } => return None,
                UpstreamConnection::Open(_) if self.leaving.is_some() => return Some(RelayStep::Wait),
                UpstreamConnection::Open(line) => Some(line),
                UpstreamConnection::Closed if self.down.is_some() => return None,
                UpstreamConnection::Closed => None,
            };
            let limits = &session.service.limits;
            let plan = self.lines.choose(&self.upstreams, line, || Upcoming {
                command,
                bytes: client.input.get(self.send_len..).unwrap_or_default(),
                longest: limits.relayed_bulk_bytes,
                credentials: &self.contents.identity().credentials,
                is_bound: self.contents.is_bound(),
                backlog: self.backlog(limits.buffer_bytes),
            });
            self.lines.announce(&self.upstreams, plan);
            match plan.choice {
                LineChoice::Pass => {
                    self.lines.follow(&self.upstreams, plan, command);
                    return None;
                }
                LineChoice::Change => self.close_line(),
                LineChoice::ReadMore => return Some(RelayStep::ReadMore),
                LineChoice::Quit => return Some(self.read_when_settled(session, ReadFor::Greeting)),
                LineChoice::Wait => {
                    self.limit_patience();
                    return Some(RelayStep::Wait);
                }
            }
        }
    }

    /// The upstream has begun to want a password, and refuses the client's settings without one. Where the next request brings it,
    /// tries again with that, and returns true.
    pub(super) fn open_with_password(
        &mut self,
        client: &ClientStream,
        session: &SessionView<'_>,
        command: Relayed,
    ) -> bool {
        if matches!(command.topic, Topic::Auth | Topic::Hello)
            && let Some(offered) =
                credentials(session, command.topic, &client.input).filter(|words| !words.0.is_empty())
            && self.down.take_if(|error| error.requires_password()).is_some()
        {
            self.choose_line(client, session, Some(command));
            self.open_as(session.connection, false, offered);
            return true;
        }
        false
    }

    /// Sees to it that it is known what the upstream says of a command that is not in our table. `Some`: not yet.
    pub(super) fn find_out(&mut self, head: &Head, command: Relayed) -> Option<RelayStep> {
        let name = head.word(0);
        if !self.lines.needs_description(&self.upstreams, name, command) || !self.mode.is_in_step() {
            return None;
        }
        if self.asides.is_empty() {
            self.ask_about(name);
        }
        self.limit_patience();
        Some(RelayStep::Wait)
    }

    /// Sees to it that WAIT and WAITAOF cover what the client has written over any connection. `Some`: not yet, or it cannot be.
    pub(super) fn cover_writes(&mut self, command: Relayed) -> Option<RelayStep> {
        let durability = self.lines.needs_mark(command).filter(|&durability| !self.mark.covers(durability))?;
        // Only the replies to a pipelined MULTI or EXEC show whether this command is inside a transaction.
        if !self.is_settled() {
            self.limit_patience();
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
            (_, WaitMark::Asked(_)) => return Some(RelayStep::Wait),
            (_, WaitMark::Refused) => {
                self.mark = WaitMark::Missing;
                match durability {
                    Durability::Replicas => CommandError::WaitWithoutPublish,
                    Durability::AppendOnlyFile => CommandError::WaitAofWithoutSet,
                }
            }
            _ if !self.mode.is_in_step() => CommandError::WaitAfterUnanswered,
            _ => {
                if self.ask_for_mark(durability) {
                    self.mark = WaitMark::Asked(durability);
                }
                return Some(RelayStep::Wait);
            }
        };
        self.gate = RequestGate::Skipping;
        Some(RelayStep::Do(RelayEvent::refuse(error)))
    }

    fn backlog(&self, buffer_bytes: usize) -> ReplyBacklog {
        if !self.delimiter.is_between_requests() {
            ReplyBacklog::Tied
        } else if !self.is_quiet() {
            if self.replies.len() >= buffer_bytes { ReplyBacklog::Unread } else { ReplyBacklog::Unanswered }
        } else if self.contents.can_move(&self.mode) && self.leaving.is_none() {
            ReplyBacklog::Nothing
        } else {
            ReplyBacklog::Tied
        }
    }

    /// Whether nothing is under way on the line, of the client's or of our own.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_settled() && self.asides.is_empty() && !self.is_gate_closed()
    }

    /// It is time to see whether an idle client still needs its line.
    pub(super) fn look_at_line(&mut self, buffer_bytes: usize) {
        if self.lines.look(&self.upstreams, self.backlog(buffer_bytes), self.contents.is_bound()) {
            self.close_line();
        }
    }

    /// Gives back a line that is spent, so that it can end.
    pub(in crate::session) fn leave_spent_line(&mut self) {
        if matches!(&self.connection, UpstreamConnection::Open(line) if line.is_spent())
            && self.is_quiet()
            && self.leaving.is_none()
        {
            self.close_line();
        }
    }

    /// Whether the client has a line in which something can live.
    pub(super) fn has_own_line(&self) -> bool {
        matches!(&self.connection, UpstreamConnection::Open(line) if line.keeps_state())
    }

    /// All that was asked over this line has been answered; the next request goes over another.
    pub(super) fn close_line(&mut self) {
        if let UpstreamConnection::Open(line) = std::mem::replace(&mut self.connection, UpstreamConnection::Closed) {
            let ClientIdentity { credentials, database, .. } = self.contents.identity().clone();
            let is = ConnectOptions { version: self.mode.version(), credentials, database, ..Default::default() };
            self.lines.give_back(&self.upstreams, line, is);
        }
        (self.client_id, self.mark) = (ClientId::Unknown, WaitMark::Missing);
        (self.deadline, self.keep_alive, self.monitor_filter) = (None, None, None);
    }

    /// Keeps account of who the client is, behind a `request` that [identifies](Relayed::identifies) it.
    pub(super) fn note_identity(&mut self, session: &SessionView<'_>, head: &Head, command: Relayed, request: &[u8]) {
        let identity = self.contents.identity();
        let said = match command.topic {
            _ if identity.is_bound => None,
            Topic::Select => parse_integer(head.word(1))
                .and_then(|number| u32::try_from(number).ok())
                .map(|number| ClientIdentity { database: Some(number), ..identity.clone() }),
            Topic::Auth | Topic::Hello => credentials(session, command.topic, request)
                .map(|credentials| ClientIdentity { credentials, ..identity.clone() }),
            _ => None,
        };
        // What is said among other requests may be refused without being noticed, and in a transaction it may never be run.
        let is_alone = !self.mode.expects_before_last() && self.mode.state() == ConnectionState::Normal;
        self.contents.identified(said, is_alone);
    }
}

/// The words by which this request authenticates: `AUTH …`, or `HELLO version AUTH user password`.
fn credentials(session: &SessionView<'_>, topic: Topic, request: &[u8]) -> Option<Credentials> {
    let limits = session.service.request_limits(SessionMode::Open);
    let words = RequestDecoder::default().decode(&mut BytesMut::from(request), &limits).ok()??.arguments;
    let rest = words.get(1..)?;
    if topic == Topic::Auth {
        return Some(Credentials(rest.to_vec()));
    }
    let is = |word: &[u8], name: &[u8]| word.eq_ignore_ascii_case(name);
    match rest {
        [_, auth, user, password] | [_, auth, user, password, _, _]
            if is(auth, b"auth") && rest.get(4).is_none_or(|next| is(next, b"setname")) =>
        {
            Some(Credentials(vec![user.clone(), password.clone()]))
        }
        [_, setname, _, auth, user, password] if is(setname, b"setname") && is(auth, b"auth") => {
            Some(Credentials(vec![user.clone(), password.clone()]))
        }
        _ => None,
    }
}
