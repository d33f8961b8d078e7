//! What a client's login allows: relaying, for a user of the proxy, and lock commands, for a user of the upstream.

use bytes::{Bytes, BytesMut};
use redlock_resp::{Head, Reply, Request};

use super::barrier::{BackgroundRequest, route};
use super::lines::credentials;
use super::permissions::{Decision, Permissions};
use super::{RelayEvent, RelayStep, RequestGate, SessionView, UpstreamRelay};
use crate::command::{CommandError, Relayed, Topic, printable};
use crate::config::User;
use crate::limits::REASON_BYTES;
use crate::relay::{Credentials, OpenError};
use crate::router::{Route, SessionMode};
use crate::stream::ClientStream;

/// The right `relay`.
impl UpstreamRelay {
    /// Refuses a request for the upstream if the client's user lacks the right.
    pub(super) fn refuse_relaying(&mut self, session: &SessionView<'_>, head: &Head) -> Option<RelayStep> {
        let user = session.connection.user().filter(|user| !user.rights.relay && !is_connection_command(head))?;
        // Lock libraries load their scripts first. That runs nothing.
        let may_adopt = self.interceptor.is_some() && !user.rights.lock.is_empty();
        if may_adopt && head.word(0) == b"script" && matches!(head.word(1), b"load" | b"exists") {
            return None;
        }
        if !self.can_accept_local(session) {
            self.arm_reply_deadline();
            return Some(RelayStep::Wait);
        }

        let error = relaying_denial(user, head.word(0));
        self.mode.poison();
        self.gate = RequestGate::Skipping;
        Some(RelayStep::Event(RelayEvent::refuse(error)))
    }
}

pub(super) fn relaying_denial(user: &User, command: &[u8]) -> CommandError {
    let action = format!("run the '{}' command: give it `relay: true`", printable(command, REASON_BYTES));
    CommandError::NoPermission { user: user.name.to_string(), action }
}

/// Whether the request concerns only the client's own connection. Libraries send those by themselves.
fn is_connection_command(head: &Head) -> bool {
    match head.word(0) {
        b"ping" | b"echo" | b"hello" | b"select" | b"quit" | b"reset" => true,
        b"client" => matches!(head.word(1), b"setname" | b"setinfo" | b"getname" | b"id"),
        _ => false,
    }
}

/// The [permissions](super::permissions) of the upstream's users.
impl UpstreamRelay {
    fn decide(&self, session: &SessionView<'_>, pending: &Route) -> Decision {
        match pending {
            Route::Lock(command)
                if self.upstream_auth.authenticated && !self.needs_no_confirmation(session.connection) =>
            {
                self.permissions.as_deref().unwrap_or(&Permissions::default()).decide(self.upstream_user(), command)
            }
            _ => Decision::Allowed,
        }
    }

    fn upstream_user(&self) -> Option<&[u8]> {
        self.client_state.identity().user().or_else(|| self.permissions.as_ref()?.reported_user())
    }

    /// Whether `pending` needs no probe.
    pub(super) fn is_permitted(&self, session: &SessionView<'_>, pending: &Route) -> bool {
        self.decide(session, pending) == Decision::Allowed
    }

    /// Sends the probes that `pending` needs. A barrier must follow.
    pub(super) fn send_probes(&mut self, session: &SessionView<'_>, pending: &Route) {
        self.permissions.iter_mut().for_each(|permissions| permissions.begin());
        // Otherwise their replies could not be identified.
        if self.mode.needs_barrier() {
            return;
        }

        let Decision::Unknown(subjects) = self.decide(session, pending) else { return };
        for subject in subjects {
            self.send_internal(&subject.probe());
            self.expect_background(BackgroundRequest::Probe(subject));
        }
    }

