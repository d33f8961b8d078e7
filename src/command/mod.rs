//! The commands that the proxy answers: what they are called, how they are written, what they may say back.
//!
//! A lock command is parsed here once, into typed fields ([`Rlock`], [`Runlock`], [`Rextend`] …); code that holds one of
//! these values holds a valid command. Replies are made by the same files, so that one file contains everything about one
//! command. [`table`] lists all commands, those of the proxy and those of Redis' own that it answers: routing, arity,
//! COMMAND and its documentation all read that one table.
//!
//! Pure: arguments in, values out. Nothing here knows a socket, a primary or the time.

pub mod adopt;
mod error;
pub mod glob;
mod rbreak;
mod relayed;
mod rextend;
mod rinspect;
mod rlock;
mod rlocks;
mod rprimaries;
mod runlock;
pub mod table;

use std::ops::Deref;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::adopt::Adopted;
pub use self::error::CommandError;
pub(crate) use self::error::printable;
pub use self::rbreak::Rbreak;
pub use self::relayed::{Class, Durability, Effect, LeftState, Relayed, Topic};
pub use self::rextend::{Rextend, Rmextend};
pub use self::rinspect::{FoundLock, Rinspect, fingerprint};
pub use self::rlock::{Binding, Options, Rlock, Rmlock};
pub use self::rlocks::{HeldLock, Rlocks};
pub use self::rprimaries::{ApplyPrimaries, MembersOrder};
pub use self::runlock::{Rmunlock, Runlock};
use crate::limits::{KEYS_AT_ONCE, SESSION_TTL_MS};
use crate::lock::{Drift, Resource, Token, Ttl, Validity};
use crate::protocol::Reply;
pub use crate::protocol::parse_integer as integer;

/// A lock command, valid in itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockCommand {
    /// Take a lock.
    Rlock(Rlock),
    /// Give it back.
    Runlock(Runlock),
    /// Keep it longer.
    Rextend(Rextend),
    /// Take several.
    Rmlock(Rmlock),
    /// Give several back.
    Rmunlock(Rmunlock),
    /// Keep several longer.
    Rmextend(Rmextend),
    /// Look at one.
    Rinspect(Rinspect),
    /// Look at the primaries.
    Rprimaries,
    /// Make the configured ones the members of the set.
    ApplyPrimaries(ApplyPrimaries),
    /// Look which locks are held.
    Rlocks(Rlocks),
    /// End somebody else's.
    Rbreak(Rbreak),
    /// What lock code says to one server, on a key that is adopted.
    Adopted(Box<Adopted>),
}

impl LockCommand {
    /// What the command is about; commands on one resource keep their order.
    pub fn resources(&self) -> Resources {
        match self {
            Self::Rlock(Rlock { resource, .. })
            | Self::Runlock(Runlock { resource, .. })
            | Self::Rextend(Rextend { resource, .. })
            | Self::Rbreak(Rbreak { resource, .. })
            | Self::Rinspect(Rinspect { resource }) => Resources::One(resource.clone()),
            Self::Adopted(command) => command.resources(),
            Self::Rmlock(Rmlock { resources, .. })
            | Self::Rmunlock(Rmunlock { resources, .. })
            | Self::Rmextend(Rmextend { resources, .. }) => Resources::Several(resources.clone()),
            Self::Rprimaries | Self::ApplyPrimaries(_) | Self::Rlocks(_) => Resources::None,
        }
    }

    /// Its name, in lower case.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Rlock(_) => rlock::RLOCK.name,
            Self::Runlock(_) => runlock::RUNLOCK.name,
            Self::Rextend(_) => rextend::REXTEND.name,
            Self::Rmlock(_) => rlock::RMLOCK.name,
            Self::Rmunlock(_) => runlock::RMUNLOCK.name,
            Self::Rmextend(_) => rextend::RMEXTEND.name,
            Self::Rinspect(_) => rinspect::RINSPECT.name,
            Self::Rprimaries | Self::ApplyPrimaries(_) => rprimaries::RPRIMARIES.name,
            Self::Rlocks(_) => rlocks::RLOCKS.name,
            Self::Rbreak(_) => rbreak::RBREAK.name,
            Self::Adopted(command) => command.name(),
        }
    }

    /// The options of a command that takes locks; `None` for every other.
    pub fn options(&self) -> Option<&Options> {
        match self {
            Self::Rlock(command) => Some(&command.options),
            Self::Rmlock(command) => Some(&command.options),
            _ => None,
        }
    }

    /// Whether it may take a lock.
    pub fn takes(&self) -> bool {
        self.options().is_some() || matches!(self, Self::Adopted(command) if command.takes())
    }

    /// Whether it may wait for a lock, and with it everything that its client sends after it.
    pub fn waits(&self) -> bool {
        self.options().is_some_and(Options::waits)
    }
}

