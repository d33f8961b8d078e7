//! The commands that the proxy handles: their names, syntax and replies.
//!
//! Each lock command is parsed once into a typed value ([`Rlock`], [`Runlock`], [`Rextend`] …), so holding such a value
//! implies a valid command. One file per command contains both its parser and its replies. [`table`] lists the proxy's
//! commands and the Redis commands that it answers itself; routing, arity checks, `COMMAND` and its documentation all
//! use that table.
//!
//! This module is pure: it does no I/O, reads no clock and knows nothing about primaries.

pub mod adopt;
pub mod reason;
mod names;
mod rbreak;
mod relayed;
mod rextend;
mod rinspect;
mod rlock;
mod rlocks;
mod rprimaries;
mod runlock;
pub mod table;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use redlock_core::lock::fingerprint;
use redlock_core::lock::{Drift, Resource, Token, Ttl, Validity};
pub use redlock_locks::coordinator::{Binding, Options, Resources};
use redlock_resp::Reply;
pub(crate) use redlock_resp::printable;
pub use redlock_resp::{CommandError, glob, parse_integer as integer};

use self::adopt::Adopted;
pub use self::names::{name_of_shown, shell_argument, shown_name};
pub use self::rbreak::Rbreak;
pub use self::relayed::{Class, Durability, Effect, LeftState, Relayed, Topic};
pub use self::rextend::{Rextend, Rmextend};
pub use self::rinspect::{FoundLock, Rinspect, owner_and_reason};
pub use self::rlock::{Rlock, Rmlock};
pub use self::rlocks::{GrantDetails, HeldLock, Rlocks};
pub use self::rprimaries::{ApplyPrimaries, MembersChange};
pub use self::runlock::{Rmunlock, Runlock};
use crate::limits::{KEYS_PER_COMMAND, SESSION_TTL_MS};

/// A parsed and validated lock command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockCommand {
    /// Acquires a lock.
    Rlock(Rlock),
    /// Releases a lock.
    Runlock(Runlock),
    /// Extends a lock.
    Rextend(Rextend),
    /// Acquires several locks.
    Rmlock(Rmlock),
    /// Releases several locks.
    Rmunlock(Rmunlock),
    /// Extends several locks.
    Rmextend(Rmextend),
    /// Reports the state of one lock.
    Rinspect(Rinspect),
    /// `RPRIMARIES`: reports the state of the primaries.
    Rprimaries,
    /// `RPRIMARIES CHECK`: rehearse a restart.
    CheckPrimaries,
    /// `RPRIMARIES APPLY` or `RPRIMARIES BEGIN`: changes the members to match the configured list.
    ApplyPrimaries(ApplyPrimaries),
    /// Lists the locks that are held.
    Rlocks(Rlocks),
    /// `RLOCKS ADOPTION`: lists the locks that are relayed, and the adopted ones that live on the upstream.
    Adoption,
    /// Forcibly releases a lock, whichever client holds it.
    Rbreak(Rbreak),
    /// A command, script or transaction on an adopted key.
    Adopted(Box<Adopted>),
}

impl LockCommand {
    /// Returns the names of the locks that the command refers to. A client's commands on the same lock run in order.
    pub fn resources(&self) -> Resources {
        match self {
            Self::Rlock(Rlock { resource, .. })
            | Self::Runlock(Runlock { resource, .. })
            | Self::Rextend(Rextend { resource, .. })
            | Self::Rbreak(Rbreak { resource, .. })
            | Self::Rinspect(Rinspect { resource, .. }) => Resources::One(resource.clone()),
            Self::Adopted(command) => command.resources(),
            Self::Rmlock(Rmlock { resources, .. })
            | Self::Rmunlock(Rmunlock { resources, .. })
            | Self::Rmextend(Rmextend { resources, .. }) => Resources::Several(resources.clone()),
            Self::Rprimaries | Self::CheckPrimaries | Self::ApplyPrimaries(_) | Self::Rlocks(_) | Self::Adoption => {
                Resources::None
            }
        }
    }

    /// Returns whether the command lists or breaks other clients' locks, or changes the set.
    pub fn is_for_operators(&self) -> bool {
        matches!(self, Self::Rlocks(_) | Self::Rbreak(_) | Self::ApplyPrimaries(_) | Self::Adoption)
    }

    /// Returns whether it ends other clients' locks, or changes the set.
    pub fn is_intervention(&self) -> bool {
        matches!(self, Self::Rbreak(_) | Self::ApplyPrimaries(_))
    }

