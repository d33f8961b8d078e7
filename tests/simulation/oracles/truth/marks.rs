//! Follows the markers, membership records and incarnations on the servers.

use redlock_locks::primary::members::{Incarnations, Members, Name};
use redlock_locks::primary::{Marker, MarkerState};
use redlock_locks::settings::NewSet;

use super::{Member, NOTICING, Set, Standing};
use crate::history::note;
use crate::hosts::{Host, Hosts, MASTERS, MEMBERS, NONE, SERVERS, twin};
use crate::oracles::uncovered::Case;
use crate::oracles::{Excuse, Writer};
use crate::schedule::{Discovery, Ms};
use crate::server::store::Value;
use crate::world::{Process, Settings, World, key_tag};

impl Set {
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
    pub(crate) fn members_with(&self, record: &Members) -> Hosts {
        MASTERS.filter(|member| [member, twin(member)].iter().any(|it| self.records[*it].as_ref() == Some(record)))
    }

    /// A proxy has replaced the marker of a member that had this `standing`.
    fn note_replaced_marker(&mut self, index: usize, standing: Standing, [before, marker]: [&Marker; 2], now: Ms) {
        let is_sound = marker.state == MarkerState::Sound;
        let has_new_epoch = before.epoch != marker.epoch;
        let seems_sound = |it: Member| it.standing == Standing::Sound || now < it.since + 500;
        let has_sources =
            self.listed.filter(|it| it != index && seems_sound(self.members[it])).count() >= self.majority();
        let member = &mut self.members[index];

        // Before a refill, a member gives up its own records.
        let had_records = standing == Standing::Intact || before.is_in_grace;
        if had_records && has_sources && has_new_epoch && before.run == marker.run {
            member.standing = Standing::Lost;
            member.since = now;
        }

        if standing == Standing::Lost && !is_sound && before.max_ttl < marker.max_ttl {
            member.raised_at = now;
        }
        if is_sound && has_new_epoch {
            member.sealable = 0;
            self.voided_at = now;
        }
    }
}

impl World {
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

    pub(super) fn has_own_marker(&self, server: Host, set: usize) -> bool {
        let marker = self.stored(server, set, "redlock-proxy:marker").and_then(Marker::parse);
        marker.is_some_and(|marker| marker.run.starts_with(&self.servers[server].run))
    }

    /// Takes in a server's marker and membership record. Returns whether either has changed.
    pub(crate) fn mirror_marks(&mut self, server: Host, set: usize, writer: Option<Writer>) -> bool {
        let marker = self.stored(server, set, "redlock-proxy:marker").and_then(Marker::parse);
        let record = self.stored(server, set, "redlock-proxy:members").and_then(Members::parse_kept).map(|it| it.0);
        if marker == self.truth.sets[set].markers[server] && record == self.truth.sets[set].records[server] {
            return false;
        }

        note(None, || {
            let marker = marker.as_ref().map(Marker::to_string);
            let state = marker.as_deref().and_then(|it| it.rsplit(' ').next()).unwrap_or("blank");
            let members = record.as_ref().map_or_default(Members::to_string);
            let by = writer.map_or(NONE, |it| Hosts::one(self.processes[it.process].host));
            format!("  {:?} is {state} in set {set} [{members}], by {by:?}", Hosts::one(server))
        });

        if let Some(record) = &record {
            self.follow_record(server, set, record, writer);
        }
        let before = std::mem::replace(&mut self.truth.sets[set].markers[server], marker);
        self.truth.sets[set].records[server] = record;

        if self.is_master(server)
            && let Some(writer) = writer
            && let Some(marker) = self.marker(server, set).cloned()
        {
            self.note_marker(server % MEMBERS, before.as_ref(), &marker, writer);
        }
        true
    }

    /// Switches to the members in `record` if it is newer, or if the set has begun again with it.
    fn follow_record(&mut self, server: Host, set: usize, record: &Members, writer: Option<Writer>) {
        let listed = MASTERS.filter(|member| record.names().iter().any(|it| it.as_str() == self.member_name(member)));
        let set = &mut self.truth.sets[set];
        let is_removal = record.generation() > set.generation && set.listed & !listed != NONE;
        if writer.is_some() {
            set.note_record(server, record, listed, self.now);
        }

        // After a total loss, a set begins again with the first generation.
        let stores_it = |master: Host| master == server || set.records[master].as_ref() == Some(record);
        let is_unanimous = listed.iter().all(|it| stores_it(self.masters[it]));
        let differs = listed != set.listed || record.generation() != set.generation;
        let is_refounded = is_unanimous && differs && writer.is_some();

        if record.generation() > set.generation || is_refounded {
            (listed & !set.listed).iter().for_each(|added| set.lower(self.masters[added], Standing::Lost, self.now));
            set.generation = record.generation();
            set.listed = listed;
            set.listed_at = self.now;
        }
        if let Some(writer) = writer.filter(|_| is_removal) {
            self.note_uncopied_locks(listed, writer.process, false);
        }
    }

