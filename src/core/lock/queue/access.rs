//! Which requests conflict.

use crate::lock::{LockKind, Permits, Resource};

/// How a request wants to hold its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Exclusive,
    Shared,
    Permit(Permits),
}

/// What a line waits for. A lock and the semaphore of the same name each have their own, with no order between them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub resource: Resource,
    pub is_semaphore: bool,
}

impl Access {
    /// Whether two requests for one key compete in a line.
    pub fn conflicts_with(self, other: Self) -> bool {
        let are_readers = self == Self::Shared && other == Self::Shared;
        self.is_permit() == other.is_permit() && !are_readers
    }

    /// Returns how many conflicting requests leave nothing for this one.
    pub fn capacity(self) -> usize {
        if let Self::Permit(permits) = self { permits.count() } else { 1 }
    }

    pub fn name(self, resource: &Resource) -> Name {
        Name { resource: resource.clone(), is_semaphore: self.is_permit() }
    }

    pub(super) fn is_permit(self) -> bool {
        matches!(self, Self::Permit(_))
    }
}

impl From<LockKind> for Access {
    fn from(kind: LockKind) -> Self {
        match kind {
            LockKind::Exclusive | LockKind::Fenced => Self::Exclusive,
            LockKind::Shared => Self::Shared,
            LockKind::Semaphore(permits) => Self::Permit(permits),
        }
    }
}

impl Name {
    /// Returns the two lines of a name. A release may open either.
    pub fn both(resource: &Resource) -> [Self; 2] {
        [false, true].map(|is_semaphore| Self { resource: resource.clone(), is_semaphore })
    }
}