    /// Returns whether it concerns only the grant whose token it presents.
    pub fn has_token(&self) -> bool {
        matches!(self, Self::Runlock(_) | Self::Rextend(_) | Self::Rmunlock(_) | Self::Rmextend(_))
    }

    /// Returns whether the client's user needs rights to the locks that it names. The guard checks those to a lock with a shadow.
    pub fn needs_key_rights(&self) -> bool {
        match self {
            Self::Adopted(command) => command.codes().iter().any(|code| !code.has_shadow),
            Self::Rprimaries | Self::CheckPrimaries => false,
            _ => !self.is_for_operators(),
        }
    }

    /// Returns whether an interceptor has made it from a request for the upstream.
    pub fn is_intercepted(&self) -> bool {
        matches!(self, Self::Adopted(_))
    }

    /// Returns whether it fails in a proxy without primaries.
    pub fn needs_primaries(&self) -> bool {
        !matches!(self, Self::Adoption)
    }

    /// Returns whether it only reads adopted locks.
    pub fn reads_adopted(&self) -> bool {
        matches!(self, Self::Adopted(command) if command.codes().iter().all(redlock_adopt::LockCode::is_read_only))
    }

    /// Returns the command's name in lowercase.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Rlock(_) => rlock::RLOCK.name,
            Self::Runlock(_) => runlock::RUNLOCK.name,
            Self::Rextend(_) => rextend::REXTEND.name,
            Self::Rmlock(_) => rlock::RMLOCK.name,
            Self::Rmunlock(_) => runlock::RMUNLOCK.name,
            Self::Rmextend(_) => rextend::RMEXTEND.name,
            Self::Rinspect(_) => rinspect::RINSPECT.name,
            Self::Rprimaries | Self::CheckPrimaries | Self::ApplyPrimaries(_) => rprimaries::RPRIMARIES.name,
            Self::Rlocks(_) | Self::Adoption => rlocks::RLOCKS.name,
            Self::Rbreak(_) => rbreak::RBREAK.name,
            Self::Adopted(command) => command.name(),
        }
    }

    /// Returns the options of `RLOCK` or `RMLOCK`, or `None` for any other command.
    pub fn options(&self) -> Option<&Options> {
        match self {
            Self::Rlock(command) => Some(&command.options),
            Self::Rmlock(command) => Some(&command.options),
            _ => None,
        }
    }

    /// Returns the command's `SESSION` option.
    pub fn binding(&self) -> Option<Binding> {
        match self {
            Self::Rextend(command) => command.session,
            _ => self.options()?.session,
        }
    }

    /// Returns whether the command may acquire a lock.
    pub fn takes(&self) -> bool {
        self.options().is_some() || matches!(self, Self::Adopted(command) if command.takes())
    }

    /// Returns whether the command may wait for a lock, which also blocks the client's later requests.
    pub fn waits(&self) -> bool {
        self.options().is_some_and(Options::waits)
    }
}

/// Configured limits on the arguments of lock commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandLimits {
    /// Maximum length of a lock name, in bytes.
    pub key_bytes: usize,
    /// `max_long_ttl_ms`.
    pub max_ttl: Ttl,
    /// Minimum TTL that leaves any validity after the clock drift allowance, in milliseconds.
    pub smallest_ttl_ms: u64,
    /// Maximum time that a client may wait for a lock.
    pub max_wait: Duration,
}

impl CommandLimits {
    /// Creates the limits on lock commands' arguments. The minimum ttl is the shortest that leaves any validity after
    /// the clock drift allowance `drift`.
    pub fn new(key_bytes: usize, max_ttl: Ttl, drift: Drift, max_wait: Duration) -> Self {
        Self { key_bytes, max_ttl, smallest_ttl_ms: drift.smallest_ttl_ms(), max_wait }
    }
}

/// Encodes a lock's validity as an integer reply in milliseconds.
fn milliseconds(validity: Validity) -> Reply {
    // Cannot overflow: a validity is at most the maximum TTL of one day.
    Reply::Integer(i64::try_from(validity.as_millis()).unwrap_or(i64::MAX))
}

/// A cursor that parses a command's arguments from left to right, so that the first error is the one reported.
#[derive(Debug)]
struct ArgumentCursor<'a> {
    command: &'static str,
    rest: std::slice::Iter<'a, Bytes>,
}

impl<'a> ArgumentCursor<'a> {
    /// Creates a cursor over `arguments`, which exclude the command name. `command` is used in error messages.
    fn new(command: &'static str, arguments: &'a [Bytes]) -> Self {
        Self { command, rest: arguments.iter() }
    }

