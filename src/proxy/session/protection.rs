//! Protected mode: which clients a proxy without a password of its own serves.
//!
//! **An anonymous client gets nothing that the proxy reaches with a credential**: a password, a certificate or a Unix
//! socket. A loopback address counts too, so another machine gets nothing. `auth.allow_anonymous` lifts the rule.
//!
//! A client is not anonymous if it has a certificate, or comes through a Unix socket that is closed to other users. Nor is
//! it if the upstream checks its password, which it cannot do for a `locks_only` address or the status page.
//!
//! The upstream's password can be added or removed at any time, so a client whose admission depends on it waits for a
//! probe that began after it connected. The last answer counts only if that probe fails.
//!
//! As in Redis, a refused client gets `DENIED` and is disconnected, and an admitted one stays so. The error answers the
//! first request, because some libraries discard a reply that they have not asked for.
//!
//! Each probe costs the upstream a connection and a `NOAUTH` error. An upstream whose `default` user has `nopass`
//! counts as having no password, whatever that user's rights; `ACL SETUSER default off` serves named users only. If
//! `default` may run neither `ECHO` nor `GET`, clients need another user to take locks, and a `locks_only` address
//! refuses them. On Dragonfly, a `GET` that is restricted to some keys counts as missing.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use redlock_net::Peer;
use redlock_resp::Reply;

use super::Service;
use crate::config::{Address, Listen, UpstreamDown};
use crate::local::Connection;
use crate::relay::{AuthRequirement, Upstreams};

const REMOTE: &str = "DENIED redlock-proxy is running in protected mode: without a password, it serves only loopback \
    addresses and Unix sockets. Set auth.password, or auth.allow_anonymous on a trusted network";

const LOCKS_ONLY: &str = "DENIED the upstream requires a password, which a locks_only address cannot check. Set \
    auth.password, or auth.allow_anonymous";

const LENDING: &str = "DENIED the proxy reaches its servers with a password, a certificate or a Unix socket, which it does \
    not lend to anonymous clients. Set auth.password, or auth.allow_anonymous";

/// The packages and `run` retry after this error code.
const UNVERIFIED: &str = "UPSTREAMDOWN the upstream has not answered yet, so it is unknown whether this client needs a \
    password. Set auth.password, or auth.allow_anonymous";

/// Where a client comes from.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin {
    is_local: bool,
    /// Whether the client has a verified certificate, or the access to a private Unix socket.
    has_credential: bool,
    is_locks_only: bool,
}

/// What protected mode does with a client for which the proxy does not vouch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Admit,
    /// The upstream has not answered yet, so the client is disconnected as in an outage, and may retry.
    Unavailable,
    /// The client is disconnected with this error.
    Refuse(&'static str),
}

impl Origin {
    pub(super) fn of(peer: &Peer, listener: &Listen) -> Self {
        Self::at(listener, peer.is_local())
    }

    fn at(listener: &Listen, is_local: bool) -> Self {
        let has_credential = match &listener.address {
            Address::Unix(path) => is_private(path),
            Address::Tcp { .. } => listener.requires_certificate(),
        };
        Self { is_local, has_credential, is_locks_only: listener.locks_only }
    }

    /// Returns the upstream, if it must be probed before this client is served.
    pub(super) fn upstream_to_probe(self, service: &Service) -> Option<&Upstreams> {
        let upstreams = service.protecting_upstream().filter(|_| !service.current_users().are_trusted())?;
        let is_unknown = upstreams.auth_requirement() == AuthRequirement::Unknown;
        // A `locks_only` address must not wait for a slow upstream, so it relies on the health checks.
        let needs_probe = if self.is_locks_only {
            is_unknown
        } else {
            !self.needs_no_password(service) || (is_unknown && upstreams.has_password())
        };
        needs_probe.then_some(upstreams)
    }

    /// Returns whether the client may be served if no password protects the upstream.
    fn needs_no_password(self, service: &Service) -> bool {
        self.has_credential || (self.is_local && !service.lends_credentials)
    }

    fn verdict(self, service: &Service) -> Verdict {
        let auth = service.protecting_upstream().map_or(AuthRequirement::NoPassword, Upstreams::auth_requirement);
        if self.is_locks_only && auth.needs_password() {
            return Verdict::Refuse(LOCKS_ONLY);
        }
        // The upstream checks every client that reaches it. A restricted `default` user is no such check, since it may
        // have rights that no probe tries.
        if auth == AuthRequirement::Password {
            return Verdict::Admit;
        }

        let is_unknown = auth == AuthRequirement::Unknown;
        match self.needs_no_password(service) {
            true if is_unknown && self.is_locks_only => Verdict::Refuse(UNVERIFIED),
            true => Verdict::Admit,
            false if is_unknown && !self.is_locks_only => Verdict::Unavailable,
            false if self.is_local => Verdict::Refuse(LENDING),
            false => Verdict::Refuse(REMOTE),
        }
    }
}

fn is_private(socket: &Path) -> bool {
    const WRITABLE_BY_OTHERS: u32 = 0o002;
    socket.metadata().is_ok_and(|file| file.mode() & WRITABLE_BY_OTHERS == 0)
}

/// Returns whether an anonymous client on this machine may use locks without the upstream's check.
pub(crate) async fn admits_anonymous_viewer(service: &Service) -> bool {
    let origin = Origin { is_local: true, has_credential: false, is_locks_only: true };
    if let Some(upstreams) = origin.upstream_to_probe(service) {
        upstreams.refresh_auth_requirement().await;
    }
    origin.verdict(service) == Verdict::Admit
}

/// Returns the error that every client gets, if no listener can admit one.
pub(crate) fn refusal_of_everyone(service: &Service) -> Option<&'static str> {
    let is_refusing = |listener| Origin::at(listener, true).verdict(service) == Verdict::Refuse(LENDING);
    let refuses_all = !service.listeners.is_empty() && service.listeners.iter().all(is_refusing);
    (refuses_all && !service.current_users().are_trusted()).then_some(LENDING)
}

/// Admits a client, or returns the error, if any, to send before it is disconnected.
pub(super) fn screen(origin: Origin, connection: &Connection, service: &Service) -> Result<(), Option<Reply>> {
    if connection.is_trusted() {
        return Ok(());
    }

    let upstreams = service.protecting_upstream();
    let verdict = origin.verdict(service);
    let error = match verdict {
        Verdict::Admit => return Ok(()),
        Verdict::Unavailable => UNVERIFIED,
        Verdict::Refuse(error) => error,
    };
    service.report_denial(connection.client(), error);

    // Libraries reconnect after a close, but most do not retry after an error reply.
    let closes_in_outage = upstreams.is_some_and(|upstreams| upstreams.when_down() == UpstreamDown::Close);
    Err((verdict != Verdict::Unavailable || !closes_in_outage).then(|| Reply::Error(error.into())))
}
