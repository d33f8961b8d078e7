//! Whether a lock may have become free since its waiters were last refused.
//!
//! A release reopens it, and so does the expiry of the holder's records. It is also polled, because notices can be lost
//! and Redlock libraries send none. Once the polls have backed off, one read serves many locks.
//!
//! Polls back off from 100 ms to 1 s. Another proxy's release counts once its notice has arrived from a quorum, since
//! the first copy shows only that one primary has deleted the lock.

use core::fmt;
use core::time::Duration;

use bytes::Bytes;

use super::access::Access;
use super::exchange::Context;
use super::line::Prospect;
use super::outsiders::SHORT_PAUSE;
use crate::limits::{QUEUE_RETRY_FIRST, QUEUE_RETRY_MAX};
use crate::lock::{Moment, NodeId, NodeSet, Permits, Token};

/// A record with a remaining ttl of 1 ms may live for that whole millisecond.
const EXPIRY_ROUNDING: Duration = Duration::from_millis(1);
/// For how long polls stay frequent after the lock has changed hands without a notice.
const BYPASS_MEMORY: Duration = Duration::from_secs(30);

/// What an attempt or a read has found under one key.
#[derive(Debug, Clone)]
pub enum Finding<E> {
    /// Nothing that is known to be in the way.
    Free,
    Held {
        by: Option<HeldBy>,
        expiry: Option<Moment>,
    },
    /// There was no quorum, and would be none for any other request.
    Failed(E),
}

/// Who holds a lock that clients wait for.
#[derive(Clone, PartialEq, Eq)]
pub enum HeldBy {
    /// One holder has the lock exclusively, with this record on the primaries.
    Record(Bytes),
    /// The lock is shared by readers.
    Readers,
    /// The lock is a semaphore, and all of its permits are held.
    Permits,
}

#[derive(Debug)]
pub(super) struct Vacancy<E> {
    refusal: Option<Refusal>,
    /// The last [event](Context::events) that has outdated the attempts in flight.
    pub(super) changed_at: u64,
    /// The primaries through which a release was reported since the last attempt began.
    released_on: NodeSet,
    expiry: Moment,
    poll_at: Moment,
    poll_interval: Duration,
    bypassed_until: Moment,
    /// Why the last attempt had no quorum.
    pub(super) failure: Option<E>,
    pub(super) holder: Option<HeldBy>,
}

/// The requests that would be refused now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refusal {
    /// Those that conflict with a holder that has this access.
    Lock(Access),
    /// Those for at most `size` permits, except the first `window` waiters. Grants in a row widen that, as in slow start.
    Semaphore { size: Permits, window: usize, is_growing: bool },
}

impl<E> Default for Vacancy<E> {
    fn default() -> Self {
        Self {
            refusal: None,
            changed_at: 0,
            released_on: NodeSet::EMPTY,
            expiry: Moment::END,
            poll_at: Moment::END,
            poll_interval: QUEUE_RETRY_FIRST,
            bypassed_until: Moment::from_micros(0),
            failure: None,
            holder: None,
        }
    }
}

impl<E> Vacancy<E> {
    /// For a request behind `ahead` conflicting waiters, of which `local` are at this proxy.
    pub(super) fn prospect(&self, access: Access, local: usize, ahead: usize, now: Moment) -> Prospect {
        let is_due = self.poll_at <= now && local == 0;
        // A lock that outsiders keep busy is free only for moments, which a read would miss.
        let is_urgent = is_due && now < self.bypassed_until && self.failure.is_none();

        if !self.refuses(access, local) || self.expiry <= now || is_urgent {
            Prospect::Free(ahead)
        } else if is_due {
            Prospect::Due(ahead)
        } else {
            Prospect::Held
        }
    }

    pub(super) fn refuses(&self, access: Access, local: usize) -> bool {
        match self.refusal {
            None => false,
            Some(Refusal::Lock(holder)) => access.conflicts_with(holder),
            Some(Refusal::Semaphore { size, window, .. }) => access.capacity() <= size.count() && local >= window,
        }
    }

    pub(super) fn has_readers(&self) -> bool {
        self.holder == Some(HeldBy::Readers)
    }

    /// Whether the lock is polled together with others.
    pub(super) fn is_idle(&self) -> bool {
        self.refusal.is_some() && self.poll_at == Moment::END
    }

    pub(super) fn timers(&self) -> [Moment; 2] {
        [self.poll_at, self.expiry]
    }

    /// A waiter begins an attempt or a read.
    pub(super) fn begin(&mut self, now: Moment) {
        self.released_on = NodeSet::EMPTY;
        if self.poll_at <= now {
            self.poll_at = now.after(QUEUE_RETRY_MAX);
        }
    }

    /// The lock, or one more permit, may be free.
    pub(super) fn wake(&mut self, context: &mut Context) {
        self.changed_at = context.next_event();
        self.poll_interval = QUEUE_RETRY_FIRST;
        self.bypassed_until = context.now;
        match &mut self.refusal {
            Some(Refusal::Semaphore { window, .. }) => *window += 1,
            refusal => *refusal = None,
        }
    }

