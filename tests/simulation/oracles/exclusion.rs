//! "A lock has at most one holder."
//!
//! Replies show a fault only if a rival happens to meet it. So after every command, this also looks for a quorum of
//! servers that a rival *could* get. After a clock step, an eviction or a failover, that depends on what the proxies
//! have seen, so real rivals are sent instead.

use redlock_locks::primary::MarkerState;
use redlock_locks::settings::Quarantine;

use super::{Excuse, Key, Oracle};
use crate::clients::{Client, Kind};
use crate::hosts::{Hosts, MEMBERS, SERVERS};
use crate::schedule::Ms;
use crate::world::World;

const RIVAL_INTERVAL: Ms = 200;

impl World {
    /// `later` has got a validity while `earlier` is relied on.
    pub(super) fn check_rivalry(&mut self, earlier: usize, later: usize) {
        let [one, other] = [earlier, later].map(|grant| &self.ledger.grants[grant]);
        if one.token.is_shared() && other.token.is_shared() {
            return self.verdict.count("readers side by side");
        }
        if self.ledger.request_of(earlier).has_owner_of(self.ledger.request_of(later)) {
            self.verdict.count("take-overs");
            self.ledger.grants[earlier].ended = Some(self.ledger.request_of(later).asked);
            return self.ledger.grants[later].replaced.push(earlier);
        }
        let what = format!("{other} is valid {} ms before the end of {one}", one.until - self.now);
        let excuse = self.explain_overlap(earlier, later).or_else(|| self.explain_overlap(later, earlier));
        let excuse = excuse.or_else(|| self.explain_long_overlap(earlier, later));
        self.report_exposure(earlier, excuse.or_else(|| self.explain_long_overlap(later, earlier)), what);
    }

    /// A name has one kind of holder, although a permit has a key of its own.
    pub(super) fn check_kinds(&mut self, id: usize) {
        let client = self.ledger.request_of(id).client;
        let disagrees = |other: &usize| {
            self.ledger.grants[*other].is_relied_on(self.now)
                && self.ledger.request_of(*other).client.disagrees_with(&client)
        };
        for other in self.ledger.held.iter().copied().filter(disagrees).collect::<Vec<_>>() {
            self.check_rivalry(other, id);
        }
    }

    /// Compares expiry times, so a record that will expire too early is found when it is written.
    pub(super) fn check_protection(&mut self, key: Key) {
        for id in self.ledger.locks[&key].held.clone() {
            let grant = &self.ledger.grants[id];
            if grant.lapses.is_open_to_shorter {
                continue;
            }

            if self.truth.has_hidden_losses {
                self.send_rivals(id);
            } else if let Some(servers) = self.open_quorum(id, key, grant.until - 1) {
                let what = format!(
                    "a rival can get {servers:?} within the {} ms that {grant} has left",
                    grant.until - self.now
                );
                self.report_exposure(id, self.explain_exposure(id, servers, None), what);
            }
        }
    }

    pub(super) fn send_rivals(&mut self, id: usize) {
        if self.ledger.grants[id].lapses.is_open_to_shorter {
            return;
        }

        let is_due = |key: &Key| self.ledger.locks[key].rivals_sent + RIVAL_INTERVAL <= self.now;
        let mut keys = self.ledger.grants[id].keys.iter().copied().filter(|_| self.truth.has_hidden_losses);
        let Some(key) = keys.find(|key| is_due(key) && self.open_quorum(id, *key, self.now).is_some()) else { return };
        self.start_rivals(id, key, 0);
    }

    /// Asks every proxy for a key of this grant, with a long `ttl` or, for 0, a short one.
    pub(super) fn start_rivals(&mut self, id: usize, key: Key, ttl: Ms) {
        self.ledger.locks.entry(key).or_default().rivals_sent = self.now;
        let kind =
            Some(self.ledger.request_of(id).client.kind).filter(|kind| matches!(kind, Kind::Permit | Kind::Adopted));
        let more_permits = self.ledger.request_of(id).client.more_permits;
        let patience = (kind == Some(Kind::Adopted)).then_some(RIVAL_INTERVAL / 2);
        for proxy in self.serving(self.set_of(id)).map(|process| process.host).collect::<Vec<_>>() {
            let rival = Client { ttl, is_long: ttl > 0, ..Client::probe(key.lock, proxy) };
            Client { kind: kind.unwrap_or_default(), patience, more_permits, ..rival }.start(self);
        }
    }

    fn report_exposure(&mut self, grant: usize, excuse: Option<Excuse>, what: String) {
        // That limit leaves the lock closed to other rivals.
        let is_final = excuse != Some(Excuse::LongLockLost);
        if !self.ledger.grants[grant].is_reported {
            self.ledger.grants[grant].is_reported = is_final;
            self.judge(Oracle::Exclusion, Some(self.ledger.grants[grant].lock()), excuse, what);
        }
    }

    /// Returns servers that are marked as sound, are a quorum by their own records, and do not protect a grant at `at`.
    pub(super) fn open_quorum(&self, id: usize, key: Key, at: Ms) -> Option<Hosts> {
        let grant = &self.ledger.grants[id];
        let lock = &self.ledger.locks[&key];
        if grant.is_reported || !grant.is_relied_on(self.now) {
            return None;
        }
        let is_closed =
            |server| lock.records.iter().any(|it| it.server == server && at < it.until && self.closes(id, &it.value));
        let set = &self.truth.sets[lock.set];
        let open = (SERVERS & self.up).filter(|it| self.servers[it].master.is_none() && !is_closed(it));
        let members = |servers: Hosts| servers.iter().map(|server| server % MEMBERS).collect::<Hosts>();
        if self.any_proxy(lock.set, |it| it.quarantine == Quarantine::Off) {
            return ((members(open) & set.listed).count() >= set.majority()).then_some(open);
        }
        let sound =
            open.filter(|server| self.marker(server, lock.set).is_some_and(|it| it.state == MarkerState::Sound));
        sound.iter().find_map(|first| {
            let alike = sound.filter(|server| set.records[server] == set.records[first]);
            (members(alike).count() >= set.records[first].as_ref()?.quorum().needed()).then_some(alike)
        })
    }
}
