//! Protected mode: which clients a proxy without a password of its own serves.
//!
//! Such a proxy must open nothing that its upstream protects. The upstream sees only the proxy's address and
//! certificate, so it cannot refuse another machine, and it never sees the clients of a `locks_only` address. The proxy
//! refuses those itself, unless `auth.allow_anonymous` is set.
//!
//! As in Redis, a refused client gets `DENIED` and is disconnected, and an admitted one stays so. The error answers the
//! first request, because some libraries discard a reply that they have not asked for.

use super::client::ClientStage;
use super::{Service, Session};
use crate::command::LockCommand;
use crate::config::Listen;
use crate::net::Peer;
use crate::protocol::Reply;
use crate::relay::{AuthRequirement, Upstreams};
use crate::router::Rights;

const REMOTE: &str = "DENIED redlock-proxy is running in protected mode: without a password, it serves only loopback \
    addresses and Unix sockets. Set auth.password, or auth.allow_anonymous on a trusted network";

const LOCKS_ONLY: &str = "DENIED the upstream requires a password, which a locks_only address cannot check. Set \
    auth.password, or auth.allow_anonymous";

const CERTIFICATE: &str = "DENIED the proxy has a client certificate for the upstream, which it does not use for \
    anonymous clients. Set auth.password, or auth.allow_anonymous";

/// Clients retry after this error code.
const UNVERIFIED: &str = "UPSTREAMDOWN the upstream has not answered yet, so it is unknown whether this client needs a \
    password. Set auth.password, or auth.allow_anonymous";

/// Where a client comes from.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    is_local: bool,
    /// Whether the listener has verified the client's certificate.
    has_certificate: bool,
    is_locks_only: bool,
}

/// What protected mode does with a client for which the proxy does not vouch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Admit,
    /// The client may take, extend and release locks, but not see or break others' locks. So a `locks_only` address works
    /// if the proxy starts while its upstream is down.
    OnlyLock,
    /// The client is disconnected with this error.
    Refuse(&'static str),
}

impl Origin {
    pub(super) fn of(peer: &Peer, listener: &Listen) -> Self {
        Self {
            is_local: peer.is_local(),
            // A Unix socket skips the TLS handshake.
            has_certificate: listener.requires_certificate() && matches!(peer, Peer::Tcp(_)),
            is_locks_only: listener.locks_only,
        }
    }

    /// Returns the upstream, if its first health check may change how this client is treated.
    pub(super) fn awaited_upstream(self, service: &Service) -> Option<&Upstreams> {
        let upstreams = service.protecting_upstream()?;
        if upstreams.auth_requirement() != AuthRequirement::Unknown || service.current_users().are_trusted() {
            return None;
        }
        let is_certain = self.verdict(Some(upstreams)) == Verdict::Admit && !upstreams.secrets().has_password;
        (!is_certain).then_some(upstreams)
    }

    fn verdict(self, upstreams: Option<&Upstreams>) -> Verdict {
        let auth = upstreams.map_or(AuthRequirement::NoPassword, Upstreams::auth_requirement);
        if self.is_locks_only && upstreams.is_some_and(requires_password) {
            return Verdict::Refuse(LOCKS_ONLY);
        }
        // The upstream checks the password of every client that can reach it.
        if auth == AuthRequirement::Password {
            return Verdict::Admit;
        }

        let lends_certificate = upstreams.is_some_and(|upstreams| upstreams.secrets().has_certificate);
        let is_allowed = self.has_certificate || (self.is_local && !lends_certificate);
        match (is_allowed, auth == AuthRequirement::Unknown) {
            (true, true) if self.is_locks_only => Verdict::OnlyLock,
            (true, _) => Verdict::Admit,
            (false, true) if !self.is_locks_only => Verdict::Refuse(UNVERIFIED),
            (false, _) if self.is_local => Verdict::Refuse(CERTIFICATE),
            (false, _) => Verdict::Refuse(REMOTE),
        }
    }
}

/// Returns whether the upstream requires a password. Until it has answered, one in its address is taken as proof.
pub(super) fn requires_password(upstreams: &Upstreams) -> bool {
    match upstreams.auth_requirement() {
        AuthRequirement::Password => true,
        AuthRequirement::NoPassword => false,
        AuthRequirement::Unknown => upstreams.secrets().has_password,
    }
}

/// Returns whether `command` needs more than the right to lock.
#[cold]
pub(super) fn needs_admission(command: &LockCommand) -> bool {
    Rights { lock: Rights::all().lock, ..Rights::default() }.check(command).is_err()
}

impl Session {
    /// Admits or refuses a client that has not been admitted yet, before its input is handled.
    pub(super) fn screen(&mut self) {
        if self.client.input.is_empty() || !self.client.runs_requests() {
            return;
        }
        if self.connection.is_trusted() {
            self.is_admitted = true;
            return;
        }

        match self.origin.verdict(self.service.protecting_upstream()) {
            Verdict::Admit => self.is_admitted = true,
            Verdict::OnlyLock => {}
            Verdict::Refuse(error) => {
                self.service.report_denial(self.connection.client(), error);
                self.reply(&Reply::Error(error.into()));
                self.client.stage = ClientStage::Stopped;
            }
        }
    }

    /// Refuses a command for which the client is not admitted yet, and keeps its connection.
    #[cold]
    pub(super) fn refuse_unverified(&mut self) {
        self.service.report_denial(self.connection.client(), UNVERIFIED);
        self.reply(&Reply::Error(UNVERIFIED.into()));
    }
}