    /// One copy of the notice shows only that one primary has deleted the record.
    pub(super) fn handle_release_notice(&mut self, node: NodeId, context: &mut Context) {
        self.released_on.insert(node);
        if self.released_on.len() >= context.enough() {
            self.released_on = NodeSet::EMPTY;
            self.wake(context);
        }
    }

    /// `holder` is `None` for an exclusive grant at another proxy.
    pub(super) fn handle_grant(&mut self, holder: Option<&HeldBy>, expiry: Moment, context: &mut Context) {
        self.changed_at = context.next_event();
        self.failure = None;

        let access = match holder {
            None | Some(HeldBy::Record(_)) => Access::Exclusive,
            Some(HeldBy::Readers) => Access::Shared,
            Some(HeldBy::Permits) => {
                if let Some(Refusal::Semaphore { window, is_growing, .. }) = &mut self.refusal {
                    *window = (*window).max(1) + usize::from(core::mem::replace(is_growing, true));
                }
                return;
            }
        };
        self.refusal = Some(Refusal::Lock(access));
        self.holder = holder.cloned();
        self.released_on = NodeSet::EMPTY;
        self.expiry = expiry.after(EXPIRY_ROUNDING);

        // A poll in flight would delay the attempt that follows a prompt release.
        self.poll_interval = QUEUE_RETRY_FIRST;
        self.poll_at = self.next_poll(context).after(3 * context.round_trip);
    }

    /// Handles the finding of a waiter behind `local` others, whose round `began` at that event.
    pub(super) fn handle_finding(
        &mut self,
        finding: Finding<E>,
        (access, local): (Access, usize),
        began: u64,
        context: &mut Context,
    ) {
        let is_outdated = self.changed_at > began;
        self.failure = None;
        let (by, expiry) = match finding {
            Finding::Free => {
                self.holder = None;
                return self.wake(context);
            }
            Finding::Held { by, expiry } => (by, expiry),
            Finding::Failed(error) => {
                self.failure = Some(error);
                (None, None)
            }
        };

        self.refusal = match access {
            Access::Permit(size) => {
                let before =
                    if let Some(Refusal::Semaphore { window, .. }) = self.refusal { window } else { usize::MAX };
                Some(Refusal::Semaphore {
                    size,
                    window: before.min(local + usize::from(is_outdated)),
                    is_growing: false,
                })
            }
            _ if is_outdated => return,
            _ => Some(self.refusal_of_lock(access, by.as_ref(), context.now)),
        };
        self.expiry = expiry.map_or(Moment::END, |expiry| expiry.after(EXPIRY_ROUNDING));

        let may_idle = matches!(by, Some(HeldBy::Record(_))) && self.poll_interval == QUEUE_RETRY_MAX;
        self.poll_at = if may_idle { Moment::END } else { self.next_poll(context) };
        if by.is_some() {
            self.holder = by;
        }
    }

    /// Handles the record that the poll of an idle lock has found on a quorum.
    pub(super) fn handle_idle_poll(&mut self, record: Option<Bytes>, now: Moment) {
        let is_unchanged =
            record.zip(self.holder.as_ref()).is_some_and(|(it, known)| known.is_same(&HeldBy::Record(it)));
        if self.is_idle() && !is_unchanged {
            self.poll_at = now;
        }
    }

    fn refusal_of_lock(&mut self, refused: Access, by: Option<&HeldBy>, now: Moment) -> Refusal {
        let has_changed_hands = by.zip(self.holder.as_ref()).is_some_and(|(by, known)| !by.is_same(known));
        if has_changed_hands && self.refusal.is_some() {
            self.bypassed_until = now.after(BYPASS_MEMORY);
            self.poll_interval = QUEUE_RETRY_FIRST;
        }

        let refuses_readers = refused == Access::Shared || matches!(by, Some(HeldBy::Record(_)));
        Refusal::Lock(if refuses_readers { Access::Exclusive } else { Access::Shared })
    }

    /// Exponential backoff with equal jitter.
    fn next_poll(&mut self, context: &Context) -> Moment {
        let mut interval = self.poll_interval;
        if self.bypassed_until <= context.now {
            self.poll_interval = (2 * interval).min(QUEUE_RETRY_MAX);
        } else if context.is_mute_among_others() {
            // Proxies whose notices work pause only briefly.
            interval = 2 * SHORT_PAUSE;
        }
        context.now.after(interval / 2 + context.jitter(interval / 2))
    }
}

impl<E> Finding<E> {
    pub(super) fn has_holder(&self) -> bool {
        matches!(self, Self::Held { by: Some(_), .. })
    }
}

impl HeldBy {
    /// Returns whether both describe the same acquisition, although a renewal may have rewritten the record.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Record(one), Self::Record(other)) => Token::grant_in(one) == Token::grant_in(other),
            _ => self == other,
        }
    }
}

impl fmt::Debug for HeldBy {
    /// Omits the record, which is enough to release the lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Record(_) => "Record(<redacted>)",
            Self::Readers => "Readers",
            Self::Permits => "Permits",
        })
    }
}