    /// Returns the next argument, or an arity error if there is none. The router checks the arity before parsing, so
    /// only other callers can get that error.
    fn required(&mut self) -> Result<&'a Bytes, CommandError> {
        self.rest.next().ok_or(CommandError::Arity(self.command))
    }

    /// Returns the next option keyword, or `None` if no arguments are left.
    fn option(&mut self) -> Option<&'a Bytes> {
        self.rest.next()
    }

    /// Returns the next argument as an option's value, even if it looks like a keyword.
    fn value(&mut self) -> Result<&'a Bytes, CommandError> {
        self.rest.next().ok_or(CommandError::Syntax)
    }

    /// Consumes the next argument if it equals `word`, ignoring case. Returns whether it did.
    fn next_is(&mut self, word: &[u8]) -> bool {
        let is_next = self.rest.as_slice().first().is_some_and(|next| next.eq_ignore_ascii_case(word));
        if is_next {
            self.rest.next();
        }
        is_next
    }

    /// Parses a count followed by that many distinct lock names.
    fn resources(&mut self, limits: &CommandLimits) -> Result<Arc<[Resource]>, CommandError> {
        let count = integer(self.required()?).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        if count == 0 {
            return Err(CommandError::NoKeys);
        } else if count > self.rest.len() {
            return Err(CommandError::MoreKeysThanArguments);
        } else if count > KEYS_PER_COMMAND {
            return Err(CommandError::TooManyKeys);
        }
        let mut resources = Vec::with_capacity(count);
        for _ in 0..count {
            let resource = self.resource(limits)?;
            if resources.contains(&resource) {
                return Err(CommandError::DuplicateKey);
            }
            resources.push(resource);
        }
        Ok(resources.into())
    }

    /// Parses the next argument as a lock name.
    fn resource(&mut self, limits: &CommandLimits) -> Result<Resource, CommandError> {
        Ok(Resource::new(self.required()?, limits.key_bytes)?)
    }

    /// Parses the next argument as a token.
    fn token(&mut self) -> Result<Token, CommandError> {
        Ok(Token::new(self.required()?)?)
    }

    /// Parses the next argument as a TTL in milliseconds.
    fn ttl(&mut self, limits: &CommandLimits) -> Result<Ttl, CommandError> {
        let millis = integer(self.required()?).ok_or(CommandError::Integer)?;
        let allowed = u64::try_from(millis).ok().filter(|&millis| millis >= limits.smallest_ttl_ms);
        let allowed = allowed.and_then(Ttl::from_millis).filter(|&ttl| ttl <= limits.max_ttl);
        let command = self.command;
        let smallest_ms = limits.smallest_ttl_ms;
        let largest_ms = limits.max_ttl.as_millis();
        match allowed {
            Some(ttl) => Ok(ttl),
            None if u64::try_from(millis).is_ok_and(|millis| millis > largest_ms) => {
                Err(CommandError::TtlTooLong { command, smallest_ms, largest_ms })
            }
            None => Err(CommandError::TtlRange { command, smallest_ms, largest_ms }),
        }
    }

    /// Checks that `ttl` is at least `SESSION_TTL_MS` and the general minimum, so that a session lock can be renewed in
    /// time.
    fn check_session_ttl(&self, ttl: Ttl, limits: &CommandLimits) -> Result<(), CommandError> {
        let smallest_ms = SESSION_TTL_MS.max(limits.smallest_ttl_ms);
        if ttl.as_millis() >= smallest_ms {
            return Ok(());
        }
        let largest_ms = limits.max_ttl.as_millis();
        Err(CommandError::TtlRange { command: self.command, smallest_ms, largest_ms })
    }

    /// Parses the value of the `WAIT` option.
    fn wait(&mut self, limits: &CommandLimits) -> Result<Duration, CommandError> {
        let millis = integer(self.value()?).ok_or(CommandError::Timeout)?;
        let wait = u64::try_from(millis).map(Duration::from_millis).map_err(|_| CommandError::TimeoutNegative)?;
        if wait > limits.max_wait { Err(CommandError::TimeoutRange(limits.max_wait)) } else { Ok(wait) }
    }

    /// Returns an arity error if any arguments are left.
    fn finish(mut self) -> Result<(), CommandError> {
        if self.rest.next().is_none() { Ok(()) } else { Err(CommandError::Arity(self.command)) }
    }
}

#[cfg(test)]
mod tests_support;

#[cfg(test)]
mod tests;
