//! Request routing: decides whether the primaries, the proxy itself or the upstream handles a request. Routing is a
//! pure function of the request and the connection's state.
//!
//! Checks run in the same order as in Redis, so that a client gets the same error: unknown command, arity,
//! authentication, and then the arguments themselves. A user's [`Rights`] are checked last, on the parsed command.

mod rights;

use bytes::Bytes;
use redlock_resp::{Head, Request, Version};

pub use self::rights::{Denied, Patterns, Rights};
pub(crate) use self::rights::{TURN_SUFFIX, main_lock};
use crate::command::table::{
    Action, LocalCommand, LockVerb, {self},
};
use crate::command::{
    CommandError, CommandLimits, Effect, LockCommand, Rbreak, Relayed, Rextend, Rinspect, Rlock, Rlocks, Rmextend,
    Rmlock, Rmunlock, Runlock,
};

/// What a connection is allowed to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionMode {
    /// The client has not sent the required password. Only connection setup commands are accepted.
    Unauthenticated,
    /// The client has authenticated or needs no password, so all commands are accepted.
    Open,
}

/// Whether the proxy itself checks clients' passwords, because it has `auth.password` or `users`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProxyPassword {
    /// The proxy checks the password in `AUTH` and `HELLO`.
    Required,
    /// The proxy has no password of its own. The upstream may still require one.
    NotRequired,
}

/// How the proxy handles a request that it does not relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// A lock command, which runs on the primaries.
    Lock(LockCommand),
    /// A command that the proxy answers itself.
    Local(LocalRequest),
    /// An invalid request. The client gets an error reply, and the connection stays usable.
    Refuse(CommandError),
    /// Close the connection without a reply. The request looks like HTTP from a browser (cross-protocol scripting),
    /// whose request or header lines could otherwise be executed as commands.
    Close,
}

/// A command that the proxy answers itself. Its arity has been checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalRequest {
    /// The command or subcommand.
    pub command: LocalCommand,
    /// The arguments after the command name and any subcommand name.
    pub arguments: Vec<Bytes>,
}

/// Who handles a request, the proxy or the upstream server, as determined from the request's first words. Used only if
/// an upstream is configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// The proxy handles the request itself: it is a lock command, `INFO redlock` or a `COMMAND` query.
    Own {
        /// Whether the request is a lock command, rather than a query such as `INFO redlock`.
        lock: bool,
    },
    /// An `AUTH` or `HELLO` that may contain the password that the proxy itself requires, and so must not be forwarded
    /// to the upstream unchanged.
    Authentication,
    /// The request is relayed to the upstream.
    Upstream(Effect),
}

/// Whether another word of the request must be read to route it, in addition to the leading words in `head`. For
/// example, `CLIENT` needs its subcommand.
pub fn needs_another_word(head: &Head) -> bool {
    match head.word(0) {
        b"info" | b"command" | b"cluster" => head.word(1).is_empty(),
        _ => Relayed::needs_word(head),
    }
}

/// Returns the destination of the request that starts with `head`.
pub fn destination(head: &Head, password: ProxyPassword) -> Destination {
    let has_proxy_password = password == ProxyPassword::Required;
    match head.word(0) {
        b"auth" if has_proxy_password => Destination::Authentication,
        b"hello" if has_proxy_password && head.words > 2 => Destination::Authentication,
        b"info" if head.words == 2 && head.word(1) == b"redlock" => Destination::Own { lock: false },
        b"command" if head.words == 1 => Destination::Own { lock: false },
        b"command" => match head.word(1) {
            b"count" | b"list" | b"info" | b"docs" | b"getkeys" | b"getkeysandflags" => {
                Destination::Own { lock: false }
            }
            _ => Destination::Upstream(Effect::None),
        },
        name if table::is_lock_command(name) => Destination::Own { lock: true },
        _ => Destination::Upstream(Effect::of(head)),
    }
}

/// Validates and routes `request` for a connection with the given mode and protocol version.
pub fn route(request: Request, mode: SessionMode, version: Version, limits: &CommandLimits) -> Route {
    if request.arguments.first().is_some_and(|word| is_http(word)) {
        return Route::Close;
    }
    checked(request, mode, version, limits).unwrap_or_else(Route::Refuse)
}

fn checked(
    request: Request,
    mode: SessionMode,
    version: Version,
    limits: &CommandLimits,
) -> Result<Route, CommandError> {
    let mut words = request.arguments;
    let entry = table::find(&words)?;
    if !entry.takes(words.len()) {
        return Err(entry.explain(CommandError::Arity(entry.name)));
    }
    if mode == SessionMode::Unauthenticated && !entry.needs_no_authentication() {
        return Err(CommandError::NoAuthentication);
    }
    let name_words = entry.name_words().min(words.len());
    match entry.action {
        Action::Lock(verb) => {
            let arguments = words.get(name_words..).unwrap_or_default();
            let command = lock_command(verb, arguments, limits).map_err(|error| entry.explain(error))?;
            if version == Version::Resp2 && command.binding().is_some_and(|binding| binding.notify) {
                return Err(CommandError::NotifyWithoutPushes);
            }
            Ok(Route::Lock(command))
        }
        Action::Local(command) => {
            words.drain(..name_words);
            Ok(Route::Local(LocalRequest { command, arguments: words }))
        }
        // Not reached in practice: the arity requires a second word, which is either a subcommand or unknown.
        Action::Subcommands => Err(CommandError::Arity(entry.name)),
    }
}

fn lock_command(verb: LockVerb, arguments: &[Bytes], limits: &CommandLimits) -> Result<LockCommand, CommandError> {
    match verb {
        LockVerb::Rlock => Rlock::parse(arguments, limits).map(LockCommand::Rlock),
        LockVerb::Runlock => Runlock::parse(arguments, limits).map(LockCommand::Runlock),
        LockVerb::Rextend => Rextend::parse(arguments, limits).map(LockCommand::Rextend),
        LockVerb::Rmlock => Rmlock::parse(arguments, limits).map(LockCommand::Rmlock),
        LockVerb::Rmunlock => Rmunlock::parse(arguments, limits).map(LockCommand::Rmunlock),
        LockVerb::Rmextend => Rmextend::parse(arguments, limits).map(LockCommand::Rmextend),
        LockVerb::Rinspect => Rinspect::parse(arguments, limits).map(LockCommand::Rinspect),
        LockVerb::Rprimaries => LockCommand::parse_rprimaries(arguments),
        LockVerb::Rlocks => match arguments {
            [word] if word.eq_ignore_ascii_case(b"adoption") => Ok(LockCommand::Adoption),
            _ => Rlocks::parse(arguments, limits).map(LockCommand::Rlocks),
        },
        LockVerb::Rbreak => Rbreak::parse(arguments, limits).map(LockCommand::Rbreak),
    }
}

/// Whether `word` is `POST` or `Host:`. Like Redis, the proxy takes these command names as a sign of an HTTP request.
fn is_http(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:")
}

#[cfg(test)]
mod tests;
