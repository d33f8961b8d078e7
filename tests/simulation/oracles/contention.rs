//! "A null is true", and "waiters are served in order".

use redlock_locks::limits::ATTEMPTS_DEFAULT;
use redlock_locks::lock::{Sharer, Token};

use super::promptness::SIGN;
use super::records::Record;
use super::truth::PATIENCE;
use super::{Excuse, Key, Lock, Oracle, Reply, Request, Standing};
use crate::clients::{Client, Kind};
use crate::hosts::{Hosts, MEMBERS, NONE};
use crate::schedule::Ms;
use crate::world::World;

/// "A retry with the same `OWNER` within 10 s keeps its place."
const PLACE_KEPT: Ms = 10_000;
/// "If a lock stays free for 250 ms while its first waiters disconnect".
const STALL: Ms = 250;
/// A record that stays for this long belongs to no attempt in progress.
pub(super) const LASTING: Ms = 500;

impl Request {
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        let kinds = [self.client.kind, other.client.kind];
        kinds != [Kind::Shared; 2] && (kinds[0] == Kind::Permit) == (kinds[1] == Kind::Permit)
    }

    /// Whether a record under the lock's own name keeps this request out.
    pub(super) fn is_refused_by(&self, record: &Record) -> bool {
        let own = match self.client.kind {
            Kind::Shared => Sharer::Reader,
            Kind::Permit => Sharer::Permit(Some(self.client.permits().into())),
            _ => return true,
        };
        !record.value.ends_with(b".shared") || Sharer::of(&record.value) != own
    }

    fn overlaps(&self, from: Ms, until: Ms) -> bool {
        from <= self.answered && self.asked <= until
    }

    /// Returns within how much time two requests have no order.
    pub(super) fn tolerance(&self, other: &Self) -> Ms {
        50 + 2 * self.round_trip.max(other.round_trip)
    }
}

impl World {
    pub(super) fn watch_requests(&mut self) {
        self.ledger.open.clone().into_iter().for_each(|request| self.watch_request(request));
    }

    pub(super) fn watch_request(&mut self, id: usize) {
        let process = &self.processes[self.ledger.requests[id].process];
        let sight = &process.sight;
        let set = &self.truth.sets[process.settings.set];
        let recent = self.now.saturating_sub(process.reconnection());
        let is_back = |it: usize| {
            (sight.slow_at[it] < recent || sight.slow_at[it] <= process.started)
                && set.members[it].recovered_at.max(set.listed_at) < recent
        };
        let present = (sight.prompt & set.at_least(Standing::Sound)).filter(is_back);
        let is_troubled = if self.setup.is_routine {
            process.has_failed(self.now, self.now)
        } else {
            present.count() < self.quorum(process) || sight.troubled_at >= recent || !process.is_serving()
        };
        let quorum = (set.listed, self.quorum(process));
        let can_grant = !is_troubled && sight.excuse.is_none();
        let request = &mut self.ledger.requests[id];
        request.quorum = quorum;
        request.round_trip = request.round_trip.max(sight.round_trip);
        request.absent = request.absent | set.listed & !present;
        request.is_troubled |= is_troubled;
        request.lacks_notices |= self.network.notices_denied_until[process.host] > recent;
        if !can_grant {
            request.troubled_at = self.now;
        }
        if request.client.wait > 0 {
            self.watch_waiter(id, can_grant);
        }
    }

    /// A wait may end late by an attempt, which counts late votes, and by the time to tell a leftover from a rival.
    pub(super) fn check_deadline(&mut self, id: usize) {
        let request = &self.ledger.requests[id];
        let wait = request.client.wait;
        let process = &self.processes[request.process];
        let is_disturbed =
            request.absent != NONE || self.recent_steps(process.settings.set).next().is_some() || self.service_time > 0;
        let allowed = LASTING + 200 + 12 * request.round_trip + if is_disturbed { 3 * PATIENCE } else { 0 };
        let allowed = allowed + self.stale_turn(request);
        let took = self.now - request.asked;
        // A frozen proxy answers when it wakes.
        let is_timed = wait > 0 && !process.has_failed(request.asked, self.now);
        if is_timed && (took > wait + allowed || took < wait && request.reply == Reply::Null) {
            self.judge(
                Oracle::Deadline,
                Some(request.client.lock),
                None,
                format!("request {id} waits {took} ms instead of {wait}"),
            );
        }
    }