/// The locks that a command names, none of them twice. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Resources {
    /// It names none.
    None,
    /// One.
    One(Resource),
    /// Several.
    Several(Arc<[Resource]>),
}

impl Deref for Resources {
    type Target = [Resource];

    fn deref(&self) -> &[Resource] {
        match self {
            Self::None => &[],
            Self::One(resource) => slice::from_ref(resource),
            Self::Several(resources) => resources,
        }
    }
}

/// What configuration says about the arguments of lock commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandLimits {
    /// Longest name of a lock, in bytes.
    pub key_bytes: usize,
    /// The largest ttl that may be granted now.
    pub max_ttl: Ttl,
    /// The largest by configuration, which is in force when every primary has learnt it.
    pub configured_max_ttl: Ttl,
    /// The smallest ttl that leaves any validity after drift, in milliseconds.
    pub smallest_ttl_ms: u64,
    /// The longest time that a client may wait for a lock.
    pub max_wait: Duration,
}

impl CommandLimits {
    /// The limits under this allowance for drifting clocks.
    pub fn new(key_bytes: usize, max_ttl: Ttl, drift: Drift, max_wait: Duration) -> Self {
        Self { key_bytes, max_ttl, configured_max_ttl: max_ttl, smallest_ttl_ms: drift.smallest_ttl_ms(), max_wait }
    }
}

/// A validity as clients read it.
fn milliseconds(validity: Validity) -> Reply {
    // At most the largest ttl, a day.
    Reply::Integer(i64::try_from(validity.as_millis()).unwrap_or(i64::MAX))
}

// A cursor over the arguments of one command, from left to right: the first mistake is the one that is reported.

/// The arguments behind a command's name that have not been read yet.
#[derive(Debug)]
struct ArgumentCursor<'a> {
    command: &'static str,
    rest: std::slice::Iter<'a, Bytes>,
}

impl<'a> ArgumentCursor<'a> {
    /// All arguments of the command `command`, which is named in errors.
    fn new(command: &'static str, arguments: &'a [Bytes]) -> Self {
        Self { command, rest: arguments.iter() }
    }

