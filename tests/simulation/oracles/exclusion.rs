//! "A lock has at most one holder."
//!
//! Replies show a fault only if a rival happens to meet it. So after every command, this also looks for a quorum of
//! servers that a rival *could* get. After a clock step, an eviction or a failover, that depends on what the proxies
//! have seen, so real rivals are sent instead.

use redlock_locks::lock::{KEY_BLOCKER, Token};
use redlock_locks::primary::MarkerState;
use redlock_locks::settings::Quarantine;

use super::truth::Step;
use super::{Excuse, Key, Oracle, Standing};
use crate::clients::{Client, Kind};
use crate::hosts::{Hosts, MASTERS, MEMBERS, SERVERS, twin};
use crate::schedule::{Discovery, Ms};
use crate::world::{TICK, World};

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
        let excuse = self.uncovered_grant(earlier).or(self.uncovered_grant(later));
        self.report_exposure(earlier, excuse, what);
    }

    /// Compares expiry times, so a record that will expire too early is found when it is written.
    pub(super) fn check_protection(&mut self, key: Key) {
        for id in self.ledger.locks[&key].held.clone() {
            let grant = &self.ledger.grants[id];
            if self.truth.has_hidden_losses {
                self.send_rivals(id);
            } else if let Some(servers) = self.open_quorum(id, key, grant.until - 1) {
                let what = format!(
                    "a rival can get {servers:?} within the {} ms that {grant} has left",
                    grant.until - self.now
                );
                self.report_exposure(id, self.uncovered_grant(id), what);
            }
        }
    }

    pub(super) fn send_rivals(&mut self, id: usize) {
        let is_due = |key: &Key| self.ledger.locks[key].rivals_sent + RIVAL_INTERVAL <= self.now;
        let mut keys = self.ledger.grants[id].keys.iter().copied().filter(|_| self.truth.has_hidden_losses);
        let Some(key) = keys.find(|key| is_due(key) && self.open_quorum(id, *key, self.now).is_some()) else { return };
        self.ledger.locks.entry(key).or_default().rivals_sent = self.now;
        let kind =
            Some(self.ledger.request_of(id).client.kind).filter(|kind| matches!(kind, Kind::Permit | Kind::Adopted));
        let patience = (kind == Some(Kind::Adopted)).then_some(RIVAL_INTERVAL / 2);
        for proxy in self.serving(self.set_of(id)).map(|process| process.host).collect::<Vec<_>>() {
            Client { kind: kind.unwrap_or_default(), patience, ..Client::probe(key.lock, proxy) }.start(self);
        }
    }

    fn report_exposure(&mut self, grant: usize, excuse: Option<Excuse>, what: String) {
        if !std::mem::replace(&mut self.ledger.grants[grant].is_reported, true) {
            self.judge(Oracle::Exclusion, Some(self.ledger.grants[grant].lock()), excuse, what);
        }
    }

    /// Returns servers that are marked as sound, are a quorum by their own records, and do not protect a grant at `at`.
    fn open_quorum(&self, grant: usize, key: Key, at: Ms) -> Option<Hosts> {
        let grant = &self.ledger.grants[grant];
        let lock = &self.ledger.locks[&key];
        if grant.is_reported || !grant.is_relied_on(self.now) {
            return None;
        }
        // Another reader's record is no protection, since that reader may leave at any time.
        let owner = Token::owner_in(grant.token.as_bytes()).filter(|_| !grant.token.is_shared());
        let protects = |it: &[u8]| {
            grant.owns(it) || it == KEY_BLOCKER.as_bytes() || owner.is_some() && owner == Token::owner_in(it)
        };
        let closed: Hosts =
            lock.records.iter().filter(|it| at < it.until && protects(&it.value)).map(|it| it.server).collect();
        let set = &self.truth.sets[lock.set];
        let open = (SERVERS & self.up & !closed).filter(|it| self.servers[it].master.is_none());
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

    pub(super) fn uncovered_grant(&self, id: usize) -> Option<Excuse> {
        let grant = &self.ledger.grants[id];
        let owner = Token::owner_in(grant.token.as_bytes());
        let mut broken = grant.keys.iter().flat_map(|key| &self.ledger.locks[&Key::of(key.lock)].broken);
        let is_broken = broken.any(|it| {
            grant.owns(it) || **it == *KEY_BLOCKER.as_bytes() || owner.is_some() && owner == Token::owner_in(it)
        });
        is_broken
            .then_some(Excuse::Broken)
            .or_else(|| self.unheard_end(id))
            .or_else(|| self.uncovered(self.set_of(id), grant.started))
    }

    /// Returns a case that the guarantees do not cover, and that a set has met since `since`.
    pub(crate) fn uncovered(&self, set: usize, since: Ms) -> Option<Excuse> {
        let noted = self.truth.uncovered.iter().rfind(|(at, of, _)| *at >= since && *of == set);
        let mut steps = self.truth.steps.iter().filter(|step| step.set == set && step.at >= since && step.by > 0);
        noted.map(|(.., excuse)| *excuse).or_else(|| steps.find_map(|step| self.hidden(step)))
    }

    fn hidden(&self, step: &Step) -> Option<Excuse> {
        let mut processes = self.processes.iter().enumerate().filter(|(_, it)| it.settings.set == step.set);
        let is_unseen = processes.any(|(number, it)| {
            !step.watchers.contains(&number)
                && it.stopped.is_none_or(|at| at >= step.at)
                && step.seen.is_none_or(|at| it.started < at)
        });
        let offsets = |back: &Step| {
            let is_between_readings =
                back.seen.is_none_or(|at| step.at < at) && step.seen.is_none_or(|at| back.at < at);
            back.by < 0 && (back.members & step.members).count() > 0 && is_between_readings
        };
        Excuse::first([(is_unseen, Excuse::UnseenStep), (self.truth.steps.iter().any(offsets), Excuse::UnnoticedLoss)])
    }

    /// Notes when a proxy can form a quorum apart from the others, from replaced servers or from an outdated list.
    pub(super) fn watch_splits(&mut self, set: usize) {
        let truth = &self.truth.sets[set];
        let is_hidden = |member: usize| match self.setup.discovery[member] {
            Discovery::Address | Discovery::OneShard => true,
            Discovery::Name => self.serving(set).any(|it| {
                let servers = [self.masters[member], twin(self.masters[member])];
                let misrouted = servers.map(|server| self.network.path(it.host, server).misrouted_until);
                self.now < self.network.name_server_down_until.max(misrouted[0]).max(misrouted[1])
            }),
            Discovery::Sentinel | Discovery::Cluster => false,
        };
        let replaced = truth.listed.filter(|member| self.is_replaced_and_running(member) && is_hidden(member));
        let apart = || truth.listed.filter(|member| self.serving(set).any(|it| !it.sight.answering.has(member)));
        let is_refounded =
            |list: Hosts| list != truth.listed && list.iter().all(|it| truth.members[it].since > truth.listed_at);
        let mut previous = (MASTERS & !truth.listed).iter().filter_map(|it| truth.records[self.masters[it]].as_ref());
        let has_previous_set = truth.founded_again_at.is_some()
            && previous.any(|it| truth.members_with(it).count() >= it.quorum().needed());
        let has_failed_back = |it: usize| {
            (truth.members[it].standing, truth.members[it].since) == (Standing::Lost, self.truth.failed_over_at[it])
                && !truth.members[it].is_marked
                && self.marker(self.masters[it], set).is_some_and(|it| it.state == MarkerState::Sound)
        };
        let excuse = Excuse::first([
            (truth.listed.filter(has_failed_back).count() >= truth.majority(), Excuse::UnnoticedLoss),
            (
                self.any_proxy(set, |it| it.quarantine == Quarantine::Off)
                    && truth.listed.iter().any(|it| self.is_replaced_and_running(it)),
                Excuse::QuarantineOff,
            ),
            (replaced.count() > 0 && (replaced | apart()).count() >= truth.majority(), Excuse::ReplacedServers),
            (has_previous_set || self.serving(set).any(|it| is_refounded(it.configured)), Excuse::OutdatedList),
        ]);
        if let Some(excuse) = excuse {
            self.truth.uncovered.retain(|(_, of, other)| (*of, *other) != (set, excuse));
            self.truth.uncovered.push((self.now + TICK, set, excuse));
        }
    }
}
