//! What has really happened to each member, and which members answer each proxy.
//!
//! Only a fault lowers a member's [`Standing`], so a needless quarantine is no excuse. It rises when the proxies let the
//! member vote again, or when they have had the time to.

use redlock_locks::primary::members::{Incarnation, Incarnations, Members, Name, Seal, SealState};
use redlock_locks::primary::{Epoch, Marker, MarkerState};
use redlock_locks::settings::{EvictionCheck, NewSet, Quarantine, Refill};

use super::{Excuse, Writer};
use crate::history::note;
use crate::hosts::{FIRST_SENTINEL, Host, Hosts, MASTERS, MEMBERS, NONE, SERVERS, twin};
use crate::schedule::{Discovery, EVER, Ms, Setup};
use crate::server::Eviction;
use crate::server::resp::Command;
use crate::server::store::Value;
use crate::world::{Process, Settings, World, key_tag};

/// "A free lock is granted within 6 s."
pub(super) const RESUMPTION: Ms = 6_000;
/// How long a refill waits for a disputed key, and a proxy for a moved name or a replaced master.
pub(super) const PATIENCE: Ms = 5_000;
/// The time in which a proxy that reaches a server has read it, and has acted on what it saw.
const NOTICING: Ms = 4_000;

pub(crate) struct Truth {
    pub(crate) sets: Vec<Set>,
    pub(crate) steps: Vec<Step>,
    /// When each member last lost writes.
    pub(crate) lost_at: [Ms; MEMBERS],
    /// Whether there has been a loss that a server's marker does not show.
    pub(super) has_hidden_losses: bool,
    /// When cases arose that the guarantees do not cover, each with its set.
    pub(super) uncovered: Vec<(Ms, usize, Excuse)>,
    /// When someone else left a valid seal on each server's disk, until a proxy has replaced it or has had the time to.
    saved_by_hand: [Option<Ms>; FIRST_SENTINEL],
    reconfigured_at: [Option<Ms>; FIRST_SENTINEL],
    /// When each member last failed over or evicted keys. Open connections reach a server that cannot vote until a probe.
    unsettled_at: [Option<Ms>; MEMBERS],
    pub(super) failed_over_at: [Ms; MEMBERS],
    /// When a proxy last saved each server.
    saved_at: [Ms; FIRST_SENTINEL],
    /// The servers on which something that looks like a save has followed that one too closely to be told from it.
    may_be_saved: Hosts,
    /// The servers whose snapshots must be replaced, and cannot be.
    pub(crate) unsaved: Hosts,
    evicted_at: [Option<Ms>; FIRST_SENTINEL],
    updated: Ms,
}

#[derive(Default)]
pub(crate) struct Set {
    pub(crate) members: [Member; MEMBERS],
    /// The members in the newest record.
    pub(crate) listed: Hosts,
    pub(crate) listed_at: Ms,
    pub(crate) is_changing: bool,
    /// When a sound member last got a new epoch, which voids its votes in flight.
    pub(super) voided_at: Ms,
    /// What each server stores.
    pub(crate) markers: [Option<Marker>; FIRST_SENTINEL],
    pub(crate) records: [Option<Members>; FIRST_SENTINEL],
    pub(crate) generation: u64,
    /// When a proxy last founded the set with other members.
    pub(super) founded_again_at: Option<Ms>,
    /// When a proxy first restored a record that a change had replaced, and so gave it a quorum again.
    pub(super) revived_at: Option<Ms>,
    /// Whether the proxies may yet fail back from each member or to it: a replaced server has kept running, the member
    /// has evicted its membership record, or `new_set: at_once` has taken it for new.
    is_contested: [bool; MEMBERS],
    /// What each server stores for each member.
    incarnations: [[Incarnation; MEMBERS]; FIRST_SENTINEL],
    /// The highest that a proxy may know for each member, and when a server last had it.
    highest: [(Incarnation, Ms); MEMBERS],
    /// The process that has last claimed each member's refill.
    pub(super) refillers: [Option<usize>; MEMBERS],
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Member {
    pub(crate) standing: Standing,
    /// The time of its last fault.
    pub(crate) since: Ms,
    pub(crate) recovered_at: Ms,
    /// When a raise of `max_ttl_ms` restarted its quarantine.
    pub(super) raised_at: Ms,
    /// Whether a proxy has recorded that fault on it.
    pub(crate) is_marked: bool,
    pub(crate) has_had_grace: bool,
    /// When it last restarted with a disk that must be trusted.
    pub(crate) intact_at: Option<Ms>,
    /// The epoch that its marker had at the fault.
    epoch: Option<Epoch>,
    /// For how long a proxy has been able to seal it, and to refill it.
    sealable: Ms,
    refillable: Ms,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    Sound,
    /// It has restarted with all its records, under `trust_disk`.
    Intact,
    /// It should have been refilled by now.
    Overdue,
    /// It may lack records.
    #[default]
    Lost,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    Restart { is_complete: bool },
    Flush,
    Eviction,
    Failover,
}

/// A step of some members' clocks, as one set meets it.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) set: usize,
    pub(crate) members: Hosts,
    pub(crate) at: Ms,
    pub(crate) by: i64,
    /// The total of the steps that were recent then. A pause lasts from the step that makes the total large.
    earlier: Ms,
    /// The processes that had read all of these clocks before.
    pub(crate) watchers: Vec<usize>,
    /// When a watcher must have noticed it.
    pub(crate) seen: Option<Ms>,
    /// For how long these members have answered every proxy since.
    pub(crate) age: Ms,
}

