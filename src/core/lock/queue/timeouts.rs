//! The end of a wait, which must not keep a free lock from those behind.
//!
//! In a crowd with equal waits, each waiter is first only for the moment before its timeout, and may not learn of that in
//! time. So a proxy's first waiter is not refused a lock that may be free. It becomes *overdue*, and outlasts the waiters
//! ahead that have timed out too.
//!
//! After its null, a waiter with an owner *lingers* in its place, since the packages repeat their `WAIT`. That keeps
//! readers from joining the holders ahead of a writer, and spares an idle line its notices.
//!
//! A wait does not end with null before it has seen a holder, an earlier waiter or lasting records. So a short wait can
//! take as long as a request without `WAIT`. An overdue waiter stays for about 500 ms and two round trips, and a
//! lingering one for 250 ms.

use alloc::sync::Arc;
use core::time::Duration;

use super::line::Line;
use super::notice::Departure;
use super::{Access, Name, Queues, State, Timer, Waiter, WaiterId};
use crate::limits::QUEUE_POSITION_TTL;
use crate::lock::Moment;

pub(super) const LINGER: Duration = Duration::from_millis(250);
/// After a waiter has lingered in vain, a line keeps no key free for an `RMLOCK` between its turns for this long.
const DISTRUST: Duration = Duration::from_secs(2);

impl<W: Clone, E: Clone> Queues<W, E> {
    /// Handles a waiter's timeout. Returns whether it has become overdue.
    pub fn handle_deadline(&mut self, id: WaiterId) -> bool {
        let Some(waiter) = self.waiters.get(&id) else { return false };
        // An overdue writer is about to be refused if readers hold the lock, which a reader can join.
        let is_gone = |other| match self.waiters.get(&other).map(|it| it.state) {
            Some(State::Overdue) => waiter.rank.listed.access == Access::Shared,
            state => matches!(state, Some(State::Lingering(_))),
        };
        let may_be_next =
            self.lines_of(waiter.reserved()).all(|line| line.may_be_next(waiter.rank, is_gone, &self.context));

        if may_be_next && let Some(waiter) = self.waiters.get_mut(&id) {
            waiter.state = State::Overdue;
            self.reserve(id);
        }
        may_be_next
    }

    pub(super) fn linger(&mut self, id: WaiterId) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        let until = self.context.now.after(LINGER);
        waiter.state = State::Lingering(until);
        self.timers.insert((until, Timer::Waiter(id)));

        let names = Arc::clone(&waiter.names);
        for name in names.iter() {
            if let Some(line) = self.lines.get_mut(name) {
                line.lingering.insert(id);
                line.idle_since = self.context.events;
            }
        }
        self.reserve(id);
        self.sync_all(&names);
    }

    /// Ends the lingering in a line whose lock may be free, except for the waiters that would starve without it.
    pub(super) fn cut_lingering_short(&mut self, name: &Name) {
        let Some(line) = self.lines.get_mut(name).filter(|line| !line.is_idle(name, &self.context)) else { return };
        let has_readers = line.vacancy.has_readers();
        let expects_retries = line.expects_retries_from <= self.context.now;
        let may_starve = |it: &Waiter<W>| {
            let awaits_readers = has_readers && it.rank.listed.access == Access::Exclusive;
            let awaits_turn = expects_retries && it.names.len() > 1;
            awaits_readers || awaits_turn || it.turns.has_turn()
        };

        for id in core::mem::take(&mut line.lingering) {
            if !self.waiters.get(&id).is_some_and(may_starve) {
                self.end_lingering(id);
            }
        }
    }

    pub(super) fn end_lingering(&mut self, id: WaiterId) {
        let Some(State::Lingering(until)) = self.waiters.get(&id).map(|waiter| waiter.state) else { return };
        let lingered = LINGER.saturating_sub(until.since(self.context.now));
        self.remove(id, QUEUE_POSITION_TTL.saturating_sub(lingered));
    }
}

impl<E> Line<E> {
    /// Handles a waiter's departure from any proxy. The time for which its place is kept shows how long it has lingered.
    pub(super) fn note_departure(&mut self, Departure { kept_for, .. }: Departure, now: Moment) {
        if kept_for + LINGER == QUEUE_POSITION_TTL {
            self.expects_retries_from = now.after(DISTRUST);
        }
    }
}