    /// Returns for how long a request for a permit may wait for the turn that its owner has left at a failed proxy.
    pub(super) fn stale_turn(&self, request: &Request) -> Ms {
        let is_dropped = |(_, it): (usize, &Request)| {
            let has_failed = self.processes[it.process].has_failed(it.asked, it.answered);
            (it.reply == Reply::Dropped || has_failed) && it.has_owner_of(request)
        };
        let awaits_turn = request.client.kind == Kind::Permit
            && request.client.takes_over()
            && self.ledger.requests_for(request.client.lock).any(is_dropped);
        if awaits_turn { 2 * self.processes[request.process].settings.node_timeout } else { 0 }
    }

    /// Returns when the first of the retries that lead to a request arrived. `counts` selects the failures.
    fn place(&self, id: usize, counts: impl Fn(&Request) -> bool) -> Ms {
        let mut request = &self.ledger.requests[id];
        let Client { lock, wait, .. } = request.client;
        while let Some(earlier) = request.previous[lock - request.client.lock].filter(|_| wait > 0) {
            let earlier = &self.ledger.requests[earlier];
            if !counts(earlier) || earlier.answered.saturating_add(PLACE_KEPT) < request.asked {
                break;
            }
            request = earlier;
        }
        request.asked
    }

    /// The earliest place that a request may have.
    pub(super) fn best_place(&self, id: usize) -> Ms {
        self.place(id, |it| !matches!(it.reply, Reply::Granted(grant) if self.ledger.grants[grant].until > 0))
    }

    pub(super) fn check_order(&mut self, grant: usize) {
        let id = self.ledger.grants[grant].request;
        let later = self.ledger.request_of(grant);
        let is_ahead = |(other, waiter): &(usize, &Request)| {
            // A retry may have got its place at another proxy.
            let is_local = waiter.process == later.process && self.best_place(id) == later.asked;
            let tolerance = if is_local { 0 } else { waiter.tolerance(later) };
            let is_settled = waiter.asked + 2 * waiter.tolerance(later) < self.ledger.grants[grant].started;
            let is_kept = |it: &Request| {
                is_settled
                    && it.reply == Reply::Closed
                    && it.asked + it.tolerance(later) < it.answered
                    && !it.is_troubled
                    && !it.lacks_notices
            };
            let kept = self.place(*other, is_kept) + waiter.tolerance(later);
            kept.min(waiter.asked + tolerance) < self.best_place(id)
        };
        // Between its turns, a waiter for several keys reserves only one of them.
        let is_in_the_way = |it: &Request| it.client.locks().all(|lock| later.client.locks().contains(&lock));
        let is_waiting =
            |it: &Request| it.answered > self.now && self.now < it.asked + it.client.wait && it.conflicts_with(later);
        let waiters = later
            .client
            .locks()
            .flat_map(|lock| self.ledger.requests_for(lock))
            .filter(|(_, it)| is_waiting(it) && !it.has_left && is_in_the_way(it));
        let has_waiters = waiters.clone().next().is_some();
        let passed = waiters.filter(is_ahead).collect::<Vec<_>>();
        // A waiter that may be passed over needs no permit.
        let unexcused =
            passed.iter().filter(|(_, waiter)| self.grounds_for_passing(grant, waiter, usize::MAX).is_none()).count();
        let excuses = passed.iter().map(|(other, waiter)| (self.grounds_for_passing(grant, waiter, unexcused), *other));
        if let Some((excuse, waiter)) = excuses.min() {
            self.judge(
                Oracle::Order,
                Some(later.client.lock),
                excuse,
                format!("request {id} overtakes request {waiter}"),
            );
        } else if has_waiters {
            self.verdict.count("grants in order");
        }
    }

