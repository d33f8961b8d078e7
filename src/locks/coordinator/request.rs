//! What a client asks for.

use std::ops::Deref;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use crate::lock::{LockKind, Owner, Permits, Resource, Ttl};

/// A request to acquire one or more locks.
#[derive(Debug, Clone)]
pub struct AcquireRequest {
    /// The distinct keys to lock, at least one. A request for a fencing token or a semaphore permit has exactly one.
    pub resources: Resources,
    pub ttl: Ttl,
    pub owner: Option<Owner>,
    /// See [`Options::takes_over`].
    pub takes_over: bool,
    pub kind: LockKind,
    /// If the key is that of one permit, the size of its semaphore.
    pub(crate) semaphore: Option<Permits>,
    /// How long the request may wait for a lock that is held (the WAIT option). Zero means not to wait.
    pub wait: Duration,
    pub is_session: bool,
}

impl AcquireRequest {
    /// Creates a request from a command's options. `SESSION` is handled separately, by [`Grant::bind`](super::Grant::bind).
    pub fn new(resources: Resources, ttl: Ttl, options: Options) -> Self {
        let Options { owner, takes_over, wait, kind, session } = options;
        Self { resources, ttl, owner, takes_over, kind, semaphore: None, wait, is_session: session.is_some() }
    }

    /// Returns the request's `OWNER` if the request may take over a lock that this owner already holds.
    pub(crate) fn successor(&self) -> Option<&Owner> {
        self.owner.as_ref().filter(|_| self.takes_over)
    }

    /// Returns the first of the keys that the request locks.
    pub fn resource(&self) -> &Resource {
        self.resources.first().expect("a request names a key")
    }

    /// Returns whether the request came from the multi-key command RMLOCK, which has its own statistics.
    pub(crate) fn is_multi_key(&self) -> bool {
        matches!(self.resources, Resources::Several(_))
    }

    /// Creates a request for one lock with no options.
    pub fn plain(resource: Resource, ttl: Ttl) -> Self {
        Self::new(Resources::One(resource), ttl, Options::default())
    }
}

/// The locks that a command refers to, without duplicates. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Resources {
    /// The command refers to no particular lock.
    None,
    /// The command refers to this one lock.
    One(Resource),
    /// The locks of a multi-lock command.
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

/// The options of RLOCK and RMLOCK.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// The name given with `OWNER`, if any. It names the holder, and keeps a waiter's place.
    pub owner: Option<Owner>,
    /// Whether `TAKEOVER` lets the request replace a holder with the same owner. A shared lock is never taken over.
    pub takes_over: bool,
    /// How long to wait for the lock. Zero means not to wait.
    pub wait: Duration,
    /// The kind of lock, from FENCE, SHARED or PERMITS.
    pub kind: LockKind,
    /// The `SESSION` option, if given.
    pub session: Option<Binding>,
}

/// The options of a session lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Binding {
    /// Whether the client asked with `NOTIFY` for a RESP3 push message if it loses the lock.
    pub notify: bool,
}

impl Options {
    /// Whether the client wants to wait for the lock.
    pub fn waits(&self) -> bool {
        !self.wait.is_zero()
    }
}
