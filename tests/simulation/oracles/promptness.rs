//! "A request is delayed only by holders and earlier waiters with which it conflicts."

use std::collections::BTreeMap;

use super::contention::LASTING;
use super::records::Record;
use super::{Key, Lock, Oracle, Request};
use crate::clients::Kind;
use crate::schedule::{EVER, Ms};
use crate::world::{Process, World};

/// A free lock is found by the next poll, and a dead proxy is passed over about as soon. Either may follow a linger.
const NOTICING: Ms = 1_600;
const ROUND_TRIPS: u64 = 12;
/// A dead writer's sign keeps readers out for this long.
pub(super) const SIGN: Ms = 3_000;
const FIRST_TURN: Ms = 250;

impl World {
    /// Checks that a waiter has had a reason to wait recently.
    pub(super) fn watch_waiter(&mut self, id: usize, can_grant: bool) {
        let request = &self.ledger.requests[id];
        let set = self.processes[request.process].settings.set;
        let can_grant = can_grant && !self.has_stale_round_trip(&self.processes[request.process]);
        let allowed = NOTICING + ROUND_TRIPS * request.round_trip + self.held_back(set) + self.stale_turn(request);
        if can_grant && self.now <= request.asked.max(request.blocked_at) + allowed {
            return;
        }

        let held_until = if can_grant { self.held_until(request) } else { self.now };
        let was_held = self.now <= held_until.saturating_add(allowed / 2);
        let blocked_at = if was_held { held_until } else { held_until.max(self.reserved_until(id)) };
        let lock = request.client.lock;
        self.ledger.requests[id].blocked_at = blocked_at.min(self.now);
        if self.now > blocked_at.saturating_add(allowed) {
            self.judge(Oracle::Promptness, Some(lock), None, format!("request {id} waits for a free lock"));
            self.ledger.requests[id].blocked_at = self.now;
        } else if can_grant {
            self.verdict.count("waits with a reason");
        }
    }

    /// A proxy takes *R* from its latest probes, so its queues stay slow for a while after a majority has become fast again.
    fn has_stale_round_trip(&self, Process { sight, settings, .. }: &Process) -> bool {
        let set = &self.truth.sets[settings.set];
        let was_slow = |it: usize| {
            sight.away_at[it] < sight.slow_at[it] && self.now < sight.slow_at[it] + 5 * settings.probe_interval
        };
        set.listed.filter(was_slow).count() >= set.majority()
    }

    /// Returns until when records that outlived their attempt were in the request's way.
    fn held_until(&self, request: &Request) -> Ms {
        let ends = request.client.keys().map(|key| self.record_ends(request, key).max().unwrap_or(0));
        if request.client.kind != Kind::Permit {
            return ends.max().unwrap_or(0);
        }
        self.record_ends(request, Key::of(request.client.lock)).chain(ends.min()).max().unwrap_or(0)
    }

    fn record_ends(&self, request: &Request, key: Key) -> impl Iterator<Item = Ms> {
        let conflicts = move |it: &&Record| key.permit.is_some() || request.is_refused_by(it);
        let is_held =
            |it: &&Record| it.until.min(self.now) - it.from >= LASTING || self.ledger.grant_of(&it.value).is_some();
        let records = self.ledger.locks.get(&key).into_iter().flat_map(Lock::all_records);
        records.filter(conflicts).filter(is_held).map(|it| it.until)
    }

    /// Returns until when an earlier waiter may have reserved one of the request's keys.
    fn reserved_until(&self, id: usize) -> Ms {
        let request = &self.ledger.requests[id];
        let mut turn_ends = BTreeMap::new();
        let end = |(other, waiter): (usize, &Request)| {
            let may_leave_sign =
                waiter.is_troubled || self.processes[waiter.process].has_failed(waiter.asked, self.now);
            let has_sign = request.client.kind == Kind::Shared && may_leave_sign;

            // Between its turns it waits for a key that is held, if only by other readers.
            let common = waiter.client.keys().filter(|key| request.client.locks().contains(&key.lock));
            let awaited_until =
                common.flat_map(|key| self.record_ends(waiter, key)).max().unwrap_or(0).min(waiter.answered);
            self.turn_end(other, &mut turn_ends).max(awaited_until).saturating_add(if has_sign { SIGN } else { 0 })
        };
        let is_earlier = |(other, waiter): &(usize, &Request)| {
            self.best_place(*other) <= request.asked + waiter.tolerance(request)
                || waiter.lacks_notices
                || waiter.is_troubled
        };
        self.rival_waiters(id).filter(is_earlier).map(end).max().unwrap_or(0)
    }

    /// Returns until when a waiter may have had its turn. With one key, that is while it waits.
    fn turn_end(&self, id: usize, known: &mut BTreeMap<usize, Ms>) -> Ms {
        if let Some(end) = known.get(&id) {
            return *end;
        }
        let waiter = &self.ledger.requests[id];
        if waiter.client.more_locks == 0 || waiter.answered < self.now {
            return waiter.answered;
        }

        // A turn begins when a key comes to it: from a holder, or from an earlier waiter.
        let place = self.best_place(id);
        let from_holders =
            waiter.client.keys().flat_map(|key| self.record_ends(waiter, key)).filter(|at| *at <= self.now);
        let from_waiters = self.rival_waiters(id).filter_map(|(other, rival)| {
            if rival.answered <= self.now {
                return Some(rival.answered);
            }
            (rival.client.more_locks > 0 && (self.best_place(other), other) < (place, id))
                .then(|| self.turn_end(other, known))
        });
        let began = from_holders.chain(from_waiters).fold(place.max(waiter.troubled_at), Ms::max);

        // Turns double, so each is at most as long as all before it and the first.
        *known.entry(id).or_insert(EVER.min(began + (began - place) + FIRST_TURN + 4 * waiter.round_trip))
    }

    fn rival_waiters(&self, id: usize) -> impl Iterator<Item = (usize, &Request)> {
        let request = &self.ledger.requests[id];
        let place = self.best_place(id);
        let requests = request.client.locks().flat_map(|lock| self.ledger.requests_for(lock));
        requests.filter(move |(other, it)| {
            let is_own_retry = *other == id || it.client == request.client && it.answered <= request.asked;
            !is_own_retry
                && it.client.wait > 0
                && it.conflicts_with(request)
                && place <= it.answered.saturating_add(SIGN)
        })
    }
}