    fn grounds_for_passing(&self, grant: usize, waiter: &Request, waiters: usize) -> Option<Excuse> {
        let later = self.ledger.request_of(grant);
        let grant = &self.ledger.grants[grant];
        let owner = Token::owner_in(grant.token.as_bytes());
        let is_remote = waiter.process != later.process;
        let is_previous =
            |it: &Record| !grant.owns(&it.value) && Token::owner_in(&it.value) == owner && later.asked <= it.until;
        let is_previous = |it: &Record| {
            is_previous(it)
                && (it.from <= later.asked
                    || it.writer.is_none_or(|by| by.process != later.process)
                    || self.ledger.grant_of(&it.value).is_some())
        };
        let is_held = |key: &Key| {
            let grants = self.ledger.locks.get(key).into_iter().flat_map(|lock| &lock.held);
            grants.into_iter().any(|it| {
                // A rival that it cannot know of yet may take a permit between this request's read and its attempt.
                let holder = self.ledger.request_of(*it);
                // One without `WAIT` is in no queue, however long it has been trying.
                let is_unknown = holder.client.wait == 0 || later.asked <= holder.asked + holder.tolerance(later);
                let known_at = holder.answered.saturating_add(if is_unknown { later.round_trip } else { 0 });
                self.ledger.grants[*it].is_relied_on(self.now) && known_at < grant.started
            })
        };
        let free_permits = later.client.keys().filter(|key| key.permit.is_some() && !is_held(key)).count();
        let has_left_before = |(_, it): (usize, &Request)| {
            it.has_owner_of(later) && !it.is_granted() && it.asked < waiter.asked && it.client.wait > 0
        };
        let is_failed_first = |(_, it): (usize, &Request)| {
            (it.reply == Reply::Dropped || it.is_troubled)
                && it.client.wait > 0
                && it.overlaps(later.asked.saturating_sub(2_000), waiter.asked)
        };
        let may_have_old_place = later.is_troubled && self.ledger.requests_for(later.client.lock).any(has_left_before);
        Excuse::first([
            (
                later.client.takes_over()
                    && grant.keys.iter().any(|key| self.ledger.locks[key].all_records().any(is_previous)),
                Excuse::TakeOver,
            ),
            (is_remote && waiter.is_troubled && self.setup.is_routine, Excuse::OwnProxyFailed),
            (is_remote && (waiter.lacks_notices || later.lacks_notices), Excuse::NoNotices),
            (
                is_remote
                    && (self.setup.is_routine
                        || later.client.wait == 0
                        || self.ledger.requests_for(later.client.lock).any(is_failed_first))
                    && later.asked < self.processes[later.process].started + 1_000 + later.tolerance(waiter),
                Excuse::YoungProxy,
            ),
            (free_permits > waiters, Excuse::SparePermits),
            (self.follows_stall(later, waiter, grant.started), Excuse::Stalled),
            (is_remote && (waiter.is_troubled || later.is_troubled), Excuse::ProxyInTrouble),
            (may_have_old_place, Excuse::ProxyInTrouble),
            (waiter.is_troubled && waiter.client.ttl <= waiter.round_trip, Excuse::ShortTtl),
        ])
        // Proxies that use different servers get none of each other's notices.
        .or(self
            .uncovered(self.processes[later.process].settings.set, waiter.asked)
            .filter(|it| is_remote && matches!(it, Excuse::ReplacedServers | Excuse::QuarantineOff)))
    }

