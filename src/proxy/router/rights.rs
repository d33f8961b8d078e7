//! Access control: what a user may do with which locks.
//!
//! The check is a pure function of a user's rights and a parsed command. It runs for every lock command, so it
//! allocates only to build a refusal. The relay checks the right `relay` itself.

use redlock_adopt::{LockCode, shown};
use redlock_core::lock::Resource;

use crate::command::{CommandError, LockCommand, MembersChange, glob};
use crate::limits::{DONE_SUFFIX, LAST_SUFFIX};

/// Follows a lock's name in that of the lock with which the jobs inside its `run` take turns.
pub(crate) const TURN_SUFFIX: &str = "#nested";
/// Ends the name of the second lock that the Java package takes for a `ShedLock` task.
const RUNNING_SUFFIX: &str = "#running";

/// What one user may do. The rights are independent: none implies another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    /// The locks that the user may acquire, extend and release. This also covers every command on an adopted lock.
    pub lock: Patterns,
    /// The locks that `RINSPECT` and `RLOCKS` show to the user.
    pub inspect: Patterns,
    /// The locks that the user may end with `RBREAK`.
    pub break_: Patterns,
    /// Whether the user's other commands go to the upstream, where they have all rights of the proxy's login.
    pub relay: bool,
    /// Whether the user may change the set of primaries, with `RPRIMARIES APPLY` and `RPRIMARIES BEGIN`.
    pub admin: bool,
}

/// Why a user may not run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denied<'a> {
    /// The user lacks the right, named as in the configuration, on this lock.
    Key(&'static str, &'a Resource),
    /// The user may not run the command with this name at all.
    Command(&'static str),
}

impl Rights {
    /// Returns the rights of a user who may do everything.
    pub fn all() -> Self {
        let every_key = || ["*"].into_iter().collect();
        Self { lock: every_key(), inspect: every_key(), break_: every_key(), relay: true, admin: true }
    }

    /// Checks that these rights allow `command`. A command on several locks needs the right on all of them.
    pub fn check<'a>(&self, command: &'a LockCommand) -> Result<(), Denied<'a>> {
        let lock = |resource| self.lock.require("lock", resource);
        match command {
            LockCommand::Rlock(command) => lock(&command.resource),
            LockCommand::Runlock(command) => lock(&command.resource),
            LockCommand::Rextend(command) => lock(&command.resource),
            LockCommand::Rmlock(command) => command.resources.iter().try_for_each(lock),
            LockCommand::Rmunlock(command) => command.resources.iter().try_for_each(lock),
            LockCommand::Rmextend(command) => command.resources.iter().try_for_each(lock),
            LockCommand::Adopted(command) => self.check_adopted(command.codes()),
            LockCommand::Rinspect(command) => self.inspect.require("inspect", &command.resource),
            LockCommand::Rbreak(command) => self.break_.require("break", &command.resource),
            LockCommand::Rlocks(_) | LockCommand::Adoption if self.inspect.is_empty() => Err(Denied::Command("rlocks")),
            LockCommand::ApplyPrimaries(command) if !self.admin => Err(Denied::Command(match *command.order {
                MembersChange::Apply { .. } => "rprimaries|apply",
                MembersChange::Begin { .. } | MembersChange::BeginNow { .. } => "rprimaries|begin",
                MembersChange::Lower => "rprimaries|lower",
            })),
            // RLOCKS filters its reply by the `inspect` patterns.
            LockCommand::Rlocks(_)
            | LockCommand::Adoption
            | LockCommand::ApplyPrimaries(_)
            | LockCommand::Rprimaries
            | LockCommand::CheckPrimaries => Ok(()),
        }
    }

    /// Checks that these rights allow commands or scripts on adopted locks. On the primaries, a `LockCode` can
    /// read and change only its own lock. What it does on the upstream needs `relay`.
    pub fn check_adopted<'a>(&self, codes: &'a [LockCode]) -> Result<(), Denied<'a>> {
        codes.iter().try_for_each(|code| self.lock.require("lock", &code.resource))
    }
}

impl Denied<'_> {
    /// Builds the `NOPERM` error for the user with this name.
    #[cold]
    pub fn error(self, user: &str) -> CommandError {
        let action = match self {
            Self::Key(right, resource) => format!("{right} the '{}' key", shown(resource.as_bytes())),
            Self::Command(name) => format!("run the '{name}' command"),
        };
        CommandError::NoPermission { user: user.to_owned(), action }
    }
}

/// A set of lock names, given by glob patterns as for `KEYS`. Empty by default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Patterns(glob::PatternSet);

impl Patterns {
    /// Returns whether the lock name `name` matches any of the patterns. A lock's auxiliary locks belong to it.
    pub fn matches(&self, name: &[u8]) -> bool {
        self.0.matches(name) || main_lock(name).is_some_and(|main| self.0.matches(main))
    }

    /// Returns whether there are no patterns, so that no name matches.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn require<'a>(&self, right: &'static str, resource: &'a Resource) -> Result<(), Denied<'a>> {
        if self.matches(resource.as_bytes()) { Ok(()) } else { Err(Denied::Key(right, resource)) }
    }
}

/// Returns the lock to which the auxiliary lock `name` belongs, or `None` if it is no auxiliary lock.
pub(crate) fn main_lock(name: &[u8]) -> Option<&[u8]> {
    let turn_at = memchr::memmem::find(name, TURN_SUFFIX.as_bytes());
    let without_suffix =
        || [DONE_SUFFIX, LAST_SUFFIX, RUNNING_SUFFIX].iter().find_map(|it| name.strip_suffix(it.as_bytes()));
    turn_at.map(|at| &name[..at]).or_else(without_suffix)
}

impl<T: AsRef<[u8]>> FromIterator<T> for Patterns {
    fn from_iter<I: IntoIterator<Item = T>>(patterns: I) -> Self {
        Self(patterns.into_iter().collect())
    }
}

#[cfg(test)]
mod tests;