    /// Takes in the incarnations that a server stores.
    pub(crate) fn mirror_incarnations(&mut self, server: Host, set: usize) {
        let vector = self.stored(server, set, "redlock-proxy:incarnations");
        if let Some((_, age)) = vector.and_then(|it| str::from_utf8(it).ok()?.split_once(" since ")) {
            note(None, || format!("  {:?} has its records in set {set} since {age}", Hosts::one(server)));
        }

        let stored = vector.and_then(Incarnations::parse);
        for member in 0..MEMBERS {
            let name = Name::new(&self.member_name(member)).expect("a valid name");
            self.truth.sets[set].incarnations[server][member] = stored.as_ref().map_or_default(|it| it.of(&name));
        }
    }

    /// An incarnation is forgotten once no server stores it, and every proxy that may have read it has stopped.
    pub(super) fn update_highest(&mut self, set: usize, member: usize) {
        let truth = &self.truth.sets[set];
        let stored = (SERVERS & self.up).iter().map(|it| truth.incarnations[it][member]).max().unwrap_or_default();
        let (highest, stored_at) = truth.highest[member];
        if stored >= highest || self.serving(set).all(|it| stored_at < it.started) {
            self.truth.sets[set].highest[member] = (stored, self.now);
        }
    }

    /// Whether a proxy may know a higher incarnation of the member than its server has, and so fail back.
    pub(crate) fn is_outranked(&self, set: usize, member: usize) -> bool {
        let set = &self.truth.sets[set];
        set.incarnations[self.masters[member]][member] < set.highest[member].0
    }

    fn note_marker(&mut self, index: usize, before: Option<&Marker>, marker: &Marker, writer: Writer) {
        let Settings { set, new_set, .. } = self.processes[writer.process].settings;
        let Member { standing, since, .. } = self.truth.sets[set].members[index];
        let is_sound = marker.state == MarkerState::Sound;

        let skips_quarantine =
            is_sound && standing != Standing::Sound && writer.step == "mark" && self.now < since + self.max_ttl;
        if skips_quarantine && new_set == NewSet::AtOnce {
            self.truth.uncovered.push(Case {
                at: self.now,
                set,
                members: Hosts::one(index),
                excuse: Excuse::NewSetAtOnce,
            });
            self.truth.sets[set].is_contested[index] |= since > 0;
        }
        if standing == Standing::Sound && !is_sound && self.take_reason_for_quarantine(index, writer.process) {
            self.truth.sets[set].members[index] = Member { since: self.now, ..Member::default() };
        }

        if let Some(before) = before {
            self.truth.sets[set].note_replaced_marker(index, standing, [before, marker], self.now);
        }
        let member = &mut self.truth.sets[set].members[index];
        member.is_marked |= before.is_none() || !is_sound && member.epoch != Some(marker.epoch);

        if marker.is_in_grace {
            self.verdict.count("grace periods");
            member.has_had_grace = true;
            if member.standing == Standing::Intact {
                member.standing = Standing::Lost;
            }
        } else if is_sound && member.is_marked && member.standing != Standing::Sound {
            self.verdict.count(match (member.standing, writer.step) {
                (Standing::Intact, _) => "trusted restarts",
                (_, "refill_finish") => "refills",
                _ => "quarantines that ended",
            });
            let has_copies = member.standing == Standing::Intact || writer.step == "refill_finish";
            member.standing = Standing::Sound;
            member.recovered_at = self.now;
            self.note_lost_counters(index, writer.process);
            self.note_uncopied_locks(Hosts::one(index), writer.process, has_copies);
        }
    }

    /// Whether the guarantees let `process` quarantine a sound member. A contest between two servers allows that once.
    fn take_reason_for_quarantine(&mut self, index: usize, process: usize) -> bool {
        let set = self.processes[process].settings.set;
        self.records_loss_late(index, process)
            || self.sees_minority_step(index, &self.processes[process])
            || self.is_outranked(set, index)
            || std::mem::take(&mut self.truth.sets[set].is_contested[index])
    }

    /// "A proxy that was cut off meanwhile may quarantine that primary again when it returns."
    pub(crate) fn records_loss_late(&self, index: usize, process: usize) -> bool {
        let Process { sight, started, settings, .. } = &self.processes[process];
        let member = self.truth.sets[settings.set].members[index];
        let back_at = sight.slow_at[index];
        let steps = self.truth.steps.iter().filter(|it| it.by > 0 && it.members.has(index)).map(|it| it.at);
        let left_at = back_at.saturating_sub(sight.outage[index]);
        let has_missed = |at: Ms| *started < at && at <= back_at && left_at < at + NOTICING;

        member.recovered_at < back_at + NOTICING
            && self.now < back_at + 2 * NOTICING
            && steps.chain(self.truth.unsettled_at[index]).any(has_missed)
    }
}
