//! Serves a crowd whose waiters all disconnect after the same time.
//!
//! If they arrive faster than the lock can change hands, each is first only for a moment, and leaves before its attempt
//! ends. A grant in order could not reach a distant client in time, so the order must yield. After its head has
//! disconnected, a line *probes* the lock. If that stays free while the front of the queue keeps leaving, the line has
//! *stalled*, and its youngest waiter *passes* the others.
//!
//! Such a crowd gets one or two grants a second, if each client stays for about five round trips. It gets several times
//! as many with a `WAIT` that ends before its clients give up. A grant in order can still cross its client's
//! disconnect, and then blocks the lock for its ttl.

use core::time::Duration;

use super::exchange::{Chore, Context};
use super::line::Prospect;
use super::vacancy::{Finding, HeldBy};
use super::{Access, Name, Queues, State, Waiter, WaiterId};
use crate::lock::{Arrival, Moment};

/// The pause between probes, beyond a round trip.
const PROBE_PAUSE: Duration = Duration::from_millis(250);
/// Two do only if both find no record: the first may find a holder that expires just before the second.
const PROBES_NEEDED: u32 = 3;
/// By then a waiter has passed, unless the youngest ones need another key that is blocked.
const PROBES_UNTIL_COOLDOWN: u32 = PROBES_NEEDED + 2;
/// A waiter that is this much younger than the first has the time for an attempt.
const AMPLE_LEAD: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Stall {
    watch: Option<Watch>,
    /// This proxy's other waiters make no attempt meanwhile.
    pub(super) passing: Option<WaiterId>,
}

/// What the probes have found since the last grant or release.
#[derive(Debug)]
struct Watch {
    access: Access,
    probes: u32,
    /// [`Moment::END`] while one is in flight.
    probe_at: Moment,
    /// What the last has found, and when the first waiter at any proxy had arrived.
    holder: Option<HeldBy>,
    front: Arrival,
}

impl Stall {
    pub(super) fn handle_disconnect(&mut self, access: Access, now: Moment) {
        // The lock usually changes hands before the first probe is due.
        let probe_at = now.after(PROBE_PAUSE / 2);
        self.watch.get_or_insert(Watch { access, probes: 0, probe_at, holder: None, front: Arrival(0) });
    }

    /// Handles a grant, a release, or the last waiter's departure.
    pub(super) fn reset(&mut self) {
        self.watch = None;
    }

    fn has_stalled(&self) -> bool {
        self.watch.as_ref().is_some_and(|watch| watch.probes >= PROBES_NEEDED)
    }

    pub(super) fn probe_at(&self) -> Moment {
        self.watch.as_ref().map_or(Moment::END, |watch| watch.probe_at)
    }

    pub(super) fn probe_if_due(&mut self, name: &Name, context: &mut Context) {
        if let Some(watch) = self.watch.as_mut().filter(|it| it.probe_at <= context.now) {
            watch.probe_at = Moment::END;
            context.chores.push(Chore::Probe(name.resource.clone(), watch.access));
        }
    }
}

impl<W: Clone, E: Clone> Queues<W, E> {
    /// Handles what a probe has found.
    pub fn handle_probe(&mut self, name: &Name, finding: Finding<E>) {
        let Context { now, round_trip, .. } = self.context;
        let Some(line) = self.lines.get_mut(name) else { return };
        let Some(last) = line.stall.watch.take_if(|it| it.probe_at == Moment::END) else { return };

        let holder = match finding {
            Finding::Free => None,
            Finding::Held { by, .. } => by,
            Finding::Failed(_) => return self.sync(name),
        };

        // The records of abandoned attempts come and go, so only the same one twice shows a holder.
        let is_held = holder.as_ref().zip(last.holder.as_ref()).is_some_and(|(it, before)| it.is_same(before));
        let has_stayed_free = last.probes > 0 && last.holder.is_none() && holder.is_none();
        let probes = (last.probes + 1).max(if has_stayed_free { PROBES_NEEDED } else { 0 });

        let new_front = line.earliest_arrival(now).filter(|front| *front > last.front);
        if let Some(front) = new_front.filter(|_| !is_held) {
            let probe_at = now.after(PROBE_PAUSE + round_trip);
            line.stall.watch = Some(Watch { probes, probe_at, holder, front, ..last });
            if probes >= PROBES_UNTIL_COOLDOWN {
                self.start_cooldowns(core::slice::from_ref(name));
            }
        }
        self.sync(name);
    }

    pub(super) fn is_passing(&self, waiter: &Waiter<W>) -> bool {
        self.lines_of(waiter.reserved()).any(|line| line.stall.passing == Some(waiter.rank.id))
    }

    /// Follows every change of a line.
    pub(super) fn choose_passing(&mut self, name: &Name) {
        let Some(stall) = self.lines.get_mut(name).map(|line| &mut line.stall) else { return };
        let has_stalled = stall.has_stalled();

        // A new waiter may be busy with a take-over until after the next has joined.
        stall.passing = stall.passing.filter(|id| match self.waiters.get(id).map(|waiter| waiter.state) {
            Some(State::InFlight(_)) => true,
            Some(State::Awake) => has_stalled,
            _ => false,
        });
        if !has_stalled || stall.passing.is_some() {
            return;
        }

        let Some(id) = self.youngest_that_may_pass(name) else { return };
        self.lines.entry(name.clone()).and_modify(|line| line.stall.passing = Some(id));
        self.waiters.entry(id).and_modify(|waiter| waiter.wake(&mut self.woken));
    }

    fn youngest_that_may_pass(&self, name: &Name) -> Option<WaiterId> {
        let now = self.context.now;
        let line = self.lines.get(name)?;
        let waiter = self.waiters.get(&line.last()?)?;
        let listed = waiter.rank.listed;

        // The first waiter is about to leave. A grant that crosses its client's disconnect blocks the lock for a ttl.
        let lead_needed = now.since(waiter.joined_at).min(AMPLE_LEAD);
        let has_time = listed.arrival > line.earliest_arrival(now)?.after(lead_needed);

        // It passes nobody in the lines of its other keys, unless those have stalled too.
        let is_open = |name| match self.lines.get(name).filter(|line| line.stall.has_stalled()) {
            Some(line) => line.vacancy.prospect(listed.access, 0, 0, now) != Prospect::Held,
            None => matches!(self.prospect(name, waiter.rank), Prospect::Free(_)),
        };
        let may_attempt = matches!(waiter.state, State::Asleep | State::Awake)
            && line.paused_until <= now
            && waiter.names.iter().all(is_open)
            && !self.context.has_sign_before(name, listed);
        (has_time && may_attempt).then_some(waiter.rank.id)
    }
}
