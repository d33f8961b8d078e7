//! The kinds of lock that a client can request.

use super::Permits;

/// The kind of lock that a request asks for. Only a lock with a single holder can have a fencing token.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LockKind {
    /// The lock has one holder at a time.
    #[default]
    Exclusive,
    /// The lock has one holder at a time, which also gets a fencing token.
    Fenced,
    /// The lock has any number of shared holders at a time, and no exclusive one. It is never taken over.
    Shared,
    /// The request is for one permit of a semaphore that has this many permits.
    Semaphore(Permits),
}

impl LockKind {
    pub const fn is_fenced(self) -> bool {
        matches!(self, Self::Fenced)
    }

    pub const fn is_shared(self) -> bool {
        matches!(self, Self::Shared)
    }

    /// Returns the number of permits, if this is a semaphore.
    pub const fn permits(self) -> Option<Permits> {
        if let Self::Semaphore(permits) = self { Some(permits) } else { None }
    }
}