    /// Whether a lock of `waiter` had stayed free shortly before the attempt of `later`, and a client had disconnected.
    fn follows_stall(&self, later: &Request, waiter: &Request, started: Ms) -> bool {
        let capacity = if later.client.kind == Kind::Permit { later.client.permits().into() } else { 1 };
        // Its proxy may learn of another's grant only by the next read.
        let earliest = started.saturating_sub(STALL + 4 * later.round_trip);

        waiter.client.locks().any(|lock| {
            let rivals = || self.ledger.requests_for(lock).map(|(_, it)| it);
            let has_quit = |it: &Request| it.has_left && it.answered <= started && started < it.answered + 3_000;
            let was_free_until = |until: Ms| {
                let holds = |it: &&Request| match it.reply {
                    Reply::Granted(grant) => it.answered < until && until < self.freed_at(grant).saturating_add(STALL),
                    _ => false,
                };
                rivals().filter(holds).count() < capacity
            };
            rivals().any(has_quit) && (earliest..=started).step_by(10).any(was_free_until)
        })
    }

    /// Runs at the end, when it is known which attempts were granted and how long each record stayed.
    pub(super) fn check_nulls(&mut self) {
        let now = self.now;
        for id in 0..self.ledger.requests.len() {
            let null = &self.ledger.requests[id];
            if null.reply != Reply::Null {
                continue;
            }
            let blocks = |is_taken: &dyn Fn(Key) -> bool| {
                null.client.keys().filter(|key| is_taken(*key)).count()
                    >= if null.client.kind == Kind::Permit { null.client.permits().into() } else { 1 }
            };
            if blocks(&|key| self.was_held(null, key)) || self.met_waiter(id, |waiter| waiter.tolerance(null)) {
                self.verdict.count("true nulls");
                continue;
            }
            if self.met_other_kind(null) {
                self.verdict.count("nulls for another kind");
                continue;
            }
            let is_lasting = |it: &Record| it.until - it.from >= LASTING || self.ledger.grant_of(&it.value).is_some();
            let is_multi = |it: &Record| is_lasting(it) || Token::keys_of(&it.value) != 1;
            let lingers = |it: &Request| {
                if it.is_troubled || null.is_troubled || it.reply == Reply::Dropped { 2 * PATIENCE } else { 0 }
            };
            let is_unheard = |it: &Request| if it.lacks_notices || null.lacks_notices { 2 * PATIENCE } else { 0 };
            let excuse = Excuse::first([
                (blocks(&|key| self.was_held(null, key) || self.met_failing_winner(null, key)), Excuse::FailingWinner),
                (self.met_orphaned_sign(null), Excuse::Orphan),
                (
                    blocks(&|key| self.was_held(null, key) || self.was_blocked(null, key, is_lasting)),
                    Excuse::LastingRecords,
                ),
                (self.was_name_blocked(null, is_lasting), Excuse::LastingRecords),
                (self.processes[null.process].settings.attempts < ATTEMPTS_DEFAULT, Excuse::AttemptsLimited),
                (blocks(&|key| self.was_blocked(null, key, is_multi)), Excuse::FailingMultiLock),
                (self.met_waiter(id, lingers), Excuse::ProxyInTrouble),
                (self.met_waiter(id, is_unheard), Excuse::NoNotices),
            ]);
            self.now = null.answered;
            self.judge(
                Oracle::TrueNull,
                Some(null.client.lock),
                excuse,
                format!("request {id} met no holder and no waiter"),
            );
        }
        self.now = now;
    }

    fn was_held(&self, null: &Request, key: Key) -> bool {
        self.holders_during(null, key).any(|holder| null.conflicts_with(holder))
    }

    fn met_other_kind(&self, null: &Request) -> bool {
        let keys = self.ledger.locks.range(Key::of(null.client.lock)..Key::of(null.client.lock + 1));
        keys.flat_map(|(key, _)| self.holders_during(null, *key))
            .any(|holder| holder.client.disagrees_with(&null.client))
    }

