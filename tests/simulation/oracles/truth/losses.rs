//! Follows the members' data losses, and whether their disks can be trusted after one.

use redlock_locks::primary::MarkerState;
use redlock_locks::primary::members::{Seal, SealState};
use redlock_locks::settings::{EvictionCheck, Quarantine, Refill};

use super::{Member, NOTICING, Standing};
use crate::hosts::{Host, Hosts, MEMBERS};
use crate::oracles::Excuse;
use crate::oracles::uncovered::Case;
use crate::schedule::{Discovery, EVER, Ms};
use crate::server::Eviction;
use crate::server::resp::Command;
use crate::server::store::Value;
use crate::world::{Process, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    Restart { is_complete: bool },
    Flush,
    Eviction,
    Failover,
}

impl World {
    pub(crate) fn note_loss(&mut self, server: Host, loss: Loss) {
        if !self.is_master(server) {
            return;
        }

        let member = server % MEMBERS;
        let is_complete = loss == Loss::Restart { is_complete: true };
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

        for set in 0..self.truth.sets.len() {
            if !is_complete && let Some(excuse) = self.what_hides(loss, server, set) {
                self.truth.uncovered.push(Case { at: self.now, set, members: Hosts::one(member), excuse });
            }

            if loss == Loss::Failover {
                // A proxy may stay with replaced servers, whose quarantines no oracle follows.
                self.note_youth(set);
            }

            let has_evicted_record =
                loss == Loss::Eviction && self.stored(server, set, "redlock-proxy:members").is_none();
            self.truth.sets[set].is_contested[member] |= has_evicted_record;

            let is_intact = is_complete && self.truth.sets[set].members[member].sealable >= NOTICING;
            self.truth.sets[set].lower(server, if is_intact { Standing::Intact } else { Standing::Lost }, self.now);
        }
        self.truth.saved_by_hand[server].take_if(|_| is_complete);
        self.note_lost_copies();
    }