/// The members as one proxy process could find them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sight {
    pub(crate) answering: Hosts,
    /// Those that answer well within its timeouts.
    pub(crate) prompt: Hosts,
    /// Those that have answered for long enough that it must be connected.
    pub(super) connected: Hosts,
    /// The last time at which each was not prompt, and did not answer.
    pub(crate) slow_at: [Ms; MEMBERS],
    pub(crate) away_at: [Ms; MEMBERS],
    /// For how long each was away the last time, and when it last answered.
    pub(crate) outage: [Ms; MEMBERS],
    answered_at: [Ms; MEMBERS],
    /// The longest round trip to one that answers.
    pub(crate) round_trip: Ms,
    /// When everything that it has sent so far will have been answered, although the network may have sped up since.
    pub(super) drained_at: Ms,
    /// The last times at which it had no quorum of sound members, and had had one for a while.
    pub(crate) troubled_at: Ms,
    pub(crate) settled_at: Option<Ms>,
    /// Since when it could have granted a free lock, and has granted none.
    pub(crate) owed_since: Ms,
    pub(super) excuse: Option<Excuse>,
    pub(super) probed_at: Ms,
    /// The servers whose clocks it has read.
    clocks: Hosts,
}

impl Truth {
    pub(crate) fn new(setup: &Setup) -> Self {
        let last = setup.proxies.iter().map(|settings| settings.set).max().unwrap_or(0);
        Self {
            sets: (0..=last).map(|_| Set { listed: Hosts::range(0..setup.members), ..Set::default() }).collect(),
            steps: Vec::new(),
            lost_at: [0; MEMBERS],
            has_hidden_losses: false,
            uncovered: Vec::new(),
            saved_by_hand: Default::default(),
            reconfigured_at: Default::default(),
            saved_at: Default::default(),
            may_be_saved: NONE,
            unsaved: NONE,
            unsettled_at: Default::default(),
            failed_over_at: [0; MEMBERS],
            evicted_at: Default::default(),
            updated: 0,
        }
    }
}

impl Set {
    pub(crate) fn majority(&self) -> usize {
        self.listed.count() / 2 + 1
    }

    /// Returns the members whose standing is at least as good as `worst`.
    pub(crate) fn at_least(&self, worst: Standing) -> Hosts {
        self.listed.filter(|member| self.members[member].standing <= worst)
    }

    /// A proxy is writing `record`, which lists `listed`.
    fn note_record(&mut self, server: Host, record: &Members, listed: Hosts, now: Ms) {
        let is_known = self.records.iter().flatten().any(|it| it == record);
        if record.generation() == 1 && self.generation > 0 && listed != self.listed && !is_known {
            self.founded_again_at = Some(now);
        }
        let is_restored =
            record.generation() < self.generation && self.members[server % MEMBERS].since > self.listed_at;
        if is_restored && (self.members_with(record) | Hosts::one(server % MEMBERS)).count() >= record.quorum().needed()
        {
            self.revived_at.get_or_insert(now);
        }
    }

    /// Returns the members that store `record` on one of their servers.
    pub(super) fn members_with(&self, record: &Members) -> Hosts {
        MASTERS.filter(|member| [member, twin(member)].iter().any(|it| self.records[*it].as_ref() == Some(record)))
    }

    fn lower(&mut self, server: Host, standing: Standing, now: Ms) {
        let (member, epoch) = (&mut self.members[server % MEMBERS], self.markers[server].as_ref().map(|it| it.epoch));
        let intact_at = if standing == Standing::Intact { Some(now) } else { member.intact_at };
        *member = Member { standing, since: now, epoch, intact_at, ..Member::default() };
    }
}

impl Process {
    /// Returns the longest time that it needs to use a member that has come back.
    pub(super) fn reconnection(&self) -> Ms {
        self.settings.probe_interval.max(self.settings.connect_timeout) + 300 + 12 * self.sight.round_trip
    }
}