    /// The next argument, which the command cannot do without. Arity is checked before commands are parsed, so that
    /// the error is for callers that did not.
    fn required(&mut self) -> Result<&'a Bytes, CommandError> {
        self.rest.next().ok_or(CommandError::Arity(self.command))
    }

    /// The next option word, `None` behind the last argument.
    fn option(&mut self) -> Option<&'a Bytes> {
        self.rest.next()
    }

    /// The value of an option: the word behind it, whatever it says.
    fn value(&mut self) -> Result<&'a Bytes, CommandError> {
        self.rest.next().ok_or(CommandError::Syntax)
    }

    /// Whether the next argument is this word, in any case; if so, it has been read.
    fn next_is(&mut self, word: &[u8]) -> bool {
        let is_next = self.rest.as_slice().first().is_some_and(|next| next.eq_ignore_ascii_case(word));
        if is_next {
            self.rest.next();
        }
        is_next
    }

    /// The next arguments as a number and so many names of locks, none of them twice.
    fn resources(&mut self, limits: &CommandLimits) -> Result<Arc<[Resource]>, CommandError> {
        let count = integer(self.required()?).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        if count == 0 {
            return Err(CommandError::NoKeys);
        } else if count > self.rest.len() {
            return Err(CommandError::MoreKeysThanArguments);
        } else if count > KEYS_AT_ONCE {
            return Err(CommandError::TooManyKeys);
        }
        let mut resources = Vec::with_capacity(count);
        for _ in 0..count {
            let resource = self.resource(limits)?;
            if resources.contains(&resource) {
                return Err(CommandError::KeyTwice);
            }
            resources.push(resource);
        }
        Ok(resources.into())
    }

    /// The next argument as the name of a lock.
    fn resource(&mut self, limits: &CommandLimits) -> Result<Resource, CommandError> {
        Ok(Resource::new(self.required()?, limits.key_bytes)?)
    }

    /// The next argument as a token.
    fn token(&mut self) -> Result<Token, CommandError> {
        Ok(Token::new(self.required()?)?)
    }

    /// The next argument as a ttl in milliseconds.
    fn ttl(&mut self, limits: &CommandLimits) -> Result<Ttl, CommandError> {
        let millis = integer(self.required()?).ok_or(CommandError::Integer)?;
        let allowed = u64::try_from(millis).ok().filter(|&millis| millis >= limits.smallest_ttl_ms);
        let allowed =
            allowed.and_then(Ttl::from_millis).filter(|&ttl| ttl <= limits.configured_max_ttl.max(limits.max_ttl));
        let (command, smallest_ms) = (self.command, limits.smallest_ttl_ms);
        let (largest_ms, configured_ms) = (limits.max_ttl.as_millis(), limits.configured_max_ttl.as_millis());
        match allowed {
            Some(ttl) if ttl <= limits.max_ttl => Ok(ttl),
            Some(_) => Err(CommandError::TtlNotInForce { command, smallest_ms, largest_ms, configured_ms }),
            None => Err(CommandError::TtlRange { command, smallest_ms, largest_ms }),
        }
    }

    /// Checks that a lock of this ttl can be renewed in time.
    fn check_session_ttl(&self, ttl: Ttl, limits: &CommandLimits) -> Result<(), CommandError> {
        let smallest_ms = SESSION_TTL_MS.max(limits.smallest_ttl_ms);
        if ttl.as_millis() >= smallest_ms {
            return Ok(());
        }
        let largest_ms = limits.max_ttl.as_millis();
        Err(CommandError::TtlRange { command: self.command, smallest_ms, largest_ms })
    }

    /// The value of WAIT.
    fn wait(&mut self, limits: &CommandLimits) -> Result<Duration, CommandError> {
        let millis = integer(self.value()?).ok_or(CommandError::Timeout)?;
        let wait = u64::try_from(millis).map(Duration::from_millis).map_err(|_| CommandError::TimeoutNegative)?;
        if wait > limits.max_wait { Err(CommandError::TimeoutRange(limits.max_wait)) } else { Ok(wait) }
    }

    /// The end: what is left belongs to nobody.
    fn finish(mut self) -> Result<(), CommandError> {
        if self.rest.next().is_none() { Ok(()) } else { Err(CommandError::Arity(self.command)) }
    }
}

#[cfg(test)]
mod tests_support {
    use std::time::Duration;

    use bytes::Bytes;

    use super::CommandLimits;
    use crate::lock::{Drift, Ttl};

    /// The limits of a proxy with nothing but defaults.
    pub(super) fn limits() -> CommandLimits {
        let max_ttl = Ttl::from_millis(60_000).expect("in range");
        CommandLimits::new(4_096, max_ttl, Drift::from_parts_per_million(10_000), Duration::from_secs(3_600))
    }

    /// Words as a request carries them.
    pub(super) fn words(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }
}

#[cfg(test)]
mod args_tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::tests_support::{limits, words};

    #[test]
    fn integers_have_one_form() {
        for text in
            ["", "-", "+1", " 1", "1 ", "01", "-0", "-01", "00", "1.0", "1e3", "0x1", "9223372036854775808", "٣"]
        {
            assert_eq!(integer(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(integer(b"0"), Some(0));
        assert_eq!(integer(b"-9223372036854775808"), Some(i64::MIN));
        assert_eq!(integer(b"9223372036854775807"), Some(i64::MAX));
        assert_eq!(integer(b"1\xff"), None);
    }

    #[test]
    fn a_ttl_has_two_ways_to_be_wrong() {
        let ttl = |word: &str| ArgumentCursor::new("rlock", &words(word)).ttl(&limits()).map(Ttl::as_millis);
        for word in ["", "x", "4.0", "04", "+4", "18446744073709551616"] {
            assert_eq!(ttl(word), Err(CommandError::Integer), "{word:?}");
        }
        let range = CommandError::TtlRange { command: "rlock", smallest_ms: 4, largest_ms: 60_000 };
        for word in ["-1", "0", "3", "60001", "86400001", "9223372036854775807", "-9223372036854775808"] {
            assert_eq!(ttl(word), Err(range.clone()), "{word}");
        }
        assert_eq!((ttl("4"), ttl("60000")), (Ok(4), Ok(60_000)));
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(number: i64) {
            prop_assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        }

        #[test]
        fn what_is_read_is_written_in_no_other_way(text in "[-+ 0-9]{0,21}") {
            if let Some(number) = integer(text.as_bytes()) {
                prop_assert_eq!(number.to_string(), text);
            }
        }
    }
}