    /// Runs or refuses `pending` after its barrier. Returns `None` if it needs further probes.
    pub(super) fn permit(&mut self, session: &SessionView<'_>, pending: Route) -> Option<RelayEvent> {
        if self.permissions.as_ref().is_some_and(|it| it.is_restricted_to_some_keys()) && self.has_known_login() {
            self.upstreams.known_login().forget();
        }

        let error = self.permissions.as_ref().and_then(|permissions| permissions.error());
        match (self.decide(session, &pending), &pending, error) {
            (Decision::Denied(subject), Route::Lock(command), _) => {
                Some(RelayEvent::refuse(subject.denial(self.upstream_user().unwrap_or(b"of this connection"), command)))
            }
            (Decision::Unknown(_), _, Some(_)) if self.is_permitted_in_outage(session, &pending) => {
                Some(RelayEvent::Routed(pending))
            }
            (Decision::Unknown(_), _, Some(error)) => Some(RelayEvent::ReplyEncoded(BytesMut::from(&error[..]))),
            (Decision::Unknown(_), ..) if self.mode.needs_barrier() => Some(self.lose()),
            (Decision::Unknown(_), ..) => {
                self.send_query(session, pending);
                None
            }
            _ => Some(RelayEvent::Routed(pending)),
        }
    }

    /// Must be called when the client's user may change.
    pub(super) fn forget_permissions(&mut self) {
        self.permissions = None;
        for request in &mut self.background_requests {
            if matches!(request, BackgroundRequest::Probe(_)) {
                *request = BackgroundRequest::Echo;
            }
        }
    }
}

/// Logins while the upstream is unavailable.
impl UpstreamRelay {
    /// Whether the client's login allows `pending` although the upstream cannot be asked.
    pub(super) fn is_permitted_in_outage(&self, session: &SessionView<'_>, pending: &Route) -> bool {
        if self.down.as_ref().is_some_and(OpenError::refuses_password) {
            return false;
        }
        let Route::Lock(command) = pending else { return self.has_known_login() };

        let has_allowed = self.permissions.as_ref().is_some_and(|permissions| permissions.has_allowed(command));
        // A pool may renew a lock over another connection than the one whose probe has allowed it.
        let is_holder = command.has_token() && self.is_confirmed(session);
        has_allowed || is_holder || (self.has_known_login() && !command.is_for_operators())
    }

    /// Whether the client has sent the [known login](crate::relay::KnownLogin).
    pub(super) fn has_known_login(&self) -> bool {
        let identity = self.client_state.identity();
        !identity.is_pinned && self.upstreams.known_login().matches(&identity.credentials)
    }

    /// Returns the known login, if the client's next request sends it.
    pub(super) fn offered_login(
        &self,
        client: &ClientStream,
        session: &SessionView<'_>,
        head: &Head,
    ) -> Option<Credentials> {
        let topic = Relayed::of(head).topic;
        let is_login = matches!(topic, Topic::Auth | Topic::Hello) && self.withholds_password(session.connection);
        let offered = is_login.then(|| credentials(session, topic, &client.input))??;
        self.upstreams.known_login().matches(&offered).then_some(offered)
    }

    /// Records the known login, which the next connection to the upstream will send.
    pub(super) fn accept_login(&mut self, credentials: Credentials) {
        self.forget_permissions();
        self.upstream_auth.authenticated = true;
        self.client_state.log_in(credentials);
    }
}

/// Answers the `AUTH` or `HELLO` whose login has been accepted.
pub(super) fn answer_login(session: &SessionView<'_>, mut request: Request) -> RelayEvent {
    let is_auth = |word: &Bytes| word.eq_ignore_ascii_case(b"auth");
    // The login follows `HELLO version`, or else its `SETNAME name`.
    let login_at = [0, 2, 4].into_iter().find(|at| request.arguments.get(*at).is_some_and(is_auth));
    let Some(at @ 1..) = login_at else { return RelayEvent::Reply(Reply::OK) };

    request.arguments.drain(at..at + 3);
    RelayEvent::Routed(route(session, SessionMode::Open, request))
}