    /// Returns why the proxies need not notice a loss.
    fn what_hides(&self, loss: Loss, server: Host, set: usize) -> Option<Excuse> {
        let Member { is_marked, since, .. } = self.truth.sets[set].members[server % MEMBERS];
        let is_undone = !is_marked && self.is_unnoticed(server, Some(since)) && self.has_own_marker(server, set);
        let has_stale_seal = self.truth.saved_by_hand[server].is_some();

        match loss {
            Loss::Failover if is_undone => Some(Excuse::UnnoticedLoss),
            _ if self.any_proxy(set, |it| it.quarantine == Quarantine::Off) => Some(Excuse::QuarantineOff),
            Loss::Eviction if self.any_proxy(set, |it| it.evictions == EvictionCheck::Ignore) => {
                Some(Excuse::EvictionsIgnored)
            }
            Loss::Eviction if self.is_unnoticed(server, self.truth.reconfigured_at[server]) => {
                Some(Excuse::UnnoticedLoss)
            }
            Loss::Restart { .. } if has_stale_seal && self.any_proxy(set, |it| it.trust_disk) => {
                Some(Excuse::OperatorsSave)
            }
            _ => None,
        }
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
            ([b"BGSAVE"] | [b"CONFIG", ..], None) => self.note_operator(server, &command.words[1..]),
            _ => {}
        }
    }

    /// An operator has sent `BGSAVE`, or `CONFIG` with these arguments.
    fn note_operator(&mut self, server: Host, arguments: &[&[u8]]) {
        let changes_setting = arguments.len() > 1;
        for member in self.truth.sets.iter_mut().map(|set| &mut set.members[server % MEMBERS]) {
            member.sealable = 0;
            if changes_setting && member.standing == Standing::Intact {
                member.standing = Standing::Lost;
                member.intact_at = None;
            }
        }

        match arguments {
            [] => self.truth.saved_by_hand[server] = self.may_be_sealed(server).then_some(self.now),
            [b"RESETSTAT"] => self.note_reset(server),
            [_, b"appendonly", b"no"] => self.truth.saved_by_hand[server] = Some(self.now),
            _ => self.truth.reconfigured_at[server] = Some(self.now),
        }
    }

    fn note_reset(&mut self, server: Host) {
        self.note_seeming_save(server);
        for set in 0..self.truth.sets.len() {
            if let Some(at) =
                self.truth.evicted_at[server].filter(|_| !self.truth.sets[set].members[server % MEMBERS].is_marked)
            {
                self.truth.uncovered.push(Case {
                    at,
                    set,
                    members: Hosts::one(server % MEMBERS),
                    excuse: Excuse::UnnoticedLoss,
                });
            }
        }
    }

    /// A proxy of `set` has sent `SAVE`.
    fn note_save(&mut self, server: Host, set: usize) {
        if self.servers[server].is_disk_full {
            return self.note_failed_save(server, set);
        }

        // For another set on this server, it is an operator's save.
        let other = (0..self.truth.sets.len()).find(|it| *it != set);
        let leaves_seal = other.is_some_and(|it| self.has_sealed_snapshot(server, it));
        self.truth.saved_by_hand[server] = leaves_seal.then_some(self.now);
        if let Some(other) = other {
            self.truth.sets[other].members[server % MEMBERS].sealable = 0;
        }

        self.truth.saved_at[server] = self.now;
        self.truth.may_be_saved = self.truth.may_be_saved & !Hosts::one(server);
        self.truth.unsaved = self.truth.unsaved & !Hosts::one(server);
    }

    /// "A primary's snapshot may have a valid seal, and `SAVE` fails."
    fn note_failed_save(&mut self, server: Host, set: usize) {
        if !self.has_sealed_snapshot(server, set) && !self.truth.may_be_saved.has(server) {
            return;
        }

        let member = server % MEMBERS;
        if !self.truth.unsaved.has(server) || self.truth.sets[set].members[member].standing == Standing::Sound {
            let is_marked = self.marker(server, set).is_some_and(|it| it.state == MarkerState::Forgot);
            self.truth.sets[set].lower(server, Standing::Lost, self.now);
            self.truth.sets[set].members[member].is_marked = is_marked;
        }

        self.truth.unsaved = self.truth.unsaved | Hosts::one(server);
        // Such a disk is a fault that heals.
        self.conditions[server].disk_full_until = self.conditions[server].disk_full_until.min(self.healed_at);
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

    pub(super) fn forget_noticed_saves(&mut self) {
        for server in self.masters {
            let due = self.truth.saved_by_hand[server].map(|at| at.max(self.conditions[server].disk_full_until) + 500);
            if !self.is_unnoticed(server, due) {
                self.truth.saved_by_hand[server] = None;
            }
        }
    }

    fn has_sealed_snapshot(&self, server: Host, set: usize) -> bool {
        let key = [self.key_prefix(set), "redlock-proxy:seal"].concat();
        let entry = self.servers[server].snapshot.as_ref().and_then(|it| it.peek(key.as_bytes()));
        let Some(Value::Text(seal)) = entry.map(|it| &it.value) else { return false };
        matches!(Seal::parse(seal), Seal { epoch: Some(_), state: SealState::Saved(_) | SealState::Loaded(_), .. })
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

    /// Whether a member and its proxies have the settings that the manual requires for `trust_disk`.
    pub(super) fn is_trustworthy(&self, set: usize, member: usize) -> bool {
        let server = &self.servers[self.masters[member]];
        let config = server.config;

        let is_trusted = !self.any_proxy(set, |it| !it.trust_disk || it.refill == Refill::Off);
        let keeps_data =
            config.has_log || config.saves_at_shutdown && !config.saves_periodically && !server.is_disk_full;
        let keeps_settings = config == server.file;
        let never_evicts = config.eviction == Eviction::Never && !server.hides_limits;
        let is_standalone = matches!(self.setup.discovery[member], Discovery::Address | Discovery::Name)
            && server.statistics.full_syncs == 0
            && !server.has_replica;

        is_trusted && keeps_data && keeps_settings && never_evicts && is_standalone
    }
}