impl World {
    pub(crate) fn is_master(&self, server: Host) -> bool {
        self.masters[server % MEMBERS] == server
    }

    pub(crate) fn any_proxy(&self, set: usize, has: impl Fn(&Settings) -> bool) -> bool {
        self.setup.proxies.iter().any(|settings| settings.set == set && has(settings))
    }

    pub(crate) fn serving(&self, set: usize) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(move |process| process.is_serving() && process.settings.set == set)
    }

    /// Whether a process knows the members from before the latest founding of its set, and refuses a primary for that.
    pub(super) fn refuses_new_set(&self, process: &Process) -> bool {
        let is_refusal =
            |reason: &str| ["two sets claim it", "of another set", "superseded"].iter().any(|it| reason.contains(it));
        let mut reasons = process.primaries().into_iter().flat_map(|it| it.snapshot()).filter_map(|it| it.last_error);
        let set = &self.truth.sets[process.settings.set];
        let reads_previous =
            (process.configured & !set.listed).iter().any(|it| set.records[self.masters[it]].is_some());
        set.founded_again_at.is_some_and(|at| process.started < at + NOTICING || reads_previous)
            && reasons.any(|it| is_refusal(&it.to_string()))
    }

    /// Returns the number of votes that a process needs.
    pub(crate) fn quorum(&self, process: &Process) -> usize {
        let set = &self.truth.sets[process.settings.set];
        (set.majority() + process.settings.extra_votes).min(set.listed.count())
    }

    /// Returns the longest that a quarantine lasts.
    pub(crate) fn quarantine(&self) -> Ms {
        let allowance = self.setup.proxies.iter().map(|settings| settings.node_timeout).max().unwrap_or(0);
        self.max_ttl * 106 / 100 + allowance.max(500) + PATIENCE
    }

    /// Returns the value of one of a set's keys.
    pub(crate) fn stored(&self, server: Host, set: usize, name: &str) -> Option<&[u8]> {
        let tag = if self.setup.discovery[0] == Discovery::Cluster { key_tag(server % MEMBERS) } else { String::new() };
        let entry = self.servers[server].store.peek([&tag, self.key_prefix(set), name].concat().as_bytes())?;
        if let Value::Text(text) = &entry.value { Some(text) } else { None }
    }

    /// Returns a server's marker, unless it is from an earlier run.
    pub(crate) fn marker(&self, server: Host, set: usize) -> Option<&Marker> {
        let is_current = |marker: &&Marker| self.up.has(server) && marker.run.starts_with(&self.servers[server].run);
        self.truth.sets[set].markers[server].as_ref().filter(is_current)
    }

    /// Takes in a server's marker and membership record. Returns whether either has changed.
    pub(super) fn mirror_marks(&mut self, server: Host, set: usize, writer: Option<Writer>) -> bool {
        let marker = self.stored(server, set, "redlock-proxy:marker").and_then(Marker::parse);
        let record = self.stored(server, set, "redlock-proxy:members").and_then(Members::parse_kept).map(|it| it.0);
        if (&marker, &record) == (&self.truth.sets[set].markers[server], &self.truth.sets[set].records[server]) {
            return false;
        }
        note(None, || {
            let (marker, by) =
                (marker.as_ref().map(Marker::to_string), writer.map(|it| Hosts::one(self.processes[it.process].host)));
            let (state, members) =
                (marker.as_deref().and_then(|it| it.rsplit(' ').next()), record.as_ref().map(Members::to_string));
            let (state, members) = (state.unwrap_or("blank"), members.unwrap_or_default());
            format!("  {:?} is {state} in set {set} [{members}], by {:?}", Hosts::one(server), by.unwrap_or(NONE))
        });
        let listed = MASTERS
            .filter(|member| record.iter().flat_map(Members::names).any(|it| it.as_str() == self.member_name(member)));
        if let Some(record) = record.as_ref().filter(|_| writer.is_some()) {
            self.truth.sets[set].note_record(server, record, listed, self.now);
        }
        // After a total loss, a set begins again with the first generation.
        let is_unanimous = listed
            .iter()
            .all(|it| self.masters[it] == server || self.truth.sets[set].records[self.masters[it]] == record);
        let is_refounded = |it: &Members| {
            is_unanimous
                && writer.is_some()
                && (listed, it.generation()) != (self.truth.sets[set].listed, self.truth.sets[set].generation)
        };
        if let Some(newer) =
            record.as_ref().filter(|it| it.generation() > self.truth.sets[set].generation || is_refounded(it))
        {
            let set = &mut self.truth.sets[set];
            (listed & !set.listed).iter().for_each(|added| set.lower(self.masters[added], Standing::Lost, self.now));
            (set.generation, set.listed, set.listed_at) = (newer.generation(), listed, self.now);
        }
        let before = std::mem::replace(&mut self.truth.sets[set].markers[server], marker);
        self.truth.sets[set].records[server] = record;
        if let Some((marker, writer)) = self.marker(server, set).cloned().zip(writer).filter(|_| self.is_master(server))
        {
            self.note_marker(server % MEMBERS, before.as_ref(), &marker, writer);
        }
        true
    }

    /// Takes in the incarnations that a server stores.
    pub(super) fn mirror_incarnations(&mut self, server: Host, set: usize) {
        let stored = self.stored(server, set, "redlock-proxy:incarnations").and_then(Incarnations::parse);
        for member in 0..MEMBERS {
            let name = Name::new(&self.member_name(member)).expect("a valid name");
            self.truth.sets[set].incarnations[server][member] =
                stored.as_ref().map(|it| it.of(&name)).unwrap_or_default();
        }
    }

    /// An incarnation is forgotten once no server stores it, and every proxy that may have read it has stopped.
    fn update_highest(&mut self, set: usize, member: usize) {
        let truth = &self.truth.sets[set];
        let stored = (SERVERS & self.up).iter().map(|it| truth.incarnations[it][member]).max().unwrap_or_default();
        let (highest, stored_at) = truth.highest[member];
        if stored >= highest || self.serving(set).all(|it| stored_at < it.started) {
            self.truth.sets[set].highest[member] = (stored, self.now);
        }
    }

    /// Whether a proxy may know a higher incarnation of the member than its server has, and so fail back.
    pub(super) fn is_outranked(&self, set: usize, member: usize) -> bool {
        let set = &self.truth.sets[set];
        set.incarnations[self.masters[member]][member] < set.highest[member].0
    }

    /// Whether a proxy that has stopped, or is cut off, still has the claim on the member's refill.
    pub(super) fn is_refill_abandoned(&self, set: usize, member: usize) -> bool {
        let is_gone = |it: &Process| !it.is_serving() || !it.sight.prompt.has(member);
        self.truth.sets[set].refillers[member].is_some_and(|process| is_gone(&self.processes[process]))
            && self.stored(self.masters[member], set, "redlock-proxy:refill").is_some()
    }

    fn note_marker(&mut self, index: usize, before: Option<&Marker>, marker: &Marker, writer: Writer) {
        let (Settings { set, new_set, .. }, is_sound) =
            (self.processes[writer.process].settings, marker.state == MarkerState::Sound);
        let Member { standing, since, .. } = self.truth.sets[set].members[index];
        let is_early = standing != Standing::Sound && writer.step == "mark" && self.now < since + self.max_ttl;
        if is_early && is_sound && new_set == NewSet::AtOnce {
            self.truth.uncovered.push((self.now, set, Excuse::NewSetAtOnce));
            self.truth.sets[set].is_contested[index] |= since > 0;
        }
        if standing == Standing::Sound
            && !is_sound
            && (self.records_loss_late(index, writer.process)
                || self.sees_minority_step(index, &self.processes[writer.process])
                || self.is_outranked(set, index)
                || std::mem::take(&mut self.truth.sets[set].is_contested[index]))
        {
            self.truth.sets[set].members[index] = Member { since: self.now, ..Member::default() };
        }
        let truth = &mut self.truth.sets[set];
        let sources = truth.listed.filter(|it| {
            it != index && (truth.members[it].standing == Standing::Sound || self.now < truth.members[it].since + 500)
        });
        let begins_refill = sources.count() >= truth.majority()
            && before.is_some_and(|it| it.run == marker.run && it.epoch != marker.epoch);
        let member = &mut truth.members[index];
        if begins_refill && (standing == Standing::Intact || before.is_some_and(|it| it.is_in_grace)) {
            (member.standing, member.since) = (Standing::Lost, self.now);
        }
        if standing == Standing::Lost && !is_sound && before.is_some_and(|it| it.max_ttl < marker.max_ttl) {
            member.raised_at = self.now;
        }
        if is_sound && before.is_some_and(|it| it.epoch != marker.epoch) {
            (member.sealable, truth.voided_at) = (0, self.now);
        }
        member.is_marked |= before.is_none() || !is_sound && member.epoch != Some(marker.epoch);
        if marker.is_in_grace {
            self.verdict.count("grace periods");
            member.has_had_grace = true;
            member.standing = if member.standing == Standing::Intact { Standing::Lost } else { member.standing };
        } else if is_sound && member.is_marked && member.standing != Standing::Sound {
            self.verdict.count(match (member.standing, writer.step) {
                (Standing::Intact, _) => "trusted restarts",
                (_, "refill_finish") => "refills",
                _ => "quarantines that ended",
            });
            (member.standing, member.recovered_at) = (Standing::Sound, self.now);
            self.note_lost_counters(index, writer.process);
        }
    }

    /// "A proxy that was cut off meanwhile may quarantine that primary again when it returns."
    pub(super) fn records_loss_late(&self, index: usize, process: usize) -> bool {
        let Process { sight, started, settings, .. } = &self.processes[process];
        let (member, back_at) = (self.truth.sets[settings.set].members[index], sight.slow_at[index]);
        let steps = self.truth.steps.iter().filter(|it| it.by > 0 && it.members.has(index)).map(|it| it.at);
        let left_at = back_at.saturating_sub(sight.outage[index]);
        let has_missed = |at: Ms| *started < at && at <= back_at && left_at < at + NOTICING;
        member.recovered_at < back_at + NOTICING
            && self.now < back_at + 2 * NOTICING
            && steps.chain(self.truth.unsettled_at[index]).any(has_missed)
    }

    /// "A proxy that reaches only a minority of the stepped primaries quarantines those."
    pub(super) fn sees_minority_step(&self, index: usize, Process { sight, settings, .. }: &Process) -> bool {
        self.recent_steps(settings.set).any(|step| {
            let reached = step.members.filter(|it| sight.slow_at[it] < step.at);
            step.members.has(index)
                && self.now < step.at + 2 * settings.probe_interval + settings.silence_timeout + NOTICING
                && reached.count() < self.truth.sets[settings.set].majority()
        })
    }

    /// Takes note of a command of `process`, or of someone else.
    pub(crate) fn note_command(&mut self, server: Host, process: Option<usize>, command: &Command<'_>) {
        match (&command.words[..], process) {
            ([b"SAVE"], Some(process)) => {
                self.note_save(server, self.processes.get(process).map_or(0, |it| it.settings.set));
            }
            ([b"BGSAVE"], _) if self.servers[server].is_disk_full => self.note_seeming_save(server),
            ([b"BGREWRITEAOF"], _) => {
                self.truth.saved_by_hand[server] = self.servers[server].is_disk_full.then_some(self.now + EVER);
            }
            ([b"FLUSHALL"], _) => self.note_loss(server, Loss::Flush),
            ([b"BGSAVE"] | [b"CONFIG", ..], None) => {
                self.truth.sets.iter_mut().for_each(|set| set.members[server % MEMBERS].sealable = 0);
                for member in self.truth.sets.iter_mut().map(|set| &mut set.members[server % MEMBERS]) {
                    if member.standing == Standing::Intact && command.words.len() > 2 {
                        (member.standing, member.intact_at) = (Standing::Lost, None);
                    }
                }
                match command.words[1..] {
                    [] => self.truth.saved_by_hand[server] = self.may_be_sealed(server).then_some(self.now),
                    [b"RESETSTAT"] => self.note_reset(server),
                    [_, b"appendonly", b"no"] => self.truth.saved_by_hand[server] = Some(self.now),
                    _ => self.truth.reconfigured_at[server] = Some(self.now),
                }
            }
            _ => {}
        }
    }

    fn has_sealed_snapshot(&self, server: Host, set: usize) -> bool {
        let key = [self.key_prefix(set), "redlock-proxy:seal"].concat();
        let entry = self.servers[server].snapshot.as_ref().and_then(|it| it.peek(key.as_bytes()));
        let Some(Value::Text(seal)) = entry.map(|it| &it.value) else { return false };
        matches!(Seal::parse(seal), Seal { epoch: Some(_), state: SealState::Saved(_) | SealState::Loaded(_), .. })
    }

    fn note_seeming_save(&mut self, server: Host) {
        let recovered_at = self
            .truth
            .sets
            .iter()
            .map(|set| set.members[server % MEMBERS])
            .map(|it| if it.standing == Standing::Sound { it.recovered_at } else { self.now });
        if self.is_unnoticed(server, recovered_at.max().max(Some(self.truth.saved_at[server] + 1_000))) {
            self.truth.may_be_saved = self.truth.may_be_saved | Hosts::one(server);
        }
    }

    /// A proxy of `set` has sent `SAVE`.
    fn note_save(&mut self, server: Host, set: usize) {
        let (one, other) = (Hosts::one(server), (0..self.truth.sets.len()).find(|it| *it != set));
        if !self.servers[server].is_disk_full {
            self.truth.saved_by_hand[server] =
                other.filter(|it| self.has_sealed_snapshot(server, *it)).map(|_| self.now);
            if let Some(other) = other {
                self.truth.sets[other].members[server % MEMBERS].sealable = 0;
            }
            (self.truth.saved_at[server], self.truth.may_be_saved) = (self.now, self.truth.may_be_saved & !one);
            self.truth.unsaved = self.truth.unsaved & !one;
        } else if self.has_sealed_snapshot(server, set) || self.truth.may_be_saved.has(server) {
            if !self.truth.unsaved.has(server)
                || self.truth.sets[set].members[server % MEMBERS].standing == Standing::Sound
            {
                let is_marked = self.marker(server, set).is_some_and(|it| it.state == MarkerState::Forgot);
                self.truth.sets[set].lower(server, Standing::Lost, self.now);
                self.truth.sets[set].members[server % MEMBERS].is_marked = is_marked;
            }
            self.truth.unsaved = self.truth.unsaved | one;
            // Such a disk is a fault that heals.
            self.conditions[server].disk_full_until = self.conditions[server].disk_full_until.min(self.healed_at);
        }
    }

    /// Whether a seal is in order, or no proxy has had the time to remove it.
    fn may_be_sealed(&self, server: Host) -> bool {
        !self.servers[server].config.saves_periodically || self.is_unnoticed(server, self.truth.reconfigured_at[server])
    }

    /// Whether some proxy may not have read the server since `change`.
    fn is_unnoticed(&self, server: Host, change: Option<Ms>) -> bool {
        let Some(change) = change else { return false };
        let has_read = |it: &Process| {
            change.max(it.sight.slow_at[server % MEMBERS]) + it.settings.probe_interval + 4 * it.sight.round_trip
                < self.now
        };
        (0..self.truth.sets.len()).any(|set| self.serving(set).next().is_none() || !self.serving(set).all(has_read))
    }

    fn has_own_marker(&self, server: Host, set: usize) -> bool {
        let marker = self.stored(server, set, "redlock-proxy:marker").and_then(Marker::parse);
        marker.is_some_and(|marker| marker.run.starts_with(&self.servers[server].run))
    }

    fn note_reset(&mut self, server: Host) {
        self.note_seeming_save(server);
        for set in 0..self.truth.sets.len() {
            if let Some(at) =
                self.truth.evicted_at[server].filter(|_| !self.truth.sets[set].members[server % MEMBERS].is_marked)
            {
                self.truth.uncovered.push((at, set, Excuse::UnnoticedLoss));
            }
        }
    }

    pub(crate) fn note_loss(&mut self, server: Host, loss: Loss) {
        let (member, is_complete) = (server % MEMBERS, loss == Loss::Restart { is_complete: true });
        if !self.is_master(server) {
            return;
        }
        if !is_complete {
            self.truth.lost_at[member] = self.now;
        }
        if matches!(loss, Loss::Eviction | Loss::Failover) {
            self.truth.unsettled_at[member] = Some(self.now);
            self.truth.has_hidden_losses = true;
        }
        if loss == Loss::Failover {
            self.truth.failed_over_at[member] = self.now;
        }
        self.truth.evicted_at[server] = (loss == Loss::Eviction).then_some(self.now);
        let (is_evicting, is_restart) = (loss == Loss::Eviction, matches!(loss, Loss::Restart { .. }));
        for set in 0..self.truth.sets.len() {
            let is_trusted = self.any_proxy(set, |it| it.trust_disk);
            let Member { is_marked, since, .. } = self.truth.sets[set].members[member];
            let is_undone = loss == Loss::Failover && !is_marked && self.is_unnoticed(server, Some(since));
            let uncovered = Excuse::first([
                (is_undone && self.has_own_marker(server, set), Excuse::UnnoticedLoss),
                (self.any_proxy(set, |it| it.quarantine == Quarantine::Off), Excuse::QuarantineOff),
                (
                    is_evicting && self.any_proxy(set, |it| it.evictions == EvictionCheck::Ignore),
                    Excuse::EvictionsIgnored,
                ),
                (is_evicting && self.is_unnoticed(server, self.truth.reconfigured_at[server]), Excuse::UnnoticedLoss),
                (is_restart && is_trusted && self.truth.saved_by_hand[server].is_some(), Excuse::OperatorsSave),
            ]);
            self.truth.uncovered.extend(uncovered.filter(|_| !is_complete).map(|excuse| (self.now, set, excuse)));
            self.truth.sets[set].is_contested[member] |=
                is_evicting && self.stored(server, set, "redlock-proxy:members").is_none();
            let is_intact = is_complete && self.truth.sets[set].members[member].sealable >= NOTICING;
            self.truth.sets[set].lower(server, if is_intact { Standing::Intact } else { Standing::Lost }, self.now);
        }
        self.truth.saved_by_hand[server].take_if(|_| is_complete);
    }

    pub(crate) fn note_step(&mut self, servers: Hosts, by: i64) {
        self.truth.has_hidden_losses = true;
        for set in 0..self.truth.sets.len() {
            let servers = servers.filter(|it| self.is_master(it) && self.truth.sets[set].listed.has(it % MEMBERS));
            let members: Hosts = servers.iter().map(|server| server % MEMBERS).collect();
            let has_read =
                |it: &Process| it.settings.set == set && it.is_serving() && it.sight.clocks & servers == servers;
            let watchers: Vec<usize> = (0..self.processes.len()).filter(|it| has_read(&self.processes[*it])).collect();
            let is_seen_as_one = self.serving(set).all(|it| it.sight.prompt & members == members);
            if by > 0 && (members.count() < self.truth.sets[set].majority() || !is_seen_as_one) {
                servers.iter().for_each(|server| self.truth.sets[set].lower(server, Standing::Lost, self.now));
            }
            if by > 0 && self.any_proxy(set, |it| it.quarantine == Quarantine::Off) {
                self.truth.uncovered.push((self.now, set, Excuse::QuarantineOff));
            }
            let earlier = self.recent_steps(set).map(|step| step.by.unsigned_abs()).sum();
            self.truth.steps.push(Step { set, members, at: self.now, by, earlier, watchers, seen: None, age: 0 });
        }
    }

    /// Returns the forward steps that may still have an effect.
    pub(crate) fn recent_steps(&self, set: usize) -> impl Iterator<Item = &Step> + Clone {
        self.truth.steps.iter().filter(move |it| it.set == set && it.by > 0 && it.age < self.quarantine() + NOTICING)
    }

    /// Whether recent steps rule out every quorum of `process`, and exceed what it tolerates.
    pub(crate) fn is_after_large_step(&self, process: &Process) -> bool {
        let (steps, set) = (self.recent_steps(process.settings.set), &self.truth.sets[process.settings.set]);
        let steady = steps.clone().fold(set.listed, |steady, step| steady & !step.members);
        let earlier = steps.clone().next().map_or(0, |step| step.earlier);
        let total: Ms = steps.map(|step| step.by.unsigned_abs() + process.sight.round_trip).sum();
        steady.count() < self.quorum(process) && earlier + total > 2_000
    }

    /// Returns the time since the last call.
    pub(super) fn update_truth(&mut self) -> Ms {
        let elapsed = self.now - std::mem::replace(&mut self.truth.updated, self.now);
        for process in 0..self.processes.len() {
            if self.processes[process].is_serving() {
                self.processes[process].sight = self.sight(&self.processes[process]);
            }
        }
        for set in 0..self.truth.sets.len() {
            for member in self.truth.sets[set].listed.iter() {
                self.truth.sets[set].is_contested[member] |=
                    self.is_replaced_and_running(member) && !self.monitored().has(member);
                self.update_highest(set, member);
                self.truth.sets[set].members[member] = self.aged(set, member, elapsed);
            }
        }
        for server in self.masters {
            let due = self.truth.saved_by_hand[server].map(|at| at.max(self.conditions[server].disk_full_until) + 500);
            if !self.is_unnoticed(server, due) {
                self.truth.saved_by_hand[server] = None;
            }
        }
        for index in 0..self.truth.steps.len() {
            let Step { set, members, at, ref watchers, .. } = self.truth.steps[index];
            let has_seen = |it: &Process| {
                it.is_serving() && members.iter().all(|m| at.max(it.sight.slow_at[m]) + NOTICING < self.now)
            };
            let seen = watchers.iter().any(|watcher| has_seen(&self.processes[*watcher])).then_some(self.now);
            let ages = self.serving(set).all(|it| members & self.truth.sets[set].listed & !it.sight.prompt == NONE);
            let step = &mut self.truth.steps[index];
            (step.seen, step.age) = (step.seen.or(seen), step.age + if ages { elapsed } else { 0 });
        }
        elapsed
    }

    fn sight(&self, process: &Process) -> Sight {
        let (mut sight, set) = (process.sight, &self.truth.sets[process.settings.set]);
        let round_trip = |member: usize| self.round_trip(process.host, self.masters[member]) + 2 * self.setup.jitter;
        sight.answering = (set.listed & process.configured).filter(|member| {
            self.answers(process.host, member)
                && self.truth.unsettled_at[member].is_none_or(|at| at + process.settings.probe_interval < self.now)
        });
        sight.prompt = sight.answering.filter(|member| {
            round_trip(member) < process.settings.node_timeout.min(self.setup.max_ttl / 10).min(500) / 2
        });
        sight.round_trip = sight.answering.iter().map(round_trip).max().unwrap_or(0);
        sight.drained_at = sight.drained_at.max(self.now + sight.round_trip);
        for member in 0..MEMBERS {
            if sight.prompt.has(member) {
                sight.answered_at[member] = self.now;
            } else {
                sight.outage[member] = self.now - sight.answered_at[member];
            }
            sight.away_at[member] =
                if sight.answering.has(member) { sight.away_at[member].max(process.started) } else { self.now };
            sight.slow_at[member] =
                if sight.prompt.has(member) { sight.slow_at[member].max(process.started) } else { self.now };
        }
        let read = sight.prompt.filter(|member| sight.slow_at[member] + process.reconnection() < self.now);
        sight.connected = sight.connected & sight.answering | read;
        sight.clocks = sight.clocks | read.iter().map(|member| self.masters[member]).collect();
        let sound = set.at_least(Standing::Sound);
        if (sight.prompt & sound).count() < self.quorum(process) || self.is_after_large_step(process) {
            sight.troubled_at = self.now;
        } else if (read & sound).count() >= self.quorum(process) && sight.troubled_at + NOTICING < self.now {
            sight.settled_at = Some(self.now);
        }
        sight
    }

    pub(crate) fn is_prompt(&self, proxy: Host, host: Host) -> bool {
        self.up.has(host)
            && self.network.path(proxy, host).disturbed_until <= self.now
            && self.round_trip(proxy, host) < 250
    }

    fn answers(&self, proxy: Host, member: usize) -> bool {
        let (master, path) = (self.masters[member], self.network.path(proxy, self.masters[member]));
        let is_found = match self.setup.discovery[member] {
            Discovery::Address | Discovery::OneShard => !self.is_replaced_and_running(member),
            Discovery::Name => self.network.name_server_down_until <= self.now,
            Discovery::Sentinel | Discovery::Cluster => self.is_announced(proxy, member),
        };
        let takes_writes = self.servers[master].refusal().is_none()
            && self.conditions[master].memory_full_until <= self.now
            && !(self.truth.unsaved.has(master) && self.now < self.conditions[master].disk_full_until);
        self.up.has(master) && path.disturbed_until.max(path.misrouted_until) <= self.now && is_found && takes_writes
    }

    pub(crate) fn is_replaced_and_running(&self, member: usize) -> bool {
        let old = twin(self.masters[member]);
        self.up.has(old) && self.servers[old].master.is_none()
    }

    fn aged(&self, set: usize, index: usize, elapsed: Ms) -> Member {
        let (mut member, known) =
            (self.truth.sets[set].members[index], self.truth.sets[set].at_least(Standing::Intact));
        let reaching = || self.serving(set).filter(|it| it.sight.prompt.has(index));
        if !self.any_proxy(set, |it| it.quarantine == Quarantine::Auto) {
            member.standing = Standing::Sound;
        } else if member.standing == Standing::Sound && member.sealable < NOTICING {
            let is_sealable = reaching().next().is_some() && self.is_trustworthy(set, index);
            member.sealable = if is_sealable { member.sealable + elapsed } else { 0 };
        } else if member.standing == Standing::Lost && member.is_marked {
            let has_sources = |it: &Process| (it.sight.prompt & known).count() >= self.truth.sets[set].majority();
            let is_barred = self.any_proxy(set, |it| it.refill == Refill::Off)
                || self.recent_steps(set).next().is_some()
                || self.truth.sets[set].listed.iter().any(|it| self.is_outranked(set, it))
                || self.is_settling(set);
            member.refillable = if reaching().any(has_sources) && !is_barred { member.refillable + elapsed } else { 0 };
            if member.refillable > RESUMPTION + PATIENCE {
                member.standing = Standing::Overdue;
            }
        }
        member
    }

    /// Whether the previous members of a set may still be in use.
    pub(crate) fn is_settling(&self, set: usize) -> bool {
        let set = &self.truth.sets[set];
        set.is_changing
            || set.generation > 1 && self.now < set.listed_at + self.setup.members_memory + self.quarantine()
    }

    /// Whether a member and its proxies have the settings that the manual requires for `trust_disk`.
    fn is_trustworthy(&self, set: usize, member: usize) -> bool {
        let (server, config) = (&self.servers[self.masters[member]], self.servers[self.masters[member]].config);
        let keeps_data =
            config.has_log || config.saves_at_shutdown && !config.saves_periodically && !server.is_disk_full;
        !self.any_proxy(set, |it| !it.trust_disk || it.refill == Refill::Off)
            && matches!(self.setup.discovery[member], Discovery::Address | Discovery::Name)
            && (keeps_data && config == server.file)
            && (config.eviction == Eviction::Never && !server.hides_limits)
            && (server.statistics.full_syncs == 0 && !server.has_replica)
    }
}