    fn was_name_blocked(&self, null: &Request, counts: impl Fn(&Record) -> bool) -> bool {
        let is_in_the_way = |it: &Record| null.is_refused_by(it) && counts(it);
        null.client.kind == Kind::Permit && self.was_blocked(null, Key::of(null.client.lock), is_in_the_way)
    }

    /// Returns the requests whose grants had `key` at some time while `null` ran.
    fn holders_during(&self, null: &Request, key: Key) -> impl Iterator<Item = &Request> {
        self.ledger.locks.get(&key).into_iter().flat_map(|lock| &lock.grants).filter_map(move |id| {
            let grant = &self.ledger.grants[*id];
            let request = self.ledger.request_of(*id);
            let end =
                grant.released.unwrap_or(grant.until.max(request.answered.saturating_add(request.client.reply_delay)));
            // A holder that has crashed keeps its lock until the records expire.
            let has_crashed = grant.until > 0 && grant.ended.is_none() && end < null.asked;
            let records = || self.ledger.locks[&key].all_records().filter(|it| grant.owns(&it.value));
            let end = if has_crashed && self.setup.is_routine {
                records().map(|it| it.until).fold(end, Ms::max)
            } else {
                end
            };
            null.overlaps(grant.started, end.saturating_add(request.round_trip)).then_some(request)
        })
    }

    fn was_blocked(&self, null: &Request, key: Key, counts: impl Fn(&Record) -> bool) -> bool {
        let records = self.ledger.locks.get(&key).into_iter().flat_map(Lock::all_records);
        let blocked: Hosts =
            records.filter(|it| null.overlaps(it.from, it.until) && counts(it)).map(|it| it.server % MEMBERS).collect();
        let (listed, needed) = null.quorum;
        blocked != NONE && (listed & !blocked & !null.absent).count() < needed
    }

    /// Whether an attempt that was not granted had records on a majority, for each of its keys.
    fn met_failing_winner(&self, null: &Request, key: Key) -> bool {
        let Some(lock) = self.ledger.locks.get(&key) else { return false };
        let records = lock.all_records().filter(|it| null.overlaps(it.from, it.until + null.round_trip));
        let is_on_majority = |one: &Record, lock: &Lock| {
            let same = lock.all_records().filter(|it| Token::grant_in(&it.value) == Token::grant_in(&one.value));
            same.count() > null.quorum.0.count() / 2
        };
        let has_all_keys = |one: &Record| {
            self.ledger.locks.values().filter(|lock| is_on_majority(one, lock)).count() >= Token::keys_of(&one.value)
        };
        records.filter(|it| self.ledger.grant_of(&it.value).is_none() && is_on_majority(it, lock)).any(has_all_keys)
    }

    /// Whether a reader may have met the sign of a writer that had waited for a second when its proxy failed.
    fn met_orphaned_sign(&self, null: &Request) -> bool {
        let has_left_sign = |(_, writer): (usize, &Request)| {
            let signed = writer.asked + 1_000;
            let has_signed = writer.client.wait > 0 && writer.conflicts_with(null) && signed <= writer.answered;
            let has_failed = self.processes[writer.process].has_failed(signed, writer.answered.min(null.answered));
            has_signed && has_failed && null.overlaps(signed, writer.answered.saturating_add(SIGN))
        };
        null.client.kind == Kind::Shared
            && null.client.locks().flat_map(|lock| self.ledger.requests_for(lock)).any(has_left_sign)
    }

    /// `lag` is the time that the news of a waiter's arrival or departure may take.
    fn met_waiter(&self, id: usize, lag: impl Fn(&Request) -> Ms) -> bool {
        let null = &self.ledger.requests[id];
        null.client.locks().flat_map(|lock| self.ledger.requests_for(lock)).any(|(other, waiter)| {
            (other != id
                && waiter.client.wait > 0
                && waiter.conflicts_with(null)
                && null.overlaps(waiter.asked, waiter.answered.saturating_add(lag(waiter))))
                && self.best_place(other) <= null.asked + lag(waiter)
        })
    }
}
