//! The steps of a command. Each returns what is left of the command.

use std::mem::take;

use super::state::{Command, Key, Phase, Record, Situation, Stage};
use super::{ShadowRules, Shadows, TTL, Way};

impl Shadows {
    /// Returns `None` while the proxy lets lock commands wait.
    pub(super) fn first_stage(&self, state: &Situation, client: usize, way: Way) -> Option<Stage> {
        let is_adopted = self.clients[client].database == 0 || self.rules == ShadowRules::EveryDatabase;
        match way {
            Way::Direct => Some(Stage::Upstream),
            Way::Unshadowed => Some(Stage::Primaries),
            Way::Unadoptable => Some(Stage::Mark),
            Way::Proxy(_) if !is_adopted => Some(Stage::Upstream),
            Way::Proxy(proxy) => match state.proxies[proxy] {
                Phase::Relaying => Some(Stage::Upstream),
                Phase::Answered => (self.rules == ShadowRules::RelaysUntilSwitch).then_some(Stage::Upstream),
                Phase::Missed => (self.rules == ShadowRules::AbsenteeRelays).then_some(Stage::Upstream),
                Phase::Switched => Some(Stage::Guard),
            },
        }
    }

    pub(super) fn send(&self, state: &mut Situation, client: usize, way: Way, is_release: bool) {
        let first = match self.first_stage(state, client, way).expect("the way is open") {
            Stage::Mark if is_release => Stage::Guard,
            other => other,
        };
        for earlier in state.commands.iter_mut().flatten().filter(|command| command.client == client) {
            earlier.until = 0;
        }

        let until = if is_release { take(&mut state.relies_until[client]) } else { state.now + TTL };
        state.commands[state.sent] =
            Some(Command { client, is_release, stage: first, until, votes: [None; 3], grant: None });
        state.sent += 1;
    }

    pub(super) fn run(&self, state: &mut Situation, number: usize, command: Command) -> Option<Command> {
        let until = state.now + TTL;
        let key = &mut state.keys[self.clients[command.client].database];

        match command.stage {
            Stage::Guard if key.lock.is_none() => {
                if !command.is_release && self.rules != ShadowRules::NoEntry {
                    key.command_entries[number] = until;
                }
                Some(command.at(Stage::Primaries))
            }
            Stage::Guard if !command.is_release && self.rules != ShadowRules::NoMarkAtRenewal => {
                Some(command.at(Stage::Mark))
            }
            Stage::Guard | Stage::Upstream => {
                self.run_on_upstream(state, command);
                None
            }
            Stage::Settle => {
                self.settle(key, (number, command), until);
                None
            }
            Stage::Primaries | Stage::Unguarded | Stage::Mark => self.release_on_primaries(state, command),
        }
    }

    fn run_on_upstream(&self, state: &mut Situation, command: Command) {
        let value = self.value_of(command.client);
        let key = &mut state.keys[self.clients[command.client].database];
        let is_others = key.is_shadow() || key.lock.is_some_and(|(holder, _)| holder != value);

        if command.is_release && (self.is_bare_del || !is_others) {
            *key = Key::default();
        } else if !command.is_release && !is_others {
            key.lock = Some((value, state.now + TTL));
            grant(state, command);
        }
    }

    fn settle(&self, key: &mut Key, (number, command): (usize, Command), until: u8) {
        let had_entry = take(&mut key.command_entries[number]) > 0;
        let Some(grant) = command.grant else { return };

        if command.is_release && self.rules == ShadowRules::ReleaseDeletesShadow {
            *key = Key { lock: key.lock, ..Key::default() };
        } else if command.is_release {
            key.grant_entries[grant] = 0;
        } else if had_entry {
            key.grant_entries[grant] = until;
        }
    }

    fn release_on_primaries(&self, state: &mut Situation, command: Command) -> Option<Command> {
        let matches = |record: &Record| self.is_bare_del || record.value == self.value_of(command.client);
        let has_quorum = |record: &Record| {
            let holders =
                state.members.iter().filter(|member| member.record.is_some_and(|it| it.grant == record.grant));
            holders.count() >= self.quorum()
        };
        let grant = state.members.iter().filter_map(|member| member.record).filter(matches).find(has_quorum)?.grant;

        for member in &mut state.members {
            member.record.take_if(|record| record.grant == grant);
        }

        // The tombstones defeat the renewals in flight, which start over.
        let renewals = state.commands.iter_mut().flatten().filter(|other| other.asks_members());
        for renewal in renewals.filter(|other| other.grant == Some(grant)) {
            *renewal = Command { grant: None, ..renewal.at(renewal.stage) };
        }
        Some(Command { grant: Some(grant), until: 0, ..command.at(Stage::Settle) })
    }

    pub(super) fn ask(
        &self,
        state: &mut Situation,
        (number, mut command): (usize, Command),
        member: usize,
    ) -> Option<Command> {
        let vote = if command.stage == Stage::Mark {
            state.members[member].marked_until = state.now + TTL;
            state.members[member].record.is_none()
        } else {
            self.write(state, (number, &mut command), member)
        };
        command.votes[member] = Some(vote);

        let count = |vote| command.votes.iter().filter(|it| **it == Some(vote)).count();
        let counts_replies = command.stage == Stage::Mark && self.rules == ShadowRules::MarkCountsReplies;
        let has_lost = count(false) >= self.quorum();
        let has_won = count(true) + if counts_replies { count(false) } else { 0 } >= self.quorum();

        match command.stage {
            Stage::Mark if has_lost => None,
            Stage::Mark if has_won => Some(command.at(Stage::Upstream)),
            _ if has_lost => Some(Command { grant: None, until: 0, ..command.at(Stage::Settle) }),
            _ if has_won => {
                grant(state, command);
                Some(Command { until: 0, ..command.at(Stage::Settle) })
            }
            _ => Some(command),
        }
    }

    /// Takes or renews the lock on one member, and returns its vote.
    fn write(&self, state: &mut Situation, (number, command): (usize, &mut Command), member: usize) -> bool {
        let value = self.value_of(command.client);
        let own = state.members.iter().filter_map(|member| member.record).find(|record| record.value == value);
        let grant = *command.grant.get_or_insert(own.map_or(number, |record| record.grant));

        let member = &mut state.members[member];
        let is_barred = command.stage == Stage::Unguarded && member.marked_until > 0;
        if is_barred || member.record.is_some_and(|record| record.grant != grant) {
            return false;
        }
        member.record = Some(Record { grant, value, until: state.now + TTL });
        true
    }
}

fn grant(state: &mut Situation, command: Command) {
    let relies_until = &mut state.relies_until[command.client];
    *relies_until = command.until.max(*relies_until);
}
